//! Turns a fault into an incident: its callers, its evidence and its examples.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashMap;
use skein_base::time::Window;

use crate::{
    answers::{Difference, Group, Incident, Operation},
    find::{Detail, Finding},
    forest::Forest,
    merge::Fault,
    ranking::{self, Comparison},
    statistics::rounded,
    text::duration,
    visits::Visits,
};

const AFFECTED_MAX: usize = 10;
const EXAMPLES_MAX: usize = 5;

/// The most differences of each group.
const DIFFERENCES_MAX: usize = 5;

/// A weaker difference is no evidence.
const SCORE_MIN: f64 = 0.1;

/// Traces are compared until a side has this many spans, and this many traces.
const COMPARED_SPANS: usize = 10_000;
const COMPARED_TRACES: usize = 50;

pub(crate) fn incident(fault: &Fault, visits: &Visits<'_>, window: Window) -> Incident {
    let (finding, forest) = (&fault.finding, visits.forest);
    let (kind, unit) = finding.detail.kind();
    let within = |time: f64| (time as u32).max(window.start_seconds).min(window.end_seconds);
    let hits = some(forest, finding.hits.iter().copied());
    let differences = differences(finding, visits, &hits);
    let group = |group: Group| {
        let clear = differences.iter().filter(|it| it.group == group && it.score >= SCORE_MIN);
        clear.take(DIFFERENCES_MAX).cloned().collect()
    };
    let examples = hits.iter().take(EXAMPLES_MAX).map(|&node| forest.nodes[node].row.trace_id);
    Incident {
        id: format!("{kind}:{}:{}", finding.origin.service, finding.origin.operation),
        origin: finding.origin.clone(),
        kind,
        start: within(finding.period.start),
        end: finding.period.end.map(|end| within(end.ceil())),
        summary: summary(fault),
        unit,
        before: rounded(finding.before),
        after: rounded(finding.after),
        share: rounded(finding.share),
        affected: affected(finding, visits, &hits),
        evidence: group(Group::Common),
        failure: group(Group::Failure),
        traces: examples.map(|id| format!("{:032x}", u128::from_be_bytes(id))).collect(),
        query: finding.query.clone(),
    }
}

/// If a fault returns, its latest incident has the plain id. The earlier ones add their start.
pub(crate) fn make_ids_unique(incidents: &mut [Incident]) {
    let mut latest: HashMap<String, u32> = HashMap::new();
    for incident in &*incidents {
        let start = latest.entry(incident.id.clone()).or_default();
        *start = incident.start.max(*start);
    }
    for incident in incidents {
        if latest[&incident.id] != incident.start {
            incident.id = format!("{}:{}", incident.id, incident.start);
        }
    }
}

fn summary(fault: &Fault) -> String {
    let main = &fault.finding;
    let addition = fault.symptoms.iter().find_map(|symptom| {
        let (after, before) = (duration(symptom.after), duration(symptom.before));
        let is_own = symptom.origin.service == main.origin.service;
        match (&main.detail, &symptom.detail) {
            (Detail::Waiting, _) => None,
            (_, Detail::Waiting) => Some(format!("; messages wait {after} instead of {before}")),
            (Detail::Errors, Detail::Latency(_)) if is_own => {
                Some(format!("; slow calls take {after} instead of {before}"))
            }
            _ => None,
        }
    });
    format!("{}{}.", main.summary, addition.unwrap_or_default())
}

/// Returns a fair sample of spans, each of another trace.
fn some(forest: &Forest<'_>, nodes: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut nodes: Vec<usize> = nodes.collect();
    nodes.sort_unstable();
    nodes.dedup_by_key(|node| forest.nodes[*node].trace);
    let mut spans = 0;
    let fitting = nodes.iter().take_while(|&&node| {
        spans += forest.traces[forest.nodes[node].trace].nodes.len();
        spans <= COMPARED_SPANS
    });
    let len = fitting.count().max(COMPARED_TRACES);
    nodes.truncate(len);
    nodes
}

/// Compares the hits with the traces that the fault spares, which shows whom it hits, and with those
/// outside of its period, which shows what is new.
fn differences(finding: &Finding, visits: &Visits<'_>, hits: &[usize]) -> Vec<Difference> {
    let forest = visits.forest;
    let hit: BTreeSet<usize> = finding.hits.iter().map(|&node| forest.nodes[node].trace).collect();
    let side = |is_inside: bool| {
        let others = finding.others.iter().copied().filter(|&node| {
            let node = &forest.nodes[node];
            finding.period.contains(node.start()) == is_inside && !hit.contains(&node.trace)
        });
        some(forest, others)
    };
    let mut others = [side(true), side(false)].concat();
    others.sort_unstable();
    let is_symptom = |node: usize| match finding.detail {
        Detail::RepeatedCalls { call } => {
            visits.callee(node).unwrap_or(forest.nodes[node].operation) == call
        }
        _ => false,
    };
    // All spans of a visit show how it fails, and so may the caller's client span.
    let visit = |&node: &usize| {
        let is_of_calls =
            matches!(finding.detail, Detail::RepeatedCalls { .. } | Detail::MissingCalls);
        if is_of_calls || visits.callee(node).is_some() {
            return node;
        }
        let entry = forest.nodes[node].entry;
        forest.nodes[entry].parent.filter(|&it| visits.callee(it).is_some()).unwrap_or(entry)
    };
    let hits: Vec<usize> = hits.iter().map(visit).collect();
    let others: Vec<usize> = others.iter().map(visit).collect();
    let own = skein_traceql::parse(&finding.query).ok();
    let comparison =
        Comparison { forest, selected: &hits, others: &others, is_symptom: &is_symptom };
    ranking::rank(&comparison, own.as_ref())
}

/// Returns the operations through which the requests came, the most frequent and nearest first.
fn affected(finding: &Finding, visits: &Visits<'_>, hits: &[usize]) -> Vec<Operation> {
    let (forest, nodes) = (visits.forest, &visits.forest.nodes);
    let producers = visits.all.iter().filter_map(|visit| Some((visit.node, visit.message?.0)));
    let producers: HashMap<usize, usize> = match finding.detail {
        Detail::Waiting | Detail::Latency(_) => producers.collect(),
        _ => HashMap::new(),
    };
    let mut callers: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
    for &hit in hits {
        let above = |&entry: &usize| nodes[entry].parent.map(|parent| nodes[parent].entry);
        let chain = std::iter::successors(Some(nodes[hit].entry), above)
            .chain(producers.get(&hit).map(|&producer| nodes[producer].entry));
        for (distance, entry) in chain.enumerate() {
            // A caller that has retried with success does not suffer from an error.
            let is_spared = matches!(finding.detail, Detail::Errors) && !nodes[entry].row.failed;
            if forest.service(entry) != finding.origin.service && !is_spared {
                callers.entry(nodes[entry].operation).or_insert((0, distance)).0 += 1;
            }
        }
    }
    let mut callers: Vec<_> = callers.into_iter().collect();
    callers.sort_by_key(|&(_, (count, distance))| (std::cmp::Reverse(count), distance));
    callers.iter().take(AFFECTED_MAX).map(|&(operation, _)| forest.operation(operation)).collect()
}
