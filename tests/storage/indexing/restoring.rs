//! A restore, a cancelled deletion and the grace period bring back just what was lost, whatever fails.

mod resuming;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use futures::FutureExt;
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory, path::Path};
use skein_base::{clock::nanos, error::Result};
use skein_catalog::{
    BlockMeta,
    cancellation::{self, Cancel},
    deletions::{self, Action, Deletion, Receipt, State},
    kept,
    meta::mark_compacted,
    meta::{DATA_NAME, META_NAME},
};
use skein_compact::{
    TenantCompaction, grace,
    keep::KeepRule,
    restore::{Report, Restore, RestoreOptions, Undo},
};
use skein_spans::BlockId;
use skein_testkit::{
    effort::crash_points,
    faults::{FaultyStore, LastChange, Request},
};

use super::{
    compactors::{Compactors, MINUTE, Process, Traces, spans, tenant},
    indexer::{DAY, HOUR},
    seeded::wait,
};

const GRACE: &str = "skein_retention_grace_seconds";
const ERRORS: &str = "{ status = error }";
/// Their spans are in the first block, in a patch, and in the second block. One is an error.
const LISTED: [u128; 4] = [7, 10, 30, 41];

/// All that queries say: the spans by trace, those that no mask has changed, and the counts of metrics.
#[derive(Debug, Clone, PartialEq)]
struct Answers {
    traces: Traces,
    unmasked: Traces,
    counts: BTreeMap<(String, i64), f64>,
}

async fn answers(world: &Compactors) -> Answers {
    let (traces, unmasked) = (world.search("{ }").await, world.search("{ name = `work` }").await);
    Answers { traces, unmasked, counts: world.counts().await }
}

fn keeping(block_retention: Duration, rules: &[(&str, Duration, f64)]) -> TenantCompaction {
    let rule =
        |&(query, time, share): &(&str, _, _)| KeepRule::new(query, query, time, share).unwrap();
    TenantCompaction {
        block_retention,
        keep: rules.iter().map(rule).collect(),
        ..Default::default()
    }
}

fn sampling() -> TenantCompaction {
    keeping(10 * HOUR, &[(ERRORS, 90 * DAY, 1.), ("{ }", 90 * DAY, 0.25)])
}

/// Returns a world with the traces 1 to 60 of two spans each, two of them split.
async fn shop(own: TenantCompaction) -> Compactors {
    shop_in(Compactors::new(own)).await
}

async fn shop_in(world: Compactors) -> Compactors {
    world.write(&[spans(1..=30, 1), spans(1..=28, 2)]).await;
    world.write(&[spans(31..=60, 1), spans(29..=60, 2)]).await;
    let process = world.start();
    process.run_indexing().await;
    process.pass(MINUTE).await;
    world
}

/// Returns a world whose traces 1 to 60 are downsampled, and whose traces 61 to 80 are whole.
async fn aged_shop() -> Compactors {
    let world = shop(sampling()).await;
    let process = world.start();
    process.pass(11 * HOUR).await;
    process.pass(2 * HOUR).await;
    add(&world, 61..=80).await;
    let found = answers(&world).await;
    assert!(found.traces.len() < 60 && found.counts.values().sum::<f64>() == 160., "{found:?}");
    world
}

/// Adds traces of two spans, and merges them with the small blocks of the same time.
async fn add(world: &Compactors, traces: std::ops::RangeInclusive<u128>) {
    world.write(&[spans(traces.clone(), 1), spans(traces, 2)]).await;
    world.start().run_indexing().await;
}

fn backup_of(world: &Compactors) -> Arc<InMemory> {
    Arc::new(world.store.fork())
}

fn restorer(
    world: &Compactors,
    store: Arc<dyn ObjectStore>,
    backup: Option<&Arc<InMemory>>,
    options: RestoreOptions,
) -> Restore {
    let backup = backup.map(|backup| backup.clone() as Arc<dyn ObjectStore>);
    let settings = world.settings.of_tenant(&world.own);
    Restore::new(store, backup, world.clock.clone(), tenant(), settings, options)
}

