//! The attributes that a search shows of the spans that it found. They are the fields that the
//! query reads.

use skein_traceql::{
    Aggregate, CompareOp, FieldExpr, FieldRef, Intrinsic, Pipeline, SpansetExpr, Stage,
};

use super::{
    fields::{
        Place, Value, all_values, compare_of, evaluate, matches_pattern, places, read, reads_event,
        reads_link,
    },
    structure::Trace,
};

/// A place in the query that reads a field.
pub struct Look<'q> {
    pub field: &'q FieldRef,
    how: How<'q>,
}

/// The condition under which the field is shown.
enum How<'q> {
    /// Shown with its whole value, if it has one.
    AsItIs,
    /// Shown if it has a value.
    Present,
    /// Shown if this comparison with a constant holds.
    Compared(CompareOp, &'q FieldExpr),
    /// Shown if it matches the pattern, or does not match it if the first value is true.
    Matched(bool, &'q str),
    /// Shown as `nil` if it is missing.
    Missing,
}

/// Returns all places at which a query reads fields.
pub fn looks(pipeline: &Pipeline) -> Vec<Look<'_>> {
    let mut looks = Vec::new();
    in_pipeline(pipeline, &mut looks);
    looks
}

fn in_pipeline<'q>(pipeline: &'q Pipeline, looks: &mut Vec<Look<'q>>) {
    for stage in &pipeline.stages {
        match stage {
            Stage::Spansets(spansets) => in_spansets(spansets, looks),
            Stage::By(expr) => in_expr(expr, false, looks),
            Stage::Select(fields) => {
                looks.extend(fields.iter().map(|field| Look { field, how: How::AsItIs }))
            }
            Stage::Coalesce => {}
            Stage::Aggregate(filter) => match &filter.aggregate {
                Aggregate::Count => {}
                Aggregate::Min(expr)
                | Aggregate::Max(expr)
                | Aggregate::Avg(expr)
                | Aggregate::Sum(expr) => in_expr(expr, false, looks),
            },
        }
    }
}

fn in_spansets<'q>(spansets: &'q SpansetExpr, looks: &mut Vec<Look<'q>>) {
    match spansets {
        SpansetExpr::Filter(expr) => in_expr(expr, false, looks),
        SpansetExpr::Pipeline(pipeline) => in_pipeline(pipeline, looks),
        SpansetExpr::Binary { lhs, rhs, .. } => {
            in_spansets(lhs, looks);
            in_spansets(rhs, looks);
        }
    }
}

/// Only comparisons below `&&` and `||` are conditions. Below any other operator, the field is
/// shown with its whole value.
fn in_expr<'q>(expr: &'q FieldExpr, within: bool, looks: &mut Vec<Look<'q>>) {
    let comparison = |field: &'q FieldExpr, how: How<'q>, looks: &mut Vec<Look<'q>>| match field {
        FieldExpr::Field(field) => {
            looks.push(Look { field, how: if within { How::AsItIs } else { how } })
        }
        other => in_expr(other, true, looks),
    };
    match expr {
        FieldExpr::Literal(_) => {}
        FieldExpr::Field(field) => looks.push(Look { field, how: How::AsItIs }),
        FieldExpr::Not(inner) | FieldExpr::Negate(inner) => in_expr(inner, true, looks),
        FieldExpr::Exists(inner) => comparison(inner, How::Present, looks),
        FieldExpr::Missing(inner) => comparison(inner, How::Missing, looks),
        FieldExpr::Compare { op, lhs, rhs } if is_constant(rhs) => {
            comparison(lhs, How::Compared(*op, rhs), looks)
        }
        FieldExpr::Compare { op, lhs, rhs } if is_constant(lhs) => {
            comparison(rhs, How::Compared(op.mirrored(), lhs), looks)
        }
        FieldExpr::Match { negated, lhs, pattern } => {
            comparison(lhs, How::Matched(*negated, pattern), looks)
        }
        FieldExpr::Compare { lhs, rhs, .. } | FieldExpr::Arith { lhs, rhs, .. } => {
            in_expr(lhs, true, looks);
            in_expr(rhs, true, looks);
        }
        FieldExpr::And(lhs, rhs) | FieldExpr::Or(lhs, rhs) => {
            in_expr(lhs, within, looks);
            in_expr(rhs, within, looks);
        }
    }
}

fn is_constant(expr: &FieldExpr) -> bool {
    let mut constant = true;
    expr.visit_fields(&mut |_| constant = false);
    constant
}

/// Returns the value that is shown of `field` for a span. If several events or links fit, it is the
/// last one that has a value.
pub fn shown(field: &FieldRef, looks: &[Look<'_>], trace: &Trace<'_>, at: usize) -> Option<Value> {
    let looks: Vec<&Look<'_>> = looks.iter().filter(|look| look.field == field).collect();
    let all = places(trace, at, &FieldExpr::Field(field.clone()));
    let values: Vec<Value> = all.iter().filter_map(|place| shown_at(&looks, place)).collect();
    values.iter().rfind(|value| !matches!(value, Value::Nil)).or(values.last()).cloned()
}

/// Returns the value that is shown of a field at one place. If the query reads the field without a
/// condition, it is the whole value. Otherwise it is the part that satisfies the first condition
/// that holds.
fn shown_at(looks: &[&Look<'_>], place: &Place<'_>) -> Option<Value> {
    let whole = looks
        .iter()
        .find(|look| matches!(look.how, How::AsItIs))
        .map(|look| read(look.field, place));
    whole
        .filter(|value| !matches!(value, Value::Nil))
        .or_else(|| looks.iter().find_map(|look| part(look, place)))
}

/// Returns the part of a field's value that satisfies the condition at one place of the query.
fn part(look: &Look<'_>, place: &Place<'_>) -> Option<Value> {
    let field = FieldExpr::Field(look.field.clone());
    if let How::Missing = look.how {
        let nowhere = (reads_event(look.field) && place.event.is_none())
            || (reads_link(look.field) && place.link.is_none());
        return (!nowhere && matches!(read(look.field, place), Value::Nil)).then_some(Value::Nil);
    }
    let fits = |value: &Value| match look.how {
        How::AsItIs | How::Present | How::Missing => !matches!(value, Value::Nil),
        How::Compared(op, constant) => {
            compare_of(op, &field, value, constant, &evaluate(constant, place))
        }
        How::Matched(negated, pattern) => matches_pattern(&field, negated, value, pattern),
    };
    match all_values(&field, place).into_iter().find(fits)? {
        Value::Array(elements) => elements.into_iter().find(fits),
        value => Some(value),
    }
}

/// Returns true if the answer has a separate member for the field, so that it is not among the
/// attributes of a span.
pub fn has_a_place_of_its_own(field: &FieldRef) -> bool {
    use Intrinsic as I;
    matches!(
        field,
        FieldRef::Intrinsic(
            I::Name
                | I::Duration
                | I::TraceId
                | I::SpanId
                | I::TraceDuration
                | I::RootName
                | I::RootService
        )
    )
}
