//! The manifest of a tenant, `@catalog/roots/<tenant>`: the list of its segments.
//!
//! A **segment** describes blocks that arrived at about the same time. Its blocks are **indexed**.
//! Each indexed block has a **serial**, a number that no other block of this manifest ever had.
//!
//! Invariant SE-1: without their hidden rows, indexed blocks share no trace. The exceptions are the
//! traces in [`Manifest::split`], and parts that lie beyond the lookback window of each other.

mod invariants;
mod transitions;

use std::sync::Arc;

use bytes::Bytes;
use object_store::{ObjectStore, UpdateVersion, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::{checksum, swap};

use super::{
    BlockMeta,
    ranges::Ranges,
    restore_lock::RestoreLock,
    segment::{Postings, Section},
    vacated::VacatedBlocks,
};

/// The folder of all manifests, segments and markers. It cannot be the name of a tenant.
pub const CATALOG_FOLDER: &str = "@catalog";
/// The version of manifests and segments that this program writes and reads.
pub const VERSION: u32 = 2;

/// Returns `@catalog/<kind>`.
pub fn catalog_prefix(kind: &str) -> Path {
    Path::from(CATALOG_FOLDER).join(kind)
}

/// Returns `@catalog/<kind>/<tenant>`. Neither name is escaped.
pub fn catalog_path(kind: &str, tenant: &TenantId) -> Path {
    Path::parse(format!("{CATALOG_FOLDER}/{kind}/{tenant}"))
        .expect("a tenant id has neither slashes nor control characters and is no relative path")
}

/// Returns the path of a tenant's manifest.
pub fn manifest_path(tenant: &TenantId) -> Path {
    catalog_path("roots", tenant)
}

/// The segments of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// See [`VERSION`].
    pub version: u32,
    /// A random id for each write, since a conditional write needs a unique text.
    pub write: BlockId,
    /// A random id that changes when the folder has unindexed blocks that readers cannot know from
    /// markers. Readers then list the folder again, and a job that began before is refused.
    pub epoch: BlockId,
    /// The serial of the next block that is indexed.
    pub next_serial: u64,
    /// The segments, by ascending serials.
    #[serde(rename = "periods")]
    pub segments: Vec<Arc<IndexSegment>>,
    /// True if the folder has unindexed blocks without markers: those of earlier versions, of Tempo,
    /// or of a backup.
    pub needs_listing: bool,
    /// The blocks whose markers may still exist although they need no indexing any more.
    pub recent: Vec<RecentBlock>,
    /// The serials of patches whose `meta.json` may not be written yet.
    pub unpublished: Ranges,
    /// The traces that are too large to be patched now. Queries merge them themselves.
    #[serde(rename = "scattered")]
    pub split: Vec<SplitTrace>,
    /// The blocks that long-running traces have left. Earlier versions drop the field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vacated: Option<VacatedBlocks>,
    /// The open deletions on which jobs have worked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub purges: Vec<Purge>,
    /// Set while a restore changes the tenant. The scheduler waits meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreLock>,
    /// The attributes that jobs give the custom rollup tables. The scheduler copies them from the
    /// tenant's overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rollup_attributes: Vec<String>,
    /// The time of the last indexed span that has expired, or 0. Charts are incomplete before it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expired_until_unix_nano: u64,
    /// True if [log records](crate::log_records) may wait for their spans. Earlier versions drop the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_log_records: bool,
}

/// The traces of a deletion that jobs have met so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Purge {
    /// The id of the deletion.
    pub deletion: BlockId,
    /// The time at which a job last deleted or masked one of its traces. 0 if none has.
    pub changed_unix_nano: u64,
    /// The number of spans that were deleted, or that belong to traces that were masked.
    pub spans: u64,
    /// A superset of the Unix seconds that these traces touch.
    pub times: Ranges,
    /// Serials of blocks that need no change, in segments that were purged only in part.
    pub examined: Ranges,
}

/// A block whose marker readers ignore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecentBlock {
    /// The id of the block.
    pub id: BlockId,
    /// The time at which it was indexed, replaced or found expired.
    pub since_unix_nano: u64,
}

