//! [`SourceSet`]: a [`ScanPlan`] with its open sources.
//!
//! The set also knows which traces each source must leave out, because a merged source or another
//! process reads them whole, or because they are deleted.

use std::{
    any::Any,
    ops::Range,
    sync::LazyLock,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use parking_lot::Mutex;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
    time::Window,
};
use skein_blocks::native::index::RowGroup;
use skein_catalog::{
    BlockMeta,
    hidden::HiddenTraces,
    manifest::IndexSegment,
    meta::Downsampled,
    ranges::Ranges,
    segment::{IndexSegments, IndexedColumn},
};
use skein_query::ScanStats;
use skein_spans::{BlockId, schema::Column};
use tokio::sync::OnceCell;

pub use self::deleted_groups::DeletedGroups;
use super::{
    SourceRef,
    hidden::with_hidden_rows,
    indexed::{ALL_SECONDS, ChosenBlock, IndexedPart, Required},
    outline::{Outline, hull, size_of_sources, times_of},
    scan_plan::{LiveRef, ScanPlan, TraceIds},
    stats::ScanMetrics,
};
use crate::split::{PartSource, SplitCache, SplitTraces};

mod deleted_groups;
mod split_traces;
mod trees;

pub use self::trees::{SplitTrees, Trees};

/// What an open source contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceKind {
    /// A head block, of this process or another one.
    Live,
    /// A stored block.
    Block(BlockId),
    /// Merged traces. Unless they have live spans, they come with a digest of their content.
    Merged(Option<u64>),
}

/// The open sources of a plan.
#[derive(Debug, Default)]
pub struct Resolved {
    /// The head blocks, then the unindexed blocks.
    pub sources: Vec<(SourceKind, SourceRef)>,
    /// The sources with parts of the split traces.
    pub parts: Vec<PartSource>,
}

/// Opens the sources of plans.
#[async_trait]
pub trait SourceResolver: std::fmt::Debug + Send + Sync {
    /// Opens the sources of `plan`, except for its indexed blocks. Errors: `NotFound`, `Data`,
    /// `Exhausted`, `Unavailable`. The last also means that the listed version of live spans is
    /// gone. Then a new plan may succeed.
    async fn resolve(&self, plan: &ScanPlan) -> Result<Resolved>;

    /// Opens only [`Resolved::parts`], for a caller that needs nothing but the ids and starts of spans.
    /// Errors: those of [`resolve`](Self::resolve).
    async fn resolve_span_keys(&self, plan: &ScanPlan) -> Result<Vec<PartSource>> {
        Ok(self.resolve(plan).await?.parts)
    }

    /// Returns the cache for split traces.
    fn split_cache(&self) -> &SplitCache {
        static EMPTY: LazyLock<SplitCache> = LazyLock::new(|| SplitCache::new(0, 0));
        &EMPTY
    }

    /// Returns results that this process caches for the sources it opens, such as partial series.
    /// The scan that stores the results knows their type. Returns None if nothing is cached.
    fn result_cache(&self) -> Option<&(dyn Any + Send + Sync)> {
        None
    }

    /// Returns the reader of index segments. None if this resolver opens no indexed blocks.
    fn segments(&self) -> Option<&Arc<IndexSegments>> {
        None
    }

    /// Opens indexed blocks. Unless `keep` is true, they do not enter the cache, and count in the
    /// memory of queries instead. Errors: `NotFound`, `Data`, `Exhausted`, `Unavailable`.
    async fn open_indexed(&self, _metas: &[Arc<BlockMeta>], _keep: bool) -> Result<Vec<SourceRef>> {
        Err(no_indexed())
    }

    /// Returns the traces of the deletions that a plan names. Errors: `Data`, `Unavailable`.
    async fn hidden_by(&self, _tenant: &TenantId, _deletions: &[BlockId]) -> Result<HiddenTraces> {
        Err(Error::internal("this process cannot read deletion requests"))
    }

    /// A scan keeps its blocks in the cache until they have this many traces. A longer scan would
    /// only push out the newest blocks, which most queries need.
    fn kept_traces_max(&self) -> u64 {
        0
    }
}

