//! A lost or corrupt meta, bloom filter, index segment or manifest is repaired. It costs no span and
//! no exact count, and brings no deleted span back.

use std::{collections::BTreeSet, sync::Arc};

use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use skein_base::time::intervals::Intervals;
use skein_catalog::{
    manifest::{DiscardedBy, IndexSegment, manifest_path},
    meta::{DATA_NAME, META_NAME, mark_compacted, read_meta},
    segment::segment_path,
};
use skein_compact::TenantCompaction;
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::{MetricsRequest, QueryService};
use skein_source::live::NoLiveSpans;
use skein_spans::BlockId;
use skein_testkit::{
    effort::{crash_points, in_turns},
    random::Random,
    world::new_catalog,
};

use super::{
    aging::{ERRORS, erase, keeping, remove},
    compactors::{Compactors, MINUTE, SECOND, Traces, spans, tenant},
    indexer::{DAY, FIRST_SECOND, HOUR, poller},
    seeded::{test_seed, wait},
};

const LOST: &str = "skein_catalog_lost_blocks";
const REPLICAS: &str = "@catalog/replicas/";
/// The spans that [`archive`] sends and does not delete.
const ARCHIVED: f64 = 351.;

#[derive(Debug, Clone, Copy)]
enum Damage {
    Remove,
    Empty,
    /// Flips a bit of the byte at this position.
    Flip(u64),
}

async fn damage(world: &Compactors, path: &Path, damage: Damage) {
    let mut bytes = world.store.get(path).await.unwrap().bytes().await.unwrap().to_vec();
    match damage {
        Damage::Remove => return world.store.delete(path).await.unwrap(),
        Damage::Empty => bytes.clear(),
        Damage::Flip(at) => bytes[at as usize] ^= 1,
    }
    world.store.put(path, bytes.into()).await.unwrap();
}

/// Returns the number of spans by the rollups, which must have no gaps. One attempt may fail with an
/// error that names an index segment.
async fn total(world: &Compactors) -> f64 {
    let (store, catalog) = (world.store.clone() as Arc<dyn ObjectStore>, new_catalog());
    let (poller, tenant) = (poller(&store, &catalog), tenant());
    let engine = Engine::new(store, catalog, Arc::new(NoLiveSpans), EngineSettings::default());
    let hour =
        Intervals::of_instant(FIRST_SECOND * SECOND, (FIRST_SECOND + 3600) * SECOND).unwrap();
    let request = MetricsRequest::new("{ } | count_over_time()", hour);
    poller.refresh(&tenant).await.unwrap();
    let answer = match engine.metrics(&tenant, request.clone(), None).await {
        Ok(answer) => answer,
        Err(error) => {
            assert!(error.to_string().contains("@catalog/periods/"), "{error}");
            poller.refresh(&tenant).await.unwrap();
            engine.metrics(&tenant, request, None).await.unwrap()
        }
    };
    assert_eq!(answer.stats.scans_with_gaps, 0);
    answer.series.iter().map(|series| series.samples[0].value).sum()
}

/// Returns a world with a downsampled day, later days, late spans for all of them, and a deletion.
async fn archive(merges: bool) -> Compactors {
    let own =
        TenantCompaction { compaction_disabled: !merges, ..keeping(&[ERRORS, ("{ }", 0.25)]) };
    let world = Compactors::new(own);
    let process = world.start();
    for (requests, time) in [
        (vec![spans(1..=200, 1)], HOUR),
        (vec![spans(191..=200, 2), spans(201..=210, 1)], 2 * DAY),
        (vec![spans(301..=340, 1)], 2 * DAY),
        (vec![spans(1..=40, 3), spans(301..=305, 3), spans(401..=420, 1)], 10 * HOUR),
    ] {
        world.write(&requests).await;
        assert_eq!(process.pass(HOUR).await + process.pass(time).await, 0);
    }
    erase(&world, &process, &[20, 333]).await;
    for requests in [vec![spans(501..=520, 1), spans(401..=403, 2)], vec![spans(518..=523, 2)]] {
        world.write(&requests).await;
        assert_eq!(process.pass(HOUR).await + process.pass(8 * HOUR).await, 0);
    }
    assert_eq!(total(&world).await, ARCHIVED);
    assert!(world.manifest().await.segments.iter().any(|segment| !segment.downsampled.is_empty()));
    world
}

/// Returns the places in which a flip can hit each section of an index segment.
fn sections(segment: &IndexSegment) -> Vec<(u64, u64)> {
    let discarded = segment.discarded_tables(DiscardedBy::Attributes).map(|it| it.directory);
    let plain = [Some(segment.blocks), segment.hidden, segment.names, discarded];
    let postings = segment.traces.iter().map(|part| &part.postings).chain(&segment.values);
    let plain = plain.into_iter().flatten().map(|it| (it.offset, it.bytes));
    plain.chain(postings.map(|it| (it.offset, it.bytes))).filter(|(_, bytes)| *bytes > 0).collect()
}

