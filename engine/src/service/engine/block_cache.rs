//! The cache of open blocks.
//!
//! An open block counts exactly once, however many queries read it: in this cache, or in the memory
//! of queries from the moment at which the cache drops it until its last query ends.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use moka::{policy::EvictionPolicy, sync::Cache};
use parking_lot::Mutex;
use skein_base::{
    cache::{CacheUsage, CountedCache},
    error::Result,
    memory::{Pool, Reservation},
    tenant::TenantId,
};
use skein_blocks::open_block::OpenBlock;
use skein_spans::BlockId;

use super::EngineSettings;
use crate::memory::Pools;

const HOLDER: &str = "an open block";

#[derive(Debug, Clone)]
struct Entry {
    /// None after the eviction. The cache frees an evicted entry at some later time, and the block
    /// must not wait for that.
    block: Arc<Mutex<Option<Arc<OpenBlock>>>>,
    bytes: usize,
}

impl Entry {
    fn block(&self) -> Option<Arc<OpenBlock>> {
        self.block.lock().clone()
    }
}

/// The blocks that were in use when the cache dropped them.
#[derive(Debug, Default)]
struct MovedBlocks {
    by_id: HashMap<BlockId, Weak<OpenBlock>>,
    total: u64,
}

#[derive(Debug)]
pub(super) struct BlockCache {
    entries: CountedCache<BlockId, Entry>,
    moved: Arc<Mutex<MovedBlocks>>,
    /// The pool of all moved blocks. Together they count as one query.
    pool: Pool,
    pools: Pools,
    bytes_per_wait: usize,
}

impl BlockCache {
    /// Creates an empty cache. Blocks that are in use when it drops them count in `pools`.
    pub(super) fn new(settings: &EngineSettings, pools: Pools) -> Self {
        let (moved, pool) = (Arc::new(Mutex::new(MovedBlocks::default())), pools.new_pool());
        let (list, outside) = (moved.clone(), Reservation::new(HOLDER, &pool));
        let removed = move |entry: Entry| {
            let block = entry.block.lock().take();
            if let Some(block) = block.filter(|block| Arc::strong_count(block) > 1) {
                let memory = outside.another();
                memory.grow_beyond_limit(entry.bytes);
                block.hold(memory);
                let mut list = list.lock();
                list.by_id.insert(block.meta().id, Arc::downgrade(&block));
                list.total += 1;
            }
        };
        let builder = Cache::builder()
            .weigher(|_: &BlockId, entry: &Entry| u32::try_from(entry.bytes).unwrap_or(u32::MAX))
            // By frequency, blocks that were popular while they were new would keep out the newest.
            .eviction_policy(EvictionPolicy::lru())
            // A cache of size 0 would drop blocks without calling the listener.
            .max_capacity(settings.block_cache_bytes.max(1));
        let entries = CountedCache::with_listener(builder, removed);
        Self { entries, moved, pool, pools, bytes_per_wait: settings.bytes_per_wait }
    }

    pub(super) fn get(&self, id: &BlockId) -> Option<Arc<OpenBlock>> {
        let cached = self.entries.get(id).and_then(|entry| entry.block());
        cached.or_else(|| self.moved.lock().by_id.get(id)?.upgrade())
    }

    /// Adds a block that a query has opened. If it is `one_of_few`, it may take the memory that is
    /// kept for small queries. Errors: `Exhausted` if the blocks in use have filled both
    /// the cache and the memory of queries.
    pub(super) fn insert(&self, block: &Arc<OpenBlock>, one_of_few: bool) -> Result<()> {
        let (bytes, moved) = (block_bytes(block, self.bytes_per_wait), self.moved.lock().total);
        let entry = Entry { block: Arc::new(Mutex::new(Some(block.clone()))), bytes };
        self.entries.insert(block.meta().id, entry);
        self.entries.run_pending_tasks();
        if self.moved.lock().total == moved {
            return Ok(());
        }
        // Moving a block cannot be refused. So stop while there is still room for the next one.
        let pool = if one_of_few { self.pools.new_pool() } else { self.pool.clone() };
        Reservation::new(HOLDER, &pool).grow(bytes).map_err(|error| {
            error.context(
                "the blocks of this time range do not fit into memory (in SQL, set a range with \
                 WHERE start_time > now() - INTERVAL '1 hour')",
            )
        })
    }

    /// Lets queries share a block without keeping it. It counts in the memory of queries until the
    /// last one drops it. Errors: `Exhausted`.
    pub(super) fn pass(&self, block: &Arc<OpenBlock>) -> Result<()> {
        let memory = Reservation::new(HOLDER, &self.pool);
        memory.grow(block_bytes(block, self.bytes_per_wait))?;
        block.hold(memory);
        self.moved.lock().by_id.insert(block.meta().id, Arc::downgrade(block));
        Ok(())
    }

    /// Weighs the blocks again whose resources queries have parsed since, and forgets moved blocks
    /// that are gone.
    pub(super) fn weigh_again(&self) {
        self.moved.lock().by_id.retain(|_, block| block.strong_count() > 0);
        for (id, entry) in self.entries.iter() {
            let bytes = entry.block().map_or(0, |block| block_bytes(&block, self.bytes_per_wait));
            if bytes != entry.bytes {
                self.entries.insert(*id, Entry { bytes, ..entry });
            }
        }
        self.entries.run_pending_tasks();
    }

    pub(super) fn invalidate(&self, id: &BlockId) {
        self.entries.invalidate(id);
        self.moved.lock().by_id.remove(id);
    }

    /// Drops the blocks of a tenant. Those in use go when their queries end.
    pub(super) fn forget(&self, tenant: &TenantId) {
        for (id, entry) in self.entries.iter() {
            if entry.block().is_some_and(|block| block.meta().tenant == *tenant) {
                self.invalidate(&id);
            }
        }
        self.entries.run_pending_tasks();
    }

    /// Counts a request.
    pub(super) fn count(&self, is_hit: bool) {
        self.entries.count(is_hit);
    }

    pub(super) fn usage(&self) -> CacheUsage {
        self.entries.usage()
    }
}

/// Returns the estimated memory of a block in the cache. `bytes_per_wait` is that of the store.
fn block_bytes(block: &OpenBlock, bytes_per_wait: usize) -> usize {
    // In a slow store, only a block that was opened in memory has no waiting time.
    let is_in_memory = bytes_per_wait > 0 && block.bytes_per_wait() == 0;
    block.memory_bytes() + if is_in_memory { block.meta().data_bytes as usize } else { 0 }
}
