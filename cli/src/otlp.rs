//! OTLP requests, and the client that sends them.

mod logs;

use std::{error::Error as _, io, sync::Arc, time::Duration};

use bytes::Bytes;
use clap::ValueEnum;
use hyper_util::rt::TokioIo;
use prost::Message;
use rand::RngExt;
use rustls::pki_types::ServerName;
use skein_base::{
    error::{Error, ErrorKind, Result},
    secret_url::without_credentials,
};
use skein_ingest::receivers::raw_codec::RawCodec;
use skein_proto::{
    otlp::{
        collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse},
        trace::v1::{ResourceSpans, Span},
    },
    rpc::RpcStatus,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::{
    codec::CompressionEncoding,
    codegen::http::uri::{PathAndQuery, Uri},
    transport::Channel,
};

pub use super::files::read as read_file;
use super::{
    access::{Access, advice, innermost},
    files::{self, Place},
};

/// Attempts for one request, the first included, at an endpoint that is away.
const ATTEMPTS_MAX: u64 = 8;
/// Attempts for one request at an endpoint that is busy. There are more of them, because it goes on
/// answering other requests.
const BUSY_ATTEMPTS_MAX: u64 = 40;
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The OTLP signal of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// Spans.
    Traces,
    /// Log records.
    Logs,
}

impl Signal {
    /// Returns the name of one item, for messages.
    pub fn item(self) -> &'static str {
        match self {
            Self::Traces => "span",
            Self::Logs => "log record",
        }
    }

    fn grpc_path(self) -> &'static str {
        match self {
            Self::Traces => "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
            Self::Logs => "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
        }
    }
}

/// One request, in protobuf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Payload {
    signal: Signal,
    request: Bytes,
    item_count: u64,
    place: Option<Place>,
}

impl Payload {
    /// Makes a request with spans that came from `place`.
    pub fn new(request: Bytes, place: Option<Place>) -> Self {
        Self::of_signal(Signal::Traces, request, place)
    }

    /// Makes a request that came from `place`.
    pub fn of_signal(signal: Signal, request: Bytes, place: Option<Place>) -> Self {
        // Log records have the field numbers of spans.
        Self { signal, item_count: files::span_count(&request), request, place }
    }

    /// Returns what the request contains.
    pub fn signal(&self) -> Signal {
        self.signal
    }

    /// Returns the number of spans or log records in the request.
    pub fn item_count(&self) -> u64 {
        self.item_count
    }

    /// Returns the size without compression.
    pub fn len(&self) -> usize {
        self.request.len()
    }

    /// Returns true if the request has no bytes.
    pub fn is_empty(&self) -> bool {
        self.request.is_empty()
    }

    /// Returns the request in protobuf.
    pub fn bytes(&self) -> &[u8] {
        &self.request
    }

    /// Returns the number of spans in the request.
    pub fn span_count(&self) -> u64 {
        if self.signal == Signal::Traces { self.item_count } else { 0 }
    }

    /// Returns the place in a file from which the request came.
    pub fn place(&self) -> Option<&Place> {
        self.place.as_ref()
    }

    /// Returns a request with spans, decoded. Errors: `Invalid`.
    pub fn decode(&self) -> Result<ExportTraceServiceRequest> {
        ExportTraceServiceRequest::decode(self.request.clone())
            .map_err(|error| Error::invalid("failed to decode an OTLP request").with_source(error))
    }

    /// Returns a payload from the same place with another request.
    pub fn with(&self, request: &ExportTraceServiceRequest) -> Self {
        Self::new(request.encode_to_vec().into(), self.place.clone())
    }

    /// Returns the request with other times and trace ids. Errors: `Invalid`.
    pub fn renewed(&self, renewal: Renewal) -> Result<Self> {
        if self.signal == Signal::Logs {
            return Ok(self.with_logs(logs::renewed(&self.request, renewal)?));
        }
        let mut request = self.decode()?;
        shift(&mut request.resource_spans, renewal.nanos);
        rename_traces(&mut request.resource_spans, renewal.trace_ids);
        Ok(self.with(&request))
    }

    fn with_logs(&self, request: Bytes) -> Self {
        Self::of_signal(Signal::Logs, request, self.place.clone())
    }

