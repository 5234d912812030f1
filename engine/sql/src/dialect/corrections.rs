//! Corrects expressions whose result in DataFusion differs from that in both PostgreSQL and DuckDB.
//!
//! The rule runs after type coercion, so each replacement has exactly the types that its functions
//! take. It keeps the type and name of the expression, which clients may have been told already.

use std::sync::Arc;

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::{
    common::{
        DFSchema, Result, ScalarValue,
        config::ConfigOptions,
        plan_err,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    functions::{
        datetime::{date_part, date_trunc},
        math::round,
    },
    functions_nested::expr_fn::array_length,
    logical_expr::{
        BinaryExpr, Cast, Expr, ExprSchemable, LogicalPlan, Operator, TryCast, cast,
        expr::{AggregateFunction, ScalarFunction},
        expr_rewriter::NamePreserver,
        lit, try_cast,
        utils::merge_schema,
    },
    optimizer::AnalyzerRule,
};

use super::{array_has, overflow, zeros};
use crate::columns::UTC;

const SECOND_NANOS: i64 = 1_000_000_000;

/// The analyzer rule.
#[derive(Debug)]
pub(crate) struct Corrections;

impl AnalyzerRule for Corrections {
    fn name(&self) -> &str {
        "dialect"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let mut has_changed = false;
        let plan = plan.transform_up_with_subqueries(|node| {
            let mut node = corrected_node(node, corrected)?;
            node.transformed |= zeros::correct_node(&mut node.data);
            has_changed |= node.transformed;
            // A replacement may differ in whether it is nullable.
            if has_changed { node.map_data(LogicalPlan::recompute_schema) } else { Ok(node) }
        })?;
        Ok(plan.data)
    }
}

/// Gives the digits of `round()` the type that it takes. This must precede coercion, whose cast would hide
/// the constant that decides the scale of a rounded decimal. Errors: those of DataFusion.
pub(crate) fn with_exact_constants(plan: LogicalPlan) -> Result<LogicalPlan> {
    let exact: Correction = |expr, _| {
        expr.transform_up(|mut part| {
            if let Expr::ScalarFunction(call) = &mut part
                && call.name() == "round"
                && let [_, Expr::Literal(digits @ ScalarValue::Int64(_), _)] = &mut call.args[..]
            {
                *digits = digits.cast_to(&DataType::Int32)?;
                return Ok(Transformed::yes(part));
            }
            Ok(Transformed::no(part))
        })
    };
    Ok(plan.transform_up_with_subqueries(|node| corrected_node(node, exact))?.data)
}

/// Qualifies the columns that `UNION BY NAME` selects from its inputs. Otherwise a condition that is pushed
/// down can reach another table's column of the same name. Errors: those of DataFusion.
pub(crate) fn with_qualified_unions(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = plan.transform_up_with_subqueries(|mut node| {
        let LogicalPlan::Union(union) = &mut node else { return Ok(Transformed::no(node)) };
        for input in &mut union.inputs {
            let LogicalPlan::Projection(rows) = Arc::make_mut(input) else { continue };
            let schema = rows.input.schema().clone();
            for expr in &mut rows.expr {
                if let Some(column) = expr.try_as_col().filter(|it| it.relation.is_none())
                    && let Ok((Some(table), field)) =
                        schema.qualified_field_with_unqualified_name(&column.name)
                {
                    *expr = Expr::Column((Some(table), field).into()).alias(field.name());
                }
            }
        }
        Ok(Transformed::yes(node))
    })?;
    Ok(plan.data)
}

type Correction = fn(Expr, &DFSchema) -> Result<Transformed<Expr>>;

fn corrected_node(node: LogicalPlan, corrected: Correction) -> Result<Transformed<LogicalPlan>> {
    // Merging the schemas of thousands of attributes takes time.
    let computed = node.apply_expressions(|expr| {
        Ok(if expr.try_as_col().is_some() {
            TreeNodeRecursion::Continue
        } else {
            TreeNodeRecursion::Stop
        })
    })?;
    if computed != TreeNodeRecursion::Stop {
        return Ok(Transformed::no(node));
    }
    let schema = match node.inputs().as_slice() {
        [only] => only.schema().clone(),
        inputs => merge_schema(inputs).into(),
    };
    let names = NamePreserver::new(&node);
    let with_same_name = |expr: Expr| -> Result<Transformed<Expr>> {
        let name = names.save(&expr);
        let expr = corrected(expr, &schema)?;
        Ok(if expr.transformed { expr.update_data(|expr| name.restore(expr)) } else { expr })
    };
    node.map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(with_same_name),
        _ => with_same_name(expr),
    })
}

/// Corrects all parts of `expr`, whose types are coerced. Errors: `Plan`.
pub(crate) fn corrected(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut part| {
        let has_changed = correct(&mut part, schema)?;
        Ok(Transformed::new_transformed(part, has_changed))
    })
}

/// Returns the type of `expr`, or `Null` if it is unknown, as it can be in a draft.
fn type_of(expr: &Expr, schema: &DFSchema) -> DataType {
    expr.get_type(schema).unwrap_or(DataType::Null)
}

