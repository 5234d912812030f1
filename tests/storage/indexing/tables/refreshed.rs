//! A refreshed panel reads only the table rows that have changed, and gives the answer of a scan.

use std::sync::Arc;

use object_store::memory::InMemory;
use skein_base::{clock::Clock, time::intervals::Intervals};
use skein_catalog::deletions::{self, Action, Deletion, Receipt};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::{MetricsRequest, MetricsResult, QueryService, ScanStats};
use skein_source::live::NoLiveSpans;
use skein_spans::BlockId;

use super::{
    AGGREGATED, BY_POD, FIRST_SECOND, HABITS, HOUR, Habits, Indexer, SECOND, engine, engine_with,
    otlp, poller, tenant, wait, without_tables, write, write_spans,
};

/// At a step of 15 s, these need the span table.
const PANELS: [&str; 3] = [
    BY_POD,
    "{ span.http.status_code >= 500 } | rate() by (span.tier)",
    "{ } | quantile_over_time(duration, 0.5) by (span.tier)",
];

/// An engine that keeps its caches while the store changes.
struct Dashboard {
    store: Arc<InMemory>,
    indexer: Indexer,
    engine: Engine,
}

impl Dashboard {
    fn new(habits: Habits, partial_cache_bytes: u64) -> Self {
        let store = Arc::new(InMemory::new());
        let indexer = Indexer::new(store.clone(), habits);
        indexer.clock.advance(2 * HOUR);
        let (catalog, settings) = (indexer.catalog.clone(), settings(partial_cache_bytes));
        let engine = Engine::new(store.clone(), catalog, Arc::new(NoLiveSpans), settings);
        Self { store, indexer, engine }
    }

    /// Runs `queries` over two hours, checks their answers, and returns their total cost.
    async fn refresh(&self, queries: &[&str], start_second: u64) -> ScanStats {
        poller(&self.indexer.store, &self.indexer.catalog).refresh(&tenant()).await.unwrap();
        let scans = engine(&without_tables(&self.store, &self.indexer).await).await;
        let uncached = engine_with(&self.store, settings(0)).await;
        let (start, end) = (start_second * SECOND, (start_second + 7_200) * SECOND);
        let intervals = Intervals::of_range(start, end, 15 * SECOND).unwrap();
        let samples = |answer: &MetricsResult| -> Vec<String> {
            answer.series.iter().map(|it| format!("{:?} {:?}", it.labels, it.samples)).collect()
        };
        let mut cost = ScanStats::default();
        for &query in queries {
            let request =
                MetricsRequest { exemplars: 100, ..MetricsRequest::new(query, intervals) };
            let found = self.engine.metrics(&tenant(), request.clone(), None).await.unwrap();
            let scanned = scans.metrics(&tenant(), request.clone(), None).await.unwrap();
            assert!(!found.series.is_empty(), "{query}");
            assert_eq!(samples(&found), samples(&scanned), "{query}");
            // Tables have other exemplars than a scan.
            let expected = uncached.metrics(&tenant(), request, None).await.unwrap();
            assert_eq!(format!("{:?}", found.series), format!("{:?}", expected.series), "{query}");
            cost = cost.plus(&found.stats);
        }
        cost
    }

    /// Returns the spans that each of the [`PANELS`] reads.
    async fn spans_read(&self, start_second: u64) -> u64 {
        self.refresh(&PANELS, start_second).await.spans.div_ceil(PANELS.len() as u64)
    }

    async fn index(&self) {
        self.indexer.run_indexing(&tenant()).await;
        self.indexer.clock.advance(HOUR);
    }
}

fn settings(partial_cache_bytes: u64) -> EngineSettings {
    EngineSettings { partitions: 1, partial_cache_bytes, ..EngineSettings::default() }
}

#[test]
fn a_refresh_reads_only_the_batches_that_are_new_changed_or_cut() {
    wait(async {
        let dashboard = Dashboard::new(HABITS, 64 << 20);
        let (indexer, start) = (&dashboard.indexer, FIRST_SECOND - 600);
        for first in [1, 101, 201] {
            write(indexer, first..first + 100, 1).await;
            dashboard.index().await;
            assert_eq!(dashboard.spans_read(start + first).await, 100, "new spans");
        }
        let moved = dashboard.refresh(&PANELS, start + 300).await;
        assert_eq!((moved.spans, moved.bytes), (0, 0));

        write(indexer, 250..255, 2).await;
        assert_eq!(dashboard.spans_read(start + 330).await, 5, "late spans");
        dashboard.index().await;
        assert_eq!(dashboard.spans_read(start + 360).await, 110, "their patch and its origin");

        let requested_unix_nano = indexer.clock.now_unix_nano();
        let deletion = Deletion {
            id: BlockId::random(),
            action: Action::Delete,
            query: None,
            traces: (110..150).collect(),
            times: std::iter::once(0..u64::MAX).collect(),
            receipt: Receipt { requested_unix_nano, ..Receipt::default() },
        };
        deletions::create(&*dashboard.store, &tenant(), &deletion).await.unwrap();
        assert_eq!(dashboard.spans_read(start + 390).await, 100, "a new deletion");
        assert_eq!(dashboard.spans_read(start + 420).await, 0, "an open deletion");

        for start in [FIRST_SECOND + 200, FIRST_SECOND + 100] {
            assert_eq!(dashboard.spans_read(start).await, 100, "the batch at the start");
        }
    });
}

#[test]
fn a_refresh_reads_no_large_chunk_of_an_aggregated_table() {
    wait(async {
        // In this cache, the series fit only if they are compressed.
        let dashboard = Dashboard::new(AGGREGATED, 2 << 20);
        let services: Vec<String> = (0..200).map(|number| format!("service {number}")).collect();
        let span = |trace: u64| {
            let start = (FIRST_SECOND + trace / 200 * 5) * SECOND + 1 + trace;
            let span = otlp::span(u128::from(trace + 1).to_be_bytes(), 1, 0, "get", start, SECOND);
            (services[trace as usize % 200].as_str(), span)
        };
        write_spans(&dashboard.indexer, (0..10_000).map(span).collect()).await;
        dashboard.index().await;
        let panel = ["{ } | max_over_time(duration) by (resource.service.name)"];
        let first = dashboard.refresh(&panel, FIRST_SECOND - 60).await;
        assert!(first.bytes > 0 && first.spans == 0, "{first:?}");
        assert_eq!(dashboard.refresh(&panel, FIRST_SECOND - 30).await.bytes, 0);
    });
}
