//! Chooses the origin of each fault: the smallest component that explains its symptoms.
//!
//! The candidates are the [components](crate::components) of the spans in which the error begins or
//! the time is lost. A candidate *explains* a fault if it takes part in most of these spans, and the
//! same steps are healthy without it. It also needs [`Support`], because a service with one pod is
//! "explained" by that pod, its node and its zone alike. The candidate that explains most of the
//! concurrent faults wins, and these become one. Without a candidate, the service is the origin.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashSet;
use skein_base::{error::Result, stop};

use crate::{
    answers::{Operation, Release},
    chart,
    components::{Class, Component, ends},
    find::{Detail, Finding, error_rates},
    merge::Fault,
    releases,
    scan::{Period, TOGETHER_SECONDS, Tally},
    statistics::{difference_at_least, median, quantile},
    targets,
    text::{duration_condition, percent},
    unreachable,
    vanished::{self, Vanished},
    visits::{Role, Use, Visits},
};

/// The maximum number of faults that are examined, and of faults whose candidates are tried. Both
/// cost passes over the sample.
const FAULTS_MAX: usize = 200;
const SEARCHES_MAX: usize = 20;

/// The maximum number of spans per fault that are examined. The first ones are a fair sample.
const SPANS_MAX: usize = 4000;

/// A candidate must take part in this share of a fault's spans. The rest is background noise.
const COVERAGE_MIN: f64 = 2.0 / 3.0;

/// Spans must be affected this many times as often with a candidate as without it.
const CONTRAST_MIN: f64 = 3.0;

/// A smaller component wins if it explains this share of what the best one explains.
const NEARLY_ALL: f64 = 0.8;

/// Fewer spans do not show that a service or a callee is healthy.
const SPANS_MIN: f64 = 10.0;

/// Why a candidate is a better origin than the service. The stronger reason comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Support {
    /// Other services that depend on it are affected too.
    Shared,
    /// The fault is confined to it.
    Confined,
}

/// The spans that show one fault.
struct Symptoms<'a> {
    period: Period,
    /// The share of the fault's spans in which each component takes part.
    coverage: BTreeMap<Component<'a>, f64>,
    /// The same for unanswered calls, whose spans do not name the components that are down.
    vanished: Vanished<'a>,
    /// The spans of the same steps during the fault.
    peers: Vec<usize>,
    test: Test,
}

/// Tells whether a span is affected.
enum Test {
    Failed,
    /// Its self time is at least this many times the usual one.
    Slower(f64),
    Among(HashSet<usize>),
}

/// Sets the origins of `faults`, and merges those with the same origin. Errors: `Cancelled`.
pub(crate) fn choose(
    faults: Vec<Fault>,
    visits: &Visits<'_>,
    releases: &[Release],
) -> Result<Vec<Fault>> {
    let mut open: Vec<(Symptoms<'_>, Fault)> = Vec::new();
    let mut done: Vec<Fault> = Vec::new();
    for fault in faults {
        stop::check()?;
        if fault.finding.detail.hits_requests() && open.len() < FAULTS_MAX {
            open.push((Symptoms::new(locating(&fault, visits), visits), fault));
        } else {
            done.push(fault);
        }
    }
    // A fault without a candidate stays open: the origin of a later one may explain it.
    let mut at = 0;
    for _ in 0..SEARCHES_MAX {
        stop::check()?;
        let Some((own, fault)) = open.get(at) else { break };
        let search =
            Search { visits, releases, faults: &open, own, finding: locating(fault, visits) };
        let Some(origin) = search.best() else {
            at += 1;
            continue;
        };
        let (own, mut fault) = open.remove(at);
        for other in (0..open.len()).rev() {
            if open[other].0.shared_with(&own, origin, visits).is_some() {
                fault.absorb(open.remove(other).1, visits);
                at -= usize::from(other < at);
            }
        }
        blame(&mut fault, origin, visits);
        narrow_chart(&mut fault.finding, origin, visits);
        if let Some(summary) = own.with_extent(&fault.finding, origin, visits) {
            fault.finding.summary = summary;
        }
        let same = done.iter().position(|it| {
            origin.class.origin_type().is_shared()
                && it.component == fault.component
                && it.finding.period.overlaps(&fault.finding.period)
        });
        match same {
            Some(same) => done[same].absorb(fault, visits),
            None => done.push(fault),
        }
    }
    done.extend(open.into_iter().map(|(_, fault)| fault));
    Ok(done)
}

/// Limits the chart of a slowdown to the calls of its origin while it lasts. In a step without any,
/// the healthy calls of other pods would look like a recovery.
fn narrow_chart<'a>(finding: &mut Finding, origin: Component<'a>, visits: &Visits<'a>) {
    let Detail::Latency(delay) = &finding.detail else { return };
    let is_own = |node: usize| origin.end_in(visits, node).is_some();
    let is_part = matches!(origin.class, Class::Pod | Class::Version | Class::Node | Class::Zone);
    if !is_part || !finding.hits.iter().any(|&node| is_own(node)) {
        return;
    }
    let start = |node: usize| visits.forest.nodes[node].start();
    let period = finding.period;
    let calls = delay.charted.iter().filter(|it| is_own(it.0) || !period.contains(start(it.0)));
    finding.series = chart::largest(calls.map(|it| (start(it.0), it.1)), finding.share);
}

