//! The content of a span in a form that can be compared, wherever its columns came from.
//!
//! Clients send spans again after a timeout, so the same span may be stored several times. Two
//! spans of equal id and start are copies if their [`Essence`] is equal. Otherwise their
//! [`SpanContent`] decides the order of the spans (see [`tree`](super::tree)).
//!
//! The essence leaves out what a span can lose on its way: blocks of Grafana Tempo have no flags
//! and no schema URLs, and a client that reads a trace and sends it again may write its resource in
//! another order. It also leaves out [logged events](super::logs), which a resent span lacks. Of several copies, the one with the most details is kept.
//! A copy that has lost texts to a mask gives way to its original (see [`masked`]).

pub mod masked;

use std::sync::Arc;

use arrow::array::StringArray;

use super::{
    attributes::AttributeChunk,
    columns::{AttributeColumn, BytesColumn},
    event::{Attributes, Event, Pair},
    gather::any_value,
    heap::{AttributeFields, Heap},
    logs,
    otlp::wire::{Fields, KeyValue},
    sample_rate::SampleRate,
    set::{Rare, RareColumn, SpanChunk, SpanSet, entries_of},
    shared::split,
};

/// All fields of a span except its trace, id and start. Different spans of equal id and start are
/// ordered by these fields, from the first to the last.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SpanContent {
    duration_nanos: i64,
    kind: i32,
    name: String,
    status_code: i32,
    status_message: Option<Vec<u8>>,
    parent_span_id: u64,
    resource: Vec<u8>,
    scope: Vec<u8>,
    attributes: Attributes,
    pub(crate) events: Vec<Event>,
    links: Vec<LinkContent>,
    trace_state: Option<Vec<u8>>,
    /// The rare fields before the sample rate, which is the last of them.
    rare: [Option<i64>; Rare::SampleRate as usize],
    sample_rate: SampleRate,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LinkContent {
    trace_id: (u64, u64),
    span_id: u64,
    other: Vec<u8>,
}

/// The fields by which copies of a span are recognised, besides its trace, id and start.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Essence<'a> {
    duration_nanos: i64,
    kind: i32,
    name: &'a str,
    status_code: i32,
    status_message: &'a [u8],
    parent_span_id: u64,
    resource: Attributes,
    scope: Vec<(u32, Vec<u8>)>,
    attributes: &'a Attributes,
    events: Vec<(u64, &'a str, Vec<&'a Pair>)>,
    links: Vec<((u64, u64), u64)>,
}

/// See [`SpanContent::details`].
pub type Details = (SampleRate, logs::Rank, Option<i64>, usize, usize);

impl SpanContent {
    /// Returns the fields by which copies are recognised.
    pub fn essence(&self) -> Essence<'_> {
        let events = self.events.iter().filter(|event| !event.is_logged());
        Essence {
            duration_nanos: self.duration_nanos,
            kind: self.kind,
            name: &self.name,
            status_code: self.status_code,
            status_message: self.status_message.as_deref().unwrap_or_default(),
            parent_span_id: self.parent_span_id,
            resource: sorted_attributes(split(&self.resource).0.unwrap_or_default()),
            scope: sorted_fields(split(&self.scope).0.unwrap_or_default()),
            attributes: &self.attributes,
            events: events
                .map(|event| (event.time_unix_nano, &*event.name, event.sent_attributes()))
                .collect(),
            links: self.links.iter().map(|link| (link.trace_id, link.span_id)).collect(),
        }
    }

    /// Returns the amount of detail that the essence leaves out: the logged and dropped events, the number of rare fields, and the
    /// length of the resource, the scope, the links and the trace state. Compare it only between
    /// copies. The sample rate comes first: a span that was sent again after downsampling is there for
    /// certain, and must not count for other spans too.
    pub fn details(&self) -> Details {
        let links = self.links.iter().map(|link| link.other.len()).sum::<usize>();
        let state = self.trace_state.as_ref().map_or(0, Vec::len);
        let bytes = self.resource.len() + self.scope.len() + links + state;
        let dropped_events = self.rare[Rare::DroppedEvents as usize];
        (
            self.sample_rate,
            logs::rank(&self.events),
            dropped_events,
            self.rare.iter().flatten().count(),
            bytes,
        )
    }
}

