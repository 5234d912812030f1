//! Takes names and values from the sections of index segments, and chooses the indexed blocks that must
//! still be read.
//!
//! A block is read only while it may have a name or value that the answer lacks. Blocks come in
//! small scan batches, newest first, so the first batch is often enough.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, TryStreamExt, future::try_join_all, stream};
use prometheus::{IntCounter, Registry};
use skein_base::{
    error::{ErrorKind, Result},
    metrics::Register,
    tenant::TenantId,
};
use skein_catalog::{
    manifest::{IndexSegment, Manifest},
    meta::BlockMeta,
    ranges::Ranges,
    segment::IndexedBlock,
};
use skein_query::ScanStats;
use skein_source::indexed::is_in_shard;
use skein_summary::{
    names::{Entry, Listing, Question},
    tables::TableReader,
};
use skein_traceql::FieldExpr;

use super::{
    names::{Asked, totals},
    sources::Core,
};
use crate::{
    plan::required::required_by,
    service::found::{Found, Origin},
};

/// The blocks of the first scan batch. Each further one has twice as many, up to
/// [`SCAN_BATCH_BLOCKS_MAX`].
const FIRST_SCAN_BATCH_BLOCKS: usize = 4;
const SCAN_BATCH_BLOCKS_MAX: usize = 16;
/// How many sections `names` are fetched at the same time.
const SECTIONS_AT_ONCE: usize = 64;
/// The number of index segments whose blocks are listed together.
const SEGMENTS_AT_ONCE: usize = 16;

/// The counters of questions for names and values.
#[derive(Debug)]
pub(super) struct NamesMetrics {
    pub(super) hits: IntCounter,
    failures: IntCounter,
}

impl NamesMetrics {
    pub(super) fn new() -> Self {
        let counter = |name: &str, help: &str| {
            IntCounter::new(name, help).expect("the name is that of a metric")
        };
        Self {
            hits: counter(
                "skein_attribute_index_hits_total",
                "Indexed blocks that tag name and tag value requests did not have to open",
            ),
            failures: counter(
                "skein_attribute_index_failures_total",
                "Fallbacks to a block scan because the tag index of an index segment was corrupt",
            ),
        }
    }

    /// Registers the counters. Errors: `Internal` if they are registered already.
    pub(super) fn register(&self, registry: &Registry) -> Result<()> {
        registry.add(self.hits.clone())?;
        registry.add(self.failures.clone()).map(drop)
    }
}

/// An index segment whose blocks may add to the answer.
struct OpenSegment<'a> {
    segment: &'a IndexSegment,
    listing: Listing,
    /// True if its section is not read yet, so that `listing` rules out no block.
    is_deferred: bool,
    /// Its blocks that were neither read nor ruled out. Empty until they are listed.
    blocks: Vec<Arc<IndexedBlock>>,
}

/// The indexed blocks of one request.
pub(super) struct IndexedNames<'a> {
    core: &'a Core,
    tenant: &'a TenantId,
    question: Question<'a>,
    filter: Option<&'a FieldExpr>,
    manifest: Option<&'a Manifest>,
    /// A block with a match has one hash of each list.
    required: Vec<Vec<u64>>,
    /// The index segments in the window, oldest first.
    segments: Vec<&'a IndexSegment>,
    /// The index segments whose blocks are not listed yet, oldest first.
    waiting: Vec<OpenSegment<'a>>,
    listed: Vec<OpenSegment<'a>>,
    scan_batch_blocks: usize,
    shard: (u32, u32),
}

impl<'a> IndexedNames<'a> {
    pub(super) fn new(
        core: &'a Core,
        tenant: &'a TenantId,
        manifest: Option<&'a Manifest>,
        asked: &'a Asked,
    ) -> Self {
        let question = asked.question();
        let segments =
            manifest.iter().flat_map(|manifest| &manifest.segments).map(|segment| &**segment);
        let segments = segments.filter(|it| it.totals.blocks > 0 && may_count(&it.times, question));
        let required = required_by(None, asked.filter.as_ref()).values;
        Self {
            core,
            tenant,
            question,
            filter: asked.filter.as_ref(),
            manifest,
            required,
            segments: segments.collect(),
            waiting: Vec::new(),
            listed: Vec::new(),
            scan_batch_blocks: FIRST_SCAN_BATCH_BLOCKS,
            shard: (0, 1),
        }
    }

    /// Reads and counts only the blocks of one shard, see [`is_in_shard`].
    pub(super) fn of_shard(self, shard: (u32, u32)) -> Self {
        Self { shard, ..self }
    }

    /// Returns the number and the size of the indexed blocks in the window. Cost: one request for
    /// each index segment at an end of the window. Errors: those of the index segments.
    pub(super) async fn totals(&self) -> Result<ScanStats> {
        let counting: Vec<_> = self.segments.iter().map(|it| self.totals_of(it).boxed()).collect();
        let counts = stream::iter(counting).buffer_unordered(SEGMENTS_AT_ONCE);
        counts.try_fold(ScanStats::default(), |all, own| async move { Ok(all.plus(&own)) }).await
    }

