//! The numbers of spans per step of time, and the candidates for incidents that they show.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Range,
};

use skein_base::{error::Result, time::Window};

use crate::{
    answers::Operation,
    names::folded,
    scan::{self, Cell, Episode, OBSERVATIONS_MIN, Period, Rule, Tally},
    source::{CountSeries, Source, Steps},
    visits::EXPORT_SECONDS,
};

/// The window is cut into about this many steps.
const STEPS: u32 = 120;

pub(crate) const ALL_STEPS: Range<usize> = 0..usize::MAX;

/// The most candidates that are followed up.
const CANDIDATES_MAX: usize = 100;

/// The share of failing calls must grow by this factor.
pub(crate) const ERRORS_FACTOR: f64 = 2.0;

/// The share of slow calls must grow by this factor.
const SLOW_FACTOR: f64 = 3.0;

pub(crate) struct Counts {
    pub(crate) steps: Steps,
    pub(crate) operations: BTreeMap<Operation, OperationCounts>,
    /// The spans of all operations, per step.
    totals: Vec<f64>,
}

/// Numbers of spans per step.
pub(crate) struct OperationCounts {
    pub(crate) all: Vec<f64>,
    failed: Vec<f64>,
    /// By the upper bound of the duration.
    durations: BTreeMap<u64, Vec<f64>>,
}

impl OperationCounts {
    fn new(len: usize) -> Self {
        Self { all: vec![0.0; len], failed: vec![0.0; len], durations: BTreeMap::new() }
    }

    fn add(&mut self, series: CountSeries) {
        // Convert the vector in place, because a large tenant has tens of thousands of series.
        let mut counts: Vec<f64> = series.counts.into_iter().map(|count| count as f64).collect();
        counts.resize(self.all.len(), 0.0);
        add_each(&mut self.all, &counts);
        if series.failed {
            add_each(&mut self.failed, &counts);
        }
        match self.durations.entry(series.duration_nanos_max) {
            Entry::Occupied(bucket) => add_each(bucket.into_mut(), &counts),
            Entry::Vacant(bucket) => {
                bucket.insert(counts);
            }
        }
    }

    /// Returns the upper bound of the durations in each of `steps`.
    fn longest_seconds(&self, steps: &Range<usize>) -> Vec<f64> {
        let mut longest = vec![0.0; steps.len()];
        for (&nanos, counts) in &self.durations {
            let seconds = nanos as f64 / 1e9;
            for (longest, &count) in longest.iter_mut().zip(&counts[steps.clone()]) {
                *longest = if count > 0.0 { seconds } else { *longest };
            }
        }
        longest
    }

    /// Returns the upper bounds of the duration buckets.
    pub(crate) fn duration_bounds(&self) -> impl Iterator<Item = u64> {
        self.durations.keys().copied()
    }

    /// Counts the spans of `steps` that take longer than a bucket's upper bound, or without a bound
    /// those that have failed.
    pub(crate) fn tally(&self, slow_nanos: Option<u64>, steps: Range<usize>) -> Tally {
        let sum = |counts: &[f64]| counts.iter().take(steps.end).skip(steps.start).sum::<f64>();
        let hits: f64 = match slow_nanos {
            Some(nanos) => {
                self.durations.iter().filter(|it| *it.0 > nanos).map(|it| sum(it.1)).sum()
            }
            None => sum(&self.failed),
        };
        Tally { hits, all: sum(&self.all) }
    }
}

fn add_each(sums: &mut [f64], counts: &[f64]) {
    sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
}

/// An operation whose spans fail more often or take longer. It may be a caller of the origin.
pub(crate) struct Candidate {
    pub(crate) operation: Operation,
    /// The duration above which spans are hits. None if failed spans are.
    pub(crate) slow_nanos: Option<u64>,
    pub(crate) episode: Episode,
}

impl Candidate {
    /// Returns whether the operation is at least half as bad in other counts.
    pub(crate) fn shows_in(&self, counts: &Counts) -> bool {
        counts.operations.get(&self.operation).is_some_and(|it| {
            2.0 * it.tally(self.slow_nanos, ALL_STEPS).share() >= self.episode.inside.share()
        })
    }
}

impl Counts {
    pub(crate) async fn read(source: &dyn Source, window: Window) -> Result<Self> {
        let seconds = window.end_seconds.saturating_sub(window.start_seconds);
        let step_seconds = (seconds / (60 * STEPS) + 1) * 60;
        let start_seconds = window.start_seconds / step_seconds * step_seconds;
        let len = (window.end_seconds.saturating_sub(start_seconds) / step_seconds) as usize + 1;
        Self::in_steps(source, Steps { start_seconds, step_seconds, len }).await
    }

