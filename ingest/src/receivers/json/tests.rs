//! Tests the conversion of OTLP JSON to protobuf.

#![allow(clippy::unwrap_used)]

use proptest::{collection::vec, option, prelude::*};
use prost::Message;
use serde_json::{Value as JsonValue, json};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{
        AnyValue, ArrayValue, EntityRef, InstrumentationScope, KeyValue, KeyValueList,
        any_value::Value,
    },
    resource::v1::Resource,
    trace::v1::{
        ResourceSpans, ScopeSpans, Span, Status,
        span::{Event, Link},
    },
};

use super::*;

fn read(json: &JsonValue) -> Result<ExportTraceServiceRequest> {
    read_text(&json.to_string())
}

fn read_text(json: &str) -> Result<ExportTraceServiceRequest> {
    to_protobuf(json.as_bytes()).map(|bytes| ExportTraceServiceRequest::decode(bytes).unwrap())
}

/// Returns a request whose resource has one attribute. `value` is the JSON text of its value.
fn request_with(value: &str) -> String {
    format!(
        r#"{{"resourceSpans":[{{"resource":{{"attributes":[{{"key":"k","value":{value}}}]}}}}]}}"#
    )
}

fn of_span(span: JsonValue) -> JsonValue {
    json!({"resourceSpans": [{"scopeSpans": [{"spans": [span]}]}]})
}

fn span(json: JsonValue) -> Span {
    read(&of_span(json)).unwrap().resource_spans.remove(0).scope_spans.remove(0).spans.remove(0)
}

fn value(json: JsonValue) -> Option<Value> {
    span(json!({"attributes": [{"key": "k", "value": json}]}))
        .attributes
        .remove(0)
        .value
        .unwrap()
        .value
}

fn check_refused(json: JsonValue, message: &str) {
    let error = read(&of_span(json)).unwrap_err();
    assert_eq!(error.kind(), skein_base::error::ErrorKind::Invalid);
    assert!(error.to_string().contains(message), "{error}");
}

#[test]
fn both_spellings_of_names_are_read() {
    let expected = Span {
        trace_id: vec![0xAB; 16],
        span_id: vec![1; 8],
        parent_span_id: vec![2; 8],
        trace_state: "a=b".into(),
        start_time_unix_nano: 5,
        dropped_events_count: 7,
        ..Span::default()
    };
    let camel = json!({"traceId": "ab".repeat(16), "spanId": "01".repeat(8), "parentSpanId": "02".repeat(8), "traceState": "a=b",
            "startTimeUnixNano": "5", "droppedEventsCount": 7});
    let snake = json!({"trace_id": "AB".repeat(16), "span_id": "01".repeat(8), "parent_span_id": "02".repeat(8), "trace_state": "a=b",
            "start_time_unix_nano": 5, "dropped_events_count": "7"});
    assert_eq!(span(camel), expected);
    assert_eq!(span(snake), expected);
}

#[test]
fn ids_are_hex_or_base64() {
    let ids = |trace: &str, id: &str| {
        let span = span(json!({"traceId": trace, "spanId": id, "parentSpanId": id}));
        assert_eq!(span.span_id, span.parent_span_id);
        (span.trace_id, span.span_id)
    };
    let expected = (vec![0xAB; 16], vec![0xFF; 8]);
    for (trace, id) in [
        (&*"ab".repeat(16), &*"fF".repeat(8)),
        ("q6urq6urq6urq6urq6urqw==", "//////////8="),
        ("q6urq6urq6urq6urq6urqw", "__________8"),
    ] {
        assert_eq!(ids(trace, id), expected);
    }
    check_refused(json!({"spanId": "q6urq6urq6urq6urq6urqw=="}), "is not hex");
    check_refused(json!({"traceId": "0af76519-16cd-43dd-8448-eb211c80319c"}), "is not hex");
}

#[test]
fn scopes_may_have_their_former_names_and_files_a_byte_order_mark() {
    let scopes = json!([{"instrumentationLibrary": {"name": "n"}, "spans": [{"name": "s"}]}]);
    let old = read(&json!({"resourceSpans": [{"instrumentationLibrarySpans": scopes}]})).unwrap();
    let scope_spans = &old.resource_spans[0].scope_spans[0];
    assert_eq!(
        (scope_spans.scope.as_ref().unwrap().name.as_str(), scope_spans.spans[0].name.as_str()),
        ("n", "s")
    );
    assert_eq!(to_protobuf(b"\xEF\xBB\xBF{}").unwrap(), Bytes::new());
}

