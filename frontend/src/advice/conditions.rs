//! Takes a query apart into its searches and their conditions, and changes one of the conditions.

use skein_traceql::{
    CompareOp, FieldExpr, FieldRef, Form, MetricsExpr, MetricsFunction, Pipeline, Query, QueryBody,
    SpansetExpr, SpansetOp, Stage, Static,
};

/// The condition that all spans meet.
pub(super) const TRUE: FieldExpr = FieldExpr::Literal(Static::Bool(true));

/// Returns the operands of a query, each with its metrics function. A search is its only operand.
pub(super) fn operands_of(query: &Query) -> Vec<(&Pipeline, Option<&MetricsFunction>)> {
    let mut open = match &query.body {
        QueryBody::Search(pipeline) => return vec![(pipeline, None)],
        QueryBody::Metrics(metrics) => vec![metrics],
    };
    let mut operands = Vec::new();
    while let Some(metrics) = open.pop() {
        match metrics {
            MetricsExpr::Pipeline { pipeline, function } => {
                operands.push((pipeline, Some(function)));
            }
            MetricsExpr::SecondStages { input, .. } => open.push(input),
            MetricsExpr::Binary { lhs, rhs, .. } => open.extend([&**rhs, &**lhs]),
            MetricsExpr::Scalar(_) => {}
        }
    }
    operands
}

/// Returns the searches that must have matches if `query` is to have a result.
pub(super) fn searches_of(query: &Query) -> Vec<Pipeline> {
    let search = |(pipeline, function): (&Pipeline, Option<&MetricsFunction>)| {
        let mut pipeline = pipeline.clone();
        if let Some(MetricsFunction::Compare { selection, .. }) = function {
            pipeline.stages.push(Stage::Spansets(SpansetExpr::Filter(selection.clone())));
        }
        pipeline
    };
    operands_of(query).into_iter().map(search).collect()
}

/// Returns the conditions that must all be met, though not always by the same span.
pub(super) fn conditions_of(pipeline: &Pipeline) -> Vec<&FieldExpr> {
    let mut found = Vec::new();
    for stage in &pipeline.stages {
        if let Stage::Spansets(spansets) = stage {
            of_spansets(spansets, &mut found);
        }
    }
    found
}

fn of_spansets<'a>(spansets: &'a SpansetExpr, found: &mut Vec<&'a FieldExpr>) {
    match spansets {
        SpansetExpr::Filter(expr) => of_filter(expr, found),
        SpansetExpr::Pipeline(pipeline) => found.extend(conditions_of(pipeline)),
        SpansetExpr::Binary { op: SpansetOp::Or, .. } => {}
        // `{ a } !> { b }` also matches if no span meets `a`.
        SpansetExpr::Binary {
            op: SpansetOp::Structural { form: Form::Negated, .. }, rhs, ..
        } => of_spansets(rhs, found),
        SpansetExpr::Binary { lhs, rhs, .. } => {
            of_spansets(lhs, found);
            of_spansets(rhs, found);
        }
    }
}

fn of_filter<'a>(expr: &'a FieldExpr, found: &mut Vec<&'a FieldExpr>) {
    match expr {
        FieldExpr::And(lhs, rhs) => {
            of_filter(lhs, found);
            of_filter(rhs, found);
        }
        FieldExpr::Literal(_) => {}
        condition => found.push(condition),
    }
}

/// Returns the field that a condition is about, and the value that it has to equal, if any.
pub(super) fn comparison(condition: &FieldExpr) -> Option<(&FieldRef, Option<&Static>)> {
    match condition {
        FieldExpr::Compare { op, lhs, rhs } => match (&**lhs, &**rhs) {
            (FieldExpr::Field(field), FieldExpr::Literal(value))
            | (FieldExpr::Literal(value), FieldExpr::Field(field)) => {
                Some((field, (*op == CompareOp::Eq).then_some(value)))
            }
            _ => None,
        },
        FieldExpr::Match { lhs: inner, .. } | FieldExpr::Exists(inner) => match &**inner {
            FieldExpr::Field(field) => Some((field, None)),
            _ => None,
        },
        FieldExpr::Field(field) => Some((field, None)),
        _ => None,
    }
}

/// Returns a condition that [`comparison`] understands, changed to be about `field`.
pub(super) fn with_field(condition: &FieldExpr, field: &FieldRef) -> FieldExpr {
    let changed = |inner: &FieldExpr| Box::new(with_field(inner, field));
    match condition {
        FieldExpr::Field(_) => FieldExpr::Field(field.clone()),
        FieldExpr::Exists(inner) => FieldExpr::Exists(changed(inner)),
        FieldExpr::Compare { op, lhs, rhs } => {
            FieldExpr::Compare { op: *op, lhs: changed(lhs), rhs: changed(rhs) }
        }
        FieldExpr::Match { negated, lhs, pattern } => {
            FieldExpr::Match { negated: *negated, lhs: changed(lhs), pattern: pattern.clone() }
        }
        other => other.clone(),
    }
}

