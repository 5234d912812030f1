//! The engine of one process. It answers queries over the blocks of a store and the live spans of
//! this process.
//!
//! A query comes in through [`QueryService`] or [`SqlService`]. The engine first collects the
//! sources of the tenant (live spans, opened blocks, split traces). Then it lowers the query to a
//! plan over these sources ([`plan`](crate::plan)) and runs the plan. Live spans come in
//! head blocks: a head block is the set of live spans that becomes one block.
//!
//! | module | owns |
//! |---|---|
//! | [`sources`] | plans the sources of a query |
//! | [`resolver`] | opens the sources of a plan |
//! | [`local_live`] | the live spans of this process |
//! | [`block_finder`], [`block_opener`] | choose and open blocks |
//! | [`split_finder`], [`split_planner`] | find split traces, and decide which are merged |
//! | [`catalog_reader`] | the blocks and deletions that other processes name |
//! | [`corrupt_metas`] | fails the queries that need a block whose meta cannot be used |
//! | [`concurrency`] | bounded concurrent requests |
//! | [`statements`] | plans a SQL statement over the blocks that it needs |
//! | [`analyses`] | opens the sources of an analysis |
//! | [`settings`] | the limits of an engine |
//! | [`distant_parts`] | finds trace parts and linked spans that lie hours outside a time range |
//! | [`large_traces`] | decides which large split traces fit into the memory of a query |
//! | [`caches`] | all caches in memory, with their sizes and metrics |
//! | [`block_cache`], [`live_cache`] | the caches of open blocks and of ordered live spans |
//! | [`listed_spans`], [`leases`] | keep live spans for the plans and reads of other processes |
//! | [`index_lookup`] | finds the indexed spans of traces that also have unindexed ones |
//! | [`erasure`] | empties the caches after a deletion |
//! | [`head_blocks`] | opens listed live spans, here or in other processes |
//! | [`names`] | attribute names and values over some sources |
//! | [`indexed_names`] | chooses the indexed blocks that a request for names or values must read |
//! | [`remote`] | live spans of other processes, and those that this process lists for others |
//! | [`stored_shards`] | divides requests for names and values among queriers |
//! | [`watch`] | finds the traces that get new spans, for tails |
//! | [`arrivals`] | the same if other processes have the live spans |

mod analyses;
mod arrivals;
mod block_cache;
mod block_finder;
mod block_opener;
mod caches;
mod catalog_reader;
mod concurrency;
mod corrupt_metas;
mod distant_parts;
mod erasure;
mod head_blocks;
mod index_lookup;
mod indexed_names;
mod large_traces;
mod leases;
mod listed_spans;
mod live_cache;
mod local_live;

mod names;
mod remote;
mod resolver;
mod settings;
mod sources;
mod split_finder;
mod split_planner;
mod statements;
mod stored_shards;
mod unseen_blocks;
mod watch;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use datafusion::{
    execution::TaskContext,
    physical_plan::{ExecutionPlan, display::DisplayableExecutionPlan},
};
use futures::{
    TryStreamExt,
    future::{BoxFuture, try_join_all},
};
use object_store::ObjectStore;
use prometheus::Registry;
use skein_base::{error::Result, memory::Reservation, tenant::TenantId};
use skein_catalog::Catalog;
use skein_plan::run_search::note_oversized;
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, ScanStats, SearchRequest, SearchResult, TagNames,
    TagNamesRequest, TagValues, TagValuesRequest, TraceRequest, TraceResult,
    history::{Language, QueryLog},
    progress::Progress,
};
use skein_source::{
    live::{LiveSpans, RemoteLive},
    set::{SourceResolver, SourceSet, set_block_totals},
    stats::ScanMetrics,
};

pub use self::{
    analyses::Analysing,
    live_cache::RULES_LIVE_AGE_MAX,
    names::{united_names, united_values},
    remote::LocalListing,
    settings::EngineSettings,
    sources::PlannedScan,
    split_planner::Evaluated,
    statements::StatementSources,
    stored_shards::StoredShard,
    watch::{ChangedTraces, Watch},
};
use self::{resolver::Resolver, sources::Core};
use super::{
    SqlService,
    tail::{Tail, TailPass, TailRequest},
    trace::traces_in,
};
use crate::{
    memory::{Pools, QueryMemory, pool_of},
    plan::{
        lower::{SearchPlan, lower_search},
        pace::with_pace,
        run_metrics::{InProcess, for_compare, metrics_over, plan_over, row_groups_of},
        run_search::{SearchProgress, collect_results},
        stats::{stats_of_plan, store_totals},
        tenant_series::{TenantSeries, sum_of_tenants},
    },
    sql::{SqlLimits, SqlStatement, block_choice::BlockNeed, llm_prices::Price},
};

