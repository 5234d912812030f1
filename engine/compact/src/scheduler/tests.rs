//! Drives schedulers over real small blocks, and reads the result as a new process would.

#![allow(clippy::unwrap_used)]

mod grace_failures;
mod grace_races;
mod sharing;
mod unpublished;

use std::{
    ops::{Deref, Range},
    sync::atomic::{AtomicBool, Ordering},
};

use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use skein_base::error::ErrorKind;
use skein_catalog::{
    BlockMeta, cancellation,
    deletions::{self, Action, Deletion, Receipt, State},
    examples::{SECOND, block, id, tenant},
    manifest::manifest_path,
    markers::write_marker,
    meta::{
        COMPACTED_META_NAME, DATA_NAME, META_NAME, delete_block, mark_compacted, object_path,
        read_compacted_meta, read_meta, write_meta,
    },
    segment::segment_path,
    tempo::{TempoFormat, TempoVersion},
};
use skein_spans::builder::{SpanBuilder, SpanFields};
use skein_store::{MeteredStore, StorageSettings, StoreMetrics};
use skein_testkit::{
    effort::crash_points,
    faults::{FaultyStore, LastChange},
    world::{World, new_catalog},
};

use super::*;
use crate::{
    IndexingTrigger, Worker,
    cluster::{IngesterLogs, WorkerMetrics},
    jobs::{Job, Work},
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);

/// Starts schedulers that share a store and a clock.
struct Schedulers {
    world: World,
    settings: CompactionSettings,
}

/// The state that a crash destroys.
struct Process {
    parts: SchedulerParts,
    scheduler: Scheduler,
    runner: JobRunner,
}

impl Process {
    fn new(parts: SchedulerParts) -> Self {
        Self { scheduler: Scheduler::new(parts.clone()), runner: parts.runner(), parts }
    }

    async fn cycle(&self) -> CycleReport {
        self.scheduler.run_cycle_with(&self.runner).await
    }

    async fn run_indexing(&self) -> Result<()> {
        self.scheduler.index_now(&tenant(), &self.runner).await
    }

    /// Begins a cycle, and runs its passes without running a job.
    async fn plan(&self) {
        let shared = &self.scheduler.0;
        shared.survey().await.unwrap();
        loop {
            let Some(pass) = shared.tenants.lock().next_pass() else { return };
            shared.run_pass(pass).await.unwrap();
        }
    }

    fn next(&self, worker: &str) -> Option<Job> {
        let shared = &self.scheduler.0;
        shared.board.lock().hand_out(worker, None, shared.now())
    }
}

impl Deref for Schedulers {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl Schedulers {
    fn new() -> Self {
        let world = World { tenant: tenant(), ..World::default() };
        Self { world, settings: CompactionSettings::default() }
    }

    fn parts_on(&self, store: Arc<dyn ObjectStore>) -> SchedulerParts {
        let catalog = new_catalog();
        let poller = Poller::new(store.clone(), catalog.clone(), &StorageSettings::default());
        let (clock, settings) = (self.clock.clone(), self.settings.clone());
        SchedulerParts::single(store, catalog, Arc::new(poller), clock, settings).unwrap()
    }

    fn parts(&self) -> SchedulerParts {
        self.parts_on(self.store.clone())
    }

    fn start(&self) -> Process {
        Process::new(self.parts())
    }

    /// Starts a process that keeps small blocks apart.
    fn start_without_merging(&self) -> Process {
        let own = TenantCompaction { compaction_disabled: true, ..Default::default() };
        Process::new(SchedulerParts { tenants: Arc::new(own), ..self.parts() })
    }

    fn start_in_cluster(&self, has_old: &Arc<AtomicBool>, logs: &Arc<Logs>) -> Process {
        let has_old = has_old.clone();
        let has_old_members = Arc::new(move || has_old.load(Ordering::SeqCst));
        let cluster = Some(ClusterParts { logs: logs.clone(), has_old_members, timer_speedup: 1 });
        Process::new(SchedulerParts { cluster, ..self.parts() })
    }

    /// Writes a block without a marker. It has the span `span` of each of `traces`.
    async fn restore(&self, traces: Range<u128>, span: u8) -> BlockMeta {
        let (mut builder, now) = (SpanBuilder::default(), self.clock.now_unix_nano());
        let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
        for trace in traces {
            builder.begin_span();
            let fields = SpanFields {
                trace_id: (trace + 1).to_be_bytes(),
                span_id: [span; 8],
                start_unix_nano: now - SECOND,
                end_unix_nano: now,
                ..SpanFields::default()
            };
            builder.finish_span(resource, scope, &fields);
        }
        let meta = self.put_unfinished(builder.snapshot()).await;
        write_meta(&*self.store, &meta).await.unwrap();
        meta
    }

