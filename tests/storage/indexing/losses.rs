//! Each unexplained loss raises an alert, and nothing else does.

use std::time::Duration;

use object_store::{ObjectStoreExt, path::Path};
use skein_catalog::{meta::DATA_NAME, witness::Witness};
use skein_compact::{TenantCompaction, scheduler::witnessed_loss};
use tempfile::TempDir;

use super::{
    aging::{ERRORS, keeping, remove},
    compactors::{Compactors, MINUTE, spans},
    indexer::{DAY, HOUR, poller},
    seeded::wait,
};

const LOST: &str = "skein_catalog_lost_spans";
const GRACE: &str = "skein_retention_grace_seconds";

/// Gives the next processes a new WAL directory.
fn new_disk(world: &mut Compactors) -> TempDir {
    let dir = TempDir::new().unwrap();
    world.witness.insert(Witness::in_wal(dir.path())).create();
    dir
}

#[test]
fn an_old_manifest_whose_blocks_were_merged_twice_is_no_loss() {
    wait(async {
        let mut world = Compactors::new(TenantCompaction::default());
        let _disk = new_disk(&mut world);
        let (process, mut manifests) = (world.start(), Vec::new());
        for first in [1, 11, 21] {
            world.write(&[spans(first..first + 10, 1)]).await;
            process.run_indexing().await;
            process.pass(2 * MINUTE).await;
            manifests.push(world.manifest().await);
        }
        process.pass(2 * HOUR).await;
        assert_eq!(world.count(DATA_NAME).await, 1);
        world.put_manifest(&manifests[0]).await;
        let process = world.start();
        process.run_indexing().await;
        assert_eq!((world.search("{ }").await.len(), process.metric(LOST)), (30, 0.));
    });
}

#[test]
fn downsampling_after_a_start_with_a_wrong_clock_gets_a_grace_period() {
    wait(async {
        for (late, is_unusual) in [(HOUR, false), (5 * DAY, true)] {
            let world = Compactors::new(keeping(&[ERRORS]));
            let block = world.write(&[spans(1..=20, 1)]).await;
            world.start().run_indexing().await;
            world.clock.advance(world.own.block_retention + late);
            let process = world.start();
            for _ in 0..4 {
                process.pass(HOUR).await;
            }
            let is_kept = world.count(&format!("{}/{DATA_NAME}", block.id)).await == 1;
            assert_eq!((process.metric(GRACE) > 0., is_kept), (is_unusual, is_unusual));
        }
    });
}

#[test]
fn a_running_scheduler_notices_an_emptied_store_and_tells_its_successor() {
    wait(async {
        let mut world = Compactors::new(TenantCompaction::default()).fork(true);
        let _disk = new_disk(&mut world);
        let process = world.start();
        world.write(&[spans(1..=10, 1)]).await;
        process.cycle().await;
        remove(&world, "/").await;
        process.pass(MINUTE).await;
        assert_eq!(process.metric(LOST), 10.);

        world.write(&[spans(11..=15, 1)]).await;
        let _disk = new_disk(&mut world);
        let successor = world.start();
        successor.cycle().await;
        assert_eq!(successor.metric(LOST), 10.);
        successor.pass(DAY + HOUR).await;
        assert_eq!((successor.metric(LOST), world.count("@catalog/losses/").await), (0., 0));
    });
}

#[test]
fn a_block_that_is_flushed_and_removed_between_two_passes_is_a_loss() {
    wait(async {
        let mut world = Compactors::new(TenantCompaction::default());
        let _disk = new_disk(&mut world);
        world.write(&[spans(1..=10, 1)]).await;
        let process = world.start();
        process.run_indexing().await;
        process.pass(2 * MINUTE).await;
        let block = world.write(&[spans(11..=15, 1)]).await;
        remove(&world, &block.id.to_string()).await;
        process.catalog.add_block(block);
        process.cycle().await;
        assert_eq!(process.metric(LOST), 5.);
    });
}

