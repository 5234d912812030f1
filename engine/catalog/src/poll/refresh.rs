//! One refresh of a tenant: reads markers and manifest, chooses the way, and stores the view.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::future::{OptionFuture, try_join, try_join3};
use object_store::{UpdateVersion, path::Path};
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::{
    Poller, Reconciliation,
    age::{Facts, TenantState},
    folders::Remembered,
};
use crate::{
    TenantBlocks,
    listing::Listing,
    manifest::{Manifest, manifest_path},
    markers::{Markers, list_markers},
    replicas::manifest_replica_path,
};

/// How often a refresh begins if blocks disappear, or the manifest changes, while it runs.
const ATTEMPTS_MAX: usize = 3;
/// Markers and manifest count as read at the same moment if both answers come within this time. That is
/// safe because a marker stays for a minute after the manifest has taken its block.
pub(super) const TOGETHER: Duration = Duration::from_secs(20);

/// The least that a refresh has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Depth {
    Quick,
    Check,
    /// A reconciliation for queries. It may skip the metas of compacted blocks.
    Reconciliation,
    /// A reconciliation for the scheduler, which deletes compacted blocks.
    Everything,
}

/// The manifest in the store.
pub(super) enum StoredManifest {
    /// There is none, or this process may not read it.
    Missing,
    Corrupt(Error),
    Found(Arc<Manifest>, UpdateVersion),
    /// The manifest is missing or corrupt, and this is its replica.
    Replica(Arc<Manifest>, UpdateVersion),
}

impl StoredManifest {
    pub(super) fn manifest(&self) -> Option<&Arc<Manifest>> {
        match self {
            Self::Found(manifest, _) | Self::Replica(manifest, _) => Some(manifest),
            Self::Missing | Self::Corrupt(_) => None,
        }
    }
}

/// A refresh in progress.
pub(super) struct Refresh<'a> {
    pub(super) poller: &'a Poller,
    pub(super) tenant: &'a TenantId,
    /// The view when the refresh began.
    pub(super) before: &'a TenantBlocks,
    pub(super) remembered: &'a mut Remembered,
    /// The next values of the [`Facts`] with these names.
    pub(super) unmarked: HashSet<BlockId>,
    pub(super) unreadable: HashMap<BlockId, u64>,
    /// True if the manifest may be older than a finished deletion, so that its blocks are screened too.
    pub(super) is_rolled_back: bool,
}

impl Poller {
    /// Refreshes the view of a tenant. The result is empty if there was no reconciliation.
    pub(super) async fn read_tenant(
        &self,
        tenant: &TenantId,
        depth: Depth,
    ) -> Result<Reconciliation> {
        let state = self.tenant(tenant);
        let mut remembered = state.turn.lock().await;
        let (watch, mut attempts) = (Stopwatch::start(), 0);
        let mut ended = HashSet::new();
        let result = loop {
            attempts += 1;
            match self.attempt(tenant, &state, &mut remembered, depth, &ended).await {
                // Deletions have stopped hiding. The view shows that after one more reading.
                Ok(Some((_, ending))) if ended.is_empty() && !ending.is_empty() => {
                    (ended, attempts) = (ending, 0);
                }
                Ok(Some((reconciliation, _))) => break Ok(reconciliation),
                Err(error) if error.kind() != ErrorKind::NotFound => break Err(error),
                _ if attempts < ATTEMPTS_MAX => {}
                Err(error) => break Err(error),
                Ok(None) => {
                    let message =
                        format!("the manifest of tenant {tenant} changed while it was being read");
                    break Err(Error::unavailable(message));
                }
            }
        };
        match &result {
            Ok(_) => self.catalog.metrics.observe_poll(watch.seconds()),
            Err(_) => self.catalog.metrics.add_poll_error(Some(tenant)),
        }
        let failed = result.as_ref().err().map(|error| (Stopwatch::start(), error.to_string()));
        state.facts.lock().failed = failed;
        result
    }

