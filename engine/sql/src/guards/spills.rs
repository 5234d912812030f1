//! Lets sorts, aggregations and repartitions spill to disk.
//!
//! A DataFusion operator spills when its memory pool denies an allocation. If that happened only when
//! query memory is full, the scan below it would fail too, because a scan cannot spill. So each of these
//! operators gets its own pool, which denies allocations earlier, see [`Share`].
//!
//! No other operator may create spill files. DataFusion's nested loop join could, but a left join that
//! spills returns its unmatched rows once per partition.

use std::{
    collections::HashSet,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
};

use arrow::{
    array::{ArrayRef, AsArray},
    error::ArrowError,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use datafusion::{
    common::{DataFusionError, Result, config::ConfigNonZeroUsize},
    execution::{
        SpillFile, TaskContext, TempFileFactory,
        disk_manager::DiskManagerBuilder,
        memory_pool::{MemoryLimit, MemoryPool, MemoryReservation},
        runtime_env::RuntimeEnv,
    },
    physical_plan::{
        ExecutionPlanProperties, SendableRecordBatchStream as Batches,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use skein_base::{error::Error, memory::least_width};
use skein_plan::{
    memory::pool_of,
    spill::{SharedFile, SpillDisk, cannot_spill},
};

use super::{
    Plan,
    aggregates::multiplied,
    node::{SharedState, around, inspected, map_inputs, original_context, own_context},
};
use crate::{arrays::compacted, limits::spill_disk_of, scan::slices, widths::Repeats};

/// A sort or an aggregation may keep the memory limit divided by this number without spilling.
const SHARE_PARTS: usize = 4;
/// The same for the batches that wait in a repartition.
const REPARTITION_SHARE_PARTS: usize = 16;
/// The most files that are merged at once.
const FAN_IN: usize = 16;
/// The fewest rows in a batch of a sort.
const SORT_ROWS_MIN: usize = 64;
/// Rows that share a string in memory each get a copy in a spill file. These copies may add the memory
/// limit divided by this number to a batch.
const REPEATED_PARTS: usize = 16;

/// Decides when a partition of a node spills: if it holds more than its share, and more than half
/// of the memory is in use.
#[derive(Debug)]
pub(crate) struct Share {
    disk: Arc<SpillDisk>,
    pool: Arc<dyn MemoryPool>,
    parts: usize,
}

impl Share {
    /// Returns the share of one of `partitions` partitions, or None if the process never spills.
    pub(crate) fn of(context: &Arc<TaskContext>, partitions: usize) -> Option<Self> {
        let pool = original_context(context).memory_pool().clone();
        Some(Self { disk: spill_disk_of(&*pool)?, pool, parts: SHARE_PARTS * partitions.max(1) })
    }

    fn limit(&self) -> usize {
        match self.pool.memory_limit() {
            MemoryLimit::Finite(limit) => limit,
            MemoryLimit::Infinite | MemoryLimit::Unknown => usize::MAX,
        }
    }

    /// Returns true if a partition that holds `held` bytes should not get `additional` ones.
    pub(crate) fn is_exceeded(&self, held: usize, additional: usize) -> bool {
        let limit = self.limit();
        held.saturating_add(additional) > limit / self.parts
            && self.pool.reserved().saturating_add(additional) > limit / 2
    }

    /// Returns false if the disk is full or read-only. Then a node may use all memory that is left.
    pub(crate) fn can_spill(&self) -> bool {
        self.disk.is_usable()
    }
}

/// The kinds of nodes that spill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Sort,
    Repartition,
    Aggregate {
        /// False if the groups may be too large to be merged from files. Then the node spills only
        /// if it would fail otherwise.
        is_eager: bool,
        small: Option<SmallGroups>,
        /// The factor by which the node's reservations are multiplied, because it reserves too little.
        times: usize,
    },
}

/// The batch size of an aggregation whose input is one partition of another aggregation, and the number
/// of partitions that share the memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SmallGroups {
    pub(super) rows: usize,
    pub(super) partitions: usize,
}

/// What a node has read, over all its partitions.
#[derive(Debug, Default)]
struct Input {
    /// The rows per batch of the node.
    rows: usize,
    /// The partitions that have read their last batch.
    ended: HashSet<usize>,
    /// The bytes by which the input grows in a spill file, where rows no longer share their strings.
    repeated_bytes: usize,
    /// The size of the widest row with shared strings.
    repeated_row_bytes: usize,
}

/// Lets `node` spill. `others` adds its other guards.
pub(super) fn guard(
    node: Plan,
    kind: Kind,
    others: impl FnOnce(Plan) -> Result<Plan>,
) -> Result<Plan> {
    let of_node = SharedState::new(|_| Input::default());
    let of_input = of_node.clone();
    // This guard must wrap the node directly. Another guard in between would replace its task context.
    let node = others(around(node, move |node, partition, context| {
        start(node, kind, partition, of_node.get(&context), context)
    }))?;
    map_inputs(node, |_, input| {
        let shared = of_input.clone();
        Ok(around(input, move |input, partition, context| {
            let state = shared.get(&context);
            Ok(watched(input.execute(partition, context)?, kind, partition, state))
        }))
    })
}

/// Gives the merge of sorted partitions smaller batches if its rows are wide. It keeps all rows of
/// its next batch, and cannot spill.
pub(super) fn merge(node: Plan) -> Plan {
    around(node, |node, partition, context| {
        let rows = sort_rows(node, 1, &context);
        if rows >= context.session_config().batch_size() {
            return node.execute(partition, context);
        }
        node.execute(partition, Arc::new(own_context(&context, rows)))
    })
}

fn start(
    node: &Plan,
    kind: Kind,
    partition: usize,
    input: Arc<Mutex<Input>>,
    context: Arc<TaskContext>,
) -> Result<Batches> {
    let partitions = match kind {
        Kind::Aggregate { small: Some(small), .. } => small.partitions,
        _ => node.output_partitioning().partition_count().max(1),
    };
    let usual_rows = context.session_config().batch_size();
    let (rows, times) = match kind {
        Kind::Sort => (usual_rows.min(sort_rows(node, partitions, &context)), 1),
        Kind::Repartition => (usual_rows, 1),
        Kind::Aggregate { small, times, .. } => (small.map_or(usual_rows, |it| it.rows), times),
    };
    input.lock().rows = rows;
    let mut runtime = RuntimeEnv::clone(&context.runtime_env());
    if let Some(mut share) = Share::of(&context, partitions) {
        if kind == Kind::Repartition {
            share.parts = REPARTITION_SHARE_PARTS * partitions;
        }
        let (has_spilled, peak) = (AtomicBool::new(false), AtomicUsize::new(0));
        let (input, file) = (input.clone(), SharedFile::default());
        let pool =
            Arc::new(SpillPool { share, kind, times, partition, input, has_spilled, peak, file });
        let disk = DiskManagerBuilder::default().with_temp_file_factory(pool.clone());
        runtime.disk_manager = Arc::new(disk.with_max_spill_merge_fan_in(FAN_IN).build()?);
        runtime.memory_pool = pool;
    }
    runtime.memory_pool = multiplied(runtime.memory_pool, times);
    let mut own = own_context(&context, rows).with_runtime(Arc::new(runtime));
    if kind == Kind::Repartition {
        // With larger files, two inputs can each have an unfinished one. An output then waits at the end
        // of the first for a batch that is in the second, while both inputs wait for that output.
        let mut config = own.session_config().clone();
        config.options_mut().execution.max_spill_file_size_bytes = ConfigNonZeroUsize::try_new(1)?;
        own = own.with_session_config(config);
    }
    let batches = node.execute(partition, Arc::new(own))?.map(move |batch| {
        let batch = batch.map_err(without_advice_of_datafusion)?;
        // The string views of a sorted batch would keep the buffers of all input batches alive.
        if kind == Kind::Sort { compacted_batch(&batch) } else { Ok(batch) }
    });
    Ok(Box::pin(RecordBatchStreamAdapter::new(node.schema(), batches)))
}

/// Returns the batch size of a sort. DataFusion reserves four batches for each of the [`FAN_IN`] files
/// that it merges, and these should take at most twice the share of a partition.
fn sort_rows(node: &Plan, partitions: usize, context: &TaskContext) -> usize {
    let row_bytes: usize =
        node.schema().fields().iter().map(|it| least_width(it.data_type())).sum();
    let share = pool_of(context).limit().unwrap_or(usize::MAX) / SHARE_PARTS / partitions;
    (share / (2 * FAN_IN) / row_bytes.max(1)).max(SORT_ROWS_MIN)
}

/// Records the input of a node in `input`. The batches of a sort are also split and compacted.
fn watched(
    mut batches: Batches,
    kind: Kind,
    partition: usize,
    input: Arc<Mutex<Input>>,
) -> Batches {
    let schema = batches.schema();
    if kind == Kind::Sort {
        // DataFusion splits each sorted batch by its batch size, and counts all string buffers again for
        // each piece. Its reservation covers only two pieces.
        let rows = (2 * input.lock().rows).max(SORT_ROWS_MIN);
        let pieces = batches.map_ok(move |batch| {
            stream::iter(slices(Some(batch), rows).map(|piece| compacted_batch(&piece)))
        });
        batches = Box::pin(RecordBatchStreamAdapter::new(schema.clone(), pieces.try_flatten()));
    }
    if matches!(kind, Kind::Sort | Kind::Repartition) {
        let input = input.clone();
        batches = inspected(batches, move |batch| {
            let repeated = batch.columns().iter().filter_map(repeated_bytes);
            let (all, of_row) = repeated.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
            let mut input = input.lock();
            input.repeated_bytes += all;
            input.repeated_row_bytes = input.repeated_row_bytes.max(of_row);
            Ok(())
        });
    }
    if kind == Kind::Repartition {
        return batches;
    }
    input.lock().ended.remove(&partition);
    let end = stream::poll_fn(move |_| {
        input.lock().ended.insert(partition);
        Poll::Ready(None)
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, batches.chain(end)))
}

/// If rows of `column` share their strings, returns how many bytes the column grows in a spill file,
/// and the size of its widest row.
fn repeated_bytes(column: &ArrayRef) -> Option<(usize, usize)> {
    if !Repeats::Views.can_be_wide(column.data_type()) {
        return None;
    }
    let growth =
        Repeats::Views.column_bytes(column).checked_sub(column.get_buffer_memory_size())?;
    let widest = match column.as_string_view_opt() {
        // A view has the length of its text in the lowest four bytes.
        Some(texts) => texts.views().iter().map(|view| *view as u32).max()? as usize,
        None if column.data_type().is_nested() => Repeats::Views.widest(column),
        None => return None,
    };
    Some((growth, widest))
}

fn compacted_batch(batch: &RecordBatch) -> Result<RecordBatch> {
    let columns = batch.columns().iter().map(compacted).collect::<Result<_, Error>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(batch.schema(), columns, &options)?)
}

