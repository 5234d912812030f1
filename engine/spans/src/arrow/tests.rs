#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, BinaryArray, BooleanArray, DictionaryArray, FixedSizeBinaryArray,
        Float64Array, Int32Array, Int64Array, ListArray, NullArray, StringArray, StringViewArray,
        StructArray, TimestampMillisecondArray, TimestampNanosecondArray, UInt8Array, UInt64Array,
    },
    buffer::{NullBuffer, OffsetBuffer},
    compute::{cast, take},
    datatypes::{
        DataType, Field, Fields, Float32Type, Int8Type, Int32Type, Schema, TimeUnit, UInt32Type,
    },
    ipc::{
        MetadataVersion,
        writer::{IpcWriteOptions, StreamWriter},
    },
};
use prost::Message;
use skein_base::{error::ErrorKind, memory::buffers::Buffers};
use skein_proto::otlp::{
    common::v1::{AnyValue, ArrayValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
    trace::v1::{ResourceSpans, Span, Status, span},
};
use skein_testkit::{
    effort::sample_or_all,
    random::{Random, fuzz_rounds, seed},
};

use super::{values::Values, *};
use crate::{
    builder::SpanBuilder,
    gather::OrderedSpans,
    otlp::{assemble::TraceAssembler, divide::Division},
    read::Typed,
    schema::ColumnPolicy,
};

mod divide;
mod small_tables;

fn random_text(random: &mut Random) -> String {
    match random.below(6) {
        0 => "häßlich".into(),
        1 => "x".repeat(random.below(40) as usize + 1),
        other => format!("text-{other}-{}", random.below(3)),
    }
}

/// Returns a random value for key number `key`. The number decides its type.
fn random_value(random: &mut Random, key: u64) -> Value {
    match key % 5 {
        0 => Value::StringValue(random_text(random)),
        1 => Value::IntValue(random.below(5) as i64 - 2),
        2 => Value::DoubleValue(random.below(5) as f64 / 2.0),
        3 => Value::BoolValue(random.one_in(2)),
        _ => {
            let string = random_text(random);
            let values = (0..random.below(4))
                .map(|at| AnyValue { value: Some(Value::StringValue(format!("{string}{at}"))) })
                .collect();
            Value::ArrayValue(ArrayValue { values })
        }
    }
}

fn random_pairs(random: &mut Random, most: u64) -> Vec<KeyValue> {
    let pair = |key: u64, random: &mut Random| KeyValue {
        key: format!("key.{key}"),
        value: Some(AnyValue { value: Some(random_value(random, key)) }),
        ..KeyValue::default()
    };
    let keys: Vec<u64> = (0..most).filter(|_| !random.one_in(3)).collect();
    keys.into_iter().map(|key| pair(key, random)).collect()
}

fn random_count(random: &mut Random) -> u32 {
    if random.one_in(4) { random.bits() as u32 } else { 0 }
}

/// A span with its resource and scope.
#[derive(Clone)]
struct Whole {
    resource: Vec<KeyValue>,
    scope: InstrumentationScope,
    span: Span,
}

/// All times are whole milliseconds, so that every column type can hold them.
const START: u64 = 1_700_000_000_000_000_000;

fn random_span(random: &mut Random, number: u64) -> Whole {
    let start = START + random.below(1000) * 1_000_000;
    let event = |random: &mut Random| span::Event {
        time_unix_nano: start + random.below(50) * 1_000_000,
        name: random_text(random),
        attributes: random_pairs(random, 7),
        dropped_attributes_count: random_count(random),
    };
    let link = |random: &mut Random| span::Link {
        trace_id: random.bits().to_be_bytes().repeat(2),
        span_id: random.bits().to_be_bytes().to_vec(),
        trace_state: if random.one_in(2) { String::new() } else { random_text(random) },
        attributes: random_pairs(random, 6),
        dropped_attributes_count: random_count(random),
        flags: random_count(random),
    };
    let status = Status {
        code: random.below(3) as i32,
        message: if random.one_in(2) { String::new() } else { random_text(random) },
    };
    let scope = InstrumentationScope {
        name: if random.one_in(3) { String::new() } else { random_text(random) },
        version: if random.one_in(2) { String::new() } else { "1".into() },
        attributes: if random.one_in(2) { random_pairs(random, 3) } else { Vec::new() },
        ..InstrumentationScope::default()
    };
    let span = Span {
        trace_id: (random.below(6) + 1).to_be_bytes().repeat(2),
        span_id: (number + 1).to_be_bytes().to_vec(),
        parent_span_id: if random.one_in(3) {
            Vec::new()
        } else {
            (random.below(number + 1) + 1).to_be_bytes().to_vec()
        },
        name: random_text(random),
        kind: random.below(6) as i32,
        start_time_unix_nano: start,
        end_time_unix_nano: start + random.below(100) * 1_000_000,
        status: Some(status).filter(|status| *status != Status::default()),
        trace_state: if random.one_in(3) { "a=b".into() } else { String::new() },
        flags: random_count(random),
        dropped_attributes_count: random_count(random),
        dropped_events_count: random_count(random),
        dropped_links_count: random_count(random),
        attributes: random_pairs(random, 9),
        events: (0..random.below(3)).map(|_| event(random)).collect(),
        links: (0..random.below(3)).map(|_| link(random)).collect(),
    };
    Whole {
        resource: if random.one_in(6) { Vec::new() } else { random_pairs(random, 5) },
        scope,
        span,
    }
}

/// Returns text in a random Arrow type.
fn text_column(random: &mut Random, values: Vec<Option<String>>) -> ArrayRef {
    let plain: ArrayRef = Arc::new(StringArray::from_iter(values.iter()));
    let dictionary = |keys: DataType, of: DataType| {
        cast(&cast(&plain, &of).unwrap(), &DataType::Dictionary(Box::new(keys), Box::new(of)))
            .unwrap()
    };
    match random.below(7) {
        0 => plain,
        1 => cast(&plain, &DataType::LargeUtf8).unwrap(),
        2 => cast(&plain, &DataType::Utf8View).unwrap(),
        3 => dictionary(DataType::Int32, DataType::Utf8),
        4 => dictionary(DataType::UInt16, DataType::Utf8),
        5 => dictionary(DataType::Int64, DataType::LargeUtf8),
        _ => {
            // Unused dictionary values, one of them null.
            let known: StringArray = [Some("unused"), None]
                .into_iter()
                .chain(values.iter().map(Option::as_deref))
                .collect();
            let keys =
                Int32Array::from_iter(values.iter().enumerate().map(|(at, value)| match value {
                    Some(_) => Some(at as i32 + 2),
                    None if at % 2 == 0 => Some(1),
                    None => None,
                }));
            Arc::new(DictionaryArray::<Int32Type>::try_new(keys, Arc::new(known)).unwrap())
        }
    }
}

/// Returns ids in a random form. An empty id means none.
fn id_column(random: &mut Random, ids: &[&[u8]]) -> ArrayRef {
    let some = |id: &&[u8]| (!id.is_empty()).then(|| id.to_vec());
    let digits =
        |id: &[u8], upper: bool| if upper { hex::encode_upper(id) } else { hex::encode(id) };
    let upper = random.one_in(2);
    match random.below(4) {
        0 => Arc::new(BinaryArray::from_iter(ids.iter().map(some))),
        1 if !ids.is_empty() => {
            let size = ids.iter().map(|id| id.len()).max().unwrap().max(8) as i32;
            Arc::new(
                FixedSizeBinaryArray::try_from_sparse_iter_with_size(ids.iter().map(some), size)
                    .unwrap(),
            )
        }
        _ => text_column(
            random,
            ids.iter().map(|id| some(id).map(|id| digits(&id, upper))).collect(),
        ),
    }
}

fn int_column(random: &mut Random, values: Vec<Option<i64>>) -> ArrayRef {
    let plain: ArrayRef = Arc::new(Int64Array::from(values.clone()));
    let small = values.iter().flatten().all(|value| (-100..100).contains(value));
    let positive = values.iter().flatten().all(|value| *value >= 0);
    match random.below(4) {
        0 if small => cast(&plain, &DataType::Int8).unwrap(),
        1 if positive => cast(&plain, &DataType::UInt64).unwrap(),
        2 if small && positive => cast(&plain, &DataType::UInt16).unwrap(),
        3 => cast(
            &plain,
            &DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Int64)),
        )
        .unwrap(),
        _ => plain,
    }
}

