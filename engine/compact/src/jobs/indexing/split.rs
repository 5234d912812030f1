//! Finds the traces that lie in several blocks. It reads postings and indexes, but no spans.
//!
//! | traces | are looked for in |
//! |---|---|
//! | those of the new blocks | the other new blocks, and the segments in the lookback window |
//! | the suspects that merges have found | all segments |
//! | those of [`Manifest::split`](skein_catalog::manifest::Manifest::split), after a quiet hour or if they grow | all segments |
//! | those of them that are oversized, if they grow | the blocks with the times of their new spans |

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, stream};
use skein_base::{error::Result, stop::spawned};
use skein_catalog::{
    lookback::{self, TimedTrace, copies_in_lookback},
    manifest::{Manifest, SplitTrace},
    ranges::Ranges,
    segment::{IndexedBlock, VisibleBlock, trace_hash},
};
use skein_source::{
    SourceRef,
    split::{add_common, ids_in_several},
};
use skein_spans::BlockId;

use self::deciding::Deciding;
use super::{
    IndexJob,
    inputs::{InputBlocks, Piece},
    large::DuplicateFinder,
};
use crate::jobs::{
    computed, is_quiet,
    reading::OPENS_AT_ONCE,
    suspects::{self, SUSPECTS_MAX},
};

mod deciding;

/// The manifest records the [vacated](skein_catalog::vacated) blocks of a trace with postings in this many.
const LONG_RUNNING_BLOCKS: usize = 8;

/// The result of [`find`].
pub(super) enum Search {
    Found(Found),
    /// The manifest has these blocks already, so they are not new.
    IndexedBefore(Vec<BlockId>),
}

/// The split traces of an indexing job.
#[derive(Default)]
pub(super) struct Found {
    /// The visible pieces of each trace that is to be patched. Each trace fits a patch.
    pub(super) traces: Vec<Vec<Piece>>,
    /// The traces that stay split, for the manifest.
    pub(super) listed: Vec<SplitTrace>,
    /// Long-running traces, the longest first, with serials of blocks that have no visible piece.
    pub(super) vacated: Vec<(u128, Ranges)>,
    /// The seconds in which unreadable segments may have further pieces.
    pub(super) unread: Ranges,
    /// The segments whose suspects were examined.
    pub(super) examined: Vec<BlockId>,
    /// See [`IndexSegment::compared_from`](skein_catalog::manifest::IndexSegment::compared_from).
    pub(super) compared_from: u64,
}

impl Found {
    /// Returns, by input, the positions in `vacated` of the traces that patches take out of it.
    pub(super) fn vacating(&self) -> HashMap<usize, Vec<usize>> {
        let positions: HashMap<u128, usize> = self.vacated.iter().map(|it| it.0).zip(0..).collect();
        let mut vacating: HashMap<usize, Vec<usize>> = HashMap::new();
        for piece in self.traces.iter().flatten() {
            if let Some(&position) = positions.get(&piece.trace) {
                vacating.entry(piece.input).or_default().push(position);
            }
        }
        vacating
    }
}

/// The traces that an indexed block may have, by id and by hash. Both lists ascend.
#[derive(Default)]
struct Hits {
    ids: Vec<u128>,
    hashes: Vec<u64>,
}

/// The hits that the indexes have confirmed.
#[derive(Default)]
struct Confirmed {
    pieces: BTreeMap<u128, Vec<Piece>>,
    /// The hashes that a corrupt block or an unreadable segment may have, each with the times of these.
    doubtful: HashMap<u64, Ranges>,
}

impl Confirmed {
    fn doubt(&mut self, hash: u64, times: &Ranges) {
        let known = self.doubtful.entry(hash).or_default();
        *known = known.with(times);
    }
}

