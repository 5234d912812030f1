//! Passes spans to the ingester and, after the ingester has stored them, also to the metrics
//! generator.

use std::sync::Arc;

use async_trait::async_trait;
use skein_base::{error::Result, tenant::TenantId};
use skein_spans::{
    payload::Payload,
    sink::{PushSummary, SpanMetrics, TraceSink},
};

use crate::generator::Generator;

/// Passes spans to the ingester. After the ingester has stored them, passes them to the metrics
/// generator too, unless the client wants no metrics. If a tenant has no processors, this costs one
/// look at its overrides per request.
pub struct GeneratorSink {
    /// Stores the spans.
    pub ingester: Arc<dyn TraceSink>,
    /// Makes metrics of the spans.
    pub generator: Arc<Generator>,
}

#[async_trait]
impl TraceSink for GeneratorSink {
    async fn push(
        &self,
        tenant: &TenantId,
        payload: Payload,
        metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        if payload.is_logs() || !self.generator.is_active(tenant) {
            return self.ingester.push(tenant, payload, metrics).await;
        }
        if metrics == SpanMetrics::Skip {
            self.generator.skip(tenant);
            return self.ingester.push(tenant, payload, metrics).await;
        }
        // The bytes are shared, not copied.
        let same = payload.clone();
        let summary = self.ingester.push(tenant, payload, metrics).await?;
        self.generator.count(tenant, same, summary.spans);
        Ok(summary)
    }
}
