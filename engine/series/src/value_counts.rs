//! The counts of one attribute in `compare()`: how many spans have each value, per group and
//! interval.
//!
//! A query over an hour has about a million such counts, but its answer shows only those of the most
//! frequent values. So the counts are not kept in order. New ones are appended to a list, and counts
//! of the same value, group and interval are added up only when the list has become long.

mod encoding;

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};

use super::estimate::Weight;

/// The most series of an attribute. A value that occurs in both groups has two. If there are more,
/// only the totals of the attribute are kept.
pub const SERIES_PER_ATTRIBUTE_MAX: usize = 10_000;

/// Only the totals are kept, too, if the distinct values are larger than this together.
const VALUE_BYTES_MAX: usize = 4 << 20;

/// A shorter list of counts is not worth compacting.
const SHORT_LIST: usize = 1 << 10;
/// A longer list of counts is compacted whenever it has doubled, even if this may save nothing.
const LONG_LIST: usize = 1 << 16;

/// Names a value in one group: twice the position of the value, plus 1 for the selected spans. The
/// totals of an attribute with too many values have position 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ValueSeries(u16);

const _: () = assert!(2 * SERIES_PER_ATTRIBUTE_MAX < u16::MAX as usize);

impl ValueSeries {
    fn new(position: u16, selected: bool) -> Self {
        Self(2 * position + u16::from(selected))
    }

    /// Returns true if the series counts selected spans.
    pub fn is_selected(self) -> bool {
        self.0 % 2 == 1
    }

    /// Returns a number below [`ValueCounts::series_bound`] that no other series has.
    pub fn number(self) -> usize {
        self.0.into()
    }
}

/// Some spans of one series in one interval. Packing saves a quarter of the memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(Rust, packed(8))]
#[allow(missing_docs)]
pub struct Count {
    pub spans: Weight,
    pub interval: u32,
    pub series: ValueSeries,
}

/// The distinct values of an attribute, as OTLP `AnyValue` messages.
#[derive(Debug, Clone, Default)]
struct Values {
    /// All values, one after another.
    bytes: Vec<u8>,
    /// The end of each value in `bytes`.
    ends: Vec<usize>,
    /// The groups in which each value occurs: bit 0 for the baseline, bit 1 for the selection.
    groups: Vec<u8>,
    /// The number of bits that are set in `groups`.
    series: usize,
    /// The hash and the position of each value. Values may be long, so the table does not hash them
    /// again when it grows.
    positions: HashTable<(u64, u16)>,
    hasher: DefaultHashBuilder,
}

fn value_at<'a>(bytes: &'a [u8], ends: &[usize], position: usize) -> &'a [u8] {
    &bytes[position.checked_sub(1).map_or(0, |before| ends[before])..ends[position]]
}

impl Values {
    /// Records that `value` occurs in `groups`, and returns its position.
    fn insert(&mut self, value: &[u8], groups: u8) -> u16 {
        let Self { bytes, ends, positions, hasher, .. } = self;
        let hash = hasher.hash_one(value);
        let is_equal =
            |&(own, at): &(u64, u16)| own == hash && value_at(bytes, ends, at.into()) == value;
        let entry = positions.entry(hash, is_equal, |&(hash, _)| hash);
        let (_, position) = *entry.or_insert((hash, ends.len() as u16)).get();
        if usize::from(position) == ends.len() {
            bytes.extend_from_slice(value);
            ends.push(bytes.len());
            self.groups.push(0);
        }
        let own = &mut self.groups[usize::from(position)];
        self.series += (groups & !*own).count_ones() as usize;
        *own |= groups;
        position
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.ends.len()).map(|position| value_at(&self.bytes, &self.ends, position))
    }

    fn memory_bytes(&self) -> usize {
        let lists = self.ends.capacity() * size_of::<usize>() + self.groups.capacity();
        self.bytes.capacity() + lists + self.positions.allocation_size()
    }
}

impl PartialEq for Values {
    fn eq(&self, other: &Self) -> bool {
        self.groups == other.groups && self.iter().eq(other.iter())
    }
}

/// The values of one attribute with their numbers of spans.
#[derive(Debug, Clone, PartialEq)]
pub struct ValueCounts {
    intervals: usize,
    /// None if there are too many values, so that only totals are counted.
    values: Option<Values>,
    counts: Vec<Count>,
    /// True if not even totals are counted, see [`omit`](Self::omit).
    is_omitted: bool,
    /// The length of `counts` after the last compaction, or after the first merge.
    compacted: usize,
    /// The sum of all results of [`ValueCounts::newly_needed_bytes`].
    reported_bytes: usize,
}

impl ValueCounts {
    /// Starts without values, for `intervals` intervals.
    pub fn new(intervals: usize) -> Self {
        let values = Some(Values::default());
        Self {
            intervals,
            values,
            counts: Vec::new(),
            is_omitted: false,
            compacted: 0,
            reported_bytes: 0,
        }
    }

    /// Returns true if the attribute has too many values to count each.
    pub fn has_only_totals(&self) -> bool {
        self.values.is_none()
    }

    /// Forgets the values, and counts only the totals of both groups from now on.
    pub fn keep_only_totals(&mut self) {
        if self.values.take().is_some() {
            for count in &mut self.counts {
                count.series = ValueSeries::new(0, count.series.is_selected());
            }
            self.compact();
        }
    }

    /// Drops all counts, and ignores those that are merged later.
    pub fn omit(&mut self) {
        (self.is_omitted, self.values, self.counts) = (true, None, Vec::new());
    }

    /// Returns true if these counts, or some that were merged, were [omitted](Self::omit).
    pub fn is_omitted(&self) -> bool {
        self.is_omitted
    }

