//! Proves that the keys of Tempo's main branch work, are accepted, or are refused with their reason.

use skein_base::clock::{Clock, SystemClock};
use skein_proto::otlp::{collector::trace::v1::ExportTraceServiceResponse, trace::v1::Span};
use skein_testkit::shop::{Shop, TENANT};

use prost::Message;

use super::*;
use crate::support::otlp;

const SECOND: u64 = 1_000_000_000;

/// Checks a configuration and an overrides file for errors. Returns whether they pass, and the messages.
pub(super) fn check(configuration: &str, overrides: &str, flags: &[&str]) -> (bool, String) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tempo.yaml");
    let tenants = dir.path().join("tenants.yaml");
    std::fs::write(&file, configuration).unwrap();
    std::fs::write(&tenants, overrides).unwrap();
    let tenants = format!("-config.per-user-override-config={}", tenants.display());
    let output =
        verify(&file, &[&["-config.verify-errors-only", tenants.as_str()], flags].concat());
    (output.status.success(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn new_keys_and_flags_are_accepted() {
    let configuration = "
distributor: {receivers: {otlp: {protocols: {http: {keepalive: {idle_timeout: 1m}}}}}}
query_frontend:
  query_end_cutoff: -5m
  query_tracker: {enabled: false, max_queries_per_tenant: 100}
  job_cost: {calibration: {enabled: true}}
  search: {max_scanned_bytes: 0, min_duration: 1h}
  metrics: {max_scanned_bytes: 0, min_duration: 1h}
backend_worker: {compaction: {retention_block_concurrency: 4}}
storage:
  trace:
    blocklist_poll_tenant_index_v2: true
    s3: {max_idle_connections: 100, max_idle_connections_per_host: 100}
    s3express: {retry_max_attempts: 10}
    azure: {list_blocks_concurrency: 1}
metrics_generator:
  storage:
    remote_write:
      - url: http://localhost:9090/api/v1/write
        mode: stateless
        failed_request_logging: true
        convert_nhcb_to_classic: true
        queue_config: {shard_by_labels: [job]}
        sigv4: {region: us-east-1, session_name: traces, tags: {team: 7}}
";
    let overrides = "
overrides:
  scoped:
    forwarder: {queue_size: 100}
    metrics_generator: {processor: {service_graphs: {max_items: 500}}}
    read: {min_search_duration: 1h, query_budget: {mode: dry_run, rate: 5}}
  flat: {forwarder_workers: 2, ingestion_creation_grace_period: 5m, metrics_extrapolate: true}
";
    let flags =
        ["-generator.sasl-username=a", "-generatorconsul.hostname=b", "-live-storeprefix=c"];
    let (passes, messages) = check(configuration, overrides, &flags);
    assert!(passes, "{messages}");
    for key in ["failed_request_logging", "query_budget.mode"] {
        let is_named = |line: &str| line.starts_with("warning: ") && line.contains(key);
        assert!(messages.lines().any(is_named), "{key}: {messages}");
    }
}

#[test]
fn keys_that_must_not_be_ignored_are_refused_with_their_reason() {
    const NONE: &str = "overrides: {}";
    for (configuration, overrides, reason) in [
        ("storage: {trace: {backend: s3express}}", NONE, "general purpose bucket"),
        (
            "metrics_generator: {storage: {remote_write: [{url: 'http://a', proxy_url: 'socks5://b'}]}}",
            NONE,
            "SOCKS is not supported",
        ),
        ("query_frontend: {search: {max_scanned_bytes: 5}}", NONE, "limit their time range"),
        ("", "overrides: {a: {max_metrics_scanned_bytes: 5}}", "limit their time range"),
        ("", "overrides: {a: {read: {query_budget: {mode: enabled}}}}", "budget of bytes"),
        ("", "profiles: {gold: {}}\noverrides: {a: {profile: golf}}", "did you mean gold?"),
        ("", "profiles: {p: {}}\noverrides: {a: {profile: p, read: {}}}", "no other key"),
        ("", "profiles: {p: }\noverrides: {}", "profiles.p: the profile is empty"),
        ("", "profiles: {p: {globl: {}}}\noverrides: {}", "line 1: profiles.p.globl: unknown key"),
    ] {
        let (passes, messages) = check(configuration, overrides, &[]);
        assert!(!passes && messages.contains(reason), "{configuration} {overrides}: {messages}");
    }
}

#[test]
fn the_page_of_active_queries_names_its_alternative() {
    Shop::start(json!({})).check("/status/active-queries", &[], 404, "system.queries");
}

#[test]
fn tenants_get_the_limits_of_their_profile() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tenants.yaml");
    let overrides = "
profiles:
  long: {compaction: {block_retention: 2000h}}
  short: {compaction: {block_retention: 500h}}
overrides:
  shop: {profile: long}
  bank: {compaction: {block_retention: 700h}}
  '*': {profile: short}
";
    std::fs::write(&file, overrides).unwrap();
    let shop = Shop::start(json!({ "overrides": { "per_tenant_override_config": file } }));
    for (tenant, hours) in [("shop", 2000), ("bank", 700), ("other", 500)] {
        let path = format!("/status/overrides/{tenant}");
        shop.check(&path, &[], 200, &format!("block_retention: {hours}h"));
    }
}

#[test]
fn spans_beyond_the_grace_period_are_discarded_and_reported() {
    let ingestion = json!({ "creation_grace_period": "10m" });
    let shop = Shop::start(json!({ "overrides": { "defaults": { "ingestion": ingestion } } }));
    let now = SystemClock.now_unix_nano();
    let rejected_of = |spans: Vec<Span>| {
        let headers = [("X-Scope-OrgID", TENANT), ("Content-Type", "application/x-protobuf")];
        let body = otlp::request("shop", spans).encode_to_vec();
        let reply = wait(shop.client().post(&headers, body)).unwrap();
        let response = ExportTraceServiceResponse::decode(&reply.body[..]).unwrap();
        let partial = response.partial_success.unwrap();
        assert!(partial.error_message.contains("creation_grace_period"), "{partial:?}");
        partial.rejected_spans
    };
    let soon = otlp::span([1; 16], 1, 0, "soon", now + 300 * SECOND, 1);
    let ends_late = otlp::span([1; 16], 2, 1, "ends late", now, 3600 * SECOND);
    let starts_late = otlp::span([2; 16], 3, 0, "starts late", now + 3600 * SECOND, 1);
    assert_eq!(rejected_of(vec![soon.clone(), ends_late]), 1);
    assert_eq!(rejected_of(vec![starts_late]), 1);

    let stored = wait(shop.client().trace(TENANT, [1; 16])).unwrap();
    otlp::assert_same("the trace", &otlp::request("shop", vec![soon]).resource_spans, &stored);
    assert!(wait(shop.client().trace(TENANT, [2; 16])).is_none());
    shop.check("/metrics", &[], 200, r#"{reason="too_far_in_future",tenant="shop"} 2"#);
    assert_eq!(shop.server.log().matches("creation_grace_period").count(), 1);
}

#[test]
fn a_tenant_can_extrapolate_by_default() {
    const START: u64 = 1_767_225_600;
    let read = json!({ "metrics_extrapolate": true });
    let shop = Shop::start(json!({ "overrides": { "defaults": { "read": read } } }));
    let span = otlp::span([1; 16], 1, 0, "pay", (START + 1) * SECOND, 1);
    shop.send(&otlp::request("shop", vec![Span { trace_state: "ot=th:c".into(), ..span }]));
    let [start, end] = [START, START + 60].map(|seconds| seconds.to_string());
    for (hints, count) in [("", 4.0), ("with (exact=true)", 4.0), ("with (extrapolate=false)", 1.0)]
    {
        let query = format!("{{ }} | count_over_time() {hints}");
        let params = [("q", query.as_str()), ("start", &start), ("end", &end)];
        assert_eq!(
            shop.json("/api/metrics/query", &params)["series"][0]["value"],
            count,
            "{query}"
        );
    }
}
