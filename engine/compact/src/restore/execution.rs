//! The order of the writes of a restore. After a crash between any two, a new restore continues.
//!
//! | step | why here |
//! |---|---|
//! | 0. the [hold](skein_catalog::restore_hold), until the end | nothing that the plan rests on may be destroyed |
//! | 1. kept traces, receipts, open requests | they must be in force before their blocks appear |
//! | 2. repairs in place | later steps may read these blocks |
//! | 3. copies, newest first | they take long, so compaction goes on meanwhile |
//! | 4. the meta of each copy as soon as it is complete; or lock, plan again and commit | |
//! | 5. open requests again, and receipts of undone ones | a request may have ended before its blocks appeared |
//! | 6. receipts of masks that have replaced blocks of the store | a plan applies only masks that the store lacks |
//! | 7. ask the scheduler to index the blocks | |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::ObjectStoreExt;
use skein_base::error::{Error, Result};
use skein_catalog::{
    BlockMeta,
    cancellation::{self, Cancel, Undo},
    deletions::{self, Deletion},
    kept,
    manifest::{Manifest, RecentBlock},
    markers::{list_markers, write_marker, write_trigger},
    meta::{read_meta, write_meta},
    ranges::Ranges,
    records,
    restore_hold::{self, RENEWAL},
    restore_lock::{self, Journal, LOCK_TIME},
    tombstones,
};
use skein_spans::BlockId;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{
    BLOCKS_AT_ONCE, Context, Report, Side, State,
    copying::{copy, copy_segment},
    erasures::Listed,
    plan::{Plan, plan},
    staging::{Addition, Staged, newest_first},
    survey::Repair,
    unreadable,
    verdicts::Verdicts,
};
use crate::{grace, repetition::open_again};

/// How often a restore plans again, because the store has changed.
const ATTEMPTS_MAX: usize = 8;
/// The most appended blocks that become visible together.
const BATCH_BLOCKS: usize = 256;

/// Plans and restores. Errors: see [`Restore::plan`](super::Restore::plan).
pub(super) async fn run(context: &Context, state: &mut State) -> Result<Report> {
    if context.cancelled.is_some() {
        // The scheduler itself rolls back, and takes no other step meanwhile.
        let result = attempts(context, state).await;
        state.staging.discard(context, false).await;
        return result;
    }
    let (store, tenant) = (&*context.store, &context.tenant);
    let is_resumed = restore_hold::read(store, tenant).await?.is_some();
    restore_hold::write(store, tenant, context.now()).await?;
    let (running, mut ended) = oneshot::channel::<()>();
    let renewing = async {
        while timeout(RENEWAL, &mut ended).await.is_err() {
            if let Err(error) = restore_hold::write(store, tenant, context.now()).await {
                tracing::warn!(%tenant, %error, "failed to renew the hold of a restore");
            }
        }
    };
    let work = attempts(context, state).inspect(|_| drop(running));
    let (result, ()) = futures::join!(work, renewing);
    if result.is_err() {
        state.staging.resumption.save(context).await;
        // A restore that fails before its first change leaves nothing to resume.
        if !is_resumed && !state.has_planned {
            drop(restore_hold::delete(store, tenant).await);
        }
    }
    state.staging.discard(context, result.is_err()).await;
    let report = result?;
    state.staging.resumption.delete(context).await?;
    restore_hold::delete(store, tenant).await?;
    Ok(report)
}

async fn attempts(context: &Context, state: &mut State) -> Result<Report> {
    let (store, tenant) = (&*context.store, &context.tenant);
    for (path, content) in unreadable::find(context).await? {
        store.put(&path, content).await?;
        state.done.repaired_records.push(path.into());
    }
    let mut cause = "";
    for _ in 0..ATTEMPTS_MAX {
        // An earlier restore may have been killed.
        restore_lock::complete(store, tenant, None).await?;
        let first = plan(context, state).await?;
        state.has_planned = true;
        let corrupt = state.verdicts.corrupt_in_source();
        write_records(context, &first).await?;
        let Report { kept_traces, requests, cancelled, warnings, .. } = first.report.clone();
        let done = std::mem::take(&mut state.done);
        state.done = Report { kept_traces, requests, cancelled, warnings, ..done };
        if repair_all(context, state, &first).await? && execute(context, state, &first).await? {
            conclude(context, &first).await?;
            return Ok(first.report);
        }
        cause = if state.verdicts.corrupt_in_source() > corrupt {
            // A backup that is being updated may have the successors of missing blocks by now.
            state.backup = None;
            "more and more blocks of the source are missing or corrupt. Pause updates of the backup, and check it with skein verify"
        } else {
            "the tenant keeps changing. Is another restore running, or a scheduler of an earlier version?"
        };
    }
    Err(Error::unavailable(format!("gave up after {ATTEMPTS_MAX} attempts, because {cause}")))
}

