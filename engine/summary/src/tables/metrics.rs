//! Decides whether tables can answer a metrics query, and turns their rows into series.

use std::{ops::Range, sync::Arc};

use skein_base::{error::Result, time::intervals::Intervals};
use skein_catalog::manifest::IndexSegment;
use skein_series::{
    cells::{CellKind, Extremes, bucket_of},
    detail::Detail,
    numbers::{Number, value_field},
    observe::{CountedSpans, Observer},
};
use skein_spans::value::Value;
use skein_traceql::{
    FieldExpr, FieldRef, MetricsFunction, OverTime, Pipeline, SpansetExpr, SpansetOp, Stage,
};

use super::{
    SECOND_NANOS,
    chunk::{ChunkParts, SlotCount, StoredChunk},
    classes::{class_of, longest_of},
    cover::{Cover, Demand},
    filter::{DURATION_FIELD, EVENT_NAME_FIELD, Matches, OrScan, PARENT_FIELD, TableFilter},
    key_span::is_same_value,
    layout::TABLES,
    precision::PLACEHOLDER,
    ranges_of, second_of,
    unscoped::ResourceKeys,
};

/// A metrics query that tables can answer.
#[derive(Debug, Clone)]
pub struct TableQuery {
    pub(super) filter: TableFilter,
    pub(super) intervals: Intervals,
    cells: CellKind,
    /// The field whose values the function takes, if they come from keys and not from duration classes.
    value: Option<FieldRef>,
    by: Vec<FieldRef>,
    by_end: bool,
    has_exemplars: bool,
    /// True for `min_over_time` and `max_over_time`.
    pub(super) needs_extremes: bool,
}

impl TableQuery {
    /// Returns the query, or the reason why it needs a scan. The query is valid only for segments in
    /// which no span has one of `resource_keys`.
    pub fn of(
        pipeline: &Pipeline,
        function: &MetricsFunction,
        intervals: Intervals,
        detail: &Detail,
        resource_keys: ResourceKeys,
    ) -> OrScan<Self> {
        if matches!(function, MetricsFunction::Compare { .. })
            || value_field(function) == Some(&PARENT_FIELD)
        {
            return Err(format!("{function} needs individual spans"));
        }
        let own = detail.for_function(function);
        if own.extrapolation.is_some() {
            return Err("extrapolate=true needs individual spans".to_owned());
        }
        if intervals.step() < SECOND_NANOS {
            return Err("the step is below 1s".to_owned());
        }
        let filters = as_span_filters(pipeline)?;
        let filters: Vec<&FieldExpr> = filters.iter().collect();
        let cells = detail.cell_kind(function);
        let mut filter = TableFilter::exact(&filters, function.by(), resource_keys)?;
        let value = value_field(function).filter(|it| own.exact || **it != DURATION_FIELD).cloned();
        if let Some(field) = &value {
            if *field == DURATION_FIELD {
                filter.needs_custom.get_or_insert("exact=true needs individual spans".to_owned());
            }
            filter.add_field(field)?;
            filter.add_condition(&FieldExpr::Exists(Box::new(FieldExpr::Field(field.clone()))))?;
        }
        filter.check_root_fields()?;
        filter.needs_spreads = cells == CellKind::Sketches && value.is_none();
        filter.only_counts =
            !matches!(cells, CellKind::Numbers | CellKind::Sketches) || value.is_some();
        Ok(Self {
            filter,
            intervals,
            cells,
            value,
            by: function.by().to_vec(),
            by_end: own.by_end,
            has_exemplars: own.exemplars > 0,
            needs_extremes: matches!(
                function,
                MetricsFunction::OverTime { function: OverTime::Min | OverTime::Max, .. }
            ),
        })
    }

