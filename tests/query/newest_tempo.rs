//! What Tempo 3.1 has added to the query API.

use serde_json::{Value, json};
use skein_proto::otlp::trace::v1::Span;
use skein_testkit::shop::{Shop, TENANT};

use crate::support::harness::wait;
use crate::support::otlp;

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
