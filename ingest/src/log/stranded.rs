//! Finds unflushed spans in WALs that no process would replay: after a change of the WAL's backend, or
//! after the removal of an owner record.
//!
//! A WAL of the other backend is only reported. It may belong to a running process, or predate an erasure.

use std::{
    collections::BTreeMap,
    fs::File,
    io::BufReader,
    path::{Path, PathBuf},
};

use object_store::ObjectStore;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::poll::Poller;

use super::{
    Scan, Visit, folder,
    owner::{self, WalHolder},
    read_record,
};
use crate::{
    identity::find_log_id,
    replay::covered::{Covered, Position},
    wal,
};

/// The last record and the number of records, by tenant and head block.
#[derive(Default)]
struct HeadBlocks(BTreeMap<(TenantId, Option<u64>), (Position, u64)>);

impl HeadBlocks {
    /// Adds the records of a segment. Blocks the thread.
    fn with(mut self, segment: u64, scan: Scan) -> Result<Self> {
        let mut position = Position { segment, record: 0 };
        scan(&mut |tenant, record| {
            let key = (tenant.clone(), read_record(record).0);
            let entry = self.0.entry(key).or_insert((position, 0));
            *entry = (position, entry.1 + 1);
            position.record += 1;
            Ok(())
        })?;
        Ok(self)
    }

    async fn unflushed(self, covered: &mut Covered, poller: &Poller) -> Result<u64> {
        let mut requests = 0;
        for ((tenant, head_block), (last, records)) in self.0 {
            if !covered.knows(&tenant) {
                let blocks = poller.known_blocks(&tenant).await?;
                covered.set_blocks(tenant.clone(), &blocks);
            }
            if !covered.has(&tenant, head_block, last) {
                requests += records;
            }
        }
        Ok(requests)
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| Error::internal("accessing the WAL").with_source(e))?
}

/// Returns the id of the WAL in `dir`, and the number of its requests that were not flushed. Returns
/// None if there is no WAL, or a process uses it. Errors: those of the disk and the store.
pub async fn on_disk(dir: PathBuf, poller: &Poller) -> Result<Option<(String, u64)>> {
    let Some((id, head_blocks)) = blocking(move || read(&dir)).await? else { return Ok(None) };
    let requests = head_blocks.unflushed(&mut Covered::new(&id), poller).await?;
    Ok(Some((id, requests)))
}

fn read(dir: &Path) -> Result<Option<(String, HeadBlocks)>> {
    let is_used = File::open(dir.join("lock")).is_ok_and(|it| it.try_lock_shared().is_err());
    let Some(id) = find_log_id(dir)?.filter(|_| !is_used) else { return Ok(None) };
    let mut head_blocks = HeadBlocks::default();
    for (segment, file, bytes) in wal::open_segments(dir)? {
        let scan: Scan =
            Box::new(move |visit: Visit<'_>| wal::scan(BufReader::new(file), bytes, visit));
        head_blocks = head_blocks.with(segment.get(), scan)?;
    }
    Ok(Some((id, head_blocks)))
}

/// The logs in the store that are searched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Logs {
    /// The logs without an owner record.
    Ownerless,
    /// All that have not ended.
    Open,
}

/// Returns the logs in the store that have unflushed spans. Cost: one listing and one request per log; a
/// searched log is read backwards up to its first such span. Errors: those of the store.
pub async fn in_store(store: &dyn ObjectStore, poller: &Poller, logs: Logs) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for log in folder::logs(store).await? {
        let record = owner::read(store, &log).await?;
        if record.is_some_and(|it| logs == Logs::Ownerless || it.owner.ended.is_some()) {
            continue;
        }
        let mut covered = Covered::new(&log);
        for segment in folder::segments(store, &log).await?.into_iter().rev() {
            let scan = folder::open(store, &log, segment.number).await?;
            let head_blocks =
                blocking(move || HeadBlocks::default().with(segment.number, scan)).await?;
            if head_blocks.unflushed(&mut covered, poller).await? > 0 {
                found.push(log.clone());
                break;
            }
        }
    }
    Ok(found)
}

/// Has `holder` take over the logs with unflushed spans that have no owner record. Errors: those of the store.
pub async fn adopt_ownerless(
    store: &dyn ObjectStore,
    poller: &Poller,
    holder: &WalHolder,
    now_unix_nano: u64,
) -> Result<()> {
    for log in in_store(store, poller, Logs::Ownerless).await? {
        if owner::adopt(store, &log, holder.clone(), now_unix_nano).await? {
            tracing::warn!(
                log,
                "the ownership record of a WAL was removed; replaying its spans. Look for a program that deletes objects in @cluster/"
            );
        }
    }
    Ok(())
}
