//! The settings of the query frontend: Tempo's section `query_frontend`, and the limits for the
//! queries of a tenant.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use skein_base::{
    clock::go_duration,
    error::{Error, Result},
};

/// The least memory for queries. It holds the columns of two row groups of 65,536 spans, since a
/// query reads several row groups at the same time.
const MEMORY_BYTES_MIN: u64 = 16 << 20;

/// The section `query_frontend`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FrontendSettings {
    /// The most waiting requests per tenant. Further ones get the status 429.
    pub max_outstanding_per_tenant: usize,
    /// The most queries that run at the same time.
    pub max_concurrent_queries: usize,
    /// The most memory for all queries together. 0 means half of the memory of the machine or
    /// container.
    pub max_memory_bytes: u64,
    /// The most bytes in the spill files of all statements together. 0 turns spilling off.
    pub max_spill_bytes: u64,
    /// The directory for spill files. Empty means `spill` beside the directory of the WAL.
    pub spill_path: String,
    /// The longest TraceQL query in bytes.
    pub max_query_expression_size_bytes: usize,
    /// The longest time for a request, including the time in the queue. Over HTTP, only the time
    /// until the answer begins counts. 0 means no limit.
    #[serde(with = "go_duration")]
    pub api_timeout: Duration,
    /// How much of the latest time is left out of queries. In searches, this applies only if the
    /// request gives no end. In TraceQL metrics, it always applies. Tempo's default is 30s. Here
    /// the default is 0, because spans can be found as soon as they are acknowledged.
    #[serde(with = "go_duration")]
    pub query_end_cutoff: Duration,
    /// Allows several tenants in one request, as in `X-Scope-OrgID: a|b`.
    pub multi_tenant_queries_enabled: bool,
    /// Serves gRPC on the HTTP port too, which Grafana needs for streaming. Tempo's default is
    /// false.
    pub stream_over_http_enabled: bool,
    /// The largest message of a gRPC stream. Longer answers are split. 0 means no limit.
    pub max_grpc_streaming_packet_size: usize,
    /// How long a gRPC query runs before it sends partial answers. Faster queries send a single
    /// message.
    #[serde(with = "go_duration")]
    pub stream_first_after: Duration,
    /// The time between two partial answers grows with the age of the query, up to this value.
    #[serde(with = "go_duration")]
    pub stream_interval: Duration,
    /// Removes data from answers that Tempo would not return, so that both systems can be compared
    /// answer by answer.
    pub tempo_parity: bool,
    /// Regular expressions. Requests whose URL matches one of them are refused.
    pub url_deny_list: Vec<String>,
    /// Settings for searches and for attribute names and values.
    pub search: SearchSettings,
    /// Settings for TraceQL metrics.
    pub metrics: MetricsSettings,
    /// `trace_by_id`.
    pub trace_by_id: TraceByIdSettings,
    /// Settings for the tools for language models.
    pub mcp_server: McpSettings,
    /// Settings for Jaeger's query API.
    pub jaeger: JaegerSettings,
}

impl Default for FrontendSettings {
    fn default() -> Self {
        Self {
            max_outstanding_per_tenant: 2000,
            max_concurrent_queries: 20,
            max_memory_bytes: 0,
            max_spill_bytes: 10_000_000_000,
            spill_path: String::new(),
            max_query_expression_size_bytes: 131_072,
            api_timeout: Duration::ZERO,
            query_end_cutoff: Duration::ZERO,
            multi_tenant_queries_enabled: true,
            stream_over_http_enabled: true,
            max_grpc_streaming_packet_size: 1 << 20,
            stream_first_after: Duration::from_millis(50),
            stream_interval: Duration::from_millis(250),
            tempo_parity: false,
            url_deny_list: Vec::new(),
            search: SearchSettings::default(),
            metrics: MetricsSettings::default(),
            trace_by_id: TraceByIdSettings::default(),
            mcp_server: McpSettings::default(),
            jaeger: JaegerSettings::default(),
        }
    }
}

impl FrontendSettings {
    /// Checks that the settings are within their limits and do not contradict each other.
    /// Errors: `Invalid`, with the name of the key.
    pub fn validate(&self) -> Result<()> {
        let search = &self.search;
        if self.max_concurrent_queries == 0 {
            return Err(Error::invalid("query_frontend.max_concurrent_queries must be at least 1"));
        }
        if (1..MEMORY_BYTES_MIN).contains(&self.max_memory_bytes) {
            return Err(Error::invalid(format!(
                "query_frontend.max_memory_bytes must be at least {MEMORY_BYTES_MIN} (enough for \
                 one row group), or 0 to use half of the memory"
            )));
        }
        if search.default_result_limit == 0 {
            return Err(Error::invalid(
                "query_frontend.search.default_result_limit must be at least 1",
            ));
        }
        if search.max_result_limit > 0 && search.default_result_limit > search.max_result_limit {
            return Err(Error::invalid(
                "query_frontend.search.default_result_limit is above query_frontend.search.max_result_limit",
            ));
        }
        if search.default_spans_per_span_set == 0 {
            return Err(Error::invalid(
                "query_frontend.search.default_spans_per_span_set must be at least 1",
            ));
        }
        let address = &self.jaeger.listen_address;
        let has_port = address.rsplit_once(':').is_some_and(|it| it.1.parse::<u16>().is_ok());
        if !address.is_empty() && !has_port {
            return Err(Error::invalid(format!(
                "query_frontend.jaeger.listen_address must be a host and a port, such as 0.0.0.0:16686, not {address:?}"
            )));
        }
        if self.metrics.max_exemplars > EXEMPLARS_MAX {
            return Err(Error::invalid(format!(
                "query_frontend.metrics.max_exemplars must be at most {EXEMPLARS_MAX}"
            )));
        }
        Ok(())
    }
}

