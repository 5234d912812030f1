//! Decides whether the answer of an earlier search for incidents serves a later one.
//!
//! An answer is a function of its window and its sources, so it is reused while both stay the same.
//! Spans that arrive for a much later time are not among these sources.

use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    time::Window,
};
use skein_catalog::ranges::Ranges;
use skein_changes::Changes;
use skein_source::{outline::times_of, set::SourceSet};

use super::{
    Analysis,
    cache::{AnalysisCache, digest},
    times_of_changes,
};

/// An answer in the cache.
#[derive(Serialize, Deserialize)]
struct KeptAnswer {
    changes: Changes,
    /// The digest of its sources. None if it has also read older ones.
    sources: Option<u64>,
}

/// The place of one window's answer in the cache.
pub(super) struct AnswerSlot<'a> {
    cache: AnalysisCache<'a>,
    window: Window,
    /// The digest of the sources that the window has now.
    sources: u64,
}

impl<'a> AnswerSlot<'a> {
    /// Returns None if the cache is disabled. Errors: those of opening the sources.
    pub(super) async fn of(analysis: &'a Analysis, window: Window) -> Result<Option<Self>> {
        let Some(cache) = AnalysisCache::of(&analysis.sources, window) else { return Ok(None) };
        let sources = digest_of_sources(&analysis.sources, times_of_changes(window)[0]).await?;
        Ok(Some(Self { cache, window, sources }))
    }

    /// Returns the kept answer if it serves the window.
    pub(super) fn get(&self) -> Option<Changes> {
        let kept: KeptAnswer = serde_json::from_slice(&self.cache.answer()?).ok()?;
        let window = Window { start_seconds: kept.changes.start, end_seconds: kept.changes.end };
        (window == self.window && kept.sources == Some(self.sources)).then_some(kept.changes)
    }

    /// Keeps the answer for the window.
    pub(super) fn put(&self, changes: &Changes, has_older_sources: bool) {
        let sources = (!has_older_sources).then_some(self.sources);
        if let Ok(encoded) = serde_json::to_vec(&KeptAnswer { changes: changes.clone(), sources }) {
            self.cache.put_answer(&encoded);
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
            live.push((name.id, &name.at, times));
        }
    }
    let within = split.within(&Ranges::from_iter([Ranges::seconds_of(reach)]), None);
    let traces: Vec<_> = within.iter().map(|&it| (split.ids()[it], split.spans(it))).collect();
    // The entry of a segment in the manifest can change under the same id.
    let segments = serde_json::to_vec(&set.indexed().map(|part| part.all_segments()))
        .map_err(|error| Error::internal("encoding index segments").with_source(error))?;
    Ok(digest((live, &plan.blocks, segments, traces)))
}
