//! A store that can only be read. A verifier reads it metered and without the disk cache, and a restore
//! reads a backup with its replicas.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use futures::{StreamExt, stream, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    path::Path,
};
use skein_base::tenant::TenantId;
use skein_catalog::{
    manifest::manifest_path,
    replicas::{manifest_replica_path, segment_replica_path},
    segment::segments_path,
};
use skein_spans::BlockId;
use skein_store::Uncached;

/// Most stores list this many objects per request.
const PAGE_OBJECTS: usize = 1_000;

/// Learns of the requests of a [`Verifier`](crate::verify::Verifier), which waits for each call. So it can
/// show progress, or keep a budget.
#[async_trait]
pub trait Meter: fmt::Debug + Send + Sync + 'static {
    /// Records one request that has returned `bytes`.
    async fn record(&self, bytes: u64);
}

/// Records nothing.
#[async_trait]
impl Meter for () {
    async fn record(&self, _: u64) {}
}

#[derive(Debug)]
pub(crate) struct ReadOnly {
    inner: Arc<dyn ObjectStore>,
    meter: Arc<dyn Meter>,
    backup_of: Option<TenantId>,
}

impl ReadOnly {
    pub(crate) fn new(inner: Arc<dyn ObjectStore>, meter: Arc<dyn Meter>) -> Self {
        Self { inner, meter, backup_of: None }
    }

    /// Opens the backup of a tenant. A manifest or index segment that it lacks is read from its
    /// [replica](skein_catalog::replicas): the backup commands of `41e73e2e` copy only those.
    pub(crate) fn backup(inner: Arc<dyn ObjectStore>, tenant: TenantId) -> Self {
        Self { inner, meter: Arc::new(()), backup_of: Some(tenant) }
    }
}

fn replica_of(tenant: &TenantId, path: &Path) -> Option<Path> {
    if *path == manifest_path(tenant) {
        return Some(manifest_replica_path(tenant));
    }
    let segment = BlockId::parse(path.filename()?).ok()?;
    path.prefix_matches(&segments_path(tenant)).then(|| segment_replica_path(tenant, segment))
}

impl fmt::Display for ReadOnly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

fn read_only() -> Error {
    Error::NotSupported { source: "verifying a store or restoring from it only reads".into() }
}

#[async_trait]
impl ObjectStore for ReadOnly {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        // Nothing waits for the reads of a backup, and a diagnosis streams whole data files.
        if let Some(tenant) = &self.backup_of {
            let found = self.inner.get_opts(location, options.clone()).await;
            return match (found, replica_of(tenant, location)) {
                (Err(Error::NotFound { .. }), Some(replica)) => {
                    self.inner.get_opts(&replica, options).await
                }
                (found, _) => found,
            };
        }
        let is_head = options.head;
        // Reading through the cache would verify the cache, and displace what queries need.
        let options = match options.extensions.get::<Uncached>() {
            Some(_) => options,
            None => Uncached::Bypass.apply(options),
        };
        // Receive the whole response before the meter waits, or the request would time out.
        let read = async {
            let found = self.inner.get_opts(location, options).await?;
            let (meta, range) = (found.meta.clone(), found.range.clone());
            let attributes = found.attributes.clone();
            let bytes = if is_head { Default::default() } else { found.bytes().await? };
            let count = bytes.len() as u64;
            let payload = GetResultPayload::Stream(stream::iter([Ok(bytes)]).boxed());
            Ok::<_, Error>((GetResult { payload, meta, range, attributes }, count))
        };
        let read = read.await;
        let bytes = read.as_ref().map_or(0, |(_, bytes)| *bytes);
        self.meter.record(bytes).await;
        read.map(|(found, _)| found)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let meter = self.meter.clone();
        let metered = move |(at, object): (usize, Result<ObjectMeta>)| {
            let meter = meter.clone();
            async move {
                if at.is_multiple_of(PAGE_OBJECTS) {
                    meter.record(0).await;
                }
                object
            }
        };
        self.inner.list(prefix).enumerate().then(metered).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let listed = self.inner.list_with_delimiter(prefix).await;
        let entries = listed.as_ref().map_or(0, |it| it.objects.len() + it.common_prefixes.len());
        for _ in 0..=entries / PAGE_OBJECTS {
            self.meter.record(0).await;
        }
        listed
    }

    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        Err(read_only())
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Err(read_only())
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        locations.map(|_| Err(read_only())).boxed()
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(read_only())
    }
}
