//! `contains()` finds a text in every string of a span, however the span is stored, and says where.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{ArrayValue, KeyValueList, any_value},
    trace::v1::{Span, Status, span},
};
use skein_testkit::shop::Shop;

use crate::support::otlp::{self, attribute, of_value, text};

const SECOND: u64 = 1_000_000_000;
const START: u64 = 1_700_000_040;
const WINDOW: [(&str, &str); 2] = [("start", "1700000000"), ("end", "1700003600")];

/// The fields that have the word `needle`. The field at position `n` has it in trace `n + 1`.
const FIELDS: [&str; 16] = [
    "span:name",
    "span:statusMessage",
    "span.common",
    "span.rare",
    "span.list",
    "span.map",
    "span.prompt",
    "event:name",
    "event.common",
    "event.nested",
    "link.reason",
    "resource.team",
    "resource.tags",
    "instrumentation:name",
    "instrumentation:version",
    "instrumentation.mode",
];

fn plain(trace: u64) -> Span {
    let start = START * SECOND + trace * 1_000_000;
    let mut span = otlp::span(u128::from(trace).to_be_bytes(), 1, 0, "work", start, 1000);
    span.attributes.push(attribute("common", text(&format!("value {}", trace % 7))));
    span.attributes.push(attribute(&format!("needle.key.{}", trace % 300), text("hay")));
    span.attributes.push(attribute("count", any_value::Value::IntValue(trace as i64 + 500_000)));
    let attributes = vec![attribute("common", text("hay"))];
    span.events.push(span::Event { name: "step".into(), attributes, ..span::Event::default() });
    span
}

/// Returns a trace that has the word in `field`.
fn planted(trace: u64, field: &str) -> ExportTraceServiceRequest {
    let word = "a NeeDle here";
    let values = vec![of_value(any_value::Value::IntValue(1)), of_value(text(word))];
    let list = any_value::Value::ArrayValue(ArrayValue { values });
    let map = any_value::Value::KvlistValue(KeyValueList {
        values: vec![attribute("inner", list.clone())],
    });
    let mut request = otlp::request("shop", vec![plain(trace)]);
    let of_resource = &mut request.resource_spans[0];
    let resource = of_resource.resource.as_mut().unwrap();
    let of_scope = &mut of_resource.scope_spans[0];
    let scope = of_scope.scope.as_mut().unwrap();
    let span = &mut of_scope.spans[0];
    match field {
        "span:name" => span.name = word.into(),
        "span:statusMessage" => span.status = Some(Status { code: 2, message: word.into() }),
        "span.common" => span.attributes[0] = attribute("common", text(word)),
        "span.rare" => span.attributes.push(attribute("rare", text(word))),
        "span.list" => span.attributes.push(attribute("list", list)),
        "span.map" => span.attributes.push(attribute("map", map)),
        "span.prompt" => {
            let hay = "häy ".repeat(10_000);
            span.attributes.push(attribute("prompt", text(&format!("{hay}{word}{hay}"))));
        }
        "event:name" => span.events.push(span::Event { name: word.into(), ..Default::default() }),
        "event.common" => span.events[0].attributes[0] = attribute("common", text(word)),
        "event.nested" => span.events[0].attributes.push(attribute("nested", map)),
        "link.reason" => span.links.push(span::Link {
            trace_id: vec![7; 16],
            span_id: vec![7; 8],
            attributes: vec![attribute("reason", text(word))],
            ..Default::default()
        }),
        "resource.team" => resource.attributes.push(attribute("team", text(word))),
        "resource.tags" => resource.attributes.push(attribute("tags", list)),
        "instrumentation:name" => scope.name = word.into(),
        "instrumentation:version" => scope.version = word.into(),
        _ => scope.attributes.push(attribute("mode", text(word))),
    }
    request
}

/// Returns for each matching trace the keys of the attributes that its span shows.
fn search(shop: &Shop, query: &str) -> BTreeMap<u64, BTreeSet<String>> {
    let answer =
        shop.json("/api/search", &[&WINDOW[..], &[("q", query), ("limit", "100")]].concat());
    let of_trace = |trace: &Value| {
        let attributes = trace["spanSets"][0]["spans"][0]["attributes"].as_array();
        let mut keys = BTreeSet::new();
        for attribute in attributes.into_iter().flatten() {
            assert!(attribute["value"].to_string().len() < 400, "{query}: {attribute}");
            keys.insert(attribute["key"].as_str().unwrap().to_owned());
        }
        (u64::from_str_radix(trace["traceID"].as_str().unwrap(), 16).unwrap(), keys)
    };
    answer["traces"].as_array().into_iter().flatten().map(of_trace).collect()
}

