//! Answers that join tenants, order by duration, or meet missing times and texts. One process and a
//! cluster must give them alike, from live spans and from blocks.

use futures::TryStreamExt;
use skein_proto::{
    otlp::trace::v1::{Span, span::Event},
    tempo::{
        QueryInstantRequest, SearchRequest, SearchTagValuesRequest,
        streaming_querier_client::StreamingQuerierClient,
    },
};
use tonic::{Response, Status, Streaming, transport::Channel};

use super::*;
use crate::{
    support::fleet::Fleet,
    support::harness::{self, PATIENCE, until},
};

const MILLI: u64 = 1_000_000;
const LONGEST: &str = r#"{ } with (order="duration")"#;

fn settings() -> Value {
    json!({
        "multitenancy_enabled": true,
        "query_frontend": { "stream_first_after": "0s", "stream_interval": "0s" },
        "compactor": { "compaction": { "compaction_cycle": "24h" } },
    })
}

fn span(trace: u128, id: u64, parent: u64, start: u64, nanos: u64) -> Span {
    otlp::span(trace.to_be_bytes(), id, parent, "work", start, nanos)
}

fn send(client: &Client, tenant: &str, spans: Vec<Span>) {
    let request = otlp::request("shop", spans);
    // A distributor refuses spans until gossip has told it of the ingesters.
    until("the spans to be stored", PATIENCE, || {
        let sent = wait(client.send(Transport::HttpProtobuf, Compression::None, tenant, &request));
        sent.map_err(|refused| assert!(refused.retryable, "{refused:?}")).is_ok()
    });
}

/// Trace 1 has a root of 50 ms and two children without a start. The second is from Zipkin, so its
/// end is its duration.
fn without_starts() -> Vec<Span> {
    let event = Event { time_unix_nano: START + MILLI, name: "retry".into(), ..Event::default() };
    vec![
        span(1, 1, 0, START, 50 * MILLI),
        Span { events: vec![event], ..span(1, 2, 1, 0, START + 70 * MILLI) },
        span(1, 3, 1, 0, 5 * MILLI),
    ]
}

/// Sends all spans to `writer` and asks `reader`, before and after `flush`.
fn check_all(writer: &Client, reader: &Client, flush: impl Fn()) {
    let root = |(trace, nanos): (u128, u64)| span(trace, 1, 0, START + trace as u64 * MILLI, nanos);
    // Traces 3, f and 10 are equally long in milliseconds. Trace 3 is shorter by a nanosecond.
    let a = [(1, 900 * MILLI + 1), (3, 30 * MILLI + 1), (0x10, 30 * MILLI + 2)].map(root);
    let b = [(0xf, 30 * MILLI + 2), (0x20, 10 * MILLI - 6)].map(root);
    send(writer, "a", a.to_vec());
    send(writer, "b", b.to_vec());
    send(writer, "both", [&a[..], &b[..]].concat());
    send(writer, "starts", without_starts());
    let noted = |span: Span, note| Span { attributes: vec![attribute("note", text(note))], ..span };
    let orphan = span(2, 2, 1, START, MILLI);
    send(writer, "empty", vec![noted(root((1, MILLI)), "x"), noted(orphan, "")]);
    let check = || {
        check_metrics_of_tenants(reader);
        check_longest_traces(reader);
        check_missing_starts(reader);
        check_empty_texts(reader);
    };
    check();
    flush();
    check();
}

#[track_caller]
fn get(client: &Client, tenant: &str, path: &str, params: &[(&str, &str)]) -> Value {
    let reply = wait(client.get(tenant, path, params));
    assert_eq!(reply.status, 200, "{path} {params:?}: {}", reply.text());
    reply.json()
}

/// Returns the ids of the traces that a search in the window finds.
fn ids(client: &Client, tenant: &str, params: &[(&str, &str)]) -> Vec<Value> {
    let answer = get(client, tenant, "/api/search", &with_window(params));
    answer["traces"].as_array().unwrap().iter().map(|trace| trace["traceID"].clone()).collect()
}

