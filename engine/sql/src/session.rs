//! A session for one SQL statement, from its text to its rows.
//!
//! [`SqlStatement::prepare`] checks the text, adds the tenant's tables and functions over one
//! snapshot of its spans, and plans the statement. [`SqlStatement::run`] executes the plan within
//! the statement's limits.

use std::{borrow::Cow, fmt, sync::Arc};

use arrow::{
    datatypes::{DataType, Schema, SchemaRef},
    record_batch::RecordBatch,
    temporal_conversions::timestamp_ns_to_datetime,
};
use datafusion::{
    catalog::information_schema::INFORMATION_SCHEMA,
    common::{
        ParamValues, Result as DataFusionResult,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    datasource::provider_as_source,
    execution::{
        SessionState, SessionStateBuilder, TaskContext, context::SQLOptions,
        runtime_env::RuntimeEnv,
    },
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder},
    physical_plan::{ExecutionPlan, empty::EmptyExec, execute_stream},
};
use futures::{
    StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use skein_base::{
    error::{Error, ErrorKind, Result},
    memory::Reservation,
    stop,
    tenant::TenantId,
    time::Window,
};
use skein_eval::needs::FieldLevel;
use skein_query::{
    ScanStats,
    history::{Language, QueryLog, RunningQuery},
};
use skein_source::set::{SourceSet, set_block_totals};
use tokio::runtime::Handle;

pub use super::state::with_statement_functions;
use super::{
    advice::{MISPLACED_SUBQUERY, advice},
    block_choice::{self, BlockNeed, Premises},
    columns::SqlColumn,
    deadline::deadline_of,
    dependencies::narrow_graphs,
    dialect::{self, TableColumns},
    error::{missing_field, sql_error},
    functions::calls_as_columns,
    guards::guarded,
    ilike,
    limits::{SentTotals, SqlLimits, reserve_large_rows},
    names,
    parameters::with_values,
    patterns, planning,
    read_columns::ReadColumns,
    rollups, running,
    sandbox::FunctionMemory,
    schemas::add_tables,
    span_estimate::{call_cost_max, relative_call_cost},
    spelling::spell_constants,
    state::new_state,
    statements, system,
    table::SqlTable,
    undivided::needs_one_process,
    warning::{
        self, llm_counts,
        unknown_names::{services_in, unknown_keys, unknown_services},
    },
    wildcard,
    worker_memory::RunOptions,
};
use skein_plan::{
    deadline::ScanDeadline,
    memory::{evicted, pool_over},
    stats::stats_of_plan,
};

/// The name of the catalog that contains the tenant's tables.
pub const CATALOG: &str = "skein";

/// Returns the name of the schema with the tables of `tenant`. It is the tenant's name, unless that
/// is the name of a schema which all tenants have; then `tenant_` is put before it. Table names
/// without a schema work in both cases.
pub fn schema_name(tenant: &TenantId) -> String {
    match tenant.as_str() {
        taken @ (system::SCHEMA | INFORMATION_SCHEMA) => format!("tenant_{taken}"),
        free => free.to_owned(),
    }
}

/// How DataFusion begins its refusal to sort groups by a computed column without a name.
const UNNAMED_IN_ORDER_BY: &str = "Column in ORDER BY must be in GROUP BY";

/// The most trial plans of a statement, see [`TableColumns`].
const TRIALS_MAX: usize = 16;
const TOO_MANY_TRIALS: &str =
    "the statement is too large to plan: replace USING and NATURAL JOIN by ON in some subqueries";

const READ_ONLY: &str = "only read-only statements are allowed (SELECT, EXPLAIN, SHOW)";

/// The longest text of a statement in bytes. It equals the default limit for TraceQL queries.
pub const TEXT_BYTES_MAX: usize = 128 << 10;

/// A statement that was parsed, checked and planned over a snapshot of the tenant's spans. A clone
/// reads the same snapshot.
#[derive(Clone)]
pub struct SqlStatement {
    planned: Arc<dyn Planned>,
    tenant: TenantId,
    parts: SessionParts,
    language: Language,
    text: String,
    threads: Option<Handle>,
    limits: SqlLimits,
    memory: FunctionMemory,
    starter: Option<Starter>,
    /// The warnings that the plan does not show.
    warnings: Vec<String>,
    /// The keys that `attr()` looks up in spans.
    attr_keys: Vec<String>,
    /// The needs before subqueries were rewritten. If that leaves no scan, they still supply the columns.
    written_needs: Vec<BlockNeed>,
}

/// Starts a statement in place of [`SqlStatement::started`], for example to retry it.
pub type Starter = Arc<
    dyn Fn(SqlStatement, Option<ParamValues>) -> BoxFuture<'static, Result<SqlRows>> + Send + Sync,
>;

/// The logical plan of a statement, and the session in which it was made.
///
/// This trait hides their types. Otherwise, for each future that holds a statement, the compiler
/// would prove `Send` for the whole syntax tree of SQL and generate the code that copies and drops it.
trait Planned: Send + Sync {
    fn state(&self) -> &SessionState;
    fn plan(&self) -> &LogicalPlan;
}

impl Planned for (SessionState, LogicalPlan) {
    fn state(&self) -> &SessionState {
        &self.0
    }

    fn plan(&self) -> &LogicalPlan {
        &self.1
    }
}

/// The rows of a running statement.
pub struct SqlRows {
    /// The columns.
    pub schema: SchemaRef,
    /// The batches. Dropping them stops the work. Errors: `Invalid` for values that an expression
    /// does not accept, `Exhausted`, and those of the sources.
    pub batches: BoxStream<'static, Result<RecordBatch>>,
    /// The running plan, for its counters.
    pub cost: SqlCost,
}

/// Returns the parameters of `LIMIT` and `OFFSET` in `plan`. DataFusion infers no type for them.
/// Errors: those of DataFusion.
fn counts_in(plan: &LogicalPlan) -> Result<Vec<String>> {
    let mut ids = Vec::new();
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Limit(limit) = node {
            for count in limit.skip.iter().chain(&limit.fetch) {
                count.apply(|expr| {
                    if let Expr::Placeholder(placeholder) = expr {
                        ids.push(placeholder.id.clone());
                    }
                    Ok(TreeNodeRecursion::Continue)
                })?;
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(ids)
}

/// Gives access to the counters of a running statement.
#[derive(Debug, Clone)]
pub struct SqlCost {
    plan: Arc<Mutex<Arc<dyn ExecutionPlan>>>,
    sources: Arc<SourceSet>,
}

impl SqlCost {
    fn plan(&self) -> Arc<dyn ExecutionPlan> {
        self.plan.lock().clone()
    }

    /// Drops the plan with its counters, also for all clones. A join keeps its smaller side there.
    pub(crate) fn drop_plan(&self) {
        *self.plan.lock() = Arc::new(EmptyExec::new(Arc::new(Schema::empty())));
    }

    /// Counts the store reads of a finished probe for the statement that shares its sources.
    pub(crate) fn count_as_planning(&self) {
        let stats = stats_of_plan(&self.plan());
        self.sources.metrics.store.add(stats.store_requests, stats.store_bytes);
    }

    /// Returns the counters so far.
    pub fn stats(&self) -> BoxFuture<'_, Result<ScanStats>> {
        Box::pin(async move {
            let mut stats = self.sources.metrics.snapshot().plus(&stats_of_plan(&self.plan()));
            set_block_totals(&mut stats, &self.sources.stored().await?);
            Ok(stats)
        })
    }

    /// Returns how many row groups the statement reads or skips in total: those of all sources,
    /// once for each scan.
    pub fn row_groups(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let indexed = self.sources.indexed().map_or(0, |part| part.row_groups());
            let row_groups = self.sources.unindexed_size().await?.1 + indexed;
            Ok(row_groups * scans_of(&self.plan()))
        })
    }
}

