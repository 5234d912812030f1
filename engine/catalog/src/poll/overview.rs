//! Refreshes the views for rules from one listing of all tenants' markers and manifests, the
//! **overview**. Rules query their tenants every minute, and most tenants have not changed by then.
//! Such a tenant costs no request of its own.
//!
//! The overview serves only healthy views. Every other case, such as an open deletion or a block without
//! a marker, is left to the tenant's own refresh.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::try_join;
use parking_lot::Mutex;
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use tokio::time::timeout;

use super::{
    Poller,
    age::{CLUSTER_AGE, TenantState},
    refresh::{Refresh, StoredManifest},
};
use crate::{
    BlockMeta, TenantBlocks,
    manifest::Manifest,
    markers::{Markers, list_all_markers},
};

/// An overview takes at least this many requests: a listing of the markers, and one of the manifests.
const LISTINGS: usize = 2;
/// The objects in one response to a listing.
const PAGE_OBJECTS: usize = 1_000;
/// A tenant that only rules query gets a check of its folder once in this many `blocklist_poll`. The
/// check finds blocks that other programs have added, which the overview cannot show.
const POLLS_PER_CHECK: u32 = 12;

/// The markers and the manifests of all tenants at one moment.
#[derive(Debug)]
pub(super) struct Overview {
    began: Stopwatch,
    markers: HashMap<TenantId, Markers>,
    /// The ETag of each manifest, if the store lists it.
    manifests: HashMap<TenantId, Option<String>>,
    /// The number of requests that it took.
    requests: usize,
}

impl Overview {
    /// Returns the open deletions of a tenant that have a marker, ascending.
    pub(super) fn deletions(&self, tenant: &TenantId) -> Vec<BlockId> {
        self.markers.get(tenant).into_iter().flat_map(|it| &it.deletions).copied().collect()
    }
}

/// The overview that the rules of a process share.
#[derive(Debug, Default)]
pub(super) struct Overviews {
    /// The tenants that rules query, each with the time since the last query.
    tenants: Mutex<HashMap<TenantId, Stopwatch>>,
    /// Locked while an overview is read.
    last: tokio::sync::Mutex<Option<Reading>>,
}

#[derive(Debug)]
enum Reading {
    Done(Arc<Overview>),
    Failed(Stopwatch),
}

impl Overviews {
    /// Notes that a rule queries a tenant.
    pub(super) fn note_rule(&self, tenant: &TenantId) {
        self.tenants.lock().insert(tenant.clone(), Stopwatch::start());
    }

    /// Forgets the tenants that no rule has queried for `age`.
    pub(super) fn forget_tenants(&self, age: Duration) {
        self.tenants.lock().retain(|_, queried| queried.elapsed() < age);
    }
}

impl Poller {
    /// Returns an overview that is as young as a view must be in a cluster. Returns None if it would take
    /// more requests than the refreshes that it replaces, and for a `blocklist_poll` after a failure.
    pub(super) async fn overview(&self) -> Option<Arc<Overview>> {
        let tenants = self.overviews.tenants.lock().len();
        if self.is_local || tenants <= LISTINGS {
            return None;
        }
        let age_max = self.interval.min(CLUSTER_AGE);
        let mut last = self.overviews.last.lock().await;
        match &*last {
            Some(Reading::Done(it)) if it.began.elapsed() < age_max => return Some(it.clone()),
            Some(Reading::Done(it))
                if tenants <= it.requests && it.began.elapsed() < self.check_age_max() =>
            {
                return None;
            }
            Some(Reading::Failed(since)) if since.elapsed() < self.interval => return None,
            _ => {}
        }
        let read = timeout(age_max / 2, self.read_overview()).await;
        match read.unwrap_or_else(|_| Err(Error::unavailable("the listing took too long"))) {
            Ok(overview) => {
                let overview = Arc::new(overview);
                *last = Some(Reading::Done(overview.clone()));
                Some(overview)
            }
            Err(error) => {
                tracing::warn!(%error, "failed to list the catalog of all tenants; rules poll each tenant's blocklist instead");
                *last = Some(Reading::Failed(Stopwatch::start()));
                None
            }
        }
    }

    fn check_age_max(&self) -> Duration {
        self.interval.saturating_mul(POLLS_PER_CHECK)
    }

    async fn read_overview(&self) -> Result<Overview> {
        let began = Stopwatch::start();
        let (markers, manifests) =
            try_join(list_all_markers(&*self.store), self.list_manifests()).await?;
        let marked: usize = markers.values().map(|it| it.blocks.len()).sum();
        let requests = LISTINGS + marked / PAGE_OBJECTS + manifests.len() / PAGE_OBJECTS;
        Ok(Overview { began, markers: markers.into_iter().collect(), manifests, requests })
    }

