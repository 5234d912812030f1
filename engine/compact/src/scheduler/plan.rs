//! The thresholds and inputs of indexing jobs and merges, and the expiry of indexed blocks. All functions are
//! pure. `offer` decides with them which jobs are due.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skein_base::clock::nanos;
use skein_catalog::{
    BlockMeta,
    manifest::{IndexSegment, Manifest},
};
use skein_spans::BlockId;

use super::stages;
use crate::{
    CompactionSettings,
    jobs::{HOUR_NANOS, needs_comparing, needs_tables},
};

/// The most blocks of an indexing job, and the most segments of a segment merge.
pub(super) const INPUTS_MAX: usize = 64;
/// An indexing job is due as soon as this many blocks wait.
const MANY_BLOCKS: usize = 32;
/// A block with this many spans waits only for [`LARGE_CYCLES`] cycles.
const LARGE_SPANS: u64 = 100_000;
const LARGE_CYCLES: u32 = 10;
/// Even blocks that fit one patch wait this long if they are large. However few its new blocks are, a
/// job reads every row group that has a trace with late spans.
const LARGE_CYCLES_MIN: u32 = 4;
/// A job of large blocks may span this much time even if arrival windows are shorter. Otherwise jobs
/// could not grow with the backlog, which is how indexing catches up.
const BUSY_WINDOW_MIN: Duration = Duration::from_mins(5);
/// Late spans make rollup tables stale. A segment merge waits this long for them, and counts them again.
const LATE_SPANS_WAIT: Duration = Duration::from_mins(15);
/// This many segments that were merged equally often are merged before their hour ends.
const MANY_SEGMENTS: usize = 10;
/// Stale rollup tables of fewer spans are not worth a later or a further segment merge.
const RECOUNTED_SPANS_MIN: u64 = 1_000_000;

const DAY: Duration = Duration::from_hours(24);

/// Returns the length of the arrival windows. Neither a merged block nor a segment has blocks of two
/// windows, so nothing outlives its retention by more than a tenth, or [`BUSY_WINDOW_MIN`].
pub(super) fn window_nanos(settings: &CompactionSettings) -> u64 {
    window_for(settings.block_retention)
}

/// Returns the length of the arrival windows of blocks that stay as they are up to the age `kept`.
pub(super) fn window_for(kept: Duration) -> u64 {
    nanos(if kept.is_zero() { DAY } else { (kept / 10).clamp(Duration::from_secs(1), DAY) })
}

/// Returns true if the `waiting` blocks are many, small or old enough for an indexing job.
pub(super) fn meets_indexing_threshold(
    waiting: &[Arc<BlockMeta>],
    now_unix_nano: u64,
    settings: &CompactionSettings,
) -> bool {
    if waiting.len() >= MANY_BLOCKS {
        return true;
    }
    let mut spans: Vec<u64> = waiting.iter().map(|block| block.total_spans).collect();
    spans.sort_unstable();
    let age = |block: &BlockMeta| {
        Duration::from_nanos(now_unix_nano.saturating_sub(block.created_unix_nano))
    };
    let cycles = |count: u32| settings.compaction_cycle.saturating_mul(count);
    let are_small = spans.get(..settings.min_input_blocks).is_some_and(|smallest| {
        let sum = smallest.iter().fold(0u64, |sum, &spans| sum.saturating_add(spans));
        sum <= settings.max_compaction_spans / 2
            && (smallest.iter().all(|&spans| spans < LARGE_SPANS)
                || waiting.iter().any(|block| age(block) >= cycles(LARGE_CYCLES_MIN)))
    });
    let has_waited = |block: &Arc<BlockMeta>| {
        age(block) >= settings.compaction_window
            || block.total_spans >= LARGE_SPANS && age(block) >= cycles(LARGE_CYCLES)
    };
    are_small || waiting.iter().any(has_waited)
}

