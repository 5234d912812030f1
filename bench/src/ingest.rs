//! `skein bench ingest`: what a span costs until it is in a block and merging has ended.
//!
//! The command starts a server of its own. [`running`] measures a server that runs already, and
//! [`rounds`] makes any number of spans from the files.

pub(super) mod rounds;
pub(super) mod running;

use std::{
    fs,
    num::NonZeroU64,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, value_parser};
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
};
use skein_cli::{
    child,
    child::Server,
    http::Api,
    otlp::{Compression, Payload, Sender},
    table,
    table::Align,
};

use self::{rounds::Input, running::Running};
use super::{
    CYCLE, IDLE_CPU_MICROS, IDLE_PERIOD, NO_COMPACTION, SETTLE_MAX,
    blocks::{Blocks, live_blocks},
    make_folder, parse_latency, temporary_folder,
};

/// The name of the thread in which the server makes metrics of spans.
const GENERATOR_THREAD: &str = "metrics-generator";
/// Each request that is under way is in memory, and `--rounds` can make any number of them.
const CONNECTIONS_MAX: usize = 1024;

#[derive(Args)]
pub(super) struct Arguments {
    /// Trace files, as for `skein load`.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Number of concurrent requests; at most 1024 are used.
    #[arg(long, default_value_t = 2)]
    connections: usize,
    /// Working directory, kept on exit. Default: a temporary directory.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Flush a block after about this many spans, and disable compaction. With --dir, this produces
    /// many small blocks for `bench query`.
    #[arg(long, value_name = "SPANS")]
    block_spans: Option<NonZeroU64>,
    /// Enable the span-metrics and service-graphs processors, and report their cost.
    #[arg(long)]
    metrics: bool,
    #[command(flatten)]
    rounds: rounds::Arguments,
    /// Distribute requests round-robin over this many tenants (t0, t1, ...). A trace that spans
    /// several requests is split between tenants. Default: no tenant header.
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u16).range(1..=1000))]
    tenants: Option<u16>,
    /// Send to the server with this query API, instead of starting one.
    #[arg(long, conflicts_with_all = ["dir", "block_spans", "metrics"])]
    url: Option<String>,
    /// With --url: the server's OTLP receiver. Default: the one it reports, otherwise port 4318.
    #[arg(long, requires = "url")]
    endpoint: Option<String>,
    /// With --url: the server's process id, to measure its CPU and memory.
    #[arg(long, requires = "url")]
    pid: Option<u32>,
    /// Then send the same spans to the server with this query API, such as an empty Tempo, and
    /// compare the results.
    #[arg(long, conflicts_with_all = ["block_spans", "metrics"])]
    against: Option<String>,
    /// With --against: that server's OTLP receiver. Default: the one it reports, otherwise port
    /// 4318.
    #[arg(long, requires = "against")]
    against_endpoint: Option<String>,
    /// With --against: that server's process id, to measure its CPU and memory.
    #[arg(long, requires = "against")]
    against_pid: Option<u32>,
    /// With --against: that server's block directory, to measure its size. It is only read.
    #[arg(long, value_name = "DIR", requires = "against")]
    against_blocks: Option<PathBuf>,
    /// With --pid, --against-pid or --against-blocks: consider the server finished after it has
    /// been idle for this long. Must exceed its block flush delay.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_latency)]
    settle: Duration,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Measures one server, then the one of `--against`, and prints the figures.
