//! The columns of the span table, their names and their Arrow types.
//!
//! Live spans and blocks have the same fixed columns. Frequent attributes have columns of their
//! own; all others share one column, the *rest*. [`SpanSchema::of`] chooses the columns for a set
//! of spans, and [`SpanSchema::from_arrow`] reads them from a block. See "Columns" in
//! `engine/FORMAT.md`.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use arrow::{
    array::{Array, StringArray},
    datatypes::{DataType, Field, Fields, Schema, SchemaRef},
};
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};

pub use super::rest_by_key::nested::NestedScope;
use super::{
    columns::{AttributeColumn, AttributeType, Values},
    set::{RARE_FIELDS, Rare, SpanChunk, SpanSet},
};

/// A column of the span table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Column {
    TraceIdHigh,
    TraceIdLow,
    SpanId,
    /// The parent's id if the parent is not in the trace. Null for a span without a parent id, and
    /// if `ParentDistance` leads to the parent.
    ParentSpanId,
    TraceStart,
    TraceDuration,
    RootService,
    RootName,
    /// The span's start minus the start of its trace.
    StartOffset,
    Duration,
    ParentDistance,
    Descendants,
    Name,
    Kind,
    StatusCode,
    StatusMessage,
    TraceState,
    Resource,
    Scope,
    Service,
    Rare(RareField),
    /// The attribute with this number among the schema's span attributes.
    Attribute(u32),
    /// True for spans that have the attribute with this number. For queries that do not need its
    /// values. Files of earlier versions have such a column for large values.
    Presence(u32),
    /// The attributes without a column of their own, as `KeyValue` fields.
    Rest,
    /// The entries of the rest whose key has this [hash](super::rest_by_key::key_hash). Files have no
    /// such column.
    RestOf(u64),
    /// A copy of the rest, [grouped by key](super::rest_by_key). Its rows are not spans.
    RestByKey,
    Events,
    Links,
    /// The links with only their ids. It has the name of `Links`, so a read asks for one of the two.
    LinkIds,
    /// Like `RestOf`, for the [events or links](super::rest_by_key::nested) of each span.
    NestedOf(NestedScope, u64),
    /// Like `RestByKey`, for events or links.
    NestedByKey(NestedScope),
    /// The [list column](super::lists) with this number among the schema's lists.
    List(u32),
}

/// The integer columns that most spans lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum RareField {
    Flags,
    DroppedAttributes,
    DroppedEvents,
    DroppedLinks,
    Oddities,
    /// See [`SampleRate::stored`](super::sample_rate::SampleRate::stored). Only downsampled blocks have it.
    #[serde(rename = "Share")]
    SampleRate,
}

/// All rare fields with their column names.
pub const RARE: [(RareField, Rare, &str); RARE_FIELDS] = [
    (RareField::Flags, Rare::Flags, "flags"),
    (RareField::DroppedAttributes, Rare::DroppedAttributes, "dropped_attributes_count"),
    (RareField::DroppedEvents, Rare::DroppedEvents, "dropped_events_count"),
    (RareField::DroppedLinks, Rare::DroppedLinks, "dropped_links_count"),
    (RareField::Oddities, Rare::Oddities, "oddities"),
    (RareField::SampleRate, Rare::SampleRate, "share"),
];

/// A column inside the events column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum EventColumn {
    /// The time of the event minus the start of its span.
    TimeOffset,
    Name,
    DroppedAttributes,
    /// The attribute with this number among the schema's event attributes.
    Attribute(u32),
    Rest,
}

/// The Arrow form of an attribute's strings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextForm {
    /// For few distinct values: `Dictionary(Int32, Utf8)`.
    Dictionary,
    /// For mostly distinct values: `Utf8View`.
    View,
}

/// An attribute that has a column of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttributeField {
    /// The key and type of the attribute.
    pub column: AttributeColumn,
    /// The form of its strings. Without meaning for other types.
    pub form: TextForm,
    /// The name of the column.
    pub name: String,
    /// True if the span set from which the schema was made has large values in this column.
    pub is_large: bool,
    /// The number of the column in the span set from which the schema was made.
    pub(super) source: u32,
}

