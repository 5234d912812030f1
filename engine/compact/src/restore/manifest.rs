//! Changes to a manifest that keep each span counted once. All functions are pure.

use std::{collections::BTreeSet, sync::Arc};

use skein_catalog::{BlockMeta, manifest::IndexSegment, ranges::Ranges};
use skein_spans::BlockId;

use super::inventory::Index;

impl Index {
    pub(super) fn segments(&self) -> &[Arc<IndexSegment>] {
        self.manifest.as_ref().map_or(&[][..], |manifest| &manifest.segments)
    }

    fn change_segments(
        &mut self,
        is_meant: impl Fn(&IndexSegment) -> bool,
        change: impl Fn(&mut IndexSegment),
    ) {
        if let Some(manifest) = &mut self.manifest {
            manifest.change_segments(is_meant, change);
        }
    }

    /// Returns the segments out of which spans of this block may have been downsampled. A span can
    /// only move to a later arrival, but a downsampled block is counted by an earlier one.
    pub(super) fn origins_of(&self, meta: &BlockMeta) -> Vec<Arc<IndexSegment>> {
        let only = self.counted_by.get(&meta.id);
        let is_origin = |segment: &&Arc<IndexSegment>| match only {
            Some(id) => segment.id == *id,
            None => {
                !segment.downsampled.is_empty()
                    && segment.times.overlaps(&meta.seconds())
                    && (meta.downsampled.is_some()
                        || meta.created_unix_nano <= segment.last_arrival_unix_nano
                        || meta.compaction_level > 0 && self.is_unpatched(segment.id))
            }
        };
        self.segments().iter().filter(is_origin).cloned().collect()
    }

    /// Makes queries read the blocks of a segment with their weights, instead of adding discarded spans.
    pub(super) fn stop_counting(&mut self, segment: BlockId) {
        self.change_segments(|it| it.id == segment && !it.is_cut, IndexSegment::cut);
    }

    /// Takes blocks out of the index. Unless they are marked, they are indexed again.
    pub(super) fn unindex(&mut self, serials: &Ranges) {
        let leaving: Vec<u64> =
            self.blocks.keys().copied().filter(|&serial| serials.contains(serial)).collect();
        for serial in leaving {
            let Some(block) = self.blocks.remove(&serial) else { continue };
            self.change_segments(|it| it.serials.contains(serial), |it| it.cut_out(&block));
            // Its rows would count twice: by their weights, and as discarded spans of this origin.
            if let Some(origin) = block.ancestor() {
                self.change_segments(|it| it.serials.contains(origin), IndexSegment::cut);
            }
        }
    }

    /// Has the blocks of those segments indexed again that were cut since `before`, so that their counts
    /// stay exact after downsampling. That is too late for blocks with weights.
    pub(super) fn reindex_cut(&mut self, before: &[Arc<IndexSegment>]) {
        let was_whole =
            |segment: &IndexSegment| before.iter().any(|it| it.id == segment.id && !it.is_cut);
        let cut = self.segments().iter().filter(|it| it.is_cut && was_whole(it));
        let serials = cut.fold(Ranges::default(), |all, segment| all.with(&segment.serials));
        let weighted = self.blocks.values().filter(|block| block.meta.downsampled.is_some());
        let weighted = Ranges::of(weighted.map(|block| block.serial));
        self.unindex(&serials.without(&weighted));
    }

    /// Takes a block out whose files are lost. The rows that a patch has hidden count again.
    pub(super) fn lose(&mut self, serial: u64) {
        let mut serials = Ranges::of([serial]);
        if self.blocks.get(&serial).is_some_and(|block| block.is_patch)
            && let Some(segment) =
                self.manifest.as_ref().and_then(|manifest| manifest.segment_of(serial))
        {
            serials = serials.with(&segment.hides);
        }
        self.unindex(&serials);
    }

    /// Removes the corrupt segments. Their blocks, and those in which they hid rows, leave the index.
    pub(super) fn remove_corrupt(&mut self) {
        let corrupt: BTreeSet<BlockId> = std::mem::take(&mut self.corrupt);
        let removed: Vec<Arc<IndexSegment>> =
            self.segments().iter().filter(|it| corrupt.contains(&it.id)).cloned().collect();
        for segment in removed {
            self.unindex(&segment.serials.with(&segment.hides));
            if segment.corrections.is_some() {
                self.change_segments(|it| it.serials.meets(&segment.hides), IndexSegment::cut);
            }
        }
        if let Some(manifest) = &mut self.manifest {
            manifest.segments.retain(|segment| !corrupt.contains(&segment.id));
        }
    }
}
