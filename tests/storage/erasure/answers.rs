//! Asks every kind of query, and compares the answers of two tenants.

use serde_json::Value;

use super::leak::{Leak, SHOP, trace_id};
use crate::support::{
    harness::{Client, Findings, PATIENCE, plain_http, until, wait},
    otlp,
};

const METRICS: [&str; 4] = [
    "{ } | count_over_time() by (name)",
    "{ } | count_over_time() by (span.token)",
    "{ status = error } | max_over_time(duration) by (resource.token)",
    "{ } >> { } | count_over_time()",
];

const STATEMENTS: [&str; 7] = [
    "SELECT count(*) FROM spans",
    "SELECT name, status_message, \"span.token\", count(*) FROM spans GROUP BY 1, 2, 3",
    "SELECT trace_id FROM traces",
    // With a time range, the rows of the scan are cached.
    "SELECT name, status_message FROM spans WHERE start_time > to_timestamp(1)",
    "SELECT trace_id, span_id FROM spans ORDER BY start_time DESC LIMIT 9",
    "SELECT count(*) FROM events",
    "SELECT trace_id, span_id FROM traceql('{ event.token =~ \"key.*\" }')",
];

const TAGS: [&str; 11] = [
    "name",
    "statusMessage",
    "rootName",
    "span.token",
    "span.list",
    "resource.token",
    "event.token",
    "event:name",
    "link.token",
    "instrumentation.token",
    "instrumentation:version",
];

/// Removes costs and exemplars, and sorts all lists.
fn plain(value: Value) -> Value {
    match value {
        Value::Object(mut fields) => {
            fields.retain(|name, _| !matches!(name.as_str(), "metrics" | "exemplars" | "stats"));
            fields.into_iter().map(|(name, value)| (name, plain(value))).collect()
        }
        Value::Array(values) => {
            let mut values: Vec<Value> = values.into_iter().map(plain).collect();
            values.sort_by_cached_key(Value::to_string);
            values.into()
        }
        other => other,
    }
}

/// Asks again while a cluster lacks a process.
fn ask(client: &Client, tenant: &str, path: &str, params: &[(&str, &str)]) -> Value {
    let mut answer = Value::Null;
    until("an answer", PATIENCE, || {
        let reply = wait(client.get(tenant, path, params));
        assert!(matches!(reply.status, 200 | 503), "{path} {params:?}: {}", reply.text());
        if reply.status == 200 {
            answer = plain(reply.json());
        }
        reply.status == 200
    });
    answer
}

/// Returns the questions with their answers.
fn answers(client: &Client, tenant: &str, leak: &Leak) -> Vec<(String, Value)> {
    let (start, end) = (leak.start.to_string(), (leak.start + 300).to_string());
    let mut all = Vec::new();
    let mut add = |path: &str, params: &[(&str, &str)], has_window: bool| {
        let window = [("start", start.as_str()), ("end", end.as_str())];
        let params = [params, if has_window { &window } else { &[] }].concat();
        all.push((format!("{path} {params:?}"), ask(client, tenant, path, &params)));
    };
    for query in ["{ }", "{ span.token =~ \"key.*\" } > { }", "{ link.token != \"\" }"] {
        add("/api/search", &[("q", query), ("limit", "1000")], true);
    }
    for query in METRICS {
        add("/api/metrics/query_range", &[("q", query), ("step", "60s")], true);
    }
    for statement in STATEMENTS {
        add("/api/sql", &[("query", statement)], false);
    }
    for filter in ["{ }", "{ status = error }"] {
        add("/api/v2/search/tags", &[("q", filter)], true);
        for tag in TAGS {
            add(&format!("/api/v2/search/tag/{tag}/values"), &[("q", filter)], true);
        }
    }
    add("/jaeger/api/services/shop/operations", &[], false);
    add("/api/changes", &[], true);
    add("/api/differences", &[("q", "{ status = error }"), ("against", "{ status = ok }")], true);
    all
}

/// Returns the first `count` spans that a tail sends, sorted.
fn tail(client: &Client, tenant: &str, count: usize) -> Vec<String> {
    let params = [("q", "{ }"), ("columns", "trace_id,span_id,name"), ("lookback", "1h")];
    let url = format!("http://{}/api/tail", client.addresses.http);
    let request = plain_http().get(url).query(&params).header("X-Scope-OrgID", tenant);
    let mut lines = wait(async {
        let (mut reply, mut text) =
            (request.timeout(PATIENCE).send().await.unwrap(), String::new());
        while text.matches("}\n").count() < count {
            text += &String::from_utf8_lossy(&reply.chunk().await.unwrap().expect(&text));
        }
        Vec::from_iter(text.lines().filter(|line| !line.is_empty()).map(str::to_owned))
    });
    lines.sort();
    lines
}

/// Fills the caches, and the history with a query that names a secret.
pub fn warm_up(client: &Client, leak: &Leak) {
    for (question, answer) in answers(client, SHOP, leak) {
        let is_of_values = question.contains("/values") || question.contains("by (");
        assert!(
            !is_of_values || answer.to_string().contains(&leak.deleted),
            "{question}: {answer}"
        );
    }
    ask(client, SHOP, "/api/search", &[("q", &format!("{{ name = \"{}\" }}", leak.deleted))]);
}

/// Returns true if the names of spans have one of the secrets.
pub fn shows_secrets(client: &Client, leak: &Leak) -> bool {
    let names = ask(client, SHOP, "/api/sql", &[("query", "SELECT name FROM spans")]).to_string();
    names.contains(&leak.deleted) || names.contains(&leak.masked)
}

/// Returns the texts of `system.queries`.
pub fn queries_in_history(client: &Client) -> String {
    ask(client, SHOP, "/api/sql", &[("query", "SELECT * FROM system.queries")]).to_string()
}

/// Fails unless the tenant with the secrets answers as `twin` does.
pub fn assert_same_answers(when: &str, client: &Client, leak: &Leak, twin: &str) {
    let mut findings = Findings::new();
    findings.within(when);
    let pairs = answers(client, twin, leak).into_iter().zip(answers(client, SHOP, leak));
    for ((question, expected), (_, found)) in pairs {
        findings.equal(&question, expected.to_string(), found.to_string());
    }
    let spans = 2 * leak.traces_of(twin).len();
    findings.equal("a tail", tail(client, twin, spans), tail(client, SHOP, spans));
    for trace in leak.traces_of(SHOP).into_iter().filter(|trace| matches!(trace % 10, 3 | 7 | 8)) {
        let (id, expected) = (trace_id(trace), leak.trace(twin, trace));
        let found = wait(client.trace(SHOP, id)).unwrap_or_default();
        let difference = otlp::difference(&otlp::canonical(&expected), &otlp::canonical(&found));
        findings.equal(&format!("trace {trace}"), None, difference);
        let path = format!("/jaeger/api/traces/{}", otlp::hex(&id));
        let status = if expected.is_empty() { 404 } else { 200 };
        findings.equal(&path, status, wait(client.get(SHOP, &path, &[])).status);
    }
    findings.finish();
}
