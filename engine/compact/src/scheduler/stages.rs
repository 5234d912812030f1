//! Decides which downsampling jobs are due. All functions are pure.
//!
//! The **stage** of a block is the age at which it was last downsampled: `block_retention`, or the `for`
//! of a rule. It is 0 for a block that was never downsampled. In the [last stage](LAST_STAGE), a block
//! has only single kept traces, and ends with them.

use std::{sync::Arc, time::Duration};

use skein_base::clock::nanos;
use skein_catalog::{
    manifest::{IndexSegment, Manifest},
    ranges::Ranges,
};
use skein_spans::{BlockId, sample_rate::SampleRate};

use super::{manifests::numbers, plan};
use crate::{CompactionSettings, TenantCompaction, keep::KeepRule, retention::has_outlived};

/// The stage after all rules. It does not depend on them, so it stays right when they change.
pub(super) const LAST_STAGE: u64 = TenantCompaction::ENDLESS_RETENTION.as_secs() * 1_000_000_000;
/// The arrival window of the last stage. Each segment costs every look-up of a trace a request, and
/// these segments are small and may stay for years.
const LAST_WINDOW: Duration = Duration::from_hours(30 * 24);

/// The traces that arrived within this time may still be growing, and are those that users need most.
const NEWEST: Duration = Duration::from_hours(3);

/// Returns true for an arrival within the newest hours.
pub(super) fn is_newest(arrival_unix_nano: u64, now_unix_nano: u64) -> bool {
    !has_outlived(arrival_unix_nano, NEWEST, now_unix_nano)
}

/// Returns the length of the arrival windows in which blocks of a stage are merged and merged.
pub(super) fn window_nanos(stage_nanos: u64, settings: &CompactionSettings) -> u64 {
    match stage_nanos {
        0 => plan::window_nanos(settings),
        LAST_STAGE => nanos(LAST_WINDOW),
        _ => {
            let next = rules_after(stage_nanos, settings).map(|rule| rule.kept_for).min();
            plan::window_for(next.unwrap_or(settings.block_retention))
        }
    }
}

/// Returns the rules that have not run out at a stage.
fn rules_after(stage_nanos: u64, settings: &CompactionSettings) -> impl Iterator<Item = &KeepRule> {
    let is_left =
        move |rule: &&KeepRule| stage_nanos != LAST_STAGE && nanos(rule.kept_for) > stage_nanos;
    settings.keep.iter().filter(is_left)
}

/// Returns true if the segment ends with its single kept traces, and not because of its age.
pub(super) fn has_only_kept(segment: &IndexSegment) -> bool {
    segment.stage_nanos == LAST_STAGE
        && segment.kept_until_unix_nano.is_some()
        && segment.totals.blocks > 0
}

/// Returns the number of the segment's blocks that are among `serials` and not dropped.
pub(super) fn blocks_among(segment: &IndexSegment, serials: &Ranges) -> usize {
    if !segment.serials.meets(serials) {
        return 0;
    }
    let is_meant = |&serial: &u64| serials.contains(serial) && !segment.dropped.contains(serial);
    numbers(&segment.serials).filter(is_meant).count()
}

