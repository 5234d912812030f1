//! A disk cache for objects that never change. [`CachedStore`] reads them from the [`DiskCache`]
//! first and gets the rest from the store below.
//!
//! Each object has one file in the cache's folder (`file` describes the format). Files are written
//! by a separate thread, so a slow disk delays no answer. If the disk fails, reads go to the store.
//! Several processes may share a folder. They lock a file while they append to it, and each may
//! remove the files that were not used for the longest time.
//!
//! The crate `foyer` is a disk cache too, but does not fit: only one process can use its folder,
//! and it removes the oldest entries instead of the least recently used ones.

mod file;
mod queue;

use std::{
    collections::HashMap,
    fmt,
    fs::{self, File, OpenOptions},
    io,
    ops::Range,
    path::{Path as FilePath, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
        mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use file::Pieces;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use object_store::{
    Attributes, CopyOptions, GetOptions, GetRange, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, RenameOptions, Result, path::Path,
};
use parking_lot::Mutex;
use prometheus::{IntCounter, IntGauge, Registry};
use queue::{Append, NameTest, POSTPONED_FOR, Queue, Write};
use skein_base::{
    clock::{Clock, SystemClock},
    error,
    metrics::Register,
};
use tokio::sync::oneshot;

/// The most bytes of a cache whose size is not set.
const BYTES_MAX_DEFAULT: u64 = 10_000_000_000;
/// A cache whose size is not set takes at most this fraction of the free disk.
const FREE_DISK_DIVISOR: u64 = 10;
/// Any cache leaves as much free space on the disk as it uses, because the write-ahead log may need
/// it.
const DISK_DIVISOR: u64 = 2;
/// Eviction frees this additional fraction of the cache, so that it does not run for each write.
const EVICTED_DIVISOR: u64 = 8;
/// After a process has written this fraction of the cache, it checks how much others have written.
const LISTING_DIVISOR: u64 = 64;
/// One object takes at most this fraction of the cache.
const OBJECT_DIVISOR: u64 = 4;
/// The most writes that may wait for the disk. Further ones are dropped. Their ranges are cached
/// when they are read from the store again.
const WRITES_MAX: usize = 4096;
const WAITING_BYTES_MAX: usize = 128 << 20;
/// If an object has at most this size, writing what was read of it is postponed (see `queue`).
const SMALL_OBJECT_BYTES: u64 = 256 << 10;
/// The space that is reserved per write for the headers of its pieces (see `file`).
const HEADS_BYTES: u64 = 4096;
/// The time at which a file was last used is recorded as its modification time, at most once in
/// this period. Other processes and the next start read it there.
const USE_PERIOD: Duration = Duration::from_secs(60);

/// The counters of a [`DiskCache`].
#[derive(Debug, Clone)]
pub struct CacheMetrics {
    hits: IntCounter,
    misses: IntCounter,
    read_bytes: IntCounter,
    evictions: IntCounter,
    failures: IntCounter,
    bytes: IntGauge,
}

impl CacheMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> error::Result<Self> {
        Ok(Self {
            hits: registry
                .counter("skein_disk_cache_hits_total", "Ranges read from the disk cache")?,
            misses: registry.counter(
                "skein_disk_cache_misses_total",
                "Ranges that were not in the disk cache",
            )?,
            read_bytes: registry
                .counter("skein_disk_cache_read_bytes_total", "Bytes read from the disk cache")?,
            evictions: registry.counter(
                "skein_disk_cache_evictions_total",
                "Objects evicted from the disk cache",
            )?,
            failures: registry.counter(
                "skein_disk_cache_failures_total",
                "Failed disk cache writes and corrupt entries",
            )?,
            bytes: registry.gauge("skein_disk_cache_bytes", "Size of the disk cache")?,
        })
    }

    /// Returns the number of ranges that were found.
    pub fn hits(&self) -> u64 {
        self.hits.get()
    }

    /// Returns the number of ranges that were not found.
    pub fn misses(&self) -> u64 {
        self.misses.get()
    }

    /// Returns the number of objects that were removed to make room.
    pub fn evictions(&self) -> u64 {
        self.evictions.get()
    }
}

/// A folder with parts of objects. Clones share it.
#[derive(Debug, Clone)]
pub struct DiskCache {
    files: Arc<Files>,
    writes: SyncSender<Write>,
}

#[derive(Debug)]
struct Files {
    folder: PathBuf,
    bytes_max: u64,
    /// The known files, by name.
    known: Mutex<HashMap<String, Arc<KnownFile>>>,
    /// The size of all files at the last check, plus what this process has written since.
    bytes: AtomicU64,
    written_since_look: AtomicU64,
    waiting_bytes: AtomicUsize,
    has_warned: AtomicBool,
    metrics: CacheMetrics,
}

#[derive(Debug, Default)]
struct KnownFile {
    pieces: Mutex<Pieces>,
    used_unix_nano: AtomicU64,
    /// The time of the last use that the file's modification time records.
    noted_unix_nano: AtomicU64,
}

impl DiskCache {
    /// Opens a folder, and creates it if necessary. `bytes_max` limits its size. None means 10 GB
    /// or a tenth of the free disk, whichever is less. Returns None, which means no cache, if the
    /// size is 0, the folder is not writable or the writing thread cannot be started.
    pub fn open(folder: &FilePath, bytes_max: Option<u64>, metrics: CacheMetrics) -> Option<Self> {
        if bytes_max == Some(0) {
            return None;
        }
        let (files, receiver, writes) = match Files::open(folder, bytes_max, metrics) {
            Ok(files) => {
                let (writes, receiver) = sync_channel(WRITES_MAX);
                (Arc::new(files), receiver, writes)
            }
            Err(error) => {
                tracing::warn!(folder = %folder.display(), %error, "disk cache disabled: its directory is not writable");
                return None;
            }
        };
        let writer = std::thread::Builder::new().name("disk-cache".into()).spawn({
            let files = files.clone();
            move || {
                yield_to_queries();
                files.write_all(receiver);
            }
        });
        if let Err(error) = writer {
            tracing::warn!(%error, "disk cache disabled: failed to start its thread");
            return None;
        }
        tracing::info!(folder = %folder.display(), bytes_max = files.bytes_max, bytes = files.bytes.load(Ordering::Relaxed), "disk cache opened");
        Some(Self { files, writes })
    }

    /// Waits until everything that was read or written before is on the disk.
    pub async fn settle(&self) {
        let (done, settled) = oneshot::channel();
        let writes = self.writes.clone();
        // The queue may be full, and then this call blocks.
        let sent = tokio::task::spawn_blocking(move || writes.send(Write::Settle(done)).is_ok());
        if matches!(sent.await, Ok(true)) {
            drop(settled.await);
        }
    }

    /// Returns the ranges that are cached, and None for the others.
    async fn read(&self, name: &str, ranges: Vec<Range<u64>>) -> Vec<Option<Bytes>> {
        let count = ranges.len();
        let found = self.read_file(name, move |files, name| files.read(name, &ranges)).await;
        let found = found.unwrap_or_else(|| vec![None; count]);
        self.count(&found);
        found
    }

    /// Returns the place of `range` in the object, the length of the object, and the bytes. If
    /// `range` is None, this is the whole object. Returns None unless the length and all of the
    /// bytes are cached.
    async fn read_object(
        &self,
        name: &str,
        range: Option<GetRange>,
    ) -> Option<(Range<u64>, u64, Bytes)> {
        let read = self.read_file(name, move |files, name| files.read_object(name, range));
        let found = read.await.flatten();
        self.count(&[found.as_ref().map(|(_, _, bytes)| bytes.clone())]);
        found
    }

    /// Runs `read` on a thread that may wait for the disk. Returns None if the file does not exist.
    async fn read_file<T: Send + 'static>(
        &self,
        name: &str,
        read: impl FnOnce(&Files, &str) -> T + Send + 'static,
    ) -> Option<T> {
        // A first query misses hundreds of files at once. Starting a thread for each would cost more
        // than this look-up, which the system mostly answers from memory.
        let is_known = self.files.known.lock().contains_key(name);
        if !is_known && !self.files.folder.join(name).exists() {
            return None;
        }
        let (files, name) = (self.files.clone(), name.to_owned());
        tokio::task::spawn_blocking(move || read(&files, &name)).await.ok()
    }

    fn count(&self, found: &[Option<Bytes>]) {
        let metrics = &self.files.metrics;
        let hits = found.iter().flatten().count();
        metrics.hits.inc_by(hits as u64);
        metrics.misses.inc_by((found.len() - hits) as u64);
        metrics.read_bytes.inc_by(found.iter().flatten().map(|bytes| bytes.len() as u64).sum());
    }

    /// Queues a part of an object for the cache, or drops it if the queue is full. `object_bytes`
    /// is the size of the object, if it is known.
    fn keep(&self, name: &str, start: u64, bytes: Bytes, object_bytes: Option<u64>) {
        let append = Append { name: name.to_owned(), start, bytes, object_bytes };
        self.queue(append.bytes.len(), Write::Append(append));
    }

    /// Queues a part of an object that its reader keeps in memory. It is written a little later.
    fn keep_later(&self, name: String, start: u64, bytes: Bytes, object_bytes: u64) {
        let append = Append { name, start, bytes, object_bytes: Some(object_bytes) };
        self.queue(append.bytes.len(), Write::Postponed(append));
    }

    /// Queues a write of `length` bytes, or drops it if the queue is full.
    fn queue(&self, length: usize, write: Write) {
        let waiting = self.files.waiting_bytes.fetch_add(length, Ordering::Relaxed);
        if waiting + length > WAITING_BYTES_MAX || self.writes.try_send(write).is_err() {
            self.files.waiting_bytes.fetch_sub(length, Ordering::Relaxed);
        }
    }

    /// Removes an object that is being written again. If its file exists, returns only after it was
    /// removed, because the old bytes must never be read again.
    async fn replace(&self, name: String) {
        let is_cached = self.files.folder.join(&name).exists();
        if let Err(TrySendError::Full(remove)) = self.writes.try_send(Write::Remove(name)) {
            let writes = self.writes.clone();
            drop(tokio::task::spawn_blocking(move || writes.send(remove)).await);
        }
        if is_cached {
            self.settle().await;
        }
    }

    /// Removes an object that was deleted. If the queue is full, the file is evicted later.
    fn remove(&self, name: String) {
        drop(self.writes.try_send(Write::Remove(name)));
    }

    /// Removes all cached objects of one folder of the store, such as those of a block that cannot
    /// be read. The next read gets them from the store again. If the queue is full, they stay.
    pub fn remove_folder(&self, folder: String) {
        drop(self.writes.try_send(Write::RemoveFolder(folder)));
    }
}

