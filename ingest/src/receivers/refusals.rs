//! Counts refused requests by reason, and by whether exporters drop their spans or retry. Unlike
//! the span counters, this includes requests that were never decoded.

use std::sync::Arc;

use axum::{
    body::Body,
    http::{HeaderMap, Method, Response, StatusCode, Uri, request::Parts},
};
use prometheus::{IntCounter, IntCounterVec, Registry};
use skein_base::{
    error::{ErrorKind, Result},
    log_throttle::LogThrottle,
    metrics::Register,
};
use skein_net::{Client, Gate, Pass};
use tonic::{Code, Status};

use super::{Refusal, reporter::Reporter, size_limit, tenant};
use crate::distributor::is_rate_limit;

/// The protocol of a request, which decides what its client retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Http,
    Udp,
}

impl Protocol {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        if skein_net::is_grpc(headers) { Self::Grpc } else { Self::Http }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Http => "http",
            Self::Udp => "udp",
        }
    }
}

/// Why a request was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    TooLarge,
    AboveBurst,
    Invalid,
    Unauthorized,
    /// Another signal, path, method or media type than the port accepts.
    Unsupported,
    Internal,
    /// A rate limit over gRPC without `RetryInfo`.
    RateLimitedForGood,
    RateLimited,
    Unavailable,
    /// The client left before the response, usually because of its timeout.
    Cancelled,
}

impl Reason {
    const ALL: [Self; 10] = [
        Self::TooLarge,
        Self::AboveBurst,
        Self::Invalid,
        Self::Unauthorized,
        Self::Unsupported,
        Self::Internal,
        Self::RateLimitedForGood,
        Self::RateLimited,
        Self::Unavailable,
        Self::Cancelled,
    ];

    /// Returns the values of the labels `reason` and `permanent`.
    pub(super) fn labels(self) -> [&'static str; 2] {
        match self {
            Self::TooLarge => ["too_large", "true"],
            Self::AboveBurst => ["above_burst", "true"],
            Self::Invalid => ["invalid", "true"],
            Self::Unauthorized => ["unauthorized", "true"],
            Self::Unsupported => ["unsupported", "true"],
            Self::Internal => ["internal", "true"],
            Self::RateLimitedForGood => ["rate_limited", "true"],
            Self::RateLimited => ["rate_limited", "false"],
            Self::Unavailable => ["unavailable", "false"],
            Self::Cancelled => ["cancelled", "false"],
        }
    }

    /// Returns what the operator can do, with the setting.
    pub(super) fn advice(self) -> &'static str {
        match self {
            Self::TooLarge => {
                "send smaller batches, or raise max_recv_msg_size_mib (gRPC, OpenCensus), \
                 max_request_body_size (HTTP) or max_packet_size (UDP)"
            }
            Self::AboveBurst => {
                "send smaller batches, or raise ingestion.burst_size_bytes in the overrides"
            }
            Self::Invalid => "it is malformed, so correct the sender",
            Self::Unauthorized => {
                "give the sender a tenant (multitenancy_enabled), and a key or token that may write \
                 (access). Other sites need cors.allowed_origins or server.allowed_hosts"
            }
            Self::Unsupported => {
                "check the sender's endpoint and protocol against distributor.receivers. Metrics \
                 are not stored, and logs only with the override ingestion.log_events.enabled"
            }
            Self::Internal => "this is a bug, please report it",
            Self::RateLimitedForGood => {
                "raise ingestion.rate_limit_bytes in the overrides. Senders retry only over HTTP, or \
                 with distributor.retry_after_on_resource_exhausted and ingestion.retry_info_enabled"
            }
            Self::RateLimited => "raise ingestion.rate_limit_bytes in the overrides",
            Self::Unavailable => "if this persists, check the storage and memory.limit_bytes",
            Self::Cancelled => "if this persists, raise the sender's timeout, or add capacity",
        }
    }

    pub(super) fn of(Refusal { error, retry_after }: &Refusal, protocol: Protocol) -> Self {
        let is_retried = retry_after.is_some() || protocol == Protocol::Http;
        match error.kind() {
            ErrorKind::Invalid if is_rate_limit(error) => Self::AboveBurst,
            ErrorKind::Invalid if size_limit::is_large_body(error) => Self::TooLarge,
            ErrorKind::Invalid => Self::Invalid,
            ErrorKind::Exhausted => match (is_rate_limit(error), is_retried) {
                (true, true) => Self::RateLimited,
                (true, false) => Self::RateLimitedForGood,
                (false, true) => Self::Unavailable,
                (false, false) => Self::TooLarge,
            },
            ErrorKind::Denied => Self::Unauthorized,
            ErrorKind::Internal | ErrorKind::NotFound => Self::Internal,
            _ => Self::Unavailable,
        }
    }
}

/// The metric `skein_receiver_refused_requests_total`, and what was logged about it. Clones share
/// both.
#[derive(Debug, Clone)]
pub(crate) struct RefusedRequests {
    counters: IntCounterVec,
    pub(super) throttle: Arc<LogThrottle>,
}

impl RefusedRequests {
    /// Errors: `Internal` if `registry` has the metric already.
    pub(crate) fn new(registry: &Registry) -> Result<Self> {
        let counters = registry.counters(
            "skein_receiver_refused_requests_total",
            "Requests with spans that were not acknowledged. Exporters drop them if permanent",
            &["reason", "permanent"],
        )?;
        let refused = Self { counters, throttle: Arc::default() };
        // `increase()` would miss the first refusal of a series that did not exist before.
        Reason::ALL.into_iter().for_each(|reason| refused.of(reason).inc_by(0));
        Ok(refused)
    }

    pub(super) fn of(&self, reason: Reason) -> IntCounter {
        self.counters.with_label_values(&reason.labels())
    }
}

/// Returns true for requests that cannot have spans, such as the health checks of load balancers.
pub(super) fn is_probe(method: &Method, uri: &Uri) -> bool {
    method.is_safe() || uri.path().starts_with("/grpc.health.")
}

/// Reports the requests that a gate refuses before a receiver sees them.
#[derive(Debug)]
pub(super) struct CountingGate<G> {
    pub(super) gate: G,
    pub(super) refused: RefusedRequests,
    pub(super) multitenancy_enabled: bool,
}

impl<G: Gate> Gate for CountingGate<G> {
    fn admit(
        &self,
        request: &mut Parts,
        client: Client,
    ) -> Result<Option<Arc<dyn Pass>>, Box<Response<Body>>> {
        self.gate.admit(request, client).inspect_err(|response| {
            let status = Status::from_header_map(response.headers());
            let code = status.as_ref().map(Status::code);
            let reason = match (response.status(), code) {
                _ if is_probe(&request.method, &request.uri) => return,
                (StatusCode::TOO_MANY_REQUESTS, _) => Reason::RateLimited,
                (StatusCode::SERVICE_UNAVAILABLE, _) | (_, Some(Code::Unavailable)) => {
                    Reason::Unavailable
                }
                _ => Reason::Unauthorized,
            };
            let reporter = Reporter {
                refused: self.refused.clone(),
                tenant: tenant::select(self.multitenancy_enabled, &request.headers).ok(),
                protocol: Protocol::of(&request.headers),
                limits: None,
            };
            match &status {
                Some(status) => reporter.report(reason, &status.message()),
                None => reporter.report(reason, &response.status()),
            }
        })
    }
}
