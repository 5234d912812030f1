//! Sets of numbers as sorted ranges: serials of blocks, and seconds in which spans lie.

use std::{ops::Range, sync::Arc};

use serde::{Deserialize, Serialize};
use skein_base::time::Window;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A set of numbers. Its ranges ascend, exclude their ends, and neither touch nor overlap. Clones
/// are cheap, since every query passes deletion vectors around.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct Ranges(Arc<[Range<u64>]>);

impl Ranges {
    /// Returns the set of these numbers.
    pub fn of(numbers: impl IntoIterator<Item = u64>) -> Self {
        numbers.into_iter().map(|number| number..number.saturating_add(1)).collect()
    }

    /// Returns the seconds that a time touches. Both ends are in Unix nanoseconds, and included.
    pub fn seconds(start_unix_nano: u64, end_unix_nano: u64) -> Range<u64> {
        start_unix_nano / NANOS_PER_SECOND
            ..end_unix_nano.max(start_unix_nano) / NANOS_PER_SECOND + 1
    }

    /// Returns the seconds of a window.
    pub fn seconds_of(window: Window) -> Range<u64> {
        window.start_seconds.into()..u64::from(window.end_seconds) + 1
    }

    /// Returns the ranges, ascending.
    pub fn ranges(&self) -> &[Range<u64>] {
        &self.0
    }

    /// Returns how many numbers the set has.
    pub fn count(&self) -> u64 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    /// Returns true if the set has no number.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if the set has `number`.
    #[inline]
    pub fn contains(&self, number: u64) -> bool {
        self.0
            .get(self.0.partition_point(|own| own.end <= number))
            .is_some_and(|own| own.start <= number)
    }

    /// Returns true if the set has a number of `range`.
    pub fn overlaps(&self, range: &Range<u64>) -> bool {
        self.last_in(range).is_some()
    }

    /// Returns true if the sets have a number in common.
    pub fn meets(&self, other: &Self) -> bool {
        let (few, many) = if self.0.len() < other.0.len() { (self, other) } else { (other, self) };
        few.0.iter().any(|range| many.overlaps(range))
    }

    /// Returns the largest number of the set that lies in `range`.
    pub fn last_in(&self, range: &Range<u64>) -> Option<u64> {
        let own = self.0[..self.0.partition_point(|own| own.start < range.end)].last()?;
        (own.end > range.start && !range.is_empty()).then(|| own.end.min(range.end) - 1)
    }

    /// Returns the smallest range that has all numbers. None if there are none.
    pub fn hull(&self) -> Option<Range<u64>> {
        Some(self.0.first()?.start..self.0.last()?.end)
    }

    /// Returns the numbers of both sets.
    pub fn with(&self, other: &Self) -> Self {
        match (self.is_empty(), other.is_empty()) {
            (_, true) => self.clone(),
            (true, _) => other.clone(),
            _ => self.0.iter().chain(other.ranges()).cloned().collect(),
        }
    }

    /// Returns the numbers that `other` lacks.
    pub fn without(&self, other: &Self) -> Self {
        if self == other {
            return Self::default();
        }
        let mut left = Vec::new();
        for own in self.ranges() {
            let mut start = own.start;
            let later = &other.0[other.0.partition_point(|it| it.end <= own.start)..];
            for hole in later.iter().take_while(|it| it.start < own.end) {
                left.push(start..hole.start);
                start = hole.end;
            }
            left.push(start..own.end);
        }
        left.into_iter().collect()
    }

    /// Returns the numbers that `other` has too.
    pub fn common(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    /// Returns a superset with at most `most` ranges, by closing the smallest gaps.
    pub fn coarsened(self, most: usize) -> Self {
        let most = most.max(1);
        if self.0.len() <= most {
            return self;
        }
        let mut gaps: Vec<Range<u64>> =
            self.0.windows(2).map(|it| it[0].end..it[1].start).collect();
        gaps.sort_by_key(|gap| gap.end - gap.start);
        gaps.truncate(self.0.len() - most);
        self.0.iter().cloned().chain(gaps).collect()
    }
}

impl FromIterator<Range<u64>> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(ranges: I) -> Self {
        let mut ranges: Vec<Range<u64>> = ranges.into_iter().filter(|it| !it.is_empty()).collect();
        // The input is often a few sorted deletion vectors, which the stable sort only merges.
        ranges.sort_by_key(|range| range.start);
        ranges.dedup_by(|next, merged| {
            let touches = next.start <= merged.end;
            if touches {
                merged.end = merged.end.max(next.end);
            }
            touches
        });
        Self(ranges.into())
    }
}

impl From<Vec<(u64, u64)>> for Ranges {
    fn from(pairs: Vec<(u64, u64)>) -> Self {
        pairs.into_iter().map(|(start, end)| start..end).collect()
    }
}

impl From<Ranges> for Vec<(u64, u64)> {
    fn from(ranges: Ranges) -> Self {
        ranges.0.iter().map(|range| (range.start, range.end)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_touch_become_one() {
        let set: Ranges = [7..9, 1..3, 3..4, 8..8, 2..3].into_iter().collect();
        assert_eq!(set.ranges(), [1..4, 7..9]);
        assert_eq!((0..10).filter(|&it| set.contains(it)).collect::<Vec<_>>(), [1, 2, 3, 7, 8]);
        assert_eq!(
            [0..1, 0..6, 4..7, 2..8].map(|it| set.last_in(&it)),
            [None, Some(3), None, Some(7)]
        );
    }

    #[test]
    fn numbers_are_taken_out_of_the_middle_and_off_the_ends() {
        let (set, other) = (Ranges::of([1, 2, 3, 4, 7, 8, 12]), Ranges::of([0, 1, 3, 8, 9, 10]));
        assert_eq!(set.without(&other), Ranges::of([2, 4, 7, 12]));
        assert!(set.without(&set).is_empty());
    }

    #[test]
    fn a_wrong_clock_keeps_a_range_of_its_own() {
        let set = Ranges::of([0, 1_000, 1_002, 1_010, 9_000]).coarsened(3);
        assert_eq!(set.ranges(), [0..1, 1_000..1_011, 9_000..9_001]);
    }
}
