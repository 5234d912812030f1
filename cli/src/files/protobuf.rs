//! Looks into protobuf messages: whether they have spans, and what else they may be.

use bytes::{Buf, Bytes};
use prost::{Message, encoding::WireType};
use skein_proto::{
    otlp::{collector::trace::v1::ExportTraceServiceRequest, trace::v1::TracesData},
    tempo::TraceByIdResponse,
};

/// The fields from a request to its spans: resource spans, scope spans, spans. Metrics and logs lie
/// under the same numbers.
const PATH_TO_SPANS: [u32; 3] = [1, 2, 2];

/// The format name that [`request`] reports for a request with log records.
pub(super) const LOGS: &str = "OTLP logs";

/// Returns the number of spans in a request, without decoding it.
pub fn span_count(request: &[u8]) -> u64 {
    let mut count = 0;
    visit(request, &PATH_TO_SPANS, &mut |_| count += 1);
    count
}

/// Returns true if `request` has spans, all with ids of the right length.
pub(super) fn has_whole_spans(request: &[u8]) -> bool {
    let (mut spans, mut with_ids) = (0, 0);
    visit(request, &PATH_TO_SPANS, &mut |span| {
        spans += 1;
        with_ids += u64::from(has_ids(span));
    });
    spans > 0 && spans == with_ids
}

/// Returns the request in `message`, which is a request or the answer to a query for one trace.
/// Errors: a text that says what `message` looks like.
pub(super) fn request(message: Bytes) -> Result<Bytes, &'static str> {
    if has_whole_spans(&message) {
        return Ok(message);
    }
    // Tempo's answer holds the trace one level deeper.
    let of_answer = TraceByIdResponse::decode(message.clone()).ok().and_then(|answer| answer.trace);
    if let Some(trace) = of_answer.filter(|trace| {
        trace.resource_spans.iter().any(|resource| !resource.scope_spans.is_empty())
    }) {
        return Ok(TracesData { resource_spans: trace.resource_spans }.encode_to_vec().into());
    }
    match ExportTraceServiceRequest::decode(message.clone()) {
        // The spans have ids of a wrong length. Send them anyway: the server answers what it does
        // with them.
        Ok(_) if span_count(&message) > 0 => Ok(message),
        Ok(_) => Err("an OTLP request or a trace without spans"),
        Err(_) => Err(likeness(&message)),
    }
}

/// Calls `each` with the messages at the end of `path`. Stops without an error if `message` is not
/// valid protobuf.
fn visit(message: &[u8], path: &[u32], each: &mut dyn FnMut(&[u8])) {
    let Some((wanted, deeper)) = path.split_first() else { return each(message) };
    let mut rest = message;
    while let Some((field, wire_type, content)) = next_field(&mut rest) {
        if field == *wanted && wire_type == WireType::LengthDelimited {
            visit(content, deeper, each);
        }
    }
}

/// Takes a field off the front of `message`: its number, its type and, if it has a length, its
/// content.
fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, WireType, &'a [u8])> {
    if message.is_empty() {
        return None;
    }
    let (field, wire_type) = prost::encoding::decode_key(message).ok()?;
    let length = match wire_type {
        WireType::Varint => prost::encoding::decode_varint(message).map(|_| 0).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::LengthDelimited => prost::encoding::decode_varint(message).ok()? as usize,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    let content = message.get(..length)?;
    message.advance(length);
    Some((field, wire_type, content))
}

/// Returns true if a span begins with ids of the right length, as every encoder writes them.
fn has_ids(mut span: &[u8]) -> bool {
    let is_id = |span: &mut &[u8], number: u32, length: usize| {
        next_field(span).is_some_and(|(field, wire_type, id)| {
            field == number && wire_type == WireType::LengthDelimited && id.len() == length
        })
    };
    is_id(&mut span, 1, 16) && is_id(&mut span, 2, 8)
}

/// Describes a message that is not a request with spans. Metrics begin with a name, and log records
/// with a time.
fn likeness(message: &[u8]) -> &'static str {
    let mut likeness = "a binary file of an unknown kind";
    visit(message, &PATH_TO_SPANS, &mut |mut item| match next_field(&mut item) {
        Some((1, WireType::LengthDelimited, _)) => likeness = "OTLP metrics",
        Some((1 | 11, WireType::SixtyFourBit, _)) => likeness = LOGS,
        _ => {}
    });
    likeness
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_proto::{
        otlp::trace::v1::{ResourceSpans, ScopeSpans, Span},
        tempo::Trace,
    };

    use super::*;

    fn resource_spans(ids: &[u8]) -> Vec<ResourceSpans> {
        let span = |id: &u8| Span {
            trace_id: vec![1; 16],
            span_id: vec![*id; 8],
            start_time_unix_nano: 5,
            ..Span::default()
        };
        let scope_spans = vec![
            ScopeSpans { spans: ids.iter().map(span).collect(), ..ScopeSpans::default() },
            ScopeSpans::default(),
        ];
        vec![ResourceSpans { scope_spans, ..ResourceSpans::default() }]
    }

    /// Returns a message with one field per item, of a number and a content.
    fn message(fields: &[(u8, &[u8])]) -> Vec<u8> {
        fields
            .iter()
            .flat_map(|(number, content)| {
                [&[number << 3 | 2, content.len() as u8], *content].concat()
            })
            .collect()
    }

    #[test]
    fn requests_and_answers_of_tempo_give_the_same_request() {
        let expected: Bytes =
            ExportTraceServiceRequest { resource_spans: resource_spans(&[1, 2, 3]) }
                .encode_to_vec()
                .into();
        assert_eq!(span_count(&expected), 3);
        assert_eq!(request(expected.clone()), Ok(expected.clone()));
        let answer = TraceByIdResponse {
            trace: Some(Trace { resource_spans: resource_spans(&[1, 2, 3]) }),
            ..TraceByIdResponse::default()
        };
        assert_eq!(request(answer.encode_to_vec().into()), Ok(expected));
    }

    #[test]
    fn other_messages_are_named() {
        let check =
            |bytes: Vec<u8>, likeness: &str| assert_eq!(request(bytes.into()), Err(likeness));
        let scoped = |item: &[u8]| message(&[(1, &message(&[(2, &message(&[(2, item)]))]))]);
        // A metric with a name and a sum; a log record with a time and a text.
        check(scoped(&message(&[(1, b"http.requests"), (7, b"\x10\x02")])), "OTLP metrics");
        check(
            scoped(&[&[1 << 3 | 1][..], &[7; 8], &message(&[(5, b"\x0A\x01x")])].concat()),
            "OTLP logs",
        );
        check(Vec::new(), "an OTLP request or a trace without spans");
        check(vec![0xFF; 9], "a binary file of an unknown kind");
    }
}
