//! Keeps the evidence of concurrent incidents apart. A request may pass through two faults, and what
//! one of them leaves in its trace is then new in the traces of both.

use std::collections::BTreeSet;

use hashbrown::{HashMap, HashSet};

use crate::{
    answers::{Difference, Incident},
    find::Detail,
    labels::Label,
    merge::Fault,
    scan::Period,
    visits::Visits,
    wording,
};

/// Returns the spans in which the errors of `faults` begin, and the failed spans above them.
pub(crate) fn failed_spans<'a>(
    faults: impl IntoIterator<Item = &'a Fault>,
    visits: &Visits<'_>,
) -> HashSet<usize> {
    let nodes = &visits.forest.nodes;
    // A finding has one hit per trace, so its retries are recognized by their operation and target.
    let site = |node: usize| (nodes[node].operation, visits.callee(node), visits.dependency(node));
    let mut periods: HashMap<_, Vec<&Period>> = HashMap::new();
    let findings = faults.into_iter().flat_map(Fault::findings);
    let mut open: Vec<usize> = Vec::new();
    for finding in findings.filter(|it| matches!(it.detail, Detail::Errors)) {
        open.extend(&finding.hits);
        for key in finding.hits.iter().map(|&hit| site(hit)).collect::<HashSet<_>>() {
            periods.entry(key).or_default().push(&finding.period);
        }
    }
    open.extend((0..nodes.len()).filter(|&node| {
        visits.origins[node]
            && (periods.get(&site(node)))
                .is_some_and(|all| all.iter().any(|it| it.contains(nodes[node].start())))
    }));
    let mut spans = HashSet::new();
    while let Some(node) = open.pop() {
        if spans.insert(node) {
            open.extend(nodes[node].parent);
        }
    }
    spans.retain(|&node| nodes[node].failed);
    spans
}

/// Returns those of the `failed` spans of all incidents that `fault` does not explain.
pub(crate) fn unrelated_failures(
    fault: &Fault,
    failed: &HashSet<usize>,
    visits: &Visits<'_>,
) -> HashSet<usize> {
    let own = failed_spans([fault], visits);
    let slow: BTreeSet<usize> = (fault.findings())
        .filter(|it| matches!(it.detail, Detail::Latency(_)))
        .flat_map(|it| it.culprits().iter().copied())
        .collect();
    // A timeout around a slow span is its symptom, even if the timeouts are an incident of their own.
    let gave_up = |node: usize| {
        slow.range(node..visits.forest.nodes[node].end).next().is_some()
            && visits.label(node, Label::Reason).is_some_and(wording::is_timeout)
    };
    failed.difference(&own).copied().filter(|&node| !gave_up(node)).collect()
}

/// Removes from each incident the attributes of another service, such as its new version, that are
/// evidence for that service's own incident.
pub(crate) fn remove_unrelated_evidence(incidents: &mut [Incident]) {
    let is_of_origin = |difference: &Difference, incident: &Incident| {
        difference.service.as_ref() == Some(&incident.origin.service)
    };
    let period = |it: &Incident| it.start..it.end.unwrap_or(u32::MAX);
    let mut claimed = Vec::new();
    for incident in incidents.iter().filter(|it| !it.origin.origin_type.is_shared()) {
        let own = incident.evidence.iter().filter(|it| is_of_origin(it, incident));
        claimed.extend(own.map(|it| (period(incident), it.clone())));
    }
    for incident in incidents {
        let (during, mut evidence) = (period(incident), std::mem::take(&mut incident.evidence));
        evidence.retain(|own| {
            is_of_origin(own, incident)
                || !claimed.iter().any(|(other, it)| {
                    other.start < during.end
                        && during.start < other.end
                        && it.service == own.service
                        && it.condition == own.condition
                })
        });
        incident.evidence = evidence;
    }
}
