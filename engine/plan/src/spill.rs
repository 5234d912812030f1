//! The files to which DataFusion spills sorts and aggregations.
//!
//! DataFusion's own files have names, so they outlast a crash, with spans that may be erased later.
//! These have none: no other user can open them, and the kernel frees them when they are closed.
//! They share a quota, and leave disk space and file descriptors for the WAL.

use std::{
    fmt::Display,
    fs::{DirBuilder, File},
    io::{self, BufWriter, Write},
    ops::Range,
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use datafusion::{
    common::{DataFusionError, Result as DataFusionResult},
    execution::{SpillFile, SpillWriter},
};
use futures::{StreamExt, stream, stream::BoxStream};
use parking_lot::Mutex;
use prometheus::{IntCounter, IntGauge, Registry};
use skein_base::{
    error::{Error, Result},
    metrics::Register,
};

/// The size of a read or write.
const BUFFER_BYTES: usize = 128 << 10;
/// A file of this size gets no further parts, since its space is free only when all are dropped.
const SHARED_FILE_BYTES: u64 = 64 << 20;

/// Where spill files are, and how much they may take together.
#[derive(Debug, Clone)]
pub struct SpillLimits {
    /// The directory. It is created for the first file.
    pub folder: PathBuf,
    /// The quota in bytes.
    pub bytes_max: u64,
    /// The bytes of the disk that must stay free.
    pub free_bytes_min: u64,
    /// The most open files.
    pub files_max: usize,
}

/// The spill files of a process.
#[derive(Debug)]
pub struct SpillDisk {
    limits: SpillLimits,
    bytes: AtomicU64,
    files: AtomicUsize,
    shown_bytes: IntGauge,
    written: IntCounter,
}

/// Returns the error of a statement that needs to spill and cannot.
pub fn cannot_spill(reason: impl Display) -> Error {
    Error::exhausted(format!(
        "query memory limit exceeded (query_frontend.max_memory_bytes, read.max_sql_memory_bytes), \
         and the statement cannot spill to disk because {reason}: narrow the query (a shorter time \
         range, a stricter filter, fewer columns or groups), or raise the limit"
    ))
}

/// Only the kind is shown, since the text of an error can have a path of the host.
fn failed(error: io::Error) -> Error {
    cannot_spill(format_args!("query_frontend.spill_path is unusable ({})", error.kind()))
}

/// Returns true if the files of `folder` would be in memory, where they count against its limit.
pub fn is_in_memory(folder: &Path) -> bool {
    const TMPFS_MAGIC: i128 = 0x0102_1994;
    let folder = std::path::absolute(folder).unwrap_or_default();
    let disk = folder.ancestors().find_map(|above| rustix::fs::statfs(above).ok());
    disk.is_some_and(|disk| i128::from(disk.f_type) == TMPFS_MAGIC)
}

impl SpillDisk {
    /// Starts without files. Errors: `Internal` if the metrics are registered already.
    pub fn new(limits: SpillLimits, registry: &Registry) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            limits,
            bytes: AtomicU64::new(0),
            files: AtomicUsize::new(0),
            shown_bytes: registry.gauge("skein_engine_spill_bytes", "Size of all spill files")?,
            written: registry
                .counter("skein_engine_spilled_bytes_total", "Bytes written to spill files")?,
        }))
    }

    /// Returns true if a file can be created and written now.
    pub fn is_usable(self: &Arc<Self>) -> bool {
        self.create().is_ok()
    }

    /// Creates an empty file. Its writers fail with an I/O error that contains the error of
    /// [`cannot_spill`]. Errors: `Exhausted`.
    pub fn create(self: &Arc<Self>) -> Result<Arc<dyn SpillFile>> {
        Ok(Part::of(self.open()?))
    }

    /// Works like [`create`](Self::create), but the files that are created with one `shared` are
    /// parts of few open files.
    pub fn create_in(self: &Arc<Self>, shared: &SharedFile) -> Result<Arc<dyn SpillFile>> {
        let mut last = shared.0.lock();
        let has_room = |file: &Arc<OpenFile>| file.length.load(SeqCst) < SHARED_FILE_BYTES;
        let file = last.upgrade().filter(has_room).map_or_else(|| self.open(), Ok)?;
        *last = Arc::downgrade(&file);
        Ok(Part::of(file))
    }

    fn open(self: &Arc<Self>) -> Result<Arc<OpenFile>> {
        let SpillLimits { folder, bytes_max, files_max, .. } = &self.limits;
        if self.bytes.load(SeqCst) >= *bytes_max {
            return Err(self.over_quota());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(failed)?;
        let file = tempfile::tempfile_in(folder).map_err(failed)?;
        let others = self.files.fetch_add(1, SeqCst);
        let file = OpenFile { file, length: AtomicU64::new(0), disk: self.clone() };
        if others >= *files_max {
            return Err(cannot_spill("too many spill files are open (ulimit -n)"));
        }
        file.check_free(0)?;
        Ok(Arc::new(file))
    }

    fn over_quota(&self) -> Error {
        cannot_spill(match self.limits.bytes_max {
            0 => "spilling is off (query_frontend.max_spill_bytes, spill_path)".to_owned(),
            bytes => {
                format!("spill files would exceed {bytes} bytes (query_frontend.max_spill_bytes)")
            }
        })
    }

    fn take(&self, bytes: u64) -> Result<()> {
        let fits = |used: u64| used.checked_add(bytes).filter(|&all| all <= self.limits.bytes_max);
        self.bytes.try_update(SeqCst, SeqCst, fits).map_err(|_| self.over_quota())?;
        self.shown_bytes.add(bytes as i64);
        Ok(())
    }
}

