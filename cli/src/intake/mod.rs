//! `skein intake`: tries ingestion rules on stored spans, and computes the hashes that they store.
//!
//! | module | job |
//! |---|---|
//! | `rule_source` | reads rules from a file, from arguments or from the server |
//! | `trial` | runs them on a sample, or on all spans in parts |
//! | `coverage` | reports the spans that a trial did not check |
//! | `detection` | finds the traces in which detectors find something, for a mask |
//! | `report` | shows the result |

mod coverage;
mod detection;
mod report;
mod rule_source;
mod trial;

use std::{path::PathBuf, process::ExitCode};

use clap::{Args, Subcommand, ValueEnum};
use serde::Deserialize;
use serde_json::json;
use skein_base::error::{Error, Result};
use skein_traceql::Static;

pub(crate) use self::detection::detected_traces;
use super::{
    output,
    server::{Seconds, ServerArguments, WindowArguments},
    sql::unreadable,
    table,
};

/// The exit code of `try --all` if a span matches.
const MATCHED: u8 = 3;
/// The exit code of `try --all` if no span matches, but that proves nothing.
const INCONCLUSIVE: u8 = 4;

/// Arguments of `skein intake`.
#[derive(Args)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Show what ingestion rules would match and save in the stored spans. Changes nothing. Default time
    /// range: all time.
    Try(TryArguments),
    /// Print the hash that ingestion rules store in place of a value, to search for it.
    Hash(HashArguments),
}

#[derive(Args)]
struct TryArguments {
    /// A YAML list of rules, an overrides file or a configuration. Default: the rules that are in force.
    file: Option<PathBuf>,
    /// A rule as one line of YAML, such as '{ name: mail, action: redact, detector: email }'. Can be
    /// repeated.
    #[arg(long = "rule", value_name = "YAML", conflicts_with = "file")]
    rules: Vec<String>,
    /// Read every span instead of a sample, and exit with 3 if one matches. Exit with 4 if there are no
    /// spans, if a pending deletion or mask hides some, or if a rule is switched off.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    window: WindowArguments,
    /// Output format.
    #[arg(long, value_enum, ignore_case = true, default_value = "text")]
    format: Format,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    /// For people.
    Text,
    /// An array with the rows of try_rules() in SQL.
    Json,
}

#[derive(Args)]
struct HashArguments {
    /// The value; - reads it from standard input. Write a number as its digits.
    #[arg(allow_hyphen_values = true)]
    value: String,
    #[command(flatten)]
    server: ServerArguments,
}

/// Runs the subcommand.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    match arguments.command {
        Command::Try(arguments) => try_rules(arguments).await,
        Command::Hash(arguments) => hash(arguments).await,
    }
}

async fn try_rules(arguments: TryArguments) -> Result<ExitCode> {
    let window = Seconds::of(arguments.window.times()?);
    let tenant = arguments.server.tenant();
    let api = arguments.server.api()?;
    let definitions = match &arguments.file {
        Some(path) => rule_source::of_file(path, tenant.as_deref())?,
        None if arguments.rules.is_empty() => rule_source::in_force(&api).await?,
        None => rule_source::of_lines(&arguments.rules)?,
    };
    let rules = rule_source::without_keys(definitions.clone())?;
    let rows = trial::run(&api, &rules, window, arguments.all).await?.rows;
    let gap = coverage::gap(&rows, &definitions, tenant.as_deref());
    let notes = coverage::filter_notes(&definitions);
    match arguments.format {
        Format::Text => output::print(&(report::text(&rows, gap.as_deref()) + &notes))?,
        Format::Json => {
            output::print(&format!("{}\n", json!(rows)))?;
            for line in gap.as_deref().into_iter().chain(notes.lines()) {
                eprintln!("skein: {line}");
            }
        }
    }
    Ok(if arguments.all && rows.iter().any(trial::Row::has_matches) {
        ExitCode::from(MATCHED)
    } else if arguments.all && gap.is_some() {
        ExitCode::from(INCONCLUSIVE)
    } else {
        ExitCode::SUCCESS
    })
}

#[derive(Deserialize)]
struct Hashes {
    hashes: Vec<Hash>,
}

#[derive(Deserialize)]
struct Hash {
    rule: String,
    attributes: Vec<String>,
    hash: String,
}

/// Prints each distinct hash on a line of its own, and their rules on standard error.
async fn hash(arguments: HashArguments) -> Result<ExitCode> {
    let mut value = arguments.value;
    if value == "-" {
        let failed =
            |error: std::io::Error| Error::invalid("failed to read the value").with_source(error);
        let line = std::io::read_to_string(std::io::stdin()).map_err(failed)?;
        value = line.trim_end_matches(['\r', '\n']).to_owned();
    }
    let api = arguments.server.api()?;
    let body = json!({ "value": value });
    let answer =
        api.post_json("/api/intake/hash", &body, "application/json").await?.whole().await?;
    let Hashes { hashes } = serde_json::from_slice(&answer).map_err(unreadable)?;
    if hashes.is_empty() {
        return Err(Error::not_found("this tenant has no ingestion rule with the action hash"));
    }
    for (at, Hash { rule, attributes, hash }) in hashes.iter().enumerate() {
        if hashes[..at].iter().all(|earlier| earlier.hash != *hash) {
            output::print(&format!("{hash}\n"))?;
        }
        let literal = Static::String(hash.as_str().into());
        let attributes = attributes.join(", ");
        eprintln!(
            "skein: {}",
            table::clean(&format!("rule {rule} stores {literal} in {attributes}"))
        );
    }
    Ok(ExitCode::SUCCESS)
}
