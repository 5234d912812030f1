//! Tracks which log segments are still needed, and by which head blocks of live spans.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use skein_base::tenant::TenantId;
use tokio::sync::Notify;

/// Knows for each log segment which head blocks of live spans have records in it.
///
/// A segment can be removed if no head block needs it, if it is closed, and if no request in
/// progress may have been logged in it without being noted yet.
#[derive(Debug, Default)]
pub struct SegmentUse {
    state: Mutex<State>,
    /// Wakes one task when a head block begins or ceases to need a segment.
    pub(crate) changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    segments: BTreeMap<u64, Contents>,
    /// The number of requests that are being logged, by the lowest segment that may receive them.
    under_way: BTreeMap<u64, usize>,
    /// All segments below this one are closed.
    open: u64,
    /// True until a replay has read all segments. Unread ones must not be removed.
    is_replaying: bool,
    /// By renumbered head block: its old number, and the first segment that has the new one.
    renumbered: BTreeMap<(TenantId, u64), (u64, u64)>,
}

#[derive(Debug, Default)]
struct Contents {
    needed_by: BTreeSet<(TenantId, u64)>,
    bytes: u64,
    /// The part of `bytes` that is text which its head block had already.
    repeated_bytes: u64,
}

impl State {
    /// Records that all segments below `open` are closed.
    fn advance(&mut self, open: u64) {
        // A segment whose appends have all failed was never noted, but it may exist. A log lives
        // for weeks, so such segments must be removed like the others.
        if !self.is_replaying {
            for segment in self.open.max(1)..open {
                self.segments.entry(segment).or_default();
            }
        }
        self.open = self.open.max(open);
    }
}

/// The length of a log.
#[derive(Debug, Clone, Copy)]
pub struct LogLength {
    /// The number of segments.
    pub segments: usize,
    /// The size of their records, uncompressed.
    pub bytes: u64,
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

    /// Says whether a replay is under way. Meanwhile no segment is removed.
    pub fn set_replaying(&self, is_replaying: bool) {
        self.state.lock().is_replaying = is_replaying;
    }

    /// Records that `segment` has a further `bytes` of spans of this head block of `tenant`. Returns
    /// true if they are the first.
    pub fn note(&self, tenant: &TenantId, head_block: u64, segment: u64, bytes: u64) -> bool {
        let mut state = self.state.lock();
        state.advance(segment);
        let contents = state.segments.entry(segment).or_default();
        let is_first = contents.needed_by.insert((tenant.clone(), head_block));
        if is_first {
            self.changed.notify_one();
        }
        contents.bytes += bytes;
        is_first
    }

    /// Records that `segment` exists, and has a further `bytes` that nobody needs.
    pub fn note_segment(&self, segment: u64, bytes: u64) {
        self.state.lock().segments.entry(segment).or_default().bytes += bytes;
    }

    /// Records that a further `bytes` of those noted for `segment` are repeated text.
    pub fn note_repeated(&self, segment: u64, bytes: u64) {
        if bytes > 0
            && let Some(contents) = self.state.lock().segments.get_mut(&segment)
        {
            contents.repeated_bytes = contents.bytes.min(contents.repeated_bytes + bytes);
        }
    }

    /// Records that all segments up to `segment` are closed.
    pub fn note_closed(&self, segment: u64) {
        self.state.lock().advance(segment + 1);
    }

    /// Records that all spans that were noted for a head block are in blocks.
    pub fn note_flushed(&self, tenant: &TenantId, head_block: u64) {
        let key = (tenant.clone(), head_block);
        for contents in self.state.lock().segments.values_mut() {
            contents.needed_by.remove(&key);
        }
        self.changed.notify_one();
    }

    /// Returns the newest needed segment, and a tenant and head block that need it.
    pub(crate) fn newest_needed(&self) -> Option<(u64, (TenantId, u64))> {
        let state = self.state.lock();
        state
            .segments
            .iter()
            .rev()
            .find_map(|(&segment, it)| Some((segment, it.needed_by.first()?.clone())))
    }

    /// Returns true if a tenant's head block needs `segment`.
    pub(crate) fn is_needed_by(&self, segment: u64, head_block: &(TenantId, u64)) -> bool {
        self.state.lock().segments.get(&segment).is_some_and(|it| it.needed_by.contains(head_block))
    }

    /// Records that the spans of the head block `old` belong to the head block `new` now.
    pub fn renumber(&self, tenant: &TenantId, old: u64, new: u64) {
        let mut state = self.state.lock();
        let open = state.open;
        state.renumbered.insert((tenant.clone(), new), (old, open));
        for contents in state.segments.values_mut() {
            if contents.needed_by.remove(&(tenant.clone(), old)) {
                contents.needed_by.insert((tenant.clone(), new));
            }
        }
    }

