//! The log on the disk of this machine.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::witness::{Holding, Witness};
use skein_spans::BlockId;

use super::{FutureBlock, Log, QUARANTINE, Scan};
use crate::wal::{SegmentId, Wal};

/// Each run draws its first head block number at random from this number up to its double. No counter
/// on the disk would do: it repeats when the directory is rolled back or cloned, and a replay then takes new
/// records for those of an old block. Released versions stay far below this range.
const HEAD_BLOCK_FIRST: u64 = 1 << 61;

/// A log whose segments are files. Only a process on the same machine can read them again.
#[derive(Debug)]
pub struct DiskLog {
    wal: Arc<Wal>,
    id: String,
    first_head_block: u64,
}

impl DiskLog {
    /// Uses a log that was opened. `id` must be that of [`identity`](crate::identity).
    pub fn new(wal: Wal, id: String) -> Self {
        let (_, random) = BlockId::random().0.as_u64_pair();
        let first_head_block = HEAD_BLOCK_FIRST + random % HEAD_BLOCK_FIRST;
        Self { wal: Arc::new(wal), id, first_head_block }
    }

    /// Returns true if acknowledged records were missing when the log was opened.
    pub fn has_lost_segments(&self) -> bool {
        self.wal.audit().lost_segments > 0
    }

    /// Runs file operations on a thread that may block.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Wal) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let wal = self.wal.clone();
        tokio::task::spawn_blocking(move || work(&wal))
            .await
            .map_err(|e| Error::internal("accessing the WAL").with_source(e))?
    }
}

#[async_trait]
impl Log for DiskLog {
    fn id(&self) -> &str {
        &self.id
    }

    fn first_head_block(&self) -> u64 {
        self.first_head_block
    }

    /// The id can be random: no other process writes a block for the same head block, so none has
    /// to know the id.
    fn block_of(&self, _: &TenantId, _: u64) -> FutureBlock {
        FutureBlock::random()
    }

    async fn append(&self, tenant: &TenantId, record: Vec<Bytes>) -> Result<u64> {
        Ok(self.wal.append(tenant, record).await?.get())
    }

    async fn open(&self, segment: u64) -> Result<Scan> {
        let wal = self.wal.clone();
        Ok(Box::new(move |visit| {
            wal.replay(SegmentId::new(segment), |tenant, record| visit(tenant, record))
        }))
    }

    async fn quarantine(&self, segment: u64) -> Result<String> {
        let kept = self.blocking(move |wal| wal.quarantine(SegmentId::new(segment))).await?;
        Ok(kept.display().to_string())
    }

    async fn expire_quarantine(&self, now_unix_nano: u64) -> Result<()> {
        let before = (now_unix_nano / 1_000_000_000).saturating_sub(QUARANTINE.as_secs());
        self.blocking(move |wal| wal.remove_quarantined(before)).await
    }

    async fn note_flushed(&self, tenant: &TenantId, block: Holding) {
        let (witness, tenant) = (Witness::in_wal(self.wal.dir()), tenant.clone());
        drop(tokio::task::spawn_blocking(move || witness.add_flushed(&tenant, block)).await);
    }

    async fn rotate(&self) -> Result<u64> {
        self.blocking(|wal| Ok(wal.rotate()?.get())).await
    }

    async fn list(&self) -> Result<Vec<u64>> {
        self.blocking(|wal| Ok(wal.segments()?.into_iter().map(SegmentId::get).collect())).await
    }

    fn is_local(&self) -> bool {
        true
    }

    async fn free_bytes(&self) -> u64 {
        let found = self.blocking(|wal| Ok(skein_store::free_bytes(wal.dir()))).await;
        found.ok().flatten().unwrap_or(0)
    }

    async fn remove(&self, segments: &[u64]) -> Result<()> {
        let segments: Vec<SegmentId> = segments.iter().copied().map(SegmentId::new).collect();
        self.blocking(move |wal| {
            // A file that cannot be removed must not keep the later ones.
            let removed: Vec<_> = segments.into_iter().map(|segment| wal.remove(segment)).collect();
            removed.into_iter().collect()
        })
        .await
    }

    async fn close(&self) -> Result<()> {
        self.blocking(|wal| {
            wal.close();
            Ok(())
        })
        .await
    }
}