async fn restore_with(
    world: &Compactors,
    backup: Option<&Arc<InMemory>>,
    options: RestoreOptions,
) -> Result<Report> {
    restorer(world, world.store.clone(), backup, options).apply().await
}

/// Restores, and checks that the plan has foretold it and that nothing is left for a second time.
async fn restore(world: &Compactors, backup: Option<&Arc<InMemory>>, undo: Undo) -> Report {
    let options = RestoreOptions { undo, ..Default::default() };
    let before = world.objects("").await;
    let plan = restorer(world, world.store.clone(), backup, options.clone()).plan().await.unwrap();
    assert!(world.objects("").await == before, "a plan changes nothing");
    let report = restore_with(world, backup, options.clone()).await.unwrap();
    assert_eq!((&report, &report.problems), (&plan, &Vec::new()));
    let again = restore_with(world, backup, options).await.unwrap();
    assert!(again.is_empty() && again.problems.is_empty(), "{again:?} after {report:?}");
    report
}

/// Checks the answers at once, after indexing, and after the old files are deleted.
async fn assert_stays(world: &Compactors, process: &Process, expected: &Answers) {
    assert_eq!(answers(world).await, *expected, "at once");
    assert_eq!(process.pass(MINUTE).await, 0);
    assert_eq!(answers(world).await, *expected, "indexed");
    assert_eq!(process.pass(2 * HOUR).await, 0);
    assert_eq!(answers(world).await, *expected, "later");
}

fn mask() -> Action {
    Action::Mask { attributes: Vec::new(), pattern: Some("work".to_owned()), detectors: Vec::new() }
}

async fn request(world: &Compactors, action: Action, traces: &[u128]) -> BlockId {
    let deletion = Deletion {
        id: BlockId::random(),
        action,
        query: None,
        traces: traces.to_vec(),
        times: std::iter::once(0..u64::MAX).collect(),
        receipt: Receipt { requested_unix_nano: world.now(), ..Receipt::default() },
    };
    deletions::create(&*world.store, &tenant(), &deletion).await.unwrap();
    deletion.id
}

async fn receipt(world: &Compactors, id: BlockId) -> Receipt {
    deletions::read(&*world.store, &tenant(), id).await.unwrap().unwrap().receipt
}

async fn pass_until_erased(world: &Compactors, process: &Process, id: BlockId) {
    for _ in 0..8 {
        process.pass(31 * MINUTE).await;
        if receipt(world, id).await.state == State::Erased {
            return;
        }
    }
    panic!("{:?}", receipt(world, id).await)
}

async fn cancel(world: &Compactors, id: BlockId) -> Cancel {
    cancellation::cancel(&*world.store, &tenant(), id, None, world.now()).await.unwrap()
}

async fn delete_all(store: &InMemory, paths: impl IntoIterator<Item = String>) {
    for path in paths {
        store.delete(&Path::parse(path).unwrap()).await.unwrap();
    }
}

async fn flip(store: &InMemory, path: &str) {
    let path = Path::parse(path).unwrap();
    let mut bytes = store.get(&path).await.unwrap().bytes().await.unwrap().to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    store.put(&path, bytes.into()).await.unwrap();
}

/// Returns the directories of the live blocks, each with a slash at its end.
async fn live_blocks(world: &Compactors) -> Vec<String> {
    world.objects(META_NAME).await.into_keys().map(|path| path.replace(META_NAME, "")).collect()
}

