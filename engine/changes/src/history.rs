//! The baseline from before the window: span counts of the preceding hours, and of the same time
//! yesterday and last week. It reads no traces.

use std::ops::Range;

use skein_base::{
    error::{ErrorKind, Result},
    time::Window,
};

use crate::{
    answers::Operation,
    counts::{Candidate, Counts},
    find::{Detail, Finding},
    forest::Forest,
    old_faults::{DAY_SECONDS, LOOKBACK_SECONDS_MAX, Recent, SHARE_MIN, WEEK_SECONDS},
    rise::SHARE_FACTOR,
    source::{Source, Steps},
    statistics::median,
};

/// How far before the window the start of a fault is always searched.
const LOOKBACK_SECONDS: u32 = 6 * 3600;

const SEASONS_SECONDS: [u32; 2] = [DAY_SECONDS, WEEK_SECONDS];

/// A step of the history is this many steps of the window.
const COARSENESS: u32 = 5;

/// The usual traffic is the median of this many steps before the window. Earlier ones belong to
/// another time of day.
const TRAFFIC_STEPS: usize = 24;

/// A fault that began in this first part of the lookback, or before it, is an *old* one.
const OLDEST_SECONDS: u32 = 3600;

/// The lookback for old faults has at most this many steps.
const OLD_STEPS: u32 = 96;

/// Shorter steps would read the rollups of minutes instead of those of hours.
const OLD_STEP_SECONDS_MIN: u32 = 3600;

/// Returns the times that [`changes`](crate::changes) usually reads for `window`: the window with
/// the hours before it, and the same time yesterday and last week.
pub fn windows_read(window: Window) -> [Window; 3] {
    let [yesterday, last_week] = SEASONS_SECONDS.map(|seconds| earlier(window, seconds));
    let start_seconds = window.start_seconds.saturating_sub(LOOKBACK_SECONDS);
    [Window { start_seconds, ..window }, yesterday, last_week]
}

/// Returns the time in which [`changes`](crate::changes) searches for the start of an old fault.
pub fn longest_window_read(window: Window) -> Window {
    Window { start_seconds: window.start_seconds.saturating_sub(LOOKBACK_SECONDS_MAX), ..window }
}

/// A fault that starts before this time leaves the usual lookback too little healthy time.
pub(crate) fn old_until(window: Window) -> u32 {
    window.start_seconds.saturating_sub(LOOKBACK_SECONDS - OLDEST_SECONDS)
}

fn earlier(window: Window, seconds: u32) -> Window {
    Window {
        start_seconds: window.start_seconds.saturating_sub(seconds),
        end_seconds: window.end_seconds.saturating_sub(seconds),
    }
}

/// A fault that starts before this time leaves the window too little healthy time.
pub(crate) fn baseline_end(window: Window) -> u32 {
    window.start_seconds + window.end_seconds.saturating_sub(window.start_seconds) / 5
}

/// A weak fault that starts before this time may need more healthy time than the window has.
fn weak_baseline_end(window: Window) -> u32 {
    window.start_seconds + window.end_seconds.saturating_sub(window.start_seconds) / 2
}

pub(crate) struct History {
    window: Window,
    /// The counts of the preceding hours and of the window.
    counts: Counts,
    /// The steps before the window, from the first to the last one with spans.
    past: Range<usize>,
    /// The operations that got worse before the window, and had not recovered by its start.
    suspects: Vec<Candidate>,
    /// The operations that began to fail between [`baseline_end`] and [`weak_baseline_end`].
    late_suspects: Vec<Candidate>,
    /// The counts of earlier days, each with its distance in seconds.
    seasons: Vec<(u32, Counts)>,
    /// Whether a read has hit a query limit.
    pub(crate) is_partial: bool,
}

/// Returns None if a read of history has hit a query limit. The window itself is still analysed.
pub(crate) fn within_limits<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error.kind() == ErrorKind::Exhausted => Ok(None),
        read => read.map(Some),
    }
}

