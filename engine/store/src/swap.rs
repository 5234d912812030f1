//! Small objects that several processes change. A change succeeds only if no other process has
//! changed the object since it was read.
//!
//! A store must honour the conditions `If-None-Match` and `If-Match` for this. Some stores accept
//! these headers and ignore them, so a process that relies on them calls [`check`] first.
//!
//! Some stores, such as Ceph, send an ETag in quotes but accept it only without them. So a write
//! that is refused although its condition holds is sent again in this form.
//!
//! Every written text must be unique, for example because it names its writer and a counter. If a
//! store gives no clear answer to a write, the object is read again, and its text shows whether the
//! write took place.

use bytes::Bytes;
use object_store::{
    Error as StoreError, ObjectStore, ObjectStoreExt, PutMode, PutPayload, UpdateVersion,
    path::Path,
};
use skein_base::error::{Error, ErrorKind, Result};
use tokio::sync::OnceCell;

/// An object as it was read.
#[derive(Debug, Clone)]
pub struct Versioned {
    /// The contents.
    pub bytes: Bytes,
    /// The version that [`replace`] expects.
    pub version: UpdateVersion,
}

/// The outcome of a conditional write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Swap {
    /// The object has the new contents.
    Done,
    /// Another process wrote or removed the object first. In rare cases our write took place, but
    /// another process replaced it before we could check.
    Lost,
}

/// Reads an object. Returns None if it does not exist. Cost: one request. Errors: `StoreDenied`,
/// `Unavailable`.
pub async fn read(store: &dyn ObjectStore, path: &Path) -> Result<Option<Versioned>> {
    fetch(store, path).await.map_err(|e| Error::from(e).context(format!("reading {path}")))
}

async fn fetch(store: &dyn ObjectStore, path: &Path) -> Result<Option<Versioned>, StoreError> {
    let found = match store.get(path).await {
        Err(StoreError::NotFound { .. }) => return Ok(None),
        found => found?,
    };
    let version =
        UpdateVersion { e_tag: found.meta.e_tag.clone(), version: found.meta.version.clone() };
    Ok(Some(Versioned { bytes: found.bytes().await?, version }))
}

/// Writes an object that must not exist yet. Cost: one request, and one more if somebody was faster
/// or the store gave no clear answer. Errors: `StoreDenied`; `Unavailable` if nobody knows whether the
/// object was written.
pub async fn create(store: &dyn ObjectStore, path: &Path, bytes: Bytes) -> Result<Swap> {
    write(store, path, bytes, PutMode::Create).await
}

/// Writes an object if it still has the version `seen`. Cost and errors: see [`create`].
pub async fn replace(
    store: &dyn ObjectStore,
    path: &Path,
    bytes: Bytes,
    seen: &UpdateVersion,
) -> Result<Swap> {
    write(store, path, bytes, PutMode::Update(seen.clone())).await
}

async fn write(store: &dyn ObjectStore, path: &Path, bytes: Bytes, mode: PutMode) -> Result<Swap> {
    let failed = |e: StoreError| Error::from(e).context(format!("writing {path}"));
    let mut outcome = write_if(store, path, bytes.clone(), mode.clone()).await.map_err(failed)?;
    if outcome == Outcome::RefusedWrongly
        && let PutMode::Update(version) = mode
    {
        outcome = write_if(store, path, bytes, without_quotes(version)).await.map_err(failed)?;
    }
    Ok(if outcome == Outcome::Written { Swap::Done } else { Swap::Lost })
}

/// Writes with conditions, or without them if the store lacks them. Only one process may write to
/// such a store. The writer probes the store at most once, see [`check`].
#[derive(Debug)]
pub struct ConditionalWriter {
    probe_folder: Path,
    has_conditions: OnceCell<bool>,
}

impl ConditionalWriter {
    /// Makes a writer that may probe the store with an object in `probe_folder`.
    pub fn new(probe_folder: Path) -> Self {
        Self { probe_folder, has_conditions: OnceCell::new() }
    }

    /// Skips the probe if `is_checked`. The store has then passed [`check`], as that of a cluster has.
    pub fn checked_if(self, is_checked: bool) -> Self {
        Self { has_conditions: OnceCell::new_with(is_checked.then_some(true)), ..self }
    }

