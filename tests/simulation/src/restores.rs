//! Backups, and the steps that undo something: restores and cancellations.

use std::sync::Arc;

use skein_base::clock::Clock;
use skein_catalog::cancellation::{Cancel, cancel};
use skein_compact::restore::{Report, Restore, RestoreOptions, Undo};

use crate::{
    Situation,
    erasing::LOST_ORIGINAL,
    model::{Fate, Policy, Request, Tenant, Trace},
    process::Node,
    store::{Bucket, Objects},
    time::{HOUR, MINUTE},
    world::Simulation,
};

/// The marks of replaced blocks, which a backup by the manual leaves out.
const MARK: &str = "/meta.compacted.json";

/// The way in which a lost store is brought back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// A snapshot of the whole bucket.
    Snapshot,
    /// A copy of a backup without manifests and index segments, as earlier manuals described it.
    Copy,
    /// `skein restore --from` into the empty store.
    Restore,
    /// Like `Restore`, after an interrupted run that has copied one block.
    ResumedRestore,
}

pub struct Backup {
    objects: Objects,
    tenants: Vec<Tenant>,
}

impl Simulation {
    pub fn back_up(&mut self) {
        self.repair();
        self.end_faults();
        self.flush();
        self.wait_until_quiet();
        self.check_all_tenants();
        let mut objects = self.objects();
        objects.retain(|path, _| !path.starts_with("@cluster/"));
        self.backup = Some(Backup { objects, tenants: self.tenants.clone() });
    }

    /// Loses the whole store, and brings the backup back.
    pub fn replace_store(&mut self, how: Recovery) {
        self.repair();
        let Some(Backup { mut objects, tenants }) = self.backup.take() else { return };
        let left_out: &[&str] = match how {
            Recovery::Snapshot => &[],
            Recovery::Copy => &[MARK, "@catalog/roots/", "@catalog/periods/"],
            Recovery::Restore | Recovery::ResumedRestore => &[MARK],
        };
        objects.retain(|path, _| !left_out.iter().any(|part| path.contains(part)));
        if how == Recovery::Copy {
            self.note_ownerless(&objects);
        }
        self.kill(0);
        self.bucket.state().objects.clear();
        let first_block = objects.keys().find_map(|path| path.strip_suffix("/meta.json"));
        let is_present = |path: &str| match how {
            Recovery::Snapshot | Recovery::Copy => true,
            Recovery::Restore => false,
            Recovery::ResumedRestore => first_block.is_some_and(|block| path.starts_with(block)),
        };
        for (path, object) in objects.iter().filter(|(path, _)| is_present(path)) {
            self.bucket.set(path, object.bytes.clone());
        }
        let (now, mut has_old_patch) = (self.now(), false);
        for (tenant, mut old) in self.tenants.iter_mut().zip(tenants) {
            old.set_policy(tenant.policy);
            old.arrival_min = tenant.arrival_min;
            has_old_patch |= old.traces.values().any(|trace| {
                let first = &trace.spans[0];
                let is_due = now > first.sent + old.policy.retention && !first.may_be_downsampled;
                trace.has_late_spans() && is_due && old.policy.errors.is_some()
            });
            old.open.iter_mut().for_each(|it| it.lacks_originals |= how != Recovery::Snapshot);
            *tenant = old;
        }
        if has_old_patch && how == Recovery::Copy {
            self.reach(Situation::RestoredPatchPastRetention);
        }
        self.disturb();
        self.restart(0);
        if how == Recovery::ResumedRestore {
            self.pass(11 * MINUTE);
        }
        if matches!(how, Recovery::Restore | Recovery::ResumedRestore) {
            self.end_faults();
            let focus = self.focus;
            for at in 0..self.tenants.len() {
                self.focus = at;
                let Report { problems, .. } = self.restore(Some(&objects), Undo::None);
                // The restore undoes a cancelled request of the backup instead of opening it.
                let open = &mut self.tenant_mut().open;
                for request in Vec::from_iter(open.extract_if(.., |it| it.is_cancelled)) {
                    self.end_cancellation(&request, &problems);
                }
            }
            self.focus = focus;
        }
    }

