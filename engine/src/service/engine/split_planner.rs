//! Decides what a query does with each split trace.
//!
//! | trace | query on single spans | any other query |
//! |---|---|---|
//! | ordinary | read in place | merged |
//! | with a span in several parts | merged | merged |
//! | oversized | read in place, without its duplicates | the same, and the response says so |
//!
//! Whether a [large trace](super::large_traces) is oversized depends on the columns that a query reads.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_base::{error::Result, memory::Pool, tenant::TenantId};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{
    lookback::{first_in_lookback, may_miss_splits},
    manifest::{Manifest, SplitTrace},
    ranges::Ranges,
    segment::IndexedBlock,
};
use skein_query::MetricsRequest;
use skein_series::evaluate::{functions, parse_request};
use skein_source::{
    indexed::{ALL_SECONDS, IndexedPart},
    scan_plan::{DuplicateRows, LiveRef, ScanPlan, SplitPlan, TraceIds, trace_ids},
    split::{OversizedTrace, PartSource, SplitTraces, add_common},
    stats::ScanMetrics,
};
use skein_spans::{BlockId, TraceId};
use skein_traceql::MetricsFunction;

use super::{
    head_blocks::HeadBlocks,
    index_lookup::{LiveIds, oversized_in},
    sources::Core,
};
use crate::sql::read_columns::ReadColumns;

/// The spans that a query must evaluate together.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Evaluated<'a> {
    /// Each span alone.
    Spans,
    /// Whole traces.
    Traces,
    /// Whole traces, but only the fields that this TraceQL query names.
    TracesOf(&'a str),
    /// Whole traces, but only the columns that a SQL statement reads.
    Columns(&'a ReadColumns),
}

impl<'a> Evaluated<'a> {
    /// Returns what a metrics query must see. Errors: `Invalid` if it is no valid metrics query.
    pub fn by(request: &'a MetricsRequest) -> Result<Self> {
        let (query, detail) = parse_request(request)?;
        let is_single = skein_plan::single_spans::counts_single_spans(&query, &detail);
        let reads_all = functions(&query).any(|it| matches!(it, MetricsFunction::Compare { .. }));
        Ok(if is_single {
            Self::Spans
        } else if reads_all {
            Self::Traces
        } else {
            Self::TracesOf(&request.query)
        })
    }

    /// Returns true if a span outside the time range can change whether another span matches.
    pub(super) fn relates_spans(self) -> bool {
        match self {
            Self::Spans => false,
            Self::TracesOf(query) => !skein_plan::single_spans::finds_single_spans(query),
            Self::Traces | Self::Columns(_) => true,
        }
    }
}

/// The sources of one query.
pub(super) struct SplitPlanner<'a> {
    pub(super) core: &'a Core,
    pub(super) tenant: &'a TenantId,
    pub(super) manifest: Option<&'a Manifest>,
    /// The Unix seconds that the query asks about.
    pub(super) times: Ranges,
    /// The seconds in which it only looks up linked spans.
    pub(super) linked_times: Ranges,
    pub(super) live: &'a [LiveIds<'a>],
    pub(super) head_blocks: HeadBlocks<'a>,
    /// The unindexed blocks of the plan, followed by [distant](super::distant_parts) ones.
    pub(super) blocks: &'a [Arc<OpenBlock>],
    pub(super) metrics: &'a ScanMetrics,
    pub(super) pool: Pool,
}

/// Metadata that the planner returns with the plan.
#[derive(Debug)]
pub(super) struct SplitFacts {
    /// The oversized traces in the time range.
    pub(super) oversized: TraceIds,
    /// True if each other trace is certainly read whole.
    pub(super) has_whole_traces: bool,
    /// Keeps the indexed blocks of split traces open for the resolver.
    _holders: Vec<PartSource>,
}

/// The traces that may be split, and the indexed blocks that were opened to find their parts.
struct FoundParts {
    traces: SplitTraces,
    indexed: Vec<PartSource>,
}