/// Returns the serials of all downsampled blocks, and the segments that may hide rows in them although
/// their own arrivals are no longer complete. A later patch may have taken over their patches, so
/// segments without blocks are among them. Full blocks that are past all rules count as downsampled:
/// they may still wait to expire when their patches are downsampled.
pub(super) fn old_hiders(
    manifest: &Manifest,
    settings: &CompactionSettings,
    now_unix_nano: u64,
) -> (Ranges, Vec<Arc<IndexSegment>>) {
    let downsampled = || manifest.segments.iter().filter(|segment| segment.stage_nanos > 0);
    let (first, longest) = (settings.block_retention, settings.longest_retention());
    let has_stages = !first.is_zero() && longest > first;
    let aged = manifest.segments.iter().filter(|it| {
        it.stage_nanos > 0
            || has_stages && has_outlived(it.last_arrival_unix_nano, longest, now_unix_nano)
    });
    let serials: Ranges =
        aged.flat_map(|it| it.serials.without(&it.dropped).ranges().to_vec()).collect();
    let newest = downsampled().map(|segment| segment.last_arrival_unix_nano).max();
    let is_old = |segment: &&Arc<IndexSegment>| {
        newest >= Some(segment.first_arrival_unix_nano)
            || has_outlived(segment.last_arrival_unix_nano, settings.block_retention, now_unix_nano)
    };
    let hiders = manifest.segments.iter().filter(|it| it.hides.meets(&serials)).filter(is_old);
    let hiders = hiders.cloned().collect();
    (serials, hiders)
}

/// A downsampling job that is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Downsampling {
    pub(super) segment: BlockId,
    /// The number of its blocks that are due. They are the oldest.
    pub(super) blocks: usize,
    pub(super) stage_nanos: u64,
    pub(super) rules: Vec<KeepRule>,
}

/// The facts by which downsampling jobs are chosen.
pub(super) struct Aging<'a> {
    pub(super) manifest: &'a Manifest,
    pub(super) settings: &'a CompactionSettings,
    pub(super) now_unix_nano: u64,
    /// The blocks that would have been dropped if they had no single kept trace.
    pub(super) ending: &'a Ranges,
    /// The blocks that have a trace which is no longer kept, or for a shorter time.
    pub(super) released: &'a Ranges,
    /// The downsampled blocks with hidden rows whose patches are downsampled by now, see [`old_hiders`].
    pub(super) stale: &'a Ranges,
}

