//! Lets blocks expire, because of their age or of `max_bytes`.
//!
//! A block expires when all rules have run out. If it has a single kept trace, it is downsampled to the
//! last stage instead. All other blocks are dropped without a job, so retention works on a full disk.

use std::{collections::HashSet, sync::Arc, time::Duration};

use skein_base::error::Result;
use skein_catalog::{
    BlockMeta, Blocklist, TenantBlocks,
    manifest::{IndexSegment, Manifest},
    markers::Markers,
    meta::is_disk_full,
    ranges::Ranges,
    segment::{IndexedBlock, if_readable},
};
use skein_spans::BlockId;

use super::{
    board::inputs,
    catalog::TenantCatalog,
    grace_period::GracePeriod,
    kept_traces::KeptTraces,
    manifests::only_manifest,
    pass::Pass,
    plan,
    removals::dead_with_markers,
    stages::{self, Aging, Downsampling, blocks_among, has_only_kept},
};
use crate::{
    holds::Destruction,
    jobs::Applied,
    retention::{self, Step, has_outlived, is_expired},
};

/// The blocks that expire now.
#[derive(Default)]
struct Expired {
    /// The arrival up to which indexed blocks expire.
    cutoff: Option<u64>,
    indexed: Vec<Arc<IndexedBlock>>,
    unindexed: Vec<Arc<BlockMeta>>,
}

impl Expired {
    /// Returns `manifest` without the expired blocks, and without all else that arrived up to the cutoff.
    /// A segment without blocks may still be the origin of downsampled ones, even if the rules are gone.
    fn taken_from(&self, mut manifest: Manifest, kept: &KeptTraces, has_rules: bool) -> Applied {
        manifest.cut_out(&self.indexed);
        for block in &self.indexed {
            // A sender's clock can date spans in the future.
            let end = block.meta.max_end_unix_nano.min(block.meta.created_unix_nano);
            manifest.expired_until_unix_nano = manifest.expired_until_unix_nano.max(end);
        }
        // A segment without blocks may still hide rows of other segments, so it stays as long as they do.
        let is_empty =
            manifest.totals().blocks == 0 && !has_rules && !manifest.counts_downsampled();
        let has_expired = |unix_nano| is_empty || self.cutoff.is_some_and(|it| unix_nano <= it);
        let is_spared =
            |it: &&Arc<IndexSegment>| has_only_kept(it) || blocks_among(it, &kept.ending) > 0;
        let spared: Vec<Arc<IndexSegment>> =
            manifest.segments.iter().filter(is_spared).cloned().collect();
        let removed = manifest.segments.extract_if(.., |segment| {
            has_expired(segment.last_arrival_unix_nano)
                && segment.totals.blocks == 0
                && spared.iter().all(|other| blocks_among(other, &segment.hides) == 0)
        });
        let removed_segments = removed.map(|segment| segment.id).collect();
        for segment in manifest.segments.iter_mut().filter(|it| !it.is_cut && !has_only_kept(it)) {
            if self.cutoff.is_some_and(|cutoff| plan::is_cut_by(segment, cutoff)) {
                Arc::make_mut(segment).cut();
            }
        }
        manifest.split.retain(|trace| !has_expired(trace.arrived_unix_nano) || kept.has(trace.id));
        let indexed = self.indexed.iter().map(|block| &block.meta);
        let retired = indexed.chain(&self.unindexed).cloned().collect();
        Applied { manifest, indexed: Vec::new(), retired, removed_segments }
    }
}

/// What the scheduler remembers of the retention of a tenant.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    pub(super) kept: KeptTraces,
    pub(super) log_records: super::log_records::WaitingRecords,
    /// The indexed blocks that the last call of [`expire`](Self::expire) has found.
    expired: HashSet<BlockId>,
    /// The arrival of the newest indexed block that has expired.
    expired_unix_nano: Option<u64>,
    /// The last time at which the indexed blocks exceeded `max_bytes`, and this limit.
    exceeded: Option<(u64, u64)>,
    /// See [`Aging::stale`].
    stale: Ranges,
}

impl Expiry {
    /// Returns the downsampling jobs that are due, the oldest segment first.
    pub(super) fn downsamplings(&self, pass: &Pass<'_>) -> Vec<Downsampling> {
        let (view, kept) = (pass.view(), &self.kept);
        let may_downsample = pass.may_expire && pass.may_destroy(Destruction::Retention);
        let Some(manifest) = view.manifest.as_deref().filter(|_| may_downsample) else {
            return Vec::new();
        };
        let (settings, now_unix_nano) = (&pass.settings, pass.now());
        let (ending, released) = (&kept.ending, &kept.released(manifest));
        Aging { manifest, settings, now_unix_nano, ending, released, stale: &self.stale }
            .downsamplings()
    }

