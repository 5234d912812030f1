//! The log in the object store. Any ingester can read it after its writer has died.
//!
//! ```text
//! append ┐
//! append ┼─▶ gather ─▶ put one object ─▶ look at the owner record ─▶ all appends return
//! append ┘   (linger)   (several at once)
//! ```
//!
//! This module follows two rules of `docs/internals/cluster.md`. Rule W1: an append returns only
//! after a look at the owner record that began after the put had ended. If another process has
//! taken the log meanwhile, it may have read the log before the put, so the append is refused. Rule
//! W5: a writer looks also when nothing arrives, so that it learns in time that its log is gone.
//!
//! A write that hangs is given up as soon as no append waits for it any more. After a failed write,
//! the log writes empty segments until one succeeds. Otherwise it would never notice that the store
//! is back, because a process that is not ready gets no spans.

mod inventory;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::ObjectStore;
use parking_lot::Mutex;
use skein_base::{
    clock::{Clock, Stopwatch, nanos},
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::ranges::Ranges;
use skein_spans::BlockId;
use skein_wire::peers::LogScope;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::timeout,
};
use uuid::Uuid;

use self::inventory::Inventory;
use super::{
    FutureBlock, Log, Scan, folder,
    linger::{self, Linger},
    links::Links,
    owner::{self, EndedBlock, Owner, WalHolder},
    read_record,
};
use crate::wal::Records;

/// A segment is put when it has this size.
const SEGMENT_BYTES: usize = 8 << 20;
/// How many segments are put at the same time.
const PUTS_AT_ONCE: usize = 16;
/// The most bytes that wait to be in a segment or are being put.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The most appends that wait to be in a segment.
const WAITING_APPENDS_MAX: usize = 4096;
/// The longest time that an append takes after the linger.
const WRITE_MAX: Duration = Duration::from_secs(10);
/// How often a change of the owner record is tried while others come first.
const EDIT_TRIES_MAX: usize = 8;

/// The time between a failed write and an empty one, if no appends come.
const TRIAL_PAUSE: Duration = Duration::from_secs(1);
/// A log reports trouble after all its writes have failed for this long.
const FAILING_MAX: Duration = Duration::from_secs(5);

/// The settings of a log in the store.
#[derive(Debug, Clone, Copy, Default)]
pub struct ObjectLogSettings {
    /// The shortest time between the beginnings of two puts (`ingester.log.linger`). With None, the
    /// time follows the load.
    pub linger: Option<Duration>,
}

impl ObjectLogSettings {
    /// Returns the longest time that an append takes.
    pub fn append_max(&self) -> Duration {
        self.linger_max().saturating_add(WRITE_MAX)
    }

    /// Returns the longest time that an append waits for others.
    pub fn linger_max(&self) -> Duration {
        self.linger.unwrap_or(linger::LONG).max(linger::SHORT)
    }
}

/// A log whose segments are objects.
pub struct ObjectLog {
    shared: Arc<LogState>,
    /// None for a log that this process has taken over. Such a log gets no more records.
    queue: Option<mpsc::Sender<Append>>,
    waiting: Arc<Semaphore>,
    append_max: Duration,
}

struct LogState {
    store: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
    id: String,
    epoch: u64,
    /// The number of the next segment.
    next: AtomicU64,
    /// The segments whose puts have not returned yet.
    putting: watch::Sender<BTreeSet<u64>>,
    /// The links that no segment has yet. After a takeover: those of the segments that were read.
    links: Mutex<Links>,
    inventory: Inventory,
    lost: watch::Sender<bool>,
    /// When the last read that found this process in the owner record began, by both clocks.
    confirmed: Mutex<(Stopwatch, u64)>,
    /// See [`ObjectLog::with_ended_stay`].
    ended_stay_nanos: AtomicU64,
    is_ownerless: AtomicBool,
    /// The time since the first of the failed writes, and the last error. None after a write has
    /// succeeded.
    failing: Mutex<Option<(Stopwatch, String)>>,
    /// The time since appends were last answered.
    answered: Mutex<Option<Stopwatch>>,
}

struct Append {
    tenant: TenantId,
    record: Vec<Bytes>,
    bytes: usize,
    /// See [`linger::PROMPT`].
    is_prompt: bool,
    done: oneshot::Sender<Result<u64>>,
    _permit: OwnedSemaphorePermit,
}

impl fmt::Debug for ObjectLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogState { id, epoch, .. } = &*self.shared;
        f.debug_struct("ObjectLog").field("id", id).field("epoch", epoch).finish_non_exhaustive()
    }
}

