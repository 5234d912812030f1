//! Log records become events of their spans.
//!
//! | module | proves |
//! |---|---|
//! | this one | which records are kept, and as what; refusals; limits; erasure |
//! | `changes` | a cached analysis hides no late record |
//! | `files` | `skein load` sends a collector's log records |
//! | `severities` | a harmless exception hides no other; records without a time; the log names each drop |
//! | `orders` | the result does not depend on the order of records, spans, resends, flushes and crashes |

mod changes;
mod files;
mod orders;
mod severities;

use bytes::Bytes;
use serde_json::{Value, json};
use skein_ingest::receivers::{json::logs::to_protobuf, raw_codec::RawCodec};
use skein_proto::otlp::{
    common::v1::{ArrayValue, KeyValue, any_value},
    trace::v1::{Span, span::Event},
};
use tonic::codegen::http::uri::PathAndQuery;

use crate::storage::erasure::files::places_with;
use crate::support::{
    harness::{
        Client, Compression, PATIENCE, Reply, Server, Transport, merge, nothing_is_cut, until, wait,
    },
    otlp::{self, TraceId, assert_same, attribute, of_value, text},
};

const TENANT: &str = "shop";
const START: u64 = 1_767_225_600_000_000_000;

fn settings() -> Value {
    let mut settings = nothing_is_cut();
    let ingestion = json!({ "log_events": { "enabled": true } });
    merge(&mut settings, json!({ "overrides": { "defaults": { "ingestion": ingestion } } }));
    settings
}

fn trace_id(number: u64) -> TraceId {
    (1 << 100 | u128::from(number)).to_be_bytes()
}

fn string(text: &str) -> Value {
    json!({ "stringValue": text })
}

fn pairs(entries: &[(&str, Value)]) -> Value {
    entries.iter().map(|(key, value)| json!({ "key": key, "value": value })).collect()
}

fn integer(key: &str, value: i64) -> KeyValue {
    attribute(key, any_value::Value::IntValue(value))
}

/// Returns a record of `span` in OTLP JSON, with further `fields`.
fn record(span: &Span, fields: Value) -> Value {
    let (trace, id) = (otlp::hex(&span.trace_id), otlp::hex(&span.span_id));
    let mut record = json!({ "traceId": trace, "spanId": id, "flags": 1 });
    merge(&mut record, fields);
    record
}

fn warning(span: &Span, body: &str) -> Value {
    record(span, json!({ "timeUnixNano": START, "severityNumber": 13, "body": string(body) }))
}

fn logs(records: &[Value]) -> Vec<u8> {
    let resource =
        json!({ "attributes": pairs(&[("telemetry.sdk.name", string("opentelemetry"))]) });
    let all = json!([{ "resource": resource, "scopeLogs": [{ "logRecords": records }] }]);
    json!({ "resourceLogs": all }).to_string().into_bytes()
}

fn post_logs(client: &Client, tenant: &str, body: Vec<u8>) -> Result<Reply, reqwest::Error> {
    let headers = [("X-Scope-OrgID", tenant), ("Content-Type", "application/json")];
    wait(client.try_request(client.addresses.otlp_http, "POST", "/v1/logs", &[], &headers, body))
}

fn send_logs(client: &Client, records: &[Value]) {
    let reply = post_logs(client, TENANT, logs(records)).unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
}

fn export_logs(client: &Client, records: &[Value]) -> Result<(), tonic::Status> {
    wait(async {
        let endpoint = format!("http://{}", client.addresses.otlp_grpc);
        let channel = tonic::transport::Endpoint::new(endpoint).unwrap().connect().await.unwrap();
        let mut grpc = tonic::client::Grpc::new(channel);
        grpc.ready().await.unwrap();
        let mut request = tonic::Request::<Bytes>::new(to_protobuf(&logs(records)).unwrap());
        request.metadata_mut().insert("x-scope-orgid", TENANT.parse().unwrap());
        let path = "/opentelemetry.proto.collector.logs.v1.LogsService/Export";
        grpc.unary(request, PathAndQuery::from_static(path), RawCodec).await.map(drop)
    })
}

fn send_spans(client: &Client, spans: &[Span]) {
    let request = otlp::request("shop", spans.to_vec());
    wait(client.send(Transport::HttpProtobuf, Compression::None, TENANT, &request)).unwrap();
}

