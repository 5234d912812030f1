//! Chooses the blocks whose visible traces all go to patches: small blocks, and blocks that are a
//! quarter hidden. Only blocks that arrived in the same window as the newest new block are chosen.
//! So merging prolongs the life of a span by at most one window. Downsampled blocks are merged only with
//! those of their stage, and only if the same rollup counts them, or none.

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::{error::Result, stop::spawned};
use skein_catalog::{
    BlockMeta,
    meta::{NO_COMPACTION_NAME, exists},
    ranges::Ranges,
    segment::{IndexedBlock, if_readable},
};

use super::{
    IndexJob, Plan,
    holders::{Holder, Holders, Piece},
};
use crate::jobs::{JobLimits, reading::OPENS_AT_ONCE};

/// A block with this many spans is not small. Writing a span again costs as much as ingesting it,
/// and larger blocks would save queries few requests.
const SMALL_SPANS_BELOW: u64 = 250_000;

/// An ingester's block with this many spans or bytes is not small either. Its memory budget limits the
/// size of its blocks, so the limit above would have all spans of a busy tenant written twice. Such a
/// block has most of a row group, and a scan pays per row group.
const FULL_FLUSH_SPANS: u64 = 50_000;
const FULL_FLUSH_BYTES: u64 = 8 << 20;

/// One indexing job merges at most this many blocks, and the spans of this many full patches.
const BLOCKS_MAX: usize = 256;
const PATCHES_MAX: u64 = 4;

/// The largest block of a merge has at most this many times the bytes of all others together. So
/// each merge multiplies the size of a span's block, and a span is rewritten only a logarithmic
/// number of times.
const SIZE_RATIO_MAX: u64 = 8;

/// Replaces [`SIZE_RATIO_MAX`] for an indexed block above [`CHEAP_BYTES_MAX`]. Otherwise such a block
/// would be rewritten each time to grow by only an eighth.
const COSTLY_SIZE_RATIO_MAX: u64 = 2;
const CHEAP_BYTES_MAX: u64 = 1 << 20;

/// Stands for the traces that a downsampling job keeps, as if they were a new block.
const KEPT_TRACES: usize = usize::MAX;

/// The blocks that are merged.
#[derive(Default)]
pub(super) struct Merged {
    /// The positions of the blocks.
    pub(super) holders: BTreeSet<usize>,
    /// Their traces that are still visible.
    pub(super) pieces: Vec<Piece>,
}

/// The visible part of a block.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    holder: usize,
    spans: u64,
    traces: u64,
    bytes: u64,
    is_indexed: bool,
    is_small: bool,
    is_quarter_hidden: bool,
}

/// The amounts that an indexing job may still merge.
#[derive(Debug, Clone, Copy)]
struct Room {
    blocks: usize,
    spans: u64,
    traces: u64,
    bytes: u64,
}

impl Room {
    fn of(limits: &JobLimits) -> Self {
        Self {
            blocks: BLOCKS_MAX,
            spans: limits.patch_spans.saturating_mul(PATCHES_MAX),
            traces: limits.merged_traces,
            bytes: limits.merged_bytes,
        }
    }

    /// Returns the room that is left beside `candidate`, or None if it does not fit.
    fn beside(self, candidate: &Candidate) -> Option<Self> {
        Some(Self {
            blocks: self.blocks.checked_sub(1)?,
            spans: self.spans.checked_sub(candidate.spans)?,
            traces: self.traces.checked_sub(candidate.traces)?,
            bytes: self.bytes.checked_sub(candidate.bytes)?,
        })
    }
}

