//! Encodes spans as OTel-Arrow, as the specification says. It shares no code with the decoder.

use std::{collections::HashMap, mem::take, sync::Arc};

use arrow::{
    array::{
        ArrayRef, BinaryArray, BooleanArray, DictionaryArray, DurationNanosecondArray,
        FixedSizeBinaryArray, Float64Array, Int32Array, Int64Array, StringArray, StructArray,
        TimestampNanosecondArray, UInt8Array, UInt16Array, UInt32Array,
    },
    compute::cast,
    datatypes::{DataType, Field, Schema, UInt16Type},
    ipc::{
        CompressionType,
        writer::{DictionaryHandling, IpcWriteOptions, StreamWriter},
    },
    record_batch::RecordBatch,
};
use skein_proto::{
    otel_arrow::{ArrowPayload, BatchArrowRecords},
    otlp::{
        common::v1::{AnyValue, KeyValue, any_value::Value},
        trace::v1::{ResourceSpans, Span, span},
    },
};

use crate::otel_arrow::table_kind::TableKind;

/// The choices that the protocol leaves to the client.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Form {
    /// Ids are sent as they are, and not as distances from the id before.
    pub(crate) has_plain_ids: bool,
    /// Texts and numbers are in dictionaries that grow from batch to batch.
    pub(crate) has_dictionaries: bool,
    /// Attributes are sorted by type, key and value.
    pub(crate) is_sorted: bool,
    pub(crate) is_compressed: bool,
}

/// Encodes the batches of one stream.
#[derive(Default)]
pub(crate) struct Sender {
    form: Form,
    batches: i64,
    schemas: usize,
    /// The Arrow stream of each table.
    writers: HashMap<i32, ArrowStream>,
    /// The dictionary of each column, by the name of table and column.
    dictionaries: HashMap<String, Vec<String>>,
}

/// An Arrow stream with its schema id and its schema.
type ArrowStream = (String, Arc<Schema>, StreamWriter<Vec<u8>>);

type Columns = Vec<(Field, ArrayRef)>;

fn column(name: &str, values: impl Into<ArrayRef>) -> (Field, ArrayRef) {
    let values = values.into();
    (Field::new(name, values.data_type().clone(), true), values)
}

/// The attributes of a table, each with the id to which it belongs.
type Pairs = Vec<(u32, KeyValue)>;

fn add_pairs(pairs: &mut Pairs, id: u32, attributes: &[KeyValue]) {
    pairs.extend(attributes.iter().map(|pair| (id, pair.clone())));
}

impl Sender {
    pub(crate) fn new(form: Form) -> Self {
        Self { form, ..Self::default() }
    }

