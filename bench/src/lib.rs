//! `skein bench`: what a span costs to take in, what queries and statements cost to answer, and how
//! fast spans leave as Arrow.

mod bucket;
mod cluster;
mod flight;
mod latency;
mod put;
mod spread;
mod sql;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    num::NonZeroU64,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use skein_base::{
    clock::{Clock, Stopwatch, SystemClock, parse_duration},
    error::{Error, Result},
};
use skein_catalog::meta::META_NAME;
use skein_cli::{
    access::AccessArguments,
    child,
    child::Server,
    http::Api,
    load, otlp,
    otlp::{Compression, Payload, Protocol, Sender},
    server, table,
    table::Align,
};

/// The queries of `skein bench query`.
const QUERIES: &str = include_str!("../../docs/bench-queries.txt");

/// The setting that keeps a server from merging and deleting blocks.
const NO_COMPACTION: &str = "compactor: {disabled: true}\n";
/// The name of the thread in which the server makes metrics of spans.
const GENERATOR_THREAD: &str = "metrics-generator";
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
    /// Take in files, until every span is in a block and merging has ended.
    Ingest(Ingest),
    /// Ask a list of queries again and again.
    Query(Query),
    /// Receive all spans over Arrow Flight, or write spans and compare that with OTLP.
    Flight(flight::Arguments),
    /// Ask SQL over all spans; and DuckDB, over the same blocks.
    Sql(sql::Arguments),
    /// Take in files and ask queries, with one process and with a cluster of them.
    Cluster(cluster::Arguments),
    /// Take in traces whose spans arrive over some seconds, and count those that lie in two blocks.
    Spread(spread::Arguments),
}

