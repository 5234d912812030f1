//! The wrapper that puts a guard around a node, and the tools that all guards use.

use std::{
    any::Any,
    collections::HashMap,
    fmt,
    sync::{Arc, Weak},
};

use arrow::{compute::BatchCoalescer, datatypes::Fields, record_batch::RecordBatch};
use datafusion::{
    common::{DataFusionError, Result, config::SpillCompression, tree_node::TreeNodeRecursion},
    execution::TaskContext,
    physical_expr::PhysicalExpr,
    physical_plan::{
        ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
        ReplaceChildrenOptions, SendableRecordBatchStream as Batches, metrics::MetricsSet,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use skein_base::memory::Reservation;

use super::Plan;
use crate::widths::{Repeats, pieces};
use skein_plan::memory::pool_of;

/// Starts a partition of a node, in place of [`ExecutionPlan::execute`].
type Start = dyn Fn(&Plan, usize, Arc<TaskContext>) -> Result<Batches> + Send + Sync;

/// Returns a node that looks like `node`, but whose partitions are started by `start`.
pub(super) fn around(
    node: Plan,
    start: impl Fn(&Plan, usize, Arc<TaskContext>) -> Result<Batches> + Send + Sync + 'static,
) -> Plan {
    Arc::new(GuardExec { node, start: Arc::new(start) })
}

/// Replaces each input of `node`. `change` gets its position too.
pub(super) fn map_inputs(
    node: Plan,
    mut change: impl FnMut(usize, Plan) -> Result<Plan>,
) -> Result<Plan> {
    let inputs = node.children().into_iter().cloned().enumerate();
    let inputs = inputs.map(|(at, input)| change(at, input)).collect::<Result<Vec<_>>>()?;
    if inputs.iter().zip(node.children()).all(|(new, old)| Arc::ptr_eq(new, old)) {
        return Ok(node);
    }
    node.replace_children(inputs, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep))
}

/// The context from which [`own_context`] has made another one.
struct OriginalContext(Arc<TaskContext>);

/// Returns a context for one node, with batches of `rows` rows. The next guard below this node
/// goes back to `context`.
pub(super) fn own_context(context: &Arc<TaskContext>, rows: usize) -> TaskContext {
    let config = context.session_config().clone().with_batch_size(rows);
    // A node spills while half of the memory is free, so a sort need not set any aside for that.
    let config =
        config.with_sort_spill_reservation_bytes(0).with_spill_compression(SpillCompression::Zstd);
    // A running node looks up no function, and copies of their lists would slow down short statements.
    TaskContext::new(
        context.task_id(),
        context.session_id(),
        config.with_extension(Arc::new(OriginalContext(context.clone()))),
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        context.runtime_env(),
    )
}

/// Returns the context of the statement, if `context` is that of one node.
pub(super) fn original_context(context: &Arc<TaskContext>) -> Arc<TaskContext> {
    let original = context.session_config().get_extension::<OriginalContext>();
    original.map_or_else(|| context.clone(), |original| original.0.clone())
}

/// Returns the bytes that a node may make of one batch without reserving them.
pub(super) fn batch_bytes_max(context: &TaskContext) -> usize {
    let partitions = context.session_config().target_partitions().max(1);
    let limit = pool_of(context).limit().unwrap_or(usize::MAX);
    (limit / 16 / partitions).clamp(1 << 20, 8 << 20)
}

/// Returns true if one of `fields` can have long values.
pub(super) fn has_wide(fields: &Fields, repeats: Repeats) -> bool {
    fields.iter().any(|field| repeats.can_be_wide(field.data_type()))
}

/// Returns the bytes that a copy of `batch` takes. Views may share their texts.
pub(super) fn copy_bytes(batch: &RecordBatch) -> usize {
    let columns = batch.columns().iter();
    columns
        .map(|column| Repeats::Views.column_bytes(column).min(column.get_buffer_memory_size()))
        .sum()
}

/// Shows each batch to `look` before it is passed on. Drops `look` after the last one.
pub(super) fn inspected(
    batches: Batches,
    look: impl FnMut(&RecordBatch) -> Result<()> + Send + 'static,
) -> Batches {
    let schema = batches.schema();
    let batches = stream::try_unfold((batches, look), |(mut batches, mut look)| async move {
        let Some(batch) = batches.try_next().await? else { return Ok(None) };
        look(&batch)?;
        Ok::<_, DataFusionError>(Some((batch, (batches, look))))
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, batches))
}

/// Cuts the batches that `node` reads. `weigh` gets a batch and [`batch_bytes_max`], and returns the
/// bytes that the node makes of the batch. If a single row is too large, its bytes are reserved.
pub(super) fn cut(
    node: Plan,
    weigh: impl Fn(&RecordBatch, usize) -> usize + Send + Sync + 'static,
) -> Result<Plan> {
    let weigh = Arc::new(weigh);
    let start =
        move |input: &Plan, partition: usize, context: Arc<TaskContext>| -> Result<Batches> {
            let (weigh, bytes_max) = (weigh.clone(), batch_bytes_max(&context));
            let memory = Arc::new(Reservation::new("the values of one row", &pool_of(&context)));
            let batches = input.execute(partition, context)?.map_ok(move |batch| {
                let (weigh, memory) = (weigh.clone(), memory.clone());
                let rows = batch.num_rows();
                let pieces = pieces(batch, bytes_max, move |piece| weigh(piece, bytes_max));
                stream::iter(pieces).then(move |(piece, bytes)| {
                    let reserved = memory.settle(bytes.saturating_sub(bytes_max));
                    async move {
                        if piece.num_rows() < rows {
                            // Each piece is much work, and a statement can only be stopped in a pause.
                            tokio::task::yield_now().await;
                        }
                        reserved.map(|()| piece).map_err(DataFusionError::from)
                    }
                })
            });
            Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), batches.try_flatten())))
        };
    map_inputs(node, |_, input| Ok(around(input, start.clone())))
}

