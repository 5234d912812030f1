//! Chooses between adding blocks and a rollback, and completes the report.

use std::{collections::BTreeSet, sync::Arc};

use skein_base::error::Result;
use skein_catalog::{
    manifest::{IndexSegment, Manifest},
    ranges::Ranges,
};
use skein_spans::BlockId;

use super::{
    Context, Report, Side, State,
    inventory::Index,
    planner::{Changes, Draft, Planner},
    staging::Addition,
    survey::Survey,
    unreadable,
};
use crate::retention::has_outlived;

/// Before a rollback, the blocks that arrived within this time of the newest one are appended.
const EARLY_NANOS: u64 = 48 * 3_600 * 1_000_000_000;

/// The changes with the facts that they rest on.
pub(super) struct Plan {
    pub(super) survey: Survey,
    pub(super) changes: Changes,
    pub(super) report: Report,
}

/// Plans, and verifies the blocks of the source that the plan would copy.
pub(super) async fn dry_run(context: &Context, state: &mut State) -> Result<Report> {
    let records = unreadable::find(context).await?;
    if !records.is_empty() {
        return Ok(Report {
            repaired_records: records.into_iter().map(|(path, _)| path.into()).collect(),
            warnings: vec!["the rest of the plan depends on these unreadable objects".to_owned()],
            ..Report::default()
        });
    }
    loop {
        let Plan { survey, changes, report } = plan(context, state).await?;
        let repairs = survey.repairs.into_values().filter(|it| it.needs_files).map(|it| it.meta);
        let additions = changes.additions().into_iter().filter(|it| it.side == Side::Source);
        let metas: Vec<_> = additions.map(|it| it.meta).chain(repairs).collect();
        let corrupt = state.verdicts.corrupt_in_source();
        state.verdicts.verify(context, Side::Source, &metas).await?;
        if state.verdicts.corrupt_in_source() == corrupt {
            return Ok(report);
        }
    }
}

/// Reads both stores and makes a plan. Errors: see [`Restore::plan`](super::Restore::plan).
pub(super) async fn plan(context: &Context, state: &mut State) -> Result<Plan> {
    let survey = Survey::read(context, state).await?;
    let verdicts = &mut state.verdicts;
    let must_roll_back = context.cancelled.is_some() && survey.source.manifest.is_some();
    let Draft { mut changes, mut report, has_present_blocks } =
        Planner::new(context, verdicts, &survey).run(must_roll_back).await?;
    let is_all_outdated = report.outdated_blocks > 0 && report.blocks + state.done.blocks == 0;
    if !must_roll_back && may_roll_back(context, &survey) {
        // Only a checkpoint is certain to have all blocks, so a backup needs a better reason.
        let is_better = report.estimated_segments > 0
            || context.backup.is_none() && (changes.needs_lock || is_premature(context, &survey));
        let gained = |index: &Index| missing_counts(context, &survey, index, &survey.target.index);
        if is_better || gained(&survey.source) > 0 {
            let Draft { changes: rollback, report: facts, .. } =
                Planner::new(context, verdicts, &survey).run(true).await?;
            let exact_segments = gained(&rollback.index);
            if exact_segments > 0
                || is_better && facts.estimated_segments <= report.estimated_segments
            {
                // A rollback copies blocks without the comparison that yields these facts.
                let Report { spans, left_out, warnings, .. } = report;
                // It may bring back a downsampled block where the first draft took the full one.
                let copied: u64 = rollback.copied.values().map(|it| it.meta.total_spans).sum();
                let spans = spans.min(copied + facts.spans);
                report = Report { spans, left_out, warnings, exact_segments, ..facts };
                changes = Changes { early: early(context, &changes, &rollback), ..rollback };
            }
        }
    }
    let is_reduced = survey.grace.as_ref().is_some_and(|it| it.is_reduced(&context.settings));
    // Correct settings may retain only the counts of the source's spans.
    let retains_nothing = !has_present_blocks && report.blocks + report.exact_segments == 0;
    if is_all_outdated && (is_reduced || retains_nothing) {
        report.problems.push(
            "these settings would remove the blocks again at once; correct the retention first, and name the corrected configuration after --".to_owned(),
        );
    }
    report.warnings.extend(verdicts.deleted.iter().map(|id| {
        format!("block {id} of the source was deleted before it could be copied: its spans are restored only if another block has them")
    }));
    complete(context, &survey, &changes, &mut report);
    report.add_earlier(&state.done);
    Ok(Plan { survey, changes, report })
}

