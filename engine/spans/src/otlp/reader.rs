//! Reads rows of the span table as OTLP spans, one at a time.
//!
//! Each span is written into a [`SpanBuffer`], which keeps its strings and lists for the next one. So
//! a writer of any format can walk through many spans without allocating for their keys and values.

use std::{mem::take, ops::Range, sync::Arc};

use arrow::{
    array::{Array, BinaryArray, Int32Array, Int64Array, ListArray},
    record_batch::RecordBatch,
};
use prost::Message;
use skein_base::error::{Error, Result};
use skein_proto::otlp::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::{Span, Status, span},
};

use super::{
    assemble::{decode_key_value, entries, value_at},
    wire::{self, Fields, WireError, usual_attribute},
};
use crate::{
    TraceId,
    builder::{ODD_PARENT_IS_ZERO, ODD_STATUS_IS_EMPTY},
    read::{ColumnFinder, Texts, Typed, binary_opt, ints, list_items, list_opt, small_ints, texts},
    schema::{AttributeField, Column, RARE, RareField, SpanSchema},
};

/// A longer string is not kept for reuse. Otherwise all strings would grow to the longest value.
const KEPT_TEXT_BYTES_MAX: usize = 4 << 10;

/// Holds one span at a time, and reuses its memory for the next.
#[derive(Debug, Default)]
pub struct SpanBuffer {
    pub(super) span: Span,
    spare: Spare,
}

/// Empty strings and lists of earlier spans.
#[derive(Debug, Default)]
struct Spare {
    texts: Vec<String>,
    lists: Vec<Vec<KeyValue>>,
}

impl Spare {
    #[inline]
    fn text(&mut self, text: &str) -> String {
        let mut own = self.texts.pop().unwrap_or_default();
        own.push_str(text);
        own
    }

    #[inline]
    fn keep_text(&mut self, mut text: String) {
        if (1..=KEPT_TEXT_BYTES_MAX).contains(&text.capacity()) {
            text.clear();
            self.texts.push(text);
        }
    }

    /// Empties `attributes`. The last is kept first, so that a similar span gets each string back in
    /// its old place.
    fn keep_attributes(&mut self, attributes: &mut Vec<KeyValue>) {
        while let Some(KeyValue { key, value, .. }) = attributes.pop() {
            self.keep_text(key);
            if let Some(AnyValue { value: Some(Value::StringValue(text)) }) = value {
                self.keep_text(text);
            }
        }
    }

    fn keep_span(&mut self, span: &mut Span) {
        while let Some(mut event) = span.events.pop() {
            self.keep_attributes(&mut event.attributes);
            self.lists.push(event.attributes);
            self.keep_text(event.name);
        }
        self.keep_attributes(&mut span.attributes);
        if let Some(status) = span.status.take() {
            self.keep_text(status.message);
        }
        span.links.clear();
    }

    #[inline]
    fn attribute(&mut self, key: &str, value: Value) -> KeyValue {
        let value = Some(AnyValue { value: Some(value) });
        KeyValue { key: self.text(key), value, ..KeyValue::default() }
    }

    /// Decodes a stored `KeyValue` that has the usual form. Returns None for all others.
    #[inline]
    fn usual_attribute(&mut self, message: &[u8]) -> Option<KeyValue> {
        let (key, value) = usual_attribute(message)?;
        let key = str::from_utf8(key).ok()?;
        let value = match value {
            wire::AnyValue::String(text) => {
                Value::StringValue(self.text(str::from_utf8(text).ok()?))
            }
            wire::AnyValue::Int(number) => Value::IntValue(number),
            wire::AnyValue::Double(number) => Value::DoubleValue(number),
            wire::AnyValue::Bool(flag) => Value::BoolValue(flag),
            _ => return None,
        };
        Some(self.attribute(key, value))
    }
}

