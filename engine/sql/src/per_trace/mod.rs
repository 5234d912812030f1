//! Runs joins and aggregations on `trace_id` one row group at a time.
//!
//! A trace lies in one row group (invariant EX-1). So an operator that combines only rows of the
//! same trace can run on each row group alone, and needs memory for only one. Declaring a hash
//! partitioning would save the shuffle, but each partition would still keep all its rows.
//!
//! ```text
//! AggregateExec: by name                     AggregateExec: by name
//!   HashJoinExec: on trace_id, …       →       PerTraceScanExec: HashJoinExec (SqlScanExec) (SqlScanExec)
//!     SqlScanExec
//!     SqlScanExec
//! ```
//!
//! Oversized traces lie in many row groups. The original operator runs over only these, in a union.

mod scan;

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        JoinSide, JoinType, Result,
        config::ConfigOptions,
        tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion},
    },
    physical_expr::{
        PhysicalExpr,
        expressions::{CastExpr, Column},
    },
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ChildrenPropertiesMode, ExecutionPlan, ReplaceChildrenOptions,
        aggregates::{AggregateExec, AggregateMode},
        filter::FilterExec,
        joins::{HashJoinExec, PartitionMode, utils::build_join_schema},
        projection::ProjectionExec,
        union::UnionExec,
    },
};
use skein_eval::needs::FieldLevel;
use skein_plan::scan::SourceScanExec;
use skein_source::scan_plan::TraceIds;
use skein_spans::TraceId;

use self::scan::{Input, PerTraceScan};
use crate::{
    columns::Content,
    grouping::GroupByCodes,
    row_group_plan::InputExec,
    scan::{SpanRows, SqlScan},
};

type Plan = Arc<dyn ExecutionPlan>;

/// The most scans whose rows of a row group are in memory together.
const INPUTS_MAX: usize = 8;

/// The optimiser rule. It must run before DataFusion adds repartitions and sorts.
#[derive(Debug)]
pub(crate) struct PerTrace;

impl PhysicalOptimizerRule for PerTrace {
    fn name(&self) -> &str {
        "per_trace"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let replace = |node: Plan| -> Result<Transformed<Plan>> {
            let keeps_rows = node.is::<HashJoinExec>() || node.is::<AggregateExec>();
            let Some(local) = keeps_rows.then(|| Local::of(&node)).flatten() else {
                return Ok(Transformed::no(node));
            };
            let sources = local.inputs[0].scan.sources.clone();
            if !sources.has_whole_traces
                || local.inputs.iter().any(|input| !Arc::ptr_eq(&input.scan.sources, &sources))
            {
                return Ok(Transformed::no(node));
            }
            let may_have_rows =
                |id: &TraceId| local.inputs.iter().all(|it| !it.is_required || reads(&it.scan, id));
            let oversized: TraceIds =
                sources.oversized.iter().copied().filter(may_have_rows).collect();
            let plan = GroupByCodes.optimize(local.plan, config)?;
            let work =
                PerTraceScan { sources, plan, inputs: local.inputs, skipped: oversized.clone() };
            let mut plan: Plan =
                Arc::new(SourceScanExec::new(work, config.execution.target_partitions));
            if !oversized.is_empty() {
                plan = UnionExec::try_new(vec![plan, over_traces(node, &oversized)?])?;
            }
            Ok(Transformed::new(plan, true, TreeNodeRecursion::Jump))
        };
        plan.transform_down(replace).data()
    }
}

fn reads(scan: &SqlScan, trace: &TraceId) -> bool {
    scan.bounds.traces.as_ref().is_none_or(|wanted| wanted.contains(trace))
}

/// Restricts all scans of `plan` to `traces`.
fn over_traces(plan: Plan, traces: &[TraceId]) -> Result<Plan> {
    let restrict = |node: Plan| -> Result<Transformed<Plan>> {
        if let Some(leaf) = node.downcast_ref::<SourceScanExec>()
            && let Some(scan) = leaf.work::<SqlScan>()
        {
            let mut own = scan.clone();
            own.bounds.traces = Some(traces.iter().copied().filter(|id| reads(scan, id)).collect());
            return Ok(Transformed::yes(
                Arc::new(SourceScanExec::new(own, leaf.partitions())) as Plan
            ));
        }
        Ok(Transformed::no(node))
    };
    plan.transform_up(restrict).data()
}

/// A plan whose result is the union of its results over each row group.
struct Local {
    /// The plan for one row group. It has one partition.
    plan: Plan,
    /// The scans of its leaves, from left to right.
    inputs: Vec<Input>,
    /// For each column, whether it always has the id of a trace of the row group, and is never null.
    trace_ids: Vec<bool>,
}

impl Local {
    /// Returns None unless `node` certainly is such a plan.
    fn of(node: &Plan) -> Option<Self> {
        if node.fetch().is_some() {
            return None;
        }
        let local = if let Some(leaf) = node.downcast_ref::<SourceScanExec>() {
            Self::of_scan(leaf.work::<SqlScan>()?)?
        } else if let Some(join) = node.downcast_ref::<HashJoinExec>() {
            Self::of_join(join)?
        } else if let Some(aggregate) = node.downcast_ref::<AggregateExec>() {
            Self::of_aggregate(aggregate)?
        } else if let Some(filter) = node.downcast_ref::<FilterExec>() {
            let input = Self::of(filter.input())?;
            let trace_ids = projected(&input.trace_ids, filter.projection().as_deref());
            input.below(node, trace_ids)?
        } else {
            let projection = node.downcast_ref::<ProjectionExec>()?;
            let input = Self::of(projection.input())?;
            let trace_ids =
                projection.expr().iter().map(|it| input.is_trace_id(&it.expr)).collect();
            input.below(node, trace_ids)?
        };
        (local.inputs.len() <= INPUTS_MAX && local.plan.schema() == node.schema()).then_some(local)
    }

