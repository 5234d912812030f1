#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use object_store::{ObjectStoreExt, memory::InMemory};
use parking_lot::Mutex;
use tokio::sync::{Barrier, Notify};

use super::*;

const PART: usize = 10;

/// A store in memory that accepts parts and records the requests.
#[derive(Debug, Default)]
struct Bucket {
    objects: InMemory,
    uploads: Mutex<BTreeMap<MultipartId, BTreeMap<usize, Bytes>>>,
    begun: AtomicUsize,
    /// How often each part was sent.
    sent: Mutex<BTreeMap<usize, usize>>,
    /// The parts that are refused, each with the number of refusals that are still to come.
    refused: Mutex<BTreeMap<usize, usize>>,
    knows_no_parts: bool,
    /// Answers parts only when this many are being sent.
    together: Option<Barrier>,
    under_way: AtomicUsize,
    under_way_most: AtomicUsize,
    /// True if no part is ever answered.
    is_stuck: bool,
    changed: Notify,
}

fn failure() -> Error {
    Error::Generic { store: "bucket", source: "injected failure".into() }
}

#[async_trait]
impl MultipartStore for Bucket {
    async fn create_multipart(&self, _path: &Path) -> Result<MultipartId> {
        if self.knows_no_parts {
            return Err(failure());
        }
        let id = self.begun.fetch_add(1, SeqCst).to_string();
        self.uploads.lock().insert(id.clone(), BTreeMap::new());
        Ok(id)
    }

    async fn put_part(
        &self,
        _path: &Path,
        id: &MultipartId,
        number: usize,
        data: PutPayload,
    ) -> Result<PartId> {
        *self.sent.lock().entry(number).or_default() += 1;
        self.under_way_most.fetch_max(self.under_way.fetch_add(1, SeqCst) + 1, SeqCst);
        self.changed.notify_one();
        if self.is_stuck {
            std::future::pending::<()>().await;
        }
        if let Some(together) = &self.together {
            together.wait().await;
        }
        self.under_way.fetch_sub(1, SeqCst);
        if let Some(times) = self.refused.lock().get_mut(&number).filter(|times| **times > 0) {
            *times -= 1;
            return Err(failure());
        }
        self.uploads.lock().get_mut(id).unwrap().insert(number, data.into());
        Ok(PartId { content_id: number.to_string() })
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        let uploaded = self.uploads.lock().remove(id).unwrap();
        let named: Vec<usize> = parts.iter().map(|part| part.content_id.parse().unwrap()).collect();
        assert_eq!(named, uploaded.keys().copied().collect::<Vec<_>>());
        self.objects.put(path, uploaded.into_values().collect()).await
    }

    async fn abort_multipart(&self, _path: &Path, id: &MultipartId) -> Result<()> {
        self.uploads.lock().remove(id).unwrap();
        self.changed.notify_one();
        Ok(())
    }
}

fn store(bucket: Bucket) -> (UploadingStore, Arc<Bucket>, StoreMetrics) {
    let bucket = Arc::new(bucket);
    let metrics = StoreMetrics::new(&prometheus::Registry::new()).unwrap();
    let mut store =
        UploadingStore::new(bucket.objects.clone(), bucket.objects.clone(), metrics.clone());
    store.parts = bucket.clone();
    (store.part_bytes, store.pause) = (PART, Duration::ZERO);
    (store, bucket, metrics)
}

fn text(bytes: usize) -> Bytes {
    (0..bytes).map(|at| at as u8).collect()
}

async fn read(store: &UploadingStore) -> Bytes {
    store.get(&Path::from("t/x")).await.unwrap().bytes().await.unwrap()
}

