//! The column `other_attributes`, and its counterparts in `events` and `links`.
//!
//! Rare attributes and arrays have no column, and no column can hold maps, bytes, or a value of another
//! type than its own. This column has all such values as a JSON object, so that `SELECT *` leaves none
//! out. The keys are column names, and the values are written as in `whole_spans`.

use std::{collections::BTreeMap, sync::Arc};

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    stop,
};
use skein_eval::{ColumnNeeds, Frame, needs::FieldLevel};
use skein_proto::otlp::common::v1::{AnyValue, any_value};
use skein_source::SourceRef;
use skein_spans::{
    arrow::OTHER_ATTRIBUTES,
    columns::AttributeType,
    otlp::{
        assemble::{decode_value, value_at},
        wire,
    },
    pool::utf8,
    read::Typed,
    schema::{AttributeField, Column, EventColumn},
    value::{Value, value_of_any},
};

use super::{
    Content, Selection, SqlColumn, SqlType, values::parsed, whole::Strings, whole_json as json,
};

/// The number of the attribute field in the rest and in a `Resource`, in a scope, and in a link.
const REST_FIELD: u32 = 1;
const SCOPE_FIELD: u32 = 3;
const LINK_FIELD: u32 = 4;

/// Bounds the memory of [`Pairs`] if keys rarely repeat.
const KNOWN_KEYS_MAX: usize = 16_384;

/// Decides which attribute values of a table belong in the column.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct OtherAttributes {
    level: FieldLevel,
    /// The attribute columns of the table, by name.
    columns: BTreeMap<String, ColumnType>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct ColumnType {
    kind: SqlType,
    parses_strings: bool,
}

impl ColumnType {
    /// Returns true if a column of this type is not null for `value`.
    fn holds(self, value: Value) -> bool {
        match (self.kind, if self.parses_strings { parsed(value) } else { value }) {
            (_, Value::Nil) => false,
            (SqlType::Dictionary | SqlType::Text, _)
            | (SqlType::Int, Value::Int(_))
            | (SqlType::Float, Value::Int(_) | Value::Float(_))
            | (SqlType::Bool, Value::Bool(_)) => true,
            _ => false,
        }
    }

    /// Works like [`holds`](Self::holds), but does not copy a string for a column of strings.
    fn holds_stored(self, value: &StoredValue<'_>) -> bool {
        let is_string = matches!(value, StoredValue::Encoded(Some(message))
            if matches!(wire::AnyValue::parse(message), Ok(wire::AnyValue::String(_))));
        is_string && self.holds_all(AttributeType::String) || self.holds(value.query_value())
    }

    /// Returns true if a column of this type holds all values of the stored type `stored`.
    fn holds_all(self, stored: AttributeType) -> bool {
        matches!(
            (self.kind, stored),
            (SqlType::Dictionary | SqlType::Text, _)
                | (SqlType::Int | SqlType::Float, AttributeType::Int)
                | (SqlType::Float, AttributeType::Double)
                | (SqlType::Bool, AttributeType::Bool)
        )
    }
}

/// One attribute value as it is stored.
enum StoredValue<'a> {
    /// An `AnyValue` message, or None for a key without a value.
    Encoded(Option<&'a [u8]>),
    /// A value of an attribute column.
    Decoded(any_value::Value),
}

impl StoredValue<'_> {
    /// Returns the value from which an attribute column of a table is made.
    fn query_value(&self) -> Value {
        match self {
            Self::Encoded(message) => message.map_or(Value::Nil, value_of_any),
            Self::Decoded(any_value::Value::StringValue(text)) => text.as_str().into(),
            Self::Decoded(any_value::Value::IntValue(number)) => Value::Int(*number),
            Self::Decoded(any_value::Value::DoubleValue(number)) => Value::Float(*number),
            Self::Decoded(any_value::Value::BoolValue(flag)) => Value::Bool(*flag),
            Self::Decoded(_) => Value::Nil,
        }
    }

    fn write(self, out: &mut String) {
        match self {
            Self::Decoded(value) => {
                json::optional_value(Some(&AnyValue { value: Some(value) }), out)
            }
            Self::Encoded(message) => match message.map(wire::AnyValue::parse) {
                // Most values are strings, which need no allocation.
                Some(Ok(wire::AnyValue::String(text))) => json::string(&utf8(text), out),
                _ => json::optional_value(message.map(decode_value).as_ref(), out),
            },
        }
    }
}

