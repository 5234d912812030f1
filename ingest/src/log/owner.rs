//! Owner records: which process holds a log that lies in the object store. The holder is the
//! process that writes the log, or one that has taken it over after the writer seemed dead.
//!
//! The record of a log is one small object, `@cluster/logs/<log>`. It is changed only by
//! compare-and-swap. The record has a number, the epoch, which each process that takes over the log
//! raises by 1. A writer that does not find its own epoch there has lost its log and acknowledges
//! nothing more.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt, UpdateVersion, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::ranges::Ranges;
use skein_spans::BlockId;
use skein_store::{checksum, swap, swap::Swap};
use skein_wire::peers::{HeldLog, LogScope, Logs};
use uuid::Uuid;

use super::Segment;

/// The folder of everything that processes of a cluster share. It is no valid tenant id, so
/// catalogs pass over it.
pub const CLUSTER_FOLDER: &str = "@cluster";
/// The version of the records and segments that this version writes.
pub const FORMAT: u32 = 1;
/// How many records are read at the same time.
const READS_AT_ONCE: usize = 32;

/// A process that holds a log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalHolder {
    /// The id of the instance.
    pub instance: String,
    /// The address on which other processes ask it, as `http://host:port`.
    pub address: String,
}

/// A block with spans of a log that has ended. A log ends when all its spans are in blocks, not
/// when its process stops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedBlock {
    /// The tenant of the block.
    pub tenant: String,
    /// The id of the block.
    pub block: String,
}

/// What an ingester tells the others through the store while it cannot reach all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// How well it is connected. None if it has yielded.
    pub rank: Option<u32>,
    /// True if it waits for the heartbeats of others.
    pub asks: bool,
    /// The ingesters that its side of the cluster cannot use.
    pub lost: Vec<WalHolder>,
}

/// The contents of an owner record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The version of the record and of the log's segments.
    pub format: u32,
    /// 0 for the process that writes the log. Each process that takes the log over adds 1.
    pub epoch: u64,
    /// The process that holds the log.
    pub holder: WalHolder,
    /// When the record was written.
    pub since_unix_nano: u64,
    /// Set when all spans of the log are in blocks: the newest of these blocks. A query needs them,
    /// because its catalog may not have them yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Vec<EndedBlock>>,
    /// The spans that the log and its recent blocks can have (rule W6). None means any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<LogScope>,
    /// Segments that must exist. The holder takes a segment off this list before it removes it.
    #[serde(default, skip_serializing_if = "Ranges::is_empty")]
    pub segments: Ranges,
    /// Set in a record that has no log, and only shows that its holder is alive. It looks like the record
    /// of a log that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<Heartbeat>,
    /// A random id, so that no two records are equal. If the store gives no clear answer to a
    /// write, the process reads the record again and recognises its own by this id.
    pub write: String,
}

/// An owner record as it was read.
#[derive(Debug, Clone)]
pub struct Record {
    /// The id of the log.
    pub log: String,
    /// The contents.
    pub owner: Owner,
    version: UpdateVersion,
}

fn folder() -> Path {
    Path::from(CLUSTER_FOLDER).join("logs")
}

fn path(log: &str) -> Path {
    folder().join(log)
}

impl Owner {
    fn new(epoch: u64, holder: WalHolder, now_unix_nano: u64) -> Self {
        Self {
            format: FORMAT,
            epoch,
            holder,
            since_unix_nano: now_unix_nano,
            ended: None,
            scope: None,
            segments: Ranges::default(),
            heartbeat: None,
            write: BlockId::random().to_string(),
        }
    }

    /// Returns those of [`segments`](Self::segments) that a listing lacks. They are lost if the record
    /// named them both before and after the listing.
    pub fn missing_segments(&self, listed: &[Segment]) -> Ranges {
        self.segments.without(&Ranges::of(listed.iter().map(|it| it.number)))
    }

    fn bytes(&self) -> Result<Bytes> {
        checksum::to_json(self)
    }
}

