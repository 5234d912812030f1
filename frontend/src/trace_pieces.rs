//! Writes a large trace piece by piece, as JSON or protobuf. Each span is dropped after it has been
//! written, so the trace and its answer are never in memory at the same time. All pieces together
//! have the same bytes that [`jsonpb`](crate::jsonpb) and prost write for the whole trace.

use std::{mem::take, vec};

use bytes::Bytes;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, message},
};
use skein_proto::{
    otlp::trace::v1::{ResourceSpans, ScopeSpans, Span},
    tempo::TraceByIdResponse,
};

use crate::{
    jsonpb::{Object, Style, to_json, write_message},
    merge::trace::encoded_bytes,
};

/// The smallest size of a piece, except for the last one.
const PIECE_BYTES: usize = 256 << 10;

/// Field numbers in the messages of OTLP and Tempo.
const TRACE: u32 = 1;
const RESOURCE_SPANS: u32 = 1;
const SCOPE_SPANS: u32 = 2;
const SPANS: u32 = 2;

/// The next part of the answer: finished bytes, or spans to write.
enum AnswerPart {
    Bytes(Vec<u8>),
    Spans(Vec<Span>),
}

/// The format in which spans are written.
#[derive(Clone, Copy)]
enum Form {
    Json(Style),
    Protobuf,
}

/// The pieces of an answer, in order.
pub(crate) struct TracePieces {
    parts: Box<dyn Iterator<Item = AnswerPart> + Send>,
    spans: vec::IntoIter<Span>,
    /// True if the next span is the first of its list.
    first: bool,
    form: Form,
}

impl TracePieces {
    /// Returns the JSON of `/api/traces/{traceID}`.
    pub(crate) fn json(trace: Vec<ResourceSpans>) -> Self {
        Self::json_between(Style::Tempo, "{\"batches\":[", trace, "]}".to_owned())
    }

    /// Returns the JSON of `/api/v2/traces/{traceID}`, with the fields of `rest`. `rest` must not
    /// have a trace itself.
    pub(crate) fn wrapped_json(trace: Vec<ResourceSpans>, rest: &TraceByIdResponse) -> Self {
        let rest = to_json(rest);
        let end = if rest == "{}" { "]}}".to_owned() } else { format!("]}},{}", &rest[1..]) };
        Self::json_between(Style::Tempo, "{\"trace\":{\"resourceSpans\":[", trace, end)
    }

    /// Returns OTLP JSON.
    pub(crate) fn otlp_json(trace: Vec<ResourceSpans>) -> Self {
        Self::json_between(Style::Otlp, "{\"resourceSpans\":[", trace, "]}".to_owned())
    }

    /// Returns the items of `resourceSpans` in OTLP JSON, for a list with several traces.
    pub(crate) fn otlp_items(trace: Vec<ResourceSpans>) -> Self {
        Self::json_between(Style::Otlp, "", trace, String::new())
    }

    /// Returns a `Trace` message.
    pub(crate) fn protobuf(trace: Vec<ResourceSpans>) -> Self {
        Self::protobuf_between(Vec::new(), trace, Vec::new())
    }

    /// Returns the message `rest` with `trace` added. `rest` must not have a trace itself.
    pub(crate) fn wrapped_protobuf(trace: Vec<ResourceSpans>, rest: &TraceByIdResponse) -> Self {
        let begin = header(TRACE, encoded_bytes(&trace));
        Self::protobuf_between(begin, trace, rest.encode_to_vec())
    }

    fn json_between(style: Style, begin: &str, trace: Vec<ResourceSpans>, end: String) -> Self {
        let resources = trace
            .into_iter()
            .enumerate()
            .flat_map(move |(at, resource)| json_parts(style, at, resource));
        Self::between(begin.into(), resources, end.into(), Form::Json(style))
    }

    fn protobuf_between(begin: Vec<u8>, trace: Vec<ResourceSpans>, end: Vec<u8>) -> Self {
        Self::between(begin, trace.into_iter().flat_map(protobuf_parts), end, Form::Protobuf)
    }

