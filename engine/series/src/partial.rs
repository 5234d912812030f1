//! Partial series: the series of one partition, one process or the whole query, before their cells
//! are turned into values.
//!
//! Series begin with the cells that their query asks for. They change to the
//! [weighted](CellKind::weighted) kind when the first downsampled span arrives, or the first batch with
//! weights. So no plan must know whether there are downsampled spans, and all other spans are counted
//! and cached as whole numbers.

use std::{hash::BuildHasher, ops::Range, sync::Arc};

use arrow::{
    array::{Array, BinaryArray},
    record_batch::RecordBatch,
};
use hashbrown::{DefaultHashBuilder, HashTable};
use prost::Message;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_proto::otlp::common::v1::{KeyValue, KeyValueList};

use super::{
    batch::{Columns, LARGE_BATCH_ROWS, PLAIN_ROW_BYTES, ROW_BYTES, Rows},
    bucket_counts::{self, ENTRY_BYTES},
    cells::{BUCKETS, CellKind, Cells, sparse_bytes},
    estimate::{Estimate, NumberEstimate},
    exemplars::{Candidate, Exemplars, SLOT_BYTES, Slot},
    value_counts::ValueCounts,
};

/// The labels of a series: names and typed values, in the order of the grouping.
pub type Labels = Vec<KeyValue>;

/// How many bytes are reserved at a time for exemplars and growing cells, so that not each of them
/// needs a reservation.
const SPARE_BYTES: usize = 8 << 10;

/// Series have dense cells, which are faster, until these take this much memory. Further ones are sparse.
const DENSE_BYTES_MAX: usize = 2 << 20;

/// Estimates the size of an exemplar's labels in bytes.
fn candidate_bytes(candidate: &Candidate) -> usize {
    candidate.labels.iter().map(|label| size_of::<KeyValue>() + label.encoded_len()).sum()
}

fn labels_of(key: &[u8]) -> Result<Labels> {
    Ok(KeyValueList::decode(key)
        .map_err(|e| Error::internal("reading labels").with_source(e))?
        .values)
}

/// Decodes the labels of exemplars. Most exemplars have the same labels as the one before, so the
/// last result is kept.
struct LabelsRead {
    last: Vec<u8>,
    labels: Arc<[KeyValue]>,
}

impl LabelsRead {
    /// Starts without labels. Does not use the default of an empty `Arc` list, which the whole
    /// process shares: threads would compete for its reference count.
    fn new() -> Self {
        Self { last: Vec::new(), labels: Arc::from(Vec::new()) }
    }

    /// Decodes labels from an encoded `KeyValueList`. Errors: `Internal` if `key` is not one.
    fn of(&mut self, key: &[u8]) -> Result<Arc<[KeyValue]>> {
        // Do not compare empty slices: masked vector loads from their dangling address take 100 ns.
        let is_last = self.last.len() == key.len() && (key.is_empty() || *self.last == *key);
        if !is_last {
            (self.last, self.labels) = (key.to_vec(), labels_of(key)?.into());
        }
        Ok(self.labels.clone())
    }
}

/// Reserves `bytes`. `count` is the number of series so far, for the message of the error. Errors:
/// `Exhausted`.
fn hold(memory: &Reservation, bytes: usize, count: usize) -> Result<()> {
    memory.grow(bytes).map_err(|error| too_many_series(error, count))
}

/// Reserves `bytes`. Takes them from `spare`, the bytes that were reserved in advance, if they are
/// enough. Errors: `Exhausted`.
#[inline]
fn hold_in_advance(
    memory: &Reservation,
    spare: &mut usize,
    bytes: usize,
    series: usize,
) -> Result<()> {
    if *spare < bytes {
        hold(memory, bytes + SPARE_BYTES, series)?;
        *spare += bytes + SPARE_BYTES;
    }
    *spare -= bytes;
    Ok(())
}

/// Adds advice to an error that refused memory for more than `count` series.
pub fn too_many_series(error: Error, count: usize) -> Error {
    error.context(format!(
        "the query has more than {count} series: group by fewer values, or use a longer step"
    ))
}

