//! Encodes ordered spans as the objects of a block. The data file is written column by column, so
//! only one column of one row group is unpacked at a time.

mod dictionary;
mod heap;
mod runs;

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray},
    datatypes::{FieldRef, Int32Type, Schema},
};
use bytes::Bytes;
use parquet::{
    arrow::{
        ArrowSchemaConverter, add_encoded_arrow_schema_to_metadata,
        arrow_writer::{ArrowColumnWriter, ArrowRowGroupWriterFactory, compute_leaves},
    },
    basic::{Compression, Encoding, ZstdLevel},
    file::{
        properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder},
        writer::SerializedFileWriter,
    },
    schema::types::ColumnPath,
};
use skein_base::error::Result;
use skein_spans::{
    TraceId,
    columns::AttributeType,
    gather::{OrderedSpans, note_keys},
    large_values::{self, LargeValues},
    lists::ListColumn,
    rest_by_key::{
        self, RestByKey, nested,
        once::{self, KeyOrder},
    },
    rest_filter::{GroupValues, RestFilter},
    schema::{AttributeField, Column, NestedScope, RestScope, TextForm},
    schema::{REST_BY_KEY_NAME, REST_NAME},
    shared::{SharedKind, SharedSnapshot},
    tree::TraceRows,
};

use self::{dictionary::DictionaryEncoder, heap::HeapWriter};
use super::{
    bloom,
    checksums::Checksums,
    chunk::Chunk,
    heap::HeapIndex,
    index::{BlockIndex, RowGroup, TraceIndex},
    page_places::PagePlaces,
};

/// The usual number of rows in a row group, which always ends at the end of a trace. Twice as many
/// rows save 1 % of the bytes but double the work of reading a single trace.
pub const ROW_GROUP_ROWS: usize = 65_536;

/// A row group also ends after this many bytes of spans (as received), so that a column of huge
/// values fits 32-bit offsets.
const ROW_GROUP_WIRE_BYTES: u64 = 512 << 20;

/// It ends after this many bytes of large values, too. A scan holds several row groups, so these must
/// be small beside query memory.
const ROW_GROUP_LARGE_BYTES: u64 = 16 << 20;

/// Repetitions of a whole value share their bytes when they are read, but not in an export. They count with one
/// part in this many.
const SHARED_BYTES_DIVISOR: u64 = 4;

/// The bytes of a span beyond this size count as large values.
const USUAL_SPAN_BYTES_MAX: u64 = 4 << 10;

/// The largest page: in effect one page per column and row group. Larger pages compress texts 6 %
/// better.
const PAGE_BYTES: usize = 1 << 20;

/// Span ids and times have pages of 2,000 to 3,000 rows, so that a query fetches only those with a
/// match. They are not compressed, so a page costs only its header.
const SPAN_ID_PAGE_BYTES: usize = 16 << 10;
const TIME_PAGE_BYTES: usize = 8 << 10;

/// A block with less in large values has them in its columns. A heap would cost its readers a request, and save
/// next to nothing.
const HEAP_VALUE_BYTES_MIN: u64 = 256 << 10;

/// Links with more attributes than this on average have no dictionary, and pages of this size.
const USUAL_LINK_BYTES_MAX: usize = 128;
const LINK_PAGE_BYTES: usize = 256 << 10;

/// Smaller buckets of rare attributes share a page.
const BUCKET_PAGE_BYTES: usize = 4 << 10;

/// A search reads the duration of each trace that it returns, and unpacks only its page.
const TRACE_DURATION_PAGE_BYTES: usize = 64 << 10;

/// A string column gets bloom filters if it has more distinct values than this in the whole block.
/// In a full block, a column with this many has some 1,000 distinct values per row group. If there
/// are fewer, reading the dictionary costs no more than reading a filter.
const BLOOM_DISTINCT_MIN: usize = 4000;

/// The rate of false positives of the bloom filters of string columns. It is twice the usual 1 %:
/// this saves a tenth of a byte per span and costs one needless row group in fifty.
const BLOOM_FALSE_POSITIVES: f64 = 0.02;

