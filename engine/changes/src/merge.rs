//! Joins the findings of one fault. One finding *explains* another if both are the same change, or
//! if the other is its consequence. The findings that nothing explains are the faults.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    answers::OriginType,
    find::{Detail, Finding, THREADS_MIN},
    impact::failed_requests,
    labels::Label,
    sample::Sample,
    scan::{Period, TOGETHER_SECONDS},
    visits::{Role, Visits},
};

/// The most findings that are compared with each other, those with the most harm.
const FINDINGS_MAX: usize = 500;

/// A slow callee fills the threads or connections of its caller within this time, if at all.
const SATURATION_SECONDS_MAX: f64 = 300.0;

pub(crate) struct Fault {
    /// The finding that names the origin.
    pub(crate) finding: Finding,
    /// The findings that it explains.
    pub(crate) symptoms: Vec<Finding>,
    /// The type and name of the origin, if `origin` has found a better one than the finding's.
    pub(crate) component: Option<(OriginType, String)>,
}

impl Fault {
    pub(crate) fn findings(&self) -> impl Iterator<Item = &Finding> {
        std::iter::once(&self.finding).chain(&self.symptoms)
    }

    /// Returns the period of the leading finding, from the start of a slowdown that led to it.
    pub(crate) fn period(&self) -> Period {
        let main = &self.finding;
        let is_in_its_dependency = |it: &Finding| {
            matches!(&it.detail, Detail::Latency(delay) if delay.is_in_dependency)
                && it.origin.service == main.origin.service
        };
        let first = (self.symptoms.iter())
            .find(|&it| it.precedes(main) || (is_in_its_dependency(it) && it.turns_into(main)));
        let Period { earliest, start, .. } = first.unwrap_or(&self.finding).period;
        Period { earliest, start, ..self.finding.period }
    }

    /// Adds a fault with the same origin. The most urgent finding leads, so that a rule for errors
    /// still sees them. Errors that a fallback hides are less urgent than those that fail requests.
    pub(crate) fn absorb(&mut self, mut other: Self, visits: &Visits<'_>) {
        let urgency = |it: &Finding| {
            let is_error = matches!(it.detail, Detail::Errors);
            let failed = is_error.then(|| failed_requests(it, visits).len());
            (it.period.end.is_none(), failed, it.harm)
        };
        if urgency(&other.finding) > urgency(&self.finding) {
            std::mem::swap(&mut self.finding, &mut other.finding);
            self.component = other.component;
        }
        self.symptoms.push(other.finding);
        self.symptoms.extend(other.symptoms);
    }

    /// A silent service locates an outage, but the failed calls to it describe the outage.
    fn lead_with_errors(&mut self, visits: &Visits<'_>) {
        if !matches!(self.finding.detail, Detail::Silence { .. })
            || still_answers(&self.finding, visits)
        {
            return;
        }
        let silent = self.finding.origin.clone();
        let errors = self.symptoms.iter_mut().filter(|it| matches!(it.detail, Detail::Errors));
        if let Some(errors) = errors.min_by_key(|it| it.origin.service != silent.service) {
            std::mem::swap(&mut self.finding, errors);
            if self.finding.origin.service != silent.service {
                self.finding.origin = silent;
            }
        }
    }

    /// Once a silent consumer is back, its backlog describes the outage. So does a backlog that
    /// does not go away after its cause.
    fn lead_with_backlog(&mut self) {
        let main = &self.finding;
        let is_back = matches!(main.detail, Detail::Silence { .. }) && main.period.end.is_some();
        let own = self.symptoms.iter_mut().filter(|it| it.origin.service == main.origin.service);
        let backlogs = own.filter(|it| match it.detail {
            Detail::Waiting => is_back || (it.period.end.is_none() && outlasts(it, main)),
            Detail::Unconsumed => is_back && it.period.end.is_none(),
            _ => false,
        });
        if let Some(backlog) = backlogs.min_by_key(|it| matches!(it.detail, Detail::Unconsumed)) {
            std::mem::swap(&mut self.finding, backlog);
        }
    }

