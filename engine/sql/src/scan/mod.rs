//! The leaf of a SQL query over spans, events or links, shown as `SqlScanExec`.
//!
//! A row group passes these steps. Each step reads only its own columns, for the rows that are left.
//!
//! 1. Statistics may rule it out, for a condition or for the best rows so far.
//! 2. The [bounds](super::pushdown) drop spans, as a filter of TraceQL does.
//! 3. Spans become rows: events, links, traces, calls.
//! 4. The `conditions` drop rows. They are expressions of SQL, so no filter need follow the scan.
//! 5. For `ORDER BY … LIMIT`, only the `best_rows` stay.
//! 6. The columns of the result are made, for `wide_rows` in pieces.
//!
//! `cached_rows` spares all steps for a row group that the same scan has read before.

mod best_rows;
mod cached_rows;
mod conditions;
mod expression;
mod expression_key;
mod filtering;
mod index_terms;
mod like;
mod rollup_rows;
mod rollup_scan;
mod row_group;
mod wide_rows;

use std::{cmp::Reverse, fmt, ops::Range, sync::Arc};

use arrow::{
    array::{ArrayRef, Int64Array, UInt32Array},
    buffer::BooleanBuffer,
    datatypes::SchemaRef,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use datafusion::physical_plan::{DisplayFormatType, execution_plan::EmissionType};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    memory::{Pool, Reservation},
    stop,
    time::Window,
};
use skein_catalog::ranges::Ranges;
use skein_eval::{
    ColumnNeeds, Frame, active_rows,
    needs::FieldLevel,
    spansets::{SpansetPipeline, TraceMatch},
};
use skein_source::{
    SourceRef,
    indexed::{Required, seconds_of},
    set::{ScanUnit, SourceSet},
    stats::{Pruned, ScanMetrics},
};
use skein_spans::{TraceId, schema::Column};
use skein_traceql::{AttributeScope, FieldExpr, FieldRef, Intrinsic, Pipeline};

pub(super) use self::{
    best_rows::KeepBestRows,
    cached_rows::{CachedRows, RowChoice, TracedRows, is_cached},
    conditions::is_fit,
    expression_key::key_of,
    like::pattern_of,
};
pub use self::{
    best_rows::{BestOrder, BestRows},
    conditions::Condition,
    expression::RowExpression,
    rollup_scan::{Granularity, RollupScan},
};
use self::{
    filtering::{load, needs_of},
    wide_rows::WideRows,
};
use super::{
    arrays::{compacted, only_own_texts},
    call_tables::CallTableScan,
    calls::{CALLS, Calls},
    columns::{Selection, SqlColumn, schema_of},
    groups::{Groups, Traces},
    linked_calls::{Linked, linked_calls, remaining_calls},
    llm_calls::{LlmCalls, candidate_keys},
    llm_usage::RESPONSES,
    peer_calls::peer_calls,
    pushdown::ScanBounds,
};
use skein_plan::{
    read_ahead::ReadAhead,
    required::{required_by, span_filters_of},
    scan::{Partition, ScanWork},
};

/// Says which spans become rows. "Query" means the TraceQL search in [`SqlScan::pipeline`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpanRows {
    /// With a query, the spans of its spansets, once per spanset. Otherwise all spans.
    #[default]
    Matches,
    /// With a query, all spans of the traces in which it finds something. Otherwise all spans.
    WholeTraces,
    /// Like `WholeTraces`, but only spans that were called by another service.
    Calls,
    /// Only those of the `Calls` that links make.
    LinkedCalls,
    /// Like `WholeTraces`, but only the calls to databases and external hosts.
    PeerCalls,
    /// The first span of each trace. Its row stands for the whole trace.
    Traces,
    /// The first span of each service in each trace. Its row stands for all spans of that service
    /// in the trace.
    Services,
    /// The calls of language models.
    LlmCalls,
}

