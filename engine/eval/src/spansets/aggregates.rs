//! Two stages of a pipeline: `by(…)` splits spansets by value, and comparisons of aggregates, such
//! as `count() > 2`, keep or drop whole spansets.

use std::{cmp::Ordering, collections::HashMap};

use skein_base::error::Result;
use skein_spans::value::Value;
use skein_traceql::{Aggregate, AggregateFilter, FieldExpr};

use super::pipeline::Spanset;
use crate::{Frame, mask::values, value::compare};

/// Returns the expression that `aggregate` reads per span, or None for `count()`.
pub(super) fn argument(aggregate: &Aggregate) -> Option<&FieldExpr> {
    match aggregate {
        Aggregate::Count => None,
        Aggregate::Min(expr)
        | Aggregate::Max(expr)
        | Aggregate::Avg(expr)
        | Aggregate::Sum(expr) => Some(expr),
    }
}

/// The memory of one group of `by`: its entry in the list of groups, and its entry in the table
/// that finds a group by its value. The rows of the group and the text of its value are not
/// included.
const GROUP_BYTES: usize = 256;
/// How many groups are created before their memory is reserved.
const GROUPS_AT_ONCE: usize = 1024;

/// Splits `spanset` by the value of `expr`, in the order in which the values occur.
pub(super) fn group_by(expr: &FieldExpr, frame: &Frame, spanset: Spanset) -> Result<Vec<Spanset>> {
    let name = format!("by({expr})");
    let mut groups: Vec<Spanset> = Vec::new();
    let mut by_value: HashMap<String, usize> = HashMap::new();
    let mut held = 0;
    for (&row, value) in spanset.rows.iter().zip(values(expr, frame, &spanset.rows)?) {
        let at = *by_value.entry(format!("{value:?}")).or_insert_with(|| {
            let mut attributes = spanset.attributes.clone();
            attributes.push((name.clone(), value));
            groups.push(Spanset { rows: Vec::new(), attributes });
            groups.len() - 1
        });
        groups[at].rows.push(row);
        if groups.len() >= held + GROUPS_AT_ONCE {
            held += GROUPS_AT_ONCE;
            frame.hold(
                GROUPS_AT_ONCE * (GROUP_BYTES + name.len() * spanset.attributes.len().max(1)),
            )?;
        }
    }
    Ok(groups)
}

/// Returns `spanset` with the value of its aggregate, or None if the comparison of `filter` fails.
pub(super) fn apply_aggregate(
    filter: &AggregateFilter,
    frame: &Frame,
    mut spanset: Spanset,
) -> Result<Option<Spanset>> {
    let value = match argument(&filter.aggregate) {
        None => Value::Int(spanset.rows.len() as i64),
        Some(expr) => aggregate(&filter.aggregate, values(expr, frame, &spanset.rows)?),
    };
    if value.as_f64().is_none() || !compare(filter.op, &value, &(&filter.value).into()) {
        return Ok(None);
    }
    spanset.attributes.push((filter.aggregate.to_string(), value));
    Ok(Some(spanset))
}

/// Computes an aggregate. Sums and averages ignore values that are not numbers. For minimum and
/// maximum, numbers are less than all other values. Without values the result is `Nil`.
fn aggregate(aggregate: &Aggregate, values: Vec<Value>) -> Value {
    let values: Vec<Value> = values.into_iter().filter(|value| *value != Value::Nil).collect();
    let Some(first) = values.first() else { return Value::Nil };
    match aggregate {
        Aggregate::Min(_) | Aggregate::Max(_) => {
            let wanted = if matches!(aggregate, Aggregate::Max(_)) {
                Ordering::Greater
            } else {
                Ordering::Less
            };
            values
                .iter()
                .skip(1)
                .fold(first, |best, value| if order(value, best) == wanted { value } else { best })
                .clone()
        }
        Aggregate::Avg(_) => average(&values),
        Aggregate::Sum(_) | Aggregate::Count => sum(&values),
    }
}

/// The sum of some numbers.
enum Sum {
    /// The sum of integers. With 128 bits it cannot overflow.
    Int(i128),
    Duration(i128),
    /// The sum of numbers of which at least one is a float.
    Float(f64),
}

/// Adds the numbers of `values` and counts them. Returns None if there are none.
fn sum_of_numbers(values: &[Value]) -> Option<(Sum, usize)> {
    let (mut whole, mut float, mut count) = (0i128, 0.0, 0);
    let (mut has_float, mut has_duration) = (false, false);
    for value in values {
        let Some(number) = value.as_f64() else { continue };
        count += 1;
        float += number;
        match value {
            Value::Int(value) => whole += i128::from(*value),
            Value::Duration(value) => {
                whole += i128::from(*value);
                has_duration = true;
            }
            _ => has_float = true,
        }
    }
    let sum = match (has_float, has_duration) {
        (true, _) => Sum::Float(float),
        (false, true) => Sum::Duration(whole),
        (false, false) => Sum::Int(whole),
    };
    (count > 0).then_some((sum, count))
}

/// Adds numbers. If a sum of integers or durations does not fit into 64 bits, it wraps around, like
/// all TraceQL arithmetic in Skein.
fn sum(values: &[Value]) -> Value {
    match sum_of_numbers(values) {
        None => Value::Nil,
        Some((Sum::Int(sum), _)) => Value::Int(sum as i64),
        Some((Sum::Duration(sum), _)) => Value::Duration(sum as i64),
        Some((Sum::Float(sum), _)) => Value::Float(sum),
    }
}

fn average(values: &[Value]) -> Value {
    match sum_of_numbers(values) {
        None => Value::Nil,
        Some((Sum::Int(sum), count)) => Value::Float(sum as f64 / count as f64),
        Some((Sum::Duration(sum), count)) => Value::Duration((sum / count as i128) as i64),
        Some((Sum::Float(sum), count)) => Value::Float(sum / count as f64),
    }
}

/// Orders numbers by size and before all other types.
fn order(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Int(a) | Value::Duration(a), Value::Int(b) | Value::Duration(b)) => a.cmp(b),
        (Value::String(a), Value::String(b)) => a.cmp(b),
        _ => match (a.as_f64(), b.as_f64()) {
            (Some(a), Some(b)) => a.partial_cmp(&b).unwrap_or(Ordering::Equal),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => Ordering::Equal,
        },
    }
}

#[cfg(test)]
mod tests {
    use skein_traceql::Static;

    use super::*;

    #[test]
    fn sums_and_averages_count_numbers_of_all_types() {
        let values =
            || vec![Value::Int(1), Value::Nil, Value::Int(2), Value::Float(4.5), Value::from("9")];
        let field = || FieldExpr::Literal(Static::Int(0));
        assert_eq!(aggregate(&Aggregate::Sum(field()), values()), Value::Float(7.5));
        assert_eq!(aggregate(&Aggregate::Avg(field()), values()), Value::Float(2.5));
        let texts = || vec![Value::from("9"), Value::Int(4), Value::Int(-1)];
        assert_eq!(aggregate(&Aggregate::Sum(field()), texts()), Value::Int(3));
        assert_eq!(aggregate(&Aggregate::Avg(field()), texts()), Value::Float(1.5));
        assert_eq!(aggregate(&Aggregate::Sum(field()), vec![Value::from("9")]), Value::Nil);
        assert_eq!(aggregate(&Aggregate::Min(field()), values()), Value::Int(1));
        assert_eq!(aggregate(&Aggregate::Max(field()), values()), Value::from("9"));
        assert_eq!(aggregate(&Aggregate::Max(field()), vec![Value::Nil]), Value::Nil);
    }
}
