//! Keeps single traces beyond their retention. The list lies in the store, where the jobs that downsample
//! blocks read it.

use std::time::Duration;

use skein_base::{
    clock::nanos,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::kept::{self, KeptId};
use skein_query::TraceRequest;
use skein_spans::TraceId;

use crate::Frontend;

/// How long a trace is kept if the request does not say.
pub(crate) const DEFAULT_TIME: Duration = Duration::from_secs(365 * 24 * 3600);

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Returns the first whole second that is at least `time` from now, in Unix nanoseconds.
fn end_of_keeping(now_unix_nano: u64, time: Duration) -> u64 {
    let seconds = now_unix_nano.saturating_add(nanos(time)).div_ceil(NANOS_PER_SECOND);
    seconds.saturating_mul(NANOS_PER_SECOND)
}

impl Frontend {
    /// Keeps a trace for `time` from now, in place of any earlier time. Errors: `NotFound` if the
    /// tenant has no such trace, and those of [`kept::add`].
    pub(crate) async fn keep(
        &self,
        tenant: &TenantId,
        id: TraceId,
        time: Duration,
    ) -> Result<KeptId> {
        let slot = self.queue.admit(tenant.as_str()).await?;
        let found = self.queries.trace_by_id(tenant, TraceRequest::whole(id)).await?;
        if found.spans.is_empty() {
            return Err(Error::not_found("trace not found"));
        }
        drop((found, slot));
        let now_unix_nano = self.clock.now_unix_nano();
        let entry = KeptId {
            id: u128::from_be_bytes(id.0),
            until_unix_nano: end_of_keeping(now_unix_nano, time),
        };
        self.kept_writer.add(tenant, entry, now_unix_nano).await?;
        Ok(entry)
    }

    /// Returns true if [`keep`](Self::keep) with `time` would end an earlier keeping sooner. Errors:
    /// those of the store.
    pub(crate) async fn keeps_longer_than(
        &self,
        tenant: &TenantId,
        id: TraceId,
        time: Duration,
    ) -> Result<bool> {
        let until_unix_nano = self.kept_until(tenant, id).await?;
        Ok(until_unix_nano > Some(end_of_keeping(self.clock.now_unix_nano(), time)))
    }

    /// Works like [`keep`](Self::keep) for [`DEFAULT_TIME`], but never shortens an earlier time.
    pub(crate) async fn archive(&self, tenant: &TenantId, id: TraceId) -> Result<()> {
        let until_unix_nano = self.kept_until(tenant, id).await?.unwrap_or(0);
        let left = Duration::from_nanos(until_unix_nano.saturating_sub(self.clock.now_unix_nano()));
        self.keep(tenant, id, left.max(DEFAULT_TIME)).await.map(drop)
    }

    /// Ends the keeping of a trace. Errors: `NotFound` if it is not kept, and those of the store.
    pub(crate) async fn stop_keeping(&self, tenant: &TenantId, id: TraceId) -> Result<()> {
        if self.kept_writer.remove(tenant, u128::from_be_bytes(id.0)).await? {
            return Ok(());
        }
        Err(Error::not_found("this trace is not kept"))
    }

    /// Returns the traces whose time has not run out, ordered by id. Errors: those of the store.
    pub(crate) async fn kept(&self, tenant: &TenantId) -> Result<Vec<KeptId>> {
        let mut traces = kept::read(&*self.store, tenant).await?.traces;
        let now_unix_nano = self.clock.now_unix_nano();
        traces.retain(|trace| trace.until_unix_nano > now_unix_nano);
        Ok(traces)
    }

    /// Returns the time in Unix nanoseconds until which a trace is kept. Errors: those of the store.
    pub(crate) async fn kept_until(&self, tenant: &TenantId, id: TraceId) -> Result<Option<u64>> {
        let is_it = |trace: &KeptId| trace.id == u128::from_be_bytes(id.0);
        Ok(self.kept(tenant).await?.into_iter().find(is_it).map(|trace| trace.until_unix_nano))
    }
}
