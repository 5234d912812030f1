//! Statistics that a partition of `compare()` collects from its row groups, to read the next ones
//! with less work. They last across scan batches.
//!
//! A repeated query that learns the same at each row group can use the same entries of the cache. So
//! partitions share their values only now and then. By that time each has found the attributes with too
//! many values on its own, unless few spans match.

use parking_lot::Mutex;
use skein_eval::{ColumnNeeds, Frame};
use skein_series::{
    compare::{DistinctValues, HighCardinality},
    observe::Observer,
};

/// While the span table is of no use, it is tried for one in this many row groups.
const TABLE_RETRY_ONE_IN: usize = 16;
/// A partition shares its values after one in this many row groups.
const SHARED_ONE_IN: usize = 8;

/// The hints of one partition.
#[derive(Debug, Default)]
pub(super) struct CompareHints(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    high_cardinality: HighCardinality,
    row_groups: usize,
    /// The row groups that had spans to compare, and those in which one of these had an event.
    with_spans: usize,
    with_events: usize,
    /// True if the block was cheaper than the span table the last time.
    avoids_table: bool,
    /// The row groups whose series have arrived, including those from the cache.
    results: usize,
}

impl CompareHints {
    /// Returns the attributes of which the answer will only have totals.
    pub(super) fn high_cardinality(&self) -> HighCardinality {
        self.0.lock().high_cardinality.clone()
    }

    /// Learns from `observer`, whose series must all go into the answer.
    pub(super) fn learn(&self, observer: &mut Observer, shared: &Mutex<DistinctValues>) {
        let mut seen = self.0.lock();
        observer.note_high_cardinality(&mut seen.high_cardinality);
        seen.results += 1;
        if !seen.avoids_table && seen.results.is_multiple_of(SHARED_ONE_IN) {
            let mut shared = shared.lock();
            observer.note_values(&mut shared);
            shared.report(&mut seen.high_cardinality);
        }
    }

    /// Returns true if the next row group should try the span table, and so prefetch no attributes.
    pub(super) fn tries_table(&self) -> bool {
        let seen = self.0.lock();
        !seen.avoids_table || seen.row_groups.is_multiple_of(TABLE_RETRY_ONE_IN)
    }

    /// Records the result of trying the span table.
    pub(super) fn note_table(&self, is_used: bool) {
        self.0.lock().avoids_table = !is_used;
    }

    /// Counts a row group that was filtered.
    pub(super) fn count(&self, has_spans: bool, has_events: bool) {
        let mut seen = self.0.lock();
        seen.row_groups += 1;
        seen.with_spans += usize::from(has_spans);
        seen.with_events += usize::from(has_events);
    }

    /// Returns the compared columns of `frame` if most row groups so far needed theirs. Fetching
    /// them before the filter runs saves requests, which would overlap. And no row group waits for
    /// the store with decoded columns, which are several times as large. The first row groups are
    /// assumed to need theirs: they are few, so a wrong guess costs little.
    pub(super) fn likely_needs(
        &self,
        frame: &Frame,
        observer: &mut Observer,
    ) -> Option<ColumnNeeds> {
        let seen = self.0.lock();
        let is_usual = |count: usize| seen.row_groups == 0 || 2 * count > seen.row_groups;
        is_usual(seen.with_spans)
            .then(|| observer.compared_needs(frame, is_usual(seen.with_events)))
    }
}
