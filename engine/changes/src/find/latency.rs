//! Calls take longer, and the time is spent in the service or on the way to it.

use std::collections::BTreeMap;

use super::{
    Delay, Detail, Finding, dependency::is_caller_slow, hits_per_second, main_dependency, named,
    origin,
};
use crate::{
    answers::Operation,
    chart,
    requests::TraceKind,
    rise::{self, LARGE_FACTOR, Rise},
    sample::Sample,
    scan::{Cause, Cell, HITS_MIN, OBSERVATIONS_MIN},
    series::{Observation, Series},
    statistics::{difference_at_least, frequent, heaviest, median, quantile},
    text::{duration, duration_condition, operation_condition, percent},
    visits::{NOISE_SECONDS, Role, Time, Visit, Visits},
};

/// A slowdown matters if it reaches one of these pairs: a factor, and a part of the usual duration
/// of the whole request.
const SIZES_MIN: [(f64, f64); 2] = [(2.0, 0.25), (LARGE_FACTOR, 0.05)];

/// The gaps to a callee have grown if their mean has grown by this factor.
const GAP_FACTOR: f64 = 3.0;

/// A slow caller delays all its calls alike. So a gap counts only if it has grown by this part of
/// the largest growth.
const GAP_PART: f64 = 0.1;

/// A slow call is more frequent if this many times as many requests make it.
const FREQUENCY_FACTOR: f64 = 2.0;

/// The most dependencies of one series that are searched on their own.
const DEPENDENCIES_MAX: usize = 3;

/// Where a span's own time is, seen from a visit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    /// In a call to a database or another server that sends no spans.
    External,
    /// In the gap of the call to the service.
    Inbound,
    /// In the service.
    Within,
    /// In the gap of a call that the service makes.
    Outbound,
}

pub(super) fn find(visits: &Visits<'_>, sample: &Sample, series: &Series<'_>) -> Vec<Finding> {
    if (series.traces.len() as f64) < OBSERVATIONS_MIN {
        return Vec::new();
    }
    let mut served = series.visits.to_vec();
    served.retain(|visit| {
        visits.forest.is_entry(visit.node) && visits.trace_kind(visit.node) != TraceKind::Poll
    });
    let traces = Series::new(visits.forest, &served, series.peers).traces;
    let [external, within, outbound] =
        Search::each(visits, &traces, [Place::External, Place::Within, Place::Outbound], None);
    let mut findings = within.findings(sample, series.peers);
    // A service that is short of CPU is also late to send its calls and to read their answers.
    let service = visits.service(series.traces[0][0]);
    let calls = own_spans(visits, &served).filter(|&it| visits.roles[it] == Role::Client);
    let callees = calls.map(|call| visits.forest.service_number(call + 1));
    if visits.callees.contains_key(service) && has_several(callees) {
        findings.extend(outbound.findings(sample, series.peers));
    }
    // The service's own work may hide that its fast dependencies take many times as long.
    if findings.is_empty() {
        findings = external.findings(sample, series.peers);
    }
    // The search of a sole dependency would repeat the last one.
    let dependencies = own_spans(visits, &served).filter_map(|it| visits.dependency(it));
    if findings.is_empty() && !has_several(dependencies) {
        return findings;
    }
    let is_in_calls = |finding: &Finding| {
        let calls = finding.culprits().iter().filter(|&&it| visits.dependency(it).is_some());
        3 * calls.count() >= 2 * finding.culprits().len()
    };
    // A slow dependency may also be hidden by another one, or by the wait for a free thread.
    for name in slowest_dependencies(visits, &served) {
        let [search] = Search::each(visits, &traces, [Place::External], Some(name));
        for found in search.findings(sample, series.peers) {
            let mut concurrent = findings.iter().filter(|it| it.period.overlaps(&found.period));
            if concurrent.all(|it| !is_in_calls(it) && found.holds_up(it, visits)) {
                findings.push(found);
            }
        }
    }
    findings
}

