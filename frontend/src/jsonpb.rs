//! Writes protobuf messages as the same JSON that Tempo writes: keys in lowerCamelCase and in the
//! order of the fields, 64-bit integers as strings, bytes as base64, no zero values, all members of
//! a oneof, `<`, `>` and `&` escaped, and no white space.
//!
//! Only fields that exist in released versions of Tempo are written, since Grafana's data source
//! refuses answers with unknown fields.
//!
//! Spans can also be written as OTLP JSON, which has ids in hexadecimal digits and enums as
//! numbers.

use std::{collections::BTreeMap, fmt::Write};

use base64::{Engine, engine::general_purpose::STANDARD};
use skein_base::stop;
use skein_proto::{
    otlp::{
        common::v1::{
            AnyValue, ArrayValue, EntityRef, InstrumentationScope, KeyValue, KeyValueList,
            any_value::Value,
        },
        resource::v1::Resource,
        trace::v1::{ResourceSpans, ScopeSpans, Span, Status, span, status},
    },
    tempo,
};

/// The kind of JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// Ids are base64, and enums have names.
    Tempo,
    /// Ids are hexadecimal digits, and enums are numbers. OTLP receivers take this.
    Otlp,
}

/// A message that can be written as JSON.
pub(crate) trait ToJson {
    /// Writes the fields of the message into an object that is already open.
    fn fields(&self, object: &mut Object<'_>);
}

/// Returns a message as JSON.
pub(crate) fn to_json(message: &impl ToJson) -> String {
    to_json_in(Style::Tempo, message)
}

pub(crate) fn to_json_in(style: Style, message: &impl ToJson) -> String {
    let mut out = String::new();
    write_message(&mut out, style, message);
    out
}

pub(crate) fn write_message(out: &mut String, style: Style, message: &impl ToJson) {
    out.push('{');
    message.fields(&mut Object::open(out, style));
    out.push('}');
}

/// An open JSON object. Each method writes one field, or nothing if the field has its zero value.
pub(crate) struct Object<'a> {
    out: &'a mut String,
    first: bool,
    style: Style,
}

impl<'a> Object<'a> {
    /// Starts an object whose opening brace has been written.
    pub(crate) fn open(out: &'a mut String, style: Style) -> Self {
        Self { out, first: true, style }
    }

    /// Begins a field. The caller appends the value to the returned text.
    pub(crate) fn begin(&mut self, key: &str) -> &mut String {
        self.key(key);
        self.out
    }

    fn key(&mut self, key: &str) {
        if !self.first {
            self.out.push(',');
        }
        self.first = false;
        write_string(self.out, key);
        self.out.push(':');
    }

    pub(crate) fn string(&mut self, key: &str, value: &str) {
        if !value.is_empty() {
            self.key(key);
            write_string(self.out, value);
        }
    }

    /// Writes the id of a trace or span.
    fn id(&mut self, key: &str, value: &[u8]) {
        if value.is_empty() {
            return;
        }
        self.key(key);
        match self.style {
            Style::Tempo => write_base64(self.out, value),
            Style::Otlp => {
                self.out.push('"');
                value.iter().for_each(|byte| push(self.out, format_args!("{byte:02x}")));
                self.out.push('"');
            }
        }
    }

    /// Writes a 32-bit integer.
    fn number(&mut self, key: &str, value: impl Into<i64>) {
        let value = value.into();
        if value != 0 {
            self.key(key);
            push(self.out, format_args!("{value}"));
        }
    }

    /// Writes a 64-bit integer.
    fn long(&mut self, key: &str, value: u64) {
        if value != 0 {
            self.key(key);
            write_long(self.out, value);
        }
    }

    /// Writes a signed 64-bit integer, even if it is 0, because times are never left out.
    fn signed_long(&mut self, key: &str, value: i64) {
        self.key(key);
        write_long(self.out, value);
    }

    /// Writes a double.
    fn double(&mut self, key: &str, value: f64) {
        if value != 0.0 {
            self.key(key);
            write_double(self.out, value);
        }
    }

