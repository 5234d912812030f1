//! The metrics that Tempo's backend scheduler and backend worker have, with the same names.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry,
};
use skein_base::{
    error::{Error, ErrorKind, Result},
    metrics::{Register, TenantLabels, exponential_buckets},
    tenant::TenantId,
};

use super::state::OpenMerge;
use crate::Job;

/// The only kind of job that the scheduler hands out. The text is that of Tempo.
const JOB_TYPE: &str = "JOB_TYPE_COMPACTION";
/// The label of the tenants, and of the workers, beyond the limit.
const OTHERS: &str = "others";
const NANOS_PER_SECOND: f64 = 1e9;

/// The metrics of a [`ClusterScheduler`](super::ClusterScheduler).
#[derive(Debug, Clone)]
pub struct SchedulerMetrics {
    created: IntCounterVec,
    created_merges: IntCounterVec,
    completed: IntCounterVec,
    failed: IntCounterVec,
    dropped: IntCounterVec,
    retried: IntCounterVec,
    not_found: IntCounterVec,
    active: TenantGauges,
    pending: TenantGauges,
    outstanding_blocks: IntGauge,
    seconds: HistogramVec,
    writes: IntCounter,
    failed_writes: IntCounter,
    state_bytes: Histogram,
    tenants: TenantLabels,
    workers: TenantLabels,
}

impl SchedulerMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        let named = |name: &str| format!("tempo_backend_scheduler_{name}");
        let of_jobs = ["tenant", "job_type"];
        let counter = |name, help| registry.counter(&named(name), help);
        let counters = |name, help, labels: &[&str]| registry.counters(&named(name), help, labels);
        let gauges = |name, help| -> Result<_> {
            let gauges = registry.gauges(&named(name), help, &of_jobs)?;
            Ok(TenantGauges { gauges, shown: Arc::default() })
        };
        Ok(Self {
            created: counters("jobs_created_total", "Merges begun", &of_jobs)?,
            created_merges: counters("compaction_jobs_created_total", "Merges begun", &["tenant"])?,
            completed: counters(
                "jobs_completed_total",
                "Merges whose output is in the store",
                &of_jobs,
            )?,
            failed: counters(
                "jobs_failed_total",
                "Merges that a worker reported as failed",
                &of_jobs,
            )?,
            dropped: counters(
                "jobs_dropped_total",
                "Planned merges whose blocks had changed before a worker asked",
                &of_jobs,
            )?,
            retried: counters(
                "jobs_retry_total",
                "Merges given to another worker, or again to the same",
                &["tenant", "job_type", "worker_id"],
            )?,
            not_found: counters(
                "jobs_not_found_total",
                "Requests of workers when there was nothing to merge",
                &["worker_id"],
            )?,
            active: gauges("jobs_active", "Merges handed out")?,
            pending: gauges("jobs_pending", "Merges that wait for a worker")?,
            outstanding_blocks: registry.gauge(
                "tempo_compactor_outstanding_blocks",
                "Blocks of all tenants that wait for a worker",
            )?,
            seconds: registry.histograms(
                &named("job_duration_seconds"),
                "Time from handing out a merge to its end, in seconds",
                &exponential_buckets(0.25, 2., 14),
                &["job_type"],
            )?,
            writes: counter(
                "work_flushes_total",
                "Writes of @cluster/scheduler, failed ones included",
            )?,
            failed_writes: counter(
                "work_flushes_failed_total",
                "Failed writes of @cluster/scheduler",
            )?,
            state_bytes: registry.histogram(
                &named("work_cache_file_size_bytes"),
                "Size of @cluster/scheduler at each write, in bytes",
                &exponential_buckets(256., 4., 7),
            )?,
            tenants: TenantLabels::new(OTHERS),
            workers: TenantLabels::new(OTHERS),
        })
    }

    /// Counts a merge that was given to a worker.
    pub(super) fn handed_out(&self, open: &OpenMerge, is_repeated: bool) {
        let tenant = self.tenants.label(open.merge.tenant.as_str());
        if is_repeated {
            let worker = self.workers.label(open.worker.as_deref().unwrap_or_default());
            self.retried.with_label_values(&[tenant, JOB_TYPE, worker]).inc();
        } else {
            self.created.with_label_values(&[tenant, JOB_TYPE]).inc();
            self.created_merges.with_label_values(&[tenant]).inc();
        }
    }

    pub(super) fn completed(&self, open: &OpenMerge, now_unix_nano: u64) {
        self.count(&self.completed, &open.merge.tenant);
        let nanos = now_unix_nano.saturating_sub(open.since_unix_nano);
        self.seconds.with_label_values(&[JOB_TYPE]).observe(nanos as f64 / NANOS_PER_SECOND);
    }

    pub(super) fn failed(&self, tenant: &TenantId) {
        self.count(&self.failed, tenant);
    }

    pub(super) fn dropped(&self, tenant: &TenantId) {
        self.count(&self.dropped, tenant);
    }

    pub(super) fn not_found(&self, worker: &str) {
        self.not_found.with_label_values(&[self.workers.label(worker)]).inc();
    }

    /// Counts a write of the state object. `written` is the size of the object, or None if another
    /// process has become the scheduler.
    pub(super) fn add_write(&self, written: &Result<Option<usize>>) {
        self.writes.inc();
        match written {
            Ok(Some(bytes)) => self.state_bytes.observe(*bytes as f64),
            Ok(None) | Err(_) => self.failed_writes.inc(),
        }
    }

    /// Shows how many merges are handed out, and how many wait.
    pub(super) fn set_merges(&self, open: &[OpenMerge], planned: &VecDeque<(TenantId, Job)>) {
        let label = |tenant: &TenantId| self.tenants.label(tenant.as_str()).to_owned();
        let handed_out = open.iter().filter(|open| open.worker.is_some());
        self.active.set(handed_out.map(|open| label(&open.merge.tenant)));
        self.pending.set(planned.iter().map(|(tenant, _)| label(tenant)));
        let blocks: usize = planned.iter().map(|(_, job)| job.inputs.len()).sum();
        self.outstanding_blocks.set(blocks as i64);
    }

    fn count(&self, counters: &IntCounterVec, tenant: &TenantId) {
        counters.with_label_values(&[self.tenants.label(tenant.as_str()), JOB_TYPE]).inc();
    }
}

