//! The live spans of one tenant, in head blocks. A head block is a set of live spans that becomes
//! one block. There is always an open one.
//!
//! | state | receives | next |
//! |---|---|---|
//! | open | all spans that do not go to the closing head block | closing, when it is full or old |
//! | closing | further spans of the traces that it has | closed, after some seconds |
//! | closed | only the spans of pushes that began before it was closed | sealed, when these pushes have ended |
//! | sealed | nothing | forgotten, when its block is in the catalog |
//!
//! The spans of a trace arrive over some seconds, because every process sends its own. Without the
//! closing state, a trace that is under way when a head block is full would lie in two blocks, and
//! every query would have to merge the two.
//!
//! A span becomes live only after it was logged. This takes some milliseconds on a disk, and a
//! quarter of a second in an object store. So when a head block begins to close, some of its spans
//! are still being logged. Their traces count as traces of this head block too.
//!
//! Every log record names its head block by a number, see [`log`](crate::log).

mod logs;

use std::{
    collections::{HashSet, VecDeque},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{WalRange, log_records::LogRecordMetrics};
use skein_source::live::{HeadBlockSize, LiveHeadBlock};
use skein_spans::{
    BlockId, TraceId, builder::SpanBuilder, logs::LogRecords, payload::Payload, set::SpanSet,
};
use tokio::sync::{OwnedRwLockReadGuard, RwLock, Semaphore};

use self::logs::LogAccount;
use crate::{
    budget::Claim,
    live_memory::{LiveMemory, memory_bytes},
    log::{self, FutureBlock, Log},
    replay::covered::{Position, record_range},
};

/// A trace is never split within a block, and those who read it hold its large values with all their
/// repetitions. So the largest trace of a head block counts with one part in this many of those.
const TRACE_REPEATS_DIVISOR: u64 = 3;

/// A range of log segments, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct SegmentRange {
    pub first: u64,
    pub last: u64,
}

impl SegmentRange {
    fn including(range: Option<Self>, segment: u64) -> Self {
        match range {
            Some(range) => Self { first: range.first.min(segment), last: range.last.max(segment) },
            None => Self { first: segment, last: segment },
        }
    }
}

/// A head block that receives no more spans and waits for its block.
#[derive(Debug)]
pub struct SealedHeadBlock {
    /// The number of the head block in the log.
    pub number: u64,
    /// The block that the head block will become.
    pub block: FutureBlock,
    /// The spans of the head block.
    pub set: SpanSet,
    /// The records of the log that the block covers.
    pub wal: Vec<WalRange>,
    /// The memory of the spans.
    pub memory: Claim,
    /// The number of its traces.
    pub traces: usize,
    /// The size of its spans as they were sent, with repeated text once.
    pub span_bytes: u64,
    /// The log records that have not met their spans.
    pub log_records: Arc<LogRecords>,
    logs: Option<LogAccount>,
}

/// A head block that may still receive spans.
#[derive(Debug)]
struct HeadBlock {
    number: u64,
    block: FutureBlock,
    builder: SpanBuilder,
    /// The memory of the spans, as a part of all live spans.
    memory: Claim,
    /// The part of `memory` that is the [overhead](SpanBuilder::overhead_bytes) of `builder`, or stands for
    /// the repetitions in its largest trace.
    overhead_bytes: usize,
    /// The [large values](SpanBuilder::large_value_bytes) of `builder` when its memory was last counted.
    large_value_bytes: u64,
    /// The bytes of `memory` as a part of the open and closing head blocks. None in a closed head block.
    growing: Option<Claim>,
    /// The log segments of Skein's first release that have spans of this head block. Their records
    /// name no head block, so the meta of the block names the segments.
    old_segments: Option<SegmentRange>,
    /// The records that a replay has added to `builder`.
    restored: Option<WalRange>,
    /// The records of an earlier run whose spans have moved into this head block.
    adopted: Option<WalRange>,
    since_unix_nano: u64,
    /// A lock that pushes hold for reading from before a request is logged until its spans are
    /// live. Sealing takes it for writing, so a sealed head block has all spans of its log records.
    pushes: Arc<RwLock<()>>,
    /// The spans of this head block that are being logged. They are noted only while the head block
    /// is open. When it begins to close, their traces become `expected`.
    arriving: Vec<Weak<Payload>>,
    /// The traces of the spans that were being logged when the head block began to close, and those of its
    /// waiting log records.
    expected: HashSet<TraceId>,
    /// None until the head block gets log records.
    logs: Option<LogAccount>,
}

