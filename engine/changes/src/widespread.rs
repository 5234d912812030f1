//! Recognises a slowdown of everything, as on an overloaded machine. Each service and dependency then
//! seems to have a fault, but none is the origin. The sign is the services' own work, which no callee
//! can delay.

use std::collections::{BTreeMap, BTreeSet};

use skein_traceql::Kind;

use crate::{
    answers::OriginType,
    find::{Detail, Finding, named},
    labels::Label,
    merge::Fault,
    requests::TraceKind,
    rise::LARGE_FACTOR,
    scan::Period,
    statistics::{difference_at_least, mean, median, quantile},
    text::duration,
    visits::{Role, Time, Visits},
};

/// The name of the origin if the services do not name one common node.
const ALL_NODES: &str = "(all)";

/// Two slow services may be a coincidence.
const SERVICES_MIN: usize = 3;

/// Fewer visits do not show whether a service is slow.
const VISITS_MIN: usize = 10;

/// A general slowdown hits at least this part of a service's visits.
const SHARE_MIN: f64 = 0.25;

/// A fault is one of its own if it adds this many times the delay of a typical service.
const DELAY_FACTOR_MAX: f64 = 10.0;

/// The most periods that are tested. Each costs a pass over the visits.
const PERIODS_MAX: usize = 20;

/// Per service: the entry of each visit, and the time of its own work.
type Work<'a> = BTreeMap<&'a str, Vec<(usize, Time)>>;

/// A period in which at least two thirds of the services are slow.
struct Slowdown<'a> {
    period: Period,
    /// Per slow service: the mean seconds that a visit loses, and the factor.
    slow: BTreeMap<&'a str, (f64, f64)>,
    services: usize,
}

/// Merges the slowdowns that are part of a general one.
pub(crate) fn merge(mut faults: Vec<Fault>, visits: &Visits<'_>) -> Vec<Fault> {
    let mut open: Vec<&Finding> =
        faults.iter().filter(|it| is_open(it)).map(|it| &it.finding).collect();
    open.sort_by(|a, b| b.score.total_cmp(&a.score));
    // The period of a dependency's own fault may lie within a general slowdown.
    open.sort_by_cached_key(|it| it.dependency(visits).is_some());
    let periods: Vec<Period> = open.iter().take(PERIODS_MAX).map(|it| it.period).collect();
    let work = if periods.is_empty() { Work::new() } else { own_work(visits) };
    for period in periods {
        let is_located = faults.iter().any(|it| {
            matches!(it.component, Some((OriginType::Node | OriginType::Zone, _)))
                && it.finding.period.overlaps(&period)
        });
        if !is_located && let Some(slowdown) = Slowdown::new(period, &work, visits) {
            let parts: Vec<Fault> = faults.extract_if(.., |it| slowdown.explains(it)).collect();
            faults.extend(slowdown.fault(parts, &work, visits));
        }
    }
    faults
}

/// Returns whether a fault is a slowdown that no comparison of replicas has located.
fn is_open(fault: &Fault) -> bool {
    matches!(fault.finding.detail, Detail::Latency(_))
        && matches!(fault.component, None | Some((OriginType::Database | OriginType::Host, _)))
}

fn own_work<'a>(visits: &Visits<'a>) -> Work<'a> {
    let (forest, mut work) = (visits.forest, Work::new());
    let is_own = |node: &usize| {
        visits.roles[*node] == Role::Work
            && visits.targets[*node].is_none()
            && !visits.waits_for_connection[*node]
            && !matches!(forest.nodes[*node].kind, Kind::Client | Kind::Producer)
    };
    for entry in visits.all.iter().map(|it| it.node).filter(|&it| forest.is_entry(it)) {
        if !matches!(visits.trace_kind(entry), TraceKind::Probe | TraceKind::Poll) {
            let mut time = Time::default();
            forest.local(entry).filter(is_own).for_each(|it| time += visits.times[it]);
            work.entry(forest.service(entry)).or_default().push((entry, time));
        }
    }
    work
}

impl<'a> Slowdown<'a> {
    fn new(period: Period, work: &Work<'a>, visits: &Visits<'a>) -> Option<Self> {
        let (mut slow, mut services) = (BTreeMap::new(), 0);
        for (&service, own) in work {
            let [outside, inside] = [false, true].map(|side| {
                let own = own
                    .iter()
                    .filter(|it| period.contains(visits.forest.nodes[it.0].start()) == side);
                own.map(|it| it.1).collect::<Vec<Time>>()
            });
            if inside.len().min(outside.len()) < VISITS_MIN {
                continue;
            }
            services += 1;
            // A scheduler lets many short tasks pass without delay, so the median may not move.
            let quartile =
                |side: &[Time]| quantile(side.iter().map(|it| it.ratio()), 1.0 - SHARE_MIN);
            let (usual, factor) = (quartile(&outside), quartile(&inside) / quartile(&outside));
            let doubled = |side: &[Time]| {
                (side.iter().filter(|it| it.ratio() >= 2.0 * usual).count(), side.len())
            };
            if factor >= 2.0 && difference_at_least(doubled(&inside), doubled(&outside)) > 0.0 {
                slow.insert(service, (mean(inside.iter().map(|it| it.added())), factor));
            }
        }
        let is_general = slow.len() >= SERVICES_MIN && 3 * slow.len() >= 2 * services;
        is_general.then_some(Self { period, slow, services })
    }

    fn explains(&self, fault: &Fault) -> bool {
        let (period, service) = (&fault.finding.period, fault.finding.origin.service.as_str());
        let seconds = median(self.slow.values().map(|it| it.0));
        let factor = median(self.slow.values().map(|it| it.1));
        let is_later = !period.begins_with(&self.period);
        let is_far_worse = |it: &Finding| match &it.detail {
            Detail::Latency(delay) if is_later => delay.added > LARGE_FACTOR * seconds,
            Detail::Latency(delay) => {
                delay.added * it.share.max(SHARE_MIN) > DELAY_FACTOR_MAX * seconds
            }
            _ => false,
        };
        // A service that is far slower than its neighbours may be the one that takes their CPU.
        let stands_out = (self.slow.get(service))
            .is_some_and(|it| it.0 >= LARGE_FACTOR * seconds && it.1 >= LARGE_FACTOR * factor);
        is_open(fault)
            && (!is_later || self.period.contains(period.start))
            && self.period.end.is_none_or(|end| period.last <= end + self.period.seconds() / 2.0)
            && !fault.findings().any(is_far_worse)
            && !stands_out
    }

    fn fault(&self, parts: Vec<Fault>, work: &Work<'a>, visits: &Visits<'a>) -> Option<Fault> {
        let mut fault = parts.into_iter().reduce(|mut all, part| {
            all.absorb(part, visits);
            all
        })?;
        let entries = self.slow.keys().filter_map(|it| work.get(it)).flatten();
        let nodes: BTreeSet<_> = entries.map(|it| visits.label(it.0, Label::Node)).collect();
        let node = nodes.first().copied().flatten().filter(|_| nodes.len() == 1);
        fault.component = Some((OriginType::Node, node.unwrap_or(ALL_NODES).to_owned()));
        let main = &mut fault.finding;
        main.summary = format!(
            "{} of {} services are slow at once in their own work, which points to a shared resource \
             such as CPU; for example, {} takes {} instead of {}",
            self.slow.len(),
            self.services,
            named(&main.origin),
            duration(main.after),
            duration(main.before)
        );
        Some(fault)
    }
}
