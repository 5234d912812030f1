//! Writes protobuf messages as the same JSON that Tempo writes: keys in lowerCamelCase and in the
//! order of the fields, 64-bit integers as strings, bytes as base64, no zero values, all members of
//! a oneof, `<`, `>` and `&` escaped, and no white space.
//!
//! Only fields that exist in released versions of Tempo are written, since Grafana's data source
//! refuses answers with unknown fields.
//!
//! Spans can also be written as OTLP JSON, which has ids in hexadecimal digits and enums as
//! numbers.
//!
//! This file has the writer. The module `fields` lists the fields of each message. It is generated
//! from the schemas by `proto/tests/gen/json_fields.rs`, which also names the exceptions.

#[rustfmt::skip]
mod fields;

use std::{collections::BTreeMap, fmt::Write};

use base64::{Engine, engine::general_purpose::STANDARD};
use skein_base::{
    error::{Error, Result},
    stop,
};
use skein_net::response::ResponseBody;
use skein_proto::otlp::common::v1::{AnyValue, any_value::Value};

/// The kind of JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// Ids are base64, and enums have names.
    Tempo,
    /// Ids are hexadecimal digits, and enums are numbers. OTLP receivers take this.
    Otlp,
}

/// A message that can be written as JSON.
pub(crate) trait ToJson {
    /// Writes the fields of the message into an object that is already open.
    fn fields(&self, object: &mut Object<'_>);
}

/// Appends a message to `body` as JSON. Errors: `Exhausted`.
pub(crate) fn write_to(body: &mut ResponseBody, message: &impl ToJson) -> Result<()> {
    let (mut text, mut sink) = (String::from("{"), Sink { body, refusal: None });
    let mut object = Object::open(&mut text, Style::Tempo);
    object.sink = Some(&mut sink);
    message.fields(&mut object);
    text.push('}');
    sink.take(&mut text);
    sink.refusal.map_or(Ok(()), Err)
}

/// The text is moved to the body whenever it has this size. Escapes can make JSON six times as
/// large as its message, so the size of the message is no measure for the memory to reserve.
const PENDING_BYTES_MAX: usize = 64 << 10;

/// Receives the text of a message piece by piece.
trait TextSink {
    /// Empties `text`, or returns false if writing should stop.
    fn take(&mut self, text: &mut String) -> bool;
}

struct Sink<'a> {
    body: &'a mut ResponseBody,
    refusal: Option<Error>,
}

impl TextSink for Sink<'_> {
    fn take(&mut self, text: &mut String) -> bool {
        if self.refusal.is_none() {
            self.refusal = self.body.push(&*text).err();
            // After a refusal the text stays long, so that each enclosing list stops too.
            if self.refusal.is_none() {
                text.clear();
            }
        }
        self.refusal.is_none()
    }
}

/// Returns a small message as JSON.
pub(crate) fn to_json(message: &impl ToJson) -> String {
    to_json_in(Style::Tempo, message)
}

pub(crate) fn to_json_in(style: Style, message: &impl ToJson) -> String {
    let mut out = String::new();
    write_message(&mut out, style, message);
    out
}

pub(crate) fn write_message(out: &mut String, style: Style, message: &impl ToJson) {
    out.push('{');
    message.fields(&mut Object::open(out, style));
    out.push('}');
}

/// An open JSON object. Each method writes one field, or nothing if the field has its zero value.
pub(crate) struct Object<'a> {
    out: &'a mut String,
    first: bool,
    style: Style,
    sink: Option<&'a mut (dyn TextSink + 'a)>,
}

impl<'a> Object<'a> {
    /// Starts an object whose opening brace has been written.
    pub(crate) fn open(out: &'a mut String, style: Style) -> Self {
        Self { out, first: true, style, sink: None }
    }

    /// Writes a message as the value of a field or as an item of a list.
    fn nested(&mut self, message: &impl ToJson) {
        self.out.push('{');
        let mut object = Object::open(self.out, self.style);
        if let Some(sink) = &mut self.sink {
            object.sink = Some(&mut **sink);
        }
        message.fields(&mut object);
        self.out.push('}');
    }

    /// Moves a long text to the sink. Returns false if writing should stop.
    fn may_go_on(&mut self) -> bool {
        match &mut self.sink {
            Some(sink) if self.out.len() >= PENDING_BYTES_MAX => sink.take(self.out),
            _ => true,
        }
    }