/// A trace that lies in several indexed blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SplitTrace {
    /// The id of the trace.
    #[serde(with = "hex_number")]
    pub id: u128,
    /// The Unix seconds that its spans touch.
    pub times: Ranges,
    /// The time at which its newest block was written, or at which an indexing job last failed to patch it.
    pub arrived_unix_nano: u64,
    /// If it is too large to patch, and no span is in two of its indexed blocks: about the number of
    /// its spans. Earlier versions drop the field, and do not remove duplicates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub distinct_spans: Option<u64>,
    /// Beside `distinct_spans`: about the size of its large values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub large_bytes: Option<u64>,
    /// True if it is not oversized, and no span is in two of its indexed blocks. Earlier versions drop
    /// the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deduplicated: bool,
}

/// The description of a segment in the manifest. Its sections never change, but jobs record here which
/// parts of them no longer hold. Change it only with the methods in `manifest/transitions.rs`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IndexSegment {
    /// The name of its object, see [`segment_path`](crate::segment::segment_path).
    pub id: BlockId,
    /// The earliest `created_unix_nano` of the blocks that it has, or had when they were indexed.
    pub first_arrival_unix_nano: u64,
    /// The latest such time.
    pub last_arrival_unix_nano: u64,
    /// How often its entries were merged. 0 for the result of an indexing job.
    #[serde(rename = "joins")]
    pub segment_merges: u32,
    /// The serials of its blocks. No other segment has any of them. A segment merge leaves gaps unmarked.
    pub serials: Ranges,
    /// A superset of the Unix seconds that its spans touch.
    pub times: Ranges,
    /// A superset of the serials of all blocks, also its own, in which it hides rows.
    pub hides: Ranges,
    /// The serials of its blocks that no longer exist. Queries skip them.
    pub dropped: Ranges,
    /// True if it has dropped a block whose spans are not in patches. Then its `names` say too
    /// much, and queries read its blocks instead.
    pub is_cut: bool,
    /// The sums over its blocks without the dropped ones.
    pub totals: Totals,
    /// Its traces were compared with all blocks from this serial on. 0 means with all.
    pub compared_from: u64,
    /// Its [`Blocks`](crate::segment::Blocks).
    pub blocks: Section,
    /// Its [`DeletionVectors`](crate::segment::DeletionVectors). None if it hides nothing.
    pub hidden: Option<Section>,
    /// The row groups by [`trace_hash`](crate::segment::trace_hash). Each trace is in one part. Traces
    /// that are dated in the future have a part of their own, or one wrong clock would bring all
    /// traces of the segment into reach for days.
    pub traces: Vec<TracePart>,
    /// The row groups by attribute key and value. None if the values of some block are not known.
    pub values: Option<Postings>,
    /// The attribute names and their values.
    pub names: Option<Section>,
    /// The rollup of Skein 0.6 and earlier, until its [migration](crate::migration).
    #[serde(default, skip_serializing_if = "is_default")]
    pub rollup: Option<Section>,
    /// The counts that these versions subtracted from the rollups of other segments.
    #[serde(default, skip_serializing_if = "is_default")]
    pub corrections: Option<Section>,
    /// Its rollup tables. None if a version without them has written the segment or the manifest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tables: Option<Tables>,
    /// Hashes of traces that it may share with segments beyond the lookback window, for the next indexing job.
    pub suspects: Option<Section>,
    /// The age at which its blocks were last downsampled, or 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stage_nanos: u64,
    /// True if spans of its blocks may have weights.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_weights: bool,
    /// True if each downsampling that its blocks went through has kept every trace, so all weights are 1.
    /// Earlier versions drop the field.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_kept_all: bool,
    /// True if traces of its times were downsampled away for which no weight stands.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_gaps: bool,
    /// The earliest end among the single kept traces in its downsampled blocks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kept_until_unix_nano: Option<u64>,
    /// The serials among `dropped` that a downsampling job has dropped. Its `names` say too much
    /// about them.
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "thinned")]
    pub downsampled: Ranges,
    /// The serials that have lost their counts, because their segment was cut before a segment merge.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uncounted: Ranges,
    /// The serials for which its `corrections` have already been subtracted from the rollup.
    #[serde(default, skip_serializing_if = "is_default")]
    pub void_corrections: Ranges,
    /// The open deletions that need no change to any of its blocks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub purged_of: Vec<BlockId>,
    /// The deletions of `purged_of` whose traces are in no section.
    #[serde(default, skip_serializing_if = "is_default")]
    pub clean_of: Vec<BlockId>,
}

