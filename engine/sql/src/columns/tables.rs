//! Lists the columns of each table and of each table function.

use std::{
    collections::{BTreeMap, HashMap},
    sync::LazyLock,
};

use skein_catalog::segment::{ColumnKind, ColumnScope, IndexedColumn};
use skein_source::SourceRef;
use skein_spans::{
    columns::AttributeType,
    schema::{AttributeField, Column, RareField, TextForm},
    shared::SharedSnapshot,
};
use skein_traceql::{AttributeScope, FieldRef, Intrinsic};

use super::{Content, SqlColumn, SqlType};
use crate::{
    llm_calls::LlmField,
    llm_messages::{HISTORY, KEY},
    llm_prices::Price,
};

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
        SqlColumn::weight(),
        column("clock_skew_nanos", Int, Content::ClockSkew, false),
    ]
});

/// Returns the columns of `traces`, which has one row per trace.
pub fn trace_columns() -> Vec<SqlColumn> {
    let column = SqlColumn::new;
    let intrinsic = |intrinsic| Content::Field(FieldRef::Intrinsic(intrinsic));
    let of_root = |name: &'static str, kind: SqlType, content: Content| {
        let of_span = SqlColumn::new(name, kind, content, true);
        SqlColumn::new(name, kind, Content::OfRoot(Box::new(of_span)), true)
    };
    vec![
        column("trace_id", SqlType::Dictionary, Content::TraceId, false),
        column("root_service_name", SqlType::Dictionary, intrinsic(Intrinsic::RootService), true),
        column("root_name", SqlType::Dictionary, intrinsic(Intrinsic::RootName), true),
        column("start_time", SqlType::Time, Content::TraceStartTime, false),
        column("duration_nanos", SqlType::Int, intrinsic(Intrinsic::TraceDuration), false),
        column("span_count", SqlType::Int, Content::GroupSpans, false),
        column("error_count", SqlType::Int, Content::GroupErrors, false),
        column("services", SqlType::TextList, Content::GroupServices, false),
        SqlColumn::weight(),
        of_root("root_start_time", SqlType::Time, Content::StartTime),
        of_root("root_duration_nanos", SqlType::Int, intrinsic(Intrinsic::Duration)),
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
        SqlColumn::weight(),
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
        SqlColumn::weight(),
    ]
}

/// Returns the columns by which `service_graph()` finds and describes a linked span.
pub(crate) fn linked_span_columns(with_times: bool) -> Vec<SqlColumn> {
    let stored = |name, column| SqlColumn::new(name, SqlType::Int, Content::Stored(column), false);
    let mut columns = vec![
        stored("trace_id_high", Column::TraceIdHigh),
        stored("trace_id_low", Column::TraceIdLow),
        stored("span_id", Column::SpanId),
        SqlColumn::new("service", SqlType::Dictionary, Content::Service, true),
    ];
    columns.extend(of_spans(&["status", "weight"]));
    if with_times {
        columns.extend(of_spans(&["start_time", "duration_nanos"]));
    }
    columns
}

/// Returns the columns of `llm_calls`, which has one row per call of a language model.
pub fn llm_call_columns(prices: &[Price]) -> Vec<SqlColumn> {
    use SqlType::{Bool, Dictionary, Float, Int, Text};
    let column = |name, kind, field| SqlColumn::new(name, kind, Content::Llm(field), true);
    let dropped = Content::Count(Column::Rare(RareField::DroppedAttributes));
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
        SqlColumn::weight(),
        column("cache_write_tokens", Int, LlmField::CacheWriteTokens),
        column("reasoning_tokens", Int, LlmField::ReasoningTokens),
        column("request_model", Dictionary, LlmField::RequestModel),
        column("lacks_counts", Bool, LlmField::LacksCounts),
        SqlColumn::new("dropped_attributes_count", Int, dropped, false),
    ]);
    columns.extend(of_spans(&["status_message"]));
    columns.push(column("sub_agent", Dictionary, LlmField::SubAgent));
    columns
}

/// Returns the columns with these `names` of the calls from which `llm_messages` is made.
pub(crate) fn llm_history_columns(names: &[&str]) -> Vec<SqlColumn> {
    let mut all = llm_call_columns(&[]);
    all.push(SqlColumn::new(KEY, SqlType::Int, Content::Llm(LlmField::ConversationKey), false));
    all.push(SqlColumn::new(HISTORY, SqlType::Text, Content::LlmHistory, true));
    names.iter().filter_map(|name| all.iter().find(|it| it.name == *name).cloned()).collect()
}

/// Returns the fixed columns of `spans` with these names, in this order.
pub(super) fn of_spans(names: &[&str]) -> Vec<SqlColumn> {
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
    columns.extend([SqlColumn::critical_path(), SqlColumn::weight()]);
    columns.extend(of_spans(&["clock_skew_nanos"]));
    columns
}

/// The attribute that has a column in every table of spans, even if no span has it.
const SERVICE_NAME: &str = "service.name";

/// The SQL type of each attribute, by key.
type Types = BTreeMap<String, SqlType>;

fn note(types: &mut Types, key: &str, kind: SqlType) {
    match types.get_mut(key) {
        Some(known) => *known = known.with(kind),
        None => _ = types.insert(key.to_owned(), kind),
    }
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

/// Returns the types of the attributes that indexed blocks have in `scope`.
fn indexed_types(indexed: &[IndexedColumn], scope: ColumnScope) -> Types {
    let mut types = Types::new();
    for column in indexed.iter().filter(|column| column.scope == scope) {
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

/// Returns the [`span_columns`] of `sources` and of indexed blocks.
pub fn span_columns_with(sources: &[SourceRef], indexed: &[IndexedColumn]) -> Vec<SqlColumn> {
    let scopes = [ColumnScope::Span, ColumnScope::Resource, ColumnScope::Instrumentation];
    let [mut span, mut resource, mut scope] = scopes.map(|scope| indexed_types(indexed, scope));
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
pub fn event_columns(sources: &[SourceRef], indexed: &[IndexedColumn]) -> Vec<SqlColumn> {
    let mut types = indexed_types(indexed, ColumnScope::Event);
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
    columns.push(SqlColumn::weight());
    columns.extend(
        types
            .into_iter()
            .map(|(key, kind)| SqlColumn::attribute(AttributeScope::Event, &key, kind)),
    );
    columns
}

/// Returns the columns of `links`: those of the span, then the linked span, then the link's
/// attributes by key, as text.
pub fn link_columns(sources: &[SourceRef], indexed: &[IndexedColumn]) -> Vec<SqlColumn> {
    let mut columns = owner_columns();
    columns.push(SqlColumn::new("linked_trace_id", SqlType::Text, Content::LinkTraceId, false));
    columns.push(SqlColumn::new("linked_span_id", SqlType::Text, Content::LinkSpanId, false));
    columns.push(SqlColumn::weight());
    let keys: std::collections::BTreeSet<Box<str>> = sources
        .iter()
        .flat_map(|source| source.rest_keys(skein_spans::schema::RestScope::Link))
        .chain(indexed_types(indexed, ColumnScope::Link).into_keys().map(Box::from))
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
