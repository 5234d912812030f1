//! Replays incident rules over a generated application, from before a fault until after its repair.
//! A proxy in front of the server delivers the spans as the time of the replay advances.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use axum::{
    Router,
    extract::Query,
    http::{StatusCode, Uri},
};
use bytes::Bytes;
use serde_json::{Value, json};
use skein_proto::otlp::trace::v1::Span;
use skein_testkit::{
    application::{Event, Plan, Run, generate},
    effort::{sample_or_all, scaled},
    random::{Random, seed},
};
use tokio::{net::TcpListener, sync::Mutex};

use super::{
    Rules, SECOND, TENANT, group, now,
    recordings::{OFFSET_SECONDS, names},
    replay::{alerts, replay},
    seconds,
};
use crate::support::{
    harness::{Addresses, Client, Compression, Server, spawn, wait},
    otlp,
};

/// The default window of an incident rule.
const WINDOW_SECONDS: u32 = 900;
/// The default export interval of the SDKs.
const EXPORT_NANOS: u64 = 5 * SECOND;
/// The deadlines for an alert, from the start of its fault and from the recovery.
const FIRING_SECONDS_MAX: u64 = 240;
const RESOLVING_SECONDS_MAX: u64 = 180;

struct Proxy {
    client: Client,
    /// The spans that have not been sent, by export time and service.
    batches: BTreeMap<(u64, &'static str), Vec<Span>>,
    /// Rules are replayed one after the other. The second gets the responses of the first, because
    /// the server has later spans by then.
    responses: HashMap<String, (StatusCode, Bytes)>,
}

impl Proxy {
    fn new(client: &Client, run: &Run, random: &mut Random) -> Self {
        let (mut phases, mut batches) = (HashMap::new(), BTreeMap::<_, Vec<Span>>::new());
        for (id, spans) in &run.traces {
            for span in spans {
                let phase: u64 =
                    *phases.entry(span.service).or_insert_with(|| random.below(EXPORT_NANOS));
                let time = (span.start + span.nanos - phase).next_multiple_of(EXPORT_NANOS) + phase;
                batches.entry((time, span.service)).or_default().push(span.to_otlp(*id));
            }
        }
        Self { client: client.clone(), batches, responses: HashMap::new() }
    }

    async fn export_until(&mut self, second: u64) {
        let later = self.batches.split_off(&(second * SECOND, ""));
        let mut due = BTreeMap::<&'static str, Vec<Span>>::new();
        for ((_, service), spans) in std::mem::replace(&mut self.batches, later) {
            due.entry(service).or_default().extend(spans);
        }
        for (service, spans) in due {
            self.client
                .export(Compression::None, TENANT, otlp::request(service, spans))
                .await
                .unwrap();
        }
    }

    async fn respond(&mut self, uri: Uri) -> (StatusCode, Bytes) {
        let path = uri.path_and_query().unwrap().to_string();
        if let Some(response) = self.responses.get(&path) {
            return response.clone();
        }
        if uri.path() == "/api/changes" {
            let parameters = Query::<HashMap<String, String>>::try_from_uri(&uri).unwrap().0;
            let end: u64 = parameters["end"].parse().unwrap();
            self.export_until(end + OFFSET_SECONDS).await;
        }
        let reply = self.client.get(TENANT, &path, &[]).await;
        let response = (StatusCode::from_u16(reply.status).unwrap(), reply.body);
        self.responses.insert(path, response.clone());
        response
    }
}

/// Returns the alerts of a rule without `for`, and then those of a rule with it.
fn fired(plan: &Plan, run: &Run, random: &mut Random) -> Vec<Value> {
    let (server, rules) = (Server::start(json!({})), Rules::new());
    let proxy = Arc::new(Mutex::new(Proxy::new(server.client(), run, random)));
    let router = Router::new().fallback(move |uri: Uri| {
        let proxy = proxy.clone();
        async move { proxy.lock().await.respond(uri).await }
    });
    let listener = wait(TcpListener::bind("127.0.0.1:0")).unwrap();
    let client = Client::new(Addresses {
        http: listener.local_addr().unwrap(),
        ..server.client().addresses
    });
    let serving = spawn(async move { axum::serve(listener, router).await.unwrap() });

    let file = group("1m", &["alert: Fast, changes: {}", "alert: Slow, changes: {}, for: 2m"]);
    let times = (u64::from(plan.start + plan.during.start), u64::from(plan.start + plan.seconds));
    let report = replay(&client, TENANT, &rules.write("a.yaml", &file), times, "json");
    serving.abort();
    alerts(&report)
}

/// Runs one event, and returns what is wrong with its alerts.
fn flaw(event: Event, seed: u64) -> Option<&'static str> {
    let mut random = Random::new(seed);
    // Some events fill the rule's window, and are followed until they have left it again.
    let is_long = sample_or_all(false, random.one_in(8));
    let length = if is_long { WINDOW_SECONDS } else { 240 };
    let onset = 240 + random.below(120) as u32;
    let repair = onset + length + random.below(120) as u32;
    let plan = Plan {
        seed,
        event,
        start: (now() as u32 - 3 * 3600).next_multiple_of(3600),
        during: onset..repair,
        seconds: repair + length,
        load: sample_or_all(0.2, 1.0),
    };
    let run = generate(&plan);
    let alerts = fired(&plan, &run, &mut random);
    let time = |alert: &Value, key: &str| seconds(&alert[key]).saturating_sub(plan.start.into());
    println!("{event:?}, seed {seed}, during {onset}..{repair}, queues until {}", run.queued_until);
    for alert in &alerts {
        println!("  {}..{} {}", time(alert, "startsAt"), time(alert, "endsAt"), alert["labels"]);
    }

    let (origins, _) = event.expected();
    if origins.is_empty() {
        return (!alerts.is_empty()).then_some("a false alert");
    }
    if !alerts.iter().map(|it| it["labels"]["alertname"].as_str().unwrap()).eq(["Fast", "Slow"]) {
        return Some("not one alert per rule");
    }
    let [onset, repair, recovery] = [onset, repair, repair.max(run.queued_until)].map(u64::from);
    alerts.iter().find_map(|alert| {
        let (start, end) = (time(alert, "startsAt"), time(alert, "endsAt"));
        assert!(end == 0 || end >= repair + OFFSET_SECONDS, "resolved early: {alert}");
        let flaws = [
            (!origins.iter().any(|it| names(&alert["labels"], it)), "wrong labels"),
            (start > onset + FIRING_SECONDS_MAX, "fired late"),
            (end == 0 || end > recovery + RESOLVING_SECONDS_MAX, "resolved late"),
        ];
        flaws.into_iter().find(|it| it.0).map(|it| it.1)
    })
}

/// Runs the first event with little traffic. A higher scale runs the events in turn, a quarter of them
/// for each unit. The analysis is statistical, so one case in twenty may be wrong.
fn assert_alerts(events: &[Event]) {
    let count = sample_or_all(1, scaled(events.len() / 4));
    let cases =
        events.iter().copied().cycle().take(count).zip(seed("generated alerts") % (1 << 32)..);
    let wrong: Vec<_> =
        cases.filter_map(|(event, seed)| Some((event, seed, flaw(event, seed)?))).collect();
    println!("{count} cases, wrong: {wrong:?}");
    assert!(20 * wrong.len() <= count);
}

#[test]
fn a_fault_is_one_alert_at_its_origin_until_its_repair() {
    assert_alerts(&Event::FAULTS);
}

#[test]
fn a_harmless_change_is_no_alert() {
    assert_alerts(&Event::HARMLESS);
}