/// The settings of a scan for SQL.
#[derive(Debug, Clone)]
pub struct SqlScan {
    /// The sources to read.
    pub sources: Arc<SourceSet>,
    /// Whether a row is a span, an event or a link.
    pub level: FieldLevel,
    /// The columns of the batches.
    pub columns: Vec<SqlColumn>,
    /// Which spans become rows, if rows are spans.
    pub rows: SpanRows,
    /// The query that finds spansets. None takes all spans.
    pub pipeline: Option<Pipeline>,
    /// The window that traces must overlap. None takes all traces.
    pub window: Option<Window>,
    /// The times, traces and values to which the filters of the statement restrict the scan.
    /// Everything outside of these bounds need not be read.
    pub bounds: ScanBounds,
    /// The conditions that every row fulfils. They are checked in this order.
    pub conditions: Vec<Condition>,
    /// If the statement needs only the first rows of an order: this order.
    pub best: Option<BestRows>,
    /// The most rows that the statement needs. None means all.
    pub limit: Option<usize>,
    /// If rows are calls between services: how links are followed. None follows no link.
    pub linked: Option<Linked>,
}

impl SqlScan {
    /// Returns the scan of one task on a cluster, which reads the sources `part`.
    pub fn of_task(&self, part: Arc<SourceSet>, task: usize) -> Self {
        let linked = self.linked.clone().and_then(|linked| linked.of_task(task));
        Self { sources: part, linked, ..self.clone() }
    }

    /// Returns the rows of a row group, or None if there are none.
    async fn rows_of(
        &self,
        unit: ScanUnit,
        schema: &SchemaRef,
        partition: &Partition,
    ) -> Result<Option<FoundRows>> {
        stop::check()?;
        let (metrics, pool) = (&*partition.metrics, partition.pool());
        let entry = CachedRows::of(self, unit, RowChoice::default()).await?;
        if entry.is_some() || self.rows == SpanRows::PeerCalls {
            let read = match self.rows {
                SpanRows::PeerCalls => peer_calls(self, unit, metrics, pool).boxed(),
                _ => self.rows_by_trace(unit, metrics, pool).boxed(),
            };
            let batch = CachedRows::or_read_traced(entry, read, metrics, partition).await?;
            return Ok(batch.map(|batch| FoundRows { batch, later: None, ranks: Vec::new() }));
        }
        let (source, group) = (self.sources.sources().await?[unit.source].clone(), unit.group);
        if let Some(why) = self.ruled_out(&source, group) {
            metrics.pruned(why, 1);
            return Ok(None);
        }
        let expected = self.needs(&source, group);
        let opened = self.frame_of(source, unit, expected, metrics, pool).await?;
        let Some((mut frame, active)) = opened else {
            metrics.pruned(Pruned::Columns, 1);
            return Ok(None);
        };
        let spans = frame.len();
        let mut selected = self.passing(&mut frame, group, &active, metrics).await?;
        let mut ranks = Vec::new();
        if let Some((best, selected)) = self.best.as_ref().zip(selected.as_mut()) {
            load(&mut frame, best.key().columns(), selected, metrics).await?;
            ranks = best.narrow(&frame, group, selected)?;
        }
        let mut selected = selected.filter(|selected| selected.len(spans) > 0);
        if let Some(selected) = &mut selected
            && let Some(limit) = self.limit.filter(|&limit| limit < selected.len(spans))
        {
            selected.truncate(limit, spans);
            frame = first_traces(frame, group, selected, pool)?;
        }
        if let Some(piece_rows) = WideRows::piece_rows(self, &frame, partition)
            && let Some(selected) = selected.take()
        {
            metrics.row_group(spans as u64);
            let mut rows =
                WideRows::new(self, frame, group, selected, piece_rows, partition).boxed().await?;
            let batch = rows.next(self, schema, partition).boxed().await?;
            let later = (!rows.is_done()).then(|| LaterRows::Wide(Box::new(rows)));
            return Ok(Some(FoundRows { batch, later, ranks }));
        }
        if let Some(selected) = &mut selected {
            load(&mut frame, &self.columns, selected, metrics).await?;
        }
        match frame.pruned() {
            Some(why) if selected.is_none() => metrics.pruned(why, 1),
            _ => metrics.row_group(spans as u64),
        }
        let Some(selected) = selected else { return Ok(None) };
        if selected.len(frame.len()) >= DIVIDED_ROWS
            && let Some(first) = selected.first(FIRST_ROWS, frame.len())
        {
            let batch = self.batch(&frame, group, &first, schema, pool)?;
            let later = Some(LaterRows::Loaded(Box::new((frame, selected)), group));
            return Ok(Some(FoundRows { batch, later, ranks }));
        }
        let batch = self.batch(&frame, group, &selected, schema, pool)?;
        Ok(Some(FoundRows { batch, later: None, ranks }))
    }

