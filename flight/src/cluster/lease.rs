//! [`WorkerLease`]: reads the live spans that a worker keeps for a query, and releases them afterwards.

use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use skein_base::{determinism::random_uuid, error::Result, memory::Reservation, tenant::TenantId};
use skein_source::remote::{ColumnRead, Lease, is_complete};
use tokio::runtime::Handle;

use super::{
    live_client::{LiveClient, cut_short},
    messages::{READ, RELEASE, to_json},
};

/// The body of [`RELEASE`]. That of [`READ`] is a pair of this and a [`ColumnRead`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LeaseName {
    pub(super) tenant: String,
    pub(super) lease: String,
}

/// It is created before the worker is asked, so that a cancelled request is released too.
#[derive(Debug)]
pub(super) struct WorkerLease {
    client: LiveClient,
    worker: Arc<str>,
    pub(super) name: LeaseName,
    /// Sends the release. None if the worker keeps nothing.
    runtime: Option<Handle>,
}

impl WorkerLease {
    pub(super) fn new(client: LiveClient, worker: &str, tenant: &TenantId) -> Self {
        let name = LeaseName { tenant: tenant.to_string(), lease: random_uuid().to_string() };
        Self { client, worker: worker.into(), name, runtime: Some(Handle::current()) }
    }

    /// Drops a lease that the worker has not granted.
    pub(super) fn discard(mut self) {
        self.runtime.take();
    }
}

#[async_trait]
impl Lease for WorkerLease {
    async fn read(&self, read: ColumnRead, memory: &Reservation) -> Result<Vec<u8>> {
        let body = to_json(&(&self.name, read))?;
        let bytes = self.client.ask_whole(&self.worker, READ, body, memory).await?;
        if is_complete(&bytes) { Ok(bytes) } else { Err(cut_short(&self.worker)) }
    }
}

impl Drop for WorkerLease {
    fn drop(&mut self) {
        let (Some(runtime), Ok(body)) = (&self.runtime, to_json(&self.name)) else { return };
        let (client, worker) = (self.client.clone(), self.worker.clone());
        runtime.spawn(async move {
            let memory = Reservation::default();
            if let Err(error) = client.ask_whole(&worker, RELEASE, body, &memory).await {
                tracing::debug!(%error, "failed to release live spans; their lease will expire");
            }
        });
    }
}
