//! OTel-Arrow over gRPC:
//! `opentelemetry.proto.experimental.arrow.v1.ArrowTracesService/ArrowTraces`, on the port of OTLP,
//! where the collector's exporter looks for it.
//!
//! The client sends batches in a stream. Each gets an answer when its spans are durable. Some
//! batches are stored at the same time, so answers can come in another order.
//!
//! A batch can have headers of its own. They replace the headers of the stream that have the same
//! names. So a collector can send the spans of many tenants in one stream.
//!
//! Tables build on schemas and dictionaries of earlier batches. If a batch cannot be decoded, later
//! ones would come out wrong. So the stream ends after the answer to this batch, and the client
//! opens a new one.

use std::sync::Arc;

use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::{self, BoxFuture},
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use prost::Message;
use skein_base::{
    error::{Error, Result},
    memory::buffers::Buffers,
    tenant::TenantId,
};
use skein_net::{access::require_tenant, tenant::TENANT_HEADER};
use skein_proto::otel_arrow::{BatchArrowRecords, BatchStatus};
use skein_spans::{otlp::decode::Rejected, payload::Payload};
use tokio::sync::watch;
use tonic::{
    Code, Request, Response, Status, Streaming, body::Body, codegen::http, server::StreamingService,
};

use super::{
    NO_METRICS, Receiver, Refusal, grpc,
    refusals::{Protocol, Reason},
    serving, size_limit, span_metrics, status, tenant,
};
use crate::{
    distributor::Source,
    otel_arrow::{
        hpack,
        join::{Joined, join},
        streams::{Streams, Tables},
    },
};

/// The path of the only method that is accepted. Calls for logs and metrics are refused, as over
/// OTLP.
pub(super) const PATH: &str =
    "/opentelemetry.proto.experimental.arrow.v1.ArrowTracesService/ArrowTraces";

const SOURCE: Source = Source { receiver: "otelarrow/otelarrow_receiver", transport: "grpc" };

/// How many batches of a stream are stored at the same time. The next one is read when one of them
/// is done, so a client that sends too fast has to wait.
const BATCHES_MAX: usize = 8;

/// The headers that a batch can have of its own. All others are ignored.
const OWN_HEADERS: [&str; 2] = [TENANT_HEADER, NO_METRICS];

/// `ArrowTracesService`.
#[derive(Clone)]
pub struct OtelArrow {
    receiver: Arc<Receiver>,
    message_bytes_max: usize,
    stopped: watch::Receiver<bool>,
    /// Buffers for the log records of tables.
    records: Buffers,
}

impl OtelArrow {
    /// Makes a service that takes messages of up to `message_bytes_max` bytes. Streams end when
    /// `stopped` is true.
    pub fn new(
        receiver: Arc<Receiver>,
        message_bytes_max: usize,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        Self { receiver, message_bytes_max, stopped, records: Buffers::default() }
    }

    /// Answers a call of the method.
    pub(super) async fn answer(self, mut request: http::Request<Body>) -> http::Response<Body> {
        // The collector's exporter names zstd by its level, such as `zstdarrow5`.
        let encoding = request.headers_mut().get_mut(grpc::ENCODING);
        if let Some(encoding) = encoding.filter(|it| it.as_bytes().starts_with(b"zstdarrow")) {
            *encoding = HeaderValue::from_static("zstd");
        }
        grpc::server(self.message_bytes_max).streaming(self, request).await
    }

    /// Stores the `spans` spans of a batch. Returns those that were not kept because of their ids.
    async fn store(
        &self,
        headers: &HeaderMap,
        extensions: &Extensions,
        spans: u64,
        joined: Result<Joined>,
    ) -> Result<Rejected, Refusal> {
        if spans == 0 {
            // A batch may have no rows, but it needs the table of spans.
            return Ok(joined?.rejected);
        }
        let distributor = &self.receiver.distributor;
        let tenant = tenant::select(self.receiver.multitenancy_enabled, headers)
            .and_then(|tenant| require_tenant(extensions, &tenant).map(|()| tenant))
            .inspect_err(|_| self.receiver.count_lost(SOURCE, "no_tenant", spans))?;
        let Joined { table, rejected } = joined
            .inspect_err(|_| distributor.count_refused(SOURCE, &tenant, "invalid_table", spans))?;
        self.count_rejected(&tenant, &rejected);
        self.receiver.log_rejected(headers, &rejected);
        if let Some(table) = table {
            let spans = table.len() as u64;
            let payload = Payload::of_table(table, &self.records)?;
            let metrics = span_metrics(headers);
            let pushed = distributor.push(SOURCE, &tenant, payload, spans, metrics).await;
            let summary = pushed.map_err(|error| Refusal {
                retry_after: distributor.retry_after(&tenant, &error),
                error,
            })?;
            return Ok(Rejected { in_future: summary.rejected.in_future, ..rejected });
        }
        Ok(rejected)
    }

    fn count_rejected(&self, tenant: &TenantId, rejected: &Rejected) {
        for (reason, spans) in
            [("invalid_trace_id", rejected.trace_ids), ("invalid_span_id", rejected.span_ids)]
        {
            if spans > 0 {
                self.receiver.distributor.count_refused(SOURCE, tenant, reason, spans);
            }
        }
    }
}

