//! The rest of a row group, grouped by key.
//!
//! The rest has the rare attributes span by span, which suits readers of whole spans. A condition on
//! one key would have to decode all other keys. So a block with many rare keys also stores them by
//! key, in *buckets* that can be read alone. With [`once`], this copy
//! replaces most of the rest. See "Columns" in `engine/FORMAT.md`.

pub mod nested;
pub mod once;

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, BinaryArray, BinaryBuilder, BooleanBufferBuilder},
    buffer::{NullBuffer, OffsetBuffer},
};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use skein_base::error::{Error, Result};
use twox_hash::XxHash64;

use crate::{
    gather::OrderedSpans,
    heap::AttributeFields,
    otlp::wire::{bytes_field_length, key_values, read_varint, write_bytes_field, write_varint},
    schema::{LARGE_VALUE_BYTES, RestScope},
};

/// A block gets the copy if its rest has this many keys, or large values beside other keys.
const KEYS_MIN: usize = 64;
const LARGE_BYTES_MIN: usize = 256 << 10;

/// These two are a part of the block format.
const ROWS_PER_BUCKET: usize = 4096;
const BUCKETS_MAX: usize = 32;

/// The start of a bucket with a dictionary and ranks. No other bucket has a key without rows.
const WITH_DICTIONARY: [u8; 2] = [0, 0];

/// Returns the hash of a key. It is stored, and must never change.
pub fn key_hash(key: &[u8]) -> u64 {
    XxHash64::oneshot(0, key)
}

/// Returns the number of buckets in a row group with `rows` rows. They are its first rows.
pub fn bucket_count(rows: usize) -> usize {
    (rows / ROWS_PER_BUCKET).clamp(1, BUCKETS_MAX)
}

/// Returns the bucket of a key in a row group with `rows` rows.
pub fn bucket_of(hash: u64, rows: usize) -> usize {
    (hash % bucket_count(rows) as u64) as usize
}

/// Returns true if a block of `spans` should have the copy.
pub fn is_useful(spans: &OrderedSpans) -> bool {
    let size = |(_, rest): (u32, &[u8])| spans.set.heap.attribute_bytes(rest, AttributeFields::All);
    let sizes = || spans.rests().map(size).filter(|&it| it >= LARGE_VALUE_BYTES);
    spans.schema.demoted.len() >= KEYS_MIN
        || sizes().sum::<usize>() >= LARGE_BYTES_MIN
        || spans.rest_keys(RestScope::Span).len() >= KEYS_MIN
}

/// The values of one key in a row group.
#[derive(Debug, Clone)]
pub struct KeyEntry<'a> {
    /// The key.
    pub key: &'a [u8],
    rows: &'a [u8],
    values: &'a [u8],
    /// That of its bucket.
    dictionary: Option<Arc<[&'a [u8]]>>,
    /// 0 in a bucket without a dictionary.
    rank: usize,
}

impl<'a> KeyEntry<'a> {
    /// Returns the entries of a bucket. Errors: `Data`.
    pub fn all_of(mut bucket: &'a [u8]) -> Result<Vec<Self>> {
        let truncated = || Error::data("a bucket of rare attributes is truncated");
        let (mut entries, mut dictionary) = (Vec::new(), None::<Arc<[&[u8]]>>);
        if let Some(after) = bucket.strip_prefix(&WITH_DICTIONARY) {
            bucket = after;
            let mut values = take_bytes(&mut bucket).ok_or_else(truncated)?;
            dictionary = Some(std::iter::from_fn(|| take_bytes(&mut values)).collect());
        }
        while !bucket.is_empty() {
            let mut next = || take_bytes(&mut bucket).ok_or_else(truncated);
            let (key, rows, values) = (next()?, next()?, next()?);
            let rank = if dictionary.is_some() { take_number(&mut bucket) } else { Some(0) };
            let rank = rank.ok_or_else(truncated)?;
            entries.push(Self { key, rows, values, dictionary: dictionary.clone(), rank });
        }
        Ok(entries)
    }

    /// Returns the row of each value, ascending.
    pub fn rows(&self) -> impl Iterator<Item = usize> + use<'a> {
        let (mut left, mut row) = (self.rows, 0_usize);
        std::iter::from_fn(move || {
            row = row.checked_add(take_distance(&mut left)?)?;
            Some(row)
        })
    }

    /// Returns false if the values are too large to be stored twice. Then only the rest has them.
    pub fn has_values(&self) -> bool {
        !self.values.is_empty()
    }

    /// Returns the `AnyValue` messages.
    pub fn values(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (mut left, dictionary) = (self.values, self.dictionary.clone());
        std::iter::from_fn(move || {
            let Some(dictionary) = &dictionary else { return take_bytes(&mut left) };
            let code = take_number(&mut left)?;
            if code % 2 == 1 {
                dictionary.get(code / 2).copied()
            } else {
                left.split_off(..code / 2)
            }
        })
    }
}

