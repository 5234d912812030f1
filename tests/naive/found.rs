//! Queries that random tests have found: each was once answered wrong, or differently by two
//! engines.

use skein_traceql::{QueryBody, parse};

use super::{
    Case, ask,
    engines::{Engines, engines},
    model::{Attributes, Event, Link, Span, Value},
    traces::{BASE_SECONDS, Dataset},
};
use crate::support::harness::wait;

pub const START: u64 = BASE_SECONDS * 1_000_000_000;
/// Places of a span: live, the block with few columns, the other block.
pub const LIVE: u8 = 1;
pub const BLOCK: u8 = 2;
pub const OTHER_BLOCK: u8 = 4;

pub fn span(id: u64, attributes: Attributes) -> Span {
    Span {
        trace: 0xabc,
        id,
        parent: None,
        name: String::new(),
        kind: 0,
        start: START,
        end: START,
        status: None,
        attributes,
        events: Vec::new(),
        links: Vec::new(),
        resource: None,
        scope: None,
    }
}

pub fn with_event(id: u64, attributes: Attributes) -> Span {
    Span {
        events: vec![Event { time: START, name: "e".to_owned(), attributes }],
        ..span(id, Vec::new())
    }
}

pub fn attribute(key: &str, value: Value) -> (String, Value) {
    (key.to_owned(), value)
}

/// Spans, and all engines over them. Starting the engines costs more than a query.
struct Stored {
    world: Dataset,
    engines: Engines,
}

impl Stored {
    fn of(spans: &[(Span, u8)]) -> Self {
        let world = Dataset { spans: spans.to_vec() };
        Self { engines: wait(engines(&world)), world }
    }

    /// Checks that every engine answers `query` right. `matched` has the expected number of spans of
    /// each spanset, newest trace first.
    #[track_caller]
    fn check(&self, query: &str, matched: &[u32]) {
        let QueryBody::Search(pipeline) = parse(query).unwrap().body else {
            panic!("no search: {query}")
        };
        for spans_per_spanset in [1, 100] {
            let case = Case {
                longest_first: false,
                world: self.world.clone(),
                query: pipeline.clone(),
                spelling: 0,
                limit: 20,
                spans_per_spanset,
                window: None,
            };
            let expected = case.expected();
            assert_eq!(
                expected.answer().iter().flat_map(|trace| trace.matched()).collect::<Vec<_>>(),
                matched,
                "{query}"
            );
            for (name, engine) in &self.engines {
                let outcome = ask(engine, case.request());
                assert!(
                    expected.allows(&outcome),
                    "{name}: {query}\nexpected:\n{expected}answered:\n{outcome}"
                );
            }
        }
    }
}

#[track_caller]
fn check(spans: &[(Span, u8)], query: &str, matched: &[u32]) {
    Stored::of(spans).check(query, matched);
}

#[test]
fn values_of_expressions_over_events_come_from_the_events_of_the_span() {
    let spans = [
        (
            with_event(
                1,
                vec![attribute("n", Value::Int(3)), attribute("flag", Value::Bool(true))],
            ),
            LIVE,
        ),
        (span(2, Vec::new()), LIVE),
        (span(3, Vec::new()), BLOCK),
    ];
    let stored = Stored::of(&spans);
    stored.check("{ } | by(event.flag = true)", &[1, 2]);
    stored.check("{ } | max(event.n + 1) = 4", &[3]);
    stored.check("{ event.n != nil } | max(event.n + 1) = 4", &[1]);
    stored.check("{ } | by(event:name !~ `x`)", &[1, 2]);
}

#[test]
fn of_several_events_any_makes_a_grouping_true() {
    let link = |span| Link { trace: 1, span, attributes: Vec::new() };
    let spans = [
        (Span { links: vec![link(1), link(2), link(3)], ..span(1, Vec::new()) }, LIVE),
        (span(2, Vec::new()), BLOCK),
    ];
    check(&spans, "{ } | by(link:spanID = `0000000000000002`)", &[1, 1]);
}

#[test]
fn events_lack_a_key_that_no_event_has() {
    let spans = [
        (with_event(1, Vec::new()), LIVE),
        (span(2, Vec::new()), BLOCK),
        (with_event(3, Vec::new()), OTHER_BLOCK),
    ];
    let stored = Stored::of(&spans);
    stored.check("{ event.k = nil }", &[2]);
    stored.check("{ event.k = 1 }", &[]);
    stored.check("{ event.k != 1 || event:name = `e` }", &[2]);
}

#[test]
fn of_the_events_that_fit_the_last_is_shown() {
    let link = |span| Link { trace: 1, span, attributes: Vec::new() };
    let spans = [(Span { links: vec![link(1), link(0)], ..span(1, Vec::new()) }, LIVE)];
    check(&spans, "{ link:spanID = `0000000000000000` || link:spanID = `0000000000000001` }", &[1]);
}

