//! The rows of a table, and their format. A chunk has four parts with a checksum each, so that a query
//! fetches only those that it needs. See "Rollup tables" in `engine/FORMAT.md`.

use std::{cell::RefCell, sync::Arc};

use hashbrown::HashMap;
use skein_base::error::{Error, Result};
use skein_series::observe::ExampleSpan;
use skein_spans::{TraceId, value::Value};
use zstd::{bulk::Decompressor, zstd_safe};

use super::{
    SECOND_NANOS,
    classes::shortest_of,
    directory::TableChunk,
    layout::{COUNTS_TABLE, TABLES, Table},
    listed_spreads::ListedSpreads,
    spreads::Spreads,
};
use crate::{
    bytes::{Reader, corrupt, write_bytes, write_signed, write_varint},
    stored_value::{read_value, write_value},
};

/// A longer value is dropped, except in the tables of discarded spans by names.
pub(super) const VALUE_BYTES_MAX: usize = 512;
const _: () = assert!(VALUE_BYTES_MAX < crate::values::PLACEHOLDER_BYTES);

/// A dimension with its value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Label {
    pub(super) dimension: Arc<str>,
    /// The stored form. Empty if the value was dropped.
    pub(super) value: Arc<[u8]>,
}

impl Label {
    pub(super) fn new(dimension: &Arc<str>, value: &Value) -> Self {
        Self::within(VALUE_BYTES_MAX, dimension, value)
    }

    /// Works like [`new`](Self::new), but keeps a value of any length.
    pub(super) fn whole(dimension: &Arc<str>, value: &Value) -> Self {
        Self::within(usize::MAX, dimension, value)
    }

    fn within(bytes_max: usize, dimension: &Arc<str>, value: &Value) -> Self {
        let mut bytes = Vec::with_capacity(value.text_bytes() + 16);
        write_value(&mut bytes, value);
        if bytes.len() > bytes_max {
            bytes.clear();
        }
        Self { dimension: dimension.clone(), value: bytes.into() }
    }

    pub(super) fn dropped(dimension: &Arc<str>) -> Self {
        Self { dimension: dimension.clone(), value: Vec::new().into() }
    }
}

/// Decodes the value of a [`Label`]. Returns None if it was dropped. Errors: `Data`.
pub(super) fn value_of(bytes: &[u8]) -> Result<Option<Value>> {
    (!bytes.is_empty()).then(|| read_value(&mut Reader(bytes), 0)).transpose()
}

/// Numbers distinct labels.
#[derive(Debug, Default)]
pub(super) struct Labels {
    pub(super) list: Vec<Label>,
    numbers: HashMap<Label, u32>,
    pub(super) memory_bytes: usize,
    /// True if values are not dropped for their length.
    pub(super) keeps_long_values: bool,
}

impl Labels {
    pub(super) fn number_of_value(&mut self, dimension: &Arc<str>, value: &Value) -> u32 {
        let label = if self.keeps_long_values { Label::whole } else { Label::new };
        self.number_of(&label(dimension, value))
    }

    pub(super) fn number_of(&mut self, label: &Label) -> u32 {
        if let Some(&number) = self.numbers.get(label) {
            return number;
        }
        let number = self.list.len() as u32;
        self.memory_bytes += label.dimension.len() + label.value.len() + 4 * size_of::<Label>();
        self.numbers.insert(label.clone(), number);
        self.list.push(label.clone());
        number
    }
}

/// The spans with the same key and duration class that start in one slot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: u32,
    pub(super) class: u8,
    /// The first second of the slot.
    pub(super) second: u64,
    /// The length of the slot if all spans start exactly at its end, and 0 if none does. SQL counts
    /// that instant towards the next time bucket.
    pub(super) exact_offset: u16,
    pub(super) count: u64,
    pub(super) min_nanos: u64,
    pub(super) max_nanos: u64,
    pub(super) sum_nanos: u128,
    /// Its place in the [`Spreads`] or [`ListedSpreads`] that accompany it, or 0 if it has none.
    pub(super) spread: u32,
}

impl Row {
    #[inline]
    pub(super) fn add(&mut self, other: &Self) {
        self.count += other.count;
        self.min_nanos = self.min_nanos.min(other.min_nanos);
        self.max_nanos = self.max_nanos.max(other.max_nanos);
        self.sum_nanos += other.sum_nanos;
    }
}

