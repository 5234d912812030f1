//! The rest of ordered spans: the attributes that have no column in their table.
//!
//! Most of them are *demoted*: they have a sparse column in the span set, but too few values for an
//! array of their own. So one key can be read without looking at the others.

use std::{collections::BTreeSet, sync::Arc};

use arrow::array::{ArrayRef, StringArray};
use skein_base::error::Result;

use super::{OrderedSpans, Rows, find_column, note_keys, write_any_value};
use crate::{
    attributes::AttributeChunk,
    columns::{AttributeColumn, SparseColumn},
    otlp::wire::key_values,
    rest_by_key::{RestBuilder, key_hash},
    schema::RestScope,
};

impl OrderedSpans {
    /// Returns the keys of the attributes that have no column.
    pub fn rest_keys(&self, scope: RestScope) -> BTreeSet<Box<str>> {
        let (demoted, columns) = match scope {
            RestScope::Span => (&self.schema.demoted[..], &self.set.attributes[..]),
            RestScope::Event => (&self.schema.event_demoted[..], &self.set.event_attributes[..]),
            RestScope::Link => Default::default(),
        };
        let mut keys: BTreeSet<Box<str>> =
            demoted.iter().map(|&id| Box::from(&*columns[id as usize].0.key)).collect();
        for chunk in &self.set.chunks {
            match scope {
                RestScope::Span => keys.extend(chunk.attributes.rest_keys().iter().cloned()),
                RestScope::Event => {
                    keys.extend(chunk.events.attributes.rest_keys().iter().cloned())
                }
                RestScope::Link => note_keys(&mut keys, &chunk.links.other, 4),
            }
        }
        keys
    }

    /// Returns true if a span may have `key` in the rest.
    pub fn has_rest_key(&self, key: &str) -> bool {
        !self.demoted_with(key_hash(key.as_bytes())).is_empty()
            || self.set.chunks.iter().any(|chunk| chunk.attributes.rest_keys().contains(key))
    }

    /// Returns the demoted columns of the key with this hash, one per type.
    pub(super) fn demoted_with(&self, hash: u64) -> Vec<u32> {
        let all = self.demoted.get_or_init(|| {
            let hashed =
                |&id: &u32| (key_hash(self.set.attributes[id as usize].0.key.as_bytes()), id);
            let mut all: Vec<(u64, u32)> = self.schema.demoted.iter().map(hashed).collect();
            all.sort_unstable();
            all
        });
        let own = all[all.partition_point(|it| it.0 < hash)..].iter();
        own.take_while(|it| it.0 == hash).map(|it| it.1).collect()
    }

    /// Returns the entries in the rest of the events of `rows` whose key has `hash`.
    pub(super) fn event_key(&self, rows: &Rows<'_>, hash: u64) -> Result<ArrayRef> {
        let (pools, is_own) =
            (&self.set.event_attributes, |key: &str| key_hash(key.as_bytes()) == hash);
        let demoted = self.schema.event_demoted.iter().copied();
        let demoted: Vec<u32> = demoted.filter(|&id| is_own(&pools[id as usize].0.key)).collect();
        let (mut builder, mut value) = (RestBuilder::default(), Vec::new());
        for (number, (chunk, starts)) in self.set.chunks.iter().zip(self.event_starts()).enumerate()
        {
            let (spans, attributes) = (&chunk.events.spans, &chunk.events.attributes);
            let spans_of = |events: &[u32]| -> Vec<u32> {
                events.iter().map(|&it| spans[it as usize]).collect()
            };
            let position = |event: u32| (event - starts[spans[event as usize] as usize]) as usize;
            for column in demoted.iter().filter_map(|&id| find_column(&attributes.columns, id)) {
                let (attribute, strings) = &pools[column.id as usize];
                rows.for_each(number, &spans_of(&column.rows), |row, at| {
                    value.clear();
                    write_any_value(&mut value, column, at, strings);
                    builder.add_nested(
                        row,
                        position(column.rows[at]),
                        attribute.key.as_bytes(),
                        &value,
                    );
                });
            }
            let rest = &attributes.rest;
            for key in attributes.rest_keys().iter().filter(|key| is_own(key)) {
                rows.for_each(number, &spans_of(&rest.rows), |row, at| {
                    for pair in key_values(rest.get(at), 1).filter(|it| it.key == key.as_bytes()) {
                        let value = pair.value.unwrap_or_default();
                        builder.add_nested(row, position(rest.rows[at]), pair.key, value);
                    }
                });
            }
        }
        builder.finish(rows.len)
    }

    /// Returns the attributes of the links of `rows` whose key has `hash`. Skips other values unread.
    pub(super) fn link_key(&self, rows: &Rows<'_>, hash: u64) -> Result<ArrayRef> {
        let mut builder = RestBuilder::default();
        for (number, (chunk, starts)) in self.set.chunks.iter().zip(self.link_starts()).enumerate()
        {
            let links = &chunk.links;
            rows.for_each(number, &links.spans, |row, link| {
                let from = link.checked_sub(1).map_or(0, |it| links.other_ends[it] as usize);
                let other = &links.other[from..links.other_ends[link] as usize];
                let position = link - starts[links.spans[link] as usize] as usize;
                for pair in key_values(other, 4).filter(|it| key_hash(it.key) == hash) {
                    builder.add_nested(row, position, pair.key, pair.value.unwrap_or_default());
                }
            });
        }
        builder.finish(rows.len)
    }
}

/// Returns the rest of `rows`, or its entries whose key has the hash `only`. `demoted` ascends. These
/// columns come first in a row, because they have the first value of a repeated key.
pub(super) fn column<'a>(
    rows: &Rows<'_>,
    chunks: impl Iterator<Item = &'a AttributeChunk>,
    demoted: &[u32],
    only: Option<u64>,
    dictionaries: &[(AttributeColumn, Arc<StringArray>)],
) -> Result<ArrayRef> {
    let (mut builder, mut value) = (RestBuilder::default(), Vec::new());
    for (number, chunk) in chunks.enumerate() {
        let add = |column: &SparseColumn| {
            let (attribute, strings) = &dictionaries[column.id as usize];
            rows.for_each(number, &column.rows, |row, at| {
                value.clear();
                write_any_value(&mut value, column, at, strings);
                builder.add(row, attribute.key.as_bytes(), &value);
            });
        };
        if demoted.len() < chunk.columns.len() {
            demoted.iter().filter_map(|&id| find_column(&chunk.columns, id)).for_each(add);
        } else {
            chunk.columns.iter().filter(|it| demoted.binary_search(&it.id).is_ok()).for_each(add);
        }
        let rest = &chunk.rest;
        let Some(hash) = only else {
            rows.for_each(number, &rest.rows, |row, at| builder.add_fields(row, rest.get(at)));
            continue;
        };
        for key in chunk.rest_keys().iter().filter(|key| key_hash(key.as_bytes()) == hash) {
            rows.for_each(number, &rest.rows, |row, at| {
                for pair in key_values(rest.get(at), 1).filter(|pair| pair.key == key.as_bytes()) {
                    builder.add(row, pair.key, pair.value.unwrap_or_default());
                }
            });
        }
    }
    builder.finish(rows.len)
}
