//! `skein bench`: the commands behind the figures of `docs/internals/benchmarks.md`. Most of them
//! start this program as a child process, talk to it as any client would, and read its CPU time and
//! memory.
//!
//! | module | command |
//! |---|---|
//! | `corpus` | makes the spans that the other commands measure with |
//! | `ingest`, `query` | the cost of a span and of a query, also beside another server |
//! | `compare` | all costs beside another server, in bulk and in real time |
//! | `latency`, `bucket` | `query --store-latency`, over the slow bucket of `skein-bucket` |
//! | `scale` | how the cost of queries grows with the stored volume |
//! | `sql`, `flight`, `put` | SQL beside DuckDB; Arrow out of the server and into it |
//! | `cluster`, `spread` | the cost of a cluster; traces that lie in two blocks |
//! | `steady` | the cost of each role while ingestion, queries and compaction run together |
//!
//! Begin with `ingest.rs`: the other measurements are made in the same way.

mod blocks;
mod bucket;
mod cluster;
mod compare;
mod corpus;
mod flight;
mod ingest;
mod latency;
mod put;
mod query;
mod scale;
mod spread;
mod sql;
mod steady;

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, Subcommand};
use skein_base::{
    clock::{Clock, SystemClock, parse_duration},
    error::{Error, Result},
};

/// A second in nanoseconds.
const SECOND: u64 = 1_000_000_000;
/// The latest start of a corpus or a round. A larger number is likely to be in milliseconds.
const START_SECONDS_MAX: u64 = 4_000_000_000;
/// The setting that keeps a server from merging and deleting blocks.
const NO_COMPACTION: &str = "compactor: {disabled: true}\n";
/// The setting with which a server indexes blocks, but deletes none for their age.
const KEEP_BLOCKS: &str = "compactor: {compaction: {block_retention: 876000h}}\n";
/// A POST to this path is answered when all spans are in indexed blocks.
const SETTLE_PATH: &str = "/flush?settle=true";
/// The time between two passes of compaction. It is short, so that the end of merging is noticed
/// soon.
const CYCLE: Duration = Duration::from_secs(1);
/// A server counts as idle if it has used less CPU time than this during [`IDLE_PERIOD`].
const IDLE_CPU_MICROS: u64 = 60_000;
const IDLE_PERIOD: Duration = Duration::from_secs(3);
/// The longest time to wait for the last block.
const SETTLE_MAX: Duration = Duration::from_secs(600);

/// Arguments of `skein bench`.
#[derive(Args)]
pub struct Arguments {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Generate a reproducible corpus of any size: fleet traffic, or resampled recordings.
    Corpus(corpus::Arguments),
    /// Benchmark ingestion, including flush and compaction.
    Ingest(Box<ingest::Arguments>),
    /// Benchmark a list of queries.
    Query(query::Arguments),
    /// Compare Skein with another server, such as Tempo: in bulk, by query, and in real time.
    Compare(compare::Arguments),
    /// Load a corpus many times, then run twelve queries on cold servers with simulated object
    /// store latency.
    Scale(scale::Arguments),
    /// Benchmark Arrow Flight reads, or compare Flight writes with OTLP.
    Flight(flight::Arguments),
    /// Benchmark SQL over all spans, optionally against DuckDB on the same blocks.
    Sql(sql::Arguments),
    /// Compare ingestion and queries between a single process and a cluster.
    Cluster(cluster::Arguments),
    /// Ingest traces whose spans arrive over several seconds, and count those split across blocks.
    Spread(spread::Arguments),
    /// Run ingestion, a dashboard, rules, downsampling and a deletion together on a local cluster.
    Steady(steady::Arguments),
}

fn parse_latency(text: &str) -> std::result::Result<Duration, String> {
    parse_duration(text).ok_or_else(|| format!("'{text}' is not a duration such as 50ms"))
}

fn parse_share(text: &str) -> std::result::Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| format!("'{text}' is not a fraction from 0 to 1"))
}

/// Reads Unix seconds, `now`, or a time such as `now-1h`. Returns Unix nanoseconds.
fn parse_start(text: &str) -> std::result::Result<u64, String> {
    let now = SystemClock.now_unix_nano() / SECOND;
    let seconds = match text.strip_prefix("now-") {
        Some(ago) => parse_duration(ago).and_then(|ago| now.checked_sub(ago.as_secs())),
        None if text == "now" => Some(now),
        None => text.parse().ok(),
    };
    let start = seconds.filter(|seconds| (1..=START_SECONDS_MAX).contains(seconds));
    start.map(|seconds| seconds * SECOND).ok_or_else(|| {
        format!(
            "'{text}' is neither Unix seconds up to {START_SECONDS_MAX} nor a time such as now-1h"
        )
    })
}

/// Runs the measurement.
pub fn run(arguments: Arguments) -> Result<ExitCode> {
    match arguments.what {
        What::Corpus(corpus) => corpus::run(&corpus),
        What::Ingest(ingest) => skein_cli::block_on(ingest::run(&ingest)),
        What::Query(query) => skein_cli::block_on(query::run(query)),
        What::Compare(compare) => skein_cli::block_on(compare::run(&compare)),
        What::Scale(scale) => skein_cli::block_on(scale::run(&scale)),
        What::Flight(flight) => skein_cli::block_on(flight::run(flight)),
        What::Sql(sql) => skein_cli::block_on(sql::run(sql)),
        What::Cluster(cluster) => skein_cli::block_on(cluster::run(cluster)),
        What::Spread(spread) => skein_cli::block_on(spread::run(spread)),
        What::Steady(steady) => skein_cli::block_on(steady::run(&steady)),
    }
}

/// Returns the path of a new temporary folder, which does not exist yet.
fn temporary_folder() -> PathBuf {
    std::env::temp_dir().join(format!(
        "skein-bench-{}-{}",
        std::process::id(),
        SystemClock.now_unix_nano()
    ))
}

/// Runs `work` in a temporary folder, and removes the folder afterwards.
async fn in_new_folder<T>(work: impl AsyncFnOnce(&Path) -> Result<T>) -> Result<T> {
    let folder = temporary_folder();
    make_folder(&folder)?;
    let result = work(&folder).await;
    // An error does no harm: the files are in the system's folder for temporary files.
    drop(fs::remove_dir_all(&folder));
    result
}

fn make_folder(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).map_err(|error| {
        Error::unavailable(format!("failed to create {}", dir.display())).with_source(error)
    })
}
