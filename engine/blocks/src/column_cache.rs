//! A cache for columns that take long to read: those of Tempo blocks. It also has the decompressed
//! pages of the heaps of native blocks, and the results of searching them.
//!
//! Columns and pages need different eviction policies. A dashboard repeats its scan of columns, and if that is
//! larger than the cache, LRU evicts each column before its next use. So columns are admitted by frequency
//! (TinyLFU). A new page is needed at once by the next row group, however rarely it was used before. So pages
//! are kept by LRU, until the first column arrives. From then on they are kept with the columns, because both
//! share one budget.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use arrow::array::ArrayRef;
use moka::{policy::EvictionPolicy, sync::Cache};
use skein_base::{
    cache::{CacheUsage, CountedCache},
    error::{Error, Result},
    memory::array_bytes,
};
use skein_spans::{
    heap::Candidates,
    schema::{Column, EventColumn},
};

/// The key of a cached column: the number of its open block, its row group,
/// and the column. For the events column, the last part lists the columns
/// that it includes. For other columns it is empty.
pub type ColumnKey = (u64, usize, Column, Vec<EventColumn>);

/// The key of a searched page: the number of its open block, its own number, and the pattern.
pub(crate) type SearchKey = (u64, usize, String);

/// The results of searches get one part in this many. They are kept apart, because a scan would evict them with
/// its pages, which are a thousand times as large.
const SEARCHES_DIVISOR: u64 = 16;

/// The estimated memory of such a result besides its pattern and its lists.
const SEARCH_ENTRY_BYTES: usize = 384;

/// A cache for decoded columns. Clones share it.
#[derive(Debug, Clone)]
pub struct ColumnCache {
    columns: Arc<CountedCache<ColumnKey, ArrayRef>>,
    /// Empty once `has_columns` is true.
    pages: Arc<CountedCache<ColumnKey, ArrayRef>>,
    has_columns: Arc<AtomicBool>,
    searches: Arc<CountedCache<SearchKey, Arc<Candidates>>>,
}

impl ColumnCache {
    /// Returns an empty cache that takes at most `bytes_max`.
    pub fn new(bytes_max: u64) -> Self {
        let searches_bytes = bytes_max / SEARCHES_DIVISOR;
        let bytes =
            |_: &ColumnKey, array: &ArrayRef| u32::try_from(array_bytes(array)).unwrap_or(u32::MAX);
        let arrays = || Cache::builder().weigher(bytes).max_capacity(bytes_max - searches_bytes);
        let search_bytes = |key: &SearchKey, found: &Arc<Candidates>| {
            u32::try_from(SEARCH_ENTRY_BYTES + key.2.len() + found.memory_bytes())
                .unwrap_or(u32::MAX)
        };
        let searches = Cache::builder().weigher(search_bytes).max_capacity(searches_bytes);
        Self {
            columns: Arc::new(CountedCache::new(arrays())),
            pages: Arc::new(CountedCache::new(arrays().eviction_policy(EvictionPolicy::lru()))),
            has_columns: Arc::default(),
            searches: Arc::new(CountedCache::new(searches.eviction_policy(EvictionPolicy::lru()))),
        }
    }

    /// Returns an unused number for a new source. The keys of its columns begin with this number.
    pub fn next_number() -> u64 {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        NUMBER.fetch_add(1, Relaxed)
    }

    /// Returns a column, if it is in the cache. Counts a hit or a miss.
    pub fn get(&self, key: &ColumnKey) -> Option<ArrayRef> {
        self.columns.look_up(key)
    }

    /// Returns true if a column is in the cache.
    pub fn contains_key(&self, key: &ColumnKey) -> bool {
        self.columns.contains_key(key)
    }

    /// Keeps a column until others need the room.
    pub fn insert(&self, key: ColumnKey, column: ArrayRef) {
        if !self.has_columns.swap(true, Relaxed) {
            self.clear_pages();
        }
        self.columns.insert(key, column);
    }

    /// Returns a page, if it is in the cache. Counts a hit or a miss.
    pub(crate) fn page(&self, key: &ColumnKey) -> Option<ArrayRef> {
        self.cache_of_pages().look_up(key)
    }

