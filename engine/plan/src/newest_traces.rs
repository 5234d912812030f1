//! `NewestTracesExec` keeps the newest traces of all partitions, or the longest.

use std::{cmp::Reverse, collections::BTreeMap, fmt, sync::Arc};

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
use skein_base::memory::Reservation;
use skein_query::{
    TraceOrder,
    progress::{ProgressTimer, with_reached},
};
use skein_source::stats::ScanMetrics;
use skein_spans::TraceId;

use super::{
    matches::{self, MatchedTrace},
    node::{PartitionBatch, counted_node, start_partition, unary_node},
    properties,
    scan::SourceScanExec,
    scan_batches::unread_in,
    spanset_scan::{NewestBound, SpansetWork, row_groups_in},
};
use crate::{distinct_traces::DistinctTraces, memory::pool_of, pace::timer_of};

/// Keeps the newest `limit` traces of its input's partitions.
///
/// **Shape**: one partition with batches of [`matches::schema`], newest trace first, ties by trace
/// id. Normally there is one batch. If the run has a [`Pace`] and the input is a scan, there are
/// several: whenever progress is due, the node returns the traces that are newer than every unread
/// row group (perhaps none). Such a batch is marked with the latest start among the unread row
/// groups ([`reached`](skein_query::progress::reached)). The last batch has the rest. **Memory**:
/// `limit` matches. If the input is a scan in the same process, the node raises the scan's
/// [`NewestBound`], so that the scan skips row groups that are too old for the answer.
///
/// The scan gives each trace its sort key. If it orders by duration, this node keeps the longest
/// traces instead, and its progress has no traces.
#[derive(Debug)]
pub struct NewestTracesExec {
    input: Arc<dyn ExecutionPlan>,
    limit: usize,
    first_row_group_alone: bool,
    metrics: Arc<ScanMetrics>,
    properties: Arc<PlanProperties>,
}

impl NewestTracesExec {
    /// Keeps the newest `limit` traces of `input`.
    pub fn new(input: Arc<dyn ExecutionPlan>, limit: usize) -> Self {
        let properties = properties(matches::schema(), 1, EmissionType::Final);
        Self { input, limit, first_row_group_alone: false, metrics: Arc::default(), properties }
    }

    /// Returns the same node. If `alone` is true, it waits for the first batch of the first
    /// partition before it starts the others.
    pub fn with_first_row_group_alone(self, alone: bool) -> Self {
        Self { first_row_group_alone: alone, ..self }
    }

    /// Returns whether the node waits for the newest row group, which is the first batch of the
    /// first partition, before it starts the other partitions.
    pub fn first_row_group_alone(&self) -> bool {
        self.first_row_group_alone
    }

    /// Returns how many traces are kept.
    pub fn limit(&self) -> usize {
        self.limit
    }
}

/// Returns the order of the scan `input`.
fn order_of(input: &Arc<dyn ExecutionPlan>) -> TraceOrder {
    let work = SourceScanExec::leaf(input).and_then(SourceScanExec::work::<SpansetWork>);
    work.map(|work| work.limits().order).unwrap_or_default()
}

/// The newest traces so far, without those that were returned as progress.
struct Newest {
    traces: BTreeMap<(Reverse<u64>, TraceId), MatchedTrace>,
    distinct: DistinctTraces,
    limit: usize,
    bound: Option<Arc<NewestBound>>,
    held: Reservation,
    bytes: usize,
}

impl Newest {
    fn add_all(&mut self, batch: &RecordBatch) -> skein_base::error::Result<()> {
        matches::from_batch(batch)?.into_iter().for_each(|trace| self.add(trace));
        self.held.settle(self.bytes)
    }

    fn add(&mut self, trace: MatchedTrace) {
        self.bytes += trace.memory_bytes();
        let gone =
            self.distinct.add(&mut self.traces, self.limit, (trace.sort_key, trace.id, trace));
        self.bytes -= gone.map_or(0, |gone| gone.memory_bytes());
        if self.traces.len() == self.limit
            && let (Some(bound), Some(last)) = (&self.bound, self.traces.last_key_value())
        {
            bound.raise(last.1.sort_key);
        }
    }

    /// Returns true if some trace starts after `unread`, the latest start that an unread trace can
    /// have. Such a trace is certainly in the answer.
    fn has_certain(&self, unread: u64) -> bool {
        self.traces.first_key_value().is_some_and(|((start, _), _)| start.0 > unread)
    }

