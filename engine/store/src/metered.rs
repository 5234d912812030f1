//! Counts requests to an object store: their number and time by operation and status, and their
//! bytes. For a store on the network, it also decides which ranges of an object share a request.

use std::{fmt, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, RenameOptions, Result, UploadPart, coalesce_ranges, path::Path,
};
use prometheus::{HistogramVec, IntCounter, Registry, core::Collector};
use skein_base::{
    clock::Stopwatch,
    error,
    metrics::{Register, exponential_buckets},
    store_reads,
};

/// Ranges with at most this gap between them are read with one request, since reading 128 KiB more
/// takes only a few milliseconds. Ranges that are farther apart have requests of their own, which
/// are sent at the same time.
const GAP_BYTES_MAX: u64 = 128 << 10;
/// The most bytes of a range that one request reads. Longer ranges are read in pieces, so that the
/// time limit of a request does not limit the size of a block.
const READ_BYTES_MAX: u64 = 8 << 20;
/// How many pieces of one range are read at the same time.
const READS_AT_ONCE: usize = 4;

/// The status of a request whose caller left before the answer.
const ABANDONED: &str = "499";

/// The counters of a [`MeteredStore`]. Clones share them.
#[derive(Debug, Clone)]
pub struct StoreMetrics {
    request_seconds: HistogramVec,
    read_bytes: IntCounter,
    written_bytes: IntCounter,
    hedges: IntCounter,
    refused_retries: IntCounter,
}

impl StoreMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> error::Result<Self> {
        Ok(Self {
            request_seconds: registry.histograms(
                "tempodb_backend_request_duration_seconds",
                "Duration of object store requests, in seconds",
                &exponential_buckets(0.005, 4., 6),
                &["operation", "status_code"],
            )?,
            read_bytes: registry
                .counter("skein_store_read_bytes_total", "Bytes read from the object store")?,
            written_bytes: registry
                .counter("skein_store_written_bytes_total", "Bytes written to the object store")?,
            hedges: registry.counter(
                "tempodb_backend_hedged_roundtrips_total",
                "Hedged object store reads, sent because the first request was slow",
            )?,
            refused_retries: registry.counter(
                "skein_store_refused_retries_total",
                "Failed requests that were not retried because the retry budget was exhausted",
            )?,
        })
    }

    /// Returns the number of requests of one operation, with any status: `GET`, `HEAD`, `LIST`,
    /// `PUT`, `POST`, `DELETE`, `COPY` or `RENAME`.
    pub fn requests(&self, operation: &str) -> u64 {
        let is_operation = |metric: &&prometheus::proto::Metric| {
            metric
                .get_label()
                .iter()
                .any(|label| label.name() == "operation" && label.value() == operation)
        };
        let families = self.request_seconds.collect();
        families
            .iter()
            .flat_map(|family| family.get_metric())
            .filter(is_operation)
            .map(|m| m.get_histogram().get_sample_count())
            .sum()
    }

    /// Returns the bytes read so far.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.get()
    }

    /// Returns the bytes written so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.get()
    }

    /// Returns the number of reads that were sent again.
    pub fn hedges(&self) -> u64 {
        self.hedges.get()
    }

    pub(super) fn hedged(&self) {
        self.hedges.inc();
    }

    pub(super) fn refused_retry(&self) {
        self.refused_retries.inc();
    }

    /// Runs a request, and counts it with its time and status.
    pub(super) async fn count<T>(
        &self,
        operation: &'static str,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let counted = self.start(operation);
        let result = request.await;
        counted.answer(&result, "200");
        result
    }

    /// Counts bytes that the store has accepted.
    pub(super) fn wrote(&self, bytes: usize) {
        self.written_bytes.inc_by(bytes as u64);
    }

    fn start(&self, operation: &'static str) -> Request {
        Request {
            seconds: self.request_seconds.clone(),
            operation,
            watch: Stopwatch::start(),
            answered: false,
        }
    }
}

/// A running request. If it is dropped without an answer, it counts as abandoned.
struct Request {
    seconds: HistogramVec,
    operation: &'static str,
    watch: Stopwatch,
    answered: bool,
}

impl Request {
    fn answer<T>(mut self, result: &Result<T>, success: &'static str) {
        self.answered = true;
        self.observe(status_code(result, success));
    }

    fn observe(&self, status: &str) {
        self.seconds.with_label_values(&[self.operation, status]).observe(self.watch.seconds());
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if !self.answered {
            self.observe(ABANDONED);
        }
    }
}