#[test]
fn a_backup_undoes_a_deletion_or_a_mask_only_on_request() {
    for action in [Action::Delete, mask()] {
        wait(async {
            let world = shop(TenantCompaction::default()).await;
            let (backup, process) = (backup_of(&world), world.start());
            let untouched = world.fork(false);
            let id = request(&world, action.clone(), &LISTED).await;
            pass_until_erased(&world, &process, id).await;
            add(&world, 61..=70).await;
            add(&untouched, 61..=70).await;
            let erased = answers(&world).await;
            assert_eq!(erased.unmasked.len(), 66);
            assert_eq!(cancel(&world, id).await, Cancel::TooLate);

            let report = restore(&world, Some(&backup), Undo::None).await;
            assert_eq!((report.spans, Vec::from_iter(report.left_out)), (0, vec![(id, 4)]));
            assert_eq!(answers(&world).await, erased);

            let report = restore(&world, Some(&backup), Undo::Only([id].into())).await;
            assert!(report.undone == [id] && receipt(&world, id).await.is_undone(), "{report:?}");
            assert_stays(&world, &process, &answers(&untouched).await).await;
        });
    }
}

#[test]
fn an_undo_reports_that_it_skips_traces_past_the_retention() {
    for action in [Action::Delete, mask()] {
        wait(async {
            let mut world = shop(TenantCompaction::default()).await;
            let backup = backup_of(&world);
            let id = request(&world, action.clone(), &LISTED).await;
            pass_until_erased(&world, &world.start(), id).await;
            for (retention, ignores_retention, is_partial) in
                [(DAY, false, false), (HOUR / 60, false, true), (HOUR / 60, true, false)]
            {
                world.own.block_retention = retention;
                let undo = Undo::Only([id].into());
                let options = RestoreOptions { undo, ignores_retention, ..Default::default() };
                let plan =
                    restorer(&world, world.store.clone(), Some(&backup), options).plan().await;
                let report = plan.unwrap();
                assert_eq!(report.undone, [id]);
                assert_eq!(report.partly_undone.contains(&id), is_partial, "{report:?}");
            }
        });
    }
}

#[test]
fn erased_data_leaves_again_after_a_backup_was_copied_over_the_store() {
    for action in [Action::Delete, mask()] {
        wait(async {
            // If the store's clock were less than two hours behind, queries would hide the erased
            // traces even without a restore.
            let world = Compactors::new(TenantCompaction::default());
            world.clock.advance(3 * HOUR);
            let world = shop_in(world).await;
            let (backup, files) = (backup_of(&world), world.objects("").await);
            let id = request(&world, action.clone(), &LISTED).await;
            pass_until_erased(&world, &world.start(), id).await;
            add(&world, 61..=70).await;
            let erased = answers(&world).await;
            for (path, bytes) in files {
                world.store.put(&Path::parse(path).unwrap(), bytes.into()).await.unwrap();
            }
            assert_ne!(answers(&world).await, erased);

            assert!(restore(&world, Some(&backup), Undo::None).await.stale_blocks > 0);
            assert_stays(&world, &world.start(), &erased).await;
        });
    }
}

#[test]
fn lost_blocks_come_back_without_their_erased_traces() {
    wait(async {
        let world = shop(TenantCompaction::default()).await;
        let (backup, process) = (backup_of(&world), world.start());
        let id = request(&world, Action::Delete, &LISTED).await;
        pass_until_erased(&world, &process, id).await;
        let erased = answers(&world).await;
        delete_all(
            &world.store,
            world.objects("single-tenant/").await.into_keys().filter(|it| !it.starts_with('@')),
        )
        .await;

        let without_receipt = world.fork(false);
        delete_all(&without_receipt.store, world.objects("@deletions/done/").await.into_keys())
            .await;
        let report = restore(&without_receipt, Some(&backup), Undo::None).await;
        assert_eq!((report.spans, report.left_out[&id]), (112, 4));

        // Version 41e73e2e has kept no hashes, so nothing can come back without a choice.
        let old = world.fork(false);
        delete_all(&old.store, old.objects("@deletions/erased/").await.into_keys()).await;
        let report = restore_with(&old, Some(&backup), RestoreOptions::default()).await.unwrap();
        assert!(
            report.spans == 0 && report.problems.iter().any(|it| it.contains("--undo-deletion"))
        );

        let report = restore(&world, Some(&backup), Undo::None).await;
        assert_eq!((report.spans, report.left_out[&id]), (112, 4));
        assert_stays(&world, &process, &erased).await;
    });
}

