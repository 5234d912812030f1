//! The catalog: which blocks each tenant has. Begin with [`Catalog`], then read [`poll`].
//!
//! The poller reads the view of a tenant, [`TenantBlocks`], from the object store into the catalog:
//! a [`manifest`] with the indexed blocks, and a list of the others. Queries and compaction take an
//! immutable snapshot, and can use it as long as they like: the objects of a removed block stay in
//! the store for `compacted_block_retention`. Writers change the store first and then the catalog.
//!
//! | module | job |
//! |---|---|
//! | [`meta`] | `meta.json`, and the states of a block's folder |
//! | [`migration`] | the data of earlier versions that waits for a migration |
//! | [`rejected`] | why a `meta.json` cannot be used |
//! | [`blocklist`] | the unindexed blocks of one tenant |
//! | [`markers`] | the objects that name unindexed blocks |
//! | [`replicas`] | second copies of the manifest and the segments that downsampled days depend on |
//! | `view`, `edits` | the view of a tenant, and changes to it |
//! | [`deletions`], [`kept`] | requests to delete or mask traces; single traces that are kept |
//! | [`redaction`] | applies the rule of a mask to spans, and previews its effect; the detectors of secrets |
//! | [`cancellation`], [`tombstones`] | cancels an open request; remembers the traces of a finished one |
//! | [`checkpoint`], [`restore_lock`] | a state to go back to; how a restore changes the manifest |
//! | [`restore_hold`] | how a restore holds back retention and purges |
//! | [`accounting`] | compares the totals of lost segments with the stored blocks |
//! | [`vacated`] | the blocks that long-running traces have left |
//! | [`records`] | reads and writes small JSON objects |
//! | [`log_records`] | log records that wait for their spans |
//! | [`hidden`] | the traces that queries skip because of these requests |
//! | [`erased`] | the spans that ingesters discard because of them |
//! | [`conditional`] | writes these with a condition |
//! | `recent` | the blocks that an ingester names to queries |
//! | [`poll`] | reads the store and updates the catalog |
//! | [`tenants`] | which top-level directories are tenants |
//! | `removal` | marks and deletes blocks |
//! | `listing` | lists the folders of a tenant, several pages at the same time |
//! | [`tempo`] | metas and indexes that Grafana Tempo wrote |
//! | [`tempo_retention`] | hides Tempo's expired blocks from queries |
//! | `metrics` | counters and gauges |

pub mod accounting;
pub mod blocklist;
pub mod cancellation;
pub mod checkpoint;
pub mod conditional;
pub mod deletions;
mod edits;
pub mod erased;
pub mod examples;
pub mod hidden;
pub mod kept;
mod listing;
pub mod log_records;
pub mod lookback;
pub mod manifest;
pub mod markers;
pub mod meta;
mod metrics;
pub mod migration;
pub mod poll;
pub mod ranges;
mod recent;
pub mod records;
pub mod redaction;
pub mod rejected;
mod removal;
pub mod replicas;
pub mod restore_hold;
pub mod restore_lock;
pub mod segment;
pub mod tempo;
pub mod tempo_retention;
pub mod tenants;
pub mod tombstones;
pub mod vacated;
mod view;
pub mod witness;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::AtomicU64},
};

pub use blocklist::{Blocklist, Change, CompactedBlock, UnfinishedBlock};
pub use meta::{BlockMeta, WalRange};
pub use metrics::CatalogMetrics;
use object_store::ObjectStore;
use parking_lot::{Mutex, RwLock};
use skein_base::tenant::TenantId;
use skein_spans::BlockId;
use skein_store::DiskCache;
pub use view::{TenantBlocks, WithheldBlock};

use self::{edits::State, recent::Recent, segment::IndexSegments};

/// The default size of the cache for sections of segments.
const SEGMENT_CACHE_BYTES: u64 = 128 << 20;

/// The blocks of all tenants.
#[derive(Debug)]
pub struct Catalog {
    state: RwLock<State>,
    versions: AtomicU64,
    /// Lock order: `state` before this lock.
    recent: Mutex<Recent>,
    metrics: CatalogMetrics,
    /// The blocks that cannot be read, by tenant. Tenants without such blocks are missing.
    unreadable: Mutex<BTreeMap<TenantId, BTreeMap<BlockId, Unreadable>>>,
    /// The cache on the local disk, if there is one. The catalog only removes objects from it:
    /// those of blocks that are corrupt or have changed, so that they are read from the store
    /// again.
    disk_cache: Option<DiskCache>,
    /// The one tenant that the process serves. None if it serves all.
    only_tenant: Option<TenantId>,
    tempo_retention: OnceLock<tempo_retention::TempoRetention>,
    segments: OnceLock<Arc<IndexSegments>>,
    segment_cache_bytes: u64,
}

