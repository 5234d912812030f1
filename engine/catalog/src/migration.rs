//! The data of earlier versions that waits for a migration: rollups, and the [`tenant_index`].
//!
//! Skein 0.6 and earlier counted all spans of a segment in its `rollup`, and subtracted `corrections`. Where
//! downsampling has discarded spans, such a rollup has **old counts** that no block has. A segment merge
//! converts them by subtracting the spans that are still stored. No job writes corrections any more, so until
//! then these spans must stay where they are.

pub mod tenant_index;

use crate::{
    manifest::{IndexSegment, Manifest},
    ranges::Ranges,
};

impl IndexSegment {
    /// Returns true if it has a section that only earlier versions wrote.
    pub fn has_old_sections(&self) -> bool {
        self.rollup.is_some() || self.corrections.is_some()
    }

    /// Returns true if its rollup has old counts.
    pub fn has_old_counts(&self) -> bool {
        self.rollup.is_some() && self.counts_downsampled()
    }

    /// Returns true if its rollup may count stored spans of `other`.
    pub fn may_count_blocks_of(&self, other: &Self) -> bool {
        other.id == self.id || other.has_weights && other.times.meets(&self.times)
    }
}

impl Manifest {
    fn with_old_counts(&self) -> impl Iterator<Item = &IndexSegment> {
        self.segments.iter().map(|segment| &**segment).filter(|segment| segment.has_old_counts())
    }

    /// Returns true if a segment has old counts.
    pub fn has_old_counts(&self) -> bool {
        self.with_old_counts().next().is_some()
    }

    /// Returns true if the conversion of another segment will need the corrections of `segment`.
    pub fn needs_corrections_of(&self, segment: &IndexSegment) -> bool {
        segment.corrections.is_some()
            && self
                .with_old_counts()
                .any(|old| old.id != segment.id && segment.hides.meets(&old.serials))
    }

    /// Returns true if `segment` must not be merged with others yet.
    pub fn is_migrating(&self, segment: &IndexSegment) -> bool {
        segment.has_old_counts() || self.needs_corrections_of(segment)
    }

    /// Returns the serials of the blocks whose rows no job may hide or drop yet.
    pub fn frozen_serials(&self) -> Ranges {
        let mut frozen = Vec::new();
        for old in self.with_old_counts() {
            for other in self.segments.iter().filter(|other| old.may_count_blocks_of(other)) {
                frozen.extend_from_slice(other.serials.ranges());
            }
        }
        frozen.into_iter().collect()
    }

    /// Returns the serials of the blocks whose discarded spans the old counts of `segment` stand for: its own,
    /// and those of later stages. The latter have lost their entries, so they are recognised by their times.
    pub fn serials_in_old_counts(&self, segment: &IndexSegment) -> Ranges {
        let later = self.segments.iter().filter(|it| {
            let has_lost_own_rollup = it.is_cut && it.rollup.is_some();
            it.stage_nanos > 0 && it.times.meets(&segment.times) && !has_lost_own_rollup
        });
        later.fold(segment.downsampled.clone(), |all, it| all.with(&it.downsampled))
    }
}
