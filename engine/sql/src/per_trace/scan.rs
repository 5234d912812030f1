//! The scan that runs a plan over each row group, shown as `PerTraceScanExec`.

use std::{fmt, sync::Arc};

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::{
    common::Result as DataFusionResult,
    physical_plan::{DisplayFormatType, execution_plan::EmissionType},
};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use skein_base::{
    error::{Error, Result},
    time::Window,
};
use skein_eval::ColumnNeeds;
use skein_plan::scan::{Partition, ScanWork};
use skein_query::ScanStats;
use skein_source::{
    SourceRef,
    indexed::Required,
    scan_plan::TraceIds,
    set::{ScanUnit, SourceSet},
    stats::ScanMetrics,
};
use skein_traceql::ast::FieldExpr;

use super::Plan;
use crate::{
    error::sql_error,
    row_group_plan::{execute_over, write_plan},
    scan::{CachedRows, RowChoice, SqlScan},
};

/// The rows of each input in one row group.
type InputRows = Vec<Option<RecordBatch>>;

/// The scan of a leaf.
#[derive(Debug, Clone)]
pub(super) struct Input {
    pub(super) scan: SqlScan,
    /// True if a row group without rows of this scan has no result. Then it prunes for all inputs.
    pub(super) is_required: bool,
    /// True if the plan needs only the distinct trace ids of this scan.
    pub(super) is_distinct: bool,
}

/// Runs `plan` once per row group of `sources`.
#[derive(Debug)]
pub(super) struct PerTraceScan {
    pub(super) sources: Arc<SourceSet>,
    /// Has one `InputExec` per input, in the same order.
    pub(super) plan: Plan,
    pub(super) inputs: Vec<Input>,
    /// The traces that lie in several row groups, ascending.
    pub(super) skipped: TraceIds,
}

impl PerTraceScan {
    fn required_scans(&self) -> impl Iterator<Item = &SqlScan> {
        self.inputs.iter().filter(|input| input.is_required).map(|input| &input.scan)
    }

    /// Reads a row group. Returns None if it has no result.
    async fn read(
        self: Arc<Self>,
        unit: ScanUnit,
        partition: Partition,
    ) -> Result<Option<InputRows>> {
        let mut rows: InputRows = Vec::new();
        for input in &self.inputs {
            // Only the first input counts the row group and its spans.
            let later = ScanMetrics::default();
            let metrics = if rows.is_empty() { &*partition.metrics } else { &later };
            let read = if input.is_distinct {
                input.scan.traces_in_group(unit, &self.skipped, metrics, partition.pool()).boxed()
            } else {
                input.scan.rows_in_group(unit, &self.skipped, metrics, partition.pool()).boxed()
            };
            let choice = RowChoice { skipped: &self.skipped, is_distinct: input.is_distinct };
            let entry = CachedRows::of(&input.scan, unit, choice).await?;
            let batch = CachedRows::or_read(entry, read, metrics, &partition).await?;
            let ScanStats { bytes, reads, .. } = later.snapshot();
            partition.metrics.add(&ScanStats { bytes, reads, ..ScanStats::default() });
            if batch.is_none() && input.is_required {
                return Ok(None);
            }
            rows.push(batch);
        }
        Ok(Some(rows))
    }

    /// Runs a fresh copy of the plan over `rows`.
    fn start(
        &self,
        rows: InputRows,
        partition: &Partition,
    ) -> DataFusionResult<BoxStream<'static, Result<RecordBatch>>> {
        let metrics = partition.metrics.clone();
        let counted = move |batch: DataFusionResult<RecordBatch>| -> Result<RecordBatch> {
            let batch = batch.map_err(sql_error)?;
            metrics.output(batch.num_rows());
            Ok(batch)
        };
        Ok(execute_over(&self.plan, rows, partition.context.clone())?.map(counted).boxed())
    }
}

impl ScanWork for PerTraceScan {
    fn name(&self) -> &'static str {
        "PerTraceScanExec"
    }

    fn schema(&self) -> SchemaRef {
        self.plan.schema()
    }

    fn emission(&self) -> EmissionType {
        EmissionType::Incremental
    }

    fn sources(&self) -> &Arc<SourceSet> {
        &self.sources
    }

    fn over(&self, sources: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        let mut inputs = self.inputs.clone();
        inputs.iter_mut().for_each(|input| input.scan.sources = sources.clone());
        Arc::new(Self { sources, plan: self.plan.clone(), inputs, skipped: self.skipped.clone() })
    }

    fn required(&self) -> Required {
        let mut all = Required::default();
        for own in self.required_scans().map(ScanWork::required) {
            all.values.extend(own.values);
            all.probes.extend(own.probes);
            all.traces = all.traces.take().or(own.traces);
        }
        all
    }

    fn required_keys(&self) -> Vec<&str> {
        let mut lists = self.required_scans().map(ScanWork::required_keys);
        lists.find(|keys| !keys.is_empty()).unwrap_or_default()
    }

    fn merged_needs(&self, source: &SourceRef) -> ColumnNeeds {
        let mut needs = ColumnNeeds::default();
        self.inputs.iter().for_each(|input| needs.add_all(&input.scan.merged_needs(source)));
        needs
    }

    fn trace_filters(&self) -> Vec<FieldExpr> {
        self.required_scans().flat_map(ScanWork::span_filters).collect()
    }

    fn window(&self) -> Option<Window> {
        let windows = self.required_scans().filter_map(ScanWork::window);
        windows.min_by_key(|window| window.end_seconds.saturating_sub(window.start_seconds))
    }

    fn wasted_bytes(&self, _: &SourceRef, _: usize) -> Option<usize> {
        None
    }

    fn describe(&self, _: DisplayFormatType, _: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_plan(&self.plan, f)
    }

    fn run(self: Arc<Self>, partition: Partition) -> BoxStream<'static, Result<RecordBatch>> {
        let start = async move {
            let (work, own) = (self.clone(), partition.clone());
            let read = move |unit: ScanUnit| work.clone().read(unit, own.clone()).boxed();
            let row_groups = partition.row_groups(&*self, read).await?;
            let state = (row_groups, self, partition);
            let results =
                stream::try_unfold(state, |(mut row_groups, work, partition)| async move {
                    loop {
                        let Some(rows) = row_groups.next().await? else {
                            return Ok::<_, Error>(None);
                        };
                        if let Some(rows) = rows {
                            let batches = work.start(rows, &partition).map_err(sql_error)?;
                            return Ok(Some((batches, (row_groups, work, partition))));
                        }
                    }
                });
            Ok::<_, Error>(results.try_flatten().boxed())
        };
        stream::once(start).try_flatten().boxed()
    }
}
