//! Metrics queries over downsampled blocks: exact by rollups, weighted by scans, and partial with gaps.

use std::sync::Arc;

use object_store::ObjectStore;
use skein_base::time::intervals::Intervals;
use skein_catalog::deletions::{Action, Deletion, Receipt};
use skein_compact::{TenantCompaction, keep::KeepRule};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::{MetricsRequest, MetricsResult, QueryService};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, sample_rate::SampleRate};
use skein_testkit::world::new_catalog;

use super::{
    compactors::{Compactors, SECOND, spans, tenant},
    indexer::{DAY, FIRST_SECOND, poller},
};
use crate::support::harness::wait;

const TRACES: u128 = 400;
const ERRORS: (&str, f64) = ("{ status = error }", 1.);
const COUNT: &str = "{ } | count_over_time()";
/// Counts all spans too, but no rollup can answer it.
const SCANNED: &str = "{ trace:duration >= 0s } | count_over_time()";

/// Returns the window between two seconds after [`FIRST_SECOND`]. All spans start at the second 90.
fn seconds(start: u64, end: u64) -> Intervals {
    Intervals::of_instant((FIRST_SECOND + start) * SECOND, (FIRST_SECOND + end) * SECOND).unwrap()
}

fn hour() -> Intervals {
    seconds(0, 3600)
}

/// Returns a world with [`TRACES`] traces of one span, after `rules` have downsampled them.
async fn downsampled(rules: &[(&str, f64)]) -> Compactors {
    let rule =
        |&(query, share): &(&str, f64)| KeepRule::new(query, query, 30 * DAY, share).unwrap();
    let keep = rules.iter().map(rule).collect();
    let world =
        Compactors::new(TenantCompaction { block_retention: DAY, keep, ..Default::default() });
    world.write(&[spans(1..=TRACES, 1)]).await;
    let process = world.start();
    process.run_indexing().await;
    // The later days give the scheduler time to join the index segments.
    assert_eq!(process.pass(5 * DAY).await, 0);
    assert!(world.search("{ }").await.len() < TRACES as usize / 2, "nothing was downsampled");
    world
}

async fn answer(engine: &Engine, query: &str, intervals: Intervals) -> MetricsResult {
    engine.metrics(&tenant(), MetricsRequest::new(query, intervals), None).await.unwrap()
}

fn values(answer: &MetricsResult) -> Vec<f64> {
    answer.series.iter().map(|series| series.samples[0].value).collect()
}

/// Returns the value of each series, and whether the answer has gaps.
async fn ask(engine: &Engine, query: &str, intervals: Intervals) -> (Vec<f64>, bool) {
    let answer = answer(engine, query, intervals).await;
    (values(&answer), answer.stats.scans_with_gaps > 0)
}

/// Returns the traces without an error that the share 0.25 keeps.
fn sampled() -> Vec<u128> {
    let share = SampleRate::of_number(0.25).unwrap();
    (1..=TRACES).filter(|trace| !trace.is_multiple_of(10) && share.keeps(*trace)).collect()
}

#[test]
fn rollups_stay_exact_and_scans_use_weights() {
    wait(async {
        let world = downsampled(&[ERRORS, ("{ }", 0.25)]).await;
        let (engine, estimate) = (world.engine().await, (40 + 4 * sampled().len()) as f64);
        assert_ne!(estimate, 400., "this test could not tell a scan from a rollup");
        assert_eq!(ask(&engine, COUNT, hour()).await, (vec![400.], false));
        assert_eq!(ask(&engine, SCANNED, hour()).await, (vec![estimate], false));
        assert_eq!(ask(&engine, COUNT, seconds(70, 3600)).await, (vec![estimate], false));
        let bounds =
            async |query| ask(&engine, &format!("{query} with (confidence=true)"), hour()).await.0;
        assert_eq!(bounds(COUNT).await, [400.; 3]);
        let [value, lower, upper] = bounds(SCANNED).await[..] else { panic!("no interval") };
        assert!(
            value == estimate && (250. ..400.).contains(&lower) && (400. ..550.).contains(&upper)
        );

        world.write(&[spans([sampled()[0]], 2)]).await;
        world.start().run_indexing().await;
        let engine = world.engine().await;
        assert_eq!(ask(&engine, COUNT, hour()).await, (vec![401.], false), "a late span");
        assert_eq!(ask(&engine, SCANNED, hour()).await, (vec![estimate + 1.], false));
    });
}

#[test]
fn an_answer_has_gaps_unless_rollups_fill_them() {
    wait(async {
        let engine = downsampled(&[ERRORS]).await.engine().await;
        for (query, intervals, count, has_gaps) in [
            (COUNT, hour(), 400., false),
            (SCANNED, hour(), 40., true),
            (COUNT, seconds(70, 3600), 40., true),
            // No kept trace matches, but a dropped one might have.
            ("{ span.user = `x` } | count_over_time()", hour(), 0., true),
            (SCANNED, seconds(600, 3600), 0., false),
        ] {
            // The second answer comes from the cache.
            for _ in 0..2 {
                assert_eq!(
                    ask(&engine, query, intervals).await,
                    (vec![count], has_gaps),
                    "{query}"
                );
            }
        }
    });
}

#[test]
fn cached_series_keep_their_weights_and_lose_deleted_traces() {
    wait(async {
        let world = downsampled(&[ERRORS, ("{ }", 0.25)]).await;
        let (store, catalog) = (world.store.clone() as Arc<dyn ObjectStore>, new_catalog());
        poller(&store, &catalog).refresh(&tenant()).await.unwrap();
        let engine =
            Engine::new(store, catalog.clone(), Arc::new(NoLiveSpans), EngineSettings::default());
        let first = answer(&engine, SCANNED, hour()).await;
        let second = answer(&engine, SCANNED, hour()).await;
        assert!(second.stats.row_groups_cached > 0 && values(&second) == values(&first));

        let deletion = Deletion {
            id: BlockId::random(),
            action: Action::Delete,
            query: None,
            traces: vec![sampled()[0]],
            times: std::iter::once(0..u64::MAX).collect(),
            receipt: Receipt::default(),
        };
        catalog.set_deletion(&tenant(), Arc::new(deletion));
        // The rollup still counts the trace, so it must not answer.
        for query in [SCANNED, COUNT] {
            assert_eq!(ask(&engine, query, hour()).await.0, [values(&first)[0] - 4.], "{query}");
        }
    });
}

#[test]
fn cached_series_follow_a_range_that_moves_between_exact_counts_and_estimates() {
    wait(async {
        let world = downsampled(&[ERRORS, ("{ }", 0.25)]).await;
        let engine = world.engine().await;
        // Only a range with the whole minute of the spans can use the counts of the discarded ones.
        for intervals in [0, 70, 60, 80, 0].map(|start| seconds(start, start + 3600)) {
            let cold = world.engine().await;
            for query in [COUNT, "{ duration < 500ms } || { status = error } | count_over_time()"] {
                let expected = ask(&cold, query, intervals).await;
                assert_eq!(ask(&engine, query, intervals).await, expected, "{query} {intervals:?}");
            }
        }
    });
}