/// Returns the finding that locates a fault. If callers give up on a slow service, their errors do
/// not show where the time is lost.
fn locating<'f>(fault: &'f Fault, visits: &Visits<'_>) -> &'f Finding {
    let main = &fault.finding;
    if matches!(main.detail, Detail::Errors) {
        if main.dependency(visits).is_some() {
            return main;
        }
        let mut own = fault.symptoms.iter().filter(|it| it.origin.service == main.origin.service);
        if let Some(cause) = own.find(|it| it.holds_up(main, visits)) {
            return cause;
        }
    }
    let slowdown = fault.symptoms.iter().find(|it| {
        matches!(it.detail, Detail::Latency(_)) && it.origin.service == main.origin.service
    });
    slowdown.filter(|it| it.precedes(main) || main.fails_in(Role::Client, visits)).unwrap_or(main)
}

impl<'a> Symptoms<'a> {
    fn new(finding: &Finding, visits: &Visits<'a>) -> Self {
        let (nodes, period) = (&visits.forest.nodes, finding.period);
        let mut spans = finding.culprits().to_vec();
        spans.sort_unstable();
        spans.truncate(SPANS_MAX);
        let mut coverage: BTreeMap<Component<'a>, f64> = BTreeMap::new();
        for component in spans.iter().flat_map(|&node| Component::all(visits, node)) {
            *coverage.entry(component).or_default() += 1.0;
        }
        coverage.values_mut().for_each(|count| *count /= spans.len() as f64);
        coverage.retain(|_, share| *share >= COVERAGE_MIN);
        let step = |node: usize| match visits.callee(node) {
            Some(callee) => (true, callee, callee),
            None => (false, nodes[node].operation, visits.step(node)),
        };
        let mut steps: HashSet<(bool, usize, usize)> =
            spans.iter().map(|&node| step(node)).collect();
        // A stray error inside the callee must not make its spans the healthy peers of failed calls.
        let calls = spans.iter().filter(|&&node| step(node).0).count();
        if calls as f64 >= COVERAGE_MIN * spans.len() as f64 {
            steps.retain(|step| step.0);
        } else if (spans.len() - calls) as f64 >= COVERAGE_MIN * spans.len() as f64 {
            steps.retain(|step| !step.0);
        }
        let peers: Vec<usize> = (0..nodes.len())
            .filter(|&node| period.contains(nodes[node].start()) && steps.contains(&step(node)))
            .take(SPANS_MAX)
            .collect();
        let test = match finding.detail {
            Detail::Errors => Test::Failed,
            // Halfway between healthy and slow, on a logarithmic scale.
            Detail::Latency(_) => Test::Slower(
                median(spans.iter().map(|&it| visits.times[it].ratio())).sqrt().max(2.0),
            ),
            _ => Test::Among(spans.into_iter().collect()),
        };
        let mut vanished = Vanished::default();
        if finding.fails_in(Role::Unanswered, visits) {
            vanished = vanished::components(finding, visits);
            vanished.certain.retain(|_, share| *share >= COVERAGE_MIN);
            if vanished.certain.is_empty() {
                vanished.certain = unreachable::places(finding, visits);
                vanished.certain.retain(|_, share| *share >= COVERAGE_MIN);
                vanished.is_partial = true;
            }
        }
        Self { period, coverage, vanished, peers, test }
    }

