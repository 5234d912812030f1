//! Counts spans by reading their rows. A metrics query would build the labels of thousands of
//! series for each row group, and evict the series of dashboards from the cache.

use std::sync::Arc;

use arrow::array::{Array, StringArray};
use futures::{StreamExt, TryStreamExt, stream};
use skein_base::{
    error::{Error, Result},
    memory::{Pool, Reservation},
    stop::{self, spawned},
    time::intervals::Intervals,
};
use skein_catalog::ranges::Ranges;
use skein_eval::{ColumnNeeds, Frame, active_rows, vector::Vector};
use skein_series::{
    codes::Codes,
    numbers::{Bucketing, Numbers},
    traces::FrameTraces,
};
use skein_source::{
    SourceRef,
    indexed::{Required, seconds_of},
    set::{ScanUnit, SourceSet, scan_units},
    stats::ScanMetrics,
};
use skein_spans::{read::Texts, schema::Column, value::Value};
use skein_traceql::{AttributeScope, FieldRef, Intrinsic, Status};

use super::{
    cells::{Cell, cell_of},
    sort::sorted_by_code,
    table::CountTable,
};
use crate::{analysis::Analysis, memory::pool_of};

/// The bits for the number of a service or name within a row group.
const CODE_BITS: u32 = 24;
/// The memory of a span while it is counted: its key twice, three codes, its bucket and a counter of
/// the sort.
const SPAN_BYTES: usize = 34;

/// Up to these limits, scanning indexed blocks costs about as much as the metrics queries do with
/// rollups, and far less than they do for a tenant that has too many operations for rollups.
const SCANNED_SPANS_MAX: u64 = 2_000_000;
const SCANNED_BLOCKS_MAX: usize = 32;

/// Returns an upper bound of the spans in `intervals`, or None if some of them may be unindexed.
/// Errors: those of the sources, `Exhausted`.
pub(super) async fn spans_if_all_indexed(
    analysis: &Analysis,
    intervals: Intervals,
) -> Result<Option<u64>> {
    let sources = analysis.unmerged().await?;
    let seconds = seconds_of(Some(intervals.window()));
    let split = sources.split_traces().await?;
    let has_split_traces = !split.within(&Ranges::from_iter([seconds.clone()]), None).is_empty();
    let (unindexed, _) = scan_units(sources.sources().await?, Some(intervals.window()));
    if has_split_traces || !unindexed.is_empty() {
        return Ok(None);
    }
    let segments = sources.indexed().into_iter().flat_map(|part| &part.segments);
    Ok(Some(segments.filter(|it| it.times.overlaps(&seconds)).map(|it| it.totals.spans).sum()))
}

/// If the indexed blocks of `intervals` are few and small, adds their spans and returns their number in
/// each interval. `spans` is at least the number of all spans in `intervals`.
/// Errors: those of the sources, `Exhausted`.
pub(super) async fn count_few_indexed(
    analysis: &Analysis,
    intervals: Intervals,
    spans: u64,
    table: &mut CountTable,
) -> Result<Option<Vec<u64>>> {
    let sources = analysis.unmerged().await?;
    let Some(part) = sources.indexed() else { return Ok(Some(vec![0; intervals.count()])) };
    if spans > SCANNED_SPANS_MAX {
        return Ok(None);
    }
    let seconds = seconds_of(Some(intervals.window()));
    let mut segments = part.segments.clone();
    segments.retain(|segment| segment.times.overlaps(&seconds));
    let mut blocks = sources.blocks_of(&segments, seconds.clone(), &Required::default()).await?;
    blocks.retain(|block| block.visible.block.times.overlaps(&seconds));
    // Downsampling has dropped spans that the rollups still count.
    let is_downsampled = sources.last_downsampled_second(&seconds).is_some();
    if blocks.len() > SCANNED_BLOCKS_MAX || is_downsampled {
        return Ok(None);
    }
    let set = sources.scan_batch(blocks, 0).await?;
    Ok(Some(count_open(analysis, &set, intervals, table).await?))
}

/// Adds the unindexed spans that start in `intervals`. Errors: those of the sources, `Exhausted`.
pub(super) async fn count_unindexed(
    analysis: &Analysis,
    intervals: Intervals,
    table: &mut CountTable,
) -> Result<()> {
    let (sources, pool) = (analysis.unmerged().await?, pool_of(&analysis.context));
    count_open(analysis, sources, intervals, table).await?;
    let split = sources.split_traces().await?;
    let traces = split.within(&Ranges::from_iter([seconds_of(Some(intervals.window()))]), None);
    let projection = |source: &SourceRef| needs(source).into();
    for batch in split.batches(&traces, &projection, &pool) {
        let merged = sources.merge_batch(&batch, &projection, &analysis.metrics, &pool).await?;
        count_open(analysis, &merged, intervals, table).await?;
    }
    Ok(())
}

/// Adds the spans of the open sources of `set`, and returns their number in each interval.
async fn count_open(
    analysis: &Analysis,
    set: &Arc<SourceSet>,
    intervals: Intervals,
    table: &mut CountTable,
) -> Result<Vec<u64>> {
    let (mut reads, pool) = (Vec::new(), pool_of(&analysis.context));
    for unit in scan_units(set.sources().await?, Some(intervals.window())).0 {
        let metrics = analysis.metrics.clone();
        reads.push(spawned(SortedSpans::read(set.clone(), unit, intervals, metrics, pool.clone())));
    }
    let mut groups = stream::iter(reads).buffered(analysis.reads_at_once());
    let mut totals = vec![0_u64; intervals.count()];
    while let Some(group) = groups.try_next().await? {
        group.add_to(table);
        table.settle()?;
        totals.iter_mut().zip(&group.totals).for_each(|(total, spans)| *total += spans);
    }
    Ok(totals)
}

