//! Writes the JSON columns of `whole_spans`.
//!
//! Attributes are plain JSON objects, so that `->>` works on them in every SQL engine. The encoding
//! is lossless: a double always has a fraction or an exponent, a value without a JSON type is an
//! object with a single tag such as `$bytes`, and a key that begins with `$` gets a second one.

use std::fmt::{self, Write};

use skein_proto::otlp::{
    common::v1::{AnyValue, EntityRef, KeyValue, any_value::Value},
    trace::v1::span::{Event, Link},
};

fn put(text: fmt::Arguments<'_>, out: &mut String) {
    // Writing to a string cannot fail.
    let _ = out.write_fmt(text);
}

/// Writes `bytes` as hexadecimal digits, without quotes.
pub(super) fn hex(bytes: &[u8], out: &mut String) {
    let digits = bytes.iter().flat_map(|&byte| [byte >> 4, byte & 15]);
    out.extend(digits.filter_map(|digit| char::from_digit(u32::from(digit), 16)));
}

fn escaped(mut text: &str, out: &mut String) {
    while let Some(at) = text.bytes().position(|byte| matches!(byte, 0..=31 | b'"' | b'\\')) {
        out.push_str(&text[..at]);
        match text.as_bytes()[at] {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            control => put(format_args!("\\u{control:04x}"), out),
        }
        text = &text[at + 1..];
    }
    out.push_str(text);
}

pub(super) fn string(text: &str, out: &mut String) {
    out.push('"');
    escaped(text, out);
    out.push('"');
}

pub(super) fn array<T>(
    items: impl IntoIterator<Item = T>,
    write: impl Fn(T, &mut String),
    out: &mut String,
) {
    out.push('[');
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        write(item, out);
    }
    out.push(']');
}

/// Writes attributes sorted by key, so that the result does not depend on the layout of a block.
pub(super) fn attributes(pairs: &mut [KeyValue], out: &mut String) {
    pairs.sort_by(|one, other| one.key.cmp(&other.key));
    object(pairs, out);
}

fn object(pairs: &[KeyValue], out: &mut String) {
    out.push('{');
    for (at, pair) in pairs.iter().enumerate() {
        out.push_str(if at > 0 { ",\"" } else { "\"" });
        if pair.key.starts_with('$') {
            out.push('$');
        }
        escaped(&pair.key, out);
        out.push_str("\":");
        optional_value(pair.value.as_ref(), out);
    }
    out.push('}');
}

/// Writes the value of a key, which may have been sent without one.
pub(super) fn optional_value(any: Option<&AnyValue>, out: &mut String) {
    match any {
        Some(any) => value(any, out),
        None => out.push_str(r#"{"$absent":true}"#),
    }
}

fn value(any: &AnyValue, out: &mut String) {
    match &any.value {
        // Only profiles have a string table. OTLP tells other receivers to treat an index as empty.
        None | Some(Value::StringValueStrindex(_)) => out.push_str("null"),
        Some(Value::StringValue(text)) => string(text, out),
        Some(Value::BoolValue(flag)) => put(format_args!("{flag}"), out),
        Some(Value::IntValue(number)) => put(format_args!("{number}"), out),
        Some(Value::DoubleValue(number)) if number.is_finite() => {
            put(format_args!("{number:?}"), out)
        }
        Some(Value::DoubleValue(number)) => put(format_args!(r#"{{"$double":"{number}"}}"#), out),
        Some(Value::ArrayValue(list)) => array(&list.values, value, out),
        Some(Value::KvlistValue(map)) => object(&map.values, out),
        Some(Value::BytesValue(bytes)) => {
            out.push_str(r#"{"$bytes":""#);
            hex(bytes, out);
            out.push_str("\"}");
        }
    }
}

/// Writes the last fields of an event or link.
fn end_entry(pairs: &mut [KeyValue], dropped: u32, out: &mut String) {
    out.push_str(r#","attributes":"#);
    attributes(pairs, out);
    put(format_args!(r#","dropped_attributes_count":{dropped}}}"#), out);
}

pub(super) fn event(event: &mut Event, out: &mut String) {
    put(format_args!(r#"{{"time_unix_nano":{},"name":"#, event.time_unix_nano as i64), out);
    string(&event.name, out);
    end_entry(&mut event.attributes, event.dropped_attributes_count, out);
}

pub(super) fn link(link: &mut Link, out: &mut String) {
    out.push_str(r#"{"trace_id":""#);
    hex(&link.trace_id, out);
    out.push_str(r#"","span_id":""#);
    hex(&link.span_id, out);
    put(format_args!(r#"","flags":{},"trace_state":"#, link.flags), out);
    string(&link.trace_state, out);
    end_entry(&mut link.attributes, link.dropped_attributes_count, out);
}

pub(super) fn entity_ref(entity: &EntityRef, out: &mut String) {
    let EntityRef { schema_url, r#type: kind, id_keys, description_keys } = entity;
    let object = serde_json::json!({
        "schema_url": schema_url,
        "type": kind,
        "id_keys": id_keys,
        "description_keys": description_keys,
    });
    put(format_args!("{object}"), out);
}
