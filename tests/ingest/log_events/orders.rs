//! Sends spans and their records in a random order, with flushes, indexing and crashes in between. A second
//! tenant gets the same spans with the expected events, and both must give the same answers.

use skein_testkit::{
    effort::scaled,
    random::{Random, seed},
};

use super::*;

const EXPECTED: &str = "expected";
const TRACES: u64 = 60;

/// What happens between two rounds of requests.
#[derive(Debug, Clone, Copy)]
enum Step {
    Nothing,
    Flush,
    Index,
    Crash,
}

/// A single process or a cluster.
trait Deployment {
    /// Returns a process that takes requests, chosen by `turn`.
    fn writer(&self, turn: usize) -> Client;
    fn reader(&self) -> Client;
    fn flush(&self);
    fn crash(&mut self);
}

#[derive(Default)]
struct Round {
    spans: Vec<Span>,
    /// One list per request.
    records: [Vec<Value>; 2],
}

/// Returns the requests of each round, and the spans with the events that they must end up with.
fn generate(random: &mut Random, rounds: usize) -> (Vec<Round>, Vec<Span>) {
    let (mut all, mut expected) =
        (Vec::from_iter((0..rounds).map(|_| Round::default())), Vec::new());
    for (trace, id) in (0..TRACES).flat_map(|trace| (1..=1 + trace % 3).map(move |id| (trace, id)))
    {
        let start = START + trace * 1_000_000_000 + id;
        let mut span = otlp::span(trace_id(trace), id, id - 1, &format!("step {id}"), start, 500);
        span.attributes = vec![attribute("route", text("/cart")), integer("trace", trace as i64)];
        span.flags = random.pick(&[0, 0x101]);
        let exception = |message: &str| {
            vec![
                attribute("exception.type", text("Timeout")),
                attribute("exception.message", text(message)),
            ]
        };
        if random.one_in(3) {
            let (name, attributes) = ("exception".into(), exception("both ways"));
            span.events.push(Event {
                time_unix_nano: start + 400,
                name,
                attributes,
                ..Event::default()
            });
        }
        let (mut enriched, mut both_ways) = (span.clone(), Vec::new());
        // The rounds of a span and its records are mostly near each other.
        let near = random.index(rounds);
        let round = |random: &mut Random| {
            if random.one_in(3) {
                random.index(rounds)
            } else {
                (near + random.index(2)).min(rounds - 1)
            }
        };
        for number in 0..random.below(4) {
            let (body, time) = (format!("record {number}"), start + 100 * number + 300);
            let message = random.pick(&[None, Some("both ways"), Some("caught")]);
            let mut fields =
                json!({ "timeUnixNano": time, "severityNumber": 17, "body": string(&body) });
            let mut attributes = message.map(exception).unwrap_or_default();
            if let Some(message) = message {
                let entries =
                    [("exception.type", string("Timeout")), ("exception.message", string(message))];
                fields["attributes"] = pairs(&entries);
            }
            for request in 0..1 + usize::from(random.one_in(3)) {
                let records = &mut all[round(random)].records;
                records[request].push(record(&span, fields.clone()));
            }
            attributes.extend([attribute("log.body", text(&body)), integer("skein.log", 0)]);
            attributes.push(integer("log.severity_number", 17));
            let name = if message.is_some() { "exception" } else { "log" }.into();
            if message == Some("both ways") && !span.events.is_empty() {
                both_ways.push(enriched.events.len());
            }
            enriched.events.push(Event {
                time_unix_nano: time,
                name,
                attributes,
                ..Event::default()
            });
        }
        // The recorded exception takes the nearest of its records.
        let distance = |at: &usize| enriched.events[*at].time_unix_nano.abs_diff(start + 400);
        if let Some(at) = both_ways.into_iter().min_by_key(distance) {
            let mut nearest = enriched.events.remove(at);
            nearest.attributes.retain(|it| it.key != "skein.log");
            nearest.attributes.push(integer("skein.log.time", nearest.time_unix_nano as i64));
            enriched.events[0].attributes = nearest.attributes;
        }
        // Some spans are sampled away, and some are sent again.
        let copies = random.pick(&[0, 1, 1, 1, 2, 3]);
        for _ in 0..copies {
            all[round(random)].spans.push(span.clone());
        }
        expected.extend((copies > 0).then_some(enriched));
    }
    (all, expected)
}