    /// Drivers record several spans for a query, such as taking a connection and reading the rows. Of
    /// the repeated calls, the slowest one that asks a server for something describes the fault.
    fn lead_with_query(&mut self) {
        let weight = |it: &Finding| match it.detail {
            Detail::RepeatedCalls { is_request, seconds, .. } => {
                Some((it.period.end.is_none(), is_request, seconds))
            }
            _ => None,
        };
        for symptom in &mut self.symptoms {
            let main = weight(&self.finding);
            if main.is_some() && weight(symptom) > main && symptom.origin == self.finding.origin {
                std::mem::swap(&mut self.finding, symptom);
            }
        }
    }

    /// A slowdown describes a fault if it outlasts the errors, or if it is that of the dependency behind
    /// which other calls queue.
    fn lead_with_slowdown(&mut self, visits: &Visits<'_>, sample: &Sample) {
        for symptom in &mut self.symptoms {
            let (main, period) = (&self.finding, &symptom.period);
            let is_better = match (&main.detail, &symptom.detail) {
                (Detail::Errors, Detail::Latency(_)) => {
                    period.end.is_none()
                        && main.period.end.is_some_and(|end| period.last > end + TOGETHER_SECONDS)
                }
                (Detail::Latency(delay), _) => {
                    !delay.is_in_dependency
                        && symptom.holds_up(main, visits)
                        && symptom.reaches(main, visits, sample)
                        && (period.end.is_none() || main.period.end.is_some())
                }
                _ => false,
            };
            if is_better && symptom.origin.service == main.origin.service {
                std::mem::swap(&mut self.finding, symptom);
            }
        }
    }

    fn harm(&self) -> f64 {
        self.symptoms.iter().fold(self.finding.harm, |harm, symptom| harm.max(symptom.harm))
    }

    /// A fault lasts as long as the same change shows in any series of its service.
    fn add(&mut self, symptom: Finding) {
        let (period, other) = (&mut self.finding.period, &symptom.period);
        if symptom.origin.service == self.finding.origin.service
            && precedence(&symptom.detail) == precedence(&self.finding.detail)
            && period.end.is_some_and(|end| other.last - end > (end - period.start) / 2.0)
        {
            (period.last, period.end) = (other.last, other.end);
        }
        self.symptoms.push(symptom);
    }
}

/// Returns whether a backlog has lasted twice as long as an ended fault.
fn outlasts(backlog: &Finding, fault: &Finding) -> bool {
    fault.period.end.is_some_and(|end| backlog.period.last > end + fault.period.seconds())
}

/// Returns whether most calls to a silent service succeed, so that only its spans are missing.
fn still_answers(silence: &Finding, visits: &Visits<'_>) -> bool {
    let forest = visits.forest;
    let calls = (0..forest.nodes.len()).filter(|&node| {
        visits.roles[node] == Role::Unanswered
            && silence.period.contains(forest.nodes[node].start())
            && visits
                .callee(node)
                .is_some_and(|it| forest.operations[it].0 == silence.origin.service)
    });
    calls.map(|node| if forest.nodes[node].failed { -1_i64 } else { 1 }).sum::<i64>() > 0
}