#[test]
fn an_empty_store_gets_the_rollups_the_kept_traces_and_the_open_deletions() {
    wait(async {
        let world = aged_shop().await;
        let until = world.now() + nanos(365 * DAY);
        kept::add(&*world.store, &tenant(), 65, until, world.now()).await.unwrap();
        let id = request(&world, Action::Delete, &[10, 66]).await;
        let backup = backup_of(&world);
        // Skein has run on the empty disk before the restore.
        let new = world.fork(false).with_store(Arc::new(InMemory::new()));
        add(&new, 81..=90).await;
        add(&world, 81..=90).await;
        pass_until_erased(&world, &world.start(), id).await;

        let report = restore(&new, Some(&backup), Undo::None).await;
        assert!(report.exact_segments > 0 && (report.kept_traces, report.requests) == (1, 1));
        assert_eq!(new.search("{ }").await, world.search("{ }").await);
        pass_until_erased(&new, &new.start(), id).await;
        assert_eq!(answers(&new).await, answers(&world).await);
        assert_eq!(kept::read(&*new.store, &tenant()).await.unwrap().traces.len(), 1);
    });
}

#[test]
fn a_backup_that_was_copied_during_compaction_has_each_span_once() {
    wait(async {
        let world = shop(TenantCompaction::default()).await;
        world.write(&[spans(55..=70, 3)]).await;
        let before = world.objects("").await;
        world.start().run_indexing().await;
        let (after, expected) = (world.objects("").await, answers(&world).await);
        // Which of the two moments the copy has of the manifest, of the segments, and of the blocks.
        for moments in 0..8 {
            let backup = Arc::new(InMemory::new());
            for (is_after, objects) in [(0, &before), (1, &after)] {
                for (path, bytes) in objects {
                    let kind = ["@catalog/roots", "@catalog/periods"]
                        .iter()
                        .position(|it| path.starts_with(it));
                    if moments >> kind.unwrap_or(2) & 1 == is_after {
                        backup
                            .put(&Path::parse(path).unwrap(), bytes.clone().into())
                            .await
                            .unwrap();
                    }
                }
            }
            let new = world.fork(false).with_store(Arc::new(InMemory::new()));
            let report = restore(&new, Some(&backup), Undo::None).await;
            assert_eq!(report.spans, 136, "{moments:03b}");
            new.start().run_indexing().await;
            assert_eq!(answers(&new).await, expected, "{moments:03b}");
        }
    });
}

#[test]
fn a_corrupt_or_lost_block_is_repaired_and_a_corrupt_copy_is_never_taken() {
    wait(async {
        let first = aged_shop().await;
        let (backup, expected) = (backup_of(&first), answers(&first).await);
        for block in live_blocks(&first).await {
            for name in [DATA_NAME, "index", "bloom-0", META_NAME, ""] {
                let world = first.fork(false);
                match name {
                    "" => delete_all(&world.store, world.objects(&block).await.into_keys()).await,
                    _ => flip(&world.store, &format!("{block}{name}")).await,
                }
                let report = restore(&world, Some(&backup), Undo::None).await;
                assert_eq!((report.repaired_blocks.len(), report.blocks), (1, 0), "{name}");
                let (mut found, mut sound) =
                    (world.objects(&block).await, first.objects(&block).await);
                if [META_NAME, ""].contains(&name) {
                    // The new meta comes from the index.
                    let meta = format!("{block}{META_NAME}");
                    assert!(found.remove(&meta).is_some() && sound.remove(&meta).is_some());
                }
                assert!(found == sound, "{name}");
            }
            let (world, corrupt) = (first.fork(false), Arc::new(backup.fork()));
            flip(&corrupt, &format!("{block}{DATA_NAME}")).await;
            assert!(restore(&world, Some(&corrupt), Undo::None).await.is_empty());
            assert!(world.objects("").await == first.objects("").await);

            let new = world.with_store(Arc::new(InMemory::new()));
            let report =
                restore_with(&new, Some(&corrupt), RestoreOptions::default()).await.unwrap();
            assert!(report.problems.iter().any(|it| it.contains(&block)), "{report:?}");
            assert!(new.objects(&block).await.is_empty());
            restore(&new, Some(&backup), Undo::None).await;
            assert_stays(&new, &new.start(), &expected).await;
        }
    });
}

