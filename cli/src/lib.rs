//! The subcommands of the command line, one module each. Begin with [`Command`].
//!
//! | module | job |
//! |---|---|
//! | [`serve`] | the server itself, which runs if there is no subcommand |
//! | `logging` | the log of the server, as text or JSON |
//! | [`http`], [`otlp`], [`access`], [`server`] | how commands reach a server |
//! | `storage` | how commands read the store without a server |
//! | [`service_environment`] | gives them the variables of the packaged service |
//! | [`store_errors`] | explains the error responses of object stores |
//! | [`private_files`] | keeps other users out of the files that the process creates |
//! | [`files`] | reads files of traces |
//! | [`output`], `row_output`, [`table`] | prints results |
//! | `advice`, `shell` | the server's advice on empty answers; commands that can be pasted |
//! | [`child`] | starts servers as child processes |
//!
//! `skein bench` is the crate `skein-bench`. `src/commands.rs` joins both.

pub mod access;
mod advice;
pub mod changes;
pub mod child;
pub mod cluster;
pub mod conversation;
pub mod deletions;
pub mod demo;
pub mod export;
pub mod files;
pub mod http;
pub mod inspect;
pub mod intake;
pub mod key;
pub mod load;
mod logging;
pub mod manual;
pub mod otlp;
pub mod output;
pub mod private_files;
pub mod query;
pub mod restore;
pub mod retention;
mod row_output;
pub mod rules;
pub mod serve;
pub mod server;
pub mod service_environment;
mod shell;
pub mod sql;
mod storage;
pub mod store_errors;
pub mod trace;
pub mod usage;
pub mod verify;

use std::process::ExitCode;

use clap::Subcommand;
use skein_base::error::Result;
pub use skein_frontend::text::table;

/// The subcommands of this crate.
#[derive(Subcommand)]
pub enum Command {
    /// Start a local server with sample traces and run example queries.
    Demo(demo::Arguments),
    /// Send trace files in most common formats to an OTLP endpoint.
    Load(load::Arguments),
    /// Detect errors, slowdowns and queueing, and show their root cause. Default time range: the
    /// last hour.
    Changes(changes::Arguments),
    /// Run a TraceQL search, metrics query or comparison.
    Query(query::Arguments),
    /// Run a SQL statement over spans.
    Sql(sql::Arguments),
    /// Show a trace and its latency breakdown.
    Trace(trace::Arguments),
    /// Read a conversation with a language model, or list the most expensive ones. Default time
    /// range of the list: the last hour.
    Conversation(conversation::Arguments),
    /// Validate rule files, or test when their alerts would have fired.
    Rules(rules::Arguments),
    /// Show received and stored bytes by service, team, span name or attribute. Default time range: all
    /// time.
    Usage(usage::Arguments),
    /// Try ingestion rules on stored spans, or hash a value as they do.
    Intake(intake::Arguments),
    /// Preview retention rules, or confirm a shorter retention.
    Retention(retention::RetentionArgs),
    /// Restore expired blocks, or missing data from a backup. Dry run without --yes.
    Restore(restore::Arguments),
    /// Delete whole traces by query or id. Default time range: all time. Dry run without --yes.
    Delete(deletions::DeleteArguments),
    /// Redact attributes or strings in stored traces. Default time range: all time. Dry run without
    /// --yes.
    Mask(deletions::MaskArguments),
    /// List delete and mask requests, show a receipt, or cancel a request.
    Deletions(deletions::ListArguments),
    /// Show the columns of a block and their sizes.
    Inspect(inspect::Arguments),
    /// Check a store or a backup for corrupt and missing objects.
    Verify(verify::Arguments),
    /// Export stored traces as Grafana Tempo blocks or as Parquet files.
    Export(export::Arguments),
    /// Start a local multi-process cluster for evaluation, or show a cluster's health.
    Cluster(cluster::Arguments),
    /// Create API keys.
    Key(key::Arguments),
}

impl Command {
    /// Runs the command and returns the exit code of the process.
    pub fn run(self) -> Result<ExitCode> {
        match self {
            Self::Demo(arguments) => demo::run(arguments),
            Self::Load(arguments) => block_on(load::run(arguments)),
            Self::Changes(arguments) => block_on(changes::run(arguments)),
            Self::Query(arguments) => block_on(query::run(arguments)),
            Self::Sql(arguments) => block_on(sql::run(arguments)),
            Self::Trace(arguments) => block_on(trace::run(arguments)),
            Self::Conversation(arguments) => block_on(conversation::run(arguments)),
            Self::Usage(arguments) => block_on(usage::run(arguments)),
            Self::Intake(arguments) => block_on(intake::run(arguments)),
            Self::Retention(arguments) => block_on(retention::run(arguments)),
            Self::Restore(arguments) => block_on(restore::run(arguments)),
            Self::Delete(arguments) => block_on(deletions::delete(arguments)),
            Self::Mask(arguments) => block_on(deletions::mask(arguments)),
            Self::Deletions(arguments) => block_on(deletions::list(arguments)),
            Self::Inspect(arguments) => inspect::run(&arguments),
            Self::Rules(arguments) => block_on(rules::run(arguments)),
            Self::Key(arguments) => key::run(arguments),
            Self::Export(arguments) => block_on(export::run(arguments)),
            Self::Verify(arguments) => block_on(verify::run(arguments)),
            Self::Cluster(arguments) => cluster::run(arguments),
        }
    }
}

/// Runs a client's future on a small runtime of its own.
#[allow(clippy::disallowed_methods, reason = "the client commands have no runtime but this")]
pub fn block_on(future: impl Future<Output = Result<ExitCode>>) -> Result<ExitCode> {
    skein_server::runtime::client()?.block_on(future)
}