/// The part of a [`Row`] that is stored with the counts, without the key and class of its run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlotCount {
    /// Its position among the slots of the chunk.
    pub(super) slot: usize,
    /// True if all spans start exactly at the end of the slot.
    pub(super) is_at_end: bool,
    pub(super) count: u64,
}

/// A span with the number of its key. A span without a duration has a negative one.
pub(super) type Exemplar = (u32, ExampleSpan);

/// Rows with their keys.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub(super) labels: Vec<Label>,
    /// Each key is a list of positions in `labels`.
    pub(super) keys: Vec<Vec<u32>>,
    pub(super) rows: Vec<Row>,
    pub(super) spreads: Spreads,
    pub(super) exemplars: Vec<Exemplar>,
}

impl Chunk {
    /// Returns the counts, the durations, the exemplars and the spreads before compression. Rows must ascend by
    /// key, class and second, and exemplars by key.
    pub(super) fn encode(&self, first_second: u64, table: Table) -> [Vec<u8>; 4] {
        let mut head = Vec::new();
        write_varint(&mut head, self.labels.len() as u64);
        for label in &self.labels {
            write_bytes(&mut head, label.dimension.as_bytes());
            write_bytes(&mut head, &label.value);
        }
        write_varint(&mut head, self.keys.len() as u64);
        for key in &self.keys {
            write_varint(&mut head, key.len() as u64);
            key.iter().for_each(|&label| write_varint(&mut head, label.into()));
        }
        let [mut runs, mut slots, mut counts, mut durations]: [Vec<u8>; 4] = Default::default();
        let mut spreads = Vec::new();
        let mut last_key = 0_u32;
        for run in self.rows.chunk_by(|a, b| (a.key, a.class) == (b.key, b.class)) {
            write_varint(&mut runs, u64::from(run[0].key - last_key));
            runs.push(run[0].class);
            write_varint(&mut runs, run.len() as u64);
            last_key = run[0].key;
            let (mut last_second, shortest) = (first_second, shortest_of(run[0].class) as u64);
            for row in run {
                write_varint(&mut slots, (row.second - last_second) / table.slot_seconds);
                if row.exact_offset > 0 {
                    write_varint(&mut counts, 0);
                }
                write_varint(&mut counts, row.count);
                if table.has_durations() {
                    write_durations(&mut durations, row, shortest);
                    self.spreads.write(&mut spreads, row);
                }
                last_second = row.second;
            }
        }
        [runs, slots, counts].iter().for_each(|column| write_bytes(&mut head, column));
        let (mut exemplars, mut last_key) = (Vec::new(), 0_u32);
        for (key, span) in &self.exemplars {
            write_varint(&mut exemplars, u64::from(*key - last_key));
            exemplars.extend_from_slice(&span.trace.0);
            let start = span.start_unix_nano;
            write_varint(&mut exemplars, start.wrapping_sub(first_second * SECOND_NANOS));
            write_signed(&mut exemplars, (start as i64).wrapping_sub(span.trace_start_unix_nano));
            write_signed(&mut exemplars, span.duration_nanos);
            last_key = *key;
        }
        [head, durations, exemplars, spreads]
    }
}

/// Returns the sum of a row if all its spans but the longest are as short as the shortest.
fn least_sum(row: &Row) -> u128 {
    u128::from(row.count.saturating_sub(1)) * u128::from(row.min_nanos) + u128::from(row.max_nanos)
}

fn write_durations(out: &mut Vec<u8>, row: &Row, shortest: u64) {
    write_varint(out, row.min_nanos - shortest);
    if row.count > 1 {
        write_varint(out, row.max_nanos - row.min_nanos);
    }
    if row.count > 2 {
        let rest = row.sum_nanos - least_sum(row);
        write_varint(out, rest as u64);
        write_varint(out, (rest >> 64) as u64);
    }
}

fn read_durations(from: &mut Reader<'_>, row: &mut Row, shortest: u64) -> Result<()> {
    row.min_nanos = shortest.saturating_add(from.number()?);
    row.max_nanos = row.min_nanos.saturating_add(if row.count > 1 { from.number()? } else { 0 });
    row.sum_nanos = least_sum(row);
    if row.count > 2 {
        let (low, high): (u128, u128) = (from.number()?, from.number()?);
        row.sum_nanos = row.sum_nanos.saturating_add((high << 64) | low);
    }
    Ok(())
}

