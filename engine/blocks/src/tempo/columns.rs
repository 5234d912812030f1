//! Builds the columns of the span table from decoded columns of a Tempo file.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder, Int32Array, Int64Array, ListArray,
        StringArray, StructArray, UInt32Array, new_null_array,
    },
    buffer::{NullBuffer, OffsetBuffer},
    compute::{is_not_null, take},
    datatypes::{DataType, Field, Int32Type, Int64Type},
};
use skein_base::error::{Error, Result};
use skein_spans::{
    columns::AttributeType,
    otlp::wire::{Field as WireField, Fields, write_bytes_field},
    schema::{AttributeField, Column, EventColumn, RARE, RareField, link_fields},
};

use super::{
    attributes::{Attributes, OwnColumn, typed_column, write_own},
    flat::Decoded,
    layout::{Layout, span_id},
    nested::{Dictionary, Nested, binary, column, dictionary, numbers, plain, unsigned},
    reader::TempoBlock,
    summary::{Group, dropped, own_of, trace_id, write_dropped},
};
use crate::native::index::RowTraces;

/// The rows of one trace in a result.
#[derive(Debug, Clone)]
pub(super) struct Piece {
    /// The position of the trace in its row group, in block order: newest trace first.
    pub(super) trace: usize,
    /// The rows in the row group.
    pub(super) rows: Range<usize>,
    /// The position of the trace among the decoded ones.
    pub(super) decoded: usize,
    /// The number of spans that lie before the trace in the row group of the file and were not
    /// decoded.
    pub(super) skipped_spans: u32,
}

/// The result of one read: which rows it has, and the decoded columns.
pub(super) struct Rows<'a> {
    pub(super) block: &'a TempoBlock,
    pub(super) group: &'a Group,
    pub(super) layout: &'a Layout,
    pub(super) traces: RowTraces<'a>,
    pub(super) pieces: &'a [Piece],
    /// The position of each row's span among the decoded ones.
    pub(super) spans: UInt32Array,
    pub(super) decoded: Decoded,
    /// Whether the result has all rows of the row group.
    pub(super) is_whole: bool,
}

/// The requested attributes of spans or events. A single pass over their lists finds all of them.
struct FoundAttributes {
    attributes: Option<Attributes>,
    /// The entries of each attribute column, in the order of the requested columns.
    columns: Vec<Vec<(u32, u32)>>,
}

impl FoundAttributes {
    fn of(owners: &StructArray, fields: &[&AttributeField]) -> Result<Self> {
        let attributes = Attributes::of(owners)?;
        let wanted: Vec<_> = fields.iter().map(|field| key_of(field)).collect();
        let columns = attributes.as_ref().map_or_else(Vec::new, |found| found.find(&wanted));
        Ok(Self { attributes, columns })
    }

    fn column(&self, at: usize) -> Option<(&Attributes, &[(u32, u32)])> {
        Some((self.attributes.as_ref()?, self.columns.get(at)?))
    }
}

fn key_of(field: &AttributeField) -> (&str, AttributeType) {
    (&field.column.key, field.column.kind)
}

