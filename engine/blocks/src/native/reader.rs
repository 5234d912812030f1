//! Reads blocks. An open block has its footer and index in memory. Queries then fetch only the
//! columns and row groups that they need, one ranged request per row group. `partial` has the reads
//! for a filter, which asks for a row group several times.

mod heap;
mod nested_of;
mod partial;
mod rest_of;

use std::{
    ops::{Range, RangeInclusive},
    sync::{Arc, OnceLock},
};

use arrow::{
    array::{ArrayRef, Int64Array, StringArray},
    datatypes::{Field, FieldRef, Schema},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use bytes::Bytes;
use object_store::{ObjectStore, ObjectStoreExt};
use parquet::{basic::Type as PhysicalType, bloom_filter::Sbbf};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_catalog::meta::{BlockMeta, INDEX_NAME};
use skein_spans::{
    builder::SpanBuilder,
    gather::OrderedSpans,
    heap::{MOVED_STRING_BYTES_MIN, belongs_in_heap},
    schema::{Column, ColumnPolicy, EventColumn, NestedScope, SpanSchema, link_fields},
};
use skein_store::corruption;

pub use self::partial::{HeldChunks, StoredColumn};
use self::rest_of::with_whole_rest;
pub use super::row_group::Rows;
use super::{
    checksums::Checksums,
    data_file::DataFile,
    footer::Footer,
    index::BlockIndex,
    row_group::FetchedColumns,
    writer::{rows_of, write_block},
};
use crate::{column_cache::ColumnCache, fetched::FetchedRanges};

/// The length of the footer and the magic bytes, at the end of a Parquet file.
pub(super) const TAIL_BYTES: u64 = 8;

/// If the store is slow, columns up to this size are read without asking their bloom filter first.
const SMALL_COLUMN_BYTES: u64 = 64 << 10;

/// A larger dictionary is not fetched without the rest of its column, since this would save little.
const SMALL_DICTIONARY_BYTES: u64 = 16 << 10;

/// The memory for some rows of a chunk of this unpacked size is estimated from their pages.
const LARGE_CHUNK_BYTES: u64 = 4 << 20;

/// The size of a column in a block.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ColumnSize {
    /// The compressed size.
    pub bytes: u64,
    /// The number of rows (or events) that have a value.
    pub rows: u64,
}

impl ColumnSize {
    /// Adds two sizes.
    pub fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, rows: self.rows + other.rows }
    }
}

/// An open block: its footer and index in memory. All queries share it through a cache.
#[derive(Debug)]
pub struct BlockReader {
    meta: Arc<BlockMeta>,
    file: DataFile,
    footer: Footer,
    index: BlockIndex,
    /// The reservation of a block that no cache counts. In a cluster, live spans come from ingesters
    /// as such a block.
    pub(crate) memory: OnceLock<Reservation>,
    /// The result of [`Self::may_lack_starts`], which queries ask for once per row group.
    may_lack_starts: OnceLock<bool>,
    /// The number of bytes that the store sends in the time that a request waits for its answer. 0
    /// for a store that answers at once, and for a block that was opened in memory.
    bytes_per_wait: usize,
    /// The cache for pages of the heap, and the number of this block in it.
    pages: Option<(ColumnCache, u64)>,
}

impl BlockReader {
    /// Opens a block. Cost: two concurrent requests, and some milliseconds to parse a wide footer.
    /// Errors: `Data` if a block with spans is corrupt, otherwise those of the store.
    pub async fn open(store: Arc<dyn ObjectStore>, meta: Arc<BlockMeta>) -> Result<Self> {
        match Self::open_from(store.clone(), &meta, footer_range(&meta)).await {
            Ok((block, _)) => Ok(block),
            Err(error) => Self::empty_or(error, store, meta),
        }
    }

    /// Opens a small block, and keeps its data in memory. Cost and errors: see [`Self::open`].
    pub async fn open_in_memory(store: Arc<dyn ObjectStore>, meta: Arc<BlockMeta>) -> Result<Self> {
        match Self::open_from(store.clone(), &meta, 0..meta.data_bytes).await {
            Ok((block, bytes)) => Ok(Self { file: block.file.holding(bytes), ..block }),
            Err(error) => Self::empty_or(error, store, meta),
        }
    }