/// The objects of a block except `meta.json`, and the figures for it.
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub struct BlockObjects {
    pub data: Bytes,
    pub index: Bytes,
    pub blooms: Vec<Bytes>,
    pub spans: usize,
    pub traces: usize,
    pub row_groups: usize,
    pub footer_bytes: usize,
    pub start_unix_nano: u64,
    pub end_unix_nano: u64,
}

/// Encodes `spans`, which may be empty. Cost: some 0.5 to 1.3 µs per span, and memory for the
/// compressed block and the columns of one row group. Errors: `Internal`.
pub fn write_block(spans: &OrderedSpans) -> Result<BlockObjects> {
    encode_block(spans, spans.len() >= once::SPANS_MIN)
}

/// With `may_omit_rest`, rare attributes that are stored by key are [stored only there](once).
fn encode_block(spans: &OrderedSpans, may_omit_rest: bool) -> Result<BlockObjects> {
    let large_values = LargeValues::of(spans);
    let groups = row_groups(&spans.order.traces, &large_values);
    let (columns, events) = (spans.schema.columns(), spans.schema.event_columns());
    let lists = ListColumn::all_of(spans);
    let fields = columns.iter().map(|&column| spans.schema.field(column, &events));
    let mut copies = Vec::from_iter(rest_by_key::is_useful(spans).then_some(Column::RestByKey));
    let by_key = NestedScope::ALL.into_iter().filter(|scope| scope.is_useful(spans));
    copies.extend(by_key.map(Column::NestedByKey));
    let fields = fields.chain(copies.iter().map(|&column| spans.schema.field(column, &[])));
    let fields = fields.chain(lists.iter().map(|list| list.field.field()));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    let mut properties =
        properties(spans, groups.iter().map(|group| group.rows as usize).max().unwrap_or(1));
    add_encoded_arrow_schema_to_metadata(&schema, &mut properties);
    let properties = Arc::new(properties);
    let parquet_schema = ArrowSchemaConverter::new().convert(&schema)?;
    let mut file = SerializedFileWriter::new(
        Vec::new(),
        parquet_schema.root_schema_ptr(),
        properties.clone(),
    )?;
    let mut dictionaries = DictionaryEncoder::new(&properties);
    let value_bytes =
        if spans.set.heap.is_empty() { 0 } else { large_values::total_bytes(&spans.set) };
    let has_heap = value_bytes >= HEAP_VALUE_BYTES_MIN;
    let mut heap = has_heap.then(|| HeapWriter::new(&spans.set.heap, value_bytes)).transpose()?;
    let roots: Vec<usize> = (0..parquet_schema.num_columns())
        .map(|leaf| parquet_schema.get_column_root_idx(leaf))
        .collect();
    let stores_once = may_omit_rest && copies.contains(&Column::RestByKey);
    let key_order = stores_once.then(|| KeyOrder::of(spans));
    let (mut found, mut pages) =
        (Found { large_values, key_order, ..Found::new(spans) }, PagePlaces::default());
    for (number, group) in groups.iter().enumerate() {
        let range = rows_of(group);
        let mut next_leaf = 0;
        let mut out = file.next_row_group()?;
        let mut write = |field: &FieldRef, slices: &[ArrayRef]| -> Result<()> {
            if let [array] = slices
                && let Some((bytes, chunk)) =
                    dictionaries.encode(parquet_schema.column(next_leaf), &**array)?
            {
                next_leaf += 1;
                out.append_column(&bytes, chunk)?;
                return Ok(());
            }
            let slices = slices
                .iter()
                .map(|slice| compute_leaves(field, slice))
                .collect::<Result<Vec<_>, _>>()?;
            for (leaf, mut writer) in leaf_writers(field, &properties)?.into_iter().enumerate() {
                slices.iter().try_for_each(|leaves| writer.write(&leaves[leaf]))?;
                let mut chunk = writer.close()?;
                // The index of the block lists the pages, so the file needs no page index.
                pages.add(number, next_leaf, chunk.close_mut().offset_index.take());
                chunk.append_to_row_group(&mut out)?;
                next_leaf += 1;
            }
            Ok(())
        };
        let (mut values, mut by_key) = (GroupValues::default(), Vec::<(Column, ArrayRef)>::new());
        for (root, (&column, field)) in
            columns.iter().chain(&copies).zip(schema.fields()).enumerate()
        {
            let mut array = match (by_key.iter().position(|copy| copy.0 == column), &mut heap) {
                (Some(at), _) => by_key.swap_remove(at).1,
                (None, None) => spans.column(range.clone(), column, &events)?,
                (None, Some(heap)) => {
                    let stored = spans.stored_column(range.clone(), column, &events)?;
                    let first_leaf = roots.partition_point(|&other| other < root);
                    heap.move_values((number, first_leaf), field, &stored)?
                }
            };
            if column != Column::Events || spans.schema.event_rest {
                by_key.extend(found.note(column, &mut array, &mut values, &copies)?);
            }
            write(field, &slices_of(column, array))?;
        }
        for (list, field) in lists.iter().zip(&schema.fields()[columns.len() + copies.len()..]) {
            write(field, &[list.array(range.clone())])?;
        }
        found.rest_filter.add_group(values, range.len());
        out.close()?;
    }
    if let Some(heap) = heap {
        found.heap = heap.finish(&mut file)?;
    }
    let mut cuts = found.heap.bounds.clone();
    for (group, written) in file.flushed_row_groups().iter().enumerate() {
        for (leaf, chunk) in written.columns().iter().enumerate() {
            cuts.extend(pages.cuts((group, leaf), &Chunk::of(chunk)?));
        }
    }
    let data = file.into_inner()?;
    let footer_bytes = data
        .len()
        .checked_sub(8)
        .and_then(|at| data.get(at..at + 4))
        .map_or(0, |n| u32::from_le_bytes([n[0], n[1], n[2], n[3]]));
    finish(spans, groups, found, pages, cuts, data.into(), footer_bytes as usize)
}

