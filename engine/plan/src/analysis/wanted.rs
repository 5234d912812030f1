//! Says which traces a read asks for, and finds them in a row group.

use std::{collections::HashSet, ops::Range, sync::Arc};

use arrow::buffer::BooleanBuffer;
use skein_base::{
    error::{Error, Result},
    memory::Pool,
    time::Window,
};
use skein_blocks::native::index::RowGroup;
use skein_catalog::ranges::Ranges;
use skein_changes::{Key, TraceId};
use skein_eval::{
    ColumnNeeds, Frame, active_rows,
    spansets::{SpansetPipeline, TraceMatch, filter_rows},
};
use skein_series::traces::FrameTraces;
use skein_source::{
    SourceRef,
    indexed::{Required, seconds_of},
    set::SourceSet,
    split::all_columns,
    stats::ScanMetrics,
};
use skein_spans::schema::{Column, EventColumn, RestScope};
use skein_traceql::QueryBody;

use super::{
    cache::digest,
    group_cache::{GroupSlot, Matches},
    large_columns::LargeColumns,
};
use crate::{optimize::filter_terms, required::required_by};

/// The memory of a [`TraceMatch`] with one spanset, without its rows.
const MATCH_BYTES: usize = 160;

/// Parses a search. Errors: `Invalid`.
pub(super) fn search(query: &str) -> Result<SpansetPipeline> {
    let QueryBody::Search(pipeline) = skein_traceql::parse(query)?.body else {
        return Err(Error::invalid(
            "a metrics query selects no traces: use a search, such as { status = error }",
        ));
    };
    Ok(SpansetPipeline::from(pipeline).with_filters(|filter| match &filter.terms[..] {
        [whole] => filter_terms(&whole.expr),
        _ => filter,
    }))
}

/// The time of wanted traces. Slices are Unix nanoseconds, in order, and do not overlap.
#[derive(Debug)]
pub(super) enum Timing {
    /// The trace overlaps the window, as in a search.
    Overlap(Window),
    /// The trace starts in one of the slices. The search must be `{ }`.
    TraceStart(Vec<Range<u64>>),
    /// The search is a filter on single spans, and sees only those that start in one of the slices.
    SpanStart(Vec<Range<u64>>),
}

/// The traces that a read asks for.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) search: SpansetPipeline,
    pub(super) timing: Timing,
    /// The only ids that count.
    pub(super) ids: Option<Vec<u128>>,
    /// The traces that this search finds in this window are not wanted.
    pub(super) without: Option<(SpansetPipeline, Window)>,
    /// True if the analysis must know which spans the search has found. Needs [`Timing::Overlap`].
    pub(super) marks_matches: bool,
    /// The only attributes that must be read. None reads all.
    pub(super) keys: Option<Vec<Key<'static>>>,
    /// Leaves out large values. None reads them.
    pub(super) large: Option<LargeColumns>,
    /// The sorted ids of the sampled traces to read. With None, all sampled traces are read.
    pub(super) read_ids: Option<Arc<[TraceId]>>,
    /// The sources whose cache keeps what is found and loaded. Must be None with `marks_matches`.
    pub(super) cached_for: Option<Arc<SourceSet>>,
}

impl Wanted {
    /// Asks for the matches of a search.
    pub(super) fn matching(search: SpansetPipeline, timing: Timing) -> Self {
        Self {
            search,
            timing,
            ids: None,
            without: None,
            marks_matches: false,
            keys: None,
            large: None,
            read_ids: None,
            cached_for: None,
        }
    }

    /// Asks for all traces of a time. Errors: none in practice, those of [`search`].
    pub(super) fn all(timing: Timing) -> Result<Self> {
        Ok(Self::matching(search("{ }")?, timing))
    }

    /// Returns the Unix seconds of which each wanted trace touches one.
    pub(super) fn seconds(&self) -> Ranges {
        match &self.timing {
            Timing::Overlap(window) => std::iter::once(seconds_of(Some(*window))).collect(),
            Timing::TraceStart(slices) | Timing::SpanStart(slices) => {
                slices.iter().map(|slice| Ranges::seconds(slice.start, slice.end)).collect()
            }
        }
    }

    /// Returns true if each part of a split trace can be searched on its own.
    pub(super) fn is_found_in_parts(&self) -> bool {
        !matches!(self.timing, Timing::Overlap(_)) && !self.marks_matches && self.without.is_none()
    }

