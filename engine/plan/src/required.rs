//! Finds the conditions of a query that the index segments can look up: `key = value`, substrings
//! and links, and the span filters that rollup tables and trace durations can rule out.

use skein_source::{indexed::Required, probes::Alternatives};
use skein_summary::{
    substrings::{evenly_spaced, term_probes},
    values::term_hash,
};
use skein_traceql::{
    CompareOp, FieldExpr, FieldRef, Form, Intrinsic, Pipeline, SpansetExpr, SpansetOp, Stage,
    Static,
};

/// The most lists of values that are looked up. Each value costs two requests per index segment.
const LISTS_MAX: usize = 4;
/// The most values of one list, which come from `||` or from `IN`.
const VALUES_MAX: usize = 16;

/// The most probes for substrings and links, unless there are more alternatives than this.
const PROBES_MAX: usize = 32;

/// A trace has one value of each list.
type Lists<T> = Vec<Vec<T>>;
/// Returns the list of a single comparison or match, if it has one.
type OfTerm<T> = fn(&FieldExpr) -> Option<Vec<T>>;

/// Returns the values that a trace must have to match both `pipeline` and `filter`.
pub fn required_by(pipeline: Option<&Pipeline>, filter: Option<&FieldExpr>) -> Required {
    let mut probes: Vec<Alternatives> = shortest_lists(pipeline, filter, term_probes);
    let alternatives: usize = probes.iter().map(Vec::len).sum();
    for all in probes.iter_mut().flatten() {
        *all = evenly_spaced(all, (PROBES_MAX / alternatives).max(1));
    }
    Required { values: shortest_lists(pipeline, filter, of_equality), probes, traces: None }
}

fn shortest_lists<T: Clone>(
    pipeline: Option<&Pipeline>,
    filter: Option<&FieldExpr>,
    of_term: OfTerm<T>,
) -> Lists<T> {
    let mut lists = pipeline.map(|it| of_pipeline(it, of_term)).unwrap_or_default();
    lists.extend(filter.map(|it| of_filter(it, of_term)).unwrap_or_default());
    lists.sort_by_key(Vec::len);
    lists.truncate(LISTS_MAX);
    lists
}

fn of_pipeline<T: Clone>(pipeline: &Pipeline, of_term: OfTerm<T>) -> Lists<T> {
    let of_stage = |stage: &Stage| match stage {
        Stage::Spansets(expr) => of_spansets(expr, of_term),
        _ => Lists::new(),
    };
    pipeline.stages.iter().flat_map(of_stage).collect()
}

fn of_spansets<T: Clone>(expr: &SpansetExpr, of_term: OfTerm<T>) -> Lists<T> {
    match expr {
        SpansetExpr::Filter(filter) => of_filter(filter, of_term),
        SpansetExpr::Pipeline(pipeline) => of_pipeline(pipeline, of_term),
        SpansetExpr::Binary { op, lhs, rhs } => match op {
            SpansetOp::Or => either(of_spansets(lhs, of_term), of_spansets(rhs, of_term)),
            // `{ a } !> { b }` also finds the spans of `b` if there is no `a` at all.
            SpansetOp::Structural { form: Form::Negated, .. } => of_spansets(rhs, of_term),
            SpansetOp::And | SpansetOp::Structural { .. } => {
                [of_spansets(lhs, of_term), of_spansets(rhs, of_term)].concat()
            }
        },
    }
}

fn of_filter<T: Clone>(filter: &FieldExpr, of_term: OfTerm<T>) -> Lists<T> {
    match filter {
        FieldExpr::And(lhs, rhs) => [of_filter(lhs, of_term), of_filter(rhs, of_term)].concat(),
        FieldExpr::Or(lhs, rhs) => either(of_filter(lhs, of_term), of_filter(rhs, of_term)),
        term => of_term(term).into_iter().collect(),
    }
}

