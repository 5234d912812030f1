//! Returns rows of a [`SpanSet`] as record batches, in block order and with the columns of the span
//! table.
//!
//! The block writer and queries over live spans read spans in this form, so both see the same
//! table. The reverse direction is [`append`](super::append).

use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{Arc, OnceLock},
};

use arrow::{
    array::UInt32Array,
    array::{
        Array, ArrayRef, BinaryBuilder, BooleanArray, BooleanBufferBuilder, DictionaryArray,
        Float64Array, Int32Array, Int64Array, ListArray, StringArray, StringBuilder,
        StringViewBuilder, StructArray,
    },
    buffer::{NullBuffer, OffsetBuffer, ScalarBuffer},
    compute::take,
    datatypes::{Field, Int32Type, Schema},
    record_batch::RecordBatch,
};
use skein_base::error::{Error, Result};

use super::{
    columns::{AttributeColumn, AttributeType, BytesColumn, SparseColumn, Values},
    heap::Heap,
    otlp::wire::{key_values, write_bytes_field, write_varint},
    schema::{
        AttributeField, Column, ColumnPolicy, EventColumn, NestedScope, RARE, SpanSchema, TextForm,
        link_fields,
    },
    set::{RareColumn, SpanChunk, SpanSet},
    tree::RowRef,
    tree::{SpanOrder, TraceRows, order_spans, positions},
    value::Value,
};

mod rest;

const ABSENT: u32 = u32::MAX;

/// The number of rows in a run, see [`Positions::of_runs`].
const RUN_ROWS: usize = 1024;

/// A span set with its order and its columns, ready to be read range by range.
#[derive(Debug)]
pub struct OrderedSpans {
    /// The spans, in order of arrival.
    pub set: SpanSet,
    /// The rows in block order.
    pub order: SpanOrder,
    /// The columns of the table.
    pub schema: SpanSchema,
    positions: Positions,
    services: Services,
    /// Where the events and links of each row start, by chunk. Made when they are first read.
    event_starts: OnceLock<Vec<Vec<u32>>>,
    link_starts: OnceLock<Vec<Vec<u32>>>,
    /// The hash of the key and the number of each span attribute that only the set has a column for,
    /// ascending. Made when first needed.
    demoted: OnceLock<Vec<(u64, u32)>>,
}

/// The distinct service names of a set, and the service name of each resource.
#[derive(Debug)]
struct Services {
    names: Arc<StringArray>,
    of_resource: Vec<Option<i32>>,
}

impl Services {
    fn of(set: &SpanSet) -> Self {
        let mut names: Vec<Arc<str>> = Vec::new();
        let mut by_name = std::collections::HashMap::new();
        let values = set.resources.values_of("service.name");
        let of_resource = values.iter().map(|value| match value.single() {
            Value::String(name) => Some(*by_name.entry(name.clone()).or_insert_with(|| {
                names.push(name.clone());
                names.len() as i32 - 1
            })),
            _ => None,
        });
        let of_resource = of_resource.collect();
        Self { names: Arc::new(StringArray::from_iter_values(names.iter())), of_resource }
    }
}

impl OrderedSpans {
    /// Sorts the spans of a set into block order. `policy` decides which attributes get a column.
    /// Cost: see [`order_spans`].
    pub fn of(set: SpanSet, policy: ColumnPolicy) -> Self {
        let order = order_spans(&set);
        let schema = SpanSchema::of(&set, policy);
        Self::new(set, order, schema)
    }

