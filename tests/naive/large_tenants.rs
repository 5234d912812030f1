//! Statements whose plan depends on the size of the tenant.

use std::sync::Arc;

use object_store::{ObjectStoreExt, memory::InMemory};
use skein_base::tenant::TenantId;
use skein_catalog::{
    lookback::{LISTED_MAX, LOOKBACK_BYTES, may_miss_splits},
    manifest::{IndexSegment, Manifest, SplitTrace, manifest_path},
    ranges::Ranges,
};
use skein_engine::service::{
    SqlService,
    engine::{Engine, EngineSettings},
};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, schema::ColumnPolicy};
use skein_testkit::world::new_catalog;

use super::{engines::spans, examples::span, model::Span, tables::rows};
use crate::{
    storage::indexing::indexer::{Habits, Indexer, poller},
    support::harness::wait,
};

async fn write(indexer: &Indexer, block: &[Span]) {
    let set = spans(block.iter());
    indexer.write(&TenantId::single(), BlockId::random(), set, ColumnPolicy::BLOCK).await;
}

async fn engine(indexer: &Indexer, lookback_bytes: u64) -> Engine {
    let catalog = new_catalog();
    poller(&indexer.store, &catalog).refresh(&TenantId::single()).await.unwrap();
    let settings = EngineSettings { lookback_bytes, ..EngineSettings::default() };
    Engine::new(indexer.store.clone(), catalog, Arc::new(NoLiveSpans), settings)
}

#[test]
fn a_trace_with_parts_beyond_the_lookback_window_is_one_group() {
    const GROUPS: &str = "SELECT count(*) FROM spans GROUP BY trace_id";
    let short = Habits { limits: |limits| limits.lookback_bytes = 0, ..Habits::PLAIN };
    wait(async {
        for (habits, lookback_bytes) in [(Habits::PLAIN, LOOKBACK_BYTES), (short, 0)] {
            let indexer = Indexer::new(Arc::new(InMemory::new()), habits);
            write(&indexer, &[span("shop", 1, 1, 0, 0)]).await;
            indexer.run_indexing(&TenantId::single()).await;
            write(&indexer, &[span("shop", 1, 2, 1, 20_000)]).await;
            for state in ["unindexed", "indexed"] {
                let engine = engine(&indexer, lookback_bytes).await;
                assert_eq!(rows(&engine, GROUPS).await, [["2"]], "{state}");
                let plan = rows(&engine, &format!("EXPLAIN {GROUPS}")).await.concat().concat();
                // Indexing includes the segment merge that finds both parts.
                let is_merged = lookback_bytes > 0 || state == "indexed";
                assert_eq!(plan.contains("PerTraceScanExec"), is_merged, "{state}");
                indexer.run_indexing(&TenantId::single()).await;
            }
        }
    });
}

#[test]
fn uncompared_segments_and_a_full_split_list_may_hide_split_traces() {
    let segment = |serial: u64, compared_from: u64| {
        let serials = Ranges::of([serial]);
        Arc::new(IndexSegment { serials, compared_from, ..IndexSegment::default() })
    };
    let mut manifest = Manifest::empty();
    assert!(!may_miss_splits(&manifest, &[segment(5, 0), segment(9, 5)], 0));
    assert!(may_miss_splits(&manifest, &[segment(4, 0), segment(9, 5)], 0));
    let trace = SplitTrace {
        id: 1,
        times: Ranges::default(),
        arrived_unix_nano: 0,
        distinct_spans: None,
        large_bytes: None,
        is_deduplicated: false,
    };
    manifest.split = vec![trace; LISTED_MAX];
    assert!(may_miss_splits(&manifest, &[segment(5, 0)], 0));
}

#[test]
fn a_large_service_graph_warns_that_its_percentiles_are_estimates() {
    const GRAPH: &str = "SELECT calls, p50_nanos FROM service_graph()";
    wait(async {
        let indexer = Indexer::new(Arc::new(InMemory::new()), Habits::PLAIN);
        let tenant = TenantId::single();
        write(&indexer, &[span("shop", 1, 1, 0, 0), span("cart", 1, 2, 1, 0)]).await;
        indexer.run_indexing(&tenant).await;
        let small = engine(&indexer, LOOKBACK_BYTES).await;
        let mut manifest = indexer.manifest(&tenant).await;
        Arc::make_mut(&mut manifest.segments[0]).totals.spans = 100_000_000;
        let bytes = manifest.to_bytes().unwrap();
        indexer.store.put(&manifest_path(&tenant), bytes.into()).await.unwrap();
        let large = engine(&indexer, LOOKBACK_BYTES).await;
        for (engine, statement, is_estimate) in [
            (&small, GRAPH, false),
            (&large, GRAPH, true),
            (&large, "SELECT * FROM service_graph('{ }')", true),
            (&large, "SELECT * FROM service_graph('1')", false),
            (&large, "SELECT count(*) FROM spans", false),
        ] {
            let warning = engine.prepare(&tenant, statement).await.unwrap().warning();
            assert_eq!(warning.is_some(), is_estimate, "{statement}");
            let plan = rows(engine, &format!("EXPLAIN {statement}")).await.concat().concat();
            assert_eq!(plan.contains("percentile_sketch"), is_estimate, "{statement}");
        }
        let (exact, estimate) = (rows(&small, GRAPH).await, rows(&large, GRAPH).await);
        assert_eq!(exact[0][0], estimate[0][0]);
        let [exact, estimate] = [exact, estimate].map(|it| it[0][1].parse::<f64>().unwrap());
        assert!((exact - estimate).abs() <= 0.01 * exact, "{estimate} for {exact}");
    });
}
