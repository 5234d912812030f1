//! Checks on a row group of many pages that reading less changes no answer, and what it costs.

#![allow(clippy::unwrap_used)]

use object_store::memory::InMemory;
use prost::Message;
use skein_base::tenant::TenantId;
use skein_blocks::open_block::OpenBlock;
use skein_proto::otlp::resource::v1::Resource;
use skein_source::{MemorySource, stats::ScanMetrics};
use skein_spans::{
    BlockId,
    builder::{SpanBuilder, SpanFields},
    value::{Value, key_value},
};
use skein_testkit::{
    effort::sample_or_all,
    memory::unlimited_pool,
    random::{Random, seed},
    world::put_spans,
};
use skein_traceql::{AttributeScope, parse_span_filter};

use super::*;
use crate::{
    mask::{bound_truth, values},
    spansets::{FilterTerm, FilterTerms, filter_rows},
    vector::bits_at,
};

const SPANS: u64 = 20_000;

/// Adds span number `id`. Traces have ten spans.
fn add_span(builder: &mut SpanBuilder, random: &mut Random, id: u64) {
    let text = |text: String| Value::from(&*text);
    let pair = |key: &str, value: Value| key_value(key, &value).encode_to_vec();
    let pod = key_value("pod", &text(format!("pod-{}", random.below(30))));
    let resource = Resource { attributes: vec![pod], ..Default::default() }.encode_to_vec();
    let (resource, scope) = (builder.resource(Some(&resource), b""), builder.scope(None, b""));
    builder.begin_span();
    let flags = Value::Array(vec![Value::Int(id as i64 % 3), Value::Int(7)].into());
    for (key, one_in, value) in [
        ("code", 2, Value::Int(random.pick(&[200, 200, 404, 500]))),
        ("user", 3, text(format!("user-{}", random.below(50)))),
        ("url", 2, text(format!("/orders/{:x}?page={id}", random.bits()))),
        ("hit", 4, Value::Bool(random.one_in(2))),
        ("flags", 5, flags),
        ("rare", 500, text(format!("goose {}", random.below(3)))),
    ] {
        if random.one_in(one_in) {
            builder.attribute(&pair(key, value)).unwrap();
        }
    }
    let start_unix_nano = (1 << 60) + id * 1_000_000 + random.below(1_000_000);
    for _ in 0..random.below(8).saturating_sub(5) {
        builder.begin_event();
        if random.one_in(2) {
            builder.event_attribute(&pair("level", Value::Int(random.below(4) as i64))).unwrap();
        }
        builder.event_attribute(&pair("line", text(format!("line {:x}", random.bits())))).unwrap();
        builder.finish_event(start_unix_nano, random.pick(&["log", "error"]).as_bytes(), 0);
    }
    let fields = SpanFields {
        trace_id: u128::from(id / 10 + 1).to_be_bytes(),
        span_id: (id + 1).to_be_bytes(),
        start_unix_nano,
        end_unix_nano: start_unix_nano + random.below(1_000_000_000),
        name: random.pick(&["get", "put", ""]).as_bytes(),
        ..SpanFields::default()
    };
    builder.finish_span(resource, scope, &fields);
}

/// Returns the same block twice: on a local disk, and in a slow store.
async fn blocks(random: &mut Random) -> [SourceRef; 2] {
    let mut builder = SpanBuilder::default();
    (0..SPANS).for_each(|id| add_span(&mut builder, random, id));
    let store = Arc::new(InMemory::new());
    let meta = put_spans(&*store, &TenantId::single(), BlockId::random(), builder.snapshot()).await;
    let open = async |bytes_per_wait| {
        let block = OpenBlock::open(store.clone(), Arc::new(meta.clone())).await.unwrap();
        Arc::new(block.with_bytes_per_wait(bytes_per_wait)) as SourceRef
    };
    [open(0).await, open(64 << 20).await]
}

fn filter(text: &str) -> FieldExpr {
    parse_span_filter(&format!("{{ {text} }}")).unwrap()
}

fn needs_of<'a>(exprs: impl IntoIterator<Item = &'a FieldExpr>, source: &SourceRef) -> ColumnNeeds {
    let mut needs = ColumnNeeds::default();
    exprs.into_iter().for_each(|it| it.visit_fields(&mut |field| needs.add_field(field, source)));
    needs
}

fn reads(metrics: &ScanMetrics) -> u64 {
    metrics.counters().find(|(name, _)| *name == "requests").unwrap().1
}

const TERMS: [&str; 24] = [
    "span.code >= 404",
    "span.code = nil",
    ".code != nil",
    "!(span.code = 200)",
    "span.user = `user-7`",
    "span.user =~ `.*-1.*`",
    "span.url =~ `.*ab.*page=1.*`",
    "span.url =~ `/orders/a[0-9]+.*`",
    "span.url !~ `.*b.*`",
    "span.hit",
    "span.flags = 2",
    "span.rare = `goose 1`",
    "span.rare = nil",
    "resource.pod =~ `pod-2.*`",
    "name != `get`",
    "duration > 950ms",
    "span:id =~ `.*7`",
    "event.level > 2",
    "event.level = nil",
    "event.line =~ `.*ab.*`",
    "event:name = `error`",
    "event:name = `log` && event.level = 1",
    "event.level = 0 && span.code = 500",
    "event.level = 3 || span.hit",
];

