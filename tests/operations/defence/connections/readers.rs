//! Clients that ask for much and read nothing.

use prost::Message;
use reqwest::Response;
use serde_json::{Value, json};
use skein_proto::tempo::SearchRequest;
use tonic::Code;

use super::calls::{FLIGHT, begin, broken_off, call, endless, field, framed, status, tail_message};
use crate::{
    operations::access::clients,
    support::{
        harness::{Compression, PATIENCE, Server, Transport, until, wait},
        otlp,
    },
};

/// More rows than the buffers of any connection hold.
const ROWS: &str = "SELECT value, repeat('x', 200) FROM range(50000000)";
const RUNNING: &str = "skein_frontend_queries_running";
const RESERVED: &str = "skein_engine_memory_reserved_bytes";

fn paused(
    server: &Server,
    client: &reqwest::Client,
    path: &str,
    params: &[(&str, &str)],
) -> Response {
    let url = format!("http://{}{path}", server.client().addresses.http);
    begin(client.get(url).query(params), "loud")
}

fn paused_flight(server: &Server) -> Response {
    let ticket = framed(&field(1, json!({ "sql": ROWS }).to_string().as_bytes()));
    begin(call(server.client().addresses.grpc, &format!("{FLIGHT}/DoGet"), ticket), "loud")
}

fn until_zero(server: &Server, metric: &str) {
    until(metric, PATIENCE, || server.client().metric(metric) == Some(0.0));
}

fn select_one(server: &Server, tenant: &str) {
    let reply = wait(server.client().get(tenant, "/api/sql", &[("query", "SELECT 1")]));
    assert_eq!(reply.status, 200, "{}", reply.text());
}

const LARGE_SEARCH: &str = "{ } | select(span.text)";
const LARGE_SPANS: u64 = 100;
const TEXT_BYTES: usize = 120_000;

/// Starts a server with one trace of 12 MB, whose id is 1.
fn with_large_trace(settings: Value) -> Server {
    let server = Server::start(settings);
    let start = (std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 10) * 1_000_000_000;
    let spans = (1..=LARGE_SPANS).map(|id| {
        let mut span = otlp::span(1u128.to_be_bytes(), id, id - 1, "a", start, 1);
        span.attributes
            .push(otlp::attribute("text", otlp::text(&format!("{id:04}").repeat(TEXT_BYTES / 4))));
        span
    });
    let request = otlp::request("shop", spans.collect());
    wait(server.client().send(Transport::HttpProtobuf, Compression::None, "loud", &request))
        .unwrap();
    server
}

/// Asks for the large trace on each interface. Calls `begun` with the name and the unread answer.
fn large_answers(server: &Server, mut begun: impl FnMut(&str, Response)) {
    // The receive buffer of a reused connection can grow until it holds a whole answer.
    let http1 = || clients(None).0;
    let (http2, to) = (clients(None).1, server.client().addresses.http);
    begun("trace", paused(server, &http1(), "/api/traces/1", &[]));
    begun("trace over HTTP/2", paused(server, &http2, "/api/v2/traces/1", &[]));
    begun(
        "search",
        paused(server, &http1(), "/api/search", &[("q", LARGE_SEARCH), ("spss", "100")]),
    );
    let series = [("q", "{ } | rate() by (span.text)"), ("since", "15m"), ("exemplars", "1")];
    begun("series", paused(server, &http1(), "/api/metrics/query_range", &series));
    let search =
        SearchRequest { query: LARGE_SEARCH.into(), spans_per_span_set: 100, ..Default::default() };
    begun(
        "gRPC",
        begin(
            call(to, "/tempopb.StreamingQuerier/Search", framed(&search.encode_to_vec())),
            "loud",
        ),
    );
    let tool =
        json!({ "name": "get-trace", "arguments": { "trace_id": "1", "max_characters": 0 } });
    let tool = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": tool });
    let mcp =
        http1().post(format!("http://{to}/api/mcp")).header("Content-Type", "application/json");
    begun("MCP", begin(mcp.body(tool.to_string()), "loud"));
}

fn with_write_timeout(limit: &str) -> Value {
    json!({
        "server": { "http_server_write_timeout": limit, "grpc_server_max_send_msg_size": 64 << 20 },
        "query_frontend": { "mcp_server": { "enabled": true }, "stream_first_after": "1h", "max_memory_bytes": 1 << 30 },
    })
}

#[test]
fn an_unread_answer_counts_in_the_memory_of_queries() {
    let server = with_large_trace(with_write_timeout("1h"));
    large_answers(&server, |name, mut answer| {
        // Headers can arrive before the body is encoded. The encoded body must count too.
        let first = wait(answer.chunk()).unwrap().unwrap();
        let reserved = server.client().metric(RESERVED).unwrap() as usize;
        assert!(reserved >= LARGE_SPANS as usize * TEXT_BYTES, "{name}: {reserved}");
        let bytes = first.len() + wait(answer.bytes()).unwrap().len();
        println!("{name}: {reserved} bytes reserved for {bytes}");
        until_zero(&server, RESERVED);
    });
}

