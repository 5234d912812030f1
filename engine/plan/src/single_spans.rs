//! Tells which conditions and queries look at one span at a time. For these it does not matter whether
//! the other spans of its trace are in the same source.

use skein_series::{detail::Detail, evaluate::distinct_operands};
use skein_traceql::{
    QueryBody,
    ast::{
        CompareOp, FieldExpr, FieldRef, Intrinsic, MetricsExpr, MetricsFunction, Pipeline,
        SpansetExpr, SpansetOp, Stage, Static,
    },
};

/// Returns true if no operand of a metrics query needs whole traces.
pub fn counts_single_spans(query: &MetricsExpr, detail: &Detail) -> bool {
    let of_function = |function: &MetricsFunction| match function {
        // It also compares the roots of traces and the numbers of children.
        MetricsFunction::Compare { .. } => false,
        MetricsFunction::OverTime { field, .. }
        | MetricsFunction::QuantileOverTime { field, .. } => is_of_span(field),
        _ => true,
    };
    // Traces are sampled whole, so the variance of an estimate is summed up by trace.
    !detail.confidence
        && distinct_operands(query).into_iter().all(|(_, (pipeline, function))| {
            keeps_single_spans(pipeline)
                && of_function(function)
                && function.by().iter().all(is_of_span)
        })
}

/// Returns true for a `compare()` that chooses and selects each span by itself.
pub(super) fn compares_single_spans(query: &MetricsExpr) -> bool {
    distinct_operands(query).into_iter().all(|(_, (pipeline, function))| {
        keeps_single_spans(pipeline)
            && matches!(function, MetricsFunction::Compare { selection, .. } if reads_one_span(selection))
    })
}

/// Returns true if `query` is a search that keeps or drops each span by itself.
pub fn finds_single_spans(query: &str) -> bool {
    let body = skein_traceql::parse(query).map(|it| it.body);
    matches!(body, Ok(QueryBody::Search(pipeline)) if keeps_single_spans(&pipeline))
}

/// Returns true if `pipeline` keeps or drops each span by itself.
pub fn keeps_single_spans(pipeline: &Pipeline) -> bool {
    fn is_union(expr: &SpansetExpr) -> bool {
        match expr {
            SpansetExpr::Filter(filter) => reads_one_span(filter),
            SpansetExpr::Binary { op: SpansetOp::Or, lhs, rhs } => is_union(lhs) && is_union(rhs),
            _ => false,
        }
    }
    pipeline.stages.iter().all(|stage| match stage {
        Stage::Spansets(SpansetExpr::Filter(filter)) => {
            terms_of(filter).into_iter().all(is_span_term)
        }
        Stage::Spansets(expr) => is_union(expr),
        Stage::Select(fields) => fields.iter().all(is_of_span),
        Stage::By(_) | Stage::Aggregate(_) | Stage::Coalesce => false,
    })
}

/// Returns conditions on single spans, one of which holds wherever `filter` does. Returns None if
/// there are none that rule out a span.
pub(super) fn span_conditions(filter: &FieldExpr) -> Option<Vec<FieldExpr>> {
    if let FieldExpr::Or(one, other) = filter {
        return Some([span_conditions(one)?, span_conditions(other)?].concat());
    }
    let terms = terms_of(filter)
        .into_iter()
        .filter(|it| is_span_term(it) && !matches!(it, FieldExpr::Literal(_)));
    Some(vec![terms.cloned().reduce(|all, term| FieldExpr::And(Box::new(all), Box::new(term)))?])
}

fn terms_of(filter: &FieldExpr) -> Vec<&FieldExpr> {
    match filter {
        FieldExpr::And(one, other) => [terms_of(one), terms_of(other)].concat(),
        term => vec![term],
    }
}

fn is_span_term(term: &FieldExpr) -> bool {
    reads_one_span(term) || asks_for_roots(term)
}

/// Grafana selects root spans with `nestedSetParent < 0`. They are the spans without a parent id.
fn asks_for_roots(term: &FieldExpr) -> bool {
    let FieldExpr::Compare { op, lhs, rhs } = term else { return false };
    **lhs == FieldExpr::Field(FieldRef::Intrinsic(Intrinsic::NestedSetParent))
        && matches!(
            (op, &**rhs),
            (CompareOp::Lt, FieldExpr::Literal(Static::Int(0)))
                | (CompareOp::Eq | CompareOp::Le, FieldExpr::Literal(Static::Int(-1)))
        )
}

fn reads_one_span(expr: &FieldExpr) -> bool {
    let mut all = true;
    expr.visit_fields(&mut |field| all &= is_of_span(field));
    all
}

fn is_of_span(field: &FieldRef) -> bool {
    use Intrinsic::*;
    let FieldRef::Intrinsic(intrinsic) = field else { return true };
    match intrinsic {
        ChildCount | NestedSetLeft | NestedSetRight | NestedSetParent | Parent | RootName
        | RootService | TraceDuration => false,
        Name
        | Duration
        | Status
        | StatusMessage
        | Kind
        | SpanId
        | ParentId
        | TraceId
        | EventName
        | EventTimeSinceStart
        | LinkTraceId
        | LinkSpanId
        | InstrumentationName
        | InstrumentationVersion => true,
    }
}
