//! The Compose files: their form is right, and the processes that they describe work together. Each
//! service is a process with an address of its own in 127.0.0.0/8, instead of a container.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};

use super::rewrite;
use crate::support::{
    harness::{self, Addresses, Client, PATIENCE, binary, tests_dir, until, wait},
    tools,
};

const ORDERS: usize = 40;

fn folder() -> PathBuf {
    tests_dir().with_file_name("deploy/docker")
}

/// Returns the services of a file.
fn services(file: &str) -> serde_json::Map<String, Value> {
    let text = std::fs::read_to_string(folder().join(file)).unwrap();
    let mut content: serde_yaml_ng::Value = serde_yaml_ng::from_str(&text).unwrap();
    content.apply_merge().unwrap();
    let content: Value = serde_json::to_value(content).unwrap();
    content["services"].as_object().unwrap().clone()
}

/// A container as a process.
struct Container {
    name: String,
    ip: String,
    /// The folder that stands for the root of the container.
    root: PathBuf,
    service: Value,
}

/// The addresses of each name in the network.
type Hosts = BTreeMap<String, Vec<String>>;

struct Stack {
    containers: Vec<Container>,
    processes: Vec<(String, Child)>,
    dir: tempfile::TempDir,
}

impl Drop for Stack {
    fn drop(&mut self) {
        for (_, process) in &mut self.processes {
            drop(process.kill());
            drop(process.wait());
        }
    }
}

impl Stack {
    /// Starts Skein, nginx, Prometheus and Alertmanager as `file` describes them.
    fn start(file: &str, nginx: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // The processes of nginx belong to another user, who must be able to read this folder.
        std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let net = rewrite::network();
        let mut started = services(file);
        let is_needed = |name: &str| matches!(name, "prometheus" | "alertmanager");
        started.extend(services("surroundings.yaml").into_iter().filter(|it| is_needed(&it.0)));
        let mut stack = Self { containers: Vec::new(), processes: Vec::new(), dir };
        for (name, service) in started {
            for number in 1..=service["deploy"]["replicas"].as_u64().unwrap_or(1) {
                let (ip, name) =
                    (format!("{net}.{}", stack.containers.len() + 1), format!("{name}-{number}"));
                let root = stack.dir.path().join(&name);
                stack.containers.push(Container { name, ip, root, service: service.clone() });
            }
        }
        let hosts = stack.hosts();
        for container in &stack.containers {
            let process = container.start(&hosts, &stack.dir.path().join("volumes"), nginx);
            stack.processes.push((container.name.clone(), process));
        }
        let http: Vec<_> = stack.skein().map(|container| client(&container.ip)).collect();
        until("all processes to be ready", PATIENCE, || {
            stack.check();
            http.iter().all(|client| {
                let asked = client.try_request(
                    client.addresses.http,
                    "GET",
                    "/ready",
                    &[],
                    &[],
                    Vec::new(),
                );
                wait(asked).is_ok_and(|reply| reply.status == 200)
            })
        });
        stack
    }

    /// Fails if a process has ended.
    fn check(&mut self) {
        for (name, process) in &mut self.processes {
            if let Some(status) = process.try_wait().unwrap() {
                let log =
                    std::fs::read_to_string(self.dir.path().join(&*name).join("log")).unwrap();
                panic!("{name} ended in {status}:\n{log}");
            }
        }
    }

    fn skein(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(|container| container.service["image"] == "skein")
    }

    /// Returns the addresses of each name in the network.
    fn hosts(&self) -> Hosts {
        let mut hosts = Hosts::new();
        for Container { name, ip, service, .. } in &self.containers {
            let aliases =
                service["networks"]["default"]["aliases"].as_array().into_iter().flatten();
            let aliases = aliases.map(|alias| alias.as_str().unwrap().to_owned());
            for name in aliases.chain([name.rsplit_once('-').unwrap().0.to_owned()]) {
                hosts.entry(name).or_default().push(ip.clone());
            }
        }
        hosts
    }
}

