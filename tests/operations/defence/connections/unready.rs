//! A process that is not ready sends its clients to another one.

use serde_json::json;

use super::{
    calls::{begin, call, framed},
    idle::{GET, GOAWAY, PREFACE, address, connect, first_signal, until_closed, with_receivers},
};
use crate::support::harness::{Compression, PATIENCE, Transport, until, wait};
use crate::support::otlp;

const SERVING: [u8; 2] = [8, 1];
const NOT_SERVING: [u8; 2] = [8, 2];

#[test]
fn every_port_asks_its_clients_to_reconnect_and_still_answers() {
    let mut server = with_receivers(json!({}), json!({}), json!({}));
    server.kill();
    server.configure(json!({ "shutdown_delay": "1h" }));
    server.restart();
    let client = server.client();
    let health = |method: &str| {
        let path = format!("/grpc.health.v1.Health/{method}");
        begin(call(client.addresses.grpc, &path, framed(&[])), "a")
    };
    let mut watch = health("Watch");
    assert_eq!(wait(watch.chunk()).unwrap().unwrap(), framed(&SERVING));
    assert_eq!(wait(client.get("", "/ready", &[])).header("connection"), "");
    let port = |name: &str| address(&server.stdout(), name);
    let open = ["http", "grpc", "otlp grpc", "otlp http", "jaeger grpc", "opencensus"]
        .map(|name| (name, connect(port(name), &[PREFACE, GET].concat())));

    assert_eq!(wait(client.get("", "/shutdown", &[])).status, 200);
    until("the shutdown delay", PATIENCE, || wait(client.get("", "/ready", &[])).status == 503);
    assert_eq!(wait(health("Check").bytes()).unwrap(), framed(&NOT_SERVING));
    assert_eq!(wait(watch.chunk()).unwrap().unwrap(), framed(&NOT_SERVING));
    for (name, mut stream) in open {
        assert_eq!(first_signal(&mut stream), GOAWAY, "{name}");
    }
    for name in ["http", "otlp http", "jaeger thrift_http", "zipkin"] {
        let answer = until_closed(connect(port(name), b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"));
        assert!(answer.contains("connection: close\r\n"), "{name}: {answer}");
    }
    // A client may have no other process to go to.
    let request = otlp::request("shop", vec![otlp::span([7; 16], 1, 0, "work", 1, 1)]);
    for transport in [Transport::Grpc, Transport::HttpProtobuf] {
        wait(client.send(transport, Compression::None, "a", &request)).unwrap();
    }
}

#[test]
fn a_watch_of_an_unknown_service_says_so() {
    const SERVICE_UNKNOWN: [u8; 2] = [8, 3];
    let server = with_receivers(json!({}), json!({}), json!({}));
    let request = framed(b"\x0a\x05other");
    let address = server.client().addresses.grpc;
    let mut watch = begin(call(address, "/grpc.health.v1.Health/Watch", request), "a");
    assert_eq!(wait(watch.chunk()).unwrap().unwrap(), framed(&SERVICE_UNKNOWN));
}
