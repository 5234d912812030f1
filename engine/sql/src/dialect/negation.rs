//! Negates unsigned numbers and dictionaries of numbers, such as ranks and the lengths of names.
//!
//! DataFusion has no planner hook for unary operators. So the operand is wrapped in a binary operator,
//! which is removed again when its type is known.

use arrow::datatypes::DataType;
use datafusion::{
    common::{DFSchema, Result},
    logical_expr::{
        ExprSchemable, cast,
        planner::{ExprPlanner, PlannerResult, RawBinaryExpr},
    },
    sql::sqlparser::ast::{BinaryOperator, Expr, Value},
};

use super::template::take;

const MARKER: &str = "AS SIGNED";

/// Marks the operand of a unary minus for [`SignedOperands`].
pub(super) fn mark(operand: &mut Expr) {
    if !matches!(operand, Expr::Value(_) | Expr::Interval(_) | Expr::UnaryOp { .. }) {
        *operand = Expr::BinaryOp {
            left: Box::new(take(operand)),
            op: BinaryOperator::Custom(MARKER.to_owned()),
            right: Box::new(Expr::value(Value::Null)),
        };
    }
}

/// Casts marked operands to a type that DataFusion can negate.
#[derive(Debug)]
pub(super) struct SignedOperands;

impl ExprPlanner for SignedOperands {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == MARKER) {
            return Ok(PlannerResult::Original(expr));
        }
        Ok(PlannerResult::Planned(match expr.left.get_type(schema).ok().and_then(signed) {
            Some(kind) => cast(expr.left, kind),
            None => expr.left,
        }))
    }
}

/// Returns None if a cast is needless or does not help.
fn signed(kind: DataType) -> Option<DataType> {
    match kind {
        DataType::Dictionary(_, values) => signed(*values.clone()).or(Some(*values)),
        _ => kind.is_unsigned_integer().then_some(DataType::Int64),
    }
}
