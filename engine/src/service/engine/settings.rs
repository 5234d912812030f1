//! The settings of an engine, and how its caches divide their memory.

use std::time::Duration;

use skein_catalog::lookback::LOOKBACK_BYTES;
use skein_source::split::{MERGED_SPAN_BYTES, TraceSize, WHOLE_TRACE_SPANS_MAX};

use super::large_traces::MergeLimits;

/// Limits of the engine's caches, memory and parallelism.
#[derive(Debug, Clone, Copy)]
pub struct EngineSettings {
    /// Memory for the footers and indexes of opened blocks.
    pub block_cache_bytes: u64,
    /// Memory for bloom filters.
    pub bloom_cache_bytes: u64,
    /// Memory for the cache of live spans that were put into block order. The caches of traces that
    /// are split over several sources may take the same amount in addition.
    pub memory_source_bytes: u64,
    /// Memory for partial series of metrics queries. 0 turns this cache off.
    pub partial_cache_bytes: u64,
    /// Memory for the lists of traces that lie in several blocks, and as much again for the traces
    /// that have both indexed and unindexed spans.
    pub split_cache_bytes: u64,
    /// Memory for compiled patterns. All engines of a process share that of the first.
    pub pattern_cache_bytes: u64,
    /// Memory for the latest queries of all tenants.
    pub query_log_bytes: u64,
    /// The most partitions of a scan, which are read at the same time. A query gets fewer if
    /// memory is short.
    pub partitions: usize,
    /// Memory that all queries may take together, besides the caches.
    pub query_memory_bytes: usize,
    /// How many bytes the store sends in the time in which a request waits for its answer: some
    /// megabytes for an object store, 0 for a local disk. If it is not 0, many row groups are read
    /// at the same time.
    pub bytes_per_wait: usize,
    /// In a slow store (`bytes_per_wait` is not 0), a block with at most this much data is kept in
    /// memory, because its requests cost more than its bytes.
    pub small_block_bytes: u64,
    /// Unindexed traces are looked up in the newest index segments up to this size, see
    /// [`lookback`](skein_catalog::lookback).
    pub lookback_bytes: u64,
    /// A process names its blocks up to this age to others, whose catalogs may not have them yet.
    pub recent_block_age: Duration,
    /// A split trace with more stored spans is oversized, however much memory there is. By default,
    /// only memory decides.
    pub whole_trace_spans_max: u64,
}

impl Default for EngineSettings {
    fn default() -> Self {
        Self::with_cache_bytes(1 << 30)
    }
}

/// The query memory that a trace may take per span, with all columns and as a response.
const WHOLE_SPAN_BYTES: usize = 4096;

/// A trace with this many spans is never cut for lack of memory.
const WHOLE_SPANS_MIN: usize = 20_000;

/// Large values of this size never make a trace oversized.
const WHOLE_BYTES_MIN: u64 = 16 << 20;

/// A trace whose large values exceed their limit this many times is oversized for all queries.
const UNREAD_BYTES_FACTOR: u64 = 16;

/// Blocks that take at most this much memory when they are open are few.
const FEW_BYTES_MAX: u64 = 128 << 20;

impl EngineSettings {
    /// Returns the memory of blocks that are so few that they can all stay open.
    pub(super) fn few_bytes_max(&self) -> u64 {
        FEW_BYTES_MAX.min(self.block_cache_bytes / 2)
    }

    /// Returns the largest trace that is returned whole. A merge holds its large values twice.
    pub(super) fn returned_trace_max(&self) -> TraceSize {
        TraceSize {
            spans: (self.query_memory_bytes / WHOLE_SPAN_BYTES).max(WHOLE_SPANS_MIN) as u64,
            large_bytes: (self.query_memory_bytes as u64 / 5 * 2).max(WHOLE_BYTES_MIN),
        }
    }

    /// Returns the largest split trace that is evaluated whole, whichever columns a query reads.
    pub(super) fn whole_trace_max(&self) -> TraceSize {
        let spans = WHOLE_TRACE_SPANS_MAX.min(self.returned_trace_max().spans);
        TraceSize {
            spans: spans.min(self.whole_trace_spans_max),
            large_bytes: (self.query_memory_bytes as u64 / 8).max(WHOLE_BYTES_MIN),
        }
    }

    /// Returns the limits for merging some columns of a larger trace.
    pub(super) fn merge_limits(&self) -> MergeLimits {
        let whole = self.whole_trace_max();
        let memory_bytes = self.query_memory_bytes as u64 / 4 * 3;
        let spans = memory_bytes / MERGED_SPAN_BYTES as u64;
        MergeLimits {
            spans: spans.min(self.whole_trace_spans_max).max(whole.spans),
            large_bytes: whole.large_bytes.saturating_mul(UNREAD_BYTES_FACTOR),
            memory_bytes,
            block_bytes: self.block_cache_bytes + self.query_memory_bytes as u64 / 8,
        }
    }

    /// Returns the default settings for caches that take `bytes` together.
    pub fn with_cache_bytes(bytes: u64) -> Self {
        let part = bytes / 32;
        let partitions = std::thread::available_parallelism().map_or(2, usize::from);
        Self {
            block_cache_bytes: 10 * part,
            bloom_cache_bytes: part,
            // Twice this amount is taken.
            memory_source_bytes: 4 * part,
            partial_cache_bytes: 5 * part,
            split_cache_bytes: part / 2,
            pattern_cache_bytes: 2 * part,
            query_log_bytes: part,
            partitions,
            query_memory_bytes: 2 << 30,
            bytes_per_wait: 0,
            small_block_bytes: 256 << 10,
            lookback_bytes: LOOKBACK_BYTES,
            whole_trace_spans_max: u64::MAX,
            recent_block_age: Duration::from_secs(25 * 60),
        }
    }
}
