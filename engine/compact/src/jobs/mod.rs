//! The jobs of a worker: index, downsample and purge blocks, merge segments, and rewrite blocks of Grafana Tempo.
//!
//! An indexing job or a segment merge changes nothing that a query sees. It writes new objects, and ends its segment
//! with a report, the [`Outcome`]. The scheduler applies the report to the manifest. So a job may fail,
//! come late or be given up at any moment.
//!
//! | module | job |
//! |---|---|
//! | `indexing` | makes a segment of new blocks, and patches split traces; also downsamples and purges |
//! | `segment_merge` | makes one segment of several, and cleans it of deletions |
//! | `deletions` | the deletions of a job, and the order of the jobs that carry one out |
//! | `calls` | writes a call table, and finds the targets of its links |
//! | `span_table` | chooses the blocks of a span table |
//! | `discarded` | writes the tables of the spans that downsampling discards |
//! | `migration` | converts and completes the segments of earlier versions |
//! | `reading` | opens and reads blocks, and records damage |
//! | `loading` | reads the columns of a row group |
//! | `outcome` | the report of a job, and its effect on the manifest |
//! | `filtering` | copies some rows of a block |
//! | `remnant` | what stays of a segment whose blocks are indexed again |
//! | `suspects` | the section with traces that may have parts beyond the lookback window |

mod calls;
mod deletions;
mod discarded;
pub(crate) mod filtering;
mod indexing;
mod loading;
mod migration;
mod outcome;
mod reading;
mod remnant;
mod segment_merge;
mod span_table;
mod suspects;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::future::BoxFuture;
use object_store::ObjectStore;
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::Clock,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta, Catalog,
    lookback::LOOKBACK_BYTES,
    manifest::{IndexSegment, Manifest, SplitTrace},
    meta::{is_disk_full, read_meta, write_meta},
    segment::IndexSegments,
};
use skein_spans::BlockId;
pub use skein_summary::tables::TableLimits;

pub(crate) use self::remnant::write_remnant;
use self::{deletions::Deletions, reading::BlockReads};
pub use self::{
    deletions::{blocks_with_traces, next_cleaning},
    outcome::{Applied, LoggedObject, Outcome},
};
use crate::{
    BlockMerger, CompactionMetrics, CompactionSettings,
    keep::KeepRule,
    merger::{complete_meta, discard},
};

pub(crate) const HOUR_NANOS: u64 = 3_600 * 1_000_000_000;

const DAY_NANOS: u64 = 24 * HOUR_NANOS;

/// A segment with fewer spans and fewer blocks gets no tables for them. A scan takes as few requests.
const FINAL_SPANS_MIN: u64 = 2_000;
const FINAL_BLOCKS_MIN: u64 = 3;
/// A segment with more spans has large blocks, so it is not merged alone only to become final.
const FINAL_SPANS_MAX: u64 = 1_000_000;

/// The most memory that an indexing job or a segment merge plans with, however much the process has. Estimates can be
/// a tenth too low, and the process needs memory of its own, so a job stays below 1 GB.
const JOB_BYTES_MAX: u64 = 800_000_000;

/// The most ranges in the `times` of a segment. Every query reads them with the manifest.
const SEGMENT_TIMES_MAX: usize = 16;
/// The most ranges in the `hides` of a segment.
const HIDES_MAX: usize = 8;

/// A step of a job with fewer spans frees too little memory to be worth returning.
const RELEASED_SPANS_MIN: u64 = 100_000;

/// A piece of work for a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The tenant that owns the blocks.
    pub tenant: TenantId,
    /// The id of the new segment, or of the rewritten block. Each attempt needs an id of its own.
    pub id: BlockId,
    /// The kind of the job, and its inputs.
    pub work: Work,
}

