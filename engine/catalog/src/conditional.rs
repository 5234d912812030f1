//! Conditional writes that also work on a store without conditions. Only one process may write to
//! such a store.

use bytes::Bytes;
use object_store::{ObjectStore, ObjectStoreExt, UpdateVersion, path::Path};
use skein_base::error::{Error, ErrorKind, Result};
use skein_store::swap::{self, Swap};

use super::root::CATALOG_FOLDER;

/// How often a change is tried while other processes change the same object.
pub(super) const TRIES_MAX: usize = 16;

/// Writes an object if it still has the version `seen`, or does not exist if that is None. Returns
/// false if another process was faster. `bytes` must be unique, see [`swap`]. Cost: one request, and
/// about ten if the store refuses. Errors: those of the store.
pub(super) async fn write_if_unchanged(
    store: &dyn ObjectStore,
    path: &Path,
    bytes: Bytes,
    seen: Option<&UpdateVersion>,
) -> Result<bool> {
    let swapped = match seen {
        Some(seen) => swap::replace(store, path, bytes.clone(), seen).await,
        None => swap::create(store, path, bytes.clone()).await,
    };
    if matches!(swapped, Ok(Swap::Done)) {
        return Ok(true);
    }
    let folder = Path::parse(CATALOG_FOLDER).expect("the text is a valid path");
    if !swap::check(store, &folder).await.is_err_and(|error| error.kind() == ErrorKind::Invalid) {
        return swapped.map(|_| false);
    }
    let written = store.put(path, bytes.into()).await;
    written.map(|_| true).map_err(|e| Error::from(e).context(format!("writing {path}")))
}

/// Returns the error for an object that has changed during each of [`TRIES_MAX`] tries.
pub(super) fn changes_too_often(path: &Path) -> Error {
    Error::unavailable(format!("{path} changes too often; try again"))
}
