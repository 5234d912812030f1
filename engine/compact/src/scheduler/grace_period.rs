//! Begins, follows and ends the [grace period](crate::grace) of a tenant.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::FutureExt;
use object_store::ObjectMeta;
use skein_base::{
    clock::{format_rfc3339, nanos},
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    TenantBlocks,
    checkpoint::Checkpoint,
    conditional::{TRIES_MAX, changes_too_often},
    meta::is_disk_full,
    records,
};
use skein_store::corruption;

use super::{pass::Pass, review::is_downsampling_unusual, stages::has_only_kept};
use crate::{
    TenantCompaction,
    backoff::{self, Retry},
    grace::{self, GRACE_PERIOD, Grace, Policy, Record, checkpoint_path, record_path},
    retention::has_outlived,
};

/// Time passes during a pass, so the checkpoint is taken this long before a block is due.
const LOOKAHEAD: Duration = Duration::from_secs(300);

/// The last listing of the records of all tenants. It shows the writes of other processes without a
/// request per tenant.
#[derive(Debug, Default)]
pub(super) struct RecordListing {
    objects: Option<BTreeMap<TenantId, ObjectMeta>>,
    pub(super) listed_unix_nano: Option<u64>,
    /// The tenants whose record has changed, until their next pass.
    pub(super) changed: BTreeSet<TenantId>,
}

impl RecordListing {
    pub(super) fn update(&mut self, listed: BTreeMap<TenantId, ObjectMeta>) {
        if let Some(before) = &self.objects {
            let changed = listed.iter().filter(|(id, object)| before.get(*id) != Some(*object));
            self.changed.extend(changed.map(|(id, _)| id.clone()));
        }
        self.objects = Some(listed);
    }
}

/// The scheduler's knowledge of a tenant's record.
#[derive(Debug, Default)]
pub(super) struct GracePeriod {
    /// The record in force. It holds even if it cannot be stored.
    record: Option<Record>,
    /// The record that the store has. The outer None means that it was not read yet.
    stored: Option<Option<Record>>,
    /// The checkpoint, until it is stored.
    checkpoint: Option<Checkpoint>,
    /// True if that checkpoint is stored only if the grace period has no earlier one.
    is_fallback: bool,
    /// True if another process may have changed the stored record.
    pub(super) is_outdated: bool,
    /// True once the age of the blocks was compared with the clock.
    has_checked_clock: bool,
    retry: Retry,
    /// True if the last attempt found no permission.
    is_denied: bool,
}

impl GracePeriod {
    fn grace(&self) -> Option<&Grace> {
        self.record.as_ref()?.grace.as_ref()
    }

    /// Returns true if the store is known to have a record.
    pub(super) fn is_stored(&self) -> bool {
        matches!(self.stored, Some(Some(_)))
    }

    /// Returns true if no block or segment may be deleted.
    pub(super) fn keeps_files(&self) -> bool {
        self.stored.is_none() || self.record.as_ref().is_some_and(Record::keeps_files)
    }

    /// Returns true if a restart would lose the checkpoint. Nothing waits for a store that denies it.
    fn awaits_checkpoint(&self) -> bool {
        let is_stored =
            self.checkpoint.is_none() && self.stored.iter().flatten().any(Record::keeps_files);
        self.keeps_files() && !is_stored && !self.is_denied
    }

    /// Returns the end of the grace period.
    pub(super) fn until_unix_nano(&self) -> Option<u64> {
        Some(self.grace()?.since_unix_nano.saturating_add(nanos(GRACE_PERIOD)))
    }

    /// Returns the time that is left of the grace period.
    pub(super) fn left(&self, now_unix_nano: u64) -> Duration {
        let left = self.until_unix_nano().map(|until| until.saturating_sub(now_unix_nano));
        left.map_or(Duration::ZERO, |left| Duration::from_nanos(left).max(Duration::from_secs(1)))
    }

