//! Scores the analysis on generated platforms. Each miss prints its seed, the planted event and the
//! whole answer.

use std::ops::Range;

use skein_changes::{Changes, Incident, IncidentKind, SPANS_MAX};
use skein_testkit::effort::scaled;

use super::{
    platform::{DAY, Event, Platform, ZERO},
    store::{Store, explain},
};

const FAULTS: [Event; 22] = [
    Event::SlowDatabase,
    Event::DatabaseCausesTimeouts,
    Event::DeadNode,
    Event::DeadZone,
    Event::ApiRefuses,
    Event::ApiHangs,
    Event::SlowNode,
    Event::ZoneLosesPackets,
    Event::CallerCutOff,
    Event::Outage,
    Event::HalfThenAllRefused,
    Event::FailingCanary,
    Event::SlowRelease,
    Event::FailingPod,
    Event::RetryStorm,
    Event::ExhaustedPool,
    Event::CrashLoop,
    Event::CacheMisses,
    Event::SlowWithIdsInNames,
    Event::OldErrors,
    Event::StuckPartition,
    Event::Leak,
];

const HARMLESS: [Event; 10] = [
    Event::Nothing,
    Event::Release,
    Event::RenamedSpans,
    Event::NewCache,
    Event::LowerSampling,
    Event::ClockJump,
    Event::NightlyBatch,
    Event::Surge,
    Event::EndOfSurge,
    Event::FinishedJob,
];

/// The length of the window, and the requests per second.
const SECONDS: u32 = 1200;
const RATE: f64 = 0.4;

fn seeds_per_event() -> u64 {
    scaled(1)
}

/// Returns each event with each of its seeds.
fn cases(events: &[Event], each: u64) -> Vec<(Event, u64)> {
    let first: u64 = match std::env::var("SKEIN_TEST_SEED").as_deref() {
        Ok("random") => {
            std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0_u8) >> 32
        }
        Ok(text) => text.parse().expect("a number"),
        Err(_) => 1,
    };
    println!("SKEIN_TEST_SEED={first}");
    (0..each).flat_map(|_| events.iter().copied()).zip(first..).collect()
}

fn analyse(event: Event, seed: u64) -> (Platform, Store, Changes) {
    let (first, during, rate): (f64, Range<f64>, f64) = match event {
        Event::OldErrors => (-3600.0, -1200.0..DAY, RATE / 3.0),
        Event::Leak => (-14_400.0, -7200.0..DAY, RATE / 8.0),
        Event::EndOfSurge => (-1800.0, -100.0..200.0, RATE / 2.0),
        Event::NightlyBatch | Event::FinishedJob => (0.0, 100.0..700.0, RATE),
        _ => (0.0, 400.0 + (seed % 7) as f64 * 50.0..DAY, RATE),
    };
    let (mut platform, mut store) = (Platform::new(seed, event, during), Store::default());
    if event == Event::NightlyBatch {
        platform.run(-DAY..f64::from(SECONDS) - DAY, rate, &mut store);
    }
    platform.run(first..f64::from(SECONDS), rate, &mut store);
    let changes = store.changes(ZERO..ZERO + SECONDS, SPANS_MAX);
    (platform, store, changes)
}

#[test]
fn each_fault_is_one_incident_at_its_origin() {
    let cases = cases(&FAULTS, seeds_per_event());
    let (mut missed, mut incidents) = (Vec::new(), 0);
    for &(event, seed) in &cases {
        let (platform, _, changes) = analyse(event, seed);
        let is_first = changes.incidents.first().is_some_and(|it| platform.is_origin(&it.origin));
        if !is_first || changes.incidents.len() != 1 {
            println!("seed {seed}: {}\n{}", platform.describe(), explain(&changes));
        }
        missed.extend((!is_first).then_some(event));
        incidents += changes.incidents.len();
    }
    println!("{} faults, {incidents} incidents, not named first: {missed:?}", cases.len());
    assert!(missed.len() * 10 <= cases.len());
    assert!(incidents * 10 <= cases.len() * 12);
}

#[test]
fn harmless_changes_are_no_incidents() {
    let (cases, mut alarms) = (cases(&HARMLESS, seeds_per_event()), Vec::new());
    for &(event, seed) in &cases {
        let (platform, _, changes) = analyse(event, seed);
        if !changes.incidents.is_empty() {
            println!("seed {seed}: {}\n{}", platform.describe(), explain(&changes));
            alarms.push(event);
        }
    }
    println!("{} harmless changes, incidents for: {alarms:?}", cases.len());
    assert!(alarms.len() * 20 <= cases.len());
}

