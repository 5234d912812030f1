//! Indexes and merges real small blocks, and checks the manifest as a query would read it.

#![allow(clippy::unwrap_used)]

mod backfill;
mod deleting;
mod downsampling;
mod inspection;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Deref, Range},
    time::Duration,
};

use futures::TryStreamExt;
use object_store::{ObjectStoreExt, memory::InMemory};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{
    BlockMeta, WalRange,
    manifest::{Totals, manifest_path},
    meta::{DATA_NAME, INDEX_NAME, NO_COMPACTION_NAME, tenant_path},
    ranges::Ranges,
    segment::{Posting, VisibleBlock, trace_hash},
};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};
use skein_source::SourceRef;
use skein_spans::{TraceId, schema::Column};
use skein_summary::{attributes::FrameAttributes, values::add_value_hashes};
use skein_testkit::{
    faults::{FaultyStore, LastChange},
    random::{Random, fuzz_rounds, seed},
    world::{World, decoded, new_catalog},
};

use super::{loading::load_all, reading::GroupRows, *};

const SECOND: u64 = 1_000_000_000;
/// The start of a day.
const START: u64 = 20_000 * 24 * HOUR_NANOS;

/// A span as the tests know it: its trace, its id, and its start in Unix nanoseconds.
type Sent = (u128, u64, u64);

/// Runs jobs one by one, and applies their outcomes.
struct Jobs {
    world: World,
    limits: JobLimits,
    merges_small: bool,
    /// The deletions that indexing jobs and downsampling jobs apply.
    deletions: Vec<BlockId>,
    manifest: Manifest,
    sent: BTreeSet<Sent>,
    head_block: u64,
}

fn tenant() -> TenantId {
    TenantId::single()
}

/// Returns the span `id` of each of `traces`.
fn spans(traces: Range<u128>, id: u64, start: u64) -> Vec<Sent> {
    traces.map(|trace| (trace, id, start)).collect()
}

impl Deref for Jobs {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl Jobs {
    async fn new() -> Self {
        let limits = JobLimits::of(&CompactionSettings::default());
        let mut world = Self {
            world: World::at(START),
            limits,
            merges_small: false,
            deletions: Vec::new(),
            manifest: Manifest::empty(),
            sent: BTreeSet::new(),
            head_block: 0,
        };
        world.set_manifest(Manifest::empty()).await;
        world
    }

    fn pass_hours(&self, hours: u64) {
        self.clock.advance(Duration::from_secs(hours * 3_600));
    }

    fn segments(&self) -> Arc<IndexSegments> {
        self.catalog.segments(&self.object_store())
    }

    async fn set_manifest(&mut self, manifest: Manifest) {
        self.put_manifest(&manifest).await;
        self.manifest = manifest;
    }

    /// Writes a block as an ingester does.
    async fn block(&mut self, sent: &[Sent]) -> BlockMeta {
        let span = |&(trace, id, start): &Sent| Span {
            trace_id: trace.to_be_bytes().to_vec(),
            span_id: id.to_be_bytes().to_vec(),
            name: format!("name {}", id % 3),
            start_time_unix_nano: start,
            end_time_unix_nano: if start == 0 { 0 } else { start + SECOND },
            attributes: vec![KeyValue {
                key: "order".into(),
                value: Some(AnyValue { value: Some(Value::StringValue(format!("{trace}/{id}"))) }),
                ..Default::default()
            }],
            ..Default::default()
        };
        let scope = ScopeSpans { spans: sent.iter().map(span).collect(), ..Default::default() };
        let resource = ResourceSpans { scope_spans: vec![scope], ..Default::default() };
        self.sent.extend(sent);
        self.block_of(vec![resource]).await
    }

