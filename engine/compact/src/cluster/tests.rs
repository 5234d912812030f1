//! Tests the rules C1 to C6 of [`cluster`](super). The comments of the tests list the steps by
//! which a model of the protocol fails if one of the rules is missing. In these steps, the lowest
//! numbers are blocks of ingesters, and the others are merged ones.

#![allow(clippy::unwrap_used)]
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{FutureExt, TryStreamExt};
use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory, path::Path};
use prometheus::Registry;
use skein_base::{
    clock::{Clock, SystemClock, TestClock},
    error::{Error, ErrorKind},
};
use skein_catalog::{
    Catalog, CatalogMetrics,
    examples::{SECOND, block, id, tenant},
    meta::{DATA_NAME, META_NAME, mark_compacted, object_path, read_meta},
    poll::Poller,
};
use skein_store::{MeteredStore, StorageSettings, StoreMetrics};
use skein_testkit::{
    faults::{FailingStore, LastChange},
    held::HeldStore,
};
use tokio::sync::watch;

use super::{
    handout::{ATTEMPTS_MAX, BEAT_TURNS, Handout, IDS_MAX, Listed, MERGES_MAX},
    scheduler::SILENT_LOOKS,
    state::{Standby, is_open},
    upkeep::Upkeep,
    *,
};
use crate::{
    CompactionMetrics, CompactionSettings, TenantCompaction,
    span_lists::{ListMerger, PART_SPANS, of_tempo, visible_spans, write_block},
};

mod random;

const STATE: &str = "@cluster/scheduler";
const MINUTE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_secs(300);

/// A store that several processes share, and their common time.
struct Cluster {
    store: Arc<InMemory>,
    clock: Arc<TestClock>,
    logs: Arc<dyn IngesterLogs>,
}

/// A process that knows the blocks as they were when it last listed them.
struct Querier {
    store: Arc<dyn ObjectStore>,
    catalog: Arc<Catalog>,
    poller: Arc<Poller>,
}

/// A process that has become the scheduler.
struct Leader {
    handout: Handout,
    upkeep: Upkeep,
    querier: Querier,
}

impl Cluster {
    /// Makes a cluster with this many blocks of one span each, which can all be merged.
    async fn new(blocks: u32) -> Self {
        let clock = Arc::new(TestClock::new(SystemClock.now_unix_nano()));
        let cluster = Self { store: Arc::new(InMemory::new()), clock, logs: Arc::new(LogsOnDisk) };
        for number in 0..blocks {
            cluster.ingest(number).await;
        }
        cluster
    }

    async fn ingest(&self, number: u32) {
        let seconds = self.clock.now_unix_nano() / SECOND;
        write_block(&*self.store, block(number.into(), seconds - 60, seconds), &[number]).await;
    }

    /// Makes a cluster with a large block of Grafana Tempo, which has this many spans.
    async fn of_tempo(spans: u32) -> Self {
        let cluster = Self::new(0).await;
        let seconds = cluster.clock.now_unix_nano() / SECOND;
        let meta = of_tempo(block(0, seconds - 60, seconds));
        write_block(&*cluster.store, meta, &(0..spans).collect::<Vec<_>>()).await;
        cluster
    }

    fn querier_with(&self, store: Arc<dyn ObjectStore>) -> Querier {
        let metrics = CatalogMetrics::new(&Registry::new()).unwrap();
        let catalog = Arc::new(Catalog::new(metrics));
        let settings = StorageSettings::default();
        let poller = Arc::new(Poller::new(store.clone(), catalog.clone(), &settings));
        Querier { store, catalog, poller }
    }

    async fn querier(&self) -> Querier {
        let querier = self.querier_with(self.store.clone());
        querier.poller.poll_once().await.unwrap();
        querier
    }

    fn parts(&self, querier: &Querier, settings: CompactionSettings) -> SchedulerParts {
        SchedulerParts {
            store: querier.store.clone(),
            catalog: querier.catalog.clone(),
            poller: querier.poller.clone(),
            blocklist_poll: POLL,
            logs: self.logs.clone(),
            clock: self.clock.clone(),
            settings,
            tenants: Arc::new(TenantCompaction::default()),
            metrics: Arc::new(CompactionMetrics::new(&Registry::new()).unwrap()),
        }
    }

    /// Lets a process take over. It has not listed the blocks since.
    async fn take_over(&self, querier: Querier, settings: CompactionSettings) -> Leader {
        self.take_over_counted(querier, settings, &Registry::new()).await
    }

