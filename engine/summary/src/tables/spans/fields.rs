//! Lists the fields of each span of a frame in their stored form. The cost follows the values that exist,
//! not the number of keys.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use arrow::{
    array::{Array, ListArray},
    buffer::BooleanBuffer,
};
use hashbrown::HashMap;
use skein_base::error::Result;
use skein_eval::Frame;
use skein_spans::{
    otlp::{assemble::entries, wire::AnyValue},
    pool::utf8,
    read::Texts,
    schema::{Column, RestScope},
    shared::SharedSnapshot,
    value::{Value, value_of_any},
};
use skein_traceql::{AttributeScope, FieldRef};

use super::{RESOURCES, SCOPES};
use crate::{
    attributes::{AttributeValue, FrameAttributes, ScopeAttributes},
    bytes::{Reader, write_bytes},
    scalars::Scalar,
    stored_value::{TEXT, write_text, write_value},
    tables::{
        chunk::{Label, VALUE_BYTES_MAX},
        extraction::{NO_CODE, code_of, roots_of},
        filter::EVENT_NAME_FIELD,
        layout::{
            EVENT_KEYS, EVENT_NAME, KIND, NAME, PARENT, ROOT_NAME, ROOT_SERVICE, SPAN, STATUS,
            STATUS_MESSAGE,
        },
    },
};

/// The first columns of every [`ColumnNames`].
const FIXED: [&str; 12] = [
    NAME,
    STATUS,
    KIND,
    PARENT,
    STATUS_MESSAGE,
    RESOURCES,
    SCOPES,
    ROOT_NAME,
    ROOT_SERVICE,
    EVENT_NAME,
    EVENT_KEYS[0].1,
    EVENT_KEYS[1].1,
];
pub(super) const NAME_COLUMN: u32 = 0;
pub(super) const STATUS_COLUMN: u32 = 1;
const KIND_COLUMN: u32 = 2;
/// The last column whose value is part of a shape.
pub(super) const PARENT_COLUMN: u32 = 3;
pub(super) const MESSAGE_COLUMN: u32 = 4;
pub(super) const RESOURCE_COLUMN: u32 = 5;
pub(super) const SCOPE_COLUMN: u32 = 6;
const ROOT_NAME_COLUMN: u32 = 7;
const ROOT_SERVICE_COLUMN: u32 = 8;
pub(super) const EVENT_COLUMNS: Range<u32> = 9..FIRST_ATTRIBUTE_COLUMN;
pub(super) const FIRST_ATTRIBUTE_COLUMN: u32 = FIXED.len() as u32;

/// In place of a stored text that is too long.
pub(super) const LONG_TEXT: &[u8] = &[TEXT];
/// The type and the length of such a text take three bytes.
const TEXT_BYTES_MAX: usize = VALUE_BYTES_MAX - 3;
/// The maximum size of one span's list of event values.
const EVENTS_BYTES_MAX: usize = 8 << 10;

/// The prefixes of the attribute columns. Those of events and links have no values.
const ATTRIBUTES: [(RestScope, &str); 3] =
    [(RestScope::Span, SPAN), (RestScope::Event, "event."), (RestScope::Link, "link.")];

/// Numbers the columns of a batch.
#[derive(Debug)]
pub(super) struct ColumnNames {
    pub(super) list: Vec<Arc<str>>,
    /// By the position in [`ATTRIBUTES`], then by key.
    numbers: [HashMap<Box<[u8]>, u32>; 3],
}

impl Default for ColumnNames {
    fn default() -> Self {
        Self { list: FIXED.map(Arc::from).into(), numbers: Default::default() }
    }
}

impl ColumnNames {
    fn number_of(&mut self, scope: usize, key: &[u8]) -> u32 {
        if let Some(&number) = self.numbers[scope].get(key) {
            return number;
        }
        let key = String::from_utf8_lossy(key);
        *self.numbers[scope].entry(key.as_bytes().into()).or_insert_with(|| {
            self.list.push(format!("{}{key}", ATTRIBUTES[scope].1).into());
            self.list.len() as u32 - 1
        })
    }
}

/// A column, and the number of a value among all values of a frame.
pub(super) type Field = (u32, u32);

/// The number of columns that every span has, from [`NAME_COLUMN`] on.
const DENSE_COLUMNS: usize = MESSAGE_COLUMN as usize + 1;

