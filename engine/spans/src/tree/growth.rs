//! Extends the order of a set that has got new spans. Only the traces of these spans are sorted
//! again. The rows of all other traces are copied.

use super::{SpanOrder, TraceRows, newest_first, order_traces, trace_of};
use crate::set::SpanSet;

impl SpanOrder {
    /// Returns the order of `set`. `self` must be the order of its first `chunks` chunks. Cost: that
    /// of [`order_spans`](super::order_spans) for the traces with new spans, and a few nanoseconds
    /// for each other span.
    pub fn extended(&self, set: &SpanSet, chunks: usize) -> Self {
        let mut has_grown = vec![false; set.traces];
        for &trace in set.chunks[chunks..].iter().flat_map(|chunk| &chunk.trace) {
            has_grown[trace as usize] = true;
        }
        let grown = order_traces(set, |trace| has_grown[trace as usize]);
        let (mut all, rows, mut next) = (Self::default(), set.len(), 0);
        all.rows.reserve(rows);
        all.parent_distance.reserve(rows);
        all.descendants.reserve(rows);
        all.traces.reserve(set.traces);
        for (at, trace) in self.traces.iter().enumerate() {
            if has_grown[self.trace_number(set, trace.first as usize)] {
                continue;
            }
            while grown.traces.get(next).is_some_and(|other| newest_first(other, trace).is_lt()) {
                all.copy_trace(&grown, next);
                next += 1;
            }
            all.copy_trace(self, at);
        }
        (next..grown.traces.len()).for_each(|at| all.copy_trace(&grown, at));
        all.duplicates = rows - all.rows.len();
        all
    }

    /// Returns the number in `set` of the trace that has `row`.
    #[inline]
    pub fn trace_number(&self, set: &SpanSet, row: usize) -> usize {
        trace_of(set, self.rows[row]) as usize
    }

    /// Appends the trace at position `at` of `other`.
    fn copy_trace(&mut self, other: &Self, at: usize) {
        let (trace, first) = (&other.traces[at], self.rows.len() as u32);
        let rows = trace.first as usize..(trace.first + trace.rows) as usize;
        self.rows.extend_from_slice(&other.rows[rows.clone()]);
        self.parent_distance.extend_from_slice(&other.parent_distance[rows.clone()]);
        self.descendants.extend_from_slice(&other.descendants[rows]);
        self.lacks_starts |= other.lacks_starts;

        let root = trace.root.map(|root| root - trace.first + first);
        self.traces.push(TraceRows { first, root, ..*trace });
    }
}
