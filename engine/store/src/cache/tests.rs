#![allow(clippy::unwrap_used, clippy::single_range_in_vec_init)]
use std::io::{Read, Seek, SeekFrom, Write as _};

use futures::future::join_all;
use object_store::{ObjectStoreExt, memory::InMemory};

use super::*;
use crate::{MeteredStore, StoreMetrics};

/// A bucket that counts how often it was read.
struct Bucket {
    store: Arc<dyn ObjectStore>,
    metrics: StoreMetrics,
}

impl Bucket {
    fn new() -> Self {
        let metrics = StoreMetrics::new(&Registry::new()).unwrap();
        let store = MeteredStore::remote(Arc::new(InMemory::new()), metrics.clone());
        Self { store: Arc::new(store), metrics }
    }

    async fn with_objects(count: usize, bytes: usize) -> Self {
        let bucket = Self::new();
        for number in 0..count {
            bucket.store.put(&path(number), content(number, 0..bytes).into()).await.unwrap();
        }
        bucket
    }

    /// Returns a store like that of another process, with a cache in `folder`.
    fn cached(&self, folder: &FilePath, bytes_max: u64) -> CachedStore {
        let metrics = CacheMetrics::new(&Registry::new()).unwrap();
        let cache = DiskCache::open(folder, Some(bytes_max), metrics).unwrap();
        let never_changes = |path: &Path| path.filename() != Some("meta.json");
        CachedStore::new(self.store.clone(), cache, "bucket".into(), never_changes)
    }

    fn reads(&self) -> u64 {
        self.metrics.requests("GET")
    }
}

fn path(number: usize) -> Path {
    Path::from(format!("tenant/{}/data", uuid::Uuid::from_u128(number as u128)))
}

fn content(number: usize, range: Range<usize>) -> Bytes {
    range.map(|at| ((at * 31 + number * 7) % 251) as u8).collect()
}

fn folder_bytes(folder: &FilePath) -> u64 {
    fs::read_dir(folder).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum()
}

#[tokio::test]
async fn erasing_a_tenant_leaves_the_objects_of_others() {
    let (bucket, folder) = (Bucket::new(), tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 1 << 20);
    let other = Path::from(format!("other/{}/data", uuid::Uuid::from_u128(0)));
    for path in [&path(0), &path(1), &other] {
        store.put(path, "text".into()).await.unwrap();
    }
    store.erase(vec!["tenant".into()]).await.unwrap();
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    store.get(&other).await.unwrap();
    assert_eq!(bucket.reads(), 0);
}

#[tokio::test]
async fn repeated_reads_come_from_the_disk_also_after_a_restart() {
    let (bucket, folder) = (Bucket::with_objects(1, 10_000).await, tempfile::tempdir().unwrap());
    let ranges = [100..200, 5000..7000, 8000..8001];
    for round in 0..3 {
        let store = bucket.cached(folder.path(), 1 << 20);
        for _ in 0..2 {
            let read = store.get_ranges(&path(0), &ranges).await.unwrap();
            let expected =
                ranges.clone().map(|range| content(0, range.start as usize..range.end as usize));
            assert_eq!(read, expected);
            assert_eq!(
                store.get_range(&path(0), 9_000..10_000).await.unwrap(),
                content(0, 9_000..10_000)
            );
            store.cache.settle().await;
        }
        assert_eq!(bucket.reads(), 2, "round {round}");
        let metrics = &store.cache.files.metrics;
        assert_eq!((metrics.hits() + metrics.misses(), metrics.misses() > 0), (8, round == 0));
    }
}

#[tokio::test]
async fn whole_objects_are_cached_and_know_their_length() {
    let (bucket, folder) = (Bucket::with_objects(1, 300_000).await, tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 10 << 20);
    for _ in 0..2 {
        let result = store.get(&path(0)).await.unwrap();
        assert_eq!((result.meta.size, result.range.clone()), (300_000, 0..300_000));
        assert_eq!(result.bytes().await.unwrap(), content(0, 0..300_000));
        store.cache.settle().await;
    }
    let end = GetOptions { range: Some(GetRange::Suffix(10)), ..Default::default() };
    let end = store.get_opts(&path(0), end).await.unwrap().bytes().await.unwrap();
    assert_eq!(end, content(0, 299_990..300_000));
    assert_eq!(bucket.reads(), 1);
    assert!(store.get_range(&path(0), 300_001..300_002).await.is_err(), "as the store says");
}

