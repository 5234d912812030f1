//! Volumes, windows and traces at the limits.

use std::sync::atomic::Ordering::Relaxed;

use skein_base::time::Window;
use skein_changes::{IncidentKind, Kind, SPANS_MAX};

use super::{
    store::{SharedPasses, Store, Stored, describe},
    system::{Fault, Plan, START, generate},
};

/// A root span of its own trace, `second` after the start.
fn span(service: &'static str, second: f64, failed: bool) -> Stored {
    Stored {
        id: [1; 8],
        parent: [0; 8],
        service,
        name: "work",
        kind: Kind::Server,
        failed,
        start: u64::from(START) * 1_000_000_000 + (second * 1e9) as u64,
        nanos: 10_000_000,
        attributes: Vec::new(),
        links: Vec::new(),
        weight: 1.0,
    }
}

fn store(spans: impl Iterator<Item = Stored>) -> Store {
    let traces = (1_u128..).zip(spans).map(|(id, span)| (id.to_be_bytes(), vec![span]));
    Store { traces: traces.collect(), ..Store::default() }
}

#[test]
fn a_window_without_spans_has_no_incident() {
    let store = store([span("a", 100.0, true)].into_iter());
    for window in [0..0, START..START, START + 100..START + 100, START..START + 3600] {
        assert_eq!(store.changes(window, SPANS_MAX).incidents, []);
    }
}

#[test]
fn a_short_fault_in_a_long_window_is_found_within_the_bound_of_reading() {
    for (fault, kind) in
        [(Fault::Errors(0.5), IncidentKind::Errors), (Fault::Slow, IncidentKind::Latency)]
    {
        let during = 10_000.0..10_300.0;
        let plan = Plan { seed: 3, seconds: 21_600, requests: 20_000, fault: Some(fault), during };
        let (mut store, origin) = generate(&plan);
        let spans_max = store.len() / 15;
        let changes = store.changes(START..START + plan.seconds, spans_max);
        let all = describe(&changes);
        assert!(store.spans_read.load(Relaxed) <= spans_max);
        let [incident] = &changes.incidents[..] else { panic!("{fault:?}:\n{all}") };
        assert_eq!((incident.origin.service.as_str(), incident.kind), (origin, kind), "{all}");
        assert!(incident.start.abs_diff(START + 10_000) <= 120, "{all}");
        assert!(incident.end.is_some_and(|end| end.abs_diff(START + 10_300) <= 120), "{all}");

        store.is_quiet = true;
        let unexpected = store.changes(START..START + plan.seconds, spans_max);
        assert_eq!(unexpected, changes, "evidence that is read later is the same");
    }
}

#[test]
fn errors_that_are_too_rare_for_a_sample_are_found_in_the_counts() {
    let store =
        store((0..60_000).map(|at| span("a", f64::from(at) / 20.0, at > 40_000 && at % 199 == 0)));
    let changes = store.changes(START..START + 3000, 1000);
    let [incident] = &changes.incidents[..] else { panic!("{}", describe(&changes)) };
    assert_eq!((incident.id.as_str(), incident.end), ("errors:a:work", None));
    assert!((0.004..0.006).contains(&incident.after) && !incident.traces.is_empty());
}

#[test]
fn only_a_fault_of_a_frequent_operation_enlarges_the_overview() {
    // The overview has either 40,000 spans or half of the 100,000 that may be read.
    for (faulty, expected_spans) in [("audit", 38_000..42_000), ("shop", 48_000..52_000)] {
        let frequent = (0..110_000).map(|at| ("shop", at));
        let rare = (0..110_000).step_by(1000).map(|at| ("audit", at));
        let store = store(frequent.chain(rare).map(|(service, at): (&'static str, u32)| {
            span(service, f64::from(at) / 100.0, service == faulty && at >= 80_000)
        }));
        let changes = store.changes(START..START + 1100, 100_000);
        let id = format!("errors:{faulty}:work");
        assert!(changes.incidents.iter().any(|it| it.id == id), "{}", describe(&changes));
        let spans = store.spans_read.load(Relaxed);
        assert!(expected_spans.contains(&spans), "{faulty}: {spans}");
    }
}

#[test]
fn a_fault_that_returns_is_two_incidents() {
    let fails = |second: u32| (600..700).contains(&second) || second >= 1900;
    let store = store((0..2000).map(|second| span("a", f64::from(second), fails(second))));
    let changes = store.changes(START..START + 2000, SPANS_MAX);
    let found: Vec<_> =
        changes.incidents.iter().map(|it| (it.id.clone(), it.start - START)).collect();
    let earlier = format!("errors:a:work:{}", START + 600);
    assert_eq!(found, [("errors:a:work".to_owned(), 1900), (earlier, 600)]);
}

