//! A comparison with a missing value, or with one of another type, is unknown, and so is its negation.

use serde_json::json;
use skein_proto::otlp::{
    common::v1::{ArrayValue, any_value::Value},
    trace::v1::Span,
};
use skein_testkit::shop::Shop;

use crate::support::otlp::{self, attribute, of_value, text};

const START: u64 = 1_767_225_600;

fn names(shop: &Shop, filter: &str) -> String {
    let query = format!("{{ {filter} }} | count_over_time() by (name)");
    let [start, end] = [START, START + 60].map(|seconds| seconds.to_string());
    let found = shop.json("/api/metrics/query", &[("q", &query), ("start", &start), ("end", &end)]);
    let series = found["series"].as_array().into_iter().flatten();
    let names = series.filter_map(|series| series["labels"][0]["value"]["stringValue"].as_str());
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    names.join(" ")
}

#[test]
fn negation_skips_spans_that_lack_the_attribute_or_its_type() {
    let shop = Shop::start(json!({}));
    let list = ArrayValue { values: vec![of_value(text("x")), of_value(text("y"))] };
    let values = [
        ("bar", Some(text("bar"))),
        ("baz", Some(text("baz"))),
        ("list", Some(Value::ArrayValue(list))),
        ("none", None),
        ("seven", Some(Value::IntValue(7))),
    ];
    let spans = (1..).zip(values).map(|(id, (name, value))| Span {
        attributes: Vec::from_iter(value.map(|value| attribute("foo", value))),
        ..otlp::span([1; 16], id, 0, name, (START + 1) * 1_000_000_000, 1)
    });
    shop.send(&otlp::request("shop", spans.collect()));
    for phase in ["live", "flushed", "indexed"] {
        for (filter, expected) in [
            ("!(span.foo = `bar`)", "baz list"),
            ("!(span.foo != `bar`)", "bar"),
            ("!(span.foo =~ `ba.`)", "list"),
            ("!(span.foo > 9)", "seven"),
            ("!(span.foo + 1 > 9)", "seven"),
            ("!(span.foo = name)", "list"),
            ("!(!(span.foo = `bar`))", "bar"),
            ("!(span.foo = `bar` || name = `baz`)", "list"),
            ("!(span.foo = `bar` && name = `none`)", "bar baz list seven"),
            ("!(span.foo = `bar`) || name = `none`", "baz list none"),
            ("(span.foo = `bar`) = false", "baz list"),
            ("!(span.foo != nil)", "none"),
            ("!(name = nil)", "bar baz list none seven"),
        ] {
            assert_eq!(names(&shop, filter), expected, "{phase}: {filter}");
        }
        match phase {
            "live" => shop.client().flush(),
            _ => shop.client().run_indexing(),
        }
    }
    for field in ["name", "span:status", "resource.service.name"] {
        shop.check(
            "/api/search",
            &[("q", &format!("{{ !({field} != nil) }}"))],
            400,
            "cannot be nil",
        );
    }
}