    /// Returns the frame of a row group of `source`, and the spans of the traces to look at. Returns
    /// None if it has none of the wanted traces. Errors: those of the source.
    pub(super) async fn frame_of(
        &self,
        source: SourceRef,
        unit: ScanUnit,
        expected: ColumnNeeds,
        metrics: &ScanMetrics,
        pool: &Pool,
    ) -> Result<Option<(Frame, BooleanBuffer)>> {
        let wanted =
            self.bounds.traces.as_ref().map(|ids| rows_of_traces(ids, &source, unit.group));
        if wanted.as_ref().is_some_and(Vec::is_empty) {
            return Ok(None);
        }
        let mut frame = Frame::new(source, unit.group, None, pool).expecting(expected);
        let excluded = self.sources.excluded_rows(unit.source, frame.source());
        let mut active =
            active_rows(&mut frame, unit.group, self.window, excluded, metrics).await?;
        if let Some(wanted) = wanted {
            active = &active & &bits_of(&wanted, frame.len());
        }
        Ok(Some((frame, active)))
    }

    /// Returns the spans of those `active` traces in which the query finds something. Without a
    /// query, these are all. Errors: those of the query and of the source.
    pub(super) async fn matching_traces(
        &self,
        frame: &mut Frame,
        group: usize,
        active: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<BooleanBuffer> {
        let Some(pipeline) = &self.pipeline else { return Ok(active.clone()) };
        let found = matches_of(pipeline, frame, group, active, metrics).await?;
        let rows = |trace: &TraceMatch| trace.rows.start as usize..trace.rows.end as usize;
        Ok(bits_of(&found.iter().map(rows).collect::<Vec<_>>(), frame.len()))
    }

    /// Returns all columns that the scan may have to read from row group `group` of `source`.
    pub(super) fn needs(&self, source: &SourceRef, group: usize) -> ColumnNeeds {
        let mut needs = ColumnNeeds::default();
        if let Some(filter) = &self.bounds.filter {
            needs = needs_of(filter, source);
        }
        if let Some(pipeline) = &self.pipeline {
            needs.add_all(&SpansetPipeline::from(pipeline.clone()).needs(source));
        }
        if self.rows == SpanRows::LlmCalls {
            needs.add_all(&LlmCalls::needs(source));
        }
        let tested = self.open_conditions(source, group).into_iter();
        let tested = tested.flat_map(Condition::tested_columns);
        tested.chain(&self.columns).for_each(|column| column.add_needs(&mut needs, source));
        needs
    }

    /// Selects the rows of the result from `kept`. `active` has all spans of the traces to look at.
    async fn selected(
        &self,
        frame: &mut Frame,
        group: usize,
        active: &BooleanBuffer,
        mut kept: BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Selection> {
        if let Some(pipeline) = &self.pipeline {
            if self.rows == SpanRows::Matches {
                let found = matches_of(pipeline, frame, group, active, metrics).await?;
                return Ok(spanset_rows(&found));
            }
            kept = &kept & &self.matching_traces(frame, group, active, metrics).await?;
        }
        match self.level {
            FieldLevel::Span => self.span_rows(frame, group, &kept, metrics).await,
            level => entry_rows(frame, level, &kept, metrics).await,
        }
    }

    async fn span_rows(
        &self,
        frame: &mut Frame,
        group: usize,
        kept: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Selection> {
        let load =
            |columns: &[Column]| ColumnNeeds { columns: columns.to_vec(), events: Vec::new() };
        let groups = match self.rows {
            SpanRows::Matches | SpanRows::WholeTraces => return Ok(Selection::of(rows_of(kept))),
            SpanRows::LinkedCalls | SpanRows::PeerCalls => {
                return Ok(Selection::of(Some(Vec::<u32>::new().into())));
            }
            SpanRows::Calls => {
                frame.load(&load(&CALLS), metrics).await?;
                let called = Calls::of(frame)?.called()?;
                return Ok(Selection::of(rows_of(&(kept & &called))));
            }
            SpanRows::LlmCalls => {
                let calls = LlmCalls::read(frame, group, kept, metrics).boxed().await?;
                let rows = chosen(kept, |row| calls.is_call(row));
                return Ok(Selection { llm_calls: Some(calls), ..Selection::of(Some(rows)) });
            }
            SpanRows::Traces => Groups::of_traces(frame, group)?,
            SpanRows::Services => {
                frame.load(&load(&[Column::Service]), metrics).await?;
                Groups::of_services(frame, group)?
            }
        };
        let firsts = chosen(kept, |row| groups.is_first(row));
        Ok(Selection { groups: Some(groups), ..Selection::of(Some(firsts)) })
    }

    /// Returns the selected rows. The columns of the frame must be loaded.
    fn batch(
        &self,
        frame: &Frame,
        group: usize,
        selected: &Selection,
        schema: &SchemaRef,
        pool: &Pool,
    ) -> Result<RecordBatch> {
        let values = |column: &SqlColumn| {
            let values = self.values(column, frame, group, selected)?;
            // The sort keeps a few rows of many row groups.
            if self.best.is_some() { compacted(&values) } else { Ok(values) }
        };
        let arrays = self.columns.iter().map(values).collect::<Result<Vec<_>>>()?;
        let memory = Reservation::new("rows of a SQL scan", pool);
        reserved_batch(schema, arrays, selected.len(frame.len()), memory)
    }

    fn values(
        &self,
        column: &SqlColumn,
        frame: &Frame,
        group: usize,
        selected: &Selection,
    ) -> Result<ArrayRef> {
        let values = column.values(frame, group, selected)?;
        // Arrow would send the texts of deleted traces along.
        if self.sources.deletions().is_empty() { Ok(values) } else { only_own_texts(&values) }
    }
}

/// Returns a batch that carries `memory`. Errors: `Exhausted`.
fn reserved_batch(
    schema: &SchemaRef,
    arrays: Vec<ArrayRef>,
    rows: usize,
    memory: Reservation,
) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    memory.attach(RecordBatch::try_new_with_options(schema.clone(), arrays, &options)?)
}

/// If the result has at least this many spans of one row group, they come in two batches. Most
/// often they are one large trace, and a page can show its first rows while the others are still
/// computed.
const DIVIDED_ROWS: usize = 1 << 17;
/// The number of rows in the first of two batches.
const FIRST_ROWS: usize = 1 << 12;

/// The rows of one row group.
struct FoundRows {
    /// All rows, or only the first ones if there are many.
    batch: RecordBatch,
    later: Option<LaterRows>,
    /// The ranks of all rows in the order of [`SqlScan::best`].
    ranks: Vec<i128>,
}

/// The rows of a row group after its first batch.
enum LaterRows {
    /// The loaded columns and all selected rows, also the [`FIRST_ROWS`], of this row group.
    Loaded(Box<(Frame, Selection)>, usize),
    Wide(Box<WideRows>),
}

impl LaterRows {
    /// Returns the next batch, and true if it is the last. After an error, it can be asked for again.
    async fn next(
        &mut self,
        scan: &SqlScan,
        schema: &SchemaRef,
        partition: &Partition,
    ) -> Result<(RecordBatch, bool)> {
        let watch = Stopwatch::start();
        let (batch, is_last) = match self {
            Self::Loaded(loaded, group) => {
                let ((frame, selected), pool) = (&**loaded, partition.pool());
                let all = frame.attempt(|| scan.batch(frame, *group, selected, schema, pool))?;
                (all.slice(FIRST_ROWS, all.num_rows() - FIRST_ROWS), true)
            }
            Self::Wide(rows) => {
                let batch = rows.next(scan, schema, partition).boxed().await?;
                (batch, rows.is_done())
            }
        };
        partition.metrics.busy(watch.elapsed());
        partition.metrics.output(batch.num_rows());
        Ok((batch, is_last))
    }
}

/// Returns a frame that ends with the last selected trace, so that the other columns are not read for
/// later rows. Returns `frame` if this saves little, or costs another request to a slow store.
/// Errors: `Data`.
fn first_traces(frame: Frame, group: usize, selected: &Selection, pool: &Pool) -> Result<Frame> {
    if selected.groups.is_some() || frame.source().bytes_per_wait() > 0 {
        return Ok(frame);
    }
    let end = selected.end(frame.len());
    let last = Traces::of(&frame, group)?.rows().find(|rows| rows.end >= end);
    Ok(match last.map(|rows| 0..rows.end).filter(|rows| 2 * rows.end < frame.len()) {
        Some(rows) => Frame::new(frame.source().clone(), group, Some(vec![rows]), pool),
        None => frame,
    })
}

/// Returns the matches of `pipeline` among the `active` traces.
async fn matches_of(
    pipeline: &Pipeline,
    frame: &mut Frame,
    group: usize,
    active: &BooleanBuffer,
    metrics: &ScanMetrics,
) -> Result<Vec<TraceMatch>> {
    let pipeline = SpansetPipeline::from(pipeline.clone());
    let found = pipeline.run(frame, group, active, usize::MAX, metrics).await?;
    metrics.traces(found.len() as u64);
    Ok(found)
}

/// Returns the ascending rows that the traces `ids` have in row group `group`.
fn rows_of_traces(ids: &[TraceId], source: &SourceRef, group: usize) -> Vec<Range<usize>> {
    let rows = source.row_groups()[group];
    let own = rows.first_row as usize..(rows.first_row + rows.rows) as usize;
    let of_trace = |id: &TraceId| {
        source.traces().rows_of(u128::from_be_bytes(id.0)).filter(|rows| own.contains(&rows.start))
    };
    // Links name more traces than a row group has. Then it is faster to look up its traces.
    let here = source.traces().traces_in(own.clone());
    let mut wanted: Vec<Range<usize>> =
        match here.filter(|here| here.ends.len() < ids.len() && ids.is_sorted()) {
            Some(here) => (0..here.ends.len())
                .map(|at| TraceId(here.id(at).to_be_bytes()))
                .filter(|id| ids.binary_search(id).is_ok())
                .filter_map(|id| of_trace(&id))
                .collect(),
            None => ids.iter().filter_map(of_trace).collect(),
        };
    wanted.iter_mut().for_each(|rows| *rows = rows.start - own.start..rows.end - own.start);
    wanted.sort_unstable_by_key(|rows| rows.start);
    wanted.dedup();
    wanted
}

fn bits_of(ranges: &[Range<usize>], length: usize) -> BooleanBuffer {
    let mut bits = arrow::array::BooleanBufferBuilder::new(length);
    for range in ranges {
        bits.append_n(range.start - bits.len(), false);
        bits.append_n(range.len(), true);
    }
    bits.append_n(length - bits.len(), false);
    bits.finish()
}

/// Returns the kept rows, or None if all rows are kept.
fn rows_of(kept: &BooleanBuffer) -> Option<UInt32Array> {
    let count = kept.count_set_bits();
    (count < kept.len()).then(|| {
        let mut rows = Vec::with_capacity(count);
        rows.extend(kept.set_indices_u32());
        rows.into()
    })
}

fn chosen(kept: &BooleanBuffer, choose: impl Fn(usize) -> bool) -> UInt32Array {
    UInt32Array::from_iter_values(
        kept.set_indices().filter(|&row| choose(row)).map(|row| row as u32),
    )
}

/// Returns the rows of the spansets of all traces, with the number of the spanset in its trace. A
/// span in several spansets is returned several times.
fn spanset_rows(found: &[TraceMatch]) -> Selection {
    let (mut spans, mut numbers) = (Vec::new(), Vec::new());
    for (number, spanset) in found.iter().flat_map(|trace| trace.spansets.iter().enumerate()) {
        spans.extend_from_slice(&spanset.rows);
        numbers.resize(spans.len(), number as i64);
    }
    Selection { spansets: Some(Int64Array::from(numbers)), ..Selection::of(Some(spans.into())) }
}

/// Returns all events or links of the kept spans.
async fn entry_rows(
    frame: &mut Frame,
    level: FieldLevel,
    kept: &BooleanBuffer,
    metrics: &ScanMetrics,
) -> Result<Selection> {
    let mut needs = ColumnNeeds::default();
    match level {
        FieldLevel::Event => {
            needs.add_field(&FieldRef::Intrinsic(Intrinsic::EventTimeSinceStart), frame.source())
        }
        _ => needs.add(Column::LinkIds),
    }
    frame.load(&needs, metrics).await?;
    let bindings = frame.bindings(kept, level == FieldLevel::Event, level == FieldLevel::Link)?;
    let chosen = if level == FieldLevel::Event { &bindings.events } else { &bindings.links };
    let found: Vec<(u32, u32)> = bindings
        .spans
        .values()
        .iter()
        .zip(chosen)
        .filter_map(|(&span, entry)| Some((span, entry?)))
        .collect();
    let (spans, entries): (Vec<u32>, Vec<u32>) = found.into_iter().unzip();
    Ok(Selection { level, entries: Some(entries.into()), ..Selection::of(Some(spans.into())) })
}

/// **Shape**: batches with the columns of the scan. A batch has rows of one row group, and at most
/// `batch_size` rows. Row groups come newest first, or best first. Rows are in block order: traces
/// are whole, and their spans in pre-order. The calls that links make come in batches of their own.
impl ScanWork for SqlScan {
    fn name(&self) -> &'static str {
        "SqlScanExec"
    }

    fn schema(&self) -> SchemaRef {
        schema_of(&self.columns)
    }

    fn emission(&self) -> EmissionType {
        EmissionType::Incremental
    }

    fn sources(&self) -> &Arc<SourceSet> {
        &self.sources
    }

    fn over(&self, sources: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        Arc::new(Self { sources, ..self.clone() })
    }

    fn in_scan_batch(&self, scan_batch: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        let linked = self.linked.clone().filter(|linked| !linked.reads_all_links);
        Arc::new(Self { sources: scan_batch, linked, ..self.clone() })
    }

    fn substitute(&self) -> Option<Arc<dyn ScanWork>> {
        Some(Arc::new(CallTableScan::of(self)?))
    }

    fn required(&self) -> Required {
        let ids = self.bounds.traces.as_ref();
        Required {
            traces: ids.map(|ids| ids.iter().map(|id| u128::from_be_bytes(id.0)).collect()),
            ..required_by(self.pipeline.as_ref(), index_terms::index_filter(self).as_ref())
        }
    }

    fn required_keys(&self) -> Vec<&str> {
        // Trace ids leave so few blocks that the names of the index segments would cost more than they save.
        if self.bounds.traces.is_some() {
            return Vec::new();
        }
        if self.rows == SpanRows::Matches
            && let Some(FieldExpr::Exists(field)) = &self.bounds.filter
            && let FieldExpr::Field(FieldRef::Attribute { scope: AttributeScope::Span, name }) =
                &**field
        {
            return vec![name.as_str()];
        }
        if self.rows == SpanRows::LlmCalls { candidate_keys() } else { Vec::new() }
    }

    fn span_filters(&self) -> Vec<FieldExpr> {
        // Service graph scans are not pruned: a linked trace need not match the filter.
        if matches!(self.rows, SpanRows::Calls | SpanRows::LinkedCalls | SpanRows::PeerCalls) {
            return Vec::new();
        }
        self.pipeline.iter().flat_map(span_filters_of).chain(self.bounds.filter.clone()).collect()
    }

    fn merged_needs(&self, source: &SourceRef) -> ColumnNeeds {
        let mut needs = self.needs(source, 0);
        let tested = self
            .conditions
            .iter()
            .map(Condition::expression)
            .chain(self.best.iter().map(BestRows::key));
        tested
            .flat_map(RowExpression::columns)
            .for_each(|column| column.add_needs(&mut needs, source));
        match (self.level, self.rows) {
            (FieldLevel::Event, _) => needs.add(Column::Events),
            (FieldLevel::Link, _) | (_, SpanRows::Calls | SpanRows::LinkedCalls) => {
                needs.add(Column::LinkIds)
            }
            (_, SpanRows::LlmCalls) => needs.add_all(&RESPONSES.needs(source)),
            (_, SpanRows::PeerCalls) => needs.add_all(&skein_summary::calls::peer_needs(source)),
            _ => {}
        }
        needs
    }

    fn ends_early(&self) -> bool {
        self.limit.is_some() || self.best.as_ref().is_some_and(BestRows::skips_blocks)
    }

    fn sort_key_max(&self, times: &Ranges, longest_nanos: u64) -> u64 {
        let of_order = self.best.as_ref().and_then(|best| best.key_max(times, longest_nanos));
        // Without such an order, the newest blocks come first.
        let end = seconds_of(ScanWork::window(self)).end;
        of_order.unwrap_or_else(|| times.last_in(&(0..end)).unwrap_or(0))
    }

    fn prefers_missing_durations(&self) -> bool {
        self.best.as_ref().is_some_and(BestRows::prefers_missing_durations)
    }

    fn sort_key_min(&self) -> u64 {
        self.best.as_ref().map_or(0, BestRows::key_min)
    }

    fn sort(&self, sources: &[SourceRef], units: &mut [ScanUnit]) {
        if let Some(best) = &self.best {
            let rank = |unit: &ScanUnit| best.rank_max(&sources[unit.source], unit.group);
            units.sort_by_cached_key(|unit| Reverse(rank(unit)));
        }
    }

    fn window(&self) -> Option<Window> {
        match (self.window, self.bounds.window()) {
            (Some(one), Some(other)) => Some(Window {
                start_seconds: one.start_seconds.max(other.start_seconds),
                end_seconds: one.end_seconds.min(other.end_seconds),
            }),
            (one, other) => one.or(other),
        }
    }

    fn wasted_bytes(&self, source: &SourceRef, group: usize) -> Option<usize> {
        if self.limit.is_none() && self.best.is_none() {
            return None;
        }
        let needs = self.needs(source, group);
        Some(source.read_bytes(group, &needs.columns, &needs.events, None))
    }

    fn describe(&self, _: DisplayFormatType, _: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.columns.iter().map(|column| column.name.as_str()).collect();
        let rows = match (self.level, self.rows) {
            (FieldLevel::Span, SpanRows::Matches) => "Spans".to_owned(),
            (FieldLevel::Span, rows) => format!("{rows:?}"),
            (level, _) => format!("{level:?}s"),
        };
        write!(f, "rows={rows}, columns=[{}], sources=[{}]", names.join(", "), self.sources)?;
        if let Some(pipeline) = &self.pipeline {
            write!(f, ", query=[{pipeline}]")?;
        }
        if let Some(filter) = &self.bounds.filter {
            write!(f, ", filter=[{filter}]")?;
        }
        if let Some(service) = &self.bounds.edges_of {
            write!(f, ", edges_of=[{service}]")?;
        }
        if !self.conditions.is_empty() {
            let texts = self.conditions.iter().map(|it| it.expression().to_string());
            write!(f, ", conditions=[{}]", texts.collect::<Vec<_>>().join(", "))?;
        }
        if let Some(best) = &self.best {
            write!(f, ", best=[{best}]")?;
        }
        if let Some(traces) = &self.bounds.traces {
            write!(f, ", traces={}", traces.len())?;
        }
        if let Some(window) = ScanWork::window(self) {
            write!(f, ", window={}..{}", window.start_seconds, window.end_seconds)?;
        }
        match self.limit {
            Some(limit) => write!(f, ", limit={limit}"),
            None => Ok(()),
        }
    }

    fn finish(self: Arc<Self>, partition: Partition) -> BoxStream<'static, Result<RecordBatch>> {
        remaining_calls(self, partition)
    }