    /// Begins a field. The caller appends the value to the returned text.
    pub(crate) fn begin(&mut self, key: &str) -> &mut String {
        self.key(key);
        self.out
    }

    /// Writes a key, which must need no escapes.
    fn key(&mut self, key: &str) {
        if !self.first {
            self.out.push(',');
        }
        self.first = false;
        self.out.push('"');
        self.out.push_str(key);
        self.out.push_str("\":");
    }

    pub(crate) fn string(&mut self, key: &str, value: &str) {
        if !value.is_empty() {
            self.key(key);
            write_string(self.out, value);
        }
    }

    /// Writes the id of a trace or span.
    fn id(&mut self, key: &str, value: &[u8]) {
        if value.is_empty() {
            return;
        }
        self.key(key);
        match self.style {
            Style::Tempo => write_base64(self.out, value),
            Style::Otlp => {
                self.out.push('"');
                let digits = value.iter().flat_map(|&byte| [byte >> 4, byte & 15]);
                self.out.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
                self.out.push('"');
            }
        }
    }

    /// Writes a 32-bit integer.
    fn number(&mut self, key: &str, value: impl Into<i64>) {
        let value = value.into();
        if value != 0 {
            self.key(key);
            self.out.push_str(itoa::Buffer::new().format(value));
        }
    }

    /// Writes a 64-bit integer.
    fn long(&mut self, key: &str, value: u64) {
        if value != 0 {
            self.key(key);
            write_long(self.out, value);
        }
    }

    /// Writes a signed 64-bit integer, even if it is 0, because times are never left out.
    fn signed_long(&mut self, key: &str, value: i64) {
        self.key(key);
        write_long(self.out, value);
    }

    /// Writes a double.
    fn double(&mut self, key: &str, value: f64) {
        if value != 0.0 {
            self.key(key);
            write_double(self.out, value);
        }
    }

    /// Writes an enum by its name. Writes the number if it has no name, or in OTLP.
    fn symbol(&mut self, key: &str, value: i32, name: Option<&str>) {
        match name {
            Some(name) if value != 0 && self.style == Style::Tempo => self.string(key, name),
            _ => self.number(key, value),
        }
    }

    pub(crate) fn message(&mut self, key: &str, value: Option<&impl ToJson>) {
        if let Some(value) = value {
            self.key(key);
            self.nested(value);
        }
    }

    /// Writes a list. An empty list is left out.
    fn list(&mut self, key: &str, values: &[impl ToJson]) {
        if !values.is_empty() {
            self.whole_list(key, values);
        }
    }

    /// Writes a list. An empty list becomes `[]`.
    fn whole_list(&mut self, key: &str, values: &[impl ToJson]) {
        self.key(key);
        self.out.push('[');
        for (index, value) in values.iter().enumerate() {
            if index > 0 {
                self.out.push(',');
            }
            // The client has left, so nobody will read the incomplete answer.
            if index % stop::ROWS_BETWEEN_CHECKS == 0 && stop::is_stopped() {
                break;
            }
            if !self.may_go_on() {
                break;
            }
            self.nested(value);
        }
        self.out.push(']');
    }

    /// Writes a map as an object. An empty map is left out.
    fn map(&mut self, key: &str, values: &BTreeMap<String, impl ToJson>) {
        if !values.is_empty() {
            self.message(key, Some(&ByName(values)));
        }
    }

    /// Writes a list of strings. An empty list is left out.
    fn strings(&mut self, key: &str, values: &[String]) {
        if !values.is_empty() {
            self.whole_strings(key, values);
        }
    }

    /// Writes a list of strings. An empty list becomes `[]`.
    fn whole_strings(&mut self, key: &str, values: &[String]) {
        self.key(key);
        self.out.push('[');
        for (index, value) in values.iter().enumerate() {
            if index > 0 {
                self.out.push(',');
            }
            if !self.may_go_on() {
                break;
            }
            write_string(self.out, value);
        }
        self.out.push(']');
    }
}

fn push(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a string cannot fail");
}

fn write_base64(out: &mut String, value: &[u8]) {
    out.push('"');
    STANDARD.encode_string(value, out);
    out.push('"');
}

