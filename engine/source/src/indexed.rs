//! The indexed blocks of a query. They share no trace, so a scan opens them only when it needs them,
//! and reads each one alone.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    sync::Arc,
};

use futures::{
    FutureExt,
    future::{try_join, try_join_all},
};
use serde::{Deserialize, Serialize};
use skein_base::{error::Result, tenant::TenantId, time::Window};
use skein_blocks::native::index::RowGroup;
use skein_catalog::{
    BlockMeta,
    manifest::{DiscardedBy, IndexSegment, Manifest},
    ranges::Ranges,
    segment::{IndexSegments, IndexedBlock, IndexedColumn, Posting, VisibleBlock, trace_hash},
};

use crate::probes::{Alternatives, excluded_groups, hashes_of};

/// All seconds that a span can have.
pub const ALL_SECONDS: Range<u64> = 0..u64::MAX;

/// Returns the seconds of a window. None means all.
pub fn seconds_of(window: Option<Window>) -> Range<u64> {
    // A window without an end has the largest number of 32 bits, and a wrong clock can exceed it.
    match window.map(Ranges::seconds_of) {
        // SQL intersects windows. A trace that overlaps two windows with a gap covers that gap.
        Some(seconds) if seconds.is_empty() => seconds.end - 1..seconds.end,
        Some(seconds) if seconds.end > u32::MAX.into() => seconds.start..u64::MAX,
        seconds => seconds.unwrap_or(ALL_SECONDS),
    }
}

/// Returns the seconds in which downsampling may have dropped spans of blocks with these `times`,
/// the last of which arrived at `arrival_unix_nano`. A span with a wrong end stretches the times of
/// its block, but no span started in that stretch.
pub fn downsampled_seconds(times: &Ranges, arrival_unix_nano: u64) -> Ranges {
    const CLOCK_SKEW_SECONDS_MAX: u64 = 24 * 3_600;
    let arrived = Ranges::seconds(0, arrival_unix_nano).end;
    let clipped = |range: &Range<u64>| {
        let likely_end = arrived.max(range.start.saturating_add(1));
        let is_stretched = range.end.saturating_sub(likely_end) > CLOCK_SKEW_SECONDS_MAX;
        range.start..if is_stretched { likely_end } else { range.end }
    };
    times.ranges().iter().map(clipped).collect()
}

/// The part of a manifest that one process reads for a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedPart {
    /// The Unix seconds that the query asks about.
    pub times: Ranges,
    /// The index segments that touch `times`.
    pub segments: Vec<Arc<IndexSegment>>,
    /// Further index segments: those that hide rows of `segments`, and those with blocks of `taken`.
    pub others: Vec<Arc<IndexSegment>>,
    /// The number of this shard, and the number of shards, see [`has_block`](Self::has_block).
    pub shard: (u32, u32),
    /// The rows of the split traces that the query merges, and the duplicates of oversized ones. By
    /// serial. No index segment hides them.
    pub taken: BTreeMap<u64, Ranges>,
    /// The [`Manifest::unaccounted_seconds`], for each of [`DiscardedBy::ALL`].
    pub unaccounted: [Ranges; 2],
    /// The [`Manifest::intact_origins`].
    pub intact_origins: Ranges,
    /// The [`Manifest::expired_until_unix_nano`].
    pub expired_until_unix_nano: u64,
}

/// An indexed block that a scan reads.
#[derive(Debug, Clone)]
pub struct ChosenBlock {
    /// The block. Its hidden rows include those of [`IndexedPart::taken`].
    pub visible: VisibleBlock,
    /// The only row groups to read, ascending. None means all.
    pub groups: Option<Vec<u32>>,
}

/// Conditions that every trace of an answer fulfils. A trace lies in one row group, so the row groups
/// of all conditions can be intersected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Required {
    /// The trace has, for each list, an attribute with one of these hashes of key and value.
    pub values: Vec<Vec<u64>>,
    /// The trace fulfils each of these conditions on substrings and links.
    pub probes: Vec<Alternatives>,
    /// The trace has one of these ids.
    pub traces: Option<Vec<u128>>,
}

