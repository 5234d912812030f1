//! Deletes the blocks, markers and segments that nobody needs.

use std::{collections::HashSet, ops::ControlFlow, sync::Arc, time::Duration};

use futures::FutureExt;
use skein_base::{clock::nanos, error::Result};
use skein_catalog::{
    Blocklist,
    checkpoint::Checkpoint,
    manifest::{Manifest, RecentBlock},
    markers::{Markers, delete_marker},
    meta::{COMPACTED_META_NAME, META_NAME, exists, object_path},
};
use skein_spans::BlockId;

use super::{
    catalog::TenantCatalog, deletions::Deletions, grace_period::GracePeriod, pass::Pass,
    review::Review,
};
use crate::{
    CompactionSettings,
    holds::Destruction,
    retention::{self, Step, is_past},
};

/// Markers stay this long after the manifest has taken their blocks. A reader lists them and reads the
/// manifest at the same time, and must find each block in one of the two.
const MARKER_WAIT: Duration = Duration::from_secs(60);
/// A marker without a meta is deleted after this time. Writing a block never takes as long.
const LONE_MARKER_WAIT: Duration = Duration::from_hours(24);

/// Returns the blocks that have a marker, but are replaced or marked.
pub(super) fn dead_with_markers(list: &Blocklist, markers: &Markers) -> Vec<BlockId> {
    let dead = list.superseded().iter().chain(list.compacted().iter().map(|block| &block.meta));
    dead.map(|block| block.id).filter(|id| markers.blocks.contains_key(id)).collect()
}

/// Returns true if folders without a meta may become [abandoned](retention::abandoned). They are only
/// deleted while a block or a manifest shows that this is a tenant's folder.
fn has_own_unfinished(list: &Blocklist, settings: &CompactionSettings) -> bool {
    !list.unfinished().is_empty() && list.known().all(|block| settings.may_change(block))
}

/// The parts of a tenant that decide what may be deleted.
pub(super) struct Removals<'a> {
    pub(super) catalog: &'a mut TenantCatalog,
    pub(super) deletions: &'a mut Deletions,
    pub(super) grace: &'a mut GracePeriod,
    pub(super) review: &'a mut Review,
}

