//! Decides whether the answer of an earlier search for incidents serves a later one.
//!
//! An answer is a function of its window and its sources, so it is reused while both stay the same.
//! Spans that arrive for a much later time are not among these sources.

use skein_base::{error::Result, time::Window};
use skein_catalog::ranges::Ranges;
use skein_changes::Changes;
use skein_source::{outline::times_of, set::SourceSet};

use super::{
    Analysis,
    cache::{AnalysisCache, digest, digest_of_index},
    times_of_changes,
};

/// The place of one window's answer in the cache.
pub(super) struct AnswerSlot<'a> {
    cache: AnalysisCache<'a>,
    /// The digest of the sources that the window has now.
    sources: u64,
}

impl<'a> AnswerSlot<'a> {
    /// Returns None if the cache is disabled. Errors: those of opening the sources.
    pub(super) async fn of(analysis: &'a Analysis, window: Window) -> Result<Option<Self>> {
        let Some(cache) = AnalysisCache::of(&analysis.sources, window) else { return Ok(None) };
        let sources = digest_of_sources(&analysis.sources, times_of_changes(window)[0]).await?;
        Ok(Some(Self { cache, sources }))
    }

    /// Returns the answer for the same window and sources.
    pub(super) fn get(&self) -> Option<Changes> {
        serde_json::from_slice(&self.cache.answer(self.sources)?).ok()
    }

    /// Keeps an answer, which must depend on nothing but the window and the sources.
    pub(super) fn put(&self, changes: &Changes) {
        if let Ok(encoded) = serde_json::to_vec(changes) {
            self.cache.put_answer(self.sources, &encoded);
        }
    }
}

/// Returns a digest that changes with any span of `set` up to the end of `reach`, and with any later
/// part of the traces in `reach`. Errors: those of opening the sources.
async fn digest_of_sources(set: &SourceSet, reach: Window) -> Result<u64> {
    let sources = set.sources().await?;
    let split = set.split_traces().await?;
    let plan = set.plan();

    // Planning has chosen the blocks by their times, but it takes all head blocks.
    let mut live = Vec::new();
    for (name, source) in plan.live.iter().zip(sources) {
        let times = times_of(std::slice::from_ref(source));
        if times.is_some_and(|(start, _)| start <= reach.end_unix_nano()) {
            live.push((name.id, &name.at));
        }
    }

    // A log record changes a part without adding a span, so the version of its source counts too.
    let mut parts = Vec::new();
    for trace in split.within(&Ranges::from_iter([Ranges::seconds_of(reach)]), None) {
        parts.extend(split.places(trace).map(|(source, rows)| (source.id, source.version, rows)));
    }

    Ok(digest((live, &plan.blocks, parts, digest_of_index(set)?)))
}
