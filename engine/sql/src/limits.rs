//! The limits of one statement: rows, bytes, time and memory. Also its runtime, which has no access
//! to files.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use arrow::{
    array::{Array, ArrayData, ArrayRef, AsArray},
    datatypes::DataType,
    record_batch::RecordBatch,
};
use datafusion::{
    common::{DataFusionError, Result as DataFusionResult, tree_node::TreeNodeRecursion},
    execution::{
        disk_manager::{DiskManagerBuilder, DiskManagerMode},
        memory_pool::{MemoryLimit, MemoryPool, MemoryReservation, human_readable_size},
        object_store::{DefaultObjectStoreRegistry, ObjectStoreRegistry, ObjectStoreUrl},
        runtime_env::{RuntimeEnv, RuntimeEnvBuilder},
    },
    logical_expr::LogicalPlan,
};
use skein_base::{
    error::{Error, Result},
    memory::{Reservation, least_width},
};
use skein_blocks::native::writer::ROW_GROUP_ROWS;
use skein_plan::{
    memory::{PARTITION_BYTES, fitting_partitions, spill_disk},
    spill::SpillDisk,
};
use tokio::time::timeout;

use super::{
    error::sql_error,
    widths::{Repeats, pieces},
};

/// The limits of one statement. 0 means no limit. Errors name the setting of the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SqlLimits {
    /// `max_sql_rows`: the most rows in the answer.
    pub rows: u64,
    /// `max_sql_bytes`: the most bytes in the values of the answer, independent of its format. The
    /// values of a dictionary count with each batch.
    pub bytes: u64,
    /// `max_sql_duration`: the time from the start to the last row, including the time in which the
    /// client is slow to read.
    pub duration: Duration,
    /// `max_sql_memory_bytes`: the memory of the statement's operators in each process. It also
    /// counts against the memory of all queries.
    pub memory_bytes: usize,
}

