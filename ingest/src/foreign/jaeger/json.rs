//! Jaeger's JSON: answers of its API, which its UI saves too, and single spans, as
//! Elasticsearch has them.

use std::borrow::Cow;

use serde_json::Value as Json;
use skein_base::error::{Error, Result};

use super::{Reference, Span, WARNINGS, log, process};
use crate::{
    foreign::{
        attributes::{Attributes, Value},
        id_of,
        left_out::LeftOut,
        nanos_of_micros, parent_id_of,
        request::MappedSpan,
        spelling,
    },
    receivers::json::decode_base64,
};

const NOTHING: &Json = &Json::Null;

/// Returns the spans in `object`, each with its process. Returns None if `object` is nothing that
/// Jaeger writes. Jaeger writes answers of its API, single traces of such answers, and spans that
/// contain their process, as in Elasticsearch.
pub fn spans(object: &Json) -> Option<Vec<(&Json, &Json)>> {
    let is_trace = |object: &Json| {
        object.get("spans").is_some_and(Json::is_array) && object.get("processes").is_some()
    };
    if let Some(traces) = object.get("data").and_then(Json::as_array) {
        // An answer without traces has only counts. They show that Jaeger wrote it.
        let is_answer =
            traces.iter().all(is_trace) && (!traces.is_empty() || object.get("total").is_some());
        return is_answer.then(|| traces.iter().flat_map(spans_of_trace).collect());
    }
    if is_trace(object) {
        return Some(spans_of_trace(object).collect());
    }
    let is_span = object.get("spanID").is_some() && object.get("operationName").is_some();
    is_span.then(|| vec![(object, object.get("process").unwrap_or(NOTHING))])
}

fn spans_of_trace(trace: &Json) -> impl Iterator<Item = (&Json, &Json)> {
    items(trace, "spans").map(|span| {
        let process =
            span.get("process").or_else(|| trace.get("processes")?.get(text_of(span, "processID")));
        (span, process.unwrap_or(NOTHING))
    })
}

/// Maps one span with its process `of_span`. Errors: `Invalid`, naming the span and the field.
pub fn map(span: &Json, of_span: &Json) -> Result<MappedSpan> {
    let mut mapped = MappedSpan::default();
    let read = read_span(span, &mut mapped);
    if let Err(what) = read {
        let id = text_of(span, "spanID");
        return Err(Error::invalid(format!("Jaeger span \"{id}\": {what}")));
    }
    let mut tags = attributes(of_span, "tags", is_of_elasticsearch(span));
    process(text_of(of_span, "serviceName"), &mut tags, &mut mapped);
    Ok(mapped)
}

/// Counts the parts of `span` and its process `of_span` that [`map`] does not keep.
pub fn count_left_out(span: &Json, of_span: &Json, left_out: &mut LeftOut) {
    // Jaeger derives the fields from `startTimeMillis` on from the others.
    let known = "traceID spanID parentSpanID operationName references startTime duration tags tag \
                 logs process processID warnings flags startTimeMillis @timestamp \
                 relativeStartTime depth hasChildren childSpanIds subsidiarilyReferencedBy";
    left_out.unknown_fields("span", span, known);
    left_out.unknown_fields("process", of_span, "serviceName tags tag");
    if of_span.is_null() {
        left_out.field("span", "processID", &span["processID"]);
    }
    left_out.unknown_fields_of_items(
        "references",
        &span["references"],
        "refType traceID spanID span",
    );
    left_out.unknown_fields_of_items("logs", &span["logs"], "timestamp fields");
    let of_logs = items(span, "logs").map(|item| &item["fields"]);
    for tags in [&span["tags"], &of_span["tags"]].into_iter().chain(of_logs) {
        left_out.unknown_fields_of_items("tags", tags, "key type value");
    }
    for fields in [&span["tag"], &of_span["tag"]].into_iter().filter(|it| !it.is_object()) {
        left_out.field("tag", "*", fields);
    }
}

/// Returns true if `span` has tags that do not name their types. For these, a number with a fraction
/// must reach [`map`] as a number, which [`parse_json`](crate::foreign::parse_json) does not do.
pub fn has_untyped_tags(span: &Json) -> bool {
    span["tag"].is_object() || span["process"]["tag"].is_object()
}

/// In Elasticsearch, bytes are in hex. Jaeger's UI also puts the process into the spans that it
/// saves, but keeps its id.
fn is_of_elasticsearch(span: &Json) -> bool {
    span.get("process").is_some() && text_of(span, "processID").is_empty()
}

