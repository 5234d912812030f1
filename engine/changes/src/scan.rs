//! Finds the periods in which a share is higher than outside of them: the share of calls that fail,
//! that are slow, or that lack a step.
//!
//! The *score* of a period is the logarithm of a Bayes factor: how much better "the period has a
//! share of its own" explains the observations than "one share holds throughout". It is divided by
//! the dispersion, because real calls fail and stall in bursts.

mod succession;

use std::{cell::LazyCell, ops::Range};

use crate::statistics::{ln_beta, quantile, surprise};

/// The most periods of one series. What happens more often is usual for the series.
const EPISODES_MAX: usize = 4;

/// Fewer hits are an accident, however unlikely they are.
pub(crate) const HITS_MIN: f64 = 3.0;

/// Fewer observations outside of a period do not show what is usual.
const OUTSIDE_MIN: f64 = 5.0;

/// A series with fewer observations has no episode.
pub(crate) const OBSERVATIONS_MIN: f64 = HITS_MIN + OUTSIDE_MIN;

/// A claim must be this many times likelier than its opposite.
const ODDS: f64 = 100.0;

/// Rounding and approximations change a score by less than this.
pub(crate) const SCORE_ERROR_MAX: f64 = 0.01;

/// Two changes that begin within this time begin together. Faults take seconds to spread.
pub(crate) const TOGETHER_SECONDS: f64 = 15.0;

/// A run of bursts needs this many hits, and this many times the share outside of it.
const BURST_HITS_MIN: f64 = 30.0;
const BURST_FACTOR: f64 = 20.0;

/// A fault that comes back after this much healthy time is a new one.
pub const PAUSE_SECONDS_MAX: u32 = 300;

/// The latest hits of a period show how long its next hits take to arrive, and how long it pauses.
const LATEST_HITS: usize = 200;

/// Observations at one time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cell {
    /// Unix seconds.
    pub(crate) time: f64,
    pub(crate) tally: Tally,
    /// The seconds from `time` until the spans that show a hit have ended.
    pub(crate) seconds: f64,
    /// The seconds that a message has spent in its queue before `time`.
    pub(crate) waited: f64,
    /// Where a hit has failed or lost its time, if that is known.
    pub(crate) cause: Option<Cause>,
}

/// The step in which an error begins or time is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Cause {
    /// On the way between two services.
    Gap,
    /// In a span of an operation, with the address that it calls.
    Step(usize, Option<u32>),
}

