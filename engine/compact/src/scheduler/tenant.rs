//! What the scheduler remembers of a tenant, and the order in which a pass runs these parts.

use std::{collections::HashSet, ops::ControlFlow, time::Duration};

use skein_base::error::{ErrorKind, Result};
use skein_catalog::{
    markers::{Markers, delete_trigger},
    ranges::Ranges,
};
use skein_spans::BlockId;

use super::{
    barrier::Barrier,
    board::Kind,
    catalog::TenantCatalog,
    deletions::Deletions,
    estimate,
    expiry::Expiry,
    grace_period::GracePeriod,
    offer::{Attempts, Planner},
    outcomes::Outcomes,
    pass::Pass,
    removals::Removals,
    review::Review,
};
use crate::{
    TenantCompaction,
    backoff::{self, Retry},
    holds::Holds,
    jobs::Work,
    trigger,
};

/// The longest wait of a step after a failure, unless the store has denied it.
const STEP_WAIT_MAX: Duration = Duration::from_secs(300);

/// The scheduler's memory of a tenant. It can be lost at any time: a reconciliation builds it again.
#[derive(Debug, Default)]
pub(super) struct Tenant {
    pub(super) catalog: TenantCatalog,
    pub(super) grace: GracePeriod,
    pub(super) expiry: Expiry,
    review: Review,
    pub(super) deletions: Deletions,
    pub(super) barrier: Barrier,
    pub(super) attempts: Attempts,
    /// The holds at the end of the last pass.
    holds: Holds,
    /// The blocks that were unindexed when the trigger was seen. None without a trigger.
    pub(super) triggered: Option<HashSet<BlockId>>,
    /// The [`Markers::trigger_unix_nano`] of the last cycle.
    trigger_unix_nano: u64,
    /// The failures by [`Step`].
    retries: [Retry; 4],
}

/// The parts of a pass that fail and wait independently. For example, a full disk refuses new
/// manifests, but blocks must still be deleted.
#[derive(Debug, Clone, Copy)]
enum Step {
    Indexing,
    Marking,
    Erasing,
    Deleting,
}

impl Tenant {
    /// Returns true if a reconciliation has shown that nothing of the tenant is left in `@catalog`.
    pub(super) fn is_done(&self) -> bool {
        let TenantCatalog { manifests, metas, .. } = &self.catalog;
        self.catalog.reconciliations > 0
            && !manifests.is_stored
            && manifests.removed_segments.is_empty()
            && metas.losses.total().blocks == 0
            && self.deletions.is_empty()
            && !self.grace.is_stored()
    }

    /// Does all that is due. `markers` is None if the pass follows the end of a job. Logs the errors
    /// of its steps, and also returns the first one.
    pub(super) async fn run(&mut self, mut pass: Pass<'_>, markers: Option<Markers>) -> Result<()> {
        self.catalog.manifests.is_fresh = false;
        *pass.holds.get_mut() = self.holds;
        if self.catalog.audit.begin(&pass, &mut self.catalog.metas.losses).await {
            self.catalog.manifests.doubt();
        }
        let result = self.take_steps(&mut pass, markers.as_ref()).await;
        self.catalog.audit.end(&pass, &self.catalog.metas.losses).await;
        self.expiry.kept.follow_reconciliations(self.catalog.reconciliations);
        _ = self.catalog.replicas.update(&pass, &mut self.catalog.manifests, None).await;
        let due = Planner { pass: &pass, tenant: self }.show();
        self.attempts.log_progress(&pass, due);
        self.catalog.remember_manifest(&pass);
        self.holds = pass.holds.into_inner();
        result
    }

