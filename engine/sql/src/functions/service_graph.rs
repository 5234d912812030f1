//! `service_graph([query or id [, start, end]])`: which services call each other, with numbers of
//! calls and errors, latencies, and the waits of messages. `dependency_graph()` adds databases and
//! external hosts.

use std::sync::Arc;

use datafusion::{
    arrow::datatypes::DataType,
    catalog::{TableFunctionArgs, TableFunctionImpl, TableProvider, view::ViewTable},
    common::Result,
    datasource::provider_as_source,
    functions::expr_fn::round,
    functions_aggregate::expr_fn::percentile_cont,
    logical_expr::{Expr, LogicalPlanBuilder, SortExpr, cast, col, lit, when},
};
use skein_source::set::SourceSet;

use super::{percentile_function, sketch_function, traces::TracesFunction};
use crate::{
    call_tables::has_call_tables, columns::WEIGHT, counting::Counting,
    dependencies::dependency_graph, scan::SpanRows,
};

/// The columns with quantiles, each with the column of a call that it is made of. They are exact and
/// interpolated between neighbouring values, unless calls have weights or are too many.
pub(crate) const QUANTILES: [(&str, &str, f64); 5] = [
    ("p50_nanos", "duration_nanos", 0.5),
    ("p95_nanos", "duration_nanos", 0.95),
    ("p99_nanos", "duration_nanos", 0.99),
    ("wait_p50_nanos", "wait_nanos", 0.5),
    ("wait_p95_nanos", "wait_nanos", 0.95),
];

/// The function over the sources of one statement.
#[derive(Debug)]
pub(crate) struct ServiceGraphFunction {
    calls: TracesFunction,
    counting: Counting,
    has_call_tables: bool,
    has_peers: bool,
    /// Above this many spans, percentiles come from sketches.
    exact_spans_max: u64,
}

impl ServiceGraphFunction {
    /// Creates `service_graph()` over `sources`.
    pub(crate) fn new(sources: Arc<SourceSet>, exact_spans_max: u64) -> Self {
        Self {
            counting: Counting::of(&sources),
            has_call_tables: has_call_tables(&sources),
            has_peers: false,
            exact_spans_max,
            calls: TracesFunction::calls("service_graph", sources),
        }
    }

    /// Creates `dependency_graph()` over `sources`.
    pub(crate) fn with_peers(sources: Arc<SourceSet>, exact_spans_max: u64) -> Self {
        let calls = TracesFunction::calls("dependency_graph", sources.clone());
        Self { calls, has_peers: true, ..Self::new(sources, exact_spans_max) }
    }
}

impl TableFunctionImpl for ServiceGraphFunction {
    /// Returns a view with this plan:
    /// ```text
    /// Projection       whole nanoseconds
    ///   Aggregate      by client, server and connection
    ///     TableScan    one row per call
    /// ```
    fn call_with_args(&self, args: TableFunctionArgs) -> Result<Arc<dyn TableProvider>> {
        let calls = self.calls.table(&args)?.exact_up_to(self.exact_spans_max);
        let counting = if calls.names_traces() {
            // One trace that was asked for by its id stands only for itself.
            Counting::Rows
        } else if calls.has_many_calls() {
            // Without downsampling each weight is 1, so the counts stay exact.
            Counting::Weights
        } else {
            self.counting
        };
        // A row from a call table has its number of calls as its weight.
        let totalling = if self.has_call_tables && !calls.names_traces() {
            Counting::Weights
        } else {
            counting
        };
        let calls = LogicalPlanBuilder::scan("calls", provider_as_source(Arc::new(calls)), None)?;
        let edge = [col("client"), col("server"), col("connection_type")];
        let failed = when(col("failed"), lit(1_i64)).otherwise(lit(0_i64))?;
        let quantile = |(name, of_call, q): (&str, &str, f64)| {
            let nanos = cast(col(of_call), DataType::Float64);
            match counting {
                Counting::Rows => percentile_cont(SortExpr::new(nanos, true, false), lit(q)),
                Counting::Weights => sketch_function().call(vec![nanos, col(WEIGHT)]),
            }
            .alias(name)
        };
        let mut totals =
            vec![totalling.rows().alias("calls"), totalling.sum(failed).alias("errors")];
        totals.extend(QUANTILES.map(quantile));
        let whole = |(name, _, q): (&str, &str, f64)| {
            let nanos = match counting {
                Counting::Rows => col(name),
                Counting::Weights => percentile_function().call(vec![col(name), lit(q)]),
            };
            cast(round(vec![nanos]), DataType::Int64).alias(name)
        };
        let counts = ["calls", "errors"].map(|name| totalling.whole(name));
        let mut columns: Vec<Expr> = edge.iter().cloned().chain(counts).collect();
        columns.extend(QUANTILES.map(whole));
        let mut plan = calls.aggregate(edge, totals)?.project(columns)?.build()?;
        if self.has_peers {
            let peers =
                provider_as_source(Arc::new(self.calls.table(&args)?.rows(SpanRows::PeerCalls)));
            let peers = LogicalPlanBuilder::scan("peer_calls", peers, None)?;
            plan = dependency_graph(plan, peers, counting, totalling)?;
        }
        Ok(Arc::new(ViewTable::new(plan, None)))
    }
}
