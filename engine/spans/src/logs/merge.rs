//! Merges a logged exception into the event with which the span has recorded it.
//!
//! That event takes the body and the severity of the nearest such record. Other records of the same
//! exception are separate failures, as in a retry loop, and stay events. A merge can be undone, so that a
//! nearer record may arrive later.

use super::{
    BODY, EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE, EXCEPTION_TYPE, LogCounts, MARK, RECORD_TIME,
    SEVERITY_NUMBER, SEVERITY_TEXT, unite,
};
use crate::{
    event::{Event, Pair},
    otlp::wire::write_varint,
};

/// The attributes that a merge adds.
const ADDED: [&str; 4] = [BODY, SEVERITY_NUMBER, SEVERITY_TEXT, RECORD_TIME];

/// The events of a span, with all merges undone.
pub(super) struct SpanEvents {
    own: Vec<Event>,
    pub(super) logged: Vec<Event>,
}

impl SpanEvents {
    pub(super) fn of(events: &[Event]) -> Self {
        let (mut logged, mut own): (Vec<_>, Vec<_>) =
            events.iter().cloned().partition(Event::is_logged);
        for event in &mut own {
            let Some(time_unix_nano) = event.record_time() else { continue };
            let exception = [EXCEPTION_TYPE, EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE];
            let attributes = event.pairs(&[&exception[..], &ADDED[..3]].concat());
            let mut record = Event { time_unix_nano, name: event.name.clone(), ..Event::default() };
            record.extend(attributes, MARK, 0);
            logged.push(record);
            event.attributes.retain(|pair| !is_one_of(pair, &ADDED));
        }
        Self { own, logged }
    }

    /// Adds records, except those that repeat an event into which they cannot be merged.
    pub(super) fn add(&mut self, mut records: Vec<Event>) -> LogCounts {
        let count = records.len();
        records.retain(|record| !self.own.iter().any(|it| record.repeats(it) && !it.takes(record)));
        let repeated = (count - records.len()) as u64;
        let counts = unite(&mut self.logged, records);
        LogCounts { duplicates: counts.duplicates + repeated, ..counts }
    }

    /// Returns the events as they are stored.
    pub(super) fn merged(self) -> Vec<Event> {
        let Self { mut own, mut logged } = self;
        for event in &mut own {
            let nearest = (0..logged.len())
                .filter(|&at| event.takes(&logged[at]))
                .min_by_key(|&at| logged[at].time_unix_nano.abs_diff(event.time_unix_nano));
            if let Some(record) = nearest.map(|at| logged.remove(at)) {
                event.extend(record.pairs(&ADDED[..3]), RECORD_TIME, record.time_unix_nano);
            }
        }
        own.append(&mut logged);
        own
    }
}

impl Event {
    /// Returns true if `record` can be merged into this event of a span.
    pub(super) fn takes(&self, record: &Self) -> bool {
        self.is_exception()
            && record.is_exception()
            && record.is_same_exception(self)
            && !self.attributes.iter().any(|pair| is_one_of(pair, &ADDED))
    }

    /// Returns the time of the record that this event was, or has taken.
    pub(super) fn record_time(&self) -> Option<u64> {
        if self.is_logged() {
            return Some(self.time_unix_nano);
        }
        self.integer(RECORD_TIME).map(|time| time as u64)
    }

    /// Returns the attributes with which the span has sent this event.
    pub(crate) fn sent_attributes(&self) -> Vec<&Pair> {
        let is_merged = self.record_time().is_some();
        self.attributes.iter().filter(|pair| !is_merged || !is_one_of(pair, &ADDED)).collect()
    }

    fn pairs(&self, keys: &[&str]) -> Vec<Pair> {
        self.attributes.iter().filter(|pair| is_one_of(pair, keys)).cloned().collect()
    }

    /// Adds `pairs` and an integer attribute.
    fn extend(&mut self, pairs: Vec<Pair>, key: &str, integer: u64) {
        let mut value = vec![3 << 3];
        write_varint(&mut value, integer);
        self.attributes.extend(pairs.into_iter().chain([(key.into(), value)]));
        self.attributes.sort_by(|(a, _), (b, _)| a.cmp(b));
    }
}

fn is_one_of((key, _): &Pair, keys: &[&str]) -> bool {
    keys.iter().any(|it| it.as_bytes() == key)
}
