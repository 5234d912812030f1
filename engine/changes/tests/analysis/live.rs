//! Asks while a fault goes on, when only the spans that SDKs have exported so far are there.

use std::{collections::HashMap, ops::Range, path::PathBuf};

use serde::Deserialize;
use skein_changes::{Changes, Incident, IncidentKind, Key, Kind, SPANS_MAX, Value};
use skein_testkit::{
    effort::{sample_or_all, scaled},
    random::seed,
};

use super::{
    application::{Event, ONSET, SECONDS, generate},
    recorded,
    store::{Store, Stored, explain},
    system::START,
};

/// From this age of a fault on, responses must be right.
const GRACE_SECONDS: u32 = 40;

/// `tests/data/incidents/README.md` describes the fields.
#[derive(Deserialize)]
struct Case {
    name: String,
    start: u32,
    change: u32,
    end: u32,
    #[serde(default)]
    origin: Vec<String>,
    #[serde(default)]
    clue: String,
}

fn folder() -> PathBuf {
    recorded::folder().join("live")
}

pub(super) fn recording(name: &str) -> Store {
    Store::open_all(&["healthy", name].map(|it| folder().join(format!("{it}.otlp.zst"))))
}

impl Case {
    fn is_named_by(&self, incident: &Incident) -> bool {
        let found = &incident.origin;
        let is_origin = self.origin.iter().any(|it| match it.split_once(':').expect("type:name") {
            ("service", name) => !found.origin_type.is_shared() && found.service == name,
            (kind, name) => found.origin_type.as_str() == kind && found.name.contains(name),
        });
        is_origin && self.clue.split('|').any(|it| incident.summary.contains(&it.replace('\\', "")))
    }

    /// Returns what is wrong with a response.
    fn flaw(&self, changes: &Changes, store: &Store) -> Option<String> {
        let incident = match &changes.incidents[..] {
            [] if self.origin.is_empty() => return None,
            [only] if self.is_named_by(only) => only,
            _ => return Some("not one incident at the origin".to_owned()),
        };
        let (impact, truth) = (incident.impact, Truth::of(store, self.change..changes.end));
        let hit = match incident.kind {
            IncidentKind::Waiting => (impact.affected(), truth.late),
            _ => (impact.failed, truth.failed),
        };
        // An incident starts with its first hit, which may be seconds after the change.
        let requests = Truth::of(store, incident.start..changes.end).requests;
        let is_near = |(found, real): (u64, u64)| found.abs_diff(real) <= (real / 5).max(3);
        let slowed = match incident.kind {
            IncidentKind::Latency => Some(truth.slowed),
            IncidentKind::RepeatedCalls => Some(requests_with_more_calls(store, self.change)),
            _ => None,
        };
        let is_right = is_near(hit)
            && is_near((impact.requests, requests))
            && slowed.is_none_or(|it| is_near((impact.slowed, it)));
        (!is_right).then(|| format!("{truth:?}"))
    }

    /// Returns whether nine in ten responses are right. Panics if one says that the fault has ended.
    fn replay(&self, store: &Store, seed: u64) -> bool {
        let (mut asked, mut wrong) = (0, 0);
        let times = sample_or_all(
            (self.change + 60..=self.change + 60).step_by(1),
            (self.change + 10..=self.end).step_by(10),
        );
        for now in times {
            let arrived = store.exported_by(now, seed);
            let (changes, age) = (arrived.changes(self.start..now, SPANS_MAX), now - self.change);
            let text = format!("{} after {age} s, seed {seed}\n{}", self.name, explain(&changes));
            assert!(
                !changes.incidents.iter().any(|it| self.is_named_by(it) && it.end.is_some()),
                "ended: {text}"
            );
            if age >= GRACE_SECONDS {
                asked += 1;
                if let Some(flaw) = self.flaw(&changes, &arrived) {
                    wrong += 1;
                    println!("{flaw}: {text}");
                }
            }
        }
        println!("{}: {wrong} of {asked} responses are wrong", self.name);
        10 * wrong <= asked
    }
}

/// Counts the user requests of some time. Without a fault none fails, and no message waits.
#[derive(Debug, Default)]
struct Truth {
    requests: u64,
    failed: u64,
    late: u64,
    /// The successful requests that are slower than 99 % of the earlier ones, or whose message is.
    slowed: u64,
}

