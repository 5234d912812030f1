//! One attempt of an indexing job: steps 2 to 6 of the table in the parent module.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use skein_base::error::Result;
use skein_catalog::{
    BlockMeta, WalRange,
    manifest::{IndexSegment, Totals},
    ranges::Ranges,
    segment::{Blocks, DeletionVectors, IndexedBlock, SegmentWriter},
};
use skein_source::indexed::downsampled_seconds;
use skein_spans::BlockId;

use super::{
    IndexJob, Plan, hidden_by,
    inputs::{InputBlock, InputBlocks},
    logged::{self, Logged},
    patches::{self, Origin, Patches},
    purge,
    small::{self, Merged},
    spans_of,
    split::{self, Found, Search},
    survey::{self, SurveyedBlock},
};
use crate::jobs::{
    HIDES_MAX, SEGMENT_TIMES_MAX, Work, earliest_kept_end,
    outcome::{Indexed, Met},
};

/// The end of one attempt.
pub(super) enum Ending {
    /// Only the report is not written yet.
    Prepared(Box<(Indexed, SegmentWriter)>),
    /// These blocks are not new.
    IndexedBefore(Vec<BlockId>),
    /// The postings of this many inputs need too much memory.
    TooLarge(usize),
}

/// The state that the steps of one attempt share.
struct Attempt<'a> {
    indexing: &'a IndexJob<'a>,
    /// The new blocks, followed by the indexed blocks that the steps have opened.
    inputs: InputBlocks,
    plan: Plan,
    split_traces: Found,
    logged: Logged,
}

/// The effect of step 5 on the inputs, which are named by their positions.
struct InputChanges {
    /// The rows that patches have taken over.
    newly_hidden: BTreeMap<usize, Ranges>,
    /// The inputs without visible rows, which the last patch replaces.
    emptied: Vec<usize>,
    /// The other inputs.
    staying: Vec<usize>,
    deletion_changes: Vec<Met>,
}

/// Runs steps 2 to 6 on the `new` blocks, and prepares the report.
pub(super) async fn run(
    indexing: &IndexJob<'_>,
    new: &[Arc<BlockMeta>],
    inputs_max: usize,
    patches: &mut Patches,
) -> Result<Ending> {
    let mut attempt = Attempt {
        indexing,
        inputs: InputBlocks::of_new(new),
        plan: Plan::default(),
        split_traces: Found { listed: indexing.manifest.split.clone(), ..Found::default() },
        logged: Logged::default(),
    };

    // Only the choice of traces depends on the kind of job. Downsampling and purging have no new
    // blocks, so they skip step 2.
    if let Some(downsampling) = &indexing.downsampling {
        attempt.plan = downsampling.plan(indexing, &mut attempt.inputs, inputs_max).await?;
    } else if let Work::Purge { segment, .. } = indexing.job.work {
        attempt.plan =
            purge::plan_indexed(indexing, &mut attempt.inputs, segment, inputs_max).await?;
    } else {
        attempt.split_traces = match split::find(indexing, &mut attempt.inputs).await? {
            Search::Found(found) => found,
            Search::IndexedBefore(ids) => return Ok(Ending::IndexedBefore(ids)),
        };
        attempt.apply_logs_and_deletions(new).await?;
    }
    attempt.split_traces.listed.retain(|trace| !indexing.deletions.deletes(trace.id));
    let vacated_by_input = attempt.split_traces.vacating();

    let merged = attempt.choose_small_blocks().await?;
    let (changes, patch_blocks) = attempt.copy_traces(merged, patches).await?;
    let (members, hidden_rows) = attempt.list_members(&changes, patch_blocks, vacated_by_input);

    let mut out =
        SegmentWriter::new(indexing.runner.store.clone(), indexing.tenant, indexing.job.id);
    let mut segment = None;
    if !members.is_empty() {
        let count = new.len().max(attempt.plan.inputs.len());
        let surveyed = survey::read(indexing, &members, count > 1, &mut out).await?;
        let Some(surveyed) = surveyed else { return Ok(Ending::TooLarge(count)) };
        let (mut sections, blocks);
        (sections, blocks, out) = surveyed.write(indexing, &members, out).await?;
        attempt.count_discarded(&changes, &mut sections, &mut out).await?;
        let sections = IndexSegment {
            compared_from: attempt.split_traces.compared_from,
            ..attempt.with_inputs(sections, &changes.deletion_changes)
        };
        segment = Some(attempt.describe(sections, &blocks, &hidden_rows, &mut out)?);
    }
    let indexed = attempt.into_report(new, &members, changes, segment);
    Ok(Ending::Prepared(Box::new((indexed, out))))
}

