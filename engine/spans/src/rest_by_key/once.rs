//! Stores rare attributes only once, as blocks of version 2 do.
//!
//! The buckets have all small values anyway. So the rest column leaves out each row that
//! [`whole_rest`] can rebuild from them byte for byte. For that, each key has a *rank*, which orders
//! the attributes of a row. These buckets also have a dictionary for their repeated values.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, BinaryArray},
    buffer::{BooleanBuffer, NullBuffer, OffsetBuffer},
};
use foldhash::fast::FixedState;
use hashbrown::{HashMap, hash_map::Entry};
use skein_base::error::{Error, Result};

use super::{
    KeyEntry, RestByKey, WITH_DICTIONARY, are_small, bucket_count, bucket_of, column_of, key_hash,
    put_bytes, put_rows, write_attribute,
};
use crate::{
    gather::OrderedSpans,
    otlp::wire::{bytes_field_length, write_varint},
};

/// A smaller block gains too little to give up the version that all releases read.
pub const SPANS_MIN: usize = 16_384;

/// A reader of one trace unpacks all buckets of its row group. If these are larger, the rest column
/// keeps all rows, and the reader unpacks only a page of that.
const BUCKET_BYTES_MAX: usize = 2 << 20;

/// The order in which the rest of a block has the keys that had a column in memory. Other keys follow them.
#[derive(Debug)]
pub struct KeyOrder<'a>(HashMap<&'a [u8], usize, FixedState>);

impl<'a> KeyOrder<'a> {
    /// Returns the order for a block of `spans`.
    pub fn of(spans: &'a OrderedSpans) -> Self {
        let key = |&id: &u32| spans.set.attributes[id as usize].0.key.as_bytes();
        Self(spans.schema.demoted.iter().map(key).zip(0..).collect())
    }
}

/// The rare attributes of a row group as they are stored.
#[derive(Debug)]
pub struct StoredOnce {
    /// The column of buckets.
    pub buckets: ArrayRef,
    /// The rest column, with nulls for the omitted rows.
    pub rest: ArrayRef,
    /// The size of the omitted rows.
    pub omitted_bytes: u64,
}

/// A bucket while it is written.
#[derive(Default)]
struct OpenBucket<'a> {
    /// The values so far. A value gets its position in the dictionary when it occurs again.
    positions: HashMap<&'a [u8], Option<u32>, FixedState>,
    dictionary: Vec<u8>,
    dictionary_values: u32,
    entries: Vec<u8>,
}

impl<'a> OpenBucket<'a> {
    fn write_value(&mut self, out: &mut Vec<u8>, value: &'a [u8]) {
        match self.positions.entry(value) {
            Entry::Vacant(first) => {
                first.insert(None);
                write_varint(out, 2 * value.len() as u64);
                out.extend_from_slice(value);
            }
            Entry::Occupied(repeated) => {
                let position = *repeated.into_mut().get_or_insert_with(|| {
                    put_bytes(&mut self.dictionary, value);
                    self.dictionary_values += 1;
                    self.dictionary_values - 1
                });
                write_varint(out, 2 * u64::from(position) + 1);
            }
        }
    }

    fn finish(self) -> Vec<u8> {
        let mut bytes = WITH_DICTIONARY.to_vec();
        put_bytes(&mut bytes, &self.dictionary);
        bytes.extend_from_slice(&self.entries);
        bytes
    }
}