    /// Returns false if no trace is wanted that starts from `first` to `last`.
    pub(super) fn may_start(&self, first: u64, last: u64) -> bool {
        !matches!(&self.timing, Timing::TraceStart(slices) if !touches(slices, first, last))
    }

    /// Returns false if a trace that the sample has chosen need not be read.
    pub(super) fn reads(&self, id: u128) -> bool {
        self.read_ids.as_ref().is_none_or(|ids| ids.binary_search(&id.to_be_bytes()).is_ok())
    }

    /// Returns true if the search needs only the starts of traces, which the index of a block has. A row
    /// group then counts as read only if spans are loaded from it.
    pub(super) fn is_found_by_starts(&self) -> bool {
        matches!(self.timing, Timing::TraceStart(_))
    }

    /// Returns the place in the cache for the spans that are loaded from a row group.
    pub(super) fn slot_of_spans(&self, source: &SourceRef, group: usize) -> Option<GroupSlot<'_>> {
        let sources = self.cached_for.as_deref()?;
        let columns = digest((&self.keys, self.large.is_some()));
        GroupSlot::of(sources, source, group, format_args!("spans {columns}"))
    }

    /// Returns the place in the cache for the [`Matches`] of a row group.
    fn slot_of_matches(&self, source: &SourceRef, group: usize) -> Option<GroupSlot<'_>> {
        let sources = self.cached_for.as_deref()?;
        GroupSlot::of(sources, source, group, format_args!("matches {}", self.search))
    }

    /// Returns the columns of `source` that are read for the traces of the sample.
    pub(super) fn columns(&self, source: &SourceRef) -> (Vec<Column>, Vec<EventColumn>) {
        use Column::{Descendants, Rare, RootName, RootService, Scope, Service, TraceDuration};
        let ((mut columns, mut events), schema) = (all_columns(source), source.schema());
        columns.retain(|it| {
            !matches!(
                it,
                Descendants | Rare(_) | RootName | RootService | Scope | Service | TraceDuration
            )
        });
        // The search has found the ids of the traces.
        columns.retain(|it| !matches!(it, Column::TraceIdHigh | Column::TraceIdLow));
        events.retain(|it| !matches!(it, EventColumn::TimeOffset | EventColumn::DroppedAttributes));
        columns.iter_mut().filter(|it| **it == Column::Links).for_each(|it| *it = Column::LinkIds);
        if let Some(large) = &self.large {
            large.skip(source, &mut columns, &mut events);
        }
        let Some(keys) = self.keys.as_deref() else { return (columns, events) };
        columns.retain(|column| match *column {
            Column::Attribute(at) => {
                keys.contains(&Key::Span(&schema.attributes[at as usize].column.key))
            }
            _ => true,
        });
        if let Some(at) = columns.iter().position(|it| *it == Column::Rest) {
            columns.splice(at..=at, rest_columns(source, keys));
        }
        events.retain(|column| match *column {
            EventColumn::Attribute(at) => {
                keys.contains(&Key::Event(&schema.event_attributes[at as usize].column.key))
            }
            EventColumn::Rest => keys.iter().any(
                |key| matches!(key, Key::Event(it) if source.rest_may_have(RestScope::Event, it)),
            ),
            _ => true,
        });
        (columns, events)
    }

    /// Returns the conditions by which index segments choose row groups.
    pub(super) fn required(&self) -> Required {
        Required { traces: self.ids.clone(), ..required_by(Some(self.search.pipeline()), None) }
    }

    /// Returns false if the index shows that a row group has no wanted trace.
    pub(super) fn may_be_in(&self, source: &SourceRef, group: usize) -> bool {
        let RowGroup { trace_start_min, trace_start_max, trace_end_max, .. } =
            source.row_groups()[group];
        let is_in_time = match &self.timing {
            Timing::Overlap(window) => {
                trace_start_min <= window.end_unix_nano()
                    && trace_end_max >= window.start_unix_nano()
            }
            Timing::TraceStart(slices) => touches(slices, trace_start_min, trace_start_max),
            Timing::SpanStart(slices) => touches(slices, trace_start_min, trace_end_max),
        };
        is_in_time
            && self.search.ruled_out_by_index(source, group).is_none()
            && self.rows_of_ids(source, group).is_none_or(|rows| !rows.is_empty())
    }

    /// Returns the columns that the searches read from `source`.
    pub(super) fn needs(&self, source: &SourceRef) -> ColumnNeeds {
        self.needs_with(source, matches!(self.timing, Timing::SpanStart(_)))
    }

    /// `is_by_span` adds the starts of the spans.
    fn needs_with(&self, source: &SourceRef, is_by_span: bool) -> ColumnNeeds {
        let mut needs = self.search.needs(source);
        self.without.iter().for_each(|(search, _)| needs.add_all(&search.needs(source)));
        needs.add_all(&self.needs_of_slices(source, is_by_span));
        needs
    }

    /// Returns true if only their own starts tell whether the spans of a row group lie in the slices.
    fn needs_span_starts(&self, group: &RowGroup) -> bool {
        matches!(&self.timing, Timing::SpanStart(slices)
            if !covers(slices, group.trace_start_min, group.trace_end_max))
    }

    /// Returns the columns that tell whether a row lies in a slice.
    fn needs_of_slices(&self, source: &SourceRef, is_by_span: bool) -> ColumnNeeds {
        let mut needs = ColumnNeeds::default();
        if !matches!(self.timing, Timing::Overlap(_)) {
            FrameTraces::add_needs(&mut needs, source);
        }
        if is_by_span {
            needs.add(Column::StartOffset);
        }
        needs
    }

    /// Returns the wanted traces of a row group. `excluded` are the rows of `source` that another
    /// source has. Errors: those of the source, `Exhausted`.
    pub(super) async fn find(
        &self,
        source: &SourceRef,
        group: usize,
        excluded: &[Range<usize>],
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Vec<TraceMatch>> {
        let expected = self.needs_with(source, self.needs_span_starts(&source.row_groups()[group]));
        let mut frame = Frame::new(source.clone(), group, None, pool).expecting(expected);
        let window = if let Timing::Overlap(window) = self.timing { Some(window) } else { None };
        let mut active = active_rows(&mut frame, group, window, excluded, metrics).await?;
        if let Some(ranges) = self.rows_of_ids(source, group) {
            let mut is_wanted = vec![false; frame.len()];
            ranges.into_iter().for_each(|rows| is_wanted[rows].fill(true));
            active = &active & &BooleanBuffer::from(is_wanted);
        }
        let mut found = match &self.timing {
            Timing::Overlap(_) => {
                metrics.row_group(frame.len() as u64);
                self.search.run(&mut frame, group, &active, usize::MAX, metrics).await?
            }
            _ if active.count_set_bits() == 0 => Vec::new(),
            Timing::TraceStart(slices) => {
                self.find_by_starts(slices, &mut frame, &active, metrics).await?
            }
            Timing::SpanStart(slices) => {
                self.find_in_slices(slices, &mut frame, group, &active, metrics).await?
            }
        };
        frame.hold(found.len() * MATCH_BYTES)?;
        if let Some((search, window)) = self.without.as_ref().filter(|_| !found.is_empty()) {
            let active = active_rows(&mut frame, group, Some(*window), excluded, metrics).await?;
            let unwanted = search.run(&mut frame, group, &active, usize::MAX, metrics).await?;
            let unwanted: HashSet<u128> = unwanted.iter().map(|trace| trace.id).collect();
            found.retain(|trace| !unwanted.contains(&trace.id));
        }
        Ok(found)
    }

    /// Returns the traces that start in the slices, without spansets.
    async fn find_by_starts(
        &self,
        slices: &[Range<u64>],
        frame: &mut Frame,
        active: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Vec<TraceMatch>> {
        let needs = self.needs_of_slices(frame.source(), false);
        frame.load_rows(&needs, active, metrics).await?;
        let traces = FrameTraces::of(frame)?;
        let mut found = Vec::new();
        for (start, rows) in traces.iter() {
            if touches(slices, start as u64, start as u64)
                && rows.clone().any(|row| active.value(row))
            {
                found.push(whole_trace(&traces, rows));
            }
        }
        Ok(found)
    }

    /// Returns the traces with a matching span that starts in the slices, without spansets.
    async fn find_in_slices(
        &self,
        slices: &[Range<u64>],
        frame: &mut Frame,
        group: usize,
        active: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Vec<TraceMatch>> {
        let matches = self.matches(frame, group, active, metrics).await?;
        if matches.rows.is_empty() {
            return Ok(Vec::new());
        }
        let traces = FrameTraces::of(frame)?;
        let mut found = Vec::new();
        let mut next = 0;
        for (start, rows) in traces.iter() {
            let first = next;
            next += matches.rows[first..].iter().take_while(|&&row| row < rows.end as u32).count();
            // Without the offsets, one slice has all spans of the row group.
            let is_wanted = (first..next).any(|at| {
                let offset = matches.start_offsets.as_ref().map_or(0, |offsets| offsets[at]);
                let time = start.wrapping_add(offset) as u64;
                active.value(matches.rows[at] as usize) && touches(slices, time, time)
            });
            if is_wanted {
                found.push(whole_trace(&traces, rows));
            }
        }
        Ok(found)
    }

    /// Returns at least the `active` spans that match the filter, and prepares `frame` for
    /// [`FrameTraces`]. Their starts are decoded unless one slice has them all.
    async fn matches(
        &self,
        frame: &mut Frame,
        group: usize,
        active: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Arc<Matches>> {
        let [filter] = self.search.filters() else {
            return Err(Error::internal("a search in time slices must be a single filter"));
        };
        let source = frame.source().clone();
        let is_by_span = self.needs_span_starts(&source.row_groups()[group]);
        let slot = self.slot_of_matches(&source, group).filter(|_| source.traces().has_starts());
        if let Some(kept) = slot.as_ref().and_then(|slot| slot.get::<Matches>())
            && (!is_by_span || kept.start_offsets.is_some() || kept.rows.is_empty())
        {
            metrics.row_group_cached();
            return Ok(kept);
        }

        // The next analysis may exclude other rows.
        let searched =
            if slot.is_some() { BooleanBuffer::new_set(frame.len()) } else { active.clone() };
        let matching = filter_rows(filter, frame, group, &searched, metrics).await?;
        metrics.row_group(frame.len() as u64);
        let rows: Box<[u32]> = matching.set_indices().map(|row| row as u32).collect();
        let mut start_offsets: Option<Box<[i64]>> = None;
        if !rows.is_empty() {
            let needs = self.needs_of_slices(&source, is_by_span);
            frame.load_rows(&needs, &matching, metrics).await?;
            if is_by_span {
                let offsets = frame.ints(Column::StartOffset)?;
                start_offsets = Some(rows.iter().map(|&row| offsets.value(row as usize)).collect());
            }
        }
        let matches = Arc::new(Matches { rows, start_offsets });
        if let Some(slot) = slot {
            slot.put_matches(&matches);
        }
        Ok(matches)
    }

    /// Returns the rows that the wanted ids have in a row group, or None if any id will do.
    fn rows_of_ids(&self, source: &SourceRef, group: usize) -> Option<Vec<Range<usize>>> {
        let RowGroup { first_row, rows, .. } = source.row_groups()[group];
        let (first, end) = (first_row as usize, (first_row + rows) as usize);
        let found = self.ids.as_ref()?.iter().filter_map(|&id| source.traces().rows_of(id));
        let own = found.filter(|rows| first <= rows.start && rows.end <= end);
        Some(own.map(|rows| rows.start - first..rows.end - first).collect())
    }
}

fn whole_trace(traces: &FrameTraces<'_>, rows: Range<usize>) -> TraceMatch {
    let id = u128::from_be_bytes(traces.of_row(rows.start).0.0);
    TraceMatch { id, rows: rows.start as u32..rows.end as u32, spansets: Vec::new() }
}

/// Returns the columns for those span attributes of `keys` that have no column of their own. The whole
/// rest may have thousands of other keys, and large values.
fn rest_columns(source: &SourceRef, keys: &[Key<'_>]) -> Vec<Column> {
    let mut needs = ColumnNeeds::default();
    for key in keys {
        if let Key::Span(name) = *key
            && source.rest_may_have(RestScope::Span, name)
        {
            needs.add(source.rest_column(name));
        }
    }
    needs.columns
}

/// Returns true if a slice has one of the times from `first` to `last`.
fn touches(slices: &[Range<u64>], first: u64, last: u64) -> bool {
    let next = slices.partition_point(|slice| slice.end <= first);
    slices.get(next).is_some_and(|slice| slice.start <= last)
}

/// Returns true if one slice has all times from `first` to `last`.
fn covers(slices: &[Range<u64>], first: u64, last: u64) -> bool {
    let next = slices.partition_point(|slice| slice.end <= first);
    slices.get(next).is_some_and(|slice| slice.start <= first && last < slice.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_covered_only_if_a_slice_has_each_of_them() {
        let slices = [2..5, 6..7, 9..12];
        for first in 0..14_u64 {
            for last in first..14 {
                let expected =
                    (first..=last).all(|time| slices.iter().any(|it| it.contains(&time)));
                assert_eq!(covers(&slices, first, last), expected, "{first} to {last}");
            }
        }
    }
}