fn no_indexed() -> Error {
    Error::internal("this process cannot open indexed blocks")
}

/// The sources of one query. Live spans and unindexed blocks are opened before planning, or when
/// the plan runs. Indexed blocks are opened in [scan batches](Self::scan_batch), and split traces are
/// merged in [merge batches](Self::merge_batch).
#[derive(Debug)]
pub struct SourceSet {
    plan: ScanPlan,
    resolver: Arc<dyn SourceResolver>,
    opened: OnceCell<Opened>,
    /// The traces of the plan's deletions. They are there as soon as the sources are open.
    hidden: OnceCell<HiddenTraces>,
    /// Stands for the sources while a statement is planned. None if they are opened for this.
    outline: Option<Arc<Outline>>,
    /// The traces that blocks and live spans skip. Computed when first needed.
    skipped_traces: OnceLock<Vec<u128>>,
    /// The traces that this set merges. Found when first needed.
    split_traces: OnceLock<SplitTraces>,
    /// The indexed blocks that scan batches have opened, from number [`Self::first_indexed`] on.
    numbered: Mutex<Vec<Arc<BlockMeta>>>,
    /// If this set is a scan batch: the number of its first block in the whole set, and its blocks.
    scan_batch: (usize, Vec<ChosenBlock>),
    /// True if planning has ruled out split traces that the plan does not merge, except `oversized`.
    pub has_whole_traces: bool,
    /// The split traces in the time range that are too large to merge.
    pub oversized: TraceIds,
    /// Where `compare()` counts roots and children. Scan batches and merge batches inherit it.
    pub trees: Trees,
    /// The counters of opening the sources.
    pub metrics: Arc<ScanMetrics>,
}

/// The open sources. Each vector has one entry per source.
#[derive(Debug)]
struct Opened {
    kinds: Vec<SourceKind>,
    sources: Vec<SourceRef>,
    parts: Arc<[PartSource]>,
    /// Computed when first needed.
    skipped_rows: Vec<OnceLock<Vec<Range<usize>>>>,
    rows_without_trees: Vec<OnceLock<Vec<Range<usize>>>>,
}

impl Opened {
    fn new(sources: Vec<(SourceKind, SourceRef)>, parts: Arc<[PartSource]>) -> Self {
        let skipped_rows = vec![OnceLock::new(); sources.len()];
        let (kinds, sources) = sources.into_iter().unzip();
        Self { kinds, sources, parts, rows_without_trees: skipped_rows.clone(), skipped_rows }
    }
}

impl SourceSet {
    /// Creates a set that opens the sources of `plan` when they are first needed.
    pub fn new(plan: ScanPlan, resolver: Arc<dyn SourceResolver>) -> Self {
        Self {
            hidden: OnceCell::new_with(plan.deletions.is_empty().then(HiddenTraces::default)),
            trees: Trees::of(&plan, &resolver, None),
            plan,
            resolver,
            opened: OnceCell::new(),
            outline: None,
            has_whole_traces: false,
            skipped_traces: OnceLock::new(),
            split_traces: OnceLock::new(),
            oversized: TraceIds::default(),
            numbered: Mutex::default(),
            scan_batch: Default::default(),
            metrics: Arc::default(),
        }
    }

    /// Creates a set of spans in memory, which no other process can open. The `live` sources skip
    /// the `merged` traces.
    pub fn in_memory(
        tenant: TenantId,
        live: Vec<SourceRef>,
        merged: Option<(TraceIds, SourceRef)>,
        resolver: Arc<dyn SourceResolver>,
    ) -> Self {
        let mut plan = ScanPlan::empty(tenant);
        plan.live = vec![LiveRef::local(BlockId::default(), 0); live.len()];
        let mut sources: Vec<_> = live.into_iter().map(|it| (SourceKind::Live, it)).collect();
        if let Some((traces, source)) = merged {
            plan.left_out = traces;
            sources.push((SourceKind::Merged(None), source));
        }
        Self {
            opened: OnceCell::new_with(Some(Opened::new(sources, Arc::default()))),
            ..Self::new(plan, resolver)
        }
    }