#[tokio::test]
async fn a_folder_that_has_changed_after_all_is_read_again() {
    let (bucket, folder) = (Bucket::with_objects(2, 1_000).await, tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 1 << 20);
    let read = async |number: usize| {
        let bytes = store.get(&path(number)).await.unwrap().bytes().await.unwrap();
        store.cache.settle().await;
        bytes
    };
    assert_eq!((read(0).await, read(1).await), (content(0, 0..1_000), content(1, 0..1_000)));
    bucket.store.put(&path(0), content(5, 0..2_000).into()).await.unwrap();
    store.cache.remove_folder(uuid::Uuid::nil().to_string());
    store.cache.settle().await;
    assert_eq!((read(0).await, read(1).await), (content(5, 0..2_000), content(1, 0..1_000)));
    assert_eq!(bucket.reads(), 3, "the other folder stays in the cache");
}

#[tokio::test]
async fn objects_that_change_are_never_cached() {
    let (bucket, folder) = (Bucket::new(), tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 1 << 20);
    let meta = Path::from(format!("tenant/{}/meta.json", uuid::Uuid::nil()));
    for text in ["one", "two"] {
        store.put(&meta, text.into()).await.unwrap();
        store.cache.settle().await;
        assert_eq!(store.get(&meta).await.unwrap().bytes().await.unwrap(), text);
        assert_eq!(store.get_ranges(&meta, &[0..3]).await.unwrap(), [text]);
    }
    assert_eq!((bucket.reads(), folder_bytes(folder.path())), (4, 0));
}

#[tokio::test]
async fn written_objects_are_cached_until_they_change() {
    let (bucket, folder) = (Bucket::new(), tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 1 << 20);
    for text in ["first try", "second"] {
        store.put(&path(0), text.into()).await.unwrap();
        store.cache.settle().await;
        assert_eq!(store.get(&path(0)).await.unwrap().bytes().await.unwrap(), text);
    }
    assert_eq!(bucket.reads(), 0);
    store.delete(&path(0)).await.unwrap();
    store.cache.settle().await;
    assert!(matches!(store.get(&path(0)).await.unwrap_err(), object_store::Error::NotFound { .. }));
}

#[tokio::test]
async fn an_object_that_was_written_again_is_never_read_as_it_was() {
    let (bucket, folder) = (Bucket::new(), tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 1 << 20);
    for text in (0..50).map(|round: u32| round.to_string()) {
        store.put(&path(0), text.clone().into()).await.unwrap();
        assert_eq!(store.get(&path(0)).await.unwrap().bytes().await.unwrap(), text);
        store.cache.settle().await;
    }
}

#[tokio::test]
async fn bytes_that_fail_their_checksum_leave_the_cache() {
    let (bucket, folder) = (Bucket::new(), tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 1 << 20);
    let read = async || {
        let bytes = store.get(&path(0)).await.unwrap().bytes().await.unwrap();
        let check =
            |bytes: Bytes| if bytes == "good" { Ok(()) } else { Err(error::Error::data("bad")) };
        let result = crate::corruption::checked(&store, &path(0), None, bytes, check).await;
        store.cache.settle().await;
        result
    };
    bucket.store.put(&path(0), "evil".into()).await.unwrap();
    assert!(read().await.unwrap_err().message().contains(path(0).as_ref()));
    assert_eq!(folder_bytes(folder.path()), 0);

    // The bytes were corrupted on their way into the cache.
    store.get(&path(0)).await.unwrap();
    store.cache.settle().await;
    bucket.store.put(&path(0), "good".into()).await.unwrap();
    read().await.unwrap();
    assert_eq!(store.get(&path(0)).await.unwrap().bytes().await.unwrap(), "good");
}

#[tokio::test]
async fn a_corrupt_entry_is_read_again() {
    let (bucket, folder) = (Bucket::with_objects(1, 1000).await, tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 1 << 20);
    store.get_ranges(&path(0), &[0..1000]).await.unwrap();
    store.cache.settle().await;
    let name = folder.path().join(store.file_name(&path(0)).unwrap());
    for at in [3, 500] {
        let mut file = OpenOptions::new().read(true).write(true).open(&name).unwrap();
        let mut byte = [0];
        file.seek(SeekFrom::Start(at)).unwrap();
        file.read_exact(&mut byte).unwrap();
        file.seek(SeekFrom::Start(at)).unwrap();
        file.write_all(&[!byte[0]]).unwrap();
        let before = bucket.reads();
        for _ in 0..2 {
            let read = store.get_ranges(&path(0), &[0..1000]).await.unwrap();
            assert_eq!(read, [content(0, 0..1000)]);
            store.cache.settle().await;
        }
        assert_eq!(bucket.reads(), before + 1, "byte {at}");
    }
}

