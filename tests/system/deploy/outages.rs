//! Outages of real processes fire the shipped alerts in a real Prometheus, and only in the
//! installation that has them. All outages happen at once, and a minute of the alerts lasts two
//! seconds.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::Path,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use axum::{Router, http::StatusCode};
use serde_json::{Value, json};
use skein_bucket::s3::{Bucket, Rules};
use tempfile::TempDir;

use super::{chart, monitoring::dashboard_queries};
use crate::{
    ingest::generator::prometheus::Prometheus,
    support::{
        fleet::Fleet,
        harness::{
            Client, Compression, Findings, PATIENCE, Server, TIMER_SPEEDUP, Transport, merge,
            spawn, until, wait,
        },
        otlp, tools,
    },
};

const SECONDS_PER_MINUTE: u64 = 2;

/// The ranges of these alerts must span times that the test cannot shorten: Skein's own timers, and
/// the gap in the samples of a suspended process.
const WITH_REAL_RANGES: [&str; 4] = [
    "SkeinAlertsNotSent",
    "SkeinRuleEvaluationsMissed",
    "SkeinRuleStateNotSaved",
    "SkeinSchedulerInactive",
];

/// For each installation, the alerts that must fire, and those that may fire as a side effect.
const EXPECTED: [(&str, &str, &str); 5] = [
    ("healthy", "", ""),
    ("gone", "IngestersMissing", ""),
    (
        "stopped",
        "DistributorsMissing QueryFrontendsMissing QueriersMissing SchedulerMissing WorkersMissing \
         RulerMissing ProcessDown PeerUnreachable",
        "MemberUnhealthy",
    ),
    (
        "denied",
        "RulesNotEvaluated RuleStateNotSaved SchedulerInactive NoSpansAccepted ProcessRestarts \
         SelfCheckFails",
        "SpansRefused LogFails BlocksNotWritten RequestsFail StoreOverloaded MemberUnhealthy",
    ),
    (
        "unheard",
        "MetricsNotSent MetricsDropped MetricsGeneratorStopped AlertsNotSent AlertsDropped \
         RuleEvaluationsMissed",
        "",
    ),
];

/// Shortens the durations in a PromQL text, such as `5m`, `1h` and `1d`.
fn shortened(text: &str) -> String {
    let word = |word: &str| {
        let name = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        let minutes = [("m", 1), ("h", 60), ("d", 24 * 60)].iter().find_map(|(unit, minutes)| {
            Some(name.strip_suffix(unit)?.parse::<u64>().ok()? * minutes)
        });
        match minutes {
            Some(minutes) => format!("{}s{}", minutes * SECONDS_PER_MINUTE, &word[name.len()..]),
            None => word.to_owned(),
        }
    };
    text.split_inclusive(['[', ']', ' ', ')']).map(word).collect()
}

fn write(path: &Path, content: &Value) {
    let new = path.with_extension("new");
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&new, content.to_string()).unwrap();
    std::fs::rename(new, path).unwrap();
}

fn start_prometheus(dir: &Path) -> Result<Prometheus, String> {
    let shipped = std::fs::read(chart::folder().join("files/monitoring/alerts.yaml")).unwrap();
    let mut alerts: Value = serde_yaml_ng::from_slice(&shipped).unwrap();
    for alert in alerts["groups"][0]["rules"].as_array_mut().unwrap() {
        let has_real_ranges = WITH_REAL_RANGES.contains(&alert["alert"].as_str().unwrap());
        for key in ["for"].into_iter().chain((!has_real_ranges).then_some("expr")) {
            if let Some(text) = alert[key].as_str() {
                alert[key] = shortened(text).into();
            }
        }
    }
    write(&dir.join("alerts.json"), &alerts);
    write(&dir.join("targets.json"), &json!([]));
    let discovery = json!({ "files": [dir.join("targets.json")], "refresh_interval": "1s" });
    // All installations share the disk of this machine, which may really be nearly full.
    let own_disk =
        json!({ "source_labels": ["__name__"], "regex": "skein_disk_.*", "action": "drop" });
    Prometheus::start_with(&json!({
        "global": { "scrape_interval": "2s", "evaluation_interval": "2s" },
        "rule_files": [dir.join("alerts.json")],
        "scrape_configs": [{ "job_name": "skein", "file_sd_configs": [discovery], "metric_relabel_configs": [own_disk] }],
    }))
}

/// Writes the targets for service discovery, each with the name of its installation.
fn discover(dir: &Path, targets: &[(&str, SocketAddr)]) {
    let group = |(name, at): &(&str, SocketAddr)| json!({ "targets": [at], "labels": { "namespace": name } });
    write(&dir.join("targets.json"), &targets.iter().map(group).collect());
}

