//! Follows the open requests to delete or mask traces, and stores their receipts. `erasure` has the
//! steps of one request.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_base::{clock::nanos, error::Result};
use skein_catalog::{
    BlockMeta,
    cancellation::{self, Decision},
    checkpoint::Checkpoint,
    deletions::{self, finish_if_undone, open_path, read_open},
    markers::{Markers, delete_deletion_marker, write_deletion_marker},
    restore_hold::HOLD_TIME,
};
use skein_spans::BlockId;
use skein_store::corruption;

use super::{
    cancelling::{Window, commit, follow_decision, roll_back},
    catalog::TenantCatalog,
    erasure::Erasure,
    grace_period::GracePeriod,
    offer::Attempts,
    pass::Pass,
};
use crate::{
    holds::Destruction,
    jobs::{Outcome, Work},
};

/// The open deletions of a tenant.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    erasures: BTreeMap<BlockId, Erasure>,
    /// The requests that cannot be read, each with the time of the first attempt.
    unread: BTreeMap<BlockId, u64>,
    /// True from seeing the marker of a new request until the requests are read.
    has_new: bool,
    /// Since when there has always been a request that can be cancelled.
    cancellable_since: Option<Since>,
}

/// The start of a hold. The lowest value counts, so any checkpoint replaces a sighting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Since {
    Checkpoint(u64),
    Sighting(u64),
}

impl Deletions {
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn len(&self) -> usize {
        self.erasures.len() + self.unread.len()
    }

    /// Returns the deletions that jobs must apply.
    pub(super) fn ids(&self) -> Vec<BlockId> {
        self.erasures.iter().filter(|(_, it)| it.window.is_in_force()).map(|(id, _)| *id).collect()
    }

    /// Returns the age of the oldest request.
    pub(super) fn age(&self, now_unix_nano: u64) -> Duration {
        let requested = self.erasures.values().map(|it| it.deletion.receipt.requested_unix_nano);
        let oldest = requested.chain(self.unread.values().copied()).min();
        Duration::from_nanos(oldest.map_or(0, |oldest| now_unix_nano.saturating_sub(oldest)))
    }

    /// Updates the hold of the requests that can be cancelled. One request usually ends its hold after
    /// the deletion wait, and a series of them gets twice that time from its first checkpoint.
    pub(super) fn hold_retention(&mut self, pass: &Pass<'_>, markers: Option<&Markers>) {
        let (now, since) = (pass.now(), &mut self.cancellable_since);
        let taken = self.erasures.values().filter_map(|it| match &it.window {
            Window::Unknown => Some(Since::Sighting(now)),
            Window::Open(it) | Window::Cancelled(it) => {
                Some(Since::Checkpoint(it.taken_unix_nano.min(now)))
            }
            Window::Closed => None,
        });
        // After a restart, a request that is not read yet may already have a checkpoint.
        if let Some(markers) = markers {
            self.has_new = markers.deletions.iter().any(|id| !self.erasures.contains_key(id));
        }
        let unknown = (self.has_new || !self.unread.is_empty()).then_some(Since::Sighting(now));
        *since = taken.chain(unknown).min().map(|oldest| oldest.min(since.unwrap_or(oldest)));
        let is_undoing = self.erasures.values().any(|it| matches!(it.window, Window::Cancelled(_)));
        let shortest = if is_undoing { nanos(HOLD_TIME) } else { 0 };
        let longest = nanos(pass.deletion_wait()).saturating_mul(2).max(shortest);
        let until =
            since.map(|(Since::Checkpoint(it) | Since::Sighting(it))| it.saturating_add(longest));
        pass.holds.lock().cancellable_until_unix_nano = until;
    }

    /// Returns true if a deletion waits for the indexing job or the rewrite of this block.
    pub(super) fn wait_for(&self, block: &BlockMeta) -> bool {
        self.erasures.values().any(|erasure| erasure.waits_for(block))
    }

