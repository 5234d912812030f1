//! Compact JSON answers for language models: ids as hexadecimal text, attributes as plain JSON
//! values, spans grouped by service.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Number, Value as Json, json};
use skein_proto::{
    otlp::{
        common::v1::{AnyValue, KeyValue, any_value::Value},
        trace::v1::{ResourceSpans, ScopeSpans, Span, span::SpanKind, status::StatusCode},
    },
    tempo::{PartialStatus, TagValue},
};
use skein_query::ScanStats;
use skein_spans::TraceId;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LlmSpan<'a> {
    span_id: String,
    name: &'a str,
    #[serde(skip_serializing_if = "String::is_empty")]
    parent_span_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    start_time_unix_nano: String,
    end_time_unix_nano: String,
    duration_ms: f64,
    #[serde(skip_serializing_if = "Map::is_empty")]
    attributes: Map<String, Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dropped_attributes_count: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    events: Vec<Json>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    links: Vec<Json>,
    status: Json,
}

/// Returns a trace with its `services`, each a result of [`service`].
pub(crate) fn trace(
    id: TraceId,
    services: Vec<Json>,
    stats: &ScanStats,
    status: PartialStatus,
    message: &str,
) -> Json {
    let mut answer = Map::new();
    answer.insert("trace".into(), json!({ "traceId": id.to_string(), "services": services }));
    let metrics = metrics(stats);
    if !metrics.is_empty() {
        answer.insert("metrics".into(), metrics.into());
    }
    answer.insert("status".into(), status.as_str_name().into());
    if !message.is_empty() {
        answer.insert("message".into(), message.into());
    }
    Json::Object(answer)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LlmTagValues<'a> {
    metrics: Map<String, Json>,
    tag_values: BTreeMap<&'a str, Vec<&'a str>>,
}

/// Returns attribute values grouped by type.
pub(crate) fn tag_values<'a>(values: &'a [TagValue], stats: &ScanStats) -> LlmTagValues<'a> {
    let mut by_type: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for value in values {
        by_type.entry(&value.r#type).or_default().push(&value.value);
    }
    LlmTagValues { metrics: metrics(stats), tag_values: by_type }
}

fn metrics(stats: &ScanStats) -> Map<String, Json> {
    let bytes = stats.inspected_bytes();
    (bytes > 0).then(|| ("inspectedBytes".to_owned(), bytes.into())).into_iter().collect()
}

/// Returns a resource with its `scopes`, each a result of [`scope`].
pub(crate) fn service(resource_spans: &ResourceSpans, scopes: Vec<Json>) -> Json {
    let mut resource = resource_spans
        .resource
        .as_ref()
        .map_or_else(Map::new, |resource| flat(&resource.attributes));
    let name = match resource.remove("service.name") {
        Some(Json::String(name)) => name,
        other => other.map_or_else(String::new, |name| name.to_string()),
    };
    json!({ "serviceName": name, "resource": resource, "scopes": scopes })
}

/// Returns a scope with its `spans`, each a result of [`span`].
pub(crate) fn scope(scope_spans: &ScopeSpans, spans: Vec<Json>) -> Json {
    let (name, version) =
        scope_spans.scope.as_ref().map_or(("", ""), |scope| (&scope.name, &scope.version));
    json!({ "name": name, "version": version, "spans": spans })
}

pub(crate) fn span(span: &Span) -> Json {
    json!(fields_of(span))
}

fn fields_of(span: &Span) -> LlmSpan<'_> {
    let status = span.status.as_ref();
    let code = status
        .and_then(|status| StatusCode::try_from(status.code).ok())
        .unwrap_or(StatusCode::Unset);
    LlmSpan {
        span_id: hex::encode(&span.span_id),
        name: &span.name,
        parent_span_id: hex::encode(&span.parent_span_id),
        kind: SpanKind::try_from(span.kind).ok().filter(|kind| *kind != SpanKind::Unspecified).map(|kind| kind.as_str_name()),
        start_time_unix_nano: span.start_time_unix_nano.to_string(),
        end_time_unix_nano: span.end_time_unix_nano.to_string(),
        duration_ms: skein_spans::times::duration_of(span).unwrap_or(0) as f64 / 1e6,
        attributes: flat(&span.attributes),
        dropped_attributes_count: Some(span.dropped_attributes_count).filter(|count| *count > 0),
        events: span
            .events
            .iter()
            .map(|event| json!({ "name": event.name, "timeUnixNano": event.time_unix_nano.to_string(), "attributes": flat(&event.attributes) }))
            .collect(),
        links: span
            .links
            .iter()
            .map(|link| json!({ "traceId": hex::encode(&link.trace_id), "spanId": hex::encode(&link.span_id), "attributes": flat(&link.attributes) }))
            .collect(),
        status: json!({ "code": code.as_str_name(), "message": status.map_or("", |status| status.message.as_str()) }),
    }
}

/// Returns attributes as one object with plain JSON values.
pub(crate) fn flat(attributes: &[KeyValue]) -> Map<String, Json> {
    attributes
        .iter()
        .map(|attribute| {
            (attribute.key.clone(), attribute.value.as_ref().map_or(Json::Null, native))
        })
        .collect()
}

fn native(value: &AnyValue) -> Json {
    match &value.value {
        None => Json::Null,
        Some(Value::StringValue(text)) => text.as_str().into(),
        Some(Value::BoolValue(value)) => (*value).into(),
        Some(Value::IntValue(value)) => (*value).into(),
        Some(Value::DoubleValue(value)) => {
            Number::from_f64(*value).map_or_else(|| value.to_string().into(), Json::Number)
        }
        Some(Value::ArrayValue(array)) => array.values.iter().map(native).collect(),
        Some(Value::KvlistValue(list)) => flat(&list.values).into(),
        Some(Value::BytesValue(bytes)) => hex::encode(bytes).into(),
        Some(Value::StringValueStrindex(index)) => (*index).into(),
    }
}