/// The rollup tables of a segment. All but those of discarded spans can be built again from its blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tables {
    /// The version of their format. Tables that are not [readable](Self::is_readable) are ignored.
    pub version: u32,
    /// The section `tables`. None if tables would save nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub directory: Option<Section>,
    /// True if a segment merge has left some blocks to the next one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_partial: bool,
    /// True if other segments already hid rows of this one when a segment merge counted them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub after_late_spans: bool,
    /// The [`Manifest::rollup_attributes`] with which they were counted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attributes: Vec<String>,
    /// The counts of calls between services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<CallTable>,
    /// The table with a row per span. None if a version without it has written the segment or the manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spans: Option<SpanTable>,
    /// The counts of the spans that were dropped when the segment's blocks were made by downsampling.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discarded: Option<DiscardedTables>,
    /// The counts of the same spans [by names](DiscardedBy::Names), or those of a converted rollup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discarded_names: Option<DiscardedTables>,
    /// True if a segment merge has counted them after the day on which the blocks arrived. Small blocks no
    /// longer grow then, so the tables count them too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_final: bool,
}

/// The dimensions by which [`DiscardedTables`] count spans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscardedBy {
    /// The built-in and the listed attributes, within a cardinality budget.
    Attributes,
    /// The service, the span name, the kind, the status and whether the span is a root, without a budget.
    Names,
}

impl DiscardedBy {
    /// Both, in the order in which queries try them.
    pub const ALL: [Self; 2] = [Self::Attributes, Self::Names];
}

/// The span table of a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpanTable {
    /// The list of its batches. None if it has no rows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub directory: Option<Section>,
    /// The number of its rows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spans: u64,
}

/// The rollup tables of spans that downsampling has dropped. They are primary data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscardedTables {
    /// The list of their chunks.
    pub directory: Section,
    /// The serials of the blocks that had these spans.
    pub serials: Ranges,
    /// The [origins](crate::segment::IndexedBlock::origin) of these blocks. Earlier versions did not record them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub origins: Ranges,
    /// The origins whose counts a merge has left out, because they were [orphaned](Self::is_orphaned).
    #[serde(default, skip_serializing_if = "is_default")]
    pub omitted: Ranges,
    /// The [`Manifest::rollup_attributes`] with which they were counted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attributes: Vec<String>,
}

impl DiscardedTables {
    /// Returns its origins. If these are not recorded, its serials stand for them.
    pub fn origins(&self) -> &Ranges {
        if self.origins.is_empty() { &self.serials } else { &self.origins }
    }

    /// Returns true if none of its origins is among the [`intact`](Manifest::intact_origins) ones. Then queries
    /// ignore it: its spans have come back, or the weights of the retained ones stand for them.
    pub fn is_orphaned(&self, intact: &Ranges) -> bool {
        !self.origins().meets(intact)
    }
}

/// The call table of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallTable {
    /// The list of its chunks.
    pub directory: Section,
    /// The spans of the row groups for which it has all calls between services.
    pub spans: u64,
    /// The first and the last Unix second in which the trace of a link target starts. The table has
    /// the service names of these targets, which can be in other segments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub targets: Option<(u64, u64)>,
    /// The sums of its chunks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totals: Option<CallTotals>,
}

/// The sums of the chunks of a call table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallTotals {
    /// Their place.
    pub section: Section,
    /// The spans of the chunks whose sums have all calls between services.
    pub spans: u64,
}

impl Tables {
    /// The version that this program writes.
    pub const VERSION: u32 = 4;

    /// Returns true if this program reads them. Version 3 serves most queries until it is rebuilt.
    pub fn is_readable(&self) -> bool {
        (3..=Self::VERSION).contains(&self.version)
    }

    /// Returns tables that count no block.
    pub fn empty(attributes: &[String]) -> Self {
        let attributes = attributes.to_vec();
        Self {
            version: Self::VERSION,
            directory: None,
            is_partial: false,
            after_late_spans: false,
            attributes,
            calls: None,
            spans: Some(SpanTable::default()),
            discarded: None,
            discarded_names: None,
            is_final: false,
        }
    }