#[test]
fn a_corrupt_block_that_is_newer_than_the_backup_is_replaced_by_its_inputs() {
    wait(async {
        let world = Compactors::new(TenantCompaction::default());
        world.write(&[spans(1..=30, 1)]).await;
        let half = backup_of(&world);
        world.write(&[spans(11..=40, 2)]).await;
        let (backup, process) = (backup_of(&world), world.start());
        process.run_indexing().await;
        process.pass(2 * HOUR).await;
        let (expected, [merged]) = (answers(&world).await, &live_blocks(&world).await[..]) else {
            panic!()
        };
        flip(&world.store, &format!("{merged}{DATA_NAME}")).await;
        let plan =
            restorer(&world, world.store.clone(), Some(&half), Default::default()).plan().await;
        assert!(plan.unwrap().problems[0].contains("30 of its 60 spans"));
        let in_steps = world.fork(false);
        assert_eq!(
            restore_with(&in_steps, Some(&half), Default::default()).await.unwrap().spans,
            30
        );
        assert_eq!(restore(&in_steps, Some(&backup), Undo::None).await.replaced_blocks.len(), 1);
        assert_stays(&in_steps, &in_steps.start(), &expected).await;

        assert_eq!(restore(&world, Some(&backup), Undo::None).await.replaced_blocks.len(), 1);
        assert_stays(&world, &process, &expected).await;
    });
}

#[test]
fn blocks_that_retention_has_removed_rightly_stay_away() {
    wait(async {
        let mut world = shop(sampling()).await;
        let (backup, whole) = (backup_of(&world), answers(&world).await);
        let process = world.start();
        process.pass(11 * HOUR).await;
        process.pass(2 * HOUR).await;
        let downsampled = answers(&world).await;
        let report = restore_with(&world, Some(&backup), Default::default()).await.unwrap();
        assert!(report.is_empty() && report.outdated_blocks > 0, "{report:?}");
        assert!(report.problems[0].contains("correct the retention first"));
        assert_eq!(answers(&world).await, downsampled);

        let without_catalog = Arc::new(backup.fork());
        let saved = world.clone().with_store(without_catalog.clone());
        delete_all(&without_catalog, saved.objects("@catalog/").await.into_keys()).await;
        world.own.block_retention = 30 * DAY;
        // Only the manifest of the backup proves that all downsampled spans are back.
        for (backup, is_exact) in [(backup, true), (without_catalog, false)] {
            let world = world.fork(false);
            let early = RestoreOptions { seconds: Some(0..10), ..Default::default() };
            assert_eq!(restore_with(&world, Some(&backup), early).await.unwrap().source_blocks, 0);
            let report = restore(&world, Some(&backup), Undo::None).await;
            assert_eq!(report.estimated_segments == 0, is_exact);
            assert_stays(&world, &world.start(), &whole).await;
            assert!(
                world
                    .manifest()
                    .await
                    .segments
                    .iter()
                    .all(|it| !it.has_gaps && it.stage_nanos == 0 || it.totals.spans == 0)
            );
        }
    });
}

