//! The columns of the SQL tables over spans: their names and types, and their values in a
//! [`Frame`], which has the loaded columns of one row group.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    sync::{Arc, LazyLock},
};

use arrow::{
    array::{Array, ArrayRef, Int64Array, TimestampNanosecondArray, UInt32Array},
    buffer::NullBuffer,
    compute::take,
    datatypes::{DataType, Field, TimeUnit},
};
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};
use skein_catalog::period::{ColumnKind, ColumnScope, SettledColumn};
use skein_eval::{
    ColumnNeeds, Frame,
    needs::FieldLevel,
    vector::{Vector, status_of},
};
use skein_source::SourceRef;
use skein_spans::{
    columns::AttributeType,
    schema::{AttributeField, Column, EventColumn, RestScope, TextForm},
    shared::SharedSnapshot,
    value::Value,
};
use skein_traceql::{AttributeScope, FieldRef, Intrinsic, Status};

use super::{
    arrays::{self, hex_array},
    calls::{CALLS, Calls, SPAN_TIMES, may_have_messages},
    groups::{Groups, Traces},
    llm_calls::{LlmCalls, LlmField},
    llm_prices::Price,
    tree::{self, TIMED_TREE, TimedTree},
};

/// The type of a column in SQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SqlType {
    /// Texts with few distinct values: `Dictionary(Int32, Utf8)`.
    Dictionary,
    /// Texts with many distinct values, and values of mixed types as text: `Utf8View`.
    Text,
    /// Texts of equal length that all differ, such as ids: `Utf8`. They can be built and sent
    /// without looking at each one.
    Hex,
    /// `Int64`.
    Int,
    /// `Float64`.
    Float,
    /// `Boolean`.
    Bool,
    /// `Timestamp(Nanosecond, "UTC")`.
    Time,
    /// `List(Utf8)`. No field of TraceQL has this type.
    TextList,
    /// `Null`, which most operators accept. Only drafts of plans have it, and they never run.
    Unknown,
}

/// The time zone of all times.
pub const UTC: &str = "UTC";

impl SqlType {
    /// Returns the Arrow type.
    pub fn data_type(self) -> DataType {
        match self {
            Self::Dictionary => {
                DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8))
            }
            Self::Text => DataType::Utf8View,
            Self::Hex => DataType::Utf8,
            Self::Int => DataType::Int64,
            Self::Float => DataType::Float64,
            Self::Bool => DataType::Boolean,
            Self::Time => DataType::Timestamp(TimeUnit::Nanosecond, Some(UTC.into())),
            Self::Unknown => DataType::Null,
            Self::TextList => DataType::List(Arc::new(Field::new("item", DataType::Utf8, false))),
        }
    }

    fn of(value: &Value) -> Self {
        match value {
            Value::Bool(_) => Self::Bool,
            Value::Int(_) => Self::Int,
            Value::Float(_) => Self::Float,
            Value::String(_) => Self::Dictionary,
            _ => Self::Text,
        }
    }

    /// Returns the type that can hold values of both types. Different numbers become doubles.
    /// Everything else becomes text.
    fn with(self, other: Self) -> Self {
        match (self, other) {
            (one, other) if one == other => one,
            (Self::Int | Self::Float, Self::Int | Self::Float) => Self::Float,
            _ => Self::Text,
        }
    }
}

/// The origin of a column's values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Content {
    /// A field of TraceQL. It is sent to other processes as text.
    Field(#[serde(with = "field_text")] FieldRef),
    /// The trace id, as 32 hexadecimal digits.
    TraceId,
    /// The span id, as 16 hexadecimal digits.
    SpanId,
    /// The parent's span id, as 16 hexadecimal digits. Null for a span without a parent.
    ParentSpanId,
    StartTime,
    EndTime,
    TraceStartTime,
    /// A count that most spans do not have, such as dropped attributes. Missing counts are zero.
    Count(Column),
    /// A fixed column of 64-bit integers, as it is stored.
    Stored(Column),
    EventTime,
    LinkTraceId,
    LinkSpanId,
    /// The number of the spanset in its trace.
    Spanset,
    /// The nanoseconds in which no child of the span runs.
    SelfTime,
    /// The nanoseconds that the span is on the critical path of its root.
    CriticalPath,
    /// The number of ancestors of the span.
    Depth,
    /// The position of the span in its trace, from 0. Parents come before children, and children
    /// are ordered by start.
    Ordinal,
    /// The names from the root down to the span.
    Path,
    /// The `service.name` of the resource, if it is a text.
    Service,
    /// Whether the span enters its service: its parent is missing or of another service.
    Entry,
    /// A property of a call between services, see [`Calls`].
    CallClient,
    CallConnection,
    CallFailed,
    CallWait,
    /// A property of a call of a language model, see [`LlmCalls`].
    Llm(LlmField),
    /// The cost of such a call, by these prices.
    LlmCost(Vec<Price>),
    /// A total over the group that the row stands for, see [`Groups`].
    GroupSpans,
    GroupErrors,
    GroupStart,
    GroupEnd,
    GroupServices,
}

