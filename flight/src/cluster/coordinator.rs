//! Runs queries on a cluster: over the blocks in the store and the live spans of all workers.
//!
//! SQL has the first two of these steps, and then [`spread`] divides its scans. TraceQL has all:
//!
//! 1. Ask every worker which spans are live, then read the blocklist.
//! 2. Find the traces that are split over several sources, from the indexes of these.
//! 3. Divide the sources into one shard per worker: its own live spans, and some of the blocks. One
//!    shard also merges the split traces, and all others leave them out. Indexed blocks are not
//!    opened here: a shard names their index segments, and its number.
//! 4. Merge the results of all shards.
//!
//! So invariant EX-1 also holds across processes: each trace is read whole, and from one source.
//!
//! ```text
//! DistributedExec              datafusion-distributed: sends each worker its task
//!   NewestResultsExec          here: keeps the newest results (metrics: MetricsMergeExec, adds up)
//!     ShardResultsExec         here: receives the results of all shards, counts what they read
//!       NetworkCoalesceExec    the network
//!         DistributedLeafExec  one ShardExec per worker, with the whole plan of its shard
//! ```

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use async_trait::async_trait;
use datafusion::{
    arrow::record_batch::RecordBatch,
    catalog::Session,
    common::{DFSchema, DataFusionError, Result as DataFusionResult, internal_datafusion_err},
    execution::{
        SessionStateBuilder, TaskContext,
        context::{QueryPlanner, SessionState},
    },
    logical_expr::{EmptyRelation, LogicalPlan},
    physical_plan::{ExecutionPlan, SendableRecordBatchStream, execute_stream},
};
use datafusion_distributed::{
    DistributedExt, DistributedLeafExec, NetworkCoalesceExec, RouteTasksEvent,
    ScaleUpLeafNodeEvent, SessionStateBuilderExt, WorkerResolver,
};
use futures::{
    TryStreamExt,
    future::{BoxFuture, try_join_all},
};
use serde::de::DeserializeOwned;
use skein_base::{
    error::{Error, Result},
    memory::Pool,
    tenant::TenantId,
    time::Window,
};
use skein_engine::{
    plan::run_search::note_oversized,
    plan::{
        deadline::ScanDeadline,
        lower::{lower_metrics, lower_search},
        metrics_merge::MetricsMergeExec,
        newest_results::NewestResultsExec,
        run_metrics::{MetricsPlan, OperandPlan, PlanRunner, for_compare, run_operands},
        run_search::{SearchProgress, collect_results},
        shard::{ShardExec, sources_of},
        shard_results::{ShardResultsExec, read_by_shards},
        stats::store_totals,
        tenant_series::{TenantSeries, sum_of_tenants},
    },
    service::engine::Evaluated,
    service::{
        AnalysisService, Changes, Differences, DifferencesRequest, SqlService,
        engine::{Analysing, Engine, PlannedScan, StatementSources},
        tail::{LiveElsewhere, Tail, TailPass, TailRequest},
    },
    sql::{
        SqlLimits, SqlStatement, block_choice::BlockNeed, session::Distribution,
        worker_memory::RunOptions,
    },
};
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, ScanStats, SearchRequest, SearchResult, TagNames,
    TagNamesRequest, TagValues, TagValuesRequest, TraceOrder, TraceRequest, TraceResult,
    history::Language,
    progress::{Pace, Progress},
};
use skein_series::{evaluate, evaluate::distinct_operands, progress::MetricsProgress};
use skein_source::{
    SourceRef,
    live::RemoteLive,
    outline::Outline,
    scan_plan::ScanPlan,
    scan_plan::TraceIds,
    set::{SourceResolver, SourceSet},
    shards::{QueryShard, deal, deal_indexed, in_order_of},
};
use skein_wire::peers::{Peers, Workers, worker_names, worker_url};
use url::Url;

use super::retries::{Prepare, Retries};
use crate::{
    cluster::{
        analyses::Question,
        codec::PlanCodec,
        explain::explained,
        live_client::LiveClient,
        messages::{ANALYSIS, to_json},
        plan_channels::PlanChannels,
        spread,
        stored_tags::TagLister,
    },
    metrics::CoordinatorMetrics,
};