    /// Writes an enum by its name. Writes the number if it has no name, or in OTLP.
    fn symbol(&mut self, key: &str, value: i32, name: Option<&str>) {
        match name {
            Some(name) if value != 0 && self.style == Style::Tempo => self.string(key, name),
            _ => self.number(key, value),
        }
    }

    pub(crate) fn message(&mut self, key: &str, value: Option<&impl ToJson>) {
        if let Some(value) = value {
            self.key(key);
            write_message(self.out, self.style, value);
        }
    }

    /// Writes a list. An empty list is left out.
    fn list(&mut self, key: &str, values: &[impl ToJson]) {
        if !values.is_empty() {
            self.whole_list(key, values);
        }
    }

    /// Writes a list. An empty list becomes `[]`.
    fn whole_list(&mut self, key: &str, values: &[impl ToJson]) {
        self.key(key);
        self.out.push('[');
        for (index, value) in values.iter().enumerate() {
            if index > 0 {
                self.out.push(',');
            }
            // The client has left, so nobody will read the incomplete answer.
            if index % stop::ROWS_BETWEEN_CHECKS == 0 && stop::is_stopped() {
                break;
            }
            write_message(self.out, self.style, value);
        }
        self.out.push(']');
    }

    fn strings(&mut self, key: &str, values: &[String]) {
        self.key(key);
        self.out.push('[');
        for (index, value) in values.iter().enumerate() {
            if index > 0 {
                self.out.push(',');
            }
            write_string(self.out, value);
        }
        self.out.push(']');
    }
}

fn push(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a string cannot fail");
}

fn write_base64(out: &mut String, value: &[u8]) {
    out.push('"');
    STANDARD.encode_string(value, out);
    out.push('"');
}

/// The bytes at which an escaped character may begin: control characters, quotes, characters with a
/// meaning in HTML, and the first byte of U+2028.
const MAY_NEED_ESCAPE: [bool; 256] = {
    let mut look_at = [false; 256];
    let mut byte = 0;
    while byte < 0x20 {
        look_at[byte] = true;
        byte += 1;
    }
    let others = *b"\"\\<>&\xe2";
    let mut at = 0;
    while at < others.len() {
        look_at[others[at] as usize] = true;
        at += 1;
    }
    look_at
};

fn write_string(out: &mut String, value: &str) {
    out.push('"');
    let mut rest = value;
    while let Some(at) = rest.bytes().position(|byte| MAY_NEED_ESCAPE[byte as usize]) {
        out.push_str(&rest[..at]);
        let Some(c) = rest[at..].chars().next() else { break };
        write_char(out, c);
        rest = &rest[at + c.len_utf8()..];
    }
    out.push_str(rest);
    out.push('"');
}

/// Writes one character of a string and escapes it as Go does.
fn write_char(out: &mut String, c: char) {
    match c {
        '"' => out.push_str("\\\""),
        '\\' => out.push_str("\\\\"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        '\u{8}' => out.push_str("\\b"),
        '\u{c}' => out.push_str("\\f"),
        '\0'..='\u{1f}' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
            push(out, format_args!("\\u{:04x}", u32::from(c)))
        }
        c => out.push(c),
    }
}

/// Writes the shortest decimal number that is parsed back to `value`. Numbers below 1e-6 and from
/// 1e21 on have an exponent, as in Go.
fn write_double(out: &mut String, value: f64) {
    let magnitude = value.abs();
    // Most values of series are counts, and integers are written several times faster.
    if (1.0..1e15).contains(&magnitude) && value as i64 as f64 == value {
        out.push_str(itoa::Buffer::new().format(value as i64));
    } else if value.is_nan() {
        out.push_str("\"NaN\"");
    } else if value.is_infinite() {
        out.push_str(if value > 0.0 { "\"Infinity\"" } else { "\"-Infinity\"" });
    } else if magnitude != 0.0 && !(1e-6..1e21).contains(&magnitude) {
        let text = format!("{value:e}");
        match text.split_once('e') {
            Some((digits, exponent)) if !exponent.starts_with('-') => {
                push(out, format_args!("{digits}e+{exponent}"))
            }
            _ => out.push_str(&text),
        }
    } else if (1e-5..1e15).contains(&magnitude) {
        // `ryu` is faster than the standard library. If two texts are equally near to the number,
        // it writes the one with an even last digit, as Go does.
        let mut buffer = ryu::Buffer::new();
        let text = buffer.format_finite(value);
        out.push_str(text.strip_suffix(".0").unwrap_or(text));
    } else {
        push(out, format_args!("{value}"));
    }
}

