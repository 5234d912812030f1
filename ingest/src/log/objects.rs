//! The log in the object store. Any ingester can read it after its writer has died.
//!
//! ```text
//! append ┐
//! append ┼─▶ gather ─▶ put one object ─▶ look at the owner record ─▶ all appends return
//! append ┘   (200 ms)   (four at once)    (one look for many puts)
//! ```
//!
//! This module follows two rules of `docs/scale.md`. Rule W1: an append returns only after a look
//! at the owner record that began after the put had ended. If another process has taken the log
//! meanwhile, it may have read the log before the put, so the append is refused. Rule W5: a writer
//! looks also when nothing arrives, so that it learns in time that its log is gone.
//!
//! A segment is the object `@cluster/log/<log>/<number>`: a segment of [`wal`](crate::wal) in its
//! usual format, compressed with zstd.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, path::Path};
use parking_lot::Mutex;
use skein_base::{
    clock::{Clock, Stopwatch},
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::timeout,
};
use uuid::Uuid;

use super::{
    FutureBlock, Log, Scan,
    owner::{self, CLUSTER_FOLDER, EndedBlock, Holder},
};
use crate::wal::{Records, ReplayReport, scan};

/// A segment is put when it has this size.
const SEGMENT_BYTES: usize = 8 << 20;
/// How many segments are put at the same time.
const PUTS_AT_ONCE: usize = 4;
/// The most bytes that wait to be in a segment or are being put.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The most appends that wait to be in a segment.
const WAITING_APPENDS_MAX: usize = 4096;
/// The longest time that an append takes. Its sender turns to another ingester after 2 s.
const APPEND_MAX: Duration = Duration::from_millis(1_800);
/// The level of compression. A segment is kept only until its spans are in blocks, and read only if
/// its writer dies. So speed matters more than size: level 1 would take more than twice the time,
/// and its segments would have two thirds of the size.
const ZSTD_LEVEL: i32 = -8;
/// The most bytes of an unpacked segment, so that a damaged one takes no endless memory.
const UNPACKED_BYTES_MAX: usize = 1 << 30;

/// The record of an ended log names this many of its newest blocks. Older blocks need not be named,
/// because all catalogs have found them long before.
const RECENT_BLOCKS: usize = 1024;

/// The segments of a log that has no owner record are removed when they have this age.
const SWEPT_AFTER: Duration = Duration::from_secs(86_400);

/// The settings of a log in the store.
#[derive(Debug, Clone)]
pub struct ObjectLogSettings {
    /// The shortest time between the beginnings of two puts (`ingester.log.linger`).
    pub linger: Duration,
}

impl Default for ObjectLogSettings {
    fn default() -> Self {
        Self { linger: Duration::from_millis(200) }
    }
}

/// A log whose segments are objects.
pub struct ObjectLog {
    shared: Arc<LogState>,
    /// None for a log that this process has taken over. Such a log gets no more records.
    queue: Option<mpsc::Sender<Append>>,
    waiting: Arc<Semaphore>,
}

struct LogState {
    store: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
    id: String,
    epoch: u64,
    /// The number of the next segment.
    next: AtomicU64,
    /// How many times [`LogState::is_own`] was called.
    asked: AtomicU64,
    looked: tokio::sync::Mutex<Looked>,
    lost: watch::Sender<bool>,
    /// The newest blocks with spans of this log.
    blocks: Mutex<Vec<EndedBlock>>,
}

/// The result of the last look at the owner record.
#[derive(Default)]
struct Looked {
    /// How many calls of [`LogState::is_own`] this result answers: all that began before the record
    /// was read.
    answers: u64,
    is_own: bool,
}

struct Append {
    tenant: TenantId,
    record: Vec<Bytes>,
    bytes: usize,
    done: oneshot::Sender<Result<u64>>,
    _permit: OwnedSemaphorePermit,
}

impl fmt::Debug for ObjectLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogState { id, epoch, .. } = &*self.shared;
        f.debug_struct("ObjectLog").field("id", id).field("epoch", epoch).finish_non_exhaustive()
    }
}

fn folder(log: &str) -> Path {
    Path::from(CLUSTER_FOLDER).join("log").join(log)
}

/// Numbers have a fixed width, so that listings are in order.
fn path(log: &str, segment: u64) -> Path {
    folder(log).join(format!("{segment:020}"))
}

/// Returns the id of the block that the holder of `log` in `epoch` writes for a generation.
pub fn block_id(log: &str, tenant: &TenantId, generation: u64, epoch: u64) -> BlockId {
    let name = format!("{log}/{tenant}/{generation}/{epoch}");
    BlockId(Uuid::new_v5(&Uuid::NAMESPACE_OID, name.as_bytes()))
}

