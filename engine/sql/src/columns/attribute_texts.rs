//! Reads attributes as texts, for the columns that are derived from semantic conventions.

use std::iter;

use skein_base::error::Result;
use skein_eval::{Frame, vector::Vector};
use skein_spans::value::Value;
use skein_traceql::{AttributeScope, FieldRef, quoted};

pub(super) fn field(scope: AttributeScope, key: &str) -> FieldRef {
    FieldRef::Attribute { scope, name: key.to_owned() }
}

/// Some attributes of all spans, or of all events, of a frame.
pub(super) struct Attributes(Vec<(&'static str, Vector)>);

impl Attributes {
    /// Errors: those of [`Frame::vector`].
    pub(super) fn of(
        frame: &Frame,
        scope: AttributeScope,
        keys: Vec<&'static str>,
    ) -> Result<Self> {
        let mut vectors = Vec::new();
        for key in keys {
            vectors.push((key, frame.vector(&field(scope, key))?));
        }
        Ok(Self(vectors))
    }

    pub(super) fn text(&self, key: &str, at: usize) -> Option<String> {
        let (_, vector) = self.0.iter().find(|(own, _)| *own == key)?;
        text_at(vector, at)
    }
}

/// Returns a value of any type as a text, unless it is missing or empty.
pub(super) fn text_at(vector: &Vector, at: usize) -> Option<String> {
    match vector.single(at) {
        Value::Nil => None,
        value => Some(value.to_string()).filter(|text| !text.is_empty()),
    }
}

/// Returns the TraceQL for the spans that have `value` under one of the names of an attribute. Some
/// SDKs send a number as a string.
pub(super) fn any_equal(keys: &[&str], value: &str) -> String {
    let number = value.parse::<i64>().ok();
    let literals = iter::once(quoted(value)).chain(number.map(|number| number.to_string()));
    let mut terms = Vec::new();
    for literal in literals {
        terms.extend(keys.iter().map(|key| format!("span.{key} = {literal}")));
    }
    format!("({})", terms.join(" || "))
}
