//! All attributes of events or links in one pass. Asking for each key on its own would read all
//! events once per key.

use std::collections::BTreeMap;

use arrow::{
    array::{Array, AsArray},
    buffer::BooleanBuffer,
};
use skein_base::{
    error::{Error, Result},
    stop,
};
use skein_spans::{
    otlp::{
        assemble::entries,
        wire::{Fields, KeyValue},
    },
    read::Typed,
    schema::EventColumn,
    value::{Value, value_of_any},
};
use skein_traceql::AttributeScope;

use super::Frame;
use crate::vector::Vector;

/// The row of an event or link whose span is not wanted.
const UNWANTED: u32 = u32::MAX;

/// The places of the values of one key.
#[derive(Default)]
struct Places<'a> {
    columns: Vec<Vector>,
    /// The values without a column: the position of the event or link, and an `AnyValue` message.
    encoded: Vec<(usize, &'a [u8])>,
}

impl Frame {
    /// Calls `visit` for each attribute of the events or links (by `scope`) of `rows`, with its key
    /// and with the rows and values. The last event or link of a span that has the key counts. If
    /// this one repeats the key, the first value counts. All attributes must be loaded. Errors:
    /// those of `visit`, `Internal` if some are not, `Data`, `Exhausted`, `Cancelled`.
    pub fn visit_nested_attributes(
        &self,
        scope: AttributeScope,
        rows: &BooleanBuffer,
        mut visit: impl FnMut(&str, &mut dyn Iterator<Item = (u32, Value)>) -> Result<()>,
    ) -> Result<()> {
        let schema = self.source.schema();
        let (list, columns, messages, field_number) = match (scope, &self.event_list) {
            (AttributeScope::Event, Some(list)) if self.has_events(rows) => {
                let rest = schema.event_rest.then(|| self.event_part(EventColumn::Rest));
                (list, schema.event_attributes.as_slice(), rest.transpose()?, 1)
            }
            (AttributeScope::Link, _) => {
                let Some((list, other)) = self.whole_links()? else { return Ok(()) };
                (list, &[][..], Some(other), 4)
            }
            _ => return Ok(()),
        };
        let mut owners = vec![UNWANTED; list.values().len()];
        rows.set_indices().for_each(|row| owners[entries(list, row)].fill(row as u32));
        let mut keys: BTreeMap<&str, Places<'_>> = BTreeMap::new();
        for (field, at) in columns.iter().zip(0..) {
            let values = Typed::of(self.event_part(EventColumn::Attribute(at))?)?;
            keys.entry(&field.column.key).or_default().columns.push(Vector::Typed(values));
        }
        let memory = self.memory.another();
        if let Some(messages) = messages {
            let messages = messages.as_binary_opt::<i32>();
            let messages = messages.ok_or_else(|| {
                Error::data("an attribute column does not contain encoded messages")
            })?;
            // The place of a short attribute takes about twice the memory of the attribute.
            memory.grow(2 * messages.value_data().len())?;
            for (entry, message) in messages.iter().enumerate() {
                let Some(message) = message.filter(|_| owners[entry] != UNWANTED) else { continue };
                for (key, value) in pairs_in(message, field_number) {
                    keys.entry(key).or_default().encoded.push((entry, value));
                }
            }
        }
        for (key, places) in keys {
            stop::check()?;
            let found = places.in_order(&owners);
            let of_span = found.chunk_by(|a, b| owners[a.0] == owners[b.0]).filter_map(|own| {
                let mut values = own.iter().rev().map(|&(entry, at)| places.value(entry, at));
                Some((owners[own[0].0], values.find(|value| *value != Value::Nil)?))
            });
            let mut values = of_span.peekable();
            if values.peek().is_some() {
                visit(key, &mut values)?;
            }
        }
        Ok(())
    }
}

impl Places<'_> {
    /// Returns the wanted events or links with the key, each with the number of a place. Of the
    /// values of a span, the one that counts comes last.
    fn in_order(&self, owners: &[u32]) -> Vec<(usize, usize)> {
        let mut found = Vec::new();
        for (at, column) in self.columns.iter().enumerate() {
            found.extend(column.exists().set_indices().map(|entry| (entry, at)));
        }
        found.retain(|&(entry, _)| owners[entry] != UNWANTED);
        found.extend(self.encoded.iter().map(|&(entry, _)| entry).zip(self.columns.len()..));
        found.sort_unstable_by_key(|&(entry, at)| (entry, std::cmp::Reverse(at)));
        found
    }

    /// Returns the value in place `at`. Columns are numbered before the other values.
    fn value(&self, entry: usize, at: usize) -> Value {
        match self.columns.get(at) {
            Some(column) => column.get(entry),
            None => value_of_any(self.encoded[at - self.columns.len()].1),
        }
    }
}

/// Returns the key and the `AnyValue` message of each attribute in field `number` of `message`.
fn pairs_in(message: &[u8], number: u32) -> impl Iterator<Item = (&str, &[u8])> {
    let mut fields = Fields::new(message);
    let fields = std::iter::from_fn(move || fields.next_field().ok().flatten());
    fields.filter(move |(at, _)| *at == number).filter_map(|(_, field)| {
        let pair = field.bytes().and_then(KeyValue::parse).ok()?;
        Some((std::str::from_utf8(pair.key).ok()?, pair.value?))
    })
}