/// The section `query_frontend.search`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SearchSettings {
    /// The number of traces in an answer if the request has no limit.
    pub default_result_limit: u32,
    /// The most traces that a request may ask for. 0 means no limit.
    pub max_result_limit: u32,
    /// The longest time window. 0 means no limit.
    #[serde(with = "go_duration")]
    pub max_duration: Duration,
    /// The length of the time window if a search has none.
    #[serde(with = "go_duration")]
    pub query_backend_after: Duration,
    /// The number of spans per spanset if the request has no limit.
    pub default_spans_per_span_set: u32,
    /// The most spans per spanset that a request may ask for. 0 means no limit.
    pub max_spans_per_span_set: u32,
}

impl Default for SearchSettings {
    fn default() -> Self {
        Self {
            default_result_limit: 20,
            max_result_limit: 262_144,
            max_duration: Duration::from_secs(168 * 3600),
            query_backend_after: Duration::from_secs(15 * 60),
            default_spans_per_span_set: 3,
            max_spans_per_span_set: 100,
        }
    }
}

/// The section `query_frontend.trace_by_id`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TraceByIdSettings {
    /// Prunes the traces of requests that have no parameter `span_pruning`.
    pub span_pruning_enabled_by_default: bool,
}

/// The section `query_frontend.metrics`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MetricsSettings {
    /// The longest time window. 0 means no limit.
    #[serde(with = "go_duration")]
    pub max_duration: Duration,
    /// The most steps in the window of a request that names its `step`. 0 means no limit.
    pub max_intervals: u64,
    /// The most series in an answer. 0 means no limit.
    pub max_response_series: u32,
    /// The memory for partial series of row groups, which later queries of the same kind reuse. 0
    /// disables this cache. If it is not set, the size follows the memory of the machine. Tempo does
    /// not have this key.
    pub partial_cache_bytes: Option<u64>,
    /// The most exemplars in an answer, and also their number if the request has none. 0 disables
    /// exemplars.
    pub max_exemplars: u32,
    /// The span or resource attribute that tells how spans were sampled, for
    /// `with(extrapolate=true)`. Values up to 1 are probabilities, and values from 1 on are
    /// weights. A tracestate with `ot=th` has priority. Empty means none.
    pub sampling_attribute: String,
}

/// The largest allowed value of `max_exemplars`.
const EXEMPLARS_MAX: u32 = 10_000;

impl Default for MetricsSettings {
    fn default() -> Self {
        Self {
            max_duration: Duration::ZERO,
            max_intervals: 10_000,
            max_response_series: 0,
            partial_cache_bytes: None,
            max_exemplars: 100,
            sampling_attribute: String::new(),
        }
    }
}

/// The section `query_frontend.mcp_server`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct McpSettings {
    /// Enables `/api/mcp`.
    pub enabled: bool,
    /// The web pages that may call `/api/mcp`, such as `https://chat.example.com`. Tempo does not
    /// have this key.
    pub allowed_origins: Vec<String>,
}

/// The section `query_frontend.jaeger`. Tempo does not have it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JaegerSettings {
    /// The host and port at which the API is also served without `/jaeger`. Empty means none.
    pub listen_address: String,
    /// About the most spans per tenant that are read to count the calls between services. If a
    /// window has more, the counts are estimated. 0 means no limit.
    pub max_dependency_spans: u64,
}

impl Default for JaegerSettings {
    fn default() -> Self {
        Self { listen_address: String::new(), max_dependency_spans: 100_000_000 }
    }
}

/// The limits for the queries of one tenant, with the keys of Tempo's overrides. 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueryLimits {
    /// `max_bytes_per_trace`: the largest trace as protobuf. Tempo's default is 5,000,000. Here
    /// there is no limit by default.
    pub max_bytes_per_trace: usize,
    /// `max_bytes_per_tag_values_query`: the most bytes of names or values in an answer. Longer
    /// answers are cut silently.
    pub max_bytes_per_tag_values_query: usize,
    /// `max_condition_groups_per_tag_query`: the most groups of conditions, joined by `||`, in a
    /// filter for names or values.
    pub max_condition_groups_per_tag_query: usize,
    /// `max_search_duration`: replaces `search.max_duration` if it is not 0.
    pub max_search_duration: Duration,
    /// `max_metrics_duration`: replaces `metrics.max_duration` if it is not 0.
    pub max_metrics_duration: Duration,
    /// `left_pad_trace_ids`: trace ids in search results always have 32 digits.
    pub left_pad_trace_ids: bool,
    /// `metrics_extrapolate`: the default of the hint `extrapolate`.
    pub metrics_extrapolate: bool,
    /// `span_pruning_enabled`: replaces `trace_by_id.span_pruning_enabled_by_default` if it is set.
    pub span_pruning_enabled: Option<bool>,
}

impl Default for QueryLimits {
    fn default() -> Self {
        Self {
            max_bytes_per_trace: 0,
            max_bytes_per_tag_values_query: 1_000_000,
            max_condition_groups_per_tag_query: 100,
            max_search_duration: Duration::ZERO,
            max_metrics_duration: Duration::ZERO,
            left_pad_trace_ids: false,
            metrics_extrapolate: false,
            span_pruning_enabled: None,
        }
    }
}
