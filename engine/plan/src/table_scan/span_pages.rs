//! Chooses the pages of span tables that replace row groups which a query would otherwise scan.

use std::{
    collections::{BTreeMap, HashSet},
    hash::{Hash, Hasher},
    sync::{Arc, OnceLock},
};

use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, try_join_all},
    stream,
};
use skein_base::{error::Result, memory::Reservation};
use skein_catalog::{manifest::IndexSegment, ranges::Ranges};
use skein_source::{
    indexed::{ChosenBlock, IndexedPart},
    set::{DeletedGroups, SourceSet},
};
use skein_summary::tables::{
    ChosenPage, Cover, SpanBatch, SpanQuery, TableFilter, TableReader, WantedRows,
};

use super::{CHEAP_ROWS, FetchedChunk, HELD, Planning, TableScan, Unweighted};
use crate::{
    scan::Partition,
    table_pruning::{Pruning, SEGMENTS_AT_ONCE, serials_of},
};

/// The heads of a segment's batches that are fetched at the same time.
const HEADS_AT_ONCE: usize = 16;
/// Pages replace aggregated tables only for this many batches, since each takes about four requests.
const REPLACING_BATCHES_MAX: usize = 32;
/// The memory for decoding a page: for its compressed and shared parts, and per row that may match.
const PAGE_BYTES: usize = 512 << 10;
const ROW_BYTES: usize = 48;
/// If the exact duration is a dimension, each row also has a key of its own.
const KEYED_ROW_BYTES: usize = 256;
/// All pages of a query are cached if the cache has this much room per row. A row takes 1 to 10 bytes.
const CACHE_BYTES_PER_ROW: u64 = 16;
/// The pages that share an entry in the series cache. With fewer, labels and exemplars would fill it.
const RUN_PAGES: usize = 8;

/// The pages of a query.
#[derive(Debug, Default)]
pub(super) struct SpanPages {
    pub(super) pages: Vec<PageRead>,
    /// The row groups that they replace, by serial and number.
    pub(super) groups: HashSet<(u64, u32)>,
    /// The spans of these row groups.
    pub(super) spared_spans: u64,
    /// About the spans that aggregated tables leave to a scan, and those that indexes and pages leave of these.
    pub(super) offered_spans: u64,
    pub(super) left_spans: u64,
    /// The work of reading the pages, as a number of scanned spans.
    pub(super) cost: u64,
    /// The reason why one of the batches cannot serve the query.
    pub(super) obstacle: Option<String>,
    /// True if aggregated tables have ruled out some of `groups`.
    pub(super) is_pruned: bool,
}

#[derive(Debug, Clone)]
pub(super) struct PageRead {
    batch: Arc<BatchRead>,
    page: ChosenPage,
}

/// The state that the pages of a batch share.
#[derive(Debug)]
struct BatchRead {
    segment: Arc<IndexSegment>,
    query: Arc<SpanQuery>,
    wanted: WantedRows,
    head_crc: u32,
    /// The result of [`WantedRows::digest`], which only the series cache needs.
    digest: OnceLock<(u64, Ranges)>,
}

/// The blocks of a segment that aggregated tables leave to a scan.
struct Remainder<'a> {
    reader: TableReader<'a>,
    segment: &'a Arc<IndexSegment>,
    query: Arc<SpanQuery>,
    /// By serial, each with its position in `seconds`.
    blocks: BTreeMap<u64, (ChosenBlock, usize)>,
    /// The seconds to read from the span table: first for the blocks that aggregated tables do not
    /// count, then for their members.
    seconds: [Arc<Ranges>; 2],
    /// The seconds that an end of an interval cuts. Only a block has the exact start times.
    cut: Ranges,
    /// The seconds of the query in which downsampled spans may have weights.
    weighted: Ranges,
    unweighted: &'a Unweighted,
    deleted: Arc<DeletedGroups>,
}

