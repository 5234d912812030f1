//! The trait that stores a push that has passed the rate limit. The distributor calls it, and the
//! ingester implements it.

use async_trait::async_trait;
use skein_base::{error::Result, tenant::TenantId};

use crate::{otlp::decode::Rejected, payload::Payload};

/// Stores the spans of a push.
#[async_trait]
pub trait TraceSink: Send + Sync + 'static {
    /// Stores `payload`. Returns after the spans are durable and visible to queries. Either all
    /// spans are stored or, on an error, none. The only exception are spans with impossible ids:
    /// they are left out and counted in the summary. Errors: `Invalid` if the bytes cannot be
    /// decoded, or if no span is valid and the first id has a wrong length; `Exhausted` if a limit
    /// is reached; `Unavailable` if the disk is full or the process stops.
    ///
    /// A sink that leads to a metrics generator must pass `metrics` on. Other sinks ignore it.
    async fn push(
        &self,
        tenant: &TenantId,
        payload: Payload,
        metrics: SpanMetrics,
    ) -> Result<PushSummary>;
}

/// Whether the metrics generator makes metrics of the spans of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpanMetrics {
    /// The generator uses the spans, if it is on for the tenant.
    Generate,
    /// The generator does not see the spans, because the client asked for this.
    Skip,
}

/// The counts of a push.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PushSummary {
    /// The number of stored spans.
    pub spans: u64,
    /// The number of runs of consecutive spans with the same trace id.
    pub trace_runs: u64,
    /// The number of spans that were left out, by reason.
    pub rejected: Rejected,
}