#[test]
fn a_trace_from_the_query_api_is_read() {
    let resources = json!([{"scopeSpans": [{"spans": [{"name": "s"}]}]}]);
    for saved in [
        json!({"batches": resources}),
        json!({"trace": {"resourceSpans": resources}, "metrics": {}}),
        json!({"resourceSpans": resources, "trace": {}}),
    ] {
        let request = read(&saved).unwrap();
        assert_eq!(request.resource_spans[0].scope_spans[0].spans[0].name, "s", "{saved}");
    }
}

#[test]
fn enums_are_numbers_or_names_and_unknown_numbers_stay() {
    for (json, kind) in [
        (json!(2), 2),
        (json!("SPAN_KIND_SERVER"), 2),
        (json!(77), 77),
        (json!(-1), -1),
        (json!(null), 0),
    ] {
        assert_eq!(span(json!({"kind": json})).kind, kind);
    }
    for (json, code) in [(json!(2), 2), (json!("STATUS_CODE_ERROR"), 2), (json!(99), 99)] {
        assert_eq!(span(json!({"status": {"code": json}})).status.unwrap().code, code);
    }
    check_refused(json!({"kind": "SPAN_KIND_NONE"}), "SPAN_KIND_NONE");
}

#[test]
fn integers_are_exact_at_their_ends() {
    assert_eq!(span(json!({"startTimeUnixNano": u64::MAX})).start_time_unix_nano, u64::MAX);
    assert_eq!(
        span(json!({"startTimeUnixNano": u64::MAX.to_string()})).start_time_unix_nano,
        u64::MAX
    );
    assert_eq!(value(json!({"intValue": i64::MIN})), Some(Value::IntValue(i64::MIN)));
    assert_eq!(value(json!({"intValue": i64::MIN.to_string()})), Some(Value::IntValue(i64::MIN)));
    assert_eq!(value(json!({"intValue": 3.0})), Some(Value::IntValue(3)));
    for time in [
        "1655312378954787000.0",
        "1.655312378954787e18",
        "1.655312378954787E+18",
        "16553123789547870e2",
    ] {
        assert_eq!(
            span(json!({"startTimeUnixNano": time})).start_time_unix_nano,
            1_655_312_378_954_787_000,
            "{time}"
        );
    }
    check_refused(json!({"startTimeUnixNano": -1}), "out of range");
    check_refused(json!({"startTimeUnixNano": "18446744073709551616"}), "out of range");
    check_refused(json!({"flags": 4294967296_u64}), "out of range");
    check_refused(json!({"flags": 1.5}), "1.5");
    check_refused(json!({"flags": "x"}), "x");
}

