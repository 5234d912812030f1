//! Alerting and recording rules. Seconds stand for minutes here.
//!
//! | module | proves |
//! |---|---|
//! | `receivers` | a real Alertmanager, a webhook and a real Prometheus get what the rules find |
//! | `replay` | `skein rules test` names the same times as the live ruler, and follows incidents |
//! | `recordings` | each recorded fault is one alert, with the labels of its origin |
//! | `generated` | so is each generated fault, until its repair; a harmless change is none |
//! | `survival` | alerts outlast SIGKILL, broken files and a full queue of dashboards |
//! | `semantics` | quantiles, label types, long spans, wrong clocks and limits, live and in a test |
//! | `promtool` | the same spans and series give the same alerts as in Prometheus |
//! | `delivery` | tenants stay apart; credentials; `ALERTS`; Grafana's requests |
//! | `memory` | 100,000 alerts and their list fit into 512 MiB |
//! | `cost` | a measurement: the CPU time of 50 rules beside that of ingest |

mod cost;
mod delivery;
mod generated;
mod hook;
mod memory;
mod promtool;
mod receivers;
mod recordings;
mod replay;
mod semantics;
mod survival;

use std::{
    fs,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{SystemTime, UNIX_EPOCH},
};

use serde_json::{Value, json};
use skein_proto::otlp::trace::v1::{Span, Status};
use tempfile::TempDir;

use crate::{
    support::{harness::binary, tools},
    support::{
        harness::{Client, Compression, PATIENCE, Server, merge, until, wait},
        otlp,
    },
};

const TENANT: &str = "shop";
const SECOND: u64 = 1_000_000_000;

/// Fires for each service of which more than a fifth of the spans fail.
const MANY_ERRORS: &str = "'({ status = error } | rate() by (resource.service.name)) / ({ } | rate() by (resource.service.name)) > 0.2'";

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// A folder for `ruler.directory`.
struct Rules(TempDir);

impl Rules {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    /// Replaces a file at once, as Kubernetes does, and returns its path.
    fn write(&self, name: &str, text: &str) -> PathBuf {
        let (path, hidden) = (self.0.path().join(name), self.0.path().join(".new"));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&hidden, text).unwrap();
        fs::rename(&hidden, &path).unwrap();
        path
    }

    /// Returns the settings of a quick ruler over this folder, changed by `overlay`.
    fn settings(&self, overlay: Value) -> Value {
        let mut settings = json!({
            "ruler": { "directory": self.0.path(), "poll_interval": "200ms", "query_offset": "0s" },
        });
        merge(&mut settings, overlay);
        settings
    }

    fn start(&self, overlay: Value) -> Server {
        Server::start(self.settings(overlay))
    }
}

/// Returns a file with one group. Each rule is written in YAML's flow style.
fn group(interval: &str, rules: &[&str]) -> String {
    let rules: String = rules.iter().map(|rule| format!("      - {{ {rule} }}\n")).collect();
    format!("groups:\n  - name: shop\n    interval: {interval}\n    rules:\n{rules}")
}

/// Returns a trace of one server span that starts half a second after `second`.
fn call(second: u64, fails: bool) -> Span {
    static CALLS: AtomicU64 = AtomicU64::new(1);
    let number = u128::from(CALLS.fetch_add(1, Relaxed));
    let id = number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835).to_be_bytes();
    let span = otlp::span(id, 1, 0, "POST /charge", second * SECOND + SECOND / 2, 5_000_000);
    Span { kind: 2, status: fails.then(|| Status { code: 2, ..Status::default() }), ..span }
}

fn send(client: &Client, tenant: &str, service: &str, spans: Vec<Span>) {
    wait(client.export(Compression::None, tenant, otlp::request(service, spans))).unwrap();
}

/// Sends calls that started a minute ago, and returns the ids of their traces.
fn send_calls(client: &Client, service: &str, count: usize, fails: bool) -> Vec<String> {
    let spans: Vec<Span> = (0..count).map(|_| call(now() - 60, fails)).collect();
    let ids = spans.iter().map(|span| otlp::hex(&span.trace_id)).collect();
    send(client, TENANT, service, spans);
    ids
}

/// Returns the `data` of one of Prometheus' routes.
fn data(client: &Client, tenant: &str, route: &str) -> Value {
    let reply = wait(client.get(tenant, &format!("/prometheus/api/v1/{route}"), &[]));
    assert_eq!(
        (reply.status, &reply.json()["status"]),
        (200, &json!("success")),
        "{}",
        reply.text()
    );
    reply.json()["data"].take()
}

/// Returns the rule with this name as the API lists it, or null.
fn listed(client: &Client, tenant: &str, name: &str) -> Value {
    let groups = data(client, tenant, "rules")["groups"].take();
    let mut rules =
        groups.as_array().unwrap().iter().flat_map(|it| it["rules"].as_array().unwrap());
    rules.find(|rule| rule["name"] == name).cloned().unwrap_or_default()
}

