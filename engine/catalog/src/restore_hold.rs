//! The hold of a restore, `@catalog/new/<tenant>/restore`. While it exists, the scheduler destroys nothing
//! of the tenant. It lies among the [markers](crate::markers), so the scheduler finds it without a request.
//!
//! A restore writes it first, renews it, and deletes it at its end. After an interruption it stays for
//! [`HOLD_TIME`], so that the next restore finds the tenant as the first one has left it.

use std::time::Duration;

use object_store::{ObjectStore, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
};

use super::{manifest::catalog_path, markers, records};

pub(super) const NAME: &str = "restore";
/// The time between two writes of a running restore.
pub const RENEWAL: Duration = Duration::from_secs(300);
/// The time after its last write at which a hold ends.
pub const HOLD_TIME: Duration = Duration::from_secs(24 * 3_600);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    renewed_unix_nano: u64,
}

/// Returns the path of a tenant's hold.
pub fn path(tenant: &TenantId) -> Path {
    catalog_path(markers::FOLDER, tenant).join(NAME)
}

/// Writes or renews the hold. Errors: those of the store.
pub async fn write(store: &dyn ObjectStore, tenant: &TenantId, now_unix_nano: u64) -> Result<()> {
    records::write(store, &path(tenant), &Stored { renewed_unix_nano: now_unix_nano }).await
}

/// Returns the time at which the hold was last written, or None without one. A corrupt or unreadable
/// hold has the time 0, so it has ended. Cost: one request. Errors: an outage of the store.
pub async fn read(store: &dyn ObjectStore, tenant: &TenantId) -> Result<Option<u64>> {
    match records::read::<Stored>(store, &path(tenant)).await {
        // Without access to `@catalog/`, retention must go on.
        Err(error) if error.kind() == ErrorKind::StoreDenied => Ok(None),
        Err(error) if error.is_damage() => Ok(Some(0)),
        read => Ok(read?.map(|stored| stored.renewed_unix_nano)),
    }
}

/// Deletes the hold, if it exists. Errors: those of the store.
pub async fn delete(store: &dyn ObjectStore, tenant: &TenantId) -> Result<()> {
    records::delete(store, &path(tenant)).await
}
