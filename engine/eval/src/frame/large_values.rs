//! Rules out rows before their [large values](skein_spans::heap) are expanded.
//!
//! Most patterns have a literal that each match contains. The heap is searched for it, where repeated text is
//! there only once. Only the rows that may have the literal are then read and matched.

use std::collections::BTreeMap;

use arrow::buffer::BooleanBuffer;
use skein_base::{error::Result, substring::Substring};
use skein_source::stats::ScanMetrics;
use skein_spans::{
    columns::AttributeType,
    schema::{AttributeField, Column, EventColumn},
};
use skein_traceql::{AttributeScope, FieldExpr, FieldRef, Intrinsic};

use super::Frame;
use crate::{
    ColumnNeeds,
    literals::{SAME_CASE_START, required_in_any_case},
    matcher::Matcher,
};

/// Returns fields and patterns of which one matches whenever `expr` is true, or None if there are none.
fn required_matches(expr: &FieldExpr) -> Option<Vec<(&FieldRef, &str)>> {
    match expr {
        FieldExpr::Match { negated: false, lhs, pattern } => match &**lhs {
            FieldExpr::Field(field) => Some(vec![(field, pattern.as_str())]),
            _ => None,
        },
        FieldExpr::And(lhs, rhs) => required_matches(lhs).or_else(|| required_matches(rhs)),
        FieldExpr::Or(lhs, rhs) => Some([required_matches(lhs)?, required_matches(rhs)?].concat()),
        _ => None,
    }
}

impl Frame {
    /// Returns at least the rows for which `expr` is true, or None if it reads no large values or requires no
    /// literal. Errors: those of the source, `Exhausted`.
    pub(super) async fn rows_that_may_pass(
        &mut self,
        expr: &FieldExpr,
        metrics: &ScanMetrics,
    ) -> Result<Option<BooleanBuffer>> {
        let mut by_pattern: BTreeMap<&str, ColumnNeeds> = BTreeMap::new();
        for (field, pattern) in required_matches(expr).unwrap_or_default() {
            let Some(needs) = self.searchable_columns(field) else { return Ok(None) };
            by_pattern.entry(pattern).or_default().add_all(&needs);
        }
        if !by_pattern.values().all(|needs| self.would_expand(needs)) {
            return Ok(None);
        }
        let mut all: Option<BooleanBuffer> = None;
        for (pattern, needs) in by_pattern {
            let Some(rows) = self.rows_with_literal_of(pattern, &needs, metrics).await? else {
                return Ok(None);
            };
            all = Some(match all {
                Some(all) => &all | &rows,
                None => rows,
            });
        }
        Ok(all)
    }

    /// Returns at least the rows in which `field` matches `pattern`, also if its values are printed as
    /// strings. Returns None if it has no large values, or other values than strings. Errors: those of the
    /// source, `Exhausted`.
    pub async fn rows_that_may_match(
        &mut self,
        field: &FieldRef,
        pattern: &str,
        metrics: &ScanMetrics,
    ) -> Result<Option<BooleanBuffer>> {
        match self.searchable_columns(field) {
            Some(needs) if self.would_expand(&needs) && self.has_only_strings(&needs) => {
                self.rows_with_literal_of(pattern, &needs, metrics).await
            }
            _ => Ok(None),
        }
    }

    /// Returns the columns of `field`, if a search of these sees each of its strings as it is.
    fn searchable_columns(&self, field: &FieldRef) -> Option<ColumnNeeds> {
        use AttributeScope::{Any, Event, Link, Span};
        use Column::{Attribute, LinkIds, Links, NestedOf, Rest, RestOf, StatusMessage};
        let is_searchable = |column: &Column| {
            matches!(
                column,
                Attribute(_) | Rest | RestOf(_) | NestedOf(..) | Links | LinkIds | StatusMessage
            )
        };
        match field {
            FieldRef::Attribute { scope: Any | Span | Event | Link, .. }
            | FieldRef::Intrinsic(Intrinsic::StatusMessage) => {
                let needs = self.needs_of(&FieldExpr::Field(field.clone()));
                needs.columns.iter().all(is_searchable).then_some(needs)
            }
            _ => None,
        }
    }

    fn has_only_strings(&self, needs: &ColumnNeeds) -> bool {
        let schema = self.source.schema();
        let is_string = |fields: &[AttributeField], at: u32| {
            fields[at as usize].column.kind == AttributeType::String
        };
        let of_span = |column: &Column| match *column {
            Column::Attribute(at) => is_string(&schema.attributes, at),
            other => other == Column::StatusMessage,
        };
        let of_event = |part: &EventColumn| matches!(*part, EventColumn::Attribute(at) if is_string(&schema.event_attributes, at));
        needs.columns.iter().all(of_span) && needs.events.iter().all(of_event)
    }

    /// Returns true if loading `needs` for all rows may expand large values.
    fn would_expand(&self, needs: &ColumnNeeds) -> bool {
        let ColumnNeeds { columns, events } = self.missing(needs, None);
        self.selection.is_none() && self.source.has_references(self.group, &columns, &events)
    }

    async fn rows_with_literal_of(
        &mut self,
        pattern: &str,
        needs: &ColumnNeeds,
        metrics: &ScanMetrics,
    ) -> Result<Option<BooleanBuffer>> {
        let Some(literal) = required_in_any_case(pattern) else { return Ok(None) };
        let has_one_case = Matcher::of(pattern)?.required_part().contains(&literal);
        let start = if has_one_case { SAME_CASE_START } else { "(?i).*" };
        // In this form, the compiled literal is cached with the other patterns.
        let matcher = Matcher::of(&format!("{start}{}.*", regex::escape(&literal)))?;
        let Matcher::Contains(substring) = &*matcher else { return Ok(None) };
        self.rows_that_may_have(substring, needs, metrics).await
    }

    /// Returns at least the rows in which an attribute or the status message among `needs` has `substring`.
    /// Returns None if these have no large values. Errors: those of the source, `Exhausted`.
    pub(super) async fn rows_that_may_have(
        &mut self,
        substring: &Substring,
        needs: &ColumnNeeds,
        metrics: &ScanMetrics,
    ) -> Result<Option<BooleanBuffer>> {
        if !self.would_expand(needs) {
            return Ok(None);
        }
        self.begin_reading()?;
        let source = self.source.clone();
        let read = self.without_columns().missing(needs, None);
        let ColumnNeeds { columns, events } = &read;
        let working = self.memory.another();
        let Some(block) = self.native(&source) else {
            working.grow(source.read_bytes(self.group, columns, events, None))?;
            return source.rows_that_may_have(self.group, columns, events, substring);
        };
        self.hold_chunks(block, &read, true, metrics).await?;
        working.grow(block.search_bytes(self.group, columns, events))?;
        let wanted = (columns.as_slice(), events.as_slice());
        let (rows, bytes) =
            block.rows_that_may_have(self.group, wanted, substring, &self.held).await?;
        if bytes > 0 {
            metrics.read(bytes);
        }
        Ok(Some(rows))
    }
}
