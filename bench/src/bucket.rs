//! A bucket of the S3 protocol that is as slow as one on the network. It holds a copy of a folder
//! of blocks in memory, so a server can write to it without changing the folder.

use std::{collections::HashMap, path::Path as FilePath, sync::Arc};

use axum::{
    body::Body,
    extract::{Query, Request, State},
    http::{HeaderMap, Method, Response, StatusCode, header},
    serve::ListenerExt,
};
use futures::{StreamExt, TryStreamExt};
use object_store::{
    Error as StoreError, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt,
    local::LocalFileSystem, memory::InMemory, path::Path,
};
use skein_base::error::{Error, Result};
use skein_store::{
    chain::RequestLog,
    slow::{Delay, Faults, SlowStore},
};

const NAME: &str = "traces";
/// The most objects in one answer to a listing. S3 has the same limit.
const PAGE_OBJECTS: usize = 1000;

/// A running server.
pub(super) struct Bucket {
    address: std::net::SocketAddr,
    store: Arc<SlowStore>,
}

impl Bucket {
    /// Copies `folder` and serves it on a free port of localhost, until the runtime ends.
    pub(super) async fn serve(folder: &FilePath, delay: Delay, faults: Faults) -> Result<Self> {
        let store = SlowStore::new(copy(folder).await?, delay);
        store.set_faults(faults);
        let store = Arc::new(store);
        let doing = |e| Error::unavailable("serving the slow store").with_source(e);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.map_err(doing)?;
        let address = listener.local_addr().map_err(doing)?;
        // Without this, the system delays the end of an answer by up to 40 ms.
        let listener = listener.tap_io(|connection| drop(connection.set_nodelay(true)));
        let router = axum::Router::new().fallback(answer).with_state(store.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        Ok(Self { address, store })
    }

    /// Returns the requests so far.
    pub(super) fn log(&self) -> &RequestLog {
        self.store.log()
    }

    /// Returns the keys of `storage.trace` for a server that keeps its blocks in this bucket.
    pub(super) fn settings(&self) -> String {
        format!(
            "backend: s3, s3: {{bucket: {NAME}, endpoint: '{}', insecure: true, forcepathstyle: true, \
             region: us-east-1, access_key: bench, secret_key: bench}}",
            self.address
        )
    }
}

async fn copy(folder: &FilePath) -> Result<Arc<InMemory>> {
    let doing = || format!("reading {}", folder.display());
    let files = LocalFileSystem::new_with_prefix(folder)
        .map_err(|e| Error::invalid(doing()).with_source(e))?;
    let copy = Arc::new(InMemory::new());
    let copied = files.list(None).try_for_each_concurrent(8, |file| {
        let (files, copy) = (&files, &copy);
        async move {
            let bytes = files.get(&file.location).await?.bytes().await?;
            copy.put(&file.location, bytes.into()).await.map(drop)
        }
    });
    copied.await.map_err(|e| Error::from(e).context(doing()))?;
    Ok(copy)
}

async fn answer(State(store): State<Arc<SlowStore>>, request: Request) -> Response<Body> {
    let (head, body) = request.into_parts();
    let key = head.uri.path().trim_start_matches('/').split_once('/').map_or("", |(_, key)| key);
    let (Ok(key), Ok(Query(query))) =
        (Path::from_url_path(key), Query::<HashMap<String, String>>::try_from_uri(&head.uri))
    else {
        return refusal(StatusCode::BAD_REQUEST, "InvalidArgument");
    };
    let answered = match (&head.method, key.as_ref().is_empty()) {
        (&Method::GET, true) => list(&store, &query).await,
        (&Method::GET | &Method::HEAD, false) => {
            get(&store, &key, &head.headers, head.method == Method::HEAD).await
        }
        // An upload in parts is refused, so the client sends the object whole.
        (&Method::PUT, false) if query.is_empty() => {
            match axum::body::to_bytes(body, usize::MAX).await {
                Ok(bytes) => store.put(&key, bytes.into()).await.map(|_| written()),
                Err(_) => return refusal(StatusCode::BAD_REQUEST, "IncompleteBody"),
            }
        }
        (&Method::DELETE, false) if query.is_empty() => {
            store.delete(&key).await.map(|()| text(StatusCode::NO_CONTENT, String::new()))
        }
        (&Method::POST, true) if query.contains_key("delete") => {
            match axum::body::to_bytes(body, usize::MAX).await {
                Ok(bytes) => delete(&store, &String::from_utf8_lossy(&bytes)).await,
                Err(_) => return refusal(StatusCode::BAD_REQUEST, "IncompleteBody"),
            }
        }
        _ => return refusal(StatusCode::BAD_REQUEST, "NotImplemented"),
    };
    answered.unwrap_or_else(|error| match error {
        StoreError::NotFound { .. } => refusal(StatusCode::NOT_FOUND, "NoSuchKey"),
        _ => refusal(StatusCode::SERVICE_UNAVAILABLE, "SlowDown"),
    })
}

type Answer = object_store::Result<Response<Body>>;

fn text(status: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    response
}

fn refusal(status: StatusCode, code: &str) -> Response<Body> {
    text(status, format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>"))
}

fn written() -> Response<Body> {
    let mut response = text(StatusCode::OK, String::new());
    response.headers_mut().insert(header::ETAG, header::HeaderValue::from_static("\"written\""));
    response
}

fn escaped(key: &str) -> String {
    key.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

async fn list(store: &SlowStore, query: &HashMap<String, String>) -> Answer {
    let parse = |name: &str| query.get(name).and_then(|key| Path::parse(key).ok());
    let prefix = parse("prefix").filter(|prefix| !prefix.as_ref().is_empty());
    let (objects, folders) = if query.contains_key("delimiter") {
        let found = store.list_with_delimiter(prefix.as_ref()).await?;
        (found.objects, found.common_prefixes)
    } else {
        let start = parse("continuation-token").or_else(|| parse("start-after"));
        let objects = match &start {
            Some(start) => store.list_with_offset(prefix.as_ref(), start),
            None => store.list(prefix.as_ref()),
        };
        (objects.take(PAGE_OBJECTS + 1).try_collect::<Vec<ObjectMeta>>().await?, Vec::new())
    };
    let mut xml = String::from("<ListBucketResult>");
    for object in objects.iter().take(PAGE_OBJECTS) {
        xml += &format!(
            "<Contents><Key>{}</Key><LastModified>{}</LastModified><ETag>{}</ETag><Size>{}</Size></Contents>",
            escaped(object.location.as_ref()),
            object.last_modified.to_rfc3339(),
            object.e_tag.as_deref().unwrap_or_default(),
            object.size
        );
    }
    for folder in &folders {
        xml += &format!(
            "<CommonPrefixes><Prefix>{}/</Prefix></CommonPrefixes>",
            escaped(folder.as_ref())
        );
    }
    if objects.len() > PAGE_OBJECTS {
        let last = escaped(objects[PAGE_OBJECTS - 1].location.as_ref());
        xml += &format!(
            "<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>"
        );
    }
    Ok(text(StatusCode::OK, xml + "</ListBucketResult>"))
}

async fn get(store: &SlowStore, key: &Path, headers: &HeaderMap, head: bool) -> Answer {
    let range = headers.get(header::RANGE).and_then(|range| parse_range(range.to_str().ok()?));
    let is_part = range.is_some();
    let result = store.get_opts(key, GetOptions { range, head, ..Default::default() }).await?;
    let mut response = Response::builder()
        .header(header::ETAG, result.meta.e_tag.as_deref().unwrap_or("\"0\""))
        .header(header::LAST_MODIFIED, result.meta.last_modified.to_rfc2822())
        .header(header::CONTENT_LENGTH, result.range.end - result.range.start);
    if is_part {
        let (start, end) = (result.range.start, result.range.end.saturating_sub(1));
        response = response
            .status(StatusCode::PARTIAL_CONTENT)
            .header(header::CONTENT_RANGE, format!("bytes {start}-{end}/{}", result.meta.size));
    }
    let body = if head { Body::empty() } else { Body::from_stream(result.into_stream()) };
    response.body(body).map_err(|e| StoreError::Generic { store: "bench", source: e.into() })
}

fn parse_range(text: &str) -> Option<GetRange> {
    let (start, end) = text.strip_prefix("bytes=")?.split_once('-')?;
    Some(match (start, end) {
        ("", last) => GetRange::Suffix(last.parse().ok()?),
        (start, "") => GetRange::Offset(start.parse().ok()?),
        (start, end) => GetRange::Bounded(start.parse().ok()?..end.parse::<u64>().ok()? + 1),
    })
}

/// Deletes the keys that an XML text names.
async fn delete(store: &SlowStore, xml: &str) -> Answer {
    let mut deleted = String::from("<DeleteResult>");
    for part in xml.split("<Key>").skip(1) {
        let key = part.split("</Key>").next().unwrap_or_default();
        let name = key.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&");
        match store.delete(&Path::parse(name)?).await {
            Ok(()) | Err(StoreError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        deleted += &format!("<Deleted><Key>{key}</Key></Deleted>");
    }
    Ok(text(StatusCode::OK, deleted + "</DeleteResult>"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use futures::future::join_all;
    use skein_store::{Access, StorageSettings, StoreMetrics};

    use super::*;

    /// Returns a bucket with objects, and a client of this program.
    async fn open(objects: usize, delay: Delay) -> (Bucket, Arc<dyn ObjectStore>, StoreMetrics) {
        let folder = tempfile::tempdir().unwrap();
        for number in 0..objects {
            let block = folder.path().join("tenant").join(format!("block-{number:05}"));
            std::fs::create_dir_all(&block).unwrap();
            std::fs::write(block.join("data"), format!("the data of {number:05}")).unwrap();
        }
        let bucket = Bucket::serve(folder.path(), delay, Faults::default()).await.unwrap();
        let mut settings =
            StorageSettings { backend: skein_store::Backend::S3, ..Default::default() };
        settings.s3.bucket = NAME.into();
        settings.s3.endpoint = bucket.address.to_string();
        settings.s3.region = "us-east-1".into();
        settings.s3.insecure = true;
        settings.s3.access_key = "bench".into();
        settings.s3.secret_key = skein_store::Secret::new("bench");
        let metrics = StoreMetrics::new(&prometheus::Registry::new()).unwrap();
        let client =
            skein_store::open(&settings, &Access::default(), metrics.clone()).await.unwrap();
        (bucket, client, metrics)
    }

    fn path(number: usize) -> Path {
        Path::from(format!("tenant/block-{number:05}/data"))
    }

    fn at_once() -> Delay {
        Delay::Time { latency: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: 0 }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn it_answers_as_a_bucket_does() {
        let (bucket, client, _) = open(2500, at_once()).await;
        assert_eq!(client.list(None).try_collect::<Vec<_>>().await.unwrap().len(), 2500);
        assert_eq!(bucket.log().take().requests, 3, "pages of a thousand");
        let tail: Vec<ObjectMeta> =
            client.list_with_offset(None, &path(2400)).try_collect().await.unwrap();
        assert_eq!((tail.len(), &tail[0].location), (99, &path(2401)));
        let folders = client.list_with_delimiter(None).await.unwrap().common_prefixes;
        assert_eq!(folders, [Path::from("tenant")]);
        assert_eq!(client.get_range(&path(7), 4..8).await.unwrap(), "data");
        assert_eq!(client.head(&path(7)).await.unwrap().size, 17);
        let large = Path::from("tenant/a&b");
        client.put(&large, vec![7; 20 << 20].into()).await.unwrap();
        assert_eq!(client.get(&large).await.unwrap().bytes().await.unwrap().len(), 20 << 20);
        client.delete(&large).await.unwrap();
        assert!(matches!(client.get(&large).await, Err(StoreError::NotFound { .. })));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn refused_and_hanging_requests_delay_nothing_for_long() {
        let (bucket, client, metrics) = open(1000, at_once()).await;
        let hang = Duration::from_secs(5);
        bucket.store.set_faults(Faults { refused: 0.05, hanging: 0.01, hang });
        let reads = async {
            for start in (0..1000).step_by(50) {
                let reads = (start..start + 50).map(|number| {
                    let client = &client;
                    async move { client.get(&path(number)).await?.bytes().await }
                });
                for (read, number) in join_all(reads).await.into_iter().zip(start..) {
                    assert_eq!(read.unwrap(), format!("the data of {number:05}"));
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), reads).await.expect("no read hangs");
        assert!((1..60).contains(&metrics.hedges()), "{}", metrics.hedges());
        let requests = bucket.log().take().requests;
        assert!((1020..1200).contains(&requests), "{requests}");
    }
}
