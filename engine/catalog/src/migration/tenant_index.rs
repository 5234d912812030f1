//! The indexes that Skein 0.2 and earlier wrote into a tenant's folder. They are never read: the scheduler
//! finds the blocks of these versions by listing the folder, and then deletes the indexes.

use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};

use crate::{
    meta::{attribute_index_path, tenant_path},
    removal::or_gone,
};

/// The name of the index in a tenant's folder.
pub(crate) const NAME: &str = "metas.jsonl.zst";

fn path(tenant: &TenantId) -> Path {
    tenant_path(tenant).join(NAME)
}

/// Returns true if a tenant has an index. Cost: one request. Errors: `Unavailable`.
pub async fn exists(store: &dyn ObjectStore, tenant: &TenantId) -> Result<bool> {
    match store.head(&path(tenant)).await.map_err(Error::from) {
        Ok(_) => Ok(true),
        // Some policies deny the question for a missing object.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StoreDenied) => {
            Ok(false)
        }
        Err(error) => Err(error.context(format!("looking for {}", path(tenant)))),
    }
}

/// Deletes the index of metas and the attribute index, which earlier versions wrote. They need not
/// exist. Cost: two requests. Errors: those of the store.
pub async fn delete_old_indexes(store: &dyn ObjectStore, tenant: &TenantId) -> Result<()> {
    for path in [attribute_index_path(tenant), path(tenant)] {
        or_gone(store.delete(&path).await).map_err(|e| e.context(format!("deleting {path}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;

    use super::*;
    use crate::examples::tenant;

    #[tokio::test]
    async fn an_old_index_is_detected_and_deleted() {
        let store = InMemory::new();
        store.put(&path(&tenant()), "stale".into()).await.unwrap();
        assert!(exists(&store, &tenant()).await.unwrap());
        delete_old_indexes(&store, &tenant()).await.unwrap();
        assert!(!exists(&store, &tenant()).await.unwrap());
        delete_old_indexes(&store, &tenant()).await.unwrap();
    }
}