impl ChosenBlock {
    /// Returns the meta.
    pub fn meta(&self) -> &Arc<BlockMeta> {
        &self.visible.block.meta
    }

    /// Returns true if row group `group` is to be read.
    pub fn has_group(&self, group: usize) -> bool {
        self.groups.as_ref().is_none_or(|groups| groups.binary_search(&(group as u32)).is_ok())
    }

    /// Returns the rows to skip, cut where a row group ends.
    pub fn skipped_rows(&self, groups: &[RowGroup]) -> Vec<Range<usize>> {
        let mut rows = Vec::new();
        for range in self.visible.hidden.ranges() {
            for group in groups {
                let first = u64::from(group.first_row);
                let own = range.start.max(first)..range.end.min(first + u64::from(group.rows));
                if !own.is_empty() {
                    rows.push(own.start as usize..own.end as usize);
                }
            }
        }
        rows
    }
}

impl IndexedPart {
    /// Chooses the index segments of `manifest` for `times`. Returns None if a query needs none of
    /// them.
    pub fn of(manifest: &Manifest, times: Ranges, taken: BTreeMap<u64, Ranges>) -> Option<Self> {
        let (segments, mut others): (Vec<_>, Vec<_>) =
            manifest.segments.iter().cloned().partition(|segment| segment.times.meets(&times));
        others.retain(|other| {
            segments.iter().any(|segment| other.hides.meets(&segment.serials))
                || taken.keys().any(|&serial| other.serials.contains(serial))
        });
        let is_needed = !segments.is_empty() || !taken.is_empty();
        is_needed.then(|| Self {
            times,
            segments,
            others,
            shard: (0, 1),
            taken,
            unaccounted: DiscardedBy::ALL.map(|by| manifest.unaccounted_seconds(by)),
            intact_origins: manifest.intact_origins(),
            expired_until_unix_nano: manifest.expired_until_unix_nano,
        })
    }

    /// Returns the shard of worker `number` among `workers`. None if there are too few blocks for it
    /// to get any, since each shard reads the index segments.
    pub fn shard_of(&self, number: usize, workers: usize) -> Option<Self> {
        let blocks: u64 = self.segments.iter().map(|segment| segment.totals.blocks).sum();
        let count = workers.min(blocks.max(1) as usize);
        (number < count).then(|| Self { shard: (number as u32, count as u32), ..self.clone() })
    }

    /// Returns true if the block with this serial belongs to this shard.
    pub fn has_block(&self, serial: u64) -> bool {
        is_in_shard(serial, self.shard)
    }

    /// Returns `segments` and `others`.
    pub fn all_segments(&self) -> Vec<Arc<IndexSegment>> {
        [&self.segments[..], &self.others].concat()
    }

    /// Returns true if traces of `times` were dropped for which no weight stands.
    pub fn has_gaps(&self) -> bool {
        self.segments.iter().any(|it| {
            it.has_gaps
                && downsampled_seconds(&it.times, it.last_arrival_unix_nano).meets(&self.times)
        })
    }

    /// Estimates the number of row groups in this shard, without a request.
    pub fn row_groups(&self) -> u64 {
        let all: u64 = self.segments.iter().map(|segment| segment.totals.row_groups).sum();
        all.div_ceil(self.shard.1.max(1).into())
    }

