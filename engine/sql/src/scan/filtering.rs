//! Finds the rows of a row group that pass the bounds and the conditions of a scan.

use arrow::buffer::BooleanBuffer;
use futures::FutureExt;
use skein_base::error::Result;
use skein_eval::{
    ColumnNeeds, Frame, mask,
    needs::{FieldLevel, level_of},
    prune::{ruled_out, ruled_out_by_index},
    spansets::{FilterTerm, FilterTerms, filter_rows},
};
use skein_source::{
    SourceRef,
    stats::{Pruned, ScanMetrics},
};
use skein_spans::{schema::Column, value::Value};
use skein_traceql::{AttributeScope, FieldExpr, FieldRef};

use super::{Condition, SpanRows, SqlScan, rows_of};
use crate::{
    columns::{Content, FailurePart, Selection, SqlColumn},
    llm_calls::may_have_calls,
    llm_messages::read_histories,
};
use skein_plan::optimize::filter_terms;

impl SqlScan {
    /// Returns why a row group has no row for the statement, if that is known without reading it.
    pub(super) fn ruled_out(&self, source: &SourceRef, group: usize) -> Option<Pruned> {
        let fails = |condition: &Condition| condition.verdict(source, group) == Some(false);
        if self.rows == SpanRows::LlmCalls && !may_have_calls(source)
            || self.conditions.iter().any(fails)
            || self.bounds.filter.as_ref().is_some_and(|it| never_holds(it, source, group))
        {
            return Some(Pruned::Columns);
        }
        self.best.as_ref().filter(|best| best.rules_out(source, group)).map(|_| Pruned::Limit)
    }

    /// Returns the conditions that the statistics of a row group do not prove.
    pub(super) fn open_conditions(&self, source: &SourceRef, group: usize) -> Vec<&Condition> {
        let is_open = |condition: &&Condition| condition.verdict(source, group) != Some(true);
        self.conditions.iter().filter(is_open).collect()
    }

