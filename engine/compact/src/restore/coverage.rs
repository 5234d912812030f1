//! Finds the spans of a block that other blocks have.
//!
//! Two rows are the same span if they agree in trace id, span id, start and duration. Neither a mask
//! nor downsampling changes these.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use futures::{FutureExt, future::join_all};
use skein_base::{error::Result, memory::Pool};
use skein_blocks::{native::writer::rows_of, open_block::OpenBlock};
use skein_catalog::{
    BlockMeta,
    meta::{DATA_NAME, INDEX_NAME},
    ranges::Ranges,
};
use skein_eval::{ColumnNeeds, Frame};
use skein_source::{SourceRef, split::add_common, stats::ScanMetrics};
use skein_spans::{
    BlockId,
    sample_rate::SampleRate,
    schema::{Column, RareField},
};

use super::{
    BLOCKS_AT_ONCE, Context, Side, diagnosed,
    downloads::{self, SMALL_BLOCK_BYTES},
    inventory::Block,
    overlap,
};
use crate::uncounted::Uncounted;

/// The memory for open blocks.
const OPEN_BYTES_MAX: usize = 128 << 20;
/// The estimated memory of the blocks that are opened ahead of their use.
const AHEAD_BYTES_MAX: u64 = 32 << 20;
/// A live block of a backup is compared with at most this many other blocks of that backup. A copy that
/// is missed counts once anyway, and a sender with a wrong clock makes all blocks overlap.
const SIBLINGS_MAX: usize = 64;
/// The most time ranges that describe the members.
const RANGES_MAX: usize = 256;
const SAMPLE_RATE: Column = Column::Rare(RareField::SampleRate);

/// The span id, start and duration of a row.
type Key = [i64; 3];

/// The result of comparing a block with the others. The lists have one entry per row.
pub(super) struct Comparison {
    pub(super) source: SourceRef,
    /// The rows that are not hidden.
    pub(super) visible: Ranges,
    /// The rows that no block has with at least their sample rate.
    pub(super) missing: Ranges,
    /// These, and the rows that only blocks have which were downsampled further.
    pub(super) downsampled: Ranges,
    /// The largest sample rate with which a block has each row. Empty if no block has any of the traces.
    best: Vec<Option<SampleRate>>,
}

impl Comparison {
    /// Returns true if some block has a row with at least this sample rate.
    pub(super) fn has(&self, row: u64, sample_rate: SampleRate) -> bool {
        self.best.get(row as usize).is_some_and(|best| *best >= Some(sample_rate))
    }
}

/// The role of a block in the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// It is not live in the backup.
    Other,
    /// It is live in the backup.
    Live,
    /// It is copied from the backup's index, whose blocks share no span.
    Indexed,
}

/// Some rows of a block that the store will have after the restore.
struct FutureRows {
    side: Side,
    block: Block,
    seconds: Range<u64>,
    /// True for a block that was live in the backup.
    is_sibling: bool,
}

/// A block in the cache.
struct Opened {
    source: SourceRef,
    bytes: usize,
    /// Its key in [`Coverage::by_use`].
    last_use: u64,
}

/// The blocks that the store will have after the restore.
pub(super) struct Coverage<'a> {
    context: &'a Context,
    members: Vec<FutureRows>,
    /// A superset of the seconds of the members that are not [`Origin::Indexed`].
    unindexed_seconds: Ranges,
    open: BTreeMap<(Side, BlockId), Opened>,
    open_bytes: usize,
    /// The most recently used come last.
    by_use: BTreeMap<u64, (Side, BlockId)>,
}

/// Returns a block and its memory.
async fn open_block(
    context: &Context,
    side: Side,
    meta: Arc<BlockMeta>,
) -> Result<(SourceRef, usize)> {
    let (mut store, bytes) = (context.store_of(side).clone(), meta.data_bytes);
    // If the whole block fails, the parts that a comparison reads may still be sound.
    if context.backup.is_some() && bytes <= SMALL_BLOCK_BYTES {
        if side == Side::Target {
            if let Ok(block) = OpenBlock::open_in_memory(store.clone(), meta.clone()).await {
                let bytes = block.memory_bytes() + bytes as usize;
                return Ok((Arc::new(block), bytes));
            }
        } else if context.downloads.can_cache(meta.id, bytes)
            && let Ok(download) = downloads::block(context, side, &meta, 0).await
        {
            context.downloads.cache(meta.id, &download);
            store = download.store;
        }
    }
    let mut block = OpenBlock::open(store.clone(), meta.clone()).await;
    for name in [INDEX_NAME, DATA_NAME] {
        block = diagnosed(&*store, &meta.object_path(name), block).await;
    }
    let block = block?;
    let bytes = block.memory_bytes();
    Ok((Arc::new(block), bytes))
}