    /// Finds the downsampled blocks whose hidden rows must go. Sends requests only if there may be some.
    pub(super) async fn find_stale(&mut self, pass: &Pass<'_>) -> Result<()> {
        let Some(manifest) = pass.view().manifest.clone() else {
            self.stale = Ranges::default();
            return Ok(());
        };
        let (downsampled, hiders) = stages::old_hiders(&manifest, &pass.settings, pass.now());
        let mut stale = Vec::new();
        for segment in hiders {
            let hidden =
                if_readable(pass.segments().hidden(pass.id, &segment).await)?.unwrap_or_default();
            stale.extend(hidden.0.keys().copied().filter(|&serial| downsampled.contains(serial)));
        }
        self.stale = Ranges::of(stale);
        Ok(())
    }

    /// Returns true if an unindexed block is to be marked instead of indexed.
    pub(super) fn has_expired(&self, pass: &Pass<'_>, block: &BlockMeta) -> bool {
        let now = pass.now();
        is_expired(block, now, &pass.settings)
            && !(self.kept.has_failed || self.kept.has_any(now))
            && pass.may_destroy(Destruction::Retention)
    }

    /// Returns the arrival after which no trace was downsampled or has expired.
    pub(super) fn complete_since(&self, view: &TenantBlocks) -> Option<u64> {
        let segments = || view.manifest.iter().flat_map(|manifest| &manifest.segments);
        let downsampled = segments().filter(|segment| segment.stage_nanos > 0);
        let newest_loss = downsampled.map(|segment| segment.last_arrival_unix_nano).max();
        newest_loss.max(self.expired_unix_nano).or_else(|| {
            let live = view.blocklist.live().iter().map(|block| block.created_unix_nano);
            segments().map(|segment| segment.first_arrival_unix_nano).chain(live).min()
        })
    }

    /// Records if `max_bytes` is about to downsample or delete blocks early.
    pub(super) fn note_excess(&mut self, pass: &Pass<'_>) {
        let view = pass.view();
        let excess =
            view.manifest.as_ref().map_or(0, |it| stages::excess_bytes(it, &pass.settings));
        if excess == 0 {
            return;
        }
        let max_bytes = pass.settings.max_bytes;
        if !self.is_size_limited(pass) {
            tracing::warn!(tenant = %pass.id, max_bytes, excess, "the tenant's blocks exceed max_bytes, so the oldest are downsampled or deleted before their retention ends; raise compaction.max_bytes or send less");
        }
        self.exceeded = Some((pass.now(), max_bytes));
    }

    /// Returns true if the present `max_bytes` was exceeded within the last day.
    pub(super) fn is_size_limited(&self, pass: &Pass<'_>) -> bool {
        let last = self.exceeded.filter(|&(_, max_bytes)| max_bytes == pass.settings.max_bytes);
        last.is_some_and(|(since, _)| !has_outlived(since, Duration::from_hours(24), pass.now()))
    }

    /// Takes the expired blocks out of the manifest, and marks the unindexed ones among them. Lets
    /// readers ignore the markers of blocks that will never be indexed.
    pub(super) async fn expire(
        &mut self,
        pass: &Pass<'_>,
        catalog: &mut TenantCatalog,
        grace: &GracePeriod,
        markers: Option<&Markers>,
    ) -> Result<()> {
        let view = pass.view();
        self.expired = HashSet::new();
        let mut expired = Expired::default();
        let mut is_held = !pass.may_destroy(Destruction::Retention);
        if pass.may_expire && !is_held {
            expired = self.find_expired(pass, grace).await?;
        }
        let has_rules = !pass.settings.keep.is_empty();
        let changes_segments = view.manifest.as_deref().is_some_and(|known| {
            expired.taken_from(known.clone(), &self.kept, has_rules).manifest != *known
        });
        if changes_segments || !expired.unindexed.is_empty() {
            is_held = !pass.may_commit(Destruction::Retention).await?;
        }
        if is_held {
            expired = Expired::default();
        }
        let mut ignored = Vec::new();
        if let Some(markers) = markers {
            // If a block without a marker replaces them, readers must first be told to list.
            if catalog.has_announced_unmarked(pass) {
                ignored = dead_with_markers(&view.blocklist, markers);
            }
            let ids = expired.unindexed.iter().map(|block| block.id);
            ignored.extend(ids.filter(|id| markers.blocks.contains_key(id)));
        }
        let mut result = Ok(());
        if let Some(known) = &view.manifest
            && (changes_segments && !is_held || ignored.iter().any(|&id| !known.is_recent(id)))
        {
            let change = |manifest: Manifest| {
                // If the segments have changed, so may the expired blocks. The next pass finds out.
                let manifest = Some(manifest).filter(|it| it.segments == known.segments)?;
                let mut next = if is_held {
                    only_manifest(manifest)
                } else {
                    expired.taken_from(manifest, &self.kept, has_rules)
                };
                next.manifest.add_recent(&ignored, pass.now());
                Some(next)
            };
            result = catalog.manifests.change(pass, change).await.map(drop);
        }
        let Expired { indexed, unindexed: mut to_mark, .. } = expired;
        self.expired.extend(indexed.iter().map(|block| block.meta.id));
        let newest = indexed.iter().map(|block| block.meta.created_unix_nano).max();
        self.expired_unix_nano = self.expired_unix_nano.max(newest);
        if result.as_ref().is_err_and(is_disk_full) {
            // Only deleting makes room for a new manifest. A reconciliation drops these blocks from it later.
            to_mark.extend(indexed.iter().map(|block| block.meta.clone()));
            catalog.manifests.doubt();
        }
        let steps = to_mark.into_iter().map(Step::Mark).collect();
        result = result.and(pass.take_retention_steps(steps).await);
        result.and(self.kept.follow_released(pass).await)
    }