mod field_text {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use skein_traceql::{FieldRef, parse_identifier};

    pub(super) fn serialize<S: Serializer>(
        field: &FieldRef,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(field)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<FieldRef, D::Error> {
        parse_identifier(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// A column of a table over spans, events or links.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SqlColumn {
    /// The name of the column.
    pub name: String,
    /// The type of its values.
    pub kind: SqlType,
    /// The origin of its values.
    pub content: Content,
    /// True if rows may lack a value.
    pub nullable: bool,
}

impl SqlColumn {
    fn new(name: impl Into<String>, kind: SqlType, content: Content, nullable: bool) -> Self {
        Self { name: name.into(), kind, content, nullable }
    }

    /// Returns the column of attribute `key` in `scope`. Its name consists of both, as in
    /// `resource.service.name`.
    pub(crate) fn attribute(scope: AttributeScope, key: &str, kind: SqlType) -> Self {
        let field = FieldRef::Attribute { scope, name: key.to_owned() };
        Self::new(format!("{}.{key}", scope_name(scope)), kind, Content::Field(field), true)
    }

    /// Returns the column of the attribute `name`, such as `span.http.route`. Returns None if the
    /// name does not begin with a scope.
    pub(crate) fn of_name(name: &str, kind: SqlType) -> Option<Self> {
        use AttributeScope::{Event, Instrumentation, Link, Resource, Span};
        let (prefix, key) = name.split_once('.')?;
        let mut scopes = [Span, Resource, Instrumentation, Event, Link].into_iter();
        Some(Self::attribute(scopes.find(|&scope| scope_name(scope) == prefix)?, key, kind))
    }

    /// If the column is an attribute, returns whether spans, events or links have it.
    pub(crate) fn attribute_level(&self) -> Option<FieldLevel> {
        match &self.content {
            Content::Field(field @ FieldRef::Attribute { .. }) => {
                Some(skein_eval::needs::level_of(field))
            }
            _ => None,
        }
    }

    /// Returns true if a value depends on one span alone, and not on the other spans of its trace.
    pub(super) fn is_of_one_span(&self) -> bool {
        use Content::*;
        match &self.content {
            Field(FieldRef::Intrinsic(intrinsic)) => matches!(
                intrinsic,
                Intrinsic::Name
                    | Intrinsic::Kind
                    | Intrinsic::Duration
                    | Intrinsic::Status
                    | Intrinsic::StatusMessage
                    | Intrinsic::InstrumentationName
                    | Intrinsic::InstrumentationVersion
                    | Intrinsic::EventName
                    | Intrinsic::EventTimeSinceStart
            ),
            content => matches!(
                content,
                Field(_)
                    | TraceId
                    | SpanId
                    | ParentSpanId
                    | StartTime
                    | EndTime
                    | EventTime
                    | LinkTraceId
                    | LinkSpanId
            ),
        }
    }

    /// Returns the column of an attribute of the span or, if it has none, of its resource. Values
    /// of any type are text. In SQL this is `attr('key')`. The key may begin with its scope, as the
    /// name of a column does, unless `sources` have an attribute of this very name (`span.kind`).
    pub fn rare(key: &str, sources: &[SourceRef], settled: &[SettledColumn]) -> Self {
        let has_key = |source: &SourceRef| {
            source.schema().attribute_columns(key).next().is_some()
                || source.rest_may_have(RestScope::Span, key)
                    && source.rest_keys(RestScope::Span).contains(key)
                || source.resources().keys().contains(key)
        };
        let scoped = match key.split_once('.') {
            Some(("span", name)) => Some((AttributeScope::Span, name)),
            Some(("resource", name)) => Some((AttributeScope::Resource, name)),
            _ => None,
        };
        let scoped = scoped
            .filter(|_| !sources.iter().any(has_key) && settled.iter().all(|it| it.key != key));
        let (scope, name) = scoped.unwrap_or((AttributeScope::Any, key));
        let field = FieldRef::Attribute { scope, name: name.to_owned() };
        Self::new(rare_name(key), SqlType::Text, Content::Field(field), true)
    }

    /// Returns the column with the number of the spanset that a span is in.
    pub fn spanset() -> Self {
        Self::new("spanset", SqlType::Int, Content::Spanset, false)
    }

    /// Returns the column with the nanoseconds that a span is on the critical path of its root.
    pub fn critical_path() -> Self {
        Self::new("critical_path_nanos", SqlType::Int, Content::CriticalPath, false)
    }

    /// Returns the Arrow field of the column.
    pub fn field(&self) -> Field {
        Field::new(&self.name, self.kind.data_type(), self.nullable)
    }

    /// Adds the columns of `source` that this column is computed from.
    pub fn add_needs(&self, needs: &mut ColumnNeeds, source: &SourceRef) {
        let columns: &[Column] = match &self.content {
            Content::Field(field) => return needs.add_field(field, source),
            Content::TraceId | Content::Spanset => &[],
            Content::SpanId => &[Column::SpanId],
            Content::ParentSpanId => {
                &[Column::SpanId, Column::ParentSpanId, Column::ParentDistance]
            }
            Content::StartTime => &[Column::TraceStart, Column::StartOffset],
            Content::EndTime => &[Column::TraceStart, Column::StartOffset, Column::Duration],
            Content::TraceStartTime => &[Column::TraceStart],
            Content::Count(column) | Content::Stored(column) => std::slice::from_ref(column),
            Content::EventTime => {
                needs.add_event(EventColumn::TimeOffset);
                &[Column::TraceStart, Column::StartOffset]
            }
            Content::LinkTraceId | Content::LinkSpanId => &[Column::Links],
            Content::SelfTime | Content::CriticalPath => {
                needs.add_has_start(source);
                &TIMED_TREE
            }
            Content::Ordinal | Content::GroupSpans => &[],
            Content::Depth => &[Column::ParentDistance],
            Content::Path => &[Column::ParentDistance, Column::Name],
            Content::Service | Content::GroupServices => &[Column::Service],
            Content::Entry | Content::CallClient => &CALLS,
            Content::CallConnection => &[Column::ParentDistance, Column::Service, Column::Kind],
            Content::CallFailed => &[Column::ParentDistance, Column::Service, Column::StatusCode],
            Content::CallWait if may_have_messages(source) => {
                SPAN_TIMES.into_iter().for_each(|column| needs.add(column));
                &[Column::ParentDistance, Column::Service, Column::Kind]
            }
            Content::CallWait => &CALLS,
            Content::Llm(field) => return field.add_needs(needs, source),
            Content::LlmCost(_) => return needs.add_all(&LlmCalls::needs(source)),
            Content::GroupErrors => &[Column::StatusCode],
            Content::GroupStart => &[Column::TraceStart, Column::StartOffset],
            Content::GroupEnd => &[Column::TraceStart, Column::StartOffset, Column::Duration],
        };
        columns
            .iter()
            .filter(|&&column| source.schema().has(column))
            .for_each(|&column| needs.add(column));
    }
}

/// The rows of a frame that go into a batch.
#[derive(Debug)]
pub struct Selection {
    /// Whether a row is a span, an event or a link.
    pub level: FieldLevel,
    /// The span of each row. None means all spans of the frame, one per row.
    pub spans: Option<UInt32Array>,
    /// The event or link of each row, if rows are events or links.
    pub entries: Option<UInt32Array>,
    /// The number of the spanset of each row.
    pub spansets: Option<Int64Array>,
    /// The groups of spans, if each row stands for such a group.
    pub groups: Option<Groups>,
    /// The calls of language models, if the rows are such calls.
    pub llm_calls: Option<LlmCalls>,
}

impl Selection {
    /// Selects one span per row: `spans`, or all.
    pub fn of(spans: Option<UInt32Array>) -> Self {
        let level = FieldLevel::Span;
        Self { level, spans, entries: None, spansets: None, groups: None, llm_calls: None }
    }

    /// Returns the number of rows in a frame of `spans` spans.
    pub fn len(&self, spans: usize) -> usize {
        self.spans.as_ref().map_or(spans, Array::len)
    }

    /// Returns the first `rows` rows of a selection of spans in a frame of `spans` spans. Returns
    /// None if each row is an event, a link, a span in a spanset, a call of a model, or stands for a
    /// group.
    pub fn first(&self, rows: usize, spans: usize) -> Option<Self> {
        let are_spans = self.entries.is_none() && self.spansets.is_none() && self.groups.is_none();
        let first = || match &self.spans {
            Some(chosen) => chosen.slice(0, rows.min(chosen.len())),
            None => UInt32Array::from_iter_values(0..rows.min(spans) as u32),
        };
        (are_spans && self.llm_calls.is_none()).then(|| Self::of(Some(first())))
    }

    /// Keeps only the first `rows` rows of a selection in a frame of `spans` spans. The selection
    /// must have that many.
    pub(super) fn truncate(&mut self, rows: usize, spans: usize) {
        self.spans = Some(self.rows(spans).slice(0, rows));
        self.entries = self.entries.take().map(|entries| entries.slice(0, rows));
        self.spansets = self.spansets.take().map(|numbers| numbers.slice(0, rows));
    }

    /// Returns the number of spans up to the last selected one in a frame of `spans` spans.
    pub(super) fn end(&self, spans: usize) -> usize {
        let last = self.spans.as_ref().map(|rows| rows.values().iter().max());
        last.map_or(spans, |last| last.map_or(0, |&last| last as usize + 1))
    }

    /// Returns the span of each row in a frame of `spans` spans.
    fn rows(&self, spans: usize) -> UInt32Array {
        self.spans.clone().unwrap_or_else(|| UInt32Array::from_iter_values(0..spans as u32))
    }

    fn groups(&self) -> Result<&Groups> {
        self.groups.as_ref().ok_or_else(|| {
            Error::internal("a scan without groups was asked for what they add up to")
        })
    }

    fn llm_calls(&self) -> Result<&LlmCalls> {
        let calls = self.llm_calls.as_ref();
        calls.ok_or_else(|| Error::internal("a scan of spans was asked for calls of models"))
    }

    /// Returns the values of the selected spans. `values` has one per span of the frame.
    fn pick<'a, T: Copy>(&self, values: &'a [T]) -> Cow<'a, [T]> {
        match &self.spans {
            Some(rows) => rows.values().iter().map(|&row| values[row as usize]).collect(),
            None => Cow::Borrowed(values),
        }
    }

    fn of_spans(&self, array: ArrayRef) -> Result<ArrayRef> {
        Ok(match &self.spans {
            Some(rows) => take(&array, rows, None)?,
            None => array,
        })
    }

    fn of_entries(&self, array: ArrayRef) -> Result<ArrayRef> {
        Ok(match &self.entries {
            Some(rows) => take(&array, rows, None)?,
            None => array,
        })
    }
}

impl SqlColumn {
    /// Returns the column's values in the selected rows of row group `group`. The columns of the
    /// frame must be loaded. Errors: `Internal`, `Data`.
    ///
    /// Texts such as ids are only made for the selected rows, because a query may select few.
    pub fn values(&self, frame: &Frame, group: usize, selection: &Selection) -> Result<ArrayRef> {
        let array: ArrayRef = match &self.content {
            Content::Field(field) => return self.field_values(field, frame, selection),
            Content::Spanset => {
                return selection
                    .spansets
                    .clone()
                    .map(|numbers| Arc::new(numbers) as ArrayRef)
                    .ok_or_else(no_spansets);
            }
            Content::EventTime => return event_times(frame, selection),
            Content::LinkTraceId | Content::LinkSpanId => {
                return link_ids(&self.content, frame, selection);
            }
            Content::TraceId => return trace_ids(frame, group, selection),
            Content::SpanId => {
                let ids = selection.pick(frame.ints(Column::SpanId)?.values());
                return Ok(Arc::new(hex_array(ids.iter().map(|id| id.to_be_bytes()), None)?));
            }
            Content::ParentSpanId => return parent_ids(frame, selection),
            // Plans of earlier versions allow no null here.
            Content::StartTime if self.nullable && frame.source().may_lack_starts() => {
                return Ok(known_times(starts(frame, selection)?));
            }
            Content::StartTime => return Ok(times(starts(frame, selection)?)),
            Content::EndTime => return end_times(frame, selection),
            Content::TraceStartTime => times(frame.ints(Column::TraceStart)?.values().to_vec()),
            Content::Count(column) => counts(frame, *column)?,
            Content::Stored(column) => frame.column(*column)?.clone(),
            Content::Service => arrays::of_vector(
                &Vector::Text(frame.texts(Column::Service)?, frame.len()),
                self.kind,
            )?,
            Content::SelfTime => {
                let rows = selection.end(frame.len());
                ints(TimedTree::of(frame, rows)?.self_nanos(rows))
            }
            Content::CriticalPath => {
                let rows = selection.end(frame.len());
                ints(TimedTree::of(frame, rows)?.critical_path_nanos(rows))
            }
            Content::Depth => {
                let distance = frame.small_ints(Column::ParentDistance)?.values();
                ints(tree::depths(&distance[..selection.end(frame.len())]))
            }
            Content::Ordinal => {
                let traces = Traces::of(frame, group)?;
                ints(traces.rows().flat_map(|rows| 0..rows.len() as i64).collect())
            }
            Content::Path => {
                let distance = frame.small_ints(Column::ParentDistance)?.values();
                return tree::paths(
                    frame,
                    distance,
                    &frame.texts(Column::Name)?,
                    &selection.rows(frame.len()),
                );
            }
            Content::Entry => Arc::new(Calls::of(frame)?.entries()?),
            Content::CallClient => Calls::of(frame)?.clients()?,
            Content::CallConnection => Calls::of(frame)?.connections()?,
            Content::CallFailed => Arc::new(Calls::of(frame)?.failures()?),
            Content::CallWait => {
                let rows = selection.rows(frame.len());
                return Ok(Arc::new(Calls::of(frame)?.waits(rows.values())?));
            }
            Content::Llm(field) => {
                let rows = selection.rows(frame.len());
                return selection.llm_calls()?.values(frame, *field, self.kind, rows.values());
            }
            Content::LlmCost(prices) => {
                let rows = selection.rows(frame.len());
                return selection.llm_calls()?.costs(frame, prices, rows.values());
            }
            Content::GroupServices => {
                return selection.groups()?.service_lists(frame, &selection.rows(frame.len()));
            }
            Content::GroupSpans
            | Content::GroupErrors
            | Content::GroupStart
            | Content::GroupEnd => self.totals(frame, selection.groups()?)?,
        };
        selection.of_spans(array)
    }

