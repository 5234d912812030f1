//! Keeps what an analysis has computed for the next one of the same tenant, whether a page, a command
//! or a rule asks. The entries live in the series cache, which an erasure empties.
//!
//! Each entry begins with a *version*: a digest of its time, and one of all else that its content depends
//! on. An entry with another version is ignored, and then replaced.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
};

use skein_base::time::Window;
use skein_changes::Steps;
use skein_series::cache::PartialCache;
use skein_source::set::SourceSet;
use skein_spans::BlockId;

use crate::cached_groups::cache_of;

/// Steps of one length share this many entries, so a new step replaces one that no window needs.
const STEP_ENTRIES: u64 = 128;
/// Reads whose numbers of steps round up to the same multiple of this fold about the same services.
const SIMILAR_STEPS: usize = 16;
const DAY_SECONDS: u32 = 86_400;

type Version = [u8; 16];
/// The length of the part of a version that stands for the time.
const TIME_BYTES: usize = 8;

fn version_of(time: impl Hash, content: impl Hash) -> Version {
    ((u128::from(digest(time)) << 64) | u128::from(digest(content))).to_be_bytes()
}

/// The entries of one tenant, as the analysis of one window uses them.
pub(super) struct AnalysisCache<'a> {
    entries: &'a PartialCache,
    sources: &'a SourceSet,
    window: Window,
    /// A digest of the tenant's deletions and masks.
    erasures: u64,
}

/// The entries for the counts of one step.
pub(super) struct StepSlot {
    /// The entry for counts that have the names of all operations. They serve every read.
    of_all: String,
    /// The entry for counts with folded services. A longer read has more operations and folds more
    /// services, so its counts would lack names that a shorter one keeps. They serve only similar reads.
    of_similar: String,
    version: Version,
}

impl<'a> AnalysisCache<'a> {
    /// Returns None if the cache is disabled.
    pub(super) fn of(sources: &'a SourceSet, window: Window) -> Option<Self> {
        let entries = cache_of(sources)?;
        // A mask may hide its traces only between two analyses, but segments name it until it has
        // emptied the cache.
        let segments = sources.indexed().into_iter().flat_map(|part| &part.segments);
        let mut deletions: BTreeSet<&BlockId> = sources.deletions().iter().collect();
        let hiding = deletions.len();
        deletions.extend(segments.flat_map(|segment| &segment.purged_of));
        let erasures = digest((deletions, hiding));
        Some(Self { entries, sources, window, erasures })
    }

    fn get(&self, name: &str, version: Version) -> Option<Vec<u8>> {
        self.entries.baseline(name)?.strip_prefix(version.as_slice()).map(<[u8]>::to_vec)
    }

    fn put(&self, name: &str, version: Version, content: &[u8]) {
        self.entries.put_baseline(name, [version.as_slice(), content].concat().into());
    }

    /// Returns the version of something that was computed from `spans` spans in `seconds`.
    ///
    /// Flushes and compaction only move spans, so a time is unchanged if it has as many as before.
    /// Masks and downsampling may keep that number, and are therefore part of the version.
    fn version(&self, seconds: Range<u64>, spans: u64) -> Version {
        let downsampled = self.sources.last_downsampled_second(&seconds);
        version_of(seconds, (spans, downsampled, self.erasures))
    }

    /// Returns the slot of a step that has `spans` now. `is_folding` says that the read folds some
    /// services from its start.
    pub(super) fn slot(&self, steps: Steps, step: usize, spans: u64, is_folding: bool) -> StepSlot {
        let length = u64::from(steps.step_seconds);
        let number = u64::from(steps.start_seconds) / length + step as u64;
        // The same time yesterday must not displace the steps of the window.
        let days_before =
            self.window.start_seconds.saturating_sub(steps.start_seconds) / DAY_SECONDS;
        let tenant = self.sources.tenant();
        let of_all = format!("{tenant} step {} of {length}s {days_before}d", number % STEP_ENTRIES);
        let similar = steps.len.next_multiple_of(SIMILAR_STEPS);
        StepSlot {
            of_similar: format!("{of_all} folded {similar} {is_folding}"),
            of_all,
            version: self.version(number * length..(number + 1) * length + 1, spans),
        }
    }

    /// Returns the encoded counts of a step, unless it has changed.
    pub(super) fn counts(&self, slot: &StepSlot) -> Option<Vec<u8>> {
        self.get(&slot.of_all, slot.version).or_else(|| self.get(&slot.of_similar, slot.version))
    }

    /// Returns true if one of `steps` has an entry, which may be outdated. See [`slot`](Self::slot).
    pub(super) fn has_any_counts(&self, steps: Steps, is_folding: bool) -> bool {
        (0..steps.len).rev().any(|step| {
            let slot = self.slot(steps, step, 0, is_folding);
            [&slot.of_all, &slot.of_similar]
                .into_iter()
                .filter_map(|name| self.entries.baseline(name))
                .any(|entry| entry.starts_with(&slot.version[..TIME_BYTES]))
        })
    }

    pub(super) fn put_counts(&self, slot: &StepSlot, counts: &[u8], has_all_names: bool) {
        self.put(if has_all_names { &slot.of_all } else { &slot.of_similar }, slot.version, counts);
    }

    /// Returns the answer for the window, if it was computed from sources with the digest `sources`.
    pub(super) fn answer(&self, sources: u64) -> Option<Vec<u8>> {
        self.get(&self.answer_name(), self.answer_version(sources))
    }

    pub(super) fn put_answer(&self, sources: u64, answer: &[u8]) {
        self.put(&self.answer_name(), self.answer_version(sources), answer);
    }

    fn answer_version(&self, sources: u64) -> Version {
        let Window { start_seconds, end_seconds } = self.window;
        version_of((start_seconds, end_seconds), (sources, self.erasures))
    }

    /// The name has no time, so that the answers of a moving window replace each other.
    fn answer_name(&self) -> String {
        let seconds = self.window.end_seconds.saturating_sub(self.window.start_seconds);
        format!("{} answer {}", self.sources.tenant(), seconds / 60)
    }

    /// Returns true if the last analysis of a window of about this length is known to have found a change.
    pub(super) fn had_changes(&self) -> bool {
        self.get(&self.outcome_name(), Version::default()) == Some(vec![1])
    }

    pub(super) fn put_outcome(&self, has_changes: bool) {
        self.put(&self.outcome_name(), Version::default(), &[u8::from(has_changes)]);
    }

    fn outcome_name(&self) -> String {
        let seconds = self.window.end_seconds.saturating_sub(self.window.start_seconds);
        format!("{} outcome {}", self.sources.tenant(), seconds.max(1).ilog2())
    }
}

pub(super) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