    /// Returns true if the marked blocks have had a grace period.
    pub(super) fn is_reviewed(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.is_reviewed)
    }

    /// Records that the blocks of the last grace period are deleted or restored.
    pub(super) fn end_review(&mut self) {
        self.record.iter_mut().for_each(|record| record.is_reviewed = false);
    }

    /// Keeps all files for a day from now, although the settings have not changed.
    pub(super) fn hold(&mut self, pass: &Pass<'_>) {
        let grace = Some(Grace { has_checkpoint: true, ..new_grace(pass, None) });
        self.record = Some(Record { policy: Policy::of(&pass.settings), grace, is_reviewed: true });
    }

    /// Reads the record, which another process may have changed. Errors: those of the store.
    pub(super) async fn read_again(&mut self, pass: &Pass<'_>) -> Result<()> {
        self.is_outdated = true;
        self.read_record(pass, false).await
    }

    /// Compares the settings with the stored ones. Returns false if these are not known, or if the
    /// checkpoint is not stored yet; then nothing may expire. Cost: one read per scheduler, one per cycle
    /// of a grace period, and one write per change. A change during a grace period also needs a read.
    pub(super) async fn follow_settings(
        &mut self,
        pass: &Pass<'_>,
        has_manifest: bool,
        is_new_cycle: bool,
    ) -> bool {
        let may_ask = !self.retry.waits(pass.now());
        let mut result = if may_ask { self.read_record(pass, is_new_cycle).await } else { Ok(()) };
        if self.stored.is_some() {
            self.update_record(pass, has_manifest);
            if may_ask {
                result = result.and(self.store_record(pass, has_manifest).boxed().await);
            }
        }
        let (now, cycle) = (pass.now(), pass.settings.compaction_cycle);
        match result {
            Ok(()) if may_ask => (self.retry, self.is_denied) = (Retry::default(), false),
            Ok(()) => {}
            Err(error) => {
                if is_disk_full(&error) {
                    self.end_grace(pass, "the disk is full");
                }
                let failures = self.retry.fail(now, cycle / 2, backoff::WAIT_MAX / 4);
                self.is_denied = error.kind() == ErrorKind::StoreDenied;
                if failures.is_power_of_two() && !self.is_denied {
                    tracing::warn!(tenant = %pass.id, failures, %error, "failed to read or store the retention settings of a tenant");
                }
            }
        }
        // A checkpoint waits for the repair of the manifest, or it would lack the exact counts.
        let is_postponed = self.grace().is_some_and(|it| !it.has_checkpoint)
            && has_manifest
            && pass.view().manifest.is_none();
        self.stored.is_some() && !self.awaits_checkpoint() && !is_postponed
    }

    async fn read_record(&mut self, pass: &Pass<'_>, is_new_cycle: bool) -> Result<()> {
        let is_saved = self.stored.as_ref() == Some(&self.record);
        // `skein restore` and `skein retention confirm` change the record of a grace period.
        let is_due = self.is_outdated || is_new_cycle && self.grace().is_some();
        if self.stored.is_some() && !(is_saved && is_due) {
            return Ok(());
        }
        let path = record_path(pass.id);
        let read = match records::read::<Record>(pass.store, &path).await {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                Err(corruption::diagnose(pass.store, &path, None, error).await)
            }
            read => read,
        };
        let (read, is_corrupt) = match read {
            Err(error) if error.kind() == ErrorKind::StoreDenied => (None, false),
            Err(error) if error.is_damage() => (None, true),
            read => (read?, false),
        };
        let mut record = read.clone().or_else(|| self.record.clone());
        if record.is_none()
            && is_corrupt
            && grace::read_checkpoint(pass.store, pass.id).await?.is_some()
        {
            let grace = Grace { has_checkpoint: true, ..new_grace(pass, None) };
            record = Some(Record {
                policy: Policy::of(&pass.settings),
                grace: Some(grace),
                is_reviewed: true,
            });
        }
        if let Some(record) = record.as_mut().filter(|it| self.record.as_ref() != Some(&**it)) {
            prolong_foreign(pass, record, self.stored.is_some());
        }
        (self.stored, self.record, self.is_outdated) = (Some(read), record, false);
        Ok(())
    }

    fn update_record(&mut self, pass: &Pass<'_>, has_manifest: bool) {
        // While the overrides file is empty, the real settings are not known, and nothing expires.
        if pass.settings.block_retention == TenantCompaction::ENDLESS_RETENTION {
            return;
        }
        let (view, policy, now) = (pass.view(), Policy::of(&pass.settings), pass.now());
        let (was_reviewed, before) = (self.is_reviewed(), self.record.take());
        let has_blocks = view.manifest.is_some()
            || has_manifest
            || view.blocklist.known().any(|block| pass.settings.may_change(block));
        // A grace period may keep nothing but the counts of expired segments.
        if !has_blocks && !before.as_ref().is_some_and(Record::keeps_files) {
            return;
        }
        let (losses, mut grace) = match &before {
            Some(before) => (before.policy.losses(&policy), before.grace.clone()),
            None if is_overdue(pass, &view) => (
                vec![
                    "blocks are far past their retention, and the earlier settings are not known"
                        .to_owned(),
                ],
                None,
            ),
            None => (Vec::new(), None),
        };
        if !losses.is_empty() {
            let first = grace.unwrap_or_else(|| new_grace(pass, before.map(|it| it.policy)));
            // `hold` takes no checkpoint, and an interrupted end of the period has deleted it.
            if first.has_checkpoint && self.checkpoint.is_none() {
                (self.checkpoint, self.is_fallback) = (Some(Checkpoint::of(&view, now)), true);
            }
            grace = Some(Grace { since_unix_nano: now, is_restored: false, ..first });
            tracing::warn!(
                tenant = %pass.id,
                losses = %losses.join(", and "),
                until = %format_rfc3339(now.saturating_add(nanos(GRACE_PERIOD))),
                "the settings retain less than before, so deleted blocks stay for a day; if this is a mistake, put the settings back and run skein restore"
            );
        }
        let is_first = !std::mem::replace(&mut self.has_checked_clock, true);
        if is_first && grace.is_none() && !was_reviewed && is_downsampling_unusual(pass) {
            grace = Some(new_grace(pass, None));
            tracing::warn!(tenant = %pass.id, "an unusually large share of the tenant is due for downsampling at once, so deleted blocks stay for a day; if this is a mistake, correct the clock and run skein restore");
        }
        let ending = grace.as_mut().and_then(|it| advance_grace(pass, it, &view, &policy));
        if let Some(grace) = grace.as_mut().filter(|it| ending.is_none() && !it.has_checkpoint)
            && (view.manifest.is_some() || !has_manifest)
            && may_lose(pass, &view, grace.previous.as_ref(), &policy)
        {
            grace.has_checkpoint = true;
            (self.checkpoint, self.is_fallback) = (Some(Checkpoint::of(&view, now)), false);
        }
        let is_reviewed = was_reviewed || grace.as_ref().is_some_and(|it| it.has_checkpoint);
        self.record = Some(Record { policy, grace, is_reviewed });
        if let Some(reason) = ending {
            self.end_grace(pass, reason);
        }
    }

    fn end_grace(&mut self, pass: &Pass<'_>, reason: &str) {
        self.checkpoint = None;
        if self.record.as_mut().and_then(|record| record.grace.take()).is_some() {
            tracing::info!(tenant = %pass.id, reason, "the grace period has ended, and expired blocks are deleted again");
        }
    }

    /// Stores the record in force. If a command has changed the stored one, the settings are applied
    /// to that record instead, as if the command had run before this pass.
    async fn store_record(&mut self, pass: &Pass<'_>, has_manifest: bool) -> Result<()> {
        let (store, id) = (pass.store, pass.id);
        for _ in 0..TRIES_MAX {
            self.store_checkpoint(pass).await?;
            let stored = self.stored.clone().flatten();
            if stored == self.record {
                return Ok(());
            }
            // Commands change the record only during a grace period.
            let is_shared = stored.as_ref().is_some_and(Record::has_grace_period);
            let (found, seen) =
                if is_shared { grace::read_versioned(store, id).await? } else { (None, None) };
            if found != stored
                && let Some(found) = found
            {
                self.adopt_record(pass, found).await?;
                self.update_record(pass, has_manifest);
                continue;
            }
            // First, because it makes room on a full disk.
            if is_shared && !self.keeps_files() {
                records::delete(store, &checkpoint_path(id)).await?;
            }
            match &self.record {
                Some(record) if is_shared => {
                    let writer = &pass.shared.writer;
                    if !grace::replace(store, writer, id, record, seen.as_ref()).await? {
                        continue;
                    }
                }
                Some(record) => records::write(store, &record_path(id), record).await?,
                None => records::delete(store, &record_path(id)).await?,
            }
            self.stored = Some(self.record.clone());
            return Ok(());
        }
        Err(changes_too_often(&record_path(id)))
    }

    /// Puts a record in force that another process has stored.
    async fn adopt_record(&mut self, pass: &Pass<'_>, found: Record) -> Result<()> {
        let mut record = found.clone();
        match &mut record.grace {
            // A second checkpoint would lack the blocks that have expired since the first.
            Some(grace) => grace.has_checkpoint |= self.keeps_files(),
            // The checkpoint may have been written after the confirmation deleted it.
            None => records::delete(pass.store, &checkpoint_path(pass.id)).await?,
        }
        (self.stored, self.record) = (Some(Some(found)), Some(record));
        Ok(())
    }

    async fn store_checkpoint(&mut self, pass: &Pass<'_>) -> Result<()> {
        let (store, id) = (pass.store, pass.id);
        if let Some(checkpoint) = &self.checkpoint {
            // The end of a stored grace period deletes the checkpoint, so a crash must leave one.
            if !self.stored.iter().flatten().any(Record::has_grace_period)
                && let Some(Record { policy, grace: Some(grace), is_reviewed }) =
                    self.record.clone()
            {
                let begun = Record {
                    policy,
                    grace: Some(Grace { has_checkpoint: false, ..grace }),
                    is_reviewed,
                };
                records::write(store, &record_path(id), &begun).await?;
                self.stored = Some(Some(begun));
            }
            if !self.is_fallback || grace::read_checkpoint(store, id).await?.is_none() {
                records::write(store, &checkpoint_path(id), checkpoint).await?;
            }
            self.checkpoint = None;
        }
        Ok(())
    }
}

