//! A leaked trace, as an operator sees it.

use serde_json::json;

use crate::support::{
    harness::{Compression, PATIENCE, Server, Transport, until, wait},
    otlp,
};

const START: u64 = 1_700_000_000_000_000_000;
const SPANS: u64 = 110_000;

#[test]
fn a_leaked_trace_fails_no_query_and_is_named() {
    let server = Server::start(json!({ "memory": { "limit_bytes": 1 << 30 } }));
    let (client, trace) = (server.client(), [0xee; 16]);
    let id = otlp::hex(&trace);
    for first in (1..SPANS).step_by(11_000) {
        let spans =
            (first..first + 11_000).map(|id| otlp::span(trace, id, id / 2, "poll", START + id, 1));
        let request = otlp::request("worker", spans.collect());
        wait(client.send(Transport::HttpProtobuf, Compression::None, "shop", &request)).unwrap();
        client.flush();
    }
    client.run_indexing();
    for (filter, warns) in [("{ }", false), ("{ } | count() > 0", true)] {
        let query = format!("{filter} | count_over_time()");
        let params = [("q", &*query), ("start", "1699999000"), ("end", "1700001000")];
        let answer = wait(client.get("shop", "/api/metrics/query", &params)).json();
        assert_eq!(answer["series"][0]["value"].as_f64(), Some(SPANS as f64), "{answer}");
        assert_eq!(answer["message"].to_string().contains(&id), warns, "{answer}");
    }
    let cut = wait(client.get("shop", &format!("/api/v2/traces/{id}"), &[])).json();
    assert!(
        cut["status"] == "PARTIAL" && cut["message"].to_string().contains(&id),
        "{}",
        cut["message"]
    );
    assert_eq!(wait(client.get("shop", &format!("/api/traces/{id}"), &[])).status, 422);
    for (query, status) in [("{ name = `other` }", 200), ("{ } | count() > 200000", 400)] {
        let body =
            json!({ "action": "delete", "query": query, "dry_run": true }).to_string().into_bytes();
        let headers = [("X-Scope-OrgID", "shop"), ("Content-Type", "application/json")];
        let reply = wait(client.try_request(
            client.addresses.http,
            "POST",
            "/api/deletions",
            &[],
            &headers,
            body,
        ))
        .unwrap();
        assert_eq!(
            (reply.status, reply.text().contains(&id)),
            (status, status == 400),
            "{}",
            reply.text()
        );
    }
    let series =
        format!("skein_oversized_trace_spans{{tenant=\"shop\",trace_id=\"{id}\"}} {SPANS}");
    until("the metric", PATIENCE, || {
        wait(client.get("", "/metrics", &[])).text().contains(&series)
    });
    assert!(server.log().lines().any(|line| line.contains("oversized") && line.contains(&id)));
}
