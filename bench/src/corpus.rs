//! `skein bench corpus`: any number of spans, in one of two shapes.
//!
//! The default is [`fleet`] traffic. The other is resampled from recorded traces.
//! The recordings give the shapes, services, names and timing of real traces, but have few
//! attributes. Each trace of the corpus is a recorded one with new ids, stretched times, and
//! attributes of realistic cardinality. All choices follow from the seed.
//!
//! | module | job |
//! |---|---|
//! | [`templates`] | samples recorded traces, and guesses the role of each span |
//! | [`services`] | invents the pods of each service |
//! | [`values`] | invents attributes and exceptions |
//! | [`traces`] | makes one trace after another, and counts them for the truth file |
//! | [`requests`] | writes spans in the order in which they end, as a collector would send them |

mod fleet;
mod requests;
mod services;
mod templates;
mod traces;
mod values;

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Args, value_parser};
use serde_json::json;
use skein_base::error::{Error, Result};
use skein_cli::{output, table};

pub(super) use self::values::text;
use self::{
    requests::Requests,
    traces::{Traces, Truth},
};
use super::{SECOND, parse_share, parse_start};

/// The queries for a corpus. Words in braces stand for its times and for one of its traces.
const QUERIES: &str = include_str!("corpus/queries.txt");

/// Arguments of `skein bench corpus`.
#[derive(Args)]
pub(super) struct Arguments {
    /// Output file, compressed if its name ends in .zst. FILE.truth.json describes its contents,
    /// and FILE.queries.txt is for `bench query --queries`. None of these files may already exist.
    file: PathBuf,
    /// The kind of traffic. Default: fleet, or recorded with --from or --small.
    #[arg(long, value_enum)]
    shape: Option<Shape>,
    /// Directory with the recorded traces from Skein's repository. Default: tests/data.
    #[arg(long, value_name = "DIR", conflicts_with = "fleet")]
    from: Option<PathBuf>,
    /// Minimum number of spans. The last trace is not truncated.
    #[arg(long, default_value_t = 2_000_000, value_parser = value_parser!(u64).range(1..))]
    spans: u64,
    /// Spread trace start times over about this many seconds.
    #[arg(long, default_value_t = 3600, value_parser = value_parser!(u64).range(1..=100_000_000))]
    seconds: u64,
    /// Start time of the first trace: Unix seconds, or a time such as now-1h.
    #[arg(long, value_name = "TIME", default_value = "1767225600", value_parser = parse_start)]
    start: u64,
    /// Random seed. The same seed and options produce identical output.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Spans per request.
    #[arg(long, value_name = "SPANS", default_value_t = 400, value_parser = value_parser!(u32).range(1..=10_000))]
    batch: u32,
    /// Fraction of traces that fail outside of incidents.
    #[arg(long, value_name = "SHARE", default_value_t = 0.03, value_parser = parse_share)]
    errors: f64,
    /// Omit most attributes and all logs to save disk space.
    #[arg(long, conflicts_with = "fleet")]
    small: bool,
    /// Print the truth file.
    #[arg(long)]
    json: bool,
    #[command(flatten, next_help_heading = "Fleet traffic")]
    fleet: fleet::Options,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Shape {
    /// Hundreds of services with their own attribute keys, whose traces arrive in parts.
    Fleet,
    /// Whole traces with a few dozen keys, resampled from recordings.
    Recorded,
}

impl Arguments {
    fn shape(&self) -> Shape {
        self.shape.unwrap_or(if self.from.is_some() || self.small {
            Shape::Recorded
        } else {
            Shape::Fleet
        })
    }

    fn recordings(&self) -> &Path {
        self.from.as_deref().unwrap_or(Path::new("tests/data"))
    }
}

/// Writes the corpus, its truth and its queries. After an error none of the three files is left.
pub(super) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let beside = |ending: &str| {
        let mut name = arguments.file.clone().into_os_string();
        name.push(ending);
        PathBuf::from(name)
    };
    let (truth_path, queries_path) = (beside(".truth.json"), beside(".queries.txt"));
    let mut unfinished = NewFiles::default();
    let file = unfinished.create(&arguments.file)?;
    let mut truth_file = unfinished.create(&truth_path)?;
    let mut queries_file = unfinished.create(&queries_path)?;

