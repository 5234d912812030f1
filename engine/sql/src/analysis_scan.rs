//! `AnalysisExec` returns an analysis as rows: the incidents of a window, the differences between traces,
//! usage, or the effect of ingestion rules.
//!
//! The analysis reads the statement's own sources, within its memory and time. It runs when the rows
//! are read, so planning costs nothing.

use std::{fmt, sync::Arc};

use arrow::{
    array::{
        ArrayRef, BooleanArray, Float64Array, Int64Array, ListBuilder, StringBuilder,
        StringViewArray, TimestampNanosecondArray,
    },
    datatypes::{DataType, Field, SchemaRef},
    record_batch::RecordBatch,
};
use async_trait::async_trait;
use datafusion::{
    catalog::{Session, TableProvider},
    common::{DataFusionError, Result as DataFusionResult},
    execution::TaskContext,
    logical_expr::{Expr, TableType},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
        execution_plan::EmissionType, stream::RecordBatchStreamAdapter,
    },
};
use futures::{TryFutureExt, stream};
use skein_base::{error::Result, memory::Reservation, time::Window};
use skein_changes::{Changes, Difference, Differences, Incident, KeyValue, Operation};
use skein_intake::{
    rules::Rules,
    stored::{
        Reading,
        trial::{Trial, matching_traces, trial},
        usage::{Grouping, Usage, usage},
    },
};
use skein_source::{set::SourceSet, stats::ScanMetrics};

use super::{
    columns::UTC,
    intake_rows::{match_rows, trial_rows, usage_rows},
};
use skein_plan::{
    analysis::{Analysis, DifferencesRequest, time_of_old_faults},
    memory::pool_of,
    node::{counted_node, leaf_node},
    properties,
};

/// The analysis that a function asks for.
#[derive(Debug, Clone)]
pub(crate) enum Question {
    Changes(Window),
    Differences(DifferencesRequest),
    /// `spans` is the size of the sample.
    Usage {
        grouping: Grouping,
        window: Window,
        spans: u64,
    },
    /// Up to `spans` spans are all read.
    Trial {
        rules: Rules,
        window: Window,
        spans: u64,
    },
    /// The traces that the rules change.
    Matches {
        rules: Rules,
        window: Window,
    },
}

/// The answer of an analysis as a table.
#[derive(Debug, Clone)]
pub(crate) struct AnalysisTable {
    pub(crate) question: Question,
    pub(crate) sources: Arc<SourceSet>,
    /// The number of partitions of each scan.
    pub(crate) partitions: usize,
}

impl AnalysisTable {
    /// Returns the times whose blocks the analysis may read.
    pub(super) fn times(&self) -> Vec<Window> {
        match &self.question {
            Question::Changes(window) => vec![time_of_old_faults(*window)],
            Question::Differences(request) => vec![request.window],
            Question::Usage { window, .. }
            | Question::Trial { window, .. }
            | Question::Matches { window, .. } => vec![*window],
        }
    }

    async fn rows(
        self,
        context: Arc<TaskContext>,
        metrics: Arc<ScanMetrics>,
    ) -> Result<RecordBatch> {
        let reading = |window: Window| Reading {
            sources: self.sources.clone(),
            window,
            memory: Reservation::new("a sample of stored spans", &pool_of(&context)),
            metrics: metrics.clone(),
        };
        let analysis =
            Analysis::new(self.sources.clone(), context.clone(), self.partitions, metrics.clone());
        Ok(match &self.question {
            Question::Changes(window) => incident_rows(&analysis.changes(*window, None).await?),
            Question::Differences(request) => {
                difference_rows(&analysis.differences(request).await?)
            }
            Question::Usage { grouping, window, spans } => {
                usage_rows(&usage(reading(*window), grouping.clone(), *spans).await?)
            }
            Question::Trial { rules, window, spans } => {
                trial_rows(rules, &trial(reading(*window), rules.clone(), *spans).await?)
            }
            Question::Matches { rules, window } => {
                match_rows(&matching_traces(reading(*window), rules.clone()).await?)
            }
        })
    }
}

#[async_trait]
impl TableProvider for AnalysisTable {
    fn schema(&self) -> SchemaRef {
        match self.question {
            Question::Changes(_) => incident_rows(&Changes::default()).schema(),
            Question::Differences(_) => difference_rows(&Differences::default()).schema(),
            Question::Usage { .. } => usage_rows(&Usage::default()).schema(),
            Question::Trial { .. } => trial_rows(&Rules::default(), &Trial::default()).schema(),
            Question::Matches { .. } => match_rows(&[]).schema(),
        }
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> DataFusionResult<Arc<dyn ExecutionPlan>> {
        let all = self.schema();
        let columns = projection.cloned().unwrap_or_else(|| (0..all.fields().len()).collect());
        let properties = properties(Arc::new(all.project(&columns)?), 1, EmissionType::Final);
        let (table, metrics) = (self.clone(), Arc::default());
        Ok(Arc::new(AnalysisExec { table, columns, metrics, properties }))
    }
}

/// Runs an [`AnalysisTable`].
///
/// **Shape**: one partition with one batch. The rows are in the order of the API.
#[derive(Debug)]
struct AnalysisExec {
    table: AnalysisTable,
    columns: Vec<usize>,
    metrics: Arc<ScanMetrics>,
    properties: Arc<PlanProperties>,
}

impl DisplayAs for AnalysisExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, window) = match &self.table.question {
            Question::Changes(window) => ("changes".to_owned(), window),
            Question::Differences(it) => (format!("differences of [{}]", it.query), &it.window),
            Question::Usage { grouping, window, .. } => (format!("usage by {grouping}"), window),
            Question::Trial { window, .. } => ("trial of ingestion rules".to_owned(), window),
            Question::Matches { window, .. } => ("matches of ingestion rules".to_owned(), window),
        };
        let (Window { start_seconds, end_seconds }, sources) = (window, &self.table.sources);
        write!(
            f,
            "AnalysisExec: {what}, window={start_seconds}..{end_seconds}, sources=[{sources}]"
        )
    }
}

