//! The metrics of the query frontend, with the same names as in Tempo.

use std::{sync::Arc, time::Duration};

use prometheus::{Histogram, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, Registry};
use skein_base::{
    clock::Stopwatch,
    error::Result,
    metrics::{Register, TenantLabels, exponential_buckets},
};

/// The label value that the tenants beyond the limit of labels share.
const OTHER_TENANTS: &str = "other";

/// The buckets of `tempo_request_duration_seconds`, the same as in Tempo.
const REQUEST_SECONDS: [f64; 14] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 25.0, 50.0, 100.0];

/// The metrics of the frontend. They are created once per registry.
#[derive(Debug)]
pub struct Metrics {
    request_seconds: HistogramVec,
    inflight: IntGaugeVec,
    request_bytes: HistogramVec,
    response_bytes: HistogramVec,
    /// The open connections of the HTTP port.
    pub(crate) connections: IntGauge,
    pub(crate) queue_length: IntGaugeVec,
    pub(crate) discarded: IntCounterVec,
    pub(crate) queue_seconds: Histogram,
    /// The queries that are running. See `queue`.
    pub(crate) queries_running: IntGauge,
    /// The searches among them, once per tenant.
    searches_running: IntGauge,
    /// The calls of MCP tools. See `mcp`.
    pub(crate) mcp_calls: IntCounterVec,
    /// The finished queries of each tenant. See `usage`.
    pub(crate) queries: IntCounterVec,
    pub(crate) inspected_bytes: IntCounterVec,
    /// The values of the labels `user` and `tenant`.
    pub(crate) tenants: TenantLabels,
}

impl Metrics {
    /// Creates and registers the metrics. Errors: `Internal` if one of them is registered already.
    pub fn new(registry: &Registry) -> Result<Self> {
        let (request_labels, bytes) = (["method", "route"], exponential_buckets(1024.0, 8.0, 8));
        let queue_length = registry.gauges(
            "tempo_query_frontend_queue_length",
            "Queries waiting in the queue",
            &["user"],
        )?;
        // Kubernetes does not scale down while a metric is missing, so one series always exists.
        queue_length.with_label_values(&[OTHER_TENANTS]).set(0);
        Ok(Self {
            request_seconds: registry.histograms(
                "tempo_request_duration_seconds",
                "Time to serve a request",
                &REQUEST_SECONDS,
                &["method", "route", "status_code", "ws"],
            )?,
            inflight: registry.gauges(
                "tempo_inflight_requests",
                "Requests being served",
                &request_labels,
            )?,
            request_bytes: registry.histograms(
                "tempo_request_message_bytes",
                "Size of request bodies",
                &bytes,
                &request_labels,
            )?,
            response_bytes: registry.histograms(
                "tempo_response_message_bytes",
                "Size of response bodies",
                &bytes,
                &request_labels,
            )?,
            connections: registry
                .gauges("tempo_tcp_connections", "Open TCP connections", &["protocol"])?
                .with_label_values(&["http"]),
            queue_length,
            discarded: registry.counters(
                "tempo_query_frontend_discarded_requests_total",
                "Queries rejected because the queue was full",
                &["user"],
            )?,
            queue_seconds: registry.histogram(
                "tempo_query_frontend_queue_duration_seconds",
                "Time that queries spent in the queue",
                &REQUEST_SECONDS,
            )?,
            queries_running: registry.gauge(
                "skein_frontend_queries_running",
                "Running queries, at most max_concurrent_queries and a tenth more for lookups",
            )?,
            searches_running: registry
                .gauge("tempo_querier_inflight_search_requests", "Running searches")?,
            mcp_calls: registry.counters(
                "tempo_query_frontend_mcp_calls_total",
                "MCP tool calls",
                &["tool"],
            )?,
            queries: registry.counters(
                "tempo_query_frontend_queries_total",
                "Finished queries, except SQL",
                &["op", "result", "tenant"],
            )?,
            inspected_bytes: registry.counters(
                "tempo_query_frontend_bytes_inspected_total",
                "Bytes inspected by successful queries, except SQL",
                &["op", "tenant"],
            )?,
            tenants: TenantLabels::new(OTHER_TENANTS),
        })
    }

    /// Counts a search as running until the result is dropped.
    pub(crate) fn search(&self) -> RunningSearch<'_> {
        self.searches_running.inc();
        RunningSearch(&self.searches_running)
    }

    /// Counts a request as in progress until the returned guard is dropped.
    pub(crate) fn request(self: &Arc<Self>, method: &str, route: &str) -> RequestTimer {
        self.inflight.with_label_values(&[method, route]).inc();
        RequestTimer {
            metrics: self.clone(),
            method: method.to_owned(),
            route: route.to_owned(),
            status: None,
            watch: Stopwatch::start(),
        }
    }
}

/// A search that has its slot.
pub(crate) struct RunningSearch<'a>(&'a IntGauge);

impl Drop for RunningSearch<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// A request in progress. If it is dropped without an answer, the client has left.
pub(crate) struct RequestTimer {
    metrics: Arc<Metrics>,
    method: String,
    route: String,
    status: Option<String>,
    watch: Stopwatch,
}

impl RequestTimer {
    /// Records the answer.
    pub(crate) fn answered(
        mut self,
        status: impl Into<String>,
        request_bytes: Option<u64>,
        response_bytes: Option<u64>,
    ) {
        let labels = [self.method.as_str(), self.route.as_str()];
        if let Some(bytes) = request_bytes {
            self.metrics.request_bytes.with_label_values(&labels).observe(bytes as f64);
        }
        if let Some(bytes) = response_bytes {
            self.metrics.response_bytes.with_label_values(&labels).observe(bytes as f64);
        }
        self.status = Some(status.into());
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        let (method, route) = (self.method.as_str(), self.route.as_str());
        let left = if method == "gRPC" { "cancel" } else { "499" };
        let status = self.status.as_deref().unwrap_or(left);
        let elapsed: Duration = self.watch.elapsed();
        self.metrics.inflight.with_label_values(&[method, route]).dec();
        self.metrics
            .request_seconds
            .with_label_values(&[method, route, status, "false"])
            .observe(elapsed.as_secs_f64());
    }
}
