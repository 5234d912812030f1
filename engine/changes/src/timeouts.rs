//! Finds the calls that callers give up because a fault delays them. They are spread over the
//! callers and their server spans arrive late, so many of them belong to no finding.

use hashbrown::HashSet;
use skein_traceql::Kind;

use crate::{
    find::THREADS_MIN,
    merge::Fault,
    sample::Sample,
    scan::Tally,
    visits::{Role, Visits},
};

/// Returns the client spans that have timed out on the hits of a fault, or in the queue behind them.
pub(crate) fn caused_by(fault: &Fault, visits: &Visits<'_>, sample: &Sample) -> Vec<usize> {
    let (forest, nodes, period) = (visits.forest, &visits.forest.nodes, fault.period());
    let (mut delayed, mut blocked) = (HashSet::new(), HashSet::new());
    let (mut least, mut most) = (f64::MAX, 0.0_f64);
    for finding in fault.findings() {
        let lost = finding.lost_seconds(visits);
        let blocks = finding.busy_threads(visits, sample) >= THREADS_MIN;
        most = most.max(lost);
        if blocks {
            least = least.min(lost);
        }
        for &hit in finding.hits.iter().filter(|_| lost > 0.0) {
            for entry in
                forest.entries_above(hit).take_while(|&it| nodes[it].kind != Kind::Consumer)
            {
                delayed.insert(entry);
                blocked.extend(blocks.then(|| forest.service(entry)));
            }
        }
    }
    if delayed.is_empty() {
        return Vec::new();
    }
    let (mut found, mut sides) = (Vec::new(), [Tally::default(); 2]);
    for (node, call) in nodes.iter().enumerate() {
        let Some(callee) = visits.callee(node) else { continue };
        let server = (visits.roles[node] == Role::Client).then(|| &nodes[node + 1]);
        let is_given_up =
            call.failed && server.is_none_or(|it| it.end_unix_nano() > call.end_unix_nano());
        let is_during = period.contains(call.start());
        let is_hit = is_given_up
            && server.is_some()
            && delayed.contains(&(node + 1))
            && most >= call.seconds() / 2.0;
        let has_queued = is_given_up
            && blocked.contains(forest.operations[callee].0)
            && call.seconds() >= least / 2.0
            && server.is_none_or(|it| it.start() - call.start() >= call.seconds() / 2.0);
        let side = &mut sides[usize::from(is_during)];
        side.all += 1.0;
        side.hits += f64::from(u8::from(is_hit || has_queued));
        // A call that has a status code got its response.
        let is_unanswered = || matches!(visits.labels.status(call.row), None | Some(0 | 499 | 504));
        if is_during && (is_hit || has_queued) && is_unanswered() {
            found.push(node);
        }
    }
    if sides[1].is_as_common_as(sides[0]) { Vec::new() } else { found }
}