/// Series with their cells, and the reservation of their memory.
#[derive(Debug)]
pub struct Partial {
    /// The kind of the cells without downsampled spans.
    plain_kind: CellKind,
    kind: CellKind,
    intervals: usize,
    /// The labels as an encoded `KeyValueList`, and the cells.
    series: Vec<(Box<[u8]>, Cells)>,
    /// The positions of the first `indexed` series, by their labels. The others are added when a
    /// series must be looked up.
    places: HashTable<usize>,
    indexed: usize,
    hasher: DefaultHashBuilder,
    memory: Reservation,
    /// Bytes that are reserved in advance.
    spare: usize,
    /// The number of the first series, which were dense from the start, and their memory.
    dense: usize,
    dense_bytes: usize,
    /// The sparse series whose cells were last lent for a change, and the memory of their list before.
    lent: Option<(usize, usize)>,
    /// By how much sparse lists have grown since their memory was last reserved.
    unreserved: usize,
    exemplars: Exemplars,
}

impl Partial {
    /// Creates an empty set of series. `memory` reserves their memory.
    pub fn new(kind: CellKind, intervals: usize, memory: Reservation) -> Self {
        let (places, hasher) = (HashTable::new(), DefaultHashBuilder::default());
        Self {
            plain_kind: kind,
            kind,
            intervals,
            series: Vec::new(),
            places,
            indexed: 0,
            hasher,
            memory,
            spare: 0,
            dense: 0,
            dense_bytes: 0,
            lent: None,
            unreserved: 0,
            exemplars: Exemplars::default(),
        }
    }

    /// Returns the encoded labels of the attributes of `compare()` that have too many values.
    pub(crate) fn keys_of_totals(&self) -> impl Iterator<Item = &[u8]> {
        self.series.iter().filter_map(|(key, cells)| {
            matches!(cells, Cells::Values(counts) if counts.has_only_totals()).then_some(&**key)
        })
    }

    /// Returns the attributes of `compare()` that have spans, each with its encoded labels.
    pub(crate) fn attributes(&mut self) -> Vec<(&[u8], &mut ValueCounts)> {
        let all = self.series.iter_mut().filter_map(|(key, cells)| match cells {
            Cells::Values(counts) => Some((&**key, &mut **counts)),
            _ => None,
        });
        all.filter(|(_, counts)| counts.is_omitted() || !counts.counts().is_empty()).collect()
    }

    /// Returns the kind of the cells without downsampled spans.
    pub(crate) fn plain_kind(&self) -> CellKind {
        self.plain_kind
    }

    /// Returns the reserved memory.
    pub(crate) fn reserved_bytes(&self) -> usize {
        self.memory.bytes()
    }

    /// Releases memory that cells have freed.
    pub(crate) fn release(&self, bytes: usize) -> Result<()> {
        self.memory.settle(self.memory.bytes().saturating_sub(bytes))
    }

    /// Returns the position of the series with these labels. Creates the series if necessary.
    /// Errors: `Exhausted` if there is no memory for more series.
    pub fn place(&mut self, labels: Labels) -> Result<usize> {
        self.place_of_key(&KeyValueList { values: labels }.encode_to_vec())
    }

    /// Returns the position of a series, as [`place`](Self::place) does, for labels as an encoded
    /// `KeyValueList`. Cost: one look-up, and a copy of the labels for a new series.
    pub fn place_of_key(&mut self, key: &[u8]) -> Result<usize> {
        self.reserve_growth(0)?;
        self.index();
        let hash = self.hasher.hash_one(key);
        if let Some(place) = self.known(hash, key) {
            return Ok(place);
        }
        let place = self.push(key)?;
        let (series, hasher) = (&self.series, &self.hasher);
        self.places.insert_unique(hash, place, |&place| hasher.hash_one(&*series[place].0));
        self.indexed = series.len();
        Ok(place)
    }

    /// Adds a new series, but not to the index. [`Partial::index`] does that when the index is
    /// needed.
    fn push(&mut self, key: &[u8]) -> Result<usize> {
        let is_sparse = self.dense_bytes >= DENSE_BYTES_MAX;
        let cells = Cells::new(self.kind, self.intervals, is_sparse);
        self.hold(
            cells.memory_bytes() + key.len() + size_of::<(Box<[u8]>, Cells)>() + size_of::<usize>(),
        )?;
        if !is_sparse {
            self.dense += 1;
            self.dense_bytes += cells.list_bytes();
        }
        self.series.push((key.into(), cells));
        Ok(self.series.len() - 1)
    }