    /// Removes and returns the traces that start after `unread`, and so are certainly in the
    /// answer. They still count against the limit.
    fn take_certain(&mut self, unread: u64) -> Vec<MatchedTrace> {
        // A trace that starts exactly at `unread` stays. An unread trace may start at the same time
        // and have a smaller id, and then it comes first in the answer.
        let rest = self.traces.split_off(&(Reverse(unread), TraceId::default()));
        let certain = std::mem::replace(&mut self.traces, rest);
        self.limit -= certain.len();
        self.bytes -= certain.values().map(MatchedTrace::memory_bytes).sum::<usize>();
        certain.into_values().collect()
    }
}

/// Tracks which row groups of a scan were read. Each partition covers its row groups in
/// order. If a partition ends early, its remaining row groups count as unread. This
/// holds back no trace, because they are older than all traces of the answer.
struct RowGroupsRead {
    /// The start of the newest trace in each row group, descending. Partitions take turns in this
    /// order: with two partitions, the first has row groups 0, 2, 4 and so on.
    starts: Vec<u64>,
    /// The number of row groups that each partition has covered.
    covered: Vec<usize>,
    /// The latest start in the indexed blocks that each partition has not finished.
    indexed: Vec<u64>,
}

impl RowGroupsRead {
    /// Returns the latest start among the unread row groups, or zero if all were read.
    fn latest_unread(&self) -> u64 {
        let next = |(partition, covered): (usize, &usize)| partition + covered * self.covered.len();
        let first = self.covered.iter().enumerate().map(next).min().unwrap_or(0);
        self.indexed.iter().chain(self.starts.get(first)).copied().max().unwrap_or(0)
    }

    fn note(&mut self, partition: usize, batch: &RecordBatch) {
        if let Some(unread) = unread_in(batch) {
            (self.covered[partition], self.indexed[partition]) = (self.starts.len(), unread);
        } else if let Some(covered) = row_groups_in(batch) {
            self.covered[partition] = covered;
        }
    }
}

/// Decides when progress is due and which traces it may contain.
struct ProgressState {
    timer: ProgressTimer,
    read: RowGroupsRead,
    order: TraceOrder,
}

/// The state of a running node.
struct Merging {
    input: Arc<dyn ExecutionPlan>,
    context: Arc<TaskContext>,
    /// True if the newest row group is read before the other partitions start.
    alone: bool,
    /// The running partitions. None before the start.
    inputs: Option<stream::SelectAll<BoxStream<'static, PartitionBatch>>>,
    newest: Newest,
    progress: Option<ProgressState>,
    metrics: Arc<ScanMetrics>,
    ended: bool,
}

impl Merging {
    /// Returns the next batch of progress, or the rest at the end, or None after the rest.
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        if self.ended {
            return Ok(None);
        }
        if self.inputs.is_none()
            && let Some(part) = self.begin().await?
        {
            return Ok(Some(part));
        }
        while let Some((partition, batch)) =
            self.inputs.as_mut().expect("they were begun").next().await
        {
            let Some(batch) = batch else {
                self.progress.iter_mut().for_each(|progress| progress.read.indexed[partition] = 0);
                continue;
            };
            if let Some(part) = self.add(partition, &batch?)? {
                return Ok(Some(part));
            }
        }
        self.ended = true;
        let rest: Vec<MatchedTrace> =
            std::mem::take(&mut self.newest.traces).into_values().collect();
        let held = std::mem::take(&mut self.newest.held);
        self.output(&rest, held).map(Some)
    }

    /// Starts the partitions. If `alone` is set, the newest row group is read first, because it
    /// often has enough traces for the whole answer. Returns progress if it is due after that.
    async fn begin(&mut self) -> Result<Option<RecordBatch>> {
        if let Some(scan) = SourceScanExec::leaf(&self.input)
            && let Some(timer) = timer_of(&self.context)
        {
            let (row_groups, _) = scan.row_groups().await?;
            let starts = row_groups.into_iter().map(|unit| unit.newest).collect();
            let indexed = vec![scan.latest_in_batches().await?; scan.partitions()];
            let read = RowGroupsRead { starts, covered: vec![0; scan.partitions()], indexed };
            self.progress = Some(ProgressState { timer, read, order: order_of(&self.input) });
        }
        let mut first = self.input.execute(0, self.context.clone())?;
        let batch = if self.alone { first.next().await } else { None };
        // Raise the bound before the other partitions start, or they would read row groups in vain.
        let part = match batch {
            Some(batch) => self.add(0, &batch?)?,
            None => None,
        };
        let mut inputs = stream::SelectAll::new();
        inputs.push(start_partition(0, first, 1));
        for partition in 1..self.input.output_partitioning().partition_count() {
            let batches = self.input.execute(partition, self.context.clone())?;
            inputs.push(start_partition(partition, batches, 1));
        }
        self.inputs = Some(inputs);
        Ok(part)
    }

    /// Adds the traces of a batch. Returns progress if it is due.
    fn add(&mut self, partition: usize, batch: &RecordBatch) -> Result<Option<RecordBatch>> {
        self.newest.add_all(batch)?;
        let Some(progress) = &mut self.progress else { return Ok(None) };
        progress.read.note(partition, batch);
        let unread = match progress.order {
            TraceOrder::Newest => progress.read.latest_unread(),
            TraceOrder::Longest => u64::MAX,
        };
        if !progress.timer.is_due_if(self.newest.has_certain(unread)) {
            return Ok(None);
        }
        let certain = self.newest.take_certain(unread);
        Ok(Some(with_reached(self.output(&certain, self.newest.held.another())?, unread)?))
    }

    fn output(&self, traces: &[MatchedTrace], held: Reservation) -> Result<RecordBatch> {
        held.grow(traces.iter().map(MatchedTrace::memory_bytes).sum())?;
        let batch = held.attach(matches::to_batch(traces)?)?;
        self.metrics.output(batch.num_rows());
        Ok(batch)
    }
}

