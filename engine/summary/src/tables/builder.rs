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
    density::{ROWS_PER_KEY, Sample, Traffic},
    directory::{CountedBlock, DroppedDimension, TableChunk, TableDirectory},
    extraction::{Extraction, rows_starting_in},
    layout::{
        COUNTS_TABLE, DimensionSet, FINE_TABLES, MONTH_TABLES, SERVICE, SERVICE_MINUTES_TABLE,
        TABLES, is_base,
    },
    ranges_of,
    reuse::Reuse,
    second_of,
};

/// A chunk is written when it has this many rows.
const CHUNK_ROWS: usize = 1 << 19;
/// A chunk costs a request and an entry in the directory. This counts as so many rows.
const ROWS_PER_CHUNK: usize = 100;
/// The fraction of a table's allowance of rows that may go to sparse chunks. Each segment has some at
/// the ends of its time.
const SPARSE_FRACTION: f64 = 0.1;
/// [`SPARSE_FRACTION`] for the fine tables. Chunks of root spans count few spans, but avoid a scan.
const FINE_FRACTION: f64 = 0.25;
/// A table without durations may have this many times the rows of another.
const COUNTS_FACTOR: f64 = 2.0;
/// So may the minute table of services. Most dashboards read it, and a row is much cheaper than its spans.
const SERVICE_MINUTES_FACTOR: f64 = 2.0;
/// Once its rows are counted, that table may be this much larger. For a single missing minute, a query
/// would read whole batches of the span table.
const COUNTED_MINUTES_FACTOR: f64 = 1.5;
/// The factor for an hour table whose minutes are stored too. For a few minutes, it would be a copy of them.
const REDUNDANT_FACTOR: f64 = 0.125;
/// A table is not counted if it is predicted to have this many times the rows that it may have.
const HOPELESS_FACTOR: f64 = 1.2;
/// In a final segment, each of the [`MONTH_TABLES`] may have this many rows, however few spans they count.
/// They then save requests rather than work: a scan needs several per block.
const FINAL_ROWS: f64 = 10_000.0;
const HOUR_SECONDS: u64 = 3_600;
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
    /// A smaller block is in no aggregated table until its segment is [final](Tables::is_final).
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
    /// The span table takes at most this fraction of the bytes of its blocks, and a sixth more for exact durations.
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Budget {
    Fine,
    Base,
    Coarse,
}

/// A chunk whose rows are being added up.
#[derive(Debug)]
struct OpenChunk {
    rows: Accumulator,
    budget: Budget,
    /// The value of `additions` at its last use.
    used: u64,
}