    /// Returns the next batch.
    pub(crate) fn batch(&mut self, resources: &[ResourceSpans]) -> BatchArrowRecords {
        let (mut resource_pairs, mut scope_pairs) = (Pairs::new(), Pairs::new());
        // The resource, the scope and the span of each row, with the ids of the first two.
        let (mut rows, mut scopes) = (Vec::new(), 0);
        for (resource_id, resource) in (0..).zip(resources) {
            let about = resource.resource.clone().unwrap_or_default();
            add_pairs(&mut resource_pairs, resource_id, &about.attributes);
            for scope in &resource.scope_spans {
                let about = scope.scope.clone().unwrap_or_default();
                add_pairs(&mut scope_pairs, scopes, &about.attributes);
                rows.extend(
                    scope.spans.iter().map(|span| ((resource_id, resource), (scopes, scope), span)),
                );
                scopes += 1;
            }
        }
        let spans: Vec<&Span> = rows.iter().map(|(.., span)| *span).collect();
        let mut next = 0;
        let ids: Vec<Option<u32>> = spans
            .iter()
            .map(|span| {
                let has_rows = !span.attributes.is_empty()
                    || !span.events.is_empty()
                    || !span.links.is_empty();
                next += u32::from(has_rows);
                has_rows.then(|| next - 1)
            })
            .collect();

        let mut columns = vec![self.ids(&ids, false)];
        let of_resources = vec![
            self.ids(&rows.iter().map(|((id, _), ..)| Some(*id)).collect::<Vec<_>>(), false),
            self.texts("resource.schema_url", rows.iter().map(|((_, it), ..)| &it.schema_url)),
            counts(
                "dropped_attributes_count",
                rows.iter().map(|((_, it), ..)| {
                    it.resource.as_ref().map_or(0, |it| it.dropped_attributes_count)
                }),
            ),
        ];
        columns.push(structs("resource", of_resources));
        let about: Vec<_> =
            rows.iter().map(|(_, (_, it), _)| it.scope.clone().unwrap_or_default()).collect();
        let of_scopes = vec![
            self.ids(&rows.iter().map(|(_, (id, _), _)| Some(*id)).collect::<Vec<_>>(), false),
            self.texts("scope.name", about.iter().map(|it| &it.name)),
            self.texts("scope.version", about.iter().map(|it| &it.version)),
            counts("dropped_attributes_count", about.iter().map(|it| it.dropped_attributes_count)),
        ];
        columns.push(structs("scope", of_scopes));
        columns.push(self.texts("schema_url", rows.iter().map(|(_, (_, it), _)| &it.schema_url)));
        let starts = spans.iter().map(|span| span.start_time_unix_nano as i64);
        let starts: ArrayRef = Arc::new(TimestampNanosecondArray::from_iter_values(starts));
        columns.push(column("start_time_unix_nano", starts));
        let durations = spans
            .iter()
            .map(|span| span.end_time_unix_nano.wrapping_sub(span.start_time_unix_nano) as i64);
        let durations: ArrayRef = Arc::new(DurationNanosecondArray::from_iter_values(durations));
        columns.push(column("duration_time_unix_nano", durations));
        columns.push(hashes("trace_id", 16, spans.iter().map(|span| &span.trace_id)));
        columns.push(hashes("span_id", 8, spans.iter().map(|span| &span.span_id)));
        columns.push(hashes("parent_span_id", 8, spans.iter().map(|span| &span.parent_span_id)));
        columns.push(self.texts("trace_state", spans.iter().map(|span| &span.trace_state)));
        columns.push(self.texts("name", spans.iter().map(|span| &span.name)));
        columns.push(self.small("kind", spans.iter().map(|span| span.kind)));
        columns.push(counts("flags", spans.iter().map(|span| span.flags)));
        columns.push(counts(
            "dropped_attributes_count",
            spans.iter().map(|span| span.dropped_attributes_count),
        ));
        columns.push(counts(
            "dropped_events_count",
            spans.iter().map(|span| span.dropped_events_count),
        ));
        columns
            .push(counts("dropped_links_count", spans.iter().map(|span| span.dropped_links_count)));
        let status: Vec<_> = spans.iter().map(|it| it.status.clone().unwrap_or_default()).collect();
        let of_status = vec![
            self.small("code", status.iter().map(|status| status.code)),
            self.texts("status.status_message", status.iter().map(|status| &status.message)),
        ];
        columns.push(structs("status", of_status));

        let (mut span_pairs, mut events, mut links) = (Pairs::new(), Vec::new(), Vec::new());
        for (id, span) in ids.iter().zip(&spans) {
            let Some(id) = *id else { continue };
            add_pairs(&mut span_pairs, id, &span.attributes);
            events.extend(span.events.iter().map(|event| (id, event)));
            links.extend(span.links.iter().map(|link| (id, link)));
        }
        let mut payloads = vec![self.payload(TableKind::Spans, columns)];
        payloads.extend(self.attributes(TableKind::ResourceAttributes, resource_pairs, false));
        payloads.extend(self.attributes(TableKind::ScopeAttributes, scope_pairs, false));
        payloads.extend(self.attributes(TableKind::SpanAttributes, span_pairs, false));
        payloads.extend(self.events(events));
        payloads.extend(self.links(links));
        self.batches += 1;
        BatchArrowRecords {
            batch_id: self.batches,
            arrow_payloads: payloads,
            ..BatchArrowRecords::default()
        }
    }

    fn events(&mut self, mut events: Vec<(u32, &span::Event)>) -> Vec<ArrowPayload> {
        if events.is_empty() {
            return Vec::new();
        }
        if self.form.is_sorted {
            events.sort_by_key(|(id, event)| (event.name.clone(), *id));
        }
        let (ids, pairs) = owners(events.iter().map(|(_, event)| &event.attributes[..]));
        let parents: Vec<u32> = events.iter().map(|(id, _)| *id).collect();
        let is_same = |row: usize| events[row].1.name == events[row - 1].1.name;
        let times = events.iter().map(|(_, event)| event.time_unix_nano as i64);
        let times: ArrayRef = Arc::new(TimestampNanosecondArray::from_iter_values(times));
        let columns = vec![
            self.ids(&ids, true),
            self.parents(&parents, false, is_same),
            column("time_unix_nano", times),
            self.texts("events.name", events.iter().map(|(_, event)| &event.name)),
            counts(
                "dropped_attributes_count",
                events.iter().map(|(_, event)| event.dropped_attributes_count),
            ),
        ];
        let events = self.payload(TableKind::SpanEvents, columns);
        let attributes = self.attributes(TableKind::EventAttributes, pairs, true);
        [events].into_iter().chain(attributes).collect()
    }