/// Estimates the memory of a block that is not open yet.
fn open_bytes(meta: &BlockMeta) -> u64 {
    const TRACE_BYTES: u64 = 48;
    const FOOTER_FACTOR: u64 = 4;
    match meta.tempo {
        Some(_) => meta.data_bytes,
        None => meta.total_traces * TRACE_BYTES + u64::from(meta.footer_bytes) * FOOTER_FACTOR,
    }
}

impl<'a> Coverage<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        Self {
            context,
            members: Vec::new(),
            unindexed_seconds: Ranges::default(),
            open: BTreeMap::new(),
            open_bytes: 0,
            by_use: BTreeMap::new(),
        }
    }

    /// Adds the rows of a block that are not hidden.
    pub(super) fn add(&mut self, side: Side, block: Block, origin: Origin) {
        let seconds = block.meta.seconds();
        if origin != Origin::Indexed {
            let own = std::iter::once(seconds.clone()).collect();
            self.unindexed_seconds = self.unindexed_seconds.with(&own).coarsened(RANGES_MAX);
        }
        self.members.push(FutureRows { side, block, seconds, is_sibling: origin != Origin::Other });
    }

    pub(super) fn remove(&mut self, id: BlockId) {
        self.members.retain(|member| member.block.meta.id != id);
    }

    /// Returns true if a member may have spans of this indexed block of the backup.
    pub(super) fn may_cover_indexed(&self, meta: &BlockMeta) -> bool {
        self.unindexed_seconds.overlaps(&meta.seconds())
    }

    /// Opens a block. Errors: `Data`, and those of the store.
    pub(super) async fn open(&mut self, side: Side, meta: &Arc<BlockMeta>) -> Result<SourceRef> {
        let (source, bytes) = match self.open.get(&(side, meta.id)) {
            Some(known) => (known.source.clone(), known.bytes),
            None => open_block(self.context, side, meta.clone()).await?,
        };
        self.cache((side, meta.id), source.clone(), bytes);
        Ok(source)
    }

    /// Opens the first blocks of `upcoming` concurrently, unless the very first is open. Errors are left
    /// to [`open`](Self::open).
    pub(super) async fn open_ahead(&mut self, upcoming: &[(Side, Arc<BlockMeta>)]) {
        let (mut keys, mut opening, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (side, meta) in upcoming.iter().take(BLOCKS_AT_ONCE) {
            let is_open = self.open.contains_key(&(*side, meta.id));
            bytes += open_bytes(meta);
            if is_open && keys.is_empty() || bytes > AHEAD_BYTES_MAX {
                break;
            }
            if !is_open {
                keys.push((*side, meta.id));
                opening.push(open_block(self.context, *side, meta.clone()).boxed());
            }
        }
        for (key, opened) in keys.into_iter().zip(join_all(opening).await) {
            if let Ok((source, bytes)) = opened {
                self.cache(key, source, bytes);
            }
        }
    }

    fn cache(&mut self, key: (Side, BlockId), source: SourceRef, bytes: usize) {
        self.evict(key);
        while self.open_bytes + bytes > OPEN_BYTES_MAX
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.evict(oldest);
        }
        let last_use = self.by_use.last_key_value().map_or(0, |(last, _)| last + 1);
        self.by_use.insert(last_use, key);
        self.open.insert(key, Opened { source, bytes, last_use });
        self.open_bytes += bytes;
    }

    fn evict(&mut self, key: (Side, BlockId)) {
        if let Some(opened) = self.open.remove(&key) {
            self.by_use.remove(&opened.last_use);
            self.open_bytes -= opened.bytes;
        }
    }

    /// Compares a block with all members. A corrupt member covers nothing. Cost: the index of each
    /// member that overlaps it in time, and five columns of those that share a trace. Errors: `Data`
    /// if the block is corrupt, and those of the stores.
    pub(super) async fn compare(
        &mut self,
        side: Side,
        block: &Block,
        is_sibling: bool,
    ) -> Result<Comparison> {
        let (source, seconds) = (self.open(side, &block.meta).await?, block.meta.seconds());
        let rows = source.row_groups().last().map_or(0, |group| rows_of(group).end);
        let mut siblings = 0;
        let mut others: Vec<(Side, Block)> = Vec::new();
        for member in self.members.iter().rev() {
            if overlap(&seconds, &member.seconds) {
                siblings += usize::from(is_sibling && member.is_sibling);
                if !member.is_sibling || siblings <= SIBLINGS_MAX {
                    others.push((member.side, member.block.clone()));
                }
            }
        }
        let mut own: Vec<(Key, SampleRate)> = Vec::new();
        let (mut best, mut of_peers): (Vec<Option<SampleRate>>, Vec<Option<SampleRate>>) =
            Default::default();
        let upcoming: Vec<_> = others.iter().map(|(side, it)| (*side, it.meta.clone())).collect();
        for (at, (other_side, other)) in others.into_iter().enumerate() {
            self.open_ahead(&upcoming[at..]).await;
            let theirs = match self.spans_in_common(&source, other_side, &other).await {
                Err(error) if error.is_damage() => continue,
                theirs => theirs?,
            };
            if !theirs.is_empty() && own.is_empty() {
                for group in 0..source.row_groups().len() {
                    own.extend(read_keys(&source, group).await?);
                }
                (best, of_peers) = (vec![None; rows], vec![None; rows]);
            }
            let is_peer = other.meta.stage_nanos() <= block.meta.stage_nanos();
            for (trace, mut spans) in theirs {
                for row in source.traces().rows_of(trace).unwrap_or_default() {
                    // Each row is matched once, since a trace may have equal keys in different spans.
                    let Some(sample_rate) = spans.get_mut(&own[row].0).and_then(Vec::pop) else {
                        continue;
                    };
                    best[row] = best[row].max(Some(sample_rate));
                    of_peers[row] = of_peers[row].max(is_peer.then_some(sample_rate));
                }
            }
        }
        let visible = std::iter::once(0..rows as u64).collect::<Ranges>().without(&block.hidden);
        let lacking = |sample_rates: &[Option<SampleRate>]| {
            let present =
                (0..sample_rates.len()).filter(|&row| sample_rates[row] >= Some(own[row].1));
            visible.without(&Ranges::of(present.map(|row| row as u64)))
        };
        let (missing, downsampled) = (lacking(&best), lacking(&of_peers));
        Ok(Comparison { source, visible, missing, downsampled, best })
    }

    /// Returns the sample rates of the visible spans that `other` has of the traces of `source`.
    async fn spans_in_common(
        &mut self,
        source: &SourceRef,
        side: Side,
        other: &Block,
    ) -> Result<BTreeMap<u128, BTreeMap<Key, Vec<SampleRate>>>> {
        let opened = self.open(side, &other.meta).await?;
        let mut ids = BTreeSet::new();
        add_common(source.traces().ids(), opened.traces().ids(), &mut ids);
        let mut traces: Vec<_> =
            ids.into_iter().filter_map(|id| Some((opened.traces().rows_of(id)?, id))).collect();
        traces.sort_by_key(|(rows, _)| rows.start);
        let mut found: BTreeMap<u128, BTreeMap<Key, Vec<SampleRate>>> = BTreeMap::new();
        let mut rest = &traces[..];
        for group in 0..opened.row_groups().len() {
            let (within, own) = (rows_of(&opened.row_groups()[group]), rest);
            let (own, later) = own.split_at(own.partition_point(|(it, _)| it.start < within.end));
            rest = later;
            if own.is_empty() {
                continue;
            }
            let keys = read_keys(&opened, group).await?;
            for (rows, id) in own {
                for row in rows.clone().filter(|&row| !other.hidden.contains(row as u64)) {
                    if let Some(&(key, sample_rate)) = keys.get(row - within.start) {
                        found.entry(*id).or_default().entry(key).or_default().push(sample_rate);
                    }
                }
            }
        }
        Ok(found)
    }
}