impl Cell {
    pub(crate) fn one(time: f64, is_hit: bool) -> Self {
        Self {
            time,
            tally: Tally { hits: f64::from(u8::from(is_hit)), all: 1.0 },
            seconds: 0.0,
            waited: 0.0,
            cause: None,
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(crate) hits: f64,
    pub(crate) all: f64,
}

impl Tally {
    pub(crate) fn share(self) -> f64 {
        if self.all > 0.0 { self.hits / self.all } else { 0.0 }
    }

    /// Returns whether hits are about as common here as in `usual`, or more common only by chance.
    pub(crate) fn is_as_common_as(self, usual: Self) -> bool {
        let both = self.plus(usual).share();
        let evidence =
            surprise(self.hits, self.all * both) + surprise(usual.hits, usual.all * both);
        usual.hits > 0.0 && (self.share() < 2.0 * usual.share() || evidence < ODDS.ln())
    }

    /// Returns false if no part of these observations can have `factor` times the share of the others.
    /// No share is above 1, so that of the others is at most the inverse of `factor`.
    pub(crate) fn may_have_rise(self, factor: f64) -> bool {
        self.hits >= HITS_MIN
            && self.all >= OBSERVATIONS_MIN
            && (self.all - self.hits) * factor >= OUTSIDE_MIN * (factor - 1.0)
    }

    /// The share, but never 0 or 1.
    fn estimate(self) -> f64 {
        (self.hits + 0.5) / (self.all + 1.0)
    }

    fn plus(self, other: Self) -> Self {
        Self { hits: self.hits + other.hits, all: self.all + other.all }
    }

    fn minus(self, other: Self) -> Self {
        Self { hits: self.hits - other.hits, all: self.all - other.all }
    }

    /// The log-likelihood if the share is the observed one. No other share has a higher one.
    fn ln_own_share(self) -> f64 {
        surprise(self.hits, self.all) + surprise(self.all - self.hits, self.all)
    }

    /// Returns an upper bound of what the log-likelihood gains if these observations and `other` each
    /// have their own share. Like Pearson's chi-square, it needs no logarithm.
    fn gain_max(self, other: Self) -> f64 {
        let share = self.plus(other).share();
        let part = |count: f64, expected: f64| {
            (count - expected) * (count - expected) / (expected + count.min(expected))
        };
        let of_side = |Self { hits, all }: Self| {
            part(hits, all * share) + part(all - hits, all * (1.0 - share))
        };
        of_side(self) + of_side(other)
    }

    /// Returns an upper bound of how far [`ln_healthy`](Self::ln_healthy) is below
    /// [`ln_own_share`](Self::ln_own_share). A tenth of the healthy series may have any share. In
    /// these, each of the `all + 1` possible numbers of hits is equally likely.
    fn healthy_loss_max(self) -> f64 {
        (10.0 * (self.all + 1.0)).ln()
    }

    /// The log-likelihood if any share is as likely as any other.
    fn ln_any(self) -> f64 {
        ln_beta(self.hits + 1.0, self.all - self.hits + 1.0)
    }

    /// The log-likelihood in a healthy series. Nine in ten such series are taken to have few hits,
    /// about 2 %. Without this, four stalls in a row would mean nothing in a quiet service.
    fn ln_healthy(self) -> f64 {
        let rare = ln_beta(self.hits + 0.5, self.all - self.hits + 25.0) - ln_beta(0.5, 25.0);
        let (rare, any) = (rare + 0.9_f64.ln(), self.ln_any() + 0.1_f64.ln());
        rare.max(any) + (-(rare - any).abs()).exp().ln_1p()
    }
}

/// Which periods count.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rule {
    /// The number of series that are searched in the same way.
    pub(crate) peers: usize,
    /// How many times higher the share must be.
    pub(crate) factor: f64,
    /// The time over which the hits must spread. It is twice as long for a period that has ended.
    pub(crate) seconds_min: f64,
    /// Whether a period may be under way when the series begins.
    pub(crate) from_start: bool,
    /// Spans that end after this Unix second may not have arrived yet.
    pub(crate) complete_until: f64,
}

/// Returns the least score that counts if `peers` series are searched.
pub(crate) fn score_min(peers: usize) -> f64 {
    (ODDS * peers.max(1) as f64).ln()
}

/// The time of a change, in Unix seconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Period {
    /// The change may have begun as early as this, without showing.
    pub(crate) earliest: f64,
    pub(crate) start: f64,
    /// When it was last seen.
    pub(crate) last: f64,
    /// None if it goes on.
    pub(crate) end: Option<f64>,
}

impl Period {
    pub(crate) fn contains(&self, time: f64) -> bool {
        self.start <= time && self.end.is_none_or(|end| time <= end)
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let reaches = |a: &Self, b: &Self| a.end.is_none_or(|end| b.earliest <= end);
        reaches(self, other) && reaches(other, self)
    }

    pub(crate) fn begins_with(&self, other: &Self) -> bool {
        self.earliest.max(other.earliest) <= self.start.min(other.start) + TOGETHER_SECONDS
    }

