//! Finds statements that are valid, but probably do not compute what their author expects.

use datafusion::{
    common::{
        DFSchema, Result,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, utils::merge_schema},
};

use super::spelling::is_unknown_word;

/// The header of an HTTP answer that has a warning. Over Arrow Flight, this is a key in the metadata
/// of the schema.
pub const WARNING_KEY: &str = "x-skein-warning";

/// pandas, Polars and DuckDB keep the fraction, so their users get an error rate of 0 here.
const WHOLE_DIVISION: &str = "dividing whole numbers drops the fraction, so 1 / 2 is 0: write 1.0 * a / b to keep it, \
     or floor(a / b) if that is meant";

const UNKNOWN_WORD: &str = "no span has this status or kind: a status is 'error', 'ok' or 'unset', \
     and a kind is 'server', 'client', 'internal', 'producer', 'consumer' or 'unspecified'";

/// Returns the warning for `plan`, if it has one. The text is ASCII, so that it fits into a header.
pub(super) fn warning_of(plan: &LogicalPlan) -> Option<&'static str> {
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
