//! Finds row groups in which no span can satisfy a term of a filter, without reading their spans.
//! It uses the resources of the block, the statistics and types of its columns, their dictionaries,
//! bloom filters, and the filter of the attributes without a column.

use std::{cell::LazyCell, fmt, ops::RangeInclusive};

use serde::{Deserialize, Serialize};
use skein_base::error::Result;
use skein_source::{
    SourceRef,
    stats::{Pruned, ScanMetrics},
};
use skein_spans::{
    columns::AttributeType,
    schema::{Column, RestScope},
    value::Value,
};
use skein_traceql::{AttributeScope, CompareOp, FieldExpr, FieldRef, Intrinsic, Static};

use super::{
    matcher::Matcher,
    value::compare,
    vector::{kind_of, status_of},
};

/// The data that can show that no span of a row group satisfies a term of a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Evidence {
    /// The values of the attribute in the block's resources.
    Resources,
    /// The columns of the span attribute: their types, statistics, dictionaries and bloom filters.
    Attribute,
    /// The keys of event attributes.
    EventKeys,
    /// The statistics of the intrinsic's column.
    Intrinsic,
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Resources => "resources",
            Self::Attribute => "column types, statistics and bloom filters",
            Self::EventKeys => "keys of events",
            Self::Intrinsic => "statistics",
        })
    }
}

/// Returns the parts of `term` if it is a comparison that can rule out row groups.
fn prunable_comparison(term: &FieldExpr) -> Option<(Evidence, &FieldRef, CompareOp, &Static)> {
    let FieldExpr::Compare { op, lhs, rhs } = term else { return None };
    let (FieldExpr::Field(field), FieldExpr::Literal(literal)) = (&**lhs, &**rhs) else {
        return None;
    };
    let evidence = match field {
        FieldRef::Attribute { scope: AttributeScope::Resource, .. } if *op == CompareOp::Eq => {
            Evidence::Resources
        }
        FieldRef::Attribute { scope: AttributeScope::Event, .. } if *op == CompareOp::Eq => {
            Evidence::EventKeys
        }
        FieldRef::Attribute { scope: AttributeScope::Span, .. } if *op != CompareOp::Ne => {
            Evidence::Attribute
        }
        FieldRef::Intrinsic(
            Intrinsic::Duration | Intrinsic::TraceDuration | Intrinsic::Status | Intrinsic::Kind,
        ) if *op != CompareOp::Ne => Evidence::Intrinsic,
        _ => return None,
    };
    Some((evidence, field, *op, literal))
}

/// Returns the key and the pattern of `term` if it is `span.key =~ "pattern"`.
fn pattern(term: &FieldExpr) -> Option<(&str, &str)> {
    let FieldExpr::Match { negated: false, lhs, pattern } = term else { return None };
    match &**lhs {
        FieldExpr::Field(FieldRef::Attribute { scope: AttributeScope::Span, name }) => {
            Some((name, pattern))
        }
        _ => None,
    }
}

/// Returns the scope and the key of `term` if it is `span.key != nil` or `event.key != nil`.
fn existence(term: &FieldExpr) -> Option<(RestScope, &str)> {
    let FieldExpr::Exists(inner) = term else { return None };
    let FieldExpr::Field(FieldRef::Attribute { scope, name }) = &**inner else { return None };
    match scope {
        AttributeScope::Span => Some((RestScope::Span, name)),
        AttributeScope::Event => Some((RestScope::Event, name)),
        _ => None,
    }
}

/// Returns the data that can rule out row groups for `term`, or None if there is none.
pub fn evidence(term: &FieldExpr) -> Option<Evidence> {
    let of_pattern = || pattern(term).map(|_| Evidence::Attribute);
    if let Some((scope, _)) = existence(term) {
        return Some(if scope == RestScope::Span {
            Evidence::Attribute
        } else {
            Evidence::EventKeys
        });
    }
    prunable_comparison(term).map(|(evidence, ..)| evidence).or_else(of_pattern)
}

/// Returns why no row of the row group can satisfy `term`, or None if one may. Cost: for texts and
/// patterns, at most one small request per column. Errors: those of the source.
pub async fn ruled_out(
    term: &FieldExpr,
    source: &SourceRef,
    group: usize,
    metrics: &ScanMetrics,
) -> Result<Option<Pruned>> {
    if let Some((key, pattern)) = pattern(term) {
        return pattern_rules_out(key, pattern, source, group, metrics).await;
    }
    match prunable_comparison(term) {
        Some((Evidence::Attribute, FieldRef::Attribute { name, .. }, op, literal)) => {
            attribute_rules_out(name, op, literal, source, group, metrics).await
        }
        _ => Ok(ruled_out_by_index(term, source, group)),
    }
}

