//! Lets distributors agree on the number of ingesters of a tenant.
//!
//! Each distributor estimates this number from its own spans. If two of them differed for long, many
//! traces would be scattered, and service graphs would lack their edges. So each part of a push names
//! the size that its distributor wants, the ingester answers with the largest that it has heard, and
//! all distributors use that size.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use skein_base::{clock::Stopwatch, tenant::TenantId};

/// A size is forgotten if nobody repeats it for this long.
const KEPT_FOR: Duration = Duration::from_secs(120);
/// The most tenants that are remembered. Only tenants with several ingesters count.
const TENANTS_MAX: usize = 4096;

/// The largest size that was lately heard for the shard of each tenant.
#[derive(Debug)]
pub struct LargestShards {
    age: Stopwatch,
    heard: Mutex<HashMap<TenantId, Heard>>,
}

#[derive(Debug, Clone, Copy)]
struct Heard {
    size: u32,
    until: Duration,
}

impl Default for LargestShards {
    fn default() -> Self {
        Self { age: Stopwatch::start(), heard: Mutex::default() }
    }
}

impl LargestShards {
    /// Records that a distributor wants `size` ingesters for the tenant. Returns the same as a
    /// following [`get`](Self::get).
    pub fn add(&self, tenant: &TenantId, size: u32) -> u32 {
        self.add_at(tenant, size, self.age.elapsed())
    }

    /// Returns the largest size, or 0 if nobody has lately wanted more than one ingester.
    pub fn get(&self, tenant: &TenantId) -> u32 {
        self.add(tenant, 0)
    }

    fn add_at(&self, tenant: &TenantId, size: u32, now: Duration) -> u32 {
        let mut heard = self.heard.lock();
        let known = heard.get(tenant).filter(|it| now < it.until).map_or(0, |it| it.size);
        if size < known.max(2) {
            return known;
        }
        let is_full = |heard: &HashMap<TenantId, Heard>| {
            heard.len() >= TENANTS_MAX && !heard.contains_key(tenant)
        };
        if is_full(&heard) {
            heard.retain(|_, it| now < it.until);
        }
        if is_full(&heard) {
            return known;
        }
        heard.insert(tenant.clone(), Heard { size, until: now + KEPT_FOR });
        size
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_largest_size_holds_until_nobody_repeats_it() {
        let (shards, tenant) = (LargestShards::default(), TenantId::single());
        let steps =
            [(0, 1, 0), (1, 3, 3), (2, 2, 3), (100, 3, 3), (219, 2, 3), (220, 2, 2), (340, 1, 0)];
        for (second, size, expected) in steps {
            assert_eq!(shards.add_at(&tenant, size, Duration::from_secs(second)), expected);
        }
    }

    #[test]
    fn only_forgotten_tenants_make_room() {
        let shards = LargestShards::default();
        for number in 0..=TENANTS_MAX {
            shards.add_at(&TenantId::parse(&format!("t{number}")).unwrap(), 2, Duration::ZERO);
        }
        assert_eq!(shards.heard.lock().len(), TENANTS_MAX);
        assert_eq!(shards.add_at(&TenantId::single(), 2, KEPT_FOR), 2);
        assert_eq!(shards.heard.lock().len(), 1);
    }
}
