//! Lists the fields of each span of a frame in their stored form. The cost follows the values that exist,
//! not the number of keys.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use arrow::{
    array::{Array, AsArray, ListArray},
    buffer::BooleanBuffer,
};
use hashbrown::HashMap;
use skein_base::error::{Error, Result};
use skein_eval::{Frame, vector::Vector};
use skein_spans::{
    otlp::{
        assemble::entries,
        wire::{AnyValue, key_values},
    },
    pool::utf8,
    read::{Texts, Typed},
    schema::{Column, RestScope},
    shared::SharedSnapshot,
    value::{Value, value_of_any},
};
use skein_traceql::{AttributeScope, FieldRef};

use super::{RESOURCES, SCOPES};
use crate::{
    rollup::{
        bytes::{Reader, write_bytes},
        key::{TEXT, write_text, write_value},
    },
    scalars::{columns_of, rest_of},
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

/// A column, a stored value, and a number that no other such pair of the frame has. A value that is
/// too long is [`LONG_TEXT`] or empty.
pub(super) type Field<'a> = (u32, &'a [u8], u32);

/// Integers below this are written once per column and frame.
const SMALL_INTS: i64 = 1024;

/// The fields of all rows of a frame, except their resources and scopes.
#[derive(Default)]
pub(super) struct FrameFields {
    bytes: Vec<u8>,
    /// The column and the range in `bytes` of each value.
    values: Vec<(u32, Range<u32>)>,
    /// The row and the position in `values` of each field, until they are sorted into `fields`.
    unsorted: Vec<(u32, u32)>,
    fields: Vec<u32>,
    /// For each row, the end of its `fields`.
    ends: Vec<usize>,
}

impl FrameFields {
    /// `frame` must have all columns. Errors: `Internal` if it has not, `Data`.
    pub(super) fn of(frame: &Frame, names: &mut ColumnNames) -> Result<Self> {
        let mut all = Self::default();
        all.add_intrinsics(frame)?;
        all.add_events(frame)?;
        all.add_attributes(frame, names, 0, None)?;
        let links = frame.whole_links()?.map(|(list, _)| list);
        for (scope, list) in [(1, frame.loaded_events()), (2, links)] {
            if let Some(list) = list.filter(|list| !list.values().is_empty()) {
                all.add_attributes(frame, names, scope, Some(&owners_in(list)))?;
            }
        }
        all.sort(frame.len());
        Ok(all)
    }

