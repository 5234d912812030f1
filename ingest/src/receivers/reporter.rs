//! Reports the data of one sender that is refused or dropped. The sender is told too, but the
//! operator of the server usually cannot see its log.

use std::{fmt::Display, sync::Arc, time::Duration};

use skein_base::tenant::TenantId;
use tracing::field::display;

use super::{
    Refusal,
    refusals::{Protocol, Reason, RefusedRequests},
};
use crate::{foreign::logs::LoggedEvents, limits::LimitsSource};

/// The minimum time between two warnings for the same tenant, reason and transport.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The same for log records that are filtered out, which is normal.
const FILTER_INTERVAL: Duration = Duration::from_secs(3_600);
/// The most characters of a cause in the log. It may quote the request.
const CAUSE_CHARS_MAX: usize = 500;

/// Counts and logs the refusals of one request or stream.
pub(super) struct Reporter {
    pub(super) refused: RefusedRequests,
    /// None if the request names no valid tenant.
    pub(super) tenant: Option<TenantId>,
    pub(super) protocol: Protocol,
    /// The source of ingestion rules. They cannot be applied to a malformed request, so a cause that may
    /// quote it is not logged if the tenant has some. None if no cause quotes a body.
    pub(super) limits: Option<Arc<dyn LimitsSource>>,
}

impl Reporter {
    /// Awaits `handling`, and reports its request unless it succeeds.
    pub(super) async fn watch<T>(
        self,
        handling: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let mut pending = Pending(Some(&self));
        let result = handling.await;
        pending.end();
        result.inspect_err(|refusal| self.report_refusal(refusal))
    }

    /// Counts and logs a refused request.
    pub(super) fn report_refusal(&self, refusal: &Refusal) {
        self.report(Reason::of(refusal, self.protocol), &refusal.error);
    }

    /// Counts and logs a request that is refused for `reason`.
    pub(super) fn report(&self, reason: Reason, cause: &dyn Display) {
        self.refused.of(reason).inc();
        self.log(reason, cause);
    }

    /// Logs refused data without counting a request, for example some spans of an accepted one.
    pub(super) fn log(&self, reason: Reason, cause: &dyn Display) {
        let [name, _] = reason.labels();
        if self.is_due(name, WARNING_INTERVAL) {
            let may_quote = matches!(reason, Reason::Invalid | Reason::Unsupported);
            let cause: String = if may_quote && self.has_rules() {
                "not logged, because the tenant has ingestion rules; the sender has the error"
                    .into()
            } else {
                cause.to_string().chars().take(CAUSE_CHARS_MAX).collect()
            };
            tracing::warn!(
                tenant = self.tenant.as_ref().map(display),
                reason = name,
                transport = self.protocol.name(),
                cause,
                "a receiver refused data; {}",
                reason.advice()
            );
        }
    }

    /// Logs a request above the size limit. This replaces the general line for its reason.
    pub(super) fn log_size(&self, size_bytes: Option<usize>, limit_bytes: usize) {
        let [name, _] = Reason::TooLarge.labels();
        if self.is_due(name, WARNING_INTERVAL) {
            tracing::warn!(
                tenant = self.tenant.as_ref().map(display),
                reason = name,
                transport = self.protocol.name(),
                size_bytes,
                limit_bytes,
                "rejected a batch above the receiver's size limit; {}",
                Reason::TooLarge.advice()
            );
        }
    }

    /// Logs the records of a request that do not become events.
    pub(super) fn log_filtered(&self, events: &LoggedEvents) {
        for (records, reason, explanation) in [
            (events.without_span, "no_span_id", "they have no trace id and span id"),
            (events.not_sampled, "not_sampled", "their spans are not sampled"),
            (
                events.below_severity,
                "below_severity",
                "they are below the override ingestion.log_events.min_severity",
            ),
        ] {
            if records > 0 && self.is_due(reason, FILTER_INTERVAL) {
                let tenant = self.tenant.as_ref().map(display);
                tracing::info!(tenant, reason, records, "dropped log records: {explanation}");
            }
        }
    }

    fn has_rules(&self) -> bool {
        let (Some(limits), Some(tenant)) = (&self.limits, &self.tenant) else { return false };
        !limits.rules(tenant).is_empty()
    }

    fn is_due(&self, reason: &'static str, interval: Duration) -> bool {
        self.refused.throttle.is_due([reason, self.protocol.name()], self.tenant.as_ref(), interval)
    }
}

/// Reports a request if it is dropped before its end, because its client has left.
struct Pending<'a>(Option<&'a Reporter>);

impl Pending<'_> {
    fn end(&mut self) {
        self.0 = None;
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if let Some(reporter) = self.0 {
            reporter.report(Reason::Cancelled, &"the client left before the response");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use parking_lot::Mutex;
    use prometheus::Registry;
    use skein_intake::rules::Rules;

    use super::*;
    use crate::limits::IngestionLimits;

    #[derive(Default)]
    struct Reloaded(Mutex<Rules>);

    impl LimitsSource for Reloaded {
        fn ingestion(&self, _: &TenantId) -> IngestionLimits {
            IngestionLimits::default()
        }

        fn rules(&self, _: &TenantId) -> Rules {
            self.0.lock().clone()
        }
    }

    #[test]
    fn rules_that_are_added_during_a_stream_apply_to_its_log_lines() {
        let limits = Arc::new(Reloaded::default());
        let reporter = Reporter {
            refused: RefusedRequests::new(&Registry::new()).unwrap(),
            tenant: Some(TenantId::single()),
            protocol: Protocol::Grpc,
            limits: Some(limits.clone() as Arc<dyn LimitsSource>),
        };
        assert!(!reporter.has_rules());
        let rules = r#"[{"name": "user", "action": "drop_attributes", "attributes": ["user.id"]}]"#;
        *limits.0.lock() = Rules::new(serde_json::from_str(rules).unwrap()).unwrap();
        assert!(reporter.has_rules());
    }
}