    /// Combines a set with its order and the columns in which it is read.
    pub fn new(set: SpanSet, order: SpanOrder, schema: SpanSchema) -> Self {
        let positions = Positions::of(positions(&set, &order));
        let services = Services::of(&set);
        Self {
            set,
            order,
            schema,
            positions,
            services,
            event_starts: OnceLock::new(),
            link_starts: OnceLock::new(),
            demoted: OnceLock::new(),
        }
    }

    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.order.rows.len()
    }

    /// Returns true if there are no rows.
    pub fn is_empty(&self) -> bool {
        self.order.rows.is_empty()
    }

    /// Returns the number of distinct strings that the set holds for a dictionary-coded attribute.
    pub fn pooled_strings(&self, field: &AttributeField) -> usize {
        self.set.attributes[field.source as usize].1.len()
    }

    /// Returns rows `range` of `columns` as a batch with the form of a block's row group. `events`
    /// lists the columns to include in the events column. The range must start and end at trace
    /// boundaries.
    pub fn batch(
        &self,
        range: Range<usize>,
        columns: &[Column],
        events: &[EventColumn],
    ) -> Result<RecordBatch> {
        self.set.heap.expand_batch(self.stored_batch(range, columns, events)?)
    }

    /// Works like [`batch`](Self::batch), but large values stay [references](super::heap).
    pub fn stored_batch(
        &self,
        range: Range<usize>,
        columns: &[Column],
        events: &[EventColumn],
    ) -> Result<RecordBatch> {
        let mut fields: Vec<Field> = Vec::with_capacity(columns.len());
        let mut arrays = Vec::with_capacity(columns.len());
        for &column in columns {
            fields.push(self.schema.field(column, events));
            arrays.push(self.stored_column(range.clone(), column, events)?);
        }
        let options =
            arrow::record_batch::RecordBatchOptions::new().with_row_count(Some(range.len()));
        Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options)?)
    }

    /// Works like [`batch`](Self::batch) for the rows in `ranges`, which ascend and may cut traces.
    /// Cost: the attributes and events of other rows are not copied.
    pub fn selection(
        &self,
        ranges: &[Range<usize>],
        columns: &[Column],
        events: &[EventColumn],
    ) -> Result<RecordBatch> {
        let chosen: Vec<usize> = ranges.iter().cloned().flatten().collect();
        let Some((&first, &last)) = chosen.first().zip(chosen.last()) else {
            return self.batch(0..0, columns, events);
        };
        let around = self.whole_traces(first..last + 1);
        if around.len() == chosen.len() {
            return self.batch(around, columns, events);
        }
        let indices =
            UInt32Array::from_iter_values(chosen.iter().map(|row| (row - around.start) as u32));
        let mut slots = vec![ABSENT; around.len()];
        indices.values().iter().zip(0..).for_each(|(&row, slot)| slots[row as usize] = slot);
        let rows = Rows {
            slots: Some(&slots),
            len: chosen.len(),
            ..Rows::of(around.clone(), &self.positions)
        };
        let refs: Vec<RowRef> = chosen.iter().map(|&row| self.order.rows[row]).collect();
        let array = |&column: &Column| match self.sparse_column(&rows, &refs, column, events)? {
            Some(array) => Ok(array),
            None => Ok(take(&self.stored_column(around.clone(), column, events)?, &indices, None)?),
        };
        let arrays = columns.iter().map(array).collect::<Result<_>>()?;
        let fields: Vec<Field> =
            columns.iter().map(|&column| self.schema.field(column, events)).collect();
        let options =
            arrow::record_batch::RecordBatchOptions::new().with_row_count(Some(chosen.len()));
        let stored =
            RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options)?;
        self.set.heap.expand_batch(stored)
    }

    /// Returns the span attributes for which the set has no column, in order of arrival, each with
    /// the row of its span. Large values are references.
    pub(super) fn rests(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let chunks = self.set.chunks.iter().zip(&self.positions.of_rows);
        let all = chunks.flat_map(|(chunk, positions)| {
            let rest = &chunk.attributes.rest;
            rest.rows.iter().enumerate().map(|(at, &row)| (positions[row as usize], rest.get(at)))
        });
        all.filter(|&(position, _)| position != ABSENT)
    }

    /// Returns one column of rows `range`.
    pub fn column(
        &self,
        range: Range<usize>,
        column: Column,
        events: &[EventColumn],
    ) -> Result<ArrayRef> {
        let stored = self.stored_column(range, column, events)?;
        if self.set.heap.is_empty() {
            return Ok(stored);
        }
        self.set.heap.expand(&self.schema.field(column, events), &stored)
    }

    /// Works like [`column`](Self::column), but large values stay [references](super::heap).
    pub fn stored_column(
        &self,
        range: Range<usize>,
        column: Column,
        events: &[EventColumn],
    ) -> Result<ArrayRef> {
        Ok(match column {
            Column::TraceIdHigh => self.per_trace(range, |trace| trace.id_high),
            Column::TraceIdLow => self.per_trace(range, |trace| trace.id_low),
            Column::TraceStart => self.per_trace(range, |trace| trace.start_unix_nano),
            Column::TraceDuration => self.per_trace(range, |trace| trace.duration_nanos),
            Column::SpanId => Arc::new(Int64Array::from(self.per_row(range, |c| &c.span_id))),
            Column::Duration => {
                Arc::new(Int64Array::from(self.per_row(range, |c| &c.duration_nanos)))
            }
            Column::Kind => Arc::new(Int32Array::from(self.per_row(range, |c| &c.kind))),
            Column::StatusCode => {
                Arc::new(Int32Array::from(self.per_row(range, |c| &c.status_code)))
            }
            Column::Resource => numbers(self.per_row(range, |c| &c.resource)),
            Column::Scope => numbers(self.per_row(range, |c| &c.scope)),
            Column::StartOffset => self.start_offsets(range),
            Column::ParentSpanId => self.absent_parents(range),
            Column::ParentDistance => {
                Arc::new(Int32Array::from(self.order.parent_distance[range].to_vec()))
            }
            Column::Descendants => {
                Arc::new(Int32Array::from(self.order.descendants[range].to_vec()))
            }
            Column::Name => {
                let names = self.per_row(range, |c| &c.name);
                let keys = names.into_iter().map(|name| name as i32).collect();
                dictionary(keys, None, &self.set.names)
            }
            Column::Service => {
                let resources = self.per_row(range, |c| &c.resource).into_iter();
                let services = resources.map(|at| self.services.of_resource[at as usize]);
                dictionary_of_options(services, &self.services.names)
            }
            Column::RootService => self.root_services(range),
            Column::RootName => self.root_names(range),
            Column::StatusMessage => self.texts(range, |chunk| &chunk.status_message),
            Column::TraceState => self.texts(range, |chunk| &chunk.trace_state),
            Column::Rare(field) => {
                let rare = RARE[field as usize].1;
                self.rare(range, |chunk| &chunk.rare[rare as usize])
            }
            _ => {
                let (refs, rows) =
                    (&self.order.rows[range.clone()], Rows::of(range, &self.positions));
                self.sparse_column(&rows, refs, column, events)?.ok_or_else(|| {
                    Error::internal(format!("only blocks have the column {column:?}"))
                })?
            }
        })
    }

    /// Returns a column of attributes, events or links, and None for any other. `refs` are the places of
    /// `rows` in the set.
    fn sparse_column(
        &self,
        rows: &Rows<'_>,
        refs: &[RowRef],
        column: Column,
        events: &[EventColumn],
    ) -> Result<Option<ArrayRef>> {
        let chunks = || self.set.chunks.iter().map(|chunk| &chunk.attributes);
        let columns_of = |at: u32| -> Vec<Option<&SparseColumn>> {
            let id = self.schema.attributes[at as usize].source;
            chunks().map(|chunk| find_column(&chunk.columns, id)).collect()
        };
        let dictionaries = &self.set.attributes;
        Ok(Some(match column {
            Column::Attribute(at) => self.attribute(
                rows,
                &self.schema.attributes[at as usize],
                columns_of(at),
                dictionaries,
            ),
            Column::Presence(at) => {
                let (_, valid) = scatter(rows, &columns_of(at), (), |_, _| ());
                Arc::new(BooleanArray::new(valid.into_inner(), None))
            }
            Column::Rest => rest::column(rows, chunks(), &self.schema.demoted, None, dictionaries)?,
            Column::RestOf(hash) => {
                rest::column(rows, chunks(), &self.demoted_with(hash), Some(hash), dictionaries)?
            }
            Column::NestedOf(NestedScope::Event, hash) => self.event_key(rows, hash)?,
            Column::NestedOf(NestedScope::Link, hash) => self.link_key(rows, hash)?,
            Column::Events => self.events(refs, events)?,
            Column::Links | Column::LinkIds => self.links(refs, column)?,
            _ => return Ok(None),
        }))
    }

    fn row_refs(&self, range: Range<usize>) -> impl Iterator<Item = (&SpanChunk, usize)> {
        self.order.rows[range]
            .iter()
            .map(|&(chunk, row)| (&*self.set.chunks[chunk as usize], row as usize))
    }

    /// Returns the traces of rows `range`.
    pub fn traces_in(&self, range: Range<usize>) -> &[TraceRows] {
        let traces = &self.order.traces;
        let from = traces.partition_point(|trace| (trace.first as usize) < range.start);
        let to = traces.partition_point(|trace| (trace.first as usize) < range.end);
        &traces[from..to]
    }

    /// Returns the rows of all traces that have a row in `range`, which must not be empty.
    fn whole_traces(&self, range: Range<usize>) -> Range<usize> {
        let traces = &self.order.traces;
        let trace_of = |row| &traces[traces.partition_point(|it| it.first as usize <= row) - 1];
        let (first, last) = (trace_of(range.start), trace_of(range.end - 1));
        first.first as usize..(last.first + last.rows) as usize
    }

    fn per_trace(&self, range: Range<usize>, value: impl Fn(&TraceRows) -> i64) -> ArrayRef {
        let mut out = Vec::with_capacity(range.len());
        for trace in self.traces_in(range) {
            out.resize(out.len() + trace.rows as usize, value(trace));
        }
        Arc::new(Int64Array::from(out))
    }

    /// Returns the values of a column that has one for each span.
    fn per_row<T: Copy>(
        &self,
        range: Range<usize>,
        column: impl Fn(&SpanChunk) -> &Vec<T>,
    ) -> Vec<T> {
        let chunks: Vec<&[T]> = self.set.chunks.iter().map(|c| column(c).as_slice()).collect();
        let rows = self.order.rows[range].iter();
        rows.map(|&(chunk, row)| chunks[chunk as usize][row as usize]).collect()
    }

    fn start_offsets(&self, range: Range<usize>) -> ArrayRef {
        let mut out = Vec::with_capacity(range.len());
        for trace in self.traces_in(range) {
            let rows = trace.first as usize..(trace.first + trace.rows) as usize;
            out.extend(self.row_refs(rows).map(|(chunk, row)| {
                chunk.start_unix_nano[row].wrapping_sub(trace.start_unix_nano)
            }));
        }
        Arc::new(Int64Array::from(out))
    }

    fn absent_parents(&self, range: Range<usize>) -> ArrayRef {
        let distances = &self.order.parent_distance[range.clone()];
        let parents = self.row_refs(range).zip(distances).map(|((chunk, row), &distance)| {
            let parent = chunk.parent_span_id[row];
            (distance <= 0 && parent != 0).then_some(parent)
        });
        Arc::new(parents.collect::<Int64Array>())
    }

    fn root_services(&self, range: Range<usize>) -> ArrayRef {
        let roots = self.traces_in(range).iter().map(|trace| {
            let service = trace.root.and_then(|at| {
                let (chunk, row) = self.order.rows[at as usize];
                self.services.of_resource
                    [self.set.chunks[chunk as usize].resource[row as usize] as usize]
            });
            (service, trace.rows)
        });
        dictionary_of_options(
            roots.flat_map(|(service, rows)| std::iter::repeat_n(service, rows as usize)),
            &self.services.names,
        )
    }

    fn root_names(&self, range: Range<usize>) -> ArrayRef {
        let roots = self.traces_in(range).iter().map(|trace| {
            let name = trace.root.map(|at| {
                let (chunk, row) = self.order.rows[at as usize];
                self.set.chunks[chunk as usize].name[row as usize] as i32
            });
            (name, trace.rows)
        });
        dictionary_of_options(
            roots.flat_map(|(name, rows)| std::iter::repeat_n(name, rows as usize)),
            &self.set.names,
        )
    }

    /// Returns the place of each value of a sparse column: for each row of `range`, the number of
    /// the chunk and the position of the value in this chunk. The chunk is `ABSENT` for rows
    /// without a value.
    fn scattered<'a>(
        &'a self,
        range: Range<usize>,
        rows: impl Fn(&'a SpanChunk) -> &'a [u32],
    ) -> Vec<(u32, u32)> {
        let mut slots = vec![(ABSENT, 0); range.len()];
        let wanted = Rows::of(range, &self.positions);
        for (number, chunk) in self.set.chunks.iter().enumerate() {
            wanted.for_each(number, rows(chunk), |position, at| {
                slots[position] = (number as u32, at as u32)
            });
        }
        slots
    }

    fn texts<'a>(
        &'a self,
        range: Range<usize>,
        column: impl Fn(&'a SpanChunk) -> &'a BytesColumn,
    ) -> ArrayRef {
        // Only few spans have a status message or a trace state. So look only at the rows that have
        // a value, not at all rows.
        let rows = Rows::of(range, &self.positions);
        let mut found: Vec<(usize, &[u8])> = Vec::new();
        for (number, chunk) in self.set.chunks.iter().enumerate() {
            let values = column(chunk);
            rows.for_each(number, &values.rows, |at, value| found.push((at, values.get(value))));
        }
        found.sort_unstable_by_key(|&(at, _)| at);
        let mut builder = StringBuilder::new();
        let mut next = 0;
        for (at, value) in found {
            builder.append_nulls(at - next);
            builder.append_value(text(value));
            next = at + 1;
        }
        builder.append_nulls(rows.len - next);
        Arc::new(builder.finish())
    }

    fn rare<'a>(
        &'a self,
        range: Range<usize>,
        column: impl Fn(&'a SpanChunk) -> &'a RareColumn,
    ) -> ArrayRef {
        let slots = self.scattered(range, |chunk| &column(chunk).rows);
        let value = |(chunk, at): (u32, u32)| {
            (chunk != ABSENT).then(|| column(&self.set.chunks[chunk as usize]).values[at as usize])
        };
        Arc::new(slots.into_iter().map(value).collect::<Int64Array>())
    }

    fn attribute(
        &self,
        rows: &Rows<'_>,
        field: &AttributeField,
        chunks: Vec<Option<&SparseColumn>>,
        dictionaries: &[(AttributeColumn, Arc<StringArray>)],
    ) -> ArrayRef {
        match (field.column.kind, field.form) {
            (AttributeType::String, TextForm::Dictionary) => {
                coded_column(rows, &chunks, &dictionaries[field.source as usize].1)
            }
            (AttributeType::String, TextForm::View) => {
                text_column(rows, &chunks, &dictionaries[field.source as usize].1)
            }
            (AttributeType::Int, _) => {
                let (values, nulls) = scatter(rows, &chunks, 0i64, |values, at| {
                    if let Values::Int(values) = values { values[at] } else { 0 }
                });
                Arc::new(Int64Array::new(values.into(), Some(nulls)))
            }
            (AttributeType::Double, _) => {
                let (values, nulls) = scatter(rows, &chunks, 0f64, |values, at| {
                    if let Values::Double(values) = values { values[at] } else { 0.0 }
                });
                Arc::new(Float64Array::new(values.into(), Some(nulls)))
            }
            (AttributeType::Bool, _) => {
                let (values, nulls) = scatter(
                    rows,
                    &chunks,
                    false,
                    |values, at| matches!(values, Values::Bool(values) if values[at]),
                );
                Arc::new(BooleanArray::new(values.into(), Some(nulls)))
            }
        }
    }

    fn event_starts(&self) -> &[Vec<u32>] {
        self.event_starts
            .get_or_init(|| {
                self.set.chunks.iter().map(|it| starts_of(&it.events.spans, it.len())).collect()
            })
            .as_slice()
    }

    fn link_starts(&self) -> &[Vec<u32>] {
        self.link_starts
            .get_or_init(|| {
                self.set.chunks.iter().map(|it| starts_of(&it.links.spans, it.len())).collect()
            })
            .as_slice()
    }

    fn events(&self, spans: &[RowRef], parts: &[EventColumn]) -> Result<ArrayRef> {
        let (chunks, starts) = (&self.set.chunks, self.event_starts());
        let mut positions: Vec<Vec<u32>> =
            chunks.iter().map(|chunk| vec![ABSENT; chunk.events.spans.len()]).collect();
        let mut offsets = vec![0i32];
        let mut refs: Vec<(u32, u32)> = Vec::new();
        for &(chunk, row) in spans {
            let starts = &starts[chunk as usize];
            for event in starts[row as usize]..starts[row as usize + 1] {
                positions[chunk as usize][event as usize] = refs.len() as u32;
                refs.push((chunk, event));
            }
            offsets.push(refs.len() as i32);
        }
        let positions = Positions::of(positions);
        let rows = Rows::of(0..refs.len(), &positions);
        let arrays =
            parts.iter().map(|&part| self.event_part(&rows, &refs, part)).collect::<Result<_>>()?;
        list_of_structs(self.schema.event_fields(parts), offsets, arrays, refs.len())
    }

    fn event_part(
        &self,
        rows: &Rows<'_>,
        refs: &[(u32, u32)],
        part: EventColumn,
    ) -> Result<ArrayRef> {
        let chunks = &self.set.chunks;
        let events = |chunk: u32| &chunks[chunk as usize].events;
        Ok(match part {
            EventColumn::TimeOffset => {
                let offset = |&(chunk, event): &(u32, u32)| {
                    let span = events(chunk).spans[event as usize] as usize;
                    events(chunk).time_unix_nano[event as usize]
                        .wrapping_sub(chunks[chunk as usize].start_unix_nano[span])
                };
                Arc::new(refs.iter().map(offset).collect::<Int64Array>())
            }
            EventColumn::Name => dictionary(
                refs.iter()
                    .map(|&(chunk, event)| events(chunk).name[event as usize] as i32)
                    .collect(),
                None,
                &self.set.event_names,
            ),
            EventColumn::DroppedAttributes => {
                let mut out = vec![None; refs.len()];
                for (chunk, positions) in chunks.iter().zip(&rows.positions.of_rows) {
                    let dropped = &chunk.events.dropped_attributes;
                    for (&event, &value) in dropped.rows.iter().zip(&dropped.values) {
                        if let Some(slot) = out.get_mut(positions[event as usize] as usize) {
                            *slot = Some(value);
                        }
                    }
                }
                Arc::new(Int64Array::from(out))
            }
            EventColumn::Attribute(at) => {
                let field = &self.schema.event_attributes[at as usize];
                let columns = chunks
                    .iter()
                    .map(|chunk| find_column(&chunk.events.attributes.columns, field.source))
                    .collect();
                self.attribute(rows, field, columns, &self.set.event_attributes)
            }
            EventColumn::Rest => {
                let chunks = chunks.iter().map(|chunk| &chunk.events.attributes);
                rest::column(
                    rows,
                    chunks,
                    &self.schema.event_demoted,
                    None,
                    &self.set.event_attributes,
                )?
            }
        })
    }

    fn links(&self, spans: &[RowRef], column: Column) -> Result<ArrayRef> {
        let (chunks, starts) = (&self.set.chunks, self.link_starts());
        let mut offsets = vec![0i32];
        let (mut high, mut low, mut span_id, mut other) =
            (Vec::new(), Vec::new(), Vec::new(), BinaryBuilder::new());
        for &(chunk, row) in spans {
            let links = &chunks[chunk as usize].links;
            let starts = &starts[chunk as usize];
            for link in starts[row as usize] as usize..starts[row as usize + 1] as usize {
                high.push(links.trace_id_high[link]);
                low.push(links.trace_id_low[link]);
                span_id.push(links.span_id[link]);
                if column == Column::Links {
                    let from = if link == 0 { 0 } else { links.other_ends[link - 1] as usize };
                    other.append_value(&links.other[from..links.other_ends[link] as usize]);
                }
            }
            offsets.push(high.len() as i32);
        }
        let rows = high.len();
        let mut arrays: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from(high)),
            Arc::new(Int64Array::from(low)),
            Arc::new(Int64Array::from(span_id)),
            Arc::new(other.finish()),
        ];
        let fields = link_fields(column);
        arrays.truncate(fields.len());
        list_of_structs(fields, offsets, arrays, rows)
    }
}

