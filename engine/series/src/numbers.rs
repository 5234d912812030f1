//! The numbers that functions such as `max_over_time(duration)` take from spans.

use arrow::array::Array;
use skein_eval::vector::Vector;
use skein_spans::{read::Typed, value::Value};
use skein_traceql::{FieldRef, MetricsFunction};

/// Returns the field whose value a function takes from each span, or None if it only counts spans.
pub fn value_field(function: &MetricsFunction) -> Option<&FieldRef> {
    match function {
        MetricsFunction::OverTime { field, .. }
        | MetricsFunction::QuantileOverTime { field, .. } => Some(field),
        _ => None,
    }
}

/// The value of a numeric field of a span, such as its duration.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs)]
pub enum Number {
    Int(i64),
    Float(f64),
}

impl Number {
    /// Returns the nearest double.
    #[inline]
    pub fn as_f64(self) -> f64 {
        match self {
            Self::Int(value) => value as f64,
            Self::Float(value) => value,
        }
    }
}

/// The numbers of a field. All other values count as missing.
#[derive(Debug)]
pub struct Numbers(Vector);

impl Numbers {
    /// Reads the numbers of `vector`.
    pub fn of(vector: Vector) -> Self {
        Self(vector)
    }

    /// Returns the number in `row`, or None if the value is missing or not a number.
    #[inline]
    pub fn get(&self, row: usize) -> Option<Number> {
        match &self.0 {
            Vector::Duration(values) | Vector::Typed(Typed::Int(values)) => {
                values.is_valid(row).then(|| Number::Int(values.value(row)))
            }
            Vector::Typed(Typed::Double(values)) => {
                values.is_valid(row).then(|| Number::Float(values.value(row)))
            }
            other => match other.single(row) {
                Value::Int(value) | Value::Duration(value) => Some(Number::Int(value)),
                Value::Float(value) => Some(Number::Float(value)),
                _ => None,
            },
        }
    }
}