#[tokio::test]
async fn a_large_object_goes_up_in_parts_several_at_a_time() {
    // 75 bytes are 8 parts of up to 10 bytes. The bucket answers 4 parts together, when all 4 have
    // arrived.
    let (store, bucket, metrics) =
        store(Bucket { together: Some(Barrier::new(PARTS_AT_ONCE)), ..Default::default() });
    store.put(&Path::from("t/x"), text(75).into()).await.unwrap();
    assert_eq!(read(&store).await, text(75));
    assert_eq!(*bucket.sent.lock(), (0..8).map(|number| (number, 1)).collect::<BTreeMap<_, _>>());
    assert_eq!(
        bucket.under_way_most.load(SeqCst),
        PARTS_AT_ONCE,
        "more would need more memory and bandwidth at a time"
    );
    assert_eq!(
        (metrics.requests("POST"), metrics.requests("PUT"), metrics.written_bytes()),
        (2, 8, 75)
    );
}

#[tokio::test]
async fn a_small_object_is_one_request() {
    let (store, bucket, metrics) = store(Bucket::default());
    store.put(&Path::from("t/x"), text(PARTS_MIN * PART - 1).into()).await.unwrap();
    assert_eq!((read(&store).await.len(), bucket.begun.load(SeqCst)), (29, 0));
    assert_eq!(
        (metrics.requests("POST"), metrics.requests("PUT"), metrics.written_bytes()),
        (0, 1, 29)
    );
}

#[tokio::test]
async fn a_part_that_fails_is_sent_again_alone() {
    let (store, bucket, metrics) =
        store(Bucket { refused: Mutex::new([(1, 4), (3, 1)].into()), ..Default::default() });
    store.put(&Path::from("t/x"), text(40).into()).await.unwrap();
    assert_eq!(read(&store).await, text(40));
    assert_eq!(*bucket.sent.lock(), BTreeMap::from([(0, 1), (1, 5), (2, 1), (3, 2)]));
    assert_eq!(metrics.written_bytes(), 40);
}

#[tokio::test]
async fn an_upload_that_is_given_up_leaves_no_parts() {
    let (store, bucket, _) =
        store(Bucket { refused: Mutex::new([(2, 5)].into()), ..Default::default() });
    store.put(&Path::from("t/x"), text(40).into()).await.unwrap_err();
    assert!(bucket.uploads.lock().is_empty());
    assert!(store.head(&Path::from("t/x")).await.is_err());
    store.put(&Path::from("t/x"), text(40).into()).await.unwrap();
    assert_eq!((read(&store).await, bucket.begun.load(SeqCst)), (text(40), 2));
}

#[tokio::test]
async fn an_upload_that_nobody_waits_for_leaves_no_parts() {
    let (store, bucket, _) = store(Bucket { is_stuck: true, ..Default::default() });
    let upload = tokio::spawn(async move { store.put(&Path::from("t/x"), text(40).into()).await });
    bucket.changed.notified().await;
    assert_eq!(bucket.uploads.lock().len(), 1);
    upload.abort();
    upload.await.unwrap_err();
    while !bucket.uploads.lock().is_empty() {
        bucket.changed.notified().await;
    }
}

#[tokio::test]
async fn a_store_that_knows_no_parts_gets_the_object_whole() {
    let (store, _, metrics) = store(Bucket { knows_no_parts: true, ..Default::default() });
    store.put(&Path::from("t/x"), text(40).into()).await.unwrap();
    assert_eq!((read(&store).await, metrics.requests("PUT")), (text(40), 1));
}

#[test]
fn payloads_are_cut_at_the_same_length_wherever_their_pieces_end() {
    let lengths = |pieces: &[usize]| -> Vec<usize> {
        let payload: PutPayload = pieces.iter().map(|&length| text(length)).collect();
        cut(payload, PART).iter().map(PutPayload::content_length).collect()
    };
    assert_eq!(lengths(&[25]), [10, 10, 5]);
    assert_eq!(lengths(&[3, 7, 0, 15]), [10, 10, 5]);
    assert_eq!(lengths(&[20]), [10, 10]);
    assert_eq!(lengths(&[]), [0; 0]);
}
