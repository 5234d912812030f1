//! Decodes OTLP requests into columns, in one pass over the protobuf bytes and without an object
//! per span.
//!
//! A request passes here three times at most:
//!
//! 1. [`check`] reads it and stores nothing.
//! 2. If some spans have impossible ids, [`without_rejected`] copies the request without them
//!    before it is logged.
//! 3. After the request was written to the log, [`decode`] appends its spans to a [`SpanBuilder`].
//!
//! The check comes first so that decoding cannot fail: a logged request never has to be taken back.

use std::fmt;

use crate::{
    builder::{SpanBuilder, SpanFields},
    otlp::wire::{
        Field, Fields, KeyValue, WireError, check_any_value, usual_attribute, write_bytes_field,
        write_varint,
    },
};

/// The counts of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestSummary {
    /// The number of valid spans.
    pub spans: u64,
    /// The number of spans with impossible ids. All other counts leave them out.
    pub rejected: Rejected,
    /// The number of runs of consecutive spans with the same trace id. This is the number of traces
    /// if the spans of each trace come one after another. Otherwise it is higher.
    pub trace_runs: u64,
    /// The start of the earliest span.
    pub start_unix_nano_min: u64,
    /// True if a span names its trace id more than once. Then the last one counts.
    pub repeats_trace_ids: bool,
}

/// Counts the spans that cannot be stored because of their ids. Ids of zeros are among them: with
/// such ids, many different spans would look like one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rejected {
    /// Spans whose trace id is all zeros or not 16 bytes long.
    pub trace_ids: u64,
    /// Spans whose own id is all zeros or not 8 bytes long, or whose parent id has a wrong length.
    pub span_ids: u64,
    /// Spans that start or end beyond the tenant's `creation_grace_period`.
    pub in_future: u64,
    /// The fault of the first such span.
    pub first: Option<DecodeError>,
}

impl Rejected {
    /// Returns the number of rejected spans.
    pub fn spans(&self) -> u64 {
        self.trace_ids + self.span_ids + self.in_future
    }

    /// Returns true if no span was rejected.
    pub fn is_empty(&self) -> bool {
        self.spans() == 0
    }

    fn add(&mut self, error: DecodeError) {
        match error {
            DecodeError::TraceId { .. } => self.trace_ids += 1,
            _ => self.span_ids += 1,
        }
        self.first.get_or_insert(error);
    }
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { trace_ids, span_ids, in_future, first } = self;
        write!(
            f,
            "spans rejected: {} ({trace_ids} with an invalid trace id, {span_ids} with an invalid span id",
            self.spans()
        )?;
        if *in_future > 0 {
            write!(f, ", {in_future} further in the future than ingestion.creation_grace_period")?;
        }
        f.write_str(")")?;
        first.iter().try_for_each(|first| write!(f, ": {first}"))
    }
}

/// The reason why a request or a span is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecodeError {
    /// The bytes are not an OTLP request.
    Wire(WireError),
    /// A trace id is all zeros or not 16 bytes long.
    TraceId {
        /// The length of the id in bits.
        bits: usize,
    },
    /// A span id is all zeros or not 8 bytes long, or a parent id has a wrong length.
    SpanId {
        /// The length of the id in bits.
        bits: usize,
    },
}

impl DecodeError {
    const ZERO_TRACE_ID: Self = Self::TraceId { bits: 128 };
    const ZERO_SPAN_ID: Self = Self::SpanId { bits: 64 };
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wire(error) => {
                write!(f, "request is not an OTLP ExportTraceServiceRequest: {error}")
            }
            Self::TraceId { bits } => {
                write!(f, "trace ids must be 128 bit and not all zero, received {bits} bits")
            }
            Self::SpanId { bits } => {
                write!(f, "span ids must be 64 bit and not all zero, received {bits} bits")
            }
        }
    }
}

impl std::error::Error for DecodeError {}

