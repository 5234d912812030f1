#![allow(clippy::unwrap_used)]
use skein_proto::otlp::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    resource::v1::Resource,
    trace::v1::{
        ResourceSpans, ScopeSpans, Span, Status,
        span::{Event, SpanKind},
        status::StatusCode,
    },
};

use super::{Context, Detail, Style, picture, tree::nodes};
use crate::text::table::Screen;

const MILLI: u64 = 1_000_000;
/// The time from which spans count. It is not 0, which means that a span has no start.
const BASE: u64 = 1_000 * MILLI;

/// Returns a span. `start` and `end` are in milliseconds. The parent 0 means none.
fn span(id: u64, parent: u64, start: u64, end: u64, name: &str) -> Span {
    Span {
        trace_id: vec![0xab; 16],
        span_id: id.to_be_bytes().to_vec(),
        parent_span_id: if parent == 0 { Vec::new() } else { parent.to_be_bytes().to_vec() },
        start_time_unix_nano: BASE + start * MILLI,
        end_time_unix_nano: BASE + end * MILLI,
        name: name.to_owned(),
        ..Span::default()
    }
}

fn string(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value), ..KeyValue::default() }
}

fn of_service(service: &str, spans: Vec<Span>) -> ResourceSpans {
    ResourceSpans {
        resource: Some(Resource {
            attributes: vec![string("service.name", service)],
            ..Resource::default()
        }),
        scope_spans: vec![ScopeSpans { spans, ..ScopeSpans::default() }],
        ..ResourceSpans::default()
    }
}

fn terminal(width: usize, detail: Detail) -> Style {
    Style { screen: Screen { width: Some(width), colour: false }, detail }
}

fn render(trace: &[ResourceSpans], style: Style) -> String {
    picture::render(trace, &Context::default(), style)
}

fn shown(trace: &[ResourceSpans], style: Style) -> Vec<String> {
    render(trace, style).lines().map(str::to_owned).collect()
}

/// Returns the names from the lines that show spans. These lines begin after the first empty line
/// and the heading of the columns, and end before the next empty line.
fn names(trace: &[ResourceSpans], detail: Detail) -> Vec<String> {
    let lines = shown(trace, terminal(120, detail));
    let spans = lines.iter().skip_while(|line| !line.is_empty()).skip(2);
    let spans = spans.take_while(|line| !line.is_empty());
    // The name comes after two columns of times, which take 21 characters with all gaps, and after
    // the bar, which takes 24.
    spans.map(|line| line.chars().skip(21 + 24).collect()).collect()
}

#[test]
fn a_span_without_a_start_stands_at_the_start_of_its_trace() {
    let without = Span { start_time_unix_nano: 0, ..span(2, 1, 0, 20, "child") };
    let trace = [of_service("shop", vec![span(1, 0, 0, 50, "root"), without])];
    let times: Vec<_> =
        nodes(&trace).iter().map(|node| (node.interval(), node.self_nanos)).collect();
    assert_eq!(times, [((BASE, BASE + 50 * MILLI), 50 * MILLI), ((BASE, BASE), 0)]);
}

#[test]
fn children_stand_below_their_parent_by_start() {
    let trace = [of_service(
        "shop",
        vec![
            span(3, 1, 50, 100, "second"),
            span(2, 1, 10, 20, "first"),
            span(1, 0, 0, 100, "root"),
            span(4, 2, 11, 12, "deep"),
        ],
    )];
    assert_eq!(
        shown(&trace, terminal(120, Detail::Summary)),
        [
            "trace abababababababababababababababab  1970-01-01 00:00:01 UTC",
            "100 ms: 4 spans, 1 service, 0 errors",
            "",
            "   total     self  0                 100 ms  service · operation",
            "  100 ms  40.0 ms  ████████████████████████  shop · root",
            " 10.0 ms  9.00 ms    ██                        first",
            " 1.00 ms  1.00 ms    █                           deep",
            " 50.0 ms  50.0 ms              ████████████    second",
            "",
            "Where the time went (self time on the critical path)",
            " 50.0 ms     50 %  shop · second",
            " 40.0 ms     40 %  shop · root",
            " 9.00 ms      9 %  shop · first",
        ]
    );
}