/// Returns the reason if the grace period ends.
fn advance_grace(
    pass: &Pass<'_>,
    grace: &mut Grace,
    view: &TenantBlocks,
    policy: &Policy,
) -> Option<&'static str> {
    let now = pass.now();
    // A clock that was wrong at the change must not prolong the period.
    grace.since_unix_nano = grace.since_unix_nano.min(now);
    // An unfinished restore needs the checkpoint.
    let may_end = pass.may_expire && pass.restore_idle().is_none();
    if may_end && now - grace.since_unix_nano >= nanos(GRACE_PERIOD) {
        return Some("a day has passed");
    }
    if (pass.parts.is_disk_full)() {
        return Some("the disk is full");
    }
    let is_restored = std::mem::take(&mut grace.is_restored);
    let is_put_back = match &grace.previous {
        Some(previous) => previous.losses(policy).is_empty(),
        None => is_restored && !is_overdue(pass, view),
    };
    (is_put_back && (is_restored || !grace.has_checkpoint))
        .then_some("the earlier settings are back")
}

/// Begins a grace period anew if a process with a shorter retention has begun it. Nobody may have watched
/// the alerts of that process. A restart with corrected settings only continues a period that still runs.
fn prolong_foreign(pass: &Pass<'_>, record: &mut Record, is_running: bool) {
    let (losses, now) = (record.losses_of_running(&pass.settings), pass.now());
    if let Some(grace) = record.grace.as_mut().filter(|it| it.has_checkpoint && !it.is_restored)
        && !losses.is_empty()
        && (is_running || has_outlived(grace.since_unix_nano, GRACE_PERIOD, now))
    {
        grace.since_unix_nano = now;
        tracing::warn!(tenant = %pass.id, losses = %losses.join(", and "), "another process has applied settings that retain less, so deleted blocks stay for a day; if this is a mistake, stop it and run skein restore");
    }
}

