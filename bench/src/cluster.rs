//! `skein bench cluster`: what a span and a search cost in a cluster of processes, beside one
//! process.
//!
//! The cluster runs on this machine, so its processes share the cores that the single process has
//! alone. Its log and its blocks are in a local folder.
//!
//! An ingester writes its log a few times a second, even if few spans arrive. So the cost per span
//! falls with the number of spans. The default number of senders keeps the processes busy. The
//! files are sent several times, with new trace ids each time. So most spans end up in full blocks,
//! as after an hour of work. Small blocks would be merged, which costs as much again.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Lines},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, ExitCode, Stdio},
    sync::{Arc, atomic::AtomicU64},
};

use clap::Args;
use serde_json::{Value, json};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
};
use skein_cli::{
    child,
    child::{Server, terminate},
    http::Api,
    load, otlp,
    otlp::{Compression, Protocol, Renewal, Sender},
    table,
    table::Align,
};

use super::{
    CYCLE, IDLE_CPU_MICROS, IDLE_PERIOD, make_folder,
    query::{Asked, QUERIES, parse_questions},
    temporary_folder,
};

/// Arguments of `skein bench cluster`.
#[derive(Args)]
pub(super) struct Arguments {
    /// Trace files, as for `skein load`.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Number of distributors, which receive spans.
    #[arg(long, default_value_t = 1)]
    distributors: usize,
    /// Number of ingesters, which hold live spans.
    #[arg(long, default_value_t = 2)]
    ingesters: usize,
    /// Number of queriers, which read blocks.
    #[arg(long, default_value_t = 1)]
    queriers: usize,
    /// Number of concurrent requests. In a cluster, each request waits for the next WAL object,
    /// which an ingester writes five times per second. Each write has a fixed cost, so low
    /// concurrency raises the cost per span.
    #[arg(long, default_value_t = 256)]
    connections: usize,
    /// Number of times to send the files, each time with new trace ids.
    #[arg(long, default_value_t = 4)]
    times: u32,
    /// Number of measured runs per query, after one warm-up run.
    #[arg(long, default_value_t = 20)]
    runs: usize,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

/// The processes that take in spans and answer queries.
pub(super) struct System {
    /// The names of the processes and their process ids.
    pub(super) processes: Vec<(String, u32)>,
    /// `host:port` of OTLP over HTTP.
    pub(super) spans: String,
    /// `host:port` of the query API.
    pub(super) queries: String,
    /// `host:port` of the processes that have live spans.
    live: Vec<String>,
}

/// The CPU time per span in microseconds, by the role of the process.
type Costs = BTreeMap<String, f64>;

impl System {
    /// Returns the CPU time that each process has used so far.
    pub(super) fn cpu_micros(&self) -> Result<Vec<u64>> {
        self.processes.iter().map(|(_, pid)| child::cpu_micros(*pid)).collect()
    }

