//! Reading a trace by its id: ids, forms of the answer, limits of size.

use super::*;

#[test]
fn trace_ids_are_read_leniently_and_checked() {
    let shop = shared_shop();
    for version in ["/api/traces/", "/api/v2/traces/"] {
        for id in ["abc", "ABC", "0abc", "00000000000000000000000000000abc", ODD] {
            let reply = shop.get(&format!("{version}{id}"), &[]);
            assert_eq!(reply.status, 200, "{version}{id}: {}", reply.text());
            assert!(reply.text().contains("spanId"), "{version}{id}: {}", reply.text());
        }
        shop.check(
            &format!("{version}xyz"),
            &[],
            400,
            "trace IDs can only contain hex characters: invalid character 'x' at position 1",
        );
        shop.check(&format!("{version}12g4"), &[], 400, "invalid character 'g' at position 3");
        shop.check(
            &format!("{version}{UNKNOWN}ff"),
            &[],
            400,
            "trace IDs can't be larger than 128 bits",
        );
        let path = format!("{version}abc");
        shop.check(&path, &[("start", "yesterday")], 400, "invalid start");
        shop.check(&path, &[("end", "soon")], 400, "invalid end");
        shop.check(&path, &[("service", "frontend")], 400, "unknown parameter \"service\"");
        shop.check(
            &path,
            &[("start", "20"), ("end", "10")],
            400,
            "http parameter start must be before end. received start=20 end=10",
        );
        shop.check(&path, &[("mode", "sideways")], 400, "invalid value for mode sideways");
        for mode in ["all", "ingesters"] {
            shop.check(&path, &[("mode", mode)], 200, "spanId");
        }
        // The window only limits which blocks are read. Live spans are always found.
        shop.check(&path, &[("start", "10"), ("end", "20")], 200, "spanId");
        shop.check(&path, &[("start", "10")], 200, "spanId");
    }
}

#[test]
fn an_unknown_trace_is_404_in_v1_and_empty_in_v2() {
    let shop = shared_shop();
    let reply = shop.get(&format!("/api/traces/{UNKNOWN}"), &[]);
    assert_eq!((reply.status, reply.text().as_str()), (404, ""));
    let reply = shop.get(&format!("/api/v2/traces/{UNKNOWN}"), &[]);
    assert_eq!((reply.status, &reply.json()["trace"]), (200, &json!({})));
}

#[test]
fn traces_are_returned_in_the_json_of_tempo() {
    let shop = shared_shop();
    let v2 = shop.get("/api/v2/traces/abc", &[]);
    assert_eq!(v2.header("content-type"), "application/json");
    let v2 = v2.json();
    assert!(v2["trace"]["resourceSpans"].is_array(), "{v2}");
    assert!(v2.get("status").is_none() && v2.get("message").is_none(), "complete: {v2}");
    let v1 = shop.get("/api/traces/abc", &[]).json();
    let spans = |resources: &Value| -> Vec<Value> {
        let of = |value: &Value, key: &str| value[key].as_array().cloned().unwrap_or_default();
        let scopes =
            resources.as_array().unwrap().iter().flat_map(|resource| of(resource, "scopeSpans"));
        let mut spans: Vec<Value> = scopes.flat_map(|scope| of(&scope, "spans")).collect();
        spans.sort_by_key(|span| span["startTimeUnixNano"].to_string());
        spans
    };
    let spans_v2 = spans(&v2["trace"]["resourceSpans"]);
    assert_eq!(spans(&v1["batches"]), spans_v2);
    assert_eq!(spans_v2.len(), 3);
    let root = &spans_v2[0];
    assert_eq!(root["traceId"], "AAAAAAAAAAAAAAAAAAAKvA==", "base64");
    assert_eq!(root["spanId"], "AAAAAAAAAAE=");
    assert_eq!((&root["kind"], &root["name"]), (&json!("SPAN_KIND_SERVER"), &json!("GET /")));
    assert_eq!(
        (&root["startTimeUnixNano"], &root["endTimeUnixNano"]),
        (&json!("1700000000000000000"), &json!("1700000000003000000"))
    );
    assert!(
        root["attributes"]
            .as_array()
            .unwrap()
            .contains(&json!({ "key": "http.status_code", "value": { "intValue": "500" } })),
        "{root}"
    );
    assert!(
        root.get("parentSpanId").is_none() && root.get("droppedLinksCount").is_none(),
        "defaults are left out: {root}"
    );
    assert_eq!(
        spans_v2[2]["status"],
        json!({ "message": "no stock", "code": "STATUS_CODE_ERROR" })
    );
    // HTML is escaped as Go does it.
    assert!(shop.get("/api/v2/traces/abc", &[]).text().contains(r"/a?b=\u003cc\u003e\u0026d"));
}