fn time_column(random: &mut Random, nanos: Vec<u64>) -> ArrayRef {
    let plain: ArrayRef = Arc::new(
        TimestampNanosecondArray::from_iter_values(nanos.iter().map(|nanos| *nanos as i64))
            .with_timezone("+00:00"),
    );
    match random.below(5) {
        0 => cast(&plain, &DataType::Int64).unwrap(),
        1 => cast(&plain, &DataType::Timestamp(TimeUnit::Millisecond, Some("+02:00".into())))
            .unwrap(),
        2 => Arc::new(TimestampNanosecondArray::from_iter_values(
            nanos.iter().map(|nanos| *nanos as i64),
        )),
        3 => Arc::new(UInt64Array::from_iter_values(nanos)),
        _ => plain,
    }
}

/// Returns a column for each key that occurs in `rows`.
fn attribute_columns(
    random: &mut Random,
    scope: &str,
    rows: &[&[KeyValue]],
) -> Vec<(String, ArrayRef)> {
    let mut keys: Vec<&str> =
        rows.iter().flat_map(|pairs| pairs.iter().map(|pair| pair.key.as_str())).collect();
    keys.sort_unstable();
    keys.dedup();
    let mut columns = Vec::new();
    for key in keys {
        let value = |pairs: &&[KeyValue]| {
            pairs.iter().find(|pair| pair.key == key).and_then(|pair| pair.value.clone()?.value)
        };
        let values: Vec<Option<Value>> = rows.iter().map(value).collect();
        columns.push((format!("{scope}.{key}"), attribute_column(random, values)));
    }
    columns
}