    pub(crate) fn seconds(&self) -> f64 {
        (self.last - self.earliest).max(1.0)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Episode {
    pub(crate) cells: Range<usize>,
    pub(crate) period: Period,
    pub(crate) inside: Tally,
    /// The observations outside of all episodes.
    pub(crate) outside: Tally,
    pub(crate) score: f64,
}

/// Returns the episodes of cells that are in the order of time.
pub(crate) fn episodes(cells: &[Cell], rule: Rule) -> Vec<Episode> {
    episodes_with_margin(cells, rule, 0)
}

/// Like [`episodes`], but the dispersion ignores `margin` cells on both sides of each start and end.
pub(crate) fn episodes_with_margin(cells: &[Cell], rule: Rule, margin: usize) -> Vec<Episode> {
    let whole = cells.iter().fold(Tally::default(), |sum, cell| sum.plus(cell.tally));
    if !whole.may_have_rise(rule.factor) {
        return Vec::new();
    }
    let mut scan = Scan::new(cells, rule);
    for _ in 0..EPISODES_MAX {
        let Some(range) = scan.best() else { break };
        scan.take(range);
    }
    let is_divided = scan.divide_by_cause();
    if scan.taken.is_empty() || scan.is_one_rhythm() {
        return Vec::new();
    }
    let dispersion = scan.dispersion(16, margin).max(scan.dispersion(64, margin));
    let mut episodes = Vec::new();
    for range in &scan.taken {
        let score = scan.score(range, scan.rest) / dispersion;
        if score >= score_min(rule.peers) && (!is_divided || scan.is_large(range, scan.rest)) {
            episodes.extend(scan.split(range).into_iter().map(|cells| Episode {
                period: scan.period(&cells),
                inside: scan.tally(&cells),
                outside: scan.rest,
                cells,
                score,
            }));
        }
    }
    episodes
}

/// Returns false only if cells with these tallies have no [`episodes`], whatever their other fields.
/// It does so for most healthy series.
pub(crate) fn may_have_episodes(cells: &[Cell], rule: Rule) -> bool {
    let scan = Scan::new(cells, rule);
    scan.may_have_period() || scan.may_be_divided()
}

/// Returns a run of bursts, such as a crash loop. Its own dispersion hides it from [`episodes`]. It
/// is new if the healthy time before it is twice as long as its longest pause.
pub(crate) fn bursts(cells: &[Cell], rule: Rule) -> Option<Episode> {
    let mut scan = Scan::new(cells, rule);
    if scan.rest.hits < BURST_HITS_MIN {
        return None;
    }
    let range = scan.best()?;
    scan.take(range.clone());
    let (inside, outside, period) = (scan.tally(&range), scan.rest, scan.period(&range));
    let times = cells[range.clone()].iter().filter(|it| it.tally.hits > 0.0).map(|it| it.time);
    let pause = times.clone().zip(times.skip(1)).map(|(a, b)| b - a).fold(0.0, f64::max);
    let is_new = inside.hits >= BURST_HITS_MIN
        && inside.share() >= BURST_FACTOR * outside.estimate()
        && period.start - cells[0].time >= 2.0 * pause;
    is_new.then_some(Episode {
        cells: range,
        period,
        inside,
        outside,
        score: score_min(rule.peers),
    })
}

/// Returns the times of a stretch that is too long and too healthy for a pause in the fault that began
/// in cell `onset`. It is searched from cell `from` on.
pub(crate) fn healthy_stretch(cells: &[Cell], onset: usize, from: usize) -> Option<Range<f64>> {
    let sum = |cells: &[Cell]| cells.iter().fold(Tally::default(), |sum, it| sum.plus(it.tally));
    let (usual, faulty) = (sum(&cells[..onset]).estimate(), sum(&cells[onset..]).estimate());
    let (score, stretch, _) = likeliest_in(cells, from..cells.len(), faulty, usual);
    let stretch = &cells[stretch];
    let times = stretch.first()?.time..stretch.last()?.time;
    // A long fault is checked again and again, so the usual odds are not enough.
    (faulty > usual
        && score >= 2.0 * ODDS.ln()
        && sum(stretch).share() <= 2.0 * usual
        && times.end - times.start >= f64::from(PAUSE_SECONDS_MAX))
    .then_some(times)
}

/// Returns the log-likelihood ratio of the part of `range` that best fits the share `inside`, this
/// part, and the best part that lasts to the end (Kadane's algorithm).
fn likeliest_in(
    cells: &[Cell],
    range: Range<usize>,
    outside: f64,
    inside: f64,
) -> (f64, Range<usize>, Range<usize>) {
    let (hit, miss) = ((inside / outside).ln(), ((1.0 - inside) / (1.0 - outside)).ln());
    let (mut sum, mut start, mut best) = (0.0, range.start, (0.0, 0..0));
    for (at, cell) in (range.start..).zip(&cells[range.clone()]) {
        let Tally { hits, all } = cell.tally;
        sum += hits * hit + (all - hits) * miss;
        if sum <= 0.0 {
            (sum, start) = (0.0, at + 1);
        } else if sum > best.0 {
            best = (sum, start..at + 1);
        }
    }
    (best.0, best.1, start..range.end)
}

struct Scan<'a> {
    cells: &'a [Cell],
    rule: Rule,
    /// The sum of the cells before each cell.
    sums: Vec<Tally>,
    /// The periods that were found, in order.
    taken: Vec<Range<usize>>,
    /// The sum of the other cells.
    rest: Tally,
}

impl<'a> Scan<'a> {
    fn new(cells: &'a [Cell], rule: Rule) -> Self {
        let mut rest = Tally::default();
        let mut sums = Vec::with_capacity(cells.len() + 1);
        sums.push(rest);
        for cell in cells {
            rest = rest.plus(cell.tally);
            sums.push(rest);
        }
        Self { cells, rule, sums, taken: Vec::new(), rest }
    }

