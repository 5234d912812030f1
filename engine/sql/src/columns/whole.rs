//! The table `whole_spans`: every OTLP field of a span, in a schema that never depends on the data.
//!
//! `ingest/src/receivers/whole_spans` converts these rows back to OTLP. Exported files outlive
//! releases, so a column must never change its name, type or encoding.

use std::{collections::HashMap, sync::Arc};

use arrow::{
    array::{ArrayRef, Int32Array, Int64Array, StringBuilder},
    compute::take,
    datatypes::TimestampMicrosecondType,
    record_batch::RecordBatch,
};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    stop,
};
use skein_eval::{ColumnNeeds, Frame};
use skein_proto::otlp::trace::v1::Span;
use skein_source::SourceRef;
use skein_spans::{
    otlp::reader::{SpanBuffer, SpanReader},
    schema::{Column, RareField},
};

use super::{
    Content, Selection, SqlColumn, SqlType, UTC, tables::of_spans, values::starts,
    whole_json as json,
};
use crate::arrays::dictionary;

/// The names of span kinds and status codes, by their OTLP numbers.
const KINDS: [&str; 6] = ["unspecified", "internal", "server", "client", "producer", "consumer"];
const STATUSES: [&str; 3] = ["unset", "ok", "error"];

/// The stored columns without which no span can be read.
const SKELETON: [Column; 9] = [
    Column::SpanId,
    Column::ParentSpanId,
    Column::ParentDistance,
    Column::TraceStart,
    Column::StartOffset,
    Column::Duration,
    Column::Name,
    Column::Kind,
    Column::StatusCode,
];

/// A column of `whole_spans` that `spans` lacks, or has only in a normalised form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum WholeField {
    StartMicros,
    EndMicros,
    StartNanos,
    EndNanos,
    Kind,
    Status,
    Span(SpanField),
    Resource(SharedField),
    Scope(SharedField),
}

/// A field that is read from the OTLP form of a span, as trace by ID returns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum SpanField {
    Parent,
    StatusMessage,
    TraceState,
    Attributes,
    Events,
    Links,
}

/// A field of a resource or an instrumentation scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum SharedField {
    Attributes,
    DroppedAttributes,
    SchemaUrl,
    EntityRefs,
}

/// Returns the columns of `whole_spans`.
pub fn whole_span_columns() -> Vec<SqlColumn> {
    use SqlType::{Dictionary, Int, PlainText, TimeMicros};
    let own = |name: &str, kind: SqlType, field: WholeField| {
        SqlColumn::new(name, kind, Content::Whole(field), true)
    };
    let of_span = |name: &str, field: SpanField| own(name, PlainText, WholeField::Span(field));
    let count = |name: &str, field: RareField| {
        SqlColumn::new(name, Int, Content::Count(Column::Rare(field)), false)
    };
    let (resource, scope) = (WholeField::Resource, WholeField::Scope);
    let mut columns = of_spans(&["trace_id", "span_id"]);
    columns.push(of_span("parent_span_id", SpanField::Parent));
    columns.push(SqlColumn::new("service", Dictionary, Content::Service, true));
    columns.extend(of_spans(&["name"]));
    columns.extend([
        own("kind", Dictionary, WholeField::Kind),
        own("status", Dictionary, WholeField::Status),
        of_span("status_message", SpanField::StatusMessage),
        own("start_time", TimeMicros, WholeField::StartMicros),
        own("end_time", TimeMicros, WholeField::EndMicros),
        own("start_time_unix_nano", Int, WholeField::StartNanos),
        own("end_time_unix_nano", Int, WholeField::EndNanos),
    ]);
    columns.extend(of_spans(&["duration_nanos", "weight"]));
    columns.extend([
        of_span("attributes", SpanField::Attributes),
        of_span("events", SpanField::Events),
        of_span("links", SpanField::Links),
        of_span("trace_state", SpanField::TraceState),
        count("flags", RareField::Flags),
        count("dropped_attributes_count", RareField::DroppedAttributes),
        count("dropped_events_count", RareField::DroppedEvents),
        count("dropped_links_count", RareField::DroppedLinks),
        own("resource_attributes", Dictionary, resource(SharedField::Attributes)),
        own("resource_dropped_attributes_count", Int, resource(SharedField::DroppedAttributes)),
        own("resource_entity_refs", Dictionary, resource(SharedField::EntityRefs)),
        own("resource_schema_url", Dictionary, resource(SharedField::SchemaUrl)),
    ]);
    columns.extend(of_spans(&["scope_name", "scope_version"]));
    columns.extend([
        own("scope_attributes", Dictionary, scope(SharedField::Attributes)),
        own("scope_dropped_attributes_count", Int, scope(SharedField::DroppedAttributes)),
        own("scope_schema_url", Dictionary, scope(SharedField::SchemaUrl)),
    ]);
    columns
}

