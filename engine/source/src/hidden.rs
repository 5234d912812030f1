//! Finds the rows of traces that are deleted or masked, but still stored.

use std::{collections::BTreeSet, ops::Range};

use skein_catalog::hidden::HiddenTraces;

use super::{SourceRef, split::add_common};

/// Returns the rows of the `hidden` traces in `source`, one range per trace, ascending. Cost: one
/// search in the source's index per hidden trace, or the other way round if that is less.
pub fn hidden_rows(hidden: &HiddenTraces, source: &SourceRef) -> Vec<Range<usize>> {
    let (traces, mut own) = (source.traces(), BTreeSet::new());
    hidden.lists().for_each(|ids| add_common(ids, traces.ids(), &mut own));
    let mut rows: Vec<_> = own.into_iter().filter_map(|id| traces.rows_of(id)).collect();
    rows.sort_unstable_by_key(|rows| rows.start);
    rows
}

/// Adds the rows of the `hidden` traces in `source` to `rows`. The result ascends, and its ranges
/// do not overlap.
pub(super) fn with_hidden_rows(
    mut rows: Vec<Range<usize>>,
    hidden: &HiddenTraces,
    source: &SourceRef,
) -> Vec<Range<usize>> {
    rows.extend(hidden_rows(hidden, source));
    rows.sort_unstable_by_key(|range| range.start);
    rows.dedup_by(|next, kept| {
        let overlaps = next.start < kept.end;
        if overlaps {
            kept.end = kept.end.max(next.end);
        }
        overlaps
    });
    rows
}
