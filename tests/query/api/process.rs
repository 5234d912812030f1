//! The process itself: its pages, its metrics, flushing and stopping.

use super::*;
use crate::support::harness::{PATIENCE, until};

#[test]
fn pages_of_state_answer() {
    let shop = shared_shop();
    shop.check("/ready", &[], 200, "ready");
    let echo = shop.get("/api/echo", &[]);
    assert_eq!((echo.status, echo.text().as_str()), (200, "echo\n"));
    let info = shop.get("/api/status/buildinfo", &[]).json();
    let version = info["version"].as_str().unwrap();
    assert!(
        version.trim_start_matches('v').split('.').count() >= 3,
        "a version as semver: {version}"
    );
    for path in [
        "/status",
        "/status/version",
        "/status/services",
        "/status/endpoints",
        "/status/config",
        "/status/runtime_config",
    ] {
        let reply = shop.get(path, &[]);
        assert!(
            reply.status == 200 && !reply.body.is_empty(),
            "{path}: {} {}",
            reply.status,
            reply.text()
        );
    }
    assert!(
        shop.get("/status/config", &[]).text().contains("trace_idle_period"),
        "the settings in force"
    );
    assert_eq!(shop.get("/status/overrides", &[]).status, 200);
    assert_eq!(shop.get("/nowhere", &[]).status, 404);
    shop.check("/", &[], 200, "add a data source of type Tempo with the URL http://127.0.0.1:");
    assert_eq!(shop.get("/api/mcp", &[]).status, 404);
    // None of these needs a tenant.
    for path in ["/ready", "/metrics", "/status", "/api/status/buildinfo", "/api/echo"] {
        assert_eq!(
            wait(shop.client().request("GET", path, &[], &[], Vec::new())).status,
            200,
            "{path}"
        );
    }
}

#[test]
fn metrics_have_tempos_names() {
    let server = Server::start(crate::support::harness::nothing_is_cut());
    let client = server.client();
    load(client, TENANT);
    assert_eq!(client.metric("tempo_distributor_spans_received_total"), Some(4.0));
    assert!(
        client.metric("tempo_distributor_bytes_received_total").is_some_and(|bytes| bytes > 100.0)
    );
    assert_eq!(client.metric("tempo_ingester_live_traces"), Some(2.0));
    assert_eq!(client.metric("tempo_receiver_accepted_spans"), Some(4.0));
    client.flush();
    assert_eq!(client.metric("tempo_ingester_live_traces"), Some(0.0));
    assert!(client.metric("tempo_build_info").is_some());
}

#[test]
fn a_flush_makes_blocks_and_keeps_answers() {
    let server = Server::start(crate::support::harness::nothing_is_cut());
    load(server.client(), TENANT);
    let blocks = || crate::storage::formats::block_files(&server.blocks(), "meta.json").len();
    assert_eq!(blocks(), 0);
    server.client().flush();
    assert!(blocks() > 0);
    assert_eq!(
        wait(server.client().search(TENANT, "{}", (START_SECONDS - 10, START_SECONDS + 100), 1))
            .json()["traces"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    server.client().flush();
    let of_tenant = |tenant: &str| {
        wait(server.client().request("GET", "/flush", &[("tenant", tenant)], &[], Vec::new()))
            .status
    };
    assert_eq!(of_tenant(TENANT), 204);
    assert_eq!(of_tenant("nobody"), 404);
}

#[test]
fn a_cache_that_is_too_small_for_the_blocks_shows_in_a_metric() {
    let cache = json!({ "blocks_bytes": 1, "blooms_bytes": 1, "spans_bytes": 1 });
    let server = Server::start(json!({ "storage": { "trace": { "memory_cache": cache } } }));
    let client = server.client();
    load(client, TENANT);
    client.flush();
    until("an evicted block", PATIENCE, || {
        let found = wait(client.search(TENANT, "{}", (START_SECONDS - 10, START_SECONDS + 100), 1));
        assert_eq!(found.json()["traces"].as_array().unwrap().len(), 2);
        client.metric("skein_block_cache_evictions_total").unwrap() > 0.0
    });
}

#[test]
fn shutdown_by_http_flushes_and_ends_well() {
    for path in ["/shutdown", "/ingester/shutdown"] {
        let mut server = Server::start(crate::support::harness::nothing_is_cut());
        load(server.client(), TENANT);
        let reply = wait(server.client().request("POST", path, &[], &[], Vec::new()));
        assert!(matches!(reply.status, 200 | 204), "{path}: {} {}", reply.status, reply.text());
        let status = server.wait_for_exit();
        assert!(status.success(), "{path}: {status}");
        assert!(
            !crate::storage::formats::block_files(&server.blocks(), "meta.json").is_empty(),
            "{path}: everything is flushed"
        );
        server.restart();
        assert!(wait(server.client().trace(TENANT, SHORT)).is_some(), "{path}");
    }
}

#[test]
fn sigterm_ends_well_and_keeps_everything() {
    let mut server = Server::start(crate::support::harness::nothing_is_cut());
    load(server.client(), TENANT);
    server.stop();
    server.restart();
    assert!(wait(server.client().trace(TENANT, SHORT)).is_some());
}

#[test]
fn the_prefix_goes_before_the_api_only() {
    let server = Server::start(json!({ "http_api_prefix": "/tempo" }));
    load(server.client(), TENANT);
    let status = |path: &str| wait(server.client().get(TENANT, path, &[])).status;
    assert_eq!((status("/tempo/api/traces/abc"), status("/api/traces/abc")), (200, 404));
    assert_eq!((status("/tempo/api/echo"), status("/api/echo")), (200, 404));
    assert_eq!((status("/ready"), status("/metrics"), status("/status")), (200, 200, 200));
}

#[test]
fn idle_traces_become_blocks_by_themselves() {
    let server = Server::start(
        json!({ "ingester": { "trace_idle_period": "100ms", "flush_check_period": "100ms", "max_block_duration": "200ms" } }),
    );
    load(server.client(), TENANT);
    until("a block", PATIENCE, || {
        !crate::storage::formats::block_files(&server.blocks(), "meta.json").is_empty()
    });
    until("no live trace", PATIENCE, || {
        server.client().metric("tempo_ingester_live_traces") == Some(0.0)
    });
    assert!(wait(server.client().trace(TENANT, SHORT)).is_some());
    let mut late = otlp::span(SHORT, 9, 1, "late", START + 10, 10);
    late.kind = 5;
    wait(server.client().send(
        Transport::HttpProtobuf,
        Compression::None,
        TENANT,
        &otlp::request("frontend", vec![late]),
    ))
    .unwrap();
    let found = wait(server.client().search(
        TENANT,
        "{ kind = consumer }",
        (START_SECONDS - 10, START_SECONDS + 100),
        5,
    ))
    .json();
    assert_eq!(
        found["traces"][0]["rootTraceName"], "GET /",
        "a late span is joined to its trace: {found}"
    );
}
