//! Cancels an open [deletion](crate::deletions).
//!
//! | object | content |
//! |---|---|
//! | `@deletions/checkpoints/<tenant>/<id>` | the [checkpoint](crate::checkpoint) before the first job of the request |
//! | `@deletions/decisions/<tenant>/<id>` | the [`Decision`] |
//!
//! A query-frontend creates the decision to cancel. The scheduler creates the decision to commit
//! before it deletes the first file that the checkpoint needs. The object is created only once, so
//! exactly one of them wins.

use object_store::{ObjectStore, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::checksum;

use super::{
    Catalog,
    conditional::{TRIES_MAX, changes_too_often, write_if_unchanged},
    deletions::{self, DELETIONS_FOLDER, Deletion, State},
    meta::is_disk_full,
    records,
};

/// Who has cancelled a request or restored its traces, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Undo {
    /// The name of the API key.
    pub key_name: Option<String>,
    /// The time at which it was asked for.
    pub requested_unix_nano: u64,
    /// The time at which the traces were back.
    pub finished_unix_nano: Option<u64>,
}

/// The fate of an open request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Decision {
    /// The scheduler rolls the request back.
    Cancel(Undo),
    /// Its old files are being deleted.
    Commit,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    /// A random id, since a conditional write needs a unique text.
    write: BlockId,
    decision: Decision,
}

/// The result of [`cancel`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cancel {
    /// The request is cancelled, now or earlier.
    Accepted(Box<Deletion>),
    /// Old files of the request have been deleted.
    TooLate,
    /// There is no such request.
    Unknown,
}

/// Returns `@deletions/<kind>/<tenant>`.
pub fn prefix(kind: &str, tenant: &TenantId) -> Path {
    Path::parse(format!("{DELETIONS_FOLDER}/{kind}/{tenant}"))
        .expect("a tenant id is a valid part of a path")
}

fn decision_path(tenant: &TenantId, id: BlockId) -> Path {
    prefix("decisions", tenant).join(id.to_string())
}

/// Returns the path of a request's checkpoint.
pub fn checkpoint_path(tenant: &TenantId, id: BlockId) -> Path {
    prefix("checkpoints", tenant).join(id.to_string())
}

/// Returns the requests that have a decision. Errors: those of the store.
pub async fn list_decided(store: &dyn ObjectStore, tenant: &TenantId) -> Result<Vec<BlockId>> {
    records::list_ids(store, &prefix("decisions", tenant)).await
}

/// Reads the decision about a request. Errors: those of the store; `Data` if it is corrupt, since
/// either guess could lose traces.
pub async fn read_decision(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
) -> Result<Option<Decision>> {
    let stored = records::read::<Stored>(store, &decision_path(tenant, id)).await?;
    Ok(stored.map(|stored| stored.decision))
}

/// Stores `wanted` unless the request has a decision. Returns the decision that holds. Errors: those
/// of the store.
pub async fn decide(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    wanted: Decision,
) -> Result<Decision> {
    let path = decision_path(tenant, id);
    for _ in 0..TRIES_MAX {
        if let Some(decision) = read_decision(store, tenant, id).await? {
            return Ok(decision);
        }
        let stored = Stored { write: BlockId::random(), decision: wanted.clone() };
        if write_if_unchanged(store, &path, checksum::to_json(&stored)?, None).await? {
            return Ok(wanted);
        }
    }
    Err(changes_too_often(&path))
}

/// Commits a request that cannot be rolled back, whatever was decided. Errors: those of the store.
pub async fn force_commit(store: &dyn ObjectStore, tenant: &TenantId, id: BlockId) -> Result<()> {
    let stored = Stored { write: BlockId::random(), decision: Decision::Commit };
    records::write(store, &decision_path(tenant, id), &stored).await
}

/// Writes a committed request and its decision again unless both are sound and say so, since ingesters need
/// them to [discard its spans](crate::erased). Returns true if it has written one. Cost: two reads. Errors:
/// those of the store.
pub async fn repair_committed(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    request: &Deletion,
) -> Result<bool> {
    let is_corrupt = match deletions::read_open(store, tenant, request.id).await {
        Ok(None) => return Ok(false),
        Err(error) if error.kind() == ErrorKind::Data => true,
        read => read.map(|_| false)?,
    };
    if is_corrupt {
        deletions::update(store, tenant, request).await?;
    }
    let decision = read_decision(store, tenant, request.id).await;
    let path = decision_path(tenant, request.id);
    if records::unless_damaged(store, &path, decision).await? == Some(Decision::Commit) {
        return Ok(is_corrupt);
    }
    match force_commit(store, tenant, request.id).await {
        // Only the deletion itself can make room.
        Err(error) if is_disk_full(&error) => Ok(is_corrupt),
        written => written.map(|()| true),
    }
}

