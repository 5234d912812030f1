//! [`LargeValues`]: the size of each trace's large values.
//!
//! Memory is otherwise estimated from the average span of a block. That misses a trace whose few spans
//! have most of the bytes, such as an agent's session with its prompts.

use std::{ops::Range, sync::Arc};

use arrow::array::StringArray;
use hashbrown::HashSet;
use skein_base::error::{Error, Result};

use crate::{
    attributes::AttributeChunk,
    columns::{AttributeColumn, Values, entries_ending_at},
    gather::OrderedSpans,
    heap::{AttributeFields, Heap},
    schema::LARGE_VALUE_BYTES,
    set::{SpanChunk, SpanSet},
};

/// Traces with less are not listed.
const LISTED_BYTES_MIN: u64 = 32 << 10;

/// The first row of some traces, ascending, each with the KiB of its large values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LargeValues(Vec<[u32; 2]>);

impl LargeValues {
    /// Measures the traces of `spans`, as they are when they are read. Cost: a look at each reference and at
    /// each row of the rests.
    pub fn of(spans: &OrderedSpans) -> Self {
        let (set, order) = (&spans.set, &spans.order);
        let sizes = TraceSizes::of(set, Repeats::OncePerTrace);
        if sizes.iter().all(|&bytes| bytes < LISTED_BYTES_MIN) {
            return Self::default();
        }
        let listed = order.traces.iter().filter_map(|trace| {
            let bytes = sizes[order.trace_number(set, trace.first as usize)];
            (bytes >= LISTED_BYTES_MIN).then_some([trace.first, (bytes >> 10) as u32])
        });
        Self(listed.collect())
    }

    /// Returns the size for the trace that begins in `first_row`, or 0 if it is not listed.
    pub fn bytes_at(&self, first_row: usize) -> u64 {
        let found = self.0.binary_search_by_key(&first_row, |entry| entry[0] as usize);
        found.map_or(0, |at| u64::from(self.0[at][1]) << 10)
    }

    /// Estimates the size for `chosen` spans of the trace in `rows`. If it is not listed, this is `guess`,
    /// within the size that such a trace can have.
    pub fn bytes_of_some(&self, rows: &Range<usize>, chosen: u64, guess: u64) -> u64 {
        match self.bytes_at(rows.start) {
            0 => guess.min(LISTED_BYTES_MIN),
            listed => listed * chosen / rows.len() as u64,
        }
    }

    /// Returns the size for all listed traces.
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|entry| u64::from(entry[1]) << 10).sum()
    }

    /// Returns true if no trace is listed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the memory that the list takes.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }

    /// Returns the list as a section of a block's index.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.iter().flatten().flat_map(|number| number.to_le_bytes()).collect()
    }

    /// Reads the result of [`to_bytes`](Self::to_bytes). Errors: `Data`.
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        if !bytes.len().is_multiple_of(size_of::<[u32; 2]>()) {
            return Err(Error::data("index: the sizes of large values are truncated"));
        }
        let entries = bytes.as_chunks::<4>().0.as_chunks::<2>().0;
        Ok(Self(entries.iter().map(|entry| entry.map(u32::from_le_bytes)).collect()))
    }
}

/// Returns the total size of the large values of `set`, with all their repetitions.
pub fn total_bytes(set: &SpanSet) -> u64 {
    TraceSizes::of(set, Repeats::All).into_iter().sum()
}

/// How the equal values of a dictionary count. They share their bytes when they are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Repeats {
    All,
    OncePerTrace,
}

/// Adds up the large values of each trace.
struct TraceSizes<'a> {
    heap: &'a Heap,
    repeats: Repeats,
    /// The trace and the address of each entry of a dictionary that was counted.
    counted: HashSet<(u32, usize)>,
    /// By the number of the trace.
    sizes: Vec<u64>,
}

impl<'a> TraceSizes<'a> {
    fn of(set: &'a SpanSet, repeats: Repeats) -> Vec<u64> {
        let sizes = vec![0; set.traces];
        let mut all = Self { heap: &set.heap, repeats, counted: HashSet::new(), sizes };
        set.chunks.iter().for_each(|chunk| all.add_chunk(set, chunk));
        all.sizes
    }

    fn add(&mut self, trace: u32, bytes: usize) {
        if bytes >= LARGE_VALUE_BYTES {
            self.sizes[trace as usize] += bytes as u64;
        }
    }

    fn add_chunk(&mut self, set: &SpanSet, chunk: &SpanChunk) {
        let of_span = |row: u32| chunk.trace[row as usize];
        for (at, &row) in chunk.status_message.rows.iter().enumerate() {
            self.add(of_span(row), self.heap.value_bytes(chunk.status_message.get(at)));
        }
        for (at, &row) in chunk.trace_state.rows.iter().enumerate() {
            self.add(of_span(row), chunk.trace_state.get(at).len());
        }
        for (at, &row) in chunk.links.spans.iter().enumerate() {
            let other = chunk.links.other_of(at);
            self.add(of_span(row), self.heap.attribute_bytes(other, AttributeFields::OfLink));
        }
        self.add_attributes(&chunk.attributes, &set.attributes, &of_span);
        let of_event = |event: u32| of_span(chunk.events.spans[event as usize]);
        self.add_attributes(&chunk.events.attributes, &set.event_attributes, &of_event);
    }

    fn add_attributes(
        &mut self,
        chunk: &AttributeChunk,
        pools: &[(AttributeColumn, Arc<StringArray>)],
        trace_of: &dyn Fn(u32) -> u32,
    ) {
        for (at, &row) in chunk.rest.rows.iter().enumerate() {
            let rest = chunk.rest.get(at);
            self.add(trace_of(row), self.heap.attribute_bytes(rest, AttributeFields::All));
        }
        for column in chunk.columns.iter().filter(|column| column.large_bytes > 0) {
            let traces = column.rows.iter().map(|&row| trace_of(row));
            match &column.values {
                Values::Text { ends, bytes } => {
                    for (trace, stored) in traces.zip(entries_ending_at(ends, bytes)) {
                        self.add(trace, self.heap.value_bytes(stored));
                    }
                }
                Values::Coded(codes) => {
                    let pool = &pools[column.id as usize].1;
                    for (trace, &code) in traces.zip(codes) {
                        self.add_coded(trace, pool.value(code as usize).as_bytes());
                    }
                }
                _ => {}
            }
        }
    }

    fn add_coded(&mut self, trace: u32, entry: &[u8]) {
        let bytes = self.heap.value_bytes(entry);
        if bytes >= LARGE_VALUE_BYTES
            && (self.repeats == Repeats::All || self.counted.insert((trace, entry.as_ptr().addr())))
        {
            self.add(trace, bytes);
        }
    }
}