/// The position in block order of every row of every chunk.
#[derive(Debug)]
struct Positions {
    /// By chunk and row. [`ABSENT`] if the table does not have the row, for example because the
    /// span is a copy of another one.
    of_rows: Vec<Vec<u32>>,
    /// By chunk, the range of positions in which each run of [`RUN_ROWS`] rows lies. Spans that
    /// arrive together mostly lie close together in a block, so few runs reach into a range that is
    /// read.
    of_runs: Vec<Vec<Range<u32>>>,
}

impl Positions {
    fn of(of_rows: Vec<Vec<u32>>) -> Self {
        let span = |run: &[u32]| {
            let present = || run.iter().copied().filter(|&position| position != ABSENT);
            present().min().unwrap_or(0)..present().max().map_or(0, |last| last + 1)
        };
        let of_runs =
            of_rows.iter().map(|chunk| chunk.chunks(RUN_ROWS).map(span).collect()).collect();
        Self { of_rows, of_runs }
    }
}

/// The rows to read, as a range of positions in block order.
struct Rows<'a> {
    range: Range<usize>,
    positions: &'a Positions,
    /// If only some rows are wanted: the place in the result of each row of `range`, or [`ABSENT`].
    slots: Option<&'a [u32]>,
    /// The number of wanted rows.
    len: usize,
}

