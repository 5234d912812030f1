//! Pipelines: from the spans of a trace to spansets.

use std::collections::BTreeSet;

use skein_traceql::{
    Aggregate, AggregateFilter, Form, Pipeline, QueryBody, Relation, SpansetExpr, SpansetOp, Stage,
    Static, parse,
};

use super::{
    fields::{Value, compare, number, takes, value},
    structure::Trace,
};

/// A spanset: the positions of its spans in the trace, and the values of `by` and aggregates.
#[derive(Clone, Debug)]
pub struct Spanset {
    pub spans: BTreeSet<usize>,
    pub attributes: Vec<(String, Value)>,
}

/// Returns the spansets that `pipeline` selects from a trace.
pub fn run(pipeline: &Pipeline, trace: &Trace<'_>) -> Vec<Spanset> {
    run_on(pipeline, trace, (0..trace.nodes.len()).collect())
}

/// Returns the spansets that `pipeline` selects from `spans`, which are some of the spans of the
/// trace.
pub fn run_on(pipeline: &Pipeline, trace: &Trace<'_>, spans: BTreeSet<usize>) -> Vec<Spanset> {
    let mut spansets = vec![Spanset { spans, attributes: Vec::new() }];
    for stage in &pipeline.stages {
        spansets.retain(|spanset| !spanset.spans.is_empty());
        spansets = run_stage(stage, trace, spansets);
    }
    spansets.retain(|spanset| !spanset.spans.is_empty());
    spansets
}

fn run_stage(stage: &Stage, trace: &Trace<'_>, spansets: Vec<Spanset>) -> Vec<Spanset> {
    match stage {
        Stage::Spansets(expr) => spansets
            .into_iter()
            .map(|spanset| Spanset {
                spans: select(expr, trace, &spanset.spans),
                attributes: spanset.attributes,
            })
            .collect(),
        Stage::Aggregate(filter) => spansets
            .into_iter()
            .filter_map(|spanset| aggregate(filter, stage, trace, spanset))
            .collect(),
        Stage::By(expr) => spansets
            .into_iter()
            .flat_map(|spanset| split(|at| value(expr, trace, at), &printed(stage), spanset))
            .collect(),
        Stage::Coalesce if spansets.is_empty() => spansets,
        Stage::Coalesce => vec![Spanset {
            spans: spansets.into_iter().flat_map(|spanset| spanset.spans).collect(),
            attributes: Vec::new(),
        }],
        Stage::Select(_) => spansets,
    }
}

/// Returns the canonical text of a `by` or an aggregate, which names the attribute that it sets.
fn printed(stage: &Stage) -> String {
    let query = parse(&stage.to_string()).expect("a stage is a query");
    let QueryBody::Search(pipeline) = query.body else { unreachable!("no metrics") };
    match &pipeline.stages[0] {
        Stage::Aggregate(filter) => filter.aggregate.to_string(),
        stage => stage.to_string(),
    }
}

