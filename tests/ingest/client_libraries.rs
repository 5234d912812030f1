//! Proves that what clients of Jaeger, Zipkin and OpenCensus send comes back field by field. Each
//! program in `receivers/` prints what it sent as OTLP has it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};
use skein_proto::otlp::common::v1::{KeyValue, any_value};
use skein_proto::otlp::trace::v1::{ResourceSpans, ScopeSpans, Span};

use crate::support::harness::{Client, PATIENCE, Server, until, wait};
use crate::support::processes::Processes;
use crate::support::{otlp, tools};

/// Returns the settings of all receivers but OTLP.
fn receivers() -> Value {
    let endpoint = json!({"endpoint": "127.0.0.1:0"});
    let jaeger = json!({"grpc": endpoint, "thrift_http": endpoint, "thrift_compact": endpoint, "thrift_binary": endpoint});
    json!({"jaeger": {"protocols": jaeger}, "zipkin": endpoint, "opencensus": endpoint})
}

/// Returns a server without tenants, which most of these clients cannot name, that receives
/// everything.
pub fn receive_everything(overlay: Value) -> Server {
    let mut settings =
        json!({"multitenancy_enabled": false, "distributor": {"receivers": receivers()}});
    crate::support::harness::merge(&mut settings, overlay);
    Server::start(settings)
}

/// Returns the address of each receiver by its name.
pub fn addresses(server: &Server) -> BTreeMap<String, SocketAddr> {
    let lines = server.stdout();
    let listeners = lines.iter().filter_map(|line| {
        line.strip_prefix("skein: ")?
            .split_once(" listening on ")
            .map(|(name, address)| (name.to_owned(), address.parse().unwrap()))
    });
    listeners.collect()
}

fn kind(number: i32) -> &'static str {
    ["UNSPECIFIED", "INTERNAL", "SERVER", "CLIENT", "PRODUCER", "CONSUMER"][number as usize]
}

fn object(attributes: &[KeyValue]) -> Value {
    let value = |attribute: &KeyValue| match attribute.value.clone().unwrap().value.unwrap() {
        any_value::Value::StringValue(text) => json!(text),
        any_value::Value::BoolValue(value) => json!(value),
        any_value::Value::IntValue(number) => json!(number),
        any_value::Value::DoubleValue(number) => json!(number),
        other => json!(format!("{other:?}")),
    };
    let pairs = attributes.iter().map(|attribute| (attribute.key.clone(), value(attribute)));
    Value::Object(pairs.collect::<Map<_, _>>())
}

/// Returns a span in the form in which the programs print theirs.
fn shown(resource: &ResourceSpans, scope: &ScopeSpans, span: &Span) -> Value {
    let events =
        span.events.iter().map(|e| json!([e.time_unix_nano, e.name, object(&e.attributes)]));
    let links =
        span.links.iter().map(|link| json!([otlp::hex(&link.trace_id), otlp::hex(&link.span_id)]));
    let scope = scope.scope.clone().unwrap_or_default();
    let status = span.status.clone().unwrap_or_default();
    let code = ["UNSET", "OK", "ERROR"][status.code as usize];
    json!({
        "id": otlp::hex(&span.span_id),
        "parent": otlp::hex(&span.parent_span_id),
        "name": span.name,
        "kind": kind(span.kind),
        "start": span.start_time_unix_nano,
        "end": span.end_time_unix_nano,
        "resource": object(&resource.resource.as_ref().unwrap().attributes),
        "scope": [scope.name, scope.version],
        "attributes": object(&span.attributes),
        "events": events.collect::<Vec<_>>(),
        "links": links.collect::<Vec<_>>(),
        "status": [code, status.message],
    })
}

/// Returns all spans of a trace in that form.
pub fn shown_spans(trace: &[ResourceSpans]) -> Vec<Value> {
    let mut found = Vec::new();
    for resource in trace {
        for scope in &resource.scope_spans {
            found.extend(scope.spans.iter().map(|span| shown(resource, scope, span)));
        }
    }
    found
}