    fn count(&self, tally: &mut Tally, node: usize, visits: &Visits<'a>) {
        let is_affected = match &self.test {
            Test::Failed => visits.origins[node],
            Test::Slower(factor) => visits.times[node].ratio() >= *factor,
            Test::Among(spans) => spans.contains(&node),
        };
        tally.hits += f64::from(u8::from(is_affected));
        tally.all += 1.0;
    }

    /// Counts the affected peers with a component and without it.
    fn contrast(&self, component: Component<'a>, visits: &Visits<'a>) -> (Tally, Tally) {
        let (mut with, mut without) = (Tally::default(), Tally::default());
        for &node in &self.peers {
            let is_own = |end: usize| Some(visits.forest.service(end)) == component.service;
            let is_alternative = match component.class {
                Class::Version | Class::Pod => ends(visits, node).any(is_own),
                Class::Caller => !is_own(node) && visits.callee(node).is_some(),
                _ => true,
            };
            if component.end_in(visits, node).is_some() {
                self.count(&mut with, node, visits);
            } else if is_alternative {
                self.count(&mut without, node, visits);
            }
        }
        (with, without)
    }

    /// Returns a summary that says how badly the origin itself is hit. The figures of a finding are
    /// those of a whole service.
    fn with_extent(
        &self,
        finding: &Finding,
        origin: Component<'a>,
        visits: &Visits<'a>,
    ) -> Option<String> {
        let (place, summary) = (origin.class.origin_type(), &finding.summary);
        if self.vanished.certain.contains_key(&origin) {
            let state =
                if self.vanished.is_partial { "loses traffic" } else { "has stopped serving" };
            return Some(format!("{summary}; this {place} {state}"));
        }
        let symptom = match (origin.class, &self.test) {
            (Class::Caller | Class::Callee | Class::Mentioned, _) | (_, Test::Among(_)) => {
                return None;
            }
            (_, Test::Failed) => "fail",
            (_, Test::Slower(_)) => "are slow",
        };
        let (with, without) = self.contrast(origin, visits);
        // If only error messages name a dependency, its successful calls are unknown.
        let is_measured = !matches!(origin.class, Class::Database | Class::Host)
            || self.peers.iter().all(|&it| visits.address(it).is_some());
        if !is_measured || !is_worse(with, without) {
            return None;
        }
        let here = percent(with.share());
        let elsewhere = format!("{} on other {place}s", percent(without.share()));
        let overall = error_rates(finding.before, finding.after);
        if matches!(self.test, Test::Failed)
            && origin.service.is_some()
            && summary.contains(&overall)
        {
            let own = format!("{here} of the calls ({elsewhere})");
            return Some(summary.replacen(&overall, &own, 1));
        }
        if let (Test::Slower(_), Detail::Latency(delay)) = (&self.test, &finding.detail)
            && summary.contains(delay.share_text.as_str())
        {
            let own = format!("{here} of the calls on this {place} ({elsewhere})");
            return Some(summary.replacen(delay.share_text.as_str(), &own, 1));
        }
        Some(format!("{summary}; {here} {symptom} on this {place}"))
    }