/// Lets the scheduler find and repair the damage. The new block makes it read all postings.
async fn repair(world: &Compactors) {
    world.write(&[spans([900], 1)]).await;
    let process = world.start();
    for _ in 0..4 {
        process.pass(HOUR).await;
    }
    assert_eq!((process.metric("skein_catalog_unsettled_blocks"), process.metric(LOST)), (0., 0.));
}

/// Returns the traces that are left after the later days were downsampled too. Checks the counts.
async fn traces_next_week(world: &Compactors, when: &str) -> Traces {
    assert_eq!(total(world).await, ARCHIVED + 1., "{when}, repaired");
    // Jobs may still come upon corruption that nothing has read so far.
    world.start().pass(7 * DAY).await;
    assert_eq!(total(world).await, ARCHIVED + 1., "{when}, a week later");
    world.search("{ }").await
}

#[test]
fn any_one_segment_or_the_manifest_may_be_lost_or_corrupt() {
    let mut random = Random::new(test_seed());
    for merges in [false, true] {
        wait(async {
            let first = archive(merges).await;
            let sound = first.fork(false);
            repair(&sound).await;
            let expected = traces_next_week(&sound, "without damage").await;
            assert!(!expected.contains_key(&20) && expected[&10] == 2);

            let manifest = manifest_path(&tenant());
            let mut cases = vec![(manifest.clone(), Damage::Remove), (manifest, Damage::Flip(0))];
            for segment in &first.manifest().await.segments {
                let (offset, bytes) = random.pick(&sections(segment));
                let path = segment_path(&tenant(), segment.id);
                cases.push((path.clone(), Damage::Flip(offset + random.below(bytes))));
                cases.push((path, random.pick(&[Damage::Remove, Damage::Empty])));
            }
            for (path, how) in in_turns(cases, merges.into(), 2) {
                let (world, when) =
                    (first.fork(false), format!("{how:?} {path}, merges: {merges}"));
                damage(&world, &path, how).await;
                assert_eq!(total(&world).await, ARCHIVED, "{when}");
                repair(&world).await;
                assert_eq!(traces_next_week(&world, &when).await, expected, "{when}");
            }
        });
    }
}

#[test]
fn the_other_segments_stay_when_one_is_corrupt() {
    wait(async {
        let world = Compactors::new(TenantCompaction::default());
        let process = world.start();
        // Each day has a late span for the day before, so each segment hides rows of another.
        for day in 0..4u128 {
            world
                .write(&[
                    spans(day * 100 + 1..=day * 100 + 100, 1),
                    spans([day.max(1) * 100], 2 + day as u64),
                ])
                .await;
            process.pass(2 * DAY).await;
        }
        let before = world.manifest().await.segments;
        assert_eq!((before.len(), total(&world).await), (4, 404.));
        let at = before[2].traces[0].postings.offset;
        damage(&world, &segment_path(&tenant(), before[2].id), Damage::Flip(at)).await;
        repair(&world).await;
        let after: Vec<BlockId> = world.manifest().await.segments.iter().map(|it| it.id).collect();
        let stays: Vec<bool> = before.iter().map(|segment| after.contains(&segment.id)).collect();
        assert_eq!((stays, total(&world).await), (vec![true, true, false, true], 405.));
    });
}

#[test]
fn a_rollup_survives_a_corrupt_section_in_both_copies_of_its_segment() {
    wait(async {
        let world =
            Compactors::new(TenantCompaction { compaction_disabled: true, ..keeping(&[ERRORS]) });
        world.write(&[spans(1..=100, 1)]).await;
        world.start().pass(5 * DAY).await;
        remove(&world, REPLICAS).await;
        let manifest = world.manifest().await;
        let downsampled = manifest.segments.iter().find(|segment| segment.stage_nanos > 0).unwrap();
        let at = downsampled.values.unwrap().offset;
        damage(&world, &segment_path(&tenant(), downsampled.id), Damage::Flip(at)).await;
        repair(&world).await;
        assert_eq!(total(&world).await, 101.);
        assert_eq!(world.search("{ name = `work` }").await.len(), 11);
    });
}

#[test]
fn a_corrupt_rollup_is_found_before_its_blocks_are_downsampled() {
    wait(async {
        let world = Compactors::new(keeping(&[ERRORS]));
        world.write(&[spans(1..=100, 1)]).await;
        world.start().pass(DAY).await;
        let segment = world.manifest().await.segments[0].clone();
        let at = segment.table_directory().unwrap().offset - 1;
        damage(&world, &segment_path(&tenant(), segment.id), Damage::Flip(at)).await;
        world.start().pass(5 * DAY).await;
        assert_eq!((total(&world).await, world.search("{ }").await.len()), (100., 10));
    });
}

