//! `ShareResultsExec` returns the results of all shares in the form that the nodes above also get
//! in a single process.

use std::{fmt, sync::Arc};

use datafusion::{
    common::Result as DataFusionResult,
    execution::TaskContext,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
        SendableRecordBatchStream, execution_plan::EmissionType, stream::RecordBatchStreamAdapter,
    },
};
use futures::StreamExt;
use parking_lot::Mutex;
use skein_base::error::Result;
use skein_query::{ScanStats, progress::with_reached};

use super::{
    node::unary_node,
    properties,
    share::{self, ShareReport},
};

/// Takes the report rows, which have the counters of a share, off the results of each share. Keeps
/// the last report for [`reports_of`].
///
/// **Shape**: the partitions of its input, which has the schema of [`share::schema`], without the
/// report rows. Rows and schema are those of the shares' plans. Progress marks are kept
/// ([`reached`](skein_query::progress::reached)). Run a plan with this node only once: a second
/// run overwrites the reports of the first.
#[derive(Debug)]
pub struct ShareResultsExec {
    input: Arc<dyn ExecutionPlan>,
    /// The last report of each partition. Copies of the node over another input share this list,
    /// because datafusion-distributed runs a copy of the plan and the coordinator reads the
    /// original.
    reports: Arc<Mutex<Vec<Option<ShareReport>>>>,
    properties: Arc<PlanProperties>,
}

impl ShareResultsExec {
    /// Returns the results of `input`, whose partitions each come from a
    /// [`ShareExec`](share::ShareExec). Errors: `Internal` for another input.
    pub fn new(input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        let partitions = input.output_partitioning().partition_count();
        Self::reporting(input, Arc::new(Mutex::new(vec![None; partitions])))
    }

    fn reporting(
        input: Arc<dyn ExecutionPlan>,
        reports: Arc<Mutex<Vec<Option<ShareReport>>>>,
    ) -> Result<Self> {
        let (schema, partitions) = (
            share::schema_of_results(&input.schema())?,
            input.output_partitioning().partition_count(),
        );
        Ok(Self {
            input,
            reports,
            properties: properties(schema, partitions, EmissionType::Incremental),
        })
    }
}

/// Returns the report of each share below `plan`, in the order of the partitions of
/// [`ShareResultsExec`]. None stands for a share that has not reported yet.
pub fn reports_of(plan: &Arc<dyn ExecutionPlan>) -> Vec<Option<ShareReport>> {
    match plan.downcast_ref::<ShareResultsExec>() {
        Some(results) => results.reports.lock().clone(),
        None => plan.children().into_iter().flat_map(reports_of).collect(),
    }
}

/// Returns the sum of what the shares below `plan` have reported.
pub fn read_by_shares(plan: &Arc<dyn ExecutionPlan>) -> ScanStats {
    reports_of(plan)
        .iter()
        .flatten()
        .fold(ScanStats::default(), |sum, report| sum.plus(&report.read))
}

impl DisplayAs for ShareResultsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShareResultsExec")
    }
}

impl ExecutionPlan for ShareResultsExec {
    unary_node!(node, input => Self::reporting(input, node.reports.clone())?);

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        let (input, reports) = (self.input.execute(partition, context)?, self.reports.clone());
        let results = input.map(move |batch| {
            let (results, report) = share::from_batch(&batch?)?;
            let Some(report) = report else { return Ok(results) };
            let reached = report.reached;
            if let Some(place) = reports.lock().get_mut(partition) {
                *place = Some(report);
            }
            match reached {
                Some(reached) => Ok(with_reached(results, reached)?),
                None => Ok(results),
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), results)))
    }
}