fn attribute_column(random: &mut Random, values: Vec<Option<Value>>) -> ArrayRef {
    fn each<T>(values: Vec<Option<Value>>, of: impl Fn(Value) -> T) -> Vec<Option<T>> {
        values.into_iter().map(|value| value.map(&of)).collect()
    }
    match values.iter().flatten().next().unwrap() {
        Value::StringValue(_) => text_column(
            random,
            each(
                values,
                |value| if let Value::StringValue(text) = value { text } else { panic!() },
            ),
        ),
        Value::IntValue(_) => int_column(
            random,
            each(values, |value| if let Value::IntValue(value) = value { value } else { panic!() }),
        ),
        Value::BoolValue(_) => {
            Arc::new(BooleanArray::from(each(values, |value| value == Value::BoolValue(true))))
        }
        Value::DoubleValue(_) => {
            let plain: ArrayRef = Arc::new(Float64Array::from(each(values, |value| {
                if let Value::DoubleValue(value) = value { value } else { panic!() }
            })));
            if random.one_in(2) { cast(&plain, &DataType::Float32).unwrap() } else { plain }
        }
        _ => list_column(
            random,
            each(values, |value| {
                if let Value::ArrayValue(array) = value { array.values } else { panic!() }
            }),
        ),
    }
}

fn list_column(random: &mut Random, lists: Vec<Option<Vec<AnyValue>>>) -> ArrayRef {
    let texts = lists.iter().flatten().flatten().map(|any| match &any.value {
        Some(Value::StringValue(text)) => Some(text.clone()),
        _ => panic!("lists of the test have text"),
    });
    let items = text_column(random, texts.collect());
    let lengths = OffsetBuffer::<i32>::from_lengths(
        lists.iter().map(|list| list.as_ref().map_or(0, Vec::len)),
    );
    let nulls = NullBuffer::from_iter(lists.iter().map(Option::is_some));
    let list: ArrayRef = Arc::new(ListArray::new(
        Arc::new(Field::new_list_field(items.data_type().clone(), true)),
        lengths,
        items,
        Some(nulls),
    ));
    if random.one_in(2) {
        list
    } else {
        let DataType::List(item) = list.data_type().clone() else { panic!() };
        cast(&list, &DataType::LargeList(item)).unwrap()
    }
}

fn struct_list(
    random: &mut Random,
    lengths: Vec<usize>,
    columns: Vec<(String, ArrayRef)>,
) -> ArrayRef {
    let fields: Fields = columns
        .iter()
        .map(|(name, array)| Field::new(name, array.data_type().clone(), true))
        .collect();
    let entries = lengths.iter().sum();
    let structs = StructArray::try_new_with_length(
        fields.clone(),
        columns.into_iter().map(|(_, array)| array).collect(),
        None,
        entries,
    )
    .unwrap();
    // A null list and an empty list mean the same.
    let nulls = NullBuffer::from_iter(lengths.iter().map(|length| *length > 0 || random.one_in(2)));
    let item = Arc::new(Field::new_list_field(DataType::Struct(fields), true));
    Arc::new(ListArray::new(
        item,
        OffsetBuffer::from_lengths(lengths),
        Arc::new(structs),
        Some(nulls),
    ))
}

