//! A value that many spans share is stored once, but a response repeats it. Whatever the API, such
//! a response is complete or refused with the name of the limit, and the process stays within its
//! memory.

use std::time::{SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use serde_json::{Value, json};
use skein_proto::{
    otlp::trace::v1::Span,
    tempo::{SearchRequest, streaming_querier_client::StreamingQuerierClient},
};

use crate::support::{
    harness::{
        Client, Compression, Findings, Reply, Server, Transport, merge, nothing_is_cut, wait,
    },
    otlp::{self, attribute, text},
};

const LIMIT: u64 = 512 << 20;
const LIMIT_KEY: &str = "query_frontend.max_memory_bytes";
const LONG_BYTES: usize = 100_000;
const TRACES: u64 = 8_000;
const SECOND: u64 = 1_000_000_000;

fn now_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

fn server() -> Server {
    let mut settings = nothing_is_cut();
    let limits = json!({ "global": { "max_bytes_per_trace": 0 }, "read": { "max_bytes_per_tag_values_query": 0 } });
    let frontend = json!({ "mcp_server": { "enabled": true }, "stream_first_after": "1ms" });
    merge(
        &mut settings,
        json!({ "memory": { "limit_bytes": LIMIT }, "overrides": { "defaults": limits }, "query_frontend": frontend }),
    );
    Server::start(settings)
}

/// Returns a span of ten minutes ago with the attribute `n`.
fn span(trace: u64, id: u64) -> Span {
    let start = (now_seconds() - 600) * SECOND + trace;
    let span = otlp::span(u128::from(trace).to_be_bytes(), id, 0, "work", start, 1_000);
    Span { attributes: vec![attribute("n", text(&format!("{trace}.{id}")))], ..span }
}

/// Sends spans whose service, scope and resource attribute `x` are as given.
fn send(client: &Client, tenant: &str, [service, scope, x]: [&str; 3], spans: Vec<Span>) {
    let mut request = otlp::request(service, spans);
    let resource = &mut request.resource_spans[0];
    resource.resource.as_mut().unwrap().attributes.push(attribute("x", text(x)));
    resource.scope_spans[0].scope.as_mut().unwrap().name = scope.to_owned();
    wait(client.send(Transport::HttpProtobuf, Compression::None, tenant, &request)).unwrap();
}

fn one_span_each() -> Vec<Span> {
    (1..=TRACES).map(|trace| span(trace, 1)).collect()
}

/// Collects what is wrong with responses, and with the peak of the process after each.
struct Checks<'a> {
    server: &'a Server,
    findings: Findings,
}

impl<'a> Checks<'a> {
    fn of(server: &'a Server) -> Self {
        Self { server, findings: Findings::new() }
    }

    fn refused(&mut self, what: &str, is_refused: bool, text: &str) {
        self.findings
            .holds(what, is_refused && text.contains(LIMIT_KEY), || format!("{text:.300}"));
        self.within_limit(what);
    }

    fn refused_get(&mut self, tenant: &str, path: &str, params: &[(&str, &str)]) {
        let reply = wait(get(self.server.client(), tenant, path, params));
        self.refused(&format!("{path} {params:?}"), reply.status == 429, &reply.text());
    }

    fn within_limit(&mut self, what: &str) {
        let peak = self.server.peak_bytes();
        println!("peak of {} MiB after {what:.100}", peak >> 20);
        assert!(peak < LIMIT, "{what}: {} MiB", peak >> 20);
    }
}

/// Asks about the last hour.
async fn get(client: &Client, tenant: &str, path: &str, params: &[(&str, &str)]) -> Reply {
    let window = [("since", "1h")];
    let has_window = path.starts_with("/api/search") || path.starts_with("/api/metrics");
    let params = [params, if has_window { &window[..] } else { &[] }].concat();
    client.get(tenant, path, &params).await
}

