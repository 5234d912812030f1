//! The lock by which a restore pauses the scheduler, and the journal that makes its commit atomic.
//!
//! | step | state after a crash here |
//! |---|---|
//! | 1. [`take`]: put the lock into the manifest | the scheduler removes it when it has expired |
//! | 2. write the journal, `@catalog/restores/<tenant>` | the same |
//! | 3. [`commit`]: swap in the new manifest, whose lock names the journal | the next restore, or the scheduler after the lock has expired, continues |
//! | 4. [`complete`]: write the metas of the new blocks, mark the replaced ones, and delete the journal | the same |
//! | 5. remove the lock, with a new epoch | readers list the tenant's directory |
//!
//! From step 3 on, readers apply the journal to their listing, so they never see a block beside its replacement.

use std::{collections::HashSet, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, UpdateVersion, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::nanos,
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::swap;

use super::{
    BlockMeta, Blocklist, Change,
    conditional::{TRIES_MAX, changes_too_often, write_if_unchanged},
    deletions::list_open_of,
    manifest::{Manifest, catalog_path, manifest_path},
    markers::{delete_marker, write_deletion_marker},
    meta::{mark_compacted, write_meta},
    ranges::Ranges,
    records,
    replicas::manifest_replica_path,
};

/// The time after which a lock expires unless it is renewed.
pub const LOCK_TIME: Duration = Duration::from_secs(600);
const WRITES_AT_ONCE: usize = 16;

/// The lock in [`Manifest::restore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreLock {
    /// A random id of the holder.
    pub id: BlockId,
    /// The time at which it was taken or renewed.
    pub since_unix_nano: u64,
    /// True if the journal must be applied before the lock is removed.
    pub is_committed: bool,
}

impl RestoreLock {
    /// Returns true if the holder has probably died. A wrong clock cannot prolong a lock.
    pub fn has_expired(&self, now_unix_nano: u64) -> bool {
        now_unix_nano.abs_diff(self.since_unix_nano) >= nanos(LOCK_TIME)
    }
}

/// The changes to blocks that belong to a new manifest.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Journal {
    /// The id of the lock.
    pub lock: BlockId,
    /// The blocks that get their `meta.json`.
    pub added: Vec<Arc<BlockMeta>>,
    /// The blocks that are marked afterwards.
    pub replaced: Vec<Arc<BlockMeta>>,
}

impl Journal {
    /// Reads the journal that belongs to `manifest`. Returns None, without a request, unless a restore has
    /// committed that manifest and still holds the lock. Errors: those of the store.
    pub(crate) async fn of(
        store: &dyn ObjectStore,
        tenant: &TenantId,
        manifest: Option<&Manifest>,
    ) -> Result<Option<Self>> {
        let lock = manifest.and_then(|it| it.restore).filter(|lock| lock.is_committed);
        let Some(lock) = lock else { return Ok(None) };
        match records::read::<Self>(store, &journal_path(tenant)).await {
            Err(error) if error.is_damage() => Ok(None),
            read => Ok(read?.filter(|journal| journal.lock == lock.id)),
        }
    }

    /// Returns `list` as it will be when the restore is [complete].
    pub(crate) fn applied_to(self, list: &Blocklist) -> Blocklist {
        let known: HashSet<BlockId> = list.known().map(|block| block.id).collect();
        let added = self.added.into_iter().filter(|block| !known.contains(&block.id));
        list.with(&Change::AddedTogether(added.collect()))
            .with(&Change::Indexed { indexed: Vec::new(), retired: self.replaced })
    }
}

fn journal_path(tenant: &TenantId) -> Path {
    catalog_path("restores", tenant)
}

/// Reads a manifest, or else its replica. Returns None if both are missing or corrupt. Errors: those of the store.
pub async fn read_manifest(store: &dyn ObjectStore, tenant: &TenantId) -> Result<Option<Manifest>> {
    Ok(read_versioned(store, tenant).await?.0)
}

async fn read_versioned(
    store: &dyn ObjectStore,
    tenant: &TenantId,
) -> Result<(Option<Manifest>, Option<UpdateVersion>)> {
    let seen = match Manifest::read(store, tenant).await {
        Ok(Some((manifest, version))) => return Ok((Some(manifest), Some(version))),
        Ok(None) => None,
        Err(error) if error.kind() == ErrorKind::Data => {
            swap::read(store, &manifest_path(tenant)).await?.map(|found| found.version)
        }
        Err(error) => return Err(error),
    };
    match Manifest::read_from(store, manifest_replica_path(tenant)).await {
        Err(error) if error.kind() == ErrorKind::Data => Ok((None, seen)),
        replica => Ok((replica?.map(|(manifest, _)| manifest), seen)),
    }
}

/// Replaces the manifest by the result of `edit`, which gets that of [`read_manifest`].
/// Returns false if `edit` returns None.
async fn change(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    edit: impl Fn(Option<Manifest>) -> Option<Manifest> + Send,
) -> Result<bool> {
    let path = manifest_path(tenant);
    for _ in 0..TRIES_MAX {
        let (manifest, seen) = read_versioned(store, tenant).await?;
        let Some(next) = edit(manifest) else { return Ok(false) };
        let bytes = Manifest { write: BlockId::random(), ..next }.to_bytes()?;
        if write_if_unchanged(store, &path, bytes, seen.as_ref()).await? {
            return Ok(true);
        }
    }
    Err(changes_too_often(&path))
}

