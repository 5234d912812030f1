//! A store, a test clock and schedulers that can be killed at any write. Queries run in new engines,
//! which know only the store.

use std::{collections::BTreeMap, ops::Deref, sync::Arc, time::Duration};

use object_store::{ObjectStore, memory::InMemory};
use prometheus::Registry;
use skein_base::{clock::TestClock, tenant::TenantId, time::intervals::Intervals};
use skein_catalog::{Catalog, manifest::Manifest};
use skein_compact::{
    CompactionMetrics, CompactionSettings, CycleReport, NoProcesses, Processes, Scheduler,
    SchedulerParts, TenantCompaction,
    cluster::{ClusterParts, LogsOnDisk},
    jobs::{JobLimits, JobRunner, TableLimits},
};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_query::{MetricsRequest, QueryService, SearchRequest};
use skein_source::live::NoLiveSpans;
use skein_testkit::{
    faults::{FaultyStore, LastChange},
    world::{World, new_catalog},
};

use super::indexer::{FIRST_SECOND, HOUR, poller};
use crate::support::otlp;

pub const SECOND: u64 = 1_000_000_000;
pub const MINUTE: Duration = Duration::from_secs(60);
const DAY_NANOS: u64 = 24 * 3600 * SECOND;

/// The number of spans by trace.
pub type Traces = BTreeMap<u128, u32>;

pub fn tenant() -> TenantId {
    TenantId::single()
}

/// Returns the span `id` of each trace. The first span of every tenth trace is an error.
pub fn spans(traces: impl IntoIterator<Item = u128>, id: u64) -> ExportTraceServiceRequest {
    let span = |trace: u128| {
        let start = (FIRST_SECOND + 90) * SECOND + trace as u64;
        let mut span = otlp::span(trace.to_be_bytes(), id, u64::from(id > 1), "work", start, 1000);
        if id == 1 && trace.is_multiple_of(10) {
            span.status.get_or_insert_default().code = 2;
        }
        span
    };
    otlp::request("shop", traces.into_iter().map(span).collect())
}

/// The things that outlive a process, and the settings of the next one.
#[derive(Clone)]
pub struct Compactors {
    pub world: World,
    pub settings: CompactionSettings,
    pub own: TenantCompaction,
    pub is_cluster: bool,
    pub is_disk_full: bool,
    pub tables: TableLimits,
    pub witness: Option<skein_catalog::witness::Witness>,
    pub processes: Arc<dyn Processes>,
}

/// A scheduler and a worker.
pub struct Process {
    pub catalog: Arc<Catalog>,
    scheduler: Scheduler,
    runner: JobRunner,
    clock: Arc<TestClock>,
    registry: Registry,
}

impl Deref for Compactors {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl Compactors {
    pub fn new(own: TenantCompaction) -> Self {
        Self {
            world: World::default(),
            settings: CompactionSettings::default(),
            own,
            is_cluster: false,
            is_disk_full: false,
            tables: TableLimits::ALWAYS,
            witness: None,
            processes: Arc::new(NoProcesses),
        }
    }

    /// Returns a copy with a store and a clock of its own.
    pub fn fork(&self, is_cluster: bool) -> Self {
        Self { world: self.world.fork(), is_cluster, ..self.clone() }
    }

    /// Returns the same settings and clock over another store.
    pub fn with_store(self, store: Arc<InMemory>) -> Self {
        Self { world: World { store, ..self.world }, ..self }
    }

    pub fn start(&self) -> Process {
        self.start_on(self.store.clone())
    }

    /// Starts a process of which only the first `writes` changes to the store take place.
    pub fn start_dying(&self, writes: i64) -> (Process, Arc<FaultyStore>) {
        let store = Arc::new(FaultyStore::failing(self.store.clone(), writes, LastChange::Lost));
        (self.start_on(store.clone()), store)
    }

