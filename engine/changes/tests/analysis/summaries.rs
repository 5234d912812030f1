//! Tests of the origin, impact, chart and summary of an incident.

use skein_changes::{Key, Kind, Value};

use super::{
    patterns::{analyse, analyse_from, layer, span},
    store::{Stored, explain, only},
    system::START,
};

fn on_version(mut spans: Vec<Stored>, version: &'static str) -> Vec<Stored> {
    for span in &mut spans {
        span.attributes.push((Key::Resource("service.version"), Value::Text(version)));
    }
    spans
}

/// A request that sends a message, and the services that process it after some milliseconds.
fn message(waits: &[(&'static str, u64)]) -> Vec<Stored> {
    let send = Stored { kind: Kind::Producer, ..span(2, "send", 0..2, None) };
    let consumers = waits.iter().zip(3..).map(|(&(service, wait), id)| Stored {
        service,
        kind: Kind::Consumer,
        parent: [2; 8],
        ..span(id, "process", wait..wait + 4, None)
    });
    [span(1, "POST /", 0..20, None), send].into_iter().chain(consumers).collect()
}

#[test]
fn an_outage_of_a_consumer_keeps_its_start_and_impact_once_its_backlog_is_processed() {
    for (seconds, millis_each) in [(40_u64, 5_u64), (120, 80), (200, 5), (100, 500)] {
        let wait = |second: u64| -> u64 {
            let Some(place) = second.checked_sub(500) else { return 5 };
            (seconds * 1000 + place * millis_each).saturating_sub(place * 1000).max(5)
        };
        let changes = analyse(|second| message(&[("mailer", wait(second))]));
        let (found, late) = (only(&changes), (0..900).filter(|&it| wait(it) > 500).count());
        assert_eq!((found.id.as_str(), found.start), ("waiting:mailer:process", START + 500));
        assert!(found.end.is_some() && found.impact.failed == 0, "{found:?}");
        assert!(found.impact.slowed.abs_diff(late as u64) <= 2, "{late}: {found:?}");
    }
}

#[test]
fn an_outage_of_a_consumer_goes_on_while_its_backlog_is_processed() {
    let mut unnoticed = Vec::new();
    for (every, polls) in [(1_u64, true), (5, true), (5, false), (15, true)] {
        // A rule analyses a window that has ended some time ago, so the consumer may be back after it.
        for (back, now) in [(800_u64, 900_u64), (897, 900), (880, 930), (927, 930)] {
            for processed in
                [1, 2, 3, 4, 6, 9, 14, 25, 50].into_iter().filter(|it| it * every < 280)
            {
                let changes = analyse(|second| {
                    let wait = match second.checked_sub(600).map(|it| it / every) {
                        None => Some(5),
                        Some(place) if place >= processed => None,
                        Some(place) => {
                            let start = back * 1000 + (now - back) * 1000 * place / processed;
                            Some(start - second * 1000)
                        }
                    };
                    if polls && second % 10 == 1 {
                        vec![Stored { service: "mailer", ..span(1, "GET /status", 0..9, None) }]
                    } else if second.is_multiple_of(every) {
                        message(wait.map(|it| ("mailer", it)).as_slice())
                    } else {
                        vec![span(1, "GET /", 0..20, None)]
                    }
                });
                let ongoing = changes.incidents.iter().filter(|it| it.end.is_none());
                if !ongoing.map(|it| it.origin.service.as_str()).eq(["mailer"]) {
                    println!("{}", explain(&changes));
                    unnoticed.push((every, polls, back, processed));
                }
            }
        }
    }
    assert_eq!(unnoticed, []);
}

#[test]
fn messages_that_wait_for_their_batch_or_delay_are_not_unprocessed() {
    // A single batch that is followed by a much longer silence looks like a stopped consumer.
    for period in [20_u64, 60, 300, 450, 600] {
        for phase in (0..period).step_by(period as usize / 7).map(Some).chain([None]) {
            let changes = analyse(|second| {
                let wait = period - phase.map_or(0, |it| (second + it) % period);
                message((second + wait < 900).then_some(("mailer", wait * 1000)).as_slice())
            });
            let text = explain(&changes);
            assert!(!text.contains("not processed"), "{period}, {phase:?}: {text}");
        }
    }
}

#[test]
fn a_stuck_partition_keeps_its_incident_once_it_has_caught_up() {
    for recorded_by in [Kind::Producer, Kind::Consumer] {
        let changes = analyse(|second| {
            let is_stuck = (500..700).contains(&second) && second.is_multiple_of(4);
            let mut spans = message(&[("mailer", if is_stuck { (700 - second) * 995 } else { 5 })]);
            let partition = Value::Text(["0", "1", "2", "3"][second as usize % 4]);
            for span in spans.iter_mut().filter(|it| it.kind == recorded_by) {
                span.attributes.push((Key::Span("messaging.destination.partition.id"), partition));
            }
            spans
        });
        let found = only(&changes);
        assert_eq!((found.id.as_str(), found.start), ("waiting:mailer:process", START + 500));
        assert_eq!((found.end, found.impact.slowed), (Some(START + 700), 50));
        assert!(found.summary.starts_with("25 % of the messages"), "{found:?}");
    }
}

#[test]
fn the_impact_of_weighted_spans_is_marked_as_estimated() {
    for (weight, expected) in [(1.0, (100, false)), (50.0, (5000, true))] {
        let changes = analyse(|second| {
            vec![Stored { weight, ..span(1, "GET /", 0..20, (second >= 800).then_some("bug")) }]
        });
        let impact = only(&changes).impact;
        assert_eq!((impact.failed, impact.estimated), expected);
    }
}

#[test]
fn a_growing_backlog_stays_part_of_a_fault_that_began_before_the_window() {
    for first in (200..500).step_by(60) {
        let changes = analyse_from(first, |second| {
            let (wait, call) = second.checked_sub(190).map_or((5, 20), |age| (5 + 100 * age, 1100));
            let mut spans = message(&[("mailer", wait)]);
            spans[2].nanos += call * 1_000_000;
            spans.push(Stored {
                service: "mailer",
                parent: [3; 8],
                ..span(4, "smtp", wait..wait + call, None)
            });
            spans
        });
        let found = only(&changes);
        assert_eq!((found.id.as_str(), found.end), ("latency:host:smtp", None), "from {first}");
    }
}

#[test]
fn a_quick_restart_of_a_consumer_is_no_incident() {
    let changes = analyse(|second| {
        message(&[("mailer", if (500..512).contains(&second) { (512 - second) * 995 } else { 5 })])
    });
    assert_eq!(changes.incidents, []);
}

#[test]
fn the_messages_of_a_stopped_subscriber_count_although_another_one_gets_them() {
    let subscribers = [("audit", 5), ("mailer", 6)];
    let changes = analyse(|second| message(&subscribers[..if second < 700 { 2 } else { 1 }]));
    let found = only(&changes);
    assert_eq!((found.origin.service.as_str(), found.impact.affected()), ("mailer", 200));
    assert!(found.impact_text().ends_with("requests have unprocessed messages"), "{found:?}");
}

#[test]
fn a_slowdown_of_everything_is_one_incident_and_hides_no_larger_fault() {
    for (stall, of_host, expected) in [
        (30, 100, &["latency:node:(all)"][..]),
        (200, 400, &["latency:node:(all)"]),
        (30, 3000, &["latency:host:api", "latency:node:(all)"]),
        (0, 100, &["latency:host:api"]),
    ] {
        let changes = analyse(|second| {
            let (service, is_slow) =
                (["a", "b", "c", "d"][second as usize % 4], u64::from(second >= 700));
            let call = if service == "a" { 10 + is_slow * of_host } else { 0 };
            let mut spans = vec![span(1, "GET /", 0..call + 5 + is_slow * stall, None)];
            spans.extend((call > 0).then(|| span(2, "api", 0..call, None)));
            spans.into_iter().map(|it| Stored { service, ..it }).collect()
        });
        let mut ids: Vec<_> = changes.incidents.iter().map(|it| it.id.as_str()).collect();
        ids.sort_unstable();
        assert_eq!(ids, expected, "{}", explain(&changes));
        assert_eq!(explain(&changes).contains("4 of 4 services are slow"), stall > 0);
    }
}

#[test]
fn a_rarely_called_host_is_not_charged_with_the_requests_that_never_wait_for_it() {
    let changes = analyse(|second| {
        let (own, call) = if second >= 600 { (50, 500) } else { (5, 80) };
        if second.is_multiple_of(10) {
            return vec![span(1, "GET /rates", 0..own + call, None), span(2, "api", 0..call, None)];
        }
        vec![span(1, "GET /", 0..own, None)]
    });
    let all = explain(&changes);
    assert!(changes.incidents.iter().any(|it| it.impact.slowed >= 270), "{all}");
    assert!(
        changes.incidents.iter().all(|it| it.origin.name != "api" || it.impact.slowed <= 30),
        "{all}"
    );
}

#[test]
fn a_chart_leaves_out_the_other_faults_of_its_service() {
    let changes = analyse(|second| {
        let errors = [300..400, 700..800].map(|it| it.contains(&second).then_some("busy"));
        let root = span(1, "GET /", 0..20, errors[0].or(errors[1]));
        vec![root, span(2, "a", 0..5, errors[0]), span(3, "b", 5..9, errors[1])]
    });
    assert_eq!(changes.incidents.len(), 2, "{}", explain(&changes));
    for found in &changes.incidents {
        let times = (found.series.start..).step_by(found.series.step as usize);
        for (time, value) in times.zip(&found.series.values) {
            let is_during = time + found.series.step > found.start && Some(time) <= found.end;
            assert_eq!(*value > Some(0.0), is_during, "{time}: {found:?}");
        }
    }
}

/// Whether `shop-b` serves a request. It gets every other one, but none in every other half minute.
fn is_on_slow_pod(second: u64) -> bool {
    second % 60 < 30 && second.is_multiple_of(2)
}

#[test]
fn the_chart_of_a_slow_pod_has_gaps_where_only_other_pods_serve() {
    let changes = analyse(|second| {
        let pod = if is_on_slow_pod(second) { "shop-b" } else { "shop-a" };
        let millis = if is_on_slow_pod(second) && second >= 600 { 300 } else { 10 };
        let mut root = span(1, "GET /", 0..millis, None);
        root.attributes.push((Key::Resource("k8s.pod.name"), Value::Text(pod)));
        vec![root]
    });
    let found = only(&changes);
    assert_eq!((found.origin.name.as_str(), found.end), ("shop-b", None), "{found:?}");
    assert_eq!((found.series.start, found.series.step), (START, 15), "{found:?}");
    let seconds_of_step = |first: u64| match first {
        0..600 => Some(0.01),
        _ => (first..first + 15).any(is_on_slow_pod).then_some(0.3),
    };
    let expected: Vec<Option<f64>> = (0..870_u64).step_by(15).map(seconds_of_step).collect();
    assert_eq!(found.series.values, expected);
}

#[test]
fn a_slow_share_names_its_requests_and_the_impact_counts_all() {
    for (is_in_call, words) in [
        (false, "GET /cart in cart is slow in 50 % of its requests: "),
        (true, "db in cart is slow in 50 % of the requests to GET /cart in cart: "),
    ] {
        // A fifth of the requests reach `cart`, and half of these become slow.
        let changes = analyse(|second| {
            if !second.is_multiple_of(5) {
                return vec![span(1, "GET /", 0..20, None)];
            }
            let added = if second >= 600 && second.is_multiple_of(10) { 400 } else { 0 };
            let call = if is_in_call { 10 + added } else { 10 };
            let spans = [span(1, "GET /cart", 0..20 + added, None), span(2, "db", 0..call, None)];
            spans.into_iter().map(|it| Stored { service: "cart", ..it }).collect()
        });
        let found = only(&changes);
        assert!(found.summary.contains(words), "{found:?}");
        assert_eq!((found.impact.slowed, found.impact.requests), (30, 300), "{found:?}");
    }
}

#[test]
fn repeated_calls_are_named_by_their_query_and_not_by_its_other_spans() {
    let changes = analyse(|second| {
        let queries: u8 = if second >= 800 { 12 } else { 1 };
        let mut spans = vec![span(1, "GET /", 0..u64::from(queries) * 9 + 5, None)];
        for at in 0..3 * queries {
            let (name, start) =
                (["connect", "query", "rows"][usize::from(at % 3)], 3 * u64::from(at));
            let call = Stored { name, ..span(2 + at, "db", start..start + 3, None) };
            spans.push(if name == "query" {
                call.with("db.statement", "SELECT price")
            } else {
                call
            });
        }
        spans
    });
    let summary = &only(&changes).summary;
    assert!(
        summary.contains("calls query 12 times") && summary.contains("SELECT price"),
        "{summary}"
    );
}

#[test]
fn a_failing_canary_has_its_route_and_its_own_error_ratio() {
    for (handler, name, end) in
        [("request handler", "GET /a", "."), ("render", "render", "; affected route: /a.")]
    {
        let changes = analyse(|second| {
            let (route, is_canary) = (
                ["GET /a", "GET /b"][second as usize % 2],
                second >= 600 && second.is_multiple_of(3),
            );
            let error = (is_canary && route == "GET /a").then_some("bug");
            let inner = if route == "GET /a" { handler } else { "request handler" };
            let root = span(1, route, 0..20, error).with("http.route", &route[4..]);
            on_version(vec![root, layer(2, inner, 18, error)], if is_canary { "2" } else { "1" })
        });
        let rates = "100 % of the calls (0 % on other versions)";
        assert_eq!(
            only(&changes).summary,
            format!("On version 2: {name} in shop fails in {rates}{end}")
        );
    }
}

#[test]
fn a_shared_origin_has_the_service_whose_requests_fail() {
    let changes = analyse(|second| {
        let (error, falls_back) = ((second >= 800).then_some("OOM"), !second.is_multiple_of(4));
        let service = if falls_back { "catalog" } else { "orders" };
        let spans =
            [span(1, "GET /", 0..20, error.filter(|_| !falls_back)), span(2, "cache", 0..2, error)];
        spans.map(|it| Stored { service, ..it }).to_vec()
    });
    let found = only(&changes);
    assert_eq!((found.id.as_str(), found.origin.service.as_str()), ("errors:host:cache", "orders"));
    assert_eq!(found.impact.failed, 25);
}

#[test]
fn a_release_is_evidence_unless_it_was_rolled_back_before_the_fault() {
    for (until, is_evidence) in [(500, false), (850, true), (900, true)] {
        let changes = analyse(|second| {
            let version = if (300..until).contains(&second) { "2" } else { "1" };
            on_version(vec![span(1, "GET /", 0..20, (second >= 800).then_some("bug"))], version)
        });
        assert_eq!((changes.releases.len(), only(&changes).release.is_some()), (1, is_evidence));
    }
}

#[test]
fn the_first_timeouts_of_a_slowdown_are_failed_requests() {
    let changes = analyse(|second| {
        let error = [820, 860].contains(&second).then_some("timeout");
        let millis = if error.is_some() {
            1200
        } else if second >= 800 {
            800
        } else {
            20
        };
        let end = (millis + 1).min(1000);
        let callee = span(3, "charge", 0..millis, None);
        let callee = Stored { parent: [2; 8], service: "pay", kind: Kind::Server, ..callee };
        vec![span(1, "GET /", 0..end + 2, error), span(2, "pay", 0..end, error), callee]
    });
    let impact = only(&changes).impact;
    assert_eq!((impact.failed, impact.slowed), (2, 98));
}

#[test]
fn jobs_that_were_scheduled_for_one_moment_are_no_backlog() {
    for partitions in [0, 4, 64] {
        let changes = analyse(|second| {
            let is_scheduled = (200..800).contains(&second) && second.is_multiple_of(5);
            let mut spans =
                message(&[("mailer", if is_scheduled { (850 - second) * 1000 } else { 5 })]);
            if let Some(number) = second.checked_rem(partitions) {
                spans[2]
                    .attributes
                    .push((Key::Span("messaging.kafka.partition"), Value::Int(number as i64)));
            }
            spans
        });
        assert_eq!(changes.incidents, [], "{partitions} partitions");
    }
}

#[test]
fn a_failed_cache_has_its_system_and_neither_its_fallback_nor_a_new_pod_as_evidence() {
    let changes = analyse(|second| {
        let error = (second >= 800).then_some("down");
        let get = span(2, "10.0.0.7", 0..2, error).with("db.system", "memcached");
        let mut spans = vec![span(1, "GET /", 0..20, None), get];
        if error.is_some() || second.is_multiple_of(5) {
            spans.push(Stored { name: "SELECT", ..span(3, "db", 3..5, None) });
        }
        let pod = Value::Text(if second >= 500 { "new" } else { "old" });
        spans.iter_mut().for_each(|it| it.attributes.push((Key::Resource("k8s.pod.name"), pod)));
        spans
    });
    let found = only(&changes);
    assert!(found.summary.contains("database 10.0.0.7 (memcached)"), "{found:?}");
    assert_eq!(found.evidence, []);
}

#[test]
fn an_error_handler_that_no_longer_runs_is_no_incident() {
    for (name, incidents) in [("BasicErrorController.error", 0), ("Orders.save", 1)] {
        let changes = analyse(|second| {
            let mut spans = vec![span(1, "GET /", 0..20, None)];
            spans.extend((second < 600).then(|| layer(2, name, 1, None)));
            spans.into_iter().map(|it| Stored { kind: Kind::Unspecified, ..it }).collect()
        });
        assert_eq!(changes.incidents.len(), incidents, "{}", explain(&changes));
    }
}

#[test]
fn a_summary_names_the_exception_and_only_the_numbers_that_most_failures_share() {
    let changes = analyse(|second| {
        let mut request = span(1, "POST /", 0..20, None);
        if second >= 800 {
            let message: &str = format!("'rate for ord-{second} at fx:8443'").leak();
            request.failed = true;
            request.attributes.extend([
                (Key::Event("exception.type"), Value::Text("KeyError")),
                (Key::Event("exception.message"), Value::Text(message)),
            ]);
        }
        vec![request]
    });
    let summary = &only(&changes).summary;
    assert!(summary.contains(r#" with KeyError "'rate for ord-? at fx:8443'""#), "{summary}");
}
