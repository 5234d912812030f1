//! The files on this machine that no listing of the store shows, and that may have copies of deleted
//! traces: the disk cache, and the unfinished files of a store in a local folder.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::try_join;
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    deletions::{DELETIONS_FOLDER, list_done, list_open},
    kept::KEPT_FOLDER,
    manifest::{CATALOG_FOLDER, catalog_path},
    meta::is_own_object,
};
use skein_ingest::log::owner::CLUSTER_FOLDER;
use skein_store::{CachedStore, DurableLocal};

/// A write whose file has not changed for this long has died.
const WRITE_MAX: Duration = Duration::from_secs(60);
/// The name of the file that lists the finished deletions of which the disk cache is clean.
const NOTE_NAME: &str = "deletions";

/// The disk cache, or the folder of a local store.
#[derive(Debug, Clone)]
pub(super) struct LocalFiles {
    cache: Option<Arc<CachedStore>>,
    folder: Option<PathBuf>,
    uptime: Stopwatch,
}

impl LocalFiles {
    pub(super) fn new(cache: Option<Arc<CachedStore>>, folder: Option<PathBuf>) -> Self {
        Self { cache, folder, uptime: Stopwatch::start() }
    }

    /// Removes the files that crashed processes were writing more than a day ago. This blocks.
    pub(super) fn remove_unfinished<'a>(&self, tenants: impl Iterator<Item = &'a TenantId>) {
        if let Some(folder) = &self.folder {
            visit_own_folders(folder, tenants, DurableLocal::remove_unfinished_files);
        }
    }

    /// Removes the objects of `tenant` from the disk cache, and the files that crashed processes were
    /// writing. Errors: `Unavailable` if a cached object stays.
    pub(super) async fn forget(&self, tenant: &TenantId) -> Result<()> {
        if let Some(folder) = self.folder.clone() {
            let (age, tenant) = (WRITE_MAX.min(self.uptime.elapsed()), tenant.clone());
            let removing = tokio::task::spawn_blocking(move || {
                visit_own_folders(&folder, [&tenant].into_iter(), |folder, is_own| {
                    DurableLocal::remove_unfinished_files_older(folder, age, is_own);
                });
            });
            removing.await.map_err(|e| Error::internal("removing files").with_source(e))?;
        }
        match &self.cache {
            Some(cache) => cache.erase(cached_folders(tenant).into()).await,
            None => Ok(()),
        }
    }

    /// Removes the tenants from the disk cache that have had a deletion since the last start. This
    /// process may have been down when it was to forget them. Cost: two listings, unless the cache is
    /// empty. Errors: those of the store, and of [`forget`](Self::forget).
    pub(super) async fn catch_up(&self) -> Result<()> {
        let Some(cache) = self.cache.as_ref().filter(|cache| !cache.is_empty()) else {
            return Ok(());
        };
        // The others may have been told to forget an open request already, so it counts too.
        let (open, done) = match try_join(list_open(&**cache), list_done(&**cache)).await {
            Err(error) if error.kind() == ErrorKind::StoreDenied => return Ok(()),
            listed => listed?,
        };
        let sums = done.iter().map(|(tenant, ids)| {
            let sum = ids.iter().fold(0u128, |sum, id| sum.wrapping_add(id.0.as_u128()));
            (tenant, format!("{tenant} {sum:032x}"))
        });
        let lines: BTreeMap<&TenantId, String> = sums.collect();
        let path = cache.note_path(NOTE_NAME);
        let noted = std::fs::read_to_string(&path).unwrap_or_default();
        let changed = lines.iter().filter(|(_, line)| !noted.lines().any(|it| it == *line));
        let tenants = changed.map(|(tenant, _)| *tenant).chain(open.keys());
        let folders: Vec<String> = tenants.flat_map(cached_folders).collect();
        if !folders.is_empty() {
            cache.erase(folders).await?;
            // Without the note, the next start only removes the same tenants again.
            drop(std::fs::write(path, Vec::from_iter(lines.into_values()).join("\n")));
        }
        Ok(())
    }
}

/// Returns the folders of the store whose objects the disk cache may have for a tenant.
fn cached_folders(tenant: &TenantId) -> [String; 2] {
    [tenant.to_string(), catalog_path("periods", tenant).to_string()]
}

/// Calls `visit` with each folder that Skein writes to, and with a test for the paths of its objects.
fn visit_own_folders<'a>(
    folder: &Path,
    tenants: impl Iterator<Item = &'a TenantId>,
    visit: impl Fn(&Path, &dyn Fn(&str) -> bool),
) {
    for tenant in tenants {
        visit(&folder.join(tenant.as_str()), &|path| is_own_object(tenant, path));
    }
    for own in [CLUSTER_FOLDER, CATALOG_FOLDER, DELETIONS_FOLDER, KEPT_FOLDER] {
        visit(&folder.join(own), &|_| true);
    }
}