    fn tally(&self, range: &Range<usize>) -> Tally {
        self.sums[range.end].minus(self.sums[range.start])
    }

    /// Returns the stretches between the periods that were found.
    fn free(&self) -> impl Iterator<Item = Range<usize>> {
        let starts = [0].into_iter().chain(self.taken.iter().map(|range| range.end));
        let ends = self.taken.iter().map(|range| range.start).chain([self.cells.len()]);
        starts.zip(ends).map(|(start, end)| start..end)
    }

    /// Returns the best period that is still free. For two given shares, the likeliest period is
    /// found in one pass. So a few pairs of shares are tried, and then the shares of the best period.
    fn best(&self) -> Option<Range<usize>> {
        if self.rest.hits < HITS_MIN {
            return None;
        }
        let least_score = score_min(self.rule.peers);
        let may_beat = self.score_test();
        let mut best: Option<(f64, Range<usize>)> = None;
        let mut pairs = self.first_shares().to_vec();
        for _ in 0..2 {
            for (low, high) in pairs.drain(..) {
                for range in self.likeliest(low, high) {
                    let to_beat = best.as_ref().map_or(least_score, |best| best.0);
                    if !may_beat(&range, to_beat) {
                        continue;
                    }
                    let range = self.until_recovery(range);
                    let score = self.score(&range, self.rest.minus(self.tally(&range)));
                    if score > to_beat && self.counts(&range) {
                        best = Some((score, range));
                    }
                }
            }
            let inside = self.tally(&best.as_ref()?.1);
            pairs.push((self.rest.minus(inside).estimate(), inside.estimate()));
        }
        best.map(|(_, range)| range)
    }

    /// Returns false only if [`best`](Self::best) finds nothing. It reads only the tallies.
    fn may_have_period(&self) -> bool {
        let least_score = score_min(self.rule.peers);
        let may_beat = self.score_test();
        (self.first_shares().into_iter())
            .any(|(low, high)| self.likeliest(low, high).any(|range| may_beat(&range, least_score)))
    }

    /// Returns the pairs of shares, outside and inside, with which the search for a period begins.
    fn first_shares(&self) -> [(f64, f64); 5] {
        let overall = self.rest.estimate();
        [
            (overall / 8.0, overall),
            (overall / 2.0, (1.0 + overall) / 2.0),
            (overall / 2.0, overall * 2.0),
            (overall / 2.0, overall * 8.0),
            (overall / 2.0, overall * 32.0),
        ]
    }

    /// Returns a test of whether a period may beat a score, as it is or if it lasts to the end. Nearly
    /// all series are healthy, and their scores need not be computed.
    fn score_test(&self) -> impl Fn(&Range<usize>, f64) -> bool {
        let loss_max = self.rest.healthy_loss_max();
        let ln_one_share = LazyCell::new(move || self.rest.ln_healthy());
        move |range: &Range<usize>, to_beat: f64| {
            let least = to_beat - SCORE_ERROR_MAX;
            [range.end, self.cells.len()].into_iter().any(|end| {
                let inside = self.tally(&(range.start..end));
                let outside = self.rest.minus(inside);
                // The cheapest test comes first. A score averages over all shares, so it is lower
                // than with the shares that fit best.
                self.stands_out(inside, outside)
                    && inside.gain_max(outside) + loss_max > least
                    && inside.ln_own_share() + outside.ln_own_share() - *ln_one_share > least
            })
        }
    }

