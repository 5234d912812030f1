//! Decides which attributes a search shows on its spans.
//!
//! - If a field is only compared with literals, it is shown on spans for which one of these
//!   comparisons holds. `= nil` shows it as `nil`.
//! - If a field is used in any other way, it is shown wherever it exists.
//! - If a comparison holds for a list, the first element that satisfies it is shown, because
//!   clients such as Grafana expect plain values. `select()` shows the whole list.
//! - The duration and the id of a span and the fields of its trace are not shown as attributes: the
//!   response has fields for them.
//! - For `contains()`, [`Frame::places_of`] finds the fields to show.

use arrow::buffer::BooleanBuffer;
use skein_base::error::Result;
use skein_spans::value::Value;
use skein_traceql::{Aggregate, FieldExpr, FieldRef, Intrinsic, Pipeline, SpansetExpr, Stage};

use super::{
    Frame,
    mask::{bound_truth, mask},
    needs::{FieldLevel, level_of},
    value::compare,
    vector::bits_at,
};

/// A field to show, and when to show it.
#[derive(Debug, Clone, PartialEq)]
pub struct ShownField {
    /// The field.
    pub field: FieldRef,
    /// True if the field is shown wherever it exists.
    always: bool,
    /// The comparisons of the field with literals. The field is shown on spans for which one of
    /// them holds.
    terms: Vec<FieldExpr>,
}

/// Returns the fields that a search with `pipeline` shows, in the order in which it mentions them.
pub fn shown_fields(pipeline: &Pipeline) -> Vec<ShownField> {
    let mut shown = Shown::default();
    shown.pipeline(pipeline);
    shown.fields
}

#[derive(Default)]
struct Shown {
    fields: Vec<ShownField>,
}

impl Shown {
    fn pipeline(&mut self, pipeline: &Pipeline) {
        for stage in &pipeline.stages {
            match stage {
                Stage::Spansets(expr) => self.spansets(expr),
                Stage::By(expr) => self.expr(expr),
                Stage::Aggregate(filter) => match &filter.aggregate {
                    Aggregate::Count => {}
                    Aggregate::Min(expr)
                    | Aggregate::Max(expr)
                    | Aggregate::Avg(expr)
                    | Aggregate::Sum(expr) => self.always(expr),
                },
                Stage::Select(fields) => {
                    fields.iter().for_each(|field| self.entry(field, |shown| shown.always = true))
                }
                Stage::Coalesce => {}
            }
        }
    }

    fn spansets(&mut self, expr: &SpansetExpr) {
        match expr {
            SpansetExpr::Filter(filter) => self.expr(filter),
            SpansetExpr::Pipeline(pipeline) => self.pipeline(pipeline),
            SpansetExpr::Binary { lhs, rhs, .. } => {
                self.spansets(lhs);
                self.spansets(rhs);
            }
        }
    }

    fn expr(&mut self, expr: &FieldExpr) {
        match expr {
            FieldExpr::And(lhs, rhs) | FieldExpr::Or(lhs, rhs) => {
                self.expr(lhs);
                self.expr(rhs);
            }
            FieldExpr::Compare { lhs, rhs, .. } => match (&**lhs, &**rhs) {
                (FieldExpr::Field(field), FieldExpr::Literal(_))
                | (FieldExpr::Literal(_), FieldExpr::Field(field)) => self.term(field, expr),
                _ => {
                    self.always(lhs);
                    self.always(rhs);
                }
            },
            FieldExpr::Match { lhs: inner, .. }
            | FieldExpr::Exists(inner)
            | FieldExpr::Missing(inner) => match &**inner {
                FieldExpr::Field(field) => self.term(field, expr),
                inner => self.always(inner),
            },
            FieldExpr::Literal(_) => {}
            FieldExpr::Field(_)
            | FieldExpr::Not(_)
            | FieldExpr::Negate(_)
            | FieldExpr::Arith { .. } => self.always(expr),
        }
    }

    fn always(&mut self, expr: &FieldExpr) {
        expr.visit_fields(&mut |field| self.entry(field, |shown| shown.always = true));
    }

    fn term(&mut self, field: &FieldRef, term: &FieldExpr) {
        self.entry(field, |shown| shown.terms.push(term.clone()));
    }

    fn entry(&mut self, field: &FieldRef, change: impl FnOnce(&mut ShownField)) {
        if has_own_place(field) || matches!(field, FieldRef::Text(_)) {
            return;
        }
        let at = self.fields.iter().position(|shown| shown.field == *field).unwrap_or_else(|| {
            self.fields.push(ShownField { field: field.clone(), always: false, terms: Vec::new() });
            self.fields.len() - 1
        });
        change(&mut self.fields[at]);
    }
}