/// The kind of a job, and its inputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Work {
    /// Makes a segment of new blocks.
    Index {
        /// The new blocks, the most urgent first. The job takes as many as fit its memory and
        /// have the stage of the first. The list may be empty, see [`has_work_without_blocks`].
        blocks: Vec<BlockId>,
        /// Only blocks that arrived in the same window of this length are merged.
        window_nanos: u64,
        /// If false, only split traces are copied to patches.
        merges_small: bool,
        /// The planned size of a patch. None if only the limits of the worker apply.
        block_bytes_max: Option<u64>,
        /// The open deletions. A block with a trace that they must change is replaced.
        deletions: Vec<BlockId>,
    },
    /// Replaces the oldest blocks of a segment by patches with the traces that stay. This is an indexing job
    /// too: a tenant may have only one at a time.
    Downsample {
        /// The segment.
        segment: BlockId,
        /// The most blocks that are replaced.
        blocks_max: usize,
        /// The stage of the patches. If the segment has this stage already, blocks with a kept trace
        /// that has run out are taken before all others.
        stage_nanos: u64,
        /// The rules that are still in force. The job reads the single kept traces itself.
        rules: Vec<KeepRule>,
        /// Small blocks of the new stage that arrived in the same window of this length are merged.
        window_nanos: u64,
        /// The planned size of a patch. None if only the limits of the worker apply.
        block_bytes_max: Option<u64>,
        /// The open deletions.
        deletions: Vec<BlockId>,
    },
    /// Replaces blocks that have a deleted trace, or text that a mask changes. This is an indexing job too.
    Purge {
        /// The segment that is examined first. If it has no such block, the job goes on to others.
        segment: BlockId,
        /// The planned size of a patch. None if only the limits of the worker apply.
        block_bytes_max: Option<u64>,
        /// The open deletions.
        deletions: Vec<BlockId>,
    },
    /// Makes one segment of several, and compares it with the segments that were beyond the lookback window.
    SegmentMerge {
        /// One or more segments. Their blocks must have one stage.
        segments: Vec<BlockId>,
        /// The deletions of which the sections are cleaned, see [`next_cleaning`]. Usually none.
        deletions: Vec<BlockId>,
    },
    /// Rewrites a block of Grafana Tempo in our own format. This job writes its metas itself, and
    /// has no [`Outcome`].
    Rewrite {
        /// The block of Tempo.
        block: BlockId,
    },
}

impl Work {
    /// Returns the planned size of a patch, for the jobs that write some.
    fn block_bytes_max(&self) -> u64 {
        match self {
            Self::Index { block_bytes_max, .. }
            | Self::Downsample { block_bytes_max, .. }
            | Self::Purge { block_bytes_max, .. } => block_bytes_max.unwrap_or(u64::MAX),
            Self::SegmentMerge { .. } | Self::Rewrite { .. } => u64::MAX,
        }
    }
}

/// The bounds of jobs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct JobLimits {
    /// An indexing job reads this many bytes of `traces` besides the segments near the times of its traces.
    pub lookback_bytes: u64,
    /// The most spans in a patch, and in a part of a rewritten block.
    pub patch_spans: u64,
    /// The most traces of the small blocks that one indexing job merges.
    pub merged_traces: u64,
    /// The most bytes of these blocks.
    pub merged_bytes: u64,
    /// Blocks of this level or a higher one are not merged. 0 means no limit.
    pub merged_level: u32,
    /// A split trace with more spans is patched only after a quiet hour.
    pub split_spans: u64,
    /// A piece of a trace with this many spans is not copied for a few new ones until its trace is quiet for an hour.
    pub large_piece_spans: u64,
    /// The memory for the jobs of a process, which runs one at a time.
    pub memory_bytes: u64,
    /// The bounds of rollup tables.
    pub tables: TableLimits,
}

impl JobLimits {
    /// Returns the limits that follow from `settings`.
    pub fn of(settings: &CompactionSettings) -> Self {
        Self {
            lookback_bytes: LOOKBACK_BYTES,
            patch_spans: settings.max_compaction_spans,
            merged_traces: settings.max_compaction_objects,
            merged_bytes: settings.max_block_bytes,
            merged_level: settings.max_compaction_level,
            split_spans: skein_source::split::WHOLE_TRACE_SPANS_MAX,
            large_piece_spans: 4096,
            memory_bytes: settings.memory_bytes,
            tables: TableLimits::DEFAULT,
        }
    }

