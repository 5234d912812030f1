//! Counts the calls that a sum over `llm_calls` leaves out, for lack of token counts or of a price.

use arrow::record_batch::RecordBatch;
use datafusion::{
    common::{Result, tree_node::TreeNodeRecursion},
    datasource::source_as_provider,
    functions_aggregate::expr_fn::count,
    logical_expr::{
        Expr, LogicalPlan, LogicalPlanBuilder, TableScan, col, expr_rewriter::unnormalize_col, lit,
        when,
    },
};

use super::has_node;
use crate::{
    attribute_types::counts_in,
    scan::is_fit,
    table::{CONDITION_PARTS_MAX, SqlTable},
};

const LACKS_COUNTS: &str = "lacks_counts";
const COST: &str = "cost";

/// The warning if the probe has failed.
pub(crate) const NOT_CHECKED: &str = "too little memory to check whether all calls have token counts: select count(*) FILTER \
     (WHERE lacks_counts) beside the sums";

/// Returns true if `plan` aggregates, and reads `llm_calls`.
pub(crate) fn may_sum_calls(plan: &LogicalPlan) -> bool {
    has_node(plan, |node| calls_scan(node).is_some())
        && has_node(plan, |node| matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)))
}

fn calls_scan(node: &LogicalPlan) -> Option<&TableScan> {
    let LogicalPlan::TableScan(scan) = node else { return None };
    let provider = source_as_provider(&scan.source).ok()?;
    provider.downcast_ref::<SqlTable>()?.has_llm_calls().then_some(scan)
}

/// Returns a probe for the first scan of tokens or costs in the optimised `plan`. A statement that
/// reads `lacks_counts` needs none: it accounts for these calls itself.
pub(crate) fn probe_of(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let mut probe = None;
    plan.apply_with_subqueries(|node| {
        let Some(scan) = calls_scan(node) else { return Ok(TreeNodeRecursion::Continue) };
        let names: Vec<&str> =
            scan.projected_schema.fields().iter().map(|field| field.name().as_str()).collect();
        let has_cost = names.contains(&COST);
        if names.contains(&LACKS_COUNTS)
            || !has_cost && !names.iter().any(|it| it.ends_with("_tokens"))
        {
            return Ok(TreeNodeRecursion::Continue);
        }
        probe = Some(counting(scan, has_cost)?);
        Ok(TreeNodeRecursion::Stop)
    })?;
    Ok(probe)
}

/// Returns a plan that counts the calls of `scan`: all, those without counts, those without a price.
fn counting(scan: &TableScan, has_cost: bool) -> Result<LogicalPlan> {
    let mut calls = LogicalPlanBuilder::scan("llm_calls", scan.source.clone(), None)?;
    for filter in scan.filters.iter().filter(|it| is_fit(it, CONDITION_PARTS_MAX)) {
        calls = calls.filter(unnormalize_col(filter.clone()))?;
    }
    let has_counts = col("input_tokens").is_not_null().or(col("output_tokens").is_not_null());
    let is_unpriced = if has_cost { has_counts.and(col(COST).is_null()) } else { lit(false) };
    let counts = [
        count(lit(1)).alias("calls"),
        count(when(col(LACKS_COUNTS), lit(1)).end()?).alias("uncounted"),
        count(when(is_unpriced, lit(1)).end()?).alias("unpriced"),
    ];
    calls.aggregate(Vec::<Expr>::new(), counts)?.build()
}

/// Returns the warnings for the rows of a [probe](probe_of).
pub(crate) fn warnings(batches: &[RecordBatch]) -> Vec<String> {
    let [calls, uncounted, unpriced] = counts_in(batches)[..] else { return Vec::new() };
    let mut warnings = Vec::new();
    if uncounted > 0 {
        warnings.push(format!(
            "{uncounted} of the {calls} calls that the statement reads lack token counts, so sums of \
             tokens and costs are too low: WHERE lacks_counts finds them. If their \
             dropped_attributes_count is positive, raise OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT in the sender"
        ));
    }
    if unpriced > 0 {
        warnings.push(format!(
            "{unpriced} of the {calls} calls that the statement reads have no price, so sums of costs \
             leave them out: add their models to llm.prices"
        ));
    }
    warnings
}
