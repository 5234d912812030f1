//! The tables of a statement, by name. A table is made only if the statement names it.

use std::{collections::HashSet, fmt, sync::Arc};

use async_trait::async_trait;
use datafusion::{
    catalog::{
        CatalogProvider, MemoryCatalogProvider, SchemaProvider, TableProvider, view::ViewTable,
    },
    common::Result as DataFusionResult,
    datasource::provider_as_source,
    execution::SessionState,
    functions_aggregate::expr_fn::{max, min},
    logical_expr::{LogicalPlanBuilder, col},
};
use skein_base::{error::Result, tenant::TenantId};
use skein_eval::needs::FieldLevel;
use skein_source::set::SourceSet;

use super::{
    block_choice::attributes_named_in,
    columns::{self, OtherAttributes, SqlColumn, SqlType},
    counting::Counting,
    error::sql_error,
    functions::{self, AttrCall},
    llm_messages::MessageTable,
    scan::SpanRows,
    session::{CATALOG, SessionParts, schema_name},
    system,
    table::SqlTable,
};

/// The tables that each tenant has.
pub(super) const TABLES: [&str; 8] =
    ["spans", "traces", "events", "links", "services", "llm_calls", "llm_messages", "whole_spans"];

type FoundTable = DataFusionResult<Option<Arc<dyn TableProvider>>>;

/// A schema whose tables a function makes.
struct LazySchema {
    names: &'static [&'static str],
    make: Box<dyn Fn(&str) -> FoundTable + Send + Sync>,
}

impl fmt::Debug for LazySchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names).finish()
    }
}

#[async_trait]
impl SchemaProvider for LazySchema {
    fn table_names(&self) -> Vec<String> {
        self.names.iter().map(|name| (*name).to_owned()).collect()
    }

    async fn table(&self, name: &str) -> FoundTable {
        (self.make)(name)
    }

    fn table_exist(&self, name: &str) -> bool {
        self.names.contains(&name)
    }
}

/// Adds the tables and table functions for the statement `text` to `state`. `calls` are its calls of
/// `attr()`. Returns the names of all columns of `spans`, `events` and `links`. Errors: those of
/// the sources.
pub(super) async fn add_tables(
    state: &mut SessionState,
    tenant: &TenantId,
    parts: &SessionParts,
    text: &str,
    calls: &[AttrCall],
) -> Result<HashSet<String>> {
    let sources = parts.sources.known_sources().await?;
    let indexed = &parts.sources.indexed_columns().await?;
    let completed = |level, columns| parts.premises.completed(level, columns);
    let mut spans = columns::span_columns_with(sources, indexed);
    make_named_strict(&mut spans, text);
    let with_calls = |level, columns| {
        let mut columns: Vec<SqlColumn> = completed(level, columns);
        for call in calls.iter().filter(|call| call.level == level) {
            let of_row = SqlColumn::of_nested_call(call, &columns);
            columns.push(of_row.unwrap_or_else(|| SqlColumn::of_call(call, sources, indexed)));
        }
        columns.push(OtherAttributes::column(level, &columns));
        columns
    };
    let spans: Arc<[SqlColumn]> = with_calls(FieldLevel::Span, spans).into();
    let events = with_calls(FieldLevel::Event, columns::event_columns(sources, indexed));
    let links = with_calls(FieldLevel::Link, columns::link_columns(sources, indexed));
    let names = spans.iter().chain(&events).chain(&links).map(|it| it.name.clone()).collect();
    // Finding the times takes a step per indexed block, and only this function needs them.
    let needs_times = text.to_ascii_lowercase().contains("traceql_metrics");
    let times = if needs_times { parts.sources.times().await? } else { None };
    functions::register(state, parts, times, &spans);

    let (sources, prices) = (parts.sources.clone(), parts.premises.prices.clone());
    let of_messages = parts.clone();
    let make = move |name: &str| -> FoundTable {
        let table = |level, columns| SqlTable::new(sources.clone(), level, columns);
        Ok(Some(Arc::new(match name {
            "spans" => table(FieldLevel::Span, spans.to_vec()),
            "events" => table(FieldLevel::Event, events.clone()),
            "links" => table(FieldLevel::Link, links.clone()),
            "traces" => table(FieldLevel::Span, columns::trace_columns()).rows(SpanRows::Traces),
            "llm_calls" => {
                table(FieldLevel::Span, columns::llm_call_columns(&prices)).rows(SpanRows::LlmCalls)
            }
            "llm_messages" => return Ok(Some(Arc::new(MessageTable::new(of_messages.clone())?))),
            "whole_spans" => table(FieldLevel::Span, columns::whole_span_columns()),
            "services" => return Ok(Some(Arc::new(services(&sources)?))),
            _ => return Ok(None),
        })))
    };
    let own = LazySchema { names: &TABLES, make: Box::new(make) };
    let (asking, sources, log) = (tenant.clone(), parts.sources.clone(), parts.log.clone());
    let make = move |name: &str| Ok(system::table(name, &asking, &sources, &log));
    let of_system = LazySchema { names: &system::TABLES, make: Box::new(make) };
    let catalog = MemoryCatalogProvider::new();
    catalog.register_schema(system::SCHEMA, Arc::new(of_system)).map_err(sql_error)?;
    catalog.register_schema(&schema_name(tenant), Arc::new(own)).map_err(sql_error)?;
    state.catalog_list().register_catalog(CATALOG.to_owned(), Arc::new(catalog));
    Ok(names)
}

/// Makes the typed span attributes that `text` names [strict](SqlColumn::is_strict). One odd value
/// must not fail `SELECT *`.
fn make_named_strict(columns: &mut [SqlColumn], text: &str) {
    if !text.contains("span.") {
        return;
    }
    let named: HashSet<String> = attributes_named_in(text).into_iter().map(|it| it.name).collect();
    for column in columns.iter_mut().filter(|it| it.name.starts_with("span.")) {
        column.is_strict = matches!(column.kind, SqlType::Int | SqlType::Float | SqlType::Bool)
            && named.contains(&column.name);
    }
}

/// Returns the view `services`, which adds up the services of all traces. A service has one row per
/// trace, so counting rows counts traces.
fn services(sources: &Arc<SourceSet>) -> DataFusionResult<ViewTable> {
    let parts = SqlTable::new(sources.clone(), FieldLevel::Span, columns::service_columns())
        .rows(SpanRows::Services);
    let counting = Counting::of(sources);
    let totals = [
        counting.sum(col("spans")).alias("spans"),
        counting.sum(col("errors")).alias("errors"),
        counting.rows().alias("traces"),
        min(col("first_seen")).alias("first_seen"),
        max(col("last_seen")).alias("last_seen"),
    ];
    let counts = ["spans", "errors", "traces"].map(|name| counting.whole(name));
    let columns =
        [col("service")].into_iter().chain(counts).chain([col("first_seen"), col("last_seen")]);
    let plan =
        LogicalPlanBuilder::scan("services_of_traces", provider_as_source(Arc::new(parts)), None)?
            .aggregate([col("service")], totals)?
            .project(columns)?;
    Ok(ViewTable::new(plan.build()?, None))
}