/// Returns the spans as a table, with one row per span. The types and the order of its columns are
/// random.
fn table_of(random: &mut Random, spans: &[Whole]) -> RecordBatch {
    let each = |of: &dyn Fn(&Span) -> i64| {
        spans.iter().map(|whole| Some(of(&whole.span))).collect::<Vec<_>>()
    };
    let status = |span: &Span| span.status.clone().unwrap_or_default();
    let mut columns: Vec<(String, ArrayRef)> = Vec::new();
    let mut add = |name: &str, array: ArrayRef| columns.push((name.to_owned(), array));
    let ids = |of: &dyn Fn(&Whole) -> &[u8]| -> Vec<Vec<u8>> {
        spans.iter().map(|whole| of(whole).to_vec()).collect()
    };
    for (name, ids) in [
        ("trace_id", ids(&|whole| &whole.span.trace_id)),
        ("span_id", ids(&|whole| &whole.span.span_id)),
        ("parent_span_id", ids(&|whole| &whole.span.parent_span_id)),
    ] {
        add(name, id_column(random, &ids.iter().map(Vec::as_slice).collect::<Vec<_>>()));
    }
    let texts = |of: &dyn Fn(&Whole) -> String| {
        spans.iter().map(|whole| Some(of(whole))).collect::<Vec<_>>()
    };
    add("name", text_column(random, texts(&|whole| whole.span.name.clone())));
    if random.one_in(2) {
        add(
            "kind",
            text_column(random, texts(&|whole| KINDS[whole.span.kind as usize].to_owned())),
        );
        add(
            "status",
            text_column(
                random,
                texts(&|whole| STATUSES[status(&whole.span).code as usize].to_owned()),
            ),
        );
    } else {
        add("kind", int_column(random, each(&|span| span.kind.into())));
        add("status", int_column(random, each(&|span| status(span).code.into())));
    }
    let empty_is_null = |text: String| Some(text).filter(|text| !text.is_empty());
    add(
        "status_message",
        text_column(
            random,
            spans.iter().map(|whole| empty_is_null(status(&whole.span).message)).collect(),
        ),
    );
    add(
        "trace_state",
        text_column(
            random,
            spans.iter().map(|whole| empty_is_null(whole.span.trace_state.clone())).collect(),
        ),
    );
    add("scope_name", text_column(random, texts(&|whole| whole.scope.name.clone())));
    add(
        "scope_version",
        text_column(
            random,
            spans.iter().map(|whole| empty_is_null(whole.scope.version.clone())).collect(),
        ),
    );
    let which = random.below(3);
    add(
        "start_time",
        time_column(random, spans.iter().map(|whole| whole.span.start_time_unix_nano).collect()),
    );
    if which != 0 {
        add(
            "end_time",
            time_column(random, spans.iter().map(|whole| whole.span.end_time_unix_nano).collect()),
        );
    }
    if which != 1 {
        add(
            "duration_nanos",
            int_column(
                random,
                each(&|span| (span.end_time_unix_nano - span.start_time_unix_nano) as i64),
            ),
        );
    }
    add("flags", int_column(random, each(&|span| span.flags.into())));
    add(
        "dropped_attributes_count",
        int_column(random, each(&|span| span.dropped_attributes_count.into())),
    );
    add("dropped_events_count", int_column(random, each(&|span| span.dropped_events_count.into())));
    add("dropped_links_count", int_column(random, each(&|span| span.dropped_links_count.into())));
    add("child_count", Arc::new(NullArray::new(spans.len())));
    add("root_name", text_column(random, texts(&|_| "whatever".into())));
    columns.extend(attribute_columns(
        random,
        "span",
        &spans.iter().map(|whole| &whole.span.attributes[..]).collect::<Vec<_>>(),
    ));
    columns.extend(attribute_columns(
        random,
        "resource",
        &spans.iter().map(|whole| &whole.resource[..]).collect::<Vec<_>>(),
    ));
    columns.extend(attribute_columns(
        random,
        "instrumentation",
        &spans.iter().map(|whole| &whole.scope.attributes[..]).collect::<Vec<_>>(),
    ));
    columns.push(("events".into(), event_column(random, spans)));
    columns.push(("links".into(), link_column(random, spans)));
    for at in (1..columns.len()).rev() {
        columns.swap(at, random.below(at as u64 + 1) as usize);
    }
    batch_of(columns)
}

