//! Reads the [heap](skein_spans::heap) of a block: to expand the references in a batch, or to search them.
//!
//! Row groups and columns share pages, and a large trace is read a few spans at a time. So the decompressed
//! pages are cached.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{AsArray, UInt8Array},
    buffer::{BooleanBuffer, Buffer},
    datatypes::UInt8Type,
    record_batch::RecordBatch,
};
use skein_base::{
    error::{Error, Result},
    substring::Substring,
};
use skein_spans::{
    heap::{Heap, ranges_in},
    schema::{Column, EventColumn},
};

use super::{BlockReader, HeldChunks, Rows};
use crate::{
    column_cache::{ColumnCache, ColumnKey},
    native::{
        heap::{HeapUse, PAGE_BYTES},
        pages::decompressed,
    },
};

impl BlockReader {
    /// Lets the block keep pages of its heap in `cache`.
    pub fn keeping_pages(self, cache: &ColumnCache) -> Self {
        Self { pages: Some((cache.clone(), ColumnCache::next_number())), ..self }
    }

    /// Returns true if `columns` of row group `group` may have references. Their stored values cannot be
    /// tested. `events` lists the columns to include in the events column.
    pub fn has_references(&self, group: usize, columns: &[Column], events: &[EventColumn]) -> bool {
        self.heap_use(group, columns, events).value_bytes > 0
    }

    pub(super) fn heap_use(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
    ) -> HeapUse {
        if self.index.heap.is_empty() {
            return HeapUse::default();
        }
        let mut leaves = self.leaves_of(columns, events);
        leaves.extend(self.large_value_leaves(group, columns));
        let filter = &self.index.rest_filter;
        let is_of_rest = |column: &Column| matches!(*column, Column::RestOf(hash) if filter.may_have_reference(group, hash));
        if columns.iter().any(is_of_rest) {
            leaves.extend(self.footer.leaf(Column::Rest));
        }
        leaves.sort_unstable();
        leaves.dedup();
        leaves.into_iter().map(|leaf| self.index.heap.use_of(group, leaf)).sum()
    }

    /// Estimates the memory for expanding the references of a read: the values, and their part of the heap.
    pub(super) fn expansion_bytes(
        &self,
        group: usize,
        (columns, events): (&[Column], &[EventColumn]),
        rows: Option<&[Range<usize>]>,
    ) -> usize {
        let HeapUse { mut value_bytes, used_bytes, .. } = self.heap_use(group, columns, events);
        if let Some(rows) = rows.filter(|_| value_bytes > 0) {
            value_bytes = value_bytes.min(self.large_bytes_in(group, rows, value_bytes));
        }
        (value_bytes + used_bytes.min(value_bytes)) as usize
    }

    /// Estimates the size of the large values of `rows`, if those of all rows have `value_bytes`.
    fn large_bytes_in(&self, group: usize, rows: &[Range<usize>], value_bytes: u64) -> u64 {
        let group = &self.index.row_groups[group];
        let first_row = group.first_row as usize;
        let mut traces = self.index.traces.cursor();
        let mut bytes = 0;
        for rows in rows {
            let mut left = first_row + rows.start..first_row + rows.end;
            while !left.is_empty() {
                let Some((_, trace)) = traces.trace_at(left.start) else { return value_bytes };
                let chosen = (trace.end.min(left.end) - left.start) as u64;
                let average = value_bytes * chosen / u64::from(group.rows);
                bytes += self.index.large_values.bytes_of_some(&trace, chosen, average);
                left.start = trace.end;
            }
        }
        bytes
    }

    /// Returns `batch` with whole values in place of its references, and the number of bytes fetched. Cost:
    /// one request, unless all pages are cached.
    pub(super) async fn expanded(&self, batch: RecordBatch) -> Result<(RecordBatch, u64)> {
        let (heap, fetched) = self.read_heap(&ranges_in(&batch)).await?;
        let whole = heap.expand_batch(batch).map_err(|error| error.context(self.reading()))?;
        Ok((whole, fetched))
    }

    /// Reads `columns` of a row group with references in place of their large values, and the part of the heap
    /// that these need. Cost: two requests. Errors: `Data`, or those of the store.
    pub async fn read_with_heap(
        &self,
        group: usize,
        columns: &[Column],
    ) -> Result<(RecordBatch, Heap)> {
        let held = HeldChunks::default();
        let (batch, _) = self.read_unexpanded(group, (columns, &[]), Rows::All, &held).await?;
        let (heap, _) = self.read_heap(&ranges_in(&batch)).await?;
        Ok((batch, heap))
    }