/// Returns a client for the usual ports of an address.
fn client(ip: &str) -> Client {
    let at = |port: u16| SocketAddr::new(ip.parse().unwrap(), port);
    Client::new(Addresses {
        http: at(3200),
        grpc: at(9095),
        otlp_grpc: at(4317),
        otlp_http: at(4318),
    })
}

impl Container {
    fn start(&self, hosts: &Hosts, volumes: &Path, nginx: u32) -> Child {
        let Self { name, ip, root, service } = self;
        for folder in ["tmp", "var/tempo"] {
            std::fs::create_dir_all(root.join(folder)).unwrap();
        }
        let adapted = |text: String| {
            let text = hosts.iter().fold(text, |text, (host, addresses)| {
                rewrite::address(&text, host, |port| format!("{}:{port}", addresses[0]))
            });
            rewrite::paths(&text, root).replace("0.0.0.0", ip)
        };
        for volume in service["volumes"].as_array().into_iter().flatten() {
            let mut parts = volume.as_str().unwrap().split(':');
            let (source, target) = (parts.next().unwrap(), root.join(&parts.next().unwrap()[1..]));
            std::fs::create_dir_all(target.parent().unwrap()).unwrap();
            if !source.starts_with('.') {
                std::fs::create_dir_all(volumes.join(source)).unwrap();
                drop(std::fs::remove_dir(&target));
                std::os::unix::fs::symlink(volumes.join(source), &target).unwrap();
                continue;
            }
            let source = folder().join(source);
            if source.is_dir() {
                assert!(
                    Command::new("cp")
                        .arg("-R")
                        .arg(source)
                        .arg(&target)
                        .status()
                        .unwrap()
                        .success()
                );
                continue;
            }
            let mut text = adapted(std::fs::read_to_string(&source).unwrap());
            match source.file_name().unwrap().to_str().unwrap() {
                "skein.yaml" => text = self.configuration(&text),
                "prometheus.yaml" => text = scraping(&text, hosts),
                "nginx.conf" => text = rewrite::nginx(&text, ip, nginx),
                "alertmanager.yaml" => {}
                other => panic!("{other}"),
            }
            std::fs::write(target, text).unwrap();
        }
        let gateway = root.join("etc/nginx/skein/gateway/http.conf");
        if gateway.exists() {
            std::fs::write(&gateway, adapted(std::fs::read_to_string(&gateway).unwrap())).unwrap();
        }
        let mut arguments = rewrite::arguments(&service["command"], root);
        for join in arguments.iter_mut().filter(|it| it.starts_with("-memberlist.join=")) {
            *join = join.replace("skein-processes", &hosts["skein-processes"][0]);
        }
        let program = match service["image"].as_str().unwrap().split([':', '/']).nth(1) {
            None => binary().to_owned(),
            Some("prometheus") => {
                arguments.push(format!("--web.listen-address={ip}:9090"));
                arguments.push(format!("--storage.tsdb.path={}/data", root.display()));
                "prometheus".into()
            }
            Some("alertmanager") => {
                arguments.push(format!("--web.listen-address={ip}:9093"));
                arguments.push(format!("--storage.path={}/data", root.display()));
                "prometheus-alertmanager".into()
            }
            Some(_) => tools::program(&arguments.remove(0)),
        };
        let log = std::fs::File::create(root.join("log")).unwrap();
        let mut command = Command::new(program);
        command.args(arguments).env("HOSTNAME", name).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
    }

    /// Has Skein use only the address of this container, and write its metrics and alerts soon.
    fn configuration(&self, text: &str) -> String {
        let mut settings = rewrite::settings(text, &self.ip, &self.name);
        let registry = json!({ "collection_interval": "1s" });
        let generator = json!({ "instance_id": self.name, "registry": registry });
        let ruler = json!({ "query_offset": "0s" });
        harness::merge(&mut settings, json!({ "metrics_generator": generator, "ruler": ruler }));
        settings.to_string()
    }
}

