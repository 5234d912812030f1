//! A service has stopped sending, or gets far more or fewer requests.
//!
//! Only the time from the first to the last span of any service is searched. Before and after it, a
//! silent system cannot be told from a recording that has ended, or from the future.

use std::{collections::BTreeMap, ops::Range};

use hashbrown::HashSet;

use super::{Detail, Finding};
use crate::{
    answers::Operation,
    chart,
    sample::Sample,
    scan::{HITS_MIN, Period, SCORE_ERROR_MAX, score_min},
    slices::EvenSteps,
    statistics::{self, surprise},
    text::{number, operation_condition},
    visits::{Role, Use, Visits},
};

/// Shorter changes do not count. Spans arrive in batches, and requests in waves.
const SECONDS_MIN: f64 = 30.0;

/// A rate must change by this factor, and a silence be this many times as long as any other pause.
const FACTOR_MIN: f64 = 3.0;

/// Behind other services, the rate also varies with the mix of requests. It must change by this factor.
const INNER_FACTOR_MIN: f64 = 10.0;

/// Fewer steps before a change do not show what is usual.
const STEPS_BEFORE_MIN: usize = 3;

/// A change of traffic hurts nobody by itself, so a request counts a tenth of a failed one.
const SEVERITY: f64 = 0.1;

/// The most spans that serve as examples.
const EXAMPLES_MAX: usize = 100;

/// The requests of one service in equal steps.
struct Rates<'a> {
    service: &'a str,
    counts: Vec<f64>,
    /// Unix seconds.
    start: f64,
    step_seconds: f64,
    /// The part of the requests that were counted.
    share: f64,
    peers: usize,
}

pub(super) fn find(visits: &Visits<'_>, sample: &Sample) -> Vec<Finding> {
    let counted = if sample.share < 1.0 { of_counts(visits, sample) } else { Vec::new() };
    let mut called: HashSet<&str> = HashSet::new();
    for (&caller, callees) in &visits.callees {
        called.extend(callees.iter().copied().filter(|&callee| callee != caller));
    }
    let mut findings = Vec::new();
    for rates in of_overview(visits, sample) {
        // A service may be missing from a sample, and yet send a little.
        let sends = |period: &Period| {
            counted.iter().any(|exact| exact.service == rates.service && exact.sends_in(period))
        };
        findings.extend(
            rates.finding(visits, &called).filter(|it| it.after > 0.0 || !sends(&it.period)),
        );
    }
    findings.extend(counted.iter().filter_map(|rates| rates.finding(visits, &called)));
    findings
}

fn of_overview<'a>(visits: &Visits<'a>, sample: &Sample) -> Vec<Rates<'a>> {
    let forest = visits.forest;
    let is_whole = sample.share >= 1.0;
    let mut requests: Vec<(usize, f64)> = Vec::new();
    for visit in &visits.all {
        let node = &forest.nodes[visit.node];
        if forest.is_entry(visit.node) && visits.uses[visit.node] == Use::All {
            // Slices select traces by their start.
            let sampled_at = forest.traces[node.trace].start_unix_nano as f64 / 1e9;
            requests.push((visit.operation, if is_whole { node.start() } else { sampled_at }));
        }
    }
    requests.retain(|(_, time)| *time <= sample.times.end);
    let Some((first, last)) = requests.first().zip(requests.last()) else { return Vec::new() };
    let EvenSteps { start, step_seconds, len } = sample.even_steps(first.1..last.1);
    if !is_whole {
        let times = start..start + len as f64 * step_seconds;
        requests.retain(|(_, time)| times.contains(time));
    }
    let step = |time: f64| (((time - start) / step_seconds) as usize).min(len - 1);
    let mut services: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (service, own) in forest.by_service(requests.iter().copied()) {
        let mut counts = vec![0.0; len];
        own.into_iter().for_each(|time| counts[step(time)] += 1.0);
        services.insert(service, counts);
    }
    let steps = requests.iter().map(|&(_, time)| step(time));
    let filled = steps.clone().min().unwrap_or(0)..steps.max().map_or(0, |last| last + 1);
    let start = start + filled.start as f64 * step_seconds;
    rates(services, filled, start, step_seconds, sample.share)
}

