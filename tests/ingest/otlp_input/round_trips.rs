//! Accepted spans come back as they were sent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestRng, TestRunner};
use skein_testkit::effort::scaled;

use super::*;

/// Looks traces up live, flushed and restarted.
pub(super) fn check_returns(
    server: &mut Server,
    what: &str,
    traces: &[(TraceId, Vec<ResourceSpans>)],
) {
    let check = |server: &Server, phase: &str| {
        for (id, sent) in traces {
            let returned = wait(server.client().trace(TENANT, *id)).unwrap_or_default();
            assert_same(&format!("{what}, {phase}, trace {}", otlp::hex(id)), sent, &returned);
        }
    };
    check(server, "live");
    server.kill();
    server.restart();
    check(server, "replayed");
    server.client().flush();
    check(server, "flushed");
    server.stop();
    server.restart();
    check(server, "restarted");
}

fn list(values: Vec<Value>) -> Value {
    Value::ArrayValue(ArrayValue { values: values.into_iter().map(of_value).collect() })
}

fn map(entries: Vec<KeyValue>) -> Value {
    Value::KvlistValue(KeyValueList { values: entries })
}

/// Attributes with each type of value, at each depth.
fn every_value(prefix: &str) -> Vec<KeyValue> {
    let deep = (0..20).fold(text("deepest"), |inner, depth| match depth % 2 {
        0 => list(vec![inner, Value::IntValue(depth)]),
        _ => map(vec![attribute("inner", inner), attribute("depth", Value::IntValue(depth))]),
    });
    let values = [
        ("text", text("plain")),
        ("text.empty", text("")),
        ("text.unicode", text("päivää 🧵 \u{0} \u{7f} \u{2028} \"quoted\" \\ \n\t</script>")),
        ("text.large", Value::StringValue("0123456789abcdef".repeat(4096))),
        ("bool.true", Value::BoolValue(true)),
        ("bool.false", Value::BoolValue(false)),
        ("int.zero", Value::IntValue(0)),
        ("int.least", Value::IntValue(i64::MIN)),
        ("int.most", Value::IntValue(i64::MAX)),
        ("double.zero", Value::DoubleValue(0.0)),
        ("double.minus.zero", Value::DoubleValue(-0.0)),
        ("double.nan", Value::DoubleValue(f64::NAN)),
        ("double.infinite", Value::DoubleValue(f64::INFINITY)),
        ("double.minus.infinite", Value::DoubleValue(f64::NEG_INFINITY)),
        ("double.least", Value::DoubleValue(f64::MIN_POSITIVE / 2.0)),
        ("double.whole", Value::DoubleValue(200.0)),
        ("bytes", Value::BytesValue((0..=255).collect())),
        ("bytes.empty", Value::BytesValue(Vec::new())),
        ("bytes.large", Value::BytesValue(vec![0xC3; 64 << 10])),
        ("list.empty", list(Vec::new())),
        ("list.of.one", list(vec![text("one")])),
        ("list.of.texts", list(vec![text("b"), text("a"), text("b")])),
        (
            "list.mixed",
            list(vec![
                text("1"),
                Value::IntValue(1),
                Value::DoubleValue(1.0),
                Value::BoolValue(true),
                Value::BytesValue(vec![1]),
            ]),
        ),
        ("map.empty", map(Vec::new())),
        (
            "map",
            map(vec![
                attribute("z", text("last first")),
                attribute("a", Value::IntValue(1)),
                attribute("a", Value::IntValue(1)),
            ]),
        ),
        ("deep", deep),
        ("", text("the key is empty")),
        ("key with spaces, \"quotes\" and 🧵", text("odd key")),
    ];
    let mut attributes: Vec<KeyValue> = values
        .into_iter()
        .map(|(key, value)| attribute(&format!("{prefix}{key}"), value))
        .collect();
    let empty = AnyValue { value: None };
    attributes.push(KeyValue {
        key: format!("{prefix}value.missing"),
        value: None,
        ..Default::default()
    });
    attributes.push(KeyValue {
        key: format!("{prefix}value.empty"),
        value: Some(empty.clone()),
        ..Default::default()
    });
    attributes.push(attribute(
        &format!("{prefix}list.of.empty"),
        Value::ArrayValue(ArrayValue { values: vec![empty.clone(), of_value(text("x")), empty] }),
    ));
    // Repeat one key three times: with another text, with a number, and with its first text.
    attributes.push(attribute(&format!("{prefix}text"), text("second")));
    attributes.push(attribute(&format!("{prefix}text"), Value::IntValue(3)));
    attributes.push(attribute(&format!("{prefix}text"), text("plain")));
    attributes
}