impl HeadBlock {
    fn new(number: u64, block: FutureBlock, memory: &LiveMemory) -> Self {
        Self {
            number,
            block,
            builder: SpanBuilder::default(),
            memory: memory.all.claim(0),
            overhead_bytes: 0,
            large_value_bytes: 0,
            growing: Some(memory.growing.claim(0)),
            old_segments: None,
            restored: None,
            adopted: None,
            since_unix_nano: 0,
            pushes: Arc::default(),
            arriving: Vec::new(),
            expected: HashSet::new(),
            logs: None,
        }
    }

    /// Begins to add `payload` to this head block. The head block is not sealed while the returned
    /// entry exists. Errors: `Internal` if the head block is being sealed.
    fn enter(&self, payload: Arc<Payload>) -> Result<Entry> {
        // This should never fail: sealing takes the lock only after the head block has left `open`
        // and `closing`, and only head blocks there receive payloads.
        let push = self.pushes.clone().try_read_owned();
        let _push =
            push.map_err(|_| Error::internal("cannot seal a head block that is still open"))?;
        Ok(Entry { head_block: self.number, payload, _push })
    }

    /// Returns true if nothing in the log belongs to this head block.
    fn is_empty(&self) -> bool {
        self.builder.is_empty() && self.logs.is_none()
    }

    /// Returns the size of the spans as they were sent, with repeated text once.
    fn span_bytes(&self) -> u64 {
        self.builder.wire_bytes().saturating_sub(self.builder.repeated_bytes())
    }

    /// Adds a checked payload, and counts its memory. Returns the size of its repeated text.
    fn append(&mut self, live: &TenantLive, payload: &Payload, now_unix_nano: u64) -> Result<u64> {
        let spans = self.builder.len();
        let repeated_before = self.builder.repeated_bytes();
        if self.is_empty() {
            self.since_unix_nano = now_unix_nano;
        }
        payload.append_at(&mut self.builder, now_unix_nano)?;
        if payload.is_logs() {
            self.logs.get_or_insert_with(|| LogAccount::new(live));
            self.count_memory(0, 0);
        } else {
            self.count_memory(payload.bytes(), (self.builder.len() - spans) as u64);
        }
        Ok(self.builder.repeated_bytes() - repeated_before)
    }

    /// Claims the memory of new `spans` from a request of `request_bytes`, and that by which the builder has
    /// grown besides.
    fn count_memory(&mut self, request_bytes: usize, spans: u64) {
        let logged_bytes = self.logs.as_mut().map_or(0, |logs| logs.update(&mut self.builder));
        // Large values count as a part of the overhead, where repeated text is there only once.
        let large_bytes = self.builder.large_value_bytes();
        let new_large_bytes =
            large_bytes - std::mem::replace(&mut self.large_value_bytes, large_bytes);
        let small_bytes = (request_bytes as u64 + logged_bytes).saturating_sub(new_large_bytes);
        // With few spans per tenant, or with a query after each push, the overhead is most of the
        // memory.
        let repeats = (self.builder.trace_repeats_max() / TRACE_REPEATS_DIVISOR) as usize;
        let overhead_bytes = self.builder.overhead_bytes() + repeats;
        let counted = std::mem::replace(&mut self.overhead_bytes, overhead_bytes);
        let bytes = memory_bytes(small_bytes as usize, spans)
            + overhead_bytes.saturating_sub(counted) as u64;
        self.memory.grow(bytes);
        if let Some(growing) = &mut self.growing {
            growing.grow(bytes);
        }
    }