    /// Returns None if the view could not be stored. Of the deletions that have stopped hiding, the
    /// view lets go only of the `ended` ones, and the result names the others. The first attempt that
    /// finds any stores nothing. Errors: those of the store, and `NotFound` if a block disappeared after
    /// the listing.
    async fn attempt(
        &self,
        tenant: &TenantId,
        state: &TenantState,
        remembered: &mut Remembered,
        depth: Depth,
        ended: &HashSet<BlockId>,
    ) -> Result<Option<(Reconciliation, HashSet<BlockId>)>> {
        let (began, doubts) = (Stopwatch::start(), state.facts.lock().doubts);
        let session = self.catalog.begin_refresh(tenant);
        let before = session.before.clone();
        let mut depth = depth.max(self.depth_due(tenant, state));
        let (age, unmarked, unreadable) = {
            let facts = state.facts.lock();
            (facts.refreshed, facts.unmarked.clone(), facts.unreadable.clone())
        };
        let mut refresh = Refresh {
            poller: self,
            tenant,
            before: &before,
            remembered,
            unmarked,
            unreadable,
            is_rolled_back: false,
        };
        let check = OptionFuture::from((depth >= Depth::Check).then(|| self.check(tenant)));
        let check = async { check.await.transpose() };
        // The first query of a tenant should not wait for another round trip.
        let erased = OptionFuture::from(age.is_none().then(|| self.list_records(tenant, "erased")));
        let erased = async { erased.await.transpose() };
        let ((markers, stored), checked, erased) =
            try_join3(self.markers_and_manifest(tenant), check, erased).await?;

        let is_new_epoch =
            age.is_some() && before.epoch() != stored.manifest().map(|manifest| manifest.epoch);
        let is_suspicious = |manifest: &Manifest, listing: &Listing<'_>| {
            listing.is_whole() || manifest.needs_listing || self.is_local
        };
        let is_old_copy = |manifest: &Manifest| {
            before.manifest.as_ref().is_some_and(|it| it.next_serial > manifest.next_serial)
        };
        let is_screened = before.withheld.is_empty() && before.unscreened.is_empty();
        if let Some(manifest) = stored.manifest()
            && (age.is_none() || is_new_epoch || !is_screened || is_old_copy(manifest))
        {
            let erased = match erased {
                Some(erased) => erased,
                None => self.list_records(tenant, "erased").await?,
            };
            refresh.is_rolled_back =
                Box::pin(self.predates_erasure(tenant, manifest, &erased)).await?;
        }
        let quick_manifest = stored.manifest().cloned().filter(|manifest| {
            depth < Depth::Reconciliation
                && !is_new_epoch
                && is_screened
                && !refresh.is_rolled_back
                && !is_old_copy(manifest)
                && matches!(stored, StoredManifest::Found(..))
                && self.corrupt(tenant, manifest).is_none()
                && !checked.as_ref().is_some_and(|checked| is_suspicious(manifest, checked))
        });
        // If the catalog was deleted, the markers of deletions have gone with the manifest.
        let lists = !matches!(stored, StoredManifest::Found(..)) || is_new_epoch;
        let deletions =
            self.read_deletions(tenant, &before, markers.deletions.clone(), lists, ended);
        let blocks = async {
            if let Some(manifest) = &quick_manifest
                && let Some(view) = refresh.quick(&markers, manifest).await?
            {
                return Ok((view, Reconciliation::default()));
            }
            depth = depth.max(Depth::Reconciliation);
            let listing = match checked {
                Some(checked) => checked,
                None => self.check(tenant).await?,
            };
            let (view, reconciliation) = refresh.reconcile(markers, stored, listing, depth).await?;
            Ok::<_, Error>((view, reconciliation))
        };
        let ((mut view, reconciliation), deletions) = try_join(blocks, deletions).await?;
        if ended.is_empty() && !deletions.ending.is_empty() {
            // If this view were stored and the next reading failed, queries would lack masked traces.
            return Ok(Some((reconciliation, deletions.ending)));
        }
        (view.deletions, view.corrupt_deletions) = (deletions.open, deletions.corrupt);
        refresh.note_unusable_metas(&mut view).await?;

        // Only a downsampled tenant can have a replica, so later refreshes of the others save its request.
        let is_downsampled =
            view.manifest.as_ref().is_some_and(|manifest| manifest.counts_downsampled())
                || view.blocklist.live().iter().any(|block| block.downsampled.is_some());
        let was_downsampled =
            std::mem::replace(&mut state.facts.lock().is_downsampled, is_downsampled);
        if is_downsampled
            && !was_downsampled
            && view.manifest.is_none()
            && reconciliation.manifest.is_none()
        {
            return Ok(None);
        }

