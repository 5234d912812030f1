//! `skein bench compare`: Skein beside its peers, such as Tempo and VictoriaTraces, in one run.
//!
//! All servers get the corpus in bulk, one after the other, and answer each of its queries once. Then they
//! get new spans in real time, while a dashboard refreshes. Skein's figures include indexing.

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, value_parser};
use futures::future::try_join_all;
use serde_json::{Value, json};
use skein_base::{
    clock::{Clock, SystemClock},
    error::{Error, Result},
};
use skein_cli::{
    child::{self, Server},
    otlp::Payload,
    output,
    table::{self, Align},
};

use super::{
    IDLE_PERIOD, KEEP_BLOCKS, SETTLE_PATH, in_new_folder,
    ingest::{
        rounds::{self, Input},
        running::Running,
        send,
    },
    parse_latency,
    query::{Question, parse_questions},
    scale::stored,
    steady::{refresh, tenants::Tenants},
};

const CONNECTIONS: usize = 2;

/// Arguments of `skein bench compare`.
#[derive(Args)]
pub(super) struct Arguments {
    /// A file from `skein bench corpus`, with its queries beside it. Tempo treats old spans differently,
    /// so generate it with a --start such as now-15m.
    corpus: PathBuf,
    /// The query API of another server. It must be empty, and on this machine. For several servers,
    /// repeat all four --against options.
    #[arg(long, required = true)]
    against: Vec<String>,
    /// That server's OTLP receiver. Default: the one it reports, otherwise port 4318.
    #[arg(long)]
    against_endpoint: Vec<String>,
    /// That server's process id.
    #[arg(long, required = true)]
    against_pid: Vec<u32>,
    /// That server's block directory, or the data directory of VictoriaTraces. It is only read.
    #[arg(long, value_name = "DIR", required = true)]
    against_blocks: Vec<PathBuf>,
    /// Consider that server finished after it has been idle for this long. Must exceed its block flush delay.
    #[arg(long, value_name = "TIME", default_value = "70s", value_parser = parse_latency)]
    settle: Duration,
    /// How long spans arrive in real time. 0s omits this part.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_latency)]
    real_time: Duration,
    /// Spans per second in real time.
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u64).range(1..))]
    rate: u64,
    /// Skein's memory limit in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 2048)]
    memory: u32,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// Measures all servers and prints the figures. Errors: that of the first export that fails.
pub(super) async fn run(arguments: &Arguments) -> Result<ExitCode> {
    let report = in_new_folder(async |dir: &Path| measure(arguments, dir).await).await?;
    output::print(&if arguments.json { format!("{report}\n") } else { render(&report) })?;
    Ok(ExitCode::SUCCESS)
}