#[test]
fn doubles_are_exact_to_the_last_bit_and_everything_else_is_left_alone() {
    for number in [
        "-2.5394762365713337e252",
        "5e-324",
        "1.7976931348623157E+308",
        "0.1",
        "-0.0",
        "9007199254740993",
        "123456789012345678901234567890",
    ] {
        let body = request_with(&format!(r#"{{"doubleValue" : {number}}}"#));
        let mut resource = read_text(&body).unwrap().resource_spans.remove(0).resource.unwrap();
        let value = resource.attributes.remove(0).value.unwrap().value;
        assert!(
            matches!(value, Some(Value::DoubleValue(double)) if double.to_bits() == number.parse::<f64>().unwrap().to_bits()),
            "{number}: {value:?}"
        );
    }
    let unquoted = br#"{"a":":1.5 \\","b":12,"c":[1.5],"d":01.5,"e":1.e5,"f":-"#;
    assert_eq!(fractions_as_text(unquoted), &unquoted[..]);
    assert_eq!(fractions_as_text(br#"{"a":1.5,"b": -2e3}"#), &br#"{"a":"1.5","b": "-2e3"}"#[..]);
    assert_eq!(fractions_as_text(br#"{"unterminated\"#), &br#"{"unterminated\"#[..]);
}

#[test]
fn every_value_type_is_read() {
    assert_eq!(value(json!({"stringValue": ""})), Some(Value::StringValue(String::new())));
    assert_eq!(value(json!({"boolValue": false})), Some(Value::BoolValue(false)));
    assert_eq!(value(json!({"doubleValue": 1})), Some(Value::DoubleValue(1.0)));
    assert_eq!(
        value(json!({"doubleValue": "-Infinity"})),
        Some(Value::DoubleValue(f64::NEG_INFINITY))
    );
    assert!(
        matches!(value(json!({"doubleValue": "NaN"})), Some(Value::DoubleValue(nan)) if nan.is_nan())
    );
    for bytes in ["+/8=", "+/8", "-_8=", "-_8"] {
        assert_eq!(value(json!({"bytesValue": bytes})), Some(Value::BytesValue(vec![0xFB, 0xFF])));
    }
    assert_eq!(value(json!({"arrayValue": {}})), Some(Value::ArrayValue(ArrayValue::default())));
    assert_eq!(
        value(json!({"kvlistValue": {"values": []}})),
        Some(Value::KvlistValue(KeyValueList::default()))
    );
    assert_eq!(value(json!({})), None);
    assert_eq!(value(json!({"stringValue": null})), None);
    check_refused(json!({"attributes": [{"value": {"bytesValue": "*"}}]}), "base64");
}

#[test]
fn null_and_unknown_fields_are_absent() {
    let nulls = json!({"traceId": null, "name": null, "attributes": null, "events": null, "status": null, "flags": null,
            "unknown": {"deep": [[[{"a": "]}"}]]]}, "startTimeUnixNano": null});
    assert_eq!(span(nulls), Span::default());
    assert_eq!(
        read(&json!({"resourceSpans": null})).unwrap(),
        ExportTraceServiceRequest::default()
    );
    assert_eq!(read(&json!({})).unwrap(), ExportTraceServiceRequest::default());
}

#[test]
fn the_last_of_a_repeated_field_counts_and_large_fractions_are_exact() {
    let fields = r#""name":"a","attributes":[{"key":"old"}],"status":{"code":2},"name":null,
        "attributes":[{"value":{"stringValue":"x","intValue":0,"boolValue":null},"key":"new"}],
        "status":{"message":"m"},"startTimeUnixNano":1.655312378954787e18"#;
    let body = format!(r#"{{"resourceSpans":[{{"scopeSpans":[{{"spans":[{{{fields}}}]}}]}}]}}"#);
    let value = Some(AnyValue { value: Some(Value::IntValue(0)) });
    let expected = Span {
        attributes: vec![KeyValue { key: "new".into(), value, ..KeyValue::default() }],
        status: Some(Status { message: "m".into(), code: 0 }),
        start_time_unix_nano: 1_655_312_378_954_787_000,
        ..Span::default()
    };
    assert_eq!(read_text(&body).unwrap().resource_spans[0].scope_spans[0].spans, [expected]);
}

#[test]
fn ids_that_are_not_hex_are_refused_and_any_length_is_kept() {
    check_refused(json!({"traceId": "0g"}), "not hex");
    check_refused(json!({"traceId": "abc"}), "not hex");
    assert_eq!(span(json!({"traceId": "0aF0"})).trace_id, [0x0A, 0xF0]);
}

#[test]
fn malformed_bodies_name_the_place() {
    for body in [
        "",
        "{",
        "[]",
        "null",
        "{} x",
        r#"{"resourceSpans": {}}"#,
        r#"{"resourceSpans": [1]}"#,
        "{\"resourceSpans\":[],\"x\":\"\u{1}\"}",
    ] {
        let error = to_protobuf(body.as_bytes()).unwrap_err();
        assert!(error.to_string().starts_with("malformed OTLP JSON"), "{body}: {error}");
        assert!(error.to_string().contains("line 1 column"), "{body}: {error}");
    }
    assert!(to_protobuf(b"{\"\xFF\": 1}").is_err());
}

fn nested(depth: usize, open: &str, close: &str) -> Vec<u8> {
    request_with(&(open.repeat(depth) + r#"{"intValue":1}"# + &close.repeat(depth))).into_bytes()
}

#[test]
fn values_nested_deep_are_read_and_bottomless_ones_refused() {
    for (open, close) in [
        (r#"{"arrayValue":{"values":["#, "]}}"),
        (r#"{"kvlistValue":{"values":[{"key":"","value":"#, "}]}}"),
    ] {
        assert!(to_protobuf(&nested(25, open, close)).unwrap().len() > 25 * 4);
        let error = to_protobuf(&nested(100_000, open, close)).unwrap_err();
        assert!(error.to_string().contains("recursion limit exceeded at line 1 column"), "{error}");
    }
    let unknown = format!(r#"{{"unknown":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert_eq!(to_protobuf(unknown.as_bytes()).unwrap(), Bytes::new());
}

// --- Any request, through an encoder written from the OTLP JSON rules, comes back equal ---

fn encode_value(value: &AnyValue) -> JsonValue {
    match &value.value {
        None => json!({}),
        Some(Value::StringValue(text)) => json!({"stringValue": text}),
        Some(Value::BoolValue(flag)) => json!({"boolValue": flag}),
        Some(Value::IntValue(number)) => json!({"intValue": number.to_string()}),
        Some(Value::DoubleValue(number)) if number.is_infinite() => {
            json!({"doubleValue": if *number > 0.0 { "Infinity" } else { "-Infinity" }})
        }
        Some(Value::DoubleValue(number)) => json!({"doubleValue": number}),
        Some(Value::BytesValue(bytes)) => {
            json!({"bytesValue": base64::engine::general_purpose::STANDARD.encode(bytes)})
        }
        Some(Value::ArrayValue(array)) => {
            json!({"arrayValue": {"values": array.values.iter().map(encode_value).collect::<Vec<_>>()}})
        }
        Some(Value::KvlistValue(list)) => {
            json!({"kvlistValue": {"values": encode_attributes(&list.values)}})
        }
        Some(Value::StringValueStrindex(_)) => unreachable!("not in traces"),
    }
}

fn encode_attributes(attributes: &[KeyValue]) -> JsonValue {
    let attribute = |KeyValue { key, value, .. }: &KeyValue| match value {
        Some(value) => json!({"key": key, "value": encode_value(value)}),
        None => json!({"key": key}),
    };
    attributes.iter().map(attribute).collect()
}

fn encode_span(span: &Span) -> JsonValue {
    let event = |event: &Event| {
        json!({"timeUnixNano": event.time_unix_nano.to_string(), "name": event.name, "attributes": encode_attributes(&event.attributes),
                "droppedAttributesCount": event.dropped_attributes_count})
    };
    let link = |link: &Link| {
        json!({"traceId": hex::encode(&link.trace_id), "spanId": hex::encode(&link.span_id), "traceState": link.trace_state,
                "attributes": encode_attributes(&link.attributes), "droppedAttributesCount": link.dropped_attributes_count, "flags": link.flags})
    };
    json!({"traceId": hex::encode(&span.trace_id), "spanId": hex::encode(&span.span_id), "traceState": span.trace_state, "parentSpanId": hex::encode(&span.parent_span_id),
            "flags": span.flags, "name": span.name, "kind": span.kind, "startTimeUnixNano": span.start_time_unix_nano.to_string(),
            "endTimeUnixNano": span.end_time_unix_nano.to_string(), "attributes": encode_attributes(&span.attributes),
            "droppedAttributesCount": span.dropped_attributes_count, "events": span.events.iter().map(event).collect::<Vec<_>>(),
            "droppedEventsCount": span.dropped_events_count, "links": span.links.iter().map(link).collect::<Vec<_>>(),
            "droppedLinksCount": span.dropped_links_count,
            "status": span.status.as_ref().map(|status| json!({"message": status.message, "code": status.code}))})
}

fn encode(request: &ExportTraceServiceRequest) -> JsonValue {
    let scope_spans = |scope: &ScopeSpans| {
        json!({"scope": scope.scope.as_ref().map(|scope| json!({"name": scope.name, "version": scope.version,
                    "attributes": encode_attributes(&scope.attributes), "droppedAttributesCount": scope.dropped_attributes_count})),
                "spans": scope.spans.iter().map(encode_span).collect::<Vec<_>>(), "schemaUrl": scope.schema_url})
    };
    let entity = |entity: &EntityRef| {
        json!({"schemaUrl": entity.schema_url, "type": entity.r#type,
                "idKeys": entity.id_keys, "descriptionKeys": entity.description_keys})
    };
    let resource_spans = |resource: &ResourceSpans| {
        json!({"resource": resource.resource.as_ref().map(|resource| json!({"attributes": encode_attributes(&resource.attributes),
                    "droppedAttributesCount": resource.dropped_attributes_count,
                    "entityRefs": resource.entity_refs.iter().map(entity).collect::<Vec<_>>()})),
                "scopeSpans": resource.scope_spans.iter().map(scope_spans).collect::<Vec<_>>(), "schemaUrl": resource.schema_url})
    };
    json!({"resourceSpans": request.resource_spans.iter().map(resource_spans).collect::<Vec<_>>()})
}

fn any_value() -> impl Strategy<Value = AnyValue> {
    let leaf = prop_oneof![
        Just(None),
        any::<String>().prop_map(|text| Some(Value::StringValue(text))),
        any::<bool>().prop_map(|flag| Some(Value::BoolValue(flag))),
        any::<i64>().prop_map(|number| Some(Value::IntValue(number))),
        any::<f64>()
            .prop_filter("NaN differs from itself", |number| !number.is_nan())
            .prop_map(|number| Some(Value::DoubleValue(number))),
        vec(any::<u8>(), 0..20).prop_map(|bytes| Some(Value::BytesValue(bytes))),
    ];
    leaf.prop_map(|value| AnyValue { value }).prop_recursive(4, 16, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(|values| AnyValue {
                value: Some(Value::ArrayValue(ArrayValue { values }))
            }),
            vec((any::<String>(), option::of(inner)), 0..4).prop_map(|pairs| {
                let values = pairs
                    .into_iter()
                    .map(|(key, value)| KeyValue { key, value, ..KeyValue::default() })
                    .collect();
                AnyValue { value: Some(Value::KvlistValue(KeyValueList { values })) }
            }),
        ]
    })
}

fn attributes() -> impl Strategy<Value = Vec<KeyValue>> {
    vec(
        (any::<String>(), option::of(any_value())).prop_map(|(key, value)| KeyValue {
            key,
            value,
            ..KeyValue::default()
        }),
        0..4,
    )
}

fn any_span() -> impl Strategy<Value = Span> {
    let event = (any::<(u64, String, u32)>(), attributes()).prop_map(
        |((time_unix_nano, name, dropped), attributes)| Event {
            time_unix_nano,
            name,
            attributes,
            dropped_attributes_count: dropped,
        },
    );
    let link = (any::<([u8; 16], [u8; 8], String, u32, u32)>(), attributes()).prop_map(
        |((trace, span, state, dropped, flags), attributes)| Link {
            trace_id: trace.to_vec(),
            span_id: span.to_vec(),
            trace_state: state,
            attributes,
            dropped_attributes_count: dropped,
            flags,
        },
    );
    let ids = (vec(any::<u8>(), 0..20), vec(any::<u8>(), 0..10), vec(any::<u8>(), 0..10));
    let status =
        option::of(any::<(String, i32)>().prop_map(|(message, code)| Status { message, code }));
    let plain = any::<(String, String, u32, i32, u64, u64, [u32; 3])>();
    (ids, plain, attributes(), vec(event, 0..3), vec(link, 0..3), status).prop_map(
            |(ids, plain, attributes, events, links, status)| {
                let (
                    trace_state,
                    name,
                    flags,
                    kind,
                    start_time_unix_nano,
                    end_time_unix_nano,
                    dropped,
                ) = plain;
                Span {
                    trace_id: ids.0,
                    span_id: ids.1,
                    parent_span_id: ids.2,
                    trace_state,
                    flags,
                    name,
                    kind,
                    start_time_unix_nano,
                    end_time_unix_nano,
                    attributes,
                    dropped_attributes_count: dropped[0],
                    events,
                    dropped_events_count: dropped[1],
                    links,
                    dropped_links_count: dropped[2],
                    status,
                }
            },
        )
}

fn any_request() -> impl Strategy<Value = ExportTraceServiceRequest> {
    let scope = (any::<(String, String, u32)>(), attributes()).prop_map(
        |((name, version, dropped), attributes)| InstrumentationScope {
            name,
            version,
            attributes,
            dropped_attributes_count: dropped,
        },
    );
    let scope_spans = (option::of(scope), vec(any_span(), 0..3), any::<String>());
    let scope_spans =
        scope_spans.prop_map(|(scope, spans, schema_url)| ScopeSpans { scope, spans, schema_url });
    let entity = any::<(String, String, Vec<String>, Vec<String>)>().prop_map(
        |(schema_url, kind, id_keys, description_keys)| EntityRef {
            schema_url,
            r#type: kind,
            id_keys: id_keys.into_iter().take(3).collect(),
            description_keys: description_keys.into_iter().take(3).collect(),
        },
    );
    let resource = (attributes(), any::<u32>(), vec(entity, 0..2));
    let resource = resource.prop_map(|(attributes, dropped, entity_refs)| Resource {
        attributes,
        dropped_attributes_count: dropped,
        entity_refs,
    });
    let resource_spans = (option::of(resource), vec(scope_spans, 0..3), any::<String>());
    let resource_spans = resource_spans.prop_map(|(resource, scope_spans, schema_url)| {
        ResourceSpans { resource, scope_spans, schema_url }
    });
    vec(resource_spans, 0..3)
        .prop_map(|resource_spans| ExportTraceServiceRequest { resource_spans })
}

proptest! {
    #![proptest_config(skein_testkit::effort::proptest_cases(64))]

    #[test]
    fn any_request_comes_back_equal(request in any_request()) {
        let converted = to_protobuf(encode(&request).to_string().as_bytes()).unwrap();
        prop_assert_eq!(&ExportTraceServiceRequest::decode(converted.clone()).unwrap(), &request);
        prop_assert_eq!(converted, request.encode_to_vec());
    }

    #[test]
    fn any_bytes_do_not_panic(bytes in vec(any::<u8>(), 0..200)) {
        drop(to_protobuf(&bytes));
    }
}
