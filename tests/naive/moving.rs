//! Random queries while spans arrive late and twice, and while blocks are written, indexed, patched,
//! joined and expired. One process and a cluster must always answer with all spans that have arrived
//! and have not expired.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::TryStreamExt;
use object_store::{
    memory::InMemory,
    throttle::{ThrottleConfig, ThrottledStore},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use skein_base::tenant::TenantId;
use skein_engine::service::{
    SqlService,
    engine::{Engine, EngineSettings},
};
use skein_spans::{BlockId, set::SpanSet};
use skein_testkit::{
    effort::{in_turns, sample_or_all, scaled, turn_of},
    sources::{TestLive, head_block},
};

use super::{
    Case, MetricsCase, Question, RollupCase,
    engines::{Engines, policy_of, settings, spans},
    structure, tables,
    traces::{Dataset, PLACES},
};
use crate::{
    distributed::cluster::TestCluster,
    storage::indexing::indexer::{DAY, HOUR, Habits, Indexer},
    support::harness::{self, wait},
};

const RETENTION: Duration = Duration::from_secs(10 * 24 * 3600);

/// A tenant that one process and a cluster serve. Both keep their caches all the time.
struct Tenant {
    indexer: Indexer,
    live: Arc<TestLive>,
    engine: Arc<Engine>,
    cluster: Arc<TestCluster>,
}

impl Tenant {
    /// Writes are slow, so that queries run between them.
    async fn new(merges: bool) -> Self {
        let slowly =
            ThrottleConfig { wait_put_per_call: Duration::from_millis(2), ..Default::default() };
        let store = Arc::new(ThrottledStore::new(InMemory::new(), slowly));
        let habits = Habits { merges, retention: RETENTION, ..Habits::TINY };
        let (indexer, live) = (Indexer::new(store.clone(), habits), Arc::new(TestLive::default()));
        let own = EngineSettings { bytes_per_wait: 4 << 20, ..settings() };
        let engine = Engine::new(store.clone(), indexer.catalog.clone(), live.clone(), own);
        let workers = vec![Vec::new(); 2];
        let cluster =
            TestCluster::over(store.clone(), store, settings(), workers, Vec::new()).await;
        Self { indexer, live, engine: Arc::new(engine), cluster: Arc::new(cluster) }
    }

    /// Returns the live spans of the process, and those of the worker that gets the spans of `place`.
    fn holders(&self, place: usize) -> [&TestLive; 2] {
        [&self.live, self.cluster.live(place % 2)]
    }

    /// Writes live spans to their block, and indexes it.
    async fn store(&self, place: usize, id: BlockId, set: SpanSet) {
        let tenant = TenantId::single();
        self.indexer.write(&tenant, id, set, policy_of(place)).await;
        self.cluster.refresh().await;
        self.holders(place).iter().for_each(|live| live.remove(id));
        self.indexer.run_indexing(&tenant).await;
    }

    async fn pass(&self, time: Duration) {
        self.indexer.pass(time).await;
        self.cluster.refresh().await;
    }
}

/// Asks the questions about one world.
struct Examiner {
    seed: u64,
    random: StdRng,
    tenant: Arc<Tenant>,
}

impl Examiner {
    fn ask<Q: Question>(&mut self, when: &str, world: &Dataset) {
        let Tenant { engine, cluster, .. } = &*self.tenant;
        let engines: Engines = vec![("one process", engine.clone()), ("cluster", cluster.clone())];
        let question = Q::random(&mut self.random, world);
        let is_wrong = question.misread().is_none() && question.disagrees(&engines);
        assert!(!is_wrong, "SKEIN_TEST_SEED={}, {when}\n{}", self.seed, question.report(&engines));
    }

    /// Asks one question of each kind. Questions are made from the spans that are there.
    fn ask_each(&mut self, when: &str, world: &Dataset) {
        if !world.spans.is_empty() {
            self.ask::<Case>(when, world);
            self.ask::<MetricsCase>(when, world);
            self.ask::<RollupCase>(when, world);
        }
    }

    /// Asks several questions of each kind, and compares the tables of SQL.
    fn examine(&mut self, when: &str, world: &Dataset) {
        (0..sample_or_all(1, 3)).for_each(|_| self.ask_each(when, world));
        let what = format!("SKEIN_TEST_SEED={}, {when}\n{world}", self.seed);
        let traces = structure::traces(world.all());
        let engines: [(&str, &dyn SqlService); 2] =
            [("one process", &*self.tenant.engine), ("cluster", self.tenant.cluster.sql())];
        for (name, engine) in in_turns(engines, turn_of(when), 2) {
            wait(tables::check(&format!("{name}, {what}"), engine, &traces));
        }
    }
}

/// Returns the spans that have arrived when it was the turn of `place`.
fn arrived(world: &Dataset, place: usize) -> Dataset {
    let spans = world.spans.iter().filter(|(_, places)| places.trailing_zeros() as usize <= place);
    Dataset { spans: spans.cloned().collect() }
}

/// Returns the spans that are left when the places before `first` have expired. A patch is as young
/// as its youngest span, so each trace with a span at a later place is still whole.
fn left(world: &Dataset, first: usize) -> Dataset {
    let traces: BTreeSet<u128> =
        (first..PLACES).flat_map(|place| world.at(place)).map(|span| span.trace).collect();
    let spans = world.spans.iter().filter(|(span, _)| traces.contains(&span.trace));
    Dataset { spans: spans.cloned().collect() }
}

/// The places of a world arrive `pause` after each other. Returns the number of questions that were
/// asked while a block was written or indexed.
fn arrive(examiner: &mut Examiner, world: &Dataset, pause: Duration) -> u64 {
    let (tenant, mut meanwhile) = (examiner.tenant.clone(), 0);
    for place in 0..PLACES {
        let (id, set, arrived) = (BlockId::random(), spans(world.at(place)), arrived(world, place));
        if !set.is_empty() {
            tenant.holders(place).iter().for_each(|live| live.push(head_block(id, set.clone())));
            examiner.examine(&format!("{place} is live"), &arrived);
            let storing = harness::spawn({
                let tenant = tenant.clone();
                async move { tenant.store(place, id, set).await }
            });
            // The number of rounds depends on timing, so it must not change the later questions.
            let later = StdRng::seed_from_u64(examiner.random.random());
            while !storing.is_finished() {
                examiner.ask_each(&format!("{place} is being stored"), &arrived);
                meanwhile += 1;
            }
            wait(storing).unwrap();
            examiner.random = later;
            examiner
                .ask_each(&format!("{place} is settled, the cluster has an old root"), &arrived);
        }
        wait(tenant.pass(pause));
        examiner.examine(&format!("{place} is settled"), &arrived);
    }
    meanwhile
}

fn worlds() -> u64 {
    scaled(1)
}

/// Runs `history` with random worlds. Half of them merge small blocks.
fn in_random_worlds(test: &str, mut history: impl FnMut(&mut Examiner, &Dataset)) {
    let first_seed = harness::seed(test);
    for seed in (0..worlds()).map(|number| first_seed.wrapping_add(number)) {
        let mut random = StdRng::seed_from_u64(seed);
        let world = Dataset::random(&mut random).over_minutes();
        let tenant = Arc::new(wait(Tenant::new(seed.is_multiple_of(2))));
        history(&mut Examiner { seed, random, tenant }, &world);
    }
}

#[test]
fn queries_agree_while_blocks_are_written_indexed_patched_and_joined() {
    let mut meanwhile = 0;
    in_random_worlds("moving", |examiner, world| {
        meanwhile += arrive(examiner, world, 2 * HOUR);
        let tenant = examiner.tenant.clone();
        wait(tenant.pass(2 * DAY));
        let manifest = wait(tenant.indexer.manifest(&TenantId::single()));
        let [day] = &manifest.segments[..] else { panic!("{manifest:?}") };
        assert!(
            day.table_directory().is_some() || world.all().all(|span| span.start == 0),
            "{day:?}"
        );
        examiner.examine("one day is joined", world);
    });
    assert!(meanwhile > worlds(), "only {meanwhile} queries ran while blocks were written");
}

#[test]
fn queries_agree_while_segments_expire() {
    in_random_worlds("expiring", |examiner, world| {
        // The places arrive on the days 0, 3 and 6. Retention may be late by a tenth of itself.
        arrive(examiner, world, 3 * DAY);
        let tenant = examiner.tenant.clone();
        wait(tenant.pass(DAY / 2));
        examiner.examine("nothing has expired", world);
        wait(tenant.pass(2 * DAY));
        for first in 1..=PLACES {
            examiner
                .examine(&format!("the places before {first} have expired"), &left(world, first));
            wait(tenant.pass(3 * DAY));
        }
        let objects: Vec<_> = wait(tenant.indexer.store.list(None).try_collect()).unwrap();
        assert!(objects.is_empty(), "SKEIN_TEST_SEED={}: {objects:?}", examiner.seed);
    });
}
