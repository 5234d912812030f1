//! Tells the directories of tenants from those that a volume brings along.

use object_store::{ObjectStore, path::Path};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::local_listing::is_forbidden_directory;

use super::{
    manifest::manifest_path,
    meta::{exists, tenant_path},
};

/// Returns the tenants among the top-level `directories` of a store, sorted. A hidden one such as
/// `.snapshot` or `.zfs` has a valid name, but counts only with blocks or a manifest. Cost: up to two
/// requests per hidden directory. Errors: those of the store.
pub async fn tenants_among(store: &dyn ObjectStore, directories: &[Path]) -> Result<Vec<TenantId>> {
    let mut tenants = Vec::new();
    for directory in directories {
        let Ok(tenant) = TenantId::parse(directory.as_ref()) else { continue };
        if !tenant.as_str().starts_with('.')
            || has_blocks(store, directory).await?
            || has_manifest(store, &tenant).await
        {
            tenants.push(tenant);
        }
    }
    tenants.sort();
    Ok(tenants)
}

async fn has_blocks(store: &dyn ObjectStore, directory: &Path) -> Result<bool> {
    let inner = match store.list_with_delimiter(Some(directory)).await {
        Err(error) if is_forbidden_directory(&error) => return Ok(false),
        Err(object_store::Error::PermissionDenied { .. }) => return Ok(false),
        listed => listed.map_err(|e| Error::from(e).context(format!("listing {directory}")))?,
    };
    let mut names = inner.common_prefixes.iter().filter_map(Path::filename);
    Ok(names.any(|name| BlockId::parse(name).is_ok()))
}

/// Credentials may be limited to the blocks, so a failed request counts as no manifest.
async fn has_manifest(store: &dyn ObjectStore, tenant: &TenantId) -> bool {
    exists(store, &manifest_path(tenant)).await.unwrap_or(false)
}

/// Returns true if the tenant has a local directory that this process may not list.
pub async fn is_forbidden(store: &dyn ObjectStore, tenant: &TenantId) -> bool {
    let listed = store.list_with_delimiter(Some(&tenant_path(tenant))).await;
    listed.is_err_and(|error| is_forbidden_directory(&error))
}

/// Returns true for a forbidden directory that was never indexed, and so probably is no tenant's.
pub async fn is_foreign(store: &dyn ObjectStore, tenant: &TenantId) -> bool {
    is_forbidden(store, tenant).await && !has_manifest(store, tenant).await
}
