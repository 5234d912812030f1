//! Counts refused requests by reason, and by whether exporters drop their spans or retry. Unlike
//! the span counters, this includes requests that were never decoded.

use std::sync::Arc;

use axum::{
    body::Body,
    http::{Method, Response, StatusCode, Uri, request::Parts},
};
use prometheus::{IntCounter, IntCounterVec, Registry};
use skein_base::{
    error::{ErrorKind, Result},
    metrics::Register,
};
use skein_net::{Client, Gate, Pass};
use tonic::{Code, Status};

use super::{Refusal, size_limit};
use crate::distributor::is_rate_limit;

/// The protocol of a request, which decides what its client retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Http,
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
    fn labels(self) -> [&'static str; 2] {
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

/// The metric `skein_receiver_refused_requests_total`. Clones share its values.
#[derive(Debug, Clone)]
pub(crate) struct RefusedRequests(IntCounterVec);

impl RefusedRequests {
    /// Errors: `Internal` if `registry` has the metric already.
    pub(crate) fn new(registry: &Registry) -> Result<Self> {
        let counters = Self(registry.counters(
            "skein_receiver_refused_requests_total",
            "Requests with spans that were not acknowledged. Exporters drop them if permanent",
            &["reason", "permanent"],
        )?);
        // `increase()` would miss the first refusal of a series that did not exist before.
        Reason::ALL.into_iter().for_each(|reason| counters.of(reason).inc_by(0));
        Ok(counters)
    }

    pub(super) fn of(&self, reason: Reason) -> IntCounter {
        self.0.with_label_values(&reason.labels())
    }

    /// Awaits `handling`, and counts its request unless it succeeds.
    pub(super) async fn counting<T>(
        &self,
        protocol: Protocol,
        handling: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let mut outcome = Outcome { counters: self, reason: Some(Reason::Cancelled) };
        let result = handling.await;
        outcome.set(result.as_ref().err().map(|refusal| Reason::of(refusal, protocol)));
        result
    }
}

/// Counts a request when it is dropped, so that a request whose client has left counts too.
struct Outcome<'a> {
    counters: &'a RefusedRequests,
    reason: Option<Reason>,
}

impl Outcome<'_> {
    fn set(&mut self, reason: Option<Reason>) {
        self.reason = reason;
    }
}

impl Drop for Outcome<'_> {
    fn drop(&mut self) {
        if let Some(reason) = self.reason {
            self.counters.of(reason).inc();
        }
    }
}

/// Returns true for requests that cannot have spans, such as the health checks of load balancers.
pub(super) fn is_probe(method: &Method, uri: &Uri) -> bool {
    method.is_safe() || uri.path().starts_with("/grpc.health.")
}

/// Counts the requests that a gate refuses before a receiver sees them.
#[derive(Debug)]
pub(super) struct CountingGate<G>(pub(super) G, pub(super) RefusedRequests);

impl<G: Gate> Gate for CountingGate<G> {
    fn admit(
        &self,
        request: &mut Parts,
        client: Client,
    ) -> Result<Option<Arc<dyn Pass>>, Box<Response<Body>>> {
        self.0.admit(request, client).inspect_err(|response| {
            let code = Status::from_header_map(response.headers()).map(|status| status.code());
            let reason = match (response.status(), code) {
                _ if is_probe(&request.method, &request.uri) => return,
                (StatusCode::TOO_MANY_REQUESTS, _) => Reason::RateLimited,
                (StatusCode::SERVICE_UNAVAILABLE, _) | (_, Some(Code::Unavailable)) => {
                    Reason::Unavailable
                }
                _ => Reason::Unauthorized,
            };
            self.1.of(reason).inc();
        })
    }
}
