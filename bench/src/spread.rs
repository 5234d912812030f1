//! `skein bench spread`: how many traces lie in two blocks if their spans arrive over some seconds.
//!
//! An SDK sends its finished spans every few seconds, and each service does so at its own time. So
//! the parts of a trace arrive one after another. In recorded files they lie together. This command
//! divides the traces of a file by service, and sends each part at a time of its own.

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use clap::Args;
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use serde_json::{Value, json};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
};
use skein_cli::{
    child::Server,
    http::Api,
    otlp,
    otlp::{Compression, Payload, Protocol, Sender},
    table,
};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    trace::v1::{ResourceSpans, ScopeSpans},
};

use super::{
    blocks::{entries, live_blocks_of},
    make_folder, parse_latency, temporary_folder,
};

/// Parts that are due in the same interval of this length are sent in one request.
const TICK: Duration = Duration::from_millis(100);

/// Arguments of `skein bench spread`.
#[derive(Args)]
pub(super) struct Arguments {
    /// Trace files, as for `skein load`.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Spans per second.
    #[arg(long, default_value_t = 50_000)]
    rate: u64,
    /// The time over which the spans of a trace arrive.
    #[arg(long, default_value = "4s", value_parser = parse_latency)]
    over: Duration,
    /// Number of times to send the files, each time with new trace ids.
    #[arg(long, default_value_t = 4)]
    times: u32,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 4)]
    connections: usize,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The spans of a trace that one service sends.
struct ServiceSpans {
    spans: ResourceSpans,
    /// The time from the start of the trace until these spans are sent.
    after: Duration,
}

#[derive(Default)]
struct Trace {
    parts: Vec<ServiceSpans>,
    spans: u64,
}

/// Reads the traces of all files, in the order of their first spans.
fn read(files: &[PathBuf], over: Duration) -> Result<Vec<Trace>> {
    let (mut traces, mut places): (Vec<Trace>, HashMap<Vec<u8>, usize>) = Default::default();
    for path in files {
        for payload in otlp::read_file(path, Arc::new(AtomicU64::new(0)))? {
            for resource in payload?.decode()?.resource_spans {
                let ResourceSpans { resource, scope_spans, schema_url } = resource;
                let mut by_trace: BTreeMap<usize, Vec<ScopeSpans>> = BTreeMap::new();
                for ScopeSpans { scope, spans, schema_url } in scope_spans {
                    for span in spans {
                        let at = *places.entry(span.trace_id.clone()).or_insert_with(|| {
                            traces.push(Trace::default());
                            traces.len() - 1
                        });
                        traces[at].spans += 1;
                        let scopes = by_trace.entry(at).or_default();
                        match scopes.last_mut().filter(|last| last.scope == scope) {
                            Some(last) => last.spans.push(span),
                            None => scopes.push(ScopeSpans {
                                scope: scope.clone(),
                                spans: vec![span],
                                schema_url: schema_url.clone(),
                            }),
                        }
                    }
                }
                // The hash of service and trace decides when a part is sent. So the parts of a
                // trace arrive at different times, which are the same in each measurement.
                let mut hasher = DefaultHasher::new();
                let service = resource.iter().flat_map(|resource| &resource.attributes);
                let service = service.filter(|attribute| attribute.key == "service.name");
                service.for_each(|attribute| format!("{:?}", attribute.value).hash(&mut hasher));
                for (at, scope_spans) in by_trace {
                    let mut hasher = hasher.clone();
                    at.hash(&mut hasher);
                    let share = hasher.finish() as f64 / u64::MAX as f64;
                    let spans = ResourceSpans {
                        resource: resource.clone(),
                        scope_spans,
                        schema_url: schema_url.clone(),
                    };
                    traces[at].parts.push(ServiceSpans { spans, after: over.mul_f64(share) });
                }
            }
        }
    }
    Ok(traces)
}

