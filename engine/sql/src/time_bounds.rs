//! Finds the start times for which a filter can hold, also if it compares a rounded time such as
//! `start_time::date`.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::{
    common::{
        ScalarValue,
        tree_node::{Transformed, TreeNode},
    },
    logical_expr::{BinaryExpr, Expr, Operator, expr::InList, utils::split_binary},
};

use super::{
    columns::{Content, SqlColumn, UTC, WholeField},
    dialect::TIMEZONE,
};

const SECOND: i64 = 1_000_000_000;
const DAY: i64 = 86_400 * SECOND;

/// The earliest and the latest start in Unix nanoseconds. None means no bound.
pub(super) type Times = (Option<i64>, Option<i64>);

/// Returns bounds that let through at least the rows that `filter` keeps.
pub(super) fn times_of(filter: &Expr, columns: &[SqlColumn]) -> Times {
    let compared = |time: &Expr, op: Operator, constant: &Expr| {
        // Only the bare integer column counts: a cast would reinterpret it instead of rounding it.
        if let (Expr::Column(named), Some(&ScalarValue::Int64(nanos))) =
            (time, constant.as_literal())
        {
            let column = columns.iter().find(|column| column.name == named.name)?;
            let is_start = matches!(column.content, Content::Whole(WholeField::StartNanos));
            return Rounding { step: 1, loss: 0 }.times(op, nanos.filter(|_| is_start)?);
        }
        if let (Expr::ScalarFunction(call), Some(&ScalarValue::Int64(Some(seconds @ 1..)))) =
            (time, constant.as_literal())
            && let ("to_unixtime", [start]) = (call.name(), &call.args[..])
        {
            Rounding::of(start, columns).filter(|inner| inner.loss == 0)?;
            let rounding = Rounding { step: SECOND, loss: SECOND - 1 };
            return rounding.times(op, seconds.checked_mul(SECOND)?);
        }
        let nanos = nanos_of(constant.as_literal()?)?;
        // A local time is less than a day away from UTC.
        let mut slack = 0;
        let in_utc = time.clone().transform_up(|part| match part {
            Expr::ScalarFunction(mut call) if call.name() == TIMEZONE => {
                slack += DAY;
                Ok(Transformed::yes(call.args.pop().unwrap_or_default()))
            }
            other => Ok(Transformed::no(other)),
        });
        let mut rounding = Rounding::of(&in_utc.ok()?.data, columns)?;
        if slack > 0 {
            rounding = Rounding { step: 1, loss: rounding.loss.checked_add(slack)? };
        }
        let (first, last) = rounding.times(op, nanos)?;
        Some((first.map(|it| it.saturating_sub(slack)), last.map(|it| it.saturating_add(slack))))
    };
    let times = match filter {
        Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::And | Operator::Or), .. }) => {
            let parts = split_binary(filter, *op).into_iter().map(|part| times_of(part, columns));
            if *op == Operator::And { parts.reduce(intersection) } else { parts.reduce(hull) }
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            compared(left, *op, right).or_else(|| compared(right, op.swap()?, left))
        }
        Expr::InList(InList { expr, list, negated: false }) => {
            list.iter().map(|it| compared(expr, Operator::Eq, it).unwrap_or_default()).reduce(hull)
        }
        _ => None,
    };
    times.unwrap_or_default()
}

/// Returns the bounds that `filters` put on the start of each span, and not on that of its trace.
pub(super) fn span_starts(filters: &[Expr], columns: &[SqlColumn]) -> Times {
    let start = columns.iter().find(|column| column.content == Content::StartTime);
    let of = |filter: &Expr| {
        let (first, last) = times_of(filter, start.map_or(&[], std::slice::from_ref));
        let is_open = matches!(filter, Expr::BinaryExpr(it) if it.op == Operator::Lt && it.left.try_as_col().is_some());
        (first, last.map(|last| last.saturating_sub(is_open.into())))
    };
    filters.iter().map(of).fold((None, None), intersection)
}

/// Returns the times that are within both bounds.
pub(super) fn intersection(one: Times, other: Times) -> Times {
    (one.0.max(other.0), one.1.into_iter().chain(other.1).min())
}

fn hull(one: Times, other: Times) -> Times {
    (one.0.min(other.0), one.1.zip(other.1).map(|(one, other)| one.max(other)))
}

/// How an expression rounds the start time down.
#[derive(Clone, Copy)]
struct Rounding {
    /// Each result is a multiple of this many nanoseconds.
    step: i64,
    /// The most nanoseconds by which a result precedes the start time.
    loss: i64,
}