    /// Returns the spans so far, with the log records that have met them.
    fn snapshot(&mut self) -> SpanSet {
        let set = self.builder.snapshot();
        if self.logs.is_some() {
            self.count_memory(0, 0);
        }
        set
    }

    /// Moves all spans out of the head block, to be written as `block`.
    fn take_spans(&mut self, block: FutureBlock, wal: Vec<WalRange>) -> Arc<SealedHeadBlock> {
        let set = self.snapshot();
        let span_bytes = self.span_bytes();
        let mut builder = std::mem::take(&mut self.builder);
        self.overhead_bytes = 0;
        self.large_value_bytes = 0;
        drop(self.growing.as_mut().map(Claim::take));
        Arc::new(SealedHeadBlock {
            number: self.number,
            block,
            set,
            wal,
            memory: self.memory.take(),
            traces: builder.traces_len(),
            span_bytes,
            log_records: Arc::new(std::mem::take(builder.waiting_records())),
            logs: self.logs.take(),
        })
    }

    /// Remembers spans that are being logged. Cost: a few steps on average, however many pushes
    /// there are.
    fn note_arriving(&mut self, payload: &Arc<Payload>) {
        if self.arriving.len() == self.arriving.capacity() {
            self.arriving.retain(|payload| payload.strong_count() > 0);
            self.arriving.reserve(self.arriving.len() + 1);
        }
        self.arriving.push(Arc::downgrade(payload));
    }

    /// Notes the traces of the spans that are still being logged, when the head block begins to
    /// close. Errors: `Internal` if a request fails the check that it passed before.
    fn note_expected_traces(&mut self) -> Result<()> {
        self.expected.extend(self.builder.waiting_records().keys().map(|(trace, _)| trace));
        for payload in std::mem::take(&mut self.arriving).iter().filter_map(Weak::upgrade) {
            payload.each_trace(&mut |trace| {
                self.expected.insert(trace);
            })?;
        }
        Ok(())
    }

    /// Returns true if the head block has spans of the trace, or will have some in a moment.
    fn has_trace(&self, trace: TraceId) -> bool {
        self.builder.has_trace(trace) || self.expected.contains(&trace)
    }

    fn size(&self) -> OpenSize {
        OpenSize {
            is_empty: self.is_empty(),
            spans: self.builder.len(),
            traces: self.builder.traces_len(),
            span_bytes: self.span_bytes(),
            memory_bytes: self.memory.bytes(),
            since_unix_nano: self.since_unix_nano,
        }
    }
}

/// The size of a head block that receives spans, and when its first span arrived.
#[derive(Debug, Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct OpenSize {
    /// True if it has neither spans nor log records.
    pub is_empty: bool,
    pub spans: usize,
    pub traces: usize,
    /// The size of its spans as they were sent, with repeated text once.
    pub span_bytes: u64,
    pub memory_bytes: u64,
    pub since_unix_nano: u64,
}

/// The memory of a head block that is not sealed yet.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub struct HeadBlockMemory {
    pub tenant: TenantId,
    pub number: u64,
    pub memory_bytes: u64,
}

/// The size of a tenant's live spans.
#[derive(Debug, Clone, Copy, Default)]
pub struct LiveSize {
    /// The open head block.
    pub open: OpenSize,
    /// The number of traces in all head blocks. A trace that lies in two head blocks counts twice.
    pub traces: usize,
    /// True if an earlier head block still receives spans of its own traces.
    pub is_closing: bool,
    /// The number of closed and sealed head blocks. Unlike in `waiting_bytes`, the closing one does
    /// not count.
    pub waiting: usize,
    /// The size of all head blocks except the open one, in the measure of [`OpenSize::span_bytes`].
    pub waiting_bytes: u64,
    /// The memory of the closed and sealed head blocks.
    pub waiting_memory_bytes: u64,
    /// The memory of all head blocks.
    pub memory_bytes: u64,
}