impl<'a> Rows<'a> {
    fn of(range: Range<usize>, positions: &'a Positions) -> Self {
        Self { len: range.len(), range, positions, slots: None }
    }

    /// Returns the place in the result of the row at `position`, if it is wanted. In long traces most values
    /// belong to other row groups, and a function call for each would cost more than this test.
    #[inline(always)]
    fn place_of(&self, position: u32) -> Option<usize> {
        let within = (position as usize).wrapping_sub(self.range.start);
        if within >= self.range.len() {
            return None;
        }
        match self.slots {
            None => Some(within),
            Some(slots) => (slots[within] != ABSENT).then_some(slots[within] as usize),
        }
    }

    /// Calls `take(place in the result, value number)` for every value of a column that lies in the
    /// range. `rows` are the column's rows, in ascending order. Cost: a look at every value in the
    /// runs that reach into the range.
    #[inline]
    fn for_each(&self, chunk: usize, rows: &[u32], mut take: impl FnMut(usize, usize)) {
        let positions = &self.positions.of_rows[chunk];
        if rows.len() <= RUN_ROWS {
            for (at, &row) in rows.iter().enumerate() {
                if let Some(place) = self.place_of(positions[row as usize]) {
                    take(place, at);
                }
            }
            return;
        }
        let mut at = 0;
        for (run, reach) in self.positions.of_runs[chunk].iter().enumerate() {
            if reach.start as usize >= self.range.end || reach.end as usize <= self.range.start {
                continue;
            }
            let (first, end) = ((run * RUN_ROWS) as u32, ((run + 1) * RUN_ROWS) as u32);
            // A search misses the processor's cache at every step, so it is only for skipping runs.
            if rows.get(at).is_some_and(|&row| row < first) {
                at += rows[at..].partition_point(|&row| row < first);
            }
            while let Some(&row) = rows.get(at).filter(|&&row| row < end) {
                if let Some(place) = self.place_of(positions[row as usize]) {
                    take(place, at);
                }
                at += 1;
            }
        }
    }
}