    /// Returns the totals of each group, in the row that stands for it.
    fn totals(&self, frame: &Frame, groups: &Groups) -> Result<ArrayRef> {
        Ok(match &self.content {
            Content::GroupErrors => {
                let codes = frame.small_ints(Column::StatusCode)?.values();
                ints(groups.fold(0, |errors, row| {
                    errors + i64::from(status_of(codes[row]) == Status::Error)
                }))
            }
            Content::GroupStart => {
                let starts = starts(frame, &Selection::of(None))?;
                let traces = frame.ints(Column::TraceStart)?.values();
                // A span without a start counts as seen at the start of its trace.
                times(groups.fold(i64::MAX, |first, row| match starts[row] {
                    0 => first.min(traces[row]),
                    start => first.min(start),
                }))
            }
            Content::GroupEnd => {
                let starts = starts(frame, &Selection::of(None))?;
                let durations = frame.ints(Column::Duration)?.values();
                let traces = frame.ints(Column::TraceStart)?.values();
                times(groups.fold(i64::MIN, |last, row| match starts[row] {
                    0 => last.max(traces[row]),
                    start => last.max(start.wrapping_add(durations[row].max(0))),
                }))
            }
            _ => ints(groups.fold(0, |spans, _| spans + 1)),
        })
    }

