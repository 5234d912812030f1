//! Queries share the memory, the slots and the disk of a process.

use serde_json::{Value, json};
use skein_proto::otlp::common::v1::any_value;

use crate::support::{
    harness::{
        Compression, PATIENCE, Reply, Server, Transport, merge, nothing_is_cut, spawn, until, wait,
    },
    otlp::{self, attribute, text},
};

const TENANT: &str = "shop";
const START: u64 = 1_700_000_000_000_000_000;
/// The least memory that queries can be given.
const MEMORY_BYTES: u64 = 16 << 20;
const SPANS: u64 = 12_000;
/// The attributes of a span are those of its team. Each is frequent enough to get a column.
const TEAMS: u64 = 120;

fn start(frontend: Value) -> Server {
    let mut settings = nothing_is_cut();
    merge(&mut settings, json!({ "query_frontend": { "max_memory_bytes": MEMORY_BYTES } }));
    merge(&mut settings, json!({ "query_frontend": frontend }));
    Server::start(settings)
}

/// Returns a different duration for each span, in no order.
fn duration(at: u64) -> u64 {
    1 + at * 7_919 % SPANS
}

/// Stores a block whose rows have 240 attribute columns, and do not fit into [`MEMORY_BYTES`].
fn load_wide_rows(server: &Server) {
    let span = |at: u64| {
        let trace = u128::from(at / 10 + 1).to_be_bytes();
        let mut span = otlp::span(trace, at + 1, 0, "work", START + at, duration(at));
        span.attributes = vec![
            attribute(&format!("n{}", at % TEAMS), any_value::Value::IntValue(at as i64)),
            attribute(&format!("url{}", at % TEAMS), text(&format!("/orders/{at}/items"))),
        ];
        span
    };
    let request = otlp::request("shop", (0..SPANS).map(span).collect());
    wait(server.client().send(Transport::HttpProtobuf, Compression::None, TENANT, &request))
        .unwrap();
    server.client().flush();
}

fn ask(server: &Server, statement: &str, format: &str) -> Reply {
    wait(server.client().get(TENANT, "/api/sql", &[("q", statement), ("format", format)]))
}

fn rows(server: &Server, statement: &str) -> Vec<Value> {
    let reply = ask(server, statement, "json");
    assert_eq!(reply.status, 200, "{statement}: {}", reply.text());
    reply.json().as_array().unwrap().clone()
}

#[test]
fn the_slowest_spans_come_with_all_columns_in_little_memory() {
    let server = start(json!({}));
    load_wide_rows(&server);
    let found = rows(&server, "SELECT * FROM spans ORDER BY duration_nanos DESC LIMIT 20");
    let mut slowest: Vec<u64> = (0..SPANS).collect();
    slowest.sort_by_key(|&at| std::cmp::Reverse(duration(at)));
    assert_eq!(found.len(), 20);
    for (row, at) in found.iter().zip(slowest) {
        assert_eq!(row["trace_id"], format!("{:032x}", at / 10 + 1));
        assert_eq!(row[format!("span.n{}", at % TEAMS)], at);
        assert_eq!(row[format!("span.url{}", at % TEAMS)], format!("/orders/{at}/items"));
        assert_eq!(row[format!("span.n{}", (at + 1) % TEAMS)], Value::Null);
    }
    let peak = server.client().metric("skein_engine_memory_peak_bytes").unwrap();
    assert!(peak < MEMORY_BYTES as f64 / 4.0, "{peak}");
}

#[test]
fn traces_and_dropdowns_are_answered_while_scans_hold_all_slots() {
    let server = start(json!({ "max_concurrent_queries": 10 }));
    let (client, trace) = (server.client(), [7; 16]);
    let request = otlp::request("shop", vec![otlp::span(trace, 1, 0, "work", START, 1)]);
    wait(client.send(Transport::HttpProtobuf, Compression::None, TENANT, &request)).unwrap();
    let endless = [("q", "SELECT sum(value % 7) FROM range(1000000000000000)")];
    let scans = [(); 11].map(|()| {
        let client = client.clone();
        spawn(async move { client.get(TENANT, "/api/sql", &endless).await })
    });
    let waiting = || client.metric("tempo_query_frontend_queue_length");
    until("two scans to wait", PATIENCE, || waiting() == Some(2.0));
    let id = otlp::hex(&trace);
    for path in [
        &format!("/api/v2/traces/{id}"),
        &format!("/jaeger/api/traces/{id}"),
        "/api/v2/search/tags",
        "/api/v2/search/tag/name/values",
        "/jaeger/api/services",
    ] {
        assert_eq!(wait(client.get(TENANT, path, &[])).status, 200, "{path}");
    }
    assert_eq!(waiting(), Some(2.0));
    scans.iter().for_each(|scan| scan.abort());
}
