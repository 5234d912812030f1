//! The cache of open blocks.
//!
//! An open block counts exactly once, however many queries read it: in this cache, or in the memory
//! of queries from the moment at which the cache drops it until its last query ends.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use moka::sync::Cache;
use parking_lot::Mutex;
use skein_base::{
    cache::{CacheUsage, CountedCache},
    error::Result,
    memory::{Pool, Reservation},
};
use skein_blocks::open_block::OpenBlock;
use skein_spans::BlockId;

use super::{EngineSettings, sources::block_bytes};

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

#[derive(Debug)]
pub(super) struct BlockCache {
    entries: CountedCache<BlockId, Entry>,
    /// How many blocks have moved to `pool` so far.
    moved: Arc<AtomicU64>,
    pool: Pool,
    bytes_per_wait: usize,
}

impl BlockCache {
    /// Creates an empty cache. Blocks that are in use when it drops them count in `pool`.
    pub(super) fn new(settings: &EngineSettings, pool: Pool) -> Self {
        let moved = Arc::new(AtomicU64::new(0));
        let (counter, outside) = (moved.clone(), Reservation::new(HOLDER, &pool));
        let removed = move |entry: Entry| {
            let block = entry.block.lock().take();
            if let Some(block) = block.filter(|block| Arc::strong_count(block) > 1) {
                let memory = outside.another();
                memory.grow_beyond_limit(entry.bytes);
                block.hold(memory);
                counter.fetch_add(1, Relaxed);
            }
        };
        let builder = Cache::builder()
            .weigher(|_: &BlockId, entry: &Entry| u32::try_from(entry.bytes).unwrap_or(u32::MAX))
            // A cache of size 0 would drop blocks without calling the listener.
            .max_capacity(settings.block_cache_bytes.max(1));
        let entries = CountedCache::with_listener(builder, removed);
        Self { entries, moved, pool, bytes_per_wait: settings.bytes_per_wait }
    }

    pub(super) fn get(&self, id: &BlockId) -> Option<Arc<OpenBlock>> {
        self.entries.get(id)?.block()
    }

    /// Adds a block that a query has opened. Errors: `Exhausted` if the blocks in use have filled
    /// both the cache and the memory of queries.
    pub(super) fn insert(&self, block: &Arc<OpenBlock>) -> Result<()> {
        let (bytes, moved) = (block_bytes(block, self.bytes_per_wait), self.moved.load(Relaxed));
        let entry = Entry { block: Arc::new(Mutex::new(Some(block.clone()))), bytes };
        self.entries.insert(block.meta().id, entry);
        self.entries.run_pending_tasks();
        if self.moved.load(Relaxed) == moved {
            return Ok(());
        }
        // Moving a block cannot be refused. So stop while there is still room for the next one.
        Reservation::new(HOLDER, &self.pool).grow(bytes).map_err(|error| {
            error.context(
                "the blocks of this time range do not fit into memory (in SQL, set a range with \
                 WHERE start_time > now() - INTERVAL '1 hour')",
            )
        })
    }

    /// Weighs the blocks again whose resources queries have parsed since.
    pub(super) fn weigh_again(&self) {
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
    }

    /// Counts a request.
    pub(super) fn count(&self, is_hit: bool) {
        self.entries.count(is_hit);
    }

    pub(super) fn usage(&self) -> CacheUsage {
        self.entries.usage()
    }
}
