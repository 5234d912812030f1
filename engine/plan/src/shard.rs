//! `ShardExec` runs the part of a query that one worker reads.
//!
//! On a cluster the coordinator divides the sources into query shards, one per worker. The counters
//! of a plan stay in the process that runs it, so a shard sends them in an extra row after its
//! results, and [`ShardResultsExec`](super::shard_results::ShardResultsExec) on the coordinator
//! takes that row off.

use std::{fmt, sync::Arc, time::Duration};

use arrow::{
    array::{Array, ArrayRef, AsArray, BinaryArray, StructArray},
    compute::{concat_batches, filter, is_null},
    datatypes::{DataType, Field, Fields, Schema, SchemaRef},
    record_batch::RecordBatch,
};
use datafusion::{
    common::Result as DataFusionResult,
    execution::TaskContext,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
        SendableRecordBatchStream, execution_plan::EmissionType, stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    stop,
    stop::Stop,
};
use skein_query::{
    ScanStats,
    progress::{Pace, reached},
};
use skein_source::set::{SourceSet, set_block_totals};

use super::{node::unary_node, properties, scan::SourceScanExec, trace_details::TraceDetailsExec};
use crate::{pace::with_pace, stats::stats_of_plan};

const RESULT: &str = "result";
const REPORT: &str = "report";

/// The counters of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardReport {
    /// The sum over all nodes of the shard.
    pub read: ScanStats,
    /// The counters of each node below the shard as text, in the order in which DataFusion shows
    /// the nodes. Empty if the report comes with progress.
    pub nodes: Vec<String>,
    /// If the report comes with progress, how far the shard is ([`reached`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<u64>,
}

/// Returns the schema of a shard whose plan has the schema `results`. Each row has either a
/// `result`, a struct with the plan's columns, or a `report` ([`ShardReport`] as JSON). The last
/// row of a shard and the last row of each batch of progress are reports.
pub fn schema(results: &SchemaRef) -> SchemaRef {
    schema_of_fields(results.fields().clone())
}

fn schema_of_fields(results: Fields) -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new(RESULT, DataType::Struct(results), true),
        Field::new(REPORT, DataType::Binary, true),
    ]))
}

/// Returns the schema of the plan inside a shard, given the schema of the shard. Errors: `Internal`
/// if `shards` is not the schema of a shard.
pub fn schema_of_results(shards: &SchemaRef) -> Result<SchemaRef> {
    match shards.field_with_name(RESULT).map(Field::data_type) {
        Ok(DataType::Struct(fields))
            if schema_of_fields(fields.clone()).fields() == shards.fields() =>
        {
            Ok(Arc::new(Schema::new(fields.clone())))
        }
        _ => Err(Error::internal("the plan has no query shard results")),
    }
}

/// Converts a batch of the shard's plan to the schema of the shard, see [`schema`]. Errors:
/// `Internal`.
pub fn of_results(results: RecordBatch) -> Result<RecordBatch> {
    let (schema, rows) = (schema(&results.schema()), results.num_rows());
    let columns: Vec<ArrayRef> =
        vec![Arc::new(StructArray::from(results)), Arc::new(BinaryArray::new_null(rows))];
    Ok(RecordBatch::try_new(schema, columns)?)
}

/// Returns the report row that follows the results of a shard or of its progress. `results` is the
/// schema of the shard's plan. Errors: `Internal`.
pub fn of_report(results: &SchemaRef, report: &ShardReport) -> Result<RecordBatch> {
    let json = serde_json::to_vec(report)
        .map_err(|e| Error::internal("encoding query shard statistics").with_source(e))?;
    let columns: Vec<ArrayRef> = vec![
        Arc::new(StructArray::new_null(results.fields().clone(), 1)),
        Arc::new(BinaryArray::from_vec(vec![json.as_slice()])),
    ];
    Ok(RecordBatch::try_new(schema(results), columns)?)
}

