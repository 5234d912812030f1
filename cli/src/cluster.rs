//! `skein cluster`: a whole cluster of processes on this machine, to try out and to develop with.

mod status;

use std::{
    collections::BTreeMap,
    fs,
    io::{self, BufRead, BufReader},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    sync::{Arc, mpsc},
    time::Duration,
};

use clap::{Args, Subcommand};
use parking_lot::Mutex;
use serde_json::Value as Json;
use serde_yaml_ng::Value;
use skein_base::error::{Error, ErrorKind, Result};
use skein_config::yaml;
use skein_server::runtime;
use tokio::{
    runtime::Handle,
    signal::unix::{SignalKind, signal},
};

use super::{
    child::{quoted, terminate},
    http::Api,
    output,
};

/// Arguments of `skein cluster`.
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    action: Option<Action>,
    /// Directory for blocks, WALs and configuration files. It is kept on exit.
    #[arg(long, default_value = "skein-cluster")]
    dir: PathBuf,
    /// Number of distributors, which receive spans.
    #[arg(long, default_value_t = 2)]
    distributors: usize,
    /// Number of ingesters, which hold live spans.
    #[arg(long, default_value_t = 3)]
    ingesters: usize,
    /// Number of queriers, which read blocks.
    #[arg(long, default_value_t = 2)]
    queriers: usize,
    /// Number of query-frontends, which serve the query API.
    #[arg(long, default_value_t = 1)]
    frontends: usize,
    /// Number of compaction workers. An additional process runs their scheduler. With 0, a single
    /// compactor does both.
    #[arg(long, default_value_t = 0)]
    workers: usize,
    /// Port of the first query-frontend. 0 selects a free port.
    #[arg(long, default_value_t = 0)]
    port: u16,
    /// Additional YAML configuration for all processes.
    #[arg(long, default_value = "")]
    config: String,
}

#[derive(Subcommand)]
enum Action {
    /// Show the members of a running cluster, and why any are unhealthy.
    Status(super::server::ServerArguments),
}

