//! Finds the values in encoded attributes, such as those of a rest column.
//!
//! A reference takes the place of the *body* of an `AnyValue`: the bytes of its string, list, map or byte
//! string. The key and the type stay readable.

use skein_base::error::Result;

use super::reference::{Reference, may_have_reference};
use crate::otlp::wire::{
    AnyValue, Field, Fields, KeyValue, bytes_field_length, write_bytes_field, write_varint,
};

/// The fields of a message that are `KeyValue` messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttributeFields {
    /// All of them, as in a rest column.
    All,
    /// Field 4, as in the other fields of a link.
    OfLink,
}

/// An attribute whose value has a body.
struct Attribute<'a> {
    key: &'a [u8],
    /// The number of the body's field in the `AnyValue`.
    kind: u32,
    body: &'a [u8],
    /// True if the message has nothing but the key and the body.
    is_plain: bool,
}

impl<'a> Attribute<'a> {
    fn of(number: u32, field: Field<'a>, fields: AttributeFields) -> Option<Self> {
        if fields == AttributeFields::OfLink && number != 4 {
            return None;
        }
        let message = field.bytes().ok()?;
        let KeyValue { key, value } = KeyValue::parse(message).ok()?;
        let (kind, body) = body_of(value?)?;
        Some(Self { key, kind, body, is_plain: message.len() <= pair_bytes(key, body) })
    }
}

fn body_of(value: &[u8]) -> Option<(u32, &[u8])> {
    match AnyValue::parse(value).ok()? {
        AnyValue::String(body) => Some((1, body)),
        AnyValue::Array(body) => Some((5, body)),
        AnyValue::KeyValueList(body) => Some((6, body)),
        AnyValue::Bytes(body) => Some((7, body)),
        _ => None,
    }
}

/// Returns the size of a `KeyValue` message.
fn pair_bytes(key: &[u8], body: &[u8]) -> usize {
    bytes_field_length(key.len()) + bytes_field_length(bytes_field_length(body.len()))
}

/// Returns true if the body of `value`, an `AnyValue` message, has the form of a reference.
pub(crate) fn is_referenced_value(value: &[u8]) -> bool {
    body_of(value).is_some_and(|(_, body)| Reference::of(body).is_some())
}

/// Returns the references among the attributes in `message`.
pub(super) fn references(
    message: &[u8],
    fields: AttributeFields,
) -> impl Iterator<Item = Reference<'_>> {
    let mut left = Fields::new(if may_have_reference(message) { message } else { &[] });
    std::iter::from_fn(move || left.next_field().ok()?).filter_map(move |(number, field)| {
        Reference::of(Attribute::of(number, field, fields)?.body)
    })
}

/// Appends `message` to `out`, with the bytes that `replace` writes in place of each reference.
pub(super) fn replace_references(
    message: &[u8],
    fields: AttributeFields,
    out: &mut Vec<u8>,
    replace: &mut impl FnMut(Reference<'_>, &mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    if !may_have_reference(message) {
        out.extend_from_slice(message);
        return Ok(());
    }
    let is_reference = |body: &[u8], _: bool| Reference::of(body).is_some();
    replace_bodies(message, fields, out, is_reference, &mut |body, out| {
        Reference::of(body).map_or(Ok(()), |reference| replace(reference, out))
    })
}

/// Appends `message` to `out`, with the bytes that `replace` writes in place of each chosen body.
/// `is_chosen` gets a body, and whether its attribute has only a key besides.
pub(super) fn replace_bodies<E>(
    message: &[u8],
    fields: AttributeFields,
    out: &mut Vec<u8>,
    is_chosen: impl Fn(&[u8], bool) -> bool,
    replace: &mut impl FnMut(&[u8], &mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let mut left = Fields::new(message);
    let mut copied = 0;
    let mut body = Vec::new();
    loop {
        let start = message.len() - left.rest().len();
        let Ok(Some((number, field))) = left.next_field() else { break };
        let attribute = Attribute::of(number, field, fields);
        let Some(attribute) = attribute.filter(|it| is_chosen(it.body, it.is_plain)) else {
            continue;
        };
        body.clear();
        replace(attribute.body, &mut body)?;
        out.extend_from_slice(&message[copied..start]);
        copied = message.len() - left.rest().len();
        write_varint(out, u64::from(number) << 3 | 2);
        write_varint(out, pair_bytes(attribute.key, &body) as u64);
        write_bytes_field(out, 1, attribute.key);
        out.push(2 << 3 | 2);
        write_varint(out, bytes_field_length(body.len()) as u64);
        write_bytes_field(out, attribute.kind, &body);
    }
    out.extend_from_slice(&message[copied..]);
    Ok(())
}
