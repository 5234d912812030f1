//! The querier: the engine over blocks and live spans. It runs on its own threads.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::try_join_all;
use skein_base::{
    clock::nanos,
    error::{Error, ErrorKind, Result},
    stop::Stop,
    tenant::TenantId,
    time::Window,
};
use skein_catalog::poll::{Poller, Reader};
use skein_compact::TenantCompactions;
use skein_engine::{
    plan::spill::{SpillDisk, SpillLimits, is_in_memory},
    service::{
        AnalysisService, Changes, Differences, DifferencesRequest, SqlService,
        engine::{Engine, EngineSettings},
        tail::{Tail, TailPass, TailRequest},
    },
    sql::SqlStatement,
};
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, SearchRequest, SearchResult, TagNames,
    TagNamesRequest, TagValues, TagValuesRequest, TraceRequest, TraceResult, progress::Progress,
};
use skein_source::live::LiveSpans;
use skein_store::Backend;
use tokio::{runtime::Handle, task::JoinSet};

use crate::{
    process::{ProcessContext, memory::MemoryBudgets, overrides::Overrides, storage::Storage},
    runtime,
};

/// How many compressed bytes an object store sends in 50 ms, which is the usual time until an
/// answer begins. If the gap between two ranges of an object is smaller than this, reading the gap
/// is faster than sending another request.
const BYTES_PER_WAIT: usize = 8 << 20;

/// Spill files may take one part in this many of the file descriptors. Connections leave twice as many.
const SPILL_FILES_DIVISOR: usize = 16;

/// The query services over all spans.
pub(crate) struct Querier {
    /// Answers the queries of the API.
    pub queries: Arc<dyn QueryService>,
    /// Runs SQL statements and tails.
    pub sql: Arc<dyn SqlService>,
    /// Finds what changed.
    pub analysis: Arc<dyn AnalysisService>,
    /// The same services on the threads for rules. None without `ruler.directory`.
    pub for_rules: Option<Box<Querier>>,
}

/// Returns the services of the API in a single process.
pub(crate) fn open(shared: &ProcessContext, storage: &Storage, engine: Arc<Engine>) -> Querier {
    services(shared, engine, Some(storage.poller.clone()))
}

/// Returns the services of the API in a cluster, which run `service` on the query threads.
pub(crate) fn on_query_threads(
    shared: &ProcessContext,
    service: Arc<impl QueryService + SqlService + AnalysisService>,
) -> Querier {
    services(shared, service, None)
}

fn services(
    shared: &ProcessContext,
    service: Arc<impl QueryService + SqlService + AnalysisService>,
    poller: Option<Arc<Poller>>,
) -> Querier {
    let on = |threads: &Handle, lookups: &Handle, reader, for_rules| {
        let queries = Arc::new(OnQueryThreads {
            engine: service.clone(),
            threads: threads.clone(),
            lookups: lookups.clone(),
            overrides: shared.overrides.clone(),
            poller: poller.clone(),
            reader,
        });
        Querier { sql: queries.clone(), analysis: queries.clone(), queries, for_rules }
    };
    let for_rules =
        shared.rules.as_ref().map(|threads| Box::new(on(threads, threads, Reader::Rule, None)));
    on(&shared.query, &shared.lookups, Reader::User, for_rules)
}

/// Creates an engine over the blocks of `storage` and the `live` spans of this process. Errors:
/// `Internal`.
pub(crate) fn engine(
    shared: &ProcessContext,
    storage: &Storage,
    live: Arc<dyn LiveSpans>,
) -> Result<Arc<Engine>> {
    storage.catalog.set_tempo_retention(retention_cutoff(shared));
    let (store, catalog) = (storage.store.clone(), storage.catalog.clone());
    let engine = Engine::new(store, catalog, live, engine_settings(shared))
        .with_prices(&shared.settings.llm.prices);
    engine.register(&shared.registry)?;
    engine.memory().register(&shared.registry)?;
    engine.memory().spill_to(SpillDisk::new(spill_limits(shared), &shared.registry)?);
    shared.query_memory.get_or_init(|| engine.memory().clone());
    let engine = Arc::new(engine);
    shared.query.spawn({
        let engine = engine.clone();
        async move { engine.keep_caches_tidy().await }
    });
    Ok(engine)
}

/// Returns a function that gives the Unix nanosecond before which a tenant's spans have expired.
fn retention_cutoff(shared: &ProcessContext) -> impl Fn(&TenantId) -> u64 + Send + Sync + use<> {
    let overrides = shared.overrides.clone();
    let clock = shared.clock.clone();
    let defaults = shared.settings.compactor.compaction.clone();
    move |tenant| match defaults.of_tenant(&overrides.compaction(tenant)).longest_retention() {
        retention if retention.is_zero() => 0,
        retention => clock.now_unix_nano().saturating_sub(nanos(retention)),
    }
}

