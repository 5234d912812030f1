//! Reads the [attribute indexes](crate::service::attribute_index) of tenants from the store, keeps
//! them in memory, and writes them again when blocks have come or gone.
//!
//! Several processes may write the index of a tenant at the same time. They need no lock, because
//! every version of an index is right about the blocks that it has.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, future::BoxFuture, stream};
use object_store::ObjectStoreExt;
use parking_lot::Mutex;
use prometheus::{IntCounter, Registry};
use skein_base::{
    error::{Error, ErrorKind, Result},
    metrics::Register,
    tenant::TenantId,
};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::meta::{BlockMeta, attribute_index_path};
use skein_spans::{BlockId, schema::ColumnSet};

use super::{Engine, pause, sources::Core, turns::Turns};
use crate::service::attribute_index::{AttributeIndex, BLOCKS_MAX, Update};

/// Larger blocks are not indexed. Reading them whole would cost more than queries save.
const BLOCK_BYTES_MAX: u64 = 1 << 20;
/// A query opens this many blocks as quickly as one. So a tenant with at most this many small
/// blocks has no index, and an index may lack this many.
const FEW_BLOCKS: usize = 50;
/// How many blocks are fetched at the same time while an index is updated.
const BLOCKS_AT_ONCE: usize = 16;
/// The pause before the first pass over all tenants. The first queries after a start go first.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const PASS_PERIOD: Duration = Duration::from_secs(30);
/// One pass per hour is thorough: it compares every stored index with the blocks of its tenant.
/// This removes the values of deleted blocks from the store.
const PASSES_PER_THOROUGH: u64 = 120;

/// The state of the attribute indexes in this process. The indexes themselves are in a cache.
#[derive(Debug)]
pub(super) struct AttributeIndexes {
    /// The blocks that each tenant's index had at the last update. With this list, a pass over
    /// tenants without new blocks sends no request.
    indexed: Mutex<HashMap<TenantId, HashSet<BlockId>>>,
    /// Keeps two queries from fetching the same index.
    fetching: Turns<TenantId>,
    /// Counts the blocks for which an index has answered.
    pub(super) hits: IntCounter,
    failures: IntCounter,
}

impl AttributeIndexes {
    pub(super) fn new() -> Self {
        let counter = |name: &str, help: &str| {
            IntCounter::new(name, help).expect("the name is that of a metric")
        };
        Self {
            indexed: Mutex::default(),
            fetching: Turns::default(),
            hits: counter(
                "skein_attribute_index_hits_total",
                "Blocks that were not opened, because the attribute index had their names or values",
            ),
            failures: counter(
                "skein_attribute_index_failures_total",
                "Attribute indexes that could not be read or updated",
            ),
        }
    }

    /// Registers the counters. Errors: `Internal` if they are registered already.
    pub(super) fn register(&self, registry: &Registry) -> Result<()> {
        registry.add(self.hits.clone())?;
        registry.add(self.failures.clone()).map(drop)
    }
}

impl Engine {
    /// Keeps the attribute indexes of all tenants up to date, until the future is dropped. Returns
    /// at once if the store is a local disk, where an index would save little.
    pub fn keep_attribute_indexes(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.settings.bytes_per_wait == 0 {
                return;
            }
            pause(FIRST_PAUSE).await;
            for pass in 0.. {
                // The second pass is the first thorough one, so that short-lived processes have one too.
                self.update_attribute_indexes(pass % PASSES_PER_THOROUGH == 1).await;
                pause(PASS_PERIOD).await;
            }
        })
    }

    /// Updates the indexes that lack many blocks. A thorough pass updates all that differ from the
    /// blocks of their tenant. Failures are only logged, since queries then read the blocks.
    pub(super) async fn update_attribute_indexes(&self, is_thorough: bool) {
        let (indexes, tenants) = (&self.core.attribute_indexes, self.core.catalog.served_tenants());
        indexes.indexed.lock().retain(|tenant, _| tenants.binary_search(tenant).is_ok());
        for tenant in tenants {
            if let Err(error) = self.core.update_attribute_index(&tenant, is_thorough).await {
                indexes.failures.inc();
                tracing::warn!(%tenant, %error, "the attribute index cannot be updated");
            }
        }
    }
}

fn is_indexed(block: &BlockMeta) -> bool {
    block.tempo.is_none() && block.data_bytes <= BLOCK_BYTES_MAX
}

impl Core {
    /// Returns the index for a question about `blocks`. Returns an empty one if opening the blocks
    /// is as fast, or if the index cannot be read. Cost: one request, unless it is in memory.
    pub(super) async fn attribute_index(
        &self,
        tenant: &TenantId,
        blocks: &[Arc<BlockMeta>],
    ) -> Arc<AttributeIndex> {
        let (indexes, cache) = (&self.attribute_indexes, &self.caches.attribute_indexes);
        if let Some(index) = cache.get(tenant) {
            cache.count(true);
            return index;
        }
        let small = blocks.iter().filter(|block| is_indexed(block)).count();
        if self.bytes_per_wait == 0 || small <= FEW_BLOCKS {
            return Arc::default();
        }
        cache.count(false);
        let _turn = indexes.fetching.take(tenant.clone()).await;
        if let Some(index) = cache.get(tenant) {
            return index;
        }
        match self.stored_attribute_index(tenant).await {
            // An update may have ended in the meantime. Its index is newer.
            Ok(index) => cache.get_with_by_ref(tenant, || Arc::new(index.unwrap_or_default())),
            Err(error) => {
                indexes.failures.inc();
                tracing::warn!(%tenant, %error, "the attribute index cannot be read; reading each block");
                Arc::default()
            }
        }
    }