pub(super) async fn run(arguments: &Arguments) -> Result<ExitCode> {
    let mut against = None;
    if let Some(url) = &arguments.against {
        rounds::refuse_pipes(&arguments.files)?;
        let (endpoint, blocks) =
            (arguments.against_endpoint.as_deref(), arguments.against_blocks.as_deref());
        let found =
            Running::find(url, endpoint, arguments.against_pid, blocks, arguments.tenants).await;
        against = Some(found.map_err(|error| error.context("--against"))?);
    }
    let input = Input::new(&arguments.files, &arguments.rounds)?;
    let mut report = match &arguments.url {
        Some(url) => {
            let endpoint = arguments.endpoint.as_deref();
            let server =
                Running::find(url, endpoint, arguments.pid, None, arguments.tenants).await?;
            server.measure(&input, arguments.connections, arguments.settle).await?
        }
        None => measure_own(arguments, &input).await?,
    };
    if let Some(against) = &against {
        let figures = against.measure(&input, arguments.connections, arguments.settle).await;
        report["against"] = figures.map_err(|error| error.context("--against"))?;
    }
    if arguments.json {
        println!("{report}");
    } else if arguments.url.is_some() || against.is_some() {
        print!("{}", render_servers(&report));
    } else {
        print_own(arguments, &report);
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a table with the figures of a server. If another one was measured too, each row also has
/// the figure of that server, and that figure as a multiple of ours.
fn render_servers(report: &Value) -> String {
    let against = report.get("against");
    let mut heading = vec![("ingest", Align::Left), ("server", Align::Right)];
    if against.is_some() {
        heading.extend([("against", Align::Right), ("times", Align::Right)]);
    }
    // Each row has a name, a key, a unit and a number of decimals.
    let rows = [
        ("spans", "spans", 1.0, 0),
        ("CPU per span, µs", "cpu_micros_per_span", 1.0, 2),
        ("peak memory, MB", "peak_resident_bytes", 1e6, 0),
        ("bytes per span on disk", "bytes_per_span", 1.0, 1),
        ("seconds to the last acknowledgement", "send_seconds", 1.0, 2),
        ("retries", "retries", 1.0, 0),
    ];
    let cell = |number: Option<f64>, decimals: usize| {
        number
            .filter(|number| number.is_finite())
            .map_or("-".to_owned(), |number| format!("{number:.decimals$}"))
    };
    let rows = rows.map(|(name, key, unit, decimals)| {
        let figure = |of: &Value| of[key].as_f64().map(|number| number / unit);
        let mut row = vec![name.to_owned(), cell(figure(report), decimals)];
        if let Some(against) = against {
            let times = figure(against).zip(figure(report)).map(|(its, ours)| its / ours);
            row.extend([cell(figure(against), decimals), cell(times, 1)]);
        }
        row
    });
    table::render(&heading, &rows, table::width())
}

fn print_own(arguments: &Arguments, report: &Value) {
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
            "note: {} spans were sent, {} are in blocks (duplicates are stored once, and patch blocks repeat split traces)",
            report["spans"], report["spans_in_blocks"]
        );
    }
}

/// Starts a server and measures it.
async fn measure_own(arguments: &Arguments, input: &Input) -> Result<Value> {
    let temporary = temporary_folder();
    let dir = arguments.dir.clone().unwrap_or_else(|| temporary.clone());
    make_folder(&dir)?;
    // Count blocks, not spans: the metas of a Tempo have no number of spans.
    if live_blocks(&dir.join("blocks"))?.count > 0 {
        return Err(Error::invalid(format!(
            "{} already contains blocks; use an empty directory",
            dir.display()
        )));
    }
    let result = measure_in(&dir, arguments, input).await;
    if arguments.dir.is_none() {
        // An error does no harm: the files are in the system's folder for temporary files.
        drop(fs::remove_dir_all(&temporary));
    }
    result
}

