//! Keeps the age of each view, decides whether a query waits for a refresh, and forgets the views
//! that nobody uses.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use tokio::{sync::watch, time::timeout};

use super::{Poller, erasures::TombstoneCache, folders::Remembered};

/// In a cluster, a view with a manifest is refreshed at this age.
pub(super) const CLUSTER_AGE: Duration = Duration::from_secs(10);
/// After a refresh has failed, queries do not try again for this long.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Queries that may use the old view wait for a refresh until it has run for this long. Otherwise
/// a store that hangs would also hold up the queries that need only live spans.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// Failed queries cause a reconciliation only after this many times the duration of the last one. Otherwise
/// one corrupt block would have a large folder listed without a break.
const RECONCILIATION_PAUSE_FACTOR: u32 = 10;
/// The number of tenants from which those without blocks are forgotten. Anybody can query any name.
const TENANTS_KEPT: usize = 4096;

/// The origin of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    /// A client of the API.
    User,
    /// An alerting or recording rule. The rules of all tenants share their listings of the store.
    Rule,
}

/// The tenants that this process has been asked for.
#[derive(Debug, Default)]
pub(super) struct Tenants {
    states: HashMap<TenantId, (Arc<TenantState>, Stopwatch)>,
    /// The number of tenants that were left when those without blocks were last forgotten.
    with_blocks: usize,
}

/// The state of a tenant beside its view.
#[derive(Debug, Default)]
pub(super) struct TenantState {
    /// Held during a refresh.
    pub(super) turn: tokio::sync::Mutex<Remembered>,
    /// Held while named blocks or deletions are looked up.
    pub(super) learning: tokio::sync::Mutex<()>,
    pub(super) facts: Mutex<Facts>,
}

/// The facts about a view that are read without waiting for a refresh.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// The time since the last successful refresh began.
    pub(super) refreshed: Option<Stopwatch>,
    /// The time since the last successful check or reconciliation began.
    pub(super) checked: Option<Stopwatch>,
    /// The time since the last refresh or the last look for deletions began.
    pub(super) looked: Option<Stopwatch>,
    /// The time since the last reconciliation ended, and its duration.
    pub(super) reconciled: Option<(Stopwatch, Duration)>,
    /// The epoch of the manifest that the last refresh has put into the view.
    pub(super) epoch: Option<BlockId>,
    /// The write id and the ETag of the last manifest that was read for an overview.
    pub(super) listed_manifest: Option<(BlockId, String)>,
    /// True if the manifest in the view is [provisional](crate::manifest::Manifest::provisional).
    pub(super) is_provisional: bool,
    /// True if the last refresh has found downsampled blocks, or counts of them.
    pub(super) is_downsampled: bool,
    /// How often queries have asked for a reconciliation, and how many of these wishes were fulfilled.
    pub(super) doubts: u64,
    pub(super) doubts_cleared: u64,
    /// The time since the last refresh failed, and the reason. None if it succeeded.
    pub(super) failed: Option<(Stopwatch, String)>,
    /// The live blocks that a reconciliation has found without a marker that counts.
    pub(super) unmarked: HashSet<BlockId>,
    /// Blocks with a corrupt meta, each with the time at which the meta was written. A reconciliation reads
    /// them again only if this time changes.
    pub(super) unreadable: HashMap<BlockId, u64>,
    pub(super) tombstones: TombstoneCache,
    /// The last refresh that queries have started. Its sender is dropped when it ends.
    running: Option<(Stopwatch, watch::Receiver<()>)>,
}

impl Poller {
    /// Returns the state of a tenant, and notes that it is in use.
    pub(super) fn tenant(&self, tenant: &TenantId) -> Arc<TenantState> {
        let mut tenants = self.tenants.lock();
        if let Some((state, used)) = tenants.states.get_mut(tenant) {
            *used = Stopwatch::start();
            return state.clone();
        }
        if tenants.states.len() >= TENANTS_KEPT + tenants.with_blocks {
            tenants.states.retain(|tenant, (state, _)| {
                Arc::strong_count(state) > 1 || !self.catalog.snapshot(tenant).is_empty()
            });
            tenants.with_blocks = tenants.states.len();
        }
        let state = Arc::<TenantState>::default();
        tenants.states.insert(tenant.clone(), (state.clone(), Stopwatch::start()));
        state
    }