/// What a query does with its split traces, which are positions in [`SplitTraces`]. It reads the others
/// in place.
struct Division {
    merged: Vec<usize>,
    /// These are read in place, without their duplicates.
    oversized: Vec<usize>,
}

impl SplitPlanner<'_> {
    /// Sets the split traces, the duplicates and the indexed blocks of `plan`. Cost: reads indexes, and
    /// the span ids of parts that may have new duplicates. Errors: those of the sources, `Exhausted`.
    pub(super) async fn plan(
        &self,
        evaluated: Evaluated<'_>,
        plan: &mut ScanPlan,
    ) -> Result<SplitFacts> {
        // The manifest lists large traces that indexing has left split, but freed of duplicates.
        let size_max = self.core.index.whole_max;
        let deduplicated =
            self.manifest.map(|manifest| oversized_in(manifest, size_max)).unwrap_or_default();
        let known_oversized = self.known_oversized(&deduplicated, evaluated).await?;

        // Find the parts of all other split traces, and choose those to merge.
        let found = self.find_parts(&deduplicated, &known_oversized, evaluated).await?;
        let split = &found.traces;
        let mut division = self.divide(split, &deduplicated, evaluated).await?;
        let has_distant_blocks = self.blocks.len() > plan.blocks.len();
        if has_distant_blocks {
            division.merged.retain(|&trace| self.may_touch(split, trace));
        }
        plan.split = self.split_plan(split, &division.merged, &plan.blocks);

        // Scans of indexed blocks skip the merged traces, and the duplicates of the oversized ones.
        let mut taken = split.indexed_rows(division.merged.iter().copied());
        let oversized_ids = division.oversized.iter().map(|&trace| split.ids()[trace]);
        let oversized_ids: BTreeSet<u128> = oversized_ids.chain(known_oversized).collect();
        let oversized_ids = Vec::from_iter(oversized_ids);
        let mut unindexed = self.unindexed_blocks();
        unindexed.extend(self.live_parts(&oversized_ids, Evaluated::Spans).await?);
        let mut oversized = Vec::new();
        for id in oversized_ids {
            let unchecked = deduplicated.binary_search(&id).is_err().then_some(&found.indexed[..]);
            let duplicates = &mut plan.duplicates;
            if self.skip_duplicates(id, &unindexed, unchecked, &mut taken, duplicates).await? {
                oversized.push(id);
            }
        }
        let times = self.times.with(&self.linked_times);
        plan.indexed = self
            .manifest
            .and_then(|manifest| IndexedPart::of(manifest, times, taken))
            .map(Arc::new);

        let has_whole_traces = evaluated != Evaluated::Spans && !self.may_miss_splits(plan);
        let oversized = trace_ids(oversized);
        Ok(SplitFacts { oversized, has_whole_traces, _holders: found.indexed })
    }

    fn unindexed_blocks(&self) -> Vec<PartSource> {
        self.blocks.iter().map(|block| PartSource::of(block.clone())).collect()
    }

    /// Returns the traces that may be split, except the `known_oversized` ones, with their parts.
    async fn find_parts(
        &self,
        deduplicated: &[u128],
        known_oversized: &[u128],
        evaluated: Evaluated<'_>,
    ) -> Result<FoundParts> {
        // A trace may be split among unindexed sources, between these and an indexed block, or, if the
        // manifest lists it, among indexed blocks.
        let mut ids = self.core.splits.find(self.tenant, self.live, self.blocks);
        let candidates = self.indexed_candidates(deduplicated).await?;
        let listed = self.listed(known_oversized, evaluated);
        ids.extend(candidates.iter().map(|(id, _)| id));
        ids.extend(listed.keys());
        ids.retain(|id| known_oversized.binary_search(id).is_err());
        ids.sort();
        ids.dedup();

        let mut unindexed = self.unindexed_blocks();
        // Local live parts cost no transfer, and their large values count too.
        if evaluated == Evaluated::Spans || self.head_blocks.remote.is_none() {
            unindexed.extend(self.live_parts(&ids, Evaluated::Spans).await?);
        }
        let indexed = self.holders(candidates, &listed, &unindexed, evaluated).await?;
        let traces = SplitTraces::of(ids, [&indexed[..], &unindexed].concat().into());
        Ok(FoundParts { traces, indexed })
    }

    /// Applies the table at the top of this file to the traces of `split` that really have several parts.
    async fn divide(
        &self,
        split: &SplitTraces,
        deduplicated: &[u128],
        evaluated: Evaluated<'_>,
    ) -> Result<Division> {
        let size_max = self.core.index.whole_max;
        let traces = (0..split.ids().len()).filter(|&trace| self.is_split(split, trace));
        let (mut oversized, mut merged): (Vec<usize>, Vec<usize>) =
            traces.partition(|&trace| split.size(trace).exceeds(size_max));

        // A large trace is still merged if the columns that this query reads fit into memory.
        let fitting = self.fitting(evaluated, split, &oversized, deduplicated).await?;
        merged.extend(oversized.extract_if(.., |trace| fitting.contains(trace)));
        merged.sort_unstable();

        if evaluated == Evaluated::Spans {
            merged.retain(|&trace| self.touches(split, trace));
            merged = split
                .with_duplicates(&merged, &self.core.caches.split, self.metrics, &self.pool)
                .await?;
            // Dropping duplicates in a merge reads the whole content of a trace.
            oversized.extend(merged.extract_if(.., |&mut trace| split.may_fill(trace, &self.pool)));
        }
        Ok(Division { merged, oversized })
    }

    /// Returns the plan for merging `traces`. `scanned` are the unindexed blocks of the query.
    fn split_plan(
        &self,
        split: &SplitTraces,
        traces: &[usize],
        scanned: &[BlockId],
    ) -> Option<SplitPlan> {
        if traces.is_empty() {
            return None;
        }
        let ids: Vec<u128> = traces.iter().map(|&trace| split.ids()[trace]).collect();
        let has_part = |block: &&Arc<OpenBlock>| {
            let mut common = Vec::new();
            add_common(&ids, block.index().traces.ids(), &mut common);
            !common.is_empty()
        };
        let distant = self.blocks[scanned.len()..].iter().filter(has_part);
        let blocks = scanned.iter().copied().chain(distant.map(|block| block.meta().id)).collect();
        let live = self.live_with(&ids).into_iter().map(|(name, _)| name).collect();
        Some(SplitPlan { traces: trace_ids(ids), live, blocks })
    }

    /// Returns those of the manifest's `large` traces that are oversized without a look at their blocks.
    async fn known_oversized(&self, large: &[u128], evaluated: Evaluated<'_>) -> Result<Vec<u128>> {
        if large.is_empty() || matches!(evaluated, Evaluated::Spans | Evaluated::Traces) {
            return Ok(large.to_vec());
        }
        let listed = self.listed(&[], evaluated);
        let needed = large.iter().filter_map(|id| listed.get(id).copied()).collect();
        let opened = self.worth_opening(needed).await?;
        Ok(large.iter().copied().filter(|id| !opened.contains(id)).collect())
    }

    /// Works like [`touches`](Self::touches) if `split` lacks the live spans of other processes.
    pub(super) fn may_touch(&self, split: &SplitTraces, trace: usize) -> bool {
        let has_id = |(_, ids): &LiveIds<'_>| ids.binary_search(&split.ids()[trace]).is_ok();
        self.touches(split, trace) || self.live.iter().any(has_id)
    }

    fn touches(&self, split: &SplitTraces, trace: usize) -> bool {
        let (start, end) = split.times(trace);
        self.times.overlaps(&Ranges::seconds(start, end))
    }

    fn is_split(&self, split: &SplitTraces, trace: usize) -> bool {
        let stored = split.places(trace).filter(|(it, _)| it.version.is_none()).count();
        let live = self.live.iter().filter(|it| it.1.binary_search(&split.ids()[trace]).is_ok());
        stored > 1 || stored + live.count() > 1
    }

    fn may_miss_splits(&self, plan: &ScanPlan) -> bool {
        self.manifest.zip(plan.indexed.as_ref()).is_some_and(|(manifest, part)| {
            let is_indexed = self.live.is_empty() && self.blocks.is_empty();
            let near = if is_indexed {
                0
            } else {
                first_in_lookback(manifest, self.core.index.lookback_bytes)
            };
            may_miss_splits(manifest, &part.segments, near)
        })
    }

    /// Returns the head blocks with some of the traces `ids`, each with these traces.
    pub(super) fn live_with(&self, ids: &[u128]) -> Vec<(LiveRef, Vec<u128>)> {
        let own = |(name, all): &LiveIds<'_>| {
            let mut own = Vec::new();
            add_common(ids, all, &mut own);
            (!own.is_empty()).then(|| (name.clone(), own))
        };
        self.live.iter().filter_map(own).collect()
    }

    pub(super) async fn live_parts(
        &self,
        ids: &[u128],
        evaluated: Evaluated<'_>,
    ) -> Result<Vec<PartSource>> {
        let wanted = self.live_with(ids);
        let opening: Vec<_> = wanted
            .iter()
            .map(|(name, ids)| self.head_blocks.parts(self.tenant, name, ids, evaluated))
            .collect();
        Ok(futures::future::try_join_all(opening).await?.concat())
    }

    /// Returns the split traces of the manifest that may concern the query, but not the `oversized`.
    fn listed(&self, oversized: &[u128], evaluated: Evaluated<'_>) -> BTreeMap<u128, &SplitTrace> {
        let is_growing = |id: &u128| {
            let stored = self.blocks.iter().map(|it| it.index().traces.ids());
            self.live.iter().map(|it| it.1).chain(stored).any(|ids| ids.binary_search(id).is_ok())
        };
        let is_needed = |trace: &&SplitTrace| {
            let is_read_in_place = evaluated == Evaluated::Spans && trace.is_deduplicated;
            oversized.binary_search(&trace.id).is_err()
                && (!is_read_in_place && trace.times.meets(&self.times) || is_growing(&trace.id))
        };
        let all = self.manifest.into_iter().flat_map(|it| &it.split);
        all.filter(is_needed).map(|it| (it.id, it)).collect()
    }

    /// Returns unindexed traces with the serials of indexed blocks that may have a part, but not the
    /// `large` ones of the manifest.
    async fn indexed_candidates(&self, large: &[u128]) -> Result<Vec<(u128, u64)>> {
        let Some(manifest) = self.manifest else { return Ok(Vec::new()) };
        self.core.index.candidates(self.tenant, manifest, self.live, self.blocks, large).await
    }

    /// Opens the blocks of `candidates` and of the `listed` traces. A query on single spans needs only
    /// those that may have duplicates.
    async fn holders(
        &self,
        mut candidates: Vec<(u128, u64)>,
        listed: &BTreeMap<u128, &SplitTrace>,
        unindexed: &[PartSource],
        evaluated: Evaluated<'_>,
    ) -> Result<Vec<PartSource>> {
        let Some(manifest) = self.manifest.filter(|_| !candidates.is_empty() || !listed.is_empty())
        else {
            return Ok(Vec::new());
        };
        let (index, ids) = (&self.core.index, Vec::from_iter(listed.keys().copied()));
        if evaluated != Evaluated::Spans {
            let everywhere = Ranges::from_iter([ALL_SECONDS]);
            candidates.extend(index.candidates_in(self.tenant, manifest, &ids, &everywhere).await?);
            let serials = Ranges::of(candidates.iter().map(|(_, serial)| *serial));
            return index.open(self.tenant, manifest, serials, &|_| true).await;
        }
        let mut all: Vec<u128> = candidates.iter().map(|it| it.0).chain(ids.clone()).collect();
        all.sort_unstable();
        all.dedup();
        let split = SplitTraces::of(all, unindexed.into());
        // No duplicate of a trace starts before this second.
        let first_second = |id: u128| {
            let trace = split.ids().partition_point(|&it| it < id);
            let is_unchecked = listed.get(&id).is_some_and(|it| !it.is_deduplicated);
            let start =
                if is_unchecked || split.may_lack_starts(trace) { 0 } else { split.times(trace).0 };
            Ranges::seconds(start, start).start
        };
        let earliest = ids.iter().map(|&id| first_second(id)).min().unwrap_or(0);
        let seconds = self.times.without(&std::iter::once(0..earliest).collect());
        candidates.extend(index.candidates_in(self.tenant, manifest, &ids, &seconds).await?);
        let mut first_seconds: BTreeMap<u64, u64> = BTreeMap::new();
        for (id, serial) in candidates {
            let first = first_seconds.entry(serial).or_insert(u64::MAX);
            *first = first_second(id).min(*first);
        }
        let serials = Ranges::of(first_seconds.keys().copied());
        let keep = |it: &IndexedBlock| {
            it.times.meets(&self.times) && it.times.overlaps(&(first_seconds[&it.serial]..u64::MAX))
        };
        index.open(self.tenant, manifest, serials, &keep).await
    }

    /// Adds the duplicates of an oversized trace to `taken` and `duplicates`. Without `holders`, its
    /// indexed spans are known to be distinct. Returns false if the trace is outside the time range.
    async fn skip_duplicates(
        &self,
        id: u128,
        unindexed: &[PartSource],
        holders: Option<&[PartSource]>,
        taken: &mut BTreeMap<u64, Ranges>,
        duplicates: &mut Vec<DuplicateRows>,
    ) -> Result<bool> {
        let mut sources = [unindexed, holders.unwrap_or_default()].concat();
        sources.retain(|it| {
            !SplitTraces::of(vec![id], [it.clone()].into()).within(&self.times, None).is_empty()
        });
        if sources.is_empty() {
            return Ok(self
                .manifest
                .iter()
                .flat_map(|it| &it.split)
                .any(|it| it.id == id && it.times.meets(&self.times)));
        }
        let trace = |sources| {
            OversizedTrace::new(id, sources, &self.core.caches.split, self.metrics, &self.pool)
        };
        if let (Some(manifest), None) = (self.manifest, holders) {
            let (index, seconds) = (&self.core.index, trace(sources.clone()).seconds().await?);
            let serials = Ranges::of(
                index
                    .candidates_in(self.tenant, manifest, &[id], &seconds)
                    .await?
                    .into_iter()
                    .map(|it| it.1),
            );
            let keep = |block: &IndexedBlock| {
                block.times.meets(&seconds) && block.times.meets(&self.times)
            };
            sources.extend(index.open(self.tenant, manifest, serials, &keep).await?);
        }
        if self.head_blocks.remote.is_some() && trace(sources.clone()).needs_live_content().await? {
            sources.retain(|it| it.version.is_none());
            sources.extend(self.live_parts(&[id], Evaluated::Traces).await?);
        }
        for (source, first_row, rows) in
            trace(sources).duplicates(|it| holders.is_none() && it.serial.is_some()).await?
        {
            match source.serial {
                None => duplicates.push(DuplicateRows {
                    source: source.id,
                    trace: TraceId(id.to_be_bytes()),
                    rows,
                }),
                Some(serial) => {
                    let own = taken.entry(serial).or_default();
                    *own = own.with(
                        &rows
                            .ranges()
                            .iter()
                            .map(|it| first_row + it.start..first_row + it.end)
                            .collect(),
                    );
                }
            }
        }
        Ok(true)
    }
}
