//! Compares the answers of an engine that has attribute indexes with those of one that reads every
//! block, and counts the requests.

#![allow(clippy::unwrap_used)]

use object_store::memory::InMemory;
use prost::Message;
use rand::{Rng, SeedableRng, rngs::StdRng};
use skein_base::time::Window;
use skein_blocks::native::{put::put_block, writer::write_block};
use skein_bucket::slow::{Delay, Faults, SlowStore};
use skein_catalog::{Catalog, CatalogMetrics, meta::DATA_NAME};
use skein_proto::otlp::{
    common::v1::{AnyValue, ArrayValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
};
use skein_query::{QueryService, TagNamesRequest, TagScope, TagValuesRequest};
use skein_source::live::NoLiveSpans;
use skein_spans::{
    builder::{SpanBuilder, SpanFields},
    gather::OrderedSpans,
    schema::ColumnPolicy,
};

use super::*;
use crate::service::engine::EngineSettings;

const SECOND: u64 = 1_000_000_000;
/// Block `n` has spans from second `n * BLOCK_SECONDS` on.
const BLOCK_SECONDS: u32 = 10;
const BLOCKS: u32 = 60;
const SPANS: u64 = 40;

/// Fields of all scopes and kinds. `span.id` has too many values, and `span.long` too long ones.
const TAGS: [&str; 20] = [
    "span.route",
    "span.mixed",
    "span.list",
    "span.both",
    "resource.both",
    ".both",
    ".pod",
    ".route",
    "resource.pod",
    "span.of.3",
    "span.id",
    "span.long",
    "span.nowhere",
    "event.level",
    "event:name",
    "instrumentation:name",
    "name",
    "rootServiceName",
    "span:childCount",
    "status",
];

fn pair(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}

fn text(text: impl Into<String>) -> Value {
    Value::StringValue(text.into())
}

/// Returns the attributes of a span in block `number`. Many values occur in this block only.
fn attributes(number: u32, random: &mut StdRng) -> Vec<KeyValue> {
    let near = number + random.random_range(0..3);
    let element = |name: String| AnyValue { value: Some(text(name)) };
    let list = ArrayValue { values: vec![element(format!("a{near}")), element("b".into())] };
    let mixed = [text(format!("{near}:")), Value::IntValue(near.into()), Value::BoolValue(true)];
    let mut all = vec![
        pair("route", text(format!("/route/{near}"))),
        pair("mixed", mixed[random.random_range(0..3)].clone()),
        pair("list", Value::ArrayValue(list)),
        pair("both", text(format!("span {near}"))),
        pair(&format!("of.{number}"), Value::DoubleValue(0.5)),
        pair("long", text("x".repeat(if number.is_multiple_of(7) { 600 } else { 1 }))),
    ];
    all.retain(|_| random.random_bool(0.8));
    all.push(pair("id", Value::IntValue(random.random())));
    all
}

/// A slow store with small blocks.
struct World {
    inner: Arc<InMemory>,
    store: Arc<SlowStore>,
    catalog: Arc<Catalog>,
    blocks: Vec<BlockMeta>,
    random: StdRng,
}

impl World {
    async fn new() -> Self {
        let seed = rand::random();
        println!("seed {seed}");
        let inner = Arc::new(InMemory::new());
        let at_once =
            Delay::Time { latency: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: 0 };
        let mut world = Self {
            store: Arc::new(SlowStore::new(inner.clone(), at_once)),
            inner,
            catalog: Arc::new(Catalog::new(CatalogMetrics::new(&Registry::new()).unwrap())),
            blocks: Vec::new(),
            random: StdRng::seed_from_u64(seed),
        };
        world.add_blocks(BLOCKS).await;
        world
    }

    async fn add_blocks(&mut self, count: u32) {
        for _ in 0..count {
            let number = self.blocks.len() as u32 + 1;
            let attributes: Vec<_> =
                (0..SPANS).map(|_| attributes(number, &mut self.random)).collect();
            self.add_block(attributes).await;
        }
    }

    /// Adds a block with one span per list of attributes.
    async fn add_block(&mut self, spans: Vec<Vec<KeyValue>>) {
        let number = self.blocks.len() as u32 + 1;
        let mut builder = SpanBuilder::default();
        let attributes =
            ["service.name", "pod", "both"].map(|key| pair(key, text(format!("{key} {number}"))));
        let resource = Resource { attributes: attributes.into(), ..Resource::default() };
        let resource = builder.resource(Some(&resource.encode_to_vec()), b"");
        let scope = InstrumentationScope { name: format!("scope {number}"), ..Default::default() };
        let scope = builder.scope(Some(&scope.encode_to_vec()), b"");
        for (attributes, span) in spans.iter().zip(1u64..) {
            let start = u64::from(number * BLOCK_SECONDS) * SECOND + span * SECOND / 5;
            builder.begin_span();
            attributes.iter().for_each(|pair| builder.attribute(&pair.encode_to_vec()).unwrap());
            if span.is_multiple_of(9) {
                builder.begin_event();
                builder
                    .event_attribute(&pair("level", text(number.to_string())).encode_to_vec())
                    .unwrap();
                builder.finish_event(start, format!("event {number}").as_bytes(), 0);
            }
            let name = format!("name {}", start / SECOND);
            let fields = SpanFields {
                trace_id: u128::from(start).to_be_bytes(),
                span_id: span.to_be_bytes(),
                start_unix_nano: start,
                end_unix_nano: start + 1000,
                name: name.as_bytes(),
                ..SpanFields::default()
            };
            builder.finish_span(resource, scope, &fields);
        }
        let objects = write_block(&OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK));
        let meta = put_block(&*self.inner, &tenant(), BlockId::random(), objects.unwrap()).await;
        self.blocks.push(meta.unwrap());
        self.catalog.add_block(self.blocks[self.blocks.len() - 1].clone());
    }

    fn remove_blocks(&self, blocks: std::ops::Range<usize>) {
        self.blocks[blocks].iter().for_each(|block| self.catalog.remove(&tenant(), block.id));
    }

    /// Returns an engine with empty caches.
    fn engine(&self) -> Engine {
        let settings = EngineSettings { bytes_per_wait: 4 << 20, ..EngineSettings::default() };
        Engine::new(self.store.clone(), self.catalog.clone(), Arc::new(NoLiveSpans), settings)
    }

    /// Runs one pass of `engine`, and returns the number of its requests.
    async fn update(&self, engine: &Engine, is_thorough: bool) -> usize {
        self.store.during(engine.update_attribute_indexes(is_thorough)).await.1.requests
    }

    /// Returns the number of requests that a new process sends for the values of `tag`.
    async fn requests_for(&self, tag: &str, window: Option<Window>) -> usize {
        let request = TagValuesRequest { tag: tag.into(), filter: None, window };
        let engine = self.engine();
        let (found, traffic) = self.store.during(engine.tag_values(&tenant(), request, None)).await;
        found.unwrap();
        traffic.requests
    }

    async fn stored(&self) -> Option<Vec<u8>> {
        let object = self.inner.get(&attribute_index_path(&tenant())).await.ok()?;
        Some(object.bytes().await.unwrap().into())
    }

    /// Checks that a new process gives the same answers as one that uses no index.
    async fn check_answers(&mut self) {
        let (store, catalog) = (self.inner.clone(), self.catalog.clone());
        let plain = Engine::new(store, catalog, Arc::new(NoLiveSpans), EngineSettings::default());
        let (indexed, last) = (self.engine(), self.blocks.len() as u32 * BLOCK_SECONDS);
        let mut windows = vec![None, Some(Window::since(last / 2))];
        for _ in 0..6 {
            let start_seconds = self.random.random_range(0..last);
            let end_seconds = self.random.random_range(start_seconds..last + BLOCK_SECONDS);
            windows.push(Some(Window { start_seconds, end_seconds }));
        }
        for window in windows {
            for filter in [None, Some("{ span.mixed = true }".to_owned())] {
                let answers = async |engine: &Engine| {
                    let mut all = Vec::new();
                    for scope in [None, Some(TagScope::Event)] {
                        let request = TagNamesRequest { scope, filter: filter.clone(), window };
                        let names = engine.tag_names(&tenant(), request, None).await.unwrap();
                        all.push(format!("{:?} in {}", names.scopes, names.stats.blocks));
                    }
                    for tag in TAGS {
                        let request =
                            TagValuesRequest { tag: tag.into(), filter: filter.clone(), window };
                        let found = engine.tag_values(&tenant(), request, None).await.unwrap();
                        all.push(format!(
                            "{tag}: {:?} in {}",
                            found.values, found.stats.block_bytes
                        ));
                    }
                    all
                };
                for (found, expected) in answers(&indexed).await.iter().zip(answers(&plain).await) {
                    assert_eq!(*found, expected, "{window:?} {filter:?}");
                }
            }
        }
        assert_eq!(plain.core.attribute_indexes.hits.get(), 0);
    }
}

