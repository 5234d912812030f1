//! Writes a trace piece by piece, in each form of the API.
//!
//! Spans are read from their columns one at a time, so neither the trace nor its answer is ever in
//! memory as a whole. All pieces together have the same bytes that [`jsonpb`](crate::jsonpb), prost
//! and [`llm`] write for whole messages.

use std::{mem::take, vec};

use bytes::Bytes;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, message, string},
};
use serde_json::Value as Json;
use skein_base::error::Result;
use skein_proto::tempo::{PartialStatus, PruneStatus, TraceByIdResponse};
use skein_query::TraceResult;
use skein_spans::{
    TraceId,
    otlp::{assemble::Place, reader::SpanBuffer, trace::SpanHead},
};

use crate::{
    jsonpb::{Object, Style, ToJson, to_json, write_message},
    llm,
    merge::{stats::trace_metrics, trace::Sizes},
};

/// The smallest size of a piece, except for the last one.
const PIECE_BYTES: usize = 256 << 10;

/// Field numbers in the messages of OTLP and Tempo.
const TRACE: u32 = 1;
const RESOURCE_SPANS: u32 = 1;
const SCOPE_SPANS: u32 = 2;
const SPANS: u32 = 2;
/// These two are the same in `ResourceSpans` and in `ScopeSpans`.
const RESOURCE_OR_SCOPE: u32 = 1;
const SCHEMA_URL: u32 = 3;

/// A trace that is ready to be written.
#[derive(Debug)]
pub(crate) struct TraceAnswer {
    pub(crate) id: TraceId,
    pub(crate) found: TraceResult,
    /// Says why the trace is partial. Empty if it is complete.
    pub(crate) message: String,
    pub(crate) prune_status: PruneStatus,
}

impl TraceAnswer {
    /// Returns the answer with a whole trace.
    pub(crate) fn complete(id: TraceId, found: TraceResult) -> Self {
        Self { id, found, message: String::new(), prune_status: PruneStatus::NotPruned }
    }

    fn status(&self) -> PartialStatus {
        if self.message.is_empty() { PartialStatus::Complete } else { PartialStatus::Partial }
    }

    /// Returns the response of version 2 without its trace.
    fn response(&self) -> TraceByIdResponse {
        TraceByIdResponse {
            trace: None,
            metrics: Some(trace_metrics(&self.found.stats)),
            status: self.status().into(),
            message: self.message.clone(),
            prune_status: self.prune_status.into(),
        }
    }

    /// Returns the answer for language models, with `services` in place of those of the trace.
    pub(crate) fn for_llm(&self, services: Vec<Json>) -> Json {
        llm::trace(self.id, services, &self.found.stats, self.status(), &self.message)
    }
}

/// The forms of a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// The message `Trace`.
    Protobuf,
    /// The message `TraceByIDResponse`.
    ProtobufResponse,
    /// The JSON of `/api/traces/{traceID}`.
    Batches,
    /// The JSON of `/api/v2/traces/{traceID}`.
    JsonResponse,
    /// OTLP JSON.
    Otlp,
    /// The items of `resourceSpans` in OTLP JSON, for a list with several traces.
    OtlpItems,
    /// JSON for language models.
    Llm,
}

/// How resources, scopes and spans are written.
enum Encoding {
    /// Has the sizes of the resources and of the scopes that are not written yet.
    Protobuf {
        resources: vec::IntoIter<usize>,
        scopes: vec::IntoIter<usize>,
    },
    Json(Style),
    Llm,
}

/// The bytes before and after the list in a message.
#[derive(Default)]
struct Ends {
    before: Vec<u8>,
    after: Vec<u8>,
}

impl Ends {
    fn new(before: impl Into<Vec<u8>>, after: impl Into<Vec<u8>>) -> Self {
        Self { before: before.into(), after: after.into() }
    }

    /// Returns the ends of a `ResourceSpans` or a `ScopeSpans` of `bytes`, as field `field`.
    fn of_protobuf(field: u32, bytes: usize, own: Option<&impl Message>, schema_url: &str) -> Self {
        let mut ends = Self::new(header(field, bytes), "");
        if let Some(own) = own {
            message::encode(RESOURCE_OR_SCOPE, own, &mut ends.before);
        }
        if !schema_url.is_empty() {
            string::encode(SCHEMA_URL, &schema_url.to_owned(), &mut ends.after);
        }
        ends
    }

    /// Returns the same as JSON. `keys` are those of `own` and of the list.
    fn of_json(style: Style, keys: [&str; 2], own: Option<&impl ToJson>, schema_url: &str) -> Self {
        let mut before = String::from("{");
        let mut object = Object::open(&mut before, style);
        object.message(keys[0], own);
        object.begin(keys[1]).push('[');
        let mut after = String::from(if schema_url.is_empty() { "]" } else { "]," });
        Object::open(&mut after, style).string("schemaUrl", schema_url);
        Self::new(before, after + "}")
    }

