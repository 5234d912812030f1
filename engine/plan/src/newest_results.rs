//! `NewestResultsExec` keeps the newest or longest results of all shards of a search on a cluster.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fmt,
    sync::{Arc, LazyLock},
};

use arrow::{
    array::{ArrayRef, AsArray, BinaryArray, FixedSizeBinaryBuilder, Int64Array, UInt64Array},
    datatypes::{DataType, Field, Schema, SchemaRef, UInt64Type},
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
use futures::{StreamExt, stream, stream::BoxStream};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_query::{
    TraceOrder,
    progress::{ProgressTimer, reached, with_reached},
};
use skein_spans::TraceId;

use super::{
    node::{PartitionBatch, start_partitions, unary_node},
    properties,
    trace_details::{result_bytes, trace_durations},
};
use crate::{distinct_traces::DistinctTraces, memory::pool_of, pace::timer_of};

static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
    Arc::new(Schema::new(vec![
        Field::new("sort_key", DataType::UInt64, false),
        Field::new("trace_id", DataType::FixedSizeBinary(16), false),
        Field::new("metadata", DataType::Binary, false),
        Field::new("trace_duration_nanos", DataType::Int64, false),
    ]))
});

/// Keeps the newest `limit` results of all partitions of its input. The partitions return results
/// of [`TraceDetailsExec`](super::trace_details::TraceDetailsExec).
///
/// **Shape**: one partition with batches of sort key, id, `metadata` and duration. The rows are
/// in the order of [`NewestTracesExec`](super::newest_traces::NewestTracesExec). There is
/// one batch, or several if progress is reported as in that node. **Memory**: `limit` results.
#[derive(Debug)]
pub struct NewestResultsExec {
    input: Arc<dyn ExecutionPlan>,
    limit: usize,
    order: TraceOrder,
    properties: Arc<PlanProperties>,
}

impl NewestResultsExec {
    /// Keeps the newest `limit` results of `input`.
    pub fn new(input: Arc<dyn ExecutionPlan>, limit: usize) -> Self {
        Self {
            input,
            limit,
            order: TraceOrder::Newest,
            properties: properties(SCHEMA.clone(), 1, EmissionType::Final),
        }
    }

    /// Returns the same node for shards whose scans have this order.
    pub fn with_order(self, order: TraceOrder) -> Self {
        Self { order, ..self }
    }

    /// Returns the order of the results.
    pub fn order(&self) -> TraceOrder {
        self.order
    }

    /// Returns how many results are kept.
    pub fn limit(&self) -> usize {
        self.limit
    }
}

/// The memory of a result without its message, in bytes.
const RESULT_BYTES: usize = size_of::<(Reverse<u64>, TraceId, Vec<u8>, i64)>();

/// The message and the duration of each result, in the order of the answer.
type Newest = BTreeMap<(Reverse<u64>, TraceId), (Vec<u8>, i64)>;

/// Adds the results of a batch and drops those beyond `limit`. Errors: `Internal` if the batch does
/// not have the columns of results.
fn add(
    newest: &mut Newest,
    distinct: &mut DistinctTraces,
    batch: &RecordBatch,
    limit: usize,
    order: TraceOrder,
) -> Result<()> {
    let column = |name| {
        batch
            .column_by_name(name)
            .ok_or_else(|| Error::internal(format!("results lack column {name}")))
    };
    let wrong = || Error::internal("a result column has an unexpected type");
    let starts =
        column("trace_start_unix_nano")?.as_primitive_opt::<UInt64Type>().ok_or_else(wrong)?;
    let ids = column("trace_id")?.as_fixed_size_binary_opt().ok_or_else(wrong)?;
    let metadata: &BinaryArray = column("metadata")?.as_binary_opt().ok_or_else(wrong)?;
    for (row, &duration_nanos) in trace_durations(batch)?.iter().enumerate() {
        let id = TraceId(ids.value(row).try_into().map_err(|_| wrong())?);
        let key = order.key(starts.value(row), duration_nanos);
        distinct.add(newest, limit, (key, id, (metadata.value(row).to_vec(), duration_nanos)));
    }
    Ok(())
}

