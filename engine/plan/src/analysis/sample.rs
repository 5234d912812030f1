//! Reads a sample of whole traces, at a cost that has a bound.
//!
//! 1. List the **pieces** that may have wanted traces: indexed blocks, merge batches, and row groups
//!    of the other sources. If they are too many, keep some, evenly over time.
//! 2. Find the wanted traces in each piece, and keep those with the [lowest ranks](super::lowest_ranks).
//!    If the pieces are too large, each stops after its share of row groups with such traces.
//! 3. Read the kept traces. Several samples can share this step.
//!
//! A search in time slices merges only traces with duplicate spans. Other split traces are found by
//! their parts, and each part is read together with the whole traces of its row group.
//!
//! A row group costs about the same for one trace as for all. So the bound is on the rows of row groups.
//! Below it, the sample depends only on the spans. Above it, the sample also depends on their blocks.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use skein_base::{
    error::Error,
    error::Result,
    memory::{Pool, Reservation},
    stop::{self, spawned},
};
use skein_changes::{SelectionSize, Spans, trace_rank};
use skein_source::{
    SourceRef, indexed::ChosenBlock, read::place_of, set::SourceSet, stats::ScanMetrics,
};
use skein_spans::TraceId;

use super::{
    Analysis,
    fill::Filler,
    lowest_ranks::{KeptTrace, LowestRanks},
    wanted::Wanted,
};
use crate::memory::pool_of;

/// A sample may read row groups with this many rows for each span that it returns.
const ROWS_PER_SPAN: u64 = 64;
/// A small sample may read this many rows too. These are 64 full row groups.
const ROWS_MIN: u64 = 4 << 20;
/// The requests for a piece cost as much as reading this many rows.
const PIECE_ROWS_MIN: u64 = 8192;
/// A piece may search this many times the rows of its share. A search reads only a few columns.
const SEARCHED_FACTOR: u64 = 32;
/// The number of the piece for split traces that are read in parts.
const IN_PARTS: usize = usize::MAX;

/// The unread parts of the kept split traces, by the address of their source and their row group.
type Parts = BTreeMap<(usize, usize), (SourceRef, Vec<KeptTrace>)>;

fn address_of(source: &SourceRef) -> usize {
    Arc::as_ptr(source).addr()
}

#[derive(Debug)]
enum Place {
    /// A row group of an open source.
    Open {
        source: usize,
        group: usize,
    },
    Indexed(ChosenBlock),
    /// Some of the split traces.
    Merged(Vec<usize>),
}

#[derive(Debug)]
struct Piece {
    place: Place,
    end_unix_nano: u64,
    /// The rows of its row groups that may have wanted traces.
    rows: u64,
    /// The cost of reading one of these row groups, in rows.
    cost: u64,
    /// The rows of row groups with wanted traces, after which the piece is not searched further.
    share: u64,
    /// The number of traces in the indexed blocks before it, which decides whether it is cached.
    traces_before: u64,
}

impl Piece {
    fn new(place: Place, end_unix_nano: u64, groups: u64, rows_per_group: u64) -> Self {
        let (rows, cost) = (groups * rows_per_group, rows_per_group.max(PIECE_ROWS_MIN));
        Self { place, end_unix_nano, rows, cost, share: u64::MAX, traces_before: 0 }
    }
}

