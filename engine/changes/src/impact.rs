//! Decides whether a fault hurts requests, and counts them.

use std::collections::{BTreeMap, BTreeSet};

use skein_traceql::Kind;

use crate::{
    answers::{Impact, OriginType},
    find::{Detail, Finding, backlog, hits_per_second},
    forest::Forest,
    merge::Fault,
    requests::TraceKind,
    sample::Sample,
    scan::Tally,
    statistics::mean,
    timeouts,
    visits::{Use, Visits},
    wording,
};

/// However slow a request is, it counts at most half as much as one that has failed.
const SLOW_SEVERITY_MAX: f64 = 0.5;

/// In the ranking, a trace that no user waits for counts this much.
const BACKGROUND_SEVERITY: f64 = 0.1;

/// How a fault has hit one trace. Each figure is from 0 to 1.
#[derive(Default)]
struct Harm {
    /// The probability that it would have succeeded without the fault, if it has failed.
    failed: f64,
    slowed: f64,
    severity: f64,
}

/// How a request has failed: whether its span has the status `error`, and its HTTP status code.
type Failure = (bool, Option<i64>);

/// Returns whether a fault is an incident, and not a harmless change.
pub(crate) fn is_harmful(fault: &Fault, forest: &Forest<'_>) -> bool {
    hurts(&fault.finding, forest)
        || fault.symptoms.iter().any(|it| {
            matches!(
                it.detail,
                Detail::Errors | Detail::Latency(_) | Detail::Waiting | Detail::Unconsumed
            )
        })
}

fn hurts(finding: &Finding, forest: &Forest<'_>) -> bool {
    let mut hits = finding.hits.iter().map(|&node| &forest.nodes[node]);
    // A renamed or replaced call leaves the number of calls as it was.
    let calls = |spans: &[usize]| mean(spans.iter().map(|&it| forest.children(it).count() as f64));
    let added_calls = || (calls(&finding.hits) - calls(&finding.others)).round();
    match finding.detail {
        Detail::Errors | Detail::Latency(_) | Detail::Waiting | Detail::Unconsumed => true,
        Detail::Traffic => false,
        Detail::RepeatedCalls { .. } => added_calls() > 0.0,
        Detail::MissingCalls { call } if wording::is_error_handler(forest.operations[call].1) => {
            false
        }
        // Instrumentation that sets no span kind may set no status either. A request that ends early
        // is then the only sign of a failure.
        Detail::MissingCalls { .. } => {
            hits.all(|span| span.kind == Kind::Unspecified) && added_calls() < 0.0
        }
        // A job serves nobody, and is expected to finish.
        Detail::Silence { is_called } => {
            is_called
                && hits.any(|span| {
                    span.parent.is_some() || matches!(span.kind, Kind::Server | Kind::Consumer)
                })
        }
    }
}

