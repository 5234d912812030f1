//! Reads single attributes of events and links from their [copy](skein_spans::rest_by_key::nested).

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, BinaryArray, BooleanBufferBuilder},
    datatypes::FieldRef,
};
use skein_base::error::{Error, Result};
use skein_spans::{
    otlp::{assemble::entries, wire::key_values},
    rest_by_key::{KeyEntry, RestBuilder, key_hash, nested::bucket_of},
    schema::{Column, EventColumn, NestedScope},
};

use super::{
    BlockReader, HeldChunks, Rows,
    rest_of::{is_among, only_rows},
};

impl BlockReader {
    /// Reads each [`Column::NestedOf`] of `scope` among `columns`. Also returns the number of bytes
    /// fetched. Cost: one request for the buckets of their keys, and one more if these have large values.
    pub(super) async fn read_nested_of(
        &self,
        group: usize,
        scope: NestedScope,
        columns: &[Column],
        rows: Rows<'_>,
        held: &HeldChunks,
    ) -> Result<(Vec<(FieldRef, ArrayRef)>, u64)> {
        let (all, mut bytes) = (self.index.row_groups[group].rows as usize, 0);
        let mut keys =
            Keys(hashes_in(columns, scope).map(|it| (it, RestBuilder::default())).collect());
        let numbers: BTreeSet<usize> =
            hashes_in(columns, scope).map(|it| bucket_of(it, all)).collect();
        let buckets =
            self.read_binary(group, Column::NestedByKey(scope), &numbers, held, &mut bytes).await?;
        let large = keys.add_buckets(&buckets, rows, all).map_err(|e| self.undecodable(e))?;
        if !large.is_empty() {
            let (list, rest) = ([scope.list()], [EventColumn::Rest]);
            let (batch, fetched) =
                self.read_stored(group, (&list, &rest), None, Rows::Only(&large), held).await?;
            bytes += fetched;
            keys.add_lists(scope, batch.columns().first(), &large)
                .map_err(|e| self.undecodable(e))?;
        }
        let mut arrays = Vec::new();
        for (hash, builder) in keys.0 {
            let field = self.schema().field(Column::NestedOf(scope, hash), &[]);
            arrays.push((Arc::new(field), only_rows(builder.finish(all)?, rows)?));
        }
        Ok((arrays, bytes))
    }

    /// Returns the places of the pages with the buckets of single keys among `columns`, each with its
    /// estimated unpacked size.
    pub(super) fn bucket_pages(&self, group: usize, columns: &[Column]) -> Vec<(Range<u64>, u64)> {
        let (all, mut pages) = (self.index.row_groups[group].rows as usize, Vec::new());
        for scope in NestedScope::ALL {
            let numbers: Vec<usize> =
                hashes_in(columns, scope).map(|it| bucket_of(it, all)).collect();
            let copy = Column::NestedByKey(scope);
            if numbers.is_empty() || columns.contains(&copy) {
                continue;
            }
            let Some(leaf) = self.footer.leaf(copy) else { continue };
            let (chunk, mut wanted) =
                (&self.footer.chunks(group)[leaf], BooleanBufferBuilder::new(all));
            wanted.append_n(all, false);
            numbers.into_iter().for_each(|row| wanted.set_bit(row, true));
            // The read itself reports a corrupt list of pages.
            let chosen = self.index.pages.choose((group, leaf), chunk, &wanted.finish());
            for range in chosen.ok().flatten().map_or_else(|| vec![chunk.range()], |it| it.bytes) {
                let unpacked = chunk.unpacked_bytes.saturating_mul(range.end - range.start);
                pages.push((range, unpacked / chunk.bytes.max(1)));
            }
        }
        pages
    }

    /// Returns the leaf columns in which single keys among `columns` may have large values.
    pub(super) fn large_value_leaves(&self, group: usize, columns: &[Column]) -> Vec<usize> {
        let filter = &self.index.rest_filter;
        let large = NestedScope::ALL.into_iter().filter(|&scope| {
            hashes_in(columns, scope).any(|hash| filter.may_have_large(group, scope, hash))
        });
        large.filter_map(|scope| self.footer.leaf_within(scope.list(), scope.rest_name())).collect()
    }
}

fn hashes_in(columns: &[Column], scope: NestedScope) -> impl Iterator<Item = u64> {
    columns.iter().filter_map(move |column| match *column {
        Column::NestedOf(own, hash) if own == scope => Some(hash),
        _ => None,
    })
}

/// The hash and the values of each wanted key.
struct Keys(Vec<(u64, RestBuilder)>);

impl Keys {
    fn find(&self, key: &[u8]) -> Option<usize> {
        let hash = key_hash(key);
        self.0.iter().position(|it| it.0 == hash)
    }

    /// Adds the values of `rows` in a row group of `all` rows. Skips and returns the rows that have a
    /// large value, so that the values of a repeated key keep their order.
    fn add_buckets(
        &mut self,
        buckets: &BinaryArray,
        rows: Rows<'_>,
        all: usize,
    ) -> Result<Vec<Range<usize>>> {
        let (mut own, mut large) = (Vec::new(), BTreeSet::<usize>::new());
        for bucket in buckets.iter().flatten() {
            for entry in KeyEntry::all_of(bucket)? {
                let Some(at) = self.find(entry.key) else { continue };
                let omitted = entry.rows().zip(entry.nested_values()).filter(|it| it.1.is_none());
                large
                    .extend(omitted.map(|it| it.0).filter(|&row| row < all && is_among(row, rows)));
                own.push((at, entry));
            }
        }
        for (at, entry) in own {
            for (row, value) in entry.rows().zip(entry.nested_values()) {
                if let Some((position, value)) = value
                    && is_among(row, rows)
                    && !large.contains(&row)
                {
                    self.0[at].1.add_nested(row, position, entry.key, value);
                }
            }
        }
        Ok(large.into_iter().map(|row| row..row + 1).collect())
    }

    /// Adds the values in `lists`, the events or links of `rows`.
    fn add_lists(
        &mut self,
        scope: NestedScope,
        lists: Option<&ArrayRef>,
        rows: &[Range<usize>],
    ) -> Result<()> {
        let list = lists.and_then(|it| it.as_list_opt::<i32>());
        let list = list.ok_or_else(|| Error::data("the column of events or links is missing"))?;
        let rest = scope.rest_in(list)?;
        for (number, row) in rows.iter().cloned().flatten().enumerate() {
            for (position, entry) in entries(list, number).enumerate() {
                let message = if rest.is_valid(entry) { rest.value(entry) } else { &[] };
                for pair in key_values(message, scope.field_number()) {
                    if let Some(at) = self.find(pair.key) {
                        let value = pair.value.unwrap_or_default();
                        self.0[at].1.add_nested(row, position, pair.key, value);
                    }
                }
            }
        }
        Ok(())
    }
}