#[test]
fn answers_and_tails_end_if_nobody_reads_them() {
    let server = with_large_trace(with_write_timeout("1s"));
    let mut unread = Vec::new();
    large_answers(&server, |_, answer| unread.push(answer));
    let (_, http2) = clients(None);
    let mut quiet_tail = paused(&server, &http2, "/api/tail", &[("q", "{ name = `none` }")]);
    unread.push(paused(
        &server,
        &http2,
        "/api/tail",
        &[("columns", "span.text"), ("lookback", "15m")],
    ));
    let tail = tail_message(r#"{"tail": "{ }", "columns": ["span.text"], "lookback": "15m"}"#);
    unread.push(begin(
        call(server.client().addresses.grpc, &format!("{FLIGHT}/DoExchange"), endless(tail)),
        "loud",
    ));
    until("the end of all answers", PATIENCE, || {
        server.log().matches("aborted a response").count() == unread.len()
    });
    until("only the quiet tail", PATIENCE, || {
        server.client().metric("skein_frontend_tails_open") == Some(1.0)
    });
    assert!(wait(quiet_tail.chunk()).unwrap().is_some());
    drop(quiet_tail);
    until_zero(&server, RESERVED);
    for answer in unread {
        broken_off(answer);
    }
}

/// Returns the CPU time of the server's threads with this name, in ticks.
fn ticks(server: &Server, name: &str) -> Result<u64, String> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.pid()));
    let of_thread = |thread: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
        stat.split_once(&format!("({name})"))?.1.split_whitespace().nth(11)?.parse::<u64>().ok()
    };
    Ok(threads.map_err(|error| error.to_string())?.flatten().filter_map(of_thread).sum())
}

#[test]
fn patterns_are_not_compiled_on_the_threads_that_acknowledge_spans() {
    let server = Server::start(json!({}));
    let before = ticks(&server, "skein-io").unwrap();
    let (client, (_, http2)) = (server.client(), clients(None));
    let mut queries = (0..).map(|number| format!(r"{{ name =~ `\pL{{60}}{number}` }}"));
    until("a second of work", PATIENCE, || {
        for (path, stage) in
            [("search", ""), ("traceql", ""), ("v2/traces/1", ""), ("metrics/query", "| rate()")]
        {
            wait(client.get(
                "a",
                &format!("/api/{path}"),
                &[("q", &(queries.next().unwrap() + stage))],
            ));
        }
        let search = SearchRequest { query: queries.next().unwrap(), ..Default::default() };
        let call =
            http2.post(format!("http://{}/tempopb.StreamingQuerier/Search", client.addresses.grpc));
        status(begin(
            call.header("Content-Type", "application/grpc").body(framed(&search.encode_to_vec())),
            "a",
        ));
        ticks(&server, "skein-api").unwrap() >= 100
    });
    let spent = ticks(&server, "skein-io").unwrap().saturating_sub(before);
    println!("{spent} ticks of the network for 100 of the API");
    assert!(spent <= 15, "{spent}");
}

#[test]
fn statements_are_not_planned_on_the_threads_that_acknowledge_spans() {
    let server = Server::start(json!({}));
    let before = ticks(&server, "skein-io").unwrap();
    let statement = format!("SELECT {} FROM spans", ["name"; 50].join(" || "));
    until("a second of planning", PATIENCE, || {
        let reply = wait(server.client().get("a", "/api/sql", &[("query", &statement)]));
        assert_eq!(reply.status, 200, "{}", reply.text());
        ticks(&server, "skein-query").unwrap() >= 100
    });
    let spent = ticks(&server, "skein-io").unwrap().saturating_sub(before);
    assert!(spent <= 15, "{spent} ticks of the network for 100 of planning");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn the_time_limit_of_a_statement_holds_while_its_reader_pauses() {
        let server = Server::start(
            json!({ "server": { "http_server_write_timeout": "10s" }, "overrides": { "defaults": { "read": { "max_sql_duration": "4s" } } } }),
        );
        let (http1, http2) = clients(None);
        let [first, second] =
            [&http1, &http2].map(|client| paused(&server, client, "/api/sql", &[("query", ROWS)]));
        let flight = paused_flight(&server);
        until_zero(&server, RUNNING);
        let ended = status(flight);
        assert!(
            ended.code() == Code::ResourceExhausted && ended.message().contains("max_sql_duration"),
            "{ended}"
        );
        until_zero(&server, RESERVED);
        broken_off(first);
        broken_off(second);

        let server = Server::start(json!({ "query_frontend": { "api_timeout": "2s" } }));
        let flight = paused_flight(&server);
        until_zero(&server, RUNNING);
        assert!(status(flight).message().contains("api_timeout"));
    }

    #[test]
    fn paused_readers_leave_turns_for_others_and_lose_theirs_to_waiting_queries() {
        let server = Server::start(json!({}));
        let (http1, _) = clients(None);
        let _paused: Vec<Response> =
            (0..18).map(|_| paused(&server, &http1, "/api/sql", &[("query", ROWS)])).collect();
        select_one(&server, "quiet");
        assert_eq!(server.client().metric(RUNNING), Some(18.0), "nobody has waited");
        select_one(&server, "loud");
        assert!(server.client().metric(RUNNING) < Some(18.0));
    }

    #[test]
    fn a_single_tenant_has_all_turns_and_gets_them_back_from_paused_readers() {
        let server = Server::start(
            json!({ "multitenancy_enabled": false, "query_frontend": { "max_concurrent_queries": 2 } }),
        );
        let _paused = [paused_flight(&server), paused_flight(&server)];
        assert_eq!(server.client().metric(RUNNING), Some(2.0));
        select_one(&server, "");
    }
}