async fn measure(arguments: &Arguments, dir: &Path) -> Result<Value> {
    let files = std::slice::from_ref(&arguments.corpus);
    rounds::refuse_pipes(files)?;
    let mut list = arguments.corpus.clone().into_os_string();
    list.push(".queries.txt");
    let questions = parse_questions(&fs::read_to_string(&list).map_err(|error| {
        Error::invalid(format!("failed to read {}", list.display())).with_source(error)
    })?)?;
    let peers = find_peers(arguments).await?;
    let memory_bytes = u64::from(arguments.memory) << 20;
    let server =
        Server::start(dir, &format!("{KEEP_BLOCKS}memory: {{limit_bytes: {memory_bytes}}}\n"))?;
    let own = Running::find(&server.http, Some(&server.otlp_http), Some(server.pid()), None, None)
        .await?;
    let (input, cpu) = (Input::Files(files.to_vec()), || child::cpu_micros(server.pid()));

    let began = cpu()?;
    let spans = send(&own.senders, input.payloads()?, CONNECTIONS, &mut 0).await?.spans.max(1);
    own.wait_until_idle(IDLE_PERIOD.min(arguments.settle)).await?;
    let (sent, unindexed, asked) = (cpu()?, ask(&own, server.pid(), &questions).await?, cpu()?);
    own.api.post(SETTLE_PATH).await?;
    let own_micros = sent - began + cpu()? - asked;
    let stored = stored::measure(&dir.join("blocks")).await?;
    let own_bytes = stored.block_bytes + stored.patch_bytes + stored.catalog_bytes;
    let own_peak = child::peak_resident_bytes(server.pid())?;
    let indexed = ask(&own, server.pid(), &questions).await?;
    let mut bulk = Vec::new();
    let mut theirs = Vec::new();
    for (peer, &pid) in peers.iter().zip(&arguments.against_pid) {
        bulk.push(peer.measure(&input, CONNECTIONS, arguments.settle).await?);
        theirs.push(ask(peer, pid, &questions).await?);
    }

    let query = |at: usize| {
        let has_results = indexed[at].is_some_and(|answer| answer.has_results);
        // A server may answer a query that it does not support with an empty result.
        let answers = theirs.iter().map(|all| all[at].filter(|it| it.has_results || !has_results));
        let mut row = figures(millis(indexed[at]), answers.map(millis).collect());
        row["query"] = json!(questions[at].text);
        row["unindexed"] = json!(millis(unindexed[at]));
        row
    };
    let in_bulk = |own: f64, key: &str| {
        figures(Some(own), bulk.iter().map(|peer| peer[key].as_f64()).collect())
    };
    let mut report = json!({
        "spans": spans,
        "cpu_micros_per_span": in_bulk(own_micros as f64 / spans as f64, "cpu_micros_per_span"),
        "bytes_per_span": in_bulk(own_bytes as f64 / spans as f64, "bytes_per_span"),
        "peak_resident_bytes": in_bulk(own_peak as f64, "peak_resident_bytes"),
        "query_cpu_millis": Vec::from_iter((0..questions.len()).map(query)),
    });
    if !arguments.real_time.is_zero() {
        let own_before = cpu()?;
        let before = arguments.against_pid.iter().map(|&pid| child::cpu_micros(pid));
        let before: Vec<u64> = before.collect::<Result<_>>()?;
        let input = real_time_input(arguments, spans)?;
        let servers = std::iter::once(&own).chain(&peers);
        let sent = try_join_all(servers.map(|it| in_real_time(arguments, it, &input))).await?;
        let per_span = |micros: u64| Some(micros as f64 / sent[0].max(1) as f64);
        own.api.post(SETTLE_PATH).await?;
        let own_cost = per_span(cpu()? - own_before);
        let waiting = peers.iter().map(|peer| peer.wait_until_idle(arguments.settle));
        let after = try_join_all(waiting).await?;
        let costs = after.into_iter().zip(before).map(|(after, before)| per_span(after - before));
        report["real_time_cpu_micros_per_span"] = figures(own_cost, costs.collect());
    }
    own.api.get("/shutdown", &[], "*/*").await?;
    server.wait()?;
    Ok(report)
}

/// Returns the servers of `--against`. Errors: `Invalid` if their options do not pair up.
async fn find_peers(arguments: &Arguments) -> Result<Vec<Running>> {
    let count = arguments.against.len();
    if arguments.against_pid.len() != count
        || arguments.against_blocks.len() != count
        || ![0, count].contains(&arguments.against_endpoint.len())
    {
        return Err(Error::invalid(
            "give --against-pid, --against-blocks and any --against-endpoint once for each --against",
        ));
    }
    let mut peers = Vec::new();
    for (at, url) in arguments.against.iter().enumerate() {
        let endpoint = arguments.against_endpoint.get(at).map(String::as_str);
        let blocks = Some(arguments.against_blocks[at].as_path());
        let peer =
            Running::find(url, endpoint, Some(arguments.against_pid[at]), blocks, None).await;
        peers.push(peer.map_err(|error| error.context("--against"))?);
    }
    Ok(peers)
}

/// Returns one measurement of all servers. `against` is that of the best peer.
fn figures(own: Option<f64>, peers: Vec<Option<f64>>) -> Value {
    let best = peers.iter().flatten().copied().reduce(f64::min);
    json!({ "own": own, "against": best, "peers": peers })
}

/// The outcome of a query that has not failed.
#[derive(Clone, Copy)]
struct Answer {
    cpu_millis: f64,
    has_results: bool,
}

fn millis(answer: Option<Answer>) -> Option<f64> {
    answer.map(|answer| answer.cpu_millis)
}

/// Runs each query once. Returns None for those that fail.
async fn ask(server: &Running, pid: u32, questions: &[Question]) -> Result<Vec<Option<Answer>>> {
    let mut answers = Vec::new();
    for Question { path, parameters, text } in questions {
        let before = child::cpu_micros(pid)?;
        let body = server.api.get(path, parameters, "application/json").await;
        let cpu_millis = (child::cpu_micros(pid)? - before) as f64 / 1e3;
        let body = body.inspect_err(|error| eprintln!("skein: {text}: {error}")).ok();
        answers.push(body.map(|body| Answer { cpu_millis, has_results: lists_results(&body) }));
    }
    Ok(answers)
}

