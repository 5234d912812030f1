//! Keeps the rows that SQL scans have found in row groups.
//!
//! Rows are larger than series, and a refreshed page uses them often. So that they cannot keep series
//! out of the cache, they enter only while a quarter of it is free.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use skein_base::error::Result;

use super::{Entry, Grid, KeptSeries, Key, PartialCache, QueriedGroup, UNCOMPRESSED_PART};
use crate::packed::PackedBatch;

/// Rows leave this fraction of the cache to other entries.
const RESERVED_PART: u64 = 4;

/// The place in the cache for the rows of one scan in one row group.
#[derive(Debug)]
pub struct RowsSlot(Key);

impl RowsSlot {
    /// Returns the place for the rows of `queried`. `shape` must have all else that they depend on (PC-1).
    pub fn new(queried: QueriedGroup<'_>, shape: &str) -> Self {
        Self(Key {
            shape: shape.into(),
            grid: Grid::Rows,
            origin: Some(queried.origin),
            group: queried.group as u32,
            excluded: queried.excluded.into(),
        })
    }
}

impl PartialCache {
    /// Returns the rows in `slot`, which have `schema`. Errors: `Internal`.
    pub fn rows(&self, slot: &RowsSlot, schema: SchemaRef) -> Result<Option<RecordBatch>> {
        let Some(Entry::Kept(rows, _)) = self.entries.get(&slot.0) else {
            self.entries.count(false);
            return Ok(None);
        };
        self.entries.count(true);
        rows.used_seconds.store(self.age_seconds(), Relaxed);
        rows.packed.unpack(&RecordBatch::new_empty(schema)).map(Some)
    }

    /// Returns true if rows of about `bytes` are worth packing for `slot`. May evict idle entries.
    pub fn admits_rows(&self, slot: &RowsSlot, bytes: usize) -> bool {
        // The entry says that the rows were too large, or another scan has just stored them.
        if bytes as u64 > self.bytes_max / UNCOMPRESSED_PART || self.entries.contains_key(&slot.0) {
            return false;
        }
        let full_bytes = self.bytes_max - self.bytes_max / RESERVED_PART;
        self.evict_idle_from(full_bytes, self.age_seconds());
        // Without this, the size would lack the latest entries.
        self.entries.run_pending_tasks();
        self.entries.weighted_size() < full_bytes
    }

    /// Stores a copy of `rows` if it is not too large. The copy shares their dictionaries and the texts
    /// of their views, so these must not hold the memory of a query. Errors: `Internal`.
    pub fn put_rows(&self, slot: RowsSlot, rows: &RecordBatch) -> Result<()> {
        let mut packed = PackedBatch::of(rows, &RecordBatch::new_empty(rows.schema()))?;
        // A scan reserves the memory of the rows that it unpacks, so their number needs no limit.
        if self.should_compress(&packed, 0) {
            packed.compress()?;
        }
        let kept = KeptSeries { packed, used_seconds: self.age_seconds().into() };
        self.insert(slot.0, Entry::Kept(Arc::new(kept), None));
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
        let origin = Origin::Block(BlockId(uuid::Uuid::nil()));
        RowsSlot::new(QueriedGroup { origin, group, rows: &ROWS, excluded: Vec::new() }, "scan")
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
            cache.put_rows(slot(rows), &batch).unwrap();
            assert_eq!(cache.rows(&slot(rows), batch.schema()).unwrap(), Some(batch));
        }
    }

    #[test]
    fn rows_leave_room_for_series() {
        let bytes_max: u64 = 1 << 20;
        let cache = PartialCache::new(bytes_max);
        let batch = noise(4_000);
        for group in 0..100 {
            if cache.admits_rows(&slot(group), 32_000) {
                cache.put_rows(slot(group), &batch).unwrap();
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
        cache.put_rows(slot(0), &batch).unwrap();
        assert_eq!(cache.rows(&slot(0), batch.schema()).unwrap(), None);
        assert!(!cache.admits_rows(&slot(0), 160_000));
    }
}
