//! Visits the single values in columns and in encoded attributes, without allocating for each.
//!
//! The values are those that `skein-eval` sees: a list counts with its elements, and values for
//! which TraceQL has no form are left out.

use arrow::{
    array::{Array, Int32Array},
    buffer::NullBuffer,
};
use skein_spans::{
    otlp::wire::{AnyValue, Fields},
    pool::utf8,
    read::Texts,
};

/// One value of an attribute, or one element of its list.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Scalar<'a> {
    Text(&'a str),
    Int(i64),
    Float(f64),
    Bool(bool),
}

/// Visits each text of an intrinsic at least once. In these, null stands for the empty text.
pub(crate) fn visit_intrinsic(texts: Texts, mut visit: impl FnMut(Scalar<'_>)) {
    if texts.nulls().is_some_and(|nulls| nulls.null_count() > 0) {
        visit(Scalar::Text(""));
    }
    let rows = match &texts {
        Texts::Dictionary(dictionary, values) => {
            return used_entries(dictionary.keys(), values.len())
                .for_each(|at| visit(Scalar::Text(values.value(at))));
        }
        Texts::Plain(values) => values.len(),
        Texts::View(values) => values.len(),
    };
    let mut last = None;
    visit_rows(texts.nulls(), rows, |row| {
        if let Some(text) = texts.get(row).filter(|&text| last.replace(text) != Some(text)) {
            visit(Scalar::Text(text));
        }
    });
}

/// Visits the rows that are not null.
#[inline]
pub(crate) fn visit_rows(nulls: Option<&NullBuffer>, rows: usize, visit: impl FnMut(usize)) {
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

/// Returns the content of each field `number` of `message`, or None if it has another wire type.
pub(crate) fn fields_of(
    message: &[u8],
    number: u32,
) -> impl Iterator<Item = Option<&[u8]>> + Clone {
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
