//! The object store, in which blocks are kept. This crate knows only keys and bytes, and nothing
//! about blocks. Begin with [`open`].
//!
//! [`open`] creates a store from the settings. It is wrapped in other stores: [`MeteredStore`]
//! counts requests, [`UploadingStore`] writes large objects in parts, and [`DurableLocal`] keeps
//! the files of a local folder through a power failure.
//!
//! | module | owns |
//! |---|---|
//! | `s3`, `gcs`, `azure` | opening a store of each protocol |
//! | `aws_credentials`, `external_account` | credentials that `object_store` does not find itself |
//! | `renewal`, `http`, [`environment`] | renewing credentials, small requests, environment variables |
//! | `reloading` | reloading credentials when their file changes |
//! | `requests` | a second request if a read hangs, and a budget for retries |
//! | [`proxy`] | which requests go through the proxies of the environment |
//! | [`permissions`] | why a local directory refuses writes |
//! | `retries` | how often a failed request is repeated |
//! | `s3_deletes` | deleting in stores that lack `DeleteObjects` |
//! | `upload`, `metered`, `durable`, `cache` | the stores that wrap others |
//! | [`local_listing`] | listing a local directory that has unreadable entries |
//! | `page_cache` | reading a local file without another thread, if the kernel has it in memory |
//! | [`sigv4`] | signs requests to Amazon's other services |
//! | [`tokens`] | access tokens for the other services of Azure and Google Cloud |
//! | [`swap`] | small objects that several processes change |
//! | [`checksum`], [`corruption`] | JSON objects with a checksum; the counter of corrupt objects |

mod aws_credentials;
mod azure;
mod cache;
pub mod checksum;
mod connections;
pub mod corruption;
mod durable;
pub mod environment;
mod external_account;
mod gcs;
mod http;
pub mod local_listing;
mod metered;
mod page_cache;
pub mod permissions;
pub mod proxy;
mod reloading;
mod renewal;
mod requests;
mod retries;
mod s3;
mod s3_deletes;
mod settings;
pub mod sigv4;
pub mod swap;
pub mod tokens;
mod upload;

use std::{sync::Arc, time::Duration};

pub use cache::{CacheMetrics, CachedStore, DiskCache, Uncached, free_bytes};
pub use durable::DurableLocal;
use environment::Environment;
pub use metered::{MeteredStore, StoreMetrics};
use object_store::{
    ClientOptions, ObjectStore, multipart::MultipartStore, path::Path, prefix::PrefixStore,
};
use requests::Connector;
pub use settings::{
    AzureSettings, Backend, DiskCacheSettings, GcsSettings, LocalSettings, MemoryCacheSettings,
    S3EncryptionSettings, S3Settings, Secret, StorageSettings,
};
use skein_base::error::{Error, Result};
pub use upload::UploadingStore;

