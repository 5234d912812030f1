//! The report of an indexing job or a segment merge, and its effect on the manifest. The report is JSON, and ends the
//! object of the job's segment.

use std::{collections::HashSet, sync::Arc};

use object_store::ObjectStore;
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};
use skein_catalog::{
    BlockMeta,
    manifest::{IndexSegment, Manifest, Purge, RecentBlock, SplitTrace},
    ranges::Ranges,
    segment::{SegmentWriter, segment_path},
    vacated::VacatedBlocks,
};
use skein_spans::BlockId;

use super::Job;

/// The most ranges in the `times` of a [`Purge`]. Every query reads them with the manifest.
const PURGE_TIMES_MAX: usize = 64;

/// The report of an indexing job or a segment merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// The id of the job.
    pub(super) id: BlockId,
    /// The epoch of the manifest that the job has read.
    pub(super) epoch: BlockId,
    pub(super) change: Change,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Change {
    #[serde(rename = "settled")]
    Indexed(Box<Indexed>),
    #[serde(rename = "joined")]
    MergedSegments(Box<MergedSegments>),
}

/// The result of an indexing job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Indexed {
    /// The `next_serial` of the manifest that the job has read.
    pub(super) first_serial: u64,
    /// None if the indexing job adds no block.
    #[serde(rename = "period")]
    pub(super) segment: Option<IndexSegment>,
    /// The new blocks that need no indexing any more.
    pub(super) blocks: Vec<BlockId>,
    /// The serial and the id of each patch.
    pub(super) patches: Vec<(u64, BlockId)>,
    /// The wholly hidden blocks. Those that were indexed before have a serial.
    pub(super) emptied: Vec<(Option<u64>, Arc<BlockMeta>)>,
    /// The new [`Manifest::split`].
    #[serde(rename = "scattered")]
    pub(super) split: Vec<SplitTrace>,
    /// The new [`Manifest::vacated`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) vacated: Option<VacatedBlocks>,
    /// The segments whose suspects were examined.
    pub(super) examined: Vec<BlockId>,
    pub(super) unreadable: Vec<(BlockId, String)>,
    /// The serials of the indexed blocks that a downsampling job or a purge replaces.
    pub(super) inputs: Ranges,
    #[serde(rename = "thinned")]
    pub(super) downsampled: Option<Downsampled>,
    /// The deletions that the job has applied.
    pub(super) deletions: Vec<BlockId>,
    pub(super) met: Vec<Met>,
    /// The older segments that are purged of `deletions` now.
    #[serde(rename = "purgedPeriods")]
    pub(super) purged_segments: Vec<BlockId>,
    /// See [`Purge::examined`].
    pub(super) purged_serials: Ranges,
    /// The objects with waiting log records that the job has seen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) log_records: Vec<LoggedObject>,
}

/// An object with [log records](skein_catalog::log_records), as an indexing job has seen it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedObject {
    /// The last part of its path.
    pub name: String,
    /// The number of its records whose spans the job has found.
    pub matched: u64,
}

/// The effect of a downsampling job on the segment of its inputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Downsampled {
    #[serde(rename = "period")]
    pub(super) segment: BlockId,
    pub(super) has_gaps: bool,
    /// The earliest end of a kept trace in the blocks that stay.
    pub(super) kept_until_unix_nano: Option<u64>,
    /// The version of the list of kept traces that the job has read.
    pub(super) kept_version: BlockId,
}

/// The changes that an indexing job has made for one deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Met {
    pub(super) deletion: BlockId,
    /// The visible spans of the traces that were removed or masked.
    pub(super) spans: u64,
    /// A superset of the Unix seconds that these traces touch.
    pub(super) times: Ranges,
    /// The blocks that had such a trace, and are replaced.
    pub(super) replaced: Vec<BlockId>,
}

/// The result of a segment merge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MergedSegments {
    pub(super) inputs: Vec<Input>,
    /// The new segment, without the facts that an indexing job may change meanwhile. None if a cleaning had
    /// nothing to write.
    #[serde(rename = "period")]
    pub(super) segment: Option<IndexSegment>,
    pub(super) cleaned: Vec<Cleaned>,
}

/// The facts about an input of a segment merge that must not change while the segment merge runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Input {
    id: BlockId,
    is_cut: bool,
}

impl Input {
    pub(super) fn of(segment: &IndexSegment) -> Self {
        Self { id: segment.id, is_cut: segment.is_cut }
    }
}

/// The result of a segment merge for one deletion. The new segment is clean of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Cleaned {
    pub(super) deletion: BlockId,
    /// The segments that are clean as they are.
    pub(super) unconcerned: Vec<BlockId>,
}

