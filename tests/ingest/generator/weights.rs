//! How many calls a span counts as.

use serde_json::{Value as Json, json};
use skein_base::clock::{Clock, SystemClock};
use skein_proto::otlp::{common::v1::any_value::Value, trace::v1::Span};

use super::CALLS;
use crate::support::harness::{Compression, PATIENCE, Server, Transport, until, wait};
use crate::support::otlp;

fn start(generator: Json) -> Server {
    Server::start(json!({
        "metrics_generator": generator,
        "overrides": { "defaults": { "metrics_generator": { "processors": ["span-metrics"] } } },
    }))
}

/// Returns spans that ended this many seconds ago.
fn spans(count: u64, age_seconds: u64) -> Vec<Span> {
    let end = SystemClock.now_unix_nano() - age_seconds * 1_000_000_000;
    (1..=count).map(|id| otlp::span([1; 16], id, 0, "pay", end - 1, 1)).collect()
}

/// Sends `spans` to a tenant of their own, and waits until it has the `expected` calls.
fn check(server: &Server, tenant: &str, ratio: Option<Value>, spans: Vec<Span>, expected: u32) {
    let mut request = otlp::request(tenant, spans);
    let resource = request.resource_spans[0].resource.as_mut().unwrap();
    resource.attributes.extend(ratio.map(|ratio| otlp::attribute("kept.share", ratio)));
    wait(server.client().send(Transport::Grpc, Compression::None, tenant, &request)).unwrap();
    let mut calls = None;
    until("the calls", PATIENCE, || {
        let page = wait(server.client().get(tenant, "/metrics-generator/metrics", &[])).text();
        let line = page.lines().find(|line| line.starts_with(CALLS));
        calls = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        calls.is_some()
    });
    assert_eq!(calls, Some(expected), "{tenant}");
}

#[test]
fn a_sampling_ratio_is_read_or_reported_and_the_tracestate_comes_first() {
    let server = start(json!({ "processor": { "span_metrics": {
        "span_multiplier_key": "kept.share", "enable_tracestate_span_multiplier": true,
    } } }));
    let half = || Value::DoubleValue(0.5);
    for (tenant, ratio, trace_state, expected) in [
        ("string", otlp::text("0.2"), "", 50),
        ("integer", Value::IntValue(4), "", 40),
        ("threshold", half(), "ot=th:e", 80),
        ("all-kept", half(), "ot=th:0", 10),
        ("no-threshold", half(), "a=b", 20),
        ("percent", otlp::text("20%"), "", 10),
    ] {
        let with_state = |span| Span { trace_state: trace_state.into(), ..span };
        let spans = spans(10, 0).into_iter().map(with_state).collect();
        check(&server, tenant, Some(ratio), spans, expected);
    }
    let log = server.log();
    assert_eq!(log.matches("span_multiplier_key").count(), 1, "{log}");
    assert!(log.contains(r#"key="kept.share" service="percent""#), "{log}");
}

#[test]
fn a_backlog_counts_unless_the_slack_excludes_it() {
    let backlog = || [spans(100, 40), spans(5, 7_200), spans(10, 0)].concat();
    check(&start(json!({})), "default", None, backlog(), 110);
    let strict = start(json!({ "metrics_ingestion_time_range_slack": "30s" }));
    check(&strict, "strict", None, backlog(), 10);
}

#[test]
fn a_span_outside_the_sample_does_not_count() {
    let multiplier = json!({ "enable_tracestate_span_multiplier": true });
    let server = start(json!({ "processor": { "span_metrics": multiplier } }));
    let mut spans = spans(3, 0);
    spans[0].trace_state = "ot=th:8".into();
    spans[1].trace_state = "ot=th:8;zc:1".into();
    check(&server, "shop", None, spans, 3);
}
