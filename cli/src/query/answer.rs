//! Reads values from the JSON of answers. It is the JSON form of protobuf messages.

use serde_json::Value;

/// Returns the list under `key`; an empty one if there is none.
pub(super) fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the text under `key`; an empty one if there is none.
pub(super) fn text(value: &Value, key: &str) -> String {
    value.get(key).and_then(Value::as_str).unwrap_or_default().to_owned()
}

/// Returns the integer under `key`. Protobuf's JSON writes 64-bit integers as text and leaves out
/// 0.
pub(super) fn integer(value: &Value, key: &str) -> u64 {
    match value.get(key) {
        Some(Value::String(text)) => text.parse().unwrap_or(0),
        Some(value) => value.as_u64().unwrap_or(0),
        None => 0,
    }
}

/// Returns the number under `key`. Protobuf's JSON writes numbers that are not finite as text, and
/// leaves out 0.
pub(super) fn float(value: &Value, key: &str) -> f64 {
    match value.get(key) {
        Some(Value::String(text)) => match text.as_str() {
            "Infinity" => f64::INFINITY,
            "-Infinity" => f64::NEG_INFINITY,
            text => text.parse().unwrap_or(f64::NAN),
        },
        Some(value) => value.as_f64().unwrap_or(f64::NAN),
        None => 0.0,
    }
}

/// Returns the keys and plain values of the attributes under `key`.
pub(super) fn attributes(value: &Value, key: &str) -> Vec<(String, Value)> {
    list(value, key)
        .iter()
        .map(|attribute| {
            (text(attribute, "key"), plain(attribute.get("value").unwrap_or(&Value::Null)))
        })
        .collect()
}

/// Returns the value of an `AnyValue` without its type.
fn plain(value: &Value) -> Value {
    let Some((kind, value)) = value.as_object().and_then(|object| object.iter().next()) else {
        return Value::Null;
    };
    match (kind.as_str(), value) {
        ("intValue", Value::String(text)) => text.parse::<i64>().map_or(Value::Null, Value::from),
        ("arrayValue", value) => list(value, "values").iter().map(plain).collect(),
        ("kvlistValue", value) => list(value, "values")
            .iter()
            .map(|entry| (text(entry, "key"), plain(entry.get("value").unwrap_or(&Value::Null))))
            .collect(),
        (_, value) => value.clone(),
    }
}

/// Returns a plain value as text for people.
pub(super) fn shown(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
