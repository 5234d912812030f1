//! Finds the open deletions of a tenant for its view.
//!
//! Blocks and deletions are read at the same time. If a deletion stopped hiding in between, the view
//! would show its traces in their old blocks. So a deletion stops hiding only in a refresh that began
//! after its new state was seen.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt;
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use tokio::time::timeout;

use super::{Poller, Reader, age::PATIENCE, try_all};
use crate::{
    TenantBlocks,
    deletions::{Action, Deletion, Receipt, list_open_of, read_open},
};

/// A process that has not looked for deletions for this long does so before the next query. It is
/// below the minute within which a deletion hides its traces.
const LOOK_AGE: Duration = Duration::from_secs(45);

/// The deletions that a refresh has found.
#[derive(Debug, Default)]
pub(super) struct FoundDeletions {
    pub(super) open: Vec<Arc<Deletion>>,
    pub(super) corrupt: Vec<BlockId>,
    /// The deletions that hide nothing any more in the store, but still do so in `open`.
    pub(super) ending: HashSet<BlockId>,
}

/// Returns true for a deletion that readers must read again, because it will stop hiding.
fn may_change(deletion: &Deletion) -> bool {
    deletion.hides() && deletion.action != Action::Delete
}

impl Poller {
    /// Reads the deletions that are `marked` or in the view `before`. With `lists`, also looks into
    /// their folder. Those in `ended` may stop hiding. Cost: one request for each that is new, lacks
    /// its marker, or masks and is not rewritten yet. Errors: those of the store.
    pub(super) async fn read_deletions(
        &self,
        tenant: &TenantId,
        before: &TenantBlocks,
        mut marked: BTreeSet<BlockId>,
        lists: bool,
        ended: &HashSet<BlockId>,
    ) -> Result<FoundDeletions> {
        if lists {
            marked.extend(self.list_deletions(tenant).await?);
        }
        let mut ids = marked.clone();
        ids.extend(before.deletions.iter().map(|known| known.id));
        ids.extend(&before.corrupt_deletions);
        let (mut found, mut reads) = (FoundDeletions::default(), Vec::new());
        for id in ids {
            let known = before.deletions.iter().find(|known| known.id == id);
            // A rollback changes the epoch, and makes rewritten masks hide their traces again.
            let is_current = |it: &Deletion| !may_change(it) && (it.hides() || !lists);
            if let Some(known) = known.filter(|it| marked.contains(&id) && is_current(it)) {
                found.open.push(known.clone());
                continue;
            }
            let read = async move {
                match read_open(&*self.store, tenant, id).await {
                    Err(error) if error.kind() != ErrorKind::Data => Err(error),
                    stored => Ok((id, known, stored)),
                }
            };
            reads.push(read.boxed());
        }
        for (id, known, stored) in try_all(reads, self.metas_at_once).await? {
            let may_end = ended.contains(&id) || known.is_some_and(|known| !known.hides());
            match (stored, known) {
                (Ok(Some(stored)), _) if stored.hides() || may_end => {
                    found.open.push(Arc::new(stored));
                }
                (Ok(Some(stored)), _) => {
                    found.ending.insert(id);
                    found.open.push(Arc::new(Deletion { receipt: Receipt::default(), ..stored }));
                }
                (Ok(None), Some(known)) if !may_end => {
                    found.ending.insert(id);
                    found.open.push(known.clone());
                }
                (Ok(None), _) => {}
                (Err(_), Some(known)) => found.open.push(known.clone()),
                (Err(error), None) => {
                    if !before.corrupt_deletions.contains(&id) {
                        tracing::error!(%tenant, %error, "failed to read a deletion request; the tenant's queries fail until it is readable");
                    }
                    found.corrupt.push(id);
                }
            }
        }
        found.open.sort_by_key(|deletion| deletion.id);
        found.corrupt.sort_unstable();
        Ok(found)
    }

    async fn list_deletions(&self, tenant: &TenantId) -> Result<Vec<BlockId>> {
        match list_open_of(&*self.store, tenant).await {
            // The process may only read the tenant's folder, as in a bucket of Tempo.
            Err(error) if error.kind() == ErrorKind::StoreDenied => Ok(Vec::new()),
            listed => listed,
        }
    }

    /// Refreshes a view that is rarely refreshed if the open deletions of the tenant have changed.
    /// Cost: one request per [`LOOK_AGE`] while the tenant is queried. If the store fails, queries
    /// go on with the old view.
    pub(super) async fn look_for_deletions(&self, tenant: &TenantId, reader: Reader) {
        let state = self.tenant(tenant);
        let is_due = || {
            let facts = state.facts.lock();
            facts.failed.is_none() && facts.looked.is_none_or(|since| since.elapsed() >= LOOK_AGE)
        };
        if !is_due() {
            return;
        }
        let looking = async {
            let _turn = state.learning.lock().await;
            if !is_due() {
                return Ok(());
            }
            // Blocks without a manifest may mean that the catalog was deleted, and the markers with it.
            let trusts_markers = reader == Reader::Rule && self.catalog.snapshot(tenant).is_empty();
            let open = match if trusts_markers { self.overview().await } else { None } {
                Some(overview) => overview.deletions(tenant),
                None => self.list_deletions(tenant).await?,
            };
            let view = self.catalog.snapshot(tenant);
            let is_same = view.deletions.iter().map(|known| known.id).eq(open)
                && !view.deletions.iter().any(|known| may_change(known));
            if !is_same {
                self.refresh_apart(tenant, &state).await;
            }
            Ok::<_, Error>(())
        };
        let began = Stopwatch::start();
        if let Ok(Err(error)) = timeout(PATIENCE, looking).await {
            tracing::warn!(%tenant, %error, "failed to poll for deletion requests");
        }
        state.facts.lock().looked = Some(began);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::{AtomicUsize, Ordering};

    use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory};
    use skein_testkit::faults::FaultyStore;