fn fields() -> [FieldRef; 4] {
    [
        FieldRef::Attribute { scope: AttributeScope::Resource, name: "service.name".to_owned() },
        FieldRef::Intrinsic(Intrinsic::Name),
        FieldRef::Intrinsic(Intrinsic::Status),
        FieldRef::Intrinsic(Intrinsic::Duration),
    ]
}

fn needs(source: &SourceRef) -> ColumnNeeds {
    let mut needs = ColumnNeeds::default();
    FrameTraces::add_needs(&mut needs, source);
    needs.add(Column::StartOffset);
    fields().iter().for_each(|field| needs.add_field(field, source));
    needs
}

/// The spans of a row group.
#[derive(Default)]
struct SortedSpans {
    services: Vec<Value>,
    /// None if no span counts.
    names: Option<Arc<StringArray>>,
    /// For each span, the bits of its service, its name and its cell. They are in the order of services
    /// and names.
    keys: Vec<u64>,
    /// The spans of each interval, including those that are too short for a bucket.
    totals: Vec<u64>,
    _memory: Reservation,
}

impl SortedSpans {
    async fn read(
        set: Arc<SourceSet>,
        unit: ScanUnit,
        intervals: Intervals,
        metrics: Arc<ScanMetrics>,
        pool: Pool,
    ) -> Result<Self> {
        stop::check()?;
        let source = &set.sources().await?[unit.source];
        let mut frame = Frame::new(source.clone(), unit.group, None, &pool);
        let excluded = set.excluded_rows(unit.source, source);
        let active = active_rows(&mut frame, unit.group, None, excluded, &metrics).await?;
        if active.count_set_bits() == 0 {
            return Ok(Self::default());
        }
        frame.load(&needs(source), &metrics).await?;
        metrics.row_group(frame.len() as u64);
        let memory = Reservation::new("analysis counts and traces", &pool);
        memory.grow(frame.len() * SPAN_BYTES)?;

        let [services, names, statuses, durations] = fields().map(|field| frame.vector(&field));
        let [services, statuses] = [services?, statuses?].map(|it| Codes::of(&it));
        let (name_codes, names) = name_codes(&names?);
        if services.values.len().max(names.len()) > 1 << CODE_BITS {
            return Err(Error::exhausted("a row group has too many span names to analyse"));
        }
        let error = statuses.values.iter().position(|it| *it == Value::Status(Status::Error));
        let buckets: Vec<Option<u8>> =
            Numbers::of(durations?).map(|it| Bucketing::Powers.bucket(it?).map(|it| it as u8));
        let (traces, offsets) =
            (FrameTraces::of(&frame)?, frame.ints(Column::StartOffset)?.values());
        let (mut finder, mut keys) = (intervals.finder(), Vec::with_capacity(frame.len()));
        let mut totals = vec![0_u64; intervals.count()];
        for (trace_start, rows) in traces.iter() {
            for row in rows.filter(|&row| active.value(row)) {
                let step = finder.find(trace_start.wrapping_add(offsets[row]) as u64);
                let Some(step) = step else { continue };
                totals[step as usize] += 1;
                let Some(bucket) = buckets[row] else { continue };
                let failed = Some(statuses.rows[row] as usize) == error;
                let operation =
                    u64::from(services.rows[row]) << CODE_BITS | u64::from(name_codes[row]);
                let cell = cell_of(step as usize, failed, usize::from(bucket));
                keys.push(operation << Cell::BITS | u64::from(cell));
            }
        }
        keys = sorted_by_code(&keys, names.len(), name_of);
        keys = sorted_by_code(&keys, services.values.len(), service_of);
        Ok(Self { services: services.values, names: Some(names), keys, totals, _memory: memory })
    }

    fn add_to(&self, table: &mut CountTable) {
        let Some(names) = &self.names else { return };
        for keys in self.keys.chunk_by(|&a, &b| service_of(a) == service_of(b)) {
            let service = table.service(text(&self.services[service_of(keys[0])]).into());
            for keys in keys.chunk_by(|&a, &b| name_of(a) == name_of(b)) {
                let cells = service.operation(names.value(name_of(keys[0])));
                cells.add_spans(keys.iter().map(|&key| key as Cell));
            }
        }
    }
}

fn service_of(key: u64) -> usize {
    (key >> (CODE_BITS + Cell::BITS)) as usize
}

fn name_of(key: u64) -> usize {
    (key >> Cell::BITS) as usize % (1 << CODE_BITS)
}

/// Returns for each row the position of its name, and the names. They need not be distinct, so the
/// dictionary of a row group serves as it is.
fn name_codes(vector: &Vector) -> (Vec<u32>, Arc<StringArray>) {
    if let Vector::Text(Texts::Dictionary(dictionary, names), _) = vector
        && dictionary.keys().null_count() == 0
        && names.len() <= dictionary.len()
    {
        let codes = dictionary.keys().values().iter().map(|&key| key as u32);
        return (codes.collect(), names.clone());
    }
    let Codes { rows, values } = Codes::of(vector);
    (rows, Arc::new(StringArray::from_iter_values(values.iter().map(text))))
}

fn text(value: &Value) -> &str {
    match value {
        Value::String(text) => text,
        _ => "",
    }
}
