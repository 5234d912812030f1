//! A patch lacks its meta, and the scheduler cannot read the segment that has it.

use std::sync::Arc;

use object_store::{Error, ObjectStoreExt};
use skein_catalog::{
    examples::tenant,
    manifest::manifest_path,
    meta::{DATA_NAME, META_NAME},
    segment::segment_path,
};
use skein_testkit::faults::{FaultyStore, Request, failure};

use super::{HOUR, MINUTE, Process, SchedulerParts, Schedulers, TenantCompaction};

/// Leaves 19 spans. A patch without a meta has the traces 5 to 11: it replaces one indexed block, and
/// hides half of another. Returns a store in which the segment of that patch is archived.
async fn archive_unpublished_patch(world: &Schedulers) -> FaultyStore {
    let store = FaultyStore::new(world.store.clone());
    let process = start(world, &store);
    world.ingest(0..10, 1).await;
    world.ingest(10..12, 1).await;
    process.run_indexing().await.unwrap();
    world.pass(&process, 2, HOUR).await;

    world.ingest(5..12, 2).await;
    store.refuse(|request, path| {
        (request == Request::Put && path.ends_with(META_NAME)).then(failure)
    });
    process.run_indexing().await.unwrap_err();
    let manifest = world.stored_manifest().await.unwrap();
    assert_eq!(manifest.unpublished.count(), 1);
    let archived = segment_path(&tenant(), manifest.segments.last().unwrap().id).to_string();
    store.refuse(move |request, path| {
        let source = "<Code>InvalidObjectState</Code>".into();
        (request == Request::Get && path == archived)
            .then(|| Error::PermissionDenied { path: path.to_owned(), source })
    });
    store
}

/// Starts a process that keeps small blocks apart.
fn start(world: &Schedulers, store: &FaultyStore) -> Process {
    let own = TenantCompaction { compaction_disabled: true, ..Default::default() };
    Process::new(SchedulerParts {
        tenants: Arc::new(own),
        ..world.parts_on(Arc::new(store.clone()))
    })
}

/// Returns the spans that a listing finds if the manifest is lost.
async fn spans_without_manifest(world: &Schedulers) -> u64 {
    let path = manifest_path(&tenant());
    let manifest = world.store.get(&path).await.unwrap().bytes().await.unwrap();
    world.store.delete(&path).await.unwrap();
    let (indexed, listed) = world.rows().await;
    assert_eq!(indexed, 0);
    world.store.put(&path, manifest.into()).await.unwrap();
    listed
}

/// Checks that a scheduler which can read all segments catches up.
async fn check_recovery(world: &Schedulers, spans: u64) {
    let process = world.start();
    world.pass(&process, 3, HOUR).await;
    assert!(world.stored_manifest().await.unwrap().unpublished.is_empty());
    assert_eq!(world.rows().await, (spans, 0));
}

#[tokio::test]
async fn no_job_replaces_a_block_whose_hidden_rows_are_in_the_patch() {
    let world = Schedulers::new();
    let store = archive_unpublished_patch(&world).await;
    // The worker can still read the segment, as from its disk cache.
    let process = Process { runner: world.parts().runner(), ..start(&world, &store) };
    world.ingest(0..5, 2).await;
    world.pass(&process, 3, HOUR).await;
    assert_eq!(spans_without_manifest(&world).await, 24);
    check_recovery(&world, 24).await;
}

#[tokio::test]
async fn new_blocks_are_indexed_but_not_merged() {
    let world = Schedulers::new();
    let store = archive_unpublished_patch(&world).await;
    let scheduler = Process::new(world.parts_on(Arc::new(store)));
    let process = Process { runner: world.parts().runner(), ..scheduler };
    let before = world.stored_manifest().await.unwrap().totals();
    world.ingest(20..30, 1).await;
    world.ingest(30..40, 1).await;
    world.pass(&process, 3, HOUR).await;
    let after = world.stored_manifest().await.unwrap().totals();
    assert_eq!((after.blocks, after.spans), (before.blocks + 2, before.spans + 20));
    assert_eq!(spans_without_manifest(&world).await, 39);
    check_recovery(&world, 39).await;
}

#[tokio::test]
async fn a_repair_of_the_manifest_does_not_abandon_the_patch() {
    let world = Schedulers::new();
    let lost = world.ingest(100..110, 1).await;
    let store = archive_unpublished_patch(&world).await;
    let before = world.stored_manifest().await.unwrap();
    for name in [META_NAME, DATA_NAME] {
        world.store.delete(&lost.object_path(name)).await.unwrap();
    }
    world.pass(&start(&world, &store), 72, HOUR).await;

    let after = world.stored_manifest().await.unwrap();
    assert_eq!(after.totals().blocks, before.totals().blocks - 1, "only the lost block has left");
    assert_eq!(world.rows().await, (19, 0));
    assert_eq!(after.unpublished, before.unpublished);
    check_recovery(&world, 19).await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_block_is_not_indexed_if_the_segment_returns_after_the_reconciliation() {
    let world = Schedulers::new();
    let store = archive_unpublished_patch(&world).await;
    let before = world.stored_manifest().await.unwrap();
    let process = start(&world, &store);
    // A pass reads this record between its reconciliation and the writes of the metas.
    store.hold(|request, path| request == Request::Get && path.starts_with("@catalog/retention/"));
    let unarchive = async {
        store.holds_one().await;
        assert!(!process.parts.poller.unmarked_blocks(&tenant()).is_empty());
        store.refuse(|_, _| None);
        tokio::time::advance(2 * MINUTE).await;
        store.release();
    };
    assert_eq!(tokio::join!(process.cycle(), unarchive).0.indexed, 0);
    world.pass(&process, 3, MINUTE).await;
    assert_eq!(world.stored_manifest().await.unwrap().next_serial, before.next_serial);
    check_recovery(&world, 19).await;
}