/// Splits a batch of a shard into its results and its last report. Errors: `Internal` if the batch
/// does not come from a shard.
pub fn from_batch(batch: &RecordBatch) -> Result<(RecordBatch, Option<ShardReport>)> {
    let wrong = || Error::internal("unexpected schema for a batch of query shard results");
    schema_of_results(batch.schema_ref()).map_err(|_| wrong())?;
    let (results, reports) = (batch.column(0).as_struct(), batch.column(1).as_binary::<i32>());
    let is_result = is_null(reports)?;
    let results = filter(results, &is_result)?;
    if results.null_count() > 0 {
        return Err(wrong());
    }
    let json = reports.iter().flatten().next_back();
    let report = json
        .map(serde_json::from_slice)
        .transpose()
        .map_err(|e| Error::internal("decoding query shard statistics").with_source(e))?;
    Ok((results.as_struct().clone().into(), report))
}

/// Returns the sources that `plan` reads. They are those of the first [`TraceDetailsExec`] or
/// [`SourceScanExec`] from the head of the plan down. Returns None if there is no such node.
pub fn sources_of(plan: &Arc<dyn ExecutionPlan>) -> Option<&Arc<SourceSet>> {
    if let Some(details) = plan.downcast_ref::<TraceDetailsExec>() {
        return Some(details.sources());
    }
    if let Some(scan) = plan.downcast_ref::<SourceScanExec>() {
        return Some(scan.sources());
    }
    match plan.children().as_slice() {
        [only] => sources_of(only),
        _ => None,
    }
}

/// Runs a search, or an operand of a metrics query, over one shard of the sources, in the process
/// that has the data.
///
/// **Shape**: one partition of [`schema`]: the rows of the input in their order, then one row with
/// the shard's counters. If the shard reports progress, such a row also follows each batch of
/// progress.
#[derive(Debug)]
pub struct ShardExec {
    input: Arc<dyn ExecutionPlan>,
    worker: Arc<str>,
    progress_times: Option<(Duration, Duration)>,
    sources: Arc<SourceSet>,
    properties: Arc<PlanProperties>,
}

impl ShardExec {
    /// Returns a shard that `worker` runs: the plan `input` with all its sources. Errors:
    /// `Internal` for a plan with several partitions or without sources.
    pub fn new(input: Arc<dyn ExecutionPlan>, worker: Arc<str>) -> Result<Self> {
        if input.output_partitioning().partition_count() != 1 {
            return Err(Error::internal("a query shard must have exactly one partition"));
        }
        let sources = sources_of(&input)
            .ok_or_else(|| Error::internal("a query shard must contain a scan"))?
            .clone();
        let properties = properties(schema(&input.schema()), 1, EmissionType::Incremental);
        Ok(Self { input, worker, progress_times: None, sources, properties })
    }

    /// Returns the same shard with progress. `times` has the time until the first progress and the
    /// longest time between two. None reports no progress.
    pub fn with_progress(self, times: Option<(Duration, Duration)>) -> Self {
        Self { progress_times: times, ..self }
    }

    /// Returns the times of progress, as in [`Self::with_progress`].
    pub fn progress_times(&self) -> Option<(Duration, Duration)> {
        self.progress_times
    }

    /// Returns the worker that runs the shard.
    pub fn worker(&self) -> &Arc<str> {
        &self.worker
    }
}

/// Returns the counters of `plan` over `sources` so far. Errors: those of opening the sources.
async fn report(plan: &Arc<dyn ExecutionPlan>, sources: &SourceSet) -> Result<ShardReport> {
    let read = read_by(plan, sources).await?;
    let mut nodes = Vec::new();
    counts_of(plan, &mut nodes);
    Ok(ShardReport { read, nodes, reached: None })
}

async fn read_by(plan: &Arc<dyn ExecutionPlan>, sources: &SourceSet) -> Result<ScanStats> {
    let mut read = sources.metrics.snapshot().plus(&stats_of_plan(plan));
    set_block_totals(&mut read, sources.sources().await?);
    Ok(read)
}

fn counts_of(plan: &Arc<dyn ExecutionPlan>, counts: &mut Vec<String>) {
    let set =
        plan.metrics().map(|set| set.aggregate_by_name().sorted_for_display().timestamps_removed());
    counts.push(set.unwrap_or_default().to_string());
    plan.children().into_iter().for_each(|child| counts_of(child, counts));
}

