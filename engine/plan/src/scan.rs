//! `SourceScanExec` is the leaf of every plan that reads spans.
//!
//! Searches, metrics queries and SQL read their sources in the same way. They take the row groups
//! that overlap the time window of the query, newest first, and deal them out to the partitions in
//! turn. If the store is slow to answer, each partition reads many row groups at the same time.
//! Only the use of a row group differs, and a [`ScanWork`] defines it:
//! [`SpansetWork`](super::spanset_scan::SpansetWork) for searches,
//! [`MetricsWork`](super::metrics_scan::MetricsWork) for metrics queries, and `SqlScan` for SQL.
//! Split traces follow the unindexed sources, in [merge batches](super::merge_batches). Indexed blocks
//! come last, in [scan batches](super::scan_batches).

use std::{any::Any, fmt, sync::Arc};

use arrow::{datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::{
    common::Result as DataFusionResult,
    execution::TaskContext,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
        coop::CooperativeExec, execution_plan::EmissionType, stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream::BoxStream};
use skein_base::{error::Result, memory::Pool, time::Window};
use skein_catalog::ranges::Ranges;
use skein_eval::ColumnNeeds;
use skein_source::{
    SourceRef,
    indexed::{ChosenBlock, Required, seconds_of},
    set::{ScanUnit, SourceSet, scan_units},
    split::SplitTraces,
    stats::{Pruned, ScanMetrics},
};
use skein_traceql::FieldExpr;

use super::{
    node::counted_node,
    properties,
    read_ahead::{Depth, ReadAhead},
    scan_batches::{ScanBatches, latest_indexed, latest_start},
};
use crate::{
    memory::pool_of,
    merge_batches::{MergeBatches, latest_split},
};

/// The most memory that the first row groups of a scan take together, if the scan may end early.
/// But about 16 row groups are read first even if they take more ([`Depth::of_slow_store`]).
pub(super) const WASTED_BYTES_MAX: usize = 32 << 20;

/// Turns the row groups of some sources into batches.
pub trait ScanWork: Any + fmt::Debug + Send + Sync {
    /// Returns the name of the node that `explain` shows.
    fn name(&self) -> &'static str;

    /// Returns the schema of the batches.
    fn schema(&self) -> SchemaRef;

    /// Returns whether batches come while the scan runs or only at its end.
    fn emission(&self) -> EmissionType;

    /// Returns the sources to read.
    fn sources(&self) -> &Arc<SourceSet>;

    /// Returns the same work over other sources.
    fn over(&self, sources: Arc<SourceSet>) -> Arc<dyn ScanWork>;

    /// Returns the work over one [scan batch](super::scan_batches) of its indexed blocks, or over
    /// one merge batch.
    fn in_scan_batch(&self, scan_batch: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        self.over(scan_batch)
    }

    /// Returns work with an equivalent result that runs in place of this one. Plans are optimised and
    /// sent to workers without it, so it may keep the state of one run.
    fn substitute(&self) -> Option<Arc<dyn ScanWork>> {
        None
    }

    /// Returns the conditions by which the index segments choose row groups.
    fn required(&self) -> Required {
        Required::default()
    }

    /// Returns keys of span attributes. If there are any, an indexed block without one of them is not
    /// opened.
    fn required_keys(&self) -> Vec<&str> {
        Vec::new()
    }

    /// Returns filters that each have a matching span in every trace of the answer. Rollup tables and
    /// the longest trace of each block then rule out row groups.
    fn span_filters(&self) -> Vec<FieldExpr> {
        Vec::new()
    }

    /// Returns such filters for choosing the split traces to merge.
    fn trace_filters(&self) -> Vec<FieldExpr> {
        self.span_filters()
    }

    /// Returns all attributes, events, links and optional columns that the work may read from `source`.
    /// Merged traces have no others.
    fn merged_needs(&self, source: &SourceRef) -> ColumnNeeds;

    /// Works like [`sort_key_max`](Self::sort_key_max) for a split trace.
    fn split_key_max(&self, split: &SplitTraces, trace: usize) -> u64 {
        if self.prefers_missing_durations() {
            return u64::MAX;
        }
        let (start, end) = split.times(trace);
        self.sort_key_max(&Ranges::from_iter([Ranges::seconds(start, end)]), end - start)
    }

    /// Reads the facts that [`needs_block`](Self::needs_block) depends on. Called before it, and
    /// perhaps several times.
    fn before_blocks<'a>(&'a self, _metrics: &'a ScanMetrics) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns false if an indexed block in the window need not be opened. May take row groups out of
    /// those to read. Called once per block, for all partitions, and perhaps before [`run`](Self::run).
    fn needs_block(&self, _block: &mut ChosenBlock) -> bool {
        true
    }

    /// Returns true if the first row groups may be enough for the answer.
    fn ends_early(&self) -> bool {
        false
    }

    /// Tells the user how to make the scan cheaper, if it cannot meet its [deadline](super::deadline).
    fn advice(&self) -> String {
        "Shorten the time range, add an equality condition on an attribute, or aggregate with a \
         TraceQL metrics query, which can use rollups or with(sample=true)"
            .to_owned()
    }

    /// Returns a number that no sort key of an indexed block or index segment exceeds. Its spans
    /// touch the seconds `times`, and no trace is longer than `longest_nanos`. The largest key is
    /// read first.
    fn sort_key_max(&self, times: &Ranges, _longest_nanos: u64) -> u64 {
        latest_start(times, &seconds_of(self.window()))
    }

    /// Returns true if spans without a duration come first. An indexed block that may have one then
    /// gets a sort key above `i64::MAX`.
    fn prefers_missing_durations(&self) -> bool {
        false
    }

    /// Returns the smallest sort key that can still be in the answer.
    fn sort_key_min(&self) -> u64 {
        0
    }

    /// Returns the time window to read. Row groups outside of it are skipped. None reads all.
    fn window(&self) -> Option<Window>;

    /// Returns the memory that row group `group` of `source` takes when it is read ahead of its
    /// turn. Returns None if the scan needs all row groups, because then no read can be wasted.
    fn wasted_bytes(&self, source: &SourceRef, group: usize) -> Option<usize>;

    /// Estimates the memory per row of a row group that waits for the store with decoded columns. It is
    /// 0 if one round of requests is usually enough.
    fn waiting_row_bytes(&self) -> usize {
        0
    }

    /// Sorts the row groups into the order in which they are read. They come newest first.
    fn sort(&self, _sources: &[SourceRef], _units: &mut [ScanUnit]) {}

    /// Writes the details of the node that `explain` shows.
    fn describe(
        &self,
        form: DisplayFormatType,
        partitions: usize,
        f: &mut fmt::Formatter<'_>,
    ) -> fmt::Result;

    /// Returns the batches of one partition.
    fn run(self: Arc<Self>, partition: Partition) -> BoxStream<'static, Result<RecordBatch>>;

    /// Returns the batches that follow the last scan batch of a partition. Called before the partition
    /// reads anything, so the stream can keep state alive across scan batches. Not called for a scan
    /// without indexed blocks or split traces.
    fn finish(self: Arc<Self>, _partition: Partition) -> BoxStream<'static, Result<RecordBatch>> {
        futures::stream::empty().boxed()
    }
}