#[inline]
fn take_number(bytes: &mut &[u8]) -> Option<usize> {
    let (number, used) = read_varint(bytes).ok()?;
    *bytes = &bytes[used..];
    usize::try_from(number).ok()
}

/// Works like [`take_number`]. The rows of a rare key lie in clusters, so a branch on whether their distance
/// takes one byte or two would often be mispredicted.
#[inline]
fn take_distance(bytes: &mut &[u8]) -> Option<usize> {
    let Some(&[low, high]) = bytes.first_chunk::<2>().filter(|it| (it[0] & it[1]) < 0x80) else {
        return take_number(bytes);
    };
    let has_high = usize::from(low >> 7);
    *bytes = &bytes[1 + has_high..];
    Some(usize::from(low & 0x7f) | ((usize::from(high) * has_high) << 7))
}

fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_number(bytes)?;
    bytes.split_off(..length)
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends the rows of the `values` of a key.
fn put_rows(out: &mut Vec<u8>, values: &[(u32, &[u8])], scratch: &mut Vec<u8>) {
    let mut last = 0;
    scratch.clear();
    for &(row, _) in values {
        write_varint(scratch, (row - std::mem::replace(&mut last, row)).into());
    }
    put_bytes(out, scratch);
}

/// Returns true if a bucket gets the `values` of a key, and not only their rows.
fn are_small(values: &[(u32, &[u8])]) -> bool {
    values.iter().map(|(_, value)| value.len()).sum::<usize>() < values.len() * LARGE_VALUE_BYTES
}

/// Appends a `KeyValue` message as field `number`.
#[inline]
fn write_attribute(out: &mut Vec<u8>, number: u32, key: &[u8], value: &[u8]) {
    write_varint(out, u64::from(number) << 3 | 2);
    write_varint(out, (bytes_field_length(key.len()) + bytes_field_length(value.len())) as u64);
    write_bytes_field(out, 1, key);
    write_bytes_field(out, 2, value);
}

/// A rest column in memory, grouped by key.
#[derive(Debug)]
pub struct RestByKey<'a> {
    rows: usize,
    /// Each key with the range of its `values`.
    keys: Vec<(&'a [u8], Range<usize>)>,
    values: Vec<(u32, &'a [u8])>,
}

impl<'a> RestByKey<'a> {
    /// Groups the attributes of `rest`. Cost: a hash look-up per value.
    pub fn of(rest: &'a BinaryArray) -> Self {
        Self::of_field(rest, 1)
    }

    /// Works like [`of`](Self::of) for the attributes with the field number `field`.
    pub fn of_field(rest: &'a BinaryArray, field: u32) -> Self {
        let mut numbers: HashMap<&[u8], u32, FixedState> = HashMap::default();
        let (mut keys, mut found) = (Vec::new(), Vec::new());
        for (message, row) in rest.iter().zip(0..) {
            for pair in key_values(message.unwrap_or_default(), field) {
                let number = *numbers.entry(pair.key).or_insert_with(|| {
                    keys.push((pair.key, 0..0));
                    keys.len() as u32 - 1
                });
                keys[number as usize].1.end += 1;
                found.push((number, row, pair.value.unwrap_or_default()));
            }
        }
        let mut next = 0;
        for (_, range) in &mut keys {
            next += std::mem::replace(range, next..next).end;
        }
        let mut values = vec![Default::default(); found.len()];
        for (number, row, value) in found {
            let range = &mut keys[number as usize].1;
            values[range.end] = (row, value);
            range.end += 1;
        }
        keys.sort_unstable_by_key(|(key, _)| *key);
        Self { rows: rest.len(), keys, values }
    }

    /// Returns the keys in ascending order, each with its rows and `AnyValue` messages.
    pub fn iter(&self) -> impl Iterator<Item = (&'a [u8], &[(u32, &'a [u8])])> {
        self.keys.iter().map(|(key, range)| (*key, &self.values[range.clone()]))
    }

    /// Returns the stored form.
    pub fn column(&self) -> ArrayRef {
        let (mut buckets, mut scratch) = (vec![Vec::new(); bucket_count(self.rows)], Vec::new());
        for (key, values) in self.iter() {
            let bucket = &mut buckets[bucket_of(key_hash(key), self.rows)];
            put_bytes(bucket, key);
            put_rows(bucket, values, &mut scratch);
            scratch.clear();
            if are_small(values) {
                values.iter().for_each(|(_, value)| put_bytes(&mut scratch, value));
            }
            put_bytes(bucket, &scratch);
        }
        column_of(&buckets, self.rows)
    }
}

fn column_of(buckets: &[Vec<u8>], rows: usize) -> ArrayRef {
    let mut column = BinaryBuilder::new();
    buckets.iter().for_each(|bucket| column.append_value(bucket));
    column.append_nulls(rows - buckets.len());
    Arc::new(column.finish())
}

/// Builds a rest column from attributes in any order of rows. Those of one row keep their order.
#[derive(Debug, Default)]
pub struct RestBuilder {
    bytes: Vec<u8>,
    /// The row and the length of each piece of `bytes`.
    pieces: Vec<(u32, u32)>,
}

