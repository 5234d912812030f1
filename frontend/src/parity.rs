//! Optionally removes data from answers that Tempo would not return. With this setting, both
//! systems can be compared answer by answer.
//!
//! "Results" in `docs/reference/differences.md` lists the differences. Metrics queries get Tempo's
//! steps and quantiles through their request. Otherwise, where Tempo's answer is wrong, Skein's stays right.

use std::sync::Arc;

use async_trait::async_trait;
use skein_base::{error::Result, tenant::TenantId, time::Window};
use skein_proto::tempo::TagValue;
use skein_query::{
    MetricsRequest, MetricsResult, QueryService, SearchRequest, SearchResult, TagNames,
    TagNamesRequest, TagScope, TagValues, TagValuesRequest, TraceRequest, TraceResult,
    progress::Progress,
};

/// Span attributes that Tempo stores in dedicated columns, with the only type of these columns.
/// Tempo leaves them out of the attribute names of stored blocks.
const UNLISTED: [(&str, &str); 8] = [
    ("http.method", "string"),
    ("http.request.method", "string"),
    ("http.response.status_code", "int"),
    ("http.status_code", "int"),
    ("http.url", "string"),
    ("server.address", "string"),
    ("server.port", "int"),
    ("url.path", "string"),
];

/// The names of statuses and kinds. The position of each is the number that Tempo returns for it.
const STATUSES: [&str; 3] = ["error", "ok", "unset"];
const KINDS: [&str; 6] = ["unspecified", "internal", "client", "server", "producer", "consumer"];

/// Removes data that Tempo would not return: the flags of spans and links, and the names of
/// attributes with dedicated columns. Requests for the values of status and kind without a filter
/// get numbers instead of names. Attribute names and values have no partial answers, since only the
/// end of the query shows which of them stay.
pub(crate) struct TempoParity(pub(crate) Arc<dyn QueryService>);

impl TempoParity {
    /// Returns the numbers of those `names` that occur in the window. Cost: a search for one trace
    /// per name.
    async fn numbers(
        &self,
        tenant: &TenantId,
        field: &str,
        names: &[&str],
        window: Option<Window>,
    ) -> Result<TagValues> {
        let mut found = TagValues::default();
        for (number, name) in names.iter().enumerate() {
            let request = SearchRequest {
                query: format!("{{ {field} = {name} }}"),
                limit: 1,
                spans_per_spanset: 1,
                window,
            };
            let result = self.0.search(tenant, request, None).await?;
            found.stats = found.stats.plus(&result.stats);
            if !result.traces.is_empty() {
                found.values.push(TagValue { r#type: "int".to_owned(), value: number.to_string() });
            }
        }
        Ok(found)
    }

    /// Returns true if span attribute `key` has values of another type than `kind`. Cost: reads all
    /// its values.
    async fn has_other_types(
        &self,
        tenant: &TenantId,
        key: &str,
        kind: &str,
        window: Option<Window>,
    ) -> Result<bool> {
        let request = TagValuesRequest {
            tag: format!("span.{key}"),
            filter: None,
            window,
            ..Default::default()
        };
        Ok(self
            .0
            .tag_values(tenant, request, None)
            .await?
            .values
            .iter()
            .any(|value| value.r#type != kind))
    }
}

fn without_flags(mut trace: TraceResult) -> TraceResult {
    trace.spans.change_each(|span| {
        span.flags = 0;
        span.links.iter_mut().for_each(|link| link.flags = 0);
    });
    trace
}

#[async_trait]
impl QueryService for TempoParity {
    async fn trace_by_id(&self, tenant: &TenantId, request: TraceRequest) -> Result<TraceResult> {
        self.0.trace_by_id(tenant, request).await.map(without_flags)
    }

    async fn traces_by_id(
        &self,
        tenant: &TenantId,
        requests: Vec<TraceRequest>,
    ) -> Result<Vec<TraceResult>> {
        Ok(self.0.traces_by_id(tenant, requests).await?.into_iter().map(without_flags).collect())
    }

    async fn search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        progress: Option<&Progress<SearchResult>>,
    ) -> Result<SearchResult> {
        self.0.search(tenant, request, progress).await
    }

    async fn explain_search(
        &self,
        tenant: &TenantId,
        request: SearchRequest,
        analyze: bool,
    ) -> Result<String> {
        self.0.explain_search(tenant, request, analyze).await
    }

    async fn explain_metrics(
        &self,
        tenant: &TenantId,
        request: MetricsRequest,
        analyze: bool,
    ) -> Result<String> {
        self.0.explain_metrics(tenant, request, analyze).await
    }

    async fn metrics_of_tenants(
        &self,
        tenants: &[TenantId],
        request: MetricsRequest,
        progress: Option<&Progress<MetricsResult>>,
    ) -> Result<MetricsResult> {
        self.0.metrics_of_tenants(tenants, request, progress).await
    }

    async fn tag_names(
        &self,
        tenant: &TenantId,
        request: TagNamesRequest,
        _: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        let window = request.window;
        let mut names = self.0.tag_names(tenant, request, None).await?;
        for (_, names) in names.scopes.iter_mut().filter(|(scope, _)| *scope == TagScope::Span) {
            for (key, kind) in UNLISTED {
                if names.iter().any(|name| name == key)
                    && !self.has_other_types(tenant, key, kind, window).await?
                {
                    names.retain(|name| name != key);
                }
            }
        }
        names.scopes.retain(|(_, names)| !names.is_empty());
        Ok(names)
    }

    async fn tag_values(
        &self,
        tenant: &TenantId,
        request: TagValuesRequest,
        _: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        match request.tag.as_str() {
            field @ ("status" | "span:status") if request.filter.is_none() => {
                self.numbers(tenant, field, &STATUSES, request.window).await
            }
            field @ ("kind" | "span:kind") if request.filter.is_none() => {
                self.numbers(tenant, field, &KINDS, request.window).await
            }
            _ => self.0.tag_values(tenant, request, None).await,
        }
    }
}
