//! Measures the memory of spans as OTLP messages.

use skein_proto::otlp::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::{ResourceSpans, ScopeSpans, Span, span},
};

/// The approximate overhead of an allocation.
const ALLOCATION_BYTES: usize = 16;

/// Returns the memory of a trace. Cost: some ten nanoseconds per span and attribute.
pub fn trace_bytes(trace: &[ResourceSpans]) -> usize {
    trace.iter().map(resource_bytes).sum()
}

/// Returns the memory of a resource with its scopes and spans.
pub(super) fn resource_bytes(spans: &ResourceSpans) -> usize {
    size_of::<ResourceSpans>()
        + allocated(spans.schema_url.capacity())
        + spans.resource.as_ref().map_or(0, |resource| attributes_bytes(&resource.attributes))
        + spans.scope_spans.iter().map(scope_bytes).sum::<usize>()
}

/// Returns the memory of a scope with its spans.
pub(super) fn scope_bytes(spans: &ScopeSpans) -> usize {
    let own = spans.scope.as_ref().map_or(0, |scope| {
        allocated(scope.name.capacity())
            + allocated(scope.version.capacity())
            + attributes_bytes(&scope.attributes)
    });
    size_of::<ScopeSpans>()
        + own
        + allocated(spans.schema_url.capacity())
        + spans.spans.capacity() * size_of::<Span>()
        + spans.spans.iter().map(span_bytes).sum::<usize>()
}

/// Returns the heap memory of a span, without the message itself.
pub(super) fn span_bytes(span: &Span) -> usize {
    let event = |event: &span::Event| {
        size_of::<span::Event>()
            + allocated(event.name.capacity())
            + attributes_bytes(&event.attributes)
    };
    let link = |link: &span::Link| {
        let ids = allocated(link.trace_id.capacity())
            + allocated(link.span_id.capacity())
            + allocated(link.trace_state.capacity());
        size_of::<span::Link>() + ids + attributes_bytes(&link.attributes)
    };
    [span.trace_id.capacity(), span.span_id.capacity(), span.parent_span_id.capacity()]
        .into_iter()
        .map(allocated)
        .sum::<usize>()
        + allocated(span.name.capacity())
        + allocated(span.trace_state.capacity())
        + span.status.as_ref().map_or(0, |status| allocated(status.message.capacity()))
        + attributes_bytes(&span.attributes)
        + span.events.iter().map(event).sum::<usize>()
        + span.links.iter().map(link).sum::<usize>()
}

fn attributes_bytes(attributes: &Vec<KeyValue>) -> usize {
    let own = |attribute: &KeyValue| {
        allocated(attribute.key.capacity()) + attribute.value.as_ref().map_or(0, value_bytes)
    };
    attributes.capacity() * size_of::<KeyValue>() + attributes.iter().map(own).sum::<usize>()
}

fn value_bytes(value: &AnyValue) -> usize {
    match &value.value {
        Some(Value::StringValue(text)) => allocated(text.capacity()),
        Some(Value::BytesValue(bytes)) => allocated(bytes.capacity()),
        Some(Value::ArrayValue(list)) => {
            list.values.iter().map(|value| size_of::<AnyValue>() + value_bytes(value)).sum()
        }
        Some(Value::KvlistValue(list)) => attributes_bytes(&list.values),
        _ => 0,
    }
}

/// Returns the memory of an allocation. Empty strings and lists have none.
fn allocated(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { bytes + ALLOCATION_BYTES }
}
