//! The metrics of ingestion. They have the same names as in Tempo if Tempo has them, otherwise they
//! begin with `skein_ingest_`. They are created once and passed to all parts, so that tests can
//! read them.

use prometheus::{Histogram, IntCounter, IntCounterVec, IntGauge, Registry};
use skein_base::{
    error::Result,
    metrics::{Register, TenantLabels, exponential_buckets},
    tenant::TenantId,
};
use skein_catalog::log_records::LogRecordMetrics;

use crate::{receivers::refusals::RefusedRequests, rules::RuleMetrics};

/// The label value that the tenants beyond the limit share. Tempo uses the same word.
const TENANT_OVERFLOW: &str = "__overflow__";

/// The label value of a tenant whose id is [`TENANT_OVERFLOW`]. No id can have a space, so no other
/// tenant has this value.
const TENANT_NAMED_OVERFLOW: &str = "__overflow__ (tenant)";

/// The buckets for the time of a log sync. They reach from disks that only pretend to sync to very
/// busy ones.
const SYNC_SECONDS_BUCKETS: [f64; 12] =
    [0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];

/// The metrics of receivers, distributor and log. [`crate::ingester_metrics`] has the others.
#[derive(Debug)]
pub struct Metrics {
    tenants: TenantLabels,
    ingress_bytes: IntCounterVec,
    spans_received: IntCounterVec,
    bytes_received: IntCounterVec,
    discarded_spans: IntCounterVec,
    accepted_spans: IntCounterVec,
    refused_spans: IntCounterVec,
    log_records_received: IntCounterVec,
    /// What has become of log records.
    pub log_records: LogRecordMetrics,
    pub(crate) refused_requests: RefusedRequests,
    pub(crate) rules: RuleMetrics,
    /// `tempo_distributor_traces_per_batch`.
    pub traces_per_batch: Histogram,
    /// `tempo_distributor_push_duration_seconds`.
    pub push_duration_seconds: Histogram,
    /// `skein_ingest_inflight_bytes`: bytes of requests that are accepted but not answered yet.
    pub inflight_bytes: IntGauge,
    /// The metrics of the write-ahead log.
    pub wal: WalMetrics,
}

impl Metrics {
    /// Creates and registers all metrics. Errors: `Internal` if `registry` has one of them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        let tenant = &["tenant"];
        Ok(Self {
            tenants: tenant_labels(),
            ingress_bytes: registry.counters(
                "tempo_distributor_ingress_bytes_total",
                "Bytes received, before limits",
                tenant,
            )?,
            spans_received: registry.counters(
                "tempo_distributor_spans_received_total",
                "Spans received, after the rate limit",
                tenant,
            )?,
            bytes_received: registry.counters(
                "tempo_distributor_bytes_received_total",
                "Uncompressed bytes received, after the rate limit",
                tenant,
            )?,
            discarded_spans: registry.counters(
                "tempo_discarded_spans_total",
                "Spans discarded, by reason",
                &["reason", "tenant"],
            )?,
            accepted_spans: registry.counters(
                "tempo_receiver_accepted_spans",
                "Spans accepted from clients",
                &["receiver", "transport"],
            )?,
            refused_spans: registry.counters(
                "tempo_receiver_refused_spans",
                "Spans rejected by the receiver",
                &["receiver", "transport"],
            )?,
            log_records_received: registry.counters(
                "skein_log_records_received_total",
                "Log records that were acknowledged",
                tenant,
            )?,
            log_records: LogRecordMetrics::new(registry, "ingestion")?,
            refused_requests: RefusedRequests::new(registry)?,
            rules: RuleMetrics::new(registry)?,
            traces_per_batch: registry.histogram(
                "tempo_distributor_traces_per_batch",
                "Distinct traces per request",
                &exponential_buckets(2.0, 2.0, 10),
            )?,
            push_duration_seconds: registry.histogram(
                "tempo_distributor_push_duration_seconds",
                "Time from receiving a request to sending the response",
                prometheus::DEFAULT_BUCKETS,
            )?,
            inflight_bytes: registry
                .gauge("skein_ingest_inflight_bytes", "Bytes of in-flight requests")?,
            wal: WalMetrics::new(registry)?,
        })
    }

    /// Returns `tempo_distributor_ingress_bytes_total` for `tenant`.
    pub fn ingress_bytes(&self, tenant: &TenantId) -> IntCounter {
        self.ingress_bytes.with_label_values(&[self.tenants.label(tenant.as_str())])
    }

    /// Returns `tempo_distributor_spans_received_total` for `tenant`.
    pub fn spans_received(&self, tenant: &TenantId) -> IntCounter {
        self.spans_received.with_label_values(&[self.tenants.label(tenant.as_str())])
    }

    /// Returns `tempo_distributor_bytes_received_total` for `tenant`.
    pub fn bytes_received(&self, tenant: &TenantId) -> IntCounter {
        self.bytes_received.with_label_values(&[self.tenants.label(tenant.as_str())])
    }

    /// Returns `skein_log_records_received_total` for `tenant`.
    pub fn log_records_received(&self, tenant: &TenantId) -> IntCounter {
        self.log_records_received.with_label_values(&[self.tenants.label(tenant.as_str())])
    }

    /// Returns `tempo_discarded_spans_total` for `tenant` and `reason`. The reasons are those of
    /// Tempo: `rate_limited`, `invalid_trace_id`, `invalid_span_id`, ….
    pub fn discarded_spans(&self, reason: &str, tenant: &TenantId) -> IntCounter {
        self.discarded_spans.with_label_values(&[reason, self.tenants.label(tenant.as_str())])
    }

    /// Returns `tempo_receiver_accepted_spans` for a receiver (`otlp/otlp_receiver`) and a
    /// transport (`grpc`, `http`).
    pub fn accepted_spans(&self, receiver: &str, transport: &str) -> IntCounter {
        self.accepted_spans.with_label_values(&[receiver, transport])
    }

    /// Returns `tempo_receiver_refused_spans` for a receiver and a transport.
    pub fn refused_spans(&self, receiver: &str, transport: &str) -> IntCounter {
        self.refused_spans.with_label_values(&[receiver, transport])
    }
}

