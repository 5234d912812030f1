//! Keys, tenants and limits, and the cost of large windows and answers.

use serde_json::json;
use skein_proto::otlp::trace::v1::Span;

use super::{
    SECOND, START, TENANT, ask, assert_error, get, id, ids, now, own_port, refused, send,
    send_order, start,
};
use crate::{
    operations::{
        access::{Ask, Keys, OWN, PATHS, clients},
        tls::Authority,
    },
    support::{
        harness::{PATIENCE, until, wait},
        otlp,
    },
};

const HOUR: u64 = 3600 * SECOND;
const WARNING: &str = "x-skein-warning";
const DAY: &str = "query.startTimeMin=2023-11-14T00:00:00Z&query.startTimeMax=2023-11-15T00:00:00Z";

/// Returns a request for each route that reads spans. Each finds an order of trace 1 at [`START`].
fn requests() -> Vec<String> {
    let paths = [
        "services",
        "services/bank/operations",
        "operations?service=bank",
        "traces?start=1700000000000000&end=1700000001000000",
        "traces?traceID=1",
        "traces/1",
        "dependencies?endTs=1700000060000",
        "v3/services",
        "v3/operations?service=bank",
        "v3/traces/1",
        "v3/dependencies?startTime=2023-11-14T00:00:00Z&endTime=2023-11-15T00:00:00Z",
    ];
    let searches = ["v3/traces", "v3/trace-summaries"].map(|path| format!("{path}?{DAY}"));
    paths.map(str::to_owned).into_iter().chain(searches).collect()
}

#[test]
fn each_route_sees_only_its_tenants_on_both_ports() {
    let server = start(json!({
        "http_api_prefix": "/tempo",
        "query_frontend": { "url_deny_list": ["/jaeger/.*forbidden"] },
    }));
    send_order(&server, TENANT, 1, START, false);
    let client = server.client();
    for (to, prefix) in [(client.addresses.http, "/tempo/jaeger"), (own_port(&server), "")] {
        let ask = |tenants: &[(&str, &str)], path: &str| {
            let path = format!("{prefix}/api/{path}");
            wait(client.try_request(to, "GET", &path, &[], tenants, Vec::new())).unwrap()
        };
        for path in requests() {
            let [own, other, both] =
                [TENANT, "other", "other|shop"].map(|it| ask(&[("X-Scope-OrgID", it)], &path));
            let has_spans = |text: String| text.contains("bank") || text.contains("book");
            assert!(own.status == 200 && has_spans(own.text()), "{path}: {}", own.text());
            assert!(matches!(other.status, 200 | 404) && !has_spans(other.text()), "{path}");
            assert_eq!(own.json(), both.json(), "{path}");
            assert_error(&path, &ask(&[], &path), 401, "no org id");
        }
        let denied = ask(&[("X-Scope-OrgID", TENANT)], "traces?service=forbidden");
        assert_error("traces", &denied, 400, "destabilizes");
    }
    for path in ["/", "/api/search", "/metrics", "/flush", "/../api/search"] {
        let reply = wait(client.try_request(own_port(&server), "GET", path, &[], &[], Vec::new()));
        assert_error(path, &reply.unwrap(), 404, "only Jaeger's query API");
    }
}

