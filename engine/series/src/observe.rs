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
    cells::{BUCKETS, Cells},
    chosen::Chosen,
    compare::{self, Compared, DistinctValues, HighCardinality, ListedSpans},
    detail::{Detail, takes_weights},
    estimate::Weight,
    exemplars::Stretches,
    grid::{COUNTERS_MAX, Grid},
    groups::{Groups, KnownSeries},
    numbers::{Bucketing, Number, Numbers, value_field},
    partial::{Partial, too_many_series},
    pick::Picker,
    sketch::Accuracy,
    slots::Grouped,
    traces::FrameTraces,
    weighted::TraceCells,
    weights,
};

/// Memory per chosen row: its number, its group, and up to three copies of a value.
const CHOSEN_BYTES: usize = 2 * size_of::<u32>() + 3 * size_of::<i64>();

/// The estimated size of the values and labels of one group.
const GROUP_BYTES: usize = 200;

/// If the groups of a frame have fewer spans per interval, these are not counted in a grid of buckets.
const SPANS_PER_CELL_MIN: usize = 16;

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
    /// True while [`observe_unweighted`](Self::observe_unweighted) runs.
    ignores_weights: bool,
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
        let mut partial = Partial::new(detail.cell_kind(&function), intervals.count(), memory);
        partial.exemplars_mut().take_turns(detail.exemplars_by_turns());
        // A sample and intervals do not change the series of a row group, so these queries share
        // their entries in the cache.
        let detail = Detail { sample: None, confidence: false, ..detail.for_function(&function) };
        let picker =
            (detail.exemplars > 0).then(|| Picker::new(pipeline, &function, &intervals, &detail));
        Self {
            function,
            intervals,
            detail,
            picker,
            partial,
            known: KnownSeries::default(),
            ignores_weights: false,
        }
    }

    /// Creates an observer for the same spans in other intervals. `memory` reserves the memory of
    /// its series. Exemplars are chosen from the same stretches of time as before.
    pub fn in_intervals(&self, intervals: Intervals, memory: Reservation) -> Self {
        let mut partial =
            Partial::new(self.detail.cell_kind(&self.function), intervals.count(), memory);
        partial.exemplars_mut().take_turns(self.detail.exemplars_by_turns());
        let picker = self.picker.as_ref().map(|picker| picker.in_intervals(&intervals));
        Self {
            function: self.function.clone(),
            intervals,
            detail: self.detail.clone(),
            picker,
            partial,
            known: KnownSeries::default(),
            ignores_weights: false,
        }
    }

    /// Returns the time grid of the series.
    pub fn intervals(&self) -> Intervals {
        self.intervals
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
        // from outside may take the place of one inside. If the series take turns, any such span may.
        let counts_outside = matches!(self.function, MetricsFunction::Compare { .. });
        let by_window = counts_outside
            || self.detail.exemplars_by_turns() > 0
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

    /// Returns the reserved memory of the series.
    pub fn reserved_bytes(&self) -> usize {
        self.partial.reserved_bytes()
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

    /// If all spans of `group` start in one interval, and no exemplar needs their starts, returns
    /// this interval. That is common for instant queries and long steps.
    fn only_interval(&self, source: &SourceRef, group: usize) -> Option<u32> {
        let (rows, mut finder) = (&source.row_groups()[group], self.intervals.finder());
        let first = finder.find(rows.trace_start_min)?;
        let is_known = self.picker.is_none() && !source.may_lack_starts();
        (is_known && finder.find(rows.trace_end_max) == Some(first)).then_some(first)
    }

    /// Returns true if [`choose`](Self::choose) runs for `group`.
    fn is_timed(&self, source: &SourceRef, group: usize) -> bool {
        matches!(self.function, MetricsFunction::Compare { .. })
            || self.only_interval(source, group).is_none()
    }

    /// Selects the rows in `rows` whose start, or end with `by_end`, is in one of the intervals.
    fn choose(
        &self,
        frame: &Frame,
        traces: &FrameTraces<'_>,
        rows: &BooleanBuffer,
    ) -> Result<Chosen> {
        let choose = if self.detail.by_end { Chosen::by_end } else { Chosen::of };
        choose(frame, traces, rows, &self.intervals)
    }

    /// Returns the columns to read from row group `group`: start times, grouping, values, and the
    /// fields for weights and exemplars. For `compare()` these are only the columns that select its
    /// spans.
    pub fn needs(&self, source: &SourceRef, group: usize) -> ColumnNeeds {
        let mut needs = match &self.function {
            MetricsFunction::Compare { selection, .. } => compare::needs(selection, source),
            _ => ColumnNeeds::default(),
        };
        FrameTraces::add_needs(&mut needs, source);
        if self.only_interval(source, group).is_none() {
            needs.add(Column::StartOffset);
        }
        if self.detail.by_end && self.is_timed(source, group) {
            needs.add(Column::Duration);
        }
        self.function
            .by()
            .iter()
            .chain(value_field(&self.function))
            .for_each(|field| needs.add_field(field, source));
        if takes_weights(&self.function) {
            weights::add_needs(&mut needs, self.detail.extrapolation.as_ref(), source);
        }
        needs.add_all(&self.needs_of_exemplars(source));
        needs
    }

    /// Returns the columns of [`needs`](Self::needs) that the labels of exemplars are read from.
    pub fn needs_of_exemplars(&self, source: &SourceRef) -> ColumnNeeds {
        let mut needs = ColumnNeeds::default();
        self.picker.iter().for_each(|picker| picker.add_needs(&mut needs, source));
        needs
    }

    /// Adds the attributes of which `compare()` has counted too many values to `known`.
    pub fn note_high_cardinality(&self, known: &mut HighCardinality) {
        known.learn(&self.partial);
    }

    /// Adds the values that `compare()` has counted to `distinct`.
    pub fn note_values(&mut self, distinct: &mut DistinctValues) {
        self.partial.attributes().into_iter().for_each(|(key, counts)| distinct.add(key, counts));
    }

    /// Makes `compare()` count only the totals of the `known` attributes. Errors: `Exhausted`.
    pub fn assume(&mut self, known: &HighCardinality) -> Result<()> {
        known.apply(&mut self.partial)
    }

    /// Returns the columns that `compare()` reads besides [`needs`](Self::needs) if `frame` has a
    /// match.
    pub fn compared_needs(&mut self, frame: &Frame, with_events: bool) -> ColumnNeeds {
        compare::all_needs(frame, &mut self.partial, with_events)
    }

    /// If the function is `compare()`, selects the spans of `frame` to compare. Otherwise returns
    /// None. `frame` must be a whole row group with the columns of [`Observer::needs`]. The caller
    /// then loads the attributes of the selected spans and calls [`compare`](Self::compare) instead
    /// of [`observe`](Self::observe). Errors: `Data`, `Exhausted`.
    pub fn compared(&mut self, frame: &Frame, rows: &BooleanBuffer) -> Result<Option<Compared>> {
        match &self.function {
            MetricsFunction::Compare { selection, window, .. } => {
                let chosen = self.choose(frame, &FrameTraces::of(frame)?, rows)?;
                Compared::of(frame, rows, chosen, selection, *window, &mut self.partial).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Returns true for a `compare()` whose counts depend only on the second in which each span starts.
    /// Takes the intervals of the query: for the cache, a row group may get one that fits only itself.
    pub fn compares_whole_seconds(&self, intervals: &Intervals) -> bool {
        const SECOND_NANOS: u64 = 1_000_000_000;
        let MetricsFunction::Compare { window, .. } = &self.function else { return false };
        let (after, until) = window.unwrap_or_default();
        let bounds =
            [intervals.start(), intervals.step(), after.unsigned_abs(), until.unsigned_abs()];
        !self.detail.by_end && bounds.iter().all(|it| it.is_multiple_of(SECOND_NANOS))
    }

    /// Gives `compared` all span attributes of its spans, before it is loaded. This observer must then
    /// count it.
    pub fn use_listed(&mut self, compared: &mut Compared, listed: ListedSpans) {
        compared.list(listed, &mut self.partial);
    }

    /// Adds the spans of `frame` in `rows`. `frame` must be the whole row group `group`, with the
    /// columns of [`Observer::needs`] in these rows. Errors: `Exhausted` for too many series, `Data`.
    pub fn observe(&mut self, frame: &Frame, group: usize, rows: &BooleanBuffer) -> Result<()> {
        debug_assert!(
            !matches!(self.function, MetricsFunction::Compare { .. }),
            "spans that are to be compared"
        );
        let traces = FrameTraces::of(frame)?;
        let chosen = match self.only_interval(frame.source(), group) {
            Some(interval) => Chosen::in_interval(rows, interval),
            None => self.choose(frame, &traces, rows)?,
        };
        if chosen.rows.is_empty() {
            return Ok(());
        }
        frame.hold(chosen.rows.len() * CHOSEN_BYTES)?;
        let groups = Groups::of(frame, &chosen, self.function.by())?;
        let count = groups.count;
        let table = (count * chosen.range().1 * BUCKETS).min(COUNTERS_MAX) * size_of::<u32>();
        frame.hold(count * GROUP_BYTES + table).map_err(|error| too_many_series(error, count))?;
        let numbers = match value_field(&self.function) {
            Some(field) => Some(Numbers::of(chosen.vector(frame, field)?)),
            None => None,
        };
        let mut places = Places { groups: &groups, known: vec![None; count] };
        let certain = || self.partial.has_weights().then(|| vec![Weight::ONE; chosen.rows.len()]);
        let bucketing = Bucketing::of(&self.function, &self.detail);
        match (self.weights_of(frame, &chosen)?.or_else(certain), &numbers, bucketing) {
            (Some(weights), numbers, _) => {
                self.add_weighted(&traces, &chosen, &mut places, numbers.as_ref(), &weights)?
            }
            (None, None, _) => self.count(&chosen, &mut places)?,
            (None, Some(numbers), None) => self.add_numbers(&chosen, &mut places, numbers)?,
            (None, Some(numbers), Some(Bucketing::Powers)) => {
                self.add_powers(&chosen, &mut places, numbers)?
            }
            (None, Some(numbers), Some(Bucketing::Sketch(accuracy))) => {
                self.add_to_sketches(&chosen, &mut places, numbers, accuracy)?
            }
        }
        let Some(picker) = &self.picker else { return Ok(()) };
        let grouped = Grouped { chosen: &chosen, groups: &groups.rows, count };
        picker.pick(&mut self.partial, &places.known, frame, &traces, &grouped, numbers.as_ref())
    }

    /// Works like [`observe`](Self::observe), but counts each span once, whatever its weight.
    pub fn observe_unweighted(
        &mut self,
        frame: &Frame,
        group: usize,
        rows: &BooleanBuffer,
    ) -> Result<()> {
        self.ignores_weights = true;
        let observed = self.observe(frame, group, rows);
        self.ignores_weights = false;
        observed
    }

    /// Adds spans for `compare()` whose attributes are loaded. If spans have weights, those with
    /// the same weight are added together. Mostly there are only one or two weights. Errors: those of
    /// [`observe`](Self::observe).
    pub fn compare(&mut self, frame: &Frame, compared: &Compared) -> Result<()> {
        if compared.chosen.rows.is_empty() {
            return Ok(());
        }
        let ((spans, chosen), listed) = (compared.spans(frame), compared.listed());
        spans.hold(spans.len() * compare::SLOT_BYTES)?;
        match self.weights_of(frame, &compared.chosen)? {
            None => compare::observe(
                &mut self.partial,
                spans,
                chosen,
                &compared.selected,
                listed,
                &compared.counted,
                Weight::ONE,
            )?,
            Some(weights) => {
                let mut distinct = weights.clone();
                distinct.sort_unstable();
                distinct.dedup();
                for weight in distinct {
                    let own = || (0..weights.len()).filter(|&at| weights[at] == weight);
                    let selected: Vec<bool> = own().map(|at| compared.selected[at]).collect();
                    let chosen = chosen.only(own());
                    compare::observe(
                        &mut self.partial,
                        spans,
                        &chosen,
                        &selected,
                        listed,
                        &compared.counted,
                        weight,
                    )?;
                }
            }
        }
        match &self.picker {
            Some(picker) => picker.pick_compared(&mut self.partial, frame, compared),
            None => Ok(()),
        }
    }

    /// Returns the weight of each chosen span, or None if all count once.
    fn weights_of(&self, frame: &Frame, chosen: &Chosen) -> Result<Option<Vec<Weight>>> {
        if self.ignores_weights || !takes_weights(&self.function) {
            return Ok(None);
        }
        let weights = weights::weights_of(frame, &chosen.rows, self.detail.extrapolation.as_ref())?;
        frame.hold(weights.as_deref().map_or(0, size_of_val))?;
        Ok(weights)
    }

    /// Calls `add` with the cells and the interval of each chosen span whose item is not None.
    #[inline(always)]
    fn for_spans<T>(
        &mut self,
        chosen: &Chosen,
        places: &mut Places<'_>,
        item: impl Fn(usize) -> Option<T>,
        mut add: impl FnMut(&mut Cells, usize, T),
    ) -> Result<()> {
        let groups = &places.groups.rows;
        for (spans, interval) in chosen.runs() {
            for (&group, at) in groups[spans.clone()].iter().zip(spans) {
                if let Some(item) = item(at) {
                    let place = self.place(places, group)?;
                    add(self.partial.cells(place), interval as usize, item);
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, chosen: &Chosen, places: &mut Places<'_>) -> Result<()> {
        let add = |cells: &mut Cells, at: usize, count: u32| {
            if let Cells::Counts(cells) = cells {
                cells[at] += u64::from(count);
            }
        };
        let Some(grid) = Grid::of(chosen, &places.groups.rows, places.groups.count) else {
            return self.for_spans(chosen, places, |_| Some(1), add);
        };
        for (group, interval, counts) in grid.cells() {
            let place = self.place(places, group)?;
            add(self.partial.cells(place), interval as usize, counts[0]);
        }
        Ok(())
    }

    fn add_numbers(
        &mut self,
        chosen: &Chosen,
        places: &mut Places<'_>,
        numbers: &Numbers,
    ) -> Result<()> {
        let add = |cells: &mut Cells, at: usize, number: Number| {
            if let Cells::Numbers(cells) = cells {
                cells[at].add(number.as_f64());
            }
        };
        self.for_spans(chosen, places, |at| numbers.get(at), add)
    }

    /// Counts numbers by their powers of two.
    fn add_powers(
        &mut self,
        chosen: &Chosen,
        places: &mut Places<'_>,
        numbers: &Numbers,
    ) -> Result<()> {
        // No value that counts has the bucket 0.
        let buckets =
            numbers.map(|it| it.and_then(|it| Bucketing::Powers.bucket(it)).unwrap_or(0) as u8);
        let mut grown = 0;
        let mut add = |cells: &mut Cells, at: usize, first: usize, counts: &[u32]| {
            if let Cells::Buckets(cells) = cells {
                for (bucket, &count) in (first..).zip(counts).filter(|(_, count)| **count > 0) {
                    grown += cells[at].add(bucket, count.into());
                }
            }
        };
        let Groups { rows, count, .. } = places.groups;
        // A grid has a counter for each bucket, so it pays only if its cells have several spans.
        let is_dense = count * chosen.range().1 * SPANS_PER_CELL_MIN <= buckets.len();
        match is_dense.then(|| Grid::by_bucket(chosen, rows, *count, &buckets, BUCKETS)).flatten() {
            Some(grid) => {
                for (group, interval, counts) in grid.cells() {
                    if counts[1..].iter().any(|&count| count > 0) {
                        let place = self.place(places, group)?;
                        add(self.partial.cells(place), interval as usize, 1, &counts[1..]);
                    }
                }
            }
            None => {
                let bucket = |at: usize| (buckets[at] > 0).then_some(usize::from(buckets[at]));
                self.for_spans(chosen, places, bucket, |cells, at, bucket| {
                    add(cells, at, bucket, &[1])
                })?
            }
        }
        self.partial.hold(grown)
    }

    fn add_to_sketches(
        &mut self,
        chosen: &Chosen,
        places: &mut Places<'_>,
        numbers: &Numbers,
        accuracy: Accuracy,
    ) -> Result<()> {
        let values = numbers.map(|number| number.map_or(f64::NAN, Number::as_f64));
        let mut grown = 0;
        let mut add = |cells: &mut Cells, at: usize, values: &[f64]| {
            if let Cells::Sketches(cells) = cells {
                let cell = &mut cells[at];
                values.iter().for_each(|&value| cell.extremes.add(value));
                let keys = values.iter().map(|&value| accuracy.key_of(value).unwrap_or_default());
                grown += cell.add_all(keys);
            }
        };
        let groups = places.groups;
        let grid = Grid::of(chosen, &groups.rows, groups.count);
        match grid.filter(|_| !values.iter().any(|value| value.is_nan())) {
            Some(grid) => {
                let sorted = grid.sorted(chosen, &groups.rows, &values);
                let mut left = &sorted[..];
                for (group, interval, counts) in grid.cells() {
                    let (own, rest) = left.split_at(counts[0] as usize);
                    let place = self.place(places, group)?;
                    add(self.partial.cells(place), interval as usize, own);
                    left = rest;
                }
            }
            None => {
                let value = |at: usize| (!values[at].is_nan()).then_some([values[at]]);
                self.for_spans(chosen, places, value, |cells, at, value| add(cells, at, &value))?
            }
        }
        self.partial.hold(grown)
    }

    fn add_weighted(
        &mut self,
        traces: &FrameTraces<'_>,
        chosen: &Chosen,
        places: &mut Places<'_>,
        numbers: Option<&Numbers>,
        weights: &[Weight],
    ) -> Result<()> {
        self.partial.allow_weights()?;
        let bucketing = Bucketing::of(&self.function, &self.detail);
        let (mut trace, mut runs) = (TraceCells::default(), chosen.cursor());
        for (_, spans) in chosen.traces(traces) {
            for (at, &weight) in spans.clone().zip(&weights[spans]) {
                let Some(number) = numbers.map_or(Some(Number::Int(0)), |it| it.get(at)) else {
                    continue;
                };
                if let Some(bucket) = bucketing.map_or(Some(0), |it| it.bucket(number)) {
                    let place = self.place(places, places.groups.rows[at])?;
                    trace.add((place, runs.run_at(at).1, bucket), weight, number.as_f64());
                }
            }
            trace.flush(&mut self.partial)?;
        }
        Ok(())
    }

    /// Returns the position of the series of a group. Creates the series if necessary.
    #[inline(always)]
    fn place(&mut self, places: &mut Places<'_>, group: u32) -> Result<usize> {
        match places.known[group as usize] {
            Some(place) => Ok(place),
            None => self.first_place(places, group),
        }
    }

    #[cold]
    fn first_place(&mut self, places: &mut Places<'_>, group: u32) -> Result<usize> {
        let values = places.groups.values_of(group);
        let place = self.known.place(&mut self.partial, &self.function, values)?;
        Ok(*places.known[group as usize].insert(place))
    }
}

/// The groups of a frame, with their series.
struct Places<'a> {
    groups: &'a Groups,
    /// The position of each group's series. None for groups without counted spans.
    known: Vec<Option<usize>>,
}