    /// Returns true if the store honours conditions. Cost: about ten requests, until a call has
    /// succeeded. Errors: `StoreDenied`, `Unavailable`.
    pub async fn has_conditions(&self, store: &dyn ObjectStore) -> Result<bool> {
        let probe = async {
            match check(store, &self.probe_folder).await {
                Err(error) if error.kind() == ErrorKind::Invalid => {
                    tracing::info!(%error, "conditional writes are unavailable, so only one process may write to this store");
                    Ok(false)
                }
                checked => checked.map(|()| true),
            }
        };
        self.has_conditions.get_or_try_init(|| probe).await.copied()
    }

    /// Writes an object if it still has the version `seen`, or does not exist if that is None. Probes
    /// the store only if it refuses a write whose condition holds. Cost and errors: see [`create`].
    pub async fn write(
        &self,
        store: &dyn ObjectStore,
        path: &Path,
        bytes: Bytes,
        seen: Option<&UpdateVersion>,
    ) -> Result<Swap> {
        if self.has_conditions.get() != Some(&false) {
            let swapped = match seen {
                Some(seen) => replace(store, path, bytes.clone(), seen).await,
                None => create(store, path, bytes.clone()).await,
            };
            if matches!(swapped, Ok(Swap::Done)) || self.has_conditions.get() == Some(&true) {
                return swapped;
            }
            let has_changed = match read(store, path).await {
                Ok(found) => found.as_ref().map(|found| &found.version) != seen,
                Err(error) => return swapped.and(Err(error)),
            };
            if has_changed || self.has_conditions(store).await.unwrap_or(true) {
                return swapped;
            }
        }
        let written = store.put(path, bytes.into()).await;
        written.map(|_| Swap::Done).map_err(|e| Error::from(e).context(format!("writing {path}")))
    }
}

/// The outcome of one conditional request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Written,
    Refused,
    /// Refused, although the object still has the expected version.
    RefusedWrongly,
}

fn without_quotes(version: UpdateVersion) -> PutMode {
    let e_tag = version.e_tag.map(|e_tag| e_tag.trim_matches('"').to_owned());
    PutMode::Update(UpdateVersion { e_tag, ..version })
}

/// Writes an object if the condition in `mode` holds.
async fn write_if(
    store: &dyn ObjectStore,
    path: &Path,
    bytes: Bytes,
    mode: PutMode,
) -> Result<Outcome, StoreError> {
    let Err(error) =
        store.put_opts(path, PutPayload::from(bytes.clone()), mode.clone().into()).await
    else {
        return Ok(Outcome::Written);
    };
    // The HTTP client repeats a request whose answer was lost. If the first request has written the
    // object, the condition of the second one fails.
    let found = fetch(store, path).await?;
    let is_ours = found.as_ref().is_some_and(|found| found.bytes == bytes);
    let is_unchanged = found.is_some_and(|found| mode == PutMode::Update(found.version));
    match error {
        _ if is_ours => Ok(Outcome::Written),
        StoreError::Precondition { .. } if is_unchanged => Ok(Outcome::RefusedWrongly),
        StoreError::AlreadyExists { .. }
        | StoreError::Precondition { .. }
        | StoreError::NotFound { .. } => Ok(Outcome::Refused),
        error => Err(error),
    }
}

/// Writes and removes an object in `folder` to find out whether the store honours conditions.
/// Errors: `Invalid` with the reason if it ignores them, does not know them, or refuses a write
/// whose condition holds; `StoreDenied`; `Unavailable`.
pub async fn check(store: &dyn ObjectStore, folder: &Path) -> Result<()> {
    let path = folder.clone().join(format!("trial-{}", skein_base::determinism::random_uuid()));
    let outcome = try_conditions(store, &path).await;
    if let Err(error) = store.delete(&path).await
        && matches!(outcome, Ok(None))
    {
        tracing::warn!(
            %error,
            "failed to delete from the object store, so WAL objects and old blocks will \
             accumulate; grant this process permission to delete objects"
        );
    }
    let flaw = outcome.map_err(|error| {
        let message = "this store cannot be shared by several processes: it rejected a conditional write (If-None-Match, If-Match)";
        if matches!(error, StoreError::NotImplemented { .. } | StoreError::NotSupported { .. }) {
            Error::invalid(message).with_source(error)
        } else {
            Error::from(error).context(format!(
                "failed to write to {folder}/; check that the credentials or the bucket policy allow writes"
            ))
        }
    })?;
    let reason = match flaw {
        None => return Ok(()),
        Some(Flaw::Ignores(condition)) => format!(
            "it accepts {condition} but ignores it, so processes could overwrite each other's writes"
        ),
        Some(Flaw::Refuses(condition)) => {
            format!("it rejects a write with {condition} although the condition holds")
        }
    };
    Err(Error::invalid(format!(
        "this store cannot be shared by several processes: {reason}; use a store that honours \
         conditional writes, such as Amazon S3, GCS, Azure, or a current MinIO"
    )))
}

