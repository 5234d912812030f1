//! Rules, single kept traces and `max_bytes` keep just what they promise, whatever fails.

use std::{collections::HashMap, sync::Arc, time::Duration};

use object_store::{ObjectStoreExt, path::Path};
use prometheus::Registry;
use skein_base::clock::nanos;
use skein_catalog::{kept, meta::DATA_NAME};
use skein_compact::{TenantCompaction, keep::KeepRule, restore::Restore};
use skein_query::{QueryService, TraceRequest};
use skein_spans::{TraceId, sample_rate::SampleRate};
use skein_store::{MeteredStore, StoreMetrics};
use skein_testkit::effort::crash_points;

use super::{
    compactors::{Compactors, MINUTE, Process, Traces, spans, tenant},
    indexer::{DAY, HOUR},
};
use crate::support::{harness::wait, otlp};

const ERRORS: &str = "{ status = error }";
const FAILING: &str = "skein_retention_failing";

pub fn keeping(block_retention: Duration, rules: &[(&str, Duration, f64)]) -> TenantCompaction {
    let rule =
        |&(query, time, share): &(&str, _, _)| KeepRule::new(query, query, time, share).unwrap();
    TenantCompaction {
        block_retention,
        keep: rules.iter().map(rule).collect(),
        ..Default::default()
    }
}

/// The example of the manual.
fn example() -> TenantCompaction {
    let month = 30 * DAY;
    keeping(
        3 * DAY,
        &[(ERRORS, month, 1.), ("{ trace:duration > 2s }", month, 1.), ("{ }", month, 0.05)],
    )
}

fn is_sampled(share: f64, trace: u128) -> bool {
    SampleRate::of_number(share).unwrap().keeps(trace)
}

async fn keep(world: &Compactors, trace: u128, time: Duration) {
    kept::add(&*world.store, &tenant(), trace, world.now() + nanos(time), world.now())
        .await
        .unwrap();
}

/// Returns a world with the traces 1 to 60 of two spans each, in two blocks and a patch.
async fn shop(own: TenantCompaction) -> Compactors {
    let world = Compactors::new(TenantCompaction { compaction_disabled: true, ..own });
    world.write(&[spans(1..=30, 1), spans(1..=28, 2)]).await;
    world.write(&[spans(31..=60, 1), spans(29..=60, 2)]).await;
    let process = world.start();
    process.run_indexing().await;
    process.pass(MINUTE).await;
    world
}

/// Returns those traces of [`shop`] that pass `stays`.
fn of_shop(stays: impl Fn(u128) -> bool) -> Traces {
    (1..=60).filter(|&trace| stays(trace)).map(|trace| (trace, 2)).collect()
}

/// Lets each of `steps` pass, and kills the scheduler at its first write, then at its second one, and
/// so on. No trace that must stay is ever missing or partial, and the next scheduler leaves just
/// these. A step with `true` must keep the counts of the beginning.
async fn kill_at_each_write(
    first: &Compactors,
    steps: &[(Duration, Traces, bool)],
    is_cluster: bool,
) {
    let (all, counts) = (first.search("{ }").await, first.counts().await);
    for writes in crash_points(6).map(i64::from) {
        let world = first.fork(is_cluster);
        let ((mut process, store), mut was_killed) = (world.start_dying(writes), false);
        for (step, (time, expected, keeps_counts)) in steps.iter().enumerate() {
            let when = format!("step {step}, killed after {writes} writes");
            process.pass(*time).await;
            if store.has_failed() && !std::mem::replace(&mut was_killed, true) {
                let left = world.search("{ }").await;
                assert!(expected.keys().all(|id| left.contains_key(id)), "{when}: {left:?}");
                assert!(left.iter().all(|(id, spans)| all[id] == *spans), "{when}: {left:?}");
                process = world.start();
                assert_eq!(process.cycle().await.failed, 0, "{when}");
            } else if !was_killed && writes > 0 {
                // An earlier round has checked this step.
                continue;
            }
            assert_eq!(world.search("{ }").await, *expected, "{when}");
            if *keeps_counts {
                assert_eq!(world.counts().await, counts, "{when}");
            }
        }
        if !was_killed {
            println!("{writes} writes");
            return assert!(writes > 10);
        }
    }
}