/// Returns a request with `parts`. Each has the index of its trace, its index in that trace, and
/// the number of the repetition. The repetition changes the trace id, so that the server sees new
/// traces.
fn request(traces: &[Trace], parts: &[(usize, usize, u32)]) -> Payload {
    let resource_spans = parts.iter().map(|(trace, part, time)| {
        let mut spans = traces[*trace].parts[*part].spans.clone();
        for span in spans.scope_spans.iter_mut().flat_map(|scope| &mut scope.spans) {
            span.trace_id.iter_mut().zip(time.to_be_bytes()).for_each(|(id, time)| *id ^= time);
        }
        spans
    });
    let request = ExportTraceServiceRequest { resource_spans: resource_spans.collect() };
    Payload::new(request.encode_to_vec().into(), None)
}

/// Sends the traces and prints how many of them are in several blocks.
pub(super) async fn run(arguments: Arguments) -> Result<ExitCode> {
    let dir = temporary_folder();
    make_folder(&dir)?;
    let result = measure(&arguments, &dir).await;
    // An error does no harm: the files are in the system's folder for temporary files.
    drop(fs::remove_dir_all(&dir));
    let report = result?;
    if arguments.json {
        println!("{report}");
        return Ok(ExitCode::SUCCESS);
    }
    let number = |key: &str| report[key].as_f64().unwrap_or(0.0);
    let count = |key: &str| table::grouped(number(key) as u64);
    println!("spans                      {:>12}", count("spans"));
    println!("spans/s                    {:>12}", count("spans_per_second"));
    println!("traces                     {:>12}", count("traces"));
    println!("blocks                     {:>12}", count("blocks"));
    println!("traces in several blocks   {:>12.2} %", number("split_percent"));
    Ok(ExitCode::SUCCESS)
}

async fn measure(arguments: &Arguments, dir: &Path) -> Result<Value> {
    let traces = read(&arguments.files, arguments.over)?;
    let mut ticks: BTreeMap<u128, Vec<(usize, usize, u32)>> = BTreeMap::new();
    let mut spans = 0;
    for time in 0..arguments.times.max(1) {
        for (at, trace) in traces.iter().enumerate() {
            let begins = Duration::from_secs_f64(spans as f64 / arguments.rate.max(1) as f64);
            for (number, part) in trace.parts.iter().enumerate() {
                let tick = (begins + part.after).as_nanos() / TICK.as_nanos();
                ticks.entry(tick).or_default().push((at, number, time));
            }
            spans += trace.spans;
        }
    }
    // Merging would bring the traces together again.
    let server = Server::start(dir, "compactor: {disabled: true}\n")?;
    let sender = Sender::new(&server.otlp_http, Some(Protocol::Http), None, Compression::None)?;
    let watch = Stopwatch::start();
    let sends = ticks.iter().map(|(tick, parts)| {
        let (sender, traces) = (&sender, &traces);
        async move {
            let due = TICK.mul_f64(*tick as f64);
            tokio::time::sleep(due.saturating_sub(watch.elapsed())).await;
            sender.send(&request(traces, parts)).await.map(drop)
        }
    });
    futures::stream::iter(sends)
        .buffered(arguments.connections.max(1))
        .try_for_each(|()| async { Ok::<_, Error>(()) })
        .await?;
    let seconds = watch.seconds();
    Api::new(&server.http, None)?.post("/flush").await?;
    let (mut blocks, mut in_blocks) = (0, 0);
    for tenant in entries(&dir.join("blocks")) {
        for block in live_blocks_of(&tenant)? {
            blocks += 1;
            in_blocks += block.traces;
        }
    }
    let count = traces.len() as u64 * u64::from(arguments.times.max(1));
    Ok(json!({
        "spans": spans,
        "spans_per_second": spans as f64 / seconds.max(1e-9),
        "traces": count,
        "blocks": blocks,
        // `in_blocks` counts a trace once for each block that has a part of it. So the surplus over
        // `count` is the number of traces in two blocks.
        "split_percent": 100.0 * in_blocks.saturating_sub(count) as f64 / count.max(1) as f64,
    }))
}
