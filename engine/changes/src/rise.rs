//! Finds the periods in which a size is larger than usual: a duration, a wait, a number of calls.
//!
//! Means and percentiles miss a change in a small part of the calls. So for each limit of 2, 4, 8, …
//! times the usual size, the share of the observations above it is scanned.

use std::ops::Range;

use crate::{
    scan::{self, Cell, Episode, Rule},
    statistics::{median, quantile},
};

/// Shorter slowdowns are pauses, such as those of a garbage collector. Services also send their
/// spans some seconds apart, so that the newest traces are incomplete.
pub(crate) const SECONDS_MIN: f64 = 15.0;

/// The share above a limit must grow by this factor. A tail that is always there grows less.
pub(crate) const SHARE_FACTOR: f64 = 5.0;

/// The hits are compared with this percentile outside, or with a higher one if they are few. Under
/// load, calls move within their usual range; a fault lifts them out of it.
const PERCENTILE_MIN: f64 = 0.95;

/// Load alone doubles and triples sizes. A rise by this factor is large.
pub(crate) const LARGE_FACTOR: f64 = 4.0;

/// Waves of load are small and pass by themselves. So a rise needs this many times the score if it
/// is not large, and again if it has ended.
const DOUBT: f64 = 3.0;

/// Fewer observations do not show the usual range: their 95th percentile is their maximum.
const BASELINE_MIN: usize = 20;

/// A request that loses this many seconds is slow by any baseline.
const OBVIOUS_SECONDS: f64 = 0.25;

/// The limits are the powers of two up to this exponent.
const DOUBLINGS_MAX: i32 = 16;

pub(crate) struct Rise {
    pub(crate) episode: Episode,
    /// The observations of the episode that are above the limit.
    pub(crate) hits: Vec<usize>,
    /// The observations outside of all episodes.
    pub(crate) outside: Vec<usize>,
    /// The median of the hits, divided by the same percentile outside. It is at least 2.
    pub(crate) factor: f64,
}

impl Rise {
    fn is_sure(&self, peers: usize, len: usize) -> bool {
        let doubts =
            i32::from(self.episode.cells.end < len) + i32::from(self.factor < LARGE_FACTOR);
        self.episode.score >= DOUBT.powi(doubts) * scan::score_min(peers)
    }
    /// Returns the observations with which the hits are compared.
    pub(crate) fn others(&self) -> impl Iterator<Item = usize> {
        let spared = self.episode.cells.clone().filter(|at| self.hits.binary_search(at).is_err());
        spared.chain(self.outside.iter().copied())
    }
}

/// Returns whether `baseline` observations are enough to call a loss of `added_seconds` a fault. The
/// first requests to a new service are often tests that do less work than real ones.
pub(crate) fn has_baseline(baseline: usize, added_seconds: f64) -> bool {
    baseline >= BASELINE_MIN || added_seconds >= OBVIOUS_SECONDS
}

/// Returns the rises of observations that are in the order of time. Of rises that overlap, it
/// returns the clearest one that `matters`. Times vary with the load, but numbers of calls do not.
///
/// `ratios` are the sizes divided by the usual size. `describe` returns the cell of an observation,
/// whose tally is ignored. Most healthy series are ruled out without calling it.
pub(crate) fn rises(
    ratios: &[f64],
    describe: impl Fn(usize) -> Cell,
    peers: usize,
    complete_until: f64,
    varies_with_load: bool,
    matters: impl Fn(&Rise) -> bool,
) -> Vec<Rise> {
    let rule = Rule {
        peers,
        factor: SHARE_FACTOR,
        seconds_min: SECONDS_MIN,
        from_start: true,
        complete_until,
    };
    let mut found = Vec::new();
    let mut above_last = usize::MAX;
    let mut cells: Vec<Cell> = Vec::new();
    let mut is_described = false;
    for limit in (1..=DOUBLINGS_MAX).map(|doublings| 2_f64.powi(doublings)) {
        let above = ratios.iter().filter(|&&ratio| ratio >= limit).count();
        if (above as f64) < scan::HITS_MIN {
            break;
        }
        if std::mem::replace(&mut above_last, above) == above {
            continue;
        }
        cells.resize(ratios.len(), Cell::one(0.0, false));
        for (cell, &ratio) in cells.iter_mut().zip(ratios) {
            cell.tally.hits = f64::from(u8::from(ratio >= limit));
        }
        if !is_described {
            if !scan::may_have_episodes(&cells, rule) {
                continue;
            }
            for (at, cell) in cells.iter_mut().enumerate() {
                *cell = Cell { tally: cell.tally, ..describe(at) };
            }
            is_described = true;
        }
        let episodes = scan::episodes(&cells, rule);
        for episode in &episodes {
            let hits: Vec<_> = episode.cells.clone().filter(|&at| ratios[at] >= limit).collect();
            let outside = outside(ratios.len(), &episodes);
            let times = |percentile: f64| {
                median(hits.iter().map(|&at| ratios[at]))
                    / quantile(outside.iter().map(|&at| ratios[at]), percentile).max(1.0)
            };
            let percentile = 1.0 - episode.inside.share() / 2.0;
            let factor = times(percentile);
            if times(percentile.max(PERCENTILE_MIN)) >= 2.0 {
                found.push(Rise { episode: episode.clone(), hits, outside, factor });
            }
        }
    }
    found.retain(|rise| (!varies_with_load || rise.is_sure(peers, ratios.len())) && matters(rise));
    found.sort_by(|a, b| b.episode.score.total_cmp(&a.episode.score));
    let mut rises: Vec<Rise> = Vec::new();
    for rise in found {
        let overlaps = |other: &Rise| overlap(&other.episode.cells, &rise.episode.cells);
        match (rises.iter().position(overlaps), rises.iter().rposition(overlaps)) {
            (None, _) => rises.push(rise),
            (Some(at), last) if last == Some(at) && extends(&rise.episode, &rises[at].episode) => {
                rises[at] = rise
            }
            _ => {}
        }
    }
    rises
}

/// A size that keeps growing passes the lower limits first. Returns whether `longer` shows such an
/// earlier start, and divides the observations as cleanly as `clearest` does.
fn extends(longer: &Episode, clearest: &Episode) -> bool {
    longer.cells.start < clearest.cells.start
        && longer.cells.end >= clearest.cells.end
        && longer.inside.share() >= clearest.inside.share() - 0.05
        && longer.outside.share() <= clearest.outside.share() + 0.01
}

/// Returns the places below `len` that no episode has.
pub(crate) fn outside(len: usize, episodes: &[Episode]) -> Vec<usize> {
    (0..len).filter(|at| !episodes.iter().any(|episode| episode.cells.contains(at))).collect()
}

fn overlap(a: &Range<usize>, b: &Range<usize>) -> bool {
    a.start < b.end && b.start < a.end
}