    /// Completes the index: adds the series that are not in it yet.
    fn index(&mut self) {
        if self.indexed == self.series.len() {
            return;
        }
        let (series, hasher) = (&self.series, &self.hasher);
        let hash_at = |&place: &usize| hasher.hash_one(&*series[place].0);
        self.places.reserve(series.len() - self.indexed, hash_at);
        for place in self.indexed..series.len() {
            self.places.insert_unique(hash_at(&place), place, hash_at);
        }
        self.indexed = series.len();
    }

    /// Returns true if the cells take spans with weights.
    pub fn has_weights(&self) -> bool {
        self.kind == self.kind.weighted()
    }

    /// Changes to cells that take spans with weights. Only sketches keep their minima and maxima. Errors:
    /// `Exhausted`.
    pub fn allow_weights(&mut self) -> Result<()> {
        if self.has_weights() {
            return Ok(());
        }
        self.reserve_growth(0)?;
        self.kind = self.kind.weighted();
        let count = self.series.len();
        for (_, cells) in &mut self.series {
            if let Some(weighted) = cells.weighted() {
                let grown = weighted.memory_bytes().saturating_sub(cells.memory_bytes());
                hold(&self.memory, grown, count)?;
                *cells = weighted;
            }
        }
        Ok(())
    }

    /// Makes the counts of attributes as small as possible, before they are cached.
    pub fn compacted(mut self) -> Self {
        for (_, cells) in &mut self.series {
            if let Cells::Values(counts) = cells {
                counts.compact();
            }
        }
        self
    }

    /// Lets each span stand for `factor` spans, see [`sample`](super::sample).
    pub fn scaled(mut self, factor: u64) -> Self {
        if factor != 1 {
            self.series.iter_mut().for_each(|(_, cells)| cells.scale(factor));
        }
        self
    }

    /// Takes the series that were added since the last call.
    pub fn take(&mut self) -> Self {
        let mut empty = Self::new(self.plain_kind, self.intervals, self.memory.another());
        empty.exemplars = self.exemplars.emptied();
        self.exemplars.tighten();
        std::mem::replace(self, empty)
    }

    /// Returns the number of cells per series.
    pub fn intervals(&self) -> usize {
        self.intervals
    }

    /// Returns the position of the series with these labels, if it exists.
    pub fn find(&mut self, labels: Labels) -> Option<usize> {
        self.index();
        let key = KeyValueList { values: labels }.encode_to_vec();
        self.known(self.hasher.hash_one(&*key), &key)
    }

    fn known(&self, hash: u64, key: &[u8]) -> Option<usize> {
        self.places.find(hash, |&place| *self.series[place].0 == *key).copied()
    }

    /// Reserves memory for growing cells. Errors: `Exhausted`.
    pub fn hold(&self, bytes: usize) -> Result<()> {
        hold(&self.memory, bytes, self.series.len())
    }

    /// Returns the number of series.
    pub fn len(&self) -> usize {
        self.series.len()
    }

    /// Returns true if there are no series.
    pub fn is_empty(&self) -> bool {
        self.series.is_empty()
    }

    /// Returns the cells of a series. If they are sparse, the memory of new cells is reserved when the
    /// next series is looked up.
    #[inline]
    pub fn cells(&mut self, place: usize) -> &mut Cells {
        if place >= self.dense {
            self.note_growth();
            self.lent = Some((place, self.series[place].1.list_bytes()));
        }
        &mut self.series[place].1
    }

    fn note_growth(&mut self) {
        if let Some((place, before)) = self.lent.take() {
            self.unreserved += self.series[place].1.list_bytes().saturating_sub(before);
        }
    }

    /// Reserves `bytes`, and the memory by which sparse lists have grown. Errors: `Exhausted`.
    #[inline]
    pub(crate) fn reserve_growth(&mut self, bytes: usize) -> Result<()> {
        self.note_growth();
        let bytes = bytes + std::mem::take(&mut self.unreserved);
        hold_in_advance(&self.memory, &mut self.spare, bytes, self.series.len())
    }

    /// Returns the labels of a series. Errors: `Internal` if they cannot be decoded.
    pub fn labels(&self, place: usize) -> Result<Labels> {
        labels_of(&self.series[place].0)
    }

    /// Returns the spans that may become exemplars.
    pub fn exemplars(&self) -> &Exemplars {
        &self.exemplars
    }

    /// Returns the spans that may become exemplars, for a change of their rules.
    pub fn exemplars_mut(&mut self) -> &mut Exemplars {
        &mut self.exemplars
    }