/// The fewest tasks of a stage. datafusion-distributed does not send a stage with a single task to
/// a worker. It would run such a stage in this process.
const TASKS_MIN: usize = 2;

/// Runs queries with the help of workers.
#[derive(Clone)]
pub struct Coordinator {
    engine: Arc<Engine>,
    workers: Arc<dyn Workers>,
    peers: Peers,
    remote: Arc<LiveClient>,
    resolver: Arc<dyn SourceResolver>,
    /// The type is hidden. Otherwise the compiler would prove `Sync` for SQL's whole syntax tree in
    /// each `async` method that borrows a coordinator, in every crate.
    session: Arc<dyn std::borrow::Borrow<SessionState> + Send + Sync>,
    distribution: Distribution,
    retries: Retries,
}

impl Coordinator {
    /// Makes a coordinator for `workers`, which it reaches through `peers`. `engine` must have the
    /// catalog of the same store. Its own live spans are ignored.
    pub fn new(
        engine: Arc<Engine>,
        workers: Arc<dyn Workers>,
        peers: Peers,
        metrics: CoordinatorMetrics,
    ) -> Self {
        let retries = Retries { workers: workers.clone(), peers: peers.clone(), metrics };
        let remote =
            Arc::new(LiveClient::new(workers.clone(), peers.clone(), engine.pools().clone()));
        let resolver = engine.cluster_resolver(None, remote.clone());
        let distribution = distribution(workers.clone(), peers.clone(), resolver.clone());
        let session = SessionStateBuilder::new()
            .with_default_features()
            .with_query_planner(Arc::new(FinishedPlanner));
        let mut session = (distribution.extend)(session).build();
        // By default, a query ends only after each worker has also sent the counters of
        // datafusion-distributed. They are not needed, because shards send their own counters with
        // their results.
        if let Err(error) = session.set_distributed_metrics_collection(false) {
            tracing::debug!(%error, "failed to disable distributed metrics collection");
        }
        let session = Arc::new(session);
        Self { engine, workers, peers, remote, resolver, session, distribution, retries }
    }

    fn session(&self) -> &SessionState {
        (*self.session).borrow()
    }

    /// Finds the sources of a query and divides them into one shard per worker. The first shard
    /// also merges the split traces. Cost: one question to every worker, and the indexes of the
    /// unindexed blocks. Errors: `Unavailable` if a worker does not answer, otherwise those of the store.
    pub async fn plan_shards(
        &self,
        tenant: &TenantId,
        window: Option<Window>,
        evaluated: Evaluated<'_>,
    ) -> Result<(PlannedScan, Vec<QueryShard>)> {
        let scan = self
            .engine
            .plan_scan(tenant, &[BlockNeed::around(window)], evaluated, &*self.remote)
            .await?;
        let shards = self.shards_of(&scan)?;
        Ok((scan, shards))
    }

    fn shards_of(&self, scan: &PlannedScan) -> Result<Vec<QueryShard>> {
        let tenant = &scan.plan.tenant;
        let blocks: Vec<_> =
            scan.blocks.iter().map(|block| (block.meta().id, block.meta().data_bytes)).collect();
        let workers = self.peers.usable(worker_names(&*self.workers)?);
        let mut shards = deal(&workers, &scan.listed, &blocks)?;
        if let Some(indexed) = &scan.plan.indexed {
            deal_indexed(tenant, &workers, indexed, &mut shards)?;
        }
        if scan.plan.split.is_some() || scan.plan.trees.is_some() {
            // Always choose the same worker, so that it finds the merged traces in its cache. It
            // also has the first shard of the indexed blocks, which names their holders.
            let with_shards = || shards.iter().map(|shard| shard.worker.clone()).collect();
            let readers = if workers.is_empty() { with_shards() } else { workers.clone() };
            let worker = in_order_of(tenant, readers).into_iter().next();
            let worker = worker.ok_or_else(|| Error::unavailable("no workers are available"))?;
            let own = match shards.iter().position(|shard| shard.worker == worker) {
                Some(at) => shards.remove(at),
                None => QueryShard::empty(&worker),
            };
            shards.insert(0, own);
        }
        Ok(shards)
    }