    fn links(&mut self, mut links: Vec<(u32, &span::Link)>) -> Vec<ArrowPayload> {
        if links.is_empty() {
            return Vec::new();
        }
        if self.form.is_sorted {
            links.sort_by_key(|(id, link)| (link.trace_id.clone(), *id));
        }
        let (ids, pairs) = owners(links.iter().map(|(_, link)| &link.attributes[..]));
        let parents: Vec<u32> = links.iter().map(|(id, _)| *id).collect();
        let is_same = |row: usize| links[row].1.trace_id == links[row - 1].1.trace_id;
        let columns = vec![
            self.ids(&ids, true),
            self.parents(&parents, false, is_same),
            hashes("trace_id", 16, links.iter().map(|(_, link)| &link.trace_id)),
            hashes("span_id", 8, links.iter().map(|(_, link)| &link.span_id)),
            self.texts("links.trace_state", links.iter().map(|(_, link)| &link.trace_state)),
            counts(
                "dropped_attributes_count",
                links.iter().map(|(_, link)| link.dropped_attributes_count),
            ),
            counts("flags", links.iter().map(|(_, link)| link.flags)),
        ];
        let links = self.payload(TableKind::SpanLinks, columns);
        let attributes = self.attributes(TableKind::LinkAttributes, pairs, true);
        [links].into_iter().chain(attributes).collect()
    }

    fn attributes(
        &mut self,
        kind: TableKind,
        mut pairs: Pairs,
        is_wide: bool,
    ) -> Option<ArrowPayload> {
        if pairs.is_empty() {
            return None;
        }
        if self.form.is_sorted {
            let order = |(id, pair): &(u32, KeyValue)| {
                (type_of(pair), pair.key.clone(), format!("{:?}", pair.value), *id)
            };
            pairs.sort_by_key(order);
        }
        let parents: Vec<u32> = pairs.iter().map(|(id, _)| *id).collect();
        let is_same = |row: usize| {
            let (one, other) = (&pairs[row - 1].1, &pairs[row].1);
            one == other && [1, 2, 3, 4, 7].contains(&type_of(one))
        };
        let mut columns = vec![self.parents(&parents, is_wide, is_same)];
        let table = kind.name();
        columns.push(self.texts(&format!("{table}.key"), pairs.iter().map(|(_, pair)| &pair.key)));
        let types = UInt8Array::from_iter_values(pairs.iter().map(|(_, pair)| type_of(pair)));
        columns.push(column("type", Arc::new(types) as ArrayRef));
        let values =
            || pairs.iter().map(|(_, pair)| pair.value.as_ref().and_then(|it| it.value.as_ref()));
        let texts: Vec<Option<String>> = values()
            .map(|value| match value {
                Some(Value::StringValue(text)) => Some(text.clone()),
                _ => None,
            })
            .collect();
        let ints: Int64Array = values()
            .map(|value| match value {
                Some(Value::IntValue(number)) => Some(*number),
                _ => None,
            })
            .collect();
        let doubles: Float64Array = values()
            .map(|value| match value {
                Some(Value::DoubleValue(number)) => Some(*number),
                _ => None,
            })
            .collect();
        let bools: BooleanArray = values()
            .map(|value| match value {
                Some(Value::BoolValue(value)) => Some(*value),
                _ => None,
            })
            .collect();
        let bytes: BinaryArray = values()
            .map(|value| match value {
                Some(Value::BytesValue(bytes)) => Some(&bytes[..]),
                _ => None,
            })
            .collect();
        let nested: Vec<Option<Vec<u8>>> = pairs
            .iter()
            .map(|(_, pair)| {
                let mut out = Vec::new();
                write_cbor(&mut out, pair.value.as_ref().unwrap());
                [5, 6].contains(&type_of(pair)).then_some(out)
            })
            .collect();
        let nested: BinaryArray = nested.iter().map(Option::as_deref).collect();
        let texts = self.text_array(&format!("{table}.str"), &texts);
        let (mut ints, mut bytes): (ArrayRef, ArrayRef) = (Arc::new(ints), Arc::new(bytes));
        if self.form.has_dictionaries {
            for column in [&mut ints, &mut bytes] {
                let values = Box::new(column.data_type().clone());
                let kind = DataType::Dictionary(Box::new(DataType::UInt16), values);
                *column = cast(column, &kind).unwrap();
            }
        }
        let values: [(&str, ArrayRef); 6] = [
            ("str", texts),
            ("int", ints),
            ("double", Arc::new(doubles)),
            ("bool", Arc::new(bools)),
            ("bytes", bytes),
            ("ser", Arc::new(nested)),
        ];
        // Columns without a value are left out.
        let some = values.into_iter().filter(|(_, it)| it.logical_null_count() < it.len());
        columns.extend(some.map(|(name, values)| column(name, values)));
        Some(self.payload(kind, columns))
    }