impl WholeField {
    /// Adds the stored columns that this field is computed from.
    pub(super) fn add_needs(self, needs: &mut ColumnNeeds, source: &SourceRef) {
        let columns = match self {
            Self::StartMicros | Self::StartNanos => vec![Column::TraceStart, Column::StartOffset],
            Self::EndMicros | Self::EndNanos => {
                vec![Column::TraceStart, Column::StartOffset, Column::Duration]
            }
            Self::Kind => vec![Column::Kind],
            Self::Status => vec![Column::StatusCode],
            Self::Resource(_) => vec![Column::Resource],
            Self::Scope(_) => vec![Column::Scope],
            Self::Span(field) => match field.stored_in(source) {
                stored if stored.is_empty() => stored,
                stored => SKELETON.into_iter().chain(stored).collect(),
            },
        };
        for column in columns {
            if column == Column::Events {
                source.schema().event_columns().into_iter().for_each(|part| needs.add_event(part));
            } else {
                needs.add(column);
            }
        }
    }

    /// Returns the values of the selected rows. Errors: `Data`, `Exhausted`, `Cancelled`.
    pub(super) fn values(self, frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
        match self {
            Self::StartMicros | Self::EndMicros | Self::StartNanos | Self::EndNanos => {
                self.times(frame, selection)
            }
            Self::Kind => code_names(frame, selection, Column::Kind, &KINDS),
            Self::Status => code_names(frame, selection, Column::StatusCode, &STATUSES),
            Self::Span(field) => field.values(frame, selection),
            Self::Resource(field) => field.values(frame, selection, Column::Resource),
            Self::Scope(field) => field.values(frame, selection, Column::Scope),
        }
    }

    fn times(self, frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
        let mut nanos = starts(frame, selection)?;
        if matches!(self, Self::EndMicros | Self::EndNanos) {
            let durations: &[i64] = frame.ints(Column::Duration)?.values();
            for (time, duration) in nanos.iter_mut().zip(selection.pick(durations).iter()) {
                *time = time.wrapping_add(*duration);
            }
        }
        // In OTLP, 0 means that the time is missing.
        let nanos: Int64Array = nanos.into_iter().map(|time| (time != 0).then_some(time)).collect();
        if matches!(self, Self::StartNanos | Self::EndNanos) {
            return Ok(Arc::new(nanos));
        }
        let micros = nanos.unary::<_, TimestampMicrosecondType>(|time| time.div_euclid(1_000));
        Ok(Arc::new(micros.with_timezone(UTC)))
    }
}

impl SpanField {
    /// Returns the columns of `source` that store this field. If there are none, no span has it.
    fn stored_in(self, source: &SourceRef) -> Vec<Column> {
        let (schema, oddities) = (source.schema(), Column::Rare(RareField::Oddities));
        let mut columns: Vec<Column> = match self {
            Self::Parent => vec![Column::ParentSpanId, oddities],
            Self::StatusMessage => vec![Column::StatusMessage, oddities],
            Self::TraceState => vec![Column::TraceState],
            Self::Attributes => {
                let typed = (0..schema.attributes.len() as u32).map(Column::Attribute);
                typed.chain([Column::Rest]).collect()
            }
            Self::Events => vec![Column::Events],
            Self::Links => vec![Column::Links],
        };
        columns.retain(|&column| schema.has(column));
        columns
    }

    fn values(self, frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
        let (source, rows) = (frame.source(), selection.rows(frame.len()));
        let (stored, mut strings) = (self.stored_in(source), Strings::default());
        if stored.is_empty() {
            let mut empty = Span::default();
            for _ in 0..rows.len() {
                strings.append(frame, |out| self.write(&mut empty, out))?;
            }
            return Ok(Arc::new(strings.builder.finish()));
        }
        let batch = batch_of(frame, stored)?;
        let first = rows.values().iter().min().map_or(0, |&first| first as usize);
        let reader = SpanReader::new(&batch, source.schema(), first..selection.end(frame.len()))?;
        let memory = frame.scratch_memory();
        memory.grow(reader.memory_bytes())?;
        let mut buffer = SpanBuffer::default();
        for rows in rows.values().chunks(stop::ROWS_BETWEEN_CHECKS) {
            stop::check()?;
            for &row in rows {
                let span = reader.read(row as usize, &mut buffer)?;
                strings.append(frame, |out| self.write(span, out))?;
            }
        }
        Ok(Arc::new(strings.builder.finish()))
    }

    /// Writes the field of `span`. Returns None if it is null.
    fn write(self, span: &mut Span, out: &mut String) -> Option<()> {
        match self {
            Self::Parent if span.parent_span_id.is_empty() => return None,
            Self::Parent => json::hex(&span.parent_span_id, out),
            Self::StatusMessage => out.push_str(&span.status.as_ref()?.message),
            Self::TraceState => out.push_str(&span.trace_state),
            Self::Attributes => json::attributes(&mut span.attributes, out),
            Self::Events => json::array(&mut span.events, json::event, out),
            Self::Links => json::array(&mut span.links, json::link, out),
        }
        Some(())
    }
}