impl SpanPages {
    /// Cost: the index look-ups of a scan, then one request per batch whose head is not cached. Errors:
    /// those of index segments.
    pub(super) async fn plan(
        planning: &Planning<'_>,
        segments: &[Arc<IndexSegment>],
        tables: &TableScan,
    ) -> Result<Self> {
        // A rollback or a repair can leave any segment without a span table.
        let usable = segments.iter().filter(|it| it.span_directory().is_some());
        let whole = IndexedPart { shard: (0, 1), ..planning.part.clone() };
        let plans: Vec<_> =
            usable.map(|it| Self::of_segment(planning, &whole, it, tables).boxed()).collect();
        let may_prune = (planning.demand)(0).pruning_filter().is_some();
        let at_once = if may_prune { SEGMENTS_AT_ONCE } else { plans.len().max(1) };
        let plans: Vec<Self> = stream::iter(plans).buffered(at_once).try_collect().await?;
        let mut all = plans.into_iter().fold(Self::default(), Self::plus);
        // SQL has no cached series, and the panels of a dashboard share columns.
        if all.rows() <= planning.sources.segments()?.cache_bytes() / CACHE_BYTES_PER_ROW {
            all.pages.iter_mut().for_each(|it| it.page.is_cached = true);
        }
        Ok(all)
    }

    /// Returns runs of pages of one batch, each with a number that does not depend on the time range.
    pub(super) fn runs(&self) -> impl Iterator<Item = (u64, &[PageRead])> {
        let batches = self.pages.chunk_by(|a, b| Arc::ptr_eq(&a.batch, &b.batch));
        batches.flat_map(|own| (u64::from(own[0].batch.head_crc)..).zip(own.chunks(RUN_PAGES)))
    }

    /// Returns the rows of the services that may match.
    pub(super) fn rows(&self) -> u64 {
        self.pages.iter().map(|it| it.page.rows).sum()
    }

    /// Returns pages that serve the whole query with less work than `tables`, if there are some. An aggregated
    /// table has the keys of all services, which can far outnumber the spans of a small one. Cost and errors:
    /// see [`plan`](Self::plan).
    pub(super) async fn in_place_of(
        planning: &Planning<'_>,
        usable: &[Arc<IndexSegment>],
        tables: &TableScan,
    ) -> Result<Option<Self>> {
        let cost: u64 = tables.segments.iter().map(|it| it.cover.cost()).sum();
        if cost <= CHEAP_ROWS
            || usable.len() > REPLACING_BATCHES_MAX
            || tables.segments.iter().any(|it| it.segment.span_directory().is_none())
        {
            return Ok(None);
        }
        let (segments, tenant) = (planning.sources.segments()?, planning.sources.tenant());
        let reading: Vec<_> = usable
            .iter()
            .map(|segment| TableReader { segments, tenant, segment }.span_directory().boxed())
            .collect();
        let mut batches = 0;
        for directory in try_join_all(reading).await? {
            let is_within = |batch: &&SpanBatch| {
                batch.groups.iter().any(|it| it.seconds.overlaps(&planning.seconds))
            };
            batches += directory.0.iter().filter(is_within).count();
        }
        if batches > REPLACING_BATCHES_MAX {
            return Ok(None);
        }
        let own = Self::plan(planning, usable, &TableScan::default()).await?;
        let is_cheaper = own.cpu_cost() < cost + tables.pages.cpu_cost();
        Ok((is_cheaper && own.spared_spans > 0).then_some(own))
    }

    /// Adds the shapes and the remaining scan to `cost`. A comparison with a scan leaves the shapes out,
    /// because it also ignores the requests for blocks.
    fn cpu_cost(&self) -> u64 {
        let shapes: u64 = self.pages.iter().map(|it| SpanQuery::shape_cost_of(&it.page)).sum();
        self.cost + shapes + self.left_spans
    }

