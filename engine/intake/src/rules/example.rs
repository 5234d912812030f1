//! Describes a change of a rule for people.

use serde::{Deserialize, Serialize};
use skein_spans::{otlp::wire::Field, pool::utf8};

use super::edits::entries;

/// An excerpt begins this many bytes before the first change.
const CONTEXT_BYTES: usize = 30;
const EXCERPT_BYTES_MAX: usize = 120;

/// One change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Example {
    /// The trace in hexadecimal. Empty for a change of a resource or a scope.
    pub trace_id: String,
    /// The name of the changed attribute or intrinsic.
    pub field: String,
    /// The part of the value that has changed.
    pub before: String,
    /// The text that replaces `before`. None if the value or its span is dropped.
    pub after: Option<String>,
}

impl Example {
    /// Describes a change in the encoded `span`.
    pub(super) fn new(span: &[u8], field: String, before: &[u8], after: Option<&[u8]>) -> Self {
        let before = utf8(before);
        let after = after.map(utf8);
        let pairs = before.bytes().zip(after.as_deref().unwrap_or_default().bytes());
        let start = pairs.take_while(|(old, new)| old == new).count().saturating_sub(CONTEXT_BYTES);
        Self {
            trace_id: hex::encode(bytes_in(span, 1)),
            field,
            before: excerpt(&before, start),
            after: after.map(|after| excerpt(&after, start)),
        }
    }
}

/// Returns the content of the length-delimited field `number`, or nothing.
pub(super) fn bytes_in(message: &[u8], number: u32) -> &[u8] {
    let own = entries(message).map_while(Result::ok).filter(|entry| entry.number == number);
    match own.last().map(|entry| entry.field) {
        Some(Field::Bytes(content)) => content,
        _ => &[],
    }
}

fn excerpt(text: &str, start: usize) -> String {
    let start = text.floor_char_boundary(start);
    let end = text.floor_char_boundary(start + EXCERPT_BYTES_MAX);
    let before = if start > 0 { "…" } else { "" };
    let after = if end < text.len() { "…" } else { "" };
    format!("{before}{}{after}", &text[start..end])
}
