//! Markers, `@catalog/new/<tenant>/<block>`: empty objects that name the blocks that are not indexed.
//!
//! A writer puts the marker before `meta.json`. The scheduler deletes it a minute after the manifest has
//! taken the block. So markers and manifest together name all blocks, and nobody has to list the
//! tenant's folder.
//!
//! The **trigger**, `@catalog/new/<tenant>/now`, asks the scheduler to index the tenant's blocks at
//! once. `@catalog/new/<tenant>/deletion-<id>` names an open [deletion](crate::deletions), and
//! `@catalog/new/<tenant>/restore` is the [hold](crate::restore_hold) of a restore.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload, path::Path};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::{
    listing::written_unix_nano,
    manifest::{CATALOG_FOLDER, catalog_path},
    removal::or_gone,
    restore_hold,
};

pub(super) const FOLDER: &str = "new";
const TRIGGER_NAME: &str = "now";
const DELETION_PREFIX: &str = "deletion-";

/// The markers of one tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Markers {
    /// The blocks, each with the time at which its marker was written, in Unix nanoseconds.
    pub blocks: BTreeMap<BlockId, u64>,
    /// True if the trigger exists.
    pub is_urgent: bool,
    /// The time at which the trigger was last written, or 0.
    pub trigger_unix_nano: u64,
    /// The open deletions.
    pub deletions: BTreeSet<BlockId>,
    /// True if the hold of a restore exists.
    pub has_restore_hold: bool,
}

/// Returns the path of a block's marker.
pub fn marker_path(tenant: &TenantId, block: BlockId) -> Path {
    catalog_path(FOLDER, tenant).join(block.to_string())
}

fn trigger_path(tenant: &TenantId) -> Path {
    catalog_path(FOLDER, tenant).join(TRIGGER_NAME)
}

fn deletion_marker_path(tenant: &TenantId, deletion: BlockId) -> Path {
    catalog_path(FOLDER, tenant).join(format!("{DELETION_PREFIX}{deletion}"))
}

/// Writes the marker of a block. Cost: one request. Errors: those of the store.
pub async fn write_marker(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
) -> Result<()> {
    write(store, &marker_path(tenant, block)).await
}

/// Deletes the marker of a block, if it exists. Cost: one request. Errors: those of the store.
pub async fn delete_marker(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
) -> Result<()> {
    delete(store, &marker_path(tenant, block)).await
}

/// Writes the trigger. Cost: one request. Errors: those of the store.
pub async fn write_trigger(store: &dyn ObjectStore, tenant: &TenantId) -> Result<()> {
    write(store, &trigger_path(tenant)).await
}

/// Deletes the trigger, if it exists. Cost: one request. Errors: those of the store.
pub async fn delete_trigger(store: &dyn ObjectStore, tenant: &TenantId) -> Result<()> {
    delete(store, &trigger_path(tenant)).await
}

/// Writes the marker of a deletion. Cost: one request. Errors: those of the store.
pub async fn write_deletion_marker(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    deletion: BlockId,
) -> Result<()> {
    write(store, &deletion_marker_path(tenant, deletion)).await
}

/// Deletes the marker of a deletion, if it exists. Cost: one request. Errors: those of the store.
pub async fn delete_deletion_marker(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    deletion: BlockId,
) -> Result<()> {
    delete(store, &deletion_marker_path(tenant, deletion)).await
}

/// Lists the markers of a tenant. Cost: one request per thousand. Errors: those of the store.
pub async fn list_markers(store: &dyn ObjectStore, tenant: &TenantId) -> Result<Markers> {
    let mut all = list(store, &catalog_path(FOLDER, tenant)).await?;
    Ok(all.remove(tenant).unwrap_or_default())
}

/// Lists the markers of all tenants that have some. Cost: one request per thousand. Errors: those
/// of the store.
pub async fn list_all_markers(store: &dyn ObjectStore) -> Result<BTreeMap<TenantId, Markers>> {
    let folder = Path::parse(format!("{CATALOG_FOLDER}/{FOLDER}"));
    list(store, &folder.expect("the text is a valid path")).await
}

async fn write(store: &dyn ObjectStore, path: &Path) -> Result<()> {
    let written = store.put(path, PutPayload::new()).await;
    written.map(drop).map_err(|e| Error::from(e).context(format!("writing {path}")))
}

async fn delete(store: &dyn ObjectStore, path: &Path) -> Result<()> {
    or_gone(store.delete(path).await).map_err(|e| e.context(format!("deleting {path}")))
}

async fn list(store: &dyn ObjectStore, folder: &Path) -> Result<BTreeMap<TenantId, Markers>> {
    let failed = |e| Error::from(e).context(format!("listing {folder}"));
    let mut all: BTreeMap<TenantId, Markers> = BTreeMap::new();
    let mut objects = store.list(Some(folder));
    while let Some(object) = objects.try_next().await.map_err(failed)? {
        let Some((tenant, marker)) = parse(&object) else { continue };
        let own = all.entry(tenant).or_default();
        match marker {
            Marker::Block(block) => drop(own.blocks.insert(block, written_unix_nano(&object))),
            Marker::Trigger => {
                (own.is_urgent, own.trigger_unix_nano) = (true, written_unix_nano(&object));
            }
            Marker::Deletion(deletion) => drop(own.deletions.insert(deletion)),
            Marker::RestoreHold => own.has_restore_hold = true,
        }
    }
    Ok(all)
}

enum Marker {
    Block(BlockId),
    Trigger,
    Deletion(BlockId),
    RestoreHold,
}

/// Returns None for an object that is no marker.
fn parse(object: &ObjectMeta) -> Option<(TenantId, Marker)> {
    let mut parts = object.location.parts().skip(2);
    let (Some(tenant), Some(name), None) = (parts.next(), parts.next(), parts.next()) else {
        return None;
    };
    let id = |text: &str| BlockId::parse(text).ok().filter(|id| id.to_string() == text);
    let marker = match name.as_ref().strip_prefix(DELETION_PREFIX) {
        Some(deletion) => Marker::Deletion(id(deletion)?),
        None if name.as_ref() == TRIGGER_NAME => Marker::Trigger,
        None if name.as_ref() == restore_hold::NAME => Marker::RestoreHold,
        None => Marker::Block(id(name.as_ref())?),
    };
    Some((TenantId::parse(tenant.as_ref()).ok()?, marker))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;

    use super::*;
    use crate::examples::{id, tenant};

    #[tokio::test]
    async fn markers_are_listed_by_tenant() {
        let (store, other) = (InMemory::new(), TenantId::parse("acme2").unwrap());
        write_marker(&store, &tenant(), id(1)).await.unwrap();
        write_trigger(&store, &other).await.unwrap();
        write(&store, &catalog_path(FOLDER, &tenant()).join("notes.txt")).await.unwrap();
        let own = list_markers(&store, &tenant()).await.unwrap();
        assert_eq!((own.blocks.keys().collect(), own.is_urgent), (vec![&id(1)], false));
        let all = list_all_markers(&store).await.unwrap();
        assert_eq!((all.len(), &all[&tenant()], all[&other].is_urgent), (2, &own, true));
        for _ in 0..2 {
            delete_marker(&store, &tenant(), id(1)).await.unwrap();
            delete_trigger(&store, &other).await.unwrap();
        }
        assert!(list_all_markers(&store).await.unwrap().is_empty());
    }
}
