//! OTLP receivers: the requests that they accept and refuse.

pub mod operators;
mod round_trips;

use prost::Message;
use serde_json::json;
use skein_proto::otlp::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use skein_proto::otlp::common::v1::{
    AnyValue, ArrayValue, EntityRef, InstrumentationScope, KeyValue, KeyValueList, any_value::Value,
};
use skein_proto::otlp::resource::v1::Resource;
use skein_proto::otlp::trace::v1::span::{Event, Link};
use skein_proto::otlp::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};

use self::round_trips::check_returns;
use crate::support::harness::{self, Client, Compression, Server, Transport, gzip, wait};
use crate::support::otlp::{self, TraceId, assert_same, attribute, of_value, text};

const TENANT: &str = "received";
const START: u64 = 1_650_000_000_000_000_000;
const PROTOBUF: &str = "application/x-protobuf";
const JSON: &str = "application/json";
const TRANSPORTS: [Transport; 3] = [Transport::Grpc, Transport::HttpProtobuf, Transport::HttpJson];

/// `google.rpc.Status`.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

const INVALID_ARGUMENT: i32 = 3;
const UNAUTHENTICATED: i32 = 16;

fn good() -> ExportTraceServiceRequest {
    otlp::request("good", vec![otlp::span([7; 16], 1, 0, "work", START, 10)])
}

fn with_ids(trace: &[u8], span: &[u8]) -> ExportTraceServiceRequest {
    let mut request = good();
    let only = &mut request.resource_spans[0].scope_spans[0].spans[0];
    (only.trace_id, only.span_id) = (trace.to_vec(), span.to_vec());
    request
}

/// Sends a request with these headers and this body, and checks that its status is among the
/// allowed ones.
fn check_post(
    client: &Client,
    what: &str,
    headers: &[(&str, &str)],
    body: Vec<u8>,
    statuses: &[u16],
) -> harness::Reply {
    let mut all = vec![("X-Scope-OrgID", TENANT)];
    all.extend_from_slice(headers);
    let reply = wait(client.post(&all, body)).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert!(
        statuses.contains(&reply.status),
        "{what}: expected {statuses:?}, found {} {}",
        reply.status,
        reply.text()
    );
    reply
}

#[test]
fn bad_http_requests_are_refused_with_the_right_status() {
    let server = Server::start(json!({}));
    let client = server.client();
    let body = good().encode_to_vec();
    let check = |what: &str, headers: &[(&str, &str)], body: Vec<u8>, statuses: &[u16]| {
        check_post(client, what, headers, body, statuses)
    };

    check("no content type", &[], body.clone(), &[415]);
    check("content type of text", &[("Content-Type", "text/plain")], body.clone(), &[415]);
    check(
        "content type of another protobuf",
        &[("Content-Type", "application/protobuf")],
        body.clone(),
        &[415],
    );
    check(
        "garbage as protobuf",
        &[("Content-Type", PROTOBUF)],
        b"\xFF\xFF\xFFgarbage".to_vec(),
        &[400],
    );
    check(
        "protobuf that ends early",
        &[("Content-Type", PROTOBUF)],
        body[..body.len() - 3].to_vec(),
        &[400],
    );
    check("garbage as JSON", &[("Content-Type", JSON)], b"{\"resourceSpans\": [".to_vec(), &[400]);
    check(
        "JSON of another shape",
        &[("Content-Type", JSON)],
        b"{\"resourceSpans\": 5}".to_vec(),
        &[400],
    );
    check("protobuf as JSON", &[("Content-Type", JSON)], body.clone(), &[400]);

    let packed = gzip(&body);
    check(
        "gzip that ends early",
        &[("Content-Type", PROTOBUF), ("Content-Encoding", "gzip")],
        packed[..packed.len() - 6].to_vec(),
        &[400],
    );
    check(
        "plain body said to be gzip",
        &[("Content-Type", PROTOBUF), ("Content-Encoding", "gzip")],
        body.clone(),
        &[400],
    );
    let packed = zstd::encode_all(body.as_slice(), 1).unwrap();
    check(
        "zstd that ends early",
        &[("Content-Type", PROTOBUF), ("Content-Encoding", "zstd")],
        packed[..packed.len() - 4].to_vec(),
        &[400],
    );
    check(
        "unknown encoding",
        &[("Content-Type", PROTOBUF), ("Content-Encoding", "br")],
        body.clone(),
        &[400],
    );

    // The limit of 64 MiB holds for the body on the wire and for what it unpacks to.
    let mut large = good();
    large.resource_spans[0].scope_spans[0].spans[0].attributes =
        vec![attribute("large", Value::BytesValue(vec![1; 65 << 20]))];
    check("body over the limit", &[("Content-Type", PROTOBUF)], large.encode_to_vec(), &[413]);
    check(
        "body that unpacks over the limit",
        &[("Content-Type", PROTOBUF), ("Content-Encoding", "gzip")],
        gzip(&large.encode_to_vec()),
        &[413],
    );

    for (what, trace, span) in [
        ("trace id of 15 bytes", &[1; 15][..], &[1; 8][..]),
        ("trace id of 17 bytes", &[1; 17], &[1; 8]),
        ("no trace id", &[], &[1; 8]),
        ("span id of 7 bytes", &[1; 16], &[1; 7]),
        ("span id of 9 bytes", &[1; 16], &[1; 9]),
        ("no span id", &[1; 16], &[]),
    ] {
        let request = with_ids(trace, span);
        check(
            &format!("{what}, protobuf"),
            &[("Content-Type", PROTOBUF)],
            request.encode_to_vec(),
            &[400],
        );
        check(
            &format!("{what}, JSON"),
            &[("Content-Type", JSON)],
            crate::support::otlp_json::encode(&request).into_bytes(),
            &[400],
        );
    }

    for method in ["GET", "PUT", "DELETE"] {
        let reply = wait(client.try_request(
            client.addresses.otlp_http,
            method,
            "/v1/traces",
            &[],
            &[("X-Scope-OrgID", TENANT)],
            Vec::new(),
        ))
        .unwrap();
        assert_eq!(
            (reply.status, reply.text().trim()),
            (405, "405 method not allowed, supported: [POST]"),
            "{method}"
        );
    }
    let headers = [("X-Scope-OrgID", TENANT), ("Content-Type", PROTOBUF)];
    for path in ["/", "/v1/metrics", "/v1/logs", "/otlp/v1/traces"] {
        let reply = wait(client.try_request(
            client.addresses.otlp_http,
            "POST",
            path,
            &[],
            &headers,
            body.clone(),
        ))
        .unwrap();
        assert_eq!(reply.status, 404, "{path}");
        assert!(reply.text().contains("races go to POST /v1/traces"), "{path}: {}", reply.text());
    }

    assert_eq!(
        wait(client.get(TENANT, "/ready", &[])).status,
        200,
        "the process is well after all this"
    );
    assert!(wait(client.trace(TENANT, [1; 16])).is_none(), "nothing of a refused request is kept");
}