/// Returns the library's writers for the leaf columns of `field`. The library makes them only for all columns of a
/// file, each with a hash table and two zstd contexts, although most columns need none. So this makes up a file.
fn leaf_writers(
    field: &FieldRef,
    properties: &Arc<WriterProperties>,
) -> Result<Vec<ArrowColumnWriter>> {
    let schema = Arc::new(Schema::new(vec![field.clone()]));
    let root = ArrowSchemaConverter::new().convert(&schema)?.root_schema_ptr();
    let file = SerializedFileWriter::new(std::io::sink(), root, properties.clone())?;
    Ok(ArrowRowGroupWriterFactory::new(&file, schema).create_column_writers(0)?)
}

/// Cuts `array` where a page may end. Otherwise the library checks the size of a page only after
/// thousands of rows.
fn slices_of(column: Column, array: ArrayRef) -> Vec<ArrayRef> {
    let mut ends = Vec::new();
    match column {
        Column::RestByKey => ends.extend(1..=rest_by_key::bucket_count(array.len())),
        Column::NestedByKey(_) => ends.extend(1..=nested::bucket_count(array.len())),
        _ => return vec![array],
    }
    ends.push(array.len());
    ends.dedup();
    let starts = std::iter::once(&0).chain(&ends);
    starts.zip(&ends).map(|(&start, &end)| array.slice(start, end - start)).collect()
}

fn note_rest(
    keys: &mut BTreeSet<Box<str>>,
    values: &mut GroupValues,
    scope: RestScope,
    rest: &RestByKey<'_>,
) {
    keys.append(&mut rest.iter().map(|(key, _)| String::from_utf8_lossy(key).into()).collect());
    values.add(scope, rest);
}