fn of_counts<'a>(visits: &Visits<'_>, sample: &'a Sample) -> Vec<Rates<'a>> {
    let (forest, counts) = (visits.forest, &sample.counts);
    let entries = (0..forest.nodes.len()).filter(|&node| forest.is_entry(node));
    let entries: HashSet<usize> = entries.map(|node| forest.nodes[node].operation).collect();
    let mut services: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (operation, spans) in &counts.operations {
        if forest.find_operation(operation).is_none_or(|known| entries.contains(&known)) {
            let sums =
                services.entry(&operation.service).or_insert_with(|| vec![0.0; counts.steps.len]);
            sums.iter_mut().zip(&spans.all).for_each(|(sum, count)| *sum += count);
        }
    }
    // The spans may fill only a part of the first and the last step.
    let filled = counts.filled();
    let inner = filled.start + 1..filled.end.saturating_sub(1);
    if inner.is_empty() {
        return Vec::new();
    }
    let start = counts.steps.time(inner.start);
    let mut all = rates(services.clone(), inner, start, f64::from(counts.steps.step_seconds), 1.0);
    for rates in &mut all {
        // A service that sends in the last step is not silent.
        let last = services[rates.service][filled.end - 1];
        if last > 0.0 && rates.counts.last() == Some(&0.0) {
            rates.counts.push(last);
        }
    }
    all
}

fn rates<'a>(
    services: BTreeMap<&'a str, Vec<f64>>,
    steps: Range<usize>,
    start: f64,
    step_seconds: f64,
    share: f64,
) -> Vec<Rates<'a>> {
    let peers = services.len();
    let rates = services.into_iter().map(|(service, counts)| Rates {
        service,
        counts: counts[steps.clone()].to_vec(),
        start,
        step_seconds,
        share,
        peers,
    });
    rates.collect()
}

/// Returns an upper bound of how far the requests of any period differ from `mean` per step. `sums` has
/// the requests before each step, and begins with 0.
fn excess_max(sums: &[f64], mean: f64) -> f64 {
    let leads = sums.iter().enumerate().map(|(steps, sum)| sum - mean * steps as f64);
    // The additional request covers rounding errors.
    leads.clone().fold(0.0, f64::max) - leads.fold(0.0, f64::min) + 1.0
}

