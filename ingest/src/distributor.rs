//! The first step of the write path after a receiver: applies the ingestion rules, the rate limit and
//! back-pressure, counts spans and bytes, and passes the spans to the ingester.
//!
//! Every receiver calls [`Distributor::push`] with an uncompressed request or a checked table. No
//! span is decoded here.
//!
//! Difference from Tempo: attributes are never cut. Tempo's `max_attribute_bytes` shortens long
//! values silently. Here, only ingestion rules change spans.

use std::{sync::Arc, time::Duration};

use skein_base::{
    clock::{Clock, Stopwatch, SystemClock, nanos},
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::log_records::Dropped;
use skein_intake::rules::Rules;
use skein_spans::{
    payload::Payload,
    sink::{PushSummary, SpanMetrics, TraceSink},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    budget::Budget,
    foreign::logs::LoggedEvents,
    limits::{IngestionLimits, LimitsSource, RateLimiter},
    metrics::Metrics,
    receivers::refusals::RefusedRequests,
    rules,
    span_log::SpanLog,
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
    /// The most bytes of requests that are arriving, or that wait for room. Further ones are refused,
    /// except that tenants with few such bytes may exceed it by a quarter.
    pub arriving_bytes_max: u64,
    /// The most bytes of requests between arrival and acknowledgement. A larger request is accepted
    /// only if no other one is in progress.
    pub inflight_bytes_max: usize,
    /// How long a request waits for room before it is refused.
    pub inflight_wait: Duration,
    /// The setting `retry_after_on_resource_exhausted`: the waiting time in the `RetryInfo` of a
    /// refusal. Zero sends no `RetryInfo`. The default is 5 s, as in Tempo 3.x: without
    /// `RetryInfo`, OTLP clients drop the refused spans.
    pub retry_after_on_resource_exhausted: Duration,
    /// The setting `log_received_spans`.
    pub log_received: SpanLog,
    /// The setting `log_discarded_spans`.
    pub log_discarded: SpanLog,
}

impl Default for DistributorSettings {
    fn default() -> Self {
        Self {
            arriving_bytes_max: 1 << 30,
            inflight_bytes_max: 256 << 20,
            inflight_wait: Duration::from_secs(2),
            retry_after_on_resource_exhausted: Duration::from_secs(5),
            log_received: SpanLog::default(),
            log_discarded: SpanLog::default(),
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
    /// Log records have the same rate as spans, in buckets of their own.
    log_limiter: RateLimiter,
    metrics: Arc<Metrics>,
    settings: DistributorSettings,
    arriving: Budget,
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
        let (limiter, arriving) =
            (RateLimiter::default(), Budget::new(settings.arriving_bytes_max));
        let log_limiter = RateLimiter::default();
        Self { sink, limits, limiter, log_limiter, metrics, settings, arriving, room, clock }
    }

    /// Returns the memory for requests that are not on their way to the sink yet.
    pub(crate) fn arriving(&self) -> &Budget {
        &self.arriving
    }

    pub(crate) fn refused_requests(&self) -> &RefusedRequests {
        &self.metrics.refused_requests
    }

    /// Stores `payload`, which has `spans` spans. `metrics` says whether the metrics generator
    /// receives them. Returns after the spans are durable and visible to queries, and at once if
    /// there are none. If the client leaves after the sink has received the payload, it is still
    /// stored. Errors: `Exhausted` for the rate limit and for back-pressure, `Invalid` for a
    /// request above the burst, `Unavailable` if too many requests wait, and the errors of the sink.
    pub async fn push(
        &self,
        source: Source,
        tenant: &TenantId,
        payload: Payload,
        spans: u64,
        metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        let began = (self.clock)();
        self.metrics.ingress_bytes(tenant).inc_by(payload.bytes() as u64);
        let pushed = self.push_after_rules(tenant, payload, spans, metrics).await;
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

    pub(crate) fn limits(&self) -> Arc<dyn LimitsSource> {
        self.limits.clone()
    }

    /// Returns the current ingestion rules of `tenant`.
    pub(crate) fn rules(&self, tenant: &TenantId) -> Rules {
        self.limits.rules(tenant)
    }

    /// Applies the rules first, so that limits, logs and the sink see only what they leave.
    async fn push_after_rules(
        &self,
        tenant: &TenantId,
        payload: Payload,
        spans: u64,
        metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        let (payload, changes) = rules::apply(self.rules(tenant), payload)
            .await
            .inspect_err(|_| self.metrics.discarded_spans("undecodable", tenant).inc_by(spans))?;
        let spans = spans.saturating_sub(changes.dropped_spans());
        let DistributorSettings { log_received, log_discarded, .. } = self.settings;
        log_received.received(tenant, &payload);
        let kept = log_discarded.enabled.then(|| payload.clone());
        let pushed = self.checked_push(tenant, payload, spans, metrics).await;
        match (&kept, &pushed) {
            (Some(payload), Err(error)) => log_discarded.refused(tenant, payload, error),
            (Some(payload), Ok(summary)) if !summary.rejected.is_empty() => {
                log_discarded.rejected(tenant, payload);
            }
            _ => {}
        }
        pushed.inspect(|_| self.metrics.rules.count(tenant, &changes))
    }

    async fn checked_push(
        &self,
        tenant: &TenantId,
        mut payload: Payload,
        spans: u64,
        span_metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        let bytes = payload.bytes() as u64;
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

        let room = self.room_for(tenant, bytes).await.inspect_err(|_| {
            self.metrics.discarded_spans("too_many_inflight_bytes", tenant).inc_by(spans);
            // Otherwise the retries of an outage would use up the rate that the backlog needs.
            self.limiter.refund(tenant, bytes);
        })?;

        let in_future = self.remove_future_spans(tenant, &mut payload, &limits)?;
        let mut summary = if in_future < spans {
            self.store(tenant, payload, span_metrics, room).await?
        } else {
            PushSummary::default()
        };
        summary.rejected.in_future = in_future;
        self.metrics.traces_per_batch.observe(summary.trace_runs as f64);
        Ok(summary)
    }

    /// Applies `creation_grace_period`, and returns the number of spans that it discards.
    fn remove_future_spans(
        &self,
        tenant: &TenantId,
        payload: &mut Payload,
        limits: &IngestionLimits,
    ) -> Result<u64> {
        if limits.creation_grace_period.is_zero() {
            return Ok(0);
        }
        let now = SystemClock.now_unix_nano();
        let removed =
            payload.remove_later_spans(now.saturating_add(nanos(limits.creation_grace_period)))?;
        if removed > 0 {
            self.metrics.discarded_spans("too_far_in_future", tenant).inc_by(removed);
        }
        Ok(removed)
    }

    /// Returns the lowest severity of the tenant's plain log records. None if it takes no logs.
    pub fn log_severity_min(&self, tenant: &TenantId) -> Option<i32> {
        self.limits.ingestion(tenant).log_severity_min
    }

    /// Stores log records, and returns when they are durable. They never wait for room, and take none that
    /// spans may need. Errors: those of [`push`](Self::push).
    pub async fn push_logs(&self, tenant: &TenantId, events: LoggedEvents) -> Result<()> {
        let LoggedEvents {
            encoded,
            records,
            without_span,
            not_sampled,
            below_severity,
            map_changes,
        } = events;
        if !encoded.is_empty() {
            let (payload, limits) = (Payload::of_logs(&encoded), self.limits.ingestion(tenant));
            drop(encoded);
            let (payload, changes) = rules::apply(self.rules(tenant), payload).await?;
            let (bytes, half) = (payload.bytes() as u64, self.settings.inflight_bytes_max / 2);
            let permits = bytes.clamp(1, (half / 2).clamp(1, u32::MAX as usize) as u64) as u32;
            let room = self.room.clone().try_acquire_many_owned(permits).ok();
            let room = room.filter(|_| self.room.available_permits() >= half).ok_or_else(|| {
                Error::exhausted(
                    "log records are refused while many bytes are in flight; retry later",
                )
            })?;
            if !self.log_limiter.allow(tenant, &limits, bytes, (self.clock)()) {
                return Err(rate_limited(tenant, &limits, bytes));
            }
            self.store(tenant, payload, SpanMetrics::Skip, room).await?;
            self.metrics.rules.count(tenant, &map_changes);
            self.metrics.rules.count(tenant, &changes);
        }
        self.metrics.log_records_received(tenant).inc_by(records);
        let metrics = &self.metrics.log_records;
        metrics.add_dropped(tenant, Dropped::NoSpanId, without_span);
        metrics.add_dropped(tenant, Dropped::NotSampled, not_sampled);
        metrics.add_dropped(tenant, Dropped::BelowSeverity, below_severity);
        Ok(())
    }

    /// Passes a payload to the sink in a task of its own, which goes on if the client leaves. If a push ended
    /// after logging its spans and before making them live, no query would see them until the next restart.
    async fn store(
        &self,
        tenant: &TenantId,
        payload: Payload,
        span_metrics: SpanMetrics,
        room: OwnedSemaphorePermit,
    ) -> Result<PushSummary> {
        let (sink, tenant, metrics) = (self.sink.clone(), tenant.clone(), self.metrics.clone());
        let pushing = tokio::spawn(async move {
            let bytes = payload.bytes() as i64;
            metrics.inflight_bytes.add(bytes);
            let pushed = sink.push(&tenant, payload, span_metrics).await;
            metrics.inflight_bytes.sub(bytes);
            drop(room);
            pushed
        });
        pushing.await.map_err(|error| Error::internal("pushing a request").with_source(error))?
    }

    /// Waits until a further `bytes` may be on their way to the sink. Errors: `Exhausted` after
    /// `inflight_wait`; `Unavailable` if too many requests wait, or if clients get no retry delay.
    async fn room_for(&self, tenant: &TenantId, bytes: u64) -> Result<OwnedSemaphorePermit> {
        // One permit per byte. A request that is larger than the limit takes all permits, so that
        // it can pass at all.
        let limit = self.settings.inflight_bytes_max;
        let permits = bytes.clamp(1, limit.clamp(1, u32::MAX as usize) as u64) as u32;
        if let Ok(room) = self.room.clone().try_acquire_many_owned(permits) {
            return Ok(room);
        }
        let mut waiting = self.arriving.claim_for(Some(tenant.clone()));
        if !waiting.try_grow(bytes) {
            return Err(no_memory());
        }
        let room = self.room.clone().acquire_many_owned(permits);
        if let Ok(Ok(room)) = tokio::time::timeout(self.settings.inflight_wait, room).await {
            return Ok(room);
        }
        let error = Error::exhausted(format!(
            "too many bytes in flight (limit {limit}) while adding {bytes} bytes for user {tenant} \
             (a share of memory.limit_bytes)"
        ));
        // Without a retry delay, gRPC exporters drop the spans. That is meant for rate limits only.
        Err(match self.retry_after(tenant, &error) {
            Some(_) => error,
            None => Error::unavailable(error.message()),
        })
    }
}

/// Returns the error for a request that finds the memory for requests full. All senders repeat a
/// request after `Unavailable`.
pub(crate) fn no_memory() -> Error {
    Error::unavailable(
        "the memory budget for incoming requests is exhausted; retry later. If this persists, \
         give the distributor more memory (memory.limit_bytes)",
    )
}

/// Returns true if `error` is one of [`rate_limited`].
pub(crate) fn is_rate_limit(error: &Error) -> bool {
    error.message().starts_with("RATE_LIMITED")
}

/// Returns the error about the rate limit. It begins with Tempo's text, which alerts search for. If
/// the limits apply to this process alone, the global limit is shown as 0.
fn rate_limited(tenant: &TenantId, limits: &IngestionLimits, bytes: u64) -> Error {
    let IngestionLimits { rate_limit_bytes: rate, burst_size_bytes: burst, .. } = limits;
    let global = limits.shared_rate_bytes;
    let limits = format!("(local: {rate} bytes/s, global: {global} bytes/s, burst: {burst} bytes)");
    if bytes > *burst {
        // No waiting helps, so the sender must not repeat the request.
        return Error::invalid(format!(
            "RATE_LIMITED: batch size ({bytes} bytes) exceeds ingestion limit {limits} while adding {bytes} bytes for user {tenant}. \
             Send smaller batches, or raise ingestion.burst_size_bytes in the overrides."
        ));
    }
    Error::exhausted(format!(
        "RATE_LIMITED: ingestion rate limit {limits} exceeded while adding {bytes} bytes for user {tenant}. \
         consider increasing the limit or reducing ingestion rate. (ingestion.rate_limit_bytes in the overrides)"
    ))
}

#[cfg(test)]
mod tests;
