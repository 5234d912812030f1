//! Appends stored spans to a [`SpanBuilder`] again: record batches that were read from blocks or
//! other sources. Batches from clients take another way, see [`arrow`](super::arrow).
//!
//! Two callers read spans back this way: compaction, which merges blocks, and queries,
//! which merge traces whose spans lie in several sources. The reverse direction is
//! [`gather`](super::gather).

use std::sync::Arc;

use arrow::{
    array::{Array, BinaryArray, Int32Array, Int64Array, ListArray},
    datatypes::{DataType, Field, FieldRef, Schema},
    record_batch::RecordBatch,
};
use hashbrown::HashMap;
use skein_base::error::{Error, Result};

use super::{
    TraceId,
    attributes::AttributeTable,
    builder::SpanBuilder,
    heap::Deduplicator,
    otlp::{
        assemble::entries,
        wire::{Fields, KeyValue},
    },
    pool::Pool,
    read::{ColumnFinder, Texts, Typed, binary_opt, ints, list_items, list_opt, small_ints, texts},
    schema::REST_NAME,
    schema::{AttributeField, NestedScope, RARE, SpanSchema},
    set::SpanChunk,
    shared::SharedSnapshot,
};

/// The most rows that are appended at a time: half a chunk of a builder.
pub(super) const SLICE_ROWS: usize = 32_768;

impl SpanBuilder {
    /// Appends the spans of `batch`. The batch must contain whole traces and have all fixed
    /// columns, except those that are computed from others, such as the name of the root span.
    /// Attributes, events and links are appended if the batch has their columns. `resources` and
    /// `scopes` are the shared tables that its resource and scope ids refer to. Errors: `Data`.
    pub fn append_batch(
        &mut self,
        batch: &RecordBatch,
        schema: &SpanSchema,
        resources: &SharedSnapshot,
        scopes: &SharedSnapshot,
    ) -> Result<()> {
        let resources = translate(resources, small_ints(batch, "resource_id")?, |message, url| {
            self.resource(message, url)
        });
        let scopes = translate(scopes, small_ints(batch, "scope_id")?, |message, url| {
            self.scope(message, url)
        });
        let parents = parents(batch)?;
        let wire_bytes = batch.get_array_memory_size() / batch.num_rows().max(1);
        let mut from = 0;
        while from < batch.num_rows() {
            let rows = SLICE_ROWS.min(batch.num_rows() - from);
            self.make_room(rows, 0);
            let slice = batch.slice(from, rows);
            self.append_slice(
                &slice,
                schema,
                &resources,
                &scopes,
                &parents[from..from + rows],
                wire_bytes,
            )?;
            self.freeze_if_full();
            from += rows;
        }
        Ok(())
    }

    fn append_slice(
        &mut self,
        batch: &RecordBatch,
        schema: &SpanSchema,
        resources: &[Option<u32>],
        scopes: &[Option<u32>],
        parents: &[i64],
        wire_bytes: usize,
    ) -> Result<()> {
        let base = self.next_row();
        append_attributes(
            &mut self.attributes,
            base,
            batch,
            &schema.attributes,
            REST_NAME,
            &mut self.heap,
        )?;
        self.append_dense(batch, resources, scopes, parents, wire_bytes)?;
        append_sparse(&mut self.head, base, batch, &mut self.heap)?;
        let (events, links) = (EventAppender::new(batch)?, LinkAppender::new(batch)?);
        // Events and links belong to the first row that has no span id yet. So the ids come last.
        for (row, &span_id) in ints(batch, "span_id")?.values().iter().enumerate() {
            let start = self.head.start_unix_nano[base as usize + row];
            events.append(self, row, start)?;
            links.append(self, row);
            self.head.span_id.push(span_id);
        }
        let (rows, bytes) = (batch.num_rows(), batch.num_rows() * wire_bytes);
        self.spans += rows;
        self.version += rows as u64;
        self.wire_bytes += bytes as u64;
        self.head_bytes += bytes;
        events.append_attributes(self, schema)
    }

