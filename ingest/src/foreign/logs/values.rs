//! Writes the values of a log record as `AnyValue` messages that TraceQL can match.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::Value as Json;
use skein_spans::otlp::wire::{
    AnyValue, KeyValue, WireError, check_any_value, write_bytes_field, write_varint,
};

use super::each_message;

pub(super) fn integer(value: i64) -> Vec<u8> {
    let mut message = vec![3 << 3];
    write_varint(&mut message, value as u64);
    message
}

pub(super) fn text(text: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(text.len() + 4);
    write_bytes_field(&mut message, 1, String::from_utf8_lossy(text).as_bytes());
    message
}

/// Returns a value in the encoding in which a block returns it, so that a resent record equals its event.
/// Maps, and lists that contain maps or lists, become JSON strings. Errors: every [`WireError`].
pub(super) fn flattened(message: &[u8]) -> Result<Vec<u8>, WireError> {
    check_any_value(message, 0)?;
    let value = AnyValue::parse(message)?;
    let (mut flat, mut is_flat) = (Vec::new(), true);
    match value {
        AnyValue::Array(items) => {
            let mut list = Vec::new();
            each_message(items, 1, &mut |item| {
                let scalar = scalar(AnyValue::parse(item)?);
                is_flat &= scalar.is_some();
                write_bytes_field(&mut list, 1, &scalar.unwrap_or_default());
                Ok(())
            })?;
            write_bytes_field(&mut flat, 5, &list);
        }
        other => match scalar(other) {
            Some(scalar) => flat = scalar,
            None => is_flat = false,
        },
    }
    if is_flat {
        return Ok(flat);
    }
    let mut json = String::new();
    write_json(&mut json, value)?;
    Ok(text(json.as_bytes()))
}

/// Returns None for a list or a map.
fn scalar(value: AnyValue<'_>) -> Option<Vec<u8>> {
    Some(match value {
        AnyValue::Empty => Vec::new(),
        AnyValue::String(value) => text(value),
        AnyValue::Bool(value) => vec![2 << 3, u8::from(value)],
        AnyValue::Int(value) => integer(value),
        AnyValue::Double(value) => [&[4 << 3 | 1][..], &value.to_le_bytes()].concat(),
        AnyValue::Bytes(value) => {
            let mut message = Vec::new();
            write_bytes_field(&mut message, 7, value);
            message
        }
        AnyValue::Array(_) | AnyValue::KeyValueList(_) => return None,
    })
}

/// Keys stay in the order in which they were sent.
fn write_json(out: &mut String, value: AnyValue<'_>) -> Result<(), WireError> {
    let string = |text: &[u8]| Json::from(String::from_utf8_lossy(text));
    let scalar = match value {
        AnyValue::Empty => Json::Null,
        AnyValue::String(text) => string(text),
        AnyValue::Bool(value) => value.into(),
        AnyValue::Int(value) => value.into(),
        AnyValue::Double(value) => value.into(),
        AnyValue::Bytes(bytes) => STANDARD.encode(bytes).into(),
        AnyValue::Array(entries) | AnyValue::KeyValueList(entries) => {
            let is_map = matches!(value, AnyValue::KeyValueList(_));
            out.push(if is_map { '{' } else { '[' });
            let mut separator = "";
            each_message(entries, 1, &mut |mut entry| {
                out.push_str(std::mem::replace(&mut separator, ","));
                if is_map {
                    let KeyValue { key, value } = KeyValue::parse(entry)?;
                    out.push_str(&format!("{}:", string(key)));
                    entry = value.unwrap_or_default();
                }
                write_json(out, AnyValue::parse(entry)?)
            })?;
            out.push(if is_map { '}' } else { ']' });
            return Ok(());
        }
    };
    out.push_str(&scalar.to_string());
    Ok(())
}
