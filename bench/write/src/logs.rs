//! Generates the log records of a corpus: a logged warning or exception for one span in N.

use bytes::Bytes;
use skein_base::error::{Error, Result};
use skein_spans::{
    event::key_value,
    otlp::wire::{Fields, WireError, write_bytes_field, write_varint},
};

/// The default batch size of the SDKs.
const BATCH_RECORDS: u64 = 512;
const STACK_FRAMES: u64 = 12;

/// Collects records until they fill a request.
#[derive(Default)]
pub(crate) struct Logs {
    spans_per_record: u64,
    /// For each record of a span, the number of records whose spans never arrive.
    unmatched: u64,
    spans: u64,
    records: u64,
    scope_logs: Vec<u8>,
}

impl Logs {
    pub(crate) fn new(spans_per_record: u64, unmatched: u64) -> Self {
        Self { spans_per_record, unmatched, ..Self::default() }
    }

    /// Adds the records of a request's spans. Returns a request of logs once it is full.
    pub(crate) fn of(&mut self, request: &[u8]) -> Result<Option<Bytes>> {
        let scopes = messages(request, 1).flat_map(|resource_spans| messages(resource_spans, 2));
        for span in scopes.flat_map(|scope_spans| messages(scope_spans, 2)) {
            self.add_span(span).map_err(|e| Error::invalid(format!("malformed span: {e}")))?;
        }
        if self.records < BATCH_RECORDS {
            return Ok(None);
        }
        self.records = 0;
        Ok(Some(field(1, &field(2, &std::mem::take(&mut self.scope_logs))).into()))
    }

    fn add_span(&mut self, span: &[u8]) -> Result<(), WireError> {
        self.spans += 1;
        if !self.spans.is_multiple_of(self.spans_per_record) {
            return Ok(());
        }
        let (mut fields, mut trace_id, mut span_id, mut time) =
            (Fields::new(span), Vec::new(), &[][..], 0);
        while let Some((number, value)) = fields.next_field()? {
            match number {
                1 => trace_id = value.bytes()?.to_vec(),
                2 => span_id = value.bytes()?,
                7 => time = value.fixed64()?,
                _ => {}
            }
        }
        for _ in 0..=self.unmatched {
            self.records += 1;
            let record = record(self.spans + self.records, &trace_id, span_id, time);
            write_bytes_field(&mut self.scope_logs, 2, &record);
            trace_id.iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
        }
        Ok(())
    }
}

/// Returns a `LogRecord`. One in three is an exception with a stack trace.
fn record(number: u64, trace_id: &[u8], span_id: &[u8], time_unix_nano: u64) -> Vec<u8> {
    let (site, is_exception) = (number % 47, number.is_multiple_of(3));
    let text = |text: &str| field(1, text.as_bytes());
    let mut record = vec![1 << 3 | 1];
    record.extend(time_unix_nano.to_le_bytes());
    write_varint(&mut record, 2 << 3);
    write_varint(&mut record, if is_exception { 17 } else { 13 });
    let message = format!("request {number} to upstream {site} has failed");
    write_bytes_field(&mut record, 5, &text(&message));
    let mut attributes = vec![("code.function.name", format!("handlers.step_{site}"))];
    if is_exception {
        let frame =
            |depth| format!("  at step_{site} (src/handlers/layer_{depth}/call.py:{site})\n");
        attributes.push(("exception.type", format!("UpstreamError{}", site % 5)));
        attributes.push(("exception.stacktrace", (0..STACK_FRAMES).map(frame).collect()));
        attributes.push(("exception.message", message));
    }
    for (key, value) in attributes {
        let mut pair = Vec::new();
        write_bytes_field(&mut record, 6, key_value(&mut pair, key.as_bytes(), &text(&value)));
    }
    write_bytes_field(&mut record, 9, trace_id);
    write_bytes_field(&mut record, 10, span_id);
    record
}

fn field(number: u32, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    write_bytes_field(&mut out, number, body);
    out
}

/// Returns the messages in field `number` of a checked message.
fn messages(message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    let mut fields = Fields::new(message);
    std::iter::from_fn(move || fields.next_field().ok()?)
        .filter(move |(at, _)| *at == number)
        .filter_map(|(_, value)| value.bytes().ok())
}