    /// Divides the request into requests of at most `bytes_max`. A larger span gets a request of
    /// its own. Errors: `Invalid`.
    pub fn split(self, bytes_max: usize) -> Result<Vec<Self>> {
        if self.len() <= bytes_max {
            return Ok(vec![self]);
        }
        if self.signal == Signal::Logs {
            let requests = logs::split(&self.request, bytes_max)?;
            return Ok(requests.into_iter().map(|request| self.with_logs(request)).collect());
        }
        let mut requests = vec![ExportTraceServiceRequest::default()];
        let mut bytes = 0;
        for mut resource in self.decode()?.resource_spans {
            for mut scope in std::mem::take(&mut resource.scope_spans) {
                let spans = std::mem::take(&mut scope.spans);
                let head_bytes = resource.encoded_len() + scope.encoded_len() + 2 * FIELD_BYTES_MAX;
                // The number of the request that already has the current resource and scope.
                let mut opened = 0;
                for span in spans {
                    let span_bytes = span.encoded_len() + FIELD_BYTES_MAX;
                    if bytes > 0 && bytes + head_bytes + span_bytes > bytes_max {
                        requests.push(ExportTraceServiceRequest::default());
                        bytes = 0;
                    }
                    let number = requests.len();
                    let Some(request) = requests.last_mut() else { continue };
                    if opened != number {
                        request.resource_spans.push(ResourceSpans {
                            scope_spans: vec![scope.clone()],
                            ..resource.clone()
                        });
                        bytes += head_bytes;
                        opened = number;
                    }
                    bytes += span_bytes;
                    if let Some(scope) = request
                        .resource_spans
                        .last_mut()
                        .and_then(|resource| resource.scope_spans.last_mut())
                    {
                        scope.spans.push(span);
                    }
                }
            }
        }
        Ok(requests.iter().map(|request| self.with(request)).collect())
    }
}

/// The most bytes that the key and the length of a field take.
const FIELD_BYTES_MAX: usize = 6;

/// Requests, read as they are needed.
pub type Payloads = Box<dyn Iterator<Item = Result<Payload>> + Send>;

/// The times of some spans, in Unix nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpanTimes {
    /// The earliest start.
    pub first_start: u64,
    /// The earliest end.
    pub first_end: u64,
    /// The latest end.
    pub last_end: u64,
}

impl SpanTimes {
    /// Returns the times of the spans in `requests`. None if no span has a start.
    pub fn of(requests: &[ResourceSpans]) -> Option<Self> {
        let spans = requests
            .iter()
            .flat_map(|resource| &resource.scope_spans)
            .flat_map(|scope| &scope.spans);
        spans.filter_map(Self::of_span).reduce(Self::and)
    }

    /// Returns None for a span without a start. If it is from Zipkin, its end is its duration.
    fn of_span(span: &Span) -> Option<Self> {
        let start = span.start_time_unix_nano;
        let end = span.end_time_unix_nano.max(start);
        (start > 0).then_some(Self { first_start: start, first_end: end, last_end: end })
    }

    /// Returns the times of both sets of spans together.
    pub fn and(self, other: Self) -> Self {
        Self {
            first_start: self.first_start.min(other.first_start),
            first_end: self.first_end.min(other.first_end),
            last_end: self.last_end.max(other.last_end),
        }
    }
}

/// Returns the latest end of the spans in `requests`, Unix nanoseconds. 0 if no span has a start.
pub fn last_end(requests: &[ResourceSpans]) -> u64 {
    SpanTimes::of(requests).map_or(0, |times| times.last_end)
}

/// How the times and ids of spans are changed before they are sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Renewal {
    /// All times are moved by so much.
    pub nanos: i64,
    /// Changes all trace ids, by exclusive or with this number. 0 leaves them unchanged.
    pub trace_ids: u128,
}

/// Combines the trace ids of a request with `mask`. The same mask makes the same ids, so traces
/// that are spread over several requests stay whole, and links between traces still lead to them.
pub fn rename_traces(requests: &mut [ResourceSpans], mask: u128) {
    for span in requests
        .iter_mut()
        .flat_map(|resource| &mut resource.scope_spans)
        .flat_map(|scope| &mut scope.spans)
    {
        rename_trace(&mut span.trace_id, mask);
        span.links.iter_mut().for_each(|link| rename_trace(&mut link.trace_id, mask));
    }
}

fn rename_trace(id: &mut Vec<u8>, mask: u128) {
    if let Ok(bytes) = <[u8; 16]>::try_from(id.as_slice()) {
        *id = (u128::from_be_bytes(bytes) ^ mask).to_be_bytes().to_vec();
    }
}