    /// Plans a search. The plan can [`run`](Self::run) once. Returns None if there is nothing to
    /// search. Errors: `Invalid` if the query cannot be parsed or validated, otherwise those of
    /// [`Self::plan_shards`].
    pub fn plan_search<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a SearchRequest,
    ) -> BoxFuture<'a, Result<Option<Arc<dyn ExecutionPlan>>>> {
        Box::pin(async move {
            Ok(self.plan_search_at(tenant, request, None).await?.map(|(plan, ..)| plan))
        })
    }

    /// Plans a search. Also returns the number of its row groups, the cost of planning, and the
    /// oversized traces. With `pace`, the shards send partial results.
    async fn plan_search_at(
        &self,
        tenant: &TenantId,
        request: &SearchRequest,
        pace: Option<Pace>,
    ) -> Result<Option<(Arc<dyn ExecutionPlan>, u64, ScanStats, TraceIds)>> {
        let query = skein_traceql::parse(&request.query)?;
        let order = TraceOrder::of(&query)?;
        let (scan, shards) =
            self.plan_shards(tenant, request.window, Evaluated::TracesOf(&request.query)).await?;
        let partitions = self.engine.partitions();
        let lower = |sources| Ok(lower_search(query.clone(), sources, request, partitions)?.plan);
        let Some(results) = self.shard_results(&scan, &shards, pace, lower)? else {
            return Ok(None);
        };
        let first = NewestResultsExec::new(results, request.limit).with_order(order);
        let plan = self.distribute(Arc::new(first)).await?;
        Ok(Some((plan, scan.row_groups(), scan.read, scan.oversized().clone())))
    }

    /// Plans a metrics query: one plan per operand, all over the same versions of the same sources.
    /// Each plan can [`run`](Self::run) once. Errors: `Invalid` if the query cannot be parsed or
    /// validated or is not a metrics query, otherwise those of [`Self::plan_shards`].
    pub fn plan_metrics<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a MetricsRequest,
    ) -> BoxFuture<'a, Result<MetricsPlan>> {
        Box::pin(async move { self.plan_metrics_at(tenant, request, None).await })
    }

    /// Plans a metrics query. With `pace`, the shards send partial results.
    async fn plan_metrics_at(
        &self,
        tenant: &TenantId,
        request: &MetricsRequest,
        pace: Option<Pace>,
    ) -> Result<MetricsPlan> {
        let (query, detail) = evaluate::parse_request(request)?;
        let evaluated = Evaluated::by(request)?;
        let needs = [BlockNeed::around(Some(request.intervals.window()))];
        let mut scan = self.engine.plan_scan(tenant, &needs, evaluated, &*self.remote).await?;
        if evaluated == Evaluated::Traces {
            let sources = Arc::new(scan.sources(self.resolver.clone()));
            let sources = for_compare(sources, request, &self.pool()).await?;
            (scan.plan, scan.read) = (sources.plan().clone(), sources.metrics.snapshot());
        }
        let shards = self.shards_of(&scan)?;
        let (intervals, partitions) = (request.intervals, self.engine.partitions());
        let mut operands: Vec<OperandPlan> = Vec::new();
        for (key, (pipeline, function)) in distinct_operands(&query) {
            let lower = |sources| {
                lower_metrics(pipeline, function, sources, intervals, &detail, partitions)
            };
            let plan = match self.shard_results(&scan, &shards, pace, lower)? {
                Some(partials) => {
                    let sum = MetricsMergeExec::new(
                        partials,
                        detail.cell_kind(function),
                        intervals.count(),
                    );
                    Some(self.distribute(Arc::new(sum)).await?)
                }
                None => None,
            };
            operands.push(OperandPlan { key, function: function.clone(), plan });
        }
        let row_groups = scan.row_groups() * operands.len() as u64;
        let oversized_trace =
            scan.oversized().first().copied().filter(|_| evaluated != Evaluated::Spans);
        Ok(MetricsPlan {
            query,
            detail,
            operands,
            row_groups,
            read: ScanStats { oversized_trace, ..scan.read },
            expired_until_unix_nano: scan.plan.expired_until_unix_nano(),
        })
    }

    /// Returns the plan that collects the results of all shards. `lower` makes the plan for a set of
    /// sources. Returns None if there are no sources, or if the query can never match. Errors: those
    /// of `lower`, `Internal`.
    fn shard_results(
        &self,
        scan: &PlannedScan,
        shards: &[QueryShard],
        pace: Option<Pace>,
        lower: impl Fn(Arc<SourceSet>) -> Result<Arc<dyn ExecutionPlan>>,
    ) -> Result<Option<Arc<dyn ExecutionPlan>>> {
        // A plan without a scan means that the optimiser has found that the query can never match,
        // whatever is stored.
        let shard = |worker: &Arc<str>, plan: ScanPlan| -> Result<Option<Arc<dyn ExecutionPlan>>> {
            let plan = lower(Arc::new(SourceSet::new(plan, self.resolver.clone())))?;
            if sources_of(&plan).is_none() {
                return Ok(None);
            }
            let shard = ShardExec::new(plan, worker.clone())?
                .with_progress(pace.map(|pace| pace.durations()));
            Ok(Some(Arc::new(shard)))
        };
        let Some(QueryShard { worker, .. }) = shards.first() else { return Ok(None) };
        let empty = std::iter::repeat_with(|| (worker, ScanPlan::empty(scan.plan.tenant.clone())));
        let plans = shards.iter().map(|own| &own.worker).zip(scan.plan.divide(shards));
        let plans = plans.chain(empty).take(shards.len().max(TASKS_MIN));
        let variants = plans.map(|(worker, plan)| shard(worker, plan));
        let Some(variants) = variants.collect::<Result<Option<Vec<_>>>>()? else { return Ok(None) };
        let tasks = variants.len();
        let leaf = DistributedLeafExec::try_new(variants[0].clone(), variants)?;
        let input = Arc::new(NetworkCoalesceExec::try_new(Arc::new(leaf), tasks, 1)?);
        Ok(Some(Arc::new(ShardResultsExec::new(input)?)))
    }

    /// Returns the processes that read blocks, in the order of the tenant.
    fn readers(&self, tenant: &TenantId) -> Result<Vec<Arc<str>>> {
        Ok(in_order_of(tenant, self.peers.usable(worker_names(&*self.workers)?)))
    }

    fn tag_lister(&self, tenant: &TenantId) -> Result<TagLister<'_>> {
        Ok(TagLister {
            engine: &self.engine,
            peers: &self.peers,
            remote: &self.remote,
            readers: self.readers(tenant)?,
        })
    }

    /// Has the first reader of the tenant run an analysis. If it fails, the next one is asked.
    fn analysing<'a, T: DeserializeOwned + Send + 'a>(
        &'a self,
        tenant: &'a TenantId,
        question: &'a Question,
    ) -> Analysing<'a, T> {
        Box::pin(async move {
            let (body, attempts) = (to_json(question)?, AtomicUsize::new(0));
            let attempt = || async {
                let readers = self.readers(tenant)?;
                let reader = readers.iter().cycle().nth(attempts.fetch_add(1, Relaxed));
                let reader =
                    reader.ok_or_else(|| Error::unavailable("no workers are available"))?;
                self.remote.ask_json(reader, ANALYSIS, body.clone()).await
            };
            self.retries.run(attempt).await
        })
    }

    /// Lets datafusion-distributed divide a plan: at the plan's own network nodes if it has some,
    /// else where datafusion-distributed chooses. Errors: `Internal`.
    pub fn distribute(
        &self,
        plan: Arc<dyn ExecutionPlan>,
    ) -> BoxFuture<'_, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let mut session = self.session().clone();
            session.config_mut().set_extension(Arc::new(FinishedPlan(plan)));
            // datafusion-distributed divides plans only while it plans a query, and planning needs a
            // logical plan. So it gets an empty one, and finds the finished plan in the configuration.
            let nothing = LogicalPlan::EmptyRelation(EmptyRelation {
                produce_one_row: false,
                schema: Arc::new(DFSchema::empty()),
            });
            Ok(self.session().query_planner().create_physical_plan(&nothing, &session).await?)
        })
    }

    /// Returns the sources of `needs` as one set. SQL needs one set instead of one shard per worker,
    /// because datafusion-distributed divides its scans. Cost: that of [`Self::plan_shards`], and
    /// one question per live head block, whose columns a statement must know. Errors: those of
    /// `plan_shards`.
    pub async fn scan_sources(
        &self,
        tenant: &TenantId,
        needs: &[BlockNeed],
        evaluated: Evaluated<'_>,
    ) -> Result<SourceSet> {
        let scan = self.engine.plan_scan(tenant, needs, evaluated, &*self.remote).await?;
        let set = scan.sources(self.resolver.clone());
        let PlannedScan { listed: live, blocks, .. } = scan;
        let mut workers = Urls(self.workers.clone(), self.peers.clone()).get_urls()?;
        workers.sort();
        workers.dedup();
        // datafusion-distributed runs a plan here unless it has several tasks.
        let runs_elsewhere = workers.len() >= TASKS_MIN && self.engine.partitions() >= TASKS_MIN;
        if !runs_elsewhere {
            set.sources().await?;
            return Ok(set);
        }
        let asking: Vec<_> = live.iter().map(|own| self.remote.outline(tenant, own)).collect();
        let blocks = blocks.into_iter().map(|block| block as SourceRef).collect();
        Ok(set.with_outline(Outline { blocks, live: try_join_all(asking).await? }))
    }

    /// Runs a plan to its end. Dropping the future stops the work of all workers. Errors: those of
    /// the nodes, with the name of the worker.
    pub fn run<'a>(
        &'a self,
        plan: &'a Arc<dyn ExecutionPlan>,
    ) -> BoxFuture<'a, Result<Vec<RecordBatch>>> {
        Box::pin(async move {
            Ok(self.start(plan, None, ScanDeadline::default())?.try_collect().await?)
        })
    }

    /// Makes one attempt at a search.
    fn search_once<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a SearchRequest,
        progress: Option<(&'a SearchProgress<'a>, Pace)>,
    ) -> BoxFuture<'a, Result<SearchResult>> {
        Box::pin(async move {
            let (reporting, pace) = progress.unzip();
            let Some((plan, row_groups, read, oversized)) =
                self.plan_search_at(tenant, request, pace).await?
            else {
                return Ok(SearchResult::default());
            };
            let cost = || read.plus(&read_by_shards(&plan));
            let (batches, memory) = (
                self.start(&plan, pace, ScanDeadline::default())?,
                self.engine.reservation("search results"),
            );
            let result = collect_results(batches, reporting, row_groups, cost, memory).await?;
            Ok(note_oversized(result, &request.query, &oversized))
        })
    }

    fn explain_once<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a SearchRequest,
        analyze: bool,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let Some((plan, _, planning, _)) = self.plan_search_at(tenant, request, None).await?
            else {
                return Ok("nothing to search\n".into());
            };
            if !analyze {
                return explained(&plan, false);
            }
            self.run(&plan).await?;
            let totals = store_totals(&planning, &read_by_shards(&plan));
            Ok([explained(&plan, true)?, totals].concat())
        })
    }

    fn explain_metrics_once<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a MetricsRequest,
        analyze: bool,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(async move {
            let (mut text, mut read) = (String::new(), ScanStats::default());
            let planned = self.plan_metrics(tenant, request).await?;
            for operand in planned.operands {
                let Some(plan) = operand.plan else {
                    text.push_str("nothing to read\n");
                    continue;
                };
                if analyze {
                    self.run(&plan).await?;
                }
                text.push_str(&explained(&plan, analyze)?);
                read = read.plus(&read_by_shards(&plan));
            }
            if analyze {
                text.push_str(&store_totals(&planned.read, &read));
            }
            Ok(text)
        })
    }

    /// Reads one tenant's part of a metrics query over several tenants.
    fn tenant_series<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a MetricsRequest,
    ) -> BoxFuture<'a, Result<TenantSeries>> {
        let attempt = move || async move {
            let plan = self.plan_metrics(tenant, request).await?;
            TenantSeries::read(plan, self).await
        };
        let reading = Box::pin(self.retries.run(attempt));
        TenantSeries::logged(reading, self.engine.query_log(), tenant, request)
    }

    /// Makes one attempt at a metrics query.
    fn metrics_once<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a MetricsRequest,
        progress: Option<(&'a MetricsProgress<'a>, Pace)>,
    ) -> BoxFuture<'a, Result<MetricsResult>> {
        Box::pin(async move {
            let pace = progress.map(|(_, pace)| pace);
            let plan = self.plan_metrics_at(tenant, request, pace).await?;
            run_operands(plan, request, progress, self).await?.into_result(&request.intervals)
        })
    }
}

