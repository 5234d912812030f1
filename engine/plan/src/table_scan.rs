//! Reads the part of a query that the [rollup tables](skein_summary::tables) of index segments
//! cover, and says which spans are left to scan.
//!
//! Shards divide the chunks in one way and the blocks in another. So every shard must come to the same
//! plan: it may depend on the query and on the [`IndexedPart`], but not on the number of the shard.

mod discarded;
mod migration;
mod reads;
mod series;
mod span_pages;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    slice,
    sync::Arc,
};

use futures::{
    FutureExt,
    future::{try_join, try_join_all},
    stream::BoxStream,
};
use skein_base::{
    error::Result,
    memory::Reservation,
    stop,
    time::{Window, intervals::Intervals},
};
use skein_catalog::{manifest::IndexSegment, ranges::Ranges, segment::IndexedBlock};
use skein_series::sample::Sample;
use skein_source::{
    indexed::{ChosenBlock, IndexedPart, Required, seconds_of},
    set::SourceSet,
};
use skein_summary::tables::{
    ChunkParts, CountedBlock, Cover, Demand, OrScan, ResourceKeys, RowQuery, StoredChunk,
    TableDirectory, TableQuery, TableReader, absent_from_spans,
};

pub(crate) use self::{discarded::DiscardedScan, series::TableSeries};
use self::{discarded::Unweighted, span_pages::SpanPages};
use super::scan::Partition;

/// Tables with so few rows are read even if they spare no row group.
const CHEAP_ROWS: u64 = 10_000;
/// The name under which memory is reserved.
const HELD: &str = "rollup table rows";

/// The inputs of a plan.
struct Planning<'a> {
    sources: &'a SourceSet,
    part: &'a IndexedPart,
    /// The window of the scan, and its conditions for the index.
    seconds: Range<u64>,
    required: &'a Required,
    unweighted: Unweighted,
    /// Takes the longest trace of a segment, in nanoseconds.
    demand: &'a (dyn Fn(u64) -> Demand + Sync),
}

/// The reason that a plan gives if a query fits the tables, but reads none.
pub const UNUSED_TABLES: &str = "none: no table is cheaper than a scan here. The time range has \
    few spans or recently changed ones, or a service has too many values of a field: exclude it \
    by resource.service.name";

/// A chunk that a query reads.
pub struct FetchedChunk {
    /// The cover of its index segment.
    pub cover: Arc<Cover>,
    /// Its content.
    pub chunk: StoredChunk,
    /// Its memory.
    pub held: Reservation,
}

/// The tables that a query reads.
#[derive(Debug, Default)]
pub struct TableScan {
    segments: Vec<CoveredSegment>,
    /// The position in `segments` of each member, by serial.
    members: BTreeMap<u64, usize>,
    pages: SpanPages,
    /// The spans in the row groups that need not be read.
    spared_spans: u64,
    /// The spans and the row groups of all indexed blocks in the window.
    spans: u64,
    row_groups: u64,
}

#[derive(Debug, Default)]
struct CoveredSegment {
    segment: Arc<IndexSegment>,
    directory: Arc<TableDirectory>,
    cover: Arc<Cover>,
    /// The seconds of the query that are scanned.
    uncovered: Ranges,
    /// The part of `spared_spans` in row groups outside of the query's seconds.
    outside_spans: u64,
    spared_spans: u64,
}

impl TableScan {
    /// Returns a reason if tables would cost more than a scan, or than the `sample`. Cost: one round of requests for
    /// sections that are not cached, and two more if the span table is needed. Errors: those of index segments.
    pub(super) async fn plan(
        sources: &SourceSet,
        part: &IndexedPart,
        query: &TableQuery,
        intervals: Intervals,
        required: &Required,
        sample: Option<Sample>,
        discarded: Option<&DiscardedScan>,
    ) -> Result<OrScan<Self>> {
        let unused = || UNUSED_TABLES.to_owned();
        let seconds = seconds_of(Some(intervals.window()));
        let mut usable = part.segments.clone();
        usable.retain(|it| it.times.overlaps(&seconds) && is_usable(it) && has_tables(it));
        if usable.is_empty() {
            return Ok(Err(unused()));
        }
        let demand = &|longest_nanos| query.demand(longest_nanos);
        let unweighted = discarded.map(|it| it.unweighted.clone()).unwrap_or_default();
        let planning = Planning { sources, part, seconds, required, unweighted, demand };
        let scan = Self::of(&planning, &usable).await?;
        if !scan.is_useful() {
            return Ok(Err(scan.pages.obstacle.map_or_else(unused, |it| format!("none: {it}"))));
        }
        let rows: u64 = scan.segments.iter().map(CoveredSegment::rows).sum();
        let of_aggregated = scan.spared_spans - scan.pages.spared_spans;
        let scanned = (scan.spans + scan.pages.left_spans)
            .saturating_sub(of_aggregated + scan.pages.offered_spans);
        let cost = scanned + rows + scan.pages.cost;
        let stride = sample.map_or(1, |sample| sample.stride_for(scan.row_groups));
        let is_cheaper = stride == 1 || cost <= scan.spans / stride;
        Ok(is_cheaper.then_some(scan).ok_or_else(unused))
    }

