//! Converts filters of SQL to bounds of a scan: a time window, trace ids, and a TraceQL filter.
//!
//! Bounds let the index segments, indexes and statistics rule out blocks and row groups, as they do for
//! TraceQL. A bound lets through at least the rows that SQL keeps. The filter is therefore applied
//! too, except if the bound lets through exactly these rows.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::{
    common::ScalarValue,
    logical_expr::{
        BinaryExpr, Expr, Operator,
        expr::InList,
        utils::{split_binary, split_conjunction},
    },
};
use skein_base::time::Window;
use skein_spans::TraceId;
use skein_traceql::{
    AttributeScope, CompareOp, FieldExpr, FieldRef, Intrinsic, Kind, Static, Status,
};

use super::{
    columns::{Content, SqlColumn, SqlType},
    time_bounds::{intersection, times_of},
};

/// The bounds of a scan. Everything outside of them need not be read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ScanBounds {
    /// The earliest and the latest start of a span or trace, in Unix nanoseconds, if there is such
    /// a bound.
    pub times: (Option<i64>, Option<i64>),
    /// The only traces that are wanted.
    pub traces: Option<Vec<TraceId>>,
    /// The filter that spans must match.
    pub filter: Option<FieldExpr>,
    /// In a scan for `dependency_graph()`, the service whose edges are wanted. Of other calls, the scan
    /// may return only enough to name the peers.
    pub edges_of: Option<Arc<str>>,
}

impl ScanBounds {
    /// Returns the bounds that `filters` put on a table with `columns`. All filters must hold.
    pub fn of(filters: &[Expr], columns: &[SqlColumn]) -> Self {
        let (mut bounds, mut terms) = (Self::default(), Vec::new());
        for filter in filters.iter().flat_map(split_conjunction) {
            bounds.add(filter, columns, &mut terms);
        }
        Self { filter: joined(terms, FieldExpr::And), ..bounds }
    }

    /// Returns true if `filter` bounds a scan of `columns` at all.
    pub fn uses(filter: &Expr, columns: &[SqlColumn]) -> bool {
        Self::of(std::slice::from_ref(filter), columns) != Self::default()
    }

    /// Returns true if a scan of all spans with the bounds of `filter` returns exactly the rows
    /// that SQL keeps. This is the case for one kind or status, and for `IS NOT NULL` of an attribute
    /// whose column can show values of every type.
    pub fn replace(filter: &Expr, columns: &[SqlColumn]) -> bool {
        if let Some((column, op, literal)) = comparison(filter, columns)
            && let Content::Field(FieldRef::Intrinsic(Intrinsic::Kind | Intrinsic::Status)) =
                column.content
        {
            return compare_term(column, op, literal).is_some();
        }
        let Expr::IsNotNull(expr) = filter else { return false };
        let column =
            if matches!(**expr, Expr::Column(_)) { column_of(expr, columns) } else { None };
        let tells_all =
            |column: &SqlColumn| matches!(column.kind, SqlType::Dictionary | SqlType::Text);
        column.is_some_and(tells_all)
            && term_of(filter, columns).is_some_and(|term| can_be_sent(&term))
    }

    /// Returns the time window of `times` in whole seconds, rounded outwards. Row groups outside of
    /// this window need not be read. None means that there is no such window.
    pub fn window(&self) -> Option<Window> {
        let seconds = |nanos: i64| u32::try_from(nanos.div_euclid(1_000_000_000)).ok();
        if self.times == (None, None) {
            return None;
        }
        let start = self.times.0.map_or(Some(0), |nanos| seconds(nanos.max(0)));
        let end = self
            .times
            .1
            .map_or(Some(u32::MAX), |nanos| Some(seconds(nanos.max(0))?.saturating_add(1)));
        Some(Window { start_seconds: start?, end_seconds: end? })
    }

