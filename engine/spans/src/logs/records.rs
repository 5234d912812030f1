//! Logged events by span.
//!
//! They are encoded as an OTLP trace request whose spans have only their ids and these events. So the
//! code that checks, divides and filters requests also serves log records.

use hashbrown::HashMap;

use super::{LogCounts, unite};
use crate::{
    TraceId,
    builder::SpanFields,
    event::Event,
    otlp::{
        decode::{DecodeError, Visitor, walk_request},
        wire::{WireError, write_bytes_field},
    },
};

/// The trace and the id of a span.
pub type SpanKey = (TraceId, i64);

/// The memory of an entry besides its events.
const ENTRY_BYTES: usize = 128;

/// Log records that wait for their spans.
#[derive(Debug, Default)]
pub struct LogRecords {
    by_span: HashMap<SpanKey, Entry>,
    len: usize,
    memory_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    events: Vec<Event>,
    /// The arrival of the first event.
    since_unix_nano: u64,
}

impl LogRecords {
    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns true if there are no records.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Estimates the memory of the records.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the spans that have records, in no order.
    pub fn keys(&self) -> impl Iterator<Item = SpanKey> {
        self.by_span.keys().copied()
    }

    /// Returns true if a span has records.
    pub fn has(&self, key: SpanKey) -> bool {
        self.by_span.contains_key(&key)
    }

    /// Returns the records of a span.
    pub fn get(&self, key: SpanKey) -> &[Event] {
        self.by_span.get(&key).map_or(&[], |entry| &entry.events)
    }

    /// Adds the records of a span, and counts those that are left out.
    pub fn add(&mut self, key: SpanKey, events: Vec<Event>, now_unix_nano: u64) -> LogCounts {
        let since_unix_nano = self.by_span.get(&key).map_or(now_unix_nano, |it| it.since_unix_nano);
        let mut known = self.take(key).unwrap_or_default();
        let counts = unite(&mut known, events);
        if !known.is_empty() {
            self.len += known.len();
            self.memory_bytes += memory_of(&known);
            self.by_span.insert(key, Entry { events: known, since_unix_nano });
        }
        LogCounts { attached: 0, ..counts }
    }

    /// Adds the encoded records of the spans that are `wanted`. Errors: the first fault of `encoded`.
    pub fn add_encoded(
        &mut self,
        encoded: &[u8],
        now_unix_nano: u64,
        wanted: &dyn Fn(SpanKey) -> bool,
    ) -> Result<LogCounts, DecodeError> {
        let mut counts = LogCounts::default();
        let mut add = |key, events| {
            if wanted(key) {
                counts += self.add(key, events, now_unix_nano);
            }
        };
        walk_request(encoded, &mut Reader { events: Vec::new(), add: &mut add })?;
        Ok(counts)
    }

    /// Removes the records of a span, and returns them.
    #[inline]
    pub fn take(&mut self, key: SpanKey) -> Option<Vec<Event>> {
        let Entry { events, .. } = self.by_span.remove(&key)?;
        self.len -= events.len();
        self.memory_bytes -= memory_of(&events);
        Some(events)
    }

    /// Removes the records that have waited longest until `bytes` are freed, but only those that arrived by
    /// `until_unix_nano`. Returns their number.
    pub fn evict(&mut self, bytes: usize, until_unix_nano: u64) -> usize {
        let all = self.by_span.iter().map(|(key, entry)| (entry.since_unix_nano, *key));
        let mut old: Vec<(u64, SpanKey)> = all.filter(|it| it.0 <= until_unix_nano).collect();
        old.sort_unstable();
        let (len, target) = (self.len, self.memory_bytes.saturating_sub(bytes));
        for (_, key) in old {
            if self.memory_bytes <= target {
                break;
            }
            self.take(key);
        }
        len - self.len
    }

    /// Encodes the records of the spans `keys`.
    pub fn encode(&self, keys: &[SpanKey]) -> Vec<u8> {
        let mut encoded = Vec::new();
        for &key in keys {
            let events: Vec<Vec<u8>> = self.get(key).iter().map(Event::encode).collect();
            write_span_records(&mut encoded, key, &events);
        }
        encoded
    }
}

fn memory_of(events: &[Event]) -> usize {
    ENTRY_BYTES + events.iter().map(Event::memory_bytes).sum::<usize>()
}

/// Appends the encoded records of one span to `out`. `events` are OTLP `Span.Event` messages.
pub fn write_span_records(out: &mut Vec<u8>, (trace, span_id): SpanKey, events: &[Vec<u8>]) {
    let mut message = Vec::new();
    write_bytes_field(&mut message, 1, &trace.0);
    write_bytes_field(&mut message, 2, &span_id.to_be_bytes());
    events.iter().for_each(|event| write_bytes_field(&mut message, 11, event));
    // The span lies in a `ScopeSpans`, and that in a `ResourceSpans`, each time as field 2.
    for _ in 0..2 {
        let inner = std::mem::take(&mut message);
        write_bytes_field(&mut message, 2, &inner);
    }
    write_bytes_field(out, 1, &message);
}

struct Reader<'a> {
    events: Vec<Event>,
    add: &'a mut dyn FnMut(SpanKey, Vec<Event>),
}

impl Visitor for Reader<'_> {
    const READS_SCOPES: bool = false;

    fn resource(&mut self, _: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    fn scope(&mut self, _: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    fn begin_span(&mut self) {}

    fn attribute(&mut self, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    fn event(&mut self, message: &[u8]) -> Result<(), WireError> {
        Event::parse(message).map(|event| self.events.push(event))
    }

    fn link(&mut self, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    fn span(&mut self, fields: &SpanFields<'_>) {
        (self.add)(fields.key(), std::mem::take(&mut self.events));
    }

    fn reject(&mut self, error: DecodeError) -> Result<(), DecodeError> {
        Err(error)
    }
}