impl RestByKey<'_> {
    /// Returns the stored form of `rest`, which must be the column that was grouped. Errors: `Internal`.
    pub fn stored_once(&self, rest: &BinaryArray, order: &KeyOrder<'_>) -> Result<StoredOnce> {
        let mut by_rank: Vec<usize> = (0..self.keys.len()).collect();
        by_rank.sort_by_cached_key(|&at| {
            // The values of the keys lie in the order in which the keys first occur.
            let (key, values) = &self.keys[at];
            (order.0.get(*key).copied().unwrap_or(usize::MAX), values.start)
        });
        let buckets = self.ranked_buckets(&by_rank);
        let bucket_bytes: usize = buckets.iter().map(Vec::len).sum();
        let buckets = column_of(&buckets, self.rows);
        let mut stored = StoredOnce { buckets, rest: Arc::new(rest.clone()), omitted_bytes: 0 };
        if bucket_bytes > BUCKET_BYTES_MAX {
            return Ok(stored);
        }
        let kept = self.rows_to_keep(rest, &by_rank);
        let omitted: usize = (!&kept).set_indices().map(|row| rest.value(row).len()).sum();
        // Otherwise a reader of whole spans would unpack more than before.
        if omitted >= bucket_bytes {
            let (offsets, bytes, _) = rest.clone().into_parts();
            stored.rest = Arc::new(BinaryArray::try_new(offsets, bytes, Some(kept.into()))?);
            stored.omitted_bytes = omitted as u64;
        }
        Ok(stored)
    }

    /// `by_rank` has the positions of all keys.
    fn ranked_buckets(&self, by_rank: &[usize]) -> Vec<Vec<u8>> {
        let mut ranks = vec![0_u64; by_rank.len()];
        by_rank.iter().zip(0..).for_each(|(&at, rank)| ranks[at] = rank);
        let (mut buckets, mut scratch) = (Vec::<OpenBucket<'_>>::new(), Vec::new());
        buckets.resize_with(bucket_count(self.rows), OpenBucket::default);
        for ((key, values), rank) in self.iter().zip(ranks) {
            let bucket = &mut buckets[bucket_of(key_hash(key), self.rows)];
            put_bytes(&mut bucket.entries, key);
            put_rows(&mut bucket.entries, values, &mut scratch);
            scratch.clear();
            if are_small(values) {
                values.iter().for_each(|&(_, value)| bucket.write_value(&mut scratch, value));
            }
            put_bytes(&mut bucket.entries, &scratch);
            write_varint(&mut bucket.entries, rank);
        }
        buckets.into_iter().map(OpenBucket::finish).collect()
    }

    /// Returns the rows that [`whole_rest`] would not rebuild exactly: those with a large value, with
    /// another order of keys, or with an unusual encoding.
    fn rows_to_keep(&self, rest: &BinaryArray, by_rank: &[usize]) -> BooleanBuffer {
        // The part of each row that is not rebuilt yet. None if the row has turned out to differ.
        let mut left: Vec<Option<&[u8]>> = rest.iter().map(|it| it.or(Some(&[]))).collect();
        let mut scratch = Vec::new();
        for (key, range) in by_rank.iter().map(|&at| &self.keys[at]) {
            let values = &self.values[range.clone()];
            let has_values = are_small(values);
            for &(row, value) in values {
                let left = &mut left[row as usize];
                *left = left.filter(|_| has_values).and_then(|left| {
                    scratch.clear();
                    write_attribute(&mut scratch, 1, key, value);
                    left.strip_prefix(&scratch[..])
                });
            }
        }
        BooleanBuffer::collect_bool(left.len(), |row| !left[row].is_some_and(<[u8]>::is_empty))
    }
}

