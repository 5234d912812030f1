//! The step by which a segment merge removes all that sections say about the rows that purges have replaced.
//!
//! | section | how it loses the old rows |
//! |---|---|
//! | `traces`, `values` | every segment merge leaves out the postings of dropped blocks |
//! | `names` | the slots that may have had the traces, or traces that retention has dropped, are collected again from their blocks |
//! | `blocks` | a column that a dropped block may have had stays only if another block has it |
//! | span table | every segment merge leaves out the batches with a dropped block |
//! | tables of discarded spans | they never had the deleted rows. The values that a mask would change are dropped |
//! | call table | every segment merge leaves out the row groups and link targets of dropped blocks |

use std::{ops::Range, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{
    manifest::{IndexSegment, Manifest},
    ranges::Ranges,
    segment::{Blocks, ColumnKind, ColumnScope, IndexSegments, IndexedBlock, IndexedColumn},
};
use skein_spans::BlockId;
use skein_summary::{
    attributes::FrameAttributes,
    calls::{CallDirectory, decode_chunk},
    columns::ColumnsBuilder,
    names::NamesBuilder,
};

use super::union;
use crate::jobs::{
    computed,
    deletions::{Deletions, OpenDeletion},
    loading::load_all,
    outcome::Cleaned,
    reading::{BlockReads, GroupRows},
};

/// With two, the next row group is read while the present one is worked on.
const READS_AT_ONCE: usize = 2;

/// The most chunks of a call table that are read concurrently.
const CHUNKS_AT_ONCE: usize = 4;

/// The deletions of which a segment merge cleans its inputs.
pub(super) struct Cleaning<'a> {
    manifest: &'a Manifest,
    /// Each with the Unix seconds of those of its traces that jobs have met.
    deletions: Vec<(&'a OpenDeletion, Ranges)>,
    /// The latest arrival that downsampling has reached.
    downsampled_unix_nano: Option<u64>,
    /// The serials whose segments have left the manifest, for example by expiry.
    removed: Ranges,
    /// The segment whose call table is known to have no link target among `removed`.
    examined: Option<BlockId>,
}

impl<'a> Cleaning<'a> {
    /// Takes the deletions of which all segments are purged. For the others, further times
    /// may still come.
    pub(super) fn new(manifest: &'a Manifest, deletions: &'a Deletions) -> Self {
        let is_ready = |it: &&OpenDeletion| {
            manifest.segments.iter().all(|segment| segment.purged_of.contains(&it.id))
        };
        let with_times = |deletion: &'a OpenDeletion| {
            let times = manifest.purge_of(deletion.id).map(|purge| purge.times.clone());
            (deletion, times.unwrap_or_default())
        };
        let downsampled = manifest.segments.iter().filter(|segment| segment.stage_nanos > 0);
        let issued: Ranges = std::iter::once(1..manifest.next_serial).collect();
        Self {
            manifest,
            deletions: deletions.iter().filter(is_ready).map(with_times).collect(),
            downsampled_unix_nano: downsampled.map(|it| it.last_arrival_unix_nano).max(),
            removed: issued.without(&union(&manifest.segments, |segment| &segment.serials)),
            examined: None,
        }
    }

    /// Looks for link targets in removed segments. The manifest does not say which call tables have
    /// some, and reading one is much cheaper than rewriting its segment. Errors: those of the store,
    /// `Data`.
    pub(super) async fn examine_links(
        &mut self,
        segments: &IndexSegments,
        tenant: &TenantId,
        segment: &IndexSegment,
    ) -> Result<()> {
        let is_needed = !self.is_empty() && !self.removed.is_empty();
        let Some(table) = segment.call_table().filter(|it| is_needed && it.targets.is_some())
        else {
            return Ok(());
        };
        let directory = segments.section::<CallDirectory>(tenant, segment, table.directory).await?;
        let mut reads = Vec::new();
        for (_, section) in &directory.0 {
            reads.push(segments.bytes(tenant, segment, *section).boxed());
        }
        let mut chunks = stream::iter(reads).buffered(CHUNKS_AT_ONCE);
        while let Some(bytes) = chunks.next().await {
            let bytes = bytes?;
            let groups = computed(move || decode_chunk(&bytes)).await?;
            let links = groups.iter().flat_map(|group| &group.links);
            if links.filter_map(|it| it.target.as_ref()).any(|it| self.removed.contains(it.serial))
            {
                return Ok(());
            }
        }
        self.examined = Some(segment.id);
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.deletions.is_empty()
    }

    /// Returns true if some deletion needs `segment` written again.
    pub(super) fn concerns(&self, segment: &IndexSegment) -> bool {
        self.deletions.iter().any(|(deletion, met)| self.may_tell_of(deletion, met, segment))
    }

    /// Returns true if sections of `segment` may have the values of `deletion`, whose traces jobs
    /// have met at the times `met`.
    fn may_tell_of(&self, deletion: &OpenDeletion, met: &Ranges, segment: &IndexSegment) -> bool {
        // A repair or an earlier version takes sections out of the manifest, but leaves their bytes.
        // A call table among them can name the services of traces of any time.
        let may_have_unlisted_sections = segment.tables.as_ref().is_none_or(|it| {
            !it.is_readable() || it.spans.is_none() && segment.has_discarded_tables()
        });
        // An earlier version drops the keys of the span table and of the discarded spans together.
        let may_have_discarded = segment.tables.as_ref().is_some_and(|it| {
            segment.has_discarded_tables() || it.spans.is_none() && segment.stage_nanos > 0
        });
        let has_attributes = segment.totals.blocks > 0 || segment.is_spent();
        // Otherwise only counts are left, with span names.
        let may_match =
            has_attributes || deletion.has_pattern || segment.times.meets(&deletion.times);
        !segment.clean_of.contains(&deletion.id)
            && (may_have_unlisted_sections
                || may_have_discarded && deletion.mask_of_discarded(&segment.times).is_some()
                || segment.times.meets(met)
                || may_match && self.has_lost_spans(segment)
                || self.may_link_to(met, segment))
    }

    /// Returns true if the call table of `segment` may name the service of a linked trace that was met
    /// at the times `met`, or that retention has dropped.
    fn may_link_to(&self, met: &Ranges, segment: &IndexSegment) -> bool {
        let Some((first, last)) = segment.call_table().and_then(|table| table.targets) else {
            return false;
        };
        let (seconds, all) = (first..last.saturating_add(1), &self.manifest.segments);
        met.overlaps(&seconds)
            || !self.removed.is_empty() && self.examined != Some(segment.id)
            || all.iter().any(|it| it.times.overlaps(&seconds) && self.has_lost_spans(it))
    }

    /// Returns true if `segment` may describe traces that have expired or were downsampled away.
    /// Neither a search nor a job can find these, so a deletion does not know their times.
    fn has_lost_spans(&self, segment: &IndexSegment) -> bool {
        // The traces of a dropped block have moved to patches, whose arrival is no earlier.
        let has_lost_patches = !segment.dropped.is_empty()
            && Some(segment.first_arrival_unix_nano) <= self.downsampled_unix_nano;
        segment.is_cut
            || !segment.uncounted.is_empty()
            || !segment.downsampled.is_empty()
            || has_lost_patches
    }

    /// Returns the result for each deletion.
    pub(super) fn results(&self) -> Vec<Cleaned> {
        let result = |(deletion, met): &(&OpenDeletion, Ranges)| {
            let unconcerned = self.manifest.segments.iter().filter(|segment| {
                !segment.clean_of.contains(&deletion.id)
                    && !self.may_tell_of(deletion, met, segment)
            });
            Cleaned { deletion: deletion.id, unconcerned: unconcerned.map(|it| it.id).collect() }
        };
        self.deletions.iter().map(result).collect()
    }

    /// Returns true if a slot of `names` with these serials and times may have the old rows. Only a
    /// dropped block can have had them.
    pub(super) fn is_stale(
        &self,
        segment: &IndexSegment,
        serials: &Ranges,
        seconds: &Range<u64>,
    ) -> bool {
        !self.is_empty()
            && serials.meets(&segment.dropped)
            && (self.has_lost_spans(segment)
                || self.deletions.iter().any(|(_, met)| met.overlaps(seconds)))
    }
}

