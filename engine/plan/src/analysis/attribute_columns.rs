//! Reads the attributes of spans and events from their columns. Each column is walked once, and only
//! where it has values.

use arrow::{
    array::{Array, BinaryArray},
    record_batch::RecordBatch,
};
use skein_base::{error::Result, stop};
use skein_changes::{AttributeId, Key, KeyId, Spans, Value};
use skein_spans::{
    otlp::{
        assemble::entries,
        wire::{AnyValue, key_values},
    },
    read::{ColumnFinder, Texts, Typed, binary_opt, list_items, list_opt, texts},
    schema::{AttributeField, NestedScope, REST_NAME, SpanSchema},
};

/// The attributes of each span of a batch: its own, those of its events, and its status message.
pub(super) struct RowAttributes {
    /// The position of each row's first attribute in `ids`, and then the length of `ids`.
    offsets: Vec<usize>,
    ids: Vec<AttributeId>,
}

impl RowAttributes {
    /// Adds the attributes of `batch` to `spans`. Of those without a column, only `keys` are added,
    /// or all. Errors: `Data`, `Cancelled`.
    pub(super) fn of(
        batch: &RecordBatch,
        schema: &SpanSchema,
        keys: Option<&[Key<'static>]>,
        spans: &mut Spans,
    ) -> Result<Self> {
        let mut reader = Reader { spans, keys, found: Vec::new() };
        reader.add_columns(batch, &schema.attributes, span_key)?;
        // A batch has either the whole rest, or a column for each of some keys.
        for field in batch.schema_ref().fields() {
            if field.name().starts_with(REST_NAME) {
                reader.add_rest(binary_opt(batch, field.name())?, span_key);
            }
        }
        let messages = texts(batch, "status_message")?;
        let message_key = reader.spans.key_id(Key::StatusMessage);
        for row in 0..batch.num_rows() {
            if let Some(message) = messages.get(row).filter(|message| !message.is_empty()) {
                reader.add(row, message_key, Value::Text(message));
            }
        }
        let mut found = std::mem::take(&mut reader.found);

        if let Some(list) = list_opt(batch, "events")? {
            let events = list_items(list)?;
            let names = Typed::Text(texts(&events, "name")?);
            reader.add_column(Key::EventName, &names, events.num_rows());
            reader.add_columns(&events, &schema.event_attributes, event_key)?;
            reader.add_rest(binary_opt(&events, NestedScope::Event.rest_name())?, event_key);
            let mut rows = vec![None; events.num_rows()];
            (0..batch.num_rows()).for_each(|row| rows[entries(list, row)].fill(Some(row as u32)));
            let of_rows =
                reader.found.iter().filter_map(|&(at, id)| Some((rows[at as usize]?, id)));
            found.extend(of_rows);
        }
        Ok(Self::by_row(&found, batch.num_rows()))
    }

    /// Groups attributes by their rows, with a counting sort.
    fn by_row(found: &[(u32, AttributeId)], rows: usize) -> Self {
        let mut offsets = vec![0; rows + 1];
        found.iter().for_each(|&(row, _)| offsets[row as usize] += 1);
        (1..=rows).for_each(|row| offsets[row] += offsets[row - 1]);
        let mut ids: Vec<AttributeId> = found.iter().map(|&(_, id)| id).collect();
        // Each offset moves from the end of its row to the start.
        for &(row, id) in found.iter().rev() {
            offsets[row as usize] -= 1;
            ids[offsets[row as usize]] = id;
        }
        Self { offsets, ids }
    }

    pub(super) fn of_row(&self, row: usize) -> &[AttributeId] {
        &self.ids[self.offsets[row]..self.offsets[row + 1]]
    }
}

type KeyOfName = for<'a> fn(&'a str) -> Key<'a>;

fn span_key(name: &str) -> Key<'_> {
    Key::Span(name)
}

fn event_key(name: &str) -> Key<'_> {
    Key::Event(name)
}

/// Collects the attributes of spans, or of events.
struct Reader<'a> {
    spans: &'a mut Spans,
    keys: Option<&'a [Key<'static>]>,
    /// Each attribute with the position of its span or event.
    found: Vec<(u32, AttributeId)>,
}

