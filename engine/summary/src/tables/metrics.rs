//! Decides whether tables can answer a metrics query, and turns their rows into series.

use std::ops::Range;

use skein_base::{error::Result, time::intervals::Intervals};
use skein_catalog::{manifest::IndexSegment, ranges::Ranges};
use skein_series::{
    cells::{CellKind, bucket_of},
    detail::Detail,
    observe::{CountedSpans, Observer},
};
use skein_spans::value::Value;
use skein_traceql::{
    FieldExpr, FieldRef, MetricsFunction, Pipeline, SpansetExpr, SpansetOp, Stage,
};

use super::{
    SECOND_NANOS,
    chunk::{ChunkParts, StoredChunk},
    classes::{class_of, longest_of},
    cover::Cover,
    directory::TableDirectory,
    filter::{DURATION_FIELD, Matches, OrScan, PARENT_FIELD, TableFilter},
    layout::TABLES,
    ranges_of, second_of,
    unscoped::ResourceKeys,
};

/// A metrics query that tables can answer.
#[derive(Debug, Clone)]
pub struct TableQuery {
    filter: TableFilter,
    intervals: Intervals,
    cells: CellKind,
    by_end: bool,
    has_exemplars: bool,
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
        match function {
            MetricsFunction::Rate { .. } | MetricsFunction::CountOverTime { .. } => {}
            MetricsFunction::OverTime { field, .. }
            | MetricsFunction::QuantileOverTime { field, .. }
                if *field == DURATION_FIELD => {}
            _ => return Err(format!("{function} needs individual spans")),
        }
        let own = detail.for_function(function);
        if own.exact || own.extrapolation.is_some() {
            let hint = if own.exact { "exact" } else { "extrapolate" };
            return Err(format!("{hint}=true needs individual spans"));
        }
        let filters = as_span_filters(pipeline)?;
        let filters: Vec<&FieldExpr> = filters.iter().collect();
        let cells = detail.cell_kind(function);
        let mut filter = TableFilter::exact(&filters, function.by(), resource_keys)?;
        filter.only_counts = cells != CellKind::Numbers;
        let finest = finest_seconds(&filter);
        if intervals.step() < finest * SECOND_NANOS {
            return Err(match filter.needs_custom {
                Some(reason) => format!("{reason}, at least for steps below {finest}s"),
                None => format!("the step is below {finest}s, the resolution for these fields"),
            });
        }
        Ok(Self { filter, intervals, cells, by_end: own.by_end, has_exemplars: own.exemplars > 0 })
    }

    /// Returns true if `segment` has tables with the query's fields.
    pub fn fits(&self, segment: &IndexSegment) -> bool {
        self.filter.fits(segment)
    }

    /// Returns the reason for a scan if the query [`fits`](Self::fits) no segment.
    pub fn misfit(&self) -> &str {
        self.filter.needs_custom.as_deref().unwrap_or("the index segments have no tables")
    }

    /// Names the smallest set of dimensions that has the query's fields, and says if the step leaves
    /// spans to scan.
    pub fn describe(&self) -> String {
        let (set, finest) = (self.filter.sets[0].name(), finest_seconds(&self.filter));
        if self.intervals.count() == 1
            || self.intervals.step().is_multiple_of(finest * SECOND_NANOS)
        {
            return format!("{set} tables, where they exist");
        }
        format!("{set} tables, and a scan of up to {finest}s per step: use a multiple of {finest}s")
    }

    /// Returns the parts of chunks that [`observe`](Self::observe) needs.
    pub fn parts(&self) -> ChunkParts {
        ChunkParts { durations: self.cells == CellKind::Numbers, exemplars: self.has_exemplars }
    }

    /// Returns the cover of a segment in which no span is longer than `longest_nanos`, and the other
    /// seconds in which spans of the query may start. Errors: `Data`.
    pub fn cover(
        &self,
        directory: &TableDirectory,
        stale: &Ranges,
        longest_nanos: u64,
    ) -> Result<(Cover, Ranges)> {
        // Tables know only starts. A span certainly ends in its interval if it starts early enough.
        let margin = if self.by_end { longest_nanos } else { 0 };
        let (start, step) = (self.intervals.start(), self.intervals.step());
        let stored: Ranges = directory.chunks.iter().map(|chunk| chunk.seconds.clone()).collect();
        let whole_seconds = |at: u64| -> Range<u64> {
            let after = start + at * step;
            after.div_ceil(SECOND_NANOS)..(after + step).saturating_sub(margin) / SECOND_NANOS
        };
        let intervals = (0..self.intervals.count() as u64).map(whole_seconds);
        let intervals = intervals.filter(|seconds| stored.overlaps(seconds)).collect();
        let cover = Cover::of(directory, stale, &self.filter, intervals)?;
        let all = start.saturating_sub(margin) / SECOND_NANOS..second_of(self.intervals.end()) + 1;
        let uncovered = ranges_of(all).without(&cover.seconds);
        Ok((cover, uncovered))
    }

    /// Adds the matching rows of one of the chunks of `cover` to `observer`, which must be for the
    /// same query. Errors: `Data`, `Exhausted`.
    pub fn observe(
        &self,
        cover: &Cover,
        chunk: &StoredChunk,
        observer: &mut Observer,
    ) -> Result<()> {
        let (table, seconds) = (chunk.place.table, &chunk.place.seconds);
        let (slot_seconds, mut finder) = (TABLES[table].slot_seconds, self.intervals.finder());
        let of_slot = |second: u64| {
            let is_covered = cover.by_table[table].contains(second);
            if is_covered { finder.find(second * SECOND_NANOS + 1) } else { None }
        };
        let slots: Vec<Option<u32>> =
            seconds.clone().step_by(slot_seconds as usize).map(of_slot).collect();
        let interval_of = |second: u64| -> Option<u32> {
            *slots.get((second.checked_sub(seconds.start)? / slot_seconds) as usize)?
        };
        let matches = self.filter.matches_in(chunk)?;
        let mut places: Vec<Option<usize>> = vec![None; chunk.key_count()];
        chunk.visit_runs(|run| {
            let (key, class) = (run[0].key, run[0].class);
            if !self.counts(&matches, key, class)? {
                return Ok(());
            }
            let (span, bucket) = (matches.span(key, None), longest_of(class).and_then(bucket_of));
            for row in run {
                let Some(interval) = interval_of(row.second) else { continue };
                let place = match places[key as usize] {
                    Some(place) => place,
                    None => observer.place_of_fields(|it| span.get(it).unwrap_or(Value::Nil))?,
                };
                places[key as usize] = Some(place);
                let (count, sum_nanos) = (row.count, row.sum_nanos);
                let spans = CountedSpans { place, interval, bucket, count, sum_nanos };
                observer.add_counted(&spans)?;
                observer.add_extremes(&spans, row.min_nanos, row.max_nanos);
            }
            Ok(())
        })?;
        chunk.visit_exemplars(|key, example| {
            let (nanos, second) = (example.duration_nanos, second_of(example.start_unix_nano));
            let (Some(place), Some(interval)) = (places[key as usize], interval_of(second)) else {
                return Ok(());
            };
            if !self.counts(&matches, key, class_of(nanos))? {
                return Ok(());
            }
            let span = matches.span(key, (nanos >= 0).then_some(nanos));
            let value_of = move |field: &FieldRef| match span.get(field) {
                // A key does not know the parent number of a span that is no root.
                Some(Value::Int(0)) if *field == PARENT_FIELD => Value::Nil,
                value => value.unwrap_or(Value::Nil),
            };
            let spans =
                CountedSpans { place, interval, bucket: bucket_of(nanos), count: 1, sum_nanos: 0 };
            observer.offer_example(&spans, &example, move || Ok(value_of))
        })
    }

    /// Returns true if the spans with this key and class match, and have a value for the function.
    fn counts(&self, matches: &Matches<'_>, key: u32, class: u8) -> Result<bool> {
        let has_value = match self.cells {
            CellKind::Counts => true,
            CellKind::Buckets => longest_of(class).and_then(bucket_of).is_some(),
            _ => longest_of(class).is_some(),
        };
        Ok(has_value && matches.has(key, class)?)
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
