//! Deletes and masks traces with a planted text, and searches for it afterwards.

use skein_catalog::{
    TenantBlocks,
    deletions::{self, Action, Deletion},
};
use skein_proto::otlp::{
    common::v1::InstrumentationScope,
    resource::v1::Resource,
    trace::v1::{
        Status,
        span::{Event, Link},
    },
};
use skein_testkit::effort::sample_or_all;

use super::{
    downsampling::{DAY, rules},
    *,
};
use crate::export::Export;

/// Ids whose bytes no object has by chance.
const FIRST: u128 = 0x5ec2_e75e_c2e7_5ec2_e75e_c2e7_0000_0000;
const SECOND_TRACE: u128 = FIRST + 1_000;

fn secret(trace: u128) -> String {
    format!("leak{:08x}z", trace as u32)
}

fn mask() -> Action {
    Action::Mask {
        attributes: Vec::new(),
        pattern: Some("leak[0-9a-f]+z".into()),
        detectors: Vec::new(),
    }
}

/// Returns a span with the secret of its trace in every text, and in a key if `in_key`.
fn leaking(&(trace, id, start): &Sent, in_key: bool) -> ResourceSpans {
    let text = |place: &str| format!("{place} {}", secret(trace));
    let pair = |key: &str| KeyValue {
        key: key.into(),
        value: Some(AnyValue { value: Some(Value::StringValue(text("value"))) }),
        ..Default::default()
    };
    let pairs =
        |key: &str| [pair(key)].into_iter().chain(in_key.then(|| pair(&text(key)))).collect();
    let span = Span {
        trace_id: trace.to_be_bytes().to_vec(),
        span_id: id.to_be_bytes().to_vec(),
        name: text("name"),
        start_time_unix_nano: start,
        end_time_unix_nano: start + SECOND,
        attributes: pairs("url"),
        events: vec![Event { name: text("event"), attributes: pairs("e"), ..Default::default() }],
        links: vec![Link { attributes: pairs("l"), ..Default::default() }],
        status: Some(Status { message: text("status"), code: 2 }),
        ..Default::default()
    };
    let scope =
        InstrumentationScope { name: text("scope"), attributes: pairs("i"), ..Default::default() };
    ResourceSpans {
        resource: Some(Resource { attributes: pairs("service.name"), ..Default::default() }),
        scope_spans: vec![ScopeSpans {
            scope: Some(scope),
            spans: vec![span],
            ..Default::default()
        }],
        ..Default::default()
    }
}

impl Jobs {
    /// Writes a block in which all spans have the secrets of their traces.
    async fn leaking_block(&mut self, sent: &[Sent], in_key: bool) -> BlockMeta {
        self.sent.extend(sent);
        self.block_of(sent.iter().map(|span| leaking(span, in_key)).collect()).await
    }

    /// Indexes a block with the span `id` of `trace`, and with span 1 of `others`.
    async fn add_leak(
        &mut self,
        trace: u128,
        id: u64,
        others: Range<u128>,
        in_key: bool,
    ) -> Outcome {
        let sent = [vec![(trace, id, START + SECOND)], spans(others, 1, START + SECOND)].concat();
        let block = self.leaking_block(&sent, in_key).await;
        let outcome = self.run(self.indexing(&[block.id])).await;
        self.apply(&outcome).await;
        outcome
    }

    async fn request(&mut self, action: Action, traces: &[u128]) -> Deletion {
        self.request_within(action, traces, 0..u64::MAX).await
    }

    /// Stores a request whose search has found its traces in these Unix seconds.
    async fn request_within(
        &mut self,
        action: Action,
        traces: &[u128],
        seconds: Range<u64>,
    ) -> Deletion {
        let deletion = Deletion {
            id: BlockId::random(),
            action,
            query: None,
            traces: traces.to_vec(),
            times: std::iter::once(seconds).collect(),
            receipt: Default::default(),
        };
        deletions::create(&*self.store, &tenant(), &deletion).await.unwrap();
        self.deletions.push(deletion.id);
        deletion
    }