#[derive(Args)]
struct Ingest {
    /// Files of spans, as for `skein load`.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Requests at the same time.
    #[arg(long, default_value_t = 2)]
    connections: usize,
    /// Work in this folder and keep it. Default: a temporary one, which is removed.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Write a block after about this many spans, and merge no blocks. With --dir, this makes many
    /// small blocks for `bench query`.
    #[arg(long, value_name = "SPANS")]
    block_spans: Option<NonZeroU64>,
    /// Also make metrics of the spans, with the processors span-metrics and service-graphs, and
    /// show what these cost.
    #[arg(long)]
    metrics: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct Query {
    /// Ask this server.
    #[arg(long, conflicts_with = "data")]
    url: Option<String>,
    /// Start a server on this folder (with `blocks` and `wal`, as `bench ingest --dir` leaves it)
    /// and ask it.
    #[arg(long)]
    data: Option<PathBuf>,
    /// With --url: the server's process, to measure its CPU.
    #[arg(long, requires = "url")]
    pid: Option<u32>,
    /// Also ask this server, such as a Tempo with the same spans, and show its figures beside.
    #[arg(long)]
    against: Option<String>,
    /// With --against: that server's process, to measure its CPU.
    #[arg(long, requires = "against")]
    against_pid: Option<u32>,
    /// Sent as X-Scope-OrgID. Default: SKEIN_TENANT.
    #[arg(long)]
    tenant: Option<String>,
    #[command(flatten)]
    access: AccessArguments,
    /// A file with queries, instead of the built-in list.
    #[arg(long)]
    queries: Option<PathBuf>,
    /// Only queries that contain this text.
    #[arg(long)]
    only: Option<String>,
    /// With --data: without the cache of partial series, so that every metrics query reads its
    /// blocks.
    #[arg(long, requires = "data")]
    cold: bool,
    /// With --data: keep the blocks in a bucket that answers after about this time, such as 50ms,
    /// and show what each query asks of it. The folder is left as it is.
    #[arg(long, requires = "data", conflicts_with_all = ["against", "cold"], value_parser = parse_latency)]
    store_latency: Option<Duration>,
    /// With --store-latency: refuse 5 % of the requests, and answer 1 % five seconds late.
    #[arg(long, requires = "store_latency")]
    store_faults: bool,
    /// How often each query is measured. One more run before that does not count.
    #[arg(long, default_value_t = 10)]
    runs: usize,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

fn parse_latency(text: &str) -> std::result::Result<Duration, String> {
    parse_duration(text).ok_or_else(|| format!("'{text}' is no duration such as 50ms"))
}

/// Runs the measurement.
pub fn run(arguments: Arguments) -> Result<ExitCode> {
    match arguments.what {
        What::Ingest(ingest) => skein_cli::block_on(run_ingest(ingest)),
        What::Query(query) => skein_cli::block_on(run_query(query)),
        What::Flight(flight) => skein_cli::block_on(flight::run(flight)),
        What::Sql(sql) => skein_cli::block_on(sql::run(sql)),
        What::Cluster(cluster) => skein_cli::block_on(cluster::run(cluster)),
        What::Spread(spread) => skein_cli::block_on(spread::run(spread)),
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

fn make_folder(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)
        .map_err(|error| Error::unavailable(format!("making {}", dir.display())).with_source(error))
}

async fn run_ingest(arguments: Ingest) -> Result<ExitCode> {
    let temporary = temporary_folder();
    let dir = arguments.dir.clone().unwrap_or_else(|| temporary.clone());
    make_folder(&dir)?;
    if live_blocks(&dir.join("blocks"))?.spans > 0 {
        return Err(Error::invalid(format!(
            "{} has blocks already; take an empty folder",
            dir.display()
        )));
    }
    let result = measure_ingest(&arguments, &dir).await;
    if arguments.dir.is_none() {
        // An error does no harm: the files are in the system's folder for temporary files.
        drop(fs::remove_dir_all(&temporary));
    }
    let report = result?;
    if arguments.json {
        println!("{report}");
        return Ok(ExitCode::SUCCESS);
    }
    let number = |key: &str| report[key].as_f64().unwrap_or(0.0);
    println!("spans             {:>12}", table::grouped(number("spans") as u64));
    println!("CPU               {:>12.2} s", number("cpu_seconds"));
    println!("CPU per span      {:>12.2} µs", number("cpu_micros_per_span"));
    if arguments.metrics {
        println!("  for metrics     {:>12.2} µs", number("metrics_cpu_micros_per_span"));
    }
    println!(
        "spans/s per core  {:>12}",
        table::grouped(number("spans_per_second_per_core") as u64)
    );
    println!(
        "on disk           {:>12.1} bytes/span in {} blocks",
        number("bytes_per_span"),
        report["blocks"]
    );
    println!("peak memory       {:>12}", table::bytes(number("peak_resident_bytes") as u64));
    println!(
        "wall              {:>12.2} s to the last acknowledgement, {:.2} s to the last block",
        number("send_seconds"),
        number("wall_seconds")
    );
    if report["spans"] != report["spans_in_blocks"] {
        println!(
            "note: {} spans were sent, {} are in blocks (repeated spans are stored once)",
            report["spans"], report["spans_in_blocks"]
        );
    }
    Ok(ExitCode::SUCCESS)
}

async fn measure_ingest(arguments: &Ingest, dir: &Path) -> Result<Value> {
    let mut settings = match arguments.block_spans {
        None => format!("compactor: {{compaction: {{compaction_cycle: {}s}}}}\n", CYCLE.as_secs()),
        Some(_) => NO_COMPACTION.to_owned(),
    };
    if arguments.metrics {
        // Recorded spans may be years old. By default the generator ignores old spans.
        settings.push_str(&format!(
            "metrics_generator: {{metrics_ingestion_time_range_slack: 876000h, storage: {{path: {}}}}}\n\
             overrides: {{defaults: {{metrics_generator: {{processors: [span-metrics, service-graphs]}}}}}}\n",
            child::quoted(&dir.join("generator"))
        ));
    }
    let server = Server::start(dir, &settings)?;
    let api = Api::new(&server.http, None)?;
    let sender = Sender::new(&server.otlp_http, Some(Protocol::Http), None, Compression::None)?;
    let mut files = Vec::new();
    let read = Arc::new(AtomicU64::new(0));
    for path in &arguments.files {
        files.push(otlp::read_file(path, read.clone())?);
    }
    let cpu_before = child::cpu_micros(server.pid())?;
    let watch = Stopwatch::start();
    let sent = send_in_blocks(arguments, &sender, &api, files.into_iter().flatten()).await?;
    let send_seconds = watch.seconds();
    api.post("/flush").await?;
    let (blocks, wall_seconds) = settle(&server, &dir.join("blocks"), sent.spans, watch).await?;
    let cpu_micros = child::cpu_micros(server.pid())? - cpu_before;
    let metrics_cpu_micros = child::thread_cpu_micros(server.pid(), GENERATOR_THREAD)?;
    let peak_resident_bytes = child::peak_resident_bytes(server.pid())?;
    api.get("/shutdown", &[], "*/*").await?;
    server.wait()?;
    let per_span = |total: u64| total as f64 / sent.spans.max(1) as f64;
    Ok(json!({
        "spans": sent.spans,
        "spans_in_blocks": blocks.spans,
        "otlp_bytes": sent.bytes,
        "retries": sent.retries,
        "cpu_seconds": cpu_micros as f64 / 1e6,
        "cpu_micros_per_span": per_span(cpu_micros),
        "metrics_cpu_micros_per_span": per_span(metrics_cpu_micros),
        "spans_per_second_per_core": sent.spans as f64 / (cpu_micros.max(1) as f64 / 1e6),
        "bytes_per_span": per_span(blocks.bytes),
        "blocks": blocks.count,
        "peak_resident_bytes": peak_resident_bytes,
        "send_seconds": send_seconds,
        "wall_seconds": wall_seconds,
    }))
}

/// The sums of all requests that were sent.
#[derive(Default)]
struct Sent {
    spans: u64,
    bytes: u64,
    retries: u64,
}

/// Sends `payloads`. With `--block-spans`, has the server write a block whenever the number of all
/// spans so far passes a multiple of it.
async fn send_in_blocks(
    arguments: &Ingest,
    sender: &Sender,
    api: &Api,
    payloads: impl Iterator<Item = Result<Payload>>,
) -> Result<Sent> {
    let block_spans = arguments.block_spans.map_or(u64::MAX, NonZeroU64::get);
    let (mut payloads, mut all) = (payloads.peekable(), Sent::default());
    while payloads.peek().is_some() {
        let mut room = block_spans - all.spans % block_spans;
        let of_block = std::iter::from_fn(|| {
            let payload = payloads.next_if(|_| room > 0)?;
            room = room.saturating_sub(payload.as_ref().map_or(0, Payload::span_count));
            Some(payload)
        });
        let sent = load::send(sender, of_block, arguments.connections, None, None, &|_| {}).await?;
        all.spans += sent.spans;
        all.bytes += sent.bytes;
        all.retries += sent.retries;
        if payloads.peek().is_some() {
            api.post("/flush").await?;
        }
    }
    Ok(all)
}

/// Waits until all spans are in blocks and the server is idle. Returns the blocks on disk, and the
/// seconds on `watch` from which on they did not change.
async fn settle(
    server: &Server,
    blocks: &Path,
    spans: u64,
    watch: Stopwatch,
) -> Result<(Blocks, f64)> {
    loop {
        let began = watch.seconds();
        let before = (live_blocks(blocks)?, child::cpu_micros(server.pid())?);
        otlp::pause(IDLE_PERIOD).await;
        let after = (live_blocks(blocks)?, child::cpu_micros(server.pid())?);
        let is_idle = before.0 == after.0 && after.1 - before.1 < IDLE_CPU_MICROS;
        // Repeated spans are stored once, so fewer spans than were sent may be in blocks. Then an
        // idle server is the only sign of the end.
        if is_idle && after.0.spans > 0 {
            return Ok((after.0, began));
        }
        if watch.elapsed() > SETTLE_MAX {
            return Err(Error::unavailable(format!(
                "{} of {spans} spans are in blocks after {SETTLE_MAX:?}",
                after.0.spans
            )));
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Blocks {
    count: u64,
    spans: u64,
    bytes: u64,
}

/// Counts the live blocks of all tenants, with their spans and bytes.
fn live_blocks(folder: &Path) -> Result<Blocks> {
    let mut sum = Blocks::default();
    for tenant in entries(folder) {
        for block in live_blocks_of(&tenant)? {
            let bytes: u64 = entries(&block.folder)
                .iter()
                .filter_map(|file| fs::metadata(file).ok())
                .map(|meta| meta.len())
                .sum();
            sum = Blocks {
                count: sum.count + 1,
                spans: sum.spans + block.spans,
                bytes: sum.bytes + bytes,
            };
        }
    }
    Ok(sum)
}

/// A block on local disk.
struct BlockFolder {
    folder: PathBuf,
    spans: u64,
    traces: u64,
    /// Start of the earliest span and end of the last, in Unix nanoseconds.
    times: (u64, u64),
}

/// Returns the live blocks in a tenant's folder. A block is live if it has a meta and no other
/// block replaces it.
fn live_blocks_of(tenant: &Path) -> Result<Vec<BlockFolder>> {
    let mut found: BTreeMap<String, BlockFolder> = BTreeMap::new();
    let mut replaced: BTreeSet<String> = BTreeSet::new();
    for folder in entries(tenant) {
        // The block may have been deleted after the folder was listed.
        let Ok(meta) = fs::read(folder.join(META_NAME)) else { continue };
        let meta: Value = serde_json::from_slice(&meta).map_err(|error| {
            Error::data(format!("reading {}", folder.join(META_NAME).display())).with_source(error)
        })?;
        let id = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let number = |key: &str| meta[key].as_u64().unwrap_or(0);
        let (spans, traces) = (number("totalSpans"), number("totalObjects"));
        let times = (number("minStartUnixNano"), number("maxEndUnixNano"));
        found.insert(id, BlockFolder { folder, spans, traces, times });
        replaced.extend(
            meta["replaces"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(|id| id.as_str().map(str::to_owned)),
        );
    }
    found.retain(|id, _| !replaced.contains(id));
    Ok(found.into_values().collect())
}

/// Returns the time range of all spans in blocks, in Unix seconds, or None if there are no blocks.
fn seconds_of_blocks(blocks: &Path) -> Result<Option<(u64, u64)>> {
    const SECOND: u64 = 1_000_000_000;
    let mut all: Option<(u64, u64)> = None;
    for tenant in entries(blocks) {
        for BlockFolder { times: (start, end), .. } in live_blocks_of(&tenant)? {
            let (first, last) = all.unwrap_or((u64::MAX, 0));
            all = Some((first.min(start / SECOND), last.max(end.div_ceil(SECOND))));
        }
    }
    Ok(all)
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder)
        .map(|entries| entries.flatten().map(|entry| entry.path()).collect())
        .unwrap_or_default()
}

/// A question of `docs/bench-queries.txt`. Its line has the form `search START END LIMIT QUERY`,
/// `metrics START END STEP QUERY`, `values START END ATTRIBUTE` or `trace ID`. A time can also be
/// `now`, or `0` for none.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Question {
    path: String,
    parameters: Vec<(&'static str, String)>,
    text: String,
}

fn parse_questions(list: &str) -> Result<Vec<Question>> {
    let lines = list
        .lines()
        .enumerate()
        .filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
    lines
        .map(|(index, line)| {
            parse_question(line).ok_or_else(|| {
                Error::invalid(format!("line {}: '{line}' is no question", index + 1))
            })
        })
        .collect()
}

fn parse_question(line: &str) -> Option<Question> {
    let (kind, rest) = line.trim().split_once(' ')?;
    if kind == "trace" {
        let path = format!("/api/v2/traces/{rest}");
        return Some(Question { path, parameters: Vec::new(), text: line.to_owned() });
    }
    if kind == "values" {
        let (start, rest) = rest.split_once(' ')?;
        let (end, name) = rest.split_once(' ')?;
        let parameters = vec![("start", start.to_owned()), ("end", end.to_owned())];
        let path = format!("/api/v2/search/tag/{name}/values");
        return Some(Question { path, parameters, text: format!("values of {name}") });
    }
    let mut parts = rest.splitn(4, ' ');
    let (start, end, third, query) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    let window = [("q", query.to_owned()), ("start", start.to_owned()), ("end", end.to_owned())];
    let (path, extra) = match kind {
        "search" => ("/api/search", vec![("limit", third.to_owned())]),
        "metrics" => {
            let step = (third != "auto").then(|| ("step", third.to_owned()));
            let parameters = step.into_iter().chain([("exemplars", "0".to_owned())]).collect();
            ("/api/metrics/query_range", parameters)
        }
        _ => return None,
    };
    let parameters = window.into_iter().chain(extra).collect();
    Some(Question { path: path.to_owned(), parameters, text: query.to_owned() })
}

async fn run_query(arguments: Query) -> Result<ExitCode> {
    let list = match &arguments.queries {
        Some(path) => fs::read_to_string(path).map_err(|error| {
            Error::invalid(format!("reading {}", path.display())).with_source(error)
        })?,
        None => QUERIES.to_owned(),
    };
    // Questions with the times `first last` are about the whole time range of the blocks. If this
    // range is unknown, leave them out.
    const OF_BLOCKS: &str = " first last ";
    let times = match &arguments.data {
        Some(data) => seconds_of_blocks(&data.join("blocks"))?,
        None => None,
    };
    let list = match times {
        Some((first, last)) => list.replace(OF_BLOCKS, &format!(" {first} {last} ")),
        None => {
            list.lines().filter(|line| !line.contains(OF_BLOCKS)).collect::<Vec<_>>().join("\n")
        }
    };
    let questions: Vec<Question> = parse_questions(&list)?
        .into_iter()
        .filter(|question| {
            arguments.only.as_deref().is_none_or(|only| question.text.contains(only))
        })
        .collect();
    if let (Some(data), Some(latency)) = (&arguments.data, arguments.store_latency) {
        let conditions = latency::Conditions { latency, faults: arguments.store_faults };
        let answers =
            latency::measure(data, &conditions, &questions, arguments.runs.max(1)).await?;
        if arguments.json {
            println!("{}", Value::from(answers))
        } else {
            print!("{}", latency::render(&answers))
        }
        return Ok(ExitCode::SUCCESS);
    }
    let cold = if arguments.cold { ", partial_cache_bytes: 0" } else { "" };
    let server = match &arguments.data {
        Some(dir) => Some(Server::start(
            dir,
            &format!("query_frontend: {{metrics: {{max_duration: 0s{cold}}}}}\n{NO_COMPACTION}"),
        )?),
        None => None,
    };
    let url = server.as_ref().map(|server| server.http.clone()).or(arguments.url);
    let access = arguments.access.access(server::tenant(arguments.tenant))?;
    let asked = Asked {
        api: Api::new(url.as_deref().unwrap_or("http://127.0.0.1:3200"), access.clone())?,
        pid: server.as_ref().map(Server::pid).or(arguments.pid),
    };
    let against = match &arguments.against {
        Some(url) => Some(Asked { api: Api::new(url, access)?, pid: arguments.against_pid }),
        None => None,
    };
    let mut answers = Vec::new();
    for question in questions {
        let mut answer = asked.measure(&question, arguments.runs.max(1)).await?;
        if let Some(against) = &against {
            answer["against"] = against.measure(&question, arguments.runs.max(1)).await?;
        }
        answers.push(answer);
    }
    if let Some(server) = server {
        asked.api.get("/shutdown", &[], "*/*").await?;
        server.wait()?;
    }
    if arguments.json {
        println!("{}", Value::from(answers))
    } else {
        print!("{}", render_answers(&answers, against.is_some()))
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a table with the figures of each question. If another server was measured too, each row
/// also has the figures of that server, and its CPU time as a multiple of ours.
fn render_answers(answers: &[Value], compared: bool) -> String {
    let number =
        |value: &Value| value.as_f64().map_or("-".to_owned(), |number| format!("{number:.1}"));
    let figures = |answer: &Value| {
        let result = answer["error"]
            .as_str()
            .map_or_else(|| format!("{} B", answer["bytes"]), |error| table::shortened(error, 40));
        vec![number(&answer["wall_ms_median"]), number(&answer["cpu_ms_mean"]), result]
    };
    let mut heading =
        vec![("wall ms", Align::Right), ("CPU ms", Align::Right), ("answer", Align::Right)];
    if compared {
        heading.extend([
            ("its wall ms", Align::Right),
            ("its CPU ms", Align::Right),
            ("its answer", Align::Right),
            ("times", Align::Right),
        ]);
    }
    heading.push(("query", Align::Left));
    let row = |answer: &Value| {
        let mut row = figures(answer);
        if compared {
            row.extend(figures(&answer["against"]));
            let times = answer["against"]["cpu_ms_mean"]
                .as_f64()
                .zip(answer["cpu_ms_mean"].as_f64())
                .map(|(its, ours)| its / ours.max(0.1));
            row.push(times.map_or("-".to_owned(), |times| format!("{times:.1}")));
        }
        row.push(answer["query"].as_str().unwrap_or("").to_owned());
        row
    };
    table::render(&heading, &answers.iter().map(row).collect::<Vec<_>>(), table::width())
}

/// A server that is measured. If its process is known, its CPU time is measured too.
struct Asked {
    api: Api,
    pid: Option<u32>,
}

impl Asked {
    /// Asks once to warm up and `runs` times for the figures. If the server refuses the question,
    /// the result has the error instead of figures.
    async fn measure(&self, question: &Question, runs: usize) -> Result<Value> {
        let parameters: Vec<(&str, String)> =
            question.parameters.iter().map(|(name, value)| (*name, value.clone())).collect();
        let first = match self.api.get(&question.path, &parameters, "application/json").await {
            Ok(body) => body,
            Err(error) => return Ok(json!({ "query": question.text, "error": error.message() })),
        };
        let cpu = || self.pid.map(child::cpu_micros).transpose();
        let before = cpu()?;
        let mut walls = Vec::with_capacity(runs);
        for _ in 0..runs {
            let watch = Stopwatch::start();
            self.api.get(&question.path, &parameters, "application/json").await?;
            walls.push(watch.seconds() * 1e3);
        }
        let used =
            cpu()?.zip(before).map(|(after, before)| (after - before) as f64 / 1e3 / runs as f64);
        walls.sort_by(f64::total_cmp);
        Ok(
            json!({ "query": question.text, "wall_ms_median": walls[runs / 2], "cpu_ms_mean": used, "bytes": first.len() }),
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_built_in_list_is_well_formed() {
        let questions = parse_questions(QUERIES).unwrap();
        assert!(questions.len() > 20);
        let search = parse_question("search 1 2 20 { name = \"a b\" } | count() > 1").unwrap();
        assert_eq!(search.text, "{ name = \"a b\" } | count() > 1");
        assert_eq!(search.parameters.last().unwrap(), &("limit", "20".to_owned()));
        assert!(parse_questions("serach 1 2 3 { }").is_err());
        assert!(parse_questions("search 1 2").is_err());
        let values = parse_question("values 1 2 resource.service.name").unwrap();
        assert_eq!(values.path, "/api/v2/search/tag/resource.service.name/values");
    }

    #[test]
    fn replaced_blocks_do_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let block = |id: &str, spans: u64, replaces: &[&str]| {
            let folder = dir.path().join("single-tenant").join(id);
            fs::create_dir_all(&folder).unwrap();
            fs::write(
                folder.join(META_NAME),
                json!({ "totalSpans": spans, "replaces": replaces }).to_string(),
            )
            .unwrap();
            fs::write(folder.join("data.parquet"), vec![0; 100]).unwrap();
        };
        block("a", 5, &[]);
        block("b", 7, &[]);
        block("c", 12, &["a", "b"]);
        block("d", 1, &[]);
        let meta =
            json!({ "minStartUnixNano": 5_500_000_000u64, "maxEndUnixNano": 8_100_000_000u64 });
        fs::write(dir.path().join("single-tenant/c").join(META_NAME), {
            let mut meta = meta;
            meta["totalSpans"] = 12.into();
            meta["replaces"] = json!(["a", "b"]);
            meta.to_string()
        })
        .unwrap();
        fs::create_dir_all(dir.path().join("single-tenant/unfinished")).unwrap();
        let live = live_blocks(dir.path()).unwrap();
        assert_eq!((live.count, live.spans), (2, 13));
        assert_eq!(live_blocks(Path::new("/nowhere/at/all")).unwrap(), Blocks::default());
        assert_eq!(seconds_of_blocks(dir.path()).unwrap(), Some((0, 9)));
        assert_eq!(seconds_of_blocks(Path::new("/nowhere/at/all")).unwrap(), None);
    }
}
