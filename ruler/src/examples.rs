//! Writes the searches that find a trace for an alert.
//!
//! For a series, the search is the pipeline of the query's first operand, such as the numerator of
//! a ratio, with a filter for the series' labels.

use skein_proto::otlp::common::v1::{KeyValue, any_value::Value};
use skein_traceql::{
    CompareOp, FieldRef, Intrinsic, MetricsExpr, MetricsFunction, OverTime, Pipeline, QueryBody,
    SecondStage, Static,
};

use crate::rule::Expression;

/// Returns searches for a trace that shows a result with these `fields`. The best one comes first.
pub(crate) fn searches(expression: &Expression, fields: &[KeyValue]) -> Vec<String> {
    match expression {
        Expression::Search(query) => vec![query.clone()],
        Expression::Metrics(query) => of_series(query, fields).unwrap_or_default(),
        Expression::Sql(_) | Expression::Changes(_) => Vec::new(),
    }
}

fn of_series(query: &str, fields: &[KeyValue]) -> Option<Vec<String>> {
    let QueryBody::Metrics(query) = skein_traceql::parse(query).ok()?.body else { return None };
    let (pipeline, function) = first_operand(&query)?;
    let mut search = pipeline.to_string();
    for field in function.by() {
        let label = fields.iter().find(|label| label.key == field.to_string());
        let value = label.and_then(|label| label.value.as_ref()?.value.as_ref());
        search += &format!(" | {{ {} }}", condition(field, value)?);
    }
    // A quantile is an estimate, so it can pass a threshold that no span passes.
    let beyond = beyond_threshold(&query).map(|condition| format!("{search} | {{ {condition} }}"));
    let is_valid = |search: &String| skein_traceql::parse(search).is_ok();
    Some(beyond.into_iter().chain([search]).filter(is_valid).collect())
}

fn first_operand(query: &MetricsExpr) -> Option<(&Pipeline, &MetricsFunction)> {
    match query {
        MetricsExpr::Pipeline { pipeline, function } => Some((pipeline, function)),
        MetricsExpr::Scalar(_) => None,
        MetricsExpr::Binary { lhs, rhs, .. } => first_operand(lhs).or_else(|| first_operand(rhs)),
        MetricsExpr::SecondStages { input, .. } => first_operand(input),
    }
}

/// Returns the condition for the spans of a series with this label, or None if TraceQL has none.
fn condition(field: &FieldRef, value: Option<&Value>) -> Option<String> {
    let is_word = is_duration(field)
        || matches!(field, FieldRef::Intrinsic(Intrinsic::Status | Intrinsic::Kind));
    let literal = match value {
        None => Static::Nil,
        // A series shows a missing value as this text.
        Some(Value::StringValue(text)) if text == "nil" => Static::Nil,
        Some(Value::StringValue(text)) if is_word => return Some(format!("{field} = {text}")),
        Some(Value::StringValue(text)) => Static::String(text.as_str().into()),
        Some(Value::IntValue(value)) => Static::Int(*value),
        Some(Value::DoubleValue(value)) => Static::Float(*value),
        Some(Value::BoolValue(value)) => Static::Bool(*value),
        // A filter for a list matches if one of its items does.
        Some(Value::ArrayValue(list)) => {
            return condition(field, list.values.first()?.value.as_ref());
        }
        Some(_) => return None,
    };
    Some(format!("{field} = {literal}"))
}

fn is_duration(field: &FieldRef) -> bool {
    use Intrinsic::{Duration, EventTimeSinceStart, TraceDuration};
    matches!(field, FieldRef::Intrinsic(Duration | TraceDuration | EventTimeSinceStart))
}

/// If the query compares a quantile, mean or extreme of a field with a threshold, returns the
/// condition for spans that pass this threshold themselves.
fn beyond_threshold(query: &MetricsExpr) -> Option<String> {
    use OverTime::{Avg, Max, Min};
    let MetricsExpr::SecondStages { input, stages } = query else { return None };
    let MetricsExpr::Pipeline { function, .. } = &**input else { return None };
    let (MetricsFunction::QuantileOverTime { field, .. }
    | MetricsFunction::OverTime { function: Avg | Max | Min, field, .. }) = function
    else {
        return None;
    };
    let (op, value) = stages.iter().find_map(|stage| match stage {
        SecondStage::Filter { op, value } if *op != CompareOp::Eq => Some((op, value)),
        _ => None,
    })?;
    // Series have durations in seconds.
    let value = match *value {
        Static::Int(seconds) if is_duration(field) => {
            Static::Duration(seconds.saturating_mul(1_000_000_000))
        }
        Static::Float(seconds) if is_duration(field) => Static::Duration((seconds * 1e9) as i64),
        _ => value.clone(),
    };
    Some(format!("{field} {} {value}", op.as_str()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::doubles::field;

    fn assert_searches(query: &str, fields: &[KeyValue], expected: &[&str]) {
        let parsed = |text: &str| skein_traceql::parse(text).unwrap();
        let found = searches(&Expression::Metrics(query.to_owned()), fields);
        let is_same = found.iter().map(|it| parsed(it)).eq(expected.iter().map(|it| parsed(it)));
        assert!(is_same, "{query}: {found:?}");
    }

    #[test]
    fn a_ratio_is_shown_by_a_span_of_its_numerator_with_the_labels_of_the_series() {
        let by = "by (name, kind, span.code, span.zone)";
        let fields = [
            field("name", Value::StringValue("say \"hi\"".to_owned())),
            field("kind", Value::StringValue("server".to_owned())),
            field("span.code", Value::IntValue(500)),
        ];
        assert_searches(
            &format!("({{ status = error }} | rate() {by}) / ({{ }} | rate() {by}) > 0.05"),
            &fields,
            &[
                r#"{ status = error } | { name = "say \"hi\"" } | { kind = server } | { span.code = 500 } | { span.zone = nil }"#,
            ],
        );
    }

    #[test]
    fn a_high_quantile_is_shown_by_a_slow_span_if_there_is_one() {
        for threshold in ["0.5", "500ms"] {
            let query = format!("{{ .a }} | quantile_over_time(duration, .99) > {threshold}");
            let fields = [field("p", Value::DoubleValue(0.99))];
            assert_searches(&query, &fields, &["{ .a } | { duration > 500ms }", "{ .a }"]);
        }
        assert_searches("{ .a } | sum_over_time(duration) > 60", &[], &["{ .a }"]);
    }
}
