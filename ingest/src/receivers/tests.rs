//! Starts receivers for tests, and tests what holds for both ports of OTLP.

#![allow(clippy::unwrap_used)]
use std::{io::Write, net::SocketAddr};

use async_trait::async_trait;
use axum::{
    body::{Body, to_bytes},
    http::{self, Method, StatusCode},
};
use parking_lot::Mutex;
use prometheus::Registry;
use prost::Message;
use skein_base::tenant::TenantId;
use skein_proto::rpc::{RetryInfo, RpcStatus};
use skein_spans::{
    otlp::decode::DecodeError,
    payload::Payload,
    sink::{PushSummary, SpanMetrics, TraceSink},
};
use tokio::sync::{Semaphore, oneshot};
use tonic::{
    Code,
    codec::CompressionEncoding,
    metadata::MetadataValue,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt;

use self::otlp::{ExportTraceServiceRequest, ResourceSpans, ScopeSpans, Span};
use super::{
    cors::Cors,
    otlp::{OtlpServer, OtlpSettings},
    raw_codec::RawCodec,
    *,
};
use crate::{
    distributor::{DistributorSettings, monotonic_clock},
    limits::IngestionLimits,
    metrics::Metrics,
};

mod otel_arrow;
mod otlp_grpc;
mod otlp_http;

/// OTLP's structs, for tests that build requests.
pub(super) mod otlp {
    pub(crate) use skein_proto::otlp::{
        collector::trace::v1::ExportTraceServiceRequest,
        trace::v1::{ResourceSpans, ScopeSpans, Span},
    };
}

/// A sink that records the requests that it receives, or fails if a test wants this.
pub(super) struct Recorder {
    pub(super) requests: Mutex<Vec<(TenantId, Bytes)>>,
    error: Mutex<Option<Error>>,
    rejected: Mutex<Rejected>,
    pub(super) gate: Semaphore,
}

impl Default for Recorder {
    fn default() -> Self {
        Self {
            requests: Mutex::default(),
            error: Mutex::default(),
            rejected: Mutex::default(),
            gate: Semaphore::new(1),
        }
    }
}

#[async_trait]
impl TraceSink for Recorder {
    async fn push(
        &self,
        tenant: &TenantId,
        payload: Payload,
        _: SpanMetrics,
    ) -> Result<PushSummary> {
        drop(self.gate.acquire().await.unwrap());
        if let Some(error) = self.error.lock().take() {
            return Err(error);
        }
        self.requests.lock().push((tenant.clone(), payload.record().clone()));
        Ok(PushSummary { spans: 1, trace_runs: 1, rejected: *self.rejected.lock() })
    }
}

/// Returns a distributor that passes requests to a recorder, with the recorder and its metrics.
pub(super) fn recording(
    limits: IngestionLimits,
) -> (Arc<Recorder>, Arc<Metrics>, Arc<Distributor>) {
    let sink = Arc::new(Recorder::default());
    let metrics = Arc::new(Metrics::new(&Registry::new()).unwrap());
    let distributor = Arc::new(Distributor::new(
        sink.clone(),
        Arc::new(limits),
        metrics.clone(),
        DistributorSettings::default(),
        monotonic_clock(),
    ));
    (sink, metrics, distributor)
}

struct Fixture {
    sink: Arc<Recorder>,
    metrics: Arc<Metrics>,
    grpc: SocketAddr,
    http: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    server: tokio::task::JoinHandle<Result<()>>,
}

async fn serve(multitenancy_enabled: bool) -> Fixture {
    serve_with(
        OtlpSettings { multitenancy_enabled, ..OtlpSettings::default() },
        IngestionLimits::default(),
    )
    .await
}

async fn serve_with(settings: OtlpSettings, limits: IngestionLimits) -> Fixture {
    let (sink, metrics, distributor) = recording(limits);
    let any_port = Some("127.0.0.1:0".to_string());
    let settings =
        OtlpSettings { grpc_endpoint: any_port.clone(), http_endpoint: any_port, ..settings };
    let server = OtlpServer::bind(settings, distributor).await.unwrap();
    let (grpc, http) = (server.grpc_address().unwrap(), server.http_address().unwrap());
    let (stop, stopped) = oneshot::channel::<()>();
    let server = tokio::spawn(server.serve(async move { drop(stopped.await) }));
    Fixture { sink, metrics, grpc, http, stop: Some(stop), server }
}

impl Fixture {
    fn requests(&self) -> Vec<(String, Bytes)> {
        self.sink
            .requests
            .lock()
            .iter()
            .map(|(tenant, request)| (tenant.to_string(), request.clone()))
            .collect()
    }

    fn fail_next(&self, error: Error) {
        *self.sink.error.lock() = Some(error);
    }

    /// Sends a request over HTTP/2, without TLS and without an upgrade from HTTP/1, and returns the
    /// answer.
    async fn http(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Answer {
        let uri = format!("http://{}{path}", self.http);
        let mut request = http::Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = tonic::body::Body::new(http_body_util::Full::new(body.into()));
        let response = connect(self.http).await.oneshot(request.body(body).unwrap()).await.unwrap();
        let (parts, body) = response.into_parts();
        let header = |name| {
            parts
                .headers
                .get(name)
                .map(|value: &http::HeaderValue| value.to_str().unwrap().to_string())
        };
        Answer {
            status: parts.status,
            content_type: header(http::header::CONTENT_TYPE),
            retry_after: header(http::header::RETRY_AFTER),
            headers: parts.headers.clone(),
            body: to_bytes(Body::new(body), usize::MAX).await.unwrap(),
        }
    }

    async fn post(&self, content_type: &str, body: impl Into<Bytes>) -> Answer {
        self.http(Method::POST, "/v1/traces", &[("content-type", content_type)], body).await
    }

    async fn export(
        &self,
        message: Vec<u8>,
        org_ids: &[&str],
        compression: Option<CompressionEncoding>,
    ) -> Result<Bytes, tonic::Status> {
        let mut grpc = tonic::client::Grpc::new(connect(self.grpc).await);
        if let Some(compression) = compression {
            grpc = grpc.send_compressed(compression);
        }
        grpc.ready().await.unwrap();
        let mut request = tonic::Request::new(Bytes::from(message));
        for id in org_ids {
            request.metadata_mut().append("x-scope-orgid", MetadataValue::try_from(*id).unwrap());
        }
        let path = http::uri::PathAndQuery::from_static(
            "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
        );
        grpc.unary(request, path, RawCodec).await.map(tonic::Response::into_inner)
    }
}

#[derive(Debug)]
struct Answer {
    status: StatusCode,
    content_type: Option<String>,
    retry_after: Option<String>,
    headers: http::HeaderMap,
    body: Bytes,
}

/// Compares everything but the headers that have no field of their own.
impl PartialEq for Answer {
    fn eq(&self, other: &Self) -> bool {
        let parts = |answer: &Self| {
            (
                answer.status,
                answer.content_type.clone(),
                answer.retry_after.clone(),
                answer.body.clone(),
            )
        };
        parts(self) == parts(other)
    }
}

impl Answer {
    fn text(status: u16, content_type: &str, body: &'static [u8]) -> Self {
        Self {
            status: StatusCode::from_u16(status).unwrap(),
            content_type: Some(content_type.into()),
            retry_after: None,
            headers: http::HeaderMap::new(),
            body: Bytes::from_static(body),
        }
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// HTTP status, and code and message of the protobuf status in the body.
    fn proto_status(&self) -> (u16, i32, String) {
        assert_eq!(self.content_type.as_deref(), Some(PROTOBUF));
        let status = RpcStatus::decode(self.body.clone()).unwrap();
        (self.status.as_u16(), status.code, status.message)
    }
}

pub(super) async fn connect(address: SocketAddr) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

const PROTOBUF: &str = "application/x-protobuf";
const NO_TENANT: &str =
    "no org id: the X-Scope-OrgID header is required because multitenancy is enabled";
const JSON: &str = "application/json";

fn request() -> Vec<u8> {
    request_named("GET /")
}

fn request_named(name: &str) -> Vec<u8> {
    let span =
        Span { trace_id: vec![1; 16], span_id: vec![2; 8], name: name.into(), ..Span::default() };
    let scope_spans = vec![ScopeSpans { spans: vec![span], ..ScopeSpans::default() }];
    ExportTraceServiceRequest {
        resource_spans: vec![ResourceSpans { scope_spans, ..ResourceSpans::default() }],
    }
    .encode_to_vec()
}

fn request_json() -> String {
    format!(
        r#"{{"resourceSpans":[{{"scopeSpans":[{{"spans":[{{"traceId":"{}","spanId":"{}","name":"GET /"}}]}}]}}]}}"#,
        "01".repeat(16),
        "02".repeat(8)
    )
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn single(request: Vec<u8>) -> Vec<(String, Bytes)> {
    vec![("single-tenant".into(), request.into())]
}

#[tokio::test]
async fn each_port_says_where_the_other_protocol_goes() {
    let fixture = serve(false).await;
    // Send over HTTP/1.1, as most exporters do, and with a large body. If the server did not read
    // the body, the client might never see the answer.
    let sent = http1(fixture.grpc, "/v1/traces", &request_named(&"x".repeat(1 << 20))).await;
    let expected = format!(
        "HTTP/1.1 415 this port takes OTLP over gRPC; OTLP over HTTP goes to port {}",
        fixture.http.port()
    );
    assert!(sent.starts_with(&expected), "{sent}");
    let swapped = Fixture { grpc: fixture.http, ..fixture };
    let status = swapped.export(request(), &[], None).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert!(
        status
            .message()
            .starts_with("this port takes OTLP over HTTP; OTLP over gRPC goes to port "),
        "{status:?}"
    );
}

#[tokio::test]
async fn spans_that_were_not_kept_are_reported_as_partial_success() {
    let fixture = serve(false).await;
    *fixture.sink.rejected.lock() = Rejected {
        trace_ids: 0,
        span_ids: 1,
        in_future: 0,
        first: Some(DecodeError::SpanId { bits: 64 }),
    };
    let message = "spans rejected: 1 (0 with an invalid trace id, 1 with an invalid span id): span ids must be 64 bit and not all zero, received 64 bits";
    // Field 1 is a message with two fields: the number of rejected spans, and the text. The length
    // of the message includes the five bytes before the text. Both lengths are two-byte varints.
    assert_eq!(message.len(), 133);
    let protobuf = [&[0x0A, 138, 1, 0x08, 1, 0x12, 133, 1][..], message.as_bytes()].concat();
    assert_eq!(fixture.export(request(), &[], None).await.unwrap(), protobuf);
    assert_eq!(fixture.post(PROTOBUF, request()).await.body, protobuf);
    let answer = fixture.post(JSON, request_json()).await;
    let json: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
    assert_eq!(
        (answer.status, json),
        (
            StatusCode::OK,
            serde_json::json!({"partialSuccess": {"rejectedSpans": "1", "errorMessage": message}})
        )
    );
    assert_eq!(fixture.metrics.refused_spans("otlp/otlp_receiver", "http").get(), 2);
    assert_eq!(fixture.metrics.accepted_spans("otlp/otlp_receiver", "http").get(), 0);
}

/// Posts over HTTP/1.1; gives the whole answer.
async fn http1(address: SocketAddr, path: &str, body: &[u8]) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut connection = tokio::net::TcpStream::connect(address).await.unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: x\r\ncontent-type: {PROTOBUF}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    connection.write_all(head.as_bytes()).await.unwrap();
    connection.write_all(body).await.unwrap();
    let mut answer = Vec::new();
    connection.read_to_end(&mut answer).await.unwrap();
    String::from_utf8(answer).unwrap()
}

#[tokio::test]
async fn running_requests_are_answered_at_the_stop() {
    let mut fixture = serve(false).await;
    let held = fixture.sink.gate.acquire().await.unwrap();
    let mut grpc = tonic::client::Grpc::new(connect(fixture.grpc).await);
    grpc.ready().await.unwrap();
    let path = http::uri::PathAndQuery::from_static(
        "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
    );
    let under_way = tokio::spawn(async move {
        grpc.unary(tonic::Request::new(Bytes::from(request())), path, RawCodec).await
    });
    while fixture.metrics.inflight_bytes.get() == 0 {
        tokio::task::yield_now().await;
    }
    fixture.stop.take().unwrap().send(()).unwrap();
    tokio::task::yield_now().await;
    assert!(!fixture.server.is_finished());
    drop(held);
    under_way.await.unwrap().unwrap();
    (&mut fixture.server).await.unwrap().unwrap();
    assert_eq!(fixture.requests().len(), 1);
    assert!(tokio::net::TcpStream::connect(fixture.grpc).await.is_err());
    assert!(tokio::net::TcpStream::connect(fixture.http).await.is_err());
}

#[tokio::test]
async fn stop_does_not_wait_for_ever() {
    let settings =
        OtlpSettings { stop_timeout: Duration::from_millis(10), ..OtlpSettings::default() };
    let mut fixture = serve_with(settings, IngestionLimits::default()).await;
    let sink = fixture.sink.clone();
    let _held = sink.gate.acquire().await.unwrap();
    let address = fixture.http;
    let stuck = tokio::spawn(async move {
        let request = http::Request::post(format!("http://{address}/v1/traces"))
            .header("content-type", PROTOBUF);
        let body =
            tonic::body::Body::new(http_body_util::Full::new(Bytes::from(request_named("stuck"))));
        connect(address).await.oneshot(request.body(body).unwrap()).await
    });
    while fixture.metrics.inflight_bytes.get() == 0 {
        tokio::task::yield_now().await;
    }
    fixture.stop.take().unwrap().send(()).unwrap();
    (&mut fixture.server).await.unwrap().unwrap();
    stuck.abort();
}

#[tokio::test]
async fn taken_port_is_named() {
    let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = taken.local_addr().unwrap().to_string();
    let (.., distributor) = recording(IngestionLimits::default());
    let settings = OtlpSettings {
        grpc_endpoint: Some(endpoint.clone()),
        http_endpoint: None,
        ..OtlpSettings::default()
    };
    let error = OtlpServer::bind(settings, distributor).await.err().unwrap();
    assert!(error.message().contains(&endpoint), "{error}");
}
