//! Receivers: they accept spans from clients, pass them to [`Distributor::push`], and return its
//! result in the client's protocol. [`Receiver`] is the step that all of them share.
//!
//! | module | job |
//! |---|---|
//! | [`all`] | starts and stops the receivers of all protocols together |
//! | [`otlp`] | both listeners of OTLP |
//! | [`otlp_grpc`] | `TraceService/Export` and `LogsService/Export` |
//! | [`otlp_http`] | `POST /v1/traces` and `POST /v1/logs` |
//! | [`jaeger`] | Jaeger over gRPC, HTTP and UDP |
//! | [`opencensus`] | OpenCensus over gRPC and HTTP |
//! | [`otel_arrow`] | OTel-Arrow, on the gRPC port of OTLP |
//! | [`zipkin`] | Zipkin over HTTP |
//! | [`tables`] | tables of spans that clients send over Arrow Flight |
//! | [`json`] | converts OTLP JSON to OTLP protobuf |
//! | `serving` | runs the servers of all protocols and stops them |
//! | `grpc`, [`raw_codec`] | handle gRPC calls without decoding their messages |
//! | `grpc_body` | counts the memory of streamed gRPC messages while they arrive |
//! | `body`, `plain` | reads HTTP bodies and unary gRPC messages; writes answers in plain text |
//! | [`encoding`] | decompresses requests, up to a size limit |
//! | `size_limit` | reports requests above that limit |
//! | `refusals` | counts refused requests by reason |
//! | `reporter` | logs refused data, with its tenant and the setting that helps |
//! | `saturation` | warns about exporters that need batching |
//! | [`cors`] | which web pages may send traces |
//! | [`endpoints`] | tells clients the right port and path if they used a wrong one |
//! | `accepted` | writes the answer to an accepted request, with the number of rejected spans |
//! | [`tenant`] | finds the tenant of a request |
//! | [`count`] | counts the spans of a request without decoding it |
//! | [`status`] | converts an error to a gRPC code, an HTTP status and a `google.rpc.Status` |

mod accepted;
pub mod all;
pub(crate) mod body;
pub mod cors;
pub mod count;
pub mod encoding;
pub mod endpoints;
mod grpc;
mod grpc_body;
pub mod jaeger;
pub mod json;
pub mod opencensus;
pub mod otel_arrow;
pub mod otlp;
pub mod otlp_grpc;
pub mod otlp_http;
mod plain;
pub mod raw_codec;
pub(crate) mod refusals;
mod reporter;
mod saturation;
mod serving;
mod size_limit;
pub mod status;
pub mod tables;
pub mod tenant;
#[cfg(test)]
mod tests;
mod whole_spans;
pub mod zipkin;

use std::{sync::Arc, time::Duration};

use axum::http::{HeaderMap, Request, header::CONTENT_TYPE, request::Parts};
use bytes::Bytes;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_net::{Client, Readiness, access::Access};
use skein_spans::{otlp::decode::Rejected, payload::Payload, sink::SpanMetrics};

use self::{
    otlp::OtlpSettings,
    refusals::{Protocol, Reason, RefusedRequests},
    reporter::Reporter,
    saturation::Saturation,
};
use crate::{
    budget::Claim,
    distributor::{Distributor, Source},
    foreign::{
        logs,
        request::{MappedRequest, Unread},
    },
};

/// The header, or gRPC metadata key, with which a client asks not to make metrics of its spans. Its
/// value does not matter.
const NO_METRICS: &str = "no-generate-metrics";

fn span_metrics(headers: &HeaderMap) -> SpanMetrics {
    if headers.contains_key(NO_METRICS) { SpanMetrics::Skip } else { SpanMetrics::Generate }
}

/// Finds the tenant of an uncompressed request and passes the request to the distributor. The
/// receivers of all protocols use it.
pub struct Receiver {
    distributor: Arc<Distributor>,
    multitenancy_enabled: bool,
    /// The ports check this (`serving`), before a request reaches the receiver.
    access: Option<Arc<Access>>,
    readiness: Readiness,
    allows_plaintext: bool,
    allowed_hosts: Vec<String>,
    saturation: Saturation,
}

/// The reason why a request was refused, and when the client should send it again.
#[derive(Debug)]
pub struct Refusal {
    /// The reason.
    pub error: Error,
    /// The time until the next attempt. The client receives it as `google.rpc.RetryInfo`.
    pub retry_after: Option<Duration>,
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self { error, retry_after: None }
    }
}

impl Receiver {
    /// Makes a receiver that passes requests to `distributor`, with the settings that all protocols
    /// share. Without multi-tenancy, every request belongs to the tenant `single-tenant`.
    pub fn new(distributor: Arc<Distributor>, settings: &OtlpSettings) -> Self {
        Self {
            distributor,
            multitenancy_enabled: settings.multitenancy_enabled,
            access: settings.access.clone(),
            readiness: settings.readiness.clone(),
            allows_plaintext: settings.allows_plaintext,
            allowed_hosts: settings.allowed_hosts.clone(),
            saturation: Saturation::new(),
        }
    }