/// One partition of a running scan.
#[derive(Debug, Clone)]
pub struct Partition {
    /// The number of this partition, from 0.
    number: usize,
    count: usize,
    /// True if no other partition reads the same sources.
    is_alone: bool,
    /// The context of the run: memory, progress and settings.
    pub context: Arc<TaskContext>,
    /// The counters of the node.
    pub metrics: Arc<ScanMetrics>,
    pool: Pool,
}

impl Partition {
    /// Returns the number of this partition, and the number of all.
    pub fn place(&self) -> (usize, usize) {
        (self.number, self.count)
    }

    /// Returns this partition as the only reader of a merge batch.
    pub(super) fn alone(&self) -> Self {
        Self { is_alone: true, ..self.clone() }
    }

    /// Returns the memory pool of the run.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Reads this partition's row groups of `work` with `read`, newest first. Errors: those of
    /// opening the sources.
    pub async fn row_groups<T: Send + 'static>(
        &self,
        work: &dyn ScanWork,
        read: impl Fn(ScanUnit) -> BoxFuture<'static, Result<T>> + Send + 'static,
    ) -> Result<ReadAhead<ScanUnit, T>> {
        let sources = work.sources().sources().await?;
        let own = self.own(self.units(work, sources));
        let first = || first_reads(work, sources, &own, WASTED_BYTES_MAX / self.count.max(1));
        let rows =
            own.iter().map(|unit| sources[unit.source].row_groups()[unit.group].rows as usize);
        let unit_bytes = rows.sum::<usize>() / own.len().max(1) * work.waiting_row_bytes();
        let depth =
            depth_for(sources, self.count, first).fitting(self.pool(), self.count * unit_bytes);
        Ok(ReadAhead::new(own, depth, self.pool().clone(), read))
    }

    /// Returns the row groups that all partitions read, in the order of `work`.
    fn units(&self, work: &dyn ScanWork, sources: &[SourceRef]) -> Vec<ScanUnit> {
        let (mut units, outside) = scan_units(sources, work.window());
        let within = units.len();
        units.retain(|unit| {
            work.sources().chosen(unit.source).is_none_or(|it| it.has_group(unit.group))
        });
        work.sort(sources, &mut units);
        // Every partition sees the same list. Only the first one counts the skipped row groups, so
        // that they are counted once.
        if self.number == 0 {
            self.metrics.pruned(Pruned::Window, outside);
            self.metrics.pruned(Pruned::Columns, (within - units.len()) as u64);
        }
        units
    }

    /// Returns this partition's part of `all`, by round robin.
    pub(super) fn own<U>(&self, all: Vec<U>) -> Vec<U> {
        if self.is_alone {
            return all;
        }
        all.into_iter().skip(self.number).step_by(self.count).collect()
    }
}

