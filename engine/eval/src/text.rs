//! The search of `contains("text")` in the values of one column.
//!
//! A span contains a text if one of its strings has it as a substring, in any case and with or
//! without the escapes of JSON, or if an attribute is the integer that the text spells. Keys are not
//! searched. `frame/text_search.rs` reads the columns.

use std::{
    ops::Range,
    sync::{Arc, LazyLock},
};

use arrow::{
    array::{Array, ArrayRef, AsArray, BinaryArray, StringArray},
    buffer::BooleanBuffer,
    datatypes::Int32Type,
};
use moka::{policy::EvictionPolicy, sync::Cache};
use skein_base::{
    error::{Error, Result},
    substring::Substring,
};
use skein_source::SourceRef;
use skein_spans::{
    columns::AttributeType,
    otlp::wire::{AnyValue, Fields, key_values},
    read::{Texts, Typed},
    schema::{AttributeField, Column, EventColumn},
    shared::SharedSnapshot,
    value::Value,
};
use skein_traceql::{AttributeScope, CompareOp, FieldRef};

use crate::{ColumnNeeds, matcher::Matcher, vector::Vector};

/// An excerpt has about this many bytes before the text, and as many after it.
const CONTEXT_BYTES: usize = 80;
/// The memory for compiled texts, and that for their results in row groups.
const CACHE_BYTES: u64 = 4 << 20;
/// The estimated memory of a cache entry besides its contents.
const ENTRY_BYTES: usize = 256;

/// The numbers of the fields with attributes in a rest, and in the message of a link.
const REST_FIELD: u32 = 1;
const LINK_FIELD: u32 = 4;

static COMPILED: LazyLock<Cache<String, Substring>> = LazyLock::new(|| {
    Cache::builder()
        .weigher(|_: &String, text: &Substring| weight(text.memory_bytes()))
        .max_capacity(CACHE_BYTES)
        .eviction_policy(EvictionPolicy::lru())
        .build()
});

/// The results in row groups of blocks, which never change. A page asks for the same text several
/// times: for its table, its plot, and the fields in which the text was found.
pub(crate) static RESULTS: LazyLock<Cache<ResultKey, Arc<Searched>>> = LazyLock::new(|| {
    Cache::builder()
        .weigher(|key: &ResultKey, result: &Arc<Searched>| {
            weight(key.text.len() + result.tested.len() / 4 + size_of_val(&*result.parts))
        })
        .max_capacity(CACHE_BYTES)
        .eviction_policy(EvictionPolicy::lru())
        .build()
});

fn weight(bytes: usize) -> u32 {
    u32::try_from(ENTRY_BYTES + bytes).unwrap_or(u32::MAX)
}

/// Drops all texts and their results.
pub(crate) fn forget() {
    COMPILED.invalidate_all();
    COMPILED.run_pending_tasks();
    RESULTS.invalidate_all();
    RESULTS.run_pending_tasks();
}

/// Identifies a search in a row group of a block.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct ResultKey {
    /// The tenant, id and size of the block.
    block: String,
    group: usize,
    text: String,
}

impl ResultKey {
    /// Returns None if `source` is no block.
    pub(crate) fn of(source: &SourceRef, group: usize, text: &str) -> Option<Self> {
        let meta = source.block()?.meta();
        let block = format!("{}/{}/{}", meta.tenant, meta.id, meta.data_bytes);
        Some(Self { block, group, text: text.to_owned() })
    }
}

/// The result of a search in some rows of a row group.
#[derive(Debug)]
pub(crate) struct Searched {
    pub(crate) tested: BooleanBuffer,
    /// The tested rows that contain the text.
    pub(crate) found: BooleanBuffer,
    /// The columns in which they contain it.
    pub(crate) parts: Vec<Part>,
}

/// A column that can contain a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Span(Column),
    Event(EventColumn),
}

impl Part {
    /// Returns the columns of `source` that can contain `text`.
    pub(crate) fn all_of(source: &SourceRef, text: &str) -> Vec<Self> {
        let schema = source.schema();
        let is_integer = integer_of(text).is_some();
        let searched = |fields: &[AttributeField]| -> Vec<u32> {
            let fits = |kind: AttributeType| {
                kind == AttributeType::String || (is_integer && kind == AttributeType::Int)
            };
            (0..fields.len() as u32).filter(|&at| fits(fields[at as usize].column.kind)).collect()
        };
        let mut columns = vec![Column::Name, Column::StatusMessage];
        columns.extend(searched(&schema.attributes).into_iter().map(Column::Attribute));
        columns.extend([Column::Rest, Column::Links, Column::Resource, Column::Scope]);
        columns.retain(|&column| schema.has(column));
        let mut events = Vec::new();
        if schema.has(Column::Events) {
            events.push(EventColumn::Name);
            let attributes = searched(&schema.event_attributes);
            events.extend(attributes.into_iter().map(EventColumn::Attribute));
            events.extend(schema.event_rest.then_some(EventColumn::Rest));
        }
        columns.into_iter().map(Self::Span).chain(events.into_iter().map(Self::Event)).collect()
    }

