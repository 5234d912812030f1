//! An indexing job: looks at each new block once, and writes a segment that describes them. A downsampling job and a
//! purge are indexing jobs too. Their inputs are indexed blocks, of which they copy only some traces.
//!
//! | step | module | job |
//! |---|---|---|
//! | 1 | `budget` | reads and opens as many new blocks as fit the memory |
//! | 2 | `split` | finds the traces that lie in several blocks, from indexes alone |
//! | | `logged` | adds the traces for which log records wait |
//! | 3 | `purge`, `downsampling` | choose the blocks that are replaced, and their traces that stay |
//! | 4 | `small` | chooses the blocks that are merged |
//! | 5 | `patches` | copies the traces of steps 2 to 4 to patches; their old rows become hidden |
//! | 6 | `survey` | reads all blocks of the segment, and writes its sections |
//! | | `large` | keeps large traces from being copied again and again |
//! | | `inputs` | the blocks that an indexing job looks at, and pieces of traces in them |
//! | | `copying` | lowers the sample rates of copied rows, and masks them |
//! | | `entries` | collects and sorts postings |
//!
//! `run` does step 1, and `attempt` has a function for each of the others.
//! If a step finds a corrupt block, the indexing job deletes its patches and begins again without it.

mod attempt;
mod budget;
mod copying;
mod downsampling;
mod entries;
mod inputs;
mod large;
mod logged;
mod patches;
mod purge;
mod small;
mod split;
mod survey;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta,
    manifest::Manifest,
    meta::is_disk_full,
    ranges::Ranges,
    segment::{IndexSegments, SegmentWriter},
};
use skein_spans::BlockId;

use self::{
    attempt::Ending,
    downsampling::Downsampling,
    inputs::{InputBlock, Piece},
    patches::Patches,
};
pub(super) use self::{patches::LONG_TRACE_SECONDS, small::is_small};
use super::{
    Job, JobLimits, JobRunner, Outcome, Work,
    deletions::Deletions,
    outcome::{Change, Downsampled, Indexed},
    reading::BlockReads,
};

/// The most blocks that a purge replaces.
const PURGED_BLOCKS_MAX: usize = 64;

/// How often an indexing job begins again, besides once per input.
const FURTHER_ATTEMPTS_MAX: usize = 32;

/// The facts that all steps of an indexing job need.
struct IndexJob<'a> {
    runner: &'a JobRunner,
    job: &'a Job,
    tenant: &'a TenantId,
    manifest: &'a Manifest,
    limits: JobLimits,
    segments: Arc<IndexSegments>,
    reads: Arc<BlockReads>,
    /// The length of the arrival windows in which small blocks are merged. None if they are not.
    merged_window_nanos: Option<u64>,
    deletions: Arc<Deletions>,
    downsampling: Option<Downsampling>,
}

/// The blocks that a downsampling job or a deletion replaces.
#[derive(Default)]
struct Plan {
    /// The stage of the new segment.
    stage_nanos: u64,
    /// The positions of the blocks.
    inputs: BTreeSet<usize>,
    /// Their visible traces, except split ones and those that are downsampled away.
    pieces: Vec<Piece>,
    downsampled: Option<Downsampled>,
    /// The segments in which no further block needs a change.
    purged_segments: Vec<BlockId>,
    /// The blocks of other segments that need no further change.
    purged_serials: Ranges,
}

