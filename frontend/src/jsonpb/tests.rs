//! Tests the JSON form of messages.

use skein_proto::{
    otlp::{
        common::v1::{ArrayValue, KeyValue, KeyValueList},
        resource::v1::Resource,
        trace::v1::{ResourceSpans, Span, Status, span},
    },
    tempo,
};

use super::*;

fn any(value: Value) -> AnyValue {
    AnyValue { value: Some(value) }
}

fn attribute(key: &str, value: Option<AnyValue>) -> KeyValue {
    KeyValue { key: key.into(), value, ..Default::default() }
}

#[test]
fn a_span_with_every_type_of_value_has_these_bytes() {
    let span = Span {
        trace_id: (0..16).collect(),
        span_id: vec![0xff; 8],
        trace_state: "a=b".into(),
        parent_span_id: vec![1, 2, 3, 4, 5, 6, 7, 8],
        flags: 257,
        name: "GET <a>&\"b\"".into(),
        kind: 2,
        start_time_unix_nano: 1_700_000_000_000_000_001,
        end_time_unix_nano: 1_700_000_000_000_000_002,
        attributes: vec![
            attribute("s", Some(any(Value::StringValue("é\u{2028}\n\u{1}".into())))),
            attribute("s0", Some(any(Value::StringValue(String::new())))),
            attribute("b", Some(any(Value::BoolValue(true)))),
            attribute("b0", Some(any(Value::BoolValue(false)))),
            attribute("i", Some(any(Value::IntValue(i64::MIN)))),
            attribute("i0", Some(any(Value::IntValue(0)))),
            attribute("d", Some(any(Value::DoubleValue(1.5)))),
            attribute("d0", Some(any(Value::DoubleValue(0.0)))),
            attribute("dn", Some(any(Value::DoubleValue(f64::NAN)))),
            attribute("di", Some(any(Value::DoubleValue(f64::NEG_INFINITY)))),
            attribute(
                "a",
                Some(any(Value::ArrayValue(ArrayValue {
                    values: vec![any(Value::IntValue(1)), AnyValue { value: None }],
                }))),
            ),
            attribute("a0", Some(any(Value::ArrayValue(ArrayValue::default())))),
            attribute(
                "k",
                Some(any(Value::KvlistValue(KeyValueList {
                    values: vec![attribute("x", Some(any(Value::BoolValue(true))))],
                }))),
            ),
            attribute("y", Some(any(Value::BytesValue(vec![1, 2, 3, 4])))),
            attribute("y0", Some(any(Value::BytesValue(vec![])))),
            attribute("empty", Some(AnyValue { value: None })),
            attribute("none", None),
        ],
        dropped_attributes_count: 1,
        events: vec![span::Event {
            time_unix_nano: 5,
            name: "e".into(),
            attributes: vec![attribute("x", Some(any(Value::IntValue(7))))],
            dropped_attributes_count: 2,
        }],
        dropped_events_count: 3,
        links: vec![span::Link {
            trace_id: vec![0; 16],
            span_id: vec![0; 8],
            trace_state: "l=1".into(),
            attributes: vec![],
            dropped_attributes_count: 4,
            flags: 1,
        }],
        dropped_links_count: 5,
        status: Some(Status { message: "bad".into(), code: 2 }),
    };
    let expected = concat!(
        r#"{"traceId":"AAECAwQFBgcICQoLDA0ODw==","spanId":"//////////8=","traceState":"a=b","parentSpanId":"AQIDBAUGBwg=","flags":257,"#,
        r#""name":"GET \u003ca\u003e\u0026\"b\"","kind":"SPAN_KIND_SERVER","startTimeUnixNano":"1700000000000000001","#,
        r#""endTimeUnixNano":"1700000000000000002","attributes":["#,
        r#"{"key":"s","value":{"stringValue":"é\u2028\n\u0001"}},{"key":"s0","value":{"stringValue":""}},"#,
        r#"{"key":"b","value":{"boolValue":true}},{"key":"b0","value":{"boolValue":false}},"#,
        r#"{"key":"i","value":{"intValue":"-9223372036854775808"}},{"key":"i0","value":{"intValue":"0"}},"#,
        r#"{"key":"d","value":{"doubleValue":1.5}},{"key":"d0","value":{"doubleValue":0}},"#,
        r#"{"key":"dn","value":{"doubleValue":"NaN"}},{"key":"di","value":{"doubleValue":"-Infinity"}},"#,
        r#"{"key":"a","value":{"arrayValue":{"values":[{"intValue":"1"},{}]}}},{"key":"a0","value":{"arrayValue":{}}},"#,
        r#"{"key":"k","value":{"kvlistValue":{"values":[{"key":"x","value":{"boolValue":true}}]}}},"#,
        r#"{"key":"y","value":{"bytesValue":"AQIDBA=="}},{"key":"y0","value":{"bytesValue":""}},"#,
        r#"{"key":"empty","value":{}},{"key":"none"}],"droppedAttributesCount":1,"#,
        r#""events":[{"timeUnixNano":"5","name":"e","attributes":[{"key":"x","value":{"intValue":"7"}}],"droppedAttributesCount":2}],"#,
        r#""droppedEventsCount":3,"links":[{"traceId":"AAAAAAAAAAAAAAAAAAAAAA==","spanId":"AAAAAAAAAAA=","traceState":"l=1","#,
        r#""droppedAttributesCount":4,"flags":1}],"droppedLinksCount":5,"status":{"message":"bad","code":"STATUS_CODE_ERROR"}}"#,
    );
    assert_eq!(to_json(&span), expected);
    let names_and_ids = [
        ("\"AAECAwQFBgcICQoLDA0ODw==\"", "\"000102030405060708090a0b0c0d0e0f\""),
        ("\"//////////8=\"", "\"ffffffffffffffff\""),
        ("\"AQIDBAUGBwg=\"", "\"0102030405060708\""),
        ("\"AAAAAAAAAAAAAAAAAAAAAA==\"", "\"00000000000000000000000000000000\""),
        ("\"AAAAAAAAAAA=\"", "\"0000000000000000\""),
        ("\"SPAN_KIND_SERVER\"", "2"),
        ("\"STATUS_CODE_ERROR\"", "2"),
    ];
    let otlp = names_and_ids
        .iter()
        .fold(expected.to_owned(), |text, (tempo, otlp)| text.replace(tempo, otlp));
    assert_eq!(to_json_in(Style::Otlp, &span), otlp);
}

