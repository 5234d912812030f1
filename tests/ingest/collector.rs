//! An OpenTelemetry Collector with default settings loses no spans, and each request that Skein
//! refuses is counted.

use std::collections::BTreeMap;

use futures::future::join_all;
use serde_json::json;
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;

use crate::{
    storage::stores::spans::{count, spans, try_send},
    support::{
        harness::{
            Client, Compression, PATIENCE, Server, Transport, spawn, tests_dir, until, wait,
        },
        otlp::{self, attribute, text},
    },
};

/// Returns the batch into which a collector merges its backlog: 8,192 spans, here of 2 kB each.
fn backlog(first: usize) -> ExportTraceServiceRequest {
    let mut spans = spans(first..first + 8192);
    let statement = attribute("db.statement", text(&"x".repeat(2048)));
    spans.iter_mut().for_each(|span| span.attributes = vec![statement.clone()]);
    otlp::request("shop", spans)
}

#[test]
fn a_merged_backlog_fits_the_default_limits_and_the_smallest_memory() {
    let server = Server::start(json!({
        "memory": { "limit_bytes": 512 << 20 },
        "overrides": { "defaults": { "ingestion": { "rate_limit_bytes": 1000 } } },
    }));
    for (tenant, transport) in [("a", Transport::Grpc), ("b", Transport::HttpProtobuf)] {
        wait(server.client().send(transport, Compression::Zstd, tenant, &backlog(0))).unwrap();
        assert_eq!(count(server.client(), tenant), 8192);
    }
    assert!(server.peak_bytes() < 512 << 20, "{} MiB", server.peak_bytes() >> 20);
    // Less than the default burst, and more than is left of it.
    let mut next = backlog(8192);
    next.resource_spans = vec![next.resource_spans[0].clone(); 3];
    let limited =
        wait(server.client().send(Transport::Grpc, Compression::None, "a", &next)).unwrap_err();
    assert!(limited.reason.contains("RATE_LIMITED: ingestion rate limit"), "{limited:?}");
}

/// Returns the refused requests by their labels.
fn refusals(client: &Client) -> BTreeMap<String, u64> {
    let text = wait(client.get("", "/metrics", &[])).text();
    let series = |line: &str| {
        let line = line.strip_prefix("skein_receiver_refused_requests_total{permanent=")?;
        let (labels, value) = line.split_once("} ")?;
        Some((labels.replace('"', "").replace(",reason=", " "), value.parse::<u64>().unwrap()))
    };
    text.lines().filter_map(series).collect()
}

#[test]
fn each_refused_request_is_counted_by_its_reason() {
    let limits =
        json!({ "rate_limit_bytes": 1, "burst_size_bytes": 5000, "retry_info_enabled": false });
    let server = Server::start(json!({
        "distributor": { "receivers": { "otlp": { "protocols": {
            "grpc": { "max_recv_msg_size_mib": 1 }, "http": { "max_request_body_size": 1 << 20 },
        } } } },
        "overrides": { "defaults": { "ingestion": limits } },
    }));
    let client = server.client();
    let mut expected = refusals(client);
    assert_eq!(expected.get("true too_large"), Some(&0), "the alert needs the zero");
    let mut check = |labels: &str| {
        *expected.get_mut(labels).unwrap() += 1;
        assert_eq!(refusals(client), expected, "{labels}");
    };
    let send = |transport, compression, tenant: &str, name_bytes: usize| {
        let span = otlp::span([7; 16], 1, 0, &"x".repeat(name_bytes), 1, 1);
        wait(client.send(transport, compression, tenant, &otlp::request("shop", vec![span])))
    };
    send(Transport::Grpc, Compression::None, "shop", 4000).unwrap();
    for (transport, rate_limited) in
        [(Transport::Grpc, "true rate_limited"), (Transport::HttpProtobuf, "false rate_limited")]
    {
        for (tenant, name_bytes, labels) in [
            ("shop", 1 << 20, "true too_large"),
            ("shop", 6000, "true above_burst"),
            ("shop", 4000, rate_limited),
            ("", 1, "true unauthorized"),
            ("a/b", 1, "true invalid"),
        ] {
            for compression in [Compression::None, Compression::Gzip] {
                send(transport, compression, tenant, name_bytes).unwrap_err();
                check(labels);
            }
        }
    }
    // The probe of a load balancer does not count.
    for (method, path) in [("GET", "/"), ("POST", "/v1/logs")] {
        let (address, tenant) = (client.addresses.otlp_http, [("X-Scope-OrgID", "shop")]);
        let asked = client.try_request(address, method, path, &[], &tenant, vec![]);
        assert_eq!(wait(asked).unwrap().status, 404);
    }
    check("true unsupported");
}

#[test]
fn a_request_without_its_api_key_is_counted() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    // The hash of `test`.
    let sha256 = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    let reader = json!([{ "name": "a", "sha256": sha256, "tenants": ["*"], "rights": ["read"] }]);
    std::fs::write(&keys, reader.to_string()).unwrap();
    let server = Server::start(json!({ "access": { "key_file": keys.path() } }));
    let (client, request) = (server.client(), otlp::request("shop", spans([0])));
    for transport in [Transport::Grpc, Transport::HttpProtobuf] {
        wait(client.send(transport, Compression::None, "shop", &request)).unwrap_err();
    }
    let key = [("Authorization", "Bearer test")];
    let text = wait(client.request("GET", "/metrics", &[], &key, Vec::new())).text();
    assert!(text.contains("{permanent=\"true\",reason=\"unauthorized\"} 2\n"), "{text}");
}

#[test]
fn the_log_names_the_setting_that_a_saturated_exporter_needs() {
    let log = json!({ "backend": "store", "linger": "200ms" });
    let server = Server::start(json!({ "ingester": { "log": log } }));
    let consumer = |client: Client| async move {
        while try_send(&client, "shop", spans([0])).await.is_ok() {}
    };
    let exporter = spawn(join_all(vec![server.client().clone(); 10].into_iter().map(consumer)));
    until("the warning", PATIENCE, || server.log().contains("enable sending_queue.batch"));
    exporter.abort();
}

#[test]
fn every_example_of_a_collector_limits_its_batches() {
    for file in [
        "deploy/docker/collector.yaml",
        "docs/start/sending.md",
        "docs/guides/trial-beside-tempo.md",
        "ingest/README.md",
    ] {
        let text = std::fs::read_to_string(tests_dir().with_file_name(file)).unwrap();
        assert!(text.contains("exporters:") && text.contains("max_size: 8192"), "{file}");
    }
}