#[tokio::test]
async fn the_least_recently_used_objects_make_room() {
    let (bucket, folder) = (Bucket::with_objects(100, 10_000).await, tempfile::tempdir().unwrap());
    let bytes_max = 200_000;
    let store = bucket.cached(folder.path(), bytes_max);
    for number in 0..100 {
        for number in [0, number] {
            let read = store.get_ranges(&path(number), &[0..10_000]).await.unwrap();
            assert_eq!(read, [content(number, 0..10_000)]);
            store.cache.settle().await;
        }
        assert!(folder_bytes(folder.path()) <= bytes_max);
    }
    assert_eq!(bucket.reads(), 100, "the first object was used all the time");
    assert!(store.cache.files.metrics.evictions() > 50);
    assert!(folder_bytes(folder.path()) > bytes_max / 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_processes_share_a_folder() {
    let (bucket, folder) = (Bucket::with_objects(20, 50_000).await, tempfile::tempdir().unwrap());
    let bytes_max = 400_000;
    let stores = [(); 2].map(|()| Arc::new(bucket.cached(folder.path(), bytes_max)));
    stores[0].get_ranges(&path(0), &[0..100]).await.unwrap();
    stores[0].cache.settle().await;
    stores[1].get_ranges(&path(0), &[0..100]).await.unwrap();
    assert_eq!(bucket.reads(), 1, "what one has read the other finds");

    // Both read overlapping ranges of all objects, which are more than the cache can hold.
    let readers = stores.iter().enumerate().map(|(process, store)| {
        let store = store.clone();
        tokio::spawn(async move {
            for step in 0..2000 {
                let number = (step * 7 + process * 3) % 20;
                let start = (step * 997 + process * 501) % 40_000;
                let range = start..start + 1 + step * 13 % 9_000;
                let read = store
                    .get_ranges(&path(number), &[range.start as u64..range.end as u64])
                    .await
                    .unwrap();
                assert_eq!(read, [content(number, range)]);
            }
            store.cache.settle().await;
        })
    });
    for reader in join_all(readers).await {
        reader.unwrap();
    }
    let total = folder_bytes(folder.path());
    assert!(total <= bytes_max + bytes_max / 16, "{total}");

    let last = [41_000..41_100];
    stores[1].get_ranges(&path(1), &last).await.unwrap();
    stores[1].cache.settle().await;
    let reads = bucket.reads();
    stores[0].get_ranges(&path(1), &last).await.unwrap();
    assert_eq!(bucket.reads(), reads, "one still finds what the other has read");
}

#[tokio::test]
async fn a_disk_that_fails_fails_no_read() {
    let (bucket, folder) = (Bucket::with_objects(3, 100).await, tempfile::tempdir().unwrap());
    let path_of_cache = folder.path().join("cache");
    let store = bucket.cached(&path_of_cache, 1 << 20);
    fs::remove_dir(&path_of_cache).unwrap();
    fs::write(&path_of_cache, "no folder").unwrap();
    for number in 0..3 {
        let read = store.get_ranges(&path(number), &[0..100]).await.unwrap();
        assert_eq!(read, [content(number, 0..100)]);
        store.cache.settle().await;
    }
    assert_eq!(store.cache.files.metrics.failures.get(), 3);
    let metrics = CacheMetrics::new(&Registry::new()).unwrap();
    assert!(DiskCache::open(&path_of_cache, None, metrics.clone()).is_none(), "no folder");
    assert!(DiskCache::open(folder.path(), Some(0), metrics).is_none(), "switched off");
}

#[tokio::test]
async fn files_of_other_programs_are_not_evicted() {
    let folder = tempfile::tempdir().unwrap();
    let foreign = ["invoice.pdf", "dump.sql.20240101"].map(|name| folder.path().join(name));
    foreign.iter().for_each(|path| fs::write(path, vec![0; 100_000]).unwrap());
    let bucket = Bucket::with_objects(60, 2_000).await;
    let store = bucket.cached(folder.path(), 100_000);
    for number in 0..60 {
        store.get_range(&path(number), 0..2_000).await.unwrap();
        store.cache.settle().await;
    }
    assert!(store.cache.files.metrics.evictions.get() > 0);
    assert!(foreign.iter().all(|path| path.exists()));
}

#[tokio::test]
async fn an_index_segment_is_cached_and_erased_with_its_tenant() {
    let (bucket, folder) = (Bucket::new(), tempfile::tempdir().unwrap());
    let store = bucket.cached(folder.path(), 1 << 20);
    let segment = Path::from(format!("catalog/periods/a.b/{}", uuid::Uuid::from_u128(7)));
    store.put(&segment, content(0, 0..1000).into()).await.unwrap();
    store.erase(vec!["catalog/periods/other".into()]).await.unwrap();
    let found = store.get_ranges(&segment, &[10..20, 20..900, 5..15]).await.unwrap();
    assert_eq!(found, [10..20, 20..900, 5..15].map(|range| content(0, range)));
    assert_eq!(bucket.reads(), 0);
    store.erase(vec!["catalog/periods/a.b".into()]).await.unwrap();
    assert_eq!(folder_bytes(folder.path()), 0);
}
