//! Logged exceptions, whose spans usually have no error status.

use skein_changes::{Changes, Incident, IncidentKind, Key, SPANS_MAX, Value};

use super::{
    patterns::{analyse, span},
    store::{Store, Stored, explain, only},
    system::START,
};

/// Adds the event of a log record with an exception.
fn logged(mut span: Stored, kind: &'static str, message: &'static str) -> Stored {
    span.attributes.extend([
        (Key::EventName, Value::Text("exception")),
        (Key::Event("exception.type"), Value::Text(kind)),
        (Key::Event("exception.message"), Value::Text(message)),
        (Key::Event("skein.log"), Value::Int(0)),
        (Key::Event("skein.log.keys"), Value::Text("exception.type")),
        (Key::Event("otelServiceName"), Value::Text("shop")),
    ]);
    span
}

/// A healthy request that, from second 600 on, logs a new exception in a third of the calls.
fn request(second: u64) -> Vec<Stored> {
    let root = span(1, "GET /", 0..20, None);
    let logs = second >= 600 && second.is_multiple_of(3);
    vec![if logs { logged(root, "KeyError", "sku") } else { root }]
}

#[track_caller]
fn only_harmless(changes: &Changes) -> &Incident {
    let ([], [only]) = (&changes.incidents[..], &changes.harmless[..]) else {
        panic!("{}", explain(changes))
    };
    only
}

#[test]
fn a_new_caught_exception_is_listed_but_is_no_incident() {
    let changes = analyse(request);
    let found = only_harmless(&changes);
    assert_eq!(found.id, "exceptions:shop:GET /:KeyError");
    assert_eq!((found.kind, found.end), (IncidentKind::Exceptions, None));
    assert!(found.start.abs_diff(START + 600) <= 3, "{found:?}");
    let words = "GET / in shop logs the exception KeyError \"sku\" in 3";
    assert!(found.summary.starts_with(words), "{found:?}");
    assert!(found.query.ends_with("&& event.exception.type = \"KeyError\" }"), "{found:?}");
    assert!(!found.traces.is_empty() && found.impact.affected() == 0, "{found:?}");
    for key in ["skein.log", "otelServiceName"] {
        assert!(!format!("{found:?}").contains(key), "{found:?}");
    }
}

#[test]
fn a_sample_with_few_attributes_shows_a_new_exception() {
    let traces = (0..900_u64).map(|second| {
        let mut spans = request(second);
        spans[0].start += (u64::from(START) + second) * 1_000_000_000;
        (u128::from(second + 1).to_be_bytes(), spans)
    });
    let store = Store { traces: traces.collect(), is_quiet: true, ..Store::default() };
    for spans_max in [SPANS_MAX, 800] {
        let changes = store.changes(START..START + 900, spans_max);
        assert_eq!(only_harmless(&changes).id, "exceptions:shop:GET /:KeyError");
    }
}

#[test]
fn a_new_message_of_an_everyday_type_is_listed_without_its_values() {
    let changes = analyse(|second| {
        let message = match second {
            ..600 => "cache miss",
            _ => ["no price for item 17", "no price for item 2048"][second as usize % 2],
        };
        vec![span(1, "GET /", 0..20, None), logged(span(2, "db", 0..5, None), "Error", message)]
    });
    let found = only_harmless(&changes);
    assert!(found.summary.contains("Error \"no price for item ?\" in 100 %"), "{found:?}");
    let spans = "name = \"db\" && event.exception.message =~ \"(?s).*no.*price.*for.*item.*\" }";
    assert!(found.query.ends_with(spans), "{found:?}");
}

#[test]
fn everyday_and_rare_exceptions_are_no_change() {
    let cases: [fn(u64) -> bool; 3] =
        [|it| it.is_multiple_of(7), |it| it == 700 || it == 701, |it| it % 250 == 200];
    for logs in cases {
        let changes = analyse(|second| {
            let root = span(1, "GET /", 0..20, None);
            vec![if logs(second) { logged(root, "KeyError", "sku") } else { root }]
        });
        assert!(changes.incidents.len() + changes.harmless.len() == 0, "{}", explain(&changes));
    }
}

#[test]
fn a_slowdown_names_its_new_exception_and_not_the_everyday_one() {
    for has_new in [true, false] {
        let changes = analyse(|second| {
            let root = span(1, "GET /", 0..if second >= 600 { 400 } else { 20 }, None);
            let is_new = has_new && second >= 600;
            vec![
                if is_new { logged(root, "PoolError", "waited 380 ms") } else { root },
                logged(span(2, "db", 0..5, None), "CacheMiss", "not cached"),
            ]
        });
        let found = only(&changes);
        assert_eq!(found.kind, IncidentKind::Latency);
        let is_named =
            found.summary.ends_with("; new logged exception: PoolError \"waited ? ms\".");
        assert_eq!(is_named, has_new, "{found:?}");
        assert!(!found.summary.contains("CacheMiss"), "{found:?}");
        assert!(changes.harmless.is_empty(), "{}", explain(&changes));
    }
}

/// Python's logging sends the number of an `OSError` as its message.
#[test]
fn errors_without_a_status_message_name_the_type_of_their_exception() {
    let changes = analyse(|second| {
        let root = span(1, "GET /", 0..20, None);
        if second < 800 {
            return vec![root];
        }
        vec![logged(Stored { failed: true, ..root }, "FileNotFoundError", "2")]
    });
    let summary = &only(&changes).summary;
    assert!(summary.ends_with("; new logged exception: FileNotFoundError."), "{summary}");
    assert!(!summary.contains("status 2"), "{summary}");
    assert!(changes.harmless.is_empty(), "{}", explain(&changes));
}