    async fn ingest(&self, traces: Range<u128>, span: u8) -> BlockMeta {
        let meta = self.restore(traces, span).await;
        write_marker(&*self.store, &tenant(), meta.id).await.unwrap();
        meta
    }

    /// Opens the request `id(1)`, which deletes one trace.
    async fn request_deletion(&self) {
        let deletion = Deletion {
            id: id(1),
            action: Action::Delete,
            query: None,
            traces: vec![3],
            times: std::iter::once(0..u64::MAX).collect(),
            receipt: Receipt::default(),
        };
        deletions::create(&*self.store, &tenant(), &deletion).await.unwrap();
    }

    /// Copies a block that a Grafana Tempo wrote into the store, and returns its id.
    async fn copy_tempo_block(&self) -> BlockId {
        const ID: &str = "0f6e6582-ef4c-49eb-be05-2d0cefb272b9";
        let folder =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/tempo-blocks/vParquet4");
        let read = |name| std::fs::read(format!("{folder}/nodedb/{ID}/{name}")).unwrap();
        let meta = String::from_utf8(read(META_NAME)).unwrap().replace("nodedb", tenant().as_str());
        let id = BlockId::parse(ID).unwrap();
        for (name, bytes) in [(DATA_NAME, read(DATA_NAME)), (META_NAME, meta.into_bytes())] {
            self.store.put(&object_path(&tenant(), id, name), bytes.into()).await.unwrap();
        }
        id
    }

    /// Returns the visible rows of the indexed blocks, and the rows of the unindexed ones.
    async fn rows(&self) -> (u64, u64) {
        let SchedulerParts { catalog, poller, .. } = self.parts();
        poller.refresh(&tenant()).await.unwrap();
        let (view, mut indexed) = (catalog.snapshot(&tenant()), 0);
        let all =
            view.manifest.as_ref().map(|manifest| manifest.segments.clone()).unwrap_or_default();
        let segments = catalog.segments(&self.object_store());
        for visible in segments.visible(&tenant(), &all, &all, &|_| true).await.unwrap() {
            self.store.head(&visible.block.meta.object_path(DATA_NAME)).await.unwrap();
            let hidden: u64 = visible.hidden.ranges().iter().map(|it| it.end - it.start).sum();
            indexed += visible.block.meta.total_spans - hidden;
        }
        (indexed, view.blocklist.live().iter().map(|block| block.total_spans).sum())
    }

    /// Returns the sum of the traces of all indexed and live blocks.
    async fn traces(&self) -> u64 {
        let SchedulerParts { catalog, poller, .. } = self.parts();
        poller.refresh(&tenant()).await.unwrap();
        let view = catalog.snapshot(&tenant());
        let unindexed: u64 = view.blocklist.live().iter().map(|block| block.total_traces).sum();
        unindexed + view.manifest.as_ref().map_or(0, |manifest| manifest.totals().traces)
    }

