//! Writes OTLP requests in protobuf, field by field. All spans of a request share the same buffers.

use std::collections::HashMap;

use bytes::Bytes;
use skein_proto::otlp::trace::v1::{span::SpanKind, status::StatusCode};
use skein_spans::otlp::wire::{bytes_field_length, write_bytes_field, write_varint};

use super::attributes::{Attributes, Value};

/// One span as OTLP has it, with the resource and the scope that it belongs to. Fields may be
/// written in any order, because their order has no meaning in protobuf.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct MappedSpan {
    resource: Message,
    scope: Message,
    span: Message,
}

impl MappedSpan {
    /// Forgets the span. Its resource and scope stay for the next one.
    pub fn begin_span(&mut self) {
        self.span.0.clear();
    }

    /// Forgets the attributes of the resource.
    pub fn begin_resource(&mut self) {
        self.resource.0.clear();
    }

    /// Adds an attribute to the resource.
    pub fn resource_attribute(&mut self, key: &str, value: &Value<'_>) {
        self.resource.attribute(1, key, value);
    }

    /// Sets the scope.
    pub fn set_scope(&mut self, name: &str, version: &str) {
        self.scope.0.clear();
        self.scope.bytes(1, name.as_bytes());
        self.scope.bytes(2, version.as_bytes());
    }

    /// The ids of the trace, the span and its parent; a parent of 0 is none.
    pub fn ids(&mut self, trace_id: u128, span_id: u64, parent_span_id: u64) {
        self.span.bytes(1, &trace_id.to_be_bytes());
        self.span.bytes(2, &span_id.to_be_bytes());
        if parent_span_id != 0 {
            self.span.bytes(4, &parent_span_id.to_be_bytes());
        }
    }

    /// The state of the trace, in the form of the W3C's header `tracestate`.
    pub fn trace_state(&mut self, trace_state: &str) {
        self.span.bytes(3, trace_state.as_bytes());
    }

    /// The name.
    pub fn name(&mut self, name: &str) {
        self.span.bytes(5, name.as_bytes());
    }

    /// The kind.
    pub fn kind(&mut self, kind: SpanKind) {
        self.span.varint(6, kind as u64);
    }

    /// Start and end.
    pub fn times(&mut self, start_unix_nano: u64, end_unix_nano: u64) {
        self.span.fixed64(7, start_unix_nano);
        self.span.fixed64(8, end_unix_nano);
    }

    /// Adds an attribute.
    pub fn attribute(&mut self, key: &str, value: &Value<'_>) {
        self.span.attribute(9, key, value);
    }

    /// Adds an attribute whose value is a list of texts.
    pub fn attribute_of_texts<'a>(&mut self, key: &str, texts: impl Iterator<Item = &'a str>) {
        self.span.message(9, |attribute| {
            attribute.bytes(1, key.as_bytes());
            attribute.message(2, |value| {
                value.message(5, |list| {
                    texts.for_each(|text| {
                        list.message(1, |value| write_bytes_field(&mut value.0, 1, text.as_bytes()))
                    });
                });
            });
        });
    }

    /// Adds an event.
    pub fn event(
        &mut self,
        time_unix_nano: u64,
        name: &str,
        attributes: &Attributes<'_>,
        dropped: u32,
    ) {
        self.span.message(11, |event| {
            event.fixed64(1, time_unix_nano);
            event.bytes(2, name.as_bytes());
            attributes.iter().for_each(|(key, value)| event.attribute(3, key, value));
            event.varint(4, dropped.into());
        });
    }

    /// Adds a link.
    pub fn link(
        &mut self,
        trace_id: u128,
        span_id: u64,
        trace_state: &str,
        attributes: &Attributes<'_>,
        dropped: u32,
    ) {
        self.span.message(13, |link| {
            link.bytes(1, &trace_id.to_be_bytes());
            link.bytes(2, &span_id.to_be_bytes());
            link.bytes(3, trace_state.as_bytes());
            attributes.iter().for_each(|(key, value)| link.attribute(4, key, value));
            link.varint(5, dropped.into());
        });
    }

    /// How many attributes, events and links the sender left out.
    pub fn dropped(&mut self, attributes: u32, events: u32, links: u32) {
        self.span.varint(10, attributes.into());
        self.span.varint(12, events.into());
        self.span.varint(14, links.into());
    }

    /// The status. An unset one is written as an empty message, as the collector does.
    pub fn status(&mut self, code: StatusCode, message: &str) {
        self.span.message(15, |status| {
            status.bytes(2, message.as_bytes());
            status.varint(3, code as u64);
        });
    }
}