fn has_own_place(field: &FieldRef) -> bool {
    matches!(
        field,
        FieldRef::Intrinsic(
            Intrinsic::Duration
                | Intrinsic::TraceDuration
                | Intrinsic::RootName
                | Intrinsic::RootService
                | Intrinsic::TraceId
                | Intrinsic::SpanId
                | Intrinsic::Parent
        )
    )
}

/// The event or link whose value is shown on a span. If several events or links match, the last one
/// that has a value is shown, or the last of all if none has a value. This is the greatest
/// `Chosen`, because `has_value` is compared first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Chosen {
    has_value: bool,
    entry: u32,
}

impl ShownField {
    /// Returns the value to show on each of `rows`, or None for nothing. Errors: those of [`mask`].
    pub fn values(&self, frame: &Frame, rows: &[u32]) -> Result<Vec<Option<Value>>> {
        let wanted = bits_at(rows.iter().map(|&row| row as usize), frame.len());
        let mut shown: Vec<Option<Value>> = vec![None; frame.len()];
        let mut from: Vec<Chosen> = vec![Chosen::default(); frame.len()];
        for term in &self.terms {
            self.term_values(term, frame, &wanted, &mut shown, &mut from)?;
        }
        if self.always {
            let vector = frame.vector_of_spans(&self.field)?;
            for &row in rows {
                let value = vector.single(row as usize);
                if value != Value::Nil {
                    shown[row as usize] = Some(frame.shared(value)?);
                }
            }
        }
        Ok(rows.iter().map(|&row| shown[row as usize].clone()).collect())
    }

    /// Adds the values of the spans for which `term` holds. If several events or links of a span
    /// qualify, also by different terms, the last one with a value is shown. If the value is a list
    /// and several terms hold for it, the first of these terms decides which element is shown.
    fn term_values(
        &self,
        term: &FieldExpr,
        frame: &Frame,
        wanted: &BooleanBuffer,
        shown: &mut [Option<Value>],
        from: &mut [Chosen],
    ) -> Result<()> {
        let missing = matches!(term, FieldExpr::Missing(_));
        let vector = frame.vector(&self.field)?;
        let fulfils = condition(term, frame)?;
        let value = |at: usize| {
            let value =
                if missing { Some(Value::Nil) } else { part_that(&fulfils, vector.get(at)) };
            value.map(|value| frame.shared(value)).transpose()
        };
        let level = level_of(&self.field);
        if level == FieldLevel::Span {
            for row in mask(term, frame, wanted)?.set_indices() {
                if shown[row].is_none() {
                    shown[row] = value(row)?;
                }
            }
            return Ok(());
        }
        let bindings =
            frame.bindings(wanted, level == FieldLevel::Event, level == FieldLevel::Link)?;
        let chosen = if level == FieldLevel::Event { &bindings.events } else { &bindings.links };
        for at in bound_truth(term, frame, &bindings)?.set_indices() {
            let (row, entry) = (bindings.spans.value(at) as usize, chosen.value(at));
            let candidate = Chosen { has_value: !missing, entry };
            if (shown[row].is_none() || candidate > from[row])
                && let Some(value) = value(entry as usize)?
            {
                (shown[row], from[row]) = (Some(value), candidate);
            }
        }
        Ok(())
    }
}

/// A test of one value.
type Condition = Box<dyn Fn(&Value) -> bool>;

/// Returns the test that `term`, a comparison of one field, applies to a value. For `!= nil`, every
/// value passes.
fn condition(term: &FieldExpr, frame: &Frame) -> Result<Condition> {
    Ok(match term {
        FieldExpr::Compare { op, lhs, rhs } => {
            let (op, literal) = match (&**lhs, &**rhs) {
                (FieldExpr::Literal(literal), _) => (op.mirrored(), literal.into()),
                (_, FieldExpr::Literal(literal)) => (*op, literal.into()),
                _ => return Ok(Box::new(|_| true)),
            };
            Box::new(move |value| compare(op, value, &literal))
        }
        FieldExpr::Match { negated, lhs, pattern } => {
            let (matcher, negated) = (frame.matcher(lhs, pattern)?, *negated);
            Box::new(move |value| matcher.matches(value, negated))
        }
        _ => Box::new(|_| true),
    })
}

/// Returns the part of `value` to show: the first element of a list that passes the test, or
/// `value` itself if it is not a list. Returns None if no element passes.
fn part_that(fulfils: &dyn Fn(&Value) -> bool, value: Value) -> Option<Value> {
    match value {
        Value::Array(values) => {
            part_that(fulfils, values.iter().find(|value| fulfils(value))?.clone())
        }
        value => Some(value),
    }
}
