//! The cost of a restore, and stores that misbehave. `tests/storage/indexing/restoring.rs` checks the
//! restored data with queries.

#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory, path::Path};
use parking_lot::Mutex;
use skein_base::{clock::Stopwatch, error::Result};
use skein_bucket::slow::{Delay, SlowStore};
use skein_catalog::{
    BlockMeta, kept,
    meta::{DATA_NAME, META_NAME, mark_compacted},
};
use skein_testkit::{
    effort,
    faults::{FaultyStore, Request, failure},
    otlp,
    world::World,
};

use super::{Report, Restore};

type Store = Arc<dyn ObjectStore>;

/// Returns a store with one block per minute, and the blocks from oldest to newest.
async fn world_of(blocks: usize) -> (World, Vec<BlockMeta>) {
    let (world, mut metas) = (World::default(), Vec::new());
    for trace in 1..=blocks as u128 {
        world.clock.advance(Duration::from_secs(60));
        let span = otlp::span(trace.to_be_bytes(), 1, 0, "work", world.now(), 10);
        metas.push(world.write(&[otlp::request("shop", vec![span])]).await);
    }
    (world, metas)
}

fn empty_like(world: &World) -> World {
    World { store: Arc::default(), ..world.clone() }
}

async fn restore(world: &World, store: Store, backup: Option<Store>) -> Result<Report> {
    let (clock, tenant) = (world.clock.clone(), world.tenant.clone());
    Restore::new(store, backup, clock, tenant, Default::default(), Default::default()).apply().await
}

/// Returns a store that lists the paths of its requests of one kind that end with `name`.
fn recording(
    store: Store,
    kind: Request,
    name: &'static str,
) -> (Arc<FaultyStore>, Arc<Mutex<Vec<String>>>) {
    let (store, paths) = (FaultyStore::new(store), Arc::<Mutex<Vec<String>>>::default());
    let log = paths.clone();
    store.hold(move |request, path| {
        log.lock().extend((request == kind && path.ends_with(name)).then(|| path.to_owned()));
        false
    });
    (Arc::new(store), paths)
}

#[tokio::test(start_paused = true)]
async fn blocks_are_downloaded_once_concurrently_and_newest_first() {
    const LATENCY: Duration = Duration::from_millis(50);
    let (world, blocks) = world_of(effort::sample_or_all(200, 2_000)).await;
    let delay = Delay::Time { latency: LATENCY, jitter: Duration::ZERO, bytes_per_second: 0 };
    let (new, published) = recording(Arc::new(InMemory::new()), Request::Put, META_NAME);
    let store = Arc::new(SlowStore::new(new, delay));
    let (backup, watch) =
        (Arc::new(SlowStore::new(world.object_store(), delay)), Stopwatch::start());
    let report = restore(&world, store.clone(), Some(backup.clone())).await.unwrap();
    let (time, reads, writes) = (watch.elapsed(), backup.log().take(), store.log().take());
    let size: u64 = world.objects("").await.values().map(|bytes| bytes.len() as u64).sum();
    let (requests, downloaded) = (reads.requests + writes.requests, reads.bytes + writes.bytes);
    println!(
        "{} blocks: {time:?} of virtual time, {requests} requests, downloaded {downloaded} of {size} bytes",
        blocks.len()
    );
    assert_eq!((report.blocks, downloaded), (blocks.len() as u64, size));
    assert!(time < LATENCY * blocks.len() as u32 / 2, "{time:?}");
    // Blocks that become visible together have no order.
    for (at, block) in blocks.iter().rev().enumerate() {
        let meta = block.object_path(META_NAME).to_string();
        assert!(published.lock().iter().position(|it| *it == meta).unwrap().abs_diff(at) < 32);
    }
}

#[tokio::test]
async fn a_second_restore_reads_only_what_is_missing_or_has_changed() {
    let (world, blocks) = world_of(6).await;
    let (new, last) = (empty_like(&world), blocks[0].object_path(DATA_NAME).to_string());
    let failing = FaultyStore::new(new.object_store());
    failing.refuse(move |request, path| (request == Request::Put && path == last).then(failure));
    restore(&world, Arc::new(failing), Some(world.object_store())).await.unwrap_err();
    assert_eq!(new.count(META_NAME).await, 5);
    let changed = blocks[3].object_path(DATA_NAME);
    new.store.put(&changed, vec![0; blocks[3].data_bytes as usize].into()).await.unwrap();

    let (store, reads) = recording(new.object_store(), Request::Get, DATA_NAME);
    let report = restore(&world, store, Some(world.object_store())).await.unwrap();
    assert_eq!((report.blocks, report.repaired_blocks), (1, vec![blocks[3].id]));
    assert!(reads.lock().iter().all(|path| path == changed.as_ref()), "{reads:?}");
    assert_eq!(new.objects(DATA_NAME).await, world.objects(DATA_NAME).await);
    assert_eq!(new.count("@catalog/copied").await, 0);
}