#[test]
fn errors_have_the_encoding_of_the_request() {
    let server = Server::start(json!({}));
    let request = with_ids(&[1; 15], &[1; 8]);
    let reply = check_post(
        server.client(),
        "protobuf",
        &[("Content-Type", PROTOBUF)],
        request.encode_to_vec(),
        &[400],
    );
    let status = RpcStatus::decode(reply.body.clone()).unwrap();
    assert_eq!((reply.header("content-type"), status.code), (PROTOBUF, INVALID_ARGUMENT));
    assert!(
        status.message.contains("120 bit"),
        "the message names what was received: {}",
        status.message
    );
    let reply = check_post(
        server.client(),
        "JSON",
        &[("Content-Type", JSON)],
        crate::support::otlp_json::encode(&request).into_bytes(),
        &[400],
    );
    assert_eq!(
        (reply.header("content-type"), reply.json()["code"].as_i64()),
        (JSON, Some(i64::from(INVALID_ARGUMENT)))
    );
}

#[test]
fn good_http_requests_are_accepted_in_every_encoding() {
    let server = Server::start(json!({}));
    let client = server.client();
    let body = good().encode_to_vec();
    let accepted_protobuf = |what: &str, headers: &[(&str, &str)], body: Vec<u8>| {
        let reply = check_post(client, what, headers, body, &[200]);
        assert_eq!(
            (reply.header("content-type"), &reply.body[..]),
            (PROTOBUF, &[0x0A, 0x00][..]),
            "{what}"
        );
    };
    let accepted_json = |what: &str, headers: &[(&str, &str)], body: &str| {
        let reply = check_post(client, what, headers, body.as_bytes().to_vec(), &[200]);
        assert_eq!(
            (reply.header("content-type"), reply.text().as_str()),
            (JSON, r#"{"partialSuccess":{}}"#),
            "{what}"
        );
    };
    accepted_protobuf("plain", &[("Content-Type", PROTOBUF)], body.clone());
    accepted_protobuf(
        "with a parameter",
        &[("Content-Type", "application/x-protobuf; charset=utf-8")],
        body.clone(),
    );
    accepted_protobuf(
        "gzip",
        &[("Content-Type", PROTOBUF), ("Content-Encoding", "gzip")],
        gzip(&body),
    );
    accepted_protobuf(
        "zstd",
        &[("Content-Type", PROTOBUF), ("Content-Encoding", "zstd")],
        zstd::encode_all(body.as_slice(), 3).unwrap(),
    );
    accepted_protobuf("empty", &[("Content-Type", PROTOBUF)], Vec::new());
    accepted_json("empty", &[("Content-Type", JSON)], "{}");
    accepted_json("empty list", &[("Content-Type", JSON)], r#"{"resourceSpans":[]}"#);
    for encoding in ["zlib", "deflate"] {
        let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
        std::io::Write::write_all(&mut encoder, &body).unwrap();
        accepted_protobuf(
            encoding,
            &[("Content-Type", PROTOBUF), ("Content-Encoding", encoding)],
            encoder.finish().unwrap(),
        );
    }
    // snake_case, numbers for 64-bit integers, names of enums, upper-case ids, unknown fields.
    let unusual = r#"{"resource_spans":[{"unknown":[1,{"a":null}],"resource":{"attributes":[{"key":"service.name","value":{"string_value":"good"}}]},
        "scope_spans":[{"scope":{"name":"tests"},"spans":[{"trace_id":"0707070707070707070707070707070A","span_id":"0000000000000001","name":"work",
        "type":"http.server.request","kind":"SPAN_KIND_INTERNAL","start_time_unix_nano":1650000000000000000,"end_time_unix_nano":"1650000000000000010",
        "attributes":[{"key":"n","value":{"int_value":-5}}],"status":{"code":"STATUS_CODE_ERROR"}}]}]}]}"#;
    accepted_json("unusual JSON", &[("Content-Type", "application/json; charset=utf-8")], unusual);
    let mut expected = good();
    let span = &mut expected.resource_spans[0].scope_spans[0].spans[0];
    span.trace_id[15] = 0x0A;
    span.attributes = vec![attribute("n", Value::IntValue(-5))];
    span.status = Some(Status { code: 2, ..Default::default() });
    let id: TraceId = span.trace_id.as_slice().try_into().unwrap();
    assert_same("unusual JSON", &expected.resource_spans, &wait(client.trace(TENANT, id)).unwrap());
    // The same span was sent several times, in five encodings. It must be stored only once.
    assert_same(
        "repeated requests",
        &good().resource_spans,
        &wait(client.trace(TENANT, [7; 16])).unwrap(),
    );
}