/// Returns the HTTP status for a result. Results of a local store get the same codes.
fn status_code<T>(result: &Result<T>, success: &'static str) -> &'static str {
    match result {
        Ok(_) => success,
        Err(Error::NotModified { .. }) => "304",
        Err(Error::InvalidPath { .. }) => "400",
        Err(Error::Unauthenticated { .. }) => "401",
        Err(Error::PermissionDenied { .. }) => "403",
        Err(Error::NotFound { .. }) => "404",
        Err(Error::AlreadyExists { .. }) => "409",
        Err(Error::Precondition { .. }) => "412",
        Err(Error::NotImplemented { .. } | Error::NotSupported { .. }) => "501",
        Err(_) => "500",
    }
}

/// Counts every request to the store below it. A listing counts as one request, however many pages
/// it has.
#[derive(Debug)]
pub struct MeteredStore {
    inner: Arc<dyn ObjectStore>,
    metrics: StoreMetrics,
    /// True for local files, where one call reads any set of ranges. False for a store on the
    /// network, where ranges that are far apart need requests of their own.
    ranges_at_once: bool,
}

impl MeteredStore {
    /// Wraps a store on the network. Ranges of one object that are near each other are read with
    /// one request, and each request counts.
    pub fn remote(inner: Arc<dyn ObjectStore>, metrics: StoreMetrics) -> Self {
        Self { inner, metrics, ranges_at_once: false }
    }

    /// Reads a range. If the range is longer than [`READ_BYTES_MAX`], several requests read it in
    /// pieces.
    async fn get_long_range(&self, location: &Path, range: Range<u64>) -> Result<Bytes> {
        if range.end.saturating_sub(range.start) <= READ_BYTES_MAX {
            return self.get_range(location, range).await;
        }
        let starts = (range.start..range.end).step_by(READ_BYTES_MAX as usize);
        let pieces = starts
            .map(|start| self.get_range(location, start..range.end.min(start + READ_BYTES_MAX)));
        let whole = Vec::with_capacity((range.end - range.start) as usize);
        let append = |mut whole: Vec<u8>, piece: Bytes| async move {
            whole.extend_from_slice(&piece);
            Ok(whole)
        };
        futures::stream::iter(pieces)
            .buffered(READS_AT_ONCE)
            .try_fold(whole, append)
            .await
            .map(Bytes::from)
    }

    /// Wraps a store that reads any set of ranges at once and does not read the gaps, such as local
    /// files.
    pub fn local(inner: Arc<dyn ObjectStore>, metrics: StoreMetrics) -> Self {
        Self { inner, metrics, ranges_at_once: true }
    }
}

impl fmt::Display for MeteredStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

#[async_trait]
impl ObjectStore for MeteredStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        opts: PutOptions,
    ) -> Result<PutResult> {
        let bytes = payload.content_length() as u64;
        let request = self.metrics.start("PUT");
        let result = self.inner.put_opts(location, payload, opts).await;
        request.answer(&result, "200");
        if result.is_ok() {
            self.metrics.written_bytes.inc_by(bytes);
        }
        result
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let request = self.metrics.start("POST");
        let result = self.inner.put_multipart_opts(location, opts).await;
        request.answer(&result, "200");
        Ok(Box::new(MeteredUpload { inner: result?, metrics: self.metrics.clone() }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let head = options.head;
        let success = if options.range.is_some() { "206" } else { "200" };
        let request = self.metrics.start(if head { "HEAD" } else { "GET" });
        let result = self.inner.get_opts(location, options).await;
        request.answer(&result, success);
        let body = result.as_ref().ok().filter(|_| !head);
        store_reads::record(body.map_or(0, |it| it.range.end - it.range.start));
        let mut result = result?;
        if !head {
            let read_bytes = self.metrics.read_bytes.clone();
            result.payload = match result.payload {
                GetResultPayload::Stream(stream) => GetResultPayload::Stream(
                    stream.inspect_ok(move |bytes| read_bytes.inc_by(bytes.len() as u64)).boxed(),
                ),
                file => {
                    read_bytes.inc_by(result.range.end - result.range.start);
                    file
                }
            };
        }
        Ok(result)
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        if !self.ranges_at_once {
            return coalesce_ranges(
                ranges,
                |range| self.get_long_range(location, range),
                GAP_BYTES_MAX,
            )
            .await;
        }
        let request = self.metrics.start("GET");
        let result = self.inner.get_ranges(location, ranges).await;
        request.answer(&result, "206");
        let result = result?;
        let bytes: u64 = result.iter().map(|bytes| bytes.len() as u64).sum();
        self.metrics.read_bytes.inc_by(bytes);
        store_reads::record(bytes);
        Ok(result)
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let metrics = self.metrics.clone();
        self.inner
            .delete_stream(locations)
            .inspect(move |result| metrics.start("DELETE").answer(result, "204"))
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        metered_list(self.inner.list(prefix), self.metrics.start("LIST"))
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        metered_list(self.inner.list_with_offset(prefix, offset), self.metrics.start("LIST"))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let request = self.metrics.start("LIST");
        let result = self.inner.list_with_delimiter(prefix).await;
        request.answer(&result, "200");
        result
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let request = self.metrics.start("COPY");
        let result = self.inner.copy_opts(from, to, options).await;
        request.answer(&result, "200");
        result
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        let request = self.metrics.start("RENAME");
        let result = self.inner.rename_opts(from, to, options).await;
        request.answer(&result, "200");
        result
    }
}

/// Ends `request` at the end of the listing or at its first error.
fn metered_list(
    stream: BoxStream<'static, Result<ObjectMeta>>,
    request: Request,
) -> BoxStream<'static, Result<ObjectMeta>> {
    futures::stream::unfold((stream, Some(request)), |(mut stream, mut request)| async move {
        let item = stream.next().await;
        match (&item, request.take()) {
            (Some(Ok(_)), pending) => request = pending,
            (Some(failed), Some(pending)) => pending.answer(failed, "200"),
            (None, Some(pending)) => pending.answer(&Ok(()), "200"),
            (_, None) => {}
        }
        item.map(|item| (item, (stream, request)))
    })
    .boxed()
}

