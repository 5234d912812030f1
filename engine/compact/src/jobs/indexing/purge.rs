//! Finds the blocks that deletions must change. Such a block is replaced as a whole, since hiding
//! rows would leave their bytes in the store.

use std::{collections::BTreeMap, sync::Arc};

use skein_base::error::Result;
use skein_catalog::{
    lookback::holders_of_hashes, manifest::IndexSegment, ranges::Ranges, segment::IndexedBlock,
};
use skein_spans::BlockId;

use super::{
    IndexJob, Plan,
    budget::Budget,
    inputs::{InputBlocks, Piece},
};
use crate::jobs::{deletions::Finding, outcome::Met};

/// Replaces the new blocks that have findings. `newly_hidden` has the rows of split traces by
/// input. Errors: those of the store, `Data`.
pub(super) async fn plan_new(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    newly_hidden: &BTreeMap<usize, Ranges>,
) -> Result<Plan> {
    let mut plan = Plan { stage_nanos: inputs.new_stage_nanos(), ..Plan::default() };
    for at in 0..inputs.new_blocks().len() {
        if examine(indexing, inputs, at).await? {
            replace(indexing, inputs, at, newly_hidden.get(&at), &mut plan).await?;
        }
    }
    Ok(plan)
}

/// Examines the segments that are not purged, beginning with `first`, until one has blocks with
/// findings. Replaces up to `inputs_max` of these. Errors: those of the store, `Data`.
pub(super) async fn plan_indexed(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    first: BlockId,
    inputs_max: usize,
) -> Result<Plan> {
    let (all, hashes) = (&indexing.manifest.segments, indexing.deletions.hashes());
    let mut segments: Vec<&Arc<IndexSegment>> =
        all.iter().filter(|segment| !indexing.deletions.have_purged(segment)).collect();
    segments.sort_by_key(|segment| segment.id != first);
    let (mut plan, mut budget) = (Plan::default(), Budget::for_copying(indexing));
    for segment in segments {
        let own = std::slice::from_ref(segment);
        let mut blocks = Vec::new();
        if segment.totals.blocks > 0 {
            let hits = holders_of_hashes(&indexing.segments, indexing.tenant, own, &hashes).await?;
            let serials = hits.into_iter().map(|(_, serial)| serial);
            let serials = Ranges::of(serials.filter(|&serial| !was_examined(indexing, serial)));
            if !serials.is_empty() {
                let keep = |block: &IndexedBlock| serials.contains(block.serial);
                blocks = indexing.segments.visible(indexing.tenant, all, own, &keep).await?;
            }
        }
        let mut left = Vec::new();
        for visible in blocks {
            let (serial, meta) = (visible.block.serial, visible.block.meta.clone());
            if plan.inputs.len() >= inputs_max || !budget.has_room_for(&meta) {
                left.push(serial..u64::MAX);
                break;
            }
            let at = inputs.add(visible);
            let mut has_findings = Ok(false);
            if !indexing.reads.is_corrupt(meta.id) {
                has_findings = match indexing.reads.clone().open_input(meta.clone()).await {
                    Ok(_) => examine(indexing, inputs, at).await,
                    Err(error) => Err(error),
                };
            }
            if indexing.reads.is_corrupt(meta.id) {
                left.push(serial..serial + 1);
            } else if has_findings? {
                budget.take(&meta);
                replace(indexing, inputs, at, None, &mut plan).await?;
            } else {
                indexing.reads.close(&[meta.id]);
            }
        }
        if left.is_empty() {
            plan.purged_segments.push(segment.id);
        } else {
            let done = segment.serials.without(&left.into_iter().collect());
            plan.purged_serials = plan.purged_serials.with(&done);
        }
        if !plan.inputs.is_empty() {
            plan.stage_nanos = segment.stage_nanos;
            break;
        }
    }
    Ok(plan)
}

/// Returns true if an earlier purge with all these deletions has found nothing in a block.
fn was_examined(indexing: &IndexJob<'_>, serial: u64) -> bool {
    let mut purges = indexing.deletions.iter().map(|it| indexing.manifest.purge_of(it.id));
    purges.all(|purge| purge.is_some_and(|it| it.examined.contains(serial)))
}

/// Looks for findings in an input, once, and returns true if it has any. Errors: those of the store,
/// `Data`.
pub(super) async fn examine(
    indexing: &IndexJob<'_>,
    inputs: &mut InputBlocks,
    at: usize,
) -> Result<bool> {
    let input = &inputs[at];
    if let Some(findings) = &input.findings {
        return Ok(!findings.is_empty());
    }
    let segment = input.serial.and_then(|serial| indexing.manifest.segment_of(serial));
    let mut findings = Vec::new();
    if !indexing.deletions.is_empty()
        && !segment.is_some_and(|it| indexing.deletions.have_purged(it))
    {
        let source = indexing.reads.clone().open(input.meta.clone()).await?;
        let found = indexing.deletions.findings(&source).await;
        for Finding { deletion, trace, rows } in indexing.reads.checked(&input.meta, found).await? {
            findings.push((deletion, Piece::new(at, &source, trace, rows)));
        }
    }
    findings.sort_by_key(|(_, piece)| piece.trace);
    let has_findings = !findings.is_empty();
    inputs[at].findings = Some(findings);
    Ok(has_findings)
}

/// Adds an input and its visible traces to the plan.
async fn replace(
    indexing: &IndexJob<'_>,
    inputs: &InputBlocks,
    at: usize,
    newly_hidden: Option<&Ranges>,
    plan: &mut Plan,
) -> Result<()> {
    let source = indexing.reads.clone().open(inputs[at].meta.clone()).await?;
    let hidden = inputs[at].hidden.with(newly_hidden.unwrap_or(&Ranges::default()));
    plan.inputs.insert(at);
    plan.pieces.extend(Piece::visible(at, &source, &hidden));
    Ok(())
}

/// Returns the work that the indexing job has done for each deletion. `hidden` has the rows that it has
/// copied or removed, and `emptied` the inputs that it replaces, ascending.
pub(super) fn met(
    indexing: &IndexJob<'_>,
    inputs: &InputBlocks,
    hidden: &BTreeMap<usize, Ranges>,
    emptied: &[usize],
) -> Vec<Met> {
    let of_deletion = |(number, deletion): (usize, BlockId)| {
        let (mut met, mut times) = (Met { deletion, ..Met::default() }, Vec::new());
        for (at, input) in inputs.iter().enumerate() {
            let (is_emptied, known) = (emptied.binary_search(&at).is_ok(), times.len());
            for (_, piece) in input.findings.iter().flatten().filter(|(own, _)| *own == number) {
                if is_emptied || hidden.get(&at).is_some_and(|rows| rows.overlaps(&piece.rows)) {
                    times.push(piece.seconds.clone());
                    times.extend(piece.may_lack_starts.then_some(0..1));
                    met.spans += if input.hidden.overlaps(&piece.rows) { 0 } else { piece.spans() };
                }
            }
            if times.len() > known {
                met.replaced.extend(is_emptied.then_some(input.meta.id));
            }
        }
        (!times.is_empty()).then(|| Met { times: times.into_iter().collect(), ..met })
    };
    indexing.deletions.ids().into_iter().enumerate().filter_map(of_deletion).collect()
}
