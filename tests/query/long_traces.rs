//! Traces that are written in many pieces: each interface returns them whole, in little memory.

use prost::Message;
use serde_json::{Value, json};
use skein_proto::otlp::{
    common::v1::any_value,
    trace::v1::{ResourceSpans, Span, Status, TracesData, span::Event},
};

use crate::support::{
    harness::{Compression, Reply, Server, Transport, wait},
    otlp,
};

const TENANT: &str = "shop";
const PAGE_CHARS: usize = 19_000;

fn start_unix_nano() -> u64 {
    (std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 600) * 1_000_000_000
}

fn send(server: &Server, service: &str, spans: Vec<Span>) -> Vec<ResourceSpans> {
    let request = otlp::request(service, spans);
    wait(server.client().send(Transport::HttpProtobuf, Compression::None, TENANT, &request))
        .unwrap();
    request.resource_spans
}

fn get(server: &Server, path: &str, params: &[(&str, &str)], accept: &str) -> Reply {
    let headers = [("X-Scope-OrgID", TENANT), ("Accept", accept)];
    let reply = wait(server.client().request("GET", path, params, &headers, Vec::new()));
    assert_eq!(reply.status, 200, "{path} as {accept}: {:.300}", reply.text());
    reply
}

fn call(server: &Server, tool: &str, arguments: Value) -> String {
    let params = json!({ "name": tool, "arguments": arguments });
    let message = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    let headers = [("X-Scope-OrgID", TENANT), ("Content-Type", "application/json")];
    let body = message.to_string().into_bytes();
    let reply = wait(server.client().request("POST", "/api/mcp", &[], &headers, body)).json();
    assert_ne!(reply["result"]["isError"], true, "{tool}: {reply}");
    reply["result"]["content"][0]["text"].as_str().unwrap().to_owned()
}

/// Returns a span whose keys, types, events and status differ from those of its neighbours, so that a
/// writer which keeps anything of one span for the next is noticed.
fn varied_span(trace: u128, id: u64, start: u64) -> Span {
    let mut span =
        otlp::span(trace.to_be_bytes(), id, id / 2, &format!("op-{}", id % 7), start + id, id);
    let attribute = |at: u64| {
        let value = match (id + at) % 4 {
            0 => any_value::Value::IntValue(id as i64),
            1 => any_value::Value::BoolValue(id.is_multiple_of(3)),
            _ => otlp::text(&"\"ä\" ".repeat((id * at % 50) as usize)),
        };
        otlp::attribute(&format!("key.{at}.{}", id % (1 + at * at * 20)), value)
    };
    span.attributes = (0..id % 6).map(attribute).collect();
    let event = |at: u64| Event {
        time_unix_nano: start + at,
        name: format!("event-{at}"),
        attributes: (at..2).map(attribute).collect(),
        dropped_attributes_count: at as u32,
    };
    span.events = (0..(id % 9).saturating_sub(5)).map(event).collect();
    span.trace_state = "a=b".repeat(usize::from(id.is_multiple_of(5)));
    let has_failed = id.is_multiple_of(11);
    span.status =
        Some(if has_failed { Status { code: 2, message: "no".into() } } else { Status::default() });
    span
}

