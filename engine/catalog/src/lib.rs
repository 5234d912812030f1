//! The catalog: which blocks each tenant has. Begin with [`Catalog`], then read [`poll`].
//!
//! Polls read the state of the object store into the catalog. Queries and compaction take an
//! immutable snapshot, [`TenantBlocks`], and can use it as long as they like: the objects of a
//! removed block stay in the store for `compacted_block_retention`. Writers change the store first
//! and then the catalog. Writers do not wait until a poll has ended. So changes that happen during
//! a poll are recorded and applied again to the lists that the poll has found.
//!
//! | module | job |
//! |---|---|
//! | [`meta`] | `meta.json`, and the states of a block's folder |
//! | [`blocklist`] | the blocks of one tenant |
//! | [`poll`] | reads the store and updates the catalog |
//! | `removal` | marks and deletes blocks |
//! | `listing` | lists the folders of a tenant, several pages at the same time |
//! | `index` | one object with all metas of a tenant, so that a process starts faster |
//! | [`tempo`] | metas and indexes that Grafana Tempo wrote |
//! | `metrics` | counters and gauges |

pub mod blocklist;
pub mod examples;
mod index;
mod listing;
pub mod meta;
mod metrics;
pub mod poll;
mod removal;
pub mod tempo;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

pub use blocklist::{Blocklist, Change, CompactedBlock, UnfinishedBlock};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use meta::read_meta;
pub use meta::{BlockMeta, WalRange};
pub use metrics::CatalogMetrics;
use object_store::ObjectStore;
use parking_lot::{Mutex, RwLock};
use skein_base::{clock::Stopwatch, error::Result, tenant::TenantId};
use skein_spans::BlockId;
use skein_store::DiskCache;

/// The most metas that are read at the same time when a block with several parts is added.
const METAS_AT_ONCE: usize = 16;

/// The blocks of one tenant at one moment.
#[derive(Debug, Default)]
pub struct TenantBlocks {
    /// All tenants share one counter, from which each changed list gets the next number. So equal
    /// versions mean equal lists. Version 0 is the empty list of a tenant without blocks.
    pub version: u64,
    /// The blocks.
    pub blocklist: Blocklist,
}

/// The blocks of all tenants.
#[derive(Debug)]
pub struct Catalog {
    state: RwLock<State>,
    versions: AtomicU64,
    /// Allows one poll at a time. Lock order: this lock before `state`.
    polling: tokio::sync::Mutex<()>,
    metrics: CatalogMetrics,
    /// The blocks that cannot be read, by tenant. Tenants without such blocks are missing.
    unreadable: Mutex<BTreeMap<TenantId, BTreeMap<BlockId, Unreadable>>>,
    /// The cache on the local disk, if there is one. The catalog only removes objects from it:
    /// those of blocks that are damaged or have changed, so that they are read from the store
    /// again.
    disk_cache: Option<DiskCache>,
    /// The one tenant that the process serves. None if it serves all.
    only_tenant: Option<TenantId>,
}

/// The operation that found the damage in a block. Queries leave out only damaged blocks of Grafana
/// Tempo, see [`Catalog::is_left_out`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    /// Reading the meta. Without its meta, a block is not in the [`Blocklist`], so no query reads
    /// it.
    ReadMeta,
    /// Opening the block. Each further attempt costs requests. So queries leave the block out for
    /// an hour before they try again.
    Open,
    /// Reading a part of the open block. The query has failed, and later ones would fail too. So
    /// they leave the block out for a day.
    Read,
    /// Merging the block. Queries may need only parts that are not damaged, and go on reading it.
    Merge,
}

impl Attempt {
    /// Returns how long queries leave a damaged block of Grafana Tempo out. The time ends early if
    /// the objects of the block change.
    fn pause(self) -> Duration {
        match self {
            Self::Open => Duration::from_secs(3_600),
            Self::Read => Duration::from_secs(24 * 3_600),
            Self::ReadMeta | Self::Merge => Duration::ZERO,
        }
    }
}

/// A block that cannot be read.
#[derive(Debug)]
struct Unreadable {
    reason: String,
    attempt: Attempt,
    since: Stopwatch,
    pause: Duration,
}

