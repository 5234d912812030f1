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
//! `run` does step 1, and `IndexJob::attempt` the others.
//! If a step finds a corrupt block, the indexing job deletes its patches and begins again without it.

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
    BlockMeta, WalRange,
    manifest::{IndexSegment, Manifest, Totals},
    meta::is_disk_full,
    ranges::Ranges,
    segment::{Blocks, DeletionVectors, IndexSegments, IndexedBlock, SegmentWriter},
};
use skein_source::indexed::downsampled_seconds;
use skein_spans::BlockId;

use self::{
    downsampling::Downsampling,
    inputs::{InputBlock, InputBlocks, Piece},
    logged::Logged,
    patches::{Origin, Patches},
    split::{Found, Search},
    survey::SurveyedBlock,
};
pub(super) use self::{patches::LONG_TRACE_SECONDS, small::is_small};
use super::{
    HIDES_MAX, Job, JobLimits, JobRunner, Outcome, SEGMENT_TIMES_MAX, Work,
    deletions::Deletions,
    earliest_kept_end,
    outcome::{Change, Downsampled, Indexed, Met},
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

/// The end of one attempt.
enum Ending {
    /// Only the report is not written yet.
    Prepared(Box<(Indexed, SegmentWriter)>),
    /// These blocks are not new.
    IndexedBefore(Vec<BlockId>),
    /// The postings of this many inputs need too much memory.
    TooLarge(usize),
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
        let ending = indexing.attempt(&new, inputs_max, &mut patches).await;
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

    /// Runs steps 2 to 6 on the `new` blocks, and prepares the report.
    async fn attempt(
        &self,
        new: &[Arc<BlockMeta>],
        inputs_max: usize,
        patches: &mut Patches,
    ) -> Result<Ending> {
        let mut inputs = InputBlocks::of_new(new);
        let mut split_traces = Found { listed: self.manifest.split.clone(), ..Found::default() };
        let mut logged = Logged::default();

        // Steps 2 and 3: choose the traces that must be copied. Only this part depends on the kind of
        // job. Downsampling and purging have no new blocks, so they skip step 2.
        let mut plan = if let Some(downsampling) = &self.downsampling {
            downsampling.plan(self, &mut inputs, inputs_max).await?
        } else if let Work::Purge { segment, .. } = self.job.work {
            purge::plan_indexed(self, &mut inputs, segment, inputs_max).await?
        } else {
            // Step 2: find the split traces, and those for which log records wait.
            split_traces = match split::find(self, &mut inputs).await? {
                Search::Found(found) => found,
                Search::IndexedBefore(ids) => return Ok(Ending::IndexedBefore(ids)),
            };
            logged = Box::pin(logged::find(self, &mut inputs, &mut split_traces)).await?;
            self.runner.release_after(spans_of(new)).await;
            split_traces.traces.retain(|pieces| !self.deletions.deletes(pieces[0].trace));
            // Step 3: replace the new blocks that an open deletion changes.
            purge::plan_new(self, &mut inputs, &hidden_by(split_traces.traces.iter().flatten()))
                .await?
        };
        split_traces.listed.retain(|trace| !self.deletions.deletes(trace.id));
        let mut vacated_by_input = split_traces.vacating();
        let mut traces_to_copy = std::mem::take(&mut split_traces.traces);

        // Step 4: choose the small blocks that are merged.
        let split_rows = hidden_by(traces_to_copy.iter().flatten());
        let merged = small::choose(self, &mut inputs, &plan, &split_rows).await?;
        // Two segments that have not been compared yet may share a trace. If its part moves out of
        // one of them, only the new segment can still find the other part.
        let is_uncompared = self.manifest.segments.iter().any(|segment| segment.compared_from > 0);
        let mut rewritten_inputs = merged.inputs.union(&plan.inputs).chain(&logged.inputs);
        if is_uncompared && rewritten_inputs.any(|&at| inputs[at].serial.is_some()) {
            split_traces.compared_from = self.manifest.next_serial;
        }

        // Step 5: copy the traces of steps 2 to 4 to patches. Deleted traces become hidden like the
        // others, but are not copied.
        traces_to_copy.extend(plan.pieces.drain(..).chain(merged.pieces).map(|piece| vec![piece]));
        let newly_hidden = hidden_by(traces_to_copy.iter().flatten());
        for at in newly_hidden.keys().chain(&merged.inputs).copied().collect::<BTreeSet<_>>() {
            purge::examine(self, &mut inputs, at).await?;
        }
        traces_to_copy.retain(|pieces| !self.deletions.deletes(pieces[0].trace));
        let sorted_traces = patches::sort(self, &inputs, traces_to_copy);
        let mut patch_blocks = patches.write(self, &inputs, &plan, &logged, sorted_traces).await?;

        // The last patch replaces the inputs that have no visible rows left.
        // Only a patch can take over the `wal` of a block, even of one without spans.
        let is_emptied = |at: usize| {
            let is_touched = newly_hidden.contains_key(&at) || merged.inputs.contains(&at);
            let is_hidden = is_touched && inputs[at].visible_spans(newly_hidden.get(&at)) == 0;
            !patch_blocks.is_empty() && (is_hidden || plan.inputs.contains(&at))
        };
        let (emptied, staying): (Vec<usize>, Vec<usize>) =
            (0..inputs.len()).partition(|&at| is_emptied(at));
        if let Some((last, _)) = patch_blocks.last_mut() {
            let metas = || emptied.iter().map(|&at| &inputs[at].meta);
            last.replaces = metas().map(|meta| meta.id).collect();
            last.wal = WalRange::merge(metas().flat_map(|meta| meta.wal.clone()).collect());
        }
        let deletion_changes = purge::met(self, &inputs, &newly_hidden, &emptied);

        // Step 6: write the segment. Its members are the new blocks that stay, and the patches. It
        // also gets the deletion vectors of the older blocks that have lost rows.
        let mut members = Vec::new();
        let mut hidden_rows = DeletionVectors::default();
        for at in staying.into_iter().filter(|&at| inputs[at].serial.is_none()) {
            let serial = self.manifest.next_serial + members.len() as u64;
            let meta = inputs[at].meta.clone();
            let hidden = newly_hidden.get(&at).cloned();
            hidden_rows.0.extend(hidden.clone().map(|rows| (serial, rows)));
            for position in vacated_by_input.remove(&at).unwrap_or_default() {
                let serials = &mut split_traces.vacated[position].1;
                *serials = serials.with(&Ranges::of([serial]));
            }
            let origin = if meta.downsampled.is_some() { Origin::Unknown } else { Origin::Itself };
            let hidden = hidden.unwrap_or_default();
            members.push(SurveyedBlock { serial, meta, hidden, is_patch: false, origin });
        }
        for (meta, origin) in patch_blocks {
            let (serial, meta) = (self.manifest.next_serial + members.len() as u64, Arc::new(meta));
            let hidden = Ranges::default();
            members.push(SurveyedBlock { serial, meta, hidden, is_patch: true, origin });
        }
        for (&at, rows) in &newly_hidden {
            // A block that is downsampled now is dropped as a whole.
            if let Some(serial) = inputs[at].serial.filter(|_| !inputs[at].is_downsampled_now) {
                hidden_rows.0.insert(serial, rows.clone());
            }
        }

        let mut out = SegmentWriter::new(self.runner.store.clone(), self.tenant, self.job.id);
        let mut segment = None;
        if !members.is_empty() {
            let count = new.len().max(plan.inputs.len());
            let surveyed = survey::read(self, &members, count > 1, &mut out).await?;
            let Some(surveyed) = surveyed else { return Ok(Ending::TooLarge(count)) };
            let (mut sections, blocks);
            (sections, blocks, out) = surveyed.write(self, &members, out).await?;
            if let (Some(downsampling), Some(tables)) = (&self.downsampling, &mut sections.tables) {
                Box::pin(downsampling.count_discarded(
                    self,
                    &inputs,
                    &plan,
                    &newly_hidden,
                    tables,
                    &mut out,
                ))
                .await?;
            }
            let sections = IndexSegment {
                compared_from: split_traces.compared_from,
                ..self.with_inputs(sections, &inputs, &plan, &deletion_changes)
            };
            segment = Some(self.describe(sections, &blocks, &hidden_rows, &mut out)?);
        }

        // The report, from which the scheduler computes the next manifest.
        let of_patch =
            |member: &SurveyedBlock| member.is_patch.then_some((member.serial, member.meta.id));
        let of_emptied = |&at: &usize| (inputs[at].serial, inputs[at].meta.clone());
        let indexed = Indexed {
            first_serial: self.manifest.next_serial,
            segment,
            blocks: new.iter().map(|meta| meta.id).collect(),
            patches: members.iter().filter_map(of_patch).collect(),
            emptied: emptied.iter().map(of_emptied).collect(),
            split: split_traces.listed,
            vacated: self.manifest.vacated_with(split_traces.vacated),
            examined: split_traces.examined,
            unreadable: Vec::new(),
            inputs: Ranges::of(plan.inputs.iter().filter_map(|&at| inputs[at].serial)),
            downsampled: plan.downsampled,
            deletions: self.deletions.ids(),
            met: deletion_changes,
            purged_segments: plan.purged_segments,
            purged_serials: plan.purged_serials,
            log_records: logged.objects,
        };
        Ok(Ending::Prepared(Box::new((indexed, out))))
    }

    /// Adds the facts that follow from the replaced blocks to `segment`.
    fn with_inputs(
        &self,
        segment: IndexSegment,
        inputs: &InputBlocks,
        plan: &Plan,
        met: &[Met],
    ) -> IndexSegment {
        let replaced = || plan.inputs.iter().map(|&at| &inputs[at]);
        // Its tables of discarded spans and its gaps concern the times of spans that no patch has.
        let mut times: Ranges = replaced().flat_map(|it| it.times.ranges().to_vec()).collect();
        let arrival = replaced().map(|it| it.meta.created_unix_nano).max().unwrap_or(0);
        if self.downsampling.as_ref().is_some_and(|it| it.only.is_some()) {
            // Kept traces may stay for years. A dropped span with a wrong end must not make queries read them.
            times = downsampled_seconds(&times, arrival);
        }
        let is_complete = |input: &InputBlock| {
            let segment = input.serial.and_then(|serial| self.manifest.segment_of(serial));
            input.meta.downsampled.is_none() || segment.is_some_and(|it| it.has_kept_all)
        };
        IndexSegment {
            has_kept_all: self.downsampling.as_ref().is_none_or(|it| it.keeps_all)
                && inputs.iter().any(InputBlock::has_weights)
                && inputs.iter().all(is_complete),
            last_arrival_unix_nano: arrival,
            times: met.iter().fold(times, |all, met| all.with(&met.times)),
            stage_nanos: plan.stage_nanos,
            purged_of: self.deletions.ids(),
            clean_of: self.deletions.ids(),
            ..segment
        }
    }

    /// Appends the sections `blocks` and `hidden`, and adds them and their sums to `segment`.
    fn describe(
        &self,
        segment: IndexSegment,
        blocks: &Blocks,
        hidden: &DeletionVectors,
        out: &mut SegmentWriter,
    ) -> Result<IndexSegment> {
        let all: &[Arc<IndexedBlock>] = &blocks.blocks;
        let metas = || all.iter().map(|block| &*block.meta);
        let arrivals = || metas().map(|meta| meta.created_unix_nano);
        let times: Ranges = all.iter().flat_map(|block| block.times.ranges().to_vec()).collect();
        Ok(IndexSegment {
            id: self.job.id,
            first_arrival_unix_nano: arrivals().min().unwrap_or_default(),
            last_arrival_unix_nano: arrivals().fold(segment.last_arrival_unix_nano, u64::max),
            serials: Ranges::of(all.iter().map(|block| block.serial)),
            times: times.with(&segment.times).coarsened(SEGMENT_TIMES_MAX),
            hides: Ranges::of(hidden.0.keys().copied()).coarsened(HIDES_MAX),
            totals: metas().map(Totals::of).fold(Totals::default(), Totals::plus),
            blocks: out.append(&blocks.encode()?),
            hidden: if hidden.0.is_empty() { None } else { Some(out.append(&hidden.encode()?)) },
            has_weights: metas().any(|meta| meta.downsampled.is_some()),
            has_gaps: metas()
                .any(|meta| meta.downsampled.is_some_and(|downsampled| downsampled.has_gaps)),
            kept_until_unix_nano: earliest_kept_end(metas()),
            ..segment
        })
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