    /// Returns whether `whole` is a node or zone that is also affected outside of its `part`.
    fn extends_beyond(
        &self,
        part: Component<'a>,
        whole: Component<'a>,
        visits: &Visits<'a>,
    ) -> bool {
        if !matches!(
            (part.class, whole.class),
            (Class::Pod, Class::Node) | (Class::Pod | Class::Node, Class::Zone)
        ) {
            return false;
        }
        let mut sides = [Tally::default(); 2];
        for &node in self.peers.iter().filter(|&&node| part.end_in(visits, node).is_none()) {
            self.count(&mut sides[usize::from(whole.end_in(visits, node).is_some())], node, visits);
        }
        is_worse(sides[1], sides[0])
    }

    /// Returns the coverage if the origin of another fault explains these symptoms too.
    fn shared_with(&self, other: &Self, origin: Component<'a>, visits: &Visits<'a>) -> Option<f64> {
        let is_down = other.vanished.certain.contains_key(&origin)
            && self.vanished.possible.contains(&origin)
            && self.period.begins_with(&other.period);
        self.explained(origin, &other.period, visits).or(is_down.then_some(COVERAGE_MIN))
    }

    /// Returns the coverage if a fault of `component` during `period` explains these symptoms.
    fn explained(
        &self,
        component: Component<'a>,
        period: &Period,
        visits: &Visits<'a>,
    ) -> Option<f64> {
        if let Some(&share) = self.vanished.certain.get(&component) {
            return self.period.overlaps(period).then_some(share);
        }
        let coverage = *self.coverage.get(&component).filter(|_| self.period.overlaps(period))?;
        let (with, without) = self.contrast(component, visits);
        // If the service runs nowhere else, only the timing connects it with the component.
        let is_connected = without.all > 0.0
            || self.period.begins_with(period)
            || matches!(component.class, Class::Database | Class::Host);
        (is_connected && with.share() >= CONTRAST_MIN * without.share()).then_some(coverage)
    }
}

/// The search for the origin of one fault.
struct Search<'s, 'a> {
    visits: &'s Visits<'a>,
    releases: &'s [Release],
    faults: &'s [(Symptoms<'a>, Fault)],
    own: &'s Symptoms<'a>,
    finding: &'s Finding,
}

