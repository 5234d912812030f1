//! The tables of spans, events and links in the form that DataFusion expects. [`SqlTable`] turns
//! the columns and filters that a statement needs into a [`SqlScan`].

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::{
    catalog::{Session, TableProvider},
    common::{DFSchema, Result},
    execution::memory_pool::MemoryLimit,
    logical_expr::{Expr, TableProviderFilterPushDown, TableType, expr_rewriter::unnormalize_col},
    physical_plan::ExecutionPlan,
};
use skein_base::time::Window;
use skein_eval::needs::FieldLevel;
use skein_source::{indexed::seconds_of, set::SourceSet};
use skein_spans::TraceId;
use skein_traceql::{AttributeScope, FieldExpr, Pipeline, SpansetExpr, Stage};

use super::{
    block_choice::BlockNeed,
    columns::{Content, SqlColumn, WholeField, schema_of},
    linked_calls::Linked,
    llm_calls::LlmField,
    pushdown::ScanBounds,
    scan::{Condition, RowExpression, SpanRows, SqlScan, is_fit},
    span_estimate::spans_in,
    time_bounds::span_starts,
};
use skein_plan::scan::SourceScanExec;

/// The most parts of a condition that a scan checks itself.
pub(super) const CONDITION_PARTS_MAX: usize = 64;

/// Exact percentiles keep every duration in memory. Above this many spans, sketches replace them.
const EXACT_SPANS_MAX: u64 = 30_000_000;
/// The query memory that [`EXACT_SPANS_MAX`] spans need.
const EXACT_MEMORY_BYTES: u64 = 1 << 30;
/// Percentiles over this many spans are exact with any memory limit.
const EXACT_SPANS_MIN: u64 = 1_000_000;

/// Returns the most spans whose calls get exact percentiles, given the memory of all queries.
pub(super) fn exact_spans_max(memory: MemoryLimit) -> u64 {
    let MemoryLimit::Finite(bytes) = memory else { return EXACT_SPANS_MAX };
    let bytes = EXACT_MEMORY_BYTES.min(bytes as u64);
    (EXACT_SPANS_MAX * bytes / EXACT_MEMORY_BYTES).max(EXACT_SPANS_MIN)
}

/// A table over the sources of one query.
#[derive(Debug, Clone)]
pub struct SqlTable {
    sources: Arc<SourceSet>,
    level: FieldLevel,
    columns: Vec<SqlColumn>,
    schema: SchemaRef,
    rows: SpanRows,
    pipeline: Option<Pipeline>,
    window: Option<Window>,
    traces: Option<Vec<TraceId>>,
    edges_of: Option<Arc<str>>,
    exact_spans_max: u64,
}

impl SqlTable {
    /// Creates a table of all spans, events or links (by `level`), with `columns`.
    pub fn new(sources: Arc<SourceSet>, level: FieldLevel, columns: Vec<SqlColumn>) -> Self {
        let schema = schema_of(&columns);
        Self {
            sources,
            level,
            columns,
            schema,
            rows: SpanRows::default(),
            pipeline: None,
            window: None,
            traces: None,
            edges_of: None,
            exact_spans_max: EXACT_SPANS_MAX,
        }
    }

    /// Keeps only the matches of `pipeline`.
    pub fn found_by(self, pipeline: Pipeline) -> Self {
        Self { pipeline: Some(pipeline), ..self }
    }

    /// Selects which spans are rows.
    pub fn rows(self, rows: SpanRows) -> Self {
        Self { rows, ..self }
    }

    /// Keeps only traces that overlap `window`.
    pub fn within(self, window: Option<Window>) -> Self {
        Self { window, ..self }
    }

    /// Keeps only the traces with these ids.
    pub fn only(self, traces: Vec<TraceId>) -> Self {
        Self { traces: Some(traces), ..self }
    }

    /// Sets [`ScanBounds::edges_of`].
    pub(super) fn edges_of(self, service: Arc<str>) -> Self {
        Self { edges_of: Some(service), ..self }
    }

    /// Sets the threshold of [`has_many_calls`](Self::has_many_calls).
    pub(super) fn exact_up_to(self, exact_spans_max: u64) -> Self {
        Self { exact_spans_max, ..self }
    }

