//! Adds the spans of a frame to series, column by column.
//!
//! Nothing is allocated per span. The fields of `by` become small numbers first
//! ([`codes`](super::codes)), so that spans are grouped by numbers instead of values.

mod counted;

use std::sync::Arc;

use arrow::{array::Array, buffer::BooleanBuffer, record_batch::RecordBatch};
use skein_base::{error::Result, memory::Reservation, time::intervals::Intervals};
use skein_eval::{ColumnNeeds, Frame};
use skein_source::SourceRef;
use skein_spans::schema::Column;
use skein_traceql::{MetricsFunction, Pipeline};

pub use self::counted::{CountedSpans, ExampleSpan};
use super::{
    batch::Columns,
    cells::{BUCKETS, BUCKETS_BYTES, Cells, bucket_of, sparse_bytes},
    chosen::{Chosen, ChosenTrace},
    compare::{self, Compared},
    detail::{Detail, Extrapolation},
    estimate::Weight,
    exemplars::Stretches,
    grid::{CELL_BYTES, CELLS_MAX, Grid},
    groups::{Groups, KnownSeries},
    numbers::{Number, Numbers, value_field},
    partial::{Partial, too_many_series},
    pick::Picker,
    sketch,
    slots::Grouped,
    traces::FrameTraces,
    weighted::{TraceCells, bucket_by},
    weights,
};

/// Memory per chosen row: its position, interval, group, cell, and the code of a value.
const CHOSEN_BYTES: usize = 5 * size_of::<u32>();

/// The estimated size of the values and labels of one group.
const GROUP_BYTES: usize = 200;

/// The most rows of a small batch of partial series. Hundreds of small blocks have nearly the same
/// rows, so each partition can add them up before it sends them.
const SMALL_BATCH_ROWS: usize = 1024;
/// The most cells that an observer keeps for small batches. Each partition has its own copy of them.
const SMALL_SERIES_CELLS: usize = 1 << 15;

/// The conditions under which other queries can reuse the partial series of a row group.
#[derive(Debug, Clone)]
pub struct Reuse {
    /// The function, its options and the length of exemplar stretches, as text. The scan puts the
    /// pipeline before it. Together they are all that the series depend on, besides the rows that
    /// are read and the intervals.
    pub shape: Arc<str>,
    /// True if the series also depend on where the window cuts the row group, because spans outside
    /// must not be counted.
    pub by_window: bool,
}

/// Adds the chosen spans of frames to partial series.
#[derive(Debug)]
pub struct Observer {
    function: MetricsFunction,
    intervals: Intervals,
    detail: Detail,
    picker: Option<Picker>,
    partial: Partial,
    known: KnownSeries,
}

impl Observer {
    /// Creates an observer without series, for the spans that `pipeline` keeps. `memory` reserves
    /// the memory of the series.
    pub fn new(
        pipeline: &Pipeline,
        function: MetricsFunction,
        intervals: Intervals,
        detail: &Detail,
        memory: Reservation,
    ) -> Self {
        let partial = Partial::new(detail.cell_kind(&function), intervals.count(), memory);
        // The series of a row group are the same with and without a sample, also in the cache.
        let detail = Detail { sample: None, ..detail.for_function(&function) };
        let picker =
            (detail.exemplars > 0).then(|| Picker::new(pipeline, &function, &intervals, &detail));
        Self { function, intervals, detail, picker, partial, known: KnownSeries::default() }
    }

    /// Creates an observer for the same spans in other intervals. `memory` reserves the memory of
    /// its series. Exemplars are chosen from the same stretches of time as before.
    pub fn in_intervals(&self, intervals: Intervals, memory: Reservation) -> Self {
        let partial =
            Partial::new(self.detail.cell_kind(&self.function), intervals.count(), memory);
        let picker = self.picker.as_ref().map(|picker| picker.in_intervals(&intervals));
        Self {
            function: self.function.clone(),
            intervals,
            detail: self.detail.clone(),
            picker,
            partial,
            known: KnownSeries::default(),
        }
    }

    /// Says how other queries can reuse these series. None if they cannot.
    pub fn reuse(&self) -> Option<Reuse> {
        let stretches = self.picker.as_ref().map(Picker::stretches);
        if stretches.is_some_and(|stretches| !stretches.on_grid(&self.intervals)) {
            return None;
        }
        // `by_window` allows reuse only for windows that cut the row group in the same place. This
        // is needed if spans outside the window can change the result. First, `compare()` returns
        // one series per value of an attribute, but only a total if there are too many values.
        // Values from outside would count towards that limit. Second, a series keeps one exemplar
        // per stretch of time and class of values. If the stretch reaches beyond the window, a span
        // from outside may take the place of one inside.
        let counts_outside = matches!(self.function, MetricsFunction::Compare { .. });
        let by_window = counts_outside
            || stretches.is_some_and(|stretches| !stretches.are_whole(&self.intervals));
        let stretch = stretches.map_or(0, Stretches::length);
        Some(Reuse {
            shape: format!("{} | {:?} | {stretch}", self.function, self.detail).into(),
            by_window,
        })
    }

