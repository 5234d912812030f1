#![allow(clippy::unwrap_used)]

use prost::Message;
use serde_json::{Value as Json, json};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{
        AnyValue, ArrayValue, InstrumentationScope, KeyValue, KeyValueList, any_value::Value,
    },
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
        ("LIKE '%4111111111111111' OR '%2221000000000009'", "LIKE '%[redacted]' OR '%[redacted]'"),
        ("カード４１１１１１１１１１１１１１１１です", "カード[redacted]です"),
        ("٤١١١ ١١١١ ١١١١ ١١١١.", "[redacted]."),
        (r#"failed: {"e":"fay\u0040example.com"}"#, r#"failed: {"e":"[redacted]"}"#),
        (r#"got "{\"e\":\"zo\\u00eb\\u0040example.com\"}"!"#, r#"got "{\"e\":\"[redacted]\"}"!"#),
        ("<b>kim&#64;example.com</b> kim&#x40;example&#46;com", "<b>[redacted]</b> [redacted]"),
        ("a&commat;example.com b&amp;#64;example.com", "[redacted] [redacted]"),
        ("to c＠example.com", "to [redacted]"),
        ("next=%2Fu%3Fe%3Ddan%2540example.com", "next=%2Fu%3Fe%3D[redacted]"),
        ("/files/jo@example.com.js jo@example.com:10:5", "/files/[redacted] [redacted]:10:5"),
        ("h=Bearer%20Mm1Nn2&i=Bearer+Mm1Nn2", "h=Bearer%20[redacted]&i=Bearer+[redacted]"),
        (
            r#"{"access_token":"2YotnFZFEjr1","token_type":"Bearer","id_token":null}"#,
            r#"{"access_token":"[redacted]","token_type":"Bearer","id_token":null}"#,
        ),
        (r#"got {\"refreshToken\": \"abc\"}"#, r#"got {\"refreshToken\": \"[redacted]\"}"#),
        ("{'id_token': ['abc']}", "{'id_token': ['[redacted]']}"),
        ("X-Access-Token: a1b2c3", "X-Access-Token: [redacted]"),
        ("<refresh_token>abc</refresh_token>", "<refresh_token>[redacted]</refresh_token>"),
        ("%22access_token%22%3A%22abc%22", "%22access_token%22%3A%22[redacted]%22"),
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
        "handleClick@app.bundle.js:10:5\nrender@main.4f3a.js?v=2:1:9\nrun@index.ts a@app.ui.js:3",
        "invalid_token=3 access_token: expired, a.id_token = b.id_token, access_token_ttl=3600",
        r"100% & \ \u12 &#; &#99999999; %E2%80 %25",
        r#"Bearer token is missing. Bearer realm="api""#,
    ] {
        assert_eq!(redacted(text), text);
    }
}

#[test]
fn any_separator_may_stand_between_the_groups_of_a_card() {
    let plain = ["  ", " - ", "\t", "\r\n", "\n    ", "_", "/", "+", "+-+", "--"];
    let typographic = ["\u{a0}", "\u{2009}", "\u{202f}", "\u{3000}", " \u{2013} ", "\u{2011}"];
    let escaped = ["%20%20", "%2520", "%2F", "%0D%0A", "%C2%A0", r"\n", r"\u00a0", "&nbsp;"];
    for separator in plain.into_iter().chain(typographic).chain(escaped) {
        let number = ["4365", "4610", "7358", "7359"].join(separator);
        assert_eq!(redacted(&format!("is {number} ok")), "is [redacted] ok", "{number}");
    }
}

/// Returns a number of `length` digits that begins with `prefix`. Its check digit is found by trying all.
fn with_checksum(prefix: &str, length: usize) -> String {
    let start: String =
        prefix.chars().chain("7391528460".chars().cycle()).take(length - 1).collect();
    let is_valid = |number: &String| {
        let doubled = [0, 2, 4, 6, 8, 1, 3, 5, 7, 9];
        let digits = number.bytes().rev().map(|digit| usize::from(digit - b'0')).enumerate();
        let sum: usize = digits.map(|(at, it)| if at % 2 == 1 { doubled[it] } else { it }).sum();
        sum.is_multiple_of(10)
    };
    (0..10).map(|last| format!("{start}{last}")).find(is_valid).unwrap()
}

#[test]
fn the_cards_of_each_network_are_found_without_a_label() {
    let of_16 = "1946 2200 2205 2221 2720 30 3528 353 357111 36 4 5018 5019 506099 508 51 55 5614 5893 \
                 6011 604 606282 62 636 644 65 6759 81 82 8600 9704 9792 9860";
    for (prefixes, length) in
        [("4", 13), ("30 36 38 39", 14), ("1354 1920 34 36 37", 15), (of_16, 16)]
    {
        for number in prefixes.split(' ').map(|prefix| with_checksum(prefix, length)) {
            assert_eq!(redacted(&format!("is {number} ok")), "is [redacted] ok", "{number}");
        }
    }
    for printed in ["9792 7743 4725 4982", "1354 39140 089614", "1354-3914-0089-614"] {
        assert_eq!(redacted(printed), "[redacted]");
    }
}

#[test]
fn a_label_makes_a_card_of_any_number_with_a_checksum_except_a_time() {
    for length in 13..=19 {
        let number = with_checksum("7083", length);
        for label in ["card ", "PAN=", "got {creditCardNumber: "] {
            assert_eq!(redacted(&format!("{label}{number}")), format!("{label}[redacted]"));
        }
        for label in ["", "payment ", "discarded ", "card 7 of order ", "span has the long serial "]
        {
            let text = format!("{label}{number}");
            assert_eq!(redacted(&text), text);
        }
        let with =
            |card: &str| json!({ "card.number": card, "card": { "no": card }, "id": number });
        assert_attributes(&detectors(), &with(&number), &with("[redacted]"));
    }
    for length in [13, 16, 19] {
        let time = json!({ "card.added": with_checksum("1767", length) });
        assert_attributes(&detectors(), &time, &time);
    }
}

#[test]
fn cards_are_found_in_the_data_of_stripes_and_chips() {
    for (before, after) in [
        ("4111111111111111D27121010000", "[redacted]"),
        ("378282246310005d2712101123456f", "[redacted]f"),
        (";6205500000000000004=27121010000?", ";[redacted]?"),
        ("%B378282246310005^DOE/J^2712", "%B[redacted]^DOE/J^2712"),
        ("%B6205500000000000004^DOE/J^2712", "%B[redacted]^DOE/J^2712"),
        ("9F6B0E4111111111111111D2712101000F9F26", "9F6B0E[redacted]F9F26"),
        ("700E570C4111111111111111D2712101", "700E570C[redacted]"),
        ("57104111111111111111D27121010000000F", "5710[redacted]F"),
        ("57 0C 41 11 11 11 11 11 11 11 D2 71 21 01 5F 20", "57 0C [redacted] 5F 20"),
        ("820219805A0841111111111111115F2403271231", "820219805A08[redacted]5F2403271231"),
        ("5a08378282246310005f5f3401", "5a08[redacted]5f3401"),
        ("5A0A6205500000000000004F", "5A0A[redacted]"),
        ("5A 08 41 11 11 11 11 11 11 11 5F 24", "5A 08 [redacted] 5F 24"),
        ("378282246310005F", "[redacted]F"),
        ("4111111111111111FFFF", "[redacted]FFFF"),
    ] {
        assert_eq!(redacted(before), after);
    }
    for id in [
        "4111111111111111d27991010000abcd",
        "4111111111111111f0e1d2c3b4a59687",
        "5a084111111111111112cdef01234567",
    ] {
        assert_eq!(redacted(id), id);
    }
}

/// Converts strings, arrays and objects.
fn any_value(json: &Json) -> AnyValue {
    let value = match json {
        Json::Array(items) => {
            Value::ArrayValue(ArrayValue { values: items.iter().map(any_value).collect() })
        }
        Json::Object(_) => Value::KvlistValue(KeyValueList { values: pairs(json) }),
        _ => Value::StringValue(json.as_str().unwrap().into()),
    };
    AnyValue { value: Some(value) }
}

fn pairs(object: &Json) -> Vec<KeyValue> {
    let entries = object.as_object().unwrap().iter();
    entries
        .map(|(key, value)| KeyValue { value: Some(any_value(value)), ..pair(key, "") })
        .collect()
}

fn assert_attributes(rules: &Rules, sent: &Json, stored: &Json) {
    let with = |attributes: &Json| vec![resource(vec![], vec![span("", pairs(attributes))])];
    assert_eq!(applied(rules, with(sent)).0, with(stored));
}

#[test]
fn a_key_that_names_a_token_loses_its_value() {
    let with = |token: &str| {
        json!({
            "oauth.access_token": token,
            "http.request.header.x-refresh-token": [token],
            "body": { "idToken": token, "token_type": "Bearer" },
            "id_token": { "value": "abc" },
            "invalid_token": "abc",
        })
    };
    assert_attributes(&detectors(), &with("abc"), &with("[redacted]"));
}

#[test]
fn rules_that_name_attributes_reach_into_maps() {
    let rules = rules(json!([
        { "name": "h", "action": "hash", "attributes": ["user.id"], "key": "\u{b}".repeat(20) },
        { "name": "d", "action": "drop_attributes", "attributes": ["pin", "resource.id"] },
    ]));
    let with = |user: &str, list: Json| {
        json!({
            "body": { "user.id": user, "user": { "id": user }, "id": "stays", "list": [list] },
            "user": { "id": user },
        })
    };
    let sent = with("Hi There", json!({ "pin": "1234", "spin": "up" }));
    let stored = with("hmac:b0344c61d8db38535ca8afce", json!({ "spin": "up" }));
    assert_attributes(&rules, &sent, &stored);
}

#[test]
fn a_changed_scope_counts_only_for_its_own_spans() {
    let mut sent = resource(vec![], vec![span("a", vec![]), span("jo@example.com", vec![])]);
    let scope = InstrumentationScope { name: "jo@example.com".into(), ..Default::default() };
    let spans = vec![span("b", vec![]), span("jo@example.com", vec![])];
    sent.scope_spans.push(ScopeSpans { scope: Some(scope), spans, ..ScopeSpans::default() });
    assert_eq!(applied(&detectors(), vec![sent]).1[0], Counts { spans: 3, values: 3 });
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
