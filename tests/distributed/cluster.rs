//! A coordinator and three workers over real sockets, each worker with live spans of its own, all
//! over one store. The answers are those of one process with the same spans, and a query that is
//! dropped leaves nothing running.
//!
//! | module | tests |
//! |---|---|
//! | `changes` | queries while spans become blocks, and while workers die or hang |
//! | `metrics` | TraceQL metrics |
//! | `plans` | plans that are divided between the workers |
//! | `sql` | SQL statements |
//! | `transfers` | the columns of live spans that are sent and merged |

mod changes;
mod metrics;
mod plans;
mod sql;
mod transfers;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use datafusion::{
    arrow::{
        array::{AsArray, RecordBatch},
        compute::SortOptions,
        datatypes::Int64Type,
    },
    functions_aggregate::count::count_udaf,
    physical_expr::{
        LexOrdering, Partitioning, PhysicalExpr, PhysicalSortExpr, aggregate::AggregateExprBuilder,
        expressions,
    },
    physical_plan::{
        ExecutionPlan,
        aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy},
        coalesce_partitions::CoalescePartitionsExec,
        displayable,
        limit::GlobalLimitExec,
        repartition::RepartitionExec,
        sorts::{sort::SortExec, sort_preserving_merge::SortPreservingMergeExec},
        union::UnionExec,
    },
};
use object_store::{ObjectStore, memory::InMemory};
use prometheus::Registry;
use prost::Message;
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
    time::{Window, intervals::Intervals},
};
use skein_catalog::{
    BlockMeta, Catalog,
    meta::{mark_compacted, write_meta},
};
use skein_engine::{
    plan::{
        scan::SourceScanExec,
        spanset_scan::{ScanLimits, SpansetWork},
    },
    service::{
        SqlService,
        engine::{Engine, EngineSettings},
    },
};
use skein_flight::{
    cluster::{coordinator::Coordinator, messages::IDS_PER_MESSAGE, worker::WorkerNode},
    metrics::{CoordinatorMetrics, WorkerMetrics},
};
use skein_proto::{
    otlp::{
        common::v1::{AnyValue, any_value::Value},
        resource::v1::Resource,
        trace::v1::{ResourceSpans, ScopeSpans, Span, Status, TracesData},
    },
    tempo::{TimeSeries, TraceSearchMetadata},
};
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, SearchRequest, SearchResult, TagNames,
    TagNamesRequest, TagValues, TagValuesRequest, TraceRequest, TraceResult, progress::Progress,
};
use skein_source::live::{LiveHeadBlock, LiveSpans};
use skein_spans::{
    BlockId, TraceId,
    builder::SpanBuilder,
    payload::Payload,
    set::SpanSet,
    sink::{PushSummary, SpanMetrics, TraceSink},
};
use skein_store::{MeteredStore, StoreMetrics};
use skein_testkit::{
    effort::in_turns,
    faults::{FaultyStore, Request},
    otlp::attribute,
    sources::TestLive,
    world::{new_catalog, put_spans},
};
use skein_traceql::QueryBody;
use skein_wire::peers::Peers;
use tokio::{net::TcpListener, runtime::Runtime};

use crate::{storage::indexing::indexer::poller, support::ports::locked_listener};

/// A deadline for what must happen soon.
const SOON: Duration = Duration::from_secs(30);
const SECOND: u64 = 1_000_000_000;

/// A worker on a runtime of its own, so that it can die with all its connections.
struct Node {
    url: Arc<str>,
    live: Arc<TestLive>,
    catalog: Arc<Catalog>,
    registry: Registry,
    reads: StoreMetrics,
    runtime: Option<Runtime>,
}

impl Node {
    /// Returns how often it was asked for spans.
    fn fetches(&self) -> u64 {
        self.answers("skein.traces")
    }

    fn answers(&self, action: &str) -> u64 {
        let families = self.registry.gather();
        let answers =
            families.iter().filter(|family| family.name() == "skein_worker_live_answers_total");
        let of_action = |metric: &&prometheus::proto::Metric| {
            metric.get_label().iter().any(|label| label.value() == action)
        };
        let metrics = answers.flat_map(|family| family.get_metric());
        metrics.filter(of_action).map(|metric| metric.get_counter().get_value() as u64).sum()
    }