impl From<WireError> for DecodeError {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

/// Checks a request down to its last value. Cost: some 100 to 200 ns per span, no allocation.
/// Errors: the first fault. Impossible ids of single spans are counted instead. But if no span is
/// valid and the first one has an id of a wrong length, the client does not speak OTLP, and the
/// whole request is refused.
pub fn check(request: &[u8]) -> Result<RequestSummary, DecodeError> {
    let mut checker = Checker::default();
    walk_request(request, &mut checker)?;
    let summary = checker.summary;
    match summary.rejected.first {
        Some(error)
            if summary.spans == 0
                && ![DecodeError::ZERO_TRACE_ID, DecodeError::ZERO_SPAN_ID].contains(&error) =>
        {
            Err(error)
        }
        _ => Ok(summary),
    }
}

/// Appends the spans of a request to `builder`. [`check`] must have accepted the request without
/// rejecting any span. Ids of zeros are accepted here because old logs have them. Errors: those of
/// [`check`], and ids of a wrong length. Spans before the error stay in the builder.
pub fn decode(request: &[u8], builder: &mut SpanBuilder) -> Result<(), DecodeError> {
    walk_request(request, &mut Decoder { builder, resource: 0, scope: 0 })
}

/// Copies a request without the spans that [`check`] rejected. Errors: those of [`check`].
pub fn without_rejected(request: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut kept = Vec::with_capacity(request.len());
    copy_kept(&mut kept, request, &SPANS_PATH, &mut |span| {
        let mut checker = Checker::default();
        walk_span(span, &mut checker)?;
        Ok(checker.summary.spans == 1)
    })?;
    Ok(kept)
}

/// Copies a request without the spans that start or end after `latest_unix_nano`, and counts those.
/// Errors: those of [`check`].
pub(crate) fn without_later_spans(
    request: &[u8],
    latest_unix_nano: u64,
) -> Result<(Vec<u8>, u64), DecodeError> {
    const START_AND_END_FIELDS: [u32; 2] = [7, 8];
    let mut kept = Vec::with_capacity(request.len());
    let mut later = 0;
    copy_kept(&mut kept, request, &SPANS_PATH, &mut |span| {
        let mut fields = Fields::new(span);
        while let Some((number, field)) = fields.next_field()? {
            if START_AND_END_FIELDS.contains(&number) && field.fixed64()? > latest_unix_nano {
                later += 1;
                return Ok(false);
            }
        }
        Ok(true)
    })?;
    Ok((kept, later))
}

/// The field numbers that lead from a request to its spans.
const SPANS_PATH: [u32; 3] = [1, 2, 2];

/// Decides whether a `Span` message is kept.
type KeepSpan<'a> = dyn FnMut(&[u8]) -> Result<bool, DecodeError> + 'a;

fn copy_kept(
    out: &mut Vec<u8>,
    message: &[u8],
    path: &[u32],
    keep: &mut KeepSpan<'_>,
) -> Result<(), DecodeError> {
    let Some((&next, path)) = path.split_first() else { return Ok(()) };
    let mut fields = Fields::new(message);
    while let Some((number, field)) = fields.next_field()? {
        match field {
            Field::Bytes(span) if number == next && path.is_empty() => {
                if keep(span)? {
                    write_bytes_field(out, number, span);
                }
            }
            Field::Bytes(inner) if number == next => {
                let mut kept = Vec::with_capacity(inner.len());
                copy_kept(&mut kept, inner, path, keep)?;
                write_bytes_field(out, number, &kept);
            }
            field => write_field(out, number, field),
        }
    }
    Ok(())
}

/// Receives the parts of a request. For each resource and scope, `resource` and `scope` are called
/// first. For each span follow `begin_span`, its attributes, events and links in any order, and
/// finally `span`.
pub trait Visitor {
    /// If this is false, [`Visitor::scope`] is never called. This saves one pass over the fields of
    /// each `ScopeSpans` message.
    const READS_SCOPES: bool = true;

