//! An empty object that records that the overrides file has had ingestion rules.
//!
//! A process may start with an empty overrides file. But if that file was truncated, the process would
//! store what its rules kept out before the restart. Only the store can tell the two cases apart, since
//! a distributor has no disk of its own.
//!
//! The marker is never deleted: a file that says `overrides: {}` is not empty, and always starts.

use std::{sync::Arc, time::Duration};

use object_store::{ObjectStore, ObjectStoreExt, PutPayload, path::Path};
use skein_base::error::{Error, ErrorKind, Result};
use skein_catalog::manifest::CATALOG_FOLDER;

use super::{ProcessContext, Task, overrides::Overrides, write_checks::is_writer};

fn path() -> Path {
    Path::from(CATALOG_FOLDER).join("ingestion-rules")
}

/// Checks at startup that no rules are lost. Errors: `Invalid` if the overrides file is empty and the
/// marker exists; those of the store.
pub(super) async fn check(overrides: &Overrides, store: &dyn ObjectStore) -> Result<()> {
    if overrides.knows_tenants() {
        return Ok(());
    }
    match store.head(&path()).await.map_err(Error::from) {
        Ok(_) => Err(Error::invalid(
            "the overrides file (per_tenant_override_config) is empty, but has had ingestion rules; \
             restore it, or write `overrides: {}` to store spans without them",
        )),
        // Credentials may be limited to the blocks, as in a bucket of Tempo.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StoreDenied) => {
            Ok(())
        }
        Err(error) => Err(error.context("checking if the empty overrides file has had rules")),
    }
}

/// Starts a task that writes the marker once the overrides file has a rule.
pub(super) fn spawn(shared: &ProcessContext, store: Arc<dyn ObjectStore>) -> Task {
    let overrides = shared.overrides.clone();
    let period = shared.settings.overrides.per_tenant_override_period;
    let may_write = is_writer(&shared.settings);
    Task::spawn("the marker of ingestion rules", move |stopped| async move {
        if may_write && overrides.has_file() {
            tokio::select! {
                () = write_when_needed(&overrides, &*store, period) => {}
                () = stopped => {}
            }
        }
        Ok(())
    })
}

async fn write_when_needed(overrides: &Overrides, store: &dyn ObjectStore, period: Duration) {
    while overrides.tenants().iter().all(|(_, limits)| limits.ingestion.rules.is_empty()) {
        tokio::time::sleep(period).await;
    }
    let marker = path();
    let mut has_warned = false;
    while let Err(error) = store.put(&marker, PutPayload::new()).await.map_err(Error::from) {
        if !has_warned {
            tracing::warn!(%error, "failed to write {marker}; until that succeeds, a restart with an empty overrides file would accept spans without its ingestion rules");
            has_warned = true;
        }
        tokio::time::sleep(period).await;
    }
}