/// Returns true if a response has traces, series, tags or spans.
fn lists_results(body: &[u8]) -> bool {
    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    let lists = ["/traces", "/series", "/scopes", "/tagValues", "/trace/resourceSpans"];
    lists.iter().filter_map(|list| response.pointer(list)?.as_array()).any(|list| !list.is_empty())
}

/// Repeats the corpus of `spans` spans as new traces that begin now.
fn real_time_input(arguments: &Arguments, spans: u64) -> Result<Input> {
    let round_seconds = spans as f64 / arguments.rate as f64;
    let rounds = rounds::Arguments {
        rounds: (arguments.real_time.as_secs_f64() / round_seconds).ceil().max(1.0) as u32,
        first_round: 1,
        start: Some(SystemClock.now_unix_nano().saturating_sub((round_seconds * 1e9) as u64)),
        round_seconds: Some(round_seconds),
        late: 0.0,
    };
    Input::new(std::slice::from_ref(&arguments.corpus), &rounds)
}

/// Sends spans at the rate, while one user refreshes the dashboard. Returns their number.
async fn in_real_time(arguments: &Arguments, server: &Running, input: &Input) -> Result<u64> {
    let (mut left, tenants) =
        (arguments.real_time.as_secs_f64() * arguments.rate as f64, Tenants::new(1));
    let payloads = input.payloads()?.take_while(|payload| {
        let is_due = left > 0.0;
        left -= payload.as_ref().map_or(0, Payload::span_count) as f64;
        is_due
    });
    let sending = tenants.send(&server.endpoint, payloads, arguments.rate);
    Ok(futures::try_join!(sending, refresh(&server.api, arguments.real_time))?.0.spans)
}

fn render(report: &Value) -> String {
    let count = report["bytes_per_span"]["peers"].as_array().map_or(0, Vec::len);
    let peers: Vec<String> = (1..=count).map(|number| format!("peer {number}")).collect();
    let ratio = |pair: &Value, own: &str| Some(pair["against"].as_f64()? / pair[own].as_f64()?);
    let cell = |number: Option<f64>| number.map_or("-".to_owned(), |it| format!("{it:.1}"));
    let row = |name: &str, pair: &Value, unit: f64| {
        let of = |figure: &Value| cell(figure.as_f64().map(|number| number / unit));
        let mut cells = vec![of(&pair["unindexed"]), of(&pair["own"])];
        cells.extend((0..peers.len()).map(|at| of(&pair["peers"][at])));
        cells.extend([cell(ratio(pair, "own")), name.to_owned()]);
        cells
    };
    let mut rows = vec![
        row("CPU per span in bulk, µs", &report["cpu_micros_per_span"], 1.0),
        row(
            "CPU per span in real time with a dashboard, µs",
            &report["real_time_cpu_micros_per_span"],
            1.0,
        ),
        row("bytes per span", &report["bytes_per_span"], 1.0),
        row("peak memory in bulk, MB", &report["peak_resident_bytes"], 1e6),
    ];
    let queries = report["query_cpu_millis"].as_array().map_or(&[][..], Vec::as_slice);
    rows.extend(queries.iter().map(|it| row(it["query"].as_str().unwrap_or_default(), it, 1.0)));
    let mut indexed: Vec<f64> = queries.iter().filter_map(|it| ratio(it, "own")).collect();
    indexed.sort_by(f64::total_cmp);
    let unindexed = queries.iter().filter_map(|it| ratio(it, "unindexed"));
    let worst = indexed.iter().copied().chain(unindexed).reduce(f64::min);
    let mut heading = vec![("unindexed", Align::Right), ("Skein", Align::Right)];
    heading.extend(peers.iter().map(|name| (name.as_str(), Align::Right)));
    heading.push(("times", Align::Right));
    heading.push(("measurement, or CPU of a query in ms", Align::Left));
    format!(
        "{}best peer ÷ Skein: {} for the median indexed query, {} for the worst query\n",
        table::render(&heading, &rows, table::width()),
        cell(indexed.get(indexed.len() / 2).copied()),
        cell(worst),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_peer_is_the_cheapest_that_has_answered() {
        assert_eq!(figures(Some(1.0), vec![Some(9.0), None, Some(4.0)])["against"], 4.0);
        assert!(figures(Some(1.0), vec![None])["against"].is_null());
        assert!(lists_results(br#"{"trace": {"resourceSpans": [{}]}}"#));
        assert!(!lists_results(br#"{"traces": [], "metrics": {"totalJobs": 1}}"#));
    }
}