    /// Returns the blocks of `chosen` that belong to this shard, touch `seconds`, and may have a
    /// trace as `required`. Cost: two rounds of requests for `required`, then one for the index
    /// segments that are left. Errors: those of [`IndexSegments`].
    pub async fn blocks(
        &self,
        reader: &IndexSegments,
        tenant: &TenantId,
        chosen: &[Arc<IndexSegment>],
        seconds: Range<u64>,
        required: &Required,
    ) -> Result<Vec<ChosenBlock>> {
        let asking: Vec<_> = chosen
            .iter()
            .map(|segment| groups_with(reader, tenant, segment, required).boxed())
            .collect();
        let (mut left, mut groups_by_segment) = (Vec::new(), Vec::new());
        for (segment, groups) in chosen.iter().zip(try_join_all(asking).await?) {
            if groups.as_ref().is_none_or(|groups| !groups.is_empty()) {
                left.push(segment.clone());
                groups_by_segment.push(groups);
            }
        }
        let groups_of = |block: &IndexedBlock| -> Option<Vec<u32>> {
            let at = left.iter().position(|segment| segment.serials.contains(block.serial))?;
            let (all, first) = (groups_by_segment[at].as_ref()?, block.first_group);
            let own = all[all.partition_point(|&group| group < first)..].iter();
            Some(
                own.map(|group| group - first)
                    .take_while(|&it| it < block.meta.row_groups)
                    .collect(),
            )
        };
        let keep = |block: &IndexedBlock| {
            self.has_block(block.serial)
                && block.times.overlaps(&seconds)
                && block.times.meets(&self.times)
                && groups_of(block).is_none_or(|groups| !groups.is_empty())
        };
        let chosen = |mut visible: VisibleBlock| {
            if let Some(taken) = self.taken.get(&visible.block.serial) {
                visible.hidden = visible.hidden.with(taken);
            }
            ChosenBlock { groups: groups_of(&visible.block), visible }
        };
        let visible = reader.visible(tenant, &self.all_segments(), &left, &keep).await?;
        Ok(visible.into_iter().map(chosen).collect())
    }

    /// Returns the blocks of [`taken`](Self::taken), of all shards. Errors: those of [`IndexSegments`].
    pub async fn holders(
        &self,
        reader: &IndexSegments,
        tenant: &TenantId,
    ) -> Result<Vec<Arc<IndexedBlock>>> {
        let serials: Vec<u64> = self.taken.keys().copied().collect();
        blocks_by_serial(reader, tenant, &self.all_segments(), &serials).await
    }

    /// Returns the metas of the blocks that touch `times`. Errors: those of [`IndexSegments`].
    pub async fn metas(
        &self,
        reader: &IndexSegments,
        tenant: &TenantId,
    ) -> Result<Vec<Arc<BlockMeta>>> {
        let is_within = |block: &IndexedBlock| block.times.meets(&self.times);
        let blocks = reader.visible(tenant, &[], &self.segments, &is_within).await?;
        Ok(blocks.iter().map(|visible| visible.block.meta.clone()).collect())
    }

    /// Returns the attributes of the blocks that touch `times`. Errors: those of [`IndexSegments`].
    pub async fn columns(
        &self,
        reader: &IndexSegments,
        tenant: &TenantId,
    ) -> Result<Vec<IndexedColumn>> {
        let reading: Vec<_> =
            self.segments.iter().map(|it| reader.blocks(tenant, it).boxed()).collect();
        let mut columns = HashMap::new();
        for (segment, list) in self.segments.iter().zip(try_join_all(reading).await?) {
            let within = list.blocks.iter().filter(|block| block.times.meets(&self.times));
            let serials =
                within.map(|block| block.serial).filter(|&it| !segment.dropped.contains(it));
            let serials = Ranges::of(serials);
            for column in list.columns.iter().filter(|column| column.serials.meets(&serials)) {
                let key = (column.scope, column.key.clone(), column.kind);
                columns.entry(key).or_insert_with(|| column.clone());
            }
        }
        Ok(columns.into_values().collect())
    }
}

