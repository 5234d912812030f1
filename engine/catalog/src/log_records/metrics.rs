//! Counts what becomes of log records. Ingestion and compaction register the same metrics, each with its
//! own value of the label `stage`.

use std::{sync::Arc, time::Duration};

use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};
use skein_base::{
    error::{Error, Result},
    log_throttle::LogThrottle,
    metrics::{Register, TenantLabels},
    tenant::TenantId,
};
use skein_spans::logs::LogCounts;

/// The least time between two log lines about one reason and tenant.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Why a log record does not become an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dropped {
    /// It has no valid trace id and span id.
    NoSpanId,
    /// Its flags say that its span is not exported.
    NotSampled,
    /// It is neither severe enough, nor an exception, nor a named event.
    BelowSeverity,
    /// Its span has the event already.
    Duplicate,
    /// Its span has the most events that are allowed.
    TooMany,
    /// Its trace was deleted or masked.
    TraceErased,
    /// It made room for newer records.
    MemoryLimit,
    /// The bucket policy does not let it wait in the store.
    StoreDenied,
    /// Its span did not arrive in time.
    SpanNotFound,
}

impl Dropped {
    fn label(self) -> &'static str {
        match self {
            Self::NoSpanId => "no_span_id",
            Self::NotSampled => "not_sampled",
            Self::BelowSeverity => "below_severity",
            Self::Duplicate => "duplicate",
            Self::TooMany => "too_many_events",
            Self::TraceErased => "trace_erased",
            Self::MemoryLimit => "memory_limit",
            Self::StoreDenied => "store_denied",
            Self::SpanNotFound => "span_not_found",
        }
    }

    /// Returns what the log says about records that were acknowledged and then dropped. None if nothing is
    /// lost, or if the receiver or the flush has a line of its own.
    fn explanation(self) -> Option<&'static str> {
        match self {
            Self::TooMany => Some(
                "their spans have too many; raise the override ingestion.log_events.min_severity",
            ),
            Self::TraceErased => Some("their traces were deleted"),
            Self::MemoryLimit => Some(
                "too many wait for their spans; raise memory.limit_bytes, or the override \
                 ingestion.log_events.min_severity",
            ),
            Self::SpanNotFound => {
                Some("their spans did not arrive within an hour, as is usual behind a tail sampler")
            }
            Self::NoSpanId
            | Self::NotSampled
            | Self::BelowSeverity
            | Self::Duplicate
            | Self::StoreDenied => None,
        }
    }
}

/// The metrics of log records. Clones share their values.
#[derive(Debug, Clone)]
pub struct LogRecordMetrics {
    tenants: TenantLabels,
    attached: IntCounterVec,
    dropped: IntCounterVec,
    waiting: IntGaugeVec,
    throttle: Arc<LogThrottle>,
}

impl LogRecordMetrics {
    /// Registers the metrics of a stage. Errors: `Internal` if `registry` has them already.
    pub fn new(registry: &Registry, stage: &str) -> Result<Self> {
        let options = |name: &str, help: &str| Opts::new(name, help).const_label("stage", stage);
        let failed = |e| Error::internal("creating the metrics of log records").with_source(e);
        let attached =
            options("skein_log_records_attached_total", "Log records that became span events");
        let dropped = options("skein_log_records_dropped_total", "Log records dropped, by reason");
        let waiting = options("skein_log_records_waiting", "Log records that wait for their spans");
        Ok(Self {
            tenants: TenantLabels::new("__overflow__"),
            throttle: Arc::default(),
            attached: registry.add(IntCounterVec::new(attached, &["tenant"]).map_err(failed)?)?,
            dropped: registry
                .add(IntCounterVec::new(dropped, &["reason", "tenant"]).map_err(failed)?)?,
            waiting: registry.add(IntGaugeVec::new(waiting, &["tenant"]).map_err(failed)?)?,
        })
    }

    /// Counts dropped records, and logs the reason now and then.
    pub fn add_dropped(&self, tenant: &TenantId, reason: Dropped, records: u64) {
        if records == 0 {
            return;
        }
        let labels = [reason.label(), self.tenants.label(tenant.as_str())];
        self.dropped.with_label_values(&labels).inc_by(records);
        if let Some(explanation) = reason.explanation()
            && self.throttle.is_due([reason.label(), "stored"], Some(tenant), LOG_INTERVAL)
        {
            let reason = reason.label();
            tracing::info!(%tenant, reason, records, "dropped log records: {explanation}");
        }
    }

    /// Counts the records that have met their spans.
    pub fn add_counts(&self, tenant: &TenantId, counts: LogCounts) {
        if counts.attached > 0 {
            let labels = [self.tenants.label(tenant.as_str())];
            self.attached.with_label_values(&labels).inc_by(counts.attached);
        }
        self.add_dropped(tenant, Dropped::Duplicate, counts.duplicates);
        self.add_dropped(tenant, Dropped::TooMany, counts.excess);
    }

    /// Returns a share of the tenant's waiting records, which begins at 0.
    pub fn waiting(&self, tenant: &TenantId) -> WaitingShare {
        let gauge = self.waiting.with_label_values(&[self.tenants.label(tenant.as_str())]);
        WaitingShare { gauge, records: 0 }
    }
}

/// The records that one holder adds to `skein_log_records_waiting`, until this is dropped.
#[derive(Debug)]
pub struct WaitingShare {
    gauge: IntGauge,
    records: i64,
}

impl WaitingShare {
    /// Sets the number of records.
    pub fn set(&mut self, records: u64) {
        let before = std::mem::replace(&mut self.records, records as i64);
        self.gauge.add(self.records - before);
    }
}

impl Drop for WaitingShare {
    fn drop(&mut self) {
        self.set(0);
    }
}
