//! Reads blocks. An open block has its footer and index in memory. Queries then fetch only the
//! columns and row groups that they need, one ranged request per row group.

use std::{
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, Int64Array, StringArray},
    datatypes::{Field, FieldRef, Schema},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use bytes::Bytes;
use object_store::{ObjectStore, ObjectStoreExt};
use parquet::{
    basic::{Encoding, Type as PhysicalType},
    bloom_filter::Sbbf,
    file::statistics::Statistics,
};

use super::{
    footer::Footer,
    index::BlockIndex,
    row_group::{FetchedColumns, known_presence},
    writer::rows_of,
};
use crate::{
    block::fetched::FetchedRanges,
    catalog::meta::{BlockMeta, DATA_NAME, INDEX_NAME},
    error::{Error, Result},
    memory::Reservation,
    spans::schema::{Column, EventColumn, SpanSchema},
};

/// The length of the footer and the magic bytes, at the end of a Parquet file.
pub(super) const TAIL_BYTES: u64 = 8;

/// If the store is slow, columns up to this size are read without asking their bloom filter first.
const SMALL_COLUMN_BYTES: i64 = 64 << 10;

/// A larger dictionary is not fetched without the rest of its column, since this would save little.
const SMALL_DICTIONARY_BYTES: i64 = 16 << 10;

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
    store: Arc<dyn ObjectStore>,
    footer: Footer,
    index: BlockIndex,
    /// The memory reserved for the objects of the block, if they are in memory for one query. In a
    /// cluster, live spans come from ingesters as such a block. Otherwise this is an empty
    /// reservation.
    _memory: Reservation,
    /// The number of bytes that the store sends in the time that a request waits for its answer. 0
    /// for a store that answers at once.
    bytes_per_wait: usize,
}

impl BlockReader {
    /// Opens a block. Cost: one or two requests, and some milliseconds of parsing for a wide footer.
    /// Errors: `Data` if the objects are damaged, otherwise those of the store.
    pub async fn open(store: Arc<dyn ObjectStore>, meta: Arc<BlockMeta>) -> Result<Self> {
        let doing = || format!("opening block {} of tenant {}", meta.id, meta.tenant);
        let (footer, index) =
            footer_and_index(&*store, &meta).await.map_err(|e| e.context(doing()))?;
        let parse = || -> Result<_> { Ok((Footer::parse(&footer)?, BlockIndex::parse(&index)?)) };
        let (footer, index) = parse().map_err(|e| e.context(doing()))?;
        if footer.metadata.num_row_groups() != index.row_groups.len() {
            return Err(Error::data("footer and index name different row groups").context(doing()));
        }
        let _memory = Reservation::default();
        Ok(Self { meta, store, footer, index, _memory, bytes_per_wait: 0 })
    }

    /// Ties `memory` to this reader. It is the reservation for the objects of a block that lies in
    /// memory, and is released when the reader is dropped.
    pub fn holding(self, memory: Reservation) -> Self {
        Self { _memory: memory, ..self }
    }

    /// Sets [`bytes_per_wait`](Self::bytes_per_wait), which depends on the store of the block.
    pub fn with_bytes_per_wait(self, bytes_per_wait: usize) -> Self {
        Self { bytes_per_wait, ..self }
    }