fn find_column(columns: &[SparseColumn], id: u32) -> Option<&SparseColumn> {
    columns.binary_search_by_key(&id, |column| column.id).ok().map(|at| &columns[at])
}

fn scatter<T: Copy>(
    rows: &Rows<'_>,
    chunks: &[Option<&SparseColumn>],
    blank: T,
    value: impl Fn(&Values, usize) -> T,
) -> (Vec<T>, NullBuffer) {
    let mut values = vec![blank; rows.len];
    let mut valid = all_unset(rows.len);
    for (chunk, column) in chunks.iter().enumerate() {
        if let Some(column) = column {
            rows.for_each(chunk, &column.rows, |position, at| {
                values[position] = value(&column.values, at);
                valid.set_bit(position, true);
            });
        }
    }
    (values, NullBuffer::new(valid.finish()))
}

fn numbers(values: Vec<u32>) -> ArrayRef {
    Arc::new(Int32Array::from_iter_values(values.into_iter().map(|value| value as i32)))
}

fn all_unset(length: usize) -> BooleanBufferBuilder {
    let mut bits = BooleanBufferBuilder::new(length);
    bits.append_n(length, false);
    bits
}

fn coded_column(
    rows: &Rows<'_>,
    chunks: &[Option<&SparseColumn>],
    strings: &Arc<StringArray>,
) -> ArrayRef {
    let (keys, nulls) = scatter(rows, chunks, 0i32, |values, at| {
        let code = if let Values::Coded(codes) = values { codes[at] as i32 } else { 0 };
        assert!((code as usize) < strings.len(), "a code is the number of a pooled string");
        code
    });
    let keys = Int32Array::new(keys.into(), Some(nulls));
    // SAFETY: each key that is not null must be the number of a string. `scatter` marks only the rows
    // whose code has passed the check above. Measured: `new`, which also visits the many rows without
    // a value, takes a tenth of a flush.
    #[allow(unsafe_code)]
    Arc::new(unsafe { DictionaryArray::<Int32Type>::new_unchecked(keys, strings.clone()) })
}

