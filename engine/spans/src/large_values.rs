//! [`LargeValues`]: the size of each trace's large values.
//!
//! Memory is otherwise estimated from the average span of a block. That misses a trace whose few spans
//! have most of the bytes, such as an agent's session with its prompts.

use std::sync::Arc;

use arrow::array::StringArray;
use skein_base::error::{Error, Result};

use crate::{
    attributes::AttributeChunk,
    columns::{AttributeColumn, Values},
    gather::OrderedSpans,
    schema::LARGE_VALUE_BYTES,
};

/// Traces with less are not listed.
const LISTED_BYTES_MIN: u64 = 32 << 10;

/// The strings of a smaller pool stay a dictionary in files and merges, so their repetitions are free.
const DICTIONARY_BYTES_MAX: usize = 1 << 20;

/// The first row of some traces, ascending, each with the KiB of its large values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LargeValues(Vec<[u32; 2]>);

impl LargeValues {
    /// Measures the traces of `spans`. Cost: a look at the length of each string outside small pools.
    pub fn of(spans: &OrderedSpans) -> Self {
        let (set, order) = (&spans.set, &spans.order);
        let mut sizes = vec![0_u64; set.traces];
        for chunk in &set.chunks {
            let mut add =
                |row: u32, bytes: usize| sizes[chunk.trace[row as usize] as usize] += bytes as u64;
            for texts in [&chunk.status_message, &chunk.trace_state] {
                visit_values(&texts.rows, &texts.ends, &mut add);
            }
            visit_values(&chunk.links.spans, &chunk.links.other_ends, &mut add);
            visit_attributes(&chunk.attributes, &set.attributes, &mut add);
            visit_attributes(
                &chunk.events.attributes,
                &set.event_attributes,
                &mut |event, bytes| add(chunk.events.spans[event as usize], bytes),
            );
        }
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

/// Calls `visit` with the row and the size of each large value. The values end at `ends`.
fn visit_values(rows: &[u32], ends: &[u32], visit: &mut dyn FnMut(u32, usize)) {
    let mut start = 0;
    for (&row, &end) in rows.iter().zip(ends) {
        let bytes = (end - std::mem::replace(&mut start, end)) as usize;
        if bytes >= LARGE_VALUE_BYTES {
            visit(row, bytes);
        }
    }
}

fn visit_attributes(
    chunk: &AttributeChunk,
    pools: &[(AttributeColumn, Arc<StringArray>)],
    visit: &mut dyn FnMut(u32, usize),
) {
    visit_values(&chunk.rest.rows, &chunk.rest.ends, visit);
    for column in &chunk.columns {
        let pool = &pools[column.id as usize].1;
        match &column.values {
            Values::Text { ends, .. } => visit_values(&column.rows, ends, visit),
            Values::Coded(codes) if pool.value_data().len() as u64 >= LISTED_BYTES_MIN => {
                let is_dictionary = pool.value_data().len() <= DICTIONARY_BYTES_MAX;
                let mut seen = hashbrown::HashSet::new();
                for (&row, &code) in column.rows.iter().zip(codes) {
                    let bytes = pool.value_length(code as usize) as usize;
                    if bytes >= LARGE_VALUE_BYTES && (!is_dictionary || seen.insert(code)) {
                        visit(row, bytes);
                    }
                }
            }
            _ => {}
        }
    }
}