#[test]
fn an_unindexed_block_that_is_no_newer_than_the_index_is_missed() {
    wait(async {
        for restarts in [false, true] {
            let mut world = Compactors::new(TenantCompaction::default());
            let _disk = new_disk(&mut world);
            world.write(&[spans(1..=10, 1)]).await;
            world.start().run_indexing().await;
            let block = world.write(&[spans(11..=15, 1)]).await;
            let process = world.start();
            assert_eq!(process.cycle().await.indexed, 0);
            remove(&world, &block.id.to_string()).await;
            let process = if restarts { world.start() } else { process };
            process.cycle().await;
            assert_eq!(process.metric(LOST), 5., "{restarts}");
        }
    });
}

#[test]
fn data_that_is_lost_with_its_index_counts_once_until_it_is_back() {
    wait(async {
        for (loses_manifest, loses_folder) in
            [(false, false), (false, true), (true, false), (true, true)]
        {
            let own = TenantCompaction { compaction_disabled: true, ..Default::default() };
            let mut world = Compactors::new(own);
            let _disk = new_disk(&mut world);
            let first = world.write(&[spans(1..=10, 1)]).await;
            let second = world.write(&[spans(11..=15, 1)]).await;
            let process = world.start();
            process.run_indexing().await;
            process.pass(2 * HOUR).await;

            let mut lost = world.objects(&format!("{}/{DATA_NAME}", first.id)).await;
            if loses_folder {
                lost.extend(world.objects(&second.id.to_string()).await);
            }
            let index = if loses_manifest { "@catalog/" } else { "@catalog/periods/" };
            for part in lost.keys().map(String::as_str).chain([index, "@catalog/replicas/"]) {
                remove(&world, part).await;
            }
            let (process, case) = (world.start(), (loses_manifest, loses_folder));
            process.pass(2 * MINUTE).await;
            assert_eq!(process.metric(LOST), if loses_folder { 15. } else { 10. }, "{case:?}");

            for (path, bytes) in lost {
                world.store.put(&Path::parse(path).unwrap(), bytes.into()).await.unwrap();
            }
            let process = world.start();
            process.run_indexing().await;
            assert_eq!(
                (world.search("{ }").await.len(), process.metric(LOST)),
                (15, 0.),
                "{case:?}"
            );
        }
    });
}

#[test]
fn verify_misses_no_expired_span_of_a_former_scheduler() {
    wait(async {
        let own = TenantCompaction { block_retention: 10 * HOUR, ..Default::default() };
        let mut world = Compactors::new(own);
        let disk = new_disk(&mut world);
        world.write(&[spans(1..=10, 1)]).await;
        world.start().run_indexing().await;
        remove(&world, "/").await;
        let (store, witness) = (world.object_store(), Witness::in_wal(disk.path()));
        let readers = (&poller(&store, &world.catalog), &*world.catalog);
        for (time, lost) in [(HOUR, 10), (DAY, 0)] {
            world.clock.advance(time);
            let loss = witnessed_loss(&*store, readers, &witness, &world.tenant, world.now()).await;
            assert_eq!(loss.unwrap().spans, lost);
        }
    });
}

#[test]
fn merges_downsampling_expiry_and_crashes_are_no_loss() {
    wait(async {
        let short = TenantCompaction { block_retention: 10 * HOUR, ..Default::default() };
        let small = TenantCompaction { max_bytes: 1, ..Default::default() };
        for own in [short, small, keeping(&[ERRORS]), keeping(&[("{ false }", 1.)])] {
            let mut world = Compactors::new(own);
            let _disk = new_disk(&mut world);
            for round in 0..12_u8 {
                if round % 6 < 3 {
                    let first = u128::from(round) * 8 + 1;
                    world.write(&[spans(first..first + 10, u64::from(round) + 1)]).await;
                }
                world.start_dying(round.into()).0.cycle().await;
                let process = world.start();
                for time in [Duration::from_secs(1), 2 * HOUR, 20 * HOUR] {
                    process.pass(time).await;
                    assert_eq!(process.metric(LOST), 0., "round {round}");
                }
            }
        }
    });
}