    pub fn start_on(&self, store: Arc<dyn ObjectStore>) -> Process {
        let (catalog, clock, registry) = (new_catalog(), self.clock.clone(), Registry::new());
        let (poller, settings) = (Arc::new(poller(&store, &catalog)), self.settings.clone());
        let limits = JobLimits { tables: self.tables, ..JobLimits::of(&settings) };
        let metrics = Arc::new(CompactionMetrics::new(&registry).unwrap());
        let runner =
            JobRunner::new(store.clone(), catalog.clone(), clock.clone(), limits, metrics.clone());
        let cluster = ClusterParts {
            logs: Arc::new(LogsOnDisk),
            has_old_members: Arc::new(|| false),
            timer_speedup: 1,
        };
        let is_disk_full = self.is_disk_full;
        let scheduler = Scheduler::new(SchedulerParts {
            is_disk_full: Arc::new(move || is_disk_full),
            tenants: Arc::new(self.own.clone()),
            cluster: self.is_cluster.then_some(cluster),
            processes: self.processes.clone(),
            witness: self.witness.clone(),
            metrics,
            ..SchedulerParts::single(store, catalog.clone(), poller, clock.clone(), settings)
                .unwrap()
        });
        Process { catalog, scheduler, runner, clock, registry }
    }

    pub async fn manifest(&self) -> Manifest {
        self.stored_manifest().await.unwrap_or_else(Manifest::empty)
    }

    pub async fn engine(&self) -> Engine {
        let (store, catalog) = (self.store.clone() as Arc<dyn ObjectStore>, new_catalog());
        poller(&store, &catalog).refresh(&tenant()).await.unwrap();
        let settings = EngineSettings { partitions: 1, ..EngineSettings::default() };
        Engine::new(store, catalog, Arc::new(NoLiveSpans), settings)
    }

    /// Returns the traces that a search finds, each with the number of matching spans.
    pub async fn search(&self, query: &str) -> Traces {
        let request = SearchRequest {
            query: query.into(),
            limit: 10_000,
            spans_per_spanset: 1,
            window: None,
        };
        let found = self.engine().await.search(&tenant(), request, None).await.unwrap().traces;
        let id = |text: &str| u128::from_str_radix(text, 16).unwrap();
        let traces: Traces =
            found.iter().map(|it| (id(&it.trace_id), it.span_sets[0].matched)).collect();
        assert_eq!(traces.len(), found.len(), "a trace was found twice");
        traces
    }

    /// Returns the numbers of spans by status and day, for 1,000 days from [`FIRST_SECOND`] on. Rollups
    /// can answer this query.
    pub async fn counts(&self) -> BTreeMap<(String, i64), f64> {
        let (counts, is_exact) = self.daily("{ } | count_over_time() by (status)").await;
        let of_tables = self
            .daily("{ resource.env = `x` || name != `` } | count_over_time() by (status)")
            .await;
        if is_exact && of_tables.1 {
            assert_eq!(of_tables.0, counts, "the tables of services and of operations disagree");
        }
        counts
    }

    /// Returns the values of a query by labels and day, and true if it does not report an estimate.
    pub async fn daily(&self, query: &str) -> (BTreeMap<(String, i64), f64>, bool) {
        let start = FIRST_SECOND * SECOND;
        let intervals = Intervals::of_range(start, start + 1_000 * DAY_NANOS, DAY_NANOS).unwrap();
        let request = MetricsRequest::new(query, intervals);
        let answer = self.engine().await.metrics(&tenant(), request, None).await.unwrap();
        let mut counts = BTreeMap::new();
        for series in &answer.series {
            for sample in series.samples.iter().filter(|sample| sample.value > 0.) {
                counts.insert((format!("{:?}", series.labels), sample.timestamp_ms), sample.value);
            }
        }
        (counts, answer.stats.scans_estimated + answer.stats.scans_with_gaps == 0)
    }
}

impl Process {
    pub async fn cycle(&self) -> CycleReport {
        self.scheduler.run_cycle_with(&self.runner).await
    }

    /// Indexes all blocks. This begins with a reconciliation.
    pub async fn run_indexing(&self) {
        self.scheduler.index_now(&tenant(), &self.runner).await.unwrap();
    }

    /// Lets time pass, with a cycle after each step. Returns the number of jobs that have failed.
    pub async fn pass(&self, mut time: Duration) -> usize {
        let mut failed = 0;
        while !time.is_zero() {
            // The scheduler takes a step of more than a day for a wrong clock.
            let step = time.min(23 * HOUR);
            self.clock.advance(step);
            time -= step;
            failed += self.cycle().await.failed;
        }
        failed
    }

    /// Returns the sum of the lines of `/metrics` that begin with `start`.
    pub fn metric(&self, start: &str) -> f64 {
        let text =
            prometheus::TextEncoder::new().encode_to_string(&self.registry.gather()).unwrap();
        let lines = text.lines().filter(|line| line.starts_with(start));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }
}
