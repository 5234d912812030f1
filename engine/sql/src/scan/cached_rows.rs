//! Keeps the rows of a scan in the [`PartialCache`], by row group, so that a refreshed page or rule
//! reads only the row groups that are new, or cut by its time range.
//!
//! The rest of the plan gets the same rows in the same order, and runs as always. Only the samples of
//! [thinned calls](crate::dependencies::OtherCalls) may differ.
//!
//! The key has the row group, and each setting of the scan that can change its rows there. A window that
//! contains the row group changes none, and neither does a condition that its statistics prove. So the key
//! stays the same while a time range moves. Late spans only exclude more traces, whose rows the cache drops.
//!
//! An entry can also have the [partial aggregates](crate::aggregating) of these rows.
//!
//! Only scans of a time range are cached, and only results that are much smaller than their spans.

use arrow::{
    array::ArrayRef,
    datatypes::SchemaRef,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use skein_base::{error::Result, memory::Reservation};
use skein_eval::active::cuts;
use skein_plan::{
    cached_groups::{cache_of, queried_group},
    scan::{Partition, ScanWork},
};
use skein_series::cache::{PartialCache, QueriedGroup, RowsSlot, TraceRun};
use skein_source::{SourceRef, set::ScanUnit, stats::ScanMetrics};
use skein_spans::TraceId;

use super::{SpanRows, SqlScan, expression_key::key_of, rows_of_traces};
use crate::{arrays::only_own_texts, columns::schema_of, widths::Repeats};

/// Scans with more columns return spans, and do not add them up.
const COLUMNS_MAX: usize = 24;
/// The rows of a row group may take this much for each of its spans, and [`SMALL_BYTES`] more.
const BYTES_PER_SPAN_MAX: usize = 32;
const SMALL_BYTES: usize = 64 << 10;
/// A scan stores rows only until it has read this many spans. Those of a longer one would not fit, and
/// packing them would slow it down.
const STORED_SPANS_MAX: u64 = 4 << 20;

/// The rows of a row group, if it has any, and their traces, if these are known.
pub(crate) type TracedRows = (Option<RecordBatch>, Option<Vec<TraceRun>>);

/// Says which rows of a row group are read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RowChoice<'a> {
    /// Traces that are left out, beyond the excluded rows of the source.
    pub(crate) skipped: &'a [TraceId],
    /// True if there is only one row per trace.
    pub(crate) is_distinct: bool,
}

/// The cache entry for the rows of one scan in one row group.
pub(crate) struct CachedRows<'a> {
    scan: &'a SqlScan,
    cache: &'a PartialCache,
    slot: RowsSlot,
    schema: SchemaRef,
    bytes_max: usize,
}

impl<'a> CachedRows<'a> {
    /// Returns None if the rows are not cached. Errors: those of opening the sources.
    pub(crate) async fn of(
        scan: &'a SqlScan,
        unit: ScanUnit,
        choice: RowChoice<'_>,
    ) -> Result<Option<Self>> {
        if !is_cached(scan) {
            return Ok(None);
        }
        Self::of_result(scan, unit, choice, "", schema_of(&scan.columns)).await
    }

    /// Works like [`of`](Self::of) for the result of a plan over the rows of a scan that
    /// [`is_cached`]. `plan_key` must have all settings on which this result depends, besides the names
    /// in its `schema`.
    pub(crate) async fn of_result(
        scan: &'a SqlScan,
        unit: ScanUnit,
        choice: RowChoice<'_>,
        plan_key: &str,
        schema: SchemaRef,
    ) -> Result<Option<Self>> {
        let Some(cache) = cache_of(&scan.sources) else {
            return Ok(None);
        };
        let source = &scan.sources.sources().await?[unit.source];
        // The next scan skips such a row group as fast again.
        if scan.ruled_out(source, unit.group).is_some() {
            return Ok(None);
        }
        Ok(queried_group(&scan.sources, unit, source).and_then(|queried| {
            let bytes_max = queried.rows.rows as usize * BYTES_PER_SPAN_MAX + SMALL_BYTES;
            let shape = shape_of(scan, source, unit.group, choice)? + plan_key;
            let are_traces = excludes_whole_traces(&queried, source);
            let slot = RowsSlot::new(queried, &shape, are_traces);
            Some(Self { scan, cache, slot, schema, bytes_max })
        }))
    }

    /// Returns the rows of `entry`, and counts that in `metrics`. If it has none yet, or there is no
    /// entry, returns those of `read`. Errors: those of `read`, `Exhausted`.
    pub(crate) async fn or_read(
        entry: Option<Self>,
        read: BoxFuture<'_, Result<Option<RecordBatch>>>,
        metrics: &ScanMetrics,
        partition: &Partition,
    ) -> Result<Option<RecordBatch>> {
        Self::or_read_traced(entry, read.map_ok(|rows| (rows, None)).boxed(), metrics, partition)
            .await
    }