    /// Records the blocks that a job has replaced, and those that a purge could not read.
    pub(super) fn note(&mut self, work: &Work, outcome: &Outcome) {
        if matches!(work, Work::Purge { .. }) {
            for erasure in self.erasures.values_mut() {
                erasure.corrupt.extend(outcome.unreadable().iter().cloned());
            }
        }
        for (id, replaced, new) in outcome.rewritten() {
            if let Some(erasure) = self.erasures.get_mut(&id) {
                erasure.corrupt.retain(|block, _| !replaced.contains(block));
                erasure.deletion.receipt.replaced_blocks.extend(replaced);
                erasure.deletion.receipt.new_blocks.extend(new);
            }
        }
    }

    /// Takes each open deletion as far as it can go now. One failure does not hold up the others.
    pub(super) async fn erase(
        &mut self,
        pass: &Pass<'_>,
        catalog: &mut TenantCatalog,
        grace: &GracePeriod,
        attempts: &Attempts,
        markers: Option<&Markers>,
    ) -> Result<()> {
        let mut result = Ok(());
        let open = pass.shared.open_deletions.lock().as_ref().map(|all| all.get(pass.id).cloned());
        if let (Some(open), Some(markers)) = (open, markers) {
            let (open, before) = (open.unwrap_or_default(), self.known_ids());
            result = self.learn_deletions(pass, &open).await;
            result = result.and(self.repair_markers(pass, markers).await);
            let mut erasures = self.erasures.values();
            let is_new = erasures.any(|erasure| matches!(erasure.window, Window::Unknown));
            // The view must not be older than a receipt that another scheduler has written.
            let is_stale = is_new || self.known_ids() != before;
            let fresh = if is_stale { catalog.manifests.refresh(pass).await } else { Ok(()) };
            result = result.and(match fresh {
                Ok(()) => self.follow_decisions(pass).await,
                failed => failed,
            });
            result = result.and(self.forget_finished(pass, catalog).await);
        }
        // A rollback makes the other requests begin again, so it comes before their steps.
        let mut ids = self.known_ids();
        let may_advance = !ids.is_empty() && pass.may_commit(Destruction::Purge).await?;
        ids.sort_by_key(|id| self.erasures[id].window.is_in_force());
        for id in ids {
            let Some(mut erasure) = self.erasures.remove(&id) else { continue };
            if may_advance {
                result = result.and(erasure.advance(pass, catalog, grace, attempts).await);
            }
            if let Window::Cancelled(checkpoint) = erasure.window.clone() {
                match roll_back(pass, catalog, &mut erasure, checkpoint, &mut self.erasures).await {
                    Ok(()) => {
                        result = result.and(cancellation::forget(pass.store, pass.id, id).await);
                        continue;
                    }
                    failed => result = result.and(failed),
                }
            }
            if !erasure.is_finished() {
                result = result.and(erasure.save(pass).await);
                self.erasures.insert(id, erasure);
            }
        }
        result
    }

    /// Reads the requests that are new, and forgets those that another scheduler has finished.
    async fn learn_deletions(&mut self, pass: &Pass<'_>, open: &[BlockId]) -> Result<()> {
        let (now, mut result) = (pass.now(), Ok(()));
        let Self { erasures, unread, has_new, .. } = self;
        *has_new = false;
        erasures.retain(|id, _| open.contains(id));
        let unread_before = std::mem::take(unread);
        for &id in open {
            if erasures.contains_key(&id) {
                continue;
            }
            let read = async {
                if let Some(undone) = finish_if_undone(pass.store, pass.id, id).await? {
                    pass.parts.catalog.set_deletion(pass.id, Arc::new(undone));
                    cancellation::forget(pass.store, pass.id, id).await?;
                }
                read_open(pass.store, pass.id, id).await
            };
            match read.await {
                Ok(found) => erasures.extend(found.map(|it| (id, Erasure::new(it)))),
                Err(error) => {
                    unread.insert(id, unread_before.get(&id).copied().unwrap_or(now));
                    result = result.and(Err(error));
                }
            }
        }
        result
    }

