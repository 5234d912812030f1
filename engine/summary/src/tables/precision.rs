//! How much a query must know about the values of a field. The span table can often serve it without
//! having, or without distinguishing, all of them.

use skein_traceql::{CompareOp, FieldExpr, FieldRef, Static};

use super::filter::{DURATION_FIELD, fields_of};

/// Replaces the values that a query does not distinguish. It is not [plain](is_plain).
pub(super) const PLACEHOLDER: &str = "\u{0}0";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Precision {
    /// Whether there is a value.
    Presence,
    /// The value, unless it is a text that is not [plain](is_plain).
    Plain,
    /// How the duration compares with each of these ascending nanoseconds.
    Thresholds(Vec<i64>),
    Values,
}

impl Precision {
    pub(super) fn of(condition: &FieldExpr, field: &FieldRef) -> Self {
        let is_field = |expr: &FieldExpr| matches!(expr, FieldExpr::Field(it) if it == field);
        match condition {
            FieldExpr::And(lhs, rhs) | FieldExpr::Or(lhs, rhs) => {
                Self::of(lhs, field).with(&Self::of(rhs, field))
            }
            FieldExpr::Not(inner) => Self::of(inner, field),
            FieldExpr::Exists(inner) | FieldExpr::Missing(inner) if is_field(inner) => {
                Self::Presence
            }
            // Grafana's variables have these patterns for "All".
            FieldExpr::Match { lhs, pattern, .. }
                if is_field(lhs) && matches!(pattern.as_str(), ".*" | ".+") =>
            {
                Self::Plain
            }
            FieldExpr::Compare { op, lhs, rhs } if is_field(lhs) => Self::compared(field, *op, rhs),
            FieldExpr::Compare { op, lhs, rhs } if is_field(rhs) => Self::compared(field, *op, lhs),
            other if fields_of(other).contains(&field) => Self::Values,
            _ => Self::Presence,
        }
    }

    fn compared(field: &FieldRef, op: CompareOp, other: &FieldExpr) -> Self {
        match (op, other) {
            (_, FieldExpr::Literal(Static::Duration(nanos) | Static::Int(nanos)))
                if *field == DURATION_FIELD =>
            {
                Self::Thresholds(vec![*nanos])
            }
            (CompareOp::Eq | CompareOp::Ne, FieldExpr::Literal(Static::String(text)))
                if is_plain(text.as_bytes()) =>
            {
                Self::Plain
            }
            _ => Self::Values,
        }
    }

    /// Returns the least precision that includes both.
    pub(super) fn with(self, other: &Self) -> Self {
        match (self, other) {
            (Self::Presence, other) => other.clone(),
            (own, Self::Presence) => own,
            (Self::Plain, Self::Plain) => Self::Plain,
            (Self::Thresholds(mut all), Self::Thresholds(further)) => {
                all.extend(further);
                all.sort_unstable();
                all.dedup();
                Self::Thresholds(all)
            }
            _ => Self::Values,
        }
    }
}

/// Returns true for a short text whose only digits follow a `v`, such as `/v1/health`. Even a column of
/// ids has few of these, and they are the values that panels exclude. This is part of the stored format.
pub(super) fn is_plain(text: &[u8]) -> bool {
    let is_id_digit = |at: usize| text[at].is_ascii_digit() && (at == 0 || text[at - 1] != b'v');
    // Ids tend to come last.
    text.len() < 128 && !(0..text.len()).rev().any(is_id_digit)
}
