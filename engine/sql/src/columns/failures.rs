//! The columns behind `failure('part')`: the [reason](skein_base::failures) of each failed span.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, BooleanBufferBuilder, StringViewBuilder},
    buffer::BooleanBuffer,
};
use serde::{Deserialize, Serialize};
use skein_base::{
    error::Result,
    failures::{Code, EVENT_KEYS, EXCEPTION_TYPE, Reason},
    messages::{pattern_of, without_ids},
};
use skein_eval::{ColumnNeeds, Frame, vector::Vector};
use skein_source::SourceRef;
use skein_spans::value::Value;
use skein_traceql::{AttributeScope, FieldRef, Intrinsic, Status, quoted};

use super::{
    Selection,
    attribute_texts::{Attributes, any_equal, field, text_at},
};

const STATUS: FieldRef = FieldRef::Intrinsic(Intrinsic::Status);
const MESSAGE: FieldRef = FieldRef::Intrinsic(Intrinsic::StatusMessage);

/// The argument of `failure()`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailurePart {
    /// The message, or else the code.
    Reason,
    /// The text of the status, of an exception or of a logged error.
    Message,
    /// The status code, even if there is a message.
    Code,
    /// The TraceQL condition for the spans with this reason.
    Condition,
    /// The reason without its ids.
    MaskedReason,
    /// The TraceQL condition for the spans whose reasons differ from this one only in their ids.
    MaskedCondition,
}

impl FailurePart {
    /// The advice for a call with another argument.
    pub(crate) const USAGE: &'static str = "failure() takes one of 'reason', 'message', 'code', \
        'condition', 'masked_reason' and 'masked_condition'";

    pub(crate) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "reason" => Self::Reason,
            "message" => Self::Message,
            "code" => Self::Code,
            "condition" => Self::Condition,
            "masked_reason" => Self::MaskedReason,
            "masked_condition" => Self::MaskedCondition,
            _ => return None,
        })
    }

    fn event_keys(self) -> Vec<&'static str> {
        if self == Self::Code { Vec::new() } else { EVENT_KEYS.to_vec() }
    }

    fn span_keys(self) -> Vec<&'static str> {
        if self == Self::Message { Vec::new() } else { Code::all_keys().collect() }
    }

    /// Adds the columns from which [`unexplained`](Self::unexplained) is computed.
    pub(crate) fn add_status_needs(needs: &mut ColumnNeeds, source: &SourceRef) {
        needs.add_field(&STATUS, source);
        needs.add_field(&MESSAGE, source);
    }

    /// Returns the selected spans whose events and attributes this part reads. Errors: those of
    /// [`Frame::vector`].
    pub(crate) fn unexplained(self, frame: &Frame, selection: &Selection) -> Result<BooleanBuffer> {
        let statuses = frame.vector(&STATUS)?;
        let messages = frame.vector(&MESSAGE)?;
        let is_blank = |row: usize| text_at(&messages, row).is_none_or(|it| it.trim().is_empty());
        let rows = selection.rows(frame.len());
        let mut bits = BooleanBufferBuilder::new(frame.len());
        bits.append_n(frame.len(), false);
        for row in rows.values().iter().map(|&row| row as usize) {
            if has_failed(&statuses, row) && (self == Self::Code || is_blank(row)) {
                bits.set_bit(row, true);
            }
        }
        Ok(bits.finish())
    }

    pub(super) fn add_needs(self, needs: &mut ColumnNeeds, source: &SourceRef) {
        Self::add_status_needs(needs, source);
        for key in self.event_keys() {
            needs.add_field(&field(AttributeScope::Event, key), source);
        }
        for key in self.span_keys() {
            needs.add_field(&field(AttributeScope::Span, key), source);
        }
    }

    /// Returns this part of each selected span, or null if it has not failed. Errors: those of
    /// [`Frame::vector`].
    pub(super) fn values(self, frame: &Frame, selection: &Selection) -> Result<ArrayRef> {
        let statuses = frame.vector(&STATUS)?;
        let messages = frame.vector(&MESSAGE)?;
        // Unless a span needs them, the scan has not loaded events and attributes.
        let are_loaded = self.unexplained(frame, selection)?.count_set_bits() > 0;
        let loaded = |keys: Vec<&'static str>| if are_loaded { keys } else { Vec::new() };
        let of_events = &Attributes::of(frame, AttributeScope::Event, loaded(self.event_keys()))?;
        let of_spans = &Attributes::of(frame, AttributeScope::Span, loaded(self.span_keys()))?;
        let offsets = frame.loaded_events().map(|list| list.value_offsets());
        let rows = selection.rows(frame.len());
        let mut texts = StringViewBuilder::with_capacity(rows.len());
        for row in rows.values().iter().map(|&row| row as usize) {
            if !has_failed(&statuses, row) {
                texts.append_null();
                continue;
            }
            let attribute = |key: &str| of_spans.text(key, row);
            if self == Self::Code {
                texts.append_option(Code::of(attribute).map(|code| code.to_string()));
                continue;
            }
            let message = text_at(&messages, row).unwrap_or_default();
            let events = offsets.map_or(0..0, |all| all[row] as usize..all[row + 1] as usize);
            let events = events.map(|at| move |key: &str| of_events.text(key, at));
            let reason = Reason::of(&message, events, attribute);
            texts.append_option(match self {
                Self::Condition => Some(condition(&message, reason, equality)),
                Self::MaskedCondition => Some(condition(&message, reason, likeness)),
                Self::MaskedReason => reason.map(|reason| shown(masked(reason))),
                Self::Reason | Self::Message | Self::Code => reason.map(shown),
            });
        }
        Ok(Arc::new(texts.finish()))
    }
}