/// The expected rows come from whole columns, in which each span is combined with each event.
#[tokio::test]
async fn filters_and_values_equal_those_of_whole_columns() {
    let mut random = Random::new(seed("filters_and_values_equal_those_of_whole_columns"));
    let (sources, pool, terms) = (blocks(&mut random).await, unlimited_pool(), TERMS.map(filter));
    let mut whole = Frame::new(sources[0].clone(), 0, None, &pool);
    let mut needs = needs_of(&terms, &sources[0]);
    // Without the list column, lists are read from the rest.
    needs.columns.retain(|column| !matches!(column, Column::List(_)));
    whole.load(&needs, &ScanMetrics::default()).await.unwrap();
    let all = BooleanBuffer::new_set(whole.len());
    let bindings = whole.bindings(&all, true, false).unwrap();
    let expected = terms.each_ref().map(|term| {
        let passed = bound_truth(term, &whole, &bindings).unwrap();
        bits_at(passed.set_indices().map(|at| bindings.spans.value(at) as usize), whole.len())
    });
    for (term, rows) in TERMS.iter().zip(&expected) {
        assert!((1..whole.len()).contains(&rows.count_set_bits()), "{term} tells no spans apart");
    }
    for round in 0..sample_or_all(2_usize, 6) * TERMS.len() {
        let chosen = [round % TERMS.len(), random.index(TERMS.len())];
        let chosen = &chosen[..=random.index(2)];
        let shown = [0; 2].map(|_| &terms[random.index(TERMS.len())]);
        let one_in = random.pick(&[1, 20, 3000]);
        let active: BooleanBuffer = (0..whole.len()).map(|_| random.one_in(one_in)).collect();
        let rows = chosen.iter().fold(active.clone(), |rows, &at| &rows & &expected[at]);
        let own = chosen.iter().map(|&at| &terms[at]);
        let filter = FilterTerms { terms: own.clone().cloned().map(FilterTerm::from).collect() };
        for source in &sources {
            let (metrics, needs) =
                (ScanMetrics::default(), needs_of(own.clone().chain(shown), source));
            let mut frame = Frame::new(source.clone(), 0, None, &pool).expecting(needs);
            let found = filter_rows(&filter, &mut frame, 0, &active, &metrics).await.unwrap();
            assert!(found == rows, "{filter} on one row in {one_in}");
            // The second load asks for other rows than the first.
            for (expr, rows) in shown.into_iter().zip([&rows, &active]) {
                frame.load_rows(&needs_of([expr], source), rows, &metrics).await.unwrap();
                let rows: Vec<u32> = rows.set_indices_u32().step_by(7).collect();
                let [found, expected] = [&frame, &whole].map(|it| values(expr, it, &rows).unwrap());
                assert!(found == expected, "{expr} after {filter}");
            }
            assert!(source.bytes_per_wait() == 0 || reads(&metrics) == 1, "a slow store, {filter}");
        }
    }
}

#[tokio::test]
async fn the_times_and_ids_of_one_trace_cost_a_fraction_of_their_columns() {
    let [source, _] = blocks(&mut Random::new(1)).await;
    let columns = vec![Column::SpanId, Column::StartOffset, Column::Duration];
    let (needs, trace) = (ColumnNeeds { columns, events: Vec::new() }, 9000..9010);
    let (of_all, of_trace, pool) =
        (ScanMetrics::default(), ScanMetrics::default(), unlimited_pool());
    let mut all = Frame::new(source.clone(), 0, None, &pool);
    let mut one = Frame::new(source, 0, Some(vec![trace.clone()]), &pool);
    all.load(&needs, &of_all).await.unwrap();
    one.load(&needs, &of_trace).await.unwrap();
    for &column in &needs.columns {
        let expected = &all.ints(column).unwrap().values()[trace.clone()];
        assert_eq!(&one.ints(column).unwrap().values()[..], expected);
    }
    let [all, one] = [of_all, of_trace].map(|metrics| metrics.snapshot().bytes);
    assert!(one * 5 < all, "{one} of {all} bytes");
}

#[tokio::test]
async fn reading_link_attributes_fails_while_only_ids_are_loaded() {
    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    builder.begin_span();
    builder.link([1; 16], [1; 8], |_| {});
    builder.finish_span(resource, scope, &SpanFields::default());
    let source: SourceRef = Arc::new(MemorySource::new(builder.snapshot()));
    let mut frame = Frame::new(source, 0, None, &unlimited_pool());
    let (rows, scope) = (BooleanBuffer::new_set(1), AttributeScope::Link);
    for column in [Column::LinkIds, Column::Links] {
        let needs = ColumnNeeds { columns: vec![column], events: Vec::new() };
        frame.load(&needs, &ScanMetrics::default()).await.unwrap();
        let succeeded = [
            frame.whole_links().is_ok(),
            frame.nested_keys(&rows).is_ok(),
            frame.visit_nested_attributes(scope, &rows, |_, _| Ok(())).is_ok(),
            frame.vector(&FieldRef::Attribute { scope, name: "key".to_owned() }).is_ok(),
        ];
        assert_eq!(succeeded, [column == Column::Links; 4]);
    }
}