/// How often flushed live spans are dropped from their cache.
const TIDY_PERIOD: Duration = Duration::from_millis(250);
/// All other caches are trimmed once in this many periods.
const PERIODS_PER_TRIM: usize = 4;

/// Answers queries over the blocks of a store and the live spans of this process.
#[derive(Debug)]
pub struct Engine {
    core: Arc<Core>,
    memory: Arc<QueryMemory>,
    settings: EngineSettings,
    log: Arc<QueryLog>,
    prices: Arc<[Price]>,
}

impl Engine {
    /// Creates an engine over `store` and its `catalog`, with the `live` spans of this process.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        live: Arc<dyn LiveSpans>,
        settings: EngineSettings,
    ) -> Self {
        let memory = Arc::new(QueryMemory::new(settings.query_memory_bytes));
        Self::with_memory(store, catalog, live, settings, memory.clone(), Pools::Sharing(memory))
    }

    /// Creates an engine whose queries reserve their memory in `pools`. These take it from
    /// `memory`, except in tests.
    fn with_memory(
        store: Arc<dyn ObjectStore>,
        catalog: Arc<Catalog>,
        live: Arc<dyn LiveSpans>,
        settings: EngineSettings,
        memory: Arc<QueryMemory>,
        pools: Pools,
    ) -> Self {
        let core = Core::new(store, catalog, live, &settings, pools);
        skein_eval::matcher::keep_patterns_within(settings.pattern_cache_bytes);
        let log = Arc::new(QueryLog::new(settings.query_log_bytes));
        Self { core: Arc::new(core), memory, settings, log, prices: Arc::default() }
    }

    /// Returns the same engine with the prices of language models.
    pub fn with_prices(self, prices: &[Price]) -> Self {
        Self { prices: prices.into(), ..self }
    }

    /// Registers the engine's counters in `registry`. Errors: `Internal` if they are registered
    /// already.
    pub fn register(&self, registry: &Registry) -> Result<()> {
        self.core.names_metrics.register(registry)?;
        self.core.caches.register(registry)
    }

    /// Returns the memory that queries of this process share.
    pub fn memory(&self) -> &Arc<QueryMemory> {
        &self.memory
    }

    /// Returns the maker of pools, through which queries take from [`memory`](Self::memory).
    pub fn pools(&self) -> &Pools {
        &self.core.pools
    }

    /// Returns the context in which a new TraceQL query runs.
    fn new_context(&self, tenant: Option<&TenantId>) -> Arc<TaskContext> {
        Arc::new(TaskContext::default().with_runtime(self.pools().new_runtime_for(tenant)))
    }

    /// Returns the log of recent queries.
    pub fn query_log(&self) -> &Arc<QueryLog> {
        &self.log
    }

    /// Returns a resolver that opens blocks and the live spans of this process by name.
    pub fn resolver(&self) -> Arc<dyn SourceResolver> {
        Arc::new(Resolver::local(&self.core))
    }

    /// Returns a resolver that also fetches the live spans of other workers from `remote`. `own` is
    /// the name of this process if it is a worker.
    pub fn cluster_resolver(
        &self,
        own: Option<Arc<str>>,
        remote: Arc<dyn RemoteLive>,
    ) -> Arc<dyn SourceResolver> {
        Arc::new(Resolver { own, remote: Some(remote), ..Resolver::local(&self.core) })
    }

    /// Returns an empty reservation in the memory of queries, which counts as a query of its own.
    pub fn reservation(&self, what: &str) -> Reservation {
        Reservation::new(what, &self.core.pools.new_pool())
    }

    /// Returns the number of partitions per scan for a query that begins now.
    pub fn partitions(&self) -> usize {
        self.memory.partitions(self.settings.partitions)
    }

    /// Frees flushed live spans and keeps the caches within their limits, until the future is dropped.
    pub fn keep_caches_tidy(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                for _ in 0..PERIODS_PER_TRIM {
                    tokio::time::sleep(TIDY_PERIOD).await;
                    self.core.caches.live_spans.tidy(&*self.core.live.spans, TIDY_PERIOD);
                }
                self.core.caches.trim();
            }
        })
    }

    /// Returns the sources of a metrics query. Errors: `Invalid` before any block is opened, those of the
    /// store, `Exhausted`.
    async fn sources_of_metrics(
        &self,
        tenant: &TenantId,
        request: &MetricsRequest,
    ) -> Result<Arc<SourceSet>> {
        let needs = vec![BlockNeed::around(Some(request.intervals.window()))];
        self.sources_for(tenant, needs, Evaluated::by(request)?).await
    }

    fn sources_for<'a>(
        &'a self,
        tenant: &'a TenantId,
        needs: Vec<BlockNeed>,
        evaluated: Evaluated<'a>,
    ) -> BoxFuture<'a, Result<Arc<SourceSet>>> {
        Box::pin(async move { self.core.sources(tenant, &needs, evaluated).await.map(Arc::new) })
    }

    /// Returns the plan of a search, with its sources. Errors: `Invalid` for a query that does not
    /// parse or validate, and those of opening the sources.
    pub fn plan_search<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a SearchRequest,
    ) -> BoxFuture<'a, Result<SearchPlan>> {
        Box::pin(async move {
            let query = skein_traceql::parse(&request.query)?;
            let needs = vec![BlockNeed::around(request.window)];
            let sources =
                self.sources_for(tenant, needs, Evaluated::TracesOf(&request.query)).await?;
            lower_search(query, sources, request, self.partitions())
        })
    }

    /// Runs a plan to its end. Dropping the future stops it. Errors: those of the nodes.
    pub fn execute<'a>(
        &'a self,
        plan: &'a Arc<dyn ExecutionPlan>,
    ) -> BoxFuture<'a, Result<Vec<arrow::record_batch::RecordBatch>>> {
        Box::pin(async move {
            let stream = plan.execute(0, self.new_context(None))?;
            Ok(stream.try_collect().await?)
        })
    }

    fn explain<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a SearchRequest,
        analyze: bool,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let SearchPlan { logical, plan, sources, .. } =
                self.plan_search(tenant, request).await?;
            let logical = logical.display_indent();
            if !analyze {
                return Ok(format!(
                    "{logical}\n\n{}",
                    DisplayableExecutionPlan::new(&*plan).indent(true)
                ));
            }
            self.execute(&plan).await?;
            Ok(format!(
                "{logical}\n\n{}{}",
                DisplayableExecutionPlan::with_metrics(&*plan).indent(true),
                store_totals(&sources.metrics.snapshot(), &stats_of_plan(&plan))
            ))
        })
    }

    fn explain_operands<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a MetricsRequest,
        analyze: bool,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let sources = self.sources_of_metrics(tenant, request).await?;
            let (opened, mut text) = (sources.sources().await?, String::new());
            let mut read = ScanStats::default();
            for operand in plan_over(&sources, opened, request, self.partitions())?.operands {
                let Some(plan) = operand.plan else { continue };
                let shown = if analyze {
                    self.execute(&plan).await?;
                    DisplayableExecutionPlan::with_metrics(&*plan)
                } else {
                    DisplayableExecutionPlan::new(&*plan)
                };
                text.push_str(&shown.indent(true).to_string());
                read = read.plus(&stats_of_plan(&plan));
            }
            if analyze {
                text.push_str(&store_totals(&sources.metrics.snapshot(), &read));
            }
            Ok(text)
        })
    }

    fn run_search<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a SearchRequest,
        progress: Option<&'a Progress<SearchResult>>,
    ) -> BoxFuture<'a, Result<SearchResult>> {
        Box::pin(async move {
            let plan = self.plan_search(tenant, request).await?;
            let sources = plan.sources.sources().await?;
            let cost = || {
                let mut stats = plan.sources.metrics.snapshot().plus(&stats_of_plan(&plan.plan));
                set_block_totals(&mut stats, sources);
                stats
            };
            // The pace in the context is the only difference between a search with progress and one
            // without: the plan is the same.
            let context = match progress {
                Some(progress) => with_pace(&self.new_context(Some(tenant)), progress.pace()),
                None => self.new_context(Some(tenant)),
            };
            let memory = Reservation::new("search results", &pool_of(&context));
            let batches = plan.plan.execute(0, context)?;
            let progress = progress.map(SearchProgress::new);
            let indexed = plan.sources.indexed().map_or(0, |part| part.row_groups());
            collect_results(
                batches,
                progress.as_ref(),
                row_groups_of(sources) + indexed,
                cost,
                memory,
            )
            .await
            .map(|result| note_oversized(result, &request.query, &plan.sources.oversized))
        })
    }

    /// Reads one tenant's part of a metrics query over several tenants.
    fn tenant_series<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a MetricsRequest,
        context: &'a Arc<TaskContext>,
    ) -> BoxFuture<'a, Result<TenantSeries>> {
        let reading = Box::pin(async move {
            let sources = self.sources_of_metrics(tenant, request).await?;
            let sources = for_compare(sources, request, &pool_of(context)).await?;
            let opened = sources.sources().await?;
            let mut plan = plan_over(&sources, opened, request, self.partitions())?;
            plan.read = plan.read.plus(&sources.metrics.snapshot());
            TenantSeries::read(plan, &InProcess { context, sources: opened }).await
        });
        TenantSeries::logged(reading, &self.log, tenant, request)
    }

    fn run_metrics<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a MetricsRequest,
        progress: Option<&'a Progress<MetricsResult>>,
    ) -> BoxFuture<'a, Result<MetricsResult>> {
        Box::pin(async move {
            let sources = self.sources_of_metrics(tenant, request).await?;
            let partitions = self.partitions();
            let (planning, context) = (sources.metrics.clone(), self.new_context(Some(tenant)));
            let running = Box::pin(metrics_over(sources, request, progress, partitions, &context));
            let mut found = planning.store.count(running).await?;
            found.stats = found.stats.plus(&planning.snapshot());
            found.into_result(&request.intervals)
        })
    }
}

