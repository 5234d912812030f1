//! Finds the targets of links for a call table. This only saves work for queries, which look up each
//! link that has no visible target. So the search may give up at any point.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{
    BlockMeta,
    lookback::NEAR_SECONDS,
    manifest::Manifest,
    ranges::Ranges,
    segment::{IndexSegments, IndexedBlock, VisibleBlock},
};
use skein_source::indexed::{ALL_SECONDS, IndexedPart, Required};
use skein_spans::BlockId;
use skein_summary::calls::{GroupCalls, LinkTarget, SpanKey, TraceTimes, targets_in};

use crate::jobs::{computed, loading::load_for_targets, reading::BlockReads};

/// After this many jobs, a span that was never found is unlikely to arrive.
const SEARCHES_MAX: u8 = 3;
/// The most blocks that are opened in one step of a search.
const BLOCKS_MAX: usize = 512;
/// The blocks that are read at the same time, and the row groups of each.
const READS_AT_ONCE: usize = 2;

type Targets = BTreeMap<SpanKey, LinkTarget>;

/// A block that may have linked spans.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) serial: u64,
    pub(crate) meta: Arc<BlockMeta>,
    pub(crate) hidden: Ranges,
}

impl Candidate {
    fn of(visible: &VisibleBlock) -> Self {
        let VisibleBlock { block, hidden } = visible;
        Self { serial: block.serial, meta: block.meta.clone(), hidden: hidden.clone() }
    }
}

/// The blocks in which a job looks for linked spans.
pub(in crate::jobs) struct TargetSearch<'a> {
    pub(in crate::jobs) tenant: &'a TenantId,
    pub(in crate::jobs) manifest: &'a Manifest,
    pub(in crate::jobs) segments: Arc<IndexSegments>,
    pub(in crate::jobs) reads: Arc<BlockReads>,
    /// The blocks that the job adds to the manifest. They come first, because the job hides the older
    /// rows of their traces.
    pub(in crate::jobs) new_blocks: Vec<Candidate>,
    /// The open deletions of which the new segment may count as clean. It must take no name from a
    /// segment that is not yet purged of them.
    pub(in crate::jobs) deletions: Vec<BlockId>,
}

impl TargetSearch<'_> {
    /// Sets the targets of links that have none, or one that has moved. Errors: those of the store.
    pub(super) fn resolve<'a>(&'a self, groups: &'a mut [GroupCalls]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut found = Targets::new();
            let searched = self.search(groups, &mut found).await;
            match searched {
                Err(error) if error.is_damage() => {
                    tracing::warn!(tenant = %self.tenant, %error, "failed to find linked spans for a call table; service graph queries will look them up");
                    // The search may have failed before it removed the targets that were deleted.
                    for link in groups.iter_mut().flat_map(|group| &mut group.links) {
                        link.target = None;
                    }
                }
                searched => searched?,
            }
            for group in groups {
                group.searches = group.searches.saturating_add(1);
                for link in &mut group.links {
                    if let Some(target) = found.get(&link.key) {
                        link.target = Some(target.clone());
                    }
                }
            }
            Ok(())
        })
    }

    async fn search(&self, groups: &mut [GroupCalls], found: &mut Targets) -> Result<()> {
        let (times, fresh) = times_and_fresh_serials(groups);
        if times.is_empty() {
            return Ok(());
        }
        let (part, mut visible) =
            (IndexedPart::of(self.manifest, times, BTreeMap::new()), Vec::new());
        if let Some(part) = &part {
            let all = &self.manifest.segments;
            visible = self
                .segments
                .visible(self.tenant, all, &part.segments, &|_: &IndexedBlock| true)
                .await?;
            visible.sort_by_key(|it| it.block.serial);
        }
        let mut wanted = take_wanted(groups, &visible);
        // Most links stay within their block, and these need no postings.
        let mut nearby = self.new_blocks.clone();
        nearby
            .extend(visible.iter().filter(|it| fresh.contains(it.block.serial)).map(Candidate::of));
        self.search_in(nearby, &wanted, found).await?;
        wanted.retain(|key| !found.contains_key(key));
        let Some(part) = part.filter(|_| !wanted.is_empty()) else { return Ok(()) };
        let traces: Vec<u128> =
            wanted.iter().map(|(trace, _)| u128::from_be_bytes(trace.0)).collect();
        let required = Required { traces: Some(traces), ..Required::default() };
        let blocks = part
            .blocks(&self.segments, self.tenant, &part.segments, ALL_SECONDS, &required)
            .await?;
        let others: Vec<Candidate> = blocks.iter().map(|it| Candidate::of(&it.visible)).collect();
        self.search_in(others, &wanted, found).await
    }

    async fn search_in(
        &self,
        mut blocks: Vec<Candidate>,
        wanted: &[SpanKey],
        found: &mut Targets,
    ) -> Result<()> {
        blocks.retain(|it| it.meta.downsampled.is_none() && !self.reads.is_corrupt(it.meta.id));
        blocks.retain(|block| {
            let segment = self.manifest.segment_of(block.serial);
            segment.is_none_or(|it| self.deletions.iter().all(|id| it.purged_of.contains(id)))
        });
        blocks.truncate(BLOCKS_MAX);
        let (wanted, mut searches) = (Arc::<[SpanKey]>::from(wanted), Vec::new());
        for block in blocks {
            searches.push(targets_of(self.reads.clone(), block, wanted.clone()).boxed());
        }
        let mut results = stream::iter(searches).buffered(READS_AT_ONCE);
        while let Some(targets) = results.try_next().await? {
            found.extend(targets);
        }
        Ok(())
    }
}

