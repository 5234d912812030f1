//! An operation makes a call more often than before, or leaves it out.

use std::collections::BTreeMap;

use hashbrown::HashMap;

use super::{Detail, Finding, hits_per_second, named};
use crate::{
    chart,
    labels::Label,
    requests::TraceKind,
    rise::{self, Rise, SECONDS_MIN},
    sample::Sample,
    scan::{self, Cell, Episode, Rule},
    statistics::{heaviest, median, quantile, usual},
    text::{duration, number, operation_condition, percent},
    visits::{Role, Use, Visits},
};

/// The most calls of one operation that are searched, those that most of its spans make.
const CALLS_MAX: usize = 64;

/// A call is repeated if it is made this many times as often as before.
const REPEATS_FACTOR: f64 = 3.0;

/// Only a call that this part of the spans made can go missing. Rarer ones depend on the request.
const PRESENT_MIN: f64 = 0.75;

/// The share of the spans without the call must grow by this factor, and by this much.
const MISSING_FACTOR: f64 = 3.0;
const MISSING_MIN: f64 = 0.1;

/// Calls depend on what users ask for, and a few users may ask for the same for a minute. So a call
/// must be missing in this many traces.
const MISSING_TRACES_MIN: f64 = 50.0;

/// Other calls may be meant, so a request with them counts a quarter of a failed one.
const SEVERITY: f64 = 0.25;

/// The spans of one operation, in the order of time, and how often each makes one call.
struct Calls<'a> {
    visits: &'a Visits<'a>,
    sample: &'a Sample,
    parents: &'a [usize],
    /// The operation that is called: that of the server span, or else of the child.
    call: usize,
    counts: Vec<f64>,
    peers: usize,
}

pub(super) fn find(visits: &Visits<'_>, sample: &Sample) -> Vec<Finding> {
    let nodes = &visits.forest.nodes;
    let mut operations: HashMap<(usize, usize), Vec<usize>> = HashMap::new();
    for node in (0..nodes.len()).filter(|&node| is_regular(visits, node)) {
        let parents = operations.entry((nodes[node].operation, visits.step(node))).or_default();
        // Spans of one trace share their fate, so only the first of them is an observation.
        if parents.last().is_none_or(|&last| nodes[last].trace != nodes[node].trace) {
            parents.push(node);
        }
    }
    let mut operations: Vec<((usize, usize), Vec<usize>)> = operations.into_iter().collect();
    operations.sort_unstable_by_key(|it| it.0);
    let mut series = Vec::new();
    for (_, parents) in &mut operations {
        visits.forest.sort_by_start(parents);
        series.extend(callers(visits, parents).into_iter().map(|call| (&*parents, call)));
    }
    let mut findings = Vec::new();
    for (parents, (call, places)) in &series {
        if (parents.len() as f64) < scan::OBSERVATIONS_MIN {
            continue;
        }
        let mut counts = vec![0.0; parents.len()];
        places.iter().for_each(|&at| counts[at] += 1.0);
        let calls = Calls { visits, sample, parents, call: *call, counts, peers: series.len() };
        findings.extend(calls.repeated());
        findings.extend(calls.missing());
    }
    findings
}

/// After an error, calls are retried or skipped. That is a part of the error.
fn is_regular(visits: &Visits<'_>, node: usize) -> bool {
    let nodes = &visits.forest.nodes;
    let is_sound = |child: usize| !nodes[child].failed && visits.roles[child] != Role::Unanswered;
    visits.uses[node] > Use::Example
        && !matches!(visits.trace_kind(node), TraceKind::Probe | TraceKind::Poll)
        && visits.roles[node] == Role::Work
        && !nodes[node].failed
        && visits.forest.children(node).all(is_sound)
}

fn called(visits: &Visits<'_>, child: usize) -> usize {
    visits.callee(child).unwrap_or(visits.forest.nodes[child].operation)
}