/// Returns the spans that the service has made for these visits.
fn own_spans(visits: &Visits<'_>, served: &[&Visit]) -> impl Iterator<Item = usize> {
    served.iter().flat_map(move |visit| visits.forest.local(visit.node))
}

/// Returns whether two of the items differ.
fn has_several<T: PartialEq>(mut items: impl Iterator<Item = T>) -> bool {
    items.next().is_some_and(|first| items.any(|other| other != first))
}

/// Returns the dependencies with the most calls that take several times as long as usual.
fn slowest_dependencies<'a>(visits: &Visits<'a>, served: &[&Visit]) -> Vec<&'a str> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for node in own_spans(visits, served) {
        if visits.times[node].ratio() >= LARGE_FACTOR
            && let Some(name) = visits.dependency(node)
        {
            *counts.entry(name).or_default() += 1;
        }
    }
    let mut counts: Vec<_> = counts.into_iter().filter(|it| it.1 as f64 >= HITS_MIN).collect();
    counts.sort_by_key(|it| std::cmp::Reverse(it.1));
    counts.into_iter().take(DEPENDENCIES_MAX).map(|it| it.0).collect()
}

struct Search<'a> {
    visits: &'a Visits<'a>,
    traces: &'a [Observation<'a>],
    /// The last place whose time is charged to the service.
    reach: Place,
    /// If set, only calls to this dependency count as external.
    dependency: Option<&'a str>,
    /// The charged time of each trace.
    times: Vec<Time>,
}

