//! A set of spans in memory: immutable chunks of columns with common dictionaries.
//!
//! Live spans, traces that were merged from several sources, and the input of every block writer
//! have this form. The rows are in order of arrival; [`tree`](super::tree) sorts them.

use std::{collections::HashSet, ops::Range, sync::Arc};

use arrow::array::StringArray;

use super::{
    TraceId,
    attributes::AttributeChunk,
    columns::{AttributeColumn, BytesColumn, SparseColumn, Values},
    heap::Heap,
    shared::SharedSnapshot,
};

/// The integer fields that most spans lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Rare {
    Flags,
    DroppedAttributes,
    DroppedEvents,
    DroppedLinks,
    /// Bits for peculiar ways to send a span, such as
    /// [`ODD_PARENT_IS_ZERO`](super::builder::ODD_PARENT_IS_ZERO).
    Oddities,
    /// See [`SampleRate::stored`](super::sample_rate::SampleRate::stored). No client can send it.
    SampleRate,
}

/// The number of [`Rare`] fields.
pub const RARE_FIELDS: usize = 6;

/// The values of a [`Rare`] field that are not zero. Rows ascend.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct RareColumn {
    pub rows: Vec<u32>,
    pub values: Vec<i64>,
}

/// Some tens of thousands of spans as columns, in order of arrival.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct SpanChunk {
    /// The number of the span's trace in its set.
    pub trace: Vec<u32>,
    pub trace_id_high: Vec<i64>,
    pub trace_id_low: Vec<i64>,
    pub span_id: Vec<i64>,
    /// Zero if the span has no parent.
    pub parent_span_id: Vec<i64>,
    /// The start as the client sent it: an unsigned number, stored with the same bits.
    pub start_unix_nano: Vec<i64>,
    /// End minus start, wrapping. Negative if the span ends before it starts.
    pub duration_nanos: Vec<i64>,
    pub kind: Vec<i32>,
    pub status_code: Vec<i32>,
    /// The number of the name in [`SpanSet::names`].
    pub name: Vec<u32>,
    pub resource: Vec<u32>,
    pub scope: Vec<u32>,
    /// The size of the span in its request, used as an estimate of the row's size.
    pub wire_bytes: Vec<u32>,
    pub status_message: BytesColumn,
    pub trace_state: BytesColumn,
    pub rare: [RareColumn; RARE_FIELDS],
    pub attributes: AttributeChunk,
    pub events: EventChunk,
    pub links: LinkChunk,
    /// The bytes by which the heap has grown for these spans. 0 in a copy of some rows, which shares them.
    pub(crate) heap_bytes: usize,
}

impl SpanChunk {
    /// Returns the number of spans.
    #[inline]
    pub fn len(&self) -> usize {
        self.span_id.len()
    }

    /// Returns true if the chunk has no spans.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.span_id.is_empty()
    }

    /// Returns the trace id of the span in `row`.
    #[inline]
    pub fn trace_id(&self, row: usize) -> u128 {
        u128::from_be_bytes(TraceId::from_halves(self.trace_id_high[row], self.trace_id_low[row]).0)
    }
}

/// The events of a chunk's spans, in span order.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct EventChunk {
    /// The row of each event's span. Ascends.
    pub spans: Vec<u32>,
    pub time_unix_nano: Vec<i64>,
    /// The number of the name in [`SpanSet::event_names`].
    pub name: Vec<u32>,
    pub dropped_attributes: RareColumn,
    /// The attributes of the events; their rows are events, not spans.
    pub attributes: AttributeChunk,
}

/// The links of a chunk's spans, in span order.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct LinkChunk {
    /// The row of each link's span. Ascends.
    pub spans: Vec<u32>,
    pub trace_id_high: Vec<i64>,
    pub trace_id_low: Vec<i64>,
    pub span_id: Vec<i64>,
    /// The end of each link's bytes in `other`.
    pub other_ends: Vec<u32>,
    /// The other fields of the `Link` messages, as bytes of the request.
    pub other: Vec<u8>,
}

/// An immutable set of spans of one tenant.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub struct SpanSet {
    pub chunks: Vec<Arc<SpanChunk>>,
    /// The key, type and coded strings of each attribute column.
    pub attributes: Vec<(AttributeColumn, Arc<StringArray>)>,
    pub event_attributes: Vec<(AttributeColumn, Arc<StringArray>)>,
    pub names: Arc<StringArray>,
    pub event_names: Arc<StringArray>,
    pub resources: Arc<SharedSnapshot>,
    pub scopes: Arc<SharedSnapshot>,
    /// The bytes that the references in attributes and status messages stand for.
    pub heap: Arc<Heap>,
    /// All trace numbers are below this. It is the number of distinct traces unless the set was
    /// selected from a larger one.
    pub traces: usize,
    /// Grows with every span. So two sets of one builder are equal if their versions are equal.
    pub version: u64,
    /// Rows of which the set has a copy with more [logged events](crate::logs). Sorting drops them without
    /// comparing their content.
    pub(crate) superseded: Arc<hashbrown::HashSet<crate::tree::RowRef>>,
}

