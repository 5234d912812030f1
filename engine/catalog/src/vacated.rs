//! Records the blocks that long-running traces have left.
//!
//! A trace that gains a span every few seconds is in every new block, and each indexing job moves it to a
//! patch. The postings of its hidden rows stay, because a deletion must find them. Without this record,
//! each job and each query would open all blocks since the trace began, only to find these rows hidden.
//!
//! The record only saves work: a missing entry never changes a result.

use std::{cmp::Reverse, collections::HashSet};

use serde::{Deserialize, Serialize};
use skein_spans::BlockId;

use crate::{manifest::Manifest, ranges::Ranges, segment::trace_digest};

/// Bounds on the size of the manifest: the traces, and the ranges of each.
const TRACES_MAX: usize = 4096;
const RANGES_MAX: usize = 16;

/// A trace that has not grown for this many blocks is idle. Idle traces stay only in a short record.
const IDLE_BLOCKS: u64 = 256;
const SHORT_TRACES_MAX: usize = 256;

/// For some traces, the serials of blocks that have no visible row of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VacatedBlocks {
    /// The record holds only in this epoch, since a repair or a restore may make rows visible again.
    epoch: BlockId,
    /// By ascending digest. An id would outlive the erasure of its trace.
    traces: Vec<(u64, Ranges)>,
}

impl Manifest {
    fn vacated_traces(&self) -> &[(u64, Ranges)] {
        match &self.vacated {
            Some(it) if it.epoch == self.epoch && !self.is_provisional() => &it.traces,
            _ => &[],
        }
    }

    fn vacated_by(&self, id: u128) -> Option<&Ranges> {
        let traces = self.vacated_traces();
        Some(&traces[traces.binary_search_by_key(&trace_digest(id), |it| it.0).ok()?].1)
    }

    /// Returns true if the block `serial` is known to have no visible row of trace `id`.
    pub fn has_vacated(&self, id: u128, serial: u64) -> bool {
        self.vacated_by(id).is_some_and(|serials| serials.contains(serial))
    }

    /// Returns the record with the serials that a job has `found` for distinct traces. If there are too
    /// many, the first of `found` stay, and then the traces that grew most recently.
    pub fn vacated_with(&self, found: Vec<(u128, Ranges)>) -> Option<VacatedBlocks> {
        let mut traces: Vec<(u64, Ranges)> = Vec::new();
        for (id, serials) in found.into_iter().take(TRACES_MAX) {
            let all = serials.with(&self.vacated_by(id).cloned().unwrap_or_default());
            let mut ranges = all.ranges().to_vec();
            ranges.sort_by_key(|range| Reverse(range.end - range.start));
            traces.push((trace_digest(id), ranges.into_iter().take(RANGES_MAX).collect()));
        }
        let renewed: HashSet<u64> = traces.iter().map(|it| it.0).collect();
        let mut earlier = self.vacated_traces().to_vec();
        earlier.retain(|(digest, serials)| {
            !renewed.contains(digest) && self.segments.iter().any(|it| it.serials.meets(serials))
        });
        earlier.sort_by_key(|(_, serials)| Reverse(serials.hull().map(|it| it.end)));
        let recent = self.next_serial.saturating_sub(IDLE_BLOCKS)..u64::MAX;
        let growing = traces.len() + earlier.partition_point(|it| it.1.overlaps(&recent));
        traces.extend(earlier);
        traces.truncate(growing.clamp(SHORT_TRACES_MAX, TRACES_MAX));
        traces.sort_by_key(|it| it.0);
        (!traces.is_empty()).then_some(VacatedBlocks { epoch: self.epoch, traces })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::manifest::IndexSegment;

    #[test]
    fn a_thousand_traces_stay_until_they_are_idle() {
        let (serials, mut manifest) = (Ranges::of([1]), Manifest::empty());
        manifest.vacated =
            manifest.vacated_with((0..1000).map(|id| (id, serials.clone())).collect());
        manifest.segments.push(Arc::new(IndexSegment { serials, ..IndexSegment::default() }));
        for (next_serial, expected) in [(IDLE_BLOCKS, 1000), (2 * IDLE_BLOCKS, SHORT_TRACES_MAX)] {
            manifest.next_serial = next_serial;
            manifest.vacated = manifest.vacated_with(Vec::new());
            assert_eq!(manifest.vacated_traces().len(), expected);
        }
    }

    #[test]
    fn entries_add_up_and_end_with_a_repair() {
        let mut manifest = Manifest::empty();
        for serial in [1, 3] {
            manifest.vacated = manifest.vacated_with(vec![(7, Ranges::of([serial]))]);
        }
        assert_eq!([1, 2, 3].map(|serial| manifest.has_vacated(7, serial)), [true, false, true]);
        assert!(!manifest.has_vacated(8, 1));
        assert_eq!(manifest.vacated_with(Vec::new()), None, "no segment has these blocks");
        assert!(!manifest.clone().provisional().has_vacated(7, 1));
        assert!(!Manifest { epoch: BlockId::random(), ..manifest }.has_vacated(7, 1));
    }

    #[test]
    fn the_first_traces_and_their_longest_ranges_stay() {
        let serials = Ranges::of((0..100).step_by(2).chain(200..300));
        let mut manifest = Manifest::empty();
        manifest.vacated =
            manifest.vacated_with((0..5000).map(|id| (id, serials.clone())).collect());
        assert!((0..5000).all(|id| manifest.has_vacated(id, 250) == (id < TRACES_MAX as u128)));
        assert_eq!(manifest.vacated_by(0).map(|it| it.ranges().len()), Some(RANGES_MAX));
    }
}