fn batch_of(columns: Vec<(String, ArrayRef)>) -> RecordBatch {
    let fields: Vec<Field> = columns
        .iter()
        .map(|(name, array)| Field::new(name, array.data_type().clone(), true))
        .collect();
    RecordBatch::try_new(
        Arc::new(Schema::new(fields)),
        columns.into_iter().map(|(_, array)| array).collect(),
    )
    .unwrap()
}

fn event_column(random: &mut Random, spans: &[Whole]) -> ArrayRef {
    let events: Vec<(&Span, &span::Event)> = spans
        .iter()
        .flat_map(|whole| whole.span.events.iter().map(|event| (&whole.span, event)))
        .collect();
    let mut columns = attribute_columns(
        random,
        "event",
        &events.iter().map(|(_, event)| &event.attributes[..]).collect::<Vec<_>>(),
    );
    if random.one_in(2) {
        columns.push((
            "time".into(),
            time_column(random, events.iter().map(|(_, event)| event.time_unix_nano).collect()),
        ));
    } else {
        let since = events
            .iter()
            .map(|(span, event)| Some((event.time_unix_nano - span.start_time_unix_nano) as i64));
        columns.push(("since_start_nanos".into(), int_column(random, since.collect())));
    }
    columns.push((
        "event_name".into(),
        text_column(random, events.iter().map(|(_, event)| Some(event.name.clone())).collect()),
    ));
    let dropped =
        events.iter().map(|(_, event)| Some(event.dropped_attributes_count.into())).collect();
    columns.push(("dropped_attributes_count".into(), int_column(random, dropped)));
    struct_list(random, spans.iter().map(|whole| whole.span.events.len()).collect(), columns)
}

fn link_column(random: &mut Random, spans: &[Whole]) -> ArrayRef {
    let links: Vec<&span::Link> = spans.iter().flat_map(|whole| &whole.span.links).collect();
    let mut columns = attribute_columns(
        random,
        "link",
        &links.iter().map(|link| &link.attributes[..]).collect::<Vec<_>>(),
    );
    columns.push((
        "linked_trace_id".into(),
        id_column(random, &links.iter().map(|link| &link.trace_id[..]).collect::<Vec<_>>()),
    ));
    columns.push((
        "linked_span_id".into(),
        id_column(random, &links.iter().map(|link| &link.span_id[..]).collect::<Vec<_>>()),
    ));
    columns.push((
        "trace_state".into(),
        text_column(random, links.iter().map(|link| Some(link.trace_state.clone())).collect()),
    ));
    columns.push((
        "flags".into(),
        int_column(random, links.iter().map(|link| Some(link.flags.into())).collect()),
    ));
    let dropped = links.iter().map(|link| Some(link.dropped_attributes_count.into())).collect();
    columns.push(("dropped_attributes_count".into(), int_column(random, dropped)));
    struct_list(random, spans.iter().map(|whole| whole.span.links.len()).collect(), columns)
}

/// Returns a span with its resource and scope as text. The order of attributes does not matter.
fn shown(resource: &[KeyValue], scope: &InstrumentationScope, span: &Span) -> String {
    let sorted = |pairs: &[KeyValue]| {
        let mut pairs: Vec<String> =
            pairs.iter().map(|pair| format!("{}={:?}", pair.key, pair.value)).collect();
        pairs.sort();
        pairs
    };
    let events: Vec<_> = span
        .events
        .iter()
        .map(|e| (e.time_unix_nano, &e.name, sorted(&e.attributes), e.dropped_attributes_count))
        .collect();
    let links: Vec<_> = span
        .links
        .iter()
        .map(|l| {
            (
                &l.trace_id,
                &l.span_id,
                &l.trace_state,
                sorted(&l.attributes),
                l.dropped_attributes_count,
                l.flags,
            )
        })
        .collect();
    let bare =
        Span { attributes: Vec::new(), events: Vec::new(), links: Vec::new(), ..span.clone() };
    let scope = (&scope.name, &scope.version, sorted(&scope.attributes));
    format!(
        "{bare:?} {:?} {events:?} {links:?} {scope:?} {:?}",
        sorted(&span.attributes),
        sorted(resource)
    )
}