fn scans_of(plan: &Arc<dyn ExecutionPlan>) -> u64 {
    let below = plan.children().into_iter().map(scans_of).sum::<u64>();
    below + u64::from(plan.name().ends_with("ScanExec"))
}

/// How plans run on several processes.
#[derive(Clone)]
pub struct Distribution {
    /// Extends a session so that it divides its plans.
    pub extend: Arc<dyn Fn(SessionStateBuilder) -> SessionStateBuilder + Send + Sync>,
}

impl fmt::Debug for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Distribution")
    }
}

/// The parts that a session is made of.
#[derive(Debug, Clone)]
pub struct SessionParts {
    /// The sources of the spans.
    pub sources: Arc<SourceSet>,
    /// The facts that the plan takes from elsewhere than its sources.
    pub premises: Arc<Premises>,
    /// The runtime, with its memory pool.
    pub runtime: Arc<RuntimeEnv>,
    /// The number of partitions of each scan. They are read at the same time.
    pub partitions: usize,
    /// How plans are distributed. None runs them in this process.
    pub distribution: Option<Distribution>,
    /// The log of queries.
    pub log: Arc<QueryLog>,
}

impl SqlStatement {
    /// Parses, checks and plans `text` for `tenant`. Errors: `Invalid` if the text is not exactly
    /// one reading statement or cannot be planned.
    pub fn prepare<'a>(
        tenant: &'a TenantId,
        parts: SessionParts,
        text: &'a str,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(Self::planned(tenant, parts, text))
    }

    async fn planned(tenant: &TenantId, parts: SessionParts, text: &str) -> Result<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the statement has {} bytes, but at most {TEXT_BYTES_MAX} are allowed",
                text.len()
            )));
        }
        statements::check_text(text)?;
        let memory = FunctionMemory::default();
        let mut state = new_state(tenant, &parts, &memory)?;
        let depth_max = state.config_options().sql_parser.recursion_limit.get();
        let parse = || planning::parse(text, depth_max).map_err(sql_error);
        let mut statement = parse()?;
        let constructs = dialect::check_constructs(&statement);
        let calls = calls_as_columns(&mut statement);
        dialect::translate(&mut statement).map_err(sql_error)?;
        statements::check_statement(&statement)?;
        if !statements::reads(&statement) {
            return Err(Error::invalid(READ_ONLY));
        }
        let stars = planning::check_syntax(&statement).map_err(sql_error)?;
        let columns = add_tables(&mut state, tenant, &parts, text, &calls).await?;
        planning::check_stars(stars, columns.len()).map_err(sql_error)?;
        let (mut names_sorted_columns, joined) = (false, Arc::new(TableColumns::default()));
        let mut trials = 0;
        let plan = loop {
            names::quote(&mut statement, &columns);
            patterns::guard(&mut statement)?;
            let is_trial = !dialect::translate_joins(&mut statement, &joined).map_err(sql_error)?;
            if is_trial && trials == 0 {
                state.register_relation_planner(joined.clone()).map_err(sql_error)?;
            }
            planning::check_syntax(&statement).map_err(sql_error)?;
            let (hides_star, known) = (wildcard::hide(&mut statement), joined.count());
            match state.statement_to_plan(statement).await {
                _ if trials == TRIALS_MAX && is_trial => {
                    return Err(Error::invalid(TOO_MANY_TRIALS));
                }
                _ if joined.count() > known => trials += 1,
                // `ORDER BY` refers to a computed column without a name.
                Err(error)
                    if !names_sorted_columns
                        && error.strip_backtrace().contains(UNNAMED_IN_ORDER_BY) =>
                {
                    names_sorted_columns = true;
                }
                plan if hides_star => break plan.map(wildcard::restore),
                plan => break plan,
            }
            // Parse the text again: otherwise a copy of every statement would be needed.
            stop::check()?;
            statement = parse()?;
            if names_sorted_columns {
                names::name_sorted_columns(&mut statement);
            }
            calls_as_columns(&mut statement);
            dialect::translate(&mut statement).map_err(sql_error)?;
        };
        // Some refusals of DataFusion get more specific advice than an unknown construct.
        if !plan.as_ref().is_err_and(|error| advice(&error.strip_backtrace()).is_some()) {
            constructs.map_err(sql_error)?;
        }
        let plan = plan.map_err(|error| match missing_field(&error) {
            Some((field, _))
                if parse().is_ok_and(|parsed| names::is_alias(&parsed, &field.name)) =>
            {
                Error::invalid(format!(
                    "the alias \"{}\" can be used only in GROUP BY, HAVING and ORDER BY: \
                         repeat its expression elsewhere",
                    field.name
                ))
            }
            _ => sql_error(error),
        })?;
        let reading = SQLOptions::new()
            .with_allow_ddl(false)
            .with_allow_dml(false)
            .with_allow_statements(false);
        reading
            .verify_plan(&plan)
            .map_err(|error| Error::invalid(format!("{READ_ONLY}: {}", error.strip_backtrace())))?;
        let warnings = Vec::from_iter(dialect::check_reused_tables(&plan).map_err(sql_error)?);
        let written_needs = if dialect::has_subqueries(&plan) {
            block_choice::needs_of_scans(&plan)?
        } else {
            Vec::new()
        };
        let plan = dialect::with_exact_constants(plan)
            .and_then(dialect::with_qualified_unions)
            .and_then(dialect::rewrite_subqueries)
            .map_err(sql_error)?;
        if parts.distribution.is_some() && needs_one_process(&plan).map_err(sql_error)? {
            // The statement may run much later, when the listed live spans are gone.
            parts.sources.sources().await?;
            let parts = SessionParts { distribution: None, ..parts };
            return Box::pin(Self::planned(tenant, parts, text)).await;
        }
        let (tenant, text) = (tenant.clone(), text.to_owned());
        Ok(Self {
            planned: Arc::new((state, plan)),
            tenant,
            parts,
            language: Language::Sql,
            warnings,
            written_needs,
            attr_keys: calls
                .into_iter()
                .filter(|it| it.level == FieldLevel::Span && it.derived.is_none())
                .map(|it| it.key)
                .collect(),
            text,
            threads: None,
            limits: SqlLimits::default(),
            memory,
            starter: None,
        })
    }

    /// Returns a statement for the rows of `table`, which contains the matches of the TraceQL
    /// search `query`. Errors: `Internal`.
    pub fn of_search(
        tenant: &TenantId,
        parts: SessionParts,
        query: &str,
        table: SqlTable,
    ) -> Result<Self> {
        let plan = LogicalPlanBuilder::scan("traceql", provider_as_source(Arc::new(table)), None)
            .and_then(LogicalPlanBuilder::build);
        let plan = plan.map_err(|error| Error::internal("planning a search").with_source(error))?;
        let statement = Self::of_plan(tenant, parts, plan)?;
        Ok(Self { language: Language::Traceql, text: query.to_owned(), ..statement })
    }

    /// Returns a statement without a text that runs `plan`. Errors: those of DataFusion.
    pub(crate) fn of_plan(
        tenant: &TenantId,
        parts: SessionParts,
        plan: LogicalPlan,
    ) -> Result<Self> {
        let memory = FunctionMemory::default();
        let state = new_state(tenant, &parts, &memory)?;
        Ok(Self {
            planned: Arc::new((state, plan)),
            tenant: tenant.clone(),
            parts,
            language: Language::Sql,
            warnings: Vec::new(),
            attr_keys: Vec::new(),
            written_needs: Vec::new(),
            text: String::new(),
            threads: None,
            limits: SqlLimits::default(),
            memory,
            starter: None,
        })
    }

    /// Returns the same statement. It will run on `threads`, whichever thread reads its rows.
    pub fn on(self, threads: Handle) -> Self {
        Self { threads: Some(threads), ..self }
    }

    /// Returns the same statement with `limits`.
    pub fn within(self, limits: SqlLimits) -> Self {
        Self { limits, ..self }
    }

    /// Returns the traces that the statement evaluates in parts.
    pub fn oversized_traces(&self) -> &[skein_spans::TraceId] {
        &self.parts.sources.oversized
    }

    /// Returns the columns that the statement reads, if they are known and its result depends on whole
    /// traces.
    pub fn columns_of_whole_traces(&self) -> Option<ReadColumns> {
        let spelled = spell_constants(self.planned.plan().clone()).ok()?;
        ReadColumns::of_plan(&self.planned.state().optimize(&spelled).ok()?)
    }

    /// Returns the limits of the statement.
    pub fn limits(&self) -> SqlLimits {
        self.limits
    }

    /// Returns the same statement, which `starter` starts.
    pub fn started_by(self, starter: Starter) -> Self {
        Self { starter: Some(starter), ..self }
    }

    /// Returns the plan before optimisation, and the value of `now()` in Unix nanoseconds.
    pub(crate) fn logical(&self) -> (&LogicalPlan, Option<u64>) {
        (self.planned.plan(), self.parts.premises.now_unix_nano)
    }

    /// Returns a statement that runs `plan` over the same snapshot, with this value for `now()`.
    pub(crate) fn with_logical(&self, plan: LogicalPlan, now_unix_nano: Option<u64>) -> Self {
        let mut state = self.planned.state().clone();
        if let Some(now) = now_unix_nano.and_then(|now| timestamp_ns_to_datetime(now as i64)) {
            state.execution_props_mut().query_execution_start_time = Some(now.and_utc());
        }
        Self { planned: Arc::new((state, plan)), starter: None, ..self.clone() }
    }

    /// Returns the blocks that the scans of the statement need. Errors: `Invalid`.
    pub fn block_needs(&self) -> Result<Vec<BlockNeed>> {
        let needs = block_choice::needs_of(self.planned.plan(), self.planned.state())?;
        Ok(if needs.is_empty() { self.written_needs.clone() } else { needs })
    }

    /// Returns the attribute columns of all tables. Errors: those of the sources.
    pub async fn attributes(&self) -> Result<Vec<SqlColumn>> {
        let (sources, indexed) = (&self.parts.sources, self.parts.sources.indexed_columns().await?);
        let mut all = block_choice::attributes_with(sources.known_sources().await?, &indexed);
        all.extend(block_choice::lacking(&self.parts.premises.attributes, &all));
        let mut typed: Vec<_> =
            self.parts.premises.typed.iter().map(|it| it.column.clone()).collect();
        typed.extend(block_choice::lacking(&all, &typed));
        Ok(typed)
    }

    /// Returns all warnings for the user as one line of ASCII, if the statement probably computes
    /// something else than was meant.
    pub fn warning(&self) -> Option<String> {
        let mut all = warning::warnings_of(self.planned.plan(), &self.parts.sources);
        all.extend(self.warnings.iter().cloned());
        all.extend(self.parts.premises.typed.iter().filter_map(|it| it.warning.clone()));
        skein_query::warning::as_header(&all)
    }

    /// Returns the same statement with a warning, if there is one, that its plan does not show.
    pub fn with_warning(mut self, warning: Option<skein_query::warning::Warning>) -> Self {
        self.warnings.extend(warning.map(|warning| warning.to_string()));
        self
    }

    /// Returns the same statement with warnings for the services and attributes that its spans lack.
    /// A failed lookup only leaves out its warnings.
    pub fn with_checked_names(mut self) -> BoxFuture<'static, Self> {
        let services = services_in(self.planned.plan());
        Box::pin(async move {
            let services = unknown_services(services, &self.parts).await.unwrap_or_default();
            let keys = unknown_keys(&self.attr_keys, &self.parts).await.unwrap_or_default();
            self.warnings.extend(services.into_iter().chain(keys));
            self
        })
    }

    /// Returns the same statement with a warning if it adds up calls of models whose tokens or price
    /// are unknown. Errors: those of the sources.
    pub fn with_checked_sums(mut self) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            if let Some(probe) = self.probe_of_sums() {
                match probe.probe().await {
                    // The statement itself may need less memory.
                    Err(error) if error.kind() == ErrorKind::Exhausted => {
                        self.warnings.push(llm_counts::NOT_CHECKED.to_owned());
                    }
                    counts => self.warnings.extend(llm_counts::warnings(&counts?)),
                }
            }
            Ok(self)
        })
    }

    /// A statement that cannot be optimised has no probe. It fails when it runs.
    fn probe_of_sums(&self) -> Option<Self> {
        let plan = Some(self.planned.plan()).filter(|plan| llm_counts::may_sum_calls(plan))?;
        let plan = self.planned.state().optimize(&spell_constants(plan.clone()).ok()?).ok()?;
        let probe = llm_counts::probe_of(&plan).ok()??;
        Self::of_plan(&self.tenant, self.parts.clone(), probe).ok()
    }

    /// Runs a small statement that serves to plan another over the same sources, and returns its rows.
    pub(crate) fn probe(self) -> BoxFuture<'static, Result<Vec<RecordBatch>>> {
        Box::pin(async move {
            let rows = self.started(None).await?;
            let batches: Vec<RecordBatch> = rows.batches.try_collect().await?;
            rows.cost.count_as_planning();
            Ok(batches)
        })
    }

    /// Checks that the types of the columns fit their operators and constants, which otherwise shows
    /// only when the statement runs. Errors: `Invalid`.
    pub fn check_types(&self) -> Result<()> {
        if self.parameters()?.is_empty() {
            self.planned.state().optimize(self.planned.plan()).map_err(sql_error)?;
        }
        Ok(())
    }

    /// Estimates the cost of counting the calls in `window`, as a fraction of the cost of a scan.
    pub fn relative_call_cost(&self, window: Window) -> f64 {
        relative_call_cost(&self.parts.sources, Some(window))
    }

    /// Estimates the cost of counting the calls in `window`, in scanned spans, as if it contained
    /// each source that it overlaps. Returns None if that would take a request.
    pub fn call_cost_max(&self, window: Window) -> Option<f64> {
        call_cost_max(&self.parts.sources, Some(window))
    }

    /// Returns the columns of the rows.
    pub fn schema(&self) -> SchemaRef {
        Arc::new(Schema::clone(self.planned.plan().schema().as_arrow()))
    }

    /// Returns the columns of the rows for a run with `parameters`. If a column is a parameter, it
    /// has the type of its value. Errors: `Invalid` for missing parameters.
    pub fn schema_with(&self, parameters: Option<&ParamValues>) -> Result<SchemaRef> {
        let Some(values) = parameters else { return Ok(self.schema()) };
        let plan = with_values(self.planned.plan().clone(), values.clone())?;
        Ok(Arc::new(Schema::clone(plan.schema().as_arrow())))
    }

    /// Returns the types of the parameters by name. A type is None if the statement does not show
    /// it. Errors: `Invalid` if a parameter is used with several types.
    pub fn parameters(&self) -> Result<Vec<(String, Option<DataType>)>> {
        let mut types = self.planned.plan().get_parameter_types().map_err(sql_error)?;
        for id in counts_in(self.planned.plan())? {
            types.insert(id, Some(DataType::Int64));
        }
        let mut all: Vec<_> = types.into_iter().collect();
        all.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(all)
    }

    /// Adds the store reads of planning to the cost of the statement.
    pub fn add_planning_reads(&self, requests: u64, bytes: u64) {
        self.parts.sources.metrics.store.add(requests, bytes);
    }

    /// Runs the statement. Errors: `Invalid` for parameters that are missing or have a wrong type.
    pub fn run(mut self, parameters: Option<ParamValues>) -> BoxFuture<'static, Result<SqlRows>> {
        Box::pin(async move {
            match self.threads.take() {
                Some(threads) => {
                    let evicted = evicted(self.parts.runtime.memory_pool.clone());
                    running::run_on(&threads, self.limits, evicted, self.noting(parameters)).await
                }
                None => self.noting(parameters).await,
            }
        })
    }

    async fn noting(self, parameters: Option<ParamValues>) -> Result<SqlRows> {
        let running = self.parts.log.begin(&self.tenant, self.language, &self.text);
        let starting = match self.starter.clone() {
            Some(start) => start(self, parameters),
            None => self.started(parameters),
        };
        match starting.await {
            Ok(SqlRows { schema, batches, cost }) => {
                let batches = noted(
                    batches,
                    NotedRows { running: Some(running), cost: cost.clone(), rows: 0 },
                );
                Ok(SqlRows { schema, batches, cost })
            }
            Err(error) => {
                running.end(Some(&error));
                Err(error)
            }
        }
    }

    /// Runs the statement on the current threads, without an entry in the query log.
    pub fn started(self, parameters: Option<ParamValues>) -> BoxFuture<'static, Result<SqlRows>> {
        Box::pin(self.start(parameters))
    }

    async fn start(self, parameters: Option<ParamValues>) -> Result<SqlRows> {
        let Self { limits, parts: SessionParts { sources, .. }, memory, .. } = self.clone();
        let plan = sources.metrics.store.count(Box::pin(self.physical(parameters))).await?;
        let deadline = deadline_of(&plan, &limits);
        let plan = guarded(plan).map_err(sql_error)?;
        let runtime = limits.runtime(&self.parts.runtime)?;
        let pool = pool_over(runtime.memory_pool.clone());
        let large_rows = Reservation::new("writing a large row", &pool);
        // If a clone of the statement runs already, its pool also counts the functions of this run.
        let _ = memory.set(pool);
        let task = Arc::new(self.task_context(runtime, deadline));
        let stream = execute_stream(plan.clone(), task).map_err(sql_error)?;
        let schema = stream.schema();
        let mut given = SentTotals::default();
        let counted = move |batch: DataFusionResult<RecordBatch>| {
            let batch = batch.map_err(sql_error)?;
            given.count(&batch, &limits)?;
            reserve_large_rows(&batch, &large_rows)?;
            Ok(batch)
        };
        let batches = stream.map(counted).boxed();
        Ok(SqlRows { schema, batches, cost: SqlCost { plan: Arc::new(Mutex::new(plan)), sources } })
    }

    fn task_context(&self, runtime: Arc<RuntimeEnv>, deadline: ScanDeadline) -> TaskContext {
        let state = self.planned.state();
        let mut config = state.config().clone();
        config.options_mut().extensions.insert(RunOptions::new(&self.limits));
        config.options_mut().extensions.insert(deadline);
        TaskContext::from(state).with_session_config(config).with_runtime(runtime)
    }

    async fn physical(&self, parameters: Option<ParamValues>) -> Result<Arc<dyn ExecutionPlan>> {
        let plan = self.planned.plan().clone();
        let plan = match parameters {
            Some(values) => with_values(plan, values)?,
            None => plan,
        };
        check_given(&plan)?;
        let state = self.planned.state();
        let plan = spell_constants(plan).map_err(sql_error)?;
        let plan = narrow_graphs(plan).map_err(sql_error)?;
        // The optimiser loses the columns of a subquery that it has failed to turn into a join.
        let plan = state.optimize(&plan).map_err(|error| match missing_field(&error) {
            Some(_) if dialect::has_subqueries(&plan) => Error::invalid(MISPLACED_SUBQUERY),
            _ => sql_error(error),
        })?;
        statements::check_constants(&plan)?;
        let plan = match self.parts.sources.indexed() {
            Some(_) => rollups::use_rollup_tables(plan).map_err(sql_error)?,
            None => plan,
        };
        let plan = ilike::compile_once(plan).map_err(sql_error)?;
        let plan = dialect::with_nullable_scalars(plan).map_err(sql_error)?;
        stop::check()?;
        let (wanted, pool) = (state.config().target_partitions(), &self.parts.runtime.memory_pool);
        let partitions = self.limits.partitions(wanted, &plan, &**pool).map_err(sql_error)?;
        let mut state = Cow::Borrowed(state);
        if partitions < wanted {
            state.to_mut().config_mut().options_mut().execution.target_partitions = partitions;
        }
        state.query_planner().create_physical_plan(&plan, &*state).await.map_err(sql_error)
    }
}

