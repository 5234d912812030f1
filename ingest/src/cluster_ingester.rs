//! The ingester of a cluster: it writes a log of its own in the object store, and takes over the
//! logs of ingesters that have died.
//!
//! | event | what happens |
//! |---|---|
//! | start | a new log; other processes list it before the first push is acknowledged (W2) |
//! | an ingester has died | another one takes over its log: it reads the segments, then lists the blocks (T1), drops the spans that are in blocks (T2), and makes the others live and writes them as blocks |
//! | another process has taken over the log of this one | this process drops the live spans of that log, because the other process has them, and begins a new log |
//! | another program has removed the owner record | this process flushes that log from memory, and begins a new one |
//! | the cluster cannot reach this process | it flushes, ends its log and begins none, see `arbiter` |
//! | every hour | one ingester of the cluster removes segments that have no owner record |
//! | stop | all live spans become blocks, then the log ends |
//!
//! `docs/internals/cluster.md` explains the rules W1 to W6, T1, T2, Y1 and Y2.

mod arbiter;
mod maintenance;
mod neighbours;
mod scope;

use std::{
    fmt,
    sync::Arc,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use async_trait::async_trait;
use futures::{
    FutureExt, StreamExt,
    future::{join, join_all},
    stream,
};
use object_store::ObjectStore;
use parking_lot::RwLock;
use skein_base::{
    clock::{Clock, Stopwatch, nanos},
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{BlockMeta, meta::read_meta, poll::Poller, ranges::Ranges};
use skein_source::live::{HeadBlockSize, LiveHeadBlock, LiveSpans};
use skein_spans::{
    payload::Payload,
    sink::{PushSummary, SpanMetrics, TraceSink},
};
use skein_wire::{peers::LogScope, push::LogHolder};
use tokio::sync::watch;

pub use self::neighbours::{Alone, Contact, Neighbours};
use self::scope::ScopeKeeper;
use crate::{
    ingester::{Ingester, IngesterHandle},
    log::{
        Log,
        folder::{remove_all, segments, sweep},
        objects::{ObjectLog, ObjectLogSettings},
        owner::{self, EndedBlock, Owner, Record, WalHolder},
    },
    replay::covered::has_spans_of,
};

/// How often this process reads which process holds each log, as long as nothing seems wrong (W5).
const LOOK_PERIOD: Duration = Duration::from_secs(10);

/// The longest time that the blocks of a taken log hold up the next takeover, for which all queries
/// wait, or the start of this process. The store may refuse the folder of one tenant for days.
const ENDING_WAIT: Duration = Duration::from_secs(5);
/// The tenants of a taken log whose blocks are asked for at the same time.
const TENANTS_AT_ONCE: usize = 64;
/// The settings of a cluster's ingester.
#[derive(Debug, Clone)]
pub struct HolderSettings {
    /// The id and the address by which other processes know this one.
    pub own: WalHolder,
    /// False for a single process. It writes no heartbeats, and records neither the scope nor the
    /// segments of its log.
    pub has_peers: bool,
    /// How long this process refuses spans after it has begun a new log. In this time, all
    /// processes that answer queries learn of the log.
    pub join_wait: Duration,
    /// Divides `join_wait`, and the time between two checks for logs to take over.
    pub timer_speedup: u32,
    /// How long the owner record of an ended log is kept. In this time, the catalogs of all
    /// processes find the blocks with the spans of the log.
    pub ended_stay: Duration,
    /// The record of an ended log names the blocks of the log up to this age.
    pub recent_block_age: Duration,
    /// The settings of the log.
    pub log: ObjectLogSettings,
}

/// Makes an ingester that writes to a log.
pub type MakeIngester = Box<dyn Fn(Arc<dyn Log>) -> Arc<Ingester> + Send + Sync>;

/// A log and its live spans.
#[derive(Clone)]
struct Held {
    log: Arc<ObjectLog>,
    ingester: Arc<Ingester>,
    scope: Arc<ScopeKeeper>,
    /// The tenants whose blocks could not be listed since the log was taken over. The old writer may
    /// have left blocks of them that this process does not know.
    unlisted: Arc<RwLock<Vec<TenantId>>>,
    /// Ends the task that cuts old head blocks.
    _cutting: Arc<watch::Sender<bool>>,
}

impl Held {
    fn is_lost(&self) -> bool {
        *self.log.lost().borrow()
    }
}

/// The ingester of a cluster. Share it in an `Arc`.
pub struct ClusterIngester {
    store: Arc<dyn ObjectStore>,
    poller: Arc<Poller>,
    clock: Arc<dyn Clock>,
    neighbours: Arc<dyn Neighbours>,
    settings: HolderSettings,
    make: MakeIngester,
    own: RwLock<Option<Held>>,
    /// The logs that are being flushed and ended. Lock `own` first.
    taken: RwLock<Vec<Held>>,
    has_yielded: AtomicBool,
    /// The error of the last attempt to create a log or to write a heartbeat.
    write_error: RwLock<Option<String>>,
    is_ready: watch::Sender<bool>,
}

impl fmt::Debug for ClusterIngester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterIngester").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl ClusterIngester {
    /// Makes an ingester without a log. It stores spans only while [`run`](Self::run) runs.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        poller: Arc<Poller>,
        clock: Arc<dyn Clock>,
        neighbours: Arc<dyn Neighbours>,
        settings: HolderSettings,
        make: MakeIngester,
    ) -> Self {
        Self {
            store,
            poller,
            clock,
            neighbours,
            settings,
            make,
            own: RwLock::default(),
            taken: RwLock::default(),
            has_yielded: AtomicBool::new(false),
            write_error: RwLock::default(),
            is_ready: watch::Sender::new(false),
        }
    }

    /// Returns true if this process stores spans now.
    pub fn is_ready(&self) -> bool {
        *self.is_ready.borrow()
    }

    /// Returns true while this process has no log because the cluster cannot reach it.
    pub fn has_yielded(&self) -> bool {
        self.has_yielded.load(SeqCst)
    }

    /// Returns the reason if this process has not been able to write its log for some seconds.
    pub fn trouble(&self) -> Option<String> {
        let error = match self.own.read().as_ref().filter(|held| !held.is_lost()) {
            Some(held) => held.log.trouble()?,
            None => self.write_error.read().clone()?,
        };
        Some(format!("The ingester cannot store spans: {error}"))
    }

    /// Waits until this process stores spans.
    pub async fn ready(&self) {
        // The sender lives as long as this ingester.
        drop(self.is_ready.subscribe().wait_for(|is_ready| *is_ready).await);
    }

    /// Returns the ingester of this process's own log.
    pub(crate) fn writer(&self) -> Option<Arc<Ingester>> {
        self.own.read().as_ref().map(|held| held.ingester.clone())
    }

    fn scaled(&self, period: Duration) -> Duration {
        period / self.settings.timer_speedup
    }

    fn set_ready(&self, is_ready: bool) {
        let own = self.own.read().as_ref().map(|held| held.log.id().to_owned());
        self.is_ready.send_replace(is_ready);
        self.neighbours.announce(own.as_deref(), is_ready);
    }

    fn held(&self, log: Arc<ObjectLog>) -> Held {
        let ingester = (self.make)(log.clone());
        let (cutting, stop) = watch::channel(false);
        tokio::spawn(ingester.clone().run(stop));
        Held {
            log,
            ingester,
            scope: Arc::default(),
            unlisted: Arc::default(),
            _cutting: Arc::new(cutting),
        }
    }

    /// Begins a new log of this process's own. It takes no spans yet. Errors: `Unavailable`.
    pub async fn begin_log(&self) -> Result<()> {
        let (store, clock) = (self.store.clone(), self.clock.clone());
        let HolderSettings { own, log, has_peers, .. } = &self.settings;
        let log = Arc::new(
            ObjectLog::create(store, clock, own.clone(), *log, has_peers.then(LogScope::new))
                .await?
                .with_ended_stay(self.settings.ended_stay),
        );
        tracing::info!(log = log.id(), "created a WAL in the object store");
        // The new log must get no spans before its wait (W2).
        self.is_ready.send_replace(false);
        *self.own.write() = Some(self.held(log));
        self.set_ready(false);
        Ok(())
    }

    /// Takes over a log and logs the outcome. Returns false if the takeover must be repeated.
    async fn take_over(self: Arc<Self>, record: Record) -> bool {
        let (log, since) = (record.log.clone(), Stopwatch::start());
        let from = record.owner.holder.instance.clone();
        let taken = self.take_log(&record).await;
        match taken {
            Ok(Some(held)) => {
                let ending = tokio::spawn(async move {
                    self.write_and_end(&held).await;
                    tracing::info!(log, from, took = ?since.elapsed(), "took over a WAL and flushed its spans to blocks");
                });
                drop(tokio::time::timeout(ENDING_WAIT, ending).await);
            }
            Ok(None) => tracing::info!(log, from, "another ingester has taken over the WAL"),
            Err(error) => {
                tracing::warn!(log, from, %error, "failed to take over a WAL; retrying");
                tokio::time::sleep(self.scaled(LOOK_PERIOD)).await;
                return false;
            }
        }
        true
    }

    /// Takes over a log, and makes its spans live. Returns None if another process was faster.
    async fn take_log(&self, record: &Record) -> Result<Option<Held>> {
        let (store, clock, own) =
            (self.store.clone(), self.clock.clone(), self.settings.own.clone());
        let Some(log) = ObjectLog::take(store, clock, record, own).await? else {
            return Ok(None);
        };
        let log = Arc::new(log);
        let held = self.held(log.clone());
        let listed = segments(&*self.store, &record.log).await?;
        let missing = record.owner.missing_segments(&listed);
        if !missing.is_empty() {
            held.ingester.metrics.corrupt_segments(missing.count());
            tracing::error!(
                log = record.log,
                segments = missing.count(),
                "a WAL segment is missing, and its spans are lost; check the lifecycle rules of the bucket"
            );
        }
        let numbers = Ranges::of(listed.iter().map(|segment| segment.number)).with(&missing);
        let summary = held.ingester.read_log(listed, &self.poller).await?;
        // T1: list the blocks after the segments were read. In the other order, the old writer
        // could finish a block after the listing and remove its segments before they are read. Then
        // this process would find the spans in neither place.
        let tenants: Vec<TenantId> =
            held.ingester.tenants().into_iter().map(|(tenant, _)| tenant).collect();
        let (known, newest) =
            join(self.poller.known_blocks_of(&tenants), self.poller.newest_blocks()).await;
        // The log may have no record left of a tenant whose last block queries do not know yet.
        let (newest, mut unlisted) = newest?;
        self.note_recent(&held, &newest);
        let mut learning = Vec::new();
        for (tenant, blocks) in tenants.iter().zip(known) {
            learning.push(self.learn_blocks(&held, tenant, blocks).boxed());
        }
        let learnt: Vec<_> = stream::iter(learning).buffered(TENANTS_AT_ONCE).collect().await;
        for (tenant, result) in tenants.into_iter().zip(learnt) {
            if result.is_err() && !unlisted.contains(&tenant) {
                unlisted.push(tenant);
            }
        }
        held.ingester.report_missing_segments(&log.take_broken_links(&numbers), &unlisted);
        *held.unlisted.write() = unlisted;
        tracing::info!(
            log = record.log,
            requests = summary.requests,
            in_blocks = summary.in_blocks,
            corrupt_segments = summary.corrupt_segments,
            lost_bytes = summary.lost_bytes,
            "WAL takeover: replay finished, spans are queryable"
        );
        self.taken.write().push(held.clone());
        Ok(Some(held))
    }

    /// Takes note of the `listed` blocks of a tenant, which were read after the taken log. Errors:
    /// that of the listing, and those of the store.
    async fn learn_blocks(
        &self,
        held: &Held,
        tenant: &TenantId,
        listed: Result<Vec<Arc<BlockMeta>>>,
    ) -> Result<()> {
        let mut blocks = listed?;
        held.ingester.forget_covered(tenant, &blocks);
        // A listing misses a block without a marker. So ask for each block that this process would
        // replace: it may have more spans than are left in the log (T2).
        for id in held.ingester.blocks_to_replace(tenant) {
            match read_meta(&*self.store, tenant, id).await {
                Ok(meta) => blocks.push(Arc::new(meta)),
                // No query can read a block with a corrupt meta.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Data) => {}
                Err(error) => return Err(error),
            }
        }
        self.note_recent(held, &blocks);
        held.ingester.forget_covered(tenant, &blocks);
        Ok(())
    }

    /// Names the recent blocks of a taken log to queries from now on, as its writer did.
    fn note_recent(&self, held: &Held, blocks: &[Arc<BlockMeta>]) {
        for meta in blocks.iter().filter(|meta| self.is_recent(held, meta)) {
            held.ingester.catalog.note_recent(meta.clone());
        }
    }

    /// Returns true if a block has spans of the log, and other catalogs may lack it.
    fn is_recent(&self, held: &Held, meta: &BlockMeta) -> bool {
        let age = self.clock.now_unix_nano().saturating_sub(meta.created_unix_nano);
        age <= nanos(self.settings.recent_block_age) && has_spans_of(meta, held.log.id())
    }

    /// Writes the spans of a taken log as blocks and ends it. Tries until it succeeds.
    async fn write_and_end(&self, held: &Held) {
        let unlisted = held.unlisted.read().clone();
        if !unlisted.is_empty() {
            held.ingester.write_restored(&unlisted).await;
            self.list_remaining_tenants(held).await;
        }
        held.ingester.write_restored(&[]).await;
        self.keep_ending(held).await;
    }

    /// Flushes and ends a log. Tries until it succeeds.
    async fn keep_ending(&self, held: &Held) {
        while let Err(error) = self.end(held).await {
            tracing::warn!(log = held.log.id(), %error, "failed to close a WAL; retrying");
            tokio::time::sleep(self.scaled(LOOK_PERIOD)).await;
        }
    }

    /// Returns when the blocks of all tenants have been listed. A taken log must write no block of
    /// an unlisted tenant: the rest of a head block could replace the block with all its spans (T2).
    async fn list_remaining_tenants(&self, held: &Held) {
        loop {
            let unlisted = held.unlisted.read().clone();
            for tenant in unlisted {
                let listed = self.poller.known_blocks(&tenant).await;
                match self.learn_blocks(held, &tenant, listed).await {
                    Ok(()) => held.unlisted.write().retain(|other| *other != tenant),
                    Err(error) => tracing::warn!(
                        log = held.log.id(), %tenant, %error,
                        "WAL takeover: failed to list the tenant's blocks; the takeover and the \
                         tenant's queries wait until listing succeeds"
                    ),
                }
            }
            if held.unlisted.read().is_empty() {
                return;
            }
            tokio::time::sleep(self.scaled(LOOK_PERIOD)).await;
        }
    }

    /// Returns the blocks with spans of a log that other catalogs may lack, whoever wrote them.
    fn recent_blocks(&self, held: &Held) -> Vec<EndedBlock> {
        let noted = held.ingester.catalog.noted_blocks();
        let recent = noted.iter().filter(|meta| self.is_recent(held, meta));
        recent
            .map(|meta| EndedBlock { tenant: meta.tenant.to_string(), block: meta.id.to_string() })
            .collect()
    }

    /// Writes all live spans of a log as blocks and ends it.
    async fn end(&self, held: &Held) -> Result<()> {
        if let Some(tenant) = held.unlisted.read().first() {
            return Err(Error::unavailable(format!(
                "leaving WAL {} to another ingester: the blocks of tenant {tenant} cannot be listed",
                held.log.id()
            )));
        }
        // Refuse appends first. Otherwise a push that began earlier could be acknowledged between
        // the flush and the end of the log, and its spans would be lost.
        held.log.close().await?;
        held.ingester.flush(None).await?;
        held.log.end(self.recent_blocks(held)).await?;
        self.taken.write().retain(|own| !Arc::ptr_eq(&own.log, &held.log));
        Ok(())
    }

    /// Writes the live spans of one tenant or of all to blocks. Errors: `NotFound` for a tenant
    /// without live spans.
    pub async fn flush(&self, tenant: Option<&TenantId>) -> Result<()> {
        let own = self.own.read().clone();
        match own {
            Some(held) => held.ingester.flush(tenant).await,
            None => Ok(()),
        }
    }

    /// Writes the live spans of all tenants as blocks, and removes every record that the logs of this
    /// process had before the call, and those of logs that have ended. The logs of other running
    /// ingesters are left to the same call there. Waits while the store fails, and may be cancelled.
    /// Cost: a few requests per log of the cluster. Errors: `Unavailable` if such a record may be
    /// left, for example in the log of a dead ingester that is still to be taken over.
    pub async fn flush_and_clear_logs(&self) -> Result<()> {
        let own = self.own.read().clone();
        if let Some(held) = &own {
            held.ingester.clear_known_log().await?;
        }
        let store = &*self.store;
        for Record { log, owner, .. } in owner::list(store).await? {
            let is_own = own.as_ref().is_some_and(|held| held.log.id() == log);
            let has_writer = is_own && owner.epoch == 0 || self.is_written_by_another(&log, &owner);
            if owner.ended.is_some() {
                remove_all(store, &log).await?;
            } else if !has_writer && !segments(store, &log).await?.is_empty() {
                return Err(Error::unavailable(format!(
                    "WAL {log} of ingester {} has not been taken over and flushed yet; retry",
                    owner.holder.instance
                )));
            }
        }
        if self.taken.read().iter().any(|held| held.log.is_ownerless()) {
            return Err(Error::unavailable(
                "a WAL without an ownership record is being flushed; retry",
            ));
        }
        // Segments without an owner record must not wait until they are old.
        sweep(store, u64::MAX).await.map(drop)
    }

    /// Returns true if another process began the log, and seems to write it still.
    fn is_written_by_another(&self, log: &str, owner: &Owner) -> bool {
        owner.epoch == 0
            && owner.holder != self.settings.own
            && self.neighbours.contact(&owner.holder, &[log]) == Contact::Reached
    }

    /// Stores no more spans, writes all live ones as blocks and ends the logs. Call it after
    /// [`run`](Self::run) has returned. Errors: `Unavailable`; then another ingester takes the
    /// logs.
    pub async fn leave(&self) -> Result<()> {
        self.set_ready(false);
        let all = self.all();
        let ending = all.iter().map(|held| self.end(held));
        let ended: Result<Vec<()>> = join_all(ending).await.into_iter().collect();
        *self.own.write() = None;
        self.neighbours.announce(None, false);
        ended.map(drop)
    }

    /// Returns the logs whose spans this process has.
    fn all(&self) -> Vec<Held> {
        let (own, taken) = (self.own.read(), self.taken.read());
        own.iter()
            .chain(&*taken)
            .filter(|held| !held.is_lost() || held.log.is_ownerless())
            .cloned()
            .collect()
    }
}