    async fn take_over_counted(
        &self,
        querier: Querier,
        settings: CompactionSettings,
        registry: &Registry,
    ) -> Leader {
        let term = Standby::default().look(&querier.store, 0).await.unwrap().unwrap();
        let parts = Arc::new(self.parts(&querier, settings));
        let listed = Arc::new(Listed::default());
        let metrics = SchedulerMetrics::new(registry).unwrap();
        Leader {
            handout: Handout::new(parts.clone(), metrics, listed.clone(), term),
            upkeep: Upkeep::new(parts, listed),
            querier,
        }
    }

    /// Lets a new process take over and list the blocks.
    async fn leader(&self) -> Leader {
        let querier = self.querier_with(self.store.clone());
        let leader = self.take_over(querier, pairs()).await;
        assert!(leader.upkeep.list().await);
        leader
    }

    /// Does a merge as a worker whose requests go through `store`.
    async fn work_with(&self, store: Arc<dyn ObjectStore>, leader: &mut Leader, merge: &Merge) {
        let (queue, worker) = worker(store);
        let (_sender, mut stop) = watch::channel(false);
        worker.work(merge, &mut stop).await;
        let news = std::mem::take(&mut *queue.0.lock());
        for (output, progress) in news {
            leader.handout.update(output, progress).await.unwrap();
        }
    }

    async fn work(&self, leader: &mut Leader, merge: &Merge) {
        self.work_with(self.store.clone(), leader, merge).await;
    }

    /// Does a merge as a worker that dies when it has sent the meta. The meta reaches the store
    /// only when the test calls [`HeldStore::arrive`]. Returns None if the merge was withdrawn or
    /// has failed before.
    async fn die_at_the_end(&self, merge: &Merge) -> Option<HeldStore> {
        let store = HeldStore::new(self.store.clone());
        let meta = object_path(&merge.tenant, merge.output, META_NAME);
        store.delay(move |path| *path == meta);
        let (_, worker) = worker(Arc::new(store.clone()));
        let (_sender, mut stop) = watch::channel(false);
        // The memory store answers at once, so the work only waits for the held request.
        let is_waiting = worker.work(merge, &mut stop).now_or_never().is_none();
        assert_eq!(is_waiting, store.on_their_way() == 1);
        is_waiting.then_some(store)
    }

    async fn has(&self, block: BlockId) -> bool {
        read_meta(&*self.store, &tenant(), block).await.is_ok()
    }

    /// Returns the number of blocks of which anything is in the store.
    async fn blocks(&self) -> usize {
        let objects: Vec<_> = self.store.list(None).try_collect().await.unwrap();
        let folders = objects.iter().filter_map(|object| object.location.parts().nth(1));
        let folders = folders.filter(|folder| BlockId::parse(folder.as_ref()).is_ok());
        folders.map(|folder| folder.as_ref().to_owned()).collect::<BTreeSet<_>>().len()
    }

    /// Checks that a process which lists the blocks now sees each span once.
    async fn check(&self, spans: u32) {
        self.querier().await.sees(spans).await;
    }
}

impl Querier {
    async fn sees(&self, spans: u32) {
        let visible = visible_spans(&*self.store, &self.catalog).await;
        assert_eq!(visible, (0..spans).collect::<Vec<_>>());
    }
}

impl Leader {
    async fn next(&mut self, worker: &str) -> Option<Merge> {
        self.handout.turn(&[worker]).await.unwrap().expect("it still schedules").remove(0)
    }

    /// Marks the inputs of all merges so far.
    async fn mark(&mut self, cluster: &Cluster) {
        self.upkeep.pass().await;
        cluster.clock.advance(10 * MINUTE);
        self.upkeep.pass().await;
    }

    async fn beat(&mut self) {
        for _ in 0..BEAT_TURNS {
            self.handout.turn(&[]).await.unwrap().unwrap();
        }
    }
}

/// Merges two blocks at a time, and rewrites those of Grafana Tempo.
fn pairs() -> CompactionSettings {
    CompactionSettings {
        max_input_blocks: 2,
        // Merges are planned in each turn, although the clock stands still.
        compaction_cycle: Duration::ZERO,
        rewrite_tempo_blocks: true,
        ..Default::default()
    }
}

