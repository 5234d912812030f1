//! Tests views of a tenant that has a manifest, and whose folder may be too large for one page.

mod rules;

use super::*;
use crate::{
    manifest::{IndexSegment, RecentBlock, Totals, manifest_path},
    markers::{delete_marker, write_marker},
    ranges::Ranges,
    segment::{Blocks, IndexedBlock, SegmentWriter, segment_path},
};

/// A store, and the steps of an ingester and a scheduler.
struct Bucket {
    store: Arc<dyn ObjectStore>,
    manifest: Manifest,
}

impl Bucket {
    /// Makes a bucket in which the blocks 1 and 2 are indexed, and block 3 is marked.
    async fn new(is_large: bool) -> Self {
        let mut bucket = Self { store: Arc::new(InMemory::new()), manifest: Manifest::empty() };
        for number in 0..if is_large { 1000 } else { 0 } {
            bucket.put(&Path::from(format!("acme/notes/{number}")), "").await;
        }
        for number in 1..=3 {
            bucket.flush(number).await;
        }
        bucket.run_indexing(&[1, 2]).await;
        bucket.delete_markers().await;
        bucket
    }

    async fn put(&self, path: &Path, text: &'static str) {
        self.store.put(path, text.into()).await.unwrap();
    }

    async fn flush(&self, number: u128) {
        write_marker(&*self.store, &tenant(), id(number)).await.unwrap();
        write_meta(&*self.store, &block(number, 0, 10)).await.unwrap();
    }

    async fn run_indexing(&mut self, numbers: &[u128]) {
        let first = self.manifest.next_serial;
        self.manifest.next_serial += numbers.len() as u64;
        let entry = |(serial, &number)| IndexedBlock {
            serial,
            meta: Arc::new(block(number, 0, 10)),
            first_group: 0,
            times: Ranges::default(),
            longest_trace_nanos: 0,
            is_patch: false,
            in_rollup: false,
            counted_in: None,
            sampled_from: None,
        };
        let blocks: Vec<_> = (first..).zip(numbers).map(entry).map(Arc::new).collect();
        let totals = blocks.iter().map(|it| Totals::of(&it.meta));
        let mut segment = IndexSegment {
            id: BlockId::random(),
            last_arrival_unix_nano: blocks[0].meta.created_unix_nano,
            serials: Ranges::of(first..self.manifest.next_serial),
            totals: totals.fold(Totals::default(), Totals::plus),
            ..IndexSegment::default()
        };
        let mut writer = SegmentWriter::new(self.store.clone(), &tenant(), segment.id);
        segment.blocks = writer.append(&Blocks { blocks, ..Blocks::default() }.encode().unwrap());
        writer.finish(b"").await.unwrap();
        self.manifest.segments.push(Arc::new(segment));
        let recent = numbers.iter().map(|&it| RecentBlock { id: id(it), since_unix_nano: 0 });
        self.manifest.recent.extend(recent);
        self.swap().await;
    }

    async fn delete_markers(&mut self) {
        for recent in self.manifest.recent.drain(..) {
            delete_marker(&*self.store, &tenant(), recent.id).await.unwrap();
        }
        self.swap().await;
    }

    async fn swap(&mut self) {
        self.manifest.write = BlockId::random();
        let bytes = self.manifest.to_bytes().unwrap();
        self.store.put(&manifest_path(&tenant()), bytes.into()).await.unwrap();
    }

    async fn reader(&self) -> Poller {
        let poller = starting(self.store.clone());
        poller.refresh_if_old(&tenant()).await.unwrap();
        poller
    }
}

/// Checks the number of indexed blocks, which is None without a manifest, and the unindexed blocks.
#[track_caller]
fn check(poller: &Poller, indexed: Option<u64>, unindexed: &[u128]) {
    let found = poller
        .catalog
        .snapshot(&tenant())
        .manifest
        .as_ref()
        .map(|manifest| manifest.totals().blocks);
    let unindexed: Vec<BlockId> = unindexed.iter().map(|&number| id(number)).collect();
    assert_eq!((found, live(poller)), (indexed, unindexed));
}

#[tokio::test]
async fn a_block_is_unindexed_or_indexed_at_each_step() {
    for is_large in [false, true] {
        let mut bucket = Bucket::new(is_large).await;
        let (each_step, only_last) = (bucket.reader().await, bucket.reader().await);
        check(&each_step, Some(2), &[3]);
        bucket.flush(4).await;
        bucket.run_indexing(&[3]).await;
        each_step.refresh(&tenant()).await.unwrap();
        check(&each_step, Some(3), &[4]);
        check(&bucket.reader().await, Some(3), &[4]);
        bucket.delete_markers().await;
        for poller in [each_step, only_last] {
            poller.refresh(&tenant()).await.unwrap();
            check(&poller, Some(3), &[4]);
            assert_eq!(poller.known_blocks(&tenant()).await.unwrap().len(), 4);
        }
    }
}

