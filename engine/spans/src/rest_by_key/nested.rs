//! The rest of events and the attributes of links, grouped by key.
//!
//! A value is addressed by the row of its span and by the *position* of its event or link in this span.
//! So [`Column::NestedOf`] has one row per span, and fits lists that were read for any rows. Its fields
//! are `KeyValue` messages whose field number is the position plus one.

use arrow::{
    array::{Array, ArrayRef, AsArray, BinaryArray, ListArray},
    record_batch::RecordBatch,
};
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};

use super::{
    BUCKETS_MAX, KEYS_MIN, KeyEntry, LARGE_BYTES_MIN, RestBuilder, RestByKey, column_of, key_hash,
    put_bytes, take_number,
};
use crate::{
    columns::entries_ending_at,
    gather::OrderedSpans,
    heap::{AttributeFields, is_referenced_value},
    otlp::{
        assemble::entries,
        wire::{Fields, KeyValue, write_varint},
    },
    schema::{Column, LARGE_VALUE_BYTES, RestScope},
};

/// Selects events or links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum NestedScope {
    Event,
    Link,
}

impl NestedScope {
    /// Both scopes, in file order.
    pub const ALL: [Self; 2] = [Self::Event, Self::Link];

    /// Returns the column with the lists.
    pub fn list(self) -> Column {
        match self {
            Self::Event => Column::Events,
            Self::Link => Column::Links,
        }
    }

    /// Returns the name of the field of the lists that has the attributes without a column.
    pub fn rest_name(self) -> &'static str {
        match self {
            Self::Event => "attributes_rest",
            Self::Link => "other",
        }
    }

    /// Returns the field number of the attributes in the [rest](Self::rest_in).
    pub fn field_number(self) -> u32 {
        match self {
            Self::Event => 1,
            Self::Link => 4,
        }
    }

    /// Returns the name of [`Column::NestedByKey`].
    pub fn by_key_name(self) -> &'static str {
        match self {
            Self::Event => "event_attributes_by_key",
            Self::Link => "link_attributes_by_key",
        }
    }

    /// Returns the start of the name of a [`Column::NestedOf`].
    pub(crate) fn key_prefix(self) -> &'static str {
        match self {
            Self::Event => "event_attribute#",
            Self::Link => "link_attribute#",
        }
    }

    /// Returns the attributes without a column of each entry. Errors: `Data` if `list` lacks them.
    pub fn rest_in(self, list: &ListArray) -> Result<&BinaryArray> {
        let items = list.values().as_struct_opt();
        let rest = items.and_then(|it| it.column_by_name(self.rest_name())?.as_binary_opt::<i32>());
        rest.ok_or_else(|| Error::data(format!("column {} is missing", self.rest_name())))
    }

    /// Returns true if a block of `spans` should have the copy.
    pub fn is_useful(self, spans: &OrderedSpans) -> bool {
        let keys = spans.rest_keys(match self {
            Self::Event => RestScope::Event,
            Self::Link => RestScope::Link,
        });
        let sizes = spans.set.chunks.iter().flat_map(|chunk| {
            let (rest, links) = (&chunk.events.attributes.rest, &chunk.links);
            let (messages, fields) = match self {
                Self::Event => (entries_ending_at(&rest.ends, &rest.bytes), AttributeFields::All),
                Self::Link => {
                    (entries_ending_at(&links.other_ends, &links.other), AttributeFields::OfLink)
                }
            };
            messages.map(move |message| spans.set.heap.attribute_bytes(message, fields))
        });
        let large = sizes.filter(|&bytes| bytes >= LARGE_VALUE_BYTES);
        keys.len() >= KEYS_MIN || (keys.len() > 1 && large.sum::<usize>() >= LARGE_BYTES_MIN)
    }

    /// Turns [`Column::NestedOf`] arrays into a [rest](Self::rest_in) for `list`, which has the same
    /// spans. Skips the spans whose lists were not read. Errors: `Data`, `Exhausted`.
    pub fn rest_of_keys(self, keys: &[&ArrayRef], list: &ListArray) -> Result<ArrayRef> {
        let corrupt = |e| Error::data("reading attributes of events or links").with_source(e);
        let mut builder = RestBuilder::default();
        for array in keys {
            let messages = array.as_binary_opt::<i32>().filter(|it| it.len() == list.len());
            let messages =
                messages.ok_or_else(|| Error::data("an attribute column does not fit its list"))?;
            for (row, message) in messages.iter().enumerate() {
                let Some(mut fields) = message.map(Fields::new) else { continue };
                while let Some((number, field)) = fields.next_field().map_err(corrupt)? {
                    let pair = field.bytes().and_then(KeyValue::parse).map_err(corrupt)?;
                    if let Some(entry) = entries(list, row).nth(number as usize - 1) {
                        let value = pair.value.unwrap_or_default();
                        builder.add_numbered(entry, self.field_number(), pair.key, value);
                    }
                }
            }
        }
        builder.finish(list.values().len())
    }

    /// Works like [`rest_of_keys`](Self::rest_of_keys) for the keys in `batch`, if it has any.
    pub(crate) fn rest_of_keys_in(
        self,
        batch: &RecordBatch,
        list: &ListArray,
    ) -> Result<Option<ArrayRef>> {
        let all = batch.schema_ref().fields().iter().zip(batch.columns());
        let own = all.filter(|(field, _)| field.name().starts_with(self.key_prefix()));
        let keys: Vec<&ArrayRef> = own.map(|(_, array)| array).collect();
        (!keys.is_empty()).then(|| self.rest_of_keys(&keys, list)).transpose()
    }
}

