//! Tests polls of a store whose blocks change.

#![allow(clippy::unwrap_used)]

mod manifests;

use object_store::{ObjectStoreExt, memory::InMemory, path::Path};
use skein_bucket::slow::{Delay, SlowStore};
use skein_spans::BlockId;
use skein_store::{DurableLocal, MeteredStore, StoreMetrics};
use skein_testkit::faults::FaultyStore;

use super::*;
use crate::{
    CatalogMetrics,
    checkpoint::Checkpoint,
    examples::{block, id, tenant},
    meta::{
        COMPACTED_META_NAME, DATA_NAME, META_NAME, NO_COMPACTION_NAME, mark_compacted, object_path,
        write_meta,
    },
};

pub(super) fn poller(store: Arc<dyn ObjectStore>) -> Poller {
    poller_with(store, &StorageSettings::default())
}

fn poller_with(store: Arc<dyn ObjectStore>, settings: &StorageSettings) -> Poller {
    let catalog = Catalog::new(CatalogMetrics::new(&prometheus::Registry::new()).unwrap());
    Poller::new(store, Arc::new(catalog), settings)
}

fn live(poller: &Poller) -> Vec<BlockId> {
    let mut ids: Vec<_> =
        poller.catalog.snapshot(&tenant()).blocklist.live().iter().map(|block| block.id).collect();
    ids.sort();
    ids
}

async fn check_all_states(store: Arc<dyn ObjectStore>) {
    write_meta(&*store, &block(1, 0, 10)).await.unwrap();
    // An unfinished block: data, but no meta.
    store.put(&object_path(&tenant(), id(2), DATA_NAME), "x".into()).await.unwrap();
    write_meta(&*store, &block(3, 0, 10)).await.unwrap();
    mark_compacted(&*store, &block(3, 0, 10)).await.unwrap();
    // A block whose marking was interrupted: both metas.
    write_meta(&*store, &block(4, 0, 10)).await.unwrap();
    mark_compacted(&*store, &block(4, 0, 10)).await.unwrap();
    write_meta(&*store, &block(4, 0, 10)).await.unwrap();
    // A block that is replaced but not marked.
    write_meta(&*store, &block(5, 0, 10)).await.unwrap();
    let mut merged = block(6, 0, 10);
    merged.replaces = vec![id(5)];
    write_meta(&*store, &merged).await.unwrap();
    // A corrupt meta.
    store.put(&object_path(&tenant(), id(7), META_NAME), "{".into()).await.unwrap();
    // Paths that are not blocks.
    for path in [
        "tempo_cluster_seed.json",
        "acme/index.json.gz",
        "acme/not-a-block/meta.json",
        "overrides/acme/overrides.json",
    ] {
        store.put(&Path::from(path), "{}".into()).await.unwrap();
    }

    let poller = poller(store);
    let report = poller.poll_once().await.unwrap();
    assert_eq!(report, PollReport { tenants: 2, failed_tenants: vec![], unreadable_blocks: 1 });
    assert_eq!(live(&poller), [id(1), id(6)]);
    let list = &poller.catalog.snapshot(&tenant()).blocklist;
    assert_eq!(list.unfinished().iter().map(|block| block.id).collect::<Vec<_>>(), [id(2)]);
    assert_eq!(list.compacted().iter().map(|block| block.meta.id).collect::<Vec<_>>(), [id(3)]);
    assert_eq!(list.superseded().iter().map(|block| block.id).collect::<Vec<_>>(), [id(4), id(5)]);
    assert_eq!(poller.catalog.tenants(), [tenant()]);
    assert_eq!(poller.catalog.metrics.poll_errors(&tenant()), 1);
}

#[tokio::test]
async fn every_state_of_a_folder_is_recognised() {
    check_all_states(Arc::new(InMemory::new())).await;
    let folder = tempfile::tempdir().unwrap();
    check_all_states(Arc::new(DurableLocal::open(folder.path()).unwrap())).await;
}

