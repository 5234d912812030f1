//! `SqlMetricsExec` returns the samples of a TraceQL metrics query as rows.

use std::{collections::HashMap, fmt, mem::discriminant, sync::Arc};

use arrow::{
    array::{ArrayRef, Float64Array, Float64Builder, StringViewBuilder, TimestampNanosecondArray},
    datatypes::{DataType, Field, Schema, SchemaRef},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use async_trait::async_trait;
use datafusion::{
    catalog::{Session, TableProvider},
    common::Result as DataFusionResult,
    execution::TaskContext,
    logical_expr::{Expr, TableType},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
        execution_plan::EmissionType, stream::RecordBatchStreamAdapter,
    },
};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    time::intervals::Intervals,
};
use skein_proto::otlp::common::v1::{KeyValue, any_value::Value as OtlpValue};
use skein_query::MetricsRequest;
use skein_series::{
    compare::{META_TYPE, budget::ReturnedAttributes},
    evaluate,
    result::{BOUND, Series, label_text},
};
use skein_source::{set::SourceSet, stats::ScanMetrics};
use skein_traceql::{MetricsExpr, MetricsFunction, OverTime};

use super::columns::SqlType;
use skein_plan::{
    compare_passes::{Pass, compare_pass},
    node::{counted_node, leaf_node},
    properties,
    run_metrics::{FoundSeries, metrics_over},
};

/// The label with the upper bound of a histogram bucket.
const BUCKET: &str = "__bucket";
/// The label with the quantile.
const QUANTILE: &str = "p";

/// A column of samples.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetricsColumn {
    /// The end of the sample's interval.
    Time,
    /// The value of a label from `by (…)`, as text.
    Label(String),
    /// Which quantile the sample is, for example 0.95.
    Quantile,
    /// The upper bound of the sample's bucket.
    Bucket,
    /// The group of `compare()`: `baseline` or `selection`, with `_total` for totals.
    MetaType,
    /// The attribute that `compare()` has counted.
    Attribute,
    /// The value of that attribute. Null for totals.
    AttributeValue,
    /// `lower` or `upper` for the ends of a 95 % confidence interval, otherwise null.
    Bound,
    /// The value of the sample.
    Value,
}

impl MetricsColumn {
    /// Returns the columns of `query`, which are known before it runs. `has_bounds` adds
    /// [`Self::Bound`].
    pub fn of(query: &MetricsExpr, has_bounds: bool) -> Vec<Self> {
        let any = |test: fn(&MetricsFunction) -> bool| evaluate::functions(query).any(test);
        let mut columns = vec![Self::Time];
        columns.extend(
            evaluate::grouping(query).into_iter().map(|field| Self::Label(field.to_string())),
        );
        if any(|function| matches!(function, MetricsFunction::QuantileOverTime { .. })) {
            columns.push(Self::Quantile);
        }
        if any(|function| {
            matches!(function, MetricsFunction::OverTime { function: OverTime::Histogram, .. })
        }) {
            columns.push(Self::Bucket);
        }
        if any(|function| matches!(function, MetricsFunction::Compare { .. })) {
            columns.extend([Self::MetaType, Self::Attribute, Self::AttributeValue]);
        }
        if has_bounds {
            columns.push(Self::Bound);
        }
        columns.push(Self::Value);
        columns
    }

    fn field(&self) -> Field {
        let text = |name: &str| Field::new(name, SqlType::Text.data_type(), true);
        match self {
            Self::Time => Field::new("time", SqlType::Time.data_type(), false),
            Self::Label(name) => text(name),
            Self::Quantile => Field::new("p", DataType::Float64, true),
            Self::Bucket => Field::new("bucket", DataType::Float64, true),
            Self::MetaType => text("meta_type"),
            Self::Attribute => text("attribute"),
            Self::AttributeValue => text("attribute_value"),
            Self::Bound => text("bound"),
            Self::Value => Field::new("value", DataType::Float64, false),
        }
    }

    fn values(&self, samples: &[Sample<'_>], intervals: &Intervals) -> Result<ArrayRef> {
        Ok(match self {
            Self::Time => {
                let time = |sample: &Sample<'_>| {
                    (intervals.start() + intervals.step() * (sample.interval as u64 + 1)) as i64
                };
                Arc::new(
                    TimestampNanosecondArray::from_iter_values(samples.iter().map(time))
                        .with_timezone(super::columns::UTC),
                )
            }
            Self::Value => {
                Arc::new(Float64Array::from_iter_values(samples.iter().map(|sample| sample.value)))
            }
            Self::Quantile | Self::Bucket => {
                let label = if *self == Self::Quantile { QUANTILE } else { BUCKET };
                let mut numbers = Float64Builder::with_capacity(samples.len());
                samples
                    .iter()
                    .for_each(|sample| numbers.append_option(sample.series.number(label)));
                Arc::new(numbers.finish())
            }
            text => {
                let mut texts = StringViewBuilder::with_capacity(samples.len());
                // The samples of a series share one copy of its text.
                for samples in samples.chunk_by(|one, next| std::ptr::eq(one.series, next.series)) {
                    match text.text(samples[0].series) {
                        Some(text) => texts.try_append_value_n(text, samples.len())?,
                        None => samples.iter().for_each(|_| texts.append_null()),
                    }
                }
                Arc::new(texts.finish())
            }
        })
    }