/// Chooses blocks, and adds the indexed ones to `holders`. `newly_hidden` has the rows of split
/// traces by holder. Errors: those of the store, `Data`.
pub(super) async fn choose(
    indexing: &IndexJob<'_>,
    holders: &mut Holders,
    plan: &Plan,
    newly_hidden: &BTreeMap<usize, Ranges>,
) -> Result<Merged> {
    let inputs = holders.new_blocks().iter().chain(plan.holders.iter().map(|&at| &holders[at]));
    let newest = inputs.max_by_key(|holder| holder.meta.created_unix_nano);
    let (Some(window_nanos), Some(newest)) = (indexing.merged_window_nanos, newest) else {
        return Ok(Merged::default());
    };
    let (arrival, counter) = (newest.meta.created_unix_nano, indexing.counter_of(newest));
    let is_alike = |holder: &Holder| match holder.meta.downsampled {
        None => plan.stage_nanos == 0,
        Some(downsampled) => {
            plan.stage_nanos > 0
                && downsampled.stage_nanos == plan.stage_nanos
                && indexing.counter_of(holder) == counter
        }
    };
    let window = arrival / window_nanos;
    add_indexed(indexing, holders, plan.stage_nanos, window, window_nanos).await?;
    let limits = &indexing.limits;
    let mut candidates =
        Vec::from_iter(plan.downsampled.is_some().then(|| kept(holders, plan, limits)));
    for (at, holder) in holders.iter().enumerate().filter(|(_, holder)| is_alike(holder)) {
        let (meta, spans) = (&holder.meta, holder.visible_spans(newly_hidden.get(&at)));
        let leaves_anyway = spans == 0 && meta.total_spans > 0 || plan.holders.contains(&at);
        let is_of_window = meta.created_unix_nano / window_nanos == window;
        let is_finished = limits.merged_level > 0 && meta.compaction_level >= limits.merged_level;
        if is_of_window && !leaves_anyway && !is_finished && !indexing.reads.is_corrupt(meta.id) {
            candidates.push(Candidate {
                holder: at,
                spans,
                traces: holder.prorated(meta.total_traces, spans),
                bytes: holder.prorated(meta.data_bytes, spans),
                is_indexed: holder.serial.is_some(),
                is_small: !is_full_flush(meta)
                    && is_small(spans, holder.patch_bytes(spans), limits),
                is_quarter_hidden: spans > 0 && spans * 4 <= meta.total_spans * 3,
            });
        }
    }
    candidates.sort_by_key(|candidate| (candidate.bytes, candidate.holder));

    // A block may turn out to be unfit, and then the others may no longer be worth merging. Each
    // round that does not return removes a candidate.
    loop {
        let mut chosen = select(&candidates, Room::of(limits));
        chosen.remove(&KEPT_TRACES);
        let pieces = visible_pieces(indexing, holders, &chosen, newly_hidden).await?;
        let unfit: BTreeSet<usize> = chosen
            .iter()
            .zip(&pieces)
            .filter(|(_, own)| own.is_none())
            .map(|(at, _)| *at)
            .collect();
        if unfit.is_empty() {
            let pieces = pieces.into_iter().flatten().flatten().collect();
            return Ok(Merged { holders: chosen, pieces });
        }
        candidates.retain(|candidate| !unfit.contains(&candidate.holder));
    }
}

/// Describes the traces that a downsampling job keeps.
fn kept(holders: &Holders, plan: &Plan, limits: &JobLimits) -> Candidate {
    let (spans, patch_bytes) = holders.size_of(&plan.pieces);
    let bytes_of = |piece: &Piece| {
        let holder = &holders[piece.holder];
        holder.prorated(holder.meta.data_bytes, piece.spans())
    };
    Candidate {
        holder: KEPT_TRACES,
        spans,
        traces: plan.pieces.len() as u64,
        bytes: plan.pieces.iter().map(bytes_of).sum(),
        is_indexed: false,
        is_small: is_small(spans, patch_bytes, limits),
        is_quarter_hidden: false,
    }
}

fn is_full_flush(meta: &BlockMeta) -> bool {
    meta.compaction_level == 0
        && (meta.total_spans >= FULL_FLUSH_SPANS || meta.data_bytes >= FULL_FLUSH_BYTES)
}

/// Returns true if a block is merged because of its size.
pub(in crate::jobs) fn is_small(spans: u64, patch_bytes: u64, limits: &JobLimits) -> bool {
    spans < SMALL_SPANS_BELOW
        && spans <= limits.patch_spans / 2
        && patch_bytes <= limits.patch_bytes() / 2
}

/// Adds the indexed blocks of an arrival window that may be small. A large block can only become a
/// quarter hidden if it has split traces, and then it is a holder already.
async fn add_indexed(
    indexing: &IndexJob<'_>,
    holders: &mut Holders,
    stage_nanos: u64,
    window: u64,
    window_nanos: u64,
) -> Result<()> {
    let all = &indexing.manifest.segments;
    let mut chosen = all.clone();
    chosen.retain(|segment| {
        let (first, last) = (segment.first_arrival_unix_nano, segment.last_arrival_unix_nano);
        segment.totals.blocks > 0
            && segment.stage_nanos == stage_nanos
            && (first / window_nanos..=last / window_nanos).contains(&window)
    });
    let keep = |block: &IndexedBlock| {
        block.meta.created_unix_nano / window_nanos == window
            && block.meta.total_spans < SMALL_SPANS_BELOW
            && !is_full_flush(&block.meta)
    };
    // Merging is optional, so an unreadable segment must not keep new blocks unindexed.
    let found = indexing.segments.visible(indexing.tenant, all, &chosen, &keep).await;
    for visible in if_readable(found)?.unwrap_or_default() {
        holders.add(visible);
    }
    Ok(())
}

