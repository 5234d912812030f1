//! Gives the spans of a builder their logged events.
//!
//! A span that is decoded after its records gets them at once. This is the usual order, because SDKs
//! export logs more often than spans. A row never changes, so in every other case a snapshot appends a
//! copy of the span with all its events, and [`tree`](crate::tree) drops the older copy. In the same way, a
//! snapshot unites the logged events of a span's copies when traces are merged.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use super::{
    LogCounts, LogRecords, MARK, RECORD_TIME, SpanKey, SpanRecords, merge::SpanEvents,
    put_worst_exception_last, unite,
};
use crate::{
    TraceId,
    attributes::AttributeChunk,
    builder::{ODD_PARENT_IS_ZERO, ODD_STATUS_IS_EMPTY, SpanBuilder, SpanFields},
    columns::BytesColumn,
    content::{SpanContent, masked::masked_copies, rare_at},
    event::{Event, key_value},
    heap::AttributeFields,
    otlp::{
        decode::DecodeError,
        wire::{Field, Fields, WireError, key_values},
    },
    sample_rate::SampleRate,
    set::{Rare, SpanChunk, SpanSet, entries_of},
    tree::RowRef,
};

const SERVER_KIND: i32 = 2;

/// The state of a builder that concerns log records.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    waiting: LogRecords,
    counts: LogCounts,
    /// True if records have arrived since the last snapshot.
    has_new_records: bool,
    /// The number of chunks that earlier snapshots have looked at.
    chunks_seen: usize,
    /// The rows of which the builder has a copy with more events.
    pub(crate) superseded: Arc<HashSet<RowRef>>,
}

impl SpanBuilder {
    /// Adds [encoded](LogRecords::encode) records. Errors: the first fault of `encoded`.
    pub fn add_log_records(
        &mut self,
        encoded: &[u8],
        now_unix_nano: u64,
    ) -> Result<(), DecodeError> {
        self.logs.has_new_records = true;
        self.logs.counts += self.logs.waiting.add_encoded(encoded, now_unix_nano, &|_| true)?;
        Ok(())
    }

    /// Adds the records of one span.
    pub fn add_span_records(&mut self, key: SpanKey, records: SpanRecords) {
        self.logs.has_new_records = true;
        self.logs.counts += self.logs.waiting.add(key, records, 0);
    }

    /// Returns the records that have not met their spans.
    pub fn waiting_records(&mut self) -> &mut LogRecords {
        &mut self.logs.waiting
    }

    /// Returns the counts since the last call.
    pub fn take_log_counts(&mut self) -> LogCounts {
        std::mem::take(&mut self.logs.counts)
    }

    /// Attaches the waiting records whose spans have arrived. Unlike a snapshot, this freezes no chunk if
    /// there are none. Cost: a few nanoseconds per span, and a hash look-up per waiting span.
    pub fn attach_log_records(&mut self) {
        let waiting = &self.logs.waiting;
        let traces: HashSet<u32> = waiting.keys().filter_map(|it| self.traces.find(it.0)).collect();
        if traces.is_empty() {
            return;
        }
        let wanted = flags(self.traces_len(), traces);
        let has_match = |chunk: &SpanChunk| {
            (0..chunk.len())
                .any(|row| wanted[chunk.trace[row] as usize] && waiting.has(key_of(chunk, row)))
        };
        if self.frozen.iter().map(|chunk| &**chunk).chain([&self.head]).any(has_match) {
            self.snapshot();
        }
    }

