//! Counts bytes against a limit. Unlike the permits of a semaphore, a claim may pass the limit,
//! because spans that are in the log must be counted even if there is no room for them.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use skein_base::tenant::TenantId;
use tokio::sync::Notify;

/// The limit divided by this number is the overdraft, and the most that a tenant may hold to use it.
const OVERDRAFT_DIVISOR: u64 = 4;

/// A limit of bytes, and the sum of all claims on it. Clones share the sum.
#[derive(Debug, Clone)]
pub struct Budget(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    limit: u64,
    used: AtomicU64,
    /// Has only the tenants that hold bytes.
    by_tenant: Mutex<HashMap<TenantId, u64>>,
    freed: Notify,
}

/// Bytes of a [`Budget`]. Dropping the claim frees them.
#[derive(Debug)]
pub struct Claim {
    budget: Budget,
    tenant: Option<TenantId>,
    bytes: u64,
}

impl Budget {
    /// Makes a budget of `limit` bytes.
    pub fn new(limit: u64) -> Self {
        Self(Arc::new(Counts {
            limit,
            used: AtomicU64::new(0),
            by_tenant: Mutex::default(),
            freed: Notify::new(),
        }))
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
        Claim { budget: self.clone(), tenant: None, bytes }
    }

    /// Starts an empty claim that counts for `tenant`.
    pub fn claim_for(&self, tenant: Option<TenantId>) -> Claim {
        Claim { budget: self.clone(), tenant, bytes: 0 }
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
        self.add(bytes);
    }

    /// Adds `bytes` if they fit, and returns whether they did. The only claim of a budget may pass
    /// the limit. Otherwise a large request could never succeed. A tenant that holds little may
    /// pass it by an overdraft, so that another tenant's slow uploads cannot lock it out.
    pub fn try_grow(&mut self, bytes: u64) -> bool {
        let Counts { limit, used, by_tenant, .. } = &*self.budget.0;
        let overdraft = limit / OVERDRAFT_DIVISOR;
        let holds_little = self.tenant.as_ref().is_some_and(|tenant| {
            by_tenant.lock().get(tenant).copied().unwrap_or(0) + bytes <= overdraft
        });
        let ceiling = if holds_little { limit.saturating_add(overdraft) } else { *limit };
        let grown = |used| (used == self.bytes || used + bytes <= ceiling).then_some(used + bytes);
        let fits = used.try_update(SeqCst, SeqCst, grown).is_ok();
        if fits {
            self.add(bytes);
        }
        fits
    }

    fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        if let Some(tenant) = self.tenant.as_ref().filter(|_| bytes > 0) {
            *self.budget.0.by_tenant.lock().entry(tenant.clone()).or_default() += bytes;
        }
    }

    /// Moves all bytes to a new claim.
    pub fn take(&mut self) -> Self {
        Self {
            budget: self.budget.clone(),
            tenant: self.tenant.clone(),
            bytes: std::mem::take(&mut self.bytes),
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.bytes > 0 {
            if let Some(tenant) = &self.tenant {
                let mut by_tenant = self.budget.0.by_tenant.lock();
                match by_tenant.get_mut(tenant) {
                    Some(held) if *held > self.bytes => *held -= self.bytes,
                    _ => {
                        by_tenant.remove(tenant);
                    }
                }
            }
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
    fn a_tenant_that_fills_the_budget_does_not_lock_out_others() {
        let budget = Budget::new(100);
        let of = |tenant: &str| budget.claim_for(TenantId::parse(tenant).ok());
        let mut uploads = [(); 12].map(|()| of("a"));
        let fitting = uploads.iter_mut().map(|upload| upload.try_grow(10)).filter(|fits| *fits);
        assert_eq!((fitting.count(), budget.used()), (10, 100));
        assert!(!of("a").try_grow(1) && !budget.claim(0).try_grow(1));

        let (mut second, mut third) = (of("b"), of("c"));
        assert_eq!([26, 20].map(|bytes| second.try_grow(bytes)), [false, true]);
        assert_eq!([6, 5].map(|bytes| third.try_grow(bytes)), [false, true]);
        assert_eq!(budget.used(), 125);

        drop((uploads, second.take(), third));
        assert_eq!((budget.used(), budget.0.by_tenant.lock().len()), (0, 0));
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