    /// Works like [`Self::reload_with_mistake`], and sometimes restarts the process.
    pub fn make_mistake(&mut self, wrong: Policy) {
        self.reload_with_mistake(wrong);
        if self.random.one_in(2) {
            self.restart(0);
        }
    }

    /// Gives the running process settings that retain less than the model's.
    pub fn reload_with_mistake(&mut self, wrong: Policy) {
        self.repair();
        self.mistake = Some(self.starts);
        self.tenant_mut().has_wrong_settings = true;
        let (tenant, wrong) = (self.tenant().id.clone(), wrong.overrides(self.merges));
        self.settings.overrides.0.lock().insert(tenant, wrong);
    }

    /// Corrects the settings within the grace period, and restores from the store's own files.
    pub fn undo_mistake(&mut self) {
        let starts = self.mistake.take().unwrap();
        self.write_overrides();
        self.end_faults();
        self.wait_until_quiet();
        let report = self.restore(None, Undo::None);
        let tenant = self.tenant_mut();
        tenant.has_wrong_settings = false;
        tenant.set_policy(tenant.policy);
        let is_any_kept = tenant.traces.values().any(|trace| tenant.is_kept(trace));
        if report.spans > 0 {
            self.reach(Situation::MistakeUndone);
            if is_any_kept {
                self.reach(Situation::MistakeUndoneWithKeptTrace);
            }
            if self.starts > starts {
                self.reach(Situation::MistakeUndoneAfterRestart);
            }
        }
    }

    /// Merges the backup into the running store, and undoes all or some of the newer requests.
    pub fn merge_backup(&mut self, undoes_all: bool) {
        self.repair();
        self.end_faults();
        let Some(Backup { mut objects, mut tenants }) = self.backup.take() else { return };
        let mut old = tenants.swap_remove(self.focus);
        if !old.open.is_empty() {
            return;
        }
        while !self.tenant().open.is_empty() {
            self.pass(6 * HOUR);
            self.check();
        }
        self.wait_until_quiet();
        old.set_policy(self.tenant().policy);
        old.catch_up(self.now(), self.now(), false);
        // The model follows only requests whose traces are whole in the backup.
        let is_whole = |trace: &Trace| {
            let own = old.traces.get(&trace.id);
            own.is_some_and(|it| !it.is_erasing() && it.spans.len() == trace.spans.len())
        };
        let tenant = &self.tenants[self.focus];
        let of =
            |user: &str| tenant.traces.values().filter(|it| it.user == user).collect::<Vec<_>>();
        let mut undone = tenant.erased.clone();
        undone.retain(|request| of(&request.user).into_iter().all(is_whole));
        if !undone.is_empty() {
            self.reach(Situation::BackupMergedAfterErasure);
        }
        undone.retain(|_| undoes_all || !self.random.one_in(3));
        let ids = undone.iter().map(|request| request.id).collect();
        objects.retain(|path, _| !path.ends_with(MARK));
        let undo = if undone.is_empty() { Undo::None } else { Undo::Only(ids) };
        let report = self.restore(Some(&objects), undo);
        self.tenant_mut().merge(old, &undone, &report.warnings);
        // A restore with a problem leaves the requests in force, so their traces can get no late spans.
        for request in undone.iter().filter(|_| !report.problems.is_empty()) {
            self.tenant_mut().set_fate(&request.user, Fate::Undecided, |_| true);
        }
    }

