//! Reads the [buckets of rare attributes](skein_spans::rest_by_key): for single keys, and for the rows
//! that the rest column omits.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    sync::Arc,
};

use arrow::{
    array::{Array, ArrayRef, BinaryArray, UInt32Array},
    compute::take,
    datatypes::FieldRef,
    record_batch::RecordBatch,
};
use skein_base::error::{Error, Result};
use skein_spans::{
    otlp::wire::key_values,
    read::binary_opt,
    rest_by_key::{KeyEntry, RestBuilder, bucket_of, key_hash, once::whole_rest},
    schema::{Column, REST_BY_KEY_NAME, REST_NAME},
};

use super::{BlockReader, HeldChunks, Rows};

impl BlockReader {
    /// Reads each [`Column::RestOf`] among `columns`. Also returns the number of bytes fetched. Cost:
    /// one request for the buckets of their keys, and one more for each key with large values.
    pub(super) async fn read_rests_of(
        &self,
        group: usize,
        columns: &[Column],
        rows: Rows<'_>,
        held: &HeldChunks,
    ) -> Result<(Vec<(FieldRef, ArrayRef)>, u64)> {
        let (all, mut bytes) = (self.index.row_groups[group].rows as usize, 0);
        let hash_of =
            |column: &Column| if let Column::RestOf(hash) = *column { Some(hash) } else { None };
        let hashes: Vec<u64> = columns.iter().filter_map(hash_of).collect();
        let present =
            hashes.iter().filter(|&&hash| self.index.rest_filter.may_have_hash(group, hash));
        let numbers: BTreeSet<usize> = present.map(|&hash| bucket_of(hash, all)).collect();
        let buckets =
            self.read_binary(group, Column::RestByKey, &numbers, held, &mut bytes).await?;
        let mut entries: HashMap<u64, Vec<KeyEntry<'_>>> =
            hashes.iter().map(|&hash| (hash, Vec::new())).collect();
        for bucket in buckets.iter().flatten() {
            for entry in KeyEntry::all_of(bucket).map_err(|error| self.undecodable(error))? {
                if let Some(own) = entries.get_mut(&key_hash(entry.key)) {
                    own.push(entry);
                }
            }
        }
        let places = Places::of(rows, all);
        let mut arrays = Vec::new();
        for hash in hashes {
            let mut builder = RestBuilder::default();
            let mut add = |row: usize, key: &[u8], value: &[u8]| {
                if let Some(place) = places.of_row(row) {
                    builder.add(place, key, value);
                }
            };
            for entry in entries.get(&hash).into_iter().flatten() {
                if entry.has_values() {
                    for (row, value) in entry.rows().zip(entry.values()) {
                        add(row, entry.key, value);
                    }
                    continue;
                }
                let wanted: BTreeSet<usize> =
                    entry.rows().filter(|&row| row < all && is_among(row, rows)).collect();
                let rest = self.read_binary(group, Column::Rest, &wanted, held, &mut bytes).await?;
                for (&row, message) in wanted.iter().zip(&rest) {
                    for pair in
                        key_values(message.unwrap_or_default(), 1).filter(|it| it.key == entry.key)
                    {
                        add(row, pair.key, pair.value.unwrap_or_default());
                    }
                }
            }
            let array = builder.finish(places.count)?;
            arrays.push((Arc::new(self.schema().field(Column::RestOf(hash), &[])), array));
        }
        Ok((arrays, bytes))
    }

    /// Returns the leaf column of the buckets, if `columns` has the rest and this omits rows.
    pub(super) fn buckets_for_rest(&self, group: usize, columns: &[Column]) -> Option<usize> {
        let omits = self.index.omitted_rest_bytes_in(group) > 0 && columns.contains(&Column::Rest);
        omits.then(|| self.footer.leaf(Column::RestByKey)).flatten()
    }

    /// Estimates the memory for rebuilding the rest of `chosen` rows, if `columns` has it.
    pub(super) fn bytes_for_rest(&self, group: usize, columns: &[Column], chosen: usize) -> usize {
        let Some(leaf) = self.buckets_for_rest(group, columns) else { return 0 };
        let (chunk, all) = (&self.footer.chunks(group)[leaf], self.index.row_groups[group].rows);
        let rebuilt = self.index.omitted_rest_bytes_in(group).saturating_mul(chosen as u64);
        // The buckets are unpacked, and then copied to an array.
        (chunk.bytes + 2 * chunk.unpacked_bytes + rebuilt / u64::from(all.max(1))) as usize
    }