#[test]
fn a_long_trace_and_its_neighbours_come_back_as_they_were_sent() {
    let server = Server::start(json!({}));
    let start = start_unix_nano();
    let mut sent: Vec<ResourceSpans> = Vec::new();
    for (part, service) in (1..).zip(["a", "b", "c"]) {
        let spans = (part..=2_400).step_by(3).map(|id| varied_span(1, id, start));
        sent.extend(send(&server, service, spans.collect()));
    }
    let short = (2..=40).flat_map(|trace| {
        (1..=1 + trace as u64 % 9).map(move |id| varied_span(trace, id, start + trace as u64))
    });
    send(&server, "short", short.collect());
    for state in ["live", "indexed"] {
        let found = wait(server.client().trace(TENANT, 1_u128.to_be_bytes())).unwrap();
        otlp::assert_same(state, &sent, &found);
        let text = get(&server, "/api/traces/1", &[], "application/otlp+json").body;
        assert!(text.len() > 1 << 19, "{state}: there are several pieces");
        let found = TracesData::decode(skein_ingest::receivers::json::to_protobuf(&text).unwrap());
        otlp::assert_same(state, &sent, &found.unwrap().resource_spans);

        // A search reads its traces together.
        let search = get(&server, "/jaeger/api/traces", &[("service", "short")], "*/*").json();
        let traces = search["data"].as_array().unwrap();
        assert_eq!(traces.len(), 39, "{state}");
        for trace in traces.iter().step_by(4) {
            let path = format!("/jaeger/api/traces/{}", trace["traceID"].as_str().unwrap());
            assert_eq!(get(&server, &path, &[], "*/*").json()["data"][0], *trace, "{state}");
        }
        let ids = [("traceID", "7"), ("traceID", "3"), ("traceID", "7")];
        let listed = get(&server, "/jaeger/api/traces", &ids, "*/*").json();
        let counts = [0, 1, 2].map(|at| listed["data"][at]["spans"].as_array().unwrap().len());
        assert_eq!(counts, [8, 4, 8], "{state}");
        server.client().run_indexing();
    }
}

/// Returns the spans of an agent that sends its whole conversation with each call, about 10 MB in all.
fn agent_run(has_key_per_message: bool) -> Vec<Span> {
    const CALLS: u64 = 100;
    let start = start_unix_nano();
    let message = |turn: u64| -> String {
        (0..125)
            .map(|word| {
                format!("{:015x} ", (turn * 125 + word).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 4)
            })
            .collect()
    };
    let messages: Vec<String> = (0..CALLS).map(message).collect();
    let call = |id: u64| {
        let mut span =
            otlp::span(1_u128.to_be_bytes(), id, u64::from(id > 1), "chat", start + id, id);
        let history = &messages[..id as usize];
        span.attributes = if has_key_per_message {
            let keyed = history.iter().enumerate().filter(|_| id > 1);
            keyed.map(|(at, it)| otlp::attribute(&format!("prompt.{at}"), otlp::text(it))).collect()
        } else {
            vec![otlp::attribute("messages", otlp::text(&history.concat()))]
        };
        span.status = Some(Status::default());
        span
    };
    (1..=CALLS).map(call).collect()
}

/// The run takes a third of the query memory, as one of 42 MB does in a process with 512 MiB.
fn check_agent_run(has_key_per_message: bool) {
    let server = Server::start(json!({
        "query_frontend": { "max_memory_bytes": 32 << 20, "mcp_server": { "enabled": true } },
    }));
    let mut sent: Vec<ResourceSpans> = Vec::new();
    for (at, spans) in agent_run(has_key_per_message).chunks(10).enumerate() {
        sent.extend(send(&server, "agent", spans.to_vec()));
        if at == 6 {
            server.client().flush();
        }
    }
    for state in ["split", "indexed"] {
        let found = wait(server.client().trace(TENANT, 1_u128.to_be_bytes())).unwrap();
        otlp::assert_same(state, &sent, &found);
        let jaeger = get(&server, "/jaeger/api/traces/1", &[], "*/*").text();
        assert_eq!(jaeger.matches("\"operationName\"").count(), 100, "{state}");
        let picture = call(&server, "explain-trace", json!({ "trace_id": "1" }));
        assert!(picture.contains("100 spans"), "{state}: {picture}");
        for arguments in
            [json!({ "trace_id": "1" }), json!({ "trace_id": "1", "offset": 1, "limit": 1 })]
        {
            let page = call(&server, "get-trace", arguments);
            let is_full = (PAGE_CHARS / 2..=PAGE_CHARS).contains(&page.chars().count());
            assert!(is_full && page.contains("of 100 spans"), "{state}: {page}");
        }
        server.client().run_indexing();
    }
}

#[test]
fn an_agent_run_with_its_history_in_one_value_opens_whole_in_small_memory() {
    check_agent_run(false);
}

#[test]
fn an_agent_run_with_a_key_per_message_opens_whole_in_small_memory() {
    check_agent_run(true);
}