    use super::*;
    use crate::{
        deletions::{State, create, finish, open_path, tests::mask, update},
        examples::{id, tenant},
        hidden::HiddenTraces,
        manifest::{Manifest, manifest_path},
        markers::delete_deletion_marker,
        poll::tests::poller,
    };

    async fn hidden_after_refresh(poller: &Poller) -> Result<Vec<BlockId>> {
        poller.refresh(&tenant()).await?;
        Ok(HiddenTraces::of(&tenant(), &poller.catalog.snapshot(&tenant()))?.names())
    }

    #[tokio::test]
    async fn a_view_follows_a_deletion_with_and_without_manifest_and_marker() {
        for has_manifest in [false, true] {
            let (store, tenant): (Arc<dyn ObjectStore>, _) = (Arc::new(InMemory::new()), tenant());
            if has_manifest {
                let manifest = Manifest::empty().to_bytes().unwrap();
                store.put(&manifest_path(&tenant), manifest.into()).await.unwrap();
            }
            let (poller, mut deletion) = (poller(store.clone()), mask(1, &[7]));
            create(&*store, &tenant, &deletion).await.unwrap();
            if has_manifest {
                assert_eq!(hidden_after_refresh(&poller).await.unwrap(), [id(1)]);
            }
            delete_deletion_marker(&*store, &tenant, id(1)).await.unwrap();
            assert_eq!(hidden_after_refresh(&poller).await.unwrap(), [id(1)]);
            deletion.receipt.state = State::Rewritten;
            update(&*store, &tenant, &deletion).await.unwrap();
            assert_eq!(hidden_after_refresh(&poller).await.unwrap(), []);
            assert_eq!(poller.catalog.snapshot(&tenant).deletions.len(), 1);
            finish(&*store, &tenant, &deletion).await.unwrap();
            poller.refresh(&tenant).await.unwrap();
            assert!(poller.catalog.snapshot(&tenant).deletions.is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_first_refresh_leaves_no_view_that_hides_a_rewritten_mask() {
        let (store, tenant) = (Arc::new(FaultyStore::new(Arc::new(InMemory::new()))), tenant());
        let mut deletion = mask(1, &[7]);
        deletion.receipt.state = State::Rewritten;
        create(&*store, &tenant, &deletion).await.unwrap();
        let (path, reads) = (open_path(&tenant, id(1)), AtomicUsize::new(0));
        store.refuse(move |_, asked| {
            let is_second = asked == path.as_ref() && reads.fetch_add(1, Ordering::Relaxed) == 1;
            is_second.then(|| object_store::Error::Generic { store: "test", source: "down".into() })
        });
        let poller = poller(store);
        poller.refresh(&tenant).await.unwrap_err();
        tokio::time::sleep(Duration::from_secs(6)).await;
        poller.refresh_if_old(&tenant).await.unwrap();
        let view = poller.catalog.snapshot(&tenant);
        assert_eq!(view.deletions.len(), 1);
        assert!(HiddenTraces::of(&tenant, &view).unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_corrupt_deletion_hides_on_or_fails_queries() {
        let (store, tenant): (Arc<dyn ObjectStore>, _) = (Arc::new(InMemory::new()), tenant());
        let (early, late) = (poller(store.clone()), poller(store.clone()));
        create(&*store, &tenant, &mask(1, &[7])).await.unwrap();
        early.refresh(&tenant).await.unwrap();
        store.put(&open_path(&tenant, id(1)), "{".into()).await.unwrap();
        assert_eq!(hidden_after_refresh(&early).await.unwrap(), [id(1)]);
        assert_eq!(hidden_after_refresh(&late).await.unwrap_err().kind(), ErrorKind::Data);
        store.delete(&open_path(&tenant, id(1))).await.unwrap();
        assert_eq!(hidden_after_refresh(&late).await.unwrap(), []);
    }

    #[tokio::test]
    async fn a_young_view_learns_of_a_deletion_when_it_is_time_to_look() {
        let (store, tenant): (Arc<dyn ObjectStore>, _) = (Arc::new(InMemory::new()), tenant());
        let poller = poller(store.clone()).without_scheduler(true);
        poller.refresh_if_old(&tenant).await.unwrap();
        create(&*store, &tenant, &mask(1, &[7])).await.unwrap();
        for expected in [0, 1] {
            poller.refresh_if_old(&tenant).await.unwrap();
            assert_eq!(poller.catalog.snapshot(&tenant).deletions.len(), expected);
            poller.tenant(&tenant).facts.lock().looked = None;
        }
    }
}
