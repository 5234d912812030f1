//! The ingester: writes requests to the log, adds their spans to the live spans, and cuts the live
//! spans into blocks.
//!
//! ```text
//! push → log (durable) → open head block ──cut──▶ closing ──▶ closed ──seal──▶ sealed ──flush──▶ block
//! ```
//!
//! [`live`](crate::live) describes the states of a head block. A head block is cut when it is full
//! or old: it begins to close, and a new one opens. While the one before it is closing, it may grow
//! to twice the usual number of spans. Pushes wait if the open head block has its largest size and
//! too many bytes wait for their blocks. [`bounds`](crate::bounds) has the limits of all tenants
//! together.
//!
//! Lock order: a tenant's `cutting`, its state, then [`SegmentUse`]. No lock is held during a write
//! to the object store.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::future::try_join_all;
use object_store::ObjectStore;
use parking_lot::RwLock;
use skein_base::{
    clock::{Clock, Stopwatch},
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::Catalog;
use skein_source::live::{HeadBlockSize, LiveHeadBlock, LiveSpans};
use skein_spans::{
    otlp::decode::{DecodeError, Rejected},
    payload::Payload,
    sink::{PushSummary, SpanMetrics, TraceSink},
};
use tokio::sync::{Notify, Semaphore};

use crate::{
    flush::PLACES_PER_FLUSH,
    ingester_metrics::IngesterMetrics,
    live::{Closed, HeadBlockMemory, LiveSize, OpenSize, TenantLive, closing_time},
    live_memory::LiveMemory,
    log::{self, Log},
    markers::MarkerPermission,
    metrics::Metrics,
    segments::{LogLength, SegmentUse},
};

/// While earlier blocks wait to be written, a head block may grow to this many bytes even if
/// `max_block_bytes` is smaller. Fewer and larger blocks cost the store fewer requests.
const GROWN_BLOCK_BYTES: u64 = 64 << 20;
/// While the head block before it is closing, a head block may grow to this many times the usual
/// number of spans. With the default settings, a head block usually has 524,288 spans and closes
/// for 10 s. So only tenants that send over 100,000 spans per second reach this limit, and it
/// decides how much memory they need. For slower tenants, the closing ends before.
const GROWTH_WHILE_CLOSING: usize = 2;

/// How often old copies of corrupt segments, and segments that could not be removed, are deleted.
const QUARANTINE_CHECK_PERIOD: Duration = Duration::from_secs(3600);

/// The settings that decide when live spans become blocks.
#[derive(Debug, Clone)]
pub struct IngesterSettings {
    /// A head block is cut when its oldest span has been live for this long.
    pub max_block_duration: Duration,
    /// A head block is cut at this many bytes of spans, measured as they were sent, but with
    /// repeated text once.
    pub max_block_bytes: u64,
    /// A head block is cut at this many spans.
    pub max_block_spans: usize,
    /// The longest time for which a full head block goes on receiving spans of its own traces.
    pub closing_max: Duration,
    /// How often the age of live spans is checked.
    pub flush_check_period: Duration,
    /// The most bytes of a tenant's spans (in the measure of `max_block_bytes`) that may wait for
    /// their blocks. Beyond it no head block is cut, and pushes wait once the current head block
    /// cannot grow any more. So a tenant has at most this much in memory, plus two head blocks.
    pub waiting_bytes_max: u64,
    /// How long a push waits for room before it is refused.
    pub room_wait: Duration,
    /// The number of blocks that are written at the same time. A single tenant may write at most
    /// this number minus one, so that other tenants need not wait for it. If this is 1, a single
    /// tenant may write one. Small blocks of different tenants count as a fraction of a block.
    pub concurrent_flushes: usize,
    /// The memory for live spans. All ingesters of a process share it.
    pub memory: LiveMemory,
    /// If the log is longer, its oldest head blocks are cut.
    pub log_max: LogLength,
    /// All ingesters of a process share it.
    pub marker_permission: MarkerPermission,
}

impl Default for IngesterSettings {
    fn default() -> Self {
        Self {
            max_block_duration: Duration::from_secs(30 * 60),
            max_block_bytes: 500 << 20,
            max_block_spans: 8 * skein_blocks::native::writer::ROW_GROUP_ROWS,
            closing_max: Duration::from_secs(10),
            flush_check_period: Duration::from_secs(10),
            waiting_bytes_max: 500 << 20,
            room_wait: Duration::from_secs(20),
            concurrent_flushes: 4,
            memory: LiveMemory::new(4 << 30),
            // A log in the store gets at most 9,000 small segments within `max_block_duration`.
            log_max: LogLength { segments: 10_000, bytes: 1 << 30 },
            marker_permission: MarkerPermission::default(),
        }
    }
}

/// Stores spans durably and keeps them queryable until they are in blocks. Share it in an `Arc`.
pub struct Ingester {
    pub(crate) log: Arc<dyn Log>,
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: IngesterSettings,
    pub(crate) metrics: IngesterMetrics,
    pub(crate) ingest_metrics: Arc<Metrics>,
    pub(crate) segments: SegmentUse,
    pub(crate) flushes: Semaphore,
    /// Limits how many blocks are encoded at the same time. Encoding needs processors, while
    /// writing waits for the store.
    pub(crate) encodings: Semaphore,
    /// Wakes waiting tasks when a head block was cut and when the block of one was written.
    pub(crate) head_blocks_changed: Notify,
    tenants: RwLock<BTreeMap<TenantId, Arc<TenantLive>>>,
    /// True when [`Ingester::replay`] has read the segments of earlier runs.
    pub(crate) is_replayed: AtomicBool,
    stopping: AtomicBool,
}

impl std::fmt::Debug for Ingester {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ingester").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Ingester {
    /// Makes an ingester without live spans. Call [`Ingester::replay`] before the first push, to
    /// restore the spans of earlier runs.
    pub fn new(
        log: Arc<dyn Log>,
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        clock: Arc<dyn Clock>,
        settings: IngesterSettings,
        metrics: IngesterMetrics,
        ingest_metrics: Arc<Metrics>,
    ) -> Self {
        let places = settings.concurrent_flushes.max(1).saturating_mul(PLACES_PER_FLUSH as usize);
        let flushes = Semaphore::new(places.min(Semaphore::MAX_PERMITS));
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            log,
            store,
            catalog,
            clock,
            settings,
            metrics,
            ingest_metrics,
            segments: SegmentUse::default(),
            flushes,
            encodings: Semaphore::new((processors / 2).max(1)),
            head_blocks_changed: Notify::new(),
            tenants: RwLock::default(),
            is_replayed: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
        }
    }

    /// Returns the live spans of a tenant. Creates an empty set for a new tenant.
    pub(crate) fn tenant(&self, tenant: &TenantId) -> Arc<TenantLive> {
        if let Some(live) = self.tenants.read().get(tenant) {
            return live.clone();
        }
        self.tenants
            .write()
            .entry(tenant.clone())
            .or_insert_with(|| {
                let (memory, flushes) = (self.settings.memory.clone(), self.flushes_per_tenant());
                let (log, metrics) = (self.log.clone(), self.ingest_metrics.log_records.clone());
                Arc::new(TenantLive::new(tenant.clone(), log, memory, metrics, flushes))
            })
            .clone()
    }

    pub(crate) fn tenants(&self) -> Vec<(TenantId, Arc<TenantLive>)> {
        self.tenants.read().iter().map(|(tenant, live)| (tenant.clone(), live.clone())).collect()
    }

    /// Returns the head blocks of all tenants that have spans and are not sealed.
    pub(crate) fn head_blocks(&self) -> Vec<HeadBlockMemory> {
        self.tenants().iter().flat_map(|(_, live)| live.head_blocks()).collect()
    }

    /// Returns true if the tenant has had live spans since the process started.
    pub fn knows(&self, tenant: &TenantId) -> bool {
        self.tenants.read().contains_key(tenant)
    }

    /// Returns how many blocks of one tenant may be written at the same time. A tenant whose blocks
    /// are slow to write leaves room for the others.
    fn flushes_per_tenant(&self) -> usize {
        self.settings.concurrent_flushes.saturating_sub(1).max(1)
    }

    /// Returns true if the head block has the usual size of a block. It is then cut as soon as
    /// possible, but may grow until [`is_at_limit`](Self::is_at_limit).
    pub(crate) fn has_usual_size(&self, open: &OpenSize) -> bool {
        open.spans >= self.settings.max_block_spans
            || open.span_bytes >= self.settings.max_block_bytes
            || open.memory_bytes >= self.settings.memory.head_block_bytes_max()
    }

    /// Returns true if the open head block has the largest allowed size. This is the usual size,
    /// with two exceptions: while the head block before it is closing, it may have
    /// [`GROWTH_WHILE_CLOSING`] times as many spans; and it may have [`GROWN_BLOCK_BYTES`].
    /// The limit of its memory has no exception.
    pub(crate) fn is_at_limit(&self, size: &LiveSize) -> bool {
        let growth = if size.is_closing { GROWTH_WHILE_CLOSING } else { 1 };
        size.open.spans >= self.settings.max_block_spans.saturating_mul(growth)
            || size.open.span_bytes >= self.settings.max_block_bytes.max(GROWN_BLOCK_BYTES)
            || size.open.memory_bytes >= self.settings.memory.head_block_bytes_max()
    }

    /// Returns true if the open head block may be cut now. It may not if too many bytes wait for
    /// their blocks. If too many blocks wait, or the head block before it is closing, it may be cut
    /// only at its largest size.
    pub(crate) fn may_cut(&self, size: &LiveSize) -> bool {
        let is_turn = !size.is_closing && size.waiting < self.flushes_per_tenant();
        size.waiting_bytes < self.settings.waiting_bytes_max && (is_turn || self.is_at_limit(size))
    }

    /// Returns true if a tenant is within its own limits.
    pub(crate) fn has_room(&self, size: &LiveSize) -> bool {
        size.waiting_memory_bytes < self.settings.memory.tenant_waiting_bytes_max()
            && size.memory_bytes < self.settings.memory.tenant_bytes_max()
            && (!self.is_at_limit(size) || self.may_cut(size))
    }

    /// Cuts head blocks that are too old, or that keep the log too long. Checks them periodically
    /// until `stop` is true or its sender is gone.
    pub async fn run(self: Arc<Self>, mut stop: tokio::sync::watch::Receiver<bool>) {
        let mut quarantine_checked: Option<Stopwatch> = None;
        while tokio::time::timeout(self.settings.flush_check_period, stop.wait_for(|stop| *stop))
            .await
            .is_err()
        {
            let now = self.clock.now_unix_nano();
            let age_max =
                u64::try_from(self.settings.max_block_duration.as_nanos()).unwrap_or(u64::MAX);
            let age_max = if self.has_lost_segments().await { 0 } else { age_max };
            for (tenant, live) in self.tenants() {
                live.attach_log_records();
                let size = live.size();
                self.metrics.live(&tenant, &size);
                let is_old = move |open: &OpenSize| {
                    !open.is_empty && now.saturating_sub(open.since_unix_nano) >= age_max
                };
                self.cut_if_due(&tenant, &live, &size, is_old);
            }
            self.cut_oldest().await;
            if quarantine_checked.is_none_or(|last| last.elapsed() >= QUARANTINE_CHECK_PERIOD) {
                quarantine_checked = Some(Stopwatch::start());
                // An idle ingester has no flush that would clean up after failed writes and removals.
                if !self.segments.is_needed_up_to(u64::MAX) {
                    self.rotate_log().await;
                }
                self.remove_segments().await;
                if let Err(error) = self.log.expire_quarantine(now).await {
                    tracing::warn!(%error, "failed to remove old corrupt WAL segments; retrying in an hour");
                }
            }
        }
    }

    /// Cuts the live spans of one tenant or of all and writes them as blocks. Returns when the
    /// blocks are durable and in the catalog. If the store fails, goes on trying until it works.
    /// Errors: `NotFound` for a tenant that has had no live spans since the process started.
    pub async fn flush(self: &Arc<Self>, tenant: Option<&TenantId>) -> Result<()> {
        let all = match tenant {
            Some(tenant) if !self.knows(tenant) => {
                return Err(Error::not_found(format!("tenant {tenant} has no live spans here")));
            }
            Some(tenant) => vec![(tenant.clone(), self.tenant(tenant))],
            None => self.tenants(),
        };
        for (tenant, live) in &all {
            let _turn = live.cutting.lock().await;
            if let Some(closed) = live.end_closing(None) {
                self.seal_and_flush(tenant, live, closed).await;
            }
            if let Some(closed) =
                live.begin_closing().and_then(|number| live.end_closing(Some(number)))
            {
                self.seal_and_flush(tenant, live, closed).await;
            }
        }
        for (_, live) in all {
            let waiting = live.waiting_blocks();
            self.wait_until(|| live.waiting_blocks().iter().all(|block| !waiting.contains(block)))
                .await;
        }
        Ok(())
    }

    /// Writes the live spans of all tenants as blocks, and removes every record that the log had
    /// before the call. Pushes go on meanwhile. Waits like [`flush`](Self::flush) while the store
    /// fails, and may be cancelled. Errors: `Unavailable` if such a record may be left.
    pub async fn flush_and_clear_log(self: &Arc<Self>) -> Result<()> {
        if !self.is_replayed.load(SeqCst) {
            return Err(Error::unavailable("WAL replay has not finished yet; retry"));
        }
        self.clear_known_log().await
    }

    /// Does the work of [`flush_and_clear_log`](Self::flush_and_clear_log). This ingester must have
    /// written or replayed all segments of the log.
    pub(crate) async fn clear_known_log(self: &Arc<Self>) -> Result<()> {
        // Close the segment first. Then the head blocks of all its records exist already, and the
        // flush finds them.
        let last = self.log.rotate().await?;
        self.segments.note_closed(last);
        // In a task of its own: a flush that is cancelled halfway leaves a head block closed that
        // nobody seals.
        let this = self.clone();
        let flushed = tokio::spawn(async move { this.flush(None).await }).await;
        flushed.map_err(|e| Error::internal("flushing all tenants").with_source(e))??;
        if self.segments.is_needed_up_to(last) {
            return Err(Error::unavailable(format!(
                "WAL {} still has unflushed spans; retry",
                self.log.id()
            )));
        }
        // Ask the log itself: the removal after a flush may still be under way, or have failed.
        let mut old = self.log.list().await?;
        old.retain(|segment| *segment <= last);
        self.log.remove(&old).await?;
        self.log.expire_quarantine(u64::MAX).await
    }

    /// Waits until `done` returns true. Calls it whenever a head block was cut or a block was
    /// written.
    pub(crate) async fn wait_until(&self, done: impl Fn() -> bool) {
        loop {
            let head_blocks_changed = self.head_blocks_changed.notified();
            tokio::pin!(head_blocks_changed);
            // Register for the next wake-up before checking. Otherwise a wake-up between the check
            // and the wait would be lost.
            head_blocks_changed.as_mut().enable();
            if done() {
                return;
            }
            head_blocks_changed.await;
        }
    }

    /// Stops accepting spans. If `flush_all` is true, all live spans are written to blocks first.
    /// Otherwise they stay in the log. Errors: those of [`Log::close`].
    pub async fn stop(self: &Arc<Self>, flush_all: bool) -> Result<()> {
        self.stopping.store(true, SeqCst);
        let flush_all = flush_all || self.has_lost_segments().await;
        let flushed = if flush_all { self.flush(None).await } else { Ok(()) };
        flushed.and(self.log.close().await)
    }

    /// Seals a closed head block as soon as its last pushes have ended, and writes its block in the
    /// background.
    pub(crate) async fn seal_and_flush(
        self: &Arc<Self>,
        tenant: &TenantId,
        live: &Arc<TenantLive>,
        closed: Closed,
    ) {
        let sealed = live.seal(closed).await;
        self.metrics.live(tenant, &live.size());
        let Some(sealed) = sealed else {
            self.head_blocks_changed.notify_waiters();
            return;
        };
        // Begin a new log segment, so that the segments of this head block can be removed when its
        // block is written.
        self.rotate_log().await;
        self.clone().spawn_flush(tenant.clone(), live.clone(), sealed);
        self.head_blocks_changed.notify_waiters();
    }

    /// Begins to close the open head block of a tenant. For a while, it still receives spans of its
    /// own traces. If an earlier head block is still closing, it is sealed now.
    async fn cut(self: &Arc<Self>, tenant: &TenantId, live: &Arc<TenantLive>) {
        if let Some(earlier) = live.end_closing(None) {
            self.seal_and_flush(tenant, live, earlier).await;
        }
        let since = live.size().open.since_unix_nano;
        let Some(number) = live.begin_closing() else { return };
        let open = Duration::from_nanos(self.clock.now_unix_nano().saturating_sub(since));
        let wait = closing_time(open, self.settings.closing_max);
        if wait.is_zero() {
            if let Some(closed) = live.end_closing(Some(number)) {
                self.seal_and_flush(tenant, live, closed).await;
            }
            return;
        }
        let (this, tenant, live) = (self.clone(), tenant.clone(), live.clone());
        tokio::spawn(async move {
            tokio::time::sleep(wait).await;
            // `flush` may have sealed the head block in the meantime.
            if let Some(closed) = live.end_closing(Some(number)) {
                this.seal_and_flush(&tenant, &live, closed).await;
            }
            // The next head block may have become full while this one was closing.
            this.cut_if_due(&tenant, &live, &live.size(), |_| false);
        });
    }

    /// Cuts the current head block of a tenant in the background if it is full or `is_old`, and if
    /// a block may be cut now.
    pub(crate) fn cut_if_due(
        self: &Arc<Self>,
        tenant: &TenantId,
        live: &Arc<TenantLive>,
        size: &LiveSize,
        is_old: impl Fn(&OpenSize) -> bool + Send + Sync + 'static,
    ) {
        let this = self.clone();
        let is_due = move |size: &LiveSize| {
            (this.has_usual_size(&size.open) || is_old(&size.open)) && this.may_cut(size)
        };
        if !is_due(size) {
            return;
        }
        let (this, tenant, live) = (self.clone(), tenant.clone(), live.clone());
        tokio::spawn(async move {
            // If another task is cutting already, leave the work to it, or to the next periodic
            // check.
            let Ok(_turn) = live.cutting.try_lock() else { return };
            while is_due(&live.size()) {
                this.cut(&tenant, &live).await;
            }
        });
    }

    /// Returns true if some live spans are only in memory, because their WAL files were deleted.
    async fn has_lost_segments(&self) -> bool {
        let before = self.segments.needed();
        if before.is_empty() || !self.log.is_local() {
            return false;
        }
        let listed = self.log.list().await.unwrap_or_default();
        // Segments may be created or rightly removed during the listing.
        let after = self.segments.needed();
        let segments = before.intersection(&after).filter(|it| !listed.contains(it)).count();
        if segments > 0 {
            tracing::error!(
                segments,
                "WAL files with unflushed spans are missing or unreadable; flushing the spans from memory"
            );
        }
        segments > 0
    }

    /// Closes the current log segment. Only closed segments are removed.
    async fn rotate_log(&self) {
        match self.log.rotate().await {
            Ok(segment) => self.segments.note_closed(segment),
            Err(error) => {
                tracing::warn!(%error, "failed to rotate the WAL; continuing with the current segment")
            }
        }
    }

    /// Removes the log segments that are no longer needed.
    pub(crate) async fn remove_segments(&self) {
        let unneeded = self.segments.take_unneeded();
        if !unneeded.is_empty()
            && let Err(error) = self.log.remove(&unneeded).await
        {
            // If the store never deletes, the list must not grow for as long as the log lives. Older
            // segments are removed at the end of the log, or after its next replay.
            let repeated = unneeded.iter().rev().take(self.settings.log_max.segments);
            repeated.for_each(|segment| self.segments.note_segment(*segment, 0));
            tracing::warn!(segments = unneeded.len(), %error, "failed to remove WAL segments");
        }
    }

    /// Writes the spans of a payload to the log, and then adds them to the live spans. Errors:
    /// `Invalid` if the payload cannot be decoded, `Unavailable` if there is no room for more live
    /// spans, and those of the log.
    async fn push(self: Arc<Self>, tenant: TenantId, payload: Payload) -> Result<PushSummary> {
        // Check before logging: a logged request must never fail to decode, neither now nor in a
        // replay.
        let (payload, summary) = valid_spans(&self.ingest_metrics, &tenant, payload)?;
        let Some(payload) = payload else { return Ok(summary) };
        let live = self.tenant(&tenant);
        let (room, bytes) = if payload.is_logs() {
            (self.room_for_logs(&live, payload.bytes())?, 0)
        } else {
            (self.room_for(&live, payload.bytes(), summary.spans).await?, payload.bytes() as u64)
        };
        // An entry keeps its head block from being sealed until the spans are live. Otherwise the
        // block of the head block could lack spans of its log records.
        let entries = live.enter(payload)?;
        // `append` returns the segment only after it has written the request. Until the segment is
        // noted, this guard prevents the removal of every segment that may have the request.
        let under_way = self.segments.begin();
        let appending = entries
            .iter()
            .map(|entry| self.log.append(&tenant, log::record(entry.head_block, &entry.payload)));
        let segments = try_join_all(appending).await?;
        for (entry, &segment) in entries.iter().zip(&segments) {
            if self.segments.note(&tenant, entry.head_block, segment, entry.payload.bytes() as u64)
            {
                self.log.note_acknowledged(&tenant, entry.head_block, segment);
            }
        }
        drop(under_way);
        let now = self.clock.now_unix_nano();
        let mut size = live.size();
        let mut new_traces = 0;
        for (entry, segment) in entries.into_iter().zip(segments) {
            let added = live.add(&entry, now)?;
            self.segments.note_repeated(segment, added.repeated_bytes);
            size = added.size;
            new_traces += added.new_traces as u64;
        }
        drop(room);
        self.metrics.live(&tenant, &size);
        self.metrics.received(&tenant, bytes, new_traces);
        self.cut_if_due(&tenant, &live, &size, |_| false);
        self.cut_largest();
        Ok(summary)
    }
}