/// Writes a 64-bit integer, which is a string in this API.
fn write_long(out: &mut String, value: impl itoa::Integer) {
    out.push('"');
    out.push_str(itoa::Buffer::new().format(value));
    out.push('"');
}

impl ToJson for AnyValue {
    fn fields(&self, object: &mut Object<'_>) {
        let Some(value) = &self.value else { return };
        match value {
            Value::StringValue(text) => {
                object.key("stringValue");
                write_string(object.out, text);
            }
            Value::BoolValue(value) => {
                object.key("boolValue");
                push(object.out, format_args!("{value}"));
            }
            Value::IntValue(value) => {
                object.key("intValue");
                write_long(object.out, *value);
            }
            Value::DoubleValue(value) => {
                object.key("doubleValue");
                write_double(object.out, *value);
            }
            Value::ArrayValue(array) => object.message("arrayValue", Some(array)),
            Value::KvlistValue(list) => object.message("kvlistValue", Some(list)),
            Value::BytesValue(bytes) => {
                object.key("bytesValue");
                write_base64(object.out, bytes);
            }
            // This refers to the string table of a profile, which traces do not have.
            Value::StringValueStrindex(_) => {}
        }
    }
}

impl ToJson for ArrayValue {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("values", &self.values);
    }
}

impl ToJson for KeyValueList {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("values", &self.values);
    }
}

impl ToJson for KeyValue {
    fn fields(&self, object: &mut Object<'_>) {
        object.string("key", &self.key);
        object.message("value", self.value.as_ref());
    }
}

impl ToJson for EntityRef {
    fn fields(&self, object: &mut Object<'_>) {
        object.string("schemaUrl", &self.schema_url);
        object.string("type", &self.r#type);
        if !self.id_keys.is_empty() {
            object.strings("idKeys", &self.id_keys);
        }
        if !self.description_keys.is_empty() {
            object.strings("descriptionKeys", &self.description_keys);
        }
    }
}

impl ToJson for Resource {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("attributes", &self.attributes);
        object.number("droppedAttributesCount", self.dropped_attributes_count);
        object.list("entityRefs", &self.entity_refs);
    }
}

impl ToJson for InstrumentationScope {
    fn fields(&self, object: &mut Object<'_>) {
        object.string("name", &self.name);
        object.string("version", &self.version);
        object.list("attributes", &self.attributes);
        object.number("droppedAttributesCount", self.dropped_attributes_count);
    }
}

impl ToJson for ResourceSpans {
    fn fields(&self, object: &mut Object<'_>) {
        object.message("resource", self.resource.as_ref());
        object.list("scopeSpans", &self.scope_spans);
        object.string("schemaUrl", &self.schema_url);
    }
}

impl ToJson for ScopeSpans {
    fn fields(&self, object: &mut Object<'_>) {
        object.message("scope", self.scope.as_ref());
        object.list("spans", &self.spans);
        object.string("schemaUrl", &self.schema_url);
    }
}