/// Joins small batches until they have the usual number of rows, or [`batch_bytes_max`].
pub(super) fn gathered(batches: Batches, context: &TaskContext) -> Batches {
    let schema = batches.schema();
    if schema.fields().is_empty() {
        return batches;
    }
    let (rows, bytes_max) = (context.session_config().batch_size(), batch_bytes_max(context));
    let waiting =
        BatchCoalescer::new(schema.clone(), rows).with_biggest_coalesce_batch_size(Some(rows / 2));
    let start = (batches.fuse(), waiting);
    let batches = stream::try_unfold(start, move |(mut batches, mut waiting)| async move {
        let mut bytes = 0;
        while !waiting.has_completed_batch() && !batches.is_done() {
            if let Some(batch) = batches.try_next().await? {
                bytes += copy_bytes(&batch);
                waiting.push_batch(batch)?;
            }
            if bytes >= bytes_max || batches.is_done() {
                waiting.finish_buffered_batch()?;
            }
        }
        let batch = waiting.next_completed_batch();
        Ok::<_, DataFusionError>(batch.map(|batch| (batch, (batches, waiting))))
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, batches))
}

/// A state that the guards above and below one node share. Only their streams own it, because a
/// plan is kept for its counters after its end.
pub(super) struct SharedState<T> {
    state: Mutex<Weak<Mutex<T>>>,
    new: fn(&TaskContext) -> T,
}

impl<T> SharedState<T> {
    pub(super) fn new(new: fn(&TaskContext) -> T) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(Weak::new()), new })
    }

    /// Returns the state. If no stream has it, makes a new one.
    pub(super) fn get(&self, context: &TaskContext) -> Arc<Mutex<T>> {
        let mut known = self.state.lock();
        let state = known.upgrade().unwrap_or_else(|| Arc::new(Mutex::new((self.new)(context))));
        *known = Arc::downgrade(&state);
        state
    }
}

struct GuardExec {
    node: Plan,
    start: Arc<Start>,
}

impl GuardExec {
    fn over(&self, node: Plan) -> Plan {
        Arc::new(Self { node, start: self.start.clone() })
    }
}

impl fmt::Debug for GuardExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.node, f)
    }
}

impl DisplayAs for GuardExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt_as(format, f)
    }
}

impl ExecutionPlan for GuardExec {
    fn name(&self) -> &str {
        self.node.name()
    }

    fn downcast_delegate(&self) -> Option<&dyn ExecutionPlan> {
        Some(self.node.as_ref())
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.node.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        self.node.children()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.node.apply_expressions(visit)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Plan>,
        options: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        Ok(self.over(self.node.clone().replace_children(children, options)?))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn reset_state(self: Arc<Self>) -> Result<Plan> {
        Ok(self.over(self.node.clone().reset_state()?))
    }

    fn with_new_state(&self, state: Arc<dyn Any + Send + Sync>) -> Option<Plan> {
        self.node.with_new_state(state).map(|node| self.over(node))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<Batches> {
        (self.start)(&self.node, partition, original_context(&context))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.node.metrics()
    }
}