/// Returns all messages of a call of the streaming API.
fn streamed<Q, A>(
    client: &Client,
    tenant: &str,
    message: Q,
    call: impl AsyncFnOnce(
        StreamingQuerierClient<Channel>,
        tonic::Request<Q>,
    ) -> Result<Response<Streaming<A>>, Status>,
) -> Vec<A> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("x-scope-orgid", tenant.parse().unwrap());
    wait(async {
        let url = format!("http://{}", client.addresses.grpc);
        let querier = StreamingQuerierClient::connect(url).await.unwrap();
        call(querier, request).await.unwrap().into_inner().try_collect().await.unwrap()
    })
}

fn check_metrics_of_tenants(client: &Client) {
    for query in [
        "{ } | rate() by (name)",
        "{ } | min_over_time(duration)",
        "{ } | quantile_over_time(duration, .5, .9)",
        "{ } | quantile_over_time(duration, .5) with (exact=true)",
        "{ } | histogram_over_time(duration)",
        "{ } | count_over_time() by (duration) | topk(1)",
        "({ duration > 20ms } | rate()) / ({ } | rate())",
        "{ } | compare({ duration > 20ms })",
    ] {
        let params = with_window(&[("q", query), ("step", "500s")]);
        let series =
            |tenant| get(client, tenant, "/api/metrics/query_range", &params)["series"].take();
        let expected = series("both");
        assert!(expected[0].is_object(), "{query}");
        assert_eq!(series("a|b|a|none-1|none-2|none-3"), expected, "{query}");
    }
    let query = "{ } | avg_over_time(duration)".to_owned();
    let request = QueryInstantRequest { query, start: START, end: START + 1_000 * MILLI };
    let mut parts = streamed(client, "a|b", request, async |mut querier, request| {
        querier.metrics_query_instant(request).await
    });
    // The average of the two tenants' averages would be 0.17.
    let average = parts.pop().unwrap().series[0].value;
    assert!((average - 0.2).abs() < 1e-9, "{average}");
    assert!(parts.iter().all(|part| part.series.is_empty()), "{parts:?}");
}