    async fn totals_of(&self, segment: &IndexSegment) -> Result<ScanStats> {
        let seconds = segment.times.hull().unwrap_or_default();
        let window = self.question.window.map(Ranges::seconds_of);
        if window.is_none_or(|window| window.start <= seconds.start && seconds.end <= window.end) {
            // The parts of all shards add up to the whole, and no list of blocks is needed.
            let (number, count) = (u64::from(self.shard.0), u64::from(self.shard.1.max(1)));
            let part = |whole: u64| (whole + count - 1 - number) / count;
            let (blocks, block_bytes) = (part(segment.totals.blocks), part(segment.totals.bytes));
            return Ok(ScanStats { blocks, block_bytes, ..ScanStats::default() });
        }
        let all = self.core.segments.blocks(self.tenant, segment).await?;
        let own = all.blocks.iter().filter(|block| self.is_in_window(segment, block));
        Ok(totals(own.map(|block| &block.meta)))
    }

    fn is_in_window(&self, segment: &IndexSegment, block: &IndexedBlock) -> bool {
        !segment.dropped.contains(block.serial)
            && is_in_shard(block.serial, self.shard)
            && self.question.reaches(block.meta.min_start_unix_nano, block.meta.max_end_unix_nano)
    }

    /// Adds the answers of the sections to `found`, and returns the [totals](Self::totals). Cost: one
    /// or two requests per index segment. Errors: those of the index segments, `Exhausted`.
    pub(super) async fn start(&mut self, found: &mut Found) -> Result<ScanStats> {
        let reading: Vec<_> =
            self.segments.iter().map(|it| self.open_or_defer(it).boxed()).collect();
        let adding = async {
            let (mut opened, mut waiting) =
                (stream::iter(reading).buffered(SECTIONS_AT_ONCE), Vec::new());
            while let Some(mut open) = opened.try_next().await? {
                found.set_origin(origin_of(open.segment));
                std::mem::take(&mut open.listing.certain).into_iter().for_each(|it| found.add(it));
                found.reserve()?;
                waiting.push(open);
            }
            Ok(waiting)
        };
        let (waiting, totals) = futures::try_join!(adding, self.totals())?;
        self.waiting = waiting;
        Ok(totals)
    }

    /// With a filter, a section has no certain names. It only shows when all names are found, which is
    /// rarely the case before the newest segment is read. And that one's span table often leaves few blocks.
    async fn open_or_defer(&self, segment: &'a IndexSegment) -> Result<OpenSegment<'a>> {
        let Question { field, scope, is_filtered, .. } = self.question;
        let is_deferred = is_filtered
            && field.is_none()
            && scope.is_none()
            && segment.span_directory().is_some()
            && self.segments.last().is_some_and(|newest| newest.id == segment.id);
        let listing =
            if is_deferred { Listing::unknown(segment) } else { self.listing_of(segment).await? };
        Ok(OpenSegment { segment, listing, is_deferred, blocks: Vec::new() })
    }

    async fn listing_of(&self, segment: &IndexSegment) -> Result<Listing> {
        match Listing::read(&self.core.segments, self.tenant, segment, self.question).await {
            Err(error) if error.kind() == ErrorKind::Data => {
                self.core.names_metrics.failures.inc();
                tracing::warn!(tenant = %self.tenant, %error, "the tag index of an index segment is corrupt; scanning its blocks instead");
                Ok(Listing::unknown(segment))
            }
            listing => listing,
        }
    }

    /// Returns the next blocks to read, or None if no block can add to `found`. Adds the values that
    /// rollup tables have. Errors: those of the index segments, `Exhausted`.
    pub(super) async fn next_scan_batch(
        &mut self,
        found: &mut Found,
    ) -> Result<Option<Vec<Arc<BlockMeta>>>> {
        let lacking = |open: &mut OpenSegment<'_>, found: &Found| {
            open.listing.serials_to_read(|entry| found.contains(entry))
        };
        // Each round returns, or takes index segments out of `waiting`.
        while !found.has_enough() {
            self.listed.retain_mut(|open| {
                let serials = lacking(open, found);
                open.blocks.retain(|block| serials.contains(block.serial));
                !open.blocks.is_empty()
            });
            if !self.listed.is_empty() {
                return Ok(Some(self.take_newest()));
            }
            self.waiting.retain_mut(|open| !lacking(open, found).is_empty());
            if self.waiting.is_empty() {
                break;
            }
            let mut next =
                self.waiting.split_off(self.waiting.len().saturating_sub(SEGMENTS_AT_ONCE));
            let listing: Vec<_> =
                next.iter().map(|it| self.values_and_blocks_of(it.segment).boxed()).collect();
            let lists = try_join_all(listing).await?;
            for (open, (values, blocks)) in next.iter_mut().zip(lists) {
                found.set_origin(origin_of(open.segment));
                values.into_iter().for_each(|value| found.add(value));
                if open.is_deferred && blocks.len() > FIRST_SCAN_BATCH_BLOCKS {
                    open.listing = self.listing_of(open.segment).await?;
                    open.is_deferred = false;
                }
                open.blocks = blocks;
            }
            found.reserve()?;
            self.listed = next;
        }
        Ok(None)
    }

