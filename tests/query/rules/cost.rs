//! Measures the CPU time of 50 rules beside that of the ingest of their spans.
//!
//! Spans of the benchmark's corpus arrive in real time. After five minutes the windows are full,
//! and three more minutes are measured. The threads of the rules have a name of their own, so the
//! system counts their time apart.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};

use prost::Message;
use serde_json::json;
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;

use super::{Rules, SECOND, TENANT, data, group, now};
use crate::{
    clients::cli,
    support::{
        harness::{Server, tests_dir, wait},
        otlp::Messages,
    },
};

/// The corpus has the spans of this time, and is sent again and again.
const ROUND_SECONDS: u64 = 5;
const MINUTES_MEASURED: u64 = 3;

/// Ten kinds of rules. Each is written for five services, with a digit in place of `%`.
const KINDS: [&str; 10] = [
    r#"alert: ErrorRatio%, expr: '({ resource.service.name = "SERVICE" && status = error } | rate() by (name)) / ({ resource.service.name = "SERVICE" } | rate() by (name)) > 0.0%'"#,
    r#"alert: Slow%, expr: '{ resource.service.name = "SERVICE" && kind = server } | quantile_over_time(duration, .99) by (name) > %s'"#,
    r#"alert: Silent%, expr: '{ resource.service.name = "SERVICE" } | rate() < 1'"#,
    r#"alert: Status%, expr: '{ span.http.status_code = 50% } | rate() by (span.http.route) > 1'"#,
    r#"alert: Customer%, expr: '{ span.app.tenant = "tenant-0%" && status = error } | count_over_time() > 1000'"#,
    r#"alert: Loop%, expr: '{ span.db.system != nil } | count() > %00'"#,
    r#"alert: Cause%, expr: '{ resource.service.name = "SERVICE" } >> { status = error && duration > %s }'"#,
    r#"alert: Sql%, sql: 'SELECT name, count(*) AS value FROM spans WHERE start_time >= $start AND start_time < $end AND status = ''error'' AND duration_nanos > %00000000 GROUP BY 1 HAVING count(*) > 100'"#,
    r#"alert: Pod%, expr: '{ resource.service.name = "SERVICE" && kind = server } | avg_over_time(duration) by (resource.k8s.pod.name) > %s'"#,
    r#"alert: Any%, expr: '{ duration > %00ms } | rate() by (resource.service.name) > 500'"#,
];

const SERVICES: [&str; 5] =
    ["frontend", "checkoutservice", "productcatalogservice", "cartservice", "currencyservice"];

fn rule_file(minute: u64) -> String {
    let of_service = |(number, service): (usize, &str)| {
        let filled = KINDS.map(|kind| kind.replace('%', &number.to_string()));
        filled.map(|keys| format!("{}, window: {}s", keys.replace("SERVICE", service), 5 * minute))
    };
    let rules: Vec<String> = (1..).zip(SERVICES).flat_map(of_service).collect();
    group(&format!("{minute}s"), &Vec::from_iter(rules.iter().map(String::as_str)))
}

/// Returns the requests of one round that begins at `start`.
fn corpus(spans: u64, start: u64) -> Vec<ExportTraceServiceRequest> {
    let dir = tempfile::tempdir().unwrap();
    let (file, from) = (dir.path().join("corpus.otlp.zst"), tests_dir().join("data"));
    let numbers = format!("--spans {spans} --seconds {ROUND_SECONDS} --start {start}");
    let mut arguments =
        vec!["bench", "corpus", file.to_str().unwrap(), "--from", from.to_str().unwrap()];
    arguments.extend(numbers.split(' '));
    let output = cli::run(&arguments);
    assert!(output.status.success(), "{}", cli::stderr(&output));
    Messages::of_file(&file).map(|bytes| Message::decode(bytes).unwrap()).collect()
}

/// Moves the spans of a request by `seconds`, into the traces of a round.
fn shift(request: &mut ExportTraceServiceRequest, round: u64, seconds: u64) {
    let scopes = request.resource_spans.iter_mut().flat_map(|it| &mut it.scope_spans);
    for span in scopes.flat_map(|scope| &mut scope.spans) {
        span.trace_id[6..8].copy_from_slice(&(round as u16).to_be_bytes());
        span.start_time_unix_nano += seconds * SECOND;
        span.end_time_unix_nano += seconds * SECOND;
        span.events.iter_mut().for_each(|event| event.time_unix_nano += seconds * SECOND);
    }
}