impl DisplayAs for NewestTracesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let alone = if self.first_row_group_alone { ", first row group alone" } else { "" };
        write!(f, "NewestTracesExec: limit={}{}{alone}", self.limit, order_of(&self.input).remark())
    }
}

impl ExecutionPlan for NewestTracesExec {
    unary_node!(node, input => Self::new(input, node.limit).with_first_row_group_alone(node.first_row_group_alone));
    counted_node!();

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let bound = SourceScanExec::leaf(&self.input)
            .and_then(SourceScanExec::work::<SpansetWork>)
            .map(|work| work.bound().clone());
        let held = Reservation::new("the newest traces", &pool_of(&context));
        let merging = Merging {
            input: self.input.clone(),
            context,
            alone: self.first_row_group_alone,
            inputs: None,
            newest: Newest {
                traces: BTreeMap::new(),
                distinct: DistinctTraces::default(),
                limit: self.limit,
                bound,
                held,
                bytes: 0,
            },
            progress: None,
            metrics: self.metrics.clone(),
            ended: false,
        };
        let batches = stream::try_unfold(merging, |mut merging| async move {
            Ok(merging.next().await?.map(|batch| (batch, merging)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(matches::schema(), batches)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn found(start: u64, id: u128) -> MatchedTrace {
        MatchedTrace {
            start_unix_nano: start,
            sort_key: start,
            id: TraceId(id.to_be_bytes()),
            source: 0,
            group: 0,
            first_row: 0,
            rows: 1,
            spansets: Vec::new(),
        }
    }

    fn starts(traces: &[MatchedTrace]) -> Vec<u64> {
        traces.iter().map(|trace| trace.start_unix_nano).collect()
    }

    #[test]
    fn the_newest_unread_row_group_bounds_certain_traces() {
        let mut read = RowGroupsRead {
            starts: vec![90, 80, 70, 60, 50],
            covered: vec![0, 0],
            indexed: vec![0, 0],
        };
        assert_eq!(read.latest_unread(), 90);
        read.covered = vec![1, 0];
        assert_eq!(read.latest_unread(), 80);
        read.covered = vec![3, 0];
        assert_eq!(read.latest_unread(), 80, "the other partition has not begun");
        read.covered = vec![1, 2];
        assert_eq!(read.latest_unread(), 70);
        read.covered = vec![3, 2];
        assert_eq!(read.latest_unread(), 0);
    }

    #[test]
    fn traces_sent_as_progress_count_against_the_limit() {
        let pool = pool_of(&TaskContext::default());
        let mut newest = Newest {
            traces: BTreeMap::new(),
            distinct: DistinctTraces::default(),
            limit: 4,
            bound: None,
            held: Reservation::new("a test", &pool),
            bytes: 0,
        };
        [95, 85, 80, 65].into_iter().for_each(|start| newest.add(found(start, u128::from(start))));
        // The trace that starts at 80 stays: an unread trace may also start at 80, and comes first
        // if its id is smaller.
        assert_eq!(starts(&newest.take_certain(80)), [95, 85]);
        assert_eq!(starts(&newest.take_certain(80)), [] as [u64; 0]);
        newest.add(found(80, 1));
        newest.add(found(75, 75));
        assert_eq!(starts(&newest.take_certain(0)), [80, 80]);
        newest.add(found(70, 70));
        assert!(newest.traces.is_empty(), "four were wanted");
    }
}