impl Files {
    fn open(folder: &FilePath, bytes_max: Option<u64>, metrics: CacheMetrics) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        restrict(folder)?;
        let probe = folder.join(format!(".{}", std::process::id()));
        fs::write(&probe, [0])?;
        fs::remove_file(&probe)?;
        let files = Self {
            folder: folder.to_owned(),
            bytes_max: 0,
            known: Mutex::default(),
            bytes: AtomicU64::new(0),
            written_since_look: AtomicU64::new(0),
            waiting_bytes: AtomicUsize::new(0),
            has_warned: AtomicBool::new(false),
            metrics,
        };
        let bytes = files.list_files()?.iter().map(|file| file.bytes).sum::<u64>();
        let of_disk =
            free_bytes(folder).map_or(u64::MAX, |free| (free + bytes) / FREE_DISK_DIVISOR);
        Ok(Self { bytes_max: bytes_max.unwrap_or(BYTES_MAX_DEFAULT.min(of_disk)), ..files })
    }

    fn known(&self, name: &str) -> Arc<KnownFile> {
        self.known.lock().entry(name.to_owned()).or_default().clone()
    }

    fn read(&self, name: &str, ranges: &[Range<u64>]) -> Vec<Option<Bytes>> {
        let nothing = || vec![None; ranges.len()];
        let plan = |pieces: &Pieces| -> Vec<_> {
            ranges.iter().map(|range| pieces.plan(range.clone())).collect()
        };
        let is_complete = |plans: &Vec<Option<file::Plan>>| plans.iter().all(Option::is_some);
        self.read_with(name, plan, is_complete, |plans, file| {
            let (mut found, mut last) = (nothing(), None);
            for (found, plan) in found.iter_mut().zip(plans) {
                let Some(plan) = plan else { continue };
                match plan.read(file, &mut last)? {
                    Some(bytes) => *found = Some(bytes),
                    None => return Ok(None),
                }
            }
            Ok(Some(found))
        })
        .unwrap_or_else(nothing)
    }

    fn read_object(&self, name: &str, range: Option<GetRange>) -> Option<(Range<u64>, u64, Bytes)> {
        let plan = |pieces: &Pieces| {
            let length = pieces.object_bytes()?;
            let range = match &range {
                None => 0..length,
                // Leave a range that is out of bounds to the store, which returns the right error.
                Some(range) => range.as_range(length).ok()?,
            };
            Some((range.clone(), length, pieces.plan(range)?))
        };
        self.read_with(name, plan, Option::is_some, |found, file| {
            let Some((range, length, plan)) = found else { return Ok(Some(None)) };
            Ok(plan.read(file, &mut None)?.map(|bytes| Some((range.clone(), *length, bytes))))
        })
        .flatten()
    }

    /// Reads a cached file: `plan` chooses the pieces and `read` reads them. If a piece is missing,
    /// first looks for pieces that other processes have added. If a piece is not as expected, the
    /// file was replaced or corrupt. Then tries once more, and removes the file if that fails too.
    /// Returns None if the file does not exist or was removed.
    fn read_with<P, T>(
        &self,
        name: &str,
        plan: impl Fn(&Pieces) -> P,
        is_complete: impl Fn(&P) -> bool,
        read: impl Fn(&P, &mut File) -> io::Result<Option<T>>,
    ) -> Option<T> {
        let path = self.folder.join(name);
        let Ok(mut file) = File::open(&path) else {
            self.known.lock().remove(name);
            return None;
        };
        let known = self.known(name);
        for _ in 0..2 {
            let planned = {
                let mut pieces = known.pieces.lock();
                let mut planned = plan(&pieces);
                if !is_complete(&planned) && pieces.update(&file).is_ok() {
                    planned = plan(&pieces);
                }
                planned
            };
            if let Ok(Some(found)) = read(&planned, &mut file) {
                self.note_use(&known, &file);
                return Some(found);
            }
            *known.pieces.lock() = Pieces::default();
        }
        tracing::debug!(name, "dropped a corrupt disk cache entry");
        self.metrics.failures.inc();
        drop(fs::remove_file(&path));
        self.known.lock().remove(name);
        None
    }

    fn note_use(&self, known: &KnownFile, file: &File) {
        let now = SystemClock.now_unix_nano();
        known.used_unix_nano.store(now, Ordering::Relaxed);
        let noted = known.noted_unix_nano.load(Ordering::Relaxed);
        if Duration::from_nanos(now.saturating_sub(noted)) >= USE_PERIOD {
            known.noted_unix_nano.store(now, Ordering::Relaxed);
            // If this fails, the file is only evicted a little earlier.
            drop(file.set_modified(UNIX_EPOCH + Duration::from_nanos(now)));
        }
    }

    /// Runs the queued tasks until all clones of the [`DiskCache`] are dropped.
    fn write_all(&self, writes: Receiver<Write>) {
        for write in Queue::new(writes, &self.waiting_bytes, POSTPONED_FOR) {
            match write {
                Write::Append(append) | Write::Postponed(append) => {
                    let Append { name, start, bytes, object_bytes } = append;
                    if let Err(error) = self.append(&name, start, &bytes, object_bytes) {
                        self.metrics.failures.inc();
                        if !self.has_warned.swap(true, Ordering::Relaxed) {
                            tracing::warn!(folder = %self.folder.display(), %error, "failed to write to the disk cache; reads go to the object store");
                        }
                    }
                    self.waiting_bytes.fetch_sub(bytes.len(), Ordering::Relaxed);
                }
                Write::Remove(name) => {
                    self.known.lock().remove(&name);
                    // The file may not exist.
                    drop(fs::remove_file(self.folder.join(name)));
                }
                Write::RemoveFolder(folder) => self.remove_folder(&folder),
                Write::Erase(is_meant, done) => drop(done.send(self.erase(&*is_meant.0))),
                Write::Settle(done) => drop(done.send(())),
            }
        }
    }

    fn remove_folder(&self, folder: &str) {
        let prefix = format!("{folder}.");
        self.known.lock().retain(|name, _| !name.starts_with(&prefix));
        for entry in fs::read_dir(&self.folder).into_iter().flatten().flatten() {
            let is_meant = |name: &str| name.starts_with(&prefix) && is_cached_object(name);
            if entry.file_name().to_str().is_some_and(is_meant) {
                // Another process may have removed it already.
                drop(fs::remove_file(entry.path()));
            }
        }
    }

    /// Removes the files whose names `is_meant` accepts. Errors: a file could not be removed.
    fn erase(&self, is_meant: &dyn Fn(&str) -> bool) -> io::Result<()> {
        for file in self.list_files()?.into_iter().filter(|file| is_meant(&file.name)) {
            match fs::remove_file(self.folder.join(file.name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.list_files().map(drop)
    }

    fn append(
        &self,
        name: &str,
        start: u64,
        bytes: &Bytes,
        object_bytes: Option<u64>,
    ) -> io::Result<()> {
        self.make_room(bytes.len() as u64 + HEADS_BYTES)?;
        let path = self.folder.join(name);
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        // Other processes hold the lock only for the time of one write.
        file.lock()?;
        let known = self.known(name);
        // Work on a copy: this thread has a low priority, and readers must not wait for its write.
        let mut pieces = {
            let mut all = known.pieces.lock();
            all.update(&file)?;
            all.excerpt(start..start + bytes.len() as u64)
        };
        if file.metadata()?.len() + bytes.len() as u64 > self.bytes_max / OBJECT_DIVISOR {
            return Ok(());
        }
        let added = pieces.append(&file, start, bytes, object_bytes)?;
        known.used_unix_nano.store(SystemClock.now_unix_nano(), Ordering::Relaxed);
        self.written_since_look.fetch_add(added, Ordering::Relaxed);
        let total = self.bytes.fetch_add(added, Ordering::Relaxed) + added;
        self.metrics.bytes.set(total as i64);
        known.pieces.lock().update(&file)
    }

    /// Removes the files that were not used for the longest time, if there is no room for `bytes`
    /// more.
    fn make_room(&self, bytes: u64) -> io::Result<()> {
        let is_full = self.bytes.load(Ordering::Relaxed) + bytes > self.bytes_max;
        let must_look =
            self.written_since_look.load(Ordering::Relaxed) > self.bytes_max / LISTING_DIVISOR;
        if !is_full && !must_look {
            return Ok(());
        }
        let mut files = self.list_files()?;
        let mut total: u64 = files.iter().map(|file| file.bytes).sum();
        let of_disk =
            free_bytes(&self.folder).map_or(u64::MAX, |free| (free + total) / DISK_DIVISOR);
        let allowed = self.bytes_max.min(of_disk);
        if total + bytes > allowed {
            files.sort_by_key(|file| std::cmp::Reverse(file.used_unix_nano));
            while total + bytes > allowed - allowed / EVICTED_DIVISOR {
                let Some(oldest) = files.pop() else { break };
                // Another process may have removed it already.
                drop(fs::remove_file(self.folder.join(&oldest.name)));
                self.known.lock().remove(&oldest.name);
                self.metrics.evictions.inc();
                total -= oldest.bytes;
            }
        }
        self.bytes.store(total, Ordering::Relaxed);
        self.metrics.bytes.set(total as i64);
        Ok(())
    }

    /// Lists all files, including those of other processes, and updates the size of the cache.
    fn list_files(&self) -> io::Result<Vec<CachedFile>> {
        self.written_since_look.store(0, Ordering::Relaxed);
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            // A file can disappear between the listing and this call.
            let (Ok(name), Ok(meta)) = (entry.file_name().into_string(), entry.metadata()) else {
                continue;
            };
            if !meta.is_file() || !is_cached_object(&name) {
                continue;
            }
            let used_unix_nano = meta.modified().map_or(0, unix_nano);
            files.push(CachedFile { name, bytes: meta.len(), used_unix_nano });
        }
        // Other processes may have removed files that this process still knows. Forget those.
        let mut known = self.known.lock();
        let mut still_there = HashMap::with_capacity(known.len());
        for file in &mut files {
            if let Some((name, known)) = known.remove_entry(&file.name) {
                let used = known.used_unix_nano.load(Ordering::Relaxed);
                file.used_unix_nano = file.used_unix_nano.max(used);
                still_there.insert(name, known);
            }
        }
        *known = still_there;
        drop(known);
        let bytes = files.iter().map(|file| file.bytes).sum::<u64>();
        self.bytes.store(bytes, Ordering::Relaxed);
        self.metrics.bytes.set(bytes as i64);
        Ok(files)
    }
}

/// Returns true for the names that [`CachedStore::file_name`] makes. The folder may have files of
/// other programs, which must not be evicted.
fn is_cached_object(name: &str) -> bool {
    let Some((block, rest)) = name.split_once('.') else { return false };
    let is_hash = |hash: &str| hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    uuid::Uuid::try_parse(block).is_ok()
        && rest.rsplit_once('.').is_some_and(|(_, end)| is_hash(end))
}

struct CachedFile {
    name: String,
    bytes: u64,
    used_unix_nano: u64,
}

fn unix_nano(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, skein_base::clock::nanos)
}