/// The fields of a protobuf message. As proto3 has it, a field of zero or without bytes is not
/// written.
#[derive(Debug, Default, Clone, PartialEq)]
struct Message(Vec<u8>);

impl Message {
    fn bytes(&mut self, number: u32, bytes: &[u8]) {
        if !bytes.is_empty() {
            write_bytes_field(&mut self.0, number, bytes);
        }
    }

    fn varint(&mut self, number: u32, value: u64) {
        if value != 0 {
            write_varint(&mut self.0, u64::from(number) << 3);
            write_varint(&mut self.0, value);
        }
    }

    fn fixed64(&mut self, number: u32, value: u64) {
        if value != 0 {
            write_varint(&mut self.0, u64::from(number) << 3 | 1);
            self.0.extend_from_slice(&value.to_le_bytes());
        }
    }

    /// Adds a message. Its length is known only after `write`, so it is moved in front of the
    /// message then.
    fn message(&mut self, number: u32, write: impl FnOnce(&mut Self)) {
        write_varint(&mut self.0, u64::from(number) << 3 | 2);
        let begin = self.0.len();
        write(self);
        let end = self.0.len();
        write_varint(&mut self.0, (end - begin) as u64);
        let length_bytes = self.0.len() - end;
        self.0[begin..].rotate_right(length_bytes);
    }

    /// Adds a `KeyValue`. The value is written even if it is zero: otherwise its type would be
    /// lost, because only the field of the value tells the type.
    fn attribute(&mut self, number: u32, key: &str, value: &Value<'_>) {
        let value_length = match value {
            Value::Text(text) => bytes_field_length(text.len()),
            Value::Bytes(bytes) => bytes_field_length(bytes.len()),
            Value::Bool(_) => 2,
            Value::Int(number) => varint_length(*number as u64) + 1,
            Value::Double(_) => 9,
        };
        let length = bytes_field_length(key.len()) + bytes_field_length(value_length);
        let out = &mut self.0;
        write_varint(out, u64::from(number) << 3 | 2);
        write_varint(out, length as u64);
        write_bytes_field(out, 1, key.as_bytes());
        write_varint(out, 2 << 3 | 2);
        write_varint(out, value_length as u64);
        match value {
            Value::Text(text) => write_bytes_field(out, 1, text.as_bytes()),
            Value::Bool(value) => out.extend_from_slice(&[2 << 3, u8::from(*value)]),
            Value::Int(number) => {
                out.push(3 << 3);
                write_varint(out, *number as u64);
            }
            Value::Double(number) => {
                out.push(4 << 3 | 1);
                out.extend_from_slice(&number.to_le_bytes());
            }
            Value::Bytes(bytes) => write_bytes_field(out, 7, bytes),
        }
    }
}

fn varint_length(value: u64) -> usize {
    (u64::BITS - (value | 1).leading_zeros()).div_ceil(7) as usize
}

/// Collects spans for one request. Groups them by resource and scope.
#[derive(Debug, Default)]
pub struct RequestBuilder {
    groups: Vec<Group>,
    /// Indexes into `groups`, by resource and scope.
    by_origin: HashMap<Vec<u8>, usize>,
    /// The index of the group to which the last span was added.
    last: usize,
    span_count: usize,
    unread: Unread,
}

