//! `POST /flush?settle=true`: triggers the scheduler, which may be in another process, and waits until
//! the blocks are indexed.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, stream};
use object_store::ObjectStore;
use skein_base::{
    clock::{Stopwatch, format_duration},
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    Catalog,
    markers::{list_markers, write_trigger},
    poll::Poller,
    tenants::is_foreign,
};
use skein_spans::BlockId;
use tokio::time::timeout;

use crate::Scheduler;

/// The most tenants that are triggered at the same time.
const TENANTS_AT_ONCE: usize = 64;
/// How often a trigger is written. The scheduler may delete one that came while it was answering an
/// earlier one, and a job may fail once.
const TRIGGERS_MAX: usize = 3;
/// The time between two looks at the trigger. It doubles, up to [`LOOK_MAX`].
const LOOK_FIRST: Duration = Duration::from_millis(50);
const LOOK_MAX: Duration = Duration::from_secs(1);
/// The scheduler is woken this often, so that it repeats a failed step even if its cycle is long.
const WAKE_EVERY: Duration = Duration::from_secs(10);
/// The wait ends with an error if the tenant's manifest does not change for this long.
const STANDSTILL_MAX: Duration = Duration::from_secs(600);

/// Has blocks indexed at once.
pub struct IndexingTrigger {
    /// The object store.
    pub store: Arc<dyn ObjectStore>,
    /// The views of the tenants.
    pub catalog: Arc<Catalog>,
    /// Fills `catalog`.
    pub poller: Arc<Poller>,
    /// The scheduler of this process, if it has one.
    pub scheduler: Option<Scheduler>,
}

impl IndexingTrigger {
    /// Returns when all own blocks that one tenant or all tenants have now are indexed, and the
    /// scheduler has no job left for them. Errors: those of the store; `Invalid` for a tenant that
    /// the process does not serve; `Data` if a block is corrupt; `Unavailable` if a block stays
    /// unindexed for another reason.
    pub async fn run_indexing(&self, tenant: Option<TenantId>) -> Result<()> {
        let is_for_all = tenant.is_none();
        let tenants = match tenant {
            Some(tenant) if !self.catalog.serves(&tenant) => {
                return Err(Error::invalid(format!(
                    "blocks of tenant {tenant} are not indexed, because multitenancy_enabled is false"
                )));
            }
            Some(tenant) => vec![tenant],
            None => self.poller.list_tenants().await?,
        };
        let served = tenants.iter().filter(|tenant| self.catalog.serves(tenant));
        let indexing: Vec<_> =
            served.map(|tenant| self.index_unless_foreign(tenant, is_for_all).boxed()).collect();
        // The failure of one tenant must not cancel the others.
        let results: Vec<Result<()>> =
            stream::iter(indexing).buffer_unordered(TENANTS_AT_ONCE).collect().await;
        results.into_iter().collect()
    }

    async fn index_unless_foreign(&self, tenant: &TenantId, may_skip: bool) -> Result<()> {
        let result = self.index_tenant(tenant).await;
        if result.is_err() && may_skip && is_foreign(&*self.store, tenant).await {
            return Ok(());
        }
        result
    }

    async fn index_tenant(&self, tenant: &TenantId) -> Result<()> {
        self.poller.refresh(tenant).await?;
        let mut left = own_unindexed(&self.catalog, tenant);
        left.sort_unstable();
        for _ in 0..TRIGGERS_MAX {
            write_trigger(&*self.store, tenant).await?;
            self.wait_for_answer(tenant).await?;
            self.poller.refresh(tenant).await?;
            let mut unindexed = own_unindexed(&self.catalog, tenant);
            unindexed.retain(|id| left.binary_search(id).is_ok());
            unindexed.sort_unstable();
            left = unindexed;
            if left.is_empty() {
                return Ok(());
            }
        }
        Err(not_indexed(&self.catalog, tenant, &left))
    }

    /// Waits until the scheduler has deleted the trigger.
    async fn wait_for_answer(&self, tenant: &TenantId) -> Result<()> {
        let version = || {
            let view = self.catalog.snapshot(tenant);
            view.manifest.as_ref().map(|manifest| manifest.write)
        };
        let (mut wait, mut seen, mut since) = (LOOK_FIRST, version(), Stopwatch::start());
        let mut woken: Option<Stopwatch> = None;
        loop {
            if woken.is_none_or(|woken| woken.elapsed() >= WAKE_EVERY) {
                self.scheduler.iter().for_each(Scheduler::wake);
                woken = Some(Stopwatch::start());
            }
            match &self.scheduler {
                Some(scheduler) => drop(timeout(wait, scheduler.trigger_ended().notified()).await),
                None => tokio::time::sleep(wait).await,
            }
            if !list_markers(&*self.store, tenant).await?.is_urgent {
                return Ok(());
            }
            wait = wait.saturating_mul(2).min(LOOK_MAX);
            if since.elapsed() < STANDSTILL_MAX {
                continue;
            }
            self.poller.refresh(tenant).await?;
            if version() == seen {
                return Err(Error::unavailable(format!(
                    "no block of tenant {tenant} was indexed for {}; check that a scheduler and a \
                     worker are running, and check their logs",
                    format_duration(STANDSTILL_MAX)
                )));
            }
            (seen, since) = (version(), Stopwatch::start());
        }
    }
}

/// Returns the live blocks of our own format that are not indexed.
pub(crate) fn own_unindexed(catalog: &Catalog, tenant: &TenantId) -> Vec<BlockId> {
    let view = catalog.snapshot(tenant);
    let own = view.blocklist.live().iter().filter(|block| block.tempo.is_none());
    own.map(|block| block.id).collect()
}

/// Returns the error about blocks that a trigger has left unindexed.
pub(crate) fn not_indexed(catalog: &Catalog, tenant: &TenantId, left: &[BlockId]) -> Error {
    let mut unreadable = catalog.unreadable().into_iter();
    match unreadable.find(|(own, block, _)| own == tenant && left.contains(block)) {
        Some((_, block, reason)) => {
            Error::data(format!("block {block} of tenant {tenant} cannot be indexed: {reason}"))
        }
        None => Error::unavailable(format!(
            "{} blocks of tenant {tenant} could not be indexed, such as {}; either a job failed \
             (see the scheduler's log), or a cluster member still runs an earlier version",
            left.len(),
            left.first().map(BlockId::to_string).unwrap_or_default(),
        )),
    }
}