#[test]
fn spans_beside_the_critical_path_are_marked() {
    let trace = [of_service(
        "shop",
        vec![span(1, 0, 0, 100, "root"), span(2, 1, 0, 50, "short"), span(3, 1, 0, 100, "long")],
    )];
    let lines = shown(&trace, terminal(80, Detail::Summary));
    assert!(lines[5].contains('░') && lines[5].ends_with("short"), "{lines:#?}");
    assert!(!lines[6].contains('░') && lines[6].ends_with("long"), "{lines:#?}");
    assert!(lines.last().unwrap().contains("░ beside it"), "{lines:#?}");
}

#[test]
fn alike_siblings_share_a_line() {
    let mut spans = vec![span(1, 0, 0, 100, "GET /cart"), span(2, 1, 95, 99, "render")];
    spans.extend((0..60).map(|at| span(10 + at, 1, at, at + 1, "select")));
    spans.extend((0..60).map(|at| span(100 + at, 10 + at, at, at + 1, "wait")));
    // Fails, so it is not like the others.
    let mut failed = span(500, 1, 70, 71, "select");
    failed.status = Some(Status { code: StatusCode::Error as i32, message: "locked".to_owned() });
    spans.push(failed);
    let trace = [of_service("shop", spans)];
    assert_eq!(
        names(&trace, Detail::Summary),
        [
            "shop · GET /cart",
            "  60 × select",
            "    60 × wait",
            "  ✗ select",
            "    locked",
            "  render"
        ]
    );
    let lines = shown(&trace, terminal(80, Detail::Summary));
    assert!(lines[5].starts_with(" 60.0 ms     0 ns  "), "{}", lines[5]);
    assert_eq!(names(&trace, Detail::EachSpan).len(), 124);
}

#[test]
fn siblings_that_call_others_are_not_alike() {
    let mut spans = vec![span(1, 0, 0, 100, "root")];
    spans.extend((0..4).map(|at| span(10 + at, 1, at, at + 1, "POST")));
    let called = vec![span(20, 10, 0, 1, "pay")];
    let trace = [of_service("shop", spans), of_service("till", called)];
    assert_eq!(
        names(&trace, Detail::Summary),
        ["shop · root", "  POST", "    till · pay", "  3 × POST"]
    );
}

#[test]
fn calls_to_different_peers_are_not_alike() {
    let lines = |ports: [u16; 3], is_instrumented: bool| {
        let (mut spans, mut called) = (vec![span(1, 0, 0, 100, "root")], Vec::new());
        for (id, port) in (2..).zip(ports) {
            spans.push(Span {
                kind: SpanKind::Client as i32,
                attributes: vec![string("http.url", &format!("http://till:{port}/items/{id}"))],
                ..span(id, 1, id, id + 1, "GET")
            });
            called.extend(is_instrumented.then(|| span(10 + id, id, id, id + 1, "item")));
        }
        names(&[of_service("shop", spans), of_service("till", called)], Detail::Summary)
    };
    assert_eq!(lines([81, 82, 83], false), ["shop · root", "  GET", "  GET", "  GET"]);
    assert_eq!(lines([81, 81, 81], false), ["shop · root", "  3 × GET"]);
    assert_eq!(lines([81, 82, 83], true), ["shop · root", "  3 × GET", "    3 × till · item"]);
}

#[test]
fn broken_trees_are_shown_whole() {
    let trace = [of_service(
        "shop",
        vec![
            span(1, 2, 0, 1, "a"),
            span(2, 1, 0, 1, "b"),
            span(3, 3, 0, 1, "itself"),
            span(4, 9, 0, 1, "orphan"),
            // This span has the same id and start as another one.
            span(4, 9, 0, 1, "twin"),
            // Ends before it starts.
            span(5, 0, 100, 50, "backwards"),
        ],
    )];
    assert_eq!(names(&trace, Detail::EachSpan).len(), 6);
    assert!(shown(&trace, terminal(120, Detail::EachSpan))[2].starts_with("incomplete trace"));
    assert_eq!(render(&[], terminal(80, Detail::Summary)), "no spans\n");
}