    /// Runs a cycle after each of `cycles` steps of the clock.
    async fn pass(&self, process: &Process, cycles: u32, step: Duration) {
        for _ in 0..cycles {
            self.clock.advance(step);
            process.cycle().await;
        }
    }
}

/// Says whether a log waits.
#[derive(Default)]
struct Logs(AtomicBool);

#[async_trait]
impl IngesterLogs for Logs {
    async fn is_any_waiting(&self) -> Result<bool> {
        Ok(self.0.load(Ordering::SeqCst))
    }
}

#[tokio::test]
async fn small_blocks_are_merged_and_all_leftovers_are_deleted() {
    let world = Schedulers::new();
    let process = world.start();
    world.ingest(0..10, 1).await;
    assert_eq!(process.cycle().await, CycleReport::default(), "one small block waits");
    world.ingest(10..20, 1).await;
    assert_eq!(process.cycle().await, CycleReport { indexed: 1, ..Default::default() });
    assert_eq!(world.rows().await, (20, 0));
    assert_eq!((world.count(META_NAME).await, world.count(COMPACTED_META_NAME).await), (1, 2));

    world.pass(&process, 1, MINUTE - Duration::from_secs(1)).await;
    assert_eq!(world.count("@catalog/new").await, 2);
    world.pass(&process, 1, Duration::from_secs(1)).await;
    let manifest = world.stored_manifest().await.unwrap();
    assert_eq!(world.count("@catalog/new").await, 0);
    assert!(
        manifest.recent.is_empty() && manifest.unpublished.is_empty() && !manifest.needs_listing
    );
    world.pass(&process, 1, HOUR).await;
    assert_eq!((world.count(DATA_NAME).await, world.rows().await), (1, (20, 0)));
}

#[tokio::test]
async fn the_spans_of_a_busy_tenant_are_written_once() {
    let world = Schedulers::new();
    let process = world.start();
    // The second round could merge a new block with an indexed one.
    for first in [0, 100_000] {
        world.ingest(first..first + 50_000, 1).await;
        world.ingest(first + 50_000..first + 50_010, 1).await;
        process.run_indexing().await.unwrap();
    }
    assert_eq!(world.rows().await, (100_020, 0));
    // Nothing is deleted yet, so the store has every block that was written.
    let objects: Vec<_> = world.store.list(None).try_collect().await.unwrap();
    let mut spans = Vec::new();
    for data in objects.iter().filter(|it| it.location.filename() == Some(DATA_NAME)) {
        let id = BlockId::parse(data.location.as_ref().rsplit('/').nth(1).unwrap()).unwrap();
        let marked = read_compacted_meta(&*world.store, &tenant(), id).await;
        spans.push(marked.or(read_meta(&*world.store, &tenant(), id).await).unwrap().total_spans);
    }
    spans.sort_unstable();
    assert_eq!(spans, [10, 10, 20, 50_000, 50_000]);
}

#[tokio::test]
async fn an_idle_cycle_costs_two_listings() {
    let world = Schedulers::new();
    let metrics = StoreMetrics::new(&Registry::new()).unwrap();
    let store = Arc::new(MeteredStore::remote(world.store.clone(), metrics.clone()));
    let process = Process::new(world.parts_on(store));
    world.ingest(0..10, 1).await;
    process.run_indexing().await.unwrap();
    world.pass(&process, 2, MINUTE).await;
    let requests = || ["GET", "PUT", "LIST"].map(|kind| metrics.requests(kind));
    let before = requests();
    world.pass(&process, 1, MINUTE).await;
    assert_eq!(requests(), [before[0], before[1], before[2] + 2]);
}

/// Lets a process crash after various numbers of changes to the store. After each crash,
/// another process must see every span once and must reach the same final state.
async fn check_crashes(last: LastChange) {
    for changes in crash_points(4).map(i64::from) {
        let world = Schedulers::new();
        for first in [0, 10, 20] {
            world.ingest(first..first + 10, 1).await;
        }
        let failing = Arc::new(FaultyStore::failing(world.store.clone(), changes, last));
        let dying = Process::new(world.parts_on(failing.clone()));
        for step in [Duration::ZERO, MINUTE, 2 * HOUR] {
            world.pass(&dying, 1, step).await;
            let (indexed, unindexed) = world.rows().await;
            assert_eq!(indexed + unindexed, 30, "after {changes} changes");
        }
        let next = world.start();
        for step in [Duration::ZERO, MINUTE, 2 * HOUR, 13 * HOUR, 13 * HOUR, 13 * HOUR] {
            world.pass(&next, 1, step).await;
            assert_eq!(world.rows().await, (30, 0), "after {changes} changes and a restart");
        }
        for (part, left) in [(DATA_NAME, 1), ("meta.", 1), ("/periods/", 1), ("/new/", 0)] {
            assert_eq!(world.count(part).await, left, "{part} after {changes} changes");
        }
        world.store.delete(&manifest_path(&tenant())).await.unwrap();
        assert_eq!(world.rows().await, (0, 30), "without the manifest, after {changes} changes");
        if !failing.has_failed() {
            assert!(changes > 20, "{changes}");
            return;
        }
    }
}

#[tokio::test]
async fn a_crash_before_any_change_keeps_every_span_once() {
    check_crashes(LastChange::Lost).await;
}

#[tokio::test]
async fn a_crash_after_any_change_keeps_every_span_once() {
    check_crashes(LastChange::Unanswered).await;
}

/// Works like [`check_crashes`], while a block of Grafana Tempo is rewritten as several parts.
async fn check_crashes_of_a_rewrite(last: LastChange) {
    const TRACES: u64 = 221;
    for changes in crash_points(4).map(i64::from) {
        let mut world = Schedulers::new();
        world.settings = CompactionSettings {
            rewrite_tempo_blocks: true,
            block_retention: Duration::ZERO,
            max_compaction_spans: 116,
            // The parts are not merged again.
            max_compaction_level: 1,
            ..world.settings
        };
        world.copy_tempo_block().await;
        let failing = Arc::new(FaultyStore::failing(world.store.clone(), changes, last));
        let dying = Process::new(world.parts_on(failing.clone()));
        for step in [Duration::ZERO, MINUTE, 2 * HOUR] {
            world.pass(&dying, 1, step).await;
            assert_eq!(world.traces().await, TRACES, "after {changes} changes");
        }
        // First the old block is deleted, then parts without a list are marked, then these go.
        let next = world.start();
        for step in [Duration::ZERO, MINUTE, 2 * HOUR].into_iter().chain([13 * HOUR; 5]) {
            world.pass(&next, 1, step).await;
            assert_eq!(world.traces().await, TRACES, "after {changes} changes and a restart");
        }
        let indexed = world.stored_manifest().await.unwrap().totals();
        assert!(indexed.blocks > 1 && indexed.traces == TRACES, "{indexed:?} after {changes}");
        let (parts, left) = (indexed.blocks as usize, world.count(DATA_NAME).await);
        assert_eq!((left, world.count("meta.").await), (parts, parts + 1), "after {changes}");
        world.store.delete(&manifest_path(&tenant())).await.unwrap();
        assert_eq!(world.traces().await, TRACES, "without the manifest, after {changes} changes");
        if !failing.has_failed() {
            assert!(changes > 10, "{changes}");
            return;
        }
    }
}

#[tokio::test]
async fn a_crash_before_any_change_of_a_rewrite_keeps_every_trace_once() {
    check_crashes_of_a_rewrite(LastChange::Lost).await;
}

#[tokio::test]
async fn a_crash_after_any_change_of_a_rewrite_keeps_every_trace_once() {
    check_crashes_of_a_rewrite(LastChange::Unanswered).await;
}

#[tokio::test]
async fn the_settings_limit_a_merge_by_traces_bytes_and_level() {
    let usual = CompactionSettings::default;
    for (settings, blocks) in [
        (usual(), [1, 1]),
        (CompactionSettings { max_compaction_objects: 25, ..usual() }, [2, 2]),
        (CompactionSettings { max_block_bytes: 1, ..usual() }, [3, 4]),
        (CompactionSettings { max_compaction_level: 1, ..usual() }, [1, 2]),
    ] {
        let world = Schedulers { settings, ..Schedulers::new() };
        let process = world.start();
        for (firsts, blocks) in [&[0, 10, 20][..], &[30]].into_iter().zip(blocks) {
            for &first in firsts {
                world.ingest(first..first + 10, 1).await;
            }
            process.run_indexing().await.unwrap();
            assert_eq!(
                world.stored_manifest().await.unwrap().totals().blocks,
                blocks,
                "{:?}",
                world.settings
            );
        }
    }
}

/// The manifest names a patch as unpublished for up to a minute after its meta was written.
#[tokio::test]
async fn a_patch_that_an_earlier_version_has_merged_is_not_published_again() {
    for is_deleted in [false, true] {
        let world = Schedulers::new();
        world.ingest(0..10, 1).await;
        world.ingest(10..20, 1).await;
        let stopped = world.start();
        stopped.cycle().await;
        let (manifest, segments) = (
            world.stored_manifest().await.unwrap(),
            stopped.parts.catalog.segments(&world.object_store()),
        );
        assert!(!manifest.unpublished.is_empty());
        let patch =
            segments.blocks(&tenant(), &manifest.segments[0]).await.unwrap().blocks[0].meta.clone();

        let merged = BlockMeta { replaces: vec![patch.id], ..world.restore(0..20, 1).await };
        write_meta(&*world.store, &merged).await.unwrap();
        mark_compacted(&*world.store, &patch).await.unwrap();
        if is_deleted {
            delete_block(&*world.store, &tenant(), patch.id).await.unwrap();
        }
        world.pass(&world.start(), 1, MINUTE).await;
        assert!(world.store.head(&patch.object_path(META_NAME)).await.is_err());
        assert_eq!(world.rows().await, (20, 0));
    }
}

#[tokio::test]
async fn a_marker_counts_until_readers_know_of_the_block_that_replaces_its_own() {
    let world = Schedulers::new();
    world.ingest(0..10, 1).await;
    world.start().run_indexing().await.unwrap();
    let (epoch, replaced) =
        (world.stored_manifest().await.unwrap().epoch, world.ingest(10..20, 1).await.id);
    let merged = BlockMeta { replaces: vec![replaced], ..world.restore(10..20, 1).await };
    write_meta(&*world.store, &merged).await.unwrap();
    let process = world.start();
    process.plan().await;
    let manifest = world.stored_manifest().await.unwrap();
    assert!(manifest.epoch != epoch && !manifest.is_recent(replaced));
    process.plan().await;
    assert!(world.stored_manifest().await.unwrap().is_recent(replaced));
}

#[tokio::test]
async fn a_job_that_ends_after_its_request_was_cancelled_deletes_nothing() {
    let world = Schedulers::new();
    world.ingest(0..10, 1).await;
    world.ingest(10..20, 1).await;
    world.request_deletion().await;
    // The tenant has no manifest yet, so neither has the checkpoint.
    let process = world.start();
    process.plan().await;
    let job = process.next("w").unwrap();
    process.runner.run(&job).await.unwrap();
    cancellation::cancel(&*world.store, &tenant(), id(1), None, world.now()).await.unwrap();
    process.plan().await;
    let stored = deletions::read(&*world.store, &tenant(), id(1)).await.unwrap().unwrap();
    assert!(stored.receipt.is_undone());
    assert!(process.scheduler.0.receive(job.id, Progress::Succeeded));
    process.cycle().await;
    assert_eq!(world.rows().await, (20, 0));
}

#[tokio::test]
async fn of_two_schedulers_with_the_same_indexing_one_discards_its_objects() {
    let world = Schedulers::new();
    let processes = [world.start(), world.start()];
    world.ingest(0..10, 1).await;
    world.ingest(5..15, 2).await;
    for process in &processes {
        process.plan().await;
        let job = process.next("w").unwrap();
        process.runner.run(&job).await.unwrap();
        assert!(process.scheduler.0.receive(job.id, Progress::Succeeded));
    }
    assert_eq!((world.count(DATA_NAME).await, world.count("/periods/").await), (4, 2));
    assert_eq!([processes[0].cycle().await.indexed, processes[1].cycle().await.indexed], [1, 0]);
    assert_eq!((world.count(DATA_NAME).await, world.count("/periods/").await), (3, 1));

    // From now on they take turns, each with a view that lacks the other's last indexing job.
    for (round, process) in (0..6).zip(processes.iter().cycle()) {
        world.ingest(100 + round * 10..110 + round * 10, 1).await;
        world.pass(process, 1, HOUR).await;
        assert_eq!(world.rows().await, (30 + 10 * round as u64, 0));
    }
}

#[tokio::test]
async fn indexed_blocks_expire_and_can_be_brought_back() {
    let mut world = Schedulers::new();
    world.settings.block_retention = 10 * HOUR;
    let process = world.start_without_merging();
    let old = world.ingest(0..10, 1).await;
    process.run_indexing().await.unwrap();
    world.clock.advance(5 * HOUR);
    world.ingest(10..15, 1).await;
    process.run_indexing().await.unwrap();
    world.pass(&process, 1, 5 * HOUR).await;
    assert_eq!(world.rows().await, (15, 0));
    world.clock.advance(Duration::from_secs(1));
    assert_eq!(process.cycle().await.retention.marked, 1);
    assert_eq!(world.rows().await, (5, 0));

    world.settings.block_retention = 20 * HOUR;
    let (mark, meta) = (old.object_path(COMPACTED_META_NAME), old.object_path(META_NAME));
    world.store.rename(&mark, &meta).await.unwrap();
    let process = world.start_without_merging();
    assert_eq!(process.cycle().await.indexed, 1);
    assert_eq!(world.rows().await, (15, 0));

    world.pass(&process, 8, 3 * HOUR).await;
    assert_eq!(world.count("").await, 0, "also the manifest and the segments are deleted");
}

#[tokio::test]
async fn a_clock_that_jumps_ahead_expires_nothing() {
    let world = Schedulers::new();
    let process = world.start_without_merging();
    world.ingest(0..10, 1).await;
    process.run_indexing().await.unwrap();
    world.ingest(10..15, 1).await;
    world.pass(&process, 2, 9_000 * HOUR).await;
    assert_eq!(world.rows().await, (10, 5));
}

#[tokio::test]
async fn only_markers_of_blocks_that_will_never_be_indexed_are_deleted() {
    let world = Schedulers::new();
    let process = world.start();
    world.ingest(0..10, 1).await;
    process.run_indexing().await.unwrap();
    // An earlier version has merged this block away, and a crashed ingester has left only a marker.
    mark_compacted(&*world.store, &world.ingest(10..20, 1).await).await.unwrap();
    write_marker(&*world.store, &tenant(), id(7)).await.unwrap();
    world.pass(&process, 6, 13 * HOUR).await;
    assert_eq!((world.count("/new/").await, world.rows().await), (0, (10, 0)));
}

#[tokio::test]
async fn a_reconciliation_removes_a_marker_that_returns_to_an_indexed_block() {
    let world = Schedulers::new();
    let (process, meta) = (world.start(), world.ingest(0..10, 1).await);
    process.run_indexing().await.unwrap();
    world.pass(&process, 2, MINUTE).await;
    assert_eq!(world.count("@catalog/new").await, 0);
    write_marker(&*world.store, &tenant(), meta.id).await.unwrap();
    // The first pass of a process reconciles, so the block never looks new.
    for _ in 0..2 {
        world.pass(&world.start(), 1, MINUTE).await;
    }
    assert_eq!((world.count("@catalog/new").await, world.rows().await), (0, (10, 0)));
}

#[tokio::test]
async fn a_corrupt_manifest_or_segment_is_built_again() {
    for damages_manifest in [true, false] {
        let world = Schedulers::new();
        world.ingest(0..10, 1).await;
        world.start().run_indexing().await.unwrap();
        let segment =
            segment_path(&tenant(), world.stored_manifest().await.unwrap().segments[0].id);
        let path = if damages_manifest { manifest_path(&tenant()) } else { segment };
        world.store.put(&path, "{".into()).await.unwrap();
        // The new block makes the scheduler read the segment.
        world.restore(5..15, 2).await;
        let process = world.start();
        world.pass(&process, 4, HOUR).await;
        assert_eq!(world.rows().await, (20, 0));
        assert_eq!(
            world.count("/periods/").await,
            world.stored_manifest().await.unwrap().segments.len()
        );
    }
}

#[tokio::test]
async fn objects_that_the_scrubber_reports_are_repaired() {
    let world = Schedulers::new();
    let process = world.start();
    let meta = world.ingest(0..10, 1).await;
    process.run_indexing().await.unwrap();
    world.pass(&process, 2, MINUTE).await;
    let read = async |path: &Path| world.store.get(path).await.unwrap().bytes().await.unwrap();
    let (bloom, first) =
        (meta.object_path("bloom-0"), world.stored_manifest().await.unwrap().segments[0].id);
    let sound_bloom = read(&bloom).await;
    for path in [meta.object_path(META_NAME), bloom.clone(), segment_path(&tenant(), first)] {
        let flipped: Vec<u8> = read(&path).await.iter().map(|byte| byte ^ 1).collect();
        world.store.put(&path, flipped.into()).await.unwrap();
        process.scheduler.report_corrupt(&tenant(), &path);
        world.pass(&process, 1, MINUTE).await;
    }
    assert_eq!(read(&bloom).await, sound_bloom);
    assert_ne!(world.stored_manifest().await.unwrap().segments[0].id, first);
    assert_eq!(world.rows().await, (10, 0));
    world.store.delete(&manifest_path(&tenant())).await.unwrap();
    assert_eq!(world.rows().await, (0, 10), "by its meta alone");
}

#[tokio::test]
async fn if_a_patch_is_gone_the_rows_that_it_hid_count_again() {
    let world = Schedulers::new();
    let process = world.start_without_merging();
    let own = [world.ingest(0..100, 1).await.id, world.ingest(99..200, 2).await.id];
    process.run_indexing().await.unwrap();
    let manifest = world.stored_manifest().await.unwrap();
    let segments = process.parts.catalog.segments(&world.object_store());
    let blocks = segments.blocks(&tenant(), &manifest.segments[0]).await.unwrap();
    let patch = blocks.blocks.iter().find(|block| !own.contains(&block.meta.id)).unwrap();
    for name in [META_NAME, DATA_NAME] {
        world.store.delete(&patch.meta.object_path(name)).await.unwrap();
    }
    world.pass(&process, 1, MINUTE).await;
    process.run_indexing().await.unwrap();
    assert_eq!(world.rows().await, (201, 0));
    let after = world.stored_manifest().await.unwrap();
    assert!(after.epoch != manifest.epoch && !after.needs_listing);
}

#[tokio::test]
async fn a_corrupt_block_does_not_stop_the_others() {
    let world = Schedulers::new();
    let process = world.start();
    let corrupt = world.ingest(0..10, 1).await;
    world.store.put(&corrupt.object_path(DATA_NAME), "x".into()).await.unwrap();
    world.ingest(10..30, 1).await;
    let error = process.run_indexing().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Data);
    assert!(error.message().contains(&corrupt.id.to_string()), "{error}");
    assert_eq!(world.rows().await, (20, 10));
}