fn tenant() -> TenantId {
    TenantId::single()
}

#[tokio::test]
async fn names_and_values_of_many_blocks_take_one_request() {
    let mut world = World::new().await;
    let all = BLOCKS as usize;
    assert_eq!(world.requests_for("span.route", None).await, 1 + all, "there is no index yet");
    assert_eq!(world.update(&world.engine(), false).await, 1 + all + 1);
    world.check_answers().await;

    for tag in ["span.route", ".both", "resource.pod", "event.level", "name", "span.nowhere"] {
        assert_eq!(world.requests_for(tag, None).await, 1, "{tag}");
    }
    assert_eq!(world.requests_for("status", None).await, 0);
    assert_eq!(world.requests_for("span.id", None).await, 1 + all, "too many values");
    assert_eq!(world.requests_for("span.long", None).await, 1 + all / 7, "too long values");
    let cutting = Window { start_seconds: 15, end_seconds: BLOCKS * BLOCK_SECONDS + 5 };
    assert_eq!(world.requests_for("name", Some(cutting)).await, 1 + 2, "the blocks at both ends");
    let (engine, request) = (world.engine(), TagNamesRequest::default());
    let (_, traffic) = world.store.during(engine.tag_names(&tenant(), request, None)).await;
    assert_eq!((traffic.requests, engine.core.attribute_indexes.hits.get()), (1, all as u64));
    assert!(engine.core.caches.attribute_indexes.usage().bytes > 0);
}

