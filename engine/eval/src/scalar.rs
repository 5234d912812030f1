//! Evaluates expressions to values, row by row. This is for expressions that have no faster form.

use skein_base::error::Result;
use skein_spans::value::Value;
use skein_traceql::{CompareOp, FieldExpr, Intrinsic};

use super::{
    mask::Env,
    value::{are_comparable, arith, compare, negate, not, truth_of},
};

/// Returns the value of `expr` in `row`. An operator on a missing value or one of the wrong type
/// returns `Nil`, so that no span can make a query fail. Errors: those of [`Env::vector`].
pub fn evaluate(expr: &FieldExpr, env: &dyn Env, row: usize) -> Result<Value> {
    Ok(match expr {
        FieldExpr::Literal(value) => value.into(),
        FieldExpr::Field(field) => env.vector(field)?.get(row),
        FieldExpr::And(lhs, rhs) => connect(false, [&**lhs, &**rhs], env, row)?,
        FieldExpr::Or(lhs, rhs) => connect(true, [&**lhs, &**rhs], env, row)?,
        FieldExpr::Not(inner) => not(&evaluate(inner, env, row)?),
        FieldExpr::Negate(inner) => negate(&evaluate(inner, env, row)?),
        FieldExpr::Exists(inner) => Value::Bool(evaluate(inner, env, row)? != Value::Nil),
        FieldExpr::Missing(inner) => {
            Value::Bool(env.is_bound(inner, row) && evaluate(inner, env, row)? == Value::Nil)
        }
        FieldExpr::Compare { op, lhs, rhs } => {
            let mut left = evaluate(lhs, env, row)?;
            let mut right = evaluate(rhs, env, row)?;
            if matches!(op, CompareOp::Eq | CompareOp::Ne) {
                left = as_id(rhs.id_field(), left);
                right = as_id(lhs.id_field(), right);
            }
            outcome(compare(*op, &left, &right), || are_comparable(*op, &left, &right))
        }
        FieldExpr::Match { negated, lhs, pattern } => {
            let matcher = env.matcher(lhs, pattern)?;
            let value = evaluate(lhs, env, row)?;
            // A text satisfies either `=~` or `!~`, and other values neither.
            outcome(matcher.matches(&value, *negated), || matcher.matches(&value, !*negated))
        }
        FieldExpr::Arith { op, lhs, rhs } => {
            arith(*op, &evaluate(lhs, env, row)?, &evaluate(rhs, env, row)?)
        }
    })
}

/// Returns the value of a test: `Nil` if it does not hold because its operands do not suit it.
fn outcome(holds: bool, is_decidable: impl FnOnce() -> bool) -> Value {
    if holds || is_decidable() { Value::Bool(holds) } else { Value::Nil }
}

/// Evaluates `&&` or `||` in three-valued logic. `decisive` is the operand that decides alone: false for
/// `&&`, and true for `||`.
fn connect(decisive: bool, operands: [&FieldExpr; 2], env: &dyn Env, row: usize) -> Result<Value> {
    let mut result = Value::Bool(!decisive);
    for operand in operands {
        match truth_of(&evaluate(operand, env, row)?) {
            Some(truth) if truth == decisive => return Ok(Value::Bool(decisive)),
            Some(_) => {}
            None => result = Value::Nil,
        }
    }
    Ok(result)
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
