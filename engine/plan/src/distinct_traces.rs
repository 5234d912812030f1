//! Keeps a search from returning a trace several times. Each part of an oversized trace matches by
//! itself, and together they would push all other traces out of the answer.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

use skein_spans::TraceId;

/// The sort key of each trace that is in the answer, or has left it as progress.
#[derive(Debug, Default)]
pub(super) struct DistinctTraces(HashMap<TraceId, u64>);

impl DistinctTraces {
    /// Adds `result` to `first`, which has at most `limit` entries, and at most one per trace. Returns
    /// the result that had to go.
    pub(super) fn add<T>(
        &mut self,
        first: &mut BTreeMap<(Reverse<u64>, TraceId), T>,
        limit: usize,
        (key, id, result): (u64, TraceId, T),
    ) -> Option<T> {
        if self.0.get(&id).is_some_and(|&known| known >= key) {
            return Some(result);
        }
        let replaced = self.0.insert(id, key).and_then(|known| first.remove(&(Reverse(known), id)));
        first.insert((Reverse(key), id), result);
        if first.len() <= limit {
            return replaced;
        }
        let ((_, id), last) = first.pop_last()?;
        self.0.remove(&id);
        Some(last)
    }
}
