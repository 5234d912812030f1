//! An answer that is far larger than its spans is refused or reduced before it is built.

use serde_json::json;

use super::*;
use crate::support::harness::{merge, nothing_is_cut};

const LIMIT: u64 = 32 << 20;

fn server() -> Server {
    let mut settings = nothing_is_cut();
    merge(
        &mut settings,
        json!({
            "query_frontend": { "max_memory_bytes": LIMIT },
            "overrides": { "defaults": { "global": { "max_bytes_per_trace": 0 } } },
        }),
    );
    Server::start(settings)
}

fn assert_refused_in_time(server: &Server, path: &str, params: &[(&str, &str)]) {
    let before = server.peak_bytes();
    let reply = wait(server.client().get("shop", path, params));
    assert_eq!(reply.status, 429, "{params:?}: {:.300}", reply.text());
    assert!(reply.text().contains("max_memory_bytes"), "{}", reply.text());
    let after = server.peak_bytes();
    println!("{path}: the peak has grown by {} MiB", (after - before) >> 20);
    assert!(after - before < 2 * LIMIT, "{params:?}: from {before} to {after} bytes");
}

/// The columns have the scope once, and the messages have it once per resource: 200 MB.
#[test]
fn a_trace_that_repeats_a_long_text() {
    let server = server();
    for request in 0..100 {
        let of_pod = |id: u64| {
            let pod = otlp::attribute("pod", otlp::text(&id.to_string()));
            let mut spans = resource(vec![pod], vec![span(1, id, 0)]);
            spans.scope_spans[0].scope.as_mut().unwrap().name = "x".repeat(100_000);
            spans
        };
        send(&server, "shop", (1..=20).map(|id| of_pod(20 * request + id)).collect());
    }
    assert_refused_in_time(&server, "/api/v2/traces/1", &[]);
}

#[test]
fn series_with_many_steps() {
    let server = server();
    let of_id = |id: u64| {
        let attributes = vec![otlp::attribute(&format!("key.{id}"), otlp::text("value"))];
        Span { attributes, name: format!("name {}", id % 20), ..span(1, id, 0) }
    };
    send(&server, "shop", vec![resource(Vec::new(), (1..=2000).map(of_id).collect())]);
    server.client().flush();
    let quantiles: Vec<String> = (1..200).map(|at| format!("0.{at:03}")).collect();
    let by_name =
        format!("{{ }} | quantile_over_time(duration, {}) by (name)", quantiles.join(", "));
    let params =
        |query| [("q", query), ("start", "1699995000"), ("end", "1700004000"), ("step", "1s")];
    assert_refused_in_time(&server, "/api/metrics/query_range", &params(by_name.as_str()));
    let (before, compare) = (server.peak_bytes(), params("{ } | compare({ status = error })"));
    let answer = wait(server.client().get("shop", "/api/metrics/query_range", &compare)).json();
    assert_eq!(answer["status"], "PARTIAL");
    assert!(answer["message"].to_string().contains("compare() omitted"), "{}", answer["message"]);
    assert!(server.peak_bytes() - before < 2 * LIMIT);
}
