//! The ingestion limits of tenants, and the token buckets that enforce the byte rate. This module
//! does not read the clock: callers pass the time, so that tests can choose it.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use skein_base::tenant::TenantId;
use skein_intake::rules::Rules;

/// The default size limit of an OTLP request, and the default burst. OTLP recommends it for
/// clients and servers alike, and a client drops a batch that is rejected for its size.
pub const REQUEST_BYTES_DEFAULT: u64 = 64 << 20;

/// At this number of buckets, full ones are dropped, because a full bucket is the same as a new
/// one. If none is full, all are dropped, and each tenant gets a new burst.
const BUCKETS_MAX: usize = 4096;

/// The ingestion limits of a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IngestionLimits {
    /// The sustained rate in bytes of uncompressed protobuf per second. If it is zero, nothing is
    /// accepted after the first burst.
    pub rate_limit_bytes: u64,
    /// The most bytes that may arrive at once. A larger request is always refused.
    pub burst_size_bytes: u64,
    /// The rate of all distributors together, if `rate_limit_bytes` is the part of this one.
    /// Otherwise 0.
    pub shared_rate_bytes: u64,
    /// Whether refusals may have a `RetryInfo`, which says when the client should send again. This
    /// must also be enabled for the process.
    pub retry_info_enabled: bool,
    /// The number of ingesters that get the spans of the tenant. 0 means that its rate decides.
    pub shard_size: u32,
    /// How far in the future a span may start or end. Zero means no limit.
    pub creation_grace_period: Duration,
    /// The lowest severity number of the plain log records that become span events. None if the tenant
    /// takes no logs.
    pub log_severity_min: Option<i32>,
}

impl Default for IngestionLimits {
    fn default() -> Self {
        Self {
            rate_limit_bytes: REQUEST_BYTES_DEFAULT,
            burst_size_bytes: REQUEST_BYTES_DEFAULT,
            shared_rate_bytes: 0,
            retry_info_enabled: true,
            shard_size: 0,
            creation_grace_period: Duration::ZERO,
            log_severity_min: None,
        }
    }
}

impl IngestionLimits {
    /// Divides the rate between several distributors. The burst stays, as a request cannot be
    /// divided.
    pub fn shared_by(self, distributors: usize) -> Self {
        let rate = self.rate_limit_bytes;
        let part = rate.div_ceil(distributors.max(1) as u64);
        match rate {
            u64::MAX => self,
            _ => Self { rate_limit_bytes: part, shared_rate_bytes: rate, ..self },
        }
    }
}

/// Returns the limits of tenants. They are read for each request, so an implementation may reload
/// them.
pub trait LimitsSource: Send + Sync + 'static {
    /// Returns the current limits of `tenant`.
    fn ingestion(&self, tenant: &TenantId) -> IngestionLimits;

    /// Returns the current ingestion rules of `tenant`.
    fn rules(&self, tenant: &TenantId) -> Rules;
}

/// Uses the same limits for all tenants.
impl LimitsSource for IngestionLimits {
    fn ingestion(&self, _tenant: &TenantId) -> IngestionLimits {
        *self
    }

    fn rules(&self, _tenant: &TenantId) -> Rules {
        Rules::default()
    }
}

/// Token buckets, one per tenant. Times are measured from any fixed moment and never go backwards.
#[derive(Debug, Default)]
pub struct RateLimiter {
    buckets: Mutex<HashMap<TenantId, Bucket>>,
}

#[derive(Debug)]
struct Bucket {
    tokens: f64,
    at: Duration,
}

impl Bucket {
    fn refill(&mut self, limits: &IngestionLimits, now: Duration) {
        let elapsed = now.saturating_sub(self.at).as_secs_f64();
        self.tokens = (self.tokens + elapsed * limits.rate_limit_bytes as f64)
            .min(limits.burst_size_bytes as f64);
        self.at = self.at.max(now);
    }
}

