//! Why a span failed, in a few words.

use skein_base::conventions::{GRPC_STATUS, HTTP_STATUS, RPC_STATUS};
use skein_proto::otlp::{
    common::v1::KeyValue,
    trace::v1::{Span, span::Event},
};

use super::{logs, picture::shown};

/// Attributes with the status code of a call, each with the words that stand before its value.
const CODES: [(&[&str], &str); 6] = [
    (&HTTP_STATUS, "HTTP "),
    (&[GRPC_STATUS], "gRPC "),
    (&RPC_STATUS, "RPC "),
    (&["db.response.status_code"], "database code "),
    (&["process.exit.code"], "exit code "),
    (&["error.type"], ""),
];

/// The names of gRPC's status codes, by number.
const GRPC_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Returns the status message of a span, or else the exception that it recorded, or else its status
/// code.
pub(super) fn reason(span: &Span) -> Option<String> {
    let message = span.status.as_ref().map_or("", |status| status.message.trim());
    if !message.is_empty() {
        return Some(message.to_owned());
    }
    // Logged exceptions have a line of their own, and may have been caught.
    let mut own = span.events.iter().rev().filter(|event| !logs::is_record(event));
    own.find_map(exception).or_else(|| code(span))
}

pub(super) fn text_of(attributes: &[KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    Some(shown(found.value.as_ref())).filter(|text| !text.is_empty())
}

/// Returns the type and the message of an event's exception. The event may have any name, such as
/// `http.client.request.exception`.
pub(super) fn exception(event: &Event) -> Option<String> {
    let text = |key: &str| text_of(&event.attributes, key);
    match (text("exception.type"), text("exception.message")) {
        (Some(kind), Some(message)) => Some(format!("{kind}: {message}")),
        (kind, message) => kind.or(message),
    }
}

fn code(span: &Span) -> Option<String> {
    CODES.iter().find_map(|(keys, words)| {
        let code = keys.iter().find_map(|key| text_of(&span.attributes, key))?;
        let number = code.parse::<usize>().ok();
        // A call of gRPC fails with the HTTP code 200, so a later attribute has the reason.
        if *words == "HTTP " && number.is_some_and(|number| (200..300).contains(&number)) {
            return None;
        }
        let name =
            number.and_then(|number| GRPC_NAMES.get(number)).filter(|_| *keys == [GRPC_STATUS]);
        Some(format!("{words}{}", name.map_or(code.as_str(), |name| *name)))
    })
}

/// Returns true if a span has recorded where in the code it failed.
pub(super) fn has_stack_trace(span: &Span) -> bool {
    let mut attributes = span.events.iter().flat_map(|event| &event.attributes);
    attributes.any(|attribute| attribute.key == "exception.stacktrace")
}