/// Spans of one resource and scope.
#[derive(Debug)]
struct Group {
    resource: Vec<u8>,
    scope: Vec<u8>,
    /// The spans, each written as a field `spans` of `ScopeSpans`.
    spans: Vec<u8>,
}

/// The spans that could not be read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unread {
    /// The number of spans that could not be read.
    pub spans: u64,
    /// The fault of the first such span.
    pub first: String,
}

/// A client's request after its conversion to OTLP.
#[derive(Debug)]
pub struct MappedRequest {
    /// An OTLP `ExportTraceServiceRequest`.
    pub request: Bytes,
    /// The number of spans in `request`.
    pub spans: u64,
    /// The spans that are missing from `request`.
    pub unread: Unread,
}

impl RequestBuilder {
    /// Adds a span.
    pub fn push(&mut self, MappedSpan { resource, scope, span }: &MappedSpan) {
        let is_of = |group: &Group| group.resource == resource.0 && group.scope == scope.0;
        // Spans of one process mostly come together.
        if !self.groups.get(self.last).is_some_and(is_of) {
            self.last = self.group(&resource.0, &scope.0);
        }
        write_bytes_field(&mut self.groups[self.last].spans, 2, &span.0);
        self.span_count += 1;
    }

    fn group(&mut self, resource: &[u8], scope: &[u8]) -> usize {
        let mut origin = Vec::with_capacity(resource.len() + scope.len() + 3);
        write_varint(&mut origin, resource.len() as u64);
        origin.extend_from_slice(resource);
        origin.extend_from_slice(scope);
        *self.by_origin.entry(origin).or_insert_with(|| {
            let (resource, scope) = (resource.to_vec(), scope.to_vec());
            self.groups.push(Group { resource, scope, spans: Vec::new() });
            self.groups.len() - 1
        })
    }

    /// Counts `spans` that could not be read, and keeps the first reason.
    pub fn leave_out(&mut self, spans: u64, reason: impl FnOnce() -> String) {
        if self.unread.spans == 0 {
            self.unread.first = reason();
        }
        self.unread.spans += spans;
    }

    /// Spans added so far.
    pub fn span_count(&self) -> usize {
        self.span_count
    }

    /// Returns the request with all spans.
    pub fn build(self) -> MappedRequest {
        let lengths = self.groups.iter().map(|group| group.lengths().0);
        let mut out = Vec::with_capacity(lengths.map(bytes_field_length).sum());
        for group in &self.groups {
            let (resource_spans, scope_spans) = group.lengths();
            write_varint(&mut out, 1 << 3 | 2);
            write_varint(&mut out, resource_spans as u64);
            write_bytes_field(&mut out, 1, &group.resource);
            write_varint(&mut out, 2 << 3 | 2);
            write_varint(&mut out, scope_spans as u64);
            write_bytes_field(&mut out, 1, &group.scope);
            out.extend_from_slice(&group.spans);
        }
        let Self { span_count, unread, .. } = self;
        MappedRequest { request: out.into(), spans: span_count as u64, unread }
    }
}

