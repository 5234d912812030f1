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

use skein_base::{
    error::{Error, Result},
    time::Window,
};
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
        let tenant = self.sources.tenant();
        let of_all = format!("{tenant} step {} of {}", number % STEP_ENTRIES, self.sort_of(steps));
        let similar = steps.len.next_multiple_of(SIMILAR_STEPS);
        StepSlot {
            of_similar: format!("{of_all} folded {similar} {is_folding}"),
            of_all,
            version: self.version(number * length..(number + 1) * length + 1, spans),
        }
    }

    /// Returns the part of a name that says which reads share the entry.
    fn sort_of(&self, steps: Steps) -> String {
        // Include the day, so that yesterday's counts do not overwrite the entry of the current window.
        let days_before =
            self.window.start_seconds.saturating_sub(steps.start_seconds) / DAY_SECONDS;
        format!("{}s {days_before}d", steps.step_seconds)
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

    /// Returns the numbers of indexed spans in the first of `steps`, as far as a scan of the same `index`
    /// has found them. `index` is a [`digest_of_index`].
    pub(super) fn indexed_totals(&self, steps: Steps, index: u64) -> Vec<u64> {
        let entry = self.get(&self.totals_name(steps), self.totals_version(index));
        let entry = entry.unwrap_or_default();
        let Some((start, totals)) = entry.split_first_chunk::<4>() else { return Vec::new() };
        let seconds = steps.start_seconds.checked_sub(u32::from_le_bytes(*start));
        let Some(seconds) = seconds.filter(|it| it.is_multiple_of(steps.step_seconds)) else {
            return Vec::new();
        };
        let totals = totals.as_chunks::<8>().0.iter().map(|&total| u64::from_le_bytes(total));
        totals.skip((seconds / steps.step_seconds) as usize).take(steps.len).collect()
    }

    pub(super) fn put_indexed_totals(&self, steps: Steps, index: u64, totals: &[u64]) {
        let mut entry = steps.start_seconds.to_le_bytes().to_vec();
        entry.extend(totals.iter().flat_map(|total| total.to_le_bytes()));
        self.put(&self.totals_name(steps), self.totals_version(index), &entry);
    }

    fn totals_version(&self, index: u64) -> Version {
        version_of((), (index, self.erasures))
    }

    fn totals_name(&self, steps: Steps) -> String {
        format!("{} totals of {}", self.sources.tenant(), self.sort_of(steps))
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

/// Returns a digest that changes with the indexed spans of `set`. Errors: `Internal`.
pub(super) fn digest_of_index(set: &SourceSet) -> Result<u64> {
    // The entry of a segment in the manifest can change under the same id.
    let segments = serde_json::to_vec(&set.indexed().map(|part| part.all_segments()))
        .map_err(|error| Error::internal("encoding index segments").with_source(error))?;
    // These decide which counts the rollup tables return.
    let accounting = set
        .indexed()
        .map(|part| (&part.unaccounted, &part.intact_origins, part.expired_until_unix_nano));
    Ok(digest((segments, accounting)))
}

pub(super) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
