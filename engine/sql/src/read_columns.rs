//! [`ReadColumns`]: the columns that a query reads of a trace. They decide whether a large split trace
//! fits into memory.

use datafusion::{
    common::tree_node::TreeNodeRecursion,
    datasource::source_as_provider,
    logical_expr::{LogicalPlan, TableScan},
};
use skein_eval::ColumnNeeds;
use skein_series::evaluate::{functions, parse_request};
use skein_source::SourceRef;
use skein_traceql::{FieldRef, MetricsFunction, Query};

use super::{
    analysis_scan::AnalysisTable, columns::SqlColumn, llm_messages::MessageTable,
    metrics_scan::SqlMetrics, table::SqlTable,
};

/// The memory per row of a column that a SQL scan returns, without the bytes of stored strings.
const OUTPUT_COLUMN_BYTES: u64 = 12;
/// A scan with more columns returns its rows in pieces.
const OUTPUT_COLUMNS_MAX: usize = 52;

/// The fields and columns that the scans of a query read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ReadColumns {
    fields: Vec<FieldRef>,
    columns: Vec<SqlColumn>,
    scans: u64,
}

impl ReadColumns {
    /// Returns the fields that a TraceQL query names.
    pub fn of_query(query: &Query) -> Self {
        let mut fields = Vec::new();
        query.visit_fields(&mut |field| fields.push(field.clone()));
        Self { fields, columns: Vec::new(), scans: 1 }
    }

    /// Returns the columns of an optimised `plan`. Returns None if its result does not depend on whole
    /// traces, or if it may read any column.
    pub(super) fn of_plan(plan: &LogicalPlan) -> Option<Self> {
        let mut read = Self::default();
        let mut needs_whole_traces = false;
        let visited = plan.apply_with_subqueries(|node| {
            if let LogicalPlan::TableScan(scan) = node {
                let Some(is_of_traces) = read.add_scan(scan) else {
                    return Ok(TreeNodeRecursion::Stop);
                };
                needs_whole_traces |= is_of_traces;
            }
            Ok(TreeNodeRecursion::Continue)
        });
        (visited.ok()? != TreeNodeRecursion::Stop && needs_whole_traces).then_some(read)
    }

    /// Adds the columns of `scan`, and returns whether it needs whole traces. Returns None if it may
    /// read any column.
    fn add_scan(&mut self, scan: &TableScan) -> Option<bool> {
        let provider = source_as_provider(&scan.source).ok()?;
        if let Some(table) = provider.downcast_ref::<SqlTable>() {
            let projection = scan.projection.as_deref();
            self.scans += 1;
            self.columns.extend(table.columns_read_by(projection, &scan.filters));
            if let (Some(pipeline), _) = table.search() {
                pipeline.visit_fields(&mut |field| self.fields.push(field.clone()));
            }
            return Some(table.block_need(projection, &scan.filters).whole_traces);
        }
        if let Some(messages) = provider.downcast_ref::<MessageTable>() {
            self.scans += 1;
            self.columns.extend(messages.calls().columns_read_by(None, &[]));
            return Some(true);
        }
        if let Some(metrics) = provider.downcast_ref::<SqlMetrics>() {
            let (query, _) = parse_request(&metrics.request).ok()?;
            self.scans += 1;
            query.visit_fields(&mut |field| self.fields.push(field.clone()));
            let compares = functions(&query)
                .any(|function| matches!(function, MetricsFunction::Compare { .. }));
            return (!compares).then_some(true);
        }
        provider.downcast_ref::<AnalysisTable>().is_none().then_some(false)
    }

    /// Returns the columns that are read from `source`.
    pub fn needs(&self, source: &SourceRef) -> ColumnNeeds {
        let mut needs = ColumnNeeds::default();
        self.fields.iter().for_each(|field| needs.add_field(field, source));
        self.columns.iter().for_each(|column| column.add_needs(&mut needs, source));
        needs
    }

    /// Returns the number of scans, each of which may hold a merged copy of a trace.
    pub fn scans(&self) -> u64 {
        self.scans
    }

    /// Estimates the memory per span of the rows that the scans return.
    pub fn output_bytes(&self) -> u64 {
        self.columns.len().min(OUTPUT_COLUMNS_MAX) as u64 * OUTPUT_COLUMN_BYTES
    }
}