fn to_batch(newest: Newest) -> Result<RecordBatch> {
    let mut ids = FixedSizeBinaryBuilder::with_capacity(newest.len(), 16);
    newest.keys().try_for_each(|(_, id)| ids.append_value(id.0))?;
    let columns: Vec<ArrayRef> = vec![
        Arc::new(UInt64Array::from_iter_values(newest.keys().map(|(key, _)| key.0))),
        Arc::new(ids.finish()),
        Arc::new(BinaryArray::from_iter_values(newest.values().map(|(metadata, _)| metadata))),
        Arc::new(Int64Array::from_iter_values(newest.into_values().map(|(_, nanos)| nanos))),
    ];
    Ok(RecordBatch::try_new(SCHEMA.clone(), columns)?)
}

/// The state of a running node.
struct Merging {
    inputs: stream::SelectAll<BoxStream<'static, PartitionBatch>>,
    newest: Newest,
    distinct: DistinctTraces,
    /// How many more results are wanted.
    limit: usize,
    order: TraceOrder,
    held: Reservation,
    timer: Option<ProgressTimer>,
    /// For each partition, the latest start that a trace in a later batch can have.
    unread: Vec<u64>,
    ended: bool,
}

impl Merging {
    /// Returns the next batch of progress, or the rest at the end, or None after the rest.
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        if self.ended {
            return Ok(None);
        }
        while let Some((partition, batch)) = self.inputs.next().await {
            match batch.transpose()? {
                Some(batch) => {
                    self.held.grow(result_bytes(&batch)?)?;
                    add(&mut self.newest, &mut self.distinct, &batch, self.limit, self.order)?;
                    self.held.settle(
                        self.newest
                            .values()
                            .map(|(metadata, _)| RESULT_BYTES + metadata.len())
                            .sum(),
                    )?;
                    self.unread[partition] = reached(&batch).unwrap_or(self.unread[partition]);
                }
                None => self.unread[partition] = 0,
            }
            let unread = match self.order {
                TraceOrder::Newest => self.unread.iter().copied().max().unwrap_or(0),
                TraceOrder::Longest => u64::MAX,
            };
            let has_certain =
                self.newest.first_key_value().is_some_and(|((start, _), _)| start.0 > unread);
            if self.timer.as_mut().is_some_and(|timer| timer.is_due_if(has_certain)) {
                let rest = self.newest.split_off(&(Reverse(unread), TraceId::default()));
                let certain = std::mem::replace(&mut self.newest, rest);
                self.limit -= certain.len();
                return Ok(Some(with_reached(
                    self.held.another().attach(to_batch(certain)?)?,
                    unread,
                )?));
            }
        }
        self.ended = true;
        Ok(Some(
            std::mem::take(&mut self.held).attach(to_batch(std::mem::take(&mut self.newest))?)?,
        ))
    }
}

impl DisplayAs for NewestResultsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NewestResultsExec: limit={}{}", self.limit, self.order.remark())
    }
}

impl ExecutionPlan for NewestResultsExec {
    unary_node!(node, input => Self::new(input, node.limit).with_order(node.order));

    fn execute(
        &self,
        _: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        let partitions = self.input.output_partitioning().partition_count();
        let inputs = start_partitions(&self.input, &context, 1)?;
        let (timer, held) =
            (timer_of(&context), Reservation::new("query shard results", &pool_of(&context)));
        let merging = Merging {
            inputs,
            newest: Newest::new(),
            distinct: DistinctTraces::default(),
            limit: self.limit,
            order: self.order,
            held,
            timer,
            unread: vec![u64::MAX; partitions],
            ended: false,
        };
        let batches = stream::try_unfold(merging, |mut merging| async move {
            Ok(merging.next().await?.map(|batch| (batch, merging)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(SCHEMA.clone(), batches)))
    }
}