/// The effect of adding an [`Entry`].
#[derive(Debug, Clone, Copy)]
pub struct Added {
    /// The new size of the tenant's live spans.
    pub size: LiveSize,
    /// The number of traces that are new in the head block.
    pub new_traces: usize,
    /// The size of the text that the head block had already.
    pub repeated_bytes: u64,
}

/// The part of a push that belongs to one head block. The head block is not sealed while the entry
/// exists.
#[derive(Debug)]
pub struct Entry {
    /// The number of the head block.
    pub head_block: u64,
    /// The spans.
    pub payload: Arc<Payload>,
    _push: OwnedRwLockReadGuard<()>,
}

/// A head block that has been closed. Its last pushes may still be under way.
#[derive(Debug)]
pub struct Closed {
    number: u64,
    pushes: Arc<RwLock<()>>,
}

impl Closed {
    /// Returns the number of the head block.
    pub fn number(&self) -> u64 {
        self.number
    }
}

/// The live spans of one tenant.
#[derive(Debug)]
pub struct TenantLive {
    /// Held by the task that decides whether to close the open head block, so that only one task
    /// does it at a time.
    pub cutting: tokio::sync::Mutex<()>,
    /// Limits how many blocks of this tenant are written at the same time.
    pub flushes: Semaphore,
    tenant: TenantId,
    log: Arc<dyn Log>,
    memory: LiveMemory,
    log_metrics: LogRecordMetrics,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The number of the next head block.
    next: u64,
    open: HeadBlock,
    closing: Option<HeadBlock>,
    closed: Vec<HeadBlock>,
    sealed: VecDeque<Arc<SealedHeadBlock>>,
    /// The time of the last attempt to make room for log records.
    evicted_unix_nano: u64,
}

impl TenantLive {
    /// Starts without spans. Pushes are logged in `log`. `flushes` blocks of the tenant may be
    /// written at the same time.
    pub fn new(
        tenant: TenantId,
        log: Arc<dyn Log>,
        memory: LiveMemory,
        log_metrics: LogRecordMetrics,
        flushes: usize,
    ) -> Self {
        let first = log.first_head_block();
        let state = State {
            next: first + 1,
            open: HeadBlock::new(first, log.block_of(&tenant, first), &memory),
            closing: None,
            closed: Vec::new(),
            sealed: VecDeque::new(),
            evicted_unix_nano: 0,
        };
        Self {
            cutting: tokio::sync::Mutex::default(),
            flushes: Semaphore::new(flushes),
            tenant,
            log,
            memory,
            log_metrics,
            state: Mutex::new(state),
        }
    }

    /// Decides to which head block the spans of a checked payload belong: spans of traces that the
    /// closing head block knows go there, all others to the open one. Cost: nothing, or one walk
    /// over the payload while a head block is closing. Errors: those of [`Payload::divide`].
    pub fn enter(&self, payload: Payload) -> Result<Vec<Entry>> {
        let mut state = self.state.lock();
        let (closing, open) = match &state.closing {
            None => (None, Some(payload)),
            Some(closing) => {
                let place = &mut |trace| usize::from(!closing.has_trace(trace));
                let mut parts = payload.divide(2, place)?.into_iter();
                let mut next = || parts.next().flatten().map(|part| part.payload);
                (next(), next())
            }
        };
        let mut entries = Vec::with_capacity(2);
        if let (Some(head_block), Some(payload)) = (&state.closing, closing) {
            entries.push(head_block.enter(Arc::new(payload))?);
        }
        if let Some(payload) = open.map(Arc::new) {
            entries.push(state.open.enter(payload.clone())?);
            state.open.note_arriving(&payload);
        }
        Ok(entries)
    }