impl Rounding {
    /// Returns None unless `expr` is the start time, perhaps rounded down in UTC.
    fn of(expr: &Expr, columns: &[SqlColumn]) -> Option<Self> {
        let (inner, step, width) = match expr {
            Expr::Column(named) => {
                let column = columns.iter().find(|column| column.name == named.name)?;
                if matches!(column.content, Content::Whole(WholeField::StartMicros)) {
                    return Some(Self { step: 1_000, loss: 999 });
                }
                // The start of a trace lies inside the trace, like that of any span. So a bound on
                // either keeps the same row groups.
                let is_start =
                    matches!(column.content, Content::StartTime | Content::TraceStartTime);
                return is_start.then_some(Self { step: 1, loss: 0 });
            }
            Expr::Alias(alias) => (&*alias.expr, 1, 1),
            Expr::Cast(cast) => {
                let step = resolution_of(cast.field.data_type())?;
                (&*cast.expr, step, step)
            }
            Expr::ScalarFunction(call) => match (call.name(), &call.args[..]) {
                ("to_date", [time]) => (time, DAY, DAY),
                ("date_trunc", [Expr::Literal(unit, _), time]) => {
                    let width = longest(&unit.try_as_str()??.to_lowercase())?;
                    (time, width.min(DAY), width)
                }
                (
                    "date_bin",
                    [Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(bin)), _), time, ..],
                ) if bin.months == 0 => {
                    let width = i64::from(bin.days).checked_mul(DAY)?.checked_add(bin.nanoseconds);
                    // With a coarser input, the result would be rounded once more.
                    Self::of(time, columns).filter(|inner| inner.loss == 0)?;
                    return Some(Self { step: 1, loss: width.filter(|&width| width > 0)? - 1 });
                }
                _ => return None,
            },
            _ => return None,
        };
        let inner = Self::of(inner, columns)?;
        if inner.step % width == 0 {
            return Some(inner);
        }
        Some(Self { step, loss: inner.loss.checked_add(width - 1)? })
    }

    /// Returns the start times for which the rounded time can compare with `nanos` as `op` says.
    fn times(self, op: Operator, nanos: i64) -> Option<Times> {
        let floor = |nanos: i64| nanos.saturating_sub(nanos.rem_euclid(self.step));
        let latest = |nanos: i64| Some(floor(nanos).saturating_add(self.loss));
        Some(match op {
            Operator::Gt if self.step > 1 => (Some(floor(nanos).saturating_add(self.step)), None),
            Operator::Lt if self.step > 1 => (None, latest(nanos.saturating_sub(1))),
            Operator::Gt | Operator::GtEq => (Some(nanos), None),
            Operator::Lt | Operator::LtEq => (None, latest(nanos)),
            Operator::Eq => (Some(nanos), latest(nanos)),
            _ => return None,
        })
    }
}

/// Returns the most nanoseconds that a unit of `date_trunc()` can have.
fn longest(unit: &str) -> Option<i64> {
    Some(match unit {
        "second" => SECOND,
        "minute" => 60 * SECOND,
        "hour" => 3_600 * SECOND,
        "day" => DAY,
        "week" => 7 * DAY,
        "month" => 31 * DAY,
        "quarter" => 92 * DAY,
        "year" => 366 * DAY,
        _ => return None,
    })
}

/// Returns the nanoseconds between two values of a date or timestamp type in UTC.
fn resolution_of(kind: &DataType) -> Option<i64> {
    match kind {
        DataType::Date32 => Some(DAY),
        DataType::Timestamp(unit, zone)
            if matches!(zone.as_deref(), None | Some(UTC | "+00" | "+00:00")) =>
        {
            Some(match unit {
                TimeUnit::Second => SECOND,
                TimeUnit::Millisecond => 1_000_000,
                TimeUnit::Microsecond => 1_000,
                TimeUnit::Nanosecond => 1,
            })
        }
        _ => None,
    }
}

/// Returns a literal date or time in nanoseconds since 1970.
fn nanos_of(literal: &ScalarValue) -> Option<i64> {
    match *literal {
        ScalarValue::TimestampNanosecond(value, _) => value,
        ScalarValue::TimestampMicrosecond(value, _) => value?.checked_mul(1_000),
        ScalarValue::TimestampMillisecond(value, _) => value?.checked_mul(1_000_000),
        ScalarValue::TimestampSecond(value, _) => value?.checked_mul(SECOND),
        ScalarValue::Date32(days) => i64::from(days?).checked_mul(DAY),
        _ => None,
    }
}