    /// Names the smallest tables of `segments` that have the query's fields, or gives the reason for a scan.
    pub fn describe(&self, segments: &[Arc<IndexSegment>]) -> String {
        let (set, finest, step) =
            (self.filter.sets[0].name(), finest_seconds(&self.filter), self.intervals.step());
        let fits = segments.iter().any(|it| self.filter.fits(it));
        let has_spans = segments.iter().any(|it| it.span_directory().is_some());
        if fits && step >= finest * SECOND_NANOS {
            if self.intervals.count() == 1 || step.is_multiple_of(finest * SECOND_NANOS) {
                let other = if has_spans { ", or span tables" } else { "" };
                return format!("{set} tables, where they exist{other}");
            }
            let rest = if has_spans { "span tables for" } else { "a scan of" };
            return format!(
                "{set} tables, and {rest} up to {finest}s per step: use a multiple of {finest}s"
            );
        }
        match &self.filter.needs_custom {
            _ if has_spans => {
                "span tables, or a scan if they lack a field: see explain=analyze".to_owned()
            }
            _ if fits => {
                format!("none: the step is below {finest}s, the resolution for these fields")
            }
            Some(reason) => format!("none: {reason}"),
            None => "none: the index segments have no tables".to_owned(),
        }
    }

    /// Returns the parts of chunks that [`observe`](Self::observe) needs.
    pub fn parts(&self) -> ChunkParts {
        ChunkParts {
            durations: !self.filter.only_counts,
            exemplars: self.has_exemplars,
            spreads: self.filter.needs_spreads,
        }
    }

    /// Returns true if the query has quantiles of the duration for each service.
    pub fn has_sketches_by_service(&self) -> bool {
        let is_service = |field: &FieldRef| match field {
            FieldRef::Attribute { name, .. } => name.as_str() == "service.name",
            _ => false,
        };
        self.filter.needs_spreads && self.by.iter().any(is_service)
    }

    /// Returns the rows that the query needs from a segment in which no span is longer than `longest_nanos`.
    pub fn demand(&self, longest_nanos: u64) -> Demand {
        // Tables know only starts. A span certainly ends in its interval if it starts early enough.
        let margin = if self.by_end { longest_nanos } else { 0 };
        let (start, step) = (self.intervals.start(), self.intervals.step());
        let whole_seconds = |at: u64| -> Range<u64> {
            let after = start + at * step;
            after.div_ceil(SECOND_NANOS)..(after + step).saturating_sub(margin) / SECOND_NANOS
        };
        Demand {
            filter: self.filter.clone(),
            intervals: (0..self.intervals.count() as u64)
                .map(whole_seconds)
                .filter(|it| !it.is_empty())
                .collect(),
            bucket_seconds: 3_600,
            seconds: ranges_of(
                start.saturating_sub(margin) / SECOND_NANOS..second_of(self.intervals.end()) + 1,
            ),
            parts: self.parts(),
            has_classes: self.filter.tests_duration()
                || self.cells != CellKind::Counts && self.value.is_none(),
        }
    }

    /// Adds the matching rows of one of the chunks of `cover` to `observer`, which must be for the
    /// same query, in intervals that contain these rows. Errors: `Data`, `Exhausted`.
    pub fn observe(
        &self,
        cover: &Cover,
        chunk: &StoredChunk,
        observer: &mut Observer,
    ) -> Result<()> {
        let slots = SlotIntervals::of(cover, chunk, observer.intervals());
        let matches = self.filter.matches_in(chunk)?;
        let mut places = Places::new(&self.by, &matches);
        if self.cells == CellKind::Counts && self.value.is_none() && !chunk.is_projected() {
            add_counts(chunk, &slots, &mut places, observer)?;
        } else {
            self.add_rows(chunk, &slots, &mut places, observer)?;
        }
        self.offer_exemplars(chunk, &slots, &places, observer)
    }