    fn field_values(
        &self,
        field: &FieldRef,
        frame: &Frame,
        selection: &Selection,
    ) -> Result<ArrayRef> {
        let level = skein_eval::needs::level_of(field);
        let chosen = if level == FieldLevel::Span { &selection.spans } else { &selection.entries };
        let vector = match chosen {
            Some(rows) => frame.vector_at(field, rows)?,
            None => frame.vector(field)?,
        };
        arrays::of_vector(&vector, self.kind)
    }
}

fn no_spansets() -> Error {
    Error::internal("a scan without spansets was asked for their numbers")
}

fn ints(values: Vec<i64>) -> ArrayRef {
    Arc::new(Int64Array::from(values))
}

fn times(nanos: Vec<i64>) -> ArrayRef {
    Arc::new(TimestampNanosecondArray::from(nanos).with_timezone(UTC))
}

fn starts(frame: &Frame, selection: &Selection) -> Result<Vec<i64>> {
    let traces = selection.pick(frame.ints(Column::TraceStart)?.values());
    let offsets = selection.pick(frame.ints(Column::StartOffset)?.values());
    Ok(traces.iter().zip(&*offsets).map(|(trace, offset)| trace.wrapping_add(*offset)).collect())
}

/// Returns the end times as they were sent, or null for spans without one.
fn end_times(frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let durations = selection.pick(frame.ints(Column::Duration)?.values());
    let ends = starts(frame, selection)?
        .into_iter()
        .zip(&*durations)
        .map(|(start, duration)| start.wrapping_add(*duration));
    Ok(known_times(ends))
}

/// Returns times with a null for each 0, which stands for a missing time in OTLP.
fn known_times(nanos: impl IntoIterator<Item = i64>) -> ArrayRef {
    let known = nanos.into_iter().map(|nanos| (nanos != 0).then_some(nanos));
    Arc::new(TimestampNanosecondArray::from_iter(known).with_timezone(UTC))
}

fn parent_ids(frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let all = frame.parent_ids()?;
    let ids = selection.pick(&all);
    let valid = NullBuffer::new(ids.iter().map(|&id| id != 0).collect());
    Ok(Arc::new(hex_array(ids.iter().map(|id| id.to_be_bytes()), Some(valid))?))
}

fn counts(frame: &Frame, column: Column) -> Result<ArrayRef> {
    if !frame.source().schema().has(column) {
        return Ok(Arc::new(Int64Array::from(vec![0; frame.len()])));
    }
    let counts = frame.ints(column)?;
    Ok(Arc::new(Int64Array::from_iter_values(counts.iter().map(Option::unwrap_or_default))))
}

/// Returns trace ids as a dictionary. The rows of a trace lie together, so each id is written once.
/// The ids come from the index, so no column is read.
fn trace_ids(frame: &Frame, group: usize, selection: &Selection) -> Result<ArrayRef> {
    let rows = selection.rows(frame.len());
    let (ids, places) = Traces::of(frame, group)?.ids_of(rows.values());
    arrays::dictionary(places.into(), hex_array(ids.into_iter().map(u128::to_be_bytes), None)?)
}

fn event_times(frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let offsets = arrays::of_vector(
        &frame.vector(&FieldRef::Intrinsic(Intrinsic::EventTimeSinceStart))?,
        SqlType::Int,
    )?;
    let offsets = selection.of_entries(offsets)?;
    let starts = starts(frame, selection)?;
    let offsets = arrow::array::AsArray::as_primitive::<arrow::datatypes::Int64Type>(&offsets);
    Ok(times(
        starts
            .into_iter()
            .zip(offsets.values())
            .map(|(start, offset)| start.wrapping_add(*offset))
            .collect(),
    ))
}

fn link_ids(content: &Content, frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
    let (intrinsic, width) = match content {
        Content::LinkTraceId => (Intrinsic::LinkTraceId, 32),
        _ => (Intrinsic::LinkSpanId, 16),
    };
    let vector = frame.vector(&FieldRef::Intrinsic(intrinsic))?;
    let padded = (0..vector.len()).map(|at| match vector.get(at) {
        Value::String(text) => Some(format!("{text:0>width$}")),
        _ => None,
    });
    selection.of_entries(Arc::new(arrow::array::StringViewArray::from_iter(padded)))
}

/// Returns the text that stands before a key of this scope.
fn scope_name(scope: AttributeScope) -> &'static str {
    match scope {
        AttributeScope::Resource => "resource",
        AttributeScope::Event => "event",
        AttributeScope::Link => "link",
        AttributeScope::Instrumentation => "instrumentation",
        _ => "span",
    }
}