    fn between(
        begin: Vec<u8>,
        parts: impl Iterator<Item = AnswerPart> + Send + 'static,
        end: Vec<u8>,
        form: Form,
    ) -> Self {
        let parts =
            [AnswerPart::Bytes(begin)].into_iter().chain(parts).chain([AnswerPart::Bytes(end)]);
        Self { parts: Box::new(parts), spans: Vec::new().into_iter(), first: true, form }
    }

    fn write(&mut self, span: &Span, out: &mut Vec<u8>) {
        match self.form {
            Form::Json(style) => {
                let mut text = String::new();
                write_message(&mut text, style, span);
                if !take(&mut self.first) {
                    out.push(b',');
                }
                out.extend_from_slice(text.as_bytes());
            }
            Form::Protobuf => message::encode(SPANS, span, out),
        }
    }
}

impl Iterator for TracePieces {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut out = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 8);
        while out.len() < PIECE_BYTES {
            if let Some(span) = self.spans.next() {
                self.write(&span, &mut out);
                continue;
            }
            match self.parts.next() {
                Some(AnswerPart::Bytes(bytes)) => out.extend_from_slice(&bytes),
                Some(AnswerPart::Spans(spans)) => {
                    (self.spans, self.first) = (spans.into_iter(), true)
                }
                None => break,
            }
        }
        (!out.is_empty()).then(|| out.into())
    }
}

/// Returns the spans of a resource and the JSON around them. `at` is the position of the resource
/// in its list.
fn json_parts(style: Style, at: usize, mut resource: ResourceSpans) -> Vec<AnswerPart> {
    let scopes = take(&mut resource.scope_spans);
    let (mut parts, mut text) = (Vec::with_capacity(2 * scopes.len() + 1), String::new());
    text.push_str(if at == 0 { "{" } else { ",{" });
    let mut object = Object::open(&mut text, style);
    object.message("resource", resource.resource.as_ref());
    if !scopes.is_empty() {
        object.begin("scopeSpans").push('[');
        for (at, scope) in scopes.into_iter().enumerate() {
            json_scope(style, at, scope, &mut text, &mut parts);
        }
        text.push(']');
    }
    end_of_json(&resource.schema_url, &mut text);
    parts.push(AnswerPart::Bytes(text.into_bytes()));
    parts
}

fn json_scope(
    style: Style,
    at: usize,
    scope: ScopeSpans,
    text: &mut String,
    parts: &mut Vec<AnswerPart>,
) {
    text.push_str(if at == 0 { "{" } else { ",{" });
    let mut object = Object::open(text, style);
    object.message("scope", scope.scope.as_ref());
    if !scope.spans.is_empty() {
        object.begin("spans").push('[');
        parts.push(AnswerPart::Bytes(take(text).into_bytes()));
        parts.push(AnswerPart::Spans(scope.spans));
        text.push(']');
    }
    end_of_json(&scope.schema_url, text);
}

/// Writes the last field of an object and its closing brace.
fn end_of_json(schema_url: &str, text: &mut String) {
    if !schema_url.is_empty() {
        let mut field = String::new();
        Object::open(&mut field, Style::Tempo).string("schemaUrl", schema_url);
        if !text.ends_with('{') {
            text.push(',');
        }
        text.push_str(&field);
    }
    text.push('}');
}

/// Returns the key and the length of a message that follows.
fn header(field: u32, bytes: usize) -> Vec<u8> {
    let mut out = Vec::new();
    encode_key(field, WireType::LengthDelimited, &mut out);
    encode_varint(bytes as u64, &mut out);
    out
}

