//! The leaf of a metrics query, shown as `MetricsScanExec`. It turns the spans of all sources into
//! partial series.
//!
//! The series of a stored row group never change, so the [`PartialCache`] keeps them for later
//! queries. When a dashboard refreshes, only new row groups and those at the edges of the window
//! are read. An [`Observer`] adds spans to series. Each row group whose series can be cached has
//! its own observer, and many of these row groups are read at the same time. All others share one
//! observer per partition: live spans, and row groups whose series are too large for the cache. If
//! the store is slow to answer, most of its row groups have their own observer even if their series
//! are not cached, so that they can also be read at the same time.
//!
//! Two things spare indexed blocks. [Rollup tables](super::table_scan) leave only the seconds that
//! they do not cover. Otherwise the query may ask for a
//! [sample](super::sampled_blocks) of the row groups.
//!
//! The scan also reports [gaps](super::metrics_gaps) that downsampling has left.
//!
//! `indexed_plan` makes these decisions, `running` drives a partition, and `row_groups` reads spans.

mod indexed_plan;
mod row_groups;
mod running;

use std::{fmt, sync::Arc};

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::physical_plan::{DisplayFormatType, execution_plan::EmissionType};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use skein_base::{
    error::Result,
    memory::Reservation,
    time::{Window, intervals::Intervals},
};
use skein_eval::{ColumnNeeds, spansets::SpansetPipeline};
use skein_series::{
    batch,
    cache::PartialCache,
    detail::{Detail, takes_weights},
    observe::{Observer, Reuse},
};
use skein_source::{
    SourceRef,
    indexed::{ChosenBlock, Required},
    set::{SourceSet, Trees},
    split::all_columns,
    stats::ScanMetrics,
};
use skein_traceql::{FieldExpr, MetricsFunction};

pub use self::running::row_groups_in;
use self::{indexed_plan::IndexedPlan, running::Running};
use super::{
    cached_groups::cache_of,
    required::{required_by, span_filters_of},
    sampled_blocks::keep_sample,
    scan::{Partition, ScanWork, WASTED_BYTES_MAX},
};

/// The name under which the memory of a partition's series is reserved.
const HELD: &str = "partition series";

/// The memory per row while `compare()` waits for attributes: intrinsics, trees and fetched chunks.
const COMPARED_ROW_BYTES: usize = 128;

/// Runs a spanset pipeline over row groups and adds each span that it keeps once to series.
///
/// **Shape**: batches of [`batch::schema`] that the node above adds up. There is one batch per row
/// group that was in the [`PartialCache`] or had its own observer, unless its series are small, and
/// one batch for all other row groups of a partition.
///
/// If the run has a [`Pace`], the query also sends partial answers. Then the series of those other
/// row groups come in several batches, and batches say how many of the partition's row groups are
/// covered so far ([`row_groups_in`]). `compare()` returns few batches per partition. With a pace,
/// empty batches come before it, so that clients see that the query is running. They say that 0
/// row groups are covered. **Memory**: per partition, the columns of the row groups being read, and all
/// series.
#[derive(Debug, Clone)]
pub struct MetricsWork {
    sources: Arc<SourceSet>,
    pipeline: SpansetPipeline,
    function: MetricsFunction,
    intervals: Intervals,
    detail: Detail,
    indexed: Arc<IndexedPlan>,
    /// The number of row groups that each one of `sources` stands for. Above 1 only in a scan batch.
    factor: u64,
}

impl MetricsWork {
    /// Computes `function` over the spans of `sources` that the pipeline keeps. A
    /// [`Pipeline`](skein_traceql::ast::Pipeline) that no rule has changed is evaluated in the
    /// order in which it is written.
    pub fn new(
        sources: Arc<SourceSet>,
        pipeline: impl Into<SpansetPipeline>,
        function: MetricsFunction,
        intervals: Intervals,
        detail: Detail,
    ) -> Self {
        let pipeline: SpansetPipeline = pipeline.into();
        Self { sources, pipeline, function, intervals, detail, indexed: Arc::default(), factor: 1 }
    }

    /// Returns the pipeline, with the order and method of its filters.
    pub fn pipeline(&self) -> &SpansetPipeline {
        &self.pipeline
    }

    /// Returns the metrics function.
    pub fn function(&self) -> &MetricsFunction {
        &self.function
    }

    /// Returns the time grid of the series.
    pub fn intervals(&self) -> &Intervals {
        &self.intervals
    }

    /// Returns the additional data in the cells of the series, such as exemplars.
    pub fn detail(&self) -> &Detail {
        &self.detail
    }

    fn observer(&self, memory: Reservation) -> Observer {
        let (pipeline, function) = (self.pipeline.pipeline(), self.function.clone());
        Observer::new(pipeline, function, self.intervals, &self.detail, memory)
    }

    /// Says how other queries can reuse the series of this query's `observer`. None if they cannot.
    fn reuse(&self, observer: &Observer) -> Option<Reuse> {
        let Reuse { shape, by_window } = observer.reuse()?;
        Some(Reuse { shape: format!("{} | {shape}", self.pipeline).into(), by_window })
    }

