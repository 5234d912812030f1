//! Encodes the engine's plan nodes as bytes, so that a plan can run in another process.
//!
//! Nodes are written as JSON. Queries are sent as TraceQL text, and sources as a [`ScanPlan`]: the
//! receiving process opens them itself.

mod expressions;

use std::{sync::Arc, time::Duration};

use datafusion::{
    common::{DataFusionError, Result, internal_datafusion_err},
    execution::TaskContext,
    physical_plan::ExecutionPlan,
};
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};
use serde::{Deserialize, Serialize};
use skein_base::time::{Window, intervals::Intervals};
use skein_engine::{
    plan::{
        metrics_merge::MetricsMergeExec,
        metrics_scan::MetricsWork,
        newest_results::NewestResultsExec,
        newest_traces::NewestTracesExec,
        scan::SourceScanExec,
        shard::{ShardExec, sources_of},
        shard_results::ShardResultsExec,
        spanset_scan::{ScanLimits, SpansetWork},
        trace_details::TraceDetailsExec,
    },
    sql::{
        columns::SqlColumn,
        grouping::GroupByCodesExec,
        linked_calls::Linked,
        llm_messages::LlmMessagesExec,
        metrics_scan::{MetricsColumn, SqlMetrics, SqlMetricsExec},
        pushdown::ScanBounds,
        scan::{BestOrder, BestRows, Granularity, RollupScan, SpanRows, SqlScan},
    },
};
use skein_eval::{
    needs::FieldLevel,
    prune::Evidence,
    spansets::{FilterTerm, FilterTerms, SpansetPipeline},
};
use skein_query::{MetricsRequest, TraceOrder};
use skein_series::{cells::CellKind, detail::Detail};
use skein_source::{
    scan_plan::ScanPlan,
    set::{SourceResolver, SourceSet},
};
use skein_spans::TraceId;
use skein_traceql::{
    FieldExpr, MetricsExpr, MetricsFunction, Pipeline, QueryBody, SpansetExpr, Stage,
};

use self::expressions::{Expression, ExpressionCodec};

/// A plan node without its inputs. Unknown fields are refused: a worker that ignored a field of a
/// later version could give a wrong answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Node {
    SpansetScan {
        sources: ScanPlan,
        query: String,
        window: Option<(u32, u32)>,
        traces: usize,
        order: TraceOrder,
        spans_per_spanset: usize,
        partitions: usize,
        /// The decisions of the optimiser. None runs the query as it is written.
        planned: Option<Planned>,
    },
    NewestTraces {
        limit: usize,
        first_row_group_alone: bool,
    },
    TraceDetails {
        /// None means that the sources are those of the scan below. They are then opened and
        /// counted only once for both nodes.
        sources: Option<ScanPlan>,
        query: String,
    },
    QueryShard {
        worker: Arc<str>,
        /// When partial results are sent; see [`ShardExec::progress_times`].
        parts: Option<(Duration, Duration)>,
    },
    ShardResults {},
    NewestResults {
        limit: usize,
        order: TraceOrder,
    },
    MetricsScan {
        sources: ScanPlan,
        query: String,
        intervals: Intervals,
        detail: Detail,
        partitions: usize,
        planned: Option<Planned>,
    },
    MetricsMerge {
        kind: CellKind,
        intervals: usize,
    },
    SqlScan {
        sources: ScanPlan,
        level: FieldLevel,
        columns: Vec<SqlColumn>,
        rows: SpanRows,
        query: Option<String>,
        window: Option<(u32, u32)>,
        times: (Option<i64>, Option<i64>),
        traces: Option<Vec<TraceId>>,
        filter: Option<String>,
        edges_of: Option<Arc<str>>,
        conditions: Vec<Expression>,
        best: Option<Box<(Expression, BestOrder)>>,
        /// Makes the node a [`RollupScan`].
        rollup: Option<Box<Granularity>>,
        limit: Option<usize>,
        /// The fields of [`Linked`].
        linked: Option<(Box<ScanPlan>, bool)>,
        partitions: usize,
    },
    GroupByCodes {},
    LlmMessages {
        columns: Vec<usize>,
    },
    SqlMetrics {
        sources: ScanPlan,
        query: String,
        intervals: Intervals,
        now_unix_nano: Option<u64>,
        columns: Vec<MetricsColumn>,
        partitions: usize,
    },
}