    /// Runs `skein restore` until it is complete. It may be killed together with the process.
    pub fn restore(&mut self, backup: Option<&Objects>, undo: Undo) -> Report {
        if self.random.one_in(4) {
            self.bucket.state().kill_countdown = Some(self.random.below(40));
        }
        let tenant = self.tenant();
        let settings = self.settings.compaction.of_tenant(&tenant.policy.overrides(self.merges));
        let (id, options) = (tenant.id.clone(), RestoreOptions { undo, ..Default::default() });
        self.note(format!("  restore with {:?}", options.undo));
        let clock = self.time.clone();
        let prepare = |store, bucket: &Arc<Bucket>| {
            let backup = backup.cloned().map(|objects| bucket.copy_with(objects));
            let (id, settings, options) = (id.clone(), settings.clone(), options.clone());
            Restore::new(store, backup, clock.clone(), id, settings, options)
        };
        let (mut warns_of_estimates, mut planned_spans) = (false, 0);
        let report = loop {
            let before = self.objects();
            let mut restore = prepare(self.bucket.reliable(), &self.bucket);
            if let Some(report) = self.run(async |_| restore.apply().await) {
                break report.expect("the restore has failed");
            }
            // It may have committed. Then only its plan has the warning and the spans, and no later report.
            let apart = Arc::new(Bucket::new(0, clock.clone(), false));
            let mut killed = prepare(apart.copy_with(before), &apart);
            let plan = self.run(async |_| killed.plan().await).unwrap().unwrap();
            warns_of_estimates |= plan.estimated_segments > 0;
            planned_spans = planned_spans.max(plan.spans);
            // Its lock ends after ten minutes, and its hold stays.
            let pause = self.random.pick(&[11 * MINUTE, 3 * HOUR]);
            self.pass(pause);
        };
        self.note(format!("  {report:?}"));
        let is_all_outdated = report.outdated_blocks > 0 && report.blocks == 0;
        let may_lack = self.tenant().open.iter().any(|it| it.is_cancelled && it.lacks_originals);
        let problems = report.problems.iter().filter(|it| !may_lack || !it.contains(LOST_ORIGINAL));
        assert!(problems.count() <= is_all_outdated.into(), "the restore is incomplete");
        if warns_of_estimates || report.estimated_segments > 0 {
            self.tenant_mut().spans_mut().for_each(|it| it.is_estimated |= it.may_be_downsampled);
        }
        // The process learns of the restore within a cycle of its scheduler.
        self.bucket.state().kill_countdown = None;
        self.pass(MINUTE);
        self.wait_until_quiet();
        self.disturb();
        Report { spans: report.spans.max(planned_spans), ..report }
    }

    /// Runs a restore from the store's own files that fails at its last write, and so leaves its hold.
    pub fn interrupt_restore(&mut self) {
        self.wait_until_quiet();
        self.bucket.state().failing_requests =
            Some(|it| it.starts_with("DELETE ") && it.ends_with("/restore"));
        let (tenant, store, clock) = (self.tenant(), self.bucket.reliable(), self.time.clone());
        let settings = self.settings.compaction.of_tenant(&tenant.policy.overrides(self.merges));
        let mut restore =
            Restore::new(store, None, clock, tenant.id.clone(), settings, Default::default());
        self.run(async |_| restore.apply().await).unwrap().unwrap_err();
        self.bucket.state().failing_requests = None;
    }

    /// Cancels the newest open request, unless it is too late.
    pub fn cancel(&mut self) {
        let Some(Request { id, user, .. }) = self.tenant().open.last().cloned() else { return };
        let (tenant, store, now) =
            (self.tenant().id.clone(), self.bucket.reliable(), self.time.now_unix_nano());
        let request = async |node: Node| {
            let answer = cancel(&*store, &tenant, id, None, now).await;
            node.wake_scheduler();
            answer
        };
        let answer = loop {
            if let Some(answer) = self.run(request) {
                break answer;
            }
        };
        match answer {
            Ok(Cancel::Accepted(_)) => {
                let tenant = self.tenant_mut();
                tenant.open.last_mut().unwrap().is_cancelled = true;
                tenant.set_fate(&user, Fate::Undecided, |_| true);
                self.hide_reopened_masks();
            }
            Ok(Cancel::TooLate) => self.note("  too late"),
            Ok(Cancel::Unknown) => panic!("request {id} is unknown"),
            Err(error) => self.excuses().accept("a cancellation", &error),
        }
    }
}