    /// Returns the memory of an indexing job or a segment merge.
    fn job_bytes(&self) -> u64 {
        self.memory_bytes.min(JOB_BYTES_MAX)
    }

    /// Returns the memory for writing one patch. The rest is for the indexes of the blocks.
    fn patch_bytes(&self) -> u64 {
        self.job_bytes() / 3 * 2
    }
}

/// Returns true if an indexing job has work even without new blocks: a segment merge has found suspects, or a trace
/// of [`Manifest::split`] has been quiet for an hour.
pub fn has_work_without_blocks(manifest: &Manifest, now_unix_nano: u64) -> bool {
    manifest.segments.iter().any(|segment| segment.suspects.is_some())
        || manifest.split.iter().any(|trace| is_quiet(trace, now_unix_nano))
}

/// Returns true if `manifest` has segments with which the traces of `segment` were not compared. Then the
/// segment needs a segment merge, if need be alone.
pub fn needs_comparing(manifest: &Manifest, segment: &IndexSegment) -> bool {
    manifest.segments.iter().any(|other| was_beyond_lookback(other, segment))
}

/// Returns true if the traces of `segment` may not have been compared with those of `other`.
fn was_beyond_lookback(other: &IndexSegment, segment: &IndexSegment) -> bool {
    other.id != segment.id && other.serials.overlaps(&(0..segment.compared_from))
}

/// Returns true if a segment merge of `segment` alone would bring its rollup tables up to date.
pub fn needs_tables(manifest: &Manifest, segment: &IndexSegment, now_unix_nano: u64) -> bool {
    let tables = segment.tables.as_ref();
    let is_outdated = tables.is_none_or(|it| {
        it.is_partial || it.spans.is_none() || !it.are_for(&manifest.rollup_attributes)
    });
    let is_worth_tables = segment.totals.spans >= FINAL_SPANS_MIN
        || segment.totals.blocks >= FINAL_BLOCKS_MIN && segment.table_directory().is_none();
    // The segments of a day are merged a quarter of a day after its end, and that makes them final too.
    let lacks_small_blocks = (is_outdated || tables.is_none_or(|it| !it.is_final))
        && is_worth_tables
        && segment.totals.spans < FINAL_SPANS_MAX
        && has_day_ended(segment, now_unix_nano.saturating_sub(DAY_NANOS / 4));
    let is_large = segment.totals.spans >= TableLimits::DEFAULT.block_spans_min;
    segment.stage_nanos == 0 && !segment.is_cut && (is_large && is_outdated || lacks_small_blocks)
}

/// Returns true if the last block of `segment` arrived on an earlier day. Only blocks of the current arrival
/// window are merged, and that is at most a day.
fn has_day_ended(segment: &IndexSegment, now_unix_nano: u64) -> bool {
    segment.last_arrival_unix_nano / DAY_NANOS < now_unix_nano / DAY_NANOS
}

/// Returns the earliest end among the single kept traces in these blocks.
fn earliest_kept_end<'a>(blocks: impl Iterator<Item = &'a BlockMeta>) -> Option<u64> {
    blocks.filter_map(|meta| meta.downsampled?.kept_until_unix_nano).min()
}

/// A trace with more spans is never patched, so its blocks are not opened to find out whether it fits.
const PATCHED_SPANS_MAX: u64 = 250_000;

fn is_quiet(trace: &SplitTrace, now_unix_nano: u64) -> bool {
    trace.distinct_spans <= Some(PATCHED_SPANS_MAX)
        && now_unix_nano.saturating_sub(trace.arrived_unix_nano) >= HOUR_NANOS
}

/// Runs jobs.
pub struct JobRunner {
    store: Arc<dyn ObjectStore>,
    catalog: Arc<Catalog>,
    clock: Arc<dyn Clock>,
    limits: JobLimits,
    metrics: Arc<CompactionMetrics>,
    release_memory: fn(),
}

