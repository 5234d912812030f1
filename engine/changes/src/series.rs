//! The series in which changes are looked for: the visits of each operation, and those of each
//! service with several operations. Rare operations show a change only together.

use skein_base::{error::Result, stop};

use crate::{
    forest::Forest,
    requests::TraceKind,
    scan::OBSERVATIONS_MIN,
    visits::{Use, Visit, Visits},
};

/// The visits of one trace share their fate, so they are one observation.
pub(crate) type Observation<'v> = &'v [&'v Visit];

pub(crate) struct Series<'v> {
    /// The visits of all `traces`.
    pub(crate) visits: &'v [&'v Visit],
    /// In the order of time.
    pub(crate) traces: Vec<Observation<'v>>,
    /// The number of series of this sort. Each is one more chance of a false alarm.
    pub(crate) peers: usize,
}

impl<'v> Series<'v> {
    /// The `visits` of each trace must be adjacent.
    pub(crate) fn new(forest: &Forest<'_>, visits: &'v [&'v Visit], peers: usize) -> Self {
        let traces =
            visits.chunk_by(|a, b| forest.nodes[a.node].trace == forest.nodes[b.node].trace);
        Self { visits, traces: traces.collect(), peers }
    }
}

/// Calls `search` with each series that is long enough for an episode. Errors: `Cancelled`.
pub(crate) fn for_each(visits: &Visits<'_>, mut search: impl FnMut(&Series<'_>)) -> Result<()> {
    let forest = visits.forest;
    // Per trace: the place of its first visit in the current series.
    let mut places = vec![0; forest.traces.len()];
    for (mut own, peers) in members(visits) {
        stop::check()?;
        if (own.len() as f64) < OBSERVATIONS_MIN {
            continue;
        }
        for (at, visit) in own.iter().enumerate().rev() {
            places[forest.nodes[visit.node].trace] = at;
        }
        own.sort_by_cached_key(|visit| places[forest.nodes[visit.node].trace]);
        search(&Series::new(forest, &own, peers));
    }
    Ok(())
}

/// Returns the visits of each series in the order of time, and the number of its peers.
fn members<'v>(visits: &'v Visits<'_>) -> Vec<(Vec<&'v Visit>, usize)> {
    let mut operations: Vec<Vec<&Visit>> = vec![Vec::new(); visits.forest.operations.len()];
    let mut fair = Vec::new();
    for visit in &visits.all {
        let kind = visits.trace_kind(visit.node);
        // Health checks and polls keep succeeding while requests hang, which would look like a recovery.
        if kind == TraceKind::Probe {
            continue;
        }
        operations[visit.operation].push(visit);
        if visits.uses[visit.node] == Use::All && kind != TraceKind::Poll {
            fair.push((visit.operation, visit));
        }
    }
    let services = visits.forest.by_service(fair);
    let service_count = services.len();
    let operation_count = operations.iter().filter(|it| !it.is_empty()).count();
    let mut members = Vec::new();
    for (_, own) in services {
        let of_operation = &mut operations[own[0].operation];
        if of_operation.len() == own.len() {
            of_operation.clear();
        }
        members.push((own, service_count));
    }
    members.extend(operations.into_iter().map(|own| (own, operation_count)));
    members
}