    /// Returns at least the rows in which an attribute or the status message among `columns` has `substring`,
    /// and the number of bytes fetched. Cost: two requests; no value is expanded, and each byte of the heap is
    /// searched at most once. Errors: `Data`, or those of the store.
    pub async fn rows_that_may_have(
        &self,
        group: usize,
        (columns, events): (&[Column], &[EventColumn]),
        substring: &Substring,
        held: &HeldChunks,
    ) -> Result<(BooleanBuffer, u64)> {
        let (batch, bytes) =
            self.read_unexpanded(group, (columns, events), Rows::All, held).await?;
        let ranges = ranges_in(&batch);
        let (heap, fetched) = self.read_heap(&ranges).await?;
        let rows = heap.rows_with(substring, &batch, &ranges);
        Ok((rows.map_err(|error| error.context(self.reading()))?, bytes + fetched))
    }

    /// Estimates the memory that [`rows_that_may_have`](Self::rows_that_may_have) takes.
    pub fn search_bytes(&self, group: usize, columns: &[Column], events: &[EventColumn]) -> usize {
        self.unexpanded_bytes(group, columns, events, None)
            + self.heap_use(group, columns, events).used_bytes as usize
    }

    /// Reads `ranges` of the heap, which ascend and do not touch. Also returns the number of bytes fetched.
    async fn read_heap(&self, ranges: &[Range<u64>]) -> Result<(Heap, u64)> {
        let index = &self.index.heap;
        if ranges.last().is_some_and(|range| range.end > index.bytes) {
            return Err(self.undecodable(Error::data("a large value lies outside the heap")));
        }
        let parts = parts_by_page(ranges);
        let mut found: Vec<(u64, Buffer)> = Vec::with_capacity(parts.len());
        let mut missing = Vec::new();
        for parts in parts.chunk_by(|one, next| one.0 == next.0) {
            match self.cached_page(parts[0].0) {
                Some(page) => found.extend(cut(&page, parts)),
                None => missing.push(parts),
            }
        }
        let places: Vec<Range<u64>> = missing.iter().map(|it| index.place_of(it[0].0)).collect();
        if !places.is_empty() {
            let fetched = self.file.ranges(&places).await.map_err(|e| e.context(self.reading()))?;
            for (parts, compressed) in missing.into_iter().zip(fetched) {
                found.extend(cut(&self.unpack_page(parts[0].0, &compressed)?, parts));
            }
        }
        found.sort_unstable_by_key(|part| part.0);
        let mut heap = Heap::default();
        found.into_iter().for_each(|(offset, bytes)| heap.push(offset, bytes));
        Ok((heap, places.iter().map(|place| place.end - place.start).sum()))
    }

    fn cached_page(&self, number: usize) -> Option<Buffer> {
        let (cache, block) = self.pages.as_ref()?;
        let page = cache.get(&page_key(*block, number))?;
        Some(page.as_primitive_opt::<UInt8Type>()?.values().inner().clone())
    }

    /// Decompresses a page, and caches it.
    fn unpack_page(&self, number: usize, compressed: &[u8]) -> Result<Buffer> {
        let content = self.index.heap.content_of(number);
        let length = (content.end - content.start) as usize;
        let page = decompressed(compressed, length).map_err(|e| self.undecodable(e.into()))?;
        if page.len() != length {
            return Err(self.undecodable(Error::data("a page of the heap is truncated")));
        }
        let page = Buffer::from(page);
        if let Some((cache, block)) = &self.pages {
            cache.insert(
                page_key(*block, number),
                Arc::new(UInt8Array::new(page.clone().into(), None)),
            );
        }
        Ok(page)
    }
}

/// A native block caches no columns, so the number of a page can stand in the place of a row group.
fn page_key(block: u64, number: usize) -> ColumnKey {
    (block, number, Column::Rest, Vec::new())
}

/// Divides `ranges` where pages end. Returns each part with the number of its page.
fn parts_by_page(ranges: &[Range<u64>]) -> Vec<(usize, Range<u64>)> {
    let mut parts = Vec::with_capacity(ranges.len());
    for mut range in ranges.iter().cloned() {
        while !range.is_empty() {
            let page = range.start / PAGE_BYTES;
            let end = range.end.min((page + 1) * PAGE_BYTES);
            parts.push((page as usize, range.start..end));
            range.start = end;
        }
    }
    parts
}

/// Returns `parts` of a page, each with its offset. Less than the whole page is copied, so that a read holds
/// only the bytes that it needs.
fn cut(page: &Buffer, parts: &[(usize, Range<u64>)]) -> Vec<(u64, Buffer)> {
    let bytes_of = |(_, range): &(usize, Range<u64>)| {
        let start = (range.start % PAGE_BYTES) as usize;
        let bytes = &page.as_slice()[start..][..(range.end - range.start) as usize];
        let is_whole = bytes.len() == page.len();
        (range.start, if is_whole { page.clone() } else { Buffer::from_vec(bytes.to_vec()) })
    };
    parts.iter().map(bytes_of).collect()
}