pub fn everything(id: TraceId) -> ExportTraceServiceRequest {
    let base = |n: u64| otlp::span(id, n, 1, &format!("span {n}"), START + n, 100);
    let full = Span {
        trace_state: "vendor=value,other=1".to_owned(),
        flags: 0x0000_0301,
        kind: 3,
        attributes: every_value("s."),
        dropped_attributes_count: 5,
        dropped_events_count: u32::MAX,
        dropped_links_count: 7,
        events: vec![
            Event {
                time_unix_nano: START + 3,
                name: "event".to_owned(),
                attributes: every_value("e."),
                dropped_attributes_count: 2,
            },
            Event { time_unix_nano: START + 3, name: String::new(), ..Default::default() },
            Event { time_unix_nano: 0, name: "before everything".to_owned(), ..Default::default() },
            Event::default(),
        ],
        links: vec![
            Link {
                trace_id: vec![0xAA; 16],
                span_id: vec![0xBB; 8],
                trace_state: "linked=1".to_owned(),
                attributes: every_value("l."),
                dropped_attributes_count: 9,
                flags: 0x100,
            },
            Link { trace_id: id.to_vec(), span_id: vec![1; 8], ..Default::default() },
            Link::default(),
        ],
        status: Some(Status { message: "it broke".to_owned(), code: 2 }),
        ..base(2)
    };
    let spans = vec![
        Span { parent_span_id: Vec::new(), ..base(1) },
        full,
        Span { parent_span_id: vec![0; 8], ..base(3) },
        Span { start_time_unix_nano: START + 50, end_time_unix_nano: START, ..base(4) },
        Span { start_time_unix_nano: 0, end_time_unix_nano: START, ..base(5) },
        Span { start_time_unix_nano: START, end_time_unix_nano: 0, ..base(6) },
        Span { kind: 99, status: Some(Status { code: 77, message: String::new() }), ..base(7) },
        Span { kind: -5, status: Some(Status { code: -1, message: "odd".to_owned() }), ..base(8) },
        Span { name: String::new(), kind: 0, status: Some(Status::default()), ..base(9) },
        Span {
            status: Some(Status { code: 1, message: "a message with ok".to_owned() }),
            ..base(10)
        },
        // Three different spans have the same id.
        Span { name: "first with id 11".to_owned(), ..base(11) },
        Span { name: "second with id 11".to_owned(), ..base(11) },
        Span { attributes: vec![attribute("third", Value::BoolValue(true))], ..base(11) },
        // The parent of the first span does not exist. The second span is its own parent.
        Span { parent_span_id: vec![0xEE; 8], ..base(12) },
        Span { parent_span_id: 13_u64.to_be_bytes().to_vec(), ..base(13) },
        Span { name: "n".repeat(64 << 10), trace_state: "t".repeat(600), ..base(14) },
    ];
    let scope = InstrumentationScope {
        name: "library".to_owned(),
        version: "1.2.3".to_owned(),
        attributes: every_value("c."),
        dropped_attributes_count: 4,
    };
    let resource = Resource {
        attributes: every_value("r."),
        dropped_attributes_count: 3,
        ..Default::default()
    };
    let of_scope = |scope, schema_url: &str, spans| ScopeSpans {
        scope,
        schema_url: schema_url.to_owned(),
        spans,
    };
    ExportTraceServiceRequest {
        resource_spans: vec![
            ResourceSpans {
                resource: Some(resource.clone()),
                schema_url: "https://example.org/resource/1".to_owned(),
                scope_spans: vec![
                    of_scope(Some(scope.clone()), "https://example.org/scope/1", spans),
                    // Three more groups of spans: one whose scope differs only in its schema URL,
                    // one whose scope has no name, and one without a scope.
                    of_scope(Some(scope), "https://example.org/scope/2", vec![base(21)]),
                    of_scope(
                        Some(InstrumentationScope {
                            version: "only".to_owned(),
                            ..Default::default()
                        }),
                        "",
                        vec![base(22)],
                    ),
                    of_scope(None, "", vec![base(23)]),
                ],
            },
            // The next entry repeats the resource with another schema URL. The one after it has a
            // resource without attributes, and the last has no resource.
            ResourceSpans {
                resource: Some(resource),
                scope_spans: vec![of_scope(None, "", vec![base(31)])],
                schema_url: String::new(),
            },
            ResourceSpans {
                resource: Some(Resource { dropped_attributes_count: 8, ..Default::default() }),
                scope_spans: vec![of_scope(None, "", vec![base(32)])],
                schema_url: String::new(),
            },
            ResourceSpans {
                resource: None,
                scope_spans: vec![of_scope(None, "", vec![base(33)])],
                schema_url: String::new(),
            },
            ResourceSpans::default(),
        ],
    }
}

