//! Values that Tempo stores as JSON because it has no column for their type: lists of key-value
//! pairs, mixed arrays and bytes, in the JSON form of OTLP's `AnyValue`.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use skein_proto::otlp::common::v1::{AnyValue, KeyValue, any_value};
use skein_spans::otlp::wire::{write_bytes_field, write_varint};

/// Returns the `AnyValue` message for `text`. Text that is not such a value gives an empty message.
pub(super) fn message_of(text: &str) -> Vec<u8> {
    serde_json::from_str(text).map(|value| message(&value)).unwrap_or_default()
}

fn message(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    let members = value.as_object().into_iter().flatten();
    for (name, value) in members {
        match name.as_str() {
            "stringValue" => string(&mut out, value.as_str().unwrap_or_default()),
            "boolValue" => boolean(&mut out, value.as_bool().unwrap_or_default()),
            "intValue" => int(&mut out, number(value, Value::as_i64).unwrap_or_default()),
            "doubleValue" => double(&mut out, number(value, Value::as_f64).unwrap_or_default()),
            "arrayValue" => {
                let items = items(value).map(message).collect::<Vec<_>>();
                array(&mut out, items.iter().map(Vec::as_slice));
            }
            "kvlistValue" => {
                let mut list = Vec::new();
                for pair in items(value) {
                    let key = pair.get("key").and_then(Value::as_str).unwrap_or_default();
                    let value = pair.get("value").map(message).unwrap_or_default();
                    key_value(&mut list, 1, key.as_bytes(), &value);
                }
                write_bytes_field(&mut out, 6, &list);
            }
            "bytesValue" => {
                let bytes = STANDARD.decode(value.as_str().unwrap_or_default());
                write_bytes_field(&mut out, 7, &bytes.unwrap_or_default());
            }
            _ => {}
        }
    }
    out
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.get("values").and_then(Value::as_array).into_iter().flatten()
}

/// Reads a number, which JSON of protobuf may write as a text.
fn number<T: std::str::FromStr>(value: &Value, read: fn(&Value) -> Option<T>) -> Option<T> {
    read(value).or_else(|| match value.as_str()? {
        "Infinity" => "inf".parse().ok(),
        "-Infinity" => "-inf".parse().ok(),
        text => text.parse().ok(),
    })
}

/// Returns the JSON form of an `AnyValue`, which [`message_of`] reads.
pub(super) fn text_of(value: Option<&AnyValue>) -> String {
    value.map_or(Value::Null, of_message).to_string()
}

fn of_message(AnyValue { value }: &AnyValue) -> Value {
    use any_value::Value as Otlp;
    match value {
        None => json!({}),
        Some(Otlp::StringValue(text)) => json!({ "stringValue": text }),
        Some(Otlp::BoolValue(flag)) => json!({ "boolValue": flag }),
        // JSON of protobuf writes 64-bit integers as texts.
        Some(Otlp::IntValue(number)) => json!({ "intValue": number.to_string() }),
        Some(Otlp::DoubleValue(number)) if number.is_finite() => json!({ "doubleValue": number }),
        Some(Otlp::DoubleValue(number)) => {
            let text = match number {
                number if number.is_nan() => "NaN",
                number if *number > 0.0 => "Infinity",
                _ => "-Infinity",
            };
            json!({ "doubleValue": text })
        }
        Some(Otlp::ArrayValue(array)) => {
            let values: Vec<Value> = array.values.iter().map(of_message).collect();
            json!({ "arrayValue": { "values": values } })
        }
        Some(Otlp::KvlistValue(list)) => {
            let pair = |pair: &KeyValue| {
                let value = pair.value.as_ref().map_or(json!({}), of_message);
                json!({ "key": pair.key, "value": value })
            };
            let values: Vec<Value> = list.values.iter().map(pair).collect();
            json!({ "kvlistValue": { "values": values } })
        }
        Some(Otlp::BytesValue(bytes)) => json!({ "bytesValue": STANDARD.encode(bytes) }),
        // Only profiles have other kinds of values.
        #[allow(unreachable_patterns)]
        Some(_) => json!({}),
    }
}

/// Appends a `KeyValue` message as the field with this number. `value` is an `AnyValue` message.
pub(super) fn key_value(out: &mut Vec<u8>, number: u32, key: &[u8], value: &[u8]) {
    let mut pair = Vec::with_capacity(key.len() + value.len() + 8);
    write_bytes_field(&mut pair, 1, key);
    write_bytes_field(&mut pair, 2, value);
    write_bytes_field(out, number, &pair);
}

/// Writes the fields of an `AnyValue` message that holds a text.
pub(super) fn string(out: &mut Vec<u8>, value: &str) {
    write_bytes_field(out, 1, value.as_bytes());
}

/// Writes the fields of an `AnyValue` message that holds a boolean.
pub(super) fn boolean(out: &mut Vec<u8>, value: bool) {
    out.extend_from_slice(&[2 << 3, u8::from(value)]);
}

/// Writes the fields of an `AnyValue` message that holds an integer.
pub(super) fn int(out: &mut Vec<u8>, value: i64) {
    out.push(3 << 3);
    write_varint(out, value as u64);
}

/// Writes the fields of an `AnyValue` message that holds a double.
pub(super) fn double(out: &mut Vec<u8>, value: f64) {
    out.push(4 << 3 | 1);
    out.extend_from_slice(&value.to_bits().to_le_bytes());
}

/// Writes the fields of an `AnyValue` message that holds an array of `AnyValue` messages.
pub(super) fn array<'a>(out: &mut Vec<u8>, items: impl Iterator<Item = &'a [u8]>) {
    let mut list = Vec::new();
    items.for_each(|item| write_bytes_field(&mut list, 1, item));
    write_bytes_field(out, 5, &list);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message;
    use skein_proto::otlp::common::v1::{ArrayValue, KeyValueList, any_value::Value as Otlp};

    use super::*;

    #[test]
    fn every_kind_of_value_is_read() {
        let text = r#"{"kvlistValue":{"values":[{"key":"a","value":{"intValue":"-5"}},
            {"key":"b","value":{"arrayValue":{"values":[{"boolValue":true},{"doubleValue":1.5},
            {"doubleValue":"-Infinity"},{"stringValue":"x"},{}]}}},
            {"key":"c","value":{"bytesValue":"AQI="}}]}}"#;
        let value = |value| AnyValue { value: Some(value) };
        let pair = |key: &str, value| KeyValue {
            key: key.into(),
            value: Some(value),
            ..KeyValue::default()
        };
        let items = vec![
            value(Otlp::BoolValue(true)),
            value(Otlp::DoubleValue(1.5)),
            value(Otlp::DoubleValue(f64::NEG_INFINITY)),
            value(Otlp::StringValue("x".into())),
            AnyValue { value: None },
        ];
        let values = vec![
            pair("a", value(Otlp::IntValue(-5))),
            pair("b", value(Otlp::ArrayValue(ArrayValue { values: items }))),
            pair("c", value(Otlp::BytesValue(vec![1, 2]))),
        ];
        let expected = value(Otlp::KvlistValue(KeyValueList { values }));
        let read = |text: &str| AnyValue::decode(&*message_of(text)).unwrap();
        assert_eq!(read(text), expected);
        assert_eq!(read(&text_of(Some(&expected))), expected);
        assert!(message_of("{").is_empty());
    }
}
