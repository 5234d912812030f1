//! Evaluates a whole metrics query: functions over pipelines, second stages, and arithmetic.

use std::cmp::Ordering;

use skein_traceql::{ArithOp, CompareOp, MetricsExpr, MetricsFunction, SecondStage, Static};

use super::{
    Copies,
    functions::{Choice, apply, counted},
    series::{Labels, NAME, Point, Series},
    times::Grid,
};
use crate::naive::{fields::Value, structure::Trace};

/// The reason why a query has no single right answer: the specification does not define it, or it
/// depends on the last digits of a sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open(pub &'static str);

type Evaluated = Result<Vec<Series>, Open>;

/// Returns the answer to a query, and the choices that an engine has.
pub fn answer(
    query: &MetricsExpr,
    traces: &[Trace<'_>],
    copies: Copies,
    grid: &Grid,
) -> Result<(Vec<Series>, Vec<Choice>), Open> {
    if let MetricsExpr::Pipeline {
        pipeline,
        function: function @ MetricsFunction::Compare { .. },
    } = query
    {
        let result = apply(function, &counted(pipeline, traces, copies, grid), grid);
        return Ok((result.series, result.choices));
    }
    let mut series = evaluate(query, traces, copies, grid)?;
    series.retain(|series| !series.is_empty());
    Ok((series, Vec::new()))
}

fn evaluate(query: &MetricsExpr, traces: &[Trace<'_>], copies: Copies, grid: &Grid) -> Evaluated {
    match query {
        MetricsExpr::Pipeline { pipeline, function } => {
            Ok(apply(function, &counted(pipeline, traces, copies, grid), grid).series)
        }
        MetricsExpr::SecondStages { input, stages } => {
            let input = evaluate(input, traces, copies, grid);
            stages.iter().fold(input, |series, stage| second_stage(stage, without_empty(series?)))
        }
        MetricsExpr::Binary { op, lhs, rhs } => {
            let side = |side: &MetricsExpr| evaluate(side, traces, copies, grid).map(without_empty);
            match (&**lhs, &**rhs) {
                (MetricsExpr::Scalar(scalar), series) => {
                    Ok(with_scalar(side(series)?, |point| calculate(*op, of_scalar(scalar), point)))
                }
                (series, MetricsExpr::Scalar(scalar)) => {
                    Ok(with_scalar(side(series)?, |point| calculate(*op, point, of_scalar(scalar))))
                }
                (lhs, rhs) => Ok(combine(*op, side(lhs)?, side(rhs)?)),
            }
        }
        MetricsExpr::Scalar(_) => unreachable!("a query has series"),
    }
}

fn without_empty(mut series: Vec<Series>) -> Vec<Series> {
    series.retain(|series| !series.is_empty());
    series
}

// ---- second stages

fn second_stage(stage: &SecondStage, series: Vec<Series>) -> Evaluated {
    match stage {
        SecondStage::TopK(limit) => best(series, *limit as usize, Ordering::Greater),
        SecondStage::BottomK(limit) => best(series, *limit as usize, Ordering::Less),
        SecondStage::Filter { op, value } => {
            let threshold = of_scalar(value).value;
            let passes = |point: Point| {
                if point.slack > 0.0 && point.is_about(threshold) {
                    Err(Open("a sum is too close to a threshold"))
                } else {
                    Ok(holds(*op, point.value, threshold))
                }
            };
            map_points(series, |point| Ok(passes(point)?.then_some(point)))
        }
    }
}

fn map_points(
    series: Vec<Series>,
    change: impl Fn(Point) -> Result<Option<Point>, Open>,
) -> Evaluated {
    let mut changed = Vec::new();
    for mut series in series {
        for point in &mut series.points {
            if let Some(value) = *point {
                *point = change(value)?;
            }
        }
        changed.push(series);
    }
    Ok(changed)
}

fn holds(op: CompareOp, value: f64, threshold: f64) -> bool {
    match op {
        CompareOp::Eq => value == threshold,
        CompareOp::Ne => value != threshold,
        CompareOp::Lt => value < threshold,
        CompareOp::Le => value <= threshold,
        CompareOp::Gt => value > threshold,
        CompareOp::Ge => value >= threshold,
    }
}

/// Keeps the best `limit` points of each interval. The others become missing.
fn best(mut series: Vec<Series>, limit: usize, wanted: Ordering) -> Evaluated {
    if series.len() <= limit {
        return Ok(series);
    }
    for at in 0..series[0].points.len() {
        let candidates: Vec<(usize, Point)> = (0..series.len())
            .filter_map(|which| Some((which, series[which].points[at]?)))
            .collect();
        let rank = |a: &(usize, Point), b: &(usize, Point)| {
            let by_value = compare_points(a.1, b.1)
                .map(|order| if wanted == Ordering::Greater { order.reverse() } else { order });
            match by_value {
                Ok(Ordering::Equal) => {
                    let by_labels = compare_labels(&series[a.0].labels, &series[b.0].labels);
                    by_labels.map(
                        |order| if wanted == Ordering::Greater { order } else { order.reverse() },
                    )
                }
                other => other,
            }
        };
        let mut dropped = Vec::new();
        for candidate in &candidates {
            let (mut before, mut unsure) = (0, None);
            for other in candidates.iter().filter(|other| other.0 != candidate.0) {
                match rank(other, candidate) {
                    Ok(order) => before += usize::from(order == Ordering::Less),
                    Err(open) => unsure = Some((open, unsure.map_or(1, |(_, count)| count + 1))),
                }
            }
            match unsure {
                _ if before >= limit => dropped.push(candidate.0),
                Some((open, count)) if before + count >= limit => return Err(open),
                _ => {}
            }
        }
        dropped.into_iter().for_each(|which| series[which].points[at] = None);
    }
    Ok(series)
}

fn compare_points(a: Point, b: Point) -> Result<Ordering, Open> {
    let slack = a.slack + b.slack;
    if slack > 0.0 && (a.value - b.value).abs() <= slack {
        return Err(Open("sums are too close to rank them"));
    }
    Ok(a.value.partial_cmp(&b.value).expect("points are numbers"))
}

/// Decides which of two series with equal values `topk` takes first. If their labels differ in one
/// text, it is the series with the smaller text. If they differ in one integer, it is the series
/// with the larger integer.
fn compare_labels(a: &Labels, b: &Labels) -> Result<Ordering, Open> {
    let same_names = a.len() == b.len() && a.iter().zip(b).all(|((a, _), (b, _))| a == b);
    let different: Vec<_> =
        a.iter().zip(b).filter(|((_, a), (_, b))| a.identity() != b.identity()).collect();
    match different.as_slice() {
        [((_, Value::Text(a)), (_, Value::Text(b)))] if same_names => {
            Ok(a.as_bytes().cmp(b.as_bytes()))
        }
        [((_, Value::Int(a)), (_, Value::Int(b)))] if same_names => Ok(b.cmp(a)),
        _ => Err(Open("ties between such labels")),
    }
}

// ---- arithmetic

/// Returns a number of the query; a duration in seconds.
fn of_scalar(scalar: &Static) -> Point {
    Point::exact(match scalar {
        Static::Int(value) => *value as f64,
        Static::Float(value) => *value,
        Static::Duration(nanos) => *nanos as f64 / 1e9,
        _ => unreachable!("scalars are numbers"),
    })
}

fn with_scalar(series: Vec<Series>, calculate: impl Fn(Point) -> Option<Point>) -> Vec<Series> {
    let points = |series: &Series| series.points.iter().map(|point| calculate((*point)?)).collect();
    series
        .into_iter()
        .map(|series| Series { points: points(&series), labels: series.labels })
        .collect()
}

/// Combines two sides point by point. Series with the same labels are partners. A single series
/// without labels is the partner of every series of the other side.
fn combine(op: ArithOp, lhs: Vec<Series>, rhs: Vec<Series>) -> Vec<Series> {
    let bare = |side: &[Series]| side.len() == 1 && side[0].bare_name().is_some();
    let mut combined = Vec::new();
    for left in &lhs {
        for right in &rhs {
            let labels = match (left.bare_name(), right.bare_name()) {
                (Some(a), Some(b)) => {
                    vec![(NAME.to_owned(), Value::Text(format!("({a} {} {b})", op.as_str())))]
                }
                _ if bare(&rhs) => left.labels.clone(),
                _ if bare(&lhs) => right.labels.clone(),
                _ if left.joining_identity() == right.joining_identity() => left.labels.clone(),
                _ => continue,
            };
            let points = left
                .points
                .iter()
                .zip(&right.points)
                .map(|(a, b)| calculate(op, (*a)?, (*b)?))
                .collect();
            combined.push(Series { labels, points });
        }
    }
    combined
}

/// Returns `a op b`, or a missing point for a division by zero.
fn calculate(op: ArithOp, a: Point, b: Point) -> Option<Point> {
    let (value, slack) = match op {
        ArithOp::Add => (a.value + b.value, a.slack + b.slack),
        ArithOp::Sub => (a.value - b.value, a.slack + b.slack),
        ArithOp::Mul => (
            a.value * b.value,
            a.value.abs() * b.slack + b.value.abs() * a.slack + a.slack * b.slack,
        ),
        ArithOp::Div if b.value == 0.0 => return None,
        ArithOp::Div => {
            let quotient = a.value / b.value;
            (
                quotient,
                (a.slack + quotient.abs() * b.slack)
                    / (b.value.abs() - b.slack).max(f64::MIN_POSITIVE),
            )
        }
        ArithOp::Mod | ArithOp::Pow => unreachable!("not between metrics"),
    };
    Point::with_slack(value, slack).if_number()
}