#[test]
fn a_chain_of_thousands_is_shown() {
    let chain = (1..=20_000).map(|at| span(at, at - 1, 0, 1, "deeper")).collect();
    let text = render(
        &[of_service("shop", chain)],
        Style { screen: Screen::PLAIN, detail: Detail::Summary },
    );
    assert!(text.lines().count() > 20_000 && text.len() < 20_000 * 200);
}

#[test]
fn a_terminal_shows_the_lines_that_tell_most() {
    let mut spans = vec![span(1, 0, 0, 2_000, "root")];
    // The names differ, so none of them share a line. The last are the longest.
    spans
        .extend((0..1_000).map(|at| span(10 + at, 1, at, at + 1 + at / 10, &format!("step {at}"))));
    let mut failed = span(5_000, 10, 0, 0, "deep");
    failed.status = Some(Status { code: StatusCode::Error as i32, message: String::new() });
    spans.push(failed);
    let trace = [of_service("shop", spans)];
    let lines = names(&trace, Detail::Summary);
    assert_eq!(lines.len(), 100);
    assert_eq!(lines[..4], ["shop · root", "  step 0", "    ✗ deep", "  step 900"]);
    assert_eq!(lines[99], "  step 999");
    let text = render(&trace, terminal(80, Detail::Summary));
    assert!(
        text.ends_with(
            "\n902 more lines (902 spans), none longer than 91.0 ms: --all shows them\n"
        ),
        "{text}"
    );
    assert_eq!(names(&trace, Detail::EachSpan).len(), 1_002);
    let piped = render(&trace, Style { screen: Screen::PLAIN, detail: Detail::Summary });
    assert!(piped.contains("step 500") && !piped.contains("more lines"));
}

#[test]
fn a_failure_has_its_reason_and_its_stack_trace() {
    let mut failed = span(1, 0, 0, 1, "pay");
    failed.status = Some(Status { code: StatusCode::Error as i32, message: String::new() });
    failed.attributes = vec![string("user.id", "u1\u{1b}[2J")];
    let stack = "NoMoney: 3 missing\n\tat pay(till.py:3)\n\tat main";
    failed.events = vec![Event {
        name: "exception".to_owned(),
        time_unix_nano: BASE + MILLI / 2,
        attributes: vec![
            string("exception.type", "NoMoney"),
            string("exception.message", "3 missing"),
            string("exception.stacktrace", stack),
        ],
        ..Event::default()
    }];
    let trace = [of_service("shop", vec![failed])];
    assert_eq!(names(&trace, Detail::Summary), ["✗ shop · pay", "  NoMoney: 3 missing"]);
    let hint = "-v shows the stack traces of failures";
    assert_eq!(shown(&trace, terminal(80, Detail::Summary)).last().unwrap(), hint);
    let lines = shown(&trace, terminal(80, Detail::Everything { is_bounded: true }));
    assert_eq!(
        lines[6..],
        [
            "    user.id = u1 [2J",
            "    resource.service.name = shop",
            "    event +500 µs exception",
            "      exception.type = NoMoney",
            "      exception.message = 3 missing",
            "      exception.stacktrace = NoMoney: 3 missing",
            "            at pay(till.py:3)",
            "            at main",
        ]
    );
}

#[test]
fn an_exception_is_a_reason_whatever_the_name_of_its_event() {
    let mut failed = span(1, 0, 0, 1, "GET");
    failed.status = Some(Status { code: StatusCode::Error as i32, message: String::new() });
    failed.events = vec![Event {
        name: "http.client.request.exception".to_owned(),
        attributes: vec![string("exception.type", "Timeout")],
        ..Event::default()
    }];
    let trace = [of_service("shop", vec![failed])];
    assert_eq!(names(&trace, Detail::Summary), ["✗ shop · GET", "  Timeout"]);
}

/// Returns the event of a log record, half a millisecond after the start of the trace.
fn record(name: &str, severity: i64, mut attributes: Vec<KeyValue>) -> Event {
    for (key, number) in [("log.severity_number", severity), ("skein.log", 0)] {
        let value = AnyValue { value: Some(Value::IntValue(number)) };
        attributes.push(KeyValue { value: Some(value), ..string(key, "") });
    }
    let time_unix_nano = BASE + MILLI / 2;
    Event { name: name.to_owned(), time_unix_nano, attributes, ..Event::default() }
}