/// Returns the newest blocks that both plans copy whole, and that no table of discarded spans
/// concerns. A running scheduler indexes them in vain, so the older ones wait for the rollback.
fn early(context: &Context, append: &Changes, rollback: &Changes) -> Vec<Addition> {
    let is_whole = |it: &&Addition| it.keeps_id && it.rows.is_none();
    let additions = rollback.additions();
    let shared: BTreeSet<BlockId> =
        additions.iter().filter(is_whole).map(|it| it.meta.id).collect();
    let newest = additions.iter().map(|it| it.meta.created_unix_nano).max().unwrap_or_default();
    let retention = context.settings.block_retention;
    let is_early = |Addition { meta, .. }: &&Addition| {
        !append.needs_lock
            && shared.contains(&meta.id)
            && newest.saturating_sub(meta.created_unix_nano) <= EARLY_NANOS
            && !has_outlived(meta.created_unix_nano, retention, context.now())
            && meta.downsampled.is_none()
            && rollback.index.origins_of(meta).is_empty()
    };
    append.added.iter().filter(is_whole).filter(is_early).cloned().collect()
}

/// Returns true if the source's manifest can replace that of the store without a loss.
fn may_roll_back(context: &Context, survey: &Survey) -> bool {
    survey.source.manifest.is_some()
        && !context.is_partial()
        && survey.erasures.allows_rollback
        && survey.backup.as_ref().is_none_or(|backup| backup.accounts_for(&survey.target.index))
}

/// Returns true if blocks were downsampled too early. Even if they have all spans, metrics report gaps.
fn is_premature(context: &Context, Survey { target, source, .. }: &Survey) -> bool {
    let (own, retention) = (target.index.manifest.iter(), context.settings.block_retention);
    let mut newer = own.flat_map(|it| it.counts_missing_in(source.manifest.as_ref()));
    newer.any(|it| !has_outlived(it.last_arrival_unix_nano, retention, context.now()))
}

fn sound_manifest(index: &Index) -> Option<Manifest> {
    let mut manifest = index.manifest.clone()?;
    manifest.segments.retain(|segment| !index.corrupt.contains(&segment.id));
    Some(manifest)
}

/// Returns the number of segments with exact counts that `index` has and `other` lacks.
fn missing_counts(context: &Context, survey: &Survey, index: &Index, other: &Index) -> u64 {
    let Some(manifest) = sound_manifest(index) else { return 0 };
    let (own, longest) = (sound_manifest(other), context.settings.longest_retention());
    let stays = |segment: &&Arc<IndexSegment>| {
        context.options.seconds.as_ref().is_none_or(|it| segment.times.overlaps(it))
            && survey.named_seconds.as_ref().is_none_or(|it| segment.times.meets(it))
            && (context.options.ignores_retention
                || !has_outlived(segment.first_arrival_unix_nano, longest, context.now()))
    };
    manifest.counts_missing_in(own.as_ref()).into_iter().filter(stays).count() as u64
}