    /// Returns false if the answer cannot show an exemplar of the series at `place` from `stretch`.
    #[inline]
    pub fn wants_exemplar(&mut self, place: usize, stretch: u64) -> bool {
        self.exemplars.wants(place as u32, stretch, &self.series[place].0)
    }

    /// Like [`wants_exemplar`](Self::wants_exemplar), for an exemplar that is then offered.
    #[inline]
    fn admits(&mut self, place: u32, stretch: u64) -> bool {
        self.exemplars.admit(place, stretch, &self.series[place as usize].0)
    }

    /// Offers a span as the exemplar of `slot`. `candidate` builds the exemplar. It only runs if
    /// `hash` is small enough for the slot. Errors: `Exhausted`, and those of `candidate`.
    pub fn offer(
        &mut self,
        slot: Slot,
        hash: u64,
        candidate: impl FnOnce() -> Result<Candidate>,
    ) -> Result<()> {
        if !self.admits(slot.0, slot.1) {
            return Ok(());
        }
        let Self { exemplars, spare, memory, series, .. } = self;
        exemplars.offer(slot, hash, |is_new| {
            let candidate = candidate()?;
            if is_new {
                hold_in_advance(
                    memory,
                    spare,
                    SLOT_BYTES + candidate_bytes(&candidate),
                    series.len(),
                )?;
            }
            Ok(candidate)
        })
    }

    /// Adds an exemplar to its slot, which must be empty. Errors: `Exhausted`.
    fn add_exemplar(&mut self, slot: Slot, candidate: Candidate) -> Result<()> {
        let bytes = SLOT_BYTES + candidate_bytes(&candidate);
        hold_in_advance(&self.memory, &mut self.spare, bytes, self.series.len())?;
        self.exemplars.add(slot, candidate);
        Ok(())
    }

    /// Returns all series in the order of their positions. Errors: `Internal` if labels cannot be
    /// decoded.
    pub fn into_series(self) -> Result<Vec<(Labels, Cells)>> {
        self.series.into_iter().map(|(key, cells)| Ok((labels_of(&key)?, cells))).collect()
    }

    /// Adds the series of a batch. Errors: `Internal` if it does not have the
    /// [`schema`](super::batch::schema) of partial series, `Exhausted`.
    pub fn merge_batch(&mut self, batch: &RecordBatch) -> Result<()> {
        if self.is_empty() {
            // The labels of a batch are distinct, and so are its slots. So an empty set can take
            // the rows without any look-up.
            self.merge_rows(batch, Self::push, |partial, slot, _, candidate| {
                if partial.admits(slot.0, slot.1) {
                    partial.add_exemplar(slot, candidate()?)
                } else {
                    Ok(())
                }
            })
        } else {
            self.merge_rows(batch, Self::place_of_key, |partial, slot, hash, candidate| {
                partial.offer(slot, hash, candidate)
            })
        }
    }

    /// Returns these series with other labels. Those whose labels become equal are added up. Errors:
    /// `Internal`, `Exhausted`.
    pub fn relabelled(self, relabel: impl Fn(Labels) -> Labels) -> Result<Self> {
        let mut merged = Self::new(self.plain_kind, self.intervals, self.memory.another());
        let batch = self.to_batch()?;
        drop(self);
        merged.merge_rows(
            &batch,
            |partial, key| partial.place(relabel(labels_of(key)?)),
            |partial, slot, hash, candidate| partial.offer(slot, hash, candidate),
        )?;
        Ok(merged)
    }

    /// Adds the rows of a batch. `place_of` returns the position of the series with some labels.
    /// `take` receives the slot and the hash of each exemplar, and a function that builds it. Most
    /// exemplars lose against another one and are never built.
    fn merge_rows(
        &mut self,
        batch: &RecordBatch,
        mut place_of: impl FnMut(&mut Self, &[u8]) -> Result<usize>,
        mut take: impl FnMut(&mut Self, Slot, u64, &mut dyn FnMut() -> Result<Candidate>) -> Result<()>,
    ) -> Result<()> {
        let columns = Columns::of(batch)?;
        let has_weights = columns.has_weights();
        if has_weights {
            self.allow_weights()?;
        }
        let mut places: Vec<Option<usize>> = vec![None; columns.labels.len()];
        let mut labels = LabelsRead::new();
        if let Some(most) = columns.exemplars_by_turns() {
            self.exemplars.take_turns(most);
        }
        self.exemplars.reserve(columns.exemplar_count());
        for (row, &series) in columns.series.iter().enumerate() {
            // Some series of `compare()` have only exemplars. Do not create one for an exemplar
            // that will be dropped.
            if columns.is_exemplar(row) && columns.exemplar_hash(row) > self.exemplars.ceiling() {
                continue;
            }
            let series = series as usize;
            let place = match places
                .get(series)
                .ok_or_else(|| Error::internal("a row of partial series has no labels"))?
            {
                Some(place) => *place,
                None => *places[series].insert(place_of(self, columns.labels.value(series))?),
            };
            if columns.intervals[row] as usize >= self.intervals {
                return Err(Error::internal(
                    "a partial series has an interval that does not exist",
                ));
            }
            if !columns.is_exemplar(row) {
                self.merge_cell(&columns, has_weights, row, place)?;
                continue;
            }
            let mut candidate = || columns.exemplar(row, labels.of(columns.exemplar_labels(row))?);
            take(self, columns.slot(row, place), columns.exemplar_hash(row), &mut candidate)?;
        }
        Ok(())
    }