    /// Works like [`or_read`](Self::or_read). If `read` knows the traces of its rows, the entry stays
    /// valid when the row group excludes more traces.
    pub(crate) async fn or_read_traced(
        entry: Option<Self>,
        read: BoxFuture<'_, Result<TracedRows>>,
        metrics: &ScanMetrics,
        partition: &Partition,
    ) -> Result<Option<RecordBatch>> {
        let Some(entry) = entry else { return Ok(read.await?.0) };
        if let Some(rows) = entry.look_up(metrics, partition)? {
            return Ok(Some(rows).filter(|it| it.num_rows() > 0));
        }
        let (rows, runs) = read.await?;
        entry.store(rows.as_ref(), runs, partition)?;
        Ok(rows)
    }

    /// Works like [`or_read_traced`](Self::or_read_traced) with the rows of the entry's own scan.
    pub(crate) async fn or_read_by_trace(
        self,
        unit: ScanUnit,
        partition: &Partition,
    ) -> Result<Option<RecordBatch>> {
        let metrics = &*partition.metrics;
        let scan = self.scan;
        let read = scan.rows_by_trace(unit, metrics, partition.pool()).boxed();
        Self::or_read_traced(Some(self), read, metrics, partition).await
    }

    /// Returns None on a miss.
    fn look_up(&self, metrics: &ScanMetrics, partition: &Partition) -> Result<Option<RecordBatch>> {
        let Some(stored) = self.cache.rows(&self.slot, self.schema.clone())? else {
            return Ok(None);
        };
        // The name of a computed column has the text of its expression, which may have changed.
        let mut rows = batch_of(self.schema.clone(), stored.columns().to_vec(), stored.num_rows())?;
        metrics.row_group_cached();
        // The entry may be older than a deletion, and Arrow would send the texts of its traces along.
        if !self.scan.sources.deletions().is_empty() {
            rows = with_own_texts(&rows)?;
        }
        Reservation::new("rows of a SQL scan", partition.pool()).attach(rows).map(Some)
    }

    fn store(
        self,
        rows: Option<&RecordBatch>,
        runs: Option<Vec<TraceRun>>,
        partition: &Partition,
    ) -> Result<()> {
        if partition.metrics.snapshot().spans > STORED_SPANS_MAX {
            return Ok(());
        }
        let empty = || RecordBatch::new_empty(self.schema.clone());
        let rows = rows.cloned().unwrap_or_else(empty);
        let bytes = Repeats::Views.batch_bytes(&rows);
        if bytes > self.bytes_max || !self.cache.admits_rows(&self.slot, bytes) {
            return Ok(());
        }
        // Shared texts may hold the memory of this query, or be those of a trace that is deleted later.
        self.cache.put_rows(self.slot, &with_own_texts(&rows)?, runs)
    }
}

fn with_own_texts(rows: &RecordBatch) -> Result<RecordBatch> {
    let columns: Vec<ArrayRef> =
        rows.columns().iter().map(only_own_texts).collect::<Result<_>>()?;
    batch_of(rows.schema(), columns, rows.num_rows())
}

fn batch_of(schema: SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(schema, columns, &options)?)
}

/// Returns false if `queried` leaves out only some spans of a trace, as it does for duplicates.
fn excludes_whole_traces(queried: &QueriedGroup<'_>, source: &SourceRef) -> bool {
    let is_boundary = |own: u32| {
        let row = queried.rows.first_row as usize + own as usize;
        source.traces().traces_in(row..row).is_some()
    };
    queried.excluded.iter().all(|&(start, end)| is_boundary(start) && is_boundary(end))
}

/// Returns true if `scan` reads all of a time range, and has few columns.
pub(crate) fn is_cached(scan: &SqlScan) -> bool {
    !matches!(scan.rows, SpanRows::LinkedCalls | SpanRows::LlmCalls)
        && ScanWork::window(scan).is_some()
        && scan.limit.is_none()
        && scan.best.is_none()
        && scan.bounds.traces.is_none()
        && scan.columns.len() <= COLUMNS_MAX
}

/// Returns a text with all settings on which the rows of `scan` in a row group depend. Returns None if
/// a condition has no exact text.
fn shape_of(
    scan: &SqlScan,
    source: &SourceRef,
    group: usize,
    choice: RowChoice<'_>,
) -> Option<String> {
    // No `..`: a new setting must be considered here.
    let SqlScan {
        sources,
        level,
        columns,
        rows,
        pipeline,
        window,
        bounds,
        conditions: _,
        best: _,
        limit: _,
        linked: _,
    } = scan;
    let mut conditions: Vec<(String, Vec<String>)> = Vec::new();
    for condition in scan.open_conditions(source, group) {
        let expression = condition.expression();
        let tested = serde_json::to_string(expression.columns()).ok()?;
        conditions.push((tested, key_of(expression.expr())?));
    }
    let shape = (
        sources.tenant().as_str(),
        (level, rows, choice.is_distinct),
        serde_json::to_string(columns).ok()?,
        pipeline.as_ref().map(ToString::to_string),
        window.filter(|&window| cuts(window, &source.row_groups()[group])),
        bounds.filter.as_ref().map(ToString::to_string),
        bounds.edges_of.as_deref(),
        conditions,
        rows_of_traces(choice.skipped, source, group),
    );
    Some(format!("{shape:?}"))
}
