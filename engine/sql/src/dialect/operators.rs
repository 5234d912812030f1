//! Translates operators and type names.

use datafusion::{
    common::{Result, plan_err},
    sql::sqlparser::ast::{
        BinaryOperator, DataType, ExactNumberInfo, Expr, TimezoneInfo, UnaryOperator, Value,
    },
};

use super::{
    negation,
    template::{Templates, string, string_of, take},
};

/// Translates the outermost operator of `expr`. Errors: `Plan`.
pub(super) fn translate(expr: &mut Expr, templates: &mut Templates) -> Result<()> {
    match expr {
        Expr::BinaryOp { left, op: BinaryOperator::BitwiseXor, right } => {
            *expr = templates.fill("power($1, $2)", vec![take(left), take(right)])?;
        }
        Expr::BinaryOp { op, .. } if *op == BinaryOperator::DuckIntegerDivide => {
            *op = BinaryOperator::Divide;
        }
        Expr::UnaryOp { op: UnaryOperator::Minus, expr: operand } => negation::mark(operand),
        Expr::SimilarTo { negated, expr: text, pattern, escape_char } => {
            if escape_char.is_some() {
                return plan_err!("SIMILAR TO does not support ESCAPE: escape with a backslash");
            }
            let operator = if *negated { "!~" } else { "~" };
            let template = format!("$1 {operator} similar_to_escape(CAST($2 AS TEXT))");
            *expr = templates.fill(&template, vec![take(text), take(pattern)])?;
        }
        Expr::Substring { expr: text, substring_from: Some(from), substring_for: None, .. }
            if string_of(from).is_some_and(|from| from.parse::<i64>().is_err()) =>
        {
            let template = "array_element(regexp_match($1, $2), 1)";
            *expr = templates.fill(template, vec![take(text), take(from)])?;
        }
        // A window frame accepts only `INTERVAL '5' HOUR`, not `INTERVAL 5 HOUR`.
        Expr::Interval(interval) => {
            if let Expr::Value(value) = &*interval.value
                && let Value::Number(number, false) = &value.value
            {
                *interval.value = string(number);
            }
        }
        Expr::AtTimeZone { timestamp, time_zone } => {
            *expr = templates.fill("timezone($1, $2)", vec![take(time_zone), take(timestamp)])?;
        }
        Expr::AnyOp { .. } | Expr::AllOp { .. } => translate_quantifier(expr, templates)?,
        Expr::Cast { data_type, .. } => translate_type(data_type),
        Expr::TypedString(typed) => translate_type(&mut typed.data_type),
        _ => {}
    }
    Ok(())
}

/// Translates `= ANY` and `<> ALL` to `IN`. Other forms of `ANY` ignore the nulls of a list in
/// DataFusion, and become `NOT … ALL`.
fn translate_quantifier(expr: &mut Expr, templates: &mut Templates) -> Result<()> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let negated = matches!(expr, Expr::AllOp { .. });
    let (Expr::AnyOp { left, compare_op, right, .. } | Expr::AllOp { left, compare_op, right }) =
        expr
    else {
        return Ok(());
    };
    let is_in = *compare_op == if negated { NotEq } else { Eq };
    let opposite = [(NotEq, "="), (Lt, ">="), (LtEq, ">"), (Gt, "<="), (GtEq, "<")];
    let opposite = opposite.into_iter().find(|(own, _)| own == compare_op && !negated);
    match (take(right), opposite) {
        (Expr::Subquery(subquery), _) if is_in => {
            *expr = Expr::InSubquery { expr: Box::new(take(left)), subquery, negated };
        }
        (Expr::Array(list), _) if is_in && !list.elem.is_empty() => {
            *expr = Expr::InList { expr: Box::new(take(left)), list: list.elem, negated };
        }
        (values @ Expr::Subquery(_), _) | (values, None) => **right = values,
        (list, Some((_, op))) => {
            *expr = templates.fill(&format!("NOT ($1 {op} ALL($2))"), vec![take(left), list])?;
        }
    }
    Ok(())
}

fn translate_type(kind: &mut DataType) {
    *kind = match kind {
        DataType::JSON | DataType::JSONB | DataType::CharacterVarying(None) => DataType::Text,
        DataType::Int64 => DataType::BigInt(None),
        DataType::UBigInt => DataType::BigIntUnsigned(None),
        DataType::HugeInt => DataType::Decimal(ExactNumberInfo::PrecisionAndScale(38, 0)),
        DataType::Datetime(None) => DataType::Timestamp(None, TimezoneInfo::None),
        _ => return,
    };
}

/// Returns the regular expression for a pattern of `SIMILAR TO`, as the SQL standard defines it.
pub(super) fn regex_of_similar(pattern: &str) -> Result<String> {
    let (mut regex, mut in_class) = (String::new(), false);
    let mut characters = pattern.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' => {
                regex.push('\\');
                regex.extend(characters.next());
            }
            '[' | ']' => {
                in_class = character == '[';
                regex.push(character);
            }
            _ if in_class => regex.push(character),
            '%' => regex.push_str(".*"),
            '_' => regex.push('.'),
            // DuckDB reads the pattern as a regular expression, so its users would get no rows.
            '.' if matches!(characters.peek(), Some('*' | '+')) => {
                return plan_err!(
                    "a dot in SIMILAR TO matches only a dot: write % for any text, or use ~ with \
                     a regular expression"
                );
            }
            '.' | '^' | '$' => regex.extend(['\\', character]),
            _ => regex.push(character),
        }
    }
    Ok(format!("(?s)^(?:{regex})$"))
}