/// The fields of all rows of a frame, except their resources and scopes.
#[derive(Default)]
pub(super) struct FrameFields {
    bytes: Vec<u8>,
    /// The column of each value, and its end in `bytes`.
    values: Vec<(u32, u32)>,
    /// By row, the values of the columns that every span has.
    dense: Vec<[u32; DENSE_COLUMNS]>,
    /// The row and the value of each other field, until they are sorted into `fields`.
    unsorted: Vec<(u32, u32)>,
    fields: Vec<Field>,
    /// For each row, the start of its `fields`, and then their end.
    starts: Vec<u32>,
}

impl FrameFields {
    /// `frame` must have all columns. `places` has the place of each row in the order in which they will be
    /// read. Errors: `Internal` if it has not, `Data`.
    pub(super) fn of(
        frame: &Frame,
        attributes: &FrameAttributes,
        places: &[u32],
        names: &mut ColumnNames,
    ) -> Result<Self> {
        let mut all = Self { dense: vec![[0; DENSE_COLUMNS]; frame.len()], ..Self::default() };
        all.add_intrinsics(frame, places)?;
        all.add_events(frame)?;
        let links = frame.whole_links()?.map(|(list, _)| list);
        for (scope, list) in [(1, frame.loaded_events()), (2, links)] {
            if let Some(list) = list.filter(|list| !list.values().is_empty()) {
                all.add_keys(attributes.scope(ATTRIBUTES[scope].0), names, scope, list);
            }
        }
        let (of_spans, first) = (attributes.scope(RestScope::Span), all.next_number());
        all.add_values(of_spans, names);
        let unsorted = std::mem::take(&mut all.unsorted);
        all.sort([(&unsorted, 0), (&of_spans.cells, first)], places);
        Ok(all)
    }

    /// Returns the fields of the row at `place` that every span has.
    #[inline]
    pub(super) fn dense_at(&self, place: usize) -> impl Iterator<Item = Field> {
        (NAME_COLUMN..).zip(self.dense[place])
    }

    /// Returns its other fields, by ascending column. A repeated key has one field per value.
    #[inline]
    pub(super) fn sparse_at(&self, place: usize) -> &[Field] {
        &self.fields[self.starts[place] as usize..self.starts[place + 1] as usize]
    }

    /// Returns the stored form of a value. One that is too long is [`LONG_TEXT`] or empty.
    #[inline]
    pub(super) fn value(&self, number: u32) -> &[u8] {
        let start = (number as usize).checked_sub(1).map_or(0, |it| self.values[it].1);
        &self.bytes[start as usize..self.values[number as usize].1 as usize]
    }

    /// Returns the first number that no value has.
    pub(super) fn next_number(&self) -> u32 {
        self.values.len() as u32
    }

    /// Adds a value, and returns its number.
    #[inline]
    fn new_value(&mut self, column: u32, write: impl FnOnce(&mut Vec<u8>)) -> u32 {
        let start = self.bytes.len();
        write(&mut self.bytes);
        let bytes_max =
            if EVENT_COLUMNS.contains(&column) { EVENTS_BYTES_MAX } else { VALUE_BYTES_MAX };
        if self.bytes.len() - start > bytes_max {
            self.bytes.truncate(start);
        }
        self.values.push((column, self.bytes.len() as u32));
        self.next_number() - 1
    }

    #[inline]
    fn new_text(&mut self, column: u32, text: &str) -> u32 {
        self.new_value(column, |out| {
            if text.len() <= TEXT_BYTES_MAX {
                write_text(out, text)
            } else {
                out.extend_from_slice(LONG_TEXT)
            }
        })
    }

    fn add(&mut self, row: usize, column: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let number = self.new_value(column, write);
        self.unsorted.push((row as u32, number));
    }

    /// Fills a column that every span has. Rows with the same small `key` share the value of the first.
    #[inline]
    fn add_dense(
        &mut self,
        column: u32,
        places: &[u32],
        key: impl Fn(usize) -> Option<usize>,
        new: impl Fn(&mut Self, usize) -> u32,
    ) {
        let mut known: Vec<Option<u32>> = Vec::new();
        for (row, &place) in places.iter().enumerate() {
            let number = match key(row) {
                Some(key) => {
                    known.resize(known.len().max(key + 1), None);
                    *known[key].get_or_insert_with(|| new(self, row))
                }
                None => new(self, row),
            };
            self.dense[place as usize][column as usize] = number;
        }
    }

