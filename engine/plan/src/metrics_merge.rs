//! `MetricsMergeExec` adds up the partial series of all partitions.

use std::{fmt, sync::Arc};

use arrow::record_batch::RecordBatch;
use datafusion::{
    common::Result,
    execution::TaskContext,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
        SendableRecordBatchStream, execution_plan::EmissionType, stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, stream, stream::BoxStream};
use skein_base::{
    memory::{Pool, Reservation},
    time::intervals::Intervals,
};
use skein_query::progress::{ProgressTimer, reached, with_reached};
use skein_series::{
    batch,
    cells::CellKind,
    compare::budget::{ReturnedAttributes, fit_sum},
    partial::Partial,
};
use skein_source::{set::ScanUnit, stats::ScanMetrics};
use skein_traceql::MetricsFunction;

use super::{
    metrics_scan::{self, MetricsWork},
    node::{PartitionBatch, counted_node, start_partitions, unary_node},
    properties,
    scan::SourceScanExec,
    shard_results::ShardResultsExec,
};
use crate::{memory::pool_of, pace::timer_of};

/// Adds up the partial series of its input's partitions.
///
/// **Shape**: one partition with one batch of [`batch::schema`]. If the run has a [`Pace`], and the
/// input is a scan or the results of workers ([`ShardResultsExec`]), there are several batches:
/// whenever progress is due, the node returns the cells of the intervals that became complete since
/// the last batch, marked with the first of these intervals ([`reached`]). The last batch has the
/// other cells. Many cells are divided into further batches. **Memory**: all series.
#[derive(Debug)]
pub struct MetricsMergeExec {
    input: Arc<dyn ExecutionPlan>,
    kind: CellKind,
    intervals: usize,
    metrics: Arc<ScanMetrics>,
    properties: Arc<PlanProperties>,
}

impl MetricsMergeExec {
    /// Adds up the series of `input`. All of them have cells of one kind and `intervals` cells
    /// each.
    pub fn new(input: Arc<dyn ExecutionPlan>, kind: CellKind, intervals: usize) -> Self {
        let properties = properties(batch::schema(), 1, EmissionType::Final);
        Self { input, kind, intervals, metrics: Arc::default(), properties }
    }

    /// Returns the kind of the cells.
    pub fn kind(&self) -> CellKind {
        self.kind
    }

    /// Returns the number of cells per series.
    pub fn intervals(&self) -> usize {
        self.intervals
    }
}

/// How many batches a partition may be ahead of the merge. Series from the cache are small and
/// arrive faster than they are added.
const BATCHES_AHEAD: usize = 8;

/// Tracks how much of the input has been added.
enum InputRead {
    /// The input is a scan.
    Scan {
        /// For each row group, the latest end of a trace in it and in all later ones
        /// of the same partition. Row group `i` belongs to partition `i % partitions`.
        latest_ends: Vec<u64>,
        /// The number of row groups that each partition has covered.
        row_groups: Vec<usize>,
        /// The latest start in the indexed blocks that each partition has not finished.
        indexed: Vec<u64>,
        intervals: Intervals,
    },
    /// The input is the results of workers. Each worker runs a `MetricsMergeExec` over its shard of
    /// the sources, which reports from which interval on its series are complete. The list has this
    /// interval for each shard.
    Shards(Vec<usize>),
}

impl InputRead {
    /// Returns the state before anything of a scan was read. `ends` has the latest end of a trace
    /// for each row group, and `indexed` is the latest start in the indexed blocks.
    fn scan(mut ends: Vec<u64>, indexed: u64, partitions: usize, intervals: Intervals) -> Self {
        for at in (0..ends.len().saturating_sub(partitions)).rev() {
            ends[at] = ends[at].max(ends[at + partitions]);
        }
        let indexed = vec![indexed; partitions];
        Self::Scan { latest_ends: ends, row_groups: vec![0; partitions], indexed, intervals }
    }