/// Returns true if the block with this serial belongs to a shard, which is given by its number and
/// the number of shards. Each run of as many serials as there are shards gives one block to each. So
/// the shards are even, and a block stays with its worker when index segments are merged.
pub fn is_in_shard(serial: u64, shard: (u32, u32)) -> bool {
    let (number, count) = (u64::from(shard.0), u64::from(shard.1.max(1)));
    // Each run begins with another shard. Otherwise, if every second block is a small patch, half of
    // the workers would get only patches.
    (serial + trace_hash((serial / count).into())) % count == number
}

/// Returns the blocks of `segments` with these serials. Errors: those of [`IndexSegments`].
pub async fn blocks_by_serial(
    reader: &IndexSegments,
    tenant: &TenantId,
    segments: &[Arc<IndexSegment>],
    serials: &[u64],
) -> Result<Vec<Arc<IndexedBlock>>> {
    let wanted = Ranges::of(serials.iter().copied());
    let holding = segments.iter().filter(|segment| segment.serials.meets(&wanted));
    let reading: Vec<_> = holding.map(|segment| reader.blocks(tenant, segment).boxed()).collect();
    let lists = try_join_all(reading).await?;
    let find = |&serial: &u64| lists.iter().find_map(|list| list.by_serial(serial)).cloned();
    Ok(serials.iter().filter_map(find).collect())
}

/// Returns the row groups of `segment` that may have a trace as `required`, ascending. None means all.
async fn groups_with(
    reader: &IndexSegments,
    tenant: &TenantId,
    segment: &IndexSegment,
    required: &Required,
) -> Result<Option<Vec<u32>>> {
    let sorted = |mut hashes: Vec<u64>| {
        hashes.sort_unstable();
        hashes.dedup();
        hashes
    };
    let values = sorted(required.values.concat());
    let traces = sorted(required.traces.iter().flatten().map(|&id| trace_hash(id)).collect());
    let parts = segment.traces.iter().map(|part| (&part.postings, &traces));
    let sections = parts.chain(segment.values.iter().map(|postings| (postings, &values)));
    let asking: Vec<_> = sections
        .map(|(postings, hashes)| reader.find(tenant, segment, postings, hashes).boxed())
        .collect();
    let probed = hashes_of(&required.probes);
    let probing: Vec<_> =
        segment.values.iter().map(|it| reader.find(tenant, segment, it, &probed).boxed()).collect();
    let (mut found, mut of_probes) = try_join(try_join_all(asking), try_join_all(probing)).await?;
    let excluded = excluded_groups(&required.probes, &of_probes.pop().unwrap_or_default());
    let mut lists: Vec<Vec<u32>> = Vec::new();
    if let Some(of_values) = segment.values.and_then(|_| found.pop()) {
        for hashes in &required.values {
            lists.push(groups_of(of_values.iter().filter(|it| hashes.contains(&it.hash))));
        }
    }
    if required.traces.is_some() {
        lists.push(groups_of(found.iter().flatten()));
    }
    if lists.is_empty() && !excluded.is_empty() {
        let list = reader.blocks(tenant, segment).await?;
        let groups = list.blocks.last().map_or(0, |last| last.first_group + last.meta.row_groups);
        lists.push((0..groups).collect());
    }
    if let Some(first) = lists.first_mut() {
        first.retain(|group| excluded.binary_search(group).is_err());
    }
    Ok(lists.into_iter().reduce(|mut common, other| {
        common.retain(|group| other.binary_search(group).is_ok());
        common
    }))
}

fn groups_of<'a>(postings: impl Iterator<Item = &'a Posting>) -> Vec<u32> {
    let mut groups: Vec<u32> = postings.map(|posting| posting.group).collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_trace_is_found_in_the_intersection_of_two_windows_with_a_gap() {
        let seconds = seconds_of(Some(Window { start_seconds: 30, end_seconds: 20 }));
        let has = |times: Range<u64>| std::iter::once(times).collect::<Ranges>().overlaps(&seconds);
        assert!(has(20..31) && !has(0..20) && !has(21..40));
    }
}