/// Unwraps an out-of-memory or disk error. DataFusion wraps it in an I/O error, or adds advice on settings
/// that users cannot change.
fn without_advice_of_datafusion(error: DataFusionError) -> DataFusionError {
    let of_disk =
        |io: &std::io::Error| Some(io.get_ref()?.downcast_ref::<Error>()?.message().to_owned());
    let refusal = match error.find_root() {
        DataFusionError::ResourcesExhausted(text) => Some(text.clone()),
        DataFusionError::IoError(io) => of_disk(io),
        DataFusionError::ArrowError(arrow, _) => match &**arrow {
            ArrowError::IoError(_, io) => of_disk(io),
            _ => None,
        },
        _ => None,
    };
    refusal.map_or(error, DataFusionError::ResourcesExhausted)
}

fn refusal(error: Error) -> DataFusionError {
    DataFusionError::ResourcesExhausted(error.message().to_owned())
}

/// The memory and the files of one partition of a node.
#[derive(Debug)]
struct SpillPool {
    share: Share,
    kind: Kind,
    times: usize,
    partition: usize,
    input: Arc<Mutex<Input>>,
    has_spilled: AtomicBool,
    /// The largest reservation of spillable memory so far.
    peak: AtomicUsize,
    /// Takes the files of a repartition, which has one for each batch.
    file: SharedFile,
}

