//! The attributes of a row group by key, with each repeated value once.
//!
//! Names, postings, substrings and the span table all need every attribute. They share this one pass over
//! the columns and the rest, and then work per distinct value instead of per span.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use hashbrown::HashMap;
use skein_base::error::{Error, Result};
use skein_eval::Frame;
use skein_spans::{
    otlp::wire::KeyValue,
    read::{Texts, Typed},
    schema::{Column, EventColumn, RestScope},
};

use crate::{
    scalars::{Scalar, fields_of, visit_encoded, visit_rows},
    values::LargeHashes,
};

/// Integers below this count as distinct values, like the entries of a dictionary.
const SMALL_INTS: usize = 1024;
const NONE: u32 = u32::MAX;

/// The attributes of the spans, events and links of a row group.
#[derive(Debug)]
pub struct FrameAttributes {
    scopes: [ScopeAttributes; 3],
    pub(crate) large: LargeHashes,
}

impl FrameAttributes {
    /// `frame` must have all columns. Cost: follows the values that exist, not the number of keys. Errors:
    /// `Internal` if it has not, `Data`.
    pub fn of(frame: &Frame) -> Result<Self> {
        let of = |scope| ScopeAttributes::of(frame, scope);
        let scopes = [of(RestScope::Span)?, of(RestScope::Event)?, of(RestScope::Link)?];
        Ok(Self { scopes, large: LargeHashes::default() })
    }

    /// Adds the result of [`LargeHashes::load`], if that has loaded the frame.
    pub fn with_hashes(self, large: LargeHashes) -> Self {
        Self { large, ..self }
    }

    pub(crate) fn scope(&self, scope: RestScope) -> &ScopeAttributes {
        &self.scopes[scope as usize]
    }
}

/// The attributes of spans, of events or of links. A key that has a column may also be in the rest, and is
/// then listed again.
#[derive(Debug, Default)]
pub(crate) struct ScopeAttributes {
    /// The keys with a column, in the order of the schema, then those of the rest.
    keys: Vec<Key>,
    /// For each value of a column its row, and for each value of the rest its place in `rest`.
    places: Vec<Range<u32>>,
    rest: Option<BinaryArray>,
    /// The row of each attribute, and the number of its value. Those of one row and key are in the order
    /// in which they were sent.
    pub(crate) cells: Vec<(u32, u32)>,
}

#[derive(Debug)]
struct Key {
    name: Box<[u8]>,
    column: Option<Typed>,
    /// The numbers of its values.
    values: Range<usize>,
}