fn text_column(
    rows: &Rows<'_>,
    chunks: &[Option<&SparseColumn>],
    strings: &StringArray,
) -> ArrayRef {
    let mut slots = vec![(ABSENT, 0u32); rows.len];
    for (chunk, column) in chunks.iter().enumerate() {
        if let Some(column) = column {
            rows.for_each(chunk, &column.rows, |position, at| {
                slots[position] = (chunk as u32, at as u32)
            });
        }
    }
    let mut builder = StringViewBuilder::with_capacity(slots.len());
    for (chunk, at) in slots {
        match chunks.get(chunk as usize).copied().flatten() {
            Some(column) => builder.append_value(text_of(column, at as usize, strings)),
            None => builder.append_null(),
        }
    }
    Arc::new(builder.finish())
}

fn text_of<'a>(column: &'a SparseColumn, at: usize, strings: &'a StringArray) -> &'a str {
    match &column.values {
        Values::Coded(codes) => strings.value(codes[at] as usize),
        Values::Text { ends, bytes } => {
            let start = if at == 0 { 0 } else { ends[at - 1] as usize };
            text(&bytes[start..ends[at] as usize])
        }
        _ => "",
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap_or_default()
}

/// Returns the whole value `at` of `column` as an `AnyValue` message.
pub(super) fn any_value(
    column: &SparseColumn,
    at: usize,
    strings: &StringArray,
    heap: &Heap,
) -> Vec<u8> {
    let mut value = Vec::new();
    if column.large_bytes == 0 {
        write_any_value(&mut value, column, at, strings);
    } else {
        write_bytes_field(&mut value, 1, &heap.value(text_of(column, at, strings).as_bytes()));
    }
    value
}

fn write_any_value(value: &mut Vec<u8>, column: &SparseColumn, at: usize, strings: &StringArray) {
    match &column.values {
        Values::Int(values) => {
            value.push(3 << 3);
            write_varint(value, values[at] as u64);
        }
        Values::Double(values) => {
            value.push(4 << 3 | 1);
            value.extend_from_slice(&values[at].to_bits().to_le_bytes());
        }
        Values::Bool(values) => value.extend_from_slice(&[2 << 3, u8::from(values[at])]),
        Values::Coded(_) | Values::Text { .. } => {
            write_bytes_field(value, 1, text_of(column, at, strings).as_bytes())
        }
    }
}

/// Adds the keys of all `KeyValue` messages in field `number` of `bytes` to `keys`.
pub fn note_keys(keys: &mut BTreeSet<Box<str>>, bytes: &[u8], number: u32) {
    for pair in key_values(bytes, number) {
        let key = String::from_utf8_lossy(pair.key);
        if !keys.contains(&*key) {
            keys.insert(key.into());
        }
    }
}

fn dictionary(keys: Vec<i32>, nulls: Option<NullBuffer>, values: &Arc<StringArray>) -> ArrayRef {
    let keys = Int32Array::new(keys.into(), nulls);
    Arc::new(DictionaryArray::<Int32Type>::new(keys, values.clone()))
}

fn dictionary_of_options(
    keys: impl Iterator<Item = Option<i32>>,
    values: &Arc<StringArray>,
) -> ArrayRef {
    Arc::new(DictionaryArray::<Int32Type>::new(keys.collect::<Int32Array>(), values.clone()))
}

/// Returns where the entries of each row start, plus the end of the last row. `rows_of_entries` has
/// the row of each entry, ascending.
fn starts_of(rows_of_entries: &[u32], rows: usize) -> Vec<u32> {
    let mut starts = vec![0; rows + 1];
    for &row in rows_of_entries {
        starts[row as usize + 1] += 1;
    }
    for row in 0..rows {
        starts[row + 1] += starts[row];
    }
    starts
}

fn list_of_structs(
    fields: arrow::datatypes::Fields,
    offsets: Vec<i32>,
    arrays: Vec<ArrayRef>,
    rows: usize,
) -> Result<ArrayRef> {
    let item =
        Arc::new(Field::new("item", arrow::datatypes::DataType::Struct(fields.clone()), false));
    let structs = StructArray::try_new_with_length(fields, arrays, None, rows)?;
    Ok(Arc::new(ListArray::try_new(
        item,
        OffsetBuffer::new(ScalarBuffer::from(offsets)),
        Arc::new(structs),
        None,
    )?))
}

#[cfg(test)]
mod tests;