/// Returns the rest column `stored` with its omitted rows. `rows` has the row of the row group for each
/// of its entries that is wanted, and the position of this entry. Cost: a nanosecond or two per value of
/// the buckets up to the last wanted row, and some more per wanted one. Errors: `Data`, `Exhausted`.
pub fn whole_rest(
    stored: &BinaryArray,
    buckets: &BinaryArray,
    rows: impl Iterator<Item = (usize, usize)>,
) -> Result<BinaryArray> {
    let corrupt = || Error::data("the buckets of rare attributes do not match their row group");
    let mut places: Vec<Option<u32>> = Vec::new();
    let mut offsets = vec![0; stored.len() + 1];
    for (row, place) in rows.filter(|&(_, place)| place < stored.len() && stored.is_null(place)) {
        if row >= buckets.len() {
            return Err(corrupt());
        }
        places.resize(places.len().max(row + 1), None);
        places[row] = Some(place as u32);
    }
    // The rows of a key ascend, so those after the last wanted one need not be read.
    let end_row = if stored.len() < buckets.len() { places.len() } else { usize::MAX };
    let is_before_end = |row: &usize| *row < end_row;
    let place_of = |row: usize| match places.get(row) {
        Some(&place) => Ok(place),
        None if row < buckets.len() => Ok(None),
        None => Err(corrupt()),
    };
    let mut entries = Vec::new();
    for bucket in buckets.iter().map_while(|bucket| bucket) {
        let is_wanted = |it: &KeyEntry<'_>| {
            it.rows().take_while(is_before_end).any(|row| !matches!(place_of(row), Ok(None)))
        };
        entries.extend(KeyEntry::all_of(bucket)?.into_iter().filter(is_wanted));
    }
    entries.sort_unstable_by_key(|entry| entry.rank);

    // Each offset is first the size of the row before it.
    let stored_rows = || stored.iter().enumerate().filter_map(|(place, it)| Some((place, it?)));
    stored_rows().for_each(|(place, message)| offsets[place + 1] = message.len());
    for entry in &entries {
        let (key_bytes, mut values) = (bytes_field_length(entry.key.len()), entry.values());
        for row in entry.rows().take_while(is_before_end) {
            let value = values.next().ok_or_else(corrupt)?;
            if let Some(place) = place_of(row)? {
                let value_bytes = bytes_field_length(value.len());
                offsets[place as usize + 1] += bytes_field_length(key_bytes + value_bytes);
            }
        }
    }
    let valid = BooleanBuffer::collect_bool(stored.len(), |place| offsets[place + 1] > 0);
    let mut end = 0_usize;
    offsets.iter_mut().for_each(|offset| (*offset, end) = (end, end + *offset));
    if i32::try_from(end).is_err() {
        return Err(Error::exhausted("the rare attributes of a row group exceed 2 GiB"));
    }

    // Now each offset is the start of the row before it, and moves to the end of that row.
    let (mut bytes, mut scratch) = (vec![0_u8; end], Vec::new());
    let mut append = |place: usize, fields: &[u8]| {
        bytes[offsets[place + 1]..][..fields.len()].copy_from_slice(fields);
        offsets[place + 1] += fields.len();
    };
    stored_rows().for_each(|(place, message)| append(place, message));
    for entry in &entries {
        for (row, value) in entry.rows().take_while(is_before_end).zip(entry.values()) {
            if let Some(place) = place_of(row)? {
                scratch.clear();
                write_attribute(&mut scratch, 1, entry.key, value);
                append(place as usize, &scratch);
            }
        }
    }
    let offsets = OffsetBuffer::new(offsets.into_iter().map(|it| it as i32).collect());
    Ok(BinaryArray::try_new(offsets, bytes.into(), Some(NullBuffer::new(valid)))?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow::array::AsArray;

    use super::*;

    fn row(attributes: &[(&str, &[u8])]) -> Vec<u8> {
        let mut row = Vec::new();
        attributes.iter().for_each(|it| write_attribute(&mut row, 1, it.0.as_bytes(), it.1));
        row
    }

    fn stored(rest: &BinaryArray) -> StoredOnce {
        RestByKey::of(rest).stored_once(rest, &KeyOrder(HashMap::default())).unwrap()
    }

    fn rebuilt(stored: &StoredOnce, buckets: &BinaryArray) -> Result<BinaryArray> {
        whole_rest(stored.rest.as_binary(), buckets, (0..stored.rest.len()).zip(0..))
    }

    #[test]
    fn only_rows_that_the_buckets_rebuild_exactly_are_omitted() {
        let rows: [(Vec<u8>, bool); 9] = [
            (row(&[("b", b"1"), ("a", b"1"), ("", b"")]), false),
            (row(&[("b", b"1"), ("b", b"2"), ("a", b"1")]), false),
            (Vec::new(), false),
            (row(&[("a", b"1"), ("b", b"1")]), true),
            (row(&[("b", b"1"), ("a", b"1"), ("b", b"2")]), true),
            (row(&[("a", b"1"), ("large", &[7; 600])]), true),
            // No value; the value before the key; an unknown field.
            (b"\x0a\x03\x0a\x01a".to_vec(), true),
            (b"\x0a\x06\x12\x011\x0a\x01a".to_vec(), true),
            (b"\x0a\x08\x0a\x01a\x12\x011\x18\x01".to_vec(), true),
        ];
        let column = |copies: usize| -> BinaryArray {
            let rows = rows.iter().cycle().take(copies * rows.len());
            rows.map(|it| (!it.0.is_empty()).then_some(&it.0)).collect()
        };
        assert_eq!(stored(&column(1)).omitted_bytes, 0, "the buckets are larger than the gain");
        let rest = column(50);
        let stored = stored(&rest);
        for (at, (_, is_kept)) in rows.iter().enumerate() {
            assert_eq!(stored.rest.is_valid(at), *is_kept, "row {at}");
        }
        assert_eq!(stored.omitted_bytes as usize, 50 * (rows[0].0.len() + rows[1].0.len()));
        assert_eq!(rebuilt(&stored, stored.buckets.as_binary()).unwrap(), rest);
    }

    #[test]
    fn the_rest_keeps_all_rows_beside_large_buckets() {
        let value = |number: usize| format!("{number:0500}");
        let rows = (0..=BUCKET_BYTES_MAX / 500).map(|it| row(&[("a", value(it).as_bytes())]));
        let rest = BinaryArray::from_iter_values(rows);
        let stored = stored(&rest);
        assert_eq!((stored.rest.as_binary(), stored.omitted_bytes), (&rest, 0));
    }

    #[test]
    fn a_corrupt_bucket_causes_no_panic() {
        let rest = BinaryArray::from_iter_values([b"1", b"1", b"2"].map(|it| row(&[("a", it)])));
        let stored = stored(&rest);
        let bucket = stored.buckets.as_binary::<i32>().value(0);
        let mut errors = 0_usize;
        for bit in 0..8 * bucket.len() {
            let mut corrupt = bucket.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            let buckets = column_of(&[corrupt], rest.len());
            errors += usize::from(rebuilt(&stored, buckets.as_binary()).is_err());
        }
        assert!(errors > bucket.len(), "{errors} errors");
    }
}