impl SpanSet {
    /// Returns the number of spans in all chunks.
    #[inline]
    pub fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }

    /// Selects the spans of the traces `ids`. Returns None if there are none. Cost: reads the trace
    /// ids of all spans, some nanoseconds per span, and copies the selected spans. A chunk that is
    /// selected entirely is shared instead.
    pub fn only_traces(&self, ids: &HashSet<u128>) -> Option<Self> {
        if let (1, Some(id)) = (ids.len(), ids.iter().next()) {
            let (high, low) = TraceId(id.to_be_bytes()).halves();
            return self.only(|chunk, row| {
                chunk.trace_id_low[row] == low && chunk.trace_id_high[row] == high
            });
        }
        // Most spans belong to other traces. This table of 65,536 flags fits into the processor's
        // fast cache and rules out nearly all of them without a hash look-up.
        let mut maybe = vec![false; 1 << 16];
        ids.iter().for_each(|&id| maybe[id as u16 as usize] = true);
        self.only(|chunk, row| {
            maybe[chunk.trace_id_low[row] as u16 as usize] && ids.contains(&chunk.trace_id(row))
        })
    }

    fn only(&self, is_wanted: impl Fn(&SpanChunk, usize) -> bool) -> Option<Self> {
        let mut chunks = Vec::new();
        for chunk in &self.chunks {
            let rows: Vec<u32> = (0..chunk.len())
                .filter(|&row| is_wanted(chunk, row))
                .map(|row| row as u32)
                .collect();
            match rows.len() {
                0 => {}
                all if all == chunk.len() => chunks.push(chunk.clone()),
                _ => chunks.push(Arc::new(chunk.only_rows(&rows))),
            }
        }
        (!chunks.is_empty()).then(|| Self { chunks, superseded: Arc::default(), ..self.clone() })
    }

    /// Returns the trace ids of the spans `rows`, counted in order of arrival. Neighbours that are
    /// equal are returned once, but an id may still occur several times.
    pub fn traces_of(&self, rows: Range<usize>) -> Vec<u128> {
        let (mut ids, mut first) = (Vec::new(), 0);
        for chunk in &self.chunks {
            let own = rows.start.max(first)..rows.end.min(first + chunk.len());
            ids.extend(own.map(|row| chunk.trace_id(row - first)));
            first += chunk.len();
        }
        ids.dedup();
        ids
    }

    /// Returns the traces of the spans from number `first` on, in the order in which these arrived.
    /// Each trace is returned once, with the number of all its spans in this set. Cost: one pass
    /// over the trace numbers of all spans.
    pub fn traces_since(&self, first: usize) -> Vec<(u128, u32)> {
        let mut spans = vec![0; self.traces];
        self.chunks
            .iter()
            .flat_map(|chunk| &chunk.trace)
            .for_each(|&trace| spans[trace as usize] += 1);
        let (mut traces, mut start) = (Vec::new(), 0);
        for chunk in &self.chunks {
            for row in first.saturating_sub(start)..chunk.len() {
                // Take the number away, so that the trace is not found again.
                match std::mem::take(&mut spans[chunk.trace[row] as usize]) {
                    0 => {}
                    spans => traces.push((chunk.trace_id(row), spans)),
                }
            }
            start += chunk.len();
        }
        traces
    }

    /// Returns true if the set has no spans.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chunks.iter().all(|chunk| chunk.is_empty())
    }
}

/// Returns the range of entries (events or links) that belong to `row`. `rows` has the row of each
/// entry, ascending.
pub(super) fn entries_of(rows: &[u32], row: u32) -> Range<usize> {
    rows.partition_point(|&other| other < row)..rows.partition_point(|&other| other <= row)
}

impl SpanChunk {
    /// Copies the given rows, which must ascend, into a new chunk.
    fn only_rows(&self, rows: &[u32]) -> Self {
        fn pick<T: Copy>(values: &[T], rows: &[u32]) -> Vec<T> {
            rows.iter().map(|&row| values[row as usize]).collect()
        }
        let rare = |at: usize| self.rare[at].only_rows(rows);
        Self {
            trace: pick(&self.trace, rows),
            trace_id_high: pick(&self.trace_id_high, rows),
            trace_id_low: pick(&self.trace_id_low, rows),
            span_id: pick(&self.span_id, rows),
            parent_span_id: pick(&self.parent_span_id, rows),
            start_unix_nano: pick(&self.start_unix_nano, rows),
            duration_nanos: pick(&self.duration_nanos, rows),
            kind: pick(&self.kind, rows),
            status_code: pick(&self.status_code, rows),
            name: pick(&self.name, rows),
            resource: pick(&self.resource, rows),
            scope: pick(&self.scope, rows),
            wire_bytes: pick(&self.wire_bytes, rows),
            status_message: self.status_message.only_rows(rows),
            trace_state: self.trace_state.only_rows(rows),
            rare: std::array::from_fn(rare),
            attributes: self.attributes.only_rows(rows),
            events: self.events.only_spans(rows),
            links: self.links.only_spans(rows),
            heap_bytes: 0,
        }
    }
}

