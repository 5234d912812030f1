//! Downsamples real small blocks.

use skein_catalog::{kept, meta::DOWNSAMPLED_FORMAT};
use skein_spans::sample_rate::SampleRate;
use skein_summary::names::{Listing, Question};
use skein_traceql::{AttributeScope, FieldRef};

use super::{inspection::per_minute, *};

pub(super) const DAY: u64 = 24 * HOUR_NANOS;

fn rule(query: &str, sample_rate: f64) -> KeepRule {
    KeepRule::new("rule", query, Duration::from_nanos(30 * DAY), sample_rate).unwrap()
}

/// Keeps the traces with span 3, and a fraction of the others.
pub(super) fn rules(sample_rate: f64) -> Vec<KeepRule> {
    vec![rule(r#"{ name = "name 0" }"#, 1.0), rule("{ }", sample_rate)]
}

fn sample_rate(number: f64) -> SampleRate {
    SampleRate::of_number(number).unwrap()
}

/// Returns traces of two spans in different minutes. Every tenth also has span 3.
fn traces(ids: Range<u128>) -> Vec<Sent> {
    let mut all =
        [spans(ids.clone(), 1, START + SECOND), spans(ids, 2, START + 70 * SECOND)].concat();
    let tenth = all.iter().filter(|span| span.0 % 10 == 0 && span.1 == 1);
    all.extend(tenth.map(|span| (span.0, 3, span.2)).collect::<Vec<_>>());
    all
}

impl Jobs {
    pub(super) fn downsampling(
        &self,
        segment: BlockId,
        stage_nanos: u64,
        rules: &[KeepRule],
    ) -> Work {
        let (rules, deletions) = (rules.to_vec(), self.deletions.clone());
        Work::Downsample {
            segment,
            blocks_max: 2,
            stage_nanos,
            rules,
            window_nanos: DAY,
            block_bytes_max: None,
            deletions,
        }
    }

    /// Downsamples all blocks of earlier stages.
    pub(super) async fn downsample(&mut self, stage_nanos: u64, rules: &[KeepRule]) {
        let is_due = |it: &&Arc<IndexSegment>| it.stage_nanos < stage_nanos && it.totals.blocks > 0;
        while let Some(segment) = self.manifest.segments.iter().find(is_due) {
            let outcome = self.run(self.downsampling(segment.id, stage_nanos, rules)).await;
            assert!(!self.apply(&outcome).await.retired.is_empty());
        }
    }

    /// Merges the segments of each stage.
    pub(super) async fn merge_stages(&mut self) {
        for stage in self.manifest.segments.iter().map(|it| it.stage_nanos).collect::<BTreeSet<_>>()
        {
            let same = self.manifest.segments.iter().filter(|segment| segment.stage_nanos == stage);
            let segments = same.map(|segment| segment.id).collect();
            let outcome = self.run(Work::SegmentMerge { segments, deletions: Vec::new() }).await;
            self.apply(&outcome).await;
        }
    }

    /// Indexes three blocks in one segment, with a trace that a second segment has patched.
    async fn with_traces() -> Self {
        let mut world = Self::new().await;
        let mut blocks = Vec::new();
        for first in [1, 101, 201] {
            blocks.push(world.block(&traces(first..first + 100)).await.id);
            world.clock.advance(Duration::from_secs(1));
        }
        world.run_indexing(&blocks).await;
        world.add(&spans(20..22, 4, START + SECOND)).await;
        world
    }

    /// Returns the spans that `rules(number)` keep, each with its sample rate.
    fn expected(&self, number: f64) -> Vec<(Sent, SampleRate)> {
        let sample_rate_of = |trace: u128| {
            if trace.is_multiple_of(10) { SampleRate::ALL } else { sample_rate(number) }
        };
        let all = self.sent.iter().map(|&span| (span, sample_rate_of(span.0)));
        all.filter(|(span, sample_rate)| sample_rate.keeps(span.0)).collect()
    }

    async fn sample_rates(&self) -> Vec<(Sent, SampleRate)> {
        self.rows().await.into_iter().map(|row| (row.span, row.sample_rate)).collect()
    }

    /// Returns the values of `span.order` that the segments list without reading a block.
    async fn listed_orders(&self) -> BTreeSet<String> {
        let field = FieldRef::Attribute { scope: AttributeScope::Span, name: "order".into() };
        let question =
            Question { field: Some(&field), scope: None, window: None, is_filtered: false };
        let mut values = BTreeSet::new();
        for segment in &self.manifest.segments {
            let listing = Listing::read(&self.segments(), &tenant(), segment, question).await;
            values.extend(listing.unwrap().certain.into_iter().map(|(_, value)| value));
        }
        values
    }
}

#[tokio::test]
async fn downsampling_in_two_stages_equals_downsampling_once_and_counts_stay_exact() {
    for stages in [&[0.2, 0.05][..], &[0.05]] {
        let mut world = Jobs::with_traces().await;
        for (stage, &number) in (1..).zip(stages) {
            world.downsample(stage * DAY, &rules(number)).await;
            assert_eq!(world.sample_rates().await, world.expected(number));
            world.assert_exact().await;
            world.merge_stages().await;
            assert_eq!(world.sample_rates().await, world.expected(number));
            world.assert_exact().await;
        }
        assert!(
            world.manifest.segments.iter().all(|it| !it.is_spent() && !it.is_cut && !it.has_gaps)
        );
        assert_eq!(
            world.manifest.totals().spans,
            world.expected(0.05).len() as u64,
            "no hidden row"
        );
        for visible in world.visible().await {
            let meta = &visible.block.meta;
            assert_eq!(serde_json::to_value(meta).unwrap()["format"], DOWNSAMPLED_FORMAT);
            assert!(meta.created_unix_nano <= START + 3 * SECOND);
            assert!(visible.block.origin().is_some());
        }
    }
}

#[tokio::test]
async fn a_later_stage_raises_no_sample_rate() {
    let mut world = Jobs::with_traces().await;
    world.downsample(DAY, &rules(0.05)).await;
    world.downsample(2 * DAY, &rules(0.5)).await;
    assert_eq!(world.sample_rates().await, world.expected(0.05));
}

#[tokio::test]
async fn without_its_origin_a_downsampled_block_is_read_with_weights() {
    let mut world = Jobs::with_traces().await;
    world.merge_stages().await;
    world.downsample(DAY, &rules(0.5)).await;
    let estimate: f64 =
        world.expected(0.5).iter().map(|(_, sample_rate)| sample_rate.weight()).sum();
    let mut manifest = world.manifest.clone();
    Arc::make_mut(&mut manifest.segments[0]).is_cut = true;
    world.set_manifest(manifest).await;
    assert_eq!(world.counts().await.values().sum::<f64>(), estimate);

    // The merged segment is not cut, but does not account for the downsampled blocks.
    world.add(&spans(900..901, 1, START + SECOND)).await;
    world.merge_stages().await;
    assert_eq!(world.counts().await.values().sum::<f64>(), estimate + 1.0);
}

#[tokio::test]
async fn an_origin_that_returns_after_a_merge_has_dropped_its_counts_is_read_with_weights() {
    for stages in [&[0.5][..], &[0.5, 0.25]] {
        let mut world = Jobs::new().await;
        world.add(&traces(1..41)).await;
        world.add(&traces(41..81)).await;
        for (stage, &number) in (1..).zip(stages) {
            world.downsample(stage * DAY, &rules(number)).await;
        }
        for is_cut in [true, false] {
            let mut manifest = world.manifest.clone();
            Arc::make_mut(&mut manifest.segments[0]).is_cut = is_cut;
            world.set_manifest(manifest).await;
            // The second merge must not forget what the first one has dropped.
            let count = world.manifest.segments.len();
            world.merge_segments(2 * stages.len()..count).await;
        }
        let retained = world.expected(stages[stages.len() - 1]);
        let estimate: f64 = retained.iter().map(|(_, sample_rate)| sample_rate.weight()).sum();
        assert_eq!(world.counts().await.values().sum::<f64>(), estimate, "{stages:?}");
    }
}

#[tokio::test]
async fn names_of_downsampled_blocks_are_not_listed_and_a_spent_segment_sheds_them() {
    let mut world = Jobs::with_traces().await;
    world.merge_stages().await;
    let outcome =
        world.run(world.downsampling(world.manifest.segments[0].id, DAY, &rules(0.05))).await;
    let retired = world.apply(&outcome).await.retired;
    let arrivals: Vec<u64> = retired.iter().map(|meta| meta.created_unix_nano).collect();
    assert_eq!(arrivals, [START, START + SECOND], "the oldest blocks come first");
    let orders = |spans: Vec<Sent>| -> BTreeSet<String> {
        spans.iter().map(|(trace, id, _)| format!("{trace}/{id}")).collect()
    };
    assert!(world.listed_orders().await.is_subset(&orders(world.visible_spans().await)));

    world.downsample(DAY, &rules(0.05)).await;
    assert_eq!(world.listed_orders().await, orders(world.visible_spans().await));
    assert!(world.manifest.segments[0].is_spent());
    world.merge_segments(0..1).await;
    let spent = &world.manifest.segments[0];
    assert!(!spent.is_spent() && spent.counts_downsampled());
    assert!(world.segments().blocks(&tenant(), spent).await.unwrap().columns.is_empty());
}

#[tokio::test]
async fn a_late_span_of_a_downsampled_trace_gets_a_patch_of_its_own_and_counts_once() {
    let mut world = Jobs::with_traces().await;
    world.downsample(DAY, &rules(0.2)).await;
    let mut expected = world.expected(0.2);
    let trace = expected.iter().find(|(_, own)| *own < SampleRate::ALL).unwrap().0.0;
    world.merges_small = true;
    world.pass_hours(100);
    let late = [(trace, 7, START + SECOND), (trace, 1, START + SECOND), (900, 1, world.now())];
    let blocks = [world.block(&late).await.id, world.block(&spans(901..903, 1, START)).await.id];
    world.run_indexing(&blocks).await;
    expected.retain(|(span, _)| !late.contains(span));
    expected
        .extend(late.into_iter().chain(spans(901..903, 1, START)).map(|it| (it, SampleRate::ALL)));
    expected.sort();
    assert_eq!(world.sample_rates().await, expected);
    world.assert_exact().await;
    let patches = world.visible().await.split_off(world.manifest.totals().blocks as usize - 2);
    let formats = patches.iter().map(|it| (it.block.meta.downsampled, it.block.meta.total_traces));
    assert_eq!(formats.collect::<Vec<_>>(), [(Some(Default::default()), 1), (None, 3)]);

    world.merge_stages().await;
    world.downsample(DAY, &rules(0.2)).await;
    world.assert_exact().await;
}

#[tokio::test]
async fn a_late_span_that_a_rule_keeps_does_not_inherit_the_weight_of_its_trace() {
    let mut world = Jobs::new().await;
    world.add(&spans(1..60, 1, START + SECOND)).await;
    world.downsample(DAY, &rules(0.2)).await;
    let mut expected = world.sample_rates().await;
    assert!((1..59).contains(&expected.len()));
    let late = spans(1..60, 3, START + SECOND);
    world.add(&late).await;
    world.downsample(DAY, &rules(0.2)).await;
    expected.extend(late.into_iter().map(|span| (span, SampleRate::ALL)));
    expected.sort();
    assert_eq!(world.sample_rates().await, expected);
    world.assert_exact().await;
}

#[tokio::test]
async fn single_kept_traces_stay_until_they_run_out() {
    let mut world = Jobs::with_traces().await;
    let (store, now) = (world.store.clone(), world.now());
    for (trace, until) in [(7, now + DAY), (250, now + 9 * DAY)] {
        kept::add(&*store, &tenant(), trace, until, now).await.unwrap();
    }
    let unread = world.visible().await[1].block.meta.clone();
    world.damage(&unread, DATA_NAME, 0).await;
    world.downsample(DAY, &[]).await;
    world.merge_stages().await;
    let traces = async |world: &Jobs| -> BTreeSet<u128> {
        world.visible_spans().await.iter().map(|span| span.0).collect()
    };
    assert_eq!(traces(&world).await, [7, 250].into());
    // The other spans have outlived all rules, so not even their counts may stay.
    let (kept, expired): (Vec<Sent>, Vec<Sent>) =
        world.sent.iter().copied().partition(|span| [7, 250].contains(&span.0));
    assert_eq!(world.counts().await, per_minute(kept));
    expired.into_iter().for_each(|span| world.assert_gap_at(span));
    assert!(world.manifest.segments.iter().all(|segment| segment.has_gaps));
    let downsampled = world.manifest.segments[1].clone();
    assert_eq!(downsampled.kept_until_unix_nano, Some(now + DAY));

    world.pass_hours(25);
    let outcome = world.run(world.downsampling(downsampled.id, DAY, &[])).await;
    assert_eq!(outcome.kept_version(), Some(kept::read(&*store, &tenant()).await.unwrap().version));
    world.apply(&outcome).await;
    assert_eq!(traces(&world).await, [250].into());
    let ends = world.manifest.segments.iter().filter_map(|segment| segment.kept_until_unix_nano);
    assert_eq!(ends.collect::<Vec<_>>(), [now + 9 * DAY]);
}

#[tokio::test]
async fn a_split_trace_stays_whole() {
    let mut world = Jobs::new().await;
    world.limits.split_spans = 1;
    world.add(&[(7, 1, START), (8, 1, START)]).await;
    world.add(&[(7, 2, START)]).await;
    world.downsample(DAY, &[rule("{ status = error }", 1.0)]).await;
    assert_eq!(world.visible_spans().await, [(7, 1, START), (7, 2, START)]);
    world.pass_hours(2);
    world.run_indexing(&[]).await;
    assert!(world.manifest.split.is_empty());
    world.assert_exact().await;
}

#[tokio::test]
async fn a_split_trace_does_not_outlive_retention_beside_a_kept_one() {
    let mut world = Jobs::new().await;
    world.limits.split_spans = 1;
    world.add(&[(7, 1, START), (8, 1, START)]).await;
    world.add(&[(7, 2, START)]).await;
    let now = world.now();
    kept::add(&*world.store, &tenant(), 8, now + DAY, now).await.unwrap();
    world.downsample(DAY, &[]).await;
    assert_eq!(world.visible_spans().await, [(8, 1, START)]);
}

#[tokio::test]
async fn a_corrupt_block_stays_and_the_others_are_downsampled() {
    let mut world = Jobs::with_traces().await;
    let (segment, corrupt) =
        (world.manifest.segments[0].id, world.visible().await[0].block.meta.clone());
    world.damage(&corrupt, DATA_NAME, 8 + corrupt.footer_bytes as usize).await;
    for (retired, is_idle) in [(2, false), (0, true)] {
        let outcome = world.run(world.downsampling(segment, DAY, &rules(0.5))).await;
        let unreadable: Vec<BlockId> = outcome.unreadable().iter().map(|(id, _)| *id).collect();
        assert_eq!((unreadable, outcome.is_idle()), (vec![corrupt.id], is_idle));
        assert_eq!(world.apply(&outcome).await.retired.len(), retired);
    }
    assert_eq!(world.visible().await[0].block.meta.id, corrupt.id);
}

#[tokio::test]
async fn a_downsampling_fails_without_the_kept_traces_and_is_refused_without_an_input() {
    let mut world = Jobs::with_traces().await;
    let work = world.downsampling(world.manifest.segments[0].id, DAY, &rules(0.5));
    let outcome = world.run(work.clone()).await;
    let mut expired = world.manifest.clone();
    Arc::make_mut(&mut expired.segments[0]).dropped = Ranges::of([1]);
    assert!(outcome.apply(&expired, START).is_none());

    world.store.put(&kept::kept_path(&tenant()), "{".into()).await.unwrap();
    let job = Job { tenant: tenant(), id: BlockId::random(), work };
    assert!(world.runner(world.store.clone()).run(&job).await.is_err());
    world.apply(&outcome).await;
    let segments = world.manifest.segments.iter().map(|segment| segment.id).collect();
    let job = Job { work: Work::SegmentMerge { segments, deletions: Vec::new() }, ..job };
    assert!(world.runner(world.store.clone()).run(&job).await.is_err(), "stages are not mixed");
}

#[tokio::test]
async fn with_little_memory_a_downsampling_takes_one_block() {
    let mut world = Jobs::with_traces().await;
    world.limits.memory_bytes = 100_000;
    let outcome =
        world.run(world.downsampling(world.manifest.segments[0].id, DAY, &rules(0.5))).await;
    assert_eq!(world.apply(&outcome).await.retired.len(), 1);
    world.assert_exact().await;
}

#[tokio::test]
async fn small_downsampled_blocks_are_merged_and_no_span_is_copied_often() {
    let mut world = Jobs::new().await;
    for first in (0..32).map(|block| 1 + 10 * block) {
        world.add(&traces(first..first + 10)).await;
    }
    world.merge_stages().await;
    world.downsample(DAY, &rules(0.5)).await;
    assert_eq!(world.sample_rates().await, world.expected(0.5));
    assert!(world.manifest.totals().blocks <= 3, "{:?}", world.manifest.totals());
    world.assert_exact().await;
}

#[tokio::test]
async fn a_crash_at_any_write_and_a_lost_manifest_leave_all_spans_or_the_downsampled_ones() {
    // With the second rule nothing stays, and only a patch without spans replaces the inputs.
    for (rules, kept) in [(rules(0.5), Some(0.5)), (vec![rule("{ status = error }", 1.0)], None)] {
        for writes in 0.. {
            let mut world = Jobs::new().await;
            world.limits.patch_spans = 25;
            let blocks = [world.block(&traces(1..21)).await, world.block(&traces(21..41)).await];
            world.run_indexing(&blocks.map(|meta| meta.id)).await;
            let outcome =
                world.run(world.downsampling(world.manifest.segments[0].id, DAY, &rules)).await;
            let applied = world.apply(&outcome).await;
            let is_last = world.publish(&outcome, &applied, writes).await;
            world.lose_manifest().await;
            if writes < outcome.patches().len() {
                assert_eq!(world.visible_spans().await, Vec::from_iter(world.sent.clone()));
                assert_eq!(world.counts().await, per_minute(world.sent.clone()));
            } else {
                assert_eq!(
                    world.sample_rates().await,
                    kept.map_or(Vec::new(), |it| world.expected(it))
                );
                assert!(world.rows().await.iter().all(|row| !row.is_accounted));
            }
            if is_last {
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_failure_of_the_store_fails_the_downsampling_and_blames_no_block() {
    let mut world = Jobs::with_traces().await;
    let work = world.downsampling(world.manifest.segments[0].id, DAY, &rules(0.5));
    world.run_despite_failures(work).await;
    world.assert_exact().await;
}