#[tokio::test]
async fn a_rollback_does_not_need_a_block_whose_mark_is_unreadable() {
    let store = Arc::new(InMemory::new());
    write_meta(&*store, &block(1, 0, 10)).await.unwrap();
    for (number, name) in [(2, META_NAME), (3, COMPACTED_META_NAME)] {
        store.put(&object_path(&tenant(), id(number), name), "{".into()).await.unwrap();
    }
    let poller = poller(store);
    poller.reconcile(&tenant()).await.unwrap();
    let checkpoint = Checkpoint::of(&poller.catalog.snapshot(&tenant()), 0);
    assert_eq!([1, 2, 3].map(|it| checkpoint.needs_block(id(it))), [true, true, false]);
}

#[tokio::test]
async fn a_second_poll_reads_only_new_metas() {
    let metrics = StoreMetrics::new(&prometheus::Registry::new()).unwrap();
    let store: Arc<dyn ObjectStore> =
        Arc::new(MeteredStore::remote(Arc::new(InMemory::new()), metrics.clone()));
    for number in 1..=3 {
        write_meta(&*store, &block(number, 0, 10)).await.unwrap();
    }
    store.put(&object_path(&tenant(), id(9), META_NAME), "{".into()).await.unwrap();
    let poller = poller(store.clone());
    poller.poll_once().await.unwrap();
    let version = poller.catalog.snapshot(&tenant()).version;
    // Each poll asks for the manifest, and lists tenants, markers, the folder and the deletions. The
    // unreadable meta is read a second time, to find out whether it is one of ours. Only the first
    // poll asks for the replica of the manifest.
    assert_eq!((metrics.requests("GET"), metrics.requests("LIST")), (7, 4));

    poller.poll_once().await.unwrap();
    assert_eq!((metrics.requests("GET"), metrics.requests("LIST")), (8, 8));
    assert_eq!(
        poller.catalog.snapshot(&tenant()).version,
        version,
        "nothing new, so the same list"
    );
    assert_eq!(poller.catalog.metrics.poll_errors(&tenant()), 1, "a damaged meta is reported once");

    write_meta(&*store, &block(4, 0, 10)).await.unwrap();
    mark_compacted(&*store, &block(1, 0, 10)).await.unwrap();
    store.delete(&object_path(&tenant(), id(2), META_NAME)).await.unwrap();
    poller.poll_once().await.unwrap();
    assert_eq!((metrics.requests("GET"), live(&poller)), (10, vec![id(3), id(4)]));
}

/// Returns the poller of a process that starts on `store`.
fn starting(store: Arc<dyn ObjectStore>) -> Poller {
    let settings = StorageSettings { backend: Backend::S3, ..Default::default() };
    Poller { interval: Duration::from_secs(3600), ..poller_with(store, &settings) }
}

