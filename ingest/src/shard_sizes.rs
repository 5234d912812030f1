//! Decides how many ingesters a tenant gets: one per [`SPANS_PER_SECOND`].
//!
//! Each change of a [shard](skein_ring::shard) scatters some traces that are under way. So a shard
//! grows as soon as it is too small, but shrinks only after it has had room to spare for minutes.
//! This module does not read the clock: callers pass the time, so that tests can choose it.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use skein_base::tenant::TenantId;

/// The rate of a tenant for which one ingester is enough.
pub const SPANS_PER_SECOND: u64 = 5_000;
/// Spans are counted over this time. It is long enough that a few large requests are no high rate.
const WINDOW: Duration = Duration::from_secs(30);
/// The spans that one ingester takes in a window.
const WINDOW_SPANS: u64 = SPANS_PER_SECOND * WINDOW.as_secs();
/// A shard shrinks only so far that its ingesters get at most this many spans in a window.
const SHRUNK_WINDOW_SPANS: u64 = WINDOW_SPANS * 4 / 5;
/// How often a shard may shrink. The busiest window since the last time decides.
const REVIEW: Duration = Duration::from_secs(300);
/// The most tenants whose spans are counted. If there are more, those with one ingester are
/// forgotten first, which costs them only the count of one window.
const TENANTS_MAX: usize = 65_536;

/// The sizes of shards. Times are measured from any fixed moment and never go backwards.
#[derive(Debug, Default)]
pub struct ShardSizes {
    tenants: Mutex<HashMap<TenantId, Load>>,
}

#[derive(Debug)]
struct Load {
    size: u32,
    window_began: Duration,
    window_spans: u64,
    reviewed: Duration,
    /// The most spans of a window since `reviewed`.
    peak_spans: u64,
}

impl Load {
    fn new(now: Duration) -> Self {
        Self { size: 1, window_began: now, window_spans: 0, reviewed: now, peak_spans: 0 }
    }

    fn is_idle(&self, now: Duration) -> bool {
        now >= self.window_began + WINDOW + REVIEW
    }

    fn count(&mut self, spans: u64, now: Duration) {
        if self.is_idle(now) {
            *self = Self::new(now);
        }
        if now >= self.reviewed + REVIEW {
            self.size = self.size.min(ingesters_for(self.peak_spans, SHRUNK_WINDOW_SPANS));
            (self.reviewed, self.peak_spans) = (now, 0);
        }
        if now >= self.window_began + WINDOW {
            (self.window_began, self.window_spans) = (now, 0);
        }
        self.window_spans = self.window_spans.saturating_add(spans);
        self.peak_spans = self.peak_spans.max(self.window_spans);
        self.size = self.size.max(ingesters_for(self.window_spans, WINDOW_SPANS));
    }
}

fn ingesters_for(spans: u64, spans_of_each: u64) -> u32 {
    u32::try_from(spans.div_ceil(spans_of_each)).unwrap_or(u32::MAX).max(1)
}

impl ShardSizes {
    /// Counts `spans` that the whole cluster has received for the tenant at `now`. Returns the number
    /// of ingesters that the tenant should have, which may be more than there are.
    pub fn count(&self, tenant: &TenantId, spans: u64, now: Duration) -> u32 {
        let mut tenants = self.tenants.lock();
        if tenants.len() >= TENANTS_MAX && !tenants.contains_key(tenant) {
            tenants.retain(|_, load| load.size > 1 && !load.is_idle(now));
            // Without enough room, each new tenant would walk over all others again.
            if tenants.len() > TENANTS_MAX / 2 {
                tenants.clear();
            }
        }
        let load = tenants.entry(tenant.clone()).or_insert_with(|| Load::new(now));
        load.count(spans, now);
        load.size
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::ops::Range;

    use super::*;

    /// Sends `rate` spans in each of the seconds. Returns the size after each.
    fn send(sizes: &ShardSizes, seconds: Range<u64>, rate: u64) -> Vec<u32> {
        let count = |second| sizes.count(&TenantId::single(), rate, Duration::from_secs(second));
        seconds.map(count).collect()
    }

    #[test]
    fn a_tenant_gets_one_ingester_per_five_thousand_spans_a_second() {
        for (rate, expected) in [(1, 1), (5_000, 1), (5_001, 2), (58_000, 12)] {
            let sizes = send(&ShardSizes::default(), 0..1_000, rate);
            assert!(sizes[29..].iter().all(|size| *size == expected), "{rate}: {sizes:?}");
        }
    }

    #[test]
    fn a_burst_grows_a_shard_at_once_and_it_shrinks_after_minutes() {
        let sizes = ShardSizes::default();
        assert_eq!(send(&sizes, 0..1, 1_000_000), [7]);
        assert!(send(&sizes, 1..600, 100).iter().all(|size| *size == 7));
        assert_eq!(send(&sizes, 600..601, 100), [1]);
    }

    #[test]
    fn a_rate_near_the_limit_does_not_move_traces_to_and_fro() {
        let sizes = ShardSizes::default();
        send(&sizes, 0..60, 5_100);
        assert!(send(&sizes, 60..3_000, 4_100).iter().all(|size| *size == 2));
        assert_eq!(send(&sizes, 3_000..3_601, 4_000).last(), Some(&1));
    }

    #[test]
    fn an_idle_tenant_begins_again_with_one_ingester() {
        let sizes = ShardSizes::default();
        send(&sizes, 0..1, 1_000_000);
        assert_eq!(send(&sizes, 330..331, 1), [1]);
    }

    #[test]
    fn many_quiet_tenants_do_not_displace_a_busy_one() {
        let sizes = ShardSizes::default();
        send(&sizes, 0..1, 1_000_000);
        for number in 0..TENANTS_MAX + 10 {
            let tenant = TenantId::parse(&format!("t{number}")).unwrap();
            assert_eq!(sizes.count(&tenant, 1, Duration::ZERO), 1);
        }
        assert!(sizes.tenants.lock().len() <= TENANTS_MAX);
        assert_eq!(send(&sizes, 1..2, 1), [7]);
    }
}