fn has_failed(statuses: &Vector, row: usize) -> bool {
    statuses.get(row) == Value::Status(Status::Error)
}

/// The rest of an event's text is usually a stack trace.
fn shown(reason: Reason) -> String {
    let text = reason.to_string();
    match reason {
        Reason::Event(_) => text.lines().next().unwrap_or_default().to_owned(),
        Reason::Status(_) | Reason::Code(_) => text,
    }
}

/// The digits of a code, or of a class such as `S3Error`, are no ids.
fn masked(reason: Reason) -> Reason {
    match reason {
        Reason::Status(message) => Reason::Status(without_ids(&message)),
        Reason::Event(mut parts) => {
            for (_, text) in parts.iter_mut().filter(|(key, _)| *key != EXCEPTION_TYPE) {
                *text = without_ids(text);
            }
            Reason::Event(parts)
        }
        Reason::Code(code) => Reason::Code(code),
    }
}

fn equality(field: &FieldRef, text: &str) -> String {
    format!("{field} = {}", quoted(text))
}

fn likeness(field: &FieldRef, text: &str) -> String {
    let masked = without_ids(text);
    if masked == text {
        return equality(field, text);
    }
    format!("{field} =~ {}", quoted(&pattern_of(&masked)))
}

/// Returns the TraceQL for `reason`. `compare` writes the comparison with a message.
fn condition(
    message: &str,
    reason: Option<Reason>,
    compare: fn(&FieldRef, &str) -> String,
) -> String {
    let mut terms = vec![compare(&MESSAGE, message)];
    match reason {
        Some(Reason::Event(parts)) => {
            for (key, text) in parts {
                let own = field(AttributeScope::Event, key);
                let is_class = key == EXCEPTION_TYPE;
                terms.push(if is_class { equality(&own, &text) } else { compare(&own, &text) });
            }
        }
        Some(Reason::Code(code)) => terms.push(any_equal(code.keys, &code.value)),
        Some(Reason::Status(_)) | None => {}
    }
    terms.join(" && ")
}