    /// Runs the jobs of the deletions until all segments are clean, and returns their outcomes.
    async fn clean(&mut self) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        while let Some(work) = next_cleaning(&self.manifest, &self.deletions) {
            let outcome = self.run(work).await;
            assert!(!outcome.is_idle() && outcomes.len() < 200);
            self.apply(&outcome).await;
            outcomes.push(outcome);
        }
        outcomes
    }

    async fn blocks_with(&self, deletion: &Deletion) -> Vec<BlockId> {
        let (store, catalog) = (&self.object_store(), &self.catalog);
        blocks_with_traces(store, catalog, &tenant(), &self.manifest, deletion, None).await.unwrap()
    }

    /// Checks that nothing tells of the traces of `deletion` that it should have removed.
    async fn assert_gone(&mut self, deletion: &Deletion) {
        assert_eq!(self.blocks_with(deletion).await, []);
        for &trace in &deletion.traces {
            assert_eq!(self.objects_with(secret(trace).as_bytes()).await, [], "{trace:x}");
            if deletion.action == Action::Delete {
                assert_eq!(self.objects_with(&trace.to_be_bytes()).await, [], "{trace:x}");
                self.sent.retain(|span| span.0 != trace);
            }
        }
    }

    /// Leaves `FIRST` in hidden rows, in a dropped block, and in a patch.
    async fn with_leak(in_key: bool) -> Self {
        let mut world = Self::new().await;
        // Rollup tables have exemplars.
        world.limits.tables = TableLimits::ALWAYS;
        world.add_leak(FIRST, 1, 1..20, in_key).await;
        world.add_leak(FIRST, 2, 20..40, in_key).await;
        world.add_leak(FIRST, 3, 40..40, in_key).await;
        world.pass_hours(5);
        world.add(&spans(100..120, 1, world.now())).await;
        world
    }
}

#[tokio::test]
async fn the_service_of_an_erased_trace_is_in_no_call_table_that_links_to_it() {
    for (action, is_requested_first) in
        [(Action::Delete, false), (mask(), false), (Action::Delete, true), (mask(), true)]
    {
        let mut world = Jobs::new().await;
        world.limits.tables = TableLimits::ALWAYS;
        world.add_leak(FIRST, 1, 1..20, false).await;
        if is_requested_first {
            world.request(action.clone(), &[FIRST]).await;
        }
        world.pass_hours(1);
        let sent: Sent = (SECOND_TRACE, 1, START + 1_800 * SECOND);
        let mut consumer = leaking(&sent, false);
        let link = &mut consumer.scope_spans[0].spans[0].links[0];
        link.trace_id = FIRST.to_be_bytes().to_vec();
        link.span_id = 1_u64.to_be_bytes().to_vec();
        world.sent.insert(sent);
        let block = world.block_of(vec![consumer]).await;
        let outcome = world.run(world.indexing(&[block.id])).await;
        world.apply(&outcome).await;
        world.merge_segments(1..2).await;
        let targets = world.manifest.segments[1].call_table().unwrap().targets;
        assert_eq!(targets.is_none(), is_requested_first);
        if !is_requested_first {
            world.request(action, &[FIRST]).await;
        }
        world.clean().await;
        assert_eq!(world.objects_with(secret(FIRST).as_bytes()).await, []);
    }
}