impl SpillPool {
    /// Returns true if spilling would itself take too much memory. DataFusion copies the shared strings
    /// of a batch for each row, and reserves nothing for that.
    fn has_too_wide_rows(&self) -> bool {
        let input = self.input.lock();
        let bytes = input.repeated_bytes.min(input.rows * input.repeated_row_bytes);
        bytes > self.share.limit() / REPEATED_PARTS
    }

    /// Returns true if the node should spill, or merge fewer files, instead of growing.
    fn refuses(&self, reservation: &MemoryReservation, additional: usize) -> bool {
        let (held, has_spilled) = (reservation.size() * self.times, self.has_spilled.load(Relaxed));
        if held == 0
            || matches!(self.kind, Kind::Aggregate { is_eager: false, .. })
            || !self.share.is_exceeded(held, additional)
        {
            return false;
        }
        if !reservation.consumer().can_spill() {
            // This is the merge phase of a sort. Merging batches in memory needs no limit. A merge of files
            // opens as many as memory allows, so limit it to what the sort has used before.
            return has_spilled && held.saturating_add(additional) > self.peak.load(Relaxed);
        }
        // A node that has read all its input without spilling is producing output, and cannot spill now.
        let is_returning = !has_spilled && self.input.lock().ended.contains(&self.partition);
        !is_returning && !self.has_too_wide_rows() && self.share.can_spill()
    }
}

impl TempFileFactory for SpillPool {
    fn create_temp_file(&self, _: &str) -> Result<Arc<dyn SpillFile>> {
        if self.has_too_wide_rows() {
            return Err(refusal(cannot_spill("many of its rows repeat a long value")));
        }
        self.has_spilled.store(true, Relaxed);
        match self.kind {
            Kind::Repartition => self.share.disk.create_in(&self.file).map_err(refusal),
            Kind::Sort | Kind::Aggregate { .. } => self.share.disk.create().map_err(refusal),
        }
    }
}

impl fmt::Display for SpillPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.share.pool, f)
    }
}

impl MemoryPool for SpillPool {
    fn name(&self) -> &str {
        self.share.pool.name()
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.share.pool.grow(reservation, additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.share.pool.shrink(reservation, shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if self.refuses(reservation, additional) {
            return Err(refusal(cannot_spill("its rows or groups are too large to merge")));
        }
        self.share.pool.try_grow(reservation, additional)?;
        if reservation.consumer().can_spill() {
            self.peak.fetch_max(reservation.size() + additional, Relaxed);
        }
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.share.pool.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.share.pool.memory_limit()
    }
}
