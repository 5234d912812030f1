//! Connects Arrow Flight and Flight SQL to the frontend. Their calls pass the same queue, limits
//! and metrics as all other queries.

use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt, stream};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
    time::Window,
};
use skein_engine::{
    service::tail::{Tail, TailPass, TailRequest},
    sql::{SqlRows, SqlStatement},
};
use skein_flight::sql::{Call, FlightBackend, ParamValues};
use skein_net::tenant::Tenants;
use skein_query::writer::SpanWriter;
use tokio::time::{Instant, timeout_at};

use crate::{
    Frontend,
    metrics::RequestTimer,
    readers::beyond_api_timeout,
    window::{Times, check_lookback},
};

/// The prefix of Flight's methods in the request metrics.
const SERVICE: &str = "/arrow.flight.protocol.FlightService/";

/// The frontend as the Flight services use it.
pub(crate) struct Backend(pub(crate) Arc<Frontend>);

#[async_trait]
impl FlightBackend for Backend {
    fn tenant(&self, header: Option<&str>) -> Result<TenantId> {
        self.one_of(&self.0.tenants(header)?)
    }

    async fn prepare(&self, tenant: &TenantId, text: &str) -> Result<SqlStatement> {
        let work = async {
            let _slot = self.0.queue.admit(tenant.as_str()).await?;
            self.0.sql.prepare(tenant, text).await
        };
        before(self.deadline(), work).await
    }

    async fn run(
        &self,
        tenant: &TenantId,
        statement: SqlStatement,
        parameters: Option<ParamValues>,
    ) -> Result<SqlRows> {
        let deadline = self.deadline();
        let begin = async {
            let slot = self.0.queue.admit(tenant.as_str()).await?;
            Ok((slot, statement.run(parameters).await?))
        };
        let (slot, rows) = before(deadline, begin).await?;
        let SqlRows { schema, batches, cost } = rows;
        let batches = stream::unfold(Some((batches, slot)), move |running| async move {
            let (mut batches, slot) = running?;
            match before(deadline, async { batches.next().await.transpose() }).await.transpose()? {
                Ok(batch) => Some((Ok(batch), Some((batches, slot)))),
                Err(error) => Some((Err(error), None)),
            }
        });
        Ok(SqlRows { schema, batches: batches.boxed(), cost })
    }

    async fn tail(&self, tenant: &TenantId, request: TailRequest) -> Result<Tail> {
        if let Some(window) = request.window {
            // Not `search.max_duration`: its default would refuse tails that earlier versions allow.
            check_lookback(window, self.0.operations.limits(tenant).max_search_duration)?;
        }
        let work = async {
            let _slot = self.0.queue.admit(tenant.as_str()).await?;
            self.0.sql.tail(tenant, request).await
        };
        before(self.deadline(), work).await
    }

    async fn tail_pass(&self, tail: Tail) -> Result<(Tail, TailPass)> {
        let work = async {
            let _slot = self.0.queue.admit(tail.tenant().as_str()).await?;
            self.0.sql.tail_pass(tail).await
        };
        before(self.deadline(), work).await
    }

    async fn advice(&self, tenant: &TenantId, query: &str, window: Window) -> Result<String> {
        let tenants = self.0.tenants(Some(tenant.as_str()))?;
        let times = Times::of_seconds(window.start_seconds, window.end_seconds);
        let answer = before(self.deadline(), self.0.advice(&tenants, query, times)).await?;
        Ok(serde_json::json!(answer).to_string())
    }

    async fn flush(&self, tenant: TenantId) -> Result<()> {
        self.0.operations.flush(Some(tenant)).await
    }

    fn writer(&self) -> Option<Arc<dyn SpanWriter>> {
        self.0.writer.clone()
    }

    fn query_slots(&self) -> usize {
        self.0.settings.max_concurrent_queries
    }

    fn call(&self, method: &'static str) -> Box<dyn Call> {
        Box::new(Counted(self.0.metrics.request("gRPC", &format!("{SERVICE}{method}"))))
    }

    fn now_unix_nano(&self) -> u64 {
        self.0.clock.now_unix_nano()
    }
}

impl Backend {
    /// Returns the only tenant of `tenants`. Errors: `Invalid` if there are several.
    pub(crate) fn one_of(&self, tenants: &Tenants) -> Result<TenantId> {
        match tenants.ids() {
            [tenant] => Ok(tenant.clone()),
            _ => Err(Error::invalid(format!(
                "SQL queries and span writes support only one tenant at a time, not {}",
                tenants.name()
            ))),
        }
    }

    /// Returns the time by which work that starts now must have ended. None means no limit.
    #[allow(clippy::disallowed_methods, reason = "tokio's own clock, which its time limits go by")]
    fn deadline(&self) -> Option<Instant> {
        let limit = self.0.settings.api_timeout;
        (!limit.is_zero()).then(|| Instant::now() + limit)
    }
}

/// Returns the result of `work`. Errors: `Unavailable` if the deadline passes first.
async fn before<T>(deadline: Option<Instant>, work: impl Future<Output = Result<T>>) -> Result<T> {
    match deadline {
        None => work.await,
        Some(deadline) => {
            timeout_at(deadline, work).await.unwrap_or_else(|_| Err(beyond_api_timeout()))
        }
    }
}

/// A call that counts as in progress until it ends.
struct Counted(RequestTimer);

impl Call for Counted {
    fn ended(self: Box<Self>, ok: bool) {
        self.0.answered(if ok { "success" } else { "error" }, None, None);
    }
}