impl Reader<'_> {
    fn add(&mut self, at: usize, key: KeyId, value: Value<'_>) {
        self.found.push((at as u32, self.spans.attribute_with(key, value)));
    }

    /// Adds those of `fields` that `batch` has.
    fn add_columns(
        &mut self,
        batch: &RecordBatch,
        fields: &[AttributeField],
        key: KeyOfName,
    ) -> Result<()> {
        let finder = ColumnFinder::new(batch);
        for field in fields {
            if let Some(array) = finder.find(&field.name) {
                stop::check()?;
                self.add_column(key(&field.column.key), &Typed::of(array)?, array.len());
            }
        }
        Ok(())
    }

    fn add_column(&mut self, key: Key<'_>, values: &Typed, length: usize) {
        let key = self.spans.key_id(key);
        // The attribute of each dictionary entry that has occurred.
        let mut known: Vec<Option<AttributeId>> = Vec::new();
        let add = |at: usize| match values {
            Typed::Text(Texts::Dictionary(dictionary, texts)) => {
                let entry = dictionary.keys().values()[at] as usize;
                if known.len() <= entry {
                    known.resize(entry + 1, None);
                }
                let look_up = || self.spans.attribute_with(key, Value::Text(texts.value(entry)));
                let id = *known[entry].get_or_insert_with(look_up);
                self.found.push((at as u32, id));
            }
            Typed::Text(texts) => self.add(at, key, Value::Text(texts.get(at).unwrap_or_default())),
            Typed::Int(numbers) => self.add(at, key, Value::Int(numbers.value(at))),
            Typed::Double(numbers) => self.add(at, key, Value::Float(numbers.value(at))),
            Typed::Bool(truths) => self.add(at, key, Value::Bool(truths.value(at))),
        };
        match values.nulls() {
            Some(nulls) => nulls.valid_indices().for_each(add),
            None => (0..length).for_each(add),
        }
    }

    /// Adds the attributes that have no column.
    fn add_rest(&mut self, rest: Option<&BinaryArray>, key: KeyOfName) {
        for (at, message) in rest.into_iter().flatten().enumerate() {
            for pair in key_values(message.unwrap_or_default(), 1) {
                let name = String::from_utf8_lossy(pair.key);
                let key = key(&name);
                if self.keys.is_none_or(|keys| keys.contains(&key)) {
                    let id = pair.value.and_then(|value| encoded_attribute(self.spans, key, value));
                    self.found.extend(id.map(|id| (at as u32, id)));
                }
            }
        }
    }
}

/// Returns the attribute whose value is an `AnyValue` message, or None for lists, maps and bytes.
pub(super) fn encoded_attribute(
    spans: &mut Spans,
    key: Key<'_>,
    value: &[u8],
) -> Option<AttributeId> {
    Some(match AnyValue::parse(value).ok()? {
        AnyValue::String(text) => spans.attribute(key, Value::Text(&String::from_utf8_lossy(text))),
        AnyValue::Int(number) => spans.attribute(key, Value::Int(number)),
        AnyValue::Double(number) => spans.attribute(key, Value::Float(number)),
        AnyValue::Bool(truth) => spans.attribute(key, Value::Bool(truth)),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use prost::Message;
    use skein_base::time::Window;
    use skein_changes::detection_keys;
    use skein_source::{MemorySource, SourceRef, stats::ScanMetrics};
    use skein_spans::{builder::SpanBuilder, schema::Column};
    use skein_testkit::otlp::{self, attribute, text};

    use super::*;
    use crate::analysis::wanted::{Timing, Wanted};

    #[test]
    fn detection_reads_its_rare_keys_once_and_without_the_others() {
        // Each span has a key of its own, so that no key gets a column.
        let span = |id: u64| {
            let mut span = otlp::span(u128::from(id).to_be_bytes(), 1, 0, "work", id, 1);
            span.attributes.push(attribute(&format!("app.key{id}"), text("value")));
            if id == 7 {
                span.attributes.push(attribute("messaging.system", text("kafka")));
                span.attributes.push(attribute("server.address", text("broker")));
            }
            span
        };
        let request = otlp::request("shop", (1..=1000).map(span).collect());
        let mut builder = SpanBuilder::default();
        skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
        let source: SourceRef = Arc::new(MemorySource::new(builder.snapshot()));

        let timing = Timing::Overlap(Window { start_seconds: 0, end_seconds: 1 });
        let wanted = Wanted { keys: Some(detection_keys()), ..Wanted::all(timing).unwrap() };
        let (columns, events) = wanted.columns(&source);
        assert!(source.schema().has(Column::Rest) && !columns.contains(&Column::Rest));

        let metrics = ScanMetrics::default();
        let read = source.read(0, &columns, &events, None, &metrics);
        let batch = futures::executor::block_on(read).unwrap();
        let mut spans = Spans::default();
        let mut found = RowAttributes::of(&batch, source.schema(), None, &mut spans).unwrap().ids;
        let mut expected = [("messaging.system", "kafka"), ("server.address", "broker")]
            .map(|(key, value)| spans.attribute(Key::Span(key), Value::Text(value)));
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected);
    }
}
