//! Locates unanswered calls in a node or zone that still serves, but loses traffic: a network
//! partition, or packet loss. Its share of the answered calls from elsewhere falls, by about the
//! number of calls that fail.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    components::{Class, Component},
    find::Finding,
    scan::Period,
    statistics::difference_at_least,
    visits::{Role, Visits},
};

/// The lost calls to one service may be the fault of one of its pods.
const SERVICES_MIN: usize = 2;

/// A place must account for this part of a service's failed calls from elsewhere, unless these are
/// too few to tell.
const SHARE_MIN: f64 = 0.25;
const FAILED_MIN: usize = 15;

/// The most places of each class that are tested.
const PLACES_MAX: usize = 64;

/// Per service: the number of its calls by the places of the caller and of the callee, before a
/// period and during it. A failed call without an answer has no callee.
type Calls<'a> =
    BTreeMap<&'a str, BTreeMap<(Option<Component<'a>>, Option<Component<'a>>), [usize; 2]>>;

/// The calls to a service, seen from one place.
#[derive(Default)]
struct Traffic {
    /// The answered calls from elsewhere, before the period and during it.
    answered: [usize; 2],
    /// Those of them that the place has answered.
    answered_there: [usize; 2],
    /// The failed calls from elsewhere during the period.
    failed: usize,
    /// The failed calls that the place has made.
    failed_there: usize,
}

impl Traffic {
    /// Estimates the failed calls from elsewhere that were meant for the place.
    fn lost(&self) -> f64 {
        let others = |side: usize| (self.answered[side] - self.answered_there[side]) as f64;
        let expected = others(1) * self.answered_there[0] as f64 / others(0).max(1.0);
        (expected - self.answered_there[1] as f64).clamp(0.0, self.failed as f64)
    }

    fn is_affected(&self) -> bool {
        self.answered[1] > 0
            && self.failed + self.failed_there > 0
            && (self.failed < FAILED_MIN || self.lost() >= SHARE_MIN * self.failed as f64)
    }
}

/// Returns the places that lose the calls of a finding, each with the share of all unanswered calls
/// that it explains.
pub(crate) fn places<'a>(finding: &Finding, visits: &Visits<'a>) -> BTreeMap<Component<'a>, f64> {
    let (service, mut places) = (finding.origin.service.as_str(), BTreeMap::new());
    for class in [Class::Node, Class::Zone] {
        let calls = calls(visits, class, &finding.period);
        let Some(own) = calls.get(service) else { continue };
        let candidates: BTreeSet<Component<'a>> = own.keys().filter_map(|it| it.1).collect();
        for place in candidates.into_iter().take(PLACES_MAX) {
            let all = traffic(&calls, place);
            if all.get(service).is_some_and(Traffic::is_affected) {
                places.extend(explained(&all).map(|share| (place, share)));
            }
        }
    }
    places
}

/// Pools the evidence of all services with failed calls. Those that the place does not explain count
/// too, or choosing the others would make chance look like evidence.
fn explained(all: &BTreeMap<&str, Traffic>) -> Option<f64> {
    let failing =
        || all.values().filter(|it| it.answered[1] > 0 && it.failed + it.failed_there > 0);
    let sum = |of: &dyn Fn(&Traffic) -> usize| failing().map(of).sum::<usize>();
    let share = |side: usize| (sum(&|it| it.answered_there[side]), sum(&|it| it.answered[side]));
    let hit = failing().filter(|it| it.lost() > 0.0 && it.is_affected()).count();
    if hit < SERVICES_MIN || difference_at_least(share(0), share(1)) <= 0.0 {
        return None;
    }
    let lost = failing().map(Traffic::lost).sum::<f64>() + sum(&|it| it.failed_there) as f64;
    Some(lost / sum(&|it| it.failed + it.failed_there) as f64)
}

fn calls<'a>(visits: &Visits<'a>, class: Class, period: &Period) -> Calls<'a> {
    let mut calls = Calls::new();
    for visit in &visits.all {
        let node = &visits.forest.nodes[visit.node];
        let ends = if visits.roles[visit.node] == Role::Unanswered {
            node.failed.then(|| (class.of(visits, visit.node), None))
        } else {
            (visit.client.zip(class.of(visits, visit.node)))
                .map(|(client, callee)| (class.of(visits, client), Some(callee)))
        };
        if let Some(ends) = ends.filter(|_| node.start() <= period.last) {
            let counts = calls.entry(visits.service(visit)).or_default().entry(ends).or_default();
            counts[usize::from(node.start() >= period.start)] += 1;
        }
    }
    calls.retain(|_, own| own.iter().any(|(ends, counts)| ends.1.is_none() && counts[1] > 0));
    calls
}

fn traffic<'a>(calls: &Calls<'a>, place: Component<'a>) -> BTreeMap<&'a str, Traffic> {
    let mut all: BTreeMap<&'a str, Traffic> = BTreeMap::new();
    for (&service, own) in calls {
        let traffic = all.entry(service).or_default();
        for (&(caller, callee), counts) in own {
            match (caller == Some(place), callee) {
                (true, None) => traffic.failed_there += counts[1],
                (false, None) => traffic.failed += counts[1],
                (true, Some(_)) => {}
                (false, Some(callee)) => {
                    for (side, &count) in counts.iter().enumerate() {
                        traffic.answered[side] += count;
                        traffic.answered_there[side] += if callee == place { count } else { 0 };
                    }
                }
            }
        }
    }
    all
}