    /// Leaves out the `hidden` traces in all sources.
    pub fn hiding(mut self, hidden: HiddenTraces) -> Self {
        self.plan.deletions = hidden.names();
        Self { hidden: OnceCell::new_with(Some(hidden)), ..self }
    }

    /// Returns the plan.
    pub fn plan(&self) -> &ScanPlan {
        &self.plan
    }

    /// Returns the deletions whose traces this set leaves out.
    pub fn deletions(&self) -> &[BlockId] {
        &self.plan.deletions
    }

    async fn hidden(&self) -> Result<&HiddenTraces> {
        self.hidden
            .get_or_try_init(|| self.resolver.hidden_by(&self.plan.tenant, &self.plan.deletions))
            .await
    }

    /// Returns a set over another plan that hides the same traces.
    pub fn over(&self, plan: ScanPlan) -> Self {
        let plan = ScanPlan { deletions: self.plan.deletions.clone(), ..plan };
        Self {
            hidden: self.hidden.clone(),
            trees: self.trees.clone(),
            ..Self::new(plan, self.resolver.clone())
        }
    }

    /// Lets planning use `outline`, so that the sources are opened only where the plan runs.
    pub fn with_outline(self, outline: Outline) -> Self {
        Self { outline: Some(Arc::new(outline)), ..self }
    }

    /// Returns the indexed blocks that are read after the other sources. None in a scan batch.
    pub fn indexed(&self) -> Option<&Arc<IndexedPart>> {
        self.plan.indexed.as_ref()
    }

    /// Returns the reader of index segments. Errors: `Internal` if the resolver has none.
    pub fn segments(&self) -> Result<&Arc<IndexSegments>> {
        self.resolver.segments().ok_or_else(no_indexed)
    }

    /// Returns indexed blocks of some index segments. Arguments, cost and errors: see
    /// [`IndexedPart::blocks`].
    pub async fn blocks_of(
        &self,
        segments: &[Arc<IndexSegment>],
        seconds: Range<u64>,
        required: &Required,
    ) -> Result<Vec<ChosenBlock>> {
        let Some(part) = &self.plan.indexed else { return Ok(Vec::new()) };
        part.blocks(self.segments()?, &self.plan.tenant, segments, seconds, required).await
    }

    /// Returns all indexed blocks of this set. Errors: those of [`IndexedPart::blocks`].
    pub async fn indexed_blocks(&self) -> Result<Vec<ChosenBlock>> {
        let segments = self.plan.indexed.as_ref().map_or(&[][..], |part| &part.segments);
        self.blocks_of(segments, ALL_SECONDS, &Required::default()).await
    }

    /// Returns the unindexed sources that planning can look at. [`Self::indexed_columns`] has the
    /// attributes of all others. Errors: those of opening the sources.
    pub async fn known_sources(&self) -> Result<&[SourceRef]> {
        match &self.outline {
            Some(outline) => Ok(&outline.blocks),
            None => self.sources().await,
        }
    }

    /// Returns the attributes of the indexed blocks, and of live spans that have only an outline.
    /// Errors: those of [`IndexedPart::columns`].
    pub async fn indexed_columns(&self) -> Result<Vec<IndexedColumn>> {
        let live = self.outline.iter().flat_map(|outline| &outline.live);
        let mut columns: Vec<IndexedColumn> = live.flat_map(|it| it.columns.clone()).collect();
        if let Some(part) = &self.plan.indexed {
            columns.extend(part.columns(self.segments()?, &self.plan.tenant).await?);
        }
        Ok(columns)
    }

    /// Returns the time from the first start to the last end of all traces, or None if there are no
    /// traces. Errors: those of opening the sources and of reading index segments.
    pub async fn times(&self) -> Result<Option<(u64, u64)>> {
        let mut times = Vec::from_iter(times_of(self.known_sources().await?));
        times.extend(self.outline.iter().flat_map(|it| &it.live).filter_map(|live| live.times));
        if let Some(part) = &self.plan.indexed {
            let metas = part.metas(self.segments()?, &self.plan.tenant).await?;
            times.extend(metas.iter().map(|it| (it.min_start_unix_nano, it.max_end_unix_nano)));
        }
        Ok(hull(times))
    }