/// The optimiser's decisions about a pipeline.
#[derive(Debug, Serialize, Deserialize)]
struct Planned {
    /// The terms of each filter, in the order in which they are evaluated.
    filters: Vec<Vec<Term>>,
    /// True if each span can be evaluated alone, without the other spans of its trace.
    by_rows: bool,
}

/// A term of a filter, as TraceQL.
#[derive(Debug, Serialize, Deserialize)]
struct Term {
    expr: String,
    prunes_by: Option<Evidence>,
}

impl From<&SpansetPipeline> for Planned {
    fn from(pipeline: &SpansetPipeline) -> Self {
        let term =
            |term: &FilterTerm| Term { expr: term.expr.to_string(), prunes_by: term.prunes_by };
        let filters =
            pipeline.filters().iter().map(|filter| filter.terms.iter().map(term).collect());
        Self { filters: filters.collect(), by_rows: pipeline.by_rows() }
    }
}

/// Encodes and decodes every plan node that the engine defines.
///
/// **Errors**: an `Internal` DataFusion error for unknown nodes and for bytes that are no node; the
/// engine's `Invalid` for a query that cannot be parsed.
#[derive(Debug)]
pub struct PlanCodec {
    resolver: Arc<dyn SourceResolver>,
}

impl PlanCodec {
    /// Makes a codec. Decoded plans open their sources with `resolver`.
    pub fn new(resolver: Arc<dyn SourceResolver>) -> Self {
        Self { resolver }
    }

    fn sources(&self, plan: ScanPlan) -> Arc<SourceSet> {
        Arc::new(SourceSet::new(plan, self.resolver.clone()))
    }
}

fn pipeline(query: &str) -> Result<Pipeline> {
    match skein_traceql::parse(query)?.body {
        QueryBody::Search(pipeline) => Ok(pipeline),
        QueryBody::Metrics(_) => {
            Err(internal_datafusion_err!("a search node holds the metrics query {query}"))
        }
    }
}

/// Returns `pipeline` with the optimiser's decisions applied.
fn planned(pipeline: Pipeline, planned: Option<Planned>) -> Result<SpansetPipeline> {
    let Some(Planned { filters, by_rows }) = planned else { return Ok(pipeline.into()) };
    let term = |Term { expr, prunes_by }| Ok(FilterTerm { expr: filter(&expr)?, prunes_by });
    let terms = |terms: Vec<Term>| {
        Ok(FilterTerms { terms: terms.into_iter().map(term).collect::<Result<_>>()? })
    };
    Ok(SpansetPipeline::planned(
        pipeline,
        filters.into_iter().map(terms).collect::<Result<_>>()?,
        by_rows,
    )?)
}

fn filter(expr: &str) -> Result<FieldExpr> {
    match pipeline(&format!("{{ {expr} }}"))?.stages.as_slice() {
        [Stage::Spansets(SpansetExpr::Filter(filter))] => Ok(filter.clone()),
        _ => Err(internal_datafusion_err!("{expr} is not a filter term")),
    }
}

fn window_of((start_seconds, end_seconds): (u32, u32)) -> Window {
    Window { start_seconds, end_seconds }
}

fn bounds_of(window: Window) -> (u32, u32) {
    (window.start_seconds, window.end_seconds)
}

/// Parses the query of a metrics node, which computes a single operand.
fn operand(query: &str) -> Result<(Pipeline, MetricsFunction)> {
    match skein_traceql::parse(query)?.body {
        QueryBody::Metrics(MetricsExpr::Pipeline { pipeline, function }) => {
            Ok((pipeline, function))
        }
        _ => Err(internal_datafusion_err!("a metrics node holds the query {query}")),
    }
}