/// Lowers the priority of the calling thread. A query that reads many blocks for the first time needs
/// all processors, and the cache can be filled after it.
fn yield_to_queries() {
    // On other systems, `nice` affects the whole process.
    #[cfg(target_os = "linux")]
    #[allow(unsafe_code)]
    // SAFETY: `nice` only takes a number. If it fails, the priority stays as it is.
    unsafe {
        libc::nice(15);
    }
}

/// Lets only the user of the process read the folder, because spans may be confidential.
#[cfg(unix)]
fn restrict(folder: &FilePath) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    fs::set_permissions(folder, fs::Permissions::from_mode(0o700))
}

#[cfg(not(unix))]
fn restrict(_: &FilePath) -> io::Result<()> {
    Ok(())
}

/// Returns how many bytes this user may still write to the disk, or None if the system does not
/// say.
#[cfg(unix)]
pub fn free_bytes(folder: &FilePath) -> Option<u64> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns None: only Unix reports the free bytes of a disk.
#[cfg(not(unix))]
pub fn free_bytes(_: &FilePath) -> Option<u64> {
    None
}

/// Makes a read go to the store itself. A [`CachedStore`] neither answers nor keeps it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Uncached {
    /// The cached parts of the object stay.
    Bypass,
    /// The cached parts of the object are removed, because they may be corrupt.
    Evict,
}

