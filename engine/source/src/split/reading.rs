//! Reads columns of the parts of split traces, with one read per row group.

use std::ops::Range;

use arrow::record_batch::RecordBatch;
use skein_base::{
    error::{Error, Result},
    memory::{Pool, Reservation},
    stop,
};
use skein_spans::schema::{Column, EventColumn};

use super::{SplitTraces, parts::Part};
use crate::{SourceRef, read::read_reserved, stats::ScanMetrics};

/// The most row groups that are read at the same time.
const READS_MAX: usize = 64;

/// The most concurrent reads of live spans in other processes. Their sizes are only estimates.
const REMOTE_READS_MAX: usize = 4;

/// Concurrent reads take at most the free memory divided by this number.
const MEMORY_DIVISOR: usize = 8;

/// The parts of some traces in one row group.
#[derive(Debug, Clone)]
pub struct GroupParts {
    /// The source.
    pub source: SourceRef,
    /// True for live spans. They do not count as data read, even if they arrive as a block.
    pub is_live: bool,
    /// The row group.
    pub group: usize,
    /// The rows of each part in the row group, ascending.
    pub rows: Vec<Range<usize>>,
    /// The trace of each part.
    pub traces: Vec<usize>,
}

impl GroupParts {
    /// Reads columns of the parts into memory of `pool`. Errors: those of the source, `Exhausted`.
    pub(super) async fn read(
        &self,
        (columns, events): (&[Column], &[EventColumn]),
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<(RecordBatch, Reservation)> {
        stop::check()?;
        let metrics = if self.is_live { &ScanMetrics::default() } else { metrics };
        let (held, rows) = (Reservation::new("split traces", pool), Some(&self.rows[..]));
        let batch =
            read_reserved(&held, &self.source, self.group, columns, events, rows, metrics).await?;
        if batch.num_rows() != self.rows.iter().map(Range::len).sum::<usize>() {
            return Err(Error::data("an index refers to rows outside their row group"));
        }
        Ok((batch, held))
    }

    /// Returns the trace of each row that [`read`](Self::read) returns.
    pub(super) fn trace_of_each_row(&self) -> impl Iterator<Item = usize> {
        self.traces
            .iter()
            .zip(&self.rows)
            .flat_map(|(&it, rows)| std::iter::repeat_n(it, rows.len()))
    }
}

/// Returns how many of `groups` to read at the same time, if a read takes `bytes` of `pool`.
pub fn reads_at_once(
    groups: &[GroupParts],
    pool: &Pool,
    bytes: impl Fn(&GroupParts) -> usize,
) -> usize {
    let is_slow = |it: &GroupParts| it.source.bytes_per_wait() > 0;
    let reads_max = if groups.iter().any(is_slow) { READS_MAX } else { REMOTE_READS_MAX };
    let slow = groups.iter().filter(|it| is_slow(it) || it.source.lease().is_some());
    let free = pool.limit().map_or(usize::MAX, |limit| limit.saturating_sub(pool.reserved()));
    slow.map(bytes)
        .max()
        .map_or(1, |most| (free / MEMORY_DIVISOR / most.max(1)).clamp(1, reads_max))
}

impl SplitTraces {
    /// Returns the parts of `traces` by row group.
    pub fn row_groups(&self, traces: &[usize]) -> Vec<GroupParts> {
        let parts =
            traces.iter().flat_map(|&it| self.parts(it).iter().map(move |part| (it, *part)));
        self.grouped(parts.collect())
    }

    pub(super) fn grouped(&self, mut parts: Vec<(usize, Part)>) -> Vec<GroupParts> {
        parts.sort_unstable_by_key(|(_, part)| (part.source, part.first_row));
        let of_group = |own: &[(usize, Part)]| {
            let (at, group) = (own[0].1.source as usize, own[0].1.group as usize);
            let source = self.sources[at].spans.clone();
            let base = source.row_groups()[group].first_row;
            let rows = |it: &Part| {
                (it.first_row - base) as usize..(it.first_row - base + it.rows) as usize
            };
            let (traces, rows) = own.iter().map(|(trace, part)| (*trace, rows(part))).unzip();
            GroupParts { source, group, is_live: self.sources[at].version.is_some(), rows, traces }
        };
        parts
            .chunk_by(|(_, a), (_, b)| (a.source, a.group) == (b.source, b.group))
            .map(of_group)
            .collect()
    }
}
