//! Real processes as an engine: spans are sent to a distributor, and a coordinator in the test asks
//! the ingesters and a querier over the network.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use object_store::ObjectStore;
use prometheus::Registry;
use prost::Message;
use serde_json::json;
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{Catalog, CatalogMetrics, poll::Poller};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_flight::{cluster::coordinator::Coordinator, metrics::CoordinatorMetrics};
use skein_ingest::log::owner;
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, SearchRequest, SearchResult, TagNames,
    TagNamesRequest, TagValues, TagValuesRequest, TraceRequest, TraceResult, progress::Progress,
};
use skein_source::live::NoLiveSpans;
use skein_spans::BlockId;
use skein_store::{Access, StorageSettings, StoreMetrics};
use skein_testkit::effort::scaled;
use skein_wire::peers::{Logs, Peers, Workers};
use tempfile::TempDir;

use super::{
    Case, MetricsCase, Question,
    engines::Engines,
    model::request,
    run,
    traces::{Dataset, PLACES},
};
use crate::{
    support::fleet::Fleet,
    support::harness::{self, Compression, PATIENCE, Transport, until, wait},
};

/// The processes of the cluster, and the coordinator that queries them.
struct Processes {
    fleet: Fleet,
    coordinator: Arc<Coordinator>,
    worlds: AtomicUsize,
    _dir: TempDir,
}

/// Finds the ingesters through the owner records in the store, which say who holds each log.
struct Records {
    store: Arc<dyn ObjectStore>,
    querier: Arc<str>,
    poller: Poller,
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Records").finish_non_exhaustive()
    }
}

#[async_trait]
impl Workers for Records {
    fn urls(&self) -> Vec<Arc<str>> {
        vec![self.querier.clone()]
    }

    async fn logs(&self, _: bool) -> Result<Option<Logs>> {
        owner::logs(&*self.store).await.map(Some)
    }

    async fn refresh_blocks(&self, tenant: &TenantId, named: &[BlockId]) -> Result<()> {
        self.poller.refresh(tenant).await?;
        self.poller.learn(tenant, named).await
    }

    fn live_wait(&self) -> Duration {
        PATIENCE
    }
}

impl Processes {
    fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let local = json!({ "backend": "local", "local": { "path": dir.path().join("blocks") } });
        let settings = json!({
            "multitenancy_enabled": true,
            "storage": { "trace": local },
            // Live spans become blocks only when the test flushes them.
            "ingester": {
                "max_block_duration": "24h", "flush_check_period": "1h", "log": { "linger": "1ms" },
            },
            "compactor": { "compaction": { "compaction_cycle": "100ms" } },
            "cluster": { "timer_speedup": harness::TIMER_SPEEDUP },
            "overrides": { "defaults": { "ingestion": { "rate_limit_bytes": 0, "burst_size_bytes": 0 } } },
        });
        let mut fleet = Fleet::new(dir.path(), settings);
        for (target, number) in [("ingester", 0), ("ingester", 1), ("distributor", 0)] {
            fleet.add(target, format!("{target}-{number}"));
        }
        fleet.add("backend", "backend-0".to_owned());
        let querier = fleet.add("querier", "querier-0".to_owned());
        until("the processes", PATIENCE, || fleet.is_ready());
        let storage: StorageSettings = serde_json::from_value(local).unwrap();
        let registry = Registry::new();
        let metrics = StoreMetrics::new(&registry).unwrap();
        let store = wait(skein_store::open(&storage, &Access::default(), metrics)).unwrap();
        let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&registry).unwrap()));
        let poller = Poller::new(store.clone(), catalog.clone(), &storage).in_cluster(true);
        let settings = EngineSettings { partitions: 2, ..EngineSettings::default() };
        let engine = Engine::new(store.clone(), catalog, Arc::new(NoLiveSpans), settings);
        let workers = Records { store, querier: fleet.members[querier].address().into(), poller };
        let metrics = CoordinatorMetrics::new(&registry).unwrap();
        let coordinator =
            Coordinator::new(Arc::new(engine), Arc::new(workers), Peers::default(), metrics);
        Self { fleet, coordinator: Arc::new(coordinator), worlds: AtomicUsize::new(0), _dir: dir }
    }

    /// Divides the traces of a world among `tenants` tenants of its own. The spans of the last place
    /// stay live, and those of each other place are in blocks. The first ones are indexed.
    fn engines(&self, world: &Dataset, tenants: u128) -> Engines {
        let number = self.worlds.fetch_add(1, SeqCst);
        let name = |part: u128| format!("world-{number}-{part}");
        let distributor = &self.fleet.clients("distributor")[0];
        for (place, part) in
            (0..PLACES).flat_map(|place| (0..tenants).map(move |part| (place, part)))
        {
            let tenant = name(part);
            let bytes = request(world.at(place).filter(|span| span.trace % tenants == part));
            let request = ExportTraceServiceRequest::decode(&*bytes).unwrap();
            if request.resource_spans.is_empty() {
                continue;
            }
            // The distributor learns through gossip that the ingesters are ready, so it refuses
            // spans for a while.
            until("the spans to be stored", PATIENCE, || {
                let sending =
                    distributor.send(Transport::HttpProtobuf, Compression::None, &tenant, &request);
                wait(sending).map_err(|refused| assert!(refused.retryable, "{refused:?}")).is_ok()
            });
            if place + 1 < PLACES {
                self.fleet.clients("ingester").iter().for_each(harness::Client::flush);
            }
            if place == 0 {
                self.fleet.clients("ingester")[0].run_indexing();
            }
        }
        let tenants = (0..tenants).map(|part| TenantId::parse(&name(part)).unwrap()).collect();
        let engine: Arc<dyn QueryService> =
            Arc::new(OfTenant { engine: self.coordinator.clone(), tenants });
        vec![("processes", engine)]
    }

    fn agree<Q: Question>(&self, test: &str, tenants: u128) {
        let count = scaled(20);
        let (seed, change) = (harness::seed(test), Dataset::with_valid_ids);
        let seen = run::<Q>(seed, count, change, |world| self.engines(world, tenants));
        println!("{test}: {:?}", seen.unwrap_or_else(|report| panic!("{report}")));
    }
}

/// Sends all queries for its own tenants, whatever tenant the caller names. Only metrics queries
/// read more than the first.
struct OfTenant {
    engine: Arc<Coordinator>,
    tenants: Vec<TenantId>,
}

#[async_trait]
impl QueryService for OfTenant {
    async fn trace_by_id(&self, _: &TenantId, request: TraceRequest) -> Result<TraceResult> {
        self.engine.trace_by_id(&self.tenants[0], request).await
    }

    async fn search(
        &self,
        _: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult> {
        self.engine.search(&self.tenants[0], request, progress).await
    }

    async fn explain_search(
        &self,
        _: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String> {
        self.engine.explain_search(&self.tenants[0], request, analyze).await
    }

    async fn metrics_of_tenants(
        &self,
        _: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        self.engine.metrics_of_tenants(&self.tenants, request, progress).await
    }

    async fn tag_names(
        &self,
        _: &TenantId,
        request: TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        self.engine.tag_names(&self.tenants[0], request, progress).await
    }

    async fn tag_values(
        &self,
        _: &TenantId,
        request: TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        self.engine.tag_values(&self.tenants[0], request, progress).await
    }
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn processes_agree_with_the_naive_evaluator() {
        let processes = Processes::start();
        processes.agree::<Case>("processes", 1);
        processes.agree::<MetricsCase>("processes, metrics", 1);
        processes.agree::<MetricsCase>("metrics of two tenants", 2);
    }
}
