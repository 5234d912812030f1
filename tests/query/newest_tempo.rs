//! What Tempo 3.1 has added to the query API.

use serde_json::{Value, json};
use skein_proto::otlp::trace::v1::{Span, Status};
use skein_testkit::shop::{Shop, TENANT};

use crate::support::harness::wait;
use crate::support::otlp::{self, attribute, text};

const SECOND: u64 = 1_000_000_000;
/// 2026-01-01T00:00:00Z.
const START: u64 = 1_767_225_600;
const TRACE: [u8; 16] = [0x11; 16];

fn span(id: u64, parent: u64, name: &str, millis: u64) -> Span {
    otlp::span(TRACE, id, parent, name, START * SECOND + id, millis * 1_000_000)
}

#[test]
fn range_responses_have_the_step_unless_grafana_would_fail_on_it() {
    let shop = Shop::start(json!({}));
    let [start, end] = [START, START + 600].map(|seconds| seconds.to_string());
    let params = [("q", "{ } | rate()"), ("start", &start), ("end", &end), ("step", "30s")];
    for (header, has_step) in [
        (("User-Agent", "curl/8"), true),
        (("User-Agent", "Grafana/13.1.0 (linux; amd64)"), true),
        (("User-Agent", "Grafana/12.0.2"), false),
        (("X-Datasource-Uid", "skein"), false),
    ] {
        let headers = [("X-Scope-OrgID", TENANT), header];
        let path = "/api/metrics/query_range";
        let reply = wait(shop.client().request("GET", path, &params, &headers, Vec::new()));
        assert_eq!(reply.json()["step"].as_str(), has_step.then_some("30000000000"), "{header:?}");
    }
}

#[test]
fn mcp_tools_have_the_names_and_arguments_of_tempo() {
    let shop = Shop::start(json!({ "query_frontend": { "mcp_server": { "enabled": true } } }));
    shop.send(&otlp::request("shop", vec![span(1, 0, "checkout", 5)]));
    let call = |name: &str, arguments: Value| {
        let params = json!({ "name": name, "arguments": arguments });
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
        let headers = [
            ("X-Scope-OrgID", TENANT),
            ("Content-Type", "application/json"),
            ("Accept", "application/json, text/event-stream"),
        ];
        wait(shop.client().request("POST", "/api/mcp", &[], &headers, body.to_string().into()))
            .text()
    };
    let id = otlp::hex(&TRACE);
    for name in ["traces-diff", "trace-diff"] {
        let answer = call(name, json!({ "base_trace_id": id, "compare_trace_id": id }));
        assert!(answer.contains("trace-summary-v0"), "{name}: {answer}");
    }
    let start = "2025-12-31T23:00:00Z";
    let answer =
        call("get-trace", json!({ "trace_id": id, "start": start, "end": "2026-01-01T01:00:00Z" }));
    assert!(answer.contains("checkout"), "{answer}");
    let answer = call("get-trace", json!({ "trace_id": id, "start": start }));
    assert!(answer.contains("start and end must be given together"), "{answer}");
}

/// A root with three batches of four queries each. One further query of the last batch has failed.
fn repeated_calls() -> Vec<Span> {
    let mut spans = vec![span(1, 0, "checkout", 900)];
    for batch in [10, 20, 30] {
        spans.push(span(batch, 1, "batch", batch));
        spans.extend((1..=4).map(|number| Span {
            attributes: vec![attribute("db.table", text(["carts", "users"][number as usize % 2]))],
            ..span(batch + number, batch, "query", number * 2)
        }));
    }
    let failed = Some(Status { code: 2, ..Status::default() });
    spans.push(Span { status: failed, ..span(35, 30, "query", 1) });
    spans
}

fn statistic<'a>(span: &'a Value, name: &str) -> &'a Value {
    let key = format!("aggregation.{name}");
    let mut attributes = span["attributes"].as_array().into_iter().flatten();
    attributes.find(|pair| pair["key"] == key).map_or(&Value::Null, |pair| &pair["value"])
}

/// Returns the response, and its spans.
fn fetch(shop: &Shop, params: &[(&str, &str)]) -> (Value, Vec<Value>) {
    let response = shop.json(&format!("/api/v2/traces/{}", otlp::hex(&TRACE)), params);
    let spans = response["trace"]["resourceSpans"][0]["scopeSpans"][0]["spans"].clone();
    (response, serde_json::from_value(spans).unwrap())
}