fn finish(
    spans: &OrderedSpans,
    groups: Vec<RowGroup>,
    found: Found<'_>,
    pages: PagePlaces,
    cuts: Vec<u64>,
    data: Bytes,
    footer_bytes: usize,
) -> Result<BlockObjects> {
    let traces = &spans.order.traces;
    let row_groups = groups.len();
    let start_unix_nano = groups.iter().map(|group| group.trace_start_min).min().unwrap_or(0);
    let end_unix_nano = groups.iter().map(|group| group.trace_end_max).max().unwrap_or(0);
    let index = BlockIndex {
        resources: only_used(SharedKind::Resource, &spans.set.resources, &found.resources),
        scopes: only_used(SharedKind::Scope, &spans.set.scopes, &found.scopes),
        traces: TraceIndex::of(traces),
        row_groups: groups,
        span_rest_keys: found.span_keys.iter().collect(),
        event_rest_keys: found.event_keys.iter().collect(),
        link_keys: found.link_keys.iter().collect(),
        rest_filter: found.rest_filter,
        pages,
        large_values: found.large_values,
        omitted_rest_bytes: found.omitted_rest_bytes,
        heap: found.heap,
    };
    let ids: Vec<TraceId> = traces.iter().map(TraceRows::id).collect();
    Ok(BlockObjects {
        index: index.write(&Checksums::of(&data, footer_bytes, cuts))?,
        data,
        blooms: bloom::write(&ids)?,
        spans: spans.len(),
        traces: traces.len(),
        row_groups,
        footer_bytes,
        start_unix_nano,
        end_unix_nano,
    })
}

/// Returns `table` with an empty entry in place of each that no span has. Deleting finds a block by
/// its traces, so it would never find a text that belongs to none of them.
fn only_used(kind: SharedKind, table: &SharedSnapshot, is_used: &[bool]) -> SharedSnapshot {
    let entries = table.entries().iter().zip(is_used);
    let entries =
        entries.map(|(entry, &is_used)| if is_used { entry.clone() } else { Arc::default() });
    SharedSnapshot::new(kind, entries.collect())
}

/// Splits the traces into row groups of about equal size. A trace is never split, because queries
/// rely on whole traces in a row group. Received spans need no `large_values`, which are then estimated from
/// their sizes. Copied ones have lost these.
pub fn row_groups(traces: &[TraceRows], large_values: &LargeValues) -> Vec<RowGroup> {
    let large_bytes = |trace: &TraceRows| {
        let excess = trace.wire_bytes.saturating_sub(u64::from(trace.rows) * USUAL_SPAN_BYTES_MAX);
        match large_values.bytes_at(trace.first as usize) {
            0 => excess,
            listed => listed.max(excess / SHARED_BYTES_DIVISOR),
        }
    };
    let rows: usize = traces.iter().map(|trace| trace.rows as usize).sum();
    let count = rows.div_ceil(ROW_GROUP_ROWS + ROW_GROUP_ROWS / 8).max(1);
    let wanted = rows.div_ceil(count);
    let mut groups: Vec<RowGroup> = Vec::new();
    let mut from = 0;
    while from < traces.len() {
        let (mut to, mut rows, mut bytes, mut large) = (from, 0, 0, 0);
        while to < traces.len() && rows < wanted {
            bytes += traces[to].wire_bytes;
            large += large_bytes(&traces[to]);
            if to > from && (bytes >= ROW_GROUP_WIRE_BYTES || large > ROW_GROUP_LARGE_BYTES) {
                break;
            }
            rows += traces[to].rows as usize;
            to += 1;
        }
        groups.push(row_group(&traces[from..to], rows));
        from = to;
    }
    groups
}

fn row_group(traces: &[TraceRows], rows: usize) -> RowGroup {
    let starts = || traces.iter().map(|trace| trace.start_unix_nano as u64);
    let ends = traces
        .iter()
        .map(|trace| (trace.start_unix_nano as u64).wrapping_add(trace.duration_nanos as u64));
    RowGroup {
        first_row: traces[0].first,
        rows: rows as u32,
        trace_start_min: starts().min().unwrap_or(0),
        trace_start_max: starts().max().unwrap_or(0),
        trace_end_max: ends.max().unwrap_or(0),
    }
}

fn zstd(level: i32) -> Compression {
    Compression::ZSTD(ZstdLevel::try_new(level).expect("zstd has this level"))
}