/// Returns the key and the sample rate of each row of a row group.
async fn read_keys(source: &SourceRef, group: usize) -> Result<Vec<(Key, SampleRate)>> {
    let mut columns =
        vec![Column::SpanId, Column::TraceStart, Column::StartOffset, Column::Duration];
    let has_sample_rates = source.schema().has(SAMPLE_RATE);
    columns.extend(has_sample_rates.then_some(SAMPLE_RATE));
    let pool: Pool = Arc::new(Uncounted);
    let mut frame = Frame::new(source.clone(), group, None, &pool);
    frame.load(&ColumnNeeds { columns, events: Vec::new() }, &ScanMetrics::default()).await?;
    let (ids, starts) = (frame.ints(Column::SpanId)?, frame.ints(Column::TraceStart)?);
    let (offsets, durations) = (frame.ints(Column::StartOffset)?, frame.ints(Column::Duration)?);
    let mut keys: Vec<(Key, SampleRate)> = (0..frame.len())
        .map(|row| {
            let start = starts.value(row).wrapping_add(offsets.value(row));
            ([ids.value(row), start, durations.value(row)], SampleRate::ALL)
        })
        .collect();
    if has_sample_rates {
        for ((_, sample_rate), stored) in keys.iter_mut().zip(frame.ints(SAMPLE_RATE)?.iter()) {
            *sample_rate = SampleRate::of_stored(stored.unwrap_or(0));
        }
    }
    Ok(keys)
}