    pub(crate) fn empty(steps: Steps) -> Self {
        Self { steps, operations: BTreeMap::new(), totals: vec![0.0; steps.len] }
    }

    pub(crate) async fn in_steps(source: &dyn Source, steps: Steps) -> Result<Self> {
        let mut counts = Self::empty(steps);
        let mut found = source.counts(steps).await?.into_iter().peekable();
        while let Some(first) = found.next() {
            let service = first.service.clone();
            let name = first.name.clone();
            let operation = Operation { service: service.to_string(), operation: folded(&name) };
            let own = counts
                .operations
                .entry(operation)
                .or_insert_with(|| OperationCounts::new(steps.len));
            own.add(first);
            while let Some(series) = found.next_if(|it| it.service == service && it.name == name) {
                own.add(series);
            }
        }
        for own in counts.operations.values() {
            add_each(&mut counts.totals, &own.all);
        }
        Ok(counts)
    }

    /// Appends the counts of a later time, whose steps divide these steps.
    pub(crate) fn append(&mut self, later: &Self) {
        let steps = self.steps;
        let index = |step: usize| {
            ((later.steps.time(step) - steps.time(0)) / f64::from(steps.step_seconds)) as usize
        };
        let len = steps.len.max(index(later.steps.len) + 1);
        self.steps.len = len;
        for own in self.operations.values_mut() {
            for sums in own.durations.values_mut().chain([&mut own.all, &mut own.failed]) {
                sums.resize(len, 0.0);
            }
        }
        let places: Vec<usize> = (0..later.steps.len).map(index).collect();
        let add = |sums: &mut [f64], counts: &[f64]| {
            places.iter().zip(counts).for_each(|(&place, count)| sums[place] += count);
        };
        self.totals.resize(len, 0.0);
        add(&mut self.totals, &later.totals);
        for (operation, counts) in &later.operations {
            // Over a longer time, a service may have too many names to be counted by name.
            let whole = Operation { service: operation.service.clone(), operation: String::new() };
            let key = if self.lacks_name_of(operation) { whole } else { operation.clone() };
            let own = self.operations.entry(key).or_insert_with(|| OperationCounts::new(len));
            add(&mut own.all, &counts.all);
            add(&mut own.failed, &counts.failed);
            for (&nanos, counts) in &counts.durations {
                let sums = own.durations.entry(nanos).or_insert_with(|| vec![0.0; len]);
                add(sums, counts);
            }
        }
    }

    /// Returns whether an operation is counted only as a part of its service.
    pub(crate) fn lacks_name_of(&self, subject: &Operation) -> bool {
        let whole = Operation { service: subject.service.clone(), operation: String::new() };
        self.operations.contains_key(&whole) && !self.operations.contains_key(subject)
    }

    /// Returns the spans per second of an operation, or of a service if the operation is empty.
    pub(crate) fn rate(&self, subject: &Operation, times: &Range<f64>) -> f64 {
        let own = self.operations.keys().filter(|&it| {
            it == subject || (it.service == subject.service && subject.operation.is_empty())
        });
        own.map(|it| self.between(it, times)).sum::<f64>() / (times.end - times.start).max(1.0)
    }

    /// Returns the time and the share of failed spans of each step in which an operation has spans.
    pub(crate) fn error_shares(&self, operation: &Operation) -> Vec<(f64, f64)> {
        let Some(counts) = self.operations.get(operation) else { return Vec::new() };
        let filled = (0..self.steps.len).filter(|&at| counts.all[at] > 0.0);
        filled.map(|at| (self.steps.time(at), counts.failed[at] / counts.all[at])).collect()
    }

    pub(crate) fn spans(&self) -> f64 {
        self.totals.iter().sum()
    }

    /// Returns the steps from the first to the last that has spans.
    pub(crate) fn filled(&self) -> Range<usize> {
        let first = self.totals.iter().position(|&spans| spans > 0.0).unwrap_or(0);
        first..self.totals.iter().rposition(|&spans| spans > 0.0).map_or(0, |last| last + 1)
    }

    /// Returns the spans of an operation between two times, as if they were even within a step.
    pub(crate) fn between(&self, operation: &Operation, times: &Range<f64>) -> f64 {
        let counts = self.operations.get(operation).map_or(&[][..], |counts| &counts.all);
        let parts = counts.iter().enumerate().map(|(step, count)| {
            let from = self.steps.time(step).max(times.start);
            let seconds = self.steps.time(step + 1).min(times.end) - from;
            count * seconds.max(0.0) / f64::from(self.steps.step_seconds)
        });
        parts.sum()
    }

    /// Returns the candidates, the clearest first.
    pub(crate) fn candidates(&self) -> Vec<Candidate> {
        self.candidates_with_margin(0)
    }

