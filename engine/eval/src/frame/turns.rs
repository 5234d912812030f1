//! Lets one of several equal searches of a row group run, so that the others can use its result.
//!
//! The table and the plot of a page search for the same text concurrently. The later query catches up
//! through the cached results, and from there on both would search each row group.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    sync::{Arc, LazyLock},
    time::Duration,
};

use moka::{policy::EvictionPolicy, sync::Cache};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::timeout,
};

/// The longest wait for a turn. The query that has it may be paused by its client.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The most locks that are kept. Losing one only repeats a search.
const LOCKS_MAX: u64 = 1024;

/// The locks by the hash of their search, so that no text is kept here.
static LOCKS: LazyLock<Cache<u64, Arc<Mutex<()>>>> = LazyLock::new(|| {
    Cache::builder().max_capacity(LOCKS_MAX).eviction_policy(EvictionPolicy::lru()).build()
});

/// Waits until no equal `search` is running. Later ones wait until the result is dropped. Returns None
/// after [`WAIT_MAX`].
pub(super) async fn turn_of(search: impl Hash) -> Option<OwnedMutexGuard<()>> {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(search);
    let lock = LOCKS.get_with(hash, Arc::default);
    match lock.clone().try_lock_owned() {
        Ok(turn) => Some(turn),
        Err(_) => timeout(WAIT_MAX, lock.lock_owned()).await.ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_equal_search_waits_and_not_for_ever() {
        let first = turn_of("one").await;
        assert!(first.is_some());
        assert!(turn_of("other").await.is_some());
        assert!(turn_of("one").await.is_none());
        drop(first);
        assert!(turn_of("one").await.is_some());
    }
}
