//! Runs a plan over the rows of one row group. Its leaves are [`InputExec`] nodes.

use std::{fmt, sync::Arc};

use arrow::record_batch::RecordBatch;
use datafusion::{
    common::{
        DataFusionError, JoinType, Result as DataFusionResult,
        tree_node::{Transformed, TreeNode},
    },
    execution::TaskContext,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
        coop::make_cooperative,
        execution_plan::{EmissionType, reset_plan_states},
        joins::{HashJoinExec, PartitionMode},
        stream::RecordBatchStreamAdapter,
    },
};
use futures::stream;
use skein_plan::{node::leaf_node, scan::ScanWork};

use crate::{
    guards::guarded,
    scan::{SqlScan, slices},
};

type Plan = Arc<dyn ExecutionPlan>;

/// Runs a fresh copy of `plan`. `rows` has the rows of its leaves, from left to right.
pub(crate) fn execute_over(
    plan: &Plan,
    rows: Vec<Option<RecordBatch>>,
    context: Arc<TaskContext>,
) -> DataFusionResult<SendableRecordBatchStream> {
    let mut rows = rows.into_iter();
    let fill = |node: Plan| -> DataFusionResult<Transformed<Plan>> {
        let Some(empty) = node.downcast_ref::<InputExec>().cloned() else {
            return with_smaller_build_side(node);
        };
        let filled = InputExec { rows: rows.next().flatten(), ..empty };
        Ok(Transformed::yes(Arc::new(filled) as Plan))
    };
    let plan = guarded(reset_plan_states(plan.clone().transform_up(fill)?.data)?)?;
    plan.execute(0, context)
}

/// Swaps the inputs of an inner join if the second has far fewer rows in this row group. Inserting
/// a row into the hash table costs more than looking one up.
fn with_smaller_build_side(node: Plan) -> DataFusionResult<Transformed<Plan>> {
    if let Some(join) = node.downcast_ref::<HashJoinExec>()
        && *join.join_type() == JoinType::Inner
        && let (Some(left), Some(right)) = (scanned_rows(join.left()), scanned_rows(join.right()))
        && 2 * right < left
    {
        return join.swap_inputs(PartitionMode::CollectLeft).map(Transformed::yes);
    }
    Ok(Transformed::no(node))
}

/// Returns the rows of the only input below `plan`. None if a join could multiply them.
fn scanned_rows(plan: &Plan) -> Option<usize> {
    if let [input] = plan.children()[..] {
        return scanned_rows(input);
    }
    Some(plan.downcast_ref::<InputExec>()?.rows.as_ref().map_or(0, RecordBatch::num_rows))
}

/// Writes `plan` on one line, with each input in parentheses.
pub(crate) fn write_plan(plan: &Plan, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    plan.fmt_as(DisplayFormatType::Default, f)?;
    for input in plan.children() {
        f.write_str(" (")?;
        write_plan(input, f)?;
        f.write_str(")")?;
    }
    Ok(())
}

/// Returns the rows that a scan has found in one row group.
#[derive(Debug, Clone)]
pub(crate) struct InputExec {
    scan: Arc<SqlScan>,
    rows: Option<RecordBatch>,
    properties: Arc<PlanProperties>,
}

impl InputExec {
    /// Creates the leaf for `scan`, without rows.
    pub(crate) fn new(scan: SqlScan) -> Self {
        let properties =
            skein_plan::properties(ScanWork::schema(&scan), 1, EmissionType::Incremental);
        Self { scan: Arc::new(scan), rows: None, properties }
    }
}

impl DisplayAs for InputExec {
    fn fmt_as(&self, form: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", ScanWork::name(&*self.scan))?;
        self.scan.describe(form, 1, f)
    }
}

impl ExecutionPlan for InputExec {
    leaf_node!();

    fn execute(
        &self,
        _: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        let batches = slices(self.rows.clone(), context.session_config().batch_size().max(1));
        let batches = stream::iter(batches.map(Ok::<RecordBatch, DataFusionError>));
        Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches))))
    }
}
