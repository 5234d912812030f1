//! Reads traces from their sources, whole or filtered. Most of the cost of a short trace is that of
//! unpacking pages, so traces in the same row group are read together.
//!
//! A filter first reads only its own columns, and only the rows of the trace. The other columns are
//! read only if a span passes. Rows lie in pre-order (each span stands before the spans below it),
//! so one pass over the rows finds the levels below the matches, and one in the other direction the
//! levels above.

use std::{mem::take, ops::Range, sync::Arc};

use arrow::buffer::BooleanBuffer;
use futures::future::try_join_all;
use skein_base::{
    error::{Error, Result},
    memory::{Pool, Reservation, batch_bytes},
};
use skein_catalog::{lookback::NEAR_SECONDS, manifest::IndexSegment, ranges::Ranges};
use skein_eval::{ColumnNeeds, Frame, spansets::filter_rows};
use skein_query::{ScanStats, TraceFilter, TraceRequest, TraceResult};
use skein_source::{
    SourceRef,
    read::place_of,
    read::read_reserved,
    split::merge_traces,
    split::{PartSource, SplitTraces, TraceSize, all_columns},
    stats::ScanMetrics,
};
use skein_spans::{
    TraceId,
    otlp::{
        reader::SpanReader,
        trace::{TraceColumns, TraceSpans},
    },
    schema::Column,
};

use crate::plan::optimize::filter_terms;

/// More levels than a trace can have.
const ALL_LEVELS: u32 = u32::MAX - 1;
/// Stands for the number of levels to the nearest match if the row has no match above it, or none
/// below it, depending on the direction of the search.
const NO_MATCH: u32 = u32::MAX;

/// The sources that contain spans of one trace.
#[derive(Debug, Default)]
pub struct TraceSources {
    /// The sources.
    pub sources: Vec<SourceRef>,
    /// True if there are more, which were not opened because the trace is too large.
    pub is_cut: bool,
    /// The index segments that could not be asked, each with its error.
    pub unreadable: Vec<(Arc<IndexSegment>, Error)>,
}

impl TraceSources {
    /// Adds further sources.
    pub fn with(mut self, sources: Vec<SourceRef>) -> Self {
        self.sources.extend(sources);
        self
    }
}

/// Of a trace that is too large, this fraction of the largest whole one is returned.
const CUT_DIVISOR: u64 = 4;

/// Returns the trace of each request from its sources, or its beginning if it exceeds `limit`. The
/// first has the statistics. Cost: with a filter, one read of a few columns; then one read of all
/// columns per row group with a span that passes. Errors: `Exhausted`, and those of the sources.
pub async fn traces_in(
    mut sources: Vec<TraceSources>,
    requests: &[TraceRequest],
    limit: TraceSize,
    metrics: &ScanMetrics,
    pool: &Pool,
) -> Result<Vec<TraceResult>> {
    let unreadable: Vec<_> = sources.iter_mut().map(|it| take(&mut it.unreadable)).collect();
    let mut locating = Vec::new();
    for (sources, request) in sources.into_iter().zip(requests) {
        locating.push(locate(sources, request, limit, metrics, pool));
    }
    let mut results: Vec<TraceResult> = Vec::new();
    let mut reads: Vec<GroupRead> = Vec::new();
    for (result, found) in try_join_all(locating).await? {
        if let Some(mut read) = found {
            read.traces[0].position = results.len();
            match reads.iter().position(|it| it.is_of_same_group(&read)) {
                Some(at) => reads[at].traces.append(&mut read.traces),
                None => reads.push(read),
            }
        }
        results.push(result);
    }
    let mut reading = Vec::new();
    for read in reads {
        reading.push(read.run(metrics, pool));
    }
    for (position, spans, memory) in try_join_all(reading).await?.into_iter().flatten() {
        results[position].spans = spans;
        results[position].memory = memory;
    }
    for (result, unreadable) in results.iter().zip(unreadable) {
        if let Some((_, error)) = unreadable.into_iter().find(|(it, _)| may_have_more(it, result)) {
            return Err(error);
        }
    }
    if let Some(first) = results.first_mut() {
        let oversized_trace = first.stats.oversized_trace;
        first.stats = ScanStats { oversized_trace, ..metrics.snapshot() };
    }
    Ok(results)
}

