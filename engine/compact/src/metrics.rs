//! The metrics of compaction and retention.

use std::time::Duration;

use prometheus::{
    CounterVec, Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};
use skein_base::{
    error::{Error, Result},
    metrics::{Register, TenantLabels},
    tenant::TenantId,
};
use skein_catalog::{BlockMeta, log_records::LogRecordMetrics};

/// The work that is left for a tenant.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Backlog {
    /// The live blocks of our own format that are not indexed.
    pub(super) unindexed_blocks: usize,
    /// The age of the oldest of them.
    pub(super) unindexed_age: Duration,
    /// The blocks whose index or rewrite is due.
    pub(super) due_blocks: usize,
    /// The size of the blocks of Grafana Tempo that can still be rewritten.
    pub(super) tempo_bytes: u64,
    pub(super) segments: usize,
    /// The blocks that have left the store within the last day without the scheduler's doing.
    pub(super) lost_blocks: u64,
    pub(super) lost_spans: u64,
    /// No trace that arrived within this time was downsampled or has expired.
    pub(super) complete_age: Duration,
    /// True if a downsampling job that is due has failed, or if the single kept traces cannot be read.
    pub(super) is_retention_failing: bool,
    /// True if the blocks have exceeded `max_bytes` within the last day.
    pub(super) is_size_limited: bool,
    pub(super) open_deletions: usize,
    /// The age of the oldest of them.
    pub(super) deletions_age: Duration,
    /// The time that is left of the grace period.
    pub(super) grace_left: Duration,
    /// The time since an unfinished restore has renewed its hold.
    pub(super) restore_idle: Duration,
}

/// The name of a gauge by tenant, its help text, and its value.
type BacklogGauge = (&'static str, &'static str, fn(&Backlog) -> u64);

const BACKLOG_GAUGES: [BacklogGauge; 14] = [
    ("tempodb_compaction_outstanding_blocks", "Blocks waiting to be indexed or rewritten", |it| {
        it.due_blocks as u64
    }),
    (
        "skein_compaction_tempo_bytes",
        "Size of the Tempo blocks that have not been rewritten, in bytes",
        |it| it.tempo_bytes,
    ),
    ("skein_catalog_unsettled_blocks", "Unindexed blocks, excluding Tempo blocks", |it| {
        it.unindexed_blocks as u64
    }),
    (
        "skein_catalog_unsettled_age_seconds",
        "Age of the oldest unindexed block, in seconds; 0 if there is none",
        |it| it.unindexed_age.as_secs(),
    ),
    ("skein_catalog_periods", "Index segments in the manifest", |it| it.segments as u64),
    (
        "skein_catalog_lost_blocks",
        "Blocks whose data went missing from the store within the last day",
        |it| it.lost_blocks,
    ),
    (
        "skein_catalog_lost_spans",
        "Spans in the blocks that went missing within the last day",
        |it| it.lost_spans,
    ),
    (
        "skein_retention_complete_seconds",
        "Age up to which no trace has been removed by downsampling or retention, in seconds",
        |it| it.complete_age.as_secs(),
    ),
    (
        "skein_retention_failing",
        "1 while downsampling fails or the list of kept traces is unreadable",
        |it| it.is_retention_failing.into(),
    ),
    (
        "skein_retention_size_limited",
        "1 if max_bytes has downsampled or deleted blocks early within the last day",
        |it| it.is_size_limited.into(),
    ),
    ("skein_deletions_open", "Requests to delete or mask traces that have not completed", |it| {
        it.open_deletions as u64
    }),
    (
        "skein_deletions_age_seconds",
        "Age of the oldest open request to delete or mask traces, in seconds; 0 if there is none",
        |it| it.deletions_age.as_secs(),
    ),
    (
        "skein_retention_grace_seconds",
        "Time left to undo a retention reduction, in seconds; 0 outside a grace period",
        |it| it.grace_left.as_secs(),
    ),
    (
        "skein_restore_idle_seconds",
        "Time since an unfinished restore last renewed its hold, in seconds; 0 without a hold",
        |it| it.restore_idle.as_secs(),
    ),
];

/// Counters and gauges of compaction and retention. The label `level` is the highest level among
/// the inputs of a merge.
#[derive(Debug)]
pub struct CompactionMetrics {
    blocks: IntCounterVec,
    traces_written: IntCounterVec,
    bytes_written: IntCounterVec,
    traces_combined: IntCounterVec,
    errors: IntCounter,
    /// In the order of [`BACKLOG_GAUGES`].
    backlog: Vec<IntGaugeVec>,
    shown_tenants: TenantLabels,
    jobs: IntCounterVec,
    job_seconds: CounterVec,
    pub(super) log_records: LogRecordMetrics,
    pub(super) scrubbed_bytes: IntCounter,
    pub(super) scrub_ended: IntGauge,
    pub(super) retention_seconds: Histogram,
    pub(super) retention_errors: IntCounter,
    pub(super) marked: IntCounter,
    pub(super) deleted: IntCounter,
}