/// Finds the split traces, and adds the indexed blocks that may have them to `inputs`. Errors:
/// those of the store, `Data`.
pub(super) async fn find(indexing: &IndexJob<'_>, inputs: &mut InputBlocks) -> Result<Search> {
    let mut new: Vec<SourceRef> = Vec::new();
    for input in inputs.new_blocks() {
        new.push(indexing.reads.clone().open_input(input.meta.clone()).await?);
    }
    let sources = new.clone();
    let (mut ids, timed) = computed(move || Ok(compare_new(&sources))).await?;
    let mut found = Found::default();
    let mut hits: BTreeMap<u64, Hits> = BTreeMap::new();
    let (mut long_running, mut doubtful) = (Vec::new(), Vec::new());
    if !timed.is_empty() {
        let IndexJob { segments, tenant, manifest, limits, .. } = indexing;
        let lookback =
            copies_in_lookback(segments, tenant, manifest, limits.lookback_bytes, &timed).await?;
        long_running = in_many_blocks(&lookback.candidates);
        doubtful = lookback.doubtful(&timed, manifest);
        for (id, serial) in lookback.candidates {
            hits.entry(serial).or_default().ids.push(id);
            ids.insert(id);
        }
        found.compared_from = lookback.compared_from;
        found.unread = lookback.unread.hull().map(|_| 0..u64::MAX).into_iter().collect();
    }
    drop(timed);

    let now = indexing.runner.clock.now_unix_nano();
    // A segment of downsampled blocks is no place for the patches of full ones.
    let looks_anywhere = inputs.new_stage_nanos() == 0;
    let (mut due, mut wanted, mut near) = (HashSet::new(), Vec::new(), HashMap::new());
    let finder = DuplicateFinder::new(indexing);
    for trace in &indexing.manifest.split {
        let has_grown = new.iter().any(|source| source.traces().rows_of(trace.id).is_some());
        let is_due = looks_anywhere && is_quiet(trace, now) && !has_grown;
        due.extend(is_due.then_some(trace.id));
        if trace.distinct_spans.is_some() && !is_due {
            near.insert(trace.id, finder.seconds(trace.id, &new).await?);
        } else if is_due || has_grown {
            wanted.push(trace_hash(trace.id));
        }
        ids.insert(trace.id);
    }
    let mut unsearched = Ranges::default();
    if looks_anywhere {
        let skipped: Vec<u64> = near.keys().map(|&id| trace_hash(id)).collect();
        found.examined =
            add_hits_anywhere(indexing, wanted, &skipped, &mut hits, &mut unsearched).await?;
        found.unread = found.unread.with(&unsearched);
    }

    drop_vacated(indexing.manifest, &mut hits);
    let blocks = blocks_of(indexing, &hits, &near).await?;
    let indexed: HashSet<BlockId> = blocks.iter().map(|visible| visible.block.meta.id).collect();
    let again = inputs.new_blocks().iter().map(|input| input.meta.id);
    let again: Vec<BlockId> = again.filter(|id| indexed.contains(id)).collect();
    if !again.is_empty() {
        return Ok(Search::IndexedBefore(again));
    }

    // An oversized trace may lie in thousands of blocks. Only few can have duplicates of its new spans.
    for VisibleBlock { block, .. } in &blocks {
        if let Some(hits) = hits.get_mut(&block.serial) {
            hits.ids.retain(|id| near.get(id).is_none_or(|seconds| seconds.meets(&block.times)));
        }
    }
    let mut confirmed = confirm(indexing, inputs, blocks, hits).await?;
    for (id, times) in doubtful {
        confirmed.doubt(trace_hash(id), &times);
        ids.insert(id);
    }
    let compared: Ranges =
        std::iter::once(found.compared_from..indexing.manifest.next_serial).collect();
    for id in long_running {
        // Otherwise some of the compared blocks were not opened.
        if !near.contains_key(&id) && !confirmed.doubtful.contains_key(&trace_hash(id)) {
            let pieces = confirmed.pieces.get(&id).into_iter().flatten();
            let held = Ranges::of(pieces.filter_map(|piece| inputs[piece.input].serial));
            found.vacated.push((id, compared.without(&held)));
        }
    }
    ids.extend(confirmed.pieces.keys());
    let confirmed = computed(move || {
        add_new_pieces(&new, ids.into_iter().collect(), &mut confirmed.pieces);
        Ok(confirmed)
    });
    let deciding = Deciding { indexing, inputs, finder, due, unsearched, now_unix_nano: now };
    deciding.all(confirmed.await?, &mut found).boxed().await?;
    Ok(Search::Found(found))
}