/// The effect of an [`Outcome`].
#[derive(Debug, Clone)]
pub struct Applied {
    /// The manifest to write. It still has the `write` of the old one.
    pub manifest: Manifest,
    /// The blocks that are no longer unindexed, also those among `retired`. They are in
    /// [`Manifest::recent`].
    pub indexed: Vec<BlockId>,
    /// The wholly hidden blocks. Mark them after the metas of the patches are written.
    pub retired: Vec<Arc<BlockMeta>>,
    /// The objects of segments that the new manifest does not name. Queries may still read them.
    pub removed_segments: Vec<BlockId>,
}

impl Outcome {
    /// Reads the report of an indexing job or a segment merge that has succeeded. Errors: those of the store, `Data`.
    pub async fn read(store: &dyn ObjectStore, job: &Job) -> Result<Self> {
        let report = SegmentWriter::read_report(store, &job.tenant, job.id).await?;
        serde_json::from_slice(&report).map_err(|e| {
            let path = segment_path(&job.tenant, job.id);
            Error::data(format!("the job report in {path} is corrupt")).with_source(e)
        })
    }

    /// Ends the object of the segment with this report.
    pub(super) async fn write(&self, out: SegmentWriter) -> Result<()> {
        let report = serde_json::to_vec(self)
            .map_err(|e| Error::internal("writing a job report").with_source(e))?;
        out.finish(&report).await
    }

    /// Returns the effect of the job on `manifest`. Returns None if the job is refused: the epoch has
    /// changed, another indexing job came first, an input was removed or cut meanwhile, or the job
    /// changes rows that [wait for a migration](Manifest::frozen_serials). A job that was applied before is refused too, and then its patches are in use.
    pub fn apply(&self, manifest: &Manifest, now_unix_nano: u64) -> Option<Applied> {
        if manifest.epoch != self.epoch {
            return None;
        }
        match &self.change {
            Change::Indexed(indexed) => indexed.apply(self.id, manifest, now_unix_nano),
            Change::MergedSegments(merged) => merged.apply(self.id, manifest),
        }
    }

    /// Returns the patches that the job has written. They have no `meta.json` yet.
    pub fn patches(&self) -> Vec<BlockId> {
        match &self.change {
            Change::Indexed(indexed) => indexed.patches.iter().map(|&(_, id)| id).collect(),
            Change::MergedSegments(_) => Vec::new(),
        }
    }

    /// Returns, for each deletion whose traces the job has removed or masked, its id, the blocks that
    /// had them and are replaced, and the new blocks.
    pub fn rewritten(&self) -> Vec<(BlockId, Vec<BlockId>, Vec<BlockId>)> {
        let Change::Indexed(indexed) = &self.change else { return Vec::new() };
        indexed.met.iter().map(|met| (met.deletion, met.replaced.clone(), self.patches())).collect()
    }

    /// Returns the version of the list of kept traces that a downsampling job has read. If the list has
    /// changed since, the job must be refused.
    pub fn kept_version(&self) -> Option<BlockId> {
        let Change::Indexed(indexed) = &self.change else { return None };
        Some(indexed.downsampled.as_ref()?.kept_version)
    }

    /// Returns true if the job has indexed no block, written no segment, and found none purged or
    /// clean. The same job would do so again.
    pub fn is_idle(&self) -> bool {
        match &self.change {
            Change::Indexed(it) => {
                it.segment.is_none() && it.blocks.is_empty() && it.purged_segments.is_empty()
            }
            Change::MergedSegments(it) => {
                it.segment.is_none() && it.cleaned.iter().all(|it| it.unconcerned.is_empty())
            }
        }
    }

    /// Returns the objects with waiting log records that an indexing job has seen.
    pub fn log_records(&self) -> &[LoggedObject] {
        match &self.change {
            Change::Indexed(indexed) => &indexed.log_records,
            Change::MergedSegments(_) => &[],
        }
    }

    /// Returns the inputs that are corrupt, each with the reason. They stay as they are.
    pub fn unreadable(&self) -> &[(BlockId, String)] {
        match &self.change {
            Change::Indexed(indexed) => &indexed.unreadable,
            Change::MergedSegments(_) => &[],
        }
    }
}