/// Returns the number of segments that lose the exact counts of only a patch with weights. Such a patch
/// has the late spans of downsampled traces. This loss is too small to justify a rollback.
fn segments_with_estimated_patches(before: &Index, after: &Index) -> u64 {
    let weighted = after
        .blocks
        .values()
        .filter(|it| it.origin() == Some(it.serial) && it.meta.downsampled.is_some());
    let weighted = Ranges::of(weighted.map(|block| block.serial));
    let whole = before.segments().iter().filter(|it| !it.is_cut && !it.counts_downsampled());
    let whole: BTreeSet<BlockId> = whole.map(|segment| segment.id).collect();
    let cut = after.segments().iter().filter(|it| it.is_cut && whole.contains(&it.id));
    cut.filter(|segment| segment.serials.meets(&weighted)).count() as u64
}

/// Adds the facts that do not depend on the kind of plan.
fn complete(context: &Context, survey: &Survey, changes: &Changes, report: &mut Report) {
    let erasures = &survey.erasures;
    let left_behind = missing_counts(context, survey, &survey.source, &changes.index);
    report.estimated_segments = report.estimated_segments.max(left_behind)
        + segments_with_estimated_patches(&survey.target.index, &changes.index);
    if report.estimated_segments == 0 && !changes.origins.is_empty() {
        report.warnings.push("metrics of the restored, downsampled days are estimates".to_owned());
    }
    report.source_blocks = survey.candidates.len() as u64;
    report.repaired_blocks = survey.repairs.keys().copied().collect();
    report.kept_traces = survey.new_kept.len() as u64;
    report.requests = (erasures.to_open.len() + erasures.receipts.len()) as u64;
    report.undone = erasures.undone.iter().map(|deletion| deletion.id).collect();
    report.cancelled.clone_from(&erasures.to_cancel);
    report.problems.extend(survey.problems.iter().cloned());
    // A backup lacks the marks of replaced blocks, and so does a store that was copied from one.
    let indexed: BTreeSet<BlockId> = survey.source.blocks.values().map(|it| it.meta.id).collect();
    for &id in erasures.originals.difference(&indexed) {
        let found = survey.in_source(id);
        if found.has_data && !found.has_meta && !found.is_marked && !survey.has_sound(id) {
            report.problems.push(format!("block {id} has no meta.json, so its deleted or masked spans stay erased; restore a backup from before the request"));
        }
    }
    report.problems.sort();
    report.problems.dedup();

    let settings = &context.settings;
    let live = survey.target.live.values().map(|block| block.meta.data_bytes);
    let replaced: u64 = changes.replaced.iter().map(|meta| meta.data_bytes).sum();
    let bytes = (live.sum::<u64>() + report.bytes).saturating_sub(replaced);
    if report.bytes > 0 && settings.max_bytes > 0 && bytes > settings.max_bytes {
        report.warnings.push(format!(
            "the tenant will have {bytes} bytes, and max_bytes is {}: retention will remove the oldest blocks again",
            settings.max_bytes
        ));
    }
    let losses = survey.grace.as_ref().map(|it| it.losses_of_running(settings)).unwrap_or_default();
    if report.blocks > 0 && !losses.is_empty() {
        report.warnings.push(format!(
            "Skein last ran with settings that retain less than these ({}): if it still does, it will remove the blocks again",
            losses.join(", ")
        ));
    }
    let is_new = survey.target.directories.values().all(|it| !it.has_meta && !it.is_marked);
    if report.blocks > 0 && context.backup.is_some() && is_new {
        report.warnings.push(
            "the store has no blocks of this tenant, and may not know the deletions and masks that are newer than the backup: repeat those".to_owned(),
        );
    }
    // Even if no block comes back now: an interrupted run may have restored it. A receipt does not say
    // whether its request had a query.
    let open = erasures.to_repeat.iter().filter(|it| it.query.is_some()).map(|it| &it.id);
    let requests: Vec<String> = erasures.newer.iter().chain(open).map(BlockId::to_string).collect();
    if !requests.is_empty() {
        report.warnings.push(format!(
            "a deletion or mask by query does not cover traces that the store had already lost or dropped, and a restore may bring them back. Afterwards, repeat each of these requests that had a query: {}",
            requests.join(", ")
        ));
    }
}
