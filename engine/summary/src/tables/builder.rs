//! Writes the tables of an index segment, from frames and from the chunks of other segments.
//!
//! Chunks add up, so one can be written whenever memory is short. The order of the input affects only
//! the size of the tables.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arrow::buffer::BooleanBuffer;
use hashbrown::HashSet;
use skein_base::error::Result;
use skein_catalog::{
    BlockMeta,
    manifest::Tables,
    ranges::Ranges,
    segment::{Section, SegmentWriter},
};
use skein_eval::Frame;
use skein_spans::value::Value;

use super::{
    accumulator::Accumulator,
    chunk::{Chunk, Exemplar, Label, Row, StoredChunk, compressed},
    directory::{DroppedDimension, Member, TableChunk, TableDirectory},
    extraction::Extraction,
    layout::{COUNTS_TABLE, DimensionSet, FINE_TABLES, SERVICE, TABLES, is_base},
    ranges_of, second_of,
};

/// A chunk is written when it has this many rows.
const CHUNK_ROWS: usize = 1 << 19;
/// A chunk costs a request and an entry in the directory. This counts as so many rows.
const ROWS_PER_CHUNK: usize = 100;
/// A key with its exemplars takes about the space of so many rows.
const ROWS_PER_KEY: usize = 4;
/// The fraction of a table's allowance of rows that may go to sparse chunks. Each segment has some at
/// the ends of its time.
const SPARSE_FRACTION: f64 = 0.1;
/// [`SPARSE_FRACTION`] for the fine tables. Chunks of root spans count few spans, but avoid a scan.
const FINE_FRACTION: f64 = 0.25;
/// A table without durations may have this many times the rows of another.
const COUNTS_FACTOR: f64 = 2.0;
/// The most ranges in the seconds of a row group.
pub(super) const GROUP_RANGES_MAX: usize = 4;
/// The most ranges in which a table lacks rows, or a service lacks a dimension.
const GAP_RANGES_MAX: usize = 256;
/// The most entries of [`TableDirectory::dropped`].
const DROPPED_MAX: usize = 4_096;
/// The most chunks that are added up at the same time, per [`Budget`].
const OPEN_CHUNKS_MAX: usize = 256;
/// A patch block must be this many times as large as another block to be counted. A small one is soon
/// merged into another, which would make all its seconds stale, and these are far apart.
const PATCH_FACTOR: u64 = 5;

/// The bounds of rollup tables.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TableLimits {
    /// A smaller block is always scanned.
    pub block_spans_min: u64,
    /// A chunk with more rows per span is left out.
    pub rows_per_span_max: f64,
    /// The most keys of one service in one chunk, if it has a high-cardinality dimension.
    pub service_keys_max: usize,
    /// A segment merge adds blocks with about this many spans to the tables, and leaves the rest to
    /// the next one.
    pub backfill_spans_max: u64,
    /// A segment merge writes a chunk of the call table when its row groups take this much memory.
    pub call_chunk_bytes: usize,
    /// The span table takes at most this fraction of the bytes of its blocks.
    pub span_table_fraction: f64,
}

impl TableLimits {
    /// The limits of the product.
    pub const DEFAULT: Self = Self {
        block_spans_min: 50_000,
        rows_per_span_max: 0.08,
        service_keys_max: 4_096,
        backfill_spans_max: 500_000_000,
        call_chunk_bytes: 8 << 20,
        span_table_fraction: 0.16,
    };

    /// Builds all tables, however few spans there are.
    pub const ALWAYS: Self = Self {
        block_spans_min: 0,
        rows_per_span_max: 1e9,
        span_table_fraction: 1e9,
        ..Self::DEFAULT
    };

    /// Returns true if a block should become a member.
    pub fn admit(&self, meta: &BlockMeta, is_patch: bool) -> bool {
        meta.downsampled.is_none()
            && self.admit_to_span_table(meta)
            && (!is_patch || meta.total_spans >= self.patch_spans_min())
    }

    /// Returns true if the span table should have a block. It is never stale, so patches need no more
    /// spans than other blocks. It has no weights, so a reader that needs them must scan the block.
    pub fn admit_to_span_table(&self, meta: &BlockMeta) -> bool {
        meta.total_spans >= self.block_spans_min.max(1)
    }