/// Returns the number of buckets in a row group with `rows` rows. Few spans can have many events.
pub fn bucket_count(rows: usize) -> usize {
    rows.clamp(1, BUCKETS_MAX)
}

/// Returns the bucket of a key in a row group with `rows` rows.
pub fn bucket_of(hash: u64, rows: usize) -> usize {
    (hash % bucket_count(rows) as u64) as usize
}

/// The attributes of the events or links of a row group, grouped by key.
#[derive(Debug)]
pub struct NestedBuckets {
    /// The stored column. Its first rows are the buckets.
    pub column: ArrayRef,
    /// The hashes of the keys that have a large value. Reading such a key takes more than its bucket.
    pub large_keys: Vec<u64>,
}

impl RestByKey<'_> {
    /// Returns the stored form. `self` must be the rest of `list`, so its rows are events or links.
    pub fn nested_buckets(&self, list: &ListArray) -> NestedBuckets {
        let mut buckets = vec![Vec::new(); bucket_count(list.len())];
        let mut large_keys = Vec::new();
        for (key, values) in self.iter() {
            let hash = key_hash(key);
            write_entry(&mut buckets[bucket_of(hash, list.len())], key, values, list);
            let is_large =
                |value: &[u8]| value.len() >= LARGE_VALUE_BYTES || is_referenced_value(value);
            if values.iter().any(|&(_, value)| is_large(value)) {
                large_keys.push(hash);
            }
        }
        NestedBuckets { column: column_of(&buckets, list.len()), large_keys }
    }
}

/// Appends the three byte strings of a key to its bucket: the key, the rows of the spans that have it, and its
/// values. Each of `values` comes with the number of its event or link in `list`.
fn write_entry(bucket: &mut Vec<u8>, key: &[u8], values: &[(u32, &[u8])], list: &ListArray) {
    let first_items = list.value_offsets();
    let mut row_differences = Vec::new();
    let mut stored_values = Vec::new();
    let mut stored = Vec::new();
    let mut previous_row = 0;
    for &(item, value) in values {
        let row = first_items.partition_point(|&first| first as u32 <= item) - 1;
        write_varint(&mut row_differences, (row - previous_row) as u64);
        previous_row = row;
        // A long value is stored as an empty string, which sends the reader to the rest.
        stored.clear();
        if value.len() < LARGE_VALUE_BYTES {
            let position_in_span = item - first_items[row] as u32;
            write_varint(&mut stored, position_in_span.into());
            stored.extend_from_slice(value);
        }
        put_bytes(&mut stored_values, &stored);
    }
    put_bytes(bucket, key);
    put_bytes(bucket, &row_differences);
    put_bytes(bucket, &stored_values);
}

impl<'a> KeyEntry<'a> {
    /// Returns the position and the `AnyValue` message of each value, or None if only the rest has it.
    pub fn nested_values(&self) -> impl Iterator<Item = Option<(usize, &'a [u8])>> + use<'a> {
        self.values().map(|mut value| Some((take_number(&mut value)?, value)))
    }
}

impl RestBuilder {
    /// Adds an attribute of an event or link to a [`Column::NestedOf`].
    #[inline]
    pub fn add_nested(&mut self, row: usize, position: usize, key: &[u8], value: &[u8]) {
        self.add_numbered(row, position as u32 + 1, key, value);
    }
}