/// Returns the name of the column that [`SqlColumn::rare`] makes.
pub fn rare_name(key: &str) -> String {
    format!("attr({key})")
}

/// The columns that every table of spans has, in order.
static SPAN_COLUMNS: LazyLock<Vec<SqlColumn>> = LazyLock::new(|| {
    use SqlType::{Bool, Dictionary, Hex, Int, Text, Time};
    let intrinsic = |intrinsic| Content::Field(FieldRef::Intrinsic(intrinsic));
    let column = SqlColumn::new;
    vec![
        column("trace_id", Dictionary, Content::TraceId, false),
        column("span_id", Hex, Content::SpanId, false),
        column("parent_span_id", Hex, Content::ParentSpanId, true),
        column("name", Dictionary, intrinsic(Intrinsic::Name), false),
        column("kind", Dictionary, intrinsic(Intrinsic::Kind), false),
        column("start_time", Time, Content::StartTime, true),
        column("end_time", Time, Content::EndTime, true),
        column("duration_nanos", Int, intrinsic(Intrinsic::Duration), true),
        column("status", Dictionary, intrinsic(Intrinsic::Status), false),
        column("status_message", Text, intrinsic(Intrinsic::StatusMessage), true),
        column("scope_name", Dictionary, intrinsic(Intrinsic::InstrumentationName), true),
        column("scope_version", Dictionary, intrinsic(Intrinsic::InstrumentationVersion), true),
        column("trace_start_time", Time, Content::TraceStartTime, false),
        column("trace_duration_nanos", Int, intrinsic(Intrinsic::TraceDuration), false),
        column("root_service_name", Dictionary, intrinsic(Intrinsic::RootService), true),
        column("root_name", Dictionary, intrinsic(Intrinsic::RootName), true),
        column("child_count", Int, intrinsic(Intrinsic::ChildCount), false),
        column("self_time_nanos", Int, Content::SelfTime, false),
        column("is_entry", Bool, Content::Entry, false),
    ]
});

