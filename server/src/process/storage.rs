//! The object store, the catalog of its blocks, and the loop that keeps the catalog small.

use std::sync::Arc;

use futures::future::{join, try_join};
use object_store::ObjectStore;
use skein_base::{
    error::Result,
    tenant::{SINGLE_TENANT, TenantId},
};
use skein_catalog::{
    Catalog, CatalogMetrics,
    meta::{never_changes, tenant_path},
    poll::Poller,
    witness::Witness,
};
use skein_compact::scheduler::restore_receipts;
use skein_config::cluster::Mode;
use skein_ingest::erasure_filter::ErasureFilter;
use skein_store::{Access, Backend, CacheMetrics, CachedStore, DiskCache, StoreMetrics};

use super::{
    ProcessContext, Task,
    local_files::LocalFiles,
    memory::MemoryBudgets,
    misplaced::{has_blocks, warn_of_misplaced_blocks},
    rules_marker,
    write_checks::{BucketCheck, check_local_store},
};

/// The most folders that are searched for the blocks of other tenants.
const OTHER_FOLDERS_MAX: usize = 8;

/// The parts of the storage that the roles share.
pub struct Storage {
    /// The object store with the blocks.
    pub store: Arc<dyn ObjectStore>,
    /// The list of blocks.
    pub catalog: Arc<Catalog>,
    /// Reads the blocks of a tenant into the catalog.
    pub poller: Arc<Poller>,
    /// The disk cache, or the folder of a local store.
    pub(super) files: LocalFiles,
    /// True if the process has a scheduler, which needs the views of all tenants.
    keeps_views: bool,
}

/// Opens the store and lists its tenants. Their blocks are read when they are needed. Errors:
/// `Unavailable` if the store does not answer; `Invalid` if its directory refuses writes, or if
/// the overrides file has lost its ingestion rules.
pub async fn open(shared: &ProcessContext) -> Result<Storage> {
    let settings = &shared.settings.storage.trace.store;
    let store =
        skein_store::open(settings, &Access::default(), StoreMetrics::new(&shared.registry)?)
            .await?;
    skein_store::corruption::register(&shared.registry)?;
    let disk_cache = disk_cache(shared)?;
    let cached = disk_cache.clone().map(|cache| {
        Arc::new(CachedStore::new(store.clone(), cache, settings.store_name(), never_changes))
    });
    let store = cached.clone().map_or(store, |cached| cached as Arc<dyn ObjectStore>);
    let catalog = Catalog::new(CatalogMetrics::new(&shared.registry)?).with_disk_cache(disk_cache);
    let only_tenant = (!shared.settings.multitenancy_enabled).then(TenantId::single);
    let segment_cache_bytes = MemoryBudgets::of(&shared.settings).caches_bytes / 32 * 4;
    let catalog =
        Arc::new(catalog.serving_only(only_tenant).with_segment_cache_bytes(segment_cache_bytes));
    let (is_in_cluster, keeps_views) = match shared.settings.mode()? {
        Mode::Single => (false, true),
        Mode::Cluster(roles) => (true, roles.scheduler),
    };
    let poller = Poller::new(store.clone(), catalog.clone(), settings)
        .screening(skein_compact::ids::READER)
        .in_cluster(is_in_cluster)
        .without_scheduler(shared.settings.compactor.disabled);
    // A relative path leads to another folder if the server is started elsewhere.
    let folder = std::path::absolute(&settings.local.path).ok();
    let folder = folder.filter(|_| settings.backend == Backend::Local);
    let files = LocalFiles::new(cached, folder.clone());
    let bucket_check = BucketCheck::start(&shared.settings, store.clone());
    let listing = try_join(poller.list_tenants(), files.catch_up());
    let (listed, rules_check) =
        join(listing, rules_marker::check(&shared.overrides, &*store)).await;
    if let Some(folder) = &folder {
        // This comes first, since it also explains why the directory could not be listed.
        let tenants = listed.iter().flat_map(|(tenants, ())| tenants);
        let served = Vec::from_iter(tenants.filter(|tenant| catalog.serves(tenant)));
        check_local_store(&shared.settings, folder, &served)?;
    }
    let (tenants, ()) = listed?;
    rules_check?;
    if let Some(check) = bucket_check {
        check.report(&shared.settings).await;
    }
    tracing::info!(
        folder = folder.as_ref().map(|folder| tracing::field::display(folder.display())),
        tenants = tenants.len(),
        "storage opened"
    );
    // In a cluster, only the elected scheduler does this.
    if !is_in_cluster {
        let witness = Witness::in_wal(&shared.settings.storage.trace.wal.path).of_store(settings);
        restore_receipts(&*store, &witness).await;
    }
    files.remove_unfinished(tenants.iter().filter(|tenant| catalog.serves(tenant)));
    let is_multitenant = shared.settings.multitenancy_enabled;
    // Not awaited, since the folders of a large bucket take some seconds to list.
    tokio::spawn({
        let store = store.clone();
        async move {
            if !is_multitenant {
                warn_of_other_tenants(&*store, &tenants).await;
            }
            warn_of_misplaced_blocks(&*store).await;
        }
    });
    Ok(Storage { store, catalog, poller: Arc::new(poller), files, keeps_views })
}

/// Warns about tenants whose blocks no query reaches. Without `multitenancy_enabled`, queries read
/// only the blocks of [`SINGLE_TENANT`]. Other tenants may come from a Tempo that had this setting,
/// if only its blocks were taken over.
async fn warn_of_other_tenants(store: &dyn ObjectStore, tenants: &[TenantId]) {
    let mut others: Vec<&TenantId> =
        tenants.iter().filter(|tenant| tenant.as_str() != SINGLE_TENANT).collect();
    // A folder such as `overrides/` is no tenant. The folders after the first few count unseen.
    let unseen = others.len().saturating_sub(OTHER_FOLDERS_MAX);
    others.truncate(OTHER_FOLDERS_MAX);
    let mut with_blocks = Vec::new();
    for tenant in others {
        if has_blocks(store, &tenant_path(tenant)).await.unwrap_or(false) {
            with_blocks.push(tenant);
        }
    }
    let Some(first) = with_blocks.first() else { return };
    tracing::warn!(
        tenants = with_blocks.len() + unseen,
        first = first.as_str(),
        "the object store has blocks of tenants that cannot be queried because \
         multitenancy_enabled is false; they are neither compacted nor deleted"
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
    /// Reads the erased traces, for a process with an ingester.
    pub(super) async fn erasure_filter(&self, shared: &ProcessContext) -> Arc<ErasureFilter> {
        let interval = shared.settings.storage.trace.store.poll_interval();
        ErasureFilter::open(self.store.clone(), interval).await
    }

    /// Starts to forget the blocks that this process no longer needs to know.
    pub fn spawn_polling(&self) -> Task {
        let (poller, keeps_views) = (self.poller.clone(), self.keeps_views);
        Task::spawn_watching("polling", &tokio::runtime::Handle::current(), |stop| async move {
            poller.keep_tidy(keeps_views, stop).await;
            Ok(())
        })
    }
}
