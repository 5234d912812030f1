//! Passes a filter for one service, such as `client = 'x' OR server = 'x'`, to the scans and the window
//! function of `dependency_graph()`.
//!
//! DataFusion cannot move a filter below the window function, because the name of a peer depends on all
//! rows. But it depends only on which rows exist, so the scans [thin out](super::thinning) the calls of
//! other edges. The filter stays in the plan.

use std::sync::Arc;

use datafusion::{
    common::{
        Result,
        tree_node::{Transformed, TreeNode},
    },
    datasource::{provider_as_source, source_as_provider},
    logical_expr::{
        BinaryExpr, Expr, LogicalPlan, Operator, expr::InList, lit, utils::split_conjunction,
    },
};

use super::window::NAME;
use crate::table::SqlTable;

/// Narrows each graph of `plan` whose `WHERE` clause names a service. `plan` must not be optimised yet.
/// Errors: those of DataFusion.
pub(crate) fn narrow_graphs(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = plan.transform_up_with_subqueries(|node| match service_of_graph(&node) {
        Some(service) => node.map_children(|graph| graph.transform_up(|it| narrowed(it, &service))),
        None => Ok(Transformed::no(node)),
    })?;
    Ok(plan.data)
}

/// If `node` filters a graph, returns a service that is the client or the server of all its results.
fn service_of_graph(node: &LogicalPlan) -> Option<Arc<str>> {
    let LogicalPlan::Filter(filter) = node else { return None };
    if !is_graph(&filter.input) {
        return None;
    }
    split_conjunction(&filter.predicate).into_iter().find_map(service_of).map(Arc::from)
}

/// Returns true if `plan` is a call of `dependency_graph()`. The function's own plan lies below an
/// alias, and has none above its window function. So a subquery, which could rename columns, is no graph.
fn is_graph(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => is_graph(&alias.input) || finds_edges(&alias.input),
        _ => false,
    }
}

fn finds_edges(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => finds_edges(&projection.input),
        LogicalPlan::Filter(filter) => finds_edges(&filter.input),
        LogicalPlan::Aggregate(aggregate) => finds_edges(&aggregate.input),
        LogicalPlan::Window(window) => window.window_expr.iter().any(is_edge_function),
        _ => false,
    }
}

fn is_edge_function(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => is_edge_function(&alias.expr),
        Expr::WindowFunction(call) => call.fun.name() == NAME,
        _ => false,
    }
}

/// Returns a name that the client or the server has if `term` holds.
fn service_of(term: &Expr) -> Option<&str> {
    match term {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            service_of(left).filter(|&service| service_of(right) == Some(service))
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            compared_name(left, right).or_else(|| compared_name(right, left))
        }
        Expr::InList(InList { expr, list, negated: false }) => {
            let is_of_ends = list.iter().all(is_end);
            expr.as_literal().filter(|_| is_of_ends)?.try_as_str()?
        }
        _ => None,
    }
}

fn compared_name<'a>(column: &Expr, name: &'a Expr) -> Option<&'a str> {
    name.as_literal().filter(|_| is_end(column))?.try_as_str()?
}

fn is_end(expr: &Expr) -> bool {
    matches!(expr, Expr::Column(column) if column.name == "client" || column.name == "server")
}

/// Tells a node of a graph's own plan that only the edges of `service` are wanted.
fn narrowed(node: LogicalPlan, service: &Arc<str>) -> Result<Transformed<LogicalPlan>> {
    match node {
        LogicalPlan::TableScan(mut scan) => {
            let provider = source_as_provider(&scan.source)?;
            if let Some(table) = provider.downcast_ref::<SqlTable>() {
                scan.source = provider_as_source(Arc::new(table.clone().edges_of(service.clone())));
            }
            Ok(Transformed::yes(LogicalPlan::TableScan(scan)))
        }
        // The only constant of the window function is its service.
        window @ LogicalPlan::Window(_) => window.map_expressions(|call| {
            call.transform_up(|part| match part {
                Expr::Literal(..) => Ok(Transformed::yes(lit(service.to_string()))),
                other => Ok(Transformed::no(other)),
            })
        }),
        other => Ok(Transformed::no(other)),
    }
}

#[cfg(test)]
mod tests {
    use datafusion::logical_expr::col;

    use super::*;

    #[test]
    fn only_a_term_that_implies_one_service_narrows() {
        let is = |column: &str, name: &str| col(column).eq(lit(name));
        let ends = || vec![col("client"), col("server")];
        for (term, expected) in [
            (is("client", "a"), Some("a")),
            (lit("a").eq(col("server")), Some("a")),
            (is("client", "a").or(is("server", "a")), Some("a")),
            (lit("a").in_list(ends(), false), Some("a")),
            (lit("a").in_list(ends(), true), None),
            (lit("a").in_list(vec![col("client"), col("query")], false), None),
            (is("client", "a").or(is("server", "b")), None),
            (is("client", "a").or(is("connection_type", "a")), None),
            (col("client").not_eq(lit("a")), None),
            (col("client").eq(col("server")), None),
        ] {
            assert_eq!(service_of(&term), expected, "{term}");
        }
    }
}