/// A span attribute that has a [list column](super::lists).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListField {
    /// The key of the attribute.
    pub key: Arc<str>,
}

impl ListField {
    /// Returns the Arrow field of the column.
    pub fn field(&self) -> Field {
        let kind = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
        Field::new(format!("{LIST_PREFIX}{}", self.key), kind, true)
    }
}

/// The columns of a span set or block. Optional columns and attribute columns are left out if they
/// have no value.
#[derive(Debug, Clone, Default)]
pub struct SpanSchema {
    /// The span attributes that have columns, sorted by key.
    pub attributes: Vec<AttributeField>,
    /// The event attributes that have columns, sorted by key.
    pub event_attributes: Vec<AttributeField>,
    /// The span attributes that have list columns, sorted by key. Only blocks have any. They repeat
    /// values of the rest, so [`SpanSchema::columns`] leaves them out.
    pub lists: Vec<ListField>,
    /// The columns of this table that other tables may lack, without the attribute columns.
    pub optional: Vec<Column>,
    /// True if the table has [`Column::RestByKey`], which [`SpanSchema::columns`] leaves out too.
    pub has_rest_by_key: bool,
    /// The scopes that have a [`Column::NestedByKey`], which is left out likewise.
    pub nested_by_key: Vec<NestedScope>,
    /// True if an event has dropped attributes.
    pub event_dropped: bool,
    /// True if an event has attributes without a column.
    pub event_rest: bool,
    /// The numbers of the set's attribute columns that go to the rest in this table.
    pub(super) demoted: Vec<u32>,
    /// The numbers of the set's event attribute columns that go to the rest in this table.
    pub(super) event_demoted: Vec<u32>,
}

/// Decides which attributes get columns.
#[derive(Debug, Clone, Copy)]
pub struct ColumnPolicy {
    /// The fraction of rows, in thousandths, that must have the attribute. Writing a column costs some
    /// 2 ns per row even if the row has no value, and an entry of the rest takes 1.4 bytes more
    /// than a value in a column. The two costs are equal if about 0.5 % of the rows have the
    /// attribute.
    pub rows_per_mille_min: u32,
    /// The most columns for span attributes, and separately for event attributes. A column costs
    /// 143 bytes of footer per row group.
    pub columns_max: usize,
}

impl ColumnPolicy {
    /// The policy for blocks.
    pub const BLOCK: Self = Self { rows_per_mille_min: 5, columns_max: 256 };

    /// Returns the policy for spans in memory. Reading all attributes costs an array per column, so
    /// with many keys only the frequent ones keep theirs.
    pub fn in_memory(set: &SpanSet) -> Self {
        let keys = set.attributes.len().max(set.event_attributes.len());
        if keys > Self::BLOCK.columns_max {
            Self::BLOCK
        } else {
            Self { rows_per_mille_min: 0, ..Self::BLOCK }
        }
    }
}

/// A value of this size is large. Large values are kept in a [heap](super::heap).
pub const LARGE_VALUE_BYTES: usize = 512;

/// Large strings get a column however rare they are, if they have this size together.
const LARGE_COLUMN_BYTES_MIN: usize = 32 << 10;

/// The most columns that exist only because their values are large.
const LARGE_COLUMNS_MAX: usize = 256;

/// The name of [`Column::Rest`]. The name of a [`Column::RestOf`] begins with it.
pub const REST_NAME: &str = "span_attributes_rest";

/// The name of [`Column::RestByKey`].
pub const REST_BY_KEY_NAME: &str = "span_attributes_by_key";

const FIXED: [Column; 19] = [
    Column::TraceIdHigh,
    Column::TraceIdLow,
    Column::SpanId,
    Column::ParentSpanId,
    Column::TraceStart,
    Column::TraceDuration,
    Column::RootService,
    Column::RootName,
    Column::StartOffset,
    Column::Duration,
    Column::ParentDistance,
    Column::Descendants,
    Column::Name,
    Column::Kind,
    Column::StatusCode,
    Column::Resource,
    Column::Scope,
    Column::Service,
    Column::StatusMessage,
];

