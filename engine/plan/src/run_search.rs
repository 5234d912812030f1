//! Collects the results of a running search and reports progress.
//!
//! One process and a cluster both use this driver. They differ only in how they start the plan and
//! where its counters are.

use std::{collections::HashSet, pin::pin};

use datafusion::execution::SendableRecordBatchStream;
use futures::StreamExt;
use parking_lot::Mutex;
use skein_base::{error::Result, memory::Reservation};
use skein_query::{
    ScanStats, SearchResult,
    progress::{PartialAnswer, Progress, is_last},
};
use skein_spans::TraceId;

use super::trace_details::{result_bytes, search_results, trace_durations};
use crate::single_spans::finds_single_spans;

/// The memory of a search result, as a multiple of its encoded size.
const DECODED_FACTOR: usize = 2;

/// Reports the progress of one search. A search on a cluster may be planned several times, so this
/// remembers which traces were reported and reports none of them twice.
#[derive(Debug)]
pub struct SearchProgress<'a> {
    progress: &'a Progress<SearchResult>,
    /// The ids of the traces that were reported.
    reported: Mutex<HashSet<String>>,
}

impl<'a> SearchProgress<'a> {
    /// Starts with no trace reported.
    pub fn new(progress: &'a Progress<SearchResult>) -> Self {
        Self { progress, reported: Mutex::default() }
    }
}

/// Collects the results of a search and reports progress on the way. `cost` returns the counters so
/// far, `row_groups` is the number of row groups in all sources, and `memory` holds the results.
/// Errors: those of the plan, and `Exhausted`.
pub async fn collect_results(
    batches: SendableRecordBatchStream,
    progress: Option<&SearchProgress<'_>>,
    row_groups: u64,
    cost: impl Fn() -> ScanStats,
    memory: Reservation,
) -> Result<SearchResult> {
    let (mut whole, mut durations_nanos) = (Vec::new(), Vec::new());
    let mut batches = pin!(batches.peekable());
    while let Some(batch) = batches.next().await {
        let batch = batch?;
        memory.grow(DECODED_FACTOR * result_bytes(&batch)?)?;
        let traces = search_results(&batch)?;
        if let Some(SearchProgress { progress, reported }) = progress
            // The last batch is no progress: the caller answers with the whole result right after
            // it.
            && !is_last(batches.as_mut())
        {
            let new = traces
                .iter()
                .filter(|trace| reported.lock().insert(trace.trace_id.clone()))
                .cloned()
                .collect();
            let found = SearchResult { traces: new, stats: cost(), ..SearchResult::default() };
            progress.report(PartialAnswer { found, row_groups }).await;
        }
        whole.extend(traces);
        durations_nanos.extend_from_slice(trace_durations(&batch)?);
    }
    Ok(SearchResult { traces: whole, durations_nanos, stats: cost(), memory })
}

/// Notes one of the `oversized` traces in the `result` of `query`, if it is among the results or might
/// have been as a whole.
pub fn note_oversized(
    mut result: SearchResult,
    query: &str,
    oversized: &[TraceId],
) -> SearchResult {
    let is_found = |id: &&TraceId| {
        let id = id.to_short_hex();
        result.traces.iter().any(|trace| trace.trace_id == id)
    };
    let needs_traces = |_: &&TraceId| !finds_single_spans(query);
    result.stats.oversized_trace =
        oversized.iter().find(is_found).or_else(|| oversized.first().filter(needs_traces)).copied();
    result
}