#[test]
fn a_replaced_block_of_an_old_backup_gets_no_meta_after_its_successor_is_downsampled() {
    for is_cluster in [false, true] {
        wait(async {
            let world = Compactors::new(keeping(&[ERRORS]));
            // The store dates the markers by the real time, as a restore would.
            let today = world.now();
            world.clock.set(today - 10 * DAY.as_nanos() as u64);
            world.write(&[spans(1..=20, 1)]).await;
            world.write(&[spans(1..=20, 2)]).await;
            world.start().run_indexing().await;
            for part in ["@catalog/roots/", "@catalog/periods/", "meta.compacted.json"] {
                remove(&world, part).await;
            }
            world.clock.set(today);
            let world = world.fork(is_cluster);
            let process = world.start();
            for _ in 0..4 {
                process.pass(HOUR).await;
            }
            assert_eq!(world.search("{ }").await, Traces::from([(10, 2), (20, 2)]));
            assert_eq!(total(&world).await, 40.);
        });
    }
}

/// The backup has neither manifests nor segments, but their replicas.
#[test]
fn a_backup_keeps_the_exact_counts() {
    for merges in [false, true] {
        wait(async {
            let world = archive(merges).await;
            let traces = world.search("{ }").await;
            for part in ["@catalog/roots/", "@catalog/periods/", "meta.compacted.json"] {
                remove(&world, part).await;
            }
            assert_eq!((total(&world).await, world.search("{ }").await), (ARCHIVED, traces));
            repair(&world).await;
            traces_next_week(&world, "restored").await;
        });
    }
}

#[test]
fn an_outdated_replica_of_the_manifest_brings_no_deleted_span_back() {
    wait(async {
        let world = archive(false).await;
        let replicas = world.objects(REPLICAS).await;
        let blocks = world.objects("single-tenant/").await;
        erase(&world, &world.start(), &[510]).await;
        let traces = world.search("{ }").await;
        // An old backup is copied over the store, and the manifest is deleted.
        for (path, bytes) in replicas.into_iter().chain(blocks) {
            world.store.put(&Path::parse(path).unwrap(), bytes.into()).await.unwrap();
        }
        remove(&world, "@catalog/roots/").await;
        assert_eq!((world.search("{ }").await, total(&world).await), (traces, ARCHIVED - 1.));
        repair(&world).await;
        assert!(!world.search("{ }").await.contains_key(&510));
        assert_eq!(total(&world).await, ARCHIVED);
    });
}

#[test]
fn a_kill_at_each_write_of_a_repair_keeps_the_counts() {
    wait(async {
        let first = archive(true).await;
        remove(&first, "@catalog/roots/").await;
        remove(&first, "@catalog/periods/").await;
        for writes in crash_points(3).map(i64::from) {
            let world = first.fork(false);
            let (process, store) = world.start_dying(writes);
            process.cycle().await;
            assert_eq!(total(&world).await, ARCHIVED, "killed after {writes} writes");
            world.start().run_indexing().await;
            assert_eq!(total(&world).await, ARCHIVED, "restarted after {writes} writes");
            if !store.has_failed() {
                return assert!(writes > 5);
            }
        }
    });
}

#[test]
fn the_meta_and_the_bloom_filter_of_any_indexed_block_are_written_again() {
    wait(async {
        let first = archive(false).await;
        let traces = first.search("{ }").await;
        let metas = first.objects(META_NAME).await;
        for how in [Damage::Remove, Damage::Empty, Damage::Flip(0)] {
            let world = first.fork(false);
            for path in metas.keys() {
                damage(&world, &Path::parse(path).unwrap(), how).await;
            }
            if matches!(how, Damage::Remove) {
                remove(&world, "/bloom-0").await;
            }
            assert_eq!(world.search("{ }").await, traces, "{how:?}");
            let process = world.start();
            process.run_indexing().await;
            assert_eq!(process.metric(LOST), 0.);
            for path in metas.keys() {
                let id = BlockId::parse(path.split('/').nth(1).unwrap()).unwrap();
                let before = read_meta(&*first.store, &tenant(), id).await.unwrap();
                let after = read_meta(&*world.store, &tenant(), id).await.unwrap();
                assert_eq!(
                    (after.replaces, after.downsampled),
                    (before.replaces, before.downsampled)
                );
                let bloom = path.replace(META_NAME, "bloom-0");
                assert_eq!(world.objects(&bloom).await, first.objects(&bloom).await);
            }
            remove(&world, "@catalog/").await;
            assert_eq!(world.search("{ }").await, traces, "{how:?}, from the metas alone");
        }
    });
}

