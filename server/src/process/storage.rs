//! The object store, the list of blocks, and the loop that keeps the list up to date.

use std::{path::Path, sync::Arc};

use object_store::ObjectStore;
use skein_base::{
    error::Result,
    tenant::{SINGLE_TENANT, TenantId},
};
use skein_catalog::{Catalog, CatalogMetrics, meta::is_own_object, poll::Poller};
use skein_ingest::log::owner::CLUSTER_FOLDER;
use skein_store::{
    Access, Backend, CacheMetrics, CachedStore, DiskCache, DurableLocal, StoreMetrics,
};

use super::{ProcessContext, Task, misplaced::warn_of_misplaced_blocks};

/// The parts of the storage that the roles share.
pub struct Storage {
    /// The object store with the blocks.
    pub store: Arc<dyn ObjectStore>,
    /// The list of blocks.
    pub catalog: Arc<Catalog>,
    /// Finds blocks that other processes wrote.
    pub poller: Arc<Poller>,
}

/// Opens the store and lists its blocks once. Errors: `Unavailable` if the store does not answer.
/// Without the list of blocks the process would give wrong answers.
pub async fn open(shared: &ProcessContext) -> Result<Storage> {
    let settings = &shared.settings.storage.trace.store;
    let store =
        skein_store::open(settings, &Access::default(), StoreMetrics::new(&shared.registry)?)
            .await?;
    let disk_cache = disk_cache(shared)?;
    let store = match &disk_cache {
        Some(cache) => Arc::new(CachedStore::new(
            store,
            cache.clone(),
            settings.store_name(),
            skein_catalog::meta::never_changes,
        )),
        None => store,
    };
    let catalog = Catalog::new(CatalogMetrics::new(&shared.registry)?).with_disk_cache(disk_cache);
    let only_tenant = (!shared.settings.multitenancy_enabled).then(TenantId::single);
    let catalog = Arc::new(catalog.serving_only(only_tenant));
    let poller = Arc::new(Poller::new(store.clone(), catalog.clone(), settings));
    let report = poller.poll_once().await?;
    // A relative path leads to another folder if the server is started elsewhere.
    let folder = std::path::absolute(&settings.local.path).ok();
    let folder = folder.filter(|_| settings.backend == Backend::Local);
    tracing::info!(
        folder = folder.as_ref().map(|folder| tracing::field::display(folder.display())),
        tenants = report.tenants,
        unreadable_blocks = report.unreadable_blocks,
        "storage opened"
    );
    if let Some(folder) = &folder {
        remove_unfinished_files(folder, &catalog);
    }
    if catalog.tenants().is_empty() && report.unreadable_blocks == 0 {
        // Not awaited, since the folders of a large bucket take some seconds to list.
        let store = store.clone();
        tokio::spawn(async move { warn_of_misplaced_blocks(&*store).await });
    }
    if !shared.settings.multitenancy_enabled {
        warn_of_other_tenants(&catalog);
    }
    Ok(Storage { store, catalog, poller })
}

/// Removes the files that crashed processes were writing into a local store.
fn remove_unfinished_files(folder: &Path, catalog: &Catalog) {
    for tenant in catalog.served_tenants() {
        let is_own = |path: &str| is_own_object(&tenant, path);
        DurableLocal::remove_unfinished_files(&folder.join(tenant.as_str()), &is_own);
    }
    DurableLocal::remove_unfinished_files(&folder.join(CLUSTER_FOLDER), &|_| true);
}

/// Warns about tenants whose blocks no query reaches. Without `multitenancy_enabled`, queries read
/// only the blocks of [`SINGLE_TENANT`]. Other tenants may come from a Tempo that had this setting,
/// if only its blocks were taken over.
fn warn_of_other_tenants(catalog: &Catalog) {
    let tenants = catalog.tenants();
    let others: Vec<&str> =
        tenants.iter().map(TenantId::as_str).filter(|name| *name != SINGLE_TENANT).collect();
    if others.is_empty() {
        return;
    }
    tracing::warn!(
        tenants = others.len(),
        first = others[0],
        "the store has blocks of tenants that no query reaches, because multitenancy_enabled is false; they are neither merged nor deleted"
    );
}

/// Opens the disk cache. Returns None if blocks are in a local folder, which is as fast, if the
/// cache is turned off, or if the disk is not writable.
fn disk_cache(shared: &ProcessContext) -> Result<Option<DiskCache>> {
    let trace = &shared.settings.storage.trace;
    let settings = &trace.store.disk_cache;
    if trace.store.backend == Backend::Local {
        return Ok(None);
    }
    let folder = match settings.path.as_str() {
        "" => trace.wal.path.with_file_name("cache"),
        path => path.into(),
    };
    let metrics = CacheMetrics::new(&shared.registry)?;
    Ok(DiskCache::open(&folder, settings.max_bytes, metrics))
}

impl Storage {
    /// Starts to poll for new blocks.
    pub fn spawn_polling(&self) -> Task {
        let poller = self.poller.clone();
        Task::spawn_watching("polling", &tokio::runtime::Handle::current(), |stop| async move {
            poller.run(stop).await;
            Ok(())
        })
    }
}