    /// Returns, for each free stretch, its likeliest period and its likeliest period that lasts to
    /// the end, if the share is `high` inside and `low` outside.
    fn likeliest(&self, low: f64, high: f64) -> impl Iterator<Item = Range<usize>> {
        let is_rise = low < high && high < 1.0;
        let ranges = self.free().filter(move |_| is_rise).flat_map(move |free| {
            let (_, best, last) = likeliest_in(self.cells, free, low, high);
            [best, last]
        });
        ranges.filter(|range| !range.is_empty())
    }

    /// A fault that hits a part of the calls has pauses. It has ended only if the calls after it
    /// are clearly better.
    fn until_recovery(&self, range: Range<usize>) -> Range<usize> {
        let longer = range.start..self.cells.len();
        if self.taken.iter().any(|taken| taken.start >= range.end) {
            return range;
        }
        if self.has_recovered(&range, self.rest.minus(self.tally(&longer))) {
            range
        } else {
            longer
        }
    }

    fn latest_hits(&self, range: &Range<usize>) -> impl Iterator<Item = &Cell> {
        self.cells[range.clone()].iter().rev().filter(|it| it.tally.hits > 0.0).take(LATEST_HITS)
    }

    fn longest_pause(&self, range: &Range<usize>) -> f64 {
        let pairs = self.latest_hits(range).zip(self.latest_hits(range).skip(1));
        pairs.map(|(a, b)| a.time - b.time).fold(0.0, f64::max)
    }

    /// Returns whether the time outside of several periods consists only of pauses such as those within
    /// one of them. Bursts then fill the whole series, and are usual for it.
    fn is_one_rhythm(&self) -> bool {
        let pause = self.taken.iter().map(|it| self.longest_pause(it)).fold(0.0, f64::max);
        let seconds = |it: Range<usize>| self.cells[it.end - 1].time - self.cells[it.start].time;
        self.taken.len() > 2
            && self.free().filter(|it| !it.is_empty()).all(|it| seconds(it) <= 1.5 * pause)
    }

    /// Returns whether the cells after a period prove its end. `before` are the healthy cells before it.
    fn has_recovered(&self, range: &Range<usize>, before: Tally) -> bool {
        // Fast requests arrive first, so the newest data understates a rising latency.
        let seconds = quantile(self.latest_hits(range).map(|it| it.seconds), 0.9);
        let until = self.rule.complete_until - 2.0 * seconds;
        let complete = self.cells.partition_point(|cell| cell.time <= until);
        if complete <= range.end {
            return false;
        }
        let (inside, after) = (self.tally(range), self.tally(&(range.end..complete)));
        let ended = inside.ln_any() + before.plus(after).ln_healthy();
        ended - inside.plus(after).ln_any() - before.ln_healthy() > ODDS.ln()
    }

    /// Splits a period at its long healthy stretches. Two faults of one series would otherwise be one
    /// mild fault, which starts too early and takes long to end.
    fn split(&self, whole: &Range<usize>) -> Vec<Range<usize>> {
        let (mut open, mut pieces) = (vec![whole.clone()], Vec::new());
        while let Some(range) = open.pop() {
            let has_room = open.len() + pieces.len() < 4 * EPISODES_MAX;
            match self.long_pause(&range).filter(|_| has_room) {
                Some(pause) => open.extend([range.start..pause.start, pause.end..range.end]),
                None => pieces.push(range),
            }
        }
        pieces.retain(|it| {
            self.tally(it).hits >= HITS_MIN && self.spread(it) >= self.rule.seconds_min
        });
        pieces.truncate(EPISODES_MAX);
        pieces.reverse();
        let Some(last) = pieces.last_mut() else { return vec![whole.clone()] };
        if last != whole && last.end == self.cells.len() {
            let shares = (self.rest.estimate(), self.tally(last).estimate());
            let shorter =
                last.start..likeliest_in(self.cells, last.clone(), shares.0, shares.1).1.end;
            if !shorter.is_empty()
                && self.tally(&shorter).hits >= HITS_MIN
                && self.has_recovered(&shorter, self.rest)
            {
                *last = shorter;
            }
        }
        pieces
    }