    /// Returns the number of spans from which a patch block becomes a member.
    pub fn patch_spans_min(&self) -> u64 {
        self.block_spans_min.saturating_mul(PATCH_FACTOR)
    }
}

/// Tables that share memory. With one budget, the many rows of fine tables would evict base tables, and
/// coarse tables, which are rarely used, would always go first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Budget {
    Fine,
    Base,
    Coarse,
}

impl Budget {
    fn of(table: usize) -> Self {
        match table {
            _ if FINE_TABLES.contains(&table) => Self::Fine,
            _ if is_base(table) => Self::Base,
            _ => Self::Coarse,
        }
    }
}

/// Makes the section `tables`, and the chunks that it names.
#[derive(Debug)]
pub struct TablesBuilder {
    limits: TableLimits,
    /// The attributes of the custom tables.
    custom: Vec<String>,
    memory_bytes: usize,
    directory: TableDirectory,
    /// By table and time, each with the value of `additions` at its last use.
    open: BTreeMap<(usize, u64), (Accumulator, u64)>,
    additions: u64,
    /// For each table, the rows that sparse chunks may still have.
    sparse_rows: [f64; TABLES.len()],
    /// The chunks that wait for [`write_chunks`](Self::write_chunks), with their compressed parts.
    finished: Vec<(TableChunk, Vec<Vec<u8>>)>,
}

impl TablesBuilder {
    /// Starts the tables of a segment with about `spans` spans. The rows that are being added up take
    /// about 4/3 of `memory_bytes`. `custom` are the attributes that the tenant lists.
    pub fn new(limits: TableLimits, custom: &[String], spans: u64, memory_bytes: u64) -> Self {
        let rows_max = spans as f64 * limits.rows_per_span_max;
        let mut sparse_rows = [rows_max * SPARSE_FRACTION; TABLES.len()];
        for table in FINE_TABLES {
            sparse_rows[table] = rows_max * FINE_FRACTION;
        }
        Self {
            limits,
            custom: custom.to_vec(),
            memory_bytes: memory_bytes as usize,
            directory: TableDirectory::default(),
            open: BTreeMap::new(),
            additions: 0,
            sparse_rows,
            finished: Vec::new(),
        }
    }

    /// Declares a member. Each of its visible rows must then be added once, from a frame or from a
    /// chunk. A new member has no `groups` yet, and needs all its frames in order.
    pub fn add_member(&mut self, serial: u64, member: Member) {
        self.directory.members.insert(serial, member);
    }

    /// Counts `rows` of a row group, if its block is a member. `frame` must be the whole row group,
    /// with the columns of [`table_needs`](super::table_needs). Errors: `Data`, `Internal`.
    pub fn add_frame(&mut self, serial: u64, frame: &Frame, rows: &BooleanBuffer) -> Result<()> {
        let Some(member) = self.directory.members.get_mut(&serial) else { return Ok(()) };
        let mut spans = Extraction::new(frame, rows)?;
        let (first, seconds) = (frame.first_row() as u64, spans.seconds());
        if member.groups.last().map_or(0, |(rows, _)| rows.end) == first {
            let rows = first..first + frame.len() as u64;
            member.groups.push((rows, seconds.clone().coarsened(GROUP_RANGES_MAX)));
        }
        for (number, table) in TABLES.iter().enumerate().filter(|(number, _)| is_base(*number)) {
            if number == COUNTS_TABLE || table.set == DimensionSet::Custom && self.custom.is_empty()
            {
                continue;
            }
            let chunk = if table.set == DimensionSet::Service {
                spans.rows(table.set, TABLES[COUNTS_TABLE].slot_seconds, &self.custom)?
            } else {
                spans.rows(table.set, table.slot_seconds, &self.custom)?
            };
            match chunk {
                Some(chunk) if table.set == DimensionSet::Service => {
                    self.add(number, &chunk)?;
                    self.add(COUNTS_TABLE, &chunk)?;
                }
                Some(chunk) => self.add(number, &chunk)?,
                None => table.set.tables().for_each(|it| self.mark_missing(it, &seconds)),
            }
        }
        Ok(())
    }