fn expected(spans: &[Whole]) -> BTreeMap<String, usize> {
    let mut all = BTreeMap::new();
    spans.iter().for_each(|whole| {
        *all.entry(shown(&whole.resource, &whole.scope, &whole.span)).or_default() += 1
    });
    all
}

/// Returns the spans of a builder as queries return them.
fn read_back(builder: &mut SpanBuilder) -> BTreeMap<String, usize> {
    let spans = OrderedSpans::of(
        builder.snapshot(),
        ColumnPolicy { rows_per_mille_min: 0, columns_max: usize::MAX },
    );
    let (schema, set) = (&spans.schema, &spans.set);
    let batch = spans.batch(0..spans.len(), &schema.columns(), &schema.event_columns()).unwrap();
    let mut assembler = TraceAssembler::default();
    assembler.add(&batch, 0..batch.num_rows(), schema, &set.resources, &set.scopes).unwrap();
    let mut all = BTreeMap::new();
    for ResourceSpans { resource, scope_spans, .. } in assembler.finish() {
        let resource = resource.map(|Resource { attributes, .. }| attributes).unwrap_or_default();
        for scope in scope_spans {
            let about = scope.scope.unwrap_or_default();
            scope
                .spans
                .iter()
                .for_each(|span| *all.entry(shown(&resource, &about, span)).or_default() += 1);
        }
    }
    all
}

fn record_of(table: &ArrowSpans) -> Vec<u8> {
    table.record(b"", &Buffers::default()).unwrap().to_vec()
}

fn recorded(table: &ArrowSpans) -> (ArrowSpans, usize) {
    let record = record_of(table);
    let bytes = record.len();
    (ArrowSpans::read_record(record.into()).unwrap(), bytes)
}

#[test]
fn columns_of_any_type_give_the_same_spans() {
    let mut random = Random::new(0x7ab1e);
    for case in fuzz_rounds(sample_or_all(30, 100)) {
        let mut builder = SpanBuilder::default();
        let mut all = Vec::new();
        let mut bytes = 0;
        for _ in 0..1 + random.below(3) {
            let spans: Vec<Whole> = (0..random.below(40))
                .map(|at| random_span(&mut random, all.len() as u64 + at))
                .collect();
            let mut batch = table_of(&mut random, &spans);
            if !spans.is_empty() && random.one_in(3) {
                // A slice of a longer table must give the same spans.
                let longer = [&[spans[0].clone()][..], &spans, &[spans[0].clone()]].concat();
                batch = table_of(&mut random, &longer).slice(1, spans.len());
            }
            let table =
                ArrowSpans::try_new(&batch).unwrap_or_else(|error| panic!("case {case}: {error}"));
            let (again, record_bytes) = recorded(&table);
            assert!(table.text_bytes >= again.text_bytes, "case {case}");
            builder.append_table(if random.one_in(2) { &table } else { &again }, record_bytes);
            bytes += if spans.is_empty() { 0 } else { record_bytes as u64 };
            all.extend(spans);
            if random.one_in(3) {
                drop(builder.snapshot());
            }
        }
        assert_eq!((builder.len(), builder.wire_bytes()), (all.len(), bytes), "case {case}");
        if !all.is_empty() {
            assert_eq!(read_back(&mut builder), expected(&all), "case {case}");
        }
    }
}