    /// Narrows the times and traces by `filter`, and adds its TraceQL condition to `terms`.
    fn add(&mut self, filter: &Expr, columns: &[SqlColumn], terms: &mut Vec<FieldExpr>) {
        if let Expr::Between(between) = filter
            && !between.negated
        {
            let part = |op, bound: &Expr| {
                Expr::BinaryExpr(BinaryExpr::new(between.expr.clone(), op, Box::new(bound.clone())))
            };
            self.add(&part(Operator::GtEq, &between.low), columns, terms);
            return self.add(&part(Operator::LtEq, &between.high), columns, terms);
        }
        self.times = intersection(self.times, times_of(filter, columns));
        self.add_traces(filter, columns);
        terms.extend(term_of(filter, columns).filter(can_be_sent));
    }

    fn add_traces(&mut self, filter: &Expr, columns: &[SqlColumn]) {
        if let Some(ids) = traces_of(filter, columns) {
            self.traces = Some(match self.traces.take() {
                Some(known) => known.into_iter().filter(|id| ids.contains(id)).collect(),
                None => ids,
            });
        }
    }
}

/// Returns the only traces for which `filter` can hold. Returns None if it names none.
fn traces_of(filter: &Expr, columns: &[SqlColumn]) -> Option<Vec<TraceId>> {
    // DataFusion turns an `IN` with two or three values into `OR`.
    let mut ids = Vec::new();
    for part in split_binary(filter, Operator::Or) {
        match (part, comparison(part, columns)) {
            (Expr::InList(InList { expr, list, negated: false }), _)
                if is_trace_id(expr, columns) =>
            {
                for value in list {
                    ids.extend(trace_id_of(value)?);
                }
            }
            (_, Some((SqlColumn { content: Content::TraceId, .. }, CompareOp::Eq, literal))) => {
                ids.extend(literal_trace_id(literal)?);
            }
            _ => return None,
        }
    }
    Some(ids)
}

fn is_trace_id(expr: &Expr, columns: &[SqlColumn]) -> bool {
    column_of(expr, columns).is_some_and(|column| column.content == Content::TraceId)
}

/// Returns the trace id of a literal, `Some(None)` if no trace can have it, and None if `expr` is
/// not a literal text.
fn trace_id_of(expr: &Expr) -> Option<Option<TraceId>> {
    match without_casts(expr) {
        Expr::Literal(literal, _) => literal_trace_id(literal),
        _ => None,
    }
}

fn literal_trace_id(literal: &ScalarValue) -> Option<Option<TraceId>> {
    let text = text_of(literal)?;
    Some((text.len() == 32).then(|| TraceId::parse_hex(&text).ok()).flatten())
}

/// Returns true if `term` can be read back from its text, the form in which workers get it. SQL has
/// some values that TraceQL cannot write, such as the least 64-bit number as a duration.
fn can_be_sent(term: &FieldExpr) -> bool {
    skein_traceql::parse(&format!("{{ {term} }}")).is_ok()
}

/// Joins `terms` to a balanced tree, in their order. A long chain would be nested deeper than
/// TraceQL allows. Returns None if there are no terms.
fn joined(
    mut terms: Vec<FieldExpr>,
    join: fn(Box<FieldExpr>, Box<FieldExpr>) -> FieldExpr,
) -> Option<FieldExpr> {
    if terms.len() < 2 {
        return terms.pop();
    }
    let later = terms.split_off(terms.len().div_ceil(2));
    Some(join(joined(terms, join)?.into(), joined(later, join)?.into()))
}

