//! The first step, which runs in the scan: gives each call of a row group its [`History`].

use std::{borrow::Cow, sync::Arc};

use arrow::array::{Array, ArrayRef, StringViewBuilder};
use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};
use skein_eval::{ColumnNeeds, Frame};
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::schema::Column;

use super::{
    forms::{Exchange, MESSAGES, MessageReader},
    parts::Part,
};
use crate::{
    llm_calls::{LlmCalls, LlmField, conversation_keys, dropped_attributes},
    llm_spans::SpanTexts,
};

/// The messages of one call, as it travels from the scan to the second step.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct History<'a> {
    /// The hashes of the parts.
    pub(super) input: Vec<u64>,
    pub(super) output: Vec<u64>,
    /// True if the end of the input may be missing.
    pub(super) is_cut: bool,
    /// The parts that no earlier call of the conversation in the same row group has.
    pub(super) parts: Vec<(u64, Cow<'a, Part>)>,
}

/// Returns all columns of `source` that histories are read from.
pub(crate) fn history_needs(source: &SourceRef) -> ColumnNeeds {
    let mut needs = MESSAGES.needs(source);
    needs.add_all(&order_needs(source));
    needs
}

/// Returns the columns by which calls are grouped and ordered.
fn order_needs(source: &SourceRef) -> ColumnNeeds {
    let mut needs = ColumnNeeds::default();
    LlmField::Conversation.add_needs(&mut needs, source);
    needs.add(Column::TraceStart);
    needs.add(Column::StartOffset);
    needs
}

/// Returns the [`History`] of each call in `rows` as JSON, or null if it has no messages. All these
/// calls must reach the second step. Errors: those of the source, `Exhausted`.
pub(crate) async fn read_histories(
    frame: &mut Frame,
    group: usize,
    calls: &LlmCalls,
    rows: &[u32],
    metrics: &ScanMetrics,
) -> Result<ArrayRef> {
    let needs = order_needs(frame.source());
    frame.load(&needs, metrics).await?;
    let dropped = dropped_attributes(frame)?;
    let memory = frame.scratch_memory();
    let mut reader = MessageReader::default();
    let mut exchanges = HashMap::<u32, Exchange>::new();
    let mut hash_bytes = 0;
    // A call without messages takes those of the first other span that has recorded it.
    for choice in 0.. {
        let holders: HashMap<u32, u32> = (rows.iter())
            .filter(|&row| !exchanges.contains_key(row))
            .filter_map(|&row| Some((calls.holders(row).nth(choice)?, row)))
            .collect();
        if holders.is_empty() {
            break;
        }
        let mut spans: Vec<u32> = holders.keys().copied().collect();
        spans.sort_unstable();
        let mut read = |span: u32, texts: &SpanTexts<'_>| {
            let exchange = reader.exchange(texts, dropped.value(span as usize));
            if !exchange.input.is_empty() || !exchange.output.is_empty() {
                hash_bytes += exchange.bytes();
                exchanges.insert(holders[&span], exchange);
            }
            memory.settle(reader.bytes + hash_bytes)
        };
        MESSAGES.visit(frame, &spans, metrics, &mut read).await?;
    }
    let callers: HashMap<u32, u32> =
        rows.iter().filter_map(|&row| Some((calls.step(row)?, row))).collect();
    let mut steps: Vec<u32> = callers.keys().copied().collect();
    steps.sort_unstable();
    let mut complete = |step: u32, texts: &SpanTexts<'_>| {
        let exchange = exchanges.entry(callers[&step]).or_default();
        reader.complete(exchange, texts);
        hash_bytes += exchange.bytes();
        memory.settle(reader.bytes + hash_bytes)
    };
    MESSAGES.visit(frame, &steps, metrics, &mut complete).await?;
    let conversations = conversation_keys(frame, group, rows)?;
    encoded(frame, rows, &conversations, &reader, exchanges)
}

fn encoded(
    frame: &Frame,
    rows: &[u32],
    conversations: &[i64],
    reader: &MessageReader,
    mut exchanges: HashMap<u32, Exchange>,
) -> Result<ArrayRef> {
    let traces = frame.ints(Column::TraceStart)?.values();
    let offsets = frame.ints(Column::StartOffset)?.values();
    let start_of = |row: u32| traces[row as usize].wrapping_add(offsets[row as usize]);
    let memory = frame.scratch_memory();
    let mut first_starts = HashMap::<(i64, u64), i64>::new();
    for (&row, &conversation) in rows.iter().zip(conversations) {
        let Some(exchange) = exchanges.get(&row) else { continue };
        for &hash in exchange.input.iter().chain(&exchange.output) {
            let first = first_starts.entry((conversation, hash)).or_insert(i64::MAX);
            *first = start_of(row).min(*first);
        }
        memory.settle(first_starts.allocation_size())?;
    }
    let mut histories = StringViewBuilder::with_capacity(rows.len());
    for (&row, &conversation) in rows.iter().zip(conversations) {
        let Some(Exchange { input, output, is_cut }) = exchanges.remove(&row) else {
            histories.append_null();
            continue;
        };
        // Calls that start at the same time may be sorted either way, so each of them has the part.
        let mut own: Vec<u64> = input.iter().chain(&output).copied().collect();
        own.retain(|&hash| first_starts[&(conversation, hash)] == start_of(row));
        own.sort_unstable();
        own.dedup();
        let parts = own.into_iter().map(|hash| (hash, Cow::Borrowed(&reader.parts[&hash])));
        let history = History { input, output, is_cut, parts: parts.collect() };
        let json = serde_json::to_string(&history).map_err(|error| {
            Error::internal("encoding the messages of a call").with_source(error)
        })?;
        memory.grow(json.len())?;
        histories.try_append_value(json)?;
    }
    let histories = histories.finish();
    drop(memory);
    frame.hold(histories.get_buffer_memory_size())?;
    Ok(Arc::new(histories))
}
