//! Converts OTLP log records to [logged events](skein_spans::logs), and leaves out those that are not kept.
//! Most records are left out, and nothing is allocated for them.

mod values;

use std::collections::BTreeMap;

use skein_base::error::{Error, Result};
use skein_intake::rules::Rules;
use skein_spans::{
    TraceId,
    event::key_value,
    logs::{self, SpanKey, write_span_records},
    otlp::wire::{
        AnyValue, Fields, KeyValue, WireError, key_values, write_bytes_field, write_varint,
    },
};

use crate::rules::Changes;

/// The names of the severities. Each has four numbers, from 1 on.
const SEVERITIES: [&[&str]; 6] = [
    &["trace", "finest", "verbose"],
    &["debug", "fine"],
    &["info", "information", "notice"],
    &["warn", "warning"],
    &["error", "err", "severe"],
    &["fatal", "critical", "crit", "alert", "emerg", "emergency", "panic"],
];
const SAMPLED_FLAG: u32 = 1;
const EVENT_NAME: &[u8] = b"event.name";

/// The result of a conversion.
#[derive(Debug, Default)]
pub struct LoggedEvents {
    /// The [encoded](skein_spans::logs::LogRecords::encode) records that are kept.
    pub encoded: Vec<u8>,
    /// The number of all records.
    pub records: u64,
    /// The records without a valid trace id and span id.
    pub without_span: u64,
    /// The records of spans that the SDK does not export.
    pub not_sampled: u64,
    /// The records that are not severe enough.
    pub below_severity: u64,
    /// The changes that ingestion rules made to map values before their conversion to JSON.
    pub(crate) map_changes: Changes,
}

/// Returns the lowest number of the severity with this name, in any case.
pub fn severity_of(name: &[u8]) -> Option<i32> {
    let is_it = |names: &&[&str]| names.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
    SEVERITIES.iter().position(is_it).map(|at| at as i32 * 4 + 1)
}

/// Converts a protobuf `ExportLogsServiceRequest`. Maps become JSON, so `rules` are applied to their entries
/// first. Errors: `Invalid` if it is malformed.
pub fn convert(request: &[u8], severity_min: i32, rules: Option<Rules>) -> Result<LoggedEvents> {
    let map_changes = Changes::none(rules.unwrap_or_default());
    let mut events = LoggedEvents { map_changes, ..LoggedEvents::default() };
    let converted = each_message(request, 1, &mut |resource_logs| {
        let mut sets_flags = false;
        each_message(resource_logs, 1, &mut |resource| {
            sets_flags |= is_known_to_set_flags(resource);
            Ok(())
        })?;
        each_message(resource_logs, 2, &mut |scope_logs| {
            events.add_scope(scope_logs, sets_flags, severity_min)
        })
    });
    converted.map_err(|e| Error::invalid(format!("malformed ExportLogsServiceRequest: {e}")))?;
    Ok(events)
}

/// Returns true if the sender of a `Resource` marks the records of sampled spans. The field is optional,
/// so for any other sender a zero means nothing. Serilog's sink names itself as an SDK and never sets
/// it, nor do Rust's bridges when they take the ids from a `tracing` span.
fn is_known_to_set_flags(resource: &[u8]) -> bool {
    text_in(resource, b"telemetry.sdk.name") == Some(b"opentelemetry")
        && text_in(resource, b"telemetry.sdk.language") != Some(b"rust")
}

/// Calls `visit` for each message in field `number` of `message`.
fn each_message<'a>(
    message: &'a [u8],
    number: u32,
    visit: &mut dyn FnMut(&'a [u8]) -> Result<(), WireError>,
) -> Result<(), WireError> {
    let mut fields = Fields::new(message);
    while let Some((own, field)) = fields.next_field()? {
        if own == number {
            visit(field.bytes()?)?;
        }
    }
    Ok(())
}