impl CompactionMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        let by_level = |name, help| registry.counters(name, help, &["level"]);
        let by_tenant = |&(name, help, _): &BacklogGauge| registry.gauges(name, help, &["tenant"]);
        let job_seconds = Opts::new(
            "skein_catalog_job_seconds_total",
            "Time that workers spent on jobs, in seconds",
        );
        let job_seconds = CounterVec::new(job_seconds, &["kind"])
            .map_err(|e| Error::internal("creating the job duration metric").with_source(e))?;
        Ok(Self {
            blocks: by_level("tempodb_compaction_blocks_total", "Blocks compacted")?,
            log_records: LogRecordMetrics::new(registry, "compaction")?,
            traces_written: by_level(
                "tempodb_compaction_objects_written_total",
                "Traces written by compaction",
            )?,
            bytes_written: by_level(
                "tempodb_compaction_bytes_written_total",
                "Bytes written by compaction",
            )?,
            traces_combined: by_level(
                "tempodb_compaction_objects_combined_total",
                "Traces combined from several input blocks into one",
            )?,
            errors: registry.counter("tempodb_compaction_errors_total", "Jobs that failed")?,
            backlog: BACKLOG_GAUGES.iter().map(by_tenant).collect::<Result<_>>()?,
            shown_tenants: TenantLabels::default(),
            jobs: registry.counters(
                "skein_catalog_jobs_total",
                "Jobs finished",
                &["kind", "result"],
            )?,
            job_seconds: registry.add(job_seconds)?,
            scrubbed_bytes: registry
                .counter("skein_scrub_read_bytes_total", "Bytes that the scrubber has read")?,
            scrub_ended: registry.gauge(
                "skein_scrub_last_completed_timestamp_seconds",
                "Unix time at which the scrubber last completed a pass; 0 if this is not known",
            )?,
            retention_seconds: registry.histogram(
                "tempodb_retention_duration_seconds",
                "Duration of retention passes that did any work, in seconds",
                &[0.1, 0.5, 1., 5., 15., 30., 60., 120., 300.],
            )?,
            retention_errors: registry.counter(
                "tempodb_retention_errors_total",
                "Blocks that could not be marked or deleted",
            )?,
            marked: registry.counter(
                "tempodb_retention_marked_for_deletion_total",
                "Blocks marked for deletion by retention",
            )?,
            deleted: registry.counter("tempodb_retention_deleted_total", "Blocks deleted")?,
        })
    }

    pub(super) fn add_merge(&self, inputs: &[impl AsRef<BlockMeta>], output: &BlockMeta) {
        let level = inputs
            .iter()
            .map(|input| input.as_ref().compaction_level)
            .max()
            .unwrap_or_default()
            .to_string();
        let input_traces: u64 = inputs.iter().map(|input| input.as_ref().total_traces).sum();
        let level = [level.as_str()];
        self.blocks.with_label_values(&level).inc_by(inputs.len() as u64);
        self.traces_written.with_label_values(&level).inc_by(output.total_traces);
        self.bytes_written.with_label_values(&level).inc_by(output.data_bytes);
        self.traces_combined
            .with_label_values(&level)
            .inc_by(input_traces.saturating_sub(output.total_traces));
    }

    pub(super) fn add_error(&self) {
        self.errors.inc();
    }

    /// Returns the number of failed jobs.
    pub fn errors(&self) -> u64 {
        self.errors.get()
    }

    pub(super) fn add_job(&self, kind: &str, result: &str, seconds: f64) {
        self.jobs.with_label_values(&[kind, result]).inc();
        self.job_seconds.with_label_values(&[kind]).inc_by(seconds);
    }

    /// Sets the gauges of a tenant. None removes them.
    pub(super) fn set_backlog(&self, tenant: &TenantId, backlog: Option<Backlog>) {
        let tenant = tenant.as_str();
        let Some(backlog) = backlog else {
            self.shown_tenants.remove(tenant);
            return self.remove_gauges(tenant);
        };
        if !self.shown_tenants.admit(tenant) {
            return;
        }
        for (gauge, (.., value)) in self.backlog.iter().zip(BACKLOG_GAUGES) {
            gauge.with_label_values(&[tenant]).set(value(&backlog) as i64);
        }
    }

    /// Removes the gauges of all tenants but `tenants`, which must be sorted.
    pub(super) fn keep_tenants(&self, tenants: &[TenantId]) {
        self.shown_tenants.retain(|tenant| {
            let keep = tenants.binary_search_by(|kept| kept.as_str().cmp(tenant)).is_ok();
            if !keep {
                self.remove_gauges(tenant);
            }
            keep
        });
    }

    fn remove_gauges(&self, tenant: &str) {
        for gauge in &self.backlog {
            // Ignore the error: it only means that the series does not exist.
            let _ = gauge.remove_label_values(&[tenant]);
        }
    }
}
