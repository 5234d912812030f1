//! Why a span failed, in a few words.

use skein_base::failures::Reason;
use skein_proto::otlp::{
    common::v1::KeyValue,
    trace::v1::{Span, span::Event},
};

use super::{logs, picture::shown};

/// Returns the [`Reason`] of a failed span.
pub(super) fn reason(span: &Span) -> Option<String> {
    let message = span.status.as_ref().map_or("", |status| status.message.as_str());
    // Log records have a line of their own.
    let own = span.events.iter().filter(|event| !logs::is_record(event));
    let events = own.map(|event| move |key: &str| text_of(&event.attributes, key));
    let reason = Reason::of(message, events, |key: &str| text_of(&span.attributes, key))?;
    Some(reason.to_string())
}

pub(super) fn text_of(attributes: &[KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    Some(shown(found.value.as_ref())).filter(|text| !text.is_empty())
}

/// Returns the type and the message of an event's exception.
pub(super) fn exception(event: &Event) -> Option<String> {
    let exception = Reason::of_exception(|key: &str| text_of(&event.attributes, key))?;
    Some(exception.to_string())
}

/// Returns true if a span has recorded where in the code it failed.
pub(super) fn has_stack_trace(span: &Span) -> bool {
    let mut attributes = span.events.iter().flat_map(|event| &event.attributes);
    attributes.any(|attribute| attribute.key == "exception.stacktrace")
}