    /// Returns the columns to load for `parts`.
    pub(crate) fn needs(parts: &[Self]) -> ColumnNeeds {
        let mut needs = ColumnNeeds::default();
        for part in parts {
            match *part {
                Self::Span(column) => needs.add(column),
                Self::Event(column) => needs.add_event(column),
            }
        }
        needs
    }

    /// Returns true if this column may have [references](skein_spans::heap) in a row group.
    pub(crate) fn has_references(self, source: &SourceRef, group: usize) -> bool {
        match self {
            Self::Span(column) => source.has_references(group, &[column], &[]),
            Self::Event(part) => source.has_references(group, &[Column::Events], &[part]),
        }
    }

    /// Returns the table that the values of this column refer to, if they are positions in one.
    fn table(self, source: &SourceRef) -> Option<&SharedSnapshot> {
        match self {
            Self::Span(Column::Resource) => Some(source.resources()),
            Self::Span(Column::Scope) => Some(source.scopes()),
            _ => None,
        }
    }

    /// Returns the scope and the field number of the attributes, if the values are encoded messages.
    fn encoded(self) -> Option<(AttributeScope, u32)> {
        match self {
            Self::Span(Column::Rest) => Some((AttributeScope::Span, REST_FIELD)),
            Self::Span(Column::Links) => Some((AttributeScope::Link, LINK_FIELD)),
            Self::Event(EventColumn::Rest) => Some((AttributeScope::Event, REST_FIELD)),
            _ => None,
        }
    }

    /// Returns the TraceQL name of a column that has the values of one field.
    fn field_name(self, source: &SourceRef) -> String {
        let schema = source.schema();
        match self {
            Self::Span(Column::Attribute(at)) => {
                attribute_name(AttributeScope::Span, &schema.attributes[at as usize].column.key)
            }
            Self::Event(EventColumn::Attribute(at)) => attribute_name(
                AttributeScope::Event,
                &schema.event_attributes[at as usize].column.key,
            ),
            Self::Span(Column::StatusMessage) => "span:statusMessage".to_owned(),
            Self::Span(_) => "span:name".to_owned(),
            Self::Event(_) => "event:name".to_owned(),
        }
    }
}

/// A field in which a text was found.
#[derive(Debug, Clone, PartialEq)]
pub struct Place {
    /// The TraceQL name of the field, with its scope.
    pub field: String,
    /// The integer, or the string with the text. A long string is cut to the text's surroundings.
    pub excerpt: Value,
}

/// A compiled text.
#[derive(Debug)]
pub(crate) struct TextSearch {
    substring: Substring,
    /// Searches string columns for `substring`.
    matcher: Matcher,
    integer: Option<i64>,
}

impl TextSearch {
    /// Compiles `text`, unless it was used recently. Errors: `Invalid`.
    pub(crate) fn of(text: &str) -> Result<Self> {
        let substring = match COMPILED.get(text) {
            Some(substring) => substring,
            None => {
                let substring = Substring::with_json_escapes(text)?;
                COMPILED.insert(text.to_owned(), substring.clone());
                substring
            }
        };
        let matcher = Matcher::Contains(substring.clone());
        Ok(Self { substring, matcher, integer: integer_of(text) })
    }

    /// Returns the substring that every match has. An integer matches without one.
    pub(crate) fn required_substring(&self) -> Option<&Substring> {
        self.integer.is_none().then_some(&self.substring)
    }

    /// Returns false if no value in the encoded `bytes` contains the text. This is much faster than
    /// parsing them.
    pub(crate) fn may_be_in(&self, bytes: &[u8]) -> bool {
        self.integer.is_some() || self.substring.is_in(bytes)
    }