#[tokio::test]
async fn an_index_follows_blocks_that_come_and_go() {
    let (mut world, many) = (World::new().await, FEW_BLOCKS + 1);
    let (writer, other) = (world.engine(), world.engine());
    world.update(&writer, false).await;
    assert_eq!(world.update(&other, false).await, 1, "it finds the index of the first process");

    world.remove_blocks(0..20);
    world.add_blocks(FEW_BLOCKS as u32).await;
    assert_eq!(world.update(&writer, false).await, 0, "few blocks are missing");
    world.check_answers().await;

    // The new blocks take the slots of the removed ones.
    world.add_blocks(1).await;
    assert_eq!(world.update(&writer, false).await, 1 + many + 1, "only new blocks are read");
    assert_eq!(world.requests_for("span.route", None).await, 1);
    world.check_answers().await;
    assert_eq!([world.update(&other, false).await, world.update(&other, true).await], [1, 1]);
}

#[tokio::test]
async fn an_index_is_completed_although_many_requests_fail() {
    let world = World::new().await;
    let engine = world.engine();
    world.store.set_faults(Faults { refused: 0.2, ..Faults::default() });
    for _ in 0..100 {
        world.update(&engine, true).await;
    }
    world.store.set_faults(Faults::default());
    assert_eq!(world.requests_for("span.route", None).await, 1);
}

#[tokio::test]
async fn the_values_of_deleted_blocks_leave_the_store() {
    let world = World::new().await;
    let has = async |text: &str| {
        let unpacked = zstd::decode_all(&*world.stored().await.unwrap()).unwrap();
        memchr::memmem::find(&unpacked, text.as_bytes()).is_some()
    };
    world.update(&world.engine(), false).await;
    assert!(has("pod 7").await && has("span:of.7").await);
    world.remove_blocks(6..7);
    world.update(&world.engine(), true).await;
    assert!(!has("pod 7").await && !has("span:of.7").await && has("pod 8").await);

    world.remove_blocks(10..20);
    world.update(&world.engine(), true).await;
    assert_eq!(world.stored().await, None, "a tenant with few blocks has no index");
}

#[tokio::test]
async fn a_damaged_index_changes_no_answer_and_is_built_again() {
    let mut world = World::new().await;
    world.update(&world.engine(), false).await;
    let whole = world.stored().await.unwrap();
    for at in (0..whole.len()).step_by(whole.len() / 40) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        let parsed = AttributeIndex::parse(&damaged);
        assert!(parsed.ok().is_none_or(|index| index == AttributeIndex::parse(&whole).unwrap()));
        assert!(at == 0 || AttributeIndex::parse(&whole[..at]).is_err(), "cut at {at}");
    }
    let path = attribute_index_path(&tenant());
    world.inner.put(&path, whole[..whole.len() / 2].to_vec().into()).await.unwrap();
    world.check_answers().await;
    let engine = world.engine();
    world.update(&engine, false).await;
    assert_eq!(engine.core.attribute_indexes.failures.get(), 1);
    assert_eq!(world.requests_for("span.route", None).await, 1);
}

#[tokio::test]
async fn unusual_blocks_are_read_by_each_query() {
    let mut world = World::new().await;
    let many_names = (0..1100).map(|key| pair(&format!("key {key}"), text("x"))).collect();
    world.add_block(vec![many_names]).await;
    let engine = world.engine();
    world.update(&engine, false).await;
    assert_eq!(world.requests_for("span.route", None).await, 1 + 1);
    assert_eq!(world.update(&engine, true).await, 1, "the block is not tried again");
    world.check_answers().await;

    // A query must not leave out a damaged block unnoticed.
    world.add_blocks(1).await;
    let path = world.blocks[world.blocks.len() - 1].object_path(DATA_NAME);
    let length = world.inner.head(&path).await.unwrap().size as usize;
    world.inner.put(&path, vec![0; length].into()).await.unwrap();
    assert_eq!(world.update(&engine, true).await, 1 + 1 + 1);
    let request = TagValuesRequest { tag: "span.route".into(), filter: None, window: None };
    let error = engine.tag_values(&tenant(), request, None).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Data);
}