#[test]
fn an_attribute_read_in_two_ways_is_shown_once() {
    let spans = [(
        span(1, vec![attribute("f", Value::Double(f64::NAN)), attribute("a", Value::Int(1))]),
        LIVE,
    )];
    check(&spans, "{ } | select(.a, span.a, .f, span.f)", &[1]);
}

#[test]
fn a_span_that_ends_before_it_starts_takes_no_time() {
    let spans = [
        (Span { end: START - 1, ..span(1, Vec::new()) }, BLOCK),
        (Span { end: 0, ..span(2, Vec::new()) }, LIVE),
        (Span { end: START + 5, ..span(3, Vec::new()) }, OTHER_BLOCK),
    ];
    let stored = Stored::of(&spans);
    stored.check("{ }", &[3]);
    stored.check("{ duration < 1s || duration > 1s }", &[1]);
    stored.check("{ } | avg(duration) = 5ns", &[3]);
    stored.check("{ } | by(duration)", &[2, 1]);
}

#[test]
fn missing_values_make_no_query_fail() {
    let spans = [
        (
            span(
                1,
                vec![attribute("n", Value::Int(200)), attribute("s", Value::Text("a".to_owned()))],
            ),
            LIVE,
        ),
        (span(2, Vec::new()), BLOCK),
        (
            span(
                3,
                vec![
                    attribute("n", Value::Text("200".to_owned())),
                    attribute("zero", Value::Int(0)),
                ],
            ),
            OTHER_BLOCK,
        ),
    ];
    let stored = Stored::of(&spans);
    stored.check("{ -span.n * 2 < -200 }", &[1]);
    stored.check("{ span.n + 1 = span.m + 1 }", &[]);
    stored.check("{ !span.n || !span.s || -span.s = 1 }", &[]);
    stored.check("{ 1 / span.zero = 1 || 1 % span.zero != 1 }", &[]);
    stored.check("{ } | max(span.n * 2) = 400", &[3]);
    stored.check("{ } | avg(span.n + 0) = 200", &[3]);
    stored.check("({ } | by(span.n)) >> ({ })", &[]);
    stored.check("({ } | by(span.n)) ~ ({ })", &[3]);
}

#[test]
fn ids_are_found_in_every_spelling() {
    let link = Link { trace: 0x0ab1, span: 0x0cd2, attributes: Vec::new() };
    let spans = [
        (Span { parent: Some(0xef3), links: vec![link], ..span(0xa, Vec::new()) }, LIVE),
        (span(0xb, Vec::new()), BLOCK),
    ];
    let stored = Stored::of(&spans);
    for query in [
        "trace:id = `00ABC`",
        "trace:id =~ `x|0ABC`",
        "span:id = `A` || span:id = `000000000000000B`",
        "span:id != `000A` || span:id !~ `B`",
        "(trace:id = `0ABC`) = true",
    ] {
        stored.check(&format!("{{ {query} }}"), &[2]);
    }
    for query in [
        "span:id != `000B`",
        "span:parentID = `0EF3`",
        "span:parentID =~ `0+EF.`",
        "link:traceID = `0AB1`",
        "link:traceID =~ `0aB1`",
        "link:spanID = `CD2`",
        "link:spanID !~ `CD3` && link:spanID =~ `.*CD2`",
    ] {
        stored.check(&format!("{{ {query} }}"), &[1]);
    }
    let referring = [(span(0xa, vec![attribute("ref", Value::Text("00ABC".to_owned()))]), LIVE)];
    check(&referring, "{ trace:id = span.ref }", &[1]);
}

#[test]
fn of_a_list_the_element_that_fits_is_shown() {
    let list = || Value::Array(["a", "b", "c"].map(|text| Value::Text(text.to_owned())).to_vec());
    let spans = [
        (span(1, vec![attribute("list", list())]), LIVE),
        (with_event(2, vec![attribute("list", list())]), BLOCK),
    ];
    let stored = Stored::of(&spans);
    for query in [
        "span.list = `b`",
        "span.list =~ `b|c`",
        "span.list != `x`",
        "span.list != nil",
        "`b` < span.list",
        "event.list = `c`",
    ] {
        stored.check(&format!("{{ {query} }}"), &[1]);
    }
    stored.check("{ span.list = `b` } | select(span.list)", &[1]);
}

