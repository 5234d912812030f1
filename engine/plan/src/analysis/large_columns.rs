//! Keeps the search for incidents from reading prompts, stack traces and other large values.
//!
//! No finding depends on them, and evidence would compare only their beginnings.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use skein_blocks::open_block::OpenBlock;
use skein_changes::{Key, Spans, detection_keys};
use skein_source::SourceRef;
use skein_spans::{
    columns::AttributeType,
    schema::{AttributeField, Column, EventColumn, LARGE_VALUE_BYTES},
};

/// Large values that take less in a source are cheap enough to read. So are texts that repeat in a block, because
/// a dictionary has each once.
const SKIPPED_BYTES_MIN: u64 = 1 << 20;

/// The keys whose columns a read has skipped in some source. Those of events come with true.
#[derive(Debug, Default)]
pub(super) struct LargeColumns(Mutex<BTreeSet<(bool, Arc<str>)>>);

impl LargeColumns {
    /// Removes the columns of large values from a projection of `source`.
    pub(super) fn skip(
        &self,
        source: &SourceRef,
        columns: &mut Vec<Column>,
        events: &mut Vec<EventColumn>,
    ) {
        let skips = |field: &AttributeField, column: Column, parts: &[EventColumn]| {
            let (is_of_event, name) = (column == Column::Events, &field.column.key);
            let skips =
                is_large(source, field, column, parts) && !is_needed(key(is_of_event, name));
            if skips {
                self.0.lock().insert((is_of_event, name.clone()));
            }
            skips
        };
        let schema = source.schema();
        columns.retain(|&column| match column {
            Column::Attribute(at) => !skips(&schema.attributes[at as usize], column, &[]),
            _ => true,
        });
        events.retain(|&part| match part {
            EventColumn::Attribute(at) => {
                !skips(&schema.event_attributes[at as usize], Column::Events, &[part])
            }
            _ => true,
        });
    }

    /// Tells `spans` which keys were skipped.
    pub(super) fn mark(&self, spans: &mut Spans) {
        for (is_of_event, name) in self.0.lock().iter() {
            spans.set_incomplete(key(*is_of_event, name));
        }
    }
}

fn key(is_of_event: bool, name: &str) -> Key<'_> {
    if is_of_event { Key::Event(name) } else { Key::Span(name) }
}

fn is_needed(key: Key<'_>) -> bool {
    detection_keys().contains(&key)
}

fn is_large(
    source: &SourceRef,
    field: &AttributeField,
    column: Column,
    parts: &[EventColumn],
) -> bool {
    if field.column.kind != AttributeType::String {
        return false;
    }
    let Some(OpenBlock::Native(block)) = source.block() else {
        // Spans in memory have no sizes by column.
        return field.is_large && source.large_values().bytes() >= SKIPPED_BYTES_MIN;
    };
    let groups = 0..source.row_groups().len();
    let bytes: u64 = groups.map(|group| block.unpacked_bytes(group, &[column], parts)).sum();
    bytes >= SKIPPED_BYTES_MIN
        && bytes >= block.column_size(column, parts).rows * LARGE_VALUE_BYTES as u64
}