impl Unreadable {
    fn is_paused(&self) -> bool {
        self.since.elapsed() < self.pause
    }
}

#[derive(Debug, Default)]
struct State {
    tenants: HashMap<TenantId, Arc<TenantBlocks>>,
    /// The changes since the current poll began. None if no poll is running.
    log: Option<Vec<(TenantId, Change)>>,
}

impl Catalog {
    /// Returns an empty catalog.
    pub fn new(metrics: CatalogMetrics) -> Self {
        Self {
            state: RwLock::default(),
            versions: AtomicU64::new(0),
            polling: tokio::sync::Mutex::default(),
            metrics,
            unreadable: Mutex::default(),
            disk_cache: None,
            only_tenant: None,
        }
    }

    /// Sets the disk cache. The catalog removes the objects of damaged and of changed blocks from
    /// it, so that the next attempt reads them from the store.
    pub fn with_disk_cache(self, disk_cache: Option<DiskCache>) -> Self {
        Self { disk_cache, ..self }
    }

    /// Sets the one tenant that the process serves, or None for all. The blocks of other tenants
    /// are still listed, but nothing in their folders is written or deleted.
    pub fn serving_only(self, only_tenant: Option<TenantId>) -> Self {
        Self { only_tenant, ..self }
    }

    fn serves(&self, tenant: &TenantId) -> bool {
        self.only_tenant.as_ref().is_none_or(|only| only == tenant)
    }

    /// Returns the tenants that have blocks and whose folders this process may change, sorted.
    pub fn served_tenants(&self) -> Vec<TenantId> {
        self.tenants().into_iter().filter(|tenant| self.serves(tenant)).collect()
    }

    /// Records that a block cannot be read, and logs this if the reason is new. Does nothing during
    /// the pause that follows an earlier failure.
    pub fn add_unreadable(
        &self,
        tenant: &TenantId,
        block: BlockId,
        attempt: Attempt,
        reason: String,
    ) {
        let is_logged = self.change_unreadable(tenant, |blocks| {
            let before = blocks.get(&block);
            if before.is_some_and(Unreadable::is_paused) {
                return None;
            }
            let is_logged = before.is_some_and(|before| before.reason == reason);
            let (since, pause) = (Stopwatch::start(), attempt.pause());
            let reason = reason.clone();
            blocks.insert(block, Unreadable { reason, attempt, since, pause });
            Some(is_logged)
        });
        let Some(is_logged) = is_logged else { return };
        // Perhaps only the copy in the disk cache is damaged, so the next attempt must read the
        // store.
        self.forget_objects(block);
        if !is_logged {
            tracing::error!(%tenant, %block, %reason, "a block cannot be read");
        }
    }

    /// Records that a block could be opened, and forgets earlier failures, except those of merges.
    /// If a query finds damage again, this is recorded anew.
    pub fn forget_failures(&self, block: &BlockMeta) {
        if self.find_unreadable(block, |found| found.attempt != Attempt::Merge) {
            self.change_unreadable(&block.tenant, |blocks| drop(blocks.remove(&block.id)));
        }
    }

    /// Returns true if queries leave a block out because it could not be read. Only blocks of
    /// Grafana Tempo are left out: they come from another program, perhaps from years ago. Our own
    /// blocks must all be there, or spans would be missing unnoticed.
    pub fn is_left_out(&self, block: &BlockMeta) -> bool {
        block.tempo.is_some() && self.find_unreadable(block, Unreadable::is_paused)
    }

    fn find_unreadable(&self, block: &BlockMeta, is_meant: impl Fn(&Unreadable) -> bool) -> bool {
        let unreadable = self.unreadable.lock();
        unreadable.get(&block.tenant).and_then(|own| own.get(&block.id)).is_some_and(is_meant)
    }

