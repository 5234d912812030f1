//! `skein bench scale`: how the cost of queries grows with the stored volume.
//!
//! One tenant sends a corpus in rounds. With the defaults, a round of two million spans covers 86.4
//! seconds, which is 1 TB a day. The folder keeps a [`History`], so that later runs can add rounds or
//! only ask.
//!
//! | module | job |
//! |---|---|
//! | [`load`] | sends rounds to a server, and has it index all blocks |
//! | [`stored`] | adds up the bytes of blocks, patches and the catalog |
//! | [`queries`] | the queries |
//! | [`ask`] | asks each query of a fresh server, over a slow bucket |

mod ask;
mod load;
mod queries;
pub(super) mod stored;

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, builder::PossibleValuesParser, value_parser};
use serde::{Deserialize, Serialize};
use serde_json::json;
use skein_base::error::{Error, Result};
use skein_cli::output;

use super::{
    ingest::rounds::parse_seconds, make_folder, parse_latency, parse_share, parse_start,
    temporary_folder,
};

/// The file of the [`History`] in a folder.
const HISTORY_NAME: &str = "scale.json";

/// Arguments of `skein bench scale`.
#[derive(Args)]
pub(super) struct Arguments {
    /// A file from `skein bench corpus`, next to its truth file. If omitted, nothing is loaded and
    /// the spans in --dir are queried.
    #[arg(required_unless_present = "dir")]
    corpus: Option<PathBuf>,
    /// Working directory, kept on exit. If it already contains rounds, new rounds are appended with
    /// the original --start and --round-seconds. Default: a temporary directory.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Send the corpus this many times, as new traces in consecutive time ranges.
    #[arg(long, default_value_t = 10, requires = "corpus", value_parser = value_parser!(u32).range(1..=60_000))]
    rounds: u32,
    /// Fraction of traces that receive a late span three rounds later.
    #[arg(long, value_name = "SHARE", default_value_t = 0.01, requires = "corpus", value_parser = parse_share)]
    late: f64,
    /// Spread each round's trace start times over this many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 86.4, requires = "corpus", value_parser = parse_seconds)]
    round_seconds: f64,
    /// Start time of the first round: Unix seconds, or a time such as now-1h.
    #[arg(long, value_name = "TIME", default_value = "1795400000", requires = "corpus", value_parser = parse_start)]
    start: u64,
    /// Number of concurrent requests while loading; at most 1024 are used.
    #[arg(long, default_value_t = 2, requires = "corpus")]
    connections: usize,
    /// Load without compaction, then index the blocks in a second process. This reports CPU time
    /// and memory separately for ingestion and compaction.
    #[arg(long, requires = "corpus")]
    settle_after: bool,
    /// Skip the queries.
    #[arg(long, requires = "corpus", conflicts_with = "only")]
    load_only: bool,
    /// Run only these queries, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = PossibleValuesParser::new(queries::names()))]
    only: Vec<String>,
    /// Also run queries of Grafana, Jaeger's UI and root cause analysis. They need a corpus of the
    /// shape `recorded`, and some scan all spans.
    #[arg(long, conflicts_with_all = ["only", "load_only"])]
    dashboard: bool,
    /// Simulated object store latency. Each request takes 0.8 to 1.2 times this value.
    #[arg(long, value_name = "TIME", default_value = "50ms", value_parser = parse_latency)]
    store_latency: Duration,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Arguments {
    fn selects(&self, query: &str) -> bool {
        if self.only.is_empty() {
            return self.dashboard || queries::BASIC.contains(&query);
        }
        self.only.iter().any(|name| name == query)
    }
}

/// The rounds that a folder has.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct History {
    start_seconds: u64,
    round_seconds: f64,
    rounds: u32,
    /// A value of `app.needle` that exactly one span has.
    needle: String,
    /// The id of the trace of that span.
    trace: String,
}

impl History {
    /// Returns None if no rounds were loaded into `dir`. Errors: `Invalid`.
    fn read(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(HISTORY_NAME);
        let failed = || Error::invalid(format!("failed to read {}", path.display()));
        match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| failed().with_source(error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed().with_source(error)),
        }
    }

    fn write(&self, dir: &Path) -> Result<()> {
        let path = dir.join(HISTORY_NAME);
        fs::write(&path, format!("{:#}\n", json!(self))).map_err(|error| {
            Error::unavailable(format!("failed to write {}", path.display())).with_source(error)
        })
    }

    /// Returns the Unix second after the last round.
    fn end_seconds(&self) -> u64 {
        let covered = (f64::from(self.rounds) * self.round_seconds) as u64;
        self.start_seconds.saturating_add(covered).saturating_add(1)
    }
}

/// Loads, asks, and prints the figures.
pub(super) async fn run(arguments: &Arguments) -> Result<ExitCode> {
    let dir = arguments.dir.clone().unwrap_or_else(temporary_folder);
    let result = measure(arguments, &dir).await;
    if arguments.dir.is_none() {
        // An error does no harm: the files are in the system's folder for temporary files.
        drop(fs::remove_dir_all(&dir));
    }
    result.map(|()| ExitCode::SUCCESS)
}

async fn measure(arguments: &Arguments, dir: &Path) -> Result<()> {
    let mut report = json!({});
    if let Some(corpus) = &arguments.corpus {
        make_folder(dir)?;
        report["load"] = load::measure(arguments, corpus, dir).await?;
        if !arguments.json {
            output::print(&load::render(&report["load"]))?;
        }
    }
    if !arguments.load_only {
        let history = History::read(dir)?.ok_or_else(|| {
            Error::invalid(format!("{} has no rounds yet; specify a corpus to load", dir.display()))
        })?;
        let mut answers = Vec::new();
        for query in queries::of(&history) {
            if arguments.selects(query.name) {
                answers.push(ask::measure(dir, &query, arguments.store_latency).await?);
            }
        }
        if !arguments.json {
            output::print(&ask::render(&answers))?;
        }
        report["queries"] = answers.into();
    }
    if arguments.json {
        output::print(&format!("{report}\n"))?;
    }
    Ok(())
}