/// Deletes the checkpoint and the decision of a finished request. Errors: those of the store.
pub async fn forget(store: &dyn ObjectStore, tenant: &TenantId, id: BlockId) -> Result<()> {
    records::delete(store, &checkpoint_path(tenant, id)).await?;
    records::delete(store, &decision_path(tenant, id)).await
}

/// Deletes the checkpoints and decisions that a crash or a failure has left of finished requests, for
/// the tenants that `catalog` serves. Cost: two listings, and one read per listed object. Errors:
/// those of the listings and of [`forget`].
pub async fn forget_orphans(store: &dyn ObjectStore, catalog: &Catalog) -> Result<()> {
    for kind in ["checkpoints", "decisions"] {
        for (tenant, ids) in deletions::list_kind(store, kind).await? {
            for id in ids {
                // A request is stored before these objects, so a missing one is finished.
                if catalog.serves(&tenant)
                    && matches!(deletions::read_open(store, &tenant, id).await, Ok(None))
                {
                    forget(store, &tenant, id).await?;
                }
            }
        }
    }
    Ok(())
}

/// Asks the scheduler to roll a request back. Can be repeated. Errors: `Data` for a corrupt request,
/// and those of the store.
pub async fn cancel(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    key_name: Option<String>,
    now_unix_nano: u64,
) -> Result<Cancel> {
    let is_erased = |deletion: &Deletion| deletion.receipt.state == State::Erased;
    match deletions::read(store, tenant, id).await? {
        None => return Ok(Cancel::Unknown),
        Some(found) if found.receipt.is_undone() => return Ok(Cancel::Accepted(found.into())),
        Some(found) if is_erased(&found) => return Ok(Cancel::TooLate),
        Some(_) => {}
    }
    let undo = Undo { key_name, requested_unix_nano: now_unix_nano, finished_unix_nano: None };
    let Decision::Cancel(undo) = decide(store, tenant, id, Decision::Cancel(undo)).await? else {
        return Ok(Cancel::TooLate);
    };
    // The scheduler may have finished the request, and deleted its own decision, since the first read.
    match deletions::read(store, tenant, id).await? {
        Some(mut found) if !is_erased(&found) => {
            found.receipt.undo.get_or_insert(undo);
            Ok(Cancel::Accepted(found.into()))
        }
        _ => forget(store, tenant, id).await.map(|()| Cancel::TooLate),
    }
}

/// Adds the cancellations that the scheduler has not yet stored to the receipts. Cost: one listing
/// if a request is open, and one read per decision. Errors: those of the store.
pub async fn add_pending(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    requests: &mut [Deletion],
) -> Result<()> {
    let is_open = |it: &Deletion| it.receipt.state != State::Erased && it.receipt.undo.is_none();
    if !requests.iter().any(is_open) {
        return Ok(());
    }
    let decided = list_decided(store, tenant).await?;
    for request in requests {
        if is_open(request)
            && decided.contains(&request.id)
            && let Some(Decision::Cancel(undo)) = read_decision(store, tenant, request.id).await?
        {
            request.receipt.undo = Some(undo);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::{ObjectStoreExt, memory::InMemory};
    use skein_base::error::ErrorKind;

    use super::{Decision, decide, decision_path, force_commit, read_decision, repair_committed};
    use crate::{
        deletions::{create, finish, open_path, read_open, tests::mask},
        examples::{id, tenant},
    };

    #[tokio::test]
    async fn a_corrupt_decision_commits_nothing() {
        let store = InMemory::new();
        store.put(&decision_path(&tenant(), id(1)), "{".into()).await.unwrap();
        let decided = decide(&store, &tenant(), id(1), Decision::Commit).await;
        assert_eq!(decided.err().map(|error| error.kind()), Some(ErrorKind::Data));
    }

    #[tokio::test]
    async fn a_committed_request_is_repaired_only_while_it_is_open() {
        let (store, tenant, request) = (InMemory::new(), tenant(), mask(1, &[7]));
        let repair = async || repair_committed(&store, &tenant, &request).await.unwrap();
        create(&store, &tenant, &request).await.unwrap();
        force_commit(&store, &tenant, id(1)).await.unwrap();
        assert!(!repair().await);
        for path in [open_path(&tenant, id(1)), decision_path(&tenant, id(1))] {
            store.put(&path, "{".into()).await.unwrap();
            assert!(repair().await, "{path}");
            assert_eq!(read_open(&store, &tenant, id(1)).await.unwrap().as_ref(), Some(&request));
            assert_eq!(
                read_decision(&store, &tenant, id(1)).await.unwrap(),
                Some(Decision::Commit)
            );
        }
        finish(&store, &tenant, &request).await.unwrap();
        store.delete(&decision_path(&tenant, id(1))).await.unwrap();
        assert!(!repair().await);
        assert_eq!(read_decision(&store, &tenant, id(1)).await.unwrap(), None);
    }
}
