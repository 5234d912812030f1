//! The first step of the write path after a receiver: applies the rate limit and back-pressure,
//! counts spans and bytes, and passes the spans to the ingester.
//!
//! Every receiver calls [`Distributor::push`] with an uncompressed request or a checked table. No
//! span is decoded here.
//!
//! Difference from Tempo: attributes are never cut. Tempo's `max_attribute_bytes` shortens long
//! values silently. Here, acknowledged spans are stored exactly as they were sent.

use std::{sync::Arc, time::Duration};

use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::{
    payload::Payload,
    sink::{PushSummary, SpanMetrics, TraceSink},
};
use tokio::sync::Semaphore;

use crate::{
    limits::{IngestionLimits, LimitsSource, RateLimiter},
    metrics::Metrics,
};

/// Returns the time since a fixed moment. Never goes backwards.
pub type MonotonicClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Returns the clock of the process.
pub fn monotonic_clock() -> MonotonicClock {
    let origin = Stopwatch::start();
    Arc::new(move || origin.elapsed())
}

/// The settings of the distributor, for all tenants together.
#[derive(Debug, Clone)]
pub struct DistributorSettings {
    /// The most bytes of requests between arrival and acknowledgement. A larger request is accepted
    /// only if no other one is in progress.
    pub inflight_bytes_max: usize,
    /// How long a request waits for room before it is refused.
    pub inflight_wait: Duration,
    /// The setting `retry_after_on_resource_exhausted`: the waiting time in the `RetryInfo` of a
    /// refusal. Zero sends no `RetryInfo`. The default is 5 s, as in Tempo 3.x: without
    /// `RetryInfo`, OTLP clients drop the refused spans.
    pub retry_after_on_resource_exhausted: Duration,
}

impl Default for DistributorSettings {
    fn default() -> Self {
        Self {
            inflight_bytes_max: 256 << 20,
            inflight_wait: Duration::from_secs(2),
            retry_after_on_resource_exhausted: Duration::from_secs(5),
        }
    }
}

/// The receiver through which a request came. These are labels of the metrics `tempo_receiver_…`.
#[derive(Debug, Clone, Copy)]
pub struct Source {
    /// The receiver, such as `otlp/otlp_receiver`.
    pub receiver: &'static str,
    /// The transport, such as `grpc`.
    pub transport: &'static str,
}

/// Applies limits to requests and passes them to the sink. The sink is the ingester of this
/// process, or in a cluster [`Forward`](crate::forward::Forward).
pub struct Distributor {
    sink: Arc<dyn TraceSink>,
    limits: Arc<dyn LimitsSource>,
    limiter: RateLimiter,
    metrics: Arc<Metrics>,
    settings: DistributorSettings,
    room: Arc<Semaphore>,
    clock: MonotonicClock,
}

impl Distributor {
    /// Makes a distributor that passes requests to `sink`.
    pub fn new(
        sink: Arc<dyn TraceSink>,
        limits: Arc<dyn LimitsSource>,
        metrics: Arc<Metrics>,
        settings: DistributorSettings,
        clock: MonotonicClock,
    ) -> Self {
        let room =
            Arc::new(Semaphore::new(settings.inflight_bytes_max.clamp(1, u32::MAX as usize)));
        Self { sink, limits, limiter: RateLimiter::default(), metrics, settings, room, clock }
    }

    /// Stores `payload`, which has `spans` spans. `metrics` says whether the metrics generator
    /// receives them. Returns after the spans are durable and visible to queries, and at once if
    /// there are none. If the client leaves after the sink has received the payload, it is still
    /// stored. Errors: `Exhausted` for the rate limit and for back-pressure, and the errors of the
    /// sink.
    pub async fn push(
        &self,
        source: Source,
        tenant: &TenantId,
        payload: Payload,
        spans: u64,
        metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        let began = (self.clock)();
        let pushed = self.checked_push(tenant, payload, spans, metrics).await;
        self.metrics
            .push_duration_seconds
            .observe((self.clock)().saturating_sub(began).as_secs_f64());
        let refused = pushed.as_ref().map_or(spans, |summary| summary.rejected.spans());
        self.metrics
            .accepted_spans(source.receiver, source.transport)
            .inc_by(spans.saturating_sub(refused));
        self.metrics.refused_spans(source.receiver, source.transport).inc_by(refused);
        pushed
    }