    /// Sends the files and waits until all spans are in blocks and all processes are idle.
    async fn take_in(&self, arguments: &Arguments) -> Result<Costs> {
        let sender = Sender::new(&self.spans, Some(Protocol::Http), None, Compression::None)?;
        let (watch, before) = (Stopwatch::start(), self.cpu_micros()?);
        let mut spans = 0;
        for time in 0..arguments.times.max(1) {
            let read = Arc::new(AtomicU64::new(0));
            let files = arguments.files.iter().map(|path| otlp::read_file(path, read.clone()));
            let payloads = files.collect::<Result<Vec<_>>>()?.into_iter().flatten();
            let renewal = Renewal { nanos: 0, trace_ids: u128::from(time) << 64 };
            let connections = arguments.connections;
            let sent =
                load::send(&sender, payloads, connections, None, Some(renewal), &|_| {}).await?;
            spans += sent.spans;
        }
        for process in &self.live {
            Api::new(process, None)?.post("/flush").await?;
        }
        let mut used = self.cpu_micros()?;
        loop {
            tokio::time::sleep(IDLE_PERIOD).await;
            let now = self.cpu_micros()?;
            let idle: Vec<u64> = now.iter().zip(&used).map(|(now, used)| now - used).collect();
            // An idle process also uses some CPU time.
            if idle.iter().sum::<u64>() < IDLE_CPU_MICROS * idle.len() as u64 {
                // Subtract the CPU time that idle processes use. It is not a cost of the spans, and
                // adds up during a long measurement.
                let periods = watch.seconds() / IDLE_PERIOD.as_secs_f64();
                let mut costs = Costs::new();
                for (at, (name, _)) in self.processes.iter().enumerate() {
                    let own = (now[at] - before[at]) as f64 - idle[at] as f64 * periods;
                    *costs.entry(role_of(name).to_owned()).or_default() +=
                        own / spans.max(1) as f64;
                }
                return Ok(costs);
            }
            used = now;
        }
    }
}

/// Returns the role of the process called `name`.
pub(super) fn role_of(name: &str) -> &str {
    name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-')
}

/// A cluster that `skein cluster` runs.
pub(super) struct Cluster {
    command: Child,
    pub(super) system: System,
    /// Kept open, so that the command can print.
    _output: Lines<BufReader<ChildStdout>>,
}

impl Cluster {
    /// Starts a cluster with these numbers of processes. `config` is YAML for all of them.
    pub(super) fn start(
        dir: &Path,
        [distributors, ingesters, queriers]: [usize; 3],
        config: &str,
    ) -> Result<Self> {
        let failed = |error: std::io::Error| {
            Error::unavailable("failed to start the benchmark cluster").with_source(error)
        };
        let count = |name: &str, count: usize| [format!("--{name}"), count.to_string()];
        let mut command = Command::new(std::env::current_exe().map_err(failed)?)
            .arg("cluster")
            .arg("--dir")
            .arg(dir)
            .args(count("distributors", distributors))
            .args(count("ingesters", ingesters))
            .args(count("queriers", queriers))
            .arg("--config")
            .arg(config)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let output = command
            .stdout
            .take()
            .ok_or_else(|| Error::internal("failed to capture process output"))?;
        let mut output = BufReader::new(output).lines();
        let mut listening = BTreeMap::new();
        for line in &mut output {
            let line = line.map_err(failed)?;
            if line.starts_with("skein: cluster ready") {
                break;
            }
            if let [name, port @ .., address] = &line.split_whitespace().collect::<Vec<_>>()[..] {
                listening.insert(((*name).to_owned(), port.join(" ")), (*address).to_owned());
            }
        }
        let at = |name: &str, port: &str| {
            let found = listening.get(&(name.to_owned(), port.to_owned())).cloned();
            found.ok_or_else(|| Error::unavailable("the cluster exited before it was ready"))
        };
        let of = |beginning: &str, port: &str| -> Vec<String> {
            let wanted = listening
                .iter()
                .filter(|((name, found), _)| name.starts_with(beginning) && found == port);
            wanted.map(|(_, address)| address.clone()).collect()
        };
        let system = System {
            processes: listening
                .iter()
                .filter(|((_, port), _)| port == "process")
                .filter_map(|((name, _), pid)| Some((name.clone(), pid.parse().ok()?)))
                .collect(),
            spans: at("distributor-0", "otlp http")?,
            queries: at("query-frontend-0", "http")?,
            live: of("ingester", "http"),
        };
        Ok(Self { command, system, _output: output })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The command stops its processes. It fails only if it has ended already.
        drop(terminate(&self.command));
        drop(self.command.wait());
    }
}

/// Returns the configuration of all processes that are measured.
fn extra() -> String {
    format!(
        "compactor: {{compaction: {{compaction_cycle: {}s}}}}\n\
         query_frontend: {{metrics: {{max_duration: 0s}}}}\n",
        CYCLE.as_secs()
    )
}

/// Measures a single process and a cluster, and prints the figures of both.
pub(super) async fn run(arguments: Arguments) -> Result<ExitCode> {
    let dir = temporary_folder();
    let result = measure(&arguments, &dir).await;
    // An error does no harm: the files are in the system's folder for temporary files.
    drop(fs::remove_dir_all(&dir));
    let report = result?;
    if arguments.json {
        println!("{report}");
        return Ok(ExitCode::SUCCESS);
    }
    let number = |value: &Value| value.as_f64().unwrap_or(0.0);
    let (one, many) = (number(&report["one"]), number(&report["cluster"]));
    println!("CPU per span, one process   {one:>8.2} µs");
    println!("CPU per span, cluster       {many:>8.2} µs, {:.2} times as much", many / one);
    for (role, cost) in report["roles"].as_object().into_iter().flatten() {
        println!("  {role:<25} {:>8.2} µs", number(cost));
    }
    println!();
    let heading = [
        ("one, ms", Align::Right),
        ("cluster, ms", Align::Right),
        ("more, ms", Align::Right),
        ("query", Align::Left),
    ];
    let rows: Vec<Vec<String>> = report["queries"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|row| {
            let (one, many) = (number(&row["one"]), number(&row["cluster"]));
            let times = [one, many, many - one].map(|time| format!("{time:.1}"));
            times.into_iter().chain([row["query"].as_str().unwrap_or("").to_owned()]).collect()
        })
        .collect();
    print!("{}", table::render(&heading, &rows, table::width()));
    Ok(ExitCode::SUCCESS)
}

async fn measure(arguments: &Arguments, dir: &Path) -> Result<Value> {
    let (one_dir, cluster_dir) = (dir.join("one"), dir.join("cluster"));
    make_folder(&one_dir)?;
    make_folder(&cluster_dir)?;
    let server = Server::start(&one_dir, &extra())?;
    let one = System {
        processes: vec![("all".to_owned(), server.pid())],
        spans: server.otlp_http.clone(),
        queries: server.http.clone(),
        live: vec![server.http.clone()],
    };
    let one_costs = one.take_in(arguments).await?;
    // A short run would otherwise measure a cluster whose ingesters join in one after another.
    let all_ingesters = format!(
        "overrides: {{defaults: {{ingestion: {{tenant_shard_size: {}}}}}}}\n",
        arguments.ingesters
    );
    let counts = [arguments.distributors, arguments.ingesters, arguments.queriers];
    let cluster = Cluster::start(&cluster_dir, counts, &(extra() + &all_ingesters))?;
    let cluster_costs = cluster.system.take_in(arguments).await?;
    let asked = |url: &str| Ok::<_, Error>(Asked { api: Api::new(url, None)?, pid: None });
    let (asked_one, asked_many) = (asked(&one.queries)?, asked(&cluster.system.queries)?);
    let mut queries = Vec::new();
    for question in parse_questions(QUERIES)? {
        let runs = arguments.runs.max(1);
        let one = asked_one.measure(&question, runs).await?;
        let many = asked_many.measure(&question, runs).await?;
        // The list of questions is for several data sets. Leave out questions that find nothing in
        // this one.
        if one["error"].is_null() && many["error"].is_null() {
            queries.push(json!({
                "query": question.text, "one": one["wall_ms_median"], "cluster": many["wall_ms_median"],
            }));
        }
    }
    let sum = |costs: &Costs| costs.values().sum::<f64>();
    let (one, cluster) = (sum(&one_costs), sum(&cluster_costs));
    Ok(json!({ "one": one, "cluster": cluster, "roles": cluster_costs, "queries": queries }))
}