/// Returns the form in which a scan is encoded. Errors: `Internal` for an unknown kind of scan.
fn scan_node(node: &SourceScanExec, expressions: ExpressionCodec<'_>) -> Result<Node> {
    let (sources, partitions) = (node.sources().plan().clone(), node.partitions());
    if let Some(work) = node.work::<SpansetWork>() {
        let limits = work.limits();
        return Ok(Node::SpansetScan {
            sources,
            query: work.pipeline().to_string(),
            window: limits.window.map(bounds_of),
            traces: limits.traces,
            order: limits.order,
            spans_per_spanset: limits.spans_per_spanset,
            partitions,
            planned: Some(work.pipeline().into()),
        });
    }
    if let Some(work) = node.work::<MetricsWork>() {
        return Ok(Node::MetricsScan {
            sources,
            query: format!("{} | {}", work.pipeline(), work.function()),
            intervals: *work.intervals(),
            detail: work.detail().clone(),
            partitions,
            planned: Some(work.pipeline().into()),
        });
    }
    let rollup = node.work::<RollupScan>();
    let Some(scan) = node.work::<SqlScan>().or(rollup.map(RollupScan::spans)) else {
        return Err(internal_datafusion_err!("{} cannot be serialized", node.name()));
    };
    let conditions = scan.conditions.iter().map(|it| expressions.encode(it.expression()));
    let best = match &scan.best {
        Some(best) => Some(Box::new((expressions.encode(best.key())?, best.order()))),
        None => None,
    };
    Ok(Node::SqlScan {
        sources,
        level: scan.level,
        columns: scan.columns.clone(),
        rows: scan.rows,
        query: scan.pipeline.as_ref().map(Pipeline::to_string),
        window: scan.window.map(bounds_of),
        times: scan.bounds.times,
        traces: scan.bounds.traces.clone(),
        filter: scan.bounds.filter.as_ref().map(FieldExpr::to_string),
        edges_of: scan.bounds.edges_of.clone(),
        conditions: conditions.collect::<Result<_>>()?,
        best,
        rollup: rollup.map(|it| Box::new(it.granularity().clone())),
        limit: scan.limit,
        linked: scan
            .linked
            .as_ref()
            .map(|it| (Box::new(it.sources.plan().clone()), it.reads_all_links)),
        partitions,
    })
}

fn json_error(error: serde_json::Error) -> DataFusionError {
    internal_datafusion_err!("failed to encode a plan node: {error}")
}

fn unreadable(error: serde_json::Error) -> DataFusionError {
    internal_datafusion_err!(
        "failed to decode a plan node: {error}; check that all processes of the cluster run the \
         same version"
    )
}

fn only_input(inputs: &[Arc<dyn ExecutionPlan>]) -> Result<Arc<dyn ExecutionPlan>> {
    match inputs {
        [input] => Ok(input.clone()),
        inputs => {
            Err(internal_datafusion_err!("a plan node needs one input and has {}", inputs.len()))
        }
    }
}

impl PhysicalExtensionCodec for PlanCodec {
    fn try_decode(
        &self,
        buf: &[u8],
        inputs: &[Arc<dyn ExecutionPlan>],
        context: &TaskContext,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(match serde_json::from_slice(buf).map_err(unreadable)? {
            Node::SpansetScan {
                sources,
                query,
                window,
                traces,
                order,
                spans_per_spanset,
                partitions,
                planned: how,
            } => {
                let limits =
                    ScanLimits { window: window.map(window_of), traces, order, spans_per_spanset };
                let pipeline = planned(pipeline(&query)?, how)?;
                let work = SpansetWork::new(self.sources(sources), pipeline, limits);
                Arc::new(SourceScanExec::new(work, partitions))
            }
            Node::NewestTraces { limit, first_row_group_alone } => Arc::new(
                NewestTracesExec::new(only_input(inputs)?, limit)
                    .with_first_row_group_alone(first_row_group_alone),
            ),
            Node::TraceDetails { sources, query } => {
                let input = only_input(inputs)?;
                let sources = match sources {
                    Some(sources) => self.sources(sources),
                    None => sources_of(&input)
                        .ok_or_else(|| internal_datafusion_err!("trace details have no sources"))?
                        .clone(),
                };
                Arc::new(TraceDetailsExec::new(input, sources, pipeline(&query)?))
            }
            Node::QueryShard { worker, parts } => {
                Arc::new(ShardExec::new(only_input(inputs)?, worker)?.with_progress(parts))
            }
            Node::ShardResults {} => Arc::new(ShardResultsExec::new(only_input(inputs)?)?),
            Node::NewestResults { limit, order } => {
                Arc::new(NewestResultsExec::new(only_input(inputs)?, limit).with_order(order))
            }
            Node::MetricsScan { sources, query, intervals, detail, partitions, planned: how } => {
                let (pipeline, function) = operand(&query)?;
                let (sources, pipeline) = (self.sources(sources), planned(pipeline, how)?);
                let work = MetricsWork::new(sources, pipeline, function, intervals, detail);
                Arc::new(SourceScanExec::new(work, partitions))
            }
            Node::SqlScan {
                sources,
                level,
                columns,
                rows,
                query,
                window,
                times,
                traces,
                filter: kept,
                edges_of,
                conditions,
                best,
                rollup,
                limit,
                linked,
                partitions,
            } => {
                let kept = kept.as_deref().map(filter).transpose()?;
                let bounds = ScanBounds { times, traces, filter: kept, edges_of };
                let pipeline = query.as_deref().map(pipeline).transpose()?;
                let sources = self.sources(sources);
                let decode = |it| ExpressionCodec { codec: self, converter }.decode(it, context);
                let conditions = conditions.into_iter().map(|it| decode(it).map(Into::into));
                let best = best.map(|best| *best);
                let best =
                    best.map(|(key, order)| decode(key).map(|key| BestRows::new(key, order)));
                let scan = SqlScan {
                    sources,
                    level,
                    columns,
                    rows,
                    pipeline,
                    window: window.map(window_of),
                    bounds,
                    conditions: conditions.collect::<Result<_>>()?,
                    best: best.transpose()?,
                    limit,
                    linked: linked.map(|(all, reads_all_links)| {
                        Linked::new(self.sources(*all), reads_all_links)
                    }),
                };
                Arc::new(match rollup {
                    Some(it) => SourceScanExec::new(RollupScan::new(scan, *it)?, partitions),
                    None => SourceScanExec::new(scan, partitions),
                })
            }
            Node::GroupByCodes {} => Arc::new(GroupByCodesExec::new(only_input(inputs)?)),
            Node::LlmMessages { columns } => {
                Arc::new(LlmMessagesExec::new(only_input(inputs)?, columns)?)
            }
            Node::SqlMetrics { sources, query, intervals, now_unix_nano, columns, partitions } => {
                let request =
                    MetricsRequest { now_unix_nano, ..MetricsRequest::new(query, intervals) };
                Arc::new(SqlMetricsExec::new(SqlMetrics {
                    sources: self.sources(sources),
                    request,
                    columns,
                    partitions,
                }))
            }
            Node::MetricsMerge { kind, intervals } => {
                Arc::new(MetricsMergeExec::new(only_input(inputs)?, kind, intervals))
            }
        })
    }

