//! The halves of the latest producers. A message may have several consumers, so its producer is
//! still needed after the first one. These halves take no room from those that wait.

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::edges::{Edge, EdgeKey};

/// Sent messages in two generations. When the newer one is full or old, the older one is dropped.
#[derive(Debug, Default)]
pub(super) struct Messages {
    newer: HashMap<EdgeKey, Edge, FixedState>,
    older: HashMap<EdgeKey, Edge, FixedState>,
    newer_since_unix_milli: i64,
}

impl Messages {
    /// Remembers a producer's half. A generation has at most `generation_max` of them.
    pub(super) fn add(
        &mut self,
        key: EdgeKey,
        half: Edge,
        generation_max: usize,
        now_unix_milli: i64,
    ) {
        if self.newer.len() >= generation_max {
            self.older = std::mem::take(&mut self.newer);
        }
        if self.newer.is_empty() {
            self.newer_since_unix_milli = now_unix_milli;
        }
        self.newer.insert(key, half);
    }

    pub(super) fn get(&self, key: EdgeKey) -> Option<Edge> {
        self.newer.get(&key).or_else(|| self.older.get(&key)).cloned()
    }

    /// Drops the older generation if all its messages came more than `wait_millis` ago.
    pub(super) fn expire(&mut self, now_unix_milli: i64, wait_millis: i64) {
        if self.newer_since_unix_milli < now_unix_milli - wait_millis {
            self.older = std::mem::take(&mut self.newer);
            self.newer_since_unix_milli = now_unix_milli;
        }
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Edge> {
        self.newer.values_mut().chain(self.older.values_mut())
    }
}