    /// Gives the open span, whose OTLP message is `message`, the records that wait for it.
    #[inline]
    pub(crate) fn attach_to_open_span(
        &mut self,
        message: &[u8],
        span: &mut SpanFields<'_>,
    ) -> Result<(), WireError> {
        if self.logs.waiting.is_empty() || !self.logs.waiting.has(span.key()) {
            return Ok(());
        }
        let (mut own, mut fields) = (Vec::new(), Fields::new(message));
        while let Some((number, field)) = fields.next_field()? {
            if let (11, Field::Bytes(event)) = (number, field) {
                own.push(Event::parse(event)?);
            }
        }
        // The span's events are in the columns already, so a change to them needs a copy. An exported span
        // comes with logged events.
        let records =
            if own.is_empty() { Vec::new() } else { self.logs.waiting.get(span.key()).events };
        let is_changed = |event: &Event| {
            event.record_time().is_some()
                || records.iter().any(|record| event.takes(record) || event.outranks(record))
        };
        if own.iter().any(is_changed) {
            return Ok(());
        }
        let mut events = SpanEvents::of(&own, span.dropped_events);
        let waiting = self.logs.waiting.take(span.key()).unwrap_or_default();
        self.logs.counts += events.add(waiting.dated_at(span.start_unix_nano));
        put_worst_exception_last(&mut events.logged.events);
        span.dropped_events = events.logged.dropped;
        let bytes = self.push_events(&events.logged.events);
        span.wire_bytes += bytes;
        self.logs.counts.added_bytes += bytes as u64;
        Ok(())
    }

    /// Appends a copy of each span of `set` that lacks a waiting record, or a logged event of another of
    /// its copies. `set` has all spans of this builder. Returns true if there was such a span.
    pub(crate) fn append_enriched_copies(&mut self, set: &SpanSet) -> bool {
        let spans = self.len();
        let mut found = Vec::from_iter(self.rows_to_compare(set));
        // In the order of rows, the columns are read from start to end.
        found.sort_unstable_by_key(|(_, rows)| rows[0]);
        for (key, rows) in found {
            let records = self.logs.waiting.take(key);
            if records.is_some() || rows.len() > 1 {
                self.enrich(set, &rows, records.unwrap_or_default());
            }
        }
        self.len() > spans
    }

    /// Returns the rows of the spans that have waiting records, or logged events in a new chunk.
    fn rows_to_compare(&mut self, set: &SpanSet) -> HashMap<SpanKey, Vec<RowRef>> {
        let new = &set.chunks[std::mem::replace(&mut self.logs.chunks_seen, set.chunks.len())..];
        let (mut keys, mut found) = (HashSet::<(u32, i64)>::new(), HashMap::<_, Vec<_>>::new());
        if std::mem::take(&mut self.logs.has_new_records) || !new.is_empty() {
            let numbered = |(trace, span_id)| Some((self.traces.find(trace)?, span_id));
            keys.extend(self.logs.waiting.keys().filter_map(numbered));
        }
        for chunk in new {
            let rows = logged_events(set, chunk).map(|event| chunk.events.spans[event as usize]);
            keys.extend(rows.map(|row| (chunk.trace[row as usize], chunk.span_id[row as usize])));
        }
        if keys.is_empty() {
            return found;
        }
        let wanted = flags(set.traces, keys.iter().map(|&(trace, _)| trace));
        for (number, chunk) in (0..).zip(&set.chunks) {
            for (row, &trace) in chunk.trace.iter().enumerate() {
                if wanted[trace as usize]
                    && keys.contains(&(trace, chunk.span_id[row]))
                    && !self.logs.superseded.contains(&(number, row as u32))
                {
                    found.entry(key_of(chunk, row)).or_default().push((number, row as u32));
                }
            }
        }
        found
    }