/// Returns a store in which reads of `path` fail until it is overwritten.
fn unreadable(world: &World, path: &Path, is_archived: bool) -> Store {
    let (store, bad) = (FaultyStore::new(world.object_store()), Mutex::new(path.to_string()));
    store.refuse(move |request, path| {
        let (mut bad, source) = (bad.lock(), "<Code>InvalidObjectState</Code>".into());
        if *bad == path && request == Request::Put {
            bad.clear();
        }
        let archived = object_store::Error::PermissionDenied { path: path.into(), source };
        (*bad == path).then(|| if is_archived { archived } else { failure() })
    });
    Arc::new(store)
}

#[tokio::test]
async fn an_unreadable_object_is_replaced_and_in_a_backup_costs_only_its_block() {
    let (first, blocks) = world_of(3).await;
    for name in [DATA_NAME, "index", "bloom-0", META_NAME] {
        for is_archived in [false, true] {
            let (world, path) = (first.fork(), blocks[1].object_path(name));
            let (store, new) = (unreadable(&world, &path, is_archived), empty_like(&world));
            let report = restore(&world, new.object_store(), Some(store.clone())).await.unwrap();
            assert_eq!((report.spans, report.problems.len()), (2, 1), "{name}: {report:?}");

            // This backup lacks the block, so the block stays.
            let report = restore(&world, store.clone(), Some(new.object_store())).await.unwrap();
            assert!(report.is_empty() && report.problems.len() == 1, "{name}: {report:?}");

            let report = restore(&world, store.clone(), Some(first.object_store())).await.unwrap();
            assert_eq!((report.repaired_blocks, report.problems), (vec![blocks[1].id], vec![]));
            store.get(&path).await.unwrap();
        }
    }
}

#[tokio::test]
async fn an_unreadable_record_is_replaced_only_by_a_current_copy() {
    for is_archived in [false, true] {
        let (world, _) = world_of(1).await;
        let (path, mut backups) = (kept::kept_path(&world.tenant), Vec::new());
        for trace in [1, 2] {
            kept::add(&*world.store, &world.tenant, trace, 2 * world.now(), world.now())
                .await
                .unwrap();
            backups.push(Some(world.fork().object_store()));
        }
        let store = unreadable(&world, &path, is_archived);
        let error = restore(&world, store.clone(), backups.remove(0)).await.unwrap_err();
        assert!(error.to_string().contains("no current copy"), "{error}");
        restore(&world, store.clone(), backups.remove(0)).await.unwrap();
        assert_eq!(kept::read(&*store, &world.tenant).await.unwrap().traces.len(), 2);
    }
}

#[tokio::test]
async fn a_pending_copy_is_replaced_by_an_upload() {
    let (world, blocks) = world_of(2).await;
    for block in &blocks {
        mark_compacted(&*world.store, block).await.unwrap();
    }
    let store = FaultyStore::new(world.object_store()).with_pending_copies();
    let report = restore(&world, Arc::new(store), None).await.unwrap();
    assert_eq!((report.spans, report.problems), (2, vec![]));
    let files = world.objects(DATA_NAME).await;
    assert!(files.len() == 4 && files.values().all(|bytes| bytes.starts_with(b"PAR1")));
}

#[tokio::test]
async fn a_restore_whose_source_keeps_losing_blocks_says_so() {
    let (world, mut files) = (World::default(), Vec::new());
    let spans = [otlp::request("shop", vec![otlp::span([1; 16], 1, 0, "work", world.now(), 10)])];
    for _ in 0..10 {
        world.clock.advance(Duration::from_secs(1));
        let block = world.write(&spans).await;
        mark_compacted(&*world.store, &block).await.unwrap();
        files.push(block.object_path(DATA_NAME));
    }
    // Each plan chooses the oldest copy of the span, and another program then deletes just that one.
    let (store, files) = (world.store.clone(), Mutex::new(files));
    let (clock, tenant) = (world.clock.clone(), world.tenant.clone());
    let restore =
        Restore::new(store.clone(), None, clock, tenant, Default::default(), Default::default());
    let mut restore = restore.reporting_to(Arc::new(move |step, _, _| {
        if step == "copying" {
            store.delete(&files.lock().remove(0)).now_or_never().unwrap().unwrap();
        }
    }));
    let error = restore.apply().await.unwrap_err().to_string();
    assert!(error.contains("are missing or corrupt"), "{error}");
}
