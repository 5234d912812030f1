//! The scan that returns the partial aggregates of each row group, shown as `AggregatingScanExec`.

use std::{fmt, sync::Arc};

use arrow::{compute::concat_batches, datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::physical_plan::{DisplayFormatType, execution_plan::EmissionType};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    memory::Reservation,
    stop,
    time::Window,
};
use skein_catalog::ranges::Ranges;
use skein_eval::ColumnNeeds;
use skein_plan::scan::{Partition, ScanWork};
use skein_source::{
    SourceRef,
    indexed::Required,
    set::{ScanUnit, SourceSet},
};
use skein_traceql::FieldExpr;

use super::Plan;
use crate::{
    error::sql_error,
    row_group_plan::{execute_over, write_plan},
    scan::{CachedRows, RowChoice, SqlScan, slices},
};

/// Runs `plan` once per row group of `scan`, unless its result is cached.
#[derive(Debug)]
pub(super) struct AggregatingScan {
    pub(super) scan: SqlScan,
    /// The first step of an aggregation, with one `InputExec`.
    pub(super) plan: Plan,
    /// Plans with equal keys compute the same from the same rows.
    pub(super) plan_key: Arc<str>,
}

impl AggregatingScan {
    /// Returns the groups of a row group with their states, or None if it has no rows.
    async fn states(
        self: Arc<Self>,
        unit: ScanUnit,
        partition: Partition,
    ) -> Result<Option<RecordBatch>> {
        stop::check()?;
        let watch = Stopwatch::start();
        let metrics = &*partition.metrics;
        let schema = self.plan.schema();
        let entry =
            CachedRows::of_result(&self.scan, unit, RowChoice::default(), &self.plan_key, schema)
                .await?;
        let compute = self.aggregate(unit, &partition).boxed();
        let states = CachedRows::or_read(entry, compute, metrics, &partition).await?;
        metrics.busy(watch.elapsed());
        metrics.output(states.as_ref().map_or(0, RecordBatch::num_rows));
        Ok(states)
    }

    async fn aggregate(
        &self,
        unit: ScanUnit,
        partition: &Partition,
    ) -> Result<Option<RecordBatch>> {
        let pool = partition.pool();
        let entry = CachedRows::of(&self.scan, unit, RowChoice::default()).await?;
        let read = match entry {
            Some(entry) => entry.or_read_by_trace(unit, partition).boxed(),
            None => self.scan.rows_in_group(unit, &[], &partition.metrics, pool).boxed(),
        };
        let Some(rows) = read.await? else { return Ok(None) };
        let batches = execute_over(&self.plan, vec![Some(rows)], partition.context.clone())
            .map_err(sql_error)?;
        let batches: Vec<RecordBatch> = batches.try_collect().await.map_err(sql_error)?;
        let states = concat_batches(&self.plan.schema(), &batches)?;
        Reservation::new("partial aggregates of a SQL scan", pool).attach(states).map(Some)
    }
}

/// **Shape**: that of the first step of the aggregation. A group can occur once or more per row group.
impl ScanWork for AggregatingScan {
    fn name(&self) -> &'static str {
        "AggregatingScanExec"
    }

    fn schema(&self) -> SchemaRef {
        self.plan.schema()
    }

    fn emission(&self) -> EmissionType {
        EmissionType::Incremental
    }

    fn sources(&self) -> &Arc<SourceSet> {
        &self.scan.sources
    }

    fn over(&self, sources: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        let scan = SqlScan { sources, ..self.scan.clone() };
        Arc::new(Self { scan, plan: self.plan.clone(), plan_key: self.plan_key.clone() })
    }

    fn required(&self) -> Required {
        ScanWork::required(&self.scan)
    }

    fn required_keys(&self) -> Vec<&str> {
        ScanWork::required_keys(&self.scan)
    }

    fn span_filters(&self) -> Vec<FieldExpr> {
        ScanWork::span_filters(&self.scan)
    }

    fn merged_needs(&self, source: &SourceRef) -> ColumnNeeds {
        ScanWork::merged_needs(&self.scan, source)
    }

    fn sort_key_max(&self, times: &Ranges, longest_nanos: u64) -> u64 {
        ScanWork::sort_key_max(&self.scan, times, longest_nanos)
    }

    fn window(&self) -> Option<Window> {
        ScanWork::window(&self.scan)
    }

    fn wasted_bytes(&self, _: &SourceRef, _: usize) -> Option<usize> {
        None
    }

    fn describe(&self, _: DisplayFormatType, _: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_plan(&self.plan, f)
    }

    fn run(self: Arc<Self>, partition: Partition) -> BoxStream<'static, Result<RecordBatch>> {
        let batch_size = partition.context.session_config().batch_size().max(1);
        let start = async move {
            let work = self.clone();
            let own = partition.clone();
            let read = move |unit: ScanUnit| work.clone().states(unit, own.clone()).boxed();
            let row_groups = partition.row_groups(&*self, read).await?;
            let states = stream::try_unfold(row_groups, |mut row_groups| async move {
                let next = row_groups.next().await?;
                Ok::<_, Error>(next.map(|states| (states, row_groups)))
            });
            Ok::<_, Error>(states.boxed())
        };
        stream::once(start)
            .try_flatten()
            .map_ok(move |states| stream::iter(slices(states, batch_size).map(Ok)))
            .try_flatten()
            .boxed()
    }
}
