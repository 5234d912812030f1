//! An optimiser rule for statements that have `count(DISTINCT …)` of a text beside other counts,
//! see [`DistinctCounts`].

use std::{collections::HashSet, sync::Arc};

use arrow::datatypes::DataType;
use datafusion::{
    common::{Column, DFSchema, Result, tree_node::Transformed},
    functions::expr_fn::coalesce,
    functions_aggregate::expr_fn::sum,
    logical_expr::{
        Aggregate, Expr, ExprSchemable, LogicalPlan, Projection,
        expr::{AggregateFunction, AggregateFunctionParams},
        lit, when,
    },
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

/// Replaces counts beside a `count(DISTINCT text)` by sums. DataFusion can then group twice: first
/// by the text as well, then without it (its rule `single_distinct_aggregation_to_group_by`, which
/// accepts sums, minima and maxima but no counts). Both steps can then
/// [group by codes](crate::grouping).
/// ```text
/// Aggregate: [trace_id],                               Projection: trace_id, coalesce(sum(1), 0) AS count(*), count(DISTINCT name)
///   [count(*), count(DISTINCT name)]        →            Aggregate: [trace_id], [sum(1), count(DISTINCT name)]
/// ```
/// A statement without `GROUP BY` needs only one table of texts, so this rule changes it only if
/// they are trace ids, which can be [grouped per row group](crate::per_trace).
#[derive(Debug)]
pub(super) struct DistinctCounts;

impl OptimizerRule for DistinctCounts {
    fn name(&self) -> &str {
        "distinct_counts"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        match plan {
            LogicalPlan::Aggregate(aggregate) if is_worth_it(&aggregate)? => {
                with_sums(aggregate).map(Transformed::yes)
            }
            other => Ok(Transformed::no(other)),
        }
    }
}

/// The role of an aggregate in this rule.
#[derive(Debug, PartialEq, Eq, Hash)]
enum AggregateRole<'a> {
    DistinctTexts(&'a Expr),
    Count(&'a Expr),
    /// An aggregate that can be computed from its results for parts of a group.
    AddsUp,
    Other,
}

fn part<'a>(aggregate: &'a Expr, schema: &DFSchema) -> Result<AggregateRole<'a>> {
    let Expr::AggregateFunction(AggregateFunction { func, params }) = aggregate else {
        return Ok(AggregateRole::Other);
    };
    let AggregateFunctionParams { args, distinct, filter: None, order_by, .. } = params else {
        return Ok(AggregateRole::Other);
    };
    let [value] = args.as_slice() else { return Ok(AggregateRole::Other) };
    Ok(match (func.name(), distinct) {
        _ if !order_by.is_empty() => AggregateRole::Other,
        ("count", true) if is_text(&value.get_type(schema)?) => AggregateRole::DistinctTexts(value),
        ("count", false) => AggregateRole::Count(value),
        ("sum" | "min" | "max", false) => AggregateRole::AddsUp,
        _ => AggregateRole::Other,
    })
}

fn is_text(kind: &DataType) -> bool {
    match kind {
        DataType::Dictionary(_, values) => is_text(values),
        kind => matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View),
    }
}

fn is_worth_it(aggregate: &Aggregate) -> Result<bool> {
    if aggregate.group_expr.iter().any(|key| matches!(key, Expr::GroupingSet(_))) {
        return Ok(false);
    }
    let parts = aggregate
        .aggr_expr
        .iter()
        .map(|expr| part(expr, aggregate.input.schema()))
        .collect::<Result<HashSet<_>>>()?;
    let texts = parts.iter().filter(|part| matches!(part, AggregateRole::DistinctTexts(_))).count();
    let counts = parts.iter().filter(|part| matches!(part, AggregateRole::Count(_))).count();
    let counts_traces = parts.iter().any(
        |part| matches!(part, AggregateRole::DistinctTexts(Expr::Column(it)) if it.name == "trace_id"),
    );
    if aggregate.group_expr.is_empty() && !(counts_traces && aggregate.aggr_expr.len() == 2) {
        return Ok(false);
    }
    Ok(texts == 1 && counts > 0 && !parts.contains(&AggregateRole::Other))
}

fn with_sums(aggregate: Aggregate) -> Result<LogicalPlan> {
    let Aggregate { input, group_expr, aggr_expr, schema, .. } = aggregate;
    let is_count = aggr_expr
        .iter()
        .map(|expr| Ok(matches!(part(expr, input.schema())?, AggregateRole::Count(_))))
        .collect::<Result<Vec<_>>>()?;
    let sums = aggr_expr.into_iter().map(|expr| match part(&expr, input.schema())? {
        AggregateRole::Count(value) => Ok(sum(presence(value, input.schema())?)),
        _ => Ok(expr),
    });
    let sums = sums.collect::<Result<Vec<_>>>()?;
    let keys = group_expr.len();
    // Counts of different columns without nulls become the same sum.
    let (mut distinct, mut places) = (Vec::<Expr>::new(), Vec::from_iter(0..keys));
    for expr in sums {
        let known = distinct.iter().position(|it| *it == expr);
        places.push(keys + known.unwrap_or(distinct.len()));
        distinct.extend(known.is_none().then_some(expr));
    }
    let summed = LogicalPlan::Aggregate(Aggregate::try_new(input, group_expr, distinct)?);
    let found = summed.schema().clone();
    let found = places.into_iter().map(|at| found.qualified_field(at));
    let wanted = schema.iter().zip(found).enumerate().map(
        |(at, ((qualifier, field), (found_qualifier, found)))| {
            let value = Expr::Column(Column::new(found_qualifier.cloned(), found.name()));
            if at >= keys && is_count[at - keys] {
                coalesce(vec![value, lit(0_i64)]).alias_qualified(qualifier.cloned(), field.name())
            } else {
                value
            }
        },
    );
    Ok(LogicalPlan::Projection(Projection::try_new(wanted.collect(), Arc::new(summed))?))
}

/// Returns an expression that is 1 if there is a value and 0 if not.
fn presence(value: &Expr, schema: &DFSchema) -> Result<Expr> {
    if value.nullable(schema)? {
        when(value.clone().is_not_null(), lit(1_i64)).otherwise(lit(0_i64))
    } else {
        Ok(lit(1_i64))
    }
}
