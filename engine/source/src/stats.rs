//! Counts what a query reads while it runs.
//!
//! Each plan node that reads or computes counts in its own [`ScanMetrics`]. `explain` with
//! `analyze` shows the counters per node, and the answer of a query has their sum.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use skein_base::store_reads::StoreReads;
use skein_query::ScanStats;

/// The reason why a row group was not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pruned {
    /// The row group lies outside the time window.
    Window,
    /// No resource of the row group has the value asked for.
    Resources,
    /// No column of the row group can contain the value asked for, by its type, its
    /// statistics or its dictionary.
    Columns,
    /// The value can only be in one column, and the bloom filter or the dictionary of that column
    /// excludes it.
    Bloom,
    /// Enough newer traces were found.
    Limit,
    /// All traces of the row group are split and are read from a merged source.
    SplitTraces,
}

/// The names of the counters by reason, in the order of [`Pruned`].
const PRUNED: [&str; 6] = [
    "row_groups_pruned_window",
    "row_groups_pruned_resources",
    "row_groups_pruned_columns",
    "row_groups_pruned_bloom",
    "row_groups_pruned_limit",
    "row_groups_pruned_scattered",
];

/// The counters of a plan node, or of opening its sources.
#[derive(Debug, Default)]
pub struct ScanMetrics {
    /// The requests to the object store. The owner of the counters runs its work in this scope.
    pub store: StoreReads,
    rows: AtomicU64,
    blocks: AtomicU64,
    block_bytes: AtomicU64,
    traces: AtomicU64,
    spans: AtomicU64,
    bytes: AtomicU64,
    reads: AtomicU64,
    row_groups: AtomicU64,
    row_groups_cached: AtomicU64,
    in_sample: AtomicU64,
    out_of_sample: AtomicU64,
    scans_with_gaps: AtomicU64,
    scans_estimated: AtomicU64,
    pruned: [AtomicU64; PRUNED.len()],
    busy_nanos: AtomicU64,
}

impl ScanMetrics {
    /// Counts one read that fetched `bytes`.
    pub fn read(&self, bytes: u64) {
        self.reads.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    /// Counts an indexed block of `bytes` among those of the query, whether or not it is read.
    pub fn block(&self, bytes: u64) {
        self.blocks.fetch_add(1, Relaxed);
        self.block_bytes.fetch_add(bytes, Relaxed);
    }

    /// Counts a row group that was read.
    pub fn row_group(&self, spans: u64) {
        self.row_groups.fetch_add(1, Relaxed);
        self.spans.fetch_add(spans, Relaxed);
    }

    /// Counts spans that were read from a span table.
    pub fn table_spans(&self, spans: u64) {
        self.spans.fetch_add(spans, Relaxed);
    }

    /// Counts a row group whose result was in a cache.
    pub fn row_group_cached(&self) {
        self.row_groups_cached.fetch_add(1, Relaxed);
    }

    /// Counts row groups that were skipped.
    pub fn pruned(&self, why: Pruned, row_groups: u64) {
        self.pruned[why as usize].fetch_add(row_groups, Relaxed);
    }

    /// Counts the row groups that a sample chose, and those that it left out.
    pub fn sampled(&self, chosen: u64, left_out: u64) {
        self.in_sample.fetch_add(chosen, Relaxed);
        self.out_of_sample.fetch_add(left_out, Relaxed);
    }

    /// Counts a scan that misses traces which downsampling has dropped.
    pub fn met_gaps(&self) {
        self.scans_with_gaps.fetch_add(1, Relaxed);
    }

    /// Counts a scan in which weights stand for traces that downsampling has dropped.
    pub fn estimated(&self) {
        self.scans_estimated.fetch_add(1, Relaxed);
    }

    /// Counts traces with a match.
    pub fn traces(&self, traces: u64) {
        self.traces.fetch_add(traces, Relaxed);
    }

    /// Counts rows that went to the next node.
    pub fn output(&self, rows: usize) {
        self.rows.fetch_add(rows as u64, Relaxed);
    }

    /// Adds working time, including the time of reading.
    pub fn busy(&self, time: Duration) {
        self.busy_nanos.fetch_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }

    /// Adds counters that were collected apart, for example by another plan that ran for this node.
    /// The reasons for skipped row groups are not known any more, so all of these count as outside
    /// the window.
    pub fn add(&self, stats: &ScanStats) {
        let counters = [
            (&self.traces, stats.traces),
            (&self.spans, stats.spans),
            (&self.bytes, stats.bytes),
            (&self.reads, stats.reads),
            (&self.row_groups, stats.row_groups),
            (&self.row_groups_cached, stats.row_groups_cached),
            (&self.in_sample, stats.row_groups_in_sample),
            (&self.out_of_sample, stats.row_groups_out_of_sample),
            (&self.scans_with_gaps, stats.scans_with_gaps),
            (&self.scans_estimated, stats.scans_estimated),
            (&self.pruned[Pruned::Window as usize], stats.row_groups_skipped),
        ];
        for (counter, count) in counters {
            counter.fetch_add(count, Relaxed);
        }
        self.store.add(stats.store_requests, stats.store_bytes);
    }

    /// Returns the number of rows that went to the next node.
    pub fn output_rows(&self) -> u64 {
        self.rows.load(Relaxed)
    }

    /// Returns the working time.
    pub fn busy_time(&self) -> Duration {
        Duration::from_nanos(self.busy_nanos.load(Relaxed))
    }

    /// Returns all other counters, with the names that `explain` shows.
    pub fn counters(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counters = [
            ("settled_blocks", &self.blocks),
            ("settled_bytes", &self.block_bytes),
            ("row_groups_read", &self.row_groups),
            ("row_groups_cached", &self.row_groups_cached),
            ("row_groups_in_sample", &self.in_sample),
            ("row_groups_out_of_sample", &self.out_of_sample),
            ("scans_with_gaps", &self.scans_with_gaps),
            ("scans_estimated", &self.scans_estimated),
            ("spans_scanned", &self.spans),
            ("traces_matched", &self.traces),
            ("bytes_read", &self.bytes),
            ("requests", &self.reads),
        ];
        let counters = counters.into_iter().chain(PRUNED.into_iter().zip(&self.pruned));
        let store =
            [("store_bytes", self.store.bytes()), ("store_requests", self.store.requests())];
        counters.map(|(name, counter)| (name, counter.load(Relaxed))).chain(store)
    }

    /// Returns the counters so far.
    pub fn snapshot(&self) -> ScanStats {
        stats_of_counters(|wanted| {
            self.counters().find(|(name, _)| *name == wanted).map_or(0, |(_, count)| count)
        })
    }
}

/// Returns the statistics of a query. `count` returns the value of one of the
/// [`counters`](ScanMetrics::counters) by its name.
pub fn stats_of_counters(count: impl Fn(&str) -> u64) -> ScanStats {
    ScanStats {
        blocks: count("settled_blocks"),
        block_bytes: count("settled_bytes"),
        traces: count("traces_matched"),
        spans: count("spans_scanned"),
        bytes: count("bytes_read"),
        reads: count("requests"),
        store_bytes: count("store_bytes"),
        store_requests: count("store_requests"),
        row_groups: count("row_groups_read"),
        row_groups_cached: count("row_groups_cached"),
        row_groups_in_sample: count("row_groups_in_sample"),
        row_groups_out_of_sample: count("row_groups_out_of_sample"),
        scans_with_gaps: count("scans_with_gaps"),
        scans_estimated: count("scans_estimated"),
        oversized_trace: None,
        row_groups_skipped: PRUNED.into_iter().map(count).sum(),
    }
}
