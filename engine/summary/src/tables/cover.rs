//! Chooses the table for each second of a query: the smallest set of dimensions, at the coarsest
//! resolution whose slot fits into an interval. The choice depends only on the directory, so all shards
//! of a query agree on it.

use std::ops::Range;

use skein_base::error::Result;
use skein_catalog::{manifest::IndexSegment, ranges::Ranges};

use super::{
    ChunkParts, SpanQuery,
    directory::{TableChunk, TableDirectory},
    filter::TableFilter,
    layout::{COUNTS_TABLE, TABLES},
    ranges_of,
};

/// The rows that a TraceQL query or a SQL scan needs from the tables of a segment.
#[derive(Debug, Clone)]
pub struct Demand {
    pub(super) filter: TableFilter,
    /// Ranges of seconds within which the query does not distinguish start times, except by bucket.
    pub(super) intervals: Vec<Range<u64>>,
    /// The length of a slot must divide this divisor of an hour.
    pub(super) bucket_seconds: u64,
    /// The seconds in which spans of the query may start.
    pub seconds: Ranges,
    pub(super) parts: ChunkParts,
    /// False if the query does not depend on duration classes.
    pub(super) has_classes: bool,
}

impl Demand {
    /// Returns true if `segment` has aggregated tables with the query's fields and resolution.
    pub fn fits(&self, segment: &IndexSegment) -> bool {
        self.filter.fits(segment) && !self.tables().is_empty()
    }

    /// Returns true if the query selects services by name.
    pub fn selects_services(&self) -> bool {
        self.filter.tests_service()
    }

    /// Returns a filter by which aggregated tables can rule out times, if the query wants the long spans of
    /// all services. These can be rare, and then a few row groups are cheaper than the span table.
    pub fn pruning_filter(&self) -> Option<TableFilter> {
        self.filter.superset().filter(|it| it.has_minimum_duration() && !self.selects_services())
    }

    fn tables(&self) -> Vec<usize> {
        let longest =
            self.intervals.iter().map(|it| it.end.saturating_sub(it.start)).max().unwrap_or(0);
        let mut tables = self.filter.tables();
        tables.retain(|&it| {
            TABLES[it].slot_seconds <= longest
                && self.bucket_seconds.is_multiple_of(TABLES[it].slot_seconds)
        });
        tables
    }

    /// Returns the cover of a segment that the query [`fits`](Self::fits). Errors: `Data`.
    pub fn cover(&self, directory: &TableDirectory, stale: &Ranges) -> Result<Cover> {
        let stored: Ranges = directory.chunks.iter().map(|chunk| chunk.seconds.clone()).collect();
        Cover::of_tables(directory, stale, &self.filter, self.intervals_in(&stored), self.tables())
    }

    pub(super) fn intervals_in(&self, seconds: &Ranges) -> Vec<Range<u64>> {
        self.intervals.iter().filter(|it| seconds.overlaps(it)).cloned().collect()
    }

    /// Returns the query for the span table, and the seconds that this can serve.
    pub fn of_spans(&self) -> (SpanQuery, Ranges) {
        let mut slot_seconds = self.bucket_seconds;
        for mut bound in self.intervals.iter().flat_map(|it| [it.start, it.end]) {
            while bound > 0 {
                (slot_seconds, bound) = (bound, slot_seconds % bound);
            }
        }
        let (filter, dimensions) = (self.filter.clone(), self.filter.dimensions());
        let query = SpanQuery {
            filter,
            dimensions,
            parts: self.parts,
            has_classes: self.has_classes,
            slot_seconds,
        };
        (query, Ranges::from_iter(self.intervals.clone()).without(&Ranges::of([0])))
    }
}

/// The seconds whose spans come from the tables of a segment. Its members are scanned for all others.
#[derive(Debug, Clone, Default)]
pub struct Cover {
    /// The seconds of each table. No two tables share a second.
    pub(super) by_table: [Ranges; TABLES.len()],
    /// The seconds of all tables.
    pub seconds: Ranges,
    /// The chunks to read.
    pub chunks: Vec<TableChunk>,
}

impl Cover {
    /// Returns the cover of rows from the span table. They are already limited to their seconds.
    pub fn of_projected() -> Self {
        let mut cover = Self::default();
        cover.by_table[COUNTS_TABLE] = ranges_of(0..u64::MAX);
        cover
    }

    /// Covers as much of `intervals` as possible, with slots that each lie in one of them. Errors: `Data`.
    pub(super) fn of(
        directory: &TableDirectory,
        stale: &Ranges,
        filter: &TableFilter,
        intervals: Vec<Range<u64>>,
    ) -> Result<Self> {
        Self::of_tables(directory, stale, filter, intervals, filter.tables())
    }

    /// Works like [`of`](Self::of), with `tables` in their order of preference.
    pub(super) fn of_tables(
        directory: &TableDirectory,
        stale: &Ranges,
        filter: &TableFilter,
        mut intervals: Vec<Range<u64>>,
        tables: Vec<usize>,
    ) -> Result<Self> {
        // Second 0 also has the spans without a start, which are in no interval.
        let (stale, mut cover) = (stale.with(&Ranges::of([0])), Self::default());
        for table in tables {
            let (gaps, slot) =
                (filter.gaps_in(directory, table)?.with(&stale), TABLES[table].slot_seconds);
            let whole_slots =
                |it: &Range<u64>| it.start.div_ceil(slot) * slot..it.end / slot * slot;
            let (mut taken, mut left): (Vec<Range<u64>>, Vec<Range<u64>>) = Default::default();
            for interval in intervals.into_iter().map(ranges_of) {
                let own: Ranges =
                    interval.without(&gaps).ranges().iter().map(whole_slots).collect();
                left.extend_from_slice(interval.without(&own).ranges());
                taken.extend_from_slice(own.ranges());
            }
            cover.by_table[table] = taken.into_iter().collect();
            cover.seconds = cover.seconds.with(&cover.by_table[table]);
            intervals = left;
        }
        let is_needed = |it: &&TableChunk| cover.by_table[it.table].overlaps(&it.seconds);
        let chunks = directory.chunks.iter().filter(is_needed).cloned().collect();
        Ok(Self { chunks, ..cover })
    }

    /// Returns the seconds that are read from one of its chunks. They consist of whole slots.
    pub fn seconds_in(&self, chunk: &TableChunk) -> Ranges {
        ranges_of(chunk.seconds.clone()).common(&self.by_table[chunk.table])
    }

    /// Estimates the work for its chunks, as a number of scanned spans. Most of it is decoding keys.
    pub fn cost(&self) -> u64 {
        const BYTES_PER_SPAN: u64 = 4;
        self.chunks.iter().map(|chunk| chunk.plain_bytes[0]).sum::<u64>() / BYTES_PER_SPAN
    }

    /// Returns the name of the table of each chunk.
    pub fn table_names(&self) -> impl Iterator<Item = String> {
        self.chunks.iter().map(|chunk| TABLES[chunk.table].to_string())
    }
}