impl ToJson for Span {
    fn fields(&self, object: &mut Object<'_>) {
        object.id("traceId", &self.trace_id);
        object.id("spanId", &self.span_id);
        object.string("traceState", &self.trace_state);
        object.id("parentSpanId", &self.parent_span_id);
        object.number("flags", self.flags);
        object.string("name", &self.name);
        object.symbol(
            "kind",
            self.kind,
            span::SpanKind::try_from(self.kind).ok().map(|kind| kind.as_str_name()),
        );
        object.long("startTimeUnixNano", self.start_time_unix_nano);
        object.long("endTimeUnixNano", self.end_time_unix_nano);
        object.list("attributes", &self.attributes);
        object.number("droppedAttributesCount", self.dropped_attributes_count);
        object.list("events", &self.events);
        object.number("droppedEventsCount", self.dropped_events_count);
        object.list("links", &self.links);
        object.number("droppedLinksCount", self.dropped_links_count);
        object.message("status", self.status.as_ref());
    }
}

impl ToJson for span::Event {
    fn fields(&self, object: &mut Object<'_>) {
        object.long("timeUnixNano", self.time_unix_nano);
        object.string("name", &self.name);
        object.list("attributes", &self.attributes);
        object.number("droppedAttributesCount", self.dropped_attributes_count);
    }
}

impl ToJson for span::Link {
    fn fields(&self, object: &mut Object<'_>) {
        object.id("traceId", &self.trace_id);
        object.id("spanId", &self.span_id);
        object.string("traceState", &self.trace_state);
        object.list("attributes", &self.attributes);
        object.number("droppedAttributesCount", self.dropped_attributes_count);
        object.number("flags", self.flags);
    }
}

impl ToJson for Status {
    fn fields(&self, object: &mut Object<'_>) {
        object.string("message", &self.message);
        object.symbol(
            "code",
            self.code,
            status::StatusCode::try_from(self.code).ok().map(|code| code.as_str_name()),
        );
    }
}

impl ToJson for tempo::Trace {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("resourceSpans", &self.resource_spans);
    }
}

/// A trace as `/api/traces/{traceID}` returns it: the list of resources is called `batches`.
pub(crate) struct Batches<'a>(pub(crate) &'a [ResourceSpans]);

impl ToJson for Batches<'_> {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("batches", self.0);
    }
}

impl ToJson for tempo::TraceByIdResponse {
    fn fields(&self, object: &mut Object<'_>) {
        object.message("trace", self.trace.as_ref());
        object.message("metrics", self.metrics.as_ref());
        object.symbol(
            "status",
            self.status,
            tempo::PartialStatus::try_from(self.status).ok().map(|status| status.as_str_name()),
        );
        object.string("message", &self.message);
    }
}

impl ToJson for tempo::TraceByIdMetrics {
    fn fields(&self, object: &mut Object<'_>) {
        object.long("inspectedBytes", self.inspected_bytes);
    }
}

impl ToJson for tempo::SearchResponse {
    fn fields(&self, object: &mut Object<'_>) {
        object.whole_list("traces", &self.traces);
        object.message("metrics", self.metrics.as_ref());
    }
}

impl ToJson for tempo::TraceSearchMetadata {
    fn fields(&self, object: &mut Object<'_>) {
        object.string("traceID", &self.trace_id);
        object.string("rootServiceName", &self.root_service_name);
        object.string("rootTraceName", &self.root_trace_name);
        object.long("startTimeUnixNano", self.start_time_unix_nano);
        object.number("durationMs", self.duration_ms);
        object.message("spanSet", self.span_set.as_ref());
        object.list("spanSets", &self.span_sets);
        if !self.service_stats.is_empty() {
            object.message("serviceStats", Some(&ByName(&self.service_stats)));
        }
    }
}

/// A map from names to messages.
struct ByName<'a, M>(&'a BTreeMap<String, M>);

impl<M: ToJson> ToJson for ByName<'_, M> {
    fn fields(&self, object: &mut Object<'_>) {
        for (name, message) in self.0 {
            object.message(name, Some(message));
        }
    }
}

impl ToJson for tempo::ServiceStats {
    fn fields(&self, object: &mut Object<'_>) {
        object.number("spanCount", self.span_count);
        object.number("errorCount", self.error_count);
    }
}

impl ToJson for tempo::SpanSet {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("spans", &self.spans);
        object.number("matched", self.matched);
        object.list("attributes", &self.attributes);
    }
}

