//! Interrupts the writes with which a grace period begins and ends.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use object_store::{Error, ObjectStoreExt};
use skein_catalog::examples::tenant;
use skein_testkit::faults::{FaultyStore, Request, failure};

use super::{HOUR, MINUTE, Process, Schedulers};
use crate::grace;

/// Reduces the retention below the age of ten indexed spans, and runs a scheduler whose writes of the
/// record and the checkpoint fail after the first `writes`.
async fn reduce(writes: usize, error: fn() -> Error) -> Schedulers {
    let mut world = Schedulers::new();
    world.settings.block_retention = 24 * HOUR;
    world.ingest(0..10, 1).await;
    let process = world.start();
    process.run_indexing().await.unwrap();
    world.pass(&process, 3, HOUR).await;
    assert_eq!(world.rows().await, (10, 0));

    world.settings.block_retention = HOUR;
    let (store, sent) = (FaultyStore::new(world.store.clone()), AtomicUsize::new(0));
    store.refuse(move |request, path| {
        let is_meant = request == Request::Put
            && ["@catalog/retention/", "@catalog/checkpoints/"]
                .iter()
                .any(|it| path.starts_with(it));
        (is_meant && sent.fetch_add(1, Ordering::SeqCst) >= writes).then(error)
    });
    world.pass(&Process::new(world.parts_on(Arc::new(store))), 5, MINUTE).await;
    world
}

async fn spans_in_checkpoint(world: &Schedulers) -> Option<u64> {
    grace::read(&*world.store, &tenant()).await.unwrap().filter(grace::Record::keeps_files)?;
    let checkpoint = grace::read_checkpoint(&*world.store, &tenant()).await.unwrap()?;
    Some(checkpoint.manifest?.totals().spans)
}

#[tokio::test]
async fn the_checkpoint_has_the_expired_spans_after_failed_writes_and_a_restart() {
    for writes in 0..=3 {
        let world = reduce(writes, failure).await;
        world.pass(&world.start(), 2, MINUTE).await;
        assert_eq!(world.rows().await, (0, 0), "after {writes} writes");
        assert_eq!(spans_in_checkpoint(&world).await, Some(10), "after {writes} writes");
    }
}

#[tokio::test]
async fn a_second_reduction_takes_a_checkpoint_only_if_the_first_is_gone() {
    for (is_gone, spans) in [(false, 10), (true, 3)] {
        let mut world = reduce(usize::MAX, failure).await;
        world.ingest(20..23, 1).await;
        world.start().run_indexing().await.unwrap();
        if is_gone {
            world.store.delete(&grace::checkpoint_path(&tenant())).await.unwrap();
        }
        world.settings.block_retention = 10 * MINUTE;
        world.pass(&world.start(), 2, 20 * MINUTE).await;
        assert_eq!((world.rows().await, spans_in_checkpoint(&world).await), ((0, 0), Some(spans)));
    }
}

#[tokio::test]
async fn retention_does_not_wait_for_a_checkpoint_that_the_store_denies() {
    let denied = || Error::PermissionDenied { path: String::new(), source: "denied".into() };
    assert_eq!(reduce(0, denied).await.rows().await, (0, 0));
}