    /// Returns the column `id`.
    fn ids(&self, ids: &[Option<u32>], is_wide: bool) -> (Field, ArrayRef) {
        let mut last = 0;
        let sent = ids.iter().map(|id| {
            id.map(|id| {
                let distance = id.wrapping_sub(last);
                last = id;
                if self.form.has_plain_ids { id } else { distance }
            })
        });
        self.id_column("id", sent.collect(), is_wide)
    }

    /// Returns the column `parent_id`. `is_same` compares a row with the one before it.
    fn parents(
        &self,
        parents: &[u32],
        is_wide: bool,
        is_same: impl Fn(usize) -> bool,
    ) -> (Field, ArrayRef) {
        let sent = (0..parents.len()).map(|row| {
            let is_distance = !self.form.has_plain_ids && row > 0 && is_same(row);
            let before = if is_distance { parents[row - 1] } else { 0 };
            Some(parents[row].wrapping_sub(before))
        });
        self.id_column("parent_id", sent.collect(), is_wide)
    }

    fn id_column(&self, name: &str, ids: Vec<Option<u32>>, is_wide: bool) -> (Field, ArrayRef) {
        let ids: ArrayRef = if is_wide {
            Arc::new(UInt32Array::from(ids))
        } else {
            let ids = ids.into_iter().map(|id| id.map(|id| id as u16));
            Arc::new(ids.collect::<UInt16Array>())
        };
        let (field, ids) = column(name, ids);
        if !self.form.has_plain_ids {
            return (field, ids);
        }
        let metadata = HashMap::from([("encoding".to_owned(), "plain".to_owned())]);
        (field.with_metadata(metadata), ids)
    }

    /// Returns a column of texts. Empty texts are null. The last part of `place` is its name.
    fn texts<'a>(
        &mut self,
        place: &str,
        texts: impl Iterator<Item = &'a String>,
    ) -> (Field, ArrayRef) {
        let texts: Vec<_> = texts.map(|text| (!text.is_empty()).then(|| text.clone())).collect();
        let array = self.text_array(place, &texts);
        column(place.rsplit('.').next().unwrap(), array)
    }

    fn text_array(&mut self, place: &str, texts: &[Option<String>]) -> ArrayRef {
        if !self.form.has_dictionaries {
            return Arc::new(texts.iter().map(Option::as_deref).collect::<StringArray>());
        }
        let known = self.dictionaries.entry(place.to_owned()).or_default();
        let mut key = |text: &String| {
            let at = known.iter().position(|known| known == text).unwrap_or_else(|| {
                known.push(text.clone());
                known.len() - 1
            });
            at as u16
        };
        let keys: UInt16Array = texts.iter().map(|text| text.as_ref().map(&mut key)).collect();
        let values = Arc::new(StringArray::from(known.clone()));
        Arc::new(DictionaryArray::<UInt16Type>::try_new(keys, values).unwrap())
    }

    fn small(&self, name: &str, numbers: impl Iterator<Item = i32>) -> (Field, ArrayRef) {
        let numbers: ArrayRef =
            Arc::new(numbers.map(|number| (number != 0).then_some(number)).collect::<Int32Array>());
        let kind = DataType::Dictionary(Box::new(DataType::UInt8), Box::new(DataType::Int32));
        column(
            name,
            if self.form.has_dictionaries { cast(&numbers, &kind).unwrap() } else { numbers },
        )
    }

    /// Writes a table to its Arrow stream. If the table has another schema than before, a new
    /// stream begins.
    fn payload(&mut self, kind: TableKind, columns: Columns) -> ArrowPayload {
        let (fields, arrays): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
        let schema = Arc::new(Schema::new(fields));
        let batch = RecordBatch::try_new(schema.clone(), arrays).unwrap();
        let number = kind as i32;
        if self.writers.get(&number).is_none_or(|(_, known, _)| *known != schema) {
            let compression = self.form.is_compressed.then_some(CompressionType::ZSTD);
            let options = IpcWriteOptions::default()
                .try_with_compression(compression)
                .unwrap()
                .with_dictionary_handling(DictionaryHandling::Delta);
            let writer = StreamWriter::try_new_with_options(Vec::new(), &schema, options).unwrap();
            self.schemas += 1;
            self.writers.insert(number, (self.schemas.to_string(), schema, writer));
        }
        let (schema_id, _, writer) = self.writers.get_mut(&number).unwrap();
        writer.write(&batch).unwrap();
        let record = take(writer.get_mut()).into();
        ArrowPayload { schema_id: schema_id.clone(), kind: number, record }
    }
}

