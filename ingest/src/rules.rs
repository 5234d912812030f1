//! Applies a tenant's [ingestion rules](skein_intake::rules) to a push, and counts their changes.

use prometheus::{IntCounterVec, Registry};
use skein_base::{
    error::{Error, Result},
    metrics::{Register, TenantLabels},
    tenant::TenantId,
};
use skein_intake::rules::{Action, Counts, Outcome, Rules};
use skein_spans::{
    otlp::{decode::DecodeError, wire::WireError},
    payload::Payload,
};

use crate::{metrics::tenant_labels, receivers::body};

/// What rules have changed in one push.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    rules: Rules,
    counts: Vec<Counts>,
}

impl Changes {
    /// Returns the changes of `rules` before they are applied.
    pub(crate) fn none(rules: Rules) -> Self {
        let counts = rules.iter().map(|_| Counts::default()).collect();
        Self { rules, counts }
    }

    /// Returns a `LogRecord` as the rules leave its maps, or None if it stays as it is. Errors: it is malformed.
    pub(crate) fn apply_to_log_maps(
        &mut self,
        record: &[u8],
    ) -> Result<Option<Vec<u8>>, WireError> {
        let Outcome { request, counts, .. } = self.rules.apply_to_log_maps(record)?;
        self.counts.iter_mut().zip(counts).for_each(|(sum, own)| sum.values += own.values);
        Ok(request)
    }

    /// Returns the number of spans that were dropped.
    pub(crate) fn dropped_spans(&self) -> u64 {
        let all = self.rules.iter().zip(&self.counts);
        all.filter(|(rule, _)| rule.action() == Action::DropSpan).map(|(_, it)| it.spans).sum()
    }
}

/// Returns `payload` as `rules` leave it. Without rules, this costs nothing. Errors: `Invalid` for a
/// malformed request.
pub(crate) async fn apply(rules: Rules, payload: Payload) -> Result<(Payload, Changes)> {
    if rules.is_empty() {
        return Ok((payload, Changes::default()));
    }
    body::decode(payload.bytes(), move || {
        // The record of a table may have dictionary values that no span uses, so it is never kept.
        let payload = payload.into_request()?;
        let outcome = match &payload {
            Payload::Logs { encoded, .. } => rules.apply_to_log_records(encoded),
            _ => rules.apply(payload.record(), 0),
        };
        let Outcome { request, counts, .. } = outcome.map_err(malformed)?;
        let payload = match request {
            Some(records) if payload.is_logs() => Payload::of_logs(&records),
            Some(request) => Payload::Otlp(request.into()),
            None => payload,
        };
        Ok((payload, Changes { rules, counts }))
    })
    .await
}

fn malformed(error: DecodeError) -> Error {
    Error::invalid(error.to_string())
}

/// The metrics `skein_ingest_rule_…`.
#[derive(Debug)]
pub(crate) struct RuleMetrics {
    tenants: TenantLabels,
    spans: IntCounterVec,
    values: IntCounterVec,
}

impl RuleMetrics {
    /// Errors: `Internal` if `registry` has the metrics already.
    pub(crate) fn new(registry: &Registry) -> Result<Self> {
        let labels = &["action", "rule", "tenant"];
        Ok(Self {
            tenants: tenant_labels(),
            spans: registry.counters(
                "skein_ingest_rule_spans_total",
                "Spans that an ingestion rule has dropped or changed. The changed log records of a span count as one more span per request",
                labels,
            )?,
            values: registry.counters(
                "skein_ingest_rule_values_total",
                "Values that an ingestion rule has dropped, hashed or redacted",
                labels,
            )?,
        })
    }

    /// Counts the changes of a push that has succeeded. A refused one is sent again.
    pub(crate) fn count(&self, tenant: &TenantId, changes: &Changes) {
        for (rule, counts) in changes.rules.iter().zip(&changes.counts) {
            let labels = [rule.action().name(), rule.name(), self.tenants.label(tenant.as_str())];
            self.spans.with_label_values(&labels).inc_by(counts.spans);
            self.values.with_label_values(&labels).inc_by(counts.values);
        }
    }
}