fn stored(client: &Client, span: &Span) -> Vec<Event> {
    stored_span(client, span).events
}

fn stored_span(client: &Client, span: &Span) -> Span {
    let trace = wait(client.trace(TENANT, span.trace_id[..].try_into().unwrap())).unwrap();
    let [span] = &trace[0].scope_spans[0].spans[..] else { panic!("{trace:?}") };
    span.clone()
}

fn dropped(client: &Client, reason: &str) -> u64 {
    let (metrics, label) = (wait(client.get("", "/metrics", &[])).text(), format!("\"{reason}\""));
    let own = metrics.lines().filter(|it| it.starts_with("skein_log_records_dropped_total"));
    let own = own.filter(|line| line.contains(&label));
    own.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

fn waiting_objects(server: &Server) -> Vec<std::path::PathBuf> {
    let folder = std::fs::read_dir(server.blocks().join("@catalog/events").join(TENANT));
    folder.into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn logs_are_refused_by_default_and_the_refusal_names_the_setting() {
    let server = Server::start(json!({}));
    let records = [warning(&otlp::span(trace_id(1), 1, 0, "GET", START, 9), "late")];
    let reply = post_logs(server.client(), TENANT, logs(&records)).unwrap();
    let status = export_logs(server.client(), &records).unwrap_err();
    assert_eq!((reply.status, status.code()), (404, tonic::Code::Unimplemented));
    for refusal in [&reply.text(), status.message()] {
        assert!(refusal.contains("ingestion.log_events.enabled"), "{refusal}");
    }
}

#[test]
fn records_of_each_sdk_are_kept_by_their_severity() {
    let server = Server::start(settings());
    let exception = pairs(&[("exception.message", string("boom"))]);
    let error = |flags| json!({ "severityNumber": 17, "flags": flags, "attributes": exception });
    let named = |name, severity| json!({ "eventName": name, "severityNumber": severity });
    // The SDK's name and language, the record, and the name of the event if it is kept.
    let cases = [
        ("serilog", "dotnet", error(0), Some("exception")),
        ("opentelemetry", "rust", error(0), Some("exception")),
        ("opentelemetry", "java", error(1), Some("exception")),
        ("opentelemetry", "java", error(0), None),
        // The newest Java SDK also sets the flag for a random trace id.
        ("opentelemetry", "java", error(3), Some("exception")),
        ("opentelemetry", "java", error(2), None),
        ("opentelemetry", "java", json!({ "severityNumber": 5, "attributes": exception }), None),
        ("opentelemetry", "rust", named("event src/main.rs:12", 5), None),
        ("opentelemetry", "rust", named("event src/main.rs:12", 13), Some("log")),
        ("opentelemetry", "dotnet", named("RequestStarting", 9), None),
        ("opentelemetry", "dotnet", named("PaymentFailed", 17), Some("PaymentFailed")),
        ("opentelemetry", "python", named("gen_ai.choice", 9), Some("gen_ai.choice")),
        ("opentelemetry", "nodejs", named("cart.emptied", 0), Some("cart.emptied")),
    ];
    for (number, (sdk, language, fields, expected)) in (1..).zip(cases) {
        let span = otlp::span(trace_id(number), 1, 0, "GET", START, 9);
        let resource = pairs(&[
            ("telemetry.sdk.name", string(sdk)),
            ("telemetry.sdk.language", string(language)),
        ]);
        let scopes = json!([{ "logRecords": [record(&span, fields.clone())] }]);
        let body = json!({ "resourceLogs": [{ "resource": { "attributes": resource }, "scopeLogs": scopes }] });
        assert_eq!(
            post_logs(server.client(), TENANT, body.to_string().into()).unwrap().status,
            200
        );
        send_spans(server.client(), std::slice::from_ref(&span));
        let events = stored(server.client(), &span);
        let name = events.first().map(|event| event.name.as_str());
        assert_eq!(name, expected, "{sdk} {language} {fields}");
    }
}

#[test]
fn records_become_events_at_once_and_the_others_are_counted() {
    let mut server = Server::start(settings());
    let event = |time, name: &str, attributes| Event {
        time_unix_nano: START + time,
        name: name.into(),
        attributes,
        ..Event::default()
    };
    let mut span = otlp::span(trace_id(1), 1, 0, "GET /cart", START, 100);
    let recorded = [("exception.type", "shop.KeyError"), ("exception.message", "'sku'")];
    span.events = vec![event(90, "exception", recorded.map(|(k, v)| attribute(k, text(v))).into())];
    let exception = |message: &str, stack: &str| {
        let texts = [("type", "KeyError"), ("message", message), ("stacktrace", stack)];
        let entries = texts.map(|(key, text)| (format!("exception.{key}"), string(text)));
        pairs(&entries.each_ref().map(|(key, value)| (key.as_str(), value.clone())))
    };
    let map = |entries: &[(&str, Value)]| json!({ "kvlistValue": { "values": pairs(entries) } });
    let message = |content: &str| {
        let name = pairs(&[("event.name", string("gen_ai.user.message"))]);
        let body = map(&[("content", string(content)), ("calls", json!({}))]);
        record(
            &span,
            json!({ "observedTimeUnixNano": START + 30, "attributes": name, "body": body }),
        )
    };
    let error = map(&[("type", string("RangeError")), ("stack", string("at cart.js:3"))]);
    let sizes = json!({ "arrayValue": { "values": [{ "intValue": 1 }, { "intValue": "2" }] } });
    let early = [
        record(
            &span,
            json!({ "timeUnixNano": START + 10, "severityText": "Warning", "body": string("low"), "attributes": pairs(&[("sizes", sizes)]) }),
        ),
        record(
            &span,
            json!({ "timeUnixNano": START + 20, "severityNumber": "SEVERITY_NUMBER_INFO2", "attributes": exception("cart", "KeyError: 'cart'\n") }),
        ),
        message("yes"),
        message("no"),
        message("yes"),
        record(&span, json!({ "severityNumber": 12, "body": string("below the severity") })),
        record(&span, json!({ "severityNumber": 17, "flags": 0 })),
        record(&span, json!({ "severityNumber": 17, "spanId": "" })),
    ];
    let late = [
        record(
            &span,
            json!({ "timeUnixNano": START + 200, "attributes": pairs(&[("err", error)]) }),
        ),
        // As Python's logger reports the exception that the span has recorded.
        record(
            &span,
            json!({ "timeUnixNano": START + 89, "attributes": exception("sku", "Traceback\nKeyError: 'sku'\n") }),
        ),
        message("no"),
    ];
    send_logs(server.client(), &early);
    assert_eq!(wait(server.client().trace(TENANT, trace_id(1))), None, "records make no trace");
    assert_eq!(server.client().metric("skein_log_records_waiting"), Some(5.0));
    send_spans(server.client(), std::slice::from_ref(&span));
    export_logs(server.client(), &late).unwrap();

    let texts = |mark, entries: &[(&str, &str)]| -> Vec<KeyValue> {
        let texts = entries.iter().map(|(key, value)| attribute(key, text(value)));
        texts.chain([integer("skein.log", mark)]).collect()
    };
    let said = |mark, body| {
        let name = "gen_ai.user.message";
        event(30, name, texts(mark, &[("event.name", name), ("log.body", body)]))
    };
    let values = [1, 2].map(|size| of_value(any_value::Value::IntValue(size))).into();
    let mut low = texts(0, &[("log.body", "low"), ("log.severity_text", "Warning")]);
    low.push(attribute("sizes", any_value::Value::ArrayValue(ArrayValue { values })));
    low.push(integer("log.severity_number", 13));
    let mut caught = texts(0, &[("exception.type", "KeyError"), ("exception.message", "cart")]);
    caught.push(attribute("exception.stacktrace", text("KeyError: 'cart'\n")));
    caught.push(integer("log.severity_number", 10));
    let thrown = [("exception.type", "RangeError"), ("exception.stacktrace", "at cart.js:3")];
    span.events[0].attributes.extend([
        attribute("exception.stacktrace", text("Traceback\nKeyError: 'sku'\n")),
        attribute("skein.log.keys", text("exception.stacktrace")),
        integer("skein.log.time", START as i64 + 89),
    ]);
    span.events.extend([
        event(10, "log", low),
        event(20, "exception", caught),
        said(0, r#"{"content":"yes","calls":null}"#),
        said(1, r#"{"content":"no","calls":null}"#),
        said(2, r#"{"content":"yes","calls":null}"#),
        event(200, "exception", texts(0, &thrown)),
    ]);
    let check = |server: &Server, phase: &str| {
        let found = wait(server.client().trace(TENANT, trace_id(1))).unwrap();
        assert_same(phase, &otlp::request("shop", vec![span.clone()]).resource_spans, &found);
        let order = |events: &[Event]| -> Vec<_> {
            let mark = |it: &Event| it.attributes.iter().find(|it| it.key == "skein.log").cloned();
            events.iter().map(|it| (it.time_unix_nano, mark(it))).collect()
        };
        assert_eq!(order(&stored(server.client(), &span)), order(&span.events), "{phase}");
    };
    check(&server, "live");
    let client = server.client();
    let reasons = ["below_severity", "not_sampled", "no_span_id", "duplicate"];
    assert_eq!(reasons.map(|reason| dropped(client, reason)), [1, 1, 1, 1]);
    let totals = ["received_total", "attached_total", "waiting"];
    let totals = totals.map(|name| client.metric(&format!("skein_log_records_{name}")));
    assert_eq!(totals, [Some(11.0), Some(7.0), Some(0.0)]);
    assert_eq!(client.metric("tempo_distributor_spans_received_total"), Some(1.0));
    server.kill();
    server.restart();
    check(&server, "replayed");
    server.client().run_indexing();
    check(&server, "indexed");
    assert!(waiting_objects(&server).is_empty());

    let reply = post_logs(server.client(), TENANT, b"{\"resourceLogs\": 3}".into()).unwrap();
    assert!(reply.status == 400 && reply.text().contains("malformed"), "{}", reply.text());
}

#[test]
fn a_span_keeps_its_most_severe_and_latest_records() {
    let server = Server::start(settings());
    let span = otlp::span(trace_id(1), 1, 0, "GET", START, 100);
    let at = |time: u64, severity: u8| {
        record(&span, json!({ "timeUnixNano": START + time, "severityNumber": severity }))
    };
    send_logs(server.client(), &Vec::from_iter((100..300).map(|time| at(time, 13))));
    send_spans(server.client(), std::slice::from_ref(&span));
    let dropped_events = || stored_span(server.client(), &span).dropped_events_count;
    assert_eq!(dropped_events(), 200 - 128);
    server.client().run_indexing();
    send_logs(server.client(), &[at(2, 17), at(1, 13), at(500, 13)]);
    server.client().run_indexing();
    assert_eq!(dropped_events(), 203 - 128);
    let times = stored(server.client(), &span).into_iter().map(|it| it.time_unix_nano - START);
    let expected: Vec<u64> = [2].into_iter().chain(174..300).chain([500]).collect();
    assert_eq!(times.collect::<Vec<_>>(), expected);
    assert_eq!(dropped(server.client(), "too_many_events"), 203 - 128);
    send_logs(server.client(), &[at(3, 13)]);
    server.client().run_indexing();
    assert_eq!(dropped_events(), 204 - 128, "a record that displaces none counts too");
}

#[test]
fn a_flood_of_records_holds_up_neither_spans_nor_other_tenants_and_expires() {
    let mut all = settings();
    merge(&mut all, json!({ "memory": { "limit_bytes": 256 << 20 } }));
    let mut server = Server::start(all);
    let (client, body) = (server.client(), "x".repeat(100_000));
    let span_of = |number| otlp::span(trace_id(number), 1, 0, "GET", START, 100);
    let limit = client.metric("skein_ingester_memory_limit_bytes").unwrap() as u64;
    let post =
        |tenant, number| post_logs(client, tenant, logs(&[warning(&span_of(number), &body)]));
    let accepted =
        (0..limit / 100_000).find(|&it| post(TENANT, it).unwrap().status != 200).unwrap();
    assert!((limit / 5..=limit / 4).contains(&(accepted * 100_000)), "{accepted} of {limit}");
    let refusal = post(TENANT, accepted).unwrap();
    assert_eq!((refusal.status, refusal.header("retry-after")), (429, "5"), "{}", refusal.text());
    assert_eq!(post("other", 1).unwrap().status, 200);
    send_spans(client, &[span_of(0), span_of(1)]);
    assert_eq!(stored(client, &span_of(1)).len(), 1);
    assert_eq!(post(TENANT, accepted).unwrap().status, 200, "attached records free their room");
    assert_eq!(client.metric("skein_ingester_delayed_pushes_total"), Some(0.0));

    client.run_indexing();
    server.stop();
    for object in waiting_objects(&server) {
        let earlier = std::time::SystemTime::now() - std::time::Duration::from_secs(3_700);
        std::fs::File::open(object).unwrap().set_modified(earlier).unwrap();
    }
    server.configure(json!({ "compactor": { "compaction": { "compaction_cycle": "100ms" } } }));
    server.restart();
    until("the records to expire", PATIENCE, || dropped(server.client(), "span_not_found") > 0);
    assert_eq!(dropped(server.client(), "span_not_found"), accepted - 1);
    assert!(waiting_objects(&server).is_empty());
}

#[test]
fn deletions_and_masks_cover_attached_waiting_and_later_records() {
    let mut all = settings();
    let compaction = json!({ "compaction_cycle": "200ms", "compacted_block_retention": "1s", "late_request_wait": "0s" });
    merge(&mut all, json!({ "compactor": { "compaction": compaction } }));
    let server = Server::start(all);
    let client = server.client();
    let spans = [1, 2, 3].map(|it| otlp::span(trace_id(it), 1, 0, &format!("span {it}"), START, 9));
    let unsent = spans.clone().map(|it| Span { span_id: vec![7; 8], ..it });
    let leak = |spans: &[Span], body| Vec::from_iter(spans.iter().map(|it| warning(it, body)));
    send_spans(client, &spans);
    send_logs(client, &leak(&spans[..2], "token s3cr3t"));
    send_logs(client, &[leak(&unsent[..2], "s3cr3t waits"), leak(&unsent[2..], "stays")].concat());
    client.run_indexing();
    assert!(!places_with("s3cr3t waits", server.blocks().parent().unwrap(), None).is_empty());

    let requests = [
        json!({ "action": "delete", "query": "{ name = \"span 1\" }" }),
        json!({ "action": "mask", "query": "{ name = \"span 2\" }", "pattern": "s3cr3t" }),
    ];
    let receipts = requests.map(|mut request| {
        merge(&mut request, json!({ "dry_run": false }));
        let (headers, body) = ([("X-Scope-OrgID", TENANT)], request.to_string().into_bytes());
        let reply = wait(client.request("POST", "/api/deletions", &[], &headers, body));
        assert_eq!((reply.status, &reply.json()["traces"]), (202, &json!(1)), "{}", reply.text());
        format!("/api/deletions/{}", reply.json()["id"].as_str().unwrap())
    });
    for path in receipts {
        until("the erasure", PATIENCE, || {
            !wait(client.get(TENANT, &path, &[])).json()["erased"].is_null()
        });
    }
    send_logs(client, &leak(&spans[..2], "s3cr3t again"));
    send_spans(client, &unsent[1..]);
    client.run_indexing();
    assert_eq!(places_with("s3cr3t", server.blocks().parent().unwrap(), None), Default::default());
    assert_eq!(dropped(client, "trace_erased"), 2, "only records of the deleted trace are lost");
    let masked = wait(client.trace(TENANT, trace_id(2))).unwrap();
    let masked = masked.iter().flat_map(|own| &own.scope_spans).flat_map(|scope| &scope.spans);
    let attributes = masked.flat_map(|span| &span.events).flat_map(|event| &event.attributes);
    let bodies = Vec::from_iter(attributes.filter(|pair| pair.key == "log.body"));
    assert_eq!(bodies.len(), 3, "{bodies:?}");
    for body in ["token [redacted]", "[redacted] waits", "[redacted] again"] {
        assert!(bodies.contains(&&attribute("log.body", text(body))), "{body}: {bodies:?}");
    }
    let seconds = (START / 1_000_000_000, START / 1_000_000_000 + 60);
    let found = wait(client.search(TENANT, "{ event.log.body = \"stays\" }", seconds, 3)).json();
    assert_eq!(found["traces"].as_array().map(Vec::len), Some(1), "{found}");
}
