//! Access to the store, for the commands that read it without a server.

use std::{fs, io, path::Path, sync::Arc};

use object_store::ObjectStore;
use prometheus::Registry;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{Catalog, segment::VisibleBlock};
use skein_config::settings::TraceStorageSection;
use skein_store::{Access, Backend, StorageSettings, StoreMetrics};

/// Returns true if a directory exists. Errors: `Invalid` if it cannot be read, as without permission.
pub(crate) fn is_directory(path: &Path) -> Result<bool> {
    let Err(error) = fs::read_dir(path) else { return Ok(true) };
    let advice = match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => return Ok(false),
        io::ErrorKind::PermissionDenied => {
            ". The user of this command needs access to it and to all directories above it"
        }
        _ => "",
    };
    Err(Error::invalid(format!("failed to read the directory {}: {error}{advice}", path.display())))
}

/// Returns the settings of the server with `location`, a directory or the URL of a bucket, as their
/// store. Errors: `Invalid`, which names the `argument`.
pub(crate) fn settings_of(
    argument: &str,
    location: &str,
    server: &StorageSettings,
) -> Result<StorageSettings> {
    let mut settings = server.clone();
    let (scheme, place) = location.split_once("://").unwrap_or(("file", location));
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    let parts = (bucket.to_owned(), prefix.trim_matches('/').to_owned());
    settings.backend = match scheme.to_ascii_lowercase().as_str() {
        "file" if !place.is_empty() => {
            settings.local.path = place.to_owned();
            Backend::Local
        }
        "s3" if !bucket.is_empty() => {
            (settings.s3.bucket, settings.s3.prefix) = parts;
            Backend::S3
        }
        "gs" if !bucket.is_empty() => {
            (settings.gcs.bucket_name, settings.gcs.prefix) = parts;
            Backend::Gcs
        }
        "az" if !bucket.is_empty() => {
            (settings.azure.container_name, settings.azure.prefix) = parts;
            Backend::Azure
        }
        _ => {
            return Err(Error::invalid(format!(
                "{argument} takes a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX"
            )));
        }
    };
    Ok(settings)
}

/// Opens the store of a server. Errors: `NotFound` for a missing folder, and those of the store.
pub(crate) async fn open_store(
    trace: &TraceStorageSection,
    registry: &Registry,
) -> Result<Arc<dyn ObjectStore>> {
    // Opening a store would create its folder.
    if trace.store.backend == Backend::Local && !is_directory(Path::new(&trace.store.local.path))? {
        return Err(Error::not_found(format!(
            "directory {} does not exist. Specify the storage after --, as in -- -config.file=skein.yaml",
            trace.store.local.path
        )));
    }
    skein_store::open(&trace.store, &Access::default(), StoreMetrics::new(registry)?).await
}

/// Returns the indexed blocks of a tenant that have visible rows.
pub(crate) async fn indexed_blocks(
    store: &Arc<dyn ObjectStore>,
    catalog: &Catalog,
    tenant: &TenantId,
) -> Result<Vec<VisibleBlock>> {
    let Some(manifest) = catalog.snapshot(tenant).manifest.clone() else { return Ok(Vec::new()) };
    let segments = catalog.segments(store);
    let mut blocks =
        segments.visible(tenant, &manifest.segments, &manifest.segments, &|_| true).await?;
    blocks.retain(|visible| {
        let hidden: u64 = visible.hidden.ranges().iter().map(|rows| rows.end - rows.start).sum();
        hidden < visible.block.meta.total_spans
    });
    Ok(blocks)
}
