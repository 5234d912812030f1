//! [`Interner`]: keeps equal values once in a process.

use std::{
    hash::{BuildHasher, Hash},
    sync::{Arc, Weak},
};

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use parking_lot::Mutex;

/// Dropped values are not looked for while there are fewer values than this.
const SWEEP_VALUES_MIN: usize = 1024;

/// Finds a value that is equal to a new one and still in use, so that both users can share it.
///
/// A value is dropped with its last user. But its own bytes, such as those of a slice, are freed
/// only when the interner looks for dropped values. It does so whenever the number of its
/// values has doubled.
#[derive(Debug)]
pub struct Interner<T: ?Sized> {
    hasher: RandomState,
    known: Mutex<Known<T>>,
}

#[derive(Debug)]
struct Known<T: ?Sized> {
    /// The key is a digest or a hash. If two values have the same hash, only the later one is found
    /// again.
    by_hash: HashMap<u128, Weak<T>>,
    /// The number of values at which dropped ones are forgotten.
    sweep_at: usize,
}

impl<T: ?Sized> Default for Interner<T> {
    fn default() -> Self {
        let known = Known { by_hash: HashMap::new(), sweep_at: SWEEP_VALUES_MIN };
        Self { hasher: RandomState::default(), known: Mutex::new(known) }
    }
}

impl<T: ?Sized> Interner<T> {
    /// Returns the value that was added under `key`, if it is still in use and `is_same` accepts
    /// it. Only the hash of `key` is compared.
    pub fn find(&self, key: impl Hash, is_same: impl FnOnce(&T) -> bool) -> Option<Arc<T>> {
        self.find_by_digest(self.hasher.hash_one(key).into()).filter(|value| is_same(value))
    }

    /// Returns the value that was added under `digest`, if it is still in use.
    pub fn find_by_digest(&self, digest: u128) -> Option<Arc<T>> {
        self.known.lock().by_hash.get(&digest)?.upgrade()
    }

    /// Returns for each of `digests` the value that was added under it, if it is still in use.
    pub fn find_each(&self, digests: impl Iterator<Item = u128>) -> Vec<Option<Arc<T>>> {
        let known = self.known.lock();
        digests.map(|digest| known.by_hash.get(&digest)?.upgrade()).collect()
    }

    /// Adds `value` under `key`, for as long as it is in use.
    pub fn add(&self, key: impl Hash, value: &Arc<T>) {
        self.add_by_digest(self.hasher.hash_one(key).into(), value);
    }

    /// Adds `value` under `digest`, for as long as it is in use. No other value may have the same
    /// digest, because values are found without comparing them.
    pub fn add_by_digest(&self, digest: u128, value: &Arc<T>) {
        let mut known = self.known.lock();
        if known.by_hash.len() >= known.sweep_at {
            known.by_hash.retain(|_, value| value.strong_count() > 0);
            known.sweep_at = SWEEP_VALUES_MIN.max(2 * known.by_hash.len());
        }
        known.by_hash.insert(digest, Arc::downgrade(value));
    }
}

impl Interner<[u8]> {
    /// Returns a copy of `bytes` that others may share.
    pub fn intern(&self, bytes: &[u8]) -> Arc<[u8]> {
        self.find(bytes, |known| known == bytes).unwrap_or_else(|| {
            let copy = Arc::from(bytes);
            self.add(bytes, &copy);
            copy
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_values_are_shared_and_others_are_not() {
        let interner = Interner::<[u8]>::default();
        let (first, other) = (interner.intern(b"cart"), interner.intern(b"checkout"));
        assert!(Arc::ptr_eq(&first, &interner.intern(b"cart")));
        assert_eq!((&*first, &*other), (&b"cart"[..], &b"checkout"[..]));
        assert_eq!(interner.find(&b"cart"[..], |_| false), None);
    }

    #[test]
    fn dropped_values_are_forgotten_and_used_ones_stay() {
        let interner = Interner::<[u8]>::default();
        let used = interner.intern(b"cart");
        for number in 0..10 * SWEEP_VALUES_MIN {
            interner.intern(&number.to_le_bytes());
        }
        assert!(interner.known.lock().by_hash.len() <= SWEEP_VALUES_MIN);
        assert!(Arc::ptr_eq(&used, &interner.intern(b"cart")));
    }
}