#[tokio::test]
async fn a_directory_that_cannot_be_listed_fails_queries_only_if_its_block_may_be_live() {
    let directory = tempfile::tempdir().unwrap();
    let store = Arc::new(DurableLocal::open(directory.path()).unwrap());
    let mut bucket = Bucket { store, manifest: Manifest::empty() };
    bucket.flush(1).await;
    bucket.run_indexing(&[1]).await;
    bucket.delete_markers().await;
    // Block 2 is new, and block 3 is obsolete. Even root cannot open a link to itself.
    write_marker(&*bucket.store, &tenant(), id(2)).await.unwrap();
    for number in [2, 3] {
        let path = directory.path().join(format!("{}/{}", tenant(), id(number)));
        std::os::unix::fs::symlink(&path, &path).unwrap();
    }
    for (needs_listing, failing) in [(false, &[id(2)][..]), (true, &[id(2), id(3)])] {
        bucket.manifest.needs_listing = needs_listing;
        bucket.swap().await;
        let (reader, scheduler) = (bucket.reader().await, poller(bucket.store.clone()));
        scheduler.reconcile(&tenant()).await.unwrap();
        for poller in [&reader, &scheduler] {
            for _ in 0..2 {
                check(poller, Some(1), &[]);
                assert_eq!(poller.catalog.snapshot(&tenant()).corrupt_metas, failing);
                poller.refresh(&tenant()).await.unwrap();
            }
        }
        // A deletion must wait for both.
        assert_eq!(scheduler.catalog.unreadable().len(), 2);
    }
}

/// If the markers are listed long after the manifest was read, block 3 is in neither.
#[tokio::test]
async fn the_manifest_is_read_again_after_a_slow_listing_of_markers() {
    let mut bucket = Bucket::new(true).await;
    let store = Arc::new(FaultyStore::new(bucket.store.clone()));
    let (poller, tenant) =
        (Poller { together: Duration::ZERO, ..starting(store.clone()) }, tenant());
    poller.refresh(&tenant).await.unwrap();
    store.cut(|_| false);
    let scheduler = async {
        store.is_halfway().await;
        bucket.run_indexing(&[3]).await;
        bucket.delete_markers().await;
        store.resume();
    };
    tokio::join!(poller.refresh(&tenant), scheduler).0.unwrap();
    check(&poller, Some(3), &[]);
}

/// The listing misses the patch, and shows that block 3 is marked. The older manifest has neither.
#[tokio::test]
async fn the_manifest_is_read_again_if_a_new_block_was_merged_during_the_listing() {
    let mut bucket = Bucket::new(false).await;
    let store = Arc::new(FaultyStore::new(bucket.store.clone()));
    let (poller, tenant) = (starting(store.clone()), tenant());
    let patch = id(9).to_string();
    store.cut(move |path| path.as_ref().starts_with('@') || path.as_ref().contains(&patch));
    let scheduler = async {
        store.is_halfway().await;
        bucket.manifest.recent.push(RecentBlock { id: id(3), since_unix_nano: 0 });
        bucket.run_indexing(&[9]).await;
        write_meta(&*bucket.store, &block(9, 0, 10)).await.unwrap();
        mark_compacted(&*bucket.store, &block(3, 0, 10)).await.unwrap();
        for _ in 0..1_000 {
            store.resume();
            tokio::task::yield_now().await;
        }
    };
    tokio::join!(poller.refresh(&tenant), scheduler).0.unwrap();
    check(&poller, Some(3), &[]);
}

#[tokio::test]
async fn without_a_sound_manifest_all_blocks_are_listed() {
    for is_corrupt in [false, true] {
        let mut bucket = Bucket::new(true).await;
        let poller = bucket.reader().await;
        bucket.store.delete(&manifest_path(&tenant())).await.unwrap();
        if is_corrupt {
            bucket.put(&manifest_path(&tenant()), "{").await;
        }
        poller.refresh(&tenant()).await.unwrap();
        check(&poller, None, &[1, 2, 3]);
        assert_eq!(poller.unmarked_blocks(&tenant()).len(), 2);
        assert_eq!(poller.reconcile(&tenant()).await.unwrap().is_corrupt, is_corrupt);
        bucket.swap().await;
        poller.refresh(&tenant()).await.unwrap();
        check(&poller, Some(2), &[3]);
    }
}

#[tokio::test]
async fn a_missing_segment_makes_a_view_list_all_blocks() {
    let bucket = Bucket::new(true).await;
    let (poller, segment) = (bucket.reader().await, &bucket.manifest.segments[0]);
    bucket.store.delete(&segment_path(&tenant(), segment.id)).await.unwrap();
    assert_eq!(bucket.reader().await.known_blocks(&tenant()).await.unwrap().len(), 3);
    poller.catalog.segments(&bucket.store).blocks(&tenant(), segment).await.unwrap_err();
    poller.refresh_if_old(&tenant()).await.unwrap();
    check(&poller, None, &[1, 2, 3]);
    let reconciliation = poller.reconcile(&tenant()).await.unwrap();
    assert!(reconciliation.is_corrupt && reconciliation.manifest.is_some());
}