#[tokio::test]
async fn a_deleted_trace_is_in_no_block_and_no_section() {
    for merged in [0..1, 0..2, 1..3, 0..4] {
        let mut world = Jobs::with_leak(true).await;
        world.merge_segments(merged.clone()).await;
        let found = world.objects_with(secret(FIRST).as_bytes()).await;
        assert!(found.iter().any(|path| path.filename() == Some(DATA_NAME)));
        assert!(found.iter().any(|path| path.as_ref().contains("periods")));
        let exemplars = world.objects_with(&FIRST.to_be_bytes()).await;
        assert!(exemplars.iter().any(|path| path.as_ref().contains("periods")));

        let far = world.manifest.segments.last().unwrap().id;
        let deletion = world.request(Action::Delete, &[FIRST]).await;
        let holders = world.blocks_with(&deletion).await;
        assert_eq!(holders.len(), 3);
        let outcomes = world.clean().await;
        world.assert_gone(&deletion).await;
        assert_eq!(world.visible_spans().await, Vec::from_iter(world.sent.clone()));
        world.assert_exact().await;
        assert!(world.rows().await.iter().all(|row| row.is_accounted));
        assert!(
            world.manifest.segments.iter().all(|it| it.totals.spans == 0 || it.names.is_some())
        );
        assert!(!world.objects_with(secret(1).as_bytes()).await.is_empty());
        let replaced = outcomes.iter().flat_map(Outcome::rewritten).flat_map(|(_, old, _)| old);
        assert_eq!(replaced.collect::<BTreeSet<_>>(), holders.into_iter().collect());
        assert_eq!(world.manifest.purges[0].spans, 3);
        let is_untouched = world.manifest.segments.iter().any(|segment| segment.id == far);
        assert_eq!(is_untouched, merged.end < 4, "a period of other times is not written again");

        world.merge_stages().await;
        world.assert_exact().await;
        assert_eq!(next_cleaning(&world.manifest, &world.deletions), None);
        world.manifest.forget_deletions(&[]);
        assert!(world.manifest.purges.is_empty() && world.manifest.segments[0].clean_of.is_empty());
    }
}

#[tokio::test]
async fn a_masked_trace_keeps_its_spans_and_a_late_copy_counts_once() {
    let mut world = Jobs::with_leak(false).await;
    let deletion = world.request(mask(), &[FIRST]).await;
    world.clean().await;
    world.assert_gone(&deletion).await;
    assert_eq!(world.manifest.purges[0].spans, 3);
    assert!(!world.objects_with(b"name [redacted]").await.is_empty());
    assert!(!world.objects_with(secret(1).as_bytes()).await.is_empty(), "it is not listed");

    for id in [1, 9] {
        let outcome = world.add_leak(FIRST, id, 50..50 + u128::from(id), false).await;
        assert_eq!(outcome.rewritten().len(), 1);
        assert_eq!(next_cleaning(&world.manifest, &world.deletions), None);
        world.assert_gone(&deletion).await;
        assert_eq!(world.visible_spans().await, Vec::from_iter(world.sent.clone()));
        world.assert_exact().await;
    }
    // Merging a trace that is masked already is no change.
    (world.merges_small, world.manifest.purges[0].changed_unix_nano) = (true, 0);
    assert_eq!(world.add_leak(70, 1, 71..99, false).await.rewritten(), []);
    assert_eq!(world.manifest.purges[0].changed_unix_nano, 0);
}

#[tokio::test]
async fn a_job_that_began_earlier_brings_no_trace_back() {
    let mut world = Jobs::with_leak(true).await;
    let late = world.leaking_block(&[(FIRST, 4, START + SECOND)], true).await;
    let indexing = world.run(world.indexing(&[late.id])).await;
    let segment_merge = world.run(world.merging(0..3)).await;
    let deletion = world.request(Action::Delete, &[FIRST]).await;
    world.apply(&indexing).await;
    let purge = world.run(next_cleaning(&world.manifest, &world.deletions).unwrap()).await;
    world.apply(&segment_merge).await;
    world.apply(&purge).await;
    while let Some(work @ Work::Purge { .. }) = next_cleaning(&world.manifest, &world.deletions) {
        world.apply(&world.run(work).await).await;
    }
    let merging = world.run(world.merging(1..world.manifest.segments.len())).await;
    world.apply(&world.run(next_cleaning(&world.manifest, &world.deletions).unwrap()).await).await;
    if let Some(applied) = merging.apply(&world.manifest, START) {
        world.set_manifest(applied.manifest).await;
    }
    world.clean().await;
    world.assert_gone(&deletion).await;
    world.assert_exact().await;
}