/// Returns the id of the block that the holder of `log` in `epoch` writes for a head block.
pub fn block_id(log: &str, tenant: &TenantId, head_block: u64, epoch: u64) -> BlockId {
    let name = format!("{log}/{tenant}/{head_block}/{epoch}");
    BlockId(Uuid::new_v5(&Uuid::NAMESPACE_OID, name.as_bytes()))
}

impl ObjectLog {
    /// Begins a new log, which `holder` writes. Only the logs of a cluster have a `scope`. Errors: `Unavailable`.
    pub async fn create(
        store: Arc<dyn ObjectStore>,
        clock: Arc<dyn Clock>,
        holder: WalHolder,
        settings: ObjectLogSettings,
        scope: Option<LogScope>,
    ) -> Result<Self> {
        let (id, has_peers) = (BlockId::random().to_string(), scope.is_some());
        owner::create_with(&*store, &id, holder, scope, clock.now_unix_nano()).await?;
        let shared = Arc::new(LogState::new(store, clock, id, 0));
        let (queue, appends) = mpsc::channel(WAITING_APPENDS_MAX);
        let waiting = Arc::new(Semaphore::new(WAITING_BYTES_MAX));
        tokio::spawn(shared.clone().write(appends, waiting.clone(), settings, has_peers));
        Ok(Self { shared, queue: Some(queue), waiting, append_max: settings.append_max() })
    }

    /// Takes over the log of another process, to read it and to write its blocks. Returns None if
    /// somebody else was faster or the log has ended. Errors: `Unavailable`.
    pub async fn take(
        store: Arc<dyn ObjectStore>,
        clock: Arc<dyn Clock>,
        record: &owner::Record,
        holder: WalHolder,
    ) -> Result<Option<Self>> {
        if record.owner.ended.is_some() {
            return Ok(None);
        }
        let taken = record.take(&*store, holder, clock.now_unix_nano()).await?;
        Ok(taken.map(|owner| Self {
            shared: Arc::new(LogState {
                inventory: Inventory::of(owner.segments),
                ..LogState::new(store, clock, record.log.clone(), owner.epoch)
            }),
            queue: None,
            waiting: Arc::new(Semaphore::new(0)),
            append_max: Duration::ZERO,
        }))
    }

    /// Sets how long the record of an ended log stays. One that vanishes sooner was not taken over.
    pub(crate) fn with_ended_stay(self, stay: Duration) -> Self {
        self.shared.ended_stay_nanos.store(nanos(stay), SeqCst);
        self
    }

    /// Returns true if the log is lost because another program has removed its owner record. Nobody
    /// else has its spans, so this process must still flush them.
    pub(crate) fn is_ownerless(&self) -> bool {
        self.shared.is_ownerless.load(SeqCst)
    }

    /// Returns the epoch in which this process holds the log.
    pub fn epoch(&self) -> u64 {
        self.shared.epoch
    }

    /// Becomes true when another process has taken the log.
    pub fn lost(&self) -> watch::Receiver<bool> {
        self.shared.lost.subscribe()
    }

    /// Returns the last error if all writes have failed for some seconds.
    pub fn trouble(&self) -> Option<String> {
        let (since, error) = self.shared.failing.lock().clone()?;
        (since.elapsed() >= FAILING_MAX).then_some(error)
    }

    /// Writes `scope` to the owner record. Errors: `Unavailable`.
    pub(crate) async fn set_scope(&self, scope: Option<LogScope>) -> Result<()> {
        let edit = |owner: &mut Owner| owner.scope.clone_from(&scope);
        within(WRITE_MAX, self.shared.edit_record(edit)).await?.then_some(()).ok_or_else(taken)
    }

    /// Returns the links that a replay has found to other segments than the `known` ones.
    pub(crate) fn take_broken_links(&self, known: &Ranges) -> Links {
        let mut links = std::mem::take(&mut *self.shared.links.lock());
        links.forget(known);
        // An earlier takeover may have moved segments into early blocks.
        if self.shared.epoch == 1 { links } else { Links::default() }
    }

    /// Returns the number of the newest segment.
    pub(crate) fn last_segment(&self) -> u64 {
        self.shared.next.load(SeqCst).saturating_sub(1)
    }

