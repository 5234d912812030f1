//! A cluster of real processes, started by `skein cluster`.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Child, Command, Stdio},
    sync::mpsc,
};

use serde_json::json;
use tempfile::TempDir;

use super::{
    assert_system_test, children,
    harness::{self, Addresses, Client, PATIENCE},
};

/// The processes, and where each listens: by name and port.
pub struct Processes {
    command: Child,
    listening: BTreeMap<(String, String), String>,
    _dir: TempDir,
}

impl Processes {
    pub fn start(arguments: &[&str]) -> Self {
        Self::start_with_key(arguments, "")
    }

    /// Starts a cluster that asks for keys. The command itself asks it for its members.
    pub fn start_with_key(arguments: &[&str], key: &str) -> Self {
        assert_system_test();
        let dir = TempDir::new().unwrap();
        // Tests send so little that each tenant would have only one ingester.
        let mut settings = json!({
            "cluster": { "timer_speedup": harness::TIMER_SPEEDUP },
            "overrides": { "defaults": { "ingestion": { "tenant_shard_size": 100 } } },
        });
        // The command takes only one `--config`.
        let mut arguments = arguments.to_vec();
        if let Some(at) = arguments.iter().position(|argument| *argument == "--config") {
            harness::merge(&mut settings, serde_yaml_ng::from_str(arguments[at + 1]).unwrap());
            arguments.drain(at..at + 2);
        }
        let mut command = Command::new(harness::binary())
            .env("SKEIN_KEY", key)
            .arg("cluster")
            .arg("--dir")
            .arg(dir.path())
            .args(arguments)
            .args(["--config", &settings.to_string()])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(command.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let mut cluster = Self { command, listening: BTreeMap::new(), _dir: dir };
        loop {
            let line = lines.recv_timeout(PATIENCE).unwrap_or_else(|problem| {
                let status = cluster.command.try_wait();
                panic!("the cluster is not ready ({problem}, {status:?}): {:?}", cluster.listening)
            });
            if line.starts_with("skein: cluster ready") {
                return cluster;
            }
            let words: Vec<&str> = line.split_whitespace().collect();
            if let [name, port @ .., address] = &words[..] {
                cluster
                    .listening
                    .insert(((*name).to_owned(), port.join(" ")), (*address).to_owned());
            }
        }
    }

    pub fn at(&self, name: &str, port: &str) -> SocketAddr {
        let found = self.listening.get(&(name.to_owned(), port.to_owned()));
        found.unwrap_or_else(|| panic!("{name} {port}: {:?}", self.listening)).parse().unwrap()
    }

    /// Returns where a process listens, by the name of the port.
    pub fn ports(&self, name: &str) -> BTreeMap<String, SocketAddr> {
        let of_process = self.listening.iter().filter(|((process, _), _)| process == name);
        // The first entry is the number of the process.
        let ports = of_process.filter_map(|((_, port), at)| Some((port.clone(), at.parse().ok()?)));
        ports.collect()
    }

    pub fn client(&self) -> Client {
        Client::new(Addresses {
            http: self.at("query-frontend-0", "http"),
            grpc: self.at("query-frontend-0", "grpc"),
            otlp_grpc: self.at("distributor-0", "otlp grpc"),
            otlp_http: self.at("distributor-0", "otlp http"),
        })
    }

    /// Ends a process with SIGKILL.
    pub fn kill(&self, name: &str) {
        let pid = &self.listening[&(name.to_owned(), "process".to_owned())];
        assert!(Command::new("kill").args(["-9", pid]).status().unwrap().success());
    }

    /// Stops everything as Ctrl-C does.
    pub fn stop(mut self) -> bool {
        let pid = self.command.id().to_string();
        assert!(Command::new("kill").args(["-INT", &pid]).status().unwrap().success());
        let ended = children::wait_for_exit(&mut self.command);
        ended.unwrap_or_else(|killed| panic!("the cluster did not stop; {killed}")).success()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        // SIGTERM makes the command end its processes. After `stop`, its id may be another process's.
        if matches!(self.command.try_wait(), Ok(None)) {
            drop(Command::new("kill").arg(self.command.id().to_string()).status());
        }
        if let Err(killed) = children::wait_for_exit(&mut self.command) {
            assert!(std::thread::panicking(), "the cluster did not stop; {killed}");
        }
    }
}
