//! Scripts in which something is restored or cancelled.

use skein_catalog::{
    restore_lock::{self, Journal},
    segment::segment_path,
};
use skein_compact::restore::Undo;
use skein_spans::BlockId;

use super::{KEEPING_ERRORS, Script, send_new_user, take};
use crate::{
    Situation,
    erasing::Erasure,
    model::Policy,
    restores::Recovery,
    steps::{Nanos, Step},
    time::{DAY, HOUR, MINUTE, SECOND},
    traffic::Traffic,
    world::Simulation,
};

const AN_HOUR: Policy = Policy { retention: HOUR, errors: None, sample: None, max_bytes: 0 };
const MASK: Erasure = Erasure { is_mask: true, is_by_query: false, is_of_subject: true };

fn downsample_some(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), Index, PassRetention]);
    world.take(Pass(Nanos(DAY)));
    assert!(world.manifest().unwrap().counts_downsampled());
}

pub(super) fn err_with_lost_manifest(world: &mut Simulation) {
    downsample_some(world);
    // This block stays unindexed, and is the first to expire.
    take(world, &[Step::Send(Traffic::NoErrors), Step::Flush]);
    world.kill(2 * HOUR);
    let is_lost =
        |path: &str| path.starts_with("@catalog/roots/") || path.starts_with("@catalog/periods/");
    world.bucket.state().objects.retain(|path, _| !is_lost(path));
    world.bucket.state().failing_requests = Some(|it| it.starts_with("PUT @catalog/roots/"));
    world.reload_with_mistake(AN_HOUR);
    world.restart(0);
    world.pass(HOUR);
    world.bucket.state().failing_requests = None;
    take(world, &[Step::Pass(Nanos(3 * HOUR)), Step::UndoMistake]);
    assert!(world.reached.contains_key(&Situation::MistakeUndone));
    assert!(world.manifest().unwrap().counts_downsampled(), "the exact counts are lost");
}

pub(super) fn undo_mistake_beside_mask(world: &mut Simulation, is_mask_later: bool) {
    use Step::*;
    downsample_some(world);
    let mistake = [Mistake(AN_HOUR), Pass(Nanos(3 * HOUR)), Pass(Nanos(3 * HOUR))];
    take(world, if is_mask_later { &mistake } else { &[] });
    send_new_user(world);
    take(world, &[Index, Erase(MASK), Index]);
    take(world, if is_mask_later { &[] } else { &mistake });
    world.take(UndoMistake);
    assert!(world.reached.contains_key(&Situation::MistakeUndone));
    // The model accepts estimates only after a warning.
    assert_eq!(world.manifest().unwrap().counts_downsampled(), !is_mask_later);
    take(world, &[Pass(Nanos(3 * HOUR)); 3]);
    assert_eq!(world.tenant().erased.len(), 1);
}

pub(super) fn cancel_beside_reopened_mask(world: &mut Simulation) {
    use Step::*;
    send_new_user(world);
    take(world, &[Index, Erase(MASK), Index, BeginMove]);
    take(world, &[Pass(Nanos(3 * HOUR)); 3]);
    assert_eq!(world.tenant().erased.len(), 1);
    take(world, &[EndMove, Index]);
    send_new_user(world);
    take(world, &[Index, Erase(Erasure { is_mask: false, ..MASK }), Index]);
    world.take(EraseAgainAndCancel);
    take(world, &[Pass(Nanos(SECOND / 5)); 10]);
    take(world, &[Pass(Nanos(3 * HOUR)), Recover]);
    world.assert_erased_text_is_gone();
}

pub(super) fn hold_by_restore(world: &mut Simulation, is_resumed: bool) {
    use Step::*;
    const IDLE: &str = "skein_restore_idle_seconds";
    let hours = |count| Pass(Nanos(count * HOUR));
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), Index, hours(40)]);
    send_new_user(world);
    world.take(Index);
    let before = world.manifest().unwrap().totals().spans;
    world.interrupt_restore();
    let erase = Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true });
    take(world, &[hours(1), erase, hours(10), Kill(Nanos(0)), hours(10)]);
    take(world, &[Send(Traffic::Mixed), Index]);
    assert!(world.gauge(IDLE) >= 21 * 3_600, "no alert");
    assert!(world.manifest().unwrap().totals().spans > before, "indexing has stopped");
    assert!(!world.manifest().unwrap().counts_downsampled() && world.tenant().erased.is_empty());
    if is_resumed {
        world.restore(None, Undo::None);
        assert_eq!(world.gauge(IDLE), 0);
    }
    take(world, &[hours(2); 5]);
    assert!(world.manifest().unwrap().counts_downsampled() && world.tenant().erased.len() == 1);
    assert!(world.gauge(IDLE) == 0 && !world.objects().keys().any(|it| it.ends_with("/restore")));
}

