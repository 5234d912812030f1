//! The write-ahead log on disk, for a process that does not have its log in the object store.
//! [`log`](crate::log) compares the two kinds of logs. All tenants share it. A request is
//! acknowledged only after its record is in the log and synced. The log is read once, when the
//! process starts. `FORMAT.md` in this folder describes its bytes.
//!
//! One thread writes (group commit):
//!
//! ```text
//! append ┐
//! append ┼─▶ queue ─▶ writer thread: one write, one sync ─▶ all appends return
//! append ┘
//! ```
//!
//! If the disk is slow, each sync serves more records, so the number of requests per second stays
//! high. A sync costs more CPU than a small request, so the writer also waits up to 2 ms for as many
//! records as there were concurrent senders at the last sync. A single sender never waits, nor does a
//! large record.
//!
//! Synced records are evicted from the page cache. So the kernel reuses a few pages for the log, and does
//! not allocate new ones for every record. In a virtual machine, each new page may cost a fault in the host.
//!
//! Invariant WAL-1: after any crash, a replay returns every record whose append was acknowledged.
//! With [`SyncMode::Always`] this includes a crash of the machine. Invariant WAL-2: a record whose
//! append failed is cut from the file. If the disk refuses to cut the file, too, a replay may still
//! return the record. Invariant WAL-3: a process only appends to segments that it has created, and
//! the current segment is never removed. Lock order: `active` before `queue` and `sizes`.

mod file;
mod format;
mod quarantine;
mod recovery;
mod sizes;
#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    fmt,
    fs::{File, TryLockError},
    io::{self, BufReader, IoSlice},
    num::NonZeroU64,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use serde::Deserialize;
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    tenant::TenantId,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

pub(crate) use self::format::HEAD_BLOCK_MARK;
use self::format::{Record, SEGMENT_HEADER_BYTES, segment_header};
pub use self::{
    file::{Disk, SegmentFile, SegmentStore},
    format::{Damage, Records, ReplayReport, scan},
    sizes::{Audit, acknowledged_bytes, lost_bytes},
};
use crate::metrics::WalMetrics;

/// When records are synced to the disk (`wal.sync`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SyncMode {
    /// Before they are acknowledged. No acknowledged record is lost if the machine crashes.
    #[default]
    Always,
    /// Once per [`WalSettings::sync_interval`]. No record is lost if the process crashes. A crash
    /// of the machine may lose the records of one interval.
    Batch,
    /// When the kernel chooses. No record is lost if the process crashes.
    Never,
}

/// The settings of the log.
#[derive(Debug, Clone)]
pub struct WalSettings {
    /// The folder of the log. It is created if it does not exist.
    pub dir: PathBuf,
    /// When to sync records.
    pub sync: SyncMode,
    /// The time between syncs with [`SyncMode::Batch`].
    pub sync_interval: Duration,
    /// A segment of at least this size is closed before the next batch.
    pub segment_bytes_max: u64,
    /// The most records that may wait in the queue. Further appends wait outside of it.
    pub queue_records_max: usize,
    /// The most payload bytes that may wait in the queue, and so the size of the largest batch. A
    /// larger record is accepted only if the queue is empty.
    pub queue_bytes_max: usize,
}

impl WalSettings {
    /// Returns the default settings for a log in `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            sync: SyncMode::default(),
            sync_interval: Duration::from_millis(100),
            segment_bytes_max: 128 << 20,
            queue_records_max: 4096,
            queue_bytes_max: 64 << 20,
        }
    }
}

/// The number of a segment. Numbers grow, but they repeat if the directory is rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(u64);

impl SegmentId {
    /// Returns the segment with this number.
    pub fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the number.
    pub fn get(self) -> u64 {
        self.0
    }

    fn file_name(self) -> String {
        format!("{:020}.wal", self.0)
    }