#[test]
fn long_tables_are_appended_in_slices() {
    let mut random = Random::new(0x51ce5);
    // The sample has two slices. The full count also fills a chunk.
    let spans: Vec<Whole> = (0..sample_or_all(34_000, 70_000))
        .map(|number| match number % 1000 {
            0 => random_span(&mut random, number),
            _ => {
                let name = format!("op-{}", number % 3000);
                let span = Span {
                    trace_id: (number / 10 + 1).to_be_bytes().repeat(2),
                    span_id: (number + 1).to_be_bytes().to_vec(),
                    name,
                    start_time_unix_nano: START,
                    end_time_unix_nano: START,
                    ..Span::default()
                };
                Whole { resource: Vec::new(), scope: InstrumentationScope::default(), span }
            }
        })
        .collect();
    let table = ArrowSpans::try_new(&table_of(&mut random, &spans)).unwrap();
    let few = table
        .sparse
        .iter()
        .all(|sparse| sparse.rows.len() <= spans.len() / 1000 && !sparse.attributes.is_empty());
    assert!(
        table.attributes.is_empty() && !table.sparse.is_empty() && few,
        "one span in a thousand has attributes"
    );
    let (again, _) = recorded(&table);
    let keys = |table: &ArrowSpans| {
        table
            .sparse
            .iter()
            .flat_map(|sparse| sparse.attributes.iter().map(|each| each.key.clone()))
            .collect::<Vec<_>>()
    };
    assert_eq!((again.attributes.len(), keys(&again)), (0, keys(&table)));
    let mut older = Vec::new();
    let streams = [table.batch().unwrap()]
        .into_iter()
        .chain(table.sparse.iter().map(|sparse| sparse.batch("span").unwrap()));
    for stream in streams {
        // Arrow's writer leaves the key types as they are. Old logs have this form.
        let options = IpcWriteOptions::try_new(8, false, MetadataVersion::V5).unwrap();
        let mut writer =
            StreamWriter::try_new_with_options(&mut older, stream.schema_ref(), options).unwrap();
        writer.write(&stream).unwrap();
        writer.finish().unwrap();
    }
    let older = ArrowSpans::read_record(older.into()).unwrap();
    let expected = expected(&spans);
    for table in [table, again, older] {
        let mut builder = SpanBuilder::default();
        builder.append_table(&table, 1 << 20);
        assert_eq!(builder.wire_bytes(), 1 << 20);
        assert_eq!(read_back(&mut builder), expected);
    }
}

/// Texts that no two spans share are interned only at first, and copied in runs afterwards.
#[test]
fn texts_of_one_span_each_are_kept() {
    let pair = |text: String| KeyValue {
        key: "text".into(),
        value: Some(AnyValue { value: Some(Value::StringValue(text)) }),
        ..KeyValue::default()
    };
    let whole = |number: u64| {
        let text = || {
            (!number.is_multiple_of(7))
                .then(|| pair(format!("{}-{number}", "x".repeat(number as usize % 40))))
        };
        let event = |at: u64| span::Event {
            time_unix_nano: START + at * 1_000_000_000,
            name: "log".into(),
            attributes: text().into_iter().collect(),
            ..span::Event::default()
        };
        let span = Span {
            trace_id: (number / 5 + 1).to_be_bytes().repeat(2),
            span_id: (number + 1).to_be_bytes().to_vec(),
            start_time_unix_nano: START,
            end_time_unix_nano: START,
            attributes: text().into_iter().collect(),
            events: (0..number % 3).map(event).collect(),
            ..Span::default()
        };
        Whole { resource: Vec::new(), scope: InstrumentationScope::default(), span }
    };
    let (mut random, mut builder, mut all, mut plain) =
        (Random::new(0x7e87), SpanBuilder::default(), Vec::new(), [0, 0]);
    for from in (0..24_000).step_by(1_000) {
        let spans: Vec<Whole> = (from..from + 1_000).map(whole).collect();
        let longer = [&[whole(30_000), whole(30_001)][..], &spans, &[whole(30_000)]].concat();
        let table =
            ArrowSpans::try_new(&table_of(&mut random, &longer).slice(2, spans.len())).unwrap();
        let is_plain = |attribute: &Attribute| {
            matches!(attribute.values, Values::Each(Typed::Text(Texts::Plain(_))))
        };
        let of_events = table.events.as_ref().map(|events| &events.attributes);
        plain[0] += table.attributes.iter().filter(|attribute| is_plain(attribute)).count();
        plain[1] += of_events.into_iter().flatten().filter(|attribute| is_plain(attribute)).count();
        builder.append_table(&table, 1);
        all.extend(spans);
    }
    assert!(
        plain.iter().all(|&plain| plain > 3),
        "{plain:?} of 24 tables have plain text in spans and events"
    );
    assert_eq!(read_back(&mut builder), expected(&all));
}

