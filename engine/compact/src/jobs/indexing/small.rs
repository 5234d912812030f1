//! Chooses the blocks that an indexing job merges: it copies all their visible traces to patches.
//!
//! A quiet tenant flushes many small blocks, and each costs a query requests. A block that is a quarter hidden
//! wastes space and reads. Both kinds are merged, within two restrictions:
//!
//! - A patch gets the arrival of its newest source. So only blocks of one arrival window are merged, which
//!   prolongs the life of a span by at most that window.
//! - Downsampled blocks are merged only with those of the same stage whose origin is in the same segment.
//!
//! [`choose`] collects the candidates, [`select`] weighs them by size, and [`visible_pieces`] opens the result.

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::{error::Result, stop::spawned};
use skein_catalog::{
    BlockMeta,
    meta::{NO_COMPACTION_NAME, exists},
    ranges::Ranges,
    segment::{IndexedBlock, if_readable},
};
use skein_spans::BlockId;

use super::{
    IndexJob, Plan,
    inputs::{InputBlock, InputBlocks, Piece},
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

/// The blocks that are merged.
#[derive(Default)]
pub(super) struct Merged {
    /// Their positions among the inputs of the job.
    pub(super) inputs: BTreeSet<usize>,
    /// Their traces that are still visible.
    pub(super) pieces: Vec<Piece>,
}

/// Spans that may be merged, with their size.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    source: Source,
    spans: u64,
    traces: u64,
    bytes: u64,
    is_indexed: bool,
    is_small: bool,
    is_quarter_hidden: bool,
}

/// The place of a candidate's spans.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The visible rows of the input at this position.
    Block(usize),
    /// The traces that a downsampling job retains. They go to a patch anyway, but make it worthwhile to add
    /// small blocks to that patch.
    RetainedTraces,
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

/// Chooses blocks, and adds the indexed ones to `inputs`. `newly_hidden` has the rows of split traces, by
/// the position of their input. Errors: those of the store, `Data`.
pub(super) async fn choose(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    plan: &Plan,
    newly_hidden: &BTreeMap<usize, Ranges>,
) -> Result<Merged> {
    let Some(group) = MergeGroup::of(indexing, inputs, plan) else { return Ok(Merged::default()) };
    add_indexed(indexing, inputs, &group).await?;
    let mut candidates = candidates_of(indexing, inputs, plan, &group, newly_hidden);

    // Opening a block may show that it must stay, and then the others may no longer be worth merging. Each
    // round that does not return removes a candidate, so the loop ends.
    loop {
        let chosen = select(&candidates, Room::of(&indexing.limits));
        let listed = visible_pieces(indexing, inputs, &chosen, newly_hidden).await?;
        let mut pieces = Vec::new();
        let count_before = candidates.len();
        for (&position, own) in chosen.iter().zip(listed) {
            match own {
                Some(own) => pieces.extend(own),
                None => candidates.retain(|candidate| candidate.source != Source::Block(position)),
            }
        }
        if candidates.len() == count_before {
            return Ok(Merged { inputs: chosen, pieces });
        }
    }
}

/// The properties that all blocks of a merge share.
struct MergeGroup {
    window_nanos: u64,
    /// The number of the arrival window.
    window: u64,
    stage_nanos: u64,
    /// The segment that accounts for the downsampled blocks.
    origin_segment: Option<BlockId>,
}

impl MergeGroup {
    /// Returns the group of the newest block that the job indexes or replaces. Returns None if there is no
    /// such block, or if the job does not merge.
    fn of(indexing: &IndexJob<'_>, inputs: &InputBlocks, plan: &Plan) -> Option<Self> {
        let window_nanos = indexing.merged_window_nanos?;
        let replaced = plan.inputs.iter().map(|&position| &inputs[position]);
        let all = inputs.new_blocks().iter().chain(replaced);
        let newest = all.max_by_key(|input| input.meta.created_unix_nano)?;
        Some(Self {
            window_nanos,
            window: newest.meta.created_unix_nano / window_nanos,
            stage_nanos: plan.stage_nanos,
            origin_segment: indexing.counter_of(newest),
        })
    }

    fn has_arrival_of(&self, meta: &BlockMeta) -> bool {
        meta.created_unix_nano / self.window_nanos == self.window
    }

    fn has(&self, indexing: &IndexJob<'_>, input: &InputBlock) -> bool {
        let has_same_stage = match input.meta.downsampled {
            None => self.stage_nanos == 0,
            Some(downsampled) => {
                self.stage_nanos > 0
                    && downsampled.stage_nanos == self.stage_nanos
                    && indexing.counter_of(input) == self.origin_segment
            }
        };
        has_same_stage && self.has_arrival_of(&input.meta)
    }
}