#[test]
fn zero_values_are_left_out_and_unknown_enum_numbers_are_numbers() {
    assert_eq!(to_json(&Span::default()), "{}");
    assert_eq!(
        to_json(&Span {
            kind: 99,
            status: Some(Status { code: 7, ..Default::default() }),
            ..Default::default()
        }),
        r#"{"kind":99,"status":{"code":7}}"#
    );
    assert_eq!(
        to_json(&Span { status: Some(Status::default()), ..Default::default() }),
        r#"{"status":{}}"#
    );
    assert_eq!(
        to_json(&ResourceSpans { resource: Some(Resource::default()), ..Default::default() }),
        r#"{"resource":{}}"#
    );
}

#[test]
fn doubles_are_written_as_go_writes_them() {
    let check = |value: f64, expected: &str| {
        let mut out = String::new();
        write_double(&mut out, value);
        assert_eq!(out, expected);
    };
    check(0.1, "0.1");
    check(100.0, "100");
    check(-999_999_999_999_999.0, "-999999999999999");
    check(1e20, "100000000000000000000");
    check(1e21, "1e+21");
    check(1.5e300, "1.5e+300");
    check(0.000001, "0.000001");
    check(1e-7, "1e-7");
    check(-2.5e-9, "-2.5e-9");
    check(f64::INFINITY, "\"Infinity\"");
    for value in
        [1e-5, 9.999_999_999_999_999e-6, 1e15, 999_999_999_999_999.9, -0.0, f64::MIN_POSITIVE]
    {
        check(
            value,
            &if value == f64::MIN_POSITIVE { format!("{value:e}") } else { value.to_string() },
        );
    }
    // The texts that end with .12 and .13 are equally near to this number. Go writes the one with
    // an even last digit.
    check(137_218_052_300_924.0 + 0.125, "137218052300924.12");
    // Numbers of all sizes that are written without an exponent, with long and short digits.
    let mut bits = 0x9e37_79b9_7f4a_7c15_u64;
    for exponent in (1023 - 19)..(1023 + 69) {
        for _ in 0..50 {
            bits = bits.wrapping_mul(0x2545_f491_4f6c_dd1d).rotate_left(17);
            let value = f64::from_bits(exponent << 52 | bits >> 12);
            for value in [value, -value, (value * 1000.0).round() / 1000.0, value.trunc()] {
                let mut out = String::new();
                write_double(&mut out, value);
                let same_digits = out.len() == value.to_string().len() && !out.contains(['e', '+']);
                assert!(out.parse() == Ok(value) && same_digits, "{out}, not {value}");
            }
        }
    }
}

#[test]
fn exemplars_are_written_beside_samples() {
    let label = attribute("trace:id", Some(any(Value::StringValue("abc1".into()))));
    let exemplar = |value| tempo::Exemplar {
        labels: vec![label.clone()],
        value,
        timestamp_ms: 1_700_000_012_345,
    };
    let series = tempo::TimeSeries {
        labels: vec![],
        samples: vec![tempo::Sample { value: 1.5, timestamp_ms: 1_700_000_000_000 }],
        exemplars: vec![exemplar(0.2), exemplar(0.0)],
    };
    let labels = r#""labels":[{"key":"trace:id","value":{"stringValue":"abc1"}}]"#;
    let samples = r#""samples":[{"timestampMs":"1700000000000","value":1.5}]"#;
    let expected = format!(
        r#"{{{samples},"exemplars":[{{{labels},"value":0.2,"timestampMs":"1700000012345"}},{{{labels},"timestampMs":"1700000012345"}}]}}"#
    );
    assert_eq!(to_json(&series), expected);
}

#[test]
fn empty_answers_keep_their_lists() {
    let search =
        tempo::SearchResponse { traces: vec![], metrics: Some(tempo::SearchMetrics::default()) };
    assert_eq!(to_json(&search), r#"{"traces":[],"metrics":{}}"#);
    let values = tempo::SearchTagValuesV2Response {
        tag_values: vec![],
        metrics: Some(tempo::MetadataMetrics::default()),
    };
    assert_eq!(to_json(&values), r#"{"tagValues":[],"metrics":{}}"#);
    let trace = tempo::TraceByIdResponse {
        trace: Some(tempo::Trace::default()),
        metrics: Some(tempo::TraceByIdMetrics { inspected_bytes: 5, ..Default::default() }),
        ..Default::default()
    };
    assert_eq!(to_json(&trace), r#"{"trace":{},"metrics":{"inspectedBytes":"5"}}"#);
}