    fn die(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.die();
    }
}

/// Gives the live spans of a worker the name of a log.
struct NamedLog(String);

#[async_trait]
impl TraceSink for NamedLog {
    async fn push(&self, _: &TenantId, _: Payload, _: SpanMetrics) -> Result<PushSummary> {
        panic!("these workers get no pushes")
    }
}

impl skein_wire::push::LogHolder for NamedLog {
    fn logs(&self, _: Option<&TenantId>) -> Vec<String> {
        vec![self.0.clone()]
    }
}

/// A coordinator and its workers. Answers queries as one process does, on the runtime on which it
/// was started.
pub struct TestCluster {
    coordinator: Arc<Coordinator>,
    catalog: Arc<Catalog>,
    nodes: Vec<Node>,
    store: Arc<dyn ObjectStore>,
    /// Counts the requests of the coordinator to the store.
    reads: StoreMetrics,
    /// When a worker dies, a worker of another test must not get its port and answer for it.
    _port_locks: Vec<File>,
}

fn catalog() -> Arc<Catalog> {
    new_catalog()
}

/// Returns `store` with a counter for the bytes that are read through it.
fn metered(store: &Arc<dyn ObjectStore>) -> (Arc<dyn ObjectStore>, StoreMetrics) {
    let metrics = StoreMetrics::new(&Registry::new()).unwrap();
    (Arc::new(MeteredStore::local(store.clone(), metrics.clone())), metrics)
}

fn settings() -> EngineSettings {
    EngineSettings { partitions: 2, ..EngineSettings::default() }
}

/// Writes a block with its meta and adds it to `catalogs`.
async fn add_block(
    store: &dyn ObjectStore,
    id: BlockId,
    set: SpanSet,
    catalogs: &[Arc<Catalog>],
) -> BlockMeta {
    add_block_for(store, id, set, Vec::new(), catalogs).await
}

/// Adds a block that replaces others.
async fn add_block_for(
    store: &dyn ObjectStore,
    id: BlockId,
    set: SpanSet,
    replaces: Vec<BlockId>,
    catalogs: &[Arc<Catalog>],
) -> BlockMeta {
    let mut meta = put_spans(store, &TenantId::single(), id, set).await;
    meta.replaces = replaces;
    write_meta(store, &meta).await.unwrap();
    catalogs.iter().for_each(|catalog| catalog.add_block(meta.clone()));
    meta
}

impl TestCluster {
    /// Starts a cluster with one worker for each entry of `live`, which has its live spans, over a
    /// store with `blocks`. There is a single tenant.
    pub async fn start(live: Vec<SpanSet>, blocks: Vec<SpanSet>) -> Arc<Self> {
        Arc::new(Self::start_with(settings(), live, blocks).await)
    }

    /// Returns the service that runs SQL on this cluster.
    pub fn sql(&self) -> &dyn SqlService {
        &*self.coordinator
    }

    /// Lets all processes read the markers and the root in the store.
    pub async fn refresh(&self) {
        for catalog in self.nodes.iter().map(|node| &node.catalog).chain([&self.catalog]) {
            poller(&self.store, catalog).refresh(&TenantId::single()).await.unwrap();
        }
    }

    /// Returns the live spans of a worker.
    pub fn live(&self, worker: usize) -> &TestLive {
        &self.nodes[worker].live
    }

    /// Returns the bytes that each process has read from the store, the coordinator first.
    pub fn bytes_read(&self) -> Vec<u64> {
        let workers = self.nodes.iter().map(|node| &node.reads);
        [&self.reads].into_iter().chain(workers).map(StoreMetrics::read_bytes).collect()
    }

    async fn start_with(
        settings: EngineSettings,
        live: Vec<SpanSet>,
        blocks: Vec<SpanSet>,
    ) -> Self {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let live = live.into_iter().map(|set| vec![set]).collect();
        Self::over(store.clone(), store, settings, live, blocks).await
    }

    /// Starts a cluster whose workers keep no version of their live spans for later questions.
    async fn start_without_cache() -> Self {
        let settings = EngineSettings { memory_source_bytes: 0, ..settings() };
        Self::start_with(settings, live(), blocks()).await
    }