    /// Returns true if an unindexed span has a link, as far as the outline or the open sources tell.
    /// Opens nothing.
    pub fn has_known_links(&self) -> bool {
        self.known().iter().any(|source| source.schema().has(Column::Links))
            || self.outline.iter().flat_map(|it| &it.live).any(|live| live.has_links)
    }

    /// Returns true if some live spans have only an outline, because other processes hold them.
    pub fn has_remote_spans(&self) -> bool {
        self.outline.as_ref().is_some_and(|outline| !outline.live.is_empty())
    }

    /// Returns true if spans of the query may have weights. Opens nothing.
    pub fn has_weights(&self) -> bool {
        self.downsampled_blocks().next().is_some()
            || self.any_segment(|segment| segment.has_weights)
    }

    /// Returns true if downsampling dropped traces in the time range that no weight represents.
    /// Opens nothing.
    pub fn has_gaps(&self) -> bool {
        self.downsampled_blocks().any(|(_, downsampled)| downsampled.has_gaps)
            || self.plan.indexed.iter().any(|part| part.has_gaps())
    }

    /// Returns the last of `seconds` in which downsampling may have dropped traces. Opens nothing.
    pub fn last_downsampled_second(&self, seconds: &Range<u64>) -> Option<u64> {
        // A span from a wrong clock must not make the days after its arrival look downsampled.
        let last = |times: &Ranges, arrival_unix_nano: u64| {
            let until = Ranges::seconds(0, arrival_unix_nano).end;
            times.last_in(&(seconds.start..seconds.end.min(until)))
        };
        let blocks =
            self.downsampled_blocks().filter(|(_, downsampled)| downsampled.stage_nanos > 0);
        let of_blocks = blocks.filter_map(|(meta, _)| {
            let times = Ranges::seconds(meta.min_start_unix_nano, meta.max_end_unix_nano);
            last(&std::iter::once(times).collect(), meta.created_unix_nano)
        });
        let segments = self.plan.indexed.iter().flat_map(|part| &part.segments);
        let segments = segments.filter(|it| it.stage_nanos > 0 || !it.downsampled.is_empty());
        segments.filter_map(|it| last(&it.times, it.last_arrival_unix_nano)).chain(of_blocks).max()
    }

    fn any_segment(&self, is_meant: impl Fn(&IndexSegment) -> bool) -> bool {
        self.plan.indexed.iter().flat_map(|part| &part.segments).any(|segment| is_meant(segment))
    }

    /// Returns the downsampled blocks among the outline or the open sources.
    fn downsampled_blocks(&self) -> impl Iterator<Item = (&BlockMeta, Downsampled)> {
        let metas = self.known().iter().filter_map(|it| Some(&**it.block()?.meta()));
        metas.filter_map(|meta| Some((meta, meta.downsampled?)))
    }

    /// Returns about how many spans and row groups are not indexed. Errors: those of opening the
    /// sources.
    pub async fn unindexed_size(&self) -> Result<(u64, u64)> {
        let known = size_of_sources(self.known_sources().await?);
        let live = self.outline.iter().flat_map(|outline| &outline.live);
        Ok(live.fold(known, |(spans, groups), it| (spans + it.spans, groups + it.row_groups)))
    }

