//! Finds the duplicate rows of an *oversized* trace: a split trace that is too large to merge.
//!
//! Its parts stay where they are, and readers skip these rows. A part is compared only with the parts
//! that have spans of the same seconds, so the cost does not grow with the age of the trace.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
};
use skein_catalog::ranges::Ranges;
use skein_spans::{
    append::{parents, with_parent_ids},
    builder::SpanBuilder,
    content::{
        Details,
        masked::{Outline, masked_copies},
    },
    schema::Column,
};
use tokio::sync::OnceCell;

use super::{
    GroupParts, PartSource, SplitCache, SplitTraces, all_columns,
    duplicates::{HASH_BITS, KEY_COLUMNS, span_keys},
    visit_common,
};
use crate::stats::ScanMetrics;

/// A split trace is large if its blocks have more spans of it. Indexing then leaves its parts apart, and
/// a query merges them only if the columns that it reads fit into memory.
pub const WHOLE_TRACE_SPANS_MAX: u64 = 100_000;

/// The two measures by which a trace can be oversized.
#[derive(Debug, Clone, Copy)]
pub struct TraceSize {
    /// The number of spans.
    pub spans: u64,
    /// The size of the [large values](skein_spans::large_values).
    pub large_bytes: u64,
}

impl TraceSize {
    /// Returns true if either measure is above that of `limit`.
    pub fn exceeds(self, limit: Self) -> bool {
        self.spans > limit.spans || self.large_bytes > limit.large_bytes
    }
}

/// The parts whose keys are read at the same time.
const PARTS_AT_ONCE: usize = 16;

/// The spans whose whole content is in memory at the same time.
const SPANS_AT_ONCE: usize = 4096;

/// What the comparison of copies needs of a span.
struct Content {
    /// Duplicates have the same hash.
    hash: u64,
    /// The duplicate with the most details stays.
    details: Details,
    outline: Outline,
}

/// The parts of one oversized trace in some sources.
pub struct OversizedTrace<'a> {
    split: SplitTraces,
    /// The distinct keys of each part, ascending.
    keys: Vec<OnceCell<Arc<[u64]>>>,
    cache: &'a SplitCache,
    metrics: &'a ScanMetrics,
    pool: &'a Pool,
    memory: Reservation,
}

impl<'a> OversizedTrace<'a> {
    /// Finds the parts of trace `id`. Of two equal spans, that of the older source counts.
    pub fn new(
        id: u128,
        mut sources: Vec<PartSource>,
        cache: &'a SplitCache,
        metrics: &'a ScanMetrics,
        pool: &'a Pool,
    ) -> Self {
        sources.sort_by_key(|it| {
            let stored = it.spans.block().filter(|_| it.version.is_none());
            (stored.map_or(u64::MAX, |block| block.meta().created_unix_nano), it.id)
        });
        let split = SplitTraces::of(vec![id], sources.into());
        let keys = vec![OnceCell::new(); split.parts(0).len()];
        Self { split, keys, cache, metrics, pool, memory: Reservation::new("split traces", pool) }
    }

    /// Returns the Unix seconds in which the spans start. Errors: those of the sources, `Exhausted`.
    pub async fn seconds(&self) -> Result<Ranges> {
        let each = self.seconds_of_each(Vec::from_iter(0..self.keys.len())).await?;
        Ok(each.values().flat_map(|own| own.ranges().to_vec()).collect())
    }

    /// Returns true if [`duplicates`](Self::duplicates) needs more of the live spans than their keys. Errors:
    /// those of the sources, `Exhausted`.
    pub async fn needs_live_content(&self) -> Result<bool> {
        Ok(self.shared_keys(&|source| source.version.is_some()).await? > 0)
    }