    /// Ends the log, and removes segments that are left, such as those of refused appends. Before,
    /// the caller must have written all spans of the log as blocks. `blocks` are those that other
    /// catalogs may lack. Does nothing if another process has taken over the log. Errors:
    /// `Unavailable` if the log could not be ended.
    pub async fn end(&self, blocks: Vec<EndedBlock>) -> Result<()> {
        let LogState { store, clock, id, epoch, .. } = &*self.shared;
        // A change of the scope or the segments may come between the read and the write.
        loop {
            let Some(record) =
                owner::read(&**store, id).await?.filter(|it| it.owner.epoch == *epoch)
            else {
                return Ok(());
            };
            if record.end(&**store, blocks.clone(), clock.now_unix_nano()).await?.is_some() {
                break;
            }
        }
        // After the end no span depends on the segments, so the stop of this process must not fail
        // because of them.
        if let Err(error) = folder::remove_all(&**store, id).await {
            tracing::warn!(%error, "failed to remove the segments of a closed WAL; they remain until an ingester removes its ownership record");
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
    /// spans, but each tenant always has an open head block. The number of this empty head block
    /// must differ from those in the log, so it is far above them.
    fn first_head_block(&self) -> u64 {
        if self.queue.is_some() { 1 } else { 1 << 62 }
    }

    /// The id follows from log, head block and epoch. So a process that takes over the log knows
    /// under which ids the processes before it may still write the same spans, and names these
    /// blocks as replaced.
    fn block_of(&self, tenant: &TenantId, head_block: u64) -> FutureBlock {
        let LogState { id, epoch, .. } = &*self.shared;
        let of_epoch = |epoch| block_id(id, tenant, head_block, epoch);
        FutureBlock { id: of_epoch(*epoch), replaces: (0..*epoch).map(of_epoch).collect() }
    }

    async fn append(&self, tenant: &TenantId, record: Vec<Bytes>) -> Result<u64> {
        let Some(queue) = &self.queue else {
            return Err(Error::internal("cannot append to another process's WAL"));
        };
        if *self.shared.lost.borrow() {
            return Err(taken());
        }
        let bytes = record.iter().map(Bytes::len).sum::<usize>();
        let is_prompt = self.shared.answered.lock().is_some_and(|it| it.elapsed() < linger::PROMPT);
        let appending = async {
            let permits = u32::try_from(bytes.clamp(1, WAITING_BYTES_MAX)).unwrap_or(u32::MAX);
            let _permit = self.waiting.clone().acquire_many_owned(permits).await.map_err(closed)?;
            let (done, answer) = oneshot::channel();
            let append = Append { tenant: tenant.clone(), record, bytes, is_prompt, done, _permit };
            queue.send(append).await.map_err(closed)?;
            answer.await.map_err(closed)?
        };
        timeout(self.append_max, appending).await.unwrap_or_else(|_| {
            Err(Error::unavailable("WAL writes to the object store are too slow; retry"))
        })
    }

    fn note_acknowledged(&self, tenant: &TenantId, head_block: u64, segment: u64) {
        self.shared.links.lock().add([((tenant.to_string(), head_block), vec![segment])]);
        self.shared.inventory.acknowledged.lock().insert(segment);
    }

    async fn open(&self, segment: u64) -> Result<Scan> {
        let (scan, links) =
            folder::open_linked(&*self.shared.store, &self.shared.id, segment).await?;
        self.shared.links.lock().add(links.0);
        Ok(scan)
    }

    async fn quarantine(&self, segment: u64) -> Result<String> {
        folder::quarantine(&*self.shared.store, &self.shared.id, segment).await
    }

    async fn rotate(&self) -> Result<u64> {
        Ok(self.last_segment())
    }

    /// Looks at the owner record. If the log belongs to another process now, its spans must not be
    /// shown to queries any more.
    async fn is_own(&self) -> Result<bool> {
        Ok(self.shared.is_own().await? || self.is_ownerless())
    }

    async fn list(&self) -> Result<Vec<u64>> {
        self.shared.wait_for_puts(self.last_segment()).await;
        let segments = folder::segments(&*self.shared.store, &self.shared.id).await?;
        Ok(segments.into_iter().map(|segment| segment.number).collect())
    }

    async fn remove(&self, segments: &[u64]) -> Result<()> {
        let numbers = Ranges::of(segments.iter().copied());
        self.shared.wait_for_puts(segments.iter().copied().max().unwrap_or(0)).await;
        self.shared.links.lock().forget(&numbers);
        if !inventory::release(&self.shared, &numbers).await? && !self.is_ownerless() {
            // The process that ends the log removes them.
            return Ok(());
        }
        folder::remove(&*self.shared.store, &self.shared.id, segments).await
    }

    async fn close(&self) -> Result<()> {
        self.waiting.close();
        Ok(())
    }
}

fn closed<E>(_: E) -> Error {
    Error::unavailable("the WAL is closed")
}

fn taken() -> Error {
    Error::unavailable("another process has taken over this ingester's WAL; retry")
}

/// Gives up requests to the store after `time_max`.
pub(crate) async fn within<T>(
    time_max: Duration,
    requests: impl Future<Output = Result<T>>,
) -> Result<T> {
    let late =
        |_| Error::unavailable(format!("the object store did not respond within {time_max:?}"));
    timeout(time_max, requests).await.map_err(late)?
}

/// Returns the appends of the next segment: when it is full or complete, when the linger since
/// `last_put` is over, or when no more appends will come.
async fn gather(
    first: Append,
    appends: &mut mpsc::Receiver<Append>,
    linger: &mut Linger,
    last_put: Option<Stopwatch>,
) -> Vec<Append> {
    let (began, mut last_append) = (Stopwatch::start(), Duration::ZERO);
    let (mut bytes, mut batch) = (first.bytes, vec![first]);
    while bytes < SEGMENT_BYTES
        && !linger.is_complete(batch.len())
        && let Some(left) =
            last_put.and_then(|put| linger.of_segment(bytes).checked_sub(put.elapsed()))
        && let Ok(Some(append)) = timeout(left, appends.recv()).await
    {
        (bytes, last_append) = (bytes + append.bytes, began.elapsed());
        batch.push(append);
    }
    linger.note_segment(bytes, last_append, began.elapsed());
    let prompt = batch.iter().filter(|append| append.is_prompt).count();
    linger.note_appends(batch.len(), prompt, last_put.unwrap_or(began).elapsed());
    batch
}

impl LogState {
    fn new(store: Arc<dyn ObjectStore>, clock: Arc<dyn Clock>, id: String, epoch: u64) -> Self {
        Self {
            confirmed: Mutex::new((Stopwatch::start(), clock.now_unix_nano())),
            ended_stay_nanos: AtomicU64::new(0),
            is_ownerless: AtomicBool::new(false),
            store,
            clock,
            id,
            epoch,
            next: AtomicU64::new(1),
            putting: watch::Sender::default(),
            links: Mutex::default(),
            inventory: Inventory::default(),
            lost: watch::Sender::new(false),
            failing: Mutex::default(),
            answered: Mutex::default(),
        }
    }

    /// Gathers appends into segments and puts them, until the queue is closed. `waiting` is closed
    /// when the log is about to end.
    async fn write(
        self: Arc<Self>,
        mut appends: mpsc::Receiver<Append>,
        waiting: Arc<Semaphore>,
        settings: ObjectLogSettings,
        has_peers: bool,
    ) {
        let puts = Arc::new(Semaphore::new(PUTS_AT_ONCE));
        let (mut linger, mut last_put) = (Linger::new(settings.linger), None);
        let mut listed = Stopwatch::start();
        loop {
            if has_peers && listed.elapsed() >= inventory::PERIOD && !waiting.is_closed() {
                listed = Stopwatch::start();
                tokio::spawn(inventory::update(self.clone()));
            }
            let first = timeout(TRIAL_PAUSE, appends.recv()).await;
            let needs_trial = self.failing.lock().is_some()
                && !waiting.is_closed()
                && puts.available_permits() == PUTS_AT_ONCE;
            let mut batch = match first {
                Ok(Some(first)) => gather(first, &mut appends, &mut linger, last_put).await,
                Ok(None) => return,
                Err(_) if needs_trial => Vec::new(),
                Err(_) => continue,
            };
            let Ok(put) = puts.clone().acquire_owned().await else { return };
            // More appends may have arrived while all puts were busy.
            let mut bytes: usize = batch.iter().map(|append| append.bytes).sum();
            while bytes < SEGMENT_BYTES
                && let Ok(append) = appends.try_recv()
            {
                bytes += append.bytes;
                batch.push(append);
            }
            last_put = Some(Stopwatch::start());
            let (this, segment) = (self.clone(), self.next.load(SeqCst));
            self.putting.send_modify(|all| _ = all.insert(segment));
            self.next.store(segment + 1, SeqCst);
            tokio::spawn(async move {
                this.put(segment, batch, settings.append_max()).await;
                this.putting.send_modify(|all| _ = all.remove(&segment));
                drop(put);
            });
        }
    }

    /// Puts a segment and answers its appends. Gives up after `time_max`.
    async fn put(&self, segment: u64, batch: Vec<Append>, time_max: Duration) {
        let (mut records, mut head_blocks) = (Records::default(), BTreeSet::new());
        let (mut waiting, mut permits) = (Vec::new(), Vec::new());
        for Append { tenant, record, done, _permit, .. } in batch {
            // The sender of an append that was given up sends its spans again.
            if done.is_closed() {
                continue;
            }
            let head_block = record.first().and_then(|prefix| read_record(prefix.clone()).0);
            head_blocks.extend(head_block.map(|number| (tenant.to_string(), number)));
            match records.add(tenant, record) {
                Ok(()) => waiting.push(done),
                Err(error) => drop(done.send(Err(error))),
            }
            permits.push(_permit);
        }
        let began = Stopwatch::start();
        let links = self.links.lock().take(&head_blocks);
        let outcome = within(time_max, self.put_records(segment, records, links)).await;
        let outcome = outcome.map_err(|error| format!("WAL in the object store: {error}"));
        self.note_outcome(outcome.clone().err(), began);
        *self.answered.lock() = Some(Stopwatch::start());
        for done in waiting {
            // Sending fails only if the push was given up. Then nobody needs the result.
            drop(done.send(outcome.clone().map(|()| segment).map_err(Error::unavailable)));
        }
    }

    async fn put_records(&self, segment: u64, records: Records, links: Links) -> Result<()> {
        folder::put_linked(&*self.store, &self.id, segment, records, links).await?;
        if self.is_own().await? {
            return Ok(());
        }
        // Remove the segment. None of its records was acknowledged, and the new holder may have
        // ended the log already, so nobody else would remove it.
        if let Err(error) = folder::remove(&*self.store, &self.id, &[segment]).await {
            tracing::debug!(%error, "failed to remove a segment of a WAL that was taken over");
        }
        Err(taken())
    }

    /// Waits until the puts of all segments up to `last` have returned. No request waits for a trial,
    /// or for an append that was given up, so a listing or a deletion could overtake their puts.
    async fn wait_for_puts(&self, last: u64) {
        drop(self.putting.subscribe().wait_for(|all| all.range(..=last).next().is_none()).await);
    }

    /// Records the error of a write, or its success. Logs the beginning and the end of failures.
    fn note_outcome(&self, error: Option<String>, began: Stopwatch) {
        let mut failing = self.failing.lock();
        match (failing.take(), error) {
            // The ingester begins a new log, so this one needs no trials.
            _ if *self.lost.borrow() => {}
            (None, None) => {}
            (Some(_), None) => tracing::info!(log = self.id, "WAL writes have recovered"),
            (Some((since, _)), Some(error)) => *failing = Some((since, error)),
            (None, Some(error)) => {
                tracing::warn!(log = self.id, %error, "failed to write to the WAL");
                *failing = Some((began, error));
            }
        }
    }

    /// Returns true if this process still owns the log.
    async fn is_own(&self) -> Result<bool> {
        Ok(self.own_record().await?.is_some())
    }

    /// Changes the owner record. Returns false if the log has ended or has another owner.
    async fn edit_record(&self, edit: impl Fn(&mut Owner) + Send) -> Result<bool> {
        // The scope and the segments are written independently, so that no push waits for the latter.
        for _ in 0..EDIT_TRIES_MAX {
            let Some(mut record) = self.own_record().await? else { return Ok(false) };
            edit(&mut record.owner);
            if record.save(&*self.store).await?.is_some() {
                return Ok(true);
            }
        }
        Err(Error::unavailable("the ownership record of the WAL keeps changing; retry"))
    }

    /// Reads the owner record. Returns None if the log has ended or has another owner.
    async fn own_record(&self) -> Result<Option<owner::Record>> {
        let began = (Stopwatch::start(), self.clock.now_unix_nano());
        let record = within(WRITE_MAX, owner::read(&*self.store, &self.id)).await?;
        if record.is_none() && !*self.lost.borrow() {
            // A suspended machine stops the stopwatch. Half of the time allows for clock skew.
            let (watch, unix_nano) = *self.confirmed.lock();
            let passed = nanos(watch.elapsed()).max(self.clock.now_unix_nano().abs_diff(unix_nano));
            self.is_ownerless.fetch_or(passed < self.ended_stay_nanos.load(SeqCst) / 2, SeqCst);
        }
        let own =
            record.filter(|found| found.owner.epoch == self.epoch && found.owner.ended.is_none());
        if own.is_none() {
            self.lost.send_replace(true);
        } else {
            *self.confirmed.lock() = began;
        }
        Ok(own)
    }
}