/// The fields of a span by which it is sorted and placed in its trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct SpanOutline {
    pub span_id: u64,
    /// None if the span names no parent.
    pub parent_span_id: Option<u64>,
    pub kind: i32,
    pub status_code: i32,
    pub start_unix_nano: u64,
    pub end_unix_nano: u64,
}

impl SpanOutline {
    /// Returns the outline of a message. An id that does not have eight bytes counts as 0.
    pub fn of(span: &Span) -> Self {
        let number = |id: &[u8]| id.try_into().map_or(0, u64::from_be_bytes);
        let has_parent = !span.parent_span_id.is_empty();
        Self {
            span_id: number(&span.span_id),
            parent_span_id: has_parent.then(|| number(&span.parent_span_id)),
            kind: span.kind,
            status_code: span.status.as_ref().map_or(0, |status| status.code),
            start_unix_nano: span.start_time_unix_nano,
            end_unix_nano: span.end_time_unix_nano,
        }
    }
}

/// The columns of a batch, found once, so that its rows can be read in any order.
#[derive(Debug)]
pub struct SpanReader {
    /// The high and the low halves.
    trace_ids: Option<(Int64Array, Int64Array)>,
    span_ids: Int64Array,
    parent_distances: Int32Array,
    absent_parents: Int64Array,
    trace_starts: Int64Array,
    start_offsets: Int64Array,
    durations: Int64Array,
    names: Texts,
    kinds: Int32Array,
    status_codes: Int32Array,
    status_messages: Option<Texts>,
    trace_states: Option<Texts>,
    /// In the order of [`RARE`].
    rare: Vec<Option<Int64Array>>,
    attributes: Attributes,
    events: Option<Events>,
    links: Option<Links>,
}

impl SpanReader {
    /// Returns the columns of `schema` that a span is read from, without those of its trace id.
    pub fn columns(schema: &SpanSchema) -> Vec<Column> {
        use Column::{
            Descendants, Rare, RootName, RootService, Service, TraceDuration, TraceIdHigh,
            TraceIdLow,
        };
        let mut columns = schema.columns();
        columns.retain(|column| {
            let is_of_trace =
                matches!(column, TraceIdHigh | TraceIdLow | TraceDuration | RootService | RootName);
            !is_of_trace && !matches!(column, Service | Descendants | Rare(RareField::SampleRate))
        });
        columns
    }

    /// Prepares to read `rows` of `batch`. The batch must contain whole traces, since a parent is
    /// found by its distance. Spans lack the trace id, attributes, events or links for which it has no
    /// column. Cost: some nanoseconds per attribute of these rows. Errors: `Data`.
    pub fn new(batch: &RecordBatch, schema: &SpanSchema, rows: Range<usize>) -> Result<Self> {
        let texts_opt = |name: &str| batch.column_by_name(name).map(Texts::of).transpose();
        let filled = |name: &str| -> Result<Option<&ListArray>> {
            Ok(list_opt(batch, name)?.filter(|list| !list.values().is_empty()))
        };
        let events = filled("events")?.map(|list| Events::new(list, schema, &rows));
        Ok(Self {
            trace_ids: ints_opt(batch, "trace_id_high")?.zip(ints_opt(batch, "trace_id_low")?),
            span_ids: ints(batch, "span_id")?.clone(),
            parent_distances: small_ints(batch, "parent_distance")?.clone(),
            absent_parents: ints(batch, "parent_span_id")?.clone(),
            trace_starts: ints(batch, "trace_start_unix_nano")?.clone(),
            start_offsets: ints(batch, "start_offset_nanos")?.clone(),
            durations: ints(batch, "duration_nanos")?.clone(),
            names: texts(batch, "name")?,
            kinds: small_ints(batch, "kind")?.clone(),
            status_codes: small_ints(batch, "status_code")?.clone(),
            status_messages: texts_opt("status_message")?,
            trace_states: texts_opt("trace_state")?,
            rare: RARE.iter().map(|(_, _, name)| ints_opt(batch, name)).collect::<Result<_>>()?,
            events: events.transpose()?,
            links: filled("links")?.map(Links::new).transpose()?,
            attributes: Attributes::new(batch, &schema.attributes, "span_attributes_rest", rows)?,
        })
    }

