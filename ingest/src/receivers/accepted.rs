//! The answer to an accepted request: OTLP's `ExportTraceServiceResponse`. It says how many spans
//! were rejected, and why. Without rejected spans, it is also the answer to logs.

use bytes::Bytes;
use prost::Message;
use serde_json::json;
use skein_proto::otlp::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceResponse,
};
use skein_spans::otlp::decode::Rejected;

/// An `ExportTraceServiceResponse` with an empty `partial_success`, as Tempo sends it.
const SUCCESS: &[u8] = &[0x0A, 0];

/// Returns the answer as protobuf.
pub(super) fn protobuf(rejected: &Rejected) -> Bytes {
    if rejected.is_empty() {
        return Bytes::from_static(SUCCESS);
    }
    let partial = ExportTracePartialSuccess {
        rejected_spans: rejected.spans() as i64,
        error_message: rejected.to_string(),
    };
    ExportTraceServiceResponse { partial_success: Some(partial) }.encode_to_vec().into()
}

/// Returns the answer as proto-JSON, which writes 64-bit integers as text.
pub(super) fn json(rejected: &Rejected) -> Bytes {
    let partial = if rejected.is_empty() {
        json!({})
    } else {
        json!({"rejectedSpans": rejected.spans().to_string(), "errorMessage": rejected.to_string()})
    };
    json!({ "partialSuccess": partial }).to_string().into()
}