#[test]
fn the_own_port_has_the_keys_and_the_certificate_of_the_http_port() {
    let (keys, authority, folder) = (Keys::new(), Authority::new(), tempfile::tempdir().unwrap());
    authority.write(folder.path());
    let file = |name: &str| folder.path().join(name);
    let tls = json!({ "cert_file": file("server.crt"), "key_file": file("server.key") });
    let server = start(
        json!({ "access": { "key_file": keys.file() }, "server": { "http_tls_config": tls } }),
    );
    let (http, grpc) = clients(Some(&authority.certificate()));
    let ask = Ask { http: &http, grpc: &grpc, to: format!("https://{}", own_port(&server)) };
    let paths =
        PATHS.iter().filter_map(|(_, path, needs)| Some((path.strip_prefix("/jaeger")?, *needs)));
    assert_eq!(paths.clone().count(), 16);
    let wrong: Vec<String> =
        paths.flat_map(|(path, needs)| ask.check(&keys, path, needs)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(ask.status("/api/services", keys.of(OWN, "read"), "", Vec::new()), 200);
    assert_eq!(ask.status("/api/search", keys.of(OWN, "read"), OWN, Vec::new()), 403);
    let plain = Ask { to: format!("http://{}", own_port(&server)), ..ask };
    assert_eq!(plain.status("/api/services", keys.of(OWN, "read"), OWN, Vec::new()), 400);
}

#[test]
fn limits_hold_and_cut_nothing_in_silence() {
    let server = start(json!({
        "query_frontend": {
            "max_query_expression_size_bytes": 10_000,
            "search": { "max_result_limit": 3, "default_result_limit": 3, "max_duration": "12h" },
        },
        "overrides": { "defaults": {
            "global": { "max_bytes_per_trace": 1000 },
            "read": { "max_bytes_per_tag_values_query": 6 },
        } },
    }));
    let now = now();
    for (trace, hours) in [(1, 1), (2, 2), (3, 3), (4, 4), (5, 13)] {
        send_order(&server, TENANT, trace, now - hours * HOUR, trace == 5);
    }
    // Defaults shrink to the limits, but a request for more is refused.
    assert_eq!(ids(&get(&server, "traces")), [1, 2, 3]);
    assert_eq!(get(&server, "traces?tag=error:true")["data"], json!([]));
    assert_eq!(get(&server, "dependencies")["data"][0]["callCount"], 4);
    refused(&server, "traces?limit=4", 400, "more than 3 traces match");
    let recent = format!("traces?limit=999999&start={}", (now - 5 * HOUR / 2) / 1000);
    assert_eq!(ids(&get(&server, &recent)), [1, 2]);
    refused(&server, "traces?limit=0", 400, "more than 3 traces match");
    refused(&server, "traces?start=1", 400, "exceeds 12h");
    refused(&server, "dependencies?lookback=86400000", 400, "exceeds 12h");
    refused(&server, &format!("v3/traces?{DAY}"), 400, "exceeds 12h");
    let hour = DAY.replace("15T00", "14T01");
    let none = get(&server, &format!("v3/trace-summaries?{hour}&query.searchDepth=4"));
    assert_eq!(none["summaries"], json!([]));
    assert_eq!(get(&server, "v3/capabilities")["search"]["withoutServiceName"], true);
    refused(&server, &format!("v3/spans?{hour}"), 400, "span search is not supported");
    refused(&server, &format!("traces?operation={}", "a".repeat(10_000)), 400, "maximum size");
    let tags = |count| (0..count).map(|at| format!("&tag=a{at}:1")).collect::<String>();
    assert_eq!(get(&server, &format!("traces?{}", tags(50)))["data"], json!([]));
    refused(&server, &format!("traces?{}", tags(51)), 400, "at most 50 tags");
    refused(&server, &format!("traces?{}", "traceID=1&".repeat(1001)), 400, "at most 1000");

    for (path, first) in [("services", "bank"), ("v3/operations?service=bank", "book")] {
        let reply = ask(&server, TENANT, path);
        let text = reply.text();
        assert!(text.contains(first) && !text.contains("shop") && !text.contains("pay"), "{text}");
        assert!(reply.header(WARNING).contains("max_bytes_per_tag_values_query"), "{path}");
    }

    let spans = (1..=100).map(|span| otlp::span(id(6), span, 0, "step", START, 5)).collect();
    send(&server, TENANT, &otlp::request("large", spans));
    let spans = get(&server, "traces/6")["data"][0]["spans"].take();
    let shown = spans.as_array().unwrap().len();
    let warning =
        format!("trace 6 exceeds max_bytes_per_trace of 1000: only {shown} of 100 spans are shown");
    assert!(shown < 30, "{shown}");
    assert_eq!(spans[0]["warnings"], json!([warning]));
    assert!(get(&server, "v3/traces/6").to_string().contains(&warning));
    let huge = otlp::span(id(7), 1, 0, &"a".repeat(2000), START, 5);
    send(&server, TENANT, &otlp::request("large", vec![huge]));
    refused(&server, "traces/7", 422, "max_bytes_per_trace");
}

#[test]
fn each_route_waits_in_the_queue_and_obeys_the_time_limit() {
    let server =
        start(json!({ "query_frontend": { "max_concurrent_queries": 1, "api_timeout": "100ms" } }));
    send_order(&server, TENANT, 1, START, false);
    // A statement keeps its turn while its client has not read all rows.
    let (http, _) = clients(None);
    let url = format!("http://{}/api/sql", server.client().addresses.http);
    let endless = [("query", "SELECT * FROM generate_series(1, 100000000000)")];
    let mut unread = None;
    until("a statement to begin in time", PATIENCE, || {
        let request = http.get(&url).query(&endless).header("X-Scope-OrgID", TENANT);
        unread =
            Some(wait(async { request.send().await }).unwrap()).filter(|it| it.status() == 200);
        unread.is_some()
    });
    for path in requests() {
        refused(&server, &path, 503, "timeout");
    }
    drop(unread);
}

#[test]
fn an_answer_that_does_not_fit_into_memory_is_refused() {
    let server = start(json!({ "query_frontend": { "max_memory_bytes": 16 << 20 } }));
    let start = now() - HOUR;
    for trace in 1..=100 {
        let text = otlp::text(&trace.to_string().repeat(100_000));
        let attributes = vec![otlp::attribute("body", text)];
        let span = Span { attributes, ..otlp::span(id(trace), 1, 0, "upload", start, 5) };
        send(&server, TENANT, &otlp::request("files", vec![span]));
    }
    refused(&server, "traces", 429, "request fewer");
    assert_eq!(ids(&get(&server, "traces?limit=3")).len(), 3);
}

#[test]
fn the_window_is_exact_however_many_traces_lie_just_outside() {
    let server = start(json!({}));
    // All these traces begin within one second, a microsecond apart.
    let span = |at: u64| otlp::span(id(at.into()), 1, 0, "tick", START + at * 1000, SECOND);
    send(&server, TENANT, &otlp::request("clock", (1..=2000).map(span).collect()));
    // Only the last of many matching spans starts within its window, hours after the others.
    let step = |at: u64| otlp::span(id(5000), at, 0, "step", START + at * HOUR, 5);
    send(&server, TENANT, &otlp::request("job", (1..=8).map(step).collect()));
    let between = |start: u64, end: u64| {
        get(&server, &format!("traces?start={}&end={}&limit=3", start / 1000, end / 1000))
    };
    for is_indexed in [false, true] {
        if is_indexed {
            server.client().run_indexing();
        }
        assert_eq!(ids(&between(START, START + 10_000)), [10, 9, 8]);
        assert_eq!(ids(&between(START + 9_000, START + 10_000)), [10, 9]);
        let found = between(START + 8 * HOUR, START + 9 * HOUR);
        assert_eq!(found["data"][0]["spans"].as_array().unwrap().len(), 8, "{found}");
        assert_eq!(between(START + 7 * HOUR + 1000, START + 8 * HOUR - 1000)["data"], json!([]));
    }
}

#[test]
fn the_calls_of_a_large_window_are_estimated() {
    let server = start(json!({ "query_frontend": { "jaeger": { "max_dependency_spans": 1000 } } }));
    // One call per minute for ten hours, and then a burst of another pair within one minute.
    for (services, calls, first, apart) in [
        (["shop", "bank"], 600, START, 60 * SECOND),
        (["job", "mail"], 400, START + 20 * HOUR, 1000),
    ] {
        for (service, span) in services.into_iter().zip(1..) {
            let start = |at: u64| first + at * apart;
            let span = |at| otlp::span(id(start(at).into()), span, span - 1, "call", start(at), 5);
            send(&server, TENANT, &otlp::request(service, (0..calls).map(span).collect()));
        }
    }
    server.client().run_indexing();
    let calls = |hours: u64| {
        let path = format!("dependencies?endTs={}", (START + hours * HOUR - SECOND) / 1_000_000);
        let reply = ask(&server, TENANT, &path);
        (reply.json()["data"].take(), reply.header(WARNING).to_owned())
    };
    let pair =
        |parent, child, calls| json!({ "parent": parent, "child": child, "callCount": calls });
    assert_eq!(calls(5), (json!([pair("shop", "bank", 300)]), String::new()));
    let (found, warning) = calls(23);
    assert!(warning.contains("max_dependency_spans"), "{warning}");
    assert_eq!(json!([found[0]["child"], found[1]["child"]]), json!(["mail", "bank"]));
    for (at, expected) in [(0, 400.0), (1, 600.0)] {
        let error = found[at]["callCount"].as_f64().unwrap() / expected - 1.0;
        assert!(error.abs() < 0.1, "{found}");
    }
}