    /// Returns true if they have the current version, and exactly these custom `attributes`.
    pub fn are_for(&self, attributes: &[String]) -> bool {
        self.version == Self::VERSION && self.attributes == attributes
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl IndexSegment {
    /// Returns the section `tables`, if it has one that this program reads.
    pub fn table_directory(&self) -> Option<Section> {
        self.tables.as_ref().filter(|tables| tables.is_readable())?.directory
    }

    /// Returns the directory of the span table, if it has one that this program reads.
    pub fn span_directory(&self) -> Option<Section> {
        self.tables.as_ref().filter(|tables| tables.is_readable())?.spans?.directory
    }

    /// Returns the tables of discarded spans, if it has some that this program reads.
    pub fn discarded_tables(&self, by: DiscardedBy) -> Option<&DiscardedTables> {
        let tables = self.tables.as_ref().filter(|tables| tables.is_readable())?;
        match by {
            DiscardedBy::Attributes => tables.discarded.as_ref(),
            DiscardedBy::Names => tables.discarded_names.as_ref(),
        }
    }

    /// Returns true if it has tables of discarded spans, by any dimensions.
    pub fn has_discarded_tables(&self) -> bool {
        DiscardedBy::ALL.into_iter().any(|by| self.discarded_tables(by).is_some())
    }

    /// Returns the call table, if it has one that this program reads.
    pub fn call_table(&self) -> Option<CallTable> {
        self.tables.as_ref().filter(|tables| tables.is_readable())?.calls
    }

    /// Returns true if it has no block left, but still has postings or names. A segment merge sheds these.
    pub fn is_spent(&self) -> bool {
        self.totals.blocks == 0
            && (!self.traces.is_empty() || self.values.is_some() || self.names.is_some())
    }

    /// Returns true if it is the origin of spans that downsampling has dropped. Then it is primary data:
    /// their [`DiscardedTables`] are valid only together with it.
    pub fn counts_downsampled(&self) -> bool {
        (self.rollup.is_some() || self.stage_nanos == 0)
            && !self.is_cut
            && !self.downsampled.without(&self.uncounted).is_empty()
    }

    /// Returns true if it is cut, and has or had original blocks. These may be indexed again, so no count of
    /// spans that were discarded from them may be used.
    pub fn is_cut_origin(&self) -> bool {
        self.is_cut && self.stage_nanos == 0
    }

    /// Returns true if it may have lost downsampled blocks. Their spans are in no table, so the discarded and
    /// the retained spans of its times may add up to too few.
    pub fn may_lack_retained_spans(&self) -> bool {
        self.stage_nanos > 0 && (self.is_cut || !self.uncounted.is_empty())
    }

    /// Returns true if indexing its blocks again would turn exact counts into estimates.
    pub fn is_irreplaceable(&self) -> bool {
        self.counts_downsampled() || self.has_weights || self.has_discarded_tables()
    }

    /// Returns true if a block has arrived within its arrival times.
    pub fn may_have(&self, block: &BlockMeta) -> bool {
        let arrivals = self.first_arrival_unix_nano..=self.last_arrival_unix_nano;
        block.tempo.is_none() && arrivals.contains(&block.created_unix_nano)
    }

    /// Returns true if `serial` is one of its own, and no loss or repair has made its counts uncertain.
    pub fn accounts_for(&self, serial: u64) -> bool {
        self.serials.contains(serial) && !self.is_cut && !self.uncounted.contains(serial)
    }
}

/// Some of the traces of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TracePart {
    /// True for the traces that end more than an hour after their block was written.
    pub is_future: bool,
    /// A superset of the Unix seconds that these traces touch.
    pub times: Ranges,
    /// Their row groups.
    pub postings: Postings,
}

/// Sums over blocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct Totals {
    pub blocks: u64,
    pub traces: u64,
    pub spans: u64,
    pub bytes: u64,
    pub row_groups: u64,
    /// The wrapping sum of the ids. It shows whether a listing has the same blocks.
    #[serde(with = "hex_number")]
    pub id_sum: u128,
}

impl Totals {
    /// Returns the totals of one block.
    pub fn of(block: &BlockMeta) -> Self {
        Self {
            blocks: 1,
            traces: block.total_traces,
            spans: block.total_spans,
            bytes: block.data_bytes,
            row_groups: block.row_groups.into(),
            id_sum: block.id.0.as_u128(),
        }
    }

    /// Adds other blocks.
    pub fn plus(self, other: Self) -> Self {
        self.combined(other, u64::saturating_add, self.id_sum.wrapping_add(other.id_sum))
    }

    /// Takes some of the blocks away.
    pub fn minus(self, other: Self) -> Self {
        self.combined(other, u64::saturating_sub, self.id_sum.wrapping_sub(other.id_sum))
    }

    fn combined(self, other: Self, combine: fn(u64, u64) -> u64, id_sum: u128) -> Self {
        Self {
            blocks: combine(self.blocks, other.blocks),
            traces: combine(self.traces, other.traces),
            spans: combine(self.spans, other.spans),
            bytes: combine(self.bytes, other.bytes),
            row_groups: combine(self.row_groups, other.row_groups),
            id_sum,
        }
    }
}