/// Returns a pair for each row of `wanted` that is also in `rows`: its position in `wanted` and its
/// position in `rows`. Both lists ascend.
fn positions_in<'a>(rows: &'a [u32], wanted: &'a [u32]) -> impl Iterator<Item = (u32, usize)> + 'a {
    // Most columns have few values, so walk the shorter list.
    let are_few = rows.len() < wanted.len();
    let (short, long) = if are_few { (rows, wanted) } else { (wanted, rows) };
    short.iter().enumerate().filter_map(move |(at, row)| {
        let other = long.binary_search(row).ok()?;
        Some(if are_few { (other as u32, at) } else { (at as u32, other) })
    })
}

impl RareColumn {
    fn only_rows(&self, wanted: &[u32]) -> Self {
        let (rows, values) =
            positions_in(&self.rows, wanted).map(|(new, at)| (new, self.values[at])).unzip();
        Self { rows, values }
    }
}

impl BytesColumn {
    fn only_rows(&self, wanted: &[u32]) -> Self {
        let mut out = Self::default();
        positions_in(&self.rows, wanted)
            .for_each(|(new, at)| out.append(new, |bytes| bytes.extend_from_slice(self.get(at))));
        out
    }
}

impl AttributeChunk {
    fn only_rows(&self, wanted: &[u32]) -> Self {
        let columns = self
            .columns
            .iter()
            .map(|column| column.only_rows(wanted))
            .filter(|column| !column.rows.is_empty());
        Self::new(columns.collect(), self.rest.only_rows(wanted))
    }
}

impl SparseColumn {
    fn only_rows(&self, wanted: &[u32]) -> Self {
        let (rows, at): (Vec<u32>, Vec<usize>) = positions_in(&self.rows, wanted).unzip();
        let values = match &self.values {
            Values::Coded(codes) => Values::Coded(at.iter().map(|&at| codes[at]).collect()),
            Values::Int(values) => Values::Int(at.iter().map(|&at| values[at]).collect()),
            Values::Double(values) => Values::Double(at.iter().map(|&at| values[at]).collect()),
            Values::Bool(values) => Values::Bool(at.iter().map(|&at| values[at]).collect()),
            Values::Text { ends, bytes } => {
                let mut text = Vec::new();
                let ends = at.iter().map(|&at| {
                    text.extend_from_slice(
                        &bytes[if at == 0 { 0 } else { ends[at - 1] as usize }..ends[at] as usize],
                    );
                    text.len() as u32
                });
                Values::Text { ends: ends.collect(), bytes: text }
            }
        };
        let large_bytes = self.large_bytes.div_ceil(self.rows.len().max(1)) * rows.len();
        Self { id: self.id, rows, values, large_bytes }
    }
}

/// Returns the entries whose span is in `wanted`, each with the new row of its span.
fn entries_in<'a>(spans: &'a [u32], wanted: &'a [u32]) -> impl Iterator<Item = (u32, usize)> + 'a {
    wanted
        .iter()
        .enumerate()
        .flat_map(|(new, &row)| entries_of(spans, row).map(move |at| (new as u32, at)))
}

impl EventChunk {
    fn only_spans(&self, wanted: &[u32]) -> Self {
        let (spans, at): (Vec<u32>, Vec<usize>) = entries_in(&self.spans, wanted).unzip();
        let rows: Vec<u32> = at.iter().map(|&at| at as u32).collect();
        Self {
            spans,
            time_unix_nano: at.iter().map(|&at| self.time_unix_nano[at]).collect(),
            name: at.iter().map(|&at| self.name[at]).collect(),
            dropped_attributes: self.dropped_attributes.only_rows(&rows),
            attributes: self.attributes.only_rows(&rows),
        }
    }
}

impl LinkChunk {
    /// Returns the other fields of link number `at`.
    pub(super) fn other_of(&self, at: usize) -> &[u8] {
        let start = if at == 0 { 0 } else { self.other_ends[at - 1] as usize };
        &self.other[start..self.other_ends[at] as usize]
    }

    fn only_spans(&self, wanted: &[u32]) -> Self {
        let mut out = Self::default();
        for (span, at) in entries_in(&self.spans, wanted) {
            out.spans.push(span);
            out.trace_id_high.push(self.trace_id_high[at]);
            out.trace_id_low.push(self.trace_id_low[at]);
            out.span_id.push(self.span_id[at]);
            out.other.extend_from_slice(self.other_of(at));
            out.other_ends.push(out.other.len() as u32);
        }
        out
    }
}