/// Merges the parts of a trace and applies its filter. Returns the result without spans, and the read
/// of these unless there are none.
async fn locate(
    TraceSources { sources, is_cut, .. }: TraceSources,
    request: &TraceRequest,
    limit: TraceSize,
    metrics: &ScanMetrics,
    pool: &Pool,
) -> Result<(TraceResult, Option<GroupRead>)> {
    let id = u128::from_be_bytes(request.id.0);
    let parts: Arc<[PartSource]> = sources.iter().cloned().map(PartSource::of).collect();
    let size = SplitTraces::of(vec![id], parts.clone()).size(0);
    // A trace in one source needs no merge, and a filter only few of its columns.
    let is_cut = is_cut
        || sources.len() > 1 && size.exceeds(limit)
        || size.spans > limit.spans && request.filter.is_none();
    let source: SourceRef = match &sources[..] {
        _ if is_cut => {
            let spans = (limit.spans / CUT_DIVISOR) as usize;
            SplitTraces::beginning_of(id, parts, spans, limit.large_bytes / CUT_DIVISOR)
                .merge(&[0], &all_columns, metrics, pool)
                .await?
        }
        [only] => only.clone(),
        several => merge_traces(&[id].into(), several, metrics, pool).await?,
    };
    let mut result = TraceResult::default();
    result.stats.oversized_trace = is_cut.then_some(request.id);
    let Some((group, rows)) = place_of(&source, id) else { return Ok((result, None)) };
    let kept = match &request.filter {
        Some(filter) => kept_rows(&source, group, &rows, filter, metrics, pool).await?,
        None => BooleanBuffer::new_set(rows.len()),
    };
    result.filtered = kept.count_set_bits() < rows.len();
    if kept.count_set_bits() == 0 {
        return Ok((result, None));
    }
    let traces = vec![WantedRows { position: 0, id: request.id, rows, kept }];
    let is_merged = is_cut || sources.len() > 1;
    Ok((result, Some(GroupRead { source, is_merged, group, traces })))
}

/// The traces that are read from one row group.
struct GroupRead {
    source: SourceRef,
    /// True if the source exists only for this read.
    is_merged: bool,
    group: usize,
    /// Ascending by position.
    traces: Vec<WantedRows>,
}

/// A trace in a row group.
struct WantedRows {
    /// The position of its request.
    position: usize,
    id: TraceId,
    rows: Range<usize>,
    /// A bit for each of `rows`.
    kept: BooleanBuffer,
}

impl GroupRead {
    fn is_of_same_group(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.source, &other.source) && self.group == other.group
    }

    /// Returns the position, the spans and the memory of each trace.
    async fn run(
        self,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Vec<(usize, TraceSpans, Reservation)>> {
        let Self { source, is_merged, group, traces } = self;
        let mut ranges: Vec<Range<usize>> = traces.iter().map(|it| it.rows.clone()).collect();
        ranges.sort_unstable_by_key(|rows| rows.start);
        ranges.dedup();
        let columns = SpanReader::columns(source.schema());
        let events = source.schema().event_columns();
        let held = Reservation::new("a trace", pool);
        let wanted = Some(ranges.as_slice());
        let batch =
            read_reserved(&held, &source, group, &columns, &events, wanted, metrics).await?;
        let reader = Arc::new(SpanReader::new(&batch, source.schema(), 0..batch.num_rows())?);
        let resources = source.resources();
        let columns =
            TraceColumns { batch: &batch, reader: &reader, resources, scopes: source.scopes() };
        let mut found: Vec<(usize, TraceSpans, Reservation)> = Vec::new();
        for WantedRows { position, id, rows, kept } in traces {
            let before = ranges.iter().take_while(|it| it.start < rows.start);
            let first: usize = before.map(Range::len).sum();
            let memory = held.another();
            let rows = kept.set_indices().map(|row| first + row);
            found.push((position, TraceSpans::of_rows(id, columns, rows, &memory)?, memory));
        }
        drop(source);
        if is_merged {
            // The dictionaries of the source now belong to the batch alone.
            held.settle(batch_bytes(&batch, true))?;
        }
        held.grow(reader.memory_bytes())?;
        if let Some((.., memory)) = found.last_mut() {
            memory.absorb(held);
        }
        Ok(found)
    }
}

/// Returns true if no span of a trace was found, or if one is near the times of `segment`.
fn may_have_more(segment: &IndexSegment, found: &TraceResult) -> bool {
    found.spans.is_empty()
        || found.spans.heads().iter().any(|head| {
            let Range { start, end } =
                Ranges::seconds(head.outline.start_unix_nano, head.outline.end_unix_nano);
            segment
                .times
                .overlaps(&(start.saturating_sub(NEAR_SECONDS)..end.saturating_add(NEAR_SECONDS)))
        })
}