        let epoch = view.epoch();
        let is_provisional =
            view.manifest.as_ref().is_some_and(|manifest| manifest.is_provisional());
        if !session.apply(view) {
            return Ok(None);
        }
        let mut facts = state.facts.lock();
        (facts.unmarked, facts.unreadable) = (refresh.unmarked, refresh.unreadable);
        (facts.refreshed, facts.looked, facts.epoch) = (Some(began), Some(began), epoch);
        facts.is_provisional = is_provisional;
        if depth >= Depth::Check {
            facts.checked = Some(began);
        }
        if depth >= Depth::Reconciliation {
            facts.reconciled = Some((Stopwatch::start(), began.elapsed()));
            facts.doubts_cleared = doubts;
            refresh.remembered.accept_listing();
        }
        Ok(Some((reconciliation, deletions.ending)))
    }

    /// Returns the depth that the state of the view asks for, whatever the store shows.
    fn depth_due(&self, tenant: &TenantId, state: &TenantState) -> Depth {
        if self.is_doubted(tenant, state) {
            return Depth::Reconciliation;
        }
        let facts = state.facts.lock();
        match facts.checked {
            None => Depth::Check,
            Some(_) if facts.epoch.is_none() || facts.is_provisional => Depth::Reconciliation,
            Some(since) if since.elapsed() < self.interval => Depth::Quick,
            Some(_) if facts.unmarked.is_empty() => Depth::Check,
            // Only a listing shows what has become of blocks without markers.
            Some(_) => Depth::Reconciliation,
        }
    }

    /// Returns the first page of the folder.
    async fn check<'a>(&'a self, tenant: &'a TenantId) -> Result<Listing<'a>> {
        Listing::begin(&*self.store, tenant).await
    }

    /// Reads both. Each block that existed before has a marker in the result or is in its manifest,
    /// unless it never had a marker.
    pub(super) async fn markers_and_manifest(
        &self,
        tenant: &TenantId,
    ) -> Result<(Markers, StoredManifest)> {
        let watch = Stopwatch::start();
        let (markers, manifest) =
            futures::join!(list_markers(&*self.store, tenant), self.read_manifest(tenant));
        let markers = match markers {
            // A manifest is of no use without the markers.
            Err(error) if error.kind() == ErrorKind::StoreDenied => {
                return Ok((Markers::default(), StoredManifest::Missing));
            }
            markers => markers?,
        };
        let manifest = if watch.elapsed() > self.together {
            self.read_manifest(tenant).await
        } else {
            manifest
        };
        Ok((markers, manifest?))
    }

    /// Reads the manifest. If there is no sound one, reads its replica, unless the tenant is known to have
    /// none. The blocks cannot tell that, since only counts may be left of a downsampled day.
    pub(super) async fn read_manifest(&self, tenant: &TenantId) -> Result<StoredManifest> {
        let stored = self.read_manifest_at(manifest_path(tenant)).await?;
        let is_plain = |facts: &Facts| facts.refreshed.is_some() && !facts.is_downsampled;
        let is_absent = matches!(stored, StoredManifest::Missing);
        if stored.manifest().is_some() || is_absent && is_plain(&self.tenant(tenant).facts.lock()) {
            return Ok(stored);
        }
        Ok(match self.read_manifest_at(manifest_replica_path(tenant)).await? {
            StoredManifest::Found(manifest, version) => StoredManifest::Replica(manifest, version),
            _ => stored,
        })
    }

    async fn read_manifest_at(&self, path: Path) -> Result<StoredManifest> {
        match Manifest::read_from(&*self.store, path).await {
            Ok(Some((manifest, version))) => Ok(StoredManifest::Found(Arc::new(manifest), version)),
            Ok(None) => Ok(StoredManifest::Missing),
            Err(error)
                if matches!(error.kind(), ErrorKind::StoreDenied | ErrorKind::Unreadable) =>
            {
                Ok(StoredManifest::Missing)
            }
            Err(error) if error.kind() == ErrorKind::Data => Ok(StoredManifest::Corrupt(error)),
            Err(error) => Err(error),
        }
    }
}