/// Returns true if `found` has all that `sent` has. An object may have more keys, since senders add
/// some.
fn has_all(sent: &Value, found: &Value) -> bool {
    match (sent, found) {
        (Value::Object(sent), Value::Object(found)) => {
            sent.iter().all(|(key, sent)| found.get(key).is_some_and(|found| has_all(sent, found)))
        }
        (Value::Array(sent), Value::Array(found)) => {
            sent.len() == found.len() && sent.iter().zip(found).all(|(s, f)| has_all(s, f))
        }
        (Value::Number(sent), Value::Number(found)) => sent.as_f64() == found.as_f64(),
        _ => sent == found,
    }
}

/// Checks that the server has the traces that a program printed, and returns their senders.
fn check(client: &Client, printed: &str) -> Vec<String> {
    let mut senders = Vec::new();
    for line in printed.lines() {
        let trace: Value = serde_json::from_str(line).unwrap();
        let sender = trace["sender"].as_str().unwrap();
        let id = otlp::trace_id(trace["trace"].as_str().unwrap());
        let sent = trace["spans"].as_array().unwrap();
        let mut returned = Vec::new();
        // UDP has no acknowledgement, so wait until the spans are there.
        until(&format!("the spans of {sender}"), PATIENCE, || {
            returned = wait(client.trace("", id)).unwrap_or_default();
            let scopes = returned.iter().flat_map(|resource| &resource.scope_spans);
            scopes.map(|scope| scope.spans.len()).sum::<usize>() >= sent.len()
        });
        let found = shown_spans(&returned);
        assert_eq!(found.len(), sent.len(), "{sender}: {found:#?}");
        for span in sent {
            let same = found.iter().find(|found| found["id"] == span["id"]);
            let same = same.unwrap_or_else(|| panic!("{sender}: no {span}: {found:#?}"));
            let differ: Vec<_> = span
                .as_object()
                .unwrap()
                .iter()
                .filter(|(key, sent)| !has_all(sent, &same[*key]))
                .map(|(key, sent)| format!("{key}: sent {sent}, found {}", same[key]))
                .collect();
            assert!(differ.is_empty(), "{sender}, {}: {differ:#?}", span["name"]);
        }
        senders.push(sender.to_owned());
    }
    senders
}

/// Runs the clients in Python against receivers, and checks what the server keeps of their spans.
fn check_python(python: &Path, client: &Client, receivers: &BTreeMap<String, SocketAddr>) {
    let (zipkin, all) = (receivers["zipkin"].to_string(), json!(receivers).to_string());
    for (script, argument, senders) in [
        (include_str!("receivers/zipkin_python.py"), &zipkin, 4),
        (include_str!("receivers/jaeger_python.py"), &all, 1),
        (include_str!("receivers/opentelemetry_python.py"), &all, 6),
        (include_str!("receivers/opencensus_python.py"), &all, 1),
    ] {
        let printed = tools::run_python(python, script, &[argument]);
        assert_eq!(check(client, &printed).len(), senders, "{printed}");
    }
}

/// Runs the clients that are written in JavaScript, and checks the spans that arrive.
fn check_node(packages: &Path, client: &Client, receivers: &BTreeMap<String, SocketAddr>) {
    let script = include_str!("receivers/senders.js");
    let printed = tools::run_node(packages, script, &[&json!(receivers).to_string()]);
    assert_eq!(check(client, &printed), ["zipkin-js", "jaeger-js-udp", "jaeger-js-http"]);
}

fn python() -> PathBuf {
    tools::python_with("senders.pip")
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn spans_of_python_clients_come_back() {
        let python = python();
        let server = receive_everything(json!({}));
        check_python(&python, server.client(), &addresses(&server));
    }

    #[test]
    fn spans_of_node_clients_come_back() {
        let packages = tools::node_packages();
        let server = receive_everything(json!({}));
        check_node(&packages, server.client(), &addresses(&server));
    }

    #[test]
    fn spans_of_all_clients_come_back_from_a_cluster() {
        let (python, packages) = (python(), tools::node_packages());
        let settings = json!({"distributor": {"receivers": receivers()}}).to_string();
        let cluster = Processes::start(&[
            "--ingesters",
            "2",
            "--queriers",
            "1",
            "--distributors",
            "1",
            "--config",
            &settings,
        ]);
        let (client, receivers) = (cluster.client(), cluster.ports("distributor-0"));
        check_python(&python, &client, &receivers);
        check_node(&packages, &client, &receivers);
    }
}
