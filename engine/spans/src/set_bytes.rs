//! Measures the memory of span sets.

use arrow::array::Array;

use super::{
    attributes::AttributeChunk,
    columns::{BytesColumn, SparseColumn, Values},
    set::{RareColumn, SpanChunk, SpanSet},
};

/// The bytes per row in those columns that have a value for every span, event and link.
const SPAN_BYTES: usize = 76;
const EVENT_BYTES: usize = 16;
const LINK_BYTES: usize = 32;

impl SpanSet {
    /// Returns the memory of the set. Cost: one step per chunk and column.
    pub fn memory_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.memory_bytes()).sum::<usize>()
            + self.dictionary_bytes()
    }

    /// Returns the memory of the texts, resources and scopes that the chunks refer to. Two versions
    /// of a set share their chunks, but may each have a copy of these.
    pub fn dictionary_bytes(&self) -> usize {
        let of_attributes = self.attributes.iter().chain(&self.event_attributes);
        let texts = of_attributes.map(|(_, texts)| texts).chain([&self.names, &self.event_names]);
        texts.map(|texts| texts.get_buffer_memory_size()).sum::<usize>()
            + self.resources.memory_bytes()
            + self.scopes.memory_bytes()
    }
}

impl SpanChunk {
    /// Returns the memory of the chunk, with the unused room of its columns.
    pub fn memory_bytes(&self) -> usize {
        let rare = |column: &RareColumn| room(&column.rows) + room(&column.values);
        size_of::<Self>()
            + self.span_id.capacity() * SPAN_BYTES
            + of_bytes(&self.status_message)
            + of_bytes(&self.trace_state)
            + self.rare.iter().chain([&self.events.dropped_attributes]).map(rare).sum::<usize>()
            + of_attributes(&self.attributes)
            + self.events.spans.capacity() * EVENT_BYTES
            + of_attributes(&self.events.attributes)
            + self.links.spans.capacity() * LINK_BYTES
            + room(&self.links.other)
            + self.heap_bytes
    }
}

fn room<T>(values: &Vec<T>) -> usize {
    values.capacity() * size_of::<T>()
}

fn of_bytes(column: &BytesColumn) -> usize {
    room(&column.rows) + room(&column.ends) + room(&column.bytes)
}

fn of_attributes(chunk: &AttributeChunk) -> usize {
    let of_column = |column: &SparseColumn| {
        room(&column.rows)
            + match &column.values {
                Values::Coded(codes) => room(codes),
                Values::Text { ends, bytes } => room(ends) + room(bytes),
                Values::Int(values) => room(values),
                Values::Double(values) => room(values),
                Values::Bool(values) => room(values),
            }
    };
    room(&chunk.columns)
        + chunk.columns.iter().map(of_column).sum::<usize>()
        + of_bytes(&chunk.rest)
}
