//! The file operations that the log needs, as traits. Tests use them to simulate a full disk or a
//! failing sync.

use std::{
    fs::{File, OpenOptions},
    io::{self, IoSlice, Seek, SeekFrom, Write},
    num::NonZeroU64,
    os::unix::fs::MetadataExt,
    path::Path,
};

/// Creates and removes segment files.
pub trait SegmentStore: Send + Sync + 'static {
    /// Creates an empty file for appending. Fails if the file exists.
    fn create(&self, path: &Path) -> io::Result<Box<dyn SegmentFile>>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the creation and removal of files in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// A segment file that is being written.
pub trait SegmentFile: Send {
    /// Appends all `slices` in order. After an error, any part of them may have been written. May
    /// change the slices.
    fn write_all(&mut self, slices: &mut [IoSlice<'_>]) -> io::Result<()>;
    /// Returns after all written bytes are on the disk.
    fn sync_data(&mut self) -> io::Result<()>;
    /// Cuts the file to `bytes`. Later writes continue there.
    fn truncate(&mut self, bytes: u64) -> io::Result<()>;
    /// Advises the kernel to drop the first `bytes` from the page cache. They must be synced.
    fn evict(&self, _bytes: NonZeroU64) {}
    /// Returns true if the file was deleted. Writes still succeed then, but no replay finds them.
    fn is_deleted(&self) -> bool {
        false
    }
}

/// The real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct Disk;

impl SegmentStore for Disk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn SegmentFile>> {
        Ok(Box::new(OpenOptions::new().write(true).create_new(true).open(path)?))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }
}

impl SegmentFile for File {
    fn write_all(&mut self, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            match self.write_vectored(slices) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut slices, written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync_data(&mut self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)?;
        self.seek(SeekFrom::Start(bytes)).map(drop)
    }

    #[cfg(target_os = "linux")]
    fn evict(&self, bytes: NonZeroU64) {
        // Ignore the error: pages that stay cost only memory.
        let _ = rustix::fs::fadvise(self, 0, Some(bytes), rustix::fs::Advice::DontNeed);
    }

    fn is_deleted(&self) -> bool {
        self.metadata().is_ok_and(|file| file.nlink() == 0)
    }
}