    /// Appends the columns that have a value for every span, except the span ids.
    fn append_dense(
        &mut self,
        batch: &RecordBatch,
        resources: &[Option<u32>],
        scopes: &[Option<u32>],
        parents: &[i64],
        wire_bytes: usize,
    ) -> Result<()> {
        let long = |name| ints(batch, name).map(|column| &column.values()[..]);
        let short = |name| small_ints(batch, name).map(|column| &column.values()[..]);
        let (head, traces) = (&mut self.head, &mut self.traces);
        let (high, low) = (long("trace_id_high")?, long("trace_id_low")?);
        let number = |(&high, &low)| traces.number(TraceId::from_halves(high, low));
        head.trace.extend(high.iter().zip(low).map(number));
        head.trace_id_high.extend_from_slice(high);
        head.trace_id_low.extend_from_slice(low);
        head.parent_span_id.extend_from_slice(parents);
        let starts = long("trace_start_unix_nano")?.iter().zip(long("start_offset_nanos")?);
        head.start_unix_nano.extend(starts.map(|(start, offset)| start.wrapping_add(*offset)));
        head.duration_nanos.extend_from_slice(long("duration_nanos")?);
        head.kind.extend_from_slice(short("kind")?);
        head.status_code.extend_from_slice(short("status_code")?);
        for (&resource, &scope) in short("resource_id")?.iter().zip(short("scope_id")?) {
            head.resource.push(shared(resources, resource)?);
            head.scope.push(shared(scopes, scope)?);
        }
        head.wire_bytes.resize(head.trace.len(), u32::try_from(wire_bytes).unwrap_or(u32::MAX));
        append_names(&mut head.name, &mut self.names, &texts(batch, "name")?, batch.num_rows());
        Ok(())
    }
}

/// Appends the number in `pool` of each of the `rows` names. A missing name is empty.
fn append_names(numbers: &mut Vec<u32>, pool: &mut Pool, names: &Texts, rows: usize) {
    let mut intern = |row: usize| pool.intern(names.get(row).unwrap_or_default().as_bytes());
    match names {
        Texts::Dictionary(dictionary, values) if dictionary.null_count() == 0 => {
            let mut known = vec![None; values.len()];
            let number = |(row, &key)| *known[key as usize].get_or_insert_with(|| intern(row));
            numbers.extend(dictionary.keys().values().iter().enumerate().map(number));
        }
        _ => numbers.extend((0..rows).map(intern)),
    }
}

/// Appends the fixed columns that most spans lack. Row `i` of the batch becomes row `base + i`.
fn append_sparse(
    head: &mut SpanChunk,
    base: u32,
    batch: &RecordBatch,
    heap: &mut Deduplicator,
) -> Result<()> {
    for (_, rare, name) in
        RARE.into_iter().filter(|(.., name)| batch.column_by_name(name).is_some())
    {
        for (value, row) in ints(batch, name)?.iter().zip(base..) {
            head.rare[rare as usize].push_nonzero(row, value.unwrap_or(0));
        }
    }
    let rows = 0..batch.num_rows();
    for (row, text) in texts(batch, "status_message")?.not_empty(rows.clone()) {
        head.push_status_message(base + row, text, heap);
    }
    if let Some(states) = batch.column_by_name("trace_state") {
        for (row, text) in Texts::of(states)?.not_empty(rows) {
            head.push_trace_state(base + row, text);
        }
    }
    Ok(())
}

/// Interns those entries of `table` that `used` refers to. Returns the builder's id of each entry
/// by its id in `table`, and None for the entries that are not used.
fn translate(
    table: &SharedSnapshot,
    used: &Int32Array,
    mut intern: impl FnMut(Option<&[u8]>, &[u8]) -> u32,
) -> Vec<Option<u32>> {
    let mut numbers = vec![None; table.len()];
    for id in used.values().iter().map(|&id| id as usize) {
        if let Some(number @ None) = numbers.get_mut(id) {
            *number = Some(intern(table.message(id), table.schema_url(id)));
        }
    }
    numbers
}

fn shared(table: &[Option<u32>], id: i32) -> Result<u32> {
    table
        .get(id as usize)
        .copied()
        .flatten()
        .ok_or_else(|| Error::data(format!("shared entry {id} is missing")))
}

/// Returns `batch` with the ids of `parents` in place of references to other rows, so that any of its
/// rows can be appended without the others. Errors: `Internal`.
pub fn with_parent_ids(batch: &RecordBatch, parents: Vec<i64>) -> Result<RecordBatch> {
    let (schema, mut columns, rows) = batch.clone().into_parts();
    columns[schema.index_of("parent_span_id")?] = Arc::new(Int64Array::from(parents));
    columns[schema.index_of("parent_distance")?] = Arc::new(Int32Array::from(vec![0; rows]));
    Ok(RecordBatch::try_new(schema, columns)?)
}

