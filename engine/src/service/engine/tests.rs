//! Tests the memory accounting of queries. One growth of a reservation is refused in each run, and
//! at the end no memory may be reserved, however the query ended.

#![allow(clippy::unwrap_used)]

mod caches;
mod empty_blocks;
mod series;
mod slow_store;
mod small_blocks;

use std::{
    collections::BTreeSet,
    ops::Deref,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use datafusion::{
    common::{DataFusionError, Result as DataFusionResult},
    execution::memory_pool::{MemoryPool, MemoryReservation, UnboundedMemoryPool},
};
use futures::{FutureExt, future::BoxFuture};
use object_store::{ObjectStoreExt, memory::InMemory};
use prometheus::Registry;
use prost::Message;
use skein_base::{clock::Stopwatch, error::ErrorKind, time::intervals::Intervals};
use skein_blocks::{
    native::{put::put_block, writer::write_block},
    open_block::OpenBlock,
};
use skein_bucket::slow::{Delay, SlowStore};
use skein_catalog::BlockMeta;
use skein_catalog::{
    CatalogMetrics,
    meta::{DATA_NAME, META_NAME},
    poll::Poller,
};
use skein_proto::otlp::common::v1::{AnyValue, KeyValue, any_value};
use skein_spans::BlockId;
use skein_spans::{
    TraceId,
    builder::{SpanBuilder, SpanFields},
    gather::OrderedSpans,
    schema::ColumnPolicy,
    set::SpanSet,
};
use skein_store::StorageSettings;
use skein_testkit::{
    effort::sample_or_all,
    sources::TestLive,
    world::{World, new_catalog, put_spans},
};

use super::*;

const SECOND: u64 = 1_000_000_000;
const TRACES: u64 = 24;
const SPANS: u64 = 20;
/// The ids of a trace that lies in both blocks and of one that is live.
const SPLIT: u64 = 4;
const LIVE: u64 = 3;

/// Returns the place of a span: block 0, block 1, or live (2). Every fourth trace lies in both
/// blocks.
fn place(trace: u64, span: u64) -> u64 {
    match trace {
        trace if trace.is_multiple_of(4) => span % 2,
        trace if trace.is_multiple_of(3) => 2,
        trace => trace % 2,
    }
}

/// Returns the spans at place `at`. The first span of a trace is the parent of all others, and each
/// span has two attributes.
fn spans(at: u64) -> SpanSet {
    let mut builder = SpanBuilder::default();
    let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
    for (trace, span) in (1..=TRACES)
        .flat_map(|trace| (1..=SPANS).map(move |span| (trace, span)))
        .filter(|&(trace, span)| place(trace, span) == at)
    {
        builder.begin_span();
        for (key, value) in [
            ("http.route", format!("/route/{}", span % 7)),
            ("user", format!("user {trace} {span}")),
        ] {
            let value = Some(AnyValue { value: Some(any_value::Value::StringValue(value)) });
            builder
                .attribute(
                    &KeyValue { key: key.into(), value, ..KeyValue::default() }.encode_to_vec(),
                )
                .unwrap();
        }
        let fields = SpanFields {
            trace_id: u128::from(trace).to_be_bytes(),
            span_id: span.to_be_bytes(),
            parent_span_id: u64::from(span > 1).to_be_bytes(),
            start_unix_nano: trace * SECOND + span,
            end_unix_nano: trace * SECOND + span * 1000,
            name: if span == 1 { b"root" } else { b"child" },
            ..SpanFields::default()
        };
        builder.finish_span(resource, scope, &fields);
    }
    builder.snapshot()
}

/// A pool without a limit that refuses only growth number `refuse`.
#[derive(Debug)]
struct RefusesOnce {
    inner: UnboundedMemoryPool,
    grown: AtomicUsize,
    refuse: usize,
    refused: Mutex<Option<String>>,
    /// The holders whose growth does not count.
    spared: Mutex<BTreeSet<String>>,
}

impl std::fmt::Display for RefusesOnce {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

impl MemoryPool for RefusesOnce {
    fn name(&self) -> &str {
        "refuses once"
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        self.inner.grow(reservation, additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        self.inner.shrink(reservation, shrink);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> DataFusionResult<()> {
        let is_spared = self.spared.lock().unwrap().contains(reservation.consumer().name());
        if !is_spared && self.grown.fetch_add(1, SeqCst) == self.refuse {
            *self.refused.lock().unwrap() = Some(reservation.consumer().name().to_owned());
            return Err(DataFusionError::ResourcesExhausted("refused".into()));
        }
        self.inner.try_grow(reservation, additional)
    }

    fn reserved(&self) -> usize {
        self.inner.reserved()
    }
}

/// Starts engines over the same blocks and live spans.
struct Engines {
    world: World,
    live: Arc<TestLive>,
}

impl Deref for Engines {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl Engines {
    async fn new() -> Self {
        let world = World::default();
        for at in 0..2 {
            world.add_to_catalog(BlockId::random(), spans(at)).await;
        }
        Self { world, live: TestLive::of([spans(2)]) }
    }

    /// Returns an engine with empty caches, and its pool.
    fn refusing(&self, refuse: usize) -> (Engine, Arc<RefusesOnce>) {
        let inner = UnboundedMemoryPool::default();
        let pool = Arc::new(RefusesOnce {
            inner,
            grown: AtomicUsize::new(0),
            refuse,
            refused: Mutex::default(),
            spared: Mutex::default(),
        });
        // Turn off the cache of partial series. If this cache is refused memory, the query succeeds
        // without it, but the tests expect an error after each refusal.
        let settings =
            EngineSettings { partitions: 2, partial_cache_bytes: 0, ..EngineSettings::default() };
        let memory = Arc::new(QueryMemory::new(0));
        (
            Engine::with_memory(
                self.store.clone(),
                self.catalog.clone(),
                self.live.clone(),
                settings,
                memory,
                Pools::Same(pool.clone()),
            ),
            pool,
        )
    }

    fn limited(&self, query_memory_bytes: usize) -> Engine {
        let settings =
            EngineSettings { partitions: 2, query_memory_bytes, ..EngineSettings::default() };
        Engine::new(self.store.clone(), self.catalog.clone(), self.live.clone(), settings)
    }
}

/// A query whose answer is dropped.
#[derive(Debug, Clone, Copy)]
enum Ask {
    Search(&'static str),
    Metrics(&'static str),
    Trace(u64),
    Names,
    Values(&'static str, Option<&'static str>),
}

const ASKS: [Ask; 14] = [
    Ask::Search("{ }"),
    Ask::Search("{ span.user =~ `.*1` && name = `child` } | select(span.http.route)"),
    Ask::Search("{ name = `root` } > { name = `child` } | by(span:id) | count() = 1"),
    Ask::Search("{ name = `child` } ~ { name = `child` } | max(duration) > 2ns"),
    Ask::Search("{ span:parentID != `` && nestedSetLeft > 1 }"),
    Ask::Metrics("{ } | rate() by (span.user)"),
    Ask::Metrics("{ } | quantile_over_time(duration, .9)"),
    Ask::Metrics("{ } | max_over_time(duration) by (name)"),
    Ask::Metrics("{ } | compare({ name = `root` })"),
    Ask::Trace(1),
    Ask::Trace(SPLIT),
    Ask::Trace(LIVE),
    Ask::Names,
    Ask::Values("span.user", Some("{ name = `child` }")),
];

impl Ask {
    /// Runs the query and drops the answer.
    fn of(self, engine: &Engine) -> BoxFuture<'_, Result<()>> {
        let tenant = TenantId::single();
        let search = |query: &str| SearchRequest {
            query: query.into(),
            limit: 5,
            spans_per_spanset: 3,
            window: None,
        };
        let intervals = Intervals::of_range(SECOND, (TRACES + 1) * SECOND, SECOND).unwrap();
        async move {
            match self {
                Self::Search(query) => drop(engine.search(&tenant, search(query), None).await?),
                Self::Metrics(query) => drop(
                    engine
                        .metrics(
                            &tenant,
                            MetricsRequest {
                                exemplars: 100,
                                ..MetricsRequest::new(query, intervals)
                            },
                            None,
                        )
                        .await?,
                ),
                Self::Trace(id) => {
                    let found = engine
                        .trace_by_id(
                            &tenant,
                            TraceRequest::whole(TraceId(u128::from(id).to_be_bytes())),
                        )
                        .await?;
                    let spans = found.spans.span_count();
                    assert_eq!(spans as u64, SPANS, "{self:?}");
                    assert!(found.memory.bytes() > 0, "an answer keeps its memory");
                }
                Self::Names => {
                    let filter = Some("{ name = `root` }".into());
                    drop(
                        engine
                            .tag_names(
                                &tenant,
                                TagNamesRequest { filter, ..TagNamesRequest::default() },
                                None,
                            )
                            .await?,
                    );
                }
                Self::Values(tag, filter) => {
                    drop(
                        engine
                            .tag_values(
                                &tenant,
                                TagValuesRequest {
                                    tag: tag.into(),
                                    filter: filter.map(str::to_owned),
                                    window: None,
                                    ..Default::default()
                                },
                                None,
                            )
                            .await?,
                    );
                }
            }
            Ok(())
        }
        .boxed()
    }
}

/// Waits until the tasks of dropped partitions have ended and no memory is reserved.
async fn nothing_is_held(pool: &dyn MemoryPool, what: &str) {
    let watch = Stopwatch::start();
    while pool.reserved() > 0 {
        assert!(
            watch.elapsed() < Duration::from_secs(20),
            "{what}: {} bytes are still held",
            pool.reserved()
        );
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn any_refused_reservation_ends_the_query_and_frees_all_memory() {
    let world = Engines::new().await;
    let mut refused = BTreeSet::new();
    for ask in ASKS {
        let mut of_query = BTreeSet::new();
        for refuse in 0.. {
            // The sample is the first growth of each holder.
            let (at, spared) = sample_or_all((0, of_query.clone()), (refuse, BTreeSet::new()));
            let (engine, pool) = world.refusing(at);
            *pool.spared.lock().unwrap() = spared;
            let result = ask.of(&engine).await;
            nothing_is_held(&*pool, &format!("{ask:?}, refused at {refuse}")).await;
            match pool.refused.lock().unwrap().take() {
                // A merge batch is tried again in halves.
                Some(holder) if holder == "split traces" && result.is_ok() => {
                    of_query.insert(holder);
                }
                Some(holder) => {
                    let error = result.expect_err(&holder);
                    assert_eq!(
                        (error.kind(), error.to_string().contains("refused")),
                        (ErrorKind::Exhausted, true),
                        "{ask:?}: {holder}: {error}"
                    );
                    of_query.insert(holder.clone());
                    refused.insert(holder);
                }
                None => {
                    result.unwrap();
                    assert!(refuse > 0, "{ask:?} holds nothing");
                    break;
                }
            }
        }
    }
    let holders = [
        "a trace",
        "columns of a row group",
        "distinct values",
        "merged series",
        "partition series",
        "result series",
        "row group matches",
        "search results",
        "series values",
        "split traces",
        "the live spans of a trace",
        "the newest traces",
        "trace details",
    ];
    assert_eq!(refused.into_iter().collect::<Vec<_>>(), holders);
}

/// This test needs several threads. On a single thread, DataFusion runs the partitions of a query
/// inside the call that polls it. The first poll would then finish the query, and nothing would be
/// left to drop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_that_is_dropped_gives_its_memory_back() {
    const POLLS: usize = 4;
    let world = Engines::new().await;
    let mut dropped_with_memory = 0;
    for ask in ASKS {
        for polls in 1..=POLLS {
            let (engine, pool) = world.refusing(usize::MAX);
            let mut asking = ask.of(&engine);
            let waits = (0..polls).all(|_| asking.as_mut().now_or_never().is_none());
            dropped_with_memory += usize::from(waits && pool.reserved() > 0);
            drop(asking);
            nothing_is_held(&*pool, &format!("{ask:?}, dropped after {polls}")).await;
        }
        // On a busy machine the query may reserve memory only after these polls. So run it once
        // more, and drop it as soon as it holds memory.
        let (engine, pool) = world.refusing(usize::MAX);
        let mut asking = ask.of(&engine);
        while asking.as_mut().now_or_never().is_none() {
            if pool.reserved() > 0 {
                dropped_with_memory += 1;
                break;
            }
            tokio::task::yield_now().await;
        }
        drop(asking);
        nothing_is_held(&*pool, &format!("{ask:?}, dropped with memory")).await;
    }
    assert!(dropped_with_memory > 0, "no query was dropped while it held memory");
}

#[tokio::test]
async fn a_small_pool_refuses_large_queries_and_answers_small_ones() {
    let world = Engines::new().await;
    let peak_of = async |ask: Ask| {
        let engine = world.limited(1 << 30);
        ask.of(&engine).await.unwrap();
        engine.memory().peak()
    };
    let (small, large) = (
        peak_of(Ask::Values("name", None)).await,
        peak_of(Ask::Metrics("{ } | rate() by (span.user)")).await,
    );
    assert!(small * 2 < large, "{small} {large}");
    let tight = world.limited(small * 2);
    let refused = Ask::Metrics("{ } | rate() by (span.user)").of(&tight).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Exhausted);
    let text = refused.to_string();
    assert!(text.contains("query_frontend.max_memory_bytes"), "{text}");
    nothing_is_held(&**tight.memory(), "a refused query").await;
    Ask::Values("name", None).of(&tight).await.unwrap();
    nothing_is_held(&**tight.memory(), "an answered query").await;
    assert!(tight.memory().refused() > 0 && tight.memory().peak() <= small * 2);
}

#[tokio::test]
async fn small_queries_of_each_kind_run_while_a_large_one_holds_all_it_can_get() {
    let engine = Engines::new().await.limited(1 << 30);
    let large = engine.reservation("a large query");
    for bits in (0..=30).rev() {
        while large.grow(1 << bits).is_ok() {}
    }
    for ask in ASKS {
        ask.of(&engine).await.unwrap_or_else(|error| panic!("{ask:?}: {error}"));
    }
    let sql = "SELECT name, count(*) FROM spans GROUP BY 1 ORDER BY 2";
    let statement = engine.prepare(&TenantId::single(), sql).await.unwrap();
    let batches: Vec<_> = statement.run(None).await.unwrap().batches.try_collect().await.unwrap();
    assert_eq!(batches.iter().map(|batch| batch.num_rows()).sum::<usize>(), 2);
}

/// The slow store answers only when no further request comes, so that as many reads as possible are
/// under way.
#[tokio::test]
async fn many_small_blocks_take_few_rounds_and_stay_within_memory() {
    const BLOCKS: u64 = 160;
    let (store, tenant) = (Arc::new(InMemory::new()), TenantId::single());
    let catalog = new_catalog();
    for block in 1..=BLOCKS {
        let mut builder = SpanBuilder::default();
        let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
        for span in 1..=500u64 {
            builder.begin_span();
            let fields = SpanFields {
                trace_id: u128::from(block).to_be_bytes(),
                span_id: span.to_be_bytes(),
                start_unix_nano: block * SECOND,
                end_unix_nano: block * SECOND + span,
                name: if span.is_multiple_of(2) { b"even" } else { b"odd" },
                ..SpanFields::default()
            };
            builder.finish_span(resource, scope, &fields);
        }
        let set = builder.snapshot();
        catalog.add_block(put_spans(&*store, &tenant, BlockId::random(), set).await);
    }
    let store = Arc::new(SlowStore::new(store, Delay::Rounds));
    let engine = |query_memory_bytes, small_block_bytes| {
        let settings = EngineSettings {
            partitions: 2,
            query_memory_bytes,
            partial_cache_bytes: 0,
            bytes_per_wait: 4 << 20,
            small_block_bytes,
            ..EngineSettings::default()
        };
        let live = TestLive::of([SpanBuilder::default().snapshot()]);
        Engine::new(store.clone(), catalog.clone(), live, settings)
    };
    let ask = async |engine: &Engine| {
        let request = MetricsRequest::new(
            "{ } | sum_over_time(duration) by (name)",
            Intervals::of_range(SECOND, (BLOCKS + 1) * SECOND, 60 * SECOND).unwrap(),
        );
        format!("{:?}", engine.metrics(&tenant, request, None).await.unwrap().series)
    };
    let (expected, traffic) = store.during(ask(&engine(1 << 30, 1 << 20))).await;
    // Two requests fetch the data and the index of a block, and 128 blocks are opened concurrently.
    // The query needs nothing else from the store.
    assert_eq!(
        (traffic.requests, traffic.chain.len()),
        (2 * BLOCKS as usize, 2),
        "{:?}",
        traffic.chain
    );

    let wide = engine(1 << 30, 0);
    let (answer, traffic) = store.during(ask(&wide)).await;
    assert_eq!(answer, expected);
    // The blocks are opened in two round trips. Their row groups take two more.
    assert!(traffic.chain.len() <= 4, "{:?}", traffic.chain);
    let limit = wide.memory().peak() / 4;
    let tight = engine(limit, 0);
    assert_eq!(ask(&tight).await, expected);
    assert!(tight.memory().peak() <= limit, "{} of {limit}", tight.memory().peak());
}

#[tokio::test]
async fn small_blocks_without_a_trace_are_skipped_by_their_bloom_filter() {
    let store = Arc::new(SlowStore::new(Arc::new(InMemory::new()), Delay::Rounds));
    let meta = put_spans(&*store, &TenantId::single(), BlockId::random(), spans(0)).await;
    let json = serde_json::to_string(&meta).unwrap();
    let has = async |json: &str, trace: u64| {
        let catalog = new_catalog();
        let live = TestLive::of([spans(2)]);
        let engine = Engine::new(store.clone(), catalog, live, EngineSettings::default());
        let metas = [Arc::new(serde_json::from_str(json).unwrap())];
        let (id, metrics) = (TraceId(u128::from(trace).to_be_bytes()), ScanMetrics::default());
        let (found, traffic) =
            store.during(engine.core.finder.candidates(&metas, id, &metrics)).await;
        (found.unwrap().len() == 1, traffic.requests)
    };
    // Earlier versions wrote two more keys.
    let earlier = json.replacen('{', r#"{"head":{"size":9,"fixedSize":9},"bloomCopy":"AA==","#, 1);
    for json in [json, earlier] {
        assert_eq!([has(&json, SPLIT).await, has(&json, LIVE).await], [(true, 1), (false, 1)]);
    }
}

/// A block that a Tempo wrote is overwritten with zeros, and later restored. A poll finds that it
/// has changed.
#[tokio::test]
async fn a_corrupt_block_of_tempo_fails_queries_until_it_is_restored() {
    const ID: &str = "4c574b36-c5ff-4599-ae7b-dd4246ce25a8";
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/data/tempo-blocks/vParquet4");
    let (store, tenant) = (Arc::new(InMemory::new()), TenantId::parse("genai").unwrap());
    let file = |name: &str| std::fs::read(format!("{folder}/genai/{ID}/{name}")).unwrap();
    let put = async |name: &str, bytes: Vec<u8>| {
        store.put(&format!("genai/{ID}/{name}").into(), bytes.into()).await.unwrap();
    };
    let whole = file(DATA_NAME);
    put(DATA_NAME, vec![0; whole.len()]).await;
    put(META_NAME, file(META_NAME)).await;

    let registry = Registry::new();
    let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&registry).unwrap()));
    let poller = Poller::new(store.clone(), catalog.clone(), &StorageSettings::default());
    poller.poll_once().await.unwrap();
    let live = TestLive::of([SpanBuilder::default().snapshot()]);
    let engine = Engine::new(store.clone(), catalog.clone(), live, EngineSettings::default());
    // Returns the number of blocks that a query reads.
    let ask = async || {
        let sources = engine.core.plain_sources(&tenant, None).unwrap();
        engine.core.open_plain(sources).await.map(|sources| sources.len())
    };
    let gauge = || {
        let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        let name = "skein_catalog_unreadable_blocks{tenant=\"genai\"} ";
        text.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_owned()
    };
    assert_eq!(gauge(), "0");
    for _ in 0..2 {
        let error = ask().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Data, "{error}");
        assert!(error.to_string().contains(&format!("genai/{ID}")), "{error}");
        assert_eq!(gauge(), "1");
        poller.poll_once().await.unwrap();
    }

    put(DATA_NAME, whole).await;
    poller.poll_once().await.unwrap();
    let blocks = ask().await.unwrap();
    assert_eq!((blocks, gauge(), catalog.unreadable()), (1, "0".to_owned(), Vec::new()));
}