/// Does the part of [`ruled_out`] that needs no request: it reads no dictionary and no bloom filter.
pub fn ruled_out_by_index(term: &FieldExpr, source: &SourceRef, group: usize) -> Option<Pruned> {
    if let Some((scope, key)) = existence(term) {
        return (!may_have(scope, key, None, source, group)).then_some(Pruned::Columns);
    }
    if let Some((key, _)) = pattern(term) {
        let mut columns = source.schema().attribute_columns(key);
        let may = columns.any(|(_, kind)| kind == AttributeType::String)
            || may_be_in_rest(RestScope::Span, key, None, source, group);
        return (!may).then_some(Pruned::Columns);
    }
    let (_, field, op, literal) = prunable_comparison(term)?;
    let equal_to = (op == CompareOp::Eq).then_some(literal);
    let may = match field {
        FieldRef::Attribute { scope: AttributeScope::Resource, name } => {
            return (!resources_may_match(name, literal, source, group))
                .then_some(Pruned::Resources);
        }
        FieldRef::Attribute { scope: AttributeScope::Event, name } => {
            may_have(RestScope::Event, name, equal_to, source, group)
        }
        FieldRef::Attribute { name, .. } => {
            let may_match = |column| column_may_match(column, op, literal, source, group);
            source.schema().attribute_columns(name).any(may_match)
                || may_be_in_rest(RestScope::Span, name, equal_to, source, group)
        }
        FieldRef::Intrinsic(intrinsic) => {
            intrinsic_may_match(*intrinsic, op, literal, source, group)
        }
        FieldRef::Text(_) => true,
    };
    (!may).then_some(Pruned::Columns)
}

/// Returns true if a span or event of the row group may have `key` among its attributes without a
/// column, with the value `equal_to` or with any.
pub(crate) fn may_be_in_rest(
    scope: RestScope,
    key: &str,
    equal_to: Option<&Static>,
    source: &SourceRef,
    group: usize,
) -> bool {
    let schema = source.schema();
    let has_rest =
        if scope == RestScope::Span { schema.has(Column::Rest) } else { schema.event_rest };
    let filter = source.block().map(|block| &block.index().rest_filter);
    has_rest
        && source.rest_may_have(scope, key)
        && filter.is_none_or(|filter| match equal_to {
            Some(literal) => filter.may_equal(group, scope, key, literal),
            None => filter.may_have(group, scope, key),
        })
}

/// Works like [`may_be_in_rest`], but also returns true if the key has a column.
fn may_have(
    scope: RestScope,
    key: &str,
    equal_to: Option<&Static>,
    source: &SourceRef,
    group: usize,
) -> bool {
    let has_column = match scope {
        RestScope::Span => source.schema().attribute_columns(key).next().is_some(),
        _ => source.schema().event_attribute_columns(key).next().is_some(),
    };
    has_column || may_be_in_rest(scope, key, equal_to, source, group)
}

/// Returns true if the type and the statistics of an attribute's column allow `op literal`.
fn column_may_match(
    (at, kind): (u32, AttributeType),
    op: CompareOp,
    literal: &Static,
    source: &SourceRef,
    group: usize,
) -> bool {
    match kind {
        AttributeType::String => matches!(literal, Static::String(_)),
        AttributeType::Int => source
            .int_range(group, Column::Attribute(at))
            .is_none_or(|range| range_may_match(&range, op, literal, Value::Int)),
        _ => true,
    }
}

fn resources_may_match(key: &str, literal: &Static, source: &SourceRef, group: usize) -> bool {
    let literal = Value::from(literal);
    let values = source.resources().values_of(key);
    // If no value is equal, the range need not be looked up.
    let range = LazyCell::new(|| source.int_range(group, Column::Resource));
    let here = |number: i64| range.as_ref().is_none_or(|range| range.contains(&number));
    values
        .iter()
        .zip(0..)
        .any(|(value, number)| compare(CompareOp::Eq, value, &literal) && here(number))
}