/// Returns true if an object belongs to one of these blocks.
fn is_of(path: &Path, blocks: &[BlockId]) -> bool {
    blocks.iter().any(|block| path.as_ref().contains(&block.to_string()))
}

/// Keeps the news of a worker for the scheduler.
#[derive(Default)]
struct News(parking_lot::Mutex<Vec<(BlockId, Progress)>>);

#[async_trait]
impl MergeQueue for News {
    async fn next(&self, _worker: &str) -> Result<Option<Merge>> {
        Ok(None)
    }

    async fn update(&self, output: BlockId, progress: Progress) -> Result<bool> {
        self.0.lock().push((output, progress));
        Ok(true)
    }
}

fn worker(store: Arc<dyn ObjectStore>) -> (Arc<News>, Worker) {
    let (queue, registry) = (Arc::new(News::default()), Registry::new());
    let merger = Arc::new(ListMerger::new(store.clone(), false));
    let compaction = Arc::new(CompactionMetrics::new(&registry).unwrap());
    let metrics = WorkerMetrics::new(&registry).unwrap();
    (queue.clone(), Worker::new("w", queue, store, merger, compaction, metrics))
}

/// Without rule C1, spans 0 and 1 are in two live blocks:
///
/// 1. blocks 0 and 1 are to be merged into 3
/// 2. another process becomes the scheduler
/// 3. blocks 0 and 1 are to be merged into 4
/// 4. the meta of block 3 is in the store
/// 5. the meta of block 4 is in the store
/// 6. the querier lists all blocks
#[tokio::test]
async fn c1_a_merge_is_repeated_as_it_was() {
    for arrives_first in [true, false] {
        let cluster = Cluster::new(2).await;
        let first = cluster.leader().await.next("a").await.unwrap();
        let late = cluster.die_at_the_end(&first).await.unwrap();
        cluster.ingest(2).await;

        let mut leader = cluster.leader().await;
        let again = leader.next("b").await.unwrap();
        assert_eq!(again.inputs, first.inputs);
        assert_eq!(again.replaces, [&first.inputs[..], &[first.output]].concat());
        assert_eq!(leader.next("c").await, None, "block 2 is alone: the others are taken");

        if arrives_first {
            late.arrive().await;
            cluster.check(3).await;
            leader.querier.poller.poll_once().await.unwrap();
            assert_eq!(leader.next("c").await, None, "the late block is in no merge either");
        }
        cluster.work(&mut leader, &again).await;
        cluster.check(3).await;
        late.arrive().await;
        cluster.check(3).await;
        assert!(cluster.has(first.output).await && cluster.has(again.output).await);
    }
}

/// Without rule C2, the new catalog of the querier has no block with span 0:
///
/// 1. blocks 0 and 1 are to be merged into 3
/// 2. the querier lists the newer half of the blocks
/// 3. the meta of block 3 is in the store
/// 4. the scheduler sees that block 3 is there
/// 5. block 0 is marked
/// 6. the querier lists the other half: a new catalog
#[tokio::test]
async fn c2_a_listing_cut_in_two_by_a_merge_misses_nothing() {
    let cluster = Cluster::new(2).await;
    let mut leader = cluster.leader().await;
    let merge = leader.next("a").await.unwrap();
    let store = HeldStore::new(cluster.store.clone());
    store.cut(|path| !is_of(path, &[id(0), id(1)]));
    let querier = cluster.querier_with(Arc::new(store.clone()));
    let poller = querier.poller.clone();
    let listing = tokio::spawn(async move { poller.poll_once().await });
    store.is_halfway().await;

    cluster.work(&mut leader, &merge).await;
    leader.upkeep.pass().await;
    store.resume();
    listing.await.unwrap().unwrap();
    querier.sees(2).await;

    cluster.clock.advance(10 * MINUTE - Duration::from_secs(1));
    leader.upkeep.pass().await;
    assert!(cluster.has(id(0)).await && cluster.has(id(1)).await);
    cluster.clock.advance(Duration::from_secs(1));
    leader.upkeep.pass().await;
    assert!(!cluster.has(id(0)).await && !cluster.has(id(1)).await);
    cluster.check(2).await;
}

