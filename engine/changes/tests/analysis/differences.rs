//! The ranking of differences.

use skein_changes::{Differences, Group, Key, Kind, Value, comparable, differences};

use super::{
    application::{Event, generate},
    live::recording,
    recorded::shop,
    store::{Store, Stored},
};

fn compare(
    store: &Store,
    query: &str,
    is_alike: impl Fn(&Stored) -> bool,
    limit: usize,
) -> Differences {
    let query = skein_traceql::parse(query).expect("a valid query");
    let selected = store.select(|span| is_alike(span) && span.failed);
    differences(&query, selected, &store.select(is_alike), limit)
}

/// Traces of one span. The first 100 of 400 have failed.
fn store(attributes: impl Fn(i64) -> Vec<(Key<'static>, Value<'static>)>) -> Store {
    let traces = (0..400).map(|at| {
        let span = Stored {
            id: [1; 8],
            parent: [0; 8],
            service: "shop",
            name: "buy",
            kind: Kind::Server,
            failed: at < 100,
            start: 1,
            nanos: 1,
            attributes: attributes(at),
            links: Vec::new(),
            weight: 1.0,
        };
        ((at as u128).to_be_bytes(), vec![span])
    });
    Store { traces: traces.collect(), ..Store::default() }
}

fn conditions(answer: &Differences) -> Vec<&str> {
    answer.differences.iter().map(|difference| difference.condition.as_str()).collect()
}

#[test]
fn asked_at_a_caller_the_causes_come_first_and_the_failure_is_the_callees() {
    let is_checkout = |span: &Stored| (span.service, span.name) == ("gateway", "POST /checkout");
    let query =
        r#"{ resource.service.name = "gateway" && name = "POST /checkout" && status = error }"#;
    let answer = compare(&shop().1, query, is_checkout, 20);
    assert_eq!((answer.selected, answer.others), (41, 397));
    let mut first = conditions(&answer)[..2].to_vec();
    first.sort_unstable();
    assert_eq!(
        first,
        [r#"resource.service.version = "1.5.0""#, r#"span.payment.currency = "JPY""#]
    );
    let version = answer.differences.iter().find(|it| it.value == "1.5.0").expect("checked above");
    assert!(version.same.iter().any(|same| same.key == "resource.service.instance.id"));

    let failure: Vec<_> =
        answer.differences.iter().filter(|it| it.group == Group::Failure).collect();
    assert!(
        !failure.is_empty() && failure.iter().all(|it| it.service.as_deref() == Some("payments"))
    );
    assert!(answer.differences.iter().all(|it| it.key != "status"));
}

#[test]
fn comparable_traces_have_the_operations_of_the_selected_spans() {
    let selected = shop().1.select(|span| span.service == "payments" && span.failed);
    let expected = r#"{ (resource.service.name = "payments" && name = "POST /charge") }"#;
    assert_eq!(comparable(&selected).as_deref(), Some(expected));
    assert_eq!(comparable(&Default::default()), None);
}

#[test]
fn amounts_are_compared_by_ranges_and_ids_are_not() {
    let store = store(|at| {
        let items = if at < 100 { 50 + at % 5 * 10 } else { at % 40 };
        vec![(Key::Span("items"), Value::Int(items)), (Key::Span("order.id"), Value::Int(at))]
    });
    let answer = compare(&store, "{ status = error }", |_| true, 1);
    assert_eq!(conditions(&answer), ["span.items >= 50"]);
    assert_eq!((answer.differences[0].selected, answer.differences[0].others), (1.0, 0.0));
    assert!(answer.differences[0].same.is_empty() && answer.omitted == 0);
}

#[test]
fn a_key_with_many_values_per_trace_is_one_difference() {
    let store = store(|at| {
        let items = ["a", "b", "c", "d"].map(|item| (Key::Span("item"), Value::Text(item)));
        let count = if at < 100 { 1 + at as usize % 4 } else { 0 };
        let zone = (Key::Span("zone"), Value::Bool(at < 60));
        items[..count].iter().copied().chain([zone]).collect()
    });
    let answer = compare(&store, "{ status = error }", |_| true, 20);
    assert_eq!(conditions(&answer), [r#"span.item = "a""#, "span.zone = true"]);
    assert_eq!(answer.differences[0].same, []);
    assert_eq!(compare(&store, "{ status = error }", |_| true, 1).omitted, 1);
}

#[test]
fn chance_and_the_selections_own_condition_are_no_differences() {
    let store = store(|at| {
        vec![(Key::Span("zone"), Value::Int(at % 3)), (Key::Span("bad"), Value::Bool(at < 100))]
    });
    assert_eq!(compare(&store, "{ .bad && status = error }", |_| true, 20).differences, []);
    assert_eq!(
        conditions(&compare(&store, "{ status = error }", |_| true, 20)),
        ["span.bad = true"]
    );
}

#[test]
fn conditions_are_valid_for_any_key_and_text() {
    let long: &str = "ä(\"\\\n".repeat(100).leak();
    for text in [long, "a\"b\\c\n"] {
        let store = store(|at| {
            vec![(Key::Span("a \"key\""), Value::Text(if at < 100 { text } else { "" }))]
        });
        let answer = compare(&store, "{ status = error }", |_| true, 20);
        let [condition] = conditions(&answer)[..] else { panic!("{answer:?}") };
        assert!(skein_traceql::parse(&format!("{{ {condition} }}")).is_ok(), "{condition}");
    }
}

#[test]
fn a_baseline_that_matches_more_spans_and_health_checks_makes_no_difference() {
    let query = r#"{ resource.service.name = "orders" && status = error }"#;
    let answer = compare(&recording("table-lock"), query, |it| it.service == "orders", 100);
    assert!(answer.differences.iter().any(|it| it.group == Group::Failure));
    for difference in answer.differences.iter().filter(|it| it.group == Group::Common) {
        assert!(
            difference.value != "connect" && !difference.key.ends_with("service.version"),
            "{difference:?}"
        );
    }
}

#[test]
fn the_slow_one_of_two_statements_is_found_within_its_traces() {
    let store = generate(1, Event::SlowStatement);
    let is_query = |it: &Stored| (it.service, it.name) == ("booking", "SELECT");
    let query = skein_traceql::parse("{ duration > 40ms }").expect("a valid query");
    let selected = store.select(|it| is_query(it) && it.nanos > 40_000_000);
    let first = differences(&query, selected, &store.select(is_query), 1).differences.remove(0);
    assert!(first.within_traces && first.value.contains("FROM bookings"), "{first:?}");
    assert_eq!((first.selected, first.others), (1.0, 0.0));
}

#[test]
fn the_only_version_of_a_callee_is_no_difference_if_its_caller_has_the_same() {
    let mut store = store(|_| vec![(Key::Resource("service.version"), Value::Text("1.0.0"))]);
    for (id, spans) in &mut store.traces {
        if u128::from_be_bytes(*id) < 200 {
            let root = spans[0].clone();
            spans.push(Stored {
                id: [2; 8],
                parent: [1; 8],
                service: "stock",
                failed: false,
                ..root
            });
        }
    }
    let answer = compare(&store, "{ status = error }", |it| it.service == "shop", 20);
    assert_eq!((answer.selected, answer.others), (100, 300));
    for difference in &answer.differences {
        let same = difference.same.iter().map(|it| &it.key);
        assert!(same.chain([&difference.key]).all(|it| !it.ends_with("version")), "{difference:?}");
    }
}