impl StatementSources for Coordinator {
    fn open<'a>(
        &'a self,
        tenant: &'a TenantId,
        needs: &'a [BlockNeed],
        evaluated: Evaluated<'a>,
    ) -> BoxFuture<'a, Result<Arc<SourceSet>>> {
        Box::pin(async move { self.scan_sources(tenant, needs, evaluated).await.map(Arc::new) })
    }

    fn cluster(&self) -> Option<(&Distribution, &dyn RemoteLive)> {
        Some((&self.distribution, &*self.remote))
    }
}

impl PlanRunner for Coordinator {
    fn start(
        &self,
        plan: &Arc<dyn ExecutionPlan>,
        pace: Option<Pace>,
        deadline: ScanDeadline,
    ) -> Result<SendableRecordBatchStream> {
        let mut session = self.session().clone();
        session.config_mut().options_mut().extensions.insert(deadline);
        if let Some(pace) = pace {
            session.config_mut().set_extension(Arc::new(pace));
        }
        let context = TaskContext::from(&session).with_runtime(self.engine.pools().new_runtime());
        Ok(execute_stream(plan.clone(), Arc::new(context))?)
    }

    fn cost(&self, plan: &Arc<dyn ExecutionPlan>) -> ScanStats {
        read_by_shards(plan)
    }