    /// Reads `rows` of a binary column as it is stored, and adds the fetched bytes to `bytes`.
    pub(super) async fn read_binary(
        &self,
        group: usize,
        column: Column,
        rows: &BTreeSet<usize>,
        held: &HeldChunks,
        bytes: &mut u64,
    ) -> Result<BinaryArray> {
        if rows.is_empty() {
            return Ok(BinaryArray::new_null(0));
        }
        let ranges: Vec<_> = rows.iter().map(|&row| row..row + 1).collect();
        let (batch, fetched) =
            self.read_stored(group, (&[column], &[]), None, Rows::Only(&ranges), held).await?;
        *bytes += fetched;
        let field = self.schema().field(column, &[]);
        let missing = || Error::data(format!("column {} is missing", field.name()));
        binary_opt(&batch, field.name())?.cloned().ok_or_else(missing)
    }
}

/// The places that the rows of a row group have in an array of the chosen rows.
struct Places<'a> {
    /// None if each row keeps its place.
    ranges: Option<&'a [Range<usize>]>,
    /// The place of the first row of each range.
    starts: Vec<usize>,
    /// The length of the array.
    count: usize,
    /// The rows of the row group.
    all: usize,
}

impl<'a> Places<'a> {
    fn of(rows: Rows<'a>, all: usize) -> Self {
        let Rows::Only(ranges) = rows else {
            return Self { ranges: None, starts: Vec::new(), count: all, all };
        };
        let mut starts = Vec::with_capacity(ranges.len());
        let mut count = 0;
        for range in ranges {
            starts.push(count);
            count += range.len();
        }
        Self { ranges: Some(ranges), starts, count, all }
    }

    /// Returns None for a row that is not chosen. A damaged row beyond the row group gets a place
    /// beyond the array, which the builder refuses.
    fn of_row(&self, row: usize) -> Option<usize> {
        let Some(ranges) = self.ranges.filter(|_| row < self.all) else { return Some(row) };
        let at = ranges.partition_point(|range| range.end <= row);
        let offset = row.checked_sub(ranges.get(at)?.start)?;
        Some(self.starts[at] + offset)
    }
}

/// Adds the omitted rows to the rest in `batch`, which has `rows`. `buckets` has all rows. Errors: `Data`,
/// `Exhausted`.
pub(super) fn with_whole_rest(
    batch: RecordBatch,
    buckets: &RecordBatch,
    rows: Rows<'_>,
) -> Result<RecordBatch> {
    let missing = || Error::data("a column of rare attributes is missing");
    let stored = binary_opt(&batch, REST_NAME)?.ok_or_else(missing)?;
    let buckets = binary_opt(buckets, REST_BY_KEY_NAME)?.ok_or_else(missing)?;
    let whole = match rows {
        Rows::All => whole_rest(stored, buckets, (0..stored.len()).zip(0..)),
        Rows::Only(ranges) => {
            whole_rest(stored, buckets, ranges.iter().cloned().flatten().zip(0..))
        }
        Rows::InPlace(wanted) => {
            whole_rest(stored, buckets, wanted.set_indices().map(|it| (it, it)))
        }
    }?;
    let (schema, mut arrays, _) = batch.into_parts();
    arrays[schema.index_of(REST_NAME)?] = Arc::new(whole);
    Ok(RecordBatch::try_new(schema, arrays)?)
}

/// Returns the `rows` of a column that has all rows of its row group.
pub(super) fn only_rows(array: ArrayRef, rows: Rows<'_>) -> Result<ArrayRef> {
    let Rows::Only(ranges) = rows else { return Ok(array) };
    let chosen = ranges.iter().cloned().flatten().map(|row| row as u32);
    Ok(take(&array, &UInt32Array::from_iter_values(chosen), None)?)
}

pub(super) fn is_among(row: usize, rows: Rows<'_>) -> bool {
    let ranges = match rows {
        Rows::All => return true,
        Rows::InPlace(wanted) => return row < wanted.len() && wanted.value(row),
        Rows::Only(ranges) => ranges,
    };
    ranges.get(ranges.partition_point(|it| it.end <= row)).is_some_and(|it| it.start <= row)
}
