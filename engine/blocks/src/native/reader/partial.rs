//! The reads of a filter, which decides term by term which rows it still needs. If the store is
//! slow, all chunks are fetched at once and held packed, so that asking again costs no request.

use std::ops::Range;

use arrow::buffer::BooleanBuffer;
use bytes::Bytes;
use skein_base::error::{Error, Result};
use skein_spans::schema::{Column, EventColumn, NestedScope};

use super::BlockReader;
use crate::{
    fetched::FetchedRanges,
    native::{decode::ValueTest, row_group::FetchedColumns},
};

/// A column whose values have this average size is fetched by page from a slow store too.
const PAGED_VALUE_BYTES: u64 = 512;

/// Chunks of one block that were fetched for later reads, each with its place in the file.
#[derive(Debug, Clone, Default)]
pub struct HeldChunks(Vec<(Range<u64>, Bytes)>);

impl HeldChunks {
    /// Returns true if no chunk is held.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the chunk that has all of `range`.
    fn find(&self, range: &Range<u64>) -> Option<&(Range<u64>, Bytes)> {
        self.0.iter().find(|(held, _)| held.start <= range.start && range.end <= held.end)
    }
}

/// The fetched pages of one leaf column, which can be tested without decoding them to an array.
pub struct StoredColumn<'a> {
    block: &'a BlockReader,
    columns: FetchedColumns<'a, FetchedRanges>,
    leaf: usize,
    wanted: &'a BooleanBuffer,
    has_references: bool,
    /// The number of bytes that were fetched.
    pub bytes: u64,
}

impl StoredColumn<'_> {
    /// Returns the wanted rows that have a value that passes `test`. Of the events of a span, one
    /// is enough. A column that [has references](BlockReader::has_references) can only be tested for presence.
    /// Errors: those of the test, `Data`, and `Internal` for such a column.
    pub fn test(&self, test: ValueTest) -> Result<BooleanBuffer> {
        if self.has_references && matches!(test, ValueTest::Values { .. }) {
            return Err(Error::internal("references cannot be tested in place of their values"));
        }
        self.columns.test(self.leaf, self.wanted, test).map_err(|e| e.context(self.block.reading()))
    }
}

impl BlockReader {
    /// Returns the size of `columns` in row group `group` after decompression. It is a measure of
    /// the work of reading them. `events` lists the columns to include in the events column.
    pub fn unpacked_bytes(&self, group: usize, columns: &[Column], events: &[EventColumn]) -> u64 {
        let (chunks, mut leaves) = (self.footer.chunks(group), self.leaves_of(columns, events));
        leaves.extend(self.large_value_leaves(group, columns));
        let rebuilt = self.buckets_for_rest(group, columns);
        let omitted = rebuilt.map_or(0, |_| self.index.omitted_rest_bytes_in(group));
        let buckets: u64 = self.bucket_pages(group, columns).iter().map(|it| it.1).sum();
        let large = self.heap_use(group, columns, events).value_bytes;
        let further = buckets.saturating_add(omitted).saturating_add(large);
        leaves.iter().fold(further, |sum, &leaf| sum.saturating_add(chunks[leaf].unpacked_bytes))
    }

    /// Returns the places of the chunks that a read of `columns` needs and `held` lacks.
    pub fn chunks_to_hold(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        held: &HeldChunks,
    ) -> Vec<Range<u64>> {
        let mut leaves = self.leaves_of(&self.in_file(columns), events);
        leaves.extend(self.looked_at(group, &self.presences_of(columns)));
        leaves.extend(self.buckets_for_rest(group, columns));
        leaves.sort_unstable();
        leaves.dedup();
        let chunks = leaves.iter().map(|&leaf| self.footer.chunks(group)[leaf].range());
        let buckets = self.bucket_pages(group, columns).into_iter().map(|it| it.0);
        chunks.chain(buckets).filter(|range| held.find(range).is_none()).collect()
    }

    /// Fetches `chunks`, a result of [`chunks_to_hold`](Self::chunks_to_hold), into `held`. Cost:
    /// one ranged request. Errors: `Data`, or those of the store.
    pub async fn hold_chunks(&self, chunks: Vec<Range<u64>>, held: &mut HeldChunks) -> Result<()> {
        let fetched = self.file.ranges(&chunks).await.map_err(|e| e.context(self.reading()))?;
        // A slice would keep the gaps between merged ranges in memory too.
        let copies = fetched.iter().map(|bytes| Bytes::copy_from_slice(bytes));
        held.0.extend(chunks.into_iter().zip(copies));
        Ok(())
    }