    /// Adds a new trace of one span to the live spans of the second worker.
    fn add_live_trace(&self) {
        let node = &self.nodes[1];
        let mut live = node.live.live(&TenantId::single());
        live[0].set = set_of(
            all_spans()
                .filter(|&(trace, span)| places(trace, span).contains(&Place::Live(1)))
                .chain([(TRACES + 1, 1)]),
        );
        node.live.replace(live);
    }

    /// Starts a cluster with any number of head blocks per worker. Workers read through
    /// `worker_store`.
    pub async fn over(
        store: Arc<dyn ObjectStore>,
        worker_store: Arc<dyn ObjectStore>,
        settings: EngineSettings,
        live: Vec<Vec<SpanSet>>,
        blocks: Vec<SpanSet>,
    ) -> Self {
        let (listeners, locks): (Vec<_>, Vec<_>) =
            live.iter().map(|_| locked_listener(Ipv4Addr::LOCALHOST)).unzip();
        let urls: Vec<Arc<str>> = listeners
            .iter()
            .map(|listener| format!("http://{}", listener.local_addr().unwrap()).into())
            .collect();
        let workers = Arc::new(urls.clone());
        let nodes: Vec<Node> = listeners
            .into_iter()
            .zip(&urls)
            .zip(live)
            .map(|((listener, url), sets)| {
                let runtime = tokio::runtime::Builder::new_multi_thread()
                    .worker_threads(1)
                    .enable_all()
                    .build()
                    .unwrap();
                let (live, catalog) = (TestLive::of(sets), catalog());
                let (store, reads) = metered(&worker_store);
                let engine = Arc::new(Engine::new(store, catalog.clone(), live.clone(), settings));
                let registry = Registry::new();
                let node = WorkerNode::new(
                    engine,
                    url,
                    workers.clone(),
                    Peers::default(),
                    WorkerMetrics::new(&registry).unwrap(),
                )
                .unwrap()
                .with_holder(Arc::new(NamedLog(url.to_string())));
                listener.set_nonblocking(true).unwrap();
                runtime.spawn(async move {
                    node.serve(TcpListener::from_std(listener).unwrap(), std::future::pending())
                        .await
                });
                Node { url: url.clone(), live, catalog, registry, reads, runtime: Some(runtime) }
            })
            .collect();
        let own = catalog();
        let mut catalogs: Vec<Arc<Catalog>> =
            nodes.iter().map(|node| node.catalog.clone()).collect();
        catalogs.push(own.clone());
        for set in blocks {
            add_block(&*store, BlockId::random(), set, &catalogs).await;
        }
        let (metered_store, reads) = metered(&store);
        let engine = Arc::new(Engine::new(
            metered_store,
            own.clone(),
            Arc::new(skein_source::live::NoLiveSpans),
            settings,
        ));
        let metrics = CoordinatorMetrics::new(&Registry::new()).unwrap();
        Self {
            coordinator: Arc::new(Coordinator::new(engine, workers, Peers::default(), metrics)),
            catalog: own,
            nodes,
            store,
            reads,
            _port_locks: locks,
        }
    }
}

#[async_trait]
impl QueryService for TestCluster {
    async fn trace_by_id(&self, tenant: &TenantId, request: TraceRequest) -> Result<TraceResult> {
        self.coordinator.trace_by_id(tenant, request).await
    }

    async fn search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult> {
        self.coordinator.search(tenant, request, progress).await
    }

    async fn explain_search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String> {
        self.coordinator.explain_search(tenant, request, analyze).await
    }

    async fn metrics_of_tenants(
        &self,
        tenants: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        self.coordinator.metrics_of_tenants(tenants, request, progress).await
    }

    async fn tag_names(
        &self,
        tenant: &TenantId,
        request: TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        self.coordinator.tag_names(tenant, request, progress).await
    }

    async fn tag_values(
        &self,
        tenant: &TenantId,
        request: TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        self.coordinator.tag_values(tenant, request, progress).await
    }
}

/// Returns the engine of a single process with the same live spans, one head block per set, and the
/// same blocks.
async fn one_process(live: Vec<SpanSet>, blocks: Vec<SpanSet>) -> Engine {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let catalog = catalog();
    for set in blocks {
        add_block(&*store, BlockId::random(), set, std::slice::from_ref(&catalog)).await;
    }
    Engine::new(store, catalog, TestLive::of(live), settings())
}