    /// Returns those of the `active` spans that pass the filter of the bounds.
    async fn within_bounds(
        &self,
        frame: &mut Frame,
        group: usize,
        active: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<BooleanBuffer> {
        let Some(filter) = &self.bounds.filter else {
            return self.without_mismatches(frame, active.clone(), metrics).await;
        };
        let (later, terms): (Vec<_>, Vec<_>) = (filter_terms(filter).terms.into_iter())
            .partition(|term| self.is_read_again(&term.expr, frame.source()));
        for term in later.iter().filter(|term| term.prunes_by.is_some()) {
            if let Some(why) = ruled_out(&term.expr, frame.source(), group, metrics).await? {
                frame.rule_out(why);
                return Ok(BooleanBuffer::new_unset(frame.len()));
            }
        }
        let mut kept = active.clone();
        if !terms.is_empty() {
            kept = filter_rows(&FilterTerms { terms }, frame, group, active, metrics).await?;
        }
        kept = self.without_mismatches(frame, kept, metrics).await?;
        for FilterTerm { expr, .. } in &later {
            if kept.count_set_bits() > 0 {
                frame.load_rows(&needs_of(expr, frame.source()), &kept, metrics).await?;
                kept = mask(expr, frame, &kept)?;
            }
        }
        Ok(kept)
    }

    /// Drops those of the `kept` spans whose large values cannot match a `LIKE`, before they are expanded.
    async fn without_mismatches(
        &self,
        frame: &mut Frame,
        mut kept: BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<BooleanBuffer> {
        if !matches!(self.rows, SpanRows::Matches | SpanRows::WholeTraces) {
            return Ok(kept);
        }
        for condition in &self.conditions {
            if let Some((field, pattern)) = condition.required_match()
                && kept.count_set_bits() > 0
                && let Some(rows) = frame.rows_that_may_match(field, pattern, metrics).await?
            {
                kept = &kept & &rows;
            }
        }
        Ok(kept)
    }

    /// Returns true if the columns of `term` would be unpacked twice: by a filter, which tests stored
    /// values and keeps none, and then for the rows. Most row groups that statistics leave have a span
    /// with a given attribute, and with a given value among the attributes without a column.
    fn is_read_again(&self, term: &FieldExpr, source: &SourceRef) -> bool {
        let tested = self.conditions.iter().flat_map(|it| it.expression().columns());
        let mut is_read = true;
        term.visit_fields(&mut |field| {
            let mut columns = tested.clone().chain(&self.columns);
            is_read &= level_of(field) == FieldLevel::Span
                && columns.any(|it| matches!(&it.content, Content::Field(own) if own == field));
        });
        is_read
            && (matches!(term, FieldExpr::Exists(_))
                || needs_of(term, source).columns.contains(&Column::Rest))
    }

    /// Returns the rows of the `active` traces that pass the bounds and all conditions, or None if
    /// there are none.
    pub(super) async fn passing(
        &self,
        frame: &mut Frame,
        group: usize,
        active: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Option<Selection>> {
        let kept = self.within_bounds(frame, group, active, metrics).await?;
        if kept.count_set_bits() == 0 {
            return Ok(None);
        }
        let mut selected = self.selected(frame, group, active, kept, metrics).await?;
        for condition in self.open_conditions(frame.source(), group) {
            if selected.len(frame.len()) == 0 {
                break;
            }
            load(frame, condition.tested_columns(), &selected, metrics).await?;
            if let Some(rows) = rows_of(&condition.holds(frame, group, &selected)?) {
                selected.keep(rows)?;
            }
        }
        if selected.len(frame.len()) == 0 {
            return Ok(None);
        }
        if let Some(calls) = &selected.llm_calls
            && self.columns.iter().any(|column| column.content == Content::LlmHistory)
        {
            let rows = selected.rows(frame.len());
            let histories = read_histories(frame, group, calls, rows.values(), metrics).boxed();
            selected.llm_histories = Some(histories.await?);
        }
        Ok(Some(selected))
    }
}

/// Returns true if the index shows that no span of a row group passes `filter`. Unlike a filter of
/// TraceQL, this looks into the alternatives of `IN`, and at the keys of `attr()`, which have no scope.
fn never_holds(filter: &FieldExpr, source: &SourceRef, group: usize) -> bool {
    let never = |part: &FieldExpr| never_holds(part, source, group);
    let of_span = |operand: &FieldExpr| {
        let FieldExpr::Field(FieldRef::Attribute { scope: AttributeScope::Any, name }) = operand
        else {
            return None;
        };
        let is_of_span = source.resources().values_of(name).iter().all(|it| *it == Value::Nil);
        let field = || FieldRef::Attribute { scope: AttributeScope::Span, name: name.clone() };
        is_of_span.then(|| Box::new(FieldExpr::Field(field())))
    };
    let scoped = match filter {
        FieldExpr::And(one, other) => return never(one) || never(other),
        FieldExpr::Or(one, other) => return never(one) && never(other),
        FieldExpr::Exists(operand) => of_span(operand).map(FieldExpr::Exists),
        FieldExpr::Compare { op, lhs, rhs } => {
            of_span(lhs).map(|lhs| FieldExpr::Compare { op: *op, lhs, rhs: rhs.clone() })
        }
        _ => None,
    };
    ruled_out_by_index(scoped.as_ref().unwrap_or(filter), source, group).is_some()
}

/// Returns the columns that `filter` reads from `source`.
pub(super) fn needs_of(filter: &FieldExpr, source: &SourceRef) -> ColumnNeeds {
    let mut needs = ColumnNeeds::default();
    filter.visit_fields(&mut |field| needs.add_field(field, source));
    needs
}

/// Loads the stored columns that `columns` need for the `selected` rows.
pub(super) async fn load(
    frame: &mut Frame,
    columns: &[SqlColumn],
    selected: &Selection,
    metrics: &ScanMetrics,
) -> Result<()> {
    let [mut whole, mut partly] = [ColumnNeeds::default(), ColumnNeeds::default()];
    // Histories have been read in pieces.
    for column in columns.iter().filter(|column| column.content != Content::LlmHistory) {
        // Events and links are selected by their positions among those of all rows.
        let is_partly = selected.level == FieldLevel::Span && column.reads_only_its_rows();
        let needs = if is_partly { &mut partly } else { &mut whole };
        match column.content {
            Content::Failure(_) => FailurePart::add_status_needs(needs, frame.source()),
            _ => column.add_needs(needs, frame.source()),
        }
    }
    if selected.spans.is_none() {
        whole.add_all(&partly);
        frame.load(&whole, metrics).await?;
    } else {
        frame.load(&whole, metrics).await?;
        frame.load_rows(&partly, &selected.bits(frame.len()), metrics).await?;
    }
    let Some((needs, rows)) = needs_of_failures(frame, columns, selected)? else { return Ok(()) };
    frame.load_rows(&needs, &rows, metrics).await
}

/// Returns what `failure()` reads besides the status, and of which spans. Events are large, and a span
/// with a status message does not need them.
fn needs_of_failures(
    frame: &Frame,
    columns: &[SqlColumn],
    selected: &Selection,
) -> Result<Option<(ColumnNeeds, BooleanBuffer)>> {
    let mut found: Option<(ColumnNeeds, BooleanBuffer)> = None;
    for column in columns {
        let Content::Failure(part) = column.content else { continue };
        let own = part.unexplained(frame, selected)?;
        if own.count_set_bits() > 0 {
            let (needs, rows) = found.get_or_insert_with(|| (ColumnNeeds::default(), own.clone()));
            column.add_needs(needs, frame.source());
            *rows = &*rows | &own;
        }
    }
    Ok(found)
}