#[tokio::test]
async fn a_block_whose_marker_was_deleted_stays_until_it_is_indexed() {
    let mut bucket = Bucket::new(true).await;
    let poller = bucket.reader().await;
    delete_marker(&*bucket.store, &tenant(), id(3)).await.unwrap();
    for _ in 0..2 {
        poller.refresh(&tenant()).await.unwrap();
        check(&poller, Some(2), &[3]);
        assert_eq!(poller.unmarked_blocks(&tenant()).len(), 1);
    }
    bucket.run_indexing(&[3]).await;
    bucket.delete_markers().await;
    poller.refresh(&tenant()).await.unwrap();
    check(&poller, Some(3), &[]);
}

#[tokio::test]
async fn a_reconciliation_finds_the_blocks_that_an_old_version_wrote_or_merged() {
    let bucket = Bucket::new(true).await;
    let reconciled = async || {
        let poller = bucket.reader().await;
        poller.reconcile(&tenant()).await.unwrap();
        poller
    };
    write_meta(&*bucket.store, &block(4, 0, 10)).await.unwrap();
    check(&reconciled().await, Some(2), &[3, 4]);

    let merged = BlockMeta { replaces: vec![id(2), id(4)], ..block(5, 0, 10) };
    write_meta(&*bucket.store, &merged).await.unwrap();
    check(&reconciled().await, Some(2), &[3, 5]);
    mark_compacted(&*bucket.store, &block(2, 0, 10)).await.unwrap();
    let poller = reconciled().await;
    check(&poller, None, &[1, 3, 5]);
    let reconciliation = poller.reconcile(&tenant()).await.unwrap();
    assert_eq!((reconciliation.gone, reconciliation.is_corrupt), (vec![2], false));
}

#[tokio::test]
async fn an_unpublished_patch_is_neither_gone_nor_unfinished() {
    let mut bucket = Bucket::new(false).await;
    bucket.put(&object_path(&tenant(), id(9), DATA_NAME), "x").await;
    bucket.manifest.unpublished = Ranges::of([bucket.manifest.next_serial]);
    bucket.run_indexing(&[9]).await;
    let poller = bucket.reader().await;
    check(&poller, Some(3), &[3]);
    assert!(poller.catalog.snapshot(&tenant()).blocklist.unfinished().is_empty());
}

#[tokio::test]
async fn a_marker_counts_as_soon_as_its_block_has_a_meta() {
    let bucket = Bucket::new(true).await;
    write_marker(&*bucket.store, &tenant(), id(4)).await.unwrap();
    let poller = bucket.reader().await;
    check(&poller, Some(2), &[3]);
    bucket.flush(4).await;
    poller.refresh(&tenant()).await.unwrap();
    check(&poller, Some(2), &[3, 4]);
}

#[tokio::test]
async fn named_blocks_are_looked_up_once_and_an_idle_tenant_costs_nothing() {
    let bucket = Bucket::new(true).await;
    let store = Arc::new(SlowStore::new(bucket.store.clone(), Delay::Rounds));
    let (poller, tenant, named) = (starting(store.clone()), tenant(), [1, 3, 4, 77].map(id));
    poller.refresh_if_old(&tenant).await.unwrap();
    bucket.flush(4).await;
    poller.learn(&tenant, &named).await.unwrap();
    check(&poller, Some(2), &[3, 4]);
    assert_eq!(poller.catalog.snapshot(&tenant).named, [id(1), id(77)].into());
    let again = async {
        poller.refresh_if_old(&tenant).await.unwrap();
        poller.learn(&tenant, &named).await.unwrap();
        poller.tidy(false);
    };
    assert_eq!(store.during(again).await.1.requests, 0);
}

#[tokio::test]
async fn a_first_view_costs_the_same_with_many_segments_and_is_shared() {
    for is_large in [false, true] {
        let mut requests = Vec::new();
        for segments in [1, 50] {
            let mut bucket = Bucket::new(is_large).await;
            for number in 10..10 + segments {
                bucket.flush(number).await;
                bucket.run_indexing(&[number]).await;
            }
            let store = Arc::new(SlowStore::new(bucket.store.clone(), Delay::Rounds));
            let (poller, tenant) = (starting(store.clone()), tenant());
            let queries = (0..segments).map(|_| poller.refresh_if_old(&tenant));
            let (results, traffic) = store.during(futures::future::try_join_all(queries)).await;
            results.unwrap();
            check(&poller, Some(2 + segments as u64), &[3]);
            requests.push(traffic.requests);
        }
        assert!(requests[0] == requests[1] && requests[0] <= 6, "{requests:?}");
    }
}