impl Place {
    /// Returns a key that is the same in all samples of the same sources. Merge batches have none.
    fn key(&self) -> Option<PlaceKey> {
        match self {
            Self::Open { source, group } => Some(PlaceKey::Open(*source, *group)),
            Self::Indexed(block) => Some(PlaceKey::Indexed(block.visible.block.serial)),
            Self::Merged(_) => None,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PlaceKey {
    Open(usize, usize),
    Indexed(u64),
}

/// The traces that a sample has chosen.
struct Chosen {
    pieces: Vec<Arc<Piece>>,
    /// In the order of their pieces and rows.
    traces: Vec<KeptTrace>,
    is_downsampled: bool,
    memory: Reservation,
}

/// One read of traces.
pub(super) struct Sampler {
    /// The sources that are searched.
    sources: Arc<SourceSet>,
    /// `sources` including all split traces.
    whole: Arc<SourceSet>,
    wanted: Wanted,
    spans_max: usize,
    metrics: Arc<ScanMetrics>,
    pool: Pool,
    kept: Mutex<LowestRanks>,
    parts: Mutex<Parts>,
    /// Lets only one piece at a time hold merged traces.
    merging: tokio::sync::Mutex<()>,
}

impl Sampler {
    /// Prepares to read at most `spans_max` spans of the `wanted` traces.
    /// Errors: those of the sources, `Exhausted`.
    pub(super) async fn new(
        analysis: &Analysis,
        wanted: Wanted,
        spans_max: usize,
    ) -> Result<Arc<Self>> {
        let sources =
            if wanted.is_found_in_parts() { analysis.unmerged().await? } else { &analysis.sources };
        Ok(Arc::new(Self {
            sources: sources.clone(),
            whole: analysis.sources.clone(),
            wanted,
            spans_max,
            metrics: analysis.metrics.clone(),
            pool: pool_of(&analysis.context),
            kept: Mutex::new(LowestRanks::new(spans_max)),
            parts: Mutex::default(),
            merging: Default::default(),
        }))
    }

    /// Returns the size of the sample without reading its spans. Errors: those of the sources,
    /// `Exhausted`.
    pub(super) async fn measure(self: Arc<Self>, at_once: usize) -> Result<SelectionSize> {
        let chosen = self.choose(at_once).await?;
        let ids: HashSet<u128> = chosen.traces.iter().map(|trace| trace.id).collect();
        let spans = chosen.traces.iter().map(|trace| trace.rows.len()).sum();
        Ok(SelectionSize { traces: ids.len(), spans })
    }

    /// Reads the traces of several samples, each row group once, from `at_once` pieces at a time. Also
    /// returns the ids of each sample's traces. The spans count as downsampled if the first sample is.
    /// The samples must have the same sources and columns. Errors: those of the sources, `Exhausted`.
    pub(super) async fn read_together(
        samplers: Vec<Arc<Self>>,
        at_once: usize,
    ) -> Result<(Spans, Vec<Vec<[u8; 16]>>)> {
        let Some(first) = samplers.first().cloned() else { return Ok(Default::default()) };
        let mut pieces: Vec<Arc<Piece>> = Vec::new();
        let mut numbers: BTreeMap<PlaceKey, usize> = BTreeMap::new();
        let mut traces: Vec<KeptTrace> = Vec::new();
        let mut ids: Vec<Vec<[u8; 16]>> = Vec::new();
        let mut memory = Vec::new();
        let mut is_downsampled = false;
        for sampler in samplers {
            let chosen = sampler.choose(at_once).await?;
            first.metrics.traces(chosen.traces.len() as u64);
            is_downsampled |= ids.is_empty() && chosen.is_downsampled;
            let mut shared_numbers = Vec::new();
            for piece in chosen.pieces {
                let own = pieces.len();
                let key = piece.place.key();
                shared_numbers.push(key.map_or(own, |key| *numbers.entry(key).or_insert(own)));
                pieces.push(piece);
            }
            ids.push(chosen.traces.iter().map(|trace| trace.id.to_be_bytes()).collect());
            for mut trace in chosen.traces {
                if trace.piece != IN_PARTS {
                    trace.piece = shared_numbers[trace.piece];
                }
                traces.push(trace);
            }
            memory.push(chosen.memory);
        }
        traces.sort_unstable_by_key(|trace| (trace.piece, trace.group, trace.rows.start, trace.id));
        traces.dedup_by_key(|trace| (trace.piece, trace.id));
        let mut spans = first.load_all(&pieces, traces, at_once).await?;
        if is_downsampled {
            spans.set_downsampled();
        }
        Ok((spans, ids))
    }

    /// Searches the pieces, and returns the traces with the lowest ranks.
    async fn choose(self: Arc<Self>, at_once: usize) -> Result<Chosen> {
        let pieces = self.within_bounds(self.pieces().await?);
        let pieces: Vec<Arc<Piece>> = pieces.into_iter().map(Arc::new).collect();
        let rows: u64 = pieces.iter().map(|piece| piece.rows).sum();
        let memory = Reservation::new("sampled trace locations", &self.pool);
        memory.grow(self.spans_max.min(rows as usize) * LowestRanks::BYTES_PER_SPAN)?;

        let mut searches = Vec::new();
        for (number, piece) in pieces.iter().enumerate() {
            let (own, piece) = (self.clone(), piece.clone());
            searches.push(spawned(async move { own.search(number, &piece).await }));
        }
        stream::iter(searches).buffer_unordered(at_once).try_collect::<()>().await?;

        let (traces, is_downsampled) = std::mem::take(&mut *self.kept.lock()).finish();
        Ok(Chosen { pieces, traces, is_downsampled, memory })
    }

    /// Reads `traces`, which are in the order of their pieces and rows.
    async fn load_all(
        self: Arc<Self>,
        pieces: &[Arc<Piece>],
        mut traces: Vec<KeptTrace>,
        at_once: usize,
    ) -> Result<Spans> {
        let rows =
            traces.iter().filter(|it| self.wanted.reads(it.id)).map(|it| it.rows.len()).sum();
        let filler = Arc::new(Filler::new(rows, self.metrics.clone(), &self.pool));
        let in_parts = traces.split_off(traces.partition_point(|it| it.piece < IN_PARTS));
        self.list_parts(&in_parts).await?;
        let merged = traces
            .extract_if(.., |it| matches!(pieces[it.piece].place, Place::Merged(_)))
            .collect();
        self.load_merged(merged, &filler).await?;
        let mut loads = Vec::new();
        while let Some(number) = traces.last().map(|trace| trace.piece) {
            let of_piece = traces.split_off(traces.partition_point(|trace| trace.piece < number));
            traces.shrink_to(2 * traces.len());
            let (own, piece, filler) = (self.clone(), pieces[number].clone(), filler.clone());
            loads.push(spawned(async move { own.load(&piece, of_piece, &filler).await }));
        }
        stream::iter(loads).buffer_unordered(at_once).try_collect::<()>().await?;
        let (parts, mut loads) = (std::mem::take(&mut *self.parts.lock()), Vec::new());
        for ((_, group), (source, parts)) in parts {
            let (own, filler) = (self.clone(), filler.clone());
            loads.push(spawned(
                async move { filler.add(&source, group, &parts, &own.wanted).await },
            ));
        }
        stream::iter(loads).buffer_unordered(at_once).try_collect::<()>().await?;

        let mut spans = filler.take();
        if let Some(large) = &self.wanted.large {
            large.mark(&mut spans);
        }
        Ok(spans)
    }

    /// Returns all pieces that may have wanted traces, newest first.
    async fn pieces(&self) -> Result<Vec<Piece>> {
        let mut pieces = Vec::new();
        for (at, source) in self.sources.sources().await?.iter().enumerate() {
            for (group, rows) in source.row_groups().iter().enumerate() {
                if self.wanted.may_be_in(source, group) {
                    let place = Place::Open { source: at, group };
                    pieces.push(Piece::new(place, rows.trace_end_max, 1, rows.rows.into()));
                }
            }
        }
        let seconds = self.wanted.seconds();
        let split = self.sources.split_traces().await?;
        let mut traces = split.within(&seconds, self.wanted.ids.as_deref());
        traces.retain(|&it| self.wanted.may_start(split.times(it).0, split.start_max(it)));
        for batch in split.batches(&traces, &|source| self.wanted.needs(source).into(), &self.pool)
        {
            let end = batch.iter().map(|&trace| split.times(trace).1).max().unwrap_or(0);
            let rows = batch.iter().map(|&trace| split.spans(trace)).sum();
            pieces.push(Piece::new(Place::Merged(batch), end, 1, rows));
        }
        if let Some((part, hull)) = self.sources.indexed().zip(seconds.hull()) {
            let mut segments = part.segments.clone();
            segments.retain(|segment| segment.times.meets(&seconds));
            let mut blocks =
                self.sources.blocks_of(&segments, hull, &self.wanted.required()).await?;
            blocks.retain(|block| block.visible.block.times.meets(&seconds));
            for block in blocks {
                let meta = block.meta().clone();
                let all = u64::from(meta.row_groups.max(1));
                let groups = block.groups.as_ref().map_or(all, |groups| groups.len() as u64);
                let (end, rows) = (meta.max_end_unix_nano, meta.total_spans.div_ceil(all));
                pieces.push(Piece::new(Place::Indexed(block), end, groups, rows));
            }
        }
        pieces.sort_by_key(|piece| std::cmp::Reverse(piece.end_unix_nano));
        Ok(pieces)
    }

    /// Keeps as many pieces as the bound allows, and gives each its share of the bound.
    fn within_bounds(&self, mut pieces: Vec<Piece>) -> Vec<Piece> {
        let rows_max = ROWS_MIN.max(self.spans_max as u64 * ROWS_PER_SPAN);
        let cost: u64 = pieces.iter().map(|piece| piece.cost).sum();
        if cost > rows_max {
            self.kept.lock().leave_out();
            // Of each `cost` pieces, `rows_max` stay. The first one always does.
            let mut passed = 0;
            pieces.retain(|_| {
                let stays = passed < rows_max;
                passed = (passed + rows_max) % cost;
                stays
            });
        }
        let (rows, mut traces): (u64, u64) = (pieces.iter().map(|piece| piece.rows).sum(), 0);
        for piece in &mut pieces {
            // Blocks at the ends of a window lie mostly outside of it, so allow twice the rows.
            if rows > 2 * rows_max {
                piece.share = piece.rows * rows_max / rows;
            }
            if let Place::Indexed(block) = &piece.place {
                piece.traces_before = traces;
                traces += block.meta().total_traces;
            }
        }
        pieces
    }

    /// Returns the set that has the source of a piece, and the place of the source in it. No block stays
    /// open between searching and loading: all of them together could take gigabytes.
    async fn open(&self, piece: &Piece) -> Result<(Arc<SourceSet>, usize)> {
        Ok(match &piece.place {
            Place::Open { source, .. } => (self.sources.clone(), *source),
            Place::Merged(traces) => {
                let projection = |source: &SourceRef| self.wanted.needs(source).into();
                (
                    self.sources
                        .merge_batch(traces, &projection, &self.metrics, &self.pool)
                        .await?,
                    0,
                )
            }
            Place::Indexed(block) => {
                (self.sources.scan_batch(vec![block.clone()], piece.traces_before).await?, 0)
            }
        })
    }

    /// Offers the wanted traces of a piece to the sample.
    async fn search(&self, number: usize, piece: &Piece) -> Result<()> {
        let _turn = match piece.place {
            Place::Merged(_) => Some(self.merging.lock().await),
            _ => None,
        };
        let (set, at) = self.open(piece).await?;
        let source = &set.sources().await?[at];
        let mut groups: Vec<usize> = match &piece.place {
            Place::Open { group, .. } => vec![*group],
            Place::Merged(_) => (0..source.row_groups().len()).collect(),
            Place::Indexed(block) => {
                self.metrics.block(block.meta().data_bytes);
                let all = 0..source.row_groups().len();
                all.filter(|&it| block.has_group(it) && self.wanted.may_be_in(source, it)).collect()
            }
        };
        // The first row group of each block has the spans of the moment before a flush. Mix the order,
        // so that a small share stands for the whole block.
        let start_of = |group: usize| u128::from(source.row_groups()[group].trace_start_max);
        groups.sort_by_key(|&group| trace_rank(&start_of(group).to_be_bytes()));
        let searched_max = piece.share.max(piece.cost).saturating_mul(SEARCHED_FACTOR);
        let split = self.whole.split_traces().await?;
        let has_parts = self.wanted.is_found_in_parts() && !matches!(piece.place, Place::Merged(_));
        let (mut searched, mut with_traces) = (0, 0);
        for group in groups {
            stop::check()?;
            if with_traces > piece.share || searched > searched_max {
                self.kept.lock().leave_out();
                break;
            }
            let excluded = set.excluded_rows(at, source);
            let mut found =
                self.wanted.find(source, group, excluded, &self.metrics, &self.pool).await?;
            // The parts of an oversized trace have one rank, and could fill the whole sample.
            found.retain(|it| {
                self.whole.oversized.binary_search(&TraceId(it.id.to_be_bytes())).is_err()
            });
            let rows = u64::from(source.row_groups()[group].rows);
            searched += rows;
            with_traces += if found.is_empty() { 0 } else { rows };
            let mut kept = self.kept.lock();
            for mut trace in found {
                match split.ids().binary_search(&trace.id).ok().filter(|_| has_parts) {
                    None => kept.add(number, group, trace, self.wanted.marks_matches),
                    Some(at) if self.wanted.may_start(split.times(at).0, split.start_max(at)) => {
                        trace.rows = 0..split.spans(at) as u32;
                        kept.add(IN_PARTS, 0, trace, false);
                    }
                    Some(_) => {}
                }
            }
        }
        Ok(())
    }

    /// Notes where the parts of the split `traces` are.
    async fn list_parts(&self, traces: &[KeptTrace]) -> Result<()> {
        let split = self.whole.split_traces().await?;
        let traces: Vec<usize> =
            traces.iter().filter_map(|it| split.ids().binary_search(&it.id).ok()).collect();
        for own in split.row_groups(&traces) {
            let parts = own.traces.iter().zip(&own.rows).map(|(&trace, rows)| KeptTrace {
                id: split.ids()[trace],
                piece: IN_PARTS,
                group: own.group,
                rows: rows.start as u32..rows.end as u32,
                matched: Vec::new(),
            });
            let place = (address_of(&own.source), own.group);
            self.parts.lock().insert(place, (own.source.clone(), parts.collect()));
        }
        Ok(())
    }

    /// Merges `traces` with the columns of the sample, and points them to their rows in the result.
    async fn merge_whole(&self, traces: &mut [KeptTrace]) -> Result<SourceRef> {
        let ids: Vec<u128> = traces.iter().map(|trace| trace.id).collect();
        let columns = |source: &SourceRef| self.wanted.columns(source);
        let merged = self.sources.merge_ids(&ids, &columns, &self.metrics, &self.pool).await?;
        for trace in traces {
            let (group, rows) = place_of(&merged, trace.id)
                .ok_or_else(|| Error::internal("a merge has lost a trace"))?;
            trace
                .matched
                .iter_mut()
                .for_each(|row| *row = *row - trace.rows.start + rows.start as u32);
            (trace.group, trace.rows) = (group, rows.start as u32..rows.end as u32);
        }
        Ok(merged)
    }

    /// Reads split traces. They form new batches, because they need more columns than the search.
    async fn load_merged(&self, traces: Vec<KeptTrace>, filler: &Filler) -> Result<()> {
        let split = self.sources.split_traces().await?;
        let placed =
            traces.into_iter().filter_map(|it| Some((split.ids().binary_search(&it.id).ok()?, it)));
        let mut left: BTreeMap<usize, KeptTrace> = placed.collect();
        let columns = |source: &SourceRef| self.wanted.columns(source);
        for batch in split.batches(&Vec::from_iter(left.keys().copied()), &columns, &self.pool) {
            let mut own: Vec<KeptTrace> =
                batch.iter().filter_map(|trace| left.remove(trace)).collect();
            let source = self.merge_whole(&mut own).await?;
            own.sort_by_key(|trace| (trace.group, trace.rows.start));
            self.fill(&source, own, filler).await?;
        }
        Ok(())
    }

    /// Reads `traces`, which are those of a piece in the order of their rows.
    async fn load(&self, piece: &Piece, traces: Vec<KeptTrace>, filler: &Filler) -> Result<()> {
        let (set, at) = self.open(piece).await?;
        self.fill(&set.sources().await?[at], traces, filler).await
    }

    async fn fill(
        &self,
        source: &SourceRef,
        mut traces: Vec<KeptTrace>,
        filler: &Filler,
    ) -> Result<()> {
        while let Some(group) = traces.last().map(|it| it.group) {
            let mut own = traces.split_off(traces.partition_point(|it| it.group < group));
            let parts = self.parts.lock().remove(&(address_of(source), group));
            own.extend(parts.into_iter().flat_map(|it| it.1));
            own.sort_by_key(|it| it.rows.start);
            filler.add(source, group, &own, &self.wanted).await?;
        }
        Ok(())
    }
}
