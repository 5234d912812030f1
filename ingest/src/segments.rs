//! Tracks which log segments are still needed, and by which generations of live spans.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use skein_base::tenant::TenantId;

/// Knows for each log segment which generations of live spans have records in it.
///
/// A segment can be removed if no generation needs it, if it is closed, and if no request in
/// progress may have been logged in it without being noted yet.
#[derive(Debug, Default)]
pub struct SegmentUse {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    needed_by: BTreeMap<u64, BTreeSet<(TenantId, u64)>>,
    /// The number of requests that are being logged, by the lowest segment that may receive them.
    under_way: BTreeMap<u64, usize>,
    /// All segments below this one are closed.
    open: u64,
}

/// A request that is being logged. Drop it after the segment was noted, or if the request failed.
#[derive(Debug)]
pub struct UnderWay<'a> {
    segments: &'a SegmentUse,
    floor: u64,
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        let mut state = self.segments.state.lock();
        if let Some(count) = state.under_way.get_mut(&self.floor) {
            *count -= 1;
            if *count == 0 {
                state.under_way.remove(&self.floor);
            }
        }
    }
}

impl SegmentUse {
    /// Records that a request is about to be logged.
    pub fn begin(&self) -> UnderWay<'_> {
        let mut state = self.state.lock();
        let floor = state.open;
        *state.under_way.entry(floor).or_default() += 1;
        UnderWay { segments: self, floor }
    }

    /// Records that `segment` has spans of this generation of `tenant`.
    pub fn note(&self, tenant: &TenantId, generation: u64, segment: u64) {
        let mut state = self.state.lock();
        state.open = state.open.max(segment);
        state.needed_by.entry(segment).or_default().insert((tenant.clone(), generation));
    }

    /// Records that `segment` exists, perhaps without any needed spans.
    pub fn note_segment(&self, segment: u64) {
        self.state.lock().needed_by.entry(segment).or_default();
    }

    /// Records that all segments up to `segment` are closed.
    pub fn note_closed(&self, segment: u64) {
        let mut state = self.state.lock();
        state.open = state.open.max(segment + 1);
    }

    /// Records that the spans of a generation are in a block.
    pub fn note_flushed(&self, tenant: &TenantId, generation: u64) {
        let key = (tenant.clone(), generation);
        for generations in self.state.lock().needed_by.values_mut() {
            generations.remove(&key);
        }
    }

    /// Returns the segments that can be removed now, and forgets them.
    pub fn take_unneeded(&self) -> Vec<u64> {
        let mut state = self.state.lock();
        let limit = state.under_way.keys().next().copied().unwrap_or(state.open).min(state.open);
        let unneeded: Vec<u64> = state
            .needed_by
            .range(..limit)
            .filter(|(_, generations)| generations.is_empty())
            .map(|(&segment, _)| segment)
            .collect();
        unneeded.iter().for_each(|segment| drop(state.needed_by.remove(segment)));
        unneeded
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_closed_segment_that_nobody_needs_is_removed() {
        let (a, b) = (TenantId::parse("a").unwrap(), TenantId::parse("b").unwrap());
        let segments = SegmentUse::default();
        segments.note(&a, 7, 1);
        segments.note(&b, 7, 1);
        segments.note(&a, 7, 2);
        segments.note_flushed(&a, 7);
        assert_eq!(segments.take_unneeded(), [0u64; 0], "b needs segment 1, segment 2 is open");
        segments.note_flushed(&b, 7);
        assert_eq!(segments.take_unneeded(), [1]);
        segments.note_closed(2);
        assert_eq!(segments.take_unneeded(), [2]);
    }

    #[test]
    fn a_request_under_way_keeps_its_possible_segments() {
        let tenant = TenantId::single();
        let segments = SegmentUse::default();
        segments.note(&tenant, 1, 5);
        let request = segments.begin();
        segments.note_closed(5);
        segments.note_flushed(&tenant, 1);
        assert_eq!(segments.take_unneeded(), [0u64; 0], "the request may be in segment 5");
        drop(request);
        assert_eq!(segments.take_unneeded(), [5]);
    }
}
