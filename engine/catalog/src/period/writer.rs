//! Writes the object of a period. Large objects are uploaded in parts while they are made.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use object_store::{ObjectStore, ObjectStoreExt, WriteMultipart, path::Path};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::{Section, period_path};

/// The size of a part. S3 accepts 10,000 parts, so a period may have 160 GiB.
const PART_BYTES: usize = 16 << 20;
const PARTS_AT_ONCE: usize = 2;
/// The size and the checksum of the report, at the very end of the object.
const TRAILER_BYTES: u64 = 8;

/// The object of a period while it is written.
pub struct PeriodWriter {
    store: Arc<dyn ObjectStore>,
    path: Path,
    buffer: Vec<u8>,
    /// The number of bytes before `buffer`.
    sent: u64,
    upload: Option<WriteMultipart>,
}

impl fmt::Debug for PeriodWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeriodWriter").field("path", &self.path).finish_non_exhaustive()
    }
}

impl PeriodWriter {
    /// Begins the period `id`. Nothing is in the store before [`finish`](Self::finish).
    pub fn new(store: Arc<dyn ObjectStore>, tenant: &TenantId, id: BlockId) -> Self {
        Self { store, path: period_path(tenant, id), buffer: Vec::new(), sent: 0, upload: None }
    }

    /// Returns the number of bytes so far.
    pub fn position(&self) -> u64 {
        self.sent + self.buffer.len() as u64
    }

    /// Appends a section.
    pub fn append(&mut self, bytes: &[u8]) -> Section {
        let offset = self.position();
        self.extend(bytes);
        Section { offset, bytes: bytes.len() as u64, crc: crc32fast::hash(bytes) }
    }

    /// Appends bytes that have checksums of their own.
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Uploads the appended bytes if they fill a part. Errors: those of the store.
    pub async fn drain(&mut self) -> Result<()> {
        if self.buffer.len() < PART_BYTES {
            return Ok(());
        }
        self.send().await.map_err(|e| self.failed(e))
    }

    async fn send(&mut self) -> object_store::Result<()> {
        let upload = match &mut self.upload {
            Some(upload) => upload,
            none => {
                let upload = self.store.put_multipart(&self.path).await?;
                none.insert(WriteMultipart::new_with_chunk_size(upload, PART_BYTES))
            }
        };
        self.sent += self.buffer.len() as u64;
        upload.put(std::mem::take(&mut self.buffer).into());
        upload.wait_for_capacity(PARTS_AT_ONCE).await
    }

    /// Ends the object with `report`, which is for the scheduler. Errors: those of the store.
    pub async fn finish(mut self, report: &[u8]) -> Result<()> {
        let Section { bytes, crc, .. } = self.append(report);
        self.extend(&(bytes << 32 | u64::from(crc)).to_le_bytes());
        let rest = Bytes::from(std::mem::take(&mut self.buffer));
        let written = match self.upload.take() {
            Some(mut upload) => {
                upload.put(rest);
                upload.finish().await
            }
            None => self.store.put(&self.path, rest.into()).await,
        };
        written.map(drop).map_err(|e| self.failed(e))
    }

    fn failed(&self, error: object_store::Error) -> Error {
        Error::from(error).context(format!("writing {}", self.path))
    }

    /// Returns the report of a period. Cost: two requests, or three for a large report. Errors:
    /// `NotFound`, `Data`, and those of the store.
    pub async fn read_report(
        store: &dyn ObjectStore,
        tenant: &TenantId,
        id: BlockId,
    ) -> Result<Bytes> {
        const USUAL_BYTES: u64 = 64 << 10;
        let path = period_path(tenant, id);
        let read = async {
            let damaged = || Error::data("the report is damaged");
            let size = store.head(&path).await?.size;
            let end = size.checked_sub(TRAILER_BYTES).ok_or_else(damaged)?;
            let from = size.saturating_sub(USUAL_BYTES);
            let tail = store.get_range(&path, from..size).await?;
            let trailer = u64::from_le_bytes(*tail.last_chunk().ok_or_else(damaged)?);
            let start = end.checked_sub(trailer >> 32).ok_or_else(damaged)?;
            let report = match start.checked_sub(from) {
                Some(within) => tail.slice(within as usize..tail.len() - TRAILER_BYTES as usize),
                None => store.get_range(&path, start..end).await?,
            };
            (crc32fast::hash(&report) == trailer as u32).then_some(report).ok_or_else(damaged)
        };
        read.await.map_err(|e: Error| e.context(format!("reading {path}")))
    }
}

impl Drop for PeriodWriter {
    /// Aborts an unfinished upload, whose parts would stay in the store and cost money.
    fn drop(&mut self) {
        if let (Some(upload), Ok(runtime)) =
            (self.upload.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move {
                if let Err(error) = upload.abort().await {
                    tracing::warn!(%error, "the upload of a period could not be aborted");
                }
            });
        }
    }
}