    async fn block_of(&mut self, resource_spans: Vec<ResourceSpans>) -> BlockMeta {
        let request = ExportTraceServiceRequest { resource_spans };
        let meta = self.put_unfinished(decoded(&[request])).await;
        self.head_block += 1;
        let (first, last) = (self.head_block, self.head_block);
        let wal = vec![WalRange { log: "log".into(), first, last }];
        let meta = BlockMeta { wal, ..meta };
        write_meta(&*self.store, &meta).await.unwrap();
        meta
    }

    fn indexing(&self, blocks: &[BlockId]) -> Work {
        let (window_nanos, merges_small) = (24 * HOUR_NANOS, self.merges_small);
        let deletions = self.deletions.clone();
        Work::Index {
            blocks: blocks.to_vec(),
            window_nanos,
            merges_small,
            block_bytes_max: None,
            deletions,
        }
    }

    fn merging(&self, segments: Range<usize>) -> Work {
        let segments = self.manifest.segments[segments].iter().map(|it| it.id).collect();
        Work::SegmentMerge { segments, deletions: Vec::new() }
    }

    fn runner(&self, store: Arc<dyn ObjectStore>) -> JobRunner {
        let metrics = Arc::new(CompactionMetrics::new(&prometheus::Registry::new()).unwrap());
        JobRunner::new(store, self.catalog.clone(), self.clock.clone(), self.limits, metrics)
    }

    /// Runs a job without applying it.
    async fn run(&self, work: Work) -> Outcome {
        let job = Job { tenant: tenant(), id: BlockId::random(), work };
        let job: Job = serde_json::from_str(&serde_json::to_string(&job).unwrap()).unwrap();
        self.runner(self.store.clone()).run(&job).await.unwrap();
        Outcome::read(&*self.store, &job).await.unwrap()
    }

    async fn apply(&mut self, outcome: &Outcome) -> Applied {
        let applied = outcome.apply(&self.manifest, self.now()).unwrap();
        self.set_manifest(applied.manifest.clone()).await;
        applied
    }

    async fn run_indexing(&mut self, blocks: &[BlockId]) -> Applied {
        let outcome = self.run(self.indexing(blocks)).await;
        self.apply(&outcome).await
    }

    /// Lets the store fail at each change of a job in turn, until the job succeeds and is applied.
    async fn run_despite_failures(&mut self, work: Work) {
        for changes in 0.. {
            let store =
                Arc::new(FaultyStore::failing(self.store.clone(), changes, LastChange::Lost));
            let job = Job { tenant: tenant(), id: BlockId::random(), work: work.clone() };
            let result = self.runner(store.clone()).run(&job).await;
            assert_eq!(result.is_err(), store.has_failed());
            assert!(self.catalog.unreadable().is_empty());
            if result.is_ok() {
                let outcome = Outcome::read(&*self.store, &job).await.unwrap();
                self.apply(&outcome).await;
                break;
            }
        }
    }

    /// Writes a block and indexes it.
    async fn add(&mut self, sent: &[Sent]) -> BlockMeta {
        let meta = self.block(sent).await;
        assert_eq!(self.run_indexing(&[meta.id]).await.indexed, [meta.id]);
        meta
    }

    async fn merge_segments(&mut self, segments: Range<usize>) {
        let outcome = self.run(self.merging(segments)).await;
        self.apply(&outcome).await;
    }

    async fn visible(&self) -> Vec<VisibleBlock> {
        let all = &self.manifest.segments;
        self.segments().visible(&tenant(), all, all, &|_| true).await.unwrap()
    }

    /// Returns the serials that have entries in a segment.
    async fn entries(&self, segment: usize) -> Vec<u64> {
        let blocks =
            self.segments().blocks(&tenant(), &self.manifest.segments[segment]).await.unwrap();
        blocks.blocks.iter().map(|block| block.serial).collect()
    }

    async fn folders(&self) -> usize {
        self.count(DATA_NAME).await
    }

