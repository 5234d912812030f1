//! Runs the first step of an aggregation on each row group alone, so that its result can be cached.
//!
//! ```text
//! AggregateExec: mode=Final                AggregateExec: mode=Final
//!   AggregateExec: mode=Partial      →       AggregatingScanExec: AggregateExec: mode=Partial (SqlScanExec)
//!     SqlScanExec
//! ```
//!
//! A refreshed page then merges a few states per row group, instead of aggregating all its rows again.
//! A trace cannot be subtracted from a state. So if a row group gets late spans, its states are computed
//! again from its cached rows.
//!
//! The plan is the same without a cache, so the cache does not change the order in which doubles are added.

mod scan;

use std::sync::Arc;

use datafusion::{
    common::{
        Result,
        config::ConfigOptions,
        tree_node::{Transformed, TransformedResult, TreeNode},
    },
    physical_expr::{PhysicalExpr, aggregate::AggregateFunctionExpr},
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan,
        aggregates::{AggregateExec, AggregateMode},
        projection::ProjectionExec,
    },
};
use skein_plan::scan::SourceScanExec;
use skein_traceql::{AttributeScope, FieldRef};

use self::scan::AggregatingScan;
use crate::{
    columns::{Content, SqlColumn, SqlType},
    grouping::GroupByCodes,
    row_group_plan::InputExec,
    scan::{SpanRows, SqlScan, is_cached, key_of},
};

type Plan = Arc<dyn ExecutionPlan>;

/// The functions whose states are small, and merge without a loss of accuracy.
const FUNCTIONS: [&str; 6] = ["avg", "count", "max", "min", "percentile_sketch", "sum"];

/// The optimiser rule. It must run before DataFusion adds repartitions, and combines the two steps.
#[derive(Debug)]
pub(crate) struct AggregateInScan;

impl PhysicalOptimizerRule for AggregateInScan {
    fn name(&self) -> &str {
        "aggregate_in_scan"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let replace = |node: Plan| -> Result<Transformed<Plan>> {
            let Some(found) = first_step(&node) else { return Ok(Transformed::no(node)) };
            let input: Plan = Arc::new(InputExec::new(found.scan.clone()));
            let with_input = |own: Plan| -> Result<Transformed<Plan>> {
                let is_leaf = own.is::<SourceScanExec>();
                Ok(if is_leaf { Transformed::yes(input.clone()) } else { Transformed::no(own) })
            };
            let plan = GroupByCodes.optimize(node.transform_up(with_input)?.data, config)?;
            let work = AggregatingScan { scan: found.scan, plan, plan_key: found.key.into() };
            Ok(Transformed::yes(Arc::new(SourceScanExec::new(work, found.partitions)) as Plan))
        };
        plan.transform_up(replace).data()
    }
}

/// A plan with one scan, whose result can be cached by row group.
struct KeyedPlan {
    scan: SqlScan,
    partitions: usize,
    /// All settings of the nodes above the scan.
    key: String,
}

/// Returns None unless `node` is the first step of an aggregation that can be cached.
fn first_step(node: &Plan) -> Option<KeyedPlan> {
    let aggregate = node.downcast_ref::<AggregateExec>()?;
    let groups = aggregate.group_expr();
    // DataFusion can stop early in a `DISTINCT`, which has no functions.
    let is_plain = *aggregate.mode() == AggregateMode::Partial
        && groups.is_single()
        && !groups.expr().is_empty()
        && !aggregate.aggr_expr().is_empty();
    if !is_plain {
        return None;
    }
    let mut input = projected_scan(aggregate.input())?;
    let keys = keys_of(&groups.input_exprs())?;
    let functions = aggregate.aggr_expr().iter().zip(aggregate.filter_expr());
    let functions = functions.map(|(function, filter)| function_key(function, filter.as_slice()));
    let functions: Vec<String> = functions.collect::<Option<_>>()?;
    let schema = node.schema();
    let types: Vec<_> = schema.fields().iter().map(|field| field.data_type()).collect();
    input.key = format!("{} aggregate {keys:?} {functions:?} {types:?}", input.key);
    Some(input)
}

/// Returns None unless `node` has only projections above a scan that fits.
fn projected_scan(node: &Plan) -> Option<KeyedPlan> {
    if let Some(projection) = node.downcast_ref::<ProjectionExec>() {
        let mut input = projected_scan(projection.input())?;
        let columns: Vec<_> = projection.expr().iter().map(|it| it.expr.clone()).collect();
        input.key = format!("{} project {:?}", input.key, keys_of(&columns)?);
        return Some(input);
    }
    let leaf = node.downcast_ref::<SourceScanExec>()?;
    let scan = leaf.work::<SqlScan>()?;
    // Calls also come from links and from call tables, which belong to no row group.
    let has_calls = matches!(scan.rows, SpanRows::Calls | SpanRows::PeerCalls);
    let fits = is_cached(scan) && !has_calls && scan.columns.iter().all(is_usually_small);
    fits.then(|| KeyedPlan {
        scan: scan.clone(),
        partitions: leaf.partitions(),
        key: String::new(),
    })
}

/// Returns false for columns that often have long values or high cardinality. Each row group would
/// pass on nearly all groups, and the last step would have to merge them.
fn is_usually_small(column: &SqlColumn) -> bool {
    use SqlType::{Bool, Dictionary, Float, Int, Time};
    match &column.content {
        Content::Field(FieldRef::Attribute { scope, .. }) => *scope == AttributeScope::Resource,
        Content::Failure(_) => true,
        Content::OfRoot(inner) => is_usually_small(inner),
        _ => matches!(column.kind, Bool | Dictionary | Float | Int | Time),
    }
}

fn function_key(
    function: &AggregateFunctionExpr,
    filter: &[Arc<dyn PhysicalExpr>],
) -> Option<String> {
    let name = function.fun().name();
    if !FUNCTIONS.contains(&name) || function.is_distinct() || !function.order_bys().is_empty() {
        return None;
    }
    Some(format!("{name} {:?} {:?}", keys_of(&function.expressions())?, keys_of(filter)?))
}

fn keys_of(expressions: &[Arc<dyn PhysicalExpr>]) -> Option<Vec<Vec<String>>> {
    expressions.iter().map(key_of).collect()
}