    fn run(self: Arc<Self>, partition: Partition) -> BoxStream<'static, Result<RecordBatch>> {
        let schema = ScanWork::schema(&*self);
        let batch_size = partition.context.session_config().batch_size().max(1);
        let linked = linked_calls(self.clone(), partition.clone());
        // A scan that follows its own links finds its other calls in the same pass.
        let follows_own = self.linked.as_ref().is_some_and(|linked| !linked.reads_all_links);
        if follows_own || self.rows == SpanRows::LinkedCalls {
            return linked;
        }
        let own = stream::once(async move {
            let (scan, own, of_scan) = (self.clone(), partition.clone(), schema.clone());
            let read = move |unit| {
                let (scan, schema, partition) = (scan.clone(), of_scan.clone(), own.clone());
                async move {
                    let watch = Stopwatch::start();
                    let metrics = &*partition.metrics;
                    let found = scan.rows_of(unit, &schema, &partition).await?;
                    metrics.busy(watch.elapsed());
                    metrics.output(found.as_ref().map_or(0, |found| found.batch.num_rows()));
                    Ok(found)
                }
                .boxed()
            };
            let row_groups = partition.row_groups(&*self, read).await?;
            Ok::<_, Error>(batches(self, schema, partition, row_groups))
        });
        // Links come first: other processes keep the listed live spans only for a short time.
        linked
            .chain(own.try_flatten())
            .map_ok(move |batch| stream::iter(slices(Some(batch), batch_size).map(Ok)))
            .try_flatten()
            .boxed()
    }
}