    /// Returns false if none of `texts` contains the text. Most columns do not, and one search through
    /// their buffers is much faster than one per value. Buffers that mostly hold other rows are not searched.
    fn may_be_among(&self, texts: &Texts) -> bool {
        let is_in_plain = |values: &StringArray| {
            let offsets = values.value_offsets();
            let own = offsets[0] as usize..offsets[values.len()] as usize;
            self.substring.is_in(&values.value_data()[own])
        };
        match texts {
            Texts::Plain(values) => is_in_plain(values),
            Texts::Dictionary(rows, values) => values.len() > rows.len() || is_in_plain(values),
            Texts::View(values) => {
                // A short value lies in its view.
                let views = values.views().inner().as_slice();
                let mut buffers = values.data_buffers().iter();
                let held: usize = buffers.clone().map(|buffer| buffer.len()).sum();
                held > 2 * (views.len() + values.total_buffer_bytes_used())
                    || self.substring.is_in(views)
                    || buffers.any(|buffer| self.substring.is_in(buffer.as_slice()))
            }
        }
    }

    /// Returns false if it is known without reading `part` that it does not contain the text.
    pub(crate) fn may_be_in_part(&self, part: Part, source: &SourceRef) -> bool {
        let table = part.table(source);
        table.is_none_or(|table| table.entries().iter().any(|entry| self.may_be_in(entry)))
    }

    /// Returns which of the `values` of `part` contain the text. A dictionary or a table is tested
    /// once per entry. Errors: `Data` for an unexpected type.
    pub(crate) fn passing(
        &self,
        part: Part,
        source: &SourceRef,
        values: &ArrayRef,
    ) -> Result<BooleanBuffer> {
        if let Some(table) = part.table(source) {
            let mut known: Vec<Option<bool>> = vec![None; table.len()];
            let mut passes = |id: usize| {
                let test = || !self.places_in_table(part, table, id).is_empty();
                known.get_mut(id).is_some_and(|known| *known.get_or_insert_with(test))
            };
            let ids = values.as_primitive_opt::<Int32Type>().ok_or_else(unexpected_type)?;
            return Ok(ids.iter().map(|id| id.is_some_and(|id| passes(id as usize))).collect());
        }
        if let Some((_, number)) = part.encoded() {
            let messages = messages_of(values)?;
            if !self.may_be_in(messages.value_data()) {
                return Ok(BooleanBuffer::new_unset(messages.len()));
            }
            let passes = |message: &[u8]| {
                let mut values = key_values(message, number).filter_map(|pair| pair.value);
                self.may_be_in(message) && values.any(|value| self.is_in_value(value))
            };
            return Ok(messages.iter().map(|message| message.is_some_and(passes)).collect());
        }
        Ok(match (Typed::of(values)?, self.integer) {
            (Typed::Text(texts), _) if !self.may_be_among(&texts) => {
                BooleanBuffer::new_unset(values.len())
            }
            (texts @ Typed::Text(_), _) => Vector::Typed(texts).matches(&self.matcher, false),
            (integers @ Typed::Int(_), Some(integer)) => {
                Vector::Typed(integers).compare(CompareOp::Eq, &Value::Int(integer))
            }
            _ => BooleanBuffer::new_unset(values.len()),
        })
    }

    /// Returns the fields that contain the text in the value at position `at` of `part`. Errors:
    /// `Data` for an unexpected type.
    pub(crate) fn places(
        &self,
        part: Part,
        source: &SourceRef,
        values: &ArrayRef,
        at: usize,
    ) -> Result<Vec<Place>> {
        if values.is_null(at) {
            return Ok(Vec::new());
        }
        if let Some(table) = part.table(source) {
            let ids = values.as_primitive_opt::<Int32Type>().ok_or_else(unexpected_type)?;
            return Ok(self.places_in_table(part, table, ids.value(at) as usize));
        }
        if let Some((scope, number)) = part.encoded() {
            return Ok(self.places_in_message(scope, messages_of(values)?.value(at), number));
        }
        let excerpt = match Vector::Typed(Typed::of(values)?).get(at) {
            Value::String(text) => self.excerpt(text.as_bytes()),
            Value::Int(integer) if self.integer == Some(integer) => Some(Value::Int(integer)),
            _ => None,
        };
        Ok(Vec::from_iter(excerpt.map(|excerpt| Place { field: part.field_name(source), excerpt })))
    }