#[async_trait]
impl QueryService for Engine {
    async fn trace_by_id(&self, tenant: &TenantId, request: TraceRequest) -> Result<TraceResult> {
        Ok(self.traces_by_id(tenant, vec![request]).await?.pop().unwrap_or_default())
    }

    async fn traces_by_id(
        &self,
        tenant: &TenantId,
        requests: Vec<TraceRequest>,
    ) -> Result<Vec<TraceResult>> {
        let metrics = ScanMetrics::default();
        let mut finding = Vec::new();
        for request in &requests {
            finding.push(self.core.sources_of_trace(tenant, request.id, request.window, &metrics));
        }
        let sources = try_join_all(finding).await?;
        let pool = self.core.pools.new_pool();
        let reading = traces_in(sources, &requests, self.core.returned_max, &metrics, &pool);
        metrics.store.count(Box::pin(reading)).await
    }

    async fn search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult> {
        let running = self.log.begin(tenant, Language::Traceql, &request.query);
        let result = self.run_search(tenant, &request, progress).await;
        running.end_with(&result, |found| (found.traces.len(), found.stats));
        result
    }

    async fn explain_search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String> {
        self.explain(tenant, &request, analyze).await
    }

    async fn explain_metrics(
        &self,
        tenant: &TenantId,
        request: MetricsRequest,
        analyze: bool,
    ) -> Result<String> {
        self.explain_operands(tenant, &request, analyze).await
    }

