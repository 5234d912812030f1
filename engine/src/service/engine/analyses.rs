//! Opens the sources of an [`Analysis`], and notes it in the log of queries.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use skein_base::{error::Result, tenant::TenantId, time::Window};
use skein_changes::{Changes, Differences};
use skein_query::history::Language;
use skein_source::stats::ScanMetrics;

use super::{Engine, StatementSources};
use crate::{
    analysis::{Analysis, DifferencesRequest, reach_of_changes},
    service::AnalysisService,
    sql::block_choice::BlockNeed,
};

impl Engine {
    /// Finds the incidents of `window` in `sources`. Errors: see [`AnalysisService::changes`].
    pub fn changes_over<'a>(
        &'a self,
        sources: &'a dyn StatementSources,
        tenant: &'a TenantId,
        window: Window,
    ) -> BoxFuture<'a, Result<Changes>> {
        Box::pin(async move {
            let Window { start_seconds, end_seconds } = window;
            let text = format!("SELECT * FROM changes({start_seconds}, {end_seconds})");
            let (running, metrics) = (self.log.begin(tenant, Language::Sql, &text), Arc::default());
            let result =
                match self.analysis(sources, tenant, reach_of_changes(window), &metrics).await {
                    Ok(analysis) => analysis.changes(window).await,
                    Err(error) => Err(error),
                };
            running.end_with(&result, |found| (found.incidents.len(), metrics.snapshot()));
            result
        })
    }

    /// Compares traces of `sources`. Errors: see [`AnalysisService::differences`].
    pub fn differences_over<'a>(
        &'a self,
        sources: &'a dyn StatementSources,
        tenant: &'a TenantId,
        request: &'a DifferencesRequest,
    ) -> BoxFuture<'a, Result<Differences>> {
        Box::pin(async move {
            request.check()?;
            let Window { start_seconds, end_seconds } = request.window;
            let quoted = |query: &str| format!("'{}'", query.replace('\'', "''"));
            let against = request.against.as_ref().map(|query| format!(", {}", quoted(query)));
            let text = format!(
                "SELECT * FROM differences({}, {start_seconds}, {end_seconds}{})",
                quoted(&request.query),
                against.unwrap_or_default()
            );
            let (running, metrics) = (self.log.begin(tenant, Language::Sql, &text), Arc::default());
            let result = match self.analysis(sources, tenant, request.window, &metrics).await {
                Ok(analysis) => analysis.differences(request).await,
                Err(error) => Err(error),
            };
            running.end_with(&result, |found| (found.differences.len(), metrics.snapshot()));
            result
        })
    }

    async fn analysis(
        &self,
        sources: &dyn StatementSources,
        tenant: &TenantId,
        reach: Window,
        metrics: &Arc<ScanMetrics>,
    ) -> Result<Analysis> {
        let sources = sources.open(tenant, &[BlockNeed::around(Some(reach))]).await?;
        Ok(Analysis::new(sources, self.new_context(), self.settings.partitions, metrics.clone()))
    }
}

#[async_trait]
impl AnalysisService for Engine {
    async fn changes(&self, tenant: &TenantId, window: Window) -> Result<Changes> {
        self.changes_over(self, tenant, window).await
    }

    async fn differences(
        &self,
        tenant: &TenantId,
        request: DifferencesRequest,
    ) -> Result<Differences> {
        self.differences_over(self, tenant, &request).await
    }
}