/// The CPU time of the threads of the rules. Threads that have ended stay in it.
#[derive(Default)]
struct RuleThreads(BTreeMap<String, u64>);

impl RuleThreads {
    /// Returns their time in hundredths of a second.
    fn ticks(&mut self, server: &Server) -> u64 {
        for task in fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap().flatten() {
            let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            if let Some((id, fields)) = stat.split_once(" (skein-rules) ") {
                let times = fields.split(' ').skip(11).take(2).map(|it| it.parse::<u64>().unwrap());
                self.0.insert(id.to_owned(), times.sum());
            }
        }
        self.0.values().sum()
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn fifty_rules_cost_less_than_the_ingest_of_their_spans() {
        let (rate, minute) = (20_000_u64, 60_u64);
        let rules = Rules::new();
        let server = rules.start(
            json!({ "ruler": { "query_offset": format!("{}s", minute / 2), "poll_interval": "10s" } }),
        );
        let (client, made_at) = (server.client(), now());
        let mut requests = corpus(rate * ROUND_SECONDS, made_at);
        let pause = Duration::from_secs(ROUND_SECONDS) / requests.len() as u32;
        let headers = [("X-Scope-OrgID", TENANT), ("Content-Type", "application/x-protobuf")];
        let (began, mut delay) = (Instant::now(), now() - made_at);
        let round_at = |minutes: u64| minutes * minute / ROUND_SECONDS;
        let (mut threads, mut marks) = (RuleThreads::default(), Vec::new());
        // The times of the acknowledgements before there are rules, and while they are measured.
        let (mut without, mut with) = (Vec::new(), Vec::new());
        let mut sent = 0;
        for round in 0..=round_at(5 + MINUTES_MEASURED) {
            let ticks = threads.ticks(&server);
            if round == round_at(3) {
                rules.write("shop/a.yaml", &rule_file(minute));
            }
            if round == round_at(5) || round == round_at(5 + MINUTES_MEASURED) {
                let evaluations = client.metric("skein_rule_evaluations_total").unwrap();
                marks.push((ticks, server.processor_ticks() - ticks, evaluations));
            }
            for request in &mut requests {
                shift(request, round, delay);
                let body = request.encode_to_vec();
                std::thread::park_timeout((pause * sent).saturating_sub(began.elapsed()));
                let sending = Instant::now();
                assert_eq!(wait(client.post(&headers, body)).unwrap().status, 200);
                sent += 1;
                match round {
                    _ if round < round_at(3) => without.push(sending.elapsed()),
                    _ if round >= round_at(5) => with.push(sending.elapsed()),
                    _ => {}
                }
            }
            delay = ROUND_SECONDS;
        }

        let listing = data(client, TENANT, "rules");
        for rule in listing["groups"][0]["rules"].as_array().unwrap() {
            let (name, alerts) = (&rule["name"], rule["alerts"].as_array().unwrap().len());
            println!("{name}: {:.3} s, {alerts} alerts", rule["evaluationTime"].as_f64().unwrap());
            assert_eq!(rule["health"], "ok", "{rule}");
        }
        for (what, times) in [("without rules", &mut without), ("with rules", &mut with)] {
            times.sort();
            let [median, slow] = [50, 99].map(|percent| times[times.len() * percent / 100]);
            println!("acknowledgements {what}: median {median:.1?}, 99th percentile {slow:.1?}");
        }
        let (first, last) = (marks[0], marks[1]);
        let of_rules = (last.0 - first.0) as f64 / 100.0 / (last.2 - first.2) * 50.0;
        let of_ingest = (last.1 - first.1) as f64 / 100.0 / MINUTES_MEASURED as f64;
        println!(
            "CPU per minute at {rate} spans a second: rules {of_rules:.2} s, ingest {of_ingest:.2} s"
        );
        assert_eq!(client.metric("skein_rule_evaluations_missed_total"), Some(0.0));
        assert!(of_rules < of_ingest);
    }
}
