//! Log records as events of their spans.
//!
//! A receiver converts a record to an [`Event`] with the attribute [`MARK`], a *logged event*. It is
//! never a row of the span table: it waits in a [builder](crate::builder) until the builder has its span.
//!
//! | module | job |
//! |---|---|
//! | this one | which events a span ends up with. The result does not depend on the order of arrival |
//! | `records` | [`LogRecords`]: events by span, and their encoding for the WAL and the object store |
//! | `merge` | one event for an exception that is both recorded and logged |
//! | `attach` | gives the spans of a builder their events |

mod attach;
mod merge;
mod records;

use std::cmp::Reverse;

pub use self::records::{LogRecords, SpanKey, write_span_records};
pub(crate) use self::{attach::Attachments, records::rewrite_encoded};
use crate::event::Event;

/// The integer attribute that marks a logged event. It numbers the records that a sender has
/// written for one span at the same time, such as the messages of a prompt.
pub const MARK: &str = "skein.log";
/// The integer attribute of a span's own event into which a record is merged: the time of that record.
pub const RECORD_TIME: &str = "skein.log.time";
/// The other keys that such an event has from its record, besides the body and the severity. Commas
/// separate them.
pub const RECORD_KEYS: &str = "skein.log.keys";
/// The attribute with the body of the record.
pub const BODY: &str = "log.body";
/// The attribute with the severity of the record, from 1 (`TRACE`) to 24 (`FATAL4`).
pub const SEVERITY_NUMBER: &str = "log.severity_number";
/// The attribute with the logging library's name for the severity.
pub const SEVERITY_TEXT: &str = "log.severity_text";

/// The attribute with the class of an exception.
pub const EXCEPTION_TYPE: &str = "exception.type";
/// The attribute with its message.
pub const EXCEPTION_MESSAGE: &str = "exception.message";
/// The attribute with its stack trace.
pub const EXCEPTION_STACKTRACE: &str = "exception.stacktrace";

/// The most logged events of a span. The most severe ones stay, and of these the latest, such as
/// the answer of a model. The others count as dropped events of the span.
pub const EVENTS_PER_SPAN_MAX: usize = 128;

/// The severities that count for a record without one: `ERROR` for an exception, otherwise `INFO`.
const EXCEPTION_SEVERITY: i64 = 17;
const DEFAULT_SEVERITY: i64 = 9;

/// Counts of log records, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogCounts {
    /// The records that became events, or were merged into one.
    pub attached: u64,
    /// The records that were sent before, or that repeat one of the span's own events.
    pub duplicates: u64,
    /// The records beyond [`EVENTS_PER_SPAN_MAX`].
    pub excess: u64,
    /// The size of the events and span copies that a builder has gained.
    pub added_bytes: u64,
}

/// The logged events of one span.
#[derive(Debug, Clone, Default)]
pub struct SpanRecords {
    /// The events that are kept.
    pub events: Vec<Event>,
    /// The number of further events, which were dropped.
    pub dropped: u32,
}

impl From<Vec<Event>> for SpanRecords {
    fn from(events: Vec<Event>) -> Self {
        Self { events, dropped: 0 }
    }
}

impl SpanRecords {
    /// Dates the records that have no time at the start of their span. Unlike the time of arrival, this is
    /// the same for a record that is resent.
    fn dated_at(mut self, start_unix_nano: u64) -> Self {
        for event in self.events.iter_mut().filter(|event| event.time_unix_nano == 0) {
            event.time_unix_nano = start_unix_nano;
        }
        self
    }
}

/// Moves the logged exceptions that follow a span's most severe one in front of it. Queries show the last
/// value of an event attribute, so a harmless exception would hide the one that failed the span.
fn put_worst_exception_last(events: &mut [Event]) {
    let exceptions = (0..events.len()).filter(|&at| events[at].is_exception());
    let Some(mut worst) = exceptions.max_by_key(|&at| events[at].gravity()) else { return };
    let first_later = worst + 1;
    for at in first_later..events.len() {
        if events[at].is_logged() && events[worst].outranks(&events[at]) {
            events[worst..=at].rotate_right(1);
            worst += 1;
        }
    }
}

/// Orders the copies of a span by their logged events. The copy with the union of all others ranks highest.
pub type Rank = (usize, i128, u128, i128);

/// Returns the rank of a span with these events.
pub(crate) fn rank(events: &[Event]) -> Rank {
    let mut rank = Rank::default();
    for (event, time) in events.iter().filter_map(|it| Some((it, it.record_time()?))) {
        rank.0 += 1;
        rank.1 += i128::from(event.severity());
        rank.2 += u128::from(time);
        rank.3 += i128::from(event.integer(MARK).unwrap_or(0));
    }
    rank
}

impl Event {
    /// Returns true if the event was a log record.
    pub fn is_logged(&self) -> bool {
        self.attribute(MARK).is_some()
    }

    fn is_exception(&self) -> bool {
        !self.text(EXCEPTION_TYPE).is_empty()
            || !self.text(EXCEPTION_MESSAGE).is_empty()
            || !self.text(EXCEPTION_STACKTRACE).is_empty()
    }