/// Returns the impact of a fault, and its weight in the ranking: the affected requests, each
/// weighted from 0 to 1 by how badly it is hit.
pub(crate) fn measure(fault: &Fault, visits: &Visits<'_>, sample: &Sample) -> (Impact, f64) {
    let (forest, nodes, main) = (visits.forest, &visits.forest.nodes, &fault.finding);
    // While a consumer works through its backlog, the unprocessed messages are late and not lost.
    let is_consuming = fault.findings().any(|it| matches!(it.detail, Detail::Waiting));
    let mut traces: BTreeMap<usize, Harm> = BTreeMap::new();
    let is_dependency =
        matches!(fault.component, Some((OriginType::Database | OriginType::Host, _)));
    let causes: Vec<(&Finding, &str)> = (fault.findings().filter(|_| is_dependency))
        .filter_map(|it| Some((it, it.dependency(visits)?)))
        .collect();
    for finding in fault.findings().filter(|it| it.detail.hits_requests() && hurts(it, forest)) {
        let rate = hits_per_second(visits, sample, &finding.hits, &finding.period);
        let is_error = matches!(finding.detail, Detail::Errors);
        let fails = is_error || (matches!(finding.detail, Detail::Unconsumed) && !is_consuming);
        // The harm of a wait is halved already.
        let is_slow = matches!(finding.detail, Detail::Latency(_) | Detail::RepeatedCalls { .. });
        let most = if is_slow { SLOW_SEVERITY_MAX } else { 1.0 };
        let mut hits =
            if is_error { failed_requests(finding, visits) } else { finding.hits.clone() };
        // A dependency delays only the requests that call it, and those that queue behind them.
        if is_slow
            && !causes.is_empty()
            && !causes.iter().any(|it| it.0.may_block(finding, visits, sample))
        {
            let names: BTreeSet<&str> = causes.iter().map(|it| it.1).collect();
            hits.retain(|&hit| names.iter().any(|name| visits.trace_calls(hit, name)));
        }
        for hit in hits.into_iter().chain(backlog(finding, visits, sample)) {
            let harm = traces.entry(nodes[hit].trace).or_default();
            if fails {
                harm.failed = harm.failed.max(1.0 - finding.before / finding.after);
            } else {
                harm.slowed = 1.0;
            }
            harm.severity = harm.severity.max((finding.harm / rate).min(1.0) * most);
        }
    }
    for call in timeouts::caused_by(fault, visits, sample) {
        if failure(visits, call).is_some() {
            traces.insert(nodes[call].trace, Harm { failed: 1.0, slowed: 0.0, severity: 1.0 });
        }
    }
    // Only the overview can be extrapolated. The other traces give a lower bound.
    let estimate = |value: &dyn Fn(usize, usize) -> f64| {
        let (mut extrapolated, mut seen) = (0.0_f64, 0.0_f64);
        for (trace, root) in forest.traces.iter().map(|it| it.nodes.start).enumerate() {
            let requests = value(trace, root) * f64::from(nodes[root].row.weight);
            seen += requests;
            if visits.uses[root] == Use::All {
                extrapolated += requests / sample.share;
            }
        }
        extrapolated.max(seen)
    };
    let is_users = |trace: usize| {
        matches!(visits.trace_kinds[trace], TraceKind::Request | TraceKind::Continuation)
    };
    let count = |part: &dyn Fn(&Harm) -> f64| {
        estimate(&|trace, _| traces.get(&trace).filter(|_| is_users(trace)).map_or(0.0, part))
            .round() as u64
    };
    let (failed, slowed) =
        (count(&|it| it.failed), count(&|it| if it.failed > 0.0 { 0.0 } else { it.slowed }));
    let period = fault.period();
    let requests = estimate(&|trace, root| {
        let is_during = period.contains(nodes[root].start()) || traces.contains_key(&trace);
        f64::from(u8::from(is_during && visits.trace_kinds[trace] == TraceKind::Request))
    });
    let requests = (requests.round() as u64).max(failed + slowed);
    let weight = if main.detail.hits_requests() {
        estimate(&|trace, _| {
            let most = if is_users(trace) { 1.0 } else { BACKGROUND_SEVERITY };
            traces.get(&trace).map_or(0.0, |it| most * it.severity)
        })
    } else {
        main.harm * main.period.seconds()
    };
    let estimated =
        sample.share < 1.0 || forest.traces.iter().any(|it| nodes[it.nodes.start].row.weight > 1.0);
    (Impact { failed, slowed, requests, estimated }, weight)
}

/// Returns the errors that reach the user or fail a message, with no retry or fallback to hide them.
/// A request with a hidden error may still end in an everyday 404, as the others do.
pub(crate) fn failed_requests(finding: &Finding, visits: &Visits<'_>) -> Vec<usize> {
    let mut failures: BTreeMap<Failure, [Vec<usize>; 2]> = BTreeMap::new();
    let sides = [&finding.hits, &finding.others];
    for (side, spans) in sides.into_iter().enumerate() {
        for &node in spans {
            if let Some(failure) = failure(visits, node) {
                failures.entry(failure).or_default()[side].push(node);
            }
        }
    }
    failures.retain(|_, spans| {
        let tally =
            |side: usize| Tally { hits: spans[side].len() as f64, all: sides[side].len() as f64 };
        tally(0).share() > 0.5 || !tally(0).is_as_common_as(tally(1))
    });
    failures.into_values().flat_map(|[hits, _]| hits).collect()
}

/// Returns how the request or message of a span has failed. A root without a kind is not trusted to
/// have a status.
fn failure(visits: &Visits<'_>, node: usize) -> Option<Failure> {
    let (forest, nodes) = (visits.forest, &visits.forest.nodes);
    let root = nodes[forest.traces[nodes[node].trace].nodes.start].row;
    let mut entries = forest.entries_above(node).map(|entry| nodes[entry].row);
    let failed = root.failed
        || root.kind == Kind::Unspecified
        || entries.any(|row| row.failed && row.kind == Kind::Consumer);
    // A server span that answers with 4xx has no error status.
    let code = visits.labels.status(root).filter(|&it| it >= 400);
    (failed || code.is_some()).then_some((failed, code))
}