async fn measure_in(dir: &Path, arguments: &Arguments, input: &Input) -> Result<Value> {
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
    if arguments.tenants.is_some() {
        settings.push_str("multitenancy_enabled: true\n");
    }
    let server = Server::start(dir, &settings)?;
    let api = Api::new(&server.http, first_tenant(arguments.tenants))?;
    let senders = senders(arguments.tenants, &server.otlp_http)?;
    let payloads = input.payloads()?;
    let cpu_before = child::cpu_micros(server.pid())?;
    let watch = Stopwatch::start();
    let sent = send_in_blocks(arguments, &senders, &api, payloads).await?;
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
pub(super) struct Sent {
    pub(super) spans: u64,
    bytes: u64,
    pub(super) retries: u64,
}

impl Sent {
    fn and(self, other: Self) -> Self {
        Self {
            spans: self.spans + other.spans,
            bytes: self.bytes + other.bytes,
            retries: self.retries + other.retries,
        }
    }
}

fn first_tenant(tenants: Option<u16>) -> Option<String> {
    tenants.map(|_| "t0".to_owned())
}

/// Returns one sender per tenant.
fn senders(tenants: Option<u16>, endpoint: &str) -> Result<Vec<Sender>> {
    let sender = Sender::new(endpoint, None, None::<String>, Compression::None)?;
    Ok(match tenants {
        Some(count) => (0..count).map(|number| sender.for_tenant(format!("t{number}"))).collect(),
        None => vec![sender],
    })
}

/// Sends `payloads`, `connections` at a time, with each of `senders` in turn. `turn` counts the
/// requests. Errors: that of the first request that is refused for good, even in part.
pub(super) async fn send(
    senders: &[Sender],
    payloads: impl Iterator<Item = Result<Payload>>,
    connections: usize,
    turn: &mut usize,
) -> Result<Sent> {
    let sends = payloads.map(|payload| {
        let sender = &senders[*turn % senders.len()];
        *turn += 1;
        async move {
            let payload = payload?;
            let answer = sender.send(&payload).await?;
            if answer.rejected_spans > 0 {
                let spans = table::grouped(answer.rejected_spans);
                return Err(Error::invalid(format!(
                    "{spans} spans were rejected: {}",
                    answer.rejected_because
                )));
            }
            Ok(Sent {
                spans: payload.span_count(),
                bytes: payload.len() as u64,
                retries: answer.retries,
            })
        }
    });
    let answers =
        futures::stream::iter(sends).buffer_unordered(connections.clamp(1, CONNECTIONS_MAX));
    answers.try_fold(Sent::default(), |all, sent| async move { Ok(all.and(sent)) }).await
}

/// Sends `payloads`. With `--block-spans`, has the server write a block whenever the number of all
/// spans so far passes a multiple of it.
async fn send_in_blocks(
    arguments: &Arguments,
    senders: &[Sender],
    api: &Api,
    payloads: impl Iterator<Item = Result<Payload>>,
) -> Result<Sent> {
    let block_spans = arguments.block_spans.map_or(u64::MAX, NonZeroU64::get);
    let (mut payloads, mut all, mut turn) = (payloads.peekable(), Sent::default(), 0);
    while payloads.peek().is_some() {
        let mut room = block_spans - all.spans % block_spans;
        let of_block = std::iter::from_fn(|| {
            let payload = payloads.next_if(|_| room > 0)?;
            room = room.saturating_sub(payload.as_ref().map_or(0, Payload::span_count));
            Some(payload)
        });
        let sent = send(senders, of_block, arguments.connections, &mut turn).await?;
        all = all.and(sent);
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
    let waited = Stopwatch::start();
    loop {
        let began = watch.seconds();
        let before = (live_blocks(blocks)?, child::cpu_micros(server.pid())?);
        tokio::time::sleep(IDLE_PERIOD).await;
        let after = (live_blocks(blocks)?, child::cpu_micros(server.pid())?);
        let is_idle = before.0 == after.0 && after.1 - before.1 < IDLE_CPU_MICROS;
        // Repeated spans are stored once, so fewer spans than were sent may be in blocks. Then an
        // idle server is the only sign of the end.
        if is_idle && after.0.spans > 0 {
            return Ok((after.0, began));
        }
        if waited.elapsed() > SETTLE_MAX {
            return Err(Error::unavailable(format!(
                "{} of {spans} spans are in blocks after {SETTLE_MAX:?}",
                after.0.spans
            )));
        }
    }
}