    async fn metrics_of_tenants(
        &self,
        tenants: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        let [tenant] = tenants else {
            let context = self.new_context(None);
            let readings = tenants
                .iter()
                .map(|tenant| self.tenant_series(tenant, &request, &context))
                .collect();
            return sum_of_tenants(readings, &request, progress, pool_of(&context)).await;
        };
        let running = self.log.begin(tenant, Language::Traceql, &request.query);
        let result = self.run_metrics(tenant, &request, progress).await;
        running.end_with(&result, |found| (found.series.len(), found.stats));
        result
    }

    async fn tag_names(
        &self,
        tenant: &TenantId,
        request: TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        let sources = self.core.tag_sources(tenant, request.window).await?;
        self.names_over(tenant, sources, &request, progress).await
    }

    async fn tag_values(
        &self,
        tenant: &TenantId,
        request: TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        skein_traceql::parse_identifier(&request.tag)?;
        let sources = self.core.tag_sources(tenant, request.window).await?;
        let values = self.values_over(tenant, sources, &request, progress).await?;
        Ok(united_values(vec![values], request.limits))
    }
}

#[async_trait]
impl SqlService for Engine {
    async fn prepare(&self, tenant: &TenantId, text: &str) -> Result<SqlStatement> {
        self.prepare_over(self, tenant, text).await
    }

    async fn tail(&self, tenant: &TenantId, request: TailRequest) -> Result<Tail> {
        Tail::open(self, tenant, request, None).await
    }

    async fn tail_pass(&self, tail: Tail) -> Result<(Tail, TailPass)> {
        tail.pass(SqlLimits::default()).await
    }
}

#[cfg(test)]
mod tests;
