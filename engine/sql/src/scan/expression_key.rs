//! Describes an expression so exactly that it can be part of a cache key.
//!
//! DataFusion's own texts are not enough: they show the string `'1'` like the number, omit parentheses,
//! and shorten some constants.

use std::sync::Arc;

use arrow::temporal_conversions::NANOSECONDS_IN_DAY;
use datafusion::{
    common::ScalarValue,
    physical_expr::{
        PhysicalExpr, ScalarFunctionExpr,
        expressions::{
            BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr,
            LikeExpr, Literal, NotExpr, TryCastExpr,
        },
    },
};

/// Returns a text for each node of `expr`, in pre-order. Expressions with equal keys compute the same.
/// Returns None if `expr` has a kind of node that is not known here, such as a function other than
/// `date_bin()`.
pub(crate) fn key_of(expr: &Arc<dyn PhysicalExpr>) -> Option<Vec<String>> {
    if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
        return key_of_bins(call);
    }
    let children = expr.children();
    let mut key = vec![format!("{} {}", children.len(), settings_of(expr)?)];
    for child in children {
        key.extend(key_of(child)?);
    }
    Some(key)
}

/// Returns the key of a `date_bin()` with a fixed stride. An origin that moves by whole strides gives
/// the same bins, so the key has only its phase.
fn key_of_bins(call: &ScalarFunctionExpr) -> Option<Vec<String>> {
    let (stride, time, origin) = match (call.fun().name(), call.args()) {
        ("date_bin", [stride, time]) => (stride, time, 0),
        ("date_bin", [stride, time, origin]) => (stride, time, origin_unix_nano(origin)?),
        _ => return None,
    };
    let stride = stride_nanos(stride)?;
    let mut key = vec![format!("1 date_bin {:?} {stride} {}", call.return_type(), origin % stride)];
    key.extend(key_of(time)?);
    Some(key)
}

fn stride_nanos(stride: &Arc<dyn PhysicalExpr>) -> Option<i64> {
    match stride.downcast_ref::<Literal>()?.value() {
        ScalarValue::IntervalMonthDayNano(Some(interval)) if interval.months == 0 => {
            let of_days = i64::from(interval.days).checked_mul(NANOSECONDS_IN_DAY)?;
            of_days.checked_add(interval.nanoseconds).filter(|&nanos| nanos > 0)
        }
        _ => None,
    }
}

/// Returns None before 1970: the distance from such an origin may overflow, which is an error.
fn origin_unix_nano(origin: &Arc<dyn PhysicalExpr>) -> Option<i64> {
    match origin.downcast_ref::<Literal>()?.value() {
        ScalarValue::TimestampNanosecond(nanos, _) => nanos.filter(|&nanos| nanos >= 0),
        _ => None,
    }
}

/// Returns the kind of a node, with all its settings but its children.
fn settings_of(node: &Arc<dyn PhysicalExpr>) -> Option<String> {
    Some(if let Some(column) = node.downcast_ref::<Column>() {
        format!("column {}", column.index())
    } else if let Some(literal) = node.downcast_ref::<Literal>() {
        format!("literal {:?} {}", literal.value().data_type(), text_of(literal.value())?)
    } else if let Some(binary) = node.downcast_ref::<BinaryExpr>() {
        format!("binary {:?}", binary.op())
    } else if let Some(list) = node.downcast_ref::<InListExpr>() {
        format!("in {}", list.negated())
    } else if let Some(like) = node.downcast_ref::<LikeExpr>() {
        format!("like {} {}", like.negated(), like.case_insensitive())
    } else if let Some(case) = node.downcast_ref::<CaseExpr>() {
        format!("case {} {}", case.expr().is_some(), case.else_expr().is_some())
    } else if let Some(cast) = node.downcast_ref::<CastExpr>() {
        format!("cast {:?} {:?}", cast.cast_type(), cast.cast_options())
    } else if let Some(cast) = node.downcast_ref::<TryCastExpr>() {
        format!("try_cast {:?}", cast.cast_type())
    } else if node.is::<IsNullExpr>() {
        "is_null".to_owned()
    } else if node.is::<IsNotNullExpr>() {
        "is_not_null".to_owned()
    } else if node.is::<NotExpr>() {
        "not".to_owned()
    } else {
        return None;
    })
}

