//! The metrics of the ingester. They have the same names as in Tempo if Tempo has them.

use prometheus::{Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry};
use skein_base::{
    error::Result,
    metrics::{Register, TenantLabels, exponential_buckets},
    tenant::TenantId,
};

use crate::{live::LiveSize, metrics::tenant_labels};

/// The metrics of [`crate::ingester::Ingester`]. Clones share their values.
#[derive(Debug, Clone)]
pub struct IngesterMetrics {
    tenants: TenantLabels,
    live_traces: IntGaugeVec,
    live_trace_bytes: IntGaugeVec,
    traces_created: IntCounterVec,
    bytes_received: IntCounterVec,
    blocks_flushed: IntCounter,
    failed_flushes: IntCounter,
    flush_retries: IntCounter,
    failed_flush_retries: IntCounter,
    flush_queue_length: IntGauge,
    waiting_bytes: IntGaugeVec,
    delayed_pushes: IntCounter,
    early_cuts: IntCounterVec,
    flush_duration_seconds: Histogram,
    flush_size_bytes: Histogram,
    replayed_requests: IntCounter,
    replay_errors: IntCounter,
    corrupt_segments: IntCounter,
}

impl IngesterMetrics {
    /// Registers the metrics. Errors: `Internal` if one of them is registered already.
    pub fn new(registry: &Registry) -> Result<Self> {
        let gauge = |name, help| registry.gauges(name, help, &["tenant"]);
        let counter = |name, help| registry.counter(name, help);
        Ok(Self {
            tenants: tenant_labels(),
            live_traces: gauge("tempo_ingester_live_traces", "Traces with live spans")?,
            live_trace_bytes: gauge(
                "tempo_ingester_live_trace_bytes",
                "Size of live spans in bytes, as received",
            )?,
            traces_created: registry.counters(
                "tempo_ingester_traces_created_total",
                "Live traces created",
                &["tenant"],
            )?,
            bytes_received: registry.counters(
                "tempo_ingester_bytes_received_total",
                "Request bytes accepted",
                &["tenant", "data_type"],
            )?,
            blocks_flushed: counter("tempo_ingester_blocks_flushed_total", "Blocks flushed")?,
            failed_flushes: counter(
                "tempo_ingester_failed_flushes_total",
                "Failed block flush attempts",
            )?,
            flush_retries: counter("tempo_ingester_flush_retries_total", "Block flush retries")?,
            failed_flush_retries: counter(
                "tempo_ingester_flush_failed_retries_total",
                "Failed block flush retries",
            )?,
            flush_queue_length: registry.gauge(
                "tempo_ingester_flush_queue_length",
                "Blocks being flushed or queued for flushing",
            )?,
            waiting_bytes: gauge(
                "skein_ingester_waiting_bytes",
                "Size of spans waiting to be flushed in bytes, as received",
            )?,
            delayed_pushes: counter(
                "skein_ingester_delayed_pushes_total",
                "Requests delayed by backpressure from slow block flushes",
            )?,
            early_cuts: registry.counters(
                "skein_ingester_early_cuts_total",
                "Blocks cut before their size or age limit, to limit memory usage or WAL size",
                &["reason"],
            )?,
            flush_duration_seconds: registry.histogram(
                "tempo_ingester_flush_duration_seconds",
                "Duration of block flushes",
                &exponential_buckets(1.0, 2.0, 10),
            )?,
            flush_size_bytes: registry.histogram(
                "tempo_ingester_flush_size_bytes",
                "Size of flushed blocks",
                &exponential_buckets(f64::from(1 << 20), 2.0, 10),
            )?,
            replayed_requests: counter(
                "skein_ingester_replayed_requests_total",
                "Requests replayed from the WAL at startup",
            )?,
            replay_errors: counter(
                "tempo_ingester_replay_errors_total",
                "WAL segments with a torn write or with corruption",
            )?,
            corrupt_segments: counter(
                "skein_ingest_wal_corrupt_segments_total",
                "Corrupt WAL segments found during replay",
            )?,
        })
    }

    /// Sets the live traces and bytes of a tenant.
    pub fn live(&self, tenant: &TenantId, size: &LiveSize) {
        let label = &[self.tenants.label(tenant.as_str())];
        self.live_traces.with_label_values(label).set(size.traces as i64);
        let bytes = size.open.span_bytes + size.waiting_bytes;
        self.live_trace_bytes.with_label_values(label).set(bytes as i64);
    }

    /// Counts a request that was stored.
    pub fn received(&self, tenant: &TenantId, bytes: u64, traces: u64) {
        let label = self.tenants.label(tenant.as_str());
        self.bytes_received.with_label_values(&[label, "trace"]).inc_by(bytes);
        self.traces_created.with_label_values(&[label]).inc_by(traces);
    }

    /// Counts a block that was written.
    pub fn block_flushed(&self, bytes: u64, duration_nanos: u64) {
        self.blocks_flushed.inc();
        self.flush_size_bytes.observe(bytes as f64);
        self.flush_duration_seconds.observe(duration_nanos as f64 / 1e9);
    }

    /// Counts a failed attempt to write a block.
    pub fn failed_flush(&self, is_retry: bool) {
        self.failed_flushes.inc();
        self.failed_flush_retries.inc_by(u64::from(is_retry));
    }

    /// Returns the number of failed attempts to write a block.
    pub fn failed_flushes(&self) -> u64 {
        self.failed_flushes.get()
    }

    /// Counts a repeated attempt to write a block.
    pub fn retried_flush(&self) {
        self.flush_retries.inc();
    }

    /// Adds `bytes` of spans that wait for their block.
    pub fn add_waiting(&self, tenant: &TenantId, bytes: u64) {
        self.flush_queue_length.inc();
        self.waiting_bytes
            .with_label_values(&[self.tenants.label(tenant.as_str())])
            .add(bytes as i64);
    }

    /// Removes `bytes` of spans that are in their block now.
    pub fn remove_waiting(&self, tenant: &TenantId, bytes: u64) {
        self.flush_queue_length.dec();
        self.waiting_bytes
            .with_label_values(&[self.tenants.label(tenant.as_str())])
            .sub(bytes as i64);
    }

    /// Counts a push that has to wait for room.
    pub fn delayed_push(&self) {
        self.delayed_pushes.inc();
    }

    /// Counts a block that was cut before its size or age.
    pub fn cut_early(&self, reason: &str) {
        self.early_cuts.with_label_values(&[reason]).inc();
    }

    /// Counts a corrupt segment of the log.
    pub fn corrupt_segment(&self) {
        self.corrupt_segments.inc();
    }

    /// Counts several corrupt or missing segments.
    pub(crate) fn corrupt_segments(&self, count: u64) {
        self.corrupt_segments.inc_by(count);
    }

    /// Counts the results of a replay.
    pub fn replayed(&self, requests: u64, corrupt_segments: u64) {
        self.replayed_requests.inc_by(requests);
        self.replay_errors.inc_by(corrupt_segments);
    }
}
