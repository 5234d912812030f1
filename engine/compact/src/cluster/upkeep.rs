//! Marks and deletes blocks, so that the rules C2, C3 and C4 of [`cluster`](super) hold.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use skein_base::{clock::nanos, tenant::TenantId};
use skein_catalog::{BlockMeta, Blocklist};
use skein_spans::BlockId;
use tokio::sync::watch;

use super::{SchedulerParts, handout::Listed, scheduler::LOOK_EVERY};
use crate::{CompactionSettings, retention, retention::Step, safeguards::Safeguards};

/// Marks and deletes blocks during one term of a scheduler, the time for which this process is the
/// scheduler.
pub(super) struct Upkeep {
    parts: Arc<SchedulerParts>,
    listed: Arc<Listed>,
    /// The time at which this process first knew each block that replaces unmarked blocks. These
    /// may be marked some time after that (rule C2).
    known: HashMap<TenantId, HashMap<BlockId, u64>>,
    safeguards: Safeguards,
}

impl Upkeep {
    pub(super) fn new(parts: Arc<SchedulerParts>, listed: Arc<Listed>) -> Self {
        Self { parts, listed, known: HashMap::new(), safeguards: Safeguards::default() }
    }

    /// Lists all blocks. Then marks and deletes blocks once per `blocklist_poll`, until `stop` is
    /// true or its sender is gone.
    pub(super) async fn run(mut self, mut stop: watch::Receiver<bool>) {
        while !self.list().await {
            if pause(&mut stop, LOOK_EVERY).await {
                return;
            }
        }
        loop {
            self.pass().await;
            if pause(&mut stop, self.parts.blocklist_poll).await {
                return;
            }
            self.list().await;
        }
    }

    /// Lists the blocks that were not listed since this process became the scheduler (rule C5).
    /// Until then they are not merged. Returns false if not even the tenants could be listed.
    pub(super) async fn list(&self) -> bool {
        let poller = &self.parts.poller;
        let Some(missing) = self.listed.missing() else {
            return match poller.poll_once().await {
                Ok(report) => {
                    self.listed.set(report);
                    true
                }
                Err(error) => {
                    tracing::warn!(%error, "merging waits until the blocks can be listed");
                    false
                }
            };
        };
        for tenant in missing {
            match poller.poll_tenant(&tenant).await {
                Ok(()) => self.listed.add(&tenant),
                Err(error) => {
                    tracing::warn!(%tenant, %error, "merging waits until the tenant's blocks can be listed");
                }
            }
        }
        true
    }

    /// Marks and deletes blocks of all tenants.
    pub(super) async fn pass(&mut self) {
        let tenants = self.parts.catalog.served_tenants();
        self.safeguards.keep_tenants(&tenants);
        self.known.retain(|tenant, _| tenants.contains(tenant));
        let may_delete = match self.parts.logs.is_any_waiting().await {
            Ok(is_waiting) => !is_waiting,
            Err(error) => {
                tracing::warn!(%error, "no block is deleted, because the logs of ingesters cannot be read");
                false
            }
        };
        for tenant in tenants {
            let own = self.parts.tenants.compaction(&tenant);
            let settings = self.parts.settings.of_tenant(&own);
            self.mark(&tenant, &settings).await;
            if may_delete {
                self.delete(&tenant, &settings).await;
            }
        }
    }

    /// Marks blocks that are replaced or expired.
    async fn mark(&mut self, tenant: &TenantId, settings: &CompactionSettings) {
        let snapshot = self.parts.catalog.snapshot(tenant);
        let now = self.parts.clock.now_unix_nano();
        let replaced = self.replaced(tenant, &snapshot.blocklist, now);
        let expired = self.safeguards.expired(tenant, &snapshot.blocklist, now, settings);
        let steps = replaced.into_iter().map(Step::MarkReplaced);
        self.take(tenant, steps.chain(expired.into_iter().map(Step::Mark)).collect()).await;
    }

    /// Returns the replaced blocks that can be marked (rule C2): the blocks that replace them must
    /// have been known for so long that every listing that began before they were written has
    /// ended.
    fn replaced(&mut self, tenant: &TenantId, list: &Blocklist, now: u64) -> Vec<Arc<BlockMeta>> {
        let unmarked = list.superseded_names();
        let before = self.known.remove(tenant).unwrap_or_default();
        let mut known = HashMap::new();
        let mut too_new = HashSet::new();
        for block in list.known() {
            let mut replaced = block.replaces.iter().filter(|id| unmarked.contains(id)).peekable();
            if replaced.peek().is_none() {
                continue;
            }
            let since = before.get(&block.id).copied().unwrap_or(now);
            known.insert(block.id, since);
            if now.saturating_sub(since) < nanos(self.parts.marking_wait()) {
                too_new.extend(replaced.copied());
            }
        }
        if !known.is_empty() {
            self.known.insert(tenant.clone(), known);
        }
        let may_mark = |block: &&Arc<BlockMeta>| {
            !block.names().any(|name| too_new.contains(&name))
                && self.parts.settings.may_change(block)
                && !retention::is_stray(list, block)
        };
        list.superseded().iter().filter(may_mark).cloned().collect()
    }

    /// Deletes blocks that were marked long ago and replace nothing that still exists (rules C3 and
    /// C4), and folders without a meta.
    async fn delete(&mut self, tenant: &TenantId, settings: &CompactionSettings) {
        let settings = CompactionSettings {
            compacted_block_retention: self.parts.deletion_wait(settings),
            ..settings.clone()
        };
        let now = self.parts.clock.now_unix_nano();
        let mut due = || -> Vec<Step> {
            let list = &self.parts.catalog.snapshot(tenant).blocklist;
            let deletable = retention::deletable(list, now, &settings).into_iter();
            let abandoned = self.safeguards.abandoned(tenant, list, now, &settings).into_iter();
            deletable.map(Step::Delete).chain(abandoned.map(Step::DeleteUnfinished)).collect()
        };
        if due().is_empty() {
            return;
        }
        // A replaced block may have arrived since the last listing. If the block that replaces it
        // were deleted now, the replaced one would count again. So list the blocks first.
        if let Err(error) = self.parts.poller.poll_tenant(tenant).await {
            tracing::warn!(%tenant, %error, "no block is deleted, because the blocks cannot be listed");
            return;
        }
        let steps = due();
        self.take(tenant, steps).await;
    }

    async fn take(&self, tenant: &TenantId, steps: Vec<Step>) {
        let SchedulerParts { store, catalog, clock, settings, metrics, .. } = &*self.parts;
        let now = clock.now_unix_nano();
        let report =
            retention::take_steps(&**store, catalog, tenant, now, steps, settings, metrics).await;
        if report != retention::RetentionReport::default() {
            tracing::info!(%tenant, ?report, "retention");
        }
    }
}

/// Waits for `time`, or until the process is to stop. Returns true in the second case.
pub(super) async fn pause(stop: &mut watch::Receiver<bool>, time: Duration) -> bool {
    tokio::time::timeout(time, stop.wait_for(|stop| *stop)).await.is_ok()
}