#[test]
fn traces_are_returned_in_protobuf_and_for_language_models() {
    let shop = shared_shop();
    let of = |path: &str, accept: &str| {
        wait(shop.client().request(
            "GET",
            path,
            &[],
            &[("X-Scope-OrgID", TENANT), ("Accept", accept)],
            Vec::new(),
        ))
    };
    for path in ["/api/traces/abc", "/api/v2/traces/abc"] {
        assert_eq!(of(path, "application/protobuf").header("content-type"), "application/protobuf");
        assert_eq!(
            of(path, "text/html, application/protobuf;q=0.1, application/json")
                .header("content-type"),
            "application/protobuf"
        );
        assert_eq!(of(path, "text/html").header("content-type"), "application/json");
    }
    let reply = of("/api/v2/traces/abc", "application/vnd.grafana.llm");
    assert_eq!(reply.header("content-type"), "application/vnd.grafana.llm+json");
    let trace = reply.json()["trace"].clone();
    assert_eq!(trace["traceId"], "00000000000000000000000000000abc");
    let services: Vec<&str> = trace["services"]
        .as_array()
        .unwrap()
        .iter()
        .map(|service| service["serviceName"].as_str().unwrap())
        .collect();
    assert!(services.contains(&"frontend") && services.contains(&"stock"), "{services:?}");
    assert!(
        reply.text().contains(r#""http.status_code":500"#),
        "attributes are plain JSON: {}",
        reply.text()
    );
}

#[test]
fn a_trace_over_the_size_limit_is_refused_in_v1_and_partial_in_v2() {
    let mut server = Server::start(json!({}));
    for part in 1..=4_u64 {
        let mut span = otlp::span([3; 16], part, 0, "large", START + part, 10);
        span.attributes = vec![attribute("filler", text(&"x".repeat(9000)))];
        wait(server.client().send(
            Transport::HttpProtobuf,
            Compression::None,
            TENANT,
            &otlp::request("s", vec![span]),
        ))
        .unwrap();
    }
    // A lowered limit also applies to traces that are stored already.
    server.kill();
    server.configure(
        json!({ "overrides": { "defaults": { "global": { "max_bytes_per_trace": 20_000 } } } }),
    );
    server.restart();
    let id = otlp::hex(&[3; 16]);
    for phase in ["live", "flushed"] {
        let v1 = wait(server.client().get(TENANT, &format!("/api/traces/{id}"), &[]));
        assert_eq!(v1.status, 422, "{phase}: {}", v1.text());
        assert!(
            v1.text().contains("trace exceeds max size (max bytes: 20000)"),
            "{phase}: {}",
            v1.text()
        );
        let v2 = wait(server.client().get(TENANT, &format!("/api/v2/traces/{id}"), &[]));
        assert_eq!((v2.status, &v2.json()["status"]), (200, &json!("PARTIAL")), "{phase}");
        assert_eq!(
            v2.json()["message"],
            "Trace exceeds maximum size of 20000 bytes, a partial trace is returned (global.max_bytes_per_trace in the overrides)",
            "{phase}"
        );
        server.client().flush();
    }
}

#[test]
fn large_answers_are_compressed_on_request() {
    let server = Server::start(json!({}));
    let spans =
        (1..=200).map(|n| otlp::span([2; 16], n, 0, "one of many", START + n, 10)).collect();
    wait(server.client().send(
        Transport::HttpProtobuf,
        Compression::None,
        TENANT,
        &otlp::request("s", spans),
    ))
    .unwrap();
    let path = format!("/api/v2/traces/{}", otlp::hex(&[2; 16]));
    let ask = |headers: &[(&str, &str)]| {
        wait(server.client().request("GET", &path, &[], headers, Vec::new()))
    };
    let plain = ask(&[("X-Scope-OrgID", TENANT)]);
    let packed = ask(&[("X-Scope-OrgID", TENANT), ("Accept-Encoding", "gzip")]);
    assert_eq!((plain.header("content-encoding"), packed.header("content-encoding")), ("", "gzip"));
    let mut unpacked = Vec::new();
    std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(&packed.body[..]), &mut unpacked)
        .unwrap();
    let spans = |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap()["trace"].clone();
    assert_eq!(spans(&unpacked), spans(&plain.body));
}