impl Uncached {
    /// Returns `options` for such a read.
    pub fn apply(self, mut options: GetOptions) -> GetOptions {
        options.extensions.insert(self);
        options
    }
}

/// Reads objects that never change through a [`DiskCache`].
pub struct CachedStore {
    inner: Arc<dyn ObjectStore>,
    cache: DiskCache,
    /// The name of the bucket, so that several buckets can share a folder.
    bucket: String,
    never_changes: fn(&Path) -> bool,
}

impl CachedStore {
    /// Puts `cache` before `inner`. `bucket` names the store and must be the same after a restart.
    /// `never_changes` says which objects are written only once.
    pub fn new(
        inner: Arc<dyn ObjectStore>,
        cache: DiskCache,
        bucket: String,
        never_changes: fn(&Path) -> bool,
    ) -> Self {
        Self { inner, cache, bucket, never_changes }
    }

    /// Returns the name of an object's file, or None for objects that are not cached. It begins
    /// with the last two parts of the path, so that people can find the files of a block.
    fn file_name(&self, location: &Path) -> Option<String> {
        if !(self.never_changes)(location) {
            return None;
        }
        let mut parts = location.as_ref().rsplit('/');
        let (name, folder) = (parts.next()?, parts.next().unwrap_or_default());
        // An index segment has its id in its name, not in its folder.
        let folder = if uuid::Uuid::try_parse(name).is_ok() { name } else { folder };
        let file = format!("{folder}.{name}.{}", hash_of(&self.bucket, location.as_ref()));
        // A file with another name would never be evicted.
        is_cached_object(&file).then_some(file)
    }