/// Returns the blocks of the next indexing job, all of one stage. `waiting` must be sorted by arrival.
pub(super) fn next_blocks(
    waiting: &[Arc<BlockMeta>],
    window_nanos: u64,
    blocks_max: usize,
) -> Vec<BlockId> {
    let Some(first) = waiting.first() else { return Vec::new() };
    let since = first.created_unix_nano;
    let before = |end: u64| &waiting[..waiting.partition_point(|it| it.created_unix_nano < end)];
    let mut taken = before((since - since % window_nanos).saturating_add(window_nanos));
    if window_nanos < nanos(BUSY_WINDOW_MIN) && taken.iter().any(|it| it.total_spans >= LARGE_SPANS)
    {
        taken = before(since.saturating_add(nanos(BUSY_WINDOW_MIN)));
    }
    let same = taken.iter().filter(|block| block.stage_nanos() == first.stage_nanos());
    same.take(blocks_max).map(|block| block.id).collect()
}

/// The facts by which a segment merge is chosen.
pub(super) struct MergePlanner<'a> {
    pub(super) manifest: &'a Manifest,
    /// The blocks that are still to be indexed.
    pub(super) waiting: &'a [Arc<BlockMeta>],
    pub(super) window_nanos: u64,
    pub(super) now_unix_nano: u64,
    pub(super) is_triggered: bool,
    pub(super) inputs_max: usize,
}

