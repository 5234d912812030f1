//! A cache in memory that counts its hits, misses and evictions.

use std::{
    fmt,
    hash::Hash,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use moka::{
    notification::RemovalCause,
    sync::{Cache, CacheBuilder},
};

/// A [`Cache`] with counters. The methods of `Cache` count no request, because one request may look
/// several times, and an entry may be too old to be a hit. Use [`look_up`](Self::look_up) or
/// [`count`](Self::count) once per request.
pub struct CountedCache<K, V> {
    entries: Cache<K, V>,
    hits: AtomicU64,
    misses: AtomicU64,
    evictions: Arc<AtomicU64>,
}

/// The counters and the size of a cache at one moment.
#[derive(Debug, Clone, Copy)]
pub struct CacheUsage {
    /// Requests that the cache has answered.
    pub hits: u64,
    /// Requests that it could not answer.
    pub misses: u64,
    /// Entries that were dropped or refused for lack of room.
    pub evictions: u64,
    /// The sum of the weights of all entries.
    pub bytes: u64,
    /// The limit of `bytes`, if there is one.
    pub bytes_max: Option<u64>,
}

impl<K: Hash + Eq + Send + Sync + 'static, V: Clone + Send + Sync + 'static> CountedCache<K, V> {
    /// Builds an empty cache. Replaces the eviction listener of `builder`.
    pub fn new(builder: CacheBuilder<K, V, Cache<K, V>>) -> Self {
        Self::with_listener(builder, drop)
    }

    /// Builds an empty cache that passes each entry to `removed` when it is evicted, refused or
    /// invalidated, but not when it is replaced.
    pub fn with_listener(
        builder: CacheBuilder<K, V, Cache<K, V>>,
        removed: impl Fn(V) + Send + Sync + 'static,
    ) -> Self {
        let evictions = Arc::new(AtomicU64::new(0));
        let counter = evictions.clone();
        let builder = builder.eviction_listener(move |_, value, cause| {
            if cause != RemovalCause::Replaced {
                removed(value);
            }
            if cause == RemovalCause::Size {
                counter.fetch_add(1, Relaxed);
            }
        });
        Self { entries: builder.build(), hits: 0.into(), misses: 0.into(), evictions }
    }

    /// Returns an entry, and counts a hit or a miss.
    pub fn look_up(&self, key: &K) -> Option<V> {
        let found = self.entries.get(key);
        self.count(found.is_some());
        found
    }

    /// Drops an entry to make room.
    pub fn evict(&self, key: &K) {
        self.entries.invalidate(key);
        self.evictions.fetch_add(1, Relaxed);
    }

    /// Counts a request.
    pub fn count(&self, is_hit: bool) {
        let counter = if is_hit { &self.hits } else { &self.misses };
        counter.fetch_add(1, Relaxed);
    }

    /// Returns the counters and the size.
    pub fn usage(&self) -> CacheUsage {
        // The cache weighs and evicts only while it is used. After the last query, its size would
        // stay out of date.
        self.entries.run_pending_tasks();
        CacheUsage {
            hits: self.hits.load(Relaxed),
            misses: self.misses.load(Relaxed),
            evictions: self.evictions.load(Relaxed),
            bytes: self.entries.weighted_size(),
            bytes_max: self.entries.policy().max_capacity(),
        }
    }
}

impl<K, V> Deref for CountedCache<K, V> {
    type Target = Cache<K, V>;

    fn deref(&self) -> &Cache<K, V> {
        &self.entries
    }
}

impl<K, V> fmt::Debug for CountedCache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CountedCache").field("entries", &self.entries.entry_count()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lack_of_room_counts_as_an_eviction() {
        let builder = Cache::builder().weigher(|_: &u8, bytes: &u32| *bytes).max_capacity(10);
        let cache = CountedCache::new(builder);
        cache.insert(1, 3);
        cache.insert(1, 4);
        cache.insert(2, 5);
        cache.invalidate(&2);
        assert_eq!([1, 1, 2].map(|key| cache.look_up(&key)), [Some(4), Some(4), None]);
        let CacheUsage { hits, misses, evictions, bytes, bytes_max } = cache.usage();
        assert_eq!((hits, misses, evictions, bytes, bytes_max), (2, 1, 0, 4, Some(10)));
        cache.insert(3, 11);
        assert_eq!(cache.usage().evictions, 1);
    }
}