    /// Opens indexed blocks as a set of their own. `traces_before` is the number of traces in the
    /// blocks that the scan has opened before. Errors: those of [`SourceResolver::open_indexed`].
    pub async fn scan_batch(
        &self,
        blocks: Vec<ChosenBlock>,
        traces_before: u64,
    ) -> Result<Arc<Self>> {
        let metas: Vec<Arc<BlockMeta>> = blocks.iter().map(|block| block.meta().clone()).collect();
        let keep = traces_before < self.resolver.kept_traces_max();
        let (sources, hidden) =
            futures::try_join!(self.resolver.open_indexed(&metas, keep), self.hidden())?;
        let skipped = |(block, source): (&ChosenBlock, &SourceRef)| {
            OnceLock::from(with_hidden_rows(
                block.skipped_rows(source.row_groups()),
                hidden,
                source,
            ))
        };
        let skipped_rows = blocks.iter().zip(&sources).map(skipped).collect();
        let mut plan = ScanPlan::empty(self.plan.tenant.clone());
        plan.blocks = metas.iter().map(|meta| meta.id).collect();
        let kinds = plan.blocks.iter().copied().map(SourceKind::Block).collect();
        let opened = OnceCell::new_with(Some(Opened {
            rows_without_trees: vec![OnceLock::new(); sources.len()],
            kinds,
            sources,
            parts: Arc::default(),
            skipped_rows,
        }));
        let mut numbered = self.numbered.lock();
        let first = self.first_indexed() + numbered.len();
        numbered.extend(metas);
        Ok(Arc::new(Self { opened, scan_batch: (first, blocks), ..self.over(plan) }))
    }

    /// Returns the number of the first indexed block.
    fn first_indexed(&self) -> usize {
        self.merged_number() + 1
    }

    /// If this set is a scan batch, returns the block of source `at`.
    pub fn chosen(&self, at: usize) -> Option<&ChosenBlock> {
        self.scan_batch.1.get(at)
    }

    /// Returns the number of source `at` in the whole query. It differs from `at` only in a scan batch.
    pub fn number_of(&self, at: usize) -> usize {
        self.scan_batch.0 + at
    }

    /// Returns the source with a number of [`number_of`](Self::number_of). An indexed block may have to
    /// be opened again. Errors: those of opening it.
    pub async fn source(&self, number: usize) -> Result<SourceRef> {
        let unknown = || Error::internal(format!("there is no source {number}"));
        let Some(at) = number.checked_sub(self.first_indexed()) else {
            return self.sources().await?.get(number).cloned().ok_or_else(unknown);
        };
        let meta = self.numbered.lock().get(at).cloned().ok_or_else(unknown)?;
        self.resolver.open_indexed(&[meta], true).await?.pop().ok_or_else(unknown)
    }

    /// Returns the resolver that opens the sources.
    pub fn resolver(&self) -> &Arc<dyn SourceResolver> {
        &self.resolver
    }

    /// Returns the tenant of the spans.
    pub fn tenant(&self) -> &TenantId {
        &self.plan.tenant
    }

    /// Returns the kind of source number `at`. The sources must be open.
    pub fn kind(&self, at: usize) -> &SourceKind {
        &self.opened().kinds[at]
    }

    fn opened(&self) -> &Opened {
        self.opened.get().expect("only open sources have numbers")
    }

    /// Returns the blocks of the outline, or else the sources if they are open.
    fn known(&self) -> &[SourceRef] {
        let opened = self.opened.get().map_or(&[][..], |it| it.sources.as_slice());
        self.outline.as_ref().map_or(opened, |it| it.blocks.as_slice())
    }

    /// Returns the id and the bytes of each block. Until the blocks are open, each counts as one byte.
    pub fn block_sizes(&self) -> Vec<(BlockId, u64)> {
        let first = if self.outline.is_some() { 0 } else { self.plan.live.len() };
        let bytes = |at: usize| self.known().get(at).map_or(1, |block| block.data_bytes());
        self.plan.blocks.iter().copied().zip((first..).map(bytes)).collect()
    }

    /// Returns the sources, in order. Opens them if necessary. Errors: those of
    /// [`SourceResolver::resolve`].
    pub async fn sources(&self) -> Result<&[SourceRef]> {
        let opening = self.opened.get_or_try_init(|| self.open());
        Ok(futures::future::try_join(opening, self.hidden()).await?.0.sources.as_slice())
    }

    async fn open(&self) -> Result<Opened> {
        // The listed live spans may be gone when the scan reaches the trees.
        let Some(trees) = self.trees.merging_set() else { return self.resolve().await };
        let of_trees = Box::pin(trees.opened.get_or_try_init(|| trees.resolve()));
        Ok(futures::future::try_join(self.resolve(), of_trees).await?.0)
    }