    /// Returns the candidates of a history. A fault fills its first and last step only in part. Among few
    /// long steps, these two would count as dispersion and hide it.
    pub(crate) fn coarse_candidates(&self) -> Vec<Candidate> {
        self.candidates_with_margin(1)
    }

    fn candidates_with_margin(&self, margin: usize) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        // The number of spans in the last step shows how much of it has passed. A step is evidence of a
        // recovery once its first half is complete.
        let filled = self.filled();
        let last = filled.end.saturating_sub(1);
        let spans = |step: usize| self.totals.get(step).copied().unwrap_or(0.0);
        let passed = (spans(last) / spans(last.saturating_sub(1)).max(1.0)).min(1.0);
        let until = self.steps.time(last) + (passed - 0.5) * f64::from(self.steps.step_seconds)
            - EXPORT_SECONDS;
        for (operation, counts) in &self.operations {
            let all = &counts.all[filled.clone()];
            let total: f64 = all.iter().sum();
            if total < OBSERVATIONS_MIN {
                continue;
            }
            let candidate = |slow_nanos, episode| Candidate {
                operation: operation.clone(),
                slow_nanos,
                episode,
            };
            let longest = counts.longest_seconds(&filled);
            let episodes_of = |hits: &[f64], factor: f64| {
                let whole = Tally { hits: hits.iter().sum(), all: total };
                if !whole.may_have_rise(factor) {
                    return Vec::new();
                }
                self.episodes(&self.cells(filled.start, hits, all, &longest), factor, until, margin)
            };
            let errors = episodes_of(&counts.failed[filled.clone()], ERRORS_FACTOR);
            candidates.extend(errors.into_iter().map(|episode| candidate(None, episode)));

            let mut slow = all.to_vec();
            let mut slowdowns = Vec::new();
            for (&nanos_max, faster) in &counts.durations {
                let faster = &faster[filled.clone()];
                slow.iter_mut().zip(faster).for_each(|(slow, faster)| *slow -= faster);
                let episodes = episodes_of(&slow, SLOW_FACTOR);
                slowdowns.extend(episodes.into_iter().map(|it| candidate(Some(nanos_max), it)));
            }
            let clearest =
                |a: &Candidate, b: &Candidate| a.episode.score.total_cmp(&b.episode.score);
            candidates.extend(slowdowns.into_iter().max_by(clearest));
        }
        candidates.sort_by(|a, b| b.episode.score.total_cmp(&a.episode.score));
        candidates.truncate(CANDIDATES_MAX);
        candidates
    }

    /// Returns the steps in which an operation has spans. The lists begin with step `first`. `longest`
    /// has the seconds of the longest span of each step.
    fn cells(&self, first: usize, hits: &[f64], all: &[f64], longest: &[f64]) -> Vec<Cell> {
        let mut cells = Vec::with_capacity(hits.len());
        let steps = hits.iter().zip(all).enumerate();
        cells.extend(steps.filter(|(_, (_, all))| **all > 0.0).map(|(at, (&hits, &all))| Cell {
            time: self.steps.time(first + at),
            tally: Tally { hits, all },
            seconds: if hits > 0.0 { longest[at] } else { 0.0 },
            waited: 0.0,
            cause: None,
        }));
        cells
    }

    fn episodes(
        &self,
        cells: &[Cell],
        factor: f64,
        complete_until: f64,
        margin: usize,
    ) -> Vec<Episode> {
        let rule = Rule {
            peers: self.operations.len(),
            factor,
            seconds_min: 0.0,
            from_start: true,
            complete_until,
        };
        let mut episodes = scan::episodes_with_margin(cells, rule, margin);
        for episode in &mut episodes {
            episode.period = self.period(cells, episode);
        }
        episodes
    }

    /// A fault begins and ends within a step. The share of that step shows how much of it the fault
    /// has filled.
    fn period(&self, cells: &[Cell], episode: &Episode) -> Period {
        let step = f64::from(self.steps.step_seconds);
        let (low, high) = (episode.outside.share(), episode.inside.share());
        let filled = |at: Option<usize>| {
            let share = at.and_then(|at| cells.get(at)).map_or(low, |cell| cell.tally.share());
            step * ((share - low) / (high - low).max(f64::MIN_POSITIVE)).clamp(0.0, 1.0)
        };
        let (first, last) = (episode.cells.start, episode.cells.end - 1);
        let start = cells[first].time + step - filled(Some(first)) - filled(first.checked_sub(1));
        let end = cells[last].time + filled(Some(last)) + filled(Some(last + 1));
        let earliest = start.min(cells[first].time);
        Period { earliest, start, last: end, end: episode.period.end.map(|_| end) }
    }
}