fn count(shop: &Shop, filter: &str) -> f64 {
    let query = format!("{filter} | count_over_time()");
    let answer = shop.json("/api/metrics/query", &[&WINDOW[..], &[("q", query.as_str())]].concat());
    answer["series"][0]["value"].as_f64().unwrap_or(0.0)
}

fn only(trace: u64, field: &str) -> BTreeMap<u64, BTreeSet<String>> {
    BTreeMap::from([(trace, BTreeSet::from([field.to_owned()]))])
}

fn check_all(shop: &Shop, spans: u64, state: &str) {
    let expected: BTreeMap<_, _> = (1..).zip(FIELDS).flat_map(|(at, it)| only(at, it)).collect();
    // A block remembers its result, so ask twice.
    for _ in 0..2 {
        assert_eq!(search(shop, r#"{ contains("nEEdle") }"#), expected, "{state}");
    }
    for (text, expected) in [
        (r#"Your "gold" voucher"#, only(20, "span.body")),
        ("GRÜN\nund blau", only(20, "span.body")),
        ("500123", only(123, "span.count")),
        ("50012", BTreeMap::new()),
        ("needle.key", BTreeMap::new()),
        ("n.edle", BTreeMap::new()),
    ] {
        assert_eq!(search(shop, &format!("{{ contains(`{text}`) }}")), expected, "{state}: {text}");
    }
    let planted = FIELDS.len() as f64;
    for (filter, expected) in [
        (r#"{ contains("a needle") && status = error }"#, 1.0),
        (r#"{ contains("a needle") }"#, planted),
        (r#"{ !contains("needle") }"#, spans as f64 - planted),
        (r#"{ contains("needle") || span.count = 500123 }"#, planted + 1.0),
        (r#"{ contains("needle") || event:name = "none" }"#, planted),
        (r#"{ contains("needle") && contains("value 3") }"#, 1.0),
        (r#"{ contains("needle") } && { name = "work" }"#, planted - 1.0),
    ] {
        assert_eq!(count(shop, filter), expected, "{state}: {filter}");
    }
}

#[test]
fn a_text_is_found_in_every_field() {
    let spans = 600;
    let shop = Shop::start(json!({}));
    (1..).zip(FIELDS).for_each(|(trace, field)| shop.send(&planted(trace, field)));
    let mut others: Vec<Span> = (FIELDS.len() as u64 + 1..=spans).map(plain).collect();
    let body = r#"{"text":"Your \"gold\" voucher is gr\u00fcn\nund blau"}"#;
    others[20 - FIELDS.len() - 1].attributes.push(attribute("body", text(body)));
    others.chunks(2000).for_each(|spans| shop.send(&otlp::request("shop", spans.to_vec())));
    check_all(&shop, spans, "live");
    shop.client().flush();
    check_all(&shop, spans, "flushed");
    shop.client().run_indexing();
    check_all(&shop, spans, "indexed");

    let table = shop.succeed(&[
        "query",
        "--text",
        "\"GOLD\" voucher",
        "--start",
        "1700000000",
        "--end",
        "1700003600",
    ]);
    assert!(table.contains("found in") && table.contains("span.body: {"), "{table}");
}

/// A block of this size stores rare attributes only by key.
#[test]
fn a_text_is_found_among_the_rare_attributes_of_a_large_block() {
    let shop = Shop::start(json!({}));
    shop.send(&planted(4, "span.rare"));
    for first in (100..17_100).step_by(1700) {
        shop.send(&otlp::request("shop", (first..first + 1700).map(plain).collect()));
    }
    shop.client().flush();
    assert_eq!(search(&shop, r#"{ contains("needle") }"#), only(4, "span.rare"));
    assert_eq!(search(&shop, r#"{ contains("nothing") }"#), BTreeMap::new());
}

#[test]
fn a_trace_in_two_blocks_is_searched_as_a_whole() {
    let shop = Shop::start(json!({}));
    shop.send(&planted(1, "event.nested"));
    shop.client().flush();
    let child =
        otlp::span(1_u128.to_be_bytes(), 2, 1, "late child", START * SECOND + 2_000_000, 10);
    shop.send(&otlp::request("shop", vec![child]));
    let found = search(&shop, r#"{ contains("needle") } > { contains("CHILD") }"#);
    assert_eq!(found, only(1, "span:name"));
}

#[test]
fn a_wrong_call_is_refused_with_advice() {
    let shop = Shop::start(json!({}));
    let long = format!("{{ contains(`{}`) }}", "a".repeat(2049));
    for (query, advice) in [
        (r#"{ contains("") }"#, "is empty"),
        (r#"{ contains(name, "a") }"#, "takes one string"),
        (r#"{ contains "a" }"#, "takes one string"),
        (long.as_str(), "the limit is 2048"),
    ] {
        shop.check("/api/search", &[("q", query)], 400, advice);
    }
}