impl Rows<'_> {
    /// Returns the columns of the result, in the order of `columns`, which must all be in the
    /// schema.
    pub(super) fn columns(
        &self,
        columns: &[Column],
        events: &[EventColumn],
    ) -> Result<Vec<ArrayRef>> {
        let spans = self.decoded.spans.as_ref();
        let schema = self.block.schema();
        let fields: Vec<&AttributeField> = columns
            .iter()
            .filter_map(|column| match column {
                Column::Attribute(at) | Column::Presence(at) => {
                    Some(&schema.attributes[*at as usize])
                }
                _ => None,
            })
            .collect();
        let found = match spans {
            Some(spans) if !fields.is_empty() => FoundAttributes::of(spans, &fields)?,
            _ => FoundAttributes { attributes: None, columns: Vec::new() },
        };
        let mut next_attribute = 0;
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(columns.len());
        for &column in columns {
            arrays.push(match column {
                Column::Attribute(_) | Column::Presence(_) => {
                    let field = fields[next_attribute];
                    let listed = found.column(next_attribute);
                    next_attribute += 1;
                    let array = self.attribute(needed(spans)?, field, listed)?;
                    match column {
                        Column::Presence(_) => Arc::new(is_not_null(&array)?),
                        _ => array,
                    }
                }
                _ => self.column(column, events, spans)?,
            });
        }
        Ok(arrays)
    }

    fn column(
        &self,
        column: Column,
        events: &[EventColumn],
        spans: Option<&StructArray>,
    ) -> Result<ArrayRef> {
        let ids = |half: fn(u128) -> i64| self.per_trace(|piece| half(self.traces.id(piece.trace)));
        Ok(match column {
            Column::TraceIdHigh => ids(|id| (id >> 64) as i64),
            Column::TraceIdLow => ids(|id| id as i64),
            Column::TraceStart => self.per_trace(|piece| self.start_of(piece)),
            Column::TraceDuration => {
                let durations = unsigned(needed(self.decoded.traces.as_ref())?, "DurationNano")?;
                // If all spans end before they start, the stored duration has wrapped below zero.
                self.per_trace(|piece| durations.value(piece.decoded).max(0))
            }
            Column::RootService => self.per_trace_text("RootServiceName")?,
            Column::RootName => self.per_trace_text("RootSpanName")?,
            Column::ParentDistance => Arc::new(self.of_layout(&self.layout.parent_distance)),
            Column::Descendants => Arc::new(self.of_layout(&self.layout.descendants)),
            Column::Resource => Arc::new(self.of_shared(|(resource, _)| Some(resource))),
            Column::Scope => Arc::new(self.of_shared(|(_, scope)| Some(scope))),
            Column::Service => {
                let services = &self.block.services().of_resource;
                let keys = self.of_shared(|(resource, _)| services[resource as usize]);
                Arc::new(Dictionary::try_new(keys, self.block.services().names.clone())?)
            }
            Column::SpanId => {
                let ids = binary(needed(spans)?, "SpanID")?;
                self.per_span(|span| span_id(ids, span))
            }
            Column::ParentSpanId => {
                let parents = binary(needed(spans)?, "ParentSpanID")?;
                let distances = self.rows().map(|row| self.layout.parent_distance.value(row));
                let parent = |(&span, distance): (&u32, i32)| {
                    let parent = span_id(parents, span as usize);
                    (distance <= 0 && parent != 0).then_some(parent)
                };
                Arc::new(self.spans().iter().zip(distances).map(parent).collect::<Int64Array>())
            }
            Column::StartOffset => {
                let starts = unsigned(needed(spans)?, "StartTimeUnixNano")?;
                let mut offsets = Vec::with_capacity(self.spans().len());
                let mut rows = self.spans().iter();
                for piece in self.pieces {
                    let trace = self.start_of(piece);
                    let offset = |&span: &u32| starts.value(span as usize).wrapping_sub(trace);
                    offsets.extend(rows.by_ref().take(piece.rows.len()).map(offset));
                }
                Arc::new(Int64Array::from(offsets))
            }
            Column::Duration => {
                let durations = unsigned(needed(spans)?, "DurationNano")?;
                self.per_span(|span| durations.value(span))
            }
            Column::Name => self.taken(super::nested::column(needed(spans)?, "Name")?)?,
            Column::Kind => self.enumeration(needed(spans)?, "Kind")?,
            Column::StatusCode => self.enumeration(needed(spans)?, "StatusCode")?,
            Column::StatusMessage => self.texts(spans, "StatusMessage")?,
            Column::TraceState => self.texts(spans, "TraceState")?,
            Column::Rare(RareField::DroppedAttributes) => {
                let counts = dropped(needed(spans)?)?
                    .ok_or_else(|| Error::data("column DroppedAttributesCount is missing"))?;
                let count = |&span: &u32| nonzero(counts[span as usize]);
                Arc::new(self.spans().iter().map(count).collect::<Int64Array>())
            }
            Column::Rare(field) => {
                let name = match field {
                    RareField::DroppedEvents => "DroppedEventsCount",
                    RareField::DroppedLinks => "DroppedLinksCount",
                    RareField::DroppedAttributes
                    | RareField::Flags
                    | RareField::Oddities
                    | RareField::SampleRate => {
                        let name = RARE[field as usize].2;
                        return Err(Error::internal(format!("Tempo does not store {name}")));
                    }
                };
                let counts = numbers::<Int32Type>(needed(spans)?, name)?;
                let count = |&span: &u32| nonzero(counts.value(span as usize));
                Arc::new(self.spans().iter().map(count).collect::<Int64Array>())
            }
            Column::Rest => {
                let schema = self.block.schema();
                let columns: Vec<_> = schema.attributes.iter().map(key_of).collect();
                rest(needed(spans)?, &self.block.span_columns, &columns, self.spans())?
            }
            Column::Events => self.events(needed(spans)?, events)?,
            Column::Links | Column::LinkIds => self.links(needed(spans)?, column)?,
            Column::List(_)
            | Column::RestOf(_)
            | Column::RestByKey
            | Column::NestedOf(..)
            | Column::NestedByKey(_) => {
                return Err(Error::internal(format!("Tempo blocks have no column {column:?}")));
            }
            Column::Attribute(_) | Column::Presence(_) => {
                return Err(Error::internal("attributes are read together"));
            }
        })
    }

    /// Returns the position of each row's span among the decoded ones.
    pub(super) fn spans(&self) -> &[u32] {
        self.spans.values()
    }

    fn rows(&self) -> impl Iterator<Item = usize> + '_ {
        self.pieces.iter().flat_map(|piece| piece.rows.clone())
    }

    fn start_of(&self, piece: &Piece) -> i64 {
        self.traces.starts.map_or(0, |starts| starts[piece.trace])
    }

    fn per_trace(&self, value: impl Fn(&Piece) -> i64) -> ArrayRef {
        let mut out = Vec::with_capacity(self.spans().len());
        for piece in self.pieces {
            out.resize(out.len() + piece.rows.len(), value(piece));
        }
        Arc::new(Int64Array::from(out))
    }

    /// Returns a text of the trace for every row, or null where it is empty: Tempo stores an empty
    /// text if the trace has no root.
    fn per_trace_text(&self, name: &str) -> Result<ArrayRef> {
        let texts = dictionary(column(needed(self.decoded.traces.as_ref())?, name)?, name)?;
        let values = texts.values().as_string::<i32>();
        let mut keys = Vec::with_capacity(self.spans().len());
        for piece in self.pieces {
            let key = texts.keys().value(piece.decoded);
            let key = (!values.value(key as usize).is_empty()).then_some(key);
            keys.resize(keys.len() + piece.rows.len(), key);
        }
        Ok(Arc::new(Dictionary::try_new(Int32Array::from(keys), texts.values().clone())?))
    }

    fn of_layout(&self, values: &Int32Array) -> Int32Array {
        if self.is_whole {
            return values.clone();
        }
        Int32Array::from_iter_values(self.rows().map(|row| values.value(row)))
    }

    /// Calls `number` with the resource and the scope of each row's span, and returns the results.
    fn of_shared(&self, number: impl Fn((i32, i32)) -> Option<i32>) -> Int32Array {
        let (shared, spans) = (self.group.shared(), self.layout.spans.values());
        self.rows().map(|row| number(shared[spans[row] as usize])).collect()
    }

    fn per_span(&self, value: impl Fn(usize) -> i64) -> ArrayRef {
        let values = self.spans().iter().map(|&span| value(span as usize));
        Arc::new(Int64Array::from_iter_values(values))
    }

    fn taken(&self, array: &ArrayRef) -> Result<ArrayRef> {
        Ok(take(array, &self.spans, None)?)
    }

    fn enumeration(&self, spans: &StructArray, name: &str) -> Result<ArrayRef> {
        let numbers = numbers::<Int64Type>(spans, name)?;
        let number = |&span: &u32| numbers.value(span as usize) as i32;
        Ok(Arc::new(Int32Array::from_iter_values(self.spans().iter().map(number))))
    }

    /// Returns a column of texts with null for empty ones.
    fn texts(&self, spans: Option<&StructArray>, name: &str) -> Result<ArrayRef> {
        let Some(spans) = spans.filter(|spans| spans.column_by_name(name).is_some()) else {
            return Ok(new_null_array(&DataType::Utf8, self.spans().len()));
        };
        let texts = plain(spans, name)?;
        let text = |&span: &u32| Some(texts.value(span as usize)).filter(|text| !text.is_empty());
        Ok(Arc::new(self.spans().iter().map(text).collect::<StringArray>()))
    }

    fn attribute(
        &self,
        spans: &StructArray,
        field: &AttributeField,
        listed: Option<(&Attributes, &[(u32, u32)])>,
    ) -> Result<ArrayRef> {
        attribute(spans, &self.block.span_columns, field, listed, self.spans())
    }

    fn events(&self, spans: &StructArray, parts: &[EventColumn]) -> Result<ArrayRef> {
        let schema = self.block.schema();
        let fields = schema.event_fields(parts);
        let Some(events) = Nested::structs_opt(spans, "Events")? else {
            return Err(Error::data("column Events is missing"));
        };
        let (offsets, places) = places_of(&events, self.spans());
        let items = &events.items;
        let attributes: Vec<&AttributeField> = parts
            .iter()
            .filter_map(|part| match part {
                EventColumn::Attribute(at) => Some(&schema.event_attributes[*at as usize]),
                _ => None,
            })
            .collect();
        let found = if attributes.is_empty() {
            FoundAttributes { attributes: None, columns: Vec::new() }
        } else {
            FoundAttributes::of(items, &attributes)?
        };
        let mut next_attribute = 0;
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(parts.len());
        for part in parts {
            arrays.push(match part {
                EventColumn::TimeOffset => self.event_offsets(spans, &events, &places)?,
                EventColumn::Name => {
                    take(column(items, "Name")?, &UInt32Array::from(places.clone()), None)?
                }
                EventColumn::DroppedAttributes => {
                    let counts = numbers::<Int32Type>(items, "DroppedAttributesCount")?;
                    let count = |&event: &u32| nonzero(counts.value(event as usize));
                    Arc::new(places.iter().map(count).collect::<Int64Array>())
                }
                EventColumn::Attribute(_) => {
                    let field = attributes[next_attribute];
                    let listed = found.column(next_attribute);
                    next_attribute += 1;
                    attribute(items, &self.block.event_columns, field, listed, &places)?
                }
                EventColumn::Rest => {
                    let columns: Vec<_> = schema.event_attributes.iter().map(key_of).collect();
                    rest(items, &self.block.event_columns, &columns, &places)?
                }
            });
        }
        list(Field::new("item", DataType::Struct(fields), false), offsets, arrays, places.len())
    }

    /// Returns the time of each event minus the start of its span.
    fn event_offsets(
        &self,
        spans: &StructArray,
        events: &Nested,
        places: &[u32],
    ) -> Result<ArrayRef> {
        if events.items.column_by_name("TimeSinceStartNano").is_some() {
            let offsets = unsigned(&events.items, "TimeSinceStartNano")?;
            let offsets = places.iter().map(|&event| offsets.value(event as usize));
            return Ok(Arc::new(Int64Array::from_iter_values(offsets)));
        }
        // vParquet3 stores the time itself.
        let times = unsigned(&events.items, "TimeUnixNano")?;
        let starts = unsigned(spans, "StartTimeUnixNano")?;
        let offsets = self.spans().iter().flat_map(|&span| {
            let start = starts.value(span as usize);
            let times = &times;
            events.of(span as usize).map(move |event| times.value(event).wrapping_sub(start))
        });
        Ok(Arc::new(Int64Array::from_iter_values(offsets)))
    }

    fn links(&self, spans: &StructArray, wanted: Column) -> Result<ArrayRef> {
        let mut links = Links::default();
        let mut offsets = vec![0i32];
        if column(spans, "Links")?.data_type() == &DataType::Binary {
            // vParquet3 has a message with all links of a span: field 1 is a `Link`.
            let messages = binary(spans, "Links")?;
            for &span in self.spans() {
                let mut fields = Fields::new(messages.value(span as usize));
                while let Ok(Some((1, WireField::Bytes(link)))) = fields.next_field() {
                    links.add_message(link);
                }
                offsets.push(links.span_id.len() as i32);
            }
        } else {
            let list = Nested::structs(spans, "Links")?;
            let of_items = LinkColumns::of(&list.items)?;
            for &span in self.spans() {
                list.of(span as usize).for_each(|link| of_items.add(link, &mut links));
                offsets.push(links.span_id.len() as i32);
            }
        }
        let rows = links.span_id.len();
        let mut arrays: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from(links.trace_id_high)),
            Arc::new(Int64Array::from(links.trace_id_low)),
            Arc::new(Int64Array::from(links.span_id)),
            Arc::new(links.other.finish()),
        ];
        let fields = link_fields(wanted);
        arrays.truncate(fields.len());
        let item = Field::new("item", DataType::Struct(fields), false);
        list(item, OffsetBuffer::new(offsets.into()), arrays, rows)
    }
}

