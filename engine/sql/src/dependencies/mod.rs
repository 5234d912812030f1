//! The plan of `dependency_graph()`: adds the calls to peers to the edges between services.
//!
//! ```text
//! Aggregate            by edge; merges the sketches of a peer's addresses
//!   Window             finds the edge of each row, from all rows
//!     Union
//!       service_graph()
//!       Aggregate      by client and address
//!         TableScan    one row per client span
//! ```
//!
//! | module | job |
//! |---|---|
//! | `peers` | which addresses are one peer, and its name |
//! | `searches` | the TraceQL that finds the calls of an edge |
//! | `window` | both as a window function |
//! | `narrowing` | passes a filter for one service to the scans and the window function |
//! | `thinning` | drops the calls that such a filter does not need |

mod narrowing;
mod peers;
mod searches;
mod thinning;
mod window;

use datafusion::{
    arrow::datatypes::DataType,
    common::{Result, ScalarValue},
    functions::{
        core::expr_fn::get_field,
        expr_fn::{coalesce, round},
    },
    functions_aggregate::expr_fn::{max, sum},
    logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast, col, lit, when},
};

pub(crate) use self::{narrowing::narrow_graphs, thinning::OtherCalls, window::edge_function};
use crate::{
    columns::WEIGHT,
    counting::Counting,
    functions::{QUANTILES, percentile_function, sketch_function},
};

const EDGE: [&str; 3] = ["client", "server", "connection_type"];
const COUNTS: [&str; 2] = ["calls", "errors"];
const SEARCHES: [&str; 2] = ["query", "failed_query"];
const SKETCH: &str = "sketch";

/// Returns the plan. `services` is that of `service_graph()`, and `peer_calls` scans the client
/// spans. `counting` applies to their durations, and `totalling` to their numbers.
pub(crate) fn dependency_graph(
    services: LogicalPlan,
    peer_calls: LogicalPlanBuilder,
    counting: Counting,
    totalling: Counting,
) -> Result<LogicalPlan> {
    let mut columns = Vec::from(edge_as_text());
    columns.extend(COUNTS.map(col));
    columns.extend(QUANTILES.map(|(name, ..)| col(name)));
    columns.push(lit(ScalarValue::LargeBinary(None)).alias(SKETCH));
    let addresses = by_address(peer_calls, counting, totalling)?;
    let rows = LogicalPlanBuilder::from(services).project(columns)?.union(addresses)?;
    let mut arguments = Vec::from(EDGE.map(col));
    arguments.push(lit(ScalarValue::Utf8(None)));
    let rows = rows.window([edge_function().call(arguments).alias("edge")])?;

    let of_edge = |name: &str| get_field(col("edge"), name);
    let mut columns = vec![col("client"), col(SKETCH)];
    columns.extend(EDGE[1..].iter().chain(&SEARCHES).map(|&name| of_edge(name).alias(name)));
    for name in COUNTS {
        columns.push(when(of_edge("is_call"), col(name)).otherwise(lit(0_i64))?.alias(name));
    }
    columns.extend(QUANTILES.map(|(name, ..)| col(name)));
    by_edge(rows.project(columns)?)
}

fn edge_as_text() -> [Expr; 3] {
    EDGE.map(|name| cast(col(name), DataType::Utf8).alias(name))
}

/// Returns a row for each address that a service calls, with the columns of the union.
fn by_address(
    peer_calls: LogicalPlanBuilder,
    counting: Counting,
    totalling: Counting,
) -> Result<LogicalPlan> {
    let failed = when(col("failed"), lit(1_i64)).otherwise(lit(0_i64))?;
    let mut arguments = vec![cast(col("duration_nanos"), DataType::Float64)];
    if matches!(counting, Counting::Weights) {
        arguments.push(col(WEIGHT));
    }
    let totals = [
        totalling.rows().alias("calls"),
        totalling.sum(failed).alias("errors"),
        sketch_function().call(arguments).alias(SKETCH),
    ];
    let mut columns = Vec::from(edge_as_text());
    columns.extend(COUNTS.map(|name| totalling.whole(name)));
    columns.extend(QUANTILES.map(|(name, ..)| lit(ScalarValue::Int64(None)).alias(name)));
    columns.push(col(SKETCH));
    peer_calls.aggregate(EDGE.map(col), totals)?.project(columns)?.build()
}

/// Adds up the rows of each edge. At most one of them is from `service_graph()`.
fn by_edge(rows: LogicalPlanBuilder) -> Result<LogicalPlan> {
    let mut totals = vec![sketch_function().call(vec![col(SKETCH)]).alias(SKETCH)];
    totals.extend(COUNTS.map(|name| sum(col(name)).alias(name)));
    totals.extend(QUANTILES.map(|(name, ..)| max(col(name)).alias(name)));
    totals.extend(SEARCHES.map(|name| max(col(name)).alias(name)));

    let in_caller = |share: f64| {
        let nanos = percentile_function().call(vec![col(SKETCH), lit(share)]);
        cast(round(vec![nanos]), DataType::Int64)
    };
    let mut columns: Vec<Expr> = EDGE.into_iter().chain(COUNTS).map(col).collect();
    columns.extend(QUANTILES.map(|(name, of_call, share)| match of_call {
        "duration_nanos" => coalesce(vec![col(name), in_caller(share)]).alias(name),
        _ => col(name),
    }));
    columns.push(in_caller(0.99).alias("caller_p99_nanos"));
    columns.extend(SEARCHES.map(col));
    let edges = rows.aggregate(EDGE.map(col), totals)?.filter(col("calls").gt(lit(0_i64)))?;
    edges.project(columns)?.build()
}