/// Leaves out the store traffic, which grows with the processes that open a block.
fn of_scans(stats: skein_query::ScanStats) -> skein_query::ScanStats {
    skein_query::ScanStats { store_bytes: 0, store_requests: 0, ..stats }
}

const TRACES: u64 = 60;
const SPANS: u64 = 5;

/// The places of spans: live on one of three workers, or in one of two blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Live(usize),
    Block(usize),
}

/// Returns the places of a span. If there are two, the span is stored twice.
fn places(trace: u64, span: u64) -> Vec<Place> {
    let early = span <= 2;
    match trace % 8 {
        0 => vec![Place::Live(0)],
        1 => vec![Place::Live(1)],
        2 => vec![Place::Block(0)],
        3 => vec![Place::Live(if early { 0 } else { 2 })],
        4 => vec![if early { Place::Block(1) } else { Place::Live(1) }],
        5 if early => vec![Place::Live(2), Place::Live(0)],
        5 => vec![Place::Live(2)],
        6 => vec![Place::Block(usize::from(early))],
        _ if early => vec![Place::Block(0), Place::Live(2)],
        _ => vec![Place::Live(2)],
    }
}

fn is_split(trace: u64) -> bool {
    let places: Vec<Place> = (1..=SPANS).flat_map(|span| places(trace, span)).collect();
    places.iter().any(|place| *place != places[0])
}

/// Span 1 is the root, 2 and 3 its children, 4 and 5 the children of 3.
fn span(trace: u64, span: u64) -> ResourceSpans {
    let start = (1000 + trace * 10) * SECOND + span * 1_000_000;
    let parent = [0, 1, 1, 3, 3][span as usize - 1];
    let name = ["root", "auth", "work", "leaf", "leaf"][span as usize - 1];
    let service = ["shop", "auth", "shop", "store", "store"][span as usize - 1];
    let attributes = vec![
        attribute(
            "http.status_code",
            Value::IntValue(if (trace + span).is_multiple_of(7) { 500 } else { 200 }),
        ),
        attribute(
            "region",
            Value::StringValue(["north", "south", "west"][(trace % 3) as usize].into()),
        ),
    ];
    let otlp = Span {
        trace_id: u128::from(trace).to_be_bytes().to_vec(),
        span_id: span.to_be_bytes().to_vec(),
        parent_span_id: if parent == 0 { Vec::new() } else { u64::to_be_bytes(parent).to_vec() },
        name: name.into(),
        start_time_unix_nano: start,
        end_time_unix_nano: start + trace * span * 1_000_000,
        status: Some(Status {
            code: if (trace * span).is_multiple_of(11) { 2 } else { 0 },
            message: String::new(),
        }),
        attributes,
        ..Span::default()
    };
    let resource = Resource {
        attributes: vec![attribute("service.name", Value::StringValue(service.into()))],
        ..Resource::default()
    };
    let scope_spans = vec![ScopeSpans { spans: vec![otlp], ..ScopeSpans::default() }];
    ResourceSpans { resource: Some(resource), scope_spans, ..ResourceSpans::default() }
}

fn set_of(spans: impl IntoIterator<Item = (u64, u64)>) -> SpanSet {
    set_with(spans.into_iter().map(|(trace, number)| span(trace, number)).collect())
}

fn set_with(resource_spans: Vec<ResourceSpans>) -> SpanSet {
    let mut builder = SpanBuilder::default();
    skein_spans::otlp::decode::decode(&TracesData { resource_spans }.encode_to_vec(), &mut builder)
        .unwrap();
    builder.snapshot()
}

fn all_spans() -> impl Iterator<Item = (u64, u64)> {
    (1..=TRACES).flat_map(|trace| (1..=SPANS).map(move |span| (trace, span)))
}

fn at(place: Place) -> SpanSet {
    set_of(all_spans().filter(|&(trace, span)| places(trace, span).contains(&place)))
}

fn live() -> Vec<SpanSet> {
    (0..3).map(|worker| at(Place::Live(worker))).collect()
}

fn blocks() -> Vec<SpanSet> {
    (0..2).map(|block| at(Place::Block(block))).collect()
}