    /// Receives the message of a resource, if one was sent, and its schema URL.
    fn resource(&mut self, message: Option<&[u8]>, schema_url: &[u8]) -> Result<(), WireError>;
    /// Receives the message of a scope, if one was sent, and its schema URL.
    fn scope(&mut self, message: Option<&[u8]>, schema_url: &[u8]) -> Result<(), WireError>;
    /// Starts a span.
    fn begin_span(&mut self);
    /// Receives an attribute of the span, a `KeyValue` message.
    fn attribute(&mut self, message: &[u8]) -> Result<(), WireError>;
    /// Receives an event of the span as a message.
    fn event(&mut self, message: &[u8]) -> Result<(), WireError>;
    /// Receives a link of the span as a message.
    fn link(&mut self, message: &[u8]) -> Result<(), WireError>;
    /// Receives the whole message of the span, just before [`Visitor::span`].
    #[inline]
    fn message(&mut self, _message: &[u8], _fields: &mut SpanFields<'_>) -> Result<(), WireError> {
        Ok(())
    }
    /// Receives the other fields of the span and ends it.
    fn span(&mut self, fields: &SpanFields<'_>);
    /// Receives the error of a span whose ids have a wrong length. Called instead of
    /// [`Visitor::span`].
    fn reject(&mut self, error: DecodeError) -> Result<(), DecodeError>;
}

/// Gives the parts of a request to `visitor`. Errors: the first thing that is wrong with the
/// request, or the error of `visitor`.
pub fn walk_request<V: Visitor>(request: &[u8], visitor: &mut V) -> Result<(), DecodeError> {
    let mut fields = Fields::new(request);
    while let Some((number, field)) = fields.next_field()? {
        if number == 1 {
            walk_resource_spans(field.bytes()?, visitor)?;
        }
    }
    Ok(())
}

/// Returns the message in field 1 and the text in field 3 of a `ResourceSpans` or `ScopeSpans`.
/// Protobuf allows both to come after the spans, so they are read first. It also allows field 1 in
/// several parts; these are joined in `scratch`, since concatenated messages are merged messages.
fn shared_parts<'a>(
    message: &'a [u8],
    scratch: &'a mut Vec<u8>,
) -> Result<(Option<&'a [u8]>, &'a [u8]), WireError> {
    let (mut first, mut parts, mut schema_url) = (None, 0, &[][..]);
    let mut fields = Fields::new(message);
    while let Some((number, field)) = fields.next_field()? {
        match number {
            1 => {
                parts += 1;
                if parts > 1 {
                    if let (2, Some(first)) = (parts, first) {
                        scratch.extend_from_slice(first);
                    }
                    scratch.extend_from_slice(field.bytes()?);
                } else {
                    first = Some(field.bytes()?);
                }
            }
            3 => schema_url = field.bytes()?,
            _ => {}
        }
    }
    Ok((if parts > 1 { Some(scratch) } else { first }, schema_url))
}

fn walk_resource_spans<V: Visitor>(message: &[u8], visitor: &mut V) -> Result<(), DecodeError> {
    let mut scratch = Vec::new();
    let (resource, schema_url) = shared_parts(message, &mut scratch)?;
    visitor.resource(resource, schema_url)?;
    let mut fields = Fields::new(message);
    while let Some((number, field)) = fields.next_field()? {
        if number == 2 {
            walk_scope_spans(field.bytes()?, visitor)?;
        }
    }
    Ok(())
}

fn walk_scope_spans<V: Visitor>(message: &[u8], visitor: &mut V) -> Result<(), DecodeError> {
    if V::READS_SCOPES {
        let mut scratch = Vec::new();
        let (scope, schema_url) = shared_parts(message, &mut scratch)?;
        visitor.scope(scope, schema_url)?;
    }
    let mut fields = Fields::new(message);
    while let Some((number, field)) = fields.next_field()? {
        if number == 2 {
            walk_span(field.bytes()?, visitor)?;
        }
    }
    Ok(())
}

#[inline]
fn walk_span<V: Visitor>(message: &[u8], visitor: &mut V) -> Result<(), DecodeError> {
    let mut span = SpanFields { wire_bytes: message.len(), ..SpanFields::default() };
    let (mut trace_id, mut span_id): (&[u8], &[u8]) = (&[], &[]);
    let mut parent_id: &[u8] = &[];
    let (mut trace_ids, mut has_status) = (0, false);
    visitor.begin_span();
    let mut fields = Fields::new(message);
    while let Some((number, field)) = fields.next_field()? {
        match number {
            1 => {
                trace_ids += 1;
                trace_id = field.bytes()?;
            }
            2 => span_id = field.bytes()?,
            3 => span.trace_state = field.bytes()?,
            4 => parent_id = field.bytes()?,
            5 => span.name = field.bytes()?,
            6 => span.kind = field.varint()? as i32,
            7 => span.start_unix_nano = field.fixed64()?,
            8 => span.end_unix_nano = field.fixed64()?,
            9 => visitor.attribute(field.bytes()?)?,
            10 => span.dropped_attributes = field.varint()? as u32,
            11 => visitor.event(field.bytes()?)?,
            12 => span.dropped_events = field.varint()? as u32,
            13 => visitor.link(field.bytes()?)?,
            14 => span.dropped_links = field.varint()? as u32,
            15 => {
                has_status = true;
                walk_status(field.bytes()?, &mut span)?;
            }
            16 => span.flags = field.fixed32()?,
            _ => {}
        }
    }
    match trace_id.try_into() {
        Ok(trace_id) => span.trace_id = trace_id,
        Err(_) => return visitor.reject(DecodeError::TraceId { bits: trace_id.len() * 8 }),
    }
    match span_id.try_into() {
        Ok(span_id) => span.span_id = span_id,
        Err(_) => return visitor.reject(DecodeError::SpanId { bits: span_id.len() * 8 }),
    }
    if !parent_id.is_empty() {
        match parent_id.try_into() {
            Ok(parent_id) => span.parent_span_id = parent_id,
            Err(_) => return visitor.reject(DecodeError::SpanId { bits: parent_id.len() * 8 }),
        }
        span.parent_is_zero = span.parent_span_id == [0; 8];
    }
    span.repeats_trace_id = trace_ids > 1;
    span.has_empty_status = has_status && span.status_code == 0 && span.status_message.is_empty();
    visitor.message(message, &mut span)?;
    visitor.span(&span);
    Ok(())
}

fn walk_status<'a>(message: &'a [u8], span: &mut SpanFields<'a>) -> Result<(), WireError> {
    let mut fields = Fields::new(message);
    while let Some((number, field)) = fields.next_field()? {
        match number {
            2 => span.status_message = field.bytes()?,
            3 => span.status_code = field.varint()? as i32,
            _ => {}
        }
    }
    Ok(())
}

