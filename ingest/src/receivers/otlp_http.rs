//! OTLP over HTTP: `POST /v1/traces` and `POST /v1/logs` with protobuf or JSON, over HTTP/1.1 and HTTP/2. Status codes
//! and messages are those of Tempo's receiver, which is the OpenTelemetry collector's. The exception
//! is a body that is too large, for which OTLP requires 413.

use std::sync::Arc;

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use prost::Message;
use skein_base::error::Result;
use skein_spans::otlp::decode::Rejected;
use tower_http::cors::CorsLayer;

use super::{
    Receiver, Refusal, accepted,
    body::Compressed,
    endpoints::{self, Endpoints},
    json,
    refusals::Protocol,
    size_limit, status,
};
use crate::distributor::Source;

const SOURCE: Source = Source { receiver: "otlp/otlp_receiver", transport: "http" };

/// Returns the router of the OTLP HTTP port. It accepts traces on the path of `endpoints`. Requests
/// to other paths get an answer that names the right path. Bodies may have up to `body_bytes_max`
/// bytes, compressed and uncompressed. Without `cors`, browsers refuse to send.
pub fn router(
    receiver: Arc<Receiver>,
    body_bytes_max: usize,
    endpoints: Arc<Endpoints>,
    cors: Option<CorsLayer>,
) -> Router {
    let router = Router::new().fallback(answer).with_state(Arc::new(OtlpHttp {
        receiver,
        body_bytes_max,
        endpoints,
    }));
    match cors {
        Some(cors) => router.layer(cors),
        None => router,
    }
}

/// The values that all requests to the port share.
struct OtlpHttp {
    receiver: Arc<Receiver>,
    body_bytes_max: usize,
    endpoints: Arc<Endpoints>,
}

/// The media type of a request body. The answer has the same type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MediaType {
    Protobuf,
    Json,
}

impl MediaType {
    fn of(headers: &HeaderMap) -> Option<Self> {
        let value = headers.get(header::CONTENT_TYPE)?.to_str().ok()?;
        let media_type = value.split(';').next().unwrap_or_default().trim();
        [Self::Protobuf, Self::Json]
            .into_iter()
            .find(|known| media_type.eq_ignore_ascii_case(known.name()))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Protobuf => "application/x-protobuf",
            Self::Json => "application/json",
        }
    }
}

/// The OTLP signal of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Signal {
    Traces,
    Logs,
}

async fn answer(State(otlp): State<Arc<OtlpHttp>>, request: Request) -> Response {
    let refused = match check(&otlp, &request) {
        Ok((signal, media_type)) => return export(&otlp, signal, media_type, request).await,
        Err(refused) => *refused,
    };
    otlp.receiver.report_unsupported(&request);
    endpoints::drain(request.into_body(), otlp.body_bytes_max).await;
    refused
}

/// Checks everything except the body, and returns what the body contains. Errors: the answer to a
/// request that cannot contain traces or logs.
fn check(otlp: &OtlpHttp, request: &Request) -> Result<(Signal, MediaType), Box<Response>> {
    let (path, endpoints) = (request.uri().path(), &otlp.endpoints);
    let signal = if is_same_path(path, &endpoints.http_path) {
        Signal::Traces
    } else if is_same_path(path, &endpoints.http_logs_path)
        && otlp.receiver.takes_logs(request.headers())
    {
        Signal::Logs
    } else {
        return Err(Box::new(if skein_net::is_grpc(request.headers()) {
            tonic::Status::unimplemented(endpoints.answer_to_grpc_on_http_port()).into_http()
        } else {
            text(StatusCode::NOT_FOUND, &endpoints.answer_on_other_path(path))
        }));
    };
    if request.method() != Method::POST {
        let mut refused =
            text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed, supported: [POST]");
        refused.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
        return Err(Box::new(refused));
    }
    MediaType::of(request.headers()).map(|media_type| (signal, media_type)).ok_or_else(|| {
        Box::new(text(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "unsupported media type, supported: [application/json, application/x-protobuf]",
        ))
    })
}

/// Returns true if two paths are equal, apart from repeated slashes and a slash at the end. Such
/// slashes appear when programs join the parts of an address.
fn is_same_path(path: &str, other: &str) -> bool {
    let names = |path| str::split(path, '/').filter(|name| !name.is_empty());
    names(path).eq(names(other))
}

/// Stores the content of a request that passed [`check`], and writes the answer.
async fn export(
    otlp: &OtlpHttp,
    signal: Signal,
    media_type: MediaType,
    request: Request,
) -> Response {
    let reporter = otlp.receiver.reporter(request.headers(), Protocol::Http);
    match reporter.watch(receive(otlp, signal, media_type, request)).await {
        Ok(rejected) => {
            let body = match media_type {
                MediaType::Protobuf => accepted::protobuf(&rejected),
                MediaType::Json => accepted::json(&rejected),
            };
            respond(StatusCode::OK, media_type, body)
        }
        Err(refusal) => refused(media_type, &refusal),
    }
}

async fn receive(
    otlp: &OtlpHttp,
    signal: Signal,
    media_type: MediaType,
    request: Request,
) -> Result<Rejected, Refusal> {
    let (parts, body) = request.into_parts();
    let message = message(otlp, signal, media_type, &parts.headers, body).await?;
    match signal {
        Signal::Traces => otlp.receiver.receive(SOURCE, &parts, message).await,
        Signal::Logs => {
            otlp.receiver.receive_logs(&parts.headers, message).await.map(|()| Rejected::default())
        }
    }
}

/// Reads a body and returns its request as protobuf.
async fn message(
    otlp: &OtlpHttp,
    signal: Signal,
    media_type: MediaType,
    headers: &HeaderMap,
    body: Body,
) -> Result<Bytes> {
    let body_bytes_max = otlp.body_bytes_max;
    let body = Compressed::read(&otlp.receiver, headers, body, body_bytes_max).await?;
    if body.is_plain() && media_type == MediaType::Protobuf {
        return Ok(body.into_bytes());
    }
    body.work(move |body| {
        let body = body.inflate(body_bytes_max)?;
        match (media_type, signal) {
            (MediaType::Protobuf, _) => Ok(body),
            (MediaType::Json, Signal::Traces) => json::to_protobuf(&body),
            (MediaType::Json, Signal::Logs) => json::logs::to_protobuf(&body),
        }
    })
    .await
}

fn refused(media_type: MediaType, refusal: &Refusal) -> Response {
    let status = status::of_refusal(refusal);
    let body = match media_type {
        MediaType::Protobuf => status.encode_to_vec(),
        MediaType::Json => status::to_json(&status, refusal.retry_after),
    };
    let code = if size_limit::is_large_body(&refusal.error) {
        StatusCode::PAYLOAD_TOO_LARGE
    } else {
        status::http(&refusal.error)
    };
    let mut response = endpoints::with_reason(respond(code, media_type, body), &status.message);
    if let Some(after) = refusal.retry_after
        && matches!(
            response.status(),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        )
    {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(after.as_secs()));
    }
    response
}

fn respond(status: StatusCode, media_type: MediaType, body: impl Into<Body>) -> Response {
    (status, [(header::CONTENT_TYPE, media_type.name())], body.into()).into_response()
}

fn text(status: StatusCode, sentence: &str) -> Response {
    endpoints::refusal(status, sentence).map(Body::from)
}