/// Gives an id to each entry with attributes. Returns the ids, and all attributes with the id of
/// their entry.
fn owners<'a>(entries: impl Iterator<Item = &'a [KeyValue]>) -> (Vec<Option<u32>>, Pairs) {
    let (mut ids, mut pairs, mut next) = (Vec::new(), Pairs::new(), 0);
    for attributes in entries {
        add_pairs(&mut pairs, next, attributes);
        ids.push((!attributes.is_empty()).then_some(next));
        next += u32::from(!attributes.is_empty());
    }
    (ids, pairs)
}

fn structs(name: &str, columns: Columns) -> (Field, ArrayRef) {
    let (fields, arrays): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    column(name, Arc::new(StructArray::new(fields.into(), arrays, None)) as ArrayRef)
}

fn counts(name: &str, counts: impl Iterator<Item = u32>) -> (Field, ArrayRef) {
    let counts: UInt32Array = counts.map(|count| (count > 0).then_some(count)).collect();
    column(name, Arc::new(counts) as ArrayRef)
}

fn hashes<'a>(
    name: &str,
    length: i32,
    ids: impl Iterator<Item = &'a Vec<u8>>,
) -> (Field, ArrayRef) {
    let ids = ids.map(|id| (!id.is_empty()).then_some(id));
    let ids = FixedSizeBinaryArray::try_from_sparse_iter_with_size(ids, length).unwrap();
    column(name, Arc::new(ids) as ArrayRef)
}

fn type_of(pair: &KeyValue) -> u8 {
    match pair.value.as_ref().and_then(|value| value.value.as_ref()) {
        Some(Value::StringValue(_)) => 1,
        Some(Value::IntValue(_)) => 2,
        Some(Value::DoubleValue(_)) => 3,
        Some(Value::BoolValue(_)) => 4,
        Some(Value::KvlistValue(_)) => 5,
        Some(Value::ArrayValue(_)) => 6,
        Some(Value::BytesValue(_)) => 7,
        _ => 0,
    }
}

/// Appends a value in CBOR. Lists have no length in front, as those of the collector.
fn write_cbor(out: &mut Vec<u8>, value: &AnyValue) {
    match value.value.as_ref() {
        Some(Value::StringValue(text)) => write_string(out, 3, text.as_bytes()),
        Some(Value::BytesValue(bytes)) => write_string(out, 2, bytes),
        Some(Value::IntValue(number)) if *number < 0 => write_head(out, 1, !number as u64),
        Some(Value::IntValue(number)) => write_head(out, 0, *number as u64),
        Some(Value::DoubleValue(number)) => {
            out.push(0xfb);
            out.extend(number.to_be_bytes());
        }
        Some(Value::BoolValue(value)) => out.push(0xf4 + u8::from(*value)),
        Some(Value::ArrayValue(list)) => {
            out.push(0x9f);
            list.values.iter().for_each(|value| write_cbor(out, value));
            out.push(0xff);
        }
        Some(Value::KvlistValue(map)) => {
            write_head(out, 5, map.values.len() as u64);
            for pair in &map.values {
                write_string(out, 3, pair.key.as_bytes());
                write_cbor(out, pair.value.as_ref().unwrap());
            }
        }
        _ => out.push(0xf6),
    }
}

fn write_string(out: &mut Vec<u8>, kind: u8, bytes: &[u8]) {
    write_head(out, kind, bytes.len() as u64);
    out.extend(bytes);
}

fn write_head(out: &mut Vec<u8>, kind: u8, number: u64) {
    let bytes = number.to_be_bytes();
    match number {
        0..24 => out.push(kind << 5 | number as u8),
        24..256 => out.extend([kind << 5 | 24, number as u8]),
        256..65_536 => out.extend([&[kind << 5 | 25], &bytes[6..]].concat()),
        65_536..4_294_967_296 => out.extend([&[kind << 5 | 26], &bytes[4..]].concat()),
        _ => out.extend([&[kind << 5 | 27], &bytes[..]].concat()),
    }
}
