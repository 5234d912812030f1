//! Describes a metrics query for its chart.

use serde::Serialize;
use skein_traceql::{
    ArithOp, CompareOp, FieldRef, Intrinsic, MetricsExpr, MetricsFunction, OverTime, Query,
    QueryBody, SecondStage, Static,
};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outline {
    /// The labels that are fields of spans. A series lacks those that are nil.
    by: Vec<String>,
    /// Whether the values are seconds.
    is_duration: bool,
    /// Whether the sum of the series means anything.
    is_additive: bool,
    /// The values of the comparisons at its end. Durations are seconds.
    thresholds: Vec<f64>,
    without_thresholds: String,
    /// The query with the threshold of the request instead.
    with_threshold: Option<String>,
}

impl Outline {
    /// Returns None for a search.
    pub(super) fn of(query: &Query, above: Option<f64>) -> Option<Self> {
        let QueryBody::Metrics(metrics) = &query.body else { return None };
        let (bare, thresholds) = split_thresholds(metrics);
        let text = |metrics: MetricsExpr| {
            Query { body: QueryBody::Metrics(metrics), hints: query.hints.clone() }.to_string()
        };
        Some(Self {
            by: grouping(metrics).iter().map(ToString::to_string).collect(),
            is_duration: power_of_seconds(metrics) == 1,
            is_additive: is_additive(metrics),
            thresholds,
            with_threshold: above.map(|value| text(with_threshold(bare.clone(), value))),
            without_thresholds: text(bare),
        })
    }
}

fn with_threshold(metrics: MetricsExpr, value: f64) -> MetricsExpr {
    let (input, mut stages) = match metrics {
        MetricsExpr::SecondStages { input, stages } => (input, stages),
        other => (Box::new(other), Vec::new()),
    };
    stages.push(SecondStage::Filter { op: CompareOp::Gt, value: Static::Float(value) });
    MetricsExpr::SecondStages { input, stages }
}

fn split_thresholds(metrics: &MetricsExpr) -> (MetricsExpr, Vec<f64>) {
    let MetricsExpr::SecondStages { input, stages } = metrics else {
        return (metrics.clone(), Vec::new());
    };
    let threshold = |stage: &SecondStage| match stage {
        SecondStage::Filter { value: Static::Int(number), .. } => Some(*number as f64),
        SecondStage::Filter { value: Static::Float(number), .. } => Some(*number),
        SecondStage::Filter { value: Static::Duration(nanos), .. } => Some(*nanos as f64 / 1e9),
        _ => None,
    };
    let mut thresholds: Vec<f64> = stages.iter().rev().map_while(threshold).collect();
    thresholds.reverse();
    let bare = match &stages[..stages.len() - thresholds.len()] {
        [] => MetricsExpr::clone(input),
        kept => MetricsExpr::SecondStages { input: input.clone(), stages: kept.to_vec() },
    };
    (bare, thresholds)
}

fn grouping(metrics: &MetricsExpr) -> &[FieldRef] {
    match metrics {
        MetricsExpr::Pipeline { function, .. } => function.by(),
        MetricsExpr::Scalar(_) => &[],
        MetricsExpr::SecondStages { input, .. } => grouping(input),
        MetricsExpr::Binary { lhs, rhs, .. } => match grouping(lhs) {
            [] => grouping(rhs),
            fields => fields,
        },
    }
}

/// Returns 1 for a duration, and 0 for a plain number such as a ratio of durations.
fn power_of_seconds(metrics: &MetricsExpr) -> i32 {
    use Intrinsic::{Duration, EventTimeSinceStart, TraceDuration};
    match metrics {
        MetricsExpr::Pipeline {
            function:
                MetricsFunction::OverTime { field, .. }
                | MetricsFunction::QuantileOverTime { field, .. },
            ..
        } => i32::from(matches!(
            field,
            FieldRef::Intrinsic(Duration | TraceDuration | EventTimeSinceStart)
        )),
        MetricsExpr::Pipeline { .. } | MetricsExpr::Scalar(_) => 0,
        MetricsExpr::SecondStages { input, .. } => power_of_seconds(input),
        MetricsExpr::Binary { op, lhs, rhs } => match op {
            ArithOp::Mul => power_of_seconds(lhs) + power_of_seconds(rhs),
            ArithOp::Div => power_of_seconds(lhs) - power_of_seconds(rhs),
            _ => power_of_seconds(lhs).max(power_of_seconds(rhs)),
        },
    }
}

fn is_additive(metrics: &MetricsExpr) -> bool {
    let is_scalar = |operand: &MetricsExpr| matches!(operand, MetricsExpr::Scalar(_));
    match metrics {
        MetricsExpr::Pipeline { function, .. } => matches!(
            function,
            MetricsFunction::Rate { .. }
                | MetricsFunction::CountOverTime { .. }
                | MetricsFunction::OverTime { function: OverTime::Sum | OverTime::Histogram, .. }
        ),
        MetricsExpr::Scalar(_) => false,
        MetricsExpr::SecondStages { input, .. } => is_additive(input),
        MetricsExpr::Binary { op, lhs, rhs } => match op {
            ArithOp::Mul if is_scalar(lhs) => is_additive(rhs),
            ArithOp::Mul | ArithOp::Div => is_scalar(rhs) && is_additive(lhs),
            _ => is_additive(lhs) && is_additive(rhs),
        },
    }
}