fn request(query: &str, limit: usize, window: Option<(u32, u32)>) -> SearchRequest {
    let window = window.map(|(start_seconds, end_seconds)| Window { start_seconds, end_seconds });
    SearchRequest { query: query.into(), limit, spans_per_spanset: 3, window }
}

async fn search(
    queries: &dyn QueryService,
    query: &str,
    limit: usize,
    window: Option<(u32, u32)>,
) -> Vec<TraceSearchMetadata> {
    let result = queries.search(&TenantId::single(), request(query, limit, window), None).await;
    result.unwrap_or_else(|error| panic!("{query}: {error}")).traces
}

/// Queries of every kind, each with a match among traces that lie in one place and among those that
/// lie in several.
const QUERIES: [&str; 22] = [
    "{ }",
    "{ name = `leaf` }",
    "{ span.http.status_code >= 500 }",
    "{ resource.service.name = `store` && status = error }",
    "{ .region = `north` || duration > 100ms }",
    "{ name = `auth` } && { status = error }",
    "{ name = `nothing` } || { name = `work` && .region != `west` }",
    "{ name = `root` } >> { status = error }",
    "{ name = `work` } > { name = `leaf` && span.http.status_code = 500 }",
    "{ name = `leaf` } << { name = `root` }",
    "{ name = `leaf` } < { resource.service.name = `shop` }",
    "{ name = `auth` } ~ { name = `work` }",
    "{ status = error } !>> { name = `leaf` }",
    "{ } | count() = 5",
    "{ status = error } | count() > 1",
    "{ } | avg(duration) > 90ms",
    "{ name = `leaf` } | max(duration) > 200ms",
    "{ } | by(resource.service.name) | count() > 1",
    "{ status = error } | select(span.region, resource.service.name)",
    "{ traceDuration > 150ms && rootName = `root` }",
    "{ nestedSetParent < 0 && rootServiceName = `shop` }",
    "{ span:childCount > 1 }",
];

#[tokio::test]
async fn a_cluster_answers_as_one_process_does() {
    let (cluster, one) =
        (TestCluster::start(live(), blocks()).await, one_process(live(), blocks()).await);
    let mut answered = 0;
    let narrowed = [(3, None), (1000, Some((1100, 1300))), (7, Some((1205, 1205)))];
    for (turn, query) in QUERIES.into_iter().enumerate() {
        for (limit, window) in [(1000, None)].into_iter().chain(in_turns(narrowed, turn, 3)) {
            let (ours, expected) = (
                search(&*cluster, query, limit, window).await,
                search(&one, query, limit, window).await,
            );
            assert_eq!(ours, expected, "{query}, limit {limit}, window {window:?}");
            answered += ours.len();
        }
    }
    assert!(answered > 500, "the queries find {answered} traces: too few to show much");
    assert_eq!(
        search(&*cluster, "{ } | count() = 5", 1000, None).await.len(),
        TRACES as usize,
        "every trace is whole"
    );
}

#[tokio::test]
async fn memory_that_a_worker_lacks_is_refused_in_its_name() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let settings = EngineSettings { query_memory_bytes: 1, ..settings() };
    let live = (0..3)
        .map(|worker| vec![set_of(all_spans().filter(|(trace, _)| trace % 3 == worker))])
        .collect();
    let cluster = TestCluster::over(store.clone(), store, settings, live, Vec::new()).await;
    let refused = |error: skein_base::error::Error, holder: &str| {
        let text = error.to_string();
        assert_eq!(error.kind(), ErrorKind::Exhausted, "{text}");
        for part in ["worker http://127.0.0.1:", holder, "query_frontend.max_memory_bytes"] {
            assert!(text.contains(part), "{text} lacks {part}");
        }
    };
    let tenant = TenantId::single();
    refused(
        cluster.search(&tenant, request("{ name = `leaf` }", 10, None), None).await.unwrap_err(),
        "columns of a row group",
    );
    refused(
        cluster
            .trace_by_id(&tenant, TraceRequest::whole(TraceId(1u128.to_be_bytes())))
            .await
            .unwrap_err(),
        "the live spans of a trace",
    );
    let intervals = Intervals::of_instant(999 * SECOND, 2000 * SECOND).unwrap();
    let metrics = MetricsRequest::new("{ } | rate()", intervals);
    refused(cluster.metrics(&tenant, metrics, None).await.unwrap_err(), "columns of a row group");
}