/// Returns all that may be merged, by ascending bytes.
fn candidates_of(
    indexing: &IndexJob<'_>,
    inputs: &InputBlocks,
    plan: &Plan,
    group: &MergeGroup,
    newly_hidden: &BTreeMap<usize, Ranges>,
) -> Vec<Candidate> {
    let limits = &indexing.limits;
    let mut candidates = Vec::new();
    if plan.downsampled.is_some() {
        candidates.push(retained_traces(inputs, plan, limits));
    }
    for (position, input) in inputs.iter().enumerate() {
        let meta = &input.meta;
        let spans = input.visible_spans(newly_hidden.get(&position));
        let is_replaced_anyway =
            spans == 0 && meta.total_spans > 0 || plan.inputs.contains(&position);
        let has_last_level =
            limits.merged_level > 0 && meta.compaction_level >= limits.merged_level;
        let is_corrupt = indexing.reads.is_corrupt(meta.id);
        if !group.has(indexing, input) || is_replaced_anyway || has_last_level || is_corrupt {
            continue;
        }
        candidates.push(Candidate {
            source: Source::Block(position),
            spans,
            traces: input.prorated(meta.total_traces, spans),
            bytes: input.prorated(meta.data_bytes, spans),
            is_indexed: input.serial.is_some(),
            is_small: !is_full_flush(meta) && is_small(spans, input.patch_bytes(spans), limits),
            is_quarter_hidden: spans > 0 && spans * 4 <= meta.total_spans * 3,
        });
    }
    candidates.sort_by_key(|candidate| (candidate.bytes, candidate.source));
    candidates
}

fn retained_traces(inputs: &InputBlocks, plan: &Plan, limits: &JobLimits) -> Candidate {
    let (spans, patch_bytes) = inputs.size_of(&plan.pieces);
    let bytes_of = |piece: &Piece| {
        let input = &inputs[piece.input];
        input.prorated(input.meta.data_bytes, piece.spans())
    };
    Candidate {
        source: Source::RetainedTraces,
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
/// quarter hidden if it has split traces, and then it is an input already.
async fn add_indexed(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    group: &MergeGroup,
) -> Result<()> {
    let all = &indexing.manifest.segments;
    let mut chosen = all.clone();
    chosen.retain(|segment| {
        let first_window = segment.first_arrival_unix_nano / group.window_nanos;
        let last_window = segment.last_arrival_unix_nano / group.window_nanos;
        segment.totals.blocks > 0
            && segment.stage_nanos == group.stage_nanos
            && (first_window..=last_window).contains(&group.window)
    });
    let keep = |block: &IndexedBlock| {
        group.has_arrival_of(&block.meta)
            && block.meta.total_spans < SMALL_SPANS_BELOW
            && !is_full_flush(&block.meta)
    };
    // Merging is optional, so an unreadable segment must not keep new blocks unindexed.
    let found = indexing.segments.visible(indexing.tenant, all, &chosen, &keep).await;
    for visible in if_readable(found)?.unwrap_or_default() {
        inputs.add(visible);
    }
    Ok(())
}

/// Returns the positions of the inputs to merge. `candidates` must ascend by their bytes.
fn select(candidates: &[Candidate], room: Room) -> BTreeSet<usize> {
    let (mut chosen, mut room) = select_small(candidates, room);
    for candidate in candidates.iter().filter(|candidate| candidate.is_quarter_hidden) {
        if let Some(left) = room.beside(candidate)
            && chosen.insert(candidate.source)
        {
            room = left;
        }
    }
    let position_of = |source: Source| match source {
        Source::Block(position) => Some(position),
        Source::RetainedTraces => None,
    };
    chosen.into_iter().filter_map(position_of).collect()
}

/// Returns the smallest candidates, up to the last one that fits and is worth rewriting for those before it.
/// Also returns the room that they leave.
fn select_small(candidates: &[Candidate], room: Room) -> (BTreeSet<Source>, Room) {
    let small: Vec<&Candidate> = candidates.iter().filter(|candidate| candidate.is_small).collect();
    let mut chosen_count = 0;
    let mut room_beside_chosen = room;
    let mut room_so_far = room;
    let mut smaller_bytes = 0_u64;
    for (rank, candidate) in small.iter().enumerate() {
        let Some(left) = room_so_far.beside(candidate) else { break };
        room_so_far = left;
        if rank > 0 && is_worth_rewriting(candidate, smaller_bytes) {
            chosen_count = rank + 1;
            room_beside_chosen = left;
        }
        smaller_bytes += candidate.bytes;
    }
    let chosen = small[..chosen_count].iter().map(|candidate| candidate.source).collect();
    (chosen, room_beside_chosen)
}

/// Returns true if `candidate` should be merged with smaller ones that have `smaller_bytes` in all.
fn is_worth_rewriting(candidate: &Candidate, smaller_bytes: u64) -> bool {
    let is_cheap = candidate.bytes <= CHEAP_BYTES_MAX;
    let ratio =
        if candidate.is_indexed && !is_cheap { COSTLY_SIZE_RATIO_MAX } else { SIZE_RATIO_MAX };
    // A block without spans has no bytes to compare with, and is always worth removing.
    candidate.bytes <= smaller_bytes.saturating_mul(ratio) || smaller_bytes == 0 && is_cheap
}

/// Returns the visible traces of each of the `chosen` inputs. Returns None for a block that must
/// stay: it has a flag against compaction, or a trace that fits no patch.
async fn visible_pieces(
    indexing: &IndexJob<'_>,
    inputs: &InputBlocks,
    chosen: &BTreeSet<usize>,
    newly_hidden: &BTreeMap<usize, Ranges>,
) -> Result<Vec<Option<Vec<Piece>>>> {
    let mut listing = Vec::new();
    for &at in chosen {
        let store = indexing.runner.store.clone();
        let reads = indexing.reads.clone();
        let meta = inputs[at].meta.clone();
        let hidden = inputs[at].hidden.with(newly_hidden.get(&at).unwrap_or(&Ranges::default()));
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
        let (spans, bytes) = inputs.size_of(std::slice::from_ref(piece));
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
        let candidate = |(position, &size): (usize, &u64)| Candidate {
            source: Source::Block(position),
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