impl JobRunner {
    /// Makes a runner for the blocks in `store`. It records corrupt blocks in `catalog`, and reads
    /// segments through its cache.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        clock: Arc<dyn Clock>,
        limits: JobLimits,
        metrics: Arc<CompactionMetrics>,
    ) -> Self {
        Self { store, catalog, clock, limits, metrics, release_memory: || () }
    }

    /// Calls `release_memory` after each large step of an indexing job, to return freed memory to the
    /// system. The steps run on different threads, and an allocator keeps freed memory per thread. So
    /// without this, the process holds the sum of all steps instead of the largest.
    pub fn releasing_with(self, release_memory: fn()) -> Self {
        Self { release_memory, ..self }
    }

    /// Returns the memory that a step over `spans` spans has freed.
    async fn release_after(&self, spans: u64) {
        let release = self.release_memory;
        if spans >= RELEASED_SPANS_MIN
            && let Err(error) = skein_base::determinism::spawn_blocking(release).await
        {
            tracing::debug!(%error, "failed to return freed memory to the operating system");
        }
    }

    /// Runs a job with the manifest that the store has now. After an indexing job or a segment merge,
    /// [`Outcome::read`] returns its report. Dropping the future stops the job. Errors: those of the
    /// store; `NotFound` if the manifest or an input of a segment merge, a downsampling job or a rewrite is missing;
    /// `Data` for a corrupt manifest, segment, deletion or list of kept traces, and for a corrupt block of
    /// Tempo.
    pub fn run<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<()>> {
        // Without the box, each crate that awaits this future would compile all jobs again.
        Box::pin(self.dispatch(job))
    }

    async fn dispatch(&self, job: &Job) -> Result<()> {
        match &job.work {
            Work::Index { deletions, .. }
            | Work::Downsample { deletions, .. }
            | Work::Purge { deletions, .. } => {
                let deletions = Deletions::read(&*self.store, &job.tenant, deletions).await?;
                indexing::run(self, job, &self.manifest(job).await?, deletions).await
            }
            Work::SegmentMerge { segments, deletions } => {
                let deletions = Deletions::read(&*self.store, &job.tenant, deletions).await?;
                segment_merge::run(self, job, &self.manifest(job).await?, segments, &deletions)
                    .await
            }
            Work::Rewrite { block } => self.rewrite(job, *block).await,
        }
    }

    async fn manifest(&self, job: &Job) -> Result<Manifest> {
        let found = Manifest::read(&*self.store, &job.tenant).await?;
        let missing = || Error::not_found(format!("tenant {} has no manifest", job.tenant));
        found.map(|(manifest, _)| manifest).ok_or_else(missing)
    }

    /// Returns the access of one job to blocks.
    fn block_reads(&self) -> Arc<BlockReads> {
        let room_bytes = self.limits.job_bytes() / 10;
        let page_bytes = self.limits.job_bytes() / 8;
        Arc::new(BlockReads::new(self.store.clone(), self.catalog.clone(), room_bytes, page_bytes))
    }

    pub(crate) fn segments(&self) -> Arc<IndexSegments> {
        self.catalog.segments(&self.store)
    }

    async fn rewrite(&self, job: &Job, block: BlockId) -> Result<()> {
        let inputs = [Arc::new(read_meta(&*self.store, &job.tenant, block).await?)];
        let merger = BlockMerger::new(self.store.clone())
            .reporting_to(self.catalog.clone())
            .dividing_above(self.limits.patch_spans)
            .within(self.limits.memory_bytes);
        let output = merger.merge_into(&job.tenant, job.id, &inputs).await?;
        let output = complete_meta(&job.tenant, output, &inputs)?;
        if let Err(error) = write_meta(&*self.store, &output).await {
            // After other failures, the meta may still arrive.
            if is_disk_full(&error) {
                discard(&*self.store, &job.tenant, output.id).await;
            }
            return Err(error);
        }
        self.metrics.add_merge(&inputs, &output);
        Ok(())
    }
}

/// Runs a long computation on a thread of its own, so that requests go on meanwhile.
pub(crate) async fn computed<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let ended = skein_base::determinism::spawn_blocking(work).await;
    ended.map_err(|e| Error::internal("running a compaction task").with_source(e))?
}