    /// Returns true if no series were added since they were last taken.
    pub fn is_empty(&self) -> bool {
        self.partial.is_empty()
    }

    /// Takes the series that were added since the last call.
    pub fn take_partial(&mut self) -> Partial {
        self.known = KnownSeries::default();
        self.partial.take()
    }

    /// Adds partial series of the same function in the same intervals, if they are small. Returns
    /// false if they were not added. Not for `compare()`. Errors: `Exhausted`, `Internal`.
    pub fn merge_if_small(&mut self, series: &RecordBatch) -> Result<bool> {
        let most = self.partial.len() + Columns::of(series)?.labels.len();
        let is_small = series.num_rows() <= SMALL_BATCH_ROWS
            && most.saturating_mul(self.intervals.count()) <= SMALL_SERIES_CELLS;
        if is_small {
            self.partial.merge_batch(series)?;
        }
        Ok(is_small)
    }

    /// Adds partial series of the same function in the same intervals. Errors: `Exhausted` for
    /// too many series, `Internal` for series of another function.
    pub fn merge(&mut self, series: &RecordBatch) -> Result<()> {
        self.partial.merge_batch(series)
    }

    /// Returns the columns to read: start times, grouping, values, and the fields for weights and
    /// exemplars. For `compare()` these are only the columns that select its spans.
    pub fn needs(&self, source: &SourceRef) -> ColumnNeeds {
        let mut needs = match &self.function {
            MetricsFunction::Compare { selection, .. } => compare::needs(selection, source),
            _ => ColumnNeeds::default(),
        };
        FrameTraces::add_needs(&mut needs, source);
        needs.add(Column::StartOffset);
        self.function
            .by()
            .iter()
            .chain(value_field(&self.function))
            .for_each(|field| needs.add_field(field, source));
        if let Some(extrapolation) = &self.detail.extrapolation {
            weights::add_needs(&mut needs, extrapolation, source);
        }
        if let Some(picker) = &self.picker {
            picker.add_needs(&mut needs, source);
        }
        needs
    }