/// Returns the holders to merge. `candidates` must ascend by their bytes.
fn select(candidates: &[Candidate], mut room: Room) -> BTreeSet<usize> {
    let small: Vec<&Candidate> = candidates.iter().filter(|it| it.is_small).collect();
    let (mut count, mut left, mut bytes) = (0, room, 0u64);
    for (before, candidate) in small.iter().enumerate() {
        let Some(next) = left.beside(candidate) else { break };
        left = next;
        let is_costly = candidate.is_indexed && candidate.bytes > CHEAP_BYTES_MAX;
        let ratio = if is_costly { COSTLY_SIZE_RATIO_MAX } else { SIZE_RATIO_MAX };
        // A block without spans has no bytes to compare with, and is always worth removing.
        let has_only_empty_before = bytes == 0 && candidate.bytes <= CHEAP_BYTES_MAX;
        if before > 0 && (candidate.bytes <= bytes.saturating_mul(ratio) || has_only_empty_before) {
            (count, room) = (before + 1, left);
        }
        bytes += candidate.bytes;
    }
    let mut chosen: BTreeSet<usize> = small[..count].iter().map(|it| it.holder).collect();
    for candidate in candidates.iter().filter(|it| it.is_quarter_hidden) {
        if let Some(left) = room.beside(candidate)
            && chosen.insert(candidate.holder)
        {
            room = left;
        }
    }
    chosen
}

/// Returns the visible traces of each of the `chosen` holders. Returns None for a block that must
/// stay: it has a flag against compaction, or a trace that fits no patch.
async fn visible_pieces(
    indexing: &IndexJob<'_>,
    holders: &Holders,
    chosen: &BTreeSet<usize>,
    newly_hidden: &BTreeMap<usize, Ranges>,
) -> Result<Vec<Option<Vec<Piece>>>> {
    let mut listing = Vec::new();
    for &at in chosen {
        let (store, reads) = (indexing.runner.store.clone(), indexing.reads.clone());
        let meta = holders[at].meta.clone();
        let hidden = holders[at].hidden.with(newly_hidden.get(&at).unwrap_or(&Ranges::default()));
        let pieces = spawned(async move {
            // The flag is an object of its own, which no meta shows.
            if exists(&*store, &meta.object_path(NO_COMPACTION_NAME)).await? {
                return Ok(None);
            }
            Ok(Some(Piece::visible(at, &reads.open(meta).await?, &hidden)))
        });
        listing.push(pieces.boxed());
    }
    let mut pieces: Vec<_> = stream::iter(listing).buffered(OPENS_AT_ONCE).try_collect().await?;
    let is_too_large = |piece: &Piece| {
        let (spans, bytes) = holders.size_of(std::slice::from_ref(piece));
        spans > indexing.limits.patch_spans || bytes > indexing.limits.patch_bytes()
    };
    for own in &mut pieces {
        own.take_if(|own| own.iter().any(is_too_large));
    }
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of the small blocks with these sizes in KiB are merged.
    fn merged(sizes: &[u64], is_indexed: bool) -> usize {
        let candidate = |(holder, &size): (usize, &u64)| Candidate {
            holder,
            spans: size,
            traces: size,
            bytes: size << 10,
            is_indexed,
            is_small: true,
            is_quarter_hidden: false,
        };
        let room = Room { blocks: BLOCKS_MAX, spans: 10_000, traces: u64::MAX, bytes: u64::MAX };
        select(&sizes.iter().enumerate().map(candidate).collect::<Vec<_>>(), room).len()
    }

    #[test]
    fn only_the_large_blocks_of_ingesters_are_full() {
        let is_full = |compaction_level, total_spans, data_bytes| {
            let block = skein_catalog::examples::block(1, 0, 0);
            is_full_flush(&BlockMeta { compaction_level, total_spans, data_bytes, ..block })
        };
        assert!(is_full(0, 50_000, 1) && is_full(0, 1, 8 << 20));
        assert!(!is_full(0, 49_999, (8 << 20) - 1));
        assert!(!is_full(1, 200_000, 8 << 20), "the merged block of a quiet tenant keeps growing");
    }

    #[test]
    fn a_small_block_does_not_have_a_large_one_rewritten() {
        assert_eq!(merged(&[10], true), 0);
        assert_eq!(merged(&[10, 80], true), 2);
        assert_eq!(merged(&[10, 81], true), 0);
        assert_eq!(merged(&[10, 10, 900], true), 2);
        assert_eq!(merged(&[1, 100, 100], true), 3);
        assert_eq!(merged(&[1_000, 2_001], true), 0);
        assert_eq!(merged(&[1_000, 2_001], false), 2);
    }

    #[test]
    fn one_indexing_merges_a_bounded_number_of_blocks_and_spans() {
        assert_eq!(merged(&[1; 300], false), BLOCKS_MAX);
        assert_eq!(merged(&[4_000; 3], false), 2);
    }
}
