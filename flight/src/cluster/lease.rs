//! [`WorkerLease`]: reads the live spans that a worker keeps for a query, and releases them afterwards.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use async_trait::async_trait;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use serde::{Deserialize, Serialize};
use skein_base::{determinism::random_uuid, error::Result, memory::Reservation, tenant::TenantId};
use skein_engine::plan::scan::SourceScanExec;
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
    /// Sends the release.
    runtime: Handle,
    has_ended: AtomicBool,
}

impl WorkerLease {
    pub(super) fn new(client: LiveClient, worker: &str, tenant: &TenantId) -> Self {
        let name = LeaseName { tenant: tenant.to_string(), lease: random_uuid().to_string() };
        Self {
            client,
            worker: worker.into(),
            name,
            runtime: Handle::current(),
            has_ended: false.into(),
        }
    }

    /// Drops a lease that the worker has not granted.
    pub(super) fn discard(self) {
        self.has_ended.store(true, Relaxed);
    }
}

#[async_trait]
impl Lease for WorkerLease {
    async fn read(&self, read: ColumnRead, memory: &Reservation) -> Result<Vec<u8>> {
        let body = to_json(&(&self.name, read))?;
        let bytes = self.client.ask_whole(&self.worker, READ, body, memory).await?;
        if is_complete(&bytes) { Ok(bytes) } else { Err(cut_short(&self.worker)) }
    }

    fn release(&self) {
        let (false, Ok(body)) = (self.has_ended.swap(true, Relaxed), to_json(&self.name)) else {
            return;
        };
        let (client, worker) = (self.client.clone(), self.worker.clone());
        self.runtime.spawn(async move {
            let memory = Reservation::default();
            if let Err(error) = client.ask_whole(&worker, RELEASE, body, &memory).await {
                tracing::debug!(%error, "failed to release live spans; their lease will expire");
            }
        });
    }
}

impl Drop for WorkerLease {
    fn drop(&mut self) {
        self.release();
    }
}

/// Releases the leases of a worker's plan when the streams of all its partitions are dropped.
/// datafusion-distributed frees the plan itself only during later queries.
pub(super) struct PartitionGuard {
    pub(super) plan: Arc<dyn ExecutionPlan>,
    /// Counts the ended partitions of `plan`. Each runs once.
    pub(super) ended: Arc<AtomicUsize>,
}

impl Drop for PartitionGuard {
    fn drop(&mut self) {
        if self.ended.fetch_add(1, Relaxed) + 1 == self.plan.output_partitioning().partition_count()
        {
            release_all(&self.plan);
        }
    }
}

fn release_all(plan: &Arc<dyn ExecutionPlan>) {
    if let Some(scan) = SourceScanExec::leaf(plan) {
        scan.sources().release();
    }
    plan.children().into_iter().for_each(release_all);
}