#[test]
fn a_service_is_silent_only_after_its_spans_could_have_arrived() {
    for (last, expected) in [(575, &[][..]), (500, &["traffic:b:"])] {
        let spans =
            (0..600).map(|second| ("a", second)).chain((0..last).map(|second| ("b", second)));
        let store = store(spans.map(|(service, second)| span(service, f64::from(second), false)));
        let changes = store.changes(START..START + 3600, SPANS_MAX);
        assert_eq!(changes.incidents.iter().map(|it| &it.id).collect::<Vec<_>>(), expected);
        assert!(changes.incidents.iter().all(|it| it.after == 0.0 && it.end.is_none()));
    }
}

#[test]
fn an_incident_is_reported_without_memory_for_its_evidence() {
    let spans = (0..6000).map(|at| ("a", at)).chain((0..4000).map(|at| ("b", at)));
    let mut store = store(spans.map(|(service, at)| span(service, f64::from(at) / 5.0, false)));
    store.has_little_memory = true;
    let changes = store.changes(START..START + 1200, 4000);
    assert!(changes.partial_history);
    assert_eq!(changes.incidents.iter().map(|it| &it.id).collect::<Vec<_>>(), ["traffic:b:"]);
}

#[test]
fn an_unexpected_incident_has_the_same_evidence() {
    let mut store = store((0..12_000).map(|at| {
        let zone = if at % 3 == 0 { "b" } else { "a" };
        span("shop", f64::from(at) / 10.0, zone == "b" && at > 8000).with("zone", zone)
    }));
    let expected = store.changes(START..START + 1200, 4000);
    assert!(expected.sampled && !expected.incidents[0].evidence.is_empty(), "{expected:?}");
    store.is_quiet = true;
    assert_eq!(store.changes(START..START + 1200, 4000), expected);
}