#[tokio::test]
async fn search_costs_equal_those_of_one_process() {
    let (cluster, one) =
        (TestCluster::start(live(), blocks()).await, one_process(live(), blocks()).await);
    for query in
        ["{ }", "{ span.http.status_code >= 500 }", "{ name = `work` } > { name = `leaf` }"]
    {
        let stats = async |queries: &dyn QueryService| {
            queries
                .search(&TenantId::single(), request(query, 1000, None), None)
                .await
                .unwrap()
                .stats
        };
        let (ours, expected) = (stats(&*cluster).await, stats(&one).await);
        assert_eq!(of_scans(ours), of_scans(expected), "{query}");
        assert_eq!(ours.blocks, 2);
    }
}

#[tokio::test]
async fn metrics_equal_those_of_one_process_and_count_each_span_once() {
    let (cluster, one) =
        (TestCluster::start(live(), blocks()).await, one_process(live(), blocks()).await);
    let whole = Intervals::of_instant(999 * SECOND, 2000 * SECOND).unwrap();
    let steps = Intervals::of_range(1000 * SECOND, 2000 * SECOND, 60 * SECOND).unwrap();
    let series = async |queries: &dyn QueryService, query: &str, intervals: Intervals| {
        let request = MetricsRequest { exemplars: 100, ..MetricsRequest::new(query, intervals) };
        queries
            .metrics(&TenantId::single(), request, None)
            .await
            .unwrap_or_else(|error| panic!("{query}: {error}"))
            .series
    };
    for query in [
        "{ } | count_over_time()",
        "{ } | rate() by (resource.service.name, name)",
        "{ name = `root` } >> { status = error } | count_over_time() by (span.region)",
        "{ } | avg_over_time(duration) by (name)",
        "{ } | sum_over_time(span.http.status_code)",
        "{ } | quantile_over_time(duration, .5, .9) by (name)",
        "{ } | histogram_over_time(duration)",
        "{ } | compare({ status = error })",
        "{ } | count_over_time() by (name) | topk(2)",
        "({ status = error } | rate()) / ({ } | rate())",
    ] {
        for intervals in [whole, steps] {
            let (ours, expected) =
                (series(&*cluster, query, intervals).await, series(&one, query, intervals).await);
            assert_eq!(ours, expected, "{query}");
            assert!(!ours.is_empty(), "{query}");
        }
    }
    let total = |series: Vec<TimeSeries>| {
        series.iter().flat_map(|series| &series.samples).map(|sample| sample.value).sum::<f64>()
    };
    for intervals in [whole, steps] {
        let counted =
            total(series(&*cluster, "{ } | count_over_time() by (name)", intervals).await);
        assert_eq!(counted, (TRACES * SPANS) as f64, "each span once, over all and step by step");
    }
}

#[tokio::test]
async fn traces_names_and_values_equal_those_of_one_process() {
    let (cluster, one) =
        (TestCluster::start(live(), blocks()).await, one_process(live(), blocks()).await);
    let tenant = TenantId::single();
    for trace in 0..=TRACES + 1 {
        let id = TraceId(u128::from(trace).to_be_bytes());
        let spans = async |queries: &dyn QueryService| {
            queries
                .trace_by_id(&tenant, TraceRequest::whole(id))
                .await
                .unwrap()
                .resource_spans()
                .unwrap()
        };
        let (ours, expected) = (spans(&*cluster).await, spans(&one).await);
        assert_eq!(ours, expected, "trace {trace}");
        assert_eq!(ours.is_empty(), trace == 0 || trace > TRACES);
    }
    for filter in [None, Some("{ name = `leaf` }".to_owned())] {
        let names = TagNamesRequest { filter: filter.clone(), ..TagNamesRequest::default() };
        let ours = cluster.tag_names(&tenant, names.clone(), None).await.unwrap().scopes;
        assert_eq!(ours, one.tag_names(&tenant, names, None).await.unwrap().scopes);
        assert!(!ours.is_empty());
        for tag in
            ["name", "span.region", "resource.service.name", "span.http.status_code", "status"]
        {
            let values = TagValuesRequest {
                tag: tag.into(),
                filter: filter.clone(),
                window: None,
                ..Default::default()
            };
            let ours = cluster.tag_values(&tenant, values.clone(), None).await.unwrap().values;
            assert_eq!(ours, one.tag_values(&tenant, values, None).await.unwrap().values, "{tag}");
            assert!(!ours.is_empty(), "{tag}");
        }
    }
}