/// A value of an attribute.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AttributeValue<'a> {
    Scalar(Scalar<'a>),
    /// An `AnyValue` message.
    Encoded(&'a [u8]),
    /// The attribute was sent without a value.
    Missing,
}

impl AttributeValue<'_> {
    /// Visits the value, or the elements of its list.
    #[inline]
    pub(crate) fn visit(self, mut visit: impl FnMut(Scalar<'_>)) {
        match self {
            Self::Scalar(scalar) => visit(scalar),
            Self::Encoded(message) => visit_encoded(message, visit),
            Self::Missing => {}
        }
    }
}

impl ScopeAttributes {
    fn of(frame: &Frame, scope: RestScope) -> Result<Self> {
        let (mut all, schema) = (Self::default(), frame.source().schema());
        let fields = match scope {
            RestScope::Span => schema.attributes.as_slice(),
            RestScope::Event => schema.event_attributes.as_slice(),
            RestScope::Link => &[],
        };
        for (field, at) in fields.iter().zip(0..) {
            let array = match scope {
                RestScope::Event => frame.event_part(EventColumn::Attribute(at))?,
                _ => frame.column(Column::Attribute(at))?,
            };
            all.add_column(&field.column.key, array)?;
        }
        if let Some((messages, number)) = rest_of(frame, scope)? {
            let not_binary =
                || Error::data("an attribute column does not contain encoded messages");
            all.add_rest(messages.as_binary_opt().ok_or_else(not_binary)?, number);
        }
        Ok(all)
    }

    /// Returns each key with its values. The values are numbered from 0 in this order.
    pub(crate) fn keys(
        &self,
    ) -> impl Iterator<Item = (&[u8], impl Iterator<Item = AttributeValue<'_>>)> {
        self.keys.iter().map(|key| {
            let places = self.places[key.values.clone()].iter();
            (&*key.name, places.map(|place| self.value(key, place)))
        })
    }

    #[inline]
    fn value<'a>(&'a self, key: &'a Key, place: &Range<u32>) -> AttributeValue<'a> {
        let (row, end) = (place.start as usize, place.end as usize);
        AttributeValue::Scalar(match (&key.column, &self.rest) {
            (Some(Typed::Text(texts)), _) => Scalar::Text(texts.get(row).unwrap_or_default()),
            (Some(Typed::Int(ints)), _) => Scalar::Int(ints.value(row)),
            (Some(Typed::Double(floats)), _) => Scalar::Float(floats.value(row)),
            (Some(Typed::Bool(bools)), _) => Scalar::Bool(bools.value(row)),
            (None, Some(rest)) if place.start != NONE => {
                return AttributeValue::Encoded(&rest.value_data()[row..end]);
            }
            (None, _) => return AttributeValue::Missing,
        })
    }

    fn add_column(&mut self, key: &str, array: &ArrayRef) -> Result<()> {
        let (column, first) = (Typed::of(array)?, self.places.len());
        match &column {
            Typed::Text(Texts::Dictionary(coded, texts)) => {
                let codes = coded.keys().values();
                self.add_coded(coded.keys(), texts.len(), |row| codes[row] as usize);
            }
            Typed::Int(ints) => self.add_coded(ints, SMALL_INTS, |row| ints.value(row) as usize),
            Typed::Bool(bools) => self.add_coded(bools, 2, |row| bools.value(row).into()),
            Typed::Text(_) | Typed::Double(_) => self.add_coded(array, 0, |_| 0),
        }
        let values = first..self.places.len();
        self.keys.push(Key { name: key.as_bytes().into(), column: Some(column), values });
        Ok(())
    }

    /// Adds the rows of `array` that are not null. Those with the same code below `codes` share a value.
    #[inline]
    fn add_coded(&mut self, array: &dyn Array, codes: usize, code_of: impl Fn(usize) -> usize) {
        let mut known = vec![NONE; codes];
        self.cells.reserve(array.len() - array.null_count());
        visit_rows(array.nulls(), array.len(), |row| {
            let mut unshared = NONE;
            let number = known.get_mut(code_of(row)).unwrap_or(&mut unshared);
            if *number == NONE {
                *number = self.places.len() as u32;
                self.places.push(row as u32..row as u32);
            }
            self.cells.push((row as u32, *number));
        });
    }

    /// Adds the `KeyValue` messages in field `number` of each row.
    fn add_rest(&mut self, rest: &BinaryArray, number: u32) {
        let (first_cell, first_key, bytes) = (self.cells.len(), self.keys.len(), rest.value_data());
        let mut pairs: HashMap<&[u8], u32> = HashMap::with_capacity(rest.len() - rest.null_count());
        let (mut keys, mut found) = (HashMap::<&[u8], usize>::new(), Vec::new());
        let mut add_pair = |pair| {
            let Ok(KeyValue { key, value }) = KeyValue::parse(pair) else { return NONE };
            let key = *keys.entry(key).or_insert_with(|| {
                self.keys.push(Key { name: key.into(), column: None, values: 0..0 });
                self.keys.len() - 1
            });
            self.keys[key].values.end += 1;
            let place = value.map_or(NONE..NONE, |value| {
                let start = (value.as_ptr().addr() - bytes.as_ptr().addr()) as u32;
                start..start + value.len() as u32
            });
            found.push((key, place));
            found.len() as u32 - 1
        };
        visit_rows(rest.nulls(), rest.len(), |row| {
            for pair in fields_of(rest.value(row), number).flatten() {
                let at = *pairs.entry(pair).or_insert_with(|| add_pair(pair));
                self.cells.extend((at != NONE).then_some((row as u32, at)));
            }
        });
        // The values were found in the order of their rows, and are now numbered by key.
        let mut next = self.places.len();
        for key in &mut self.keys[first_key..] {
            next += std::mem::replace(&mut key.values, next..next).end;
        }
        self.places.resize(next, 0..0);
        let renumber = |(key, place): (usize, Range<u32>)| {
            let values = &mut self.keys[key].values;
            self.places[values.end] = place;
            values.end += 1;
            values.end as u32 - 1
        };
        let numbers: Vec<u32> = found.into_iter().map(renumber).collect();
        self.cells[first_cell..].iter_mut().for_each(|cell| cell.1 = numbers[cell.1 as usize]);
        self.rest = Some(rest.clone());
    }
}

/// Returns the messages with the attributes that have no column, and the number of their field.
fn rest_of(frame: &Frame, scope: RestScope) -> Result<Option<(ArrayRef, u32)>> {
    let schema = frame.source().schema();
    Ok(match scope {
        RestScope::Span if schema.has(Column::Rest) => {
            Some((frame.column(Column::Rest)?.clone(), 1))
        }
        RestScope::Event if schema.event_rest => {
            Some((frame.event_part(EventColumn::Rest)?.clone(), 1))
        }
        RestScope::Link if schema.has(Column::Links) => {
            let links = frame.column(Column::Links)?.as_list_opt::<i32>();
            let other = links.and_then(|it| it.values().as_struct_opt()?.column_by_name("other"));
            Some((other.ok_or_else(|| Error::data("column links.other is missing"))?.clone(), 4))
        }
        _ => None,
    })
}