#[test]
fn everything_otlp_can_say_comes_back() {
    let mut server = Server::start(json!({}));
    let traces: Vec<_> =
        TRANSPORTS.into_iter().zip(1..).map(|(transport, n)| (transport, [n; 16])).collect();
    let mut sent = Vec::new();
    for (transport, id) in traces {
        let request = everything(id);
        wait(server.client().send(transport, Compression::None, TENANT, &request)).unwrap();
        sent.push((id, request.resource_spans));
    }
    check_returns(&mut server, "everything", &sent);
}

#[test]
fn entity_references_of_a_resource_come_back() {
    let mut server = Server::start(json!({}));
    let mut request = otlp::request("entities", vec![otlp::span([5; 16], 1, 0, "work", START, 10)]);
    let reference = EntityRef {
        schema_url: "https://example.org/entity".to_owned(),
        r#type: "service".to_owned(),
        id_keys: vec!["service.name".to_owned()],
        description_keys: vec!["service.version".to_owned()],
    };
    request.resource_spans[0].resource.as_mut().unwrap().entity_refs = vec![reference];
    wait(server.client().send(Transport::HttpProtobuf, Compression::None, TENANT, &request))
        .unwrap();
    check_returns(&mut server, "entity references", &[([5; 16], request.resource_spans)]);
}

#[test]
fn a_trace_sent_in_parts_is_joined() {
    let mut server = Server::start(json!({}));
    let id = [4; 16];
    let mut sent = Vec::new();
    for n in 1..=6_u64 {
        // Every second part has another resource. The parts before a flush are in a block when the
        // next part arrives.
        let request = otlp::request(
            if n % 2 == 0 { "even" } else { "odd" },
            vec![otlp::span(id, n, n - 1, &format!("part {n}"), START + n, 10)],
        );
        wait(server.client().send(TRANSPORTS[n as usize % 3], Compression::Gzip, TENANT, &request))
            .unwrap();
        sent.extend(request.resource_spans);
        if n == 2 || n == 4 {
            server.client().flush();
        }
    }
    check_returns(&mut server, "parts", &[(id, sent)]);
}

/// Cases of the property test.
const CASES: u32 = 40;

fn any_text() -> impl Strategy<Value = String> {
    prop_oneof![4 => "[a-z.]{0,12}", 1 => any::<String>(), 1 => Just(String::new())]
}

fn any_value() -> impl Strategy<Value = Option<Value>> {
    let leaf = prop_oneof![
        1 => Just(None),
        4 => any_text().prop_map(|text| Some(Value::StringValue(text))),
        1 => any::<bool>().prop_map(|value| Some(Value::BoolValue(value))),
        2 => any::<i64>().prop_map(|value| Some(Value::IntValue(value))),
        1 => (-3_i64..3).prop_map(|value| Some(Value::IntValue(value))),
        // Any float except unusual NaNs, since JSON has only one NaN.
        2 => any::<f64>().prop_map(|value| Some(Value::DoubleValue(if value.is_nan() { f64::NAN } else { value }))),
        1 => vec(any::<u8>(), 0..20).prop_map(|bytes| Some(Value::BytesValue(bytes))),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        let values = vec(inner.clone(), 0..4).prop_map(|values| {
            Some(Value::ArrayValue(ArrayValue {
                values: values.into_iter().map(|value| AnyValue { value }).collect(),
            }))
        });
        let entries = vec((any_text(), inner), 0..4).prop_map(|entries| {
            Some(Value::KvlistValue(KeyValueList {
                values: entries.into_iter().map(|(key, value)| key_value(key, value)).collect(),
            }))
        });
        prop_oneof![values, entries]
    })
}