/// Checks a payload. Returns its valid spans, or None if there are none. Spans with impossible ids
/// are left out and counted as discarded. Errors: `Invalid` if the payload cannot be decoded.
pub(crate) fn valid_spans(
    ingest_metrics: &Metrics,
    tenant: &TenantId,
    mut payload: Payload,
) -> Result<(Option<Payload>, PushSummary)> {
    let summary = payload.check().map_err(|e| refuse(ingest_metrics, tenant, &payload, &e))?;
    if summary.rejected.is_empty() {
        return Ok((Some(payload), summary));
    }
    let Rejected { trace_ids, span_ids, .. } = summary.rejected;
    ingest_metrics.discarded_spans("invalid_trace_id", tenant).inc_by(trace_ids);
    ingest_metrics.discarded_spans("invalid_span_id", tenant).inc_by(span_ids);
    let rest = if summary.spans == 0 { None } else { Some(payload.without_rejected()?) };
    Ok((rest, summary))
}

fn refuse(
    ingest_metrics: &Metrics,
    tenant: &TenantId,
    payload: &Payload,
    error: &DecodeError,
) -> Error {
    let reason = match error {
        DecodeError::Wire(_) => "undecodable",
        DecodeError::TraceId { .. } => "invalid_trace_id",
        DecodeError::SpanId { .. } => "invalid_span_id",
    };
    let spans = match payload {
        Payload::Otlp(request) | Payload::Checked { request, .. } => {
            crate::receivers::count::spans(request).unwrap_or(0)
        }
        // This does not happen: tables were checked when they were made.
        Payload::Table { table, .. } => table.len() as u64,
        Payload::Logs { .. } => 0,
    };
    ingest_metrics.discarded_spans(reason, tenant).inc_by(spans);
    Error::new(ErrorKind::Invalid, error.to_string())
}