    /// Returns the clearest healthy stretch within a period, if it is long and no accident.
    fn long_pause(&self, range: &Range<usize>) -> Option<Range<usize>> {
        let inside = self.tally(range);
        let (score, pause, _) =
            likeliest_in(self.cells, range.clone(), inside.estimate(), self.rest.estimate());
        let is_inner = range.start < pause.start && pause.end < range.end;
        (is_inner
            && inside.estimate() > self.rest.estimate()
            && score >= (ODDS * inside.hits).ln()
            && self.tally(&pause).share() <= 2.0 * self.rest.estimate()
            && self.cells[pause.end].time - self.cells[pause.start - 1].time
                > f64::from(PAUSE_SECONDS_MAX))
        .then_some(pause)
    }

    fn score(&self, range: &Range<usize>, outside: Tally) -> f64 {
        let inside = self.tally(range);
        let both = inside.plus(outside);
        let factor = inside.ln_any() + outside.ln_healthy() - both.ln_healthy();
        if range.end == self.cells.len() {
            return factor;
        }
        // A period that has ended could lie in many places and have many lengths.
        factor - (both.all / inside.all.max(1.0) * both.all.log2().max(1.0)).ln()
    }

    fn counts(&self, range: &Range<usize>) -> bool {
        let inside = self.tally(range);
        let outside = self.rest.minus(inside);
        let has_ended = range.end < self.cells.len();
        let has_before = self.sums[range.start].all >= OUTSIDE_MIN;
        self.is_large(range, outside)
            && (has_before || (self.rule.from_start && has_ended && inside.all <= outside.all))
    }

    fn is_large(&self, range: &Range<usize>, outside: Tally) -> bool {
        let (inside, has_ended) = (self.tally(range), range.end < self.cells.len());
        self.stands_out(inside, outside)
            && self.spread(range) >= self.rule.seconds_min * if has_ended { 2.0 } else { 1.0 }
    }

    fn stands_out(&self, inside: Tally, outside: Tally) -> bool {
        inside.hits >= HITS_MIN
            && outside.all >= OUTSIDE_MIN
            && inside.share() >= self.rule.factor * outside.share()
    }

    /// Returns the seconds over which the hits spread. The first and the last twentieth are left
    /// out, since a stray hit next to a burst makes no long period.
    fn spread(&self, range: &Range<usize>) -> f64 {
        let hits = self.tally(range).hits;
        let stray = (hits / 20.0).round();
        let (first, last) = (self.hit(range, stray + 1.0), self.hit(range, hits - stray));
        let seconds = last.time - first.time;
        // A backlog that took minutes to build up may be processed in a second.
        seconds.max((seconds + first.waited - last.waited).abs())
    }

    /// Returns the cell of a period's `nth` hit, counted from 1.
    fn hit(&self, range: &Range<usize>, nth: f64) -> &Cell {
        let hits = self.sums[range.start].hits + nth;
        &self.cells[self.sums.partition_point(|sum| sum.hits < hits) - 1]
    }

    /// Notes a period. A fault that grows or fades is found in pieces, which are joined here.
    fn take(&mut self, range: Range<usize>) {
        let mut ranges = std::mem::take(&mut self.taken);
        ranges.push(range);
        ranges.sort_by_key(|range| range.start);
        for range in ranges {
            let joins = self.taken.last().is_some_and(|last| {
                let share = self.tally(last).share().min(self.tally(&range).share());
                self.tally(&(last.end..range.start)).all * share < ODDS.ln()
            });
            match self.taken.last_mut() {
                Some(last) if joins => last.end = range.end,
                _ => self.taken.push(range),
            }
        }
        self.rest = self.free().fold(Tally::default(), |sum, free| sum.plus(self.tally(&free)));
    }

