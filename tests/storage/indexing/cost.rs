//! A query costs what its answer needs, however many days and tenants the store has. Each query is
//! the first one of a new process.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory, path::Path};
use prost::Message;
use skein_base::{
    clock::Clock,
    tenant::TenantId,
    time::{Window, intervals::Intervals},
};
use skein_bucket::{
    chain::Traffic,
    slow::{Delay, SlowStore},
};
use skein_engine::service::{
    SqlService,
    engine::{Engine, EngineSettings},
};
use skein_proto::otlp::trace::v1::span::{Event, Link};
use skein_query::{MetricsRequest, QueryService, SearchRequest, TagValuesRequest, TraceRequest};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, TraceId, builder::SpanBuilder, schema::ColumnPolicy, set::SpanSet};
use skein_testkit::{faults::FaultyStore, world::new_catalog};

use super::indexer::{FIRST_SECOND, HOUR, Habits, Indexer, poller};
use crate::{
    distributed::cluster::TestCluster,
    support::{harness::wait, otlp},
};

const SECOND: u64 = 1_000_000_000;
/// All histories end at this second, a noon.
const END: u64 = FIRST_SECOND + (30 * 24 + 12) * 3600;
/// The traces that begin in a block. Each has a root and a child.
const TRACES: u64 = 100;
const LAST_HOUR: (u64, u64) = (END - 3600, END);
const ALL_DAYS: (u64, u64) = (FIRST_SECOND, END);

/// The blocks are numbered by the second at which their spans begin.
fn trace_of(block: u64, number: u64) -> u128 {
    u128::from(block) << 32 | u128::from(number)
}

/// Returns the spans of a block, with a late span for the first trace of the block `before`. The
/// last root of each block has a value of `order` that no other span has.
fn spans_of(block: u64, before: Option<u64>) -> SpanSet {
    let span = |block: u64, number: u64, id: u64| {
        let (trace, start) = (trace_of(block, number).to_be_bytes(), block * SECOND + number + 1);
        let mut span = otlp::span(trace, id, u64::from(id > 1), "work", start, 1000);
        let order = otlp::text(&format!("{block}-{number}-{id}"));
        span.attributes.push(otlp::attribute("order", order));
        span
    };
    let own = (1..=TRACES).flat_map(|number| [1, 2].map(|id| span(block, number, id)));
    let request = otlp::request("shop", own.chain(before.map(|it| span(it, 1, 3))).collect());
    let mut builder = SpanBuilder::default();
    skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
    builder.snapshot()
}

/// A store with the indexed blocks of one tenant.
struct History {
    store: Arc<InMemory>,
    /// The numbers of the blocks, oldest first.
    blocks: Vec<u64>,
}

impl History {
    /// Writes a block every six hours, and one per hour on the last day.
    async fn of_days(days: u64) -> Self {
        let (store, tenant) = (Arc::new(InMemory::new()), TenantId::single());
        let indexer = Indexer::new(store.clone(), Habits::PLAIN);
        let mut blocks = Vec::new();
        indexer.clock.set((END - days * 24 * 3600) * SECOND);
        for hours_left in (1..=days * 24).rev().filter(|left| *left <= 24 || left % 6 == 0) {
            let block = END - hours_left * 3600 + 1800;
            let arrival =
                Duration::from_nanos((block + 60) * SECOND - indexer.clock.now_unix_nano());
            indexer.pass(arrival).await;
            let spans = spans_of(block, blocks.last().copied());
            indexer.write(&tenant, BlockId::random(), spans, ColumnPolicy::BLOCK).await;
            indexer.run_indexing(&tenant).await;
            blocks.push(block);
        }
        indexer.pass(HOUR / 4).await;
        let segments = indexer.manifest(&tenant).await.segments.len() as u64;
        assert!((days..days + 24).contains(&segments), "{segments} segments in {days} days");
        Self { store, blocks }
    }