    /// Keeps a page until others need the room.
    pub(crate) fn insert_page(&self, key: ColumnKey, page: ArrayRef) {
        self.cache_of_pages().insert(key, page);
    }

    fn cache_of_pages(&self) -> &CountedCache<ColumnKey, ArrayRef> {
        if self.has_columns.load(Relaxed) { &self.columns } else { &self.pages }
    }

    fn clear_pages(&self) {
        self.pages.invalidate_all();
        self.pages.run_pending_tasks();
    }

    /// Returns the result of searching a page, if it is in the cache.
    pub(crate) fn candidates(&self, key: &SearchKey) -> Option<Arc<Candidates>> {
        self.searches.get(key)
    }

    /// Returns the result of searching a page, and runs `search` if the cache lacks it. While another thread
    /// searches the page, waits for that one. Errors: those of `search`.
    pub(crate) fn candidates_or(
        &self,
        key: SearchKey,
        search: impl FnOnce() -> Result<Candidates>,
    ) -> Result<Arc<Candidates>> {
        let mut failure = None;
        let found = self.searches.optionally_get_with(key, || match search() {
            Ok(candidates) => Some(Arc::new(candidates)),
            Err(error) => {
                failure = Some(error);
                None
            }
        });
        let failed_elsewhere = || Error::data("a page of the heap cannot be decompressed");
        found.ok_or_else(|| failure.unwrap_or_else(failed_elsewhere))
    }

    /// Drops all entries.
    pub fn clear(&self) {
        self.columns.invalidate_all();
        self.columns.run_pending_tasks();
        self.clear_pages();
        self.searches.invalidate_all();
        self.searches.run_pending_tasks();
    }

    /// Returns the counters and the size.
    pub fn usage(&self) -> CacheUsage {
        let columns = self.columns.usage();
        let pages = self.pages.usage();
        let searches = self.searches.usage();
        CacheUsage {
            hits: columns.hits + pages.hits,
            misses: columns.misses + pages.misses,
            evictions: columns.evictions + pages.evictions,
            bytes: columns.bytes + pages.bytes + searches.bytes,
            bytes_max: columns.bytes_max.zip(searches.bytes_max).map(|(one, other)| one + other),
        }
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::UInt8Array;

    use super::*;

    /// Has room for about 90 of the [`ENTRIES`].
    const BYTES_MAX: u64 = 1_000_000;
    const ENTRIES: usize = 200;

    fn key(block: u64, number: usize) -> ColumnKey {
        (block, number, Column::Name, Vec::new())
    }

    fn array() -> ArrayRef {
        Arc::new(UInt8Array::from(vec![0_u8; 10_000]))
    }

    /// Reads all columns as a query does, and returns the number of hits.
    fn scan(cache: &ColumnCache) -> usize {
        let mut hits = 0;
        for group in 0..ENTRIES {
            match cache.get(&key(0, group)) {
                Some(_) => hits += 1,
                None => cache.insert(key(0, group), array()),
            }
            // This also runs the pending evictions.
            assert!(cache.usage().bytes <= BYTES_MAX);
        }
        hits
    }

    #[test]
    fn a_repeated_scan_that_exceeds_the_cache_keeps_some_of_its_columns() {
        // Each cache hashes with a random seed, and a collision of frequencies can spoil a whole scan.
        const CACHES: usize = 20;
        let mut hits = 0;
        for _ in 0..CACHES {
            let cache = ColumnCache::new(BYTES_MAX);
            scan(&cache);
            scan(&cache);
            hits += scan(&cache);
        }
        assert!(hits >= 30 * CACHES, "{hits} hits in {CACHES} caches");
    }

    #[test]
    fn a_full_cache_takes_each_new_page_and_shares_its_budget_with_columns() {
        let cache = ColumnCache::new(BYTES_MAX);
        for number in 0..ENTRIES {
            cache.insert_page(key(1, number), array());
            assert!(cache.usage().bytes <= BYTES_MAX);
            assert!(cache.page(&key(1, number)).is_some(), "page {number}");
        }
        scan(&cache);
        cache.clear();
        assert_eq!(cache.usage().bytes, 0);
    }
}
