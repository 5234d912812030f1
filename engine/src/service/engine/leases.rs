//! [`Leases`]: the live spans that running queries of other processes read. Like a local query, a lease
//! pins its version of a head block, whatever the caches evict.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_base::tenant::TenantId;
use skein_source::remote::LeasedSpans;
use skein_spans::BlockId;

/// How long a lease outlasts its last read, if the other process fails to release it.
const UNUSED_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
struct Entry {
    /// None if the release of a cancelled query has overtaken its request.
    spans: Option<(BlockId, Arc<LeasedSpans>)>,
    unused_for: Duration,
}

/// Leases by tenant and name.
#[derive(Debug, Default)]
pub(super) struct Leases(Mutex<HashMap<(TenantId, String), Entry>>);

impl Leases {
    pub(super) fn add(&self, tenant: &TenantId, name: &str, block: BlockId, spans: LeasedSpans) {
        let entry = Entry { spans: Some((block, Arc::new(spans))), unused_for: Duration::ZERO };
        self.0.lock().entry((tenant.clone(), name.to_owned())).or_insert(entry);
    }

    pub(super) fn get(&self, tenant: &TenantId, name: &str) -> Option<Arc<LeasedSpans>> {
        let mut entries = self.0.lock();
        let entry = entries.get_mut(&(tenant.clone(), name.to_owned()))?;
        entry.unused_for = Duration::ZERO;
        Some(entry.spans.as_ref()?.1.clone())
    }

    pub(super) fn release(&self, tenant: &TenantId, name: &str) {
        let (key, mut entries) = ((tenant.clone(), name.to_owned()), self.0.lock());
        let gone = entries.remove(&key);
        if gone.is_none() {
            entries.insert(key, Entry::default());
        }
        // Freeing a head block takes milliseconds, so do not let reads wait for it.
        drop(entries);
    }

    /// Ages all leases by `passed`, and drops the abandoned ones.
    pub(super) fn tidy(&self, passed: Duration) {
        self.0.lock().retain(|_, entry| {
            entry.unused_for += passed;
            entry.unused_for < UNUSED_MAX
        });
    }

    /// Drops the leases on a tenant's head blocks that are not `left`.
    pub(super) fn forget(&self, tenant: &TenantId, left: &[BlockId]) {
        self.0.lock().retain(|key, entry| {
            key.0 != *tenant || entry.spans.as_ref().is_none_or(|it| left.contains(&it.0))
        });
    }
}