/// A zero time stays zero: it means that none is known.
fn move_time(time: &mut u64, nanos: i64) {
    if *time != 0 {
        *time = time.saturating_add_signed(nanos);
    }
}

/// Moves every time of a request by `nanos`.
pub fn shift(requests: &mut [ResourceSpans], nanos: i64) {
    let moved = |time: &mut u64| move_time(time, nanos);
    for span in requests
        .iter_mut()
        .flat_map(|resource| &mut resource.scope_spans)
        .flat_map(|scope| &mut scope.spans)
    {
        // If a span has no start, its end is its duration, so leave it. Zipkin has such spans.
        if span.start_time_unix_nano != 0 {
            moved(&mut span.end_time_unix_nano);
        }
        moved(&mut span.start_time_unix_nano);
        span.events.iter_mut().for_each(|event| moved(&mut event.time_unix_nano));
    }
}

/// Compression of requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// gzip.
    Gzip,
    /// zstd, level 1.
    Zstd,
}

/// The transport of OTLP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    /// POST to `/v1/traces`.
    Http,
    /// The OTLP gRPC trace service.
    Grpc,
}

/// Called with the reason each time that a request has to wait and be sent again.
type OnWait = dyn Fn(&Error) + Send + Sync;

/// Sends requests to one OTLP endpoint. Cheap to clone; each clone shares the connections.
#[derive(Clone)]
pub struct Sender {
    wire: Wire,
    /// The address as it is shown.
    endpoint: String,
    access: Access,
    compression: Compression,
    waiting: Option<Arc<OnWait>>,
}

#[derive(Clone)]
enum Wire {
    Http { client: reqwest::Client, url: String },
    Grpc { channel: Channel },
}

/// A request that was answered.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sent {
    /// Attempts that were refused before.
    pub retries: u64,
    /// Spans that the endpoint did not keep.
    pub rejected_spans: u64,
    /// The reason why they were not kept.
    pub rejected_because: String,
}

impl Sender {
    /// Makes a sender to `endpoint`: `http://host:port`, `grpc://host:port`, or `host:port` with a
    /// protocol; with TLS `https://` and `grpcs://`. Connects at the first request. Errors:
    /// `Invalid` for an endpoint that is no address, and for certificates that cannot be used.
    pub fn new(
        endpoint: &str,
        protocol: Option<Protocol>,
        access: impl Into<Access>,
        compression: Compression,
    ) -> Result<Self> {
        let access = access.into();
        let shown = without_credentials(endpoint);
        let (scheme, address) = endpoint.split_once("://").unwrap_or(("http", endpoint));
        let (of_scheme, has_tls) = match scheme {
            "http" => (Protocol::Http, false),
            "https" => (Protocol::Http, true),
            "grpc" => (Protocol::Grpc, false),
            // `grpc+tls` is Arrow's name for this, which the Python package uses too.
            "grpcs" | "grpc+tls" => (Protocol::Grpc, true),
            _ => {
                return Err(Error::invalid(format!(
                    "endpoint {shown}: use http:// or grpc://, or https:// or grpcs:// for TLS"
                )));
            }
        };
        let address = address.trim_end_matches('/');
        let wire = match protocol.unwrap_or(of_scheme) {
            Protocol::Grpc => Wire::Grpc {
                channel: channel(address, has_tls, &access)
                    .map_err(|error| error.context(format!("endpoint {shown}")))?,
            },
            Protocol::Http => {
                let scheme = if has_tls { "https" } else { "http" };
                let path = if address.contains('/') { "" } else { "/v1/traces" };
                let url = format!("{scheme}://{address}{path}");
                Wire::Http { client: super::http::client(&url, &access)?, url }
            }
        };
        Ok(Self { wire, endpoint: shown, access, compression, waiting: None })
    }

    /// Returns a sender that names another tenant and shares the connections of this one.
    pub fn for_tenant(&self, tenant: String) -> Self {
        let mut sender = self.clone();
        sender.access.tenant = Some(tenant);
        sender
    }

    /// Calls `waiting` with the reason before each new attempt.
    pub fn on_wait(self, waiting: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        Self { waiting: Some(Arc::new(waiting)), ..self }
    }