/// The operation that found the damage in a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    /// Reading the meta. Without its meta, a block is not in the [`Blocklist`].
    ReadMeta,
    /// Opening the block.
    Open,
    /// Reading a part of the open block for a query. Other queries may need only sound parts.
    Read,
    /// Merging the block. Queries may need only sound parts.
    Merge,
}

/// A block that cannot be read.
#[derive(Debug)]
struct Unreadable {
    reason: String,
    attempt: Attempt,
}

impl Catalog {
    /// Returns an empty catalog.
    pub fn new(metrics: CatalogMetrics) -> Self {
        Self {
            state: RwLock::default(),
            versions: AtomicU64::new(0),
            recent: Mutex::default(),
            metrics,
            unreadable: Mutex::default(),
            disk_cache: None,
            only_tenant: None,
            tempo_retention: OnceLock::new(),
            segments: OnceLock::new(),
            segment_cache_bytes: SEGMENT_CACHE_BYTES,
        }
    }

    /// Sets the disk cache. The catalog removes the objects of corrupt and of changed blocks from
    /// it, so that the next attempt reads them from the store.
    pub fn with_disk_cache(self, disk_cache: Option<DiskCache>) -> Self {
        Self { disk_cache, ..self }
    }

    /// Sets the one tenant that the process serves, or None for all. The blocks of other tenants
    /// are still listed, but nothing in their folders is written or deleted.
    pub fn serving_only(self, only_tenant: Option<TenantId>) -> Self {
        Self { only_tenant, ..self }
    }

    /// Sets the size of the cache for sections of segments.
    pub fn with_segment_cache_bytes(self, segment_cache_bytes: u64) -> Self {
        Self { segment_cache_bytes, ..self }
    }

    /// Returns the reader of segments. It is made at the first call, and keeps the `store` of that
    /// call.
    pub fn segments(&self, store: &Arc<dyn ObjectStore>) -> Arc<IndexSegments> {
        let made = || {
            Arc::new(IndexSegments::new(store.clone(), self.segment_cache_bytes).with_replicas())
        };
        self.segments.get_or_init(made).clone()
    }

    /// Returns true if this process may change the folders of a tenant.
    pub fn serves(&self, tenant: &TenantId) -> bool {
        self.only_tenant.as_ref().is_none_or(|only| only == tenant)
    }

    /// Returns the tenants that have blocks and whose folders this process may change, sorted.
    pub fn served_tenants(&self) -> Vec<TenantId> {
        self.tenants().into_iter().filter(|tenant| self.serves(tenant)).collect()
    }

    /// Records that a block cannot be read, and logs this if the reason is new.
    pub fn add_unreadable(
        &self,
        tenant: &TenantId,
        block: BlockId,
        attempt: Attempt,
        reason: String,
    ) {
        let is_logged = self.change_unreadable(tenant, |blocks| {
            let before = blocks.insert(block, Unreadable { reason: reason.clone(), attempt });
            before.is_some_and(|before| before.reason == reason)
        });
        // Perhaps only the copy in the disk cache is corrupt, so the next attempt must read the
        // store.
        self.forget_objects(block);
        if !is_logged {
            tracing::error!(%tenant, %block, %reason, "failed to read a block");
        }
    }

    /// Records that a block could be opened, and forgets earlier failures to do so. Damage within
    /// its data stays recorded until the objects of the block change.
    pub fn forget_failures(&self, block: &BlockMeta) {
        let is_refuted =
            |found: &Unreadable| matches!(found.attempt, Attempt::ReadMeta | Attempt::Open);
        if self.find_unreadable(block, is_refuted) {
            self.change_unreadable(&block.tenant, |blocks| drop(blocks.remove(&block.id)));
        }
    }

    /// Forgets all failures of a block, because it was repaired.
    pub fn forget_repaired(&self, tenant: &TenantId, block: BlockId) {
        self.retain_unreadable(tenant, |id| *id != block);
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

    /// Returns the tenants whose views have blocks or a manifest, sorted. A tenant that was not read
    /// yet is missing, see [`Poller::list_tenants`](poll::Poller::list_tenants).
    pub fn tenants(&self) -> Vec<TenantId> {
        let state = self.state.read();
        let viewed = state.tenants.iter().filter(|(_, view)| !view.is_empty());
        let mut tenants: Vec<_> = viewed.map(|(tenant, _)| tenant.clone()).collect();
        tenants.sort();
        tenants
    }

    /// Adds a block whose `meta.json` has been written. At the same moment, the blocks that it
    /// replaces stop being live.
    pub fn add_block(&self, meta: BlockMeta) {
        let meta = Arc::new(meta);
        self.note_recent(meta.clone());
        self.change(&meta.tenant, Change::Added(meta.clone()));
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

    pub(crate) fn live(catalog: &Catalog) -> Vec<BlockId> {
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
}