struct Checker {
    summary: RequestSummary,
    /// The trace id of the last valid span. All zeros before the first one.
    last_trace: [u8; 16],
}

impl Default for Checker {
    fn default() -> Self {
        Self {
            summary: RequestSummary { start_unix_nano_min: u64::MAX, ..RequestSummary::default() },
            last_trace: [0; 16],
        }
    }
}

#[inline]
fn check_key_value(message: &[u8]) -> Result<(), WireError> {
    if usual_attribute(message).is_some() { Ok(()) } else { check_unusual_key_value(message) }
}

fn check_unusual_key_value(message: &[u8]) -> Result<(), WireError> {
    match KeyValue::parse(message)?.value {
        Some(value) => check_any_value(value, 0),
        None => Ok(()),
    }
}

/// Checks the `KeyValue` messages in field `number` of `message` and the framing of all other
/// fields.
fn check_attributes(message: &[u8], number: u32) -> Result<(), WireError> {
    let mut fields = Fields::new(message);
    while let Some((at, field)) = fields.next_field()? {
        if at == number {
            check_key_value(field.bytes()?)?;
        }
    }
    Ok(())
}

impl Visitor for Checker {
    fn resource(&mut self, message: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        check_attributes(message.unwrap_or_default(), 1)
    }

    fn scope(&mut self, message: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        check_attributes(message.unwrap_or_default(), 3)
    }

    fn begin_span(&mut self) {}

    #[inline]
    fn attribute(&mut self, message: &[u8]) -> Result<(), WireError> {
        check_key_value(message)
    }

    fn event(&mut self, message: &[u8]) -> Result<(), WireError> {
        let mut fields = Fields::new(message);
        while let Some((number, field)) = fields.next_field()? {
            match number {
                1 => drop(field.fixed64()?),
                2 => drop(field.bytes()?),
                3 => check_key_value(field.bytes()?)?,
                4 => drop(field.varint()?),
                _ => {}
            }
        }
        Ok(())
    }

    fn link(&mut self, message: &[u8]) -> Result<(), WireError> {
        let mut fields = Fields::new(message);
        while let Some((number, field)) = fields.next_field()? {
            match number {
                1..=3 => drop(field.bytes()?),
                4 => check_key_value(field.bytes()?)?,
                5 => drop(field.varint()?),
                6 => drop(field.fixed32()?),
                _ => {}
            }
        }
        Ok(())
    }

