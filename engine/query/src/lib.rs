//! The requests and answers of queries: the contract between the engine and the APIs in front of
//! it.
//!
//! Begin with [`QueryService`], which has one method per kind of question. `skein-engine`
//! implements it for one process, and `skein-flight` for a cluster. This crate runs no query.
//!
//! | module | job |
//! |---|---|
//! | [`progress`] | partial answers while a query runs |
//! | [`history`] | the latest queries of each tenant |
//! | [`warning`] | the reasons why an answer lacks data |
//! | [`writer`] | the trait that stores tables of spans from clients |

pub mod history;
mod order;
pub mod progress;
pub mod warning;
pub mod writer;

use std::time::Duration;

use async_trait::async_trait;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
    tenant::TenantId,
    time::{Window, intervals::Intervals},
};
use skein_proto::{otlp::trace::v1::ResourceSpans, tempo};
use skein_spans::{TraceId, otlp::trace::TraceSpans};
use skein_traceql::FieldExpr;

pub use self::order::TraceOrder;
use self::progress::Progress;

/// The amount of data that a query read. The API returns these figures as `metrics`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanStats {
    /// Traces with a match. Tempo's answers call them `inspectedTraces`.
    pub traces: u64,
    /// Spans that were examined: the rows of all row groups that were read.
    pub spans: u64,
    /// Compressed bytes of the columns and rollups that were scanned, from the store or from a cache.
    pub bytes: u64,
    /// The reads of these bytes. Each takes at most one round of requests.
    pub reads: u64,
    /// All bytes that the object store has sent, including those for planning and of indexes.
    #[serde(default)]
    pub store_bytes: u64,
    /// The requests for these bytes, without retries and hedged requests.
    #[serde(default)]
    pub store_requests: u64,
    /// Blocks that the query opened. Searches and metrics queries also open blocks up to an hour
    /// outside of their time window, because these may have further spans of matching traces. For a
    /// request for a single trace, this number and `block_bytes` are 0.
    pub blocks: u64,
    /// The total size of the blocks that the query opened.
    pub block_bytes: u64,
    /// Row groups that were read.
    pub row_groups: u64,
    /// Row groups whose result was known from an earlier query.
    #[serde(default)]
    pub row_groups_cached: u64,
    /// Row groups that were skipped, for example because of the time window, statistics, bloom
    /// filters or the limit.
    pub row_groups_skipped: u64,
    /// Row groups that a sample chose to stand for others.
    #[serde(default)]
    pub row_groups_in_sample: u64,
    /// Row groups that a sample left out. If there are any, the answer is an estimate.
    #[serde(default)]
    pub row_groups_out_of_sample: u64,
    /// Scans of metrics queries whose window has downsampled traces that no other trace and no rollup
    /// stands for. If there are any, the totals of the answer are too low.
    #[serde(default)]
    pub scans_with_gaps: u64,
    /// The scans whose result is estimated from the weights of downsampled traces.
    #[serde(default)]
    pub scans_estimated: u64,
    /// A trace that the query needed whole, but that is too large for this. Each of its parts was
    /// evaluated as a trace of its own, or only some parts were returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oversized_trace: Option<TraceId>,
}

impl ScanStats {
    /// Returns the bytes that the store has sent, or the scanned bytes if caches have made these more.
    pub fn inspected_bytes(&self) -> u64 {
        self.bytes.max(self.store_bytes)
    }

    /// Adds the figures of two queries.
    pub fn plus(&self, other: &Self) -> Self {
        Self {
            traces: self.traces + other.traces,
            spans: self.spans + other.spans,
            bytes: self.bytes + other.bytes,
            reads: self.reads + other.reads,
            store_bytes: self.store_bytes + other.store_bytes,
            store_requests: self.store_requests + other.store_requests,
            blocks: self.blocks + other.blocks,
            block_bytes: self.block_bytes + other.block_bytes,
            row_groups: self.row_groups + other.row_groups,
            row_groups_cached: self.row_groups_cached + other.row_groups_cached,
            row_groups_skipped: self.row_groups_skipped + other.row_groups_skipped,
            row_groups_in_sample: self.row_groups_in_sample + other.row_groups_in_sample,
            row_groups_out_of_sample: self.row_groups_out_of_sample
                + other.row_groups_out_of_sample,
            scans_with_gaps: self.scans_with_gaps + other.scans_with_gaps,
            scans_estimated: self.scans_estimated + other.scans_estimated,
            oversized_trace: self.oversized_trace.or(other.oversized_trace),
        }
    }

    /// Adds the figures of two queries over the same blocks. The blocks count once.
    pub fn plus_of_same_blocks(&self, other: &Self) -> Self {
        Self {
            blocks: self.blocks.max(other.blocks),
            block_bytes: self.block_bytes.max(other.block_bytes),
            ..self.plus(other)
        }
    }
}

