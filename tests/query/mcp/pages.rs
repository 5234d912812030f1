//! Every tool fits a model's context, and its pages add up to the whole response.

use serde_json::{Value, json};
use skein_proto::otlp::trace::v1::{Span, Status, span::Event};

use super::now_nanos;
use crate::support::{
    harness::{Compression, Server, Transport, plain_http, wait},
    otlp,
};

const CHARS_MAX: usize = 20_000;

/// Returns a server with these spans, which are spread over three services.
fn serving(spans: &[Span]) -> Server {
    let server = Server::start(json!({ "query_frontend": { "mcp_server": { "enabled": true } } }));
    for (service, spans) in ["a", "b", "c"].iter().zip(spans.chunks(spans.len().div_ceil(3))) {
        let request = otlp::request(service, spans.to_vec());
        wait(server.client().send(Transport::HttpProtobuf, Compression::None, "shop", &request))
            .unwrap();
    }
    server
}

/// Returns a span whose name and attributes are unique. Its duration grows with `id`.
fn span(trace: u128, id: u64) -> Span {
    let name = format!("item-{trace}-{id}-{}", "ä".repeat(120));
    let start = now_nanos() - 600_000_000_000;
    let span = otlp::span(trace.to_be_bytes(), id, u64::from(id > 1), &name, start, id * 1_000_000);
    Span { attributes: vec![otlp::attribute(&name, otlp::text("x"))], ..span }
}

fn call(server: &Server, tool: &str, arguments: &Value) -> String {
    let params = json!({ "name": tool, "arguments": arguments });
    let message = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    let headers = [("X-Scope-OrgID", "shop"), ("Content-Type", "application/json")];
    let body = message.to_string().into_bytes();
    let reply = wait(server.client().request("POST", "/api/mcp", &[], &headers, body)).json();
    assert_ne!(reply["result"]["isError"], true, "{tool}: {reply}");
    let text = reply["result"]["content"][0]["text"].as_str().unwrap().to_owned();
    assert!(text.chars().count() < CHARS_MAX || arguments["max_characters"] == 0, "{tool}");
    text
}

/// Calls a tool, and follows its advice until nothing is left out.
fn pages(server: &Server, tool: &str, mut arguments: Value) -> Vec<String> {
    let mut pages = vec![call(server, tool, &arguments)];
    while let Some((_, rest)) = pages[pages.len() - 1].split_once("pass offset=") {
        arguments["offset"] = rest.split([',', ']']).next().unwrap().into();
        pages.push(call(server, tool, &arguments));
    }
    pages
}

#[test]
fn the_pages_of_each_tool_have_every_item_once() {
    let small = (2..=40).flat_map(|trace| [span(trace, 1), span(trace, 2)]);
    let server = serving(&Vec::from_iter((1..=100).map(|id| span(1, id)).chain(small)));
    let by_name = "{ } | max_over_time(duration) by (name) with (exemplars=0)";
    let diff = json!({ "base_trace_id": "1", "compare_trace_id": "2", "format": "trace-patch-v0" });
    for (tool, mut arguments, marker) in [
        ("traceql-search", json!({ "query": "{ } | select(name)", "limit": 50 }), "traceID\":\""),
        ("traceql-metrics-instant", json!({ "query": by_name }), "item-"),
        ("traceql-metrics-range", json!({ "query": by_name }), "item-"),
        ("get-trace", json!({ "trace_id": "1" }), "item-"),
        ("traces-diff", diff, "item-"),
        ("get-attribute-names", json!({}), "item-"),
        ("get-attribute-values", json!({ "name": "name" }), "item-"),
    ] {
        let items = |texts: &[String]| {
            assert!(texts.iter().all(|text| serde_json::from_str::<Value>(text).is_ok()), "{tool}");
            let rests = texts.iter().flat_map(|text| text.split(marker).skip(1));
            let mut items =
                Vec::from_iter(rests.map(|it| it.split('"').next().unwrap().to_owned()));
            items.sort();
            items
        };
        let pages = pages(&server, tool, arguments.clone());
        arguments["max_characters"] = 0.into();
        let whole = items(&[call(&server, tool, &arguments)]);
        assert!(pages.len() > 1 && whole.len() >= 40, "{tool}: {pages:?}");
        assert_eq!(items(&pages), whole, "{tool}");
    }
    let highest = call(&server, "traceql-metrics-range", &json!({ "query": by_name, "limit": 1 }));
    assert!(highest.contains("item-1-100-") && highest.contains("1 of 178 series"), "{highest}");

    let reference = |size: usize| {
        pages(&server, "docs-config", json!({ "name": "config-reference", "max_characters": size }))
    };
    let parts = reference(5_000);
    let (last, first) = parts.split_last().unwrap();
    let joined: String = first.iter().map(|page| page.rsplit_once("\n[").unwrap().0).collect();
    assert_eq!(vec![joined + last], reference(0));
}

#[test]
fn the_first_page_of_a_trace_has_its_root_and_errors_however_large_they_are() {
    let mut spans = Vec::from_iter((1..=90).map(|id| span(1, id)));
    spans[0].events = vec![Event { name: "retry".into(), ..Event::default() }; 2_000];
    spans[4].status = Some(Status { code: 2, message: "trace ".repeat(10_000) });
    let server = serving(&spans);
    let first = call(&server, "get-trace", &json!({ "trace_id": "1" }));
    for part in ["item-1-1-", "item-1-5-", "item-1-90-", "of 90 spans", "are truncated"] {
        assert!(first.contains(part), "{part}: {first}");
    }
    let failed =
        json!({ "trace_id": "1", "filter-query": "{ status = error }", "max_characters": 0 });
    let failed = call(&server, "get-trace", &failed);
    assert!(failed.contains(&"trace ".repeat(10_000)) && !failed.contains("item-1-90-"));
}

#[test]
fn all_warnings_of_a_statement_follow_even_a_truncated_result() {
    let server = serving(&Vec::from_iter((1..=150).map(|id| span(1, id))));
    let query = "SELECT name, 1 / count(*) FROM spans WHERE parent_span_id = '' OR true GROUP BY 1";
    let url = format!("http://{}/api/sql", server.client().addresses.http);
    let request =
        async { plain_http().post(url).header("X-Scope-OrgID", "shop").body(query).send().await };
    let response = wait(request).unwrap();
    let expected = response.headers().get_all("x-skein-warning").iter().map(|it| it.as_bytes());
    let text = call(&server, "sql-query", &json!({ "query": query }));
    let found = text.lines().filter_map(|line| line.strip_prefix("warning: ")).map(str::as_bytes);
    assert!(
        text.contains("truncated after") && text.contains("warning: ") && found.eq(expected),
        "{text}"
    );
}

#[test]
fn a_series_that_exceeds_a_page_keeps_its_newest_samples() {
    let server = serving(&[span(1, 1)]);
    let arguments = json!({ "query": "{ } | count_over_time()", "step": "2s" });
    let page: Value =
        serde_json::from_str(&call(&server, "traceql-metrics-range", &arguments)).unwrap();
    let samples = page["series"][0]["samples"].as_array().unwrap();
    assert!(samples.iter().all(Value::is_object) && samples.iter().any(|it| it["value"] == 1.0));
    assert!(page["omitted"].as_str().unwrap().contains("longer step"), "{page}");
}