/// Returns a TraceQL condition that holds for at least the same rows as `filter`. Returns None if
/// there is none.
fn term_of(filter: &Expr, columns: &[SqlColumn]) -> Option<FieldExpr> {
    match filter {
        Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::Or | Operator::And), .. }) => {
            let terms = split_binary(filter, *op).into_iter().map(|part| term_of(part, columns));
            match op {
                Operator::Or => joined(terms.collect::<Option<_>>()?, FieldExpr::Or),
                _ => joined(terms.flatten().collect(), FieldExpr::And),
            }
        }
        Expr::IsNotNull(expr) => match column_of(expr, columns)? {
            SqlColumn { content: Content::Field(field @ FieldRef::Attribute { .. }), .. } => {
                Some(FieldExpr::Exists(Box::new(FieldExpr::Field(field.clone()))))
            }
            _ => None,
        },
        Expr::InList(InList { expr, list, negated }) => {
            let column = column_of(expr, columns)?;
            let term = |value| compare_term(column, CompareOp::Eq, literal_of(value)?);
            let terms = if *negated { None } else { list.iter().map(term).collect() };
            terms.and_then(|terms| joined(terms, FieldExpr::Or)).or_else(|| has_value(column))
        }
        Expr::ScalarFunction(call) => {
            let [list, wanted] = &call.args[..] else { return None };
            let join = match call.name() {
                "array_has" | "array_has_any" => FieldExpr::Or,
                "array_has_all" => FieldExpr::And,
                _ => return None,
            };
            // In TraceQL, a list equals each of its elements.
            let column = column_of(list, columns)?;
            let term = |value: &ScalarValue| compare_term(column, CompareOp::Eq, value);
            joined(elements_of(literal_of(wanted)?)?.iter().map(term).collect::<Option<_>>()?, join)
        }
        // TraceQL's patterns match only texts, but those of SQL also match the digits of a number.
        Expr::Like(like) | Expr::SimilarTo(like) => has_value(column_of(&like.expr, columns)?),
        Expr::BinaryExpr(BinaryExpr {
            left,
            op:
                Operator::RegexMatch
                | Operator::RegexIMatch
                | Operator::RegexNotMatch
                | Operator::RegexNotIMatch,
            ..
        }) => has_value(column_of(left, columns)?),
        _ => {
            let (column, op, literal) = comparison(filter, columns)?;
            compare_term(column, op, literal).or_else(|| has_value(column))
        }
    }
}

/// Returns the condition that `column` has a value, if it is an attribute that most spans may lack.
fn has_value(column: &SqlColumn) -> Option<FieldExpr> {
    use AttributeScope::{Any, Span};
    let Content::Field(field @ FieldRef::Attribute { scope: Any | Span, .. }) = &column.content
    else {
        return None;
    };
    Some(FieldExpr::Exists(Box::new(FieldExpr::Field(field.clone()))))
}

fn compare_term(column: &SqlColumn, op: CompareOp, literal: &ScalarValue) -> Option<FieldExpr> {
    let field = match &column.content {
        Content::Field(field) => field,
        Content::SpanId => &FieldRef::Intrinsic(Intrinsic::SpanId),
        _ => return None,
    };
    let term = |value| FieldExpr::Compare {
        op,
        lhs: Box::new(FieldExpr::Field(field.clone())),
        rhs: Box::new(FieldExpr::Literal(value)),
    };
    let is_equal = op == CompareOp::Eq;
    let value = match (field, column.kind) {
        (FieldRef::Intrinsic(Intrinsic::Status), _) => {
            Static::Status(status_named(&text_of(literal)?, op)?)
        }
        (FieldRef::Intrinsic(Intrinsic::Kind), _) => {
            Static::Kind(kind_named(&text_of(literal)?, op)?)
        }
        (FieldRef::Intrinsic(Intrinsic::Duration | Intrinsic::TraceDuration), SqlType::Int) => {
            Static::Duration(int_of(literal)?)
        }
        (FieldRef::Intrinsic(Intrinsic::Name), _) => Static::String(text_of(literal)?),
        (FieldRef::Intrinsic(Intrinsic::SpanId), _) if is_equal => {
            Static::String(text_of(literal)?)
        }
        (FieldRef::Attribute { .. }, SqlType::Dictionary | SqlType::Text | SqlType::TextList)
            if is_equal =>
        {
            let values = values_shown_as(text_of(literal)?)?;
            return joined(values.into_iter().map(term).collect(), FieldExpr::Or);
        }
        // All values of such a column are texts. Other text columns may show numbers, which SQL
        // orders as texts.
        (
            FieldRef::Attribute {
                scope: AttributeScope::Resource | AttributeScope::Instrumentation,
                ..
            },
            SqlType::Dictionary,
        ) => Static::String(text_of(literal)?),
        _ if column.parses_strings => {
            let values = values_shown_as(int_of(literal).filter(|_| is_equal)?.to_string().into())?;
            return joined(values.into_iter().map(term).collect(), FieldExpr::Or);
        }
        (FieldRef::Attribute { .. }, SqlType::Int) => Static::Int(int_of(literal)?),
        // SQL and TraceQL order NaN differently, so only `=` is converted.
        (FieldRef::Attribute { .. }, SqlType::Float) if is_equal => match literal {
            ScalarValue::Float64(Some(number)) if number.is_finite() => Static::Float(*number),
            _ => return None,
        },
        _ => return None,
    };
    Some(term(value))
}