#[test]
fn a_span_with_the_type_field_of_otlp_1_12_is_stored_without_it() {
    let with_field = |mut message: Vec<u8>, number: u32, field: Vec<u8>| {
        prost::encoding::bytes::encode(number, &field, &mut message);
        message
    };
    let mut resource = good().resource_spans.remove(0);
    let mut scope = resource.scope_spans.remove(0);
    let span = scope.spans.remove(0);
    let span = with_field(span.encode_to_vec(), 17, b"http.server.request".to_vec());
    let scope = with_field(scope.encode_to_vec(), 2, span);
    let resource = with_field(resource.encode_to_vec(), 2, scope);
    let request = with_field(Vec::new(), 1, resource);
    let server = Server::start(json!({}));
    check_post(server.client(), "Span.type", &[("Content-Type", PROTOBUF)], request, &[200]);
    let stored = wait(server.client().trace(TENANT, [7; 16])).unwrap();
    assert_same("Span.type", &good().resource_spans, &stored);
}

#[test]
fn bad_grpc_requests_are_refused_with_the_right_code() {
    let server = Server::start(json!({}));
    let client = server.client();
    let code = |tenant: &str, request| {
        wait(client.export(Compression::None, tenant, request))
            .map_err(|status| (status.code(), status.message().to_owned()))
    };
    let (refused, message) = code(TENANT, with_ids(&[1; 15], &[1; 8])).unwrap_err();
    assert_eq!(refused, tonic::Code::InvalidArgument, "{message}");
    assert_eq!(code(TENANT, with_ids(&[1; 16], &[])).unwrap_err().0, tonic::Code::InvalidArgument);
    assert_eq!(
        code("a/b", good()).unwrap_err().0,
        tonic::Code::InvalidArgument,
        "a tenant with a slash"
    );
    let (refused, message) = code("", good()).unwrap_err();
    assert_eq!(refused, tonic::Code::Unauthenticated);
    assert!(message.starts_with("no org id: the X-Scope-OrgID header"), "{message}");
    let mut large = good();
    large.resource_spans[0].scope_spans[0].spans[0].attributes =
        vec![attribute("large", Value::BytesValue(vec![1; 65 << 20]))];
    assert!(code(TENANT, large).is_err(), "over the limit of 64 MiB");
    assert_eq!(code(TENANT, ExportTraceServiceRequest::default()), Ok(()), "nothing is accepted");
    assert!(wait(client.trace(TENANT, [1; 16])).is_none(), "nothing of a refused request is kept");
}