#[test]
fn a_span_that_succeeds_shows_its_most_serious_log_record() {
    let mut logging = span(1, 0, 0, 1, "pay");
    let exception = vec![
        string("log.body", "failed to pay"),
        string("exception.type", "NoMoney"),
        string("exception.stacktrace", "NoMoney\n\tat main"),
    ];
    logging.events = vec![
        record("gen_ai.user.message", 9, vec![string("log.body", r#"{"content":"Hi"}"#)]),
        record("log", 13, vec![string("log.body", "slow"), string("log.severity_text", "warning")]),
        record("exception", 17, exception),
    ];
    let trace = [of_service("shop", vec![logging])];
    let warning = "  ERROR failed to pay · NoMoney (and 1 more)";
    assert_eq!(names(&trace, Detail::Summary), ["shop · pay", warning]);
    let hint = "-v shows the stack traces of failures";
    assert_eq!(shown(&trace, terminal(120, Detail::Summary)).last().unwrap(), hint);
    let lines = shown(&trace, terminal(120, Detail::Everything { is_bounded: true }));
    assert_eq!(
        lines[7..],
        [
            "    event +500 µs INFO gen_ai.user.message",
            r#"      log.body = {"content":"Hi"}"#,
            "    event +500 µs WARNING log",
            "      log.body = slow",
            "    event +500 µs ERROR exception",
            "      log.body = failed to pay",
            "      exception.type = NoMoney",
            "      exception.stacktrace = NoMoney",
            "            at main",
        ]
    );
}

#[test]
fn a_span_with_a_warning_is_not_folded_into_similar_ones() {
    let mut spans = vec![span(1, 0, 0, 10, "root")];
    spans.extend((2..6).map(|id| span(id, 1, id, id + 1, "step")));
    spans[4].events = vec![record("log", 13, vec![string("log.body", "slow")])];
    assert_eq!(
        names(&[of_service("shop", spans)], Detail::Summary),
        ["shop · root", "  3 × step", "  step", "    WARN slow"]
    );
}

#[test]
fn a_slow_operation_names_its_statement() {
    let statement = |mut span: Span, key: &str, text: &str| {
        span.attributes = vec![string(key, text)];
        span
    };
    let price = "select sum(price)\n  from items\u{1b}[2J where order_id = ?";
    let mut spans = vec![
        span(1, 0, 0, 100, "GET /orders"),
        statement(span(2, 1, 0, 20, "select"), "db.statement", "select id from orders"),
        statement(span(3, 1, 90, 99, "GET"), "url.full", "http://till/pay"),
    ];
    spans.extend((0..20).map(|at| {
        statement(span(10 + at, 1, 20 + 3 * at, 23 + 3 * at, "select"), "db.statement", price)
    }));
    let trace = [of_service("shop", spans)];
    let lines = shown(&trace, terminal(60, Detail::Summary));
    let causes = lines.iter().position(|line| line.starts_with("Where")).unwrap();
    assert_eq!(
        lines[causes + 1..causes + 7],
        [
            " 80.0 ms     80 %  shop · select",
            "                   60.0 ms in 20 × select sum(price) from",
            "                   items [2J where order_id = ?",
            " 11.0 ms     11 %  shop · GET /orders",
            " 9.00 ms      9 %  shop · GET",
            "                   http://till/pay",
        ]
    );
}

#[test]
fn urls_that_differ_only_in_their_ids_count_together() {
    let get = |id: u64, start: u64, end: u64, url: &str| Span {
        attributes: vec![string("url.full", url)],
        ..span(id, 1, start, end, "GET")
    };
    let mut spans = vec![span(1, 0, 0, 115, "GET /cart"), get(2, 100, 115, "http://till:80/rates")];
    spans.extend((0..10).map(|at| {
        get(10 + at, 10 * at, 10 * at + 10, &format!("http://till:80/v1/shipping/{at}?at={at}"))
    }));
    let text = render(&[of_service("shop", spans)], terminal(200, Detail::Summary));
    assert!(text.contains(" 100 ms in 10 × http://till:80/v1/shipping/*?*\n"), "{text}");
}

#[test]
fn a_long_request_without_calls_says_that_they_may_be_missing() {
    let has_advice = |end, call: Option<u64>| {
        let mut spans = vec![Span { kind: SpanKind::Server as i32, ..span(1, 0, 0, end, "GET") }];
        spans.extend(call.map(|end| span(2, 1, 0, end, "select")));
        let text = render(&[of_service("shop", spans)], terminal(200, Detail::Summary));
        text.contains("put a span around them")
    };
    assert!(has_advice(700, None) && has_advice(700, Some(200)));
    assert!(!has_advice(40, None) && !has_advice(700, Some(300)));
}

#[test]
fn long_reasons_take_several_lines() {
    let mut failed = span(1, 0, 0, 1, "pay");
    let message = "org.example.till.NoMoneyException: the customer has three coins and needs four";
    failed.status = Some(Status { code: StatusCode::Error as i32, message: message.to_owned() });
    let lines = shown(&[of_service("shop", vec![failed])], terminal(80, Detail::Summary));
    let reason: Vec<&str> = lines[5..].iter().map(|line| line.trim()).collect();
    assert_eq!(
        reason,
        ["org.example.till.NoMoneyException: the", "customer has three coins and needs four"]
    );
}

#[test]
fn every_line_fits_the_terminal() {
    let name = "a name that is far longer than a narrow terminal is wide, and then some more of it";
    let mut spans = vec![span(1, 0, 0, 90_000, name)];
    spans.extend((2..50).map(|at| span(at, at - 1, at, 90_000 - at, name)));
    let trace = [of_service("shop", spans)];
    for width in [80, 120, 200] {
        for line in shown(&trace, terminal(width, Detail::Summary)) {
            assert!(line.chars().count() <= width, "{width}: {line}");
        }
    }
}

#[test]
fn self_times_equal_the_example_in_the_documentation() {
    // The example of engine/sql/README.md, in milliseconds.
    let trace = [of_service(
        "shop",
        vec![
            span(1, 0, 0, 100, "root"),
            span(2, 1, 10, 40, "first"),
            span(3, 1, 20, 60, "second"),
            span(4, 1, 70, 130, "third"),
            span(5, 4, 90, 130, "below"),
        ],
    )];
    let nodes = nodes(&trace);
    let found: Vec<(&str, u64)> =
        nodes.iter().map(|node| (node.span.name.as_str(), node.critical_nanos / MILLI)).collect();
    assert_eq!(found, [("root", 30), ("first", 0), ("second", 40), ("third", 20), ("below", 10)]);
}

#[test]
fn a_failure_without_a_message_shows_its_code() {
    let failed = |id: u64, attributes: &[(&str, &str)]| Span {
        status: Some(Status { code: StatusCode::Error as i32, message: String::new() }),
        attributes: attributes.iter().map(|(key, value)| string(key, value)).collect(),
        ..span(id, 1, id, id + 1, "call")
    };
    let mut spans = vec![span(1, 0, 0, 100, "root")];
    spans.extend((2..5).map(|id| failed(id, &[("http.status_code", "503")])));
    spans.push(failed(5, &[("http.response.status_code", "500")]));
    spans.push(failed(6, &[("http.status_code", "200"), ("rpc.grpc.status_code", "14")]));
    assert_eq!(
        names(&[of_service("shop", spans)], Detail::Summary)[1..],
        [
            "  ✗ 3 × call",
            "    HTTP 503",
            "  ✗ call",
            "    HTTP 500",
            "  ✗ call",
            "    gRPC UNAVAILABLE"
        ]
    );
}

#[test]
fn a_server_span_with_a_skewed_clock_is_drawn_inside_its_client_span() {
    let lines = |ahead: u64| {
        let client = Span { kind: SpanKind::Client as i32, ..span(1, 0, 0, 50, "call") };
        let server =
            Span { kind: SpanKind::Server as i32, ..span(2, 1, ahead + 10, ahead + 40, "serve") };
        let query = span(3, 2, ahead + 15, ahead + 30, "query");
        let trace = [of_service("shop", vec![client]), of_service("pay", vec![server, query])];
        shown(&trace, terminal(120, Detail::Summary))
    };
    let mut skewed = lines(5000);
    let note = skewed.remove(2);
    assert!(
        note.starts_with("adjusted for clock skew: pay is 5") && note.ends_with("ahead"),
        "{note}"
    );
    assert_eq!(skewed, lines(0));
}
