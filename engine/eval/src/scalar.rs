//! Evaluates expressions to values, row by row. This is for expressions that have no faster form.

use skein_base::error::Result;
use skein_spans::value::Value;
use skein_traceql::{CompareOp, FieldExpr, Intrinsic};

use super::{
    mask::Env,
    value::{arith, compare, is_true, negate, not},
};

/// Returns the value of `expr` in `row`. An operator on a missing value or one of the wrong type
/// returns `Nil`, and a comparison returns false, so that no span can make a query fail. Errors:
/// those of [`Env::vector`].
pub fn evaluate(expr: &FieldExpr, env: &dyn Env, row: usize) -> Result<Value> {
    let holds =
        |expr: &FieldExpr| Ok::<_, skein_base::error::Error>(is_true(&evaluate(expr, env, row)?));
    Ok(match expr {
        FieldExpr::Literal(value) => value.into(),
        FieldExpr::Field(field) => env.vector(field)?.get(row),
        FieldExpr::And(lhs, rhs) => Value::Bool(holds(lhs)? && holds(rhs)?),
        FieldExpr::Or(lhs, rhs) => Value::Bool(holds(lhs)? || holds(rhs)?),
        FieldExpr::Not(inner) => not(&evaluate(inner, env, row)?),
        FieldExpr::Negate(inner) => negate(&evaluate(inner, env, row)?),
        FieldExpr::Exists(inner) => Value::Bool(evaluate(inner, env, row)? != Value::Nil),
        FieldExpr::Missing(inner) => {
            Value::Bool(env.is_bound(inner, row) && evaluate(inner, env, row)? == Value::Nil)
        }
        FieldExpr::Compare { op, lhs, rhs } => {
            let (left, right) = (evaluate(lhs, env, row)?, evaluate(rhs, env, row)?);
            match op {
                CompareOp::Eq | CompareOp::Ne => Value::Bool(compare(
                    *op,
                    &as_id(rhs.id_field(), left),
                    &as_id(lhs.id_field(), right),
                )),
                _ => Value::Bool(compare(*op, &left, &right)),
            }
        }
        FieldExpr::Match { negated, lhs, pattern } => {
            Value::Bool(env.matcher(lhs, pattern)?.matches(&evaluate(lhs, env, row)?, *negated))
        }
        FieldExpr::Arith { op, lhs, rhs } => {
            arith(*op, &evaluate(lhs, env, row)?, &evaluate(rhs, env, row)?)
        }
    })
}

/// If `value` is compared with the id field `other` and is an id, returns it in the spelling of
/// this field: trace ids have no leading zeros, span ids have all of them. Otherwise returns
/// `value` unchanged.
fn as_id(other: Option<Intrinsic>, value: Value) -> Value {
    match (other, value) {
        (Some(other), Value::String(text)) => {
            Value::String(other.id_as_shown(&text).map_or(text, Into::into))
        }
        (_, value) => value,
    }
}