async fn attribute_rules_out(
    key: &str,
    op: CompareOp,
    literal: &Static,
    source: &SourceRef,
    group: usize,
    metrics: &ScanMetrics,
) -> Result<Option<Pruned>> {
    let equal_to = (op == CompareOp::Eq).then_some(literal);
    if may_be_in_rest(RestScope::Span, key, equal_to, source, group) {
        return Ok(None);
    }
    let mut why = Pruned::Columns;
    for (at, kind) in source.schema().attribute_columns(key) {
        let column = Column::Attribute(at);
        match (kind, literal) {
            (AttributeType::String, Static::String(text)) if op == CompareOp::Eq => {
                if source.may_contain(group, column, text, metrics).await? {
                    return Ok(None);
                }
                why = Pruned::Bloom;
            }
            _ if column_may_match((at, kind), op, literal, source, group) => return Ok(None),
            _ => {}
        }
    }
    Ok(Some(why))
}

/// Returns a reason if no text in the columns of `key` matches `pattern`, or None if one may.
/// Values of other types never match a pattern.
async fn pattern_rules_out(
    key: &str,
    pattern: &str,
    source: &SourceRef,
    group: usize,
    metrics: &ScanMetrics,
) -> Result<Option<Pruned>> {
    if may_be_in_rest(RestScope::Span, key, None, source, group) {
        return Ok(None);
    }
    let columns = source.schema().attribute_columns(key);
    for (at, _) in columns.filter(|(_, kind)| *kind == AttributeType::String) {
        let column = Column::Attribute(at);
        let Some(texts) = source.distinct_texts(group, column, metrics).await? else {
            return Ok(None);
        };
        let matcher = Matcher::of(pattern)?;
        if texts.iter().flatten().any(|text| matcher.is_match(text)) {
            return Ok(None);
        }
    }
    Ok(Some(Pruned::Columns))
}

fn intrinsic_may_match(
    intrinsic: Intrinsic,
    op: CompareOp,
    literal: &Static,
    source: &SourceRef,
    group: usize,
) -> bool {
    let (column, value): (Column, fn(i64) -> Value) = match intrinsic {
        Intrinsic::Duration => (Column::Duration, Value::Duration),
        Intrinsic::TraceDuration => (Column::TraceDuration, Value::Duration),
        Intrinsic::Status => (Column::StatusCode, |code| Value::Status(status_of(code as i32))),
        _ => (Column::Kind, |code| Value::Kind(kind_of(code as i32))),
    };
    let Some(range) = source.int_range(group, column) else { return true };
    match literal {
        // Status and kind codes have no order, but there are few of them, so try each one.
        Static::Status(_) | Static::Kind(_) if range.end() - range.start() < 16 => {
            range.into_iter().any(|code| compare(op, &value(code), &literal.into()))
        }
        Static::Status(_) | Static::Kind(_) => true,
        _ => range_may_match(&range, op, literal, value),
    }
}

/// Returns true if some number in `range` can satisfy `op literal`.
fn range_may_match(
    range: &RangeInclusive<i64>,
    op: CompareOp,
    literal: &Static,
    value: impl Fn(i64) -> Value,
) -> bool {
    let literal = Value::from(literal);
    let (least, most) = (value(*range.start()), value(*range.end()));
    match op {
        CompareOp::Lt | CompareOp::Le => compare(op, &least, &literal),
        CompareOp::Gt | CompareOp::Ge => compare(op, &most, &literal),
        CompareOp::Eq => {
            compare(CompareOp::Le, &least, &literal) && compare(CompareOp::Ge, &most, &literal)
        }
        CompareOp::Ne => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_matches_when_one_of_its_numbers_may() {
        let may = |op, literal: Static| range_may_match(&(10..=20), op, &literal, Value::Int);
        assert!(
            may(CompareOp::Eq, Static::Int(10))
                && may(CompareOp::Eq, Static::Float(20.0))
                && may(CompareOp::Eq, Static::Float(15.5))
        );
        assert!(!may(CompareOp::Eq, Static::Int(9)) && !may(CompareOp::Eq, Static::Float(20.5)));
        assert!(
            may(CompareOp::Gt, Static::Int(19))
                && !may(CompareOp::Gt, Static::Int(20))
                && may(CompareOp::Ge, Static::Int(20))
        );
        assert!(
            may(CompareOp::Lt, Static::Int(11))
                && !may(CompareOp::Lt, Static::Int(10))
                && may(CompareOp::Le, Static::Int(10))
        );
        assert!(may(CompareOp::Ne, Static::Int(15)));
        assert!(!may(CompareOp::Eq, Static::String("15".into())));
    }
}