    fn pool(&self) -> Pool {
        self.engine.pools().new_pool()
    }
}

#[async_trait]
impl QueryService for Coordinator {
    async fn trace_by_id(&self, tenant: &TenantId, request: TraceRequest) -> Result<TraceResult> {
        Ok(self.traces_by_id(tenant, vec![request]).await?.pop().unwrap_or_default())
    }

    async fn traces_by_id(
        &self,
        tenant: &TenantId,
        requests: Vec<TraceRequest>,
    ) -> Result<Vec<TraceResult>> {
        self.engine.traces_with(tenant, &requests, &*self.remote).await
    }

    async fn search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult> {
        let running = self.engine.query_log().begin(tenant, Language::Traceql, &request.query);
        let reporting = progress.map(SearchProgress::new);
        let paced = reporting.as_ref().zip(progress.map(Progress::pace));
        let result = self.retries.run(|| self.search_once(tenant, &request, paced)).await;
        running.end_with(&result, |found| (found.traces.len(), found.stats));
        result
    }

    async fn explain_search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String> {
        self.retries.run(|| self.explain_once(tenant, &request, analyze)).await
    }

    async fn explain_metrics(
        &self,
        tenant: &TenantId,
        request: MetricsRequest,
        analyze: bool,
    ) -> Result<String> {
        self.retries.run(|| self.explain_metrics_once(tenant, &request, analyze)).await
    }

