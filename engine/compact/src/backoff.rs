//! Waiting times after failures. Without them, a corrupt block or a store that refuses writes would
//! be tried again and again, and all other work would have to wait.

use std::{collections::HashMap, time::Duration};

use skein_base::clock::nanos;
use skein_spans::BlockId;

/// How long a block or a segment waits after its first failed job.
const WAIT_FIRST: Duration = Duration::from_secs(60);
/// The longest wait after a failure.
pub(super) const WAIT_MAX: Duration = Duration::from_hours(1);

/// The failures in a row of one piece of work.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Retry {
    pub(super) failures: u32,
    until_unix_nano: u64,
}

impl Retry {
    /// Records a failure, and returns the number of failures in a row. The wait is `first` at first,
    /// and doubles up to `most`.
    pub(super) fn fail(&mut self, now_unix_nano: u64, first: Duration, most: Duration) -> u32 {
        let wait = first.saturating_mul(1 << self.failures.min(20)).min(most);
        self.until_unix_nano = now_unix_nano.saturating_add(nanos(wait));
        self.failures = self.failures.saturating_add(1);
        self.failures
    }

    /// Returns true if the work must not be tried yet.
    pub(super) fn waits(&self, now_unix_nano: u64) -> bool {
        // If the clock was set back, the wait must not grow by as much.
        (1..=nanos(WAIT_MAX)).contains(&self.until_unix_nano.saturating_sub(now_unix_nano))
    }
}

/// The blocks and segments of a tenant whose job has failed.
#[derive(Debug, Default)]
pub(super) struct Backoff(HashMap<BlockId, Retry>);

impl Backoff {
    /// Records that a job has failed at `id`.
    pub(super) fn add(&mut self, id: BlockId, now_unix_nano: u64) {
        self.0.entry(id).or_default().fail(now_unix_nano, WAIT_FIRST, WAIT_MAX);
    }

    /// Forgets the failures at `id`.
    pub(super) fn remove(&mut self, id: BlockId) {
        self.0.remove(&id);
    }

    /// Returns true if `id` must stay out of jobs now.
    pub(super) fn waits(&self, id: BlockId, now_unix_nano: u64) -> bool {
        self.0.get(&id).is_some_and(|retry| retry.waits(now_unix_nano))
    }

    /// Returns true if a job has failed at `id`, however long ago.
    pub(super) fn has(&self, id: BlockId) -> bool {
        self.0.contains_key(&id)
    }

    /// Forgets all blocks and segments but those that still exist.
    pub(super) fn keep(&mut self, existing: impl Iterator<Item = BlockId>) {
        if !self.0.is_empty() {
            self.0 = existing.filter_map(|id| Some((id, *self.0.get(&id)?))).collect();
        }
    }
}

/// Returns true if `since_unix_nano` is less than `time` away, also if the clock was set back.
pub(super) fn is_within(since_unix_nano: Option<u64>, time: Duration, now_unix_nano: u64) -> bool {
    since_unix_nano.is_some_and(|since| now_unix_nano.abs_diff(since) < nanos(time))
}