    #[inline]
    fn span(&mut self, fields: &SpanFields<'_>) {
        let summary = &mut self.summary;
        let begins_run = summary.spans == 0 || fields.trace_id != self.last_trace;
        // A stored trace id is never all zeros. So only the first span of a run needs this check.
        if begins_run && fields.trace_id == [0; 16] {
            return summary.rejected.add(DecodeError::ZERO_TRACE_ID);
        }
        if fields.span_id == [0; 8] {
            return summary.rejected.add(DecodeError::ZERO_SPAN_ID);
        }
        summary.trace_runs += u64::from(begins_run);
        summary.repeats_trace_ids |= fields.repeats_trace_id;
        summary.spans += 1;
        summary.start_unix_nano_min = summary.start_unix_nano_min.min(fields.start_unix_nano);
        self.last_trace = fields.trace_id;
    }

    fn reject(&mut self, error: DecodeError) -> Result<(), DecodeError> {
        self.summary.rejected.add(error);
        Ok(())
    }
}

struct Decoder<'a> {
    builder: &'a mut SpanBuilder,
    resource: u32,
    scope: u32,
}

impl Visitor for Decoder<'_> {
    fn resource(&mut self, message: Option<&[u8]>, schema_url: &[u8]) -> Result<(), WireError> {
        self.resource = self.builder.resource(message, schema_url);
        Ok(())
    }

    fn scope(&mut self, message: Option<&[u8]>, schema_url: &[u8]) -> Result<(), WireError> {
        self.scope = self.builder.scope(message, schema_url);
        Ok(())
    }

    #[inline]
    fn begin_span(&mut self) {
        self.builder.begin_span();
    }

    #[inline]
    fn attribute(&mut self, message: &[u8]) -> Result<(), WireError> {
        self.builder.attribute(message)
    }

    fn event(&mut self, message: &[u8]) -> Result<(), WireError> {
        let (mut time, mut name, mut dropped) = (0, &[][..], 0);
        self.builder.begin_event();
        let mut fields = Fields::new(message);
        while let Some((number, field)) = fields.next_field()? {
            match number {
                1 => time = field.fixed64()?,
                2 => name = field.bytes()?,
                3 => self.builder.event_attribute(field.bytes()?)?,
                4 => dropped = field.varint()? as u32,
                _ => {}
            }
        }
        self.builder.finish_event(time, name, dropped);
        Ok(())
    }

    #[inline]
    fn message(&mut self, message: &[u8], fields: &mut SpanFields<'_>) -> Result<(), WireError> {
        self.builder.attach_to_open_span(message, fields)
    }

    fn link(&mut self, message: &[u8]) -> Result<(), WireError> {
        let (mut trace_id, mut span_id): (&[u8], &[u8]) = (&[], &[]);
        let mut fields = Fields::new(message);
        while let Some((number, field)) = fields.next_field()? {
            match number {
                1 => trace_id = field.bytes()?,
                2 => span_id = field.bytes()?,
                _ => {}
            }
        }
        let usual_trace_id: Option<[u8; 16]> = trace_id.try_into().ok();
        let usual_span_id: Option<[u8; 8]> = span_id.try_into().ok();
        self.builder.link(
            usual_trace_id.unwrap_or_default(),
            usual_span_id.unwrap_or_default(),
            |out| {
                if usual_trace_id.is_none() {
                    write_bytes_field(out, 1, trace_id);
                }
                if usual_span_id.is_none() {
                    write_bytes_field(out, 2, span_id);
                }
                copy_fields_after(out, message, 2);
            },
        );
        Ok(())
    }

    #[inline]
    fn span(&mut self, fields: &SpanFields<'_>) {
        self.builder.finish_span(self.resource, self.scope, fields);
    }

    fn reject(&mut self, error: DecodeError) -> Result<(), DecodeError> {
        Err(error)
    }
}

/// Copies the fields of `message` whose number is above `number`.
fn copy_fields_after(out: &mut Vec<u8>, message: &[u8], number: u32) {
    let mut fields = Fields::new(message);
    while let Ok(Some((at, field))) = fields.next_field() {
        if at > number {
            write_field(out, at, field);
        }
    }
}

fn write_field(out: &mut Vec<u8>, number: u32, field: Field<'_>) {
    let tag = u64::from(number) << 3;
    match field {
        Field::Varint(value) => {
            write_varint(out, tag);
            write_varint(out, value);
        }
        Field::Fixed64(value) => {
            write_varint(out, tag | 1);
            out.extend_from_slice(&value.to_le_bytes());
        }
        Field::Bytes(bytes) => write_bytes_field(out, number, bytes),
        Field::Fixed32(value) => {
            write_varint(out, tag | 5);
            out.extend_from_slice(&value.to_le_bytes());
        }
    }
}
