//! Comparison and arithmetic of single values, by the rules of TraceQL.

use std::cmp::Ordering;

use skein_spans::value::Value;
use skein_traceql::{ArithOp, CompareOp, Computed, Static};

/// Returns whether `lhs op rhs` holds. Comparisons of missing values, and of types that do not fit,
/// are false. A list matches if any element does, for `!=` if all do. A key that was sent more than
/// once matches with any of its values.
pub fn compare(op: CompareOp, lhs: &Value, rhs: &Value) -> bool {
    match (lhs, rhs) {
        (Value::Nil, _) | (_, Value::Nil) => false,
        (Value::Array(values), _) if values.are_of_repeated_key() => {
            values.iter().any(|value| compare(op, value, rhs))
        }
        (_, Value::Array(values)) if values.are_of_repeated_key() => {
            values.iter().any(|value| compare(op, lhs, value))
        }
        (Value::Array(_), Value::Array(_)) => false,
        (Value::Array(values), scalar) => {
            any_or_all(op, values, |value| compare(op, value, scalar))
        }
        (scalar, Value::Array(values)) => {
            any_or_all(op, values, |value| compare(op, scalar, value))
        }
        (Value::String(a), Value::String(b)) => holds(op, a.as_bytes().cmp(b.as_bytes())),
        (Value::Int(a) | Value::Duration(a), Value::Int(b) | Value::Duration(b)) => {
            holds(op, a.cmp(b))
        }
        (Value::Bool(a), Value::Bool(b)) => equal_only(op, a == b),
        (Value::Status(a), Value::Status(b)) => equal_only(op, a == b),
        (Value::Kind(a), Value::Kind(b)) => equal_only(op, a == b),
        (a, b) => match (a.as_f64(), b.as_f64()) {
            (Some(a), Some(b)) => compare_floats(op, a, b),
            _ => false,
        },
    }
}

/// Returns whether `op` can compare two values. If it cannot, the comparison is unknown, as with SQL's
/// `NULL`: neither it nor its negation holds.
pub fn are_comparable(op: CompareOp, lhs: &Value, rhs: &Value) -> bool {
    match (lhs, rhs) {
        (Value::Nil, _) | (_, Value::Nil) => false,
        (Value::Array(values), other) | (other, Value::Array(values))
            if values.are_of_repeated_key() =>
        {
            values.iter().any(|value| are_comparable(op, value, other))
        }
        (Value::Array(_), Value::Array(_)) => false,
        (Value::Array(values), scalar) | (scalar, Value::Array(values)) => {
            values.iter().all(|value| are_comparable(op, value, scalar))
        }
        (Value::String(_), Value::String(_)) => true,
        (Value::Bool(_), Value::Bool(_))
        | (Value::Status(_), Value::Status(_))
        | (Value::Kind(_), Value::Kind(_)) => matches!(op, CompareOp::Eq | CompareOp::Ne),
        (a, b) => a.as_f64().is_some() && b.as_f64().is_some(),
    }
}

/// Returns a value as an operand of `&&` and `||`. None means unknown.
pub fn truth_of(value: &Value) -> Option<bool> {
    if is_true(value) { Some(true) } else { is_true(&not(value)).then_some(false) }
}

/// Returns whether a value is the boolean true. For a key that was sent more than once, one such
/// value is enough.
pub fn is_true(value: &Value) -> bool {
    match value {
        Value::Bool(value) => *value,
        Value::Array(values) if values.are_of_repeated_key() => values.iter().any(is_true),
        _ => false,
    }
}

/// Returns `!value`, or `Nil` if the value is not a boolean. For a key that was sent more than once
/// the result is true if any value is false.
pub fn not(value: &Value) -> Value {
    match value {
        Value::Bool(value) => Value::Bool(!value),
        Value::Array(values) if values.are_of_repeated_key() => {
            let negated = || values.iter().map(not).filter(|value| *value != Value::Nil);
            if negated().any(|value| is_true(&value)) {
                Value::Bool(true)
            } else {
                negated().next().unwrap_or(Value::Nil)
            }
        }
        _ => Value::Nil,
    }
}

/// Returns `-value`, or `Nil` if the value is not a number.
pub fn negate(value: &Value) -> Value {
    match value.single() {
        Value::Int(value) => Value::Int(value.wrapping_neg()),
        Value::Float(value) => Value::Float(-value),
        Value::Duration(value) => Value::Duration(value.wrapping_neg()),
        _ => Value::Nil,
    }
}

/// Returns `lhs op rhs`, or `Nil` if a side is not a number or an integer is divided by zero.
pub fn arith(op: ArithOp, lhs: &Value, rhs: &Value) -> Value {
    let (Some(lhs), Some(rhs)) = (number(lhs.single()), number(rhs.single())) else {
        return Value::Nil;
    };
    match skein_traceql::arith(op, &lhs, &rhs) {
        Computed::Value(value) => (&value).into(),
        Computed::NotNumeric | Computed::ZeroDivisor => Value::Nil,
    }
}

fn number(value: &Value) -> Option<Static> {
    match value {
        Value::Int(value) => Some(Static::Int(*value)),
        Value::Float(value) => Some(Static::Float(*value)),
        Value::Duration(value) => Some(Static::Duration(*value)),
        _ => None,
    }
}