#[tokio::test]
async fn a_cluster_of_one_worker_and_an_empty_one_answer() {
    let everything = || vec![set_of(all_spans())];
    let cluster = TestCluster::start(everything(), Vec::new()).await;
    assert_eq!(search(&*cluster, "{ name = `leaf` }", 1000, None).await.len(), TRACES as usize);
    let cluster = TestCluster::start(vec![set_of([])], everything()).await;
    assert_eq!(search(&*cluster, "{ name = `leaf` }", 1000, None).await.len(), TRACES as usize);
    let cluster = TestCluster::start(vec![set_of([]), set_of([])], Vec::new()).await;
    assert_eq!(search(&*cluster, "{ }", 1000, None).await, []);
    let everything_twice =
        TestCluster::start([everything(), everything()].concat(), everything()).await;
    let one = one_process(everything(), Vec::new()).await;
    let query = "{ } | count() = 5";
    assert_eq!(
        search(&*everything_twice, query, 1000, None).await,
        search(&one, query, 1000, None).await
    );
}

#[tokio::test]
async fn a_wrong_query_is_the_users_mistake() {
    let cluster = TestCluster::start(live(), blocks()).await;
    let error = cluster
        .search(&TenantId::single(), request("{ name = }", 1, None), None)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    let values =
        TagValuesRequest { tag: "{".into(), filter: None, window: None, ..Default::default() };
    assert_eq!(
        cluster.tag_values(&TenantId::single(), values, None).await.unwrap_err().kind(),
        ErrorKind::Invalid
    );
}

/// Returns a connection to `store` whose reads of data files never end.
fn stuck_store(store: &Arc<dyn ObjectStore>) -> Arc<FaultyStore> {
    let stuck = FaultyStore::new(store.clone());
    stuck.hold(|request, _| request == Request::GetRanges);
    Arc::new(stuck)
}

/// Waits until `condition` holds, at most [`SOON`].
async fn until(what: &str, condition: impl Fn() -> bool) {
    let met = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, met).await.unwrap_or_else(|_| panic!("{what} did not happen"));
}

#[tokio::test]
async fn dropping_a_search_stops_the_workers() {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let stuck = stuck_store(&store);
    let whole_blocks = (0..6u64)
        .map(|block| set_of(all_spans().filter(|&(trace, _)| trace % 6 == block)))
        .collect();
    let cluster = Arc::new(
        TestCluster::over(
            store,
            stuck.clone(),
            settings(),
            vec![Vec::new(), Vec::new(), Vec::new()],
            whole_blocks,
        )
        .await,
    );
    let searching = tokio::spawn({
        let cluster = cluster.clone();
        async move {
            cluster
                .search(&TenantId::single(), request("{ name = `leaf` }", 10, None), None)
                .await
                .map(|result| result.traces.len())
        }
    });
    until("reading on all workers", || stuck.waiting() >= 3).await;
    searching.abort();
    assert!(searching.await.unwrap_err().is_cancelled());
    until("the end of all reads", || stuck.waiting() == 0).await;
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[tokio::test]
    async fn lists_and_traces_beyond_one_message_are_whole() {
        let most = u64::try_from(IDS_PER_MESSAGE).unwrap() + 500;
        let set = |traces: u64| set_of((1..=traces).map(|trace| (trace, 1)));
        let cluster =
            TestCluster::start(vec![set(most + 3000), set(most), set_of([])], Vec::new()).await;
        let result = cluster
            .search(&TenantId::single(), request("{ } | count() = 1", usize::MAX, None), None)
            .await
            .unwrap();
        let found: BTreeSet<String> =
            result.traces.iter().map(|trace| trace.trace_id.clone()).collect();
        assert_eq!((found.len() as u64, result.traces.len() as u64), (most + 3000, most + 3000));
        // The worker that merges the traces does not fetch its own spans.
        let fetches: Vec<u64> = cluster.nodes.iter().map(Node::fetches).collect();
        assert!([[2, 2, 0], [0, 2, 0], [2, 0, 0]].iter().any(|it| fetches == it), "{fetches:?}");
    }
}