fn split(value: impl Fn(usize) -> Value, name: &str, spanset: Spanset) -> Vec<Spanset> {
    let mut groups: Vec<(String, Spanset)> = Vec::new();
    for at in spanset.spans {
        let value = value(at);
        let identity = value.identity();
        match groups.iter_mut().find(|(other, _)| *other == identity) {
            Some((_, group)) => drop(group.spans.insert(at)),
            None => {
                let mut attributes = spanset.attributes.clone();
                attributes.push((name.to_owned(), value));
                groups.push((identity, Spanset { spans: BTreeSet::from([at]), attributes }));
            }
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

// ---- spansets

/// Returns the spans that `expr` selects from `spans`. If one side of an operator has several
/// spansets, they count as one.
fn select(expr: &SpansetExpr, trace: &Trace<'_>, spans: &BTreeSet<usize>) -> BTreeSet<usize> {
    match expr {
        SpansetExpr::Filter(filter) => {
            spans.iter().copied().filter(|at| takes(filter, trace, *at)).collect()
        }
        SpansetExpr::Pipeline(pipeline) => run_on(pipeline, trace, spans.clone())
            .into_iter()
            .flat_map(|spanset| spanset.spans)
            .collect(),
        SpansetExpr::Binary { op, lhs, rhs } => {
            combine(*op, select(lhs, trace, spans), select(rhs, trace, spans), trace)
        }
    }
}

fn combine(
    op: SpansetOp,
    left: BTreeSet<usize>,
    right: BTreeSet<usize>,
    trace: &Trace<'_>,
) -> BTreeSet<usize> {
    match op {
        SpansetOp::And if left.is_empty() || right.is_empty() => BTreeSet::new(),
        SpansetOp::And | SpansetOp::Or => &left | &right,
        SpansetOp::Structural { relation, form } => {
            let related = |l: usize, r: usize| match relation {
                Relation::Child => trace.is_parent(l, r),
                Relation::Descendant => trace.is_ancestor(l, r),
                Relation::Parent => trace.is_parent(r, l),
                Relation::Ancestor => trace.is_ancestor(r, l),
                Relation::Sibling => trace.are_siblings(l, r),
            };
            let has_left = |r: &usize| left.iter().any(|l| related(*l, *r));
            let has_right = |l: &usize| right.iter().any(|r| related(*l, *r));
            match form {
                Form::Plain => right.iter().copied().filter(has_left).collect(),
                Form::Negated => right.iter().copied().filter(|r| !has_left(r)).collect(),
                Form::Union => right
                    .iter()
                    .copied()
                    .filter(has_left)
                    .chain(left.iter().copied().filter(has_right))
                    .collect(),
            }
        }
    }
}

// ---- aggregates

/// Returns the spanset with the value of the aggregate, or None if the comparison fails.
fn aggregate(
    filter: &AggregateFilter,
    stage: &Stage,
    trace: &Trace<'_>,
    mut spanset: Spanset,
) -> Option<Spanset> {
    let expr = match &filter.aggregate {
        Aggregate::Count => None,
        Aggregate::Min(expr)
        | Aggregate::Max(expr)
        | Aggregate::Avg(expr)
        | Aggregate::Sum(expr) => Some(expr),
    };
    let mut values = Vec::new();
    for at in &spanset.spans {
        if let Some(expr) = expr {
            values.push(value(expr, trace, *at));
        }
    }
    values.retain(|value| !matches!(value, Value::Nil));
    let result = match &filter.aggregate {
        Aggregate::Count => Some(Value::Int(spanset.spans.len() as i64)),
        Aggregate::Min(_) => values.into_iter().reduce(|a, b| if is_above(&a, &b) { b } else { a }),
        Aggregate::Max(_) => values.into_iter().reduce(|a, b| if is_above(&b, &a) { b } else { a }),
        Aggregate::Sum(_) => sum(&values),
        Aggregate::Avg(_) => average(&values),
    };
    let threshold = match filter.value {
        Static::Int(value) => Value::Int(value),
        Static::Duration(value) => Value::Duration(value),
        Static::Float(value) => Value::Float(value),
        _ => unreachable!("thresholds are numbers"),
    };
    let value =
        result.filter(|value| number(value).is_some() && compare(filter.op, value, &threshold))?;
    spanset.attributes.push((printed(stage), value));
    Some(spanset)
}

/// Returns true if `a` is greater than `b`. Values that are not numbers are greater than all
/// numbers.
fn is_above(a: &Value, b: &Value) -> bool {
    match (number(a), number(b)) {
        (Some(_), Some(_)) => compare(skein_traceql::CompareOp::Gt, a, b),
        (None, Some(_)) => true,
        _ => false,
    }
}

/// Returns the sum of all numbers: a float if one of them is, else a duration if one of them is,
/// else an integer. Sums of whole numbers wrap.
fn sum(values: &[Value]) -> Option<Value> {
    let numbers: Vec<f64> = values.iter().filter_map(number).collect();
    Some(match kind_of_sum(values)? {
        Value::Float(_) => Value::Float(float_sum(&numbers)),
        Value::Duration(_) => Value::Duration(whole_sum(values) as i64),
        _ => Value::Int(whole_sum(values) as i64),
    })
}

/// Returns the average. Its sum cannot overflow. The average of integers is a float, that of
/// durations a duration.
fn average(values: &[Value]) -> Option<Value> {
    let numbers: Vec<f64> = values.iter().filter_map(number).collect();
    Some(match kind_of_sum(values)? {
        Value::Float(_) => Value::Float(float_sum(&numbers) / numbers.len() as f64),
        Value::Duration(_) => Value::Duration((whole_sum(values) / numbers.len() as i128) as i64),
        _ => Value::Float(whole_sum(values) as f64 / numbers.len() as f64),
    })
}

/// Returns the sum of some floats. The sum of negative zeros is zero, because the sum starts at
/// zero.
fn float_sum(numbers: &[f64]) -> f64 {
    numbers.iter().sum::<f64>() + 0.0
}

/// Returns a value whose type is that of the sum.
fn kind_of_sum(values: &[Value]) -> Option<&Value> {
    let first = |is: fn(&&Value) -> bool| values.iter().find(is);
    first(|value| matches!(value, Value::Float(_)))
        .or_else(|| first(|value| matches!(value, Value::Duration(_))))
        .or_else(|| first(|value| matches!(value, Value::Int(_))))
}

fn whole_sum(values: &[Value]) -> i128 {
    let whole = |value: &Value| match value {
        Value::Int(value) | Value::Duration(value) => i128::from(*value),
        _ => 0,
    };
    values.iter().map(whole).sum()
}