    /// Sends one request. If the endpoint is busy or does not answer, tries again a limited number
    /// of times, with growing pauses. If the request is too large for the endpoint, divides it.
    /// Errors: the endpoint's last answer.
    pub async fn send(&self, payload: &Payload) -> Result<Sent> {
        let mut all = Sent::default();
        let mut waiting = vec![payload.clone()];
        while let Some(part) = waiting.pop() {
            let bytes_max = match self.send_whole(&part).await? {
                Answer::Taken(sent) => {
                    all.add(sent);
                    continue;
                }
                Answer::TooLarge { bytes_max } => bytes_max,
            };
            all.retries += 1;
            if part.item_count() <= 1 {
                return Err(Error::invalid(format!(
                    "{} accepts at most {bytes_max} bytes per request, but a single {} has {}: raise overrides.defaults.ingestion.burst_size_bytes on that server",
                    self.endpoint,
                    part.signal.item(),
                    part.len()
                )));
            }
            waiting.extend(part.split(bytes_max)?.into_iter().rev());
        }
        Ok(all)
    }

    async fn send_whole(&self, payload: &Payload) -> Result<Answer> {
        let mut retries = 0;
        let mut backoff = BACKOFF_MIN;
        loop {
            let error = match self.attempt(payload).await {
                Ok(answer) => return Ok(Answer::Taken(sent(&answer, retries))),
                Err(error) => error,
            };
            retries += 1;
            let attempts_max = match error.kind() {
                ErrorKind::Exhausted => BUSY_ATTEMPTS_MAX,
                ErrorKind::Unavailable => ATTEMPTS_MAX,
                _ => 0,
            };
            if let Some(bytes_max) = burst_bytes(error.message())
                && payload.len() > bytes_max
            {
                return Ok(Answer::TooLarge { bytes_max });
            }
            if retries >= attempts_max {
                return Err(error);
            }
            if let Some(waiting) = &self.waiting {
                waiting(&error);
            }
            let jitter = rand::rng().random_range(0.5..1.0);
            tokio::time::sleep(backoff.mul_f64(jitter)).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn attempt(&self, payload: &Payload) -> Result<Bytes> {
        match &self.wire {
            Wire::Http { client, url } => self.post(client, url, payload).await,
            Wire::Grpc { channel } => self.export(channel.clone(), payload).await,
        }
    }

    async fn post(
        &self,
        client: &reqwest::Client,
        traces_url: &str,
        payload: &Payload,
    ) -> Result<Bytes> {
        let url = match (payload.signal, traces_url.strip_suffix("traces")) {
            (Signal::Traces, _) => traces_url.to_owned(),
            (Signal::Logs, Some(base)) => format!("{base}logs"),
            (Signal::Logs, None) => {
                let why = format!("the path for logs beside {} is unknown", self.endpoint);
                return Err(Error::not_found(why));
            }
        };
        let body = &payload.request;
        let mut request = client.post(url).header("Content-Type", "application/x-protobuf");
        let compressed = |bytes: std::io::Result<Vec<u8>>| {
            bytes.map_err(|error| Error::internal("compressing").with_source(error))
        };
        request = match self.compression {
            Compression::None => request.body(body.clone()),
            Compression::Gzip => {
                request.header("Content-Encoding", "gzip").body(compressed(gzip(body))?)
            }
            Compression::Zstd => request
                .header("Content-Encoding", "zstd")
                .body(compressed(zstd::encode_all(body.as_ref(), 1))?),
        };
        for (name, value) in self.access.headers() {
            request = request.header(name, value);
        }
        let response = request.send().await.map_err(|error| self.unreachable(&error))?;
        let status = response.status();
        self.access.warn_if_tenant_is_ignored(response.headers());
        // Reading to the end lets the connection be used again.
        let answer = response.bytes().await.map_err(|error| self.unreachable(&error))?;
        if status.is_success() {
            return Ok(answer);
        }
        let kind = match status.as_u16() {
            401 | 403 => ErrorKind::Denied,
            // These codes come from another port, such as that of gRPC.
            404 | 405 | 415 => ErrorKind::NotFound,
            429 => ErrorKind::Exhausted,
            502..=504 => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        };
        Err(self.refused(payload.signal, kind, &status.to_string(), &refusal(&answer)))
    }

    async fn export(&self, channel: Channel, payload: &Payload) -> Result<Bytes> {
        let mut client = tonic::client::Grpc::new(channel);
        client = match self.compression {
            Compression::None => client,
            Compression::Gzip => client.send_compressed(CompressionEncoding::Gzip),
            Compression::Zstd => client.send_compressed(CompressionEncoding::Zstd),
        };
        client.ready().await.map_err(|error| self.unreachable(&error))?;
        let mut request = tonic::Request::new(payload.request.clone());
        for (name, value) in self.access.headers() {
            let value = value.parse().map_err(|error| {
                Error::invalid(format!("invalid value for header {name}")).with_source(error)
            })?;
            request.metadata_mut().insert(name, value);
        }
        let path = PathAndQuery::from_static(payload.signal.grpc_path());
        let body = |answer: tonic::Response<Bytes>| {
            self.access.warn_if_tenant_is_ignored(answer.metadata().as_ref());
            answer.into_inner()
        };
        client.unary(request, path, RawCodec).await.map(body).map_err(|status| {
            use tonic::Code::{
                Aborted, DeadlineExceeded, PermissionDenied, ResourceExhausted, Unauthenticated,
                Unavailable, Unimplemented, Unknown,
            };
            let kind = match status.code() {
                // If there was no connection, the status has another error as its source.
                Unavailable | Unknown if status.source().is_some() => {
                    return self.unreachable(&status);
                }
                ResourceExhausted => ErrorKind::Exhausted,
                Unavailable | Aborted | DeadlineExceeded | Unknown => ErrorKind::Unavailable,
                Unauthenticated | PermissionDenied => ErrorKind::Denied,
                Unimplemented => ErrorKind::NotFound,
                _ => ErrorKind::Invalid,
            };
            self.refused(payload.signal, kind, &format!("{:?}", status.code()), status.message())
        })
    }

    /// Returns the error for an endpoint that gave no answer.
    fn unreachable(&self, error: &dyn std::error::Error) -> Error {
        let cause = innermost(error);
        if let Some(advice) = advice(&cause) {
            // `Denied` makes `send` give up at once, because another attempt would fail too.
            let why = format!("no response from {}: {cause}: {advice}", self.endpoint);
            return Error::new(ErrorKind::Denied, why);
        }
        let hint = match &self.wire {
            _ if cause.contains("refused") => ": is a server running there?",
            Wire::Http { url, .. } if url.contains(":4317/") => {
                ": port 4317 usually serves gRPC; use grpc://HOST:4317"
            }
            Wire::Grpc { .. } if self.endpoint.contains(":4318") => {
                ": port 4318 usually serves HTTP; use http://HOST:4318"
            }
            _ => "",
        };
        Error::unavailable(format!("no response from {}: {cause}{hint}", self.endpoint))
    }

    /// Returns the error for an answer that is no success.
    fn refused(&self, signal: Signal, kind: ErrorKind, code: &str, why: &str) -> Error {
        // Tempo reports a missing tenant with a code that usually means "try again", which would
        // not help.
        let is_without_tenant = why.contains("no org id");
        let kind = if is_without_tenant { ErrorKind::Denied } else { kind };
        let hint = match kind {
            _ if is_without_tenant => "; specify a tenant with --tenant",
            ErrorKind::Denied if self.access.authorization.is_none() => {
                "; set SKEIN_KEY to your API key"
            }
            ErrorKind::Exhausted if why.contains("RATE_LIMITED") => {
                " The limits are overrides.defaults.ingestion.rate_limit_bytes and burst_size_bytes."
            }
            // Skein's own message already says what to do.
            ErrorKind::NotFound if signal == Signal::Traces && !why.contains("OTLP") => {
                ": traces go to the OTLP port, by default http://HOST:4318 or grpc://HOST:4317"
            }
            _ => "",
        };
        let why = if why.is_empty() { String::new() } else { format!(": {why}") };
        let item = signal.item();
        Error::new(kind, format!("{} rejected the {item}s ({code}){why}{hint}", self.endpoint))
    }
}

/// The result of sending a request once.
enum Answer {
    Taken(Sent),
    /// The endpoint never takes more than `bytes_max` at once.
    TooLarge {
        bytes_max: usize,
    },
}

impl Sent {
    fn add(&mut self, other: Self) {
        self.retries += other.retries;
        self.rejected_spans += other.rejected_spans;
        if !other.rejected_because.is_empty() {
            self.rejected_because = other.rejected_because;
        }
    }
}

/// Returns the most bytes that a receiver takes at once, if its refusal says so. Tempo and Skein
/// write `burst: 20000000 bytes` when a tenant sends too much.
fn burst_bytes(refusal: &str) -> Option<usize> {
    let (_, rest) = refusal.split_once("burst: ")?;
    let (number, _) = rest.split_once(" bytes")?;
    number.parse().ok().filter(|bytes| *bytes > 0)
}

/// Returns a connection to the gRPC server at `address`, made at the first request.
fn channel(address: &str, has_tls: bool, access: &Access) -> Result<Channel> {
    let endpoint = Channel::from_shared(format!("http://{address}"))
        .map_err(|error| Error::invalid("invalid address").with_source(error))?;
    if !has_tls {
        return Ok(endpoint.connect_lazy());
    }
    let origin = format!("https://{address}")
        .parse()
        .map_err(|error| Error::invalid("invalid address").with_source(error))?;
    let mut config = access.tls()?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    let connect = tower::service_fn(move |uri: Uri| {
        let connector = connector.clone();
        async move {
            // An address of IPv6 stands in brackets.
            let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
            let stream = TcpStream::connect((host.as_str(), uri.port_u16().unwrap_or(443))).await?;
            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            Ok::<_, io::Error>(TokioIo::new(connector.connect(name, stream).await?))
        }
    });
    Ok(endpoint.origin(origin).connect_with_connector_lazy(connect))
}

fn sent(answer: &Bytes, retries: u64) -> Sent {
    let partial = ExportTraceServiceResponse::decode(answer.clone())
        .ok()
        .and_then(|answer| answer.partial_success)
        .unwrap_or_default();
    Sent {
        retries,
        rejected_spans: partial.rejected_spans.max(0) as u64,
        rejected_because: partial.error_message,
    }
}

/// Longest text of an answer that is shown.
const REFUSAL_CHARS_MAX: usize = 300;

/// Returns the text of a refusal: a `google.rpc.Status` in protobuf, or what a proxy in between
/// wrote.
fn refusal(body: &Bytes) -> String {
    let of_status = RpcStatus::decode(body.clone())
        .ok()
        .map(|status| status.message)
        .filter(|message| !message.is_empty());
    let text = of_status.unwrap_or_else(|| String::from_utf8_lossy(body).into_owned());
    text.trim()
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .take(REFUSAL_CHARS_MAX)
        .collect()
}

/// Compresses a body with gzip, at the fastest level.
fn gzip(body: &[u8]) -> std::io::Result<Vec<u8>> {
    use std::io::Write;
    let mut encoder = flate2::write::GzEncoder::new(
        Vec::with_capacity(body.len() / 3),
        flate2::Compression::fast(),
    );
    encoder.write_all(body)?;
    encoder.finish()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_proto::otlp::trace::v1::{
        ScopeSpans, Span,
        span::{Event, Link},
    };

    use super::*;

    /// Returns a request of spans from one time to another, and an empty scope.
    fn request(spans: &[(u64, u64)]) -> ExportTraceServiceRequest {
        let spans = spans
            .iter()
            .map(|(start, end)| Span {
                start_time_unix_nano: *start,
                end_time_unix_nano: *end,
                events: vec![Event { time_unix_nano: *start, ..Event::default() }],
                ..Span::default()
            })
            .collect();
        let scope_spans =
            vec![ScopeSpans { spans, ..ScopeSpans::default() }, ScopeSpans::default()];
        ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans { scope_spans, ..ResourceSpans::default() }],
        }
    }