/// Returns the skeleton and the `stored` columns of `frame` as input for the reader.
fn batch_of(frame: &Frame, stored: Vec<Column>) -> Result<RecordBatch> {
    let name = |column: Column| frame.source().schema().field(column, &[]).name().clone();
    let mut arrays: Vec<(String, ArrayRef)> = Vec::new();
    let further = stored.into_iter().filter(|column| !SKELETON.contains(column));
    for column in SKELETON.into_iter().chain(further) {
        let array = match (column, frame.loaded_events()) {
            (Column::Events, Some(events)) => Arc::new(events.clone()) as ArrayRef,
            _ => frame.column(column)?.clone(),
        };
        arrays.push((name(column), array));
    }
    Ok(RecordBatch::try_from_iter(arrays)?)
}

impl SharedField {
    /// Returns this field of the resources or scopes whose IDs are in `column`.
    fn values(self, frame: &Frame, selection: &Selection, column: Column) -> Result<ArrayRef> {
        let (source, is_resource) = (frame.source(), column == Column::Resource);
        let table = if is_resource { source.resources() } else { source.scopes() };
        let (keys, ids) = distinct_codes(frame, selection, column)?;
        let (mut strings, mut counts) = (Strings::default(), Vec::<i64>::new());
        // Operators expect nulls in the keys of a dictionary, never in its values.
        let mut is_null = Vec::new();
        for id in ids.into_iter().map(|id| id as usize) {
            stop::check()?;
            if id >= table.entries().len() {
                return Err(Error::data(format!("shared entry {id} is missing")));
            }
            let message = if is_resource {
                let resource = table.resource(id);
                resource.map(|it| (it.attributes, it.dropped_attributes_count, it.entity_refs))
            } else {
                table.scope(id).map(|it| (it.attributes, it.dropped_attributes_count, Vec::new()))
            };
            is_null.push(self == Self::Attributes && message.is_none());
            let (mut attributes, dropped, entities) = message.unwrap_or_default();
            strings.append(frame, |out| {
                match self {
                    Self::Attributes => json::attributes(&mut attributes, out),
                    Self::EntityRefs => json::array(&entities, json::entity_ref, out),
                    Self::SchemaUrl => out.push_str(&String::from_utf8_lossy(table.schema_url(id))),
                    Self::DroppedAttributes => counts.push(i64::from(dropped)),
                }
                Some(())
            })?;
        }
        let keys: Int32Array =
            keys.into_iter().map(|key| (!is_null[key as usize]).then_some(key)).collect();
        match self {
            Self::DroppedAttributes => Ok(take(&Int64Array::from(counts), &keys, None)?),
            _ => dictionary(keys, strings.builder.finish()),
        }
    }
}

/// Returns the names of the enum values in `column`. A number that OTLP does not define is kept.
fn code_names(
    frame: &Frame,
    selection: &Selection,
    column: Column,
    names: &[&str],
) -> Result<ArrayRef> {
    let (keys, codes) = distinct_codes(frame, selection, column)?;
    let mut values = StringBuilder::new();
    for code in codes {
        match names.get(code as usize) {
            Some(name) => values.append_value(name),
            None => values.append_value(code.to_string()),
        }
    }
    dictionary(Int32Array::from(keys), values.finish())
}

/// Dictionary-encodes the selected rows of an integer column. Returns the keys and the values.
fn distinct_codes(
    frame: &Frame,
    selection: &Selection,
    column: Column,
) -> Result<(Vec<i32>, Vec<i32>)> {
    let codes: &[i32] = frame.small_ints(column)?.values();
    let (mut known, mut keys, mut values) = (HashMap::<i32, i32>::new(), Vec::new(), Vec::new());
    for run in selection.pick(codes).chunk_by(|one, next| one == next) {
        let key = *known.entry(run[0]).or_insert_with(|| {
            values.push(run[0]);
            values.len() as i32 - 1
        });
        keys.extend(std::iter::repeat_n(key, run.len()));
    }
    Ok((keys, values))
}

/// Builds a string column in reserved memory. It can be much larger than the stored columns, which
/// hold a repeated value only once.
#[derive(Default)]
pub(super) struct Strings {
    pub(super) builder: StringBuilder,
    value: String,
    reserved: usize,
}

impl Strings {
    /// Appends what `write` writes, or a null if it returns None. Errors: `Exhausted`.
    pub(super) fn append(
        &mut self,
        frame: &Frame,
        write: impl FnOnce(&mut String) -> Option<()>,
    ) -> Result<()> {
        self.value.clear();
        if write(&mut self.value).is_none() {
            self.builder.append_null();
            return Ok(());
        }
        let bytes = self.builder.values_slice().len() + self.value.len();
        if bytes > i32::MAX as usize {
            return Err(Error::exhausted(
                "a JSON column exceeds 2 GiB in one row group: query a shorter time range",
            ));
        }
        if bytes > self.reserved {
            let wanted = bytes + bytes / 4;
            frame.hold(wanted - self.reserved)?;
            self.reserved = wanted;
        }
        self.builder.append_value(&self.value);
        Ok(())
    }
}
