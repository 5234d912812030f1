//! Keeps the view, the manifest and the tenant's folder in agreement. They differ after corruption,
//! or if an operator, an earlier version or a Grafana Tempo has changed the folder.

use std::{collections::HashSet, ops::ControlFlow, sync::Arc, time::Duration};

use skein_base::error::{ErrorKind, Result};
use skein_catalog::{
    deletions::list_open_of,
    manifest::Manifest,
    markers::{Markers, list_markers, write_deletion_marker},
    migration::tenant_index,
    poll::Reconciliation,
    replicas::replicas_path,
    restore_lock,
    segment::segments_path,
};
use skein_spans::BlockId;

use super::{
    audit::Audit,
    board::Kind,
    manifests::{Manifests, only_manifest},
    metas::Metas,
    pass::Pass,
    repair::repair_manifest,
    replicas::Replicas,
    withheld::replace_withheld,
};
use crate::backoff::is_within;

/// The longest time between two reconciliations of a tenant.
const RECONCILIATION_EVERY: Duration = Duration::from_hours(24);
/// For this time after another program has changed the folder, it is reconciled each `blocklist_poll`.
const FOREIGN_WATCH: Duration = Duration::from_hours(1);
/// A repair can uncover further findings. After this many rounds, the next pass goes on.
const ROUNDS_MAX: usize = 4;

/// The stored catalog of a tenant, and the findings of its reconciliations.
#[derive(Debug, Default)]
pub(super) struct TenantCatalog {
    pub(super) manifests: Manifests,
    pub(super) replicas: Replicas,
    pub(super) metas: Metas,
    pub(super) audit: Audit,
    /// The live unindexed blocks without markers.
    pub(super) unmarked: HashSet<BlockId>,
    /// True until the manifest has a new epoch, which tells readers of new `unmarked` blocks.
    pub(super) needs_epoch: bool,
    /// The number of reconciliations. After each one, a serial may stand for another block.
    pub(super) reconciliations: u64,
    /// The manifest at the end of the last pass. If the stored one is lost, it tells what is missing.
    last_manifest: Option<Arc<Manifest>>,
    /// The markers that caused the last refresh.
    markers: Vec<BlockId>,
    /// The blocks that the last reconciliation has withheld.
    withheld: HashSet<BlockId>,
    foreign_unix_nano: Option<u64>,
    /// True once the tenant is known to have no index of Skein 0.2 or earlier.
    lacks_old_index: bool,
}

/// Returns true if `markers` lacks a live block that had a marker. A reconciliation or a flush may have
/// added the block to the view, so that no earlier listing need have shown it.
fn has_lost_marker(pass: &Pass<'_>, markers: &Markers) -> bool {
    let view = pass.view();
    let own = view.blocklist.live().iter().filter(|it| it.tempo.is_none()).map(|it| it.id);
    let mut lacking: HashSet<BlockId> = own.filter(|id| !markers.blocks.contains_key(id)).collect();
    if !lacking.is_empty() {
        for block in pass.parts.poller.unmarked_blocks(pass.id) {
            lacking.remove(&block.id);
        }
    }
    !lacking.is_empty()
}

impl TenantCatalog {
    /// Works like [`look`](Self::look), but ends the pass while a restore has locked the tenant.
    /// Completes a restore that has died.
    pub(super) async fn look_unless_restoring(
        &mut self,
        pass: &Pass<'_>,
        markers: Option<&Markers>,
    ) -> Result<ControlFlow<(), Option<Reconciliation>>> {
        let reconciliation = self.look(pass, markers).await?;
        let is_view_locked =
            || pass.view().manifest.as_ref().is_some_and(|it| it.restore.is_some());
        let stored = reconciliation.as_ref().and_then(|it| it.manifest.as_ref()?.0.restore);
        if stored.is_none() && !is_view_locked() {
            return Ok(ControlFlow::Continue(reconciliation));
        }
        pass.withdraw();
        match restore_lock::read_manifest(pass.store, pass.id).await?.and_then(|it| it.restore) {
            Some(lock) if lock.has_expired(pass.now()) => {
                tracing::warn!(tenant = %pass.id, "a restore did not finish; run skein restore again");
                restore_lock::complete(pass.store, pass.id, Some(lock.id)).await?;
            }
            Some(_) => {
                // The findings of this reconciliation are not repaired, so they must be found again.
                if !is_view_locked() {
                    self.manifests.doubt();
                }
                return Ok(ControlFlow::Break(()));
            }
            None => {}
        }
        Ok(ControlFlow::Continue(Some(self.reconcile(pass).await?)))
    }

