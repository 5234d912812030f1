//! Keeps the rows that SQL scans have found in row groups.
//!
//! Rows are larger than series, and a refreshed page uses them often. So that they cannot keep series
//! out of the cache, they enter only while a quarter of it is free.
//!
//! A late span moves its trace to a merged source, so the row group excludes one more trace. An entry
//! that knows the trace of each row stays valid: a look-up drops the rows of such traces. A row that
//! several traces share stays while its first or its last trace does.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arrow::{
    array::{BooleanArray, BooleanBufferBuilder},
    compute::filter_record_batch,
    datatypes::SchemaRef,
    record_batch::RecordBatch,
};
use skein_base::error::Result;

use super::{Entry, Grid, KeptSeries, Key, PartialCache, QueriedGroup, UNCOMPRESSED_PART};
use crate::packed::PackedBatch;

/// Rows leave this fraction of the cache to other entries.
const RESERVED_PART: u64 = 4;
/// Rows are compressed once this fraction of the cache is in use. That is later than for series, because
/// rows expire soon, and one sample of incident detection can fill a quarter.
const UNCOMPRESSED_ROWS_PART: u64 = 2;

/// The place in the cache for the rows of one scan in one row group.
#[derive(Debug)]
pub struct RowsSlot {
    key: Key,
    /// See [`QueriedGroup::excluded`].
    excluded: Vec<(u32, u32)>,
    excludes_whole_traces: bool,
}

impl RowsSlot {
    /// Returns the place for the rows of `queried`. `shape` must have all else that they depend on (PC-1).
    /// `excludes_whole_traces` must be true only if no excluded row range splits a trace.
    pub fn new(queried: QueriedGroup<'_>, shape: &str, excludes_whole_traces: bool) -> Self {
        let key = Key {
            shape: shape.into(),
            grid: Grid::Rows,
            origin: Some(queried.origin),
            group: queried.group as u32,
            excluded: Box::default(),
        };
        Self { key, excluded: queried.excluded, excludes_whole_traces }
    }

    /// Returns true if one excluded range contains the spans from `start` to before `end`.
    fn excludes(&self, start: u32, end: u32) -> bool {
        let at = self.excluded.partition_point(|range| range.1 < end);
        self.excluded.get(at).is_some_and(|range| range.0 <= start)
    }

    /// Returns true if an entry has all rows that this slot needs, and can tell them from the others.
    fn is_served_by(&self, entry: &EntryTraces) -> bool {
        entry.excluded == self.excluded
            || (self.excludes_whole_traces
                && entry.excluded.iter().all(|&(start, end)| self.excludes(start, end))
                && entry
                    .runs
                    .as_ref()
                    .is_some_and(|it| it.iter().all(|run| self.keeps(run).is_some())))
    }

    /// Returns whether the rows of `run` stay, or None if that depends on traces that it does not name.
    fn keeps(&self, run: &TraceRun) -> Option<bool> {
        let is_read = |span: u32| !self.excludes(span, span + 1);
        if is_read(run.first_span) || is_read(run.last_span) {
            return Some(true);
        }
        self.excludes(run.first_span, run.last_span + 1).then_some(false)
    }

    /// Drops the rows of the traces that are excluded here, but were not when `entry` was stored.
    fn narrow(&self, rows: RecordBatch, entry: &EntryTraces) -> Result<RecordBatch> {
        let Some(runs) = entry.runs.as_ref().filter(|_| entry.excluded != self.excluded) else {
            return Ok(rows);
        };
        let mut kept = BooleanBufferBuilder::new(rows.num_rows());
        for run in runs {
            kept.append_n(run.rows as usize, self.keeps(run) == Some(true));
        }
        Ok(filter_record_batch(&rows, &BooleanArray::new(kept.finish(), None))?)
    }
}

/// Consecutive rows that depend on one trace alone, or that each of several traces would yield.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceRun {
    /// The position in the row group of any span of the first such trace.
    pub first_span: u32,
    /// The position in the row group of any span of the last such trace. At least `first_span`.
    pub last_span: u32,
    /// The number of rows.
    pub rows: u32,
}

impl TraceRun {
    /// Returns a run that depends only on the trace of `span`.
    pub fn of_trace(span: u32, rows: u32) -> Self {
        Self { first_span: span, last_span: span, rows }
    }

    /// Notes that the trace of `span` yields the same rows.
    pub fn share_with(&mut self, span: u32) {
        self.first_span = self.first_span.min(span);
        self.last_span = self.last_span.max(span);
    }
}

/// The traces from which the rows of an entry were computed.
#[derive(Debug, Default)]
pub(super) struct EntryTraces {
    excluded: Vec<(u32, u32)>,
    /// They cover all rows, in order. None if the trace of a row is unknown.
    runs: Option<Box<[TraceRun]>>,
}

impl EntryTraces {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.excluded) + self.runs.as_deref().map_or(0, size_of_val)
    }
}

