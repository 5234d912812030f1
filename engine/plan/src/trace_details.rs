//! `TraceDetailsExec` fetches the fields that a search shows, only for the traces in the answer.

use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{Arc, LazyLock},
};

use arrow::{
    array::{ArrayRef, BinaryArray, FixedSizeBinaryBuilder, Int64Array, StringArray, UInt64Array},
    datatypes::{DataType, Field, Schema, SchemaRef},
    record_batch::RecordBatch,
};
use datafusion::{
    common::Result as DataFusionResult,
    execution::TaskContext,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
        execution_plan::EmissionType, stream::RecordBatchStreamAdapter,
    },
};
use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use prost::Message;
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    memory::Pool,
    memory::Reservation,
    stop::spawned,
};
use skein_eval::{
    ColumnNeeds, Frame,
    attributes::{ShownField, shown_fields},
    text::Place,
};
use skein_proto::{otlp::common::v1::KeyValue, tempo};
use skein_query::progress::{reached, with_reached};
use skein_source::{SourceRef, read::place_of, set::SourceSet, stats::ScanMetrics};
use skein_spans::{
    SpanId,
    schema::Column,
    value::{key_value, key_value_bytes},
};
use skein_traceql::{FieldRef, Intrinsic, Pipeline};

use super::{
    matches::{self, MatchedTrace},
    node::{counted_node, unary_node},
    properties,
};
use crate::memory::{PARTITION_BYTES, fitting_partitions, pool_of};

/// The memory of a result, as a multiple of its encoded size. It is in memory in two forms at once:
/// encoded, and as a struct that takes twice as much.
const DECODED_AND_ENCODED_FACTOR: usize = 3;

/// The root service that is shown if the root span of a trace is not known. Tempo shows the same
/// text.
pub const NO_ROOT: &str = "<root span not yet received>";

static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
    Arc::new(Schema::new(vec![
        Field::new("trace_id", DataType::FixedSizeBinary(16), false),
        Field::new("root_service_name", DataType::Utf8, false),
        Field::new("root_name", DataType::Utf8, false),
        Field::new("trace_start_unix_nano", DataType::UInt64, false),
        Field::new("trace_duration_nanos", DataType::Int64, false),
        Field::new("metadata", DataType::Binary, false),
    ]))
});

/// Fetches root names, times, service counts, and the spans and attributes of spansets, only for
/// the traces of its input.
///
/// **Shape**: one batch per input batch, with one row per trace, in input order. `metadata` is a
/// `tempopb.TraceSearchMetadata` message. Progress marks of the input are passed on ([`reached`]).
/// **Cost**: for each batch, one read per row group that has a trace of this batch. **Memory**: the
/// results of a batch.
#[derive(Debug)]
pub struct TraceDetailsExec {
    input: Arc<dyn ExecutionPlan>,
    sources: Arc<SourceSet>,
    pipeline: Pipeline,
    metrics: Arc<ScanMetrics>,
    properties: Arc<PlanProperties>,
}

impl TraceDetailsExec {
    /// Adds details to the traces of `input`, which come from `sources`, for a search with
    /// `pipeline`.
    pub fn new(input: Arc<dyn ExecutionPlan>, sources: Arc<SourceSet>, pipeline: Pipeline) -> Self {
        Self {
            input,
            sources,
            pipeline,
            metrics: Arc::default(),
            properties: properties(SCHEMA.clone(), 1, EmissionType::Final),
        }
    }

    /// Returns the sources.
    pub fn sources(&self) -> &Arc<SourceSet> {
        &self.sources
    }

    /// Returns the pipeline.
    pub fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }
}

/// Returns the schema of the results, with one row per trace.
pub fn schema() -> SchemaRef {
    SCHEMA.clone()
}

