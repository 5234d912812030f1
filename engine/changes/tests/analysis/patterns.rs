//! Errors that mean more or less than their status says.

use skein_changes::{Changes, Key, Kind, SPANS_MAX, Value};

use super::{
    store::{Store, Stored, explain},
    system::START,
};

/// A span of `shop` during some milliseconds of its request. Span 1 is the root.
pub(super) fn span(
    id: u8,
    name: &'static str,
    millis: std::ops::Range<u64>,
    error: Option<&'static str>,
) -> Stored {
    let address = (id > 1).then_some((Key::Span("server.address"), Value::Text(name)));
    let message = error.map(|it| (Key::StatusMessage, Value::Text(it)));
    Stored {
        id: [id; 8],
        parent: [u8::from(id > 1); 8],
        service: "shop",
        name,
        kind: if id > 1 { Kind::Client } else { Kind::Server },
        failed: error.is_some(),
        start: millis.start * 1_000_000,
        nanos: (millis.end - millis.start) * 1_000_000,
        attributes: address.into_iter().chain(message).collect(),
        links: Vec::new(),
        weight: 1.0,
    }
}

/// Analyses 900 seconds, with one request in each.
pub(super) fn analyse(request: impl Fn(u64) -> Vec<Stored>) -> Changes {
    analyse_from(0, request)
}

/// Analyses the window from second `first` to second 900. Earlier requests form the baseline.
pub(super) fn analyse_from(first: u32, request: impl Fn(u64) -> Vec<Stored>) -> Changes {
    let traces = (0..900_u64).map(|second| {
        let mut spans = request(second);
        spans.iter_mut().for_each(|it| it.start += (u64::from(START) + second) * 1_000_000_000);
        (u128::from(second + 1).to_be_bytes(), spans)
    });
    Store { traces: traces.collect(), ..Store::default() }
        .changes(START + first..START + 900, SPANS_MAX)
}

#[test]
fn the_cancelled_one_of_two_hedged_calls_is_no_error() {
    for (error, end, incidents) in
        [("context canceled", 20, 0), ("context canceled", 90, 1), ("connection reset", 20, 1)]
    {
        let changes = analyse(|second| {
            let mut spans = vec![span(1, "GET /", 0..200, None), span(2, "api", 0..20, None)];
            spans.extend((second >= 840).then(|| span(3, "api", 15..end, Some(error))));
            spans
        });
        assert_eq!(changes.incidents.len(), incidents, "{}", explain(&changes));
    }
}

#[test]
fn an_error_that_reaches_the_user_as_4xx_fails_the_request() {
    let changes = analyse(|second| {
        let (mut root, fails) = (span(1, "GET /", 0..30, None), second >= 840);
        let code = Value::Int(if fails { 429 } else { 200 });
        root.attributes.push((Key::Span("http.response.status_code"), code));
        vec![root, span(2, "api", 0..20, fails.then_some("quota"))]
    });
    assert_eq!(changes.incidents[0].impact.failed, 60, "{}", explain(&changes));
}

#[test]
fn a_slowdown_that_turns_into_errors_is_one_incident() {
    let changes = analyse(|second| {
        let error = (second >= 700 && second.is_multiple_of(3)).then_some("pool timeout");
        let millis = if second >= 500 { 400 } else { 20 };
        vec![span(1, "GET /", 0..millis, error)]
    });
    let [only] = &changes.incidents[..] else { panic!("{}", explain(&changes)) };
    assert_eq!((only.id.as_str(), only.start), ("errors:shop:GET /", START + 500));
}

