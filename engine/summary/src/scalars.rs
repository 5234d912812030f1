//! Visits the single values in columns and in encoded attributes, without allocating for each.
//!
//! The values are those that `skein-eval` sees: a list counts with its elements, and values for
//! which TraceQL has no form are left out.

use arrow::{
    array::{Array, ArrayRef, AsArray, Int32Array},
    buffer::NullBuffer,
};
use skein_base::error::{Error, Result};
use skein_eval::Frame;
use skein_spans::{
    otlp::wire::{AnyValue, Fields, KeyValue},
    pool::utf8,
    read::{Texts, Typed},
    schema::{Column, EventColumn, RestScope},
};

/// One value of an attribute, or one element of its list.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Scalar<'a> {
    Text(&'a str),
    Int(i64),
    Float(f64),
    Bool(bool),
}

/// Returns the attribute columns of spans, or of events, each with its key.
pub(crate) fn columns_of(
    frame: &Frame,
    scope: RestScope,
) -> impl Iterator<Item = Result<(&str, Typed)>> {
    let schema = frame.source().schema();
    let fields = match scope {
        RestScope::Span => schema.attributes.as_slice(),
        RestScope::Event => schema.event_attributes.as_slice(),
        RestScope::Link => &[],
    };
    fields.iter().zip(0..).map(move |(field, at)| {
        let array = match scope {
            RestScope::Event => frame.event_part(EventColumn::Attribute(at))?,
            _ => frame.column(Column::Attribute(at))?,
        };
        Ok((&*field.column.key, Typed::of(array)?))
    })
}

/// Visits each value of `column` at least once, and each used entry of a dictionary exactly once.
pub(crate) fn visit_column(column: &Typed, mut visit: impl FnMut(Scalar<'_>)) {
    match column {
        Typed::Text(Texts::Dictionary(dictionary, texts)) => {
            used_entries(dictionary.keys(), texts.len())
                .for_each(|at| visit(Scalar::Text(texts.value(at))));
        }
        Typed::Text(Texts::Plain(texts)) => {
            visit_changes(texts, |row| Scalar::Text(texts.value(row)), visit);
        }
        Typed::Text(Texts::View(texts)) => {
            visit_changes(texts, |row| Scalar::Text(texts.value(row)), visit);
        }
        Typed::Int(ints) => visit_changes(ints, |row| Scalar::Int(ints.value(row)), visit),
        Typed::Double(floats) => {
            // `0.0 == -0.0`, but their texts differ. So neighbours are not compared.
            visit_rows(floats.nulls(), floats.len(), |row| visit(Scalar::Float(floats.value(row))));
        }
        Typed::Bool(bools) => {
            let trues = bools.true_count();
            let falses = bools.len() - bools.null_count() - trues;
            let present =
                [(true, trues), (false, falses)].into_iter().filter(|(_, rows)| *rows > 0);
            present.for_each(|(value, _)| visit(Scalar::Bool(value)));
        }
    }
}

/// Visits the texts of an intrinsic. In these, null stands for the empty text.
pub(crate) fn visit_intrinsic(texts: Texts, mut visit: impl FnMut(Scalar<'_>)) {
    if texts.nulls().is_some_and(|nulls| nulls.null_count() > 0) {
        visit(Scalar::Text(""));
    }
    visit_column(&Typed::Text(texts), visit);
}

/// Visits the values that differ from the value before them.
fn visit_changes<'a>(
    array: &dyn Array,
    value_of: impl Fn(usize) -> Scalar<'a>,
    mut visit: impl FnMut(Scalar<'_>),
) {
    let mut last = None;
    visit_rows(array.nulls(), array.len(), |row| {
        let value = value_of(row);
        if last.replace(value) != Some(value) {
            visit(value);
        }
    });
}

fn visit_rows(nulls: Option<&NullBuffer>, rows: usize, visit: impl FnMut(usize)) {
    match nulls {
        Some(nulls) => nulls.valid_indices().for_each(visit),
        None => (0..rows).for_each(visit),
    }
}

/// Returns the positions that `keys` name in a table with `entries` entries, each once.
pub(crate) fn used_entries(keys: &Int32Array, entries: usize) -> impl Iterator<Item = usize> {
    let (mut is_used, positions) = (vec![false; entries], keys.values());
    visit_rows(keys.nulls(), keys.len(), |row| {
        if let Some(is_used) = is_used.get_mut(positions[row] as usize) {
            *is_used = true;
        }
    });
    is_used.into_iter().enumerate().filter_map(|(at, is_used)| is_used.then_some(at))
}

/// Visits the key and the `AnyValue` message of each attribute without a column. Errors: `Internal`
/// if these attributes are not loaded, `Data`.
pub(crate) fn visit_rest(
    frame: &Frame,
    scope: RestScope,
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<()> {
    visit_pairs(frame, scope, |pair| {
        if let Ok(KeyValue { key, value: Some(value) }) = KeyValue::parse(pair) {
            visit(key, value);
        }
    })
}

/// Works like [`visit_rest`], but visits whole `KeyValue` messages.
pub(crate) fn visit_pairs(
    frame: &Frame,
    scope: RestScope,
    mut visit: impl FnMut(&[u8]),
) -> Result<()> {
    let Some((messages, number)) = rest_of(frame, scope)? else { return Ok(()) };
    let messages = messages.as_binary_opt::<i32>();
    let messages = messages
        .ok_or_else(|| Error::data("an attribute column does not contain encoded messages"))?;
    visit_rows(messages.nulls(), messages.len(), |row| {
        fields_of(messages.value(row), number).flatten().for_each(&mut visit);
    });
    Ok(())
}

/// Returns the messages with the attributes that have no column, and the number of their field.
pub(crate) fn rest_of(frame: &Frame, scope: RestScope) -> Result<Option<(ArrayRef, u32)>> {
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

/// Returns the content of each field `number` of `message`, or None if it has another wire type.
fn fields_of(message: &[u8], number: u32) -> impl Iterator<Item = Option<&[u8]>> + Clone {
    let mut fields = Fields::new(message);
    std::iter::from_fn(move || fields.next_field().ok().flatten())
        .filter(move |(at, _)| *at == number)
        .map(|(_, field)| field.bytes().ok())
}

/// Visits the value of an `AnyValue` message, or the elements of its list.
pub(crate) fn visit_encoded(message: &[u8], mut visit: impl FnMut(Scalar<'_>)) {
    match AnyValue::parse(message) {
        Ok(AnyValue::Array(list)) => {
            let elements = fields_of(list, 1).map(|element| {
                element.and_then(|it| AnyValue::parse(it).ok()).unwrap_or(AnyValue::Empty)
            });
            // TraceQL does not see a list of mixed types.
            let mut types = elements.clone().map(|element| std::mem::discriminant(&element));
            if types.next().is_some_and(|first| types.all(|other| other == first)) {
                elements.for_each(|element| visit_single(element, &mut visit));
            }
        }
        Ok(value) => visit_single(value, &mut visit),
        Err(_) => {}
    }
}

fn visit_single(value: AnyValue<'_>, visit: &mut impl FnMut(Scalar<'_>)) {
    match value {
        // The strict check is several times as fast as the one that replaces wrong bytes.
        AnyValue::String(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => visit(Scalar::Text(text)),
            Err(_) => visit(Scalar::Text(&utf8(bytes))),
        },
        AnyValue::Int(value) => visit(Scalar::Int(value)),
        AnyValue::Double(value) => visit(Scalar::Float(value)),
        AnyValue::Bool(value) => visit(Scalar::Bool(value)),
        _ => {}
    }
}