/// Collects the names and values of `blocks`. Returns None if one is corrupt. Errors: those of the
/// store.
pub(super) async fn names_of(
    reads: &Arc<BlockReads>,
    blocks: &[Arc<IndexedBlock>],
) -> Result<Option<NamesBuilder>> {
    let whole = |it: &Arc<IndexedBlock>| {
        (it.meta.clone(), std::iter::once(0..it.meta.total_spans).collect())
    };
    let mut frames = reads.row_groups(blocks.iter().map(whole).collect(), READS_AT_ONCE, load_all);
    let collect = async move {
        let mut names = NamesBuilder::default();
        while let Some((GroupRows { block, source, group, .. }, frame)) = frames.try_next().await? {
            let serial = blocks[block].serial;
            let added = computed(move || {
                if group == 0 {
                    names.add_block(serial, &source);
                }
                names.add(&frame, &FrameAttributes::of(&frame)?)?;
                Ok(names)
            });
            names = reads.checked(&blocks[block].meta, added.await).await?;
        }
        Result::Ok(names)
    };
    match collect.await {
        Err(_) if blocks.iter().any(|block| reads.is_corrupt(block.meta.id)) => Ok(None),
        names => names.map(Some),
    }
}

/// Removes the columns that only `dropped` blocks had. The serials of a column are a superset, so a
/// block must be opened to be sure. Usually the first one confirms nearly all. Errors: those of the
/// store.
pub(super) async fn confirm_columns(
    reads: &Arc<BlockReads>,
    merged: &mut Blocks,
    dropped: &Ranges,
) -> Result<()> {
    let is_doubtful = |column: &mut IndexedColumn| column.serials.meets(dropped);
    let mut doubtful: Vec<IndexedColumn> = merged.columns.extract_if(.., is_doubtful).collect();
    for block in merged.blocks.iter().filter(|block| !dropped.contains(block.serial)) {
        if !doubtful.iter().any(|column| column.serials.contains(block.serial)) {
            continue;
        }
        let source = match reads.clone().open(block.meta.clone()).await {
            Err(_) if reads.is_corrupt(block.meta.id) => continue,
            source => source?,
        };
        let mut own = ColumnsBuilder::default();
        own.add(block.serial, &source);
        let own = own.finish();
        let is_own = |column: &mut IndexedColumn| {
            own.binary_search_by(|it| order_of(it).cmp(&order_of(column))).is_ok()
        };
        merged.columns.extend(doubtful.extract_if(.., is_own));
    }
    merged.columns.sort_by(|a, b| order_of(a).cmp(&order_of(b)));
    Ok(())
}

fn order_of(column: &IndexedColumn) -> (ColumnScope, &str, ColumnKind) {
    (column.scope, &column.key, column.kind)
}