fn spill_limits(shared: &ProcessContext) -> SpillLimits {
    let (settings, wal) = (&shared.settings.query_frontend, &shared.settings.storage.trace.wal);
    let folder = match settings.spill_path.as_str() {
        "" => wal.path.with_file_name("spill"),
        path => path.into(),
    };
    let mut bytes_max = settings.max_spill_bytes;
    if bytes_max > 0 && settings.spill_path.is_empty() && is_in_memory(&folder) {
        tracing::info!(
            ?folder,
            "SQL does not spill because this directory is in memory; set query_frontend.spill_path"
        );
        bytes_max = 0;
    }
    // The largest WAL, and a gigabyte for the blocks and the other files on the same disk.
    let wal_bytes = (MemoryBudgets::of(&shared.settings).total_bytes / 3).max(1 << 30);
    let files_max = skein_net::raise_open_files_limit() / SPILL_FILES_DIVISOR;
    SpillLimits { folder, bytes_max, free_bytes_min: wal_bytes + (1 << 30), files_max }
}

fn engine_settings(shared: &ProcessContext) -> EngineSettings {
    let settings = &shared.settings.query_frontend;
    let store = &shared.settings.storage.trace.store;
    let (is_local, caches) = (store.backend == Backend::Local, store.memory_cache);
    let shares = MemoryBudgets::of(&shared.settings);
    let defaults = EngineSettings::with_cache_bytes(shares.caches_bytes);
    let or = |set: u64, default: u64| if set > 0 { set } else { default };
    EngineSettings {
        block_cache_bytes: or(caches.blocks_bytes, defaults.block_cache_bytes),
        bloom_cache_bytes: or(caches.blooms_bytes, defaults.bloom_cache_bytes),
        memory_source_bytes: or(caches.spans_bytes, defaults.memory_source_bytes),
        query_memory_bytes: or(settings.max_memory_bytes, shares.queries_bytes) as usize,
        partial_cache_bytes: settings
            .metrics
            .partial_cache_bytes
            .unwrap_or(defaults.partial_cache_bytes),
        partitions: runtime::threads(),
        recent_block_age: store.recent_block_age(),
        bytes_per_wait: if is_local { 0 } else { BYTES_PER_WAIT },
        ..defaults
    }
}

/// Runs queries on the query threads, so that they never block the threads for the network.
/// Dropping the future of an answer stops the work.
struct OnQueryThreads<S> {
    engine: Arc<S>,
    threads: Handle,
    lookups: Handle,
    overrides: Arc<Overrides>,
    /// None in a cluster, whose coordinator checks the list of blocks itself.
    poller: Option<Arc<Poller>>,
    reader: Reader,
}

impl<S> OnQueryThreads<S> {
    /// Works like [`query_on`](Self::query_on) with the threads for scans.
    async fn query<T: Send + 'static>(
        &self,
        tenants: Vec<TenantId>,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        self.query_on(&self.threads, tenants, Box::pin(work)).await
    }

    /// Runs `work`, a query of the blocks of `tenants`, after refreshing their views if they are old.
    /// Errors: `Unavailable` if a tenant's blocks could not be read since the start, as an answer
    /// would lack them; and those of `work`.
    async fn query_on<T: Send + 'static>(
        &self,
        threads: &Handle,
        tenants: Vec<TenantId>,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        // With status 404, a lost data file or bucket would look like an unknown trace.
        let of_store = |error: Error| match error.kind() {
            ErrorKind::NotFound => Error::unavailable(error.to_string()),
            _ => error,
        };
        let Some(poller) = &self.poller else {
            return Self::run(threads, work).await.map_err(of_store);
        };
        let refreshes: Vec<_> =
            tenants.iter().map(|it| poller.refresh_for(it, self.reader)).collect();
        try_join_all(refreshes).await?;
        let result = Self::run(threads, work).await;
        let kind = result.as_ref().err().map(Error::kind);
        if matches!(kind, Some(ErrorKind::NotFound | ErrorKind::Data)) {
            // Somebody may have removed or restored a block since the view was read.
            tenants.iter().for_each(|tenant| poller.mark_old(tenant));
        }
        result.map_err(of_store)
    }

    async fn run<T: Send + 'static>(
        threads: &Handle,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let stop = Stop::default();
        let _waiting = stop.on_drop();
        let mut task = JoinSet::new();
        task.spawn_on(stop.scope(work), threads);
        match task.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(error)) => Err(Error::internal("running a query").with_source(error)),
            None => Err(Error::internal("a query task ended without a result")),
        }
    }
}