#[test]
fn evidence_is_read_only_for_the_traces_of_the_failing_service() {
    let mut store = store((0..12_000).map(|at| {
        let service = if at % 2 == 0 { "shop" } else { "search" };
        let zone = if at % 3 == 0 { "b" } else { "a" };
        let fails = service == "shop" && zone == "b" && at > 8000;
        span(service, f64::from(at) / 10.0, fails).with("zone", zone)
    }));
    store.is_quiet = true;
    let changes = store.changes(START..START + 1200, 4000);
    assert_eq!(changes.incidents[0].evidence[0].condition, r#"span.zone = "b""#);

    let asked = store.evidence_ids.into_inner().expect("no read panics");
    // The ids begin with 1, so those of the shop are odd.
    assert!(!asked.is_empty() && asked.iter().all(|id| id[15] % 2 == 1));
}

#[test]
fn rare_errors_are_read_in_the_pass_of_the_overview() {
    let spans =
        (0..12_000).map(|at| span("shop", f64::from(at) / 10.0, (8000..8020).contains(&at)));
    let store = store(spans);
    let source = SharedPasses { store: &store, passes: Default::default() };
    let window = Window { start_seconds: START, end_seconds: START + 1200 };
    let found = futures::executor::block_on(skein_changes::changes(&source, window, 4000));
    assert_eq!(found.expect("the store never fails"), store.changes(START..START + 1200, 4000));
    assert_eq!(source.passes.into_inner().expect("no pass panics"), [2]);
}

#[test]
fn incidents_beyond_the_limit_are_counted() {
    let services = (0..25).map(|at| &*format!("service-{at}").leak());
    let spans = services
        .flat_map(|it| (0..100).map(move |second| span(it, f64::from(second), second > 60)));
    let changes = store(spans).changes(START..START + 100, SPANS_MAX);
    assert_eq!((changes.incidents.len(), changes.omitted), (20, 5));
}

#[test]
fn deep_circular_and_endless_traces_do_no_harm() {
    let linked = |id: u64, parent: u64| Stored {
        id: id.to_be_bytes(),
        parent: parent.to_be_bytes(),
        nanos: 1 << 62,
        ..span(["a", "b"][id as usize / 1000 % 2], 1.0, true)
    };
    let deep = (1..50_000).map(|id| linked(id, id - 1)).collect();
    let circle = vec![linked(1, 2), linked(2, 1), linked(3, 3)];
    let store = Store { traces: vec![([1; 16], deep), ([2; 16], circle)], ..Store::default() };
    assert_eq!(store.changes(START..START + 60, SPANS_MAX).incidents, []);
}

#[test]
fn a_limit_on_history_is_reported_and_the_window_is_still_analysed() {
    let mut store = store((0..600).map(|second| span("a", f64::from(second), second > 400)));
    store.limited_before = START - 60;
    let changes = store.changes(START..START + 600, SPANS_MAX);
    assert_eq!((changes.incidents.len(), changes.partial_history), (1, true));
}

#[test]
fn an_entry_point_that_went_quiet_at_this_time_yesterday_is_no_incident() {
    for (yesterday_until, incidents) in [(600, 0), (1200, 1)] {
        let day = |start: u32, until: u32| {
            let spans = (0..1200).map(|at| ("a", at)).chain((0..until).map(|at| ("b", at)));
            spans.map(move |(service, at): (&'static str, u32)| {
                span(service, f64::from(start + at), false)
            })
        };
        let store = store(day(0, yesterday_until).chain(day(86_400, 600)));
        let changes = store.changes(START + 86_400..START + 87_600, SPANS_MAX);
        assert_eq!(changes.incidents.len(), incidents, "{}", describe(&changes));
    }
}

/// Returns `hours` of one call a minute. The calls fail, or are slow, in the hours that `is_bad`.
fn hours_of_calls(hours: u32, kind: IncidentKind, is_bad: impl Fn(u32) -> bool) -> Vec<Stored> {
    let calls = (0..hours * 60).map(|minute| {
        let has = |fault: IncidentKind| kind == fault && is_bad(minute / 60);
        let call = span("a", f64::from(minute * 60), has(IncidentKind::Errors));
        Stored { nanos: call.nanos * if has(IncidentKind::Latency) { 20 } else { 1 }, ..call }
    });
    calls.collect()
}

#[test]
fn an_old_fault_is_found_with_its_start_and_ranks_below_a_larger_new_one() {
    for (kind, hours, since) in [
        (IncidentKind::Errors, 12, 3),
        (IncidentKind::Latency, 12, 3),
        (IncidentKind::Errors, 60, 40),
        (IncidentKind::Latency, 60, 40),
        (IncidentKind::Errors, 200, 100),
    ] {
        let end = hours * 3600;
        let new = (end - 3600..end).step_by(2).map(|at| span("b", f64::from(at), at > end - 300));
        let store = store(hours_of_calls(hours, kind, |hour| hour >= since).into_iter().chain(new));
        let changes = store.changes(START + end - 3600..START + end, SPANS_MAX);
        let all = format!("{kind} since hour {since}:\n{}", describe(&changes));
        let [new, old] = &changes.incidents[..] else { panic!("{all}") };
        assert_eq!(new.id, "errors:b:work", "{all}");
        assert_eq!((old.kind, old.start, old.end), (kind, START + since * 3600, None), "{all}");
    }
}

#[test]
fn a_long_daily_peak_and_a_repaired_fault_cost_no_older_traces() {
    for calls in [
        hours_of_calls(68, IncidentKind::Latency, |hour| hour % 24 >= 8),
        hours_of_calls(68, IncidentKind::Errors, |hour| (50..65).contains(&hour)),
    ] {
        let store = store(calls.into_iter());
        assert_eq!(store.changes(START + 67 * 3600..START + 68 * 3600, SPANS_MAX).incidents, []);
        assert_eq!(store.spans_read.load(Relaxed), 60);
    }
}

#[test]
fn a_thin_sample_of_history_neither_prolongs_a_slowdown_nor_joins_it_to_the_next() {
    for (returns, expected) in [(false, &[][..]), (true, &[10_600])] {
        let calls = (0..10_800).step_by(5).flat_map(|second: u32| {
            let is_faulty = (7200..9800).contains(&second) || (returns && second >= 10_600);
            let mut call = span("a", f64::from(second), false);
            call.nanos *= if is_faulty && second.is_multiple_of(2) { 20 } else { 1 };
            // A lasting fault elsewhere makes the analysis read a wider window.
            [call, span("b", f64::from(second), second >= 7200)]
        });
        let store = store(calls);
        for spans_max in [400, 600, 800, 1200] {
            let changes = store.changes(START + 9900..START + 10_800, spans_max);
            let ongoing = changes.incidents.iter().filter(|it| it.end.is_none());
            let starts: Vec<_> =
                ongoing.filter(|it| it.origin.service == "a").map(|it| it.start - START).collect();
            assert_eq!(starts, expected, "{spans_max}:\n{}", describe(&changes));
        }
    }
}