    /// Returns the number of bytes that the store sends in the time that a request waits for its
    /// answer. So it is faster to read up to this many unneeded bytes than to send another request.
    /// 0 for a store that answers at once.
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
        self.footer.metadata.memory_size()
            + self.index.traces.memory_bytes()
            + self.index.resources.memory_bytes()
            + self.index.scopes.memory_bytes()
    }

    /// Reads `columns` of row group `group`, and returns them with the number of bytes fetched.
    /// `events` lists the columns to include in the events column. `rows` limits the result to
    /// ranges that ascend and do not overlap; None means all rows. Cost: one ranged request, in
    /// which the store merges ranges that lie close together. Trace starts cost nothing, since the
    /// index has them. Errors: `Data`, or those of the store.
    pub async fn read(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> Result<(RecordBatch, u64)> {
        let doing = || format!("reading {}", self.meta.object_path(DATA_NAME));
        let (leaves, presences) =
            (self.leaves_of(&self.in_file(columns), events), self.presences_of(columns));
        let starts = self.starts_of(columns, group, rows);
        let total = self.index.row_groups[group].rows as usize;
        let chunks = self.footer.metadata.row_group(group).columns();
        let looked_at = presences
            .iter()
            .map(|(_, leaf)| leaf)
            .filter(|&&leaf| known_presence(&chunks[leaf], total).is_none());
        let ranges: Vec<Range<u64>> = leaves
            .iter()
            .chain(looked_at)
            .map(|&leaf| {
                let (start, length) = chunks[leaf].byte_range();
                start..start + length
            })
            .collect();
        let fetched = self
            .store
            .get_ranges(&self.meta.object_path(DATA_NAME), &ranges)
            .await
            .map_err(|e| Error::from(e).context(doing()))?;
        let bytes = fetched.iter().map(|bytes| bytes.len() as u64).sum();
        let input = FetchedRanges {
            ranges: ranges.into_iter().zip(fetched).collect(),
            length: self.meta.data_bytes,
        };
        let columns = self.fetched_columns(group, input);
        let decoded = || -> Result<RecordBatch> {
            let batch = columns.decode(&leaves, rows)?;
            let presence = |(field, leaf): &(Field, usize)| -> Result<(FieldRef, ArrayRef)> {
                Ok((Arc::new(field.clone()), Arc::new(columns.presence(*leaf, rows)?)))
            };
            with_columns(
                batch,
                presences.iter().map(presence).chain(starts.map(Ok)).collect::<Result<_>>()?,
            )
        };
        Ok((decoded().map_err(|e| e.context(doing()))?, bytes))
    }

    fn fetched_columns(
        &self,
        group: usize,
        input: FetchedRanges,
    ) -> FetchedColumns<'_, FetchedRanges> {
        let rows = self.index.row_groups[group].rows as usize;
        FetchedColumns::new((&self.footer.metadata, self.footer.arrow_schema()), group, rows, input)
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
    /// leaf column of this attribute.
    fn presences_of(&self, columns: &[Column]) -> Vec<(Field, usize)> {
        let presence = |&column: &Column| match column {
            Column::Presence(at) => {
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
        let all = self.index.row_groups[group].rows.max(1) as usize;
        let chosen = rows.map_or(all, |rows| rows.iter().map(ExactSizeIterator::len).sum());
        let chunks = self.footer.metadata.row_group(group).columns();
        let stored = |leaf: usize| usize::try_from(chunks[leaf].uncompressed_size()).unwrap_or(0);
        let bytes = |leaf: usize| {
            let chunk = &chunks[leaf];
            let [fetched, values] = [chunk.compressed_size(), chunk.num_values()]
                .map(|n| usize::try_from(n).unwrap_or(0));
            let width = match chunk.column_type() {
                PhysicalType::BOOLEAN => 1,
                PhysicalType::INT64 | PhysicalType::DOUBLE => 8,
                PhysicalType::FIXED_LEN_BYTE_ARRAY => {
                    usize::try_from(chunk.column_descr().type_length()).unwrap_or(0)
                }
                // A dictionary key or an offset.
                _ => 4,
            };
            // Files store a repeated value once, while memory holds it once per row.
            fetched + stored(leaf).max(values * width) * chosen / all
        };
        let (in_file, presences) = (self.in_file(columns), self.presences_of(columns));
        let leaves = self.leaves_of(&in_file, events);
        let starts = if in_file.len() < columns.len() { chosen * size_of::<i64>() } else { 0 };
        let bits = presences.iter().map(|(_, leaf)| {
            usize::try_from(chunks[*leaf].compressed_size()).unwrap_or(0) + all / 8
        });
        // Leaf columns are unpacked one after another, so only the largest counts.
        let unpacked = leaves
            .iter()
            .filter(|_| rows.is_some())
            .chain(presences.iter().map(|(_, leaf)| leaf))
            .map(|&leaf| stored(leaf))
            .max();
        leaves.iter().map(|&leaf| bytes(leaf)).chain(bits).sum::<usize>()
            + starts
            + unpacked.unwrap_or(0)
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
                Column::Links => leaves.extend(
                    ["trace_id_high", "trace_id_low", "span_id", "other"]
                        .iter()
                        .filter_map(|part| self.footer.leaf_within(column, part)),
                ),
                Column::Presence(_) => {}
                _ => leaves.extend(self.footer.leaf(column)),
            }
        }
        leaves.sort_unstable();
        leaves.dedup();
        leaves
    }

    /// Returns the size of a column in all row groups, according to the footer. `events` lists the
    /// columns to include in the events column.
    pub fn column_size(&self, column: Column, events: &[EventColumn]) -> ColumnSize {
        let leaves = self.leaves_of(&[column], events);
        let chunks = self
            .footer
            .metadata
            .row_groups()
            .iter()
            .flat_map(|group| leaves.iter().map(|&leaf| group.column(leaf)));
        chunks.fold(ColumnSize::default(), |sum, chunk| {
            let nulls = chunk.statistics().and_then(Statistics::null_count_opt).unwrap_or_default();
            let rows = u64::try_from(chunk.num_values()).unwrap_or_default().saturating_sub(nulls);
            sum.plus(ColumnSize {
                bytes: u64::try_from(chunk.compressed_size()).unwrap_or_default(),
                rows,
            })
        })
    }

    /// Returns the smallest and the largest number in an integer column of row group `group`,
    /// according to its statistics. Returns None if there are no statistics.
    pub fn int_range(&self, group: usize, column: Column) -> Option<RangeInclusive<i64>> {
        let leaf = self.footer.leaf(column)?;
        match self.footer.metadata.row_group(group).columns()[leaf].statistics()? {
            Statistics::Int32(numbers) => {
                Some(i64::from(*numbers.min_opt()?)..=i64::from(*numbers.max_opt()?))
            }
            Statistics::Int64(numbers) => Some(*numbers.min_opt()?..=*numbers.max_opt()?),
            _ => None,
        }
    }

    /// Returns whether row group `group` may have the text `text` in an attribute column, and the
    /// number of bytes read. Asks the bloom filter of the column if there is one. If the store is
    /// slow and the column is small, returns true without asking. If there is no filter, returns
    /// false only if no row has a value. Cost: at most one small request. Errors: those of the
    /// store.
    pub async fn may_contain(
        &self,
        group: usize,
        column: Column,
        text: &str,
    ) -> Result<(bool, u64)> {
        let Some(leaf) = self.footer.leaf(column) else { return Ok((false, 0)) };
        let chunk = &self.footer.metadata.row_group(group).columns()[leaf];
        if let Some(statistics) = chunk.statistics()
            && statistics.null_count_opt().is_some_and(|nulls| nulls == chunk.num_values() as u64)
        {
            return Ok((false, 0));
        }
        let (Some(offset), Some(length)) =
            (chunk.bloom_filter_offset(), chunk.bloom_filter_length())
        else {
            return Ok((true, 0));
        };
        // In a slow store, reading a small column takes no longer than reading its filter, and one
        // request is saved.
        if self.bytes_per_wait > 0 && chunk.compressed_size() <= SMALL_COLUMN_BYTES {
            return Ok((true, 0));
        }
        let range = offset as u64..offset as u64 + length as u64;
        let bytes = self.store.get_range(&self.meta.object_path(DATA_NAME), range).await?;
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
        let chunk = self.footer.metadata.row_group(group).column(leaf);
        let is_code =
            |encoding| matches!(encoding, Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY);
        let has_only_codes =
            chunk.page_encoding_stats_mask().is_some_and(|pages| pages.encodings().all(is_code));
        let (Some(start), end) = (chunk.dictionary_page_offset(), chunk.data_page_offset()) else {
            return Ok(None);
        };
        if self.bytes_per_wait > 0 || !has_only_codes || end - start > SMALL_DICTIONARY_BYTES {
            return Ok(None);
        }
        let doing = || format!("reading {}", self.meta.object_path(DATA_NAME));
        let range = start as u64..end as u64;
        let bytes = self.store.get_range(&self.meta.object_path(DATA_NAME), range.clone()).await;
        let bytes = bytes.map_err(|e| Error::from(e).context(doing()))?;
        let read = bytes.len() as u64;
        let input = FetchedRanges { ranges: vec![(range, bytes)], length: self.meta.data_bytes };
        let texts = self.fetched_columns(group, input).dictionary(leaf);
        Ok(texts.map_err(|e| e.context(doing()))?.map(|texts| (texts, read)))
    }
}

/// Fetches the footer and the index of a block. If the data file has a copy of the index, one
/// request fetches both. Otherwise two requests are sent at the same time.
async fn footer_and_index(store: &dyn ObjectStore, meta: &BlockMeta) -> Result<(Bytes, Bytes)> {
    let end = meta.data_bytes.saturating_sub(TAIL_BYTES);
    let start = end.saturating_sub(u64::from(meta.footer_bytes) + u64::from(meta.index_copy_bytes));
    let data_path = meta.object_path(DATA_NAME);
    let tail = store.get_range(&data_path, start..end);
    if meta.index_copy_bytes == 0 {
        let index = async { store.get(&meta.object_path(INDEX_NAME)).await?.bytes().await };
        return Ok(futures::try_join!(tail, index)?);
    }
    let mut footer = tail.await?;
    let index = footer.split_to(footer.len().min(meta.index_copy_bytes as usize));
    Ok((footer, index))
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