    /// Plans the tables of a SQL scan over `window`. Returns None if they save nothing. Cost and errors:
    /// see [`plan`](Self::plan).
    pub async fn plan_rows(
        sources: &SourceSet,
        part: &IndexedPart,
        query: &RowQuery,
        window: Option<Window>,
        required: &Required,
    ) -> Result<Option<Self>> {
        let seconds = seconds_of(window);
        let mut usable = part.segments.clone();
        usable.retain(|it| it.times.overlaps(&seconds) && is_usable(it) && query.fits(it));
        let demand = &|_: u64| query.demand();
        let unweighted = Unweighted::default();
        let planning = Planning { sources, part, seconds, required, unweighted, demand };
        let scan = Self::of(&planning, &usable).await?;
        Ok(scan.is_useful().then_some(scan))
    }

    async fn of(planning: &Planning<'_>, usable: &[Arc<IndexSegment>]) -> Result<Self> {
        let Planning { sources, part, seconds, .. } = planning;
        let mut within = part.segments.clone();
        within.retain(|it| it.times.overlaps(seconds));
        let is_within = |it: &IndexedBlock| it.times.overlaps(seconds);
        // The block lists and the directories of the tables arrive in the same round of requests.
        let listing = sources.segments()?.visible(sources.tenant(), &[], &within, &is_within);
        let (blocks, scan) = try_join(listing, Self::choose(planning, usable).boxed()).await?;
        Ok(Self {
            spans: blocks.iter().map(|it| it.block.meta.total_spans).sum(),
            row_groups: blocks.iter().map(|it| u64::from(it.block.meta.row_groups)).sum(),
            ..scan
        })
    }

    /// Chooses the chunks and pages to read from the `usable` segments.
    async fn choose(planning: &Planning<'_>, usable: &[Arc<IndexSegment>]) -> Result<Self> {
        let (all, demand) = (planning.part.all_segments(), (planning.demand)(0));
        let aggregated = usable.iter().filter(|it| demand.fits(it));
        let covering: Vec<_> =
            aggregated.map(|it| CoveredSegment::of(planning, &all, it.clone()).boxed()).collect();
        let segments: Vec<CoveredSegment> =
            try_join_all(covering).await?.into_iter().flatten().collect();
        let spared_spans: u64 = segments.iter().map(|it| it.spared_spans).sum();
        let mut members = BTreeMap::new();
        for (at, own) in segments.iter().enumerate() {
            members.extend(own.directory.members.keys().map(|&serial| (serial, at)));
        }
        let mut scan = Self { segments, members, spared_spans, ..Self::default() };
        scan.pages = SpanPages::plan(planning, usable, &scan).await?;
        if demand.selects_services()
            && let Some(pages) = SpanPages::in_place_of(planning, usable, &scan).boxed().await?
        {
            scan = Self { pages, ..Self::default() };
        }
        scan.spared_spans += scan.pages.spared_spans;
        Ok(scan)
    }

    fn is_useful(&self) -> bool {
        !self.segments.is_empty()
            || self.pages.spared_spans > 0
            || self.pages.is_pruned && self.pages.left_spans == 0
    }

    /// Returns the names of the tables that are read.
    pub(super) fn names(&self) -> String {
        let mut names: BTreeSet<String> =
            self.segments.iter().flat_map(|it| it.cover.table_names()).collect();
        names.extend((self.pages.spared_spans > 0).then(|| "span/1s".to_owned()));
        names.extend(self.pages.is_pruned.then(|| "(pruning by duration)".to_owned()));
        Vec::from_iter(names).join(" ")
    }

    fn member(&self, block: &ChosenBlock) -> Option<(&CoveredSegment, &CountedBlock)> {
        let serial = block.visible.block.serial;
        let own = &self.segments[*self.members.get(&serial)?];
        Some((own, own.directory.members.get(&serial)?))
    }

    /// Leaves `block` only the row groups that must be scanned. Returns false if there are none.
    pub fn keep_uncovered(&self, block: &mut ChosenBlock) -> bool {
        if !self.pages.groups.is_empty() {
            let groups = self.pages.groups_left_in(block);
            if block.groups.insert(groups).is_empty() {
                return false;
            }
        }
        self.member(block).is_none_or(|(own, member)| keep_groups_in(block, member, &own.uncovered))
    }

    /// If tables count some spans of a row group, returns the seconds that a scan must skip.
    pub fn covered_in(&self, block: &ChosenBlock, group: usize) -> Option<&Ranges> {
        let (own, member) = self.member(block)?;
        member.groups.get(group)?.1.meets(&own.cover.seconds).then_some(&own.cover.seconds)
    }