/// Returns new `tenant` labels for the metrics of this crate.
pub(crate) fn tenant_labels() -> TenantLabels {
    TenantLabels::new(TENANT_OVERFLOW).with_namesake(TENANT_NAMED_OVERFLOW)
}

/// The metrics of [`crate::wal::Wal`]. Clones share their values.
#[derive(Debug, Clone)]
pub struct WalMetrics {
    /// `skein_ingest_wal_appended_bytes_total`: bytes written, including the heads of records.
    pub appended_bytes: IntCounter,
    /// `skein_ingest_wal_records_total`: acknowledged records.
    pub records: IntCounter,
    /// `skein_ingest_wal_refused_records_total`: records that could not be written or synced. Their
    /// clients received an error.
    pub refused_records: IntCounter,
    /// `skein_ingest_wal_batches_total`: writes of one or more records.
    pub batches: IntCounter,
    /// `skein_ingest_wal_syncs_total`.
    pub syncs: IntCounter,
    /// `skein_ingest_wal_sync_failures_total`.
    pub sync_failures: IntCounter,
    /// `skein_ingest_wal_write_failures_total`.
    pub write_failures: IntCounter,
    /// `skein_ingest_wal_sync_duration_seconds`.
    pub sync_duration_seconds: Histogram,
    /// `skein_ingest_wal_replayed_records_total`.
    pub replayed_records: IntCounter,
    /// `skein_ingest_wal_truncated_records_total`: segments with a torn write or with corruption.
    pub truncated_records: IntCounter,
    /// `skein_ingest_wal_truncated_bytes_total`: the bytes of these that a replay has skipped.
    pub truncated_bytes: IntCounter,
    /// `skein_ingest_wal_segments`: segment files on disk.
    pub segments: IntGauge,
    /// `skein_ingest_wal_queue_records`: records that wait for the writer.
    pub queue_records: IntGauge,
}

impl WalMetrics {
    /// Creates and registers the metrics. Errors: `Internal` if `registry` has one of them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        Ok(Self {
            appended_bytes: registry
                .counter("skein_ingest_wal_appended_bytes_total", "Bytes written to the WAL")?,
            records: registry
                .counter("skein_ingest_wal_records_total", "Records acknowledged by the WAL")?,
            refused_records: registry.counter(
                "skein_ingest_wal_refused_records_total",
                "Records that could not be written to the WAL",
            )?,
            batches: registry.counter(
                "skein_ingest_wal_batches_total",
                "WAL writes, each with one or more records",
            )?,
            syncs: registry.counter("skein_ingest_wal_syncs_total", "WAL segment syncs")?,
            sync_failures: registry
                .counter("skein_ingest_wal_sync_failures_total", "Failed WAL segment syncs")?,
            write_failures: registry
                .counter("skein_ingest_wal_write_failures_total", "Failed WAL writes")?,
            sync_duration_seconds: registry.histogram(
                "skein_ingest_wal_sync_duration_seconds",
                "Duration of WAL segment syncs",
                &SYNC_SECONDS_BUCKETS,
            )?,
            replayed_records: registry.counter(
                "skein_ingest_wal_replayed_records_total",
                "WAL records replayed at startup",
            )?,
            truncated_records: registry.counter(
                "skein_ingest_wal_truncated_records_total",
                "Segments on disk with a torn write or with corruption",
            )?,
            truncated_bytes: registry.counter(
                "skein_ingest_wal_truncated_bytes_total",
                "Torn or corrupt bytes skipped during WAL replay",
            )?,
            segments: registry.gauge("skein_ingest_wal_segments", "WAL segments on disk")?,
            queue_records: registry
                .gauge("skein_ingest_wal_queue_records", "Records queued for the WAL writer")?,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_base::metrics::TENANT_LABELS_MAX;

    use super::*;

    #[test]
    fn second_registration_is_an_error_not_a_panic() {
        let registry = Registry::new();
        Metrics::new(&registry).unwrap();
        assert!(Metrics::new(&registry).is_err());
    }

    #[test]
    fn tenants_beyond_the_cap_share_a_label() {
        let labels = tenant_labels();
        assert!((2..TENANT_LABELS_MAX).all(|number| labels.admit(&number.to_string())));
        assert_eq!(
            ["a", TENANT_OVERFLOW, "c", "a"].map(|tenant| labels.label(tenant)),
            ["a", TENANT_NAMED_OVERFLOW, TENANT_OVERFLOW, "a"]
        );
    }
}
