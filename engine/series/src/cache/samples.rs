//! Keeps what incident detection has found and loaded in row groups. Like the rows of SQL scans, these
//! entries enter only while the cache has room, and expire when they are no longer used.

use std::{any::Any, sync::Arc};

use super::{Entry, Key, PartialCache};

impl PartialCache {
    /// Returns the sample with this name, if it has the type `T`.
    pub fn sample<T: Any + Send + Sync>(&self, name: &str) -> Option<Arc<T>> {
        match self.entries.get(&Key::of_baseline(name))? {
            Entry::Sample(sample, _) => sample.downcast().ok(),
            _ => None,
        }
    }

    /// Stores a sample that holds `bytes` of memory, unless it is too large. Callers first ask whether
    /// the cache [has room](Self::has_room).
    pub fn put_sample<T: Any + Send + Sync>(&self, name: &str, sample: Arc<T>, bytes: usize) {
        self.insert(Key::of_baseline(name), Entry::Sample(sample, bytes));
    }
}