    /// Returns true if the cache has no object, also of other buckets.
    pub fn is_empty(&self) -> bool {
        self.cache.files.bytes.load(Ordering::Relaxed) == 0
    }

    /// Returns the path of a file beside the cached objects, in which the caller may note something
    /// about this bucket.
    pub fn note_path(&self, name: &str) -> PathBuf {
        self.cache.files.folder.join(format!("{name}-{}", hash_of(&self.bucket, name)))
    }

    /// Removes the cached objects at most two levels below the folders `prefixes` of the store, also
    /// those that wait to be written. Errors: `Unavailable` if a file stays.
    pub async fn erase(&self, prefixes: Vec<String>) -> error::Result<()> {
        let bucket = self.bucket.clone();
        // A file's name has only the last two parts of the path. Its hash shows the others.
        let is_meant = move |file: &str| {
            let Some((object, hash)) = file.rsplit_once('.') else { return false };
            let Some((folder, name)) = object.split_once('.') else { return false };
            let is_at = |path: String| hash == hash_of(&bucket, &path);
            prefixes.iter().any(|prefix| {
                is_at(format!("{prefix}/{folder}/{name}")) || is_at(format!("{prefix}/{name}"))
            })
        };
        let ((done, erased), writes) = (oneshot::channel(), self.cache.writes.clone());
        let erase = Write::Erase(NameTest(Box::new(is_meant)), done);
        // The queue may be full, and then this call blocks.
        drop(tokio::task::spawn_blocking(move || writes.send(erase).is_ok()).await);
        let erased = erased.await.unwrap_or_else(|stopped| Err(io::Error::other(stopped)));
        let folder = self.cache.files.folder.display();
        erased.map_err(|e| error::Error::unavailable(format!("emptying {folder}")).with_source(e))
    }
}