    async fn of_segment(
        planning: &Planning<'_>,
        whole: &IndexedPart,
        segment: &Arc<IndexSegment>,
        tables: &TableScan,
    ) -> Result<Self> {
        let (segments, tenant) = (planning.sources.segments()?, planning.sources.tenant());
        let (own, mut blocks) = (std::slice::from_ref(segment), Vec::new());
        let mut offered_spans = 0;
        // Usually aggregated tables leave nothing, and then the look-ups are not needed.
        for required in [&Default::default(), planning.required] {
            blocks =
                whole.blocks(segments, tenant, own, planning.seconds.clone(), required).await?;
            blocks.retain_mut(|block| tables.keep_uncovered(block));
            offered_spans = blocks
                .iter()
                .map(|it| Self::default().spans_left_in(it))
                .sum::<u64>()
                .max(offered_spans);
            if blocks.is_empty() {
                return Ok(Self { offered_spans, ..Self::default() });
            }
        }
        let demand = (planning.demand)(
            blocks.iter().map(|it| it.visible.block.longest_trace_nanos).max().unwrap_or(0),
        );
        let pruned = match demand.pruning_filter().filter(|_| !demand.fits(segment)) {
            Some(filter) => {
                Self::pruned(planning.sources, own, &mut blocks, &filter).boxed().await?
            }
            None => Self::default(),
        };
        let (query, seconds) = demand.of_spans();
        let covered = blocks
            .iter()
            .find_map(|it| Some(tables.member(it)?.0.cover.seconds.clone()))
            .unwrap_or_default();
        let deleted = planning.sources.deleted_groups(segment).await?;
        let entry = |block: ChosenBlock| {
            let is_member = tables.member(&block).is_some();
            (block.visible.block.serial, (block, usize::from(is_member)))
        };
        let remainder = Remainder {
            reader: TableReader { segments, tenant, segment },
            segment,
            query: Arc::new(query),
            deleted,
            blocks: blocks.into_iter().map(entry).collect(),
            weighted: if segment.has_kept_all { Ranges::default() } else { demand.seconds.clone() },
            unweighted: &planning.unweighted,
            cut: demand.seconds.without(&seconds),
            seconds: [seconds.clone(), seconds.without(&covered)].map(Arc::new),
        };
        let directory = remainder.reader.span_directory().await?;
        let plans: Vec<_> =
            directory.0.iter().map(|batch| remainder.pages_of(batch).boxed()).collect();
        let plans: Vec<Self> = stream::iter(plans).buffered(HEADS_AT_ONCE).try_collect().await?;
        let all = plans.into_iter().fold(pruned, Self::plus);
        let left_spans = remainder.blocks.values().map(|it| all.spans_left_in(&it.0)).sum();
        Ok(Self { offered_spans, left_spans, ..all })
    }

    /// Takes the row groups out of `blocks` in which aggregated tables count no match. They need no pages.
    async fn pruned(
        sources: &SourceSet,
        segments: &[Arc<IndexSegment>],
        blocks: &mut [ChosenBlock],
        filter: &TableFilter,
    ) -> Result<Self> {
        let serials = serials_of(blocks);
        let pruning = Pruning::read(sources, segments, &serials, filter).await?;
        let mut own = Self::default();
        for block in blocks {
            let (serial, before) = (block.visible.block.serial, own.groups_left_in(block));
            pruning.keep_matching(block);
            let gone = before.into_iter().filter(|&it| !block.has_group(it as usize));
            own.groups.extend(gone.map(|it| (serial, it)));
        }
        own.is_pruned = !own.groups.is_empty();
        Ok(own)
    }

    /// Returns the row groups of `block` that the pages do not replace.
    pub(super) fn groups_left_in(&self, block: &ChosenBlock) -> Vec<u32> {
        let serial = block.visible.block.serial;
        let is_left = |&group: &u32| {
            block.has_group(group as usize) && !self.groups.contains(&(serial, group))
        };
        (0..block.meta().row_groups).filter(is_left).collect()
    }

    fn spans_left_in(&self, block: &ChosenBlock) -> u64 {
        let meta = block.meta();
        meta.total_spans * self.groups_left_in(block).len() as u64
            / u64::from(meta.row_groups.max(1))
    }

    fn plus(mut self, other: Self) -> Self {
        self.pages.extend(other.pages);
        self.groups.extend(other.groups);
        Self {
            spared_spans: self.spared_spans + other.spared_spans,
            offered_spans: self.offered_spans + other.offered_spans,
            left_spans: self.left_spans + other.left_spans,
            cost: self.cost + other.cost,
            is_pruned: self.is_pruned || other.is_pruned,
            obstacle: self.obstacle.or(other.obstacle),
            ..self
        }
    }
}