/// Puts the condition `new` in the place of `old`. [`TRUE`] removes a condition.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) old: &'a FieldExpr,
    pub(super) new: &'a FieldExpr,
}

impl Change<'_> {
    /// Returns the text of the changed query.
    pub(super) fn of_query(self, query: &Query) -> String {
        let mut query = query.clone();
        match &mut query.body {
            QueryBody::Search(pipeline) => self.in_pipeline(pipeline),
            QueryBody::Metrics(metrics) => self.in_metrics(metrics),
        }
        query.to_string()
    }

    /// Returns the text of the changed search.
    pub(super) fn of_search(self, pipeline: &Pipeline) -> String {
        let mut pipeline = pipeline.clone();
        self.in_pipeline(&mut pipeline);
        pipeline.to_string()
    }

    fn in_metrics(self, metrics: &mut MetricsExpr) {
        match metrics {
            MetricsExpr::Pipeline { pipeline, function } => {
                self.in_pipeline(pipeline);
                if let MetricsFunction::Compare { selection, .. } = function {
                    self.in_filter(selection);
                }
            }
            MetricsExpr::SecondStages { input, .. } => self.in_metrics(input),
            MetricsExpr::Binary { lhs, rhs, .. } => {
                self.in_metrics(lhs);
                self.in_metrics(rhs);
            }
            MetricsExpr::Scalar(_) => {}
        }
    }

    fn in_pipeline(self, pipeline: &mut Pipeline) {
        for stage in &mut pipeline.stages {
            if let Stage::Spansets(spansets) = stage {
                self.in_spansets(spansets);
            }
        }
    }

    fn in_spansets(self, spansets: &mut SpansetExpr) {
        match spansets {
            SpansetExpr::Filter(filter) => self.in_filter(filter),
            SpansetExpr::Pipeline(pipeline) => self.in_pipeline(pipeline),
            SpansetExpr::Binary { lhs, rhs, .. } => {
                self.in_spansets(lhs);
                self.in_spansets(rhs);
            }
        }
    }

    fn in_filter(self, filter: &mut FieldExpr) {
        if *filter == *self.old {
            *filter = self.new.clone();
        } else if let FieldExpr::And(lhs, rhs) = filter {
            self.in_filter(lhs);
            self.in_filter(rhs);
            if **lhs == TRUE {
                *filter = std::mem::replace(&mut **rhs, TRUE);
            } else if **rhs == TRUE {
                *filter = std::mem::replace(&mut **lhs, TRUE);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_traceql::{parse, parse_span_filter};

    use super::*;

    fn conditions(query: &str) -> Vec<String> {
        let searches = searches_of(&parse(query).unwrap());
        searches.iter().flat_map(conditions_of).map(ToString::to_string).collect()
    }

    #[test]
    fn only_conditions_that_must_be_met_count() {
        assert_eq!(conditions("{ .a = 1 && (.b || .c) && .d }"), [".a = 1", ".b || .c", ".d"]);
        assert_eq!(conditions("{ .a } >> { .b } | count() > 2"), [".a", ".b"]);
        assert_eq!(conditions("{ .a } !> { .b }"), [".b"]);
        assert_eq!(conditions("{ .a } | compare({ .b })"), [".a", ".b"]);
        assert_eq!(conditions("({ .a } | rate()) / ({ .b } | rate())"), [".a", ".b"]);
        assert!(conditions("({ .a } || { .b }) | rate()").is_empty());
        assert!(conditions("{ } | rate() | topk(3)").is_empty());
    }

    #[test]
    fn a_change_touches_only_its_condition() {
        let check = |query: &str, new: &FieldExpr, expected: &str| {
            let old = parse_span_filter("{ .a = 1 }").unwrap();
            let changed = Change { old: &old, new }.of_query(&parse(query).unwrap());
            assert_eq!(parse(&changed).unwrap(), parse(expected).unwrap(), "{changed}");
        };
        let two = parse_span_filter("{ .a = 2 }").unwrap();
        check("{ .a = 10 && .a = 1 } | rate()", &two, "{ .a = 10 && .a = 2 } | rate()");
        check("{ .b && .a = 1 && .c }", &TRUE, "{ .b && .c }");
        check("{ .a = 1 } >> { .b }", &TRUE, "{ } >> { .b }");
        check("{ } | compare({ .a = 1 })", &two, "{ } | compare({ .a = 2 })");
    }
}