    /// Makes sure that a query may use the view of a tenant. A view is due after `blocklist_poll`,
    /// and in a cluster after 10 s if it has a manifest. Until it is twice as old, it is refreshed in
    /// the background. Queries of a tenant share one refresh. In a cluster, and without a scheduler,
    /// a view that is not due is refreshed too if another process has stored a deletion.
    ///
    /// Errors: `Unavailable` if the refresh fails and the tenant was never read. In a cluster also
    /// if its view is older than two `blocklist_poll`, since ingesters may no longer name all blocks
    /// that it lacks.
    pub async fn refresh_if_old(&self, tenant: &TenantId) -> Result<()> {
        self.refresh_for(tenant, Reader::User).await
    }

    /// Works like [`refresh_if_old`](Self::refresh_if_old) for any reader.
    pub async fn refresh_for(&self, tenant: &TenantId, reader: Reader) -> Result<()> {
        if reader == Reader::Rule {
            self.overviews.note_rule(tenant);
        }
        self.refresh_if_due(tenant, reader).await?;
        if self.is_in_cluster || self.lacks_scheduler {
            self.look_for_deletions(tenant, reader).await;
        }
        Ok(())
    }

    /// Waits for a refresh that begins after this call, and goes on if the caller is dropped.
    pub(super) async fn refresh_apart(&self, tenant: &TenantId, state: &TenantState) {
        let asked = Stopwatch::start();
        for _ in 0..2 {
            let Some((began, mut ended)) = self.start_refresh(tenant, state, Reader::User) else {
                return;
            };
            drop(ended.changed().await);
            if began.elapsed() <= asked.elapsed() {
                return;
            }
        }
    }

    async fn refresh_if_due(&self, tenant: &TenantId, reader: Reader) -> Result<()> {
        let (state, asked) = (self.tenant(tenant), Stopwatch::start());
        let age = || state.facts.lock().refreshed.map(|since| since.elapsed());
        // Rules keep a view young, but postpone the check of its folder. A user's query catches up on it.
        let is_checked = |limit: Duration| {
            let (checked, limit) =
                (state.facts.lock().checked, self.interval.saturating_add(limit));
            reader == Reader::Rule || checked.is_some_and(|since| since.elapsed() < limit)
        };
        let may_keep = || {
            // A view whose manifest this process has removed lacks the indexed blocks.
            let is_whole = self.catalog.snapshot(tenant).manifest.is_some()
                || state.facts.lock().epoch.is_none();
            is_whole && age().is_some_and(|age| !self.is_in_cluster || age < self.interval * 2)
        };
        // The first refresh that is awaited may have begun too long before this query.
        for _ in 0..2 {
            let is_quick = self.is_in_cluster && {
                let facts = state.facts.lock();
                facts.epoch.is_some() && !facts.is_provisional
            };
            let due = if is_quick { self.interval.min(CLUSTER_AGE) } else { self.interval };
            let is_doubted = self.is_doubted(tenant, &state);
            let is_younger =
                |limit| !is_doubted && age().is_some_and(|age| age < limit) && is_checked(limit);
            if is_younger(due) {
                return Ok(());
            }
            let Some((began, mut ended)) = self.start_refresh(tenant, &state, reader) else {
                break;
            };
            if is_younger(due * 2) {
                return Ok(());
            }
            if is_doubted || !may_keep() {
                drop(ended.changed().await);
            } else if timeout(PATIENCE.saturating_sub(began.elapsed()), ended.changed())
                .await
                .is_err()
            {
                break;
            }
            if age().is_some_and(|age| age <= asked.elapsed()) && is_checked(asked.elapsed()) {
                return Ok(());
            }
        }
        if may_keep() {
            return Ok(());
        }
        let error = Error::unavailable(format!(
            "the blocks of tenant {tenant} cannot be listed, and no recent blocklist is cached"
        ));
        let failed = state.facts.lock().failed.clone();
        Err(failed.into_iter().fold(error, |error, (_, reason)| error.with_source(reason)))
    }

