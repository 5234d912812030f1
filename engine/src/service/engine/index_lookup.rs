//! Finds the indexed spans of traces that also have unindexed ones.
//!
//! The next indexing job will patch such a trace.
//! The result of looking up the traces of a block or of a head block is
//! cached, so a query looks up only traces that are new, and only in index segments that are new.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use skein_base::{error::Result, tenant::TenantId, time::Window};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{
    BlockMeta,
    lookback::{Holders, TimedTrace, copies_in_lookback, copies_since, holders, holders_of_hashes},
    manifest::Manifest,
    ranges::Ranges,
    segment::{IndexSegments, IndexedBlock, trace_hash},
};
use skein_source::{
    indexed::{blocks_by_serial, seconds_of},
    scan_plan::LiveRef,
    split::{PartSource, SplitTraces, TraceSize},
};
use skein_spans::{BlockId, TraceId};

use super::{block_opener::BlockOpener, caches::Caches};
use crate::service::trace::TraceSources;

/// A head block and its trace ids, ascending.
pub(super) type LiveIds<'a> = (LiveRef, &'a [u128]);

/// The result of looking up the traces of a block or a head block.
#[derive(Debug)]
pub(super) struct LookedUp {
    epoch: BlockId,
    /// False if vacated blocks may be left out, which a provisional manifest needs.
    is_provisional: bool,
    /// The blocks below this serial were asked.
    next_serial: u64,
    /// The traces of a head block at that time. None for a block, which never changes.
    live_ids: Option<Vec<u128>>,
    /// The traces that were oversized, and so not looked up.
    skipped: Vec<u128>,
    /// Traces with the serials of blocks that may have them.
    candidates: Vec<(u128, u64)>,
}

impl LookedUp {
    /// Estimates the memory.
    pub(super) fn bytes(&self) -> usize {
        let ids = self.live_ids.as_deref().unwrap_or_default();
        size_of::<Self>()
            + size_of_val(ids)
            + size_of_val(&*self.skipped)
            + size_of_val(&*self.candidates)
    }
}

/// The most indexed blocks that are opened for a trace that is too large to return whole.
const CUT_TRACE_BLOCKS_MAX: usize = 32;

/// An unindexed source: its id, its trace ids, and the block if it is one.
type Unindexed<'a> = (BlockId, &'a [u128], Option<&'a OpenBlock>);

/// Returns the traces of an unindexed source that `is_wanted` accepts. Other processes name no times
/// of their live traces, so these count as traces of the time `live_seconds`.
fn timed(
    source: Unindexed<'_>,
    live_seconds: &Range<u64>,
    is_wanted: impl Fn(&u128) -> bool,
) -> Vec<TimedTrace> {
    let (_, ids, block) = source;
    let traces =
        block.and_then(|it| it.index().traces.traces_in(0..it.meta().total_spans as usize));
    if let Some(traces) = traces
        && let Some(starts) = traces.starts
    {
        let trace = |(at, &start): (usize, &i64)| TimedTrace {
            id: traces.id(at),
            seconds: Ranges::seconds(start as u64, start as u64),
        };
        return starts.iter().enumerate().map(trace).filter(|trace| is_wanted(&trace.id)).collect();
    }
    let of_meta =
        |meta: &BlockMeta| Ranges::seconds(meta.min_start_unix_nano, meta.max_end_unix_nano);
    let seconds = block.map_or(live_seconds.clone(), |block| of_meta(block.meta()));
    let wanted = ids.iter().copied().filter(is_wanted);
    wanted.map(|id| TimedTrace { id, seconds: seconds.clone() }).collect()
}

/// Returns the second in which the newest indexed block was written.
fn newest_second(manifest: &Manifest) -> Range<u64> {
    let newest =
        manifest.segments.iter().map(|segment| segment.last_arrival_unix_nano).max().unwrap_or(0);
    Ranges::seconds(newest, newest)
}

/// Returns the listed traces whose distinct indexed spans exceed `limit`, ascending.
pub(super) fn oversized_in(manifest: &Manifest, limit: TraceSize) -> Vec<u128> {
    let large = manifest.split.iter().filter(|trace| {
        let large_bytes = trace.large_bytes.unwrap_or(0);
        trace.distinct_spans.is_some_and(|spans| TraceSize { spans, large_bytes }.exceeds(limit))
    });
    BTreeSet::from_iter(large.map(|trace| trace.id)).into_iter().collect()
}

/// Looks up trace ids in index segments.
#[derive(Debug)]
pub(super) struct IndexLookup {
    pub(super) segments: Arc<IndexSegments>,
    pub(super) caches: Arc<Caches>,
    pub(super) opener: Arc<BlockOpener>,
    pub(super) lookback_bytes: u64,
    /// A larger split trace is oversized.
    pub(super) whole_max: TraceSize,
}