impl Rates<'_> {
    fn time(&self, step: usize) -> f64 {
        self.start + step as f64 * self.step_seconds
    }

    fn sends_in(&self, period: &Period) -> bool {
        let is_within =
            |at: usize| period.contains(self.time(at)) && period.contains(self.time(at + 1));
        self.counts.iter().enumerate().any(|(at, &count)| count > 0.0 && is_within(at))
    }

    /// `called` are the services that another one calls.
    fn finding(&self, visits: &Visits<'_>, called: &HashSet<&str>) -> Option<Finding> {
        // A service that is new has no earlier rate.
        let first = self.counts.iter().position(|&count| count > 0.0)?;
        let factor = if called.contains(self.service) { INNER_FACTOR_MIN } else { FACTOR_MIN };
        let scored = |steps: Range<usize>| {
            let score = self.score(first, &steps);
            (score >= score_min(self.peers)).then_some((steps, score))
        };
        let (steps, score) = (self.silence(first).and_then(scored))
            .or_else(|| self.shift(first, factor).and_then(scored))?;
        let (outside, inside) = self.means(first, &steps);
        let per_second = |mean: f64| mean / self.step_seconds / self.share;
        let (start, last) = (self.time(steps.start), self.time(steps.end));
        let end = (steps.end < self.counts.len()).then_some(last);
        let earliest = start - self.step_seconds * (3.0 / outside.max(inside)).max(1.0);
        let period = Period { earliest, start, last, end };
        if inside == 0.0 && self.still_works(visits, &period) {
            return None;
        }
        // A new sampling rate changes the number of spans, but not the traffic.
        let weights = [false, true].map(|is_inside| self.weight(visits, &period, is_inside));
        let (before, after) = (per_second(outside) * weights[0], per_second(inside) * weights[1]);
        if weights[0] != weights[1] && before.max(after) < factor * before.min(after) {
            return None;
        }
        let series = chart::means(self.counts.iter().enumerate().map(|(at, &count)| {
            (self.time(at), per_second(count) * weights[usize::from(steps.contains(&at))])
        }));

        let service = self.service;
        let (detail, severity, summary) = if inside == 0.0 {
            let verb = if end.is_some() { "sent" } else { "sends" };
            let summary = format!("{service} {verb} no spans (was {} requests/s)", number(before));
            (Detail::Silence { is_called: self.is_called(visits, &period) }, 1.0, summary)
        } else {
            let (after, before) = (number(after), number(before));
            let summary = format!("{service} gets {after} requests/s (was {before})");
            (Detail::Traffic, SEVERITY, summary)
        };
        let (hits, others) = self.examples(visits, &period, after > before);
        Some(Finding {
            origin: Operation { service: service.to_owned(), operation: String::new() },
            detail,
            period,
            score,
            harm: severity * (after - before).abs(),
            before,
            after,
            share: (after - before).abs() / after.max(before),
            hits,
            others,
            summary,
            series,
            query: format!("{{ {} }}", operation_condition(service, "")),
        })
    }

    /// Returns whether requests keep ending in a period in which none seems to start. The service is
    /// then not silent: its latest requests hang or queue, and their spans have yet to arrive.
    fn still_works(&self, visits: &Visits<'_>, period: &Period) -> bool {
        let (forest, late) = (visits.forest, period.start.midpoint(period.last)..period.last);
        let own = visits
            .all
            .iter()
            .filter(|it| visits.service(it) == self.service && forest.is_entry(it.node));
        let ends = own.map(|it| forest.nodes[it.node].start() + forest.nodes[it.node].seconds());
        ends.filter(|end| late.contains(end)).count() as f64 >= HITS_MIN * self.share
    }

    /// Returns the mean sampling weight of the requests inside or outside of a period.
    fn weight(&self, visits: &Visits<'_>, period: &Period, is_inside: bool) -> f64 {
        let own = visits.all.iter().filter(|visit| visits.service(visit) == self.service);
        let spans = own.map(|visit| &visits.forest.nodes[visit.node]);
        let side = spans.filter(|span| period.contains(span.start()) == is_inside);
        statistics::mean(side.map(|span| f64::from(span.row.weight))).max(1.0)
    }

    /// Returns the longest pause, if it is far longer than all others. A periodic job has many.
    fn silence(&self, first: usize) -> Option<Range<usize>> {
        let mut pauses = Vec::new();
        let mut start = first;
        for run in self.counts[first..].chunk_by(|a, b| (*a == 0.0) == (*b == 0.0)) {
            if run[0] == 0.0 {
                pauses.push(start..start + run.len());
            }
            start += run.len();
        }
        pauses.sort_by_key(Range::len);
        let longest = pauses.pop()?;
        // A job that has run once was silent before, too.
        let before = if longest.start - first < longest.len() { first } else { 0 };
        let other = pauses.last().map_or(0, Range::len).max(before);
        (longest.len() as f64 >= FACTOR_MIN * other as f64
            && self.counts_as_change(first, &longest))
        .then_some(longest)
    }

    /// Returns the likeliest period with another rate, if the rate changes by a large, sudden step.
    /// Traffic also rises and falls with the time of day, but slowly.
    fn shift(&self, first: usize, factor: f64) -> Option<Range<usize>> {
        let len = self.counts.len();
        let mut sums = vec![0.0_f64];
        self.counts.iter().for_each(|count| sums.push(sums[sums.len() - 1] + count));
        let all = sums[len];
        let mean = all / (len - first) as f64;
        let fit = |steps: &Range<usize>| {
            let (inside, expected) =
                (sums[steps.end] - sums[steps.start], mean * steps.len() as f64);
            surprise(inside, expected) + surprise(all - inside, all - expected)
                - self.choices(steps)
        };
        // A score is at most the fit, and the fit is at most Pearson's chi-square, which needs no
        // logarithm. It rules out nearly all of the thousands of periods of a steady service.
        let least_ongoing = score_min(self.peers) - SCORE_ERROR_MAX;
        let least_ended = least_ongoing + self.choices(&(first..first));
        let periods_of = |length: usize| {
            let expected = mean * length as f64;
            let [ended, ongoing] =
                [least_ended, least_ongoing].map(|least| least * expected * (all - expected));
            let ends = sums[first..].iter().zip(&sums[first + length..]);
            (first..).zip(ends).filter_map(move |(start, (from, to))| {
                let steps = start..start + length;
                let excess = to - from - expected;
                let least = if steps.end < len { ended } else { ongoing };
                (excess * excess * all >= least && self.counts_as_change(first, &steps))
                    .then_some(steps)
            })
        };
        let differ = |a: f64, b: f64, factor: f64| a.max(b) >= factor * a.min(b);
        let is_large = |steps: &Range<usize>| {
            let inside = sums[steps.end] - sums[steps.start];
            let (outside, inside) = self.means_of(first, steps, inside, all);
            inside > 0.0 && differ(outside, inside, factor)
        };
        // A busy service has many periods that differ a little, and their fits need not be computed.
        // The two rates of a large change differ by at least the part `1 - 1 / factor` of the mean.
        let excess = excess_max(&sums[first..], mean);
        let may_be_large = |&length: &usize| {
            let expected = mean * length as f64;
            let spread = expected * (all - expected);
            excess * excess * all >= least_ongoing * spread
                && excess * all >= (1.0 - 1.0 / factor) * spread
        };
        let lengths = 1..=len - first;
        if !lengths.clone().filter(may_be_large).flat_map(periods_of).any(|it| is_large(&it)) {
            return None;
        }
        let (_, steps) =
            (lengths.flat_map(periods_of).map(|steps| (fit(&steps), steps))).max_by(|a, b| {
                a.0.total_cmp(&b.0).then((a.1.start, a.1.end).cmp(&(b.1.start, b.1.end)))
            })?;

        let near = STEPS_BEFORE_MIN.min(steps.len());
        let (from, at, to) =
            (sums[steps.start - near], sums[steps.start], sums[steps.start + near]);
        (is_large(&steps) && differ(at - from, to - at, 2.0)).then_some(steps)
    }

    fn counts_as_change(&self, first: usize, steps: &Range<usize>) -> bool {
        let is_long = |steps: usize| steps as f64 * self.step_seconds >= SECONDS_MIN;
        let before = steps.start - first;
        before >= STEPS_BEFORE_MIN && is_long(before) && is_long(steps.len())
    }

    /// A period that has ended could lie in many places.
    fn choices(&self, steps: &Range<usize>) -> f64 {
        if steps.end < self.counts.len() { (self.counts.len() as f64).ln() } else { 0.0 }
    }

    /// Returns the requests per step outside and inside of a period.
    fn means(&self, first: usize, steps: &Range<usize>) -> (f64, f64) {
        let inside = self.counts[steps.clone()].iter().sum();
        self.means_of(first, steps, inside, self.counts.iter().sum())
    }

    /// Works like [`means`](Self::means) if the period has `inside` of `all` requests.
    fn means_of(&self, first: usize, steps: &Range<usize>, inside: f64, all: f64) -> (f64, f64) {
        let steps_outside = self.counts.len() - first - steps.len();
        ((all - inside) / steps_outside as f64, inside / steps.len() as f64)
    }

    /// Returns the log-likelihood ratio of Poisson's distribution, divided by the dispersion.
    fn score(&self, first: usize, steps: &Range<usize>) -> f64 {
        let (outside, inside) = self.means(first, steps);
        let len = self.counts.len();
        let mean = self.counts.iter().sum::<f64>() / (len - first) as f64;
        let (within, without) = (steps.len() as f64, (len - first - steps.len()) as f64);
        let ratio = within * surprise(inside, mean) + without * surprise(outside, mean);
        // Single steps show bursts, and groups of steps show waves.
        let dispersion = [1, 8].map(|width| {
            let stretches =
                [(first..steps.start, outside), (steps.clone(), inside), (steps.end..len, outside)];
            let (mut squares, mut parts) = (0.0, 0.0);
            for (stretch, mean) in stretches.into_iter().filter(|(_, mean)| *mean > 0.0) {
                for part in self.counts[stretch].chunks(width) {
                    let expected = mean * part.len() as f64;
                    squares += (part.iter().sum::<f64>() - expected).powi(2) / expected;
                    parts += 1.0;
                }
            }
            squares / f64::max(parts - 1.0, 1.0)
        });
        ratio / dispersion[0].max(dispersion[1]).max(1.0) - self.choices(steps)
    }

    /// Returns whether calls that the service used to answer are still made.
    fn is_called(&self, visits: &Visits<'_>, period: &Period) -> bool {
        let forest = visits.forest;
        let own = visits.all.iter().filter(|visit| visits.service(visit) == self.service);
        // Per operation that calls the service: whether it is a client, and not a producer.
        let senders = own.filter_map(|visit| {
            let sender = visit.client.or(visit.message.map(|(producer, _)| producer))?;
            Some((forest.nodes[sender].operation, visit.client.is_some()))
        });
        let senders: HashSet<(usize, bool)> = senders.collect();
        // Without such spans, a call that is not made looks like one that is not recorded.
        senders.is_empty()
            || forest.nodes.iter().enumerate().any(|(at, node)| {
                senders.contains(&(node.operation, visits.roles[at] == Role::Unanswered))
                    && visits.callee(at).is_none_or(|it| forest.operations[it].0 == self.service)
                    && period.contains(node.start() - self.step_seconds)
                    && period.contains(node.start() + self.step_seconds)
            })
    }

    /// Returns the requests of a rise and the others, or else the last requests before a fall.
    fn examples(
        &self,
        visits: &Visits<'_>,
        period: &Period,
        is_rise: bool,
    ) -> (Vec<usize>, Vec<usize>) {
        let start = |node: usize| visits.forest.nodes[node].start();
        let own = visits.all.iter().filter(|visit| visits.service(visit) == self.service);
        let own = own.map(|visit| visit.node).filter(|&node| visits.uses[node] == Use::All);
        if is_rise {
            return own.partition(|&node| period.contains(start(node)));
        }
        let before = own.rev().filter(|&node| start(node) < period.start);
        (before.take(EXAMPLES_MAX).collect(), Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shift_of(usual: f64, unusual: f64, steps: &Range<usize>) -> Option<Range<usize>> {
        let counts = (0..120).map(|at| if steps.contains(&at) { unusual } else { usual }).collect();
        let rates =
            Rates { service: "shop", counts, start: 0.0, step_seconds: 30.0, share: 1.0, peers: 9 };
        rates.shift(0, FACTOR_MIN)
    }

    #[test]
    fn a_shift_of_any_length_is_found_if_it_just_reaches_the_factor() {
        for steps in [5..6, 30..90, 60..120, 119..120, 4..117] {
            assert_eq!(shift_of(100.0, 300.0, &steps), Some(steps.clone()));
            assert_eq!(shift_of(300.0, 100.0, &steps), Some(steps.clone()));
            assert_eq!(shift_of(100.0, 290.0, &steps), None);
        }
    }
}