    async fn take_steps(&mut self, pass: &mut Pass<'_>, markers: Option<&Markers>) -> Result<()> {
        if let Some(markers) = markers {
            self.attempts.begin_cycle();
            // A trigger stays while a step fails, and the operator writes it again after the repair.
            let before = std::mem::replace(&mut self.trigger_unix_nano, markers.trigger_unix_nano);
            self.triggered.take_if(|_| !markers.is_urgent || markers.trigger_unix_nano > before);
            pass.holds.get_mut().restore_unix_nano.take_if(|_| !markers.has_restore_hold);
            // After a failure, each destructive step still reads the hold for itself.
            if markers.has_restore_hold {
                _ = pass.read_restore_hold().await;
            }
        }
        self.deletions.hold_retention(pass, markers);
        self.grace.is_outdated |= pass.shared.retention_records.lock().changed.remove(pass.id);
        let is_new_trigger = markers.is_some_and(|it| it.is_urgent) && self.triggered.is_none();
        if is_new_trigger {
            // The operator may have repaired a block and is waiting, so try again at once.
            (self.retries, self.attempts) = Default::default();
            self.catalog.metas.is_triggered = true;
            self.catalog.manifests.doubt();
        }
        let ended = pass.shared.board.lock().take_ended(pass.id);
        if ended.is_empty() && self.waits(pass, Step::Indexing) {
            return Ok(());
        }
        self.catalog.audit.is_pass_idle = ended.is_empty();
        let mut indexing = Ok(());
        for job in ended {
            if Kind::of(&job.job.work) == Kind::Downsample {
                self.barrier.close();
            }
            let Self { catalog, attempts, deletions, expiry, .. } = &mut *self;
            let TenantCatalog { manifests, replicas, .. } = catalog;
            let mut outcomes = Outcomes { manifests, replicas, attempts, deletions, expiry };
            indexing = indexing.and(outcomes.finish(pass, job).await);
        }
        let looked = self.catalog.look_unless_restoring(pass, markers).await;
        self.catalog.audit.is_pass_idle = false;
        match looked {
            Ok(ControlFlow::Continue(Some(reconciliation))) => {
                indexing = indexing.and(self.catalog.repair(pass, reconciliation).await)
            }
            Ok(ControlFlow::Continue(None)) => {}
            Ok(ControlFlow::Break(())) => return Ok(()),
            Err(error) => return self.end_indexing(pass, Err(error)),
        }
        self.expiry.kept.follow_reconciliations(self.catalog.reconciliations);
        // Nobody knows which traces a corrupt request names, so the blocks stay as they are.
        pass.may_expire &= pass.view().corrupt_deletions.is_empty();

        let has_manifest = self.catalog.manifests.is_stored;
        let is_undoable = self.grace.follow_settings(pass, has_manifest, markers.is_some()).await;
        pass.may_expire &= is_undoable;
        if is_new_trigger {
            let own = trigger::own_unindexed(&pass.parts.catalog, pass.id);
            self.triggered = Some(own.into_iter().collect());
        }
        if let Err(error) =
            self.catalog.replicas.update(pass, &mut self.catalog.manifests, None).await
        {
            indexing = indexing.and(Err(error));
        } else if let Some(manifest) = pass.view().manifest.clone() {
            indexing = indexing.and(self.catalog.manifests.publish(pass, &manifest).await);
        }
        if let Some(markers) = markers {
            indexing = indexing.and(self.repair_new_blocks(pass, markers).await);
        }

        // The settings may have changed, so only this pass can tell.
        self.expiry.kept.ending = Ranges::default();
        self.expiry.note_excess(pass);
        let may_mark = !self.waits(pass, Step::Marking);
        let mut marking = Ok(());
        if may_mark {
            marking = self.expiry.expire(pass, &mut self.catalog, &self.grace, markers).await;
        }
        indexing = indexing.and(self.catalog.announce_unmarked(pass).await);
        if may_mark {
            // Without its manifest, the view cannot tell which patches still lack their metas.
            if !self.catalog.manifests.needs_repair(pass) {
                marking = marking.and(self.expiry.mark_superseded(pass, &self.catalog).await);
            }
            marking = self.note(pass, Step::Marking, marking);
        }
        let mut erasing = Ok(());
        if !self.waits(pass, Step::Erasing) {
            let Self { catalog, attempts, deletions, grace, .. } = &mut *self;
            erasing = deletions.erase(pass, catalog, grace, attempts, markers).await;
            deletions.hold_retention(pass, None);
            self.expiry.kept.follow_reconciliations(self.catalog.reconciliations);
            erasing = self.note(pass, Step::Erasing, erasing);
        }
        if indexing.is_ok() {
            indexing = self.offer(pass).await;
        }
        if indexing.is_ok() && may_mark && marking.is_ok() {
            indexing = self.end_trigger(pass).await;
        }
        let result = self.end_indexing(pass, indexing).and(marking).and(erasing);
        if self.waits(pass, Step::Deleting) {
            return result;
        }
        let Self { catalog, deletions, grace, review, expiry, .. } = &mut *self;
        let expired = expiry.log_records.expire(pass, &mut catalog.manifests).await;
        let deleting = match markers {
            Some(markers) => {
                Removals { catalog, deletions, grace, review }.delete(pass, markers).await
            }
            // No removal is so urgent that it could not wait for the next cycle.
            None => Ok(()),
        };
        result.and(self.note(pass, Step::Deleting, expired.and(deleting)))
    }

    async fn repair_new_blocks(&mut self, pass: &Pass<'_>, markers: &Markers) -> Result<()> {
        let TenantCatalog { manifests, metas, .. } = &mut self.catalog;
        let (is_triggered, mut ids) = (self.triggered.is_some(), Vec::new());
        let result =
            metas.repair_new_blocks(pass, manifests, markers, is_triggered, &mut ids).await;
        ids.iter().for_each(|&id| self.attempts.backoff.remove(id));
        self.triggered.iter_mut().for_each(|triggered| triggered.extend(&ids));
        if result.is_err() || ids.is_empty() {
            return result;
        }
        manifests.refresh(pass).await?;
        self.barrier.close();
        if self.deletions.is_empty() {
            return Ok(());
        }
        // After a new epoch, a deletion waits for all unindexed blocks again.
        if pass.view().manifest.is_none() {
            return self.catalog.make_manifest(pass).await;
        }
        self.catalog.manifests.edit(pass, |manifest| manifest.epoch = BlockId::random()).await
    }