#[tokio::test]
async fn blocks_of_tempo_get_no_manifest_but_keep_one_listing() {
    let world = Schedulers::new();
    let process = world.start();
    let seconds = world.clock.now_unix_nano() / SECOND;
    let format = TempoFormat { version: TempoVersion::V4, dedicated_columns: Vec::new() };
    let meta = BlockMeta { tempo: Some(Arc::new(format)), ..block(1, seconds, seconds) };
    write_meta(&*world.store, &meta).await.unwrap();
    world.store.put(&object_path(&tenant(), id(1), DATA_NAME), "x".into()).await.unwrap();
    world.pass(&process, 2, HOUR).await;
    assert_eq!(world.count("@catalog").await, 0);
    world.ingest(0..10, 1).await;
    process.run_indexing().await.unwrap();
    assert!(world.stored_manifest().await.unwrap().needs_listing);
}

#[tokio::test]
async fn a_deletion_waits_for_old_members_and_for_the_rewrite_of_tempos_blocks() {
    let mut world = Schedulers::new();
    world.settings.block_retention = Duration::ZERO;
    let of_tempo = world.copy_tempo_block().await;
    world.ingest(0..10, 1).await;
    world.request_deletion().await;
    let store = world.store.clone();
    let receipt =
        async || deletions::read(&*store, &tenant(), id(1)).await.unwrap().unwrap().receipt;
    let has_old = Arc::new(AtomicBool::new(true));
    let process = world.start_in_cluster(&has_old, &Arc::default());
    for expected in [&["earlier version", &of_tempo.to_string()][..], &["rewrite_tempo_blocks"]] {
        world.pass(&process, 2, HOUR).await;
        let Receipt { state, obstacles, .. } = receipt().await;
        assert_eq!((state, obstacles.len()), (State::Incomplete, expected.len()), "{obstacles:?}");
        assert!(
            obstacles.iter().zip(expected).all(|(it, part)| it.contains(part)),
            "{obstacles:?}"
        );
        has_old.store(false, Ordering::SeqCst);
    }
    world.settings.rewrite_tempo_blocks = true;
    world.pass(&world.start_without_merging(), 5, 2 * HOUR).await;
    assert_eq!((receipt().await.state, world.traces().await), (State::Erased, 221 + 9));
    assert_eq!(world.count(&of_tempo.to_string()).await, 0);
}