impl<'a> Search<'a> {
    /// Returns one search for each of `reaches`. They share one pass over the spans.
    fn each<const N: usize>(
        visits: &'a Visits<'a>,
        traces: &'a [Observation<'a>],
        reaches: [Place; N],
        dependency: Option<&'a str>,
    ) -> [Self; N] {
        let mut searches = reaches.map(|reach| {
            let times = Vec::with_capacity(traces.len());
            Self { visits, traces, reach, dependency, times }
        });
        for trace in traces {
            let times = searches[0].times_up_to(reaches, trace);
            for (search, time) in searches.iter_mut().zip(times) {
                search.times.push(time);
            }
        }
        searches
    }

    fn is_external(&self, node: usize) -> bool {
        self.visits.dependency(node).is_some_and(|name| self.dependency.is_none_or(|it| it == name))
    }

    /// Returns the spans that have a part in the time of a visit.
    fn pieces(&self, visit: &Visit) -> impl Iterator<Item = (Place, usize)> {
        let local =
            self.visits.forest.local(visit.node).map(|node| match self.visits.roles[node] {
                Role::Work if self.is_external(node) => (Place::External, node),
                Role::Work => (Place::Within, node),
                Role::Client | Role::Unanswered => (Place::Outbound, node),
            });
        visit.client.map(|client| (Place::Inbound, client)).into_iter().chain(local)
    }

    fn time(&self, visits: &[&Visit]) -> Time {
        self.times_up_to([self.reach], visits)[0]
    }

    fn times_up_to<const N: usize>(&self, reaches: [Place; N], visits: &[&Visit]) -> [Time; N] {
        let mut sums = [Time::default(); N];
        for (place, node) in visits.iter().flat_map(|visit| self.pieces(visit)) {
            for (sum, reach) in sums.iter_mut().zip(reaches) {
                if place <= reach {
                    *sum += self.visits.times[node];
                }
            }
        }
        sums
    }

    fn cause(&self, visits: &[&Visit]) -> Option<Cause> {
        let added = |node: usize| self.visits.times[node].added();
        let pieces = visits.iter().flat_map(|visit| self.pieces(visit));
        let charged = pieces.filter(|it| it.0 <= self.reach).map(|it| it.1);
        charged.max_by(|&a, &b| added(a).total_cmp(&added(b))).map(|it| self.visits.cause(it))
    }

    fn findings(&self, sample: &Sample, peers: usize) -> Vec<Finding> {
        let ratios: Vec<f64> = self.times.iter().map(|time| time.ratio()).collect();
        let describe = |at: usize| {
            let trace = self.traces[at];
            Cell {
                seconds: self.visits.seconds_to_end(trace),
                cause: if ratios[at] >= SIZES_MIN[0].0 { self.cause(trace) } else { None },
                ..Cell::one(self.visits.forest.nodes[trace[0].node].start(), false)
            }
        };
        let matters = |rise: &Rise| {
            let part = self.added(rise) / self.request_seconds(rise);
            SIZES_MIN.iter().any(|&(factor, least)| rise.factor >= factor && part >= least)
                && rise::has_baseline(self.baseline(rise), self.added(rise))
        };
        let rises =
            rise::rises(&ratios, describe, peers, self.visits.complete_until, true, matters);
        rises.iter().filter_map(|rise| self.finding(sample, rise)).collect()
    }

    fn added(&self, rise: &Rise) -> f64 {
        median(rise.hits.iter().map(|&at| self.times[at].actual)) * (1.0 - 1.0 / rise.factor)
    }

    /// Counts the healthy traces with the operations that are slow. Those of the service's other
    /// operations say nothing about their usual time.
    fn baseline(&self, rise: &Rise) -> usize {
        let operations = |&at: &usize| self.traces[at].iter().map(|visit| visit.operation);
        let slow = frequent(rise.hits.iter().flat_map(operations));
        rise.outside.iter().filter(|&at| operations(at).any(|it| slow.contains(&it))).count()
    }

    /// Returns the usual duration of the requests that reach the service.
    fn request_seconds(&self, rise: &Rise) -> f64 {
        let forest = self.visits.forest;
        let root =
            |at: usize| forest.traces[forest.nodes[self.traces[at][0].node].trace].nodes.start;
        median(rise.outside.iter().map(|&at| forest.nodes[root(at)].seconds())) + NOISE_SECONDS
    }

    /// Returns the mean gap to each callee.
    fn gaps(&self, traces: &[usize]) -> BTreeMap<&'a str, f64> {
        let mut sums: BTreeMap<&str, (f64, f64)> = BTreeMap::new();
        let visits = traces.iter().flat_map(|&at| self.traces[at]);
        for (place, node) in visits.flat_map(|visit| self.pieces(visit)) {
            if place == Place::Outbound && self.visits.roles[node] == Role::Client {
                let (sum, count) = sums.entry(self.visits.forest.service(node + 1)).or_default();
                *sum += self.visits.times[node].actual + NOISE_SECONDS;
                *count += 1.0;
            }
        }
        sums.into_iter().map(|(callee, (sum, count))| (callee, sum / count)).collect()
    }

    /// Returns the number of callees whose gaps have grown, and the number of all callees.
    fn delayed_callees(&self, rise: &Rise) -> (usize, usize) {
        let during: Vec<usize> = rise.episode.cells.clone().collect();
        let (inside, outside) = (self.gaps(&during), self.gaps(&rise.outside));
        let gaps = inside.iter().filter_map(|(callee, gap)| Some((*gap, *outside.get(callee)?)));
        let largest =
            gaps.clone().fold(0.0, |largest, (gap, usual)| f64::max(largest, gap - usual));
        let delayed = gaps
            .clone()
            .filter(|(gap, usual)| *gap >= GAP_FACTOR * usual && gap - usual >= GAP_PART * largest);
        (delayed.count(), gaps.count())
    }

    /// Returns the shares of the requests that make a call outside of a rise and in it, if the
    /// share has clearly grown.
    fn higher_frequency(&self, rise: &Rise, call: usize) -> Option<(f64, f64)> {
        let forest = self.visits.forest;
        let makes_call = |at: usize| {
            let mut spans = self.traces[at].iter().flat_map(|visit| forest.local(visit.node));
            spans.any(|node| forest.nodes[node].operation == call)
        };
        let (cells, outside) = (&rise.episode.cells, &rise.outside);
        let now = (cells.clone().filter(|&at| makes_call(at)).count(), cells.len());
        let usual = (outside.iter().filter(|&&at| makes_call(at)).count(), outside.len());
        let share = |(calls, all): (usize, usize)| calls as f64 / all.max(1) as f64;
        (share(now) >= FREQUENCY_FACTOR * share(usual) && difference_at_least(now, usual) > 0.0)
            .then_some((share(usual), share(now)))
    }

    /// Names the requests of the series, for a sentence about `origin`. A share is a part of these, and
    /// not of the user requests that the impact counts.
    fn requests_text(&self, origin: &Operation) -> String {
        let mut served = self.visits.forest.operation(self.traces[0][0].operation);
        if has_several(self.traces.iter().copied().flatten().map(|visit| visit.operation)) {
            served.operation.clear();
        }
        if served == *origin {
            "its requests".to_owned()
        } else {
            format!("the requests to {}", named(&served))
        }
    }

    fn finding(&self, sample: &Sample, rise: &Rise) -> Option<Finding> {
        let (forest, times) = (self.visits.forest, &self.visits.times);
        let (delayed, callees) = self.delayed_callees(rise);
        let delays_callees = delayed * 2 > callees;
        // The gaps to a single callee are that callee's.
        if self.reach == Place::Outbound && !(delays_callees && delayed >= 2) {
            return None;
        }

        let slowest = |&at: &usize| {
            let added = |visit: &&Visit| self.time(&[visit]).added();
            self.traces[at].iter().copied().max_by(|a, b| added(a).total_cmp(&added(b)))
        };
        let slow: Vec<&Visit> = rise.hits.iter().filter_map(slowest).collect();
        // Each slow call has one vote, so that a single long stall does not decide.
        let mut votes = Vec::new();
        for visit in &slow {
            let pieces = self.pieces(visit).filter(|(place, _)| *place <= self.reach);
            let longest = pieces.max_by(|a, b| times[a.1].added().total_cmp(&times[b.1].added()));
            votes.extend(longest.map(|(place, node)| Vote { visit, place, node }));
        }
        let majority = |holds: &dyn Fn(&Vote<'_>) -> bool| {
            votes.iter().filter(|vote| holds(vote)).count() * 2 > votes.len()
        };
        let operation = |vote: &Vote<'_>| match vote.place {
            Place::External | Place::Within => self.visits.step(vote.node),
            Place::Inbound | Place::Outbound => vote.visit.operation,
        };
        let (main, part) = heaviest(votes.iter().map(|vote| (operation(vote), 1.0)))?;
        let origin = origin(self.visits, main, part);
        let is_on_the_way = majority(&|vote| vote.place == Place::Inbound);
        let inbound = votes.iter().filter(|vote| vote.place == Place::Inbound);
        let caller = heaviest(inbound.map(|vote| (forest.service(vote.node), 1.0)));
        let is_in_leaf = majority(&|vote| {
            !forest.is_entry(vote.node) && forest.nodes[vote.node].end == vote.node + 1
        });

        // If the origin is a query or an external call, the figures are those of its spans.
        let is_call = !origin.operation.is_empty()
            && majority(&|vote| vote.place == Place::External && operation(vote) == main);
        let shown = |visit: &Visit| {
            if !is_call {
                return Some(self.time(&[visit]));
            }
            let calls = forest.local(visit.node).filter(|&it| forest.nodes[it].operation == main);
            calls.map(|it| times[it]).max_by(|a, b| a.actual.total_cmp(&b.actual))
        };
        let of_slow = slow.iter().filter_map(|&visit| shown(visit));
        let before = median(of_slow.clone().map(|time| time.usual));
        let after = median(of_slow.map(|time| time.actual));
        let (added, share) = (self.added(rise), rise.episode.inside.share());
        let hits: Vec<usize> = slow.iter().map(|visit| visit.node).collect();
        let severity = added / (added + self.request_seconds(rise));
        let place = match caller.filter(|_| is_on_the_way) {
            Some((caller, _)) => format!(", lost between {caller} and {}", origin.service),
            None if callees > 0 && !is_call && self.reach != Place::External => {
                ", excluding callees".to_owned()
            }
            None => String::new(),
        };
        let requests = self.requests_text(&origin);
        let share_text = format!("{} of {requests}", percent(share));
        let frequency = if is_call { self.higher_frequency(rise, main) } else { None };
        let load = frequency.map_or_else(String::new, |(usual, now)| {
            format!("; {} of {requests} make this call (was {})", percent(now), percent(usual))
        });
        let causes = frequent(rise.hits.iter().map(|&at| self.cause(self.traces[at])));
        let is_of_other_fault = |at: usize| {
            !rise.episode.cells.contains(&at)
                && rise.outside.binary_search(&at).is_err()
                && self.times[at].ratio() >= SIZES_MIN[0].0
                && !causes.contains(&self.cause(self.traces[at]))
        };
        let charted: Vec<(usize, f64)> = (0..self.traces.len())
            .filter(|&at| !is_of_other_fault(at))
            .filter_map(|at| slowest(&at))
            .filter_map(|visit| Some((visit.node, shown(visit)?.actual)))
            .collect();
        let observations = charted.iter().map(|it| (forest.nodes[it.0].start(), it.1));
        let series = chart::largest(observations, share);
        let spans: Vec<usize> = votes.iter().map(|vote| vote.node).collect();
        let is_in_dependency = main_dependency(self.visits, &spans).is_some_and(|name| {
            let healthy: Vec<&Visit> = rise.outside.iter().map(|&at| self.traces[at][0]).collect();
            !is_caller_slow(self.visits, name, &spans, &slow, &healthy)
        });
        votes.retain(|vote| operation(vote) == main);
        Some(Finding {
            summary: format!(
                "{} is slow in {share_text}: {} instead of {}{place}{load}",
                named(&origin),
                duration(after),
                duration(before)
            ),
            query: self.query(main, &votes),
            origin,
            detail: Detail::Latency(Delay {
                added,
                request_seconds: self.request_seconds(rise),
                is_in_dependency,
                gap_from: caller.filter(|_| is_on_the_way).map(|(caller, _)| caller.to_owned()),
                delays_callees,
                is_in_leaf,
                is_more_frequent: frequency.is_some(),
                spans,
                charted,
                share_text,
            }),
            period: rise.episode.period,
            score: rise.episode.score,
            harm: severity * hits_per_second(self.visits, sample, &hits, &rise.episode.period),
            before,
            after,
            share,
            hits,
            series,
            others: rise.others().map(|at| self.traces[at][0].node).collect(),
        })
    }

    /// Selects the spans of an operation that are as slow as nine in ten of its hits. If the time is
    /// in the gap, only the parent's duration shows it.
    fn query(&self, operation: usize, votes: &[Vote<'_>]) -> String {
        let forest = self.visits.forest;
        let (service, name) = forest.operations[operation];
        let condition = operation_condition(service, name);
        let is_inbound = |vote: &&Vote<'_>| vote.place == Place::Inbound;
        let by_parent = votes.iter().filter(is_inbound).count() * 2 > votes.len();
        let spans = votes
            .iter()
            .filter(|vote| is_inbound(vote) == by_parent)
            .map(|vote| if vote.place == Place::Outbound { vote.visit.node } else { vote.node });
        let slow =
            duration_condition(quantile(spans.map(|node| forest.nodes[node].seconds()), 0.1));
        if by_parent {
            format!("{{ {slow} }} > {{ {condition} }}")
        } else {
            format!("{{ {condition} && {slow} }}")
        }
    }
}

/// The span in which a slow visit has lost the most time.
struct Vote<'a> {
    visit: &'a Visit,
    place: Place,
    node: usize,
}