    /// Returns the blocks that a scan with this projection and these filters needs.
    pub(super) fn block_need(&self, projection: Option<&[usize]>, filters: &[Expr]) -> BlockNeed {
        let bounds = ScanBounds::of(filters, &self.columns);
        let is_of_one_span = |filter| self.columns_in(filter).all(SqlColumn::is_of_one_span);
        let of_single_spans = self.rows == SpanRows::Matches
            && self.pipeline.is_none()
            && self.window.is_none()
            && filters.iter().all(is_of_one_span)
            && projection
                .is_some_and(|all| all.iter().all(|&at| self.columns[at].is_of_one_span()));
        // A function that names a trace sees all its spans, whichever of them the filters keep.
        let of_filters = bounds.window().filter(|_| of_single_spans || self.traces.is_none());
        BlockNeed {
            window: self.window.or(of_filters),
            traces: self.traces.clone().or(bounds.traces),
            whole_traces: !of_single_spans,
            follows_links: self.rows == SpanRows::Calls
                && self.window.is_some()
                && self.traces.is_none(),
            span_starts: span_starts(filters, &self.columns),
        }
    }

    /// Returns the columns that a scan with this projection and these filters reads.
    pub(super) fn columns_read_by(
        &self,
        projection: Option<&[usize]>,
        filters: &[Expr],
    ) -> Vec<SqlColumn> {
        let Some(projection) = projection else { return self.columns.clone() };
        let tested = filters.iter().flat_map(|filter| self.columns_in(filter));
        projection.iter().map(|&at| &self.columns[at]).chain(tested).cloned().collect()
    }

    /// Returns true if the rows are those of traces that the statement names by id.
    pub(super) fn names_traces(&self) -> bool {
        self.traces.is_some()
    }

    /// Returns true if the rows are the calls of a service graph.
    pub(super) fn has_calls(&self) -> bool {
        matches!(self.rows, SpanRows::Calls | SpanRows::PeerCalls)
    }

    /// Returns true if the rows are calls of language models.
    pub(super) fn has_llm_calls(&self) -> bool {
        self.rows == SpanRows::LlmCalls
    }

    /// Returns a search for the traces of the conversations that `filters` name, if they name any.
    /// The id may be on an ancestor of a call, so a filter on spans would not do.
    fn conversation_search(&self, filters: &[Expr]) -> Option<Pipeline> {
        let field = LlmField::Conversation;
        let column = self.columns.iter().find(|it| it.content == Content::Llm(field))?;
        let of_key = |key: &&str| {
            let attribute = SqlColumn::attribute(AttributeScope::Span, key, column.kind);
            ScanBounds::of(filters, &[SqlColumn { name: column.name.clone(), ..attribute }]).filter
        };
        let terms: Vec<FieldExpr> = field.keys().iter().map(of_key).collect::<Option<_>>()?;
        let any = terms.into_iter().reduce(|one, other| FieldExpr::Or(one.into(), other.into()))?;
        let search = Pipeline { stages: vec![Stage::Spansets(SpansetExpr::Filter(any))] };
        // Workers get the search as text.
        skein_traceql::parse(&search.to_string()).is_ok().then_some(search)
    }

    /// Returns true if the rows are the calls of all traces, and too many for exact percentiles.
    pub(super) fn has_many_calls(&self) -> bool {
        let takes_all = self.pipeline.as_ref().is_none_or(|it| it.stages == [Stage::ALL_SPANS])
            && self.traces.is_none();
        self.rows == SpanRows::Calls
            && takes_all
            && spans_in(&self.sources, self.window) > self.exact_spans_max
    }

    /// Returns the sources, rows and columns, if the rows are spans or their totals by service.
    pub(super) fn over_spans(&self) -> Option<(&Arc<SourceSet>, SpanRows, &[SqlColumn])> {
        let has_search = self.pipeline.is_some() || self.window.is_some();
        let has_spans = self.level == FieldLevel::Span
            && (self.rows == SpanRows::Matches || self.rows == SpanRows::Services && !has_search)
            && self.traces.is_none();
        has_spans.then_some((&self.sources, self.rows, self.columns.as_slice()))
    }

    /// Returns the query that finds the rows, and the window that their traces must overlap.
    pub(super) fn search(&self) -> (Option<&Pipeline>, Option<Window>) {
        (self.pipeline.as_ref(), self.window)
    }

    /// Returns the column with the exact start time of each row's span, if the table has one.
    pub(super) fn span_start(&self) -> Option<&SqlColumn> {
        self.columns.iter().find(|column| {
            matches!(column.content, Content::StartTime | Content::Whole(WholeField::StartNanos))
        })
    }

    /// Returns the columns that `expr` reads.
    fn columns_in<'a>(&'a self, expr: &'a Expr) -> impl Iterator<Item = &'a SqlColumn> {
        let named = expr.column_refs();
        self.columns.iter().filter(move |own| named.iter().any(|it| it.name == own.name))
    }

