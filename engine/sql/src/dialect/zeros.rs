//! Makes `-0.0` and `0.0` a tie in sorts and windows, as they are in comparisons and in `GROUP BY`.
//!
//! DataFusion sorts `-0.0` first, but a sort with a limit drops rows by a comparison. Its result
//! would depend on the order in which rows arrive. So a float key becomes `key + 0.0`, which is
//! never `-0.0`. The values that a statement returns keep their sign. The last key of a sort stays,
//! because a tie there allows any order. Dictionaries and lists of floats are not covered.

use datafusion::{
    common::{DFSchema, ScalarValue},
    logical_expr::{
        Distinct, Expr, ExprSchemable, LogicalPlan, SortExpr, expr::WindowFunctionParams, lit,
    },
};

/// Corrects the keys of `ORDER BY` and `DISTINCT ON`. Returns true if `node` has changed.
pub(super) fn correct_node(node: &mut LogicalPlan) -> bool {
    match node {
        LogicalPlan::Sort(sort) => correct_order(&mut sort.expr, sort.input.schema()),
        // The sort keys must begin with the distinct ones.
        LogicalPlan::Distinct(Distinct::On(distinct)) => {
            let order = distinct.sort_expr.iter_mut().flatten().map(|key| &mut key.expr);
            correct_keys(distinct.on_expr.iter_mut().chain(order), distinct.input.schema())
        }
        _ => false,
    }
}

/// Corrects all keys but the last, whose ties may come in any order. Returns true if one has changed.
pub(super) fn correct_order(order: &mut [SortExpr], schema: &DFSchema) -> bool {
    correct_keys(order.iter_mut().rev().skip(1).map(|key| &mut key.expr), schema)
}

/// Corrects all keys, because ties decide about ranks and frames. Returns true if one has changed.
pub(super) fn correct_window(window: &mut WindowFunctionParams, schema: &DFSchema) -> bool {
    let order = window.order_by.iter_mut().map(|key| &mut key.expr);
    correct_keys(window.partition_by.iter_mut().chain(order), schema)
}

fn correct_keys<'a>(keys: impl Iterator<Item = &'a mut Expr>, schema: &DFSchema) -> bool {
    let mut has_changed = false;
    for key in keys.filter(|key| key.any_column_refs()) {
        let kind = key.get_type(schema).ok().filter(|kind| kind.is_floating());
        if let Some(zero) = kind.and_then(|kind| ScalarValue::new_zero(&kind).ok()) {
            *key = std::mem::take(key).unalias() + lit(zero);
            has_changed = true;
        }
    }
    has_changed
}
