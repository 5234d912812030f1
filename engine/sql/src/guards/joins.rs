//! Guards the nodes that repeat rows: joins and `unnest`.
//!
//! Stored texts are dictionaries or views, so repeating them is cheap. Lists, and the texts that
//! functions make, are copied for each row.

use std::{collections::HashMap, sync::Arc};

use arrow::{datatypes::FieldRef, record_batch::RecordBatch};
use datafusion::{
    common::Result,
    execution::TaskContext,
    logical_expr::ColumnarValue,
    physical_plan::{
        ExecutionPlanProperties, SendableRecordBatchStream as Batches,
        joins::{HashJoinExec, NestedLoopJoinExec},
        stream::RecordBatchStreamAdapter,
        unnest::UnnestExec,
    },
};
use skein_base::memory::Reservation;

use super::{
    Plan,
    expressions::{Copies, NARROW_ROW_BYTES},
    node::{SharedState, around, cut, gathered, inspected, map_inputs, own_context},
    yields::yielding,
};
use crate::{
    sandbox::most_items,
    widths::{Repeats, in_pieces},
};
use skein_plan::memory::pool_of;

/// The rows per batch of a join that may copy long values.
const FEW_ROWS: usize = 128;

/// The memory of a running join, beyond what DataFusion reserves.
struct JoinMemory {
    /// The batches that the join makes.
    repeated: Reservation,
    /// The rows of both inputs so far, and the bytes of their widest rows.
    rows: [usize; 2],
    widest: [usize; 2],
    /// A join copies the batches of its first input into one. This is the room for that copy, by
    /// partition, until the partition returns rows.
    second_copies: HashMap<usize, Reservation>,
}

impl JoinMemory {
    fn new(context: &TaskContext) -> Self {
        let repeated = Reservation::new("the rows that a join copies", &pool_of(context));
        Self { repeated, rows: [0; 2], widest: [0; 2], second_copies: HashMap::new() }
    }

    fn reserve_copy(&mut self, partition: usize, batch: &RecordBatch) -> Result<()> {
        let copy = self.second_copies.entry(partition).or_insert_with(|| self.repeated.another());
        Ok(copy.grow(Repeats::Plain.batch_bytes(batch))?)
    }

    /// Reserves `rows_max` of the widest pairs twice: the join makes them, and then gathers them.
    fn reserve_pairs(&self, rows_max: usize) -> Result<()> {
        let pairs = self.rows[0].max(1).saturating_mul(self.rows[1].max(1)).min(rows_max);
        let width = (self.widest[0] + self.widest[1]).saturating_sub(NARROW_ROW_BYTES);
        Ok(self.repeated.settle(2 * pairs * width)?)
    }
}

/// Guards a join.
pub(super) fn join(node: Plan) -> Result<Plan> {
    let condition = Arc::new(copies_of_condition(&node));
    let copies_of_texts = condition.columns.values().copied().max();
    let repeats = if copies_of_texts.is_some() { Repeats::All } else { Repeats::Plain };
    // Most joins have ids, which are short. A wrong guess only leads to a larger reservation.
    let may_be_long = |field: &FieldRef| {
        Repeats::Plain.can_be_wide(field.data_type()) && !field.name().ends_with("span_id")
    };
    let has_long =
        node.children().iter().any(|input| input.schema().fields().iter().any(may_be_long));
    let few_rows = (has_long || !condition.are_small()).then_some(FEW_ROWS);
    // The other joins repeat one row for a whole batch of their second input.
    let is_by_hash = node.is::<HashJoinExec>();
    let partitions = node.output_partitioning().partition_count();
    let shared = SharedState::new(JoinMemory::new);
    let node = map_inputs(node, |side, input| {
        let (shared, condition) = (shared.clone(), condition.clone());
        Ok(around(input, move |input, partition, context| {
            let (memory, condition) = (shared.get(&context), condition.clone());
            let rows = few_rows.unwrap_or(context.session_config().batch_size());
            let batches = inspected(input.execute(partition, context)?, move |batch| {
                let columns = batch.columns().iter();
                let wide = columns.filter(|column| repeats.can_be_wide(column.data_type()));
                let widest: usize = wide.map(|column| repeats.widest(column)).sum();
                let widest = widest * copies_of_texts.unwrap_or(1);
                let constants = if side == 0 { condition.constant_bytes(batch) } else { 0 };
                let mut memory = memory.lock();
                if side == 0 {
                    memory.reserve_copy(partition, batch)?;
                }
                memory.rows[side] += batch.num_rows();
                memory.widest[side] = memory.widest[side].max(widest + constants);
                memory.reserve_pairs(rows * partitions)
            });
            Ok(if side == 0 || is_by_hash { batches } else { with_rows_max(batches, rows) })
        }))
    })?;
    Ok(around(node, move |node, partition, context| {
        let memory = shared.get(&context);
        let batches = match few_rows {
            Some(rows) => {
                gathered(node.execute(partition, Arc::new(own_context(&context, rows)))?, &context)
            }
            None => node.execute(partition, context)?,
        };
        Ok(inspected(batches, move |_| {
            memory.lock().second_copies.remove(&partition);
            Ok(())
        }))
    }))
}

/// Returns the copies that the condition of a join makes for each pair of rows.
fn copies_of_condition(node: &Plan) -> Copies {
    let by_hash = node.downcast_ref::<HashJoinExec>().and_then(HashJoinExec::filter);
    match by_hash.or_else(|| node.downcast_ref::<NestedLoopJoinExec>()?.filter()) {
        Some(filter) => Copies::of(std::slice::from_ref(filter.expression()), filter.schema()),
        None => Copies::default(),
    }
}

fn with_rows_max(batches: Batches, rows: usize) -> Batches {
    let schema = batches.schema();
    let pieces = in_pieces(batches, rows, RecordBatch::num_rows);
    // A join whose condition rejects every pair returns no batch, so only its input can yield.
    yielding(Box::pin(RecordBatchStreamAdapter::new(schema, pieces)))
}

/// Guards `unnest`, which repeats the other columns for each item of a list.
pub(super) fn unnest(node: Plan) -> Result<Plan> {
    let Some(unnest) = node.downcast_ref::<UnnestExec>() else { return Ok(node) };
    let lists: Arc<[usize]> =
        unnest.list_column_indices().iter().map(|list| list.index_in_input_schema).collect();
    cut(node, move |batch, _| {
        let items = |at: &usize| most_items(&ColumnarValue::Array(batch.column(*at).clone()));
        let items = lists.iter().flat_map(items).max().unwrap_or(0);
        let others = batch.columns().iter().enumerate().filter(|(at, _)| !lists.contains(at));
        items.saturating_mul(others.map(|(_, column)| Repeats::Plain.column_bytes(column)).sum())
    })
}