    #[test]
    fn large_requests_are_split_without_losing_a_span_or_its_resource() {
        let mut whole = request(&(1..=100).map(|time| (time, time + 1)).collect::<Vec<_>>());
        whole.resource_spans[0].schema_url = "r".into();
        whole.resource_spans[0].scope_spans[0].schema_url = "s".into();
        whole.resource_spans.push(request(&[(200, 201)]).resource_spans.remove(0));
        let payload = Payload::new(whole.encode_to_vec().into(), None);
        assert_eq!(
            payload.clone().split(payload.len()).unwrap(),
            std::slice::from_ref(&payload),
            "small enough"
        );
        for bytes_max in [1, 100, 1_000] {
            let parts = payload.clone().split(bytes_max).unwrap();
            assert!(
                parts.iter().all(|part| part.len() <= bytes_max || part.span_count() == 1),
                "{bytes_max}"
            );
            assert_eq!(parts.iter().map(Payload::span_count).sum::<u64>(), 101);
            let mut starts = Vec::new();
            for resource in parts.iter().flat_map(|part| part.decode().unwrap().resource_spans) {
                for scope in resource.scope_spans {
                    let spans = scope.spans.iter().map(|span| span.start_time_unix_nano);
                    starts.extend(spans.map(|start| {
                        (start, resource.schema_url.clone(), scope.schema_url.clone())
                    }));
                }
            }
            let expected = |start| {
                if start > 100 {
                    (start, String::new(), String::new())
                } else {
                    (start, "r".to_owned(), "s".to_owned())
                }
            };
            assert_eq!(starts, (1..=100).chain([200]).map(expected).collect::<Vec<_>>());
        }
    }

