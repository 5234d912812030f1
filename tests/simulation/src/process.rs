//! A Skein process with its WAL in the object store, assembled as `server/src/roles/` does. It has a
//! runtime of its own, so dropping it kills all its tasks at once.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use object_store::ObjectStore;
use parking_lot::Mutex;
use prometheus::Registry;
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{Catalog, poll::Poller};
use skein_compact::{
    CompactionMetrics, CompactionSettings, Processes, Scheduler, SchedulerParts, TenantCompaction,
    TenantCompactions, Worker,
    cluster::WorkerMetrics,
    holds::Rule,
    jobs::{JobLimits, JobRunner, TableLimits},
};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_ingest::{
    cluster_ingester::Neighbours,
    cluster_ingester::{Alone, ClusterIngester, HolderSettings, MakeIngester},
    erasure_filter::ErasureFilter,
    ingester::{Ingester, IngesterSettings},
    ingester_metrics::IngesterMetrics,
    log::{objects::ObjectLogSettings, owner::WalHolder},
    metrics::Metrics,
};
use skein_source::live::LiveSpans;
use skein_spans::sink::TraceSink;
use skein_store::{Backend, StorageSettings};
use skein_testkit::world::new_catalog;
use tokio::{
    runtime::{Builder, Runtime},
    sync::watch,
    task::AbortHandle,
    time::timeout,
};

use crate::{store::Bucket, time::Time};

/// The settings of the next process.
#[derive(Clone)]
pub struct Settings {
    pub compaction: CompactionSettings,
    pub overrides: Arc<Overrides>,
    pub has_compactor: bool,
    /// Decides what the scheduler may destroy.
    pub rule: Rule,
    pub block_spans: usize,
    /// A split trace with more spans is oversized.
    pub whole_spans_max: u64,
    /// If false, the engine reads as it does from a local disk.
    pub is_store_slow: bool,
}

/// The overrides file, which a running process reloads.
#[derive(Default)]
pub struct Overrides(pub Mutex<BTreeMap<TenantId, TenantCompaction>>);

impl TenantCompactions for Overrides {
    fn compaction(&self, tenant: &TenantId) -> TenantCompaction {
        self.0.lock().get(tenant).cloned().unwrap_or_default()
    }
}

/// An engine and its view of the store.
#[derive(Clone)]
pub struct Reader {
    pub engine: Arc<Engine>,
    pub catalog: Arc<Catalog>,
    pub poller: Arc<Poller>,
}

fn storage_settings() -> StorageSettings {
    StorageSettings { backend: Backend::S3, ..StorageSettings::default() }
}

pub fn catalog_of(store: &Arc<dyn ObjectStore>) -> (Arc<Catalog>, Arc<Poller>) {
    let catalog = new_catalog();
    (
        catalog.clone(),
        Arc::new(
            Poller::new(store.clone(), catalog, &storage_settings())
                .screening(skein_compact::ids::READER),
        ),
    )
}

impl Reader {
    /// Returns a reader with empty caches.
    pub fn cold(
        store: Arc<dyn ObjectStore>,
        live: Arc<dyn LiveSpans>,
        settings: &Settings,
    ) -> Self {
        let (catalog, poller) = catalog_of(&store);
        Self::new(store, catalog, poller, live, settings)
    }

    fn new(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        poller: Arc<Poller>,
        live: Arc<dyn LiveSpans>,
        settings: &Settings,
    ) -> Self {
        let bytes_per_wait = if settings.is_store_slow { 8 << 20 } else { 0 };
        let limits = EngineSettings {
            partitions: 1,
            bytes_per_wait,
            whole_trace_spans_max: settings.whole_spans_max,
            ..EngineSettings::default()
        };
        let engine = Arc::new(Engine::new(store, catalog.clone(), live, limits));
        Self { engine, catalog, poller }
    }

    /// Runs a query as the querier does.
    pub async fn query<T>(
        &self,
        tenant: &TenantId,
        query: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.poller.refresh_if_old(tenant).await?;
        query.await.inspect_err(|error| {
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Data) {
                self.poller.mark_old(tenant);
            }
        })
    }
}

/// The parts of a running process.
#[derive(Clone)]
pub struct Node {
    pub reader: Reader,
    pub ingester: Arc<ClusterIngester>,
    pub sink: Arc<dyn TraceSink>,
    pub filter: Arc<ErasureFilter>,
    scheduler: Option<Scheduler>,
    registry: Registry,
    ingesting: AbortHandle,
    _stop: watch::Sender<bool>,
}

impl Node {
    async fn start(store: Arc<dyn ObjectStore>, clock: Arc<Time>, settings: &Settings) -> Self {
        let (catalog, poller) = catalog_of(&store);
        let (_stop, stop) = watch::channel(false);
        // The model gives a process a minute to learn of a restore.
        let filter = ErasureFilter::open(store.clone(), Duration::from_secs(50)).await;
        let ingester =
            Arc::new(ingester(&store, &catalog, &poller, &clock, settings.block_spans, None));
        let ingesting = tokio::spawn(ingester.clone().run(stop.clone())).abort_handle();
        let ready = timeout(Duration::from_secs(3600), ingester.ready());
        ready.await.expect("the ingester never becomes ready");

        let reader = Reader::new(store.clone(), catalog, poller, ingester.clone(), settings);
        let (Reader { engine, poller, .. }, stopped) = (reader.clone(), stop.clone());
        tokio::spawn(async move { engine.keep_caches_tidy().await });
        tokio::spawn(async move { poller.keep_tidy(true, stopped).await });

        let registry = Registry::new();
        let sink =
            filter.before(ingester.clone(), Arc::new(Metrics::new(&Registry::new()).unwrap()));
        let scheduler = settings.has_compactor.then(|| {
            let Reader { engine, catalog, poller } = reader.clone();
            let compaction = settings.compaction.clone();
            let parts = SchedulerParts {
                tenants: settings.overrides.clone(),
                metrics: Arc::new(CompactionMetrics::new(&registry).unwrap()),
                processes: Arc::new(OwnCopies {
                    ingester: ingester.clone(),
                    filter: filter.clone(),
                    engine,
                }),
                ..SchedulerParts::single(store, catalog, poller, clock, compaction).unwrap()
            };
            compactor(parts, settings, stop)
        });
        Self { reader, ingester, sink, filter, scheduler, registry, ingesting, _stop }
    }

