//! The functions that Skein adds to those of DataFusion, one per file.

mod analysis;
mod arguments;
mod attr;
mod intake;
mod percentile_sketch;
mod service_graph;
mod sketch_percentile;
mod trace;
mod traceql;
mod traceql_metrics;
mod traces;
mod without_ids;

use std::sync::Arc;

use datafusion::{
    catalog::TableFunctionImpl,
    execution::{SessionState, SessionStateBuilder},
    logical_expr::{AggregateUDF, ScalarUDF},
};

pub(super) use self::{
    attr::{AttrCall, calls_as_columns},
    service_graph::QUANTILES,
};
use super::{columns::SqlColumn, session::SessionParts, table::exact_spans_max};

/// The names of the table functions.
pub(crate) const TABLE_FUNCTIONS: [&str; 12] = [
    "traceql",
    "traceql_metrics",
    "trace",
    "critical_path",
    "span_tree",
    "service_graph",
    "dependency_graph",
    "changes",
    "differences",
    "usage",
    "try_rules",
    "rule_matches",
];

/// Returns `percentile_sketch()`.
pub(super) fn sketch_function() -> AggregateUDF {
    AggregateUDF::new_from_impl(percentile_sketch::PercentileSketch::new())
}

/// Returns `sketch_percentile()`.
pub(super) fn percentile_function() -> ScalarUDF {
    ScalarUDF::new_from_impl(sketch_percentile::SketchPercentile::new())
}

/// Adds `attr()` and its like, `without_ids()` and the functions of sketches to a session.
pub(super) fn with_scalars_and_aggregates(mut builder: SessionStateBuilder) -> SessionStateBuilder {
    builder.aggregate_functions().get_or_insert_default().push(Arc::new(sketch_function()));
    let without_ids = ScalarUDF::new_from_impl(without_ids::WithoutIds::new());
    let scalars = attr::functions().into_iter().chain([percentile_function(), without_ids]);
    builder.scalar_functions().get_or_insert_default().extend(scalars.map(Arc::new));
    builder
}

/// Registers the table functions in `state`. They read the sources of `parts`, whose traces lie in
/// `times` and whose spans have the columns `spans`.
pub(crate) fn register(
    state: &mut SessionState,
    parts: &SessionParts,
    times: Option<(u64, u64)>,
    spans: &Arc<[SqlColumn]>,
) {
    let (sources, partitions) = (|| parts.sources.clone(), parts.partitions);
    let mut add = |name, function: Arc<dyn TableFunctionImpl>| state.register_udtf(name, function);
    add("traceql", Arc::new(traceql::TraceqlFunction::new(sources(), spans.clone())));
    let metrics = traceql_metrics::TraceqlMetricsFunction::new(sources(), times, partitions);
    add("traceql_metrics", Arc::new(metrics));
    add("changes", Arc::new(analysis::AnalysisFunction::changes(sources(), partitions)));
    add("differences", Arc::new(analysis::AnalysisFunction::differences(sources(), partitions)));
    add("usage", Arc::new(analysis::AnalysisFunction::usage(sources())));
    add("try_rules", Arc::new(analysis::AnalysisFunction::try_rules(sources())));
    add("rule_matches", Arc::new(analysis::AnalysisFunction::rule_matches(sources())));
    add("trace", Arc::new(trace::TraceFunction::new(sources(), spans.clone())));
    add("critical_path", Arc::new(traces::TracesFunction::critical_path(sources(), spans.clone())));
    add("span_tree", Arc::new(traces::TracesFunction::span_tree(sources())));
    let exact = exact_spans_max(parts.runtime.memory_pool.memory_limit());
    add("service_graph", Arc::new(service_graph::ServiceGraphFunction::new(sources(), exact)));
    add(
        "dependency_graph",
        Arc::new(service_graph::ServiceGraphFunction::with_peers(sources(), exact)),
    );
}
