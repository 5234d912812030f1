//! Records that arrive for a window that has been analysed already.

use super::*;

const SECOND: u64 = 1_000_000_000;
const SECONDS: u64 = 900;

/// Returns the only span of the request in this second.
fn request(second: u64) -> Span {
    let start = START + second * SECOND + 1;
    Span { kind: 2, ..otlp::span(trace_id(second), 1, 0, "GET /", start, 20_000_000) }
}

fn logged_exception(span: &Span) -> Value {
    let attributes =
        pairs(&[("exception.type", string("KeyError")), ("exception.message", string("sku"))]);
    let time = span.start_time_unix_nano;
    record(span, json!({ "timeUnixNano": time, "severityNumber": 17, "attributes": attributes }))
}

/// Returns the ids of the window's harmless changes.
fn harmless_ids(client: &Client) -> Vec<String> {
    let start = (START / SECOND).to_string();
    let end = (START / SECOND + SECONDS).to_string();
    let params = [("start", start.as_str()), ("end", end.as_str())];
    let reply = wait(client.get(TENANT, "/api/changes", &params));
    assert_eq!(reply.status, 200, "{}", reply.text());
    let answer = reply.json();
    assert_eq!(answer["spans"], SECONDS, "{answer}");
    let harmless = answer["harmless"].as_array().unwrap();
    harmless.iter().map(|it| it["id"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_cached_answer_hides_no_late_record() {
    let spans: Vec<Span> = (0..SECONDS).map(request).collect();
    let records: Vec<Value> = spans[600..].iter().step_by(3).map(logged_exception).collect();
    for is_indexed in [false, true] {
        let server = Server::start(settings());
        let client = server.client();
        let analyse = || {
            if is_indexed {
                client.run_indexing();
            }
            harmless_ids(client)
        };
        send_spans(client, &spans);
        assert_eq!(analyse(), Vec::<String>::new(), "indexed: {is_indexed}");
        send_logs(client, &records);
        assert_eq!(analyse(), ["exceptions:shop:GET /:KeyError"], "indexed: {is_indexed}");
    }
}
