//! Generated systems: a planted fault is found in 9 of 10, and a healthy system has no incident.

use skein_changes::{Changes, IncidentKind, SPANS_MAX};
use skein_testkit::effort::sample_or_all;

use super::{
    store::{describe, explain},
    system::{Fault, Plan, START, generate},
};

const FAULTS: [(Fault, IncidentKind); 13] = [
    (Fault::Errors(0.3), IncidentKind::Errors),
    (Fault::TierErrors, IncidentKind::Errors),
    (Fault::Slow, IncidentKind::Latency),
    (Fault::TierSlow, IncidentKind::Latency),
    (Fault::Network, IncidentKind::Latency),
    (Fault::Starved, IncidentKind::Latency),
    (Fault::Timeouts, IncidentKind::Errors),
    (Fault::Repeats, IncidentKind::RepeatedCalls),
    (Fault::Skips, IncidentKind::MissingCalls),
    (Fault::Mute, IncidentKind::Traffic),
    (Fault::Down, IncidentKind::Errors),
    (Fault::Backlog, IncidentKind::Waiting),
    (Fault::Surge, IncidentKind::Traffic),
];

/// Windows of ten minutes to a day. The fault goes on, has ended, or fills most of the window.
fn plan(seed: u64, fault: Option<Fault>, requests: usize) -> Plan {
    let seconds = [600, 3600, 600, 86_400][seed as usize % 4];
    let (start, end) = [(0.6, 2.0), (0.4, 0.7), (0.2, 2.0)][seed as usize % 3];
    let during = start * f64::from(seconds)..end * f64::from(seconds);
    Plan { seed, seconds, requests, fault, during }
}

/// Returns the incidents, and the service of the fault.
fn run(plan: &Plan, is_sampled: bool) -> (Changes, &'static str) {
    let (store, origin) = generate(plan);
    let spans_max = if is_sampled { store.len() / 2 } else { SPANS_MAX };
    let changes = store.changes(START..START + plan.seconds, spans_max);
    assert_eq!(changes.sampled, is_sampled);
    (changes, origin)
}

/// A fault is found if it is the only change, in the right list, with its origin, kind, times and cause.
fn is_found(plan: &Plan, kind: IncidentKind, changes: &Changes, origin: &str) -> bool {
    let is_harmless = matches!(plan.fault, Some(Fault::Skips | Fault::Surge));
    let (([incident], [], false) | ([], [incident], true)) =
        (&changes.incidents[..], &changes.harmless[..], is_harmless)
    else {
        return false;
    };
    let seconds = f64::from(plan.seconds);
    let is_near =
        |time: u32, planted: f64| (f64::from(time - START) - planted).abs() <= seconds / 10.0;
    let needs_tier =
        matches!(plan.fault, Some(Fault::TierErrors | Fault::TierSlow | Fault::Repeats));
    incident.origin.service == origin
        && incident.kind == kind
        && is_near(incident.start, plan.during.start)
        && incident.end.map_or(plan.during.end > seconds, |end| is_near(end, plan.during.end))
        && (!needs_tier || incident.evidence.iter().take(2).any(|it| it.value == "gold"))
}

fn assert_found(seeds: u64, requests: usize, is_sampled: bool) {
    let (mut found, mut rarest) = (0, seeds);
    for (at, (fault, kind)) in (0..).zip(FAULTS) {
        let mut of_kind = 0;
        for seed in at * seeds..(at + 1) * seeds {
            let plan = plan(seed, Some(fault), requests);
            let (changes, origin) = run(&plan, is_sampled);
            if is_found(&plan, kind, &changes, origin) {
                of_kind += 1;
            } else {
                println!("missed in {origin}: {plan:?}\n{}", explain(&changes));
            }
        }
        rarest = rarest.min(of_kind);
        found += of_kind;
    }
    let all = seeds * FAULTS.len() as u64;
    println!("sampled: {is_sampled}; found {found} of {all}");
    assert!(found * 10 >= all * 9);
    assert!(rarest * 2 >= seeds, "one sort of fault was found {rarest} of {seeds} times");
}

fn assert_quiet(seeds: u64, requests: usize, is_sampled: bool) {
    let mut alarms = 0;
    for seed in 10_000..10_000 + seeds {
        let (changes, _) = run(&plan(seed, None, requests), is_sampled);
        print!("{}", describe(&changes));
        alarms += u64::from(!changes.incidents.is_empty());
    }
    println!("sampled: {is_sampled}; false alarms in {alarms} of {seeds}");
    assert_eq!(alarms, 0);
}

#[test]
fn planted_faults_are_found() {
    assert_found(4, 800, false);
}

#[test]
fn planted_faults_are_found_in_a_sample() {
    assert_found(2, 3200, true);
}

#[test]
fn healthy_systems_raise_no_alarm() {
    assert_quiet(sample_or_all(12, 20), 800, false);
    assert_quiet(sample_or_all(4, 10), 3200, true);
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn figures_of_many_systems() {
        for (requests, is_sampled) in [(800, false), (3200, true)] {
            assert_quiet(100, requests, is_sampled);
            assert_found(12, requests, is_sampled);
        }
    }
}
