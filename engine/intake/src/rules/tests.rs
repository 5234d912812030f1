#![allow(clippy::unwrap_used)]

use prost::Message;
use serde_json::{Value as Json, json};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{AnyValue, KeyValue, any_value::Value},
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};
use skein_spans::otlp::wire::write_bytes_field;

use super::*;

fn rules(list: Json) -> Rules {
    Rules::new(serde_json::from_value(list).unwrap()).unwrap()
}

fn detectors() -> Rules {
    let rule = |name| json!({ "name": name, "action": "redact", "detector": name });
    rules(Json::from(["email", "card_number", "bearer_token"].map(rule).to_vec()))
}

fn pair(key: &str, text: &str) -> KeyValue {
    let value = Some(AnyValue { value: Some(Value::StringValue(text.into())) });
    KeyValue { key: key.into(), value, ..KeyValue::default() }
}

fn span(name: &str, attributes: Vec<KeyValue>) -> Span {
    let name = name.into();
    Span { trace_id: vec![1; 16], span_id: vec![2; 8], name, attributes, ..Span::default() }
}

fn resource(attributes: Vec<KeyValue>, spans: Vec<Span>) -> ResourceSpans {
    ResourceSpans {
        resource: Some(Resource { attributes, ..Resource::default() }),
        scope_spans: vec![ScopeSpans { spans, ..ScopeSpans::default() }],
        ..ResourceSpans::default()
    }
}

fn applied(rules: &Rules, resource_spans: Vec<ResourceSpans>) -> (Vec<ResourceSpans>, Vec<Counts>) {
    let request = ExportTraceServiceRequest { resource_spans }.encode_to_vec();
    let outcome = rules.apply(&request, 0).unwrap();
    let request = outcome.request.unwrap_or(request);
    assert_eq!(rules.apply(&request, 0).unwrap().request, None, "a second call changes nothing");
    (ExportTraceServiceRequest::decode(&*request).unwrap().resource_spans, outcome.counts)
}

fn redacted(text: &str) -> String {
    let (mut all, _) = applied(&detectors(), vec![resource(vec![], vec![span(text, vec![])])]);
    all.remove(0).scope_spans.remove(0).spans.remove(0).name
}

#[test]
fn detectors_find_each_spelling() {
    for (before, after) in [
        ("to jo.b+x@mail.example.co.uk.", "to [redacted]."),
        ("/u?mail=jo%40example.com&x=1", "/u?mail=[redacted]&x=1"),
        ("LIKE '%o'brien@163.com'", "LIKE '%[redacted]'"),
        ("<zoë@bücher.de>", "<[redacted]>"),
        (r#"["hi\njo\u0040example.com"]"#, r#"["hi\n[redacted]"]"#),
        ("4111111111111111", "[redacted]"),
        ("pay 4111 1111 1111 1111 1225", "pay [redacted] 1225"),
        ("no. 12 5555-5555-5555-4444.", "no. 12 [redacted]."),
        ("amex 3782 822463 10005,378282246310005", "amex [redacted],[redacted]"),
        ("cc4111111111111111x", "cc[redacted]x"),
        ("q=%224111111111111111%22&r=4111%201111%201111%201111", "q=%22[redacted]%22&r=[redacted]"),
        ("card 6205500000000000004", "card [redacted]"),
        (
            r#"{"n":4111111111111111,"f":4111111111111111.0}"#,
            r#"{"n":"[redacted]","f":"[redacted]"}"#,
        ),
        ("Bearer secret", "Bearer [redacted]"),
        ("-H 'authorization: bearer secret' -v", "-H 'authorization: bearer [redacted]' -v"),
        ("sent Bearer a1-b_c/d== twice", "sent Bearer [redacted] twice"),
        ("/cb?access_token=abc&x=1", "/cb?access_token=[redacted]&x=1"),
        ("jwt=eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.c2lnbmF0dXJl;", "jwt=[redacted];"),
    ] {
        assert_eq!(redacted(before), after);
    }
}

#[test]
fn detectors_leave_ratios_times_ids_and_prose() {
    for text in [
        "4111111111111112",
        "0.4111111111111111",
        "4111111111111111.25",
        "1767225600007 1767225600000003 1767225600000000007 20260101120000",
        "order 6205500000000000004",
        "ab4111111111111111cdef0123456789",
        "00-0af7651916cd43dd8448eb211c80319c-4111111111111111-01",
        "deadbeef-4111-1111-1111-1111abcdef01",
        "react@18.2.0.min.js golang.org/x/net@v0.1.0/http2.go logo@2x.png @jo root@localhost",
        r#"Bearer token is missing. Bearer realm="api""#,
    ] {
        assert_eq!(redacted(text), text);
    }
}

#[test]
fn a_shared_resource_changes_only_for_the_spans_that_match() {
    let rules = rules(json!([
        { "name": "a", "action": "drop_attributes", "attributes": ["k8s.*"], "filter": "{ name = `a` }" },
        { "name": "c", "action": "drop_span", "filter": "{ name = `c` && .k8s.pod = `p` }" },
    ]));
    let pod = || vec![pair("k8s.pod", "p")];
    let spans = |names: &[&str]| names.iter().map(|name| span(name, vec![])).collect::<Vec<_>>();
    let sent = vec![resource(pod(), spans(&["a", "b", "c", "a"])), resource(pod(), spans(&["c"]))];
    let (kept, counts) = applied(&rules, sent);
    assert_eq!(kept, [resource(vec![], spans(&["a", "a"])), resource(pod(), spans(&["b"]))]);
    assert_eq!(counts, [Counts { spans: 2, values: 1 }, Counts { spans: 2, values: 0 }]);
}

#[test]
fn the_hash_is_the_hmac_of_rfc_4231() {
    let key = "\u{b}".repeat(20);
    let rules =
        rules(json!([{ "name": "h", "action": "hash", "attributes": ["span.u"], "key": key }]));
    let with = |text: &str| {
        vec![resource(vec![pair("u", "Hi There")], vec![span("", vec![pair("u", text)])])]
    };
    assert_eq!(applied(&rules, with("Hi There")).0, with("hmac:b0344c61d8db38535ca8afce"));
}

#[test]
fn fields_that_decoders_skip_lose_their_secrets_too() {
    let mut message = span("jo@example.com", vec![]).encode_to_vec();
    write_bytes_field(&mut message, 5, b"the last name counts");
    write_bytes_field(&mut message, 99, b"jo@example.com");
    for number in [2, 2, 1] {
        let inner = std::mem::take(&mut message);
        write_bytes_field(&mut message, number, &inner);
    }
    let request = detectors().apply(&message, 0).unwrap().request.unwrap();
    assert!(!String::from_utf8_lossy(&request).contains("example"));
    assert_eq!(skein_spans::otlp::decode::check(&request).unwrap().spans, 1);
    assert!(detectors().apply(&message[..message.len() - 1], 0).is_err());
}
