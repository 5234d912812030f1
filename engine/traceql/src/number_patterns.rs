//! Finds patterns that list numbers, such as `span.customer =~ "4|100"`. A variable of a dashboard
//! with several values becomes such a pattern, but patterns match only text.

use super::ast::{
    FieldExpr, FieldRef, MetricsExpr, Pipeline, Query, QueryBody, SpansetExpr, Stage,
};
use super::pattern::alternatives;

/// A pattern that lists numbers.
#[derive(Debug, PartialEq)]
pub struct NumberPattern {
    /// The attribute that is matched.
    pub field: FieldRef,
    /// The start of the same condition for numbers, such as `.a = 4 || .a = 100`.
    pub comparisons: String,
}

/// The most numbers in [`NumberPattern::comparisons`].
const SHOWN_MAX: usize = 3;

impl Query {
    /// Returns the patterns in the filters of this query that list numbers.
    pub fn number_patterns(&self) -> Vec<NumberPattern> {
        let mut found = Vec::new();
        match &self.body {
            QueryBody::Search(pipeline) => in_pipeline(pipeline, &mut found),
            QueryBody::Metrics(metrics) => in_metrics(metrics, &mut found),
        }
        found
    }
}

fn in_metrics(metrics: &MetricsExpr, found: &mut Vec<NumberPattern>) {
    match metrics {
        MetricsExpr::Scalar(_) => {}
        MetricsExpr::SecondStages { input, .. } => in_metrics(input, found),
        MetricsExpr::Binary { lhs, rhs, .. } => {
            in_metrics(lhs, found);
            in_metrics(rhs, found);
        }
        MetricsExpr::Pipeline { pipeline, .. } => in_pipeline(pipeline, found),
    }
}

fn in_pipeline(pipeline: &Pipeline, found: &mut Vec<NumberPattern>) {
    for stage in &pipeline.stages {
        if let Stage::Spansets(spansets) = stage {
            in_spansets(spansets, found);
        }
    }
}

fn in_spansets(spansets: &SpansetExpr, found: &mut Vec<NumberPattern>) {
    match spansets {
        SpansetExpr::Filter(filter) => in_filter(filter, found),
        SpansetExpr::Pipeline(pipeline) => in_pipeline(pipeline, found),
        SpansetExpr::Binary { lhs, rhs, .. } => {
            in_spansets(lhs, found);
            in_spansets(rhs, found);
        }
    }
}

fn in_filter(filter: &FieldExpr, found: &mut Vec<NumberPattern>) {
    match filter {
        FieldExpr::And(lhs, rhs) | FieldExpr::Or(lhs, rhs) => {
            in_filter(lhs, found);
            in_filter(rhs, found);
        }
        FieldExpr::Match { lhs, pattern, negated } => {
            let FieldExpr::Field(field @ FieldRef::Attribute { .. }) = &**lhs else { return };
            let numbers: Vec<String> =
                alternatives(pattern).map(|text| text.replace('\\', "")).collect();
            if numbers.iter().all(|number| number.parse().is_ok_and(f64::is_finite)) {
                let (compare, join) = if *negated { ("!=", " && ") } else { ("=", " || ") };
                let shown = numbers.iter().take(SHOWN_MAX);
                let mut shown: Vec<_> =
                    shown.map(|number| format!("{field} {compare} {number}")).collect();
                shown.extend((numbers.len() > SHOWN_MAX).then(|| "...".to_owned()));
                found.push(NumberPattern { field: field.clone(), comparisons: shown.join(join) });
            }
        }
        _ => {}
    }
}