    fn text(&self, series: &Series) -> Option<String> {
        match self {
            Self::Label(name) => series.text(name),
            Self::MetaType => series.text(META_TYPE),
            Self::Bound => series.text(BOUND),
            Self::Attribute => series.compared().map(|label| label.key.clone()),
            Self::AttributeValue if series.text(META_TYPE)?.ends_with("_total") => None,
            Self::AttributeValue => series.compared().map(|label| label_text(label.value.as_ref())),
            Self::Time | Self::Quantile | Self::Bucket | Self::Value => None,
        }
    }
}

/// Reads the labels of a series for the columns.
trait Labelled {
    fn label(&self, key: &str) -> Option<&KeyValue>;
    /// Returns the label of `compare()` that names an attribute.
    fn compared(&self) -> Option<&KeyValue>;

    fn text(&self, key: &str) -> Option<String> {
        self.label(key).and_then(|label| label.value.as_ref()).map(|value| label_text(Some(value)))
    }

    fn number(&self, key: &str) -> Option<f64> {
        match self.label(key)?.value.as_ref()?.value.as_ref()? {
            OtlpValue::DoubleValue(value) => Some(*value),
            _ => None,
        }
    }
}

impl Labelled for Series {
    fn label(&self, key: &str) -> Option<&KeyValue> {
        self.labels.iter().find(|label| label.key == key)
    }

    fn compared(&self) -> Option<&KeyValue> {
        self.labels.iter().find(|label| label.key != META_TYPE)
    }
}

/// Changes the values of label `key` that have the same text as a value of another type. 200 stays
/// the whole number, the fraction becomes `200.0`, and the text `"200"`. Otherwise rows of different
/// series would have the same labels.
fn show_types(series: &mut [Series], key: &str) {
    let labels = series.iter_mut().flat_map(|series| &mut series.labels);
    let values = labels.filter(|label| label.key == key).filter_map(|label| label.value.as_mut());
    let mut by_text: HashMap<String, Vec<&mut OtlpValue>> = HashMap::new();
    for value in values {
        by_text.entry(label_text(Some(value))).or_default().extend(value.value.as_mut());
    }
    for alike in by_text.into_values() {
        if alike.windows(2).all(|pair| discriminant(&*pair[0]) == discriminant(&*pair[1])) {
            continue;
        }
        for value in alike {
            match value {
                OtlpValue::DoubleValue(number) => {
                    *value = OtlpValue::StringValue(format!("{number:?}"))
                }
                OtlpValue::StringValue(text) => *text = format!("\"{text}\""),
                _ => {}
            }
        }
    }
}

/// A point of a series.
#[derive(Debug, Clone, Copy)]
struct Sample<'a> {
    series: &'a Series,
    interval: usize,
    value: f64,
}

/// A metrics query as plain data.
#[derive(Debug, Clone)]
pub struct SqlMetrics {
    /// The sources of the spans.
    pub sources: Arc<SourceSet>,
    /// The query and its time grid.
    pub request: MetricsRequest,
    /// The columns to return.
    pub columns: Vec<MetricsColumn>,
    /// The number of partitions of each scan. They are read at the same time.
    pub partitions: usize,
}

impl SqlMetrics {
    fn schema(&self) -> SchemaRef {
        Arc::new(Schema::new(self.columns.iter().map(MetricsColumn::field).collect::<Vec<_>>()))
    }

    /// Runs the query. Only `compare()` can need several passes.
    async fn pass(&self, returned: ReturnedAttributes, context: &Arc<TaskContext>) -> Result<Pass> {
        let (sources, (query, _)) = (self.sources.clone(), evaluate::parse_request(&self.request)?);
        if matches!(query, MetricsExpr::Pipeline { function: MetricsFunction::Compare { .. }, .. })
        {
            return compare_pass(sources, &self.request, returned, self.partitions, context)
                .boxed()
                .await;
        }
        let FoundSeries { mut series, stats, memory, .. } =
            metrics_over(sources, &self.request, None, self.partitions, context).await?;
        for column in &self.columns {
            if let MetricsColumn::Label(key) = column {
                show_types(&mut series, key);
            }
        }
        Ok(Pass { series: Box::new(series.into_iter().map(Ok)), memory, stats, next: None })
    }