/// Returns the faults, the most important first, and the number of findings that were left out.
pub(crate) fn faults(
    mut findings: Vec<Finding>,
    visits: &Visits<'_>,
    sample: &Sample,
) -> (Vec<Fault>, usize) {
    findings.sort_by(|a, b| b.harm.total_cmp(&a.harm));
    let left_out = findings.len().saturating_sub(FINDINGS_MAX);
    findings.truncate(FINDINGS_MAX);
    findings.sort_by(|a, b| {
        precedence(&a.detail).cmp(&precedence(&b.detail)).then(b.score.total_cmp(&a.score))
    });

    let facts: Vec<Facts<'_>> = findings.iter().map(|it| Facts::new(it, visits, sample)).collect();
    let mut roots: Vec<usize> = (0..facts.len()).collect();
    let mut join = |explains: &dyn Fn(usize, usize) -> bool| {
        for symptom in (0..facts.len()).rev() {
            let is_cause = |&cause: &usize| roots[cause] != symptom && explains(cause, symptom);
            if roots[symptom] == symptom
                && let Some(root) = (0..facts.len()).find(is_cause).map(|cause| roots[cause])
            {
                roots.iter_mut().filter(|it| **it == symptom).for_each(|it| *it = root);
            }
        }
    };
    join(&|first, second| first < second && facts[first].is_same_as(&facts[second]));
    // A finding of a whole service links those of its operations, also if these are clearer.
    let rank = |at: usize| precedence(&facts[at].finding.detail);
    join(&|one, other| rank(one) == rank(other) && facts[one].is_same_as(&facts[other]));
    // A caller of several saturated services looks slow itself, and would be taken for their cause.
    join(&|cause, symptom| {
        facts[cause].is_in_dependency && facts[cause].saturates(&facts[symptom])
    });
    join(&|cause, symptom| facts[cause].causes(&facts[symptom]));
    join(&|cause, symptom| facts[cause].saturates(&facts[symptom]));

    let mut faults: Vec<Option<Fault>> = findings.iter().map(|_| None).collect();
    let mut symptoms = Vec::new();
    for (at, finding) in findings.into_iter().enumerate() {
        if roots[at] == at {
            faults[at] = Some(Fault { finding, symptoms: Vec::new(), component: None });
        } else {
            symptoms.push((roots[at], finding));
        }
    }
    for (root, symptom) in symptoms {
        if let Some(fault) = &mut faults[root] {
            fault.add(symptom);
        }
    }
    let mut faults: Vec<Fault> = faults.into_iter().flatten().collect();
    for fault in &mut faults {
        fault.lead_with_errors(visits);
        fault.lead_with_backlog();
        fault.lead_with_query();
        fault.lead_with_slowdown(visits, sample);
    }
    faults.sort_by(importance);
    (faults, left_out)
}

/// Faults that go on come first.
fn importance(a: &Fault, b: &Fault) -> Ordering {
    let has_ended = |fault: &Fault| fault.finding.period.end.is_some();
    has_ended(a).cmp(&has_ended(b)).then(b.harm().total_cmp(&a.harm()))
}

/// If one fault has several findings in a service, the one with the lowest number names the fault.
fn precedence(detail: &Detail) -> u8 {
    match detail {
        Detail::Silence { .. } => 0,
        Detail::Errors => 1,
        Detail::RepeatedCalls { .. } => 2,
        Detail::Latency(_) => 3,
        Detail::MissingCalls { .. } => 4,
        Detail::Waiting | Detail::Unconsumed => 5,
        Detail::Traffic => 6,
    }
}

struct Facts<'a> {
    finding: &'a Finding,
    service: &'a str,
    /// The traces that the finding hits, in order.
    traces: Vec<usize>,
    /// The services that its service reaches through calls and messages.
    below: BTreeSet<&'a str>,
    /// Whether callers give up on calls that the service completes.
    is_timeout: bool,
    /// The seconds that a typical hit loses.
    lost_seconds: f64,
    /// Per service that waits for the hits: the mean number of its threads that they keep busy.
    threads: BTreeMap<&'a str, f64>,
    /// Whether most hits wait for a thread or a connection of the service, or give up waiting.
    is_queueing: bool,
    /// Whether the service turns most hits away because it is overloaded.
    is_shedding: bool,
    /// Whether most of the time is lost in the gaps of calls between services.
    is_between_services: bool,
    is_in_dependency: bool,
}