/// Waits until a field of a rule has this value, and returns the rule.
fn rule_with(client: &Client, name: &str, field: &str, value: &str) -> Value {
    let mut rule = Value::Null;
    until(&format!("{name} to have the {field} {value}"), PATIENCE, || {
        rule = listed(client, TENANT, name);
        rule[field] == value
    });
    rule
}

/// Returns a time of an answer in Unix seconds. The time that stands for none is 0.
fn seconds(time: &Value) -> u64 {
    time.as_str().and_then(skein_base::clock::parse_rfc3339).unwrap_or(0) / SECOND
}

/// Waits until a rule was evaluated at `time` or later, and returns the rule.
fn evaluated(client: &Client, tenant: &str, name: &str, time: u64) -> Value {
    let mut rule = Value::Null;
    until(&format!("an evaluation of {name}"), PATIENCE, || {
        rule = listed(client, tenant, name);
        seconds(&rule["lastEvaluation"]) >= time
    });
    rule
}

#[test]
fn each_kind_of_rule_is_listed_with_its_alerts_or_its_error() {
    let rules = Rules::new();
    let server = rules.start(json!({}));
    let client = server.client();
    let failed = send_calls(client, "pay", 25, true);
    send_calls(client, "ship", 3, false);
    let by_service = r#"SELECT "resource.service.name" AS service, nullif(count(*), 3) AS value FROM spans WHERE start_time >= $start AND start_time < $end GROUP BY 1"#;
    let file = group(
        "1s",
        &[
            "alert: Search, expr: '{ status = error }'",
            "alert: Quiet, expr: '{ status = error }', window: 10s",
            "alert: Silent, expr: '{ resource.service.name = \"mail\" } | rate() < 1'",
            &format!("alert: Sql, sql: '{by_service}', for: 1h"),
            "alert: Twice, sql: 'SELECT 1 AS value UNION ALL SELECT 2'",
            "record: nowhere, expr: '{ } | rate()'",
        ],
    );
    rules.write("shop/a.yml", &format!("\u{feff}{}", file.replace('\n', "\r\n")));

    let search = rule_with(client, "Search", "state", "firing");
    let alert = &search["alerts"][0];
    assert_eq!(alert["value"], "2.5e+01", "all traces count, not only the first 20");
    assert_eq!(alert["labels"], json!({ "alertname": "Search" }));
    assert!(failed.iter().any(|id| alert["annotations"]["trace_id"] == **id), "{alert}");
    assert_eq!((&search["language"], &search["window"]), (&json!("traceql"), &json!(300)));
    assert_eq!(rule_with(client, "Quiet", "health", "ok")["state"], "inactive");
    assert_eq!(rule_with(client, "Silent", "state", "firing")["alerts"][0]["value"], "0e+00");
    let sql = rule_with(client, "Sql", "state", "pending");
    assert_eq!(sql["alerts"].as_array().unwrap().len(), 1, "null drops a row: {sql}");
    assert_eq!(sql["alerts"][0]["labels"], json!({ "alertname": "Sql", "service": "pay" }));
    for (name, advice) in [("Twice", "two results have"), ("nowhere", "remote_write")] {
        let rule = rule_with(client, name, "health", "err");
        assert!(rule["lastError"].as_str().unwrap().contains(advice), "{rule}");
    }
    assert!(client.metric("skein_rule_evaluation_failures_total") >= Some(2.0));
    assert_eq!(data(client, TENANT, "alerts")["alerts"].as_array().unwrap().len(), 3);
    assert_eq!(
        data(client, TENANT, "rules?type=record")["groups"][0]["rules"][0]["name"],
        "nowhere"
    );
    assert_eq!(data(client, "other", "rules")["groups"], json!([]));
    assert_eq!(wait(client.get("", "/prometheus/api/v1/alerts", &[])).status, 401);
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn a_service_survives_the_reload_signal_of_prometheus() {
        tools::require(&["setsid"]);
        let rules = Rules::new();
        let mut server = rules.start(json!({}));
        // A service has no terminal, although this test may run in one.
        let detached = server.wal().with_file_name("detached");
        let script = format!("#!/bin/sh\nexec setsid '{}' \"$@\"\n", binary().display());
        let mut install = std::process::Command::new("install");
        tools::run_with_input(install.arg("/dev/stdin").arg(&detached), script.as_bytes());
        server.stop();
        server.restart_with(&detached);
        let sent =
            std::process::Command::new("kill").arg("-HUP").arg(server.pid().to_string()).status();
        assert!(sent.unwrap().success());
        rules.write("shop/a.yaml", &group("1s", &["alert: A, expr: '{ } | rate() < 1'"]));
        assert_eq!(rule_with(server.client(), "A", "health", "ok")["state"], "firing");
    }
}