pub(super) fn hold_by_requests(world: &mut Simulation, is_cancelled: bool) {
    use Step::*;
    let is_downsampled = |world: &Simulation| world.manifest().unwrap().counts_downsampled();
    let erase_another = |world: &mut Simulation| {
        send_new_user(world);
        let erase = Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true });
        take(world, &[erase, Pass(Nanos(20 * MINUTE)), Pass(Nanos(20 * MINUTE))]);
    };
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), Index]);
    world.take(Pass(Nanos(2 * DAY - 30 * MINUTE)));
    erase_another(world);
    if is_cancelled {
        take(world, &[Kill(Nanos(0)), Pass(Nanos(MINUTE))]);
        assert!(!is_downsampled(world));
        take(world, &[Cancel, Pass(Nanos(10 * MINUTE)), Pass(Nanos(10 * MINUTE))]);
        assert!(world.reached.contains_key(&Situation::RequestUndone));
    } else {
        (0..3).for_each(|_| erase_another(world));
    }
    world.wait_until_quiet();
    assert!(is_downsampled(world), "retention is still held back");
}

pub(super) fn hold_by_late_checkpoint(world: &mut Simulation) {
    use Step::*;
    let is_downsampled = |world: &Simulation| world.manifest().unwrap().counts_downsampled();
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), Index]);
    world.take(Pass(Nanos(2 * DAY - 30 * MINUTE)));
    send_new_user(world);
    world.bucket.state().failing_requests =
        Some(|it| it.starts_with("PUT @deletions/checkpoints/"));
    world.take(Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true }));
    take(world, &[Pass(Nanos(45 * MINUTE)); 2]);
    world.bucket.state().failing_requests = None;
    take(world, &[Pass(Nanos(25 * MINUTE)); 2]);
    assert!(!is_downsampled(world), "the hold has ended before the request is final");
    take(world, &[Cancel, Pass(Nanos(10 * MINUTE)), Pass(Nanos(10 * MINUTE))]);
    world.wait_until_quiet();
    assert!(world.reached.contains_key(&Situation::RequestUndone) && is_downsampled(world));
}

/// Writes the journal of a restore without changes, kills it while it completes, and completes it again.
pub(super) fn kill_restore(world: &mut Simulation, commits: bool, countdown: u64) {
    world.wait_until_quiet();
    let (store, tenant, now) = (world.bucket.reliable(), world.tenant().id.clone(), world.now());
    let is_committed = world.run(async |_| {
        let lock = restore_lock::take(&*store, &tenant, now).await.unwrap().unwrap();
        let mut seen = restore_lock::read_manifest(&*store, &tenant).await.unwrap().unwrap();
        // A commit is refused if the manifest has changed.
        seen.next_serial += u64::from(!commits);
        let journal = Journal { lock, added: Vec::new(), replaced: Vec::new() };
        restore_lock::commit(&*store, &tenant, &journal, (&seen, &seen), now).await.unwrap()
    });
    let journal = format!("@catalog/restores/{tenant}");
    assert!(is_committed == Some(commits) && world.objects().contains_key(&journal));
    world.bucket.state().kill_countdown = Some(countdown);
    for is_killed in [true, false] {
        let end =
            world.run(async |_| restore_lock::complete(&*store, &tenant, None).await.unwrap());
        assert_eq!(end.is_none(), is_killed);
    }
    assert!(!world.objects().contains_key(&journal), "the journal stays after kill {countdown}");
    assert_eq!(world.manifest().unwrap().restore, None);
}