    /// Refreshes a view from the overview. Returns false if the tenant needs a refresh of its own, which
    /// also reports any error. Cost: one request for a changed manifest, and one per new block.
    pub(super) async fn refresh_from_overview(&self, tenant: &TenantId) -> bool {
        let Some(overview) = self.overview().await else { return false };
        self.apply_overview(tenant, &overview).await.unwrap_or(false)
    }

    async fn apply_overview(&self, tenant: &TenantId, overview: &Overview) -> Result<bool> {
        let (state, no_markers) = (self.tenant(tenant), Markers::default());
        let mut remembered = state.turn.lock().await;
        let session = self.catalog.begin_refresh(tenant);
        let before = session.before.clone();
        let markers = overview.markers.get(tenant).unwrap_or(&no_markers);
        if !markers.deletions.is_empty() || !self.can_follow(tenant, &state, &before, overview) {
            return Ok(false);
        }
        match (&before.manifest, overview.manifests.get(tenant)) {
            (None, None) if before.is_empty() && markers.blocks.is_empty() => {}
            (Some(known), Some(Some(e_tag))) => {
                let Some(manifest) = self.listed_manifest(tenant, &state, known, e_tag).await?
                else {
                    return Ok(false);
                };
                // The view may have got a block after the listing.
                let is_listed = |meta: &Arc<BlockMeta>| {
                    markers.blocks.contains_key(&meta.id) || manifest.is_recent(meta.id)
                };
                if !before.blocklist.live().iter().all(is_listed) {
                    return Ok(false);
                }
                let mut refresh = Refresh {
                    poller: self,
                    tenant,
                    before: &before,
                    remembered: &mut remembered,
                    unmarked: Default::default(),
                    unreadable: Default::default(),
                    is_rolled_back: false,
                };
                let Some(view) = refresh.quick(markers, &manifest).await? else { return Ok(false) };
                if !refresh.unreadable.is_empty() || !session.apply(view) {
                    return Ok(false);
                }
            }
            _ => return Ok(false),
        }
        let mut facts = state.facts.lock();
        (facts.refreshed, facts.looked) = (Some(overview.began), Some(overview.began));
        Ok(true)
    }

    /// Returns true if a view is older than the overview, healthy, and not due for a check.
    fn can_follow(
        &self,
        tenant: &TenantId,
        state: &TenantState,
        view: &TenantBlocks,
        overview: &Overview,
    ) -> bool {
        let is_healthy = view.deletions.is_empty()
            && view.corrupt_deletions.is_empty()
            && view.withheld.is_empty()
            && view.unscreened.is_empty()
            && !self.is_doubted(tenant, state);
        let facts = state.facts.lock();
        is_healthy
            && facts.failed.is_none()
            && !facts.is_provisional
            && facts.unmarked.is_empty()
            && facts.unreadable.is_empty()
            && facts.refreshed.is_some_and(|since| since.elapsed() > overview.began.elapsed())
            && facts.checked.is_some_and(|since| since.elapsed() < self.check_age_max())
    }

    /// Returns the manifest that was listed with `e_tag`. Returns None if it has changed again, or does
    /// not simply continue the `known` one.
    async fn listed_manifest(
        &self,
        tenant: &TenantId,
        state: &TenantState,
        known: &Arc<Manifest>,
        e_tag: &str,
    ) -> Result<Option<Arc<Manifest>>> {
        // Some stores quote an ETag in a header, but not in a listing.
        let is_listed = |other: &str| other.trim_matches('"') == e_tag.trim_matches('"');
        let last = state.facts.lock().listed_manifest.clone();
        if last.is_some_and(|(write, e_tag)| write == known.write && is_listed(&e_tag)) {
            return Ok(Some(known.clone()));
        }
        let StoredManifest::Found(manifest, version) = self.read_manifest(tenant).await? else {
            return Ok(None);
        };
        let continues = version.e_tag.as_deref().is_some_and(is_listed)
            && manifest.epoch == known.epoch
            && manifest.next_serial >= known.next_serial
            && !manifest.needs_listing
            && self.corrupt(tenant, &manifest).is_none();
        if continues {
            state.facts.lock().listed_manifest = Some((manifest.write, e_tag.to_owned()));
        }
        Ok(continues.then_some(manifest))
    }
}