/// Without rule C3, the querier's catalog names a block that was deleted:
///
/// 1. blocks 0 and 1 are to be merged into 3
/// 2. the meta of block 3 is in the store
/// 3. the scheduler sees that block 3 is there
/// 4. block 0 is marked
/// 5. block 0 is deleted
#[tokio::test]
async fn c3_a_marked_block_stays_while_catalogs_name_it() {
    let cluster = Cluster::new(2).await;
    let (querier, settings) = (cluster.querier().await, pairs());
    let settings = CompactionSettings { compacted_block_retention: Duration::ZERO, ..settings };
    let mut leader = cluster.take_over(cluster.querier().await, settings).await;
    leader.upkeep.list().await;
    let merge = leader.next("a").await.unwrap();
    cluster.work(&mut leader, &merge).await;
    leader.upkeep.pass().await;
    cluster.clock.advance(10 * MINUTE);
    leader.upkeep.pass().await;
    assert!(!cluster.has(id(0)).await, "it is marked");

    cluster.clock.advance(30 * MINUTE);
    leader.upkeep.pass().await;
    querier.sees(2).await;
    cluster.clock.advance(Duration::from_secs(1));
    leader.upkeep.pass().await;
    let left: Vec<_> = cluster.store.list(None).try_collect().await.unwrap();
    let others = left.iter().filter(|object| !is_of(&object.location, &[merge.output]));
    assert_eq!(others.map(|object| object.location.as_ref()).collect::<Vec<_>>(), [STATE]);
    cluster.check(2).await;
}

/// Without rule C4, spans 0 and 1 are in two live blocks:
///
/// 1. blocks 0 and 1 are to be merged into 3
/// 2. another process becomes the scheduler
/// 3. the meta of block 3 is in the store
/// 4. the scheduler sees that block 3 is there
/// 5. blocks 2 and 3 are to be merged into 4
/// 6. the meta of block 4 is in the store
/// 7. the scheduler sees that block 4 is there
/// 8. block 3 is marked
/// 9. block 3 is deleted
/// 10. the querier lists all blocks
#[tokio::test]
async fn c4_a_block_is_deleted_after_the_blocks_it_replaced() {
    let cluster = Cluster::new(3).await;
    let seconds = cluster.clock.now_unix_nano() / SECOND;
    let merged = |number, replaces: &[u128]| BlockMeta {
        replaces: replaces.iter().map(|&number| id(number)).collect(),
        ..block(number, seconds - 60, seconds)
    };
    let third = write_block(&*cluster.store, merged(3, &[0, 1]), &[0, 1]).await;
    write_block(&*cluster.store, merged(4, &[2, 3]), &[0, 1, 2]).await;
    mark_compacted(&*cluster.store, &third).await.unwrap();

    let mut leader = cluster.leader().await;
    cluster.clock.advance(120 * MINUTE);
    for (marked, left) in [(false, 5), (true, 5), (true, 2), (true, 1)] {
        leader.upkeep.pass().await;
        assert_eq!((!cluster.has(id(0)).await, cluster.blocks().await), (marked, left));
        cluster.check(3).await;
        cluster.clock.advance(61 * MINUTE);
    }
}

/// The output of the first attempt at a merge arrives late, and the scheduler does not list the
/// blocks in the hour after that.
#[tokio::test]
async fn c4_a_replaced_block_that_arrived_unseen_does_not_come_back() {
    let cluster = Cluster::new(4).await;
    let mut leader = cluster.leader().await;
    let first = leader.next("a").await.unwrap();
    let late = cluster.die_at_the_end(&first).await.unwrap();
    // First, each of two pairs of blocks becomes one block. Then these two blocks are merged.
    for merges in [2, 1] {
        for _ in 0..merges {
            let merge = leader.next("a").await.unwrap();
            cluster.work(&mut leader, &merge).await;
        }
        leader.mark(&cluster).await;
    }
    late.arrive().await;
    for _ in 0..8 {
        leader.upkeep.pass().await;
        cluster.check(4).await;
        cluster.clock.advance(61 * MINUTE);
    }
    assert_eq!(cluster.blocks().await, 1, "in the end only the merged block is left");
}