/// Removes the rules as soon as retention has dropped the last span.
pub(super) fn undo_loss_of_counts(world: &mut Simulation) {
    let deadline = world.now() + DAY;
    while world.manifest().unwrap().totals().spans > 0 {
        assert!(world.now() < deadline, "retention leaves spans");
        world.pass(20 * MINUTE);
    }
    let wrong = Policy { errors: None, ..KEEPING_ERRORS };
    take(world, &[Step::Mistake(wrong), Step::Pass(Nanos(8 * HOUR))]);
    assert!(world.manifest().is_none_or(|it| !it.counts_downsampled()));
    world.take(Step::UndoMistake);
    assert!(world.manifest().unwrap().counts_downsampled());
    assert!(!world.reached.contains_key(&Situation::MistakeUndone), "the report claims spans");
}

pub(super) fn cancel_after_late_spans(world: &mut Simulation, has_mask: bool) {
    use Step::*;
    let erase = |is_mask| Erase(Erasure { is_mask, is_by_query: false, is_of_subject: true });
    world.merges = false;
    world.write_overrides();
    world.send(Traffic::Errors);
    let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
    take(world, &[Send(Traffic::NoErrors), PassRetention]);
    send_new_user(world);
    take(world, &[Index, erase(false), Pass(Nanos(MINUTE)), Index]);
    world.send_late_to(&errors[..1], false);
    send_new_user(world);
    world.take(Index);
    if has_mask {
        // Without a compactor, the mask cannot rewrite the block.
        take(world, &[Restart { has_compactor: false }, erase(true), Cancel]);
        world.tenant_mut().open.reverse();
    }
    take(world, &[Cancel, EndFaults, Pass(Nanos(HOUR)), Index]);
    assert!(world.tenant().open.is_empty() && world.tenant().erased.is_empty());
    assert!(world.manifest().unwrap().counts_downsampled());
}

pub(super) fn undo_mask_beside_weights(world: &mut Simulation) {
    use Step::*;
    world.merges = false;
    world.write_overrides();
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), PassRetention]);
    let old: Vec<u128> = world.tenant().traces.keys().copied().collect();
    send_new_user(world);
    world.take(BackUp);
    world.send_late_to(&old, false);
    world.take(Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true }));
    world.merge_backup(true);
    assert!(world.tenant().erased.is_empty());
    assert!(world.tenant().traces[&old[0]].spans[0].is_estimated, "the restore does not warn");
    // The rule retains all of the patch, so its counts must stay exact nevertheless.
    world.tenant_mut().spans_mut().for_each(|span| span.is_estimated = false);
    take(world, &[Index, PassRetention]);
}

pub(super) fn undo_deletion_beside_late_spans(world: &mut Simulation) {
    use Step::*;
    world.send(Traffic::NoErrors);
    let others: Vec<u128> = world.tenant().traces.keys().copied().collect();
    send_new_user(world);
    // The rule for errors keeps the deleted trace, so the restore wants it back.
    world.send_late_to(&[world.subject.unwrap()], true);
    take(world, &[Index, BackUp]);
    world.send_late_to(&others[..2], false);
    let erase = Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true });
    let last = world.last_span_id;
    take(world, &[erase, PassRetention]);
    // The step may send a span to the deleted trace. It never comes back, and the model would undo nothing.
    for trace in world.tenant_mut().traces.values_mut() {
        trace.spans.retain(|span| span.id <= last);
    }
    world.merge_backup(true);
    assert!(world.tenant().erased.is_empty());
    let late = world.tenant().traces[&others[0]].spans.last().unwrap();
    assert!(late.is_estimated, "the restore has lost counts without a warning");
    world.take(Index);
}

pub(super) fn interrupt_rollback_of_mask(world: &mut Simulation) {
    use Step::*;
    let mask = Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true });
    let failures: [fn(&str) -> bool; 2] = [
        |it| it.starts_with("PUT ") && it.contains("/meta.json"),
        |it| it.starts_with("PUT ") && it.contains("/meta.compacted.json"),
    ];
    for (failing, is_indexed) in failures.into_iter().zip([false, true]) {
        send_new_user(world);
        world.take(if is_indexed { Index } else { Flush });
        take(world, &[mask, Pass(Nanos(15 * MINUTE))]);
        world.bucket.state().failing_requests = Some(failing);
        take(world, &[Cancel, Restart { has_compactor: true }]);
        assert!(world.manifest().unwrap().restore.is_some_and(|lock| lock.is_committed));
        world.bucket.state().failing_requests = None;
        take(world, &[Pass(Nanos(HOUR)), Index]);
        assert!(world.tenant().open.is_empty() && world.tenant().erased.is_empty());
    }
}

