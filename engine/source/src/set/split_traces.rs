//! The split traces of a [`SourceSet`]: the rows that its sources leave to a merge, and the merges.

use std::{ops::Range, sync::Arc};

use skein_base::{error::Result, memory::Pool};
use skein_catalog::ranges::Ranges;
use tokio::sync::OnceCell;

use super::{Opened, SourceKind, SourceSet};
use crate::{
    SourceRef,
    scan_plan::{ScanPlan, union_of},
    split::{Merged, Projection, SplitTraces, visit_common},
    stats::ScanMetrics,
};

impl SourceSet {
    /// Returns the traces that this set merges. Errors: those of opening the sources.
    pub async fn split_traces(&self) -> Result<&SplitTraces> {
        self.sources().await?;
        let hidden = self.hidden().await?;
        Ok(self.split_traces.get_or_init(|| {
            let mut ids = union_of(self.plan.split.iter().map(|split| &split.traces));
            ids.retain(|&id| !hidden.has(id));
            SplitTraces::of(ids, self.opened().parts.clone())
        }))
    }

    /// Returns the [number](Self::number_of) that the sources of all merge batches have.
    pub fn merged_number(&self) -> usize {
        self.plan.source_count() + 1
    }

    /// Merges some of the [`split_traces`](Self::split_traces) into the only source of a new set.
    /// Errors: those of the sources, `Exhausted`.
    pub async fn merge_batch(
        &self,
        traces: &[usize],
        projection: Projection<'_>,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Arc<Self>> {
        let (split, cache) = (self.split_traces().await?, self.resolver.split_cache());
        let merged = split.merge_cached(traces, projection, cache, metrics, pool).await?;
        Ok(self.of_merged(merged, Vec::new()))
    }

    /// Works like [`merge_batch`](Self::merge_batch) if a cached merge has many of `traces` as they are
    /// now, and removes these from the list. The set [excludes](Self::excluded_rows) its other traces.
    pub async fn cached_batch(
        &self,
        traces: &mut Vec<usize>,
        projection: Projection<'_>,
    ) -> Result<Option<Arc<Self>>> {
        let (split, cache) = (self.split_traces().await?, self.resolver.split_cache());
        Ok(split
            .take_cached(traces, projection, cache)
            .map(|(merged, others)| self.of_merged(merged, others)))
    }

    /// `excluded` ascends, and includes all deleted traces.
    fn of_merged(&self, merged: Merged, excluded: Vec<Range<usize>>) -> Arc<Self> {
        let kind = SourceKind::Merged((!merged.has_live_spans).then_some(merged.digest));
        let mut opened = Opened::new(vec![(kind, merged.source as SourceRef)], Arc::default());
        opened.skipped_rows[0] = excluded.into();
        Arc::new(Self {
            opened: OnceCell::new_with(Some(opened)),
            scan_batch: (self.merged_number(), Vec::new()),
            ..self.over(ScanPlan::empty(self.tenant().clone()))
        })
    }

    /// Works like [`merge_batch`](Self::merge_batch) for the traces `ids`, and returns the source.
    pub async fn merge_ids(
        &self,
        ids: &[u128],
        projection: Projection<'_>,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<SourceRef> {
        let (split, cache) = (self.split_traces().await?, self.resolver.split_cache());
        let traces = split.within(&Ranges::from_iter([crate::indexed::ALL_SECONDS]), Some(ids));
        Ok(split.merge_cached(&traces, projection, cache, metrics, pool).await?.source)
    }

    /// Returns a set for a scan of single spans in `seconds`, which merges only traces with duplicates.
    /// `self` must not be a query shard. Errors: those of the sources, `Exhausted`.
    pub async fn for_single_spans(
        self: &Arc<Self>,
        seconds: Range<u64>,
        pool: &Pool,
    ) -> Result<Arc<Self>> {
        if self.plan.split.is_none() {
            return Ok(self.clone());
        }
        let mut fetched = None;
        let split = self.split_keys(&mut fetched).await?;
        let traces = split.within(&Ranges::from_iter([seconds]), None);
        let merged = split
            .with_duplicates(&traces, self.resolver.split_cache(), &self.metrics, pool)
            .await?;
        Ok(Arc::new(self.merging_only(split, &merged)))
    }

    /// Returns a set that reads each copy of a span where it is stored. `self` must not be a query shard.
    /// Errors: those of opening the sources.
    pub async fn without_merges(&self) -> Result<Self> {
        Ok(self.merging_only(self.split_traces().await?, &[]))
    }

    /// Returns the split traces with at least their span keys. Unless the set is open, they are `fetched`.
    pub(super) async fn split_keys<'a>(
        &'a self,
        fetched: &'a mut Option<SplitTraces>,
    ) -> Result<&'a SplitTraces> {
        if self.opened.initialized() {
            return self.split_traces().await;
        }
        let parts = self.resolver.resolve_span_keys(&self.plan).await?;
        let ids = union_of(self.plan.split.iter().map(|split| &split.traces));
        Ok(&*fetched.insert(SplitTraces::of(ids, parts.into())))
    }

    /// Returns a set that reads all traces of `split` in place, except the `merged` ones.
    pub(super) fn merging_only(&self, split: &SplitTraces, merged: &[usize]) -> Self {
        let mut plan = self.plan.clone();
        plan.merge_only(split, merged);
        let opened = OnceCell::new_with(self.opened.get().map(|it| {
            Opened::new(
                it.kinds.iter().cloned().zip(it.sources.clone()).collect(),
                it.parts.clone(),
            )
        }));
        let (outline, metrics) = (self.outline.clone(), self.metrics.clone());
        Self { opened, outline, metrics, ..self.over(plan) }
    }

    /// Returns the rows of source `at` that are merged, or are duplicates, in any order.
    pub(super) fn rows_read_elsewhere(&self, at: usize, source: &SourceRef) -> Vec<Range<usize>> {
        let id = match *self.kind(at) {
            SourceKind::Live => self.plan.live[at].id,
            SourceKind::Block(id) => id,
            SourceKind::Merged(_) => return Vec::new(),
        };
        let (index, mut rows) = (source.traces(), Vec::new());
        let skipped = self.skipped_traces.get_or_init(|| self.plan.skipped_traces());
        visit_common(skipped, index.ids(), |_, at| rows.push(index.range(at)));
        for duplicates in self.plan.duplicates.iter().filter(|it| it.source == id) {
            let Some(trace) = index.rows_of(u128::from_be_bytes(duplicates.trace.0)) else {
                continue;
            };
            let row = |own: u64| trace.start.saturating_add(own as usize).min(trace.end);
            rows.extend(duplicates.rows.ranges().iter().map(|own| row(own.start)..row(own.end)));
        }
        rows
    }
}