/// The attributes of one span, event, link, resource or scope. The buffers are reused for each.
#[derive(Default)]
struct Pairs<'a> {
    pairs: Vec<(&'a [u8], StoredValue<'a>)>,
    known_keys: HashMap<&'a [u8], KnownKey>,
}

/// What all values of an attribute key have in common.
struct KnownKey {
    column: Option<ColumnType>,
    /// The JSON before the value: a comma, the column name and a colon.
    member_start: String,
}

impl KnownKey {
    fn new(table: &OtherAttributes, prefix: &str, key: &[u8]) -> Self {
        let name = [prefix, &utf8(key)].concat();
        let mut member_start = String::with_capacity(name.len() + 4);
        member_start.push(',');
        json::string(&name, &mut member_start);
        member_start.push(':');
        Self { column: table.columns.get(&name).copied(), member_start }
    }
}

impl<'a> Pairs<'a> {
    fn add_encoded(&mut self, message: &'a [u8], field: u32) {
        let pairs = wire::key_values(message, field);
        self.pairs.extend(pairs.map(|pair| (pair.key, StoredValue::Encoded(pair.value))));
    }

    /// Writes the pairs that no column of `table` holds as JSON members, each after a comma. They are
    /// sorted, so that their order does not depend on the layout of a block. Leaves no pair behind.
    /// All calls must have the same `table` and `prefix`.
    fn write(&mut self, table: &OtherAttributes, prefix: &str, out: &mut String) {
        self.pairs.sort_by(|one, other| one.0.cmp(other.0));
        if self.known_keys.len() > KNOWN_KEYS_MAX {
            self.known_keys.clear();
        }
        for (key, value) in self.pairs.drain(..) {
            let known =
                self.known_keys.entry(key).or_insert_with(|| KnownKey::new(table, prefix, key));
            if !known.column.is_some_and(|column| column.holds_stored(&value)) {
                out.push_str(&known.member_start);
                value.write(out);
            }
        }
    }
}

/// The loaded attributes of spans, events or links that may belong in the column.
struct StoredAttributes<'a> {
    columns: Vec<(&'a str, Typed)>,
    /// Messages with further attributes in the field `field`.
    encoded: Option<BinaryArray>,
    field: u32,
}

impl OtherAttributes {
    /// Returns the column for the table at `level` that has `columns`.
    pub(crate) fn column(level: FieldLevel, columns: &[SqlColumn]) -> SqlColumn {
        let name = match level {
            FieldLevel::Span => OTHER_ATTRIBUTES,
            FieldLevel::Event => "other_event_attributes",
            FieldLevel::Link => "other_link_attributes",
        };
        let entry = |column: &SqlColumn| {
            let SqlColumn { kind, parses_strings, .. } = *column;
            (column.name.clone(), ColumnType { kind, parses_strings })
        };
        let attributes = columns.iter().filter(|column| column.attribute_level() == Some(level));
        let others = Self { level, columns: attributes.map(entry).collect() };
        SqlColumn::new(name, SqlType::PlainText, Content::OtherAttributes(Arc::new(others)), true)
    }