/// The open file that gets the next part, see [`SpillDisk::create_in`].
#[derive(Debug, Default)]
pub struct SharedFile(Mutex<Weak<OpenFile>>);

/// A file of the operating system. It may be read while it grows.
struct OpenFile {
    file: File,
    length: AtomicU64,
    disk: Arc<SpillDisk>,
}

impl OpenFile {
    fn check_free(&self, bytes: u64) -> Result<()> {
        let disk = rustix::fs::fstatvfs(&self.file).map_err(|error| failed(error.into()))?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free_bytes.saturating_sub(bytes) < self.disk.limits.free_bytes_min {
            return Err(cannot_spill("the disk of query_frontend.spill_path is nearly full"));
        }
        Ok(())
    }

    /// Returns the place of `data`.
    fn append(&self, data: &[u8]) -> Result<Range<u64>> {
        let bytes = data.len() as u64;
        self.check_free(bytes)?;
        self.disk.take(bytes)?;
        // A failed write counts too, since a part of it may be on the disk.
        let start = self.length.fetch_add(bytes, SeqCst);
        self.disk.written.inc_by(bytes);
        self.file.write_all_at(data, start).map_err(failed)?;
        Ok(start..start + bytes)
    }

    fn read(&self, place: Range<u64>) -> Result<Bytes> {
        let mut data = vec![0; (place.end - place.start) as usize];
        self.file.read_exact_at(&mut data, place.start).map_err(failed)?;
        Ok(data.into())
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let bytes = *self.length.get_mut();
        self.disk.bytes.fetch_sub(bytes, SeqCst);
        self.disk.shown_bytes.sub(bytes as i64);
        self.disk.files.fetch_sub(1, SeqCst);
    }
}

/// What DataFusion takes for a file: the places of one writer in an open file.
#[derive(Clone)]
struct Part {
    file: Arc<OpenFile>,
    places: Arc<Mutex<Vec<Range<u64>>>>,
}

impl Part {
    fn of(file: Arc<OpenFile>) -> Arc<Self> {
        Arc::new(Self { file, places: Arc::default() })
    }
}

impl SpillFile for Part {
    fn size(&self) -> Option<u64> {
        Some(self.places.lock().iter().map(|place| place.end - place.start).sum())
    }

