//! Adds up the spans of a page by key, duration class and time slot.

use super::SpanQuery;
use crate::tables::{
    chunk::Row,
    classes::NO_DURATION,
    listed_spreads::{ListedSpreads, ListedSpreadsBuilder},
};

/// Takes the place of the start of a span that does not count.
pub(super) const NOT_COUNTED: u64 = u64::MAX;

/// The size of the cache of output rows. A cache miss appends a new row.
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
    recent: Box<[u32; RECENT_ROWS]>,
    spreads: Option<ListedSpreadsBuilder>,
    /// True if all spans with a duration get class 0. A quantile takes its values from the spreads, so it
    /// needs classes only for a condition on the duration.
    merges_classes: bool,
}

impl Totals {
    /// Prepares for at most `spans` spans.
    pub(super) fn new(query: &SpanQuery, spans: usize) -> Self {
        Self {
            slots: Slots::new(query.slot_seconds),
            rows: Vec::new(),
            recent: Box::new([0; RECENT_ROWS]),
            spreads: query.parts.spreads.then(|| ListedSpreadsBuilder::with_capacity(spans)),
            merges_classes: query.parts.spreads && !query.filter.tests_duration(),
        }
    }

    /// Adds spans that share a key. `starts` has the entries of `Seconds::read`, or [`NOT_COUNTED`].
    /// `classes` and `durations` are empty if the query does not need them.
    pub(super) fn add(&mut self, key: u32, starts: &[u64], classes: &[u8], durations: &[u64]) {
        if classes.is_empty() && durations.is_empty() && self.spreads.is_none() {
            self.add_spans::<true>(key, starts, &[], &[]);
        } else {
            self.add_spans::<false>(key, starts, classes, durations);
        }
    }

    /// With `ONLY_COUNTS`, the loop is compiled without the work for classes, durations and spreads.
    #[inline(always)]
    fn add_spans<const ONLY_COUNTS: bool>(
        &mut self,
        key: u32,
        starts: &[u64],
        classes: &[u8],
        durations: &[u64],
    ) {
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
            let class = if self.merges_classes && class != NO_DURATION { 0 } else { class };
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
                    if ONLY_COUNTS {
                        row.count += 1
                    } else {
                        row.add(&span)
                    }
                }
                _ => {
                    *recent = self.rows.len() as u32;
                    self.rows.push(span);
                }
            }
            if !ONLY_COUNTS && let Some(spreads) = &mut self.spreads {
                spreads.add(*recent, nanos);
            }
        }
    }

    pub(super) fn finish(self) -> (Vec<Row>, Option<ListedSpreads>) {
        let mut rows = self.rows;
        let spreads = self.spreads.map(|it| it.finish(&mut rows));
        (rows, spreads)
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
    #![allow(clippy::unwrap_used)]

    use skein_traceql::QueryBody;

    use super::*;
    use crate::tables::{ChunkParts, TableFilter, classes::class_of, metrics::as_span_filters};

    /// Returns the class, the slot and the count of each row of a quantile with the filter `text`.
    fn quantile_rows(text: &str) -> Vec<(u8, u64, u64)> {
        let QueryBody::Search(pipeline) = skein_traceql::parse(text).unwrap().body else {
            panic!()
        };
        let condition = as_span_filters(&pipeline).unwrap().remove(0);
        let filter = TableFilter::exact(&[&condition], &[], Default::default()).unwrap();
        let query = SpanQuery {
            dimensions: filter.dimensions(),
            filter,
            parts: ChunkParts { durations: true, exemplars: false, spreads: true },
            has_classes: true,
            slot_seconds: 60,
        };
        let starts = [2 * 60, 2 * 119, 2 * 120, NOT_COUNTED, 2 * 61];
        let classes = [100, 9_000, 100, 100, -1].map(class_of);
        let mut totals = Totals::new(&query, starts.len());
        totals.add(0, &starts, &classes, &[100, 9_000, 100, 100, 0]);
        totals.finish().0.iter().map(|row| (row.class, row.second, row.count)).collect()
    }

    #[test]
    fn a_quantile_keeps_classes_only_for_a_condition_on_the_duration() {
        let short = class_of(100);
        let long = class_of(9_000);
        assert_eq!(
            quantile_rows("{ name = `a` }"),
            [(0, 60, 2), (0, 120, 1), (NO_DURATION, 60, 1)]
        );
        assert_eq!(
            quantile_rows("{ duration > 5ms }"),
            [(short, 60, 1), (long, 60, 1), (short, 120, 1), (NO_DURATION, 60, 1)]
        );
    }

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