impl RateLimiter {
    /// Takes `bytes` from the tenant's bucket at time `now`. If the bucket has too few, takes
    /// nothing and returns false. A new bucket is full.
    pub fn allow(
        &self,
        tenant: &TenantId,
        limits: &IngestionLimits,
        bytes: u64,
        now: Duration,
    ) -> bool {
        let mut buckets = self.buckets.lock();
        if buckets.len() >= BUCKETS_MAX && !buckets.contains_key(tenant) {
            // This uses the limits of the current tenant for all buckets. If a bucket is dropped by
            // mistake, its tenant only gets a new full burst.
            buckets.retain(|_, bucket| {
                bucket.refill(limits, now);
                bucket.tokens < limits.burst_size_bytes as f64
            });
            if buckets.len() >= BUCKETS_MAX {
                buckets.clear();
            }
        }
        let bucket = buckets
            .entry(tenant.clone())
            .or_insert_with(|| Bucket { tokens: limits.burst_size_bytes as f64, at: now });
        bucket.refill(limits, now);
        let allowed = bytes as f64 <= bucket.tokens;
        if allowed {
            bucket.tokens -= bytes as f64;
        }
        allowed
    }

    /// Returns `bytes` to the tenant's bucket. The next refill caps it at the burst.
    pub fn refund(&self, tenant: &TenantId, bytes: u64) {
        if let Some(bucket) = self.buckets.lock().get_mut(tenant) {
            bucket.tokens += bytes as f64;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const LIMITS: IngestionLimits = IngestionLimits {
        rate_limit_bytes: 100,
        burst_size_bytes: 200,
        shared_rate_bytes: 0,
        retry_info_enabled: true,
        shard_size: 0,
        creation_grace_period: Duration::ZERO,
        log_severity_min: None,
    };

    /// Sends requests of one tenant, each given as milliseconds and bytes. Returns which of them
    /// were allowed.
    fn allowed(limits: IngestionLimits, requests: &[(u64, u64)]) -> Vec<bool> {
        let limiter = RateLimiter::default();
        requests
            .iter()
            .map(|&(at, bytes)| {
                limiter.allow(&TenantId::single(), &limits, bytes, Duration::from_millis(at))
            })
            .collect()
    }

    #[test]
    fn burst_is_spent_and_refilled_at_the_rate() {
        assert_eq!(
            allowed(LIMITS, &[(0, 200), (0, 1), (500, 50), (500, 1), (1500, 101), (1500, 100)]),
            [true, false, true, false, false, true]
        );
    }

    #[test]
    fn request_above_the_burst_is_never_allowed() {
        assert_eq!(
            allowed(LIMITS, &[(0, 201), (1_000_000, 201), (1_000_000, 200)]),
            [false, false, true]
        );
    }

    #[test]
    fn zero_rate_ends_with_the_burst() {
        let limits = IngestionLimits { rate_limit_bytes: 0, ..LIMITS };
        assert_eq!(allowed(limits, &[(0, 200), (1_000_000, 1)]), [true, false]);
    }

    #[test]
    fn several_distributors_share_the_rate_but_not_the_burst() {
        let found = LIMITS.shared_by(4);
        let values = (found.rate_limit_bytes, found.burst_size_bytes, found.shared_rate_bytes);
        assert_eq!(values, (25, 200, 100));
        assert_eq!(allowed(found, &[(0, 200), (1000, 26), (1000, 25)]), [true, false, true]);
        assert_eq!(LIMITS.shared_by(0).rate_limit_bytes, 100, "this process is not known yet");
        let unlimited = IngestionLimits { rate_limit_bytes: u64::MAX, ..LIMITS };
        assert_eq!(unlimited.shared_by(4), unlimited);
    }

    #[test]
    fn clock_that_steps_back_grants_nothing() {
        assert_eq!(allowed(LIMITS, &[(10_000, 200), (0, 1), (10_000, 1)]), [true, false, false]);
    }

    #[test]
    fn tenants_do_not_share_a_bucket() {
        let limiter = RateLimiter::default();
        let [a, b] = ["a", "b"].map(|id| TenantId::parse(id).unwrap());
        assert!(limiter.allow(&a, &LIMITS, 200, Duration::ZERO));
        assert!(!limiter.allow(&a, &LIMITS, 1, Duration::ZERO));
        assert!(limiter.allow(&b, &LIMITS, 200, Duration::ZERO));
    }

    #[test]
    fn buckets_stay_bounded() {
        let limiter = RateLimiter::default();
        for n in 0..BUCKETS_MAX + 10 {
            limiter.allow(&TenantId::parse(&format!("t{n}")).unwrap(), &LIMITS, 1, Duration::ZERO);
        }
        assert!(limiter.buckets.lock().len() <= BUCKETS_MAX);
    }
}