    let traces =
        (arguments.shape() == Shape::Recorded).then(|| Traces::new(arguments)).transpose()?;
    let truth = write(arguments, traces, file).map_err(writing(&arguments.file))?;
    let mut json = json!(truth);
    json["arguments"] = json!({
        "spans": arguments.spans,
        "seconds": arguments.seconds,
        "start": arguments.start / SECOND,
        "seed": arguments.seed,
        "batch": arguments.batch,
        "errors": arguments.errors,
        "small": arguments.small,
    });
    if arguments.shape() == Shape::Fleet {
        json["arguments"]["fleet"] = json!(arguments.fleet);
    }
    let json = format!("{json:#}\n");
    truth_file.write_all(json.as_bytes()).map_err(writing(&truth_path))?;
    let queries = queries(arguments, &truth);
    queries_file.write_all(queries.as_bytes()).map_err(writing(&queries_path))?;
    unfinished.keep();

    output::print(&if arguments.json {
        json
    } else {
        format!(
            "{} of {} in {} ({})\n",
            table::count(truth.spans, "span"),
            table::count(truth.traces, "trace"),
            table::count(truth.requests, "request"),
            table::bytes(truth.bytes)
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

fn writing(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| {
        Error::unavailable(format!("failed to write {}", path.display())).with_source(error)
    }
}

fn write(arguments: &Arguments, traces: Option<Traces<'_>>, file: File) -> io::Result<Truth> {
    let mut file = BufWriter::new(file);
    let truth = if arguments.file.extension().is_some_and(|ending| ending == "zst") {
        let mut encoder = zstd::Encoder::new(&mut file, 3)?;
        let truth = write_requests(traces, arguments, &mut encoder)?;
        encoder.finish()?;
        truth
    } else {
        write_requests(traces, arguments, &mut file)?
    };
    file.flush()?;
    Ok(truth)
}

fn write_requests(
    traces: Option<Traces<'_>>,
    arguments: &Arguments,
    out: &mut dyn Write,
) -> io::Result<Truth> {
    let Some(mut traces) = traces else { return fleet::write(arguments, out) };
    let mut requests = Requests::new(out, arguments.batch as usize, arguments.small);
    while let Some((start, spans)) = traces.next_trace() {
        requests.add(start, spans)?;
    }
    let (requests, bytes) = requests.finish()?;
    Ok(Truth { requests, bytes, ..traces.into_truth() })
}

fn queries(arguments: &Arguments, truth: &Truth) -> String {
    let start = arguments.start / SECOND;
    let end = start + arguments.seconds;
    // Arrivals are random, so the last traces may begin after the end.
    let all = format!("{start} {}", end.max(truth.last_start_ns / SECOND) + 200);
    let queries = if arguments.shape() == Shape::Fleet { fleet::QUERIES } else { QUERIES };
    queries
        .replace("{all}", &all)
        .replace("{steps}", &format!("{start} {end} {}s", (arguments.seconds / 60).max(60)))
        .replace("{trace}", truth.needles.get(traces::NEEDLE).map_or("", String::as_str))
}

/// Files that this run has created. They are removed again unless they are kept.
#[derive(Default)]
struct NewFiles(Vec<PathBuf>);

impl NewFiles {
    fn create(&mut self, path: &Path) -> Result<File> {
        let file = File::create_new(path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Error::invalid(format!(
                "{} already exists; remove it, or choose another name",
                path.display()
            )),
            _ => Error::invalid(format!("failed to create {}", path.display())).with_source(error),
        })?;
        self.0.push(path.to_owned());
        Ok(file)
    }

    fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for path in &self.0 {
            // The error that ends the run matters more than this one.
            drop(fs::remove_file(path));
        }
    }
}