/// Without rule C5, spans 0 and 1 are in two live blocks:
///
/// 1. blocks 0 and 1 are to be merged into 3
/// 2. the meta of block 3 is in the store
/// 3. the scheduler sees that block 3 is there
/// 4. another process becomes the scheduler
/// 5. blocks 0 and 1 are to be merged into 4
/// 6. the meta of block 4 is in the store
/// 7. the querier lists all blocks
#[tokio::test]
async fn c5_a_new_scheduler_lists_the_blocks_before_it_merges() {
    let cluster = Cluster::new(2).await;
    let mut old = cluster.leader().await;
    let merge = old.next("a").await.unwrap();
    let next = cluster.querier().await;
    cluster.work(&mut old, &merge).await;
    // The merge leaves the state object with the next beat.
    old.beat().await;

    let mut new = cluster.take_over(next, pairs()).await;
    assert_eq!(new.next("b").await, None, "it knows blocks 0 and 1, but only from earlier");
    new.upkeep.list().await;
    assert_eq!(new.next("b").await, None, "now it knows that they are merged");
    cluster.check(2).await;
}

/// Without rule C6, all spans are in two live blocks:
///
/// 1. blocks 0 and 1 are to be merged into 5, blocks 2 and 3 into 6
/// 2. the querier lists the half of the blocks to which 5 and 6 will belong
/// 3. the metas of blocks 5 and 6 are in the store, and both are merged into 7
/// 4. the querier lists the other half: blocks 0 to 3, which are not marked yet, and block 7, which
///    replaces only 5 and 6
#[tokio::test]
async fn c6_a_merged_block_waits_until_its_inputs_are_marked() {
    let cluster = Cluster::new(4).await;
    let mut leader = cluster.leader().await;
    for _ in 0..2 {
        let merge = leader.next("a").await.unwrap();
        cluster.work(&mut leader, &merge).await;
    }
    assert_eq!(leader.next("a").await, None);
    leader.mark(&cluster).await;
    assert!(leader.next("a").await.is_some());
}

/// A large block of Grafana Tempo is rewritten as parts, and the list of these parts arrives late:
/// alone, or after a second attempt has succeeded.
#[tokio::test]
async fn a_block_is_replaced_by_all_its_parts_at_once() {
    for another_attempt in [false, true] {
        let cluster = Cluster::of_tempo(5).await;
        // The parts are not merged again.
        let settings = CompactionSettings { max_compaction_spans: PART_SPANS as u64, ..pairs() };
        let mut leader = cluster.take_over(cluster.querier().await, settings).await;
        leader.upkeep.list().await;
        let merge = leader.next("a").await.unwrap();
        assert_eq!((&*merge.inputs, &*merge.replaces), (&[id(0)][..], &[id(0)][..]));
        let late = cluster.die_at_the_end(&merge).await.unwrap();
        assert_eq!(cluster.blocks().await, 4, "the old block and three parts");
        cluster.check(5).await;
        if another_attempt {
            let again = leader.next("a").await.unwrap();
            assert_eq!(again.replaces, [id(0), merge.output]);
            cluster.work(&mut leader, &again).await;
            cluster.check(5).await;
        }
        late.arrive().await;
        cluster.check(5).await;
        leader.querier.poller.poll_once().await.unwrap();
        leader.querier.sees(5).await;
        for _ in 0..4 {
            leader.mark(&cluster).await;
            cluster.check(5).await;
            cluster.clock.advance(61 * MINUTE);
        }
        assert_eq!(cluster.blocks().await, 4, "three parts and their list");
        assert_eq!(leader.next("a").await, None, "nothing is left to rewrite");
    }
}

#[tokio::test]
async fn a_worker_that_finishes_after_its_merge_was_repeated_writes_no_meta() {
    let cluster = Cluster::new(2).await;
    let mut leader = cluster.leader().await;
    let merge = leader.next("slow").await.unwrap();
    let store = HeldStore::new(cluster.store.clone());
    store.delay(|path| path.filename() == Some(DATA_NAME));
    let slow = tokio::spawn({
        let (merge, (queue, worker)) = (merge.clone(), worker(Arc::new(store.clone())));
        async move {
            let (_sender, mut stop) = watch::channel(false);
            worker.work(&merge, &mut stop).await;
            std::mem::take(&mut *queue.0.lock())
        }
    });
    while store.on_their_way() == 0 {
        tokio::task::yield_now().await;
    }

    cluster.clock.advance(10 * MINUTE - Duration::from_secs(1));
    assert_eq!(leader.next("other").await, None);
    assert!(leader.handout.update(merge.output, Progress::Running).await.unwrap());
    cluster.clock.advance(10 * MINUTE - Duration::from_secs(1));
    assert_eq!(leader.next("other").await, None, "it was heard of");
    cluster.clock.advance(Duration::from_secs(1));
    let again = leader.next("other").await.unwrap();
    assert_eq!(again.inputs, merge.inputs);
    assert!(!leader.handout.update(merge.output, Progress::Running).await.unwrap());

    store.arrive().await;
    assert_eq!(slow.await.unwrap(), [], "it has nothing to report");
    assert!(!cluster.has(merge.output).await);
    cluster.work(&mut leader, &again).await;
    cluster.check(2).await;
}