    /// Returns true if the bounds of `filter` let through exactly the rows that it keeps.
    fn is_replaced_by_bounds(&self, filter: &Expr) -> bool {
        let rows_are_spans = self.level == FieldLevel::Span
            && self.rows == SpanRows::Matches
            && self.pipeline.is_none();
        rows_are_spans && ScanBounds::replace(filter, &self.columns)
    }

    /// Returns true if a scan can check `filter`. The calls that links make pass no conditions.
    fn can_check(&self, filter: &Expr, parts_max: usize) -> bool {
        !self.has_calls() && is_fit(filter, parts_max)
    }

    /// Returns the conditions that a scan with `filters` checks. Errors: those of DataFusion.
    fn conditions(&self, state: &dyn Session, filters: &[Expr]) -> Result<Vec<Condition>> {
        // DataFusion may have rewritten a filter since it was accepted. No such filter may be lost,
        // and checking one too many does no harm.
        let is_checked = |filter: &&Expr| {
            self.can_check(filter, 8 * CONDITION_PARTS_MAX) && !self.is_replaced_by_bounds(filter)
        };
        let condition = |filter: &Expr| {
            let columns: Vec<SqlColumn> = self.columns_in(filter).cloned().collect();
            let schema = DFSchema::try_from(schema_of(&columns))?;
            let expr = state.create_physical_expr(unnormalize_col(filter.clone()), &schema)?;
            Ok(RowExpression::new(columns, expr).into())
        };
        filters.iter().filter(is_checked).map(condition).collect()
    }
}

#[async_trait]
impl TableProvider for SqlTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let columns: Vec<SqlColumn> = match projection {
            Some(wanted) => wanted.iter().map(|&at| self.columns[at].clone()).collect(),
            None => self.columns.clone(),
        };
        let mut bounds = match (&self.pipeline, self.rows) {
            // A filter on spans must not change which spansets the query finds. So only whole
            // traces may be left out.
            (Some(_), SpanRows::Matches) => {
                ScanBounds { filter: None, ..ScanBounds::of(filters, &self.columns) }
            }
            // Their column `server` is not the service of a span.
            (_, SpanRows::PeerCalls) => ScanBounds::default(),
            _ => ScanBounds::of(filters, &self.columns),
        };
        bounds.edges_of.clone_from(&self.edges_of);
        if let Some(traces) = &self.traces {
            let known = bounds.traces.take();
            bounds.traces = Some(
                traces
                    .iter()
                    .filter(|id| known.as_ref().is_none_or(|known| known.contains(id)))
                    .copied()
                    .collect(),
            );
        }
        let (mut sources, level, rows) = (self.sources.clone(), self.level, self.rows);
        let pipeline = self.pipeline.clone().or_else(|| self.conversation_search(filters));
        let need = self.block_need(projection.map(Vec::as_slice), filters);
        // Joins and groupings by trace id are much cheaper over whole traces.
        let is_by_trace =
            need.traces.is_some() || columns.iter().any(|it| it.content == Content::TraceId);
        if !need.whole_traces && !is_by_trace {
            let pool = skein_plan::memory::pool_over(state.runtime_env().memory_pool.clone());
            sources = sources.for_single_spans(seconds_of(need.window), &pool).await?;
        }
        let linked = || Linked::new(sources.clone(), false);
        let (window, linked) = (self.window, (rows == SpanRows::Calls).then(linked));
        let scan = SqlScan {
            sources,
            level,
            columns,
            rows,
            pipeline,
            window,
            bounds,
            conditions: self.conditions(state, filters)?,
            best: None,
            limit,
            linked,
        };
        let partitions = state.config().target_partitions();
        Ok(Arc::new(SourceScanExec::new(scan, partitions)))
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = |filter: &&Expr| match () {
            () if self.can_check(filter, CONDITION_PARTS_MAX) => TableProviderFilterPushDown::Exact,
            () if ScanBounds::uses(filter, &self.columns) => TableProviderFilterPushDown::Inexact,
            () => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(support).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_memory_means_sketches_for_fewer_spans() {
        let limits = [0, 512 << 20, 1 << 30, usize::MAX].map(MemoryLimit::Finite);
        assert_eq!(limits.map(exact_spans_max), [1_000_000, 15_000_000, 30_000_000, 30_000_000]);
        assert_eq!(exact_spans_max(MemoryLimit::Infinite), 30_000_000);
    }
}
