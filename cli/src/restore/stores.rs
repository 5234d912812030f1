//! Opens the store and the backup of a restore.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use object_store::{ObjectStore, memory::InMemory};
use prometheus::Registry;
use skein_base::error::{Error, Result};
use skein_config::{flags, settings::TraceStorageSection};
use skein_spans::BlockId;
use skein_store::{Access, Backend, StorageSettings, StoreMetrics};

use crate::storage::{is_directory, open_store, settings_of};

/// An open backup.
pub(super) struct Backup {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) name: String,
}

/// Returns the place of a store, in the form that `--from` takes.
pub(super) fn name_of(settings: &StorageSettings) -> String {
    let (scheme, bucket, prefix) = match settings.backend {
        Backend::Local => {
            let path = Path::new(&settings.local.path);
            let whole = path.canonicalize().or_else(|_| std::path::absolute(path));
            return whole.as_deref().unwrap_or(path).display().to_string();
        }
        Backend::S3 => ("s3", &settings.s3.bucket, &settings.s3.prefix),
        Backend::Gcs => ("gs", &settings.gcs.bucket_name, &settings.gcs.prefix),
        Backend::Azure => ("az", &settings.azure.container_name, &settings.azure.prefix),
    };
    format!("{scheme}://{bucket}/{}", prefix.trim_matches('/')).trim_end_matches('/').to_owned()
}

async fn open(settings: &StorageSettings) -> Result<Arc<dyn ObjectStore>> {
    skein_store::open(settings, &Access::default(), StoreMetrics::new(&Registry::new())?).await
}

/// Opens the backup, if the arguments name one. Errors: `NotFound` for a missing directory, `Invalid`
/// for the store itself, and those of the store.
pub(super) async fn open_backup(
    from: Option<&str>,
    config: Option<&Path>,
    server: &TraceStorageSection,
) -> Result<Option<Backup>> {
    let settings = match (from, config) {
        (Some(from), _) => settings_of("--from", from, &server.store)?,
        (None, Some(file)) => {
            let own = [format!("-config.file={}", file.display()), "-config.expand-env".to_owned()];
            let flags = flags::parse(&own).map_err(Error::invalid)?;
            skein_config::load_without_tenants(&flags)?.settings.storage.trace.store
        }
        (None, None) => return Ok(None),
    };
    let (name, is_local) = (name_of(&settings), settings.backend == Backend::Local);
    // Opening a store would create its directory.
    if is_local && !is_directory(Path::new(&settings.local.path))? {
        return Err(Error::not_found(format!(
            "the backup {name} is not a directory; unpack an archive first"
        )));
    }
    if name == name_of(&server.store)
        && (is_local || settings.store_name() == server.store.store_name())
    {
        return Err(Error::invalid(format!(
            "the backup {name} is the store itself; omit --from to restore its expired blocks"
        )));
    }
    Ok(Some(Backup { store: open(&settings).await?, name }))
}

/// Opens the store. If it `may_create` a missing directory, it does so only if it `acts`. Errors:
/// `NotFound` for a missing directory, `Invalid` for a wrong user, and those of the store.
pub(super) async fn open_target(
    trace: &TraceStorageSection,
    may_create: bool,
    acts: bool,
) -> Result<Arc<dyn ObjectStore>> {
    if acts {
        check_owner(&trace.store)?;
    }
    let directory = PathBuf::from(name_of(&trace.store));
    let is_new = trace.store.backend == Backend::Local && !is_directory(&directory)?;
    match is_new && may_create {
        true if acts => open(&trace.store).await,
        true => Ok(Arc::new(InMemory::new())),
        false => open_store(trace, &Registry::new()).await,
    }
}

/// Refuses to write into the directory of another user, whose server could not delete the new files.
/// Errors: `Invalid`.
pub(super) fn check_owner(settings: &StorageSettings) -> Result<()> {
    #[cfg(target_os = "linux")]
    if settings.backend == Backend::Local {
        use std::os::unix::fs::MetadataExt;
        let directory = PathBuf::from(name_of(settings));
        let owner = directory.ancestors().find_map(|path| fs::metadata(path).ok());
        if let (Some(owner), Ok(process)) = (owner.map(|it| it.uid()), fs::metadata("/proc/self"))
            && process.uid() == 0
            && owner != 0
        {
            return Err(Error::invalid(format!(
                "{} belongs to user {owner}, who could not change the files that root writes; run this command with sudo -u '#{owner}'",
                directory.display()
            )));
        }
    }
    Ok(())
}

/// Returns the error for a source without blocks. If a store is nearby, names it.
pub(super) fn nothing_found(name: &str) -> Error {
    let children = |path: &Path| -> Vec<PathBuf> {
        fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
    };
    let is_block = |path: &PathBuf| {
        path.file_name().is_some_and(|it| BlockId::parse(&it.to_string_lossy()).is_ok())
    };
    let is_store =
        |path: &PathBuf| children(path).iter().any(|it| children(it).iter().any(is_block));
    let directory = PathBuf::from(name);
    let has_blocks = is_block(&directory) || children(&directory).iter().any(is_block);
    let above = directory.ancestors().skip(1).take(2).filter(|_| has_blocks).map(Path::to_owned);
    let advice = match children(&directory).into_iter().chain(above).find(is_store) {
        Some(store) => format!("Did you mean {}?", store.display()),
        None => "A store has one directory per tenant, with one directory per block".to_owned(),
    };
    Error::not_found(format!("nothing was restored: {name} has no blocks. {advice}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_bucket_has_the_endpoint_of_the_server() {
        let mut server = StorageSettings::default();
        (server.s3.endpoint, server.s3.prefix) = ("minio:9000".into(), "live".into());
        let backup = settings_of("--from", "s3://copy/daily/2026/", &server).unwrap();
        assert_eq!(backup.store_name(), "s3|minio:9000|copy|daily/2026");
        for name in ["s3://copy", "gs://copy/a", "az://copy/a/b"] {
            assert_eq!(name_of(&settings_of("--from", name, &server).unwrap()), name);
        }
        for wrong in ["", "s3://", "ftp://copy"] {
            assert!(settings_of("--from", wrong, &server).is_err(), "{wrong}");
        }
    }
}