impl PartialCache {
    /// Returns the rows in `slot`, which have `schema`. Their dictionaries and views may still have the
    /// texts of excluded traces. Errors: `Internal`.
    pub fn rows(&self, slot: &RowsSlot, schema: SchemaRef) -> Result<Option<RecordBatch>> {
        let Some(Entry::Kept(entry, _)) = self.entries.get(&slot.key) else {
            self.entries.count(false);
            return Ok(None);
        };
        let is_hit = slot.is_served_by(&entry.traces);
        self.entries.count(is_hit);
        if !is_hit {
            // It would keep out the rows that the scan reads now.
            self.entries.invalidate(&slot.key);
            return Ok(None);
        }
        entry.used_seconds.store(self.age_seconds(), Relaxed);
        let rows = entry.packed.unpack(&RecordBatch::new_empty(schema))?;
        slot.narrow(rows, &entry.traces).map(Some)
    }

    /// Returns true if rows of about `bytes` are worth packing for `slot`. May evict idle entries.
    pub fn admits_rows(&self, slot: &RowsSlot, bytes: usize) -> bool {
        // The entry says that the rows were too large, or another scan has just stored them.
        if bytes as u64 > self.bytes_max / UNCOMPRESSED_PART || self.entries.contains_key(&slot.key)
        {
            return false;
        }
        self.has_room()
    }

    /// Returns true if rows and samples may enter. May evict idle entries.
    pub fn has_room(&self) -> bool {
        let full_bytes = self.bytes_max - self.bytes_max / RESERVED_PART;
        self.evict_idle_from(full_bytes, self.age_seconds());
        // Without this, the size would lack the latest entries.
        self.entries.run_pending_tasks();
        self.entries.weighted_size() < full_bytes
    }