fn of_equality(term: &FieldExpr) -> Option<Vec<u64>> {
    let FieldExpr::Compare { op: CompareOp::Eq, lhs, rhs } = term else { return None };
    match (&**lhs, &**rhs) {
        (FieldExpr::Field(field), FieldExpr::Literal(literal))
        | (FieldExpr::Literal(literal), FieldExpr::Field(field)) => {
            term_hash(field, literal).map(|hash| vec![hash])
        }
        _ => None,
    }
}

/// Returns a condition that holds if one of the two sides does.
fn either<T: Clone>(one: Lists<T>, other: Lists<T>) -> Lists<T> {
    let shortest = |lists: Lists<T>| lists.into_iter().min_by_key(Vec::len);
    let both = shortest(one).zip(shortest(other)).map(|(one, other)| [one, other].concat());
    both.filter(|values| values.len() <= VALUES_MAX).into_iter().collect()
}

/// Returns filters that each have a matching span in every trace that `pipeline` finds.
pub fn span_filters_of(pipeline: &Pipeline) -> Vec<FieldExpr> {
    let of_stage = |stage: &Stage| match stage {
        Stage::Spansets(expr) => span_filters_in(expr),
        _ => Vec::new(),
    };
    pipeline.stages.iter().flat_map(of_stage).collect()
}

fn span_filters_in(expr: &SpansetExpr) -> Vec<FieldExpr> {
    match expr {
        SpansetExpr::Filter(filter) => vec![filter.clone()],
        SpansetExpr::Pipeline(pipeline) => span_filters_of(pipeline),
        SpansetExpr::Binary { op, lhs, rhs } => {
            let (mut left, mut right) = (span_filters_in(lhs), span_filters_in(rhs));
            match op {
                SpansetOp::Or => match (left.pop(), right.pop()) {
                    (Some(one), Some(other)) => vec![FieldExpr::Or(Box::new(one), Box::new(other))],
                    _ => Vec::new(),
                },
                SpansetOp::Structural { form: Form::Negated, .. } => right,
                SpansetOp::And | SpansetOp::Structural { .. } => {
                    left.append(&mut right);
                    left
                }
            }
        }
    }
}

/// Returns a lower bound for the duration of a trace with a span that passes `filter`.
pub(super) fn shortest_trace_nanos(filter: &FieldExpr) -> u64 {
    match filter {
        FieldExpr::And(lhs, rhs) => shortest_trace_nanos(lhs).max(shortest_trace_nanos(rhs)),
        FieldExpr::Or(lhs, rhs) => shortest_trace_nanos(lhs).min(shortest_trace_nanos(rhs)),
        FieldExpr::Compare { op: CompareOp::Gt | CompareOp::Ge, lhs, rhs } => {
            match (&**lhs, &**rhs) {
                (
                    FieldExpr::Field(FieldRef::Intrinsic(Intrinsic::TraceDuration)),
                    FieldExpr::Literal(Static::Duration(nanos)),
                ) => u64::try_from(*nanos).unwrap_or(0),
                _ => 0,
            }
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_traceql::QueryBody;

    use super::*;

    #[test]
    fn only_conditions_that_every_match_fulfils_are_looked_up() {
        for (query, lengths) in [
            (r#"{ span.a = "x" && resource.b = 1 }"#, &[1, 1][..]),
            (r#"{ span.a = "x" || span.a = "y" }"#, &[2]),
            (r#"{ span.a = "x" || status = error }"#, &[]),
            (r#"{ span.a != "x" }"#, &[]),
            (r#"{ !(span.a = "x") }"#, &[]),
            (r#"{ span.a = "x" } >> { span.b = "y" } | count() > 1"#, &[1, 1]),
            (r#"{ span.a = "x" } !> { }"#, &[]),
            (r#"{ span.a = "x" } || { span.b = "y" }"#, &[2]),
            (r#"{ span.a = "x" } || { }"#, &[]),
        ] {
            let QueryBody::Search(pipeline) = skein_traceql::parse(query).unwrap().body else {
                panic!("{query} is no search");
            };
            let found = required_by(Some(&pipeline), None).values;
            assert_eq!(found.iter().map(Vec::len).collect::<Vec<_>>(), lengths, "{query}");
        }
    }
}