#[tokio::test]
async fn of_two_schedulers_one_schedules() {
    let cluster = Cluster::new(4).await;
    let mut first = cluster.leader().await;
    let store: Arc<dyn ObjectStore> = cluster.store.clone();
    let mut standby = Standby::default();
    let mut look = async || standby.look(&store, SILENT_LOOKS).await.unwrap();
    for _ in 0..10 {
        assert!(look().await.is_none());
        first.beat().await;
    }
    let merge = first.next("a").await.unwrap();
    for _ in 0..SILENT_LOOKS {
        assert!(look().await.is_none());
    }
    let (_, merges) = look().await.expect("60 seconds with the same beat");
    assert_eq!(merges.into_iter().map(|open| open.merge).collect::<Vec<_>>(), [merge]);
    assert!(first.handout.turn(&["b"]).await.unwrap().is_none(), "it can hand out nothing");
}

#[tokio::test]
async fn a_merge_that_succeeded_in_silence_is_not_repeated() {
    for another_scheduler in [false, true] {
        let cluster = Cluster::new(2).await;
        let mut leader = cluster.leader().await;
        let merge = leader.next("a").await.unwrap();
        cluster.die_at_the_end(&merge).await.unwrap().arrive().await;
        if another_scheduler {
            leader = cluster.leader().await;
        } else {
            leader.querier.poller.poll_once().await.unwrap();
        }
        assert_eq!(leader.next("a").await, None);
        leader.beat().await;
        assert!(!is_open(&*cluster.store, merge.output).await.unwrap());
        cluster.check(2).await;
    }
}

/// The store has the list of merges, but the scheduler was told that the write failed.
#[tokio::test]
async fn a_write_without_an_answer_hands_out_nothing() {
    for last in [LastChange::Lost, LastChange::Unanswered] {
        let cluster = Cluster::new(2).await;
        let store = Arc::new(FailingStore::new(cluster.store.clone(), i64::MAX, last));
        let querier = cluster.querier_with(store.clone());
        let mut leader = cluster.take_over(querier, pairs()).await;
        leader.upkeep.list().await;
        store.repair(0);
        assert!(leader.handout.turn(&["a"]).await.is_err());
        store.repair(i64::MAX);
        let merge = leader.next("a").await.unwrap();
        assert_eq!(merge.replaces, [id(0), id(1)], "the first merge was never handed out");
        cluster.work(&mut leader, &merge).await;
        cluster.check(2).await;
    }
}

#[tokio::test]
async fn a_failed_merge_waits_and_a_deadly_one_is_withdrawn() {
    let cluster = Cluster::new(2).await;
    let mut leader = cluster.leader().await;
    let merge = leader.next("a").await.unwrap();
    let failed = Progress::Failed("damaged".into());
    assert!(leader.handout.update(merge.output, failed.clone()).await.unwrap());
    assert_eq!(leader.next("a").await, None, "its inputs wait");
    cluster.clock.advance(MINUTE);
    // Now every worker that gets the merge dies and starts again.
    let mut outputs = Vec::new();
    for attempt in 0..ATTEMPTS_MAX {
        let merge = leader.next("a").await.unwrap();
        assert_eq!(merge.replaces.len(), 2 + attempt as usize);
        outputs.push(merge.output);
    }
    assert_eq!(leader.next("a").await, None);
    let last = *outputs.last().unwrap();
    assert!(!leader.handout.update(last, Progress::Running).await.unwrap());
    assert!(!is_open(&*cluster.store, last).await.unwrap(), "no worker may finish it");

    // Its inputs are free when no output can arrive any more, also with another scheduler.
    cluster.clock.advance(59 * MINUTE);
    assert_eq!(leader.next("a").await, None);
    let mut leader = cluster.leader().await;
    assert_eq!(leader.next("a").await, None);
    leader.beat().await;
    cluster.clock.advance(61 * MINUTE);
    assert_eq!(leader.next("a").await, None, "the inputs wait as after every failure");
    cluster.clock.advance(MINUTE);
    assert_eq!(leader.next("a").await, None, "the blocks must be listed first");
    leader.upkeep.list().await;
    let merge = leader.next("a").await.unwrap();
    assert_eq!(merge.replaces, [id(0), id(1)]);
    cluster.work(&mut leader, &merge).await;
    cluster.check(2).await;
}

