//! `skein bench compare`: Skein beside another server, such as Tempo, on the same spans in one run.
//!
//! Both servers get the corpus in bulk, one after the other, and answer each of its queries once. Then they
//! get new spans in real time, while a dashboard refreshes. Skein's figures include indexing.

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, value_parser};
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
    /// The query API of the other server. It must be empty, and on this machine.
    #[arg(long)]
    against: String,
    /// That server's OTLP receiver. Default: the one it reports, otherwise port 4318.
    #[arg(long)]
    against_endpoint: Option<String>,
    /// That server's process id.
    #[arg(long)]
    against_pid: u32,
    /// That server's block directory. It is only read.
    #[arg(long, value_name = "DIR")]
    against_blocks: PathBuf,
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

/// Measures both servers and prints the figures. Errors: that of the first export that fails.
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
    let (endpoint, pid) = (arguments.against_endpoint.as_deref(), arguments.against_pid);
    let blocks = Some(arguments.against_blocks.as_path());
    let other = Running::find(&arguments.against, endpoint, Some(pid), blocks, None).await;
    let other = other.map_err(|error| error.context("--against"))?;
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
    let bulk = other.measure(&input, CONNECTIONS, arguments.settle).await?;
    let theirs = ask(&other, pid, &questions).await?;

    let query = |at: usize| {
        let query = &questions[at].text;
        json!({ "query": query, "unindexed": unindexed[at], "own": indexed[at], "against": theirs[at] })
    };
    let mut report = json!({
        "spans": spans,
        "cpu_micros_per_span": { "own": own_micros as f64 / spans as f64, "against": bulk["cpu_micros_per_span"] },
        "bytes_per_span": { "own": own_bytes as f64 / spans as f64, "against": bulk["bytes_per_span"] },
        "peak_resident_bytes": { "own": own_peak, "against": bulk["peak_resident_bytes"] },
        "query_cpu_millis": Vec::from_iter((0..questions.len()).map(query)),
    });
    if !arguments.real_time.is_zero() {
        let before = [cpu()?, child::cpu_micros(pid)?];
        let input = real_time_input(arguments, spans)?;
        let (spans, _) = futures::try_join!(
            in_real_time(arguments, &own, &input),
            in_real_time(arguments, &other, &input)
        )?;
        own.api.post(SETTLE_PATH).await?;
        let (own, theirs) = (cpu()?, other.wait_until_idle(arguments.settle).await?);
        let per_span = |micros: u64| micros as f64 / spans.max(1) as f64;
        report["real_time_cpu_micros_per_span"] =
            json!({ "own": per_span(own - before[0]), "against": per_span(theirs - before[1]) });
    }
    own.api.get("/shutdown", &[], "*/*").await?;
    server.wait()?;
    Ok(report)
}

/// Runs each query once. Returns its CPU time in milliseconds, or None if it failed.
async fn ask(server: &Running, pid: u32, questions: &[Question]) -> Result<Vec<Option<f64>>> {
    let mut costs = Vec::new();
    for Question { path, parameters, text } in questions {
        let before = child::cpu_micros(pid)?;
        let answer = server.api.get(path, parameters, "application/json").await;
        let millis = (child::cpu_micros(pid)? - before) as f64 / 1e3;
        costs.push(
            answer.inspect_err(|error| eprintln!("skein: {text}: {error}")).ok().map(|_| millis),
        );
    }
    Ok(costs)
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
    let ratio = |pair: &Value, own: &str| Some(pair["against"].as_f64()? / pair[own].as_f64()?);
    let cell = |number: Option<f64>| number.map_or("-".to_owned(), |it| format!("{it:.1}"));
    let row = |name: &str, pair: &Value, unit: f64| {
        let of = |key: &str| cell(pair[key].as_f64().map(|number| number / unit));
        vec![of("unindexed"), of("own"), of("against"), cell(ratio(pair, "own")), name.to_owned()]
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
    let heading = ["unindexed", "Skein", "against", "times"].map(|name| (name, Align::Right));
    let heading = [&heading[..], &[("measurement, or CPU of a query in ms", Align::Left)]].concat();
    format!(
        "{}against ÷ Skein: {} for the median indexed query, {} for the worst query\n",
        table::render(&heading, &rows, table::width()),
        cell(indexed.get(indexed.len() / 2).copied()),
        cell(worst),
    )
}
