//! Finds the aggregates that ignore the weights of downsampled spans.

use std::collections::{BTreeSet, HashSet};

use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    datasource::source_as_provider,
    logical_expr::{Expr, LogicalPlan, WindowFunctionDefinition},
};

use crate::{columns::WEIGHT, llm_messages::MessageTable, table::SqlTable};

/// The aggregates whose result is one of their values. Weights cannot improve them.
const CHOOSING: [&str; 7] =
    ["min", "max", "first_value", "last_value", "any_value", "bool_and", "bool_or"];

/// The aggregates that are right if an argument is computed from the weight. A count then means rows.
const WEIGHTING: [&str; 4] =
    ["count", "sum", "percentile_sketch", "approx_percentile_cont_with_weight"];

/// The aggregates of a statement that count or average over many traces.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) has_any: bool,
    /// The calls without weights, such as `count()` and `avg(duration_nanos)`.
    pub(super) unweighted: BTreeSet<String>,
}

/// The rows that a plan node returns.
#[derive(Default)]
struct Rows {
    /// True if each row belongs to one trace, so that downsampling has dropped some.
    are_sampled: bool,
    /// The names of the columns that are computed from the weight.
    weighted: HashSet<String>,
}

impl Rows {
    fn is_weighted(&self, expr: &Expr) -> bool {
        expr.column_refs().iter().any(|column| self.weighted.contains(&column.name))
    }
}

impl Totals {
    pub(super) fn of(plan: &LogicalPlan) -> Self {
        let mut totals = Self::default();
        totals.visit(plan);
        totals
    }

    fn visit(&mut self, node: &LogicalPlan) -> Rows {
        let _ = node.apply_subqueries(|subquery| {
            self.visit(subquery);
            Ok(TreeNodeRecursion::Continue)
        });
        let mut rows = Rows::default();
        for input in node.inputs() {
            let own = self.visit(input);
            rows.are_sampled |= own.are_sampled;
            rows.weighted.extend(own.weighted);
        }
        match node {
            LogicalPlan::TableScan(scan) => {
                let table = source_as_provider(&scan.source);
                rows.are_sampled = table.is_ok_and(|it| {
                    it.downcast_ref::<SqlTable>().is_some_and(|it| !it.names_traces())
                        || it.downcast_ref::<MessageTable>().is_some()
                });
                rows.weighted.insert(WEIGHT.to_owned());
                return rows;
            }
            LogicalPlan::Aggregate(it) if rows.are_sampled && !has_trace_id(&it.group_expr) => {
                if it.aggr_expr.iter().any(counts_weights) {
                    self.has_any = true;
                } else {
                    it.aggr_expr.iter().for_each(|call| self.check(call, &rows));
                }
                rows.are_sampled = false;
            }
            LogicalPlan::Window(it) if rows.are_sampled => {
                it.window_expr.iter().for_each(|call| self.check(call, &rows));
            }
            LogicalPlan::Aggregate(_) | LogicalPlan::Projection(_) => {}
            _ => return rows,
        }
        let computed = node.expressions().into_iter().filter(|expr| rows.is_weighted(expr));
        let mut weighted: HashSet<String> = computed.map(|it| it.qualified_name().1).collect();
        if matches!(node, LogicalPlan::Window(_)) {
            weighted.extend(rows.weighted);
        }
        Rows { weighted, are_sampled: rows.are_sampled }
    }

    fn check(&mut self, expr: &Expr, rows: &Rows) {
        let _ = expr.apply(|part| {
            let (name, arguments) = match part {
                Expr::AggregateFunction(call) => (call.func.name(), &call.params.args),
                Expr::WindowFunction(call)
                    if matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_))
                        && !has_trace_id(&call.params.partition_by) =>
                {
                    (call.fun.name(), &call.params.args)
                }
                _ => return Ok(TreeNodeRecursion::Continue),
            };
            if !CHOOSING.contains(&name) {
                self.has_any = true;
                if !WEIGHTING.contains(&name) || !arguments.iter().any(|it| rows.is_weighted(it)) {
                    let column = arguments.first().and_then(Expr::try_as_col);
                    self.unweighted.insert(format!("{name}({})", column.map_or("", |it| &it.name)));
                }
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }
}

/// With `count(weight)`, a statement says that it means the stored rows.
fn counts_weights(expr: &Expr) -> bool {
    let Expr::AggregateFunction(call) = expr else { return false };
    let column = call.params.args.first().and_then(Expr::try_as_col);
    call.func.name() == "count" && column.is_some_and(|it| it.name == WEIGHT)
}

/// Downsampling keeps traces whole, so the totals within one trace are right.
fn has_trace_id(keys: &[Expr]) -> bool {
    let is_trace =
        |key: &Expr| key.clone().unalias().try_as_col().is_some_and(|it| it.name == "trace_id");
    keys.iter().any(is_trace)
}
