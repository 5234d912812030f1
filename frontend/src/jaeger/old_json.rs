//! Writes a trace in the JSON of Jaeger's old paths. This reverses the table in
//! `ingest/src/foreign/jaeger/mod.rs`, so `skein load` reads the answers again.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{
    Serialize, Serializer,
    ser::{Error as _, SerializeStruct},
};
use skein_base::error::Result;
use skein_net::response::ResponseBody;
use skein_proto::otlp::{
    common::v1::{InstrumentationScope, KeyValue, any_value::Value},
    trace::v1::{
        ResourceSpans, Span,
        span::{Event, SpanKind},
        status::StatusCode,
    },
};
use skein_spans::{
    TraceId,
    otlp::{
        reader::SpanBuffer,
        trace::{SpanHead, TraceSpans},
    },
};

use super::{
    CLIENT_VERSION, SERVICE_NAME, WARNINGS, number_of, resource_attributes, service_of, text_of,
    value_of,
};

/// After this many spans, which take some milliseconds, other requests get the thread.
const SPANS_IN_A_ROW: usize = 1_000;

/// The most tags that [`derived_tags`] returns.
const DERIVED_TAGS_MAX: usize = 7;

/// Appends a trace to `answer`, with its spans in the order of their start. Errors: `Data`,
/// `Exhausted`.
pub(super) async fn write(
    answer: &mut ResponseBody,
    id: TraceId,
    trace: &TraceSpans,
) -> Result<()> {
    let mut processes: Vec<(String, &ResourceSpans)> = Vec::new();
    let mut spans: Vec<(&SpanHead, usize)> = Vec::with_capacity(trace.span_count());
    for (at, heads) in trace.by_resource().enumerate() {
        processes.push((format!("p{}", at + 1), trace.resource(heads[0].place)));
        spans.extend(heads.iter().map(|head| (head, at)));
    }
    spans.sort_by_key(|(head, _)| head.outline.start_unix_nano);
    answer.push(r#"{"traceID":"#)?;
    answer.json(&Id::of(&id.0))?;
    answer.push(r#","spans":["#)?;
    let mut buffer = SpanBuffer::default();
    for spans in spans.chunks(SPANS_IN_A_ROW) {
        for &(head, process) in spans {
            let scope = trace.scope(head.place).scope.as_ref();
            let span = trace.read(head, &mut buffer)?;
            answer.next_item()?;
            answer.json(&OldSpan::of(span, scope, &processes[process].0))?;
        }
        tokio::task::yield_now().await;
    }
    answer.push(r#"],"processes":{"#)?;
    for (name, resource) in &processes {
        answer.next_item()?;
        answer.push(format!(r#""{name}":"#))?;
        answer.json(&Process::of(resource))?;
    }
    answer.push(r#"},"warnings":null}"#)
}

/// The id of a trace or span. It has 16 digits if its upper half is zero, and otherwise 32.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Id(u128);

impl Id {
    pub(super) fn of(bytes: &[u8]) -> Self {
        Self(number_of(bytes))
    }
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Formatting a number of 128 bits takes longer than writing a tag.
        let mut digits = [0_u8; 32];
        hex::encode_to_slice(self.0.to_be_bytes(), &mut digits).map_err(S::Error::custom)?;
        let shown = if self.0 >> 64 == 0 { &digits[16..] } else { &digits[..] };
        serializer.serialize_str(str::from_utf8(shown).map_err(S::Error::custom)?)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct OldSpan<'a> {
    #[serde(rename = "traceID")]
    trace_id: Id,
    #[serde(rename = "spanID")]
    span_id: Id,
    operation_name: &'a str,
    references: Vec<Reference>,
    start_time: u64,
    duration: u64,
    tags: Vec<Tag<'a>>,
    logs: Vec<Log<'a>>,
    #[serde(rename = "processID")]
    process_id: &'a str,
    warnings: Option<Vec<&'a str>>,
}

impl<'a> OldSpan<'a> {
    fn of(span: &'a Span, scope: Option<&'a InstrumentationScope>, process_id: &'a str) -> Self {
        let attributes = span.attributes.iter().filter(|it| warnings_in(it).is_none());
        let mut tags: Vec<Tag<'a>> = Vec::with_capacity(span.attributes.len() + DERIVED_TAGS_MAX);
        tags.extend(attributes.map(Tag::of));
        for tag in derived_tags(span, scope) {
            if !tags.contains(&tag) {
                tags.push(tag);
            }
        }
        Self {
            trace_id: Id::of(&span.trace_id),
            span_id: Id::of(&span.span_id),
            operation_name: &span.name,
            references: references(span),
            start_time: span.start_time_unix_nano / 1000,
            duration: span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano) / 1000,
            tags,
            logs: span.events.iter().map(Log::of).collect(),
            process_id,
            warnings: span.attributes.iter().find_map(warnings_in),
        }
    }
}

/// Returns the texts of the attribute with warnings, and None for all other attributes.
fn warnings_in(attribute: &KeyValue) -> Option<Vec<&str>> {
    let Value::ArrayValue(list) = value_of(attribute).filter(|_| attribute.key == WARNINGS)? else {
        return None;
    };
    let texts = list.values.iter().map(|item| match &item.value {
        Some(Value::StringValue(text)) => Some(text.as_str()),
        _ => None,
    });
    texts.collect()
}

/// Returns the tags for the fields of a span that Jaeger's spans lack.
fn derived_tags<'a>(
    span: &'a Span,
    scope: Option<&'a InstrumentationScope>,
) -> impl Iterator<Item = Tag<'a>> {
    let kind = match span.kind() {
        SpanKind::Unspecified => "",
        SpanKind::Internal => "internal",
        SpanKind::Server => "server",
        SpanKind::Client => "client",
        SpanKind::Producer => "producer",
        SpanKind::Consumer => "consumer",
    };
    let status = span.status.as_ref().map(|status| status.code()).unwrap_or_default();
    let code = match status {
        StatusCode::Unset => "",
        StatusCode::Ok => "OK",
        StatusCode::Error => "ERROR",
    };
    let texts: [(&str, &str); 6] = [
        ("span.kind", kind),
        ("otel.scope.name", scope.map_or("", |scope| &scope.name)),
        ("otel.scope.version", scope.map_or("", |scope| &scope.version)),
        ("w3c.tracestate", &span.trace_state),
        ("otel.status_code", code),
        ("otel.status_description", span.status.as_ref().map_or("", |status| &status.message)),
    ];
    let texts = texts.into_iter().filter(|(_, text)| !text.is_empty());
    let error = Tag { key: "error", value: TagValue::Bool(true) };
    texts.map(|(key, text)| Tag::text(key, text)).chain((code == "ERROR").then_some(error))
}

#[derive(Serialize)]
struct Reference {
    #[serde(rename = "refType")]
    kind: &'static str,
    #[serde(rename = "traceID")]
    trace_id: Id,
    #[serde(rename = "spanID")]
    span_id: Id,
}

/// Returns the parent, then the links.
fn references(span: &Span) -> Vec<Reference> {
    let (trace_id, span_id) = (Id::of(&span.trace_id), Id::of(&span.parent_span_id));
    let mut parent = (span_id.0 != 0).then_some(Reference { kind: "CHILD_OF", trace_id, span_id });
    let mut links = Vec::new();
    for link in &span.links {
        let came_as = text_of(&link.attributes, "opentracing.ref_type");
        let kind = if came_as == Some("child_of") { "CHILD_OF" } else { "FOLLOWS_FROM" };
        let link =
            Reference { kind, trace_id: Id::of(&link.trace_id), span_id: Id::of(&link.span_id) };
        // The receivers have made both the parent and this link of one reference.
        if came_as.is_some() && (link.trace_id, link.span_id) == (trace_id, span_id) {
            parent = None;
        }
        links.push(link);
    }
    parent.into_iter().chain(links).collect()
}

#[derive(Serialize)]
struct Log<'a> {
    timestamp: u64,
    fields: Vec<Tag<'a>>,
}

impl<'a> Log<'a> {
    fn of(event: &'a Event) -> Self {
        let name = (!event.name.is_empty()).then(|| Tag::text("event", &event.name));
        let mut fields: Vec<_> =
            name.into_iter().chain(event.attributes.iter().map(Tag::of)).collect();
        fields.sort_by_key(|field| (field.key != "event", field.key));
        Self { timestamp: event.time_unix_nano / 1000, fields }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Process<'a> {
    service_name: &'a str,
    tags: Vec<Tag<'a>>,
}

impl<'a> Process<'a> {
    fn of(resource: &'a ResourceSpans) -> Self {
        let (attributes, service_name) = (resource_attributes(resource), service_of(resource));
        let mut tags: Vec<_> = attributes.iter().map(Tag::of).collect();
        tags.retain(|tag| *tag != Tag::text(SERVICE_NAME, service_name));
        // Only Jaeger's clients get their names back. Jaeger itself shows the `host.name` of OTLP.
        let version = text_of(attributes, CLIENT_VERSION.0);
        if let Some(version) = version.and_then(|text| text.strip_prefix(CLIENT_VERSION.1)) {
            let has_hostname = text_of(attributes, "hostname").is_some();
            for tag in &mut tags {
                if tag.key == CLIENT_VERSION.0 {
                    *tag = Tag::text("jaeger.version", version);
                } else if tag.key == "host.name" && !has_hostname {
                    tag.key = "hostname";
                }
            }
        }
        tags.sort_by_key(|tag| tag.key);
        Self { service_name, tags }
    }
}

#[derive(PartialEq)]
struct Tag<'a> {
    key: &'a str,
    value: TagValue<'a>,
}

#[derive(PartialEq)]
enum TagValue<'a> {
    Text(&'a str),
    Bool(bool),
    Other(&'a Value),
}

impl<'a> Tag<'a> {
    fn text(key: &'a str, text: &'a str) -> Self {
        Self { key, value: TagValue::Text(text) }
    }

    fn of(attribute: &'a KeyValue) -> Self {
        let value = match value_of(attribute) {
            None => TagValue::Text(""),
            Some(Value::StringValue(text)) => TagValue::Text(text),
            Some(Value::BoolValue(value)) => TagValue::Bool(*value),
            Some(other) => TagValue::Other(other),
        };
        Self { key: &attribute.key, value }
    }
}

impl Serialize for Tag<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut tag = serializer.serialize_struct("Tag", 3)?;
        let kind = match self.value {
            TagValue::Bool(_) => "bool",
            TagValue::Other(Value::IntValue(_)) => "int64",
            TagValue::Other(Value::DoubleValue(_)) => "float64",
            TagValue::Other(Value::BytesValue(_)) => "binary",
            TagValue::Text(_) | TagValue::Other(_) => "string",
        };
        tag.serialize_field("key", self.key)?;
        tag.serialize_field("type", kind)?;
        match self.value {
            TagValue::Text(text) => tag.serialize_field("value", text),
            TagValue::Bool(value) => tag.serialize_field("value", &value),
            TagValue::Other(value) if kind == "string" => {
                let text = serde_json::to_string(&Plain(Some(value)));
                tag.serialize_field("value", &text.map_err(S::Error::custom)?)
            }
            TagValue::Other(value) => tag.serialize_field("value", &Plain(Some(value))),
        }?;
        tag.end()
    }
}

/// A value as JSON without its type. Bytes are base64, and numbers that JSON lacks are texts.
struct Plain<'a>(Option<&'a Value>);

impl Serialize for Plain<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            None | Some(Value::StringValueStrindex(_)) => serializer.serialize_none(),
            Some(Value::StringValue(text)) => serializer.serialize_str(text),
            Some(Value::BoolValue(value)) => serializer.serialize_bool(*value),
            Some(Value::IntValue(number)) => serializer.serialize_i64(*number),
            Some(Value::DoubleValue(number)) if number.is_finite() => {
                serializer.serialize_f64(*number)
            }
            Some(Value::DoubleValue(number)) => serializer.collect_str(number),
            Some(Value::BytesValue(bytes)) => serializer.serialize_str(&STANDARD.encode(bytes)),
            Some(Value::ArrayValue(list)) => {
                serializer.collect_seq(list.values.iter().map(|item| Plain(item.value.as_ref())))
            }
            Some(Value::KvlistValue(list)) => {
                serializer.collect_map(list.values.iter().map(|it| (&it.key, Plain(value_of(it)))))
            }
        }
    }
}