fn needed(decoded: Option<&StructArray>) -> Result<&StructArray> {
    decoded.ok_or_else(|| Error::internal("a column was not fetched"))
}

fn nonzero(count: i32) -> Option<i64> {
    (count != 0).then_some(i64::from(count as u32))
}

/// Returns the positions of the items of `owners` in `lists`, one owner after another, and before
/// them the offsets at which the items of each owner begin.
fn places_of<T>(lists: &Nested<T>, owners: &[u32]) -> (OffsetBuffer<i32>, Vec<u32>) {
    let mut places = Vec::new();
    let mut offsets = vec![0i32];
    for &owner in owners {
        places.extend(lists.of(owner as usize).map(|at| at as u32));
        offsets.push(places.len() as i32);
    }
    (OffsetBuffer::new(offsets.into()), places)
}

fn list(
    item: Field,
    offsets: OffsetBuffer<i32>,
    arrays: Vec<ArrayRef>,
    rows: usize,
) -> Result<ArrayRef> {
    let DataType::Struct(fields) = item.data_type().clone() else {
        return Err(Error::internal("a list of structs was expected"));
    };
    let structs = StructArray::try_new_with_length(fields, arrays, None::<NullBuffer>, rows)?;
    Ok(Arc::new(ListArray::try_new(Arc::new(item), offsets, Arc::new(structs), None)?))
}