impl Aging<'_> {
    /// Returns all downsampling jobs that are due, the oldest segment first.
    pub(super) fn downsamplings(&self) -> Vec<Downsampling> {
        let with_blocks = self.manifest.segments.iter().filter(|segment| segment.totals.blocks > 0);
        let mut segments: Vec<&Arc<IndexSegment>> = with_blocks.collect();
        segments.sort_by_key(|segment| segment.first_arrival_unix_nano);
        let mut due: Vec<Downsampling> =
            segments.iter().filter_map(|it| self.by_age(it).or_else(|| self.rewrite(it))).collect();
        if due.is_empty() {
            due.extend(
                segments.iter().find(|it| it.stage_nanos == 0).and_then(|it| self.early(it)),
            );
        }
        due
    }

    fn by_age(&self, segment: &IndexSegment) -> Option<Downsampling> {
        let ending = blocks_among(segment, self.ending);
        if ending > 0 {
            return Some(self.downsampling(segment, ending, LAST_STAGE));
        }
        let has_lost_kept =
            segment.kept_until_unix_nano.is_some_and(|end| end < self.now_unix_nano)
                || blocks_among(segment, self.released) > 0;
        let (stage, is_due) = if segment.stage_nanos == LAST_STAGE {
            (LAST_STAGE, has_lost_kept || self.holds_back_expired(segment))
        } else {
            let stage = self.stage_at(segment.last_arrival_unix_nano)?;
            (stage, has_lost_kept || stage > segment.stage_nanos)
        };
        is_due.then(|| self.downsampling(segment, segment.totals.blocks as usize, stage))
    }

    /// Returns a downsampling job that drops only hidden rows. If they outlived their patch, no query and so
    /// no deletion would find them, but a rebuilt manifest would bring them back.
    fn rewrite(&self, segment: &IndexSegment) -> Option<Downsampling> {
        let (blocks, longest) =
            (blocks_among(segment, self.stale), self.settings.longest_retention());
        if blocks == 0 {
            return None;
        }
        if segment.stage_nanos == LAST_STAGE {
            return Some(self.downsampling(segment, segment.totals.blocks as usize, LAST_STAGE));
        }
        // Even past all rules: a block may wait for a tenth of the retention to expire with others.
        let (name, query) = ("all visible traces".to_owned(), "{ }".to_owned());
        let rules = vec![KeepRule { name, query, kept_for: longest, sample_rate: SampleRate::ALL }];
        let (blocks, stage_nanos) = match segment.stage_nanos {
            // A first downsampling takes the oldest blocks, not those with hidden rows.
            0 => (segment.totals.blocks as usize, nanos(self.settings.block_retention)),
            stage => (blocks, stage),
        };
        Some(Downsampling { segment: segment.id, blocks, stage_nanos, rules })
    }

    /// Returns the stage for an arrival. Returns None within `block_retention`, and after all rules.
    fn stage_at(&self, arrival_unix_nano: u64) -> Option<u64> {
        let has_passed = |age: &Duration| has_outlived(arrival_unix_nano, *age, self.now_unix_nano);
        let first = Some(self.settings.block_retention).filter(has_passed)?;
        let later = self.settings.keep.iter().map(|rule| rule.kept_for).filter(has_passed);
        let stage = nanos(later.fold(first, Duration::max));
        rules_after(stage, self.settings).next().map(|_| stage)
    }

    /// Returns true if an expired segment must stay because it may hide rows of `segment`.
    fn holds_back_expired(&self, segment: &IndexSegment) -> bool {
        let longest = self.settings.longest_retention();
        self.manifest.segments.iter().any(|other| {
            other.totals.blocks == 0
                && has_outlived(other.last_arrival_unix_nano, longest, self.now_unix_nano)
                && blocks_among(segment, &other.hides) > 0
        })
    }

    /// Returns the downsampling of an full segment that `max_bytes` asks for.
    fn early(&self, segment: &IndexSegment) -> Option<Downsampling> {
        let (settings, totals) = (self.settings, segment.totals);
        let (excess, stage) =
            (excess_bytes(self.manifest, settings), nanos(settings.block_retention));
        if excess == 0 || bytes_to_delete(self.manifest, settings, self.now_unix_nano) > 0 {
            return None;
        }
        let blocks = excess.div_ceil((totals.bytes / totals.blocks).max(1)).min(totals.blocks);
        Some(self.downsampling(segment, blocks as usize, stage))
    }

    fn downsampling(
        &self,
        segment: &IndexSegment,
        blocks: usize,
        stage_nanos: u64,
    ) -> Downsampling {
        Downsampling {
            segment: segment.id,
            blocks,
            // After a change of the rules, the stage by age may be the lower one.
            stage_nanos: stage_nanos.max(segment.stage_nanos),
            rules: rules_after(stage_nanos, self.settings).cloned().collect(),
        }
    }
}

/// Returns how many bytes of the oldest blocks `max_bytes` deletes now. If this is 0 although the
/// limit is exceeded, the oldest full blocks are downsampled. The order is:
///
/// 1. Full blocks before the newest hours are downsampled.
/// 2. Downsampled blocks before the newest hours are deleted.
/// 3. Within the newest hours, full blocks keep half of the limit.
pub(super) fn bytes_to_delete(
    manifest: &Manifest,
    settings: &CompactionSettings,
    now_unix_nano: u64,
) -> u64 {
    let (excess, stage) = (excess_bytes(manifest, settings), nanos(settings.block_retention));
    let stored =
        || manifest.segments.iter().filter(|it| it.totals.blocks > 0 && !has_only_kept(it));
    let full = || stored().filter(|it| it.stage_nanos == 0);
    let can_downsample = stage > 0 && rules_after(stage, settings).next().is_some();
    let oldest = full().min_by_key(|it| it.first_arrival_unix_nano).filter(|_| can_downsample);
    let Some(oldest) = oldest else { return excess };
    // Past all rules, a segment expires anyway. It must not look like a young one.
    if has_outlived(oldest.last_arrival_unix_nano, settings.longest_retention(), now_unix_nano) {
        return excess;
    }
    if !is_newest(oldest.first_arrival_unix_nano, now_unix_nano) {
        return 0;
    }
    let is_squeezed = full().map(|it| it.totals.bytes).sum::<u64>() <= settings.max_bytes / 2;
    let deletable = stored().filter(|it| {
        it.stage_nanos > 0 && (is_squeezed || !is_newest(it.first_arrival_unix_nano, now_unix_nano))
    });
    deletable.map(|it| it.totals.bytes).sum::<u64>().min(excess)
}

