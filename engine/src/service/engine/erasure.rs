//! The engine's part in deleting and masking: it reads the deletions that plans of other processes
//! name, and empties its caches when the traces are gone from the store.

use std::sync::Arc;

use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{deletions::read_open, hidden::HiddenTraces};
use skein_spans::BlockId;

use super::{
    Engine,
    sources::{Core, REQUESTS_AT_ONCE, known_or_else},
};

impl Core {
    /// Returns the traces of the deletions that another process has named. That process has decided
    /// that they hide, so their state does not count here. A finished deletion has no traces left.
    /// Cost: one request for each that is not cached. Errors: `Data`, and those of the store.
    pub(super) async fn hidden_by(
        &self,
        tenant: &TenantId,
        deletions: &[BlockId],
    ) -> Result<HiddenTraces> {
        if deletions.is_empty() {
            return Ok(HiddenTraces::default());
        }
        let (view, cache) = (self.catalog.snapshot(tenant), &self.caches.deletions);
        let known = |id: &BlockId| {
            let in_view = view.deletions.iter().find(|known| known.id == *id).cloned();
            in_view.or_else(|| cache.get(&(tenant.clone(), *id))).map(Some)
        };
        let read = |&id: &BlockId| async move {
            let found = read_open(&*self.store, tenant, id).await?.map(Arc::new);
            if let Some(found) = &found {
                cache.insert((tenant.clone(), id), found.clone());
            }
            Ok(found)
        };
        let found = known_or_else(deletions, known, read, REQUESTS_AT_ONCE).await?;
        Ok(found.into_iter().flatten().collect())
    }
}

impl Engine {
    /// Returns the ids of the deletions whose traces queries of `tenant` skip. Errors: those of
    /// [`HiddenTraces::of`].
    pub fn hiding_deletions(&self, tenant: &TenantId) -> Result<Vec<BlockId>> {
        Ok(HiddenTraces::of(tenant, &self.core.catalog.snapshot(tenant))?.names())
    }

    /// Drops all that this process has cached of the spans of `tenant`, and its log of queries.
    /// Caches that do not know tenants are emptied.
    pub fn forget(&self, tenant: &TenantId) {
        self.core.caches.live_spans.forget_flushed(tenant, &*self.core.live);
        self.core.caches.forget(tenant);
        skein_eval::matcher::forget_patterns();
        self.log.forget(tenant);
    }
}