/// Knows that other ingesters may write the same spans under ids that are greater by 0x10000,
/// 0x20000 and so on.
struct TakenLogs {
    others: u128,
    is_waiting: AtomicBool,
}

impl TakenLogs {
    fn new(others: u128, is_waiting: bool) -> Arc<Self> {
        Arc::new(Self { others, is_waiting: AtomicBool::new(is_waiting) })
    }
}

#[async_trait]
impl IngesterLogs for TakenLogs {
    async fn is_any_waiting(&self) -> Result<bool> {
        Ok(self.is_waiting.load(Ordering::SeqCst))
    }

    fn other_ids(&self, block: &BlockMeta) -> Vec<BlockId> {
        let id = block.id.0.as_u128();
        (1..=self.others).map(|other| BlockId::from_u128(id + other * 0x10000)).collect()
    }
}

/// An ingester reads the log of another one, which was slow, and writes the same spans again.
#[tokio::test]
async fn a_block_from_a_taken_log_may_arrive_after_the_merge() {
    let mut cluster = Cluster::new(2).await;
    cluster.logs = TakenLogs::new(2, false);
    let mut leader = cluster.leader().await;
    let merge = leader.next("a").await.unwrap();
    let seconds = cluster.clock.now_unix_nano() / SECOND;
    let late = BlockMeta { replaces: vec![id(0)], ..block(0x20000, seconds - 60, seconds) };
    write_block(&*cluster.store, late, &[0]).await;
    cluster.check(2).await;
    cluster.ingest(2).await;
    leader.querier.poller.poll_once().await.unwrap();
    assert_eq!(leader.next("b").await, None, "the late block is not merged with block 2");
    cluster.work(&mut leader, &merge).await;
    cluster.check(3).await;
}

#[tokio::test]
async fn nothing_is_deleted_while_a_log_waits() {
    let mut cluster = Cluster::new(2).await;
    let logs = TakenLogs::new(0, true);
    cluster.logs = logs.clone();
    let mut leader = cluster.leader().await;
    let merge = leader.next("a").await.unwrap();
    cluster.work(&mut leader, &merge).await;
    for _ in 0..4 {
        leader.upkeep.pass().await;
        cluster.clock.advance(61 * MINUTE);
    }
    assert_eq!((cluster.has(id(0)).await, cluster.blocks().await), (false, 3));
    logs.is_waiting.store(false, Ordering::SeqCst);
    leader.upkeep.pass().await;
    assert_eq!(cluster.blocks().await, 1);
}

#[tokio::test]
async fn the_merges_handed_out_have_a_bound() {
    // With 10 other ids per block, a merge of two blocks has 25 ids: that of the output, those of
    // the 2 inputs, and 22 that are replaced (the 2 inputs and their 20 other ids).
    for (others, merges_max) in [(0, MERGES_MAX), (10, IDS_MAX / 25)] {
        let mut cluster = Cluster::new(2 * MERGES_MAX as u32 + 2).await;
        cluster.logs = TakenLogs::new(others, false);
        let mut leader = cluster.leader().await;
        let workers: Vec<String> = (0..=MERGES_MAX).map(|number| format!("{number:064}")).collect();
        let workers: Vec<&str> = workers.iter().map(String::as_str).collect();
        let merges = leader.handout.turn(&workers).await.unwrap().unwrap();
        assert_eq!(merges.iter().flatten().count(), merges_max);
        let state = cluster.store.head(&Path::from(STATE)).await.unwrap();
        assert!(state.size < 1 << 20, "{} bytes", state.size);
    }
}

#[tokio::test]
async fn an_idle_scheduler_sends_two_requests_in_fifteen_seconds() {
    let cluster = Cluster::new(1).await;
    let metrics = StoreMetrics::new(&Registry::new()).unwrap();
    let store = Arc::new(MeteredStore::remote(cluster.store.clone(), metrics.clone()));
    let mut leader = cluster.take_over(cluster.querier_with(store), pairs()).await;
    let requests = || ["GET", "PUT", "LIST"].map(|kind| metrics.requests(kind));
    let before = requests();
    leader.beat().await;
    assert_eq!(requests(), [before[0] + 1, before[1] + 1, before[2]]);
}