    fn add_rows(
        &self,
        chunk: &StoredChunk,
        slots: &SlotIntervals,
        places: &mut Places<'_>,
        observer: &mut Observer,
    ) -> Result<()> {
        let matches = places.matches;
        chunk.visit_runs_with(self.filter.needs_spreads, |run, spreads| {
            let (key, class) = (run[0].key, run[0].class);
            if !self.counts(matches, key, class)? {
                return Ok(());
            }
            let (span, bucket) = (matches.span(key, None), longest_of(class).and_then(bucket_of));
            let number = self.value.as_ref().map(|it| observer.number_of(&span.get(it)?));
            if matches!(number, Some(None)) {
                return Ok(());
            }
            for row in run {
                let Some(interval) = slots.of_second(row.second) else { continue };
                let place = places.of_key(key, observer)?;
                let (count, sum_nanos) = (row.count, row.sum_nanos);
                let spans = CountedSpans { place, interval, bucket, count, sum_nanos };
                if let Some(number) = number.flatten() {
                    observer.add_equal_numbers(&spans, number)?;
                } else if self.filter.needs_spreads {
                    let extremes =
                        Extremes { min: row.min_nanos as f64, max: row.max_nanos as f64 };
                    match chunk.listed_spreads() {
                        Some(own) => observer.add_buckets(&spans, extremes, own.buckets(row))?,
                        None => observer.add_buckets(&spans, extremes, spreads.buckets(row))?,
                    }
                } else {
                    observer.add_counted(&spans)?;
                    observer.add_extremes(&spans, row.min_nanos, row.max_nanos);
                }
            }
            Ok(())
        })
    }

    fn offer_exemplars(
        &self,
        chunk: &StoredChunk,
        slots: &SlotIntervals,
        places: &Places<'_>,
        observer: &mut Observer,
    ) -> Result<()> {
        let matches = places.matches;
        chunk.visit_exemplars(|key, example| {
            let Some(place) = places.by_key[key as usize] else { return Ok(()) };
            let Some(interval) = slots.of_second(second_of(example.start_unix_nano)) else {
                return Ok(());
            };
            let nanos = example.duration_nanos;
            if !observer.wants_example(place, interval)
                || !self.counts(matches, key, class_of(nanos))?
            {
                return Ok(());
            }
            let span = matches.span(key, (nanos >= 0).then_some(nanos));
            let value_of = move |field: &FieldRef| match span.get(field) {
                // A key does not know the parent number of a span that is no root.
                Some(Value::Int(0)) if *field == PARENT_FIELD => Value::Nil,
                Some(Value::String(text)) if &*text == PLACEHOLDER => Value::Nil,
                Some(Value::String(text)) if text.is_empty() && *field == EVENT_NAME_FIELD => {
                    Value::Nil
                }
                value => value.unwrap_or(Value::Nil),
            };
            let spans =
                CountedSpans { place, interval, bucket: bucket_of(nanos), count: 1, sum_nanos: 0 };
            let number = self.value.as_ref().and_then(|it| observer.number_of(&span.get(it)?));
            observer
                .offer_example(&spans, &example, number.map(Number::as_f64), move || Ok(value_of))
        })
    }

    /// Returns true if the spans with this key and class match, and have a value for the function.
    #[inline]
    fn counts(&self, matches: &Matches<'_>, key: u32, class: u8) -> Result<bool> {
        let has_value = match self.cells {
            _ if self.value.is_some() => true,
            CellKind::Counts => true,
            CellKind::Buckets => longest_of(class).and_then(bucket_of).is_some(),
            _ => longest_of(class).is_some(),
        };
        Ok(has_value && matches.has(key, class)?)
    }
}

/// Adds the rows of an aggregated table to series that only count. A row costs little more than its
/// two numbers.
fn add_counts(
    chunk: &StoredChunk,
    slots: &SlotIntervals,
    places: &mut Places<'_>,
    observer: &mut Observer,
) -> Result<()> {
    let counted = |row: &SlotCount| slots.by_slot[row.slot].map(|interval| (interval, row.count));
    chunk.visit_counts(|key, class, rows| {
        if !places.matches.has(key, class)? || rows.iter().all(|row| counted(row).is_none()) {
            return Ok(());
        }
        let place = places.of_key(key, observer)?;
        observer.add_counts(place, rows.iter().filter_map(counted))
    })
}

/// The intervals in which the rows of a chunk count.
struct SlotIntervals {
    intervals: Intervals,
    first_second: u64,
    slot_seconds: u32,
    /// None for a slot that does not count. Rows from the span table have no range of slots.
    by_slot: Vec<Option<u32>>,
}