fn key_value(key: String, value: Option<Value>) -> KeyValue {
    KeyValue { key, value: Some(AnyValue { value }), ..Default::default() }
}

/// Returns random attributes. Most of their keys are `a`, `b` or `c`, so that spans often have the
/// same key with values of different types. The other keys are random texts.
fn any_attributes(most: usize) -> impl Strategy<Value = Vec<KeyValue>> {
    vec((prop_oneof![5 => "[abc]", 1 => any_text()], any_value()), 0..most)
        .prop_map(|entries| entries.into_iter().map(|(key, value)| key_value(key, value)).collect())
}

fn any_count() -> impl Strategy<Value = u32> {
    prop_oneof![3 => Just(0), 1 => 1..5_u32, 1 => any::<u32>()]
}

fn any_time() -> impl Strategy<Value = u64> {
    prop_oneof![6 => START..START + 1_000_000, 1 => Just(0), 1 => any::<u64>()]
}

fn any_event() -> impl Strategy<Value = Event> {
    (any_time(), any_text(), any_attributes(3), any_count()).prop_map(
        |(time_unix_nano, name, attributes, dropped_attributes_count)| Event {
            time_unix_nano,
            name,
            attributes,
            dropped_attributes_count,
        },
    )
}

fn any_link() -> impl Strategy<Value = Link> {
    let ids = prop_oneof![4 => (vec(any::<u8>(), 16), vec(any::<u8>(), 8)), 1 => Just((Vec::new(), Vec::new()))];
    (ids, any_text(), any_attributes(3), any_count(), any_count()).prop_map(
        |((trace_id, span_id), trace_state, attributes, dropped, flags)| Link {
            trace_id,
            span_id,
            trace_state,
            attributes,
            dropped_attributes_count: dropped,
            flags,
        },
    )
}

fn any_span() -> impl Strategy<Value = Span> {
    let ids = (
        0..3_u8,
        prop_oneof![4 => any::<u64>(), 1 => 1..4_u64],
        prop_oneof![2 => Just(None), 1 => any::<u64>().prop_map(Some), 2 => (1..4_u64).prop_map(Some)],
    );
    let head = (
        ids,
        any_text(),
        any_text(),
        prop_oneof![5 => 0..6_i32, 1 => any::<i32>()],
        any_time(),
        any_time(),
        any_count(),
    );
    let lists = (
        any_attributes(6),
        vec(any_event(), 0..3),
        vec(any_link(), 0..3),
        any_count(),
        any_count(),
        any_count(),
    );
    let status = prop_oneof![
        1 => Just(None),
        1 => (any_text(), prop_oneof![4 => 0..3_i32, 1 => any::<i32>()]).prop_map(|(message, code)| Some(Status { message, code })),
    ];
    (head, lists, status).prop_map(
        |(((trace, id, parent), name, trace_state, kind, start, end, flags), lists, status)| {
            let (
                attributes,
                events,
                links,
                dropped_attributes_count,
                dropped_events_count,
                dropped_links_count,
            ) = lists;
            Span {
                trace_id: vec![trace; 16],
                span_id: id.max(1).to_be_bytes().to_vec(),
                parent_span_id: parent
                    .map_or_else(Vec::new, |parent| parent.max(1).to_be_bytes().to_vec()),
                trace_state,
                flags,
                name,
                kind,
                start_time_unix_nano: start,
                end_time_unix_nano: end,
                attributes,
                dropped_attributes_count,
                events,
                dropped_events_count,
                links,
                dropped_links_count,
                status,
            }
        },
    )
}

fn any_scope_spans() -> impl Strategy<Value = ScopeSpans> {
    let scope = (any_text(), any_text(), any_attributes(3), any_count()).prop_map(
        |(name, version, attributes, dropped_attributes_count)| InstrumentationScope {
            name,
            version,
            attributes,
            dropped_attributes_count,
        },
    );
    (proptest::option::of(scope), any_text(), vec(any_span(), 0..6))
        .prop_map(|(scope, schema_url, spans)| ScopeSpans { scope, schema_url, spans })
}