/// Chooses the encoding of each column. "Encodings" in `engine/FORMAT.md` has the measurements
/// behind these choices.
fn properties(spans: &OrderedSpans, group_rows: usize) -> WriterProperties {
    let mut builder = WriterProperties::builder()
        .set_compression(zstd(1))
        .set_max_row_group_row_count(None)
        .set_data_page_size_limit(PAGE_BYTES)
        .set_data_page_row_count_limit(usize::MAX)
        .set_write_batch_size(8192)
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_column_data_page_size_limit("trace_duration_nanos".into(), TRACE_DURATION_PAGE_BYTES)
        .set_created_by("skein".to_owned());
    for name in ["trace_id_high", "trace_id_low", "trace_start_unix_nano", "trace_duration_nanos"] {
        builder = builder.set_column_dictionary_enabled(name.into(), false);
    }
    for name in ["name", "resource_id", "scope_id", "resource.service.name"] {
        builder = builder.set_column_compression(name.into(), zstd(3));
    }
    builder = without_compression(builder, "span_id", Encoding::PLAIN)
        .set_column_data_page_size_limit("span_id".into(), SPAN_ID_PAGE_BYTES)
        .set_column_statistics_enabled("span_id".into(), EnabledStatistics::None);
    for name in ["start_offset_nanos", "duration_nanos"] {
        builder = without_compression(builder, name, Encoding::DELTA_BINARY_PACKED)
            .set_column_data_page_size_limit(name.into(), TIME_PAGE_BYTES);
    }
    for name in ["parent_distance", "descendants"] {
        builder = builder
            .set_column_dictionary_enabled(name.into(), false)
            .set_column_encoding(name.into(), Encoding::BYTE_STREAM_SPLIT);
    }
    for field in &spans.schema.attributes {
        builder = attribute_properties(
            builder,
            field,
            ColumnPath::new(vec![field.name.clone()]),
            spans,
            group_rows,
        );
    }
    let event =
        |name: &str| ColumnPath::new(["events", "list", "item", name].map(str::to_owned).to_vec());
    builder = builder
        .set_column_dictionary_enabled(event("time_offset_nanos"), false)
        .set_column_encoding(event("time_offset_nanos"), Encoding::BYTE_STREAM_SPLIT);
    for field in &spans.schema.event_attributes {
        if field.column.kind == AttributeType::String && field.form == TextForm::View {
            let path = event(&field.name);
            builder = plain_text(builder, path.clone()).set_column_compression(path, zstd(2));
        }
    }
    // A dictionary that overflows makes every reader unpack the whole chunk.
    let links = || spans.set.chunks.iter().map(|chunk| &chunk.links);
    let link_bytes: usize = links().map(|it| it.other.len()).sum();
    let link_count: usize = links().map(|it| it.spans.len()).sum();
    if link_bytes > LINK_PAGE_BYTES + link_count * USUAL_LINK_BYTES_MAX {
        let path = ColumnPath::new(["links", "list", "item", "other"].map(str::to_owned).to_vec());
        builder = plain_text(builder, path.clone())
            .set_column_data_page_size_limit(path, LINK_PAGE_BYTES);
    }
    let by_key =
        [REST_BY_KEY_NAME, NestedScope::Event.by_key_name(), NestedScope::Link.by_key_name()];
    for name in by_key {
        builder = builder.set_column_data_page_size_limit(name.into(), BUCKET_PAGE_BYTES);
    }
    let rests = [ColumnPath::from(REST_NAME), event("attributes_rest")];
    for path in rests.into_iter().chain(by_key.map(ColumnPath::from)) {
        builder = plain_text(builder, path.clone())
            .set_column_statistics_enabled(path, EnabledStatistics::None);
    }
    builder.build()
}

fn without_compression(
    builder: WriterPropertiesBuilder,
    name: &str,
    encoding: Encoding,
) -> WriterPropertiesBuilder {
    builder
        .set_column_dictionary_enabled(name.into(), false)
        .set_column_encoding(name.into(), encoding)
        .set_column_compression(name.into(), Compression::UNCOMPRESSED)
}

fn plain_text(builder: WriterPropertiesBuilder, path: ColumnPath) -> WriterPropertiesBuilder {
    builder
        .set_column_dictionary_enabled(path.clone(), false)
        .set_column_encoding(path, Encoding::DELTA_LENGTH_BYTE_ARRAY)
}