/// Returns how many of `units`, from the first one on, take at most `bytes_max` bytes together. The
/// scan reads about that many before it has seen any result ([`Depth::of_slow_store`] has further
/// limits). If the first results are enough, the other row groups were read in vain, so their size
/// must be limited.
fn first_reads(
    work: &dyn ScanWork,
    sources: &[SourceRef],
    units: &[ScanUnit],
    bytes_max: usize,
) -> usize {
    let mut bytes = 0;
    let is_cheap = |unit: &&ScanUnit| {
        bytes += work.wasted_bytes(&sources[unit.source], unit.group).unwrap_or(0);
        bytes <= bytes_max
    };
    units.iter().take_while(is_cheap).count()
}

/// Returns how many row groups of `sources` each of `partitions` partitions reads at the same time.
/// `first` returns how many it should begin with, and is called only for slow stores.
pub fn depth_for(sources: &[SourceRef], partitions: usize, first: impl FnOnce() -> usize) -> Depth {
    if sources.iter().any(|source| source.bytes_per_wait() > 0) {
        Depth::of_slow_store(partitions, first())
    } else {
        Depth::ONE
    }
}

/// Runs a [`ScanWork`] in partitions. With `n` partitions, each takes every n-th row group,
/// newest first.
#[derive(Debug)]
pub struct SourceScanExec {
    work: Arc<dyn ScanWork>,
    /// `work`, or its [substitute](ScanWork::substitute).
    running: Arc<dyn ScanWork>,
    partitions: usize,
    merge_batches: Arc<MergeBatches>,
    /// The merge batches of the trees that `compare()` counts apart.
    tree_batches: Arc<MergeBatches>,
    scan_batches: Arc<ScanBatches>,
    metrics: Arc<ScanMetrics>,
    properties: Arc<PlanProperties>,
}