impl Indexed {
    fn apply(&self, job: BlockId, manifest: &Manifest, now_unix_nano: u64) -> Option<Applied> {
        // If retention has taken an input meanwhile, its spans must not come back.
        if manifest.next_serial != self.first_serial
            || !self.inputs.without(&manifest.stored_serials()).is_empty()
            || self.changed_serials().meets(&manifest.frozen_serials())
        {
            return None;
        }
        let mut manifest = manifest.clone();
        let mut retired = Vec::new();
        for (serial, meta) in &self.emptied {
            if serial.is_none_or(|serial| drop_block(&mut manifest, serial, meta)) {
                retired.push(meta.clone());
            }
        }
        manifest.change_segments(|it| self.examined.contains(&it.id), IndexSegment::clear_suspects);
        self.record_downsampling(&mut manifest);
        self.record_purges(&mut manifest, now_unix_nano);
        let mut removed_segments = Vec::new();
        match &self.segment {
            Some(segment) => {
                manifest.next_serial = segment.serials.hull()?.end;
                manifest.segments.push(Arc::new(segment.clone()));
            }
            // The object has only the report.
            None => removed_segments.push(job),
        }
        let patches = Ranges::of(self.patches.iter().map(|&(serial, _)| serial));
        manifest.unpublished = manifest.unpublished.with(&patches);
        manifest.has_log_records |= !self.log_records.is_empty();
        manifest.split.clone_from(&self.split);
        manifest.vacated.clone_from(&self.vacated);
        let indexed: HashSet<BlockId> = self.blocks.iter().copied().collect();
        manifest.recent.retain(|recent| !indexed.contains(&recent.id));
        let recent = |&id: &BlockId| RecentBlock { id, since_unix_nano: now_unix_nano };
        manifest.recent.extend(self.blocks.iter().map(recent));
        Some(Applied { manifest, indexed: self.blocks.clone(), retired, removed_segments })
    }

    /// Returns the serials of the blocks in which the job hides rows, or which it drops.
    fn changed_serials(&self) -> Ranges {
        let emptied = Ranges::of(self.emptied.iter().filter_map(|(serial, _)| *serial));
        self.segment.iter().fold(emptied, |all, segment| all.with(&segment.hides))
    }

    fn record_downsampling(&self, manifest: &mut Manifest) {
        let Some(downsampled) = &self.downsampled else { return };
        for segment in manifest.segments.iter_mut().filter(|it| it.serials.meets(&self.inputs)) {
            let segment = Arc::make_mut(segment);
            segment.record_downsampling(&self.inputs, downsampled.has_gaps);
            // A segment merge may have added other blocks meanwhile.
            if segment.id == downsampled.segment {
                segment.kept_until_unix_nano = downsampled.kept_until_unix_nano;
            }
        }
    }

    fn record_purges(&self, manifest: &mut Manifest, now_unix_nano: u64) {
        for &deletion in &self.deletions {
            manifest.change_segments(
                |it| self.purged_segments.contains(&it.id),
                |it| it.mark_purged(deletion),
            );
        }
        for met in &self.met {
            let purge = purge_of(manifest, met.deletion);
            purge.changed_unix_nano = now_unix_nano;
            purge.spans += met.spans;
            purge.times = purge.times.with(&met.times).coarsened(PURGE_TIMES_MAX);
        }
        for &deletion in self.deletions.iter().filter(|_| !self.purged_serials.is_empty()) {
            let purge = purge_of(manifest, deletion);
            purge.examined = purge.examined.with(&self.purged_serials);
        }
    }
}

/// Returns the entry of a deletion in [`Manifest::purges`], after adding it if need be.
fn purge_of(manifest: &mut Manifest, deletion: BlockId) -> &mut Purge {
    let at =
        manifest.purges.iter().position(|purge| purge.deletion == deletion).unwrap_or_else(|| {
            manifest.purges.push(Purge { deletion, ..Purge::default() });
            manifest.purges.len() - 1
        });
    &mut manifest.purges[at]
}

/// Drops a wholly hidden block from its segment. Returns false if retention has dropped it already.
fn drop_block(manifest: &mut Manifest, serial: u64, meta: &BlockMeta) -> bool {
    let Some(segment) = manifest.segments.iter_mut().find(|it| it.stores(serial)) else {
        return false;
    };
    Arc::make_mut(segment).drop_replaced(serial, meta);
    true
}

impl MergedSegments {
    fn apply(&self, job: BlockId, manifest: &Manifest) -> Option<Applied> {
        let mut manifest = manifest.clone();
        for Cleaned { deletion, unconcerned } in &self.cleaned {
            manifest
                .change_segments(|it| unconcerned.contains(&it.id), |it| it.mark_clean(*deletion));
        }
        let mut removed_segments: Vec<BlockId> = self.inputs.iter().map(|input| input.id).collect();
        match &self.segment {
            Some(segment) => self.replace_inputs(segment.clone(), &mut manifest)?,
            // The object has only the report.
            None => removed_segments.push(job),
        }
        Some(Applied { manifest, indexed: Vec::new(), retired: Vec::new(), removed_segments })
    }

    fn replace_inputs(&self, mut segment: IndexSegment, manifest: &mut Manifest) -> Option<()> {
        let mut inputs = Vec::new();
        for input in &self.inputs {
            let at = manifest.segments.iter().position(|it| Input::of(it) == *input)?;
            inputs.push(manifest.segments.remove(at));
        }
        segment.inherit(&inputs);
        for cleaned in &self.cleaned {
            segment.mark_clean(cleaned.deletion);
        }
        manifest.segments.push(Arc::new(segment));
        manifest
            .segments
            .sort_by_key(|segment| segment.serials.hull().map(|serials| serials.start));
        Some(())
    }
}
