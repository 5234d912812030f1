//! Turns a tenant's spans into columns while they arrive. This is the form of live spans.
//!
//! A [`SpanBuilder`] takes spans one after another and allocates nothing per span. New spans go to
//! the newest chunk (`head`). [`SpanBuilder::snapshot`] freezes this chunk, which then never
//! changes, and returns all chunks as a [`SpanSet`]:
//!
//! ```text
//! spans → newest chunk ──freeze──▶ chunk, chunk, chunk … ──snapshot──▶ SpanSet → queries, block writer
//! ```
//!
//! Strings, resources, scopes and attribute columns have the same numbers in all chunks of a
//! builder, so queries read the chunks together without translating any ids.

use std::{mem, ops::Range, sync::Arc};

use hashbrown::HashMap;

use super::{
    TraceId,
    attributes::AttributeTable,
    heap::{AttributeFields, Deduplicator},
    logs::{Attachments, SpanKey},
    otlp::wire::WireError,
    pool::{Pool, is_utf8, utf8},
    sample_rate::SampleRate,
    set::{Rare, RareColumn, SpanChunk, SpanSet},
    shared::{SharedKind, SharedTable},
};

/// The newest chunk is frozen after this many rows, so that one snapshot never has much to do.
const CHUNK_ROWS: usize = 65_536;

/// The newest chunk is frozen when its spans have about this many bytes, because the offsets of its
/// text have 32 bits.
pub(super) const CHUNK_TEXT_BYTES: usize = 256 << 20;

/// The fixed fields of a span. Texts are borrowed from the request.
#[derive(Debug, Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct SpanFields<'a> {
    /// True if the message names the trace id more than once. The last one counts.
    pub repeats_trace_id: bool,
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub parent_span_id: [u8; 8],
    /// True if the client sent a parent id of eight zero bytes instead of none. Kept, so that the
    /// span is returned exactly as it was sent.
    pub parent_is_zero: bool,
    pub start_unix_nano: u64,
    pub end_unix_nano: u64,
    pub name: &'a [u8],
    pub kind: i32,
    pub trace_state: &'a [u8],
    pub flags: u32,
    pub status_code: i32,
    pub status_message: &'a [u8],
    /// True if the client sent an empty `Status` message instead of none.
    pub has_empty_status: bool,
    pub dropped_attributes: u32,
    pub dropped_events: u32,
    pub dropped_links: u32,
    /// The size of the span in the request.
    pub wire_bytes: usize,
}

impl SpanFields<'_> {
    /// Returns the trace and the id of the span.
    #[inline]
    pub fn key(&self) -> SpanKey {
        (TraceId(self.trace_id), i64::from_be_bytes(self.span_id))
    }
}

/// A bit of [`Rare::Oddities`]: see [`SpanFields::parent_is_zero`].
pub const ODD_PARENT_IS_ZERO: i64 = 1;
/// A bit of [`Rare::Oddities`]: see [`SpanFields::has_empty_status`].
pub const ODD_STATUS_IS_EMPTY: i64 = 2;

/// Numbers the traces of a builder, from zero in order of arrival.
#[derive(Debug, Default)]
pub(super) struct Traces {
    by_id: HashMap<TraceId, u32, foldhash::fast::FixedState>,
    last_id: Option<(TraceId, u32)>,
}