    /// Returns `error`, unless it is about damaged objects of an empty block. Such a block only
    /// replaces others through its meta, so no query or job needs its other objects.
    fn empty_or(error: Error, store: Arc<dyn ObjectStore>, meta: Arc<BlockMeta>) -> Result<Self> {
        // Metas of earlier versions have no checksum, so one count alone could be corrupt.
        let is_empty = (meta.total_spans, meta.total_traces, meta.row_groups) == (0, 0, 0);
        if !(is_empty && error.is_damage()) {
            return Err(error.context(opening(&meta)));
        }
        let nothing = OrderedSpans::of(SpanBuilder::default().snapshot(), ColumnPolicy::BLOCK);
        let objects = write_block(&nothing)?;
        let end = objects.data.len() - TAIL_BYTES as usize;
        let footer = Footer::parse(&objects.data[end - objects.footer_bytes..end])?;
        let file = DataFile::new(store, &meta);
        Ok(Self::new(meta, file, footer, BlockIndex::parse(&objects.index)?))
    }

    fn new(meta: Arc<BlockMeta>, file: DataFile, footer: Footer, index: BlockIndex) -> Self {
        let (memory, may_lack_starts) = (OnceLock::new(), OnceLock::new());
        Self { meta, file, footer, index, memory, may_lack_starts, bytes_per_wait: 0, pages: None }
    }

    /// Opens a block from `range` of its data file, which must include the footer.
    /// Also returns the verified bytes of this range.
    async fn open_from(
        store: Arc<dyn ObjectStore>,
        meta: &Arc<BlockMeta>,
        range: Range<u64>,
    ) -> Result<(Self, Bytes)> {
        let file = DataFile::new(store.clone(), meta);
        let (bytes, (index, checksums)) =
            futures::try_join!(file.fetch_unverified(range.clone()), read_index(&*store, meta))?;
        let file = file.with_checksums(checksums);
        let bytes = file.verified(range.clone(), bytes).await?;
        let Range { start, end } = footer_range(meta);
        let footer = bytes.get((start - range.start) as usize..(end - range.start) as usize);
        let footer = Footer::parse(footer.unwrap_or_default());
        let footer = footer.map_err(|error| corruption::named(file.path(), error))?;
        if footer.row_groups().len() != index.row_groups.len() {
            return Err(Error::data("the row groups in the footer do not match the index"));
        }
        Ok((Self::new(meta.clone(), file, footer, index), bytes))
    }

    fn reading(&self) -> String {
        format!("reading {}", self.file.path())
    }

    /// Names the data file in an error of decoding, which only blocks without checksums should have.
    fn undecodable(&self, error: Error) -> Error {
        corruption::named(self.file.path(), error)
    }

    /// Ties `memory` to this reader. It is the reservation for the objects of a block that lies in
    /// memory, and is released when the reader is dropped.
    pub fn holding(self, memory: Reservation) -> Self {
        Self { memory: memory.into(), ..self }
    }

    /// Sets [`bytes_per_wait`](Self::bytes_per_wait), which depends on the store of the block.
    pub fn with_bytes_per_wait(self, bytes_per_wait: usize) -> Self {
        Self { bytes_per_wait, ..self }
    }

    /// Returns the number of bytes that the store sends in the time that a request waits for its
    /// answer. So it is faster to read up to this many unneeded bytes than to send another request.
    /// 0 for a store that answers at once, and for a block that was opened in memory.
    pub fn bytes_per_wait(&self) -> usize {
        self.bytes_per_wait
    }

    /// Returns the meta of the block.
    pub fn meta(&self) -> &Arc<BlockMeta> {
        &self.meta
    }

    /// Returns the columns of the block.
    pub fn schema(&self) -> &SpanSchema {
        self.footer.span_schema()
    }

    /// Returns the index of the block.
    pub fn index(&self) -> &BlockIndex {
        &self.index
    }

    /// Estimates the memory of the footer and the index.
    pub fn memory_bytes(&self) -> usize {
        let checksums = self.file.checksums().map_or(0, Checksums::memory_bytes);
        self.footer.memory_bytes() + self.index.memory_bytes() + checksums
    }