    fn of_scan(scan: &SqlScan) -> Option<Self> {
        let follows_links = matches!(scan.rows, SpanRows::Calls | SpanRows::LinkedCalls);
        let trace_ids: Vec<bool> =
            scan.columns.iter().map(|column| column.content == Content::TraceId).collect();
        if follows_links
            || scan.limit.is_some()
            || scan.best.is_some()
            || !trace_ids.contains(&true)
        {
            return None;
        }
        let inputs = vec![Input { scan: scan.clone(), is_required: true, is_distinct: false }];
        Some(Self { plan: Arc::new(InputExec::new(scan.clone())), inputs, trace_ids })
    }

    fn of_join(join: &HashJoinExec) -> Option<Self> {
        let (mut left, mut right) = (Self::of(join.left())?, Self::of(join.right())?);
        let is_on_trace =
            join.on().iter().any(|on| left.is_trace_id(&on.0) && right.is_trace_id(&on.1));
        if !is_on_trace || join.null_aware {
            return None;
        }
        match join.join_type() {
            JoinType::Inner | JoinType::LeftSemi | JoinType::RightSemi => {}
            JoinType::Left | JoinType::LeftAnti | JoinType::LeftMark => right.make_optional(),
            JoinType::Right | JoinType::RightAnti | JoinType::RightMark => left.make_optional(),
            // Neither side could prune row groups.
            JoinType::Full => return None,
        }
        let (_, columns) =
            build_join_schema(&left.plan.schema(), &right.plan.schema(), join.join_type());
        let of_sides = columns.iter().map(|column| match column.side {
            JoinSide::Left => left.trace_ids[column.index],
            JoinSide::Right => right.trace_ids[column.index],
            JoinSide::None => false,
        });
        let trace_ids = projected(&of_sides.collect::<Vec<bool>>(), join.projection.as_deref());
        let builder = join.builder().reset_state().with_partition_mode(PartitionMode::CollectLeft);
        let plan =
            builder.with_new_children(vec![left.plan, right.plan]).ok()?.build_exec().ok()?;
        left.inputs.extend(right.inputs);
        Some(Self { plan, inputs: left.inputs, trace_ids })
    }

    /// Combines the two steps of an aggregation.
    fn of_aggregate(last: &AggregateExec) -> Option<Self> {
        let first = last.input().downcast_ref::<AggregateExec>()?;
        let is_plain =
            matches!(last.mode(), AggregateMode::Final | AggregateMode::FinalPartitioned)
                && *first.mode() == AggregateMode::Partial
                && first.group_expr().is_single()
                && first.aggr_expr().iter().all(|function| function.order_bys().is_empty());
        if !is_plain {
            return None;
        }
        let mut input = Self::of(first.input())?;
        let keys = first.group_expr().expr().iter();
        let mut trace_ids: Vec<bool> = keys.map(|(key, _)| input.is_trace_id(key)).collect();
        if !trace_ids.contains(&true) {
            return None;
        }
        if last.schema().fields().len() == 1 && input.plan.is::<InputExec>() {
            let only = &mut input.inputs[0];
            only.is_distinct =
                only.scan.columns.len() == 1 && matches!(only.scan.level, FieldLevel::Span);
        }
        trace_ids.resize(last.schema().fields().len(), false);
        let single = AggregateExec::try_new(
            AggregateMode::Single,
            first.group_expr().clone(),
            first.aggr_expr().to_vec(),
            first.filter_expr().to_vec(),
            input.plan,
            first.input_schema(),
        );
        Some(Self { plan: Arc::new(single.ok()?), inputs: input.inputs, trace_ids })
    }

    /// Makes this plan the input of `node`, which looks at one row at a time.
    fn below(self, node: &Plan, trace_ids: Vec<bool>) -> Option<Self> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        let plan = node.clone().replace_children(vec![self.plan], options).ok()?;
        Some(Self { plan, inputs: self.inputs, trace_ids })
    }

    /// Marks the side of a join that need not match. Its ids may become null in any row group.
    fn make_optional(&mut self) {
        self.inputs.iter_mut().for_each(|input| input.is_required = false);
        self.trace_ids.fill(false);
    }

    fn is_trace_id(&self, expr: &Arc<dyn PhysicalExpr>) -> bool {
        if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            return matches!(cast.cast_type(), DataType::Utf8 | DataType::Utf8View)
                && self.is_trace_id(cast.expr());
        }
        expr.downcast_ref::<Column>().is_some_and(|column| self.trace_ids[column.index()])
    }
}

fn projected(all: &[bool], projection: Option<&[usize]>) -> Vec<bool> {
    projection.map_or_else(|| all.to_vec(), |kept| kept.iter().map(|&at| all[at]).collect())
}