/// Lists the fields that a search with `pipeline` shows.
pub fn describe_shown(pipeline: &Pipeline) -> String {
    shown_fields(pipeline)
        .iter()
        .map(|shown| shown.field.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

/// Converts a result batch to search results. Errors: `Internal` if the batch has other columns.
pub fn search_results(batch: &RecordBatch) -> Result<Vec<tempo::TraceSearchMetadata>> {
    let column = batch
        .column_by_name("metadata")
        .ok_or_else(|| Error::internal("a batch has no search results"))?;
    let messages: &BinaryArray = arrow::array::AsArray::as_binary_opt(column)
        .ok_or_else(|| Error::internal("the search result column has an unexpected type"))?;
    let decode = |message| {
        tempo::TraceSearchMetadata::decode(message)
            .map_err(|e| Error::internal("reading search results").with_source(e))
    };
    messages.iter().flatten().map(decode).collect()
}

/// Returns the size of the rows of a result batch. Its buffers can be far larger: they grow by doubling,
/// and each buffer of a received batch reports the size of the whole message. Errors: `Internal`.
pub(super) fn result_bytes(batch: &RecordBatch) -> Result<usize> {
    let mut bytes = 0;
    for column in batch.columns() {
        bytes += column.to_data().get_slice_memory_size()?;
    }
    Ok(bytes)
}

/// Returns the duration of each trace of a result batch in nanoseconds. Errors: `Internal` if the
/// batch has other columns.
pub(super) fn trace_durations(batch: &RecordBatch) -> Result<&[i64]> {
    let durations: &Int64Array = batch
        .column_by_name("trace_duration_nanos")
        .and_then(|column| column.as_any().downcast_ref())
        .ok_or_else(|| Error::internal("search results have no durations"))?;
    Ok(durations.values())
}

/// How many row groups are read at the same time if the store is slow to answer.
const GROUPS_AT_ONCE: usize = 64;

/// From this many row groups on, they are read on several CPUs. For fewer, starting tasks would
/// cost more than it saves.
const GROUPS_FOR_TASKS: usize = 32;

/// The matches of one input batch, and the settings with which they are described.
struct Matches {
    traces: Vec<MatchedTrace>,
    shown: Vec<ShownField>,
    /// The fields of `contains()`. The places in which their texts were found are shown too.
    texts: Vec<FieldRef>,
    metrics: Arc<ScanMetrics>,
    held: Reservation,
}

/// Returns the details of `traces`.
async fn details(
    traces: Vec<MatchedTrace>,
    sources: &SourceSet,
    pipeline: &Pipeline,
    metrics: Arc<ScanMetrics>,
    context: &TaskContext,
) -> Result<RecordBatch> {
    let pool = &pool_of(context);
    let held = Reservation::new("trace details", pool);
    held.grow(traces.iter().map(MatchedTrace::memory_bytes).sum())?;
    let mut rows: Vec<Option<TraceRow>> = traces.iter().map(|_| None).collect();
    let mut texts: Vec<FieldRef> = Vec::new();
    pipeline.visit_fields(&mut |field| {
        if matches!(field, FieldRef::Text(_)) && !texts.contains(field) {
            texts.push(field.clone());
        }
    });
    let mut matches = Matches { traces, shown: shown_fields(pipeline), texts, metrics, held };
    describe_merged(&mut matches, sources, pool)
        .await?
        .into_iter()
        .for_each(|(at, row)| rows[at] = Some(row));
    let mut by_group: BTreeMap<(u32, u32), Vec<usize>> = BTreeMap::new();
    for (at, trace) in matches.traces.iter().enumerate().filter(|(at, _)| rows[*at].is_none()) {
        by_group.entry((trace.source, trace.group)).or_default().push(at);
    }
    let matches = Arc::new(matches);
    let mut numbers: Vec<u32> = by_group.keys().map(|(source, _)| *source).collect();
    numbers.dedup();
    let open = |&at: &u32| sources.source(at as usize).boxed();
    let opening: Vec<_> = numbers.iter().map(open).collect();
    let opened: Vec<_> = stream::iter(opening).buffered(GROUPS_AT_ONCE).try_collect().await?;
    let has_tasks = by_group.len() >= GROUPS_FOR_TASKS;
    let tasks = if has_tasks { context.session_config().target_partitions() } else { 1 };
    let mut at_once =
        fitting_partitions(tasks, pool.limit().unwrap_or(usize::MAX), PARTITION_BYTES);
    let mut reading: Vec<BoxFuture<'static, Result<Described>>> = Vec::new();
    for ((source, group), members) in by_group {
        let (source, matches, pool) = (
            opened[numbers.partition_point(|&at| at < source)].clone(),
            matches.clone(),
            pool.clone(),
        );
        if source.bytes_per_wait() > 0 {
            at_once = at_once.max(GROUPS_AT_ONCE);
        }
        let frame = move |ranges| Frame::new(source, group as usize, Some(ranges), &pool);
        let describing = async move { describe_group(&matches, members, frame).await };
        reading.push(if has_tasks { spawned(describing).boxed() } else { describing.boxed() });
    }

    let mut described = stream::iter(reading).buffer_unordered(at_once);
    while let Some(group) = described.try_next().await? {
        group.into_iter().for_each(|(at, row)| rows[at] = Some(row));
    }
    let batch = to_batch(matches.traces.iter().zip(rows.into_iter().flatten()))?;
    let held = matches.held.another();
    drop(matches);
    held.attach(batch)
}

/// Describes the split traces among `matches`. The merge batches in which they were found are gone, so
/// they are merged again, with the shown fields.
async fn describe_merged(
    matches: &mut Matches,
    sources: &SourceSet,
    pool: &Pool,
) -> Result<Described> {
    let merged = matches
        .traces
        .iter()
        .enumerate()
        .filter(|(_, it)| it.source as usize == sources.merged_number());
    let positions: BTreeMap<u128, usize> =
        merged.map(|(at, it)| (u128::from_be_bytes(it.id.0), at)).collect();
    let shown = matches.shown.iter().map(|shown| &shown.field);
    let fields: Vec<FieldRef> = shown.chain(&matches.texts).cloned().collect();
    let projection = |source: &SourceRef| {
        let mut needs = ColumnNeeds::default();
        fields.iter().for_each(|field| needs.add_field(field, source));
        needs.into()
    };
    let (split, mut described) = (sources.split_traces().await?, Vec::new());
    let traces: Vec<usize> =
        positions.keys().filter_map(|id| split.ids().binary_search(id).ok()).collect();
    for batch in split.batches(&traces, &projection, pool) {
        let ids: Vec<u128> = batch.iter().map(|&trace| split.ids()[trace]).collect();
        let merged = sources.merge_ids(&ids, &projection, &matches.metrics, pool).await?;
        let mut by_group: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for id in ids {
            let (group, rows) =
                place_of(&merged, id).ok_or_else(|| Error::internal("a merge has lost a trace"))?;
            let trace = &mut matches.traces[positions[&id]];
            for row in trace.spansets.iter_mut().flat_map(|spanset| &mut spanset.span_rows) {
                *row = *row - trace.first_row + rows.start as u32;
            }
            (trace.group, trace.first_row) = (group as u32, rows.start as u32);
            by_group.entry(group).or_default().push(positions[&id]);
        }
        for (group, members) in by_group {
            let frame = |ranges| Frame::new(merged.clone(), group, Some(ranges), pool);
            described.extend(describe_group(matches, members, frame).await?);
        }
    }
    Ok(described)
}

/// Describes the traces at the positions `members` of `matches`. They all lie in one row group.
/// `frame` returns a frame of some rows of this row group.
async fn describe_group(
    matches: &Matches,
    mut members: Vec<usize>,
    frame: impl FnOnce(Vec<Range<usize>>) -> Frame,
) -> Result<Described> {
    let Matches { traces, shown, texts, metrics, held } = matches;
    members.sort_by_key(|&at| traces[at].first_row);
    let rows_of =
        |trace: &MatchedTrace| trace.first_row as usize..(trace.first_row + trace.rows) as usize;
    let mut frame = frame(members.iter().map(|&at| rows_of(&traces[at])).collect());
    let mut needs = ColumnNeeds::default();
    for column in [
        Column::TraceDuration,
        Column::RootService,
        Column::RootName,
        Column::SpanId,
        Column::StartOffset,
        Column::Duration,
        Column::Service,
        Column::StatusCode,
    ] {
        needs.add(column);
    }
    shown.iter().for_each(|shown| needs.add_field(&shown.field, frame.source()));
    frame.load(&needs, metrics).await?;
    let bases: Vec<u32> = members
        .iter()
        .scan(0, |next, &at| {
            *next += traces[at].rows;
            Some(*next - traces[at].rows)
        })
        .collect();
    let mut rows: Vec<(u32, u64)> = Vec::new();
    for (&at, &base) in members.iter().zip(&bases) {
        rows.extend(span_rows(&traces[at], base));
    }
    let positions: Vec<u32> = rows.iter().map(|&(row, _)| row).collect();
    let of_spans = held.another();
    let mut spans = all_spans(&frame, rows, shown, &of_spans)?;
    for field in texts {
        if let FieldRef::Text(text) = field {
            let places = frame.places_of(text, &positions, metrics).await?;
            add_places(&mut spans, places, &of_spans)?;
        }
    }
    let mut spans = spans.into_iter();
    let mut described = Vec::with_capacity(members.len());
    for (&at, &base) in members.iter().zip(&bases) {
        let row = describe(&frame, base, &traces[at], &mut spans)?;
        let bytes = row.metadata.encoded_len();
        // The spans have moved into the row.
        of_spans.settle(of_spans.bytes().saturating_sub(bytes))?;
        held.grow(bytes * DECODED_AND_ENCODED_FACTOR)?;
        described.push((at, row));
    }
    Ok(described)
}

/// Descriptions of traces, each with the position of its trace in the list of matches.
type Described = Vec<(usize, TraceRow)>;

struct TraceRow {
    duration_nanos: i64,
    metadata: tempo::TraceSearchMetadata,
}

/// Returns the row of each shown span, spanset by spanset, with the trace's start. `base` is the
/// position of the trace's first row in the frame.
fn span_rows(trace: &MatchedTrace, base: u32) -> impl Iterator<Item = (u32, u64)> + '_ {
    trace.spansets.iter().flat_map(move |spanset| {
        spanset
            .span_rows
            .iter()
            .map(move |row| (row - trace.first_row + base, trace.start_unix_nano))
    })
}

/// Describes a trace. `base` is the position of its first row in the frame. Its shown spans are the
/// next ones of `spans`.
fn describe(
    frame: &Frame,
    base: u32,
    trace: &MatchedTrace,
    spans: &mut impl Iterator<Item = tempo::Span>,
) -> Result<TraceRow> {
    let first = base as usize;
    let duration_nanos = frame.ints(Column::TraceDuration)?.value(first);
    let root_name = frame.texts(Column::RootName)?;
    let has_root = root_name.get(first).is_some();
    let root_service = frame.texts(Column::RootService)?.get(first).unwrap_or_default().to_owned();
    let mut span_sets = Vec::with_capacity(trace.spansets.len());
    for spanset in &trace.spansets {
        span_sets.push(tempo::SpanSet {
            spans: spans.take(spanset.span_rows.len()).collect(),
            matched: spanset.matched,
            attributes: spanset.attributes.clone(),
        });
    }
    let metadata = tempo::TraceSearchMetadata {
        trace_id: trace.id.to_short_hex(),
        root_service_name: if has_root { root_service } else { NO_ROOT.to_owned() },
        root_trace_name: root_name.get(first).unwrap_or_default().to_owned(),
        start_time_unix_nano: trace.start_unix_nano,
        duration_ms: u32::try_from(duration_nanos / 1_000_000).unwrap_or(u32::MAX),
        // `span_set` is an old field of the API that repeats the first spanset. The frontend fills
        // it when it merges the results of all tenants.
        span_set: None,
        span_sets,
        service_stats: service_stats(frame, first..first + trace.rows as usize)?,
    };
    Ok(TraceRow { duration_nanos, metadata })
}

/// Returns the spans in `rows`, with their shown fields. Each row comes with the start of its
/// trace. Each field is evaluated once for all spans. `memory` grows before the spans do.
fn all_spans(
    frame: &Frame,
    rows: Vec<(u32, u64)>,
    shown: &[ShownField],
    memory: &Reservation,
) -> Result<Vec<tempo::Span>> {
    memory.grow(rows.len() * size_of::<tempo::Span>())?;
    let (ids, durations) = (frame.ints(Column::SpanId)?, frame.ints(Column::Duration)?);
    let offsets = frame.ints(Column::StartOffset)?;
    let span = |&(row, trace_start): &(u32, u64)| {
        let row = row as usize;
        let start = trace_start.wrapping_add(offsets.value(row) as u64);
        tempo::Span {
            span_id: SpanId::from_i64(ids.value(row)).to_string(),
            start_time_unix_nano: start,
            // A span without a duration is shown with 0.
            duration_nanos: if start == 0 { 0 } else { durations.value(row).max(0) as u64 },
            ..Default::default()
        }
    };
    let mut spans: Vec<tempo::Span> = rows.iter().map(span).collect();
    let rows: Vec<u32> = rows.into_iter().map(|(row, _)| row).collect();
    for shown in shown {
        let (key, values) = (shown.field.attribute_key(), shown.values(frame, &rows)?);
        let bytes = values.iter().flatten().map(|value| key_value_bytes(key, value)).sum();
        memory.grow(bytes).map_err(|error| {
            let (field, spans) = (&shown.field, rows.len());
            error.context(format!("showing {field} on {spans} spans (lower limit or spss)"))
        })?;
        for (span, value) in spans.iter_mut().zip(values) {
            match value {
                Some(value) if shown.field == FieldRef::Intrinsic(Intrinsic::Name) => {
                    span.name = value.to_string()
                }
                Some(value) => add_attribute(&mut span.attributes, key_value(key, &value)),
                None => {}
            }
        }
    }
    Ok(spans)
}

/// Shows on each span the fields in which a text was found. Errors: `Exhausted`.
fn add_places(
    spans: &mut [tempo::Span],
    places: Vec<Vec<Place>>,
    memory: &Reservation,
) -> Result<()> {
    for (span, places) in spans.iter_mut().zip(places) {
        for Place { field, excerpt } in places {
            memory.grow(key_value_bytes(&field, &excerpt))?;
            add_attribute(&mut span.attributes, key_value(&field, &excerpt));
        }
    }
    Ok(())
}

/// Adds an attribute unless it is there already. Two fields of a query may be the same attribute,
/// such as `.a` and `span.a`.
fn add_attribute(attributes: &mut Vec<KeyValue>, attribute: KeyValue) {
    // Compare the encoded bytes, so that NaN equals itself.
    let same = |other: &KeyValue| {
        other.key == attribute.key && other.encode_to_vec() == attribute.encode_to_vec()
    };
    if !attributes.iter().any(same) {
        attributes.push(attribute);
    }
}

fn service_stats(
    frame: &Frame,
    rows: Range<usize>,
) -> Result<BTreeMap<String, tempo::ServiceStats>> {
    const ERROR: i32 = 2;
    let (services, status) = (frame.texts(Column::Service)?, frame.small_ints(Column::StatusCode)?);
    let mut stats: BTreeMap<String, tempo::ServiceStats> = BTreeMap::new();
    for row in rows {
        let service = services.get(row).unwrap_or_default();
        let entry = match stats.get_mut(service) {
            Some(entry) => entry,
            None => stats.entry(service.to_owned()).or_default(),
        };
        entry.span_count += 1;
        entry.error_count += u32::from(status.value(row) == ERROR);
    }
    Ok(stats)
}

fn to_batch<'a>(rows: impl Iterator<Item = (&'a MatchedTrace, TraceRow)>) -> Result<RecordBatch> {
    let mut ids = FixedSizeBinaryBuilder::new(16);
    let (mut services, mut names, mut starts, mut durations, mut messages) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (trace, row) in rows {
        ids.append_value(trace.id.0)?;
        messages.push(row.metadata.encode_to_vec());
        services.push(row.metadata.root_service_name);
        names.push(row.metadata.root_trace_name);
        starts.push(trace.start_unix_nano);
        durations.push(row.duration_nanos);
    }
    let columns: Vec<ArrayRef> = vec![
        Arc::new(ids.finish()),
        Arc::new(StringArray::from(services)),
        Arc::new(StringArray::from(names)),
        Arc::new(UInt64Array::from(starts)),
        Arc::new(Int64Array::from(durations)),
        Arc::new(BinaryArray::from_iter_values(messages)),
    ];
    Ok(RecordBatch::try_new(SCHEMA.clone(), columns)?)
}