#[tokio::test]
async fn the_records_of_finished_deletions_are_removed_daily() {
    let world = Schedulers::new();
    let process = world.start();
    let put = async |kind: &str, number| {
        let path = cancellation::prefix(kind, &tenant()).join(id(number).to_string());
        world.store.put(&path, "{".into()).await.unwrap();
    };
    // An open request keeps its records, even if it is corrupt.
    for kind in ["open", "decisions", "checkpoints"] {
        put(kind, 1).await;
    }
    for hours in [1, 24] {
        put("decisions", 2).await;
        put("checkpoints", 3).await;
        world.pass(&process, hours - 1, HOUR).await;
        assert_eq!(world.count("@deletions/").await, 5);
        world.pass(&process, 1, HOUR).await;
        for part in ["@deletions/open/", "@deletions/decisions/", "@deletions/checkpoints/"] {
            assert_eq!(world.count(part).await, 1, "{part} after {hours} hours");
            assert_eq!(world.count(&format!("{part}{}/{}", tenant(), id(1))).await, 1);
        }
    }
}

#[tokio::test]
async fn a_cluster_waits_for_old_members_and_for_logs() {
    let world = Schedulers::new();
    let (has_old, logs) = (Arc::new(AtomicBool::new(true)), Arc::new(Logs(AtomicBool::new(true))));
    let process = world.start_in_cluster(&has_old, &logs);
    world.ingest(0..10, 1).await;
    world.ingest(10..20, 1).await;
    assert_eq!(
        (process.cycle().await, world.stored_manifest().await),
        (CycleReport::default(), None)
    );
    has_old.store(false, Ordering::SeqCst);
    assert_eq!(process.cycle().await.indexed, 1);
    world.pass(&process, 2, 2 * HOUR).await;
    assert_eq!(world.count(DATA_NAME).await, 3);
    logs.0.store(false, Ordering::SeqCst);
    assert_eq!(process.cycle().await.retention.deleted, 2);
}

