//! Attribute values for TraceQL: how the values of OTLP attributes take part in queries, and how
//! they are shown in answers.

use std::{fmt, ops::Deref, sync::Arc};

use skein_proto::otlp::common::v1::{AnyValue as OtlpValue, ArrayValue, KeyValue, any_value};
use skein_traceql::{Kind, Static, Status};

use super::{
    otlp::wire::{AnyValue, Fields},
    pool::utf8,
};

/// One value of one span. Numbers of different types are compared by size; see
/// the module `value` of `skein-eval`.
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs)]
pub enum Value {
    /// The value is missing.
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    String(Arc<str>),
    /// A duration in nanoseconds.
    Duration(i64),
    Status(Status),
    Kind(Kind),
    /// Several values.
    Array(Values),
}

/// Several values of one field. There are two cases: the elements of a list, all of one scalar
/// type; or the values of a key that was sent more than once in one span, without a value that
/// repeats the one before. There is never exactly one element, since a list with one element counts
/// as the element itself.
#[derive(Debug, Clone, PartialEq)]
pub struct Values(Arc<Several>);

#[derive(Debug, PartialEq)]
struct Several {
    values: Vec<Value>,
    of_repeated_key: bool,
}

impl Values {
    /// Returns true if these are the values of a repeated key, and false if they are the elements
    /// of a list.
    #[inline]
    pub fn are_of_repeated_key(&self) -> bool {
        self.0.of_repeated_key
    }
}

impl Deref for Values {
    type Target = [Value];

    #[inline]
    fn deref(&self) -> &[Value] {
        &self.0.values
    }
}

/// Makes the elements of a list.
impl From<Vec<Value>> for Values {
    fn from(values: Vec<Value>) -> Self {
        Self(Arc::new(Several { values, of_repeated_key: false }))
    }
}

impl Value {
    /// Returns the value of a key that was sent with `values`, in this order: `Nil` if there are
    /// none, the value itself if all are identical, and otherwise all of them as an array.
    pub fn of_key(mut values: Vec<Self>) -> Self {
        values.dedup_by(|value, before| value.repeats(before));
        match values.len() {
            0 => Self::Nil,
            1 => values.swap_remove(0),
            _ => Self::Array(Values(Arc::new(Several { values, of_repeated_key: true }))),
        }
    }

    /// Like `==`, but distinguishes `0.0` from `-0.0`, which index segments list as two tag values.
    fn repeats(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Float(a), Self::Float(b)) => a == b && a.to_bits() == b.to_bits(),
            (Self::Array(a), Self::Array(b)) => {
                a == b && a.iter().zip(b.iter()).all(|(a, b)| a.repeats(b))
            }
            _ => self == other,
        }
    }

    /// Returns the value to use where only one can count, as in a grouping or a sum. For a repeated
    /// key this is the first value.
    #[inline]
    pub fn single(&self) -> &Self {
        match self {
            Self::Array(values) if values.are_of_repeated_key() => &values[0],
            value => value,
        }
    }

    /// Returns the heap memory of the value, as if no other value shared its text.
    pub fn text_bytes(&self) -> usize {
        match self {
            Self::String(text) => text.len() + 16,
            Self::Array(values) => {
                values.iter().map(|value| size_of::<Self>() + value.text_bytes()).sum()
            }
            _ => 0,
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.into())
    }
}

impl From<&Static> for Value {
    fn from(value: &Static) -> Self {
        match value {
            Static::Nil => Self::Nil,
            Static::Int(value) => Self::Int(*value),
            Static::Float(value) => Self::Float(*value),
            Static::String(value) => Self::String(value.clone()),
            Static::Bool(value) => Self::Bool(*value),
            Static::Duration(value) => Self::Duration(*value),
            Static::Status(value) => Self::Status(*value),
            Static::Kind(value) => Self::Kind(*value),
        }
    }
}

impl Value {
    /// Returns the value as a double if it is a number or a duration (in nanoseconds).
    #[inline]
    pub fn as_f64(&self) -> Option<f64> {
        match self {
            Self::Int(value) | Self::Duration(value) => Some(*value as f64),
            Self::Float(value) => Some(*value),
            _ => None,
        }
    }

    /// Returns the value as search results show it, in OTLP form. Durations, status and kind become
    /// text, and `Nil` becomes the text `nil`.
    pub fn to_otlp(&self) -> OtlpValue {
        use any_value::Value as V;
        let value = match self {
            Self::Bool(value) => V::BoolValue(*value),
            Self::Int(value) => V::IntValue(*value),
            Self::Float(value) => V::DoubleValue(*value),
            Self::Array(values) => {
                V::ArrayValue(ArrayValue { values: values.iter().map(Self::to_otlp).collect() })
            }
            text => V::StringValue(text.to_string()),
        };
        OtlpValue { value: Some(value) }
    }

    /// Returns the name of the type in the tag value API.
    #[inline]
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Nil | Self::String(_) | Self::Array(_) => "string",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float",
            Self::Duration(_) => "duration",
            Self::Status(_) | Self::Kind(_) => "keyword",
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Float(value) => write!(f, "{value}"),
            Self::String(value) => f.write_str(value),
            Self::Duration(value) => write!(f, "{}", Static::Duration(*value)),
            Self::Status(value) => write!(f, "{}", Static::Status(*value)),
            Self::Kind(value) => write!(f, "{}", Static::Kind(*value)),
            Self::Array(values) => {
                f.write_str("[")?;
                for (at, value) in values.iter().enumerate() {
                    write!(f, "{}{value}", if at == 0 { "" } else { ", " })?;
                }
                f.write_str("]")
            }
        }
    }
}

/// Reads an OTLP `AnyValue` message. TraceQL has no form for bytes, lists of pairs, nested arrays
/// and arrays of mixed types, so these become `Nil`, as do unreadable messages.
pub fn value_of_any(message: &[u8]) -> Value {
    match AnyValue::parse(message) {
        Ok(AnyValue::Array(values)) => array_value(values),
        Ok(value) => scalar_value(value),
        Err(_) => Value::Nil,
    }
}

fn scalar_value(value: AnyValue<'_>) -> Value {
    match value {
        AnyValue::String(text) => Value::String(utf8(text).into()),
        AnyValue::Bool(value) => Value::Bool(value),
        AnyValue::Int(value) => Value::Int(value),
        AnyValue::Double(value) => Value::Float(value),
        _ => Value::Nil,
    }
}

fn array_value(message: &[u8]) -> Value {
    let mut values: Vec<Value> = Vec::new();
    let mut fields = Fields::new(message);
    while let Ok(Some((number, field))) = fields.next_field() {
        if number != 1 {
            continue;
        }
        let value = field
            .bytes()
            .ok()
            .and_then(|bytes| AnyValue::parse(bytes).ok())
            .map_or(Value::Nil, scalar_value);
        let mixed = values
            .first()
            .is_some_and(|first| std::mem::discriminant(first) != std::mem::discriminant(&value));
        if value == Value::Nil || mixed {
            return Value::Nil;
        }
        values.push(value);
    }
    match values.len() {
        1 => values.swap_remove(0),
        _ => Value::Array(values.into()),
    }
}

/// Estimates the memory of the attribute that [`key_value`] returns. Values share their texts and
/// attributes do not, so reserve this before making an attribute for each of many rows.
pub fn key_value_bytes(key: &str, value: &Value) -> usize {
    size_of::<KeyValue>() + key.len() + value.text_bytes()
}

/// Returns an OTLP attribute with this key and value.
pub fn key_value(key: &str, value: &Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(value.to_otlp()), ..Default::default() }
}