#[test]
fn harmless_changes_are_listed_unless_nothing_has_really_changed() {
    let mut wrong = Vec::new();
    for (event, kind, releases) in [
        (Event::Release, None, 1),
        (Event::NewCache, Some(IncidentKind::MissingCalls), 0),
        (Event::Surge, Some(IncidentKind::Traffic), 0),
        (Event::EndOfSurge, None, 0),
        (Event::LowerSampling, None, 0),
    ] {
        let (platform, _, changes) = analyse(event, 1);
        if (changes.harmless.first().map(|it| it.kind), changes.releases.len()) != (kind, releases)
        {
            wrong.push(format!("{}\n{}", platform.describe(), explain(&changes)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.concat());
}

#[test]
fn an_outage_has_its_reason_its_impact_and_its_chart() {
    let (_, store, changes) = analyse(Event::Outage, 1);
    let all = explain(&changes);
    let [incident] = &changes.incidents[..] else { panic!("{all}") };
    assert_eq!(incident.kind, IncidentKind::Errors, "{all}");
    assert!(incident.summary.contains("connection refused"), "{all}");
    let since = u64::from(incident.start) * 1_000_000_000;
    let failed = store.traces.iter().filter(|it| it.1[0].failed && it.1[0].start >= since).count();
    assert!(incident.impact.failed.abs_diff(failed as u64) <= 2, "{failed}: {all}");
    let values = &incident.series.values;
    assert!(values[0] < Some(0.5) && values.last() == Some(&Some(1.0)), "{values:?}");
}

/// A rule keeps one alert for as long as its evaluations show the same fault.
#[test]
fn a_sliding_window_sees_one_fault_until_it_ends() {
    let few = [Event::SlowDatabase, Event::SlowNode, Event::HalfThenAllRefused];
    // History does not show a stuck partition, which the rule follows itself. A leak needs hours.
    let events = if seeds_per_event() > 1 { &FAULTS[..FAULTS.len() - 2] } else { &few[..] };
    let cases = cases(events, seeds_per_event());
    let mut wrong = 0;
    for &(event, seed) in &cases {
        let (mut platform, mut store) =
            (Platform::new(seed, event, 1200.0..2400.0), Store::default());
        platform.run(0.0..3000.0, RATE, &mut store);
        let (mut first, mut is_right) = (None::<Incident>, true);
        for end in [1500, 1900, 2350, 2900] {
            let changes = store
                .exported_by(ZERO + end, seed)
                .changes(ZERO + end - 900..ZERO + end, SPANS_MAX);
            let ongoing: Vec<_> = changes.incidents.iter().filter(|it| it.end.is_none()).collect();
            let is_same =
                ongoing.iter().all(|&it| first.get_or_insert_with(|| it.clone()).is_same_fault(it));
            if !is_same || ongoing.is_empty() != (end > 2400) {
                println!(
                    "seed {seed}, until {end}: {}\n{}",
                    platform.describe(),
                    explain(&changes)
                );
                is_right = false;
            }
        }
        wrong += usize::from(!is_right);
    }
    println!("{wrong} of {} faults were not seen as one", cases.len());
    assert!(wrong * 10 <= cases.len());
}

/// The 200 healthy seconds of the window are too few to show that the errors are new.
#[test]
fn weak_errors_stay_an_incident_while_their_start_moves_through_the_window() {
    for (event, seed) in [(Event::FailingCanary, 1151), (Event::FailingPod, 1053)] {
        let (mut platform, mut store) =
            (Platform::new(seed, event, 1200.0..2400.0), Store::default());
        platform.run(0.0..1900.0, RATE, &mut store);
        let changes = store.changes(ZERO + 1000..ZERO + 1900, SPANS_MAX);
        assert!(
            matches!(&changes.incidents[..], [only] if only.end.is_none()),
            "seed {seed}: {}\n{}",
            platform.describe(),
            explain(&changes)
        );
    }
}

#[test]
fn a_dead_zone_is_one_incident_soon_after_its_start_and_after_its_end() {
    let mut wrong = Vec::new();
    for seed in 0..5 {
        let (mut platform, mut store) =
            (Platform::new(seed, Event::DeadZone, 900.0..1800.0), Store::default());
        platform.run(0.0..2500.0, RATE, &mut store);
        for end in [1050, 2500] {
            let changes = store.changes(ZERO + end - 900..ZERO + end, SPANS_MAX);
            if !matches!(&changes.incidents[..], [only] if platform.is_origin(&only.origin)) {
                wrong.push(format!("{}, until {end}\n{}", platform.describe(), explain(&changes)));
            }
        }
    }
    assert!(wrong.len() <= 1, "{}", wrong.concat());
}

/// Covers a week if `SKEIN_TEST_SCALE` is raised, and otherwise eight hours.
#[test]
fn a_healthy_platform_has_no_incident() {
    let hours: u32 = if seeds_per_event() > 1 { 7 * 24 } else { 8 };
    let (mut platform, mut store) =
        (Platform::new(1, Event::NightlyBatch, 9000.0..12_000.0), Store::default());
    platform.run(0.0..f64::from(hours * 3600), RATE / 10.0, &mut store);
    let windows = (0..hours).map(|hour| ZERO + hour * 3600..ZERO + (hour + 1) * 3600);
    let answers = windows.map(|window| store.changes(window, SPANS_MAX));
    let alarms: Vec<String> =
        answers.filter(|it| !it.incidents.is_empty()).map(|it| explain(&it)).collect();
    assert!(alarms.is_empty(), "{}", alarms.concat());
}
