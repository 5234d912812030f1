//! Describes an expression so exactly that it can be part of a cache key.
//!
//! DataFusion's own texts are not enough: they show the string `'1'` like the number, omit parentheses,
//! and shorten some constants.

use std::sync::Arc;

use datafusion::{
    common::ScalarValue,
    physical_expr::{
        PhysicalExpr,
        expressions::{
            BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr,
            LikeExpr, Literal, NotExpr, TryCastExpr,
        },
    },
};

/// Returns a text for each node of `expr`, in pre-order. Expressions with equal keys compute the same.
/// Returns None if `expr` has a kind of node that is not known here, such as a function.
pub(super) fn key_of(expr: &Arc<dyn PhysicalExpr>) -> Option<Vec<String>> {
    let children = expr.children();
    let mut key = vec![format!("{} {}", children.len(), settings_of(expr)?)];
    for child in children {
        key.extend(key_of(child)?);
    }
    Some(key)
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

    use datafusion::logical_expr::Operator;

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
    fn an_unknown_constant_leaves_the_whole_expression_without_a_key() {
        let bytes = constant(ScalarValue::Binary(Some(vec![1])));
        assert_eq!(key_of(&binary(column(0), Operator::Eq, bytes)), None);
    }
}
