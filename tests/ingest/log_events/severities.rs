//! Which exception a query shows, and records that lack a time.

use super::*;

fn logged(span: &Span, nanos: u64, severity: u8, message: &str) -> Value {
    let attributes = pairs(&[("exception.message", string(message))]);
    let time = START + nanos;
    record(
        span,
        json!({ "timeUnixNano": time, "severityNumber": severity, "attributes": attributes }),
    )
}

/// Returns the message that Traces Drilldown's list of exceptions shows for a span.
fn selected_message(client: &Client, span: &Span) -> String {
    let trace = otlp::hex(&span.trace_id);
    let query = format!("{{ trace:id = `{trace}` }} | select(event.exception.message)");
    let first = START / 1_000_000_000;
    let found = wait(client.search(TENANT, &query, (first - 1, first + 60), 1)).json();
    let attribute = &found["traces"][0]["spanSets"][0]["spans"][0]["attributes"][0];
    attribute["value"]["stringValue"].as_str().unwrap_or_else(|| panic!("{found}")).to_owned()
}

#[test]
fn a_harmless_exception_does_not_hide_the_one_that_failed_the_span() {
    let mut settings = settings();
    settings["overrides"]["defaults"]["ingestion"]["log_events"]["min_severity"] = "debug".into();
    let server = Server::start(settings);
    let client = server.client();
    let mut spans = Vec::new();
    for number in 0..8 {
        let [is_recorded, is_span_first, is_one_request] = [1, 2, 4].map(|bit| number & bit != 0);
        let mut span = otlp::span(trace_id(number), 1, 0, "GET", START, 900);
        let mut records =
            vec![logged(&span, 300, 5, "cancelled"), logged(&span, 200, 13, "retried")];
        if is_recorded {
            let attributes = vec![attribute("exception.message", text("failed"))];
            let name = "exception".to_owned();
            span.events.push(Event {
                time_unix_nano: START + 100,
                name,
                attributes,
                ..Event::default()
            });
        } else {
            records.push(logged(&span, 100, 17, "failed"));
        }
        if is_span_first {
            send_spans(client, std::slice::from_ref(&span));
        }
        for request in records.chunks(if is_one_request { 3 } else { 1 }) {
            send_logs(client, request);
        }
        if !is_span_first {
            send_spans(client, std::slice::from_ref(&span));
        }
        spans.push(span);
    }
    for phase in ["live", "flushed"] {
        for (number, span) in spans.iter().enumerate() {
            assert_eq!(selected_message(client, span), "failed", "{phase} {number}");
            let times = stored(client, span).into_iter().map(|event| event.time_unix_nano - START);
            assert_eq!(Vec::from_iter(times), [200, 300, 100], "{phase} {number}");
        }
        client.flush();
    }
}

#[test]
fn a_record_without_a_time_is_dated_at_the_start_of_its_span_and_counts_once() {
    let server = Server::start(settings());
    let client = server.client();
    let span = otlp::span(trace_id(1), 1, 0, "GET", START, 900);
    let records = [record(&span, json!({ "severityNumber": 17, "body": string("undated") }))];
    send_logs(client, &records);
    send_spans(client, std::slice::from_ref(&span));
    send_logs(client, &records);
    let times = stored(client, &span).into_iter().map(|event| event.time_unix_nano);
    assert_eq!(Vec::from_iter(times), [START]);
}

#[test]
fn records_beyond_the_limit_of_a_span_are_logged_once() {
    let server = Server::start(settings());
    for number in 1..=2 {
        let span = otlp::span(trace_id(number), 1, 0, "GET", START, 900);
        let records = Vec::from_iter((0..130).map(|line| warning(&span, &format!("line {line}"))));
        send_logs(server.client(), &records);
        send_spans(server.client(), std::slice::from_ref(&span));
        assert_eq!(stored(server.client(), &span).len(), 128);
    }
    server.client().flush();
    assert_eq!(dropped(server.client(), "too_many_events"), 4);
    let log = server.log();
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains("too_many_events")));
    let [line] = lines[..] else { panic!("{log}") };
    assert!(line.contains(TENANT) && line.contains("min_severity"), "{line}");
}