pub(super) fn lose_answer_of_rollback(world: &mut Simulation) {
    use Step::*;
    let mask = Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true });
    send_new_user(world);
    take(world, &[Index, mask, Pass(Nanos(15 * MINUTE))]);
    world.bucket.state().unanswered_writes = Some(|it| it.starts_with("DELETE @deletions/open/"));
    world.cancel();
    world.wait_until_quiet();
    world.check();
    assert!(world.reached.contains_key(&Situation::RequestUndone));
}

pub(super) fn back_up_before_rollback(world: &mut Simulation, script: Script) {
    use Step::*;
    let mask = Erase(Erasure { is_mask: true, is_by_query: false, is_of_subject: true });
    let has_replicas = script == Script::CopyWithReplicasBeforeRollback;
    let how =
        if script == Script::RestoreBeforeRollback { Recovery::Restore } else { Recovery::Copy };
    if has_replicas {
        take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), PassRetention]);
        world.subject = world.any_trace(|_, trace| trace.has_error());
    } else {
        send_new_user(world);
    }
    take(world, &[Index, mask, Pass(Nanos(15 * MINUTE))]);
    world.bucket.state().failing_requests = Some(|it| it.starts_with("PUT @catalog/restores/"));
    take(world, &[Cancel, BackUp]);
    assert!(world.tenant().open[0].is_cancelled);
    world.bucket.state().failing_requests = None;
    take(world, &[ReplaceStore(how), Pass(Nanos(HOUR)), Index]);
    assert!(world.tenant().open.is_empty() && world.tenant().erased.is_empty());
    assert_eq!(world.reached.contains_key(&Situation::RequestUndone), has_replicas);
}

pub(super) fn repair_in_grace_period(world: &mut Simulation) {
    use Step::*;
    let day = [Send(Traffic::Errors), Send(Traffic::NoErrors), PassRetention];
    take(world, &day);
    world.take(Pass(Nanos(8 * DAY)));
    take(world, &day);
    let wrong = Policy { errors: Some(9 * DAY), ..KEEPING_ERRORS };
    let counting = |world: &Simulation| -> Vec<BlockId> {
        let segments = world.manifest().unwrap().segments;
        segments.iter().filter(|it| it.counts_downsampled()).map(|it| it.id).collect()
    };
    let before = counting(world);
    take(world, &[Mistake(wrong), Pass(Nanos(3 * HOUR)), Pass(Nanos(3 * HOUR))]);
    let left = counting(world);
    assert!(!left.is_empty() && left.len() < before.len(), "{left:?} of {before:?}");
    let path = segment_path(&world.tenant().id, left[0]);
    world.kill(0);
    world.bucket.state().objects.remove(path.as_ref());
    world.restart(0);
    world.request_indexing();
    world.pass(10 * MINUTE);
    assert!(counting(world)[0] != left[0], "the segment is not repaired");
    take(world, &[UndoMistake, Index]);
    assert_eq!(counting(world).len(), before.len());
}

pub(super) fn restore_block_of_two_kept_traces(world: &mut Simulation) {
    use Step::*;
    take(world, &[Send(Traffic::NoErrors), Index]);
    let (ids, now) = (Vec::from_iter(world.tenant().traces.keys().copied()), world.now());
    // A block knows only the earliest end of its kept traces.
    world.change_kept(ids[0], Some(now + 60 * DAY));
    world.change_kept(ids[1], Some(now + 90 * DAY));
    take(world, &[Pass(Nanos(24 * DAY)), Send(Traffic::Errors), PassRetention]);
    world.wait_until_quiet();
    world.change_kept(ids[1], Some(world.now() + 3 * DAY));
    world.reload_with_mistake(Policy { errors: None, ..KEEPING_ERRORS });
    take(world, &[Kill(Nanos(0)), Pass(Nanos(3 * HOUR)), Pass(Nanos(3 * HOUR))]);
    take(world, &[UndoMistake, Pass(Nanos(8 * DAY))]);
    let traces = &world.tenant().traces;
    assert!(traces.contains_key(&ids[0]) && !traces.contains_key(&ids[1]));
}