/// Removes a segment. Succeeds if it does not exist. Errors: `Unavailable`.
async fn remove(store: &dyn ObjectStore, log: &str, segment: u64) -> Result<()> {
    let path = path(log, segment);
    match store.delete(&path).await {
        Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(Error::from(error).context(format!("removing {path}"))),
    }
}

/// Removes all segments of a log that has ended. Cost: one listing. S3 then removes 1,000 segments
/// per request. Errors: `Unavailable`.
pub async fn remove_segments(store: &dyn ObjectStore, log: &str) -> Result<()> {
    let numbers = segments(store, log).await?;
    let paths: Vec<_> = numbers.into_iter().map(|segment| Ok(path(log, segment))).collect();
    let mut removing = store.delete_stream(stream::iter(paths).boxed());
    while let Some(removed) = removing.next().await {
        match removed {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => {
                return Err(Error::from(error).context(format!("removing {}", folder(log))));
            }
        }
    }
    Ok(())
}

/// Removes old segments of logs that have no owner record any more. There are some if a process
/// that hung for a long time put a segment and then died. Returns their number. Cost: two
/// listings, and one per such log. Errors: `Unavailable`.
pub async fn sweep(store: &dyn ObjectStore, now_unix_nano: u64) -> Result<usize> {
    let parent = Path::from(CLUSTER_FOLDER).join("log");
    // List the segments first. A log gets its record before its first segment, so a log without a
    // record has ended.
    let folders = store.list_with_delimiter(Some(&parent)).await?.common_prefixes;
    let known = owner::ids(store).await?;
    let mut removed = 0;
    for folder in folders {
        if folder.filename().is_none_or(|log| known.iter().any(|known| known == log)) {
            continue;
        }
        let segments: Vec<_> = store.list(Some(&folder)).try_collect().await?;
        let is_old = |modified: u64| {
            Duration::from_nanos(now_unix_nano.saturating_sub(modified)) >= SWEPT_AFTER
        };
        for segment in segments {
            let modified = segment.last_modified.timestamp_nanos_opt().unwrap_or_default();
            if is_old(u64::try_from(modified).unwrap_or_default()) {
                store.delete(&segment.location).await?;
                removed += 1;
            }
        }
    }
    Ok(removed)
}

