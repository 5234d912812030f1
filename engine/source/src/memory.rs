//! [`MemorySource`]: spans in memory as a source.

use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{Arc, OnceLock},
};

use arrow::{buffer::BooleanBuffer, record_batch::RecordBatch};
use async_trait::async_trait;
use skein_base::{
    error::Result,
    memory::{Reservation, least_width},
    substring::Substring,
};
use skein_blocks::native::{
    index::{RowGroup, TraceIndex},
    writer::{row_groups, rows_of},
};
use skein_spans::{
    gather::OrderedSpans,
    heap::ranges_in,
    large_values::LargeValues,
    rest_by_key::key_hash,
    schema::{Column, ColumnPolicy, EventColumn, NestedScope, RestScope, SpanSchema},
    set::SpanSet,
    shared::SharedSnapshot,
    tree::{SpanOrder, TraceRows, order_spans},
};

use super::{SpanSource, stats::ScanMetrics};

/// Spans in memory: live spans, or merged traces.
#[derive(Debug)]
pub struct MemorySource {
    spans: Arc<OrderedSpans>,
    groups: Arc<[RowGroup]>,
    traces: Arc<TraceIndex>,
    large_values: OnceLock<LargeValues>,
    _memory: Reservation,
}

impl MemorySource {
    /// Puts `set` into block order. Cost: about 200 ns per span.
    pub fn new(set: SpanSet) -> Self {
        let order = order_spans(&set);
        let traces = TraceIndex::of(&order.traces);
        Self::indexed(set, order, traces)
    }

    /// Puts `set` into block order. If it is a later version of this source's set, only the traces
    /// with new spans are sorted, see [`SpanOrder::extended`].
    pub fn extended(&self, set: SpanSet) -> Self {
        let (earlier, known) = (&self.spans.set, &self.spans.order);
        let shared = earlier.chunks.iter().zip(&set.chunks).filter(|(a, b)| Arc::ptr_eq(a, b));
        if shared.count() < earlier.chunks.len() {
            return Self::new(set);
        }
        let order = known.extended(&set, earlier.chunks.len());
        let mut by_number = vec![None; set.traces];
        for trace in &order.traces {
            by_number[order.trace_number(&set, trace.first as usize)] = Some(trace);
        }
        let numbers = self.traces.all().map(|(_, rows)| known.trace_number(earlier, rows.start));
        let presorted = numbers.chain(0..set.traces).filter_map(|at| by_number[at].take());
        let traces = TraceIndex::of_presorted(&order.traces, presorted);
        Self::indexed(set, order, traces)
    }

    fn indexed(set: SpanSet, order: SpanOrder, traces: TraceIndex) -> Self {
        let schema = SpanSchema::of(&set, ColumnPolicy::in_memory(&set));
        let groups = row_groups(&order.traces, &LargeValues::default());
        Self {
            spans: Arc::new(OrderedSpans::new(set, order, schema)),
            groups: groups.into(),
            traces: Arc::new(traces),
            large_values: OnceLock::new(),
            _memory: Reservation::default(),
        }
    }

    /// Estimates the memory that the order of `set` takes besides the set itself.
    pub fn order_bytes(set: &SpanSet) -> usize {
        const SPAN_BYTES: usize = 28;
        const TRACE_BYTES: usize = 96;
        const CHUNK_BYTES: usize = 96;
        let spans = set.len();
        spans * SPAN_BYTES + set.traces.min(spans) * TRACE_BYTES + set.chunks.len() * CHUNK_BYTES
    }

    /// Estimates the memory of the spans and their order.
    pub fn memory_bytes(&self) -> usize {
        self.spans.set.memory_bytes() + Self::order_bytes(&self.spans.set)
    }

    /// Attaches the reservation of the memory that the source takes. It is released with the
    /// source.
    pub fn holding(self, memory: Reservation) -> Self {
        Self { _memory: memory, ..self }
    }