    /// Brings the view up to date, if there is a reason. Returns the result if this took a reconciliation.
    async fn look(
        &mut self,
        pass: &Pass<'_>,
        markers: Option<&Markers>,
    ) -> Result<Option<Reconciliation>> {
        self.take_reports(pass).await?;
        if !self.is_reconciliation_due(pass)
            && let Some(markers) = markers
        {
            let ids = markers.blocks.keys();
            if ids.clone().ne(&self.markers)
                || !pass.unknown(markers).is_empty()
                || has_lost_marker(pass, markers)
            {
                self.manifests.refresh(pass).await?;
                self.markers = ids.copied().collect();
            }
        }
        // Ask again, since the refresh may have found damage.
        if self.audit.is_pass_idle && self.audit.check_view(pass)
            || self.is_reconciliation_due(pass)
        {
            self.reconcile(pass).await.map(Some)
        } else {
            Ok(None)
        }
    }

    fn is_reconciliation_due(&self, pass: &Pass<'_>) -> bool {
        let (last, view, now) = (self.manifests.last_reconciled_unix_nano, pass.view(), pass.now());
        let is_shared = || {
            !view.withheld.is_empty()
                || !view.unscreened.is_empty()
                || is_within(self.foreign_unix_nano, FOREIGN_WATCH, now)
                || view.blocklist.known().any(|block| block.tempo.is_some())
        };
        self.manifests.needs_reconciliation(pass)
            || view.withheld.iter().any(|block| !self.withheld.contains(&block.meta.id))
            || !is_within(last, RECONCILIATION_EVERY, now)
            || !is_within(last, pass.parts.blocklist_poll, now) && is_shared()
    }

    /// Has the next reconciliation repair the objects that were [reported](super::Scheduler::report_corrupt).
    async fn take_reports(&mut self, pass: &Pass<'_>) -> Result<()> {
        let paths = pass.shared.corrupt.lock().remove(pass.id).unwrap_or_default();
        for path in paths {
            let parts: Vec<&str> = path.as_ref().split('/').collect();
            let ids: Vec<BlockId> =
                parts.iter().rev().take(2).filter_map(|it| BlockId::parse(it).ok()).collect();
            if path.prefix_matches(&segments_path(pass.id)) {
                self.manifests.suspect(ids);
            } else if path.prefix_matches(&replicas_path(pass.id)) {
                // The reconciliation notices that it is missing, and it is written again.
                self.replicas.delete(pass, &ids).await?;
            } else {
                self.metas.suspects.extend(ids);
            }
            self.manifests.doubt();
        }
        Ok(())
    }

    pub(super) async fn reconcile(&mut self, pass: &Pass<'_>) -> Result<Reconciliation> {
        let (found, replicas) = self.manifests.reconcile(pass).await?;
        self.replicas.set_stored(replicas);
        let is_counted = self.last_manifest.is_some() && found.manifest.is_none();
        self.audit.compare(pass, &found, is_counted, &mut self.metas.losses).await?;
        if let Some(last) = self.last_manifest.take_if(|_| found.manifest.is_none()) {
            self.metas.losses.add_segments(pass, &last.segments, &found.unclaimed);
        }
        if !found.gone.is_empty() {
            self.foreign_unix_nano = self.manifests.last_reconciled_unix_nano;
        }
        self.withheld = found.withheld.iter().map(|block| block.meta.id).collect();
        self.reconciliations += 1;
        Ok(found)
    }

    pub(super) fn remember_manifest(&mut self, pass: &Pass<'_>) {
        self.last_manifest = pass.view().manifest.clone().or(self.last_manifest.take());
    }

    /// Repairs what a reconciliation has found.
    pub(super) async fn repair(
        &mut self,
        pass: &Pass<'_>,
        mut found: Reconciliation,
    ) -> Result<()> {
        for _ in 0..ROUNDS_MAX {
            // The metas come first: a block that leaves its segment is found only by its meta.
            let repaired = match self.metas.repair_indexed_blocks(pass, &found).await {
                Ok(()) => repair_manifest(pass, self, &found).await,
                Err(error) => Err(error),
            };
            if matches!(repaired, Ok(false)) && !replace_withheld(pass, &found.withheld).await {
                self.metas.losses.forget_returned(pass, &self.metas.without_data).await?;
                return self.ignore_stale_markers(pass, &found).await;
            }
            // Only a listing shows the blocks that are unindexed again.
            self.manifests.doubt();
            repaired?;
            found = self.reconcile(pass).await?;
        }
        Ok(())
    }

    /// Hands the markers of indexed blocks to the usual cleanup. No job would take these blocks.
    async fn ignore_stale_markers(
        &mut self,
        pass: &Pass<'_>,
        found: &Reconciliation,
    ) -> Result<()> {
        let Some((known, _)) = found.manifest.as_ref().filter(|_| !found.stale_markers.is_empty())
        else {
            return Ok(());
        };
        let change = |mut manifest: Manifest| {
            manifest.add_recent(&found.stale_markers, pass.now());
            // Under another epoch, the blocks may be unindexed again.
            (manifest.epoch == known.epoch).then(|| only_manifest(manifest))
        };
        self.manifests.change(pass, change).await.map(drop)
    }