/// Returns the end of a file's name, which tells objects with the same last two parts apart.
fn hash_of(bucket: &str, path: &str) -> String {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(bucket.as_bytes());
    hasher.update(b"\0");
    hasher.update(path.as_bytes());
    format!("{:08x}", hasher.finalize())
}

impl fmt::Debug for CachedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CachedStore")
            .field("inner", &self.inner)
            .field("cache", &self.cache.files.folder)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for CachedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

/// Returns true if a read has no conditions and asks for content, not only for metadata. All other
/// reads go to the store.
fn is_plain(options: &GetOptions) -> bool {
    !options.head
        && options.version.is_none()
        && options.if_match.is_none()
        && options.if_none_match.is_none()
        && options.if_modified_since.is_none()
        && options.if_unmodified_since.is_none()
}

#[async_trait]
impl ObjectStore for CachedStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        opts: PutOptions,
    ) -> Result<PutResult> {
        let Some(name) = self.file_name(location) else {
            return self.inner.put_opts(location, payload, opts).await;
        };
        // A block that could not be finished is written again, perhaps with other bytes.
        self.cache.replace(name.clone()).await;
        let result = self.inner.put_opts(location, payload.clone(), opts).await?;
        // The writer of a block is often the first to read it.
        let (mut start, length) = (0, payload.content_length() as u64);
        for bytes in payload {
            let end = start + bytes.len() as u64;
            self.cache.keep(&name, start, bytes, Some(length));
            start = end;
        }
        Ok(result)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        if let Some(name) = self.file_name(location) {
            self.cache.replace(name).await;
        }
        self.inner.put_multipart_opts(location, opts).await
    }

    /// Returns an object. An answer from the cache has the object's length, but neither its
    /// modification time nor its ETag.
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let Some(name) = self.file_name(location).filter(|_| is_plain(&options)) else {
            return self.inner.get_opts(location, options).await;
        };
        if let Some(&uncached) = options.extensions.get::<Uncached>() {
            if uncached == Uncached::Evict {
                self.cache.replace(name).await;
            }
            return self.inner.get_opts(location, options).await;
        }
        let (range, meta, attributes, bytes) =
            match self.cache.read_object(&name, options.range.clone()).await {
                Some((range, size, bytes)) => {
                    let meta = ObjectMeta {
                        location: location.clone(),
                        last_modified: Default::default(),
                        size,
                        e_tag: None,
                        version: None,
                    };
                    (range, meta, Attributes::default(), bytes)
                }
                None => {
                    let result = self.inner.get_opts(location, options).await?;
                    let (range, meta) = (result.range.clone(), result.meta.clone());
                    let attributes = result.attributes.clone();
                    let bytes = result.bytes().await?;
                    // Small blocks, indexes and filters stay in memory after they were read.
                    if meta.size <= SMALL_OBJECT_BYTES {
                        self.cache.keep_later(name, range.start, bytes.clone(), meta.size);
                    } else {
                        self.cache.keep(&name, range.start, bytes.clone(), Some(meta.size));
                    }
                    (range, meta, attributes, bytes)
                }
            };
        let payload = GetResultPayload::Stream(futures::stream::once(async { Ok(bytes) }).boxed());
        Ok(GetResult { payload, meta, range, attributes })
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let Some(name) = self.file_name(location).filter(|_| !ranges.is_empty()) else {
            return self.inner.get_ranges(location, ranges).await;
        };
        let mut found = self.cache.read(&name, ranges.to_vec()).await;
        let missing: Vec<Range<u64>> = found
            .iter()
            .zip(ranges)
            .filter(|(found, _)| found.is_none())
            .map(|(_, range)| range.clone())
            .collect();
        if !missing.is_empty() {
            let mut read = self.inner.get_ranges(location, &missing).await?.into_iter();
            for (found, range) in found.iter_mut().zip(ranges).filter(|(found, _)| found.is_none())
            {
                *found = read.next().inspect(|bytes| {
                    self.cache.keep(&name, range.start, bytes.clone(), None);
                });
            }
        }
        Ok(found.into_iter().flatten().collect())
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let names = CachedStore {
            inner: self.inner.clone(),
            cache: self.cache.clone(),
            bucket: self.bucket.clone(),
            never_changes: self.never_changes,
        };
        self.inner
            .delete_stream(locations)
            .inspect_ok(move |location| {
                if let Some(name) = names.file_name(location) {
                    names.cache.remove(name);
                }
            })
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        if let Some(name) = self.file_name(to) {
            self.cache.replace(name).await;
        }
        self.inner.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        for name in [from, to].into_iter().filter_map(|path| self.file_name(path)) {
            self.cache.replace(name).await;
        }
        self.inner.rename_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests;