    /// Returns the chunks of `partition` in the shard `part`. Cost: one request per part of a chunk.
    /// Errors: those of index segments, `Exhausted`.
    pub fn fetch(
        &self,
        sources: &SourceSet,
        part: &IndexedPart,
        parts: ChunkParts,
        partition: &Partition,
    ) -> Result<BoxStream<'static, Result<FetchedChunk>>> {
        reads::fetch_all(&partition.own(self.reads_of(part, 1)), sources, parts, partition)
    }
}

/// Returns the `keys` that no span has in the segments whose tables may serve `window`. Cost: one round
/// of requests for sections that are not cached. Errors: those of index segments. A corrupt section is
/// an error too, because another shard may have cached it and would choose a different plan.
pub(super) async fn resource_keys_in(
    sources: &SourceSet,
    part: &IndexedPart,
    window: Window,
    mut keys: ResourceKeys,
) -> Result<ResourceKeys> {
    let (seconds, mut reading) = (seconds_of(Some(window)), Vec::new());
    for segment in &part.segments {
        if segment.times.overlaps(&seconds) && is_usable(segment) && has_tables(segment) {
            let reader =
                TableReader { segments: sources.segments()?, tenant: sources.tenant(), segment };
            reading.push(absent_from_spans(reader, keys.clone()).boxed());
        }
    }
    for absent in try_join_all(reading).await? {
        keys.retain(|key| absent.contains(key));
    }
    Ok(keys)
}

fn has_tables(segment: &IndexSegment) -> bool {
    segment.table_directory().or(segment.span_directory()).is_some()
}

/// The tables of a cut segment stay usable: they know which rows they count.
fn is_usable(segment: &IndexSegment) -> bool {
    segment.totals.blocks > 0
}

impl fmt::Display for TableScan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.names();
        let outside: u64 = self.segments.iter().map(|it| it.outside_spans).sum();
        let [spared, all] = [self.spared_spans, self.spans].map(|it| it.saturating_sub(outside));
        write!(f, "tables {names}, in place of {spared} of {all} indexed spans")?;
        if let rows @ 1.. = self.pages.rows() {
            write!(f, ", from {rows} span table rows")?;
        }
        self.pages.obstacle.as_ref().map_or(Ok(()), |it| write!(f, "; elsewhere {it}"))
    }
}

impl CoveredSegment {
    /// Returns None if the tables of `segment` save nothing.
    async fn of(
        planning: &Planning<'_>,
        all: &[Arc<IndexSegment>],
        segment: Arc<IndexSegment>,
    ) -> Result<Option<Self>> {
        let Planning { sources, part, seconds, demand, .. } = planning;
        let (segments, tenant) = (sources.segments()?, sources.tenant());
        let (directory, mut blocks) = try_join(
            TableReader { segments, tenant, segment: &segment }.directory(),
            segments.visible(tenant, all, slice::from_ref(&segment), &|_: &IndexedBlock| true),
        )
        .await?;
        let Some(directory) = directory else { return Ok(None) };
        blocks.retain(|it| directory.members.contains_key(&it.block.serial));
        let deleted = sources.deleted_groups(&segment).await?;
        for block in &mut blocks {
            let groups = directory.members[&block.block.serial].groups.iter().zip(0..);
            for ((rows, _), _) in groups.filter(|it| deleted.has(&block.block, it.1)) {
                block.hidden = block.hidden.with(&std::iter::once(rows.clone()).collect());
            }
            if let Some(taken) = part.taken.get(&block.block.serial) {
                block.hidden = block.hidden.with(taken);
            }
        }
        let Some(stale) = directory.stale_seconds(&blocks) else { return Ok(None) };
        blocks.retain(|it| it.block.times.overlaps(seconds));
        let longest_nanos = blocks.iter().map(|it| it.block.longest_trace_nanos).max().unwrap_or(0);
        stop::check()?;
        let demand = demand(longest_nanos);
        let cover = demand.cover(&directory, &stale)?;
        let uncovered = demand.seconds.without(&cover.seconds);
        let members = blocks.iter().filter_map(|it| directory.members.get(&it.block.serial));
        let spared = members.flat_map(|it| &it.groups).filter(|(_, own)| !own.meets(&uncovered));
        let (mut spared_spans, mut outside_spans) = (0_u64, 0_u64);
        for (rows, starts) in spared {
            spared_spans += rows.end - rows.start;
            if !starts.meets(&cover.seconds) {
                outside_spans += rows.end - rows.start;
            }
        }
        let own = Self {
            segment,
            directory,
            cover: Arc::new(cover),
            uncovered,
            outside_spans,
            spared_spans,
        };
        Ok((1..=spared_spans + CHEAP_ROWS).contains(&own.rows()).then_some(own))
    }

    fn rows(&self) -> u64 {
        self.cover.chunks.iter().map(|chunk| chunk.rows).sum()
    }
}

/// Leaves `block` only the row groups with spans that start in `seconds`. Returns false if there are
/// none.
pub(super) fn keep_groups_in(
    block: &mut ChosenBlock,
    member: &CountedBlock,
    seconds: &Ranges,
) -> bool {
    let mut groups = member.groups_in(seconds);
    groups.retain(|&group| block.has_group(group as usize));
    !block.groups.insert(groups).is_empty()
}