#[tokio::test]
async fn the_job_of_a_silent_worker_is_repeated_with_fewer_blocks() {
    let world = Schedulers::new();
    let process = world.start_in_cluster(&Arc::default(), &Arc::default());
    for first in 0..8 {
        world.ingest(first..first + 1, 1).await;
    }
    let blocks = |job: &Job| match &job.work {
        Work::Index { blocks, .. } => blocks.len(),
        other => panic!("{other:?}"),
    };
    process.plan().await;
    let first = process.next("a").unwrap();
    world.clock.advance(2 * MINUTE);
    assert!(process.scheduler.0.receive(first.id, Progress::Running));
    world.clock.advance(2 * MINUTE);
    process.plan().await;
    assert_eq!(process.next("b"), None, "a tenant has one indexing job at a time");

    for _ in 0..2 {
        world.clock.advance(MINUTE);
        process.plan().await;
    }
    assert!(!process.scheduler.0.receive(first.id, Progress::Succeeded));
    assert_eq!((blocks(&first), blocks(&process.next("b").unwrap())), (8, 2));
    assert_eq!(process.parts.metrics.errors(), 1);
}

/// Runs everything as a single process does.
#[tokio::test]
async fn a_trigger_is_answered_at_once_and_the_loops_stop() {
    let mut world = Schedulers::new();
    world.settings.compaction_cycle = 24 * HOUR;
    let Process { parts, scheduler, runner } = world.start();
    let SchedulerParts { store, catalog, poller, .. } = parts;
    let metrics = WorkerMetrics::new(&Registry::new()).unwrap();
    let worker = Worker::new("w", scheduler.queue(), runner, metrics);
    let (stop, stopped) = watch::channel(false);
    let running = scheduler.clone().run(stopped.clone());
    let tasks = [tokio::spawn(running), tokio::spawn(worker.run(stopped))];
    let indexing_trigger = IndexingTrigger { store, catalog, poller, scheduler: Some(scheduler) };
    for round in 1..=3 {
        world.ingest(round * 10..round * 10 + 10, 1).await;
        timeout(MINUTE, indexing_trigger.run_indexing(None)).await.unwrap().unwrap();
        assert_eq!(world.rows().await, (10 * round as u64, 0));
        assert_eq!(world.stored_manifest().await.unwrap().segments.len(), 1);
        assert_eq!(world.count("/now").await, 0);
    }
    stop.send(true).unwrap();
    for task in tasks {
        timeout(MINUTE, task).await.expect("it stops").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_scrubber_keeps_its_budget_and_continues_after_a_restart() {
    let mut world = Schedulers::new();
    world.settings.scrub_bytes_per_second = 100;
    let mut blocks = Vec::new();
    for trace in 0..20 {
        blocks.push(world.ingest(trace..trace + 1, 1).await);
    }
    let sizes = world.store.list(None).map_ok(|object| object.size);
    let stored: u64 = sizes.try_collect::<Vec<_>>().await.unwrap().iter().sum();
    let pass = Duration::from_secs(stored / 100);
    // Returns the bytes that a new scrubber reads in `time`, and whether a pass has ended.
    let scrub = async |time: Duration| {
        let process = world.start();
        let ticking = async {
            for _ in 0..time.as_secs() {
                tokio::time::sleep(Duration::from_secs(1)).await;
                world.clock.advance(Duration::from_secs(1));
            }
        };
        tokio::select! { () = process.scheduler.0.scrub() => {}, () = ticking => {} }
        (process.parts.metrics.scrubbed_bytes.get(), process.parts.metrics.scrub_ended.get() > 0)
    };
    assert!(pass > 20 * MINUTE, "{pass:?}");
    assert_eq!(scrub(9 * MINUTE).await, (0, false));
    let (first, has_ended) = scrub(10 * MINUTE + pass * 3 / 4).await;
    assert!(!has_ended && first > stored / 2 && first < stored * 4 / 5, "{first} of {stored}");
    let (second, has_ended) = scrub(10 * MINUTE + pass).await;
    assert!(
        has_ended && first + second >= stored && second < stored * 3 / 4,
        "{second} of {stored}"
    );
    assert_eq!(scrub(3 * HOUR).await, (0, true), "the next pass is not due");

    // A corrupt block is read again each hour, until it is restored.
    let path = blocks[3].object_path(DATA_NAME);
    let good = world.store.get(&path).await.unwrap().bytes().await.unwrap();
    world.store.put(&path, vec![0; good.len()].into()).await.unwrap();
    world.clock.advance(7 * 24 * HOUR);
    assert!(scrub(10 * MINUTE + 2 * pass).await.0 >= stored);
    assert!((1..stored / 4).contains(&scrub(HOUR).await.0));
    world.store.put(&path, good.into()).await.unwrap();
    assert!(scrub(HOUR).await.0 > 0);
    assert_eq!(scrub(3 * HOUR).await.0, 0);
}
