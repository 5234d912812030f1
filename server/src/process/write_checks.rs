//! Checks at startup that the process may write where it will have to. Otherwise a mistake would show
//! only at the first flush, after spans were acknowledged.

use std::{path::Path, sync::Arc, time::Duration};

use object_store::{ObjectStore, ObjectStoreExt, PutPayload};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{deletions::DELETIONS_FOLDER, kept::KEPT_FOLDER, manifest::CATALOG_FOLDER};
use skein_config::{LogBackend, Settings, cluster::Mode};
use skein_ingest::log::owner::CLUSTER_FOLDER;
use skein_store::{Backend, permissions::Unwritable};
use tokio::task::JoinHandle;

/// The object below [`CATALOG_FOLDER`] that is written and deleted again.
const PROBE_NAME: &str = "write-test";
/// The longest time that a slow bucket delays the start. The check then goes on in the background.
const PROBE_WAIT: Duration = Duration::from_secs(2);

/// Returns true if the process has a role that writes blocks or the catalog.
pub(super) fn is_writer(settings: &Settings) -> bool {
    match settings.mode() {
        Ok(Mode::Cluster(roles)) => roles.ingester || roles.scheduler || roles.worker,
        _ => true,
    }
}

pub(super) fn has_wal_on_disk(settings: &Settings) -> bool {
    matches!(settings.mode(), Ok(Mode::Single)) && settings.ingester.log.backend == LogBackend::Disk
}

/// Checks the directories outside of the store. Errors: `Invalid` if the WAL cannot be written.
pub(super) fn check_directories(settings: &Settings) -> Result<()> {
    let generator = &settings.metrics_generator.storage;
    if !generator.remote_write.is_empty()
        && let Some(cause) = Unwritable::of(&generator.path)
    {
        tracing::warn!("metrics_generator.storage.path: no samples can be sent: {cause}");
    }
    let overrides = &settings.overrides.user_configurable_overrides;
    if overrides.enabled
        && overrides.client.backend == Backend::Local
        && let Some(cause) = Unwritable::of(Path::new(&overrides.client.local.path))
    {
        tracing::warn!(
            "overrides.user_configurable_overrides.client.local.path: overrides cannot be saved: {cause}"
        );
    }
    match Unwritable::of(&settings.storage.trace.wal.path) {
        Some(cause) if has_wal_on_disk(settings) => {
            Err(Error::invalid(format!("storage.trace.wal.path: {cause}")))
        }
        _ => Ok(()),
    }
}

/// Checks the directory of a local store, and those of `tenants` in it. Errors: `Invalid` if it refuses
/// writes, unless it has blocks that seem to be there only for queries.
pub(super) fn check_local_store(
    settings: &Settings,
    root: &Path,
    tenants: &[&TenantId],
) -> Result<()> {
    const KEY: &str = "storage.trace.local.path";
    if !is_writer(settings) {
        return Ok(());
    }
    if let Some(cause) = Unwritable::of(root) {
        if tenants.is_empty() {
            return Err(Error::invalid(format!("{KEY}: {cause}")));
        }
        let is_of_tempo = !root.join(CATALOG_FOLDER).exists();
        if !(is_of_tempo || cause.is_read_only_mount || settings.compactor.disabled) {
            return Err(Error::invalid(format!(
                "{KEY}: {cause}. To only query its blocks, set compactor.disabled: true"
            )));
        }
        tracing::warn!("{KEY}: blocks can be queried, but new spans cannot be flushed: {cause}");
        return Ok(());
    }
    let own = [CATALOG_FOLDER, CLUSTER_FOLDER, DELETIONS_FOLDER, KEPT_FOLDER];
    let names = own.into_iter().chain(tenants.iter().map(|tenant| tenant.as_str()));
    let causes = Vec::from_iter(names.filter_map(|name| Unwritable::of(&root.join(name))));
    if let Some(cause) = causes.first() {
        tracing::warn!(directories = causes.len(), "{KEY}: a subdirectory refuses writes: {cause}");
    }
    Ok(())
}

/// A write and a delete that test a bucket. A refusal is no error, because a bucket may be given only
/// for queries.
pub(super) struct BucketCheck(JoinHandle<Result<()>>);

impl BucketCheck {
    /// Returns None if the process has no bucket, or only reads it.
    pub(super) fn start(settings: &Settings, store: Arc<dyn ObjectStore>) -> Option<Self> {
        (settings.storage.trace.store.backend != Backend::Local && is_writer(settings))
            .then(|| Self(tokio::spawn(probe(store))))
    }

    /// Warns of a refusal. Call this once the bucket was listed: with wrong credentials, advice about
    /// permissions would mislead.
    pub(super) async fn report(self, settings: &Settings) {
        let reporting = tokio::spawn(async move {
            if let Ok(Err(error)) = self.0.await {
                tracing::warn!("{error}");
            }
        });
        // With the WAL in the bucket, the start takes longer than this check anyway.
        if has_wal_on_disk(settings) {
            drop(tokio::time::timeout(PROBE_WAIT, reporting).await);
        }
    }
}

/// Returns after the write. Waiting for the delete too would make the start a round trip longer.
async fn probe(store: Arc<dyn ObjectStore>) -> Result<()> {
    let path = object_store::path::Path::from(CATALOG_FOLDER).join(PROBE_NAME);
    store.put(&path, PutPayload::new()).await.map_err(|error| {
        Error::from(error).context(format!(
            "failed to write to the bucket, so blocks can be queried, but spans may not be flushed \
             or indexed; allow writes (s3:PutObject on S3) to the tenant prefixes and {CATALOG_FOLDER}/"
        ))
    })?;
    tokio::spawn(async move {
        match store.delete(&path).await {
            // Another process that starts may have deleted it.
            Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => {
                let error = Error::from(error).context(
                    "failed to delete from the bucket, so retention cannot remove blocks; allow \
                     deletes (s3:DeleteObject on S3)",
                );
                tracing::warn!("{error}");
            }
        }
    });
    Ok(())
}
