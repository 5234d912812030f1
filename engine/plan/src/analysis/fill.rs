//! Reads the traces of a sample, and adds their spans to the table of the analysis.
//!
//! Except for their attribute columns and links, the rows go through OTLP, as those of a trace by id do. So the
//! analysis also sees attributes without a column and events, in all formats of blocks.

use std::{ops::Range, sync::Arc};

use parking_lot::Mutex;
use skein_base::{
    error::Result,
    memory::{Pool, Reservation},
    stop,
};
use skein_changes::{AttributeId, Key, Kind, Span, Spans, Value};
use skein_proto::otlp::{
    common::v1::{KeyValue, any_value},
    trace::v1::{self as otlp, ResourceSpans, span::SpanKind, status::StatusCode},
};
use skein_series::weights::of_tracestate;
use skein_source::{SourceRef, read::read_reserved, stats::ScanMetrics};
use skein_spans::{otlp::assemble::TraceAssembler, read::small_ints};
use tokio::sync::Semaphore;

use super::{attribute_columns::AttributeColumns, lowest_ranks::KeptTrace, wanted::Wanted};

/// The spans that are OTLP messages at the same time. These take ten times the memory of the table.
const SPANS_AT_ONCE: usize = 2048;

/// Concurrent reads take this fraction of the memory of all queries, unless one alone needs more.
const READS_DIVISOR: usize = 3;

/// A large value is in memory as a page, in an array, and in a message.
const LARGE_VALUE_COPIES: u64 = 3;

/// Fills one table from several tasks.
pub(super) struct Filler {
    spans: Mutex<Spans>,
    memory: Reservation,
    /// A permit for each KiB that reads may take, and their number.
    reads: Semaphore,
    reads_kib: u32,
    metrics: Arc<ScanMetrics>,
}

impl Filler {
    /// Begins an empty table.
    pub(super) fn new(metrics: Arc<ScanMetrics>, pool: &Pool) -> Self {
        let kib = pool.limit().and_then(|it| u32::try_from((it / READS_DIVISOR) >> 10).ok());
        let reads_kib = kib.unwrap_or(u32::MAX);
        Self {
            reads: Semaphore::new(reads_kib as usize),
            reads_kib,
            spans: Mutex::default(),
            memory: Reservation::new("sampled traces", pool),
            metrics,
        }
    }

    /// Returns the table.
    pub(super) fn take(&self) -> Spans {
        std::mem::take(&mut self.spans.lock())
    }

    /// Adds `traces` or parts, which lie in row group `group` in this order. Cost: one read.
    /// Errors: those of the source, `Exhausted`.
    pub(super) async fn add(
        &self,
        source: &SourceRef,
        group: usize,
        traces: &[KeptTrace],
        wanted: &Wanted,
    ) -> Result<()> {
        let (mut ranges, mut is_matched) = (Vec::<Range<usize>>::new(), Vec::new());
        for KeptTrace { rows, matched, .. } in traces {
            let first = is_matched.len();
            is_matched.resize(first + rows.len(), false);
            matched.iter().for_each(|row| is_matched[first + (row - rows.start) as usize] = true);
            match ranges.last_mut() {
                Some(last) if last.end == rows.start as usize => last.end = rows.end as usize,
                _ => ranges.push(rows.start as usize..rows.end as usize),
            }
        }
        let (columns, events) = wanted.columns(source);
        let first = source.row_groups()[group].first_row;
        let large: u64 = traces
            .iter()
            .map(|it| source.large_values().bytes_at((first + it.rows.start) as usize))
            .sum();
        let read = source.read_bytes(group, &columns, &events, Some(&ranges)) as u64;
        let may_skip = wanted.large.is_some() && source.block().is_some();
        let bytes = read + LARGE_VALUE_COPIES * if may_skip { large.min(read) } else { large };
        let _turn = self.reads.acquire_many((bytes >> 10).min(self.reads_kib.into()) as u32).await;
        let (schema, reading) = (source.schema(), self.memory.another());
        let batch =
            read_reserved(&reading, source, group, &columns, &events, Some(&ranges), &self.metrics)
                .await?;
        let (mut attributes, batch) = AttributeColumns::split(&batch, schema)?;
        let resource_ids = small_ints(&batch, "resource_id")?;
        for matched in [false, true] {
            let mut rows: Vec<usize> =
                (0..is_matched.len()).filter(|&row| is_matched[row] == matched).collect();
            // Each chunk decodes the resources of its spans.
            rows.sort_by_key(|&row| resource_ids.value(row));
            for rows in rows.chunks(SPANS_AT_ONCE) {
                stop::check()?;
                let messages = self.memory.another();
                let mut assembler = TraceAssembler::within(&messages);
                let (resources, scopes) = (source.resources(), source.scopes());
                assembler.add(&batch, rows.iter().copied(), schema, resources, scopes)?;
                let mut spans = self.spans.lock();
                for resource in assembler.finish() {
                    push_resource(&mut spans, &resource, &mut attributes, matched);
                }
                self.memory.settle(spans.bytes())?;
            }
        }
        Ok(())
    }
}