    fn merge_cell(
        &mut self,
        columns: &Columns<'_>,
        has_weights: bool,
        row: usize,
        place: usize,
    ) -> Result<()> {
        let (at, bucket, count) =
            (columns.intervals[row] as usize, columns.bucket(row), columns.count(row));
        let corrupt =
            || Error::internal("a partial series lacks a bucket or a part of an estimate");
        let mut grown = 0;
        match self.cells(place) {
            Cells::Counts(cells) => cells[at] += count,
            Cells::Values(counts) => {
                counts.merge(columns.value_counts(row), at as u32)?;
                grown = counts.newly_needed_bytes();
            }
            Cells::Numbers(cells) => cells[at].merge(&columns.numbers(row)),
            Cells::Buckets(cells) => {
                let mut add = |(bucket, count): (i32, u64)| {
                    let bucket = usize::try_from(bucket).ok().filter(|it| *it < BUCKETS)?;
                    Some(cells[at].add(bucket, count))
                };
                let added: Option<usize> = match columns.value_counts(row) {
                    [] => add((bucket, count)),
                    encoded => bucket_counts::decode(encoded).ok_or_else(corrupt)?.map(add).sum(),
                };
                grown = added.ok_or_else(corrupt)?;
            }
            Cells::Sketches(cells) => {
                cells[at].extremes.merge(columns.extremes(row));
                grown = match columns.value_counts(row) {
                    [] => cells[at].add(bucket, count),
                    encoded => cells[at].merge(encoded).ok_or_else(corrupt)?,
                };
            }
            Cells::WeightedCounts(cells) if !has_weights => {
                cells[at].merge(&Estimate::of_count(count))
            }
            Cells::WeightedNumbers(cells) if !has_weights => {
                cells[at].merge(&NumberEstimate::of_cell(&columns.numbers(row)))
            }
            Cells::WeightedBuckets(cells) if !has_weights => {
                cells[at].extremes.merge(columns.extremes(row));
                let cell = &mut cells[at].buckets;
                let known = cell.len();
                let mut add =
                    |(key, count)| cell.entry(key).or_default().merge(&Estimate::of_count(count));
                match columns.value_counts(row) {
                    [] => add((bucket, count)),
                    encoded => bucket_counts::decode(encoded).ok_or_else(corrupt)?.for_each(add),
                }
                grown = (cell.len() - known) * sparse_bytes::<Estimate>();
            }
            Cells::WeightedCounts(cells) => {
                let (weight, mut sums) = columns.estimate(row);
                cells[at].merge(&Estimate::read(weight, &mut sums).ok_or_else(corrupt)?);
            }
            Cells::WeightedNumbers(cells) => {
                let (weight, mut sums) = columns.estimate(row);
                cells[at].merge(&NumberEstimate::read(weight, &mut sums).ok_or_else(corrupt)?);
            }
            Cells::WeightedBuckets(cells) => {
                let (weight, mut sums) = columns.estimate(row);
                cells[at].extremes.merge(columns.extremes(row));
                let cell = &mut cells[at].buckets;
                let known = cell.len();
                cell.entry(bucket)
                    .or_default()
                    .merge(&Estimate::read(weight, &mut sums).ok_or_else(corrupt)?);
                grown = (cell.len() - known) * sparse_bytes::<Estimate>();
            }
        }
        self.reserve_growth(grown)
    }