    /// Marks the blocks that are replaced, wholly hidden, or dropped because of their age.
    pub(super) async fn mark_superseded(
        &self,
        pass: &Pass<'_>,
        catalog: &TenantCatalog,
    ) -> Result<()> {
        let view = pass.view();
        // A listing must be able to find the successors, and readers must know that they have to list.
        let has_successors = !catalog.needs_epoch
            && view.manifest.as_ref().is_none_or(|it| catalog.manifests.unpublished(it).is_empty());
        let list = &view.blocklist;
        let may_mark = |block: &&Arc<BlockMeta>| {
            pass.settings.may_change(block) && !retention::is_stray(list, block)
        };
        let step = |block: &Arc<BlockMeta>| {
            if self.needs_no_successor(pass, block) {
                Some(Step::Mark(block.clone()))
            } else {
                has_successors.then(|| Step::MarkReplaced(block.clone()))
            }
        };
        let steps = list.superseded().iter().filter(may_mark).filter_map(step).collect();
        pass.take_retention_steps(steps).await
    }

    /// Returns true if a superseded block may be marked even if its successors lack their metas.
    fn needs_no_successor(&self, pass: &Pass<'_>, block: &BlockMeta) -> bool {
        let is_certain = pass.may_expire && self.kept.is_known();
        block.tempo.is_none()
            && (self.expired.contains(&block.id) || is_certain && self.has_expired(pass, block))
    }

    /// Finds and announces the blocks that expire. Sends requests only if there may be some.
    async fn find_expired(&mut self, pass: &Pass<'_>, grace: &GracePeriod) -> Result<Expired> {
        let (view, now, mut expired) = (pass.view(), pass.now(), Expired::default());
        if let Some(manifest) = &view.manifest {
            let by_age = plan::cutoff(manifest, now, pass.settings.longest_retention());
            expired.cutoff = by_age.max(self.cutoff_by_size(pass, manifest).await?);
            if let Some(cutoff) = expired.cutoff {
                let old = indexed_up_to(pass, manifest, cutoff).await?;
                expired.indexed = self.kept.without_kept(pass, manifest, old).await?;
            }
        }
        expired.unindexed = self.expired_unindexed(pass, &view.blocklist).await?;
        let all = expired.indexed.iter().map(|block| &block.meta).chain(&expired.unindexed);
        let all: Vec<_> = all.cloned().collect();
        let to_downsample = self.downsamplings(pass).iter().map(|it| it.blocks as u64).sum();
        let left = Duration::from_secs(grace.left(now).as_secs_f64().ceil() as u64);
        let deleted_in = left.max(pass.deletion_wait());
        let safeguards = &pass.shared.safeguards;
        safeguards.lock().announce(pass.id, &all, to_downsample, &pass.settings, deleted_in);
        Ok(expired)
    }

    /// Returns the arrival up to which blocks must go so that the others fit into `max_bytes`.
    async fn cutoff_by_size(&self, pass: &Pass<'_>, manifest: &Manifest) -> Result<Option<u64>> {
        let excess = stages::bytes_to_delete(manifest, &pass.settings, pass.now());
        // Downsampling comes first, also if it fails.
        if excess == 0 || !self.downsamplings(pass).is_empty() {
            return Ok(None);
        }
        let segments = manifest.segments.iter().filter(|it| !has_only_kept(it));
        let sizes = segments.map(|it| (it.last_arrival_unix_nano, it.totals.bytes)).collect();
        let Some(latest) = arrival_with(sizes, excess) else { return Ok(None) };
        let blocks = indexed_up_to(pass, manifest, latest).await?;
        let sizes = blocks.iter().map(|it| (it.meta.created_unix_nano, it.meta.data_bytes));
        Ok(arrival_with(sizes.collect(), excess))
    }