impl MergePlanner<'_> {
    /// Returns the segments of the next segment merge, among the full ones that are `ready`.
    pub(super) fn next(&self, ready: impl Fn(&IndexSegment) -> bool) -> Option<Vec<BlockId>> {
        let (window_nanos, hour_nanos) = (self.window_nanos, self.window_nanos.min(HOUR_NANOS));
        let mut windows: BTreeMap<u64, Vec<&IndexSegment>> = BTreeMap::new();
        // A window need not be a whole number of hours, so an hour may have two halves.
        let mut hours: BTreeMap<(u64, u64), Vec<&IndexSegment>> = BTreeMap::new();
        for segment in self.manifest.segments.iter().filter(|it| it.stage_nanos == 0 && ready(it)) {
            let last = segment.last_arrival_unix_nano;
            windows.entry(last / window_nanos).or_default().push(segment);
            hours.entry((last / window_nanos, last / hour_nanos)).or_default().push(segment);
        }
        let of_window = windows.iter().find_map(|(&window, segments)| {
            let delay_nanos = (window_nanos / 4).max(late_spans_wait_nanos(segments));
            self.is_over(window, window_nanos, delay_nanos)
                .then(|| self.fitting(segments, window_nanos))?
        });
        let of_hour = || {
            hours.iter().find_map(|(&(_, hour), segments)| {
                let delay_nanos = late_spans_wait_nanos(segments);
                if self.is_triggered || self.is_over(hour, hour_nanos, delay_nanos) {
                    let alone = segments.iter().find(|it| {
                        needs_comparing(self.manifest, it) || needs_recount(self.manifest, it)
                    });
                    return self.fitting(segments, window_nanos).or_else(|| Some(vec![alone?.id]));
                }
                self.many(segments, window_nanos)
            })
        };
        of_window.or_else(of_hour)
    }

    /// Returns the newest segment that is `ready` and has [old counts](IndexSegment::has_old_counts), as the
    /// input of a merge.
    pub(super) fn next_migration(
        &self,
        ready: impl Fn(&IndexSegment) -> bool,
    ) -> Option<Vec<BlockId>> {
        let segment = self.manifest.segments.iter().rfind(|it| it.has_old_counts() && ready(it))?;
        Some(vec![segment.id])
    }

    /// Returns the newest segment that is `ready` and lacks rollup tables or has old sections, as the input of a merge.
    pub(super) fn next_backfill(
        &self,
        ready: impl Fn(&IndexSegment) -> bool,
    ) -> Option<Vec<BlockId>> {
        let is_due = |segment: &IndexSegment| {
            segment.has_old_sections() || needs_tables(self.manifest, segment, self.now_unix_nano)
        };
        let segment = self.manifest.segments.iter().rfind(|it| is_due(it) && ready(it))?;
        Some(vec![segment.id])
    }

    /// Returns the next segment merge of downsampled segments, or of segments that downsampling has left without
    /// blocks. The segments `to_downsample` will still add to them.
    pub(super) fn next_downsampled(
        &self,
        settings: &CompactionSettings,
        to_downsample: &[BlockId],
        ready: impl Fn(&IndexSegment) -> bool,
    ) -> Option<Vec<BlockId>> {
        let length_of = |stage| match stage {
            0 => window_for(settings.longest_retention()),
            _ => stages::window_nanos(stage, settings),
        };
        let mut groups: BTreeMap<(u64, u64), Vec<&IndexSegment>> = BTreeMap::new();
        for segment in self.manifest.segments.iter().filter(|segment| ready(segment)) {
            let (stage, last) = (segment.stage_nanos, segment.last_arrival_unix_nano);
            if stage > 0 || segment.totals.blocks == 0 && !settings.keep.is_empty() {
                groups.entry((stage, last / length_of(stage))).or_default().push(segment);
            }
        }
        groups.iter().find_map(|(&(stage, number), segments)| {
            let length = length_of(stage);
            let will_add = |it: &Arc<IndexSegment>| {
                let windows =
                    it.first_arrival_unix_nano / length..=it.last_arrival_unix_nano / length;
                it.totals.blocks > 0
                    && (it.stage_nanos < stage.max(1) || to_downsample.contains(&it.id))
                    && windows.contains(&number)
            };
            let is_over =
                self.is_over(number, length, 0) && !self.manifest.segments.iter().any(will_add);
            // The full window that a segment comes from may have begun in the window before.
            let span = length.saturating_add(self.window_nanos);
            let merged =
                if is_over { self.fitting(segments, span) } else { self.many(segments, span) };
            let is_due_alone = |segment: &&&IndexSegment| {
                let window = segment.last_arrival_unix_nano / self.window_nanos;
                // Until then, an ordinary merge may shed the postings.
                segment.is_spent() && self.is_over(window, self.window_nanos, self.window_nanos / 4)
                    || is_over && needs_comparing(self.manifest, segment)
            };
            merged.or_else(|| Some(vec![segments.iter().find(is_due_alone)?.id]))
        })
    }

    /// Returns some of `segments` if there are many that were merged equally often.
    fn many(&self, segments: &[&IndexSegment], span_nanos: u64) -> Option<Vec<BlockId>> {
        let mut by_merges: BTreeMap<u32, Vec<&IndexSegment>> = BTreeMap::new();
        segments.iter().for_each(|it| by_merges.entry(it.segment_merges).or_default().push(it));
        let mut many = by_merges.values().filter(|same| same.len() >= MANY_SEGMENTS);
        many.find_map(|same| self.fitting(same, span_nanos))
    }

    /// Returns true if the hour or window `number` has ended `delay_nanos` ago, and none of its
    /// blocks waits.
    fn is_over(&self, number: u64, length_nanos: u64, delay_nanos: u64) -> bool {
        let end = number.saturating_add(1).saturating_mul(length_nanos);
        self.now_unix_nano >= end.saturating_add(delay_nanos)
            && !self.waiting.iter().any(|block| block.created_unix_nano / length_nanos == number)
    }

    /// Returns two or more of `segments` that together span at most `span_nanos`.
    fn fitting(&self, segments: &[&IndexSegment], span_nanos: u64) -> Option<Vec<BlockId>> {
        let mut segments = segments.to_vec();
        segments.sort_by_key(|segment| segment.first_arrival_unix_nano);
        (0..segments.len()).find_map(|at| {
            let first = segments[at].first_arrival_unix_nano;
            let fits =
                |it: &&IndexSegment| it.last_arrival_unix_nano.saturating_sub(first) <= span_nanos;
            let mut chosen: Vec<&IndexSegment> =
                segments[at..].iter().copied().filter(fits).collect();
            // If not all can be taken, leave out the large ones, so that they are written once.
            chosen.sort_by_key(|segment| segment.segment_merges);
            chosen.truncate(self.inputs_max);
            chosen.sort_by_key(|segment| segment.serials.hull().map(|serials| serials.start));
            (chosen.len() > 1).then(|| chosen.iter().map(|segment| segment.id).collect())
        })
    }
}

fn late_spans_wait_nanos(segments: &[&IndexSegment]) -> u64 {
    if segments.iter().any(|it| has_large_tables(it)) { nanos(LATE_SPANS_WAIT) } else { 0 }
}