#[test]
fn a_restore_of_one_block_warns_only_of_the_counts_of_its_own_time() {
    wait(async {
        let world = aged_shop().await;
        let (mut later, older) = (spans(81..=90, 1), live_blocks(&world).await);
        for span in &mut later.resource_spans[0].scope_spans[0].spans {
            span.start_time_unix_nano += nanos(DAY);
            span.end_time_unix_nano += nanos(DAY);
        }
        world.write(&[later]).await;
        let (backup, blocks) = (backup_of(&world), live_blocks(&world).await);
        assert_eq!(blocks.len(), older.len() + 1);
        for block in blocks {
            let new = world.fork(false).with_store(Arc::new(InMemory::new()));
            let id = BlockId::parse(block.split('/').nth(1).unwrap()).unwrap();
            let options = RestoreOptions { blocks: vec![id], ..Default::default() };
            let report = restore_with(&new, Some(&backup), options).await.unwrap();
            assert!(report.spans > 0, "{report:?}");
            assert_eq!(report.estimated_segments > 0, older.contains(&block), "{report:?}");
        }
    });
}

#[test]
fn settings_that_retain_less_keep_the_files_for_a_day() {
    let mistakes: [fn(&mut TenantCompaction); 5] = [
        |own| own.block_retention = MINUTE,
        |own| own.keep.clear(),
        |own| *own = keeping(MINUTE, &[]),
        |own| *own = keeping(MINUTE, &[("{ }", 90 * DAY, 0.1)]),
        |own| own.max_bytes = 1,
    ];
    wait(async {
        let first = aged_shop().await;
        let until = first.now() + nanos(365 * DAY);
        kept::add(&*first.store, &tenant(), 65, until, first.now()).await.unwrap();
        let expected = answers(&first).await;
        for (number, mistake) in mistakes.into_iter().enumerate() {
            let mut world = first.fork(number % 2 == 1);
            mistake(&mut world.own);
            world.start().pass(10 * MINUTE).await;
            assert_ne!(answers(&world).await.traces, expected.traces, "{number}");
            let refused = restore_with(&world.fork(false), None, Default::default()).await.unwrap();
            assert!(
                !refused.problems.is_empty() || !refused.warnings.is_empty(),
                "{number}: {refused:?}"
            );

            // Another scheduler takes over, and the settings are put back three hours later.
            let process = world.start();
            process.pass(3 * HOUR).await;
            assert_eq!(process.metric(GRACE), 21. * 3_600., "{number}");
            let late = world.fork(false);
            world.own = sampling();
            let process = world.start();
            process.pass(MINUTE).await;
            assert!(process.metric(GRACE) > 0., "the alert lasts until the restore");
            restore(&world, None, Undo::None).await;
            assert_stays(&world, &process, &expected).await;
            assert_eq!(
                (process.metric(GRACE), world.objects("/checkpoints/").await.len()),
                (0., 0)
            );

            let process = late.start();
            process.pass(20 * HOUR).await;
            let files = late.objects(DATA_NAME).await.len();
            assert!(first.objects(DATA_NAME).await.len() <= files);
            process.pass(2 * HOUR).await;
            assert!(late.objects(DATA_NAME).await.len() < files && process.metric(GRACE) == 0.);
        }
    });
}

#[test]
fn a_full_disk_and_a_confirmation_end_the_grace_period() {
    wait(async {
        let mut first = shop(TenantCompaction::default()).await;
        first.own.block_retention = 13 * DAY;
        let (harmless, process) = (first.fork(false), first.start());
        process.pass(2 * HOUR).await;
        assert!(process.metric(GRACE) > 0.);
        assert!(first.objects(".compacted").await.is_empty(), "nothing is due, so nothing is held");

        let mut world = harmless;
        world.own.block_retention = MINUTE;
        let process = world.start();
        process.pass(10 * MINUTE).await;
        let id = request(&world, Action::Delete, &LISTED).await;
        process.pass(2 * HOUR).await;
        assert!(receipt(&world, id).await.obstacles[0].contains("skein retention confirm"));
        assert!(!world.objects(DATA_NAME).await.is_empty());

        let full = Compactors { is_disk_full: true, ..world.fork(false) };
        full.start().cycle().await;
        assert!(full.objects(DATA_NAME).await.is_empty());

        assert!(grace::confirm(&*world.store, &tenant()).await.unwrap());
        pass_until_erased(&world, &process, id).await;
        assert!(world.objects(DATA_NAME).await.is_empty() && process.metric(GRACE) == 0.);
    });
}

