//! Finds out how an expression varies between the spans of one row of a rollup table.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::{
    common::{
        DFSchema, ScalarValue,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    logical_expr::{BinaryExpr, Case, Expr, Operator, expr::ScalarFunction},
};
use skein_summary::tables::is_threshold;
use skein_traceql::{CompareOp, FieldRef, Intrinsic};

use super::unix_time::{bucket_of, cuts_of, unit_of};
use crate::{
    columns::{Content, SqlColumn, UTC},
    scan::Granularity,
};

pub(super) const SECOND_NANOS: i64 = 1_000_000_000;
const MINUTE_NANOS: i64 = 60 * SECOND_NANOS;
/// An expression that is nested more deeply needs a scan.
pub(super) const DEPTH_MAX: usize = 64;
/// Durations up to this many nanoseconds stay distinct when they are divided as doubles.
pub(super) const EXACT_NANOS_MAX: f64 = 1e15;

/// In every case, either all spans of a row have a value or none has.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Variation {
    Constant,
    /// The start time, in UTC.
    Start,
    /// A column with the start as a [Unix time](super::unix_time), in units of this many nanoseconds.
    UnixTime(i64),
    /// The duration, in units of this many nanoseconds.
    Duration(f64),
    /// A constant multiple of the duration, or of a total.
    Linear,
    /// A monotonic function of the duration.
    Monotonic,
    /// A value that the tables do not have, such as an id.
    Unknown,
}

impl Variation {
    /// Returns None if tables know nothing about `column`. Each attribute counts as a dimension here.
    pub(super) fn of_column(column: &SqlColumn) -> Option<Self> {
        use Intrinsic::{Duration, Kind, Name, Status};
        Some(match &column.content {
            Content::Field(FieldRef::Intrinsic(Duration)) => Self::Duration(1.0),
            Content::Field(
                FieldRef::Intrinsic(Name | Kind | Status) | FieldRef::Attribute { .. },
            )
            | Content::Service
            | Content::Weight => Self::Constant,
            Content::StartTime => Self::Start,
            Content::TraceId | Content::SpanId | Content::ParentSpanId => Self::Unknown,
            Content::GroupSpans | Content::GroupErrors => Self::Linear,
            _ => return None,
        })
    }

    /// Returns true if the sum of the values follows from the count and the sum of the durations.
    pub(super) fn is_linear(self) -> bool {
        matches!(self, Self::Constant | Self::Duration(_) | Self::Linear)
    }

    /// Returns true if the shortest and the longest span have the extreme values.
    pub(super) fn is_monotonic(self) -> bool {
        self.is_linear() || self == Self::Monotonic
    }
}

/// Analyses expressions over the columns of one plan node.
pub(super) struct Analysis<'a> {
    pub(super) schema: &'a DFSchema,
    columns: &'a [Variation],
    /// The results hold only for rows of this granularity, which the analysis refines.
    pub(super) granularity: &'a mut Granularity,
    depth: usize,
}

impl<'a> Analysis<'a> {
    pub(super) fn new(
        schema: &'a DFSchema,
        columns: &'a [Variation],
        granularity: &'a mut Granularity,
    ) -> Self {
        Self { schema, columns, granularity, depth: 0 }
    }

    pub(super) fn require_constant(&mut self, expr: &Expr) -> Option<()> {
        (self.of(expr)? == Variation::Constant).then_some(())
    }

    /// Returns None if `expr` needs individual spans.
    pub(super) fn of(&mut self, expr: &Expr) -> Option<Variation> {
        if self.depth == DEPTH_MAX {
            return None;
        }
        self.depth += 1;
        let variation = self.of_node(expr);
        self.depth -= 1;
        variation
    }

    /// Analyses a column of a projection. A Unix time does not refine the granularity yet, because a
    /// later node may divide it.
    pub(super) fn of_projected(&mut self, expr: &Expr) -> Option<Variation> {
        unit_of(expr, self).map(Variation::UnixTime).or_else(|| self.of(expr))
    }

    /// Returns None unless `expr` is a column.
    pub(super) fn of_column(&self, expr: &Expr) -> Option<Variation> {
        self.columns.get(self.schema.maybe_index_of_column(expr.try_as_col()?)?).copied()
    }

    fn of_node(&mut self, expr: &Expr) -> Option<Variation> {
        if let Some(nanos) = bucket_of(expr, self) {
            self.granularity.align_to(nanos);
            return Some(Variation::Constant);
        }
        match expr {
            Expr::Column(_) => self.of_column(expr),
            Expr::Alias(alias) => self.of(&alias.expr),
            Expr::IsNull(value) | Expr::IsNotNull(value) => {
                self.of(value).and(Some(Variation::Constant))
            }
            Expr::Cast(cast) => of_cast(self.of(&cast.expr)?, cast.field.data_type()),
            Expr::BinaryExpr(binary) => self.of_binary(binary),
            Expr::Case(case) => self.of_case(case),
            Expr::ScalarFunction(call) if !expr.is_volatile_node() => self.of_call(call),
            Expr::Literal(..)
            | Expr::Not(_)
            | Expr::Negative(_)
            | Expr::IsTrue(_)
            | Expr::IsFalse(_)
            | Expr::IsUnknown(_)
            | Expr::IsNotTrue(_)
            | Expr::IsNotFalse(_)
            | Expr::IsNotUnknown(_)
            | Expr::Like(_)
            | Expr::SimilarTo(_)
            | Expr::Between(_)
            | Expr::TryCast(_)
            | Expr::InList(_)
            | Expr::GroupingSet(_) => {
                let visited = expr.apply_children(|operand| {
                    Ok(match self.require_constant(operand) {
                        Some(()) => TreeNodeRecursion::Continue,
                        None => TreeNodeRecursion::Stop,
                    })
                });
                (visited.ok()? != TreeNodeRecursion::Stop).then_some(Variation::Constant)
            }
            _ => None,
        }
    }