    /// Reads `columns` of row group `group`, and returns them with the number of bytes fetched.
    /// `events` lists the columns to include in the events column. `rows` limits the result to
    /// ranges that ascend and do not overlap; None means all rows. Cost: one ranged request, in
    /// which the store merges ranges that lie close together, and one more for large values. Pages
    /// without wanted rows are not unpacked, and only fetched from a slow store. Trace starts cost
    /// nothing, since the index has them. Errors: `Data`, or those of the store.
    pub async fn read(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> Result<(RecordBatch, u64)> {
        let rows = rows.map_or(Rows::All, Rows::Only);
        self.read_rows(group, columns, events, rows, &HeldChunks::default()).await
    }

    /// Works like [`read`](Self::read), but does not fetch the chunks that are `held`.
    pub async fn read_rows(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Rows<'_>,
        held: &HeldChunks,
    ) -> Result<(RecordBatch, u64)> {
        let (batch, bytes) = self.read_unexpanded(group, (columns, events), rows, held).await?;
        if !self.has_references(group, columns, events) {
            return Ok((batch, bytes));
        }
        let (batch, fetched) = Box::pin(self.expanded(batch)).await?;
        Ok((batch, bytes + fetched))
    }

    /// Works like [`read_rows`](Self::read_rows), but large values stay references to the heap.
    async fn read_unexpanded(
        &self,
        group: usize,
        (columns, events): (&[Column], &[EventColumn]),
        rows: Rows<'_>,
        held: &HeldChunks,
    ) -> Result<(RecordBatch, u64)> {
        let buckets = self.buckets_for_rest(group, columns);
        let stored = self.read_stored(group, (columns, events), buckets, rows, held);
        if !columns.iter().any(is_single_key) {
            return stored.await;
        }
        let rests = Box::pin(self.read_rests_of(group, columns, rows, held));
        let [of_events, of_links] = NestedScope::ALL
            .map(|scope| Box::pin(self.read_nested_of(group, scope, columns, rows, held)));
        let ((mut batch, mut bytes), rests, of_events, of_links) =
            futures::try_join!(Box::pin(stored), rests, of_events, of_links)?;
        for (arrays, fetched) in [rests, of_events, of_links] {
            batch = with_columns(batch, arrays)?;
            bytes += fetched;
        }
        Ok((batch, bytes))
    }

    /// Reads all of `columns` but those of single keys. The rest lacks its omitted rows unless `buckets`
    /// is the result of [`buckets_for_rest`](Self::buckets_for_rest).
    async fn read_stored(
        &self,
        group: usize,
        (columns, events): (&[Column], &[EventColumn]),
        buckets: Option<usize>,
        mut rows: Rows<'_>,
        held: &HeldChunks,
    ) -> Result<(RecordBatch, u64)> {
        let (leaves, presences) =
            (self.leaves_of(&self.in_file(columns), events), self.presences_of(columns));
        let mut stored = self.columns_of(group);
        // The library cannot leave rows out in place.
        if matches!(rows, Rows::InPlace(_)) && !leaves.iter().all(|&it| stored.is_decoded_here(it))
        {
            rows = Rows::All;
        }
        let only = if let Rows::Only(ranges) = rows { Some(ranges) } else { None };
        let looked_at = self.looked_at(group, &presences);
        let mut paged = leaves.clone();
        paged.retain(|&leaf| Some(leaf) != buckets);
        let reading = async {
            // Presence is read from all pages, and its column may be among the leaves too.
            if looked_at.is_empty()
                && let Some(wanted) = rows.bits(self.index.row_groups[group].rows as usize)
            {
                stored.choose_pages((&self.index.pages, group), &paged, &wanted)?;
            }
            let all = [&paged[..], &looked_at, buckets.as_slice()].concat();
            let (stored, bytes) = self.fetch_pages(group, stored, &all, held).await?;
            let presence = |(field, leaf): &(Field, usize)| -> Result<(FieldRef, ArrayRef)> {
                Ok((
                    Arc::new(field.clone()),
                    Arc::new(stored.presence(*leaf, only).map_err(|e| self.undecodable(e))?),
                ))
            };
            let starts = self.starts_of(columns, group, only).map(Ok);
            let further = presences.iter().map(presence).chain(starts).collect::<Result<_>>()?;
            let mut batch = stored.decode(&leaves, rows).map_err(|e| self.undecodable(e))?;
            if let Some(leaf) = buckets {
                let buckets = stored.decode(&[leaf], Rows::All);
                let whole = buckets.and_then(|buckets| with_whole_rest(batch, &buckets, rows));
                batch = whole.map_err(|e| self.undecodable(e))?;
            }
            Ok((with_columns(batch, further)?, bytes))
        };
        reading.await.map_err(|e: Error| e.context(self.reading()))
    }

    /// Returns the leaf columns of `presences` for which the statistics are not enough.
    fn looked_at(&self, group: usize, presences: &[(Field, usize)]) -> Vec<usize> {
        let (chunks, rows) = (self.footer.chunks(group), self.index.row_groups[group].rows);
        let leaves = presences.iter().map(|&(_, leaf)| leaf);
        leaves.filter(|&leaf| chunks[leaf].known_presence(rows as usize).is_none()).collect()
    }

    /// Returns the columns of a row group, none of which is fetched yet.
    fn columns_of(&self, group: usize) -> FetchedColumns<'_, FetchedRanges> {
        let rows = self.index.row_groups[group].rows as usize;
        let (metadata, schema) = (self.footer.parquet(), self.footer.arrow_schema().as_ref());
        let input = FetchedRanges { ranges: Vec::new(), length: self.meta.data_bytes };
        FetchedColumns::new(metadata, schema, self.footer.chunks(group), rows, input)
    }

