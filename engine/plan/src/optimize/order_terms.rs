//! Splits each filter of a scan at its `&&` and puts the terms with the cheapest columns first. The
//! columns of a term are read only if the terms before it left some rows. All terms that read
//! events or links stay together as one term, because they must hold for the same event and the
//! same link. This term is expensive, so it normally comes last.
//! ```text
//! filters=[event.a = 1 && span.b = 2 && event.c = 3 && resource.d = 4]
//!   ↓
//! filters=[resource.d = 4, then span.b = 2, then event.a = 1 && event.c = 3]
//! ```

use datafusion::{
    common::{Result, tree_node::Transformed},
    logical_expr::LogicalPlan,
};
use skein_eval::{
    needs::{FieldLevel, level_of},
    spansets::{FilterTerm, FilterTerms},
};
use skein_traceql::{AttributeScope, FieldExpr, FieldRef, Intrinsic};

use super::rewrite_pipeline;

/// Applies the rule to the node at the head of `plan`.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    rewrite_pipeline(plan, |pipeline| pipeline.with_filters(in_order))
}

/// Returns the terms of `filter`, cheapest first.
pub(super) fn in_order(filter: FilterTerms) -> FilterTerms {
    let mut ordered = conjuncts(filter.terms.iter().map(|term| &term.expr));
    ordered.sort_by_key(cost_of);
    if ordered.iter().eq(filter.terms.iter().map(|term| &term.expr)) {
        return filter;
    }
    FilterTerms { terms: ordered.into_iter().map(FilterTerm::from).collect() }
}

/// Splits chains of `&&` into their terms. Terms that read events or links stay together as one
/// term.
fn conjuncts<'a>(exprs: impl Iterator<Item = &'a FieldExpr>) -> Vec<FieldExpr> {
    fn split<'a>(expr: &'a FieldExpr, out: &mut Vec<&'a FieldExpr>) {
        match expr {
            FieldExpr::And(lhs, rhs) => {
                split(lhs, out);
                split(rhs, out);
            }
            term => out.push(term),
        }
    }
    let mut terms = Vec::new();
    exprs.for_each(|expr| split(expr, &mut terms));
    let (bound, plain): (Vec<&FieldExpr>, Vec<&FieldExpr>) =
        terms.into_iter().partition(|term| reads_events_or_links(term));
    plain.into_iter().cloned().chain(all_of(bound.into_iter().cloned().collect())).collect()
}

/// Joins `terms` by `&&` into a tree that is as flat as possible.
fn all_of(mut terms: Vec<FieldExpr>) -> Option<FieldExpr> {
    while terms.len() > 1 {
        let mut terms_left = terms.into_iter();
        terms = Vec::new();
        while let Some(lhs) = terms_left.next() {
            terms.push(match terms_left.next() {
                Some(rhs) => FieldExpr::And(Box::new(lhs), Box::new(rhs)),
                None => lhs,
            });
        }
    }
    terms.pop()
}

fn reads_events_or_links(term: &FieldExpr) -> bool {
    let mut found = false;
    term.visit_fields(&mut |field| found |= level_of(field) != FieldLevel::Span);
    found
}

/// Estimates how expensive the columns of a term are to read and test.
fn cost_of(expr: &FieldExpr) -> u32 {
    let mut cost = 0;
    expr.visit_fields(&mut |field| {
        cost += match field {
            FieldRef::Attribute {
                scope: AttributeScope::Resource | AttributeScope::Instrumentation,
                ..
            } => 1,
            FieldRef::Intrinsic(Intrinsic::Status | Intrinsic::Kind) => 1,
            FieldRef::Intrinsic(
                Intrinsic::Duration
                | Intrinsic::Name
                | Intrinsic::RootName
                | Intrinsic::RootService,
            ) => 2,
            FieldRef::Intrinsic(Intrinsic::TraceDuration | Intrinsic::TraceId) => 2,
            FieldRef::Attribute { scope: AttributeScope::Event | AttributeScope::Link, .. } => 40,
            FieldRef::Intrinsic(
                Intrinsic::EventName
                | Intrinsic::EventTimeSinceStart
                | Intrinsic::LinkTraceId
                | Intrinsic::LinkSpanId,
            ) => 40,
            FieldRef::Intrinsic(_) => 6,
            FieldRef::Attribute { .. } => 4,
            FieldRef::Text(_) => 400,
        }
    });
    if matches!(expr, FieldExpr::Compare { .. } | FieldExpr::Exists(_) | FieldExpr::Missing(_)) {
        cost
    } else {
        cost * 2
    }
}

#[cfg(test)]
mod tests {
    use crate::optimize::tests::check_filters;

    #[test]
    fn cheap_terms_come_first_and_terms_over_events_stay_together() {
        check_filters(
            "order_terms",
            "{ event.a = 1 && span.b = 2 && event.c = 3 && resource.d = 4 } > { name =~ `x.*` && duration > 1s || span.e = 5 }",
            "(((event.a = 1) && (span.b = 2)) && (event.c = 3)) && (resource.d = 4); ((name =~ `x.*`) && (duration > 1s)) || (span.e = 5)",
            "resource.d = 4, then span.b = 2, then (event.a = 1) && (event.c = 3); ((name =~ `x.*`) && (duration > 1s)) || (span.e = 5)",
        );
    }

    #[test]
    fn a_condition_over_an_event_and_a_link_binds_with_all_others() {
        check_filters(
            "order_terms",
            "{ link.a = event.b && span.c = 1 && event.d = 2 }",
            "((link.a = event.b) && (span.c = 1)) && (event.d = 2)",
            "span.c = 1, then (link.a = event.b) && (event.d = 2)",
        );
    }

    #[test]
    fn terms_are_ordered_by_the_cost_of_their_columns() {
        check_filters(
            "order_terms",
            "{ span.flag && span.a = 1 && (status = error || kind = client) }",
            "(span.flag && (span.a = 1)) && ((status = error) || (kind = client))",
            "span.a = 1, then (status = error) || (kind = client), then span.flag",
        );
    }
}