#[async_trait]
impl TraceSink for ClusterIngester {
    async fn push(
        &self,
        tenant: &TenantId,
        payload: Payload,
        metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        let own = self.own.read().clone();
        match own {
            Some(held) if self.is_ready() => {
                let handle = IngesterHandle(held.ingester);
                if !self.settings.has_peers {
                    return handle.push(tenant, payload, metrics).await;
                }
                let times = [payload.start_unix_nano_min(), self.clock.now_unix_nano()];
                held.scope
                    .covering(&held.log, tenant, times, handle.push(tenant, payload, metrics))
                    .await
            }
            _ => Err(Error::unavailable("this ingester is not accepting spans; retry")),
        }
    }
}

impl LogHolder for ClusterIngester {
    fn logs(&self, tenant: Option<&TenantId>) -> Vec<String> {
        let is_served = |held: &&Held| tenant.is_none_or(|it| !held.unlisted.read().contains(it));
        self.all().iter().filter(is_served).map(|held| held.log.id().to_owned()).collect()
    }
}

impl LiveSpans for ClusterIngester {
    fn live(&self, tenant: &TenantId) -> Vec<LiveHeadBlock> {
        let live = |held: Held| IngesterHandle(held.ingester).live(tenant);
        self.all().into_iter().flat_map(live).collect()
    }

    fn tenants(&self) -> Vec<TenantId> {
        let tenants = |held: Held| LiveSpans::tenants(&IngesterHandle(held.ingester));
        let mut all: Vec<TenantId> = self.all().into_iter().flat_map(tenants).collect();
        all.sort();
        all.dedup();
        all
    }

    fn sizes(&self, tenant: &TenantId) -> Vec<HeadBlockSize> {
        let sizes = |held: Held| IngesterHandle(held.ingester).sizes(tenant);
        self.all().into_iter().flat_map(sizes).collect()
    }
}

#[cfg(test)]
mod tests;