/// A gauge that counts merges per tenant.
#[derive(Debug, Clone)]
struct TenantGauges {
    gauges: IntGaugeVec,
    shown: Arc<Mutex<HashSet<String>>>,
}

impl TenantGauges {
    /// Shows the number of merges per tenant. `merges` yields the tenant of each merge. The series
    /// of tenants without merges are removed last, so that no reader sees a sum that is too low.
    fn set(&self, merges: impl Iterator<Item = String>) {
        let mut counts = HashMap::<String, i64>::new();
        merges.for_each(|tenant| *counts.entry(tenant).or_default() += 1);
        for (tenant, count) in &counts {
            self.gauges.with_label_values(&[tenant, JOB_TYPE]).set(*count);
        }
        let mut shown = self.shown.lock();
        for tenant in shown.iter().filter(|tenant| !counts.contains_key(*tenant)) {
            // Ignore the error: it only means that the series does not exist.
            let _ = self.gauges.remove_label_values(&[tenant, JOB_TYPE]);
        }
        *shown = counts.into_keys().collect();
    }
}

/// The metrics of [`Worker`](super::Worker)s. All workers of a process share them.
#[derive(Debug, Clone)]
pub struct WorkerMetrics {
    jobs: IntCounter,
    bad_jobs: IntCounterVec,
    retries: IntCounter,
}

impl WorkerMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        let named = |name: &str| format!("tempo_backend_worker_{name}");
        Ok(Self {
            jobs: registry.counter(&named("jobs_total"), "Merges received")?,
            bad_jobs: registry.counters(
                &named("bad_jobs_received_total"),
                "Answers of the scheduler that are no merge",
                &["status"],
            )?,
            retries: registry
                .counter(&named("call_retries_total"), "Requests for a merge that failed")?,
        })
    }

    pub(super) fn add_job(&self) {
        self.jobs.inc();
    }

    /// Counts a request for a merge that failed.
    pub(super) fn add_failed_request(&self, error: &Error) {
        if error.kind() == ErrorKind::Data {
            self.bad_jobs.with_label_values(&["invalid"]).inc();
        }
        self.retries.inc();
    }
}