impl IndexLookup {
    /// Returns the traces of `live` and the unindexed `blocks` that may have indexed spans too, each
    /// with the serial of such a block. The `skipped` traces, which ascend, are not looked up. Cost: looks
    /// up new traces in the lookback window. Errors: those of the store.
    pub(super) async fn candidates(
        &self,
        tenant: &TenantId,
        manifest: &Manifest,
        live: &[LiveIds<'_>],
        blocks: &[Arc<OpenBlock>],
        skipped: &[u128],
    ) -> Result<Vec<(u128, u64)>> {
        let of_blocks =
            blocks.iter().map(|it| (it.meta().id, it.index().traces.ids(), Some(&**it)));
        let sources: Vec<Unindexed<'_>> =
            live.iter().map(|(name, ids)| (name.id, *ids, None)).chain(of_blocks).collect();
        let found = self.look_up(tenant, manifest, &sources, skipped).await?;
        let all = found.iter().flat_map(|own| own.candidates.iter().copied());
        let all = all.filter(|&(id, serial)| !manifest.has_vacated(id, serial));
        Ok(all.filter(|(id, _)| skipped.binary_search(id).is_err()).collect())
    }

    /// Works like [`candidates`](Self::candidates) for the traces `ids`, in all index segments that touch
    /// `seconds`.
    pub(super) async fn candidates_in(
        &self,
        tenant: &TenantId,
        manifest: &Manifest,
        ids: &[u128],
        seconds: &Ranges,
    ) -> Result<Vec<(u128, u64)>> {
        let ids: BTreeMap<u64, u128> = ids.iter().map(|&id| (trace_hash(id), id)).collect();
        let hashes: Vec<u64> = ids.keys().copied().collect();
        let asked: Vec<_> = manifest
            .segments
            .iter()
            .filter(|it| !ids.is_empty() && it.times.meets(seconds))
            .cloned()
            .collect();
        let found = holders_of_hashes(&self.segments, tenant, &asked, &hashes).await?;
        Ok(found
            .into_iter()
            .filter_map(|(hash, serial)| Some((*ids.get(&hash)?, serial)))
            .filter(|&(id, serial)| !manifest.has_vacated(id, serial))
            .collect())
    }

    /// Returns the candidates of each of `sources`.
    async fn look_up(
        &self,
        tenant: &TenantId,
        manifest: &Manifest,
        sources: &[Unindexed<'_>],
        skipped: &[u128],
    ) -> Result<Vec<Arc<LookedUp>>> {
        let cache = &self.caches.indexed_copies;
        let known = |&(id, _, block): &Unindexed<'_>| {
            let known = cache.look_up(&(id, block.is_some()));
            known.filter(|known| {
                known.epoch == manifest.epoch
                    && (known.is_provisional || !manifest.is_provisional())
                    && known.next_serial <= manifest.next_serial
                    && known.skipped.iter().all(|id| skipped.binary_search(id).is_ok())
            })
        };
        let known: Vec<Option<Arc<LookedUp>>> = sources.iter().map(known).collect();
        let is_current = |known: &LookedUp, ids: &[u128]| {
            known.next_serial == manifest.next_serial
                && known.live_ids.as_ref().is_none_or(|it| it == ids)
        };
        let (mut new, mut old, mut from_serial) = (Vec::new(), Vec::new(), manifest.next_serial);
        let now = newest_second(manifest);
        for (&source, known) in sources.iter().zip(&known) {
            let Some(known) = known else {
                new.extend(timed(source, &now, |_| true));
                continue;
            };
            let is_known =
                |id: &u128| known.live_ids.as_ref().is_none_or(|it| it.binary_search(id).is_ok());
            if known.live_ids.as_ref().is_some_and(|ids| ids != source.1) {
                new.extend(timed(source, &now, |id| !is_known(id)));
            }
            if known.next_serial < manifest.next_serial {
                from_serial = from_serial.min(known.next_serial);
                old.extend(timed(source, &now, is_known));
            }
        }
        for traces in [&mut new, &mut old] {
            traces.retain(|it| skipped.binary_search(&it.id).is_err());
        }
        let ask = |from, traces| {
            copies_since(&self.segments, tenant, manifest, self.lookback_bytes, from, traces)
        };
        let (mut new, mut old) = futures::try_join!(ask(0, &new), ask(from_serial, &old))?;
        // Otherwise each source would keep the whole past of each long-running trace.
        for found in [&mut new, &mut old] {
            found.candidates.retain(|&(id, serial)| !manifest.has_vacated(id, serial));
        }
        let mut results = Vec::new();
        for (&(id, ids, block), known) in sources.iter().zip(known) {
            if let Some(known) = known.as_ref().filter(|known| is_current(known, ids)) {
                results.push(known.clone());
                continue;
            }
            let all = known
                .iter()
                .flat_map(|it| &it.candidates)
                .chain(&new.candidates)
                .chain(&old.candidates);
            let own: BTreeSet<_> = all.filter(|(id, _)| ids.binary_search(id).is_ok()).collect();
            let result = Arc::new(LookedUp {
                epoch: manifest.epoch,
                is_provisional: manifest.is_provisional(),
                next_serial: manifest.next_serial,
                live_ids: block.is_none().then(|| ids.to_vec()),
                skipped: skipped
                    .iter()
                    .copied()
                    .filter(|id| ids.binary_search(id).is_ok())
                    .collect(),
                candidates: own.into_iter().copied().collect(),
            });
            if new.unread.is_empty() && old.unread.is_empty() {
                cache.insert((id, block.is_some()), result.clone());
            }
            results.push(result);
        }
        Ok(results)
    }

    /// Opens those blocks with one of `serials` that `keep` accepts. Errors: those of the store, `Exhausted`.
    pub(super) async fn open(
        &self,
        tenant: &TenantId,
        manifest: &Manifest,
        serials: Ranges,
        keep: &(dyn Fn(&IndexedBlock) -> bool + Sync),
    ) -> Result<Vec<PartSource>> {
        let chosen: Vec<_> =
            manifest.segments.iter().filter(|it| it.serials.meets(&serials)).cloned().collect();
        let keep = |block: &IndexedBlock| serials.contains(block.serial) && keep(block);
        let visible = self.segments.visible(tenant, &manifest.segments, &chosen, &keep).await?;
        let metas: Vec<_> = visible.iter().map(|it| it.block.meta.clone()).collect();
        let opened = visible.into_iter().zip(self.opener.open_indexed(&metas, true).await?);
        Ok(opened
            .map(|(it, open)| PartSource {
                serial: Some(it.block.serial),
                hidden: it.hidden,
                ..PartSource::of(open)
            })
            .collect())
    }

    /// Opens the indexed blocks in `window` that have visible spans of a trace. If the trace is
    /// known to exceed `limit`, opens only the first blocks. Errors: those of the store,
    /// `Exhausted`.
    pub(super) async fn indexed_with(
        &self,
        tenant: &TenantId,
        manifest: Option<&Manifest>,
        id: TraceId,
        window: Option<Window>,
        limit: TraceSize,
    ) -> Result<TraceSources> {
        let Some(manifest) = manifest else { return Ok(TraceSources::default()) };
        let (seconds, id) = (seconds_of(window), u128::from_be_bytes(id.0));
        let segments = manifest.segments.iter().filter(|segment| segment.times.overlaps(&seconds));
        let segments: Vec<_> = segments.cloned().collect();
        let Holders { found, unreadable } =
            holders(&self.segments, tenant, &segments, &[trace_hash(id)]).await?;
        let mut serials: Vec<u64> = found.iter().map(|holder| holder.serial).collect();
        serials.dedup();
        serials.retain(|&serial| !manifest.has_vacated(id, serial));
        let mut blocks = blocks_by_serial(&self.segments, tenant, &segments, &serials).await?;
        blocks.retain(|block| block.times.overlaps(&seconds));
        let is_oversized = oversized_in(manifest, limit).contains(&id);
        let (at_once, mut sources) =
            (if is_oversized { CUT_TRACE_BLOCKS_MAX } else { usize::MAX }, Vec::new());
        blocks.sort_by_key(|block| block.meta.created_unix_nano);
        // The oldest blocks may have only rows that a patch has replaced.
        for blocks in blocks.chunks(at_once) {
            if !sources.is_empty() {
                return Ok(TraceSources { sources, is_cut: true, unreadable });
            }
            let metas: Vec<_> = blocks.iter().map(|block| block.meta.clone()).collect();
            let serials = Ranges::of(blocks.iter().map(|block| block.serial));
            // Open the blocks while their hidden rows are fetched, which saves a round of requests.
            let opening = self.opener.open_indexed(&metas, true);
            let (_, holders) =
                futures::try_join!(opening, self.open(tenant, manifest, serials, &|_| true))?;
            sources.extend(
                SplitTraces::of(vec![id], holders.into()).places(0).map(|(it, _)| it.spans.clone()),
            );
        }
        Ok(TraceSources { sources, is_cut: false, unreadable })
    }

    /// Returns the indexed blocks in the lookback window that may have spans of the traces `ids`,
    /// whose known spans lie in `times`, unless they are oversized. Errors: those of the store.
    pub(super) async fn indexed_near(
        &self,
        tenant: &TenantId,
        manifest: Option<&Manifest>,
        ids: impl Iterator<Item = u128>,
        times: Option<(u64, u64)>,
    ) -> Result<Vec<Arc<BlockMeta>>> {
        let Some(manifest) = manifest else { return Ok(Vec::new()) };
        let seconds =
            times.map_or(newest_second(manifest), |(start, end)| Ranges::seconds(start, end));
        let oversized = oversized_in(manifest, self.whole_max);
        let traces: Vec<_> = ids
            .filter(|id| oversized.binary_search(id).is_err())
            .map(|id| TimedTrace { id, seconds: seconds.clone() })
            .collect();
        let lookback =
            copies_in_lookback(&self.segments, tenant, manifest, self.lookback_bytes, &traces)
                .await?;
        let held = lookback.candidates.iter().filter(|it| !manifest.has_vacated(it.0, it.1));
        let serials: BTreeSet<u64> = held.map(|(_, serial)| *serial).collect();
        let serials = Vec::from_iter(serials);
        let blocks = blocks_by_serial(&self.segments, tenant, &manifest.segments, &serials).await?;
        Ok(blocks.iter().map(|block| block.meta.clone()).collect())
    }
}