impl<'a> Facts<'a> {
    fn new(finding: &'a Finding, visits: &Visits<'a>, sample: &Sample) -> Self {
        let service = finding.origin.service.as_str();
        let mut traces: Vec<_> =
            finding.hits.iter().map(|&it| visits.forest.nodes[it].trace).collect();
        traces.sort_unstable();
        traces.dedup();
        let (mut below, mut stack) = (BTreeSet::new(), vec![service]);
        while let Some(caller) = stack.pop() {
            let callees = visits.callees.get(caller).into_iter().flatten().copied();
            stack.extend(callees.filter(|callee| below.insert(*callee)));
        }
        let (forest, spans) = (visits.forest, finding.culprits());
        let most = |holds: &dyn Fn(usize) -> bool| {
            2 * spans.iter().filter(|&&it| holds(it)).count() > spans.len()
        };
        let is_error = matches!(finding.detail, Detail::Errors);
        let is_in_gap = matches!(&finding.detail, Detail::Latency(it) if it.gap_from.is_some());
        let is_queueing = is_in_gap
            || most(&|it| {
                visits.waits_for_connection[it] || (is_error && visits.roles[it] != Role::Work)
            });
        let is_shedding = is_error
            && most(&|it| {
                let code = visits.labels.number(forest.nodes[it].row, Label::HttpStatus);
                matches!(code, Some(429 | 503)) && visits.dependency(it).is_none()
            });
        let (lost_seconds, mut threads) =
            (finding.lost_seconds(visits), BTreeMap::<&str, f64>::new());
        // A gap may just as well be the fault of the caller.
        let is_between_services = !is_error && most(&|it| visits.roles[it] == Role::Client);
        if !is_between_services {
            let busy = finding.busy_threads(visits, sample);
            let some = finding.hits.iter().step_by(finding.hits.len() / 100 + 1);
            for &hit in some.clone() {
                for entry in forest.entries_above(hit) {
                    *threads.entry(forest.service(entry)).or_default() += busy / some.len() as f64;
                    if forest.nodes[entry].kind == crate::Kind::Consumer {
                        break;
                    }
                }
            }
        }
        Self {
            finding,
            service,
            traces,
            below,
            is_timeout: finding.fails_in(Role::Client, visits),
            lost_seconds,
            threads,
            is_queueing,
            is_shedding,
            is_between_services,
            is_in_dependency: finding.dependency(visits).is_some(),
        }
    }

    /// Returns whether the other finding has the calls that queue up because this one keeps the threads
    /// or connections of their service busy. They need not reach the slow step themselves.
    fn saturates(&self, other: &Self) -> bool {
        let (cause, symptom) = (&self.finding.period, &other.finding.period);
        // A call that is refused at once has not waited.
        let is_queueing = other.is_queueing || (other.is_between_services && self.is_in_dependency);
        let has_waited = is_queueing && other.lost_seconds >= self.lost_seconds / 20.0;
        (has_waited || other.is_shedding)
            && self.threads.get(other.service).is_some_and(|&it| it >= THREADS_MIN)
            && cause.overlaps(symptom)
            && (cause.earliest - TOGETHER_SECONDS..cause.start + SATURATION_SECONDS_MAX)
                .contains(&symptom.start)
            && cause.end.is_none_or(|end| symptom.last <= end + cause.seconds())
    }

    /// Returns whether this finding hits most of the traces that the other hits.
    fn covers(&self, other: &Self) -> bool {
        // The first traces are a fair sample.
        let some = &other.traces[..other.traces.len().min(100)];
        some.iter().filter(|it| self.traces.binary_search(it).is_ok()).count() * 2 > some.len()
    }

    /// Returns whether the other finding has the timeouts of this slowdown. They may begin later.
    fn times_out_as(&self, other: &Self) -> bool {
        other.is_timeout
            && matches!(self.finding.detail, Detail::Latency(_))
            && self.finding.period.end.is_some() == other.finding.period.end.is_some()
            && self.covers(other)
    }