impl SqlLimits {
    /// Returns the runtime for the statement. It is `runtime` with the memory limit, without object
    /// stores and without files: only [guards](crate::guards) let nodes spill. Errors: `Internal`.
    pub(super) fn runtime(&self, runtime: &RuntimeEnv) -> Result<Arc<RuntimeEnv>> {
        let inner = runtime.memory_pool.clone();
        let pool: Arc<dyn MemoryPool> = match self.memory_bytes {
            0 => inner,
            limit => Arc::new(StatementMemory { inner, limit, taken: AtomicUsize::new(0) }),
        };
        let stores = DefaultObjectStoreRegistry::new();
        stores.deregister_store(ObjectStoreUrl::local_filesystem().as_ref()).map_err(sql_error)?;
        RuntimeEnvBuilder::new()
            .with_memory_pool(pool)
            .with_disk_manager_builder(
                DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled),
            )
            .with_object_store_registry(Arc::new(stores))
            .build_arc()
            .map_err(sql_error)
    }

    /// Returns how many of `wanted` partitions `plan` gets from the free memory of `pool`. Each
    /// holds a row group of every scan, as stored and as rows. Errors: those of DataFusion.
    pub(super) fn partitions(
        &self,
        wanted: usize,
        plan: &LogicalPlan,
        pool: &dyn MemoryPool,
    ) -> DataFusionResult<usize> {
        let mut row_bytes = 0;
        plan.apply_with_subqueries(|node| {
            if let LogicalPlan::TableScan(scan) = node {
                let fields = scan.projected_schema.fields().iter();
                row_bytes += fields.map(|field| least_width(field.data_type())).sum::<usize>();
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        let free = match pool.memory_limit() {
            MemoryLimit::Finite(limit) => limit.saturating_sub(pool.reserved()),
            MemoryLimit::Infinite | MemoryLimit::Unknown => usize::MAX,
        };
        let bytes = if self.memory_bytes == 0 { free } else { free.min(self.memory_bytes) };
        // Scans may take only half of the memory. The rest is for the nodes above them.
        let partition_bytes = PARTITION_BYTES.max(4 * row_bytes * ROW_GROUP_ROWS);
        Ok(fitting_partitions(wanted, bytes, partition_bytes))
    }

    /// Waits for `work` until the time limit. Errors: those of `work`, and `Exhausted`.
    pub async fn within_time<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        if self.duration.is_zero() {
            return work.await;
        }
        timeout(self.duration, work).await.unwrap_or_else(|_| Err(self.out_of_time()))
    }

    pub(super) fn out_of_time(&self) -> Error {
        Error::exhausted(format!(
            "the statement took longer than {:?} (read.max_sql_duration): narrow the query (a \
             shorter time range, a stricter filter), or raise the limit",
            self.duration
        ))
    }
}

/// Counts the rows and bytes that were sent.
#[derive(Debug, Default)]
pub(super) struct SentTotals {
    rows: u64,
    bytes: u64,
}

impl SentTotals {
    /// Counts `batch`. Errors: `Exhausted` if the answer has more rows or bytes than `limits`
    /// allow.
    pub(super) fn count(&mut self, batch: &RecordBatch, limits: &SqlLimits) -> Result<()> {
        self.rows += batch.num_rows() as u64;
        self.bytes +=
            batch.columns().iter().map(|column| value_bytes(&column.to_data())).sum::<u64>();
        let over = |what: &str, key: &str, limit: u64| {
            Err(Error::exhausted(format!(
                "the result has more than {limit} {what} (read.{key}): narrow the query, add a \
                 LIMIT, or raise the limit"
            )))
        };
        match () {
            () if limits.rows > 0 && self.rows > limits.rows => {
                over("rows", "max_sql_rows", limits.rows)
            }
            () if limits.bytes > 0 && self.bytes > limits.bytes => {
                over("bytes", "max_sql_bytes", limits.bytes)
            }
            () => Ok(()),
        }
    }
}

/// Reserves the memory for writing the largest row so far. Writers cut a batch into small pieces,
/// but cannot cut a row. Errors: `Exhausted`.
pub(super) fn reserve_large_rows(batch: &RecordBatch, memory: &Reservation) -> Result<()> {
    const LARGE_BYTES: usize = 8 << 20;
    /// The row, its text in a buffer that has doubled, and its compressed text.
    const COPIES: usize = 4;
    // A row has each value of a dictionary at most once, so most batches need not be cut.
    let held_bytes = |column: &ArrayRef| {
        let values = column.as_any_dictionary_opt().map(|dictionary| dictionary.values());
        Repeats::All.column_bytes(values.unwrap_or(column))
    };
    if batch.columns().iter().map(held_bytes).sum::<usize>() <= LARGE_BYTES {
        return Ok(());
    }
    let pieces = pieces(batch.clone(), LARGE_BYTES, |rows| Repeats::All.batch_bytes(rows));
    let largest = pieces.map(|(_, bytes)| bytes).filter(|bytes| *bytes > LARGE_BYTES).max();
    memory.settle(memory.bytes().max(COPIES * largest.unwrap_or(0)))
}

/// Returns the size of an array's values. The array may be a slice of a larger one.
fn value_bytes(data: &ArrayData) -> u64 {
    let views = match data.data_type() {
        // A view has the length of its text in the lowest four bytes.
        DataType::Utf8View | DataType::BinaryView => data.buffers()[0].typed_data::<u128>()
            [data.offset()..][..data.len()]
            .iter()
            .map(|view| u64::from(*view as u32))
            .sum(),
        _ => 0,
    };
    data.get_slice_memory_size().map_or(0, |bytes| bytes as u64) + views
}

/// Returns the disk to which the statement of `pool` may spill.
pub(super) fn spill_disk_of(pool: &dyn MemoryPool) -> Option<Arc<SpillDisk>> {
    spill_disk(pool.downcast_ref::<StatementMemory>().map_or(pool, |own| &*own.inner))
}

/// A memory pool that limits one statement and takes its memory from the pool of all queries.
#[derive(Debug)]
struct StatementMemory {
    inner: Arc<dyn MemoryPool>,
    limit: usize,
    taken: AtomicUsize,
}

impl std::fmt::Display for StatementMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}(limit: {}) of {}", self.name(), human_readable_size(self.limit), self.inner)
    }
}