    /// Adds one of the [`base_chunks`](TableDirectory::base_chunks) of another segment, without the
    /// seconds that are [`recounted`](TableDirectory::seconds_to_recount). Errors: `Data`, `Internal`.
    pub fn add_chunk(&mut self, chunk: StoredChunk, recounted: &Ranges) -> Result<()> {
        let table = chunk.place.table;
        self.add(table, &chunk.decode(|second| !recounted.contains(second))?)
    }

    /// Takes over the gaps that the chunks of another segment leave outside of the `recounted` seconds.
    pub fn add_gaps(&mut self, other: &TableDirectory, recounted: &Ranges) {
        for table in FINE_TABLES {
            self.mark_missing(table, &other.missing[table].without(recounted));
        }
    }

    pub(super) fn add(&mut self, table: usize, chunk: &Chunk) -> Result<()> {
        let length = TABLES[table].chunk_seconds;
        let mut by_time: BTreeMap<u64, (Vec<&Row>, Vec<&Exemplar>)> = BTreeMap::new();
        for row in &chunk.rows {
            by_time.entry(row.second / length).or_default().0.push(row);
        }
        for exemplar in &chunk.exemplars {
            let time = second_of(exemplar.1.start_unix_nano) / length;
            by_time.entry(time).or_default().1.push(exemplar);
        }
        for (time, (rows, exemplars)) in by_time {
            self.additions += 1;
            let keys_max = self.limits.service_keys_max;
            let new = || (Accumulator::new(TABLES[table], keys_max), 0);
            let (open, used) = self.open.entry((table, time)).or_insert_with(new);
            open.add(chunk, &rows, &exemplars);
            *used = self.additions;
            if open.row_count() >= CHUNK_ROWS {
                self.close((table, time))?;
            }
            while let Some(oldest) = self.next_to_evict(table) {
                self.close(oldest)?;
            }
        }
        Ok(())
    }

    /// Returns the chunk to close if the budget of `table` is exceeded.
    fn next_to_evict(&self, table: usize) -> Option<(usize, u64)> {
        let budget = Budget::of(table);
        let own = || self.open.iter().filter(move |(key, _)| Budget::of(key.0) == budget);
        let bytes: usize = own().map(|(_, (open, _))| open.memory_bytes()).sum();
        let bytes_max = self.memory_bytes / 3 * if budget == Budget::Base { 2 } else { 1 };
        if bytes <= bytes_max && own().count() <= OPEN_CHUNKS_MAX {
            return None;
        }
        own().min_by_key(|(_, (_, used))| *used).map(|(key, _)| *key)
    }

    /// Finishes a chunk, and adds it to the next coarser table.
    fn close(&mut self, key: (usize, u64)) -> Result<()> {
        let Some((open, _)) = self.open.remove(&key) else { return Ok(()) };
        let (table, chunk) = (key.0, open.finish());
        self.store(table, &chunk)?;
        if table + 1 < TABLES.len() && !is_base(table + 1) {
            self.add(table + 1, &chunk)?;
        }
        Ok(())
    }

    /// Encodes a chunk, or records that the table lacks it.
    fn store(&mut self, table: usize, chunk: &Chunk) -> Result<()> {
        let slot_seconds = TABLES[table].slot_seconds;
        // Collecting would reserve an entry per row, but a chunk has few slots.
        let mut slots: HashSet<u64> = HashSet::new();
        for row in &chunk.rows {
            slots.insert(row.second);
        }
        let seconds: Ranges = slots.into_iter().map(|it| it..it + slot_seconds).collect();
        let Some(hull) = seconds.hull() else { return Ok(()) };
        let (dropped, known) = (dropped_in(table, chunk), &self.directory.dropped);
        let entries = known.len() + dropped.iter().filter(|it| !known.contains_key(*it)).count();
        if entries > DROPPED_MAX || !self.has_room(table, chunk) {
            self.mark_missing(table, &seconds);
            return Ok(());
        }
        for dimension in dropped {
            let known = self.directory.dropped.entry(dimension).or_default();
            *known = known.with(&ranges_of(hull.clone())).coarsened(GAP_RANGES_MAX);
        }
        let plain = chunk.encode(hull.start, TABLES[table]);
        let place = TableChunk {
            table,
            seconds: hull,
            rows: chunk.rows.len() as u64,
            plain_bytes: plain.each_ref().map(|part| part.len() as u64),
            parts: [Section::default(); 3],
        };
        let parts = plain.iter().map(|part| compressed(part)).collect::<Result<Vec<_>>>()?;
        self.finished.push((place, parts));
        Ok(())
    }

