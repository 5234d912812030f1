//! The pods of the Helm chart as processes of this machine. Each has an address of its own in
//! 127.0.0.0/8 instead of a container, and its files in a folder.

use std::{
    collections::BTreeMap,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;

use super::{
    chart::{list, name, of_kind, selected, workloads},
    rewrite,
};
use crate::support::harness::{self, binary};

/// The Secrets that users make, with the text of each file.
pub type Secrets = BTreeMap<&'static str, BTreeMap<&'static str, String>>;

/// One process for each workload of the chart.
pub struct Pods {
    /// The address of each workload.
    pub addresses: BTreeMap<String, String>,
    processes: Vec<(String, Child)>,
    dir: TempDir,
}

impl Drop for Pods {
    fn drop(&mut self) {
        for (name, process) in &mut self.processes {
            drop(process.kill());
            drop(process.wait());
            if std::thread::panicking() {
                let log = std::fs::read_to_string(self.dir.path().join(&*name).join("log"));
                let log = log.unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let last = &lines[lines.len().saturating_sub(30)..];
                eprintln!("--- log of {name} ---\n{}", last.join("\n"));
            }
        }
    }
}

impl Pods {
    /// Starts everything that `objects` describe. `settings` go over those of Skein in the chart.
    pub fn start(
        objects: &[Value],
        network: &str,
        secrets: &Secrets,
        settings: &Value,
        nginx: u32,
    ) -> Self {
        let workloads = workloads(objects);
        let numbered = workloads.iter().zip(1..);
        let addresses: BTreeMap<String, String> = numbered
            .map(|(workload, number)| (name(workload).to_owned(), format!("{network}.{number}")))
            .collect();
        let mut hosts = Vec::new();
        for service in of_kind(objects, "Service") {
            let behind = selected(&workloads, &service["spec"]["selector"]);
            let address = &addresses[name(behind[0])];
            for host in [name(service), &format!("{}.traces.svc.cluster.local", name(service))] {
                hosts.push((host.to_owned(), address.clone()));
            }
        }
        let mut pods = Self { addresses, processes: Vec::new(), dir: TempDir::new().unwrap() };
        // The processes of nginx can belong to another user, who must be able to read this folder.
        std::fs::set_permissions(pods.dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
        for workload in workloads {
            let (name, address) = (name(workload), &pods.addresses[name(workload)]);
            let root = pods.dir.path().join(name);
            for folder in ["tmp", "var/tempo"] {
                std::fs::create_dir_all(root.join(folder)).unwrap();
            }
            let adapted = |file: &str, text: &str| {
                let text = hosts.iter().fold(text.to_owned(), |text, (host, address)| {
                    rewrite::address(&text, host, |port| format!("{address}:{port}"))
                });
                let text = rewrite::paths(&text, &root).replace("0.0.0.0", address);
                match file {
                    "nginx.conf" => rewrite::nginx(&text, address, nginx),
                    "tempo.yaml" => {
                        let mut own = rewrite::settings(&text, address, name);
                        harness::merge(&mut own, settings.clone());
                        own.to_string()
                    }
                    _ => text,
                }
            };
            let pod = &workload["spec"]["template"]["spec"];
            let container = &pod["containers"][0];
            for mount in list(&container["volumeMounts"]) {
                let volume = list(&pod["volumes"]).find(|it| it["name"] == mount["name"]);
                // The volume of a claim starts empty.
                let Some(volume) = volume else { continue };
                let folder = root.join(&mount["mountPath"].as_str().unwrap()[1..]);
                for (file, text) in files(objects, secrets, volume, adapted) {
                    std::fs::create_dir_all(&folder).unwrap();
                    std::fs::write(folder.join(file), text).unwrap();
                }
            }
            let process = start(container, &root, address);
            pods.processes.push((name.to_owned(), process));
        }
        pods
    }

    /// Returns what a process has written.
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name).join("log")).unwrap()
    }

    /// Fails if a process has ended.
    pub fn check(&mut self) {
        for (name, process) in &mut self.processes {
            assert!(process.try_wait().unwrap().is_none(), "{name} has ended");
        }
    }
}

/// Returns the files of a volume with their text. Those of the chart are `adapted`.
fn files(
    objects: &[Value],
    secrets: &Secrets,
    volume: &Value,
    adapted: impl Fn(&str, &str) -> String,
) -> BTreeMap<String, String> {
    let secret = &volume["secret"];
    let wanted = secret["secretName"].as_str().or(volume["configMap"]["name"].as_str());
    let Some(wanted) = wanted else { return BTreeMap::new() };
    if let Some(files) = secrets.get(wanted) {
        let is_chosen = |file: &str| {
            secret["items"].is_null() || list(&secret["items"]).any(|item| item["key"] == file)
        };
        let chosen = files.iter().filter(|(file, _)| is_chosen(file));
        return chosen.map(|(file, text)| ((*file).to_owned(), text.clone())).collect();
    }
    let kind = if secret.is_null() { "ConfigMap" } else { "Secret" };
    let object = of_kind(objects, kind).find(|object| name(object) == wanted).unwrap();
    let files = ["data", "stringData"].into_iter().filter_map(|key| object[key].as_object());
    let files = files.flatten().map(|(file, text)| (file, text.as_str().unwrap()));
    files.map(|(file, text)| (file.clone(), adapted(file, text))).collect()
}

/// Starts the program of a container.
fn start(container: &Value, root: &Path, address: &str) -> Child {
    let log = std::fs::File::create(root.join("log")).unwrap();
    let mut command = if container["command"].is_null() {
        let mut command = Command::new(binary());
        let arguments = rewrite::arguments(&container["args"], root);
        command.args(arguments.iter().map(|it| it.replace("$(POD_IP)", address)));
        command
    } else {
        let words = rewrite::arguments(&container["command"], root);
        let mut command = Command::new(crate::support::tools::program(&words[0]));
        command.args(&words[1..]);
        command
    };
    command.current_dir(root).stdin(Stdio::null());
    command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
}
