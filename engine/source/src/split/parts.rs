//! [`SplitTraces`]: the parts of traces in several sources. Building it reads no spans.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use skein_catalog::ranges::Ranges;
use skein_spans::BlockId;

use super::{IdFilter, TraceSize};
use crate::SourceRef;

/// A source that may have parts of split traces.
#[derive(Debug, Clone)]
pub struct PartSource {
    /// The block, or the block that live spans will become.
    pub id: BlockId,
    /// The version of live spans. None for a stored block.
    pub version: Option<u64>,
    /// The serial of an indexed block.
    pub serial: Option<u64>,
    /// Traces that begin in these rows do not count.
    pub hidden: Ranges,
    /// The spans.
    pub spans: SourceRef,
}

impl PartSource {
    /// Takes all traces of a block, or of other spans for which no results are cached.
    pub fn of(spans: SourceRef) -> Self {
        let id = spans.block().map(|block| block.meta().id).unwrap_or_default();
        Self { id, version: None, serial: None, hidden: Ranges::default(), spans }
    }

    pub(super) fn revision(&self) -> u32 {
        self.spans.block().map_or(0, |block| block.meta().revision)
    }
}

/// The spans of one trace in one source.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Part {
    pub(super) source: u32,
    pub(super) group: u32,
    /// Counted from the first row of the source.
    pub(super) first_row: u32,
    pub(super) rows: u32,
    /// No span starts earlier, unless it has no start.
    pub(super) start_unix_nano: u64,
}

/// Some traces with their parts. A trace is named by its position among the [`ids`](Self::ids).
#[derive(Debug, Default)]
pub struct SplitTraces {
    pub(super) sources: Arc<[PartSource]>,
    ids: Vec<u128>,
    /// The position in `parts` at which each trace begins, and the end of the last one.
    offsets: Vec<u32>,
    parts: Vec<Part>,
}

impl SplitTraces {
    /// Finds the parts of the traces `ids`, which must ascend.
    pub fn of(ids: Vec<u128>, sources: Arc<[PartSource]>) -> Self {
        let (mut found, mut offsets) = (Vec::new(), vec![0_u32; ids.len() + 1]);
        let filter = IdFilter::new(&ids);
        for (PartSource { spans, hidden, .. }, source) in sources.iter().zip(0..) {
            let (index, groups) = (spans.traces(), spans.row_groups());
            filter.visit_common(index.ids(), |trace, at| {
                let rows = index.range(at);
                let group = groups.partition_point(|it| it.first_row as usize <= rows.start);
                if group == 0 || rows.is_empty() || hidden.contains(rows.start as u64) {
                    return;
                }
                let start = index.traces_in(rows.clone()).and_then(|it| it.starts?.first());
                let start_unix_nano =
                    start.map_or(groups[group - 1].trace_start_min, |&it| it as u64);
                let (first_row, rows) = (rows.start as u32, rows.len() as u32);
                offsets[trace] += 1;
                found.push((
                    trace,
                    Part { source, group: group as u32 - 1, first_row, rows, start_unix_nano },
                ));
            });
        }
        (1..offsets.len()).for_each(|at| offsets[at] += offsets[at - 1]);
        let mut parts = vec![Part::default(); found.len()];
        for (trace, part) in found.into_iter().rev() {
            offsets[trace] -= 1;
            parts[offsets[trace] as usize] = part;
        }
        Self { sources, ids, offsets, parts }
    }

    /// Finds the earliest parts of one trace, and cuts them after `spans_max` spans, or after about
    /// `bytes_max` of large values.
    pub fn beginning_of(
        id: u128,
        sources: Arc<[PartSource]>,
        mut spans_max: usize,
        mut bytes_max: u64,
    ) -> Self {
        let mut trace = Self::of(vec![id], sources);
        let mut parts = std::mem::take(&mut trace.parts);
        parts.sort_by_key(|part| part.start_unix_nano);
        // Parents come before their children, so the first rows of a part are a tree too.
        parts.retain_mut(|part| {
            let bytes = trace.large_bytes_of(part);
            if bytes > bytes_max {
                let fitting = (u64::from(part.rows) * bytes_max).div_ceil(bytes);
                spans_max = spans_max.min(fitting as usize);
            }
            bytes_max = bytes_max.saturating_sub(bytes);
            part.rows = spans_max.min(part.rows as usize) as u32;
            spans_max -= part.rows as usize;
            part.rows > 0
        });
        trace.parts = parts;
        trace.offsets[1] = trace.parts.len() as u32;
        trace
    }

