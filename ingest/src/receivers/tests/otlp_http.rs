//! OTLP over HTTP.

use super::*;

#[tokio::test]
async fn http_protobuf_is_answered_in_protobuf() {
    let fixture = serve(false).await;
    assert_eq!(fixture.post(PROTOBUF, request()).await, Answer::text(200, PROTOBUF, &[0x0A, 0]));
    assert_eq!(fixture.requests(), single(request()));
    assert_eq!(fixture.metrics.accepted_spans("otlp/otlp_receiver", "http").get(), 1);
}

#[tokio::test]
async fn http_json_is_answered_in_json() {
    let fixture = serve(false).await;
    let answer = fixture.post("Application/JSON; charset=utf-8", request_json()).await;
    assert_eq!(answer, Answer::text(200, JSON, br#"{"partialSuccess":{}}"#));
    assert_eq!(fixture.requests(), single(request()));
}

#[tokio::test]
async fn http_one_dot_one_works_on_the_same_port() {
    let fixture = serve(false).await;
    let answer = http1(fixture.http, "/v1/traces", &request()).await;
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    assert!(answer.ends_with("\r\n\r\n\x0A\x00"));
    assert_eq!(fixture.requests(), single(request()));
}

#[tokio::test]
async fn http_other_methods_paths_and_media_types() {
    let fixture = serve(false).await;
    let headers = [("content-type", PROTOBUF)];
    for method in [Method::GET, Method::PUT, Method::OPTIONS] {
        let answer = fixture.http(method, "/v1/traces", &headers, "").await;
        assert_eq!(answer.header("allow"), "POST");
        assert_eq!(
            answer,
            Answer::text(405, "text/plain", b"405 method not allowed, supported: [POST]")
        );
    }
    let unsupported = || {
        Answer::text(
            415,
            "text/plain",
            b"415 unsupported media type, supported: [application/json, application/x-protobuf]",
        )
    };
    assert_eq!(fixture.post("text/plain", request()).await, unsupported());
    assert_eq!(fixture.post("application/x-protobufx", request()).await, unsupported());
    assert_eq!(fixture.http(Method::POST, "/v1/traces", &[], request()).await, unsupported());
    for path in ["/", "/v1/metrics", "/v1/logs", "/otlp/v1/traces", "/v1/traces/x", "/V1/traces"] {
        let answer = fixture.http(Method::POST, path, &headers, request()).await;
        assert_eq!(
            (answer.status.as_u16(), answer.content_type.as_deref()),
            (404, Some("text/plain")),
            "{path}"
        );
        let text = String::from_utf8_lossy(&answer.body);
        assert!(text.contains("races go to POST /v1/traces"), "{path}: {text}");
    }
    assert_eq!(fixture.requests(), []);
}

/// The exporter of the Python SDK logs the reason in the status line and nothing else of an answer.
#[tokio::test]
async fn http_status_lines_have_the_reason() {
    let fixture = serve(true).await;
    let answer = http1(fixture.http, "/", &request()).await;
    assert!(answer.starts_with("HTTP/1.1 404 traces go to POST /v1/traces, for example with OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=http"), "{answer}");
    let answer = http1(fixture.http, "/v1/traces", &request()).await;
    assert!(answer.starts_with(&format!("HTTP/1.1 401 {NO_TENANT}\r\n")), "{answer}");
}

#[tokio::test]
async fn http_slashes_too_many_do_no_harm() {
    let fixture = serve(false).await;
    for path in ["//v1/traces", "/v1/traces/", "/v1//traces", "/v1/traces?a=b"] {
        let answer =
            fixture.http(Method::POST, path, &[("content-type", PROTOBUF)], request()).await;
        assert_eq!(answer.status, StatusCode::OK, "{path}");
    }
    assert_eq!(fixture.requests().len(), 4);
}

#[tokio::test]
async fn http_path_of_traces_can_be_set() {
    let settings =
        OtlpSettings { http_traces_path: "/api/{a}/traces".into(), ..OtlpSettings::default() };
    let fixture = serve_with(settings, IngestionLimits::default()).await;
    let headers = [("content-type", PROTOBUF)];
    assert_eq!(
        fixture.http(Method::POST, "/api/{a}/traces", &headers, request()).await.status,
        StatusCode::OK
    );
    let answer = fixture.http(Method::POST, "/v1/traces", &headers, request()).await;
    assert_eq!(answer.status, StatusCode::NOT_FOUND);
    assert!(answer.body.starts_with(b"404 traces go to POST /api/{a}/traces"), "{answer:?}");
    assert_eq!(fixture.requests().len(), 1);
}

/// Fetch Standard, "CORS protocol": what a browser asks before it sends JSON from a page, and what
/// it looks for in the answers.
#[tokio::test]
async fn browsers_may_send_from_allowed_origins() {
    let http_cors = Cors {
        allowed_origins: vec!["https://*.shop.example".into()],
        allowed_headers: vec!["X-Scope-OrgID".into()],
        max_age: Some(Duration::from_secs(7200)),
        ..Cors::default()
    };
    let fixture = serve_with(
        OtlpSettings { http_cors, ..OtlpSettings::default() },
        IngestionLimits::default(),
    )
    .await;
    let ask = |origin: &'static str| {
        let headers = [
            ("origin", origin),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", "content-type,x-scope-orgid"),
        ];
        let fixture = &fixture;
        async move { fixture.http(Method::OPTIONS, "/v1/traces", &headers, "").await }
    };
    let preflight = ask("https://www.shop.example").await;
    assert!(preflight.status.is_success(), "{preflight:?}");
    assert_eq!(preflight.header("access-control-allow-origin"), "https://www.shop.example");
    assert_eq!(preflight.header("access-control-allow-credentials"), "true");
    assert_eq!(preflight.header("access-control-allow-methods"), "POST");
    assert_eq!(preflight.header("access-control-max-age"), "7200");
    let allowed: Vec<_> =
        preflight.header("access-control-allow-headers").split(',').map(str::trim).collect();
    assert!(
        ["content-type", "x-scope-orgid"].iter().all(|name| allowed.contains(name)),
        "{allowed:?}"
    );
    assert_eq!(ask("https://other.example").await.header("access-control-allow-origin"), "");

    let headers = [("origin", "https://www.shop.example"), ("content-type", JSON)];
    let sent = fixture.http(Method::POST, "/v1/traces", &headers, request_json()).await;
    assert_eq!(
        (sent.status, sent.header("access-control-allow-origin")),
        (StatusCode::OK, "https://www.shop.example")
    );
    let refused = fixture.http(Method::POST, "/v1/traces", &headers, "{").await;
    assert_eq!(
        (refused.status.as_u16(), refused.header("access-control-allow-origin")),
        (400, "https://www.shop.example"),
        "pages read why"
    );
    assert_eq!(fixture.requests(), single(request()));
}

#[tokio::test]
async fn http_encodings_are_inflated() {
    let fixture = serve(false).await;
    let large = request_named(&"y".repeat(1 << 20));
    for (encoding, body, expected) in [
        ("gzip", gzip(&request()), request()),
        ("zstd", zstd::encode_all(&large[..], 1).unwrap(), large.clone()),
        ("snappy", snap::raw::Encoder::new().compress_vec(&large).unwrap(), large.clone()),
    ] {
        let answer = fixture
            .http(
                Method::POST,
                "/v1/traces",
                &[("content-type", PROTOBUF), ("content-encoding", encoding)],
                body,
            )
            .await;
        assert_eq!(answer.status, StatusCode::OK, "{encoding}");
        assert_eq!(fixture.sink.requests.lock().pop().unwrap().1, expected, "{encoding}");
    }
    let headers = [("content-type", JSON), ("content-encoding", "gzip")];
    assert_eq!(
        fixture
            .http(Method::POST, "/v1/traces", &headers, gzip(request_json().as_bytes()))
            .await
            .status,
        StatusCode::OK
    );
    assert_eq!(fixture.requests(), single(request()));
}

#[tokio::test]
async fn http_unknown_encoding_and_undecodable_bodies_are_400() {
    let fixture = serve(false).await;
    let headers = [("content-type", PROTOBUF), ("content-encoding", "br")];
    let (status, code, message) =
        fixture.http(Method::POST, "/v1/traces", &headers, "").await.proto_status();
    assert_eq!((status, code), (400, 3));
    assert!(
        message.starts_with("unsupported Content-Encoding: br, supported: gzip, zstd"),
        "{message}"
    );
    let headers = [("content-type", PROTOBUF), ("content-encoding", "gzip")];
    assert_eq!(
        fixture.http(Method::POST, "/v1/traces", &headers, "not gzip").await.proto_status().0,
        400
    );
    assert_eq!(fixture.post(PROTOBUF, vec![0x0A, 9]).await.proto_status().0, 400);
    let answer = fixture.post(JSON, "{").await;
    assert_eq!((answer.status.as_u16(), answer.content_type.as_deref()), (400, Some(JSON)));
    let status: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    assert_eq!(status["code"], 3);
    assert!(status["message"].as_str().unwrap().starts_with("malformed OTLP JSON"));
    assert_eq!(fixture.requests(), []);
}

#[tokio::test]
async fn http_body_above_the_limit_is_413_compressed_or_not() {
    let settings = OtlpSettings { http_body_bytes_max: 10_000, ..OtlpSettings::default() };
    let fixture = serve_with(settings, IngestionLimits::default()).await;
    let too_large = request_named(&"x".repeat(10_000));
    let expected = (413, 3, "http: request body too large".to_string());
    assert_eq!(fixture.post(PROTOBUF, too_large.clone()).await.proto_status(), expected);
    let headers = [("content-type", PROTOBUF), ("content-encoding", "gzip")];
    assert_eq!(
        fixture.http(Method::POST, "/v1/traces", &headers, gzip(&too_large)).await.proto_status(),
        expected
    );
    let bomb = gzip(&vec![0; 50 << 20]);
    assert!(bomb.len() > 10_000, "above the limit already while compressed");
    assert_eq!(
        fixture.http(Method::POST, "/v1/traces", &headers, bomb).await.proto_status(),
        expected
    );
    fixture.post(PROTOBUF, request()).await;
    assert_eq!(fixture.requests(), single(request()));
}

#[tokio::test]
async fn http_default_limit_is_64_mebibytes() {
    let fixture = serve(false).await;
    assert_eq!(
        fixture.post(PROTOBUF, request_named(&"x".repeat((64 << 20) - 100))).await.status,
        StatusCode::OK
    );
    assert_eq!(
        fixture.post(PROTOBUF, request_named(&"x".repeat(64 << 20))).await.status,
        StatusCode::PAYLOAD_TOO_LARGE
    );
}

/// Tempo answers 503, upon which exporters send the same request again for minutes.
#[tokio::test]
async fn http_missing_tenant_is_401() {
    let fixture = serve(true).await;
    assert_eq!(fixture.post(PROTOBUF, request()).await.proto_status(), (401, 16, NO_TENANT.into()));
    let answer = fixture.post(JSON, request_json()).await;
    assert_eq!(answer.body, format!(r#"{{"code":16,"message":"{NO_TENANT}"}}"#));
    let with = |id| [("content-type", PROTOBUF), ("X-Scope-OrgID", id)];
    assert_eq!(
        fixture.http(Method::POST, "/v1/traces", &with("a/b"), request()).await.proto_status().0,
        400
    );
    assert_eq!(
        fixture.http(Method::POST, "/v1/traces", &with("team-a"), request()).await.status,
        StatusCode::OK
    );
    assert_eq!(fixture.requests()[0].0, "team-a");
}

#[tokio::test]
async fn http_empty_requests_succeed_without_tenant() {
    let fixture = serve(true).await;
    assert_eq!(fixture.post(PROTOBUF, "").await, Answer::text(200, PROTOBUF, &[0x0A, 0]));
    assert_eq!(
        fixture.post(JSON, "{}").await,
        Answer::text(200, JSON, br#"{"partialSuccess":{}}"#)
    );
}

#[tokio::test]
async fn http_rate_limit_is_429_with_retry_after_if_enabled() {
    for (retry_info_enabled, retry_after) in [(true, Some("5".to_string())), (false, None)] {
        let limits = IngestionLimits {
            rate_limit_bytes: 0,
            burst_size_bytes: request().len() as u64 * 3 / 2,
            retry_info_enabled,
            ..IngestionLimits::default()
        };
        let fixture = serve_with(OtlpSettings::default(), limits).await;
        fixture.post(PROTOBUF, request()).await;
        let answer = fixture.post(PROTOBUF, request()).await;
        assert_eq!(answer.retry_after, retry_after);
        let (status, code, message) = answer.proto_status();
        assert_eq!((status, code), (429, 8));
        assert!(message.starts_with("RATE_LIMITED: ingestion rate"), "{message}");
        let json: serde_json::Value =
            serde_json::from_slice(&fixture.post(JSON, request_json()).await.body).unwrap();
        assert_eq!(json["details"][0]["retryDelay"].as_str(), retry_info_enabled.then_some("5s"));
    }
}

#[tokio::test]
async fn http_full_disk_is_503_without_retry_after() {
    let fixture = serve(false).await;
    fixture.fail_next(Error::unavailable("write-ahead log: no space left on device"));
    let answer = fixture.post(PROTOBUF, request()).await;
    assert_eq!(answer.retry_after, None);
    assert_eq!(answer.proto_status().0, 503);
}