    fn try_encode(
        &self,
        node: Arc<dyn ExecutionPlan>,
        buf: &mut Vec<u8>,
        converter: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        let described = if let Some(scan) = node.downcast_ref::<SourceScanExec>() {
            scan_node(scan, ExpressionCodec { codec: self, converter })?
        } else if let Some(newest) = node.downcast_ref::<NewestTracesExec>() {
            Node::NewestTraces {
                limit: newest.limit(),
                first_row_group_alone: newest.first_row_group_alone(),
            }
        } else if let Some(details) = node.downcast_ref::<TraceDetailsExec>() {
            let below = node
                .children()
                .first()
                .and_then(|input| sources_of(input))
                .is_some_and(|below| Arc::ptr_eq(below, details.sources()));
            let sources = (!below).then(|| details.sources().plan().clone());
            Node::TraceDetails { sources, query: details.pipeline().to_string() }
        } else if let Some(shard) = node.downcast_ref::<ShardExec>() {
            Node::QueryShard { worker: shard.worker().clone(), parts: shard.progress_times() }
        } else if node.is::<ShardResultsExec>() {
            Node::ShardResults {}
        } else if let Some(newest) = node.downcast_ref::<NewestResultsExec>() {
            Node::NewestResults { limit: newest.limit(), order: newest.order() }
        } else if node.is::<GroupByCodesExec>() {
            Node::GroupByCodes {}
        } else if let Some(messages) = node.downcast_ref::<LlmMessagesExec>() {
            Node::LlmMessages { columns: messages.columns().to_vec() }
        } else if let Some(node) = node.downcast_ref::<SqlMetricsExec>() {
            let asked = node.asked();
            Node::SqlMetrics {
                sources: asked.sources.plan().clone(),
                query: asked.request.query.clone(),
                intervals: asked.request.intervals,
                now_unix_nano: asked.request.now_unix_nano,
                columns: asked.columns.clone(),
                partitions: asked.partitions,
            }
        } else if let Some(merge) = node.downcast_ref::<MetricsMergeExec>() {
            Node::MetricsMerge { kind: merge.kind(), intervals: merge.intervals() }
        } else {
            return Err(internal_datafusion_err!("{} is not a Skein plan node", node.name()));
        };
        serde_json::to_writer(buf, &described).map_err(json_error)
    }
}

#[cfg(test)]
mod tests;