impl History {
    /// `present` has the counts of `window`. Errors: those of the source.
    pub(crate) async fn read(
        source: &dyn Source,
        window: Window,
        present: &Counts,
    ) -> Result<Self> {
        let step_seconds = present.steps.step_seconds * COARSENESS;
        let steps = steps_before(source, window, present, LOOKBACK_SECONDS, step_seconds);
        let counts = within_limits(Counts::in_steps(source, steps).await)?;
        let is_partial = counts.is_none();
        let mut counts = counts.unwrap_or_else(|| Counts::empty(steps));
        let (past, mut suspects, mut late_suspects) = (counts.filled(), Vec::new(), Vec::new());
        if !past.is_empty() {
            counts.append(present);
            (suspects, late_suspects) =
                counts.coarse_candidates().into_iter().partition(|it| is_suspect(it, window));
            late_suspects.retain(|it| is_late_suspect(it, window));
        }
        let seasons = Vec::new();
        let mut history =
            Self { window, counts, past, suspects, late_suspects, seasons, is_partial };
        if history.has_slow_suspects() {
            history.read_seasons(source).await?;
        }
        Ok(history)
    }

    fn has_slow_suspects(&self) -> bool {
        self.suspects.iter().any(|suspect| suspect.slow_nanos.is_some())
    }

    /// Reads the counts of yesterday and last week, once. Errors: those of the source.
    pub(crate) async fn read_seasons(&mut self, source: &dyn Source) -> Result<()> {
        for seconds in SEASONS_SECONDS {
            self.read_season(source, seconds).await?;
        }
        Ok(())
    }

    async fn read_season(&mut self, source: &dyn Source, seconds: u32) -> Result<()> {
        let then = earlier(self.window, seconds);
        if self.seasons.iter().all(|it| it.0 != seconds)
            && then.end_seconds < self.window.start_seconds
            && source.complete_since(then) <= then.start_seconds
        {
            match within_limits(Counts::read(source, then).await)? {
                Some(counts) => self.seasons.push((seconds, counts)),
                None => self.is_partial = true,
            }
        }
        Ok(())
    }

    /// Returns a window with healthy time before the faults that began too early, if there are any,
    /// and the time before which they began. If the window alone shows no ongoing errors, weak ones
    /// of its first half count too.
    pub(crate) fn wider_window(&self, shows_errors: bool) -> Option<(Window, u32)> {
        let late = if shows_errors { &[][..] } else { &self.late_suspects[..] };
        let until = if late.is_empty() { baseline_end } else { weak_baseline_end }(self.window);
        Some((self.window_before(self.suspects.iter().chain(late), &self.counts)?, until))
    }

    /// Returns a window with healthy time before the old faults, if there are any. Errors: those of
    /// the source.
    pub(crate) async fn widest_window(
        &mut self,
        source: &dyn Source,
        present: &Counts,
    ) -> Result<Option<Window>> {
        let (window, until) = (self.window, f64::from(old_until(self.window)));
        let oldest = self.past.clone().take_while(|&it| self.counts.steps.time(it) < until).count();
        if oldest == 0 {
            return Ok(None);
        }
        let oldest = 0..self.past.start + oldest;
        let has_errors =
            Recent { present, history: &self.counts, oldest: oldest.clone() }.has_errors();
        self.read_season(source, DAY_SECONDS).await?;
        if has_errors {
            self.read_season(source, WEEK_SECONDS).await?;
        }
        let [yesterday, last_week] = SEASONS_SECONDS
            .map(|seconds| self.seasons.iter().find(|it| it.0 == seconds).map(|it| &it.1));
        let recent = Recent { present, history: &self.counts, oldest };
        let Some(seconds) = recent.lookback_seconds(yesterday, last_week) else { return Ok(None) };

        if within_limits(source.open_older().await)?.is_none() {
            self.is_partial = true;
            return Ok(None);
        }
        let step_seconds = (seconds / OLD_STEPS)
            .max(OLD_STEP_SECONDS_MIN)
            .next_multiple_of(present.steps.step_seconds);
        let steps = steps_before(source, window, present, seconds, step_seconds);
        let Some(mut counts) = within_limits(Counts::in_steps(source, steps).await)? else {
            self.is_partial = true;
            return Ok(None);
        };
        counts.append(present);
        let mut suspects = counts.candidates();
        suspects.retain(|it| {
            is_suspect(it, window) && it.episode.period.earliest < until && it.shows_in(present)
        });
        if suspects.iter().any(|it| it.slow_nanos.is_some()) {
            self.read_seasons(source).await?;
        }
        Ok(self.window_before(&suspects, &counts))
    }