    fn of_three_days() -> &'static Self {
        static HISTORY: OnceLock<History> = OnceLock::new();
        HISTORY.get_or_init(|| wait(Self::of_days(3)))
    }

    fn of_thirty_days() -> &'static Self {
        static HISTORY: OnceLock<History> = OnceLock::new();
        HISTORY.get_or_init(|| wait(Self::of_days(30)))
    }

    /// Returns a copy of the store with further tenants. Each has an indexed block.
    async fn with_tenants(&self, tenants: usize) -> Arc<dyn ObjectStore> {
        let (pattern, tenant) = (Arc::new(InMemory::new()), TenantId::parse("idle-n").unwrap());
        let indexer = Indexer::new(pattern.clone(), Habits::PLAIN);
        indexer.clock.set((END - 7200) * SECOND);
        let spans = spans_of(END - 7200, None);
        indexer.write(&tenant, BlockId::random(), spans, ColumnPolicy::BLOCK).await;
        indexer.run_indexing(&tenant).await;
        indexer.pass(HOUR).await;
        let store = self.store.fork();
        for object in pattern.list(None).try_collect::<Vec<_>>().await.unwrap() {
            let bytes = pattern.get(&object.location).await.unwrap().bytes().await.unwrap();
            for name in (1..tenants).map(|number| format!("idle-{number}")) {
                let path = Path::parse(object.location.as_ref().replace("idle-n", &name)).unwrap();
                let own = match std::str::from_utf8(&bytes) {
                    Ok(text) => text.replace("idle-n", &name).into(),
                    Err(_) => bytes.clone(),
                };
                store.put(&path, own.into()).await.unwrap();
            }
        }
        Arc::new(store)
    }
}

