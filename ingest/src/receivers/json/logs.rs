//! Converts OTLP JSON logs to protobuf, by the same rules as traces. The messages here have only the fields
//! that [`convert`](crate::foreign::logs::convert) reads.

use bytes::Bytes;
use prost::Message;
use skein_base::error::Result;
use skein_proto::otlp::{
    common::v1::{AnyValue, KeyValue},
    resource::v1::Resource,
};

use super::{
    convert,
    messages::{
        ANY_VALUE, DROPPED_ATTRIBUTES, Field, KEY_VALUE, Kind, RESOURCE, Role, SPAN_ID, Schema,
        TIME, TRACE_ID,
    },
};
use crate::foreign::logs::severity_of;

#[derive(Clone, PartialEq, Message)]
#[allow(missing_docs)]
pub struct ExportLogsServiceRequest {
    #[prost(message, repeated, tag = "1")]
    pub resource_logs: Vec<ResourceLogs>,
}

#[derive(Clone, PartialEq, Message)]
#[allow(missing_docs)]
pub struct ResourceLogs {
    #[prost(message, optional, tag = "1")]
    pub resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    pub scope_logs: Vec<ScopeLogs>,
}

#[derive(Clone, PartialEq, Message)]
#[allow(missing_docs)]
pub struct ScopeLogs {
    #[prost(message, repeated, tag = "2")]
    pub log_records: Vec<LogRecord>,
}

#[derive(Clone, PartialEq, Message)]
#[allow(missing_docs)]
pub struct LogRecord {
    #[prost(fixed64, tag = "1")]
    pub time_unix_nano: u64,
    #[prost(int32, tag = "2")]
    pub severity_number: i32,
    #[prost(string, tag = "3")]
    pub severity_text: String,
    #[prost(message, optional, tag = "5")]
    pub body: Option<AnyValue>,
    #[prost(message, repeated, tag = "6")]
    pub attributes: Vec<KeyValue>,
    #[prost(uint32, tag = "7")]
    pub dropped_attributes_count: u32,
    #[prost(fixed32, tag = "8")]
    pub flags: u32,
    #[prost(bytes = "vec", tag = "9")]
    pub trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "10")]
    pub span_id: Vec<u8>,
    #[prost(fixed64, tag = "11")]
    pub observed_time_unix_nano: u64,
    #[prost(string, tag = "12")]
    pub event_name: String,
}

/// Reads names such as `SEVERITY_NUMBER_WARN2`.
fn severity_number(name: &str) -> Option<i32> {
    let name = name.to_ascii_lowercase();
    match name.strip_prefix("severity_number_").unwrap_or(&name).as_bytes() {
        b"unspecified" => Some(0),
        [name @ .., step @ b'2'..=b'4'] => Some(severity_of(name)? + i32::from(step - b'1')),
        name => severity_of(name),
    }
}

static LOGS_REQUEST: Schema = Schema {
    name: "ExportLogsServiceRequest",
    role: Role::Plain,
    fields: &[Field(1, &["resourceLogs", "resource_logs"], Kind::List(&RESOURCE_LOGS))],
};

static RESOURCE_LOGS: Schema = Schema {
    name: "ResourceLogs",
    role: Role::Plain,
    fields: &[
        Field(1, &["resource"], Kind::Message(&RESOURCE)),
        Field(
            2,
            &[
                "scopeLogs",
                "scope_logs",
                "instrumentationLibraryLogs",
                "instrumentation_library_logs",
            ],
            Kind::List(&SCOPE_LOGS),
        ),
    ],
};

static SCOPE_LOGS: Schema = Schema {
    name: "ScopeLogs",
    role: Role::Plain,
    fields: &[Field(2, &["logRecords", "log_records"], Kind::List(&LOG_RECORD))],
};

static LOG_RECORD: Schema = Schema {
    name: "LogRecord",
    role: Role::Plain,
    fields: &[
        Field(1, TIME, Kind::Time),
        Field(2, &["severityNumber", "severity_number"], Kind::Enum(severity_number)),
        Field(3, &["severityText", "severity_text"], Kind::Text),
        Field(5, &["body"], Kind::Message(&ANY_VALUE)),
        Field(6, &["attributes"], Kind::List(&KEY_VALUE)),
        Field(7, DROPPED_ATTRIBUTES, Kind::Count),
        Field(8, &["flags"], Kind::Flags),
        Field(9, TRACE_ID, Kind::Id(16)),
        Field(10, SPAN_ID, Kind::Id(8)),
        Field(11, &["observedTimeUnixNano", "observed_time_unix_nano"], Kind::Time),
        Field(12, &["eventName", "event_name"], Kind::Text),
    ],
};

/// Converts `body`, an OTLP JSON `ExportLogsServiceRequest`, to protobuf. Errors: `Invalid`, with line and
/// column.
pub fn to_protobuf(body: &[u8]) -> Result<Bytes> {
    convert(body, &LOGS_REQUEST)
}