/// Writes the record of a new log, which `holder` writes. Errors: `Unavailable`; `Internal` if the
/// log has a record already.
pub async fn create(
    store: &dyn ObjectStore,
    log: &str,
    holder: WalHolder,
    now_unix_nano: u64,
) -> Result<()> {
    create_with(store, log, holder, None, now_unix_nano).await
}

/// Works like [`create`], for a log with a scope.
pub(super) async fn create_with(
    store: &dyn ObjectStore,
    log: &str,
    holder: WalHolder,
    scope: Option<LogScope>,
    now_unix_nano: u64,
) -> Result<()> {
    let owner = Owner { scope, ..Owner::new(0, holder, now_unix_nano) };
    match swap::create(store, &path(log), owner.bytes()?).await? {
        Swap::Done => Ok(()),
        Swap::Lost => Err(Error::internal(format!("WAL {log} already exists"))),
    }
}

/// Gives a log that has lost its record to `holder`, which then takes it over. The epoch excludes the
/// old writer. Returns false if somebody else was faster. Errors: `Unavailable`.
pub(super) async fn adopt(
    store: &dyn ObjectStore,
    log: &str,
    holder: WalHolder,
    now_unix_nano: u64,
) -> Result<bool> {
    let bytes = Owner::new(1, holder, now_unix_nano).bytes()?;
    Ok(swap::create(store, &path(log), bytes).await? == Swap::Done)
}

/// Writes or replaces the heartbeat of `holder`. Errors: those of the store.
pub(crate) async fn write_heartbeat(
    store: &dyn ObjectStore,
    holder: WalHolder,
    heartbeat: Heartbeat,
    now_unix_nano: u64,
) -> Result<()> {
    let id = Uuid::new_v5(
        &Uuid::NAMESPACE_OID,
        format!("{} {}", holder.instance, holder.address).as_bytes(),
    );
    let owner = Owner {
        ended: Some(Vec::new()),
        heartbeat: Some(heartbeat),
        ..Owner::new(0, holder, now_unix_nano)
    };
    store.put(&path(&id.to_string()), owner.bytes()?.into()).await?;
    Ok(())
}

/// Reads the record of a log. Returns None if there is none. Cost: one request. Errors:
/// `Unavailable`; `Data` if the record cannot be read.
pub async fn read(store: &dyn ObjectStore, log: &str) -> Result<Option<Record>> {
    let Some(found) = swap::read(store, &path(log)).await? else { return Ok(None) };
    let owner = checksum::from_json(&path(log), &found.bytes)?;
    Ok(Some(Record { log: log.to_owned(), owner, version: found.version }))
}

/// Returns the ids of all logs that have a record, sorted. Cost: one listing. Errors:
/// `Unavailable`.
async fn ids(store: &dyn ObjectStore) -> Result<Vec<String>> {
    let listed = store.list_with_delimiter(Some(&folder())).await?;
    let mut logs: Vec<String> = listed
        .objects
        .iter()
        .filter_map(|object| object.location.filename().map(str::to_owned))
        .collect();
    logs.sort();
    Ok(logs)
}

/// Reads the records of all logs, sorted by id. Cost: one listing, and one request per log. Errors:
/// see [`read`].
pub async fn list(store: &dyn ObjectStore) -> Result<Vec<Record>> {
    let logs = ids(store).await?;
    let reads: Vec<_> = logs.iter().map(|log| read(store, log)).collect();
    let records: Vec<Option<Record>> =
        stream::iter(reads).buffered(READS_AT_ONCE).try_collect().await?;
    Ok(records.into_iter().flatten().collect())
}

/// Returns the open logs, and the newest blocks of those that have ended. Errors: see [`read`].
pub async fn logs(store: &dyn ObjectStore) -> Result<Logs> {
    let mut logs = Logs::default();
    for record in list(store).await? {
        logs.held.extend(record.held());
        for own in record.owner.ended.iter().flatten() {
            logs.ended_blocks.push((TenantId::parse(&own.tenant)?, BlockId::parse(&own.block)?));
        }
    }
    Ok(logs)
}