    fn of_binary(&mut self, binary: &BinaryExpr) -> Option<Variation> {
        use Variation::{Constant, Duration, Linear};
        if let Some(cuts) = cuts_of(binary, self) {
            self.granularity.cuts.extend(cuts);
            return Some(Constant);
        }
        let BinaryExpr { left, op, right } = binary;
        match (self.of(left)?, *op, self.of(right)?) {
            (Constant, _, Constant) => Some(Constant),
            (Duration(_) | Linear, Operator::Multiply, Constant)
            | (Constant, Operator::Multiply, Duration(_) | Linear) => Some(Linear),
            (value, Operator::Divide, Constant) => of_quotient(value, right.as_literal()?),
            (value, op, Constant) => self.of_comparison(value, op, right.as_literal()?),
            (Constant, op, value) => self.of_comparison(value, op.swap()?, left.as_literal()?),
            _ => None,
        }
    }

    fn of_comparison(
        &mut self,
        value: Variation,
        op: Operator,
        literal: &ScalarValue,
    ) -> Option<Variation> {
        let op = match op {
            Operator::Eq => CompareOp::Eq,
            Operator::NotEq => CompareOp::Ne,
            Operator::Lt => CompareOp::Lt,
            Operator::LtEq => CompareOp::Le,
            Operator::Gt => CompareOp::Gt,
            Operator::GtEq => CompareOp::Ge,
            _ => return None,
        };
        let is_constant = match (value, literal) {
            (Variation::Start, ScalarValue::TimestampNanosecond(Some(nanos), _)) => {
                self.granularity.cuts.push(*nanos);
                true
            }
            (Variation::Duration(_), ScalarValue::Int64(Some(nanos))) => is_threshold(op, *nanos),
            (Variation::Duration(unit), ScalarValue::Float64(Some(number))) => {
                let nanos = (*number * unit).round();
                nanos <= EXACT_NANOS_MAX
                    && nanos / unit == *number
                    && is_threshold(op, nanos as i64)
            }
            _ => false,
        };
        is_constant.then_some(Variation::Constant)
    }

    fn of_case(&mut self, case: &Case) -> Option<Variation> {
        for condition in case.expr.iter().chain(case.when_then_expr.iter().map(|it| &it.0)) {
            self.require_constant(condition)?;
        }
        let mut results = Vec::new();
        for result in case.when_then_expr.iter().map(|it| &it.1).chain(&case.else_expr) {
            results.push(self.of(result)?);
        }
        Some(match () {
            () if results.iter().all(|it| *it == Variation::Constant) => Variation::Constant,
            () if results.iter().all(|it| it.is_linear()) => Variation::Linear,
            () if results.iter().all(|it| it.is_monotonic()) => Variation::Monotonic,
            () => Variation::Unknown,
        })
    }

    fn of_call(&mut self, call: &ScalarFunction) -> Option<Variation> {
        use Variation::{Constant, Start};
        let arguments: Vec<Variation> =
            call.args.iter().map(|argument| self.of(argument)).collect::<Option<_>>()?;
        // No slot crosses a whole hour, so hours and longer units need no finer rows.
        match (call.name(), &arguments[..]) {
            (_, all) if all.iter().all(|it| *it == Constant) => {}
            ("to_date", [Start]) => {}
            ("date_trunc" | "date_part", [Constant, Start]) => {
                match call.args[0].as_literal()?.try_as_str()??.to_lowercase().as_str() {
                    "second" => self.granularity.align_to(SECOND_NANOS),
                    "minute" => self.granularity.align_to(MINUTE_NANOS),
                    "hour" | "day" | "dow" | "isodow" | "doy" | "week" | "month" | "quarter"
                    | "year" => {}
                    _ => return None,
                }
            }
            ("date_bin", [Constant, Start] | [Constant, Start, Constant]) => {
                for width_or_origin in call.args.iter().step_by(2) {
                    let nanos = match width_or_origin.as_literal()? {
                        ScalarValue::IntervalMonthDayNano(Some(width)) => width.nanoseconds,
                        ScalarValue::TimestampNanosecond(Some(origin), _) => *origin,
                        _ => return None,
                    };
                    self.granularity.align_to(nanos);
                }
            }
            _ => return None,
        }
        Some(Constant)
    }
}

fn of_cast(value: Variation, target: &DataType) -> Option<Variation> {
    match (value, target) {
        (Variation::Constant, _) | (Variation::Start, DataType::Date32) => {
            Some(Variation::Constant)
        }
        (Variation::Start, DataType::Timestamp(TimeUnit::Nanosecond, zone)) => {
            matches!(zone.as_deref(), None | Some(UTC | "+00" | "+00:00")).then_some(value)
        }
        (_, DataType::Float64) => value.is_monotonic().then_some(value),
        _ => None,
    }
}

fn of_quotient(value: Variation, divisor: &ScalarValue) -> Option<Variation> {
    match *divisor {
        ScalarValue::Int64(Some(1..)) => value.is_monotonic().then_some(Variation::Monotonic),
        ScalarValue::Float64(Some(unit)) if (1.0..=EXACT_NANOS_MAX).contains(&unit) => {
            match value {
                _ if value == Variation::Duration(1.0) => Some(Variation::Duration(unit)),
                Variation::Duration(_) => Some(Variation::Linear),
                _ => value.is_monotonic().then_some(value),
            }
        }
        _ => None,
    }
}