impl RestBuilder {
    /// Adds an attribute. `value` is an `AnyValue` message.
    #[inline]
    pub fn add(&mut self, row: usize, key: &[u8], value: &[u8]) {
        self.add_numbered(row, 1, key, value);
    }

    #[inline]
    fn add_numbered(&mut self, row: usize, number: u32, key: &[u8], value: &[u8]) {
        let (before, out) = (self.bytes.len(), &mut self.bytes);
        write_attribute(out, number, key, value);
        self.pieces.push((row as u32, (out.len() - before) as u32));
    }

    /// Adds attributes that have the form of the rest.
    #[inline]
    pub fn add_fields(&mut self, row: usize, fields: &[u8]) {
        self.bytes.extend_from_slice(fields);
        self.pieces.push((row as u32, fields.len() as u32));
    }

    /// Returns a column with `rows` rows. Errors: `Data` for a row beyond these, `Exhausted`.
    pub fn finish(self, rows: usize) -> Result<ArrayRef> {
        if i32::try_from(self.bytes.len()).is_err() {
            return Err(Error::exhausted("the rare attributes of a row group exceed 2 GiB"));
        }
        let mut valid = BooleanBufferBuilder::new(rows);
        valid.append_n(rows, false);
        for &(row, length) in &self.pieces {
            if row as usize >= rows {
                return Err(Error::data("a rare attribute lies outside its row group"));
            }
            if length > 0 {
                valid.set_bit(row as usize, true);
            }
        }
        let (offsets, bytes) = if self.pieces.is_sorted_by_key(|piece| piece.0) {
            self.into_ordered(rows)
        } else {
            self.reordered(rows)
        };
        let offsets = OffsetBuffer::new(offsets.into());
        let nulls = NullBuffer::new(valid.finish());
        Ok(Arc::new(BinaryArray::try_new(offsets, bytes.into(), Some(nulls))?))
    }

    /// Returns the offsets and the bytes of pieces whose rows ascend, as those of a single key do. Few rows have
    /// such a key, so the offsets are filled run by run.
    fn into_ordered(mut self, rows: usize) -> (Vec<i32>, Vec<u8>) {
        let mut offsets = Vec::with_capacity(rows + 1);
        let mut end = 0_i32;
        for &(row, length) in &self.pieces {
            offsets.resize(row as usize + 1, end);
            end += length as i32;
        }
        offsets.resize(rows + 1, end);
        self.bytes.shrink_to_fit();
        (offsets, self.bytes)
    }

    /// Returns the offsets and the bytes of pieces in any order.
    fn reordered(&self, rows: usize) -> (Vec<i32>, Vec<u8>) {
        let mut offsets = vec![0_i32; rows + 1];
        for &(row, length) in &self.pieces {
            offsets[row as usize] += length as i32;
        }
        (1..=rows).for_each(|row| offsets[row] += offsets[row - 1]);
        let mut bytes = vec![0_u8; self.bytes.len()];
        let mut left = &self.bytes[..];
        // Each offset moves from the end of its row to the start.
        for &(row, length) in self.pieces.iter().rev() {
            let piece;
            (left, piece) = left.split_at(left.len() - length as usize);
            offsets[row as usize] -= length as i32;
            bytes[offsets[row as usize] as usize..][..piece.len()].copy_from_slice(piece);
        }
        (offsets, bytes)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arrow::array::AsArray;

    use super::*;

    fn built(pieces: &[(usize, &str)], rows: usize) -> Result<ArrayRef> {
        let mut builder = RestBuilder::default();
        pieces.iter().for_each(|(row, fields)| builder.add_fields(*row, fields.as_bytes()));
        builder.finish(rows)
    }

    #[test]
    fn the_rows_of_a_key_come_back_at_any_distance() {
        let rows = [0_u32, 0, 127, 255, 256, 16_639, 33_023, 33_024, 33_224, 3_000_000, 3_000_001];
        let mut bucket = Vec::new();
        put_bytes(&mut bucket, b"key");
        put_rows(&mut bucket, &rows.map(|row| (row, &b""[..])), &mut Vec::new());
        put_bytes(&mut bucket, b"");
        let found: Vec<usize> = KeyEntry::all_of(&bucket).unwrap()[0].rows().collect();
        assert_eq!(found, rows.map(|row| row as usize));
    }

    #[test]
    fn a_rest_has_the_pieces_of_each_row_in_whatever_order_the_rows_came() {
        let expected = BinaryArray::from_iter([None, Some("abc"), None, None, Some("d"), None]);
        let ascending = [(1, "a"), (1, "bc"), (2, ""), (4, "d")];
        let mixed = [(1, "a"), (4, "d"), (2, ""), (1, "bc")];
        for pieces in [ascending, mixed] {
            assert_eq!(built(&pieces, 6).unwrap().as_binary::<i32>(), &expected);
            assert!(built(&pieces, 4).is_err());
        }
        assert_eq!(built(&[], 3).unwrap().null_count(), 3);
    }
}