#[tokio::test]
async fn downsampled_traces_are_deleted_and_masked_with_their_sample_rates_and_counts() {
    let mut world = Jobs::new().await;
    let block = world.leaking_block(&spans(FIRST..FIRST + 40, 1, START + SECOND), false).await;
    world.run_indexing(&[block.id]).await;
    world.downsample(DAY, &rules(0.5)).await;
    let mut before = world.rows().await;
    let (deleted, masked, unlisted) = (before[0].span.0, before[1].span.0, before[2].span.0);
    let gone: Vec<u128> =
        (FIRST..FIRST + 40).filter(|id| before.iter().all(|row| row.span.0 != *id)).collect();
    let requests =
        [world.request(Action::Delete, &[deleted]).await, world.request(mask(), &[masked]).await];
    world.request(Action::Delete, &gone[..1]).await;
    world.clean().await;
    for deletion in &requests {
        world.assert_gone(deletion).await;
    }
    before.remove(0);
    assert_eq!(world.rows().await, before);
    world.assert_exact().await;
    assert_eq!(world.objects_with(&gone[0].to_be_bytes()).await, [], "its exemplar");
    assert_eq!(world.objects_with(secret(gone[1]).as_bytes()).await, [], "its name in a table");

    world.add_leak(unlisted, 2, 0..0, false).await;
    world.merge_stages().await;
    world.assert_exact().await;
}

/// Returns a span that has the secret of `FIRST` only in the attribute `url`.
fn with_secret_url(sent: Sent) -> ResourceSpans {
    let mut all = leaking(&sent, false);
    let mut first = leaking(&(FIRST, 1, START), false);
    all.scope_spans[0].spans[0].attributes = first.scope_spans[0].spans.remove(0).attributes;
    all
}

#[tokio::test]
async fn a_value_goes_although_an_older_trace_with_it_was_downsampled_away() {
    let of_url =
        Action::Mask { attributes: vec!["url".into()], pattern: None, detectors: Vec::new() };
    for action in [Action::Delete, of_url, mask()] {
        for is_patched in [false, true] {
            let mut world = Jobs::new().await;
            let old = (7, 1, START + SECOND);
            let first = world.block_of(vec![with_secret_url(old)]).await;
            world.clock.advance(Duration::from_secs(1));
            let second = world.block(&spans(20..30, 1, START + SECOND)).await;
            world.run_indexing(&[first.id, second.id]).await;
            if is_patched {
                // The first segment drops the block, and downsampling takes only its patch.
                world.add(&[(7, 2, START + SECOND)]).await;
            }
            let holder = world.manifest.segments.last().unwrap().id;
            world.apply(&world.run(world.downsampling(holder, DAY, &[])).await).await;
            let left = world.objects_with(secret(FIRST).as_bytes()).await;
            assert!(!left.is_empty() && left.iter().all(|it| it.as_ref().contains("periods")));

            world.pass_hours(100);
            let now = world.now();
            let new = world.block_of(vec![with_secret_url((8, 1, now))]).await;
            world.run_indexing(&[new.id]).await;
            world.request_within(action.clone(), &[8], Ranges::seconds(now, now + SECOND)).await;
            world.clean().await;
            let left = world.objects_with(secret(FIRST).as_bytes()).await;
            assert_eq!(left, [], "{action:?}, patched: {is_patched}");
            // After the last rule, no table counts the discarded spans.
            world.assert_gap_at(old);
            world.sent.retain(|span| span.0 >= 20 && is_patched);
            world.sent.extend((action != Action::Delete).then_some((8, 1, now)));
            world.assert_exact().await;
        }
    }
}

#[tokio::test]
async fn few_spans_are_counted_exactly_after_a_purge_and_a_downsampling() {
    let mut world = Jobs::new().await;
    world.add_leak(FIRST, 1, 1..20, false).await;
    let deletion = world.request(Action::Delete, &[FIRST]).await;
    world.clean().await;
    world.assert_gone(&deletion).await;
    world.downsample(DAY, &rules(0.5)).await;
    world.assert_exact().await;
}

#[tokio::test]
async fn a_key_in_many_blocks_leaves_the_columns() {
    let mut world = Jobs::new().await;
    let listed: Vec<u128> = (0..6).map(|at| FIRST + (at << 32)).collect();
    for (&trace, other) in listed.iter().zip(1..) {
        world.add_leak(trace, 1, 0..0, true).await;
        world.add(&spans(other..other + 1, 1, START)).await;
    }
    world.merge_stages().await;
    let deletion = world.request(Action::Delete, &listed).await;
    world.clean().await;
    world.assert_gone(&deletion).await;
    let blocks = world.segments().blocks(&tenant(), &world.manifest.segments[0]).await.unwrap();
    assert_eq!(blocks.columns.iter().map(|it| &*it.key).collect::<Vec<_>>(), ["order"]);
    world.assert_exact().await;
}

