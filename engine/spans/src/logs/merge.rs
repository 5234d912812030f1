//! Merges a logged exception into the event with which the span has recorded it.
//!
//! That event takes the attributes that it lacks from the nearest such record. Other records of the same
//! exception are separate failures, as in a retry loop, and stay events. A merge can be undone, so that a
//! nearer record may arrive later.

use super::{
    BODY, EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE, EXCEPTION_TYPE, LogCounts, MARK, RECORD_KEYS,
    RECORD_TIME, SEVERITY_NUMBER, SEVERITY_TEXT, SpanRecords, put_worst_exception_last, unite,
};
use crate::{
    event::{Event, Pair},
    otlp::wire::{write_bytes_field, write_varint},
};

/// The attributes that a merge adds without listing them.
const UNLISTED: [&str; 3] = [BODY, SEVERITY_NUMBER, SEVERITY_TEXT];
const MARKS: [&str; 3] = [MARK, RECORD_TIME, RECORD_KEYS];
const EXCEPTION: [&str; 3] = [EXCEPTION_TYPE, EXCEPTION_MESSAGE, EXCEPTION_STACKTRACE];

/// The events of a span, with all merges undone.
pub(super) struct SpanEvents {
    own: Vec<Event>,
    /// Its count of dropped events includes those that the sender has dropped.
    pub(super) logged: SpanRecords,
}

impl SpanEvents {
    pub(super) fn of(events: &[Event], dropped: u32) -> Self {
        let (mut logged, mut own): (Vec<_>, Vec<_>) =
            events.iter().cloned().partition(Event::is_logged);
        for event in &mut own {
            let Some(time_unix_nano) = event.record_time() else { continue };
            let is_of_record = |it: &&Pair| event.is_added(it) || is_one_of(it, &EXCEPTION);
            let pairs = event.attributes.iter().filter(|it| !is_one_of(it, &MARKS));
            let mut record = Event { time_unix_nano, name: event.name.clone(), ..Event::default() };
            record.extend(pairs.filter(is_of_record).cloned().collect(), MARK, 0);
            logged.push(record);
            event.attributes = event.sent_attributes().into_iter().cloned().collect();
        }
        Self { own, logged: SpanRecords { events: logged, dropped } }
    }

    /// Adds records, except those that repeat an event into which they cannot be merged.
    pub(super) fn add(&mut self, mut records: SpanRecords) -> LogCounts {
        let count = records.events.len();
        let is_repeated =
            |record: &Event| self.own.iter().any(|own| record.repeats(own) && !own.takes(record));
        records.events.retain(|record| !is_repeated(record));
        let repeated = (count - records.events.len()) as u64;
        let counts = unite(&mut self.logged, records);
        LogCounts { duplicates: counts.duplicates + repeated, ..counts }
    }

    /// Returns the events as they are stored.
    pub(super) fn merged(self) -> Vec<Event> {
        let Self { mut own, logged: SpanRecords { events: mut logged, .. } } = self;
        let mut pairs = Vec::new();
        for (number, event) in own.iter().enumerate() {
            let nearest = (0..logged.len())
                .filter(|&at| event.takes(&logged[at]))
                .min_by_key(|&at| logged[at].time_unix_nano.abs_diff(event.time_unix_nano));
            pairs.extend(nearest.map(|at| (number, logged.remove(at))));
        }
        // In a fast loop, the nearest record may be that of the next attempt. So restore their order.
        pairs.sort_by_key(|(number, _)| own[*number].time_unix_nano);
        for first in 0..pairs.len() {
            let (earlier, later) = pairs.split_at_mut(first + 1);
            let (number, record) = &mut earlier[first];
            for (other_number, other) in later {
                if other.time_unix_nano < record.time_unix_nano
                    && own[*number].takes(other)
                    && own[*other_number].takes(record)
                {
                    std::mem::swap(record, other);
                }
            }
        }
        for (number, record) in pairs {
            own[number].merge(record);
        }
        own.append(&mut logged);
        put_worst_exception_last(&mut own);
        own
    }
}

impl Event {
    /// Returns true if `record` can be merged into this event of a span.
    pub(super) fn takes(&self, record: &Self) -> bool {
        self.is_exception()
            && record.is_exception()
            && record.is_same_exception(self)
            && !self.attributes.iter().any(|it| is_one_of(it, &UNLISTED) || is_one_of(it, &MARKS))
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
        self.attributes.iter().filter(|pair| !is_merged || !self.is_added(pair)).collect()
    }

    /// Returns true if the merge into this event has added `pair`.
    fn is_added(&self, pair: &Pair) -> bool {
        let mut listed = self.text(RECORD_KEYS).split(|&byte| byte == b',');
        is_one_of(pair, &UNLISTED)
            || is_one_of(pair, &MARKS)
            || (!pair.0.is_empty() && listed.any(|key| key == pair.0))
    }

    fn merge(&mut self, record: Self) {
        let mut pairs = record.attributes;
        pairs.retain(|pair| {
            let can_be_listed = !pair.0.is_empty() && !pair.0.contains(&b',');
            let is_new = self.attributes.iter().all(|(key, _)| *key != pair.0);
            can_be_listed && is_new && !is_one_of(pair, &MARKS)
        });
        let listed = pairs.iter().filter(|pair| !is_one_of(pair, &UNLISTED));
        let keys = listed.map(|(key, _)| &key[..]).collect::<Vec<_>>().join(&b',');
        if !keys.is_empty() {
            let mut value = Vec::new();
            write_bytes_field(&mut value, 1, &keys);
            pairs.push((RECORD_KEYS.into(), value));
        }
        self.extend(pairs, RECORD_TIME, record.time_unix_nano);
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