/// A process of the cluster. Killed when dropped.
struct ChildProcess {
    name: String,
    child: Child,
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn doing(what: &str) -> impl Fn(io::Error) -> Error {
    move |error| Error::unavailable(format!("cluster: {what}")).with_source(error)
}

/// The processes that were started, or None after the cluster was stopped. A process that is
/// dropped is killed.
type ChildProcesses = Arc<Mutex<Option<Vec<ChildProcess>>>>;

/// Starts all processes, prints where they are, and waits for Ctrl-C.
pub fn run(arguments: Arguments) -> Result<ExitCode> {
    if let Some(Action::Status(server)) = arguments.action {
        return super::block_on(status::run(server));
    }
    let runtime = runtime::client()?;
    let members: ChildProcesses = Arc::new(Mutex::new(Some(Vec::new())));
    let outcome: Result<()> = runtime.block_on(async {
        // From here on, a signal stops the processes too, also while they are starting.
        let mut terminate = signal(SignalKind::terminate()).map_err(doing("waiting"))?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(doing("waiting"))?;
        let asked = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        tokio::pin!(asked);
        let starting = {
            let members = members.clone();
            tokio::task::spawn_blocking(move || start_all(&arguments, &members))
        };
        tokio::select! {
            started = starting => {
                started.map_err(|e| Error::internal("failed to start a cluster").with_source(e))??;
                asked.await;
            }
            () = &mut asked => {}
        }
        Ok(())
    });
    // Do not wait for a start that was interrupted. It ends when its processes are stopped below.
    runtime.shutdown_background();
    let members = members.lock().take().unwrap_or_default();
    outcome?;
    // Write to standard error. Standard output may be closed by now, and `println!` would panic.
    eprintln!("skein: stopping the cluster");
    stop(members)
}

/// Starts all processes and returns when each is ready. Errors: `Unavailable` as soon as one of
/// them ends.
fn start_all(arguments: &Arguments, members: &ChildProcesses) -> Result<()> {
    let Arguments {
        dir, distributors, ingesters, queriers, frontends, workers, port, config, ..
    } = arguments;
    fs::create_dir_all(dir).map_err(doing("failed to create the directory"))?;
    let dir = dir.canonicalize().map_err(doing("failed to open the directory"))?;
    let groups = [
        ("ingester", *ingesters),
        ("distributor", *distributors),
        ("querier", *queriers),
        ("query-frontend", *frontends),
        (if *workers == 0 { "compactor" } else { "backend-scheduler" }, 1),
        ("backend-worker", *workers),
    ];
    output::print(
        "skein: ingesters wait 15 s before accepting spans, so that all processes can discover them\n",
    )?;
    let (sender, messages) = mpsc::channel();
    let mut starting = Starting { messages, waiting: 0, listening: BTreeMap::new() };
    // A random label keeps these processes apart from those of other clusters on this machine.
    let label = format!("{:016x}", rand::random::<u64>());
    // All other processes find the members through the first one.
    let mut seed = String::new();
    for (target, count) in groups {
        for number in 0..count {
            let name = format!("{target}-{number}");
            let http = if target == "query-frontend" && number == 0 { *port } else { 0 };
            let text = configuration(&dir, &name, target, &label, &seed, http, config)?;
            let member = start(&dir, name.clone(), &text, sender.clone())?;
            match &mut *members.lock() {
                Some(members) => members.push(member),
                None => return Err(Error::unavailable("the cluster was stopped")),
            }
            starting.waiting += 1;
            while seed.is_empty() {
                starting.handle_message()?;
                seed = starting.address_of(&name, "gossip");
            }
        }
    }
    drop(sender);
    while starting.waiting > 0 {
        starting.handle_message()?;
    }
    for number in 0..*distributors {
        let address = starting.address_of(&format!("distributor-{number}"), "http");
        Handle::current().block_on(wait_for_ingesters(&address, *ingesters))?;
    }
    let (spans, queries) = (
        starting.address_of("distributor-0", "otlp http"),
        starting.address_of("query-frontend-0", "http"),
    );
    output::print(&format!(
        "skein: cluster ready, Ctrl-C stops it; data is in {}\nSend spans:  skein load --url \
         http://{spans} FILE\nQuery:       skein query '{{ }}' --url http://{queries}\n",
        dir.display()
    ))
}

/// The processes while they start.
struct Starting {
    messages: mpsc::Receiver<Message>,
    /// How many are not ready yet.
    waiting: usize,
    /// The address of each port, by the names of process and port.
    listening: BTreeMap<(String, String), String>,
}

impl Starting {
    /// Handles the next message of a process: prints the address of a port, or counts the process
    /// as ready. Errors: `Unavailable` if a process has ended.
    fn handle_message(&mut self) -> Result<()> {
        match self.messages.recv() {
            Ok(Message::Ready) => self.waiting -= 1,
            Ok(Message::Listening { name, port, address }) => {
                output::print(&format!("{name:<18} {port:<10} {address}\n"))?;
                self.listening.insert((name, port), address);
            }
            Ok(Message::Ended(name)) => {
                return Err(Error::unavailable(format!(
                    "cluster: {name} exited before it was ready"
                )));
            }
            Err(_) => return Err(Error::internal("cluster: no output from its processes")),
        }
        Ok(())
    }