/// Makes the section `tables`, and the chunks that it names.
#[derive(Debug)]
pub struct TablesBuilder {
    limits: TableLimits,
    /// The attributes of the custom tables.
    custom: Vec<String>,
    memory_bytes: usize,
    directory: TableDirectory,
    spans: u64,
    is_final: bool,
    /// The WALs that the members come from. A row group has the spans of only one.
    logs: BTreeSet<String>,
    /// The highest rate in a row group so far.
    spans_per_second: f64,
    /// By hour, the tables that are predicted to be too large.
    hopeless: BTreeMap<u64, [bool; TABLES.len()]>,
    /// The tables whose chunks are taken from other segments.
    reused: BTreeSet<usize>,
    /// By table and time.
    open: BTreeMap<(usize, u64), OpenChunk>,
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
            spans,
            is_final: false,
            logs: BTreeSet::new(),
            spans_per_second: 0.0,
            hopeless: BTreeMap::new(),
            reused: BTreeSet::new(),
            open: BTreeMap::new(),
            additions: 0,
            sparse_rows,
            finished: Vec::new(),
        }
    }

    /// Declares that the segment is [final](Tables::is_final). It must precede all frames.
    pub fn mark_final(&mut self) {
        self.is_final = true;
        for table in MONTH_TABLES {
            self.sparse_rows[table] = self.sparse_rows[table].max(FINAL_ROWS);
        }
    }

    /// Declares a member. Each of its visible rows must then be added once, from a frame or from a
    /// chunk. A new member has no `groups` yet, and needs all its frames in order.
    pub fn add_member(&mut self, serial: u64, meta: &BlockMeta, member: CountedBlock) {
        self.logs.extend(meta.wal.iter().map(|range| range.log.clone()));
        self.directory.members.insert(serial, member);
    }

    /// Declares that chunks of another segment will be added, and takes over its gaps. It must precede all
    /// frames.
    pub fn add_reuse(&mut self, reuse: &Reuse) {
        self.reused.extend(&reuse.tables);
        (0..TABLES.len()).for_each(|table| self.mark_missing(table, &reuse.missing[table]));
    }

    /// Counts `rows` of a row group, if its block is a member. If the chunks of its segment are reused,
    /// counts only what these lack. `frame` must be the whole row group, with the columns of
    /// [`table_needs`](super::table_needs). Errors: `Data`, `Internal`.
    pub fn add_frame(
        &mut self,
        serial: u64,
        frame: &Frame,
        rows: &BooleanBuffer,
        reuse: Option<&Reuse>,
    ) -> Result<()> {
        let Some(member) = self.directory.members.get_mut(&serial) else { return Ok(()) };
        let mut spans = Extraction::new(frame, rows)?;
        let (first, mut seconds) = (frame.first_row() as u64, spans.seconds());
        if member.groups.last().map_or(0, |(rows, _)| rows.end) == first {
            let rows = first..first + frame.len() as u64;
            member.groups.push((rows, seconds.clone().coarsened(GROUP_RANGES_MAX)));
        }
        let (hopeless, all_seconds) = (self.hopeless_for(&mut spans)?, seconds.clone());
        for base in (0..TABLES.len()).filter(|&it| is_base(it) && it != COUNTS_TABLE) {
            let set = TABLES[base].set;
            let wanted =
                reuse.map_or(all_seconds.clone(), |it| all_seconds.common(&it.recounted[base]));
            if wanted.is_empty() || set == DimensionSet::Custom && self.custom.is_empty() {
                continue;
            }
            let mut tables = Vec::new();
            tables.extend(self.first_table(set, &hopeless, &wanted));
            if set == DimensionSet::Service {
                tables.extend(self.first_table(DimensionSet::Counts, &hopeless, &wanted));
            }
            let Some(slot_seconds) = tables.iter().map(|&it| TABLES[it].slot_seconds).min() else {
                continue;
            };
            if wanted != seconds {
                spans = Extraction::new(frame, &(rows & &rows_starting_in(frame, &wanted)?))?;
                seconds = wanted;
            }
            match spans.rows(set, slot_seconds, &self.custom)? {
                Some(chunk) => tables.into_iter().try_for_each(|it| self.add(it, &chunk))?,
                None => set.tables().for_each(|it| self.mark_missing(it, &seconds)),
            }
        }
        Ok(())
    }

    /// Returns the tables that are predicted to be too large at the time of `spans`.
    fn hopeless_for(&mut self, spans: &mut Extraction<'_>) -> Result<[bool; TABLES.len()]> {
        let mut hopeless = [false; TABLES.len()];
        let Some((second, spans_per_second)) = spans.median_and_rate() else { return Ok(hopeless) };
        if let Some(&known) = self.hopeless.get(&(second / HOUR_SECONDS)) {
            return Ok(known);
        }
        // A small row group predicts nothing.
        if (spans.len() as u64) < self.limits.block_spans_min / 6 {
            return Ok(hopeless);
        }
        self.spans_per_second = self.spans_per_second.max(spans_per_second);
        let spans_per_second = self.spans_per_second * self.logs.len().max(1) as f64;
        let traffic = Traffic { spans: self.spans as f64, spans_per_second };
        for base in (0..TABLES.len()).filter(|&it| is_base(it) && it != COUNTS_TABLE) {
            let set = TABLES[base].set;
            if set == DimensionSet::Custom && self.custom.is_empty() {
                continue;
            }
            let Some(chunk) = spans.rows(set, HOUR_SECONDS, &self.custom)? else { continue };
            let sample = Sample::of(&chunk, spans.len());
            for table in set.tables().chain((base == 0).then_some(COUNTS_TABLE)) {
                let rows =
                    sample.rows_per_span(TABLES[table], traffic, self.limits.service_keys_max);
                // A fine table may also spend its allowance, which counts all spans.
                let allowance = if FINE_TABLES.contains(&table) {
                    self.limits.rows_per_span_max * FINE_FRACTION / sample.counted_share()
                } else if self.is_final && MONTH_TABLES.contains(&table) {
                    FINAL_ROWS / traffic.spans
                } else {
                    0.0
                };
                hopeless[table] =
                    rows > HOPELESS_FACTOR * self.rows_per_span_max(table).max(allowance);
            }
        }
        self.hopeless.insert(second / HOUR_SECONDS, hopeless);
        Ok(hopeless)
    }

    /// Returns the finest table of `set` that is worth counting. The finer ones lack `seconds`.
    fn first_table(
        &mut self,
        set: DimensionSet,
        hopeless: &[bool],
        seconds: &Ranges,
    ) -> Option<usize> {
        // A gap would make the reused rows of the same slots useless.
        let first = set.tables().rev().find(|it| !hopeless[*it] || self.reused.contains(it));
        for table in set.tables().filter(|&it| first.is_none_or(|first| it < first)) {
            self.mark_missing(table, seconds);
        }
        first
    }

    /// Adds one of the [chunks](Reuse::chunks) of another segment. Errors: `Data`, `Internal`.
    pub fn add_chunk(&mut self, chunk: StoredChunk, reuse: &Reuse) -> Result<()> {
        let table = chunk.place.table;
        self.add(table, &chunk.decode(|second| !reuse.recounted[table].contains(second))?)
    }

    pub(super) fn add(&mut self, table: usize, chunk: &Chunk) -> Result<()> {
        let budget = if FINE_TABLES.contains(&table) { Budget::Fine } else { Budget::Base };
        self.add_within(budget, table, chunk)
    }

    fn add_within(&mut self, budget: Budget, table: usize, chunk: &Chunk) -> Result<()> {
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
            let new =
                || OpenChunk { rows: Accumulator::new(TABLES[table], keys_max), budget, used: 0 };
            let open = self.open.entry((table, time)).or_insert_with(new);
            open.rows.add(chunk, &rows, &exemplars);
            open.used = self.additions;
            let budget = open.budget;
            if open.rows.row_count() >= CHUNK_ROWS {
                self.close((table, time))?;
            }
            while let Some(oldest) = self.next_to_evict(budget) {
                self.close(oldest)?;
            }
        }
        Ok(())
    }

    /// Returns the chunk to close if `budget` is exceeded.
    fn next_to_evict(&self, budget: Budget) -> Option<(usize, u64)> {
        let own = || self.open.iter().filter(move |(_, open)| open.budget == budget);
        let bytes: usize = own().map(|(_, open)| open.rows.memory_bytes()).sum();
        let bytes_max = self.memory_bytes / 3 * if budget == Budget::Base { 2 } else { 1 };
        if bytes <= bytes_max && own().count() <= OPEN_CHUNKS_MAX {
            return None;
        }
        own().min_by_key(|(_, open)| open.used).map(|(key, _)| *key)
    }

    /// Finishes a chunk, and adds it to the next coarser table.
    fn close(&mut self, key: (usize, u64)) -> Result<()> {
        let Some(open) = self.open.remove(&key) else { return Ok(()) };
        let (table, chunk) = (key.0, open.rows.finish());
        self.store(table, &chunk)?;
        if table + 1 < TABLES.len() && !is_base(table + 1) {
            self.add_within(Budget::Coarse, table + 1, &chunk)?;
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
        if entries > DROPPED_MAX || !self.has_room(table, chunk, &seconds) {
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
            parts: [Section::default(); 4],
        };
        let parts = plain.iter().map(|part| compressed(part)).collect::<Result<Vec<_>>>()?;
        self.finished.push((place, parts));
        Ok(())
    }

    fn rows_per_span_max(&self, table: usize) -> f64 {
        self.limits.rows_per_span_max
            * match table {
                COUNTS_TABLE => COUNTS_FACTOR,
                SERVICE_MINUTES_TABLE => SERVICE_MINUTES_FACTOR,
                _ => 1.0,
            }
    }

    /// Returns true if a chunk is much smaller than its spans, or fits the allowance for sparse ones.
    fn has_room(&mut self, table: usize, chunk: &Chunk, seconds: &Ranges) -> bool {
        let spans: u64 = chunk.rows.iter().map(|row| row.count).sum();
        let rows = chunk.rows.len() + ROWS_PER_KEY * chunk.keys.len() + ROWS_PER_CHUNK;
        let is_redundant = TABLES[table].slot_seconds == HOUR_SECONDS
            && !self.directory.missing[table - 1].meets(seconds);
        let factor = if is_redundant { REDUNDANT_FACTOR } else { 1.0 };
        let allowed_rows = spans as f64 * self.rows_per_span_max(table) * factor;
        let unused_rows = allowed_rows - rows as f64;
        if unused_rows >= 0.0 {
            // A patch block adds sparse chunks to times that have dense ones. Leaving them out would
            // make those useless too.
            if !FINE_TABLES.contains(&table) {
                self.sparse_rows[table] += unused_rows;
            }
            return true;
        }
        if table == SERVICE_MINUTES_TABLE && rows as f64 <= allowed_rows * COUNTED_MINUTES_FACTOR {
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

    /// Declares that chunks with these [legacy](TableDirectory::legacy) seconds will be added.
    pub(super) fn mark_legacy(&mut self, seconds: &Ranges) {
        self.directory.legacy = self.directory.legacy.with(seconds).coarsened(GAP_RANGES_MAX);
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
        let sparse = chunk(5_000, 1);
        for table in (0..TABLES.len()).filter(|table| !FINE_TABLES.contains(table)) {
            // The table may have 8,800 rows in all.
            let mut builder = TablesBuilder::new(TableLimits::DEFAULT, &[], 100_000, 1 << 20);
            let factor = builder.rows_per_span_max(table) / TableLimits::DEFAULT.rows_per_span_max;
            let (dense, hour) = (
                chunk(100, (1_000.0 / factor) as u64),
                std::iter::once(0..3_600).collect::<Ranges>(),
            );
            if TABLES[table].slot_seconds == HOUR_SECONDS {
                assert!(!builder.has_room(table, &chunk(5_000, 20), &hour), "minutes are as good");
                builder.mark_missing(table - 1, &hour);
            }
            let fits =
                [&sparse, &dense, &sparse, &sparse].map(|it| builder.has_room(table, it, &hour));
            assert_eq!(fits, [false, true, true, false], "table {table}");
        }
    }

    #[test]
    fn counted_minutes_of_services_may_exceed_their_allowance_a_little() {
        let mut builder = TablesBuilder::new(TableLimits::DEFAULT, &[], 0, 1 << 20);
        let rows_per_span = builder.rows_per_span_max(SERVICE_MINUTES_TABLE);
        let hour = std::iter::once(0..3_600).collect::<Ranges>();
        let fits = [1.3, 1.7].map(|excess| {
            let mut rows = vec![Row::default(); 10_000];
            rows[0].count = (10_000.0 / excess / rows_per_span) as u64;
            builder.has_room(SERVICE_MINUTES_TABLE, &Chunk { rows, ..Chunk::default() }, &hour)
        });
        assert_eq!(fits, [true, false]);
    }
}
