//! Bounds the log lines about refused data, whose number the senders decide.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;

use crate::{clock::Stopwatch, tenant::TenantId};

/// The most tenants that get a line about one topic in one interval. Senders can invent tenants.
const TENANTS_MAX: usize = 20;

/// A reason, and the transport or stage that it concerns.
pub type Topic = [&'static str; 2];

/// When each topic was last logged for which tenant.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<HashMap<Topic, Vec<Logged>>>);

#[derive(Debug)]
struct Logged {
    tenant: Option<TenantId>,
    since: Stopwatch,
}

impl LogThrottle {
    /// Returns true if `topic` is to be logged now, which is once per `interval` and tenant.
    pub fn is_due(&self, topic: Topic, tenant: Option<&TenantId>, interval: Duration) -> bool {
        let mut topics = self.0.lock();
        let recent = topics.entry(topic).or_default();
        recent.retain(|logged| logged.since.elapsed() < interval);
        let is_due = recent.len() < TENANTS_MAX
            && recent.iter().all(|logged| logged.tenant.as_ref() != tenant);
        if is_due {
            recent.push(Logged { tenant: tenant.cloned(), since: Stopwatch::start() });
        }
        is_due
    }
}