pub(crate) fn compressed(bytes: &[u8]) -> Result<Vec<u8>> {
    zstd::bulk::compress(bytes, 1)
        .map_err(|e| Error::internal("compressing a rollup table").with_source(e))
}

pub(crate) fn decompressed(bytes: &[u8]) -> Result<Vec<u8>> {
    thread_local! {
        // For the small parts of a span table, a new context costs more than decompressing.
        static CONTEXT: RefCell<Decompressor<'static>> = RefCell::default();
    }
    match small_content_size(bytes) {
        Some(size) => CONTEXT.with_borrow_mut(|it| it.decompress(bytes, size)),
        None => zstd::decode_all(bytes),
    }
    .map_err(|e| corrupt().with_source(e))
}

/// Returns the size that some zstd `frames` declare, unless it is too large to allocate unchecked.
fn small_content_size(mut frames: &[u8]) -> Option<usize> {
    const BYTES_MAX: u64 = 4 << 20;
    let mut size = 0_u64;
    while !frames.is_empty() {
        size = size.checked_add(zstd_safe::get_frame_content_size(frames).ok()??)?;
        frames = frames.get(zstd_safe::find_frame_compressed_size(frames).ok()?..)?;
    }
    (1..=BYTES_MAX).contains(&size).then_some(size as usize)
}

/// The parts of a chunk that are read besides its counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChunkParts {
    /// The minima, maxima and sums.
    pub durations: bool,
    /// The exemplars.
    pub exemplars: bool,
    /// The buckets for quantiles. They need the durations.
    pub spreads: bool,
}

/// The rows that a query has taken from a page of the span table. They have no order.
#[derive(Debug, Default)]
pub(super) struct ProjectedRows {
    pub(super) keys: usize,
    /// Each dimension with its value in each key.
    pub(super) columns: Vec<(String, Vec<Value>)>,
    pub(super) rows: Vec<Row>,
    /// None if the query needs no spreads.
    pub(super) spreads: Option<ListedSpreads>,
    pub(super) exemplars: Vec<Exemplar>,
}

/// Reads the labels of a chunk, each as its dimension and its stored value. Errors: `Data`.
fn read_labels<'a>(from: &mut Reader<'a>) -> Result<Vec<(&'a str, &'a [u8])>> {
    let count: usize = from.number()?;
    let mut labels = Vec::with_capacity(count.min(from.0.len() / 2));
    for _ in 0..count {
        labels.push((from.text()?, from.bytes()?));
    }
    Ok(labels)
}

/// The keys of a fetched chunk, one after another. An operation table has tens of thousands.
#[derive(Debug, Default)]
struct StoredKeys {
    /// Positions among the labels of the chunk.
    labels: Vec<u32>,
    lengths: Vec<usize>,
}

impl StoredKeys {
    /// Reads the keys of a chunk that has `label_count` labels. Errors: `Data`.
    fn read(from: &mut Reader<'_>, label_count: usize) -> Result<Self> {
        let mut keys = Self::default();
        for _ in 0..from.number::<usize>()? {
            let length: usize = from.number()?;
            for _ in 0..length {
                keys.labels.push(from.number()?);
            }
            keys.lengths.push(length);
        }
        match keys.labels.iter().copied().max() {
            Some(last) if last as usize >= label_count => Err(corrupt()),
            _ => Ok(keys),
        }
    }

    fn count(&self) -> usize {
        self.lengths.len()
    }

    fn iter(&self) -> impl Iterator<Item = &[u32]> {
        let mut end = 0;
        self.lengths.iter().map(move |&length| {
            end += length;
            &self.labels[end - length..end]
        })
    }
}

/// A chunk that was fetched. Its rows are decoded while they are visited.
#[derive(Debug)]
pub struct StoredChunk {
    pub(super) place: TableChunk,
    /// The first part: the labels, the keys, and from `columns_offset` on the columns of the counts.
    head: Vec<u8>,
    columns_offset: usize,
    keys: StoredKeys,
    /// Empty if they were not fetched.
    durations: Vec<u8>,
    exemplars: Vec<u8>,
    spreads: Vec<u8>,
    /// Replaces the encoded content if the rows come from the span table.
    projected: Option<ProjectedRows>,
}

impl StoredChunk {
    /// Takes the decompressed parts. Errors: `Data`.
    pub(super) fn new(place: TableChunk, parts: [Vec<u8>; 4]) -> Result<Self> {
        let [head, durations, exemplars, spreads] = parts;
        let mut from = Reader(&head);
        let label_count = read_labels(&mut from)?.len();
        let keys = StoredKeys::read(&mut from, label_count)?;
        let columns_offset = head.len() - from.0.len();
        Ok(Self {
            place,
            head,
            columns_offset,
            keys,
            durations,
            exemplars,
            spreads,
            projected: None,
        })
    }

