//! What all steps of a tenant's pass share: its settings, its view and the store. A [`Pass`] remembers
//! nothing; the parts of a [`Tenant`](super::tenant::Tenant) do.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, FuturesUnordered},
};
use object_store::ObjectStore;
use parking_lot::Mutex;
use skein_base::{
    clock::{Stopwatch, nanos},
    error::Result,
    tenant::TenantId,
};
use skein_catalog::{TenantBlocks, markers::Markers, restore_hold, segment::IndexSegments};
use skein_spans::BlockId;

use super::{SchedulerParts, Shared};
use crate::{
    CompactionSettings,
    holds::{Destruction, Holds},
    retention::Step,
};

/// One pass of a tenant.
pub(super) struct Pass<'a> {
    pub(super) shared: &'a Shared,
    pub(super) parts: &'a SchedulerParts,
    pub(super) store: &'a dyn ObjectStore,
    pub(super) id: &'a TenantId,
    /// The settings with the tenant's overrides.
    pub(super) settings: CompactionSettings,
    /// False with `compaction_disabled`.
    pub(super) may_merge: bool,
    /// False after the clock has jumped ahead, and while a deletion request is corrupt.
    pub(super) may_expire: bool,
    /// The holds as far as this pass knows them.
    pub(super) holds: Mutex<Holds>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(shared: &'a Shared, id: &'a TenantId) -> Self {
        let parts = &shared.parts;
        let own = parts.tenants.compaction(id);
        let (settings, may_merge) = (parts.settings.of_tenant(&own), !own.compaction_disabled);
        let may_expire = shared.safeguards.lock().may_expire(shared.now());
        let (store, holds) = (&*parts.store, Mutex::default());
        Self { shared, parts, store, id, settings, may_merge, may_expire, holds }
    }

    /// Returns true if no known hold forbids `step`. This suffices to plan it.
    pub(super) fn may_destroy(&self, step: Destruction) -> bool {
        let (holds, now) = (*self.holds.lock(), self.now());
        let allows = |is_disk_full| (self.shared.rule)(&Holds { is_disk_full, ..holds }, step, now);
        // Most passes have no hold, and need not ask the disk.
        allows(false) || allows((self.parts.is_disk_full)())
    }

    /// Returns true if `step` may be taken now. A restore may have begun since the cycle has, so this
    /// costs a request. Errors: those of the store.
    pub(super) async fn may_commit(&self, step: Destruction) -> Result<bool> {
        if self.may_destroy(step) {
            self.read_restore_hold().await?;
        }
        Ok(self.may_destroy(step))
    }

    /// Reads the hold of a restore, and deletes it if it has ended. Errors: those of the store.
    pub(super) async fn read_restore_hold(&self) -> Result<()> {
        let renewed = restore_hold::read(self.store, self.id).await?;
        self.holds.lock().restore_unix_nano = renewed;
        if renewed.is_some() && self.restore_idle().is_none() {
            restore_hold::delete(self.store, self.id).await?;
            tracing::warn!(tenant = %self.id, "a restore was not resumed within a day, so retention and deletions continue");
        }
        Ok(())
    }

    /// See [`Holds::restore_idle`].
    pub(super) fn restore_idle(&self) -> Option<Duration> {
        self.holds.lock().restore_idle(self.now())
    }

    pub(super) fn now(&self) -> u64 {
        self.shared.now()
    }

    /// Returns the view. It has no manifest while the stored one needs repair.
    pub(super) fn view(&self) -> Arc<TenantBlocks> {
        let view = self.parts.catalog.snapshot(self.id);
        if view.manifest.as_ref().is_some_and(|manifest| manifest.is_provisional()) {
            return Arc::new(TenantBlocks { manifest: None, ..TenantBlocks::clone(&view) });
        }
        view
    }

    pub(super) fn segments(&self) -> Arc<IndexSegments> {
        self.parts.catalog.segments(&self.parts.store)
    }

    /// Returns the blocks that have markers and that the view lacks.
    pub(super) fn unknown(&self, markers: &Markers) -> Vec<BlockId> {
        if markers.blocks.is_empty() {
            return Vec::new();
        }
        let known = self.view().known_ids();
        markers.blocks.keys().copied().filter(|id| !known.contains(id)).collect()
    }

    /// Returns the blocks of the tenant that are known to be corrupt.
    pub(super) fn unreadable_ids(&self) -> BTreeSet<BlockId> {
        let all = self.parts.catalog.unreadable().into_iter();
        all.filter(|(tenant, ..)| tenant == self.id).map(|(_, id, _)| id).collect()
    }

    /// Takes the tenant's planned jobs back, so that no worker begins one.
    pub(super) fn withdraw(&self) {
        self.shared.board.lock().offer(self.id, Vec::new());
    }

    /// Returns true if the store honours conditional writes. The first call tries a write, so a
    /// process that may only read fails here, before it has read blocks for a job.
    pub(super) async fn has_conditions(&self) -> Result<bool> {
        self.shared.writer.has_conditions(self.store).await
    }

    /// Returns the time between marking and deleting a block.
    pub(super) fn deletion_wait(&self) -> Duration {
        let (kept, late) =
            (self.settings.compacted_block_retention, self.settings.late_request_wait);
        match self.parts.cluster {
            Some(_) => kept.max(self.parts.blocklist_poll.saturating_mul(2)).max(late),
            None => kept,
        }
    }

    /// Returns the time by which deletions are judged. A running job may read all that its manifest
    /// names, even if the deletion wait is short.
    pub(super) fn deletion_time(&self) -> u64 {
        let board = self.shared.board.lock();
        let oldest = board.open_of(self.id).map(|open| open.since_unix_nano).min();
        let latest = oldest.map(|since| since.saturating_add(nanos(self.deletion_wait())));
        self.now().min(latest.unwrap_or(u64::MAX))
    }

    pub(super) async fn is_log_waiting(&self) -> Result<bool> {
        let Some(cluster) = &self.parts.cluster else { return Ok(false) };
        let known = *self.shared.is_log_waiting.lock();
        let is_waiting = match known {
            Some(is_waiting) => is_waiting,
            None => cluster.logs.is_any_waiting().await?,
        };
        *self.shared.is_log_waiting.lock() = Some(is_waiting);
        Ok(is_waiting)
    }

    /// Takes these steps, some of them at the same time, for at most `max_time_per_tenant`. Gives up if
    /// the first `retention_concurrency` steps all fail. Errors: the first one.
    pub(super) async fn take_retention_steps(&self, steps: Vec<Step>) -> Result<()> {
        if steps.is_empty() {
            return Ok(());
        }
        let (watch, at_once) = (Stopwatch::start(), self.settings.retention_concurrency.max(1));
        let (mut steps, mut running) = (steps.into_iter(), FuturesUnordered::new());
        let start =
            |step: Step| async move { (step.take(self.store, self.id).await, step) }.boxed();
        running.extend(steps.by_ref().take(at_once).map(start));
        let (mut ended, mut failed, mut first_error) = (0, 0, Ok(()));
        let (mut marked, mut deleted, metrics) = (Vec::new(), Vec::new(), &self.parts.metrics);
        while let Some((result, step)) = running.next().await {
            ended += 1;
            match (result, step) {
                (Ok(None), _) => {}
                (Ok(Some(block)), Step::Mark(_)) => {
                    marked.push(block);
                    metrics.marked.inc();
                    self.shared.report.lock().retention.marked += 1;
                }
                (Ok(Some(block)), Step::MarkReplaced(_)) => marked.push(block),
                (Ok(Some(block)), Step::Delete(_) | Step::DeleteUnfinished(_)) => {
                    deleted.push(block);
                    metrics.deleted.inc();
                    self.shared.report.lock().retention.deleted += 1;
                }
                (Err(error), _) => {
                    (failed, first_error) = (failed + 1, first_error.and(Err(error)));
                    metrics.retention_errors.inc();
                    self.shared.report.lock().retention.failed += 1;
                }
            }
            let is_hopeless = failed == ended && ended >= at_once;
            if !is_hopeless && watch.elapsed() < self.settings.max_time_per_tenant {
                running.extend(steps.next().map(start));
            }
        }
        // Each change copies the view, so change it once for all blocks.
        self.parts.catalog.mark_all_compacted(self.id, &marked, self.now());
        self.parts.catalog.remove_all(self.id, &deleted);
        metrics.retention_seconds.observe(watch.seconds());
        first_error
    }

    /// Sends these requests, `retention_concurrency` at a time. Errors: the first one.
    pub(super) async fn send_all(&self, requests: Vec<BoxFuture<'_, Result<()>>>) -> Result<()> {
        let at_once = self.settings.retention_concurrency.max(1);
        stream::iter(requests).buffer_unordered(at_once).try_collect().await
    }
}