#[test]
fn every_visible_value_of_a_key_is_found() {
    let list = || Value::Array(vec![Value::Int(1), Value::Int(2)]);
    let spans = [
        (span(1, vec![attribute("a", list()), attribute("a", Value::Int(3))]), LIVE),
        (
            span(2, vec![attribute("a", Value::Bytes(vec![1])), attribute("a", Value::Int(3))]),
            BLOCK,
        ),
        (span(3, vec![attribute("a", Value::Int(3)), attribute("a", list())]), OTHER_BLOCK),
        (with_event(4, vec![attribute("a", list()), attribute("a", Value::Int(3))]), BLOCK),
    ];
    let stored = Stored::of(&spans);
    stored.check("{ span.a = 2 }", &[2]);
    stored.check("{ span.a = 3 }", &[3]);
    stored.check("{ event.a = 3 }", &[1]);
    stored.check("{ span.a != 3 }", &[2]);
    stored.check("{ } | by(span.a)", &[1, 2, 1]);
    stored.check("{ } | select(span.a, event.a)", &[4]);
}

#[test]
fn a_span_in_two_sources_with_different_columns_counts_once() {
    let mut spans: Vec<(Span, u8)> = (1..=20)
        .map(|id| (span(id, vec![attribute("a", Value::Text("x".to_owned()))]), BLOCK))
        .collect();
    spans.push((span(21, vec![attribute("a", Value::Int(1))]), LIVE | BLOCK));
    spans.push((
        with_event(22, vec![attribute("a", Value::Int(1)), attribute("b", Value::Int(1))]),
        LIVE | BLOCK | OTHER_BLOCK,
    ));
    let stored = Stored::of(&spans);
    stored.check("{ }", &[22]);
    stored.check("{ span.a = 1 || event.a = 1 }", &[2]);
}

#[test]
fn spans_of_one_start_and_id_have_an_order_of_their_own() {
    let spans = [
        (span(1, vec![attribute("a", Value::Text("b".to_owned()))]), LIVE),
        (span(1, vec![attribute("a", Value::Text("a".to_owned()))]), BLOCK),
        (Span { end: START + 1, ..span(1, Vec::new()) }, LIVE | OTHER_BLOCK),
        (Span { parent: Some(1), ..span(2, Vec::new()) }, OTHER_BLOCK),
    ];
    let stored = Stored::of(&spans);
    stored.check("{ } | select(.a)", &[4]);
    stored.check("{ } > { }", &[1]);
    stored.check("{ span.a = `a` } > { }", &[1]);
    stored.check("{ span.a = `b` } > { }", &[]);
}

#[test]
fn an_average_does_not_overflow_and_an_aggregate_is_a_number() {
    let spans = [
        (span(1, vec![attribute("n", Value::Int(i64::MAX))]), LIVE),
        (span(2, vec![attribute("n", Value::Int(i64::MAX))]), BLOCK),
    ];
    let stored = Stored::of(&spans);
    stored.check("{ } | avg(span.n) > 1", &[2]);
    stored.check("{ } | sum(span.n) = -2", &[2]);
    let list = Value::Array(vec![Value::Int(1), Value::Int(2)]);
    check(&[(span(1, vec![attribute("n", list)]), LIVE)], "{ } | sum(span.n) = 1", &[]);
}

#[test]
fn a_missing_value_does_not_differ_from_an_empty_array() {
    check(
        &[(span(1, vec![attribute("a", Value::Array(Vec::new()))]), LIVE)],
        "{ span.b != span.a }",
        &[],
    );
    check(
        &[(span(1, vec![attribute("a", Value::Array(Vec::new()))]), LIVE)],
        "{ span.a != 1 }",
        &[1],
    );
}

#[test]
fn integers_and_durations_compare_exactly() {
    let spans = [(
        Span { end: START + (1 << 53) + 1, ..span(1, vec![attribute("n", Value::Int(1 << 53))]) },
        LIVE,
    )];
    check(&spans, "{ span.n < duration && 9007199254740992 < 9007199254740993ns }", &[1]);
}

#[test]
fn the_index_of_substrings_and_links_keeps_a_trace_that_is_split_over_blocks() {
    let text = |text: &str| Value::Text(text.to_owned());
    let statements = Value::Array(vec![text("BEGIN"), text("UPDATE orders")]);
    let failed = Span {
        status: Some((2, "status 503".to_owned())),
        links: vec![Link { trace: 0xab1, span: 1, attributes: Vec::new() }],
        ..span(2, vec![attribute("db.statement", statements)])
    };
    let spans = [
        (with_event(1, vec![attribute("exception.message", text("DEADLOC\u{212a}"))]), BLOCK),
        (failed, OTHER_BLOCK),
    ];
    let query = "{ event.exception.message =~ `(?i).*(timeout|deadlock)` } \
        && { statusMessage =~ `status 50.` && link:traceID = `0AB1` && .db.statement =~ `UPDATE.*` }";
    let stored = Stored::of(&spans);
    stored.check(query, &[2]);
    stored.check("{ statusMessage =~ `absent` } || { link:traceID = `ab1` }", &[1]);
}
