//! The habits of particular instrumentation libraries.

use skein_changes::{Key, Kind, Value};

use super::{
    patterns::{analyse, layer, span},
    store::{Stored, only},
};

/// A client span without an address.
fn call(name: &'static str, error: Option<&'static str>) -> Stored {
    Stored { kind: Kind::Client, ..layer(2, name, 5, error) }
}

#[test]
fn the_response_span_of_asgi_is_not_where_an_error_begins() {
    let changes = analyse(|second| {
        let error = (second >= 800).then_some("no stock");
        vec![span(1, "GET /", 0..20, error), layer(2, "GET / http send", 1, error)]
    });
    assert_eq!(only(&changes).id, "errors:shop:GET /");
}

#[test]
fn ordinary_results_of_go_drivers_neither_are_errors_nor_hide_them() {
    for result in ["memcache: cache miss", "driver: skip fast-path; continue as if unimplemented"] {
        let changes = analyse(|second| {
            let error = (second >= 800).then_some("broken pipe");
            vec![span(1, "GET /", 0..20, error), span(2, "db", 0..5, error.or(Some(result)))]
        });
        assert_eq!(only(&changes).id, "errors:host:db");
        let query = &only(&changes).query;
        assert!(query.contains(&format!("statusMessage !~ \".*{}", &result[..20])), "{query}");
        let changes = analyse(|second| {
            vec![
                span(1, "GET /", 0..20, None),
                span(2, "db", 0..5, (second >= 800).then_some(result)),
            ]
        });
        assert_eq!(changes.incidents, []);
    }
}

#[test]
fn an_expired_deadline_belongs_to_the_step_that_used_it_up() {
    for (start, id) in [(999, "errors:shop:GET /"), (5, "errors:host:db")] {
        let changes = analyse(|second| {
            let error = (second >= 800).then_some("context deadline exceeded");
            let millis = if error.is_some() { start..1000 } else { 5..10 };
            vec![span(1, "GET /", 0..millis.end + 1, error), span(2, "db", millis, error)]
        });
        assert_eq!(only(&changes).id, id);
    }
}

#[test]
fn a_refused_connection_of_ruby_belongs_to_the_callee() {
    let changes = analyse(|second| {
        let error = (second >= 800).then_some("Unhandled exception of type: Errno::ECONNREFUSED");
        let connect =
            Stored { name: "connect", kind: Kind::Internal, ..span(2, "pay", 0..1, error) };
        let mut spans = vec![span(1, "GET /", 0..20, error), connect];
        if error.is_none() {
            let callee = span(4, "charge", 2..8, None);
            spans.push(span(3, "pay", 1..9, None));
            spans.push(Stored { parent: [3; 8], service: "pay", kind: Kind::Server, ..callee });
        }
        spans
    });
    assert_eq!(only(&changes).id, "errors:pay:");
}

#[test]
fn a_grpc_call_without_an_address_has_its_interface_and_its_status() {
    let changes = analyse(|second| {
        let error = (second >= 800).then_some("quota");
        let mut spans =
            vec![span(1, "Buy", 0..20, None), call("Rate", error).with("rpc.service", "tax.Rates")];
        let code = Value::Int(if error.is_some() { 8 } else { 0 });
        spans
            .iter_mut()
            .for_each(|it| it.attributes.push((Key::Span("rpc.grpc.status_code"), code)));
        spans
    });
    let found = only(&changes);
    assert_eq!((found.id.as_str(), found.impact.failed), ("errors:host:tax.Rates", 100));
    assert!(found.summary.contains("status RESOURCE_EXHAUSTED"), "{found:?}");
}

#[test]
fn the_newest_conventions_name_the_interface_and_the_status_too() {
    let changes = analyse(|second| {
        let error = (second >= 800).then_some("quota");
        let status = if error.is_some() { "RESOURCE_EXHAUSTED" } else { "OK" };
        let rate = call("Rate", error).with("rpc.method", "tax.Rates/Rate");
        [span(1, "Buy", 0..20, None), rate].map(|it| it.with("rpc.status_code", status)).to_vec()
    });
    let found = only(&changes);
    assert_eq!((found.id.as_str(), found.impact.failed), ("errors:host:tax.Rates", 100));
    assert!(found.summary.contains("status RESOURCE_EXHAUSTED"), "{found:?}");
}

#[test]
fn a_broker_without_an_address_is_named_by_its_system() {
    for key in ["messaging.system.name", "messaging.system"] {
        let changes = analyse(|second| {
            let error = (second >= 800).then_some("timeout");
            vec![span(1, "Buy", 0..20, error), call("send", error).with(key, "kafka")]
        });
        assert_eq!(only(&changes).id, "errors:host:kafka", "{key}");
    }
}

#[test]
fn a_database_that_drivers_name_in_different_ways_is_one_origin() {
    for (key, name, incidents) in [
        ("network.peer.address", "10.0.0.7", 1),
        ("db.name", "shop", 1),
        ("server.address", "other", 2),
    ] {
        let changes = analyse(|second| {
            let error = (second >= 800).then_some("down");
            let (service, key, name) =
                [("a", "server.address", "db"), ("b", key, name)][second as usize % 2];
            let find = call("find", error).with(key, name).with("db.system", "mongodb");
            let find = find.with("db.operation", "find").with("db.mongodb.collection", "carts");
            [span(1, "GET /", 0..20, error), find].map(|it| Stored { service, ..it }).to_vec()
        });
        assert_eq!(changes.incidents.len(), incidents, "{changes:?}");
        assert!(changes.incidents[0].summary.contains("carts: find"), "{changes:?}");
    }
}

#[test]
fn a_prefetched_message_of_rabbitmq_waits_in_the_queue_of_its_routing_key() {
    for key in ["rabbitmq.destination.routing_key", "messaging.rabbitmq.destination.routing_key"] {
        let changes = analyse(|second| {
            let process = |id: u8, start: u64| {
                let span = span(id, "process", start..start + 1, None)
                    .with("messaging.destination.name", "<default>")
                    .with(key, "mails");
                Stored { service: "mailer", kind: Kind::Consumer, parent: [2; 8], ..span }
            };
            let send = Stored { kind: Kind::Producer, ..span(2, "send", 0..2, None) };
            let wait = if second >= 800 { 5000 } else { 5 };
            vec![span(1, "POST /", 0..20, None), send, process(3, 3), process(4, wait)]
        });
        assert_eq!(only(&changes).origin.name, "mails", "{key}");
    }
}