    /// Compacts the counts, and frees their spare memory.
    pub fn shrink(&mut self) {
        self.compact();
        self.counts.shrink_to_fit();
    }

    /// Adds spans of one group that have `value`, an `AnyValue` message. `spans` has intervals with
    /// their numbers of spans, at least one.
    pub fn add(
        &mut self,
        value: &[u8],
        selected: bool,
        spans: impl IntoIterator<Item = (u32, Weight)>,
    ) {
        self.compact_if_long();
        let position = self.position_of(value, 1 << u8::from(selected));
        let series = ValueSeries::new(position.unwrap_or(0), selected);
        let count = |(interval, spans)| Count { spans, interval, series };
        self.counts.extend(spans.into_iter().map(count));
    }

    /// Records that `value` occurs in `groups`. Returns its position, or None if there are too many
    /// values.
    fn position_of(&mut self, value: &[u8], groups: u8) -> Option<u16> {
        let values = self.values.as_mut()?;
        let position = values.insert(value, groups);
        if values.series > SERIES_PER_ATTRIBUTE_MAX || values.bytes.len() > VALUE_BYTES_MAX {
            self.keep_only_totals();
            return None;
        }
        Some(position)
    }

    /// Returns the values of one group with their series. There are none if only totals are
    /// counted.
    pub fn values(&self, selected: bool) -> impl Iterator<Item = (&[u8], ValueSeries)> {
        let all = self.values.iter().flat_map(|values| values.iter().zip(&values.groups)).zip(0..);
        all.filter(move |((_, groups), _)| *groups & (1 << u8::from(selected)) != 0)
            .map(move |((value, _), position)| (value, ValueSeries::new(position, selected)))
    }

    /// Multiplies all counts by `factor`.
    pub fn scale(&mut self, factor: u64) {
        self.counts.iter_mut().for_each(|count| count.spans = count.spans.times(factor));
    }

    /// Returns the counts in any order. Several of them may have the same series and interval.
    pub fn counts(&self) -> &[Count] {
        &self.counts
    }

    /// Returns a number above the [`ValueSeries::number`] of every series.
    pub fn series_bound(&self) -> usize {
        2 * self.values.as_ref().map_or(1, |values| values.ends.len())
    }

    /// Compacts the list if it has doubled, and is either very long or sure to shrink by half.
    fn compact_if_long(&mut self) {
        let possible = self.series_bound() * self.intervals;
        let long = (2 * possible).clamp(SHORT_LIST, LONG_LIST);
        if self.counts.len() > long.max(2 * self.compacted) {
            self.compact();
        }
    }

    /// Adds up the counts that have the same series and interval. Cost: some steps per count, and
    /// one per value and per interval.
    pub fn compact(&mut self) {
        if self.counts.len() < 2 {
            return;
        }
        let is_dense = self.series_bound() * self.intervals <= self.counts.len();
        self.counts = if is_dense { self.sums_by_table() } else { self.sums_by_sorting() };
        self.compacted = self.counts.len();
    }

    /// Adds up the counts in a table that has room for every series and interval.
    fn sums_by_table(&self) -> Vec<Count> {
        let mut sums = vec![Count::default(); self.series_bound() * self.intervals];
        for count in &self.counts {
            let sum = &mut sums[count.series.number() * self.intervals + count.interval as usize];
            *sum = Count { spans: Weight(sum.spans.0 + count.spans.0), ..*count };
        }
        sums.retain(|sum| sum.spans.0 > 0);
        sums
    }

    /// Adds up the counts series by series.
    fn sums_by_sorting(&self) -> Vec<Count> {
        let mut counts = self.counts_by_series();
        // For each interval, the position of the last count that was kept.
        let mut latest = vec![usize::MAX; self.intervals];
        let mut kept = 0;
        for at in 0..counts.len() {
            let count = counts[at];
            let latest = &mut latest[count.interval as usize];
            match counts.get_mut(*latest).filter(|known| known.series == count.series) {
                Some(known) => known.spans = Weight(known.spans.0 + count.spans.0),
                None => {
                    (counts[kept], *latest) = (count, kept);
                    kept += 1;
                }
            }
        }
        counts.truncate(kept);
        counts
    }

    /// Returns the counts ordered by series, with a counting sort.
    pub(crate) fn counts_by_series(&self) -> Vec<Count> {
        let mut next = vec![0; self.series_bound() + 1];
        self.counts.iter().for_each(|count| next[count.series.number() + 1] += 1);
        (1..next.len()).for_each(|series| next[series] += next[series - 1]);
        let mut sorted = vec![Count::default(); self.counts.len()];
        for count in &self.counts {
            let at = &mut next[count.series.number()];
            sorted[*at] = *count;
            *at += 1;
        }
        sorted
    }

    /// Returns the allocated memory of the values and counts in bytes.
    pub fn memory_bytes(&self) -> usize {
        let values = self.values.as_ref().map_or(0, Values::memory_bytes);
        values + self.counts.capacity() * size_of::<Count>()
    }

    /// Returns by how many bytes the memory exceeds its size at all earlier calls. The caller must
    /// reserve these bytes.
    pub fn newly_needed_bytes(&mut self) -> usize {
        let needed = self.memory_bytes().saturating_sub(self.reported_bytes);
        self.reported_bytes += needed;
        needed
    }

    /// Returns how many of the reserved bytes are no longer needed. The caller must release them.
    pub fn newly_freed_bytes(&mut self) -> usize {
        let freed = self.reported_bytes.saturating_sub(self.memory_bytes());
        self.reported_bytes -= freed;
        freed
    }
}

#[cfg(test)]
mod tests;
