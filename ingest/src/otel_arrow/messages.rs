//! The messages of `opentelemetry.proto.experimental.arrow.v1`, and the kinds of tables that a
//! batch of spans has.

use bytes::Bytes;
use prost::Message;
use skein_base::error::{Error, Result};

/// A batch: the tables of some spans.
#[derive(Clone, PartialEq, Message)]
pub struct BatchArrowRecords {
    /// The number of the batch in its stream. The answer repeats it.
    #[prost(int64, tag = "1")]
    pub batch_id: i64,
    /// The tables.
    #[prost(message, repeated, tag = "2")]
    pub arrow_payloads: Vec<ArrowPayload>,
    /// Headers for this batch alone, in HPACK.
    #[prost(bytes = "bytes", tag = "3")]
    pub headers: Bytes,
}

/// A table.
#[derive(Clone, PartialEq, Message)]
pub struct ArrowPayload {
    /// Names the Arrow stream to which `record` belongs, together with the kind of table.
    #[prost(string, tag = "1")]
    pub schema_id: String,
    /// The number of a [`TableKind`].
    #[prost(int32, tag = "2")]
    pub kind: i32,
    /// The next messages of the Arrow stream.
    #[prost(bytes = "bytes", tag = "3")]
    pub record: Bytes,
}

/// The answer to a batch.
#[derive(Clone, PartialEq, Message)]
pub struct BatchStatus {
    /// The id of the batch.
    #[prost(int64, tag = "1")]
    pub batch_id: i64,
    /// A gRPC code.
    #[prost(int32, tag = "2")]
    pub status_code: i32,
    /// An explanation for the client's log.
    #[prost(string, tag = "3")]
    pub status_message: String,
}

/// The tables of spans, with their numbers and names in `ArrowPayloadType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum TableKind {
    ResourceAttributes = 1,
    ScopeAttributes = 2,
    Spans = 40,
    SpanAttributes = 41,
    SpanEvents = 42,
    SpanLinks = 43,
    EventAttributes = 44,
    LinkAttributes = 45,
}

/// All kinds of tables with their names.
const KINDS: [(TableKind, &str); 8] = [
    (TableKind::ResourceAttributes, "RESOURCE_ATTRS"),
    (TableKind::ScopeAttributes, "SCOPE_ATTRS"),
    (TableKind::Spans, "SPANS"),
    (TableKind::SpanAttributes, "SPAN_ATTRS"),
    (TableKind::SpanEvents, "SPAN_EVENTS"),
    (TableKind::SpanLinks, "SPAN_LINKS"),
    (TableKind::EventAttributes, "SPAN_EVENT_ATTRS"),
    (TableKind::LinkAttributes, "SPAN_LINK_ATTRS"),
];

impl TableKind {
    /// Returns the kind with this number. Errors: `Invalid` for tables of logs and metrics, and for
    /// unknown ones.
    pub fn of(number: i32) -> Result<Self> {
        let known = KINDS.iter().find(|(kind, _)| *kind as i32 == number);
        known.map(|(kind, _)| *kind).ok_or_else(|| {
            Error::invalid(format!("ArrowPayloadType {number} is no table of spans"))
        })
    }

    /// Returns the name of the table in the protocol.
    pub fn name(self) -> &'static str {
        KINDS.iter().find(|(kind, _)| *kind == self).map_or("", |(_, name)| name)
    }
}