    /// Returns the series as a batch with the [`schema`](super::batch::schema) of partial series.
    /// The first rows are the cells: one row per interval (and bucket) with spans. The exemplars
    /// follow in any order. The batch carries its memory reservation. Many histograms are
    /// packed into one row per cell. Errors: `Internal`, `Exhausted`.
    pub fn to_batch(&self) -> Result<RecordBatch> {
        self.encode(0..self.intervals, self.kind == CellKind::Buckets)
    }

    /// Returns the first of as many last `intervals` as fill a large batch.
    pub fn start_of_batch(&self, intervals: Range<usize>) -> usize {
        /// Fewer cells are not worth counting.
        const CELLS_MIN: usize = LARGE_BATCH_ROWS / 4;
        if self.kind == CellKind::Values || self.len() * intervals.len() < CELLS_MIN {
            return intervals.start;
        }
        let mut rows = 0;
        let is_full = |&at: &usize| {
            rows += self.rows_in(&(at..at + 1));
            rows >= LARGE_BATCH_ROWS
        };
        intervals.clone().rfind(is_full).unwrap_or(intervals.start)
    }

    fn rows_in(&self, intervals: &Range<usize>) -> usize {
        self.series.iter().map(|(_, cells)| cells.filled(intervals)).sum()
    }

    /// Returns the rows of some of the intervals as a batch. Cost: grows with these rows and the
    /// labels of all series.
    pub fn to_batch_of(&self, intervals: Range<usize>) -> Result<RecordBatch> {
        self.encode(intervals, false)
    }

    fn encode(&self, intervals: Range<usize>, may_pack: bool) -> Result<RecordBatch> {
        let held = self.memory.another();
        let label_bytes: usize = self.series.iter().map(|(key, _)| key.len()).sum();
        check_label_bytes(label_bytes)?;
        let rows = self.rows_in(&intervals);
        let value_bytes = |(_, cells): &(_, Cells)| cells.encoded_bytes_max(&intervals);
        let value_bytes: usize = self.series.iter().map(value_bytes).sum();
        let is_packed = may_pack && rows > LARGE_BATCH_ROWS;
        let histograms = |(_, cells): &(_, Cells)| match cells {
            Cells::Buckets(cells) => cells.in_use().filter(|it| !it.is_empty()).count(),
            _ => 0,
        };
        let (rows, value_bytes) = if is_packed {
            (self.series.iter().map(histograms).sum::<usize>(), rows * ENTRY_BYTES)
        } else {
            (rows, value_bytes)
        };
        let row_bytes = if self.has_weights() { ROW_BYTES } else { PLAIN_ROW_BYTES };
        held.grow(label_bytes + rows * row_bytes + value_bytes).map_err(|error| {
            let error = error.context("emitting the query's series");
            // Sparse series take less memory than their batch, so they first fail here.
            if self.len() > self.dense { too_many_series(error, self.len() - 1) } else { error }
        })?;
        let within = |(_, candidate): &(Slot, &Candidate)| {
            intervals.contains(&(candidate.interval as usize))
        };
        let exemplars: Vec<_> = self.exemplars.iter().filter(within).collect();
        let exemplar_bytes =
            exemplars.iter().map(|(_, candidate)| 2 * ROW_BYTES + candidate_bytes(candidate)).sum();
        held.grow(exemplar_bytes).map_err(|error| error.context("emitting exemplars"))?;
        let mut rows = Rows::with_capacity(rows + exemplars.len(), value_bytes);
        for (place, (_, cells)) in self.series.iter().enumerate() {
            match cells {
                Cells::Buckets(cells) if is_packed => {
                    rows.push_packed(place as i32, cells, &intervals)
                }
                cells => rows.push_cells(place as i32, cells, &intervals),
            }
        }
        exemplars.iter().for_each(|&(slot, candidate)| rows.push_exemplar(slot, candidate));
        if let (most @ 1.., false) = (self.exemplars.by_turns(), exemplars.is_empty()) {
            rows.note_turns(most);
        }
        let labels = BinaryArray::from_iter_values(self.series.iter().map(|(key, _)| key));
        held.attach(rows.finish(labels)?)
    }
}

/// Checks that the labels fit into one array, whose offsets have 32 bits. Errors: `Exhausted`.
fn check_label_bytes(bytes: usize) -> Result<()> {
    if i32::try_from(bytes).is_ok() {
        return Ok(());
    }
    Err(Error::exhausted(format!(
        "the series of the query have {bytes} bytes of labels: group by fewer values"
    )))
}

#[cfg(test)]
mod tests;