fn new_grace(pass: &Pass<'_>, previous: Option<Policy>) -> Grace {
    Grace { since_unix_nano: pass.now(), previous, has_checkpoint: false, is_restored: false }
}

/// Returns true if `policy` may soon remove something that `previous` would keep.
fn may_lose(
    pass: &Pass<'_>,
    view: &TenantBlocks,
    previous: Option<&Policy>,
    policy: &Policy,
) -> bool {
    let (live, soon) = (view.blocklist.live(), pass.now().saturating_add(nanos(LOOKAHEAD)));
    let segments = view.manifest.iter().flat_map(|manifest| &manifest.segments);
    let arrivals = segments.map(|segment| segment.first_arrival_unix_nano);
    let oldest = arrivals.chain(live.iter().map(|block| block.created_unix_nano)).min();
    let by_age = previous.is_none_or(|previous| !previous.losses_by_age(policy).is_empty())
        && oldest.is_some_and(|oldest| has_outlived(oldest, policy.block_retention, soon));
    let indexed = view.manifest.as_ref().map_or(0, |manifest| manifest.totals().bytes);
    let bytes = indexed + live.iter().map(|block| block.data_bytes).sum::<u64>();
    by_age || policy.max_bytes > 0 && bytes > policy.max_bytes
}

/// Returns true if a block from before this process is so old that other settings must have kept it.
fn is_overdue(pass: &Pass<'_>, view: &TenantBlocks) -> bool {
    let (settings, now) = (&pass.settings, pass.now());
    let is_overdue = |arrival: u64, stage_nanos: u64| {
        let age =
            if stage_nanos == 0 { settings.block_retention } else { settings.longest_retention() };
        arrival < pass.shared.started_unix_nano
            && has_outlived(arrival, age.saturating_add(age / 4), now)
    };
    let mut segments = view.manifest.iter().flat_map(|manifest| &manifest.segments);
    let mut live = view.blocklist.live().iter().filter(|block| block.tempo.is_none());
    live.any(|block| block.stage_nanos() == 0 && is_overdue(block.created_unix_nano, 0))
        || segments.any(|it| {
            it.totals.blocks > 0
                && !has_only_kept(it)
                && is_overdue(it.last_arrival_unix_nano, it.stage_nanos)
        })
}
