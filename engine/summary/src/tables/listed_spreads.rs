//! The [spreads](super::spreads) of rows that were added up from single spans.
//!
//! Counters suit a row of one duration class. Here a row may have durations of any classes, so that a
//! quantile needs only one row per series and slot. Each row gets a list of the buckets in which it has
//! spans. The list ascends and has no bucket twice, which makes its sketch cheap to merge and to sort.

use std::mem::take;

use super::{chunk::Row, spreads::key_of};

/// Durations from a nanosecond to 2⁶⁴ nanoseconds lie in fewer than 1,500 buckets.
const PLACES: usize = 2_048;

/// Numbers the buckets of durations from 0 on, in their order.
#[derive(Clone, Copy)]
struct Places {
    /// The key below that of one nanosecond. Its place is that of zero, whose own key is 0.
    base: i32,
}

impl Places {
    #[inline]
    fn of(self, nanos: u64) -> usize {
        (key_of(nanos) - self.base).max(0) as usize
    }

    #[inline]
    fn key_at(self, place: usize) -> i32 {
        if place == 0 { 0 } else { self.base + place as i32 }
    }
}

/// Collects the bucket of each span.
pub(super) struct ListedSpreadsBuilder {
    places: Places,
    /// The position of each span's row, and the place of its bucket.
    spans: Vec<(u32, u16)>,
}

impl ListedSpreadsBuilder {
    pub(super) fn with_capacity(spans: usize) -> Self {
        Self { places: Places { base: key_of(1) - 1 }, spans: Vec::with_capacity(spans) }
    }

    /// Adds a span to the row at position `row`.
    #[inline]
    pub(super) fn add(&mut self, row: u32, nanos: u64) {
        self.spans.push((row, self.places.of(nanos) as u16));
    }

    /// Sets [`Row::spread`]. Each row must have the count, the minimum and the maximum of its spans.
    pub(super) fn finish(self, rows: &mut [Row]) -> ListedSpreads {
        let places = self.places;
        let sorted = self.into_places_by_row(rows);
        let mut later = sorted.as_slice();
        let mut counts = [0_u32; PLACES];
        // A bit for each count that is not zero. Most rows have spans in few of their buckets.
        let mut used = [0_u64; PLACES / 64];
        let mut buckets = Vec::with_capacity(sorted.len());
        let mut bounds = vec![0];
        for row in rows {
            let (own, rest) = later.split_at(row.count as usize);
            later = rest;
            for &place in own {
                counts[usize::from(place)] += 1;
                used[usize::from(place / 64)] |= 1_u64 << (place % 64);
            }
            let words = places.of(row.min_nanos) / 64..=places.of(row.max_nanos) / 64;
            for (at, word) in words.clone().zip(&mut used[words]) {
                let mut bits = take(word);
                while bits != 0 {
                    let place = 64 * at + bits.trailing_zeros() as usize;
                    buckets.push((places.key_at(place), take(&mut counts[place])));
                    bits &= bits - 1;
                }
            }
            row.spread = bounds.len() as u32;
            bounds.push(buckets.len());
        }
        buckets.shrink_to_fit();
        ListedSpreads { buckets, bounds }
    }

    /// Returns the places of the spans of the first row, then those of the second, and so on.
    fn into_places_by_row(self, rows: &[Row]) -> Vec<u16> {
        let mut next = Vec::with_capacity(rows.len());
        let mut total = 0_usize;
        for row in rows {
            next.push(total);
            total += row.count as usize;
        }
        let mut sorted = vec![0; total];
        for (row, place) in self.spans {
            let at = &mut next[row as usize];
            sorted[*at] = place;
            *at += 1;
        }
        sorted
    }
}

/// The buckets of some rows.
#[derive(Debug)]
pub(super) struct ListedSpreads {
    /// Row after row, the key of each bucket and the number of its spans.
    buckets: Vec<(i32, u32)>,
    /// The positions in `buckets` between rows. [`Row::spread`] refers to the end of a row's list.
    bounds: Vec<usize>,
}

impl ListedSpreads {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.buckets) + size_of_val(&*self.bounds)
    }

    /// Returns the ascending keys of the buckets in which `row` has spans, each with their number.
    #[inline]
    pub(super) fn buckets(&self, row: &Row) -> impl Iterator<Item = (i32, u64)> {
        let at = row.spread as usize;
        let own = &self.buckets[self.bounds[at - 1]..self.bounds[at]];
        own.iter().map(|&(key, count)| (key, u64::from(count)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use skein_testkit::random::Random;

    use super::*;

    #[test]
    fn each_row_lists_the_buckets_of_its_spans_in_order() {
        let mut random = Random::new(1);
        let mut spans: Vec<(usize, u64)> = vec![(0, 0), (1, 1), (1, u64::MAX), (1, 0), (2, 700)];
        for at in 0..5_000_u64 {
            spans.push((2 + random.below(20) as usize, random.bits() >> (at % 64)));
        }
        let mut rows = vec![Row { min_nanos: u64::MAX, ..Row::default() }; 22];
        let mut expected = vec![BTreeMap::<i32, u64>::new(); rows.len()];
        let mut builder = ListedSpreadsBuilder::with_capacity(0);
        for (at, nanos) in spans {
            rows[at].add(&Row { count: 1, min_nanos: nanos, max_nanos: nanos, ..Row::default() });
            builder.add(at as u32, nanos);
            *expected[at].entry(key_of(nanos)).or_default() += 1;
        }
        let spreads = builder.finish(&mut rows);
        for (row, expected) in rows.iter().zip(expected) {
            assert_eq!(Vec::from_iter(spreads.buckets(row)), Vec::from_iter(expected));
        }
    }
}
