//! Moves the origin of a fault from a dependency to the service that overloads it. When a cache
//! starts to miss, no call fails: the service only queries more per request, and its database slows
//! down for everybody. More requests are no such sign, and neither are retries of failed calls.

use std::{collections::BTreeMap, ops::Range};

use crate::{
    answers::{Operation, OriginType},
    find::Detail,
    merge::Fault,
    scan::Period,
    statistics::{earliest, mean, surprise},
    visits::{Use, Visits},
};

/// An operation must make this many times as many calls per request.
const CALLS_FACTOR: f64 = 2.0;

/// The log-likelihood ratio that rules out chance. Each operation is tested.
const EVIDENCE_MIN: f64 = 7.0;

/// The added calls of a service must be this part of all calls to the dependency.
const LOAD_SHARE_MIN: f64 = 1.0 / 3.0;

/// The baselines, in seconds before the fault. A dependency may bear the load for some minutes.
const BASELINES: [Range<f64>; 2] = [0.0..300.0, 300.0..900.0];

/// A request: its start in Unix seconds, and its successful calls to the dependency.
type Request = (f64, f64);

/// Makes each overloading service the origin. A fault that it has of its own takes over the symptoms.
pub(crate) fn blame_callers(mut faults: Vec<Fault>, visits: &Visits<'_>) -> Vec<Fault> {
    for at in (0..faults.len()).rev() {
        let Some((kind @ (OriginType::Database | OriginType::Host), name)) =
            faults[at].component.clone()
        else {
            continue;
        };
        let period = faults[at].period();
        let is_slow = faults[at].findings().any(|it| matches!(it.detail, Detail::Latency(_)));
        let Some(service) = is_slow.then(|| overloading(visits, &name, &period)).flatten() else {
            continue;
        };
        let own = faults.iter().position(|it| {
            matches!(it.finding.detail, Detail::RepeatedCalls { .. })
                && it.finding.origin.service == service
                && it.finding.period.overlaps(&period)
                && it.finding.period.end.is_some() == period.end.is_some()
        });
        if let Some(own) = own {
            let effect = faults.remove(at);
            let cause = &mut faults[own - usize::from(own > at)];
            cause.finding.summary =
                format!("{}; this overloads {kind} {name}", cause.finding.summary);
            cause.symptoms.push(effect.finding);
            cause.symptoms.extend(effect.symptoms);
        } else {
            let Fault { finding, component, .. } = &mut faults[at];
            finding.summary = format!(
                "{service} makes more calls per request to {kind} {name}, as after cache misses. {}",
                finding.summary
            );
            finding.origin = Operation { service: service.to_owned(), operation: String::new() };
            *component = None;
        }
    }
    faults
}

/// Returns the service whose added calls are a large part of a dependency's load during `period`.
fn overloading<'a>(visits: &Visits<'a>, dependency: &str, period: &Period) -> Option<&'a str> {
    let forest = visits.forest;
    let mut operations: BTreeMap<usize, Vec<Request>> = BTreeMap::new();
    let mut load: f64 = 0.0;
    for visit in &visits.all {
        let start = forest.nodes[visit.node].start();
        if visits.uses[visit.node] == Use::All
            && forest.is_entry(visit.node)
            && start <= period.last
        {
            let calls = forest.local(visit.node).filter(|&it| {
                visits.dependency(it) == Some(dependency) && !forest.nodes[it].failed
            });
            let calls = calls.count() as f64;
            load += if start >= period.start { calls } else { 0.0 };
            operations.entry(visit.operation).or_default().push((start, calls));
        }
    }
    let mut services: BTreeMap<&'a str, f64> = BTreeMap::new();
    for (&operation, requests) in &operations {
        let from = |time: f64| requests.partition_point(|it| it.0 < time);
        let during = &requests[from(period.start)..];
        let added = BASELINES.iter().map(|before| {
            let usual = from(period.start - before.end)..from(period.start - before.start);
            added_calls(&requests[usual], during)
        });
        *services.entry(forest.operations[operation].0).or_default() += added.fold(0.0, f64::max);
    }
    let (service, added) = services.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    (added > 0.0 && added >= LOAD_SHARE_MIN * load).then_some(service)
}

/// Returns the calls beyond the usual number, or 0 unless they have clearly risen from the start. A
/// later rise is a consequence: a slow database also keeps a cache from being filled.
fn added_calls(usual: &[Request], during: &[Request]) -> f64 {
    if usual.is_empty() || during.is_empty() {
        return 0.0;
    }
    let per_request = |requests: &[Request]| mean(requests.iter().map(|it| it.1));
    let (before, now) = (per_request(usual), per_request(during));
    let (earlier, later) = (usual.len() as f64, during.len() as f64);
    let overall = (before * earlier + now * later) / (earlier + later);
    let evidence =
        surprise(before * earlier, overall * earlier) + surprise(now * later, overall * later);
    let has_risen = now >= CALLS_FACTOR * before
        && evidence >= EVIDENCE_MIN
        && per_request(earliest(during)) >= before + (now - before) / 4.0;
    if has_risen { (now - before) * later } else { 0.0 }
}
