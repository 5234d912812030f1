//! Reuses merges trace by trace, so that a new span invalidates only its own trace.
//!
//! Each merged trace has a digest of its parts and their columns. A scan reads a cached merge without the
//! traces whose digests it does not want, and merges only the missing ones.

use std::{
    hash::{BuildHasher, DefaultHasher, Hash, Hasher},
    ops::Range,
    sync::Arc,
};

use foldhash::quality::FixedState;
use skein_base::{error::Result, memory::Pool};
use skein_spans::schema::{Column, EventColumn};

use super::{PartSource, Projection, SplitCache, SplitTraces, merge::columns_of, parts::Part};
use crate::{MemorySource, stats::ScanMetrics};

/// The result of a merge.
#[derive(Debug, Clone)]
pub(crate) struct Merged {
    pub(crate) source: Arc<MemorySource>,
    /// Only merges with the same content have the same digest.
    pub(crate) digest: u64,
    pub(crate) has_live_spans: bool,
    /// The digests of its traces, ascending.
    pub(super) traces: Arc<[u64]>,
}

impl Merged {
    fn has(&self, trace: u64) -> bool {
        self.traces.binary_search(&trace).is_ok()
    }
}

impl SplitTraces {
    /// Works like [`merge`](Self::merge), but keeps the result in `cache`.
    pub(crate) async fn merge_cached(
        &self,
        traces: &[usize],
        projection: Projection<'_>,
        cache: &SplitCache,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Merged> {
        let digests = self.digests(traces, projection);
        let digest = digest_of_all(&digests);
        if let Some(known) = cache.merged.look_up(&digest) {
            return Ok(known);
        }
        let source = self.merge(traces, projection, metrics, pool).await?;
        let mut sorted = digests.clone();
        sorted.sort_unstable();
        let cached = Merged {
            source: Arc::new(source.for_cache()),
            digest,
            has_live_spans: traces.iter().any(|&it| self.is_live(it)),
            traces: sorted.into(),
        };
        cache.add_merge(cached.clone(), &digests);
        Ok(Merged { source, ..cached })
    }

    /// Finds the cached merge with most of `traces`, and removes these from the list. Also returns the
    /// ascending rows of its other traces.
    pub(crate) fn take_cached(
        &self,
        traces: &mut Vec<usize>,
        projection: Projection<'_>,
        cache: &SplitCache,
    ) -> Option<(Merged, Vec<Range<usize>>)> {
        let digests = self.digests(traces, projection);
        // With less than half in common, batches would fragment, or scans would mostly skip rows.
        let with_common = |merged: Merged| {
            let common = digests.iter().filter(|&&it| merged.has(it)).count();
            (2 * common >= digests.len().max(merged.traces.len())).then_some((common, merged))
        };
        let merged = cache.merged.get(&digest_of_all(&digests)).or_else(|| {
            let large = cache
                .merges_with(&digests)
                .into_iter()
                .filter(|it| 2 * it.traces.len() >= digests.len());
            let similar = large.filter_map(with_common);
            similar.max_by_key(|it| it.0).map(|it| it.1)
        })?;
        cache.merged.count(true);
        let mut are_cached = digests.iter().map(|&it| merged.has(it));
        let found: hashbrown::HashSet<u128> = traces
            .extract_if(.., |_| are_cached.next() == Some(true))
            .map(|it| self.ids()[it])
            .collect();
        let mut others: Vec<Range<usize>> = merged
            .source
            .trace_index()
            .all()
            .filter(|it| !found.contains(&it.0))
            .map(|it| it.1)
            .collect();
        others.sort_unstable_by_key(|it| it.start);
        Some((merged, others))
    }

    fn digests(&self, traces: &[usize], projection: Projection<'_>) -> Vec<u64> {
        let mut of_sources = vec![None; self.sources.len()];
        let of_trace = |&trace: &usize| {
            let of_part = |part: &Part| {
                let source = self.source_of(part);
                let columns = *of_sources[part.source as usize]
                    .get_or_insert_with(|| digest_of_columns(source, projection));
                // A head block only grows, and even a resent span adds to the received bytes of its trace.
                let all = source.spans.trace_rows();
                let own = all.get(all.partition_point(|it| it.first < part.first_row));
                let bytes = own.map_or(0, |it| it.wire_bytes);
                let version = source.version.filter(|_| bytes == 0);
                FixedState::default().hash_one((
                    self.digest_of(trace, part),
                    columns,
                    bytes,
                    version,
                ))
            };
            self.parts(trace).iter().map(of_part).fold(0, u64::wrapping_add)
        };
        traces.iter().map(of_trace).collect()
    }
}

fn digest_of_all(traces: &[u64]) -> u64 {
    traces.iter().copied().fold(0, u64::wrapping_add)
}

/// Uses the names of columns, because their numbers change between the versions of a head block.
fn digest_of_columns(source: &PartSource, projection: Projection<'_>) -> u64 {
    let ((columns, events), schema) =
        (columns_of(&source.spans, projection), source.spans.schema());
    let mut hasher = DefaultHasher::new();
    columns.iter().for_each(|&it| schema.field(it, &events).hash(&mut hasher));
    // The content of a rest depends on which attributes have columns.
    for (has_rest, attributes) in [
        (columns.contains(&Column::Rest), &schema.attributes),
        (events.contains(&EventColumn::Rest), &schema.event_attributes),
    ] {
        if has_rest {
            attributes.iter().for_each(|it| (&it.name, it.data_type()).hash(&mut hasher));
        }
    }
    hasher.finish()
}
