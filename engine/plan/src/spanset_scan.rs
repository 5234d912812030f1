//! The leaf of a search, shown as `SpansetScanExec`. It runs the filters and the spanset pipeline
//! over row groups.
//!
//! Row groups are ruled out as early as possible: by time window, by the traces that were already
//! found ([`NewestBound`]), and by resources, statistics and bloom filters while the pipeline loads
//! columns.
//!
//! A search for the longest traces works in the same way, with durations in the place of starts. It
//! begins with the row group that can have the longest trace.

use std::{
    cmp::Reverse,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use arrow::{buffer::BooleanBuffer, datatypes::SchemaRef, record_batch::RecordBatch};
use datafusion::physical_plan::{DisplayFormatType, execution_plan::EmissionType};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use skein_base::{clock::Stopwatch, error::Result, memory::Reservation, stop, time::Window};
use skein_catalog::ranges::Ranges;
use skein_eval::{
    ColumnNeeds, Frame, active_rows,
    spansets::{Spanset, SpansetPipeline, TraceMatch},
};
use skein_query::{
    TraceOrder,
    progress::{mark, with_mark},
};
use skein_source::{
    SourceRef,
    indexed::{Required, seconds_of},
    set::{ScanUnit, SourceSet},
    split::SplitTraces,
    stats::{Pruned, ScanMetrics},
};
use skein_spans::{
    TraceId,
    schema::Column,
    value::{key_value, key_value_bytes},
};
use skein_traceql::FieldExpr;

use super::{
    matches::{self, MatchedSpanset, MatchedTrace},
    read_ahead::ReadAhead,
    required::{required_by, span_filters_of},
    scan::{Partition, ScanWork},
    scan_batches::latest_start,
};
use crate::pace::timer_of;

/// The smallest sort key of a trace that can still be in the answer. The node that keeps the first
/// traces raises it, so that scans below skip row groups. It starts at zero, so a scan
/// without such a node reads everything. Processes of a cluster do not share it; this costs time
/// but changes no answer.
#[derive(Debug, Default)]
pub struct NewestBound(AtomicU64);

impl NewestBound {
    /// Excludes all traces whose sort key is below `key`.
    pub fn raise(&self, key: u64) {
        self.0.fetch_max(key, Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Limits which traces a scan returns and how many of their spans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanLimits {
    /// Only traces in this window are returned. None returns all.
    pub window: Option<Window>,
    /// The most traces per row group. These are the first ones in `order`.
    pub traces: usize,
    /// The order of the answer.
    pub order: TraceOrder,
    /// The most spans to keep per spanset.
    pub spans_per_spanset: usize,
}

impl ScanLimits {
    /// Returns all spans of all traces.
    pub const NONE: Self = Self {
        window: None,
        traces: usize::MAX,
        order: TraceOrder::Newest,
        spans_per_spanset: usize::MAX,
    };
}

/// Writes the limits in words, and leaves out those that are not set.
impl fmt::Display for ScanLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.window {
            Some(Window { start_seconds, end_seconds }) => {
                write!(f, "window={start_seconds} to {end_seconds} s")?
            }
            None => f.write_str("window=all")?,
        }
        for (name, limit) in
            [("traces_per_row_group", self.traces), ("spans_per_spanset", self.spans_per_spanset)]
        {
            if limit < usize::MAX {
                write!(f, ", {name}={limit}")?;
            }
        }
        f.write_str(self.order.remark())
    }
}

/// Finds the spansets of a search in row groups.
///
/// **Shape**: one batch of [`matches::schema`] per row group, newest row group first. A batch is
/// empty if nothing matches, and most row groups that their index rules out get none. If the run has
/// a [`Pace`], each batch says how many row groups of its partition are done ([`row_groups_in`]). A
/// partition ends early if its remaining row groups are older than the [`NewestBound`]. No trace is
/// split between two batches. **Memory**: the columns of the row groups being read, and their
/// matches.
#[derive(Debug, Clone)]
pub struct SpansetWork {
    sources: Arc<SourceSet>,
    pipeline: SpansetPipeline,
    limits: ScanLimits,
    bound: Arc<NewestBound>,
}

impl SpansetWork {
    /// Runs a pipeline over `sources`. A [`Pipeline`](skein_traceql::ast::Pipeline) that no rule
    /// has changed is evaluated in the order in which it is written.
    pub fn new(
        sources: Arc<SourceSet>,
        pipeline: impl Into<SpansetPipeline>,
        limits: ScanLimits,
    ) -> Self {
        Self { sources, pipeline: pipeline.into(), limits, bound: Arc::default() }
    }

    /// Returns the pipeline, with the order and method of its filters.
    pub fn pipeline(&self) -> &SpansetPipeline {
        &self.pipeline
    }

    /// Returns the limits of the scan.
    pub fn limits(&self) -> ScanLimits {
        self.limits
    }

    /// Returns the bound that ends the scan early.
    pub fn bound(&self) -> &Arc<NewestBound> {
        &self.bound
    }
}

/// How many matches are described before their memory is reserved.
const TRACES_AT_ONCE: usize = 256;

/// The most row groups that are skipped while a batch waits. Its matches may end the search.
const SKIPPED_AT_ONCE: usize = 32;

/// The name of the number in the metadata of a batch that says how many row groups of the partition
/// are done.
const ROW_GROUPS: &str = "row_groups";

/// Returns how many row groups of its partition `batch` and the batches before it cover. Returns
/// None if the batch has no mark.
pub(super) fn row_groups_in(batch: &RecordBatch) -> Option<usize> {
    usize::try_from(mark(batch, ROW_GROUPS)?).ok()
}

impl SpansetWork {
    /// Returns true if no trace of a row group can be in the answer any more.
    fn is_below_bound(&self, sources: &[SourceRef], unit: &ScanUnit) -> bool {
        self.group_key_max(&sources[unit.source], unit) < self.bound.get()
    }

    /// Returns a number that no sort key in a row group of `source` exceeds.
    fn group_key_max(&self, source: &SourceRef, unit: &ScanUnit) -> u64 {
        if self.limits.order.is_newest() {
            return unit.newest;
        }
        let rows = source.row_groups()[unit.group];
        match source.int_range(unit.group, Column::TraceDuration) {
            Some(nanos) => (*nanos.end()).max(0) as u64,
            None => rows.trace_end_max.saturating_sub(rows.trace_start_min),
        }
    }

    /// Returns the matches of a row group that come first in the order of the answer.
    async fn first_matches(
        &self,
        frame: &mut Frame,
        group: usize,
        mut active: BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Vec<TraceMatch>> {
        if self.limits.order.is_newest() {
            // Rows lie newest first, so the pipeline can stop at the limit.
            return self.pipeline.run(frame, group, &active, self.limits.traces, metrics).await;
        }
        let needs = ColumnNeeds { columns: vec![Column::TraceDuration], events: Vec::new() };
        // Once the answer is full, most traces are too short and need no spansets.
        let least = self.bound.get() as i64;
        if least > 0 && active.count_set_bits() > 0 {
            frame.load(&needs, metrics).await?;
            let nanos = frame.ints(Column::TraceDuration)?.values();
            active = &active & &BooleanBuffer::collect_bool(nanos.len(), |row| nanos[row] >= least);
        }
        let mut found = self.pipeline.run(frame, group, &active, usize::MAX, metrics).await?;
        if !found.is_empty() {
            frame.load(&needs, metrics).await?;
            let nanos = frame.ints(Column::TraceDuration)?.values();
            found.sort_unstable_by_key(|trace| {
                (Reverse(nanos[trace.rows.start as usize].max(0)), trace.id)
            });
            found.truncate(self.limits.traces);
        }
        Ok(found)
    }

    /// Returns the batches of `units`.
    fn batches(
        self: Arc<Self>,
        units: ReadAhead<ScanUnit, RecordBatch>,
        partition: Partition,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let is_paced = timer_of(&partition.context).is_some();
        stream::try_unfold(
            (self, units, partition.metrics),
            move |(work, mut units, metrics)| async move {
                let Some(mut batch) = work.next_batch(&mut units, &metrics).await? else {
                    return Ok(None);
                };
                if is_paced {
                    batch = with_mark(batch, ROW_GROUPS, units.done() as u64)?;
                }
                Ok(Some((batch, (work, units, metrics))))
            },
        )
        .boxed()
    }

    /// Returns the batch of the next row group. Drops row groups that are below the bound, and skips
    /// the following ones if their index rules them out. An empty batch for each of a thousand small
    /// blocks would cost more than the search itself.
    async fn next_batch(
        &self,
        units: &mut ReadAhead<ScanUnit, RecordBatch>,
        metrics: &ScanMetrics,
    ) -> Result<Option<RecordBatch>> {
        let sources = self.sources.sources().await?;
        let dropped = units.drop_last(|unit| self.is_below_bound(sources, unit));
        metrics.pruned(Pruned::Limit, dropped as u64);
        let batch = units.next().await?;
        units.skip_next(SKIPPED_AT_ONCE, |unit| {
            let why = self.pipeline.ruled_out_by_index(&sources[unit.source], unit.group);
            why.inspect(|&why| metrics.pruned(why, 1)).is_some()
        });
        Ok(batch)
    }

    /// Returns the matches of a row group as a batch that carries their memory reservation.
    async fn batch(&self, unit: ScanUnit, partition: &Partition) -> Result<RecordBatch> {
        let watch = Stopwatch::start();
        let held = Reservation::new("row group matches", partition.pool());
        let traces = self.matches_of(unit, &held, partition).await?;
        let batch = if traces.is_empty() {
            matches::none()
        } else {
            held.attach(matches::to_batch(&traces)?)?
        };
        partition.metrics.busy(watch.elapsed());
        partition.metrics.output(batch.num_rows());
        Ok(batch)
    }

    /// Returns the matches of a row group. `held` reserves their memory.
    async fn matches_of(
        &self,
        unit: ScanUnit,
        held: &Reservation,
        partition: &Partition,
    ) -> Result<Vec<MatchedTrace>> {
        stop::check()?;
        let metrics = &*partition.metrics;
        let sources = self.sources.sources().await?;
        // Other row groups have filled the answer already, so this one is not read at all.
        if self.is_below_bound(sources, &unit) {
            metrics.pruned(Pruned::Limit, 1);
            return Ok(Vec::new());
        }
        let source: SourceRef = sources[unit.source].clone();
        let mut expected = self.pipeline.needs(&source);
        expected.add(Column::TraceStart);
        if !self.limits.order.is_newest() {
            expected.add(Column::TraceDuration);
        }
        let mut frame = Frame::new(source, unit.group, None, partition.pool()).expecting(expected);
        let excluded = self.sources.excluded_rows(unit.source, frame.source());
        let active =
            active_rows(&mut frame, unit.group, self.limits.window, excluded, metrics).await?;
        // No row is left if a merged source has all traces of this row group, or if the window
        // excludes them. The reason `SplitTraces` is never shown for the second case: the window
        // check has then read a column, so `Frame::pruned` returns no reason.
        if active.count_set_bits() == 0 {
            frame.rule_out(Pruned::SplitTraces);
        }
        let found = self.first_matches(&mut frame, unit.group, active, metrics).await?;
        match frame.pruned() {
            Some(why) if found.is_empty() => metrics.pruned(why, 1),
            _ => metrics.row_group(frame.len() as u64),
        }
        if found.is_empty() {
            return Ok(Vec::new());
        }
        metrics.traces(found.len() as u64);
        if !frame.source().traces().has_starts() {
            let needs = ColumnNeeds { columns: vec![Column::TraceStart], events: Vec::new() };
            frame.load(&needs, metrics).await?;
        }
        // The bound may have risen while this row group was read. Matches below the bound cannot be
        // in the answer any more.
        let bound = self.bound.get();
        let mut traces = Vec::with_capacity(found.len());
        for found in found.chunks(TRACES_AT_ONCE) {
            // Each spanset gets a copy of its attributes here, and another one in the batch.
            let spansets = found.iter().flat_map(|found| &found.spansets);
            let attributes = spansets.flat_map(|spanset| &spanset.attributes);
            held.grow(attributes.map(|(key, value)| key_value_bytes(key, value)).sum())?;
            let described = found
                .iter()
                .map(|found| self.describe_match(&frame, unit, found))
                .collect::<Result<Vec<_>>>()?;
            let described = described.into_iter().filter(|trace| trace.sort_key >= bound);
            let before = traces.len();
            traces.extend(described);
            held.grow(traces[before..].iter().map(MatchedTrace::memory_bytes).sum())?;
        }
        Ok(traces)
    }

    fn describe_match(
        &self,
        frame: &Frame,
        unit: ScanUnit,
        found: &TraceMatch,
    ) -> Result<MatchedTrace> {
        let first = found.rows.start as usize;
        let spanset = |spanset: &Spanset| MatchedSpanset {
            matched: spanset.rows.len() as u32,
            span_rows: spanset.rows.iter().copied().take(self.limits.spans_per_spanset).collect(),
            attributes: spanset
                .attributes
                .iter()
                .map(|(key, value)| key_value(key, value))
                .collect(),
        };
        let rows = frame.first_row() + first..frame.first_row() + found.rows.end as usize;
        let in_index = frame.source().traces().traces_in(rows).and_then(|it| it.starts?.first());
        let start_unix_nano = match in_index {
            Some(&start) => start as u64,
            None => frame.ints(Column::TraceStart)?.value(first) as u64,
        };
        let sort_key = match self.limits.order {
            TraceOrder::Newest => start_unix_nano,
            TraceOrder::Longest => frame.ints(Column::TraceDuration)?.value(first).max(0) as u64,
        };
        Ok(MatchedTrace {
            start_unix_nano,
            sort_key,
            id: TraceId(found.id.to_be_bytes()),
            source: self.sources.number_of(unit.source) as u32,
            group: unit.group as u32,
            first_row: found.rows.start,
            rows: found.rows.len() as u32,
            spansets: found.spansets.iter().map(spanset).collect(),
        })
    }
}

impl ScanWork for SpansetWork {
    fn name(&self) -> &'static str {
        "SpansetScanExec"
    }

    fn schema(&self) -> SchemaRef {
        matches::schema()
    }

    fn emission(&self) -> EmissionType {
        EmissionType::Incremental
    }

    fn sources(&self) -> &Arc<SourceSet> {
        &self.sources
    }

    fn over(&self, sources: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        Arc::new(Self { sources, bound: Arc::default(), ..self.clone() })
    }

    fn in_scan_batch(&self, sources: Arc<SourceSet>) -> Arc<dyn ScanWork> {
        Arc::new(Self { sources, ..self.clone() })
    }

    fn required(&self) -> Required {
        required_by(Some(self.pipeline.pipeline()), None)
    }

    fn span_filters(&self) -> Vec<FieldExpr> {
        span_filters_of(self.pipeline.pipeline())
    }

    fn merged_needs(&self, source: &SourceRef) -> ColumnNeeds {
        self.pipeline.needs(source)
    }

    fn split_key_max(&self, split: &SplitTraces, trace: usize) -> u64 {
        let (start, end) = split.times(trace);
        if self.limits.order.is_newest() { split.start_max(trace) } else { end - start }
    }

    fn ends_early(&self) -> bool {
        self.limits.traces < usize::MAX
    }

    fn sort_key_max(&self, times: &Ranges, longest_nanos: u64) -> u64 {
        match self.limits.order {
            TraceOrder::Newest => latest_start(times, &seconds_of(self.limits.window)),
            TraceOrder::Longest => longest_nanos,
        }
    }

    fn sort_key_min(&self) -> u64 {
        self.bound.get()
    }

    fn window(&self) -> Option<Window> {
        self.limits.window
    }

    fn wasted_bytes(&self, source: &SourceRef, group: usize) -> Option<usize> {
        let needs = self.pipeline.needs(source);
        self.ends_early().then(|| source.read_bytes(group, &needs.columns, &needs.events, None))
    }

    fn sort(&self, sources: &[SourceRef], units: &mut [ScanUnit]) {
        if !self.limits.order.is_newest() {
            units.sort_by_cached_key(|unit| {
                Reverse(self.group_key_max(&sources[unit.source], unit))
            });
        }
    }

    fn describe(
        &self,
        form: DisplayFormatType,
        partitions: usize,
        f: &mut fmt::Formatter<'_>,
    ) -> fmt::Result {
        write!(
            f,
            "query=[{}], sources=[{}], partitions={partitions}",
            self.pipeline, self.sources
        )?;
        match form {
            DisplayFormatType::Verbose => {
                write!(f, ", {}, filters=[{}]", self.limits, self.pipeline.describe_filters())
            }
            _ => Ok(()),
        }
    }

    fn run(self: Arc<Self>, partition: Partition) -> BoxStream<'static, Result<RecordBatch>> {
        stream::once(async move {
            let (work, own) = (self.clone(), partition.clone());
            let read = move |unit| {
                let (work, partition) = (work.clone(), own.clone());
                async move { work.batch(unit, &partition).await }.boxed()
            };
            let units = partition.row_groups(&*self, read).await;
            units.map(|units| self.batches(units, partition))
        })
        .try_flatten()
        .boxed()
    }
}