    /// Makes a manifest without segments, unless another scheduler was faster.
    pub(super) async fn make_manifest(&mut self, pass: &Pass<'_>) -> Result<()> {
        // Readers that find a manifest trust the markers of deletions, so these come first.
        let open = match list_open_of(pass.store, pass.id).await {
            Err(error) if error.kind() == ErrorKind::StoreDenied => Vec::new(),
            open => open?,
        };
        for id in open {
            write_deletion_marker(pass.store, pass.id, id).await?;
        }
        let needs_listing = !self.unmarked.is_empty()
            || !pass.view().corrupt_metas.is_empty()
            || !pass.view().rejected.is_empty();
        let mut manifest = Manifest { needs_listing, ..Manifest::empty() };
        if self.manifests.write(pass, &mut manifest, None, None).await? {
            pass.parts.catalog.set_manifest(pass.id, Some(Arc::new(manifest)), &[], Vec::new());
        } else {
            self.manifests.refresh(pass).await?;
        }
        self.manifests.is_stored = true;
        Ok(())
    }

    pub(super) async fn delete_manifest(&mut self, pass: &Pass<'_>) -> Result<()> {
        self.last_manifest = None;
        self.replicas.delete_manifest(pass).await?;
        self.manifests.delete(pass).await
    }

    /// Keeps `needs_listing` true exactly while the view has live blocks without markers, and gives
    /// the manifest a new epoch when such blocks appear. A reconciliation of a query may have found them too.
    pub(super) async fn announce_unmarked(&mut self, pass: &Pass<'_>) -> Result<()> {
        let Some(manifest) = self.note_unmarked(pass).await? else { return Ok(()) };
        // A block whose meta cannot be read may be one of them.
        let may_have_more = manifest.needs_listing && !pass.view().corrupt_metas.is_empty()
            || !pass.view().rejected.is_empty();
        let (needs_listing, needs_epoch) =
            (!self.unmarked.is_empty() || may_have_more, self.needs_epoch);
        if needs_listing == manifest.needs_listing && !needs_epoch {
            return Ok(());
        }
        if needs_epoch {
            pass.withdraw();
            let board = pass.shared.board.lock();
            // A new epoch refuses these jobs. Readers that list anyway can wait for their end.
            let is_busy = board.open_of(pass.id).any(|it| Kind::of(&it.job.work) != Kind::Rewrite);
            if is_busy && manifest.needs_listing {
                return Ok(());
            }
        }
        let changed = self.manifests.change(pass, |stored| {
            // With another epoch, another scheduler knows of blocks that this view may lack.
            let is_known = needs_listing || stored.epoch == manifest.epoch;
            let epoch = if needs_listing { BlockId::random() } else { stored.epoch };
            is_known.then(|| only_manifest(Manifest { needs_listing, epoch, ..stored }))
        });
        changed.await?;
        self.needs_epoch = false;
        Ok(())
    }

    /// Returns true if a patch in an unreadable segment may replace this unindexed block.
    pub(super) fn may_be_replaced(&self, block: BlockId) -> bool {
        self.manifests.has_skipped_patches && self.unmarked.contains(&block)
    }

    /// Returns true if readers have been told of all live blocks without markers.
    pub(super) fn has_announced_unmarked(&self, pass: &Pass<'_>) -> bool {
        let blocks = pass.parts.poller.unmarked_blocks(pass.id);
        !self.needs_epoch && blocks.iter().all(|block| self.unmarked.contains(&block.id))
    }

    /// Records the live blocks without markers, and returns the manifest of the view.
    async fn note_unmarked(&mut self, pass: &Pass<'_>) -> Result<Option<Arc<Manifest>>> {
        let blocks = pass.parts.poller.unmarked_blocks(pass.id);
        let mut unmarked: HashSet<BlockId> = blocks.iter().map(|block| block.id).collect();
        if !unmarked.is_subset(&self.unmarked) {
            // A block that was written during the reconciliation only seems to lack its marker.
            let markers = list_markers(pass.store, pass.id).await?;
            unmarked.retain(|id| !markers.blocks.contains_key(id));
        }
        let (manifest, now) = (pass.view().manifest.clone(), pass.now());
        if !unmarked.is_subset(&self.unmarked) {
            (self.needs_epoch, self.foreign_unix_nano) = (true, Some(now));
        }
        self.needs_epoch &= manifest.is_some() && !unmarked.is_empty();
        self.manifests.is_stored |= manifest.is_some();
        self.unmarked = unmarked;
        Ok(manifest)
    }

    /// Deletes the indexes of earlier versions, after a reconciliation has found their blocks.
    pub(super) async fn delete_old_indexes(&mut self, pass: &Pass<'_>) -> Result<()> {
        if self.lacks_old_index || self.reconciliations == 0 || pass.parts.has_old_members() {
            return Ok(());
        }
        if tenant_index::exists(pass.store, pass.id).await? {
            tenant_index::delete_old_indexes(pass.store, pass.id).await?;
        }
        self.lacks_old_index = true;
        Ok(())
    }
}
