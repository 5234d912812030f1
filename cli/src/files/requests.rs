//! Converts the parts of a file to OTLP requests, whatever format each part has.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use prost::Message;
use serde_json::Value;
use skein_base::{
    clock::{Clock, SystemClock},
    error::{Error, Result},
};
use skein_ingest::{
    foreign::{
        jaeger,
        left_out::LeftOut,
        parse_json,
        request::{MappedSpan, RequestBuilder},
        tempo_json, zipkin,
    },
    receivers::json::{counting_unknown_fields, logs, to_protobuf},
};
use skein_proto::otlp::trace::v1::TracesData;

use super::{
    console, dotnet, likeness, literal,
    part::{FilePart, Mistake, Place, Position},
    protobuf,
};
use crate::otlp::{Payload, Signal};

/// Spans of other formats than OTLP that go into one request.
const SPANS_PER_REQUEST: usize = 1_000;

/// The requests in the parts of a file. Errors: `Invalid` for each wrong part, and at the end for a
/// file without spans; `NotFound` for parts without spans in a file that also has spans, and for
/// the parts of spans that were left out.
pub(super) struct Requests<P> {
    parts: P,
    file: Arc<str>,
    /// The requests and errors that will be returned next.
    ready: VecDeque<Result<Payload>>,
    /// Spans of Jaeger and Zipkin that are collected into one request, and the place of the first
    /// one.
    foreign: RequestBuilder,
    foreign_position: Position,
    /// Spans of console exporters that wait to be sent, and the position of the first one.
    printed: TracesData,
    printed_position: Position,
    left_out: LeftOut,
    /// Parts without spans, by what they look like.
    others: BTreeMap<String, u64>,
    /// The spans and log records so far.
    item_count: u64,
    has_mistakes: bool,
    is_done: bool,
}

impl<P: Iterator<Item = Result<FilePart, Mistake>>> Requests<P> {
    /// Returns the requests in `parts` of `file`.
    pub(super) fn new(parts: P, file: Arc<str>) -> Self {
        Self {
            parts,
            file,
            ready: VecDeque::new(),
            foreign: RequestBuilder::default(),
            foreign_position: Position::Start,
            printed: TracesData::default(),
            printed_position: Position::Start,
            left_out: LeftOut::default(),
            others: BTreeMap::new(),
            item_count: 0,
            has_mistakes: false,
            is_done: false,
        }
    }

    fn take(&mut self, FilePart { bytes, position }: FilePart) {
        if bytes.starts_with(dotnet::FIRST_KEY.as_bytes()) {
            return match dotnet::object(&String::from_utf8_lossy(&bytes)) {
                Ok(span) => self.printed(span, position),
                Err(what) => self.mistake(position, what),
            };
        }
        // JSON begins with a brace. A protobuf request begins with the key of its first field.
        if bytes.first() != Some(&b'{') {
            return match protobuf::request(bytes.clone()) {
                Ok(request) => self.request(request, position),
                Err(protobuf::LOGS) => self.push(Signal::Logs, bytes, position),
                Err(likeness) => self.other(likeness.to_owned()),
            };
        }
        if let (Ok(request), unknown) = counting_unknown_fields(|| to_protobuf(&bytes))
            && protobuf::has_whole_spans(&request)
        {
            self.left_out.append(unknown);
            return self.request(request, position);
        }
        let parsed = parse_json(&bytes);
        if parsed.as_ref().ok().is_none_or(has_untyped_values)
            && let Some((object, shortened)) = literal::parse(&bytes)
            && (console::is_span(&object)
                || parsed.as_ref().err().is_none_or(|error| is_at_non_finite_number(&bytes, error)))
        {
            self.left_out.append(shortened);
            return self.object(object, position);
        }
        match parsed {
            Ok(object) => self.object(object, position),
            Err(error) => {
                let Mistake { position, message } = json_mistake(&bytes, &error, position);
                self.mistake(position, message);
            }
        }
    }

    fn object(&mut self, mut object: Value, position: Position) {
        // Elasticsearch wraps each document, and its answers have a list of them.
        if let Some(document) = object.get_mut("_source") {
            return self.object(document.take(), position);
        }
        if let Some(Value::Array(hits)) = object.pointer_mut("/hits/hits") {
            return hits.drain(..).for_each(|hit| self.object(hit, position));
        }
        if let Some(spans) = jaeger::json::spans(&object) {
            if spans.is_empty() {
                self.other("a Jaeger response without traces".to_owned());
            }
            for (span, process) in spans {
                jaeger::json::count_left_out(span, process, &mut self.left_out);
                self.foreign(jaeger::json::map(span, process), position);
            }
        } else if ["resourceLogs", "resource_logs"].iter().any(|key| object.get(key).is_some()) {
            match logs::to_protobuf(object.to_string().as_bytes()) {
                Ok(request) => self.push(Signal::Logs, request, position),
                Err(error) => self.mistake(position, error.to_string()),
            }
        } else if console::is_span(&object) {
            self.printed(object, position);
        } else if zipkin::json::is_span(&object) {
            zipkin::json::count_left_out(&object, &mut self.left_out);
            match zipkin::json::map(&object, SystemClock.now_unix_nano()) {
                Ok(sides) => sides.into_iter().for_each(|side| self.foreign(Ok(side), position)),
                Err(error) => self.foreign(Err(error), position),
            }
        } else {
            let likeness = likeness::of_json(&object);
            let (request, unknown) = counting_unknown_fields(|| tempo_json::request(object));
            match request {
                Some(Ok(request)) if protobuf::span_count(&request) > 0 => {
                    self.left_out.append(unknown);
                    self.request(request, position)
                }
                Some(Err(error)) => self.mistake(position, error.to_string()),
                Some(Ok(_)) | None => self.other(likeness),
            }
        }
    }

