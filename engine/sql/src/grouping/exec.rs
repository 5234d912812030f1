//! [`GroupByCodesExec`]: an aggregation by the codes of its keys.

use std::{fmt, sync::Arc};

use arrow::{
    array::{ArrayRef, AsArray, BooleanArray},
    datatypes::{DataType, SchemaRef},
    record_batch::RecordBatch,
};
use datafusion::{
    common::{DataFusionError, Result, internal_err},
    execution::{
        TaskContext,
        memory_pool::{MemoryConsumer, MemoryLimit, MemoryReservation},
    },
    logical_expr::{EmitTo, GroupsAccumulator},
    physical_expr::{
        GroupsAccumulatorAdapter, PhysicalExpr, aggregate::AggregateFunctionExpr,
        expressions::Literal,
    },
    physical_expr_common::utils::evaluate_expressions_to_arrays,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
        aggregates::{
            AggregateExec, AggregateInputMode, AggregateMode, AggregateOutputMode,
            aggregate_expressions,
        },
        metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet, Time},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};

use super::{
    groups::{Groups, ROWS_MAX},
    kinds_of_keys,
    pending::Pending,
    spill::{Batches, Spill},
};
use crate::scan::slices;
use skein_plan::node::unary_node;

/// The most groups that the first step of an aggregation keeps. This step groups the rows of one
/// partition. At this limit it returns its groups and starts again without any: among so many
/// groups few repeat, and the last step merges those that do.
const GROUPS_MAX: usize = 1 << 17;

/// The first step also returns its groups at one part in this many of the memory pool. The states
/// that it returns are copies, for which the next operator needs room.
const POOL_PARTS: usize = 8;

/// After this many rows, the first step checks whether its groups repeat. If not, it passes the
/// rows on without grouping them.
const ROWS_TRIED: usize = 1 << 14;

/// Each row can create an object per function before memory is reserved. Batches are sliced so that
/// these new objects take at most this much.
const NEW_OBJECTS_BYTES_MAX: usize = 4 << 20;

/// Computes an aggregation in place of DataFusion's [`AggregateExec`]. That node is the input of
/// this one, but it never runs: this node takes the keys and functions from it, and reads the rows
/// from the input of the `AggregateExec`. If the input of this node is of another type, its rows
/// are passed on unchanged.
///
/// **Shape**: like its input, one row per group with the keys first and then the results of the
/// functions. The first step, which groups the rows of one partition, may return a group several
/// times, since the last step merges them. **Order**: none. **Memory**: all groups, from the pool.
/// The first step returns its groups so far if they take an eighth of the pool, or memory runs out.
/// The last step [spills](super::spill).
#[derive(Debug)]
pub struct GroupByCodesExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl GroupByCodesExec {
    /// Creates the node that replaces `aggregate`.
    pub fn new(aggregate: Arc<dyn ExecutionPlan>) -> Self {
        Self {
            properties: aggregate.properties().clone(),
            input: aggregate,
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }
}

impl DisplayAs for GroupByCodesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GroupByCodesExec")
    }
}

