//! Estimates the number of spans in a time range during planning, without any request.

use std::ops::Range;

use futures::FutureExt;
use skein_base::time::Window;
use skein_catalog::manifest::IndexSegment;
use skein_source::{
    indexed::seconds_of,
    set::{SourceSet, scan_units},
};

/// The cost of a span in a chunk of a call table, relative to one that is scanned.
const CALL_CHUNK_COST: f64 = 0.01;
/// The cost of a span in the total of such a chunk, relative to one that is scanned.
const CALL_TOTAL_COST: f64 = 0.001;

/// Returns about how many spans `sources` have in `window`. Live spans of other processes do not count.
pub(crate) fn spans_in(sources: &SourceSet, window: Option<Window>) -> u64 {
    let mut spans = 0;
    // Planning has opened these sources for their columns.
    if let Some(Ok(known)) = sources.known_sources().now_or_never() {
        for unit in scan_units(known, window).0 {
            spans += u64::from(known[unit.source].row_groups()[unit.group].rows);
        }
    }
    let seconds = seconds_of(window);
    let segments = sources.indexed().into_iter().flat_map(|part| &part.segments);
    spans + segments.map(|segment| indexed_spans(segment, &seconds)).sum::<u64>()
}

/// Estimates the cost of counting the calls in `window`, as a fraction of the cost of a scan.
pub(crate) fn relative_call_cost(sources: &SourceSet, window: Option<Window>) -> f64 {
    let (seconds, mut saved) = (seconds_of(window), 0.0_f64);
    for segment in sources.indexed().into_iter().flat_map(|part| &part.segments) {
        let relative = call_cost(segment) / segment.totals.spans.max(1) as f64;
        saved += (1.0 - relative) * indexed_spans(segment, &seconds) as f64;
    }
    1.0 - saved / spans_in(sources, window).max(1) as f64
}

/// Returns the cost of counting the calls of all unindexed sources, and of the whole index segments
/// that overlap `window`, in scanned spans. Returns None if the sources are not open.
pub(crate) fn call_cost_max(sources: &SourceSet, window: Option<Window>) -> Option<f64> {
    let (unindexed, _) = sources.unindexed_size().now_or_never()?.ok()?;
    let (seconds, mut cost) = (seconds_of(window), unindexed as f64);
    for segment in sources.indexed().into_iter().flat_map(|part| &part.segments) {
        if segment.times.overlaps(&seconds) {
            cost += call_cost(segment);
        }
    }
    Some(cost)
}

/// Returns the cost of counting all calls of `segment`, in scanned spans.
fn call_cost(segment: &IndexSegment) -> f64 {
    let (all, table) = (segment.totals.spans, segment.call_table().filter(|_| !segment.is_cut));
    let in_table = table.map_or(0, |it| it.spans).min(all);
    let in_totals = table.and_then(|it| it.totals).map_or(0, |it| it.spans).min(in_table);
    (all - in_table) as f64
        + (in_table - in_totals) as f64 * CALL_CHUNK_COST
        + in_totals as f64 * CALL_TOTAL_COST
}

/// Assumes that the spans of `segment` are spread evenly over its times.
fn indexed_spans(segment: &IndexSegment, seconds: &Range<u64>) -> u64 {
    let (mut all, mut within) = (0_u64, 0_u64);
    for range in segment.times.ranges() {
        all += range.end - range.start;
        within += range.end.min(seconds.end).saturating_sub(range.start.max(seconds.start));
    }
    (segment.totals.spans as f64 * within as f64 / all.max(1) as f64) as u64
}

#[cfg(test)]
mod tests {
    use skein_catalog::manifest::Totals;

    use super::*;

    #[test]
    fn a_segment_counts_in_proportion_to_its_overlap() {
        let segment = IndexSegment {
            times: [100_u64..200, 900..1000].into_iter().collect(),
            totals: Totals { spans: 2000, ..Totals::default() },
            ..IndexSegment::default()
        };
        let windows = [0..u64::MAX, 150..910, 200..900];
        assert_eq!(windows.map(|seconds| indexed_spans(&segment, &seconds)), [2000, 600, 0]);
    }
}