fn kill_each_stage(is_cluster: bool) {
    wait(async {
        let rules = [("{ }", 20 * HOUR, 0.5), ("{ }", 40 * HOUR, 0.2), (ERRORS, 40 * HOUR, 1.)];
        let world = shop(keeping(10 * HOUR, &rules)).await;
        let kept = (1..).find(|&trace| !is_sampled(0.5, trace)).unwrap();
        keep(&world, kept, 60 * HOUR).await;
        let with =
            |share| of_shop(|it| is_sampled(share, it) || it.is_multiple_of(10) || it == kept);
        let steps = [
            (11 * HOUR, with(0.5), true),
            (10 * HOUR, with(0.2), true),
            (20 * HOUR, of_shop(|it| it == kept), false),
            (20 * HOUR, Traces::new(), false),
        ];
        kill_at_each_write(&world, &steps, is_cluster).await;
    });
}

#[test]
fn a_kill_at_each_write_of_each_stage_in_one_process() {
    kill_each_stage(false);
}

#[test]
fn a_kill_at_each_write_of_each_stage_in_a_cluster() {
    kill_each_stage(true);
}

/// Returns a world with three blocks of 300 traces that came a minute apart, and their sizes.
async fn three_blocks(own: TenantCompaction) -> (Compactors, Vec<u64>) {
    let (world, mut sizes) =
        (Compactors::new(TenantCompaction { compaction_disabled: true, ..own }), vec![]);
    for first in [1, 301, 601] {
        sizes.push(world.write(&[spans(first..first + 300, 1)]).await.data_bytes);
        world.clock.advance(MINUTE);
    }
    let process = world.start();
    process.run_indexing().await;
    process.pass(MINUTE).await;
    (world, sizes)
}

fn of_three_blocks(stays: impl Fn(u128) -> bool) -> Traces {
    (1..=900).filter(|&trace| stays(trace)).map(|trace| (trace, 1)).collect()
}

#[test]
fn max_bytes_downsamples_the_oldest_block_first_and_deletes_downsampled_ones_last() {
    wait(async {
        let (mut world, sizes) = three_blocks(keeping(3 * DAY, &[(ERRORS, 30 * DAY, 1.)])).await;
        world.own.max_bytes = sizes.iter().sum::<u64>() - 1;
        let steps = [(MINUTE, of_three_blocks(|it| it > 300 || it.is_multiple_of(10)), true)];
        for is_cluster in [false, true] {
            kill_at_each_write(
                &world,
                &[steps[0].clone(), (2 * HOUR, steps[0].1.clone(), true)],
                is_cluster,
            )
            .await;
        }
        let process = world.start();
        process.cycle().await;
        assert_eq!(process.metric("skein_retention_complete_seconds"), 4. * 60.);

        keep(&world, 20, 365 * DAY).await;
        world.own.max_bytes = 1;
        assert_eq!(world.start().pass(MINUTE).await, 0);
        assert_eq!(world.search("{ }").await, Traces::from([(20, 1)]));
    });
}

#[test]
fn max_bytes_without_rules_deletes_the_oldest_blocks_but_no_kept_trace() {
    wait(async {
        let (mut world, sizes) = three_blocks(TenantCompaction::default()).await;
        world.own.max_bytes = sizes.iter().sum();
        world.start().cycle().await;
        assert_eq!(world.search("{ }").await.len(), 900);
        // The first block is not enough, and the kept trace needs less than the second one.
        world.own.max_bytes = sizes[1] + sizes[2] - 1;
        keep(&world, 400, DAY).await;
        let left = of_three_blocks(|it| it > 600 || it == 400);
        let steps = [(MINUTE, left.clone(), false), (2 * HOUR, left, false)];
        for is_cluster in [false, true] {
            kill_at_each_write(&world, &steps, is_cluster).await;
        }
    });
}

#[test]
fn a_single_trace_is_kept_without_rules_until_it_is_removed() {
    wait(async {
        let world = shop(keeping(10 * HOUR, &[])).await;
        // This block is past its retention before a scheduler sees it.
        world.write(&[spans(61..=62, 1)]).await;
        for trace in [7, 29, 61] {
            keep(&world, trace, 365 * DAY).await;
        }
        world.clock.advance(12 * HOUR);
        let process = world.start();
        assert_eq!(process.pass(2 * DAY).await, 0);
        assert_eq!(world.search("{ }").await, Traces::from([(7, 2), (29, 2), (61, 1)]));
        kept::remove(&*world.store, &tenant(), 29).await.unwrap();
        keep(&world, 61, HOUR).await;
        assert_eq!(process.pass(2 * DAY).await, 0);
        assert_eq!(world.search("{ }").await, Traces::from([(7, 2)]));
        assert!(kept::read(&*world.store, &tenant()).await.unwrap().released.is_empty());
    });
}