    fn prefix(&self) -> &'static str {
        match self.level {
            FieldLevel::Span => "span.",
            FieldLevel::Event => "event.",
            FieldLevel::Link => "link.",
        }
    }

    /// Returns the stored columns among `fields` whose values the table may not hold, with their numbers.
    fn unheld<'a>(
        &self,
        fields: &'a [AttributeField],
    ) -> impl Iterator<Item = (u32, &'a AttributeField)> {
        (0..).zip(fields).filter(|(_, field)| {
            let column = self.columns.get(&[self.prefix(), &field.column.key].concat());
            !column.is_some_and(|column| column.holds_all(field.column.kind))
        })
    }

    /// Adds the stored columns that this column is computed from.
    pub(super) fn add_needs(&self, needs: &mut ColumnNeeds, source: &SourceRef) {
        let schema = source.schema();
        match self.level {
            FieldLevel::Span => {
                needs.add(Column::Resource);
                needs.add(Column::Scope);
                self.unheld(&schema.attributes)
                    .for_each(|(at, _)| needs.add(Column::Attribute(at)));
                if schema.has(Column::Rest) {
                    needs.add(Column::Rest);
                }
            }
            FieldLevel::Event => {
                if schema.event_rest {
                    needs.add_event(EventColumn::Rest);
                }
                for (at, _) in self.unheld(&schema.event_attributes) {
                    needs.add_event(EventColumn::Attribute(at));
                }
            }
            FieldLevel::Link if schema.has(Column::Links) => needs.add(Column::Links),
            FieldLevel::Link => {}
        }
    }

    fn stored<'a>(&self, frame: &'a Frame) -> Result<StoredAttributes<'a>> {
        let schema = frame.source().schema();
        let mut stored = StoredAttributes { columns: Vec::new(), encoded: None, field: REST_FIELD };
        match self.level {
            FieldLevel::Span => {
                for (at, field) in self.unheld(&schema.attributes) {
                    let values = Typed::of(frame.column(Column::Attribute(at))?)?;
                    stored.columns.push((&field.column.key, values));
                }
                stored.encoded = frame.rest().cloned();
            }
            FieldLevel::Event => {
                for (at, field) in self.unheld(&schema.event_attributes) {
                    let values = Typed::of(frame.event_part(EventColumn::Attribute(at))?)?;
                    stored.columns.push((&field.column.key, values));
                }
                if schema.event_rest {
                    stored.encoded = frame.event_part(EventColumn::Rest)?.as_binary_opt().cloned();
                }
            }
            FieldLevel::Link => {
                let links = frame.whole_links()?;
                stored.encoded = links.and_then(|(_, other)| other.as_binary_opt().cloned());
                stored.field = LINK_FIELD;
            }
        }
        Ok(stored)
    }

    /// Returns the values of the selected rows. Errors: `Data`, `Exhausted`, `Cancelled`.
    pub(super) fn values(&self, frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
        let rows = selection.entries.clone().unwrap_or_else(|| selection.rows(frame.len()));
        let stored = self.stored(frame)?;
        let shared = match self.level {
            FieldLevel::Span => vec![
                self.shared_members(frame, rows.values(), Column::Scope)?,
                self.shared_members(frame, rows.values(), Column::Resource)?,
            ],
            FieldLevel::Event | FieldLevel::Link => Vec::new(),
        };
        let mut pairs = Pairs::default();
        let mut strings = Strings::default();
        for (at, row) in rows.values().iter().map(|&row| row as usize).enumerate() {
            if at % stop::ROWS_BETWEEN_CHECKS == 0 {
                stop::check()?;
            }
            for (key, values) in &stored.columns {
                let value = value_at(values, row).map(StoredValue::Decoded);
                pairs.pairs.extend(value.map(|value| (key.as_bytes(), value)));
            }
            if let Some(encoded) = stored.encoded.as_ref().filter(|encoded| encoded.is_valid(row)) {
                pairs.add_encoded(encoded.value(row), stored.field);
            }
            strings.append(frame, |out| {
                out.extend(shared.iter().filter_map(|members| members.of_row(row)));
                pairs.write(self, self.prefix(), out);
                if out.is_empty() {
                    return None;
                }
                out.replace_range(..1, "{");
                out.push('}');
                Some(())
            })?;
        }
        Ok(Arc::new(strings.builder.finish()))
    }

    /// Writes the JSON members of the resources or scopes that `rows` have in `column`, each once.
    fn shared_members<'a>(
        &self,
        frame: &'a Frame,
        rows: &[u32],
        column: Column,
    ) -> Result<SharedMembers<'a>> {
        let (table, prefix, field) = match column {
            Column::Resource => (frame.source().resources(), "resource.", REST_FIELD),
            _ => (frame.source().scopes(), "instrumentation.", SCOPE_FIELD),
        };
        let ids: &[i32] = frame.small_ints(column)?.values();
        let mut members: Vec<Option<String>> = vec![None; table.len()];
        let mut pairs = Pairs::default();
        let memory = frame.scratch_memory();
        for id in rows.iter().map(|&row| ids[row as usize] as usize) {
            let entry = members.get_mut(id);
            let entry =
                entry.ok_or_else(|| Error::data(format!("shared entry {id} is missing")))?;
            if entry.is_none() {
                stop::check()?;
                let written = entry.insert(String::new());
                pairs.add_encoded(table.message(id).unwrap_or_default(), field);
                pairs.write(self, prefix, written);
                memory.grow(written.capacity())?;
            }
        }
        Ok(SharedMembers { ids, members, _memory: memory })
    }
}

/// The JSON members of some resources or scopes.
struct SharedMembers<'a> {
    /// The resource or scope of each span.
    ids: &'a [i32],
    members: Vec<Option<String>>,
    _memory: Reservation,
}

impl SharedMembers<'_> {
    fn of_row(&self, row: usize) -> Option<&str> {
        self.members[self.ids[row] as usize].as_deref()
    }
}
