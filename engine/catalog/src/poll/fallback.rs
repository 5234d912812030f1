//! Without a manifest, queries still find every span, but they lose the exact counts of downsampled
//! days. So a tenant that has such counts keeps the sound parts of its manifest in use, in a
//! [provisional](Manifest::provisional) manifest, until the scheduler has repaired it.

use std::{collections::HashSet, sync::Arc};

use skein_base::error::Result;
use skein_spans::BlockId;

use super::refresh::Refresh;
use crate::{
    BlockMeta, Blocklist,
    manifest::{IndexSegment, Manifest},
    meta::has_meta,
    ranges::Ranges,
    segment::IndexedBlock,
};

impl Refresh<'_> {
    /// Returns the segments whose exact counts include the spans of a live block that is not `indexed`. That
    /// is a downsampled block that its segment has lost, or an original that was brought back. The
    /// blocks of the segments `unusable` do not count as indexed, even if their list can be read.
    /// Errors: those of the store.
    pub(super) async fn counting_twice(
        &self,
        manifest: &Manifest,
        indexed: &[Arc<IndexedBlock>],
        unusable: &[BlockId],
        list: &Blocklist,
    ) -> Result<Vec<BlockId>> {
        let (poller, tenant) = (self.poller, self.tenant);
        let left_out = manifest.segments.iter().filter(|it| unusable.contains(&it.id));
        let left_out: Ranges = left_out.flat_map(|it| it.serials.ranges().to_vec()).collect();
        let indexed = indexed.iter().filter(|block| !left_out.contains(block.serial));
        let indexed: HashSet<BlockId> = indexed.map(|block| block.meta.id).collect();
        let is_unindexed = |meta: &&Arc<BlockMeta>| {
            meta.tempo.is_none() && meta.total_spans > 0 && !indexed.contains(&meta.id)
        };
        let unindexed: Vec<&Arc<BlockMeta>> = list.live().iter().filter(is_unindexed).collect();
        let (segments, mut found) = (poller.catalog.segments(&poller.store), Vec::new());
        for segment in manifest.segments.iter().filter(|segment| segment.counts_downsampled()) {
            let arrivals = segment.first_arrival_unix_nano..=segment.last_arrival_unix_nano;
            let mut near = unindexed.clone();
            near.retain(|meta| arrivals.contains(&meta.created_unix_nano));
            if near.is_empty() {
                continue;
            }
            let blocks = match segments.blocks(tenant, segment).await {
                Err(error) if error.is_damage() => continue,
                blocks => blocks?,
            };
            let originals =
                blocks.blocks.iter().filter(|it| segment.downsampled.contains(it.serial));
            let originals: HashSet<BlockId> = originals
                .filter(|it| it.origin() == Some(it.serial))
                .map(|it| it.meta.id)
                .collect();
            near.retain(|meta| meta.stage_nanos() > 0 || originals.contains(&meta.id));
            for meta in near {
                // Jobs may have replaced the block, and then its successor, during the listing.
                if has_meta(&*poller.store, tenant, meta.id).await? {
                    found.push(segment.id);
                    break;
                }
            }
        }
        Ok(found)
    }
}

/// Returns the parts of `manifest` that give exact answers although the segments `unusable` cannot be
/// read, the blocks `gone` are missing, and the segments `counting_twice` count unindexed blocks.
/// The blocks of a segment that is left out count as unindexed.
pub(super) fn sound_parts(
    manifest: &Manifest,
    indexed: &[Arc<IndexedBlock>],
    unusable: &[BlockId],
    gone: &[Arc<IndexedBlock>],
    counting_twice: &[BlockId],
) -> Manifest {
    let is_left_out = |segment: &mut Arc<IndexSegment>| {
        // The rows that a lost patch has hidden must count again.
        let has_lost_patch =
            || gone.iter().any(|it| it.is_patch && segment.serials.contains(it.serial));
        unusable.contains(&segment.id) || segment.stage_nanos == 0 && has_lost_patch()
    };
    let mut manifest = manifest.clone();
    let left_out: Vec<Arc<IndexSegment>> = manifest.segments.extract_if(.., is_left_out).collect();
    manifest.cut_out(gone);
    // Their hidden rows count again, and the copies may have moved on to a segment that stays. Queries
    // find such duplicates only if one of the blocks is unindexed.
    let mut uncovered = indexed.to_vec();
    uncovered.retain(|block| {
        block.meta.downsampled.is_none()
            && left_out.iter().any(|it| it.hides.contains(block.serial))
    });
    manifest.cut_out(&uncovered);
    let miscounts = |segment: &IndexSegment| {
        let lacks_corrections = left_out.iter().any(|other| other.hides.meets(&segment.serials));
        lacks_corrections || counting_twice.contains(&segment.id)
    };
    manifest.change_segments(miscounts, IndexSegment::cut);
    manifest.provisional()
}