impl DisplayAs for TraceDetailsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TraceDetailsExec: shown=[{}]", describe_shown(&self.pipeline))
    }
}

impl ExecutionPlan for TraceDetailsExec {
    unary_node!(node, input => Self::new(input, node.sources.clone(), node.pipeline.clone()));
    counted_node!();

    fn execute(
        &self,
        _: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        let (sources, pipeline, metrics) =
            (self.sources.clone(), Arc::new(self.pipeline.clone()), self.metrics.clone());
        let batches = self.input.execute(0, context.clone())?.then(move |batch| {
            let (sources, pipeline, metrics, context) =
                (sources.clone(), pipeline.clone(), metrics.clone(), context.clone());
            async move {
                let batch = batch?;
                let watch = Stopwatch::start();
                let traces = matches::from_batch(&batch)?;
                let described =
                    details(traces, &sources, &pipeline, metrics.clone(), &context).await?;
                metrics.busy(watch.elapsed());
                metrics.output(described.num_rows());
                match reached(&batch) {
                    Some(reached) => Ok(with_reached(described, reached)?),
                    None => Ok(described),
                }
            }
        });
        let batches = self.metrics.store.count_stream(batches);
        Ok(Box::pin(RecordBatchStreamAdapter::new(SCHEMA.clone(), batches)))
    }
}
