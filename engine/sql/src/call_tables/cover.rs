//! Reads the call tables of a shard, and decides for each row group whether they replace its scan.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, TryStreamExt, future::try_join_all, stream};
use hashbrown::HashMap;
use skein_base::{error::Result, stop, time::Window};
use skein_catalog::{manifest::IndexSegment, ranges::Ranges, segment::VisibleBlock};
use skein_source::{
    indexed::{ChosenBlock, IndexedPart, Required, seconds_of},
    set::SourceSet,
    stats::ScanMetrics,
};
use skein_summary::calls::{
    CallDirectory, Connection, Edge, GroupCalls, StoredLink, decode_chunk, decode_totals,
};

use super::own_links;
use crate::{
    call_rows::CallRow,
    linked_calls::{LinkHints, reach_of},
    scan::SqlScan,
};

const CHUNKS_AT_ONCE: usize = 8;
/// The most edges, the most links to look up, and the most known targets. Beyond these, row groups are
/// scanned, which streams.
const ENTRIES_MAX: usize = 1 << 17;
/// The most patch blocks in which linked spans are looked for before the postings are read.
const PATCHES_MAX: usize = 16;

/// The request of a scan, and the blocks that it sees. All shards have the same.
struct Scope {
    window: Option<Window>,
    connections: u8,
    /// The blocks of all shards in the window, by ascending serial.
    blocks: Vec<VisibleBlock>,
    /// The blocks in which links can end, by ascending serial.
    linked: Vec<VisibleBlock>,
}

impl Scope {
    fn has_links(&self) -> bool {
        self.connections & Connection::Link.bit() != 0
    }

    /// Removes the links that the scan does not follow, and the targets that it does not see.
    fn prune_links(&self, group: &mut GroupCalls) {
        if !self.has_links() {
            group.links.clear();
        }
        for link in &mut group.links {
            link.target = link.target.take().filter(|target| target.is_in(&self.linked));
        }
    }
}

/// The calls of the row groups that need no scan.
#[derive(Debug, Default)]
pub(super) struct CallCover {
    /// The covered row groups, by serial.
    groups: BTreeMap<u64, Vec<u32>>,
    counts: HashMap<Edge, u64>,
    /// The links of covered row groups that need a look-up.
    pub(super) open_links: Vec<StoredLink>,
    pub(super) hints: Arc<LinkHints>,
}

impl CallCover {
    /// Cost: up to two requests per index segment, and one per chunk without a usable total. Errors:
    /// those of index segments.
    pub(super) async fn read(
        scan: &SqlScan,
        connections: u8,
        metrics: &ScanMetrics,
    ) -> Result<Self> {
        let (reader, tenant) = (scan.sources.segments()?, scan.sources.tenant());
        let Some(part) = scan.sources.indexed() else { return Ok(Self::default()) };
        let blocks = blocks_of(&scan.sources, scan.window).await?;
        let linked = match own_links(scan) {
            Some(linked) => blocks_of(&linked.sources, scan.window.map(reach_of)).await?,
            None => Vec::new(),
        };
        let in_window = Ranges::of(blocks.iter().map(|it| it.block.serial));
        let own =
            Ranges::of(blocks.iter().map(|it| it.block.serial).filter(|&it| part.has_block(it)));
        let scope = Scope { window: scan.window, connections, blocks, linked };
        let segments = segments_of(&scan.sources, scan.window);
        let (mut with_table, mut directories) = (Vec::new(), Vec::new());
        for segment in &segments {
            if let Some(table) = segment.call_table() {
                with_table.push((segment, table.totals));
                directories.push(
                    reader.section::<CallDirectory>(tenant, segment, table.directory).boxed(),
                );
            }
        }
        let directories = try_join_all(directories).await?;

        let (mut positions, mut fetches) = (Vec::new(), Vec::new());
        for (at, &(segment, totals)) in with_table.iter().enumerate() {
            if let Some(totals) = totals
                && directories[at].0.iter().any(|chunk| chunk.0.without(&in_window).is_empty())
            {
                positions.push(at);
                fetches.push(reader.bytes(tenant, segment, totals.section).boxed());
            }
        }
        let (mut cover, mut summed) = (Self::default(), BTreeSet::<(usize, usize)>::new());
        let mut sections = stream::iter(fetches).buffered(CHUNKS_AT_ONCE);
        for at in positions {
            let Some(bytes) = sections.try_next().await? else { break };
            stop::check()?;
            metrics.read(bytes.len() as u64);
            summed.extend(cover.add_totals(&bytes, &scope)?.into_iter().map(|chunk| (at, chunk)));
        }
        // Only shard 0 reports totals. All shards add them, so that all apply the same size limit.
        if part.shard.0 > 0 {
            cover.counts.clear();
            cover.open_links.clear();
        }

        let (mut hints, mut fetches) = (LinkHints::default(), Vec::new());
        for (at, &(segment, _)) in with_table.iter().enumerate() {
            for (chunk, (serials, section)) in directories[at].0.iter().enumerate() {
                if serials.meets(&own) && !summed.contains(&(at, chunk)) {
                    fetches.push(reader.bytes(tenant, segment, *section).boxed());
                }
            }
        }
        let mut chunks = stream::iter(fetches).buffered(CHUNKS_AT_ONCE);
        while let Some(bytes) = chunks.try_next().await? {
            stop::check()?;
            metrics.read(bytes.len() as u64);
            for mut group in decode_chunk(&bytes)?.into_iter().filter(|it| own.contains(it.serial))
            {
                scope.prune_links(&mut group);
                if cover.can_add(&group, &scope) && group.is_current(&scope.blocks) {
                    cover.groups.entry(group.serial).or_default().push(group.group);
                    cover.add(group, &scope);
                } else if hints.targets.len() < ENTRIES_MAX {
                    let known = |link: StoredLink| Some((link.key, link.target?));
                    hints.targets.extend(group.links.into_iter().filter_map(known));
                }
            }
        }
        let patches =
            scope.linked.into_iter().rev().filter(|it| it.block.is_patch).take(PATCHES_MAX);
        hints.blocks.extend(patches.map(|visible| ChosenBlock { visible, groups: None }));
        Ok(Self { hints: Arc::new(hints), ..cover })
    }

