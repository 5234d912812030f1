//! Finds the spans of a trace that record the same model call, although neither is below the other.

use std::sync::Arc;

use hashbrown::HashMap;

/// A span is compared with this many earlier calls that have its token counts.
const COMPARED_CALLS_MAX: usize = 256;

/// The call attributes of one span.
pub(super) struct Record {
    pub(super) row: usize,
    pub(super) response_id: Option<Arc<str>>,
    pub(super) model: Option<Arc<str>>,
    /// The name of the instrumentation scope.
    pub(super) library: String,
    /// Input, output, cached and cache write tokens.
    pub(super) counts: [Option<i64>; 4],
    pub(super) is_failed: bool,
    pub(super) start: i64,
    pub(super) end: i64,
}

impl Record {
    /// Returns its memory, with its share of the lists in [`duplicate_rows`].
    pub(super) fn bytes(&self) -> usize {
        let texts = self.response_id.iter().chain(&self.model).map(|text| text.len());
        3 * size_of::<Self>() + self.library.len() + texts.sum::<usize>()
    }

    fn known_counts(&self) -> usize {
        self.counts.iter().flatten().count()
    }

    /// Returns true if two libraries may have seen one request. A library records a request once, so
    /// its concurrent calls stay apart even if they have the same counts.
    fn coincides(&self, other: &Self) -> bool {
        let overlap = self.end.min(other.end).saturating_sub(self.start.max(other.start));
        let shorter = (self.end - self.start).min(other.end - other.start);
        let mut models = self.model.iter().zip(&other.model);
        self.library != other.library
            && overlap >= shorter - shorter / 10
            && (self.response_id.is_none() || other.response_id.is_none())
            // One library may add the provider or the date to the name of the model.
            && models.all(|(a, b)| a.contains(&**b) || b.contains(&**a))
    }
}

/// Returns the rows to drop, each with the row that stays in its place. Of the spans of one call, the first with the most counts stays.
pub(super) fn duplicate_rows(records: &[Record]) -> Vec<(usize, usize)> {
    let mut dropped = Vec::new();
    let mut rest = distinct_responses(records, &mut dropped);
    rest.retain(|record| record.counts[0] > Some(0) || record.is_failed);
    let tokens = |record: &Record| (record.counts[0], record.counts[1].unwrap_or(0));
    rest.sort_unstable_by_key(|record| (tokens(record), record.start, record.row));
    for alike in rest.chunk_by(|a, b| tokens(a) == tokens(b)) {
        let mut calls: Vec<Vec<&Record>> = Vec::new();
        for &record in alike {
            let recent = calls.iter_mut().rev().take(COMPARED_CALLS_MAX);
            let possible = recent.filter(|call| call.iter().all(|known| known.coincides(record)));
            match possible.min_by_key(|call| call[0].end.abs_diff(record.end)) {
                Some(call) => call.push(record),
                None => calls.push(vec![record]),
            }
        }
        for call in &mut calls {
            call.sort_by_key(|record| std::cmp::Reverse(record.known_counts()));
            dropped.extend(call[1..].iter().map(|record| (record.row, call[0].row)));
        }
    }
    dropped
}

/// Keeps one record per response id. Some servers reuse ids, so records whose counts differ all stay.
fn distinct_responses<'a>(
    records: &'a [Record],
    dropped: &mut Vec<(usize, usize)>,
) -> Vec<&'a Record> {
    let (mut kept, mut places) = (Vec::<&Record>::new(), HashMap::<&str, usize>::new());
    for record in records {
        let id = record.response_id.as_deref();
        if let Some(earlier) = id.and_then(|id| places.get(id)).map(|at| &mut kept[*at])
            && (0..2)
                .all(|at| record.counts[at].zip(earlier.counts[at]).is_none_or(|(a, b)| a == b))
        {
            let is_better = record.known_counts() > earlier.known_counts();
            let worse = if is_better { std::mem::replace(earlier, record) } else { record };
            dropped.push((worse.row, earlier.row));
        } else {
            places.extend(id.map(|id| (id, kept.len())));
            kept.push(record);
        }
    }
    kept
}
