//! Compares the answers of an engine whose blocks are indexed with those of one that reads every
//! block, and counts the blocks that it opens.

#![allow(clippy::unwrap_used)]

use std::{ops::Deref, time::Duration};

use parking_lot::Mutex;
use prost::Message;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use skein_base::{clock::SystemClock, time::Window};
use skein_catalog::{Catalog, meta::write_meta};
use skein_compact::{
    CompactionMetrics, CompactionSettings,
    jobs::{Job, JobLimits, JobRunner, Outcome, Work},
};
use skein_proto::otlp::{
    common::v1::{AnyValue, ArrayValue, InstrumentationScope, KeyValue, any_value::Value},
    resource::v1::Resource,
};
use skein_query::{
    QueryService, TagNamesRequest, TagScope, TagValues, TagValuesRequest, ValueLimits,
    progress::{Pace, PartialAnswer, Progress},
};
use skein_source::live::NoLiveSpans;
use skein_spans::{
    BlockId,
    builder::{SpanBuilder, SpanFields},
};
use skein_testkit::{
    effort::{in_turns, sample_or_all},
    otlp::attribute as pair,
    random::seed,
    world::{World, new_catalog},
};

use super::*;
use crate::service::engine::{Engine, EngineSettings};

const SECOND: u64 = 1_000_000_000;
/// Block `n` has spans from second `n * BLOCK_SECONDS` on.
const BLOCK_SECONDS: u32 = 10;
const BLOCKS: u32 = 72;
const BLOCKS_PER_INDEXING: usize = 6;
const SPANS: u64 = 40;

/// Fields of all scopes and kinds. `span.id` has too many values for the merged index segment, and
/// `span.long` has too long ones.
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

/// A store with small blocks, and two catalogs of it.
struct Catalogs {
    world: World,
    /// Has no manifest.
    plain: Arc<Catalog>,
    manifest: Manifest,
    blocks: Vec<BlockMeta>,
    random: StdRng,
}

impl Deref for Catalogs {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl Catalogs {
    fn empty() -> Self {
        Self {
            world: World::default(),
            plain: new_catalog(),
            manifest: Manifest::empty(),
            blocks: Vec::new(),
            random: StdRng::seed_from_u64(seed("settled names")),
        }
    }

    /// Indexes all blocks, and merges all index segments but the last.
    async fn new() -> Self {
        let mut world = Self::empty();
        world.add_blocks(BLOCKS).await;
        world.index(BLOCKS_PER_INDEXING).await;
        let mut segments: Vec<BlockId> =
            world.manifest.segments.iter().map(|segment| segment.id).collect();
        segments.pop();
        world.run(Work::SegmentMerge { segments, deletions: Vec::new() }).await;
        world
    }

    async fn index(&mut self, blocks_per_job: usize) {
        let ids: Vec<BlockId> = self.blocks.iter().map(|block| block.id).collect();
        for blocks in ids.chunks(blocks_per_job).map(<[_]>::to_vec) {
            self.run(Work::Index {
                blocks,
                block_bytes_max: None,
                window_nanos: SECOND,
                merges_small: false,
                deletions: Vec::new(),
            })
            .await;
        }
    }

