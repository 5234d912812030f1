//! Changes OTLP requests with log records, as [`Payload`](super::Payload) does for spans.

use bytes::Bytes;
use prost::Message;
use skein_base::error::{Error, Result};
use skein_ingest::receivers::json::logs::{
    ExportLogsServiceRequest, LogRecord, ResourceLogs, ScopeLogs,
};

use super::{FIELD_BYTES_MAX, Renewal, move_time, rename_trace};

fn decode(request: &[u8]) -> Result<ExportLogsServiceRequest> {
    ExportLogsServiceRequest::decode(request)
        .map_err(|error| Error::invalid("failed to decode OTLP logs").with_source(error))
}

/// Gives the records the times and trace ids that their spans get. Errors: `Invalid`.
pub(super) fn renewed(request: &[u8], renewal: Renewal) -> Result<Bytes> {
    let mut request = decode(request)?;
    let scopes = request.resource_logs.iter_mut().flat_map(|resource| &mut resource.scope_logs);
    for record in scopes.flat_map(|scope| &mut scope.log_records) {
        move_time(&mut record.time_unix_nano, renewal.nanos);
        move_time(&mut record.observed_time_unix_nano, renewal.nanos);
        // An id of zeros means that the record has no span.
        if record.trace_id.iter().any(|byte| *byte != 0) {
            rename_trace(&mut record.trace_id, renewal.trace_ids);
        }
    }
    Ok(request.encode_to_vec().into())
}

/// Divides a request into requests of at most `bytes_max`. A larger record gets a request of its own.
/// Errors: `Invalid`.
pub(super) fn split(request: &[u8], bytes_max: usize) -> Result<Vec<Bytes>> {
    let mut requests = Vec::new();
    for ResourceLogs { resource, scope_logs } in decode(request)?.resource_logs {
        let head_bytes = resource.as_ref().map_or(0, Message::encoded_len) + 3 * FIELD_BYTES_MAX;
        let room = bytes_max.saturating_sub(head_bytes);
        let records = scope_logs.into_iter().flat_map(|scope| scope.log_records);
        for log_records in batches(records, room) {
            let scope_logs = vec![ScopeLogs { log_records }];
            let resource_logs = vec![ResourceLogs { resource: resource.clone(), scope_logs }];
            requests.push(ExportLogsServiceRequest { resource_logs }.encode_to_vec().into());
        }
    }
    Ok(requests)
}

fn batches(records: impl Iterator<Item = LogRecord>, bytes_max: usize) -> Vec<Vec<LogRecord>> {
    let mut batches: Vec<Vec<LogRecord>> = Vec::new();
    let mut bytes = 0;
    for record in records {
        let record_bytes = record.encoded_len() + FIELD_BYTES_MAX;
        bytes += record_bytes;
        match batches.last_mut() {
            Some(batch) if bytes <= bytes_max => batch.push(record),
            _ => {
                batches.push(vec![record]);
                bytes = record_bytes;
            }
        }
    }
    batches
}
