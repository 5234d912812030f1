//! Marks and deletes blocks in the store. The store may be shared with other programs, so only
//! objects with the names of a block's objects are deleted.

use std::io;

use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::meta::{
    BlockMeta, COMPACTED_META_NAME, DATA_NAME, META_NAME, block_path, is_of_block, object_path,
    to_json,
};

/// Marks a block as compacted, which means that it is no longer live: writes `meta.compacted.json`
/// and deletes `meta.json`. Can be repeated after a failure. Cost: two requests. Errors:
/// `Unavailable`.
pub async fn mark_compacted(store: &dyn ObjectStore, meta: &BlockMeta) -> Result<()> {
    let doing = || format!("marking block {} of tenant {} compacted", meta.id, meta.tenant);
    let (live, mark) = (meta.object_path(META_NAME), meta.object_path(COMPACTED_META_NAME));
    let marked = match store.put(&mark, to_json(meta)?.into()).await.map_err(Error::from) {
        Ok(_) => or_gone(store.delete(&live).await),
        // Renaming needs no room. Without it, retention could never free a full disk.
        Err(error) if is_disk_full(&error) => or_gone(store.rename(&live, &mark).await),
        Err(error) => Err(error),
    };
    marked.map_err(|error| error.context(doing()))
}

/// Returns true if a write to a local folder has failed for lack of room.
pub fn is_disk_full(error: &Error) -> bool {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |&cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| {
            matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        })
}

/// Deletes the objects of a marked block and returns true. Returns false if the block has a
/// `meta.json` again, because somebody has brought it back. Can be repeated after a failure. Cost:
/// one listing, and one request per object. Errors: `Unavailable`.
pub async fn delete_block(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
) -> Result<bool> {
    delete_unless(store, tenant, block, &[META_NAME]).await
}

/// Deletes the objects that a crashed writer left, unless the folder has a meta after all. Returns
/// true if it deleted them. Errors: `Unavailable`.
pub async fn delete_unfinished(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
) -> Result<bool> {
    // An incomplete listing would make a live block look unfinished, so ask for its meta by name.
    match store.head(&object_path(tenant, block, META_NAME)).await {
        Ok(_) => return Ok(false),
        Err(error) => or_gone(Err(error))?,
    }
    delete_unless(store, tenant, block, &[META_NAME, COMPACTED_META_NAME]).await
}

/// Deletes the objects of a block and returns true, unless the block has one of `metas`.
async fn delete_unless(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    block: BlockId,
    metas: &[&str],
) -> Result<bool> {
    let folder = block_path(tenant, block);
    let failed = |error: Error| error.context(format!("deleting {folder}"));
    let listing = store.list(Some(&folder)).map_ok(|object| object.location);
    let mut paths: Vec<Path> = listing.try_collect().await.map_err(|e| failed(e.into()))?;
    paths.retain(|path| {
        let is_own = |name| is_of_block(name) && *path == object_path(tenant, block, name);
        path.filename().is_some_and(is_own)
    });
    if paths.iter().filter_map(Path::filename).any(|name| metas.contains(&name)) {
        return Ok(false);
    }
    // The data goes first, so a block that still has it is whole and can be brought back. The mark
    // goes last, so that the deletion is repeated after a crash.
    paths.sort_by_key(|path| match path.filename() {
        Some(DATA_NAME) => 0,
        Some(COMPACTED_META_NAME) => 2,
        _ => 1,
    });
    for path in paths {
        or_gone(store.delete(&path).await).map_err(failed)?;
    }
    Ok(true)
}

/// Counts it as a success if the object is gone already.
pub(super) fn or_gone(result: object_store::Result<()>) -> Result<()> {
    match result {
        Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;

    use super::*;
    use crate::{
        examples::{block, id, tenant},
        meta::write_meta,
    };

    #[tokio::test]
    async fn foreign_objects_and_blocks_with_a_meta_stay() {
        let (store, meta) = (InMemory::new(), block(1, 5, 6));
        let path = |name: &str| Path::from(format!("acme/{}/{name}", id(1)));
        let foreign = ["bloom-report.pdf", "copy/data.parquet", "invoice.pdf"];
        for name in foreign.into_iter().chain([DATA_NAME, "bloom-12"]) {
            store.put(&path(name), "x".into()).await.unwrap();
        }
        write_meta(&store, &meta).await.unwrap();
        assert!(!delete_block(&store, &tenant(), id(1)).await.unwrap());
        assert!(!delete_unfinished(&store, &tenant(), id(1)).await.unwrap());
        mark_compacted(&store, &meta).await.unwrap();
        assert!(delete_block(&store, &tenant(), id(1)).await.unwrap());
        let left = store.list(None).map_ok(|object| object.location).try_collect::<Vec<_>>();
        assert_eq!(left.await.unwrap(), foreign.map(path));
    }
}