impl DisplayAs for ShardExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "ShardExec: worker={}, sources={}, left_out={}",
            self.worker,
            self.sources.plan().source_count(),
            self.sources.plan().left_out.len()
        )
    }
}

impl ExecutionPlan for ShardExec {
    unary_node!(node, input => Self::new(input, node.worker.clone())?.with_progress(node.progress_times));

    fn execute(
        &self,
        _: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        // In a worker no request handler stops the work when the client leaves. Dropping the stream
        // is the only sign, so the stream holds a guard that stops the work.
        let (stop, guard) = match Stop::current() {
            Some(stop) => (stop, None),
            None => {
                let stop = Stop::default();
                (stop.clone(), Some(stop.on_drop()))
            }
        };
        let context = match self.progress_times {
            Some((first_after, interval)) => {
                with_pace(&context, Pace::start(first_after, interval))
            }
            None => context,
        };
        let input = stop.sync_scope(|| self.input.execute(0, context).map(stop::inherited))?;
        let (plan, sources) = (self.input.clone(), self.sources.clone());
        let results = input.then(move |batch| {
            let _guard = &guard;
            let (plan, sources) = (plan.clone(), sources.clone());
            async move {
                let batch = batch?;
                let Some(reached) = reached(&batch) else { return Ok(of_results(batch)?) };
                let report = ShardReport {
                    read: read_by(&plan, &sources).await?,
                    nodes: Vec::new(),
                    reached: Some(reached),
                };
                let (results, report) = (of_results(batch)?, of_report(&plan.schema(), &report)?);
                Ok(concat_batches(&results.schema(), [&results, &report])?)
            }
        });
        let (plan, sources) = (self.input.clone(), self.sources.clone());
        let last =
            stream::once(
                async move { Ok(of_report(&plan.schema(), &report(&plan, &sources).await?)?) },
            );
        let batches = self.sources.metrics.store.count_stream(results.chain(last));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow::array::UInt64Array;

    use super::*;

    /// Returns columns that may not be null, like those of results.
    fn results(numbers: &[u64]) -> RecordBatch {
        let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::UInt64, false)]));
        RecordBatch::try_new(schema, vec![Arc::new(UInt64Array::from(numbers.to_vec()))]).unwrap()
    }

    #[test]
    fn results_and_the_report_survive_the_batch() {
        let report = ShardReport {
            read: ScanStats { traces: 1, spans: u64::MAX, ..ScanStats::default() },
            nodes: vec!["rows=3".into()],
            reached: None,
        };
        for numbers in [&[][..], &[1, 2, 3]] {
            let (some, last) = (
                of_results(results(numbers)).unwrap(),
                of_report(&results(&[]).schema(), &report).unwrap(),
            );
            assert_eq!(schema_of_results(&some.schema()).unwrap(), results(&[]).schema());
            assert_eq!(from_batch(&some).unwrap(), (results(numbers), None));
            assert_eq!(from_batch(&last).unwrap(), (results(&[]), Some(report.clone())));
            let both = concat_batches(&some.schema(), [&some, &last]).unwrap();
            assert_eq!(
                from_batch(&both).unwrap(),
                (results(numbers), Some(report.clone())),
                "batches may be put together on the way"
            );
            let part = of_report(
                &results(&[]).schema(),
                &ShardReport { reached: Some(7), ..ShardReport::default() },
            )
            .unwrap();
            let parts = concat_batches(&some.schema(), [&part, &some, &last]).unwrap();
            assert_eq!(
                from_batch(&parts).unwrap(),
                (results(numbers), Some(report.clone())),
                "the last report counts"
            );
        }
    }

    #[test]
    fn other_batches_are_errors() {
        let (some, last) = (
            of_results(results(&[1])).unwrap(),
            of_report(&results(&[]).schema(), &ShardReport::default()).unwrap(),
        );
        let neither = RecordBatch::try_new(
            some.schema(),
            vec![last.column(0).clone(), some.column(1).clone()],
        )
        .unwrap();
        for wrong in [results(&[1]), neither] {
            assert!(from_batch(&wrong).is_err());
        }
        assert!(schema_of_results(&results(&[]).schema()).is_err());
    }
}
