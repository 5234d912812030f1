//! Finds the split traces that may have a span in several parts. Only these must be merged for a query
//! on single spans.
//!
//! Duplicates have the same id and start, which together are the *key* of a span. Parts whose times do
//! not overlap are not read at all, and ids only if two parts share a start.
//! The result is cached per trace until a new span arrives.

use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher};

use arrow::record_batch::RecordBatch;
use foldhash::quality::FixedState;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
};
use skein_spans::{
    builder::{SpanBuilder, SpanFields},
    read::ints,
    schema::Column,
    set::SpanSet,
};

use super::{SplitCache, SplitTraces, parts::Part, reads_at_once, visit_common};
use crate::{MemorySource, stats::ScanMetrics};

/// The columns of [`span_keys`].
pub(super) const KEY_COLUMNS: [Column; 3] =
    [Column::SpanId, Column::TraceStart, Column::StartOffset];

const START_COLUMNS: [Column; 2] = [Column::TraceStart, Column::StartOffset];
/// The keys that are compared at a time take at most this fraction of the memory of all queries.
const MEMORY_DIVISOR: usize = 16;
const KEY_BYTES: usize = 2 * size_of::<(usize, u64)>();

/// The bits of a key below the second of the start. All seconds that a span can have fit above them.
pub(super) const HASH_BITS: u32 = 29;

/// Returns the key of each span: the second of its start, then a hash of its id and start.
pub(super) fn span_keys(batch: &RecordBatch) -> Result<impl Iterator<Item = u64>> {
    Ok(ints(batch, "span_id")?.values().iter().zip(starts(batch)?).map(|(&id, start)| {
        (start / 1_000_000_000) << HASH_BITS
            | FixedState::default().hash_one((id, start)) >> (64 - HASH_BITS)
    }))
}

fn starts(batch: &RecordBatch) -> Result<impl Iterator<Item = u64>> {
    let values = |name| ints(batch, name).map(|column| column.values().iter());
    let both = values("trace_start_unix_nano")?.zip(values("start_offset_nanos")?);
    Ok(both.map(|(&trace_start, &offset)| trace_start.wrapping_add(offset) as u64))
}

/// Returns the traces that have a key twice, ascending.
fn repeating(keys: Vec<(usize, u64)>) -> Vec<usize> {
    let mut seen = hashbrown::HashSet::with_capacity(keys.len());
    let is_repeated = |pair: &(usize, u64)| !seen.insert(FixedState::default().hash_one(pair));
    let mut traces: Vec<usize> =
        keys.into_iter().filter(is_repeated).map(|(trace, _)| trace).collect();
    traces.sort_unstable();
    traces.dedup();
    traces
}

/// Returns the spans of the traces `ids` with nothing but their ids and starts.
pub fn only_span_keys(source: &MemorySource, ids: &[u128]) -> SpanSet {
    let (mut builder, spans, index) =
        (SpanBuilder::default(), source.spans(), source.trace_index());
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    visit_common(ids, index.ids(), |trace, at| {
        for &(chunk, row) in &spans.order.rows[index.range(at)] {
            let (chunk, row) = (&spans.set.chunks[chunk as usize], row as usize);
            let span = SpanFields {
                trace_id: ids[trace].to_be_bytes(),
                span_id: chunk.span_id[row].to_be_bytes(),
                start_unix_nano: chunk.start_unix_nano[row] as u64,
                end_unix_nano: chunk.start_unix_nano[row].wrapping_add(chunk.duration_nanos[row])
                    as u64,
                ..SpanFields::default()
            };
            builder.finish_span(resource, scope, &span);
        }
    });
    builder.snapshot()
}