impl<'a> Search<'_, 'a> {
    fn best(&self) -> Option<Component<'a>> {
        let mut candidates: Vec<(Support, Component<'a>, f64)> = Vec::new();
        // If a part of the callee is down, it does not matter where the calls come from.
        let Symptoms { coverage, vanished, .. } = self.own;
        let suspects = if vanished.certain.is_empty() { coverage } else { &vanished.certain };
        for &component in suspects.keys() {
            if self.own.explained(component, &self.own.period, self.visits).is_none() {
                continue;
            }
            let (mut explained, mut services) = (0.0, BTreeSet::new());
            for (symptoms, fault) in self.faults {
                if let Some(share) = symptoms.shared_with(self.own, component, self.visits) {
                    explained += share;
                    services.insert(fault.finding.origin.service.as_str());
                }
            }
            if let Some(support) = self.support(component, services.len()) {
                candidates.push((support, component, explained));
            }
        }
        let most = candidates.iter().map(|it| it.2).fold(0.0, f64::max);
        candidates.retain(|it| it.2 >= NEARLY_ALL * most);
        let is_too_small = |part: Component<'a>| {
            candidates.iter().any(|it| self.own.extends_beyond(part, it.1, self.visits))
        };
        candidates
            .iter()
            .filter(|it| !is_too_small(it.1))
            .map(|it| (it.0, it.1))
            .min()
            .map(|it| it.1)
    }

    /// `services` is the number of services whose faults the component explains.
    fn support(&self, component: Component<'a>, services: usize) -> Option<Support> {
        let (with, without) = self.own.contrast(component, self.visits);
        let stands_out = is_worse(with, without);
        let detail = &self.finding.detail;
        let (is_shared, is_confined) = match component.class {
            class if self.own.vanished.certain.contains_key(&component) => {
                (services > 1 || self.own.vanished.is_partial, class == Class::Pod)
            }
            Class::Version => (false, stands_out || self.begins_with_release(component)),
            Class::Pod => (false, stands_out),
            Class::Caller => {
                let is_error = matches!(detail, Detail::Errors);
                (false, is_error && (stands_out || self.most_targets_fail(component.name)))
            }
            Class::Database | Class::Host => {
                let is_its_fault = self.finding.dependency(self.visits) == Some(component.name);
                // Waits for the caller's own pool say nothing about the server, unless others wait too.
                let is_shared = services > 1 || (is_its_fault && self.other_users(component).0 > 0);
                (
                    is_shared,
                    is_its_fault
                        && (matches!(detail, Detail::Errors)
                            || !self.is_fast_for_others(component)),
                )
            }
            Class::Callee => (false, matches!(detail, Detail::Errors)),
            Class::Queue => (false, matches!(detail, Detail::Waiting | Detail::Unconsumed)),
            // One service may use a callee's name as an ordinary word: "cart is empty".
            Class::Mentioned => (services > 1, false),
            Class::Node | Class::Zone if self.has_siblings(component) => {
                let (affected, others) = self.other_users(component);
                (affected > 0 && (stands_out || 2 * affected >= others), stands_out)
            }
            Class::Node | Class::Zone => (false, false),
        };
        is_shared.then_some(Support::Shared).or(is_confined.then_some(Support::Confined))
    }

    /// Returns whether other services get prompt answers to the very statements that are slow here. The
    /// time is then lost in the caller's driver. Their other statements prove nothing, because a lock or
    /// a missing index hits only one table.
    fn is_fast_for_others(&self, dependency: Component<'a>) -> bool {
        let (visits, forest) = (self.visits, self.visits.forest);
        let statement = |node: usize| {
            targets::statement(visits, node).unwrap_or_else(|| forest.name(node).to_owned())
        };
        let calls = (0..forest.nodes.len()).filter(|&node| {
            visits.dependency(node) == Some(dependency.name)
                && visits.uses[node] > Use::Example
                && forest.service(node) != self.finding.origin.service
                && self.own.period.contains(forest.nodes[node].start())
        });
        let mut others: BTreeMap<String, Tally> = BTreeMap::new();
        for node in calls.take(SPANS_MAX) {
            self.own.count(others.entry(statement(node)).or_default(), node, visits);
        }
        others
            .retain(|_, it| it.all >= SPANS_MIN && CONTRAST_MIN * it.share() <= self.finding.share);
        let slow = self.finding.culprits().iter().take(SPANS_MAX);
        2 * slow.clone().filter(|&&it| others.contains_key(&statement(it))).count() > slow.len()
    }

    fn begins_with_release(&self, version: Component<'a>) -> bool {
        let period = &self.own.period;
        releases::before(self.releases, version.service.unwrap_or_default(), period).is_some_and(
            |it| {
                it.version == version.name
                    && f64::from(it.time) >= period.earliest - TOGETHER_SECONDS
            },
        )
    }

    /// The only node or zone of a system takes part in every fault.
    fn has_siblings(&self, component: Component<'a>) -> bool {
        let mut all =
            self.visits.all.iter().filter_map(|it| component.class.of(self.visits, it.node));
        all.any(|other| other != component)
    }

    /// Returns the number of other services that got worse on a component, and of all that use it.
    fn other_users(&self, component: Component<'a>) -> (usize, usize) {
        let (visits, forest) = (self.visits, self.visits.forest);
        let service = self.finding.origin.service.as_str();
        let mut users: BTreeMap<&str, [Tally; 2]> = BTreeMap::new();
        for node in (0..forest.nodes.len()).filter(|&node| visits.uses[node] > Use::Example) {
            let callee = visits.callee(node).map(|callee| forest.operations[callee].0);
            if forest.service(node) != service
                && callee != Some(service)
                && let Some(end) = component.end_in(visits, node)
            {
                let side = usize::from(self.own.period.contains(forest.nodes[node].start()));
                self.own.count(
                    &mut users.entry(forest.service(end)).or_default()[side],
                    node,
                    visits,
                );
            }
        }
        users.retain(|_, sides| sides[1].all >= SPANS_MIN);
        (users.values().filter(|sides| is_worse(sides[1], sides[0])).count(), users.len())
    }

    /// Returns whether the calls of a service to several targets, and to most of them, began to fail.
    fn most_targets_fail(&self, service: &str) -> bool {
        let (visits, forest) = (self.visits, self.visits.forest);
        let mut targets: BTreeMap<&str, [Tally; 2]> = BTreeMap::new();
        for node in (0..forest.nodes.len()).filter(|&node| forest.service(node) == service) {
            let callee = visits.callee(node).map(|callee| forest.operations[callee].0);
            let external = || visits.targets[node].map(|it| it.name);
            if let Some(target) = callee.or_else(external) {
                let side = usize::from(self.own.period.contains(forest.nodes[node].start()));
                self.own.count(&mut targets.entry(target).or_default()[side], node, visits);
            }
        }
        targets.retain(|_, sides| sides[1].all >= SPANS_MIN);
        let failing = targets.values().filter(|sides| is_worse(sides[1], sides[0])).count();
        failing > 1 && 2 * failing >= targets.len()
    }
}

