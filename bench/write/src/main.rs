//! `cargo tune FILE`: runs the write path of a single process on a corpus, and prints the CPU time
//! and the bytes per span of each stage.
//!
//! The ingester, the WAL, the scheduler and the jobs are the real ones. Time is simulated and the
//! stages run one after another, so the same corpus always gives the same blocks and jobs.
//!
//! | module | job |
//! |---|---|
//! | `corpus` | reads the requests of a file |
//! | `logs` | generates log records for its spans |
//! | `pipeline` | assembles and runs the stages |
//! | `usage` | measures CPU time and page faults |
//! | `stored` | lists the stored bytes by column and by structure |

mod corpus;
mod logs;
mod pipeline;
mod stored;
mod usage;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::{Parser, value_parser};
use skein_base::error::{Error, Result};

use crate::{
    corpus::Corpus,
    logs::Logs,
    pipeline::{Pipeline, Stage},
    usage::Usage,
};

/// Columns and structures with fewer bytes per span are listed as one.
const LISTED_BYTES_MIN: f64 = 0.2;

/// Benchmarks decoding, the WAL, flushing, indexing and segment merges.
#[derive(Parser)]
struct Arguments {
    /// A file from `skein bench corpus`, or a recording from tests/data.
    file: PathBuf,
    /// Spans per simulated second. By default, the spans arrive in the time that they cover.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// The memory limit of the simulated process in MiB. It decides the size of blocks and jobs.
    #[arg(long, default_value_t = 2048, value_parser = value_parser!(u64).range(64..=1 << 20))]
    memory: u64,
    /// Also send a kept log record for one span in N.
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    logs: Option<u64>,
    /// For each of those, send N records whose spans were sampled away.
    #[arg(long, value_name = "N", default_value_t = 0, requires = "logs")]
    unmatched: u8,
    /// Keep the WAL and the blocks in this new directory.
    #[arg(long)]
    dir: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    skein_base::allocator::keep_within(arguments.memory << 20);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    match runtime.map_err(io_error).and_then(|runtime| runtime.block_on(run(&arguments))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> Result<()> {
    let corpus = Corpus::open(&arguments.file)?;
    let temporary = tempfile::tempdir().map_err(io_error)?;
    let directory = arguments.dir.clone().unwrap_or_else(|| temporary.path().join("data"));
    std::fs::create_dir(&directory).map_err(|error| {
        Error::invalid(format!("failed to create {}", directory.display())).with_source(error)
    })?;
    let spans = corpus.spans as f64;
    let length = match arguments.rate {
        Some(rate) => Duration::from_secs_f64(spans / rate as f64),
        None => corpus.length,
    };
    let start_unix_nano = corpus.end_unix_nano.saturating_sub(skein_base::clock::nanos(length));
    let mut pipeline = Pipeline::open(&directory, arguments.memory << 20, start_unix_nano).await?;
    let mut logs = arguments.logs.map(|spans| Logs::new(spans, arguments.unmatched.into()));
    for request in corpus.requests()? {
        let request = request?;
        if let Some(logs) = &mut logs
            && let Some(records) = logs.of(&request)?
        {
            pipeline.push_logs(&records).await?;
        }
        let pushed = pipeline.push(request).await?;
        pipeline.pass_time(length.mul_f64(pushed as f64 / spans)).await?;
    }
    pipeline.settle().await?;

    println!("{} spans, peak memory {} MB\n", corpus.spans, usage::peak_bytes() / 1_000_000);
    if pipeline.refused_requests > 0 {
        println!("{} requests of log records were refused\n", pipeline.refused_requests);
    }
    println!("per span     CPU µs  of it kernel  faults/1000  bytes written");
    let row = |name: &str, usage: Usage, bytes: u64| {
        let micros = |time: Duration| time.as_secs_f64() * 1e6 / spans;
        println!(
            "{name:10} {:8.3} {:13.3} {:12.1} {:14.2}",
            micros(usage.user + usage.kernel),
            micros(usage.kernel),
            usage.faults as f64 * 1e3 / spans,
            bytes as f64 / spans
        );
    };
    let costs = Stage::ALL.map(|stage| (stage.name(), pipeline.cost(stage)));
    costs.iter().for_each(|(name, cost)| row(name, cost.usage, cost.bytes));
    let usage = costs.iter().fold(Usage::default(), |sum, (_, cost)| sum + cost.usage);
    row("total", usage, costs.iter().map(|(_, cost)| cost.bytes).sum());

    let stored = pipeline.stored().await?;
    println!("\nstored bytes per span, in {} blocks", stored.blocks);
    let mut parts: Vec<(&str, f64)> =
        stored.parts.iter().map(|(name, &bytes)| (name.as_str(), bytes as f64 / spans)).collect();
    parts.sort_by(|a, b| b.1.total_cmp(&a.1));
    let total: f64 = parts.iter().map(|part| part.1).sum();
    parts.retain(|part| part.1 >= LISTED_BYTES_MIN);
    let other = total - parts.iter().map(|part| part.1).sum::<f64>();
    for (name, bytes) in parts.into_iter().chain([("other", other), ("stored", total)]) {
        println!("{bytes:8.2}  {name}");
    }
    Ok(())
}

fn io_error(error: std::io::Error) -> Error {
    Error::unavailable("an I/O operation failed").with_source(error)
}