/// Returns which rows of the trace the filter keeps. `rows` are the rows of the trace in row group
/// `group`.
async fn kept_rows(
    source: &SourceRef,
    group: usize,
    rows: &Range<usize>,
    filter: &TraceFilter,
    metrics: &ScanMetrics,
    pool: &Pool,
) -> Result<BooleanBuffer> {
    let mut frame = Frame::new(source.clone(), group, Some(vec![rows.clone()]), pool);
    let matches = filter_rows(
        &filter_terms(&filter.matches),
        &mut frame,
        group,
        &BooleanBuffer::new_set(rows.len()),
        metrics,
    )
    .await?;
    let levels = |levels: Option<u32>| levels.unwrap_or(ALL_LEVELS).min(ALL_LEVELS);
    let (below, above) = (levels(filter.levels_below), levels(filter.levels_above));
    if matches.count_set_bits() == 0 || (below, above) == (0, 0) {
        return Ok(matches);
    }
    let mut needs = ColumnNeeds::default();
    needs.add(Column::ParentDistance);
    frame.load(&needs, metrics).await?;
    Ok(with_relatives(&matches, frame.small_ints(Column::ParentDistance)?.values(), below, above))
}

/// Adds to `matches` the spans up to `below` levels below a match and up to `above` levels above
/// one. `distance` is the number of rows from a span up to its parent, or 0 if the parent is
/// absent.
fn with_relatives(
    matches: &BooleanBuffer,
    distance: &[i32],
    below: u32,
    above: u32,
) -> BooleanBuffer {
    let parent = |row: usize| {
        usize::try_from(distance[row])
            .ok()
            .filter(|&distance| distance > 0)
            .and_then(|distance| row.checked_sub(distance))
    };
    let own = |row| if matches.value(row) { 0 } else { NO_MATCH };
    let mut down: Vec<u32> = (0..distance.len()).map(own).collect();
    let mut up = down.clone();
    for row in 0..distance.len() {
        if let Some(parent) = parent(row) {
            down[row] = down[row].min(down[parent].saturating_add(1));
        }
    }
    for row in (0..distance.len()).rev() {
        if let Some(parent) = parent(row) {
            up[parent] = up[parent].min(up[row].saturating_add(1));
        }
    }
    down.iter().zip(&up).map(|(&down, &up)| down <= below || up <= above).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tree in pre-order:
    /// ```text
    /// 0 ─┬─ 1 ─┬─ 2 ─── 3
    ///    │     └─ 4
    ///    └─ 5 ─── 6
    /// 7 ─── 8        (its parent is absent)
    /// ```
    const DISTANCE: [i32; 9] = [0, 1, 1, 1, 3, 5, 1, 0, 1];

    fn check(matches: &[usize], below: u32, above: u32, expected: &[usize]) {
        let matches: BooleanBuffer =
            (0..DISTANCE.len()).map(|row| matches.contains(&row)).collect();
        let kept: Vec<usize> =
            with_relatives(&matches, &DISTANCE, below, above).set_indices().collect();
        assert_eq!(kept, expected, "{matches:?} {below} {above}");
    }

    #[test]
    fn levels_are_counted_from_the_nearest_match() {
        check(&[2], 0, 0, &[2]);
        check(&[1], 1, 0, &[1, 2, 4]);
        check(&[1], 2, 0, &[1, 2, 3, 4]);
        check(&[0], ALL_LEVELS, 0, &[0, 1, 2, 3, 4, 5, 6]);
        check(&[0, 2], 1, 0, &[0, 1, 2, 3, 5]);
        check(&[3], 0, 1, &[2, 3]);
        check(&[3], 0, ALL_LEVELS, &[0, 1, 2, 3]);
        check(&[3, 6], 0, ALL_LEVELS, &[0, 1, 2, 3, 5, 6]);
        check(&[8], 5, 5, &[7, 8]);
    }

    #[test]
    fn siblings_never_come_along() {
        check(&[4], ALL_LEVELS, ALL_LEVELS, &[0, 1, 4]);
        check(&[2], 1, 1, &[1, 2, 3]);
    }

    #[test]
    fn nothing_matched_keeps_nothing() {
        check(&[], ALL_LEVELS, ALL_LEVELS, &[]);
    }
}
