//! A table that is read in parts must be the same as one that is read at once.
#![allow(clippy::unwrap_used)]

use arrow::{array::AsArray, compute::concat};
use prost::Message;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use skein_proto::otlp::common::v1::{AnyValue, KeyValue, any_value::Value as Sent};

use super::*;
use crate::builder::{SpanBuilder, SpanFields};

fn key_value(key: &str, value: Sent) -> Vec<u8> {
    let value = Some(AnyValue { value: Some(value) });
    KeyValue { key: key.into(), value, ..Default::default() }.encode_to_vec()
}

/// Spans of traces that are under way side by side, so that neighbours in order of arrival lie far
/// apart in the table. Attributes are of all kinds, and each span has only some of them.
fn spans(random: &mut StdRng, count: u64) -> SpanSet {
    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    for id in 1..=count {
        builder.begin_span();
        let trace = (id / 40 + random.random_range(0..400)) as u128 + 1;
        for (key, value) in [
            ("int", Sent::IntValue(id as i64)),
            ("double", Sent::DoubleValue(id as f64)),
            ("bool", Sent::BoolValue(id % 3 == 0)),
            ("repeated", Sent::StringValue(format!("text {}", id % 7))),
            ("distinct", Sent::StringValue(format!("text {id}"))),
            ("bytes", Sent::BytesValue(id.to_be_bytes().to_vec())),
        ] {
            if random.random_bool(0.5) {
                builder.attribute(&key_value(key, value)).unwrap();
            }
        }
        for event in 0..random.random_range(0..3) {
            builder.begin_event();
            builder.event_attribute(&key_value("number", Sent::IntValue(event))).unwrap();
            builder.finish_event(id * 10, b"event", (id % 2) as u32);
        }
        if random.random_bool(0.1) {
            builder.link([7; 16], id.to_be_bytes(), |_| {});
        }
        let message = if random.random_bool(0.1) { format!("failed {id}") } else { String::new() };
        let fields = SpanFields {
            trace_id: trace.to_be_bytes(),
            span_id: id.to_be_bytes(),
            start_unix_nano: id * 10,
            end_unix_nano: id * 10 + random.random_range(0..1000),
            name: b"span",
            flags: (id % 2) as u32,
            status_message: message.as_bytes(),
            ..SpanFields::default()
        };
        builder.finish_span(resource, scope, &fields);
    }
    builder.snapshot()
}

#[test]
fn a_table_read_in_parts_is_the_whole_table() {
    let seed = skein_testkit::random::seed("a_table_read_in_parts_is_the_whole_table");
    let mut random = StdRng::seed_from_u64(seed);
    let count = 70_000;
    let spans = OrderedSpans::of(spans(&mut random, count), ColumnPolicy::BLOCK);
    assert_eq!((spans.len(), spans.set.chunks.len()), (count as usize, 2));
    let mut ends: Vec<usize> = spans
        .order
        .traces
        .iter()
        .map(|trace| (trace.first + trace.rows) as usize)
        .filter(|&end| end == spans.len() || random.random_bool(0.01))
        .collect();
    ends.insert(0, 0);
    let events = spans.schema.event_columns();
    for column in spans.schema.columns() {
        let whole = spans.column(0..spans.len(), column, &events).unwrap();
        let parts: Vec<ArrayRef> = ends
            .windows(2)
            .map(|ends| spans.column(ends[0]..ends[1], column, &events).unwrap())
            .collect();
        let parts: Vec<&dyn Array> = parts.iter().map(|part| &**part).collect();
        assert_eq!(&concat(&parts).unwrap(), &whole, "{column:?}");
    }
    let ids = spans.column(0..spans.len(), Column::SpanId, &events).unwrap();
    let field = spans.schema.attributes.iter().position(|field| &*field.column.key == "int");
    let ints = Column::Attribute(field.unwrap() as u32);
    let ints = spans.column(0..spans.len(), ints, &events).unwrap();
    let (ids, ints): (&Int64Array, &Int64Array) = (ids.as_primitive(), ints.as_primitive());
    assert!(ints.null_count() > 0 && ints.null_count() < ints.len());
    for row in (0..ints.len()).filter(|&row| ints.is_valid(row)) {
        assert_eq!(ints.value(row), ids.value(row), "the value belongs to another span");
    }
}