    /// Fetches the pages of a column that have the `wanted` rows, unless they are `held`. For the
    /// events column, `events` must name one part. Returns None if the column cannot be tested
    /// where it lies. Cost: at most one request. Errors: `Data`, or those of the store.
    pub async fn stored_column<'a>(
        &'a self,
        group: usize,
        (column, events): (Column, &[EventColumn]),
        wanted: &'a BooleanBuffer,
        held: &HeldChunks,
    ) -> Result<Option<StoredColumn<'a>>> {
        if column == Column::Rest && self.rest_omits_rows(group) {
            return Ok(None);
        }
        self.stored_leaf(group, (column, events), wanted, held).await
    }

    /// Returns true if the stored rest lacks rows, whose attributes only [`Column::RestByKey`] has.
    pub fn rest_omits_rows(&self, group: usize) -> bool {
        self.buckets_for_rest(group, &[Column::Rest]).is_some()
    }

    /// Works like [`stored_column`](Self::stored_column), but also returns a rest that
    /// [omits rows](Self::rest_omits_rows).
    pub async fn stored_leaf<'a>(
        &'a self,
        group: usize,
        (column, events): (Column, &[EventColumn]),
        wanted: &'a BooleanBuffer,
        held: &HeldChunks,
    ) -> Result<Option<StoredColumn<'a>>> {
        let mut columns = self.columns_of(group);
        let leaf = match self.leaves_of(&[column], events)[..] {
            [leaf] if columns.is_decoded_here(leaf) => leaf,
            _ => return Ok(None),
        };
        let fetching = async {
            columns.choose_pages((&self.index.pages, group), &[leaf], wanted)?;
            self.fetch_pages(group, columns, &[leaf], held).await
        };
        let (columns, bytes) = fetching.await.map_err(|e| e.context(self.reading()))?;
        let has_references = self.has_references(group, &[column], events);
        Ok(Some(StoredColumn { block: self, columns, leaf, wanted, has_references, bytes }))
    }

    /// Gives `columns` the pages of `leaves` that it will read. Also returns the number of bytes
    /// that were fetched. Cost: one ranged request, or none if all are `held`.
    pub(super) async fn fetch_pages<'a>(
        &self,
        group: usize,
        columns: FetchedColumns<'a, FetchedRanges>,
        leaves: &[usize],
        held: &HeldChunks,
    ) -> Result<(FetchedColumns<'a, FetchedRanges>, u64)> {
        // A slow store sends most chunks as soon as single pages, and gaps would split the request.
        let (chunks, [events, links]) =
            (self.footer.chunks(group), NestedScope::ALL.map(Column::NestedByKey));
        let by_key = [Column::RestByKey, events, links].map(|column| self.footer.leaf(column));
        let (whole, paged): (Vec<usize>, Vec<usize>) = leaves.iter().partition(|&&leaf| {
            let chunk = &chunks[leaf];
            let values = chunk.entries.saturating_sub(chunk.nulls.unwrap_or_default());
            let has_large_values = chunk.unpacked_bytes / values.max(1) >= PAGED_VALUE_BYTES;
            chunk.bytes <= self.bytes_per_wait as u64
                && !by_key.contains(&Some(leaf))
                && !has_large_values
        });
        let mut needed = columns.ranges(&paged);
        needed.extend(whole.iter().map(|&leaf| chunks[leaf].range()));
        let (mut ranges, mut lacking) = (Vec::with_capacity(needed.len()), Vec::new());
        for range in needed {
            match held.find(&range) {
                Some(chunk) => ranges.push(chunk.clone()),
                None => lacking.push(range),
            }
        }
        let fetched =
            if lacking.is_empty() { Vec::new() } else { self.file.ranges(&lacking).await? };
        let bytes = fetched.iter().map(|bytes| bytes.len() as u64).sum();
        ranges.extend(lacking.into_iter().zip(fetched));
        Ok((columns.with_input(FetchedRanges { ranges, length: self.meta.data_bytes }), bytes))
    }
}