impl SourceScanExec {
    /// Makes a scan with `partitions` partitions.
    pub fn new(work: impl ScanWork, partitions: usize) -> Self {
        Self::of(Arc::new(work), partitions)
    }

    fn of(work: Arc<dyn ScanWork>, partitions: usize) -> Self {
        let properties = properties(work.schema(), partitions, work.emission());
        let running = work.substitute().unwrap_or_else(|| work.clone());
        Self {
            work,
            running,
            partitions,
            merge_batches: Arc::default(),
            tree_batches: Arc::default(),
            scan_batches: Arc::default(),
            metrics: Arc::default(),
            properties,
        }
    }

    /// Returns the same scan over other sources.
    pub fn over(&self, sources: Arc<SourceSet>) -> Self {
        Self::of(self.work.over(sources), self.partitions)
    }

    /// Returns `plan` as a scan if it is one. DataFusion wraps leaves in a node that makes them
    /// yield to other tasks. This function also finds a scan inside such a node.
    pub fn leaf(plan: &Arc<dyn ExecutionPlan>) -> Option<&Self> {
        match plan.downcast_ref::<CooperativeExec>() {
            Some(exemplar_ranks) => Self::leaf(exemplar_ranks.input()),
            None => plan.downcast_ref(),
        }
    }

    /// Returns the scan's work if its type is `W`.
    pub fn work<W: ScanWork>(&self) -> Option<&W> {
        let work: &dyn Any = &*self.work;
        work.downcast_ref()
    }

    /// Returns the sources of the scan.
    pub fn sources(&self) -> &Arc<SourceSet> {
        self.work.sources()
    }

    /// Returns the number of partitions.
    pub fn partitions(&self) -> usize {
        self.partitions
    }

    /// Returns a time that no start in the split traces and indexed blocks exceeds, or 0 if there are
    /// none. Errors: those of opening the sources.
    pub(super) async fn latest_in_batches(&self) -> Result<u64> {
        Ok(latest_split(&*self.work).await?.max(latest_indexed(&*self.work)))
    }

    /// Returns the unindexed row groups in the window, newest first, with the sources they belong to.
    /// Errors: those of opening the sources.
    pub async fn row_groups(&self) -> Result<(Vec<ScanUnit>, &[SourceRef])> {
        let sources = self.sources().sources().await?;
        Ok((scan_units(sources, self.work.window()).0, sources))
    }
}

impl DisplayAs for SourceScanExec {
    fn fmt_as(&self, form: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.work.name())?;
        self.running.describe(form, self.partitions, f)
    }
}

impl ExecutionPlan for SourceScanExec {
    super::node::leaf_node!(node => node.work.name());
    counted_node!();

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        let partition = Partition {
            number: partition,
            count: self.partitions,
            is_alone: false,
            pool: pool_of(&context),
            context,
            metrics: self.metrics.clone(),
        };
        let mut batches = self.running.clone().run(partition.clone());
        if let Some(trees) = self.sources().trees.merging_set() {
            let work = self.running.over(trees.clone());
            batches =
                batches.chain(self.tree_batches.clone().batches(work, partition.clone())).boxed();
        }
        let has_split = self.sources().plan().split.is_some();
        if has_split {
            batches = batches
                .chain(self.merge_batches.clone().batches(self.running.clone(), partition.clone()))
                .boxed();
        }
        if has_split || self.sources().indexed().is_some() {
            batches = batches
                .chain(self.scan_batches.clone().batches(self.running.clone(), partition.clone()))
                .chain(self.running.clone().finish(partition))
                .boxed();
        }
        let batches = self.metrics.store.count_stream(batches).map_err(Into::into);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.work.schema(), batches)))
    }
}