    /// Counts how often a part in a source that `is_chosen` accepts has the key of a span in another
    /// part. Errors: those of the sources, `Exhausted`.
    pub async fn shared_keys(
        &self,
        is_chosen: &(dyn Fn(&PartSource) -> bool + Sync),
    ) -> Result<u64> {
        let split = &self.split;
        let parts = split.parts(0);
        let mut shared = 0;
        for (at, part) in parts.iter().enumerate() {
            if !is_chosen(split.source_of(part)) {
                continue;
            }
            let near: Vec<usize> = (0..parts.len())
                .filter(|&it| it == at || split.may_overlap(part, &parts[it]))
                .collect();
            if near.len() == 1 {
                continue;
            }
            let seconds = self.seconds_of_each(near).await?;
            for (&other, own) in &seconds {
                if other != at && own.meets(&seconds[&at]) {
                    visit_common(self.keys_of(at).await?, self.keys_of(other).await?, |_, _| {
                        shared += 1
                    });
                }
            }
        }
        Ok(shared)
    }

    /// Returns the sources with duplicates, each with the first row of its part and the duplicate rows
    /// counted from there. Two sources that `is_checked` accepts are not compared. Errors: those of
    /// the sources, `Exhausted`.
    pub async fn duplicates(
        &self,
        is_checked: impl Fn(&PartSource) -> bool,
    ) -> Result<Vec<(&PartSource, u64, Ranges)>> {
        let (split, parts) = (&self.split, self.split.parts(0));
        let is_open = |at: usize| !is_checked(split.source_of(&parts[at]));
        let may_share = |a: usize, b: usize| {
            a != b && (is_open(a) || is_open(b)) && split.may_overlap(&parts[a], &parts[b])
        };
        let compared =
            (0..parts.len()).filter(|&a| (0..parts.len()).any(|b| may_share(a, b))).collect();
        let seconds = self.seconds_of_each(compared).await?;
        let mut found: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
        for (&at, own) in &seconds {
            let earlier =
                seconds.range(..at).filter(|&(&it, other)| may_share(at, it) && other.meets(own));
            let all: Vec<usize> = earlier.map(|(&it, _)| it).chain([at]).collect();
            if all.len() > 1 {
                for &entry in self.duplicates_of_last(&all).await?.iter() {
                    found
                        .entry(all[(entry >> 32) as usize])
                        .or_default()
                        .push(u64::from(entry as u32));
                }
            }
        }
        let of_part = |(at, rows): (usize, Vec<u64>)| {
            (split.source_of(&parts[at]), parts[at].first_row.into(), Ranges::of(rows))
        };
        Ok(found.into_iter().map(of_part).collect())
    }

    /// Returns the cache key of a result about the parts `all`.
    fn name(&self, result: &str, all: &[usize]) -> u64 {
        let mut hasher = DefaultHasher::new();
        result.hash(&mut hasher);
        all.iter()
            .for_each(|&at| self.split.digest_of(0, &self.split.parts(0)[at]).hash(&mut hasher));
        hasher.finish()
    }

    fn rows_of(&self, at: usize) -> GroupParts {
        self.split.grouped(vec![(0, self.split.parts(0)[at])]).swap_remove(0)
    }

    async fn keys_of(&self, at: usize) -> Result<&[u64]> {
        let read = async {
            let (batch, _held) =
                self.rows_of(at).read((&KEY_COLUMNS, &[]), self.metrics, self.pool).await?;
            self.memory.grow(batch.num_rows() * size_of::<u64>())?;
            let mut keys: Vec<u64> = span_keys(&batch)?.collect();
            keys.sort_unstable();
            keys.dedup();
            Ok(keys)
        };
        let cached = || self.cache.keys.or_else(self.name("keys", &[at]), read.boxed());
        Ok(self.keys[at].get_or_try_init(cached).await?)
    }

    async fn seconds_of_each(&self, all: Vec<usize>) -> Result<BTreeMap<usize, Ranges>> {
        let of_part = |at: usize| async move {
            let read = async {
                let mut seconds: Vec<u64> =
                    self.keys_of(at).await?.iter().map(|key| key >> HASH_BITS).collect();
                seconds.dedup();
                Ok(seconds)
            };
            let seconds =
                self.cache.results.or_else(self.name("seconds", &[at]), read.boxed()).await?;
            Ok((at, Ranges::of(seconds.iter().copied())))
        };
        let reads: Vec<_> = all.into_iter().map(|at| of_part(at).boxed()).collect();
        stream::iter(reads).buffered(PARTS_AT_ONCE).try_collect().await
    }