impl SlotIntervals {
    fn of(cover: &Cover, chunk: &StoredChunk, intervals: Intervals) -> Self {
        let covered = &cover.by_table[chunk.place.table];
        let slot_seconds = TABLES[chunk.place.table].slot_seconds;
        let seconds = &chunk.place.seconds;
        let mut finder = intervals.finder();
        let of_slot = |second: u64| {
            if covered.contains(second) { finder.find(second * SECOND_NANOS + 1) } else { None }
        };
        let by_slot = seconds.clone().step_by(slot_seconds as usize).map(of_slot).collect();
        Self { intervals, first_second: seconds.start, slot_seconds: slot_seconds as u32, by_slot }
    }

    #[inline]
    fn of_second(&self, second: u64) -> Option<u32> {
        if self.by_slot.is_empty() {
            return self.intervals.finder().find(second * SECOND_NANOS + 1);
        }
        // Many processors divide 32 bits several times faster than 64.
        let offset = u32::try_from(second.checked_sub(self.first_second)?).ok()?;
        *self.by_slot.get((offset / self.slot_seconds) as usize)?
    }
}

/// The positions of the series of a chunk's keys.
struct Places<'a> {
    by: &'a [FieldRef],
    matches: &'a Matches<'a>,
    /// None for a key of which no row has counted.
    by_key: Vec<Option<usize>>,
    /// The latest key that got a position, and that position.
    last: Option<(u32, usize)>,
}

impl<'a> Places<'a> {
    fn new(by: &'a [FieldRef], matches: &'a Matches<'a>) -> Self {
        Self { by, matches, by_key: vec![None; matches.keys.len()], last: None }
    }

    /// Creates the series if necessary. Errors: `Exhausted`.
    #[inline]
    fn of_key(&mut self, key: u32, observer: &mut Observer) -> Result<usize> {
        match self.by_key[key as usize] {
            Some(place) => Ok(place),
            None => self.of_new_key(key, observer),
        }
    }

    fn of_new_key(&mut self, key: u32, observer: &mut Observer) -> Result<usize> {
        let matches = self.matches;
        let value_of =
            |key: u32, field: &FieldRef| matches.span(key, None).get(field).unwrap_or(Value::Nil);
        let is_same_series = |other: u32| {
            self.by.iter().all(|it| is_same_value(&value_of(key, it), &value_of(other, it)))
        };
        // Keys that differ only in the function's value are in the same series, and are often neighbours.
        let place = match self.last {
            Some((other, place)) if is_same_series(other) => place,
            _ => observer.place_of_fields(|it| value_of(key, it))?,
        };
        self.by_key[key as usize] = Some(place);
        self.last = Some((key, place));
        Ok(place)
    }
}

/// Returns the finest resolution of the tables that can evaluate `filter`.
fn finest_seconds(filter: &TableFilter) -> u64 {
    filter.tables().into_iter().map(|it| TABLES[it].slot_seconds).min().unwrap_or(0)
}

/// Returns filters that together keep exactly the spans of `pipeline`.
pub(super) fn as_span_filters(pipeline: &Pipeline) -> OrScan<Vec<FieldExpr>> {
    let mut filters = Vec::new();
    for stage in &pipeline.stages {
        let filter = match stage {
            Stage::Spansets(spansets) => as_span_filter(spansets),
            _ => None,
        };
        filters.push(filter.ok_or_else(|| format!("{stage} is not a span filter"))?);
    }
    Ok(filters)
}

/// Returns a filter that keeps exactly the spans of `spansets`, or None if they depend on other spans.
fn as_span_filter(spansets: &SpansetExpr) -> Option<FieldExpr> {
    match spansets {
        SpansetExpr::Filter(filter) => Some(filter.clone()),
        SpansetExpr::Binary { op: SpansetOp::Or, lhs, rhs } => {
            Some(FieldExpr::Or(Box::new(as_span_filter(lhs)?), Box::new(as_span_filter(rhs)?)))
        }
        _ => None,
    }
}
