//! The engines that answer the queries. All have the spans of the same world, but each has them in
//! other places.

use std::{sync::Arc, time::Duration};

use object_store::{
    ObjectStore,
    memory::InMemory,
    throttle::{ThrottleConfig, ThrottledStore},
};
use prometheus::Registry;
use skein_base::tenant::TenantId;
use skein_blocks::native::{put::put_block, writer::write_block};
use skein_catalog::{BlockMeta, Catalog, CatalogMetrics};
use skein_compact::{BlockMerger, Merger};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::QueryService;
use skein_spans::{
    BlockId, builder::SpanBuilder, gather::OrderedSpans, schema::ColumnPolicy, set::SpanSet,
};
use skein_testkit::sources::TestLive;

use super::{
    model::{Span, request},
    traces::{PLACES, World},
};
use crate::cluster::TestCluster;

/// Engines that must answer the same, by name.
pub type Engines = Vec<(&'static str, Arc<dyn QueryService>)>;

/// Gives a column only to frequent attributes. By default, all attributes of such a small block
/// would have one.
const FEW_COLUMNS: ColumnPolicy = ColumnPolicy { rows_per_mille_min: 150, columns_max: 4 };

/// Returns engines over the spans of `world`. In the first ones, all spans are live, in one or
/// several generations. In others all are in one block, or some are live and the rest is in two
/// blocks, with some traces scattered over these places. In another one the two blocks are merged.
/// The last one is a cluster of three workers with live spans.
pub async fn engines(world: &World) -> Engines {
    let local = local_engines(world).await;
    let mut engines: Engines =
        local.into_iter().map(|(name, engine)| (name, engine as Arc<dyn QueryService>)).collect();
    let mut live: Vec<SpanSet> = (0..PLACES).map(|place| spans(world.at(place))).collect();
    engines.push(("three workers", TestCluster::start(live.clone(), Vec::new()).await));
    let block = live.pop().into_iter().filter(|set| !set.is_empty()).collect();
    engines.push(("three workers and a block", TestCluster::start(live, block).await));
    engines
}

/// Returns a cluster of two workers over two blocks. One of the workers has live spans.
pub async fn cluster_with_blocks(world: &World) -> Arc<TestCluster> {
    let live = vec![spans(world.at(0)), SpanBuilder::default().snapshot()];
    let blocks = [1, 2].into_iter().map(|place| spans(world.at(place)));
    TestCluster::start(live, blocks.filter(|set| !set.is_empty()).collect()).await
}

/// Returns the engines that run in a single process.
pub async fn local_engines(world: &World) -> Vec<(&'static str, Arc<Engine>)> {
    let divided = [(spans(world.at(1)), FEW_COLUMNS), (spans(world.at(2)), ColumnPolicy::BLOCK)];
    let (all, live) = (spans(world.all()), spans(world.at(0)));
    let generations: Vec<SpanSet> = (0..PLACES).map(|place| spans(world.at(place))).collect();
    vec![
        ("all live", engine_of(std::slice::from_ref(&all), &[], false).await),
        ("three live generations", engine_of(&generations, &[], false).await),
        ("one block", engine_of(&[], &[(all.clone(), ColumnPolicy::BLOCK)], false).await),
        ("one block with few columns", engine_of(&[], &[(all, FEW_COLUMNS)], false).await),
        ("two blocks and live", engine_of(std::slice::from_ref(&live), &divided, false).await),
        ("two merged blocks and live", engine_of(&[live], &divided, true).await),
    ]
}

/// Returns an engine with some live spans and two blocks in a slow store. It has read the live
/// spans long before the blocks arrive.
pub async fn slow_engine(world: &World) -> Arc<Engine> {
    let slowly =
        ThrottleConfig { wait_get_per_call: Duration::from_millis(2), ..ThrottleConfig::default() };
    let blocks = [1, 2].map(|place| (spans(world.at(place)), ColumnPolicy::BLOCK));
    engine_over(
        Arc::new(ThrottledStore::new(InMemory::new(), slowly)),
        &[spans(world.at(0))],
        &blocks,
        false,
    )
    .await
}

/// Returns an engine with `live` generations and `blocks`. The blocks may be merged into one.
pub async fn engine_of(
    live: &[SpanSet],
    blocks: &[(SpanSet, ColumnPolicy)],
    merged: bool,
) -> Arc<Engine> {
    engine_over(Arc::new(InMemory::new()), live, blocks, merged).await
}

async fn engine_over(
    store: Arc<dyn ObjectStore>,
    live: &[SpanSet],
    blocks: &[(SpanSet, ColumnPolicy)],
    merged: bool,
) -> Arc<Engine> {
    let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&Registry::new()).unwrap()));
    let mut metas = Vec::new();
    for (set, policy) in blocks.iter().filter(|(set, _)| !set.is_empty()) {
        metas.push(Arc::new(put(&*store, BlockId::random(), set.clone(), *policy).await));
    }
    if merged && !metas.is_empty() {
        metas = vec![Arc::new(
            BlockMerger::new(store.clone()).merge(&TenantId::single(), &metas).await.unwrap(),
        )];
    }
    for meta in metas {
        catalog.add_block(BlockMeta::clone(&meta));
    }
    Arc::new(Engine::new(
        store,
        catalog,
        TestLive::of(live.iter().filter(|set| !set.is_empty()).cloned()),
        EngineSettings { partitions: 2, ..EngineSettings::default() },
    ))
}

/// Writes a block.
pub async fn put(
    store: &dyn ObjectStore,
    id: BlockId,
    set: SpanSet,
    policy: ColumnPolicy,
) -> BlockMeta {
    let objects = write_block(&OrderedSpans::of(set, policy)).unwrap();
    put_block(store, &TenantId::single(), id, objects).await.unwrap()
}

/// The number of spans in a chunk of live spans. A snapshot ends the chunk, so one is taken after
/// this many spans.
const CHUNK_SPANS: usize = 5;

/// Returns the spans in the form that a receiver makes of them: encoded as OTLP, checked and
/// decoded.
pub fn spans<'a>(spans: impl Iterator<Item = &'a Span>) -> SpanSet {
    let mut builder = SpanBuilder::default();
    for (number, span) in spans.enumerate() {
        if number % CHUNK_SPANS == 0 {
            builder.snapshot();
        }
        let bytes = request([span]);
        skein_spans::otlp::decode::check(&bytes).unwrap();
        skein_spans::otlp::decode::decode(&bytes, &mut builder).unwrap();
    }
    builder.snapshot()
}