impl Remainder<'_> {
    /// Returns true if spans of `block` that start in `seconds` need their weights, which only the block has.
    fn needs_weights(&self, block: &ChosenBlock, seconds: &Ranges) -> bool {
        if block.meta().downsampled.is_none() {
            return false;
        }
        match self.unweighted.seconds_in(&block.visible.block) {
            Some(unweighted) => seconds.without(unweighted).meets(&self.weighted),
            None => seconds.meets(&self.weighted),
        }
    }

    /// Returns no pages and no row groups if `batch` lacks a column, or if a scan is cheaper.
    async fn pages_of(&self, batch: &SpanBatch) -> Result<SpanPages> {
        let (mut own, mut wanted) = (SpanPages::default(), WantedRows::default());
        for group in batch.groups.iter().filter(|it| !it.seconds.meets(&self.cut)) {
            if let Some((block, at)) = self.blocks.get(&group.serial)
                && block.has_group(group.number as usize)
                && !self.deleted.has(&block.visible.block, group.number)
                && !self.needs_weights(block, &group.seconds)
            {
                wanted.add(group, &block.visible.hidden, &self.seconds[*at]);
                own.groups.insert((group.serial, group.number));
                if group.seconds.meets(&self.seconds[*at]) {
                    own.spared_spans += group.rows.end - group.rows.start;
                }
            }
        }
        if own.spared_spans == 0 {
            return Ok(own);
        }
        let pages = match self.reader.choose_pages(batch, &self.query).await? {
            Ok(pages) if self.query.cost_of(&pages) <= own.spared_spans.max(CHEAP_ROWS) => pages,
            other => return Ok(SpanPages { obstacle: other.err(), ..SpanPages::default() }),
        };
        let batch = Arc::new(BatchRead {
            segment: self.segment.clone(),
            query: self.query.clone(),
            wanted,
            head_crc: batch.head.crc,
            digest: OnceLock::new(),
        });
        let read = |page| PageRead { batch: batch.clone(), page };
        Ok(SpanPages {
            cost: self.query.cost_of(&pages),
            pages: pages.into_iter().map(read).collect(),
            ..own
        })
    }
}

impl PageRead {
    pub(super) fn segment(&self) -> &IndexSegment {
        &self.batch.segment
    }

    fn digest(&self) -> &(u64, Ranges) {
        self.batch.digest.get_or_init(|| self.batch.wanted.digest())
    }

    /// Hashes the place of the page, and its rows that count.
    pub(super) fn hash_rows(&self, hasher: &mut impl Hasher) {
        (self.page.offsets(), self.digest().0).hash(hasher);
    }

    /// Returns the slots in which the pages of its batch may have rows that count, in seconds.
    pub(super) fn seconds(&self) -> Ranges {
        self.batch.query.whole_slots(&self.digest().1)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let row_bytes =
            if self.batch.query.has_key_per_row() { KEYED_ROW_BYTES } else { ROW_BYTES };
        PAGE_BYTES + row_bytes * self.page.rows as usize
    }

    /// Errors: those of index segments, `Exhausted`.
    pub(super) fn fetch(
        &self,
        sources: &SourceSet,
        partition: &Partition,
    ) -> Result<BoxFuture<'static, Result<FetchedChunk>>> {
        let (segments, tenant) = (sources.segments()?.clone(), sources.tenant().clone());
        let (own, partition) = (self.clone(), partition.clone());
        Ok(Box::pin(async move {
            let held = Reservation::new(HELD, partition.pool());
            held.grow(own.memory_bytes())?;
            let reader =
                TableReader { segments: &segments, tenant: &tenant, segment: own.segment() };
            let (chunk, requests) =
                reader.read_page(&own.page, &own.batch.query, &own.batch.wanted).boxed().await?;
            requests.into_iter().for_each(|bytes| partition.metrics.read(bytes));
            partition.metrics.table_spans(own.page.rows);
            held.settle(chunk.projected_bytes())?;
            Ok(FetchedChunk { cover: Arc::new(Cover::of_projected()), chunk, held })
        }))
    }
}
