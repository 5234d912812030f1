//! The engines that answer the queries. All have the spans of the same world, but each has them in
//! other places.

use std::{sync::Arc, time::Duration};

use object_store::{
    ObjectStore,
    memory::InMemory,
    throttle::{ThrottleConfig, ThrottledStore},
};
use skein_base::tenant::TenantId;
use skein_blocks::native::{put::put_block, writer::write_block};
use skein_catalog::Catalog;
use skein_compact::jobs::TableLimits;
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::QueryService;
use skein_spans::{
    BlockId, builder::SpanBuilder, gather::OrderedSpans, schema::ColumnPolicy, set::SpanSet,
};
use skein_testkit::{sources::TestLive, world::new_catalog};

use super::{
    model::{Span, request},
    traces::{Dataset, PLACES},
};
use crate::{
    distributed::cluster::TestCluster,
    storage::indexing::indexer::{HOUR, Habits, Indexer},
};

/// Engines that must answer the same, by name.
pub type Engines = Vec<(&'static str, Arc<dyn QueryService>)>;

/// Gives a column only to frequent attributes. By default, all attributes of such a small block
/// would have one.
const FEW_COLUMNS: ColumnPolicy = ColumnPolicy { rows_per_mille_min: 150, columns_max: 4 };

/// Returns engines over the spans of `world`. In the first ones, all spans are live, in one or
/// several head blocks. In others all are in one block, or some are live and the rest is in two
/// blocks, with some traces split over these places. In further ones the blocks are
/// indexed. The last ones are clusters.
pub async fn engines(world: &Dataset) -> Engines {
    let local = local_engines(world).await;
    let mut engines: Engines =
        local.into_iter().map(|(name, engine)| (name, engine as Arc<dyn QueryService>)).collect();
    let mut live: Vec<SpanSet> = (0..PLACES).map(|place| spans(world.at(place))).collect();
    engines.push(("three workers", TestCluster::start(live.clone(), Vec::new()).await));
    let block = live.pop().into_iter().filter(|set| !set.is_empty()).collect();
    engines.push(("three workers and a block", TestCluster::start(live, block).await));
    engines.push(("two workers and settled blocks", indexed_cluster(world).await));
    engines
}

/// Returns a cluster of two workers over two blocks. One of the workers has live spans.
pub async fn cluster_with_blocks(world: &Dataset) -> Arc<TestCluster> {
    let live = vec![spans(world.at(0)), SpanBuilder::default().snapshot()];
    let blocks = [1, 2].into_iter().map(|place| spans(world.at(place)));
    TestCluster::start(live, blocks.filter(|set| !set.is_empty()).collect()).await
}

/// Returns the engines that run in a single process.
pub async fn local_engines(world: &Dataset) -> Vec<(&'static str, Arc<Engine>)> {
    let divided = [(spans(world.at(1)), FEW_COLUMNS), (spans(world.at(2)), ColumnPolicy::BLOCK)];
    let (all, live) = (spans(world.all()), spans(world.at(0)));
    let head_blocks: Vec<SpanSet> = (0..PLACES).map(|place| spans(world.at(place))).collect();
    let plain = vec![
        ("all live", engine_of(std::slice::from_ref(&all), &[]).await),
        ("three live generations", engine_of(&head_blocks, &[]).await),
        ("one block", engine_of(&[], &[(all.clone(), ColumnPolicy::BLOCK)]).await),
        ("one block with few columns", engine_of(&[], &[(all, FEW_COLUMNS)]).await),
        ("two blocks and live", engine_of(std::slice::from_ref(&live), &divided).await),
    ];
    [plain, indexed_engines(world).await].concat()
}

/// Writes the spans of each of `places` to a block, and indexes it. `pause` lies between two blocks.
/// Index segments are joined only if they share an hour.
async fn indexed(world: &Dataset, places: &[usize], pause: Duration, habits: Habits) -> Indexer {
    let (indexer, tenant) = (Indexer::new(Arc::new(InMemory::new()), habits), TenantId::single());
    for &place in places {
        let (set, policy) = (spans(world.at(place)), policy_of(place));
        if !set.is_empty() {
            indexer.write(&tenant, BlockId::random(), set, policy).await;
            indexer.run_indexing(&tenant).await;
        }
        indexer.clock.advance(pause);
    }
    indexer
}

/// Returns the columns of the block of a place. They differ between places.
pub fn policy_of(place: usize) -> ColumnPolicy {
    if place == 1 { FEW_COLUMNS } else { ColumnPolicy::BLOCK }
}

/// Returns engines over indexed blocks. The first one has no other spans.
pub async fn indexed_engines(world: &Dataset) -> Vec<(&'static str, Arc<Engine>)> {
    let merging = Habits { merges: true, ..Habits::TINY };
    let few_patches = Habits {
        limits: |limits| {
            limits.split_spans = 4;
            // With this budget, services lose dimensions.
            limits.tables = TableLimits { service_keys_max: 3, ..TableLimits::ALWAYS };
        },
        ..Habits::PLAIN
    };
    let over = |indexer: Indexer, live: &[SpanSet]| engine(indexer.store, indexer.catalog, live);
    let live = [spans(world.at(0))];
    let custom = Habits { attributes: &["a", "f", "list"], ..Habits::TINY };
    let apart = indexed(world, &[2, 1, 0], HOUR, custom).await;
    let merged = indexed(world, &[2, 1], Duration::ZERO, merging).await;
    let joined = indexed(world, &[2, 1], Duration::ZERO, few_patches).await;
    let partly = indexed(world, &[2], HOUR, Habits::TINY).await;
    partly.write(&TenantId::single(), BlockId::random(), spans(world.at(1)), FEW_COLUMNS).await;
    vec![
        ("three periods with patches", over(apart, &[])),
        ("two merged blocks and live", over(merged, &live)),
        ("a joined period with scattered traces, and live", over(joined, &live)),
        ("settled, unsettled and live", over(partly, &live)),
    ]
}

/// Returns a cluster of two workers over two index segments with patches. One of the workers has live
/// spans.
pub async fn indexed_cluster(world: &Dataset) -> Arc<TestCluster> {
    let Indexer { store, .. } = indexed(world, &[2, 1], HOUR, Habits::TINY).await;
    let live = vec![vec![spans(world.at(0))], Vec::new()];
    let cluster = TestCluster::over(store.clone(), store, settings(), live, Vec::new()).await;
    cluster.refresh().await;
    Arc::new(cluster)
}

/// Returns an engine with some live spans and two blocks in a slow store. It has read the live
/// spans long before the blocks arrive.
pub async fn slow_engine(world: &Dataset) -> Arc<Engine> {
    let slowly =
        ThrottleConfig { wait_get_per_call: Duration::from_millis(2), ..ThrottleConfig::default() };
    let blocks = [1, 2].map(|place| (spans(world.at(place)), ColumnPolicy::BLOCK));
    engine_over(
        Arc::new(ThrottledStore::new(InMemory::new(), slowly)),
        &[spans(world.at(0))],
        &blocks,
    )
    .await
}

/// Returns an engine with `live` head blocks and unindexed `blocks`.
pub async fn engine_of(live: &[SpanSet], blocks: &[(SpanSet, ColumnPolicy)]) -> Arc<Engine> {
    engine_over(Arc::new(InMemory::new()), live, blocks).await
}

/// Returns an engine with `settings` and without live spans.
pub async fn engine_with(
    settings: EngineSettings,
    blocks: &[(SpanSet, ColumnPolicy)],
) -> Arc<Engine> {
    let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
    let catalog = catalog_of(&*store, blocks).await;
    Arc::new(Engine::new(store, catalog, TestLive::of(Vec::<SpanSet>::new()), settings))
}

async fn engine_over(
    store: Arc<dyn ObjectStore>,
    live: &[SpanSet],
    blocks: &[(SpanSet, ColumnPolicy)],
) -> Arc<Engine> {
    let catalog = catalog_of(&*store, blocks).await;
    engine(store, catalog, live)
}

async fn catalog_of(store: &dyn ObjectStore, blocks: &[(SpanSet, ColumnPolicy)]) -> Arc<Catalog> {
    let (catalog, tenant) = (new_catalog(), TenantId::single());
    for (set, policy) in blocks.iter().filter(|(set, _)| !set.is_empty()) {
        let objects = write_block(&OrderedSpans::of(set.clone(), *policy)).unwrap();
        catalog.add_block(put_block(store, &tenant, BlockId::random(), objects).await.unwrap());
    }
    catalog
}

fn engine(store: Arc<dyn ObjectStore>, catalog: Arc<Catalog>, live: &[SpanSet]) -> Arc<Engine> {
    let live = TestLive::of(live.iter().filter(|set| !set.is_empty()).cloned());
    Arc::new(Engine::new(store, catalog, live, settings()))
}

pub fn settings() -> EngineSettings {
    EngineSettings { partitions: 2, ..EngineSettings::default() }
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