#[test]
fn the_tenant_of_a_request_is_checked() {
    let server = Server::start(json!({}));
    let client = server.client();
    let post =
        |tenant: &str| {
            wait(client.post(
                &[("Content-Type", PROTOBUF), ("X-Scope-OrgID", tenant)],
                good().encode_to_vec(),
            ))
            .unwrap()
            .status
        };
    let refused = wait(client.post(&[("Content-Type", PROTOBUF)], good().encode_to_vec())).unwrap();
    let status = RpcStatus::decode(refused.body).unwrap();
    assert_eq!(
        (refused.status, status.code),
        (401, UNAUTHENTICATED),
        "no reason to send the same again"
    );
    assert!(
        status.message.starts_with("no org id: the X-Scope-OrgID header"),
        "{}",
        status.message
    );
    assert_eq!(post("a/b"), 400);
    assert_eq!(post("a|b"), 400, "several tenants are for reading");
    assert_eq!(post(".."), 400);
    assert_eq!(post(&"x".repeat(151)), 400);
    assert_eq!(post(&"x".repeat(150)), 200);
    assert_eq!(post("it's_(a)*tenant-1.!"), 200);
    assert!(wait(client.trace("it's_(a)*tenant-1.!", [7; 16])).is_some());
    assert!(wait(client.trace("other", [7; 16])).is_none(), "tenants do not see each other");
}

/// If some spans of a request have invalid ids, the others are stored. The answer says how many
/// were not kept.
#[test]
fn spans_with_impossible_ids_are_reported_and_others_stored() {
    let mut server = Server::start(json!({}));
    let span = |trace: u8, id: u64, name: &str| otlp::span([trace; 16], id, 0, name, START, 10);
    let mut short = span(8, 1, "short id");
    short.span_id = vec![1; 5];
    let spans = vec![
        span(8, 1, "good"),
        span(8, 0, "zeros"),
        span(0, 2, "trace of zeros"),
        short,
        span(9, 3, "good as well"),
    ];
    let request = otlp::request("mixed", spans);
    let client = server.client();
    let reply = check_post(
        client,
        "protobuf",
        &[("Content-Type", PROTOBUF)],
        request.encode_to_vec(),
        &[200],
    );
    let partial = ExportTraceServiceResponse::decode(reply.body).unwrap().partial_success.unwrap();
    assert_eq!(partial.rejected_spans, 3);
    assert_eq!(
        partial.error_message,
        "spans rejected: 3 (1 with an invalid trace id, 2 with an invalid span id): span ids must be 64 bit and not all zero, received 64 bits"
    );
    let reply = check_post(
        client,
        "JSON",
        &[("Content-Type", JSON)],
        crate::support::otlp_json::encode(&request).into_bytes(),
        &[200],
    );
    assert_eq!(reply.json()["partialSuccess"]["rejectedSpans"], "3");

    let metrics = wait(client.get("", "/metrics", &[])).text();
    for (reason, count) in [("invalid_trace_id", 2), ("invalid_span_id", 4)] {
        let sample = format!(
            "tempo_discarded_spans_total{{reason=\"{reason}\",tenant=\"{TENANT}\"}} {count}"
        );
        assert!(metrics.lines().any(|line| line == sample), "{sample}");
    }
    let kept = |trace: u8, id: u64, name: &str| {
        ([trace; 16], otlp::request("mixed", vec![span(trace, id, name)]).resource_spans)
    };
    assert_eq!(wait(client.get(TENANT, "/api/traces/0", &[])).status, 400, "nothing has this id");
    check_returns(&mut server, "mixed", &[kept(8, 1, "good"), kept(9, 3, "good as well")]);
}

#[test]
fn a_request_of_nothing_but_zeros_keeps_nothing() {
    let server = Server::start(json!({}));
    for (trace, span) in [([6; 16], [0; 8]), ([0; 16], [1; 8])] {
        let reply = check_post(
            server.client(),
            "zeros",
            &[("Content-Type", PROTOBUF)],
            with_ids(&trace, &span).encode_to_vec(),
            &[200],
        );
        assert_eq!(
            ExportTraceServiceResponse::decode(reply.body)
                .unwrap()
                .partial_success
                .unwrap()
                .rejected_spans,
            1
        );
    }
    assert!(wait(server.client().trace(TENANT, [6; 16])).is_none());
    let zeros = format!("/api/v2/traces/{}", "0".repeat(32));
    assert_eq!(wait(server.client().get(TENANT, &zeros, &[])).status, 400);
}