    /// Returns the names or values that the rollup tables of `segment` have, and the blocks that may have
    /// others.
    async fn values_and_blocks_of(
        &self,
        segment: &IndexSegment,
    ) -> Result<(BTreeSet<Entry>, Vec<Arc<IndexedBlock>>)> {
        let mut blocks = self.blocks_of(segment).await?;
        let (Some(filter), Some(manifest), false) = (self.filter, self.manifest, blocks.is_empty())
        else {
            return Ok((BTreeSet::new(), blocks));
        };
        let tables = TableReader { segments: &self.core.segments, tenant: self.tenant, segment };
        let (Question { field, window, .. }, mut values) = (self.question, BTreeSet::new());
        if let Some(field) = field {
            let done;
            (values, done) = tables.tag_values(&manifest.segments, field, filter, window).await?;
            blocks.retain(|block| !done.contains(block.serial));
        }
        let (further, done) = tables.span_tags(&blocks, field, filter, window).await?;
        blocks.retain(|block| !done.contains(block.serial));
        values.extend(further);
        Ok((values, blocks))
    }

    /// Takes the newest of the listed blocks.
    fn take_newest(&mut self) -> Vec<Arc<BlockMeta>> {
        let mut scan_batch: Vec<_> =
            self.listed.iter().flat_map(|open| &open.blocks).cloned().collect();
        scan_batch.sort_by_key(|block| Reverse(block.meta.max_end_unix_nano));
        scan_batch.truncate(self.scan_batch_blocks);
        self.scan_batch_blocks = SCAN_BATCH_BLOCKS_MAX.min(2 * self.scan_batch_blocks);
        let taken = Ranges::of(scan_batch.iter().map(|block| block.serial));
        for open in &mut self.listed {
            open.blocks.retain(|block| !taken.contains(block.serial));
        }
        scan_batch.iter().map(|block| block.meta.clone()).collect()
    }

    /// Returns the blocks of `segment` that are in the window and may have a match of the filter.
    async fn blocks_of(&self, segment: &IndexSegment) -> Result<Vec<Arc<IndexedBlock>>> {
        let segments = &self.core.segments;
        // For each list of required hashes, the row groups that have one of them.
        let mut groups: Vec<Vec<u32>> = Vec::new();
        if let Some(values) = &segment.values {
            let mut hashes = self.required.concat();
            hashes.sort_unstable();
            hashes.dedup();
            let postings = segments.find(self.tenant, segment, values, &hashes).await?;
            for any in &self.required {
                let own = postings.iter().filter(|posting| any.contains(&posting.hash));
                groups.push(own.map(|posting| posting.group).collect());
            }
        }
        if groups.iter().any(Vec::is_empty) {
            return Ok(Vec::new());
        }
        let all = segments.blocks(self.tenant, segment).await?;
        let serials_of = |groups: &Vec<u32>| -> HashSet<u64> {
            groups.iter().filter_map(|&group| Some(all.by_group(group)?.0.serial)).collect()
        };
        let matching: Vec<_> = groups.iter().map(serials_of).collect();
        let blocks = all.blocks.iter().filter(|block| {
            self.is_in_window(segment, block)
                && may_count(&block.times, self.question)
                && matching.iter().all(|serials| serials.contains(&block.serial))
        });
        Ok(blocks.cloned().collect())
    }
}

/// Dates the entries of an index segment by its end: if it cannot list all, it lists the newest. The last
/// arrival comes first, because the clock of a single span may be far ahead.
fn origin_of(segment: &IndexSegment) -> Origin {
    let seconds = segment.times.hull().unwrap_or_default();
    let arrival = segment.last_arrival_unix_nano / 1_000_000_000;
    let unix_second =
        if seconds.contains(&arrival) { arrival } else { seconds.end.saturating_sub(1) };
    Origin { unix_second, is_read: false }
}

/// Returns false if blocks whose spans lie in the seconds `times` cannot add to the answer.
fn may_count(times: &Ranges, question: Question<'_>) -> bool {
    let Some(window) = question.window.map(Ranges::seconds_of) else { return true };
    if question.takes_whole_blocks() {
        // The window may lie in a gap between the traces of a block.
        return times.hull().is_some_and(|all| all.start < window.end && window.start < all.end);
    }
    times.overlaps(&window)
}

#[cfg(test)]
mod tests;
