//! Finds statements that are valid, but probably do not compute what their author expects.

use datafusion::{
    common::{
        DFSchema, Result,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    datasource::source_as_provider,
    logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, utils::merge_schema},
};
use skein_source::set::SourceSet;

use super::{
    columns::WEIGHT, metrics_scan::SqlMetrics, spelling::is_unknown_word, table::SqlTable,
};

/// The header of an HTTP answer that has a warning. Over Arrow Flight, this is a key in the metadata
/// of the schema.
pub const WARNING_KEY: &str = "x-skein-warning";

/// pandas, Polars and DuckDB keep the fraction, so their users get an error rate of 0 here.
const WHOLE_DIVISION: &str = "integer division drops the fraction, so 1 / 2 is 0: write 1.0 * a / b to keep it, or floor(a \
     / b) if that is intended";

const UNKNOWN_WORD: &str = "no span has this status or kind: a status is 'error', 'ok' or 'unset', \
     and a kind is 'server', 'client', 'internal', 'producer', 'consumer' or 'unspecified'";

const GAPS: &str = "downsampling dropped traces in this time range without keeping a weighted sample, so totals \
     are too low: query a later time range, or add a rule with the query { } to compaction.keep";

const WITHOUT_WEIGHT: &str = "the statement reads downsampled blocks, in which one row represents several: use sum(weight) \
     for count(*), and percentile_sketch(duration_nanos, weight) for percentiles";

const ESTIMATED: &str = "service_graph() estimates its percentiles, because the time range has too many spans: \
     query a shorter time range for exact percentiles; counts are not affected";

/// The aggregates whose result is one of their values. Weights cannot improve them.
const CHOOSING: [&str; 7] =
    ["min", "max", "first_value", "last_value", "any_value", "bool_and", "bool_or"];

/// Returns the warning for `plan` over `sources`, if it has one. The text is ASCII, so that it fits
/// into a header.
pub(super) fn warning_of(plan: &LogicalPlan, sources: &SourceSet) -> Option<&'static str> {
    mistake_in(plan)
        .or_else(|| downsampling_warning(plan, sources))
        .or_else(|| {
            (!sources.oversized.is_empty() && has_node(plan, needs_whole_traces))
                .then_some(OVERSIZED)
        })
        .or_else(|| has_node(plan, has_many_calls).then_some(ESTIMATED))
}

fn has_many_calls(node: &LogicalPlan) -> bool {
    let LogicalPlan::TableScan(scan) = node else { return false };
    let table = source_as_provider(&scan.source);
    table.is_ok_and(|it| it.downcast_ref::<SqlTable>().is_some_and(SqlTable::has_many_calls))
}

fn downsampling_warning(plan: &LogicalPlan, sources: &SourceSet) -> Option<&'static str> {
    if sources.has_gaps() && has_node(plan, |node| is_total(node) || is_metrics(node)) {
        return Some(GAPS);
    }
    (sources.has_weights() && has_node(plan, is_total) && !has_node(plan, uses_weight))
        .then_some(WITHOUT_WEIGHT)
}