pub fn any_request() -> impl Strategy<Value = ExportTraceServiceRequest> {
    let resource =
        (any_attributes(5), any_count()).prop_map(|(attributes, dropped_attributes_count)| {
            Resource { attributes, dropped_attributes_count, ..Default::default() }
        });
    let of_resource = (proptest::option::of(resource), any_text(), vec(any_scope_spans(), 0..3))
        .prop_map(|(resource, schema_url, scope_spans)| ResourceSpans {
            resource,
            schema_url,
            scope_spans,
        });
    vec(of_resource, 1..3).prop_map(|resource_spans| ExportTraceServiceRequest { resource_spans })
}

/// Changes a random request so that all its spans must come back. Its traces get ids that no other
/// case has. If a span occurs twice with equal content, one is removed. Spans with the same id get
/// the same kind, because the API gives a new id to a server span that shares the id of its client
/// span.
pub fn made_unique(mut request: ExportTraceServiceRequest) -> ExportTraceServiceRequest {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let case = NEXT.fetch_add(1, Ordering::Relaxed);
    let mut seen = std::collections::HashSet::new();
    let mut kinds = std::collections::HashMap::new();
    for of_scope in request.resource_spans.iter_mut().flat_map(|resource| &mut resource.scope_spans)
    {
        of_scope.spans.retain_mut(|span| {
            let trace = u128::from(case) << 64 | u128::from(span.trace_id[0]);
            span.trace_id = trace.to_be_bytes().to_vec();
            span.kind = *kinds.entry((trace, span.span_id.clone())).or_insert(span.kind);
            seen.insert(span.encode_to_vec())
        });
    }
    request
}

/// Returns the spans of a request by trace.
fn by_trace(
    request: &ExportTraceServiceRequest,
) -> std::collections::BTreeMap<TraceId, Vec<ResourceSpans>> {
    let mut traces = std::collections::BTreeMap::<TraceId, Vec<ResourceSpans>>::new();
    for span in otlp::canonical(&request.resource_spans) {
        traces.entry(span.span().trace_id.as_slice().try_into().unwrap()).or_default().push(span.0);
    }
    traces
}

fn check_traces(
    client: &Client,
    phase: &str,
    traces: &std::collections::BTreeMap<TraceId, Vec<ResourceSpans>>,
) -> Result<(), TestCaseError> {
    for (id, sent) in traces {
        let returned = wait(client.trace(TENANT, *id)).unwrap_or_default();
        if let Some(difference) =
            otlp::difference(&otlp::canonical(sent), &otlp::canonical(&returned))
        {
            return Err(TestCaseError::fail(format!(
                "{phase}, trace {}: {difference}",
                otlp::hex(id)
            )));
        }
    }
    Ok(())
}

#[test]
fn arbitrary_otlp_comes_back() {
    static SENT: LazyLock<Mutex<std::collections::BTreeMap<TraceId, Vec<ResourceSpans>>>> =
        LazyLock::new(Mutex::default);
    let seed = harness::seed("arbitrary_otlp_comes_back");
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let mut server = Server::start(json!({}));
    let client = server.client().clone();
    let config = Config {
        cases: scaled(CASES),
        failure_persistence: None,
        max_shrink_iters: 2000,
        ..Config::default()
    };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
    let outcome = runner.run(
        &(any_request(), 0..TRANSPORTS.len(), 0..Compression::ALL.len()),
        |(request, transport, compression)| {
            let request = made_unique(request);
            let sent = wait(client.send(
                TRANSPORTS[transport],
                Compression::ALL[compression],
                TENANT,
                &request,
            ));
            prop_assert!(sent.is_ok(), "refused: {:?}", sent);
            let traces = by_trace(&request);
            check_traces(&client, "live", &traces)?;
            SENT.lock().unwrap().extend(traces);
            Ok(())
        },
    );
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
    let sent = SENT.lock().unwrap();
    server.client().flush();
    check_traces(server.client(), "flushed", &sent).unwrap();
    server.stop();
    server.restart();
    check_traces(server.client(), "restarted", &sent).unwrap();
    println!("{} traces of {} requests", sent.len(), scaled(CASES));
}

impl crate::ingest::otel_arrow::Samples {
    pub fn everything(id: TraceId) -> ExportTraceServiceRequest {
        everything(id)
    }
    pub fn any_request() -> impl Strategy<Value = ExportTraceServiceRequest> {
        any_request()
    }
    pub fn made_unique(request: ExportTraceServiceRequest) -> ExportTraceServiceRequest {
        made_unique(request)
    }
}