#[tokio::test]
async fn a_thousand_blocks_beside_an_old_index_cost_one_request_each() {
    let inner = Arc::new(InMemory::new());
    let add = async |number: u128| {
        for name in [DATA_NAME, "index", "bloom-0"] {
            inner.put(&object_path(&tenant(), id(number), name), "x".into()).await.unwrap();
        }
        write_meta(&*inner, &block(number, 0, 10)).await.unwrap();
    };
    for number in 0..1000 {
        add(number).await;
    }
    inner.put(&Path::from("acme/metas.jsonl.zst"), "stale".into()).await.unwrap();
    // Now blocks are added, removed and replaced, and one meta is written again.
    for number in 1000..1020 {
        add(number).await;
    }
    mark_compacted(&*inner, &block(1, 0, 10)).await.unwrap();
    inner.delete(&object_path(&tenant(), id(2), META_NAME)).await.unwrap();
    let mut merged = block(2000, 0, 10);
    merged.replaces = vec![id(3), id(4)];
    write_meta(&*inner, &merged).await.unwrap();
    write_meta(&*inner, &block(5, 0, 77)).await.unwrap();

    let store = Arc::new(SlowStore::new(inner.clone(), Delay::Rounds));
    let second = starting(store.clone());
    let (report, traffic) = store.during(second.poll_once()).await;
    assert_eq!(report.unwrap().unreadable_blocks, 0);
    assert!(traffic.requests < 1045, "{traffic:?}");

    // A process without an index must find the same blocks. Of the first 1000, four are not live
    // any more: block 1 was marked as compacted, block 2 has lost its meta, and blocks 3 and 4 were
    // replaced. New are 20 blocks and the merged one. Block 5 now ends at second 77.
    inner.delete(&Path::from("acme/metas.jsonl.zst")).await.unwrap();
    let third = starting(inner.clone());
    third.poll_once().await.unwrap();
    let list = |poller: &Poller| poller.catalog.snapshot(&tenant()).blocklist.clone();
    assert_eq!(list(&second), list(&third));
    assert_eq!(list(&second).live().len(), 1000 - 4 + 20 + 1);
    assert_eq!(list(&second).live()[0].max_end_unix_nano, 77_000_000_000);
}

#[tokio::test]
async fn a_failed_poll_changes_nothing() {
    let store = Arc::new(FaultyStore::new(Arc::new(InMemory::new())));
    write_meta(&*store, &block(1, 0, 10)).await.unwrap();
    let poller = poller(store.clone());
    poller.poll_once().await.unwrap();
    store.fail_after(-1);
    poller.poll_once().await.unwrap_err();
    poller.poll_tenant(&tenant()).await.unwrap_err();
    assert_eq!(live(&poller), [id(1)]);
    assert_eq!(poller.catalog.metrics.poll_errors(&tenant()), 1);
}

#[tokio::test]
async fn a_tenant_whose_blocks_are_gone_is_forgotten() {
    let store = Arc::new(InMemory::new());
    write_meta(&*store, &block(1, 0, 10)).await.unwrap();
    let poller = poller(store.clone());
    poller.poll_once().await.unwrap();
    store.delete(&object_path(&tenant(), id(1), META_NAME)).await.unwrap();
    poller.poll_once().await.unwrap();
    assert!(poller.catalog.tenants().is_empty());
}

#[tokio::test]
async fn a_process_that_keeps_no_views_forgets_them() {
    let store = Arc::new(InMemory::new());
    write_meta(&*store, &block(1, 0, 10)).await.unwrap();
    let poller = Poller { recent_block_age: Duration::ZERO, ..poller(store) };
    poller.refresh_if_old(&tenant()).await.unwrap();
    poller.tidy(true);
    assert_eq!(live(&poller), [id(1)]);
    poller.tidy(false);
    assert!(poller.catalog.tenants().is_empty());
    poller.refresh_if_old(&tenant()).await.unwrap();
    assert_eq!(live(&poller), [id(1)]);
}

#[tokio::test]
async fn only_a_single_process_keeps_an_old_view_when_the_store_fails() {
    for is_in_cluster in [false, true] {
        let inner = Arc::new(InMemory::new());
        let store = Arc::new(FaultyStore::new(inner));
        let poller = Poller { interval: Duration::ZERO, is_in_cluster, ..poller(store.clone()) };
        poller.refresh_if_old(&tenant()).await.unwrap();
        store.fail_after(-1);
        assert_eq!(poller.refresh_if_old(&tenant()).await.is_err(), is_in_cluster);
    }
}

/// After a long pause, blocks that were written meanwhile must be found before a query is
/// answered.
#[tokio::test]
async fn an_old_catalog_is_refreshed_and_a_new_one_is_not() {
    for (poll, expected) in [(Duration::ZERO, 2), (Duration::from_secs(3600), 1)] {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        write_meta(&*store, &block(1, 0, 10)).await.unwrap();
        let mut poller = self::poller(store.clone());
        poller.interval = poll;
        poller.refresh_if_old(&tenant()).await.unwrap();
        write_meta(&*store, &block(2, 0, 10)).await.unwrap();
        poller.refresh_if_old(&tenant()).await.unwrap();
        assert_eq!(live(&poller).len(), expected, "{poll:?}");
    }
}