    /// Tells that a query has not found an object of the view, or found it corrupt. The next query
    /// waits for a reconciliation.
    pub fn mark_old(&self, tenant: &TenantId) {
        let state = self.tenant(tenant);
        let mut facts = state.facts.lock();
        if facts
            .reconciled
            .is_none_or(|(since, took)| since.elapsed() >= took * RECONCILIATION_PAUSE_FACTOR)
        {
            facts.doubts += 1;
        }
    }

    /// Returns true if the view may be wrong, however young it is.
    pub(super) fn is_doubted(&self, tenant: &TenantId, state: &TenantState) -> bool {
        let view = self.catalog.snapshot(tenant);
        let is_corrupt =
            view.manifest.as_ref().is_some_and(|it| self.corrupt(tenant, it).is_some());
        let facts = state.facts.lock();
        is_corrupt
            || facts.doubts > facts.doubts_cleared
            || facts.refreshed.is_some() && facts.epoch != view.epoch()
    }

    /// Returns the running refresh, and starts one if there is none. Returns None during the pause
    /// after a failure. The refresh is a task of its own, so it ends although all queries give up.
    fn start_refresh(
        &self,
        tenant: &TenantId,
        state: &TenantState,
        reader: Reader,
    ) -> Option<(Stopwatch, watch::Receiver<()>)> {
        let mut facts = state.facts.lock();
        if let Some(running) = facts.running.clone().filter(|(_, it)| it.has_changed().is_ok()) {
            return Some(running);
        }
        if facts.failed.as_ref().is_some_and(|(since, _)| since.elapsed() < RETRY_PAUSE) {
            return None;
        }
        let (sender, ended) = watch::channel(());
        facts.running = Some((Stopwatch::start(), ended));
        let (this, tenant) = (self.clone(), tenant.clone());
        tokio::spawn(async move {
            let is_done = reader == Reader::Rule && this.refresh_from_overview(&tenant).await;
            if !is_done && let Err(error) = this.refresh(&tenant).await {
                tracing::warn!(%tenant, %error, "failed to poll the tenant's blocklist");
            }
            drop(sender);
        });
        facts.running.clone()
    }

    /// Frees memory once per `blocklist_poll`, without requests, until `stop` is true or its sender
    /// is gone. Forgets the blocks that ingesters need not name any more. Unless the process
    /// `keeps_views`, as a scheduler must, it also forgets the views that were not used for as long.
    pub async fn keep_tidy(&self, keeps_views: bool, mut stop: watch::Receiver<bool>) {
        while timeout(self.interval, stop.wait_for(|stop| *stop)).await.is_err() {
            self.tidy(keeps_views);
        }
    }

    pub(super) fn tidy(&self, keeps_views: bool) {
        self.catalog.forget_noted(self.recent_block_age);
        self.overviews.forget_tenants(self.recent_block_age);
        if keeps_views {
            return;
        }
        // Hold the lock, so that no refresh begins with a view that is about to be forgotten.
        let mut tenants = self.tenants.lock();
        tenants.states.retain(|_, (state, used)| {
            Arc::strong_count(state) > 1 || used.elapsed() < self.recent_block_age
        });
        let viewed: Vec<TenantId> = self.catalog.state.read().tenants.keys().cloned().collect();
        for tenant in viewed.iter().filter(|tenant| !tenants.states.contains_key(tenant)) {
            self.catalog.forget_view(tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;

    use super::*;
    use crate::poll::tests::poller;

    #[tokio::test]
    async fn unknown_tenants_are_forgotten() {
        let poller = poller(Arc::new(InMemory::new()));
        for number in 0..TENANTS_KEPT + 10 {
            poller.refresh_if_old(&TenantId::parse(&format!("t{number}")).unwrap()).await.unwrap();
        }
        assert!(poller.tenants.lock().states.len() <= 11);
        assert!(poller.catalog.state.read().tenants.is_empty());
    }
}
