//! Recognises the start time as a whole number of units since 1970, as in
//! `to_unixtime(start_time) / 60`. Tables cover no earlier time, so truncation always rounds down.

use arrow::datatypes::DataType;
use datafusion::{
    common::ScalarValue,
    logical_expr::{BinaryExpr, Expr, Operator},
};

use super::variation::{Analysis, DEPTH_MAX, EXACT_NANOS_MAX, SECOND_NANOS, Variation};

/// A double cannot hold a Unix time in a smaller unit exactly.
const DOUBLE_UNIT_MIN_NANOS: i64 = 1_000;

/// Returns the unit in nanoseconds if `expr` is such a number.
pub(super) fn unit_of(expr: &Expr, analysis: &Analysis<'_>) -> Option<i64> {
    unit_within(expr, analysis, DEPTH_MAX)
}

/// Returns the width in nanoseconds if `expr` is a time bucket: a Unix time `t`, or `t - t % n`.
pub(super) fn bucket_of(expr: &Expr, analysis: &Analysis<'_>) -> Option<i64> {
    if let Expr::ScalarFunction(call) = expr
        && let ("checked_subtract", [time, Expr::BinaryExpr(rest)]) = (call.name(), &call.args[..])
        && rest.op == Operator::Modulo
        && *rest.left == *time
    {
        return unit_of(time, analysis)?.checked_mul(whole_number(&rest.right)?);
    }
    unit_of(expr, analysis)
}

/// If `binary` compares a Unix time with a number, returns the Unix nanoseconds at which its result
/// can change.
pub(super) fn cuts_of(binary: &BinaryExpr, analysis: &Analysis<'_>) -> Option<Vec<i64>> {
    let (number, unit) = (whole_number(&binary.right)?, unit_of(&binary.left, analysis)?);
    let first = number.checked_mul(unit)?;
    let next = first.checked_add(unit)?;
    match binary.op {
        Operator::Lt | Operator::GtEq => Some(vec![first]),
        Operator::LtEq | Operator::Gt => Some(vec![next]),
        Operator::Eq | Operator::NotEq => Some(vec![first, next]),
        _ => None,
    }
}

fn unit_within(expr: &Expr, analysis: &Analysis<'_>, depth: usize) -> Option<i64> {
    let depth = depth.checked_sub(1)?;
    let unit = |inner: &Expr| unit_within(inner, analysis, depth);
    let is_start = |time: &Expr| analysis.of_column(time) == Some(Variation::Start);
    let of_quotient = |quotient: &BinaryExpr| -> Option<i64> {
        let divisor = whole_number(&quotient.right).filter(|_| quotient.op == Operator::Divide)?;
        unit(&quotient.left)?.checked_mul(divisor)
    };
    match expr {
        Expr::Alias(alias) => unit(&alias.expr),
        Expr::Cast(cast) => match cast.field.data_type() {
            DataType::Int64 if is_start(&cast.expr) => Some(1),
            DataType::Int64 => unit(&cast.expr),
            DataType::Float64 => unit(&cast.expr).filter(|&it| it >= DOUBLE_UNIT_MIN_NANOS),
            _ => None,
        },
        Expr::BinaryExpr(binary)
            if matches!(binary.right.as_literal(), Some(ScalarValue::Int64(_))) =>
        {
            of_quotient(binary)
        }
        Expr::ScalarFunction(call) => match (call.name(), &call.args[..]) {
            ("to_unixtime", [time]) => is_start(time).then_some(SECOND_NANOS),
            ("epoch_ns", [time]) => is_start(time).then_some(1),
            ("date_part", _) => {
                let time = time_in(time_in(expr, "date_part", "epoch")?, "date_trunc", "second")?;
                is_start(time).then_some(SECOND_NANOS)
            }
            ("floor", [Expr::BinaryExpr(binary)]) => of_quotient(binary),
            ("floor", [number]) => unit(number),
            _ => None,
        },
        _ => match analysis.of_column(expr)? {
            Variation::UnixTime(nanos) => Some(nanos),
            _ => None,
        },
    }
}

/// Returns the value of a positive literal without a fraction.
fn whole_number(expr: &Expr) -> Option<i64> {
    match *expr.as_literal()? {
        ScalarValue::Int64(number) => number.filter(|&it| it > 0),
        ScalarValue::Float64(Some(number)) if (1.0..=EXACT_NANOS_MAX).contains(&number) => {
            (number.fract() == 0.0).then_some(number as i64)
        }
        _ => None,
    }
}

/// Returns `t` if `expr` is `function('part', t)`.
fn time_in<'a>(expr: &'a Expr, function: &str, part: &str) -> Option<&'a Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let [Expr::Literal(own, _), time] = &call.args[..] else { return None };
    (call.name() == function && own.try_as_str()??.eq_ignore_ascii_case(part)).then_some(time)
}
