//! The loop that merges blocks and deletes old ones.
//!
//! A merge has these steps. After a crash between any two, each span is still in exactly one live
//! block:
//!
//! | step | state after a crash here |
//! |---|---|
//! | 1. the [`Merger`] writes the objects of the merged block | folders without a meta, or parts without a list |
//! | 2. write its `meta.json`, which lists the inputs | it is live, the inputs are superseded |
//! | 3. add it to the catalog, which removes the inputs at once | the same |
//! | 4. mark each input in the store | the same; the next start marks the rest |
//!
//! After a crash in step 1, retention deletes the folder a day later. If step 2 fails, nobody knows
//! whether the meta was written. Then the scheduler leaves the tenant alone until a listing shows
//! the answer: a second merge of the same inputs could put a span into two live blocks.

use std::{collections::HashSet, sync::Arc};

use async_trait::async_trait;
use object_store::ObjectStore;
use skein_base::{
    clock::{Clock, Stopwatch},
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta, Catalog, WalRange,
    meta::{is_disk_full, mark_compacted, write_meta},
    poll::Poller,
};
use skein_spans::BlockId;
use tokio::sync::watch;

use super::{
    CompactionMetrics, CompactionSettings, Job, TenantCompaction, TenantCompactions,
    backoff::Backoff, merger::discard, retention, safeguards::Safeguards, select,
};

/// Merges the spans of blocks.
#[async_trait]
pub trait Merger: Send + Sync + 'static {
    /// Writes a block with the id `output` and the spans of all `inputs`, each once. All objects
    /// except `meta.json` must be durable on return. Returns the block's meta; the caller sets
    /// `replaces`, `wal`, `compaction_level`, `created_unix_nano` and `replication_factor`. The
    /// spans may also be in several blocks with metas of their own, and `output` only lists these
    /// parts. Dropping the future stops the merge. Retention deletes the objects of a failed or
    /// stopped merge.
    async fn merge_into(
        &self,
        tenant: &TenantId,
        output: BlockId,
        inputs: &[Arc<BlockMeta>],
    ) -> Result<BlockMeta>;

    /// Does the same as [`Self::merge_into`] with a random id.
    async fn merge(&self, tenant: &TenantId, inputs: &[Arc<BlockMeta>]) -> Result<BlockMeta> {
        self.merge_into(tenant, BlockId::random(), inputs).await
    }
}

/// The result of one pass over all tenants.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct CycleReport {
    /// The number of successful merges.
    pub merged: usize,
    /// The number of failed merges.
    pub failed: usize,
    /// The result of retention.
    pub retention: retention::RetentionReport,
}

/// Runs compaction and retention for all tenants, one merge at a time.
pub struct Scheduler {
    store: Arc<dyn ObjectStore>,
    catalog: Arc<Catalog>,
    poller: Arc<Poller>,
    merger: Arc<dyn Merger>,
    clock: Arc<dyn Clock>,
    settings: CompactionSettings,
    tenants: Arc<dyn TenantCompactions>,
    metrics: CompactionMetrics,
    backoff: Backoff,
    safeguards: Safeguards,
    /// The tenants of which the catalog may lack a merged block, because writing its meta or
    /// reading its parts has failed. Their blocks must be listed before the next merge.
    unsettled: HashSet<TenantId>,
}