    /// `rows` have one span id. They are copies of one span, or different spans as in Zipkin. Then the server
    /// span gets the `records`.
    fn enrich(&mut self, set: &SpanSet, rows: &[RowRef], mut records: SpanRecords) {
        if let &[row] = rows {
            return self.enrich_span(set, (row, &set.events(row)), &[], records);
        }
        let describe = |&(chunk, row): &RowRef| {
            let (own, at) = (&set.chunks[chunk as usize], row as usize);
            let place = (own.kind[at] == SERVER_KIND, own.start_unix_nano[at]);
            (place, set.content((chunk, row)), (chunk, row))
        };
        let mut all: Vec<_> = rows.iter().map(describe).collect();
        all.sort_by(|a, b| b.cmp(a));
        let (mut spans, mut positions) =
            (Vec::<Vec<(&SpanContent, RowRef)>>::new(), HashMap::new());
        for (place, content, row) in &all {
            let at = *positions.entry((place, content.essence())).or_insert(spans.len());
            spans.resize_with(spans.len().max(at + 1), Vec::new);
            spans[at].push((content, *row));
        }
        for copies in &mut spans {
            copies.sort_by_cached_key(|(content, _)| content.details());
        }
        // A masked copy counts as poorer than any copy of its original.
        let outline = |copies: &Vec<(&SpanContent, RowRef)>| {
            let (content, (chunk, row)) = copies[0];
            content.essence().outline(set.chunks[chunk as usize].start_unix_nano[row as usize])
        };
        let outlines: Vec<_> = spans.iter().map(outline).collect();
        for (copy, original) in masked_copies(&outlines) {
            let masked = std::mem::take(&mut spans[copy]);
            spans[original].splice(0..0, masked);
        }
        for mut copies in spans {
            let Some((richest, row)) = copies.pop() else { continue };
            self.enrich_span(set, (row, &richest.events), &copies, std::mem::take(&mut records));
        }
    }

    /// Gives the span in `row`, which has the events `old`, the logged events of its `poorer` copies and the
    /// `records`.
    fn enrich_span(
        &mut self,
        set: &SpanSet,
        (row, old): (RowRef, &[Event]),
        poorer: &[(&SpanContent, RowRef)],
        records: SpanRecords,
    ) {
        // The count of each copy includes the events that the sender has dropped, so they do not add up.
        let dropped_before = dropped_events(set, row);
        let counts_of_copies = poorer.iter().map(|(_, row)| dropped_events(set, *row));
        let mut events = SpanEvents::of(old, counts_of_copies.fold(dropped_before, u32::max));
        let mut added = 0;
        for (content, row) in poorer {
            added += unite(&mut events.logged, SpanEvents::of(&content.events, 0).logged).attached;
            Arc::make_mut(&mut self.logs.superseded).insert(*row);
        }
        let start_unix_nano = set.chunks[row.0 as usize].start_unix_nano[row.1 as usize];
        let counts = events.add(records.dated_at(start_unix_nano as u64));
        self.logs.counts += counts;
        if added + counts.attached > 0 || events.logged.dropped > dropped_before {
            self.append_copy(set, row, old, events);
            Arc::make_mut(&mut self.logs.superseded).insert(row);
        }
    }