/// Returns the parent span id of every row, or zero for spans without a parent. Errors: `Data`.
pub fn parents(batch: &RecordBatch) -> Result<Vec<i64>> {
    let (distance, absent, span_id) = (
        small_ints(batch, "parent_distance")?,
        ints(batch, "parent_span_id")?,
        ints(batch, "span_id")?,
    );
    (0..batch.num_rows())
        .map(|row| match usize::try_from(distance.value(row)) {
            Ok(distance) if distance > 0 => row
                .checked_sub(distance)
                .map(|parent| span_id.value(parent))
                .ok_or_else(|| Error::data("a parent reference points outside its trace")),
            _ => Ok(if absent.is_valid(row) { absent.value(row) } else { 0 }),
        })
        .collect()
}

/// Appends the attribute columns of `batch` and its column of attributes without a column (`rest`).
/// Row `i` of the batch becomes row `base + i` of the table.
fn append_attributes(
    table: &mut AttributeTable,
    base: u32,
    batch: &RecordBatch,
    fields: &[AttributeField],
    rest: &str,
    heap: &mut Deduplicator,
) -> Result<()> {
    let mut columns: HashMap<&[u8], Vec<Typed>> = HashMap::new();
    let mut refused: Vec<(&AttributeField, Typed)> = Vec::new();
    let finder = ColumnFinder::new(batch);
    for field in fields {
        let Some(array) = finder.find(&field.name) else { continue };
        if array.null_count() == array.len() {
            continue;
        }
        let typed = Typed::of(array)?;
        if append_column(table, base, field, &typed, array.len(), heap) {
            columns.entry(field.column.key.as_bytes()).or_default().push(typed);
        } else {
            // The table has reached its limit of keys: these values go to the rest, row by row.
            refused.push((field, typed));
        }
    }
    // A batch has either the whole rest, or a column for each of some keys.
    let is_rest = |field: &&FieldRef| {
        *field.data_type() == DataType::Binary && field.name().starts_with(rest)
    };
    let rests = batch.schema_ref().fields().iter().filter(is_rest);
    let rests = rests
        .filter_map(|field| binary_opt(batch, field.name()).transpose())
        .collect::<Result<Vec<_>>>()?;
    if rests.is_empty() && refused.is_empty() {
        return Ok(());
    }
    for row in 0..batch.num_rows() {
        for (field, typed) in refused.iter().filter(|(_, typed)| typed.is_valid(row)) {
            table.push_rest_fields(
                base + row as u32,
                &key_value_field(&field.column.key, typed, row),
                heap,
            );
        }
        for rest in rests.iter().filter(|rest| rest.is_valid(row)) {
            append_rest(table, base, row, rest.value(row), &columns, heap)?;
        }
    }
    Ok(())
}

/// Appends one attribute column. Returns false if the table has no room for another key.
fn append_column(
    table: &mut AttributeTable,
    base: u32,
    field: &AttributeField,
    typed: &Typed,
    rows: usize,
    heap: &mut Deduplicator,
) -> bool {
    let Some(mut column) = table.column(&field.column.key, field.column.kind) else { return false };
    column.extend(|at| base + at as u32, typed, 0..rows, heap);
    true
}

/// Appends the attributes of one row that had no column in the batch. An attribute that was rare in
/// its old block may be frequent in the new one, so it gets a column again. The exception is a key
/// whose first value in this row is in a column already: a column holds one value per row, so the
/// later values stay in the rest.
fn append_rest(
    table: &mut AttributeTable,
    base: u32,
    row: usize,
    rest: &[u8],
    columns: &HashMap<&[u8], Vec<Typed>>,
    heap: &mut Deduplicator,
) -> Result<()> {
    let corrupt = |e| Error::data("reading rare attributes").with_source(e);
    table.begin_row();
    let mut fields = Fields::new(rest);
    while let Some((_, field)) = fields.next_field().map_err(corrupt)? {
        let message = field.bytes().map_err(corrupt)?;
        let pair = KeyValue::parse(message).map_err(corrupt)?;
        let of_key = columns.get(pair.key);
        if of_key.is_some_and(|columns| columns.iter().any(|typed| typed.is_valid(row))) {
            table.push_rest(base + row as u32, message, heap);
        } else {
            table.push(base + row as u32, message, heap).map_err(corrupt)?;
        }
    }
    Ok(())
}

fn key_value_field(key: &str, typed: &Typed, row: usize) -> Vec<u8> {
    use prost::Message;
    use skein_proto::otlp::common::v1::{AnyValue, KeyValue, any_value::Value};
    let value = match typed {
        Typed::Text(values) => Value::StringValue(values.get(row).unwrap_or_default().to_owned()),
        Typed::Int(values) => Value::IntValue(values.value(row)),
        Typed::Double(values) => Value::DoubleValue(values.value(row)),
        Typed::Bool(values) => Value::BoolValue(values.value(row)),
    };
    let pair = KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..Default::default()
    };
    let mut out = Vec::new();
    super::otlp::wire::write_bytes_field(&mut out, 1, &pair.encode_to_vec());
    out
}

