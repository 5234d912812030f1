//! Stores the results of an incident rule in the series cache for its next evaluation. Other analyses rarely
//! repeat, so they use none of it.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

use skein_base::time::Window;
use skein_changes::Steps;
use skein_series::cache::PartialCache;
use skein_source::set::SourceSet;
use skein_spans::BlockId;

use super::Analysis;

/// A window has a multiple of this many slots, so it keeps them while downsampling shortens it.
const SLOTS_MIN: usize = 16;

/// The entries of one tenant.
pub(super) struct RuleCache<'a> {
    cache: &'a PartialCache,
    sources: &'a SourceSet,
}

/// The place of the counts of one step.
pub(super) struct StepSlot {
    name: String,
    /// A digest of all that the counts depend on.
    version: [u8; 8],
}

impl<'a> RuleCache<'a> {
    /// Returns None unless a rule has started `analysis`, and the cache is enabled.
    pub(super) fn of(analysis: &'a Analysis) -> Option<Self> {
        let sources = &*analysis.sources;
        let cache = sources.resolver().result_cache()?.downcast_ref::<PartialCache>()?;
        (analysis.is_of_rule && cache.is_enabled()).then_some(Self { cache, sources })
    }

    /// Returns the slot of a step that has `spans` now.
    ///
    /// Flushes and compaction only move spans, so a step is unchanged if it has as many as before. Masks
    /// and downsampling may keep that number, and are therefore part of the version.
    pub(super) fn slot(&self, steps: Steps, step: usize, spans: u64) -> StepSlot {
        let length = u64::from(steps.step_seconds);
        let number = u64::from(steps.start_seconds) / length + step as u64;
        let seconds = number * length..(number + 1) * length + 1;
        let (downsampled, mut version) =
            (self.sources.last_downsampled_second(&seconds), DefaultHasher::new());
        // A mask may hide its traces only between two evaluations, but segments name it until it has
        // emptied the cache.
        let segments = self.sources.indexed().into_iter().flat_map(|part| &part.segments);
        let mut deletions: BTreeSet<&BlockId> = self.sources.deletions().iter().collect();
        let hiding = deletions.len();
        deletions.extend(segments.flat_map(|segment| &segment.purged_of));
        (seconds, spans, downsampled, deletions, hiding).hash(&mut version);
        // A new step replaces one that has left the window.
        let slots = steps.len.next_multiple_of(SLOTS_MIN) as u64;
        let name = format!("{} step {} of {slots}", self.sources.tenant(), number % slots);
        StepSlot { name, version: version.finish().to_le_bytes() }
    }

    /// Returns the encoded counts of a step, unless it has changed.
    pub(super) fn counts(&self, slot: &StepSlot) -> Option<Vec<u8>> {
        let entry = self.cache.baseline(&slot.name)?;
        entry.strip_prefix(slot.version.as_slice()).map(<[u8]>::to_vec)
    }

    pub(super) fn put_counts(&self, slot: &StepSlot, counts: &[u8]) {
        self.cache.put_baseline(&slot.name, [slot.version.as_slice(), counts].concat().into());
    }

    /// Returns true if the last analysis of a window of about this length is known to have found no change.
    pub(super) fn was_quiet(&self, window: Window) -> bool {
        self.cache.baseline(&self.outcome_name(window)).is_some_and(|it| it.contains(&0))
    }

    pub(super) fn put_outcome(&self, window: Window, has_changes: bool) {
        self.cache.put_baseline(&self.outcome_name(window), vec![u8::from(has_changes)].into());
    }

    fn outcome_name(&self, window: Window) -> String {
        let seconds = window.end_seconds.saturating_sub(window.start_seconds);
        format!("{} outcome {}", self.sources.tenant(), seconds.max(1).ilog2())
    }
}