    /// Returns the samples of as many further series of `pass` as fit into `rows`, but at least of one.
    fn next_batch(&self, pass: &mut Pass, rows: usize) -> Result<Option<RecordBatch>> {
        let count = (rows / self.request.intervals.count().max(1)).max(1);
        let series = pass.series.by_ref().take(count).collect::<Result<Vec<Series>>>()?;
        if series.is_empty() {
            return Ok(None);
        }
        let points = series.iter().flat_map(|series| {
            series.values.iter().enumerate().map(move |(interval, &value)| Sample {
                series,
                interval,
                value,
            })
        });
        let samples: Vec<Sample<'_>> = points.filter(|sample| !sample.value.is_nan()).collect();
        let arrays = self
            .columns
            .iter()
            .map(|column| column.values(&samples, &self.request.intervals))
            .collect::<Result<_>>()?;
        // `count(*)` asks for no column, and only for the number of rows.
        let options = RecordBatchOptions::new().with_row_count(Some(samples.len()));
        let batch = RecordBatch::try_new_with_options(self.schema(), arrays, &options)?;
        pass.memory.another().attach(batch).map(Some)
    }
}

/// A table with the samples of the query.
#[async_trait]
impl TableProvider for SqlMetrics {
    fn schema(&self) -> SchemaRef {
        Self::schema(self)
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
        let mut asked = self.clone();
        if let Some(wanted) = projection {
            asked.columns = wanted.iter().map(|&at| self.columns[at].clone()).collect();
        }
        Ok(Arc::new(SqlMetricsExec::new(asked)))
    }
}

/// Runs a [`SqlMetrics`].
///
/// **Shape**: one partition with one row per point of each series. Series are in the order of the
/// API, but those of `compare()` are grouped by attribute. Points are in order of time.
#[derive(Debug)]
pub struct SqlMetricsExec {
    asked: Arc<SqlMetrics>,
    schema: SchemaRef,
    metrics: Arc<ScanMetrics>,
    properties: Arc<PlanProperties>,
}

impl SqlMetricsExec {
    /// Creates the node.
    pub fn new(asked: SqlMetrics) -> Self {
        let schema = asked.schema();
        let properties = properties(schema.clone(), 1, EmissionType::Final);
        Self { asked: Arc::new(asked), schema, metrics: Arc::default(), properties }
    }

    /// Returns the query.
    pub fn asked(&self) -> &SqlMetrics {
        &self.asked
    }
}

impl DisplayAs for SqlMetricsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let request = &self.asked.request;
        let (start, end, step) =
            (request.intervals.start(), request.intervals.end(), request.intervals.step());
        write!(
            f,
            "SqlMetricsExec: query=[{}], start={start}, end={end}, step={step}, sources=[{}]",
            request.query, self.asked.sources
        )
    }
}

impl ExecutionPlan for SqlMetricsExec {
    leaf_node!();
    counted_node!();

    fn execute(
        &self,
        _: usize,
        context: Arc<TaskContext>,
    ) -> DataFusionResult<SendableRecordBatchStream> {
        let batch_size = context.session_config().batch_size().max(1);
        let (asked, metrics) = (self.asked.clone(), self.metrics.clone());
        let passes = stream::try_unfold(Some(ReturnedAttributes::default()), move |returned| {
            let (asked, context, metrics) = (asked.clone(), context.clone(), metrics.clone());
            async move {
                let Some(returned) = returned else { return Ok::<_, Error>(None) };
                let watch = Stopwatch::start();
                let mut pass = asked.pass(returned, &context).await?;
                metrics.add(&pass.stats);
                metrics.busy(watch.elapsed());
                let next = pass.next.take();
                let batches = std::iter::from_fn(move || {
                    let watch = Stopwatch::start();
                    let batch = asked.next_batch(&mut pass, batch_size);
                    metrics.busy(watch.elapsed());
                    batch.transpose()
                });
                Ok(Some((stream::iter(batches).boxed(), next)))
            }
        });
        let metrics = self.metrics.clone();
        let sliced = move |batch: RecordBatch| {
            metrics.output(batch.num_rows());
            stream::iter(super::scan::slices(Some(batch), batch_size).map(Ok::<_, Error>))
        };
        let batches = passes
            .try_flatten()
            .map_ok(sliced)
            .try_flatten()
            .map(|batch: Result<RecordBatch>| Ok(batch?));
        let batches = self.metrics.store.count_stream(batches);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), batches)))
    }
}