    /// Returns the fields of a row, its intrinsics first. A repeated key has one field per value.
    pub(super) fn of_row(&self, row: usize) -> impl Iterator<Item = Field<'_>> {
        let own = row.checked_sub(1).map_or(0, |it| self.ends[it])..self.ends[row];
        self.fields[own].iter().map(|&number| {
            let (column, at) = &self.values[number as usize];
            (*column, &self.bytes[at.start as usize..at.end as usize], number)
        })
    }

    /// Returns the first number that no field has.
    pub(super) fn next_number(&self) -> u32 {
        self.values.len() as u32
    }

    #[inline]
    fn add(&mut self, row: usize, column: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len();
        write(&mut self.bytes);
        let bytes_max =
            if EVENT_COLUMNS.contains(&column) { EVENTS_BYTES_MAX } else { VALUE_BYTES_MAX };
        if self.bytes.len() - start > bytes_max {
            self.bytes.truncate(start);
        }
        self.unsorted.push((row as u32, self.next_number()));
        self.values.push((column, start as u32..self.bytes.len() as u32));
    }

    /// Adds one column of `rows`. Of the rows with the same small `key`, only the first goes through
    /// `add`, and the others share its value.
    fn add_column(
        &mut self,
        rows: impl Iterator<Item = usize>,
        key: impl Fn(usize) -> Option<usize>,
        add: impl Fn(&mut Self, usize),
    ) {
        let mut known: Vec<Option<u32>> = Vec::new();
        for row in rows {
            if let Some(key) = key(row) {
                if let Some(&Some(number)) = known.get(key) {
                    self.unsorted.push((row as u32, number));
                    continue;
                }
                known.resize(known.len().max(key + 1), None);
                known[key] = Some(self.next_number());
            }
            add(self, row);
        }
    }

    fn add_texts(&mut self, rows: impl Iterator<Item = usize>, column: u32, texts: &Texts) {
        let key = |row: usize| match texts {
            Texts::Dictionary(coded, _) if coded.keys().is_valid(row) => {
                Some(coded.keys().value(row) as usize + 1)
            }
            _ => texts.get(row).is_none().then_some(0),
        };
        self.add_column(rows, key, |all, row| {
            all.add_text(row, column, texts.get(row).unwrap_or_default())
        });
    }

    fn add_codes(&mut self, rows: usize, column: u32, code: impl Fn(usize) -> i8) {
        let value = |code: i8| if code == NO_CODE { Value::Nil } else { Value::Int(code.into()) };
        let key = |row: usize| Some(usize::from(code(row) as u8));
        self.add_column(0..rows, key, |all, row| all.add_value(row, column, &value(code(row))));
    }

    fn add_value(&mut self, row: usize, column: u32, value: &Value) {
        self.add(row, column, |out| write_value(out, value));
    }

    fn add_text(&mut self, row: usize, column: u32, text: &str) {
        self.add(row, column, |out| {
            if text.len() <= TEXT_BYTES_MAX {
                write_text(out, text)
            } else {
                out.extend_from_slice(LONG_TEXT)
            }
        });
    }

    fn add_intrinsics(&mut self, frame: &Frame) -> Result<()> {
        let (names, messages) = (frame.texts(Column::Name)?, frame.texts(Column::StatusMessage)?);
        let (kinds, statuses) =
            (frame.small_ints(Column::Kind)?, frame.small_ints(Column::StatusCode)?);
        let (roots, rows) = (roots_of(frame)?, frame.len());
        self.add_texts(0..rows, NAME_COLUMN, &names);
        self.add_codes(rows, STATUS_COLUMN, |row| code_of(statuses, row, 2));
        self.add_codes(rows, KIND_COLUMN, |row| code_of(kinds, row, 5));
        self.add_codes(rows, PARENT_COLUMN, |row| -i8::from(roots.value(row)));
        self.add_texts(0..rows, MESSAGE_COLUMN, &messages);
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
            self.add_texts(roots.set_indices().filter(differs), column, &of_root);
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
                    self.add_value(row, column, &Value::Array(values.into()));
                }
            }
        }
        Ok(())
    }

    /// `owners` has the row of each event or link. It is None for the attributes of spans.
    fn add_attributes(
        &mut self,
        frame: &Frame,
        names: &mut ColumnNames,
        scope: usize,
        owners: Option<&[usize]>,
    ) -> Result<()> {
        for column in columns_of(frame, ATTRIBUTES[scope].0) {
            let (key, values) = column?;
            let (column, values) = (names.number_of(scope, key.as_bytes()), Vector::Typed(values));
            let present = values.exists();
            let rows = present.set_indices();
            match (owners, &values) {
                (Some(owners), _) => {
                    rows.for_each(|at| self.add_value(owners[at], column, &Value::Nil))
                }
                (None, Vector::Typed(Typed::Text(texts))) => self.add_texts(rows, column, texts),
                (None, Vector::Typed(Typed::Int(ints))) => {
                    let key = |row: usize| {
                        (0..SMALL_INTS).contains(&ints.value(row)).then(|| ints.value(row) as usize)
                    };
                    self.add_column(rows, key, |all, row| {
                        all.add_value(row, column, &values.get(row))
                    });
                }
                (None, _) => rows.for_each(|at| self.add_value(at, column, &values.get(at))),
            }
        }
        let Some((messages, number)) = rest_of(frame, ATTRIBUTES[scope].0)? else { return Ok(()) };
        let messages = messages
            .as_binary_opt::<i32>()
            .ok_or_else(|| Error::data("an attribute column does not contain encoded messages"))?;
        for (at, message) in messages.iter().enumerate() {
            for pair in key_values(message.unwrap_or_default(), number) {
                let (column, value) =
                    (names.number_of(scope, pair.key), pair.value.unwrap_or_default());
                match (owners, AnyValue::parse(value)) {
                    (Some(owners), _) => self.add_value(owners[at], column, &Value::Nil),
                    (None, Ok(AnyValue::String(text))) if text.len() > TEXT_BYTES_MAX => {
                        self.add(at, column, |out| out.extend_from_slice(LONG_TEXT))
                    }
                    (None, Ok(AnyValue::String(text))) => self.add_text(at, column, &utf8(text)),
                    (None, _) => self.add_value(at, column, &value_of_any(value)),
                }
            }
        }
        Ok(())
    }

    /// Sorts the fields by row, with a stable counting sort.
    fn sort(&mut self, rows: usize) {
        self.ends = vec![0; rows + 1];
        self.unsorted.iter().for_each(|it| self.ends[it.0 as usize + 1] += 1);
        (0..rows).for_each(|row| self.ends[row + 1] += self.ends[row]);
        self.fields = vec![0; self.unsorted.len()];
        for (row, number) in std::mem::take(&mut self.unsorted) {
            let next = &mut self.ends[row as usize];
            self.fields[*next] = number;
            *next += 1;
        }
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
