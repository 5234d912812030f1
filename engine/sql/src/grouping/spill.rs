//! Hands the last step of an aggregation to DataFusion when its groups do not fit into memory.
//!
//! Codes cannot be merged from sorted files. So the groups so far and the remaining rows become the
//! input of an `AggregateExec`, which spills.

use std::{fmt, sync::Arc};

use arrow::{
    compute::cast,
    datatypes::{DataType, FieldRef, Schema, SchemaRef},
    record_batch::RecordBatch,
};
use datafusion::{
    common::Result,
    execution::TaskContext,
    physical_plan::{
        SendableRecordBatchStream,
        aggregates::{AggregateExec, AggregateMode},
        stream::RecordBatchStreamAdapter,
        streaming::{PartitionStream, StreamingTableExec},
    },
};
use futures::{StreamExt, stream, stream::BoxStream};
use parking_lot::Mutex;

use crate::guards::{Share, guarded_small_groups};

/// Fewer groups that fill the memory are too large to be merged from files.
const GROUPS_MIN: usize = 1 << 14;

/// A batch of a spill file has one part in this many of the groups that have fitted into memory.
const BATCH_PARTS: usize = 64;

pub(super) type Batches = BoxStream<'static, Result<RecordBatch>>;

/// The means of a last step to spill.
pub(super) struct Spill {
    aggregate: AggregateExec,
    context: Arc<TaskContext>,
    share: Share,
    partitions: usize,
}

impl Spill {
    /// Returns None if the process never spills.
    pub(super) fn of(
        aggregate: &AggregateExec,
        context: &Arc<TaskContext>,
        partitions: usize,
    ) -> Option<Self> {
        let share = Share::of(context, partitions)?;
        Some(Self { aggregate: aggregate.clone(), context: context.clone(), share, partitions })
    }

    /// Returns true if `groups` groups of `bytes` bytes should go to disk.
    pub(super) fn is_due(&self, groups: usize, bytes: usize, is_refused: bool) -> bool {
        groups >= GROUPS_MIN
            && (is_refused || self.share.is_exceeded(bytes, 0))
            && self.share.can_spill()
    }

    /// Returns the columns of the batches for [`merged`](Self::merged): the keys among `results`, and
    /// the states of the functions.
    pub(super) fn state_schema(&self, results: &Schema) -> Result<SchemaRef> {
        let mut fields = results.fields()[..self.aggregate.group_expr().expr().len()].to_vec();
        for function in self.aggregate.aggr_expr() {
            fields.extend(function.state_fields()?);
        }
        Ok(Arc::new(Schema::new(fields)))
    }

    /// Returns the results of `states`. `groups` is the number of groups that fit into memory.
    pub(super) fn merged(
        self,
        states: Batches,
        results: SchemaRef,
        groups: usize,
    ) -> Result<Batches> {
        let Self { aggregate, context, .. } = &self;
        // Each batch of a file would have the dictionary of all groups.
        let as_view = |(at, field): (usize, &FieldRef)| match field.data_type() {
            DataType::Dictionary(..) if at < aggregate.group_expr().expr().len() => {
                Arc::new(field.as_ref().clone().with_data_type(DataType::Utf8View))
            }
            _ => field.clone(),
        };
        let schema = self.state_schema(&results)?;
        let fields: Vec<FieldRef> = schema.fields().iter().enumerate().map(as_view).collect();
        let schema = Arc::new(Schema::new(fields));
        let batches = Mutex::new(Some(converted(states, schema.clone())));
        let input: Arc<dyn PartitionStream> = Arc::new(Once { schema: schema.clone(), batches });
        let merge = AggregateExec::try_new(
            AggregateMode::Final,
            aggregate.group_expr().as_final(),
            aggregate.aggr_expr().to_vec(),
            vec![None; aggregate.aggr_expr().len()],
            Arc::new(StreamingTableExec::try_new(schema, vec![input], None, [], false, None)?),
            aggregate.input_schema(),
        )?;
        let rows = (groups / BATCH_PARTS).clamp(1, context.session_config().batch_size());
        let merge = guarded_small_groups(Arc::new(merge), rows, self.partitions)?;
        Ok(converted(merge.execute(0, context.clone())?.boxed(), results))
    }
}

/// Casts the columns of `batches` to the types of `schema`.
fn converted(batches: Batches, schema: SchemaRef) -> Batches {
    let convert = move |batch: Result<RecordBatch>| {
        let batch = batch?;
        let columns = batch.columns().iter().zip(schema.fields());
        let columns = columns.map(|(column, field)| cast(column, field.data_type()));
        Ok(RecordBatch::try_new(schema.clone(), columns.collect::<Result<_, _>>()?)?)
    };
    batches.map(convert).boxed()
}

/// A running stream as the input of a plan that runs once.
struct Once {
    schema: SchemaRef,
    batches: Mutex<Option<Batches>>,
}

impl fmt::Debug for Once {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Once")
    }
}

impl PartitionStream for Once {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let batches = stream::iter(self.batches.lock().take()).flatten();
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), batches))
    }
}