#[test]
fn a_database_that_a_failed_cache_overloads_is_part_of_its_incident() {
    for (falls_back, first, incidents) in [(true, 0, 1), (true, 650, 1), (false, 0, 2)] {
        let changes = analyse_from(first, |second| {
            let (is_down, millis) = (second >= 600, if second >= 800 { 300 } else { 10 });
            let is_miss = second.is_multiple_of(4) || (is_down && falls_back);
            let end = if is_miss { 2 + millis } else { 2 };
            let cache = span(2, "cache", 0..2, is_down.then_some("refused"));
            let query = is_miss.then(|| span(3, "db", 2..end, None));
            [span(1, "GET /", 0..end + 20, None), cache].into_iter().chain(query).collect()
        });
        assert_eq!(changes.incidents.len(), incidents, "{}", explain(&changes));
        assert!(changes.incidents.iter().any(|it| it.origin.name == "cache"));
    }
}

#[test]
fn failed_requests_outrank_a_few_more_slow_ones() {
    let changes = analyse(|second| {
        let is_faulty = second >= 600;
        if second % 5 < 2 {
            return vec![span(1, "POST /", 0..20, is_faulty.then_some("overflow"))];
        }
        let millis = if is_faulty { 400 } else { 20 };
        vec![Stored { service: "search", ..span(1, "GET /", 0..millis, None) }]
    });
    let ids: Vec<_> = changes.incidents.iter().map(|it| it.id.as_str()).collect();
    assert_eq!(ids, ["errors:shop:POST /", "latency:search:GET /"]);
}

#[test]
fn an_unprocessed_message_fails_its_request() {
    let changes = analyse(|second| {
        let send = Stored { kind: Kind::Producer, ..span(2, "send", 0..2, None) };
        let (service, kind, parent) = ("mailer", Kind::Consumer, send.id);
        let mut spans = vec![span(1, "POST /", 0..20, None), send];
        spans.extend((second < 600).then(|| Stored {
            service,
            kind,
            parent,
            ..span(3, "mail", 5..9, None)
        }));
        spans
    });
    let impact = changes.incidents[0].impact;
    assert!(impact.failed > 250 && impact.slowed == 0, "{}", explain(&changes));
}

#[test]
fn the_figures_of_a_slow_query_leave_out_the_work_of_its_caller() {
    let changes = analyse(|second| {
        let millis = if second >= 600 { 150 } else { 5 };
        vec![span(1, "GET /", 0..millis + 6, None), span(2, "db", 0..millis, None)]
    });
    let [only] = &changes.incidents[..] else { panic!("{}", explain(&changes)) };
    assert!(only.summary.contains("150 ms instead of 5"), "{}", only.summary);
}

#[test]
fn a_run_of_error_bursts_is_an_incident_after_healthy_time() {
    for (since, length, is_incident) in [(240, 20, true), (0, 40, false)] {
        let changes = analyse(|second| {
            let fails = second >= since && second % 120 < length;
            vec![span(1, "GET /", 0..20, fails.then_some("refused"))]
        });
        assert_eq!(!changes.incidents.is_empty(), is_incident, "{}", explain(&changes));
    }
}

#[test]
fn a_cold_cache_shows_as_more_queries_and_blames_no_shard() {
    let changes = analyse(|second| {
        let (millis, is_miss) = if second >= 600 { (300, true) } else { (10, second % 5 < 2) };
        let shard = ["a", "b"][second as usize % 2];
        let query = is_miss.then(|| Stored { name: "find", ..span(2, shard, 0..millis, None) });
        let end = if is_miss { millis + 9 } else { 9 };
        [span(1, "GET /", 0..end, None)].into_iter().chain(query).collect()
    });
    let [only] = &changes.incidents[..] else { panic!("{}", explain(&changes)) };
    assert!(only.summary.contains("make this call (was 40 %)"), "{only:?}");
    assert!(only.evidence.iter().all(|it| !it.key.contains("address")), "{only:?}");
}

#[test]
fn a_summary_names_the_surge_that_came_before_its_incident() {
    let changes = analyse(|second| {
        let millis = if second >= 700 { 400 } else { 20 };
        let is_sent = second >= 600 || second.is_multiple_of(6);
        let callee =
            Stored { service: "pay", kind: Kind::Server, ..span(2, "pay", 0..millis, None) };
        if is_sent { vec![span(1, "GET /", 0..millis + 5, None), callee] } else { Vec::new() }
    });
    assert!(changes.incidents[0].summary.contains("follows a surge"), "{}", explain(&changes));
}

