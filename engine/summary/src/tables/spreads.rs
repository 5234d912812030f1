//! The **spread** of a row: the number of its spans in each bucket of a quantile sketch.
//!
//! Only quantiles read spreads, so other queries do not pay for buckets that are much finer than duration
//! classes. The minimum and the maximum of a row imply its spread if it has at most two spans, or if they
//! share a bucket. Only the other rows have counters.

use std::iter::repeat_n;

use skein_base::error::Result;
use skein_series::sketch::Accuracy;

use super::chunk::Row;
use crate::bytes::{Reader, corrupt, write_varint};

/// A duration class lies within a power of two, so it meets at most 25 buckets.
const SLOTS: usize = 32;

/// The spans by the key of their bucket, modulo [`SLOTS`].
pub(super) type Counters = [u32; SLOTS];

/// The counters of some rows. [`Row::spread`] is a position in it, from 1 on.
#[derive(Debug, Default)]
pub(super) struct Spreads {
    all: Vec<Counters>,
    is_disabled: bool,
}

impl Spreads {
    /// Unless `is_enabled`, rows are added up without their spreads.
    pub(super) fn new(is_enabled: bool) -> Self {
        Self { all: Vec::new(), is_disabled: !is_enabled }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.all)
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }

    #[inline]
    pub(super) fn get(&self, row: &Row) -> Option<&Counters> {
        self.all.get((row.spread as usize).checked_sub(1)?)
    }

    /// Copies the counters of a row, and returns its new [`Row::spread`].
    #[inline]
    pub(super) fn insert(&mut self, counters: Option<&Counters>) -> u32 {
        let Some(counters) = counters.filter(|_| !self.is_disabled) else { return 0 };
        self.all.push(*counters);
        self.all.len() as u32
    }

    /// Adds `other`, whose counters are `theirs`, to one of the own rows of the same class.
    #[inline]
    pub(super) fn add(&mut self, row: &mut Row, other: &Row, theirs: Option<&Counters>) {
        if row.spread > 0 || self.is_disabled {
            row.add(other);
        } else {
            let before = *row;
            row.add(other);
            if needs_counters(row) {
                let mut counters = [0; SLOTS];
                add_implied(&mut counters, &before);
                row.spread = self.insert(Some(&counters));
            }
        }
        let Some(at) = (row.spread as usize).checked_sub(1) else { return };
        let counters = &mut self.all[at];
        let Some(theirs) = theirs else { return add_implied(counters, other) };
        for (own, &count) in counters.iter_mut().zip(theirs) {
            *own = own.saturating_add(count);
        }
    }

    /// Returns the keys of the buckets in which `row` has spans, each with their number. A key may repeat.
    #[inline]
    pub(super) fn buckets(&self, row: &Row) -> impl Iterator<Item = (i32, u64)> {
        let (first, last) = ends_of(row);
        let counters = self.get(row);
        let implied = counters.is_none().then(|| [(first, row.count.saturating_sub(1)), (last, 1)]);
        let counted = counters.into_iter().flat_map(move |counters| {
            (first..=last).map(move |key| (key, u64::from(counters[slot_of(key)])))
        });
        implied.into_iter().flatten().chain(counted).filter(|(_, count)| *count > 0)
    }

    /// Appends the spread of `row`, without its shortest and its longest span.
    pub(super) fn write(&self, out: &mut Vec<u8>, row: &Row) {
        let Some(counters) = self.get(row) else { return };
        let (first, last) = ends_of(row);
        let is_sparse = row.count - 2 <= (last - first) as u64;
        for key in first..=last {
            let is_end = key == first || key == last;
            let inner = counters[slot_of(key)].saturating_sub(is_end.into());
            if is_sparse {
                out.extend(repeat_n((key - first) as u8, inner as usize));
            } else if key < last {
                write_varint(out, inner.into());
            }
        }
    }

    /// Gives `row` its spread. `from` is None for a chunk of version 3, whose spreads are estimated.
    /// Errors: `Data`.
    pub(super) fn read(&mut self, from: Option<&mut Reader<'_>>, row: &mut Row) -> Result<()> {
        if !needs_counters(row) {
            return Ok(());
        }
        let (first, last) = ends_of(row);
        let width = (last - first) as u64;
        if width >= SLOTS as u64 {
            return Err(corrupt());
        }
        let mut counters = [0; SLOTS];
        // The spans besides the shortest and the longest that have no bucket yet.
        let mut left = row.count - 2;
        match from {
            Some(from) if left <= width => {
                for _ in 0..std::mem::take(&mut left) {
                    let [offset] = from.array()?;
                    if u64::from(offset) > width {
                        return Err(corrupt());
                    }
                    count_in(&mut counters, first + i32::from(offset), 1);
                }
            }
            Some(from) => {
                for key in first..last {
                    let count: u64 = from.number()?;
                    left = left.checked_sub(count).ok_or_else(corrupt)?;
                    count_in(&mut counters, key, count);
                }
            }
            None => {
                for key in first..last {
                    let above = estimated_above(row, Accuracy::Standard.upper_bound(key)).min(left);
                    count_in(&mut counters, key, left - above);
                    left = above;
                }
            }
        }
        count_in(&mut counters, first, 1);
        count_in(&mut counters, last, left + 1);
        row.spread = self.insert(Some(&counters));
        Ok(())
    }
}