impl LoggedEvents {
    /// Records are grouped per `ScopeLogs`. So equal log lines of one export stay separate, while a batch
    /// that a collector has merged with its resend counts once.
    fn add_scope(
        &mut self,
        scope_logs: &[u8],
        sets_flags: bool,
        severity_min: i32,
    ) -> Result<(), WireError> {
        let mut by_span: BTreeMap<SpanKey, Vec<Vec<u8>>> = BTreeMap::new();
        let mut at_same_time: BTreeMap<(SpanKey, u64), u64> = BTreeMap::new();
        each_message(scope_logs, 2, &mut |message| {
            let record = Record::parse(message)?;
            self.records += 1;
            let Some(key) = record.span() else {
                self.without_span += 1;
                return Ok(());
            };
            if sets_flags && record.flags & SAMPLED_FLAG == 0 {
                self.not_sampled += 1;
            } else if record.is_kept(severity_min) {
                let number = at_same_time.entry((key, record.time_unix_nano)).or_default();
                let event = match self.map_changes.apply_to_log_maps(message)? {
                    Some(changed) => Record::parse(&changed)?.event(*number)?,
                    None => record.event(*number)?,
                };
                by_span.entry(key).or_default().push(event);
                *number += 1;
            } else {
                self.below_severity += 1;
            }
            Ok(())
        })?;
        for (key, events) in by_span {
            write_span_records(&mut self.encoded, key, &events);
        }
        Ok(())
    }
}

/// The fields of a `LogRecord`.
#[derive(Default)]
struct Record<'a> {
    message: &'a [u8],
    time_unix_nano: u64,
    severity: i32,
    severity_text: &'a [u8],
    body: &'a [u8],
    dropped_attributes: u64,
    flags: u32,
    trace_id: &'a [u8],
    span_id: &'a [u8],
    event_name: &'a [u8],
    has_exception: bool,
    /// An error in the map `err` or `error`, as pino and bunyan log it: its key and its `KeyValueList`.
    error: Option<(&'a [u8], &'a [u8])>,
}

impl<'a> Record<'a> {
    fn parse(message: &'a [u8]) -> Result<Self, WireError> {
        let (mut record, mut fields) = (Self { message, ..Self::default() }, Fields::new(message));
        let (mut observed_unix_nano, mut named_by_attribute) = (0, &[][..]);
        while let Some((number, field)) = fields.next_field()? {
            match number {
                1 => record.time_unix_nano = field.fixed64()?,
                2 => record.severity = field.varint()? as i32,
                3 => record.severity_text = field.bytes()?,
                5 => record.body = field.bytes()?,
                6 => {
                    let KeyValue { key, value } = KeyValue::parse(field.bytes()?)?;
                    match (key, AnyValue::parse(value.unwrap_or_default())?) {
                        (EVENT_NAME, AnyValue::String(name)) => named_by_attribute = name,
                        (b"err" | b"error", AnyValue::KeyValueList(error))
                            if text_in(error, b"stack").is_some() =>
                        {
                            record.error = Some((key, error));
                        }
                        _ => record.has_exception |= key.starts_with(b"exception."),
                    }
                }
                7 => record.dropped_attributes = field.varint()?,
                8 => record.flags = field.fixed32()?,
                9 => record.trace_id = field.bytes()?,
                10 => record.span_id = field.bytes()?,
                11 => observed_unix_nano = field.fixed64()?,
                12 => record.event_name = field.bytes()?,
                _ => {}
            }
        }
        if record.time_unix_nano == 0 {
            record.time_unix_nano = observed_unix_nano;
        }
        if record.severity <= 0 {
            record.severity = severity_of(record.severity_text).unwrap_or(0);
        }
        if record.event_name.is_empty() {
            record.event_name = named_by_attribute;
        }
        if is_source_position(record.event_name) {
            record.event_name = &[];
        }
        record.error = record.error.filter(|_| !record.has_exception);
        record.has_exception |= record.error.is_some();
        Ok(record)
    }