/// Returns the seconds in which targets are looked for, and the serials of the row groups whose links
/// have had no search yet.
fn times_and_fresh_serials(groups: &[GroupCalls]) -> (Ranges, Ranges) {
    let linking = || groups.iter().filter(|group| !group.links.is_empty());
    let around = |group: &GroupCalls| {
        let TraceTimes { start_seconds: start, end_seconds: end } = group.times;
        start.min(end).saturating_sub(NEAR_SECONDS)..start.max(end).saturating_add(NEAR_SECONDS)
    };
    let fresh = linking().filter(|group| group.searches == 0).map(|group| group.serial);
    (linking().map(around).collect(), Ranges::of(fresh))
}

/// Removes the targets that are no longer visible. Returns the spans to look for, ascending.
fn take_wanted(groups: &mut [GroupCalls], visible: &[VisibleBlock]) -> Vec<SpanKey> {
    let mut wanted = BTreeSet::new();
    for group in groups {
        for link in &mut group.links {
            let has_moved = link.target.take_if(|target| !target.is_in(visible)).is_some();
            if has_moved || (link.target.is_none() && group.searches < SEARCHES_MAX) {
                wanted.insert(link.key);
            }
        }
    }
    wanted.into_iter().collect()
}

async fn targets_of(
    reads: Arc<BlockReads>,
    block: Candidate,
    wanted: Arc<[SpanKey]>,
) -> Result<Targets> {
    let Candidate { serial, meta, hidden } = block;
    let source = reads.clone().open(meta.clone()).await?;
    let (mut keys, mut rows) = (Vec::<SpanKey>::new(), Vec::<Range<u64>>::new());
    for &(trace, span) in wanted.iter() {
        if let Some(own) = source.traces().rows_of(u128::from_be_bytes(trace.0))
            && !hidden.contains(own.start as u64)
        {
            keys.push((trace, span));
            rows.push(own.start as u64..own.end as u64);
        }
    }
    let (keys, mut found) = (Arc::new(keys), Targets::new());
    if keys.is_empty() {
        return Ok(found);
    }
    let rows: Ranges = rows.into_iter().collect();
    let mut frames = reads.row_groups(vec![(meta, rows)], READS_AT_ONCE, load_for_targets);
    while let Some((_, frame)) = frames.try_next().await? {
        let keys = keys.clone();
        found.extend(computed(move || targets_in(serial, &frame, &keys)).await?);
    }
    Ok(found)
}