fn read_span(span: &Json, mapped: &mut MappedSpan) -> std::result::Result<(), String> {
    let text = |object, key| value_of(object, key).map(scalar);
    let trace_id =
        |object| id_of("traceID", text(object, "traceID").as_deref()).map(u128::from_be_bytes);
    let span_id =
        |object| id_of("spanID", text(object, "spanID").as_deref()).map(u64::from_be_bytes);
    let references = items(span, "references").map(|reference| {
        let follows = text_of(reference, "refType").eq_ignore_ascii_case("FOLLOWS_FROM");
        let (trace_id, span_id) = (trace_id(reference)?, span_id(reference)?);
        Ok(Reference { trace_id, span_id, follows })
    });
    let mut read = Span {
        trace_id: trace_id(span)?,
        id: span_id(span)?,
        parent_id: parent_id_of("parentSpanID", text(span, "parentSpanID").as_deref())?,
        name: text_of(span, "operationName").into(),
        references: references.collect::<std::result::Result<_, String>>()?,
        start_unix_nano: nanos(span, "startTime")?,
        duration_nanos: nanos(span, "duration")?,
        tags: attributes(span, "tags", is_of_elasticsearch(span)),
        warnings: items(span, "warnings").map(scalar).collect(),
        ..Span::default()
    };
    for item in items(span, "logs") {
        let mut fields = attributes(item, "fields", is_of_elasticsearch(span));
        log(nanos(item, "timestamp")?, &mut fields, mapped);
    }
    read.map(mapped).map_err(str::to_owned)
}

fn value_of<'a>(object: &'a Json, key: &str) -> Option<&'a Json> {
    object.get(key).filter(|value| !value.is_null())
}

/// Returns a string unchanged, and any other value as JSON.
fn scalar(value: &Json) -> Cow<'_, str> {
    match value {
        Json::String(text) => text.into(),
        other => other.to_string().into(),
    }
}

/// Returns the string under `key`; empty if there is none.
fn text_of<'a>(object: &'a Json, key: &str) -> &'a str {
    object.get(key).and_then(Json::as_str).unwrap_or("")
}

/// Returns the items of the list under `key`.
fn items<'a>(object: &'a Json, key: &str) -> impl Iterator<Item = &'a Json> {
    object.get(key).and_then(Json::as_array).into_iter().flatten()
}

fn nanos(object: &Json, key: &str) -> std::result::Result<u64, String> {
    value_of(object, key).map_or(Ok(0), |value| nanos_of_micros(key, &scalar(value)))
}

/// Returns the tags under `key` with the types that they name, and those in the object `tag`.
/// Jaeger's setting `tags-as-fields` puts them there, with `@` for each dot in their keys.
fn attributes<'a>(object: &'a Json, key: &str, bytes_in_hex: bool) -> Attributes<'a> {
    let mut attributes = Attributes::default();
    for tag in items(object, key) {
        attributes.push(text_of(tag, "key"), tag_value(tag, bytes_in_hex));
    }
    for (key, value) in object["tag"].as_object().into_iter().flatten() {
        let key = if key == WARNINGS { key.clone() } else { key.replace('@', ".") };
        attributes.push(key, untyped_value(value));
    }
    attributes
}

/// Returns a value with the type that it has in JSON. Lists and objects become their JSON.
fn untyped_value(value: &Json) -> Value<'_> {
    let number = || value.as_i64().map(Value::Int).or_else(|| value.as_f64().map(Value::Double));
    value.as_bool().map(Value::Bool).or_else(number).unwrap_or_else(|| Value::Text(scalar(value)))
}

/// Returns the value of a tag. A value that is not of the type that the tag names stays text.
fn tag_value(tag: &Json, bytes_in_hex: bool) -> Value<'_> {
    let value = tag.get("value").unwrap_or(NOTHING);
    let text = scalar(value);
    let typed = match text_of(tag, "type").to_ascii_lowercase().as_str() {
        "bool" => text.parse().ok().map(Value::Bool),
        "int64" => integer(&text).map(Value::Int),
        "float64" => text.parse().ok().map(Value::Double),
        "binary" if bytes_in_hex => {
            hex::decode(text.as_bytes()).ok().map(|bytes| Value::Bytes(bytes.into()))
        }
        "binary" => decode_base64(&text).ok().map(|bytes| Value::Bytes(bytes.into())),
        "" => Some(untyped_value(value)),
        _ => None,
    };
    typed.unwrap_or(Value::Text(text))
}

/// Reads an integer. Browsers round large integers, so one may be a little too large for 64 bits.
/// It then becomes the largest integer.
fn integer(text: &str) -> Option<i64> {
    spelling::whole_number::<i128>(text)
        .map(|number| number.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
}