/// The metadata key that marks a field as an attribute column. Its value is `<type>:<key>`.
const ATTRIBUTE_METADATA: &str = "skein.attribute";

/// The name of a list column is this and its key. No other column has such a name.
const LIST_PREFIX: &str = "list.";

impl SpanSchema {
    /// Chooses the columns that `set` needs under `policy`.
    pub fn of(set: &SpanSet, policy: ColumnPolicy) -> Self {
        let mut schema = Self::default();
        let rows = set.len();
        let events: usize = set.chunks.iter().map(|chunk| chunk.events.spans.len()).sum();
        let spans = AttributeCounts::of(
            &set.attributes,
            set.chunks.iter().map(|chunk| &chunk.attributes.columns),
        );
        (schema.attributes, schema.demoted) = spans.choose(&set.attributes, rows, policy, "span.");
        let event_counts = AttributeCounts::of(
            &set.event_attributes,
            set.chunks.iter().map(|chunk| &chunk.events.attributes.columns),
        );
        (schema.event_attributes, schema.event_demoted) =
            event_counts.choose(&set.event_attributes, events, policy, "");
        let any = |test: &dyn Fn(&SpanChunk) -> bool| set.chunks.iter().any(|chunk| test(chunk));
        if any(&|chunk| !chunk.trace_state.rows.is_empty()) {
            schema.optional.push(Column::TraceState);
        }
        for (field, rare, _) in RARE {
            if any(&|chunk| !chunk.rare[rare as usize].rows.is_empty()) {
                schema.optional.push(Column::Rare(field));
            }
        }
        if !schema.demoted.is_empty() || any(&|chunk| !chunk.attributes.rest.rows.is_empty()) {
            schema.optional.push(Column::Rest);
        }
        if events > 0 {
            schema.optional.push(Column::Events);
        }
        if any(&|chunk| !chunk.links.spans.is_empty()) {
            schema.optional.push(Column::Links);
        }
        schema.event_dropped = any(&|chunk| !chunk.events.dropped_attributes.rows.is_empty());
        schema.event_rest = !schema.event_demoted.is_empty()
            || any(&|chunk| !chunk.events.attributes.rest.rows.is_empty());
        schema
    }

    /// Makes the schema of spans that another program stored. `attributes` and `event_attributes`
    /// have the number of values of each attribute column. At most `columns_max` attributes get a
    /// column. The caller adds the optional columns.
    pub fn of_counts(
        attributes: &[(AttributeColumn, usize)],
        event_attributes: &[(AttributeColumn, usize)],
        columns_max: usize,
    ) -> Self {
        let policy = ColumnPolicy { rows_per_mille_min: 0, columns_max };
        let choose = |columns: &[(AttributeColumn, usize)], prefix| {
            let values = columns.iter().map(|(_, values)| *values).collect();
            let counts = AttributeCounts {
                values,
                coded: vec![true; columns.len()],
                bytes: vec![0; columns.len()],
            };
            counts.choose(columns, 0, policy, prefix)
        };
        let (attributes, demoted) = choose(attributes, "span.");
        let (event_attributes, event_demoted) = choose(event_attributes, "");
        Self { attributes, event_attributes, demoted, event_demoted, ..Self::default() }
    }

    /// Returns the columns of whole spans in file order: all but the list columns.
    pub fn columns(&self) -> Vec<Column> {
        let attributes = (0..self.attributes.len() as u32).map(Column::Attribute);
        FIXED.into_iter().chain(attributes).chain(self.optional.iter().copied()).collect()
    }