/// Returns the events or links in `list`. Unless their whole rest was read, the single keys in `batch`
/// take its place.
fn items_of(batch: &RecordBatch, list: &ListArray, scope: NestedScope) -> Result<RecordBatch> {
    let items = list_items(list)?;
    if items.column_by_name(scope.rest_name()).is_some() {
        return Ok(items);
    }
    let Some(rest) = scope.rest_of_keys_in(batch, list)? else { return Ok(items) };
    let (schema, mut arrays, _) = items.into_parts();
    let mut fields = schema.fields().to_vec();
    fields.push(Arc::new(Field::new(scope.rest_name(), DataType::Binary, true)));
    arrays.push(rest);
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)?)
}

/// Appends the events of a batch's spans.
struct EventAppender<'a> {
    list: Option<(&'a ListArray, RecordBatch)>,
    first_row: std::cell::Cell<Option<u32>>,
}

impl<'a> EventAppender<'a> {
    fn new(batch: &'a RecordBatch) -> Result<Self> {
        let list = list_opt(batch, "events")?
            .map(|list| Ok::<_, Error>((list, items_of(batch, list, NestedScope::Event)?)))
            .transpose()?;
        Ok(Self { list, first_row: std::cell::Cell::new(None) })
    }

    fn append(&self, builder: &mut SpanBuilder, row: usize, start: i64) -> Result<()> {
        let Some((list, items)) = &self.list else { return Ok(()) };
        let range = entries(list, row);
        if range.is_empty() {
            return Ok(());
        }
        if self.first_row.get().is_none() {
            self.first_row.set(Some(builder.next_event_row().wrapping_sub(range.start as u32)));
        }
        let (offsets, names) = (ints(items, "time_offset_nanos")?, texts(items, "name")?);
        let dropped = items
            .column_by_name("dropped_attributes_count")
            .map(|_| ints(items, "dropped_attributes_count"))
            .transpose()?;
        for at in range {
            let dropped = dropped
                .filter(|counts| counts.is_valid(at))
                .map_or(0, |counts| counts.value(at) as u32);
            builder.finish_event(
                start.wrapping_add(offsets.value(at)) as u64,
                names.get(at).unwrap_or_default().as_bytes(),
                dropped,
            );
        }
        Ok(())
    }

    /// Appends the attributes of all events of the slice, column by column. Call it after the last
    /// row: only then do the events of the slice have consecutive rows in the builder.
    fn append_attributes(&self, builder: &mut SpanBuilder, schema: &SpanSchema) -> Result<()> {
        let (Some((list, items)), Some(base)) = (&self.list, self.first_row.get()) else {
            return Ok(());
        };
        let first = list.value_offsets()[0] as usize;
        let last = list.value_offsets()[list.len()] as usize;
        let own = items.slice(first, last - first);
        append_attributes(
            &mut builder.event_attributes,
            base.wrapping_add(first as u32),
            &own,
            &schema.event_attributes,
            "attributes_rest",
            &mut builder.heap,
        )
    }
}

/// Appends the links of a batch's spans.
struct LinkAppender<'a> {
    links: Option<Links<'a>>,
}

/// The columns of the links list.
struct Links<'a> {
    list: &'a ListArray,
    trace_id_high: Int64Array,
    trace_id_low: Int64Array,
    span_id: Int64Array,
    /// None if only the ids were read.
    other: Option<BinaryArray>,
}

impl<'a> LinkAppender<'a> {
    fn new(batch: &'a RecordBatch) -> Result<Self> {
        let Some(list) = list_opt(batch, "links")? else { return Ok(Self { links: None }) };
        let items = items_of(batch, list, NestedScope::Link)?;
        let int = |name| ints(&items, name).cloned();
        let other = binary_opt(&items, "other")?.cloned();
        let (trace_id_high, trace_id_low, span_id) =
            (int("trace_id_high")?, int("trace_id_low")?, int("span_id")?);
        Ok(Self { links: Some(Links { list, trace_id_high, trace_id_low, span_id, other }) })
    }

    fn append(&self, builder: &mut SpanBuilder, row: usize) {
        let Some(links) = &self.links else { return };
        for at in entries(links.list, row) {
            let trace_id =
                TraceId::from_halves(links.trace_id_high.value(at), links.trace_id_low.value(at)).0;
            builder.link(trace_id, links.span_id.value(at).to_be_bytes(), |out| {
                if let Some(other) = &links.other {
                    out.extend_from_slice(other.value(at));
                }
            });
        }
    }
}