/// Returns the values that a text column shows as `text`: the text itself, and perhaps a number or a
/// boolean. TraceQL compares by type, so it must be asked for each. Returns None if one of them has
/// no literal, such as a list.
fn values_shown_as(text: Arc<str>) -> Option<Vec<Static>> {
    let other = match (text.parse::<i64>(), text.parse::<f64>()) {
        (Ok(number), _) => Some(Static::Int(number)),
        // A double is shown without an exponent, so an id such as `12e4` is only a text.
        (_, Ok(number)) if number.to_string() != *text => None,
        (_, Ok(number)) if number.is_finite() => Some(Static::Float(number)),
        (_, Ok(_)) => return None,
        _ if text.starts_with('[') => return None,
        _ => text.parse().ok().map(Static::Bool),
    };
    Some(std::iter::once(Static::String(text)).chain(other).collect())
}

/// Returns the status with this name. SQL compares the names as text, also with `<` and similar
/// operators, which TraceQL does not have for statuses. So only `=` is converted.
fn status_named(name: &str, op: CompareOp) -> Option<Status> {
    let known = [Status::Ok, Status::Error, Status::Unset];
    known
        .into_iter()
        .find(|status| op == CompareOp::Eq && Static::Status(*status).to_string() == name)
}

fn kind_named(name: &str, op: CompareOp) -> Option<Kind> {
    let known = [
        Kind::Unspecified,
        Kind::Internal,
        Kind::Server,
        Kind::Client,
        Kind::Producer,
        Kind::Consumer,
    ];
    known.into_iter().find(|kind| op == CompareOp::Eq && Static::Kind(*kind).to_string() == name)
}

/// Returns the parts of a comparison of a column with a literal. If the literal stands on the left,
/// the sides are exchanged.
fn comparison<'a>(
    filter: &'a Expr,
    columns: &'a [SqlColumn],
) -> Option<(&'a SqlColumn, CompareOp, &'a ScalarValue)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let op = match op {
        Operator::Eq => CompareOp::Eq,
        Operator::NotEq => CompareOp::Ne,
        Operator::Lt => CompareOp::Lt,
        Operator::LtEq => CompareOp::Le,
        Operator::Gt => CompareOp::Gt,
        Operator::GtEq => CompareOp::Ge,
        _ => return None,
    };
    if let (Some(column), Some(literal)) = (column_of(left, columns), literal_of(right)) {
        return Some((column, op, literal));
    }
    let turned = match op {
        CompareOp::Lt => CompareOp::Gt,
        CompareOp::Le => CompareOp::Ge,
        CompareOp::Gt => CompareOp::Lt,
        CompareOp::Ge => CompareOp::Le,
        same => same,
    };
    Some((column_of(right, columns)?, turned, literal_of(left)?))
}