    #[test]
    fn refusals_are_readable_as_protobuf_and_text() {
        let status = RpcStatus { code: 14, message: "no org id".into(), details: Vec::new() };
        assert_eq!(refusal(&status.encode_to_vec().into()), "no org id");
        assert_eq!(refusal(&Bytes::from_static(b"404 page\nnot found\n")), "404 page not found");
    }

    #[test]
    fn a_shift_moves_every_known_time() {
        let mut request = request(&[(100, 200), (0, 0), (0, 30)]);
        assert_eq!(last_end(&request.resource_spans), 200);
        let times = SpanTimes { first_start: 100, first_end: 200, last_end: 200 };
        assert_eq!(SpanTimes::of(&request.resource_spans), Some(times));
        shift(&mut request.resource_spans, 50);
        let spans = &request.resource_spans[0].scope_spans[0].spans;
        assert_eq!(
            (
                spans[0].start_time_unix_nano,
                spans[0].end_time_unix_nano,
                spans[0].events[0].time_unix_nano
            ),
            (150, 250, 150)
        );
        assert_eq!((spans[1].start_time_unix_nano, spans[1].end_time_unix_nano), (0, 0));
        assert_eq!(
            (spans[2].start_time_unix_nano, spans[2].end_time_unix_nano),
            (0, 30),
            "a duration without a time"
        );
    }