impl MemoryPool for StatementMemory {
    fn name(&self) -> &str {
        "statement_memory"
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.taken.fetch_add(additional, Relaxed);
        self.inner.grow(reservation, additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.taken.fetch_sub(shrink, Relaxed);
        self.inner.shrink(reservation, shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> DataFusionResult<()> {
        let fits = |taken: usize| taken.checked_add(additional).filter(|&all| all <= self.limit);
        if let Err(taken) = self.taken.try_update(Relaxed, Relaxed, fits) {
            return Err(DataFusionError::ResourcesExhausted(format!(
                "the statement needs too much memory: {} needs {} more, and {} of {} \
                 (read.max_sql_memory_bytes) are in use: narrow the query (a shorter time range, \
                 a stricter filter, fewer groups, no full sort), or raise the limit",
                reservation.consumer().name(),
                human_readable_size(additional),
                human_readable_size(taken),
                human_readable_size(self.limit),
            )));
        }
        let refused = self.inner.try_grow(reservation, additional);
        if refused.is_err() {
            self.taken.fetch_sub(additional, Relaxed);
        }
        refused
    }

    fn reserved(&self) -> usize {
        self.taken.load(Relaxed)
    }

    /// Returns the statement's limit, or what other queries leave if that is less. Scans decide by
    /// it how far they read ahead.
    fn memory_limit(&self) -> MemoryLimit {
        let MemoryLimit::Finite(of_all) = self.inner.memory_limit() else {
            return MemoryLimit::Finite(self.limit);
        };
        let of_others = self.inner.reserved().saturating_sub(self.reserved());
        MemoryLimit::Finite(self.limit.min(of_all.saturating_sub(of_others)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use arrow::{
        array::{DictionaryArray, Int64Array, StringViewArray},
        datatypes::{Field, Int32Type, Schema},
    };
    use datafusion::logical_expr::table_scan;
    use skein_base::{error::ErrorKind, memory::Reservation};

    use super::*;
    use skein_plan::memory::{QueryMemory, pool_over};

    #[test]
    fn a_statement_takes_no_more_than_its_own_of_the_memory_of_all() {
        let all = Arc::new(QueryMemory::new(100));
        let runtime = RuntimeEnvBuilder::new().with_memory_pool(all.clone()).build().unwrap();
        let of = |memory_bytes| {
            let limits = SqlLimits { memory_bytes, ..SqlLimits::default() };
            pool_over(limits.runtime(&runtime).unwrap().memory_pool.clone())
        };
        let (one, other) = (of(60), of(60));
        let (first, second, others) = (
            Reservation::new("a", &one),
            Reservation::new("b", &one),
            Reservation::new("c", &other),
        );
        first.grow(40).unwrap();
        let refused = second.grow(30).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Exhausted);
        assert!(
            refused
                .to_string()
                .contains("b needs 30.0 B more, and 40.0 B of 60.0 B (read.max_sql_memory_bytes)"),
            "{refused}"
        );
        assert_eq!(one.limit(), Some(60));
        others.grow(50).unwrap();
        assert_eq!(one.limit(), Some(50), "no more is left for it");
        assert!(
            second.grow(20).unwrap_err().to_string().contains("query_frontend.max_memory_bytes"),
            "the memory of all counts too"
        );
        drop(others);
        second.grow(20).unwrap();
        assert_eq!((all.reserved(), one.reserved()), (60, 60));
        drop((first, second));
        assert_eq!((all.reserved(), one.reserved()), (0, 0));
    }

    #[test]
    fn wide_rows_and_a_low_limit_leave_fewer_partitions() {
        let partitions = |columns: usize, memory_bytes| {
            let fields = (0..columns).map(|at| Field::new(format!("c{at}"), DataType::Int64, true));
            let schema = Schema::new(fields.collect::<Vec<_>>());
            let plan = table_scan(Some("spans"), &schema, None).unwrap().build().unwrap();
            let limits = SqlLimits { memory_bytes, ..SqlLimits::default() };
            limits.partitions(64, &plan, &QueryMemory::new(4 << 30)).unwrap()
        };
        assert_eq!([3, 128, 2_000].map(|columns| partitions(columns, 0)), [64, 16, 2]);
        assert_eq!([3, 128].map(|columns| partitions(columns, 1 << 30)), [16, 4]);
    }

    #[test]
    fn memory_is_reserved_for_a_large_row_but_not_for_a_repeated_text() {
        let reserved = |text_bytes: usize| {
            let text = "x".repeat(text_bytes);
            let texts: DictionaryArray<Int32Type> = [text.as_str(); 3].into_iter().collect();
            let batch = RecordBatch::try_from_iter([("t", Arc::new(texts) as ArrayRef)]).unwrap();
            let memory =
                Reservation::new("a test", &pool_over(Arc::new(QueryMemory::new(1 << 30))));
            reserve_large_rows(&batch, &memory).unwrap();
            memory.bytes()
        };
        assert_eq!(reserved(5 << 20), 0);
        assert_eq!(reserved(9 << 20) >> 20, 4 * 9);
    }

    #[test]
    fn there_are_no_files() {
        let runtime = SqlLimits::default().runtime(&RuntimeEnv::default()).unwrap();
        assert!(runtime.object_store(ObjectStoreUrl::local_filesystem()).is_err());
        assert!(runtime.disk_manager.create_tmp_file("a test").is_err());
    }

    #[test]
    fn limits_count_the_rows_and_bytes_of_a_slice() {
        let long = "x".repeat(100);
        let columns: [(&str, ArrayRef); 2] = [
            ("n", Arc::new(Int64Array::from(vec![1; 10]))),
            ("t", Arc::new(StringViewArray::from(vec![long.as_str(); 10]))),
        ];
        let batch = RecordBatch::try_from_iter(columns).unwrap().slice(2, 5);
        // Numbers take 8 bytes, and views take 16 plus their text.
        let bytes = 5 * (8 + 16 + 100);
        let check = |rows, bytes, expected: Option<&str>| {
            let limits = SqlLimits { rows, bytes, ..SqlLimits::default() };
            let found = SentTotals::default().count(&batch, &limits);
            assert_eq!(
                found.as_ref().err().map(Error::kind),
                expected.map(|_| ErrorKind::Exhausted)
            );
            assert!(expected.is_none_or(|part| found.unwrap_err().message().contains(part)));
        };
        check(0, 0, None);
        check(5, bytes, None);
        check(4, bytes, Some("more than 4 rows (read.max_sql_rows)"));
        check(5, bytes - 1, Some("bytes (read.max_sql_bytes)"));
        let limits = SqlLimits { rows: 9, ..SqlLimits::default() };
        let mut given = SentTotals::default();
        given.count(&batch, &limits).unwrap();
        assert!(given.count(&batch, &limits).is_err(), "batches are added up");
    }
}