    /// Returns none while the tenant keeps single traces. Then such blocks are indexed first.
    async fn expired_unindexed(
        &mut self,
        pass: &Pass<'_>,
        list: &Blocklist,
    ) -> Result<Vec<Arc<BlockMeta>>> {
        let now = pass.now();
        let mut expired = retention::expired(list, now, &pass.settings);
        let is_old =
            |it: &Arc<BlockMeta>| it.tempo.is_none() && is_expired(it, now, &pass.settings);
        let is_any_old = !expired.is_empty() || list.superseded().iter().any(is_old);
        if is_any_old && !self.kept.has_any(now) {
            self.kept.read(pass).await?;
        }
        if expired.is_empty() || self.kept.has_any(now) {
            return Ok(Vec::new());
        }
        // A block that was marked during its indexing job would be deleted while the manifest names it.
        pass.withdraw();
        let board = pass.shared.board.lock();
        let is_busy = |id| board.open_of(pass.id).any(|it| inputs(&it.job.work).contains(&id));
        expired.retain(|block| !is_busy(block.id));
        Ok(expired)
    }
}

/// Returns the indexed blocks that arrived up to `cutoff`, but not those of the last stage.
async fn indexed_up_to(
    pass: &Pass<'_>,
    manifest: &Manifest,
    cutoff: u64,
) -> Result<Vec<Arc<IndexedBlock>>> {
    let mut found = Vec::new();
    for segment in manifest.segments.iter().filter(|it| it.first_arrival_unix_nano <= cutoff) {
        if segment.totals.blocks == 0 || has_only_kept(segment) {
            continue;
        }
        // The blocks of an unreadable segment stay, and must not hold up the others.
        let blocks =
            if_readable(pass.segments().blocks(pass.id, segment).await)?.unwrap_or_default();
        let is_due = |block: &&Arc<IndexedBlock>| {
            block.meta.created_unix_nano <= cutoff && !segment.dropped.contains(block.serial)
        };
        found.extend(blocks.blocks.iter().filter(is_due).cloned());
    }
    Ok(found)
}

/// Takes arrivals with their bytes. Returns the earliest arrival up to which there are `bytes`, or
/// the last one with bytes if there are fewer.
fn arrival_with(mut sizes: Vec<(u64, u64)>, bytes: u64) -> Option<u64> {
    sizes.retain(|&(_, own)| own > 0);
    sizes.sort_unstable();
    let mut sum = 0u64;
    let enough = sizes.iter().find(|(_, own)| {
        sum = sum.saturating_add(*own);
        sum >= bytes
    });
    enough.or(sizes.last()).map(|&(arrival, _)| arrival)
}

#[cfg(test)]
mod tests {
    use skein_catalog::manifest::Totals;

    use super::*;

    #[test]
    fn a_segment_leaves_when_it_is_past_the_cutoff_and_has_no_blocks() {
        // The blocks of a segment that arrived from 10 to 20, the cutoff, rules, and whether it leaves.
        let cases = [
            (0, Some(20), true, true),
            (0, Some(19), true, false),
            (0, None, true, false),
            (0, None, false, true),
            (1, Some(20), false, false),
        ];
        for case @ (blocks, cutoff, has_rules, leaves) in cases {
            let segment = IndexSegment {
                first_arrival_unix_nano: 10,
                last_arrival_unix_nano: 20,
                totals: Totals { blocks, ..Totals::default() },
                ..IndexSegment::default()
            };
            let manifest = Manifest { segments: vec![Arc::new(segment)], ..Manifest::empty() };
            let applied = Expired { cutoff, ..Expired::default() }.taken_from(
                manifest,
                &KeptTraces::default(),
                has_rules,
            );
            assert_eq!(applied.manifest.segments.is_empty(), leaves, "{case:?}");
            assert_eq!(applied.removed_segments.len(), usize::from(leaves), "{case:?}");
        }
    }

    #[test]
    fn max_bytes_takes_the_fewest_oldest_blocks() {
        for (bytes, arrival) in [(1, 1), (5, 1), (6, 3), (99, 3)] {
            assert_eq!(arrival_with(vec![(3, 5), (4, 0), (1, 5), (2, 0)], bytes), Some(arrival));
        }
    }
}