    /// Returns a chunk for [`Cover::of_projected`](super::Cover::of_projected).
    pub(super) fn projected(rows: ProjectedRows) -> Self {
        let place = TableChunk {
            table: COUNTS_TABLE,
            seconds: 0..0,
            rows: rows.rows.len() as u64,
            plain_bytes: Default::default(),
            parts: Default::default(),
        };
        Self {
            place,
            head: Vec::new(),
            columns_offset: 0,
            keys: StoredKeys::default(),
            durations: Vec::new(),
            exemplars: Vec::new(),
            spreads: Vec::new(),
            projected: Some(rows),
        }
    }

    /// Estimates the memory of rows from the span table.
    pub fn projected_bytes(&self) -> usize {
        self.projected.as_ref().map_or(0, |it| {
            size_of_val(&*it.rows)
                + it.spreads.as_ref().map_or(0, ListedSpreads::memory_bytes)
                + 2 * it.keys * it.columns.len() * size_of::<Value>()
        })
    }

    /// Returns the spreads of rows from the span table, if these were read with them.
    pub(super) fn listed_spreads(&self) -> Option<&ListedSpreads> {
        self.projected.as_ref()?.spreads.as_ref()
    }

    pub(super) fn key_count(&self) -> usize {
        self.projected.as_ref().map_or(self.keys.count(), |it| it.keys)
    }

    /// Returns the value of a dimension in each key. A dropped value is `Nil`. Errors: `Data`.
    pub(super) fn column(&self, dimension: &str) -> Result<Vec<Value>> {
        if let Some(rows) = &self.projected {
            let column = rows.columns.iter().find(|it| it.0 == dimension).map(|it| it.1.clone());
            return column.ok_or_else(|| {
                Error::internal(format!("{dimension} was not read from the span table"))
            });
        }
        let own = |(name, value): (&str, &[u8])| {
            if name == dimension { value_of(value) } else { Ok(None) }
        };
        let labels = read_labels(&mut Reader(&self.head))?;
        let values = labels.into_iter().map(own).collect::<Result<Vec<Option<Value>>>>()?;
        let of_key = |key: &[u32]| {
            key.iter().find_map(|&label| values[label as usize].clone()).unwrap_or(Value::Nil)
        };
        Ok(self.keys.iter().map(of_key).collect())
    }

    /// Visits runs of rows with one key and class. No run is empty. Errors: `Data`, and those of `visit`.
    pub(super) fn visit_runs(&self, mut visit: impl FnMut(&[Row]) -> Result<()>) -> Result<()> {
        self.visit_runs_with(false, |run, _| visit(run))
    }

    /// Works like [`visit_runs`](Self::visit_runs). If `has_spreads`, the chunk must have been fetched with
    /// them, and `visit` also gets those of the run. Rows from the span table have
    /// [`listed_spreads`](Self::listed_spreads) instead.
    pub(super) fn visit_runs_with(
        &self,
        has_spreads: bool,
        mut visit: impl FnMut(&[Row], &Spreads) -> Result<()>,
    ) -> Result<()> {
        let mut spreads = Spreads::default();
        if let Some(own) = &self.projected {
            return own
                .rows
                .chunk_by(|a, b| (a.key, a.class) == (b.key, b.class))
                .try_for_each(|run| visit(run, &spreads));
        }
        let slot_seconds = TABLES[self.place.table].slot_seconds;
        let mut durations = Reader(&self.durations);
        let mut stored_spreads = self.place.has_spreads().then_some(Reader(&self.spreads));
        let mut run = Vec::new();
        self.visit_counts(|key, class, counts| {
            let shortest = shortest_of(class) as u64;
            run.clear();
            spreads.clear();
            for &SlotCount { slot, is_at_end, count } in counts {
                let second = self.place.seconds.start + slot as u64 * slot_seconds;
                let exact_offset = if is_at_end { slot_seconds as u16 } else { 0 };
                let mut row = Row { key, class, second, exact_offset, count, ..Row::default() };
                if !self.durations.is_empty() {
                    read_durations(&mut durations, &mut row, shortest)?;
                }
                if has_spreads {
                    spreads.read(stored_spreads.as_mut(), &mut row)?;
                }
                run.push(row);
            }
            visit(&run, &spreads)
        })
    }