#[derive(Clone, Copy, Debug)]
enum Query<'a> {
    /// The newest 20 traces.
    Search(&'a str),
    Metrics(&'a str),
    Values(&'a str),
    Sql,
    /// The part of a statement after `FROM`.
    Rows(&'a str),
    Trace(u128),
}

impl Query<'_> {
    /// Returns the number of traces, spans or values in the answer.
    async fn ask(self, engine: &Engine, (start, end): (u64, u64)) -> u64 {
        let tenant = TenantId::single();
        let window = Some(Window { start_seconds: start as u32, end_seconds: end as u32 });
        match self {
            Self::Search(query) => {
                let request =
                    SearchRequest { query: query.into(), limit: 20, spans_per_spanset: 3, window };
                engine.search(&tenant, request, None).await.unwrap().traces.len() as u64
            }
            Self::Metrics(query) => {
                let intervals = Intervals::of_range(start * SECOND, end * SECOND, 600 * SECOND);
                let request = MetricsRequest::new(query, intervals.unwrap());
                let series = engine.metrics(&tenant, request, None).await.unwrap().series;
                series.iter().flat_map(|it| &it.samples).map(|sample| sample.value as u64).sum()
            }
            Self::Values(tag) => {
                let request = TagValuesRequest {
                    tag: tag.into(),
                    filter: None,
                    window,
                    ..Default::default()
                };
                engine.tag_values(&tenant, request, None).await.unwrap().values.len() as u64
            }
            Self::Sql | Self::Rows(_) => {
                let text = match self {
                    Self::Rows(from) => format!("SELECT span_id FROM {from}"),
                    _ => format!(
                        "SELECT span.order FROM spans WHERE start_time BETWEEN to_timestamp({start}) AND to_timestamp({end})"
                    ),
                };
                let rows = engine.prepare(&tenant, &text).await.unwrap().run(None).await.unwrap();
                let batches: Vec<_> = rows.batches.try_collect().await.unwrap();
                batches.iter().map(|batch| batch.num_rows() as u64).sum()
            }
            Self::Trace(id) => {
                let request = TraceRequest::whole(TraceId(id.to_be_bytes()));
                let trace = engine.trace_by_id(&tenant, request).await.unwrap();
                otlp::canonical(&trace.resource_spans().unwrap()).len() as u64
            }
        }
    }
}

/// The results, requests and memory of the first query of a process.
#[derive(Debug)]
struct Cost {
    found: u64,
    /// The requests for markers and root. The size of the root follows the number of days.
    view: Traffic,
    query: Traffic,
    memory_bytes: usize,
    /// The number of blocks of which an object was read.
    blocks: usize,
}

/// Runs on a runtime of its own, because a round of requests ends when the runtime is idle.
fn cost(store: Arc<dyn ObjectStore>, query: Query<'_>, seconds: (u64, u64)) -> Cost {
    let (recorded, folders) = (FaultyStore::new(store), Arc::new(Mutex::new(BTreeSet::new())));
    recorded.hold({
        let folders = folders.clone();
        move |_, path| {
            if let ["single-tenant", block, _] = path.split('/').collect::<Vec<_>>()[..] {
                folders.lock().unwrap().insert(block.to_owned());
            }
            false
        }
    });
    let counted = Arc::new(SlowStore::new(Arc::new(recorded), Delay::Rounds));
    let (store, catalog) = (counted.clone() as Arc<dyn ObjectStore>, new_catalog());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cost = runtime.block_on(async {
        let (poller, tenant) = (poller(&store, &catalog), TenantId::single());
        let (refreshed, view) = counted.during(poller.refresh(&tenant)).await;
        refreshed.unwrap();
        let settings = EngineSettings { partitions: 1, ..EngineSettings::default() };
        let engine = Engine::new(store, catalog, Arc::new(NoLiveSpans), settings);
        let (found, query) = counted.during(query.ask(&engine, seconds)).await;
        let blocks = folders.lock().unwrap().len();
        Cost { found, view, query, memory_bytes: engine.memory().peak(), blocks }
    });
    println!("{query:?}: {cost:?}");
    cost
}

/// Compares the cost of queries over the last hour in two stores.
fn assert_same_cost(small: &Arc<dyn ObjectStore>, large: &Arc<dyn ObjectStore>) {
    let rare = format!("{{ span.order = `{}-{TRACES}-1` }}", END - 1800);
    for (query, expected) in [
        (Query::Search("{ }"), 20),
        (Query::Search("{ name = `work` } > { span.order =~ `.*-7-2` }"), 1),
        (Query::Search(&rare), 1),
        (Query::Metrics("{ } | count_over_time() by (resource.service.name)"), 2 * TRACES),
        (Query::Metrics("{ span.order != nil } | count_over_time()"), 2 * TRACES),
        (Query::Values("resource.service.name"), 1),
        (Query::Sql, 2 * TRACES),
    ] {
        let [small, large] = [small, large].map(|store| cost(store.clone(), query, LAST_HOUR));
        assert_eq!([small.found, large.found], [expected; 2], "{query:?}");
        let figures = |cost: &Cost| {
            let requests = (cost.view.requests + cost.query.requests) as u64;
            [
                ("requests", requests),
                ("bytes", cost.query.bytes),
                ("memory", cost.memory_bytes as u64),
            ]
        };
        for ((what, small), (_, large)) in figures(&small).into_iter().zip(figures(&large)) {
            assert!(large * 5 <= small * 6, "{query:?}: {what}: {small} and {large}");
        }
    }
}

#[test]
fn ten_times_the_days_do_not_change_the_cost_of_an_hour() {
    let histories = [History::of_three_days(), History::of_thirty_days()];
    let [small, large] = histories.map(|history| history.store.clone() as Arc<dyn ObjectStore>);
    assert_same_cost(&small, &large);
}

#[test]
fn ten_times_the_tenants_do_not_change_the_cost_of_an_hour() {
    let history = History::of_three_days();
    let [small, large] = [200, 2000].map(|tenants| wait(history.with_tenants(tenants)));
    assert_same_cost(&small, &large);
}

#[test]
fn an_idle_tenant_costs_the_scheduler_no_request() {
    const CYCLE: Duration = Duration::from_secs(30);
    let requests = [20, 200].map(|tenants| {
        let at_once =
            Delay::Time { latency: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: 0 };
        let store = wait(History::of_three_days().with_tenants(tenants));
        let counted = Arc::new(SlowStore::new(store, at_once));
        let indexer = Indexer::new(counted.clone(), Habits::PLAIN);
        indexer.clock.set((END + 300) * SECOND);
        // The scheduler looks at each tenant after its start.
        (0..20).for_each(|_| wait(indexer.pass(CYCLE)));
        let cycles = (0..20).map(|_| wait(counted.during(indexer.pass(CYCLE))).1.requests);
        cycles.collect::<Vec<_>>()
    });
    assert_eq!(requests[0], requests[1]);
    assert!(requests[1].iter().all(|requests| *requests <= 3), "{requests:?}");
}

#[test]
fn a_trace_by_id_over_thirty_days_takes_250_requests_and_6_in_a_row() {
    let History { store, blocks } = History::of_thirty_days();
    let (oldest, newest) = (blocks[0], blocks[blocks.len() - 1]);
    // The first of these traces was patched, and the last one does not exist.
    for (block, number, spans) in [(oldest, 1, 3), (oldest, 2, 2), (newest, 2, 2), (7, 7, 0)] {
        let cost = cost(store.clone(), Query::Trace(trace_of(block, number)), ALL_DAYS);
        assert_eq!(cost.found, spans);
        assert!(cost.view.requests + cost.query.requests <= 250, "{cost:?}");
        assert!(cost.view.chain.len() + cost.query.chain.len() <= 6, "{cost:?}");
        assert!(cost.blocks as u64 <= spans, "{cost:?}");
    }
}

#[test]
fn a_rare_value_opens_only_the_block_that_has_it() {
    let History { store, blocks } = History::of_thirty_days();
    for (order, traces) in [(format!("{}-{TRACES}-1", blocks[5]), 1), ("none".to_owned(), 0)] {
        let query = format!("{{ span.order = `{order}` }}");
        let cost = cost(store.clone(), Query::Search(&query), ALL_DAYS);
        assert_eq!((cost.found, cost.blocks as u64), (traces, traces), "{cost:?}");
    }
}

/// Returns a store with a block for each of four error messages. The segments are merged, and a late
/// span has moved the failed trace of the second block to a patch.
async fn store_with_errors() -> Arc<InMemory> {
    let (store, tenant) = (Arc::new(InMemory::new()), TenantId::single());
    let indexer = Indexer::new(store.clone(), Habits::PLAIN);
    let messages = ["Deadlock detected", "connection refused", "quota 100% used", "status 503"];
    for (message, block) in messages.into_iter().zip(1u64..) {
        let span = |trace: u128, id: u64| {
            otlp::span(trace.to_be_bytes(), id, id - 1, "work", (FIRST_SECOND + 1) * SECOND, 1000)
        };
        let mut spans: Vec<_> = (1..=TRACES).map(|it| span(trace_of(block, it), 1)).collect();
        let failed = &mut spans[0];
        failed.status.get_or_insert_default().message = message.to_owned();
        failed.attributes.push(otlp::attribute("db.statement", otlp::text(message)));
        let attributes = vec![otlp::attribute("exception.message", otlp::text(message))];
        failed.events.push(Event { attributes, ..Event::default() });
        let trace_id = u128::from(0xab0 + block).to_be_bytes().to_vec();
        failed.links.push(Link { trace_id, span_id: vec![1; 8], ..Link::default() });
        spans.extend((block == 3).then(|| span(trace_of(2, 1), 2)));
        let set = {
            let (request, mut builder) = (otlp::request("shop", spans), SpanBuilder::default());
            skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
            builder.snapshot()
        };
        indexer.write(&tenant, BlockId::random(), set, ColumnPolicy::BLOCK).await;
        indexer.run_indexing(&tenant).await;
    }
    indexer.pass(48 * HOUR).await;
    assert!(indexer.manifest(&tenant).await.segments.iter().any(|it| it.segment_merges > 0));
    store
}

#[test]
fn a_substring_or_a_link_opens_only_the_blocks_that_have_it() {
    use Query::{Metrics, Rows, Search};
    let store = wait(store_with_errors());
    for (query, found, blocks_max) in [
        (Search("{ event.exception.message =~ `.*out of memory.*` }"), 0, 0),
        (Search("{ event.exception.message =~ `(?i).*DEADLOCK.*` }"), 1, 1),
        (Search("{ event.exception.message =~ `.*refused` }"), 1, 2),
        (Search("{ event.exception.message !~ `.*refused` }"), 3, 5),
        (Search("{ .db.statement =~ `.*(detected|quota).*` && name = `work` }"), 2, 2),
        (Search("{ statusMessage = `status 503` || link:traceID = `0AB1` }"), 2, 2),
        (Search("{ statusMessage =~ `status 504.*` }"), 0, 0),
        (Search("{ statusMessage =~ `.*(detected|503)` }"), 2, 5),
        (Search("{ link:traceID = `ab2` }"), 1, 2),
        (Search("{ link:traceID = `ab9` }"), 0, 0),
        (Metrics("{ statusMessage =~ `quota.*` } | count_over_time()"), 1, 1),
        (Rows(r#"events WHERE "event.exception.message" ILIKE '%DEAD_OCK%'"#), 1, 1),
        (Rows(r#"spans WHERE "span.db.statement" LIKE '%100\% used'"#), 1, 1),
        (Rows(r#"spans WHERE "span.db.statement" NOT LIKE '%quota%'"#), 3, 5),
        (Rows("spans WHERE contains(status_message, 'out of memory')"), 0, 0),
        (Rows("links WHERE linked_trace_id = '00000000000000000000000000000ab4'"), 1, 1),
    ] {
        let cost = cost(store.clone(), query, (FIRST_SECOND, FIRST_SECOND + 3600));
        assert!(cost.found == found && cost.blocks <= blocks_max, "{query:?}: {cost:?}");
    }
}

#[test]
fn a_search_with_a_limit_opens_only_the_first_scan_batch() {
    let History { store, blocks } = History::of_thirty_days();
    assert!(blocks.len() > 120);
    let cost = cost(store.clone(), Query::Search("{ }"), ALL_DAYS);
    assert!(cost.found == 20 && cost.blocks <= 40, "{cost:?}");
}

#[test]
fn names_and_counts_over_thirty_days_come_from_the_segments() {
    let History { store, blocks } = History::of_thirty_days();
    let spans = blocks.len() as u64 * (2 * TRACES + 1) - 1;
    for (query, expected) in [
        (Query::Values("resource.service.name"), 1),
        (Query::Metrics("{ } | count_over_time() by (resource.service.name)"), spans),
    ] {
        let cost = cost(store.clone(), query, ALL_DAYS);
        assert_eq!(cost.found, expected, "{query:?}");
        // Only the hours at the edges of the window are read from blocks.
        assert!(cost.blocks <= 4, "{query:?}: {cost:?}");
    }
}

#[test]
fn a_count_from_rollup_tables_takes_two_round_trips() {
    let store = Arc::new(InMemory::new());
    let tenant = TenantId::single();
    let indexer = Indexer::new(store.clone(), Habits::TINY);
    wait(async {
        let spans = spans_of(FIRST_SECOND + 901, None);
        indexer.write(&tenant, BlockId::random(), spans, ColumnPolicy::BLOCK).await;
        indexer.run_indexing(&tenant).await;
    });
    let query = Query::Metrics("{ } | count_over_time() by (resource.service.name)");
    let cost = cost(store, query, (FIRST_SECOND, FIRST_SECOND + 3600));
    assert_eq!((cost.found, cost.blocks), (2 * TRACES, 0), "{cost:?}");
    // The block list with the directory of the tables, and then their chunks.
    assert_eq!(cost.query.chain.len(), 2, "{cost:?}");
}

#[test]
fn four_workers_share_a_scan_of_everything_evenly() {
    let (store, tenant) = (Arc::new(InMemory::new()), TenantId::single());
    let indexer = Indexer::new(store.clone(), Habits::PLAIN);
    let (mut before, mut spans) = (None, 0);
    wait(async {
        // A busy tenant has this many blocks in five minutes.
        for blocks in [17, 15, 19, 16, 18, 17] {
            for _ in 0..blocks {
                indexer.clock.advance(Duration::from_secs(17));
                let block = indexer.clock.now_unix_nano() / SECOND;
                let set = spans_of(block, before);
                spans += 2 * TRACES + u64::from(before.replace(block).is_some());
                indexer.write(&tenant, BlockId::random(), set, ColumnPolicy::BLOCK).await;
            }
            indexer.run_indexing(&tenant).await;
        }
        let (settings, live) = (EngineSettings::default(), vec![Vec::new(); 4]);
        let cluster = TestCluster::over(store.clone(), store, settings, live, Vec::new()).await;
        cluster.refresh().await;
        let before = cluster.bytes_read();
        let intervals = Intervals::of_instant(FIRST_SECOND * SECOND, END * SECOND).unwrap();
        let request = MetricsRequest::new("{ span.order != nil } | count_over_time()", intervals);
        let series = cluster.metrics(&tenant, request, None).await.unwrap().series;
        assert_eq!(series[0].samples[0].value, spans as f64);
        let read: Vec<u64> =
            cluster.bytes_read().iter().zip(before).map(|(after, before)| after - before).collect();
        let (coordinator, workers) = read.split_first().unwrap();
        let all: u64 = workers.iter().sum();
        let even = all / 4;
        assert!(workers.iter().all(|bytes| bytes.abs_diff(even) * 4 <= even), "{read:?}");
        assert!(coordinator * 10 <= all, "the coordinator reads no spans: {read:?}");
    });
}