    async fn metrics_of_tenants(
        &self,
        tenants: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        let [tenant] = tenants else {
            let readings =
                tenants.iter().map(|tenant| self.tenant_series(tenant, &request)).collect();
            return sum_of_tenants(readings, &request, progress, self.pool()).await;
        };
        let running = self.engine.query_log().begin(tenant, Language::Traceql, &request.query);
        let reserved = || self.engine.reservation("partial series");
        let reporting =
            progress.map(|progress| MetricsProgress::new(progress, &request, reserved()));
        let paced = reporting.as_ref().zip(progress.map(Progress::pace));
        let result = self.retries.run(|| self.metrics_once(tenant, &request, paced)).await;
        running.end_with(&result, |found| (found.series.len(), found.stats));
        result
    }

    async fn tag_names(
        &self,
        tenant: &TenantId,
        request: TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        self.tag_lister(tenant)?.names(tenant, &request, progress).await
    }

    async fn tag_values(
        &self,
        tenant: &TenantId,
        request: TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        skein_traceql::parse_identifier(&request.tag)?;
        self.tag_lister(tenant)?.values(tenant, &request, progress).await
    }
}

#[async_trait]
impl AnalysisService for Coordinator {
    async fn changes(&self, tenant: &TenantId, window: Window) -> Result<Changes> {
        let question = Question::changes(tenant, window);
        self.engine.logged_changes(tenant, window, self.analysing(tenant, &question)).await
    }