fn has_large_tables(segment: &IndexSegment) -> bool {
    segment.table_directory().is_some() && segment.totals.spans >= RECOUNTED_SPANS_MIN
}

/// Returns true if the rollup tables of `segment` were counted before its first late spans came.
/// Further late spans cause no merge, or a trickle of them would rewrite the segment again and again.
fn needs_recount(manifest: &Manifest, segment: &IndexSegment) -> bool {
    has_large_tables(segment)
        && !segment.is_cut
        && segment.tables.as_ref().is_some_and(|it| !it.after_late_spans)
        && manifest
            .segments
            .iter()
            .any(|it| it.id != segment.id && it.hides.meets(&segment.serials))
}

/// Returns the time up to which indexed blocks expire, itself included. The time is lowered by up to
/// a tenth of the retention, so that it cuts no segment that is still whole.
pub(super) fn cutoff(manifest: &Manifest, now_unix_nano: u64, retention: Duration) -> Option<u64> {
    if retention.is_zero() {
        return None;
    }
    let latest = now_unix_nano.checked_sub(nanos(retention))?.checked_sub(1)?;
    let earliest = latest.saturating_sub(nanos(retention / 10));
    let mut cutoff = latest;
    // Each round moves below one more segment, so the loop ends.
    while let Some(segment) =
        manifest.segments.iter().find(|it| !it.is_cut && is_cut_by(it, cutoff))
    {
        if segment.first_arrival_unix_nano <= earliest {
            return Some(earliest);
        }
        cutoff = segment.first_arrival_unix_nano - 1;
    }
    Some(cutoff)
}

