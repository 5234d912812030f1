//! Reads one trace from its sources, whole or filtered.
//!
//! A filter first reads only its own columns, and only the rows of the trace. The other columns are
//! read only if a span passes. Rows lie in pre-order (each span stands before the spans below it),
//! so one pass over the rows finds the levels below the matches, and one in the other direction the
//! levels above.

use std::{ops::Range, sync::Arc};

use arrow::buffer::BooleanBuffer;
use skein_base::{
    error::{Error, Result},
    memory::{Pool, Reservation, batch_bytes},
};
use skein_catalog::{lookback::NEAR_SECONDS, manifest::IndexSegment, ranges::Ranges};
use skein_eval::{ColumnNeeds, Frame, spansets::filter_rows};
use skein_query::{TraceFilter, TraceRequest, TraceResult};
use skein_source::{
    SourceRef,
    read::place_of,
    read::read_reserved,
    split::merge_traces,
    split::{PartSource, SplitTraces, TraceSize, all_columns},
    stats::ScanMetrics,
};
use skein_spans::{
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

/// Returns the trace of `request` from its sources, or its beginning if it exceeds `limit`.
/// Cost: with a filter, one read of a few columns; then one read of all columns unless no span
/// passes. Errors: `Exhausted`, and those of the sources.
pub async fn trace_in(
    TraceSources { sources, is_cut, unreadable }: TraceSources,
    request: &TraceRequest,
    limit: TraceSize,
    metrics: &ScanMetrics,
    pool: &Pool,
) -> Result<TraceResult> {
    let id = u128::from_be_bytes(request.id.0);
    let parts: Arc<[PartSource]> = sources.iter().cloned().map(PartSource::of).collect();
    let size = SplitTraces::of(vec![id], parts.clone()).size(0);
    // A trace in one source needs no merge, and a filter only few of its columns.
    let is_cut = is_cut
        || sources.len() > 1 && size.exceeds(limit)
        || size.spans > limit.spans && request.filter.is_none();
    let is_merged = is_cut || sources.len() > 1;
    let whole: SourceRef = match &sources[..] {
        _ if is_cut => {
            let spans = (limit.spans / CUT_DIVISOR) as usize;
            SplitTraces::beginning_of(id, parts.clone(), spans, limit.large_bytes / CUT_DIVISOR)
                .merge(&[0], &all_columns, metrics, pool)
                .await?
        }
        [only] => only.clone(),
        several => merge_traces(&[id].into(), several, metrics, pool).await?,
    };
    // Live parts are copies, which a merge has replaced.
    drop((sources, parts));
    let mut result =
        TraceResult { memory: Reservation::new("a trace", pool), ..TraceResult::default() };
    if let Some((group, rows)) = place_of(&whole, id) {
        let kept = match &request.filter {
            Some(filter) => kept_rows(&whole, group, &rows, filter, metrics, pool).await?,
            None => BooleanBuffer::new_set(rows.len()),
        };
        result.filtered = kept.count_set_bits() < rows.len();
        if kept.count_set_bits() > 0 {
            let columns = SpanReader::columns(whole.schema());
            let events = whole.schema().event_columns();
            let wanted = Some(std::slice::from_ref(&rows));
            let held = result.memory.another();
            let batch =
                read_reserved(&held, &whole, group, &columns, &events, wanted, metrics).await?;
            let reader = Arc::new(SpanReader::new(&batch, whole.schema(), 0..batch.num_rows())?);
            let resources = whole.resources();
            let columns =
                TraceColumns { batch: &batch, reader: &reader, resources, scopes: whole.scopes() };
            result.spans =
                TraceSpans::of_rows(request.id, columns, kept.set_indices(), &result.memory)?;
            drop(whole);
            if is_merged {
                // The dictionaries of the merged source now belong to the batch alone.
                held.settle(batch_bytes(&batch, true))?;
            }
            held.grow(reader.memory_bytes())?;
            result.memory.absorb(held);
        }
    }
    if let Some((_, error)) = unreadable.into_iter().find(|(it, _)| may_have_more(it, &result)) {
        return Err(error);
    }
    result.stats = metrics.snapshot();
    result.stats.oversized_trace = is_cut.then_some(request.id);
    Ok(result)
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