/// Returns the column that `expr` is. Casts between string types are ignored.
fn column_of<'a>(expr: &Expr, columns: &'a [SqlColumn]) -> Option<&'a SqlColumn> {
    let (inner, cast) = match expr {
        Expr::Cast(cast) => (&*cast.expr, Some(cast.field.data_type())),
        other => (other, None),
    };
    let Expr::Column(column) = inner else { return None };
    let found = columns.iter().find(|known| known.name == column.name)?;
    let is_text = |kind: &DataType| match kind {
        DataType::Dictionary(_, values) => values.is_string(),
        kind => kind.is_string(),
    };
    let keeps_values = match (found.kind, cast) {
        (_, None) => true,
        (SqlType::Dictionary | SqlType::Text | SqlType::Hex, Some(kind)) => is_text(kind),
        (SqlType::TextList, Some(DataType::List(item))) => is_text(item.data_type()),
        _ => false,
    };
    keeps_values.then_some(found)
}

fn without_casts(expr: &Expr) -> &Expr {
    match expr {
        Expr::Cast(cast) => without_casts(&cast.expr),
        other => other,
    }
}

fn literal_of(expr: &Expr) -> Option<&ScalarValue> {
    match expr {
        Expr::Literal(literal, _) => Some(literal),
        _ => None,
    }
}

/// Returns the elements of a list, or else the value itself.
fn elements_of(literal: &ScalarValue) -> Option<Vec<ScalarValue>> {
    let ScalarValue::List(list) = literal else { return Some(vec![literal.clone()]) };
    let elements = list.iter().next()??;
    (0..elements.len()).map(|at| ScalarValue::try_from_array(&elements, at).ok()).collect()
}

fn text_of(literal: &ScalarValue) -> Option<Arc<str>> {
    match literal {
        ScalarValue::Utf8(Some(text))
        | ScalarValue::LargeUtf8(Some(text))
        | ScalarValue::Utf8View(Some(text)) => Some(text.as_str().into()),
        ScalarValue::Dictionary(_, value) => text_of(value),
        _ => None,
    }
}

fn int_of(literal: &ScalarValue) -> Option<i64> {
    match literal {
        ScalarValue::Int64(value) => *value,
        ScalarValue::Int32(value) => value.map(i64::from),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use datafusion::{common::Column, logical_expr::lit};

    use super::*;

    #[test]
    fn a_text_is_looked_for_in_each_type_that_sql_shows_as_this_text() {
        let columns = |scope| [SqlColumn::attribute(scope, "key", SqlType::Dictionary)];
        let (span, resource) = (columns(AttributeScope::Span), columns(AttributeScope::Resource));
        let bounds = |columns: &[SqlColumn], compare: fn(Expr, Expr) -> Expr, text: &str| {
            let column = Expr::Column(Column::from_name(columns[0].name.as_str()));
            ScanBounds::of(&[compare(column, lit(text))], columns).filter.map(|it| it.to_string())
        };
        for (text, expected) in [
            ("x", "span.key = `x`"),
            ("1e9", "span.key = `1e9`"),
            ("5", "(span.key = `5`) || (span.key = 5)"),
            ("0.5", "(span.key = `0.5`) || (span.key = 0.5)"),
            ("true", "(span.key = `true`) || (span.key = true)"),
            ("NaN", "span.key != nil"),
            ("[a, b]", "span.key != nil"),
        ] {
            assert_eq!(bounds(&span, Expr::eq, text).as_deref(), Some(expected));
        }
        for compare in [Expr::not_eq, Expr::lt, Expr::gt_eq, Expr::like] {
            assert_eq!(bounds(&span, compare, "x").as_deref(), Some("span.key != nil"));
        }
        assert_eq!(bounds(&resource, Expr::lt, "x").as_deref(), Some("resource.key < `x`"));
    }
}