#[tokio::test]
async fn changed_objects_and_marks_of_tempo_are_seen() {
    let store = Arc::new(InMemory::new());
    let put = async |name: &str, text: &'static str| {
        store.put(&object_path(&tenant(), id(1), name), text.into()).await.unwrap();
    };
    put(DATA_NAME, "old").await;
    write_meta(&*store, &block(1, 0, 10)).await.unwrap();
    let poller = poller(store.clone());
    let polled = async || {
        poller.poll_once().await.unwrap();
        let blocks = poller.catalog.snapshot(&tenant());
        let block = &blocks.blocklist.live()[0];
        (block.revision, block.no_compaction)
    };
    assert_eq!((polled().await, polled().await), ((0, false), (0, false)));
    put(NO_COMPACTION_NAME, "").await;
    assert_eq!((polled().await, polled().await), ((0, true), (0, true)));
    put(DATA_NAME, "new").await;
    assert_eq!((polled().await, polled().await), ((1, true), (1, true)));
    store.delete(&object_path(&tenant(), id(1), NO_COMPACTION_NAME)).await.unwrap();
    assert_eq!(polled().await, (1, false));
}

#[tokio::test]
async fn a_tenant_that_cannot_be_listed_fails_only_its_own_queries() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(DurableLocal::open(folder.path()).unwrap());
    let broken = TenantId::parse("broken").unwrap();
    write_meta(&*store, &block(1, 0, 10)).await.unwrap();
    write_meta(&*store, &BlockMeta { tenant: broken.clone(), ..block(2, 0, 10) }).await.unwrap();
    // A link to a name that is too long fails the whole listing.
    let obstacle = folder.path().join("broken/link");
    std::os::unix::fs::symlink("x".repeat(300), &obstacle).unwrap();
    let poller = poller(store);
    poller.refresh_if_old(&tenant()).await.unwrap();
    assert_eq!(live(&poller), [id(1)]);
    let error = poller.refresh_if_old(&broken).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);

    std::fs::remove_file(&obstacle).unwrap();
    poller.tenant(&broken).facts.lock().failed = None;
    poller.refresh_if_old(&broken).await.unwrap();
    assert_eq!(poller.catalog.snapshot(&broken).blocklist.live().len(), 1);
    // A single failed poll does not make a new list old.
    std::os::unix::fs::symlink("x".repeat(300), &obstacle).unwrap();
    assert_eq!(poller.poll_once().await.unwrap().failed_tenants.len(), 1);
    poller.refresh_if_old(&broken).await.unwrap();
}

#[tokio::test]
async fn a_tenant_whose_listing_hangs_delays_only_its_own_queries() {
    let store = Arc::new(FaultyStore::new(Arc::new(InMemory::new())));
    let slow = TenantId::parse("slow").unwrap();
    write_meta(&*store, &block(1, 0, 10)).await.unwrap();
    write_meta(&*store, &BlockMeta { tenant: slow.clone(), ..block(2, 0, 10) }).await.unwrap();
    store.hold(|_, path| path.starts_with("slow/"));
    let poller = poller(store.clone());
    let queries = async {
        while live(&poller).is_empty() {
            tokio::task::yield_now().await;
        }
        assert!(matches!(poller.refresh_if_old(&tenant()).now_or_never(), Some(Ok(()))));
        assert!(poller.refresh_if_old(&slow).now_or_never().is_none());
        store.release();
    };
    let (report, ()) = tokio::join!(poller.poll_once(), queries);
    assert_eq!(report.unwrap().tenants, 2);
    assert!(matches!(poller.refresh_if_old(&slow).now_or_never(), Some(Ok(()))));
}