/// A TraceQL search.
#[derive(Debug, Clone)]
pub struct SearchRequest {
    /// The text of the query.
    pub query: String,
    /// The most traces to return.
    pub limit: usize,
    /// The most spans to return per spanset.
    pub spans_per_spanset: usize,
    /// The time window. None searches everything.
    pub window: Option<Window>,
}

/// The answer to a search: the first matching traces in the [`TraceOrder`] of the query.
#[derive(Debug, Default)]
pub struct SearchResult {
    /// The traces, at most `limit`.
    pub traces: Vec<tempo::TraceSearchMetadata>,
    /// The duration of each trace, since `traces` has only whole milliseconds. Empty in partial
    /// answers.
    pub durations_nanos: Vec<i64>,
    /// The amount of data that was read.
    pub stats: ScanStats,
    /// The memory of the result. Keep it as long as the result.
    pub memory: Reservation,
}

/// A TraceQL metrics query.
#[derive(Debug, Clone)]
pub struct MetricsRequest {
    /// The text of the query.
    pub query: String,
    /// The intervals of its samples.
    pub intervals: Intervals,
    /// The most series to return. 0 means no limit.
    pub max_series: usize,
    /// The most exemplars to return. The frontend has applied the hints of the query already.
    pub exemplars: u32,
    /// The span or resource attribute that has the sampling probability of spans whose tracestate
    /// has none, for `with(extrapolate=true)`. None if there is no such attribute.
    pub sampling_attribute: Option<String>,
    /// The timeout that the caller enforces, or zero. A scan that plainly cannot meet it fails early.
    pub timeout: Duration,
    /// The current time, if the answer is a chart. Then it omits the incomplete steps at its edges.
    pub now_unix_nano: Option<u64>,
    /// True if values are computed as in Tempo, whose quantiles come from powers of two.
    pub tempo_parity: bool,
}

impl MetricsRequest {
    /// Returns a request for all series, without exemplars.
    pub fn new(query: impl Into<String>, intervals: Intervals) -> Self {
        Self {
            query: query.into(),
            intervals,
            max_series: 0,
            exemplars: 0,
            sampling_attribute: None,
            timeout: Duration::ZERO,
            now_unix_nano: None,
            tempo_parity: false,
        }
    }
}

/// The answer to a metrics query. Series are ordered by the number of their labels, then by names
/// and values.
#[derive(Debug, Default)]
pub struct MetricsResult {
    /// The series, at most `max_series`.
    pub series: Vec<tempo::TimeSeries>,
    /// True if there are more series than `max_series`.
    pub truncated: bool,
    /// The number of attributes that `compare()` has left out for lack of memory.
    pub omitted_attributes: usize,
    /// The memory of the series. Keep it as long as the series.
    pub memory: Reservation,
    /// The amount of data that was read.
    pub stats: ScanStats,
}

/// A request for one trace.
#[derive(Debug, Clone)]
pub struct TraceRequest {
    /// The id of the trace.
    pub id: TraceId,
    /// Limits which blocks are read. None reads all.
    pub window: Option<Window>,
    /// Selects spans of the trace. None returns all spans.
    pub filter: Option<TraceFilter>,
}

impl TraceRequest {
    /// Returns a request for a whole trace, wherever its spans are stored.
    pub fn whole(id: TraceId) -> Self {
        Self { id, window: None, filter: None }
    }
}

/// Selects spans of a trace: the spans that match, and some of their ancestors and descendants.
#[derive(Debug, Clone)]
pub struct TraceFilter {
    /// The condition, from [`parse_span_filter`](skein_traceql::parse_span_filter).
    pub matches: FieldExpr,
    /// How many levels of descendants are returned with each match. None returns all.
    pub levels_below: Option<u32>,
    /// How many levels of ancestors are returned with each match. None returns all.
    pub levels_above: Option<u32>,
}

/// The spans of one trace.
#[derive(Debug, Default)]
pub struct TraceResult {
    /// The spans by resource and scope, ordered by start. Empty if the trace is unknown or no span
    /// passed the filter.
    pub spans: TraceSpans,
    /// True if the filter removed spans.
    pub filtered: bool,
    /// The amount of data that was read.
    pub stats: ScanStats,
    /// The memory of the spans. Keep it as long as the spans.
    pub memory: Reservation,
}

impl TraceResult {
    /// Returns the spans as messages, and adds their size to `memory`. Only code that needs all spans
    /// at once should call this, since messages take several times the memory of columns. Errors:
    /// `Data`, `Exhausted`.
    pub fn resource_spans(&self) -> Result<Vec<ResourceSpans>> {
        let building = self.memory.another();
        let messages = self.spans.messages(&building)?;
        let bytes = building.bytes();
        drop(building);
        self.memory.grow_beyond_limit(bytes);
        Ok(messages)
    }
}

/// The scope of an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum TagScope {
    Resource,
    Span,
    Event,
    Link,
    Instrumentation,
}

/// A request for attribute names.
#[derive(Debug, Clone, Default)]
pub struct TagNamesRequest {
    /// The scope to list. None lists all scopes.
    pub scope: Option<TagScope>,
    /// A lenient TraceQL filter: parts that cannot be used are ignored.
    pub filter: Option<String>,
    /// The time window. None reads everything.
    pub window: Option<Window>,
}