    /// Stores a copy of `rows` if it is not too large. The copy shares their dictionaries and the texts
    /// of their views, so these must not hold the memory of a query. `runs` must cover all rows.
    /// Without them, the entry serves only scans with the same excluded rows. Errors: `Internal`.
    pub fn put_rows(
        &self,
        slot: RowsSlot,
        rows: &RecordBatch,
        runs: Option<Vec<TraceRun>>,
    ) -> Result<()> {
        let mut packed = PackedBatch::narrowed(rows, &RecordBatch::new_empty(rows.schema()))?;
        // A scan reserves the memory of the rows that it unpacks, so their number needs no limit.
        if self.should_compress(&packed, 0, self.bytes_max / UNCOMPRESSED_ROWS_PART) {
            packed.compress()?;
        }
        let traces = EntryTraces { excluded: slot.excluded, runs: runs.map(Vec::into_boxed_slice) };
        let kept = KeptSeries { packed, traces, used_seconds: self.age_seconds().into() };
        self.insert(slot.key, Entry::Kept(Arc::new(kept), None));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow::{
        array::{
            ArrayRef, BooleanArray, DictionaryArray, Float64Array, Int64Array, StringViewArray,
            TimestampNanosecondArray,
        },
        datatypes::Int32Type,
    };
    use skein_blocks::native::index::RowGroup;
    use skein_spans::BlockId;

    use super::*;
    use crate::cache::{ENTRY_PART, Origin};

    const ROWS: RowGroup = RowGroup {
        first_row: 0,
        rows: 10,
        trace_start_min: 105,
        trace_start_max: 120,
        trace_end_max: 128,
    };

    fn slot(group: usize) -> RowsSlot {
        slot_without(group, &[], true)
    }

    fn slot_without(group: usize, excluded: &[(u32, u32)], are_traces: bool) -> RowsSlot {
        let origin = Origin::Block(BlockId(uuid::Uuid::nil()));
        let queried = QueriedGroup { origin, group, rows: &ROWS, excluded: excluded.to_vec() };
        RowsSlot::new(queried, "scan", are_traces)
    }

    /// Returns numbers that cannot be compressed.
    fn noise(rows: usize) -> RecordBatch {
        let next = |it: &i64| Some((it ^ (it >> 29)).wrapping_mul(6_364_136_223_846_793_005) ^ 1);
        let numbers = Int64Array::from_iter_values(std::iter::successors(Some(7), next).take(rows));
        RecordBatch::try_from_iter([("number", Arc::new(numbers) as ArrayRef)]).unwrap()
    }

    fn of_all_types(rows: usize) -> RecordBatch {
        let texts = ["a", "a text that no view has room for", ""];
        let text = |row: usize| texts.get(row % 4).copied();
        let names: DictionaryArray<Int32Type> = (0..rows).map(text).collect();
        let views: StringViewArray = (0..rows).map(text).collect();
        let truths: BooleanArray = (0..rows).map(|row| text(row).map(str::is_empty)).collect();
        let times = TimestampNanosecondArray::from_iter_values(0..rows as i64).with_timezone("UTC");
        let columns: [(&str, ArrayRef); 6] = [
            ("name", Arc::new(names)),
            ("view", Arc::new(views)),
            ("truth", Arc::new(truths)),
            ("time", Arc::new(times)),
            ("weight", Arc::new(Float64Array::from_value(1.0, rows))),
            ("wait", Arc::new(Int64Array::new_null(rows))),
        ];
        RecordBatch::try_from_iter(columns).unwrap()
    }

    #[test]
    fn rows_come_back_as_they_were_also_if_they_fit_only_compressed() {
        let cache = PartialCache::new(1 << 20);
        for rows in [0, 1, 5, 4_000] {
            let batch = of_all_types(rows);
            assert_eq!(cache.rows(&slot(rows), batch.schema()).unwrap(), None);
            cache.put_rows(slot(rows), &batch, None).unwrap();
            assert_eq!(cache.rows(&slot(rows), batch.schema()).unwrap(), Some(batch));
        }
    }

    #[test]
    fn an_entry_serves_scans_that_exclude_more_whole_traces() {
        let batch_of = |numbers: &[i64]| {
            let column: ArrayRef = Arc::new(Int64Array::from(numbers.to_vec()));
            RecordBatch::try_from_iter([("span", column)]).unwrap()
        };
        // The traces have the spans 0..2, 2..4, 4..7 and 7..10. A row has the number of its span.
        let stored = batch_of(&[0, 1, 5, 7, 9]);
        let runs = [(0, 2), (4, 1), (7, 2)].map(|(span, rows)| TraceRun::of_trace(span, rows));
        let look_up = |has_runs: bool, excluded: &[(u32, u32)], are_traces: bool| {
            let cache = PartialCache::new(1 << 20);
            let runs = has_runs.then(|| runs.to_vec());
            cache.put_rows(slot_without(0, &[(2, 4)], true), &stored, runs).unwrap();
            let slot = slot_without(0, excluded, are_traces);
            let found = cache.rows(&slot, stored.schema()).unwrap();
            assert_eq!(cache.admits_rows(&slot, 40), found.is_none(), "{excluded:?}");
            found
        };
        assert_eq!(look_up(true, &[(2, 4), (4, 7)], true), Some(batch_of(&[0, 1, 7, 9])));
        assert_eq!(look_up(true, &[(0, 4), (7, 10)], true), Some(batch_of(&[5])));
        assert_eq!(look_up(true, &[(4, 7)], true), None, "a trace is no longer excluded");
        assert_eq!(look_up(true, &[(2, 4), (5, 6)], false), None, "a part of a trace");
        assert_eq!(look_up(false, &[(2, 7)], true), None, "the traces of the rows are unknown");
        assert_eq!(look_up(false, &[(2, 4)], true), Some(stored.clone()));
    }

    #[test]
    fn a_shared_row_stays_until_it_is_unknown_whether_a_trace_has_it() {
        // The traces have the spans 0..2, 2..4, 4..7 and 7..10. The first and the third have the row.
        let stored = noise(1);
        let rows_without = |excluded: &[(u32, u32)]| {
            let cache = PartialCache::new(1 << 20);
            let runs = vec![TraceRun { first_span: 1, last_span: 5, rows: 1 }];
            cache.put_rows(slot(0), &stored, Some(runs)).unwrap();
            let found = cache.rows(&slot_without(0, excluded, true), stored.schema()).unwrap();
            found.map(|rows| rows.num_rows())
        };
        assert_eq!(rows_without(&[(0, 4)]), Some(1));
        assert_eq!(rows_without(&[(2, 10)]), Some(1));
        assert_eq!(rows_without(&[(0, 7)]), Some(0));
        assert_eq!(rows_without(&[(0, 2), (4, 7)]), None, "the second trace may have it");
    }

    #[test]
    fn rows_leave_room_for_series() {
        let bytes_max: u64 = 1 << 20;
        let cache = PartialCache::new(bytes_max);
        let batch = noise(4_000);
        for group in 0..100 {
            if cache.admits_rows(&slot(group), 32_000) {
                cache.put_rows(slot(group), &batch, None).unwrap();
            }
        }
        let least = bytes_max / 4 * 3;
        let usage = cache.usage();
        assert!((least..least + bytes_max / ENTRY_PART).contains(&usage.bytes), "{usage:?}");
        assert_eq!(usage.evictions, 0);
    }

    #[test]
    fn rows_that_are_too_large_are_packed_only_once() {
        let cache = PartialCache::new(1 << 20);
        let batch = noise(20_000);
        assert!(!cache.admits_rows(&slot(0), 1 << 19));
        assert!(cache.admits_rows(&slot(0), 160_000));
        cache.put_rows(slot(0), &batch, None).unwrap();
        assert_eq!(cache.rows(&slot(0), batch.schema()).unwrap(), None);
        assert!(!cache.admits_rows(&slot(0), 160_000));
    }
}