    fn severity(&self) -> i64 {
        let implied = || if self.is_exception() { EXCEPTION_SEVERITY } else { DEFAULT_SEVERITY };
        self.integer(SEVERITY_NUMBER).unwrap_or_else(implied)
    }

    /// Returns the severity of an exception, where all that can fail a span are equal.
    fn gravity(&self) -> i64 {
        self.severity().min(EXCEPTION_SEVERITY)
    }

    /// Returns true if both events are exceptions, and `other` is more harmless.
    fn outranks(&self, other: &Self) -> bool {
        self.is_exception() && other.is_exception() && self.gravity() > other.gravity()
    }

    /// Returns true if both events are the same record. A resent record may have another [`MARK`], and
    /// one that was merged has the exception as the span describes it.
    fn is_same_record(&self, other: &Self) -> bool {
        if self.time_unix_nano != other.time_unix_nano {
            return false;
        }
        if self.is_exception() && other.is_exception() {
            return self.attribute_bytes(BODY) == other.attribute_bytes(BODY)
                && (self.is_same_exception(other) || other.is_same_exception(self));
        }
        let is_content = |(key, _): &&(Vec<u8>, Vec<u8>)| key != MARK.as_bytes();
        self.name == other.name
            && self
                .attributes
                .iter()
                .filter(is_content)
                .eq(other.attributes.iter().filter(is_content))
    }

    /// Returns true if this logged event reports the same as `own`, an event that the span was sent with.
    fn repeats(&self, own: &Self) -> bool {
        if self.is_exception() && own.is_exception() {
            return self.is_same_exception(own);
        }
        self.time_unix_nano == own.time_unix_nano && self.name == own.name
    }

    /// Loggers and tracers describe an exception differently. Python's logger gives the class without its
    /// module, and the first argument as the message. Node's tracer gives the error code as the type.
    fn is_same_exception(&self, own: &Self) -> bool {
        let (stack, own_message) = (self.text(EXCEPTION_STACKTRACE), own.text(EXCEPTION_MESSAGE));
        let class = self.exception_class();
        let is_same_message = self.text(EXCEPTION_MESSAGE) == own_message;
        if class != own.exception_class() {
            return is_same_message && !stack.is_empty() && stack == own.text(EXCEPTION_STACKTRACE);
        }
        let line = [class, b": ", own_message].concat();
        let ends_line =
            |at: usize| matches!(stack.get(at + line.len()), None | Some(b'\n' | b'\r'));
        is_same_message || memchr::memmem::find_iter(stack, &line).any(ends_line)
    }

    fn exception_class(&self) -> &[u8] {
        self.text(EXCEPTION_TYPE).rsplit(|&byte| byte == b'.').next().unwrap_or_default()
    }
}

/// Adds `more` to `known`, and counts the events beyond the limit as dropped.
fn unite(known: &mut SpanRecords, more: SpanRecords) -> LogCounts {
    let counts = unite_events(&mut known.events, more.events);
    let dropped = more.dropped.saturating_add(counts.excess as u32);
    // A dropped record cannot be recognised when it is resent, but the kept ones beside it can.
    let is_resent = counts.duplicates > 0 && counts.attached == 0;
    known.dropped =
        if is_resent { known.dropped.max(dropped) } else { known.dropped.saturating_add(dropped) };
    counts
}

/// Adds those of `more` that `known` lacks, and sorts `known` by time. Both have logged events of one
/// span. Equal records within one list are separate log lines, so the longer run of them stays. Counts the
/// added events as attached.
fn unite_events(known: &mut Vec<Event>, more: Vec<Event>) -> LogCounts {
    let mut counts = LogCounts::default();
    let (mut unmatched, mut new): (Vec<&Event>, _) = (known.iter().collect(), Vec::new());
    for event in more {
        match unmatched.iter().position(|own| own.is_same_record(&event)) {
            Some(at) => {
                unmatched.swap_remove(at);
                counts.duplicates += 1;
            }
            None => new.push((event, true)),
        }
    }
    if new.is_empty() {
        return counts;
    }
    let mut all: Vec<(Event, bool)> = known.drain(..).map(|it| (it, false)).chain(new).collect();
    all.sort_by(|(a, _), (b, _)| {
        let by_mark = || a.integer(MARK).cmp(&b.integer(MARK));
        a.time_unix_nano.cmp(&b.time_unix_nano).then_with(by_mark).then_with(|| a.cmp(b))
    });
    let mut by_severity: Vec<usize> = (0..all.len()).collect();
    if all.len() > EVENTS_PER_SPAN_MAX {
        by_severity.sort_by_cached_key(|&at| Reverse((all[at].0.severity(), at)));
        by_severity.truncate(EVENTS_PER_SPAN_MAX);
        by_severity.sort_unstable();
    }
    for (at, (event, is_new)) in all.into_iter().enumerate() {
        if by_severity.binary_search(&at).is_ok() {
            counts.attached += u64::from(is_new);
            known.push(event);
        } else {
            counts.excess += 1;
        }
    }
    counts
}

impl std::ops::AddAssign for LogCounts {
    fn add_assign(&mut self, other: Self) {
        self.attached += other.attached;
        self.duplicates += other.duplicates;
        self.excess += other.excess;
        self.added_bytes += other.added_bytes;
    }
}

#[cfg(test)]
mod tests;
