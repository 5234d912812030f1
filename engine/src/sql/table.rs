//! The tables of spans, events and links in the form that DataFusion expects. [`SqlTable`] turns
//! the columns and filters that a statement needs into a [`SqlScan`].

use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use async_trait::async_trait;
use datafusion::{
    catalog::{Session, TableProvider},
    common::Result,
    logical_expr::{Expr, TableProviderFilterPushDown, TableType},
    physical_plan::ExecutionPlan,
};
use skein_base::time::Window;
use skein_eval::needs::FieldLevel;
use skein_source::set::SourceSet;
use skein_spans::TraceId;
use skein_traceql::Pipeline;

use super::{
    block_choice::BlockNeed,
    columns::SqlColumn,
    linked_calls::{Linked, reach_of},
    pushdown::ScanBounds,
    scan::{SpanRows, SqlScan},
};
use crate::plan::scan::SourceScanExec;

/// A table over the sources of one query.
#[derive(Debug)]
pub struct SqlTable {
    sources: Arc<SourceSet>,
    level: FieldLevel,
    columns: Vec<SqlColumn>,
    schema: SchemaRef,
    rows: SpanRows,
    pipeline: Option<Pipeline>,
    window: Option<Window>,
    traces: Option<Vec<TraceId>>,
}

impl SqlTable {
    /// Creates a table of all spans, events or links (by `level`), with `columns`.
    pub fn new(sources: Arc<SourceSet>, level: FieldLevel, columns: Vec<SqlColumn>) -> Self {
        let schema =
            Arc::new(Schema::new(columns.iter().map(SqlColumn::field).collect::<Vec<_>>()));
        Self {
            sources,
            level,
            columns,
            schema,
            rows: SpanRows::default(),
            pipeline: None,
            window: None,
            traces: None,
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

    /// Returns the blocks that a scan with this projection and these filters needs.
    pub(super) fn block_need(&self, projection: Option<&[usize]>, filters: &[Expr]) -> BlockNeed {
        let bounds = ScanBounds::of(filters, &self.columns);
        // The projection has the columns of all filters too, except those that only test whether
        // an attribute exists.
        let of_single_spans = self.rows == SpanRows::Matches
            && self.pipeline.is_none()
            && self.window.is_none()
            && projection
                .is_some_and(|all| all.iter().all(|&at| self.columns[at].is_of_one_span()));
        // A function that names a trace sees all its spans, whichever of them the filters keep.
        let of_filters = bounds.window().filter(|_| of_single_spans || self.traces.is_none());
        BlockNeed {
            window: self.window.or(of_filters),
            traces: self.traces.clone().or(bounds.traces),
            whole_traces: !of_single_spans,
        }
    }

    /// Returns the further blocks in which a scan looks for linked spans.
    pub(super) fn linked_need(&self) -> Option<BlockNeed> {
        let window = self.window.filter(|_| self.rows == SpanRows::Calls && self.traces.is_none());
        window.map(|window| BlockNeed {
            window: Some(reach_of(window)),
            traces: None,
            whole_traces: false,
        })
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
        let columns = match projection {
            Some(wanted) => wanted.iter().map(|&at| self.columns[at].clone()).collect(),
            None => self.columns.clone(),
        };
        let mut bounds = match (&self.pipeline, self.rows) {
            // A filter on spans must not change which spansets the query finds. So only whole
            // traces may be left out.
            (Some(_), SpanRows::Matches) => {
                ScanBounds { filter: None, ..ScanBounds::of(filters, &self.columns) }
            }
            _ => ScanBounds::of(filters, &self.columns),
        };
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
        let (sources, level, rows, pipeline) =
            (self.sources.clone(), self.level, self.rows, self.pipeline.clone());
        let linked = || Linked { sources: sources.clone(), reads_all_links: false };
        let (window, linked) = (self.window, (rows == SpanRows::Calls).then(linked));
        let scan =
            SqlScan { sources, level, columns, rows, pipeline, window, bounds, limit, linked };
        let partitions = state.config().target_partitions();
        Ok(Arc::new(SourceScanExec::new(scan, partitions)))
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        let rows_are_spans = self.level == FieldLevel::Span
            && self.rows == SpanRows::Matches
            && self.pipeline.is_none();
        let support = |filter: &&Expr| match () {
            () if rows_are_spans && ScanBounds::replace(filter, &self.columns) => {
                TableProviderFilterPushDown::Exact
            }
            () if ScanBounds::uses(filter, &self.columns) => TableProviderFilterPushDown::Inexact,
            () => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(support).collect())
    }
}