#[test]
fn a_cancelled_request_leaves_everything_as_it_was() {
    for action in [Action::Delete, mask()] {
        wait(async {
            let first = aged_shop().await;
            let until = first.now() + nanos(365 * DAY);
            kept::add(&*first.store, &tenant(), 65, until, first.now()).await.unwrap();
            first.write(&[spans(81..=90, 1)]).await;
            let all: Vec<u128> = (1..=95).filter(|trace| trace % 5 < 3).collect();
            for cycles in 0..2 {
                let (world, untouched) = (first.fork(cycles == 1), first.fork(false));
                let (id, process) = (request(&world, action.clone(), &all).await, world.start());
                for _ in 0..cycles {
                    process.cycle().await;
                    assert_eq!(receipt(&world, id).await.state, State::Rewritten);
                    // Late spans of listed traces, and new traces.
                    for world in [&world, &untouched] {
                        world.write(&[spans(85..=95, 2)]).await;
                    }
                    process.run_indexing().await;
                    process.pass(50 * MINUTE).await;
                }
                assert!(matches!(cancel(&world, id).await, Cancel::Accepted(_)));
                process.cycle().await;
                let receipt = receipt(&world, id).await;
                assert!(receipt.is_undone() && receipt.obstacles.is_empty(), "{receipt:?}");
                assert_stays(&world, &process, &answers(&untouched).await).await;
                assert_eq!(kept::read(&*world.store, &tenant()).await.unwrap().traces.len(), 1);
                assert_eq!(world.objects(&id.to_string()).await.len(), 1, "only the receipt stays");
            }
        });
    }
}

#[test]
fn cancelling_one_request_leaves_the_others_in_force() {
    wait(async {
        let first = shop(TenantCompaction::default()).await;
        let requests = [(mask(), [7, 30]), (mask(), [7, 41]), (Action::Delete, [10, 30])];
        for cancelled in [&[0][..], &[1], &[2], &[0, 1], &[2, 0, 1]] {
            let (world, untouched) = (first.fork(false), first.fork(false));
            let (process, other, mut ids) = (world.start(), untouched.start(), Vec::new());
            for (at, (action, traces)) in requests.iter().enumerate() {
                ids.push(request(&world, action.clone(), traces).await);
                if !cancelled.contains(&at) {
                    request(&untouched, action.clone(), traces).await;
                }
                process.pass(MINUTE).await;
            }
            for &at in cancelled {
                cancel(&world, ids[at]).await;
                process.pass(MINUTE).await;
            }
            other.pass(MINUTE).await;
            assert_stays(&world, &process, &answers(&untouched).await).await;
        }
    });
}

#[test]
fn a_kill_at_each_write_of_a_cancellation() {
    wait(async {
        let first = shop(TenantCompaction::default()).await;
        let (expected, id) = (answers(&first).await, request(&first, mask(), &LISTED).await);
        first.start().cycle().await;
        cancel(&first, id).await;
        for writes in crash_points(3).map(i64::from) {
            let world = first.fork(false);
            let (process, store) = world.start_dying(writes);
            process.cycle().await;
            assert_eq!(world.start().pass(11 * MINUTE).await, 0, "killed after {writes} writes");
            assert!(receipt(&world, id).await.is_undone(), "killed after {writes} writes");
            assert_eq!(answers(&world).await, expected, "killed after {writes} writes");
            if !store.has_failed() {
                return assert!(writes > 10);
            }
        }
    });
}

