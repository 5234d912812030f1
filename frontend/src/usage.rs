//! Counts the queries of each tenant and the bytes that they inspect.

use std::{slice, sync::Arc};

use async_trait::async_trait;
use skein_base::{error::Result, tenant::TenantId};
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, ScanStats, SearchRequest, SearchResult, TagNames,
    TagNamesRequest, TagValues, TagValuesRequest, TraceRequest, TraceResult, progress::Progress,
};

use crate::metrics::Metrics;

/// Counts the calls of a [`QueryService`], except those for plans.
pub(crate) struct CountedQueries {
    pub(crate) queries: Arc<dyn QueryService>,
    pub(crate) metrics: Arc<Metrics>,
}

impl CountedQueries {
    fn begin<'a>(&'a self, tenants: &'a [TenantId], op: &'static str) -> Usage<'a> {
        Usage::begin(&self.metrics, tenants, op)
    }
}

/// A running query, which is counted when it is dropped.
struct Usage<'a> {
    metrics: &'a Metrics,
    tenants: &'a [TenantId],
    op: &'static str,
    result: &'static str,
    bytes: u64,
}

impl<'a> Usage<'a> {
    fn begin(metrics: &'a Metrics, tenants: &'a [TenantId], op: &'static str) -> Self {
        Self { metrics, tenants, op, result: "canceled", bytes: 0 }
    }

    /// Records that the query has ended. An error has no statistics, so it adds no bytes.
    fn end<T>(self, answer: Result<T>, stats: impl FnOnce(&T) -> ScanStats) -> Result<T> {
        self.record(answer.as_ref().ok().map(stats));
        answer
    }

    fn record(mut self, stats: Option<ScanStats>) {
        self.result = "completed";
        self.bytes = stats.map_or(0, |stats| stats.inspected_bytes());
    }
}

impl Drop for Usage<'_> {
    fn drop(&mut self) {
        for tenant in self.tenants {
            let label = self.metrics.tenants.label(tenant.as_str());
            // A cross-tenant metrics query reports only its total.
            let share = self.bytes / self.tenants.len() as u64;
            self.metrics.queries.with_label_values(&[self.op, self.result, label]).inc();
            self.metrics.inspected_bytes.with_label_values(&[self.op, label]).inc_by(share);
        }
    }
}

#[async_trait]
impl QueryService for CountedQueries {
    async fn trace_by_id(&self, tenant: &TenantId, request: TraceRequest) -> Result<TraceResult> {
        let usage = self.begin(slice::from_ref(tenant), "traces");
        usage.end(self.queries.trace_by_id(tenant, request).await, |found| found.stats)
    }

    async fn traces_by_id(
        &self,
        tenant: &TenantId,
        requests: Vec<TraceRequest>,
    ) -> Result<Vec<TraceResult>> {
        let usages =
            Vec::from_iter(requests.iter().map(|_| self.begin(slice::from_ref(tenant), "traces")));
        let answer = self.queries.traces_by_id(tenant, requests).await;
        for (at, usage) in usages.into_iter().enumerate() {
            usage.record(answer.as_ref().ok().map(|traces| traces[at].stats));
        }
        answer
    }

    async fn search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult> {
        let usage = self.begin(slice::from_ref(tenant), "search");
        usage.end(self.queries.search(tenant, request, progress).await, |found| found.stats)
    }

    async fn explain_search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String> {
        self.queries.explain_search(tenant, request, analyze).await
    }

    async fn explain_metrics(
        &self,
        tenant: &TenantId,
        request: MetricsRequest,
        analyze: bool,
    ) -> Result<String> {
        self.queries.explain_metrics(tenant, request, analyze).await
    }

    async fn metrics_of_tenants(
        &self,
        tenants: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        let usage = self.begin(tenants, "metrics");
        let answer = self.queries.metrics_of_tenants(tenants, request, progress).await;
        usage.end(answer, |found| found.stats)
    }

    async fn tag_names(
        &self,
        tenant: &TenantId,
        request: TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        let usage = self.begin(slice::from_ref(tenant), "metadata");
        usage.end(self.queries.tag_names(tenant, request, progress).await, |found| found.stats)
    }

    async fn tag_values(
        &self,
        tenant: &TenantId,
        request: TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        let usage = self.begin(slice::from_ref(tenant), "metadata");
        usage.end(self.queries.tag_values(tenant, request, progress).await, |found| found.stats)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn queries_and_bytes_are_counted_per_tenant() {
        let metrics = Metrics::new(&prometheus::Registry::new()).unwrap();
        let tenants = ["a", "b"].map(|id| TenantId::parse(id).unwrap());
        let stats = ScanStats { bytes: 100, ..ScanStats::default() };
        Usage::begin(&metrics, &tenants[..1], "metrics").end(Ok(()), |_| stats).unwrap();
        Usage::begin(&metrics, &tenants, "metrics").end(Ok(()), |_| stats).unwrap();
        drop(Usage::begin(&metrics, &tenants[1..], "metrics"));
        let counts = |tenant: &str| {
            let queries = |result: &str| {
                metrics.queries.with_label_values(&["metrics", result, tenant]).get()
            };
            let bytes = metrics.inspected_bytes.with_label_values(&["metrics", tenant]).get();
            (queries("completed"), queries("canceled"), bytes)
        };
        assert_eq!(["a", "b"].map(counts), [(2, 0, 150), (1, 1, 50)]);
    }
}