/// The time limit of one request that reads, including its answer. If a long answer breaks off,
/// only the rest of it is requested again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit of one request that writes. It has only a few megabytes, but many requests may
/// share a slow link.
const PART_TIMEOUT: Duration = Duration::from_secs(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The environment variables and time limits with which a store is opened.
#[derive(Debug, Clone)]
pub struct Access {
    /// The variables that are searched for credentials and endpoints which the settings leave out.
    pub environment: Environment,
    /// The time limit of one request that reads.
    pub request_timeout: Duration,
    /// The time limit of one request that writes an object or a part of a large one.
    pub part_timeout: Duration,
}

impl Default for Access {
    /// Returns the environment of this process, and time limits for slow links.
    fn default() -> Self {
        Self {
            environment: Environment::of_process(),
            request_timeout: REQUEST_TIMEOUT,
            part_timeout: PART_TIMEOUT,
        }
    }
}

/// Opens the store that `settings` describe and counts its requests in `metrics`. A local folder is
/// created if it does not exist. If the settings have no credentials, they are searched for in the
/// same places as by Tempo's clients. If neither the settings nor the endpoint name the region of
/// an S3 bucket, the store is asked for the region. A wrong bucket or credential is only noticed at
/// the first use. Errors: `Invalid` for settings that cannot work, `Unavailable` if the local
/// folder cannot be created.
pub async fn open(
    settings: &StorageSettings,
    access: &Access,
    metrics: StoreMetrics,
) -> Result<Arc<dyn ObjectStore>> {
    settings.validate_in(&access.environment)?;
    let connector = Connector::new(settings.hedging(), metrics.clone());
    Ok(match settings.backend {
        Backend::Local => Arc::new(MeteredStore::local(
            Arc::new(DurableLocal::open(&settings.local.path)?),
            metrics,
        )),
        Backend::S3 => {
            let (reads, writes, checksummed) = s3::open(&settings.s3, access, &connector).await?;
            let other = remote((reads.clone(), checksummed), &settings.s3.prefix, metrics.clone())?;
            Arc::new(
                remote((reads, writes), &settings.s3.prefix, metrics)?.or_with_checksums(other),
            )
        }
        Backend::Gcs => {
            let bucket = gcs::open(&settings.gcs, access, &connector)?;
            Arc::new(remote(bucket, &settings.gcs.prefix, metrics)?)
        }
        Backend::Azure => {
            let container = azure::open(&settings.azure, access, &connector)?;
            Arc::new(remote(container, &settings.azure.prefix, metrics)?)
        }
    })
}

/// Wraps a store on the network that was opened twice, for reading and for writing.
fn remote(
    (reads, writes): (impl ObjectStore, impl ObjectStore + MultipartStore),
    prefix: &str,
    metrics: StoreMetrics,
) -> Result<UploadingStore> {
    let prefix = Path::parse(prefix)
        .map_err(|e| Error::invalid(format!("storage prefix '{prefix}'")).with_source(e))?;
    Ok(if prefix.as_ref().is_empty() {
        UploadingStore::new(reads, writes, metrics)
    } else {
        UploadingStore::new(
            PrefixStore::new(reads, prefix.clone()),
            PrefixStore::new(writes, prefix),
            metrics,
        )
    })
}

fn client(allow_http: bool, skip_verify: bool) -> ClientOptions {
    ClientOptions::new()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_allow_http(allow_http)
        .with_allow_invalid_certificates(skip_verify)
}

/// Returns an endpoint as a URL. Adds a scheme if there is none, and removes slashes at the end.
fn endpoint_url(endpoint: &str, insecure: bool) -> String {
    let endpoint = endpoint.trim_end_matches('/');
    if endpoint.contains("://") {
        endpoint.to_owned()
    } else if insecure {
        format!("http://{endpoint}")
    } else {
        format!("https://{endpoint}")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::{ObjectStoreExt, PutPayload};

    use super::*;

    /// Opens a store without the variables of this process, because they may name real stores.
    async fn open_here(settings: &StorageSettings) -> Result<Arc<dyn ObjectStore>> {
        let access = Access { environment: Environment::default(), ..Access::default() };
        open(settings, &access, StoreMetrics::new(&prometheus::Registry::new()).unwrap()).await
    }

    #[tokio::test]
    async fn every_backend_opens_without_a_request() {
        let mut settings = StorageSettings { backend: Backend::S3, ..Default::default() };
        settings.s3.bucket = "traces".into();
        settings.s3.endpoint = "127.0.0.1:1".into();
        settings.s3.region = "somewhere".into();
        settings.s3.insecure = true;
        settings.s3.access_key = "key".into();
        settings.s3.secret_key = Secret::new("secret");
        settings.s3.prefix = "a/b".into();
        settings.s3.sse.encryption_key = Secret::new("01234567890123456789012345678901");
        for kind in ["", "SSE-S3", "SSE-KMS", "SSE-C"] {
            settings.s3.sse.kind = kind.into();
            open_here(&settings).await.unwrap();
        }
        settings.s3.sse.kind = "rot13".into();
        assert!(
            open_here(&settings).await.unwrap_err().message().contains("storage.trace.s3.sse.type")
        );

        settings.backend = Backend::Gcs;
        settings.gcs.bucket_name = "traces".into();
        settings.gcs.insecure = true;
        open_here(&settings).await.unwrap();

        settings.backend = Backend::Azure;
        settings.azure.container_name = "traces".into();
        settings.azure.storage_account_name = "acc".into();
        settings.azure.storage_account_key = Secret::new("c2VjcmV0");
        open_here(&settings).await.unwrap();
    }

    #[tokio::test]
    async fn a_local_folder_is_made_and_keeps_odd_tenant_names() {
        let folder = tempfile::tempdir().unwrap();
        let mut settings = StorageSettings::default();
        settings.local.path = folder.path().join("not/yet/there").to_string_lossy().into_owned();
        let store = open_here(&settings).await.unwrap();
        let path = Path::parse("a*b!'(c)/x").unwrap();
        store.put(&path, PutPayload::from_static(b"1")).await.unwrap();
        assert!(folder.path().join("not/yet/there/a*b!'(c)/x").is_file());
        assert_eq!(
            store.list_with_delimiter(None).await.unwrap().common_prefixes,
            [Path::parse("a*b!'(c)").unwrap()]
        );
    }
}