    /// Returns true if the table has `column`.
    pub fn has(&self, column: Column) -> bool {
        match column {
            Column::Attribute(at) | Column::Presence(at) => (at as usize) < self.attributes.len(),
            Column::List(at) => (at as usize) < self.lists.len(),
            Column::RestOf(_) => self.has(Column::Rest),
            Column::LinkIds => self.has(Column::Links),
            Column::RestByKey => self.has_rest_by_key,
            Column::NestedOf(scope, _) => self.has(scope.list()),
            Column::NestedByKey(scope) => self.nested_by_key.contains(&scope),
            column => FIXED.contains(&column) || self.optional.contains(&column),
        }
    }

    /// Returns true if `columns` or the parts `events` of the events column may have many large values. Only a
    /// schema that was made from spans knows this for attribute columns.
    pub fn may_have_large_values(&self, columns: &[Column], events: &[EventColumn]) -> bool {
        let of_span = |column: &Column| match *column {
            Column::Attribute(at) => self.attributes[at as usize].is_large,
            other => {
                matches!(
                    other,
                    Column::Rest | Column::RestOf(_) | Column::Links | Column::NestedOf(..)
                )
            }
        };
        let of_event = |column: &EventColumn| match *column {
            EventColumn::Attribute(at) => self.event_attributes[at as usize].is_large,
            other => other == EventColumn::Rest,
        };
        columns.iter().any(of_span) || events.iter().any(of_event)
    }

    /// Returns all columns inside the events column, in file order.
    pub fn event_columns(&self) -> Vec<EventColumn> {
        let mut columns = vec![EventColumn::TimeOffset, EventColumn::Name];
        if self.event_dropped {
            columns.push(EventColumn::DroppedAttributes);
        }
        columns.extend((0..self.event_attributes.len() as u32).map(EventColumn::Attribute));
        if self.event_rest {
            columns.push(EventColumn::Rest);
        }
        columns
    }

    /// Returns the Arrow field of `column`. `events` lists the columns inside the events column.
    pub fn field(&self, column: Column, events: &[EventColumn]) -> Field {
        let dictionary =
            || DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
        let (name, kind, nullable) = match column {
            Column::TraceIdHigh => ("trace_id_high", DataType::Int64, false),
            Column::TraceIdLow => ("trace_id_low", DataType::Int64, false),
            Column::SpanId => ("span_id", DataType::Int64, false),
            Column::ParentSpanId => ("parent_span_id", DataType::Int64, true),
            Column::TraceStart => ("trace_start_unix_nano", DataType::Int64, false),
            Column::TraceDuration => ("trace_duration_nanos", DataType::Int64, false),
            Column::RootService => ("root_service_name", dictionary(), true),
            Column::RootName => ("root_name", dictionary(), true),
            Column::StartOffset => ("start_offset_nanos", DataType::Int64, false),
            Column::Duration => ("duration_nanos", DataType::Int64, false),
            Column::ParentDistance => ("parent_distance", DataType::Int32, false),
            Column::Descendants => ("descendants", DataType::Int32, false),
            Column::Name => ("name", dictionary(), false),
            Column::Kind => ("kind", DataType::Int32, false),
            Column::StatusCode => ("status_code", DataType::Int32, false),
            Column::StatusMessage => ("status_message", DataType::Utf8, true),
            Column::TraceState => ("trace_state", DataType::Utf8, true),
            Column::Resource => ("resource_id", DataType::Int32, false),
            Column::Scope => ("scope_id", DataType::Int32, false),
            Column::Service => ("resource.service.name", dictionary(), true),
            Column::Rare(rare) => (RARE[rare as usize].2, DataType::Int64, true),
            Column::Rest => (REST_NAME, DataType::Binary, true),
            Column::RestByKey => (REST_BY_KEY_NAME, DataType::Binary, true),
            Column::RestOf(hash) => {
                return Field::new(format!("{REST_NAME}#{hash:x}"), DataType::Binary, true);
            }
            Column::NestedByKey(scope) => (scope.by_key_name(), DataType::Binary, true),
            Column::NestedOf(scope, hash) => {
                return Field::new(
                    format!("{}{hash:x}", scope.key_prefix()),
                    DataType::Binary,
                    true,
                );
            }
            Column::Links | Column::LinkIds => ("links", link_list(column), false),
            Column::Events => return Field::new("events", self.event_list(events), false),
            Column::Attribute(at) => return self.attributes[at as usize].field(),
            Column::List(at) => return self.lists[at as usize].field(),
            // This name is never taken: the names of attribute columns begin with their scope.
            Column::Presence(at) => {
                return Field::new(
                    format!("has {}", self.attributes[at as usize].name),
                    DataType::Boolean,
                    false,
                );
            }
        };
        Field::new(name, kind, nullable)
    }