impl ToJson for tempo::Span {
    fn fields(&self, object: &mut Object<'_>) {
        object.string("spanID", &self.span_id);
        object.string("name", &self.name);
        object.long("startTimeUnixNano", self.start_time_unix_nano);
        object.long("durationNanos", self.duration_nanos);
        object.list("attributes", &self.attributes);
    }
}

impl ToJson for tempo::SearchMetrics {
    fn fields(&self, object: &mut Object<'_>) {
        object.number("inspectedTraces", self.inspected_traces);
        object.long("inspectedBytes", self.inspected_bytes);
        object.number("totalBlocks", self.total_blocks);
        object.number("completedJobs", self.completed_jobs);
        object.number("totalJobs", self.total_jobs);
        object.long("totalBlockBytes", self.total_block_bytes);
        object.long("inspectedSpans", self.inspected_spans);
    }
}

impl ToJson for tempo::QueryRangeResponse {
    fn fields(&self, object: &mut Object<'_>) {
        object.whole_list("series", &self.series);
        object.message("metrics", self.metrics.as_ref());
        partial_status(object, self.status);
        object.string("message", &self.message);
    }
}

impl ToJson for tempo::QueryInstantResponse {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("series", &self.series);
        object.message("metrics", self.metrics.as_ref());
        partial_status(object, self.status);
        object.string("message", &self.message);
    }
}

fn partial_status(object: &mut Object<'_>, status: i32) {
    if status == tempo::PartialStatus::Partial as i32 {
        object.string("status", "PARTIAL");
    }
}

impl ToJson for tempo::TimeSeries {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("labels", &self.labels);
        object.list("samples", &self.samples);
        object.list("exemplars", &self.exemplars);
    }
}

impl ToJson for tempo::InstantSeries {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("labels", &self.labels);
        object.double("value", self.value);
    }
}

impl ToJson for tempo::Sample {
    fn fields(&self, object: &mut Object<'_>) {
        object.signed_long("timestampMs", self.timestamp_ms);
        object.double("value", self.value);
    }
}

impl ToJson for tempo::Exemplar {
    fn fields(&self, object: &mut Object<'_>) {
        object.list("labels", &self.labels);
        object.double("value", self.value);
        object.signed_long("timestampMs", self.timestamp_ms);
    }
}

impl ToJson for tempo::MetadataMetrics {
    fn fields(&self, object: &mut Object<'_>) {
        object.long("inspectedBytes", self.inspected_bytes);
        object.number("totalJobs", self.total_jobs);
        object.number("completedJobs", self.completed_jobs);
        object.number("totalBlocks", self.total_blocks);
        object.long("totalBlockBytes", self.total_block_bytes);
    }
}

impl ToJson for tempo::SearchTagsResponse {
    fn fields(&self, object: &mut Object<'_>) {
        object.strings("tagNames", &self.tag_names);
        object.message("metrics", self.metrics.as_ref());
    }
}

impl ToJson for tempo::SearchTagsV2Response {
    fn fields(&self, object: &mut Object<'_>) {
        object.whole_list("scopes", &self.scopes);
        object.message("metrics", self.metrics.as_ref());
    }
}

impl ToJson for tempo::SearchTagsV2Scope {
    fn fields(&self, object: &mut Object<'_>) {
        object.string("name", &self.name);
        object.strings("tags", &self.tags);
    }
}

impl ToJson for tempo::SearchTagValuesResponse {
    fn fields(&self, object: &mut Object<'_>) {
        object.strings("tagValues", &self.tag_values);
        object.message("metrics", self.metrics.as_ref());
    }
}

impl ToJson for tempo::SearchTagValuesV2Response {
    fn fields(&self, object: &mut Object<'_>) {
        object.whole_list("tagValues", &self.tag_values);
        object.message("metrics", self.metrics.as_ref());
    }
}

impl ToJson for tempo::TagValue {
    fn fields(&self, object: &mut Object<'_>) {
        object.string("type", &self.r#type);
        object.string("value", &self.value);
    }
}

#[cfg(test)]
mod tests;