    fn add_texts(&mut self, column: u32, places: &[u32], texts: &Texts) {
        let key = |row: usize| match texts {
            _ if !texts.is_valid(row) => Some(0),
            Texts::Dictionary(coded, _) => Some(coded.keys().value(row) as usize + 1),
            _ => None,
        };
        let new = |all: &mut Self, row| all.new_text(column, texts.get(row).unwrap_or_default());
        self.add_dense(column, places, key, new);
    }

    fn add_codes(&mut self, column: u32, places: &[u32], code: impl Fn(usize) -> i8) {
        let value = |code: i8| if code == NO_CODE { Value::Nil } else { Value::Int(code.into()) };
        let new =
            |all: &mut Self, row| all.new_value(column, |out| write_value(out, &value(code(row))));
        self.add_dense(column, places, |row| Some(usize::from(code(row) as u8)), new);
    }

    fn add_intrinsics(&mut self, frame: &Frame, places: &[u32]) -> Result<()> {
        let (names, messages) = (frame.texts(Column::Name)?, frame.texts(Column::StatusMessage)?);
        let (kinds, statuses) =
            (frame.small_ints(Column::Kind)?, frame.small_ints(Column::StatusCode)?);
        let roots = roots_of(frame)?;
        self.add_texts(NAME_COLUMN, places, &names);
        self.add_codes(STATUS_COLUMN, places, |row| code_of(statuses, row, 2));
        self.add_codes(KIND_COLUMN, places, |row| code_of(kinds, row, 5));
        self.add_codes(PARENT_COLUMN, places, |row| -i8::from(roots.value(row)));
        self.add_texts(MESSAGE_COLUMN, places, &messages);
        self.add_root_fields(frame, &roots, &names)
    }

    /// Adds the root fields that differ from a root span's own, as in a trace with two roots.
    fn add_root_fields(
        &mut self,
        frame: &Frame,
        roots: &BooleanBuffer,
        names: &Texts,
    ) -> Result<()> {
        let services = frame.texts(Column::Service)?;
        let services = frame.source().resources().has_text_services().then_some(&services);
        for (column, of_root, own) in [
            (ROOT_NAME_COLUMN, frame.texts(Column::RootName)?, Some(names)),
            (ROOT_SERVICE_COLUMN, frame.texts(Column::RootService)?, services),
        ] {
            let differs =
                |&row: &usize| own.and_then(|it| it.get(row)) != of_root.get(row).or(Some(""));
            for row in roots.set_indices().filter(differs) {
                let number = self.new_text(column, of_root.get(row).unwrap_or_default());
                self.unsorted.push((row as u32, number));
            }
        }
        Ok(())
    }

    /// Adds the lists of [`EVENT_COLUMNS`], without the missing values at their ends.
    fn add_events(&mut self, frame: &Frame) -> Result<()> {
        let Some(list) = frame.loaded_events().filter(|it| !it.values().is_empty()) else {
            return Ok(());
        };
        let [types, messages] = EVENT_KEYS.map(|(key, _)| {
            frame.vector(&FieldRef::Attribute { scope: AttributeScope::Event, name: key.into() })
        });
        let vectors = [frame.vector(&EVENT_NAME_FIELD)?, types?, messages?];
        let is_repeated = |it: &Value| matches!(it, Value::Array(all) if all.are_of_repeated_key());
        let mut events: Vec<[Value; 3]> = Vec::new();
        for row in (0..list.len()).filter(|&row| !entries(list, row).is_empty()) {
            events.clear();
            events.extend(entries(list, row).map(|at| vectors.each_ref().map(|it| it.get(at))));
            // No query can count events, and a stream has one for each of its messages.
            events.dedup();
            for (at, column) in EVENT_COLUMNS.enumerate() {
                let Some(last) = events.iter().rposition(|it| it[at] != Value::Nil) else {
                    continue;
                };
                let values: Vec<Value> = events[..=last].iter().map(|it| it[at].clone()).collect();
                if values.iter().any(is_repeated) {
                    // Its lists would be nested too deeply for the format.
                    self.add(row, column, |_| ());
                } else {
                    self.add(row, column, |out| write_value(out, &Value::Array(values.into())));
                }
            }
        }
        Ok(())
    }