    fn read_stream(&self) -> DataFusionResult<BoxStream<'static, DataFusionResult<Bytes>>> {
        let part = self.clone();
        let pieces = (0..).map_while(move |at: usize| {
            let place = part.places.lock().get(at)?.clone();
            Some(part.file.read(place).map_err(DataFusionError::from))
        });
        Ok(stream::iter(pieces).boxed())
    }

    fn open_writer(&self) -> DataFusionResult<Box<dyn SpillWriter>> {
        Ok(Box::new(Writer(BufWriter::with_capacity(BUFFER_BYTES, self.clone()))))
    }
}

impl Write for Part {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(BUFFER_BYTES)];
        let place = self.file.append(data).map_err(io::Error::other)?;
        self.places.lock().push(place);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Writer(BufWriter<Part>);

impl Write for Writer {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl SpillWriter for Writer {
    fn finish(&mut self) -> DataFusionResult<()> {
        Ok(self.flush()?)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use futures::TryStreamExt;

    use super::*;

    fn disk(folder: &Path, change: fn(&mut SpillLimits)) -> Arc<SpillDisk> {
        let folder = folder.join("spill");
        let mut limits =
            SpillLimits { folder, bytes_max: 300_000, free_bytes_min: 0, files_max: 2 };
        change(&mut limits);
        SpillDisk::new(limits, &Registry::new()).unwrap()
    }

    fn write(file: &Arc<dyn SpillFile>, data: &[u8]) -> io::Result<()> {
        let mut writer = file.open_writer().unwrap();
        writer.write_all(data)?;
        writer.flush()
    }

    #[tokio::test]
    async fn files_have_no_name_and_share_the_quota_until_they_are_closed() {
        let folder = tempfile::tempdir().unwrap();
        let disk = disk(folder.path(), |_| {});
        let data: Vec<u8> = (0..200_000_u32).map(|at| (at % 251) as u8).collect();
        let [first, second] = [(); 2].map(|()| disk.create().unwrap());
        write(&first, &data).unwrap();
        let read: Vec<Bytes> = first.read_stream().unwrap().try_collect().await.unwrap();
        assert!(read.concat() == data);
        assert_eq!(std::fs::read_dir(folder.path().join("spill")).unwrap().count(), 0);
        let refused = write(&second, &data).unwrap_err().to_string();
        assert!(refused.contains("300000 bytes (query_frontend.max_spill_bytes)"), "{refused}");
        assert!(!disk.is_usable(), "two files are open");
        drop(first);
        write(&second, &data).unwrap();
        assert!(disk.is_usable());
        drop(second);
        assert_eq!((disk.shown_bytes.get(), disk.written.get()), (0, 400_000));
        assert_eq!((disk.bytes.load(SeqCst), disk.files.load(SeqCst)), (0, 0));
    }

    #[tokio::test]
    async fn parts_with_interleaved_writes_share_one_open_file() {
        let folder = tempfile::tempdir().unwrap();
        let (disk, shared) = (disk(folder.path(), |_| {}), SharedFile::default());
        let parts: Vec<_> = (0..10).map(|_| disk.create_in(&shared).unwrap()).collect();
        for round in 0..3 {
            (0..).zip(&parts).for_each(|(at, part)| write(part, &[at, round]).unwrap());
        }
        assert_eq!(disk.files.load(SeqCst), 1);
        for (at, part) in (0..).zip(parts) {
            let read: Vec<Bytes> = part.read_stream().unwrap().try_collect().await.unwrap();
            assert_eq!(read.concat(), [at, 0, at, 1, at, 2]);
        }
        assert_eq!((disk.bytes.load(SeqCst), disk.files.load(SeqCst)), (0, 0));
    }

    #[test]
    fn the_last_free_space_is_left_for_the_wal() {
        let folder = tempfile::tempdir().unwrap();
        let disk = disk(folder.path(), |limits| limits.free_bytes_min = u64::MAX);
        let refused = disk.create().err().unwrap();
        assert!(refused.message().contains("nearly full"), "{refused}");
        assert_eq!(disk.files.load(SeqCst), 0);
    }
}