    /// Returns the blocks that cannot be read, each with the reason.
    pub fn unreadable(&self) -> Vec<(TenantId, BlockId, String)> {
        let unreadable = self.unreadable.lock();
        let listed = |(tenant, blocks): (&TenantId, &BTreeMap<BlockId, Unreadable>)| {
            let entry =
                |(id, found): (&BlockId, &Unreadable)| (tenant.clone(), *id, found.reason.clone());
            blocks.iter().map(entry).collect::<Vec<_>>()
        };
        unreadable.iter().flat_map(listed).collect()
    }

    /// Forgets the unreadable blocks of a tenant for which `is_meant` returns false.
    fn retain_unreadable(&self, tenant: &TenantId, is_meant: impl Fn(&BlockId) -> bool) {
        self.change_unreadable(tenant, |blocks| blocks.retain(|id, _| is_meant(id)));
    }

    fn change_unreadable<T>(
        &self,
        tenant: &TenantId,
        change: impl FnOnce(&mut BTreeMap<BlockId, Unreadable>) -> T,
    ) -> T {
        let mut unreadable = self.unreadable.lock();
        let blocks = unreadable.entry(tenant.clone()).or_default();
        let result = change(blocks);
        self.metrics.set_unreadable(tenant, blocks.len());
        if blocks.is_empty() {
            unreadable.remove(tenant);
        }
        result
    }

    /// Lets queries try to read all blocks again, as if enough time had passed. For tests.
    pub fn end_pauses(&self) {
        let mut unreadable = self.unreadable.lock();
        let blocks = unreadable.values_mut().flat_map(BTreeMap::values_mut);
        blocks.for_each(|found| found.pause = Duration::ZERO);
    }

    /// Removes the objects of a block from the disk cache.
    fn forget_objects(&self, block: BlockId) {
        if let Some(cache) = &self.disk_cache {
            cache.remove_folder(block.to_string());
        }
    }

    /// Returns the current blocks of a tenant. The list is empty if the tenant has none.
    pub fn snapshot(&self, tenant: &TenantId) -> Arc<TenantBlocks> {
        self.state.read().tenants.get(tenant).cloned().unwrap_or_default()
    }

    /// Returns the tenants that have blocks, sorted.
    pub fn tenants(&self) -> Vec<TenantId> {
        let mut tenants: Vec<_> = self.state.read().tenants.keys().cloned().collect();
        tenants.sort();
        tenants
    }

    /// Adds a block whose `meta.json` has been written. At the same moment, the blocks that it
    /// replaces stop being live.
    pub fn add_block(&self, meta: BlockMeta) {
        let tenant = meta.tenant.clone();
        self.change(&tenant, Change::Added(Arc::new(meta)));
    }

    /// Works like [`add_block`](Self::add_block), for a block that may only list other blocks, its
    /// [`parts`](BlockMeta::parts). Then these are added too. Their metas are read from `store`,
    /// one request for each. Errors: those of [`read_meta`]; then nothing is added.
    pub async fn add_with_parts(&self, store: &dyn ObjectStore, meta: BlockMeta) -> Result<()> {
        let tenant = meta.tenant.clone();
        let reading: Vec<_> =
            meta.parts.iter().map(|&part| read_meta(store, &tenant, part).boxed()).collect();
        let mut metas: Vec<BlockMeta> =
            stream::iter(reading).buffered(METAS_AT_ONCE).try_collect().await?;
        metas.push(meta);
        let metas = metas.into_iter().map(Arc::new).collect();
        self.change(&tenant, Change::AddedTogether(metas));
        Ok(())
    }

    /// Records that a block was marked as compacted in the store.
    pub fn mark_compacted(&self, tenant: &TenantId, block: BlockId, compacted_unix_nano: u64) {
        self.change(tenant, Change::Compacted(block, compacted_unix_nano));
    }

    /// Removes a block whose objects have been deleted.
    pub fn remove(&self, tenant: &TenantId, block: BlockId) {
        self.change(tenant, Change::Removed(block));
    }

    fn change(&self, tenant: &TenantId, change: Change) {
        let mut state = self.state.write();
        let before = state.tenants.get(tenant).cloned().unwrap_or_default();
        self.replace(&mut state, tenant, &before, before.blocklist.with(&change));
        if let Some(log) = &mut state.log {
            log.push((tenant.clone(), change));
        }
    }