fn has_node(plan: &LogicalPlan, is_wanted: impl Fn(&LogicalPlan) -> bool) -> bool {
    let visited = plan.apply_with_subqueries(|node| {
        Ok(if is_wanted(node) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    visited.is_ok_and(|visited| visited == TreeNodeRecursion::Stop)
}

/// Returns true if `node` counts or averages over many traces. Downsampling keeps traces whole, so the
/// totals within one trace are right.
fn is_total(node: &LogicalPlan) -> bool {
    let LogicalPlan::Aggregate(aggregate) = node else { return false };
    let counts = |part: &Expr| {
        Ok(matches!(part, Expr::AggregateFunction(call) if !CHOOSING.contains(&call.func.name())))
    };
    let is_trace = |key: &Expr| key.try_as_col().is_some_and(|column| column.name == "trace_id");
    let reads_spans = |node: &LogicalPlan| {
        let LogicalPlan::TableScan(scan) = node else { return false };
        let table = source_as_provider(&scan.source);
        table.is_ok_and(|it| it.downcast_ref::<SqlTable>().is_some_and(|it| !it.names_traces()))
    };
    aggregate.aggr_expr.iter().any(|expr| expr.exists(counts).unwrap_or(false))
        && !aggregate.group_expr.iter().any(is_trace)
        && has_node(&aggregate.input, reads_spans)
}

fn is_metrics(node: &LogicalPlan) -> bool {
    let LogicalPlan::TableScan(scan) = node else { return false };
    source_as_provider(&scan.source).is_ok_and(|it| it.downcast_ref::<SqlMetrics>().is_some())
}

/// Returns true if `node` does more with the column of weights than pass it on, as `*` does.
fn uses_weight(node: &LogicalPlan) -> bool {
    let passes_on = matches!(node, LogicalPlan::Projection(_));
    let uses = |expr: &Expr| {
        !(passes_on && expr.try_as_col().is_some())
            && expr.column_refs().iter().any(|column| column.name == WEIGHT)
    };
    node.expressions().iter().any(uses)
}

/// Returns the warning for a mistake in the expressions of `plan`.
fn mistake_in(plan: &LogicalPlan) -> Option<&'static str> {
    let mut warning = None;
    let search = plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            if drops_a_fraction(expr, node)? {
                warning = Some(WHOLE_DIVISION);
            } else if expr.exists(|part| Ok(is_unknown_word(part, node)))? {
                warning = Some(UNKNOWN_WORD);
            }
            Ok(TreeNodeRecursion::Continue)
        })
    });
    search.ok().and(warning)
}

/// Returns true if `expr` of `node` divides whole numbers, and does not show that it wants a whole
/// number.
fn drops_a_fraction(expr: &Expr, node: &LogicalPlan) -> Result<bool> {
    // Few statements divide, and merging schemas of a hundred columns takes time.
    if !expr.exists(|part| Ok(division(part).is_some()))? {
        return Ok(false);
    }
    let schema = merge_schema(&node.inputs());
    let mut is_found = false;
    expr.apply(|part| {
        if wants_a_whole_number(part) {
            return Ok(TreeNodeRecursion::Jump);
        }
        is_found = is_whole_division(part, &schema);
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(is_found)
}

fn division(expr: &Expr) -> Option<&BinaryExpr> {
    match expr {
        Expr::BinaryExpr(binary) if binary.op == Operator::Divide => Some(binary),
        _ => None,
    }
}

fn is_whole_division(expr: &Expr, schema: &DFSchema) -> bool {
    let Some(BinaryExpr { left, right, .. }) = division(expr) else { return false };
    // The type of a parameter is only a guess here. Its value may have a fraction.
    let has_parameter = [left, right].iter().any(|side| matches!(***side, Expr::Placeholder(_)));
    !has_parameter && expr.get_type(schema).is_ok_and(|kind| kind.is_integer())
}

/// Returns true for `floor(…)`, `trunc(…)`, a cast to a whole number, `… % n`, and `a / n * n`,
/// which rounds down to a multiple of `n`.
fn wants_a_whole_number(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarFunction(call) => matches!(call.name(), "floor" | "trunc"),
        Expr::Cast(cast) => cast.field.data_type().is_integer(),
        Expr::TryCast(cast) => cast.field.data_type().is_integer(),
        Expr::BinaryExpr(BinaryExpr { op: Operator::Modulo, .. }) => true,
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Multiply, right }) => {
            division(left).is_some_and(|division| division.right == *right)
        }
        _ => false,
    }
}

const OVERSIZED: &str = "a trace in this time range is too large to evaluate whole, so each of its parts counts as a \
     trace of its own in trace-level columns and functions; the metric skein_oversized_trace_spans names it";

/// Returns true if `node` reads a table or a column that depends on the other spans of a trace.
fn needs_whole_traces(node: &LogicalPlan) -> bool {
    let expressions = node.expressions();
    let named: Vec<_> =
        expressions.iter().flat_map(|it| it.column_refs()).map(|it| it.name.as_str()).collect();
    has_node(node, |below| {
        let LogicalPlan::TableScan(scan) = below else { return false };
        let Ok(provider) = source_as_provider(&scan.source) else { return false };
        let read: Vec<usize> =
            named.iter().filter_map(|name| provider.schema().index_of(name).ok()).collect();
        provider
            .downcast_ref::<SqlTable>()
            .is_some_and(|it| it.block_need(Some(&read), &[]).whole_traces)
    })
}