#[test]
fn a_summary_says_how_badly_the_origin_itself_is_hit() {
    let changes = analyse(|second| {
        let shard = ["a", "b", "c"][second as usize % 3];
        let millis = if second >= 600 && shard == "b" { 300 } else { 10 };
        let query = Stored { name: "find", ..span(2, shard, 0..millis, None) };
        vec![span(1, "GET /", 0..millis + 9, None), query]
    });
    let summary = &changes.incidents[0].summary;
    let shares = "is slow in 100 % of the calls on this host (0 % on other hosts)";
    assert!(summary.contains(shares), "{summary}");
    assert_eq!(summary.matches(" slow ").count(), 1, "{summary}");
}

#[test]
fn errors_with_one_onset_and_one_cause_are_one_incident() {
    for (other, incidents) in [("x509: certificate has expired or is invalid", 1), ("disk full", 2)]
    {
        let changes = analyse(|second| {
            let (service, error) =
                [("a", "SSLError(certificate has expired)"), ("b", other)][second as usize % 2];
            vec![Stored { service, ..span(1, "GET /", 0..20, (second >= 800).then_some(error)) }]
        });
        assert_eq!(changes.incidents.len(), incidents, "{}", explain(&changes));
    }
}

#[test]
fn servers_on_one_host_are_told_apart_by_their_ports() {
    let changes = analyse(|second| {
        let call = |id: u8, port: i64, error| {
            let mut call = span(id, "localhost", 0..2, error);
            call.attributes.push((Key::Span("server.port"), Value::Int(port)));
            call
        };
        vec![
            span(1, "GET /", 0..20, None),
            call(2, 81, None),
            call(3, 82, (second >= 800).then_some("busy")),
        ]
    });
    assert_eq!(changes.incidents[0].id, "errors:host:localhost:82");
    assert!(changes.incidents[0].query.contains("span.server.port = 82"));
}

#[test]
fn a_new_fault_outranks_a_mild_old_slowdown() {
    let changes = analyse(|second| {
        let (service, since, slow) = [("old", 200, 100), ("new", 800, 2000)][second as usize % 2];
        vec![Stored {
            service,
            ..span(1, "GET /", 0..if second >= since { slow } else { 20 }, None)
        }]
    });
    let services: Vec<_> = changes.incidents.iter().map(|it| &it.origin.service).collect();
    assert_eq!(services, ["new", "old"]);
}

#[test]
fn only_a_read_that_reaches_no_feature_is_a_health_check() {
    for (name, has_callee, incidents) in [("GET", false, 0), ("POST", false, 1), ("GET", true, 1)] {
        let changes = analyse(|second| {
            if second.is_multiple_of(2) {
                return vec![span(1, "GET /", 0..20, None)];
            }
            let mut root = span(1, name, 0..20, (second >= 800).then_some("broken"));
            root.attributes.push((Key::Span("http.route"), Value::Text("/live")));
            let callee =
                Stored { service: "video", kind: Kind::Server, ..span(2, "play", 0..9, None) };
            [root].into_iter().chain(has_callee.then_some(callee)).collect()
        });
        assert_eq!(changes.incidents.len(), incidents, "{}", explain(&changes));
    }
}