/// Returns the columns of `traces`, which has one row per trace.
pub fn trace_columns() -> Vec<SqlColumn> {
    let column = SqlColumn::new;
    let intrinsic = |intrinsic| Content::Field(FieldRef::Intrinsic(intrinsic));
    vec![
        column("trace_id", SqlType::Dictionary, Content::TraceId, false),
        column("root_service_name", SqlType::Dictionary, intrinsic(Intrinsic::RootService), true),
        column("root_name", SqlType::Dictionary, intrinsic(Intrinsic::RootName), true),
        column("start_time", SqlType::Time, Content::TraceStartTime, false),
        column("duration_nanos", SqlType::Int, intrinsic(Intrinsic::TraceDuration), false),
        column("span_count", SqlType::Int, Content::GroupSpans, false),
        column("error_count", SqlType::Int, Content::GroupErrors, false),
        column("services", SqlType::TextList, Content::GroupServices, false),
    ]
}

/// Returns the columns that `services` adds up: one row per service of a trace.
pub fn service_columns() -> Vec<SqlColumn> {
    let column = SqlColumn::new;
    vec![
        column("service", SqlType::Dictionary, Content::Service, true),
        column("spans", SqlType::Int, Content::GroupSpans, false),
        column("errors", SqlType::Int, Content::GroupErrors, false),
        column("first_seen", SqlType::Time, Content::GroupStart, false),
        column("last_seen", SqlType::Time, Content::GroupEnd, false),
    ]
}

