//! Appends a checked [`ArrowSpans`] to a [`SpanBuilder`], column by column. After this the spans
//! are live, like spans from OTLP requests.

use std::ops::Range;

use arrow::array::{Array, BinaryArray};

use super::{
    ArrowSpans,
    entries::{Events, Links},
    sparse::Sparse,
    values::{Attribute, Encoder, Values},
};
use crate::{
    TraceId,
    append::SLICE_ROWS,
    attributes::AttributeTable,
    builder::SpanBuilder,
    columns::AttributeType,
    heap::{AttributeFields, Deduplicator},
    pool::Pool,
    read::{Texts, Typed},
};

impl SpanBuilder {
    /// Appends the spans of `table`. `record_bytes` is the length of its log record and is shared
    /// out among the spans as their size. Cost: copies of columns, one look-up per distinct value
    /// and per row's trace; nothing is allocated per span.
    pub fn append_table(&mut self, table: &ArrowSpans, record_bytes: usize) {
        let resources = table.resource.interned(|message, url| self.resource(message, url));
        let scopes = table.scope.interned(|message, url| self.scope(message, url));
        let names = interned(&mut self.names, table.name.as_ref(), table.rows);
        let event_names = table.events.as_ref().map(|events| {
            interned(&mut self.event_names, events.name.as_ref(), events.time_unix_nano.len())
        });
        for from in (0..table.rows).step_by(SLICE_ROWS) {
            let rows = from..(from + SLICE_ROWS).min(table.rows);
            self.make_room(rows.len(), table.text_bytes);
            let base = self.next_row();
            append_attributes(
                &mut self.attributes,
                base,
                rows.clone(),
                &table.attributes,
                &table.sparse,
                table.rest.as_ref(),
                &mut self.heap,
            );
            if let (Some(events), Some(names)) = (&table.events, &event_names) {
                self.append_events(base, rows.clone(), events, names);
            }
            if let Some(links) = &table.links {
                self.append_links(base, rows.clone(), links);
            }
            let share =
                |row: usize| (record_bytes as u128 * row as u128 / table.rows as u128) as usize;
            let bytes = share(rows.end) - share(rows.start);
            self.append_fixed(table, rows.clone(), &resources, &scopes, &names, bytes);
            self.note_repeats(base as usize..base as usize + rows.len());
            // The length of a slice's text is not known, so each slice counts the text of the whole
            // table. At worst, the builder ends its chunk early and begins a new one.
            self.head_bytes += bytes.max(table.text_bytes);
            self.freeze_if_full();
        }
    }

    /// Appends the columns that every span has. This creates the rows, so attributes, events and
    /// links must be appended before.
    fn append_fixed(
        &mut self,
        table: &ArrowSpans,
        rows: Range<usize>,
        resources: &[u32],
        scopes: &[u32],
        names: &[u32],
        bytes: usize,
    ) {
        let base = self.next_row();
        for row in rows.clone() {
            self.head.trace.push(
                self.traces.number(TraceId::from_halves(
                    table.trace_id_high[row],
                    table.trace_id_low[row],
                )),
            );
        }
        let head = &mut self.head;
        for (to, from) in [
            (&mut head.trace_id_high, &table.trace_id_high),
            (&mut head.trace_id_low, &table.trace_id_low),
            (&mut head.span_id, &table.span_id),
            (&mut head.parent_span_id, &table.parent_span_id),
            (&mut head.start_unix_nano, &table.start_unix_nano),
            (&mut head.duration_nanos, &table.duration_nanos),
        ] {
            to.extend_from_slice(&from[rows.clone()]);
        }
        head.kind.extend_from_slice(&table.kind[rows.clone()]);
        head.status_code.extend_from_slice(&table.status_code[rows.clone()]);
        head.name.extend_from_slice(&names[rows.clone()]);
        head.resource.extend(
            table.resource.codes[rows.clone()].iter().map(|&code| resources[code as usize]),
        );
        head.scope
            .extend(table.scope.codes[rows.clone()].iter().map(|&code| scopes[code as usize]));
        head.wire_bytes.extend(std::iter::repeat_n(
            u32::try_from(bytes / rows.len().max(1)).unwrap_or(u32::MAX),
            rows.len(),
        ));
        for (at, text) in table.status_message.iter().flat_map(|it| it.not_empty(rows.clone())) {
            head.push_status_message(base + at, text, &mut self.heap);
        }
        for (at, text) in table.trace_state.iter().flat_map(|it| it.not_empty(rows.clone())) {
            head.push_trace_state(base + at, text);
        }
        for (rare, counts) in head.rare.iter_mut().zip(&table.counts) {
            let Some(counts) = counts else { continue };
            rows.clone().filter(|&row| counts.is_valid(row)).for_each(|row| {
                rare.push_nonzero(base + (row - rows.start) as u32, counts.value(row))
            });
        }
        self.spans += rows.len();
        self.version += rows.len() as u64;
        self.wire_bytes += bytes as u64;
    }