fn check_longest_traces(client: &Client) {
    for tenant in ["both", "a|b"] {
        assert_eq!(ids(client, tenant, &[("q", LONGEST)]), ["1", "f", "10", "3", "20"]);
        assert_eq!(ids(client, tenant, &[("q", LONGEST), ("limit", "2")]), ["1", "f"]);
        let short = [("q", LONGEST), ("limit", "1"), ("maxDuration", "100ms")];
        assert_eq!(ids(client, tenant, &short), ["f"]);
        let newest = [("q", r#"{ } with (order="start")"#), ("limit", "2")];
        assert_eq!(ids(client, tenant, &newest), ["20", "10"]);

        let (start, end) = (START_SECONDS as u32, START_SECONDS as u32 + 10);
        let request =
            SearchRequest { query: LONGEST.into(), limit: 3, start, end, ..Default::default() };
        let mut parts = streamed(client, tenant, request, async |mut querier, request| {
            querier.search(request).await
        });
        let found: Vec<_> =
            parts.pop().unwrap().traces.into_iter().map(|trace| trace.trace_id).collect();
        assert_eq!(found, ["1", "f", "10"]);
        assert!(parts.iter().all(|part| part.traces.is_empty()), "{parts:?}");
    }
    let reply = wait(client.get("a", "/api/search", &[("q", r#"{ } with (order="slow")"#)]));
    assert!(
        reply.status == 400 && reply.text().contains(r#"order="duration""#),
        "{}",
        reply.text()
    );
}

fn check_missing_starts(client: &Client) {
    let found = get(client, "starts", "/api/search", &with_window(&[("q", "{ }")]));
    assert_eq!(found["traces"][0]["startTimeUnixNano"], START.to_string());
    assert_eq!(found["traces"][0]["durationMs"], 50);
    let earlier = [("q", "{ }"), ("start", "1600000000"), ("end", "1600001000")];
    assert_eq!(get(client, "starts", "/api/search", &earlier)["traces"], json!([]));
    for query in ["{ duration > 50ms }", "{ duration < 50ms }", "{ event:timeSinceStart > 1s }"] {
        assert!(ids(client, "starts", &[("q", query)]).is_empty(), "{query}");
    }
    for (value, table, expected) in [
        ("count(*)", "spans WHERE start_time IS NULL", 2),
        ("min(start_time)", "spans", START),
        ("sum(duration_nanos)", "spans", 50 * MILLI),
        ("sum(self_time_nanos)", "spans", 50 * MILLI),
        ("sum(critical_path_nanos)", "span_tree('1')", 50 * MILLI),
        ("duration_nanos", "traces", 50 * MILLI),
        ("first_seen", "services", START),
        ("time", "events WHERE since_start_nanos IS NULL", START + MILLI),
    ] {
        let statement = format!("SELECT CAST({value} AS BIGINT) AS n FROM {table}");
        let rows = get(client, "starts", "/api/sql", &[("query", &statement)]);
        assert_eq!(rows, json!([{ "n": expected }]), "{statement}");
    }
    let sent = otlp::request("shop", without_starts()).resource_spans;
    let returned = wait(client.trace("starts", 1_u128.to_be_bytes())).unwrap();
    otlp::assert_same("spans without a start", &sent, &returned);
}

fn check_empty_texts(client: &Client) {
    for (tag, value) in [("rootServiceName", "shop"), ("rootName", "work"), ("span.note", "x")] {
        let path = format!("/api/v2/search/tag/{tag}/values");
        let answer = get(client, "empty", &path, &with_window(&[("limit", "1")]));
        assert_eq!(answer["tagValues"], json!([{ "type": "string", "value": value }]), "{tag}");

        let (start, end) = (START_SECONDS as u32, START_SECONDS as u32 + 10);
        let request =
            SearchTagValuesRequest { tag_name: tag.into(), start, end, ..Default::default() };
        let parts = streamed(client, "empty", request, async |mut querier, request| {
            querier.search_tag_values_v2(request).await
        });
        assert!(
            parts.iter().flat_map(|part| &part.tag_values).all(|found| found.value == value),
            "{parts:?}"
        );
    }
    assert_eq!(
        get(client, "empty", "/api/search/tag/note/values", &WINDOW)["tagValues"],
        json!(["x"])
    );
    let scopes = get(client, "empty", "/api/v2/search/tag/instrumentation:name/values", &WINDOW);
    let mut scopes = scopes["tagValues"].as_array().into_iter().flatten();
    assert!(scopes.all(|entry| entry["value"].is_string()));
}

#[test]
fn one_process_gives_the_answers() {
    let server = Server::start(settings());
    check_all(server.client(), server.client(), || server.client().flush());
}

#[test]
fn a_search_for_the_longest_traces_skips_blocks_with_short_ones() {
    let server = Server::start(settings());
    let client = server.client();
    // The oldest block has the longest trace.
    for block in 1..=10_u64 {
        let spans = vec![span(block.into(), 1, 0, START + block * MILLI, (100 - block) * MILLI)];
        send(client, TENANT, spans);
        client.flush();
    }
    let answer =
        get(client, TENANT, "/api/search", &with_window(&[("q", LONGEST), ("limit", "1")]));
    assert_eq!(answer["traces"][0]["traceID"], "1");
    assert_eq!(answer["metrics"]["inspectedTraces"], 1, "{answer}");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn a_cluster_gives_the_answers() {
        let dir = tempfile::TempDir::new().unwrap();
        let mut settings = settings();
        let local = json!({ "backend": "local", "local": { "path": dir.path().join("blocks") } });
        settings["storage"] = json!({ "trace": local });
        settings["cluster"] = json!({ "timer_speedup": harness::TIMER_SPEEDUP });
        let mut fleet = Fleet::new(dir.path(), settings);
        for (number, target) in ["write", "write", "read"].into_iter().enumerate() {
            fleet.add(target, format!("{target}-{number}"));
        }
        until("the processes", PATIENCE, || fleet.is_ready());
        let writers = fleet.clients("write");
        check_all(&writers[0], &fleet.clients("read")[0], || {
            writers.iter().for_each(Client::flush)
        });
    }
}