    /// Overwrites an object of a block, except for its last `kept` bytes.
    async fn damage(&self, block: &BlockMeta, name: &str, kept: usize) {
        let path = block.object_path(name);
        let mut bytes = self.store.get(&path).await.unwrap().bytes().await.unwrap().to_vec();
        let end = bytes.len() - kept;
        bytes[..end].fill(0xA5);
        self.store.put(&path, bytes.into()).await.unwrap();
    }

    /// Returns the visible spans of a block. Checks that its segment describes them.
    async fn spans_of(&self, visible: &VisibleBlock) -> Vec<Sent> {
        let (block, segments, tenant) = (&visible.block, self.segments(), tenant());
        let segment = self.manifest.segment_of(block.serial).unwrap();
        let open = OpenBlock::open(self.store.clone(), block.meta.clone()).await.unwrap();
        let source: SourceRef = Arc::new(open);
        let mut found = Vec::new();
        for at in 0..source.row_groups().len() {
            let group = block.first_group + at as u32;
            let wanted =
                GroupRows { block: 0, source: source.clone(), group: at, rows: Vec::new() };
            let frame = load_all(wanted).await.unwrap();
            let (mut traces, mut values) = (Vec::new(), Vec::new());
            for part in &segment.traces {
                traces.push(segments.loaded(&tenant, segment, &part.postings).await.unwrap());
            }
            let attributes = FrameAttributes::of(&frame).unwrap();
            add_value_hashes(&frame, &attributes, &mut values).unwrap();
            values.sort_unstable();
            if let Some(postings) = &segment.values {
                let hits = segments.find(&tenant, segment, postings, &values).await.unwrap();
                assert!(values.iter().all(|&hash| hits.contains(&Posting { hash, group })));
            }
            for row in 0..frame.len() {
                if visible.hidden.contains((frame.first_row() + row) as u64) {
                    continue;
                }
                let int = |column| frame.ints(column).unwrap().value(row);
                let id = TraceId::from_halves(int(Column::TraceIdHigh), int(Column::TraceIdLow));
                let trace = u128::from_be_bytes(id.0);
                let start = int(Column::TraceStart).wrapping_add(int(Column::StartOffset)) as u64;
                let (hash, mut hits) = (trace_hash(trace), Vec::new());
                traces.iter().for_each(|part| part.find(hash, &mut hits));
                assert!(hits.contains(&Posting { hash, group }), "trace {trace} has no posting");
                assert!(
                    block.times.contains(start / SECOND) && segment.times.contains(start / SECOND)
                );
                assert!(block.longest_trace_nanos >= int(Column::TraceDuration) as u64);
                found.push((trace, int(Column::SpanId) as u64, start));
            }
        }
        found
    }

    /// Checks that each span is visible, and at most once per block. Returns the traces that are
    /// visible in several blocks.
    async fn split(&self) -> Vec<u128> {
        let (mut totals, mut seen) = (Totals::default(), BTreeSet::new());
        let mut holders: BTreeMap<u128, BTreeSet<u64>> = BTreeMap::new();
        for visible in self.visible().await {
            let (block, spans) = (&visible.block, self.spans_of(&visible).await);
            assert!(!spans.is_empty(), "block {} is wholly hidden", block.serial);
            assert!(!block.is_patch || block.meta.total_spans <= self.limits.patch_spans);
            assert!(block.serial < self.manifest.next_serial);
            assert_eq!(spans.iter().collect::<BTreeSet<_>>().len(), spans.len());
            totals = totals.plus(Totals::of(&block.meta));
            for span in spans {
                holders.entry(span.0).or_default().insert(block.serial);
                seen.insert(span);
            }
        }
        assert_eq!(seen, self.sent);
        assert_eq!(totals, self.manifest.totals());
        holders.into_iter().filter(|(_, own)| own.len() > 1).map(|(trace, _)| trace).collect()
    }

    async fn assert_whole(&self) {
        assert_eq!(self.split().await, Vec::<u128>::new());
    }

