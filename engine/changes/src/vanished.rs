//! Locates unanswered calls. They have no server span that names a pod, node or zone, so the only
//! clue is which of the callee's replicas stopped serving at the same time.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    components::{Class, Component},
    find::Finding,
    scan::Period,
    statistics::difference_at_least,
    visits::{AS_A_RULE, Role, Visits},
};

/// The components on which a service stopped serving.
#[derive(Default)]
pub(crate) struct Vanished<'a> {
    /// Those that chance does not explain, each with its share of the lost capacity.
    pub(crate) certain: BTreeMap<Component<'a>, f64>,
    /// All of them. A service with little traffic can only confirm what others show.
    pub(crate) possible: BTreeSet<Component<'a>>,
    /// Whether the `certain` ones still serve, and only [lose traffic](crate::unreachable).
    pub(crate) is_partial: bool,
}

/// The requests of a service before and during a finding.
#[derive(Default)]
struct Served<'a> {
    by_component: BTreeMap<Component<'a>, [usize; 2]>,
    all: [usize; 2],
}

/// Compares where a finding's service served before it and during it. The other services with
/// unanswered calls add their evidence, since each alone needs minutes to prove that a zone is gone.
pub(crate) fn components<'a>(finding: &Finding, visits: &Visits<'a>) -> Vanished<'a> {
    let (service, period) = (finding.origin.service.as_str(), &finding.period);
    let unanswered = visits.all.iter().filter(|it| {
        visits.roles[it.node] == Role::Unanswered
            && period.contains(visits.forest.nodes[it.node].start())
    });
    let mut services: BTreeSet<&str> = unanswered.map(|it| visits.service(it)).collect();
    services.insert(service);
    let mut vanished = Vanished::default();
    for class in [Class::Pod, Class::Node, Class::Zone] {
        let served = served(visits, &services, class, period);
        let Some(own) = served.get(service) else { continue };
        let mut certain: Vec<(Component<'a>, usize)> = Vec::new();
        for (&component, &counts) in own.by_component.iter().filter(|it| is_gone(*it.1, own.all)) {
            vanished.possible.insert(component);
            let (mut pooled, mut all) = ([0_usize; 2], [0_usize; 2]);
            // A service that is down everywhere says nothing about one place.
            for other in served.values().filter(|it| it.all[1] > 0 && own.all[1] > 0) {
                if let Some(there) = other.by_component.get(&component) {
                    pooled = [pooled[0] + there[0], pooled[1] + there[1]];
                    all = [all[0] + other.all[0], all[1] + other.all[1]];
                }
            }
            if is_certainly_gone(counts, own.all) || is_certainly_gone(pooled, all) {
                certain.push((component, counts[0]));
            }
        }
        let lost: usize = certain.iter().map(|it| it.1).sum();
        for (component, before) in certain {
            vanished.certain.insert(component, before as f64 / lost as f64);
        }
    }
    vanished
}

fn served<'a>(
    visits: &Visits<'a>,
    services: &BTreeSet<&str>,
    class: Class,
    period: &Period,
) -> BTreeMap<&'a str, Served<'a>> {
    let mut served: BTreeMap<&'a str, Served<'a>> = BTreeMap::new();
    for visit in visits.all.iter().filter(|it| services.contains(visits.service(it))) {
        let start = visits.forest.nodes[visit.node].start();
        // After the last failure the component may be back, before the recovery is certain.
        if visits.forest.is_entry(visit.node)
            && start <= period.last
            && let Some(component) = class.of(visits, visit.node)
        {
            let side = usize::from(start >= period.start);
            let own = served.entry(visits.service(visit)).or_default();
            own.by_component.entry(component).or_default()[side] += 1;
            own.all[side] += 1;
        }
    }
    served
}

fn is_gone(counts: [usize; 2], all: [usize; 2]) -> bool {
    let share = |side: usize| counts[side] as f64 / all[side].max(1) as f64;
    share(1) <= (1.0 - AS_A_RULE) * share(0)
}

fn is_certainly_gone(counts: [usize; 2], all: [usize; 2]) -> bool {
    is_gone(counts, all)
        && !all.contains(&0)
        && difference_at_least((counts[0], all[0]), (counts[1], all[1])) > 0.0
}