    /// Returns how many times more the hits scatter over `parts` equal parts of the time than
    /// independent calls would: the deviance per degree of freedom, but at least 1.
    fn dispersion(&self, parts: usize, margin: usize) -> f64 {
        let first = self.cells[0].time;
        let width = ((self.cells[self.cells.len() - 1].time - first) / parts as f64).max(1e-3);
        let part = |cell: &Cell| ((cell.time - first) / width) as usize;
        let inner = |range: Range<usize>| {
            if range.len() > 2 * margin { range.start + margin..range.end - margin } else { 0..0 }
        };
        let inside = self.taken.iter().cloned().map(inner).map(|it| (it.clone(), self.tally(&it)));
        let rest = self.free().fold(Tally::default(), |sum, it| sum.plus(self.tally(&inner(it))));
        let (mut deviance, mut count) = (0.0, 0_usize);
        for (range, whole) in inside.chain(self.free().map(|range| (inner(range), rest))) {
            let share = whole.share();
            for cells in self.cells[range].chunk_by(|a, b| part(a) == part(b)) {
                let Tally { hits, all } =
                    cells.iter().fold(Tally::default(), |sum, cell| sum.plus(cell.tally));
                deviance += surprise(hits, all * share) + surprise(all - hits, all * (1.0 - share));
                count += 1;
            }
        }
        (2.0 * deviance / count.saturating_sub(self.taken.len() + 1).max(1) as f64).max(1.0)
    }

    fn period(&self, range: &Range<usize>) -> Period {
        let hits = self.tally(range).hits;
        let (start, last) = (self.hit(range, 1.0).time, self.hit(range, hits).time);
        let before = self.cells[range.start.saturating_sub(1)].time;
        // Three times the mean distance between hits passes without one in 5 % of the cases.
        let earliest = before.min(start - 3.0 * (last - start) / hits);
        // A fault that comes in bursts has not ended before it has been quiet for longer than usual.
        let pause = self.longest_pause(range);
        let is_quiet = self.rule.complete_until - last >= pause.min(f64::from(PAUSE_SECONDS_MAX));
        let is_latest = self.taken.iter().all(|it| it.start < range.end);
        let end = (range.end < self.cells.len() && (is_quiet || !is_latest)).then_some(last);
        Period { earliest, start, last, end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 200 cells, one per second. A hit has the cause that `cause_at` returns.
    fn cells_of(cause_at: impl Fn(u32) -> Option<Cause>) -> Vec<Cell> {
        let cell = |at: u32| {
            let cause = cause_at(at);
            Cell { cause, ..Cell::one(f64::from(at), cause.is_some()) }
        };
        (0..200).map(cell).collect()
    }

    #[test]
    fn tallies_rule_out_only_series_without_episodes() {
        let rule = Rule {
            peers: 100,
            factor: 5.0,
            seconds_min: 15.0,
            from_start: true,
            complete_until: 200.0,
        };
        let passes = |cells: &[Cell]| {
            let bare = |cell: &Cell| Cell::one(0.0, cell.tally.hits > 0.0);
            may_have_episodes(&cells.iter().map(bare).collect::<Vec<_>>(), rule)
        };
        let steady = cells_of(|at| at.is_multiple_of(10).then_some(Cause::Gap));
        assert!(!passes(&steady));
        assert!(episodes(&steady, rule).is_empty());

        let one_fault = cells_of(|at| (at >= 150).then_some(Cause::Gap));
        assert!(passes(&one_fault));
        assert_eq!(episodes(&one_fault, rule).len(), 1);

        // Neither fault stands out from the rest. Only their causes tell them apart.
        let two_faults = cells_of(|at| match at {
            0..80 => Some(Cause::Gap),
            80..120 => None,
            _ => Some(Cause::Step(0, None)),
        });
        assert!(passes(&two_faults));
        assert_eq!(episodes(&two_faults, rule).len(), 2);
    }

    #[test]
    fn no_score_exceeds_the_bound_that_rules_out_periods() {
        let tallies = [1.0, 5.0, 12.0, 300.0, 1e6].into_iter().flat_map(|all: f64| {
            [0.0, 0.001, 0.02, 0.3, 0.5, 0.9, 1.0]
                .map(|share: f64| Tally { hits: (all * share).round(), all })
        });
        let tallies: Vec<Tally> = tallies.collect();
        for &inside in &tallies {
            for &outside in tallies.iter().filter(|it| it.share() < inside.share()) {
                let both = inside.plus(outside);
                let score = inside.ln_any() + outside.ln_healthy() - both.ln_healthy();
                let bound = inside.gain_max(outside) + both.healthy_loss_max();
                assert!(score < bound + SCORE_ERROR_MAX, "{inside:?} {outside:?}");
            }
        }
    }
}