    #[test]
    fn renamed_traces_stay_apart_and_linked() {
        let span = |trace: u8, link: u8| Span {
            trace_id: vec![trace; 16],
            links: vec![Link { trace_id: vec![link; 16], ..Link::default() }],
            ..Span::default()
        };
        let spans = vec![span(1, 2), span(2, 1)];
        let scope_spans = vec![ScopeSpans { spans, ..ScopeSpans::default() }];
        let mut request = [ResourceSpans { scope_spans, ..ResourceSpans::default() }];
        rename_traces(&mut request, 3);
        let spans = &request[0].scope_spans[0].spans;
        assert_eq!(spans[0].trace_id, [vec![1; 15], vec![2]].concat());
        assert_eq!(spans[0].links[0].trace_id, spans[1].trace_id);
        assert_eq!(spans[1].links[0].trace_id, spans[0].trace_id);
    }

    #[test]
    fn endpoints_say_their_protocol() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _inside = runtime.enter();
        let sender =
            |endpoint: &str, protocol| Sender::new(endpoint, protocol, None, Compression::None);
        let http = |endpoint: &str, protocol| match sender(endpoint, protocol).unwrap().wire {
            Wire::Http { url, .. } => Some(url),
            Wire::Grpc { .. } => None,
        };
        assert_eq!(http("http://a:4318", None).as_deref(), Some("http://a:4318/v1/traces"));
        assert_eq!(
            http("a:4318/otlp/v1/traces", None).as_deref(),
            Some("http://a:4318/otlp/v1/traces")
        );
        assert_eq!(http("grpc://a:4317", None), None);
        assert_eq!(http("a:4317", Some(Protocol::Grpc)), None);
        assert!(sender("ftp://a", None).err().unwrap().message().contains("https://"));
    }

    #[test]
    fn a_refusal_says_how_much_is_taken_at_once() {
        let refusal = "RATE_LIMITED: batch size (21 bytes) exceeds ingestion limit (local: 10 bytes/s, global: 0 bytes/s, burst: 20 bytes) while …";
        assert_eq!(burst_bytes(refusal), Some(20));
        assert_eq!(burst_bytes("too many requests"), None);
    }
}
