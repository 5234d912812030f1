//! A tenant whose blocks are all too small for rollup tables of their own, under the default limits.

use std::{sync::Arc, time::Duration};

use object_store::ObjectStore;
use skein_base::time::intervals::Intervals;
use skein_bucket::slow::{Delay, SlowStore};
use skein_compact::{TenantCompaction, jobs::TableLimits};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_query::{MetricsRequest, MetricsResult, QueryService};
use skein_source::live::NoLiveSpans;
use skein_testkit::world::new_catalog;

use super::{
    compactors::{Compactors, SECOND, tenant},
    indexer::{DAY, FIRST_SECOND, HOUR, poller},
};
use crate::support::{harness::wait, otlp};

const DAYS: u64 = 30;
/// The spans that arrive by noon and by midnight.
const HALVES: [u64; 2] = [1_950, 60];
const REQUESTS_MAX: usize = 400;

/// Returns the spans of half a day. Some have started on the day before.
fn half_of_day(day: u64, half: u64) -> ExportTraceServiceRequest {
    let count = HALVES[half as usize];
    let span = |number: u64| {
        let trace = u128::from((2 * day + half) << 32 | (number + 1)).to_be_bytes();
        let second = FIRST_SECOND + day * 86_400 + half * 43_200 + number * 43_200 / count - 30;
        let duration = 1_000_000 + number * number * 7_919 % 90_000_000;
        let name = ["GET /cart", "POST /order", "SELECT"][number as usize % 3];
        otlp::span(trace, 1, 0, name, second * SECOND + 1, duration)
    };
    otlp::request("shop", (0..count).map(span).collect())
}

/// Returns the answer of a process without caches, and its requests.
async fn cold_panel(world: &Compactors, query: &str, step_seconds: u64) -> (MetricsResult, usize) {
    let delay =
        Delay::Time { latency: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: 0 };
    let slow = Arc::new(SlowStore::new(world.store.clone(), delay));
    let store: Arc<dyn ObjectStore> = slow.clone();
    let catalog = new_catalog();
    poller(&store, &catalog).refresh(&tenant()).await.unwrap();
    let engine = Engine::new(store, catalog, Arc::new(NoLiveSpans), EngineSettings::default());
    let start = (FIRST_SECOND - 86_400) * SECOND;
    let end = (FIRST_SECOND + DAYS * 86_400) * SECOND;
    let intervals = Intervals::of_range(start, end, step_seconds * SECOND).unwrap();
    let request = MetricsRequest { exemplars: 100, ..MetricsRequest::new(query, intervals) };
    let (answer, traffic) = slow.during(engine.metrics(&tenant(), request, None)).await;
    (answer.unwrap(), traffic.requests)
}

#[test]
fn a_cold_month_of_counts_or_percentiles_takes_at_most_400_requests() {
    wait(async {
        let own = TenantCompaction { block_retention: 60 * DAY, ..Default::default() };
        let world = Compactors { tables: TableLimits::DEFAULT, ..Compactors::new(own) };
        let process = world.start();
        assert_eq!(process.pass(HOUR).await, 0);
        for day in 0..DAYS {
            for half in 0..2 {
                world.write(&[half_of_day(day, half)]).await;
                assert_eq!(process.pass(12 * HOUR).await, 0);
            }
        }
        assert_eq!(process.pass(2 * DAY).await, 0);

        let sent = (DAYS * HALVES.iter().sum::<u64>()) as f64;
        for query in [
            "{ } | count_over_time() by (resource.service.name)",
            "{ } | quantile_over_time(duration, .5, .99) by (name)",
        ] {
            // Steps of whole hours, such as the default step of a month, read the hour tables. Others may
            // scan a day that has only one block, which takes fewer requests than a span table.
            for step_seconds in [3 * 3_600_u64, 1_800, 600] {
                let (answer, requests) = cold_panel(&world, query, step_seconds).await;
                println!("{query}, step {step_seconds} s: {requests} requests");
                assert!(requests <= REQUESTS_MAX, "{query}, step {step_seconds} s: {requests}");
                let scanned_max = if step_seconds.is_multiple_of(3_600) { 0 } else { DAYS };
                assert!(answer.stats.row_groups <= scanned_max, "{query}, step {step_seconds} s");
                let total: f64 =
                    answer.series.iter().flat_map(|it| &it.samples).map(|it| it.value).sum();
                assert!(
                    if query.contains("count") { total == sent } else { total > 0.0 },
                    "{total}"
                );
            }
        }
    });
}
