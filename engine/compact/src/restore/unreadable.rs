//! Replaces unreadable and archived records: manifests, kept lists and deletion requests. A plan needs them.
//!
//! Unlike a corrupt record, such a one may still have the only copy of recent changes. So it is replaced
//! only if the backup's copy has the same size and was taken after the last change. Missing and corrupt
//! tombstones are replaced by any sound copy, since their hashes never change.

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, path::Path};
use skein_base::error::{Error, ErrorKind, Result};
use skein_catalog::{
    cancellation,
    kept::kept_path,
    manifest::{catalog_path, manifest_path},
    records, tombstones,
};
use skein_spans::BlockId;
use skein_store::{checksum, swap};

use super::{BLOCKS_AT_ONCE, Context, diagnosed};

/// Returns the unreadable records of the store, each with its content from the backup. Cost: one request
/// per record. Errors: `Unreadable` if the backup has no current copy of one, and those of the stores.
pub(super) async fn find(context: &Context) -> Result<Vec<(Path, PutPayload)>> {
    let (store, tenant) = (&*context.store, &context.tenant);
    let Some(backup) = context.backup.as_deref() else { return Ok(Vec::new()) };
    let mut paths =
        vec![manifest_path(tenant), kept_path(tenant), catalog_path("retention", tenant)];
    let mut checks = Vec::new();
    for kind in ["open", "done", "erased", "decisions"] {
        let prefix = cancellation::prefix(kind, tenant);
        let ids = records::list_ids(store, &prefix).await?;
        paths.extend(ids.iter().map(|id| prefix.clone().join(id.to_string())));
        if kind == "done" {
            for id in ids {
                checks.push(check_tombstones(context, backup, id).boxed());
            }
        }
    }
    checks.extend(paths.into_iter().map(|path| check(store, backup, path).boxed()));
    let found: Vec<_> = stream::iter(checks).buffered(BLOCKS_AT_ONCE).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

async fn check_tombstones(
    context: &Context,
    backup: &dyn ObjectStore,
    id: BlockId,
) -> Result<Option<(Path, PutPayload)>> {
    // `check` deals with a failed read.
    if !matches!(tombstones::read(&*context.store, &context.tenant, id).await, Ok(None)) {
        return Ok(None);
    }
    let path = tombstones::path(&context.tenant, id);
    let saved = records::unless_damaged(backup, &path, swap::read(backup, &path).await).await?;
    let sound = saved.filter(|saved| checksum::verify(&path, &saved.bytes).is_ok());
    Ok(sound.map(|saved| (path, saved.bytes.into())))
}

async fn check(
    store: &dyn ObjectStore,
    backup: &dyn ObjectStore,
    path: Path,
) -> Result<Option<(Path, PutPayload)>> {
    let unreadable = match diagnosed(store, &path, swap::read(store, &path).await).await {
        Err(error) if error.kind() == ErrorKind::Unreadable => error,
        read => return read.map(|_| None),
    };
    // A listing describes an object even if all requests for it fail.
    let listed = store.list_with_delimiter(path.parent().as_ref()).await?.objects;
    if let Some(own) = listed.iter().find(|it| it.location == path)
        && let Ok(saved) = backup.get(&path).await
        && saved.meta.size == own.size
        // Tools that preserve the time of a file may drop its fraction of a second.
        && saved.meta.last_modified.timestamp() >= own.last_modified.timestamp()
    {
        let bytes = saved.bytes().await?;
        checksum::verify(&path, &bytes)?;
        return Ok(Some((path, bytes.into())));
    }
    let advice = format!(
        "{unreadable}. The backup has no current copy: make the object readable, or delete it to give up its changes since the backup. Then restore again"
    );
    Err(Error::new(ErrorKind::Unreadable, advice))
}