fn wrap(expr: &mut Expr, around: impl FnOnce(Expr) -> Expr) {
    *expr = around(std::mem::take(expr));
}

/// Corrects the outermost operation of `expr`. Returns true if it has changed.
fn correct(expr: &mut Expr, schema: &DFSchema) -> Result<bool> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let is_interval = |expr: &Expr| matches!(type_of(expr, schema), DataType::Interval(_));
    let seconds = |interval: Expr| date_part().call(vec![lit("epoch"), interval]);
    match expr {
        Expr::Cast(Cast { expr: number, field })
        | Expr::TryCast(TryCast { expr: number, field }) => {
            // Arrow rejects a timestamp without seconds.
            if matches!(field.data_type(), DataType::Timestamp(..))
                && let Expr::Literal(ScalarValue::Utf8(Some(text)), _) = &mut **number
                && text.len() == "2025-01-31 09:30".len()
                && text.find(':') == Some("2025-01-31 09".len())
            {
                text.push_str(":00");
                return Ok(true);
            }
            let has_fraction = |kind: DataType| kind.is_numeric() && !kind.is_integer();
            let is_whole = match &**number {
                Expr::ScalarFunction(call) if call.args.len() == 1 => {
                    matches!(call.name(), "floor" | "ceil" | "round" | "trunc")
                }
                _ => false,
            };
            if !field.data_type().is_integer() || is_whole || !has_fraction(type_of(number, schema))
            {
                return Ok(false);
            }
            wrap(number, |number| round().call(vec![number]));
        }
        // Arrow compares intervals field by field, so 25 hours would be less than a day.
        Expr::BinaryExpr(BinaryExpr { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right }) => {
            if !is_interval(right) {
                return Ok(false);
            }
            wrap(left, seconds);
            wrap(right, seconds);
        }
        Expr::Between(between) if is_interval(&between.low) => {
            for operand in [&mut between.expr, &mut between.low, &mut between.high] {
                wrap(operand, seconds);
            }
        }
        // The optimiser combines two lists as if they were sets of distinct constants, and the operand
        // never null. It does not look into `TRY_CAST`.
        Expr::InList(test) if test.list.iter().any(is_variable_or_null) => {
            wrap(expr, |test| try_cast(test, DataType::Boolean));
        }
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) => {
            let Some(((one, one_negated), (other, other_negated))) =
                as_in_list(left).zip(as_in_list(right))
            else {
                return Ok(false);
            };
            let is_union = [one_negated, other_negated] == [*op == Operator::And; 2];
            if is_union || one != other || !one.nullable(schema).unwrap_or(true) {
                return Ok(false);
            }
            wrap(right, |test| try_cast(test, DataType::Boolean));
        }
        Expr::BinaryExpr(BinaryExpr {
            op: Operator::RegexMatch | Operator::RegexIMatch,
            right,
            ..
        }) => {
            return Ok(correct_pattern(right));
        }
        Expr::ScalarFunction(call) if call.name() == "regexp_like" => {
            return Ok(call.args.get_mut(1).is_some_and(correct_pattern));
        }
        Expr::BinaryExpr(binary) => {
            let Some(checked) = overflow::checked(binary, schema) else { return Ok(false) };
            *expr = checked;
        }
        Expr::ScalarFunction(call) => {
            let Some(replacement) = scalar_replacement(call, schema)? else { return Ok(false) };
            let kind = expr.get_type(schema)?;
            *expr = cast(replacement, kind);
        }
        Expr::AggregateFunction(call) => {
            let has_new_order = zeros::correct_order(&mut call.params.order_by, schema);
            return Ok(correct_aggregate(call, schema) || has_new_order);
        }
        // A subquery without rows is null, even if its column never is. `TRY_CAST` is always nullable.
        Expr::ScalarSubquery(_) => {
            let kind = expr.get_type(schema)?;
            wrap(expr, |subquery| try_cast(subquery, kind));
        }
        Expr::WindowFunction(call) => {
            // An offset of 0 means the current row, even if it is null.
            let keeps_nulls = matches!(call.fun.name(), "lag" | "lead")
                && call.params.args.get(1) == Some(&lit(0_i64))
                && call.params.null_treatment.take().is_some();
            return Ok(zeros::correct_window(&mut call.params, schema) || keeps_nulls);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// The optimiser makes `NULL ~ '.*'` false. The empty pattern also matches all strings, and keeps nulls.
fn correct_pattern(pattern: &mut Expr) -> bool {
    match pattern {
        Expr::Cast(it) => correct_pattern(&mut it.expr),
        Expr::Literal(ScalarValue::Utf8(Some(text)), _) if text.as_str() == ".*" => {
            text.clear();
            true
        }
        _ => false,
    }
}

/// If the optimiser can turn `test` into an `IN` list, returns its operand and whether it is negated.
fn as_in_list(test: &Expr) -> Option<(&Expr, bool)> {
    match test {
        Expr::InList(test) => Some((&test.expr, test.negated)),
        Expr::Not(test) => as_in_list(test).map(|(operand, negated)| (operand, !negated)),
        Expr::ScalarFunction(call) if call.name() == array_has::NAME => match &call.args[..] {
            [list, operand] if !list.any_column_refs() => Some((operand, false)),
            _ => None,
        },
        _ => None,
    }
}

fn is_variable_or_null(item: &Expr) -> bool {
    let is_null = |part: &Expr| Ok(part.as_literal().is_some_and(ScalarValue::is_null));
    item.any_column_refs() || item.exists(is_null).unwrap_or(true)
}

fn scalar_replacement(call: &ScalarFunction, schema: &DFSchema) -> Result<Option<Expr>> {
    Ok(match (call.name(), &call.args[..]) {
        ("date_part", [Expr::Literal(part, _), duration])
            if matches!(type_of(duration, schema), DataType::Duration(_)) =>
        {
            Some(part_of_duration(&part.to_string().to_lowercase(), duration.clone())?)
        }
        ("floor", [Expr::BinaryExpr(quotient)]) if quotient.op == Operator::Divide => {
            in_whole_seconds(quotient, schema).map(|quotient| call.func.call(vec![quotient]))
        }
        // Coercion has turned the list into its text.
        ("character_length", [Expr::Cast(text)])
            if matches!(type_of(&text.expr, schema), DataType::List(_)) =>
        {
            Some(array_length(Expr::clone(&text.expr)))
        }
        // Its signature accepts a dictionary of numbers, such as `length(kind)`, but its kernel does not.
        ("abs", [number]) => match type_of(number, schema) {
            DataType::Dictionary(_, values) => {
                Some(call.func.call(vec![cast(number.clone(), *values)]))
            }
            _ => None,
        },
        _ => None,
    })
}

/// Drops the fraction of the second from `extract(epoch FROM t) / n`, where `n` is an integer. The epoch
/// is a double, which would round the last nanoseconds of a time bucket into the next one.
fn in_whole_seconds(quotient: &BinaryExpr, schema: &DFSchema) -> Option<Expr> {
    let (Expr::ScalarFunction(epoch), Expr::Cast(width)) = (&*quotient.left, &*quotient.right)
    else {
        return None;
    };
    let ("date_part", [part, time]) = (epoch.name(), &epoch.args[..]) else { return None };
    let is_bucket = part.as_literal()?.try_as_str()??.eq_ignore_ascii_case("epoch")
        && matches!(width.expr.as_literal(), Some(ScalarValue::Int64(Some(1..))))
        && type_of(time, schema) == DataType::Timestamp(TimeUnit::Nanosecond, Some(UTC.into()));
    is_bucket.then(|| {
        let second = date_trunc().call(vec![lit("second"), time.clone()]);
        epoch.func.call(vec![part.clone(), second]) / Expr::clone(&quotient.right)
    })
}

/// Returns a field of the difference of two timestamps. DataFusion returns totals instead of fields,
/// and drops the fraction of a second once the nanoseconds exceed 32 bits.
fn part_of_duration(part: &str, duration: Expr) -> Result<Expr> {
    const MINUTE: i64 = 60 * SECOND_NANOS;
    const HOUR: i64 = 60 * MINUTE;
    let nanos = cast(cast(duration, DataType::Duration(TimeUnit::Nanosecond)), DataType::Int64);
    let (unit, next_unit) = match part.trim_matches(['\'', '"']) {
        "epoch" => return Ok(cast(nanos, DataType::Float64) / lit(SECOND_NANOS as f64)),
        "nanosecond" | "nanoseconds" | "ns" => (1, MINUTE),
        "microsecond" | "microseconds" | "us" => (1_000, MINUTE),
        "millisecond" | "milliseconds" | "ms" => (1_000_000, MINUTE),
        "second" | "seconds" | "s" => (SECOND_NANOS, MINUTE),
        "minute" | "minutes" => (MINUTE, HOUR),
        "hour" | "hours" => (HOUR, 24 * HOUR),
        "day" | "days" => (24 * HOUR, i64::MAX),
        "week" | "weeks" => (7 * 24 * HOUR, i64::MAX),
        _ => {
            return plan_err!(
                "a duration has no field {part}: use extract(epoch FROM …) for seconds"
            );
        }
    };
    Ok(nanos % lit(next_unit) / lit(unit))
}

fn correct_aggregate(call: &mut AggregateFunction, schema: &DFSchema) -> bool {
    let params = &mut call.params;
    let Some(argument) = params.args.first_mut() else { return false };
    match call.func.name() {
        "approx_distinct" => {
            let kind = type_of(argument, schema);
            if !matches!(kind, DataType::Dictionary(..)) && !kind.is_floating() {
                return false;
            }
            wrap(argument, |argument| cast(argument, DataType::Utf8View));
        }
        // The key must equal the argument, but coercion has decoded only the argument.
        "string_agg" if params.distinct => {
            let (Expr::Cast(text), [key]) = (&*argument, &mut params.order_by[..]) else {
                return false;
            };
            let kind = type_of(&key.expr, schema);
            if key.expr != *text.expr || !matches!(kind, DataType::Dictionary(..)) {
                return false;
            }
            key.expr = argument.clone();
        }
        _ => return false,
    }
    true
}