/// Repeats a request until it is acknowledged, as an exporter does while an ingester is down.
fn export(client: &Client, tenant: &str, spans: &[Span]) {
    let request = otlp::request("shop", spans.to_vec());
    let send = || wait(client.send(Transport::HttpProtobuf, Compression::None, tenant, &request));
    until("spans to be accepted", PATIENCE, || send().is_ok());
}

fn answer(client: &Client, tenant: &str, path: &str, query: &str) -> Value {
    let first = START / 1_000_000_000;
    let (start, end) = (first.to_string(), (first + 120).to_string());
    // The choice of exemplars depends on the blocks.
    let is_metrics = path.starts_with("/api/metrics");
    let query = &format!("{query}{}", if is_metrics { " with (exemplars=false)" } else { "" });
    let mut params = vec![("q", query.as_str()), ("start", &start), ("end", &end)];
    match path {
        "/api/search" => params.push(("limit", "1000")),
        "/api/metrics/query_range" => params.push(("step", "60s")),
        _ => params.truncate(1),
    }
    let mut reply = None;
    until("an answer", PATIENCE, || {
        let status = reply.insert(wait(client.get(tenant, path, &params))).status;
        assert!(matches!(status, 200 | 503), "{query}: {:?}", reply.as_ref().map(Reply::text));
        status == 200
    });
    let json = reply.unwrap().json();
    let part = ["traces", "series"].into_iter().find_map(|key| json.get(key));
    let part = part.or(json.is_array().then_some(&json));
    part.unwrap_or_else(|| panic!("{query}: {json}")).clone()
}

fn compare_orders(test: &str, rounds: usize, deployment: &mut dyn Deployment) {
    let mut random = Random::new(seed(test));
    let (all, expected) = generate(&mut random, rounds);
    let count = "{ } | count_over_time() by (name)";
    for (turn, Round { spans, records }) in all.into_iter().enumerate() {
        let [first, second] = records.map(|records| logs(&records));
        let post = |turn, body: &Vec<u8>| {
            let post = || post_logs(&deployment.writer(turn), TENANT, body.clone());
            let is_accepted = |reply: Reply| {
                println!("records: {} {}", reply.status, reply.text());
                reply.status == 200
            };
            until("records to be accepted", PATIENCE, || post().is_ok_and(is_accepted));
        };
        post(turn, &first);
        export(&deployment.writer(turn), TENANT, &spans);
        post(turn + 1, &second);
        let is_sent = |it: &&Span| {
            spans.iter().any(|own| (&own.trace_id, &own.span_id) == (&it.trace_id, &it.span_id))
        };
        export(
            &deployment.writer(turn),
            EXPECTED,
            &Vec::from_iter(expected.iter().filter(is_sent).cloned()),
        );

        // Each kind of step occurs at least once.
        let steps = [Step::Flush, Step::Crash, Step::Index, Step::Nothing];
        let step = steps.get(turn).copied().unwrap_or_else(|| random.pick(&steps));
        println!("after round {turn}: {step:?}");
        match step {
            Step::Nothing => {}
            Step::Flush => deployment.flush(),
            Step::Index => {
                deployment.flush();
                deployment.writer(0).run_indexing();
            }
            Step::Crash => deployment.crash(),
        }
        // A query attaches records too, so some rounds have none.
        if random.one_in(2) {
            let of =
                |tenant| answer(&deployment.reader(), tenant, "/api/metrics/query_range", count);
            assert_eq!(of(TENANT), of(EXPECTED), "span counts after round {turn}");
        }
    }
    deployment.flush();
    deployment.writer(0).run_indexing();

    let reader = deployment.reader();
    for trace in (0..TRACES).map(trace_id) {
        let of = |tenant| wait(reader.trace(tenant, trace)).unwrap_or_default();
        assert_same(&otlp::hex(&trace), &of(EXPECTED), &of(TENANT));
    }
    for (path, query) in [
        ("/api/metrics/query_range", count),
        (
            "/api/metrics/query_range",
            "{ event:name = \"exception\" } | count_over_time() by (event.exception.message)",
        ),
        ("/api/search", "{ event.exception.message = \"caught\" }"),
        ("/api/search", "{ event.log.body =~ \".*cord 2\" } >> { span.route = \"/cart\" }"),
        ("/api/sql", "SELECT event_name, count(*) AS events FROM events GROUP BY 1 ORDER BY 1"),
    ] {
        let found = answer(&reader, TENANT, path, query);
        assert_eq!(found, answer(&reader, EXPECTED, path, query), "{query}");
        assert!(found.as_array().is_some_and(|rows| !rows.is_empty()), "{query}");
    }
}