impl StreamingService<Bytes> for OtelArrow {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = future::Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let (metadata, extensions, messages) = request.into_parts();
        let end = Arc::new(Mutex::new(None));
        let session = Session {
            service: self.clone(),
            headers: metadata.into_headers(),
            extensions: Arc::new(extensions),
            messages,
            stop: serving::signal(self.stopped.clone()).boxed(),
            header_decoder: hpack::Decoder::default(),
            streams: Streams::default(),
            end: end.clone(),
        };
        let answers = stream::unfold(session, |mut session| async move {
            session.next().await.map(|answer| (answer, session))
        });
        let answers = answers
            .buffer_unordered(BATCHES_MAX)
            .map(|answer| Ok(Bytes::from(answer.encode_to_vec())));
        // Batches under way are answered before the stream ends.
        let end = stream::once(async move { end.lock().take() });
        let end = end.filter_map(|status| future::ready(status.map(Err)));
        future::ready(Ok(Response::new(answers.chain(end).boxed())))
    }
}

/// A stream of batches.
struct Session {
    service: OtelArrow,
    /// The headers with which the stream was opened.
    headers: HeaderMap,
    extensions: Arc<Extensions>,
    messages: Streaming<Bytes>,
    stop: BoxFuture<'static, ()>,
    header_decoder: hpack::Decoder,
    streams: Streams,
    /// Why the server ends the stream. After this, no batch is read.
    end: Arc<Mutex<Option<Status>>>,
}

impl Session {
    /// Reads the next batch. Returns the future of its answer, or None at the end of the stream.
    async fn next(&mut self) -> Option<BoxFuture<'static, BatchStatus>> {
        if self.end.lock().is_some() {
            return None;
        }
        let (receiver, bytes_max) = (self.service.receiver.clone(), self.service.message_bytes_max);
        let reporter = receiver.reporter(&self.headers, Protocol::Grpc);
        let message = tokio::select! {
            message = self.messages.message() => {
                message.map_err(|status| size_limit::stream_failure(&reporter, status, bytes_max))
            }
            () = &mut self.stop => {
                Err(status::grpc(&Error::unavailable("the server is stopping").into()))
            }
        };
        let batch = message.and_then(|message| match message {
            Some(message) => BatchArrowRecords::decode(message).map(Some).map_err(|error| {
                let message = format!("malformed BatchArrowRecords: {error}");
                reporter.report(Reason::Invalid, &message);
                Status::invalid_argument(message)
            }),
            None => Ok(None),
        });
        let batch = match batch {
            Ok(batch) => batch?,
            Err(status) => {
                self.end(status);
                return None;
            }
        };
        let id = batch.batch_id;
        let (headers, tables) = match self.read(&batch) {
            Ok(read) => read,
            Err(error) => {
                let refusal = error.into();
                reporter.report_refusal(&refusal);
                self.end(status::grpc(&refusal));
                return Some(future::ready(answer(id, Err(refusal))).boxed());
            }
        };
        if self.streams.are_large() {
            self.end(Status::unavailable(
                "this stream's dictionaries are too large: open a new stream",
            ));
        }
        // `GOAWAY` does not end a stream.
        if !receiver.readiness.is_ready() {
            self.end(Status::unavailable("the server is not ready: open a new stream"));
        }
        let (service, extensions) = (self.service.clone(), self.extensions.clone());
        // Join the tables before the next batch is read. As long as the tables exist, the next
        // batch cannot add to their dictionaries in place, and would have to copy them.
        let (spans, joined) = (tables.spans() as u64, join(&tables));
        drop(tables);
        let stored = async move {
            let storing = service.store(&headers, &extensions, spans, joined);
            receiver.reporter(&headers, Protocol::Grpc).watch(storing).await
        };
        Some(stored.map(move |stored| answer(id, stored)).boxed())
    }

    fn end(&self, status: Status) {
        self.end.lock().get_or_insert(status);
    }

    /// Decodes the headers and the tables of a batch. Both may refer to earlier batches of the
    /// stream. Errors: `Invalid`, `Exhausted`.
    fn read(&mut self, batch: &BatchArrowRecords) -> Result<(HeaderMap, Tables)> {
        let mut own = Vec::new();
        self.header_decoder.decode(&batch.headers, |name, value| {
            let name = OWN_HEADERS.iter().find(|known| known.as_bytes().eq_ignore_ascii_case(name));
            // Keep only two values per header: if a batch names two tenants, it is refused anyway.
            // Extensions of the collector leave a header empty if it has no value for this batch.
            let has_room = |name: &&&str| {
                own.iter().filter(|(known, _)| known == *name).count() < 2 && !value.is_empty()
            };
            if let Some(name) = name.filter(has_room) {
                own.push((*name, HeaderValue::from_bytes(value)));
            }
        })?;
        let mut headers = self.headers.clone();
        own.iter().for_each(|(name, _)| drop(headers.remove(*name)));
        for (name, value) in own {
            let value = value.map_err(|error| {
                Error::invalid(format!("batch header {name}")).with_source(error)
            })?;
            headers.append(HeaderName::from_static(name), value);
        }
        Ok((headers, self.streams.read(&batch.arrow_payloads)?))
    }
}

/// Returns the answer to a batch.
fn answer(batch_id: i64, stored: Result<Rejected, Refusal>) -> BatchStatus {
    let refusal = match stored {
        Ok(rejected) => {
            let status_message =
                if rejected.is_empty() { String::new() } else { rejected.to_string() };
            return BatchStatus { batch_id, status_code: Code::Ok as i32, status_message };
        }
        Err(refusal) => refusal,
    };
    let status = status::of_refusal(&refusal);
    let code = match Code::from(status.code) {
        // The answer has no field for the time to wait. Without this time, exporters drop the spans
        // after `ResourceExhausted`.
        Code::ResourceExhausted if refusal.retry_after.is_some() => Code::Unavailable,
        // The protocol does not have this code. OTLP clients send again after it, as they do after
        // `Unavailable`.
        Code::DataLoss => Code::Unavailable,
        code => code,
    };
    BatchStatus { batch_id, status_code: code as i32, status_message: status.message }
}