fn text_of(value: &ScalarValue) -> Option<String> {
    match value {
        _ if value.is_null() => Some("null".to_owned()),
        ScalarValue::Boolean(Some(truth)) => Some(truth.to_string()),
        ScalarValue::Float64(Some(number)) => Some(number.to_bits().to_string()),
        ScalarValue::Int64(Some(number)) | ScalarValue::TimestampNanosecond(Some(number), _) => {
            Some(number.to_string())
        }
        _ => value.try_as_str().flatten().map(|text| format!("{text:?}")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use arrow::datatypes::{DataType, Field, TimeUnit};
    use datafusion::{functions::datetime::date_bin, logical_expr::Operator};

    use super::*;

    type Node = Arc<dyn PhysicalExpr>;

    fn constant(value: impl Into<ScalarValue>) -> Node {
        Arc::new(Literal::new(value.into()))
    }

    fn column(at: usize) -> Node {
        Arc::new(Column::new("column", at))
    }

    fn binary(left: Node, op: Operator, right: Node) -> Node {
        Arc::new(BinaryExpr::new(left, op, right))
    }

    #[test]
    fn expressions_that_look_alike_have_different_keys() {
        let all: Vec<Node> = vec![
            constant("1"),
            constant(1_i64),
            constant(1.0_f64),
            constant("null"),
            constant(ScalarValue::Utf8(None)),
            constant(0.0_f64),
            constant(-0.0_f64),
            binary(binary(column(0), Operator::Minus, column(1)), Operator::Minus, column(2)),
            binary(column(0), Operator::Minus, binary(column(1), Operator::Minus, column(2))),
            Arc::new(LikeExpr::new(false, false, column(0), constant("a"))),
            Arc::new(LikeExpr::new(false, true, column(0), constant("a"))),
            Arc::new(LikeExpr::new(true, false, column(0), constant("a"))),
            Arc::new(IsNullExpr::new(column(0))),
            Arc::new(IsNullExpr::new(column(1))),
            Arc::new(IsNotNullExpr::new(column(0))),
        ];
        let keys: HashSet<Vec<String>> = all.iter().filter_map(key_of).collect();
        assert_eq!(keys.len(), all.len());
    }

    #[test]
    fn bins_have_the_same_key_if_their_origins_differ_by_whole_strides() {
        let key = |months: i32, stride_nanos: i64, origin: i64| {
            let stride = constant(ScalarValue::new_interval_mdn(months, 0, stride_nanos));
            let origin = constant(ScalarValue::TimestampNanosecond(Some(origin), None));
            let field = Field::new("bin", DataType::Timestamp(TimeUnit::Nanosecond, None), true);
            let call: Node = Arc::new(ScalarFunctionExpr::new(
                "date_bin",
                date_bin(),
                vec![stride, column(0), origin],
                Arc::new(field),
                Arc::default(),
            ));
            key_of(&call)
        };
        assert!(key(0, 60, 7).is_some());
        assert_eq!(key(0, 60, 7), key(0, 60, 127));
        assert_ne!(key(0, 60, 7), key(0, 60, 37));
        assert_ne!(key(0, 60, 7), key(0, 30, 7));
        assert_eq!(key(1, 60, 7), None);
        assert_eq!(key(0, 0, 7), None);
    }

    #[test]
    fn an_unknown_constant_leaves_the_whole_expression_without_a_key() {
        let bytes = constant(ScalarValue::Binary(Some(vec![1])));
        assert_eq!(key_of(&binary(column(0), Operator::Eq, bytes)), None);
    }
}