    /// Returns whether a finding of lower precedence in the same service shows the same fault.
    fn is_same_as(&self, other: &Self) -> bool {
        let (one, two) = (self.finding, other.finding);
        if self.service != other.service {
            return false;
        }
        let together = one.period.begins_with(&two.period);
        // The messages that have piled up are consumed after the fault.
        let is_its_backlog = matches!(two.detail, Detail::Waiting)
            && one.period.end.is_some_and(|end| {
                one.period.start <= two.period.start
                    && two.period.earliest <= end + TOGETHER_SECONDS
                    && !outlasts(two, one)
            });
        if is_its_backlog || !one.period.overlaps(&two.period) {
            return together || is_its_backlog;
        }
        if other.saturates(self) {
            return true;
        }
        if precedence(&one.detail) == precedence(&two.detail) {
            let (a, b) = (&one.origin.operation, &two.origin.operation);
            return together
                || a == b
                || a.is_empty()
                || b.is_empty()
                || self.covers(other)
                || other.covers(self);
        }
        match (&one.detail, &two.detail) {
            // A service may fail in part before it fails completely.
            (Detail::Silence { .. }, Detail::Errors | Detail::Unconsumed) => true,
            // A queue takes time to fill.
            (
                Detail::Latency(_) | Detail::RepeatedCalls { .. },
                Detail::Waiting | Detail::Unconsumed,
            ) => together || one.period.start <= two.period.start,
            (Detail::RepeatedCalls { .. }, Detail::Latency(_)) => together || self.covers(other),
            _ if two.precedes(one) && other.covers(self) => true,
            _ => together || other.times_out_as(self) || (self.covers(other) && other.covers(self)),
        }
    }

    /// Returns whether a finding in another service is a consequence of this one.
    fn causes(&self, other: &Self) -> bool {
        let (cause, symptom) = (self.finding, other.finding);
        let is_timely = cause.period.begins_with(&symptom.period) || self.times_out_as(other);
        if self.service == other.service || !is_timely {
            return false;
        }
        let is_above = self.below.contains(other.service);
        let is_below = other.below.contains(self.service);
        match (&cause.detail, &symptom.detail) {
            // The gap belongs to the callee, unless the caller is the slow one.
            (Detail::Latency(own), Detail::Latency(delay)) if delay.gap_from.is_some() => {
                delay.gap_from.as_deref() == Some(self.service)
                    && (own.delays_callees || (!own.is_in_leaf && own.added >= delay.added))
            }
            // A call whose server span is not recorded looks like work of the caller.
            (Detail::Latency(own), Detail::Latency(delay)) => {
                own.gap_from.is_some() && delay.is_in_leaf && self.covers(other)
            }
            // Callers give up on a slow callee, and not every failed span has a status.
            (
                Detail::Latency(_) | Detail::RepeatedCalls { .. } | Detail::Errors,
                Detail::Errors,
            ) => is_below && self.covers(other),
            // The services behind a silent one get no calls.
            (Detail::Silence { .. }, Detail::Silence { .. } | Detail::Traffic) if is_above => true,
            // A request that fails does not reach its later steps, wherever these are.
            (
                Detail::Errors | Detail::Silence { is_called: true },
                Detail::Silence { is_called },
            ) => !is_called,
            (Detail::MissingCalls { .. } | Detail::Traffic, Detail::Silence { is_called }) => {
                is_above && !is_called
            }
            (_, Detail::Silence { .. }) => false,
            (Detail::Silence { is_called: true }, Detail::Traffic) => {
                symptom.after < symptom.before
            }
            (Detail::Silence { is_called }, _) => is_below && *is_called,
            (Detail::MissingCalls { .. }, Detail::MissingCalls { .. }) => {
                (is_above || is_below) && cause.harm > symptom.harm
            }
            (Detail::Traffic, Detail::Traffic) => is_above,
            (Detail::Traffic | Detail::Waiting, _) => false,
            (_, Detail::MissingCalls { .. }) => is_above || (is_below && self.covers(other)),
            // A rise may be the cause of a fault below it. A fall is a consequence, also next door:
            // users who wait send fewer requests of all sorts.
            (_, Detail::Traffic) => is_above || symptom.after < symptom.before,
            // Messages wait if the consumer waits for a slow callee, or if more are sent.
            (_, Detail::Waiting | Detail::Unconsumed) => {
                is_below || matches!(cause.detail, Detail::RepeatedCalls { .. }) && is_above
            }
            _ => false,
        }
    }
}