    fn printed(&mut self, span: Value, position: Position) {
        if self.printed.resource_spans.is_empty() {
            self.printed_position = position;
        }
        match console::map(span, &mut self.left_out) {
            Ok(mapped) => self.printed.resource_spans.push(mapped),
            Err(what) => self.mistake(position, format!("console exporter span: {what}")),
        }
        if self.printed.resource_spans.len() == SPANS_PER_REQUEST {
            self.send_printed();
        }
    }

    fn send_printed(&mut self) {
        if !self.printed.resource_spans.is_empty() {
            let request = std::mem::take(&mut self.printed).encode_to_vec();
            self.request(request.into(), self.printed_position);
        }
    }

    fn foreign(&mut self, mapped: Result<MappedSpan>, position: Position) {
        match mapped {
            Ok(mapped) => {
                if self.foreign.span_count() == 0 {
                    self.foreign_position = position;
                }
                self.foreign.push(&mapped);
                if self.foreign.span_count() == SPANS_PER_REQUEST {
                    self.send_foreign();
                }
            }
            Err(error) => self.mistake(position, error.to_string()),
        }
    }

    fn send_foreign(&mut self) {
        if self.foreign.span_count() > 0 {
            let request = std::mem::take(&mut self.foreign).build().request;
            self.request(request, self.foreign_position);
        }
    }

    fn request(&mut self, request: Bytes, position: Position) {
        self.push(Signal::Traces, request, position);
    }

    fn push(&mut self, signal: Signal, request: Bytes, position: Position) {
        let place = Place { file: self.file.clone(), position };
        let payload = Payload::of_signal(signal, request, Some(place));
        if signal == Signal::Logs && payload.item_count() == 0 {
            return self.other("an OTLP request without log records".to_owned());
        }
        self.item_count += payload.item_count();
        self.ready.push_back(Ok(payload));
    }

    fn mistake(&mut self, position: Position, message: String) {
        self.has_mistakes = true;
        self.ready.push_back(Err(Error::invalid(format!("{}{position}: {message}", self.file))));
    }

    fn other(&mut self, likeness: String) {
        *self.others.entry(likeness).or_default() += 1;
    }

    /// Reports at the end of the file what it contains besides spans.
    fn finish(&mut self) {
        self.send_foreign();
        self.send_printed();
        self.is_done = true;
        let others = std::mem::take(&mut self.others);
        if self.item_count == 0 && (!self.has_mistakes || !others.is_empty()) {
            let likeness = others.into_keys().next().unwrap_or_else(|| "an empty list".to_owned());
            self.ready.push_back(Err(no_spans(&self.file, &likeness)));
            return;
        }
        if !self.left_out.is_empty() {
            self.ready.push_back(Err(Error::not_found(format!(
                "{}: skipped these span fields: {}",
                self.file, self.left_out
            ))));
        }
        for (likeness, count) in others {
            let parts =
                if count == 1 { "1 part looks".to_owned() } else { format!("{count} parts look") };
            self.ready.push_back(Err(Error::not_found(format!(
                "{}: skipped content without spans: {parts} like {likeness}",
                self.file
            ))));
        }
    }
}

/// Returns true if only their notation tells the types of attributes in `object`.
fn has_untyped_values(object: &Value) -> bool {
    console::is_span(object)
        || jaeger::json::has_untyped_tags(object)
        || object.get("_source").is_some_and(has_untyped_values)
        || object["hits"]["hits"].as_array().is_some_and(|hits| hits.iter().any(has_untyped_values))
}

/// Returns the error for a file that holds no span.
pub(super) fn no_spans(file: &str, likeness: &str) -> Error {
    Error::invalid(format!("{file} contains no spans: this looks like {likeness}"))
}

impl<P: Iterator<Item = Result<FilePart, Mistake>>> Iterator for Requests<P> {
    type Item = Result<Payload>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(next) = self.ready.pop_front() {
                return Some(next);
            }
            if self.is_done {
                return None;
            }
            match self.parts.next() {
                Some(Ok(part)) => self.take(part),
                Some(Err(Mistake { position, message })) => self.mistake(position, message),
                None => self.finish(),
            }
        }
    }
}

/// Returns true if the JSON library has stopped at `NaN` or `Infinity`, which Python writes without quotes.
fn is_at_non_finite_number(object: &[u8], error: &serde_json::Error) -> bool {
    let line = object.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1));
    let rest = line.and_then(|line| line.get(error.column().saturating_sub(1)..));
    rest.is_some_and(|rest| rest.starts_with(b"NaN") || rest.starts_with(b"Infinity"))
}

/// Returns the mistake in the JSON of an object that begins at `position`. It has the line in the file,
/// while `error` has the line in the object.
fn json_mistake(object: &[u8], error: &serde_json::Error, position: Position) -> Mistake {
    // In the notation of Node.js, `error` would always name the first key.
    if String::from_utf8_lossy(object).contains(" traceId: '") {
        let message = "this Node.js object is not a span, is corrupt, or contains colour codes";
        return Mistake { position, message: message.to_owned() };
    }
    let (mut line, mut column, text) = (error.line(), error.column(), error.to_string());
    let mut what = text.split(" at line ").next().unwrap_or(&text);
    if let Err(error) = std::str::from_utf8(object) {
        let before = &object[..error.valid_up_to()];
        line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
        column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;
        what = "the text is not UTF-8: save the file as UTF-8";
    }
    let position = match position {
        Position::Line(first) => Position::Line(first + line.saturating_sub(1) as u64),
        other => other,
    };
    Mistake { position, message: format!("malformed JSON at column {column}: {what}") }
}