impl Group {
    /// Lengths of its `ResourceSpans` and of the `ScopeSpans` inside.
    fn lengths(&self) -> (usize, usize) {
        let scope_spans = bytes_field_length(self.scope.len()) + self.spans.len();
        (bytes_field_length(self.resource.len()) + bytes_field_length(scope_spans), scope_spans)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::{collection::vec, prelude::*, sample::Index};
    use prost::Message as _;
    use skein_proto::otlp::{
        collector::trace::v1::ExportTraceServiceRequest,
        common::v1::{InstrumentationScope, KeyValue, any_value},
        resource::v1::Resource,
        trace::v1::{
            Span, Status,
            span::{Event, Link},
        },
    };
    use skein_spans::otlp::decode::check;

    use super::*;

    /// A mapped span as structs, read by another protobuf library.
    pub(crate) struct Decoded {
        pub(crate) resource: Resource,
        pub(crate) scope: InstrumentationScope,
        pub(crate) span: Span,
    }

    impl MappedSpan {
        pub(crate) fn decoded(&self) -> Decoded {
            Decoded {
                resource: Resource::decode(&*self.resource.0).unwrap(),
                scope: InstrumentationScope::decode(&*self.scope.0).unwrap(),
                span: Span::decode(&*self.span.0).unwrap(),
            }
        }
    }

    impl MappedRequest {
        /// Returns every span with its resource and scope.
        pub(crate) fn decoded(&self) -> Vec<Decoded> {
            let request = ExportTraceServiceRequest::decode(self.request.clone()).unwrap();
            let spans = request.resource_spans.into_iter().flat_map(|of_resource| {
                let resource = of_resource.resource.unwrap();
                of_resource.scope_spans.into_iter().flat_map(move |of_scope| {
                    let (resource, scope) = (resource.clone(), of_scope.scope.unwrap());
                    of_scope.spans.into_iter().map(move |span| Decoded {
                        resource: resource.clone(),
                        scope: scope.clone(),
                        span,
                    })
                })
            });
            let spans: Vec<_> = spans.collect();
            assert_eq!(spans.len() as u64, self.spans);
            spans
        }
    }

    /// Keys and values, sorted.
    pub(crate) fn sorted(attributes: &[KeyValue]) -> Vec<(&str, any_value::Value)> {
        let mut pairs: Vec<_> = attributes
            .iter()
            .map(|a| (a.key.as_str(), a.value.clone().unwrap().value.unwrap()))
            .collect();
        pairs.sort_by_key(|(key, _)| *key);
        pairs
    }

    pub(crate) fn string(text: &str) -> any_value::Value {
        any_value::Value::StringValue(text.to_owned())
    }

    /// Damages `sample` at random, and checks that `read` still writes a request from which the
    /// engine rejects no span. On a failure, proptest prints the damage and a seed that repeats it.
    pub(crate) fn check_corrupt(sample: &[u8], read: impl Fn(&[u8], &mut RequestBuilder)) {
        let mut builder = RequestBuilder::default();
        read(sample, &mut builder);
        assert!(builder.span_count() > 0 && builder.unread.spans == 0, "{:?}", builder.unread);
        let change = (any::<Index>(), 0..4_u8, any::<u8>());
        proptest!(skein_testkit::effort::proptest_cases(2_000), |(changes in vec(change, 1..6))| {
            let mut corrupt = sample.to_vec();
            for (index, kind, byte) in changes {
                let at = index.index(corrupt.len().max(1));
                match kind {
                    0 => corrupt.insert(at, byte),
                    1 if at < corrupt.len() => drop(corrupt.remove(at)),
                    2 => corrupt.truncate(at),
                    _ => corrupt.iter_mut().skip(at).take(1).for_each(|old| *old = byte),
                }
            }
            let mut builder = RequestBuilder::default();
            read(&corrupt, &mut builder);
            let MappedRequest { request, spans, .. } = builder.build();
            let summary = check(&request).unwrap();
            prop_assert_eq!((summary.spans, summary.rejected.spans()), (spans, 0));
            prop_assert!(ExportTraceServiceRequest::decode(request).is_ok());
        });
    }

    #[test]
    fn every_field_is_where_another_library_reads_it() {
        let mut mapped = MappedSpan::default();
        let mut attributes = Attributes::default();
        attributes.push("t", Value::text("x".repeat(300)));
        attributes.push("b", Value::Bool(false));
        attributes.push("i", Value::Int(-1));
        attributes.push("d", Value::Double(0.5));
        attributes.push("y", Value::Bytes(vec![1, 2].into()));
        attributes.push("", Value::text(""));
        mapped.resource_attribute("service.name", &Value::text("shop"));
        mapped.set_scope("lib", "1");
        mapped.ids(1, 2, 3);
        mapped.name("get");
        mapped.trace_state("a=b");
        mapped.kind(SpanKind::Server);
        mapped.times(5, 9);
        attributes.iter().for_each(|(key, value)| mapped.attribute(key, value));
        mapped.event(6, "e", &attributes, 7);
        mapped.link(8, 9, "s=t", &attributes, 10);
        mapped.dropped(11, 12, 13);
        mapped.status(StatusCode::Error, "why");
        let Decoded { resource, scope, span } = mapped.decoded();
        assert_eq!(sorted(&resource.attributes), [("service.name", string("shop"))]);
        assert_eq!((scope.name.as_str(), scope.version.as_str()), ("lib", "1"));
        let expected = [
            ("", string("")),
            ("b", any_value::Value::BoolValue(false)),
            ("d", any_value::Value::DoubleValue(0.5)),
            ("i", any_value::Value::IntValue(-1)),
            ("t", string(&"x".repeat(300))),
            ("y", any_value::Value::BytesValue(vec![1, 2])),
        ];
        assert_eq!(sorted(&span.attributes), expected);
        let attributes = span.attributes.clone();
        let expected = Span {
            trace_id: 1_u128.to_be_bytes().into(),
            span_id: 2_u64.to_be_bytes().into(),
            parent_span_id: 3_u64.to_be_bytes().into(),
            trace_state: "a=b".into(),
            name: "get".into(),
            kind: 2,
            start_time_unix_nano: 5,
            end_time_unix_nano: 9,
            events: vec![Event {
                time_unix_nano: 6,
                name: "e".into(),
                attributes: attributes.clone(),
                dropped_attributes_count: 7,
            }],
            links: vec![Link {
                trace_id: 8_u128.to_be_bytes().into(),
                span_id: 9_u64.to_be_bytes().into(),
                trace_state: "s=t".into(),
                attributes: attributes.clone(),
                dropped_attributes_count: 10,
                ..Link::default()
            }],
            attributes,
            dropped_attributes_count: 11,
            dropped_events_count: 12,
            dropped_links_count: 13,
            status: Some(Status { message: "why".into(), code: 2 }),
            flags: 0,
        };
        assert_eq!(span, expected);
    }

    #[test]
    fn lists_of_texts_keep_empty_ones() {
        let mut mapped = MappedSpan::default();
        mapped.attribute_of_texts("w", ["a", ""].into_iter());
        let span = mapped.decoded().span;
        let Some(any_value::Value::ArrayValue(list)) =
            span.attributes[0].value.clone().unwrap().value
        else {
            panic!("{span:?}")
        };
        let texts: Vec<_> = list.values.into_iter().map(|value| value.value.unwrap()).collect();
        assert_eq!(texts, [string("a"), string("")]);
    }

    #[test]
    fn spans_of_one_resource_and_scope_stand_together() {
        let mut builder = RequestBuilder::default();
        for (service, library, name) in
            [("a", "x", "1"), ("b", "x", "2"), ("a", "x", "3"), ("a", "y", "4"), ("a", "y", "5")]
        {
            let mut mapped = MappedSpan::default();
            mapped.resource_attribute("service.name", &Value::text(service));
            mapped.set_scope(library, "");
            mapped.name(name);
            builder.push(&mapped);
        }
        builder.leave_out(2, || "first".into());
        builder.leave_out(1, || "second".into());
        assert_eq!(builder.span_count(), 5);
        let MappedRequest { request, spans, unread } = builder.build();
        assert_eq!((spans, unread), (5, Unread { spans: 3, first: "first".into() }));
        let request = ExportTraceServiceRequest::decode(request).unwrap();
        let names: Vec<Vec<String>> = request
            .resource_spans
            .into_iter()
            .flat_map(|resource| resource.scope_spans)
            .map(|scope| scope.spans.into_iter().map(|span| span.name).collect())
            .collect();
        assert_eq!(names, [vec!["1", "3"], vec!["2"], vec!["4", "5"]]);
    }
}