    fn listed(&self) -> Vec<u128> {
        self.manifest.split.iter().map(|trace| trace.id).collect()
    }
}

/// Returns the spans of a block: new traces, late spans of old ones, and spans that were sent before.
fn random_spans(world: &Jobs, random: &mut Random) -> Vec<Sent> {
    let before: Vec<Sent> = world.sent.iter().copied().collect();
    let mut spans = Vec::new();
    for _ in 0..=random.below(8) {
        let id = 1 + random.below(1 << 40);
        let start = match random.below(20) {
            0 => 0,
            1 => world.now() + 100 * HOUR_NANOS,
            _ => world.now() - random.below(100 * SECOND),
        };
        match random.below(5) {
            0 if !before.is_empty() => spans.push(random.pick(&before)),
            1 if !before.is_empty() => spans.push((random.pick(&before).0, id, start)),
            _ => {
                let trace = u128::from(random.bits()) << 64 | 1;
                spans.extend((0..=random.below(3)).map(|more| (trace, id + more, start)));
            }
        }
    }
    spans
}

#[tokio::test]
async fn late_and_repeated_spans_are_visible_once_through_indexes_and_merges() {
    let mut random = Random::new(seed("settles and joins"));
    for _ in fuzz_rounds(2) {
        let mut world = Jobs::new().await;
        world.limits.patch_spans = random.pick(&[40, 1_000]);
        for _ in 0..25 {
            world.clock.advance(Duration::from_secs(random.pick(&[1, 300, 30_000])));
            world.merges_small = !random.one_in(3);
            let mut blocks = Vec::new();
            for _ in 0..=random.below(3) {
                let spans = random_spans(&world, &mut random);
                blocks.push(world.block(&spans).await.id);
            }
            let mut outcomes = vec![world.run(world.indexing(&blocks)).await];
            let count = world.manifest.segments.len();
            if count > 0 && random.one_in(3) {
                // Both jobs have read the same manifest, and either may end first.
                let from = random.index(count);
                let segment_merge =
                    world.run(world.merging(from..from + 1 + random.index(count - from)));
                let segment_merge = segment_merge.await;
                outcomes.insert(random.index(2), segment_merge);
            }
            for outcome in outcomes {
                world.apply(&outcome).await;
            }
            let listed = world.listed();
            assert!(world.split().await.iter().all(|trace| listed.contains(trace)));
        }
        world.merge_segments(0..world.manifest.segments.len()).await;
        world.split().await;
        assert_eq!(world.entries(0).await.len() as u64, world.manifest.totals().blocks);
    }
}

#[tokio::test]
async fn the_last_patch_takes_over_from_wholly_hidden_blocks() {
    let mut world = Jobs::new().await;
    world.limits.patch_spans = 4;
    let first = world.add(&spans(1..5, 1, START)).await;
    world.pass_hours(1);
    let second = world.block(&spans(1..5, 2, START)).await;
    let outcome = world.run(world.indexing(&[second.id, BlockId::random()])).await;
    let applied = world.apply(&outcome).await;
    world.assert_whole().await;
    assert_eq!(applied.indexed, [second.id], "a block without a meta is skipped");
    assert!(world.manifest.is_recent(second.id));
    let retired: Vec<BlockId> = applied.retired.iter().map(|meta| meta.id).collect();
    assert_eq!(retired, [second.id, first.id]);
    assert_eq!(world.manifest.segments[0].dropped, Ranges::of([1]));
    assert_eq!(world.manifest.unpublished, Ranges::of([2, 3]));

    let patches: Vec<_> = world.visible().await.iter().map(|it| it.block.meta.clone()).collect();
    assert_eq!(patches.iter().map(|meta| meta.id).collect::<Vec<_>>(), outcome.patches());
    assert!(patches[0].replaces.is_empty() && patches[0].wal.is_empty());
    assert_eq!(patches[1].replaces, retired);
    assert_eq!(patches[1].wal, [WalRange { log: "log".into(), first: 1, last: 2 }]);
    for patch in patches {
        assert_eq!((patch.created_unix_nano, patch.compaction_level), (world.now(), 1));
        assert!(patch.unpacked_bytes.is_some());
        assert!(read_meta(&*world.store, &tenant(), patch.id).await.is_err());
    }
}

#[tokio::test]
async fn jobs_that_began_with_another_manifest_are_refused() {
    let mut world = Jobs::new().await;
    world.add(&spans(1..9, 1, START)).await;
    let late = world.block(&spans(1..2, 2, START)).await;
    let indexing = world.run(world.indexing(&[late.id])).await;
    let segment_merge = world.run(world.merging(0..1)).await;
    let other_epoch = Manifest { epoch: BlockId::random(), ..world.manifest.clone() };
    assert!(
        indexing.apply(&other_epoch, START).is_none()
            && segment_merge.apply(&other_epoch, START).is_none()
    );
    let mut cut = world.manifest.clone();
    Arc::make_mut(&mut cut.segments[0]).is_cut = true;
    assert!(segment_merge.apply(&cut, START).is_none());

    world.run_indexing(&[late.id]).await;
    assert!(indexing.apply(&world.manifest, START).is_none());
    assert_eq!(indexing.patches().len(), 1);
    world.apply(&segment_merge).await;
    assert!(segment_merge.apply(&world.manifest, START).is_none());
    world.assert_whole().await;
}

#[tokio::test]
async fn a_block_that_is_indexed_already_adds_no_segment() {
    let mut world = Jobs::new().await;
    let block = world.add(&spans(1..9, 1, START)).await;
    let before = world.manifest.clone();
    let applied = world.run_indexing(&[block.id]).await;
    assert_eq!((applied.indexed, applied.removed_segments.len()), (vec![block.id], 1));
    assert_eq!(world.manifest, before);
}

#[tokio::test]
async fn a_huge_trace_is_listed_until_it_is_quiet_and_fits_a_patch() {
    let mut world = Jobs::new().await;
    (world.limits.split_spans, world.limits.patch_spans) = (5, 10);
    let part = |ids: Range<u64>, start| ids.map(|id| (7, id, start)).collect::<Vec<Sent>>();
    world.add(&part(1..5, START)).await;
    world.add(&part(5..9, START)).await;
    assert_eq!((world.split().await, world.listed()), (vec![7], vec![7]));
    assert!(!has_work_without_blocks(&world.manifest, world.now()));

    // This part is beyond the lookback window of the others.
    world.limits.lookback_bytes = 0;
    world.pass_hours(10);
    world.add(&part(9..13, world.now())).await;
    let times = &world.manifest.split[0].times;
    assert!(times.contains(START / SECOND) && times.contains(world.now() / SECOND));
    assert!(!has_work_without_blocks(&world.manifest, world.now()));

    world.pass_hours(1);
    assert!(has_work_without_blocks(&world.manifest, world.now()));
    world.run_indexing(&[]).await;
    assert_eq!((world.listed(), world.manifest.segments.len()), (vec![7], 3), "it fits no patch");
    assert!(!has_work_without_blocks(&world.manifest, world.now()));

    world.limits.patch_spans = 12;
    world.pass_hours(1);
    assert_eq!(world.run_indexing(&[]).await.retired.len(), 3);
    world.assert_whole().await;
    assert!(world.manifest.split.is_empty());
}

#[tokio::test]
async fn an_oversized_trace_that_fits_a_patch_days_later_keeps_its_arrival() {
    let mut world = Jobs::new().await;
    (world.limits.split_spans, world.limits.patch_spans) = (5, 7);
    for ids in [1..5, 5..9] {
        world.add(&ids.map(|id| (7, id, START)).collect::<Vec<Sent>>()).await;
    }
    world.pass_hours(48);
    world.run_indexing(&[]).await;

    world.limits.patch_spans = 12;
    world.pass_hours(1);
    assert_patch_keeps_arrival(world).await;
}

#[tokio::test]
async fn a_downsampled_split_trace_keeps_its_arrival_in_a_rebuilt_catalog() {
    let mut world = Jobs::new().await;
    world.limits.lookback_bytes = 0;
    for id in 1..3 {
        let mut meta = world.block(&[(7, id, START + id * 10 * HOUR_NANOS)]).await;
        meta.downsampled.get_or_insert_default().stage_nanos = 24 * HOUR_NANOS;
        write_meta(&*world.store, &meta).await.unwrap();
        world.run_indexing(&[meta.id]).await;
    }
    world.merge_segments(0..2).await;
    assert!(world.listed().is_empty());
    world.pass_hours(48);
    assert_patch_keeps_arrival(world).await;
}

/// Asserts that trace 7, which arrived at the start, is patched only by a job without new blocks.
async fn assert_patch_keeps_arrival(mut world: Jobs) {
    world.add(&[(8, 1, world.now())]).await;
    assert!(world.visible().await.iter().all(|it| !it.block.is_patch));
    assert_eq!((world.split().await, world.listed()), (vec![7], vec![7]));
    assert!(has_work_without_blocks(&world.manifest, world.now()));

    world.run_indexing(&[]).await;
    world.assert_whole().await;
    let patch = world.visible().await.into_iter().find(|it| it.block.is_patch).unwrap();
    assert_eq!(patch.block.meta.created_unix_nano, START);
    assert!(!has_work_without_blocks(&world.manifest, world.now()));
}

#[tokio::test]
async fn parts_beyond_reach_become_one_trace_after_a_merge_and_an_indexing() {
    for merged in [1..2, 0..2] {
        let mut world = Jobs::new().await;
        world.limits.lookback_bytes = 0;
        world.add(&spans(1..9, 1, START)).await;
        world.pass_hours(10);
        world.add(&spans(8..16, 2, world.now())).await;
        assert_eq!(world.split().await, [8]);
        assert!(needs_comparing(&world.manifest, &world.manifest.segments[1]));
        assert!(!has_work_without_blocks(&world.manifest, world.now()));

        world.merge_segments(merged).await;
        assert!(
            world
                .manifest
                .segments
                .iter()
                .all(|segment| !needs_comparing(&world.manifest, segment))
        );
        // A second merge must not lose the suspects.
        world.merge_segments(0..world.manifest.segments.len()).await;
        assert!(has_work_without_blocks(&world.manifest, world.now()));
        world.run_indexing(&[]).await;
        world.assert_whole().await;
        assert!(!has_work_without_blocks(&world.manifest, world.now()));
    }
}

#[tokio::test]
async fn a_repeated_span_is_always_in_reach() {
    let mut world = Jobs::new().await;
    world.limits.lookback_bytes = 0;
    world.add(&spans(1..9, 1, START)).await;
    world.pass_hours(100);
    world.add(&spans(8..10, 1, START)).await;
    world.assert_whole().await;
}

#[tokio::test]
async fn a_merge_keeps_the_hidden_rows_of_older_blocks() {
    let mut world = Jobs::new().await;
    world.add(&spans(1..9, 1, START)).await;
    world.add(&spans(1..2, 2, START)).await;
    world.add(&spans(2..3, 2, START)).await;
    world.merge_segments(1..3).await;
    world.assert_whole().await;
    let merged = &world.manifest.segments[1];
    assert!(merged.hides.contains(1) && merged.segment_merges == 1);
}

#[tokio::test]
async fn a_dropped_block_loses_its_entry_in_a_merge() {
    let mut world = Jobs::new().await;
    world.add(&spans(1..3, 1, START)).await;
    world.add(&spans(1..2, 2, START)).await;
    world.add(&spans(2..3, 2, START)).await;
    world.merge_segments(0..2).await;
    assert_eq!(world.entries(0).await, [2]);
    world.assert_whole().await;
    world.merge_segments(0..2).await;
    assert_eq!(world.entries(0).await, [2, 3]);
    assert_eq!(world.manifest.segments[0].dropped, Ranges::of([1]));
    world.assert_whole().await;
}

#[tokio::test]
async fn a_merge_with_a_cut_input_has_no_names_and_does_not_count_its_blocks() {
    let mut world = Jobs::new().await;
    world.add(&spans(1..3, 1, START)).await;
    world.add(&spans(3..5, 1, START)).await;
    let mut manifest = world.manifest.clone();
    Arc::make_mut(&mut manifest.segments[0]).is_cut = true;
    world.set_manifest(manifest).await;
    world.merge_segments(0..2).await;
    assert!(world.manifest.segments[0].names.is_none() && !world.manifest.segments[0].is_cut);
    let counted: Vec<bool> =
        [1, 2].map(|serial| world.manifest.segments[0].accounts_for(serial)).into();
    assert_eq!(counted, [false, true]);
}

#[tokio::test]
async fn traces_of_a_wrong_clock_have_a_part_of_their_own() {
    let mut world = Jobs::new().await;
    let future = START + 100 * HOUR_NANOS;
    world.add(&[(1, 1, START), (1, 2, 0), (2, 1, future)]).await;
    world.add(&[(3, 1, START)]).await;
    world.merge_segments(0..2).await;
    world.assert_whole().await;
    let seconds = |start| Ranges::seconds(start, start + SECOND);
    let [present, later] = &world.manifest.segments[0].traces[..] else { panic!("two parts") };
    assert_eq!((present.is_future, present.times.ranges()), (false, &[0..1, seconds(START)][..]));
    assert_eq!((later.is_future, later.times.ranges()), (true, &[seconds(future)][..]));
}

#[tokio::test]
async fn small_blocks_are_merged_within_their_arrival_window() {
    let mut world = Jobs::new().await;
    world.merges_small = true;
    let flagged = world.block(&spans(1..3, 1, START)).await;
    world.store.put(&flagged.object_path(NO_COMPACTION_NAME), Vec::new().into()).await.unwrap();
    world.run_indexing(&[flagged.id]).await;
    for first in [10, 20, 30] {
        world.add(&spans(first..first + 5, 1, START)).await;
        assert_eq!(world.manifest.totals().blocks, 2);
    }
    world.pass_hours(24);
    world.add(&spans(40..45, 1, world.now())).await;
    assert_eq!(world.manifest.totals().blocks, 3);
    world.assert_whole().await;
}

#[tokio::test]
async fn a_block_that_is_a_quarter_hidden_is_rewritten() {
    let mut world = Jobs::new().await;
    // With this limit, no block of the test is small, except the patches.
    (world.merges_small, world.limits.patch_spans) = (true, 8);
    let block = world.add(&spans(1..9, 1, START)).await;
    for (trace, stays) in [(1, true), (2, false)] {
        world.add(&spans(trace..trace + 1, 2, START)).await;
        world.assert_whole().await;
        assert_eq!(world.visible().await.iter().any(|it| it.block.meta.id == block.id), stays);
    }
}

#[tokio::test]
async fn corrupt_new_blocks_are_reported_and_the_others_are_indexed() {
    let mut world = Jobs::new().await;
    let (unopened, unread) = (spans(10..15, 1, START), spans(20..25, 1, START));
    let (unopened, unread) = (world.block(&unopened).await, world.block(&unread).await);
    world.damage(&unopened, INDEX_NAME, 0).await;
    world.damage(&unopened, DATA_NAME, 0).await;
    // The footer stays, so that the damage shows only after the patch was written.
    world.damage(&unread, DATA_NAME, 8 + unread.footer_bytes as usize).await;
    world.sent.clear();
    let (first, second) = (spans(1..5, 1, START), spans(4..9, 2, START));
    let (first, second) = (world.block(&first).await, world.block(&second).await);
    let outcome = world.run(world.indexing(&[unopened.id, first.id, unread.id, second.id])).await;
    let unreadable: Vec<BlockId> = outcome.unreadable().iter().map(|(id, _)| *id).collect();
    assert_eq!(unreadable, [unopened.id, unread.id]);
    assert_eq!(world.apply(&outcome).await.indexed, [first.id, second.id]);
    world.assert_whole().await;
    assert_eq!(world.folders().await, 5, "the patch of the first attempt is deleted");
}

#[tokio::test]
async fn a_trace_in_a_corrupt_block_is_listed_until_the_block_is_restored() {
    let mut world = Jobs::new().await;
    let holder = world.add(&spans(1..9, 1, START)).await;
    let path = holder.object_path(DATA_NAME);
    let backup = world.store.get(&path).await.unwrap().bytes().await.unwrap();
    world.store.put(&path, backup.slice(..2).into()).await.unwrap();
    world.add(&spans(8..12, 2, START)).await;
    assert_eq!(world.listed(), [8]);

    world.store.put(&path, backup.into()).await.unwrap();
    world.pass_hours(1);
    world.run_indexing(&[]).await;
    world.assert_whole().await;
    assert!(world.manifest.split.is_empty());
}

#[tokio::test]
async fn a_split_trace_stays_listed_while_any_of_its_segments_is_archived() {
    // Each bit stands for one of the first three segments.
    for archived in 1..8 {
        let mut world = Jobs::new().await;
        world.limits.split_spans = 1;
        for id in 1..=3 {
            world.add(&[(7, id, START)]).await;
        }
        for id in 1..=2 {
            world.add(&[(8, id, START - 10 * HOUR_NANOS)]).await;
        }
        assert_eq!(world.listed(), [7, 8]);
        let chosen = (0..3).filter(|at| (archived >> at) & 1 == 1);
        let names: Vec<_> = chosen.map(|at| world.manifest.segments[at].id.to_string()).collect();
        let store = Arc::new(FaultyStore::new(world.store.clone()));
        store.refuse(move |_, path| {
            let source = "<Code>InvalidObjectState</Code>".into();
            let error = object_store::Error::PermissionDenied { path: path.into(), source };
            names.iter().any(|name| path.ends_with(name)).then_some(error)
        });

        world.pass_hours(1);
        world.world.catalog = new_catalog();
        let job = Job { tenant: tenant(), id: BlockId::random(), work: world.indexing(&[]) };
        world.runner(store).run(&job).await.unwrap();
        let outcome = Outcome::read(&*world.store, &job).await.unwrap();
        world.apply(&outcome).await;
        world.world.catalog = new_catalog();
        assert_eq!((world.split().await, world.listed()), (vec![7], vec![7]), "{archived:03b}");
        assert!(!has_work_without_blocks(&world.manifest, world.now()));

        world.pass_hours(1);
        world.run_indexing(&[]).await;
        world.assert_whole().await;
        assert!(world.manifest.split.is_empty());
    }
}

#[tokio::test]
async fn with_little_memory_an_indexing_takes_one_block() {
    let mut world = Jobs::new().await;
    world.limits.memory_bytes = 1;
    let (first, second) = (spans(1..5, 1, START), spans(5..9, 1, START));
    let (first, second) = (world.block(&first).await.id, world.block(&second).await.id);
    assert_eq!(world.run_indexing(&[first, second]).await.indexed, [first]);
    assert_eq!(world.run_indexing(&[second]).await.indexed, [second]);
    world.merge_segments(0..2).await;
    assert_eq!(world.manifest.segments[0].values, None);
    world.assert_whole().await;
}

#[tokio::test]
async fn a_failure_of_the_store_fails_the_indexing_and_blames_no_block() {
    let mut world = Jobs::new().await;
    world.add(&spans(1..9, 1, START)).await;
    let late = world.block(&spans(8..12, 2, START)).await;
    world.run_despite_failures(world.indexing(&[late.id])).await;
    world.assert_whole().await;
}