    /// Adds the keys of the events or links in `list` to their spans.
    fn add_keys(
        &mut self,
        own: &ScopeAttributes,
        names: &mut ColumnNames,
        scope: usize,
        list: &ListArray,
    ) {
        let (owners, mut numbers) = (owners_in(list), Vec::new());
        for (key, values) in own.keys() {
            let column = names.number_of(scope, key);
            let number = self.new_value(column, |out| write_value(out, &Value::Nil));
            numbers.extend(values.map(|_| number));
        }
        let field =
            |&(at, value): &(u32, u32)| (owners[at as usize] as u32, numbers[value as usize]);
        self.unsorted.extend(own.cells.iter().map(field));
    }

    /// Adds the values of span attributes, in the order of their numbers.
    fn add_values(&mut self, own: &ScopeAttributes, names: &mut ColumnNames) {
        for (key, values) in own.keys() {
            let column = names.number_of(0, key);
            for value in values {
                let value = match value {
                    AttributeValue::Scalar(Scalar::Text(text)) => {
                        self.new_text(column, text);
                        continue;
                    }
                    AttributeValue::Scalar(Scalar::Int(number)) => Value::Int(number),
                    AttributeValue::Scalar(Scalar::Float(number)) => Value::Float(number),
                    AttributeValue::Scalar(Scalar::Bool(flag)) => Value::Bool(flag),
                    AttributeValue::Encoded(message) => match AnyValue::parse(message) {
                        Ok(AnyValue::String(text)) => {
                            self.new_text(column, &utf8(&text[..text.len().min(VALUE_BYTES_MAX)]));
                            continue;
                        }
                        _ => value_of_any(message),
                    },
                    AttributeValue::Missing => Value::Nil,
                };
                self.new_value(column, |out| write_value(out, &value));
            }
        }
    }

    /// Sorts fields by the place of their row and by column, stably. Each list of rows and values comes with
    /// the number of its value 0.
    fn sort(&mut self, lists: [(&[(u32, u32)], u32); 2], places: &[u32]) {
        let mut starts = vec![0_u32; places.len() + 2];
        for (row, _) in lists.iter().flat_map(|it| it.0) {
            starts[places[*row as usize] as usize + 2] += 1;
        }
        (1..starts.len()).for_each(|at| starts[at] += starts[at - 1]);
        self.fields = vec![(0, 0); starts[places.len() + 1] as usize];
        for (list, first) in lists {
            for &(row, number) in list {
                let (next, number) =
                    (&mut starts[places[row as usize] as usize + 1], first + number);
                self.fields[*next as usize] = (self.values[number as usize].0, number);
                *next += 1;
            }
        }
        for own in starts.windows(2) {
            self.fields[own[0] as usize..own[1] as usize].sort_by_key(|field| field.0);
        }
        self.starts = starts;
    }
}

/// Returns the row of each entry of `list`.
fn owners_in(list: &ListArray) -> Vec<usize> {
    let mut owners = vec![0; list.values().len()];
    (0..list.len()).for_each(|row| owners[entries(list, row)].fill(row));
    owners
}

/// Returns the stored form of a resource or a scope: the dimension and the value of each of its
/// attributes and `intrinsics`.
pub(super) fn encode_shared(
    table: &SharedSnapshot,
    id: usize,
    prefix: &str,
    intrinsics: &[(&str, &Value)],
) -> Vec<u8> {
    let mut by_key: BTreeMap<String, Vec<Value>> =
        intrinsics.iter().map(|&(name, value)| (name.to_owned(), vec![value.clone()])).collect();
    for (key, message) in table.encoded_attributes(id) {
        match value_of_any(message) {
            Value::Nil => {}
            value => by_key.entry(format!("{prefix}{key}")).or_default().push(value),
        }
    }
    let mut out = Vec::new();
    for (dimension, values) in by_key {
        write_bytes(&mut out, dimension.as_bytes());
        write_bytes(&mut out, &Label::new(&Arc::default(), &Value::of_key(values)).value);
    }
    out
}

/// Reads the result of [`encode_shared`]. Errors: `Data`.
pub(super) fn decode_shared(bytes: &[u8]) -> Result<Vec<(&str, &[u8])>> {
    let (mut from, mut pairs) = (Reader(bytes), Vec::new());
    while !from.0.is_empty() {
        pairs.push((from.text()?, from.bytes()?));
    }
    Ok(pairs)
}