impl SplitTraces {
    /// Returns those of `traces` that may have duplicates, ascending. Cost: reads the keys of the
    /// overlapping parts of traces that `cache` does not know. Errors: those of the sources, `Exhausted`.
    pub async fn with_duplicates(
        &self,
        traces: &[usize],
        cache: &SplitCache,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Vec<usize>> {
        let (mut found, mut unknown) = (Vec::new(), Vec::new());
        for &trace in traces {
            let Some(digest) = self.digest_of_overlapping(trace) else { continue };
            match cache.verdict(digest) {
                Some(has_duplicates) => found.extend(has_duplicates.then_some(trace)),
                None => unknown.push((self.times(trace).0, trace, digest)),
            }
        }
        unknown.sort_unstable();
        let spans_max = (pool.limit().unwrap_or(usize::MAX) / MEMORY_DIVISOR / KEY_BYTES) as u64;
        let mut left = &unknown[..];
        while !left.is_empty() {
            let (own, mut spans);
            spans = 0;
            let fitting = left.iter().take_while(|it| {
                spans += self.spans(it.1);
                spans <= spans_max
            });
            (own, left) = left.split_at(fitting.count().max(1));
            let mut repeating: Vec<usize> = own.iter().map(|it| it.1).collect();
            // Late parts touch most recent row groups, and ids take twice the bytes of starts.
            for columns in [&START_COLUMNS[..], &KEY_COLUMNS[..]] {
                repeating = self.repeating_in(&repeating, columns, metrics, pool).await?;
            }
            own.iter().for_each(|(_, trace, digest)| {
                cache.set_verdict(*digest, repeating.binary_search(trace).is_ok())
            });
            found.extend(repeating);
        }
        found.sort_unstable();
        Ok(found)
    }

    /// Returns those of `traces` whose parts share a start, or a key if `columns` has ids, ascending.
    async fn repeating_in(
        &self,
        traces: &[usize],
        columns: &[Column],
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Vec<usize>> {
        let parts: Vec<(usize, Part)> = traces
            .iter()
            .flat_map(|&it| self.overlapping(it).map(move |part| (it, *part)))
            .collect();
        let (spans, memory) = (
            parts.iter().map(|it| it.1.rows as usize).sum(),
            Reservation::new("split traces", pool),
        );
        memory.grow(spans * KEY_BYTES)?;
        let (groups, mut keys) = (self.grouped(parts), Vec::with_capacity(spans));
        let at_once = reads_at_once(&groups, pool, |it| {
            it.source.read_bytes(it.group, columns, &[], Some(&it.rows))
        });
        let reads: Vec<_> =
            groups.iter().map(|it| it.read((columns, &[]), metrics, pool).boxed()).collect();
        let mut reads = stream::iter(reads).buffered(at_once);
        for parts in &groups {
            let Some((batch, _held)) = reads.try_next().await? else { break };
            if columns.contains(&Column::SpanId) {
                keys.extend(parts.trace_of_each_row().zip(span_keys(&batch)?));
                continue;
            }
            // With a coarse clock, many spans of one part start together.
            let mut own: Vec<_> = parts.trace_of_each_row().zip(starts(&batch)?).collect();
            own.sort_unstable();
            own.dedup();
            keys.extend(own);
        }
        Ok(repeating(keys))
    }

    /// Returns false if two parts certainly have no span with the same start.
    pub(super) fn may_overlap(&self, one: &Part, other: &Part) -> bool {
        one.start_unix_nano <= self.end_of(other) && other.start_unix_nano <= self.end_of(one)
            || [one, other].iter().all(|part| self.source_of(part).spans.may_lack_starts())
    }

    fn overlapping(&self, trace: usize) -> impl Iterator<Item = &Part> {
        let all = self.parts(trace);
        all.iter().filter(move |one| {
            all.iter().any(|it| it.source != one.source && self.may_overlap(one, it))
        })
    }

    /// Returns a digest of the keys of `part`. A head block only grows, so the digest holds for the
    /// later versions in which the part has as many rows, and for the block.
    pub(super) fn digest_of(&self, trace: usize, part: &Part) -> u64 {
        let (source, mut hasher) = (self.source_of(part), DefaultHasher::new());
        (self.ids()[trace], source.id, source.revision(), part.rows).hash(&mut hasher);
        hasher.finish()
    }

    fn digest_of_overlapping(&self, trace: usize) -> Option<u64> {
        self.overlapping(trace).map(|part| self.digest_of(trace, part)).reduce(u64::wrapping_add)
    }
}