#[test]
fn a_kill_at_each_write_of_a_restore() {
    wait(async {
        let mut first = aged_shop().await;
        let (backup, expected) = (backup_of(&first), answers(&first).await);
        let empty = first.fork(false).with_store(Arc::new(InMemory::new()));
        first.own.block_retention = MINUTE;
        first.start().pass(10 * MINUTE).await;
        first.own = sampling();
        for (first, backup) in [(first, None), (empty, Some(&backup))] {
            for writes in crash_points(3).map(i64::from) {
                let (world, when) = (first.fork(false), format!("killed after {writes} writes"));
                let store =
                    Arc::new(FaultyStore::failing(world.store.clone(), writes, LastChange::Lost));
                drop(restorer(&world, store.clone(), backup, Default::default()).apply().await);
                if writes % 2 == 0 {
                    world.start().pass(11 * MINUTE).await;
                }
                let report = restore_with(&world, backup, Default::default()).await.unwrap();
                assert_eq!(report.problems, [""; 0], "{when}");
                assert_eq!(world.start().pass(MINUTE).await, 0, "{when}");
                assert_eq!(answers(&world).await, expected, "{when}");
                if !store.has_failed() {
                    assert!(writes > 10);
                    break;
                }
            }
        }
    });
}

/// Restores without a backup. Just before read number `at`, the scheduler deletes the data of `block`.
/// Returns None if the restore has fewer reads.
async fn restore_during_deletion(
    world: &Compactors,
    block: &BlockMeta,
    at: usize,
) -> Option<Report> {
    let (store, reads) = (FaultyStore::new(world.store.clone()), Arc::new(AtomicUsize::new(0)));
    let (objects, data, counted) =
        (world.store.clone(), block.object_path(DATA_NAME), reads.clone());
    store.hold(move |request, _| {
        if request == Request::Get && counted.fetch_add(1, SeqCst) == at {
            objects.delete(&data).now_or_never().unwrap().unwrap();
        }
        false
    });
    let report = restorer(world, Arc::new(store), None, Default::default()).apply().await;
    let report = report.unwrap_or_else(|error| panic!("deleted at read {at}: {error}"));
    assert_eq!(report.problems, [""; 0], "deleted at read {at}");
    (reads.load(SeqCst) > at).then_some(report)
}

#[test]
fn a_replaced_block_is_deleted_at_each_read_of_a_restore() {
    wait(async {
        let first = Compactors::new(TenantCompaction::default());
        let replaced = first.write(&[spans(1..=30, 1)]).await;
        add(&first, 31..=60).await;
        for at in 0.. {
            match restore_during_deletion(&first.fork(false), &replaced, at).await {
                Some(report) => {
                    assert!(report.is_empty() && report.warnings.is_empty(), "{report:?}")
                }
                None => return assert!(at > 5),
            }
        }
    });
}

#[test]
fn an_expired_block_is_deleted_at_each_read_of_a_restore() {
    wait(async {
        let first = Compactors::new(TenantCompaction::default());
        let expired =
            [first.write(&[spans(1..=30, 1)]).await, first.write(&[spans(31..=50, 1)]).await];
        for block in &expired {
            mark_compacted(&*first.store, block).await.unwrap();
        }
        let mut outcomes = BTreeSet::new();
        for at in 0.. {
            let world = first.fork(false);
            let Some(report) = restore_during_deletion(&world, &expired[0], at).await else {
                break;
            };
            assert_eq!(
                world.search("{ }").await.len() as u64,
                report.spans,
                "deleted at read {at}"
            );
            outcomes.insert((report.spans, report.warnings.len()));
        }
        // It is deleted before the plan needs it, before it is copied, or afterwards.
        assert_eq!(Vec::from_iter(outcomes), [(20, 0), (20, 1), (50, 0)]);
    });
}