    /// Returns true if a chunk is much smaller than its spans, or fits the allowance for sparse ones.
    fn has_room(&mut self, table: usize, chunk: &Chunk) -> bool {
        let spans: u64 = chunk.rows.iter().map(|row| row.count).sum();
        let rows = chunk.rows.len() + ROWS_PER_KEY * chunk.keys.len() + ROWS_PER_CHUNK;
        let factor = if TABLES[table].has_durations() { 1.0 } else { COUNTS_FACTOR };
        let unused_rows = spans as f64 * self.limits.rows_per_span_max * factor - rows as f64;
        if unused_rows >= 0.0 {
            // A patch block adds sparse chunks to times that have dense ones. Leaving them out would
            // make those useless too.
            if !FINE_TABLES.contains(&table) {
                self.sparse_rows[table] += unused_rows;
            }
            return true;
        }
        let fits = rows as f64 <= self.sparse_rows[table];
        if fits {
            self.sparse_rows[table] -= rows as f64;
        }
        fits
    }

    pub(super) fn mark_missing(&mut self, table: usize, seconds: &Ranges) {
        let missing = &mut self.directory.missing[table];
        *missing = missing.with(seconds).coarsened(GAP_RANGES_MAX);
    }

    /// Appends the chunks that are finished.
    pub fn write_chunks(&mut self, out: &mut SegmentWriter) {
        for (mut place, parts) in self.finished.drain(..) {
            place.parts.iter_mut().zip(parts).for_each(|(it, bytes)| *it = out.append(&bytes));
            self.directory.chunks.push(place);
        }
    }

    /// Finishes all chunks, which is most of the work of [`finish`](Self::finish). Errors: `Internal`.
    pub fn close_chunks(&mut self) -> Result<()> {
        // Finer tables come first, so each chunk is complete when it is closed.
        while let Some(key) = self.open.keys().next().copied() {
            self.close(key)?;
        }
        Ok(())
    }

    /// Appends the remaining chunks and the directory. Errors: `Internal`.
    pub fn finish(mut self, out: &mut SegmentWriter) -> Result<Tables> {
        self.close_chunks()?;
        let (tables, is_empty) = (
            Tables::empty(&self.custom),
            self.directory.chunks.is_empty() && self.finished.is_empty(),
        );
        Ok(Tables {
            directory: if is_empty { None } else { Some(self.write_directory(out)?) },
            ..tables
        })
    }

    /// Works like [`finish`](Self::finish), but writes a directory even without chunks.
    pub(super) fn write_directory(mut self, out: &mut SegmentWriter) -> Result<Section> {
        self.close_chunks()?;
        self.write_chunks(out);
        Ok(out.append(&self.directory.encode()?))
    }
}

/// Returns the dimensions that services have lost in a chunk.
fn dropped_in(table: usize, chunk: &Chunk) -> BTreeSet<DroppedDimension> {
    let unnamed = Label::new(&Arc::from(SERVICE), &Value::Nil);
    let mut dropped = BTreeSet::new();
    for key in &chunk.keys {
        let labels = || key.iter().map(|&at| &chunk.labels[at as usize]);
        for label in labels().filter(|label| label.value.is_empty()) {
            let service = labels().find(|it| &*it.dimension == SERVICE).unwrap_or(&unnamed);
            dropped.insert((table, service.value.clone(), label.dimension.clone()));
        }
    }
    dropped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_chunks_get_the_rows_that_dense_ones_leave_unused() {
        let chunk = |rows: usize, count: u64| Chunk {
            rows: vec![Row { count, ..Row::default() }; rows],
            ..Chunk::default()
        };
        let (dense, sparse) = (chunk(100, 1_000), chunk(5_000, 1));
        for table in (0..TABLES.len()).filter(|table| !FINE_TABLES.contains(table)) {
            // The table may have 8,800 rows in all.
            let mut builder = TablesBuilder::new(TableLimits::DEFAULT, &[], 100_000, 1 << 20);
            let fits = [&sparse, &dense, &sparse, &sparse].map(|it| builder.has_room(table, it));
            assert_eq!(fits, [false, true, true, false], "table {table}");
        }
    }
}
