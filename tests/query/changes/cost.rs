//! The requests, bytes and memory of an analysis, in a store that counts them. Each analysis is the
//! first query of a new process.

use std::{sync::Arc, time::Duration};

use object_store::{ObjectStore, memory::InMemory};
use prost::Message;
use skein_base::{tenant::TenantId, time::Window};
use skein_bucket::slow::{Delay, SlowStore};
use skein_engine::service::{
    AnalysisService, DifferencesRequest,
    engine::{Engine, EngineSettings},
};
use skein_proto::otlp::trace::v1::Status;
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, builder::SpanBuilder, schema::ColumnPolicy, set::SpanSet};
use skein_testkit::world::new_catalog;

use crate::{
    storage::indexing::indexer::{FIRST_SECOND, HOUR, Habits, Indexer, poller},
    support::{
        harness::wait,
        otlp::{self, attribute, text},
    },
};

const SECOND: u64 = 1_000_000_000;
const SECONDS: u64 = 6 * 3600;
const WINDOW: Window =
    Window { start_seconds: FIRST_SECOND as u32, end_seconds: (FIRST_SECOND + SECONDS) as u32 };
/// A block has this many traces of five spans. Full blocks would take minutes to write.
const TRACES: u64 = 200;

/// Returns the spans of one of `blocks` blocks that fill the window. In its last third, the calls of the
/// store fail for the zone `b`.
fn spans_of(block: u64, blocks: u64) -> SpanSet {
    let (mut of_shop, mut of_store) = (Vec::new(), Vec::new());
    for number in block * TRACES..(block + 1) * TRACES {
        let offset = number * (SECONDS * SECOND / (blocks * TRACES));
        let (trace, start) =
            (u128::from(number + 1).to_be_bytes(), FIRST_SECOND * SECOND + offset + 1);
        of_shop.push(otlp::span(trace, 1, 0, "GET /", start, 9_000_000));
        let child = |id| otlp::span(trace, id, 1, "render", start + id * 1_000_000, 500_000);
        of_shop.extend([2, 3, 4].map(child));
        let mut call = otlp::span(trace, 5, 1, "read", start + 6_000_000, 2_000_000);
        let is_b = number.is_multiple_of(3);
        call.attributes.push(attribute("zone", text(if is_b { "b" } else { "a" })));
        call.status =
            (is_b && 3 * block >= 2 * blocks).then(|| Status { code: 2, ..Status::default() });
        of_store.push(call);
    }
    let mut builder = SpanBuilder::default();
    for request in [otlp::request("shop", of_shop), otlp::request("store", of_store)] {
        skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
    }
    builder.snapshot()
}

async fn indexed(blocks: u64) -> Arc<dyn ObjectStore> {
    let (store, tenant) = (Arc::new(InMemory::new()), TenantId::single());
    let indexer = Indexer::new(store.clone(), Habits::PLAIN);
    indexer.clock.advance(Duration::from_secs(SECONDS + 60));
    for block in 0..blocks {
        indexer
            .write(&tenant, BlockId::random(), spans_of(block, blocks), ColumnPolicy::BLOCK)
            .await;
    }
    indexer.run_indexing(&tenant).await;
    indexer.pass(2 * HOUR).await;
    store
}

/// Returns the requests, the bytes and the memory that `ask` takes.
fn cost(store: &Arc<dyn ObjectStore>, ask: impl AsyncFn(&Engine, &TenantId)) -> [u64; 3] {
    let at_once =
        Delay::Time { latency: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: 0 };
    let counted = Arc::new(SlowStore::new(store.clone(), at_once));
    let (store, catalog, tenant) =
        (counted.clone() as Arc<dyn ObjectStore>, new_catalog(), TenantId::single());
    wait(async {
        poller(&store, &catalog).refresh(&tenant).await.unwrap();
        let settings = EngineSettings { partitions: 1, ..EngineSettings::default() };
        let engine = Engine::new(store, catalog, Arc::new(NoLiveSpans), settings);
        let ((), traffic) = counted.during(ask(&engine, &tenant)).await;
        [traffic.requests as u64, traffic.bytes, engine.memory().peak() as u64]
    })
}

async fn changes(engine: &Engine, tenant: &TenantId) {
    let found = engine.changes(tenant, WINDOW).await.unwrap();
    let [incident] = &found.incidents[..] else { panic!("{found:#?}") };
    assert!(found.sampled && incident.id == "errors:store:read", "{found:#?}");
    assert!(u64::from(incident.start).abs_diff(FIRST_SECOND + 4 * 3600) <= 600, "{found:#?}");
    assert_eq!(incident.evidence[0].condition, r#"span.zone = "b""#);
}

async fn differences(engine: &Engine, tenant: &TenantId) {
    let request = DifferencesRequest {
        query: "{ status = error }".into(),
        against: None,
        window: WINDOW,
        selected_window: None,
        limit: 5,
    };
    let found = engine.differences(tenant, request).await.unwrap();
    assert!(found.sampled && found.selected > 1000 && found.others > 1000, "{found:#?}");
    assert_eq!(found.differences[0].condition, r#"span.zone = "b""#);
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn ten_times_the_spans_in_a_window_cost_hardly_more() {
        let stores = [360, 3600].map(|blocks| wait(indexed(blocks)));
        let of_changes = stores.each_ref().map(|store| cost(store, changes));
        let of_differences = stores.each_ref().map(|store| cost(store, differences));
        println!(
            "requests, bytes, memory of changes: {of_changes:?}, of differences: {of_differences:?}"
        );
        for [small, large] in [of_changes, of_differences] {
            assert!(
                small.iter().zip(large).all(|(small, large)| large <= 2 * small),
                "{small:?} {large:?}"
            );
        }
    }
}
