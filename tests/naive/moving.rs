//! Random queries while spans arrive, live spans become blocks, and blocks are merged. The answer
//! must always be that of all spans that have arrived so far.

use std::{sync::Arc, time::Duration};

use object_store::{
    ObjectStore,
    memory::InMemory,
    throttle::{ThrottleConfig, ThrottledStore},
};
use prometheus::Registry;
use rand::{SeedableRng, rngs::StdRng};
use skein_base::tenant::TenantId;
use skein_catalog::{BlockMeta, Catalog, CatalogMetrics};
use skein_compact::{BlockMerger, Merger};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_query::QueryService;
use skein_source::live::LiveSpans;
use skein_spans::{BlockId, schema::ColumnPolicy, set::SpanSet};
use skein_testkit::sources::{TestLive, generation};

use super::{
    Case, Question, ask,
    engines::{put, spans},
    traces::{PLACES, World},
};
use crate::harness::{self, wait};

const WORLDS: u64 = 30;
/// Queries after each arrival.
const QUERIES_PER_ARRIVAL: usize = 5;

struct Tenant {
    store: Arc<dyn ObjectStore>,
    catalog: Arc<Catalog>,
    /// One generation per place of a world.
    live: Arc<TestLive>,
}

impl Tenant {
    /// Use a slow store, so that queries run while blocks are written.
    fn new() -> Self {
        let wait = Duration::from_millis(1);
        let slowly = ThrottleConfig {
            wait_get_per_call: wait,
            wait_put_per_call: wait,
            ..ThrottleConfig::default()
        };
        Self {
            store: Arc::new(ThrottledStore::new(InMemory::new(), slowly)),
            catalog: Arc::new(Catalog::new(CatalogMetrics::new(&Registry::new()).unwrap())),
            live: Arc::default(),
        }
    }

    fn engine(&self) -> Arc<dyn QueryService> {
        let settings =
            EngineSettings { partitions: 2, bytes_per_wait: 4 << 20, ..EngineSettings::default() };
        let (store, catalog) = (self.store.clone(), self.catalog.clone());
        Arc::new(Engine::new(store, catalog, self.live.clone(), settings))
    }

    /// Writes each generation to a block, and then merges these blocks one after the other.
    async fn become_blocks(&self) {
        let tenant = TenantId::single();
        let mut metas: Vec<Arc<BlockMeta>> = Vec::new();
        for generation in self.live.live(&tenant) {
            let (set, id) = (generation.set.clone(), generation.block);
            let meta = put(&*self.store, id, set, ColumnPolicy::BLOCK).await;
            self.catalog.add_block(meta.clone());
            self.live.remove(id);
            metas.push(Arc::new(meta));
        }
        while let [first, second, ..] = &*metas {
            let two = [first.clone(), second.clone()];
            let merged = BlockMerger::new(self.store.clone()).merge(&tenant, &two).await.unwrap();
            self.catalog.add_block(merged.clone());
            metas.drain(..2);
            metas.push(Arc::new(merged));
        }
    }
}

/// Asks a random query and compares the answer.
fn check(context: &str, engine: &Arc<dyn QueryService>, random: &mut StdRng, world: &World) {
    let case = Case::random(random, world);
    if case.misread().is_some() {
        return;
    }
    let (expected, found) = (case.expected(), ask(engine, case.request()));
    assert!(
        expected.allows(&found),
        "{context}: {}\n{world}expected:\n{expected}found:\n{found}",
        case.text()
    );
}

#[test]
fn queries_agree_while_spans_arrive_and_become_blocks_that_are_merged() {
    let seed = harness::seed("moving");
    let mut meanwhile = 0;
    for number in 0..WORLDS {
        let own_seed = seed.wrapping_add(number);
        let mut random = StdRng::seed_from_u64(own_seed);
        let (world, tenant) = (World::random(&mut random), Arc::new(Tenant::new()));
        let engine = tenant.engine();
        for place in 0..PLACES {
            let set: SpanSet = spans(world.at(place));
            if !set.is_empty() {
                tenant.live.push(generation(BlockId::random(), set));
            }
            let has_arrived = |places: u8| places & ((1 << (place + 1)) - 1) != 0;
            let arrived = world.spans.iter().filter(|(_, places)| has_arrived(*places));
            let arrived = World { spans: arrived.cloned().collect() };
            // Questions are made from the spans that are there.
            if arrived.spans.is_empty() {
                continue;
            }
            for _ in 0..QUERIES_PER_ARRIVAL {
                let context = format!("SKEIN_TEST_SEED={own_seed}, {place} has arrived");
                check(&context, &engine, &mut random, &arrived);
            }
        }
        let moving = harness::spawn({
            let tenant = tenant.clone();
            async move { tenant.become_blocks().await }
        });
        while !moving.is_finished() {
            let context = format!("SKEIN_TEST_SEED={own_seed}, on the way to a block");
            check(&context, &engine, &mut random, &world);
            meanwhile += 1;
        }
        wait(moving).unwrap();
        check(&format!("SKEIN_TEST_SEED={own_seed}, one block"), &engine, &mut random, &world);
    }
    assert!(meanwhile as u64 > WORLDS, "only {meanwhile} queries ran while blocks were written");
}