/// Returns each span as `parent>name`, with the count of a summary.
fn outline(spans: &[Value]) -> String {
    let line = |span: &Value| {
        let parent = spans.iter().find(|other| other["spanId"] == span["parentSpanId"]);
        let parent = parent.map_or("", |parent| parent["name"].as_str().unwrap());
        let count = statistic(span, "span_count")["intValue"].as_str().unwrap_or_default();
        format!("{parent}>{}{count}", span["name"].as_str().unwrap())
    };
    let mut lines = Vec::from_iter(spans.iter().map(line));
    lines.sort();
    lines.join(" ")
}

#[test]
fn pruning_replaces_similar_spans_by_summaries() {
    const ON: (&str, &str) = ("span_pruning", "true");
    let shop = Shop::start(json!({}));
    shop.send(&otlp::request("shop", repeated_calls()));
    for (option, expected) in [
        (
            ("span_pruning_min_spans", "12"),
            "batch>query batch>query12 checkout>batch checkout>batch2",
        ),
        (
            ("span_pruning_group_by", "http.*, db.*"),
            "batch>query batch>query6 batch>query6 checkout>batch checkout>batch2",
        ),
        (
            ("span_pruning_max_parent_depth", "0"),
            "batch>query batch>query12 checkout>batch checkout>batch checkout>batch",
        ),
    ] {
        let (response, spans) = fetch(&shop, &[ON, option]);
        assert_eq!(outline(&spans), format!(">checkout {expected}"), "{option:?}");
        assert_eq!([&response["status"], &response["pruneStatus"]], ["PARTIAL", "PRUNED_ON_READ"]);
    }
    for params in [&[][..], &[ON, ("span_pruning_min_spans", "13")]] {
        let (response, spans) = fetch(&shop, params);
        assert_eq!(
            (spans.len(), response.get("status"), response.get("pruneStatus")),
            (17, None, None)
        );
    }

    let (_, spans) = fetch(&shop, &[ON]);
    let summary =
        spans.iter().find(|span| statistic(span, "span_count")["intValue"] == "12").unwrap();
    for (name, millis) in [("min", 2), ("max", 8), ("avg", 5), ("total", 60)] {
        let nanos = &statistic(summary, &format!("duration_{name}_ns"))["intValue"];
        assert_eq!(*nanos, format!("{millis}000000"), "{name}");
    }
    let counts = &statistic(summary, "histogram_bucket_counts")["arrayValue"]["values"];
    assert_eq!([0, 1, 11].map(|bucket| &counts[bucket]["intValue"]), ["6", "12", "12"]);
    assert_eq!(summary["startTimeUnixNano"], (START * SECOND + 11).to_string());
    assert_eq!(summary["endTimeUnixNano"], (START * SECOND + 34 + 8_000_000).to_string());

    let path = format!("/api/v2/traces/{}", otlp::hex(&TRACE));
    shop.check(&path, &[("span_pruning", "maybe")], 400, "span_pruning");
    for wrong in [
        ("span_pruning_min_spans", "1"),
        ("span_pruning_max_parent_depth", "-2"),
        ("span_pruning_group_by", "db.["),
    ] {
        shop.check(&path, &[ON, wrong], 400, wrong.0);
    }
}

#[test]
fn a_request_overrides_the_default_and_a_collectors_summaries_stay() {
    let by_default = json!({ "span_pruning_enabled_by_default": true });
    let mut shop = Shop::start(json!({ "query_frontend": { "trace_by_id": by_default } }));
    shop.send(&otlp::request("shop", repeated_calls()));
    assert_eq!(fetch(&shop, &[]).1.len(), 5);
    assert_eq!(fetch(&shop, &[("span_pruning", "false")]).1.len(), 17);

    shop.server.kill();
    let read = json!({ "span_pruning_enabled": false });
    shop.server.configure(json!({ "overrides": { "defaults": { "read": read } } }));
    shop.server.restart();
    assert_eq!(fetch(&shop, &[]).1.len(), 17);

    let mark = skein_proto::otlp::common::v1::any_value::Value::BoolValue(true);
    let attributes = vec![attribute("aggregation.is_summary", mark)];
    shop.send(&otlp::request("shop", vec![Span { attributes, ..span(40, 1, "cached", 1) }]));
    let (response, spans) = fetch(&shop, &[("span_pruning", "true")]);
    assert_eq!((spans.len(), response["pruneStatus"].as_str()), (18, Some("PRUNED_ON_WRITE")));
}

#[test]
fn a_trace_id_of_zeros_is_refused() {
    let shop = Shop::start(json!({}));
    for path in ["/api/traces/0", "/api/v2/traces/00000000000000000000000000000000"] {
        shop.check(path, &[], 400, "all zeros");
    }
}
