//! Queries share the memory, the slots and the disk of a process.

use std::path::Path;

use arrow::{ipc::reader::StreamReader, util::display::array_value_to_string};
use serde_json::{Value, json};
use skein_proto::otlp::common::v1::any_value;

use crate::support::{
    harness::{
        Compression, PATIENCE, Reply, Server, Transport, merge, nothing_is_cut, plain_http, spawn,
        until, wait,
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

/// Starts a download, and reads none of its rows.
fn paused(server: &Server, statement: &str) -> reqwest::Response {
    let url = format!("http://{}/api/sql", server.client().addresses.http);
    let request = plain_http().get(url).query(&[("q", statement)]).header("X-Scope-OrgID", TENANT);
    let response = wait(async { request.send().await }).unwrap();
    assert_eq!(response.status(), 200, "{statement}");
    response
}

#[test]
fn the_largest_paused_download_gives_its_memory_to_smaller_queries() {
    let server = start(json!({}));
    let reserved = || server.client().metric("skein_engine_memory_reserved_bytes").unwrap() as u64;
    // A join keeps its smaller side, of eight bytes per row, for as long as it runs.
    let join = |rows: usize| {
        let columns = "b.value - a.value AS difference_of_the_values";
        paused(&server, &format!("SELECT {columns} FROM range({rows}) a, range(1000000000) b"))
    };
    let (mut largest, mut smaller, mut peak) = (join(850_000), Vec::new(), 0);
    // On a slow machine, the largest may end before the limit is passed.
    while peak <= MEMORY_BYTES && reserved() + MEMORY_BYTES / 8 > peak {
        smaller.push(join(50_000));
        peak = peak.max(reserved());
    }
    until("the largest to free its memory", PATIENCE, || reserved() < MEMORY_BYTES * 7 / 8);
    while let Ok(piece) = wait(largest.chunk()) {
        assert!(piece.is_some(), "the download must break off");
    }
}

fn spilled_bytes(server: &Server) -> f64 {
    server.client().metric("skein_engine_spilled_bytes_total").unwrap()
}

fn until_nothing_is_held(server: &Server) {
    until("memory and disk to be free", PATIENCE, || {
        ["skein_engine_memory_reserved_bytes", "skein_engine_spill_bytes"]
            .iter()
            .all(|name| server.client().metric(name) == Some(0.0))
    });
}

/// Starts a server that spills to `folder`.
fn spilling_to(folder: &Path) -> Server {
    start(json!({ "spill_path": folder }))
}

/// Returns a statement that sorts `rows` rows of about 150 bytes.
fn long_sort(rows: usize) -> String {
    format!(
        "SELECT repeat(to_hex(value + 65536), 30) FROM range({rows}) ORDER BY value * 7919 % {rows}"
    )
}

#[test]
fn a_sorted_export_of_all_columns_spills() {
    let folder = tempfile::tempdir().unwrap();
    let server = spilling_to(folder.path());
    load_wide_rows(&server);
    let statement = "SELECT * FROM spans WHERE duration_nanos <= 3000 ORDER BY duration_nanos";
    let reply = ask(&server, statement, "arrow");
    assert_eq!(reply.status, 200, "{}", reply.text());
    let mut expected: Vec<u64> = (0..SPANS).filter(|&at| duration(at) <= 3_000).collect();
    expected.sort_by_key(|&at| duration(at));
    let mut expected = expected.into_iter();
    for batch in StreamReader::try_new(&reply.body[..], None).unwrap() {
        let batch = batch.unwrap();
        for (row, at) in (0..batch.num_rows()).zip(&mut expected) {
            let cell = |name: &str| array_value_to_string(&batch[name], row).unwrap();
            assert_eq!(cell("trace_id"), format!("{:032x}", at / 10 + 1));
            assert_eq!(cell(&format!("span.n{}", at % TEAMS)), at.to_string());
            assert_eq!(cell(&format!("span.url{}", at % TEAMS)), format!("/orders/{at}/items"));
        }
    }
    assert_eq!(expected.next(), None);
    assert!(spilled_bytes(&server) > 0.0);
    until_nothing_is_held(&server);
}

#[test]
fn many_groups_spill_and_are_counted_once() {
    let folder = tempfile::tempdir().unwrap();
    let server = spilling_to(folder.path());
    // Each group has two rows, far apart.
    let long = "lpad((value % 100000)::text, 100, 'x')";
    let dictionary = format!("arrow_cast({long}, 'Dictionary(Int32, Utf8)')");
    for keys in [dictionary, format!("{long}, value % 2, value % 4")] {
        let statement = format!(
            "SELECT count(*) AS groups, min(n) AS least, sum(total) AS total FROM \
             (SELECT count(*) AS n, sum(value) AS total FROM range(200000) GROUP BY {keys})"
        );
        let before = spilled_bytes(&server);
        let expected = json!({ "groups": 100_000, "least": 2, "total": 19_999_900_000_u64 });
        assert_eq!(rows(&server, &statement), [expected]);
        assert!(spilled_bytes(&server) > before, "{keys}");
    }
    until_nothing_is_held(&server);
}

#[test]
fn one_long_value_does_not_make_a_function_reserve_its_size_for_all_rows() {
    let server = start(json!({}));
    let text = "CASE WHEN value % 5000 = 4000 THEN repeat('x', 30000) ELSE value::text END";
    let statement = format!("SELECT sum(length(concat({text}, '/'))) AS n FROM range(20000)");
    let length = |at: usize| 1 + if at % 5000 == 4000 { 30000 } else { at.to_string().len() };
    assert_eq!(rows(&server, &statement), [json!({ "n": (0..20000).map(length).sum::<usize>() })]);
    until_nothing_is_held(&server);
}

#[test]
fn spill_files_have_no_name_and_are_gone_when_the_client_leaves() {
    let folder = tempfile::tempdir().unwrap();
    let server = spilling_to(folder.path());
    let download = paused(&server, &long_sort(150_000));
    assert!(server.client().metric("skein_engine_spill_bytes") > Some(0.0));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    drop(download);
    until_nothing_is_held(&server);
}

#[test]
fn a_statement_that_cannot_spill_is_refused_and_spans_are_still_stored() {
    let folder = tempfile::tempdir().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    for (settings, reason) in [
        (json!({ "spill_path": folder.path(), "max_spill_bytes": 100_000 }), "100000 bytes"),
        (json!({ "spill_path": file.path().join("spill") }), "spill_path is unusable"),
    ] {
        let server = start(settings);
        let reply = ask(&server, &long_sort(150_000), "csv");
        let text = reply.text();
        assert!(reply.status == 429 && text.starts_with("query memory limit exceeded"), "{text}");
        assert!(text.contains(reason) && !text.contains("datafusion"), "{text}");
        until_nothing_is_held(&server);
        let request = otlp::request("shop", vec![otlp::span([7; 16], 1, 0, "work", START, 1)]);
        wait(server.client().send(Transport::HttpProtobuf, Compression::None, TENANT, &request))
            .unwrap();
        assert_eq!(rows(&server, "SELECT name FROM spans ORDER BY 1"), [json!({ "name": "work" })]);
    }
}
