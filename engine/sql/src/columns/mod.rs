//! The columns of the SQL tables over spans: their names, types and origins.
//!
//! | file | owns |
//! |---|---|
//! | `tables` | which columns each table has |
//! | `selection` | the rows of a row group that a scan has chosen |
//! | `values` | the values of a column in these rows |
//! | `whole`, `whole_json` | the columns of `whole_spans`; attributes, events and links as JSON |
//! | `other_attributes` | the attributes that no other column of a row shows, as JSON |
//! | `failures`, `targets` | the reasons of failed spans; the servers that client spans call |
//! | `attribute_texts` | how these two read attributes |
//! | `ranges` | the least and greatest values in a row group, without reading it |

mod attribute_texts;
mod failures;
mod other_attributes;
mod ranges;
mod selection;
mod tables;
mod targets;
mod values;
mod whole;
mod whole_json;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use serde::{Deserialize, Serialize};
use skein_catalog::segment::IndexedColumn;
use skein_eval::{ColumnNeeds, needs::FieldLevel};
use skein_source::SourceRef;
use skein_spans::{
    schema::{Column, EventColumn, RareField, RestScope},
    value::Value,
};
use skein_traceql::{AttributeScope, FieldRef, Intrinsic};

pub use self::{
    failures::FailurePart,
    other_attributes::OtherAttributes,
    selection::Selection,
    tables::{
        add_columns, attribute_columns, call_columns, event_columns, link_columns,
        llm_call_columns, service_columns, span_columns, span_columns_with, trace_columns,
        tree_columns,
    },
    targets::TargetPart,
    whole::{SharedField, SpanField, WholeField, whole_span_columns},
};
pub(super) use self::{
    tables::{linked_span_columns, llm_history_columns},
    targets::target_condition,
    values::weight_of,
};
use super::{
    calls::{CALLS, SPAN_TIMES, may_have_messages},
    functions::AttrCall,
    llm_calls::{LlmCalls, LlmField},
    llm_messages::history_needs,
    llm_prices::Price,
    tree::TIMED_TREE,
};

/// The name of the column that says how many spans or traces a row stands for.
pub(super) const WEIGHT: &str = "weight";

/// The stored column that weights are computed from.
pub(super) const SAMPLE_RATE: Column = Column::Rare(RareField::SampleRate);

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
    /// `Timestamp(Microsecond, "UTC")`, for readers that reject nanoseconds.
    TimeMicros,
    /// Long strings that are built row by row, such as JSON: `Utf8`.
    PlainText,
    /// `List(Utf8)`.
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
            Self::Hex | Self::PlainText => DataType::Utf8,
            Self::TimeMicros => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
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
    /// An empty text for a span with a parent id, and null for any other.
    HasParent,
    StartTime,
    EndTime,
    TraceStartTime,
    /// A count that most spans do not have, such as dropped attributes. Missing counts are zero.
    Count(Column),
    /// A fixed column of 64-bit integers, as it is stored.
    Stored(Column),
    /// The inverse of the share of such spans that downsampling has kept.
    Weight,
    EventTime,
    LinkTraceId,
    LinkSpanId,
    /// A column of `whole_spans`.
    Whole(WholeField),
    /// The attributes that no other column of the table shows.
    OtherAttributes(Arc<OtherAttributes>),
    /// A part of the reason why the span has failed.
    Failure(FailurePart),
    /// A part of the target of a client span.
    Target(TargetPart),
    /// The number of the spanset in its trace.
    Spanset,
    /// The nanoseconds in which no child of the span runs.
    SelfTime,
    /// The nanoseconds that the span is on the critical path of its root.
    CriticalPath,
    /// The nanoseconds by which the clock of the span is ahead of its root's.
    ClockSkew,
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
    /// The messages of such a call, for [`llm_messages`](crate::llm_messages).
    LlmHistory,
    /// A total over the group that the row stands for, see [`Groups`].
    GroupSpans,
    GroupErrors,
    GroupStart,
    GroupEnd,
    GroupServices,
    /// A column of the first span without a parent id, in the trace that the row stands for.
    OfRoot(Box<SqlColumn>),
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
    /// True if a scalar of another type is an error instead of null. It guards against a value that
    /// [planning](crate::attribute_types) has not seen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_strict: bool,
    /// True if a string such as `"600"` counts as the number or boolean that it spells.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub parses_strings: bool,
}

impl SqlColumn {
    fn new(name: impl Into<String>, kind: SqlType, content: Content, nullable: bool) -> Self {
        Self { name: name.into(), kind, content, nullable, is_strict: false, parses_strings: false }
    }

    /// Returns the column of attribute `key` in `scope`. Its name consists of both, as in
    /// `resource.service.name`.
    pub fn attribute(scope: AttributeScope, key: &str, kind: SqlType) -> Self {
        let field = FieldRef::Attribute { scope, name: key.to_owned() };
        Self::new(format!("{}.{key}", scope_name(scope)), kind, Content::Field(field), true)
    }