    async fn run(&mut self, work: Work) {
        self.put_manifest(&self.manifest).await;
        let runner = JobRunner::new(
            self.store.clone(),
            self.catalog.clone(),
            Arc::new(SystemClock),
            JobLimits::of(&CompactionSettings::default()),
            Arc::new(CompactionMetrics::new(&Registry::new()).unwrap()),
        );
        let job = Job { tenant: tenant(), id: BlockId::random(), work };
        runner.run(&job).await.unwrap();
        let outcome = Outcome::read(&*self.store, &job).await.unwrap();
        let applied = outcome.apply(&self.manifest, self.blocks[0].created_unix_nano).unwrap();
        self.manifest = applied.manifest;
        let manifest = Some(Arc::new(self.manifest.clone()));
        self.catalog.set_manifest(&tenant(), manifest, &applied.indexed, applied.retired);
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
                trace_id: u128::from(start + u64::from(number)).to_be_bytes(),
                span_id: span.to_be_bytes(),
                start_unix_nano: start,
                end_unix_nano: start + 1000,
                name: name.as_bytes(),
                ..SpanFields::default()
            };
            builder.finish_span(resource, scope, &fields);
        }
        let meta = self.add_to_catalog(BlockId::random(), builder.snapshot()).await;
        write_meta(&*self.store, &meta).await.unwrap();
        self.plain.add_block(meta.clone());
        self.blocks.push(meta);
    }

    fn engine(&self, catalog: &Arc<Catalog>) -> Engine {
        let (store, live) = (self.store.clone(), Arc::new(NoLiveSpans));
        Engine::new(store, catalog.clone(), live, EngineSettings::default())
    }

    /// Returns the number of values, and that of the indexed blocks that were opened for them.
    async fn cost(&self, request: TagValuesRequest) -> (usize, u64) {
        let engine = self.engine(&self.catalog);
        let found = engine.tag_values(&tenant(), request, None).await.unwrap();
        (found.values.len(), found.stats.blocks - engine.core.names_metrics.hits.get())
    }

    /// Checks that the indexed blocks give the same answers as the same blocks without a manifest.
    async fn check_answers(&mut self) {
        let (plain, indexed) = (self.engine(&self.plain), self.engine(&self.catalog));
        let last = self.blocks.len() as u32 * BLOCK_SECONDS;
        let mut windows = vec![None, Some(Window::since(last / 2))];
        for _ in 0..sample_or_all(1, 4) {
            let start_seconds = self.random.random_range(0..last);
            let end_seconds = self.random.random_range(start_seconds..last + BLOCK_SECONDS);
            windows.push(Some(Window { start_seconds, end_seconds }));
        }
        let filters = ["{ span.mixed = true }", r#"{ span.mixed = 20 || .pod = "pod 70" }"#];
        for (turn, window) in windows.into_iter().enumerate() {
            let filters = [None].into_iter().chain(filters.map(|it| Some(it.to_owned())));
            for filter in filters.cycle().skip(turn).take(sample_or_all(1, 3)) {
                let answers = async |engine: &Engine| {
                    let mut all = Vec::new();
                    for scope in [None, Some(TagScope::Event)] {
                        let request = TagNamesRequest { scope, filter: filter.clone(), window };
                        let names = engine.tag_names(&tenant(), request, None).await.unwrap();
                        all.push(format!("{:?} in {}", names.scopes, names.stats.blocks));
                    }
                    // Without a filter, the index segments answer. With one, blocks are scanned.
                    for tag in in_turns(TAGS, turn, if filter.is_some() { 2 } else { 1 }) {
                        let request =
                            TagValuesRequest { filter: filter.clone(), window, ..of(tag) };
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
    }
}

fn tenant() -> TenantId {
    TenantId::single()
}

fn of(tag: &str) -> TagValuesRequest {
    TagValuesRequest { tag: tag.into(), ..TagValuesRequest::default() }
}

#[tokio::test]
async fn indexed_blocks_give_the_answers_of_unindexed_ones() {
    let mut world = Catalogs::new().await;
    world.add_blocks(2).await;
    world.check_answers().await;

    // Retention drops the oldest block, which cuts its index segment.
    let segments = world.catalog.segments(&world.object_store());
    let oldest = Arc::make_mut(&mut world.manifest.segments[0]);
    (oldest.dropped, oldest.is_cut) = (Ranges::of([1]), true);
    let blocks = segments.blocks(&tenant(), oldest).await.unwrap();
    let dropped = &blocks.by_serial(1).unwrap().meta;
    oldest.totals = oldest.totals.minus(skein_catalog::manifest::Totals::of(dropped));
    world.plain.remove(&tenant(), dropped.id);
    world.catalog.set_manifest(&tenant(), Some(Arc::new(world.manifest.clone())), &[], Vec::new());
    world.check_answers().await;
}

#[tokio::test]
async fn only_blocks_that_may_add_to_the_answer_are_opened() {
    let world = Catalogs::new().await;
    for tag in ["span.route", ".pod", ".route", "resource.pod", "event.level", "name", "span.no"] {
        assert_eq!(world.cost(of(tag)).await.1, 0, "{tag}");
    }
    // The window begins in the last block of the first indexing job.
    let window = Some(Window { start_seconds: 65, end_seconds: 10_000 });
    assert_eq!(world.cost(TagValuesRequest { window, ..of("name") }).await.1, 1);
    assert_eq!(world.cost(TagValuesRequest { window, ..of("rootServiceName") }).await.1, 1);
    assert_eq!(world.cost(TagValuesRequest { window, ..of("statusMessage") }).await.1, 0);
    let filter = Some(r#"{ resource.pod = "pod 7" }"#.to_owned());
    assert_eq!(world.cost(TagValuesRequest { filter, ..of("event.level") }).await, (1, 1));
}

#[tokio::test]
async fn reading_stops_when_the_caller_would_cut_the_values() {
    let (world, all) = (Catalogs::new().await, (u64::from(BLOCKS) * SPANS) as usize);
    let (values, opened) = world.cost(of("span.id")).await;
    assert!(values == all && opened > 0, "{values} values of {opened} blocks");
    for limits in [
        ValueLimits { count_max: Some(10), bytes_max: None },
        ValueLimits { count_max: None, bytes_max: Some(1000) },
    ] {
        let (values, opened) = world.cost(TagValuesRequest { limits, ..of("span.id") }).await;
        assert!(values > 2048 && values < all && opened == 0, "{values} values of {opened} blocks");
    }
}

#[tokio::test]
async fn a_cut_list_keeps_the_frequent_and_the_recent_values() {
    let mut world = Catalogs::empty();
    // Each block has 300 new values, and three that all blocks have. All sort after the older ones.
    let spans = |block: u32| {
        let rare = (0..300).map(move |number| format!("{block:02}/{number}"));
        let all = rare.chain((0..30).map(|number| format!("z{}", number % 3)));
        all.map(|value| vec![pair("route", text(value))]).collect::<Vec<_>>()
    };
    let kept = async |world: &Catalogs, limit: usize, newest: &str| {
        let limits = ValueLimits { count_max: Some(limit), bytes_max: None };
        let (engine, request) =
            (world.engine(&world.catalog), TagValuesRequest { limits, ..of("span.route") });
        let values = engine.tag_values(&tenant(), request, None).await.unwrap().values;
        ["z", newest]
            .map(|prefix| values[..limit].iter().filter(|it| it.value.starts_with(prefix)).count())
    };
    for block in 0..10 {
        world.add_block(spans(block)).await;
    }
    assert_eq!(kept(&world, 700, "09/").await, [3, 300], "unindexed");
    world.index(1).await;
    assert_eq!(kept(&world, 700, "09/").await, [3, 300], "indexed");
    let segments = world.manifest.segments.iter().map(|segment| segment.id).collect();
    world.run(Work::SegmentMerge { segments, deletions: Vec::new() }).await;
    assert_eq!(kept(&world, 2_500, "09/").await, [3, 300], "merged");
    world.add_block(spans(10)).await;
    assert_eq!(kept(&world, 700, "10/").await, [3, 300], "merged and unindexed");
}

#[tokio::test]
async fn progress_has_each_value_once_over_all_scan_batches() {
    let (world, reported) = (Catalogs::new().await, Arc::new(Mutex::new(Vec::new())));
    let progress = Progress::new(Pace::start(Duration::ZERO, Duration::ZERO), {
        let reported = reported.clone();
        move |answer: PartialAnswer<TagValues>| {
            reported.lock().extend(answer.found.values);
            async {}.boxed()
        }
    });
    // The span table has no span ids, so this filter needs a scan.
    let filter = Some(r#"{ span:id != "ffffffffffffffff" }"#.to_owned());
    let request = TagValuesRequest { filter, ..of("span.route") };
    let engine = world.engine(&world.catalog);
    let found = engine.tag_values(&tenant(), request, Some(&progress)).await.unwrap();
    assert!(found.stats.row_groups > SCAN_BATCH_BLOCKS_MAX as u64);
    reported.lock().sort_by(|a, b| a.value.cmp(&b.value));
    assert_eq!(*reported.lock(), found.values);
}