    /// Returns the same spans without their reservation, for a cache that has its own limit.
    pub fn for_cache(&self) -> Self {
        Self {
            spans: self.spans.clone(),
            groups: self.groups.clone(),
            traces: self.traces.clone(),
            large_values: OnceLock::new(),
            _memory: Reservation::default(),
        }
    }

    /// Returns the index of its traces, for callers that do not need the spans.
    pub fn trace_index(&self) -> &Arc<TraceIndex> {
        &self.traces
    }

    /// Returns the spans in block order.
    pub fn spans(&self) -> &OrderedSpans {
        &self.spans
    }
}

/// Estimates the memory of a row. For text that is not a dictionary only the offsets are counted.
pub(crate) fn row_bytes(schema: &SpanSchema, columns: &[Column], events: &[EventColumn]) -> usize {
    let own = columns.iter().filter(|&&column| schema.has(column));
    own.map(|&column| least_width(schema.field(column, events).data_type())).sum()
}

#[async_trait]
impl SpanSource for MemorySource {
    fn schema(&self) -> &SpanSchema {
        &self.spans.schema
    }

    fn resources(&self) -> &SharedSnapshot {
        &self.spans.set.resources
    }

    fn scopes(&self) -> &SharedSnapshot {
        &self.spans.set.scopes
    }

    fn may_lack_starts(&self) -> bool {
        self.spans.order.lacks_starts
    }

    fn row_groups(&self) -> &[RowGroup] {
        &self.groups
    }

    fn traces(&self) -> &TraceIndex {
        &self.traces
    }

    fn trace_rows(&self) -> &[TraceRows] {
        &self.spans.order.traces
    }

    fn large_values(&self) -> &LargeValues {
        self.large_values.get_or_init(|| LargeValues::of(&self.spans))
    }

    fn rest_may_have(&self, scope: RestScope, key: &str) -> bool {
        match scope {
            RestScope::Span => self.spans.has_rest_key(key),
            RestScope::Event => self.spans.schema.event_rest,
            RestScope::Link => self.spans.schema.has(Column::Links),
        }
    }

    fn rest_column(&self, key: &str) -> Column {
        Column::RestOf(key_hash(key.as_bytes()))
    }

    fn nested_column(&self, scope: NestedScope, key: &str) -> Option<Column> {
        Some(Column::NestedOf(scope, key_hash(key.as_bytes())))
    }

    fn rest_keys(&self, scope: RestScope) -> BTreeSet<Box<str>> {
        self.spans.rest_keys(scope)
    }

    fn read_bytes(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
    ) -> usize {
        rows.map_or(self.groups[group].rows as usize, |rows| rows.iter().map(Range::len).sum())
            * row_bytes(&self.spans.schema, columns, events)
    }

    fn has_references(&self, _group: usize, columns: &[Column], events: &[EventColumn]) -> bool {
        !self.spans.set.heap.is_empty() && self.spans.schema.may_have_large_values(columns, events)
    }

    fn rows_that_may_have(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        substring: &Substring,
    ) -> Result<Option<BooleanBuffer>> {
        let heap = &self.spans.set.heap;
        if heap.is_empty() {
            return Ok(None);
        }
        let stored = self.spans.stored_batch(rows_of(&self.groups[group]), columns, events)?;
        heap.rows_with(substring, &stored, &ranges_in(&stored)).map(Some)
    }

    async fn read(
        &self,
        group: usize,
        columns: &[Column],
        events: &[EventColumn],
        rows: Option<&[Range<usize>]>,
        _metrics: &ScanMetrics,
    ) -> Result<RecordBatch> {
        let own: Vec<Column> =
            columns.iter().copied().filter(|&column| self.spans.schema.has(column)).collect();
        let all = rows_of(&self.groups[group]);
        let Some(rows) = rows else { return self.spans.batch(all, &own, events) };
        let rows: Vec<_> =
            rows.iter().map(|rows| all.start + rows.start..all.start + rows.end).collect();
        self.spans.selection(&rows, &own, events)
    }
}
