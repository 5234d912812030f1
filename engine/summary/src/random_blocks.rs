//! Blocks for tests, whose attributes have all types and forms.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use object_store::memory::InMemory;
use prost::Message;
use skein_base::tenant::TenantId;
use skein_blocks::{
    native::{put::put_block, writer::write_block},
    open_block::OpenBlock,
};
use skein_eval::{ColumnNeeds, Frame};
use skein_proto::otlp::{
    common::v1::{AnyValue, ArrayValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
    trace::v1::span::Link,
};
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::{
    BlockId,
    builder::{SpanBuilder, SpanFields},
    gather::OrderedSpans,
    schema::{Column, ColumnPolicy},
};
use skein_testkit::{memory::unlimited_pool, random::Random};

pub(crate) const SECOND: u64 = 1_000_000_000;
pub(crate) const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "service.name"];
pub(crate) const TEXTS: [&str; 6] =
    ["", "x", "y:z", "1", "é€𝄞", "a text of more than twelve bytes"];
/// The large ones differ, but are equal as floats.
pub(crate) const INTS: [i64; 7] = [0, 1, -1, 7, 1 << 53, (1 << 53) + 1, i64::MAX];
pub(crate) const FLOATS: [f64; 8] =
    [0.0, -0.0, 1.0, 0.5, (1u64 << 53) as f64, i64::MAX as f64, f64::INFINITY, f64::NAN];

/// The root and only span of a trace.
#[derive(Debug, Clone, Default)]
pub(crate) struct TestSpan {
    pub(crate) second: u64,
    pub(crate) name: &'static str,
    pub(crate) resource: Vec<KeyValue>,
    pub(crate) scope: Vec<KeyValue>,
    pub(crate) attributes: Vec<KeyValue>,
    pub(crate) events: Vec<Vec<KeyValue>>,
    pub(crate) links: Vec<Vec<KeyValue>>,
}

pub(crate) fn pair(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.into(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}

pub(crate) fn random_value(random: &mut Random, kind: u64) -> Value {
    match kind {
        0 | 1 => Value::StringValue(random.pick(&TEXTS).into()),
        2 => Value::IntValue(random.pick(&INTS)),
        3 => Value::DoubleValue(random.pick(&FLOATS)),
        4 => Value::BoolValue(random.one_in(2)),
        5 => Value::BytesValue(vec![1]),
        _ => {
            let usual = random.below(6);
            let element = |random: &mut Random| {
                let kind = if random.one_in(6) { random.below(7) } else { usual };
                AnyValue { value: Some(random_value(random, kind)) }
            };
            Value::ArrayValue(ArrayValue { values: random.list(3, element) })
        }
    }
}

fn random_pairs(random: &mut Random) -> Vec<KeyValue> {
    random.list(3, |random| {
        let kind = random.below(8);
        pair(random.pick(&KEYS), random_value(random, kind))
    })
}

/// Returns a block with a few spans in the ten seconds from `second` on.
pub(crate) async fn random_block(random: &mut Random, second: u64) -> SourceRef {
    let spans = (0..=random.below(6)).map(|_| TestSpan {
        second: second + random.below(10),
        name: random.pick(&TEXTS),
        resource: random_pairs(random),
        scope: random_pairs(random),
        attributes: random_pairs(random),
        events: random.list(2, random_pairs),
        links: random.list(1, random_pairs),
    });
    let spans: Vec<_> = spans.collect();
    block_of(&spans).await
}

/// Returns a block with `spans`. Only four attributes get columns, so that the rest is used too.
pub(crate) async fn block_of(spans: &[TestSpan]) -> SourceRef {
    let mut builder = SpanBuilder::default();
    for (span, id) in spans.iter().zip(1u64..) {
        let resource = Resource { attributes: span.resource.clone(), ..Default::default() };
        let resource = builder.resource(Some(&resource.encode_to_vec()), b"");
        let (name, attributes) = (span.name.into(), span.scope.clone());
        let scope = InstrumentationScope { name, attributes, ..Default::default() };
        let scope = builder.scope(Some(&scope.encode_to_vec()), b"");
        let start_unix_nano = span.second * SECOND + 1;
        builder.begin_span();
        span.attributes.iter().for_each(|it| builder.attribute(&it.encode_to_vec()).unwrap());
        for event in &span.events {
            builder.begin_event();
            event.iter().for_each(|it| builder.event_attribute(&it.encode_to_vec()).unwrap());
            builder.finish_event(start_unix_nano, span.name.as_bytes(), 0);
        }
        for attributes in span.links.iter().cloned() {
            let other = Link { attributes, ..Default::default() }.encode_to_vec();
            builder.link([1; 16], [1; 8], |out| out.extend(other));
        }
        let fields = SpanFields {
            trace_id: u128::from(id).to_be_bytes(),
            span_id: id.to_be_bytes(),
            start_unix_nano,
            end_unix_nano: start_unix_nano + 1000,
            name: span.name.as_bytes(),
            ..SpanFields::default()
        };
        builder.finish_span(resource, scope, &fields);
    }
    let policy = ColumnPolicy { columns_max: 4, ..ColumnPolicy::BLOCK };
    let objects = write_block(&OrderedSpans::of(builder.snapshot(), policy)).unwrap();
    let store = Arc::new(InMemory::new());
    let meta = put_block(&*store, &TenantId::single(), BlockId::random(), objects).await.unwrap();
    Arc::new(OpenBlock::open(store, Arc::new(meta)).await.unwrap())
}

/// Returns the row groups of `block`, with all columns.
pub(crate) async fn frames_of(block: &SourceRef) -> Vec<Frame> {
    let schema = block.schema();
    let events = if schema.has(Column::Events) { schema.event_columns() } else { Vec::new() };
    let mut needs = ColumnNeeds { columns: schema.columns(), events };
    needs.columns.retain(|column| *column != Column::Events);
    let mut frames = Vec::new();
    for group in 0..block.row_groups().len() {
        let mut frame = Frame::new(block.clone(), group, None, &unlimited_pool());
        frame.load(&needs, &ScanMetrics::default()).await.unwrap();
        frames.push(frame);
    }
    frames
}
