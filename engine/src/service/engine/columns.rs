//! Tells from the text of a query whether the fixed columns are enough for it. These are less than
//! half of a small block, and dashboards seldom ask for more.
//!
//! A wrong answer here makes a query slower, but never changes its result: a block fetches a
//! missing column when it is read.

use skein_base::error::Result;
use skein_eval::needs::{FieldLevel, level_of};
use skein_query::MetricsRequest;
use skein_series::evaluate::{distinct_operands, parse_request};
use skein_spans::schema::ColumnSet;
use skein_traceql::{AttributeScope, FieldRef, MetricsFunction, Query};

/// Returns the columns that a search reads.
pub(super) fn of_search(query: &Query) -> ColumnSet {
    let mut are_fixed = true;
    query.visit_fields(&mut |field| are_fixed &= is_in_fixed_columns(field));
    if are_fixed { ColumnSet::Fixed } else { ColumnSet::All }
}

/// Returns the columns that a metrics query reads. Errors: those of [`parse_request`].
pub(super) fn of_metrics(request: &MetricsRequest) -> Result<ColumnSet> {
    let (query, detail) = parse_request(request)?;
    // `compare()` reads all attributes, and extrapolation reads the trace state.
    let compares = distinct_operands(&query)
        .iter()
        .any(|(_, (_, function))| matches!(function, MetricsFunction::Compare { .. }));
    let mut are_fixed = !compares && detail.extrapolation.is_none();
    query.visit_fields(&mut |field| are_fixed &= is_in_fixed_columns(field));
    Ok(if are_fixed { ColumnSet::Fixed } else { ColumnSet::All })
}

fn is_in_fixed_columns(field: &FieldRef) -> bool {
    match field {
        FieldRef::Intrinsic(_) => level_of(field) == FieldLevel::Span,
        // A block has these attributes in its index.
        FieldRef::Attribute { scope, .. } => {
            matches!(
                scope.of_own_span(),
                AttributeScope::Resource | AttributeScope::Instrumentation
            )
        }
    }
}