    /// Returns the memory that the reader takes besides its batch.
    pub fn memory_bytes(&self) -> usize {
        let of_events = self.events.as_ref().map_or(0, |events| events.attributes.memory_bytes());
        self.attributes.memory_bytes() + of_events
    }

    fn rare(&self, field: RareField, row: usize) -> i64 {
        count_at(self.rare[field as usize].as_ref(), row)
    }

    /// Returns the outline of the span in `row`. Errors: `Data`.
    pub fn outline(&self, row: usize) -> Result<SpanOutline> {
        let start = self.trace_starts.value(row).wrapping_add(self.start_offsets.value(row));
        Ok(SpanOutline {
            span_id: self.span_ids.value(row) as u64,
            parent_span_id: self.parent(row)?,
            kind: self.kinds.value(row),
            status_code: self.status_codes.value(row),
            start_unix_nano: start as u64,
            end_unix_nano: start.wrapping_add(self.durations.value(row)) as u64,
        })
    }

    fn parent(&self, row: usize) -> Result<Option<u64>> {
        let distance = self.parent_distances.value(row);
        if distance > 0 {
            let parent = row
                .checked_sub(distance as usize)
                .ok_or_else(|| Error::data("a parent reference points outside its trace"))?;
            return Ok(Some(self.span_ids.value(parent) as u64));
        }
        if self.absent_parents.is_valid(row) {
            return Ok(Some(self.absent_parents.value(row) as u64));
        }
        Ok((self.rare(RareField::Oddities, row) & ODD_PARENT_IS_ZERO != 0).then_some(0))
    }

    /// Writes the span in `row` into `buffer`, and returns it. Errors: `Data`.
    pub fn read<'b>(&self, row: usize, buffer: &'b mut SpanBuffer) -> Result<&'b mut Span> {
        let SpanBuffer { span, spare } = buffer;
        spare.keep_span(span);
        let outline = self.outline(row)?;
        let trace_id = self.trace_ids.as_ref();
        let trace_id =
            trace_id.map(|(high, low)| TraceId::from_halves(high.value(row), low.value(row)).0);
        set_id(&mut span.trace_id, trace_id);
        set_id(&mut span.span_id, Some(outline.span_id.to_be_bytes()));
        set_id(&mut span.parent_span_id, outline.parent_span_id.map(u64::to_be_bytes));
        text_at(self.trace_states.as_ref(), row).clone_into(&mut span.trace_state);
        text_at(Some(&self.names), row).clone_into(&mut span.name);
        span.kind = outline.kind;
        span.start_time_unix_nano = outline.start_unix_nano;
        span.end_time_unix_nano = outline.end_unix_nano;
        span.flags = self.rare(RareField::Flags, row) as u32;
        span.dropped_attributes_count = self.rare(RareField::DroppedAttributes, row) as u32;
        span.dropped_events_count = self.rare(RareField::DroppedEvents, row) as u32;
        span.dropped_links_count = self.rare(RareField::DroppedLinks, row) as u32;
        let message = text_at(self.status_messages.as_ref(), row);
        let is_sent_empty = self.rare(RareField::Oddities, row) & ODD_STATUS_IS_EMPTY != 0;
        if outline.status_code != 0 || !message.is_empty() || is_sent_empty {
            span.status = Some(Status { message: spare.text(message), code: outline.status_code });
        }
        self.attributes.read(row, &mut span.attributes, spare)?;
        if let Some(events) = &self.events {
            events.read(row, span, spare)?;
        }
        if let Some(links) = &self.links {
            links.read(row, &mut span.links)?;
        }
        Ok(span)
    }

    /// Returns the span in `row` as a message of its own. Errors: `Data`.
    pub fn span(&self, row: usize) -> Result<Span> {
        self.read(row, &mut SpanBuffer::default()).map(take)
    }
}