    fn of_file_name(name: &str) -> Option<Self> {
        let digits = name.strip_suffix(".wal")?;
        let plain = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
        plain.then(|| digits.parse().ok().map(Self)).flatten()
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Returns the segments in a folder, oldest first.
fn segments_in(dir: &Path) -> io::Result<Vec<SegmentId>> {
    let mut segments = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        segments.extend(entry?.file_name().to_str().and_then(SegmentId::of_file_name));
    }
    segments.sort_unstable();
    Ok(segments)
}

/// Opens the segments in `dir` for reading, oldest first, each with its present size. Takes no
/// lock, so another process may be writing the log. Leaves out segments that the other process
/// removes in the meantime, because their spans are in blocks. Errors: `Unavailable`.
pub fn open_segments(dir: &Path) -> Result<Vec<(SegmentId, File, u64)>> {
    let failed =
        |error: io::Error| unavailable(format!("reading the segments in {}", dir.display()), error);
    let mut opened = Vec::new();
    for segment in segments_in(dir).map_err(failed)? {
        let file = File::open(dir.join(segment.file_name()));
        match file.and_then(|file| Ok((file.metadata()?.len(), file))) {
            Ok((bytes, file)) => opened.push((segment, file, bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(opened)
}

/// The log. Share it in an `Arc`. Dropping it writes the waiting records and stops the writer.
#[derive(Debug)]
pub struct Wal {
    shared: Arc<WalState>,
    writer: Mutex<Option<JoinHandle<()>>>,
    audit: Audit,
    /// Keeps the lock that excludes other processes.
    _lock: File,
}

struct WalState {
    settings: WalSettings,
    metrics: WalMetrics,
    store: Arc<dyn SegmentStore>,
    active: Mutex<Active>,
    sizes: Mutex<sizes::Sizes>,
    queue: Mutex<Queue>,
    arrived: Condvar,
    slots: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl fmt::Debug for WalState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalState").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// While the disk refuses records, the server's log says so each time this has passed.
const REFUSALS_LOGGED_EVERY: Duration = Duration::from_secs(60);

/// The longest that the writer waits for further records before a sync.
const GROUP_WAIT_MAX: Duration = Duration::from_millis(2);

/// A batch of this size is worth a sync of its own.
const GROUP_BYTES: usize = 64 << 10;

/// Synced bytes are evicted from the page cache in steps of this size. The next write would have to read a partly
/// written page again, so the step is a multiple of all usual page sizes.
const EVICTION_BYTES: u64 = 2 << 20;

/// The segment that receives the next batch.
struct Active {
    id: SegmentId,
    /// The number of the next segment.
    next: SegmentId,
    /// None after an error made the segment unusable.
    file: Option<Box<dyn SegmentFile>>,
    /// The size of the file up to the end of the last acknowledged batch.
    good_bytes: u64,
    /// True if the segment has bytes that are not synced yet.
    dirty: bool,
    /// This many bytes at the start of the file were evicted from the page cache.
    evicted_bytes: u64,
}

impl Active {
    /// Evicts the synced bytes from the page cache, in steps of [`EVICTION_BYTES`].
    fn evict_synced(&mut self) {
        let end = self.good_bytes - self.good_bytes % EVICTION_BYTES;
        if !self.dirty
            && end > self.evicted_bytes
            && let Some(file) = &self.file
            && let Some(bytes) = NonZeroU64::new(end)
        {
            file.evict(bytes);
            self.evicted_bytes = end;
        }
    }
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Append>,
    waiting_bytes: usize,
    /// The number of appends that were under way at the end of the last sync.
    senders: usize,
    closed: bool,
}

impl Queue {
    /// Returns true if it does not pay to wait for further records.
    fn has_whole_group(&self) -> bool {
        self.waiting.len() >= self.senders || self.waiting_bytes >= GROUP_BYTES || self.closed
    }
}

struct Append {
    record: Record,
    done: oneshot::Sender<Result<SegmentId>>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl Wal {
    /// Opens the log in `settings.dir`: locks the folder, begins a new segment, and returns the
    /// segments of earlier runs, oldest first. These are never written again; replay them and
    /// remove them later. If the disk is full, the log opens all the same, so that queries work.
    /// Appends then fail until there is room. Errors: `Unavailable` if the folder cannot be
    /// created, listed or written, or if another process uses it.
    pub fn open(settings: WalSettings, metrics: WalMetrics) -> Result<(Self, Vec<SegmentId>)> {
        Self::open_on(Arc::new(Disk), settings, metrics)
    }

    /// Like [`Wal::open`], but writes through `store`.
    pub fn open_on(
        store: Arc<dyn SegmentStore>,
        settings: WalSettings,
        metrics: WalMetrics,
    ) -> Result<(Self, Vec<SegmentId>)> {
        let dir = &settings.dir;
        let doing =
            |what: &str, error: io::Error| unavailable(format!("{what} {}", dir.display()), error);
        std::fs::create_dir_all(dir).map_err(|error| doing("creating directory", error))?;
        let lock = File::create(dir.join("lock")).map_err(|error| doing("locking", error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Error::unavailable(format!(
                "another process uses the directory {}: is Skein running already?",
                dir.display()
            )),
            TryLockError::Error(error) => doing("locking", error),
        })?;
        let old = segments_in(dir).map_err(|error| doing("listing", error))?;
        metrics.segments.set(old.len() as i64);
        let last = old.last().map_or(0, |id| id.0);
        let (sizes, audit) = sizes::Sizes::open(dir, &old);
        let shared = Arc::new(WalState {
            sizes: Mutex::new(sizes),
            active: Mutex::new(Active {
                id: SegmentId(last),
                next: SegmentId(last + 1),
                file: None,
                good_bytes: 0,
                dirty: false,
                evicted_bytes: 0,
            }),
            queue: Mutex::default(),
            arrived: Condvar::new(),
            slots: Arc::new(Semaphore::new(
                settings.queue_records_max.clamp(1, Semaphore::MAX_PERMITS),
            )),
            bytes: Arc::new(Semaphore::new(
                settings.queue_bytes_max.clamp(1, Semaphore::MAX_PERMITS),
            )),
            settings,
            metrics,
            store,
        });
        {
            let mut active = shared.active.lock();
            match shared.create_segment(&mut active) {
                // The segment must leave a file, although it is empty. The audit of the next start
                // relies on each run having begun a segment.
                Err(error) if is_full(&error) && shared.leave_empty(&mut active) => {
                    tracing::error!(folder = %shared.settings.dir.display(), %error, "the WAL disk is full: spans are rejected until space is freed");
                }
                created => created.map_err(|error| refused(SegmentId(last + 1), &error))?,
            }
        }
        let writer = std::thread::Builder::new()
            .name("wal-writer".into())
            .spawn({
                let stop = StopAtExit(shared.clone());
                move || stop.0.write_batches()
            })
            .map_err(|error| unavailable("starting the WAL writer".into(), error))?;
        Ok((Self { shared, writer: Mutex::new(Some(writer)), audit, _lock: lock }, old))
    }

    /// Returns what had happened to the directory when it was opened.
    pub fn audit(&self) -> Audit {
        self.audit
    }

    /// Returns the directory.
    pub fn dir(&self) -> &Path {
        &self.shared.settings.dir
    }

    /// Returns the segment that receives the next record.
    pub fn current_segment(&self) -> SegmentId {
        self.shared.active.lock().id
    }

    /// Returns all segments in the folder, oldest first. Errors: `Unavailable`.
    pub fn segments(&self) -> Result<Vec<SegmentId>> {
        let dir = &self.shared.settings.dir;
        segments_in(dir).map_err(|error| unavailable(format!("listing {}", dir.display()), error))
    }

    /// Calls `visit` for each good record of `segment`, in the order of the appends. Damage is
    /// counted and reported. Errors: only those of `visit`, which end the replay.
    pub fn replay(
        &self,
        segment: SegmentId,
        visit: impl FnMut(&TenantId, Bytes) -> Result<()>,
    ) -> Result<ReplayReport> {
        let path = self.shared.path(segment);
        let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let report = match opened {
            Ok((file_bytes, file)) => {
                scan(BufReader::with_capacity(1 << 18, file), file_bytes, visit)?
            }
            Err(error) => ReplayReport {
                damage: Some(Damage::Unreadable(error.kind())),
                ..ReplayReport::default()
            },
        };
        let report = self.shared.sizes.lock().check(segment, report);
        let metrics = &self.shared.metrics;
        metrics.replayed_records.inc_by(report.records);
        if report.damage.is_some() {
            metrics.truncated_records.inc();
            metrics.truncated_bytes.inc_by(report.lost_bytes);
        }
        Ok(report)
    }

    /// Keeps a corrupt segment under another name, and returns that path. Errors: `Unavailable`.
    pub fn quarantine(&self, segment: SegmentId) -> Result<PathBuf> {
        let path = self.shared.path(segment);
        quarantine::keep(&path).map_err(|error| {
            unavailable(format!("quarantining corrupt segment {}", path.display()), error)
        })
    }

    /// Removes the segments that were quarantined before the given time. Errors: `Unavailable`.
    pub fn remove_quarantined(&self, before_unix_seconds: u64) -> Result<()> {
        let dir = &self.shared.settings.dir;
        quarantine::remove_before(dir, before_unix_seconds).map_err(|error| {
            unavailable(format!("removing corrupt segments from {}", dir.display()), error)
        })
    }

    /// Appends `payload`, given as pieces that follow each other. Returns the segment that has it,
    /// after the record is as durable as [`SyncMode`] promises. Waits while the queue is full.
    /// Copies nothing. Once the record is in the queue, dropping this future does not remove it.
    /// Errors: `Unavailable` if the disk is full or failing, or if the log is closed; `Invalid` if
    /// the payload is too large for a record.
    pub async fn append(&self, tenant: &TenantId, payload: Vec<Bytes>) -> Result<SegmentId> {
        let shared = &self.shared;
        let record = Record::new(tenant.clone(), payload)?;
        let bytes = record.payload_bytes.min(shared.settings.queue_bytes_max).max(1) as u32;
        let permits = [
            shared.slots.clone().acquire_owned().await.map_err(closed)?,
            shared.bytes.clone().acquire_many_owned(bytes).await.map_err(closed)?,
        ];
        let (done, answer) = oneshot::channel();
        let wakes_writer = {
            let mut queue = shared.queue.lock();
            if queue.closed {
                return Err(closed(()));
            }
            queue.waiting_bytes += record.payload_bytes;
            queue.waiting.push_back(Append { record, done, _permits: permits });
            queue.waiting.len() == 1 || queue.has_whole_group()
        };
        shared.metrics.queue_records.inc();
        if wakes_writer {
            shared.arrived.notify_one();
        }
        answer.await.map_err(closed)?
    }

    /// Closes the current segment, begins the next one, and returns the id of the closed one.
    /// Appends that were acknowledged before are in the closed segment or an earlier one; appends
    /// that start afterwards are in a later one. If the current segment is empty, it stays, and the
    /// id of the segment before it is returned. Blocks until the current batch is written and, with
    /// [`SyncMode::Batch`], synced. Errors: `Unavailable` if the next segment cannot be created;
    /// then the current one stays.
    pub fn rotate(&self) -> Result<SegmentId> {
        let mut active = self.shared.active.lock();
        if active.file.is_some() && active.good_bytes == SEGMENT_HEADER_BYTES as u64 {
            return Ok(SegmentId(active.id.0 - 1));
        }
        let closed = active.id;
        self.shared.begin_segment(&mut active)?;
        Ok(closed)
    }

    /// Removes a closed segment. Succeeds if it does not exist. Errors: `Internal` for the current
    /// segment; `Unavailable` if the file system refuses.
    pub fn remove(&self, segment: SegmentId) -> Result<()> {
        let shared = &self.shared;
        if segment >= shared.active.lock().id {
            return Err(Error::internal(format!(
                "WAL segment {segment} is in use and cannot be removed"
            )));
        }
        shared.sizes.lock().forget(|id| id == segment);
        let removed = shared
            .store
            .remove(&shared.path(segment))
            .and_then(|()| shared.store.sync_dir(&shared.settings.dir));
        match removed {
            Ok(()) => shared.metrics.segments.dec(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(unavailable(format!("removing WAL segment {segment}"), error));
            }
        }
        Ok(())
    }

    /// Refuses further appends, writes those that wait, and stops the writer. Blocks until this is
    /// done. A second call does nothing.
    pub fn close(&self) {
        self.shared.stop_taking();
        if let Some(writer) = self.writer.lock().take()
            && writer.join().is_err()
        {
            tracing::error!("write-ahead log writer panicked");
        }
        // The ingester has flushed the spans of the files that were deleted while it ran.
        self.shared.sizes.lock().forget(|id| !self.shared.path(id).exists());
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.close();
    }
}

/// Closes the queue when the writer thread ends, even by a panic. Otherwise appends would wait for
/// ever.
struct StopAtExit(Arc<WalState>);

impl Drop for StopAtExit {
    fn drop(&mut self) {
        self.0.stop_taking();
        self.0.queue.lock().waiting.clear();
    }
}

impl WalState {
    fn stop_taking(&self) {
        self.queue.lock().closed = true;
        self.slots.close();
        self.bytes.close();
        self.arrived.notify_one();
    }

    fn path(&self, segment: SegmentId) -> PathBuf {
        self.settings.dir.join(segment.file_name())
    }

    /// Runs in the writer thread.
    fn write_batches(&self) {
        let mut batch = Vec::new();
        let mut synced_at = Stopwatch::start();
        let mut logged_at = None;
        loop {
            let closed = self.wait_for_appends(&mut batch, synced_at);
            if !batch.is_empty() {
                let mut active = self.active.lock();
                let written = self.write_batch(&mut active, &batch);
                drop(active);
                if self.settings.sync == SyncMode::Always {
                    let mut queue = self.queue.lock();
                    queue.senders = batch.len() + queue.waiting.len();
                }
                self.log_refusals(&written, &mut logged_at);
                self.answer(&mut batch, written);
            }
            if closed {
                break;
            }
            if self.settings.sync == SyncMode::Batch
                && synced_at.elapsed() >= self.settings.sync_interval
            {
                self.sync_dirty(&mut self.active.lock());
                synced_at = Stopwatch::start();
            }
            // This comes after the answers, so that their senders do not wait for it.
            self.active.lock().evict_synced();
        }
        if self.settings.sync != SyncMode::Never {
            self.sync_dirty(&mut self.active.lock());
        }
    }

    /// Moves all waiting appends into `batch`. Sleeps while there is nothing to do. Returns true if
    /// the log is closed and no more appends will come.
    fn wait_for_appends(&self, batch: &mut Vec<Append>, synced_at: Stopwatch) -> bool {
        let mut queue = self.queue.lock();
        while queue.waiting.is_empty() && !queue.closed {
            if self.settings.sync == SyncMode::Batch {
                let rest = self.settings.sync_interval.saturating_sub(synced_at.elapsed());
                if self.arrived.wait_for(&mut queue, rest).timed_out() {
                    break;
                }
            } else {
                self.arrived.wait(&mut queue);
            }
        }
        self.arrived.wait_while_for(&mut queue, |queue| !queue.has_whole_group(), GROUP_WAIT_MAX);
        queue.waiting_bytes = 0;
        batch.extend(queue.waiting.drain(..));
        self.metrics.queue_records.sub(batch.len() as i64);
        queue.closed
    }

    /// Logs when the disk begins to refuse records, that it still does, and when it has taken one
    /// again. `logged_at` is the time of the last such line, or None if the disk takes records.
    fn log_refusals(&self, written: &Result<SegmentId, String>, logged_at: &mut Option<Stopwatch>) {
        match written {
            Err(error) if logged_at.is_none_or(|last| last.elapsed() >= REFUSALS_LOGGED_EVERY) => {
                tracing::error!(folder = %self.settings.dir.display(), %error, "failed to write to the WAL; rejecting spans");
                *logged_at = Some(Stopwatch::start());
            }
            Ok(_) if logged_at.take().is_some() => {
                tracing::info!("WAL writes have recovered");
            }
            _ => {}
        }
    }

    fn answer(&self, batch: &mut Vec<Append>, written: Result<SegmentId, String>) {
        let counter =
            if written.is_ok() { &self.metrics.records } else { &self.metrics.refused_records };
        counter.inc_by(batch.len() as u64);
        for append in batch.drain(..) {
            // Ignore the error: a receiver that is gone has cancelled its request.
            drop(append.done.send(written.clone().map_err(Error::unavailable)));
        }
    }

    /// Writes a batch and, with [`SyncMode::Always`], syncs it. After an error, none of it is left
    /// in the file (WAL-2).
    fn write_batch(&self, active: &mut Active, batch: &[Append]) -> Result<SegmentId, String> {
        if active.file.as_ref().is_some_and(|file| file.is_deleted()) {
            self.give_up(active, "writing", &io::Error::other("the file was deleted"));
        }
        if active.file.is_none()
            || active.good_bytes
                >= self.settings.segment_bytes_max.max(SEGMENT_HEADER_BYTES as u64 + 1)
        {
            self.begin_segment(active).map_err(|error| error.to_string())?;
        }
        let file = active.file.as_mut().ok_or("write-ahead log: no segment")?;
        let mut slices =
            Vec::with_capacity(batch.iter().map(|append| 2 + append.record.payload.len()).sum());
        let mut bytes = 0;
        for Append { record, .. } in batch {
            slices.extend([&record.head, record.tenant.as_str().as_bytes()].map(IoSlice::new));
            slices.extend(record.payload.iter().map(|part| IoSlice::new(part)));
            bytes += record.bytes();
        }
        if let Err(error) = file.write_all(&mut slices) {
            self.metrics.write_failures.inc();
            // Cut the file back to the last good record. A replay would take half a record in the
            // middle of a segment for corruption.
            if let Err(error) = file.truncate(active.good_bytes) {
                self.give_up(active, "truncating after a failed write", &error);
            }
            return Err(describe("writing", &error));
        }
        self.metrics.batches.inc();
        self.metrics.appended_bytes.inc_by(bytes);
        active.dirty = true;
        if self.settings.sync == SyncMode::Always
            && let Err(error) = self.sync(active)
        {
            return Err(describe("syncing", &error));
        }
        active.good_bytes += bytes;
        self.sizes.lock().set(active.id, active.good_bytes);
        Ok(active.id)
    }

    /// Syncs the current segment. If this fails, the segment is cut to its last good record if
    /// possible, and not used any more.
    fn sync(&self, active: &mut Active) -> io::Result<()> {
        let Some(file) = active.file.as_mut() else { return Ok(()) };
        let began = Stopwatch::start();
        let synced = file.sync_data();
        self.metrics.syncs.inc();
        self.metrics.sync_duration_seconds.observe(began.seconds());
        match &synced {
            Ok(()) => active.dirty = false,
            Err(error) => {
                self.metrics.sync_failures.inc();
                if let Err(error) = file.truncate(active.good_bytes) {
                    tracing::warn!(segment = active.id.0, %error, "failed to truncate an unsynced WAL segment");
                }
                // After a failed sync the kernel may drop the unwritten pages, and a second sync
                // would succeed without them. So never retry: begin a new segment.
                self.give_up(active, "syncing", error);
            }
        }
        synced
    }

    fn sync_dirty(&self, active: &mut Active) {
        if active.dirty {
            // Ignore the error: `sync` has logged it. The records were acknowledged before the
            // sync, as `SyncMode::Batch` allows.
            drop(self.sync(active));
        }
    }

    fn give_up(&self, active: &mut Active, doing: &str, error: &io::Error) {
        tracing::error!(segment = active.id.0, doing, %error, "WAL segment failed; continuing in a new segment");
        active.file = None;
        active.dirty = false;
    }

    /// Closes the current segment, if there is one, and creates the next. After an error the
    /// current one stays. Errors: `Unavailable`.
    fn begin_segment(&self, active: &mut Active) -> Result<()> {
        let id = active.next;
        self.create_segment(active).map_err(|error| refused(id, &error))
    }

    /// Creates the next segment as an empty file, which needs no room. Appends then begin another
    /// one. Returns false if not even this works.
    fn leave_empty(&self, active: &mut Active) -> bool {
        let id = active.next;
        if self.store.create(&self.path(id)).is_err() {
            return false;
        }
        self.metrics.segments.inc();
        self.sizes.lock().set(id, 0);
        (active.id, active.next) = (id, SegmentId(id.0 + 1));
        true
    }

    /// Does the work of [`begin_segment`](Self::begin_segment).
    fn create_segment(&self, active: &mut Active) -> io::Result<()> {
        let id = active.next;
        let path = self.path(id);
        let file = self.store.create(&path).and_then(|mut file| {
            file.write_all(&mut [IoSlice::new(&segment_header())])?;
            file.sync_data()?;
            self.store.sync_dir(&self.settings.dir)?;
            Ok(file)
        });
        let file = file.inspect_err(|_| {
            self.metrics.write_failures.inc();
            match self.store.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(path = %path.display(), %error, "failed to remove an incomplete WAL segment");
                    active.next = SegmentId(id.0 + 1);
                }
                _ => {}
            }
        })?;
        if self.settings.sync != SyncMode::Never {
            self.sync_dirty(active);
        }
        self.sizes.lock().set(id, 0);
        *active = Active {
            id,
            next: SegmentId(id.0 + 1),
            file: Some(file),
            good_bytes: SEGMENT_HEADER_BYTES as u64,
            dirty: false,
            evicted_bytes: 0,
        };
        self.metrics.segments.inc();
        Ok(())
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns the error for a segment that could not be created.
fn refused(segment: SegmentId, error: &io::Error) -> Error {
    Error::unavailable(describe(&format!("creating segment {segment}"), error))
}

/// Returns the message for the client. For a full disk or an exceeded quota it contains "no space
/// left".
fn describe(doing: &str, error: &io::Error) -> String {
    if is_full(error) {
        format!("write-ahead log: no space left on device ({doing})")
    } else if error.kind() == io::ErrorKind::NotFound {
        // The directory is not created again, because its volume may be unmounted.
        format!("write-ahead log: {doing}: {error}; check the WAL volume, and restart Skein")
    } else {
        format!("write-ahead log: {doing}: {error}")
    }
}

fn unavailable(doing: String, error: io::Error) -> Error {
    Error::unavailable(format!("write-ahead log: {doing}")).with_source(error)
}

fn closed<E>(_: E) -> Error {
    Error::unavailable("write-ahead log is closed")
}
