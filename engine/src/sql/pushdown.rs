//! Converts filters of SQL to bounds of a scan: a time window, trace ids, and a TraceQL filter.
//!
//! A bound lets through at least the rows that SQL keeps. DataFusion therefore applies the filter
//! again, except if the bound lets through exactly these rows.

use std::sync::Arc;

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

use super::columns::{Content, SqlColumn, SqlType};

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
    /// that SQL keeps. This is the case for `IS NOT NULL` of an attribute, if its column can show
    /// values of every type.
    pub fn replace(filter: &Expr, columns: &[SqlColumn]) -> bool {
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
        self.add_time(filter, columns);
        self.add_traces(filter, columns);
        terms.extend(term_of(filter, columns).filter(can_be_sent));
    }

    fn add_time(&mut self, filter: &Expr, columns: &[SqlColumn]) {
        let Some((column, op, literal)) = comparison(filter, columns) else { return };
        let Some(nanos) = nanos_of(literal) else { return };
        let least = |known: Option<i64>| Some(known.map_or(nanos, |known| known.max(nanos)));
        let most = |known: Option<i64>| Some(known.map_or(nanos, |known| known.min(nanos)));
        // The start of a trace lies inside the trace, like that of any span. So a bound on either
        // keeps the same row groups.
        if !matches!(column.content, Content::StartTime | Content::TraceStartTime) {
            return;
        }
        match op {
            CompareOp::Gt | CompareOp::Ge => self.times.0 = least(self.times.0),
            CompareOp::Lt | CompareOp::Le => self.times.1 = most(self.times.1),
            CompareOp::Eq => self.times = (least(self.times.0), most(self.times.1)),
            CompareOp::Ne => {}
        }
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
        Expr::InList(InList { expr, list, negated: false }) => {
            let column = column_of(expr, columns)?;
            let terms: Option<Vec<FieldExpr>> = list
                .iter()
                .map(|value| compare_term(column, CompareOp::Eq, literal_of(value)?))
                .collect();
            joined(terms?, FieldExpr::Or)
        }
        _ => {
            let (column, op, literal) = comparison(filter, columns)?;
            compare_term(column, op, literal)
        }
    }
}

fn compare_term(column: &SqlColumn, op: CompareOp, literal: &ScalarValue) -> Option<FieldExpr> {
    let Content::Field(field) = &column.content else { return None };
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
        (FieldRef::Attribute { scope, .. }, SqlType::Dictionary) => {
            Static::String(text_of(literal).filter(|text| {
                let is_text_everywhere =
                    matches!(scope, AttributeScope::Resource | AttributeScope::Instrumentation);
                is_text_everywhere || op == CompareOp::Eq && !may_be_no_text(text)
            })?)
        }
        (FieldRef::Attribute { .. }, SqlType::Int) => Static::Int(int_of(literal)?),
        // A text column may contain values of several types as text. SQL and TraceQL order NaN and
        // the two zeros of doubles differently. So comparisons with text columns and doubles cannot
        // be converted.
        _ => return None,
    };
    Some(FieldExpr::Compare {
        op,
        lhs: Box::new(FieldExpr::Field(field.clone())),
        rhs: Box::new(FieldExpr::Literal(value)),
    })
}

/// Returns true if `text` may be the text form of a number, a boolean or a list. A text column of a
/// span attribute can also show such values, which some spans have under the same key. SQL compares
/// them as text, but TraceQL compares them by type and would not find them.
fn may_be_no_text(text: &str) -> bool {
    text.parse::<f64>().is_ok() || matches!(text, "true" | "false") || text.starts_with('[')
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
        Expr::Cast(cast) => (&*cast.expr, true),
        other => (other, false),
    };
    let Expr::Column(column) = inner else { return None };
    let found = columns.iter().find(|known| known.name == column.name)?;
    (!cast || matches!(found.kind, SqlType::Dictionary | SqlType::Text)).then_some(found)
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

/// Returns a literal time in nanoseconds since 1970.
fn nanos_of(literal: &ScalarValue) -> Option<i64> {
    match literal {
        ScalarValue::TimestampNanosecond(value, _) => *value,
        ScalarValue::TimestampMicrosecond(value, _) => {
            value.and_then(|value| value.checked_mul(1_000))
        }
        ScalarValue::TimestampMillisecond(value, _) => {
            value.and_then(|value| value.checked_mul(1_000_000))
        }
        ScalarValue::TimestampSecond(value, _) => {
            value.and_then(|value| value.checked_mul(1_000_000_000))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use datafusion::{common::Column, logical_expr::lit};

    use super::*;

    #[test]
    fn text_filters_are_pushed_down_only_if_no_other_type_looks_equal() {
        let columns = |scope| [SqlColumn::attribute(scope, "key", SqlType::Dictionary)];
        let (span, resource) = (columns(AttributeScope::Span), columns(AttributeScope::Resource));
        let bounds = |columns: &[SqlColumn], compare: fn(Expr, Expr) -> Expr, text: &str| {
            let column = Expr::Column(Column::from_name(columns[0].name.as_str()));
            ScanBounds::of(&[compare(column, lit(text))], columns)
                .filter
                .map(|filter| filter.to_string())
        };
        assert_eq!(bounds(&span, Expr::eq, "x").as_deref(), Some("span.key = `x`"));
        for text in ["5", "-0.5", "1e9", "NaN", "true", "false", "[a, b]"] {
            assert_eq!(bounds(&span, Expr::eq, text), None, "{text}");
            assert!(bounds(&resource, Expr::eq, text).is_some(), "{text}");
        }
        for compare in [Expr::not_eq, Expr::lt, Expr::gt_eq] {
            assert_eq!(bounds(&span, compare, "x"), None);
            assert!(bounds(&resource, compare, "x").is_some());
        }
    }
}
