//! Divides split traces into merge batches, each of which fits into a bounded amount of memory.
//!
//! A row group is read once for each batch that has a part in it. So a batch has traces that start
//! together and whose parts lie equally far apart: otherwise a few long traces would make every batch read all
//! row groups. Batches end at round times, so a new span changes only the batch of its own trace.

use std::{cell::OnceCell, collections::HashMap};

use skein_base::memory::Pool;

use super::{
    Projection, SplitTraces,
    merge::{columns_of, value_columns_of},
    parts::Part,
    {GroupParts, all_columns},
};
use crate::SourceRef;

/// A batch takes at most this fraction of the memory of all queries, and at most so many bytes.
const MEMORY_DIVISOR: usize = 12;
const BYTES_MAX: usize = 64 << 20;

/// The size of a trace with fewer spans is not estimated.
const FILLING_SPANS_MIN: u64 = 128;

/// The memory of a merged span besides the columns that were read for it.
pub const MERGED_SPAN_BYTES: usize = 200;

/// Traces with live spans are merged again for each version of these. Others share a batch with them
/// only if all are smaller than this.
const MIXED_BYTES_MAX: usize = 4 << 20;

/// Traces whose row groups lie within about 34 s form the first class. Each further class is eight times as long.
const FIRST_CLASS_BITS: u32 = 35;
const CLASS_BITS: u32 = 3;

/// The bit of a sort key that marks a trace with live spans. The class and the start follow.
const LIVE_BIT: u32 = 127;

impl SplitTraces {
    /// Divides `traces` into batches for a merge of `projection` in `pool`. The result does not depend
    /// on how much of the pool is free.
    pub fn batches(
        &self,
        traces: &[usize],
        projection: Projection<'_>,
        pool: &Pool,
    ) -> Vec<Vec<usize>> {
        let bytes_max = pool.limit().map_or(BYTES_MAX, |it| BYTES_MAX.min(it / MEMORY_DIVISOR));
        let row_bytes = vec![OnceCell::new(); self.sources.len()];
        let mut read_shares = HashMap::new();
        let mut bytes = |part: &Part| {
            let of_row = row_bytes[part.source as usize].get_or_init(|| {
                let (source, group) = (&self.source_of(part).spans, part.group as usize);
                let (columns, events) = columns_of(source, projection);
                let read = source.read_bytes(group, &columns, &events, None);
                MERGED_SPAN_BYTES + 2 * read / source.row_groups()[group].rows.max(1) as usize
            });
            let (usual, large) = (of_row * part.rows as usize, self.large_bytes_of(part));
            if large == 0 {
                return usual;
            }
            let share = read_shares
                .entry((part.source, part.group))
                .or_insert_with(|| self.read_share(part, projection));
            usual.max(2 * (large as f64 * *share) as usize)
        };
        let entry = |&trace: &usize| {
            (self.sort_key(trace), self.parts(trace).iter().map(&mut bytes).sum(), trace)
        };
        let mut sorted: Vec<(u128, usize, usize)> = traces.iter().map(entry).collect();
        sorted.sort_unstable();
        let (mut batches, mut left) = (Vec::new(), vec![&sorted[..]]);
        while let Some(own @ [first, ..]) = left.pop() {
            let bit = (first.0 ^ own[own.len() - 1].0).checked_ilog2();
            let most =
                if bit == Some(LIVE_BIT) { bytes_max.min(MIXED_BYTES_MAX) } else { bytes_max };
            match bit.filter(|_| own.iter().map(|it| it.1).sum::<usize>() > most) {
                None => batches.push(own.iter().map(|it| it.2).collect()),
                Some(bit) => left.extend(<[_; 2]>::from(
                    own.split_at(own.partition_point(|it| it.0 >> bit & 1 == 0)),
                )),
            }
        }
        batches
    }