/// Returns the columns that `service_graph()` adds up: one row per call between two services.
pub fn call_columns() -> Vec<SqlColumn> {
    let column = SqlColumn::new;
    let duration = Content::Field(FieldRef::Intrinsic(Intrinsic::Duration));
    vec![
        column("client", SqlType::Dictionary, Content::CallClient, false),
        column("server", SqlType::Dictionary, Content::Service, false),
        column("connection_type", SqlType::Dictionary, Content::CallConnection, false),
        column("failed", SqlType::Bool, Content::CallFailed, false),
        column("duration_nanos", SqlType::Int, duration, true),
        column("wait_nanos", SqlType::Int, Content::CallWait, true),
    ]
}

/// Returns the columns by which `service_graph()` finds and describes a linked span.
pub(super) fn linked_span_columns() -> Vec<SqlColumn> {
    let stored = |name, column| SqlColumn::new(name, SqlType::Int, Content::Stored(column), false);
    let mut columns = vec![
        stored("trace_id_high", Column::TraceIdHigh),
        stored("trace_id_low", Column::TraceIdLow),
        stored("span_id", Column::SpanId),
        SqlColumn::new("service", SqlType::Dictionary, Content::Service, true),
    ];
    columns.extend(of_spans(&["status", "start_time", "duration_nanos"]));
    columns
}

/// Returns the columns of `llm_calls`, which has one row per call of a language model.
pub fn llm_call_columns(prices: &[Price]) -> Vec<SqlColumn> {
    use SqlType::{Dictionary, Float, Int, Text};
    let column = |name, kind, field| SqlColumn::new(name, kind, Content::Llm(field), true);
    let mut columns = of_spans(&["trace_id", "span_id", "start_time", "duration_nanos", "status"]);
    columns.push(SqlColumn::attribute(AttributeScope::Resource, SERVICE_NAME, Dictionary));
    columns.extend(of_spans(&["root_name"]));
    columns.extend([
        column("provider", Dictionary, LlmField::Provider),
        column("model", Dictionary, LlmField::Model),
        column("operation", Dictionary, LlmField::Operation),
        column("input_tokens", Int, LlmField::InputTokens),
        column("output_tokens", Int, LlmField::OutputTokens),
        column("cached_tokens", Int, LlmField::CachedTokens),
        column("conversation_id", Text, LlmField::Conversation),
        SqlColumn::new("cost", Float, Content::LlmCost(prices.to_vec()), true),
    ]);
    columns
}

/// Returns the fixed columns of `spans` with these names, in this order.
fn of_spans(names: &[&str]) -> Vec<SqlColumn> {
    let own = |name: &&str| SPAN_COLUMNS.iter().find(|column| column.name == *name).cloned();
    names.iter().filter_map(own).collect()
}

/// Returns the columns of `span_tree()`: the position of a span in its trace, and its times.
pub fn tree_columns() -> Vec<SqlColumn> {
    let column = SqlColumn::new;
    let mut columns = of_spans(&["trace_id", "span_id", "parent_span_id"]);
    columns.push(column("ordinal", SqlType::Int, Content::Ordinal, false));
    columns.push(column("depth", SqlType::Int, Content::Depth, false));
    columns.push(column("path", SqlType::Text, Content::Path, false));
    columns.push(column("service", SqlType::Dictionary, Content::Service, true));
    columns.extend(of_spans(&["name", "kind", "status", "start_time", "duration_nanos"]));
    columns.extend(of_spans(&["self_time_nanos"]));
    columns.push(SqlColumn::critical_path());
    columns
}

/// The attribute that has a column in every table of spans, even if no span has it.
const SERVICE_NAME: &str = "service.name";

/// The SQL type of each attribute, by key.
type Types = BTreeMap<String, SqlType>;

fn note(types: &mut Types, key: &str, kind: SqlType) {
    types.entry(key.to_owned()).and_modify(|known| *known = known.with(kind)).or_insert(kind);
}

fn type_of_field(field: &AttributeField) -> SqlType {
    match (field.column.kind, field.form) {
        (AttributeType::String, TextForm::Dictionary) => SqlType::Dictionary,
        (AttributeType::String, TextForm::View) => SqlType::Text,
        (AttributeType::Int, _) => SqlType::Int,
        (AttributeType::Double, _) => SqlType::Float,
        (AttributeType::Bool, _) => SqlType::Bool,
    }
}

/// Returns the types of the attributes that settled blocks have in `scope`.
fn settled_types(settled: &[SettledColumn], scope: ColumnScope) -> Types {
    let mut types = Types::new();
    for column in settled.iter().filter(|column| column.scope == scope) {
        let kind = match column.kind {
            ColumnKind::Dictionary => SqlType::Dictionary,
            ColumnKind::Text => SqlType::Text,
            ColumnKind::Int => SqlType::Int,
            ColumnKind::Float => SqlType::Float,
            ColumnKind::Bool => SqlType::Bool,
        };
        note(&mut types, &column.key, kind);
    }
    types
}

fn note_table(types: &mut Types, table: &SharedSnapshot) {
    table.examples().iter().for_each(|(key, value)| note(types, key, SqlType::of(value.single())));
}