/// Returns the visible pieces that the indexed blocks in the lookback window have of `traces`, and adds these
/// blocks to `inputs`. Errors: those of the store, `Data`.
pub(super) async fn indexed_pieces(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    traces: &[TimedTrace],
    found: &mut Found,
) -> Result<BTreeMap<u128, Vec<Piece>>> {
    if traces.is_empty() {
        return Ok(BTreeMap::new());
    }
    let IndexJob { segments, tenant, manifest, limits, .. } = indexing;
    let lookback =
        copies_in_lookback(segments, tenant, manifest, limits.lookback_bytes, traces).await?;
    found.compared_from = found.compared_from.max(lookback.compared_from);
    let mut hits: BTreeMap<u64, Hits> = BTreeMap::new();
    for (id, serial) in lookback.candidates {
        hits.entry(serial).or_default().ids.push(id);
    }
    drop_vacated(manifest, &mut hits);
    let blocks = blocks_of(indexing, &hits, &HashMap::new()).await?;
    Ok(confirm(indexing, inputs, blocks, hits).await?.pieces)
}

/// Returns the traces that lie in several new blocks, and the times of all their traces.
fn compare_new(new: &[SourceRef]) -> (BTreeSet<u128>, Vec<TimedTrace>) {
    let lists: Vec<&[u128]> = new.iter().map(|source| source.traces().ids()).collect();
    let mut timed = Vec::with_capacity(lists.iter().map(|ids| ids.len()).sum());
    for (at, source) in new.iter().enumerate() {
        let of_trace =
            |(id, rows)| TimedTrace { id, seconds: Piece::new(at, source, id, rows).seconds };
        timed.extend(source.traces().all().map(of_trace));
    }
    (ids_in_several(&lists), timed)
}

/// Looks for `hashes` and for suspects in all segments, but not for `skipped`. Returns the segments
/// whose suspects it took, and adds the times of unreadable ones to `unread`.
async fn add_hits_anywhere(
    indexing: &IndexJob<'_>,
    mut hashes: Vec<u64>,
    skipped: &[u64],
    hits: &mut BTreeMap<u64, Hits>,
    unread: &mut Ranges,
) -> Result<Vec<BlockId>> {
    let (segments, mut examined) = (&indexing.manifest.segments, Vec::new());
    for segment in segments {
        if segment.suspects.is_some() && hashes.len() < SUSPECTS_MAX / 2 {
            hashes.extend(suspects::read(&indexing.segments, indexing.tenant, segment).await?);
            examined.push(segment.id);
        }
    }
    hashes.retain(|hash| !skipped.contains(hash));
    if hashes.is_empty() {
        return Ok(examined);
    }
    hashes.sort_unstable();
    hashes.dedup();
    let located = lookback::holders(&indexing.segments, indexing.tenant, segments, &hashes).await?;
    for (segment, _) in &located.unreadable {
        *unread = unread.with(&segment.times);
    }
    let mut found: Vec<(u64, u64)> = located.found.iter().map(|it| (it.hash, it.serial)).collect();
    found.sort_unstable();
    found.dedup();
    let in_several = found.chunk_by(|a, b| a.0 == b.0).filter(|same| same.len() > 1);
    for &(hash, serial) in in_several.flatten() {
        hits.entry(serial).or_default().hashes.push(hash);
    }
    Ok(examined)
}

/// Returns the long-running traces among the ascending `candidates`, those with the most blocks first.
fn in_many_blocks(candidates: &[(u128, u64)]) -> Vec<u128> {
    let by_trace = candidates.chunk_by(|a, b| a.0 == b.0);
    let mut long: Vec<_> = by_trace.filter(|own| own.len() >= LONG_RUNNING_BLOCKS).collect();
    long.sort_by_key(|own| Reverse(own.len()));
    long.into_iter().map(|own| own[0].0).collect()
}

/// Removes the hits whose rows an earlier job has found hidden.
fn drop_vacated(manifest: &Manifest, hits: &mut BTreeMap<u64, Hits>) {
    let listed: HashMap<u64, u128> =
        manifest.split.iter().map(|trace| (trace_hash(trace.id), trace.id)).collect();
    for (&serial, own) in hits {
        let may_be_visible = |id: &u128| !manifest.has_vacated(*id, serial);
        own.ids.retain(may_be_visible);
        own.hashes.retain(|hash| listed.get(hash).is_none_or(may_be_visible));
    }
}