impl Scheduler {
    /// Makes a scheduler for the blocks of `catalog`, which `poller` fills from `store`.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        poller: Arc<Poller>,
        merger: Arc<dyn Merger>,
        clock: Arc<dyn Clock>,
        settings: CompactionSettings,
        metrics: CompactionMetrics,
    ) -> Self {
        let (backoff, unsettled) = (Backoff::default(), HashSet::new());
        let tenants = Arc::new(TenantCompaction::default());
        Self {
            store,
            catalog,
            poller,
            merger,
            clock,
            settings,
            tenants,
            metrics,
            backoff,
            safeguards: Safeguards::default(),
            unsettled,
        }
    }

    /// Adds settings of single tenants.
    pub fn with_tenants(mut self, tenants: Arc<dyn TenantCompactions>) -> Self {
        self.tenants = tenants;
        self
    }

    /// Runs a pass over all tenants, waits for `compaction_cycle`, and repeats until `stop` is true
    /// or its sender is gone. A merge that is still in step 1 is then dropped. If it is further,
    /// the remaining steps are still done.
    pub async fn run(mut self, mut stop: watch::Receiver<bool>) {
        loop {
            let report = self.run_cycle(&stop).await;
            if report != CycleReport::default() {
                tracing::info!(?report, "compaction pass");
            }
            if tokio::time::timeout(self.settings.compaction_cycle, stop.wait_for(|stop| *stop))
                .await
                .is_ok()
            {
                return;
            }
        }
    }

    /// Runs one pass over all tenants: marks blocks whose marking was interrupted, applies
    /// retention, and merges blocks.
    pub async fn run_cycle(&mut self, stop: &watch::Receiver<bool>) -> CycleReport {
        let mut report = CycleReport::default();
        let tenants = self.catalog.served_tenants();
        self.safeguards.keep_tenants(&tenants);
        self.metrics.keep_tenants(&tenants);
        self.backoff.keep_tenants(&tenants);
        for tenant in tenants {
            if is_stopped(stop) {
                break;
            }
            if self.unsettled.contains(&tenant) {
                match self.poller.poll_tenant(&tenant).await {
                    Ok(()) => self.unsettled.remove(&tenant),
                    Err(error) => {
                        tracing::warn!(%tenant, %error, "compaction waits until the tenant's blocks can be listed");
                        continue;
                    }
                };
            }
            self.mark_superseded(&tenant).await;
            let own = self.tenants.compaction(&tenant);
            let settings = self.settings.of_tenant(&own);
            // Retention comes first: on a full disk, merges fail until it has made room.
            let now = self.clock.now_unix_nano();
            let done = retention::apply(
                &mut self.safeguards,
                &*self.store,
                &self.catalog,
                &tenant,
                now,
                &settings,
                &self.metrics,
            )
            .await;
            report.retention.add(done);
            if !own.compaction_disabled {
                self.merge_tenant(&tenant, &settings, stop, &mut report).await;
            }
        }
        report
    }

    /// Returns the metrics of compaction.
    pub fn metrics(&self) -> &CompactionMetrics {
        &self.metrics
    }

    /// Merges until nothing is left to merge, the time for this tenant is over, or the store is
    /// unavailable.
    async fn merge_tenant(
        &mut self,
        tenant: &TenantId,
        settings: &CompactionSettings,
        stop: &watch::Receiver<bool>,
        report: &mut CycleReport,
    ) {
        let watch = Stopwatch::start();
        loop {
            let jobs = self.jobs(tenant, settings);
            let live = &self.catalog.snapshot(tenant).blocklist;
            self.metrics.set_outstanding(tenant, &jobs, live.live());
            let Some(job) = jobs
                .into_iter()
                .next()
                .filter(|_| !is_stopped(stop) && watch.elapsed() < settings.max_time_per_tenant)
            else {
                return;
            };
            let Some(result) = self.run_job(tenant, &job, stop).await else { return };
            match result {
                Ok(()) => report.merged += 1,
                Err(error) => {
                    report.failed += 1;
                    self.metrics.add_error();
                    let blocks: Vec<_> = job.inputs.iter().map(|block| block.id).collect();
                    self.backoff.add(tenant, &blocks, self.clock.now_unix_nano());
                    tracing::error!(%tenant, ?blocks, %error, "merging blocks failed");
                    if error.kind() == ErrorKind::Unavailable || self.unsettled.contains(tenant) {
                        return;
                    }
                }
            }
        }
    }

    /// Returns the merges to do. Blocks that wait after a failure are left out.
    fn jobs(&mut self, tenant: &TenantId, settings: &CompactionSettings) -> Vec<Job> {
        let snapshot = self.catalog.snapshot(tenant);
        let now = self.clock.now_unix_nano();
        select(&self.backoff.ready(tenant, snapshot.blocklist.live(), now), now, settings)
    }

    /// Runs one merge. Returns None if it was stopped.
    async fn run_job(
        &mut self,
        tenant: &TenantId,
        job: &Job,
        stop: &watch::Receiver<bool>,
    ) -> Option<Result<()>> {
        let mut stop = stop.clone();
        let merged = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return None,
            merged = self.merger.merge(tenant, &job.inputs) => merged,
        };
        Some(match merged.and_then(|output| complete_meta(tenant, output, &job.inputs)) {
            Ok(output) => self.commit(tenant, output, job).await,
            Err(error) => Err(error),
        })
    }

    /// Runs steps 2 to 4 of a merge.
    async fn commit(&mut self, tenant: &TenantId, output: BlockMeta, job: &Job) -> Result<()> {
        if let Err(error) = write_meta(&*self.store, &output).await {
            // After other failures, the meta may still arrive.
            if is_disk_full(&error) {
                discard(&*self.store, tenant, output.id).await;
            }
            self.unsettled.insert(tenant.clone());
            return Err(error);
        }
        self.metrics.add_merge(&job.inputs, &output);
        if let Err(error) = self.catalog.add_with_parts(&*self.store, output).await {
            self.unsettled.insert(tenant.clone());
            return Err(error);
        }
        self.mark_superseded(tenant).await;
        Ok(())
    }

    /// Marks the blocks that other blocks replace. A failure does no harm, since the next pass
    /// tries again.
    async fn mark_superseded(&self, tenant: &TenantId) {
        let snapshot = self.catalog.snapshot(tenant);
        let list = &snapshot.blocklist;
        for block in list.superseded() {
            if !self.settings.may_change(block) || retention::is_stray(list, block) {
                continue;
            }
            match mark_compacted(&*self.store, block).await {
                Ok(()) => self.catalog.mark_compacted(tenant, block.id, self.clock.now_unix_nano()),
                Err(error) => {
                    tracing::warn!(%tenant, block = %block.id, %error, "a replaced block could not be marked");
                    return;
                }
            }
        }
    }
}