    fn append_events(&mut self, base: u32, rows: Range<usize>, events: &Events, names: &[u32]) {
        let first_event = self.next_event_row();
        let entries = events.offsets[rows.start] as usize..events.offsets[rows.end] as usize;
        append_attributes(
            &mut self.event_attributes,
            first_event,
            entries.clone(),
            &events.attributes,
            &[],
            events.rest.as_ref(),
            &mut self.heap,
        );
        let head = &mut self.head.events;
        for (at, row) in rows.enumerate() {
            head.spans.extend(std::iter::repeat_n(
                base + at as u32,
                (events.offsets[row + 1] - events.offsets[row]) as usize,
            ));
        }
        head.time_unix_nano.extend_from_slice(&events.time_unix_nano[entries.clone()]);
        head.name.extend_from_slice(&names[entries.clone()]);
        if let Some(dropped) = &events.dropped_attributes {
            for at in entries.clone().filter(|&at| dropped.is_valid(at)) {
                head.dropped_attributes
                    .push_nonzero(first_event + (at - entries.start) as u32, dropped.value(at));
            }
        }
    }

    fn append_links(&mut self, base: u32, rows: Range<usize>, links: &Links) {
        let head = &mut self.head.links;
        let entries = links.offsets[rows.start] as usize..links.offsets[rows.end] as usize;
        for (at, row) in rows.enumerate() {
            head.spans.extend(std::iter::repeat_n(
                base + at as u32,
                (links.offsets[row + 1] - links.offsets[row]) as usize,
            ));
        }
        head.trace_id_high.extend_from_slice(&links.trace_id_high[entries.clone()]);
        head.trace_id_low.extend_from_slice(&links.trace_id_low[entries.clone()]);
        head.span_id.extend_from_slice(&links.span_id[entries.clone()]);
        for at in entries {
            self.heap.store_attributes(
                links.other.value(at),
                AttributeFields::OfLink,
                &mut head.other,
            );
            head.other_ends.push(head.other.len() as u32);
        }
    }
}

/// Returns the number in `pool` of each row's text. Rows without a text get the number of the empty
/// text.
fn interned(pool: &mut Pool, texts: Option<&Texts>, rows: usize) -> Vec<u32> {
    match texts {
        None => vec![pool.intern(b""); rows],
        Some(Texts::Dictionary(dictionary, values)) => {
            let known: Vec<u32> = values
                .iter()
                .map(|text| pool.intern(text.unwrap_or_default().as_bytes()))
                .collect();
            let keys = dictionary.keys();
            match keys.nulls() {
                None => keys.values().iter().map(|&key| known[key as usize]).collect(),
                Some(_) => keys
                    .iter()
                    .map(|key| key.map_or_else(|| pool.intern(b""), |key| known[key as usize]))
                    .collect(),
            }
        }
        Some(texts) => (0..rows)
            .map(|row| pool.intern(texts.get(row).unwrap_or_default().as_bytes()))
            .collect(),
    }
}

/// Appends the attributes and the rest of `rows`. Row `rows.start + i` of the table becomes row
/// `base + i` of the builder.
fn append_attributes(
    table: &mut AttributeTable,
    base: u32,
    rows: Range<usize>,
    dense: &[Attribute],
    sparse: &[Sparse],
    rest: Option<&BinaryArray>,
    heap: &mut Deduplicator,
) {
    let mut refused = Vec::new();
    for attribute in dense {
        let Values::Each(values) = &attribute.values else { continue };
        match table.column(&attribute.key, type_of(values)) {
            Some(mut column) => column.extend(|at| base + at as u32, values, rows.clone(), heap),
            None => refused.push(Refused { attribute, rows: None, next: 0 }),
        }
    }
    for Sparse { rows: there, attributes } in sparse {
        let place = |row: usize| there.partition_point(|&there| (there as usize) < row);
        let range = place(rows.start)..place(rows.end);
        let new_row = |at: usize| base + (there[range.start + at] - rows.start as u32);
        if range.is_empty() {
            continue;
        }
        for attribute in attributes {
            let Values::Each(values) = &attribute.values else { continue };
            match table.column(&attribute.key, type_of(values)) {
                Some(mut column) => column.extend(new_row, values, range.clone(), heap),
                None => refused.push(Refused { attribute, rows: Some(there), next: range.start }),
            }
        }
    }
    if refused.is_empty() && rest.is_none() {
        return;
    }
    let (mut encoder, mut fields) = (Encoder::default(), Vec::new());
    for (at, row) in rows.enumerate() {
        fields.clear();
        refused.iter_mut().for_each(|refused| refused.write(&mut encoder, &mut fields, row));
        if let Some(rest) = rest.filter(|rest| rest.is_valid(row)) {
            fields.extend_from_slice(rest.value(row));
        }
        if !fields.is_empty() {
            table.push_rest_fields(base + at as u32, &fields, heap);
        }
    }
}

/// An attribute for which the builder has no column left, since it has reached its limit of keys.
struct Refused<'a> {
    attribute: &'a Attribute,
    /// The rows of its values, ascending. None if every row has an entry.
    rows: Option<&'a [u32]>,
    /// The position in `rows` of the next value to write.
    next: usize,
}

impl Refused<'_> {
    /// Writes the value of `row`, if there is one. Call it for each row in ascending order.
    fn write(&mut self, encoder: &mut Encoder, out: &mut Vec<u8>, row: usize) {
        let place = match self.rows {
            None => row,
            Some(rows) if rows.get(self.next) == Some(&(row as u32)) => {
                self.next += 1;
                self.next - 1
            }
            Some(_) => return,
        };
        if self.attribute.is_valid(place) {
            encoder.pair(out, 1, self.attribute, place);
        }
    }
}

fn type_of(values: &Typed) -> AttributeType {
    match values {
        Typed::Text(_) => AttributeType::String,
        Typed::Int(_) => AttributeType::Int,
        Typed::Double(_) => AttributeType::Double,
        Typed::Bool(_) => AttributeType::Bool,
    }
}