impl SpanSet {
    /// Returns the content of a row, which is given as a chunk and a row in it. Cost: a binary
    /// search per attribute, and a copy of the span.
    pub fn content(&self, (number, row): (u32, u32)) -> SpanContent {
        let (chunk, at) = (&*self.chunks[number as usize], row as usize);
        SpanContent {
            duration_nanos: chunk.duration_nanos[at],
            kind: chunk.kind[at],
            name: self.names.value(chunk.name[at] as usize).to_owned(),
            status_code: chunk.status_code[at],
            status_message: bytes_at(&chunk.status_message, row)
                .map(|it| self.heap.value(it).into_owned()),
            parent_span_id: chunk.parent_span_id[at] as u64,
            resource: self.resources.entries()[chunk.resource[at] as usize].to_vec(),
            scope: self.scopes.entries()[chunk.scope[at] as usize].to_vec(),
            attributes: attributes_at(&self.attributes, &chunk.attributes, row, &self.heap),
            events: self.events((number, row)),
            links: entries_of(&chunk.links.spans, row)
                .map(|at| link_content(chunk, at, &self.heap))
                .collect(),
            trace_state: bytes_at(&chunk.trace_state, row).map(<[u8]>::to_vec),
            rare: std::array::from_fn(|field| rare_at(&chunk.rare[field], row)),
            sample_rate: SampleRate::of_stored(
                rare_at(&chunk.rare[Rare::SampleRate as usize], row).unwrap_or(0),
            ),
        }
    }

    /// Returns the events of a row.
    pub(crate) fn events(&self, (chunk, row): (u32, u32)) -> Vec<Event> {
        let chunk = &*self.chunks[chunk as usize];
        entries_of(&chunk.events.spans, row).map(|at| self.event_content(chunk, at)).collect()
    }

    fn event_content(&self, chunk: &SpanChunk, at: usize) -> Event {
        Event {
            time_unix_nano: chunk.events.time_unix_nano[at] as u64,
            name: self.event_names.value(chunk.events.name[at] as usize).to_owned(),
            attributes: attributes_at(
                &self.event_attributes,
                &chunk.events.attributes,
                at as u32,
                &self.heap,
            ),
            dropped_attributes: rare_at(&chunk.events.dropped_attributes, at as u32).unwrap_or(0)
                as u32,
        }
    }
}

fn link_content(chunk: &SpanChunk, at: usize, heap: &Heap) -> LinkContent {
    let links = &chunk.links;
    LinkContent {
        trace_id: (links.trace_id_high[at] as u64, links.trace_id_low[at] as u64),
        span_id: links.span_id[at] as u64,
        other: heap.attributes(links.other_of(at), AttributeFields::OfLink).into_owned(),
    }
}

fn bytes_at(column: &BytesColumn, row: u32) -> Option<&[u8]> {
    column.rows.binary_search(&row).ok().map(|at| column.get(at))
}

pub(crate) fn rare_at(column: &RareColumn, row: u32) -> Option<i64> {
    column.rows.binary_search(&row).ok().map(|at| column.values[at])
}

/// Returns the attributes of a row, from columns and rest. Values of the same key keep the order in
/// which the client sent them.
fn attributes_at(
    columns: &[(AttributeColumn, Arc<StringArray>)],
    chunk: &AttributeChunk,
    row: u32,
    heap: &Heap,
) -> Attributes {
    let mut attributes = Attributes::new();
    for column in chunk.columns_at(row) {
        if let Ok(at) = column.rows.binary_search(&row) {
            let (attribute, strings) = &columns[column.id as usize];
            attributes
                .push((attribute.key.as_bytes().to_vec(), any_value(column, at, strings, heap)));
        }
    }
    let rest = bytes_at(&chunk.rest, row).unwrap_or_default();
    add_attributes(&mut attributes, &heap.attributes(rest, AttributeFields::All));
    attributes.sort_by(|(a, _), (b, _)| a.cmp(b));
    attributes
}

/// Adds the `KeyValue` messages in field 1 of `message`.
fn add_attributes(attributes: &mut Attributes, message: &[u8]) {
    let mut fields = Fields::new(message);
    while let Ok(Some((number, field))) = fields.next_field() {
        if number == 1
            && let Ok(pair) = field.bytes().and_then(KeyValue::parse)
        {
            attributes.push((pair.key.to_vec(), pair.value.unwrap_or_default().to_vec()));
        }
    }
}

/// Returns the attributes of a `Resource` message, sorted by key.
fn sorted_attributes(message: &[u8]) -> Attributes {
    let mut attributes = Attributes::new();
    add_attributes(&mut attributes, message);
    attributes.sort_by(|(a, _), (b, _)| a.cmp(b));
    attributes
}

/// Returns the texts and messages in `message`, sorted by their field numbers. Empty ones are left
/// out, since they mean the same as missing ones.
fn sorted_fields(message: &[u8]) -> Vec<(u32, Vec<u8>)> {
    let mut found = Vec::new();
    let mut fields = Fields::new(message);
    while let Ok(Some((number, field))) = fields.next_field() {
        if let Ok(bytes) = field.bytes()
            && !bytes.is_empty()
        {
            found.push((number, bytes.to_vec()));
        }
    }
    found.sort();
    found
}
