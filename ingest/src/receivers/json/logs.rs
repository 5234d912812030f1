//! Converts OTLP JSON logs to protobuf, by the same rules as traces. The messages here have only the fields
//! that [`convert`](crate::foreign::logs::convert) reads.

use super::*;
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

struct SeverityNumber;

impl Named for SeverityNumber {
    /// Reads names such as `SEVERITY_NUMBER_WARN2`.
    fn number(name: &str) -> Option<i32> {
        let name = name.to_ascii_lowercase();
        match name.strip_prefix("severity_number_").unwrap_or(&name).as_bytes() {
            b"unspecified" => Some(0),
            [name @ .., step @ b'2'..=b'4'] => Some(severity_of(name)? + i32::from(step - b'1')),
            name => severity_of(name),
        }
    }
}

message!(ExportLogsServiceRequest { "resourceLogs" "resource_logs" => resource_logs: List<ResourceLogs> });
message!(ResourceLogs {
    "resource" => resource: Maybe<Resource>,
    "scopeLogs" "scope_logs" "instrumentationLibraryLogs" "instrumentation_library_logs" => scope_logs: List<ScopeLogs>,
});
message!(ScopeLogs { "logRecords" "log_records" => log_records: List<LogRecord> });
message!(LogRecord {
    "timeUnixNano" "time_unix_nano" => time_unix_nano: Number<u64>,
    "severityNumber" "severity_number" => severity_number: Enum<SeverityNumber>,
    "severityText" "severity_text" => severity_text: Text,
    "body" => body: Maybe<AnyValue>,
    "attributes" => attributes: List<KeyValue>,
    "droppedAttributesCount" "dropped_attributes_count" => dropped_attributes_count: Number<u32>,
    "flags" => flags: Number<u32>,
    "traceId" "trace_id" => trace_id: Id<16>,
    "spanId" "span_id" => span_id: Id<8>,
    "observedTimeUnixNano" "observed_time_unix_nano" => observed_time_unix_nano: Number<u64>,
    "eventName" "event_name" => event_name: Text,
});

/// Converts `body`, an OTLP JSON `ExportLogsServiceRequest`, to protobuf. Errors: `Invalid`, with line and
/// column.
pub fn to_protobuf(body: &[u8]) -> Result<Bytes> {
    let Json(request): Json<ExportLogsServiceRequest> = serde_json::from_slice(&prepared(body))
        .map_err(|error| Error::invalid("malformed OTLP JSON").with_source(error))?;
    Ok(request.encode_to_vec().into())
}