/// Replaces `id`. None makes it empty.
pub(super) fn set_id<const N: usize>(id: &mut Vec<u8>, bytes: Option<[u8; N]>) {
    id.clear();
    if let Some(bytes) = bytes {
        id.extend_from_slice(&bytes);
    }
}

fn ints_opt(batch: &RecordBatch, name: &str) -> Result<Option<Int64Array>> {
    batch.column_by_name(name).map(|_| ints(batch, name).cloned()).transpose()
}

fn count_at(counts: Option<&Int64Array>, row: usize) -> i64 {
    counts.filter(|counts| counts.is_valid(row)).map_or(0, |counts| counts.value(row))
}

fn text_at(texts: Option<&Texts>, row: usize) -> &str {
    texts.and_then(|texts| texts.get(row)).unwrap_or_default()
}

#[derive(Debug)]
struct Events {
    list: ListArray,
    time_offsets: Int64Array,
    names: Texts,
    dropped_attributes: Option<Int64Array>,
    attributes: Attributes,
}

impl Events {
    fn new(list: &ListArray, schema: &SpanSchema, rows: &Range<usize>) -> Result<Self> {
        let items = list_items(list)?;
        let offsets = list.value_offsets();
        let own = offsets[rows.start] as usize..offsets[rows.end] as usize;
        Ok(Self {
            list: list.clone(),
            time_offsets: ints(&items, "time_offset_nanos")?.clone(),
            names: texts(&items, "name")?,
            dropped_attributes: ints_opt(&items, "dropped_attributes_count")?,
            attributes: Attributes::new(&items, &schema.event_attributes, "attributes_rest", own)?,
        })
    }