    fn span(&self) -> Option<SpanKey> {
        let trace = TraceId(self.trace_id.try_into().ok()?);
        let span_id = i64::from_be_bytes(self.span_id.try_into().ok()?);
        (trace != TraceId::default() && span_id != 0).then_some((trace, span_id))
    }

    fn is_kept(&self, severity_min: i32) -> bool {
        const INFO: i32 = 9;
        // Rust and .NET name ordinary log lines too, so a name alone keeps only a record without a severity.
        let is_event = match self.severity {
            0 => !self.event_name.is_empty(),
            _ => self.event_name.starts_with(b"gen_ai."),
        };
        let severity = if self.severity == 0 { INFO } else { self.severity };
        // The semantic conventions log harmless exceptions, such as cancellations, below `INFO`.
        is_event || severity >= severity_min || (self.has_exception && severity >= INFO)
    }

    /// Returns the record as a `Span.Event` message. `number` becomes its [mark](logs::MARK).
    fn event(&self, number: u64) -> Result<Vec<u8>, WireError> {
        let mut event = Vec::with_capacity(self.message.len() + 96);
        event.push(1 << 3 | 1);
        event.extend(self.time_unix_nano.to_le_bytes());
        let name: &[u8] = match self.event_name {
            [] if self.has_exception => b"exception",
            [] => b"log",
            name => name,
        };
        write_bytes_field(&mut event, 2, String::from_utf8_lossy(name).as_bytes());
        event.push(4 << 3);
        write_varint(&mut event, self.dropped_attributes);

        let mut own = vec![(logs::MARK, values::integer(number as i64))];
        own.push((logs::BODY, values::flattened(self.body)?));
        if self.severity > 0 {
            own.push((logs::SEVERITY_NUMBER, values::integer(self.severity.into())));
        }
        if !self.severity_text.is_empty() {
            own.push((logs::SEVERITY_TEXT, values::text(self.severity_text)));
        }
        if let Some((_, error)) = self.error {
            let class = text_in(error, b"type").or_else(|| text_in(error, b"name"));
            let texts = [
                (logs::EXCEPTION_TYPE, class),
                (logs::EXCEPTION_MESSAGE, text_in(error, b"message")),
                (logs::EXCEPTION_STACKTRACE, text_in(error, b"stack")),
            ];
            own.extend(
                texts.into_iter().filter_map(|(key, text)| Some((key, values::text(text?)))),
            );
        }
        own.retain(|(_, value)| !value.is_empty());
        let mut pair = Vec::new();
        for (key, value) in &own {
            write_bytes_field(&mut event, 3, key_value(&mut pair, key.as_bytes(), value));
        }
        for KeyValue { key, value } in key_values(self.message, 6) {
            let is_replaced = own.iter().any(|(own, _)| own.as_bytes() == key)
                || self.error.is_some_and(|(own, _)| own == key);
            if !is_replaced {
                let (key, value) =
                    (String::from_utf8_lossy(key), values::flattened(value.unwrap_or_default())?);
                write_bytes_field(&mut event, 3, key_value(&mut pair, key.as_bytes(), &value));
            }
        }
        Ok(event)
    }
}

/// Returns true for `event FILE:LINE`, the name that Rust's `tracing` gives to an unnamed log line.
fn is_source_position(name: &[u8]) -> bool {
    let line =
        name.strip_prefix(b"event ").and_then(|place| place.rsplit(|byte| *byte == b':').next());
    line.is_some_and(|line| !line.is_empty() && line.iter().all(u8::is_ascii_digit))
}

/// Returns the string with this key in a `KeyValueList` or `Resource` message.
fn text_in<'a>(map: &'a [u8], key: &[u8]) -> Option<&'a [u8]> {
    match AnyValue::parse(key_values(map, 1).find(|pair| pair.key == key)?.value?) {
        Ok(AnyValue::String(text)) => Some(text),
        _ => None,
    }
}