/// Returns the numbers of a log's segments, ascending. Errors: `Unavailable`.
pub async fn segments(store: &dyn ObjectStore, log: &str) -> Result<Vec<u64>> {
    let folder = folder(log);
    let objects: Vec<_> = store
        .list(Some(&folder))
        .try_collect()
        .await
        .map_err(|e| Error::from(e).context(format!("listing {folder}")))?;
    let number = |path: &Path| path.filename()?.parse().ok();
    let mut numbers: Vec<u64> =
        objects.iter().filter_map(|object| number(&object.location)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Fetches a segment of a log. It is empty if its writer has removed it. Errors: `Unavailable`. The
/// scan returns `Data` if the segment is damaged.
pub async fn open_segment(store: &dyn ObjectStore, log: &str, segment: u64) -> Result<Scan> {
    let path = path(log, segment);
    let packed = match store.get(&path).await {
        Ok(found) => found.bytes().await,
        // The writer of the log has removed this object, because all its spans are in blocks.
        Err(object_store::Error::NotFound { .. }) => {
            return Ok(Box::new(|_| Ok(ReplayReport::default())));
        }
        Err(error) => Err(error),
    };
    let packed = packed.map_err(|e| Error::from(e).context(format!("reading {path}")))?;
    Ok(Box::new(move |visit| {
        let bytes = zstd::bulk::decompress(&packed, UNPACKED_BYTES_MAX)
            .map_err(|e| Error::data(format!("unpacking {path}")).with_source(e))?;
        let length = bytes.len() as u64;
        let report = scan(&bytes[..], length, visit)?;
        match &report.damage {
            // The store keeps an object whole or not at all. So damage cannot come from an
            // unfinished write, and is an error.
            Some(damage) => Err(Error::data(format!("{path}: {damage}"))),
            None => Ok(report),
        }
    }))
}

impl ObjectLog {
    /// Begins a new log, which `holder` writes. Errors: `Unavailable`.
    pub async fn create(
        store: Arc<dyn ObjectStore>,
        clock: Arc<dyn Clock>,
        holder: Holder,
        settings: ObjectLogSettings,
    ) -> Result<Self> {
        let id = BlockId::random().to_string();
        owner::create(&*store, &id, holder, clock.now_unix_nano()).await?;
        let shared = Arc::new(LogState::new(store, clock, id, 0));
        let (queue, appends) = mpsc::channel(WAITING_APPENDS_MAX);
        tokio::spawn(shared.clone().write(appends, settings));
        let waiting = Arc::new(Semaphore::new(WAITING_BYTES_MAX));
        Ok(Self { shared, queue: Some(queue), waiting })
    }

    /// Takes over the log of another process, to read it and to write its blocks. Returns None if
    /// somebody else was faster or the log has ended. Errors: `Unavailable`.
    pub async fn take(
        store: Arc<dyn ObjectStore>,
        clock: Arc<dyn Clock>,
        record: &owner::Record,
        holder: Holder,
    ) -> Result<Option<Self>> {
        if record.owner.ended.is_some() {
            return Ok(None);
        }
        let taken = record.take(&*store, holder, clock.now_unix_nano()).await?;
        Ok(taken.map(|owner| Self {
            shared: Arc::new(LogState::new(store, clock, record.log.clone(), owner.epoch)),
            queue: None,
            waiting: Arc::new(Semaphore::new(0)),
        }))
    }

    /// Returns the epoch in which this process holds the log.
    pub fn epoch(&self) -> u64 {
        self.shared.epoch
    }

    /// Becomes true when another process has taken the log.
    pub fn lost(&self) -> watch::Receiver<bool> {
        self.shared.lost.subscribe()
    }

    /// Ends the log, and removes segments that are left, such as those of refused appends. Before,
    /// the caller must have written all spans of the log as blocks. Does nothing if another process
    /// has taken over the log. Errors: `Unavailable` if the log could not be ended.
    pub async fn end(&self) -> Result<()> {
        let LogState { store, clock, id, epoch, blocks, .. } = &*self.shared;
        let Some(record) = owner::read(&**store, id).await? else { return Ok(()) };
        if record.owner.epoch != *epoch {
            return Ok(());
        }
        let blocks = blocks.lock().clone();
        // After the end no span depends on the segments, so the stop of this process must not fail
        // because of them.
        if record.end(&**store, blocks, clock.now_unix_nano()).await?.is_some()
            && let Err(error) = remove_segments(&**store, id).await
        {
            tracing::warn!(%error, "segments of an ended log stay until an ingester removes its record");
        }
        Ok(())
    }
}

#[async_trait]
impl Log for ObjectLog {
    fn id(&self) -> &str {
        &self.shared.id
    }

    /// The process that writes the log counts from 1. A process that has taken over the log adds no
    /// spans, but each tenant always has an open generation. The number of this empty generation
    /// must differ from those in the log, so it is far above them.
    fn first_generation(&self) -> u64 {
        if self.queue.is_some() { 1 } else { 1 << 62 }
    }

    /// The id follows from log, generation and epoch. So a process that takes over the log knows
    /// under which ids the processes before it may still write the same spans, and names these
    /// blocks as replaced.
    fn block_of(&self, tenant: &TenantId, generation: u64) -> FutureBlock {
        let LogState { id, epoch, .. } = &*self.shared;
        let of_epoch = |epoch| block_id(id, tenant, generation, epoch);
        FutureBlock { id: of_epoch(*epoch), replaces: (0..*epoch).map(of_epoch).collect() }
    }

    async fn append(&self, tenant: &TenantId, record: Vec<Bytes>) -> Result<u64> {
        let Some(queue) = &self.queue else {
            return Err(Error::internal("a log of another process gets no records"));
        };
        if *self.shared.lost.borrow() {
            return Err(taken());
        }
        let bytes = record.iter().map(Bytes::len).sum::<usize>();
        let appending = async {
            let permits = u32::try_from(bytes.clamp(1, WAITING_BYTES_MAX)).unwrap_or(u32::MAX);
            let _permit = self.waiting.clone().acquire_many_owned(permits).await.map_err(closed)?;
            let (done, answer) = oneshot::channel();
            let append = Append { tenant: tenant.clone(), record, bytes, done, _permit };
            queue.send(append).await.map_err(closed)?;
            answer.await.map_err(closed)?
        };
        timeout(APPEND_MAX, appending).await.unwrap_or_else(|_| {
            Err(Error::unavailable("the object store is too slow to take the log; retry"))
        })
    }

    async fn open(&self, segment: u64) -> Result<Scan> {
        open_segment(&*self.shared.store, &self.shared.id, segment).await
    }

    async fn rotate(&self) -> Result<u64> {
        Ok(self.shared.next.load(SeqCst).saturating_sub(1))
    }

    /// Looks at the owner record. If the log belongs to another process now, its spans must not be
    /// shown to queries any more.
    async fn is_own(&self) -> Result<bool> {
        self.shared.is_own().await
    }

    /// Remembers the newest blocks for the record of the log's end.
    fn note_block(&self, tenant: &TenantId, block: BlockId) {
        let mut blocks = self.shared.blocks.lock();
        if blocks.len() >= RECENT_BLOCKS {
            blocks.remove(0);
        }
        blocks.push(EndedBlock { tenant: tenant.to_string(), block: block.to_string() });
    }

    async fn remove(&self, segment: u64) -> Result<()> {
        remove(&*self.shared.store, &self.shared.id, segment).await
    }

    async fn close(&self) -> Result<()> {
        self.waiting.close();
        Ok(())
    }
}

fn closed<E>(_: E) -> Error {
    Error::unavailable("the log is closed")
}

fn taken() -> Error {
    Error::unavailable("another process has taken over the log of this one; retry")
}

impl LogState {
    fn new(store: Arc<dyn ObjectStore>, clock: Arc<dyn Clock>, id: String, epoch: u64) -> Self {
        Self {
            store,
            clock,
            id,
            epoch,
            next: AtomicU64::new(1),
            asked: AtomicU64::new(0),
            looked: tokio::sync::Mutex::default(),
            lost: watch::Sender::new(false),
            blocks: Mutex::default(),
        }
    }

    /// Gathers appends into segments and puts them, until the queue is closed.
    async fn write(
        self: Arc<Self>,
        mut appends: mpsc::Receiver<Append>,
        settings: ObjectLogSettings,
    ) {
        let puts = Arc::new(Semaphore::new(PUTS_AT_ONCE));
        let mut last_put: Option<Stopwatch> = None;
        while let Some(first) = appends.recv().await {
            let (mut bytes, mut batch) = (first.bytes, vec![first]);
            let since = |put: &Stopwatch| settings.linger.saturating_sub(put.elapsed());
            let linger = last_put.as_ref().map(since).unwrap_or_default();
            // Ignore the result of the timeout. The batch is written in any case: when it is full,
            // when the time is over, or when no more appends will come.
            let gathering = async {
                while bytes < SEGMENT_BYTES
                    && let Some(append) = appends.recv().await
                {
                    bytes += append.bytes;
                    batch.push(append);
                }
            };
            drop(timeout(linger, gathering).await);
            let Ok(put) = puts.clone().acquire_owned().await else { return };
            // More appends may have arrived while all puts were busy.
            while bytes < SEGMENT_BYTES
                && let Ok(append) = appends.try_recv()
            {
                bytes += append.bytes;
                batch.push(append);
            }
            last_put = Some(Stopwatch::start());
            let (this, segment) = (self.clone(), self.next.fetch_add(1, SeqCst));
            tokio::spawn(async move {
                this.put(segment, batch).await;
                drop(put);
            });
        }
    }

    async fn put(&self, segment: u64, batch: Vec<Append>) {
        let mut records = Records::default();
        let (mut waiting, mut permits) = (Vec::new(), Vec::new());
        for Append { tenant, record, done, _permit, .. } in batch {
            match records.add(tenant, record) {
                Ok(()) => waiting.push(done),
                Err(error) => drop(done.send(Err(error))),
            }
            permits.push(_permit);
        }
        let outcome = self.put_records(segment, records).await;
        for done in waiting {
            // Sending fails only if the push was given up. Then nobody needs the result.
            drop(
                done.send(
                    outcome
                        .clone()
                        .map(|()| segment)
                        .map_err(|(kind, message)| Error::new(kind, message)),
                ),
            );
        }
    }

    async fn put_records(
        &self,
        segment: u64,
        records: Records,
    ) -> std::result::Result<(), (ErrorKind, String)> {
        let put = async {
            let packing = move || zstd::bulk::compress(&records.segment(), ZSTD_LEVEL);
            let packed = tokio::task::spawn_blocking(packing)
                .await
                .map_err(|e| Error::internal("packing a log segment").with_source(e))?
                .map_err(|e| Error::internal("packing a log segment").with_source(e))?;
            self.store.put(&path(&self.id, segment), PutPayload::from(packed)).await?;
            if self.is_own().await? {
                return Ok(());
            }
            // Remove the segment. None of its records was acknowledged, and the new holder may have
            // ended the log already, so nobody else would remove it.
            if let Err(error) = remove(&*self.store, &self.id, segment).await {
                tracing::debug!(%error, "a segment of a log that was taken over stays for now");
            }
            Err(taken())
        };
        put.await.map_err(|error: Error| {
            let message = format!("the log in the object store: {error}");
            (ErrorKind::Unavailable, message)
        })
    }

    /// Returns true if this process still owns the log. One read of the owner record serves all
    /// calls that began before it.
    async fn is_own(&self) -> Result<bool> {
        let asked = self.asked.fetch_add(1, SeqCst) + 1;
        let mut looked = self.looked.lock().await;
        if looked.answers < asked {
            let answers = self.asked.load(SeqCst);
            let record = owner::read(&*self.store, &self.id).await?;
            let is_own = record.is_some_and(|found| {
                found.owner.epoch == self.epoch && found.owner.ended.is_none()
            });
            *looked = Looked { answers, is_own };
            if !is_own {
                self.lost.send_replace(true);
            }
        }
        Ok(looked.is_own)
    }
}