impl Traces {
    /// Returns the number of a trace that has spans.
    pub(super) fn find(&self, id: TraceId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    #[inline]
    pub(super) fn number(&mut self, id: TraceId) -> u32 {
        // Most spans belong to the trace of the span before them, so the hash table is seldom
        // needed.
        if let Some((last, number)) = self.last_id
            && last == id
        {
            return number;
        }
        let next = self.by_id.len() as u32;
        let number = *self.by_id.entry(id).or_insert(next);
        self.last_id = Some((id, number));
        number
    }
}

/// The bytes of each trace's large values that the heap had already.
#[derive(Debug, Default)]
struct TraceRepeats {
    /// By the number of the trace, for the traces that have any.
    of_traces: HashMap<u32, u64, foldhash::fast::FixedState>,
    all: u64,
    largest: u64,
}

/// Collects spans of one tenant as columns: live spans that will become one block, or stored spans
/// that compaction or a query merges.
#[derive(Debug)]
pub struct SpanBuilder {
    pub(super) head: SpanChunk,
    pub(super) attributes: AttributeTable,
    pub(super) event_attributes: AttributeTable,
    pub(super) heap: Deduplicator,
    /// The size of the heap when the last chunk was frozen.
    frozen_heap_bytes: u64,
    repeats: TraceRepeats,
    pub(super) names: Pool,
    pub(super) event_names: Pool,
    resources: SharedTable,
    scopes: SharedTable,
    pub(super) traces: Traces,
    pub(super) frozen: Vec<Arc<SpanChunk>>,
    /// The number of attribute columns in all frozen chunks.
    frozen_columns: usize,
    /// How many spans the caller has announced.
    announced: usize,
    /// See [`SpanBuilder::set_sample_rate`].
    pub(super) sample_rate: SampleRate,
    pub(super) logs: Attachments,
    pub(super) spans: usize,
    pub(super) wire_bytes: u64,
    pub(super) head_bytes: usize,
    pub(super) version: u64,
}

impl Default for SpanBuilder {
    fn default() -> Self {
        Self {
            head: SpanChunk::default(),
            attributes: AttributeTable::default(),
            event_attributes: AttributeTable::default(),
            heap: Deduplicator::default(),
            frozen_heap_bytes: 0,
            repeats: TraceRepeats::default(),
            names: Pool::default(),
            event_names: Pool::default(),
            resources: SharedTable::new(SharedKind::Resource),
            scopes: SharedTable::new(SharedKind::Scope),
            traces: Traces::default(),
            frozen: Vec::new(),
            frozen_columns: 0,
            announced: 0,
            sample_rate: SampleRate::ALL,
            logs: Attachments::default(),
            spans: 0,
            wire_bytes: 0,
            head_bytes: 0,
            version: 0,
        }
    }
}

impl SpanBuilder {
    /// Returns a builder without a [heap](super::heap), for a caller that reads the chunks of its snapshot
    /// directly. They have whole values.
    pub fn verbatim() -> Self {
        Self { heap: Deduplicator::off(), ..Self::default() }
    }

    /// Returns the number of spans so far.
    pub fn len(&self) -> usize {
        self.spans
    }

    /// Returns true if the builder has no spans.
    pub fn is_empty(&self) -> bool {
        self.spans == 0
    }

    /// Announces that the builder will have `spans` spans, so that its columns need not grow step
    /// by step.
    pub fn announce(&mut self, spans: usize) {
        self.announced = spans;
    }

    /// Sets the sample rate of the spans that are added one by one from now on. OTLP has no field for it,
    /// so spans of a downsampled block would lose it on their way through a request.
    pub fn set_sample_rate(&mut self, sample_rate: SampleRate) {
        self.sample_rate = sample_rate;
    }

    /// Returns the number of distinct traces so far.
    pub fn traces_len(&self) -> usize {
        self.traces.by_id.len()
    }

    /// Returns the total size of the spans in their requests.
    pub fn wire_bytes(&self) -> u64 {
        self.wire_bytes
    }

    /// Returns the part of the requests that is large values, or repeated keys and small strings among them.
    /// The memory of the heap is part of the [overhead](Self::overhead_bytes).
    pub fn large_value_bytes(&self) -> u64 {
        self.heap.replaced_bytes()
    }

    /// Returns the part of these that the builder had already.
    #[inline]
    pub fn repeated_bytes(&self) -> u64 {
        self.heap.replaced_bytes() - self.heap.heap_bytes()
    }

    /// Returns the most bytes that the heap has saved for one trace. Reading that trace takes them again.
    pub fn trace_repeats_max(&self) -> u64 {
        self.repeats.largest
    }

    /// Charges the bytes that the heap has saved since the last call to `rows` of the newest chunk.
    #[inline]
    pub(super) fn note_repeats(&mut self, rows: Range<usize>) {
        let all = self.repeated_bytes();
        let new = all - mem::replace(&mut self.repeats.all, all);
        if new == 0 {
            return;
        }
        let share = new / rows.len().max(1) as u64;
        for &trace in &self.head.trace[rows] {
            let of_trace = self.repeats.of_traces.entry(trace).or_default();
            *of_trace += share;
            self.repeats.largest = self.repeats.largest.max(*of_trace);
        }
    }

    /// Estimates the memory of the heap, and that which columns and frozen chunks take however few spans they
    /// have.
    pub fn overhead_bytes(&self) -> usize {
        const COLUMN_BYTES: usize = 768;
        const CHUNK_BYTES: usize = 2048;
        const FROZEN_COLUMN_BYTES: usize = 192;
        (self.attributes.columns_len() + self.event_attributes.columns_len()) * COLUMN_BYTES
            + self.frozen.len() * CHUNK_BYTES
            + self.frozen_columns * FROZEN_COLUMN_BYTES
            + self.heap.memory_bytes() as usize
    }

    /// Returns true if the builder has a span of trace `id`.
    pub fn has_trace(&self, id: TraceId) -> bool {
        self.traces.by_id.contains_key(&id)
    }

    /// Returns the number of a resource, which is new if the resource was not seen before.
    /// `message` holds the bytes of its `Resource` message; None if the client sent none.
    pub fn resource(&mut self, message: Option<&[u8]>, schema_url: &[u8]) -> u32 {
        self.resources.intern(message, schema_url)
    }