/// Returns the blocks that have hits, with their hidden rows. The traces of `near` count only in blocks
/// that touch their seconds, so that the deletion vectors of their past are not read.
async fn blocks_of(
    indexing: &IndexJob<'_>,
    hits: &BTreeMap<u64, Hits>,
    near: &HashMap<u128, Ranges>,
) -> Result<Vec<VisibleBlock>> {
    let counts = |own: &Hits, times: &Ranges| {
        !own.hashes.is_empty()
            || own.ids.iter().any(|id| near.get(id).is_none_or(|seconds| seconds.meets(times)))
    };
    let all = &indexing.manifest.segments;
    let mut chosen = all.clone();
    chosen.retain(|it| {
        hits.iter().any(|(&serial, own)| it.serials.contains(serial) && counts(own, &it.times))
    });
    let keep =
        |block: &IndexedBlock| hits.get(&block.serial).is_some_and(|own| counts(own, &block.times));
    indexing.segments.visible(indexing.tenant, all, &chosen, &keep).await
}

/// Looks the hits up in the indexes of their blocks, and returns the visible pieces.
async fn confirm(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    blocks: Vec<VisibleBlock>,
    mut hits: BTreeMap<u64, Hits>,
) -> Result<Confirmed> {
    let mut asking = Vec::new();
    for visible in blocks {
        let own = hits.remove(&visible.block.serial).unwrap_or_default();
        if own.ids.is_empty() && own.hashes.is_empty() {
            continue;
        }
        let (block, reads, own) = (visible.block.clone(), indexing.reads.clone(), Arc::new(own));
        let at = inputs.add(visible);
        let meta = block.meta.clone();
        let asked = own.clone();
        let pieces = spawned(async move {
            if reads.is_corrupt(meta.id) {
                return Ok(Vec::new());
            }
            Ok(pieces_in(at, &reads.open(meta).await?, &asked))
        });
        asking.push(pieces.map(move |pieces| (block, own, pieces)).boxed());
    }
    let mut answers = stream::iter(asking).buffered(OPENS_AT_ONCE);
    let mut confirmed = Confirmed::default();
    while let Some((block, own, pieces)) = answers.next().await {
        if indexing.reads.is_corrupt(block.meta.id) {
            let hashes = own.ids.iter().map(|&id| trace_hash(id)).chain(own.hashes.iter().copied());
            hashes.for_each(|hash| confirmed.doubt(hash, &block.times));
            continue;
        }
        for (id, piece) in pieces? {
            if !inputs[piece.input].hidden.overlaps(&piece.rows) {
                confirmed.pieces.entry(id).or_default().push(piece);
            }
        }
    }
    Ok(confirmed)
}

/// Returns the pieces that `source` has of the traces in `hits`, hidden or not.
fn pieces_in(input: usize, source: &SourceRef, hits: &Hits) -> Vec<(u128, Piece)> {
    let traces = source.traces();
    let mut ids = BTreeSet::new();
    add_common(&hits.ids, traces.ids(), &mut ids);
    if !hits.hashes.is_empty() {
        let is_hit = |id: &&u128| hits.hashes.binary_search(&trace_hash(**id)).is_ok();
        ids.extend(traces.ids().iter().filter(is_hit));
    }
    let piece = |id| Some((id, Piece::new(input, source, id, traces.rows_of(id)?)));
    ids.into_iter().filter_map(piece).collect()
}

/// Adds the pieces that the new blocks have of the traces `ids`, which must ascend.
pub(super) fn add_new_pieces(
    new: &[SourceRef],
    ids: Vec<u128>,
    pieces: &mut BTreeMap<u128, Vec<Piece>>,
) {
    let hits = Hits { ids, hashes: Vec::new() };
    for (at, source) in new.iter().enumerate() {
        for (id, piece) in pieces_in(at, source, &hits) {
            pieces.entry(id).or_default().push(piece);
        }
    }
}
