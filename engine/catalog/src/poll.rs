//! Reads the view of a tenant from the object store, when somebody needs it. Nothing here runs by
//! itself, so an idle tenant costs no request.
//!
//! | way | reads | when |
//! |---|---|---|
//! | quick | the markers, the manifest, and new metas | at each refresh |
//! | check | also the first page of the folder | at the first refresh, then once per `blocklist_poll` |
//! | reconciliation | the whole folder | without a healthy manifest, and if the check finds the folder small or suspicious |
//!
//! A block whose meta cannot be read is counted, logged once and left out of the blocklist. The
//! queries that could need it fail. If a tenant cannot be read, it keeps its old view.
//!
//! | module | job |
//! |---|---|
//! | `age` | decides whether a query waits for a refresh, and forgets unused views |
//! | `refresh` | chooses the way |
//! | `quick` | makes a view from markers |
//! | `overview` | does so for the rules of many tenants with one listing |
//! | `reconciliation` | compares the folder with the manifest |
//! | `fallback` | keeps the counts of downsampled days in use until a manifest is repaired |
//! | `unreadable` | finds the blocks of segments that are unreadable or archived |
//! | `screening` | withholds blocks that reappear with erased traces |
//! | `deletions`, `erasures` | find the open deletions, and the finished ones |
//! | `folders` | turns listed folders into a [`Blocklist`](crate::Blocklist) |
//! | `indexed` | finds blocks in segments |
//! | `learn` | finds the blocks that ingesters name, or have to name |

mod age;
mod deletions;
mod erasures;
mod fallback;
mod folders;
mod indexed;
mod learn;
mod overview;
mod quick;
mod reconciliation;
mod refresh;
mod screening;
mod unreadable;

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use object_store::{ObjectStore, UpdateVersion};
use parking_lot::Mutex;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::{Backend, StorageSettings};

pub use self::{
    age::Reader,
    screening::{IdReader, SpanIds},
};
use self::{
    age::Tenants,
    overview::Overviews,
    refresh::{Depth, TOGETHER},
};
use super::{
    BlockMeta, Catalog, WithheldBlock,
    manifest::{IndexSegment, Manifest},
};

/// The number of tenants that are read at the same time while queries or a start wait.
const URGENT_TENANTS_AT_ONCE: usize = 128;

/// The result of a poll of all tenants.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PollReport {
    /// The number of tenants that were read.
    pub tenants: usize,
    /// The tenants that could not be listed. They keep their old views.
    pub failed_tenants: Vec<TenantId>,
    /// The number of folders whose meta cannot be read.
    pub unreadable_blocks: usize,
}

/// The result of comparing a tenant's folder with its manifest. If the two differ, the view has no manifest
/// and lists all blocks, or has a [provisional](Manifest::provisional) manifest.
#[derive(Debug, Default, Clone)]
pub struct Reconciliation {
    /// The manifest in the store, and the version that a conditional write expects. None if there is
    /// none, or if it cannot be read.
    pub manifest: Option<(Arc<Manifest>, UpdateVersion)>,
    /// True if the manifest is missing or corrupt, and `manifest` is its [replica](crate::replicas).
    pub is_replica: bool,
    /// True if the manifest or one of its segments is corrupt or missing, and has no sound replica.
    pub is_corrupt: bool,
    /// The segments whose discarded spans include those of an unindexed block.
    pub counting_twice: Vec<BlockId>,
    /// The serials of the indexed blocks that were marked, replaced or deleted, ascending.
    pub gone: Vec<u64>,
    /// The blocks among `gone` that no mark and no other block accounts for.
    pub lost: Vec<Arc<BlockMeta>>,
    /// The blocks among `gone` that are marked, although no other block replaces them.
    pub marked: Vec<Arc<BlockMeta>>,
    /// The segments that cannot name their blocks, because they are missing or corrupt.
    pub unread: Vec<Arc<IndexSegment>>,
    /// The blocks that no readable segment names, and that may account for the spans of `unread` or of a
    /// lost manifest. Each has its data, or is in `without_data`.
    pub unclaimed: Vec<Arc<BlockMeta>>,
    /// The first of the live blocks that no readable segment names, and that are listed without their data.
    pub without_data: Vec<Arc<BlockMeta>>,
    /// See [`TenantBlocks::withheld`](crate::TenantBlocks::withheld).
    pub withheld: Vec<WithheldBlock>,
    /// The indexed blocks that have lost `meta.json`, but not their data. Queries still read them.
    pub without_meta: Vec<Arc<BlockMeta>>,
    /// The serials of the indexed blocks that the listing shows without any meta, for whatever reason.
    pub unlisted: Vec<u64>,
    /// The indexed blocks whose markers readers do not ignore, as after a repeated copy of the store.
    pub stale_markers: Vec<BlockId>,
    /// The indexed blocks whose meta is empty, or that lack their data or their bloom filter.
    pub incomplete: Vec<BlockId>,
    /// The indexed blocks whose metas were written last. An edited meta is among them.
    pub last_written: Vec<BlockId>,
}