/// Repairs blocks in place. Returns false if the backup's copy of one is corrupt too.
async fn repair_all(context: &Context, state: &mut State, plan: &Plan) -> Result<bool> {
    let mut repairs: Vec<&Repair> = plan.survey.repairs.values().collect();
    repairs.sort_by_key(|it| newest_first(&it.meta));
    let work: Vec<_> = repairs
        .iter()
        .map(|&it| async move { repair(context, it).boxed().await }.boxed())
        .collect();
    let (mut results, mut is_done) = (stream::iter(work).buffered(BLOCKS_AT_ONCE), true);
    for (done, Repair { meta, needs_files }) in repairs.iter().enumerate() {
        (context.progress)("repairing", done as u64, repairs.len() as u64);
        match results.try_next().await {
            Ok(_) => {
                state.verdicts.note_sound(Side::Target, meta.id);
                state.verdicts.corrupt_metas.remove(&meta.id);
                state.done.repaired_blocks.push(meta.id);
            }
            Err(error) if *needs_files && error.is_damage() => {
                state.verdicts.note_corrupt(Side::Source, meta.id, &error);
                is_done = false;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(is_done)
}

async fn repair(context: &Context, Repair { meta, needs_files }: &Repair) -> Result<()> {
    if *needs_files {
        copy(context, meta, meta.id).await?;
    }
    // The meta in an index segment lacks the copy of the bloom filter.
    if read_meta(&*context.store, &context.tenant, meta.id).await.is_err() {
        write_meta(&*context.store, meta).await?;
    }
    Ok(())
}

/// Copies and commits the blocks of a plan. Returns false if the plan no longer holds.
async fn execute(context: &Context, state: &mut State, plan: &Plan) -> Result<bool> {
    let changes = &plan.changes;
    if !changes.needs_lock {
        return append(context, state, plan, &changes.added).await;
    }
    let early: BTreeSet<BlockId> = changes.early.iter().map(|it| it.meta.id).collect();
    let mut others = changes.additions();
    others.retain(|it| !early.contains(&it.meta.id));
    Ok(append(context, state, plan, &changes.early).await?
        && stage(context, state, plan, &others).await?.is_some()
        && change_locked(context, state).await?)
}

/// Returns the copies of `additions`, or None if a block of the source is corrupt or gone.
async fn stage(
    context: &Context,
    State { staging, verdicts, .. }: &mut State,
    plan: &Plan,
    additions: &[Addition],
) -> Result<Option<Vec<Arc<BlockMeta>>>> {
    let corrupt = verdicts.corrupt_in_source();
    staging.stage(context, (&plan.survey.target, verdicts), additions, None).await?;
    Ok(staging.copies_of(additions).filter(|_| verdicts.corrupt_in_source() == corrupt))
}

async fn write_records(context: &Context, plan: &Plan) -> Result<()> {
    let survey = &plan.survey;
    let (store, tenant, erasures) = (&*context.store, &context.tenant, &survey.erasures);
    for &id in &erasures.to_cancel {
        if cancellation::cancel(store, tenant, id, None, context.now()).await? == Cancel::TooLate {
            return Err(Error::unavailable(format!("request {id} has just ended; restore again")));
        }
    }
    if survey.is_kept_list_corrupt {
        records::delete(store, &kept::kept_path(tenant)).await?;
    }
    if !survey.new_kept.is_empty() {
        kept::add_missing(store, tenant, &survey.new_kept).await?;
    }
    let live: Vec<Arc<BlockMeta>> = survey.target.live.values().map(|it| it.meta.clone()).collect();
    erasures.delete_again(context, live).boxed().await?;
    write_receipts(context, plan, false).await?;
    for request in &erasures.to_open {
        open_again(store, tenant, request).await?;
    }
    Ok(())
}

/// Copies the receipts that are due before the blocks change, or those that are due `afterwards`.
async fn write_receipts(context: &Context, plan: &Plan, afterwards: bool) -> Result<()> {
    let (erasures, mut writes) = (&plan.survey.erasures, Vec::new());
    for receipt in &erasures.receipts {
        let is_late = !plan.changes.replaced.is_empty()
            && erasures.new_masks.iter().any(|(id, _)| *id == receipt.0.id);
        // A complete restore must still find the mask new.
        let is_postponed = plan.changes.unapplied_masks.contains(&receipt.0.id)
            && (context.is_partial() || !plan.report.problems.is_empty());
        if is_late == afterwards && !is_postponed {
            writes.push(write_receipt(context, receipt).boxed());
        }
    }
    stream::iter(writes).buffered(BLOCKS_AT_ONCE).try_collect().await
}

async fn write_receipt(context: &Context, (receipt, traces): &(Deletion, Listed)) -> Result<()> {
    let (store, tenant) = (&*context.store, &context.tenant);
    if let Listed::Hashes(_) = traces
        && tombstones::read(store, tenant, receipt.id).await?.is_none()
    {
        // The whole record is copied, since it also tells masked blocks from older ones.
        let backup = &**context.store_of(Side::Source);
        if let Some(saved) = tombstones::Tombstones::read(backup, tenant, receipt.id).await? {
            saved.write(store, tenant, receipt.id).await?;
        }
    }
    deletions::finish(store, tenant, receipt).await
}

/// Adds blocks as an ingester does, each as soon as it is copied. Returns false if some are left.
async fn append(
    context: &Context,
    State { staging, verdicts, done, .. }: &mut State,
    plan: &Plan,
    additions: &[Addition],
) -> Result<bool> {
    let ((sender, receiver), mut published) = (mpsc::channel(BATCH_BLOCKS), Vec::new());
    let (staged, publishing) = futures::join!(
        staging.stage(context, (&plan.survey.target, verdicts), additions, Some(sender)),
        publish_all(context, plan, receiver, &mut published)
    );
    staging.release(&published);
    for addition in &published {
        done.spans += addition.spans;
        done.blocks += 1;
        done.bytes += addition.bytes();
    }
    staged.and(publishing).map(|()| published.len() == additions.len())
}

/// Makes copies visible, and lists them in `published`.
async fn publish_all(
    context: &Context,
    plan: &Plan,
    mut copies: mpsc::Receiver<Staged>,
    published: &mut Vec<Addition>,
) -> Result<()> {
    let mut batch = Vec::new();
    while copies.recv_many(&mut batch, BATCH_BLOCKS).await > 0 {
        repeat_requests(context, plan).await?;
        let metas: Vec<Arc<BlockMeta>> = batch.iter().map(|it| it.1.clone()).collect();
        plan.survey.erasures.admit(context, &metas).boxed().await?;
        let mut writes = Vec::new();
        for (addition, meta) in batch.drain(..) {
            published.push(addition);
            writes.push(publish(context, meta).boxed());
        }
        stream::iter(writes).buffered(BLOCKS_AT_ONCE).try_collect::<()>().await?;
    }
    Ok(())
}

async fn publish(context: &Context, meta: Arc<BlockMeta>) -> Result<()> {
    if meta.tempo.is_none() {
        write_marker(&*context.store, &context.tenant, meta.id).await?;
    }
    write_meta(&*context.store, &meta).await
}

/// Opens the requests again that have ended although restored blocks may have their traces.
async fn repeat_requests(context: &Context, plan: &Plan) -> Result<()> {
    let (store, tenant) = (&*context.store, &context.tenant);
    for request in &plan.survey.erasures.to_repeat {
        let stored = deletions::read(store, tenant, request.id).await?;
        let has_ended = stored.is_some_and(|it| {
            it.receipt.state == deletions::State::Erased && !it.receipt.is_undone()
        });
        // The plan has left deleted traces out, except from the blocks of a rollback.
        if has_ended && (plan.changes.is_rollback || request.action != deletions::Action::Delete) {
            open_again(store, tenant, request).await?;
        }
    }
    Ok(())
}

/// Plans again while the scheduler waits, and commits. Returns false if the lock was lost.
async fn change_locked(context: &Context, state: &mut State) -> Result<bool> {
    let (store, tenant) = (&*context.store, &context.tenant);
    let Some(lock) = restore_lock::take(store, tenant, context.now()).await? else {
        return Ok(false);
    };
    let renewing = async {
        loop {
            tokio::time::sleep(LOCK_TIME / 4).await;
            // If the lock is lost, the commit fails.
            if let Err(error) = restore_lock::renew(store, tenant, lock, context.now()).await {
                tracing::warn!(%tenant, %error, "failed to renew the lock of a restore");
            }
        }
    };
    let work = async {
        let committed = plan_and_commit(context, state, lock).await;
        let completed = restore_lock::complete(store, tenant, Some(lock)).await;
        committed.and_then(|is_done| completed.map(|()| is_done))
    };
    tokio::select! {
        biased;
        result = work => result,
        () = renewing => Ok(false),
    }
}

async fn plan_and_commit(context: &Context, state: &mut State, lock: BlockId) -> Result<bool> {
    let (store, tenant) = (&*context.store, &context.tenant);
    let plan = plan(context, state).await?;
    let (Plan { survey, changes, .. }, additions) = (&plan, plan.changes.additions());
    let (Some(seen), Some(mut next)) =
        (&survey.target.index.manifest, changes.index.manifest.clone())
    else {
        return Ok(false);
    };
    let Some(written) = stage(context, state, &plan, &additions).await? else { return Ok(false) };
    if changes.is_rollback {
        adopt(context, &mut state.verdicts, &plan, &written, &mut next).await?;
    }
    let indexed: BTreeSet<BlockId> = changes.index.blocks.values().map(|it| it.meta.id).collect();
    let replaced: BTreeSet<BlockId> = changes.replaced.iter().map(|meta| meta.id).collect();
    let mut added = written.clone();
    for (id, block) in survey.target.live.iter().filter(|(id, _)| !replaced.contains(*id)) {
        // The scheduler had not published this patch yet.
        if !survey.target.directory(*id).has_meta && survey.has_sound(*id) {
            added.push(block.meta.clone());
        }
    }
    // Readers ignore the markers of recent blocks, so these must be just the indexed and obsolete ones.
    let is_waiting = |id: &BlockId| {
        survey.target.live.contains_key(id) && !indexed.contains(id) && !replaced.contains(id)
    };
    next.recent = seen.recent.iter().copied().filter(|it| !is_waiting(&it.id)).collect();
    for id in list_markers(store, tenant).await?.blocks.into_keys() {
        if (indexed.contains(&id) || replaced.contains(&id)) && !next.is_recent(id) {
            next.recent.push(RecentBlock { id, since_unix_nano: context.now() });
        }
    }
    next.next_serial = next.next_serial.max(seen.next_serial);

    survey.erasures.admit(context, &written).boxed().await?;
    // The journal has only metas of our own format.
    let of_tempo = added.extract_if(.., |meta| meta.tempo.is_some());
    let writes: Vec<_> = of_tempo.map(|meta| publish(context, meta).boxed()).collect();
    stream::iter(writes).buffered(BLOCKS_AT_ONCE).try_collect::<()>().await?;
    repeat_requests(context, &plan).await?;
    let journal = Journal { lock, added, replaced: changes.replaced.clone() };
    let committed =
        restore_lock::commit(store, tenant, &journal, (seen, &next), context.now()).await;
    if !matches!(committed, Ok(false)) {
        state.staging.release(&additions);
    }
    committed
}

/// Makes `next`, the manifest of the source, name objects of the store. `written` begins with the
/// copies of its blocks.
async fn adopt(
    context: &Context,
    verdicts: &mut Verdicts,
    Plan { survey, changes, .. }: &Plan,
    written: &[Arc<BlockMeta>],
    next: &mut Manifest,
) -> Result<()> {
    let metas: BTreeMap<u64, Arc<BlockMeta>> =
        changes.copied.keys().copied().zip(written.iter().cloned()).collect();
    let serials = Ranges::of(changes.copied.keys().copied());
    let mut stored = next.segments.clone();
    stored.retain(|segment| !segment.serials.meets(&serials));
    if context.backup.is_some() {
        stored.retain(|it| survey.target.index.segments().iter().any(|own| own.id == it.id));
        verdicts.verify_segments(context, Side::Target, &stored).await?;
        stored.retain(|it| verdicts.corruption(Side::Target, it.id).is_none());
    }
    let (metas, mut copies) = (&metas, Vec::new());
    for segment in &mut next.segments {
        if stored.iter().all(|it| it.id != segment.id) {
            let copy = async move {
                *segment = Arc::new(copy_segment(context, segment, metas).await?);
                Ok::<(), Error>(())
            };
            copies.push(copy.boxed());
        }
    }
    stream::iter(copies).buffered(BLOCKS_AT_ONCE).try_collect::<()>().await?;
    next.unpublished = next.unpublished.with(&serials);
    Ok(())
}

async fn conclude(context: &Context, plan: &Plan) -> Result<()> {
    let (store, tenant, report) = (&*context.store, &context.tenant, &plan.report);
    if context.cancelled.is_some() {
        return Ok(());
    }
    if report.blocks > 0 {
        repeat_requests(context, plan).await?;
    }
    if !context.is_partial() && report.problems.is_empty() {
        for request in &plan.survey.erasures.undone {
            let now = context.now();
            let mut undone: Deletion = request.clone();
            undone.receipt.undo = Some(Undo {
                key_name: None,
                requested_unix_nano: now,
                finished_unix_nano: Some(now),
            });
            deletions::finish(store, tenant, &undone).await?;
        }
        if context.backup.is_none() {
            grace::note_restore(store, tenant).await?;
        }
    }
    write_receipts(context, plan, true).await?;
    if report.is_empty() { Ok(()) } else { write_trigger(store, tenant).await }
}
