//! Decides which segments get all their downsampled spans back. The ids of these spans are gone, so only
//! numbers can be compared.

use std::collections::{BTreeMap, BTreeSet};

use skein_catalog::manifest::IndexSegment;
use skein_spans::BlockId;

/// A segment out of which spans were downsampled. Those of one stage are ordered by arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentKey {
    stage_nanos: u64,
    arrival_unix_nano: u64,
    id: BlockId,
}

impl SegmentKey {
    pub(super) fn of(segment: &IndexSegment) -> Self {
        Self {
            stage_nanos: segment.stage_nanos,
            arrival_unix_nano: segment.last_arrival_unix_nano,
            id: segment.id,
        }
    }
}

/// The numbers of restored rows, by the segments of one stage that may have had them, latest first.
#[derive(Debug, Default)]
pub(super) struct RestoredRows(BTreeMap<Vec<SegmentKey>, u64>);

impl RestoredRows {
    /// Adds the rows of a block. At each stage, a row was in at most one of the `segments`.
    pub(super) fn add(&mut self, mut segments: Vec<SegmentKey>, rows: u64) {
        segments.sort_unstable_by(|one, other| other.cmp(one));
        for of_stage in segments.chunk_by(|one, other| one.stage_nanos == other.stage_nanos) {
            *self.0.entry(of_stage.to_vec()).or_default() += rows;
        }
    }

    /// Returns those of the segments for whose number of downsampled spans there are enough rows.
    pub(super) fn complete(&self, spans: BTreeMap<SegmentKey, u64>) -> BTreeSet<BlockId> {
        let mut lacking = spans;
        // The rows that no later segment can use are assigned first.
        for (segments, &rows) in &self.0 {
            let mut left = rows;
            for segment in segments.iter().rev() {
                let Some(lacking) = lacking.get_mut(segment) else { continue };
                let assigned = left.min(*lacking);
                (left, *lacking) = (left - assigned, *lacking - assigned);
            }
        }
        lacking.into_iter().filter(|it| it.1 == 0).map(|it| it.0.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_counts_for_one_segment_of_each_stage() {
        let [first, second, third, sampled] =
            [(0, 1), (0, 2), (0, 3), (1, 1)].map(|(stage_nanos, arrival_unix_nano)| SegmentKey {
                stage_nanos,
                arrival_unix_nano,
                id: BlockId::random(),
            });
        let mut rows = RestoredRows::default();
        rows.add(vec![third], 10);
        rows.add(vec![second, third], 10);
        rows.add(vec![first, sampled, second], 10);
        let complete = |spans: [u64; 4]| {
            let segments = [first, second, third, sampled];
            let ids = rows.complete(segments.into_iter().zip(spans).collect());
            segments.map(|it| ids.contains(&it.id))
        };
        assert_eq!(complete([10, 10, 10, 10]), [true; 4]);
        // Patches have moved spans to the next day.
        assert_eq!(complete([6, 11, 13, 2]), [true; 4]);
        // One more span has arrived after the backup.
        assert_eq!(complete([6, 11, 14, 2]), [true, true, false, true]);
        assert_eq!(complete([10, 11, 10, 2]), [true, false, true, true]);
    }
}