/// Replaces the look-up of addresses by name in the settings of Prometheus by the addresses
/// themselves, because the test has no name server.
fn scraping(text: &str, hosts: &Hosts) -> String {
    let mut settings: Value = serde_yaml_ng::from_str(text).unwrap();
    let scraped = settings["scrape_configs"][0].as_object_mut().unwrap();
    let found = scraped.remove("dns_sd_configs").unwrap();
    let targets = hosts[found[0]["names"][0].as_str().unwrap()].iter();
    let targets: Vec<String> = targets.map(|ip| format!("{ip}:{}", found[0]["port"])).collect();
    scraped.insert("static_configs".into(), json!([{ "targets": targets }]));
    scraped.insert("scrape_interval".into(), json!("1s"));
    settings.to_string()
}

/// Returns the sum of a query to Prometheus.
fn sum(client: &Client, prometheus: &str, query: &str) -> Option<f64> {
    let to = format!("{prometheus}:9090").parse().unwrap();
    let parameters = [("query", query)];
    let asked = client.try_request(to, "GET", "/api/v1/query", &parameters, &[], Vec::new());
    let reply = wait(asked).ok().filter(|reply| reply.status == 200)?.json();
    reply["data"]["result"][0]["value"][1].as_str()?.parse().ok()
}

/// Starts the services of `file`. Runs the example shop, which sends a trace per order, and checks
/// that its traces and metrics are found where Grafana looks for them.
fn try_out(file: &str, more: impl FnOnce(&Stack, &Path, u32)) {
    tools::require(&["prometheus", "prometheus-alertmanager"]);
    let (python, nginx) = (tools::python(), tools::required(rewrite::nginx_version()));
    let stack = Stack::start(file, nginx);
    let hosts = stack.hosts();
    // The collector passes spans on to this address.
    let skein = client(&hosts["skein"][0]);
    let shop = Command::new(&python)
        .arg(folder().join("shop/shop.py"))
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{}", skein.addresses.otlp_http))
        .env("SHOP_ORDERS", ORDERS.to_string())
        .output()
        .unwrap();
    assert!(shop.status.success(), "{shop:?}");
    let query = r#"{ resource.service.name = "frontend" && name = "POST /checkout" }"#;
    let found = wait(skein.get("", "/api/search", &[("q", query), ("limit", "1000")])).json();
    assert_eq!(found["traces"].as_array().unwrap().len(), ORDERS, "{found}");

    let prometheus = &hosts["prometheus"][0];
    let until_sum = |query: &str, expected: usize| {
        let holds = || sum(&skein, prometheus, query) == Some(expected as f64);
        until(&format!("{query} to be {expected}"), PATIENCE, holds);
    };
    until_sum("sum(up)", stack.skein().count());
    until_sum(
        r#"sum(traces_service_graph_request_total{client="frontend", server="cart"})"#,
        ORDERS,
    );
    let rules = format!("{prometheus}:9090").parse().unwrap();
    let rules =
        wait(skein.try_request(rules, "GET", "/api/v1/rules", &[], &[], Vec::new())).unwrap();
    assert!(rules.text().contains("SkeinSpansRefused"), "{}", rules.text());
    let own = wait(skein.get("", "/prometheus/api/v1/rules", &[])).json();
    let groups = own["data"]["groups"].as_array().unwrap().iter().map(|group| &group["name"]);
    assert_eq!(groups.collect::<Vec<_>>(), ["payments", "incidents"], "{own}");
    more(&stack, &python, nginx);
}

#[test]
fn one_process_works_as_compose_starts_it() {
    try_out("compose.yaml", |_, _, _| {});
}

#[test]
fn write_read_and_backend_work_as_compose_starts_them() {
    try_out("scalable.yaml", |_, _, _| {});
}