#[test]
fn a_corrupt_list_of_kept_traces_stops_downsampling_and_expiry() {
    for rules in [&[][..], &[(ERRORS, 40 * HOUR, 1.)]] {
        wait(async {
            let world = shop(keeping(10 * HOUR, rules)).await;
            let path = kept::kept_path(&tenant());
            world.store.put(&path, "{".into()).await.unwrap();
            let process = world.start();
            for _ in 0..4 {
                process.pass(12 * HOUR).await;
                assert_eq!((world.search("{ }").await.len(), process.metric(FAILING)), (60, 1.));
            }
            world.store.delete(&path).await.unwrap();
            process.pass(HOUR).await;
            assert_eq!((world.search("{ }").await.len(), process.metric(FAILING)), (0, 0.));
        });
    }
}

#[test]
fn a_block_that_cannot_be_downsampled_stays_and_holds_up_no_indexing() {
    wait(async {
        let (world, _) = three_blocks(keeping(10 * HOUR, &[(ERRORS, 30 * DAY, 1.)])).await;
        let (path, bytes) = world.objects(DATA_NAME).await.pop_first().unwrap();
        world.store.put(&Path::from(&*path), "x".into()).await.unwrap();
        let process = world.start();
        assert!(process.pass(11 * HOUR).await > 0);
        assert_eq!(process.metric(FAILING), 1.);
        world.write(&[spans([1001], 1)]).await;
        process.pass(HOUR).await;
        assert_eq!(process.metric("skein_catalog_unsettled_blocks"), 0.);

        world.store.put(&Path::from(path), bytes.into()).await.unwrap();
        assert_eq!(process.pass(2 * HOUR).await, 0);
        let mut expected = of_three_blocks(|it| it.is_multiple_of(10));
        expected.insert(1001, 1);
        assert_eq!((world.search("{ }").await, process.metric(FAILING)), (expected, 0.));
    });
}

#[test]
fn a_downsampling_with_wrong_rules_can_be_undone() {
    wait(async {
        let mut world = shop(keeping(10 * HOUR, &[("{ }", 40 * HOUR, 0.1)])).await;
        let counts = world.counts().await;
        world.start().pass(11 * HOUR).await;
        assert_eq!(world.search("{ }").await, of_shop(|it| is_sampled(0.1, it)));

        world.own.keep = keeping(10 * HOUR, &[("{ }", 40 * HOUR, 0.5)]).keep;
        let (store, clock) = (world.store.clone(), world.clock.clone());
        let settings = world.settings.of_tenant(&world.own);
        let mut restore = Restore::new(store, None, clock, tenant(), settings, Default::default());
        assert_eq!(restore.apply().await.unwrap().problems, [""; 0]);
        assert_eq!(world.start().pass(MINUTE).await, 0);
        assert_eq!(world.search("{ }").await, of_shop(|it| is_sampled(0.5, it)));
        assert_eq!(world.counts().await, counts);
    });
}

