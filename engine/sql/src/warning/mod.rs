//! Finds statements that are valid, but probably do not compute what their author expects.

pub(crate) mod llm_counts;
pub(crate) mod unknown_names;
mod weights;

use std::collections::BTreeSet;

use datafusion::{
    common::{
        DFSchema, Result,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    datasource::source_as_provider,
    logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, utils::merge_schema},
};
use skein_query::warning::Warning;
use skein_source::set::SourceSet;

use super::{
    llm_messages::MessageTable, metrics_scan::SqlMetrics, spelling::impossible_value,
    table::SqlTable,
};

/// pandas, Polars and DuckDB keep the fraction, so their users get an error rate of 0 here.
const WHOLE_DIVISION: &str = "integer division drops the fraction, so 1 / 2 is 0: write 1.0 * a / b to keep it, or floor(a \
     / b) if that is intended";

const EQUALS_NULL: &str = "a comparison with NULL is never true: use IS NULL or IS NOT NULL";

const ESTIMATED: &str = "service_graph() estimates its percentiles, because the time range has too many spans: \
     query a shorter time range for exact percentiles; counts are not affected";

/// Returns the warnings for `plan` over `sources`.
pub(super) fn warnings_of(plan: &LogicalPlan, sources: &SourceSet) -> Vec<String> {
    let mut warnings = downsampling_warnings(plan, sources);
    let oversized = sources.oversized.first().filter(|_| has_node(plan, needs_whole_traces));
    warnings.extend(oversized.map(|&id| Warning::OversizedTrace(id).to_string()));
    warnings.extend(has_node(plan, has_many_calls).then(|| ESTIMATED.to_owned()));
    warnings.extend(mistakes_in(plan).into_iter().map(str::to_owned));
    warnings
}

fn has_many_calls(node: &LogicalPlan) -> bool {
    let LogicalPlan::TableScan(scan) = node else { return false };
    let table = source_as_provider(&scan.source);
    table.is_ok_and(|it| it.downcast_ref::<SqlTable>().is_some_and(SqlTable::has_many_calls))
}

fn downsampling_warnings(plan: &LogicalPlan, sources: &SourceSet) -> Vec<String> {
    let mut warnings = Vec::new();
    if !sources.has_gaps() && !sources.has_weights() {
        return warnings;
    }
    let totals = weights::Totals::of(plan);
    if sources.has_gaps() && (totals.has_any || has_node(plan, is_metrics)) {
        warnings.push(Warning::Thinned.to_string());
    }
    if sources.has_weights() && !totals.unweighted.is_empty() {
        warnings.push(format!(
            "the statement reads downsampled blocks, in which one row represents several: use \
             sum(weight) for count(*), sum(x * weight) / sum(weight) for an average, and \
             percentile_sketch(x, weight) for percentiles. These aggregates are unweighted: {}",
            Vec::from_iter(totals.unweighted).join(", ")
        ));
    }
    warnings
}

fn has_node(plan: &LogicalPlan, is_wanted: impl Fn(&LogicalPlan) -> bool) -> bool {
    let visited = plan.apply_with_subqueries(|node| {
        Ok(if is_wanted(node) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    visited.is_ok_and(|visited| visited == TreeNodeRecursion::Stop)
}

fn is_metrics(node: &LogicalPlan) -> bool {
    let LogicalPlan::TableScan(scan) = node else { return false };
    source_as_provider(&scan.source).is_ok_and(|it| it.downcast_ref::<SqlMetrics>().is_some())
}

/// Returns the warnings for mistakes in the expressions of `plan`.
fn mistakes_in(plan: &LogicalPlan) -> BTreeSet<&'static str> {
    let mut warnings = BTreeSet::new();
    let _ = plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            warnings.extend(drops_a_fraction(expr, node)?.then_some(WHOLE_DIVISION));
            expr.apply(|part| {
                warnings.extend(impossible_value(part, node));
                warnings.extend(equals_null(part).then_some(EQUALS_NULL));
                Ok(TreeNodeRecursion::Continue)
            })
        })
    });
    warnings
}

fn equals_null(expr: &Expr) -> bool {
    let is_null = |side: &Expr| side.as_literal().is_some_and(|value| value.is_null());
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq | Operator::NotEq, right }) => {
            is_null(left) || is_null(right)
        }
        Expr::InList(test) => test.list.iter().any(is_null),
        _ => false,
    }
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
        provider.downcast_ref::<MessageTable>().is_some()
            || provider
                .downcast_ref::<SqlTable>()
                .is_some_and(|it| it.block_need(Some(&read), &[]).whole_traces)
    })
}