/// Returns the largest block that jobs may write. `max_bytes` deletes whole blocks, so each must be
/// a small part of the limit.
pub(super) fn block_bytes_max(settings: &CompactionSettings) -> Option<u64> {
    const BLOCKS_MIN: u64 = 8;
    // A smaller block would be mostly footer.
    const BYTES_MIN: u64 = 16 << 10;
    (settings.max_bytes > 0).then(|| (settings.max_bytes / BLOCKS_MIN).max(BYTES_MIN))
}

/// Returns the bytes by which the indexed blocks exceed `max_bytes`. Unindexed blocks count only
/// when they are indexed: they may be the oldest, or shrink a lot by downsampling.
pub(super) fn excess_bytes(manifest: &Manifest, settings: &CompactionSettings) -> u64 {
    match settings.max_bytes {
        0 => 0,
        most => manifest.totals().bytes.saturating_sub(most),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_catalog::manifest::Totals;

    use super::*;

    const DAY: u64 = 24 * 3_600 * 1_000_000_000;

    fn settings(max_bytes: u64) -> CompactionSettings {
        let rule = |name, days| KeepRule::new(name, "{ }", Duration::from_nanos(days * DAY), 0.5);
        CompactionSettings {
            block_retention: Duration::from_nanos(3 * DAY),
            keep: vec![rule("week", 7).unwrap(), rule("month", 30).unwrap()],
            max_bytes,
            ..Default::default()
        }
    }

    /// Returns a segment of the time 0 with four blocks of 100 bytes.
    fn segment(stage_nanos: u64, kept_until_unix_nano: Option<u64>) -> IndexSegment {
        let (serials, totals) =
            (Ranges::of(1..5), Totals { blocks: 4, bytes: 400, ..Default::default() });
        IndexSegment {
            stage_nanos,
            kept_until_unix_nano,
            serials,
            totals,
            ..IndexSegment::default()
        }
    }

    /// Returns the stage, the number of rules and the number of blocks of the next downsampling job.
    fn due(
        segment: IndexSegment,
        settings: &CompactionSettings,
        now: u64,
    ) -> Option<(u64, usize, usize)> {
        let manifest = &Manifest { segments: vec![Arc::new(segment)], ..Manifest::empty() };
        let (none, now_unix_nano) = (&Ranges::default(), now);
        let aging =
            Aging { manifest, settings, now_unix_nano, ending: none, released: none, stale: none };
        aging.downsamplings().first().map(|it| (it.stage_nanos, it.rules.len(), it.blocks))
    }

    #[test]
    fn a_segment_is_downsampled_once_at_each_age() {
        let at = |stage, now| due(segment(stage, None), &settings(0), now);
        assert_eq!((at(0, 3 * DAY), at(0, 3 * DAY + 1)), (None, Some((3 * DAY, 2, 4))));
        assert_eq!((at(3 * DAY, 7 * DAY), at(7 * DAY, 29 * DAY)), (None, None));
        assert_eq!([at(0, 8 * DAY), at(3 * DAY, 8 * DAY)], [Some((7 * DAY, 1, 4)); 2]);
        assert_eq!(at(7 * DAY, 31 * DAY), None, "it expires");
    }

    /// Returns the stage and the number of blocks of each job that is due if block 2 has hidden rows.
    fn rewrites(manifest: &Manifest, now_unix_nano: u64) -> Vec<(u64, usize)> {
        let (settings, ending, stale) = (&settings(0), &Ranges::default(), &Ranges::of([2]));
        let aging = Aging { manifest, settings, now_unix_nano, ending, released: ending, stale };
        aging.downsamplings().iter().map(|it| (it.stage_nanos, it.blocks)).collect()
    }

    #[test]
    fn hidden_rows_are_dropped_also_from_a_block_that_waits_to_expire() {
        let segments = vec![Arc::new(segment(7 * DAY, None))];
        let manifest = &Manifest { segments, ..Manifest::empty() };
        assert_eq!([29 * DAY, 31 * DAY].map(|now| rewrites(manifest, now)), [[(7 * DAY, 1)]; 2]);
    }

    #[test]
    fn hidden_rows_are_dropped_from_a_full_block_that_is_past_all_rules() {
        let hider = IndexSegment { hides: Ranges::of([2]), ..IndexSegment::default() };
        let segments = vec![Arc::new(segment(0, None)), Arc::new(hider)];
        let (manifest, settings) = (&Manifest { segments, ..Manifest::empty() }, &settings(0));
        let hiders = |now: u64| old_hiders(manifest, settings, now).1.len();
        assert_eq!([29 * DAY, 31 * DAY].map(hiders), [0, 1]);

        let now_unix_nano = 31 * DAY;
        let without_rules = CompactionSettings { keep: Vec::new(), ..settings.clone() };
        assert!(old_hiders(manifest, &without_rules, now_unix_nano).1.is_empty());
        assert_eq!(rewrites(manifest, now_unix_nano), [(3 * DAY, 4)]);
    }

    #[test]
    fn the_end_of_a_kept_trace_never_downsamples_a_segment_within_its_retention() {
        let ended = |stage| segment(stage, Some(4 * DAY));
        assert_eq!(due(ended(3 * DAY), &settings(0), 4 * DAY), None);
        assert_eq!(due(ended(3 * DAY), &settings(0), 5 * DAY), Some((3 * DAY, 2, 4)));
        assert_eq!(due(ended(LAST_STAGE), &settings(0), 5 * DAY), Some((LAST_STAGE, 0, 4)));
        // These are the settings while the file with the tenant's rules is empty.
        let block_retention = TenantCompaction::ENDLESS_RETENTION;
        let unknown = CompactionSettings { block_retention, ..Default::default() };
        assert_eq!(due(ended(3 * DAY), &unknown, 5 * DAY), None);
    }

    #[test]
    fn max_bytes_downsamples_as_few_blocks_early_as_could_be_enough() {
        let with = |max_bytes| due(segment(0, None), &settings(max_bytes), 0).map(|it| it.2);
        assert_eq!([400, 399, 299, 1].map(with), [None, Some(1), Some(2), Some(4)]);
        assert_eq!(due(segment(3 * DAY, None), &settings(1), 0), None);
    }

    #[test]
    fn max_bytes_takes_the_newest_hours_last() {
        let arrived = |stage, at| IndexSegment {
            first_arrival_unix_nano: at,
            last_arrival_unix_nano: at,
            ..segment(stage, None)
        };
        let deleted = |downsampled_at, max_bytes, now| {
            let downsampled = Arc::new(arrived(3 * DAY, downsampled_at));
            let segments = vec![downsampled.clone(), downsampled, Arc::new(arrived(0, DAY))];
            bytes_to_delete(&Manifest { segments, ..Manifest::empty() }, &settings(max_bytes), now)
        };
        assert_eq!(deleted(0, 1_100, 2 * DAY), 0, "yesterday is downsampled first");
        assert_eq!([1_200, 1_100, 100].map(|it| deleted(0, it, DAY)), [0, 100, 800]);
        assert_eq!([800, 799].map(|it| deleted(DAY, it, DAY)), [400, 0], "all is new");
    }
}