impl ExecutionPlan for GroupByCodesExec {
    unary_node!(_node, input => Self::new(input));

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let Some(aggregate) = self.input.downcast_ref::<AggregateExec>() else {
            return self.input.execute(partition, context);
        };
        let rows = aggregate.input().execute(partition, context.clone())?;
        let memory = MemoryConsumer::new(format!("GroupByCodesExec[{partition}]"))
            .register(context.memory_pool());
        let bytes_max = match context.memory_pool().memory_limit() {
            MemoryLimit::Finite(limit) => limit / POOL_PARTS,
            _ => usize::MAX,
        };
        let mut grouping = Grouping::new(aggregate, memory, bytes_max)?;
        if aggregate.mode().output_mode() == AggregateOutputMode::Final {
            let partitions = self.properties.output_partitioning().partition_count();
            grouping.spill = Spill::of(aggregate, &context, partitions);
        }
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let batch_size = context.session_config().batch_size().max(1);
        let batches = grouped(rows, grouping, metrics.elapsed_compute().clone(), batch_size);
        let batches = batches.inspect_ok(move |batch| metrics.record_output(batch.num_rows()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// Returns the groups of `rows` in batches of `batch_size`, and adds the work to `time`.
fn grouped(
    rows: SendableRecordBatchStream,
    grouping: Grouping,
    time: Time,
    batch_size: usize,
) -> Batches {
    let sliced = move |parts: Vec<RecordBatch>| -> Batches {
        let batches = parts.into_iter().flat_map(move |part| slices(Some(part), batch_size));
        stream::iter(batches.map(Ok)).boxed()
    };
    let start = (Some(rows), Some(grouping), time);
    let parts = stream::try_unfold(start, move |(rows, grouping, time)| async move {
        let (Some(mut rows), Some(mut grouping)) = (rows, grouping) else { return Ok(None) };
        while let Some(batch) = rows.try_next().await? {
            let parts = {
                let _timer = time.timer();
                grouping.add(&batch)?
            };
            if let Some(spill) = grouping.spill.take_if(|_| grouping.must_spill) {
                let (results, groups) = (grouping.schema.clone(), grouping.groups.len());
                let (first, memory) = grouping.become_first_step(spill.state_schema(&results)?)?;
                let first = sliced(vec![first]).inspect(move |_| {
                    let _until_the_last_batch = &memory;
                });
                let states = first.chain(grouped(rows, grouping, time.clone(), batch_size));
                return Ok(Some((
                    spill.merged(states.boxed(), results, groups)?,
                    (None, None, time),
                )));
            }
            if !parts.is_empty() {
                return Ok(Some((sliced(parts), (Some(rows), Some(grouping), time))));
            }
        }
        let last = {
            let _timer = time.timer();
            grouping.take()?
        };
        // The memory of `grouping` stays reserved until the last batch has left.
        Ok::<_, DataFusionError>(Some((sliced(vec![last]), (None, Some(grouping), time))))
    });
    parts.try_flatten().boxed()
}

/// One function of an aggregation, with its state for each group.
struct Function {
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    filter: Option<Arc<dyn PhysicalExpr>>,
    /// The argument values of the last batch, if they are the same for all rows, such as the 1 of
    /// `count(*)`.
    constants: Option<Vec<ArrayRef>>,
    groups: Box<dyn GroupsAccumulator>,
    /// True if the states of all groups are in columns. Otherwise each group has an object of its
    /// own. The first step then groups its rows even if groups seldom repeat, because one object
    /// per row would be too expensive.
    is_vectorised: bool,
    /// The size of a new group's object, or 0.
    object_bytes: usize,
}

impl Function {
    fn new(
        function: &Arc<AggregateFunctionExpr>,
        arguments: Vec<Arc<dyn PhysicalExpr>>,
        filter: Option<Arc<dyn PhysicalExpr>>,
    ) -> Result<Self> {
        let is_vectorised = function.groups_accumulator_supported();
        let object_bytes = if is_vectorised { 0 } else { function.create_accumulator()?.size() };
        let groups = if is_vectorised {
            function.create_groups_accumulator()?
        } else {
            let function = function.clone();
            let objects = GroupsAccumulatorAdapter::new(move || function.create_accumulator());
            Box::new(Pending::new(objects, object_bytes))
        };
        Ok(Self { arguments, filter, constants: None, groups, is_vectorised, object_bytes })
    }

    fn arguments(&mut self, batch: &RecordBatch) -> Result<(Vec<ArrayRef>, Option<BooleanArray>)> {
        let filter = self
            .filter
            .as_ref()
            .map(|filter| filter.evaluate(batch)?.into_array(batch.num_rows()))
            .transpose()?;
        let filter = filter.map(|filter| filter.as_boolean().clone());
        if let Some(known) = self
            .constants
            .as_ref()
            .filter(|known| known.iter().all(|values| values.len() >= batch.num_rows()))
        {
            return Ok((
                known.iter().map(|values| values.slice(0, batch.num_rows())).collect(),
                filter,
            ));
        }
        let arguments = evaluate_expressions_to_arrays(&self.arguments, batch)?;
        if self.arguments.iter().all(|argument| argument.is::<Literal>()) {
            self.constants = Some(arguments.clone());
        }
        Ok((arguments, filter))
    }

    fn add(
        &mut self,
        batch: &RecordBatch,
        input: AggregateInputMode,
        groups: &[usize],
        count: usize,
    ) -> Result<()> {
        let (arguments, filter) = self.arguments(batch)?;
        match input {
            AggregateInputMode::Raw => {
                self.groups.update_batch(&arguments, groups, filter.as_ref(), count)
            }
            AggregateInputMode::Partial => self.groups.merge_batch(&arguments, groups, count),
        }
    }

    fn take(&mut self, output: AggregateOutputMode) -> Result<Vec<ArrayRef>> {
        match output {
            AggregateOutputMode::Partial => self.groups.state(EmitTo::All),
            AggregateOutputMode::Final => Ok(vec![self.groups.evaluate(EmitTo::All)?]),
        }
    }

    /// Returns the state for each row of `batch`, as if the row were a group of its own.
    fn of_each_row(&mut self, batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let (arguments, filter) = self.arguments(batch)?;
        self.groups.convert_to_state(&arguments, filter.as_ref())
    }
}

/// The state of a running aggregation.
struct Grouping {
    schema: SchemaRef,
    mode: AggregateMode,
    keys: Vec<Arc<dyn PhysicalExpr>>,
    kinds: Vec<DataType>,
    groups: Groups,
    functions: Vec<Function>,
    /// The group of each row of a batch.
    found: Vec<usize>,
    /// The number of rows so far.
    rows: usize,
    /// True if rows are passed on without grouping them, because there are more than half as many
    /// groups as rows.
    by_row: bool,
    memory: MemoryReservation,
    /// The size from which the first step returns its groups.
    bytes_max: usize,
    /// None in the first step, and if the process never spills.
    spill: Option<Spill>,
    must_spill: bool,
}

impl Grouping {
    fn new(aggregate: &AggregateExec, memory: MemoryReservation, bytes_max: usize) -> Result<Self> {
        let (mode, keys) = (*aggregate.mode(), aggregate.group_expr().input_exprs());
        let kinds = kinds_of_keys(aggregate)?;
        let arguments = aggregate_expressions(aggregate.aggr_expr(), &mode, keys.len())?;
        let functions = aggregate.aggr_expr().iter().zip(arguments).zip(aggregate.filter_expr());
        let functions = functions.map(|((function, arguments), filter)| {
            let filter = filter.clone().filter(|_| mode.input_mode() == AggregateInputMode::Raw);
            Function::new(function, arguments, filter)
        });
        let (groups, functions) = (Groups::new(&kinds), functions.collect::<Result<_>>()?);
        let (schema, found) = (aggregate.schema(), Vec::new());
        Ok(Self {
            schema,
            mode,
            keys,
            kinds,
            groups,
            functions,
            found,
            rows: 0,
            by_row: false,
            memory,
            bytes_max,
            spill: None,
            must_spill: false,
        })
    }

    /// Turns the last step into one that returns states, with the columns `schema`. Returns the states
    /// so far, and their memory.
    fn become_first_step(&mut self, schema: SchemaRef) -> Result<(RecordBatch, MemoryReservation)> {
        (self.mode, self.by_row) = match self.mode.input_mode() {
            AggregateInputMode::Raw => (AggregateMode::Partial, false),
            AggregateInputMode::Partial => (AggregateMode::PartialReduce, true),
        };
        self.schema = schema;
        let memory = self.memory.take();
        let states = self.take()?;
        memory.resize(memory.size().min(states.get_array_memory_size()));
        Ok((states, memory))
    }

    /// Adds the rows of `batch`. Returns groups for which there is no more room.
    fn add(&mut self, batch: &RecordBatch) -> Result<Vec<RecordBatch>> {
        let mut parts = Vec::new();
        let object_bytes: usize = self.functions.iter().map(|it| it.object_bytes).sum();
        let rows_max = (NEW_OBJECTS_BYTES_MAX / object_bytes.max(1)).clamp(1, ROWS_MAX);
        for rows in slices(Some(batch.clone()), rows_max) {
            let keys = evaluate_expressions_to_arrays(&self.keys, &rows)?;
            if self.by_row {
                parts.push(self.of_each_row(&rows, keys)?);
                continue;
            }
            if !self.groups.of_rows(&keys, &mut self.found) {
                parts.push(self.take()?);
                if !self.groups.of_rows(&keys, &mut self.found) {
                    return internal_err!("too many group codes for {} rows", rows.num_rows());
                }
            }
            for function in &mut self.functions {
                function.add(&rows, self.mode.input_mode(), &self.found, self.groups.len())?;
            }
            self.rows += rows.num_rows();
            if !self.has_room()? {
                parts.push(self.take()?);
            }
        }
        Ok(parts)
    }

    /// Returns true if the groups can stay, and false if they must be returned now. Errors:
    /// `ResourcesExhausted` in a last step that cannot spill: it must return each group only once.
    fn has_room(&mut self) -> Result<bool> {
        let memory = self.memory.try_resize(self.size());
        if self.mode.output_mode() == AggregateOutputMode::Final {
            let is_due = |spill: &Spill| {
                spill.is_due(self.groups.len(), self.memory.size(), memory.is_err())
            };
            self.must_spill = self.must_spill || self.spill.as_ref().is_some_and(is_due);
            return if self.must_spill { Ok(true) } else { memory.map(|()| true) };
        }
        let seldom_repeat = self.mode.input_mode() == AggregateInputMode::Raw
            && self.rows >= ROWS_TRIED
            && self.groups.len() > self.rows / 2;
        self.by_row = seldom_repeat && self.functions.iter().all(|function| function.is_vectorised);
        match memory {
            Ok(()) => {
                Ok(self.groups.len() < GROUPS_MAX && self.size() < self.bytes_max && !self.by_row)
            }
            Err(DataFusionError::ResourcesExhausted(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn of_each_row(&mut self, rows: &RecordBatch, keys: Vec<ArrayRef>) -> Result<RecordBatch> {
        if self.mode.input_mode() == AggregateInputMode::Partial {
            return Ok(rows.clone());
        }
        let mut columns = keys;
        for function in &mut self.functions {
            columns.extend(function.of_each_row(rows)?);
        }
        Ok(RecordBatch::try_new(self.schema.clone(), columns)?)
    }

    /// Returns the groups so far, and starts again without groups.
    fn take(&mut self) -> Result<RecordBatch> {
        if self.groups.len() == 0 {
            // A function with one object per group does not know how many columns its state has
            // before the first row. So return an empty batch directly.
            return Ok(RecordBatch::new_empty(self.schema.clone()));
        }
        let groups = std::mem::replace(&mut self.groups, Groups::new(&self.kinds));
        let mut columns = groups.values(&self.memory)?;
        for function in &mut self.functions {
            columns.extend(function.take(self.mode.output_mode())?);
        }
        // The groups of the last step leave in slices, and stay in memory until the last has left.
        if self.mode.output_mode() == AggregateOutputMode::Partial {
            self.memory.try_resize(self.size())?;
        }
        Ok(RecordBatch::try_new(self.schema.clone(), columns)?)
    }

    fn size(&self) -> usize {
        self.groups.size()
            + 8 * self.found.capacity()
            + self.functions.iter().map(|function| function.groups.size()).sum::<usize>()
    }
}