pub(super) fn downsample_before_rollback(world: &mut Simulation) {
    use Step::*;
    let is_downsampled = |world: &Simulation| world.manifest().unwrap().counts_downsampled();
    take(world, &[Send(Traffic::Errors), Send(Traffic::NoErrors), Index]);
    world.take(Pass(Nanos(2 * DAY - 30 * MINUTE)));
    send_new_user(world);
    let erase = Erase(Erasure { is_mask: false, is_by_query: false, is_of_subject: true });
    world.take(erase);
    world.bucket.state().failing_requests = Some(|it| it.starts_with("PUT @deletions/open/"));
    take(world, &[Pass(Nanos(MINUTE)), Cancel]);
    take(world, &[Pass(Nanos(2 * HOUR)); 4]);
    assert!(!is_downsampled(world), "the rollback does not hold retention back");
    take(world, &[Pass(Nanos(2 * HOUR)); 12]);
    assert!(is_downsampled(world) && world.tenant().open[0].is_cancelled);
    world.kill(0);
    world.bucket.state().failing_requests = None;
    world.restart(0);
    take(world, &[Pass(Nanos(2 * HOUR)); 4]);
    take(world, &[Index, PassRetention]);
    assert!(world.tenant().open.is_empty() && is_downsampled(world));
}

pub(super) fn cancel_after_replaced_patch(world: &mut Simulation, is_mask: bool) {
    use Step::*;
    world.send(Traffic::Errors);
    let errors: Vec<u128> = world.tenant().traces.keys().copied().collect();
    take(world, &[Send(Traffic::NoErrors), PassRetention]);
    send_new_user(world);
    let erase = Erase(Erasure { is_mask, is_by_query: false, is_of_subject: true });
    take(world, &[Index, erase, Pass(Nanos(MINUTE)), Index]);
    for _ in 0..2 {
        world.send_late_to(&errors[..1], false);
        world.take(Index);
    }
    take(world, &[Cancel, Pass(Nanos(HOUR)), Index]);
    assert!(world.tenant().open.is_empty() && world.tenant().erased.is_empty());
    assert!(world.manifest().unwrap().counts_downsampled());
}

/// Brings back a block of this `age`, after half of its traces have moved to a patch with late spans.
pub(super) fn bring_back_patched_block(world: &mut Simulation, age: u64) {
    use Step::*;
    let stages = Policy { sample: Some((12 * DAY, 0.25)), ..KEEPING_ERRORS };
    world.take(SetPolicy(stages));
    // Traces of one span are patched at once, and not listed as growing.
    let mut patched: Vec<u128> = (0..4).map(|_| world.new_trace(false)).collect();
    let start = world.now() - MINUTE;
    let errors = patched.iter().map(|&id| (id, world.new_span(start, 0, true))).collect();
    world.add(errors);
    take(world, &[Index, Pass(Nanos(age))]);
    let others = patched.split_off(2);
    world.send_late_to(&patched, true);
    take(world, &[Index, BeginMove, Pass(Nanos(4 * DAY))]);
    // While a tenant keeps a trace, even its expired blocks are indexed.
    world.change_kept(patched[0], Some(world.now() + 6 * DAY));
    take(world, &[EndMove, Pass(Nanos(24 * DAY - age))]);
    let traces = &world.tenant().traces;
    assert!(traces.contains_key(&patched[0]) && others.iter().all(|id| !traces.contains_key(id)));
}

pub(super) fn restore_beside_backdated_block(world: &mut Simulation) {
    use Step::*;
    world.pass(HOUR);
    take(world, &[Skew { seconds: 1_200 }, Send(Traffic::Errors)]);
    world.subject = world.any_trace(|_, _| true);
    take(world, &[Index, BackUp, Skew { seconds: 0 }, Erase(MASK), Pass(Nanos(MINUTE))]);
    take(world, &[Send(Traffic::NoErrors), Index, PassRetention]);
    // Only the store counts the later spans, so the model accepts their loss only after a warning.
    world.merge_backup(true);
    assert!(world.tenant().erased.is_empty());
    world.take(Index);
}