    /// Compares the last of the parts `all` with the others. Each result has the position of a part in
    /// its upper half, and a row that does not count in its lower half.
    async fn duplicates_of_last(&self, all: &[usize]) -> Result<Arc<[u64]>> {
        let compare = async {
            let reads: Vec<_> = all.iter().map(|&at| self.keys_of(at).boxed()).collect();
            let keys: Vec<&[u64]> =
                stream::iter(reads).buffered(PARTS_AT_ONCE).try_collect().await?;
            let (last, mut shared) = (all.len() - 1, vec![Vec::new(); all.len()]);
            for other in 0..last {
                visit_common(keys[last], keys[other], |at, _| {
                    [other, last].into_iter().for_each(|it| shared[it].push(keys[last][at]));
                });
            }
            shared[last].sort_unstable();
            let mut spans = Vec::new();
            let mut outlines = Vec::new();
            for position in 0..all.len() {
                for (row, content) in self.contents(all[position], &shared[position]).await? {
                    let entry = (position as u64) << 32 | row as u64;
                    spans.push((content.hash, Reverse(content.details), entry));
                    outlines.push(content.outline);
                }
            }
            let masked = masked_copies(&outlines).into_iter();
            let mut dropped: Vec<u64> = masked.map(|(copy, _)| spans[copy].2).collect();
            spans.sort_unstable();
            let poorer = spans.chunk_by(|a, b| a.0 == b.0).flat_map(|same| &same[1..]);
            dropped.extend(poorer.map(|&(_, _, entry)| entry));
            dropped.sort_unstable();
            dropped.dedup();
            Ok(dropped)
        };
        self.cache.results.or_else(self.name("duplicates", all), compare.boxed()).await
    }

    /// Returns the row and the content of each span of a part that has one of `keys`.
    async fn contents(&self, at: usize, keys: &[u64]) -> Result<Vec<(usize, Content)>> {
        let (part, mut contents) = (self.rows_of(at), Vec::new());
        if keys.is_empty() {
            return Ok(contents);
        }
        let columns = [&KEY_COLUMNS[..], &[Column::ParentSpanId, Column::ParentDistance]].concat();
        let (tree, _held) = part.read((&columns, &[]), self.metrics, self.pool).await?;
        let wanted =
            span_keys(&tree)?.enumerate().filter(|(_, key)| keys.binary_search(key).is_ok());
        let wanted: Vec<usize> = wanted.map(|(row, _)| row).collect();
        let (parents, first, source) = (parents(&tree)?, part.rows[0].start, &part.source);
        for own in wanted.chunks(SPANS_AT_ONCE) {
            let rows = own.iter().map(|row| first + row..first + row + 1).collect();
            let some = [GroupParts { rows, traces: vec![0; own.len()], ..part.clone() }];
            let (batch, _held) = self
                .split
                .read_each(&some, &all_columns, self.metrics, self.pool)
                .await?
                .swap_remove(0);
            let (batch, mut builder) = (
                with_parent_ids(&batch, own.iter().map(|&row| parents[row]).collect())?,
                SpanBuilder::default(),
            );
            builder.append_batch(&batch, source.schema(), source.resources(), source.scopes())?;
            let set = builder.snapshot();
            for (at, &row) in own.iter().enumerate() {
                let content = set.content((0, at as u32));
                let identity = (set.chunks[0].span_id[at], set.chunks[0].start_unix_nano[at]);
                let essence = content.essence();
                let mut hasher = DefaultHasher::new();
                (identity, &essence).hash(&mut hasher);
                let hash = hasher.finish();
                let outline = essence.outline(identity);
                contents.push((row, Content { hash, details: content.details(), outline }));
            }
        }
        Ok(contents)
    }
}
