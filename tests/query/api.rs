//! The edges of the query API: parameters, statuses, texts, tenants, pages of the process.
//!
//! This file has what the tests share: a process that holds two traces, and calls of its API.

mod answers;
mod openapi;
mod process;
mod search;
mod tags;
mod tenants;
mod traces;

use std::sync::{Arc, Mutex, Weak};

use serde_json::{Value, json};
use skein_proto::otlp::common::v1::any_value;
use skein_proto::otlp::trace::v1::Status;
use skein_testkit::shop::{Shop, TENANT};

use crate::support::harness::{Client, Compression, Server, Transport, wait};
use crate::support::otlp::{self, TraceId, attribute, text};

/// The start of the first trace, in nanoseconds and in seconds.
const START: u64 = 1_700_000_000_000_000_000;
const START_SECONDS: u64 = 1_700_000_000;
/// The parameters of a window that contains both traces.
const WINDOW: [(&str, &str); 2] = [("start", "1699999000"), ("end", "1700001000")];
/// The id of the first trace. It has so many leading zeros that Tempo writes it as `abc`.
const SHORT: TraceId = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x0A, 0xBC];
/// The id of the second trace. It has an odd number of digits.
const ODD: &str = "0047ac2c027451d89e3f3ba6d2a6b7b";
const UNKNOWN: &str = "ffffffffffffffffffffffffffffffff";
/// Names of attributes with characters that need an escape in a path or in TraceQL.
const STRANGE_NAMES: [&str; 14] = [
    "sp ace",
    "sl/ash",
    "per%cent",
    "%20",
    "quo\"te",
    "a[0]",
    "col:on",
    "a&b",
    "at@x#y",
    "<a>{b}|c",
    "back\\slash",
    "*=?+.~",
    "(,;'",
    "emoji 🧵",
];

/// Returns a process with the spans of [`load`]. All tests that change nothing share it. It stops when the
/// last of them drops it.
fn shared_shop() -> Arc<Shop> {
    static OPEN: Mutex<Weak<Shop>> = Mutex::new(Weak::new());
    // The lock is poisoned if a test could not start the process. Then the others fail too.
    let mut open = OPEN.lock().expect("another test could not start the process");
    open.upgrade().unwrap_or_else(|| {
        let shop = Arc::new(Shop::on(Server::start(json!({}))));
        load(shop.client(), TENANT);
        *open = Arc::downgrade(&shop);
        shop
    })
}

fn search_in(shop: &Shop, params: &[(&str, &str)]) -> Value {
    shop.json("/api/search", &with_window(params))
}

/// Returns the names of the root spans of the traces that a search finds.
fn found_in(shop: &Shop, params: &[(&str, &str)]) -> Vec<String> {
    let answer = search_in(shop, params);
    let traces = answer["traces"].as_array().unwrap().iter();
    traces.map(|trace| trace["rootTraceName"].as_str().unwrap().to_owned()).collect()
}

/// Stores two traces. The first has three spans of two services, and one of the spans fails. The
/// second begins later and has one span.
fn load(client: &Client, tenant: &str) {
    let mut root = otlp::span(SHORT, 1, 0, "GET /", START, 3_000_000);
    root.kind = 2;
    root.attributes = vec![
        attribute("http.status_code", any_value::Value::IntValue(500)),
        attribute("http.url", text("/a?b=<c>&d")),
    ];
    let mut call = otlp::span(SHORT, 2, 1, "call", START + 1_000_000, 1_500_000);
    call.kind = 3;
    let mut work = otlp::span(SHORT, 3, 2, "work", START + 1_200_000, 1_000_000);
    work.kind = 2;
    work.status = Some(Status { code: 2, message: "no stock".to_owned() });
    work.attributes = STRANGE_NAMES.iter().map(|name| attribute(name, text("strange"))).collect();
    let odd = otlp::trace_id(ODD);
    let later = otlp::span(odd, 4, 0, "later", START + 60_000_000_000, 5_000_000);
    for request in
        [otlp::request("frontend", vec![root, call, later]), otlp::request("stock", vec![work])]
    {
        wait(client.send(Transport::HttpProtobuf, Compression::None, tenant, &request)).unwrap();
    }
}

fn with_window<'a>(params: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    WINDOW.iter().chain(params).copied().collect()
}