    /// Counts spans that a receiver refused before it called [`push`](Self::push), for `reason`.
    pub fn count_refused(&self, source: Source, tenant: &TenantId, reason: &str, spans: u64) {
        self.metrics.discarded_spans(reason, tenant).inc_by(spans);
        self.metrics.refused_spans(source.receiver, source.transport).inc_by(spans);
    }

    /// Returns how long a client should wait before it sends a refused request again. Returns None
    /// if the client gets no advice.
    pub fn retry_after(&self, tenant: &TenantId, error: &Error) -> Option<Duration> {
        let after = self.settings.retry_after_on_resource_exhausted;
        (error.kind() == ErrorKind::Exhausted
            && !after.is_zero()
            && self.limits.ingestion(tenant).retry_info_enabled)
            .then_some(after)
    }

    async fn checked_push(
        &self,
        tenant: &TenantId,
        payload: Payload,
        spans: u64,
        span_metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        let bytes = payload.bytes() as u64;
        self.metrics.ingress_bytes(tenant).inc_by(bytes);
        if spans == 0 {
            return Ok(PushSummary::default());
        }
        let limits = self.limits.ingestion(tenant);
        if !self.limiter.allow(tenant, &limits, bytes, (self.clock)()) {
            self.metrics.discarded_spans("rate_limited", tenant).inc_by(spans);
            return Err(rate_limited(tenant, &limits, bytes));
        }
        self.metrics.spans_received(tenant).inc_by(spans);
        self.metrics.bytes_received(tenant).inc_by(bytes);

        // One permit per byte. A request that is larger than the limit takes all permits, so that
        // it can pass at all.
        let permits =
            payload.bytes().clamp(1, self.settings.inflight_bytes_max.clamp(1, u32::MAX as usize))
                as u32;
        let room = tokio::time::timeout(
            self.settings.inflight_wait,
            self.room.clone().acquire_many_owned(permits),
        )
        .await;
        let Ok(Ok(room)) = room else {
            self.metrics.discarded_spans("too_many_inflight_bytes", tenant).inc_by(spans);
            let limit = self.settings.inflight_bytes_max;
            return Err(Error::exhausted(format!(
                "too many bytes in flight (limit {limit}) while adding {bytes} bytes for user {tenant}"
            )));
        };

        // Use a task of its own, which goes on if the client leaves. If a push ended after logging
        // its spans and before making them live, no query would see them until the next restart.
        let pushing = tokio::spawn({
            let (sink, tenant, metrics) = (self.sink.clone(), tenant.clone(), self.metrics.clone());
            async move {
                metrics.inflight_bytes.add(bytes as i64);
                let pushed = sink.push(&tenant, payload, span_metrics).await;
                metrics.inflight_bytes.sub(bytes as i64);
                drop(room);
                pushed
            }
        });
        let summary = pushing
            .await
            .map_err(|error| Error::internal("pushing a request").with_source(error))??;
        self.metrics.traces_per_batch.observe(summary.trace_runs as f64);
        Ok(summary)
    }
}

/// Returns Tempo's message about the rate limit. Tempo has one text for requests that are larger
/// than both the rate and the burst, and another one for all others. If the limits apply to this
/// process alone, the global limit is shown as 0.
fn rate_limited(tenant: &TenantId, limits: &IngestionLimits, bytes: u64) -> Error {
    let IngestionLimits { rate_limit_bytes: rate, burst_size_bytes: burst, .. } = limits;
    let global = limits.shared_rate_bytes;
    Error::exhausted(if bytes > *rate && bytes > *burst {
        format!(
            "RATE_LIMITED: batch size ({bytes} bytes) exceeds ingestion limit (local: {rate} bytes/s, global: {global} bytes/s, burst: {burst} bytes) \
             while adding {bytes} bytes for user {tenant}. consider reducing batch size or increasing rate limit."
        )
    } else {
        format!(
            "RATE_LIMITED: ingestion rate limit (local: {rate} bytes/s, global: {global} bytes/s, burst: {burst} bytes) exceeded \
             while adding {bytes} bytes for user {tenant}. consider increasing the limit or reducing ingestion rate."
        )
    })
}

#[cfg(test)]
mod tests;