    /// Records a batch of a partition. None is the end of the partition.
    fn note(&mut self, partition: usize, batch: Option<&RecordBatch>) {
        match self {
            Self::Scan { latest_ends, row_groups, indexed, .. } => {
                if let Some(unread) = batch.map_or(Some(0), super::scan_batches::unread_in) {
                    (row_groups[partition], indexed[partition]) = (latest_ends.len(), unread);
                } else if let Some(covered) = batch.and_then(metrics_scan::row_groups_in) {
                    row_groups[partition] = covered;
                }
            }
            Self::Shards(complete_from) => match batch {
                Some(batch) => {
                    if let Some(from) = reached(batch).and_then(|from| usize::try_from(from).ok()) {
                        complete_from[partition] = from.min(complete_from[partition]);
                    }
                }
                None => complete_from[partition] = 0,
            },
        }
    }

    /// Returns the first interval from which on all intervals are complete. An interval is complete
    /// if no unread row group can have spans in it. Row groups come newest first, so the last
    /// intervals become complete first.
    fn complete_from(&self) -> usize {
        match self {
            Self::Scan { latest_ends, row_groups, indexed, intervals } => {
                let next = |(partition, covered): (usize, &usize)| {
                    latest_ends.get(partition + covered * row_groups.len())
                };
                intervals.first_after(
                    row_groups
                        .iter()
                        .enumerate()
                        .filter_map(next)
                        .chain(indexed)
                        .copied()
                        .max()
                        .unwrap_or(0),
                )
            }
            Self::Shards(complete_from) => complete_from.iter().copied().max().unwrap_or(0),
        }
    }
}

/// Returns the state before anything of `input` was read. Returns None if the input does not report
/// how far it is, so that there can be no progress.
async fn start_of_input(
    input: &Arc<dyn ExecutionPlan>,
    intervals: usize,
) -> Result<Option<InputRead>> {
    if let Some(scan) = SourceScanExec::leaf(input)
        && let Some(work) = scan.work::<MetricsWork>()
    {
        // `compare()` has no partial answers. So ignore the marks of scan batches, and wait for all
        // ends.
        if matches!(work.function(), MetricsFunction::Compare { .. }) {
            return Ok(Some(InputRead::Shards(vec![intervals; scan.partitions()])));
        }
        let (row_groups, sources) = scan.row_groups().await?;
        let end = |unit: &ScanUnit| sources[unit.source].row_groups()[unit.group].trace_end_max;
        let ends = row_groups.iter().map(end).collect();
        return Ok(Some(InputRead::scan(
            ends,
            scan.latest_in_batches().await?,
            scan.partitions(),
            *work.intervals(),
        )));
    }
    let partitions = input.output_partitioning().partition_count();
    Ok(input.is::<ShardResultsExec>().then(|| InputRead::Shards(vec![intervals; partitions])))
}

/// Decides when progress is due and which intervals it may contain.
struct ProgressState {
    timer: ProgressTimer,
    read: InputRead,
}

impl ProgressState {
    /// Records a batch or the end of a partition. If progress is due, returns the first interval
    /// from which on all are complete. The intervals from `sent_from` on were returned already, so
    /// the result is never larger.
    fn note(
        &mut self,
        partition: usize,
        batch: Option<&RecordBatch>,
        sent_from: usize,
    ) -> Option<usize> {
        self.read.note(partition, batch);
        let from = self.read.complete_from().min(sent_from);
        self.timer.is_due_if(from < sent_from).then_some(from)
    }
}

/// The state of a running node.
struct Merging {
    input: Arc<dyn ExecutionPlan>,
    /// The timer for progress, before the node has begun. After that it is in `progress`.
    timer: Option<ProgressTimer>,
    progress: Option<ProgressState>,
    inputs: stream::SelectAll<BoxStream<'static, PartitionBatch>>,
    all: Partial,
    pool: Pool,
    /// The first interval whose cells were returned already. The latest intervals are returned
    /// first.
    sent_from: usize,
    metrics: Arc<ScanMetrics>,
    ended: bool,
}