    /// Returns the number of an instrumentation scope, which is new if the scope was not seen
    /// before. `message` holds the bytes of its message; None if the client sent none.
    pub fn scope(&mut self, message: Option<&[u8]>, schema_url: &[u8]) -> u32 {
        self.scopes.intern(message, schema_url)
    }

    /// Starts a span. Next come its attributes, events and links in any order, then
    /// [`SpanBuilder::finish_span`].
    #[inline]
    pub fn begin_span(&mut self) {
        self.attributes.begin_row();
    }

    #[inline]
    fn row(&self) -> u32 {
        self.head.span_id.len() as u32
    }

    /// Adds an attribute, a `KeyValue` message, to the open span. Errors: every [`WireError`] but
    /// `Nesting`.
    #[inline]
    pub fn attribute(&mut self, message: &[u8]) -> Result<(), WireError> {
        self.attributes.push_received(self.row(), message, &mut self.heap)
    }

    /// Starts an event of the open span. Next come its attributes, then
    /// [`SpanBuilder::finish_event`].
    #[inline]
    pub fn begin_event(&mut self) {
        self.event_attributes.begin_row();
    }

    /// Adds an attribute to the open event. Errors: every [`WireError`] but `Nesting`.
    #[inline]
    pub fn event_attribute(&mut self, message: &[u8]) -> Result<(), WireError> {
        self.event_attributes.push_received(self.next_event_row(), message, &mut self.heap)
    }

    /// Ends the open event.
    pub fn finish_event(&mut self, time_unix_nano: u64, name: &[u8], dropped_attributes: u32) {
        let span = self.row();
        let events = &mut self.head.events;
        events
            .dropped_attributes
            .push_nonzero(events.spans.len() as u32, dropped_attributes.into());
        events.spans.push(span);
        events.time_unix_nano.push(time_unix_nano as i64);
        events.name.push(intern_utf8(&mut self.event_names, name));
    }

    /// Adds a link to the open span: its ids, and the bytes of its other fields, which `other`
    /// writes. If an id is missing or has an unusual length, pass zero for it and write the
    /// original field with the other fields.
    pub fn link(&mut self, trace_id: [u8; 16], span_id: [u8; 8], other: impl FnOnce(&mut Vec<u8>)) {
        let span = self.row();
        let (high, low) = TraceId(trace_id).halves();
        let links = &mut self.head.links;
        links.spans.push(span);
        links.trace_id_high.push(high);
        links.trace_id_low.push(low);
        links.span_id.push(i64::from_be_bytes(span_id));
        let start = links.other.len();
        other(&mut links.other);
        if self.heap.may_take_from(&links.other[start..]) {
            let whole = links.other.split_off(start);
            self.heap.store_attributes(&whole, AttributeFields::OfLink, &mut links.other);
        }
        links.other_ends.push(links.other.len() as u32);
    }

    /// Ends the open span.
    pub fn finish_span(&mut self, resource: u32, scope: u32, span: &SpanFields<'_>) {
        let row = self.row();
        let id = TraceId(span.trace_id);
        let (high, low) = id.halves();
        let head = &mut self.head;
        head.trace.push(self.traces.number(id));
        head.trace_id_high.push(high);
        head.trace_id_low.push(low);
        head.parent_span_id.push(i64::from_be_bytes(span.parent_span_id));
        head.start_unix_nano.push(span.start_unix_nano as i64);
        head.duration_nanos.push(span.end_unix_nano.wrapping_sub(span.start_unix_nano) as i64);
        head.kind.push(span.kind);
        head.status_code.push(span.status_code);
        head.name.push(intern_utf8(&mut self.names, span.name));
        head.resource.push(resource);
        head.scope.push(scope);
        head.wire_bytes.push(u32::try_from(span.wire_bytes).unwrap_or(u32::MAX));
        head.push_rare(row, span, &mut self.heap);
        head.rare[Rare::SampleRate as usize].push_nonzero(row, self.sample_rate.stored());
        head.span_id.push(i64::from_be_bytes(span.span_id));
        self.spans += 1;
        self.version += 1;
        self.wire_bytes += span.wire_bytes as u64;
        self.head_bytes += span.wire_bytes;
        self.note_repeats(row as usize..row as usize + 1);
        self.freeze_if_full();
    }

    /// Freezes the newest chunk if it has reached its limit of rows or bytes.
    pub(super) fn freeze_if_full(&mut self) {
        if self.head.span_id.len() >= CHUNK_ROWS || self.head_bytes >= CHUNK_TEXT_BYTES {
            self.freeze();
        }
    }