    /// Appends a copy of a row, with `events` in place of `old`.
    fn append_copy(
        &mut self,
        set: &SpanSet,
        (chunk, row): RowRef,
        old: &[Event],
        events: SpanEvents,
    ) {
        let dropped_events = events.logged.dropped;
        let new = events.merged();
        let (chunk, at) = (&*set.chunks[chunk as usize], row as usize);
        self.begin_span();
        let to = self.next_row();
        self.attributes.copy_row(to, (&chunk.attributes, row), &set.heap, &mut self.heap);
        let old_bytes = old.iter().map(Event::wire_bytes).sum();
        let wire_bytes =
            (chunk.wire_bytes[at] as usize).saturating_sub(old_bytes) + self.push_events(&new);
        let links = &chunk.links;
        for link in entries_of(&links.spans, row) {
            let trace = TraceId::from_halves(links.trace_id_high[link], links.trace_id_low[link]);
            let whole = set.heap.attributes(links.other_of(link), AttributeFields::OfLink);
            let other = |out: &mut Vec<u8>| out.extend_from_slice(&whole);
            self.link(trace.0, links.span_id[link].to_be_bytes(), other);
        }
        let rare = |field: Rare| rare_at(&chunk.rare[field as usize], row).unwrap_or(0);
        let start_unix_nano = chunk.start_unix_nano[at] as u64;
        let status_message = set.heap.value(bytes_of(&chunk.status_message, row));
        let span = SpanFields {
            repeats_trace_id: false,
            trace_id: chunk.trace_id(at).to_be_bytes(),
            span_id: chunk.span_id[at].to_be_bytes(),
            parent_span_id: chunk.parent_span_id[at].to_be_bytes(),
            parent_is_zero: rare(Rare::Oddities) & ODD_PARENT_IS_ZERO != 0,
            start_unix_nano,
            end_unix_nano: start_unix_nano.wrapping_add(chunk.duration_nanos[at] as u64),
            name: set.names.value(chunk.name[at] as usize).as_bytes(),
            kind: chunk.kind[at],
            trace_state: bytes_of(&chunk.trace_state, row),
            flags: rare(Rare::Flags) as u32,
            status_code: chunk.status_code[at],
            status_message: &status_message,
            has_empty_status: rare(Rare::Oddities) & ODD_STATUS_IS_EMPTY != 0,
            dropped_attributes: rare(Rare::DroppedAttributes) as u32,
            dropped_events,
            dropped_links: rare(Rare::DroppedLinks) as u32,
            wire_bytes,
        };
        let own_rate = SampleRate::of_stored(rare(Rare::SampleRate));
        let usual_rate = std::mem::replace(&mut self.sample_rate, own_rate);
        self.finish_span(chunk.resource[at], chunk.scope[at], &span);
        self.sample_rate = usual_rate;
        self.logs.counts.added_bytes += wire_bytes as u64;
    }

    /// Adds events to the open span, and returns their size.
    fn push_events(&mut self, events: &[Event]) -> usize {
        let mut message = Vec::new();
        for event in events {
            self.begin_event();
            for (key, value) in &event.attributes {
                // This cannot fail: the values were checked when their request arrived.
                _ = self.event_attribute(key_value(&mut message, key, value));
            }
            self.finish_event(
                event.time_unix_nano,
                event.name.as_bytes(),
                event.dropped_attributes,
            );
        }
        events.iter().map(Event::wire_bytes).sum()
    }
}

fn key_of(chunk: &SpanChunk, row: usize) -> SpanKey {
    (TraceId::from_halves(chunk.trace_id_high[row], chunk.trace_id_low[row]), chunk.span_id[row])
}

pub(super) fn dropped_events(set: &SpanSet, (chunk, row): RowRef) -> u32 {
    let counts = &set.chunks[chunk as usize].rare[Rare::DroppedEvents as usize];
    rare_at(counts, row).unwrap_or(0) as u32
}

/// Returns `len` flags, of which those at `positions` are set.
fn flags(len: usize, positions: impl IntoIterator<Item = u32>) -> Vec<bool> {
    let mut flags = vec![false; len];
    positions.into_iter().for_each(|at| flags[at as usize] = true);
    flags
}

fn bytes_of(column: &BytesColumn, row: u32) -> &[u8] {
    column.rows.binary_search(&row).map_or(&[], |at| column.get(at))
}

/// Returns the numbers of the logged and merged events of a chunk. A block may have the mark in its rest.
fn logged_events<'a>(set: &'a SpanSet, chunk: &'a SpanChunk) -> impl Iterator<Item = u32> + 'a {
    let AttributeChunk { columns, rest, .. } = &chunk.events.attributes;
    let is_mark = |key: &[u8]| key == MARK.as_bytes() || key == RECORD_TIME.as_bytes();
    let key = |id: usize| set.event_attributes[id].0.key.as_bytes();
    let marks = columns.iter().filter(move |it| is_mark(key(it.id as usize)));
    let may_be_in_rest = memchr::memmem::find(&rest.bytes, MARK.as_bytes()).is_some();
    let in_rest = (0..if may_be_in_rest { rest.rows.len() } else { 0 })
        .filter(move |&at| key_values(rest.get(at), 1).any(|pair| is_mark(pair.key)));
    marks.flat_map(|column| column.rows.iter().copied()).chain(in_rest.map(|at| rest.rows[at]))
}
