//! Reads, writes and lists small JSON objects with a checksum.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, path::Path};
use serde::{Serialize, de::DeserializeOwned};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::{checksum, corruption, swap};

use super::removal::or_gone;

/// Reads an object. Returns None if it does not exist. Errors: `Data`, and those of the store.
pub async fn read<T: DeserializeOwned>(store: &dyn ObjectStore, path: &Path) -> Result<Option<T>> {
    let found = swap::read(store, path).await?;
    found.map(|found| checksum::from_json(path, &found.bytes)).transpose()
}

/// Writes an object without a condition. Errors: those of the store.
pub async fn write<T: Serialize + Sync>(
    store: &dyn ObjectStore,
    path: &Path,
    value: &T,
) -> Result<()> {
    let written = store.put(path, checksum::to_json(value)?.into()).await;
    written.map(drop).map_err(|e| Error::from(e).context(format!("writing {path}")))
}

/// Deletes an object, if it exists. Errors: those of the store.
pub async fn delete(store: &dyn ObjectStore, path: &Path) -> Result<()> {
    or_gone(store.delete(path).await).map_err(|e| e.context(format!("deleting {path}")))
}

/// Returns the ids that name the objects below `prefix`, ascending. Errors: those of the store.
pub async fn list_ids(store: &dyn ObjectStore, prefix: &Path) -> Result<Vec<BlockId>> {
    let listed: Result<Vec<_>, _> = store.list(Some(prefix)).try_collect().await;
    let listed = listed.map_err(|e| Error::from(e).context(format!("listing {prefix}")))?;
    let names = listed.iter().filter_map(|object| object.location.filename());
    let mut ids: Vec<BlockId> = names.filter_map(|name| BlockId::parse(name).ok()).collect();
    ids.sort_unstable();
    Ok(ids)
}

/// Returns the objects directly below `prefix` that are named after a tenant. Errors: those of the store.
pub async fn list_by_tenant(
    store: &dyn ObjectStore,
    prefix: &Path,
) -> Result<BTreeMap<TenantId, ObjectMeta>> {
    let listed = store.list_with_delimiter(Some(prefix)).await;
    let listed = listed.map_err(|e| Error::from(e).context(format!("listing {prefix}")))?;
    let with_tenant = |it: ObjectMeta| Some((TenantId::parse(it.location.filename()?).ok()?, it));
    Ok(listed.objects.into_iter().filter_map(with_tenant).collect())
}

/// Turns the result of reading a corrupt or unreadable object into None. An outage stays an error.
pub async fn unless_damaged<T: Send>(
    store: &dyn ObjectStore,
    path: &Path,
    read: Result<Option<T>>,
) -> Result<Option<T>> {
    let error = match read {
        Err(error) => corruption::diagnose(store, path, None, error).await,
        sound => return sound,
    };
    if error.is_damage() { Ok(None) } else { Err(error) }
}

pub(crate) fn written_unix_nano(object: &ObjectMeta) -> u64 {
    object.last_modified.timestamp_nanos_opt().map_or(u64::MAX, i64::cast_unsigned)
}