    /// Returns the fields of the structs in the events column.
    pub fn event_fields(&self, events: &[EventColumn]) -> Fields {
        events
            .iter()
            .map(|part| match *part {
                EventColumn::TimeOffset => Field::new("time_offset_nanos", DataType::Int64, false),
                EventColumn::Name => Field::new(
                    "name",
                    DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8)),
                    false,
                ),
                EventColumn::DroppedAttributes => {
                    Field::new("dropped_attributes_count", DataType::Int64, true)
                }
                EventColumn::Attribute(at) => self.event_attributes[at as usize].field(),
                EventColumn::Rest => Field::new("attributes_rest", DataType::Binary, true),
            })
            .collect()
    }

    fn event_list(&self, events: &[EventColumn]) -> DataType {
        DataType::List(Arc::new(Field::new(
            "item",
            DataType::Struct(self.event_fields(events)),
            false,
        )))
    }

    /// Returns the Arrow schema of all [`columns`](Self::columns).
    pub fn arrow(&self) -> SchemaRef {
        let events = self.event_columns();
        Arc::new(Schema::new(
            self.columns()
                .into_iter()
                .map(|column| self.field(column, &events))
                .collect::<Vec<_>>(),
        ))
    }

    /// Reads the columns from a block's Arrow schema. Errors: `Data` if a column is missing that
    /// every block must have.
    pub fn from_arrow(arrow: &Schema) -> Result<Self> {
        let mut schema = Self::default();
        for field in arrow.fields() {
            if let Some(attribute) = AttributeField::from_field(field, schema.attributes.len()) {
                schema.attributes.push(attribute);
            } else if let Some(&(rare, _, _)) =
                RARE.iter().find(|(_, _, name)| name == field.name())
            {
                schema.optional.push(Column::Rare(rare));
            } else if let Some(key) = field.name().strip_prefix(LIST_PREFIX) {
                schema.lists.push(ListField { key: key.into() });
            } else {
                schema.note_optional(field);
            }
        }
        let missing =
            |column: &Column| arrow.field_with_name(schema.field(*column, &[]).name()).is_err();
        match FIXED.iter().find(|column| missing(column)) {
            Some(column) => {
                Err(Error::data(format!("column {} is missing", schema.field(*column, &[]).name())))
            }
            None => Ok(schema),
        }
    }

    fn note_optional(&mut self, field: &Field) {
        match (field.name().as_str(), field.data_type()) {
            ("trace_state", _) => self.optional.push(Column::TraceState),
            (REST_NAME, _) => self.optional.push(Column::Rest),
            (REST_BY_KEY_NAME, _) => self.has_rest_by_key = true,
            ("links", _) => self.optional.push(Column::Links),
            ("events", DataType::List(item)) => {
                self.optional.push(Column::Events);
                if let DataType::Struct(fields) = item.data_type() {
                    self.note_event_fields(fields);
                }
            }
            (name, _) => {
                let scope = NestedScope::ALL.into_iter().find(|it| it.by_key_name() == name);
                self.nested_by_key.extend(scope);
            }
        }
    }

    fn note_event_fields(&mut self, fields: &Fields) {
        for field in fields {
            if let Some(attribute) = AttributeField::from_field(field, self.event_attributes.len())
            {
                self.event_attributes.push(attribute);
            }
            match field.name().as_str() {
                "dropped_attributes_count" => self.event_dropped = true,
                "attributes_rest" => self.event_rest = true,
                _ => {}
            }
        }
    }

    /// Returns the columns for attribute `key`, one per type, with their numbers.
    pub fn attribute_columns<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Iterator<Item = (u32, AttributeType)> + 'a {
        columns_of(&self.attributes, key)
    }

    /// Returns the list column of the span attribute `key`. If there is one, it has all values of the
    /// key: the key has no other column, and the rest need not be read.
    pub fn list_column(&self, key: &str) -> Option<Column> {
        let at = self.lists.binary_search_by(|list| (*list.key).cmp(key)).ok()?;
        Some(Column::List(at as u32))
    }

    /// Returns the columns for event attribute `key`, one per type, with their numbers.
    pub fn event_attribute_columns<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Iterator<Item = (u32, AttributeType)> + 'a {
        columns_of(&self.event_attributes, key)
    }
}