#[tokio::test]
async fn a_corrupt_block_is_reported_and_the_others_are_purged() {
    let mut world = Jobs::new().await;
    world.add_leak(FIRST, 1, 1..9, false).await;
    world.add_leak(SECOND_TRACE, 1, 9..19, false).await;
    let corrupt = world.visible().await[0].block.meta.clone();
    let path = corrupt.object_path(DATA_NAME);
    let backup = world.store.get(&path).await.unwrap().bytes().await.unwrap();
    world.damage(&corrupt, DATA_NAME, 8 + corrupt.footer_bytes as usize).await;
    let deletion = world.request(Action::Delete, &[FIRST, SECOND_TRACE]).await;
    for is_idle in [false, true] {
        let outcome = world.run(next_cleaning(&world.manifest, &world.deletions).unwrap()).await;
        assert_eq!((outcome.unreadable()[0].0, outcome.is_idle()), (corrupt.id, is_idle));
        world.apply(&outcome).await;
    }
    assert_eq!(world.blocks_with(&deletion).await, [corrupt.id]);

    world.store.put(&path, backup.into()).await.unwrap();
    world.clean().await;
    world.assert_gone(&deletion).await;
    world.assert_exact().await;
}

#[tokio::test]
async fn a_purge_takes_what_fits_and_examines_no_block_twice() {
    let mut world = Jobs::new().await;
    world.add(&spans(FIRST..FIRST + 1, 1, START)).await;
    for trace in FIRST + 1..FIRST + 4 {
        world.add_leak(trace, 1, 0..0, false).await;
    }
    world.merge_stages().await;
    world.limits.memory_bytes = 1;
    let deletion = world.request(mask(), &Vec::from_iter(FIRST..FIRST + 4)).await;
    let outcome = world.run(next_cleaning(&world.manifest, &world.deletions).unwrap()).await;
    assert_eq!(world.apply(&outcome).await.retired.len(), 1);
    assert_eq!(world.manifest.purges[0].examined, Ranges::of([1, 2]));
    world.limits.memory_bytes = u64::MAX;
    world.clean().await;
    world.assert_gone(&deletion).await;
    world.assert_exact().await;
}

#[tokio::test]
async fn a_crash_at_any_write_and_a_lost_manifest_bring_no_trace_back() {
    for action in [Action::Delete, mask()] {
        for writes in 0.. {
            let mut world = Jobs::new().await;
            world.limits.patch_spans = 5;
            world.add_leak(FIRST, 1, 1..9, false).await;
            let deletion = world.request(action.clone(), &[FIRST]).await;
            let outcome =
                world.run(next_cleaning(&world.manifest, &world.deletions).unwrap()).await;
            let applied = world.apply(&outcome).await;
            let is_last = world.publish(&outcome, &applied, writes).await;
            world.lose_manifest().await;
            world.clean().await;
            world.assert_gone(&deletion).await;
            assert_eq!(world.visible_spans().await, Vec::from_iter(world.sent.clone()));
            world.assert_exact().await;
            if is_last {
                break;
            }
        }
    }
}

