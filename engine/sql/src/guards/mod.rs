//! Keeps the nodes of DataFusion within the memory of their statement.
//!
//! DataFusion reserves memory for the rows that a node stores, but takes a batch of 8,192 rows for
//! small. With long texts, one batch can have gigabytes. So guards stand around the nodes of a
//! finished plan. They make batches smaller where that helps, and otherwise reserve the memory
//! before the node gets its rows.
//!
//! A guard looks like the node that it wraps, and is never sent to another process. Each worker
//! guards its own part of a plan.
//!
//! | file | owns |
//! |---|---|
//! | `node` | the wrapper, and tools for streams |
//! | `expressions` | smaller batches for expressions that copy long values |
//! | `aggregates` | groups while they leave an aggregation; the best groups of a `LIMIT` |
//! | `joins` | values that joins and `unnest` repeat; the second copy of a join's smaller side |
//! | `waiting_rows` | rows that wait in a filter, a sort, a window function or a repartition |
//! | `spills` | when sorts, aggregations and repartitions spill to disk |
//! | `windows` | the size of the results of window functions |
//! | `yields` | the points at which a statement can be cancelled |

mod aggregates;
mod expressions;
mod joins;
mod node;
mod spills;
mod waiting_rows;
mod windows;
mod yields;

use std::sync::Arc;

pub(super) use aggregates::{FewBestGroups, guarded_small_groups};
use arrow::{datatypes::Schema, record_batch::RecordBatch};
use datafusion::{common::Result, physical_expr::PhysicalExpr, physical_plan::ExecutionPlan};
use expressions::Copies;
use spills::Kind;
pub(super) use spills::Share;

type Plan = Arc<dyn ExecutionPlan>;

/// Returns a function that estimates the bytes which `expression` copies of a batch of `schema`.
pub(super) fn copied_bytes(
    expression: &Arc<dyn PhysicalExpr>,
    schema: &Schema,
) -> impl Fn(&RecordBatch) -> usize + use<> {
    let copies = Copies::of(std::slice::from_ref(expression), schema);
    move |batch| copies.bytes(batch)
}

/// Works like `guarded` for the plan of a worker, and also guards the rows that it sends.
pub fn guarded_task(plan: Plan) -> Result<Plan> {
    guarded(plan).map(waiting_rows::sent)
}

/// Returns `plan` with guards around the nodes that run in this process. Errors: `Plan` for a size
/// that is too large; those of DataFusion.
pub(super) fn guarded(plan: Plan) -> Result<Plan> {
    // The nodes below a boundary of datafusion-distributed run on workers.
    if plan.name().starts_with("Network") {
        return Ok(plan);
    }
    let plan = node::map_inputs(plan, |_, input| guarded(input).map(yields::between_batches))?;
    match plan.name() {
        "ProjectionExec" => Copies::of_computed(&plan)?.guard(plan),
        "SortExec" => spills::guard(plan, Kind::Sort, waiting_rows::sort),
        "SortPreservingMergeExec" => Copies::of_node(&plan)?.guard(spills::merge(plan)),
        "SortExec(TopK)" | "PartitionedTopKExec" => Copies::of_node(&plan)?.guard(plan),
        "FilterExec" => waiting_rows::filter(Copies::of_computed(&plan)?.guard(plan)?),
        "RepartitionExec" => spills::guard(plan, Kind::Repartition, |plan| {
            waiting_rows::repartition(Copies::of_computed(&plan)?.guard(plan)?)
        }),
        "WindowAggExec" | "BoundedWindowAggExec" => waiting_rows::window(plan),
        "AggregateExec" => aggregates::aggregate(plan, None),
        "GroupByCodesExec" => Ok(aggregates::by_codes(plan)),
        "HashJoinExec" | "NestedLoopJoinExec" | "CrossJoinExec" => joins::join(plan),
        "UnnestExec" => joins::unnest(plan),
        _ => Ok(plan),
    }
}