    /// Adds the spans of an entry, which are in the log. Errors: `Internal` if a request fails
    /// the check that it passed before.
    pub fn add(&self, entry: &Entry, now_unix_nano: u64) -> Result<Added> {
        let mut state = self.state.lock();
        let head_block = state
            .growing()
            .find(|head_block| head_block.number == entry.head_block)
            .ok_or_else(|| Error::internal("a head block was sealed during a push"))?;
        let traces = head_block.builder.traces_len();
        let repeated_bytes = head_block.append(self, &entry.payload, now_unix_nano)?;
        let new_traces = head_block.builder.traces_len() - traces;
        Ok(Added { size: state.size(), new_traces, repeated_bytes })
    }

    /// Adds the spans of a log record during a replay. Returns their head block, and the size of the
    /// text that it had already.
    /// If the record names a head block that is not live, that head block comes back as a closed
    /// one. Records of the first release name none, so their spans go to the open head block.
    /// Errors: see [`add`](Self::add).
    pub fn restore(
        &self,
        payload: &Payload,
        head_block: Option<u64>,
        position: Position,
        now_unix_nano: u64,
    ) -> Result<(HeadBlockMemory, u64)> {
        let mut state = self.state.lock();
        let number = head_block.unwrap_or(state.open.number);
        if !state.growing().any(|head_block| head_block.number == number) {
            let block = self.log.block_of(&self.tenant, number);
            state.close(HeadBlock::new(number, block, &self.memory));
        }
        let target = state.growing().find(|head_block| head_block.number == number);
        let target = target.ok_or_else(|| Error::internal("a restored head block is missing"))?;
        if head_block.is_none() {
            target.old_segments =
                Some(SegmentRange::including(target.old_segments, position.segment));
        }
        let first = || record_range(self.log.id(), head_block, position);
        target.restored.get_or_insert_with(first).last = position.number();
        let repeated_bytes = target.append(self, payload, now_unix_nano)?;
        target.limit_replayed_log_records();
        Ok((self.memory_of(target), repeated_bytes))
    }

    /// Seals the spans that a replay has added to a head block so far, for an early block. The
    /// head block stays, and takes its further records. Returns None if it has no restored spans.
    pub fn seal_restored(&self, number: u64) -> Option<Arc<SealedHeadBlock>> {
        let mut state = self.state.lock();
        let head_block = state.growing().find(|head_block| head_block.number == number)?;
        let records = head_block.restored.take()?;
        let sealed = head_block.take_spans(FutureBlock::random(), vec![records]);
        state.sealed.push_back(sealed.clone());
        Some(sealed)
    }

    /// Moves the spans of the newest closed head block into the open one, if that has no spans.
    /// Called after a replay, so that a restart does not leave a small block behind. The open
    /// head block must not have received a push yet. Returns the old and the new number of the spans.
    pub fn reopen_newest(&self) -> Option<(u64, u64)> {
        let mut state = self.state.lock();
        if !state.open.is_empty() {
            return None;
        }
        // New records must not get the old number. A block may cover that number without this
        // process knowing: after a restore, or if a clone of the directory has run.
        let (newest, number) = (state.closed.pop()?, state.open.number);
        let old = newest.number;
        state.open = HeadBlock {
            number,
            growing: Some(self.memory.growing.claim(newest.memory.bytes())),
            adopted: newest.restored.clone(),
            ..newest
        };
        Some((old, number))
    }

    /// Returns the size of the live spans.
    pub fn size(&self) -> LiveSize {
        self.state.lock().size()
    }