    /// Reads the index in the store. Returns None if there is none, and an empty index if it is
    /// damaged. Errors: those of the store.
    async fn stored_attribute_index(&self, tenant: &TenantId) -> Result<Option<AttributeIndex>> {
        let path = attribute_index_path(tenant);
        let bytes = async { self.store.get(&path).await?.bytes().await };
        let bytes = match bytes.await.map_err(Error::from) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(|e| e.context(format!("reading {path}")))?,
        };
        Ok(Some(AttributeIndex::parse(&bytes).unwrap_or_else(|error| {
            self.attribute_indexes.failures.inc();
            tracing::warn!(%tenant, %error, "the attribute index is damaged; it will be built again");
            AttributeIndex::default()
        })))
    }

    /// Returns the blocks that belong into the index of a tenant, the newest first.
    fn blocks_to_index(&self, tenant: &TenantId) -> Vec<Arc<BlockMeta>> {
        let all = self.catalog.snapshot(tenant);
        let small = all.blocklist.live().iter().filter(|block| is_indexed(block));
        let small: Vec<Arc<BlockMeta>> = small.take(BLOCKS_MAX).cloned().collect();
        if small.len() > FEW_BLOCKS { small } else { Vec::new() }
    }

    /// Updates the index of a tenant, see [`Engine::update_attribute_indexes`]. Errors: those of the
    /// store, `Exhausted`.
    async fn update_attribute_index(&self, tenant: &TenantId, is_thorough: bool) -> Result<()> {
        let (indexes, cache) = (&self.attribute_indexes, &self.caches.attribute_indexes);
        let blocks = self.blocks_to_index(tenant);
        let wanted: HashSet<BlockId> = blocks.iter().map(|block| block.id).collect();
        let ids = |index: &AttributeIndex| index.slots().into_keys().collect::<HashSet<BlockId>>();
        let missing = |indexed: &HashSet<BlockId>| wanted.difference(indexed).count();
        let lacking = indexes.indexed.lock().get(tenant).map_or(wanted.len(), missing);
        if !is_thorough && lacking <= FEW_BLOCKS {
            return Ok(());
        }
        let path = attribute_index_path(tenant);
        let stored = self.stored_attribute_index(tenant).await?;
        if wanted.is_empty() {
            cache.invalidate(tenant);
            indexes.indexed.lock().remove(tenant);
            let deleted = if stored.is_some() { self.store.delete(&path).await } else { Ok(()) };
            return match deleted.map_err(Error::from) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    Err(error.context(format!("deleting {path}")))
                }
                _ => Ok(()),
            };
        }
        let keep = |index: AttributeIndex| {
            indexes.indexed.lock().insert(tenant.clone(), ids(&index));
            cache.insert(tenant.clone(), Arc::new(index));
        };
        let stored = stored.unwrap_or_default();
        let in_store = ids(&stored);
        // Another process may have written the index already.
        if in_store == wanted || !is_thorough && missing(&in_store) <= FEW_BLOCKS {
            keep(stored);
            return Ok(());
        }
        // If this process may not write to the store, its own index has more blocks.
        let own = cache.get(tenant).filter(|own| missing(&ids(own)) < missing(&in_store));
        let index = own.map_or(stored, Arc::unwrap_or_clone);
        let (known, mut update) = (ids(&index), Update::keeping(index, &wanted));
        let new = blocks.into_iter().filter(|block| !known.contains(&block.id)).collect();
        // After an error, keep the blocks so far. Otherwise each pass would fetch them all again.
        let added = self.add_to_index(&mut update, new).await;
        let index = update.finish();
        let bytes = index.write()?;
        keep(index);
        tracing::debug!(%tenant, bytes = bytes.len(), "writing the attribute index");
        let written = self.store.put(&path, bytes.into()).await;
        written.map_err(|e| Error::from(e).context(format!("writing {path}")))?;
        added
    }

    /// Adds `blocks` to an index, up to the first error. Cost: one request per block. Errors: those
    /// of the store, `Exhausted`.
    async fn add_to_index(&self, update: &mut Update, blocks: Vec<Arc<BlockMeta>>) -> Result<()> {
        // Do not use the cache of open blocks. Reading all attributes makes an open block several
        // times larger, and would push out the blocks that queries need.
        let open = |meta: Arc<BlockMeta>| {
            let store = self.store.clone();
            async move { (meta.id, OpenBlock::open_in_memory(store, meta, ColumnSet::All).await) }
        };
        let opening: Vec<_> = blocks.into_iter().map(open).collect();
        let mut opened = stream::iter(opening).buffered(BLOCKS_AT_ONCE);
        while let Some((id, block)) = opened.next().await {
            match block {
                Ok(block) => update.add(id, Arc::new(block), &self.pools.new_pool()).await?,
                // Queries report such a block when they open it.
                Err(error) if matches!(error.kind(), ErrorKind::Data | ErrorKind::NotFound) => {
                    update.leave_out(id);
                }
                Err(error) => return Err(error),
            }
            // Blocks in memory never wait, so let queries have the thread in between.
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