/// More keys than the builder has columns for, each on one span.
#[test]
fn attributes_without_a_column_of_their_own_are_kept() {
    let pair = |key: u64| KeyValue {
        key: format!("key-{key}"),
        value: Some(AnyValue { value: Some(Value::IntValue(key as i64)) }),
        ..KeyValue::default()
    };
    let span = |number: u64| Span {
        trace_id: (number + 1).to_be_bytes().repeat(2),
        span_id: (number + 1).to_be_bytes().to_vec(),
        name: "op".into(),
        start_time_unix_nano: START,
        end_time_unix_nano: START,
        attributes: (0..4).map(|at| pair(number * 4 + at)).collect(),
        ..Span::default()
    };
    let whole = |number: u64| Whole {
        resource: Vec::new(),
        scope: InstrumentationScope::default(),
        span: span(number),
    };
    let spans: Vec<Whole> = (0..600).map(whole).collect();
    let table = ArrowSpans::try_new(&table_of(&mut Random::new(0x6e75), &spans)).unwrap();
    assert_eq!(table.sparse.iter().map(|sparse| sparse.attributes.len()).sum::<usize>(), 2400);
    let mut builder = SpanBuilder::default();
    builder.append_table(&table, 1 << 20);
    assert_eq!(read_back(&mut builder), expected(&spans));
}

/// Corrupt records must be refused or harmless, never panic. The checksum of the log detects
/// changed bytes, but not a wrong writer.
#[test]
fn fuzz_corrupt_records_never_panic() {
    let mut random = Random::new(seed("fuzz_damaged_records_never_panic"));
    let (mut record, mut refused) = (Vec::new(), 0);
    for round in fuzz_rounds(5_000) {
        if round % 100 == 0 {
            let spans: Vec<Whole> =
                (0..random.below(8)).map(|at| random_span(&mut random, at)).collect();
            record = record_of(&ArrowSpans::try_new(&table_of(&mut random, &spans)).unwrap());
        }
        let mut corrupt = record.clone();
        for _ in 0..1 + random.below(4) {
            let at = random.index(corrupt.len());
            match random.below(5) {
                _ if corrupt.is_empty() => {}
                0 | 1 => corrupt[at] = random.bits() as u8,
                2 => corrupt.truncate(at),
                3 => corrupt[at] = 0xff,
                _ => corrupt[at] = 0,
            }
        }
        match ArrowSpans::read_record(corrupt.into()) {
            Ok(table) => {
                let mut builder = SpanBuilder::default();
                builder.append_table(&table, record.len());
                let set = builder.snapshot();
                if !set.is_empty() {
                    OrderedSpans::of(
                        set,
                        ColumnPolicy { rows_per_mille_min: 0, columns_max: usize::MAX },
                    );
                }
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Data, "{error}");
                refused += 1;
            }
        }
    }
    assert!(refused > 1000, "{refused} refused");
    let other = Span::default().encode_to_vec();
    assert!(ArrowSpans::read_record(other.into()).is_err());
}

#[test]
fn schema_urls_stay_with_their_resources() {
    let mut random = Random::new(0x5c4e);
    let spans: Vec<Whole> = (0..50).map(|at| random_span(&mut random, at)).collect();
    let client = ArrowSpans::try_new(&table_of(&mut random, &spans)).unwrap();
    let urls = client.resource.codes.iter().map(|code| format!("url-{code}"));
    let urls: ArrayRef = Arc::new(StringArray::from_iter_values(urls));
    let batch = client.batch().unwrap();
    let names = batch.schema_ref().fields().iter().map(|field| field.name().as_str());
    let columns = names.zip(batch.columns().iter().cloned());
    let batch = RecordBatch::try_from_iter(columns.chain([("resource_schema_url", urls)])).unwrap();
    let sparse: Vec<_> = client.sparse.iter().map(|it| it.batch("span").unwrap()).collect();
    let table = ArrowSpans::of_batches(&batch, &sparse).unwrap();

    let divided = table.divide(2, |id| Ok(usize::from(id.0[15] % 2))).unwrap();
    let Division::Parts(parts) = divided else { panic!("there are traces for both parts") };
    let parts = parts.into_iter().flatten().map(|(part, _)| part);
    for table in [recorded(&table).0, table].into_iter().chain(parts) {
        let mut builder = SpanBuilder::default();
        builder.append_table(&table, 0);
        let resources = builder.snapshot().resources;
        assert!(resources.len() > 1);
        for id in 0..resources.len() {
            let mut messages = client.resource.messages.iter();
            let code = messages.position(|message| message == resources.message(id)).unwrap();
            assert_eq!(resources.schema_url(id), format!("url-{code}").as_bytes());
        }
    }
}
