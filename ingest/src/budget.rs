//! Counts bytes against a limit. Unlike the permits of a semaphore, a claim may pass the limit,
//! because spans that are in the log must be counted even if there is no room for them.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use tokio::sync::Notify;

/// A limit of bytes, and the sum of all claims on it. Clones share the sum.
#[derive(Debug, Clone)]
pub struct Budget(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    limit: u64,
    used: AtomicU64,
    freed: Notify,
}

/// Bytes of a [`Budget`]. Dropping the claim frees them.
#[derive(Debug)]
pub struct Claim {
    budget: Budget,
    bytes: u64,
}

impl Budget {
    /// Makes a budget of `limit` bytes.
    pub fn new(limit: u64) -> Self {
        Self(Arc::new(Counts { limit, used: AtomicU64::new(0), freed: Notify::new() }))
    }

    /// Returns the limit.
    pub fn limit(&self) -> u64 {
        self.0.limit
    }

    /// Returns the sum of all claims.
    pub fn used(&self) -> u64 {
        self.0.used.load(SeqCst)
    }

    /// Claims `bytes`, even beyond the limit.
    pub fn claim(&self, bytes: u64) -> Claim {
        self.0.used.fetch_add(bytes, SeqCst);
        Claim { budget: self.clone(), bytes }
    }

    /// Claims `bytes` if [`Claim::try_grow`] allows it.
    pub fn try_claim(&self, bytes: u64) -> Option<Claim> {
        let mut claim = self.claim(0);
        claim.try_grow(bytes).then_some(claim)
    }

    /// Waits until `bytes` can be claimed.
    pub async fn wait_for(&self, bytes: u64) -> Claim {
        loop {
            // Made before the attempt, so that no wake-up between the two is lost.
            let freed = self.0.freed.notified();
            if let Some(claim) = self.try_claim(bytes) {
                return claim;
            }
            freed.await;
        }
    }
}

impl Claim {
    /// Returns the size of the claim.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds `bytes`, even beyond the limit.
    pub fn grow(&mut self, bytes: u64) {
        self.budget.0.used.fetch_add(bytes, SeqCst);
        self.bytes += bytes;
    }

    /// Adds `bytes` if they fit, and returns whether they did. The only claim of a budget may pass
    /// the limit. Otherwise a large request could never succeed.
    pub fn try_grow(&mut self, bytes: u64) -> bool {
        let Counts { limit, used, .. } = &*self.budget.0;
        let grown = |used| (used == self.bytes || used + bytes <= *limit).then_some(used + bytes);
        let fits = used.fetch_update(SeqCst, SeqCst, grown).is_ok();
        if fits {
            self.bytes += bytes;
        }
        fits
    }

    /// Moves all bytes to a new claim.
    pub fn take(&mut self) -> Self {
        Self { budget: self.budget.clone(), bytes: std::mem::take(&mut self.bytes) }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.0.used.fetch_sub(self.bytes, SeqCst);
            self.budget.0.freed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_a_single_claim_may_pass_the_limit() {
        let budget = Budget::new(10);
        let (mut first, second) = (budget.claim(4), budget.claim(4));
        assert!(first.try_grow(2) && !first.try_grow(1));
        drop(second);
        assert!(first.try_grow(100));
        assert_eq!(budget.used(), 106);
    }

    #[test]
    fn a_waiting_claim_gets_the_bytes_that_another_frees() {
        let budget = Budget::new(10);
        let first = budget.claim(8);
        let mut waiting = Box::pin(budget.wait_for(5));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        assert_eq!(waiting.now_or_never().map(|claim| claim.bytes()), Some(5));
        assert_eq!(budget.used(), 0);
    }
}
