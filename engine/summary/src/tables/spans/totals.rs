//! Adds up the spans of a page by key, duration class and time slot.

use super::SpanQuery;
use crate::tables::{chunk::Row, spreads::Spreads};

/// Takes the place of the start of a span that does not count.
pub(super) const NOT_COUNTED: u64 = u64::MAX;

/// The entries of the cache of rows. A miss adds a row.
const RECENT_ROWS: usize = 1 << 13;
const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// Time slots of one length.
#[derive(Clone, Copy)]
struct Slots {
    seconds: u64,
    /// 2⁶³ divided by `seconds`, rounded up.
    reciprocal: u64,
}

impl Slots {
    fn new(seconds: u64) -> Self {
        Self { seconds, reciprocal: (1_u64 << 63).div_ceil(seconds) }
    }

    /// Returns the number of the slot that has `second`. A division would cost more than all the other
    /// work for a span. The product is exact while `second` times the slot length is below 2⁶³.
    #[inline]
    fn number_of(self, second: u64) -> u64 {
        ((u128::from(second) * u128::from(self.reciprocal)) >> 63) as u64
    }
}

/// The rows for the spans that were added. Several rows may have the same key, class and slot.
pub(super) struct Totals {
    slots: Slots,
    rows: Vec<Row>,
    /// Positions in `rows`, by [`recent_entry`].
    recent: Vec<u32>,
    spreads: Spreads,
}

impl Totals {
    pub(super) fn new(query: &SpanQuery) -> Self {
        Self {
            slots: Slots::new(query.slot_seconds),
            rows: Vec::new(),
            recent: vec![0; RECENT_ROWS],
            spreads: Spreads::new(query.parts.spreads),
        }
    }

    /// Adds spans that share a key. `starts` has the entries of `Seconds::read`, or [`NOT_COUNTED`].
    /// `classes` and `durations` are empty if the query does not need them.
    pub(super) fn add(&mut self, key: u32, starts: &[u64], classes: &[u8], durations: &[u64]) {
        let slots = self.slots;
        for (at, &start) in starts.iter().enumerate() {
            if start == NOT_COUNTED {
                continue;
            }
            let slot = slots.number_of(start >> 1);
            let second = slot * slots.seconds;
            let is_at_end = start & 1 == 1 && (start >> 1) + 1 == second + slots.seconds;
            let exact_offset = if is_at_end { slots.seconds as u16 } else { 0 };
            let class = classes.get(at).copied().unwrap_or(0);
            let nanos = durations.get(at).copied().unwrap_or(0);
            let span = Row {
                key,
                class,
                second,
                exact_offset,
                count: 1,
                min_nanos: nanos,
                max_nanos: nanos,
                sum_nanos: nanos.into(),
                spread: 0,
            };
            let recent = &mut self.recent[recent_entry(key, class, slot)];
            match self.rows.get_mut(*recent as usize) {
                Some(row)
                    if (row.key, row.class, row.second, row.exact_offset)
                        == (key, class, second, exact_offset) =>
                {
                    self.spreads.add(row, &span, None)
                }
                _ => {
                    *recent = self.rows.len() as u32;
                    self.rows.push(span);
                }
            }
        }
    }

    pub(super) fn finish(self) -> (Vec<Row>, Spreads) {
        (self.rows, self.spreads)
    }
}

/// The slots of one key and class get consecutive entries, so they do not evict each other.
#[inline]
fn recent_entry(key: u32, class: u8, slot: u64) -> usize {
    let hash = ((u64::from(key) << 8) | u64::from(class)).wrapping_mul(HASH_FACTOR);
    (hash >> (u64::BITS - RECENT_ROWS.ilog2())).wrapping_add(slot) as usize % RECENT_ROWS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_a_division() {
        let latest = u64::MAX / 1_000_000_000;
        for seconds in (1..=3_600).chain([86_400]) {
            for near in [seconds, 1_800_000_000, latest] {
                let first = near / seconds * seconds;
                for second in [first - 1, first, first + seconds - 1] {
                    assert_eq!(Slots::new(seconds).number_of(second), second / seconds);
                }
            }
        }
    }
}