fn protobuf_parts(mut resource: ResourceSpans) -> Vec<AnswerPart> {
    let mut begin = header(RESOURCE_SPANS, resource.encoded_len());
    let (scopes, end) = (
        take(&mut resource.scope_spans),
        ResourceSpans { schema_url: take(&mut resource.schema_url), ..Default::default() },
    );
    begin.extend(resource.encode_to_vec());
    let mut parts = vec![AnswerPart::Bytes(begin)];
    for mut scope in scopes {
        let mut begin = header(SCOPE_SPANS, scope.encoded_len());
        let (spans, end) = (
            take(&mut scope.spans),
            ScopeSpans { schema_url: take(&mut scope.schema_url), ..Default::default() },
        );
        begin.extend(scope.encode_to_vec());
        parts.extend([
            AnswerPart::Bytes(begin),
            AnswerPart::Spans(spans),
            AnswerPart::Bytes(end.encode_to_vec()),
        ]);
    }
    parts.push(AnswerPart::Bytes(end.encode_to_vec()));
    parts
}

#[cfg(test)]
mod tests {
    use skein_proto::{
        otlp::{
            common::v1::{InstrumentationScope, KeyValue},
            resource::v1::Resource,
        },
        tempo::{PartialStatus, Trace, TraceByIdMetrics},
    };

    use super::*;
    use crate::jsonpb::{Batches, to_json_in};

    /// Returns resources and scopes with and without each of their fields, and more spans than fit
    /// into one piece.
    fn trace() -> Vec<ResourceSpans> {
        let span = |id: usize| Span {
            span_id: id.to_be_bytes().to_vec(),
            name: "a \"name\"".repeat(1 + id % 3),
            ..Default::default()
        };
        let scope = |spans: usize, schema_url: &str| ScopeSpans {
            scope: (spans > 1)
                .then(|| InstrumentationScope { name: "lib".into(), ..Default::default() }),
            spans: (0..spans).map(span).collect(),
            schema_url: schema_url.into(),
        };
        let resource = |scope_spans, schema_url: &str| ResourceSpans {
            resource: (!schema_url.is_empty())
                .then(|| Resource { attributes: vec![KeyValue::default()], ..Default::default() }),
            scope_spans,
            schema_url: schema_url.into(),
        };
        vec![
            resource(vec![scope(0, ""), scope(1, ""), scope(0, "u")], ""),
            resource(vec![scope(10_000, "https://schema"), scope(2, "")], "https://other"),
            resource(Vec::new(), "u"),
            resource(Vec::new(), ""),
        ]
    }

    fn rest(message: &str) -> TraceByIdResponse {
        let metrics = TraceByIdMetrics { inspected_bytes: 7, ..Default::default() };
        TraceByIdResponse {
            trace: None,
            metrics: Some(metrics),
            status: PartialStatus::Partial.into(),
            message: message.into(),
        }
    }

    fn check(pieces: TracePieces, whole: &[u8]) {
        let pieces: Vec<Bytes> = pieces.collect();
        assert!(
            pieces.concat() == whole,
            "{} bytes, expected {}",
            pieces.concat().len(),
            whole.len()
        );
        let (last, others) = pieces.split_last().expect("there is a piece");
        assert!(
            !last.is_empty()
                && !others.is_empty()
                && others.iter().all(|piece| piece.len() >= PIECE_BYTES),
            "{}",
            others.len()
        );
    }

    #[test]
    fn pieces_have_the_same_bytes_as_the_whole_answer() {
        let whole = |rest: TraceByIdResponse| TraceByIdResponse {
            trace: Some(Trace { resource_spans: trace() }),
            ..rest
        };
        check(TracePieces::json(trace()), to_json(&Batches(&trace())).as_bytes());
        let message = Trace { resource_spans: trace() };
        check(TracePieces::otlp_json(trace()), to_json_in(Style::Otlp, &message).as_bytes());
        check(TracePieces::protobuf(trace()), &Trace { resource_spans: trace() }.encode_to_vec());
        for rest in [rest("it is cut"), rest(""), TraceByIdResponse::default()] {
            check(
                TracePieces::wrapped_json(trace(), &rest),
                to_json(&whole(rest.clone())).as_bytes(),
            );
            check(TracePieces::wrapped_protobuf(trace(), &rest), &whole(rest).encode_to_vec());
        }
    }
}