#[derive(Debug)]
struct MeteredUpload {
    inner: Box<dyn MultipartUpload>,
    metrics: StoreMetrics,
}

#[async_trait]
impl MultipartUpload for MeteredUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (bytes, metrics) = (data.content_length() as u64, self.metrics.clone());
        let part = self.inner.put_part(data);
        Box::pin(async move {
            let request = metrics.start("PUT");
            let result = part.await;
            request.answer(&result, "200");
            if result.is_ok() {
                metrics.written_bytes.inc_by(bytes);
            }
            result
        })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let request = self.metrics.start("POST");
        let result = self.inner.complete().await;
        request.answer(&result, "200");
        result
    }

    async fn abort(&mut self) -> Result<()> {
        let request = self.metrics.start("DELETE");
        let result = self.inner.abort().await;
        request.answer(&result, "204");
        result
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::memory::InMemory;

    use super::*;

    fn metered() -> (MeteredStore, StoreMetrics, Registry) {
        let registry = Registry::new();
        let metrics = StoreMetrics::new(&registry).unwrap();
        (MeteredStore::remote(Arc::new(InMemory::new()), metrics.clone()), metrics, registry)
    }

    #[tokio::test]
    async fn requests_and_bytes_are_counted() {
        let (store, metrics, registry) = metered();
        let path = Path::from("t/x");
        store.put(&path, PutPayload::from_static(b"0123456789")).await.unwrap();
        store.get_range(&path, 2..5).await.unwrap();
        store.get(&path).await.unwrap().bytes().await.unwrap();
        store.head(&path).await.unwrap();
        store.get(&Path::from("t/y")).await.unwrap_err();
        assert_eq!(store.list(None).try_collect::<Vec<_>>().await.unwrap().len(), 1);
        store.delete(&path).await.unwrap();

        let counts =
            ["PUT", "GET", "HEAD", "LIST", "DELETE"].map(|operation| metrics.requests(operation));
        assert_eq!(counts, [1, 3, 1, 1, 1]);
        assert_eq!((metrics.read_bytes(), metrics.written_bytes()), (13, 10));
        let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        assert!(text.contains(r#"tempodb_backend_request_duration_seconds_count{operation="GET",status_code="404"} 1"#), "{text}");
        assert!(text.contains(r#"tempodb_backend_request_duration_seconds_count{operation="GET",status_code="206"} 1"#), "{text}");
    }

    #[tokio::test]
    async fn each_group_of_near_ranges_is_one_request() {
        let (store, metrics, _) = metered();
        let path = Path::from("x");
        let far = 3 * GAP_BYTES_MAX;
        store.put(&path, vec![7u8; far as usize].into()).await.unwrap();
        store.get_ranges(&path, &[0..10, 20..30, far - 10..far]).await.unwrap();
        assert_eq!((metrics.requests("GET"), metrics.read_bytes()), (2, 40));
    }

    #[tokio::test]
    async fn a_long_range_is_read_in_pieces() {
        let (store, metrics, _) = metered();
        let path = Path::from("x");
        let bytes: Bytes = (0..2 * READ_BYTES_MAX + 100).map(|at| (at % 251) as u8).collect();
        store.put(&path, bytes.clone().into()).await.unwrap();
        // The ranges are near each other, so they are read as one range. It is a little longer than
        // two pieces, so it takes three requests.
        let middle = READ_BYTES_MAX + 7;
        let read =
            store.get_ranges(&path, &[10..middle, middle + 5..bytes.len() as u64]).await.unwrap();
        assert_eq!(read, [bytes.slice(10..middle as usize), bytes.slice(middle as usize + 5..)]);
        assert_eq!((metrics.requests("GET"), metrics.read_bytes()), (3, bytes.len() as u64 - 10));
    }

    #[tokio::test]
    async fn an_upload_counts_its_parts() {
        let (store, metrics, _) = metered();
        let path = Path::from("x");
        let mut upload = store.put_multipart(&path).await.unwrap();
        upload.put_part(PutPayload::from_static(b"abc")).await.unwrap();
        upload.put_part(PutPayload::from_static(b"de")).await.unwrap();
        upload.complete().await.unwrap();
        assert_eq!(
            (metrics.requests("PUT"), metrics.requests("POST"), metrics.written_bytes()),
            (2, 2, 5)
        );
    }

    #[tokio::test]
    async fn an_abandoned_listing_has_a_status_of_its_own() {
        let (store, metrics, registry) = metered();
        store.put(&Path::from("x"), PutPayload::from_static(b"a")).await.unwrap();
        drop(store.list(None));
        assert_eq!(metrics.requests("LIST"), 1);
        let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        assert!(text.contains(r#"{operation="LIST",status_code="499"} 1"#), "{text}");
    }
}