#[async_trait]
impl<S: QueryService> QueryService for OnQueryThreads<S> {
    async fn trace_by_id(&self, tenant: &TenantId, request: TraceRequest) -> Result<TraceResult> {
        let (engine, tenant) = (self.engine.clone(), tenant.clone());
        self.query_on(&self.lookups, vec![tenant.clone()], async move {
            engine.trace_by_id(&tenant, request).await
        })
        .await
    }

    async fn traces_by_id(
        &self,
        tenant: &TenantId,
        requests: Vec<TraceRequest>,
    ) -> Result<Vec<TraceResult>> {
        let engine = self.engine.clone();
        let tenant = tenant.clone();
        self.query_on(&self.lookups, vec![tenant.clone()], async move {
            engine.traces_by_id(&tenant, requests).await
        })
        .await
    }

    async fn search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult> {
        let (engine, tenant, progress) = (self.engine.clone(), tenant.clone(), progress.cloned());
        self.query(vec![tenant.clone()], async move {
            engine.search(&tenant, request, progress.as_ref()).await
        })
        .await
    }

    async fn explain_search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String> {
        let (engine, tenant) = (self.engine.clone(), tenant.clone());
        self.query(vec![tenant.clone()], async move {
            engine.explain_search(&tenant, request, analyze).await
        })
        .await
    }

    async fn explain_metrics(
        &self,
        tenant: &TenantId,
        request: MetricsRequest,
        analyze: bool,
    ) -> Result<String> {
        let (engine, tenant) = (self.engine.clone(), tenant.clone());
        self.query(vec![tenant.clone()], async move {
            engine.explain_metrics(&tenant, request, analyze).await
        })
        .await
    }

    async fn metrics_of_tenants(
        &self,
        tenants: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        let (engine, tenants, progress) =
            (self.engine.clone(), tenants.to_vec(), progress.cloned());
        self.query(tenants.clone(), async move {
            engine.metrics_of_tenants(&tenants, request, progress.as_ref()).await
        })
        .await
    }

    async fn tag_names(
        &self,
        tenant: &TenantId,
        request: TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        let (engine, tenant, progress) = (self.engine.clone(), tenant.clone(), progress.cloned());
        self.query_on(&self.lookups, vec![tenant.clone()], async move {
            engine.tag_names(&tenant, request, progress.as_ref()).await
        })
        .await
    }

    async fn tag_values(
        &self,
        tenant: &TenantId,
        request: TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        let (engine, tenant, progress) = (self.engine.clone(), tenant.clone(), progress.cloned());
        self.query_on(&self.lookups, vec![tenant.clone()], async move {
            engine.tag_values(&tenant, request, progress.as_ref()).await
        })
        .await
    }
}

#[async_trait]
impl<S: AnalysisService> AnalysisService for OnQueryThreads<S> {
    async fn changes(&self, tenant: &TenantId, window: Window) -> Result<Changes> {
        let (engine, tenant) = (self.engine.clone(), tenant.clone());
        self.query(vec![tenant.clone()], async move { engine.changes(&tenant, window).await }).await
    }

    async fn differences(
        &self,
        tenant: &TenantId,
        request: DifferencesRequest,
    ) -> Result<Differences> {
        let (engine, tenant) = (self.engine.clone(), tenant.clone());
        self.query(vec![tenant.clone()], async move { engine.differences(&tenant, request).await })
            .await
    }
}

#[async_trait]
impl<S: SqlService> SqlService for OnQueryThreads<S> {
    async fn prepare(&self, tenant: &TenantId, text: &str) -> Result<SqlStatement> {
        let limits = self.overrides.limits(tenant).sql_limits();
        let (engine, tenant, text) = (self.engine.clone(), tenant.clone(), text.to_owned());
        let statement =
            limits
                .within_time(self.query(vec![tenant.clone()], async move {
                    engine.prepare(&tenant, &text).await
                }))
                .await?;
        Ok(statement.on(self.threads.clone()).within(limits))
    }

    async fn tail(&self, tenant: &TenantId, request: TailRequest) -> Result<Tail> {
        let limits = self.overrides.limits(tenant).sql_limits();
        let (engine, tenant) = (self.engine.clone(), tenant.clone());
        limits
            .within_time(
                self.query(
                    vec![tenant.clone()],
                    async move { engine.tail(&tenant, request).await },
                ),
            )
            .await
    }

    async fn tail_pass(&self, tail: Tail) -> Result<(Tail, TailPass)> {
        let limits = self.overrides.limits(tail.tenant()).sql_limits();
        limits
            .within_time(
                self.query(vec![tail.tenant().clone()], async move { tail.pass(limits).await }),
            )
            .await
    }
}