impl Truth {
    fn of(store: &Store, seconds: Range<u32>) -> Self {
        let is_request = |it: &&Stored| {
            (it.parent, it.kind) == ([0; 8], Kind::Server)
                && seconds.contains(&((it.start / 1_000_000_000) as u32))
                && it.name != "GET /healthz"
                && !it.attributes.contains(&(Key::Span("url.path"), Value::Text("/ready")))
        };
        let limits = usual_nanos_max(store, seconds.start);
        let is_slow =
            |it: &Stored| limits.get(&(it.service, it.name)).is_some_and(|&limit| it.nanos > limit);
        let (mut truth, mut is_backed_up) = (Self::default(), false);
        for (_, spans) in &store.traces {
            let Some(root) = spans.iter().find(is_request) else { continue };
            let start = |kind: Kind| spans.iter().find(|it| it.kind == kind).map(|it| it.start);
            let is_late =
                |sent: u64| start(Kind::Consumer).is_none_or(|it| it > sent + 500_000_000);
            truth.requests += 1;
            truth.failed += u64::from(root.failed);
            let waits = start(Kind::Producer).is_some_and(is_late);
            truth.late += u64::from(waits);
            // A missing consumer span may only await its export, unless the previous message was late.
            let consumer = spans.iter().find(|it| it.kind == Kind::Consumer);
            is_backed_up = consumer.map_or(is_backed_up, |_| waits);
            let is_delayed =
                is_slow(root) || consumer.is_some_and(is_slow) || (waits && is_backed_up);
            truth.slowed += u64::from(is_delayed && !root.failed);
        }
        truth
    }
}

/// Counts the server spans from a Unix second on that have over twice as many children as any earlier one
/// of their operation. The added calls need not lift a request above its usual 99th percentile.
fn requests_with_more_calls(store: &Store, since: u32) -> u64 {
    let (mut most, mut later) = (HashMap::<(&str, &str), usize>::new(), Vec::new());
    for (_, spans) in &store.traces {
        for span in spans.iter().filter(|it| it.kind == Kind::Server) {
            let operation = (span.service, span.name);
            let calls = spans.iter().filter(|it| it.parent == span.id).count();
            if span.start < u64::from(since) * 1_000_000_000 {
                let known = most.entry(operation).or_default();
                *known = calls.max(*known);
            } else {
                later.push((operation, calls));
            }
        }
    }
    later.retain(|(operation, calls)| most.get(operation).is_some_and(|&it| *calls > 2 * it));
    later.len() as u64
}

/// Returns the 99th percentile of the duration of each root and consumer operation before a Unix second.
fn usual_nanos_max(store: &Store, until: u32) -> HashMap<(&'static str, &'static str), u64> {
    let mut durations = HashMap::<_, Vec<u64>>::new();
    for span in store.traces.iter().flat_map(|it| &it.1) {
        if (span.parent == [0; 8] || span.kind == Kind::Consumer)
            && span.start + span.nanos < u64::from(until) * 1_000_000_000
        {
            durations.entry((span.service, span.name)).or_default().push(span.nanos);
        }
    }
    durations.values_mut().for_each(|it| it.sort_unstable());
    durations.into_iter().map(|(operation, all)| (operation, all[all.len() * 99 / 100])).collect()
}

#[test]
fn recorded_faults_are_named_while_they_go_on() {
    let text = std::fs::read(folder().join("cases.json")).expect("the folder has cases.json");
    let mut cases: Vec<Case> = serde_json::from_slice(&text).expect("a list of cases");
    cases.truncate(sample_or_all(4, usize::MAX));
    let seed = seed("live recordings");
    cases.retain(|case| !case.replay(&recording(&case.name), seed));
    assert!(cases.is_empty(), "{:?}", cases.iter().map(|it| &it.name).collect::<Vec<_>>());
}

/// Returns the events whose replay fails, and the number of replays.
fn missed(events: &[Event]) -> (Vec<Event>, usize) {
    let all = events.repeat(scaled(1));
    let missed =
        all.iter().zip(seed("live applications") % (1 << 32)..).filter(|&(&event, seed)| {
            let (origin, clue) = event.expected();
            let case = Case {
                name: format!("{event:?}"),
                start: START,
                change: START + ONSET,
                end: START + SECONDS,
                origin: origin.iter().map(|&it| it.to_owned()).collect(),
                clue: clue.to_owned(),
            };
            !case.replay(&generate(seed, event), seed)
        });
    (missed.map(|it| *it.0).collect(), all.len())
}

#[test]
fn generated_faults_are_named_while_they_go_on() {
    let (missed, all) = missed(&Event::FAULTS);
    println!("{all} faults, missed: {missed:?}");
    assert!(10 * missed.len() <= all);
}

#[test]
fn generated_harmless_changes_stay_quiet() {
    let (alarms, all) = missed(&Event::HARMLESS);
    println!("{all} harmless changes, incidents for: {alarms:?}");
    assert!(20 * alarms.len() <= all);
}

#[test]
fn a_sample_does_not_end_a_fault_whose_calls_hang() {
    let store = generate(1, Event::HostHangs);
    for now in (START + ONSET + 60..START + SECONDS).step_by(10) {
        let changes = store.exported_by(now, 1).changes(START..now, store.len() / 3);
        let first = changes.incidents.first().map(|it| (it.origin.name.as_str(), it.end));
        assert_eq!(
            (changes.sampled, first),
            (true, Some(("bank.test", None))),
            "{}",
            explain(&changes)
        );
    }
}