/// Runs everything as the binary does: two processes with a scheduler and a worker each.
#[tokio::test]
async fn the_loops_merge_all_blocks_and_stop() {
    let cluster = Cluster::new(8).await;
    let (stop, stopped) = watch::channel(false);
    let mut tasks = Vec::new();
    let mut queues = Vec::new();
    for name in ["a", "b"] {
        let querier = cluster.querier().await;
        let settings = CompactionSettings { max_input_blocks: 4, ..pairs() };
        let parts = cluster.parts(&querier, settings);
        let compaction = parts.metrics.clone();
        let registry = Registry::new();
        let scheduler = ClusterScheduler::new(parts, SchedulerMetrics::new(&registry).unwrap());
        queues.push(scheduler.queue());
        let (store, merger) = (querier.store.clone(), ListMerger::new(querier.store, false));
        let metrics = WorkerMetrics::new(&registry).unwrap();
        let queue = Arc::new(Either(queues.clone()));
        let worker = Worker::new(name, queue, store, Arc::new(merger), compaction, metrics);
        tasks.push(tokio::spawn(scheduler.run(stopped.clone())));
        tasks.push(tokio::spawn(worker.run(stopped.clone())));
    }
    let merged = async {
        loop {
            let querier = cluster.querier().await;
            querier.sees(8).await;
            if querier.catalog.snapshot(&tenant()).blocklist.live().len() == 2 {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(MINUTE, merged).await.expect("8 blocks become 2");
    stop.send(true).unwrap();
    for task in tasks {
        tokio::time::timeout(MINUTE, task).await.expect("it stops").unwrap();
    }
    let error = queues[0].next("a").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

/// Asks one scheduler after the other until one answers.
struct Either(Vec<Arc<dyn MergeQueue>>);

#[async_trait]
impl MergeQueue for Either {
    async fn next(&self, worker: &str) -> Result<Option<Merge>> {
        let mut answer = Err(Error::unavailable("no scheduler"));
        for queue in &self.0 {
            answer = queue.next(worker).await;
            if answer.is_ok() {
                break;
            }
        }
        answer
    }

    async fn update(&self, output: BlockId, progress: Progress) -> Result<bool> {
        let mut answer = Err(Error::unavailable("no scheduler"));
        for queue in &self.0 {
            answer = queue.update(output, progress.clone()).await;
            if answer.is_ok() {
                break;
            }
        }
        answer
    }
}

#[tokio::test]
async fn merges_are_counted_under_tempos_names() {
    let (cluster, registry) = (Cluster::new(6).await, Registry::new());
    let querier = cluster.querier().await;
    let mut leader = cluster.take_over_counted(querier, pairs(), &registry).await;
    leader.upkeep.list().await;
    let done = leader.next("a").await.unwrap();
    cluster.work(&mut leader, &done).await;
    let failed = leader.next("a").await.unwrap();
    let progress = Progress::Failed("damaged".into());
    leader.handout.update(failed.output, progress).await.unwrap();
    leader.next("a").await.unwrap();
    leader.next("a").await.unwrap();
    assert_eq!(leader.next("b").await, None);

    let text = prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
    let job = r#"job_type="JOB_TYPE_COMPACTION",tenant="acme""#;
    for line in [
        format!("tempo_backend_scheduler_jobs_created_total{{{job}}} 3"),
        r#"tempo_backend_scheduler_compaction_jobs_created_total{tenant="acme"} 3"#.into(),
        format!("tempo_backend_scheduler_jobs_completed_total{{{job}}} 1"),
        format!("tempo_backend_scheduler_jobs_failed_total{{{job}}} 1"),
        format!(r#"tempo_backend_scheduler_jobs_retry_total{{{job},worker_id="a"}} 1"#),
        r#"tempo_backend_scheduler_jobs_not_found_total{worker_id="b"} 1"#.into(),
        format!("tempo_backend_scheduler_jobs_active{{{job}}} 1"),
        "tempo_backend_scheduler_work_flushes_total 4".into(),
        "tempo_backend_scheduler_work_flushes_failed_total 0".into(),
        "tempo_compactor_outstanding_blocks 0".into(),
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
    }
    assert!(!text.contains("jobs_pending{"), "nothing waits for a worker");
}
