//! Faults whose loudest symptom is not their origin, and changes that are no fault.

use skein_changes::{Key, SPANS_MAX, Value};

use super::{
    patterns::{analyse, span},
    platform::{Event, Platform, ZERO},
    store::{Store, Stored, explain, only},
};

#[test]
fn a_few_fast_requests_are_no_baseline_for_a_small_slowdown() {
    // Requests before the change, milliseconds after it, and whether this is an incident.
    for (baseline, millis, is_incident) in [(6, 20, false), (6, 2000, true), (60, 20, true)] {
        for has_other_route in [false, true] {
            let changes = analyse(|second| match second {
                0..500 if has_other_route => vec![span(1, "GET /", 0..2, None)],
                600..660 if second < 600 + baseline => vec![span(1, "GET /cart", 0..2, None)],
                660..715 => vec![span(1, "GET /cart", 0..millis, None)],
                _ => Vec::new(),
            });
            let is_slow = changes.incidents.iter().any(|it| it.id.starts_with("latency:"));
            assert_eq!(is_slow, is_incident, "{baseline}, {millis}: {}", explain(&changes));
        }
    }
}

/// A request of a service that makes some queries, one after another.
fn querying(service: &'static str, queries: u8, millis: u64) -> Vec<Stored> {
    let query =
        |at: u8| span(2 + at, "db", u64::from(at) * millis..u64::from(at + 1) * millis, None);
    let root = span(1, "GET /", 0..u64::from(queries) * millis + 9, None);
    [root].into_iter().chain((0..queries).map(query)).map(|it| Stored { service, ..it }).collect()
}

#[test]
fn a_service_whose_cache_misses_is_the_origin_of_its_slow_database() {
    // The second from which the cache misses, and the queries per request from then on.
    for (missing_from, queries, origin) in [
        (600, 1, "shop"),
        (450, 1, "shop"),
        (600, 6, "shop"),
        // The database is slow by itself, or before the cache misses.
        (900, 1, "db"),
        (720, 1, "db"),
    ] {
        let changes = analyse(|second| {
            let millis = if second >= 600 { 200 } else { 10 };
            match second % 4 {
                0 => querying("reports", 1, millis),
                _ if second >= missing_from => querying("shop", queries, millis),
                _ => querying("shop", u8::from(second.is_multiple_of(5)), millis),
            }
        });
        let found = &only(&changes).origin;
        let name = if found.origin_type.is_shared() { &found.name } else { &found.service };
        assert_eq!(name, origin, "{missing_from}, {queries}: {}", explain(&changes));
    }
}

#[test]
fn a_slow_host_has_no_evidence_from_a_concurrent_incident() {
    for times_out in [false, true] {
        let changes = analyse(|second| {
            let millis = if second >= 500 { 420 } else { 20 };
            let timeout = (times_out && second >= 500 && second % 5 == 1).then_some("timeout");
            let expired = (second >= 600 && second.is_multiple_of(2)).then_some("key expired");
            let version = Value::Text(if second >= 490 { "2" } else { "1" });
            let charge = span(1, "POST /charge", millis + 1..millis + 19, expired);
            let mut charge = Stored { id: [4; 8], parent: [3; 8], service: "pay", ..charge };
            charge.attributes.push((Key::Resource("service.version"), version));
            vec![
                span(1, "GET /", 0..millis + 22, timeout.or(expired).map(|_| "bad gateway")),
                span(2, "carrier", 0..millis, timeout),
                span(3, "pay", millis..millis + 20, expired.map(|_| "bad response")),
                charge,
            ]
        });
        let all = explain(&changes);
        let values = |origin: &str| {
            let own = changes.incidents.iter().filter(|it| it.id.contains(origin));
            let mut values: Vec<&str> = Vec::new();
            for difference in own.flat_map(|it| it.evidence.iter().chain(&it.failure)) {
                values.push(&difference.value);
                values.extend(difference.same.iter().map(|it| it.value.as_str()));
            }
            values
        };
        let (of_host, of_pay) = (values(":host:carrier"), values("errors:pay:"));
        assert_eq!(changes.incidents.len(), 2, "{all}");
        assert_eq!(of_host.contains(&"timeout"), times_out, "{of_host:?}\n{all}");
        for value in ["key expired", "2"] {
            assert!(of_pay.contains(&value), "{of_pay:?}\n{all}");
            assert!(!of_host.contains(&value), "{of_host:?}\n{all}");
        }
    }
}

#[test]
fn a_zone_that_loses_traffic_ranks_above_its_callers() {
    let mut wrong = Vec::new();
    for event in [Event::PartitionedZone, Event::ZoneDropsCalls] {
        for seed in 0..4 {
            let (mut platform, mut store) =
                (Platform::new(seed, event, 400.0..900.0), Store::default());
            platform.run(0.0..800.0, 1.0, &mut store);
            let changes = store.changes(ZERO..ZERO + 800, SPANS_MAX);
            if !changes.incidents.first().is_some_and(|it| platform.is_origin(&it.origin)) {
                wrong.push(format!("seed {seed}: {}\n{}", platform.describe(), explain(&changes)));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.concat());
}