/// Attribute names by scope, sorted.
#[derive(Debug, Default)]
pub struct TagNames {
    /// The names per scope. Scopes without names are left out.
    pub scopes: Vec<(TagScope, Vec<String>)>,
    /// The amount of data that was read.
    pub stats: ScanStats,
}

/// A request for the values of one attribute or intrinsic.
#[derive(Debug, Clone, Default)]
pub struct TagValuesRequest {
    /// A TraceQL identifier such as `resource.service.name`, `.foo` or `name`.
    pub tag: String,
    /// A lenient TraceQL filter: parts that cannot be used are ignored.
    pub filter: Option<String>,
    /// The time window. None reads everything.
    pub window: Option<Window>,
    /// The size to which the caller cuts the answer.
    pub limits: ValueLimits,
}

/// The size to which a caller cuts a list of values. If an attribute has thousands of values, the
/// query may stop as soon as it has found more than this.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ValueLimits {
    /// The most values. None means no limit.
    pub count_max: Option<usize>,
    /// The most bytes of their texts. None means no limit.
    pub bytes_max: Option<usize>,
}

/// The distinct values of one attribute, sorted by type and value. A list that exceeds the request's limits
/// is ranked instead, with frequent and recent values first, so that the caller can cut off its end.
#[derive(Debug, Default)]
pub struct TagValues {
    /// The values. Their `type` is `string`, `int`, `float`, `bool`, `duration` or `keyword`.
    pub values: Vec<tempo::TagValue>,
    /// The amount of data that was read.
    pub stats: ScanStats,
}

/// Answers queries, with one method per kind of question.
///
/// Dropping a returned future stops the query. If a query needs more memory than is left, it ends
/// with `Exhausted`, and the message tells what to do. If a [`Progress`] is given, it receives
/// partial answers while the query runs. Implementations without partial answers ignore it.
#[async_trait]
pub trait QueryService: Send + Sync + 'static {
    /// Returns one trace. If the id is unknown, the result is empty; this is not an error. Errors:
    /// `Invalid` if the filter fails on values of this trace.
    async fn trace_by_id(&self, tenant: &TenantId, request: TraceRequest) -> Result<TraceResult>;

    /// Returns the trace of each request. Traces that lie close together are read together, which costs
    /// little more than one of them. The cost is then in the `stats` of only one, and the memory of
    /// shared columns in the last that uses them. Errors: see [`QueryService::trace_by_id`].
    async fn traces_by_id(
        &self,
        tenant: &TenantId,
        requests: Vec<TraceRequest>,
    ) -> Result<Vec<TraceResult>> {
        try_join_all(requests.into_iter().map(|request| self.trace_by_id(tenant, request))).await
    }

    /// Runs a TraceQL search. Partial answers have the traces that are certain to be in the result,
    /// newest first. Errors: `Invalid` if the query cannot be parsed or validated; the message
    /// begins like that of Tempo.
    async fn search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult>;

    /// Returns the plan of a search as text, one node per line. With `analyze`, the search runs
    /// first, and each physical node shows how much it read and returned. In a single process, the
    /// optimised logical plan comes first, then an empty line, then the physical plan. Errors: see
    /// [`QueryService::search`].
    async fn explain_search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String>;

    /// Returns the physical plan of each operand of a metrics query as text. It says which rollup
    /// serves the operand, or why none does. With `analyze`, the plans run first. Errors: see
    /// [`QueryService::metrics`].
    async fn explain_metrics(
        &self,
        _tenant: &TenantId,
        _request: MetricsRequest,
        _analyze: bool,
    ) -> Result<String> {
        Err(Error::invalid("this process does not plan metrics queries: ask a query-frontend"))
    }

    /// Runs a TraceQL metrics query. Partial answers have series with the samples of completed
    /// intervals, later intervals first, without exemplars. Errors: `Invalid` if the query cannot
    /// be parsed or validated or is not a metrics query; `Exhausted` if there are more series than
    /// fit in memory.
    async fn metrics(
        &self,
        tenant: &TenantId,
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        self.metrics_of_tenants(std::slice::from_ref(tenant), request, progress).await
    }

    /// Runs a metrics query over the spans of all `tenants`, which must be distinct. A caller could
    /// not compute averages or quantiles from one answer per tenant. If there are several tenants,
    /// partial answers have no series. Errors: see [`QueryService::metrics`].
    async fn metrics_of_tenants(
        &self,
        tenants: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult>;

    /// Returns attribute names. Intrinsics are left out, since every tenant has the same ones.
    async fn tag_names(
        &self,
        tenant: &TenantId,
        request: TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames>;

    /// Returns the values of one attribute. Errors: `Invalid` if `tag` is not a TraceQL identifier.
    async fn tag_values(
        &self,
        tenant: &TenantId,
        request: TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues>;
}
