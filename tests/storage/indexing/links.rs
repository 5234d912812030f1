//! A service graph that scans reads each row group once, however far its links reach.

use std::sync::Arc;

use datafusion::arrow::util::pretty::pretty_format_batches;
use futures::TryStreamExt;
use object_store::{ObjectStore, memory::InMemory};
use prost::Message;
use skein_compact::jobs::TableLimits;
use skein_engine::service::{
    SqlService,
    engine::{Engine, EngineSettings},
};
use skein_proto::otlp::trace::v1::{Span, span::Link};
use skein_source::live::NoLiveSpans;
use skein_spans::{BlockId, builder::SpanBuilder, otlp::decode::decode, schema::ColumnPolicy};
use skein_testkit::world::new_catalog;

use super::{
    compactors::{SECOND, tenant},
    indexer::{FIRST_SECOND, HOUR, Habits, Indexer, poller},
    tables::without_tables,
};
use crate::support::{harness::wait, otlp};

const HABITS: Habits = Habits { limits: |it| it.tables = TableLimits::ALWAYS, ..Habits::PLAIN };
/// More than one scan batch has, and more than a scan keeps whole.
const BLOCKS: u64 = 150;

/// Indexes blocks with a producer and a consumer each. `linked` maps a consumer's block to its
/// producer's.
async fn indexed(linked: fn(u64) -> u64) -> (Arc<InMemory>, Indexer) {
    let store = Arc::new(InMemory::new());
    let indexer = Indexer::new(store.clone(), HABITS);
    indexer.clock.advance(2 * HOUR);
    let span = |trace: u64, second: u64| {
        let start = (FIRST_SECOND + second) * SECOND;
        otlp::span(u128::from(trace + 1).to_be_bytes(), 1, 0, "work", start, SECOND)
    };
    for block in 0..BLOCKS {
        let Span { trace_id, span_id, .. } = span(linked(block), 0);
        let links = vec![Link { trace_id, span_id, ..Link::default() }];
        let consumer = Span { kind: 5, links, ..span(BLOCKS + block, 2_000 + block) };
        let mut builder = SpanBuilder::default();
        for (service, span) in [("orders", span(block, block)), ("mailer", consumer)] {
            decode(&otlp::request(service, vec![span]).encode_to_vec(), &mut builder).unwrap();
        }
        indexer.write(&tenant(), BlockId::random(), builder.snapshot(), ColumnPolicy::BLOCK).await;
    }
    indexer.run_indexing(&tenant()).await;
    (store, indexer)
}

/// Returns the graph and its number of reads. With one partition, the order of row groups is fixed.
async fn graph(store: Arc<dyn ObjectStore>) -> (String, u64) {
    let catalog = new_catalog();
    poller(&store, &catalog).refresh(&tenant()).await.unwrap();
    let settings = EngineSettings { partitions: 1, ..EngineSettings::default() };
    let engine = Engine::new(store, catalog, Arc::new(NoLiveSpans), settings);
    let text = "SELECT client, server, calls, wait_p50_nanos, wait_p95_nanos FROM service_graph()";
    let rows = engine.prepare(&tenant(), text).await.unwrap().run(None).await.unwrap();
    let batches: Vec<_> = rows.batches.try_collect().await.unwrap();
    let table = pretty_format_batches(&batches).unwrap().to_string().replace(' ', "");
    (table, rows.cost.stats().await.unwrap().reads)
}

#[test]
fn distant_links_need_no_second_read() {
    wait(async {
        let (near, _) = indexed(|block| block).await;
        // The first blocks link to the last ones, and the last ones to the first.
        let (distant, indexer) = indexed(|block| BLOCKS - 1 - block).await;
        let plain = without_tables(&distant, &indexer).await;
        let (near, distant, plain) = (graph(near).await, graph(distant).await, graph(plain).await);
        assert!(distant.0.contains("|orders|mailer|150|"), "{}", distant.0);
        assert_eq!(distant.0, plain.0);
        assert_eq!(distant.1, near.1);
        assert!(distant.1 < plain.1, "{} reads, and {} without call tables", distant.1, plain.1);
    });
}