impl Attempt<'_> {
    /// Ends step 2 with the traces for which log records wait. Then step 3 replaces the new blocks
    /// that an open deletion changes.
    async fn apply_logs_and_deletions(&mut self, new: &[Arc<BlockMeta>]) -> Result<()> {
        let indexing = self.indexing;
        self.logged =
            Box::pin(logged::find(indexing, &mut self.inputs, &mut self.split_traces)).await?;
        indexing.runner.release_after(spans_of(new)).await;
        self.split_traces.traces.retain(|pieces| !indexing.deletions.deletes(pieces[0].trace));
        let split_rows = hidden_by(self.split_traces.traces.iter().flatten());
        self.plan = purge::plan_new(indexing, &mut self.inputs, &split_rows).await?;
        Ok(())
    }

    /// Step 4: chooses the small blocks that are merged.
    async fn choose_small_blocks(&mut self) -> Result<Merged> {
        let manifest = self.indexing.manifest;
        let split_rows = hidden_by(self.split_traces.traces.iter().flatten());
        let merged =
            small::choose(self.indexing, &mut self.inputs, &self.plan, &split_rows).await?;
        // Two segments that have not been compared yet may share a trace. If its part moves out of
        // one of them, only the new segment can still find the other part.
        let is_uncompared = manifest.segments.iter().any(|segment| segment.compared_from > 0);
        let mut rewritten_inputs =
            merged.inputs.union(&self.plan.inputs).chain(&self.logged.inputs);
        if is_uncompared && rewritten_inputs.any(|&at| self.inputs[at].serial.is_some()) {
            self.split_traces.compared_from = manifest.next_serial;
        }
        Ok(merged)
    }

    /// Step 5: copies the traces of steps 2 to 4 to patches, and returns those too. Deleted traces
    /// become hidden like the others, but are not copied.
    async fn copy_traces(
        &mut self,
        merged: Merged,
        patches: &mut Patches,
    ) -> Result<(InputChanges, Vec<(BlockMeta, Origin)>)> {
        let indexing = self.indexing;
        let mut traces = std::mem::take(&mut self.split_traces.traces);
        traces.extend(self.plan.pieces.drain(..).chain(merged.pieces).map(|piece| vec![piece]));
        let newly_hidden = hidden_by(traces.iter().flatten());
        let touched: BTreeSet<usize> = newly_hidden.keys().chain(&merged.inputs).copied().collect();
        for &at in &touched {
            purge::examine(indexing, &mut self.inputs, at).await?;
        }
        traces.retain(|pieces| !indexing.deletions.deletes(pieces[0].trace));
        let inputs = &self.inputs;
        let sorted = patches::sort(indexing, inputs, traces);
        let mut patch_blocks =
            patches.write(indexing, inputs, &self.plan, &self.logged, sorted).await?;

        // The last patch replaces the inputs that have no visible rows left.
        // Only a patch can take over the `wal` of a block, even of one without spans.
        let is_emptied = |at: usize| {
            let is_hidden =
                touched.contains(&at) && inputs[at].visible_spans(newly_hidden.get(&at)) == 0;
            !patch_blocks.is_empty() && (is_hidden || self.plan.inputs.contains(&at))
        };
        let (emptied, staying): (Vec<usize>, Vec<usize>) =
            (0..inputs.len()).partition(|&at| is_emptied(at));
        if let Some((last, _)) = patch_blocks.last_mut() {
            let metas = || emptied.iter().map(|&at| &inputs[at].meta);
            last.replaces = metas().map(|meta| meta.id).collect();
            last.wal = WalRange::merge(metas().flat_map(|meta| meta.wal.clone()).collect());
        }
        let deletion_changes = purge::met(indexing, inputs, &newly_hidden, &emptied);
        Ok((InputChanges { newly_hidden, emptied, staying, deletion_changes }, patch_blocks))
    }

    /// Begins step 6. The members of the segment are the new blocks that stay, and the patches. It
    /// also gets the deletion vectors of all blocks that have lost rows.
    fn list_members(
        &mut self,
        changes: &InputChanges,
        patch_blocks: Vec<(BlockMeta, Origin)>,
        mut vacated_by_input: HashMap<usize, Vec<usize>>,
    ) -> (Vec<SurveyedBlock>, DeletionVectors) {
        let inputs = &self.inputs;
        let first_serial = self.indexing.manifest.next_serial;
        let mut members = Vec::new();
        let mut hidden_rows = DeletionVectors::default();
        for &at in changes.staying.iter().filter(|&&at| inputs[at].serial.is_none()) {
            let serial = first_serial + members.len() as u64;
            let meta = inputs[at].meta.clone();
            let hidden = changes.newly_hidden.get(&at).cloned();
            hidden_rows.0.extend(hidden.clone().map(|rows| (serial, rows)));
            for position in vacated_by_input.remove(&at).unwrap_or_default() {
                let serials = &mut self.split_traces.vacated[position].1;
                *serials = serials.with(&Ranges::of([serial]));
            }
            let origin = if meta.downsampled.is_some() { Origin::Unknown } else { Origin::Itself };
            let hidden = hidden.unwrap_or_default();
            members.push(SurveyedBlock { serial, meta, hidden, is_patch: false, origin });
        }
        for (meta, origin) in patch_blocks {
            let serial = first_serial + members.len() as u64;
            let meta = Arc::new(meta);
            let hidden = Ranges::default();
            members.push(SurveyedBlock { serial, meta, hidden, is_patch: true, origin });
        }
        for (&at, rows) in &changes.newly_hidden {
            // A block that is downsampled now is dropped as a whole.
            if let Some(serial) = inputs[at].serial.filter(|_| !inputs[at].is_downsampled_now) {
                hidden_rows.0.insert(serial, rows.clone());
            }
        }
        (members, hidden_rows)
    }

    /// Adds the tables of the spans that a downsampling job discards to `segment`.
    async fn count_discarded(
        &self,
        changes: &InputChanges,
        segment: &mut IndexSegment,
        out: &mut SegmentWriter,
    ) -> Result<()> {
        let (Some(downsampling), Some(tables)) = (&self.indexing.downsampling, &mut segment.tables)
        else {
            return Ok(());
        };
        let Self { indexing, inputs, plan, .. } = self;
        Box::pin(downsampling.count_discarded(
            indexing,
            inputs,
            plan,
            &changes.newly_hidden,
            tables,
            out,
        ))
        .await
    }

    /// Adds the facts that follow from the replaced blocks to `segment`.
    fn with_inputs(&self, segment: IndexSegment, met: &[Met]) -> IndexSegment {
        let Self { indexing, inputs, plan, .. } = self;
        let replaced = || plan.inputs.iter().map(|&at| &inputs[at]);
        // Its tables of discarded spans and its gaps concern the times of spans that no patch has.
        let mut times: Ranges = replaced().flat_map(|it| it.times.ranges().to_vec()).collect();
        let arrival = replaced().map(|it| it.meta.created_unix_nano).max().unwrap_or(0);
        if indexing.downsampling.as_ref().is_some_and(|it| it.only.is_some()) {
            // Kept traces may stay for years. A dropped span with a wrong end must not make queries read them.
            times = downsampled_seconds(&times, arrival);
        }
        let is_complete = |input: &InputBlock| {
            let segment = input.serial.and_then(|serial| indexing.manifest.segment_of(serial));
            input.meta.downsampled.is_none() || segment.is_some_and(|it| it.has_kept_all)
        };
        IndexSegment {
            has_kept_all: indexing.downsampling.as_ref().is_none_or(|it| it.keeps_all)
                && inputs.iter().any(InputBlock::has_weights)
                && inputs.iter().all(is_complete),
            last_arrival_unix_nano: arrival,
            times: met.iter().fold(times, |all, met| all.with(&met.times)),
            stage_nanos: plan.stage_nanos,
            purged_of: indexing.deletions.ids(),
            clean_of: indexing.deletions.ids(),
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
            id: self.indexing.job.id,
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

    /// Returns the report, from which the scheduler computes the next manifest.
    fn into_report(
        self,
        new: &[Arc<BlockMeta>],
        members: &[SurveyedBlock],
        changes: InputChanges,
        segment: Option<IndexSegment>,
    ) -> Indexed {
        let Self { indexing, inputs, plan, split_traces, logged } = self;
        let of_patch =
            |member: &SurveyedBlock| member.is_patch.then_some((member.serial, member.meta.id));
        let of_emptied = |&at: &usize| (inputs[at].serial, inputs[at].meta.clone());
        Indexed {
            first_serial: indexing.manifest.next_serial,
            segment,
            blocks: new.iter().map(|meta| meta.id).collect(),
            patches: members.iter().filter_map(of_patch).collect(),
            emptied: changes.emptied.iter().map(of_emptied).collect(),
            split: split_traces.listed,
            vacated: indexing.manifest.vacated_with(split_traces.vacated),
            examined: split_traces.examined,
            unreadable: Vec::new(),
            inputs: Ranges::of(plan.inputs.iter().filter_map(|&at| inputs[at].serial)),
            downsampled: plan.downsampled,
            deletions: indexing.deletions.ids(),
            met: changes.deletion_changes,
            purged_segments: plan.purged_segments,
            purged_serials: plan.purged_serials,
            log_records: logged.objects,
        }
    }
}