    fn window_before<'a>(
        &self,
        suspects: impl IntoIterator<Item = &'a Candidate>,
        counts: &Counts,
    ) -> Option<Window> {
        let unusual = suspects.into_iter().filter(|suspect| !self.is_daily_load(suspect));
        let start = unusual.map(|it| it.episode.period.earliest).min_by(f64::total_cmp)?;
        // A fault that grows began before it showed in the counts.
        let from = start - 2.0 * (f64::from(self.window.end_seconds) - start);
        let start_seconds = from.max(counts.steps.time(counts.filled().start)) as u32;
        (start_seconds < self.window.start_seconds)
            .then_some(Window { start_seconds, ..self.window })
    }

    /// Returns whether an operation was about as slow at this time on an earlier day.
    fn is_daily_load(&self, suspect: &Candidate) -> bool {
        suspect.slow_nanos.is_some() && self.seasons.iter().any(|it| suspect.shows_in(&it.1))
    }

    /// Returns whether a change of traffic or calls only restores the level before the window.
    pub(crate) fn is_return_to_normal(
        &self,
        finding: &Finding,
        forest: &Forest<'_>,
        present: &Counts,
    ) -> bool {
        let Some(subject) = subject(finding, forest).filter(|_| !self.past.is_empty()) else {
            return false;
        };
        let steps = self.counts.steps;
        let rates = (self.past.clone().rev().take(TRAFFIC_STEPS))
            .map(|step| self.counts.rate(&subject, &(steps.time(step)..steps.time(step + 1))));
        !self.counts.lacks_name_of(&subject)
            && is_expected(median(rates), finding, &subject, present)
    }

    /// Returns whether traffic or calls had the same level at this time on an earlier day.
    pub(crate) fn recurs(&self, finding: &Finding, forest: &Forest<'_>, present: &Counts) -> bool {
        let Some(subject) = subject(finding, forest) else { return false };
        self.seasons.iter().any(|(seconds, then)| {
            let seconds = f64::from(*seconds);
            let times = finding.period.start - seconds..finding.period.last - seconds;
            then.operations.keys().any(|it| it.service == subject.service)
                && !then.lacks_name_of(&subject)
                && is_expected(then.rate(&subject, &times), finding, &subject, present)
        })
    }
}

/// Returns the steps of up to `seconds` before the window that have not been downsampled.
fn steps_before(
    source: &dyn Source,
    window: Window,
    present: &Counts,
    seconds: u32,
    step_seconds: u32,
) -> Steps {
    let reach = Window { start_seconds: window.start_seconds.saturating_sub(seconds), ..window };
    let last = present.steps.start_seconds / step_seconds;
    let since = source.complete_since(reach).div_ceil(step_seconds);
    let first = since.max(last.saturating_sub(seconds / step_seconds)).min(last);
    let len = if present.operations.is_empty() { 0 } else { (last - first) as usize };
    Steps { start_seconds: first * step_seconds, step_seconds, len }
}

fn is_suspect(candidate: &Candidate, window: Window) -> bool {
    let episode = &candidate.episode;
    let is_large = episode.inside.share() >= SHARE_MIN.max(SHARE_FACTOR * episode.outside.share());
    episode.period.earliest < f64::from(baseline_end(window))
        && episode.period.end.is_none_or(|end| end > f64::from(window.start_seconds))
        && (candidate.slow_nanos.is_none() || is_large)
}

fn is_late_suspect(candidate: &Candidate, window: Window) -> bool {
    let period = &candidate.episode.period;
    candidate.slow_nanos.is_none()
        && period.end.is_none()
        && period.earliest < f64::from(weak_baseline_end(window))
}

/// Returns the spans whose rate a finding is about. History never excuses a service that is silent
/// while it is being called.
fn subject(finding: &Finding, forest: &Forest<'_>) -> Option<Operation> {
    let has_callers = || finding.hits.iter().any(|&node| forest.nodes[node].parent.is_some());
    match finding.detail {
        Detail::Silence { is_called: true } if has_callers() => None,
        Detail::Silence { .. } | Detail::Traffic => Some(finding.origin.clone()),
        Detail::MissingCalls { call } => Some(forest.operation(call)),
        _ => None,
    }
}

/// Returns whether the rate during a finding is closer to `usual` than the rate before it was.
fn is_expected(usual: f64, finding: &Finding, subject: &Operation, present: &Counts) -> bool {
    let period = &finding.period;
    let before = present.rate(subject, &(present.steps.time(0)..period.start));
    let during = present.rate(subject, &(period.start..period.last));
    (during - usual).abs() < (before - usual).abs()
}