    /// Begins to close the open head block, and opens a new one. The closing one goes on receiving
    /// spans of its own traces until [`end_closing`](Self::end_closing). Returns the number of the
    /// closing head block. Does nothing and returns None if the open head block has no spans and no
    /// pushes, or if an earlier head block is still closing.
    pub fn begin_closing(&self) -> Option<u64> {
        let mut state = self.state.lock();
        let is_idle = state.open.is_empty() && state.open.pushes.try_write().is_ok();
        if is_idle || state.closing.is_some() {
            return None;
        }
        let mut closing = self.open_next(&mut state);
        if let Err(error) = closing.note_expected_traces() {
            // Then some traces lie in two blocks, and queries merge them.
            tracing::warn!(tenant = %self.tenant, %error, "failed to read trace ids while cutting the head block; some traces may be split across blocks");
        }
        let number = closing.number;
        state.closing = Some(closing);
        Some(number)
    }

    /// Closes the closing head block: it receives no more spans. If a number is given, does so only
    /// if the closing head block has this number. Returns None if no head block was closed.
    pub fn end_closing(&self, number: Option<u64>) -> Option<Closed> {
        let mut state = self.state.lock();
        let closing = state
            .closing
            .take_if(|closing| number.is_none_or(|number| closing.number == number))?;
        Some(state.close(closing))
    }

    /// Closes the head block with this number at once. Returns None unless it was open or closing.
    pub fn close(&self, number: u64) -> Option<Closed> {
        let mut state = self.state.lock();
        let head_block = if state.open.number == number {
            self.open_next(&mut state)
        } else {
            state.closing.take_if(|closing| closing.number == number)?
        };
        Some(state.close(head_block))
    }

    /// Opens a new head block, and returns the one that was open.
    fn open_next(&self, state: &mut State) -> HeadBlock {
        let next = state.next;
        state.next += 1;
        let block = self.log.block_of(&self.tenant, next);
        std::mem::replace(&mut state.open, HeadBlock::new(next, block, &self.memory))
    }

    /// Returns the memory of each head block that has spans and is not sealed.
    pub fn head_blocks(&self) -> Vec<HeadBlockMemory> {
        let mut state = self.state.lock();
        let filled = state.growing().filter(|head_block| !head_block.is_empty());
        filled.map(|head_block| self.memory_of(head_block)).collect()
    }

    fn memory_of(&self, head_block: &HeadBlock) -> HeadBlockMemory {
        let (number, memory_bytes) = (head_block.number, head_block.memory.bytes());
        HeadBlockMemory { tenant: self.tenant.clone(), number, memory_bytes }
    }

    /// Returns the head blocks that a replay has restored and that nobody seals yet.
    pub fn restored(&self) -> Vec<Closed> {
        let state = self.state.lock();
        let closed = |head_block: &HeadBlock| Closed {
            number: head_block.number,
            pushes: head_block.pushes.clone(),
        };
        state.closed.iter().map(closed).collect()
    }

    /// Drops a closed head block whose spans are in a block of another process.
    pub fn drop_closed(&self, number: u64) {
        self.state.lock().closed.retain(|head_block| head_block.number != number);
    }

    /// Waits for the last pushes of a closed head block and seals it. Returns None if the
    /// head block is empty. Such a head block is dropped.
    pub async fn seal(&self, closed: Closed) -> Option<Arc<SealedHeadBlock>> {
        let _ended = closed.pushes.write().await;
        let mut state = self.state.lock();
        let at = state.closed.iter().position(|own| own.number == closed.number)?;
        let mut head_block = state.closed.remove(at);
        if head_block.is_empty() {
            return None;
        }
        let mut wal = log::covered(self.log.id(), head_block.number, head_block.old_segments);
        wal.extend(head_block.adopted.take());
        let sealed = head_block.take_spans(head_block.block.clone(), wal);
        state.sealed.push_back(sealed.clone());
        Some(sealed)
    }

    /// Drops a head block whose block is in the catalog.
    pub fn forget(&self, block: BlockId) {
        self.state.lock().sealed.retain(|head_block| head_block.block.id != block);
    }