    /// Returns the address of a port. It is empty if the process has not named it yet.
    fn address_of(&self, name: &str, port: &str) -> String {
        self.listening.get(&(name.to_owned(), port.to_owned())).cloned().unwrap_or_default()
    }
}

/// Waits until the distributor at `address` sends spans to all ingesters. The distributor hears of
/// them by gossip, some seconds after they are ready. Errors: `Unavailable` if the distributor does
/// not answer.
async fn wait_for_ingesters(address: &str, ingesters: usize) -> Result<()> {
    let api = Api::new(address, None)?;
    let mut asking = tokio::time::interval(Duration::from_millis(250));
    loop {
        asking.tick().await;
        let ring = match api.get("/ingester/ring", &[], "application/json").await {
            // The ring can only be read with an API key, if the cluster has any. Then do not wait.
            Err(error) if error.kind() == ErrorKind::Denied => return Ok(()),
            ring => ring?,
        };
        let ring: Json = serde_json::from_slice(&ring)
            .map_err(|error| Error::internal("failed to read the ring").with_source(error))?;
        let states = ring["shards"].as_array().into_iter().flatten().map(|shard| &shard["state"]);
        if states.filter(|state| *state == "ACTIVE").count() >= ingesters {
            return Ok(());
        }
    }
}

fn configuration(
    dir: &Path,
    name: &str,
    target: &str,
    label: &str,
    seed: &str,
    http: u16,
    extra: &str,
) -> Result<String> {
    let receivers = match target {
        "distributor" => {
            "distributor: {receivers: {otlp: {protocols: {grpc: {endpoint: '127.0.0.1:0'}, http: {endpoint: '127.0.0.1:0'}}}}}\n"
        }
        _ => "",
    };
    let own = format!(
        "target: {target}\n\
         server: {{http_listen_address: 127.0.0.1, http_listen_port: {http}, grpc_listen_address: 127.0.0.1, grpc_listen_port: 0, log_level: warn}}\n\
         cluster: {{listen_address: 127.0.0.1, listen_port: 0}}\n\
         memberlist: {{cluster_label: '{label}', node_name: {name}, bind_addr: [127.0.0.1], bind_port: 0, advertise_addr: 127.0.0.1, join_members: [{seed}]}}\n\
         storage: {{trace: {{backend: local, blocklist_poll: 10s, local: {{path: {}}}, wal: {{path: {}}}}}}}\n\
         metrics_generator: {{storage: {{path: {}}}}}\n\
         {receivers}",
        quoted(&dir.join("blocks")),
        quoted(&dir.join(name)),
        quoted(&dir.join(name).join("generator")),
    );
    let read = |text: &str| -> Result<Value> {
        let document =
            yaml::read(text).map_err(|error| error.context("cluster: failed to read --config"))?;
        Ok(yaml::plain(document.content))
    };
    let mut settings = read(&own)?;
    add(&mut settings, read(extra)?);
    serde_yaml_ng::to_string(&settings).map_err(|error| {
        Error::internal("cluster: failed to write a configuration file").with_source(error)
    })
}

/// Adds the keys of `more` to `settings`, section by section.
fn add(settings: &mut Value, more: Value) {
    match (settings, more) {
        (_, Value::Null) => {}
        (Value::Mapping(settings), Value::Mapping(more)) => {
            for (key, value) in more {
                match settings.get_mut(&key) {
                    Some(known) => add(known, value),
                    None => drop(settings.insert(key, value)),
                }
            }
        }
        (settings, more) => *settings = more,
    }
}

/// A message about a process that is starting.
enum Message {
    /// A port, with its address.
    Listening { name: String, port: String, address: String },
    /// The process accepts requests.
    Ready,
    /// The process has ended. It has written the reason to standard error.
    Ended(String),
}

/// Starts one process. A thread reads its output and sends the messages to `sender`.
fn start(
    dir: &Path,
    name: String,
    text: &str,
    sender: mpsc::Sender<Message>,
) -> Result<ChildProcess> {
    let file = dir.join(format!("{name}.yaml"));
    fs::write(&file, text).map_err(doing("failed to write a configuration file"))?;
    let binary = std::env::current_exe().map_err(doing("failed to locate the skein executable"))?;
    let mut child = Command::new(binary)
        .arg(format!("-config.file={}", file.display()))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        // Ctrl-C in a terminal stops all processes of a group at once. These must stop in order, so
        // each gets a group of its own.
        .process_group(0)
        .spawn()
        .map_err(doing("failed to start a process"))?;
    let output =
        child.stdout.take().ok_or_else(|| Error::internal("failed to capture process output"))?;
    let id = child.id().to_string();
    // Sending fails only after the start has ended or failed. Then nobody needs the message.
    drop(sender.send(Message::Listening {
        name: name.clone(),
        port: "process".into(),
        address: id,
    }));
    let member = ChildProcess { name: name.clone(), child };
    std::thread::spawn(move || {
        // Read to the end. Otherwise the process would block when the pipe is full.
        for line in BufReader::new(output).lines().map_while(std::io::Result::ok) {
            let line = crate::logging::announced_text(line);
            let said =
                line.strip_prefix("skein: ").and_then(|line| line.split_once(" listening on "));
            let message = match said {
                Some((port, address)) => Message::Listening {
                    name: name.clone(),
                    port: port.to_owned(),
                    address: address.to_owned(),
                },
                None if line == "skein: ready" => Message::Ready,
                None => continue,
            };
            drop(sender.send(message));
        }
        drop(sender.send(Message::Ended(name)));
    });
    Ok(member)
}

/// Asks the processes to stop, those that receive spans first, and waits for each.
fn stop(members: Vec<ChildProcess>) -> Result<ExitCode> {
    let order = [
        "distributor",
        "query-frontend",
        "querier",
        "backend-worker",
        "backend-scheduler",
        "compactor",
        "ingester",
    ];
    let place = |member: &ChildProcess| {
        order.iter().position(|target| member.name.starts_with(target)).unwrap_or(order.len())
    };
    let mut members = members;
    members.sort_by_key(place);
    let mut failed = false;
    for mut member in members {
        terminate(&member.child)?;
        let status = member.child.wait().map_err(doing("failed to wait for a process"))?;
        if !status.success() {
            eprintln!("skein: {} exited with {status}", member.name);
            failed = true;
        }
    }
    Ok(if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
