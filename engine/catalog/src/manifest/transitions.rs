//! The changes to a segment after it has entered the manifest. `invariants` checks their results.
//!
//! | subject | states | transitions |
//! |---|---|---|
//! | a block | stored → dropped → downsampled | `drop_replaced`, `cut_out`; `record_downsampling` |
//! | names and counts | whole → cut | `cut`, `cut_out` |
//! | an open deletion | pending → purged → clean | `mark_purged`, `mark_clean`; back with `retain_deletions` |
//! | sections | listed → removed | `clear_suspects`, `drop_derived_sections` |
//! | the segment | input of a merge → part of its output | `inherit` |

use std::sync::Arc;

use skein_spans::BlockId;

use super::{DiscardedBy, IndexSegment, Manifest, Totals};
use crate::{BlockMeta, ranges::Ranges, segment::IndexedBlock};

impl IndexSegment {
    /// Returns true if the block with this serial is one of its own, and is not dropped.
    pub fn stores(&self, serial: u64) -> bool {
        self.serials.contains(serial) && !self.dropped.contains(serial)
    }

    /// Drops a block that a job has replaced. Does nothing unless it [stores](Self::stores) the block.
    pub fn drop_replaced(&mut self, serial: u64, meta: &BlockMeta) {
        if self.stores(serial) {
            self.dropped = self.dropped.with(&Ranges::of([serial]));
            self.totals = self.totals.minus(Totals::of(meta));
        }
    }

    /// Drops a block whose spans are in no patch: it has expired, is lost, or is indexed again.
    pub fn cut_out(&mut self, block: &IndexedBlock) {
        self.drop_replaced(block.serial, &block.meta);
        self.cut();
    }

    /// Makes queries read its blocks instead of its names, and use weights for its downsampled spans.
    pub fn cut(&mut self) {
        self.is_cut = true;
    }

    /// Records that a downsampling job has dropped the blocks `serials`.
    pub fn record_downsampling(&mut self, serials: &Ranges, has_gaps: bool) {
        // The job has counted the discarded spans itself, so an old rollup must not be converted. It has
        // no old counts: a job that changes such a segment is refused.
        self.rollup = None;
        self.downsampled = self.downsampled.with(serials);
        self.has_gaps |= has_gaps;
    }

    /// Records that `deletion` needs no change to any of its blocks.
    pub fn mark_purged(&mut self, deletion: BlockId) {
        add(&mut self.purged_of, deletion);
    }

    /// Records that no section has traces of `deletion`. Does nothing unless it is purged: the deletion may
    /// have begun again while the job was running.
    pub fn mark_clean(&mut self, deletion: BlockId) {
        if self.purged_of.contains(&deletion) {
            add(&mut self.clean_of, deletion);
        }
    }

    /// Forgets the progress of the deletions for which `keep` returns false.
    pub(super) fn retain_deletions(&mut self, keep: impl Fn(&BlockId) -> bool) {
        for ids in [&mut self.purged_of, &mut self.clean_of] {
            ids.retain(&keep);
        }
    }

    /// Records that an indexing job has examined its suspects.
    pub fn clear_suspects(&mut self) {
        self.suspects = None;
    }

    /// Gives up the sections that queries can replace by reading blocks.
    pub fn drop_derived_sections(&mut self) {
        self.tables = self.has_discarded_tables().then(|| super::Tables {
            spans: None,
            discarded: self.discarded_tables(DiscardedBy::Attributes).cloned(),
            discarded_names: self.discarded_tables(DiscardedBy::Names).cloned(),
            ..super::Tables::empty(&[])
        });
        (self.values, self.names, self.suspects) = (None, None, None);
        if self.totals.blocks == 0 {
            self.traces.clear();
        }
    }

    /// Gives the output of a segment merge the current state of its `inputs`. Other jobs may have changed
    /// that state while the merge was running.
    pub fn inherit(&mut self, inputs: &[Arc<Self>]) {
        for input in inputs {
            self.dropped = self.dropped.with(&input.dropped);
            self.totals = self.totals.plus(input.totals);
            self.record_downsampling(&input.downsampled, input.has_gaps);
        }
        let common = |state: fn(&Self) -> &[BlockId]| -> Vec<BlockId> {
            let ids = inputs.first().map_or(&[][..], |first| state(first)).iter().copied();
            ids.filter(|id| inputs.iter().all(|input| state(input).contains(id))).collect()
        };
        self.purged_of = common(|input| &input.purged_of);
        self.clean_of = common(|input| &input.clean_of);
    }
}

impl Manifest {
    /// Applies a transition to the segments for which `is_meant` returns true.
    pub fn change_segments(
        &mut self,
        is_meant: impl Fn(&IndexSegment) -> bool,
        mut change: impl FnMut(&mut IndexSegment),
    ) {
        for segment in self.segments.iter_mut().filter(|segment| is_meant(segment)) {
            change(Arc::make_mut(segment));
        }
    }

    /// [Cuts](IndexSegment::cut_out) `blocks` out of the segments that store them.
    pub fn cut_out(&mut self, blocks: &[Arc<IndexedBlock>]) {
        for block in blocks {
            self.change_segments(|it| it.stores(block.serial), |it| it.cut_out(block));
        }
    }
}

fn add(ids: &mut Vec<BlockId>, id: BlockId) {
    if !ids.contains(&id) {
        ids.push(id);
    }
}
