//! The log on the disk of this machine.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};

use super::{FutureBlock, Log, Scan};
use crate::wal::{SegmentId, Wal};

/// The first generation of a run has the number of the run's first segment, multiplied by this
/// factor. Segment numbers are never used twice, so two runs never use the same generation number.
const GENERATIONS_PER_SEGMENT: u64 = 1 << 20;

/// A log whose segments are files. Only a process on the same machine can read them again.
#[derive(Debug)]
pub struct DiskLog {
    wal: Arc<Wal>,
    id: String,
    first_generation: u64,
}

impl DiskLog {
    /// Uses a log that was opened. `id` must be that of [`identity`](crate::identity).
    pub fn new(wal: Wal, id: String) -> Self {
        let first_generation = wal.current_segment().get().saturating_mul(GENERATIONS_PER_SEGMENT);
        Self { wal: Arc::new(wal), id, first_generation }
    }

    /// Runs file operations on a thread that may block.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Wal) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let wal = self.wal.clone();
        tokio::task::spawn_blocking(move || work(&wal))
            .await
            .map_err(|e| Error::internal("working on the log").with_source(e))?
    }
}

#[async_trait]
impl Log for DiskLog {
    fn id(&self) -> &str {
        &self.id
    }

    fn first_generation(&self) -> u64 {
        self.first_generation
    }

    /// The id can be random: no other process writes a block for the same generation, so none has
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

    async fn rotate(&self) -> Result<u64> {
        self.blocking(|wal| Ok(wal.rotate()?.get())).await
    }

    async fn list(&self) -> Result<Vec<u64>> {
        self.blocking(|wal| Ok(wal.segments()?.into_iter().map(SegmentId::get).collect())).await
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