/// Checks that all parameters have a value. Errors: `Invalid`.
fn check_given(plan: &LogicalPlan) -> Result<()> {
    let mut missing: Vec<String> =
        plan.get_parameter_names().map_err(sql_error)?.into_iter().collect();
    missing.sort_unstable();
    if missing.is_empty() {
        return Ok(());
    }
    Err(Error::invalid(format!("no value is given for the parameters {}", missing.join(", "))))
}

/// Records the end of a statement in the query log, even if its rows are not read to the end.
struct NotedRows {
    running: Option<RunningQuery>,
    cost: SqlCost,
    rows: u64,
}

impl NotedRows {
    async fn end(&mut self, error: Option<&Error>) {
        if let (Ok(stats), Some(mut running)) = (self.cost.stats().await, self.running.take()) {
            running.so_far(self.rows, stats);
            running.end(error);
        }
    }
}

fn noted(
    batches: BoxStream<'static, Result<RecordBatch>>,
    noted: NotedRows,
) -> BoxStream<'static, Result<RecordBatch>> {
    let next = |(mut batches, mut noted): (BoxStream<'static, Result<RecordBatch>>, NotedRows)| async move {
        let batch = batches.next().await;
        match &batch {
            Some(Ok(batch)) => noted.rows += batch.num_rows() as u64,
            Some(Err(error)) => noted.end(Some(error)).await,
            None => noted.end(None).await,
        }
        batch.map(|batch| (batch, (batches, noted)))
    };
    stream::unfold((batches, noted), next).boxed()
}