    /// Replaces the planned jobs of the tenant by those that are due now.
    async fn offer(&mut self, pass: &Pass<'_>) -> Result<()> {
        let view = pass.view();
        let segments =
            view.manifest.iter().flat_map(|manifest| &manifest.segments).map(|segment| segment.id);
        let blocks = view.blocklist.live().iter().map(|block| block.id);
        self.attempts.backoff.keep(blocks.chain(segments));
        self.expiry.find_stale(pass).await?;
        let rewritable: Vec<_> =
            Planner { pass, tenant: self }.rewritable(&pass.view()).cloned().collect();
        let Self { barrier, catalog, expiry, attempts, .. } = &mut *self;
        barrier.prepare(pass, catalog, expiry, attempts, &rewritable).await?;

        let needs_manifest = |works: &[Work]| works.iter().any(|it| Kind::of(it) != Kind::Rewrite);
        let mut works = Planner { pass, tenant: self }.due();
        if !works.is_empty() {
            pass.has_conditions().await?;
        }
        if needs_manifest(&works) && !self.catalog.manifests.is_fresh {
            // Another scheduler may have done the work.
            self.catalog.manifests.refresh(pass).await?;
            works = Planner { pass, tenant: self }.due();
        }
        if needs_manifest(&works) && pass.view().manifest.is_none() {
            self.catalog.make_manifest(pass).await?;
            works = Planner { pass, tenant: self }.due();
        }
        if self.lacks_rollup_attributes(pass) {
            let wanted = &pass.settings.rollup_attributes;
            self.catalog.manifests.edit(pass, |it| it.rollup_attributes.clone_from(wanted)).await?;
            works = Planner { pass, tenant: self }.due();
        }
        let (is_any, view) = (!works.is_empty(), pass.view());
        let sizes: Vec<u64> =
            works.iter().map(|work| estimate::memory_bytes(work, &view)).collect();
        pass.shared.board.lock().offer(pass.id, works.into_iter().zip(sizes).collect());
        if is_any {
            pass.shared.job_planned.notify_waiters();
        }
        Ok(())
    }

    /// Returns true if the manifest, where jobs read them, has other rollup attributes than the tenant.
    fn lacks_rollup_attributes(&self, pass: &Pass<'_>) -> bool {
        let (view, settings) = (pass.view(), &pass.settings);
        // The endless retention stands for overrides that could not be read.
        settings.block_retention != TenantCompaction::ENDLESS_RETENTION
            && view
                .manifest
                .as_ref()
                .is_some_and(|it| it.rollup_attributes != settings.rollup_attributes)
            && !self.catalog.manifests.needs_repair(pass)
    }

    /// Deletes the trigger if the tenant has no job left.
    async fn end_trigger(&mut self, pass: &Pass<'_>) -> Result<()> {
        if self.triggered.is_none()
            || self.barrier.is_flushing()
            || pass.shared.board.lock().has_jobs(pass.id)
        {
            return Ok(());
        }
        delete_trigger(pass.store, pass.id).await?;
        self.triggered = None;
        pass.shared.trigger_ended.notify_waiters();
        Ok(())
    }

    fn end_indexing(&mut self, pass: &Pass<'_>, result: Result<()>) -> Result<()> {
        if result.is_err() {
            pass.withdraw();
        }
        self.note(pass, Step::Indexing, result)
    }

    fn waits(&self, pass: &Pass<'_>, step: Step) -> bool {
        self.retries[step as usize].waits(pass.now())
    }

    /// Records the result of a step. A process that may only read fails for ever, so failures are
    /// repeated and logged less and less often.
    fn note(&mut self, pass: &Pass<'_>, step: Step, result: Result<()>) -> Result<()> {
        let now = pass.now();
        let retry = &mut self.retries[step as usize];
        let Err(error) = &result else {
            *retry = Retry::default();
            return result;
        };
        let is_denied = error.kind() == ErrorKind::StoreDenied;
        let most = if is_denied { backoff::WAIT_MAX } else { STEP_WAIT_MAX };
        let failures = retry.fail(now, pass.settings.compaction_cycle / 2, most);
        if failures == 1 || failures >= 16 && failures.is_power_of_two() {
            let failed = match step {
                Step::Indexing => "failed to index blocks",
                Step::Marking => "retention failed to mark a block for deletion",
                Step::Erasing => "failed to process a deletion request",
                Step::Deleting => "failed to delete obsolete objects",
            };
            tracing::warn!(tenant = %pass.id, failures, %error, "{failed}");
        }
        result
    }
}