    /// Returns the fraction of the bytes in the row group of `part` that `projection` reads.
    fn read_share(&self, part: &Part, projection: Projection<'_>) -> f64 {
        let source = &self.source_of(part).spans;
        if source.block().is_none() {
            return f64::from(may_read_large(source, projection));
        }
        let [read, all] =
            [columns_of(source, projection), all_columns(source)].map(|(columns, events)| {
                source.read_bytes(part.group as usize, &columns, &events, None)
            });
        read as f64 / all.max(1) as f64
    }

    /// Returns a size that the large values of `trace` do not exceed in a merge of `projection`.
    pub fn large_bytes_in(&self, trace: usize, projection: Projection<'_>) -> u64 {
        let of_part = |part: &Part| {
            let source = &self.source_of(part).spans;
            if source.block().is_some() {
                let (columns, events) = value_columns_of(source, projection);
                let own = self.grouped(vec![(trace, *part)]).swap_remove(0);
                let read = source.read_bytes(own.group, &columns, &events, Some(&own.rows));
                return self.large_bytes_of(part).min(read as u64);
            }
            if may_read_large(source, projection) { self.large_bytes_of(part) } else { 0 }
        };
        self.parts(trace).iter().map(of_part).sum()
    }

    /// Estimates the bytes of the strings, attributes, events and links that a merge of `projection` reads
    /// for a stored span of `trace`.
    pub fn value_bytes_per_span(&self, trace: usize, projection: Projection<'_>) -> u64 {
        let of_part = |part: &Part| {
            let source = &self.source_of(part).spans;
            let group = part.group as usize;
            let (columns, events) = value_columns_of(source, projection);
            let of_group = source.read_bytes(group, &columns, &events, None) as u64;
            of_group * u64::from(part.rows) / u64::from(source.row_groups()[group].rows.max(1))
        };
        let stored = self.parts(trace).iter().filter(|part| self.source_of(part).version.is_none());
        stored.map(of_part).sum::<u64>().div_ceil(self.size(trace).spans.max(1))
    }

    /// Returns true if a merge of `trace` alone exceeds the fraction of `pool` that a batch may take.
    pub fn exceeds_batch(&self, trace: usize, projection: Projection<'_>, pool: &Pool) -> bool {
        let span_bytes =
            MERGED_SPAN_BYTES as u64 + 2 * self.value_bytes_per_span(trace, projection);
        let bytes = self.spans(trace) * span_bytes;
        pool.limit().is_some_and(|limit| bytes > (limit / MEMORY_DIVISOR) as u64)
    }

    /// Returns true if all columns of `trace` alone may take much of `pool`.
    pub fn may_fill(&self, trace: usize, pool: &Pool) -> bool {
        let bytes = |it: &GroupParts| {
            let (columns, events) = all_columns(&it.source);
            it.source.read_bytes(it.group, &columns, &events, Some(&it.rows))
        };
        self.spans(trace) >= FILLING_SPANS_MIN
            && pool.limit().is_some_and(|limit| {
                self.row_groups(&[trace]).iter().map(bytes).sum::<usize>() > limit / 2
            })
    }

    fn sort_key(&self, trace: usize) -> u128 {
        // A span that arrives late has an early start, but the other spans of its row group do not.
        let newest =
            |it: &Part| self.source_of(it).spans.row_groups()[it.group as usize].trace_start_max;
        let arrivals = || self.parts(trace).iter().map(newest);
        let (first, last) = (arrivals().min().unwrap_or(0), arrivals().max().unwrap_or(0));
        let class = ((last - first) >> FIRST_CLASS_BITS)
            .checked_ilog2()
            .map_or(0, |it| it / CLASS_BITS + 1);
        u128::from(self.is_live(trace)) << LIVE_BIT
            | u128::from(class) << 96
            | u128::from(self.times(trace).0) << 32
            | trace as u128
    }
}

/// Returns true if `projection` may read large values of live spans, which have no sizes by column.
fn may_read_large(source: &SourceRef, projection: Projection<'_>) -> bool {
    let (columns, events) = columns_of(source, projection);
    source.schema().may_have_large_values(&columns, &events)
}