/// Builds an attribute column of spans or events. Row `i` belongs to `owners[i]`.
fn attribute(
    items: &StructArray,
    own_columns: &[OwnColumn],
    field: &AttributeField,
    listed: Option<(&Attributes, &[(u32, u32)])>,
    owners: &[u32],
) -> Result<ArrayRef> {
    let (key, kind) = key_of(field);
    let meant: Vec<OwnColumn> =
        own_columns.iter().filter(|own| own.key == key && own.kind == kind).cloned().collect();
    let own = own_of(&meant, items)?;
    typed_column(kind, own.first().map(|(_, values)| values), listed, owners, items.len())
}

/// Builds the column of attributes that have no place in `columns`. Row `i` belongs to `owners[i]`.
fn rest(
    items: &StructArray,
    own_columns: &[OwnColumn],
    columns: &[(&str, AttributeType)],
    owners: &[u32],
) -> Result<ArrayRef> {
    let attributes = Attributes::of(items)?;
    let without = attributes.as_ref().map(|attributes| attributes.without_column(columns));
    let own = own_of(own_columns, items)?;
    let mut builder = BinaryBuilder::new();
    let mut fields = Vec::new();
    for &owner in owners {
        fields.clear();
        write_own(&mut fields, 1, &own, owner as usize, |values| values > 1);
        if let (Some(attributes), Some(without)) = (&attributes, &without) {
            attributes.write(&mut fields, 1, owner as usize, |entry| without[entry]);
        }
        if fields.is_empty() { builder.append_null() } else { builder.append_value(&fields) }
    }
    Ok(Arc::new(builder.finish()))
}