    /// Returns a gauge of the compactor, or 0.
    pub fn gauge(&self, name: &str, tenant: &TenantId) -> u64 {
        let text =
            prometheus::TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap();
        let series = format!("{name}{{tenant=\"{tenant}\"}} ");
        text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()).unwrap_or(0)
    }

    pub fn wake_scheduler(&self) {
        self.scheduler.iter().for_each(Scheduler::wake);
    }

    /// Flushes and ends the WAL, as upon SIGTERM.
    pub async fn shut_down(&self) {
        self.ingesting.abort();
        // After a failure, the next process takes the WAL over.
        drop(self.ingester.leave().await);
    }
}

/// `member` has the name and the neighbours of an ingester in a cluster.
pub fn ingester(
    store: &Arc<dyn ObjectStore>,
    catalog: &Arc<Catalog>,
    poller: &Arc<Poller>,
    clock: &Arc<Time>,
    block_spans: usize,
    member: Option<(WalHolder, Arc<dyn Neighbours>)>,
) -> ClusterIngester {
    let registry = Registry::new();
    let (own, shared) =
        (IngesterMetrics::new(&registry).unwrap(), Metrics::new(&registry).unwrap());
    let limits = IngesterSettings { max_block_spans: block_spans, ..Default::default() };
    let parts = (store.clone(), catalog.clone(), clock.clone(), limits, own, Arc::new(shared));
    let make: MakeIngester = Box::new(move |log| {
        let (store, catalog, clock, limits, own, shared) = parts.clone();
        Arc::new(Ingester::new(log, store, catalog, clock, limits, own, shared))
    });
    let has_peers = member.is_some();
    let (own, neighbours) = member.unwrap_or_else(|| {
        (WalHolder { instance: "all".into(), address: String::new() }, Arc::new(Alone))
    });
    let holder = HolderSettings {
        own,
        join_wait: Duration::from_secs(if has_peers { 15 } else { 0 }),
        timer_speedup: 1,
        has_peers,
        ended_stay: storage_settings().time_to_find_blocks(),
        recent_block_age: storage_settings().recent_block_age(),
        log: ObjectLogSettings::default(),
    };
    ClusterIngester::new(store.clone(), poller.clone(), clock.clone(), neighbours, holder, make)
}

pub fn compactor(parts: SchedulerParts, own: &Settings, stop: watch::Receiver<bool>) -> Scheduler {
    let SchedulerParts { store, catalog, clock, settings, metrics, .. } = parts.clone();
    // With the usual limits, segments of a few spans would have no rollup tables.
    let limits = JobLimits {
        split_spans: own.whole_spans_max,
        large_piece_spans: 3,
        tables: TableLimits::ALWAYS,
        ..JobLimits::of(&settings)
    };
    let scheduler = Scheduler::with_rule(parts, own.rule);
    let runner = JobRunner::new(store, catalog, clock, limits, metrics);
    let metrics = WorkerMetrics::new(&Registry::new()).unwrap();
    tokio::spawn(scheduler.clone().run(stop.clone()));
    tokio::spawn(Worker::new("own", scheduler.queue(), runner, metrics).run(stop));
    scheduler
}

/// The WAL and the caches of the process.
struct OwnCopies {
    ingester: Arc<ClusterIngester>,
    filter: Arc<ErasureFilter>,
    engine: Arc<Engine>,
}

impl fmt::Debug for OwnCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OwnCopies")
    }
}

#[async_trait]
impl Processes for OwnCopies {
    async fn flush_all(&self) -> Vec<String> {
        let flush = async {
            self.filter.catch_up().await?;
            self.ingester.flush_and_clear_logs().await
        };
        match timeout(Duration::from_secs(120), flush).await {
            Ok(flushed) => flushed.err().iter().map(ToString::to_string).collect(),
            Err(_) => vec!["the ingester does not answer".into()],
        }
    }

    async fn forget(&self, tenant: &TenantId) -> Vec<String> {
        self.engine.forget(tenant);
        Vec::new()
    }
}

pub struct Process {
    runtime: Runtime,
    bucket: Arc<Bucket>,
    time: Arc<Time>,
    /// None if the process was killed while it started.
    pub node: Option<Node>,
}

impl Process {
    pub fn start(bucket: &Arc<Bucket>, time: &Arc<Time>, settings: &Settings) -> Self {
        let mut builder = Builder::new_current_thread();
        // Tokio asks for the name on the simulated thread, before it starts another one.
        builder.thread_name_fn(|| panic!("use skein_base::determinism::spawn_blocking"));
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async { time.attach() });
        let mut process = Self { runtime, bucket: bucket.clone(), time: time.clone(), node: None };
        process.node = process.run(Node::start(bucket.faulty(), time.clone(), settings));
        process
    }

    /// Runs the process until `work` is done. Returns None if the process dies first.
    pub fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let work = Box::pin(work);
        self.runtime.block_on(async {
            let result = tokio::select! {
                biased;
                () = self.bucket.death() => None,
                result = work => Some(result),
            };
            self.time.now();
            result
        })
    }
}