/// Returns the columns of `spans` over `sources`. The fixed ones come first, then attributes of
/// resources and scopes, then span attributes that have a column in some source, each sorted by
/// key. Cost: one step per attribute and source. Nothing is read.
pub fn span_columns(sources: &[SourceRef]) -> Vec<SqlColumn> {
    span_columns_with(sources, &[])
}

/// Returns the [`span_columns`] of `sources` and of settled blocks.
pub fn span_columns_with(sources: &[SourceRef], settled: &[SettledColumn]) -> Vec<SqlColumn> {
    let scopes = [ColumnScope::Span, ColumnScope::Resource, ColumnScope::Instrumentation];
    let [mut span, mut resource, mut scope] = scopes.map(|scope| settled_types(settled, scope));
    note(&mut resource, SERVICE_NAME, SqlType::Dictionary);
    for source in sources {
        source
            .schema()
            .attributes
            .iter()
            .for_each(|field| note(&mut span, &field.column.key, type_of_field(field)));
        note_table(&mut resource, source.resources());
        note_table(&mut scope, source.scopes());
    }
    let attributes = |scope, types: Types| {
        types.into_iter().map(move |(key, kind)| SqlColumn::attribute(scope, &key, kind))
    };
    let mut columns = SPAN_COLUMNS.clone();
    columns.extend(attributes(AttributeScope::Resource, resource));
    columns.extend(attributes(AttributeScope::Instrumentation, scope));
    columns.extend(attributes(AttributeScope::Span, span));
    columns
}

/// Returns the columns of `spans` over `sources` that are attributes. Cost: see [`span_columns`].
pub fn attribute_columns(sources: &[SourceRef]) -> Vec<SqlColumn> {
    span_columns(sources).split_off(SPAN_COLUMNS.len())
}

/// Adds the columns of `more` to `columns`. A column that both have gets the type that can hold the
/// values of both.
pub fn add_columns(columns: &mut Vec<SqlColumn>, more: Vec<SqlColumn>) {
    let mut places: HashMap<String, usize> =
        columns.iter().map(|column| column.name.clone()).zip(0..).collect();
    for column in more {
        match places.get(&column.name).copied() {
            Some(at) => columns[at].kind = columns[at].kind.with(column.kind),
            None => {
                places.insert(column.name.clone(), columns.len());
                columns.push(column);
            }
        }
    }
}

/// Returns the columns of `events`: those of the span, then those of the event, then its attributes
/// by key.
pub fn event_columns(sources: &[SourceRef], settled: &[SettledColumn]) -> Vec<SqlColumn> {
    let mut types = settled_types(settled, ColumnScope::Event);
    for source in sources {
        source
            .schema()
            .event_attributes
            .iter()
            .for_each(|field| note(&mut types, &field.column.key, type_of_field(field)));
        source
            .rest_keys(skein_spans::schema::RestScope::Event)
            .iter()
            .for_each(|key| note(&mut types, key, SqlType::Text));
    }
    let mut columns = owner_columns();
    columns.push(SqlColumn::new("time", SqlType::Time, Content::EventTime, false));
    columns.push(SqlColumn::new(
        "event_name",
        SqlType::Dictionary,
        Content::Field(FieldRef::Intrinsic(Intrinsic::EventName)),
        false,
    ));
    let since_start = Content::Field(FieldRef::Intrinsic(Intrinsic::EventTimeSinceStart));
    columns.push(SqlColumn::new("since_start_nanos", SqlType::Int, since_start, true));
    columns.extend(
        types
            .into_iter()
            .map(|(key, kind)| SqlColumn::attribute(AttributeScope::Event, &key, kind)),
    );
    columns
}

/// Returns the columns of `links`: those of the span, then the linked span, then the link's
/// attributes by key, as text.
pub fn link_columns(sources: &[SourceRef], settled: &[SettledColumn]) -> Vec<SqlColumn> {
    let mut columns = owner_columns();
    columns.push(SqlColumn::new("linked_trace_id", SqlType::Text, Content::LinkTraceId, false));
    columns.push(SqlColumn::new("linked_span_id", SqlType::Text, Content::LinkSpanId, false));
    let keys: std::collections::BTreeSet<Box<str>> = sources
        .iter()
        .flat_map(|source| source.rest_keys(skein_spans::schema::RestScope::Link))
        .chain(settled_types(settled, ColumnScope::Link).into_keys().map(Box::from))
        .collect();
    columns.extend(
        keys.iter().map(|key| SqlColumn::attribute(AttributeScope::Link, key, SqlType::Text)),
    );
    columns
}

/// Returns the columns that describe the span of an event or link.
fn owner_columns() -> Vec<SqlColumn> {
    let mut columns = of_spans(&["trace_id", "span_id", "name", "start_time"]);
    columns.push(SqlColumn::attribute(AttributeScope::Resource, SERVICE_NAME, SqlType::Dictionary));
    columns
}
