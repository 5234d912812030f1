//! Reads the [heap](skein_spans::heap) of a block: to expand the references in a batch, or to search them.
//!
//! Row groups and columns share pages, and a large trace is read a few spans at a time. So the decompressed
//! pages are cached, and so are the [`Candidates`] that a search has found in them. A search that finds nothing
//! caches no pages: each would take new memory, and evict one that is needed.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use arrow::{
    array::{ArrayRef, AsArray, StringBuilder, UInt8Array},
    buffer::{BooleanBuffer, Buffer},
    datatypes::UInt8Type,
    record_batch::RecordBatch,
};
use bytes::Bytes;
use skein_base::{
    error::{Error, Result},
    substring::{HALVED_MATCH_BYTES_MAX, Substring},
};
use skein_spans::{
    columns::AttributeType,
    heap::{Candidates, Heap, ranges_in},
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

const _: () = assert!((HALVED_MATCH_BYTES_MAX as u64) < PAGE_BYTES);

/// From this many columns on, a search tries their dictionaries first. A column with a match is then read twice,
/// which pays off only if many others are not decoded.
const DICTIONARIES_MIN: usize = 16;

/// A page of the heap. It is decompressed only if its bytes are asked for.
enum Page {
    Cached(Buffer),
    Fetched(Bytes),
}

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
    /// and the number of bytes fetched. Cost: up to three requests, and three more for the dictionaries of many
    /// columns. No value is expanded, and all row groups share the search of a page. Errors: `Data`, or those of the store.
    pub async fn rows_that_may_have(
        &self,
        group: usize,
        (columns, events): (&[Column], &[EventColumn]),
        substring: &Substring,
        held: &HeldChunks,
    ) -> Result<(BooleanBuffer, u64)> {
        let mut columns = self.columns_with_values(group, columns);
        let tried = self.drop_by_dictionaries(group, &mut columns, substring, held).await?;
        let (batch, bytes) =
            self.read_unexpanded(group, (columns.as_slice(), events), Rows::All, held).await?;
        let (rows, searched) = self.search_batch(&batch, substring).await?;
        Ok((rows, tried + bytes + searched))
    }

    /// Removes the attributes whose dictionaries lack `substring` from `columns`, if many have one. With a key per
    /// message, a row group has hundreds of columns, each with few distinct values. Returns the number of bytes
    /// fetched.
    async fn drop_by_dictionaries(
        &self,
        group: usize,
        columns: &mut Vec<Column>,
        substring: &Substring,
        held: &HeldChunks,
    ) -> Result<u64> {
        let leaves: Vec<usize> =
            columns.iter().filter_map(|&column| self.leaf_of_codes(group, column)).collect();
        if leaves.len() < DICTIONARIES_MIN {
            return Ok(0);
        }
        let reading = self.read_dictionaries(group, &leaves, held);
        let (batch, owners, bytes) = reading.await.map_err(|e| e.context(self.reading()))?;
        let (found, searched) = self.search_batch(&batch, substring).await?;
        let kept: BTreeSet<usize> = found.set_indices().map(|entry| owners[entry]).collect();
        columns.retain(|&column| {
            self.leaf_of_codes(group, column).is_none_or(|leaf| kept.contains(&leaf))
        });
        Ok(bytes + searched)
    }

    /// Returns the leaf column of a string attribute if its dictionary has all its values in row group `group`.
    fn leaf_of_codes(&self, group: usize, column: Column) -> Option<usize> {
        let Column::Attribute(at) = column else { return None };
        let is_string = self.schema().attributes[at as usize].column.kind == AttributeType::String;
        let leaf = self.footer.leaf(column)?;
        (is_string && self.footer.chunks(group)[leaf].has_only_codes()).then_some(leaf)
    }

    /// Returns the entries of the dictionaries of `leaves` as the rows of a single attribute, the leaf of each
    /// row, and the number of bytes fetched.
    async fn read_dictionaries(
        &self,
        group: usize,
        leaves: &[usize],
        held: &HeldChunks,
    ) -> Result<(RecordBatch, Vec<usize>, u64)> {
        let (stored, bytes) = self.fetch_pages(group, self.columns_of(group), leaves, held).await?;
        let mut entries = StringBuilder::new();
        let mut owners = Vec::new();
        for &leaf in leaves {
            let missing = || self.undecodable(Error::data("a column lacks its dictionary"));
            let texts = stored.dictionary(leaf).map_err(|e| self.undecodable(e))?;
            for text in &texts.ok_or_else(missing)? {
                entries.append_option(text);
                owners.push(leaf);
            }
        }
        let entries: ArrayRef = Arc::new(entries.finish());
        Ok((RecordBatch::try_from_iter([("span.entries", entries)])?, owners, bytes))
    }

    /// Returns at least the rows of `batch` that have `substring`, and the number of bytes fetched.
    async fn search_batch(
        &self,
        batch: &RecordBatch,
        substring: &Substring,
    ) -> Result<(BooleanBuffer, u64)> {
        let (ranges, searched) = self.ranges_to_search(batch, substring).await?;
        let (heap, fetched) = self.read_heap(&ranges).await?;
        let rows = heap.rows_with(substring, batch, &ranges);
        Ok((rows.map_err(|error| error.context(self.reading()))?, searched + fetched))
    }

    /// Returns `columns` without the attributes that no row has. With a key per message, only the row groups of
    /// long conversations have the last keys, and these may have no column.
    fn columns_with_values(&self, group: usize, columns: &[Column]) -> Vec<Column> {
        let chunks = self.footer.chunks(group);
        let is_filled = |leaf: usize| chunks[leaf].nulls != Some(chunks[leaf].entries);
        let may_have_values = |column: &Column| match column {
            Column::RestOf(hash) => self.index.rest_filter.may_have_hash(group, *hash),
            Column::Attribute(_) => self.footer.leaf(*column).is_none_or(is_filled),
            _ => true,
        };
        columns.iter().copied().filter(may_have_values).collect()
    }

    /// Returns the ranges of the heap that may have bytes of a match in `batch`, and the number of bytes fetched.
    async fn ranges_to_search(
        &self,
        batch: &RecordBatch,
        substring: &Substring,
    ) -> Result<(Vec<Range<u64>>, u64)> {
        let ranges = ranges_in(batch);
        // Without a cache, no other row group would gain from a search of whole pages.
        let Some((cache, block)) = &self.pages else { return Ok((ranges, 0)) };
        let key_of = |number: usize| (*block, number, substring.pattern().to_owned());
        let mut found: Vec<Arc<Candidates>> = Vec::new();
        let mut unsearched = Vec::new();
        for number in pages_of(&self.parts_by_page(&ranges)?) {
            match cache.candidates(&key_of(number)) {
                Some(candidates) => found.push(candidates),
                None => unsearched.push(number),
            }
        }
        // Row groups that are scanned at the same time lack the same pages.
        let search = |number: usize, page: Page| -> Result<()> {
            // A value that matches is expanded, and it may have bytes in any of the pages.
            let may_expand = found.iter().any(|earlier| earlier.has_halves());
            let candidates = cache.candidates_or(key_of(number), || {
                let bytes = self.unpack_page(number, &page)?;
                let offset = number as u64 * PAGE_BYTES;
                let candidates = Candidates::in_page(substring, offset, bytes.as_slice());
                if may_expand || candidates.has_halves() {
                    self.keep_page(number, &page, &bytes);
                }
                Ok(candidates)
            })?;
            found.push(candidates);
            Ok(())
        };
        let fetched = self.visit_pages(unsearched, search).await?;
        let candidates = Candidates::union(substring, &found);
        Ok((candidates.ranges_to_search(substring, batch, &ranges), fetched))
    }

    /// Estimates the memory that [`rows_that_may_have`](Self::rows_that_may_have) takes.
    pub fn search_bytes(&self, group: usize, columns: &[Column], events: &[EventColumn]) -> usize {
        self.unexpanded_bytes(group, columns, events, None)
            + self.heap_use(group, columns, events).used_bytes as usize
    }

    /// Reads `ranges` of the heap, which ascend and do not touch. Also returns the number of bytes fetched.
    async fn read_heap(&self, ranges: &[Range<u64>]) -> Result<(Heap, u64)> {
        let parts = self.parts_by_page(ranges)?;
        let mut found: Vec<(u64, Buffer)> = Vec::with_capacity(parts.len());
        let keep = |number: usize, page: Page| -> Result<()> {
            let first = parts.partition_point(|part| part.0 < number);
            let end = parts.partition_point(|part| part.0 <= number);
            let bytes = self.unpack_page(number, &page)?;
            self.keep_page(number, &page, &bytes);
            found.extend(cut(&bytes, &parts[first..end]));
            Ok(())
        };
        let fetched = self.visit_pages(pages_of(&parts), keep).await?;
        found.sort_unstable_by_key(|part| part.0);
        let mut heap = Heap::default();
        found.into_iter().for_each(|(offset, bytes)| heap.push(offset, bytes));
        Ok((heap, fetched))
    }

    /// Divides ascending `ranges` where pages end. Returns each part with the number of its page. Errors: `Data`.
    fn parts_by_page(&self, ranges: &[Range<u64>]) -> Result<Vec<(usize, Range<u64>)>> {
        if ranges.last().is_some_and(|range| range.end > self.index.heap.bytes) {
            return Err(self.undecodable(Error::data("a large value lies outside the heap")));
        }
        let mut parts = Vec::with_capacity(ranges.len());
        for mut range in ranges.iter().cloned() {
            while !range.is_empty() {
                let page = range.start / PAGE_BYTES;
                let end = range.end.min((page + 1) * PAGE_BYTES);
                parts.push((page as usize, range.start..end));
                range.start = end;
            }
        }
        Ok(parts)
    }

    /// Passes each of the pages `numbers` to `visit`, the cached ones first. Returns the number of bytes fetched.
    async fn visit_pages(
        &self,
        numbers: Vec<usize>,
        mut visit: impl FnMut(usize, Page) -> Result<()> + Send,
    ) -> Result<u64> {
        let mut missing = Vec::new();
        let mut places = Vec::new();
        for number in numbers {
            if let Some(page) = self.cached_page(number) {
                visit(number, Page::Cached(page))?;
            } else {
                missing.push(number);
                places.push(self.index.heap.place_of(number));
            }
        }
        if !places.is_empty() {
            let fetched = self.file.ranges(&places).await.map_err(|e| e.context(self.reading()))?;
            for (number, compressed) in missing.into_iter().zip(fetched) {
                visit(number, Page::Fetched(compressed))?;
            }
        }
        Ok(places.iter().map(|place| place.end - place.start).sum())
    }

    fn cached_page(&self, number: usize) -> Option<Buffer> {
        let (cache, block) = self.pages.as_ref()?;
        let page = cache.page(&page_key(*block, number))?;
        Some(page.as_primitive_opt::<UInt8Type>()?.values().inner().clone())
    }

    /// Returns the bytes of a page. A fetched one is decompressed.
    fn unpack_page(&self, number: usize, page: &Page) -> Result<Buffer> {
        let compressed = match page {
            Page::Cached(bytes) => return Ok(bytes.clone()),
            Page::Fetched(compressed) => compressed,
        };
        let content = self.index.heap.content_of(number);
        let length = (content.end - content.start) as usize;
        let page = decompressed(compressed, length).map_err(|e| self.undecodable(e.into()))?;
        if page.len() != length {
            return Err(self.undecodable(Error::data("a page of the heap is truncated")));
        }
        Ok(Buffer::from(page))
    }

    /// Caches the decompressed `bytes` of a page that was fetched.
    fn keep_page(&self, number: usize, page: &Page, bytes: &Buffer) {
        if let (Page::Fetched(_), Some((cache, block))) = (page, &self.pages) {
            let array = UInt8Array::new(bytes.clone().into(), None);
            cache.insert_page(page_key(*block, number), Arc::new(array));
        }
    }
}

/// A native block caches no columns, so the number of a page can stand in the place of a row group.
fn page_key(block: u64, number: usize) -> ColumnKey {
    (block, number, Column::Rest, Vec::new())
}

/// Returns the numbers of the pages that have the ascending `parts`.
fn pages_of(parts: &[(usize, Range<u64>)]) -> Vec<usize> {
    parts.chunk_by(|one, next| one.0 == next.0).map(|parts| parts[0].0).collect()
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
