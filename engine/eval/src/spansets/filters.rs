//! Evaluates filters over the rows of a frame: term by term, and only for the rows that are left.

use std::fmt;

use arrow::buffer::BooleanBuffer;
use skein_base::error::Result;
use skein_source::{
    SourceRef,
    stats::{Pruned, ScanMetrics},
};
use skein_traceql::FieldExpr;

use crate::{
    Frame,
    prune::{Evidence, ruled_out, ruled_out_by_index},
};

/// A filter in the form in which it is evaluated. A span passes if all terms hold. They are
/// evaluated in the order of the list, unless a block has much smaller columns for a later one.
#[derive(Debug, Clone, PartialEq)]
pub struct FilterTerms {
    /// The terms. There is at least one.
    pub terms: Vec<FilterTerm>,
}

/// One term of a filter.
#[derive(Debug, Clone, PartialEq)]
pub struct FilterTerm {
    /// The condition. If it reads events, one event must satisfy all of it. The same is true for
    /// links.
    pub expr: FieldExpr,
    /// The data that can rule out row groups before anything is read. None skips this check.
    pub prunes_by: Option<Evidence>,
}

impl From<FieldExpr> for FilterTerm {
    fn from(expr: FieldExpr) -> Self {
        Self { expr, prunes_by: None }
    }
}

impl FilterTerms {
    /// Returns the filter as written: one term that rules out no row groups.
    pub fn as_written(filter: FieldExpr) -> Self {
        Self { terms: vec![filter.into()] }
    }

    /// Returns why no span of a row group can pass, if this is known without a request.
    pub(super) fn ruled_out_by_index(&self, source: &SourceRef, group: usize) -> Option<Pruned> {
        let mut pruning = self.terms.iter().filter(|term| term.prunes_by.is_some());
        pruning.find_map(|term| ruled_out_by_index(&term.expr, source, group))
    }
}

impl fmt::Display for FilterTerms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, term) in self.terms.iter().enumerate() {
            let then = if at > 0 { ", then " } else { "" };
            write!(f, "{then}{}", term.expr)?;
            if let Some(by) = term.prunes_by {
                write!(f, " (prunes by {by})")?;
            }
        }
        Ok(())
    }
}

/// Returns the rows of `frame` among `active` that pass `filter`. First it checks whether a term
/// rules out the row group. If not, it reads columns term by term, and only while rows are left.
/// The frame may lack these columns afterwards.
/// Errors: those of [`mask`] and of the source.
pub async fn filter_rows(
    filter: &FilterTerms,
    frame: &mut Frame,
    group: usize,
    active: &BooleanBuffer,
    metrics: &ScanMetrics,
) -> Result<BooleanBuffer> {
    for term in filter.terms.iter().filter(|term| term.prunes_by.is_some()) {
        if let Some(why) = ruled_out(&term.expr, frame.source(), group, metrics).await? {
            frame.rule_out(why);
            return Ok(BooleanBuffer::new_unset(frame.len()));
        }
    }
    let mut left = active.clone();
    let mut terms: Vec<&FieldExpr> = filter.terms.iter().map(|term| &term.expr).collect();
    // A small column is quick to read, and mostly has few values, so it leaves few rows.
    terms.sort_by_cached_key(|expr| frame.cost_of(expr));
    for expr in terms {
        if left.count_set_bits() == 0 {
            break;
        }
        left = frame.rows_passing(expr, &left, metrics).await?;
    }
    Ok(left)
}