    fn freeze(&mut self) {
        if self.head.span_id.is_empty() {
            return;
        }
        let mut chunk = mem::take(&mut self.head);
        chunk.attributes = self.attributes.freeze();
        chunk.events.attributes = self.event_attributes.freeze();
        let heap_bytes = self.heap.heap_bytes();
        chunk.heap_bytes =
            (heap_bytes - mem::replace(&mut self.frozen_heap_bytes, heap_bytes)) as usize;
        self.head_bytes = 0;
        self.frozen_columns +=
            chunk.attributes.columns.len() + chunk.events.attributes.columns.len();
        self.frozen.push(Arc::new(chunk));
    }

    /// Freezes the newest chunk and returns all spans so far, with their [log records](super::logs). The
    /// builder still accepts spans. Cost: copies the string pools that have grown since the last call and
    /// shares everything else.
    pub fn snapshot(&mut self) -> SpanSet {
        let set = self.frozen_set();
        if self.append_enriched_copies(&set) { self.frozen_set() } else { set }
    }

    fn frozen_set(&mut self) -> SpanSet {
        self.freeze();
        SpanSet {
            chunks: self.frozen.clone(),
            attributes: self.attributes.dictionary(),
            event_attributes: self.event_attributes.dictionary(),
            names: self.names.strings(),
            event_names: self.event_names.strings(),
            resources: self.resources.snapshot(),
            scopes: self.scopes.snapshot(),
            heap: self.heap.snapshot(),
            traces: self.traces.by_id.len(),
            version: self.version,
            superseded: self.logs.superseded.clone(),
        }
    }

    /// Returns the row that the next span gets in the newest chunk.
    pub(super) fn next_row(&self) -> u32 {
        self.row()
    }

    /// Returns the row that the next event gets in the newest chunk.
    pub(super) fn next_event_row(&self) -> u32 {
        self.head.events.spans.len() as u32
    }

    /// Freezes the newest chunk if `rows` more rows with `text_bytes` of text would exceed its
    /// limits. If the newest chunk is empty, reserves memory for the announced spans.
    pub(super) fn make_room(&mut self, rows: usize, text_bytes: usize) {
        if self.head.span_id.len() + rows > CHUNK_ROWS
            || self.head_bytes + text_bytes > CHUNK_TEXT_BYTES
        {
            self.freeze();
        }
        if self.head.is_empty() {
            self.head.reserve(self.announced.saturating_sub(self.spans).min(CHUNK_ROWS));
        }
    }
}

fn intern_utf8(pool: &mut Pool, text: &[u8]) -> u32 {
    if is_utf8(text) { pool.intern(text) } else { pool.intern(utf8(text).as_bytes()) }
}

impl SpanChunk {
    /// Makes room for `rows` more rows in the columns that every span has.
    fn reserve(&mut self, rows: usize) {
        self.trace.reserve(rows);
        self.trace_id_high.reserve(rows);
        self.trace_id_low.reserve(rows);
        self.span_id.reserve(rows);
        self.parent_span_id.reserve(rows);
        self.start_unix_nano.reserve(rows);
        self.duration_nanos.reserve(rows);
        self.kind.reserve(rows);
        self.status_code.reserve(rows);
        self.name.reserve(rows);
        self.resource.reserve(rows);
        self.scope.reserve(rows);
        self.wire_bytes.reserve(rows);
    }

    fn push_rare(&mut self, row: u32, span: &SpanFields<'_>, heap: &mut Deduplicator) {
        let oddities = if span.parent_is_zero { ODD_PARENT_IS_ZERO } else { 0 }
            | if span.has_empty_status { ODD_STATUS_IS_EMPTY } else { 0 };
        for (rare, value) in [
            (Rare::Flags, i64::from(span.flags)),
            (Rare::DroppedAttributes, i64::from(span.dropped_attributes)),
            (Rare::DroppedEvents, i64::from(span.dropped_events)),
            (Rare::DroppedLinks, i64::from(span.dropped_links)),
            (Rare::Oddities, oddities),
        ] {
            self.rare[rare as usize].push_nonzero(row, value);
        }
        if !span.status_message.is_empty() {
            self.push_status_message(row, &utf8(span.status_message), heap);
        }
        if !span.trace_state.is_empty() {
            self.push_trace_state(row, &utf8(span.trace_state));
        }
    }

    /// Sets the status message of `row`, which must be after all rows that have one.
    pub(super) fn push_status_message(&mut self, row: u32, text: &str, heap: &mut Deduplicator) {
        self.status_message.append(row, |out| out.extend_from_slice(heap.stored(text.as_bytes())));
    }

    /// Sets the trace state of `row`, likewise.
    pub(super) fn push_trace_state(&mut self, row: u32, text: &str) {
        self.trace_state.append(row, |out| out.extend_from_slice(text.as_bytes()));
    }
}

impl RareColumn {
    #[inline]
    pub(super) fn push_nonzero(&mut self, row: u32, value: i64) {
        if value != 0 {
            self.rows.push(row);
            self.values.push(value);
        }
    }
}
