//! A cache for columns that take long to read: those of Tempo blocks. It also has the decompressed
//! pages of the heaps of native blocks.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use arrow::array::ArrayRef;
use moka::sync::Cache;
use skein_base::{
    cache::{CacheUsage, CountedCache},
    memory::array_bytes,
};
use skein_spans::schema::{Column, EventColumn};

/// The key of a cached column: the number of its open block, its row group,
/// and the column. For the events column, the last part lists the columns
/// that it includes. For other columns it is empty.
pub type ColumnKey = (u64, usize, Column, Vec<EventColumn>);

/// A cache for decoded columns. Clones share it.
#[derive(Debug, Clone)]
pub struct ColumnCache(Arc<CountedCache<ColumnKey, ArrayRef>>);

impl ColumnCache {
    /// Returns an empty cache that takes at most `bytes_max`.
    pub fn new(bytes_max: u64) -> Self {
        let bytes =
            |_: &ColumnKey, array: &ArrayRef| u32::try_from(array_bytes(array)).unwrap_or(u32::MAX);
        Self(Arc::new(CountedCache::new(Cache::builder().weigher(bytes).max_capacity(bytes_max))))
    }

    /// Returns an unused number for a new source. The keys of its columns begin with this number.
    pub fn next_number() -> u64 {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        NUMBER.fetch_add(1, Relaxed)
    }

    /// Returns a column, if it is in the cache. Counts a hit or a miss.
    pub fn get(&self, key: &ColumnKey) -> Option<ArrayRef> {
        self.0.look_up(key)
    }

    /// Returns true if a column is in the cache.
    pub fn contains_key(&self, key: &ColumnKey) -> bool {
        self.0.contains_key(key)
    }

    /// Keeps a column until others need the room.
    pub fn insert(&self, key: ColumnKey, column: ArrayRef) {
        self.0.insert(key, column);
    }

    /// Drops all columns.
    pub fn clear(&self) {
        self.0.invalidate_all();
        self.0.run_pending_tasks();
    }

    /// Returns the counters and the size.
    pub fn usage(&self) -> CacheUsage {
        self.0.usage()
    }
}