    fn cache(&self) -> Option<&PartialCache> {
        cache_of(&self.sources)
    }
}

impl ScanWork for MetricsWork {
    fn name(&self) -> &'static str {
        "MetricsScanExec"
    }

    fn schema(&self) -> SchemaRef {
        batch::schema()
    }

    fn emission(&self) -> EmissionType {
        EmissionType::Final
    }

    fn sources(&self) -> &Arc<SourceSet> {
        &self.sources
    }

    fn over(&self, sources: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        Arc::new(Self { sources, indexed: Arc::default(), ..self.clone() })
    }

    fn in_scan_batch(&self, scan_batch: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        // Only indexed blocks are sampled.
        let factor = scan_batch.chosen(0).map_or(1, |_| self.stride());
        Arc::new(Self { sources: scan_batch, factor, ..self.clone() })
    }

    fn required(&self) -> Required {
        required_by(Some(self.pipeline.pipeline()), None)
    }

    fn span_filters(&self) -> Vec<FieldExpr> {
        // Pruning the few seconds that tables leave would read their chunks a second time.
        if self.tables().is_some() { Vec::new() } else { self.trace_filters() }
    }

    fn trace_filters(&self) -> Vec<FieldExpr> {
        span_filters_of(self.pipeline.pipeline())
    }

    fn merged_needs(&self, source: &SourceRef) -> ColumnNeeds {
        if matches!(self.function, MetricsFunction::Compare { .. })
            && !matches!(self.sources.trees, Trees::Only)
        {
            let (columns, events) = all_columns(source);
            return ColumnNeeds { columns, events };
        }
        let mut needs = self.pipeline.needs(source);
        needs.add_all(&self.observer(Reservation::default()).needs(source, 0));
        needs
    }

    fn before_blocks<'a>(&'a self, metrics: &'a ScanMetrics) -> BoxFuture<'a, Result<()>> {
        self.plan_indexed(metrics).boxed()
    }

    fn needs_block(&self, block: &mut ChosenBlock) -> bool {
        if let Some(tables) = self.tables() {
            return tables.keep_uncovered(block);
        }
        match (self.stride(), self.sources.indexed()) {
            (stride @ 2.., Some(part)) => keep_sample(block, part, stride),
            _ => true,
        }
    }

    fn advice(&self) -> String {
        let hint = match self.detail.sample {
            _ if self.tables().is_some() => {
                "Use a step of whole minutes, or shorten the time range"
            }
            _ if !takes_weights(&self.function) => "Shorten the time range",
            None => "Add with(sample=true), or shorten the time range",
            Some(_) => "Read a smaller sample, or shorten the time range",
        };
        let rollups = self.sources.indexed().map(|part| self.describe_rollups(part));
        format!("{hint}; rollup=[{}]", rollups.unwrap_or_default())
    }

    fn window(&self) -> Option<Window> {
        Some(self.intervals.window())
    }

    fn wasted_bytes(&self, _: &SourceRef, _: usize) -> Option<usize> {
        // `compare()` starts with few row groups, since their hints make the others cheaper.
        matches!(self.function, MetricsFunction::Compare { .. }).then_some(WASTED_BYTES_MAX)
    }

    fn waiting_row_bytes(&self) -> usize {
        if matches!(self.function, MetricsFunction::Compare { .. }) {
            COMPARED_ROW_BYTES
        } else {
            0
        }
    }

    fn describe(
        &self,
        form: DisplayFormatType,
        partitions: usize,
        f: &mut fmt::Formatter<'_>,
    ) -> fmt::Result {
        let (count, step) = (self.intervals.count(), self.intervals.step());
        write!(f, "query=[{} | {}], intervals={count} of {step} ns", self.pipeline, self.function)?;
        write!(f, "{}, sources=[{}], partitions={partitions}", self.detail, self.sources)?;
        if let Some(part) = self.sources.indexed() {
            write!(f, ", rollup=[{}]", self.describe_rollups(part))?;
        }
        match form {
            DisplayFormatType::Verbose => {
                let traces = if self.pipeline.by_rows() { ", without traces" } else { "" };
                write!(f, "{traces}, filters=[{}]", self.pipeline.describe_filters())
            }
            _ => Ok(()),
        }
    }

    fn run(self: Arc<Self>, partition: Partition) -> BoxStream<'static, Result<RecordBatch>> {
        let (work, own) = (self.clone(), partition.clone());
        let of_rollups = async move {
            work.check_gaps(&own).await?;
            work.rollup_series(own).await
        };
        let of_rollups = stream::once(of_rollups.boxed());
        let of_rollups = of_rollups.try_filter_map(|batch| async { Ok(batch) });
        let running = Running::new(self, partition);
        let scanned = stream::try_unfold(running, |mut running| async move {
            Ok(running.next().await?.map(|batch| (batch, running)))
        });
        of_rollups.chain(scanned).boxed()
    }
}