/// Starts a server that answers every request with `status`, and returns its URL.
fn answering(status: StatusCode) -> String {
    let listener = wait(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let router = Router::new().fallback(move |_: bytes::Bytes| std::future::ready(status));
    spawn(async move { axum::serve(listener, router).await.unwrap() });
    url
}

/// Returns the settings of a ruler with a rule that fires as soon as the tenant `shop` has spans.
fn ruler(dir: &Path, interval: &str) -> Value {
    let rule = json!({ "alert": "Spans", "expr": "{ } | count_over_time() > 0", "window": "1h" });
    let file = json!({ "groups": [{ "name": "shop", "interval": interval, "rules": [rule] }] });
    write(&dir.join("rules/shop/rules.yaml"), &file);
    json!({ "multitenancy_enabled": true, "ruler": { "directory": dir.join("rules"), "query_offset": "0s" } })
}

/// Starts a single process that sends samples and alerts to `receiver`.
fn single(dir: &Path, interval: &str, receiver: &str, overlay: Value) -> Server {
    let mut settings = ruler(dir, interval);
    let generator = json!({
        "registry": { "collection_interval": "1s" },
        "storage": { "path": dir.join("generator"), "remote_write": [{ "url": receiver }] },
    });
    let defaults = json!({ "metrics_generator": { "processors": ["span-metrics"] } });
    merge(
        &mut settings,
        json!({ "metrics_generator": generator, "overrides": { "defaults": defaults } }),
    );
    merge(&mut settings, json!({ "ruler": { "alertmanager_url": receiver } }));
    merge(&mut settings, overlay);
    Server::start(settings)
}

fn cluster(dir: &Path, storage: Value, targets: &[&'static str]) -> Fleet {
    let mut settings = ruler(dir, "1m");
    merge(
        &mut settings,
        json!({ "cluster": { "timer_speedup": TIMER_SPEEDUP }, "storage": { "trace": storage } }),
    );
    let mut fleet = Fleet::new(dir, settings);
    for target in targets {
        fleet.add(target, (*target).to_owned());
    }
    fleet
}

/// Sends a span twice a second until it is dropped, whatever the answers are.
struct Sender(tokio::task::JoinHandle<()>);

impl Sender {
    fn start(client: &Client, tenant: &'static str) -> Self {
        let client = Client::new(client.addresses);
        Self(spawn(async move {
            loop {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos();
                let span = otlp::span(now.to_be_bytes(), 1, 0, "work", now as u64, 1_000);
                let request = otlp::request("shop", vec![span]);
                let _ =
                    client.send(Transport::HttpProtobuf, Compression::None, tenant, &request).await;
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        }))
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn signal(server: &Server, signal: &str) {
    let sent = Command::new("kill").args([signal, &server.pid().to_string()]).status();
    assert!(sent.unwrap().success());
}

/// Returns the installation and the short name of each alert that `query` finds.
fn alerts(prometheus: &Prometheus, query: &str) -> BTreeSet<(String, String)> {
    let series = prometheus.series(&format!("group by (namespace, alertname) ({query})"));
    let named = series.into_keys().map(|mut labels| {
        let name = labels["alertname"].trim_start_matches("Skein").to_owned();
        (labels.remove("namespace").unwrap_or_default(), name)
    });
    named.collect()
}

fn wait_for_alerts(prometheus: &Prometheus) {
    let pairs = |namespace: &str, names: &str| -> Vec<(String, String)> {
        names.split_whitespace().map(|name| (namespace.to_owned(), name.to_owned())).collect()
    };
    let required: BTreeSet<_> = EXPECTED.iter().flat_map(|it| pairs(it.0, it.1)).collect();
    let mut allowed = required.clone();
    allowed.extend(EXPECTED.iter().flat_map(|it| pairs(it.0, it.2)));
    let deadline = Instant::now() + PATIENCE;
    loop {
        // A busy machine can fail some scrapes in a row, so only a false alarm that lasts counts.
        let fired = alerts(prometheus, r#"last_over_time(ALERTS{alertstate="firing"}[1h])"#);
        let active = alerts(prometheus, "ALERTS");
        let (silent, false_alarms) = (&required - &fired, &active - &allowed);
        if silent.is_empty() && false_alarms.is_empty() {
            return println!("fired: {fired:?}");
        }
        assert!(Instant::now() < deadline, "silent: {silent:?}, false alarms: {false_alarms:?}");
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Every query runs. Those of the three dashboards that this test gives work to also have data.
fn check_dashboards(prometheus: &Prometheus) {
    let (mut findings, deadline) = (Findings::new(), Instant::now() + PATIENCE);
    for (place, query) in dashboard_queries() {
        let query = query.replace("$namespace", "healthy").replace("$instance", ".*");
        let finds_data = || !prometheus.series(&query.replace("[1m]", "[1h]")).is_empty();
        let mut has_data = finds_data();
        if ["Indexing", "Retention and deletions", "Rules"].iter().any(|it| place.contains(it)) {
            // A scrape that times out makes all series of its target stale until the next one.
            while !has_data && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(500));
                has_data = finds_data();
            }
            findings.holds(&place, has_data, || format!("no data: {query}"));
        }
    }
    findings.finish();
}

#[test]
fn each_outage_fires_its_alert_in_its_installation() {
    let folder = TempDir::new().unwrap();
    let (dir, of) = (folder.path(), |name: &str| folder.path().join(name));
    let prometheus = tools::required(start_prometheus(dir));

    let local = json!({ "backend": "local", "local": { "path": of("blocks") } });
    let roles = ["ingester", "distributor", "querier", "query-frontend", "compactor"];
    let mut stopped = cluster(&of("stopped"), local, &roles);

    let (bucket, refuses_wal) =
        (wait(Bucket::start(Rules::default())).unwrap(), Arc::new(AtomicBool::new(false)));
    let is_refused = refuses_wal.clone();
    bucket.intercept(move |request| {
        let is_denied = request.contains("@cluster/rules/")
            || request.contains("@cluster/scheduler")
            || is_refused.load(Relaxed) && request.starts_with("PUT @cluster/");
        std::future::ready(is_denied.then_some(403))
    });
    let mut s3 = bucket.s3();
    merge(
        &mut s3,
        json!({ "region": "us-east-1", "access_key": "a", "secret_key": "b", "forcepathstyle": true }),
    );
    // This cluster has neither queriers nor workers.
    let roles = ["write", "query-frontend", "backend-scheduler"];
    let mut denied = cluster(&of("denied"), json!({ "backend": "s3", "s3": s3 }), &roles);

    let healthy = single(&of("healthy"), "10s", &answering(StatusCode::OK), json!({}));
    let mut gone = Server::start(json!({}));
    let overrides = of("unheard/overrides.yaml");
    write(&overrides, &json!({ "overrides": {} }));
    let overlay = json!({
        "metrics_generator": { "storage": { "remote_write_queue_bytes": 4096 } },
        "ruler": { "webhook_url": answering(StatusCode::BAD_REQUEST) },
        "overrides": { "per_tenant_override_config": overrides, "per_tenant_override_period": "1s" },
    });
    let unheard =
        single(&of("unheard"), "1s", &answering(StatusCode::SERVICE_UNAVAILABLE), overlay);
    until("the clusters", PATIENCE, || stopped.is_ready() && denied.is_ready());

    let http = |client: &Client| client.addresses.http;
    // The first three will leave service discovery, and all others stay.
    let mut targets = vec![("gone", http(gone.client()))];
    targets.extend([1, 2, 0, 3, 4].map(|at| ("stopped", http(&stopped.members[at].client))));
    targets.extend(denied.members.iter().map(|member| ("denied", http(&member.client))));
    targets.extend([("healthy", http(healthy.client())), ("unheard", http(unheard.client()))]);
    discover(dir, &targets);
    let _senders = [
        Sender::start(healthy.client(), "shop"),
        Sender::start(&denied.members[0].client, "shop"),
        Sender::start(unheard.client(), "shop"),
        Sender::start(unheard.client(), "cart"),
    ];
    let wait_for = |query: &str| until(query, PATIENCE, || prometheus.number(query).is_some());
    wait_for(&format!("count(skein_process_target) == {}", targets.len()));
    wait_for(r#"skein_rule_lease_held{namespace="stopped"}"#);
    wait_for(r#"tempo_metrics_generator_registry_collections_total{tenant="cart"} > 0"#);
    wait_for(r#"skein_rule_evaluations_total{namespace="unheard"} > 0"#);
    wait_for(r#"tempo_query_frontend_queue_length{namespace="stopped"} == 0"#);
    healthy.client().run_indexing();

    gone.kill();
    stopped.members[1..].iter_mut().for_each(|member| member.kill());
    discover(dir, &targets[3..]);
    write(
        &overrides,
        &json!({ "overrides": { "cart": { "global": { "max_bytes_per_trace": 1000000 } } } }),
    );
    // A rule catches up on ten evaluations, so the pause must be longer than ten intervals.
    signal(&unheard, "-STOP");
    let resume_at = Instant::now() + Duration::from_secs(13);
    let scheduler = http(&denied.members[2].client);
    for restarts in 1..=3 {
        denied.members[2].kill();
        // Start times are whole seconds, so two starts within one second would look like one.
        std::thread::sleep(Duration::from_secs(1));
        denied.start(2);
        wait_for(&format!(
            r#"changes(process_start_time_seconds{{instance="{scheduler}"}}[1h]) >= {restarts}"#
        ));
    }
    refuses_wal.store(true, Relaxed);
    std::thread::sleep(resume_at.saturating_duration_since(Instant::now()));
    signal(&unheard, "-CONT");

    wait_for_alerts(&prometheus);
    check_dashboards(&prometheus);
}