/// Implements [`TraceSink`] and [`LiveSpans`] for the ingester. A push starts tasks that need an
/// `Arc` of the ingester, while the methods of these traits only receive `&self`.
#[derive(Debug, Clone)]
pub struct IngesterHandle(pub Arc<Ingester>);

#[async_trait]
impl TraceSink for IngesterHandle {
    async fn push(
        &self,
        tenant: &TenantId,
        payload: Payload,
        _: SpanMetrics,
    ) -> Result<PushSummary> {
        if self.0.stopping.load(SeqCst) {
            return Err(Error::unavailable("Ingester is shutting down"));
        }
        self.0.clone().push(tenant.clone(), payload).await
    }
}

impl LiveSpans for IngesterHandle {
    fn live(&self, tenant: &TenantId) -> Vec<LiveHeadBlock> {
        match self.0.tenants.read().get(tenant).cloned() {
            Some(live) => live.snapshot(),
            None => Vec::new(),
        }
    }

    fn tenants(&self) -> Vec<TenantId> {
        self.0.tenants.read().keys().cloned().collect()
    }

    fn sizes(&self, tenant: &TenantId) -> Vec<HeadBlockSize> {
        self.0.tenants.read().get(tenant).cloned().map_or_else(Vec::new, |live| live.sizes())
    }
}

#[cfg(test)]
mod tests;
