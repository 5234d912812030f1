//! Runs `compare()` for SQL, which streams its rows and cannot report omitted attributes.
//!
//! A **pass** scans the spans, and returns the attributes whose counts fit the
//! [budget](skein_series::compare::budget). Mostly these are all. Otherwise further passes count the rest.

use std::sync::Arc;

use arrow::record_batch::RecordBatch;
use datafusion::execution::TaskContext;
use futures::TryStreamExt;
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_query::{MetricsRequest, ScanStats};
use skein_series::{
    cells::CellKind,
    compare::{answer::lazy_series_of, budget::ReturnedAttributes},
    partial::Partial,
    result::Series,
};
use skein_source::set::SourceSet;
use skein_traceql::MetricsFunction;

use crate::{
    deadline::ScanDeadline,
    run_metrics::{InProcess, OperandPlan, PlanRunner, merging_least, plan_over},
};

/// The result of one pass.
pub struct Pass {
    /// The series, which may be made on demand.
    pub series: Box<dyn Iterator<Item = Result<Series>> + Send>,
    /// The memory of `series`.
    pub memory: Reservation,
    /// The counters of the scan.
    pub stats: ScanStats,
    /// The argument of the next pass. None if this is the last one.
    pub next: Option<ReturnedAttributes>,
}

/// Counts attributes that earlier passes have not `returned`. The other arguments and the errors are those
/// of [`metrics_over`](crate::run_metrics::metrics_over).
pub async fn compare_pass(
    sources: Arc<SourceSet>,
    request: &MetricsRequest,
    returned: ReturnedAttributes,
    partitions: usize,
    context: &TaskContext,
) -> Result<Pass> {
    let sources = merging_least(sources, request, context).await?;
    let opened = sources.sources().await?;
    let mut planned = plan_over(&sources, opened, request, partitions)?;
    let Some(OperandPlan {
        function: MetricsFunction::Compare { top_n, .. },
        plan: Some(plan),
        ..
    }) = planned.operands.pop()
    else {
        return Err(Error::internal("only compare() runs in passes"));
    };
    let config = context.session_config().clone().with_extension(Arc::new(returned.clone()));
    let context = Arc::new(
        TaskContext::default().with_session_config(config).with_runtime(context.runtime_env()),
    );
    let runner = InProcess { context: &context, sources: opened };
    let running = runner.start(&plan, None, ScanDeadline::default())?;
    let batches: Vec<RecordBatch> = running.try_collect().await?;
    let stats = planned.read.plus_of_same_blocks(&runner.cost(&plan));
    drop(plan);
    let memory = Reservation::new("result series", &runner.pool());
    let mut sum = Partial::new(CellKind::Values, request.intervals.count(), memory.another());
    batches.into_iter().try_for_each(|batch| sum.merge_batch(&batch))?;
    let next = returned.after(&mut sum)?;
    let series = lazy_series_of(sum, usize::try_from(top_n).unwrap_or(usize::MAX), &memory)?;
    Ok(Pass { series: Box::new(series), memory, stats, next })
}