/// The columns of links while they are built.
#[derive(Default)]
struct Links {
    trace_id_high: Vec<i64>,
    trace_id_low: Vec<i64>,
    span_id: Vec<i64>,
    other: BinaryBuilder,
}

impl Links {
    /// Adds a link. An id of unusual length goes to the other fields, and counts as zero.
    fn add(&mut self, trace: &[u8], span: &[u8], other: &mut Vec<u8>) {
        let (mut high, mut low, mut id) = (0, 0, 0);
        if trace.len() == 16 {
            (high, low) = trace_id(trace).halves();
        } else if !trace.is_empty() {
            write_bytes_field(other, 1, trace);
        }
        if let Ok(bytes) = span.try_into() {
            id = i64::from_be_bytes(bytes);
        } else if !span.is_empty() {
            write_bytes_field(other, 2, span);
        }
        self.trace_id_high.push(high);
        self.trace_id_low.push(low);
        self.span_id.push(id);
        self.other.append_value(&*other);
    }

    /// Adds a `Link` message.
    fn add_message(&mut self, message: &[u8]) {
        let (mut trace, mut span, mut other) = (&[][..], &[][..], Vec::new());
        let mut fields = Fields::new(message);
        while let Ok(Some((number, field))) = fields.next_field() {
            match (number, field) {
                (1, WireField::Bytes(id)) => trace = id,
                (2, WireField::Bytes(id)) => span = id,
                (_, WireField::Bytes(bytes)) => write_bytes_field(&mut other, number, bytes),
                (5, WireField::Varint(count)) => write_dropped(&mut other, 5, count as i32),
                (6, WireField::Fixed32(flags)) => {
                    other.push(6 << 3 | 5);
                    other.extend_from_slice(&flags.to_le_bytes());
                }
                _ => {}
            }
        }
        self.add(trace, span, &mut other);
    }
}