impl Deployment for Server {
    fn writer(&self, _: usize) -> Client {
        self.client().clone()
    }

    fn reader(&self) -> Client {
        self.client().clone()
    }

    fn flush(&self) {
        self.client().flush();
    }

    fn crash(&mut self) {
        self.kill();
        self.restart();
    }
}

#[test]
fn any_order_gives_the_spans_with_their_events() {
    for case in 0..scaled(1_u32) {
        let test = format!("any_order_gives_the_spans_with_their_events {case}");
        compare_orders(&test, 12, &mut Server::start(settings()));
    }
}

#[cfg(feature = "system")]
mod system {
    use super::*;
    use crate::support::{fleet::Fleet, harness::TIMER_SPEEDUP};

    impl Deployment for Fleet {
        fn writer(&self, turn: usize) -> Client {
            let writers = self.running("write");
            self.members[writers[turn % writers.len()]].client.clone()
        }

        fn reader(&self) -> Client {
            self.clients("read").swap_remove(0)
        }

        fn flush(&self) {
            // A query succeeds only when the WAL of a killed ingester has been taken over.
            answer(&self.reader(), TENANT, "/api/metrics/query_range", "{ } | rate()");
            self.running("write").into_iter().for_each(|at| self.members[at].client.flush());
        }

        fn crash(&mut self) {
            let dying = self.running("write")[0];
            self.members[dying].kill();
            let added =
                self.add_with("write", format!("write-{}", self.members.len()), json!({}), None);
            until("a new ingester", PATIENCE, || self.members[added].is_ready());
        }
    }

    #[test]
    fn any_order_gives_the_spans_with_their_events_in_a_cluster() {
        let (dir, mut all) = (tempfile::tempdir().unwrap(), settings());
        merge(
            &mut all,
            json!({
                "multitenancy_enabled": true,
                "storage": { "trace": { "backend": "local", "local": { "path": dir.path().join("blocks") } } },
                "cluster": { "timer_speedup": TIMER_SPEEDUP },
                "compactor": { "compaction": { "compaction_cycle": "200ms" } },
                "overrides": { "defaults": { "ingestion": { "tenant_shard_size": 2 } } },
            }),
        );
        let mut fleet = Fleet::new(dir.path(), all);
        for (at, target) in ["read", "backend", "write", "write"].into_iter().enumerate() {
            fleet.add_with(target, format!("{target}-{at}"), json!({}), None);
        }
        until("the processes", PATIENCE, || fleet.is_ready());
        let test = "any_order_gives_the_spans_with_their_events_in_a_cluster";
        compare_orders(test, scaled(4_usize).min(12), &mut fleet);
    }
}