    /// Stores a new list for a tenant, unless it equals the old one.
    fn replace(
        &self,
        state: &mut State,
        tenant: &TenantId,
        before: &TenantBlocks,
        blocklist: Blocklist,
    ) {
        if blocklist == before.blocklist {
            return;
        }
        self.metrics.set_blocks(tenant, &blocklist);
        if blocklist.is_empty() {
            state.tenants.remove(tenant);
        } else {
            let version = self.versions.fetch_add(1, Ordering::Relaxed) + 1;
            state.tenants.insert(tenant.clone(), Arc::new(TenantBlocks { version, blocklist }));
        }
    }

    /// Begins a poll. Waits until the previous poll has ended, then records all changes until this
    /// one ends.
    async fn begin_poll(&self) -> PollSession<'_> {
        let turn = self.polling.lock().await;
        self.state.write().log = Some(Vec::new());
        PollSession { catalog: self, _turn: turn }
    }
}

/// A running poll. Only a poll may replace the lists of the catalog by those that it finds in the
/// store. Read the store only after the session has begun. Otherwise a change between reading and
/// beginning would be lost.
struct PollSession<'a> {
    catalog: &'a Catalog,
    _turn: tokio::sync::MutexGuard<'a, ()>,
}

impl PollSession<'_> {
    /// Stores the list that was found in the store, after applying the changes since the session
    /// began.
    fn apply(&self, tenant: &TenantId, found: Blocklist) {
        let mut state = self.catalog.state.write();
        let changes = state.log.iter().flatten().filter(|(changed, _)| changed == tenant);
        let list = changes.fold(found, |list, (_, change)| list.with(change));
        let before = state.tenants.get(tenant).cloned().unwrap_or_default();
        self.catalog.replace(&mut state, tenant, &before, list);
    }
}

impl Drop for PollSession<'_> {
    fn drop(&mut self) {
        self.catalog.state.write().log = None;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::examples::{block, id, tenant};

    pub(crate) fn catalog() -> Catalog {
        Catalog::new(CatalogMetrics::new(&prometheus::Registry::new()).unwrap())
    }

    fn live(catalog: &Catalog) -> Vec<BlockId> {
        catalog.snapshot(&tenant()).blocklist.live().iter().map(|block| block.id).collect()
    }

    #[test]
    fn a_snapshot_does_not_change_under_its_reader() {
        let catalog = catalog();
        catalog.add_block(block(1, 0, 10));
        let before = catalog.snapshot(&tenant());
        let mut merged = block(2, 0, 10);
        merged.replaces = vec![id(1)];
        catalog.add_block(merged);
        let after = catalog.snapshot(&tenant());
        assert_eq!((before.blocklist.live()[0].id, after.blocklist.live()[0].id), (id(1), id(2)));
        assert!(after.version > before.version);
        catalog.mark_compacted(&tenant(), id(77), 5);
        assert_eq!(catalog.snapshot(&tenant()).version, after.version, "nothing changed");
    }

    #[test]
    fn a_tenant_without_blocks_is_forgotten() {
        let catalog = catalog();
        assert_eq!(catalog.snapshot(&tenant()).version, 0);
        catalog.add_block(block(1, 0, 10));
        assert_eq!(catalog.tenants(), [tenant()]);
        catalog.remove(&tenant(), id(1));
        assert!(catalog.tenants().is_empty());
    }

    #[tokio::test]
    async fn changes_during_a_poll_survive_it() {
        let catalog = catalog();
        catalog.add_block(block(1, 0, 10));
        catalog.add_block(block(2, 0, 10));
        let session = catalog.begin_poll().await;
        let found = catalog.snapshot(&tenant()).blocklist.clone();
        catalog.add_block(block(3, 0, 30));
        catalog.mark_compacted(&tenant(), id(1), 5);
        session.apply(&tenant(), found);
        drop(session);
        assert_eq!(live(&catalog), [id(3), id(2)]);

        let session = catalog.begin_poll().await;
        session.apply(&tenant(), Blocklist::default());
        drop(session);
        assert!(live(&catalog).is_empty(), "changes before a poll are not put on top of it");
    }
}