    /// Returns those of `columns` that must be read from the file.
    fn in_file(&self, columns: &[Column]) -> Vec<Column> {
        let in_index =
            |column: &Column| *column == Column::TraceStart && self.index.traces.has_starts();
        columns.iter().copied().filter(|column| !in_index(column)).collect()
    }

    /// Returns the column of trace starts from the index, if `columns` asks for it and the index
    /// has it.
    fn starts_of(
        &self,
        columns: &[Column],
        group: usize,
        rows: Option<&[Range<usize>]>,
    ) -> Option<(FieldRef, ArrayRef)> {
        if !columns.contains(&Column::TraceStart) || !self.index.traces.has_starts() {
            return None;
        }
        let all = rows_of(&self.index.row_groups[group]);
        let whole = 0..all.len();
        let chosen = rows.unwrap_or(std::slice::from_ref(&whole));
        let mut starts = Vec::with_capacity(chosen.iter().map(ExactSizeIterator::len).sum());
        chosen.iter().for_each(|rows| {
            self.index.traces.add_starts(all.start + rows.start..all.start + rows.end, &mut starts)
        });
        Some((
            Arc::new(self.schema().field(Column::TraceStart, &[])),
            Arc::new(Int64Array::from(starts)),
        ))
    }

    /// Returns the requested columns that only tell whether spans have an attribute, each with the
    /// leaf column of this attribute. Leaves out those that the file has.
    fn presences_of(&self, columns: &[Column]) -> Vec<(Field, usize)> {
        let presence = |&column: &Column| match column {
            Column::Presence(at) if self.footer.leaf(column).is_none() => {
                Some((self.schema().field(column, &[]), self.footer.leaf(Column::Attribute(at))?))
            }
            _ => None,
        };
        columns.iter().filter_map(presence).collect()
    }