/// Gives attribute columns distinct names.
#[derive(Default)]
struct ColumnNames(HashSet<String>);

impl ColumnNames {
    /// Returns the name of a column: `prefix` and the key. If another type of the key or a fixed
    /// column of events already has this name, the type is appended.
    fn of(&mut self, prefix: &str, column: &AttributeColumn) -> String {
        let is_taken = |name: &str| {
            self.0.contains(name)
                || matches!(
                    name,
                    "time_offset_nanos" | "name" | "dropped_attributes_count" | "attributes_rest"
                )
        };
        let mut name = format!("{prefix}{}", column.key);
        if is_taken(&name) {
            name = format!("{name}#{}", type_name(column.kind));
        }
        while is_taken(&name) {
            name.push('#');
        }
        self.0.insert(name.clone());
        name
    }
}

fn columns_of<'a>(
    fields: &'a [AttributeField],
    key: &'a str,
) -> impl Iterator<Item = (u32, AttributeType)> + 'a {
    let from = fields.partition_point(|field| *field.column.key < *key);
    fields[from..]
        .iter()
        .enumerate()
        .take_while(move |(_, field)| *field.column.key == *key)
        .map(move |(at, field)| ((from + at) as u32, field.column.kind))
}

fn link_list(column: Column) -> DataType {
    DataType::List(Arc::new(Field::new("item", DataType::Struct(link_fields(column)), false)))
}

/// Returns the fields of the structs in [`Column::Links`] or [`Column::LinkIds`].
pub fn link_fields(column: Column) -> Fields {
    let ids = ["trace_id_high", "trace_id_low", "span_id"];
    let other = (column == Column::Links).then(|| Field::new("other", DataType::Binary, false));
    ids.into_iter().map(|name| Field::new(name, DataType::Int64, false)).chain(other).collect()
}

impl AttributeField {
    /// Returns the Arrow type of the column.
    pub fn data_type(&self) -> DataType {
        match (self.column.kind, self.form) {
            (AttributeType::String, TextForm::Dictionary) => {
                DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8))
            }
            (AttributeType::String, TextForm::View) => DataType::Utf8View,
            (AttributeType::Int, _) => DataType::Int64,
            (AttributeType::Double, _) => DataType::Float64,
            (AttributeType::Bool, _) => DataType::Boolean,
        }
    }

    fn field(&self) -> Field {
        let metadata = HashMap::from([(
            ATTRIBUTE_METADATA.to_owned(),
            format!("{}:{}", type_name(self.column.kind), self.column.key),
        )]);
        Field::new(&self.name, self.data_type(), true).with_metadata(metadata)
    }

    fn from_field(field: &Field, source: usize) -> Option<Self> {
        let (kind, key) = field.metadata().get(ATTRIBUTE_METADATA)?.split_once(':')?;
        let kind = TYPES.into_iter().find(|&candidate| type_name(candidate) == kind)?;
        let form = if *field.data_type() == DataType::Utf8View {
            TextForm::View
        } else {
            TextForm::Dictionary
        };
        Some(Self {
            column: AttributeColumn { key: key.into(), kind },
            form,
            name: field.name().clone(),
            is_large: false,
            source: source as u32,
        })
    }
}