    fn read(&self, row: usize, span: &mut Span, spare: &mut Spare) -> Result<()> {
        let own = entries(&self.list, row);
        span.events.reserve_exact(own.len());
        for at in own {
            let name = spare.text(text_at(Some(&self.names), at));
            let mut attributes = spare.lists.pop().unwrap_or_default();
            self.attributes.read(at, &mut attributes, spare)?;
            let offset = self.time_offsets.value(at) as u64;
            span.events.push(span::Event {
                time_unix_nano: span.start_time_unix_nano.wrapping_add(offset),
                name,
                attributes,
                dropped_attributes_count: count_at(self.dropped_attributes.as_ref(), at) as u32,
            });
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Links {
    list: ListArray,
    trace_id_highs: Int64Array,
    trace_id_lows: Int64Array,
    span_ids: Int64Array,
    others: BinaryArray,
}

impl Links {
    fn new(list: &ListArray) -> Result<Self> {
        let items = list_items(list)?;
        let others = binary_opt(&items, "other")?.cloned();
        Ok(Self {
            list: list.clone(),
            trace_id_highs: ints(&items, "trace_id_high")?.clone(),
            trace_id_lows: ints(&items, "trace_id_low")?.clone(),
            span_ids: ints(&items, "span_id")?.clone(),
            others: others.ok_or_else(|| Error::data("column links.other is missing"))?,
        })
    }

    fn read(&self, row: usize, links: &mut Vec<span::Link>) -> Result<()> {
        let own = entries(&self.list, row);
        links.reserve_exact(own.len());
        for at in own {
            let other = self.others.value(at);
            let mut link = span::Link::decode(other)
                .map_err(|e| Error::data("reading a link").with_source(e))?;
            let (has_trace_id, has_span_id) = link_ids_in(other);
            if !has_trace_id {
                let high = self.trace_id_highs.value(at);
                link.trace_id = TraceId::from_halves(high, self.trace_id_lows.value(at)).0.to_vec();
            }
            if !has_span_id {
                link.span_id = self.span_ids.value(at).to_be_bytes().to_vec();
            }
            links.push(link);
        }
        Ok(())
    }
}

/// Returns whether the stored fields of a link include its trace id and its span id. They do if an
/// id has an unusual length.
fn link_ids_in(other: &[u8]) -> (bool, bool) {
    let mut has_trace_id = false;
    let mut has_span_id = false;
    let mut fields = Fields::new(other);
    while let Ok(Some((number, _))) = fields.next_field() {
        has_trace_id |= number == 1;
        has_span_id |= number == 2;
    }
    (has_trace_id, has_span_id)
}

/// The attribute columns of some rows, and their attributes without a column.
///
/// A row has values in few of hundreds of columns. So the columns of each row are listed once, and a
/// read costs only the values that exist.
#[derive(Debug)]
struct Attributes {
    columns: Vec<(Arc<str>, Typed)>,
    first_row: usize,
    /// For each row the start of its entries in `positions`, and then the end of the last.
    starts: Vec<u32>,
    /// Positions in `columns`.
    positions: Vec<u32>,
    rest: Option<BinaryArray>,
}

impl Attributes {
    fn new(
        batch: &RecordBatch,
        fields: &[AttributeField],
        rest: &str,
        rows: Range<usize>,
    ) -> Result<Self> {
        let finder = ColumnFinder::new(batch);
        let mut columns: Vec<(Arc<str>, Typed)> = Vec::new();
        for field in fields {
            if let Some(array) = finder.find(&field.name)
                && array.null_count() < array.len()
            {
                columns.push((field.column.key.clone(), Typed::of(array)?));
            }
        }
        // Each entry is first the number of values in its row, then their end, and then their start.
        let mut starts = vec![0_u32; rows.len() + 1];
        for (_, column) in &columns {
            for_each_value(column, &rows, |at| starts[at] += 1);
        }
        (1..starts.len()).for_each(|at| starts[at] += starts[at - 1]);
        let mut positions = vec![0_u32; starts[rows.len()] as usize];
        for (position, (_, column)) in columns.iter().enumerate().rev() {
            for_each_value(column, &rows, |at| {
                starts[at] -= 1;
                positions[starts[at] as usize] = position as u32;
            });
        }
        let rest = binary_opt(batch, rest)?.cloned();
        Ok(Self { columns, first_row: rows.start, starts, positions, rest })
    }

    fn memory_bytes(&self) -> usize {
        size_of_val(&*self.columns) + size_of_val(&*self.starts) + size_of_val(&*self.positions)
    }

    fn read(&self, row: usize, out: &mut Vec<KeyValue>, spare: &mut Spare) -> Result<()> {
        let at = row - self.first_row;
        let positions = &self.positions[self.starts[at] as usize..self.starts[at + 1] as usize];
        let rest = self.rest.as_ref().filter(|rest| rest.is_valid(row));
        let rest = Fields::new(rest.map_or(&[][..], |rest| rest.value(row)));
        if out.capacity() == 0 {
            let mut fields = rest;
            let rare = std::iter::from_fn(|| fields.next_field().ok().flatten());
            out.reserve_exact(positions.len() + rare.count());
        }
        for &position in positions {
            let (key, column) = &self.columns[position as usize];
            let value = match column {
                Typed::Text(texts) => {
                    texts.get(row).map(|text| Value::StringValue(spare.text(text)))
                }
                other => value_at(other, row),
            };
            out.extend(value.map(|value| spare.attribute(key, value)));
        }
        let corrupt = |e: WireError| Error::data("reading rare attributes").with_source(e);
        let mut fields = rest;
        while let Some((_, field)) = fields.next_field().map_err(corrupt)? {
            let message = field.bytes().map_err(corrupt)?;
            out.push(match spare.usual_attribute(message) {
                Some(attribute) => attribute,
                None => decode_key_value(message)?,
            });
        }
        Ok(())
    }
}

/// Calls `visit` with the position in `rows` of each row that has a value.
fn for_each_value(column: &Typed, rows: &Range<usize>, visit: impl FnMut(usize)) {
    match column.nulls() {
        Some(nulls) => nulls.inner().slice(rows.start, rows.len()).set_indices().for_each(visit),
        None => (0..rows.len()).for_each(visit),
    }
}