    /// Returns the fields that contain the text in entry `id` of a table of resources or scopes.
    fn places_in_table(&self, part: Part, table: &SharedSnapshot, id: usize) -> Vec<Place> {
        let message = (id < table.len()).then(|| table.message(id)).flatten();
        let Some(message) = message.filter(|message| self.may_be_in(message)) else {
            return Vec::new();
        };
        if part == Part::Span(Column::Resource) {
            return self.places_in_message(AttributeScope::Resource, message, 1);
        }
        let mut places = Vec::new();
        for (number, name) in [(1, "instrumentation:name"), (2, "instrumentation:version")] {
            let excerpt = fields_of(message, number).find_map(|text| self.excerpt(text));
            places.extend(excerpt.map(|excerpt| Place { field: name.to_owned(), excerpt }));
        }
        places.extend(self.places_in_message(AttributeScope::Instrumentation, message, 3));
        places
    }

    /// Returns the attributes in field `number` of `message` that contain the text.
    fn places_in_message(&self, scope: AttributeScope, message: &[u8], number: u32) -> Vec<Place> {
        let mut places = Vec::new();
        for pair in key_values(message, number) {
            let excerpt = match pair.value.and_then(|value| self.first_match(value)) {
                Some(AnyValue::String(text)) => self.excerpt(text),
                Some(AnyValue::Int(integer)) => Some(Value::Int(integer)),
                _ => None,
            };
            let field = || attribute_name(scope, &String::from_utf8_lossy(pair.key));
            places.extend(excerpt.map(|excerpt| Place { field: field(), excerpt }));
        }
        places
    }

    /// Returns true if the `AnyValue` message contains the text.
    pub(crate) fn is_in_value(&self, message: &[u8]) -> bool {
        self.first_match(message).is_some()
    }

    /// Returns the first string or integer that matches in an `AnyValue` message, also within its
    /// arrays and maps. Ingestion has bounded their depth.
    fn first_match<'a>(&self, message: &'a [u8]) -> Option<AnyValue<'a>> {
        let value = AnyValue::parse(message).ok()?;
        match value {
            AnyValue::String(text) => self.substring.is_in(text).then_some(value),
            AnyValue::Int(integer) => (self.integer == Some(integer)).then_some(value),
            AnyValue::Array(items) => fields_of(items, 1).find_map(|item| self.first_match(item)),
            AnyValue::KeyValueList(pairs) => {
                key_values(pairs, 1).find_map(|pair| self.first_match(pair.value?))
            }
            _ => None,
        }
    }

    /// Returns the first occurrence of the text in `bytes` with its surroundings.
    fn excerpt(&self, bytes: &[u8]) -> Option<Value> {
        let text = String::from_utf8_lossy(bytes);
        let Range { start, end } = self.substring.find(text.as_bytes())?;
        let from = text.floor_char_boundary(start.saturating_sub(CONTEXT_BYTES));
        let to = text.floor_char_boundary(end + CONTEXT_BYTES);
        let before = if from > 0 { "…" } else { "" };
        let after = if to < text.len() { "…" } else { "" };
        Some(Value::from(format!("{before}{}{after}", &text[from..to]).as_str()))
    }
}

/// Returns the integer whose only spelling is `text`.
fn integer_of(text: &str) -> Option<i64> {
    text.parse().ok().filter(|integer: &i64| integer.to_string() == text)
}

fn attribute_name(scope: AttributeScope, key: &str) -> String {
    FieldRef::Attribute { scope, name: key.to_owned() }.to_string()
}

/// Returns the bodies of the fields with `number` in `message`.
fn fields_of(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    let mut fields = Fields::new(message);
    std::iter::from_fn(move || fields.next_field().ok()?)
        .filter(move |(at, _)| *at == number)
        .filter_map(|(_, field)| field.bytes().ok())
}

fn messages_of(values: &ArrayRef) -> Result<&BinaryArray> {
    values.as_binary_opt::<i32>().ok_or_else(unexpected_type)
}

fn unexpected_type() -> Error {
    Error::data("a column of a text search has an unexpected type")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arrow::array::{DictionaryArray, StringViewArray};

    use super::*;

    #[test]
    fn a_column_is_skipped_only_if_no_value_has_the_text() {
        let values = vec!["Short", "a value that is too long for a view"];
        let columns: [ArrayRef; 3] = [
            Arc::new(StringArray::from(values.clone())),
            Arc::new(StringViewArray::from(values.clone())),
            Arc::new(values.into_iter().collect::<DictionaryArray<Int32Type>>()),
        ];
        for column in columns {
            let texts = Texts::of(&column).unwrap();
            let found = ["sHORT", "a view", "absent"]
                .map(|text| TextSearch::of(text).unwrap().may_be_among(&texts));
            assert_eq!(found, [true, true, false], "{}", column.data_type());
        }
    }
}
