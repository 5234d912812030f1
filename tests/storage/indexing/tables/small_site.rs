//! A site whose memory keeps each block too small for rollup tables of its own.

use skein_bucket::slow::{Delay, SlowStore};

use super::*;

const DAYS: u64 = 6;
const TRACES_PER_DAY: u64 = 86_400 / 5;
const BLOCK_TRACES: u64 = 20;

/// Returns the number of spans that a cold panel counts, and its requests.
async fn cold_panel(store: Arc<InMemory>) -> (f64, u64) {
    let zero = std::time::Duration::ZERO;
    let delay = Delay::Time { latency: zero, jitter: zero, bytes_per_second: 0 };
    let (slow, catalog) = (Arc::new(SlowStore::new(store, delay)), new_catalog());
    let store: Arc<dyn ObjectStore> = slow.clone();
    poller(&store, &catalog).refresh(&tenant()).await.unwrap();
    let engine = Engine::new(store, catalog, Arc::new(NoLiveSpans), EngineSettings::default());
    let (start, end) = (FIRST_SECOND * SECOND, (FIRST_SECOND + DAYS * 86_400) * SECOND);
    let intervals = Intervals::of_range(start, end, 3_600 * SECOND).unwrap();
    let request =
        MetricsRequest::new("{ } | count_over_time() by (resource.service.name)", intervals);
    let (answer, traffic) = slow.during(engine.metrics(&tenant(), request, None)).await;
    let series = answer.unwrap().series;
    (series.iter().flat_map(|it| &it.samples).map(|it| it.value).sum(), traffic.requests as u64)
}

/// Returns the requests of a cold panel if each day has this many full blocks.
async fn requests_with(blocks_per_day: u64, habits: Habits) -> u64 {
    let store = Arc::new(InMemory::new());
    let indexer = Indexer::new(store.clone(), habits);
    for day in 0..DAYS {
        for half in [0..blocks_per_day / 2, blocks_per_day / 2..blocks_per_day] {
            indexer.pass(8 * HOUR).await;
            for first in half.map(|block| 1 + day * TRACES_PER_DAY + block * BLOCK_TRACES) {
                write(&indexer, first..first + BLOCK_TRACES, 1).await;
            }
            indexer.run_indexing(&tenant()).await;
        }
        indexer.pass(8 * HOUR).await;
    }
    indexer.pass(8 * HOUR).await;
    let (spans, requests) = cold_panel(store).await;
    assert_eq!(spans, (DAYS * blocks_per_day * BLOCK_TRACES) as f64);
    requests
}

#[test]
fn the_requests_of_a_cold_panel_follow_the_days_and_not_the_blocks() {
    const fn habits<const HAS_AGGREGATES: bool>() -> Habits {
        let limits = |it: &mut skein_compact::jobs::JobLimits| {
            it.patch_spans = BLOCK_TRACES;
            it.tables = TableLimits { block_spans_min: 3 * BLOCK_TRACES, ..TableLimits::ALWAYS };
            if !HAS_AGGREGATES {
                it.tables.rows_per_span_max = 0.0;
            }
        };
        Habits { limits, merges: true, ..HABITS }
    }
    wait(async {
        for habits in [habits::<true>(), habits::<false>()] {
            let requests = requests_with(8, habits).await;
            // Scanning would take two requests per block, and so 16 per day.
            assert!(requests <= DAYS * 10, "{requests}");
        }
    });
}