    /// Passes an uncompressed protobuf `ExportTraceServiceRequest` to the distributor. Returns
    /// which of its spans were rejected. `head` names the tenant. A request without spans
    /// succeeds for any tenant.
    async fn receive(
        &self,
        source: Source,
        head: &Parts,
        request: Bytes,
    ) -> Result<Rejected, Refusal> {
        let (headers, client) = (&head.headers, head.extensions.get::<Client>());
        let in_flight = client.and_then(|it| self.saturation.begin(it.address.ip(), request.len()));
        let spans = count::spans(&request)?;
        if spans == 0 {
            return Ok(Rejected::default());
        }
        let tenant = tenant::select(self.multitenancy_enabled, headers)?;
        let (payload, metrics) = (Payload::Otlp(request), span_metrics(headers));
        match self.distributor.push(source, &tenant, payload, spans, metrics).await {
            Ok(summary) => {
                if let Some(in_flight) = in_flight {
                    in_flight.acknowledge();
                }
                self.log_rejected(headers, &summary.rejected);
                Ok(summary.rejected)
            }
            Err(error) => {
                Err(Refusal { retry_after: self.distributor.retry_after(&tenant, &error), error })
            }
        }
    }

    /// Starts to count the bytes of a request while they arrive. A request without a valid tenant is
    /// refused later.
    fn arriving(&self, headers: &HeaderMap) -> Claim {
        let tenant = tenant::select(self.multitenancy_enabled, headers).ok();
        self.distributor.arriving().claim_for(tenant)
    }

    /// Returns false if the tenant of a request takes no log records. A request without a valid tenant is
    /// refused later, for that reason.
    fn takes_logs(&self, headers: &HeaderMap) -> bool {
        let tenant = tenant::select(self.multitenancy_enabled, headers).ok();
        tenant.is_none_or(|tenant| self.distributor.log_severity_min(&tenant).is_some())
    }

    /// Passes the records of an uncompressed protobuf `ExportLogsServiceRequest` to the distributor.
    async fn receive_logs(&self, headers: &HeaderMap, request: Bytes) -> Result<(), Refusal> {
        let tenant = tenant::select(self.multitenancy_enabled, headers)?;
        let disabled = || Error::invalid("ingestion.log_events.enabled is not set for this tenant");
        let severity_min = self.distributor.log_severity_min(&tenant).ok_or_else(disabled)?;
        let rules = self.distributor.rules(&tenant);
        let events = body::decode(request.len(), move || {
            // The conversion reports a malformed request.
            let kept = rules.without_dropped_resources(&request).ok().flatten();
            logs::convert(kept.as_deref().unwrap_or(&request), severity_min, Some(rules))
        });
        let events = events.await?;
        self.reporter(headers, Protocol::of(headers)).log_filtered(&events);
        let pushed = self.distributor.push_logs(&tenant, events).await;
        pushed.map_err(|error| Refusal {
            retry_after: self.distributor.retry_after(&tenant, &error),
            error,
        })
    }

    /// Passes on a request of another protocol after its conversion to OTLP. Errors: those of the
    /// distributor. If some spans could not be read, the others are stored first, and the error is
    /// `Invalid`: clients write it to their log and do not send the request again.
    async fn receive_mapped(
        &self,
        source: Source,
        headers: &HeaderMap,
        MappedRequest { request, spans, unread }: MappedRequest,
    ) -> Result<(), Refusal> {
        if spans == 0 && unread.spans == 0 {
            return Ok(());
        }
        let tenant = tenant::select(self.multitenancy_enabled, headers)
            .inspect_err(|_| self.count_lost(source, "no_tenant", spans + unread.spans))?;
        if spans > 0 {
            let (payload, metrics) = (Payload::Otlp(request), span_metrics(headers));
            let pushed = self.distributor.push(source, &tenant, payload, spans, metrics).await;
            let summary = pushed.map_err(|error| Refusal {
                retry_after: self.distributor.retry_after(&tenant, &error),
                error,
            })?;
            self.log_rejected(headers, &summary.rejected);
        }
        if unread.spans == 0 {
            return Ok(());
        }
        self.distributor.count_refused(source, &tenant, "invalid_span", unread.spans);
        let Unread { spans: lost, first } = unread;
        Err(Error::invalid(match spans {
            0 if lost == 1 => first,
            _ => format!("{lost} of {} spans were discarded: {first}", lost + spans),
        })
        .into())
    }

    fn refused(&self) -> &RefusedRequests {
        self.distributor.refused_requests()
    }

    /// Returns what reports the refusals of a request with these headers.
    fn reporter(&self, headers: &HeaderMap, protocol: Protocol) -> Reporter {
        let tenant = tenant::select(self.multitenancy_enabled, headers).ok();
        let limits = Some(self.distributor.limits());
        Reporter { refused: self.refused().clone(), tenant, protocol, limits }
    }

    /// Reports a request that this port does not support, unless it is a probe that has no spans.
    fn report_unsupported<B>(&self, request: &Request<B>) {
        if refusals::is_probe(request.method(), request.uri()) {
            return;
        }
        let headers = request.headers();
        let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.unwrap_or("no content type");
        let cause = format_args!("{} {} with {media_type}", request.method(), request.uri().path());
        self.reporter(headers, Protocol::of(headers)).report(Reason::Unsupported, &cause);
    }

    /// Logs the spans that an accepted request has lost because of their ids or times.
    fn log_rejected(&self, headers: &HeaderMap, rejected: &Rejected) {
        if !rejected.is_empty() {
            self.reporter(headers, Protocol::of(headers)).log(Reason::Invalid, rejected);
        }
    }

    /// Counts spans that were refused before their tenant was known. The metric needs a tenant, so
    /// they count for the one that is used without multi-tenancy.
    fn count_lost(&self, source: Source, reason: &str, spans: u64) {
        self.distributor.count_refused(source, &TenantId::single(), reason, spans);
    }
}