    /// Takes the checkpoints of new requests, and finds the cancelled ones. The view must be fresh.
    /// Cost: one listing while a request can be cancelled.
    async fn follow_decisions(&mut self, pass: &Pass<'_>) -> Result<()> {
        let is_undecided = |it: &Erasure| matches!(it.window, Window::Unknown | Window::Open(_));
        if !self.erasures.values().any(is_undecided) {
            return Ok(());
        }
        let decided = cancellation::list_decided(pass.store, pass.id).await?;
        let (mut result, now) = (Ok(()), Arc::new(Checkpoint::of(&pass.view(), pass.now())));
        for (id, erasure) in &mut self.erasures {
            if is_undecided(erasure) {
                result =
                    result.and(follow_decision(pass, erasure, decided.contains(id), &now).await);
            }
        }
        result
    }

    /// Returns those of the `due` blocks or segments that may be deleted. First commits each request
    /// whose checkpoint `needs` one of them.
    pub(super) async fn release(
        &mut self,
        pass: &Pass<'_>,
        grace: &mut GracePeriod,
        mut due: Vec<BlockId>,
        needs: fn(&Checkpoint, BlockId) -> bool,
    ) -> Result<Vec<BlockId>> {
        if !due.is_empty() && !grace.keeps_files() {
            // A grace period binds every process, whichever has begun it.
            grace.read_again(pass).await?;
        }
        pass.holds.lock().keeps_files = grace.keeps_files();
        let may_remove = !due.is_empty() && pass.may_commit(Destruction::Removal).await?;
        let open = pass.shared.open_deletions.lock().as_ref().map(|all| all.get(pass.id).cloned());
        let Some(open) = open.filter(|_| may_remove) else {
            return Ok(Vec::new());
        };
        for id in open.unwrap_or_default() {
            if due.is_empty() {
                break;
            }
            let Some(erasure) = self.erasures.get_mut(&id) else {
                // A request that cannot be read must not stop retention. A new one is read in the next pass.
                if !self.unread.contains_key(&id)
                    || cancellation::decide(pass.store, pass.id, id, Decision::Commit).await?
                        != Decision::Commit
                {
                    due.clear();
                }
                continue;
            };
            if matches!(&erasure.window, Window::Open(it) if due.iter().any(|&id| needs(it, id))) {
                commit(pass, erasure).await?;
            }
            match &erasure.window {
                Window::Unknown => due.clear(),
                Window::Open(it) | Window::Cancelled(it) => due.retain(|&id| !needs(it, id)),
                Window::Closed => {}
            }
        }
        Ok(due)
    }

    fn known_ids(&self) -> Vec<BlockId> {
        self.erasures.keys().copied().collect()
    }

    fn open_ids(&self) -> Vec<BlockId> {
        self.erasures.keys().chain(self.unread.keys()).copied().collect()
    }

    /// Writes the markers that are missing, and deletes those without a request.
    async fn repair_markers(&self, pass: &Pass<'_>, markers: &Markers) -> Result<()> {
        let open = self.open_ids();
        for &id in &open {
            if !markers.deletions.contains(&id) {
                write_deletion_marker(pass.store, pass.id, id).await?;
            }
        }
        for &id in &markers.deletions {
            // The listing of the requests may have failed, and be an old one.
            if !open.contains(&id) && read_open(pass.store, pass.id, id).await?.is_none() {
                // A request that has ended leaves a receipt.
                if matches!(deletions::read(pass.store, pass.id, id).await, Ok(None)) {
                    let problem = "it is missing, so its traces are visible; repeat the request";
                    drop(corruption::found(&open_path(pass.id, id), problem));
                }
                delete_deletion_marker(pass.store, pass.id, id).await?;
            }
        }
        Ok(())
    }

    /// Takes the finished deletions out of the manifest.
    async fn forget_finished(&self, pass: &Pass<'_>, catalog: &mut TenantCatalog) -> Result<()> {
        let (Some(manifest), open) = (pass.view().manifest.clone(), self.open_ids()) else {
            return Ok(());
        };
        let purged_of = manifest.segments.iter().flat_map(|segment| &segment.purged_of);
        let named = manifest.purges.iter().map(|purge| &purge.deletion);
        if named.chain(purged_of).all(|id| open.contains(id)) {
            return Ok(());
        }
        catalog.manifests.edit(pass, |manifest| manifest.forget_deletions(&open)).await
    }
}