/// Writes a block every four hours for 36 days. Returns the most index segments that the manifest had.
async fn run_for_weeks(world: &Compactors, process: &Process) -> usize {
    let mut most = 0;
    for block in 0..36 * 6 {
        world.write(&[spans(block * 10 + 1..=block * 10 + 10, 1)]).await;
        assert_eq!(process.pass(4 * HOUR).await, 0);
        most = most.max(world.manifest().await.segments.len());
    }
    most
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn recorded_traces_are_downsampled_by_the_example_rules() {
        let requests: Vec<_> = otlp::requests("shellci").collect();
        // The first start, the last end, and true for an error.
        let mut facts: HashMap<u128, (u64, u64, bool)> = HashMap::new();
        let scopes =
            requests.iter().flat_map(|it| &it.resource_spans).flat_map(|it| &it.scope_spans);
        for span in scopes.flat_map(|scope| &scope.spans) {
            let id = u128::from_be_bytes(span.trace_id[..].try_into().unwrap());
            let (start, end, has_error) = facts.entry(id).or_insert((u64::MAX, 0, false));
            (*start, *end) =
                (span.start_time_unix_nano.min(*start), span.end_time_unix_nano.max(*end));
            *has_error |= span.status.as_ref().is_some_and(|status| status.code == 2);
        }
        let is_valued =
            |id: &u128| facts[id].2 || facts[id].1.saturating_sub(facts[id].0) > 2_000_000_000;
        let stays = |id: &u128| is_valued(id) || is_sampled(0.05, *id);
        let kept = *facts.keys().filter(|id| !stays(id)).min().unwrap();
        let sent = otlp::digests(requests.iter().cloned());

        wait(async {
            let world = Compactors::new(example());
            let process = world.start();
            for part in requests.chunks(requests.len().div_ceil(6)) {
                world.write(part).await;
                process.pass(3 * HOUR).await;
            }
            keep(&world, kept, 40 * DAY).await;
            let (all, counts) = (world.search("{ }").await, world.counts().await);
            assert_eq!(all.len(), facts.len());
            assert_eq!(counts.values().sum::<f64>(), f64::from(all.values().sum::<u32>()));
            process.pass(2 * DAY + 5 * HOUR).await;
            assert_eq!(world.search("{ }").await, all, "within the retention");

            assert_eq!(process.pass(2 * DAY).await, 0);
            let mut expected = all.clone();
            expected.retain(|id, _| stays(id) || *id == kept);
            let sampled = expected.keys().filter(|id| !is_valued(id)).count();
            println!(
                "{} of {} traces stay, {sampled} by chance or by id",
                expected.len(),
                all.len()
            );
            assert!(sampled > 10 && expected.len() < all.len() * 3 / 4);
            assert_eq!(world.search("{ }").await, expected);
            assert_eq!(world.counts().await, counts);
            let engine = world.engine().await;
            for id in facts.iter().filter(|(_, facts)| facts.2).map(|(id, _)| id.to_be_bytes()) {
                let trace =
                    engine.trace_by_id(&tenant(), TraceRequest::whole(TraceId(id))).await.unwrap();
                let mut digests: Vec<u64> = otlp::canonical(&trace.resource_spans().unwrap())
                    .iter()
                    .map(otlp::digest)
                    .collect();
                digests.sort_unstable();
                assert_eq!(digests, sent[&id], "{}", otlp::hex(&id));
            }

            assert_eq!(process.pass(24 * DAY).await, 0);
            let manifest = world.manifest().await;
            assert!(
                manifest.segments.len() == 2 && !manifest.segments.iter().any(|it| it.is_spent()),
                "{manifest:?}"
            );
            assert_eq!((world.search("{ }").await, world.counts().await), (expected, counts));
            assert_eq!(process.pass(3 * DAY).await, 0);
            assert_eq!(world.search("{ }").await, Traces::from([(kept, all[&kept])]));
            assert_eq!(process.pass(14 * DAY).await, 0);
            assert_eq!(
                world.objects("").await.into_keys().collect::<Vec<_>>(),
                ["@kept/single-tenant"]
            );
        });
    }

    #[test]
    fn a_month_of_rules_needs_few_jobs_and_an_idle_tenant_no_request() {
        wait(async {
            let (world, requests) =
                (Compactors::new(example()), StoreMetrics::new(&Registry::new()).unwrap());
            let process = world
                .start_on(Arc::new(MeteredStore::remote(world.store.clone(), requests.clone())));
            keep(&world, 1, 365 * DAY).await;
            let segments = run_for_weeks(&world, &process).await;
            let jobs = |kind| process.metric(&format!("skein_catalog_jobs_total{{kind=\"{kind}\""));
            let (downsamplings, joins) = (jobs("thin"), jobs("join"));
            println!("at most {segments} segments, {downsamplings} downsamplings, {joins} merges");
            // A day has three or four windows. Each is joined, downsampled and shed once; then the day is
            // joined twice: its rollups, and its downsampled blocks.
            assert!(segments <= 80 && downsamplings <= 36. * 4. && joins <= 36. * 10.);
            let oldest: Vec<u128> = world.search("{ }").await.into_keys().take(2).collect();
            assert!(oldest[0] == 1 && (4 * 60..=6 * 60 + 10).contains(&oldest[1]), "{oldest:?}");

            // The third cycle also lists the tenants, and the fourth the retention records.
            for _ in 0..4 {
                process.pass(2 * MINUTE).await;
            }
            let counted = || ["GET", "PUT", "LIST"].map(|kind| requests.requests(kind));
            let before = counted();
            process.pass(MINUTE / 2).await;
            assert_eq!(counted(), [before[0], before[1], before[2] + 2], "markers and deletions");
        });
    }
}
