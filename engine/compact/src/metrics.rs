//! The metrics of compaction and retention.

use std::sync::Arc;

use prometheus::{Histogram, IntCounter, IntCounterVec, IntGaugeVec, Registry};
use skein_base::{
    error::Result,
    metrics::{Register, TenantLabels},
    tenant::TenantId,
};
use skein_catalog::BlockMeta;

use super::Job;

/// Counters and gauges of compaction and retention. The label `level` is the highest level among
/// the inputs of a merge.
#[derive(Debug)]
pub struct CompactionMetrics {
    blocks: IntCounterVec,
    traces_written: IntCounterVec,
    bytes_written: IntCounterVec,
    traces_combined: IntCounterVec,
    errors: IntCounter,
    outstanding: IntGaugeVec,
    tempo_bytes: IntGaugeVec,
    outstanding_tenants: TenantLabels,
    pub(super) retention_seconds: Histogram,
    pub(super) retention_errors: IntCounter,
    pub(super) marked: IntCounter,
    pub(super) deleted: IntCounter,
}

impl CompactionMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        let by_level = |name, help| registry.counters(name, help, &["level"]);
        let by_tenant = |name, help| registry.gauges(name, help, &["tenant"]);
        Ok(Self {
            blocks: by_level("tempodb_compaction_blocks_total", "Blocks merged into others")?,
            traces_written: by_level(
                "tempodb_compaction_objects_written_total",
                "Traces written by merges",
            )?,
            bytes_written: by_level(
                "tempodb_compaction_bytes_written_total",
                "Bytes written by merges",
            )?,
            traces_combined: by_level(
                "tempodb_compaction_objects_combined_total",
                "Traces that were in several inputs and are now in one block",
            )?,
            errors: registry.counter("tempodb_compaction_errors_total", "Merges that failed")?,
            outstanding: by_tenant(
                "tempodb_compaction_outstanding_blocks",
                "Blocks that wait to be merged or rewritten",
            )?,
            tempo_bytes: by_tenant(
                "skein_compaction_tempo_bytes",
                "Bytes of blocks of Grafana Tempo that are not rewritten",
            )?,
            outstanding_tenants: TenantLabels::default(),
            retention_seconds: registry.histogram(
                "tempodb_retention_duration_seconds",
                "Time of a retention pass that had something to do, in seconds",
                &[0.1, 0.5, 1., 5., 15., 30., 60., 120., 300.],
            )?,
            retention_errors: registry.counter(
                "tempodb_retention_errors_total",
                "Blocks that could not be marked or deleted",
            )?,
            marked: registry.counter(
                "tempodb_retention_marked_for_deletion_total",
                "Blocks marked because of their age",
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

    /// Returns the number of failed merges.
    pub fn errors(&self) -> u64 {
        self.errors.get()
    }

    /// Sets the gauges of a tenant: the blocks in its planned merges, and the bytes of its blocks
    /// of Grafana Tempo that can still be rewritten.
    pub(super) fn set_outstanding(&self, tenant: &TenantId, jobs: &[Job], live: &[Arc<BlockMeta>]) {
        if self.outstanding_tenants.admit(tenant.as_str()) {
            let blocks: usize = jobs.iter().map(|job| job.inputs.len()).sum();
            let is_rewritten =
                |block: &&Arc<BlockMeta>| block.tempo.is_some() && !block.no_compaction;
            let of_tempo = live.iter().filter(is_rewritten);
            let bytes: u64 = of_tempo.map(|block| block.data_bytes).sum();
            self.outstanding.with_label_values(&[tenant.as_str()]).set(blocks as i64);
            self.tempo_bytes.with_label_values(&[tenant.as_str()]).set(bytes as i64);
        }
    }

    /// Removes the gauges of tenants that have no blocks any more.
    pub(super) fn keep_tenants(&self, tenants: &[TenantId]) {
        self.outstanding_tenants.retain(|tenant| {
            let keep = tenants.iter().any(|kept| kept.as_str() == tenant);
            if !keep {
                for gauge in [&self.outstanding, &self.tempo_bytes] {
                    // Ignore the error: it only means that the series does not exist.
                    let _ = gauge.remove_label_values(&[tenant]);
                }
            }
            keep
        });
    }
}