async fn mcp(client: &Client, tenant: &str, tool: &str, arguments: Value) -> Value {
    let params = json!({ "name": tool, "arguments": arguments });
    let call = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    let headers = [("X-Scope-OrgID", tenant), ("Content-Type", "application/json")];
    let reply = client.request("POST", "/api/mcp", &[], &headers, call.to_string().into_bytes());
    reply.await.json()["result"].take()
}

/// Returns the traces of the last messages of a streamed search, or its error.
async fn streamed(client: &Client, query: &str, limit: u32) -> Result<usize, tonic::Status> {
    let url = format!("http://{}", client.addresses.grpc);
    let mut querier = StreamingQuerierClient::connect(url).await.unwrap();
    let end = now_seconds() as u32;
    let search =
        SearchRequest { query: query.into(), limit, start: end - 3600, end, ..Default::default() };
    let mut request = tonic::Request::new(search);
    request.metadata_mut().insert("x-scope-orgid", "shop".parse().unwrap());
    let mut messages = querier.search(request).await?.into_inner();
    let mut ids = std::collections::BTreeSet::new();
    while let Some(message) = messages.message().await? {
        ids.extend(message.traces.into_iter().map(|trace| trace.trace_id));
    }
    Ok(ids.len())
}

/// An eighth of the default search for prompts of 1 MiB, with an eighth of the query memory of [`LIMIT`].
#[test]
fn a_search_returns_twenty_prompts() {
    let mut settings = nothing_is_cut();
    merge(&mut settings, json!({ "query_frontend": { "max_memory_bytes": LIMIT / 4 / 8 } }));
    let server = Server::start(settings);
    let (client, query) = (server.client(), "{ span.prompt != nil }");
    let prompt = |trace: u64| format!("{trace:08}").repeat(16 << 10);
    let call = |trace| Span {
        attributes: vec![attribute("prompt", text(&prompt(trace)))],
        ..span(trace, 1)
    };
    send(client, "shop", ["shop", "lib", ""], (1..=20).map(call).collect());
    let reply = wait(get(client, "shop", "/api/search", &[("q", query)]));
    assert_eq!(reply.status, 200, "{:.300}", reply.text());
    let answer = reply.json();
    for (at, trace) in (1..=20).rev().enumerate() {
        let shown = &answer["traces"][at]["spanSets"][0]["spans"][0]["attributes"][0];
        assert!(shown["value"]["stringValue"] == prompt(trace), "trace {trace}");
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn searches_and_metrics_that_repeat_a_long_value() {
        let (server, long) = (server(), "x".repeat(LONG_BYTES));
        let (client, mut checks) = (server.client(), Checks::of(&server));
        send(client, "shop", ["shop", "lib", &long], one_span_each());
        send(client, "names", [&long, &long, ""], one_span_each());
        let all = ("limit", "8000");
        for is_flushed in [false, true] {
            if is_flushed {
                client.run_indexing();
            }
            for query in ["{ } | select(resource.x)", "{ resource.x != nil }", "{ } | select(.x)"] {
                checks.refused_get("shop", "/api/search", &[("q", query), all]);
            }
            checks.refused_get("names", "/api/search", &[("q", "{ }"), all]);
            let status = wait(streamed(client, "{ } | select(resource.x)", 8_000)).unwrap_err();
            checks.refused(
                "gRPC",
                status.code() == tonic::Code::ResourceExhausted,
                status.message(),
            );
        }
        checks.refused_get(
            "shop",
            "/api/search",
            &[("q", "{ } | by(resource.x)"), ("limit", "2000")],
        );
        for query in ["{ } | select(resource.service.name)", "{ } | select(instrumentation:name)"] {
            checks.refused_get("names", "/api/search", &[("q", query), all]);
        }
        let quantiles: Vec<String> = (1..=6_000).map(|at| format!("0.{at:04}")).collect();
        let by_both = "{ } | count_over_time() by (resource.x, span.n)";
        let by_quantile = format!(
            "{{ }} | quantile_over_time(duration, {}) by (resource.x)",
            quantiles.join(",")
        );
        for query in [by_both, &by_quantile] {
            checks.refused_get("shop", "/api/metrics/query", &[("q", query)]);
        }
        let result =
            wait(mcp(client, "shop", "traceql-metrics-instant", json!({ "query": by_both })));
        checks.refused("MCP", result["isError"] == true, &result.to_string());
        checks.refused_get("shop", "/jaeger/api/traces", &[("service", "shop"), ("limit", "8000")]);

        // What fits is complete.
        let reply = wait(get(
            client,
            "shop",
            "/api/search",
            &[("q", "{ } | select(resource.x)"), ("limit", "50")],
        ));
        assert_eq!(reply.text().matches(&long).count(), 2 * 50, "{:.300}", reply.text());
        assert_eq!(wait(streamed(client, "{ } | select(resource.x)", 50)).unwrap(), 50);
        let reply = wait(get(
            client,
            "shop",
            "/api/metrics/query",
            &[("q", "{ } | count_over_time() by (resource.x)")],
        ));
        assert_eq!(reply.json()["series"][0]["value"], TRACES, "{:.300}", reply.text());
        checks.within_limit("responses that fit");
        checks.findings.finish();
    }

    /// In Tempo's JSON, each `<` takes six bytes.
    #[test]
    fn many_requests_at_once_for_text_that_json_escapes() {
        let (server, markup) = (server(), "<".repeat(LONG_BYTES));
        let (client, mut checks) = (server.client(), Checks::of(&server));
        send(client, "shop", ["shop", "lib", &markup], one_span_each());
        let limits = ["10", "20", "8000"].repeat(6);
        let ask = |limit| async move {
            get(
                client,
                "shop",
                "/api/search",
                &[("q", "{ } | select(resource.x)"), ("limit", limit)],
            )
            .await
        };
        for (limit, reply) in limits.iter().zip(wait(join_all(limits.iter().copied().map(ask)))) {
            if reply.status == 200 {
                assert_eq!(reply.json()["traces"].as_array().unwrap().len().to_string(), *limit);
            } else {
                checks.refused(limit, reply.status == 429, &reply.text());
            }
        }
        checks.refused_get(
            "shop",
            "/api/search",
            &[("q", "{ } | select(resource.x)"), ("limit", "110")],
        );
        assert_eq!(wait(ask("5")).status, 200, "all memory is free again");
        checks.within_limit("many requests at once");
        checks.findings.finish();
    }

    #[test]
    fn one_trace_whose_spans_share_a_long_value() {
        let (server, long) = (server(), "x".repeat(LONG_BYTES));
        let (client, mut checks) = (server.client(), Checks::of(&server));
        send(client, "shop", [&long, &long, &long], (1..=TRACES).map(|id| span(1, id)).collect());
        for query in ["{ } | select(resource.x)", "{ } | select(resource.service.name)"] {
            checks.refused_get("shop", "/api/search", &[("q", query), ("spss", "8000")]);
        }
        // In Jaeger's format, each span has the name of its scope.
        checks.refused_get("shop", "/jaeger/api/traces/1", &[]);
        // These have the value once, or not at all.
        let query = [("q", "{ } | max(resource.service.name) > 0")];
        assert_eq!(wait(get(client, "shop", "/api/search", &query)).status, 200);
        for path in ["/api/traces/1", "/api/v2/traces/1", "/api/v2/search/tag/resource.x/values"] {
            let reply = wait(get(client, "shop", path, &[]));
            assert!(
                reply.status == 200 && reply.text().contains(&long),
                "{path}: {:.300}",
                reply.text()
            );
        }
        for tool in ["get-trace", "explain-trace"] {
            let result = wait(mcp(client, "shop", tool, json!({ "trace_id": "1" })));
            assert_ne!(result["isError"], true, "{tool}: {:.300}", result.to_string());
            checks.within_limit(tool);
        }
        checks.findings.finish();
    }
}
