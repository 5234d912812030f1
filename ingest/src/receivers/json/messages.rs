//! The messages of OTLP traces: the names of their fields in JSON, and their numbers and types in
//! protobuf.

use self::Kind::{
    Base64, Bool, Count, Double, Enum, Flags, Id, Int, List, Message, Text, Texts, Time,
};
use crate::foreign::spelling;

/// The largest field number of any message.
pub(super) const NUMBER_MAX: usize = 16;

/// A message.
pub(super) struct Schema {
    /// Its name in errors and in counts of unknown fields.
    pub(super) name: &'static str,
    pub(super) role: Role,
    pub(super) fields: &'static [Field],
}

/// What distinguishes a message from others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Its unknown fields, such as the `metrics` beside a trace, are no parts of spans.
    Envelope,
    /// Its fields are the members of a oneof. So only one counts, and it is written even if it is zero.
    Oneof,
    Plain,
}

/// A field: its number, its names in lowerCamelCase, in snake_case and in former versions, and its type.
pub(super) struct Field(pub(super) u32, pub(super) &'static [&'static str], pub(super) Kind);

/// The type of a field.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Text,
    Texts,
    /// Bytes in hex, of any length, or else in base64 of this many bytes.
    Id(usize),
    Base64,
    Bool,
    /// `int64`.
    Int,
    Double,
    /// `uint32`.
    Count,
    /// `fixed32`.
    Flags,
    /// `fixed64`.
    Time,
    /// Has the function that returns the number of a name.
    Enum(fn(&str) -> Option<i32>),
    Message(&'static Schema),
    List(&'static Schema),
}

const SCHEMA_URL: &[&str] = &["schemaUrl", "schema_url"];
const TRACE_STATE: &[&str] = &["traceState", "trace_state"];
pub(super) const TRACE_ID: &[&str] = &["traceId", "trace_id"];
pub(super) const SPAN_ID: &[&str] = &["spanId", "span_id"];
pub(super) const TIME: &[&str] = &["timeUnixNano", "time_unix_nano"];
pub(super) const DROPPED_ATTRIBUTES: &[&str] =
    &["droppedAttributesCount", "dropped_attributes_count"];

pub(super) static TRACE_REQUEST: Schema = Schema {
    name: "ExportTraceServiceRequest",
    role: Role::Envelope,
    fields: &[Field(1, &["resourceSpans", "resource_spans", "batches"], List(&RESOURCE_SPANS))],
};

/// An answer of `/api/v2/traces/ID`.
pub(super) static SAVED_TRACE: Schema = Schema {
    name: "SavedTrace",
    role: Role::Envelope,
    fields: &[Field(1, &["trace"], Message(&TRACE_REQUEST))],
};

static RESOURCE_SPANS: Schema = Schema {
    name: "ResourceSpans",
    role: Role::Plain,
    fields: &[
        Field(1, &["resource"], Message(&RESOURCE)),
        Field(
            2,
            &[
                "scopeSpans",
                "scope_spans",
                "instrumentationLibrarySpans",
                "instrumentation_library_spans",
            ],
            List(&SCOPE_SPANS),
        ),
        Field(3, SCHEMA_URL, Text),
    ],
};

pub(super) static RESOURCE: Schema = Schema {
    name: "Resource",
    role: Role::Plain,
    fields: &[
        Field(1, &["attributes"], List(&KEY_VALUE)),
        Field(2, DROPPED_ATTRIBUTES, Count),
        Field(3, &["entityRefs", "entity_refs"], List(&ENTITY_REF)),
    ],
};

static ENTITY_REF: Schema = Schema {
    name: "EntityRef",
    role: Role::Plain,
    fields: &[
        Field(1, SCHEMA_URL, Text),
        Field(2, &["type"], Text),
        Field(3, &["idKeys", "id_keys"], Texts),
        Field(4, &["descriptionKeys", "description_keys"], Texts),
    ],
};

static SCOPE_SPANS: Schema = Schema {
    name: "ScopeSpans",
    role: Role::Plain,
    fields: &[
        Field(1, &["scope", "instrumentationLibrary", "instrumentation_library"], Message(&SCOPE)),
        Field(2, &["spans"], List(&SPAN)),
        Field(3, SCHEMA_URL, Text),
    ],
};

static SCOPE: Schema = Schema {
    name: "InstrumentationScope",
    role: Role::Plain,
    fields: &[
        Field(1, &["name"], Text),
        Field(2, &["version"], Text),
        Field(3, &["attributes"], List(&KEY_VALUE)),
        Field(4, DROPPED_ATTRIBUTES, Count),
    ],
};

static SPAN: Schema = Schema {
    name: "Span",
    role: Role::Plain,
    fields: &[
        Field(1, TRACE_ID, Id(16)),
        Field(2, SPAN_ID, Id(8)),
        Field(3, TRACE_STATE, Text),
        Field(4, &["parentSpanId", "parent_span_id"], Id(8)),
        Field(5, &["name"], Text),
        Field(6, &["kind"], Enum(span_kind)),
        Field(7, &["startTimeUnixNano", "start_time_unix_nano"], Time),
        Field(8, &["endTimeUnixNano", "end_time_unix_nano"], Time),
        Field(9, &["attributes"], List(&KEY_VALUE)),
        Field(10, DROPPED_ATTRIBUTES, Count),
        Field(11, &["events"], List(&EVENT)),
        Field(12, &["droppedEventsCount", "dropped_events_count"], Count),
        Field(13, &["links"], List(&LINK)),
        Field(14, &["droppedLinksCount", "dropped_links_count"], Count),
        Field(15, &["status"], Message(&STATUS)),
        Field(16, &["flags"], Flags),
    ],
};

static EVENT: Schema = Schema {
    name: "Event",
    role: Role::Plain,
    fields: &[
        Field(1, TIME, Time),
        Field(2, &["name"], Text),
        Field(3, &["attributes"], List(&KEY_VALUE)),
        Field(4, DROPPED_ATTRIBUTES, Count),
    ],
};

static LINK: Schema = Schema {
    name: "Link",
    role: Role::Plain,
    fields: &[
        Field(1, TRACE_ID, Id(16)),
        Field(2, SPAN_ID, Id(8)),
        Field(3, TRACE_STATE, Text),
        Field(4, &["attributes"], List(&KEY_VALUE)),
        Field(5, DROPPED_ATTRIBUTES, Count),
        Field(6, &["flags"], Flags),
    ],
};

static STATUS: Schema = Schema {
    name: "Status",
    role: Role::Plain,
    fields: &[Field(2, &["message"], Text), Field(3, &["code"], Enum(status_code))],
};

pub(super) static KEY_VALUE: Schema = Schema {
    name: "KeyValue",
    role: Role::Plain,
    fields: &[Field(1, &["key"], Text), Field(2, &["value"], Message(&ANY_VALUE))],
};

pub(super) static ANY_VALUE: Schema = Schema {
    name: "AnyValue",
    role: Role::Oneof,
    fields: &[
        Field(1, &["stringValue", "string_value"], Text),
        Field(2, &["boolValue", "bool_value"], Bool),
        Field(3, &["intValue", "int_value"], Int),
        Field(4, &["doubleValue", "double_value"], Double),
        Field(5, &["arrayValue", "array_value"], Message(&ARRAY_VALUE)),
        Field(6, &["kvlistValue", "kvlist_value"], Message(&KEY_VALUE_LIST)),
        Field(7, &["bytesValue", "bytes_value"], Base64),
    ],
};

static ARRAY_VALUE: Schema = Schema {
    name: "ArrayValue",
    role: Role::Plain,
    fields: &[Field(1, &["values"], List(&ANY_VALUE))],
};

static KEY_VALUE_LIST: Schema = Schema {
    name: "KeyValueList",
    role: Role::Plain,
    fields: &[Field(1, &["values"], List(&KEY_VALUE))],
};

fn span_kind(name: &str) -> Option<i32> {
    spelling::span_kind(name).map(|kind| kind as i32)
}

fn status_code(name: &str) -> Option<i32> {
    spelling::status_code(name).map(|code| code as i32)
}