impl Removals<'_> {
    /// Deletes all objects that are due. One failure does not hold up the other kinds of objects.
    pub(super) async fn delete(&mut self, pass: &Pass<'_>, markers: &Markers) -> Result<()> {
        let mut result = self.make_manifest_for_unfinished(pass).await;
        result = result.and(self.delete_blocks(pass).await);
        result = result.and(self.delete_segments(pass).await);
        result = result.and(self.delete_indexed_markers(pass).await);
        result = result.and(self.delete_other_markers(pass, markers).await);
        result = result.and(self.delete_empty_manifest(pass, markers).await);
        result.and(self.catalog.delete_old_indexes(pass).await)
    }

    /// Makes a manifest if the tenant's last blocks are about to be deleted before its abandoned ones.
    async fn make_manifest_for_unfinished(&mut self, pass: &Pass<'_>) -> Result<()> {
        let view = pass.view();
        let list = &view.blocklist;
        if self.catalog.manifests.is_stored
            || !list.live().is_empty()
            || list.compacted().is_empty()
            || !has_own_unfinished(list, &pass.settings)
            || pass.parts.has_old_members()
        {
            return Ok(());
        }
        self.catalog.make_manifest(pass).await
    }

    async fn delete_blocks(&mut self, pass: &Pass<'_>) -> Result<()> {
        self.review.run(pass, self.grace, &self.catalog.metas.losses).boxed().await?;
        self.catalog.metas.losses.settle_marked(pass, self.grace.keeps_files());
        let compacted_block_retention = pass.deletion_wait();
        let settings = CompactionSettings { compacted_block_retention, ..pass.settings.clone() };
        let view = pass.view();
        let mut steps = Vec::new();
        if self.catalog.manifests.has_all_metas(pass) {
            let abandoned =
                pass.shared.safeguards.lock().abandoned(pass.id, &view, pass.now(), &settings);
            // The copies of a restore have no metas yet.
            if !abandoned.is_empty() && pass.may_commit(Destruction::Purge).await? {
                steps.extend(abandoned.into_iter().map(Step::DeleteUnfinished));
            }
        }
        // Each round makes the blocks deletable that replace those of this round.
        let mut tried = HashSet::new();
        loop {
            let due = retention::deletable(&pass.view().blocklist, pass.deletion_time(), &settings);
            let due =
                self.deletions.release(pass, self.grace, due, Checkpoint::needs_block).await?;
            if due.iter().any(|id| tried.contains(id)) {
                // The time is over, or somebody has brought a marked block back.
                self.catalog.manifests.doubt();
                return Ok(());
            }
            tried.extend(due.iter().copied());
            steps.extend(due.into_iter().map(Step::Delete));
            if steps.is_empty() || pass.is_log_waiting().await? {
                return Ok(());
            }
            pass.take_retention_steps(std::mem::take(&mut steps)).await?;
        }
    }

    async fn delete_segments(&mut self, pass: &Pass<'_>) -> Result<()> {
        let (wait, now) = (pass.deletion_wait(), pass.deletion_time());
        let (view, removed) = (pass.view(), &mut self.catalog.manifests.removed_segments);
        let named = || view.manifest.iter().flat_map(|manifest| &manifest.segments);
        // A segment that a restore has brought back must not make a request final.
        removed.retain(|id, since| !is_past(*since, wait, now) || named().all(|it| it.id != *id));
        let due = removed.iter().filter(|(_, since)| is_past(**since, wait, now));
        let due: Vec<BlockId> = due.map(|(id, _)| *id).collect();
        let due = self.deletions.release(pass, self.grace, due, Checkpoint::needs_segment).await?;
        if due.is_empty() {
            return Ok(());
        }
        // A reconciliation may have seen the object just before another scheduler put it into the manifest.
        let stored = self.catalog.manifests.read(pass).await?;
        let segments = stored.map(|(manifest, _)| manifest.segments).unwrap_or_default();
        let unnamed = due.iter().filter(|id| !segments.iter().any(|segment| segment.id == **id));
        let unnamed: Vec<BlockId> = unnamed.copied().collect();
        self.catalog.replicas.delete_both(pass, &unnamed).await?;
        self.catalog.manifests.removed_segments.retain(|id, _| !due.contains(id));
        Ok(())
    }

    /// Deletes the markers that readers have ignored for a minute. Then takes their blocks, and the
    /// patches that are published, out of the lists of the manifest.
    async fn delete_indexed_markers(&mut self, pass: &Pass<'_>) -> Result<()> {
        let Some(known) = pass.view().manifest.clone() else { return Ok(()) };
        let now = pass.now();
        let is_old =
            |it: &RecentBlock| now.saturating_sub(it.since_unix_nano) >= nanos(MARKER_WAIT);
        let only_patches =
            known.recent.is_empty() && self.catalog.manifests.lists_published(&known);
        if !only_patches && !known.recent.iter().any(is_old) {
            return Ok(());
        }
        // On a store without conditions, another process may have overwritten the view's manifest.
        let Some((manifest, _)) = self.catalog.manifests.read(pass).await? else { return Ok(()) };
        let old: Vec<RecentBlock> = manifest.recent.into_iter().filter(is_old).collect();
        delete_markers(pass, &old.iter().map(|recent| recent.id).collect::<Vec<_>>()).await?;
        self.catalog.manifests.edit(pass, |it| it.recent.retain(|own| !old.contains(own))).await?;
        let first_reconciliation = self.catalog.manifests.first_reconciled_unix_nano;
        if old.iter().any(|recent| Some(recent.since_unix_nano) < first_reconciliation) {
            // An operator may have brought these blocks back while no scheduler was running.
            self.catalog.manifests.doubt();
        }
        Ok(())
    }

    /// Deletes the markers of blocks that were never finished. Without a manifest, readers list the
    /// folder, so the markers of replaced and marked blocks are deleted too.
    async fn delete_other_markers(&mut self, pass: &Pass<'_>, markers: &Markers) -> Result<()> {
        let (view, now) = (pass.view(), pass.now());
        let mut due = Vec::new();
        if view.manifest.is_none() && !self.catalog.manifests.is_stored {
            due = dead_with_markers(&view.blocklist, markers);
        }
        for block in pass.unknown(markers) {
            if is_past(markers.blocks[&block], LONE_MARKER_WAIT, now)
                && !exists(pass.store, &object_path(pass.id, block, META_NAME)).await?
                && !exists(pass.store, &object_path(pass.id, block, COMPACTED_META_NAME)).await?
            {
                due.push(block);
            }
        }
        delete_markers(pass, &due).await
    }

    /// Returns the manifest if it has no segments, and the view has no block for it.
    fn unused_manifest(&self, pass: &Pass<'_>, markers: &Markers) -> Option<Arc<Manifest>> {
        let view = pass.view();
        let known = view.manifest.clone().filter(|manifest| manifest.segments.is_empty())?;
        let mut unmarked = view.blocklist.live().iter().chain(view.blocklist.superseded());
        let is_used = unmarked.any(|block| block.tempo.is_none())
            || has_own_unfinished(&view.blocklist, &pass.settings)
            || known.restore.is_some()
            || known.has_log_records
            || !pass.unknown(markers).is_empty()
            // The manifest counts the spans that a deletion has met.
            || !self.deletions.is_empty()
            || pass.shared.board.lock().has_jobs(pass.id);
        (!is_used).then_some(known)
    }

    async fn delete_empty_manifest(&mut self, pass: &Pass<'_>, markers: &Markers) -> Result<()> {
        if self.unused_manifest(pass, markers).is_none() {
            return Ok(());
        }
        // Only a listing shows folders without a meta.
        self.catalog.manifests.doubt();
        let looked = self.catalog.look_unless_restoring(pass, None).await?;
        let ControlFlow::Continue(Some(reconciliation)) = looked else { return Ok(()) };
        self.catalog.repair(pass, reconciliation).await?;
        let Some(known) = self.unused_manifest(pass, markers) else { return Ok(()) };
        if self.catalog.manifests.read(pass).await?.is_none_or(|(it, _)| it.write != known.write) {
            return self.catalog.manifests.refresh(pass).await;
        }
        delete_markers(pass, &known.recent.iter().map(|it| it.id).collect::<Vec<_>>()).await?;
        self.catalog.delete_manifest(pass).await?;
        pass.parts.catalog.set_manifest(pass.id, None, &[], Vec::new());
        // A tenant without blocks needs no record of its settings.
        self.grace.follow_settings(pass, self.catalog.manifests.is_stored, false).await;
        Ok(())
    }
}

async fn delete_markers(pass: &Pass<'_>, blocks: &[BlockId]) -> Result<()> {
    let delete = |&block: &BlockId| delete_marker(pass.store, pass.id, block).boxed();
    pass.send_all(blocks.iter().map(delete).collect()).await
}