/// The columns of links in vParquet4 and vParquet5.
struct LinkColumns<'a> {
    trace_ids: &'a BinaryArray,
    span_ids: &'a BinaryArray,
    trace_states: Option<&'a StringArray>,
    attributes: Option<Attributes>,
    dropped: Option<&'a Int32Array>,
}

impl<'a> LinkColumns<'a> {
    fn of(items: &'a StructArray) -> Result<Self> {
        let has = |name| items.column_by_name(name).is_some();
        Ok(Self {
            trace_ids: binary(items, "TraceID")?,
            span_ids: binary(items, "SpanID")?,
            trace_states: has("TraceState").then(|| plain(items, "TraceState")).transpose()?,
            attributes: Attributes::of(items)?,
            dropped: has("DroppedAttributesCount")
                .then(|| numbers(items, "DroppedAttributesCount"))
                .transpose()?,
        })
    }

    fn add(&self, at: usize, links: &mut Links) {
        let mut other = Vec::new();
        let state = self.trace_states.map_or("", |states| states.value(at));
        if !state.is_empty() {
            write_bytes_field(&mut other, 3, state.as_bytes());
        }
        if let Some(attributes) = &self.attributes {
            attributes.write(&mut other, 4, at, |_| true);
        }
        write_dropped(&mut other, 5, self.dropped.map_or(0, |dropped| dropped.value(at)));
        links.add(self.trace_ids.value(at), self.span_ids.value(at), &mut other);
    }
}