fn is_held_by(manifest: &Manifest, id: BlockId) -> bool {
    manifest.restore.is_some_and(|lock| lock.id == id)
}

/// Takes the lock, also from another restore. Returns its id, or None if that restore has committed
/// and must be [completed](complete) first. Errors: those of the store.
pub async fn take(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    now_unix_nano: u64,
) -> Result<Option<BlockId>> {
    // This may be the first manifest, and readers that find one trust the markers.
    for deletion in list_open_of(store, tenant).await? {
        write_deletion_marker(store, tenant, deletion).await?;
    }
    let id = BlockId::random();
    let restore = Some(RestoreLock { id, since_unix_nano: now_unix_nano, is_committed: false });
    let locked = |manifest: Option<Manifest>| {
        let manifest =
            manifest.unwrap_or_else(|| Manifest { needs_listing: true, ..Manifest::empty() });
        manifest
            .restore
            .is_none_or(|lock| !lock.is_committed)
            .then_some(Manifest { restore, ..manifest })
    };
    Ok(change(store, tenant, locked).await?.then_some(id))
}

/// Prolongs the lock, unless it was lost. Errors: those of the store.
pub async fn renew(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    now_unix_nano: u64,
) -> Result<()> {
    let renewed = |manifest: Option<Manifest>| {
        let mut manifest = manifest.filter(|manifest| is_held_by(manifest, id))?;
        manifest.restore.as_mut()?.since_unix_nano = now_unix_nano;
        Some(manifest)
    };
    change(store, tenant, renewed).await.map(drop)
}

/// Replaces the manifest `seen` by `next`. Returns false if the lock was lost, or the manifest has
/// changed nevertheless. Errors: those of the store.
pub async fn commit(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    journal: &Journal,
    (seen, next): (&Manifest, &Manifest),
    now_unix_nano: u64,
) -> Result<bool> {
    next.validate(Some(seen))?;
    let id = journal.lock;
    records::write(store, &journal_path(tenant), journal).await?;
    let restore = Some(RestoreLock { id, since_unix_nano: now_unix_nano, is_committed: true });
    let swapped = |manifest: Option<Manifest>| {
        let manifest = manifest.filter(|manifest| is_held_by(manifest, id))?;
        let is_same = Manifest { write: seen.write, restore: seen.restore, ..manifest } == *seen;
        let epoch = BlockId::random();
        is_same.then(|| Manifest { restore, epoch, needs_listing: true, ..next.clone() })
    };
    change(store, tenant, swapped).await
}

/// Applies the journal of a committed restore, and removes the lock. Does nothing without a lock, and
/// if `only` is not its id. Can be repeated. Errors: those of the store.
pub async fn complete(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    only: Option<BlockId>,
) -> Result<()> {
    let lock = read_manifest(store, tenant).await?.and_then(|manifest| manifest.restore);
    let Some(mut lock) = lock.filter(|lock| only.is_none_or(|id| id == lock.id)) else {
        return Ok(());
    };
    // Without the journal no block is marked, so nothing is lost, and the restore can be repeated.
    let (is_stored, journal) = match records::read::<Journal>(store, &journal_path(tenant)).await {
        Err(error) if error.kind() == ErrorKind::Data => (true, None),
        read => read.map(|journal| (journal.is_some(), journal))?,
    };
    let journal = journal.filter(|journal| lock.is_committed && journal.lock == lock.id);
    if let Some(journal) = &journal {
        let adding: Vec<_> = journal.added.iter().map(|it| write_meta(store, it).boxed()).collect();
        stream::iter(adding).buffered(WRITES_AT_ONCE).try_collect::<()>().await?;
        let marking: Vec<_> = journal.replaced.iter().map(|it| mark(store, it).boxed()).collect();
        stream::iter(marking).buffered(WRITES_AT_ONCE).try_collect::<()>().await?;
    } else if is_stored {
        // The holder may only be slow. With another id in the lock, it cannot commit without its journal.
        let taken = RestoreLock { id: BlockId::random(), ..lock };
        let take_over = move |manifest: Option<Manifest>| {
            let manifest = manifest.filter(|manifest| has_lock(manifest, lock))?;
            Some(Manifest { restore: Some(taken), ..manifest })
        };
        if !change(store, tenant, take_over).await? {
            return Ok(());
        }
        lock = taken;
    }
    if is_stored {
        // Nobody looks for the journal once the lock is gone, so it must go first.
        records::delete(store, &journal_path(tenant)).await?;
    }
    let unlocked = |manifest: Option<Manifest>| {
        let mut manifest = manifest.filter(|manifest| has_lock(manifest, lock))?;
        if journal.is_some() {
            manifest.unpublished = Ranges::default();
        }
        Some(Manifest { restore: None, epoch: BlockId::random(), needs_listing: true, ..manifest })
    };
    change(store, tenant, unlocked).await.map(drop)
}

/// Returns true if the manifest has `lock`, which may have been renewed but not committed since.
fn has_lock(manifest: &Manifest, lock: RestoreLock) -> bool {
    manifest.restore.is_some_and(|own| (own.id, own.is_committed) == (lock.id, lock.is_committed))
}

async fn mark(store: &dyn ObjectStore, meta: &BlockMeta) -> Result<()> {
    mark_compacted(store, meta).await?;
    delete_marker(store, &meta.tenant, meta.id).await
}
