//! The functions that Skein adds to those of DataFusion, one per file.

mod analysis;
mod arguments;
mod attr;
mod percentile_sketch;
mod service_graph;
mod sketch_percentile;
mod trace;
mod traceql;
mod traceql_metrics;
mod traces;

use std::sync::Arc;

use datafusion::{
    execution::SessionStateBuilder,
    logical_expr::{AggregateUDF, ScalarUDF},
    prelude::SessionContext,
};

use super::{columns::SqlColumn, session::SessionParts};

/// The names of the table functions.
pub(crate) const TABLE_FUNCTIONS: [&str; 8] = [
    "traceql",
    "traceql_metrics",
    "trace",
    "critical_path",
    "span_tree",
    "service_graph",
    "changes",
    "differences",
];

/// Returns `attr()`.
pub(super) fn attr() -> ScalarUDF {
    ScalarUDF::new_from_impl(attr::AttrFunction::new())
}

/// Adds the functions that make and read sketches to a session.
pub(super) fn with_sketches(mut builder: SessionStateBuilder) -> SessionStateBuilder {
    let make = AggregateUDF::new_from_impl(percentile_sketch::PercentileSketch::new());
    let read = ScalarUDF::new_from_impl(sketch_percentile::SketchPercentile::new());
    builder.aggregate_functions().get_or_insert_default().push(Arc::new(make));
    builder.scalar_functions().get_or_insert_default().push(Arc::new(read));
    builder
}

/// Registers `attr()` and the table functions in `context`. They read the sources of `parts`, whose traces lie in
/// `times` and whose spans have the columns `spans`.
pub(crate) fn register(
    context: &SessionContext,
    parts: &SessionParts,
    times: Option<(u64, u64)>,
    spans: &[SqlColumn],
) {
    let sources = &parts.sources;
    context.register_udf(attr());
    context.register_udtf(
        "traceql",
        Arc::new(traceql::TraceqlFunction::new(sources.clone(), spans.to_vec())),
    );
    let metrics =
        traceql_metrics::TraceqlMetricsFunction::new(sources.clone(), times, parts.partitions);
    context.register_udtf("traceql_metrics", Arc::new(metrics));
    let changes = analysis::AnalysisFunction::changes(sources.clone(), parts.partitions);
    context.register_udtf("changes", Arc::new(changes));
    let differences = analysis::AnalysisFunction::differences(sources.clone(), parts.partitions);
    context.register_udtf("differences", Arc::new(differences));
    context.register_udtf(
        "trace",
        Arc::new(trace::TraceFunction::new(sources.clone(), spans.to_vec())),
    );
    context.register_udtf(
        "critical_path",
        Arc::new(traces::TracesFunction::critical_path(sources.clone(), spans.to_vec())),
    );
    context
        .register_udtf("span_tree", Arc::new(traces::TracesFunction::span_tree(sources.clone())));
    context.register_udtf(
        "service_graph",
        Arc::new(service_graph::ServiceGraphFunction::new(sources.clone())),
    );
}