/// Estimates how many spans of `row`, besides its longest, are longer than `nanos`. They are taken to be
/// uniform on either side of their mean, in the proportion that gives this mean.
fn estimated_above(row: &Row, nanos: f64) -> u64 {
    let min = row.min_nanos as f64;
    let max = row.max_nanos as f64;
    let inner = (row.count - 2) as f64;
    let mean = ((row.sum_nanos as f64 - min - max) / inner).clamp(min, max);
    let above_mean = (mean - min) / (max - min);
    let fraction = if nanos < mean {
        1.0 - (1.0 - above_mean) * (nanos - min) / (mean - min)
    } else {
        above_mean * (max - nanos) / (max - mean)
    };
    (fraction * inner).round() as u64
}

/// Returns the bucket of a duration.
#[inline]
pub(super) fn key_of(nanos: u64) -> i32 {
    Accuracy::Standard.key_of(nanos as f64).unwrap_or_default()
}

#[inline]
fn slot_of(key: i32) -> usize {
    key as usize % SLOTS
}

/// Returns the buckets of the shortest and the longest span.
#[inline]
fn ends_of(row: &Row) -> (i32, i32) {
    (key_of(row.min_nanos), key_of(row.max_nanos))
}

#[inline]
fn needs_counters(row: &Row) -> bool {
    row.count > 2 && key_of(row.min_nanos) != key_of(row.max_nanos)
}

#[inline]
fn count_in(counters: &mut Counters, key: i32, count: u64) {
    let counter = &mut counters[slot_of(key)];
    *counter = counter.saturating_add(count.try_into().unwrap_or(u32::MAX));
}

/// Adds the spans of a row that needs no counters.
#[inline]
fn add_implied(counters: &mut Counters, row: &Row) {
    count_in(counters, key_of(row.max_nanos), 1);
    if row.count > 1 {
        count_in(counters, key_of(row.min_nanos), row.count - 1);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use skein_testkit::random::Random;

    use super::*;
    use crate::tables::classes::{class_of, longest_of, shortest_of};

    fn single(nanos: u64) -> Row {
        let sum_nanos = nanos.into();
        Row { count: 1, min_nanos: nanos, max_nanos: nanos, sum_nanos, ..Row::default() }
    }

    fn row_of(durations: &[u64], spreads: &mut Spreads) -> Row {
        let mut row = single(durations[0]);
        durations[1..].iter().for_each(|&nanos| spreads.add(&mut row, &single(nanos), None));
        row
    }

    fn counted(buckets: impl Iterator<Item = (i32, u64)>) -> BTreeMap<i32, u64> {
        let mut all = BTreeMap::new();
        buckets.for_each(|(key, count)| *all.entry(key).or_default() += count);
        all
    }

    #[test]
    fn rows_keep_their_buckets_when_they_are_added_up_and_stored() -> Result<()> {
        let mut random = Random::new(1);
        for class in 0..=class_of(i64::MAX) {
            let shortest = shortest_of(class) as u64;
            let width = longest_of(class).unwrap_or_default() as u64 - shortest + 1;
            for count in [2, 3, 4, 20, 300] {
                let durations: Vec<u64> =
                    (0..count).map(|_| shortest + random.below(width)).collect();
                let (early, late) = durations.split_at(count / 2);
                let mut spreads = Spreads::default();
                let mut row = row_of(early, &mut spreads);
                let other = row_of(late, &mut spreads);
                let theirs = spreads.get(&other).copied();
                spreads.add(&mut row, &other, theirs.as_ref());
                let mut bytes = Vec::new();
                spreads.write(&mut bytes, &row);
                let mut from = Reader(&bytes);
                let mut stored = Row { spread: 0, ..row };
                spreads.read(Some(&mut from), &mut stored)?;
                assert!(from.0.is_empty());
                let expected = counted(durations.iter().map(|&nanos| (key_of(nanos), 1)));
                assert_eq!(counted(spreads.buckets(&stored)), expected, "{durations:?}");
            }
        }
        Ok(())
    }

    #[test]
    fn an_estimate_is_right_for_uniform_durations_and_for_an_outlier() -> Result<()> {
        let uniform: Vec<u64> = (0..1_000).map(|at| 600_000 + 400 * at).collect();
        let with_outlier = [vec![600_000; 999], vec![1_000_000]].concat();
        for durations in [uniform, with_outlier] {
            let mut row = row_of(&durations, &mut Spreads::new(false));
            let mut spreads = Spreads::default();
            spreads.read(None, &mut row)?;
            let found = counted(spreads.buckets(&row));
            assert_eq!(found.values().sum::<u64>(), 1_000);
            for (key, count) in counted(durations.iter().map(|&nanos| (key_of(nanos), 1))) {
                assert!(found[&key].abs_diff(count) <= 3, "{found:?}");
            }
        }
        Ok(())
    }
}