impl Record {
    /// Describes the log for queries. Returns None if it has ended.
    pub fn held(&self) -> Option<HeldLog> {
        self.owner.ended.is_none().then(|| HeldLog {
            log: self.log.as_str().into(),
            worker: self.owner.holder.address.as_str().into(),
            scope: self.owner.scope.clone().map(Into::into),
        })
    }

    /// Takes the log over. Returns the new record, or None if somebody else was faster. Errors:
    /// `Unavailable`.
    pub async fn take(
        &self,
        store: &dyn ObjectStore,
        holder: WalHolder,
        now_unix_nano: u64,
    ) -> Result<Option<Owner>> {
        // This process may have hung since it read the record. Some stores, such as older versions
        // of MinIO, ignore the condition if the record is gone, and would bring it back.
        if read(store, &self.log).await?.is_none() {
            return Ok(None);
        }
        let owner = Owner {
            scope: self.owner.scope.clone(),
            segments: self.owner.segments.clone(),
            ..Owner::new(self.owner.epoch + 1, holder, now_unix_nano)
        };
        self.replace(store, owner).await
    }

    /// Writes that all spans of the log are in blocks, `blocks` being the newest. Returns None if
    /// the log has another holder by now. Errors: `Unavailable`.
    pub async fn end(
        &self,
        store: &dyn ObjectStore,
        blocks: Vec<EndedBlock>,
        now_unix_nano: u64,
    ) -> Result<Option<Owner>> {
        let owner = Owner {
            ended: Some(blocks),
            ..Owner::new(self.owner.epoch, self.owner.holder.clone(), now_unix_nano)
        };
        self.replace(store, owner).await
    }

    /// Stores an edit of `owner`. Returns None if the record has changed since it was read. Errors:
    /// `Unavailable`.
    pub(super) async fn save(&self, store: &dyn ObjectStore) -> Result<Option<Owner>> {
        self.replace(store, Owner { write: BlockId::random().to_string(), ..self.owner.clone() })
            .await
    }

    async fn replace(&self, store: &dyn ObjectStore, owner: Owner) -> Result<Option<Owner>> {
        let swapped = swap::replace(store, &path(&self.log), owner.bytes()?, &self.version).await?;
        Ok((swapped == Swap::Done).then_some(owner))
    }
}

/// Removes the record of an ended log. Errors: `Unavailable`.
pub async fn remove(store: &dyn ObjectStore, log: &str) -> Result<()> {
    match store.delete(&path(log)).await {
        Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
        Err(error) => {
            Err(Error::from(error).context(format!("removing the ownership record of WAL {log}")))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;

    use super::*;

    fn holder(name: &str) -> WalHolder {
        WalHolder { instance: name.into(), address: format!("http://{name}:7947") }
    }

    #[tokio::test]
    async fn a_log_is_taken_once_per_epoch_and_ends() {
        let store = InMemory::new();
        create(&store, "x", holder("a"), 1).await.unwrap();
        let seen = read(&store, "x").await.unwrap().unwrap();
        let taken = seen.take(&store, holder("b"), 2).await.unwrap().unwrap();
        assert_eq!((taken.epoch, taken.holder.instance.as_str()), (1, "b"));
        assert_eq!(seen.take(&store, holder("c"), 3).await.unwrap(), None, "b was faster");
        assert_eq!(seen.end(&store, vec![], 3).await.unwrap(), None, "a has lost the log");
        let seen = list(&store).await.unwrap().remove(0);
        assert_eq!((seen.log.as_str(), &seen.owner), ("x", &taken));
        let ended = seen.end(&store, vec![], 4).await.unwrap().unwrap();
        assert_eq!((ended.epoch, ended.ended), (1, Some(vec![])));
        remove(&store, "x").await.unwrap();
        remove(&store, "x").await.unwrap();
        assert!(read(&store, "x").await.unwrap().is_none());
    }
}
