//! Makes the state of DataFusion in which a statement is planned: its functions, rules and settings.

use std::sync::{Arc, LazyLock, OnceLock};

use arrow::temporal_conversions::timestamp_ns_to_datetime;
use datafusion::{
    catalog::MemoryCatalogProviderList,
    execution::{SessionState, SessionStateBuilder},
    physical_optimizer::{PhysicalOptimizerRule, optimizer::PhysicalOptimizer},
    prelude::SessionConfig,
};
use skein_base::{error::Result, memory::Pool, tenant::TenantId};

use super::{
    aggregating::AggregateInScan,
    dependencies::edge_function,
    dialect::{self, Corrections},
    distinct_counts::DistinctCounts,
    distinct_strings,
    error::sql_error,
    functions,
    grouping::GroupByCodes,
    guards::FewBestGroups,
    ilike, patterns,
    per_trace::PerTrace,
    percentiles, planning,
    sandbox::{FunctionMemory, checked_operand, reserve_in, sandbox_functions},
    scan::KeepBestRows,
    session::{CATALOG, Distribution, SessionParts, schema_name},
    top_per_group::TopPerGroup,
    utc,
};

/// The state that statements in one process begin with. A clone is ten times cheaper than a new one.
static PATTERN: LazyLock<SessionState> = LazyLock::new(|| {
    // The nodes that these first rules make cannot be sent to workers.
    let mut rules = physical_rules();
    rules.insert(0, Arc::new(PerTrace));
    rules.insert(1, Arc::new(TopPerGroup));
    rules.insert(2, Arc::new(AggregateInScan));
    builder(1).with_physical_optimizer_rules(rules).build()
});

/// Returns a state without tables. `memory` reserves the results of its functions. Its runtime must
/// not be used: that of `parts` has the memory pool. Errors: those of DataFusion.
pub(super) fn new_state(
    tenant: &TenantId,
    parts: &SessionParts,
    memory: &FunctionMemory,
) -> Result<SessionState> {
    let mut state = match &parts.distribution {
        Some(Distribution { extend, .. }) => {
            extend(builder(parts.partitions).with_runtime_env(parts.runtime.clone())).build()
        }
        None => PATTERN.clone(),
    };
    // Clones share their list of catalogs, so tenants would see each other's tables.
    state.register_catalog_list(Arc::new(MemoryCatalogProviderList::new()));
    state.register_relation_planner(Arc::new(dialect::TableKeys::default())).map_err(sql_error)?;
    reserve_in(&mut state, memory).map_err(sql_error)?;
    let options = state.config_mut().options_mut();
    options.execution.target_partitions = parts.partitions.max(1);
    options.catalog.default_schema = schema_name(tenant);
    state.mark_start_execution();
    let now = parts.premises.now_unix_nano.and_then(|now| timestamp_ns_to_datetime(now as i64));
    if let Some(now) = now {
        state.execution_props_mut().query_execution_start_time = Some(now.and_utc());
    }
    Ok(state)
}

/// Returns the name of each scalar, aggregate and window function, without aliases.
pub(super) fn function_names() -> impl Iterator<Item = String> {
    let scalars = PATTERN.scalar_functions().values().map(|it| it.name());
    let aggregates = PATTERN.aggregate_functions().values().map(|it| it.name());
    let windows = PATTERN.window_functions().values().map(|it| it.name());
    scalars.chain(aggregates).chain(windows).map(str::to_owned)
}

fn physical_rules() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    let place = rules.iter().position(|rule| rule.name() == "join_selection").unwrap_or(0);
    rules.insert(place + 1, Arc::new(dialect::FalseConstants));
    for rule in rules.iter_mut().filter(|rule| rule.name().starts_with("FilterPushdown")) {
        *rule = Arc::new(dialect::UnambiguousPushdown(rule.clone()));
    }
    rules
}

fn builder(partitions: usize) -> SessionStateBuilder {
    let mut config = SessionConfig::new()
        .with_target_partitions(partitions)
        .with_information_schema(true)
        .with_create_default_catalog_and_schema(false)
        .with_default_catalog_and_schema(CATALOG, "");
    // Otherwise `SELECT * FROM (… ORDER BY x) LIMIT 10` would return arbitrary rows.
    config.options_mut().sql_parser.enable_subquery_sort_elimination = false;
    // The check fails for `x IS TRUE`, which is nullable only in the physical plan.
    config.options_mut().execution.skip_physical_aggregate_schema_check = true;
    let builder = SessionStateBuilder::new()
        .with_config(config)
        .with_default_features()
        .with_analyzer_rule(Arc::new(Corrections))
        .with_optimizer_rules(planning::optimizer_rules())
        .with_optimizer_rule(Arc::new(DistinctCounts))
        .with_physical_optimizer_rules(physical_rules())
        .with_physical_optimizer_rule(Arc::new(KeepBestRows))
        .with_physical_optimizer_rule(Arc::new(FewBestGroups))
        .with_physical_optimizer_rule(Arc::new(GroupByCodes));
    sandbox_functions(with_own_functions(builder), &FunctionMemory::default())
}

/// Adds our own functions, and replaces functions of DataFusion by faster ones. The
/// replacements return the same values, or estimates that are as good.
fn with_own_functions(builder: SessionStateBuilder) -> SessionStateBuilder {
    let builder = dialect::with_functions(patterns::with_checks(builder));
    let builder = distinct_strings::with_count(builder);
    functions::with_scalars_and_aggregates(percentiles::estimate_fast(utc::truncate_fast(builder)))
}

/// Adds the functions that statements may call to the session of a worker, which runs parts of the
/// plans of statements. The functions have the same limits there. `pool` reserves the memory of
/// their results.
pub fn with_statement_functions(builder: SessionStateBuilder, pool: Pool) -> SessionStateBuilder {
    let memory = Arc::new(OnceLock::from(pool));
    let mut builder = sandbox_functions(with_own_functions(builder), &memory);
    builder.scalar_functions().get_or_insert_default().push(Arc::new(checked_operand(&memory)));
    builder.scalar_functions().get_or_insert_default().push(ilike::function());
    builder.window_functions().get_or_insert_default().push(Arc::new(edge_function()));
    builder
}