    /// Adds the usable totals of a call table, and returns the positions of their chunks.
    fn add_totals(&mut self, section: &[u8], scope: &Scope) -> Result<Vec<usize>> {
        let mut chunks = Vec::new();
        for mut total in decode_totals(section)? {
            scope.prune_links(&mut total.sum);
            if self.can_add(&total.sum, scope)
                && total.is_current(&scope.blocks)
                && (!scope.has_links() || total.is_current(&scope.linked))
            {
                chunks.push(total.chunk);
                for (serial, group) in total.groups {
                    self.groups.entry(serial).or_default().push(group);
                }
                self.add(total.sum, scope);
            }
        }
        Ok(chunks)
    }

    fn can_add(&self, group: &GroupCalls, scope: &Scope) -> bool {
        let open = group.links.iter().filter(|link| link.target.is_none()).count();
        group.missing & scope.connections == 0
            && group.times.all_overlap(scope.window)
            && self.counts.len() < ENTRIES_MAX
            && self.open_links.len() + open <= ENTRIES_MAX
    }

    fn add(&mut self, group: GroupCalls, scope: &Scope) {
        for (edge, count) in group.edges {
            if scope.connections & edge.connection.bit() != 0 {
                *self.counts.entry(edge).or_default() += count;
            }
        }
        let reach = scope.window.map(reach_of);
        for link in group.links {
            let Some(times) = link.target.as_ref().map(|target| target.times) else {
                self.open_links.push(link);
                continue;
            };
            if let Some(edge) = link.edge().filter(|_| times.all_overlap(reach)) {
                *self.counts.entry(edge).or_default() += 1;
            }
        }
    }

    /// Returns a row for each edge, without the calls of `open_links`.
    pub(super) fn rows(&self) -> Vec<CallRow<'_>> {
        let rows = self.counts.iter().map(|(edge, &count)| CallRow {
            client: &edge.client,
            server: &edge.server,
            connection: edge.connection,
            failed: edge.failed,
            duration_nanos: None,
            wait_nanos: None,
            weight: count as f64,
        });
        rows.collect()
    }

    /// Leaves `block` only the row groups that must be scanned. Returns false if there are none.
    pub(super) fn keep_uncovered(&self, block: &mut ChosenBlock) -> bool {
        let Some(covered) = self.groups.get(&block.visible.block.serial) else { return true };
        let mut groups: Vec<u32> = (0..block.meta().row_groups).collect();
        groups.retain(|group| block.has_group(*group as usize) && !covered.contains(group));
        !block.groups.insert(groups).is_empty()
    }
}

/// Returns the index segments in `window`. An open deletion hides rows that no deletion vector has
/// yet, so its segments count as cut and are left out.
fn segments_of(sources: &SourceSet, window: Option<Window>) -> Vec<Arc<IndexSegment>> {
    let (all, seconds) =
        (sources.indexed().into_iter().flat_map(|it| &it.segments), seconds_of(window));
    all.filter(|it| !it.is_cut && it.totals.blocks > 0 && it.times.overlaps(&seconds))
        .cloned()
        .collect()
}

/// Returns the blocks that all shards read of [these segments](segments_of), by ascending serial.
async fn blocks_of(sources: &SourceSet, window: Option<Window>) -> Result<Vec<VisibleBlock>> {
    let segments = segments_of(sources, window);
    let Some(part) = sources.indexed() else { return Ok(Vec::new()) };
    let whole = IndexedPart { shard: (0, 1), ..IndexedPart::clone(part) };
    let (reader, required) = (sources.segments()?, Required::default());
    let chosen =
        whole.blocks(reader, sources.tenant(), &segments, seconds_of(window), &required).await?;
    let mut blocks: Vec<VisibleBlock> = chosen.into_iter().map(|it| it.visible).collect();
    blocks.sort_by_key(|it| it.block.serial);
    Ok(blocks)
}