/// The bytes at which an escaped character may begin: control characters, quotes, characters with a
/// meaning in HTML, and the first byte of U+2028.
const MAY_NEED_ESCAPE: [bool; 256] = {
    let mut look_at = [false; 256];
    let mut byte = 0;
    while byte < 0x20 {
        look_at[byte] = true;
        byte += 1;
    }
    let others = *b"\"\\<>&\xe2";
    let mut at = 0;
    while at < others.len() {
        look_at[others[at] as usize] = true;
        at += 1;
    }
    look_at
};

fn write_string(out: &mut String, value: &str) {
    out.push('"');
    let mut rest = value;
    while let Some(at) = rest.bytes().position(|byte| MAY_NEED_ESCAPE[byte as usize]) {
        out.push_str(&rest[..at]);
        let Some(c) = rest[at..].chars().next() else { break };
        write_char(out, c);
        rest = &rest[at + c.len_utf8()..];
    }
    out.push_str(rest);
    out.push('"');
}

/// Writes one character of a string and escapes it as Go does.
fn write_char(out: &mut String, c: char) {
    match c {
        '"' => out.push_str("\\\""),
        '\\' => out.push_str("\\\\"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        '\u{8}' => out.push_str("\\b"),
        '\u{c}' => out.push_str("\\f"),
        '\0'..='\u{1f}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
            push(out, format_args!("\\u{:04x}", u32::from(c)))
        }
        c => out.push(c),
    }
}

/// Writes the shortest decimal number that is parsed back to `value`. Numbers below 1e-6 and from
/// 1e21 on have an exponent, as in Go.
fn write_double(out: &mut String, value: f64) {
    let magnitude = value.abs();
    // Most values of series are counts, and integers are written several times faster.
    if (1.0..1e15).contains(&magnitude) && value as i64 as f64 == value {
        out.push_str(itoa::Buffer::new().format(value as i64));
    } else if value.is_nan() {
        out.push_str("\"NaN\"");
    } else if value.is_infinite() {
        out.push_str(if value > 0.0 { "\"Infinity\"" } else { "\"-Infinity\"" });
    } else if magnitude != 0.0 && !(1e-6..1e21).contains(&magnitude) {
        let text = format!("{value:e}");
        match text.split_once('e') {
            Some((digits, exponent)) if !exponent.starts_with('-') => {
                push(out, format_args!("{digits}e+{exponent}"))
            }
            _ => out.push_str(&text),
        }
    } else if (1e-5..1e15).contains(&magnitude) {
        // `ryu` is faster than the standard library. If two texts are equally near to the number,
        // it writes the one with an even last digit, as Go does.
        let mut buffer = ryu::Buffer::new();
        let text = buffer.format_finite(value);
        out.push_str(text.strip_suffix(".0").unwrap_or(text));
    } else {
        push(out, format_args!("{value}"));
    }
}

/// Writes a 64-bit integer, which is a string in this API.
fn write_long(out: &mut String, value: impl itoa::Integer) {
    out.push('"');
    out.push_str(itoa::Buffer::new().format(value));
    out.push('"');
}

impl ToJson for AnyValue {
    fn fields(&self, object: &mut Object<'_>) {
        let Some(value) = &self.value else { return };
        match value {
            Value::StringValue(text) => {
                object.key("stringValue");
                write_string(object.out, text);
            }
            Value::BoolValue(value) => {
                object.key("boolValue");
                push(object.out, format_args!("{value}"));
            }
            Value::IntValue(value) => {
                object.key("intValue");
                write_long(object.out, *value);
            }
            Value::DoubleValue(value) => {
                object.key("doubleValue");
                write_double(object.out, *value);
            }
            Value::ArrayValue(array) => object.message("arrayValue", Some(array)),
            Value::KvlistValue(list) => object.message("kvlistValue", Some(list)),
            Value::BytesValue(bytes) => {
                object.key("bytesValue");
                write_base64(object.out, bytes);
            }
            // This refers to the string table of a profile, which traces do not have.
            Value::StringValueStrindex(_) => {}
        }
    }
}

/// A map from names to messages.
struct ByName<'a, M>(&'a BTreeMap<String, M>);

impl<M: ToJson> ToJson for ByName<'_, M> {
    fn fields(&self, object: &mut Object<'_>) {
        for (name, message) in self.0 {
            let mut key = String::new();
            write_string(&mut key, name);
            object.message(&key[1..key.len() - 1], Some(message));
        }
    }
}

#[cfg(test)]
mod tests;