    async fn resolve(&self) -> Result<Opened> {
        let Resolved { sources, parts } = self.resolver.resolve(&self.plan).await?;
        Ok(Opened::new(sources, parts.into()))
    }

    /// Lets other processes free the live spans of this set, which must not be read afterwards.
    pub fn release(&self) {
        if let Some(Opened { sources, parts, .. }) = self.opened.get() {
            let all = sources.iter().chain(parts.iter().map(|it| &it.spans));
            all.filter_map(|it| it.lease()).for_each(|lease| lease.release());
        }
        if let Some(trees) = self.trees.merging_set() {
            trees.release();
        }
    }

    /// Returns the unindexed blocks of the store. Errors: those of opening the sources.
    pub async fn stored(&self) -> Result<Vec<SourceRef>> {
        match &self.outline {
            Some(outline) => Ok(outline.blocks.clone()),
            None => Ok(self.stored_and_others().await?.0),
        }
    }

    /// Returns the blocks of the store, and the other sources. Errors: those of opening the sources.
    pub async fn stored_and_others(&self) -> Result<(Vec<SourceRef>, Vec<SourceRef>)> {
        let sources = self.sources().await?;
        let mut kinds = self.opened().kinds.iter();
        Ok(sources
            .iter()
            .cloned()
            .partition(|_| matches!(kinds.next(), Some(SourceKind::Block(_)))))
    }

    /// Returns the rows that source number `at` leaves out, ascending: those of deleted traces, and
    /// those that are merged or are duplicates. `source` is the opened source.
    /// Computed once per query.
    pub fn excluded_rows(&self, at: usize, source: &SourceRef) -> &[Range<usize>] {
        self.opened().skipped_rows[at].get_or_init(|| {
            let hidden = self.hidden.get().expect("deletions are read when sources are opened");
            with_hidden_rows(self.rows_read_elsewhere(at, source), hidden, source)
        })
    }
}

impl std::fmt::Display for SourceSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.plan)
    }
}

/// A row group of one of the sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct ScanUnit {
    pub source: usize,
    pub group: usize,
    /// The start of its newest trace, in Unix nanoseconds.
    pub newest: u64,
}

/// Returns the row groups that overlap `window`, newest first, and the number of the others.
pub fn scan_units(sources: &[SourceRef], window: Option<Window>) -> (Vec<ScanUnit>, u64) {
    let (mut units, mut outside) = (Vec::new(), 0);
    for (source, spans) in sources.iter().enumerate() {
        for (group, rows) in spans.row_groups().iter().enumerate() {
            if window.is_none_or(|window| {
                rows.trace_start_min <= window.end_unix_nano()
                    && rows.trace_end_max >= window.start_unix_nano()
            }) {
                units.push(ScanUnit { source, group, newest: rows.trace_start_max });
            } else {
                outside += 1;
            }
        }
    }
    units.sort_by_key(|unit| (std::cmp::Reverse(unit.newest), unit.source, unit.group));
    (units, outside)
}

/// Returns those of `ranges` that lie in the row group `rows`. `ranges` are rows of a source,
/// ascending, and none of them lies in two row groups.
pub fn of_row_group<'a>(ranges: &'a [Range<usize>], rows: &RowGroup) -> &'a [Range<usize>] {
    let (first, end) = (rows.first_row as usize, (rows.first_row + rows.rows) as usize);
    &ranges[ranges.partition_point(|range| range.end <= first)
        ..ranges.partition_point(|range| range.start < end)]
}

/// Adds the number and the size of the blocks among `sources` to `stats`. Scans count their indexed
/// blocks themselves.
pub fn set_block_totals(stats: &mut ScanStats, sources: &[SourceRef]) {
    let blocks = sources.iter().map(|source| source.data_bytes()).filter(|&bytes| bytes > 0);
    (stats.blocks, stats.block_bytes) = blocks
        .fold((stats.blocks, stats.block_bytes), |(count, sum), bytes| (count + 1, sum + bytes));
}