    /// Returns the column of the attribute `name`, such as `span.http.route`. Returns None if the
    /// name does not begin with a scope.
    pub fn of_name(name: &str, kind: SqlType) -> Option<Self> {
        use AttributeScope::{Event, Instrumentation, Link, Resource, Span};
        let (prefix, key) = name.split_once('.')?;
        let mut scopes = [Span, Resource, Instrumentation, Event, Link].into_iter();
        Some(Self::attribute(scopes.find(|&scope| scope_name(scope) == prefix)?, key, kind))
    }

    /// If the column is an attribute, returns whether spans, events or links have it.
    pub fn attribute_level(&self) -> Option<FieldLevel> {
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
                    | Weight
                    | EventTime
                    | LinkTraceId
                    | LinkSpanId
                    | OtherAttributes(_)
                    | Failure(_)
                    | Target(_)
            ),
        }
    }

    /// Returns true if the column can be computed from [partly loaded](skein_eval::Frame::load_rows)
    /// columns.
    pub(super) fn reads_only_its_rows(&self) -> bool {
        use Content::*;
        self.is_of_one_span()
            || matches!(self.content, Field(_) | TraceStartTime | Service | Stored(_) | Spanset)
    }

    /// Returns the column of an attribute of the span or, if it has none, of its resource. Values
    /// of any type are text. The key may begin with its scope, as the name of a column does, unless
    /// `sources` have an attribute of this very name (`span.kind`). Calls of `failure()` and
    /// `call_target()` have columns of their own kinds.
    pub(super) fn of_call(
        call: &AttrCall,
        sources: &[SourceRef],
        indexed: &[IndexedColumn],
    ) -> Self {
        if let Some(content) = &call.derived {
            return Self::new(call.column_name(), call.kind, content.clone(), true);
        }
        let key = call.key.as_str();
        let has_key = |source: &SourceRef| {
            source.schema().attribute_columns(key).next().is_some()
                || source.rest_may_have(RestScope::Span, key)
                || source.resources().keys().contains(key)
        };
        let scoped = match key.split_once('.') {
            Some(("span", name)) => Some((AttributeScope::Span, name)),
            Some(("resource", name)) => Some((AttributeScope::Resource, name)),
            _ => None,
        };
        let scoped = scoped
            .filter(|_| !sources.iter().any(has_key) && indexed.iter().all(|it| it.key != key));
        let (scope, name) = scoped.unwrap_or((AttributeScope::Any, key));
        let field = FieldRef::Attribute { scope, name: name.to_owned() };
        Self::new(call.column_name(), call.kind, Content::Field(field), true)
    }

    /// Returns the column for `call` if it names an attribute of an event or link among `columns`.
    pub(super) fn of_nested_call(call: &AttrCall, columns: &[Self]) -> Option<Self> {
        let named = columns.iter().find(|column| {
            let key = column.name.strip_prefix("event.").or(column.name.strip_prefix("link."));
            key.is_some_and(|key| call.key == key || call.key == column.name)
        });
        Some(Self::new(call.column_name(), call.kind, named?.content.clone(), true))
    }

    /// Returns the column with the number of the spanset that a span is in.
    pub fn spanset() -> Self {
        Self::new("spanset", SqlType::Int, Content::Spanset, false)
    }

    /// Returns the column with the nanoseconds that a span is on the critical path of its root.
    pub fn critical_path() -> Self {
        Self::new("critical_path_nanos", SqlType::Int, Content::CriticalPath, false)
    }

    fn weight() -> Self {
        Self::new(WEIGHT, SqlType::Float, Content::Weight, false)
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
            Content::Whole(field) => return field.add_needs(needs, source),
            Content::OtherAttributes(others) => return others.add_needs(needs, source),
            Content::Failure(part) => return part.add_needs(needs, source),
            Content::Target(part) => return part.add_needs(needs, source),
            Content::SpanId => &[Column::SpanId],
            Content::ParentSpanId => {
                &[Column::SpanId, Column::ParentSpanId, Column::ParentDistance]
            }
            Content::HasParent => &[Column::ParentSpanId, Column::ParentDistance],
            Content::StartTime => &[Column::TraceStart, Column::StartOffset],
            Content::EndTime => &[Column::TraceStart, Column::StartOffset, Column::Duration],
            Content::TraceStartTime => &[Column::TraceStart],
            Content::Count(column) | Content::Stored(column) => std::slice::from_ref(column),
            Content::Weight => &[SAMPLE_RATE],
            Content::EventTime => {
                needs.add_event(EventColumn::TimeOffset);
                &[Column::TraceStart, Column::StartOffset]
            }
            Content::LinkTraceId | Content::LinkSpanId => &[Column::LinkIds],
            Content::SelfTime | Content::CriticalPath | Content::ClockSkew => {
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
            Content::LlmHistory => return needs.add_all(&history_needs(source)),
            Content::OfRoot(column) => {
                column.add_needs(needs, source);
                &[Column::ParentSpanId, Column::ParentDistance]
            }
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

/// Returns the schema of rows with `columns`.
pub fn schema_of(columns: &[SqlColumn]) -> SchemaRef {
    Arc::new(Schema::new(columns.iter().map(SqlColumn::field).collect::<Vec<_>>()))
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