/// Returns the calls that the spans make, each with the place of its span for each time it is made.
fn callers(visits: &Visits<'_>, parents: &[usize]) -> Vec<(usize, Vec<usize>)> {
    let mut calls: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (at, &parent) in parents.iter().enumerate() {
        // A consumer's span comes when it likes, perhaps after the window.
        let children = (visits.forest.children(parent))
            .filter(|&child| visits.forest.nodes[child].kind != crate::Kind::Consumer);
        children.for_each(|child| calls.entry(called(visits, child)).or_default().push(at));
    }
    let mut calls: Vec<_> = calls.into_iter().collect();
    calls.retain(|(_, places)| places.len() as f64 >= scan::HITS_MIN);
    calls.sort_by_key(|(_, places)| std::cmp::Reverse(places.len()));
    calls.truncate(CALLS_MAX);
    calls
}

impl Calls<'_> {
    fn time(&self, at: usize) -> f64 {
        self.visits.forest.nodes[self.parents[at]].start()
    }

    fn repeated(&self) -> Vec<Finding> {
        // Most operations always make the same calls. A hit has at least twice the usual number.
        let fewest = self.counts.iter().copied().fold(f64::MAX, f64::min).max(1.0);
        if self.counts.iter().all(|&count| count < 2.0 * fewest) {
            return Vec::new();
        }
        let usual = usual(self.counts.iter().copied()).max(1.0);
        let ratios: Vec<f64> = self.counts.iter().map(|count| count / usual).collect();
        let seconds_of = |at: usize| self.visits.forest.nodes[self.parents[at]].seconds();
        let describe =
            |at: usize| Cell { seconds: seconds_of(at), ..Cell::one(self.time(at), false) };
        let until = self.visits.complete_until;
        let rises = rise::rises(&ratios, describe, self.peers, until, false, |rise| {
            let seconds = |places: &[usize]| median(places.iter().map(|&at| seconds_of(at)));
            rise.factor >= REPEATS_FACTOR
                && rise::has_baseline(
                    rise.outside.len(),
                    seconds(&rise.hits) - seconds(&rise.outside),
                )
        });
        rises.iter().map(|rise| self.of_repeats(rise)).collect()
    }

    fn of_repeats(&self, rise: &Rise) -> Finding {
        let counts =
            |places: &[usize]| places.iter().map(|&at| self.counts[at]).collect::<Vec<_>>();
        let (before, after) = (median(counts(&rise.outside)), median(counts(&rise.hits)));
        let seconds = |places: &[usize]| {
            median(places.iter().map(|&at| self.visits.forest.nodes[self.parents[at]].seconds()))
        };
        let (usual_seconds, slow_seconds) = (seconds(&rise.outside), seconds(&rise.hits));
        let (parent, child) = self.conditions(&rise.hits);
        let (visits, forest) = (self.visits, self.visits.forest);
        let mut calls: Vec<usize> =
            rise.hits.iter().flat_map(|&at| forest.children(self.parents[at])).collect();
        calls.retain(|&it| called(visits, it) == self.call);
        let is_request = calls.iter().any(|&it| {
            let text = visits.label(it, Label::Statement).or(visits.label(it, Label::Url));
            text.is_some() || visits.callee(it).is_some()
        });
        let seconds = median(calls.iter().map(|&it| forest.nodes[it].seconds()));
        let detail = Detail::RepeatedCalls { call: self.call, is_request, seconds };
        let mut finding = self.finding(detail, &rise.episode, &rise.hits, rise.others());
        finding.summary = format!(
            "{} calls {} {} times instead of {} in {} of its requests, which take {} instead of {}",
            named(&finding.origin),
            self.call_name(),
            number(after),
            number(before),
            percent(finding.share),
            duration(slow_seconds),
            duration(usual_seconds)
        );
        let least = quantile(counts(&rise.hits), 0.1);
        finding.query = format!("{{ {parent} }} > {{ {child} }} | count() >= {least}");
        finding.harm *= SEVERITY.max(1.0 - usual_seconds / slow_seconds);
        Finding { before, after, ..finding }
    }

    fn missing(&self) -> Vec<Finding> {
        if (self.counts.iter().filter(|&&count| count == 0.0).count() as f64) < MISSING_TRACES_MIN {
            return Vec::new();
        }
        // A trace that was read for a candidate has the candidate's call for sure.
        let mut places: Vec<usize> = (0..self.parents.len()).collect();
        places.retain(|&at| self.visits.uses[self.parents[at]] == Use::All);
        let lacks = |at: &usize| self.counts[*at] == 0.0;
        let cells: Vec<Cell> =
            places.iter().map(|at| Cell::one(self.time(*at), lacks(at))).collect();
        // A call that is missing from the start is a call that was added later.
        let (peers, factor) = (self.peers, MISSING_FACTOR);
        let rule = Rule {
            peers,
            factor,
            seconds_min: SECONDS_MIN,
            from_start: false,
            complete_until: self.visits.complete_until,
        };
        let mut findings = Vec::new();
        for episode in scan::episodes(&cells, rule) {
            let (before, after) = (1.0 - episode.outside.share(), 1.0 - episode.inside.share());
            // If most of the window is like a period that has ended, the time after it is the change.
            let is_usual = episode.period.end.is_some() && episode.inside.all > episode.outside.all;
            if before < PRESENT_MIN
                || before - after < MISSING_MIN
                || episode.inside.hits < MISSING_TRACES_MIN
                || is_usual
            {
                continue;
            }
            let hits: Vec<_> =
                places[episode.cells.clone()].iter().copied().filter(lacks).collect();
            let others: Vec<_> = places.iter().copied().filter(|at| !lacks(at)).collect();
            let (parent, child) = self.conditions(&others);
            let mut finding = self.finding(
                Detail::MissingCalls { call: self.call },
                &episode,
                &hits,
                others.into_iter(),
            );
            finding.summary = format!(
                "{} calls {} in {} of its requests (was {})",
                named(&finding.origin),
                self.call_name(),
                percent(after),
                percent(before)
            );
            finding.query = format!("{{ {child} }} !< {{ {parent} }}");
            finding.harm *= SEVERITY;
            findings.push(Finding { before, after, ..finding });
        }
        findings
    }

    /// Returns the parts of a finding that both kinds share.
    fn finding(
        &self,
        detail: Detail,
        episode: &Episode,
        hits: &[usize],
        others: impl Iterator<Item = usize>,
    ) -> Finding {
        let forest = self.visits.forest;
        let hits: Vec<usize> = hits.iter().map(|&at| self.parents[at]).collect();
        let counts = self.counts.iter().enumerate().map(|(at, &count)| (self.time(at), count));
        let series = match detail {
            Detail::MissingCalls { .. } => chart::means(counts.map(|it| (it.0, it.1.min(1.0)))),
            _ => chart::largest(counts, episode.inside.share()),
        };
        Finding {
            series,
            origin: forest.operation(self.visits.step(self.parents[0])),
            detail,
            period: episode.period,
            score: episode.score,
            harm: hits_per_second(self.visits, self.sample, &hits, &episode.period),
            before: 0.0,
            after: 0.0,
            share: episode.inside.share(),
            hits,
            others: others.map(|at| self.parents[at]).collect(),
            summary: String::new(),
            query: String::new(),
        }
    }

    fn call_name(&self) -> String {
        let call = self.visits.forest.operation(self.call);
        let is_local = call.service == self.visits.forest.service(self.parents[0]);
        if is_local { call.operation } else { named(&call) }
    }

    /// Returns the conditions for the operation, and for the child with which these spans call.
    fn conditions(&self, places: &[usize]) -> (String, String) {
        let forest = self.visits.forest;
        let children = (places.iter().flat_map(|&at| forest.children(self.parents[at])))
            .filter(|&child| called(self.visits, child) == self.call);
        let child = heaviest(children.map(|child| (forest.nodes[child].operation, 1.0)));
        let condition = |operation: usize| {
            let (service, name) = forest.operations[operation];
            operation_condition(service, name)
        };
        let parent = forest.nodes[self.parents[0]].operation;
        (condition(parent), condition(child.map_or(self.call, |(child, _)| child)))
    }
}