fn any_or_all(op: CompareOp, values: &[Value], test: impl Fn(&Value) -> bool) -> bool {
    if op == CompareOp::Ne { values.iter().all(test) } else { values.iter().any(test) }
}

fn equal_only(op: CompareOp, equal: bool) -> bool {
    match op {
        CompareOp::Eq => equal,
        CompareOp::Ne => !equal,
        _ => false,
    }
}

/// Returns whether an ordering satisfies an operator.
#[inline]
pub fn holds(op: CompareOp, ordering: Ordering) -> bool {
    match op {
        CompareOp::Eq => ordering.is_eq(),
        CompareOp::Ne => ordering.is_ne(),
        CompareOp::Lt => ordering.is_lt(),
        CompareOp::Le => ordering.is_le(),
        CompareOp::Gt => ordering.is_gt(),
        CompareOp::Ge => ordering.is_ge(),
    }
}

/// Returns whether `a op b` holds. If `a` or `b` is NaN, only `!=` holds.
#[inline]
pub fn compare_floats(op: CompareOp, a: f64, b: f64) -> bool {
    match op {
        CompareOp::Eq => a == b,
        CompareOp::Ne => a != b,
        CompareOp::Lt => a < b,
        CompareOp::Le => a <= b,
        CompareOp::Gt => a > b,
        CompareOp::Ge => a >= b,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::matcher::Matcher;

    #[test]
    fn numbers_compare_across_types_and_nothing_else_does() {
        let check = |a: Value, op, b: Value, expected| {
            assert_eq!(compare(op, &a, &b), expected, "{a:?} {op:?} {b:?}")
        };
        use CompareOp::*;
        check(Value::Int(2), Eq, Value::Float(2.0), true);
        check(Value::Duration(1500), Gt, Value::Float(1.5), true);
        check(Value::Int(80), Eq, Value::from("80"), false);
        check(Value::Int(80), Ne, Value::from("80"), false);
        check(Value::Nil, Ne, Value::Int(1), false);
        check(Value::Float(f64::NAN), Ne, Value::Float(f64::NAN), true);
        check(
            Value::Array(vec![Value::from("a"), Value::from("b")].into()),
            Ne,
            Value::from("a"),
            false,
        );
        check(
            Value::Array(vec![Value::from("a"), Value::from("b")].into()),
            Eq,
            Value::from("a"),
            true,
        );
        check(Value::Array(vec![].into()), Ne, Value::from("a"), true);
    }

    #[test]
    fn of_a_key_that_was_sent_more_than_once_any_value_counts() {
        let list = Value::Array(vec![Value::Int(7), Value::Int(8)].into());
        let sent = Value::of_key(vec![Value::from("a"), Value::from("b"), list]);
        let check = |op, literal: Value, expected| {
            assert_eq!(compare(op, &sent, &literal), expected, "{op:?} {literal:?}")
        };
        check(CompareOp::Eq, Value::from("b"), true);
        check(CompareOp::Ne, Value::from("b"), true);
        check(CompareOp::Eq, Value::from("c"), false);
        check(CompareOp::Eq, Value::Int(8), true);
        check(CompareOp::Ne, Value::Int(8), false);
        assert!(
            Matcher::of("b").unwrap().matches(&sent, false)
                && Matcher::of("b").unwrap().matches(&sent, true)
        );
        assert_eq!(*sent.single(), Value::from("a"));
        assert_eq!(Value::of_key(vec![Value::Int(1), Value::Int(1)]), Value::Int(1));
        let zeros = [0.0, 0.0, -0.0].map(Value::Float);
        for sent in [zeros.clone(), zeros.map(|zero| Value::Array(vec![zero; 3].into()))] {
            let kept = Value::of_key(sent.into());
            assert!(matches!(&kept, Value::Array(values) if values.len() == 2), "{kept:?}");
        }
        let [yes, no] = [true, false].map(Value::Bool);
        let both = Value::of_key(vec![yes.clone(), no.clone()]);
        assert!(is_true(&both) && is_true(&not(&both)));
        assert_eq!(
            [not(&yes), not(&no), not(&sent), not(&Value::Int(1))],
            [no, yes, Value::Nil, Value::Nil]
        );
    }

    #[test]
    fn arithmetic_without_a_result_is_missing() {
        assert_eq!(arith(ArithOp::Div, &Value::Int(7), &Value::Int(2)), Value::Int(3));
        for (op, lhs, rhs) in [
            (ArithOp::Div, Value::Int(1), Value::Int(0)),
            (ArithOp::Mod, Value::Int(1), Value::Int(0)),
            (ArithOp::Add, Value::from("1"), Value::Int(1)),
            (ArithOp::Mul, Value::Nil, Value::Int(2)),
        ] {
            assert_eq!(arith(op, &lhs, &rhs), Value::Nil, "{lhs} {op:?} {rhs}");
        }
        assert_eq!(
            [negate(&Value::Int(1)), negate(&Value::Bool(false)), negate(&Value::Nil)],
            [Value::Int(-1), Value::Nil, Value::Nil]
        );
    }
}
