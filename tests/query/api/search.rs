//! Searches: parameters, times, limits, and the answer over HTTP and gRPC.

use skein_proto::tempo::{SearchRequest, SearchResponse};
use tonic::codegen::http::uri::PathAndQuery;

use super::*;

#[test]
fn a_search_answers_in_tempos_json() {
    let shop = shared_shop();
    let answer = search_in(&shop, &[("q", r#"{ resource.service.name = "frontend" }"#)]);
    let traces = answer["traces"].as_array().unwrap();
    assert_eq!(traces.len(), 2);
    assert_eq!(traces[0]["rootTraceName"], "later", "most recent first");
    let trace = &traces[1];
    assert_eq!(trace["traceID"], "abc", "leading zeros are left out");
    assert_eq!(
        (&trace["rootServiceName"], &trace["rootTraceName"]),
        (&json!("frontend"), &json!("GET /"))
    );
    assert_eq!(
        (&trace["startTimeUnixNano"], &trace["durationMs"]),
        (&json!("1700000000000000000"), &json!(3))
    );
    assert_eq!(trace["spanSet"], trace["spanSets"][0]);
    assert_eq!(trace["spanSets"][0]["matched"], 2);
    assert_eq!(
        trace["serviceStats"],
        json!({ "frontend": { "spanCount": 2 }, "stock": { "spanCount": 1, "errorCount": 1 } })
    );
    let ids: Vec<&Value> = trace["spanSets"][0]["spans"]
        .as_array()
        .unwrap()
        .iter()
        .map(|span| &span["spanID"])
        .collect();
    assert_eq!(ids, ["0000000000000001", "0000000000000002"]);
    assert_eq!(search_in(&shop, &[("q", "{ .nothing = 1 }")])["traces"], json!([]));
    assert!(search_in(&shop, &[("q", "{ .nothing = 1 }")])["metrics"].is_object());
}

#[test]
fn search_parameters_are_checked() {
    let shop = shared_shop();
    let check = |params: &[(&str, &str)], part: &str| {
        shop.check("/api/search", &with_window(params), 400, part)
    };
    check(&[("q", "{"), ("limit", "3")], "invalid TraceQL query: parse error at line 1");
    for limit in ["0", "-5", "five", "4294967298"] {
        check(&[("q", "{}"), ("limit", limit)], "invalid limit");
    }
    for spss in ["-2", "four", "4294967296"] {
        check(&[("q", "{}"), ("spss", spss)], "invalid spss");
    }
    check(
        &[("q", "{}"), ("tags", "a=b")],
        "invalid request: can't specify tags and q in the same query",
    );
    check(&[("tags", "a=b a=c")], "invalid tags: tag a has been set twice");
    check(&[("tags", "a=b"), ("minDuration", "long")], "invalid minDuration");
    check(
        &[("tags", "a=b"), ("minDuration", "2s"), ("maxDuration", "1s")],
        "invalid maxDuration: must be greater than minDuration",
    );
    check(&[("q", "{ . a}")], "unexpected END_ATTRIBUTE, expecting IDENTIFIER");
    check(&[("q", "{}"), ("explain", "please")], "invalid explain");
    let times = |start: &str, end: &str, part: &str| {
        shop.check("/api/search", &[("q", "{}"), ("start", start), ("end", end)], 400, part)
    };
    times("20", "10", "http parameter start must be before end. received start=20 end=10");
    times("10", "10", "http parameter start must be before end. received start=10 end=10");
    times("soon", "3", "invalid start");
    check(&[("q", "{}"), ("limt", "3")], "unknown parameter \"limt\": /api/search takes q, ");
    assert_eq!(
        search_in(&shop, &[("q", "{}"), ("spss", "0")])["traces"].as_array().unwrap().len(),
        2,
        "zero spans a spanset is accepted"
    );
    assert_eq!(
        search_in(&shop, &[("q", "{}"), ("limit", "1")])["traces"].as_array().unwrap().len(),
        1
    );
    assert_eq!(
        search_in(&shop, &[("q", "{}"), ("limit", "1")])["traces"][0]["rootTraceName"],
        "later",
        "the limit keeps the most recent"
    );
}

#[test]
fn a_filter_that_is_sent_in_another_way_is_obeyed_or_refused() {
    let shop = shared_shop();
    assert_eq!(found_in(&shop, &[("query", "{ name = `later` }")]), ["later"]);
    assert_eq!(found_in(&shop, &[("service.name", "stock")]), ["GET /"]);
    assert_eq!(found_in(&shop, &[("service.name", "nothere")]), [""; 0]);
    assert_eq!(
        found_in(&shop, &[("q", "{ resource.service.name = `frontend` }"), ("minDuration", "4ms")]),
        ["later"]
    );
    assert_eq!(
        found_in(
            &shop,
            &[
                ("q", "{ resource.service.name = `frontend` } | count() > 0"),
                ("maxDuration", "4ms")
            ]
        ),
        ["GET /"]
    );
    let refused = [("service", "stock"), ("filter", "{ name = `later` }")];
    refused.iter().for_each(|&(name, value)| {
        shop.check(
            "/api/search",
            &with_window(&[(name, value)]),
            400,
            &format!("unknown parameter {name:?}"),
        )
    });

    // `curl --data-urlencode 'q=…'` without `-G` sends the parameters in the body of a POST.
    let post = |path: &str, body: &str| {
        let headers =
            [("X-Scope-OrgID", TENANT), ("Content-Type", "application/x-www-form-urlencoded")];
        let reply =
            wait(shop.client().request("POST", path, &WINDOW, &headers, body.as_bytes().to_vec()));
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        reply.json()
    };
    assert_eq!(
        post("/api/search", "q=%7B%20name%20%3D%20%60later%60%20%7D")["traces"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    let stock = "q=%7B%20resource.service.name%20%3D%20%60stock%60%20%7D";
    assert_eq!(
        post("/api/v2/search/tag/name/values", stock)["tagValues"],
        json!([{ "type": "string", "value": "work" }])
    );
    assert_eq!(post("/api/v2/search/tags", &format!("scope=event&{stock}"))["scopes"], json!([]));
    assert_eq!(post("/api/v2/traces/abc", stock)["status"], "PARTIAL");
    let counted = post(
        "/api/metrics/query",
        "q=%7B%20name%20%3D%20%60later%60%20%7D%20%7C%20count_over_time()",
    );
    assert_eq!(counted["series"][0]["value"], 1);
}

#[test]
fn times_are_recognised_by_their_size() {
    let shop = shared_shop();
    let found = |start: &str, end: &str| {
        let reply = shop.get("/api/search", &[("q", "{}"), ("start", start), ("end", end)]);
        assert_eq!(reply.status, 200, "{start} to {end}: {}", reply.text());
        reply.json()["traces"].as_array().unwrap().len()
    };
    // The first trace lasts from the second 1700000000 on, the other begins 60 s later.
    for (start, end) in [
        ("1699999990", "1700000030"),
        ("1699999990000", "1700000030000"),
        ("1699999990000000", "1700000030000000"),
    ] {
        assert_eq!(found(start, end), 1, "{start}");
    }
    assert_eq!(found("1699999990000000000", "2023-11-14T22:15:00Z"), 2);
    assert_eq!(found("2023-11-14 22:14", "now"), 1);
}

#[test]
fn a_search_without_query_is_a_tag_search() {
    let shop = shared_shop();
    assert_eq!(search_in(&shop, &[])["traces"].as_array().unwrap().len(), 2, "everything matches");
    assert_eq!(found_in(&shop, &[("tags", "service.name=stock")]), ["GET /"]);
    assert_eq!(found_in(&shop, &[("tags", "service.name=nobody")]), [""; 0]);
    assert_eq!(
        found_in(&shop, &[("tags", "service.name=stock name=GET")]),
        ["GET /"],
        "all hold within the trace"
    );
    assert_eq!(found_in(&shop, &[("tags", "name=lat")]), ["later"], "part of a name");
    assert_eq!(found_in(&shop, &[("tags", "status.code=error")]), ["GET /"]);
    assert_eq!(found_in(&shop, &[("minDuration", "4ms")]), ["later"]);
    assert_eq!(found_in(&shop, &[("maxDuration", "4ms")]), ["GET /"]);
    assert!(search_in(&shop, &[])["traces"][0].get("spanSets").is_none(), "no spans are told");
}

#[test]
fn the_window_of_a_search_holds() {
    let shop = shared_shop();
    let traces = |start: u64, end: u64| {
        let reply = wait(shop.client().search(TENANT, "{}", (start, end), 1));
        reply.json()["traces"].as_array().unwrap().len()
    };
    assert_eq!(traces(START_SECONDS - 100, START_SECONDS + 100), 2);
    assert_eq!(traces(START_SECONDS - 100, START_SECONDS + 30), 1);
    assert_eq!(traces(START_SECONDS + 30, START_SECONDS + 100), 1);
    assert_eq!(traces(START_SECONDS + 100, START_SECONDS + 200), 0);
}

#[test]
fn limits_of_a_search_come_from_the_settings() {
    let search =
        json!({ "max_duration": "168h", "max_spans_per_span_set": 100, "max_result_limit": 1000 });
    let server = Server::start(json!({ "query_frontend": { "search": search } }));
    let ask = |params: &[(&str, &str)], part: &str| {
        let reply = wait(server.client().get(TENANT, "/api/search", params));
        assert!(
            reply.status == 400 && reply.text().contains(part),
            "{params:?}: {} {}",
            reply.status,
            reply.text()
        );
    };
    ask(
        &[("q", "{}"), ("start", "1000000"), ("end", "2000000")],
        "range specified by start and end exceeds 168h0m0s. received start=1000000 end=2000000 (query_frontend.search.max_duration)",
    );
    ask(
        &[("q", "{}"), ("start", "1000"), ("end", "2000"), ("limit", "1001")],
        "limit 1001 exceeds max limit 1000 (query_frontend.search.max_result_limit)",
    );
    ask(
        &[("q", "{}"), ("start", "1000"), ("end", "2000"), ("spss", "101")],
        "spans per span set exceeds 100. received 101 (query_frontend.search.max_spans_per_span_set)",
    );
}

#[test]
fn the_same_question_has_the_same_answer() {
    let shop = shared_shop();
    let ask = || {
        shop.get("/api/search", &with_window(&[("q", "{ kind = server || kind = client }")])).json()
            ["traces"]
            .clone()
    };
    let first = ask();
    assert_eq!(first.as_array().unwrap().len(), 1);
    for _ in 0..20 {
        assert_eq!(ask(), first);
    }
}

#[test]
fn grpc_answers_on_the_http_port_when_asked_to() {
    let server = Server::start(json!({ "stream_over_http_enabled": true }));
    load(server.client(), TENANT);
    assert_eq!(
        wait(server.client().get(TENANT, "/api/echo", &[])).status,
        200,
        "HTTP/1.1 still answers there"
    );
    for address in [server.client().addresses.http, server.client().addresses.grpc] {
        let search = |q: &str| {
            let request = SearchRequest {
                query: q.to_owned(),
                limit: 20,
                start: (START_SECONDS - 10) as u32,
                end: (START_SECONDS + 100) as u32,
                ..Default::default()
            };
            wait(streamed_search(address, request))
        };
        let answers = search("{ }").unwrap_or_else(|status| panic!("{address}: {status:?}"));
        let ids: std::collections::BTreeSet<String> = answers
            .into_iter()
            .flat_map(|answer| answer.traces)
            .map(|trace| trace.trace_id)
            .collect();
        assert_eq!(ids.len(), 2, "{address}: {ids:?}");
        // An error arrives instead of the first answer. Opening the stream succeeds.
        assert_eq!(
            search("{resource.service.name=article}").unwrap_err().code(),
            tonic::Code::InvalidArgument,
            "{address}"
        );
    }
}

async fn streamed_search(
    address: std::net::SocketAddr,
    request: SearchRequest,
) -> Result<Vec<SearchResponse>, tonic::Status> {
    let channel = tonic::transport::Channel::from_shared(format!("http://{address}"))
        .unwrap()
        .connect()
        .await
        .unwrap();
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert("x-scope-orgid", TENANT.parse().unwrap());
    let codec = tonic_prost::ProstCodec::<SearchRequest, SearchResponse>::default();
    let path = PathAndQuery::from_static("/tempopb.StreamingQuerier/Search");
    let mut stream = client.server_streaming(request, path, codec).await?.into_inner();
    let mut answers = Vec::new();
    while let Some(answer) = stream.message().await? {
        answers.push(answer);
    }
    Ok(answers)
}