    /// Returns the ids of the traces, ascending.
    pub fn ids(&self) -> &[u128] {
        &self.ids
    }

    pub(super) fn parts(&self, trace: usize) -> &[Part] {
        &self.parts[self.offsets[trace] as usize..self.offsets[trace + 1] as usize]
    }

    pub(super) fn source_of(&self, part: &Part) -> &PartSource {
        &self.sources[part.source as usize]
    }

    /// Returns a time after which no span of `part` ends.
    pub(super) fn end_of(&self, part: &Part) -> u64 {
        let group = &self.source_of(part).spans.row_groups()[part.group as usize];
        group.trace_end_max.max(part.start_unix_nano)
    }

    /// Returns the source and the rows of each part of `trace`.
    pub fn places(&self, trace: usize) -> impl ExactSizeIterator<Item = (&PartSource, Range<u64>)> {
        self.parts(trace).iter().map(|part| {
            (self.source_of(part), u64::from(part.first_row)..u64::from(part.first_row + part.rows))
        })
    }

    /// Returns the rows of `traces` in indexed blocks, by serial.
    pub fn indexed_rows(&self, traces: impl Iterator<Item = usize>) -> BTreeMap<u64, Ranges> {
        let mut all: BTreeMap<u64, Vec<Range<u64>>> = BTreeMap::new();
        for (source, rows) in traces.flat_map(|trace| self.places(trace)) {
            if let Some(serial) = source.serial {
                all.entry(serial).or_default().push(rows);
            }
        }
        all.into_iter().map(|(serial, rows)| (serial, rows.into_iter().collect())).collect()
    }

    /// Returns the number of spans of `trace`, duplicates included.
    pub fn spans(&self, trace: usize) -> u64 {
        self.parts(trace).iter().map(|part| u64::from(part.rows)).sum()
    }

    /// Returns the spans that `trace` has in blocks, and the large values of all its parts.
    pub fn size(&self, trace: usize) -> TraceSize {
        let stored = self.parts(trace).iter().filter(|part| self.source_of(part).version.is_none());
        TraceSize {
            spans: stored.map(|part| u64::from(part.rows)).sum(),
            large_bytes: self.parts(trace).iter().map(|part| self.large_bytes_of(part)).sum(),
        }
    }

    pub(super) fn large_bytes_of(&self, part: &Part) -> u64 {
        self.source_of(part).spans.large_values().bytes_at(part.first_row as usize)
    }

    /// Returns true if `trace` has live spans.
    pub fn is_live(&self, trace: usize) -> bool {
        self.places(trace).any(|(source, _)| source.version.is_some())
    }

    /// Returns true if `trace` may have spans without a start.
    pub fn may_lack_starts(&self, trace: usize) -> bool {
        self.places(trace).any(|(source, _)| source.spans.may_lack_starts())
    }

    /// Returns Unix nanoseconds between which `trace` starts and ends.
    pub fn times(&self, trace: usize) -> (u64, u64) {
        let times = self.parts(trace).iter().map(|part| (part.start_unix_nano, self.end_of(part)));
        crate::outline::hull(times).unwrap_or_default()
    }

    /// Returns a time that the start of `trace` does not exceed. Mostly this is its start.
    pub fn start_max(&self, trace: usize) -> u64 {
        let is_exact = |part: &&Part| {
            let spans = &self.source_of(part).spans;
            spans.traces().has_starts() && !spans.may_lack_starts()
        };
        let starts = self.parts(trace).iter().filter(is_exact).map(|part| part.start_unix_nano);
        starts.min().unwrap_or_else(|| self.times(trace).1)
    }

    /// Returns the traces that may touch `seconds`. With `ids`, returns only those.
    pub fn within(&self, seconds: &Ranges, ids: Option<&[u128]>) -> Vec<usize> {
        let mut traces: Vec<usize> = match ids {
            Some(ids) => ids.iter().filter_map(|id| self.ids.binary_search(id).ok()).collect(),
            None => (0..self.ids.len()).collect(),
        };
        traces.sort_unstable();
        traces.dedup();
        traces.retain(|&trace| {
            let (start, end) = self.times(trace);
            !self.parts(trace).is_empty() && seconds.overlaps(&Ranges::seconds(start, end))
        });
        traces
    }
}
