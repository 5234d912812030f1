//! Evaluates conditions for the key of a row, with the ordinary evaluator.

use std::sync::Arc;

use skein_base::error::{Error, Result};
use skein_eval::{
    Frame,
    mask::Env,
    matcher::Matcher,
    needs::{FieldLevel, level_of},
    scalar::evaluate,
    value::is_true,
    vector::{Vector, kind_of, status_of},
};
use skein_spans::value::Value;
use skein_traceql::{FieldExpr, FieldRef, Intrinsic};

use super::filter::{DURATION_FIELD, EVENT_NAME_FIELD, fields_of};

pub(super) fn is_of_events(field: &FieldRef) -> bool {
    level_of(field) == FieldLevel::Event
}

pub(super) fn reads_events(expr: &FieldExpr) -> bool {
    fields_of(expr).into_iter().any(is_of_events)
}

/// Converts the stored value of one of the dimensions of `field`.
pub(super) fn field_value(field: &FieldRef, stored: Value) -> Value {
    match (field, stored) {
        (FieldRef::Intrinsic(Intrinsic::Kind), Value::Int(code)) => {
            Value::Kind(kind_of(code as i32))
        }
        (FieldRef::Intrinsic(Intrinsic::Status), Value::Int(code)) => {
            Value::Status(status_of(code as i32))
        }
        (_, value) => value,
    }
}

/// Returns true if no condition or label can tell two values apart. `0.0` equals `-0.0`, but their labels
/// may differ.
pub(super) fn is_same_value(one: &Value, other: &Value) -> bool {
    matches!(
        one,
        Value::Nil
            | Value::Bool(_)
            | Value::Int(_)
            | Value::String(_)
            | Value::Duration(_)
            | Value::Status(_)
            | Value::Kind(_)
    ) && one == other
}

/// A synthetic span that represents the spans of one table row.
#[derive(Clone, Copy, Default)]
pub(super) struct KeySpan<'a> {
    fields: &'a [FieldRef],
    /// By field, then by key.
    columns: &'a [Vec<Value>],
    key: usize,
    /// Overrides the duration in the key.
    duration_nanos: Option<i64>,
    /// The event that a condition sees.
    event: Option<usize>,
}

impl<'a> KeySpan<'a> {
    pub(super) fn new(fields: &'a [FieldRef], columns: &'a [Vec<Value>], key: usize) -> Self {
        Self { fields, columns, key, ..Self::default() }
    }

    pub(super) fn with_duration(self, duration_nanos: Option<i64>) -> Self {
        Self { duration_nanos, ..self }
    }

    /// Returns the value that `by (…)` sees, or None for a field that the filter has not read.
    pub(super) fn get(&self, field: &FieldRef) -> Option<Value> {
        let stored = self.stored(field);
        if *field == DURATION_FIELD {
            let own = self.duration_nanos.map(Value::Duration);
            return own.or_else(|| stored.cloned()).or(Some(Value::Nil));
        }
        if !is_of_events(field) {
            return stored.cloned();
        }
        stored.map(|_| match self.of_events(field).iter().rfind(|it| **it != Value::Nil) {
            Some(last) => last.clone(),
            None if *field == EVENT_NAME_FIELD => Value::from(""),
            None => Value::Nil,
        })
    }

    fn stored(&self, field: &FieldRef) -> Option<&'a Value> {
        self.fields.iter().position(|it| it == field).map(|at| &self.columns[at][self.key])
    }

    fn of_events(&self, field: &FieldRef) -> &'a [Value] {
        match self.stored(field) {
            Some(Value::Array(values)) => values,
            _ => &[],
        }
    }

    /// Evaluates the terms of `condition` whose fields the span has, and asks `may_hold` about the others.
    pub(super) fn may_pass(
        &self,
        condition: &FieldExpr,
        may_hold: &dyn Fn(&FieldExpr) -> bool,
    ) -> Result<bool> {
        Ok(match condition {
            FieldExpr::And(lhs, rhs) => {
                self.may_pass(lhs, may_hold)? && self.may_pass(rhs, may_hold)?
            }
            FieldExpr::Or(lhs, rhs) => {
                self.may_pass(lhs, may_hold)? || self.may_pass(rhs, may_hold)?
            }
            term if fields_of(term).iter().all(|it| self.fields.contains(it)) => {
                is_true(&evaluate(term, self, 0)?)
            }
            term => may_hold(term),
        })
    }

    /// Returns true if each condition holds for one of the span's events, or without an event.
    pub(super) fn passes<'c>(
        &self,
        conditions: impl Iterator<Item = &'c FieldExpr>,
    ) -> Result<bool> {
        'conditions: for condition in conditions {
            let lists = self.fields.iter().filter(|it| is_of_events(it));
            let events = lists.map(|it| self.of_events(it).len()).max().unwrap_or(0);
            for event in (0..events).map(Some).chain([None]) {
                if is_true(&evaluate(condition, &Self { event, ..*self }, 0)?) {
                    continue 'conditions;
                }
            }
            return Ok(false);
        }
        Ok(true)
    }
}

impl Env for KeySpan<'_> {
    fn len(&self) -> usize {
        1
    }

    fn vector(&self, field: &FieldRef) -> Result<Vector> {
        if is_of_events(field) {
            let value = self.event.and_then(|at| self.of_events(field).get(at));
            return Ok(Vector::Const(value.cloned().unwrap_or(Value::Nil), 1));
        }
        let unread = || Error::internal(format!("{field} was not read from the rollup table"));
        Ok(Vector::Const(self.get(field).ok_or_else(unread)?, 1))
    }

    fn frame(&self) -> Option<&Frame> {
        None
    }

    fn is_bound(&self, expr: &FieldExpr, _: usize) -> bool {
        self.event.is_some() || !reads_events(expr)
    }

    fn matcher(&self, _: &FieldExpr, pattern: &str) -> Result<Arc<Matcher>> {
        Matcher::of(pattern)
    }
}