    /// If the function is `compare()`, selects the spans of `frame` to compare. Otherwise returns
    /// None. `frame` must be a whole row group with the columns of [`Observer::needs`]. The caller
    /// then loads the attributes of the selected spans and calls [`compare`](Self::compare) instead
    /// of [`observe`](Self::observe). Errors: `Data`, `Exhausted`.
    pub fn compared(&mut self, frame: &Frame, rows: &BooleanBuffer) -> Result<Option<Compared>> {
        match &self.function {
            MetricsFunction::Compare { selection, window, .. } => {
                let chosen = Chosen::of(frame, &FrameTraces::of(frame)?, rows, &self.intervals)?;
                Compared::of(frame, rows, chosen, selection, *window, &mut self.partial).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Adds the spans of `frame` in `rows`. `frame` must be a whole row group with the columns of
    /// [`Observer::needs`]. Errors: `Exhausted` for too many series, `Data`.
    pub fn observe(&mut self, frame: &Frame, rows: &BooleanBuffer) -> Result<()> {
        debug_assert!(
            !matches!(self.function, MetricsFunction::Compare { .. }),
            "spans that are to be compared"
        );
        let traces = FrameTraces::of(frame)?;
        let chosen = Chosen::of(frame, &traces, rows, &self.intervals)?;
        if chosen.rows.is_empty() {
            return Ok(());
        }
        frame.hold(chosen.rows.len() * CHOSEN_BYTES)?;
        let groups = Groups::of(frame, &chosen, self.function.by())?;
        let count = groups.count;
        let table = (count * self.intervals.count()).min(CELLS_MAX) * CELL_BYTES;
        frame.hold(count * GROUP_BYTES + table).map_err(|error| too_many_series(error, count))?;
        let numbers = match value_field(&self.function) {
            Some(field) => Some(Numbers::of(frame.vector_of_spans(field)?)),
            None => None,
        };
        let grid = if numbers.is_none() { Grid::of(&chosen, &groups.rows, count) } else { None };
        let places = match (&self.detail.extrapolation, &numbers) {
            (Some(extrapolation), numbers) => self.add_weighted(
                frame,
                &traces,
                &chosen,
                &groups,
                numbers.as_ref(),
                &extrapolation.clone(),
            )?,
            (None, None) => self.count(&chosen, &groups, grid.as_ref())?,
            (None, Some(numbers)) => self.add_values(&chosen, &groups, numbers)?,
        };
        match &self.picker {
            Some(picker) => {
                let grouped = Grouped { chosen: &chosen, groups: &groups.rows, count, grid };
                let place = |_: &mut Partial, group: usize| Ok(places[group]);
                picker.pick(&mut self.partial, place, frame, &traces, &grouped, numbers.as_ref())
            }
            None => Ok(()),
        }
    }

    /// Adds spans for `compare()` whose attributes are loaded. If spans were sampled, those with
    /// the same weight are added together. Mostly all spans have the same weight. Errors: those of
    /// [`observe`](Self::observe).
    pub fn compare(&mut self, frame: &Frame, compared: &Compared) -> Result<()> {
        if compared.chosen.rows.is_empty() {
            return Ok(());
        }
        let (spans, chosen) = compared.spans(frame);
        spans.hold(spans.len() * compare::SLOT_BYTES)?;
        match &self.detail.extrapolation {
            None => {
                compare::observe(&mut self.partial, spans, chosen, &compared.selected, Weight::ONE)?
            }
            Some(extrapolation) => {
                let weights = weights::weights_of(frame, &compared.chosen.rows, extrapolation)?;
                let mut distinct = weights.clone();
                distinct.sort_unstable();
                distinct.dedup();
                for weight in distinct {
                    let (chosen, selected) =
                        chosen.having(|at| weights[at] == weight, &compared.selected);
                    compare::observe(&mut self.partial, spans, &chosen, &selected, weight)?;
                }
            }
        }
        match &self.picker {
            Some(picker) => picker.pick_compared(&mut self.partial, frame, compared),
            None => Ok(()),
        }
    }

    /// Counts spans. If there is a `grid`, its cells are added instead of single spans.
    fn count(&mut self, chosen: &Chosen, groups: &Groups, grid: Option<&Grid>) -> Result<Places> {
        let mut places = vec![None; groups.count];
        let Some(grid) = grid else {
            for (&group, &at) in groups.rows.iter().zip(&chosen.intervals) {
                let place = self.place(&mut places, groups, group)?;
                if let Cells::Counts(cells) = self.partial.cells(place) {
                    cells[at as usize] += 1;
                }
            }
            return Ok(places);
        };
        for (group, counts) in grid.counts().chunks_exact(grid.width()).enumerate() {
            if counts.iter().any(|&count| count > 0) {
                let place = self.place(&mut places, groups, group as u32)?;
                if let Cells::Counts(cells) = self.partial.cells(place) {
                    cells[grid.first()..]
                        .iter_mut()
                        .zip(counts)
                        .for_each(|(cell, count)| *cell += count);
                }
            }
        }
        Ok(places)
    }

    fn add_values(
        &mut self,
        chosen: &Chosen,
        groups: &Groups,
        numbers: &Numbers,
    ) -> Result<Places> {
        let mut places = vec![None; groups.count];
        let mut grown = 0;
        for ((&group, &at), &row) in groups.rows.iter().zip(&chosen.intervals).zip(&chosen.rows) {
            let Some(number) = numbers.get(row as usize) else { continue };
            let place = self.place(&mut places, groups, group)?;
            match (self.partial.cells(place), number) {
                (Cells::Numbers(cells), number) => cells[at as usize].add(number.as_f64()),
                (Cells::Buckets(cells), Number::Int(value)) => {
                    if let Some(bucket) = bucket_of(value) {
                        let cell = cells[at as usize].get_or_insert_with(|| {
                            grown += BUCKETS_BYTES;
                            Box::new([0; BUCKETS])
                        });
                        cell[bucket] += 1;
                    }
                }
                (Cells::Sketches(cells), number) => {
                    if let Some(bucket) = sketch::key_of(number.as_f64()) {
                        let count = cells[at as usize].entry(bucket).or_default();
                        grown += if *count == 0 { sparse_bytes::<u64>() } else { 0 };
                        *count += 1;
                    }
                }
                _ => {}
            }
        }
        self.partial.hold(grown)?;
        Ok(places)
    }

    fn add_weighted(
        &mut self,
        frame: &Frame,
        traces: &FrameTraces<'_>,
        chosen: &Chosen,
        groups: &Groups,
        numbers: Option<&Numbers>,
        extrapolation: &Extrapolation,
    ) -> Result<Places> {
        let mut places = vec![None; groups.count];
        let weights = weights::weights_of(frame, &chosen.rows, extrapolation)?;
        let by_bucket = bucket_by(&self.detail, &self.function);
        let mut trace = TraceCells::default();
        for ChosenTrace { spans, .. } in chosen.traces(traces) {
            for (at, &weight) in spans.clone().zip(&weights[spans]) {
                let number = match numbers.map(|numbers| numbers.get(chosen.rows[at] as usize)) {
                    None => Number::Int(0),
                    Some(Some(number)) => number,
                    Some(None) => continue,
                };
                if let Some(bucket) = by_bucket.map_or(Some(0), |bucket_of| bucket_of(number)) {
                    let place = self.place(&mut places, groups, groups.rows[at])?;
                    trace.add((place, chosen.intervals[at], bucket), weight, number.as_f64());
                }
            }
            trace.flush(&mut self.partial)?;
        }
        Ok(places)
    }

    /// Returns the position of the series of a group. Creates the series if necessary.
    fn place(
        &mut self,
        places: &mut [Option<usize>],
        groups: &Groups,
        group: u32,
    ) -> Result<usize> {
        if let Some(place) = places[group as usize] {
            return Ok(place);
        }
        let place = self.known.place(&mut self.partial, &self.function, groups, group)?;
        places[group as usize] = Some(place);
        Ok(place)
    }
}

/// The position of each group's series. None for groups without spans.
type Places = Vec<Option<usize>>;