    /// Returns the ends of `value`, in which the last field named `key` is an empty list.
    fn around(value: &Json, key: &str) -> Self {
        let mut text = value.to_string();
        // Quotes in strings are escaped, so this is a field.
        let opening = format!("\"{key}\":[");
        let list = text.rfind(&opening).map_or(text.len(), |at| at + opening.len());
        let after = text.split_off(list);
        Self::new(text, after)
    }
}

/// Returns the key and the length of a message that follows.
fn header(field: u32, bytes: usize) -> Vec<u8> {
    let mut out = Vec::new();
    encode_key(field, WireType::LengthDelimited, &mut out);
    encode_varint(bytes as u64, &mut out);
    out
}

/// The pieces of an answer, in order. They end after an error.
pub(crate) struct TracePieces {
    answer: TraceAnswer,
    encoding: Encoding,
    of_trace: Ends,
    /// The bytes that close the current resource and the current scope.
    after_resource: Vec<u8>,
    after_scope: Vec<u8>,
    /// The number of spans that are written.
    written: usize,
    has_ended: bool,
    buffer: SpanBuffer,
    text: String,
}

impl TracePieces {
    /// Prepares to write `answer`. Cost: for protobuf, reads each span to measure it. Errors: `Data`,
    /// `Cancelled`.
    pub(crate) fn new(answer: TraceAnswer, form: Form) -> Result<Self> {
        let is_protobuf = matches!(form, Form::Protobuf | Form::ProtobufResponse);
        let sizes = if is_protobuf { Sizes::of(&answer.found.spans)? } else { Sizes::default() };
        let is_empty = answer.found.spans.is_empty();
        let of_trace = match form {
            Form::Protobuf | Form::OtlpItems => Ends::default(),
            Form::ProtobufResponse => {
                Ends::new(header(TRACE, sizes.trace), answer.response().encode_to_vec())
            }
            Form::Batches => Ends::new(r#"{"batches":["#, "]}"),
            Form::JsonResponse => {
                // The response always has metrics, so a comma is in place.
                let rest = to_json(&answer.response());
                let [open, close] = if is_empty { ["", ""] } else { [r#""resourceSpans":["#, "]"] };
                Ends::new(format!(r#"{{"trace":{{{open}"#), format!("{close}}},{}", &rest[1..]))
            }
            Form::Otlp => Ends::new(r#"{"resourceSpans":["#, "]}"),
            Form::Llm if is_empty => Ends::new("{", "}"),
            Form::Llm => Ends::around(&answer.for_llm(Vec::new()), "services"),
        };
        let encoding = match form {
            Form::Protobuf | Form::ProtobufResponse => Encoding::Protobuf {
                resources: sizes.resources.into_iter(),
                scopes: sizes.scopes.into_iter(),
            },
            Form::Batches | Form::JsonResponse => Encoding::Json(Style::Tempo),
            Form::Otlp | Form::OtlpItems => Encoding::Json(Style::Otlp),
            Form::Llm => Encoding::Llm,
        };
        Ok(Self {
            answer,
            encoding,
            of_trace,
            after_resource: Vec::new(),
            after_scope: Vec::new(),
            written: 0,
            has_ended: false,
            buffer: SpanBuffer::default(),
            text: String::new(),
        })
    }

    /// Returns true if there is no further piece.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    fn resource_ends(&mut self, place: Place) -> Ends {
        let resource = self.answer.found.spans.resource(place);
        let own = resource.resource.as_ref();
        match &mut self.encoding {
            Encoding::Protobuf { resources, .. } => {
                let bytes = resources.next().unwrap_or_default();
                Ends::of_protobuf(RESOURCE_SPANS, bytes, own, &resource.schema_url)
            }
            Encoding::Json(style) => {
                Ends::of_json(*style, ["resource", "scopeSpans"], own, &resource.schema_url)
            }
            Encoding::Llm => Ends::around(&llm::service(resource, Vec::new()), "scopes"),
        }
    }

    fn scope_ends(&mut self, place: Place) -> Ends {
        let scope = self.answer.found.spans.scope(place);
        let own = scope.scope.as_ref();
        match &mut self.encoding {
            Encoding::Protobuf { scopes, .. } => {
                let bytes = scopes.next().unwrap_or_default();
                Ends::of_protobuf(SCOPE_SPANS, bytes, own, &scope.schema_url)
            }
            Encoding::Json(style) => {
                Ends::of_json(*style, ["scope", "spans"], own, &scope.schema_url)
            }
            Encoding::Llm => Ends::around(&llm::scope(scope, Vec::new()), "spans"),
        }
    }

    /// Writes what lies between a span at `previous` and the next one at `place`.
    fn write_between(&mut self, previous: Option<Place>, place: Place, out: &mut Vec<u8>) {
        let has_new_scope = previous != Some(place);
        let has_new_resource = previous.is_none_or(|it| it.resource != place.resource);
        if has_new_scope {
            out.append(&mut self.after_scope);
        }
        if has_new_resource {
            out.append(&mut self.after_resource);
        }
        if previous.is_some() && !matches!(self.encoding, Encoding::Protobuf { .. }) {
            out.push(b',');
        }
        if has_new_resource {
            let ends = self.resource_ends(place);
            out.extend_from_slice(&ends.before);
            self.after_resource = ends.after;
        }
        if has_new_scope {
            let ends = self.scope_ends(place);
            out.extend_from_slice(&ends.before);
            self.after_scope = ends.after;
        }
    }

    fn write_span(&mut self, head: &SpanHead, out: &mut Vec<u8>) -> Result<()> {
        let span = &*self.answer.found.spans.read(head, &mut self.buffer)?;
        match self.encoding {
            Encoding::Protobuf { .. } => message::encode(SPANS, span, out),
            Encoding::Json(style) => {
                self.text.clear();
                write_message(&mut self.text, style, span);
                out.extend_from_slice(self.text.as_bytes());
            }
            Encoding::Llm => out.extend_from_slice(llm::span(span).to_string().as_bytes()),
        }
        Ok(())
    }

    fn piece(&mut self) -> Result<Bytes> {
        let mut out = take(&mut self.of_trace.before);
        if self.written > 0 {
            out.reserve(PIECE_BYTES + PIECE_BYTES / 8);
        }
        while let Some(&head) = self.answer.found.spans.heads().get(self.written) {
            if out.len() >= PIECE_BYTES {
                return Ok(out.into());
            }
            let previous =
                self.answer.found.spans.heads()[..self.written].last().map(|it| it.place);
            self.write_between(previous, head.place, &mut out);
            self.write_span(&head, &mut out)?;
            self.written += 1;
        }
        out.append(&mut self.after_scope);
        out.append(&mut self.after_resource);
        out.append(&mut self.of_trace.after);
        self.has_ended = true;
        Ok(out.into())
    }
}

impl Iterator for TracePieces {
    type Item = Result<Bytes>;

    fn next(&mut self) -> Option<Result<Bytes>> {
        if self.has_ended {
            return None;
        }
        let piece = self.piece();
        self.has_ended |= piece.is_err();
        Some(piece)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_proto::{
        otlp::{
            common::v1::{InstrumentationScope, KeyValue},
            resource::v1::Resource,
            trace::v1::{ResourceSpans, ScopeSpans, Span},
        },
        tempo::Trace,
    };

    use super::*;
    use crate::jsonpb::to_json_in;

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
            resource(vec![scope(1, ""), scope(2, "u")], ""),
            resource(vec![scope(10_000, "https://schema"), scope(2, "")], "https://other"),
            resource(vec![scope(1, "u")], "\"scopes\":["),
        ]
    }

    fn answer(trace: Vec<ResourceSpans>, message: &str) -> TraceAnswer {
        let found = TraceResult { spans: trace.into(), ..TraceResult::default() };
        TraceAnswer { message: message.into(), ..TraceAnswer::complete(TraceId([7; 16]), found) }
    }

    fn check(message: &str, form: Form, whole: &[u8]) {
        let pieces = TracePieces::new(answer(trace(), message), form).unwrap();
        let pieces: Vec<Bytes> = pieces.map(Result::unwrap).collect();
        assert!(pieces.concat() == whole, "{form:?}: expected {} bytes", whole.len());
        let (_, others) = pieces.split_last().unwrap();
        assert!(!others.is_empty() && others.iter().all(|piece| piece.len() >= PIECE_BYTES));
    }

    #[test]
    fn pieces_have_the_same_bytes_as_the_whole_answer() {
        let whole = Trace { resource_spans: trace() };
        check(
            "",
            Form::Batches,
            to_json(&whole).replacen("resourceSpans", "batches", 1).as_bytes(),
        );
        check("", Form::Otlp, to_json_in(Style::Otlp, &whole).as_bytes());
        check("", Form::Protobuf, &whole.encode_to_vec());
        let scope = |it: &ScopeSpans| llm::scope(it, it.spans.iter().map(llm::span).collect());
        let service =
            |it: &ResourceSpans| llm::service(it, it.scope_spans.iter().map(scope).collect());
        for message in ["it is cut", ""] {
            let answer = answer(Vec::new(), message);
            let response = TraceByIdResponse { trace: Some(whole.clone()), ..answer.response() };
            check(message, Form::JsonResponse, to_json(&response).as_bytes());
            check(message, Form::ProtobufResponse, &response.encode_to_vec());
            let services = whole.resource_spans.iter().map(service).collect();
            check(message, Form::Llm, answer.for_llm(services).to_string().as_bytes());
        }
    }
}