impl ExecutionPlan for AnalysisExec {
    leaf_node!();
    counted_node!();

    fn execute(
        &self,
        _: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        let (table, columns, metrics) =
            (self.table.clone(), self.columns.clone(), self.metrics.clone());
        let batch = async move {
            let memory = Reservation::new("analysis rows", &pool_of(&context));
            let batch = table.rows(context, metrics.clone()).await?.project(&columns)?;
            metrics.output(batch.num_rows());
            memory.attach(batch)
        };
        let batches = stream::once(self.metrics.store.count(batch).map_err(DataFusionError::from));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

fn incident_rows(changes: &Changes) -> RecordBatch {
    let rows = &changes.incidents[..];
    let conditions = |all: &[Difference]| all.iter().map(|it| it.condition.clone()).collect();
    let affected = |incident: &Incident| {
        let name = |it: &Operation| match it.operation.as_str() {
            "" => it.service.clone(),
            operation => format!("{}: {operation}", it.service),
        };
        incident.affected.iter().map(name).collect()
    };
    batch_of([
        ("service", texts(rows, |it| Some(&it.origin.service)), false),
        ("operation", texts(rows, |it| Some(&it.origin.operation)), false),
        ("kind", texts(rows, |it| Some(it.kind.as_str())), false),
        ("start_time", times(rows, |it| Some(it.start)), false),
        ("end_time", times(rows, |it| it.end), true),
        ("summary", texts(rows, |it| Some(&it.summary)), false),
        ("unit", texts(rows, |it| Some(it.unit.as_str())), false),
        ("before", numbers(rows, |it| it.before), false),
        ("after", numbers(rows, |it| it.after), false),
        ("share", numbers(rows, |it| it.share), false),
        ("affected", lists(rows, affected), false),
        ("evidence", lists(rows, |it| conditions(&it.evidence)), false),
        ("failure", lists(rows, |it| conditions(&it.failure)), false),
        ("traces", lists(rows, |it| it.traces.clone()), false),
        ("query", texts(rows, |it| Some(&it.query)), false),
        ("sampled", Arc::new(BooleanArray::from(vec![changes.sampled; rows.len()])), false),
        ("omitted", Arc::new(Int64Array::from_value(changes.omitted as i64, rows.len())), false),
        ("origin_type", texts(rows, |it| Some(it.origin.origin_type.as_str())), false),
        ("origin_name", texts(rows, |it| Some(&it.origin.name)), false),
        ("failed_requests", counts(rows, |it| it.impact.failed), false),
        ("slowed_requests", counts(rows, |it| it.impact.slowed), false),
        ("requests", counts(rows, |it| it.impact.requests), false),
    ])
}

fn difference_rows(differences: &Differences) -> RecordBatch {
    let rows = &differences.differences[..];
    let same = |difference: &Difference| {
        difference.same.iter().map(|KeyValue { key, value }| format!("{key} = {value}")).collect()
    };
    let within_traces: Vec<bool> = rows.iter().map(|it| it.within_traces).collect();
    let traces = |count: u64| Arc::new(Int64Array::from_value(count as i64, rows.len()));
    batch_of([
        ("kind", texts(rows, |it| Some(it.group.as_str())), false),
        ("key", texts(rows, |it| Some(&it.key)), false),
        ("value", texts(rows, |it| Some(&it.value)), false),
        ("service", texts(rows, |it| it.service.as_deref()), true),
        ("selected", numbers(rows, |it| it.selected), false),
        ("others", numbers(rows, |it| it.others), false),
        ("score", numbers(rows, |it| it.score), false),
        ("condition", texts(rows, |it| Some(&it.condition)), false),
        ("same", lists(rows, same), false),
        ("selected_traces", traces(differences.selected), false),
        ("other_traces", traces(differences.others), false),
        ("sampled", Arc::new(BooleanArray::from(vec![differences.sampled; rows.len()])), false),
        ("within_traces", Arc::new(BooleanArray::from(within_traces)), false),
    ])
}

/// Makes a batch of columns: their names, their values, and whether they may have nulls.
pub(super) fn batch_of<const COLUMNS: usize>(
    columns: [(&str, ArrayRef, bool); COLUMNS],
) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable(columns).expect("all columns have the same rows")
}

pub(super) fn texts<T>(rows: &[T], text: impl Fn(&T) -> Option<&str>) -> ArrayRef {
    Arc::new(rows.iter().map(text).collect::<StringViewArray>())
}

pub(super) fn numbers<T>(rows: &[T], number: impl Fn(&T) -> f64) -> ArrayRef {
    Arc::new(Float64Array::from_iter_values(rows.iter().map(number)))
}

pub(super) fn counts<T>(rows: &[T], count: impl Fn(&T) -> u64) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| count(row) as i64)))
}

fn times<T>(rows: &[T], seconds: impl Fn(&T) -> Option<u32>) -> ArrayRef {
    let nanos = rows.iter().map(|row| seconds(row).map(|it| i64::from(it) * 1_000_000_000));
    Arc::new(nanos.collect::<TimestampNanosecondArray>().with_timezone(UTC))
}

fn lists<T>(rows: &[T], list: impl Fn(&T) -> Vec<String>) -> ArrayRef {
    let item = Field::new("item", DataType::Utf8, false);
    let mut lists = ListBuilder::new(StringBuilder::new()).with_field(item);
    rows.iter().for_each(|row| lists.append_value(list(row).into_iter().map(Some)));
    Arc::new(lists.finish())
}