    /// Returns the ids of the blocks that all head blocks but the open one will become.
    pub fn waiting_blocks(&self) -> Vec<BlockId> {
        let state = self.state.lock();
        let closed = state.closed.iter().chain(&state.closing).map(|closed| closed.block.id);
        closed.chain(state.sealed.iter().map(|sealed| sealed.block.id)).collect()
    }

    /// Returns the size of each head block. Empty ones are left out.
    pub fn sizes(&self) -> Vec<HeadBlockSize> {
        let mut state = self.state.lock();
        let mut sizes: Vec<HeadBlockSize> = state
            .sealed
            .iter()
            .filter(|head_block| !head_block.set.is_empty())
            .map(|head_block| HeadBlockSize {
                block: head_block.block.id,
                spans: head_block.set.len(),
                is_sealed: true,
            })
            .collect();
        let growing = state.growing().filter(|head_block| !head_block.builder.is_empty());
        sizes.extend(growing.map(|head_block| HeadBlockSize {
            block: head_block.block.id,
            spans: head_block.builder.len(),
            is_sealed: false,
        }));
        sizes
    }

    /// Returns all live spans, one entry per head block.
    pub fn snapshot(&self) -> Vec<LiveHeadBlock> {
        let mut state = self.state.lock();
        let live = |block: &FutureBlock, set: SpanSet| LiveHeadBlock {
            block: block.id,
            replaces: block.replaces.clone(),
            set,
        };
        let mut head_blocks: Vec<LiveHeadBlock> = state
            .sealed
            .iter()
            .filter(|head_block| !head_block.set.is_empty())
            .map(|head_block| live(&head_block.block, head_block.set.clone()))
            .collect();
        for head_block in state.growing().filter(|head_block| !head_block.builder.is_empty()) {
            let set = head_block.snapshot();
            head_blocks.push(live(&head_block.block, set));
        }
        head_blocks
    }
}

impl State {
    fn close(&mut self, head_block: HeadBlock) -> Closed {
        let closed = Closed { number: head_block.number, pushes: head_block.pushes.clone() };
        self.closed.push(HeadBlock { growing: None, ..head_block });
        closed
    }

    /// Returns the head blocks that are not sealed: closed, closing, open.
    fn growing(&mut self) -> impl Iterator<Item = &mut HeadBlock> {
        self.closed.iter_mut().chain(&mut self.closing).chain([&mut self.open])
    }

    fn size(&self) -> LiveSize {
        let open = self.open.size();
        let closed = || self.closed.iter().chain(&self.closing);
        let traces = closed().map(|head_block| head_block.builder.traces_len());
        let traces = traces.chain(self.sealed.iter().map(|head_block| head_block.traces));
        let closed = closed().map(HeadBlock::span_bytes);
        let sealed = self.sealed.iter().map(|head_block| head_block.span_bytes);
        let claims = self.closed.iter().map(|head_block| &head_block.memory);
        let claims = claims.chain(self.sealed.iter().map(|head_block| &head_block.memory));
        let waiting_memory_bytes: u64 = claims.map(Claim::bytes).sum();
        let closing_bytes = self.closing.as_ref().map_or(0, |closing| closing.memory.bytes());
        LiveSize {
            traces: open.traces + traces.sum::<usize>(),
            open,
            is_closing: self.closing.is_some(),
            waiting: self.closed.len() + self.sealed.len(),
            waiting_bytes: closed.chain(sealed).sum(),
            waiting_memory_bytes,
            memory_bytes: waiting_memory_bytes + closing_bytes + open.memory_bytes,
        }
    }
}

/// Returns how long a full head block goes on receiving spans of its own traces, if it was open for
/// `open`. Clients send every 5 s, so the spans of most traces arrive within that time. A
/// head block that was full in a moment has few traces under way, so it waits less.
pub fn closing_time(open: Duration, longest: Duration) -> Duration {
    open.saturating_mul(10).min(longest)
}

#[cfg(test)]
mod tests;