impl Merging {
    /// Returns the next batch of progress, or the rest at the end, or None after the rest.
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        if self.ended {
            return Ok(None);
        }
        if let Some(timer) = self.timer.take() {
            self.progress = start_of_input(&self.input, self.all.intervals())
                .await?
                .map(|read| ProgressState { timer, read });
        }
        while let Some((partition, batch)) = self.inputs.next().await {
            let batch = batch.transpose()?;
            if let Some(batch) = &batch {
                self.all.merge_batch(batch)?;
                fit_sum(&mut self.all, &self.pool)?;
            }
            if let Some(from) = self
                .progress
                .as_mut()
                .and_then(|progress| progress.note(partition, batch.as_ref(), self.sent_from))
            {
                let from = self.all.start_of_batch(from..self.sent_from);
                return Ok(Some(with_reached(self.cells_from(from)?, from as u64)?));
            }
        }
        let from = self.all.start_of_batch(0..self.sent_from);
        self.ended = from == 0;
        Ok(Some(self.cells_from(from)?))
    }

    /// Returns the cells from interval `from` on that were not returned yet.
    fn cells_from(&mut self, from: usize) -> Result<RecordBatch> {
        let until = std::mem::replace(&mut self.sent_from, from);
        let batch = self.all.to_batch_of(from..until)?;
        self.metrics.output(batch.num_rows());
        Ok(batch)
    }
}

impl DisplayAs for MetricsMergeExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MetricsMergeExec: cells={:?}", self.kind)
    }
}

impl ExecutionPlan for MetricsMergeExec {
    unary_node!(node, input => Self::new(input, node.kind, node.intervals));
    counted_node!();

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        // The batches of `compare()` are large.
        let ahead = if self.kind == CellKind::Values { 1 } else { BATCHES_AHEAD };
        let mut merging = Merging {
            pool: pool_of(&context),
            input: self.input.clone(),
            timer: timer_of(&context),
            progress: None,
            inputs: start_partitions(&self.input, &context, ahead)?,
            all: Partial::new(
                self.kind,
                self.intervals,
                Reservation::new("merged series", &pool_of(&context)),
            ),
            sent_from: self.intervals,
            metrics: self.metrics.clone(),
            ended: false,
        };
        if let Some(returned) = context.session_config().get_extension::<ReturnedAttributes>() {
            returned.omit_from(&mut merging.all)?;
        }
        let batches = stream::try_unfold(merging, |mut merging| async move {
            Ok(merging.next().await?.map(|batch| (batch, merging)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(batch::schema(), batches)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn intervals_are_complete_after_all_unread_row_groups() {
        // Interval `i` begins at `10·i`. Row groups 0, 2 and 4 are in the first partition, 1 and 3
        // in the second. An interval is complete if no unread row group has a trace that ends after
        // the interval begins. Row group 3 has a trace that ends at 120. So until this row group is
        // read, only interval 12 is complete.
        let intervals = Intervals::of_range(10, 130, 10).unwrap();
        let check = |covered: [usize; 2], expected: usize| {
            let mut scan = InputRead::scan(vec![100, 95, 80, 120, 60], 0, 2, intervals);
            if let InputRead::Scan { row_groups, .. } = &mut scan {
                *row_groups = covered.to_vec();
            }
            assert_eq!(scan.complete_from(), expected, "{covered:?}");
        };
        check([0, 0], 12);
        check([1, 2], 8);
        check([2, 1], 12);
        check([3, 2], 0);
        assert_eq!(InputRead::scan(Vec::new(), 0, 2, intervals).complete_from(), 0);
    }

    #[test]
    fn the_slowest_shard_decides_which_intervals_are_complete() {
        let batch = |from| with_reached(RecordBatch::new_empty(batch::schema()), from).unwrap();
        let mut shards = InputRead::Shards(vec![9; 3]);
        shards.note(0, Some(&batch(4)));
        shards.note(1, None);
        assert_eq!(shards.complete_from(), 9);
        shards.note(2, Some(&batch(6)));
        assert_eq!(shards.complete_from(), 6);
        shards.note(2, Some(&RecordBatch::new_empty(batch::schema())));
        assert_eq!(shards.complete_from(), 6, "the last batch of a share says nothing");
        shards.note(2, None);
        assert_eq!(shards.complete_from(), 4);
    }
}