    async fn differences(
        &self,
        tenant: &TenantId,
        request: DifferencesRequest,
    ) -> Result<Differences> {
        let question = Question::differences(tenant, &request);
        self.engine.logged_differences(tenant, &request, self.analysing(tenant, &question)).await
    }
}

/// Runs SQL statements. datafusion-distributed decides which scans are divided, and [`spread`]
/// divides them. The traces that are split over several sources are read by one task.
#[async_trait]
impl SqlService for Coordinator {
    async fn prepare(&self, tenant: &TenantId, text: &str) -> Result<SqlStatement> {
        let asked = (self.clone(), tenant.clone(), text.to_owned());
        let prepare: Prepare = Arc::new(move || {
            let (this, tenant, text) = asked.clone();
            Box::pin(async move { this.engine.prepare_over(&this, &tenant, &text).await })
        });
        let (statement, retries) = (self.retries.run(&*prepare).await?, self.retries.clone());
        Ok(statement.started_by(Arc::new(move |statement, parameters| {
            Box::pin(retries.clone().start(statement, parameters, prepare.clone()))
        })))
    }

    async fn tail(&self, tenant: &TenantId, request: TailRequest) -> Result<Tail> {
        let columns = if request.names_attributes() {
            self.remote.columns(tenant).await?
        } else {
            Vec::new()
        };
        let live = LiveElsewhere { live: self.remote.clone(), columns };
        Tail::open(&self.engine, tenant, request, Some(live)).await
    }

    async fn tail_pass(&self, tail: Tail) -> Result<(Tail, TailPass)> {
        tail.pass(SqlLimits::default()).await
    }
}

/// Returns the settings with which a session divides its plans between `workers`.
fn distribution(
    workers: Arc<dyn Workers>,
    peers: Peers,
    resolver: Arc<dyn SourceResolver>,
) -> Distribution {
    let extend = Arc::new(move |session: SessionStateBuilder| {
        let (dividing, routing) = (workers.clone(), workers.clone());
        session
            .with_distributed_worker_resolver(Urls(workers.clone(), peers.clone()))
            .with_distributed_channel_resolver(PlanChannels(peers.clone()))
            .with_distributed_user_codec(PlanCodec::new(resolver.clone()))
            // This only registers the options for sending. A statement sets them when it starts.
            .with_distributed_option_extension(RunOptions::default())
            .with_distributed_option_extension(ScanDeadline::default())
            .with_distributed_desired_task_count_handler(spread::desired_task_count)
            .with_distributed_scale_up_leaf_node_handler(move |event: ScaleUpLeafNodeEvent<'_>| {
                spread::scale_up_leaf(event, &*dividing)
            })
            .with_distributed_route_tasks_handler(move |event: RouteTasksEvent<'_>| {
                spread::route_tasks(event, &*routing)
            })
            .with_distributed_planner()
    });
    Distribution { extend }
}

/// Returns the workers in the form that datafusion-distributed needs.
struct Urls(Arc<dyn Workers>, Peers);

impl WorkerResolver for Urls {
    fn get_urls(&self) -> DataFusionResult<Vec<Url>> {
        let mut urls = self.0.live_urls();
        urls.retain(|url| self.1.is_healthy(url));
        urls.extend(self.1.usable(self.0.urls()));
        urls.into_iter().map(|url| worker_url(&url).map_err(DataFusionError::from)).collect()
    }
}

/// A finished plan, stored in the configuration of a session. datafusion-distributed divides plans
/// only in its query planner, and this is the way to pass a finished plan there.
struct FinishedPlan(Arc<dyn ExecutionPlan>);

/// A query planner that returns the finished plan.
#[derive(Debug)]
struct FinishedPlanner;

#[async_trait]
impl QueryPlanner for FinishedPlanner {
    async fn create_physical_plan(
        &self,
        _: &LogicalPlan,
        session: &dyn Session,
    ) -> DataFusionResult<Arc<dyn ExecutionPlan>> {
        let made = session.config().get_extension::<FinishedPlan>();
        made.map(|made| made.0.clone())
            .ok_or_else(|| internal_datafusion_err!("no plan to split into query shards"))
    }
}