/// Runs an indexing job, a downsampling job or a purge. Errors: those of the store; `Data` for a corrupt segment,
/// deletion or list of kept traces; `NotFound` if the segment to be downsampled is gone.
pub(super) async fn run(
    runner: &JobRunner,
    job: &Job,
    manifest: &Manifest,
    deletions: Arc<Deletions>,
) -> Result<()> {
    let merged_bytes = runner.limits.merged_bytes.min(job.work.block_bytes_max());
    let mut indexing = IndexJob {
        runner,
        job,
        tenant: &job.tenant,
        manifest,
        limits: JobLimits { merged_bytes, ..runner.limits },
        segments: runner.segments(),
        reads: runner.block_reads(),
        merged_window_nanos: None,
        deletions,
        downsampling: None,
    };
    let (mut offered, mut inputs_max) = (&[][..], PURGED_BLOCKS_MAX);
    match &job.work {
        Work::Index { blocks, window_nanos, merges_small, .. } => {
            indexing.merged_window_nanos = merges_small.then_some((*window_nanos).max(1));
            (offered, inputs_max) = (blocks.as_slice(), blocks.len());
        }
        Work::Downsample { segment, blocks_max, stage_nanos, rules, window_nanos, .. } => {
            let downsampling = Downsampling::new(&indexing, *segment, *stage_nanos, rules).await?;
            // A block of the same stage would escape the repeated downsampling by being merged.
            indexing.merged_window_nanos =
                (!downsampling.is_repeated()).then_some((*window_nanos).max(1));
            (indexing.downsampling, inputs_max) = (Some(downsampling), (*blocks_max).max(1));
        }
        _ => {}
    }
    // Step 1: open the new blocks.
    let mut new = budget::open_new_blocks(&indexing, offered).await?;
    let mut indexed_before = Vec::new();
    let attempts_max = inputs_max.saturating_add(FURTHER_ATTEMPTS_MAX);
    for _ in 0..attempts_max {
        new.retain(|meta| {
            !indexing.reads.is_corrupt(meta.id) && !indexed_before.contains(&meta.id)
        });
        let corrupt_before = indexing.reads.corrupt_count();
        let mut patches = Patches::new(&indexing);
        let ending = attempt::run(&indexing, &new, inputs_max, &mut patches).await;
        if !matches!(ending, Ok(Ending::Prepared(_))) {
            indexing.reads.forget(&patches.ids());
            patches.discard().await;
        }
        match ending {
            Ok(Ending::Prepared(prepared)) => {
                let (mut indexed, out) = *prepared;
                indexed.blocks.extend(indexed_before);
                indexed.unreadable = match job.work {
                    Work::Index { .. } => indexing.reads.damage_among(offered),
                    _ => indexing.reads.damage(),
                };
                let emptied: Vec<_> = indexed.emptied.iter().map(|(_, it)| it.clone()).collect();
                indexing.reads.close(&indexed.blocks);
                indexing.reads.close(&emptied.iter().map(|meta| meta.id).collect::<Vec<_>>());
                runner.release_after(spans_of(&new).max(spans_of(&emptied))).await;
                return indexing.report(indexed, out, patches).await;
            }
            Ok(Ending::IndexedBefore(ids)) => indexed_before.extend(ids),
            Ok(Ending::TooLarge(count)) => {
                inputs_max = count / 2;
                let later = new.drain(inputs_max.min(new.len())..);
                indexing.reads.close(&later.map(|meta| meta.id).collect::<Vec<_>>());
            }
            Err(_) if indexing.reads.corrupt_count() > corrupt_before => {}
            Err(error) => return Err(error),
        }
    }
    Err(Error::data(format!("too many blocks of tenant {} are corrupt", job.tenant)))
}

impl IndexJob<'_> {
    /// Returns the segment that accounts for the visible rows of `input`.
    fn counter_of(&self, input: &InputBlock) -> Option<BlockId> {
        let origin = input.origin?;
        let segment = self.manifest.segment_of(origin).filter(|it| it.accounts_for(origin))?;
        Some(segment.id)
    }

    async fn report(
        &self,
        indexed: Indexed,
        out: SegmentWriter,
        mut patches: Patches,
    ) -> Result<()> {
        let emptied: Vec<_> = indexed.emptied.iter().map(|(_, meta)| meta.clone()).collect();
        let outcome = Outcome {
            id: self.job.id,
            epoch: self.manifest.epoch,
            change: Change::Indexed(indexed.into()),
        };
        // From here on the report may reach the store, whatever this process hears of the request.
        patches.keep();
        if let Err(error) = outcome.write(out).await {
            if is_disk_full(&error) {
                patches.discard().await;
            }
            return Err(error);
        }
        self.runner.metrics.log_records.add_counts(self.tenant, patches.log_counts);
        if let Some(sum) = patches.sum() {
            self.runner.metrics.add_merge(&emptied, &sum);
        }
        Ok(())
    }
}

fn spans_of(blocks: &[Arc<BlockMeta>]) -> u64 {
    blocks.iter().map(|meta| meta.total_spans).sum()
}

/// Returns the rows of these pieces, by the position of their input.
fn hidden_by<'a>(pieces: impl Iterator<Item = &'a Piece>) -> BTreeMap<usize, Ranges> {
    let mut rows: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for piece in pieces {
        rows.entry(piece.input).or_default().push(piece.rows.clone());
    }
    rows.into_iter().map(|(input, rows)| (input, rows.into_iter().collect())).collect()
}