    /// Estimates from the footer how much memory [`read`](Self::read) will take: the fetched
    /// columns, the decoded rows, and temporary buffers.
    pub fn read_bytes(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> usize {
        self.unexpanded_bytes(group, columns, events, rows)
            + self.expansion_bytes(group, (columns, events), rows)
    }

    /// Works like [`read_bytes`](Self::read_bytes), without the values that references stand for.
    pub fn unexpanded_bytes(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> usize {
        let all = self.index.row_groups[group].rows.max(1) as usize;
        let chosen = rows.map_or(all, |rows| rows.iter().map(ExactSizeIterator::len).sum());
        let chunks = self.footer.chunks(group);
        let schema = self.footer.parquet().file_metadata().schema_descr();
        let (in_file, presences) = (self.in_file(columns), self.presences_of(columns));
        let mut leaves = self.leaves_of(&in_file, events);
        leaves.extend(self.large_value_leaves(group, columns));
        // Presence is read from all pages.
        let paged = rows.filter(|_| presences.is_empty());
        let stored = |leaf: usize| self.sizes_of_pages(group, leaf, paged)[1];
        let bytes = |leaf: usize| {
            let ([fetched, unpacked], values) =
                (self.sizes_of_pages(group, leaf, paged), chunks[leaf].entries as usize);
            let column = &schema.columns()[leaf];
            let width = match column.physical_type() {
                PhysicalType::BOOLEAN => 1,
                PhysicalType::INT64 | PhysicalType::DOUBLE => 8,
                PhysicalType::FIXED_LEN_BYTE_ARRAY => {
                    usize::try_from(column.type_length()).unwrap_or(0)
                }
                // A dictionary key or an offset.
                _ => 4,
            };
            // Files store a repeated value once, while memory holds it once per row.
            fetched + unpacked.max(values * width) * chosen / all
        };
        let starts = if in_file.len() < columns.len() { chosen * size_of::<i64>() } else { 0 };
        let bits = presences.iter().map(|(_, leaf)| chunks[*leaf].bytes as usize + all / 8);
        // Leaf columns are unpacked one after another, so only the largest counts.
        let unpacked = leaves
            .iter()
            .filter(|_| rows.is_some())
            .chain(presences.iter().map(|(_, leaf)| leaf))
            .map(|&leaf| stored(leaf))
            .max();
        // A bucket is unpacked whole, and its wanted values are copied twice.
        let buckets = self.bucket_pages(group, columns).into_iter().map(|(range, size)| {
            (range.end - range.start + size) as usize + 2 * size as usize * chosen / all
        });
        // A key of events or links is built for all rows, and cut afterwards.
        let offsets = columns.iter().map(|column| match column {
            Column::RestOf(_) => chosen,
            Column::NestedOf(..) => all,
            _ => 0,
        });
        leaves.iter().map(|&leaf| bytes(leaf)).chain(bits).chain(buckets).sum::<usize>()
            + starts
            + offsets.sum::<usize>() * size_of::<i32>()
            + unpacked.unwrap_or(0)
            + self.bytes_for_rest(group, columns, chosen)
    }

    /// Estimates the fetched and the unpacked size of the pages of a chunk that have `rows`. So a read
    /// reserves no memory for the large values of other traces.
    fn sizes_of_pages(
        &self,
        group: usize,
        leaf: usize,
        rows: Option<&[Range<usize>]>,
    ) -> [usize; 2] {
        let chunk = &self.footer.chunks(group)[leaf];
        let chosen = rows
            .filter(|_| {
                chunk.unpacked_bytes >= LARGE_CHUNK_BYTES
                    && self.columns_of(group).is_decoded_here(leaf)
            })
            .and_then(|rows| Rows::Only(rows).bits(self.index.row_groups[group].rows as usize))
            .and_then(|wanted| {
                self.index.pages.choose((group, leaf), chunk, &wanted).ok().flatten()
            });
        let Some(chosen) = chosen else {
            return [chunk.bytes as usize, chunk.unpacked_bytes as usize];
        };
        let bytes: u64 = chosen.bytes.iter().map(|range| range.end - range.start).sum();
        // A slow store may send a small chunk whole.
        let fetched = bytes.max(chunk.bytes.min(self.bytes_per_wait as u64));
        [
            fetched as usize,
            (chunk.unpacked_bytes.saturating_mul(bytes) / chunk.bytes.max(1)) as usize,
        ]
    }

    fn leaves_of(&self, columns: &[Column], events: &[EventColumn]) -> Vec<usize> {
        let mut leaves = Vec::new();
        for &column in columns {
            match column {
                Column::Events => {
                    let parts = self.schema().event_fields(events);
                    leaves.extend(
                        parts
                            .iter()
                            .filter_map(|part| self.footer.leaf_within(column, part.name())),
                    );
                }
                Column::Links | Column::LinkIds => leaves.extend(
                    link_fields(column)
                        .iter()
                        .filter_map(|part| self.footer.leaf_within(Column::Links, part.name())),
                ),
                _ => leaves.extend(self.footer.leaf(column)),
            }
        }
        leaves.sort_unstable();
        leaves.dedup();
        leaves
    }

    /// Returns the size of a column in all row groups, according to the footer. `events` lists the
    /// columns to include in the events column. Bytes of the heap count for the first column that has them.
    pub fn column_size(&self, column: Column, events: &[EventColumn]) -> ColumnSize {
        let leaves = self.leaves_of(&[column], events);
        let groups = self.footer.row_groups();
        let chunks = groups.flat_map(|chunks| leaves.iter().map(|&leaf| &chunks[leaf]));
        let bytes = self.heap_bytes_of_leaves(&leaves);
        chunks.fold(ColumnSize { bytes, rows: 0 }, |sum, chunk| {
            let rows = chunk.entries.saturating_sub(chunk.nulls.unwrap_or_default());
            sum.plus(ColumnSize { bytes: chunk.bytes, rows })
        })
    }

    /// Returns the bytes of a column in row group `group`, without those in the heap.
    pub fn chunk_bytes(&self, group: usize, column: Column, events: &[EventColumn]) -> u64 {
        let chunks = self.footer.chunks(group);
        self.leaves_of(&[column], events).into_iter().map(|leaf| chunks[leaf].bytes).sum()
    }

    /// Returns the bytes that a column of row group `group` has added to the heap, at the heap's average
    /// compression.
    pub fn chunk_heap_bytes(&self, group: usize, column: Column, events: &[EventColumn]) -> u64 {
        self.added_heap_bytes(group, self.leaves_of(&[column], events).into_iter())
    }

    /// Returns the bytes of all columns of row group `group`, with those that it has added to the heap.
    pub fn group_bytes(&self, group: usize) -> u64 {
        let chunks = self.footer.chunks(group);
        let own: u64 = chunks.iter().map(|chunk| chunk.bytes).sum();
        own + self.added_heap_bytes(group, 0..chunks.len())
    }

    fn added_heap_bytes(&self, group: usize, leaves: impl Iterator<Item = usize>) -> u64 {
        let heap = &self.index.heap;
        heap.compressed(leaves.map(|leaf| heap.use_of(group, leaf).added_bytes).sum())
    }

    fn heap_bytes_of_leaves(&self, leaves: &[usize]) -> u64 {
        let heap = &self.index.heap;
        let own = heap.chunks.iter().filter(|((_, leaf), _)| leaves.contains(leaf));
        heap.compressed(own.map(|(_, used)| used.added_bytes).sum())
    }

    /// Returns false if every span certainly has a start. A span without one lies before its trace.
    /// In blocks of earlier versions, its trace starts at 0 instead.
    pub fn may_lack_starts(&self) -> bool {
        *self.may_lack_starts.get_or_init(|| {
            self.index.row_groups.iter().enumerate().any(|(group, rows)| {
                let offsets = self.int_range(group, Column::StartOffset);
                rows.trace_start_min == 0 || offsets.is_none_or(|offsets| *offsets.start() < 0)
            })
        })
    }

    /// Returns the smallest and the largest number in an integer column of row group `group`,
    /// according to its statistics. Returns None if there are no statistics.
    pub fn int_range(&self, group: usize, column: Column) -> Option<RangeInclusive<i64>> {
        self.footer.chunks(group)[self.footer.leaf(column)?].int_range()
    }

    /// Returns whether row group `group` may have the text `text` in an attribute column, and the
    /// number of bytes read. Asks the bloom filter of the column if there is one. If the store is
    /// slow and the column is small, returns true without asking. If there is no filter, a block in
    /// memory asks the dictionary of the column. Other blocks return false only if no row has a
    /// value. Cost: at most one small request. Errors: `Data`, or those of the store.
    pub async fn may_contain(
        &self,
        group: usize,
        column: Column,
        text: &str,
    ) -> Result<(bool, u64)> {
        let Some(leaf) = self.footer.leaf(column) else { return Ok((false, 0)) };
        let chunk = &self.footer.chunks(group)[leaf];
        if chunk.nulls == Some(chunk.entries) {
            return Ok((false, 0));
        }
        // The filter and the dictionary may have the reference of such a text.
        let may_be_in_heap =
            text.len() >= MOVED_STRING_BYTES_MIN || belongs_in_heap(text.as_bytes());
        if may_be_in_heap && self.has_references(group, &[column], &[]) {
            return Ok((true, 0));
        }
        let Some(range) = chunk.bloom_range() else {
            if !self.file.is_in_memory() {
                return Ok((true, 0));
            }
            let Some((fetched, read)) = self.small_dictionary(group, leaf).await? else {
                return Ok((true, 0));
            };
            let may = fetched.dictionary_may_have(leaf, text);
            return Ok((may.map_err(|e| e.context(self.reading()))?, read));
        };
        // In a slow store, reading a small column takes no longer than reading its filter, and one
        // request is saved.
        if self.bytes_per_wait > 0 && chunk.bytes <= SMALL_COLUMN_BYTES {
            return Ok((true, 0));
        }
        let bytes = self.file.small_range(range).await?;
        Ok((Sbbf::from_bytes(&bytes).map_or(true, |filter| filter.check(text)), bytes.len() as u64))
    }

    /// Returns the distinct texts of an attribute column in row group `group`, and the number of
    /// bytes read. Returns None if the column has no small dictionary with all its texts. Also
    /// returns None if the store is slow: then reading the whole column takes no longer. Cost: one
    /// small request. Errors: `Data`, or those of the store.
    pub async fn distinct_texts(
        &self,
        group: usize,
        column: Column,
    ) -> Result<Option<(StringArray, u64)>> {
        let Some(leaf) = self.footer.leaf(column) else { return Ok(None) };
        if self.bytes_per_wait > 0 || self.has_references(group, &[column], &[]) {
            return Ok(None);
        }
        let Some((fetched, read)) = self.small_dictionary(group, leaf).await? else {
            return Ok(None);
        };
        let texts = fetched.dictionary(leaf).map_err(|e| e.context(self.reading()))?;
        Ok(texts.map(|texts| (texts, read)))
    }

    /// Fetches the dictionary page of a column, and returns it with its size. Returns None unless
    /// the column has a small dictionary with all its values. Errors: those of the store.
    async fn small_dictionary(
        &self,
        group: usize,
        leaf: usize,
    ) -> Result<Option<(FetchedColumns<'_, FetchedRanges>, u64)>> {
        let chunk = &self.footer.chunks(group)[leaf];
        let is_small = chunk.dictionary_bytes <= SMALL_DICTIONARY_BYTES;
        let Some(range) = chunk.dictionary_range().filter(|_| chunk.has_only_codes() && is_small)
        else {
            return Ok(None);
        };
        let bytes =
            self.file.small_range(range.clone()).await.map_err(|e| e.context(self.reading()))?;
        let input = FetchedRanges { ranges: vec![(range, bytes)], length: self.meta.data_bytes };
        Ok(Some((self.columns_of(group).with_input(input), chunk.dictionary_bytes)))
    }
}

fn is_single_key(column: &Column) -> bool {
    matches!(column, Column::RestOf(_) | Column::NestedOf(..))
}

fn opening(meta: &BlockMeta) -> String {
    format!("opening block {} of tenant {}", meta.id, meta.tenant)
}

/// Returns the place of the footer in the data file, without the last eight bytes.
fn footer_range(meta: &BlockMeta) -> Range<u64> {
    let end = meta.data_bytes.saturating_sub(TAIL_BYTES);
    end.saturating_sub(meta.footer_bytes.into())..end
}

/// Fetches, verifies and parses the object `index` of a block. Cost: one request.
pub(super) async fn read_index(
    store: &dyn ObjectStore,
    meta: &BlockMeta,
) -> Result<(BlockIndex, Option<Checksums>)> {
    let path = meta.object_path(INDEX_NAME);
    let bytes = store.get(&path).await?.bytes().await?;
    let parse = |bytes: Bytes| BlockIndex::parse_with_checksums(&bytes);
    corruption::checked(store, &path, None, bytes, parse).await
}

/// Returns `batch` with more columns of the same length.
pub fn with_columns(batch: RecordBatch, columns: Vec<(FieldRef, ArrayRef)>) -> Result<RecordBatch> {
    if columns.is_empty() {
        return Ok(batch);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    let (schema, mut arrays, _) = batch.into_parts();
    let (further, further_arrays): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    let fields: Vec<FieldRef> = schema.fields().iter().cloned().chain(further).collect();
    arrays.extend(further_arrays);
    let schema = Schema::new_with_metadata(fields, schema.metadata().clone());
    Ok(RecordBatch::try_new_with_options(Arc::new(schema), arrays, &options)?)
}
