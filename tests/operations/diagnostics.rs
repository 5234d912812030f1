//! Status pages, logs and errors name the setting that applies.

use axum::{Router, http::StatusCode};
use prost::Message;
use serde_json::{Value, json};

use crate::clients::cli::{self, stderr};
use crate::support::harness::{self, Compression, PATIENCE, Server, Transport, until, wait};
use crate::support::otlp;

#[test]
fn the_limits_of_a_tenant_show_what_it_inherits() {
    let server = Server::start(json!({
        "compactor": { "compaction": { "block_retention": "720h" } },
        "query_frontend": { "search": { "max_duration": "5h" }, "metrics": { "max_duration": "3h" } },
        "overrides": { "defaults": {
            "read": { "max_search_duration": "2h" }, "ingestion": { "rate_limit_bytes": 90_000_000 },
        } },
    }));
    let text = wait(server.client().get("", "/status/overrides/shop", &[])).text();
    for expected in [
        "block_retention: 0s # effective 720h0m0s, from compactor.compaction.block_retention\n",
        "compaction_window: 0s # effective 1h0m0s,",
        "max_metrics_duration: 0s # effective 3h0m0s,",
        "collection_interval: 0s # effective 15s,",
        "ingestion_time_range_slack: 0s # effective 1h0m0s,",
        "burst_size_bytes: 0 # effective 90000000\n",
        "max_search_duration: 2h0m0s\n",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    let limits: Value = serde_yaml_ng::from_str(&text).unwrap();
    assert_eq!(limits["compaction"]["block_retention"], "0s");
}

#[test]
fn a_batch_above_the_size_limit_is_logged_once_per_transport() {
    let request = |name_bytes: usize| {
        otlp::request("shop", vec![otlp::span([7; 16], 1, 0, &"x".repeat(name_bytes), 1, 1)])
    };
    let (message, body) = (request(1 << 20), request(1000));
    for compression in [Compression::None, Compression::Gzip] {
        let server =
            Server::start(json!({ "distributor": { "receivers": { "otlp": { "protocols": {
            "grpc": { "max_recv_msg_size_mib": 1 }, "http": { "max_request_body_size": 1000 },
        } } } } }));
        let client = server.client();
        for _ in 0..2 {
            let status = wait(client.export(compression, "shop", message.clone())).unwrap_err();
            assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status:?}");
            let text = status.message();
            assert!(text.starts_with("grpc: received message larger than max (1048576"), "{text}");
            assert!(text.contains("max_recv_msg_size_mib"), "{text}");
            let has_size = text.contains(&format!("it has {} bytes", message.encoded_len()));
            assert_eq!(has_size, matches!(compression, Compression::None), "{text}");
        }
        wait(client.send(Transport::HttpProtobuf, compression, "shop", &body)).unwrap_err();
        until("the warning for HTTP", PATIENCE, || server.log().contains("limit_bytes=1000"));
        let log = server.log();
        assert_eq!(log.matches("rejected a batch above").count(), 2, "{log}");
        assert_eq!(log.matches(r#"tenant=shop reason="too_large""#).count(), 2, "{log}");
    }
}

#[test]
fn refused_data_is_logged_once_per_tenant_with_the_setting() {
    let limits = json!({ "rate_limit_bytes": 1, "burst_size_bytes": 700 });
    let server = Server::start(json!({ "overrides": { "defaults": { "ingestion": limits } } }));
    let post = |tenant: &str, content_type: &str, body: &[u8]| {
        let headers = [("X-Scope-OrgID", tenant), ("Content-Type", content_type)];
        wait(server.client().post(&headers, body.to_vec())).unwrap().status
    };
    let send = |tenant: &str, ids: std::ops::Range<u64>| {
        let spans = ids.map(|id| otlp::span([7; 16], id, 0, "pay", 1, 1)).collect();
        post(tenant, "application/x-protobuf", &otlp::request("shop", spans).encode_to_vec())
    };
    assert_eq!(send("fast", 1..9), 200);
    for _ in 0..2 {
        assert_eq!(send("fast", 1..9), 429);
        assert_eq!(send("large", 1..51), 400);
        assert_eq!(send("larger", 1..99), 400);
        assert_eq!(send("zero", 0..2), 200);
        assert_eq!(send("", 1..2), 401);
        assert_eq!(post("torn", "application/json", br#"{"resourceSpans":[{"#), 400);
        assert_eq!(post("plain", "text/plain", b"spans"), 415);
    }
    let log = server.log();
    for (fields, hint) in [
        (r#"tenant=fast reason="rate_limited""#, "ingestion.rate_limit_bytes"),
        (r#"tenant=large reason="above_burst""#, "ingestion.burst_size_bytes"),
        (r#"tenant=larger reason="above_burst""#, "ingestion.burst_size_bytes"),
        (r#"tenant=zero reason="invalid""#, "1 with an invalid span id"),
        (r#"reason="unauthorized""#, "multitenancy_enabled"),
        (r#"tenant=torn reason="invalid""#, "malformed"),
        (r#"tenant=plain reason="unsupported""#, "POST /v1/traces with text/plain"),
    ] {
        let lines: Vec<&str> = log.lines().filter(|line| line.contains(fields)).collect();
        assert!(matches!(lines[..], [line] if line.contains(hint)), "{fields}: {log}");
    }

    (0..30).for_each(|number| assert_eq!(send(&format!("t{number}"), 1..51), 400));
    assert_eq!(server.log().matches("above_burst").count(), 20);
}

#[test]
fn a_wrong_secret_key_is_named_by_the_server_and_by_commands() {
    let response = "<?xml version=\"1.0\"?>\n<Error><Code>SignatureDoesNotMatch</Code>\
                    <Message>The signature differs.</Message><HostId>7</HostId></Error>";
    let bucket = Router::new().fallback(move || async move { (StatusCode::FORBIDDEN, response) });
    let listener = wait(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let s3 = json!({
        "endpoint": listener.local_addr().unwrap().to_string(), "insecure": true,
        "bucket": "traces", "region": "us-east-1", "access_key": "skein", "secret_key": "wrong",
    });
    let serving = harness::spawn(async move { axum::serve(listener, bucket).await });
    let dir = tempfile::tempdir().unwrap();
    let mut settings = harness::standard_settings(dir.path());
    harness::merge(&mut settings, json!({ "storage": { "trace": { "backend": "s3", "s3": s3 } } }));
    let file = dir.path().join("skein.yaml");
    std::fs::write(&file, settings.to_string()).unwrap();
    let flag = format!("-config.file={}", file.display());

    for output in [cli::run(&[&flag]), cli::run(&["verify", "--", &flag])] {
        let text = stderr(&output);
        let expected =
            "SignatureDoesNotMatch: The signature differs. Check storage.trace.s3.secret_key";
        assert!(!output.status.success() && text.contains(expected), "{text}");
        assert!(!text.contains("<Code>"), "{text}");
    }
    serving.abort();
}