impl Manifest {
    /// Returns a manifest without segments.
    pub fn empty() -> Self {
        Self {
            version: VERSION,
            write: BlockId::random(),
            epoch: BlockId::random(),
            next_serial: 1,
            segments: Vec::new(),
            needs_listing: false,
            recent: Vec::new(),
            unpublished: Ranges::default(),
            split: Vec::new(),
            vacated: None,
            purges: Vec::new(),
            restore: None,
            rollup_attributes: Vec::new(),
            expired_until_unix_nano: 0,
            has_log_records: false,
        }
    }

    /// Returns this manifest marked as one that the store does not have. A reader uses such a manifest
    /// until the scheduler has repaired the stored one.
    pub fn provisional(self) -> Self {
        Self { write: BlockId::from_u128(0), ..self }
    }

    /// Returns true for a [provisional](Self::provisional) manifest. Nothing may be changed or deleted
    /// by it.
    pub fn is_provisional(&self) -> bool {
        self.write == BlockId::from_u128(0)
    }

    /// Returns true if a segment [counts downsampled spans](IndexSegment::counts_downsampled).
    pub fn counts_downsampled(&self) -> bool {
        self.segments.iter().any(|segment| segment.counts_downsampled())
    }

    /// Returns the segments with exact counts of downsampled spans for whose arrivals `other` has none.
    pub fn counts_missing_in(&self, other: Option<&Self>) -> Vec<&Arc<IndexSegment>> {
        let others = other.map_or(&[][..], |other| &other.segments);
        let has_peer = |segment: &IndexSegment| {
            others.iter().any(|it| {
                it.first_arrival_unix_nano <= segment.last_arrival_unix_nano
                    && segment.first_arrival_unix_nano <= it.last_arrival_unix_nano
                    && it.counts_downsampled()
            })
        };
        self.segments.iter().filter(|it| it.counts_downsampled() && !has_peer(it)).collect()
    }

    /// Returns the serials of the origins whose discarded spans still count. An origin need not have been
    /// downsampled itself: a purge may have moved its traces to another patch before.
    pub fn intact_origins(&self) -> Ranges {
        let mut intact = Ranges::default();
        for segment in self.segments.iter().filter(|it| !it.is_cut_origin()) {
            intact = intact.with(&match segment.stage_nanos {
                0 => segment.serials.without(&segment.uncounted),
                // The loss of a retained block costs only its own spans.
                _ => segment.serials.clone(),
            });
        }
        intact
    }

    /// Returns the Unix seconds in which the [`DiscardedTables`] and the retained spans may not add up to the
    /// spans that were sent, even without the [orphaned](DiscardedTables::is_orphaned) tables.
    pub fn unaccounted_seconds(&self, by: DiscardedBy) -> Ranges {
        let intact = self.intact_origins();
        let mut counted = Ranges::default();
        let mut later_stages = Ranges::default();
        let mut lost_seconds = Ranges::default();
        for segment in &self.segments {
            let tables = segment.discarded_tables(by);
            if let Some(tables) = tables {
                counted = counted.with(&tables.serials);
            }
            if by == DiscardedBy::Names && segment.has_old_counts() {
                counted = counted.with(&self.serials_in_old_counts(segment));
            }
            if segment.stage_nanos > 0 {
                later_stages = later_stages.with(&segment.downsampled);
            }
            let has_lost_origin = !segment.downsampled.without(&intact).is_empty();
            if has_lost_origin || tables.is_some_and(|tables| tables.is_orphaned(&intact)) {
                lost_seconds = lost_seconds.with(&segment.times);
            }
        }
        let is_unaccounted = |segment: &&Arc<IndexSegment>| {
            let lacks_tables = !segment.downsampled.common(&intact).without(&counted).is_empty();
            let is_remnant_with_gaps = segment.has_gaps && segment.serials.is_empty();
            // The spans of a lost origin cannot be taken out of tables that have others too. An origin of a
            // later stage may itself come from a lost one.
            let is_mixed = |tables: &DiscardedTables| {
                !tables.is_orphaned(&intact)
                    && (!tables.origins().without(&intact).is_empty()
                        || tables.origins().meets(&later_stages)
                            && segment.times.meets(&lost_seconds))
            };
            let tables = segment.discarded_tables(by);
            let lacks_restored_origin = tables.is_some_and(|it| it.omitted.meets(&intact));
            lacks_tables
                || is_remnant_with_gaps
                || lacks_restored_origin
                || tables.is_some_and(is_mixed)
        };
        let unaccounted = self.segments.iter().filter(is_unaccounted);
        unaccounted.flat_map(|segment| segment.times.ranges().to_vec()).collect()
    }

