//! Calls of which only one side is traced.

use serde_json::json;
use skein_base::clock::{Clock, SystemClock};
use skein_proto::otlp::trace::v1::{Span, span::SpanKind};
use skein_testkit::shop::Shop;

use crate::support::harness::{PATIENCE, until};
use crate::support::otlp::{self, attribute, text};

const SECOND: u64 = 1_000_000_000;

fn call(trace: u8, kind: SpanKind, attributes: &[(&str, &str)]) -> Span {
    let start = SystemClock.now_unix_nano() - 3 * SECOND;
    let attributes = attributes.iter().map(|(key, value)| attribute(key, text(value))).collect();
    Span {
        kind: kind.into(),
        attributes,
        ..otlp::span([trace; 16], 1, 0, "call", start, 2 * SECOND)
    }
}

#[test]
fn every_name_of_a_peer_makes_an_edge_with_the_known_duration() {
    let graphs = json!({ "service_graphs": { "max_items": 100 } });
    let shop = Shop::start(json!({
        "metrics_generator": { "processor": { "service_graphs": { "wait": "1ms" } } },
        "overrides": { "defaults": { "metrics_generator": {
            "processors": ["service-graphs"], "processor": graphs,
        } } },
    }));
    let between =
        |client, server| [("client.service.name", client), ("server.service.name", server)];
    let spans = vec![
        call(1, SpanKind::Client, &between("shop", "tax")),
        call(2, SpanKind::Client, &[("service.peer.name", "mail")]),
        call(3, SpanKind::Client, &[("peer.service", "bank")]),
        call(4, SpanKind::Server, &between("kiosk", "shop")),
    ];
    shop.send(&otlp::request("shop", spans));

    let statement = "SELECT server FROM dependency_graph() WHERE client = 'shop' ORDER BY 1";
    let servers = shop.succeed(&["sql", "--format", "csv", statement]);
    assert_eq!(Vec::from_iter(servers.lines().skip(1)), ["bank", "mail", "tax"]);

    let mut page = String::new();
    until("all edges", PATIENCE, || {
        page = shop.get("/metrics-generator/metrics", &[]).text();
        page.matches("traces_service_graph_request_total{").count() == 4
    });
    for (client, server) in [("shop", "tax"), ("shop", "mail"), ("shop", "bank"), ("kiosk", "shop")]
    {
        let labels = [format!("client=\"{client}\""), format!("server=\"{server}\"")];
        let sums = page.lines().filter(|line| line.contains("_seconds_sum{"));
        let own = sums.filter(|line| labels.iter().all(|label| line.contains(label)));
        let seconds = Vec::from_iter(own.filter_map(|line| line.rsplit(' ').next()));
        assert_eq!(seconds, ["2", "2"], "{client} to {server}: {page}");
    }
}