/// Returns the rows of `row_groups` until the limit of the scan is reached. Later rows are not
/// computed, and later row groups are not read unless they were read ahead.
fn batches(
    scan: Arc<SqlScan>,
    schema: SchemaRef,
    partition: Partition,
    row_groups: ReadAhead<ScanUnit, Option<FoundRows>>,
) -> BoxStream<'static, Result<RecordBatch>> {
    let left = scan.limit.unwrap_or(usize::MAX);
    let state = (left, row_groups, None::<LaterRows>, (scan, schema, partition));
    stream::try_unfold(state, |(mut left, mut row_groups, mut later, fixed)| async move {
        let (scan, schema, partition) = &fixed;
        while left > 0 {
            let batch = if let Some(mut rows) = later.take() {
                let (batch, is_last) = match rows.next(scan, schema, partition).await {
                    // Row groups that were read ahead may have taken the memory. So drop them and
                    // try once more.
                    Err(error) if error.kind() == ErrorKind::Exhausted => {
                        row_groups.one_by_one();
                        rows.next(scan, schema, partition).await?
                    }
                    next => next?,
                };
                later = (!is_last).then_some(rows);
                batch
            } else {
                match row_groups.next().await? {
                    Some(Some(found)) => {
                        // Count the ranks only now. A row group that was read ahead may be dropped
                        // and read again.
                        scan.best.iter().for_each(|best| best.note(&found.ranks));
                        later = found.later;
                        found.batch
                    }
                    Some(None) => continue,
                    None => break,
                }
            };
            left = left.saturating_sub(batch.num_rows());
            return Ok(Some((batch, (left, row_groups, later, fixed))));
        }
        Ok(None)
    })
    .boxed()
}

/// Splits `batch` into slices of at most `size` rows without copying.
pub(super) fn slices(batch: Option<RecordBatch>, size: usize) -> impl Iterator<Item = RecordBatch> {
    batch.into_iter().flat_map(move |batch| {
        (0..batch.num_rows())
            .step_by(size)
            .map(move |from| batch.slice(from, size.min(batch.num_rows() - from)))
            .collect::<Vec<_>>()
    })
}