pub(super) fn is_stopped(stop: &watch::Receiver<bool>) -> bool {
    *stop.borrow() || stop.has_changed().is_err()
}

/// Fills in the fields that follow from the inputs. Errors: `Internal` if the merged block cannot
/// be right.
pub(super) fn complete_meta(
    tenant: &TenantId,
    mut output: BlockMeta,
    inputs: &[Arc<BlockMeta>],
) -> Result<BlockMeta> {
    let max = |value: fn(&BlockMeta) -> u64| {
        inputs.iter().map(|input| value(input)).max().unwrap_or_default()
    };
    output.compaction_level = max(|input| u64::from(input.compaction_level)) as u32 + 1;
    output.created_unix_nano = max(|input| input.created_unix_nano);
    output.replication_factor = max(|input| u64::from(input.replication_factor)) as u32;
    output.replaces = inputs.iter().map(|input| input.id).collect();
    output.wal =
        WalRange::merge(inputs.iter().flat_map(|input| input.wal.iter().cloned()).collect());
    let input_spans: u64 = inputs.iter().map(|input| input.total_spans).sum();
    if output.tenant != *tenant {
        return Err(Error::internal(format!(
            "a merge for tenant {tenant} made a block of tenant {}",
            output.tenant
        )));
    }
    // The metas of Tempo's blocks lack the number of spans. If such a block is among the inputs,
    // the number of spans in the output may be higher than the sum.
    let is_known = inputs.iter().all(|input| input.tempo.is_none());
    if (is_known && output.total_spans > input_spans)
        || (output.total_spans == 0 && input_spans > 0)
    {
        return Err(Error::internal(format!(
            "a merge of {input_spans} spans made a block of {}",
            output.total_spans
        )));
    }
    Ok(output)
}

#[cfg(test)]
mod tests;