#[test]
fn microservices_work_behind_the_gateway() {
    try_out("microservices.yaml", |stack, python, nginx| {
        let gateway = &stack.hosts()["skein"][0];
        assert!(nginx >= rewrite::NEW_NGINX, "without TLS, this nginx speaks only HTTP/1");
        let arguments =
            [&format!("http://{gateway}:3200"), &format!("http://{gateway}:4317"), "", "", "grpc"];
        let told = tools::run_python(python, include_str!("gateway.py"), &arguments);
        assert!(told.ends_with("all right\n"), "{told}");

        // The example rules fire and record.
        let (hosts, skein) = (stack.hosts(), client(gateway));
        let to = format!("{}:9093", hosts["alertmanager"][0]).parse().unwrap();
        until("the alert to reach Alertmanager", PATIENCE, || {
            let alerts = wait(skein.try_request(to, "GET", "/api/v2/alerts", &[], &[], Vec::new()));
            alerts.is_ok_and(|alerts| alerts.text().contains("PaymentsFail"))
        });
        until("the recorded series to reach Prometheus", PATIENCE, || {
            let query = r#"shop:errors:rate5m{resource_service_name="payment"}"#;
            sum(&skein, &hosts["prometheus"][0], query).is_some_and(|rate| rate > 0.0)
        });
    });
}

#[test]
fn the_compose_files_have_the_right_form() {
    let python = tools::python_with("deploy.pip");
    let mut command = Command::new(python);
    command.args(["-m", "check_jsonschema", "--builtin-schema", "vendor.compose-spec"]);
    let files = ["compose.yaml", "scalable.yaml", "microservices.yaml", "surroundings.yaml"];
    command.args(files.map(|file| folder().join(file)));
    tools::run_with_input(&mut command, b"");

    // Data sources must refer to existing ones, and all programs to services that exist.
    let read = |file: &str| std::fs::read_to_string(folder().join(file)).unwrap();
    let sources: Value = serde_yaml_ng::from_str(&read("datasources.yaml")).unwrap();
    let sources = sources["datasources"].as_array().unwrap();
    let known: Vec<&str> = sources.iter().map(|source| source["uid"].as_str().unwrap()).collect();
    let text = serde_json::to_string(sources).unwrap();
    for wanted in text.split("\"datasourceUid\":\"").skip(1) {
        assert!(known.contains(&wanted.split('"').next().unwrap()), "{wanted}");
    }
    let surroundings = services("surroundings.yaml");
    for file in ["datasources.yaml", "collector.yaml", "skein.yaml", "surroundings.yaml"] {
        let urls = read(file);
        let hosts = urls.split("http://").skip(1).map(|url| url.split([':', '/']).next().unwrap());
        for host in hosts.filter(|host| *host != "localhost") {
            assert!(host == "skein" || surroundings.contains_key(host), "{file}: {host}");
        }
    }
}

#[test]
fn compose_builds_each_image_once_pins_the_others_and_publishes_only_on_loopback() {
    for file in ["compose.yaml", "scalable.yaml", "microservices.yaml", "surroundings.yaml"] {
        let services = services(file);
        let builds = services.values().filter(|service| !service["build"].is_null());
        assert_eq!(builds.count(), 1, "{file}");
        for (name, service) in &services {
            for port in service["ports"].as_array().into_iter().flatten() {
                assert!(port.as_str().unwrap().starts_with("127.0.0.1:"), "{file}: {name}: {port}");
            }
            match service["image"].as_str() {
                // An image of this name in a registry would not be ours.
                Some("skein") => assert_eq!(service["pull_policy"], "never", "{file}: {name}"),
                Some(image) => {
                    assert!(image.contains(':') && !image.ends_with(":latest"), "{image}")
                }
                None => {}
            }
        }
    }
    let packages = std::fs::read_to_string(folder().join("shop/requirements.txt")).unwrap();
    assert!(packages.lines().all(|line| line.starts_with('#') || line.contains("==")));
}