/// A mistake of a store in a conditional write, with the name of the condition.
enum Flaw {
    /// The store writes although the condition does not hold.
    Ignores(&'static str),
    /// The store does not write although the condition holds.
    Refuses(&'static str),
}

/// Returns the first mistake of the store, if it makes one.
async fn try_conditions(store: &dyn ObjectStore, path: &Path) -> Result<Option<Flaw>, StoreError> {
    // Of two writes with the same condition, only the first may succeed.
    let write_twice = async |condition, mode: PutMode| {
        let write =
            |number| write_if(store, path, format!("{condition} {number}").into(), mode.clone());
        if write(1).await? != Outcome::Written {
            return Ok::<_, StoreError>(Some(Flaw::Refuses(condition)));
        }
        Ok((write(2).await? == Outcome::Written).then_some(Flaw::Ignores(condition)))
    };
    if let Some(flaw) = write_twice("If-None-Match", PutMode::Create).await? {
        return Ok(Some(flaw));
    }
    let meta = store.head(path).await?;
    let version = UpdateVersion { e_tag: meta.e_tag, version: meta.version };
    match write_twice("If-Match", PutMode::Update(version.clone())).await? {
        Some(Flaw::Refuses(_)) => write_twice("If-Match", without_quotes(version)).await,
        flaw => Ok(flaw),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;
    use crate::durable::DurableLocal;

    async fn changes_are_exclusive(store: Arc<dyn ObjectStore>) {
        let path = Path::from("@cluster/x");
        let store = &*store;
        check(store, &Path::from("@cluster")).await.unwrap();
        assert!(read(store, &path).await.unwrap().is_none());
        assert_eq!(create(store, &path, "a".into()).await.unwrap(), Swap::Done);
        assert_eq!(create(store, &path, "b".into()).await.unwrap(), Swap::Lost);
        let first = read(store, &path).await.unwrap().unwrap();
        assert_eq!(first.bytes, "a");
        assert_eq!(replace(store, &path, "c".into(), &first.version).await.unwrap(), Swap::Done);
        assert_eq!(replace(store, &path, "d".into(), &first.version).await.unwrap(), Swap::Lost);
        assert_eq!(
            replace(store, &path, "c".into(), &first.version).await.unwrap(),
            Swap::Done,
            "the object has our text, so an earlier try of this write succeeded"
        );
        store.delete(&path).await.unwrap();
        assert_eq!(replace(store, &path, "e".into(), &first.version).await.unwrap(), Swap::Lost);
        assert!(read(store, &path).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn memory_and_folders_honour_conditions() {
        changes_are_exclusive(Arc::new(InMemory::new())).await;
        let folder = tempfile::tempdir().unwrap();
        changes_are_exclusive(Arc::new(DurableLocal::open(folder.path()).unwrap())).await;
    }

    #[tokio::test]
    async fn of_many_writers_one_wins() {
        let folder = tempfile::tempdir().unwrap();
        let store: Arc<dyn ObjectStore> = Arc::new(DurableLocal::open(folder.path()).unwrap());
        let path = Path::from("@cluster/counter");
        create(&*store, &path, "start".into()).await.unwrap();
        let seen = read(&*store, &path).await.unwrap().unwrap().version;
        let writers = (0..16).map(|number| {
            let (store, path, seen) = (store.clone(), path.clone(), seen.clone());
            tokio::spawn(async move {
                replace(&*store, &path, format!("{number}").into(), &seen).await.unwrap()
            })
        });
        let outcomes = futures::future::join_all(writers).await;
        let won = outcomes.iter().filter(|outcome| *outcome.as_ref().unwrap() == Swap::Done);
        assert_eq!(won.count(), 1);
    }
}