const TYPES: [AttributeType; 4] =
    [AttributeType::String, AttributeType::Int, AttributeType::Double, AttributeType::Bool];

/// Returns the name of the type in files.
pub fn type_name(kind: AttributeType) -> &'static str {
    match kind {
        AttributeType::String => "string",
        AttributeType::Int => "int",
        AttributeType::Double => "double",
        AttributeType::Bool => "bool",
    }
}

/// Counts the values of each attribute column of a set, and tells whether all strings of the column
/// are coded.
struct AttributeCounts {
    values: Vec<usize>,
    coded: Vec<bool>,
    /// The estimated size of the strings.
    bytes: Vec<usize>,
}

impl AttributeCounts {
    fn of<'a>(
        pools: &[(AttributeColumn, Arc<StringArray>)],
        chunks: impl Iterator<Item = &'a Vec<super::columns::SparseColumn>>,
    ) -> Self {
        let columns = pools.len();
        let mut counts =
            Self { values: vec![0; columns], coded: vec![true; columns], bytes: vec![0; columns] };
        for column in chunks.flatten() {
            let id = column.id as usize;
            counts.values[id] += column.rows.len();
            counts.coded[id] &= !matches!(column.values, Values::Text { .. });
            counts.bytes[id] += column.large_bytes;
            counts.bytes[id] += match &column.values {
                Values::Text { bytes, .. } => bytes.len(),
                Values::Coded(codes) => {
                    codes.len() * pools[id].1.value_data().len() / pools[id].1.len().max(1)
                }
                _ => 0,
            };
        }
        counts
    }

    fn is_large(&self, id: usize) -> bool {
        self.bytes[id] >= LARGE_COLUMN_BYTES_MIN.max(self.values[id] * LARGE_VALUE_BYTES)
    }

    /// Splits the attribute columns into those that stay columns and those that go to the rest. The
    /// former are sorted by key; if a key has several types, the most frequent type comes first.
    fn choose<T>(
        &self,
        columns: &[(AttributeColumn, T)],
        rows: usize,
        policy: ColumnPolicy,
        prefix: &str,
    ) -> (Vec<AttributeField>, Vec<u32>) {
        let enough = |id: usize| {
            self.values[id] > 0
                && self.values[id] * 1000 >= rows * policy.rows_per_mille_min as usize
        };
        let mut kept: Vec<usize> = (0..columns.len()).filter(|&id| enough(id)).collect();
        kept.sort_by_key(|&id| std::cmp::Reverse(self.values[id]));
        kept.truncate(policy.columns_max);
        let mut large: Vec<usize> = (0..columns.len()).filter(|&id| self.is_large(id)).collect();
        large.sort_by_key(|&id| std::cmp::Reverse(self.bytes[id]));
        kept.extend(large.into_iter().take(LARGE_COLUMNS_MAX));
        kept.sort_unstable();
        kept.dedup();
        let demoted = (0..columns.len())
            .filter(|id| self.values[*id] > 0 && kept.binary_search(id).is_err())
            .map(|id| id as u32)
            .collect();
        kept.sort_by(|&a, &b| {
            columns[a].0.key.cmp(&columns[b].0.key).then(self.values[b].cmp(&self.values[a]))
        });
        let mut fields: Vec<AttributeField> = Vec::with_capacity(kept.len());
        let mut names = ColumnNames::default();
        for id in kept {
            let column = columns[id].0.clone();
            let form = if self.coded[id] { TextForm::Dictionary } else { TextForm::View };
            let name = names.of(prefix, &column);
            fields.push(AttributeField {
                column,
                form,
                name,
                is_large: self.is_large(id),
                source: id as u32,
            });
        }
        (fields, demoted)
    }
}

/// Selects the attributes without a column: those of spans, events or links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum RestScope {
    Span,
    Event,
    Link,
}