/// Reads views into the catalog. Clones share their state.
#[derive(Debug, Clone)]
pub struct Poller {
    store: Arc<dyn ObjectStore>,
    catalog: Arc<Catalog>,
    interval: Duration,
    recent_block_age: Duration,
    /// [`TOGETHER`], except in tests.
    together: Duration,
    metas_at_once: usize,
    tenants_at_once: usize,
    /// True for a local disk, where listing is cheap and an index would save no time.
    is_local: bool,
    is_in_cluster: bool,
    lacks_scheduler: bool,
    id_reader: Option<IdReader>,
    tenants: Arc<Mutex<Tenants>>,
    overviews: Arc<Overviews>,
}

impl Poller {
    /// Makes a poller for a single process, with the segment and the limits of `settings`.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        settings: &StorageSettings,
    ) -> Self {
        Self {
            store,
            catalog,
            interval: settings.poll_interval(),
            recent_block_age: settings.recent_block_age(),
            together: TOGETHER,
            metas_at_once: settings.poll_concurrency(),
            tenants_at_once: settings.poll_tenant_concurrency(),
            is_local: settings.backend == Backend::Local,
            is_in_cluster: false,
            lacks_scheduler: false,
            id_reader: None,
            tenants: Arc::default(),
            overviews: Arc::default(),
        }
    }

    /// Withholds the blocks that reappear with erased traces. Every poller whose views are queried,
    /// exported or compacted needs this.
    pub fn screening(self, id_reader: IdReader) -> Self {
        Self { id_reader: Some(id_reader), ..self }
    }

    /// Sets whether other processes write the blocks, see [`refresh_if_old`](Self::refresh_if_old).
    pub fn in_cluster(self, is_in_cluster: bool) -> Self {
        Self { is_in_cluster, ..self }
    }

    /// Sets whether a single process runs without a scheduler, which would tell it of the deletions
    /// of other processes. Then its queries look for these, see
    /// [`refresh_if_old`](Self::refresh_if_old).
    pub fn without_scheduler(self, lacks_scheduler: bool) -> Self {
        Self { lacks_scheduler, ..self }
    }

    /// Returns the tenants that have a folder in the store, sorted. Cost: one request
    /// per thousand. Errors: those of the store.
    pub async fn list_tenants(&self) -> Result<Vec<TenantId>> {
        let listed = self.store.list_with_delimiter(None).await.map_err(|e| {
            self.catalog.metrics.add_poll_error(None);
            Error::from(e).context("listing tenants")
        })?;
        crate::tenants::tenants_among(&*self.store, &listed.common_prefixes).await
    }

    /// Updates the view of a tenant, the quick way if possible. Errors: those of the store; then
    /// the view stays unchanged.
    pub async fn refresh(&self, tenant: &TenantId) -> Result<()> {
        self.read_tenant(tenant, Depth::Quick).await.map(drop)
    }

    /// Lists the whole folder of a tenant, compares it with the manifest, and updates the view. Errors:
    /// see [`refresh`](Self::refresh).
    pub async fn reconcile(&self, tenant: &TenantId) -> Result<Reconciliation> {
        self.read_tenant(tenant, Depth::Everything).await
    }

    /// Works like [`reconciliation`](Self::reconciliation), without the result.
    pub async fn poll_tenant(&self, tenant: &TenantId) -> Result<()> {
        self.reconcile(tenant).await.map(drop)
    }

    /// Reconciles all tenants. Errors: the list of tenants cannot be read; then the catalog stays
    /// unchanged.
    pub async fn poll_once(&self) -> Result<PollReport> {
        let mut tenants = self.list_tenants().await?;
        tenants.extend(self.catalog.tenants());
        tenants.sort();
        tenants.dedup();
        Ok(self.poll_tenants(&tenants, self.tenants_at_once).await)
    }

    async fn poll_tenants(&self, tenants: &[TenantId], at_once: usize) -> PollReport {
        let polls = tenants.iter().map(|tenant| self.poll_tenant(tenant).boxed()).collect();
        let mut report = PollReport::default();
        for (tenant, result) in tenants.iter().zip(in_order(polls, at_once).await) {
            match result {
                Ok(()) => {
                    report.tenants += 1;
                    report.unreadable_blocks += self.tenant(tenant).facts.lock().unreadable.len();
                }
                Err(error) => {
                    tracing::warn!(%tenant, %error, "failed to poll the tenant's blocklist");
                    report.failed_tenants.push(tenant.clone());
                }
            }
        }
        report
    }

    /// Returns the live unindexed blocks of the view that have no marker. Costs no request.
    pub fn unmarked_blocks(&self, tenant: &TenantId) -> Vec<Arc<BlockMeta>> {
        let (view, state) = (self.catalog.snapshot(tenant), self.tenant(tenant));
        let facts = state.facts.lock();
        // The parts of a rewritten block enter the view without a refresh, and never get markers.
        let is_unmarked =
            |meta: &&Arc<BlockMeta>| facts.unmarked.contains(&meta.id) || meta.part_of.is_some();
        view.blocklist.live().iter().filter(is_unmarked).cloned().collect()
    }

    /// Refreshes the view and returns all its metas, also those of indexed blocks and of blocks
    /// that are no longer live. Cost: a check, and one request per segment that is not cached.
    /// Errors: those of the store.
    pub async fn known_blocks(&self, tenant: &TenantId) -> Result<Vec<Arc<BlockMeta>>> {
        self.read_tenant(tenant, Depth::Check).await?;
        match self.metas_of_view(tenant).await {
            // The reconciliation notices the corrupt segment, and lists all blocks.
            Err(error) if error.kind() == ErrorKind::Data => {
                self.poll_tenant(tenant).await?;
                self.metas_of_view(tenant).await
            }
            metas => metas,
        }
    }

    /// Returns [`known_blocks`](Self::known_blocks) for each of `tenants`, many at a time.
    pub async fn known_blocks_of(&self, tenants: &[TenantId]) -> Vec<Result<Vec<Arc<BlockMeta>>>> {
        let reads = tenants.iter().map(|tenant| self.known_blocks(tenant).boxed()).collect();
        in_order(reads, self.tenants_at_once.max(URGENT_TENANTS_AT_ONCE)).await
    }
}

/// Runs `at_once` of the futures at the same time, and returns the results in their order. A slow
/// one does not keep later ones from starting.
async fn in_order<T: Send>(work: Vec<BoxFuture<'_, T>>, at_once: usize) -> Vec<T> {
    let numbered = work.into_iter().enumerate();
    let numbered: Vec<BoxFuture<'_, (usize, T)>> =
        numbered.map(|(at, work)| work.map(move |result| (at, result)).boxed()).collect();
    let mut results: Vec<(usize, T)> =
        futures::stream::iter(numbered).buffer_unordered(at_once).collect().await;
    results.sort_unstable_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Runs `at_once` of the futures at the same time, and returns the results in any order. Errors:
/// the first one; it ends the others.
async fn try_all<T: Send>(work: Vec<BoxFuture<'_, Result<T>>>, at_once: usize) -> Result<Vec<T>> {
    futures::TryStreamExt::try_collect(futures::stream::iter(work).buffer_unordered(at_once)).await
}

#[cfg(test)]
mod tests;