/// Returns true if only some of the blocks of `segment` arrived up to `cutoff`.
pub(super) fn is_cut_by(segment: &IndexSegment, cutoff: u64) -> bool {
    (segment.first_arrival_unix_nano..segment.last_arrival_unix_nano).contains(&cutoff)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_catalog::{
        examples::{SECOND, block, id},
        manifest::{Tables, Totals},
        ranges::Ranges,
        segment::Section,
    };

    use super::*;

    const MINUTE: u64 = 60 * SECOND;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    fn segment(first: u64, last: u64) -> Arc<IndexSegment> {
        Arc::new(IndexSegment {
            id: BlockId::random(),
            first_arrival_unix_nano: first,
            last_arrival_unix_nano: last,
            ..IndexSegment::default()
        })
    }

    fn manifest_of(segments: impl IntoIterator<Item = Arc<IndexSegment>>) -> Manifest {
        Manifest { segments: segments.into_iter().collect(), ..Manifest::empty() }
    }

    fn merging(manifest: &Manifest, now_unix_nano: u64) -> MergePlanner<'_> {
        let (window_nanos, inputs_max) = (DAY, INPUTS_MAX);
        MergePlanner {
            manifest,
            waiting: &[],
            window_nanos,
            now_unix_nano,
            is_triggered: false,
            inputs_max,
        }
    }

    /// Indexes every five minutes for `days`, and returns the most segments that the manifest had.
    fn most_segments(days: u64, window_nanos: u64) -> usize {
        let (mut manifest, mut most) = (Manifest::empty(), 0);
        for now in (1..=days * 288).map(|round| round * 5 * MINUTE) {
            manifest.segments.push(segment(now - 5 * MINUTE, now - 1));
            while let Some(ids) =
                (MergePlanner { window_nanos, ..merging(&manifest, now) }).next(|_| true)
            {
                let (inputs, others): (Vec<_>, Vec<_>) = manifest
                    .segments
                    .iter()
                    .cloned()
                    .partition(|segment| ids.contains(&segment.id));
                let first = inputs.iter().map(|it| it.first_arrival_unix_nano).min().unwrap();
                let last = inputs.iter().map(|it| it.last_arrival_unix_nano).max().unwrap();
                let segment_merges = inputs.iter().map(|it| it.segment_merges).max().unwrap() + 1;
                assert!(last - first <= window_nanos && inputs.len() <= INPUTS_MAX);
                manifest.segments = others;
                manifest.segments.push(Arc::new(IndexSegment {
                    segment_merges,
                    ..(*segment(first, last)).clone()
                }));
            }
            most = most.max(manifest.segments.len());
        }
        most
    }

    #[test]
    fn thirty_days_have_at_most_seventy_segments() {
        assert!((30..=70).contains(&most_segments(30, DAY)));
        assert!(most_segments(7, 7 * DAY / 10) <= 70, "windows that cut hours");
    }

    #[test]
    fn large_segments_without_complete_tables_are_backfilled_newest_first() {
        let with = |spans, tables| {
            let totals = Totals { blocks: 1, spans, ..Totals::default() };
            Arc::new(IndexSegment { totals, tables, ..(*segment(0, 0)).clone() })
        };
        let manifest = manifest_of([
            with(1_000_000, None),
            with(1_000_000, Some(Tables { is_partial: true, ..Tables::empty(&[]) })),
            with(1_000_000, Some(Tables::empty(&[]))),
            with(10, None),
        ]);
        let (planner, [old, partial]) =
            (merging(&manifest, 0), [0_usize, 1].map(|at| manifest.segments[at].id));
        assert_eq!(planner.next_backfill(|_| true), Some(vec![partial]));
        assert_eq!(planner.next_backfill(|it| it.id != partial), Some(vec![old]));

        let listing = Manifest { rollup_attributes: vec!["tier".into()], ..manifest.clone() };
        assert_eq!(
            merging(&listing, 0).next_backfill(|_| true),
            Some(vec![listing.segments[2].id])
        );
    }

    #[test]
    fn an_hour_is_merged_when_it_is_over_or_triggered() {
        let manifest =
            manifest_of([segment(0, MINUTE), segment(MINUTE, 2 * MINUTE), segment(HOUR, HOUR)]);
        let first_two = Some(vec![manifest.segments[0].id, manifest.segments[1].id]);
        assert_eq!(merging(&manifest, HOUR - 1).next(|_| true), None);
        assert_eq!(merging(&manifest, HOUR).next(|_| true), first_two);
        assert_eq!(
            MergePlanner { is_triggered: true, ..merging(&manifest, 0) }.next(|_| true),
            first_two
        );
        let waiting = &[Arc::new(block(1, 0, 600))];
        assert_eq!(MergePlanner { waiting, ..merging(&manifest, 2 * DAY) }.next(|_| true), None);
        assert_eq!(merging(&manifest, DAY + 6 * HOUR).next(|_| true).unwrap().len(), 3);
    }

    #[test]
    fn a_large_hour_is_counted_once_after_its_late_spans() {
        let large = |after_late_spans: bool| {
            let directory = Some(Section::default());
            Arc::new(IndexSegment {
                serials: Ranges::of([0]),
                totals: Totals { blocks: 1, spans: RECOUNTED_SPANS_MIN, ..Totals::default() },
                tables: Some(Tables { directory, after_late_spans, ..Tables::empty(&[]) }),
                ..(*segment(0, MINUTE)).clone()
            })
        };
        let late =
            Arc::new(IndexSegment { hides: Ranges::of([0]), ..(*segment(HOUR, HOUR)).clone() });
        for (segments, inputs) in [
            ([large(false), segment(MINUTE, MINUTE)], Some(2)),
            ([large(false), late.clone()], Some(1)),
            ([large(true), late], None),
            ([large(false), segment(HOUR, HOUR)], None),
        ] {
            let manifest = manifest_of(segments);
            let next = |now: u64, is_triggered: bool| {
                let planner = MergePlanner { is_triggered, ..merging(&manifest, now) };
                planner.next(|_| true).map(|ids| ids.len())
            };
            assert_eq!(next(HOUR + 14 * MINUTE, false), None);
            assert_eq!(next(HOUR + 15 * MINUTE, false), inputs);
            assert_eq!(next(HOUR, true), inputs);
        }
    }

    #[test]
    fn a_downsampled_day_is_merged_once_and_apart_from_other_stages() {
        let with = |stage_nanos, blocks, first, last| {
            let totals = Totals { blocks, ..Totals::default() };
            Arc::new(IndexSegment { stage_nanos, totals, ..(*segment(first, last)).clone() })
        };
        let settings = CompactionSettings::default();
        let mut manifest = manifest_of([
            with(3 * DAY, 1, 0, HOUR),
            with(3 * DAY, 1, HOUR, 2 * HOUR),
            with(3 * DAY, 1, DAY, DAY),
            with(7 * DAY, 1, 0, 0),
            with(0, 1, 2 * HOUR, 3 * HOUR),
        ]);
        let next = |manifest: &Manifest, to_downsample: &[BlockId]| {
            let merging = merging(manifest, 10 * DAY);
            merging
                .next(|_| true)
                .or_else(|| merging.next_downsampled(&settings, to_downsample, |_| true))
        };
        assert_eq!(next(&manifest, &[]), None, "the day still has full blocks");
        manifest.segments.pop();
        assert_eq!(next(&manifest, &[manifest.segments[3].id]), None);
        assert_eq!(
            next(&manifest, &[]),
            Some(vec![manifest.segments[0].id, manifest.segments[1].id])
        );
    }

    #[test]
    fn a_merge_has_a_bound() {
        let manifest = manifest_of((0..100).map(|at| segment(at, at)));
        assert_eq!(merging(&manifest, 0).next(|_| true).unwrap().len(), INPUTS_MAX);
    }

    #[test]
    fn blocks_wait_until_they_are_many_small_or_old() {
        let settings = CompactionSettings::default();
        let is_due = |count: u128, total_spans: u64, age: u64| {
            let made = |number| Arc::new(BlockMeta { total_spans, ..block(number, 0, 0) });
            meets_indexing_threshold(&(0..count).map(made).collect::<Vec<_>>(), age, &settings)
        };
        assert!(!is_due(0, 0, DAY));
        assert!(!is_due(1, 10, HOUR - 1) && is_due(1, 10, HOUR));
        assert!(is_due(2, 99_999, 0) && !is_due(2, 100_000, 2 * MINUTE - 1));
        assert!(is_due(2, 250_000, 2 * MINUTE) && !is_due(2, 250_001, 2 * MINUTE));
        assert!(!is_due(1, 100_000, 5 * MINUTE - 1) && is_due(1, 100_000, 5 * MINUTE));
        assert!(!is_due(31, 500_000, 0) && is_due(32, 500_000, 0));
    }

    #[test]
    fn an_indexing_stays_within_one_window() {
        let waiting = [1, 2, 3, 12].map(|second| Arc::new(block(second.into(), 0, second)));
        assert_eq!(next_blocks(&waiting, 10 * SECOND, 64), [id(1), id(2), id(3)]);
        assert_eq!(next_blocks(&waiting, DAY, 2), [id(1), id(2)]);
    }

    #[test]
    fn short_windows_do_not_limit_a_job_of_large_blocks() {
        let waiting = [100, 399, 400_u64].map(|second| {
            Arc::new(BlockMeta { total_spans: LARGE_SPANS, ..block(second.into(), 0, second) })
        });
        assert_eq!(next_blocks(&waiting, MINUTE, 64), [id(100), id(399)]);
        assert_eq!(next_blocks(&waiting, 6 * MINUTE, 64), [id(100)]);
    }

    #[test]
    fn the_cutoff_spares_whole_segments_for_a_tenth_of_the_retention() {
        let kept = Duration::from_nanos(100);
        let manifest =
            manifest_of([segment(1_000, 1_005), segment(1_004, 1_008), segment(1_020, 1_090)]);
        let at = |latest: u64| cutoff(&manifest, latest + 101, kept).unwrap();
        assert_eq!([999, 1_000, 1_007, 1_008].map(at), [999, 999, 999, 1_008]);
        assert_eq!([1_029, 1_030, 1_050].map(at), [1_019, 1_020, 1_040]);
        let cut = manifest_of([Arc::new(IndexSegment {
            is_cut: true,
            ..(*segment(1_020, 1_090)).clone()
        })]);
        assert_eq!(cutoff(&cut, 1_151, kept), Some(1_050));
        assert_eq!(cutoff(&manifest, 5_000, Duration::ZERO), None);
        assert_eq!(cutoff(&manifest, 50, kept), None);
    }
}