    /// Returns true if the rows come from the span table.
    pub(super) fn is_projected(&self) -> bool {
        self.projected.is_some()
    }

    /// Visits the key, the class and the counts of each run. No run is empty, and all slots begin within the
    /// seconds of the chunk, which must not be [projected](Self::is_projected). Errors: `Data`, and those of
    /// `visit`.
    pub(super) fn visit_counts(
        &self,
        mut visit: impl FnMut(u32, u8, &[SlotCount]) -> Result<()>,
    ) -> Result<()> {
        let mut from = Reader(&self.head[self.columns_offset..]);
        let mut runs = Reader(from.bytes()?);
        let mut slots = Reader(from.bytes()?);
        let mut counts = Reader(from.bytes()?);
        let seconds = self.place.seconds.end.saturating_sub(self.place.seconds.start);
        let slot_count = seconds.div_ceil(TABLES[self.place.table].slot_seconds);
        let mut key = 0;
        let mut run = Vec::new();
        while !runs.0.is_empty() {
            key = self.next_key(key, &mut runs)?;
            let [class] = runs.array()?;
            let mut slot = 0_usize;
            run.clear();
            for _ in 0..runs.number::<usize>()? {
                slot = slot.saturating_add(slots.number()?);
                let first: u64 = counts.number()?;
                let is_at_end = first == 0;
                let count = if is_at_end { counts.number()? } else { first };
                run.push(SlotCount { slot, is_at_end, count });
            }
            if run.is_empty() || slot as u64 >= slot_count {
                return Err(corrupt());
            }
            visit(key, class, &run)?;
        }
        Ok(())
    }

    /// Visits the exemplars. Errors: `Data`, and those of `visit`.
    pub(super) fn visit_exemplars(
        &self,
        mut visit: impl FnMut(u32, ExampleSpan) -> Result<()>,
    ) -> Result<()> {
        if let Some(own) = &self.projected {
            return own.exemplars.iter().try_for_each(|&(key, span)| visit(key, span));
        }
        let (mut from, mut key) = (Reader(&self.exemplars), 0);
        let first = self.place.seconds.start.wrapping_mul(SECOND_NANOS);
        while !from.0.is_empty() {
            key = self.next_key(key, &mut from)?;
            let trace = TraceId(from.array()?);
            let start_unix_nano = first.wrapping_add(from.number()?);
            let trace_start_unix_nano = (start_unix_nano as i64).wrapping_sub(from.signed()?);
            let duration_nanos = from.signed()?;
            visit(
                key,
                ExampleSpan { trace, trace_start_unix_nano, start_unix_nano, duration_nanos },
            )?;
        }
        Ok(())
    }

    #[inline]
    fn next_key(&self, last: u32, from: &mut Reader<'_>) -> Result<u32> {
        let key = last.checked_add(from.number()?);
        key.filter(|&key| (key as usize) < self.keys.count()).ok_or_else(corrupt)
    }

    /// Decodes the rows and exemplars whose second passes `keep`. Errors: `Data`, and `Internal` if
    /// the durations were not fetched. It needs the spreads too.
    pub(super) fn decode(self, keep: impl Fn(u64) -> bool) -> Result<Chunk> {
        if self.durations.is_empty() && TABLES[self.place.table].has_durations() {
            return Err(Error::internal("a rollup table was read without its durations"));
        }
        let (mut rows, mut exemplars): (Vec<Row>, Vec<Exemplar>) = Default::default();
        let mut spreads = Spreads::default();
        self.visit_runs_with(TABLES[self.place.table].has_durations(), |run, of_run| {
            let kept = run.iter().filter(|row| keep(row.second));
            rows.extend(kept.map(|row| Row { spread: spreads.insert(of_run.get(row)), ..*row }));
            Ok(())
        })?;
        self.visit_exemplars(|key, span| {
            exemplars.extend(keep(super::second_of(span.start_unix_nano)).then_some((key, span)));
            Ok(())
        })?;
        let keys = self.keys.iter().map(<[u32]>::to_vec).collect();
        let labels = read_labels(&mut Reader(&self.head))?
            .into_iter()
            .map(|(dimension, value)| Label { dimension: dimension.into(), value: value.into() })
            .collect();
        Ok(Chunk { labels, keys, rows, spreads, exemplars })
    }
}