#[tokio::test]
async fn an_export_leaves_out_the_traces_that_a_deletion_hides() {
    let mut world = Jobs::new().await;
    let mixed = Arc::new(world.block(&spans(1..5, 1, START)).await);
    let hidden = Arc::new(world.block(&spans(2..3, 2, START)).await);
    let deletions = vec![Arc::new(world.request(Action::Delete, &[2]).await)];
    let (view, target) =
        (TenantBlocks { deletions, ..TenantBlocks::default() }, Arc::new(InMemory::new()));
    let (export, none) = (Export::new(&view, &*target, 0).unwrap(), Ranges::default());
    assert_eq!(export.block(&world.object_store(), &hidden, &none).await.unwrap(), None);
    let written =
        Arc::new(export.block(&world.object_store(), &mixed, &none).await.unwrap().unwrap());
    let open = OpenBlock::open(target.clone(), written.clone()).await.unwrap();
    assert_eq!(open.index().traces.ids(), [1, 3, 4]);

    // A block of Tempo with a hidden trace cannot be copied as it is.
    let deletions = vec![Arc::new(world.request(mask(), &[3]).await)];
    let (view, second) = (TenantBlocks { deletions, ..view }, Arc::new(InMemory::new()));
    let (export, store): (_, Arc<dyn ObjectStore>) =
        (Export::new(&view, &*second, 0).unwrap(), target.clone());
    let written = export.block(&store, &written, &none).await.unwrap().unwrap();
    let open = OpenBlock::open(second.clone(), Arc::new(written)).await.unwrap();
    assert_eq!(open.index().traces.ids(), [1, 4]);
}

/// Returns new traces, and late and repeated spans of the `visible` ones.
fn random_leaks(visible: &[Sent], now: u64, random: &mut Random) -> Vec<Sent> {
    let mut span = |_| {
        let (id, start) = (1 + random.below(1 << 40), now - random.below(100 * SECOND));
        match random.below(6) {
            0 if !visible.is_empty() => random.pick(visible),
            1 if !visible.is_empty() => (random.pick(visible).0, id, start),
            _ => (FIRST + u128::from(random.bits() as u32), id, start),
        }
    };
    (0..6).map(&mut span).collect()
}

#[tokio::test]
async fn counts_stay_exact_and_texts_go_through_any_order_of_jobs() {
    let mut random = Random::new(seed("thinning and deleting"));
    for _ in fuzz_rounds(sample_or_all(1, 3)) {
        let mut world = Jobs::new().await;
        let mut requests: Vec<Deletion> = Vec::new();
        for _ in 0..30 {
            world.clock.advance(Duration::from_secs(random.pick(&[1, 300, 30_000])));
            world.merges_small = random.one_in(2);
            let (visible, segments) =
                (world.visible_spans().await, world.manifest.segments.clone());
            let chosen =
                (!segments.is_empty()).then(|| segments[random.index(segments.len())].clone());
            let work = match (random.below(7), &chosen) {
                (0, Some(segment)) if segment.totals.blocks > 0 => {
                    Some(world.downsampling(segment.id, segment.stage_nanos + DAY, &rules(0.7)))
                }
                (1, _) if !visible.is_empty() => {
                    let action = if random.one_in(2) { mask() } else { Action::Delete };
                    let trace = random.pick(&visible).0;
                    if requests.iter().all(|deletion| !deletion.has(trace)) {
                        requests.push(world.request(action, &[trace]).await);
                    }
                    None
                }
                (2..=4, _) if !requests.is_empty() => {
                    next_cleaning(&world.manifest, &world.deletions)
                }
                _ => {
                    let spans = random_leaks(&visible, world.now(), &mut random);
                    let block = world.leaking_block(&spans, false).await;
                    Some(world.indexing(&[block.id]))
                }
            };
            let Some(work) = work else { continue };
            let is_indexing = !matches!(work, Work::SegmentMerge { .. });
            let mut outcomes = vec![(world.run(work).await, is_indexing)];
            if let Some(chosen) = chosen.filter(|_| random.one_in(3)) {
                // Both jobs have read the same manifest, and either may end first.
                let same = segments.iter().filter(|it| it.stage_nanos == chosen.stage_nanos);
                let some = same.filter(|it| it.id == chosen.id || random.one_in(2));
                let work = Work::SegmentMerge {
                    segments: some.map(|it| it.id).collect(),
                    deletions: Vec::new(),
                };
                outcomes.insert(random.index(2), (world.run(work).await, false));
            }
            for (outcome, is_indexing) in outcomes {
                if is_indexing || outcome.apply(&world.manifest, START).is_some() {
                    world.apply(&outcome).await;
                }
            }
        }
        world.clean().await;
        for deletion in &requests {
            world.assert_gone(deletion).await;
        }
        world.assert_exact().await;
        world.merge_stages().await;
        world.assert_exact().await;
    }
}