#[test]
fn an_unindexed_block_gets_its_meta_back() {
    for how in [Damage::Remove, Damage::Empty, Damage::Flip(0)] {
        // A small block and a large one.
        for (traces, is_seen) in [(100, true), (100, false), (35_000, false)] {
            if traces > 100 && !matches!(how, Damage::Remove) {
                continue;
            }
            wait(async {
                let world = Compactors::new(TenantCompaction::default());
                let process = world.start();
                let meta = world.write(&[spans(1..=traces, 1)]).await;
                if is_seen {
                    process.cycle().await;
                }
                damage(&world, &meta.object_path(META_NAME), how).await;
                process.pass(3 * DAY).await;
                let found = read_meta(&*world.store, &tenant(), meta.id).await.unwrap();
                assert_eq!(
                    (found.footer_bytes, found.max_end_unix_nano),
                    (meta.footer_bytes, meta.max_end_unix_nano)
                );
                assert_eq!(total(&world).await, traces as f64, "{how:?}");
                assert_eq!(world.manifest().await.totals().spans, traces as u64, "{how:?}");
            });
        }
    }
}

#[test]
fn a_lost_block_is_counted_until_it_is_back_and_a_marked_one_is_not() {
    wait(async {
        let world =
            Compactors::new(TenantCompaction { compaction_disabled: true, ..Default::default() });
        let mut metas = Vec::new();
        for first in [1, 101, 201] {
            metas.push(world.write(&[spans(first..first + 100, 1)]).await);
        }
        let process = world.start();
        process.run_indexing().await;
        process.pass(2 * MINUTE).await;
        mark_compacted(&*world.store, &metas[0]).await.unwrap();
        let backup = world.objects(&metas[1].id.to_string()).await;
        remove(&world, &metas[1].id.to_string()).await;
        process.run_indexing().await;
        assert_eq!((total(&world).await, process.metric(LOST)), (100., 1.));

        for (path, bytes) in backup {
            world.store.put(&Path::parse(path).unwrap(), bytes.into()).await.unwrap();
        }
        process.run_indexing().await;
        assert_eq!((total(&world).await, process.metric(LOST)), (200., 0.));

        for meta in &metas {
            remove(&world, &meta.id.to_string()).await;
        }
        process.run_indexing().await;
        process.pass(3 * HOUR).await;
        assert_eq!(process.metric(LOST), 2., "also if the tenant has nothing left");
        process.pass(DAY).await;
        assert_eq!(process.metric(LOST), 0.);
    });
}

#[test]
fn a_block_that_has_kept_only_its_data_file_is_lost() {
    wait(async {
        let world =
            Compactors::new(TenantCompaction { compaction_disabled: true, ..Default::default() });
        let meta = world.write(&[spans(1..=100, 1)]).await;
        let process = world.start();
        process.run_indexing().await;
        let backup = world.objects(&meta.id.to_string()).await;
        for name in ["index", "bloom-0", META_NAME] {
            damage(&world, &meta.object_path(name), Damage::Remove).await;
        }
        process.run_indexing().await;
        assert_eq!(process.metric(LOST), 1.);

        for (path, bytes) in backup {
            world.store.put(&Path::parse(path).unwrap(), bytes.into()).await.unwrap();
        }
        process.run_indexing().await;
        assert_eq!(process.metric(LOST), 0.);
    });
}

#[test]
fn a_lost_block_costs_only_its_own_counts() {
    wait(async {
        let world =
            Compactors::new(TenantCompaction { compaction_disabled: true, ..keeping(&[ERRORS]) });
        let lost = world.write(&[spans(1..=100, 1)]).await;
        world.write(&[spans(101..=200, 1)]).await;
        let process = world.start();
        process.run_indexing().await;
        remove(&world, &lost.id.to_string()).await;
        process.pass(5 * DAY).await;
        assert_eq!((total(&world).await, world.search("{ }").await.len()), (100., 10));

        // Now only the discarded spans are left of a downsampled block, until a copy comes back.
        let folders: BTreeSet<String> = world
            .objects(DATA_NAME)
            .await
            .into_keys()
            .map(|it| it.replace(DATA_NAME, ""))
            .collect();
        assert_eq!(folders.len(), 1);
        let backup = world.objects(folders.first().unwrap()).await;
        remove(&world, folders.first().unwrap()).await;
        process.run_indexing().await;
        assert_eq!((world.counts().await.values().sum::<f64>(), process.metric(LOST)), (90., 1.));
        let (_, is_exact) = world.daily("{ } | count_over_time()").await;
        assert!(!is_exact, "the answer must say that it lacks the retained spans");
        for (path, bytes) in backup {
            world.store.put(&Path::parse(path).unwrap(), bytes.into()).await.unwrap();
        }
        assert_eq!(world.counts().await.values().sum::<f64>(), 10., "it must not count twice");
        process.run_indexing().await;
        assert_eq!(world.counts().await.values().sum::<f64>(), 10.);
    });
}
