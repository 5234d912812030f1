//! Finds requests for missing functions among the keys that Skein does not read.
//!
//! Most values of such keys only tune Tempo, so [`super::schema`] calls them unneeded, often a
//! whole section at once. But some values ask for a function, such as `kvstore.store: consul` in
//! any ring. These get a warning instead of a note.

use serde_yaml_ng::Value;
use skein_base::clock::parse_duration;

use super::{
    walk::{Findings, is_blank},
    yaml,
};

const NO_QUERY_TIMEOUT: &str =
    "these queries have no separate timeout; set query_frontend.api_timeout";

/// Each row has the ends of the paths of keys, their harmless values, and the warning for all other
/// values. Keys and values are separated by spaces. Tempo's defaults are harmless, because
/// generated files contain them although nobody has asked for them.
const FUNCTIONS: &[(&str, &str, &str)] = &[
    (
        "kvstore.store ring.store",
        "memberlist inmemory",
        "Consul and etcd are not used; processes find each other only by memberlist.join_members",
    ),
    ("memberlist.tls_enabled", "", "gossip is not encrypted; keep its port in a private network"),
    (
        "memberlist.cluster_label_verification_disabled",
        "",
        "processes with different labels cannot form a cluster; set the same \
         memberlist.cluster_label on all of them",
    ),
    (
        "memberlist.abort_if_cluster_join_fails memberlist.abort_if_cluster_fast_join_fails",
        "",
        "a process that finds no other member does not stop, but keeps trying",
    ),
    (
        "ring.instance_addr lifecycler.address",
        "127.0.0.1 localhost",
        "other processes do not use this address; set memberlist.advertise_addr",
    ),
    (
        "ring.instance_interface_names lifecycler.interface_names",
        "eth0 en0 lo",
        "the address is not chosen by interface; set memberlist.advertise_addr",
    ),
    (
        "zone_awareness_enabled excluded_zones zone_aware_routing.enabled",
        "",
        "zone awareness is not supported; spans survive the loss of a zone if the bucket does",
    ),
    (
        "metrics_generator.ring_size",
        "",
        "a tenant's ingesters generate its metrics; set their number with ingestion.tenant_shard_size",
    ),
    ("shuffle_sharding_ingesters_enabled", "", "queries are always sent to all ingesters"),
    ("secondary_ingester_ring", "", "only this cluster's ingesters are queried"),
    (
        "trace_by_id.external.endpoint trace_by_id.external_enabled",
        "",
        "traces are not fetched from another system; add it to Grafana as a second data source",
    ),
    (
        "search.external_endpoints search.external_backend",
        "",
        "searches are not sent to serverless functions; add queriers instead",
    ),
    ("querier.search.query_timeout", "30s", NO_QUERY_TIMEOUT),
    ("querier.trace_by_id.query_timeout querier.query_timeout", "10s", NO_QUERY_TIMEOUT),
    ("provider.redaction", "", "this setting is ignored; use `skein delete` to delete traces"),
    (
        "live_store.wal.path",
        "/var/tempo/live-store/traces",
        "this path is not used; the WAL is in storage.trace.wal.path",
    ),
    ("max_attribute_bytes", "2048", "attributes are not truncated; truncate them in the collector"),
    (
        "max_blocks_per_tag_values_query",
        "",
        "all blocks in the time range are read; max_bytes_per_tag_values_query limits the response size",
    ),
    (
        "duration_slo throughput_bytes_slo",
        "",
        "requests are not tracked against an SLO; use tempo_request_duration_seconds",
    ),
    (
        "http_listen_conn_limit grpc_listen_conn_limit",
        "",
        "connections are not limited to this number; limit them in the load balancer",
    ),
    (
        "log_request_headers log_request_at_info_level_enabled log_query_request_headers \
         http_log_closed_connections_without_response_enabled log_source_ips_enabled",
        "",
        "request headers and client addresses are not logged for every request; use a gateway's access log",
    ),
    ("span_profiling trace_request_headers", "", "Skein does not profile or trace itself"),
    ("s3.signature_v2", "", "requests are always signed with Signature Version 4"),
    ("s3.enable_dual_stack", "", "set endpoint to s3.dualstack.REGION.amazonaws.com instead"),
    (
        "s3.tls_server_name",
        "",
        "the object store's certificate must match the host name of its endpoint",
    ),
    (
        "s3.tls_min_version grpc_client_config.tls_min_version",
        "VersionTLS10 VersionTLS11 VersionTLS12",
        "TLS 1.2 is also accepted; require TLS 1.3 on the server",
    ),
    (
        "s3.tls_cipher_suites grpc_client_config.tls_cipher_suites",
        "",
        "all of Skein's cipher suites are offered; restrict them on the server",
    ),
];

/// Values that must not be ignored, because they decide where data is stored or which queries may run.
/// Each row has the end of a key's path, the value, and the error.
const REFUSED_VALUES: &[(&str, &str, &str)] = &[
    (
        "backend",
        "s3express",
        "S3 directory buckets are not supported; copy the blocks to a general purpose bucket, \
         and use the backend s3",
    ),
    (
        "query_budget.mode",
        "enabled",
        "queries cannot be limited by a budget of bytes; remove it. Tenants take turns in the query \
         queue, and max_search_duration and max_metrics_duration limit each query",
    ),
];

/// Returns why the key at `path` cannot have `value`, if it cannot.
pub(super) fn refusal(path: &[String], value: &Value) -> Option<&'static str> {
    let text = yaml::text(value)?;
    let (end, _, error) = REFUSED_VALUES.iter().find(|(_, refused, _)| *refused == text)?;
    path.join(".").ends_with(&format!(".{end}")).then_some(*error)
}

/// Warns about each missing function that the key or flag `name`, or a key below it, asks for.
/// Returns true if `value` also sets something else.
pub(super) fn warn(name: &str, value: &Value, findings: &mut Findings) -> bool {
    if is_blank(value) {
        return false;
    }
    let path = format!(".{}", name.trim_start_matches("flag -").replace('-', "_"));
    let ends_with = |key: &str| path.strip_suffix(key).is_some_and(|rest| rest.ends_with('.'));
    let function = FUNCTIONS.iter().find(|(keys, ..)| keys.split(' ').any(ends_with));
    if let Some((_, harmless, warning)) = function
        && !is_one_of(harmless, value)
    {
        findings.warn(format!("{name}: {warning}"));
        return false;
    }
    let Value::Mapping(section) = value else { return true };
    let mut sets_more = false;
    for (key, value) in section {
        let key = yaml::text(key).unwrap_or_default();
        sets_more |= warn(&format!("{name}.{key}"), value, findings);
    }
    sets_more
}

/// Returns true if `value`, or each item of a list, is one of `words`.
fn is_one_of(words: &str, value: &Value) -> bool {
    if let Value::Sequence(items) = value {
        return items.iter().all(|item| is_one_of(words, item));
    }
    let Some(text) = yaml::text(value) else { return false };
    let duration = parse_duration(&text);
    words
        .split_whitespace()
        .any(|word| word == text || (duration.is_some() && parse_duration(word) == duration))
}