    /// Returns the sums over all indexed blocks.
    pub fn totals(&self) -> Totals {
        self.segments.iter().map(|segment| segment.totals).fold(Totals::default(), Totals::plus)
    }

    /// Returns the arrival of the newest indexed block.
    pub fn last_arrival_unix_nano(&self) -> Option<u64> {
        self.segments.iter().map(|segment| segment.last_arrival_unix_nano).max()
    }

    /// Returns the progress of an open deletion, or None if no job has recorded any.
    pub fn purge_of(&self, deletion: BlockId) -> Option<&Purge> {
        self.purges.iter().find(|purge| purge.deletion == deletion)
    }

    /// Returns the segment that has the block with this serial.
    pub fn segment_of(&self, serial: u64) -> Option<&Arc<IndexSegment>> {
        self.segments.iter().find(|segment| segment.serials.contains(serial))
    }

    /// Returns the serials of the indexed blocks that are not dropped.
    pub fn stored_serials(&self) -> Ranges {
        let stored = self.segments.iter().map(|it| it.serials.without(&it.dropped));
        stored.flat_map(|serials| serials.ranges().to_vec()).collect()
    }

    /// Has readers ignore the markers of `blocks`, which the scheduler then deletes.
    pub fn add_recent(&mut self, blocks: &[BlockId], since_unix_nano: u64) {
        for &id in blocks {
            if !self.is_recent(id) {
                self.recent.push(RecentBlock { id, since_unix_nano });
            }
        }
    }

    /// Returns true if readers ignore the marker of this block.
    pub fn is_recent(&self, block: BlockId) -> bool {
        self.recent.iter().any(|recent| recent.id == block)
    }

    /// Removes all that the manifest says about deletions other than the `open` ones.
    pub fn forget_deletions(&mut self, open: &[BlockId]) {
        self.purges.retain(|purge| open.contains(&purge.deletion));
        self.retain_cleanings(|id| open.contains(id));
    }

    /// Makes jobs look at all segments again for the traces of `deletion`.
    pub fn begin_cleaning_again(&mut self, deletion: BlockId) {
        self.retain_cleanings(|id| *id != deletion);
        for purge in self.purges.iter_mut().filter(|purge| purge.deletion == deletion) {
            purge.examined = Ranges::default();
        }
    }

    fn retain_cleanings(&mut self, keep: impl Fn(&BlockId) -> bool) {
        for segment in &mut self.segments {
            if !segment.purged_of.iter().chain(&segment.clean_of).all(&keep) {
                Arc::make_mut(segment).retain_deletions(&keep);
            }
        }
    }

    /// Returns the text of the object. Errors: `Internal`.
    pub fn to_bytes(&self) -> Result<Bytes> {
        checksum::to_json(self)
    }

    /// Reads a tenant's manifest and the version that a conditional write expects. Returns None if there
    /// is none. Cost: one request. Errors: `Data` for damage and for another version, and those of
    /// the store.
    pub async fn read(
        store: &dyn ObjectStore,
        tenant: &TenantId,
    ) -> Result<Option<(Self, UpdateVersion)>> {
        Self::read_from(store, manifest_path(tenant)).await
    }

    /// Works like [`read`](Self::read) for the manifest or its [replica](crate::replicas) at `path`.
    pub async fn read_from(
        store: &dyn ObjectStore,
        path: Path,
    ) -> Result<Option<(Self, UpdateVersion)>> {
        let Some(found) = swap::read(store, &path).await? else { return Ok(None) };
        let manifest: Self = checksum::from_json(&path, &found.bytes)?;
        if manifest.version != VERSION {
            let version = manifest.version;
            return Err(Error::data(format!(
                "{path} has version {version}, and this program reads version {VERSION}"
            )));
        }
        Ok(Some((manifest, found.version)))
    }
}

/// Writes 128 bits as hex digits, since many readers of JSON round large numbers.
mod hex_number {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(number: &u128, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{number:032x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u128, D::Error> {
        u128::from_str_radix(&String::deserialize(from)?, 16).map_err(D::Error::custom)
    }
}