fn attribute_properties(
    mut builder: WriterPropertiesBuilder,
    field: &AttributeField,
    path: ColumnPath,
    spans: &OrderedSpans,
    group_rows: usize,
) -> WriterPropertiesBuilder {
    if field.column.kind != AttributeType::String {
        return builder;
    }
    let distinct = match field.form {
        TextForm::View => group_rows,
        TextForm::Dictionary => spans.pooled_strings(field),
    };
    if field.form == TextForm::View {
        builder = plain_text(builder, path.clone());
    }
    if field.is_large {
        builder = builder.set_column_compression(path.clone(), zstd(3));
    }
    if distinct > BLOOM_DISTINCT_MIN {
        builder = builder
            .set_column_bloom_filter_enabled(path.clone(), true)
            .set_column_bloom_filter_fpp(path.clone(), BLOOM_FALSE_POSITIVES)
            .set_column_bloom_filter_max_ndv(path, distinct.min(group_rows) as u64);
    }
    builder
}

/// The facts for the index that are collected while the columns are written.
#[derive(Default)]
struct Found<'a> {
    /// The attribute keys that have no column.
    span_keys: BTreeSet<Box<str>>,
    event_keys: BTreeSet<Box<str>>,
    link_keys: BTreeSet<Box<str>>,
    rest_filter: RestFilter,
    large_values: LargeValues,
    /// For each resource and each scope, true if a span has it.
    resources: Vec<bool>,
    scopes: Vec<bool>,
    /// None if the block stores its rare attributes twice.
    key_order: Option<KeyOrder<'a>>,
    omitted_rest_bytes: Vec<u64>,
    heap: HeapIndex,
}

impl Found<'_> {
    fn new(spans: &OrderedSpans) -> Self {
        Self {
            resources: vec![false; spans.set.resources.len()],
            scopes: vec![false; spans.set.scopes.len()],
            ..Self::default()
        }
    }

    /// Takes note of a column of a row group. `values` gets its rare attributes, which events must have.
    /// Returns these grouped by key, if `copies` has a column for that. If they are stored only there, the
    /// column loses them.
    fn note(
        &mut self,
        column: Column,
        stored: &mut ArrayRef,
        values: &mut GroupValues,
        copies: &[Column],
    ) -> Result<Option<(Column, ArrayRef)>> {
        let array = stored.clone();
        let has_copy = |scope| copies.contains(&Column::NestedByKey(scope));
        let copy = |scope: NestedScope, rest: &RestByKey<'_>, values: &mut GroupValues| {
            let buckets = rest.nested_buckets(array.as_list());
            values.add_large(scope, &buckets.large_keys);
            (Column::NestedByKey(scope), buckets.column)
        };
        let note_used = |is_used: &mut [bool]| {
            for &id in array.as_primitive::<Int32Type>().values() {
                is_used[id as usize] = true;
            }
        };
        match column {
            Column::Resource => note_used(&mut self.resources),
            Column::Scope => note_used(&mut self.scopes),
            Column::Rest => {
                let (rest, by_key) = (RestByKey::of(array.as_binary()), Column::RestByKey);
                note_rest(&mut self.span_keys, values, RestScope::Span, &rest);
                let Some(order) = &self.key_order else {
                    return Ok(copies.contains(&by_key).then(|| (by_key, rest.column())));
                };
                let once = rest.stored_once(array.as_binary(), order)?;
                self.omitted_rest_bytes.push(once.omitted_bytes);
                *stored = once.rest;
                return Ok(Some((by_key, once.buckets)));
            }
            Column::Events => {
                let scope = NestedScope::Event;
                let rest = RestByKey::of(scope.rest_in(array.as_list())?);
                note_rest(&mut self.event_keys, values, RestScope::Event, &rest);
                return Ok(has_copy(scope).then(|| copy(scope, &rest, values)));
            }
            Column::Links => {
                let scope = NestedScope::Link;
                let (others, field) = (scope.rest_in(array.as_list())?, scope.field_number());
                others.iter().flatten().for_each(|it| note_keys(&mut self.link_keys, it, field));
                return Ok(has_copy(scope)
                    .then(|| copy(scope, &RestByKey::of_field(others, field), values)));
            }
            _ => {}
        }
        Ok(None)
    }
}

/// Returns the rows of `group` within its block.
pub fn rows_of(group: &RowGroup) -> Range<usize> {
    group.first_row as usize..(group.first_row + group.rows) as usize
}

#[cfg(test)]
mod tests;