fn push_resource(
    spans: &mut Spans,
    resource: &ResourceSpans,
    columns: &mut AttributeColumns<'_>,
    matched: bool,
) {
    let own = resource.resource.as_ref().map_or(&[][..], |resource| &resource.attributes);
    let service = match own.iter().find(|it| it.key == "service.name").and_then(value_of) {
        Some(Value::Text(service)) => service,
        _ => "",
    };
    let mut attributes = Vec::new();
    add_attributes(spans, own, Key::Resource, &mut attributes);
    let of_resource = attributes.len();
    for span in resource.scope_spans.iter().flat_map(|scope| &scope.spans) {
        attributes.truncate(of_resource);
        columns.add(spans, span, &mut attributes);
        add_own_attributes(spans, span, &mut attributes);
        let (start, end) = (span.start_time_unix_nano, span.end_time_unix_nano);
        spans.push(Span {
            trace_id: id(&span.trace_id),
            span_id: id(&span.span_id),
            parent_id: id(&span.parent_span_id),
            service,
            name: &span.name,
            kind: kind_of(span.kind()),
            failed: span.status.as_ref().is_some_and(|it| it.code() == StatusCode::Error),
            start_unix_nano: start,
            duration_nanos: if start == 0 { 0 } else { end.saturating_sub(start) },
            attributes: &attributes,
            links: columns.links(span),
            matched,
            weight: of_tracestate(&span.trace_state).map_or(1.0, |it| it.as_f64() as f32),
        });
    }
}

/// Adds the attributes of a span and of its events, and the message of its status.
fn add_own_attributes(spans: &mut Spans, span: &otlp::Span, ids: &mut Vec<AttributeId>) {
    add_attributes(spans, &span.attributes, Key::Span, ids);
    for event in &span.events {
        ids.push(spans.attribute(Key::EventName, Value::Text(&event.name)));
        add_attributes(spans, &event.attributes, Key::Event, ids);
    }
    if let Some(status) = span.status.as_ref().filter(|status| !status.message.is_empty()) {
        ids.push(spans.attribute(Key::StatusMessage, Value::Text(&status.message)));
    }
}

fn add_attributes<'a>(
    spans: &mut Spans,
    attributes: &'a [KeyValue],
    key: fn(&'a str) -> Key<'a>,
    ids: &mut Vec<AttributeId>,
) {
    let id_of = |it: &'a KeyValue| Some(spans.attribute(key(&it.key), value_of(it)?));
    ids.extend(attributes.iter().filter_map(id_of));
}

/// Returns None for lists, maps and bytes.
fn value_of(attribute: &KeyValue) -> Option<Value<'_>> {
    match attribute.value.as_ref()?.value.as_ref()? {
        any_value::Value::StringValue(text) => Some(Value::Text(text)),
        any_value::Value::IntValue(number) => Some(Value::Int(*number)),
        any_value::Value::DoubleValue(number) => Some(Value::Float(*number)),
        any_value::Value::BoolValue(truth) => Some(Value::Bool(*truth)),
        _ => None,
    }
}

/// Returns zeros for an id that is missing or has another length.
fn id<const BYTES: usize>(bytes: &[u8]) -> [u8; BYTES] {
    bytes.try_into().unwrap_or([0; BYTES])
}

fn kind_of(kind: SpanKind) -> Kind {
    match kind {
        SpanKind::Unspecified => Kind::Unspecified,
        SpanKind::Internal => Kind::Internal,
        SpanKind::Server => Kind::Server,
        SpanKind::Client => Kind::Client,
        SpanKind::Producer => Kind::Producer,
        SpanKind::Consumer => Kind::Consumer,
    }
}
