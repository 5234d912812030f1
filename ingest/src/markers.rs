//! Writes the markers of new blocks, and decides whether a block may go without one.
//!
//! If the writer of a block without a marker dies, queries miss the block until the next reconciliation. So a
//! refused marker makes the flush fail, and the spans stay live. The exception is a policy that has
//! never let this process write below `@catalog/`, such as one that was made for Grafana Tempo.

use std::{sync::Arc, time::Duration};

use object_store::ObjectStore;
use parking_lot::Mutex;
use skein_base::{
    clock::Stopwatch,
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{manifest::Manifest, markers::write_marker};
use skein_spans::BlockId;

/// If markers were never allowed and are refused for this long, a policy is taken for the cause. The
/// time is short enough for a stop of the process.
const PATIENCE: Duration = Duration::from_secs(10);
/// The patience for a tenant with a manifest. It is longer, because queries trust the markers of such a
/// tenant, and the manifest shows that some process may write below `@catalog/`.
const PATIENCE_WITH_MANIFEST: Duration = Duration::from_secs(300);

/// The experience of a process with its right to write markers. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct MarkerPermission(Arc<Mutex<PermissionState>>);

#[derive(Debug, Default)]
struct PermissionState {
    was_granted: bool,
    first_refusal: Option<Stopwatch>,
}

impl MarkerPermission {
    /// Writes the marker of a block, or finds that the block must go without one. Errors: those of
    /// the store.
    pub(crate) async fn mark(
        &self,
        store: &dyn ObjectStore,
        tenant: &TenantId,
        block: BlockId,
    ) -> Result<()> {
        let error = match write_marker(store, tenant, block).await {
            Ok(()) => {
                self.0.lock().was_granted = true;
                return Ok(());
            }
            Err(error) if error.kind() == ErrorKind::StoreDenied => error,
            Err(error) => return Err(error),
        };
        let is_policy = match self.refused_for() {
            Some(time) if time >= PATIENCE_WITH_MANIFEST => true,
            Some(time) if time >= PATIENCE => match Manifest::read(store, tenant).await {
                Ok(manifest) => manifest.is_none(),
                Err(error) => error.kind() == ErrorKind::StoreDenied,
            },
            _ => false,
        };
        if !is_policy {
            return Err(error
                .context("failed to write the new-block marker; allow writes to @catalog/new/"));
        }
        tracing::warn!(
            %tenant, %block, %error,
            "failed to write the new-block marker, so other processes find the block only by \
             listing; allow writes to @catalog/"
        );
        Ok(())
    }

    /// Notes a refusal, and returns the time since the first one. None if a marker was ever written.
    fn refused_for(&self) -> Option<Duration> {
        let mut known = self.0.lock();
        let time = known.first_refusal.get_or_insert_with(Stopwatch::start).elapsed();
        (!known.was_granted).then_some(time)
    }
}