    /// Returns the number that the records of a head block have in `segment`.
    pub(crate) fn logged_number(&self, tenant: &TenantId, head_block: u64, segment: u64) -> u64 {
        match self.state.lock().renumbered.get(&(tenant.clone(), head_block)) {
            Some(&(old, first)) if segment < first => old,
            _ => head_block,
        }
    }

    /// Returns the head blocks that must become blocks, so that the needed segments are at most
    /// `longest`. These head blocks have spans in the oldest segments. Up to `exempt_bytes` of
    /// repeated text do not count.
    pub fn head_blocks_beyond(
        &self,
        longest: LogLength,
        mut exempt_bytes: u64,
    ) -> BTreeSet<(TenantId, u64)> {
        let state = self.state.lock();
        let mut segments = 0;
        let mut bytes = 0;
        let needed = state.segments.values().rev().filter(|found| !found.needed_by.is_empty());
        let beyond = needed.skip_while(|contents| {
            let exempted = contents.repeated_bytes.min(exempt_bytes);
            exempt_bytes -= exempted;
            segments += 1;
            bytes += contents.bytes - exempted;
            segments <= longest.segments && bytes <= longest.bytes
        });
        beyond.flat_map(|contents| contents.needed_by.iter().cloned()).collect()
    }

    /// Returns the segments with spans that are in no block.
    pub fn needed(&self) -> BTreeSet<u64> {
        let state = self.state.lock();
        let needed = state.segments.iter().filter(|(_, contents)| !contents.needed_by.is_empty());
        needed.map(|(&segment, _)| segment).collect()
    }

    /// Returns true if a segment up to `last` has spans that are in no block, or may have some.
    pub fn is_needed_up_to(&self, last: u64) -> bool {
        let state = self.state.lock();
        state.is_replaying
            || state.under_way.range(..=last).next().is_some()
            || state.segments.range(..=last).any(|(_, contents)| !contents.needed_by.is_empty())
    }

    /// Returns the segments that can be removed now, and forgets them.
    pub fn take_unneeded(&self) -> Vec<u64> {
        let mut state = self.state.lock();
        if state.is_replaying {
            return Vec::new();
        }
        let limit = state.under_way.keys().next().copied().unwrap_or(state.open).min(state.open);
        let unneeded: Vec<u64> = state
            .segments
            .range(..limit)
            .filter(|(_, contents)| contents.needed_by.is_empty())
            .map(|(&segment, _)| segment)
            .collect();
        unneeded.iter().for_each(|segment| drop(state.segments.remove(segment)));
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
        segments.note(&a, 7, 1, 10);
        segments.note(&b, 7, 1, 10);
        segments.note(&a, 7, 2, 10);
        segments.note_flushed(&a, 7);
        assert_eq!(segments.take_unneeded(), [0u64; 0], "b needs segment 1, segment 2 is open");
        segments.note_flushed(&b, 7);
        assert_eq!(segments.take_unneeded(), [1]);
        segments.note_closed(2);
        assert_eq!(segments.take_unneeded(), [2]);
    }

    #[test]
    fn the_head_blocks_of_the_oldest_segments_make_a_log_too_long() {
        let (tenant, log) = (TenantId::single(), SegmentUse::default());
        for segment in 1..=5 {
            log.note(&tenant, segment * 10, segment, 100);
        }
        let beyond = |segments, bytes| -> Vec<u64> {
            let found = log.head_blocks_beyond(LogLength { segments, bytes }, 0);
            found.into_iter().map(|(_, head_block)| head_block).collect()
        };
        assert_eq!(beyond(5, 500), [0u64; 0]);
        assert_eq!(beyond(3, 500), [10, 20]);
        assert_eq!(beyond(5, 499), [10]);
        log.note_flushed(&tenant, 30);
        assert_eq!(beyond(3, 500), [10], "a segment that nobody needs does not count");
    }

    #[test]
    fn repeated_text_is_exempt_up_to_a_limit() {
        let log = SegmentUse::default();
        for segment in 1..=5 {
            log.note(&TenantId::single(), segment * 10, segment, 100);
            log.note_repeated(segment, 90);
        }
        let beyond = |bytes, exempt_bytes| {
            log.head_blocks_beyond(LogLength { segments: 5, bytes }, exempt_bytes).len()
        };
        assert_eq!(beyond(50, u64::MAX), 0);
        assert_eq!(beyond(49, u64::MAX), 1);
        assert_eq!(beyond(100, 200), 2);
        assert_eq!(beyond(100, 0), 4);
    }

    #[test]
    fn a_request_under_way_keeps_its_possible_segments() {
        let tenant = TenantId::single();
        let segments = SegmentUse::default();
        segments.note(&tenant, 1, 5, 10);
        assert_eq!(segments.take_unneeded(), [1, 2, 3, 4], "their appends have failed");
        let request = segments.begin();
        segments.note_closed(5);
        segments.note_flushed(&tenant, 1);
        assert_eq!(segments.take_unneeded(), [0u64; 0], "the request may be in segment 5");
        drop(request);
        assert_eq!(segments.take_unneeded(), [5]);
    }
}