#[test]
fn faults_that_follow_one_another_have_their_own_origins_and_starts() {
    for fails in [true, false] {
        let changes = analyse(|second| {
            let (mut spans, mut end) = (Vec::new(), 0);
            for (id, host, fault) in [(2, "a", 540..640), (3, "b", 680..780), (4, "c", 820..900)] {
                let (is_hit, start) = (fault.contains(&second), end);
                end += if is_hit && !fails { 400 } else { 5 };
                spans.push(span(id, host, start..end, (is_hit && fails).then_some("busy")));
            }
            spans.push(span(1, "GET /", 0..end + 5, None));
            spans
        });
        let mut found: Vec<_> = (changes.incidents.iter())
            .map(|it| (it.origin.name.as_str(), it.start - START, it.end.is_none()))
            .collect();
        found.sort_unstable();
        let expected = [("a", 540, false), ("b", 680, false), ("c", 820, true)];
        assert_eq!(found, expected, "{}", explain(&changes));
    }
}

/// An internal span below the root.
pub(super) fn layer(id: u8, name: &'static str, end: u64, error: Option<&'static str>) -> Stored {
    Stored { kind: Kind::Internal, attributes: Vec::new(), ..span(id, name, 0..end, error) }
}

#[test]
fn a_caller_is_not_slow_because_its_middleware_does_not_enclose_its_calls() {
    for is_sibling in [true, false] {
        let changes = analyse(|second| {
            let end = if second >= 800 { 400 } else { 20 };
            let (parent, layer_end) = if is_sibling { ([1; 8], end + 2) } else { ([2; 8], 1) };
            let callee = span(4, "charge", 3..end, None);
            vec![
                span(1, "GET /", 0..end + 3, None),
                layer(2, "middleware - auth", layer_end, None),
                Stored { parent, ..span(3, "pay", 2..end + 1, None) },
                Stored { parent: [3; 8], service: "pay", kind: Kind::Server, ..callee },
            ]
        });
        let ids: Vec<_> = changes.incidents.iter().map(|it| it.id.as_str()).collect();
        assert_eq!(ids, ["latency:pay:charge"], "{}", explain(&changes));
    }
}

#[test]
fn a_failed_lookup_or_connection_belongs_to_its_call() {
    for (name, kind, parent) in
        [("dns.lookup", Kind::Client, [3; 8]), ("tcp.connect", Kind::Internal, [1; 8])]
    {
        let changes = analyse(|second| {
            let error = (second >= 800).then_some("fetch failed");
            let step = Stored { kind, parent, ..layer(2, name, 2, error) };
            vec![span(1, "GET /", 0..20, error), step, span(3, "api", 0..9, error)]
        });
        let ids: Vec<_> = changes.incidents.iter().map(|it| it.id.as_str()).collect();
        assert_eq!(ids, ["errors:host:api"], "{}", explain(&changes));
    }
}

#[test]
fn waiting_messages_belong_to_an_ended_fault_only_if_they_were_sent_during_it() {
    let changes = analyse(|second| {
        let send = Stored { kind: Kind::Producer, ..span(2, "send", 0..2, None) };
        let start = if second >= 780 { 5000 } else { 5 };
        let error = (600..720).contains(&second).then_some("no template");
        let mail = span(3, "mail", start..start + 4, error);
        let mail = Stored { service: "mailer", kind: Kind::Consumer, parent: send.id, ..mail };
        vec![span(1, "POST /", 0..20, None), send, mail]
    });
    let ids: Vec<_> = changes.incidents.iter().map(|it| it.id.as_str()).collect();
    assert_eq!(ids, ["waiting:mailer:mail", "errors:mailer:mail"], "{}", explain(&changes));
}

#[test]
fn a_purged_backlog_has_ended_once_new_messages_are_processed() {
    let changes = analyse(|second| {
        let send = Stored { kind: Kind::Producer, ..span(2, "send", 0..2, None) };
        let start = if (700..740).contains(&second) { 50_000 } else { 5 };
        let mail = span(3, "mail", start..start + 4, None);
        let mail = Stored { service: "mailer", kind: Kind::Consumer, parent: send.id, ..mail };
        let mail = (!(740..800).contains(&second)).then_some(mail);
        [span(1, "POST /", 0..20, None), send].into_iter().chain(mail).collect()
    });
    assert!(changes.incidents.iter().all(|it| it.end.is_some()), "{}", explain(&changes));
}
