//! Writes the object of a segment. Large objects are uploaded in parts while they are made.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, WriteMultipart, path::Path};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use skein_store::{Uncached, checksum::Integrity, corruption};

use super::{Section, segment_path};

/// The size of a part. S3 accepts 10,000 parts, so a segment may have 160 GiB.
const PART_BYTES: usize = 16 << 20;
const PARTS_AT_ONCE: usize = 2;
/// The size and the checksum of the report, at the very end of the object.
const TRAILER_BYTES: u64 = 8;
/// Stands before the report, with the CRC-32 of all earlier bytes. Either half shows that the object
/// has this checksum, so a corrupt half does not make it look like one of an earlier version.
const SEAL: [u8; 4] = *b"SKCS";
const SEAL_BYTES: u64 = 8;
/// An object is verified in ranges of this size.
const VERIFIED_BYTES: u64 = 8 << 20;

/// The object of a segment while it is written.
pub struct SegmentWriter {
    store: Arc<dyn ObjectStore>,
    path: Path,
    buffer: Vec<u8>,
    /// The number of bytes before `buffer`.
    sent: u64,
    /// The checksum of all bytes so far.
    crc: crc32fast::Hasher,
    upload: Option<WriteMultipart>,
}

impl fmt::Debug for SegmentWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SegmentWriter").field("path", &self.path).finish_non_exhaustive()
    }
}

impl SegmentWriter {
    /// Begins the segment `id`. Nothing is in the store before [`finish`](Self::finish).
    pub fn new(store: Arc<dyn ObjectStore>, tenant: &TenantId, id: BlockId) -> Self {
        Self::at(store, segment_path(tenant, id))
    }

    fn at(store: Arc<dyn ObjectStore>, path: Path) -> Self {
        Self {
            store,
            path,
            buffer: Vec::new(),
            sent: 0,
            crc: crc32fast::Hasher::new(),
            upload: None,
        }
    }

    /// Copies the object of a segment with bounded memory. The store's own copy is of no use: on a
    /// disk it is a hard link, which shares all corruption. Errors: `NotFound`, and those of the
    /// store.
    pub async fn copy(store: &Arc<dyn ObjectStore>, from: &Path, to: Path) -> Result<()> {
        let failed = |e: object_store::Error| Error::from(e).context(format!("reading {from}"));
        // The disk cache would hold the whole object in memory.
        let options = Uncached::Bypass.apply(GetOptions::new());
        let mut chunks = store.get_opts(from, options).await.map_err(failed)?.into_stream();
        let mut out = Self::at(store.clone(), to);
        while let Some(chunk) = chunks.try_next().await.map_err(failed)? {
            out.extend(&chunk);
            out.drain().await?;
        }
        out.complete().await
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
        self.crc.update(bytes);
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
        let seal = [SEAL, self.crc.clone().finalize().to_le_bytes()];
        self.extend(seal.as_flattened());
        let Section { bytes, crc, .. } = self.append(report);
        self.extend(&(bytes << 32 | u64::from(crc)).to_le_bytes());
        self.complete().await
    }

    async fn complete(mut self) -> Result<()> {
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

    /// Returns the report of a segment. Cost: two requests, or three for a large report. Errors:
    /// `NotFound`, `Data`, and those of the store.
    pub async fn read_report(
        store: &dyn ObjectStore,
        tenant: &TenantId,
        id: BlockId,
    ) -> Result<Bytes> {
        Ok(find_report(store, &segment_path(tenant, id)).await?.1)
    }

    /// Verifies all bytes of the object `path`, also those that no section of the manifest has. Of an
    /// object of an earlier version, only the report is verified. Cost: two requests, and one per
    /// 8 MiB. Errors: `NotFound`, `Data`, and those of the store.
    pub async fn verify(store: &dyn ObjectStore, path: &Path) -> Result<Integrity> {
        Ok(Self::verify_with_report(store, path).await?.0)
    }

    /// Works like [`verify`](Self::verify), and also returns the report.
    pub async fn verify_with_report(
        store: &dyn ObjectStore,
        path: &Path,
    ) -> Result<(Integrity, Bytes)> {
        let (report_start, report) = find_report(store, path).await?;
        let Some(end) = report_start.checked_sub(SEAL_BYTES) else {
            return Ok((Integrity::NoChecksum, report));
        };
        let (mut crc, mut from) = (crc32fast::Hasher::new(), 0);
        while end - from > VERIFIED_BYTES {
            crc.update(&store.get_range(path, from..from + VERIFIED_BYTES).await?);
            from += VERIFIED_BYTES;
        }
        let last = store.get_range(path, from..report_start).await?;
        let (last, seal) = last.split_at(last.len().saturating_sub(SEAL_BYTES as usize));
        crc.update(last);
        match (seal.starts_with(&SEAL), seal.ends_with(&crc.finalize().to_le_bytes())) {
            (true, true) => Ok((Integrity::Verified, report)),
            (false, false) => Ok((Integrity::NoChecksum, report)),
            _ => Err(corruption::found(path, "checksum mismatch")),
        }
    }
}

/// Returns the position and the verified bytes of the report in the object `path`.
async fn find_report(store: &dyn ObjectStore, path: &Path) -> Result<(u64, Bytes)> {
    const USUAL_BYTES: u64 = 64 << 10;
    /// A corrupt length must not allocate more.
    const REPORT_BYTES_MAX: u64 = 256 << 20;
    let corrupt = || corruption::found(path, "it is truncated, or its report fails its checksum");
    let failed = |error: object_store::Error| Error::from(error).context(format!("reading {path}"));
    let size = store.head(path).await.map_err(failed)?.size;
    let end = size.checked_sub(TRAILER_BYTES).ok_or_else(corrupt)?;
    let from = size.saturating_sub(USUAL_BYTES);
    let tail = store.get_range(path, from..size).await.map_err(failed)?;
    let trailer = u64::from_le_bytes(*tail.last_chunk().ok_or_else(corrupt)?);
    // Zeros would pass as an empty report.
    let bytes = Some(trailer >> 32).filter(|bytes| (1..=REPORT_BYTES_MAX).contains(bytes));
    let start = bytes.and_then(|bytes| end.checked_sub(bytes)).ok_or_else(corrupt)?;
    let report = match start.checked_sub(from) {
        Some(within) => tail.slice(within as usize..tail.len() - TRAILER_BYTES as usize),
        None => store.get_range(path, start..end).await.map_err(failed)?,
    };
    (crc32fast::hash(&report) == trailer as u32).then_some((start, report)).ok_or_else(corrupt)
}

impl Drop for SegmentWriter {
    /// Aborts an unfinished upload, whose parts would stay in the store and cost money.
    fn drop(&mut self) {
        if let (Some(upload), Ok(runtime)) =
            (self.upload.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move {
                if let Err(error) = upload.abort().await {
                    tracing::warn!(%error, "failed to abort the upload of an index segment");
                }
            });
        }
    }
}