/// Returns whether one side is affected much more often than the other, and not by chance.
fn is_worse(one: Tally, other: Tally) -> bool {
    let counts = |tally: Tally| (tally.hits as usize, tally.all as usize);
    one.all > 0.0
        && other.all > 0.0
        && one.share() >= CONTRAST_MIN * other.share()
        && difference_at_least(counts(one), counts(other)) > 0.0
}

/// Makes `component` the origin of a fault.
fn blame<'a>(fault: &mut Fault, component: Component<'a>, visits: &Visits<'a>) {
    let (finding, name) = (&mut fault.finding, component.name);
    let origin_type = component.class.origin_type();
    let cause = match (component.class, component.service) {
        (Class::Caller, _) => format!("Outgoing calls of {name} fail"),
        (Class::Callee | Class::Mentioned, _) => format!("Calls to {name} fail"),
        (Class::Database | Class::Host, _) => {
            let system = (0..visits.targets.len())
                .find(|&it| visits.address(it) == Some(name) && visits.dependency(it).is_some())
                .and_then(|it| targets::system(visits, it));
            match system.filter(|&it| !name.contains(it)) {
                Some(system) => format!("In calls to {origin_type} {name} ({system})"),
                None => format!("In calls to {origin_type} {name}"),
            }
        }
        (_, Some(service)) if service != finding.origin.service => {
            format!("On {origin_type} {name} of {service}")
        }
        _ => format!("On {origin_type} {name}"),
    };
    finding.summary = format!("{cause}: {}", finding.summary);
    if let Some(service) = component.service
        && (service != finding.origin.service || component.class == Class::Caller)
    {
        finding.origin = Operation { service: service.to_owned(), operation: String::new() };
    }
    if matches!(component.class, Class::Database | Class::Host)
        && let Some(query) = query_by_address(finding, name, visits)
    {
        finding.query = query;
    }
    fault.component = Some((origin_type, name.to_owned()));
}

/// Returns TraceQL for the affected calls to an address, from all services.
fn query_by_address(finding: &Finding, address: &str, visits: &Visits<'_>) -> Option<String> {
    let nodes = &visits.forest.nodes;
    let mut calls = finding.culprits().to_vec();
    calls.retain(|&node| visits.address(node) == Some(address));
    if 2 * calls.len() < finding.culprits().len() {
        return None;
    }
    let condition = targets::condition(visits, *calls.last()?)?;
    let symptom = match finding.detail {
        Detail::Errors => "status = error".to_owned(),
        Detail::Latency(_) => {
            duration_condition(quantile(calls.iter().map(|&it| nodes[it].seconds()), 0.1))
        }
        _ => return None,
    };
    Some(format!("{{ {condition} && {symptom} }}"))
}
