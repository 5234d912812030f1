//! Metrics from spans, as a Prometheus has them after remote write, and as a receiver of the tests
//! sees them on the way.

mod cloud_tokens;
pub mod prometheus;
pub mod receiver;
mod remote_write;
mod virtual_nodes;
mod weights;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_proto::otlp::trace::v1::{Span, Status};

use crate::support::harness::{
    Client, Compression, Findings, PATIENCE, Server, Transport, merge, nothing_is_cut, tests_dir,
    until, wait,
};
use crate::support::otlp;
use crate::{support::processes::Processes, support::tools};
use prometheus::{Labels, Prometheus};
use receiver::Receiver;

const CALLS: &str = "traces_spanmetrics_calls_total";

/// Settings with all processors, which send to `receivers` every two seconds.
fn settings(receivers: Value, overrides: Value) -> Value {
    let mut limits =
        json!({ "processors": ["span-metrics", "service-graphs", "host-info", "local-blocks"] });
    merge(&mut limits, overrides);
    let mut settings = json!({
        "metrics_generator": {
            "registry": { "collection_interval": "2s", "stale_duration": "24h", "inject_tenant_id_as": "tenant" },
            // The spans are years old, and the default ignores old spans.
            "metrics_ingestion_time_range_slack": "876000h",
            "processor": { "service_graphs": { "max_items": 1_000_000 } },
            "storage": { "remote_write": receivers },
        },
        "overrides": { "defaults": { "metrics_generator": limits } },
    });
    merge(&mut settings, nothing_is_cut());
    settings
}

fn truth(dataset: &str) -> Value {
    let path = tests_dir().join(format!("data/{dataset}.truth.json"));
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// Sends a dataset and waits until Prometheus has all its spans.
fn load(client: &Client, prometheus: &Prometheus, dataset: &str) {
    client.load(Transport::Grpc, dataset);
    let spans = truth(dataset)["spans"].as_f64().unwrap();
    let query = format!("sum({CALLS}{{tenant=\"{dataset}\"}})");
    until(&format!("{query} to be {spans}"), PATIENCE, || prometheus.number(&query) == Some(spans));
}

fn is_near(expected: f64, found: f64) -> bool {
    (expected - found).abs() <= 1e-9 * expected.abs().max(1e-9)
}

/// Compares the calls between services with the truth, and returns the number of edges. The service
/// graph only has spans with a kind. So the counts must be equal if both ends of all calls between
/// two services have a kind.
fn check_edges(
    findings: &mut Findings,
    prometheus: &Prometheus,
    dataset: &str,
    truth: &Value,
) -> usize {
    let calls = prometheus.series(&format!(
        "sum by (client, server) (traces_service_graph_request_total{{tenant=\"{dataset}\", connection_type=\"\"}})"
    ));
    for (labels, found) in calls.iter().filter(|(labels, _)| labels["client"] != labels["server"]) {
        let edge = truth["service_edges"].as_array().unwrap().iter().find(|edge| {
            edge["parent"] == labels["client"].as_str()
                && edge["child"] == labels["server"].as_str()
        });
        let expected = edge.and_then(|edge| edge["calls"].as_f64());
        findings.equal(&format!("calls of {labels:?}"), expected, Some(*found));
    }
    calls.len()
}

fn now() -> Duration {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap()
}

/// Returns a request with one span, which begins now.
fn call(service: &str, name: &str, id: u64) -> ExportTraceServiceRequest {
    let trace = (u128::from(id) << 64 | 1).to_be_bytes();
    let start = now().as_nanos() as u64;
    otlp::request(service, vec![otlp::span(trace, id, 0, name, start, 1_000_000)])
}

/// Sends a request whose client wants no metrics.
async fn post_without_metrics(client: &Client, request: &ExportTraceServiceRequest) {
    let headers = [
        ("X-Scope-OrgID", "a"),
        ("Content-Type", "application/x-protobuf"),
        ("No-Generate-Metrics", "1"),
    ];
    let reply = client.post(&headers, prost::Message::encode_to_vec(request)).await.unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
}

#[test]
fn a_client_may_want_no_metrics() {
    let server = Server::start(settings(json!([]), json!({})));
    let silent = call("shop", "silent", 1);
    wait(post_without_metrics(server.client(), &silent));
    send(&server, 2..3);
    let mut page = String::new();
    until("the other span to count", PATIENCE, || {
        page = wait(server.client().get("a", "/metrics-generator/metrics", &[])).text();
        page.contains("span_name=\"pay\"")
    });
    assert!(!page.contains("silent"), "{page}");
    let skipped = "tempo_metrics_generator_metrics_generation_skipped_processor_pushes_total";
    let metrics = wait(server.client().get("", "/metrics", &[])).text();
    assert!(metrics.contains(&format!("{skipped}{{tenant=\"a\"}} 1")), "{metrics}");
    let id = silent.resource_spans[0].scope_spans[0].spans[0].trace_id.clone();
    assert!(wait(server.client().trace("a", id.try_into().unwrap())).is_some(), "it is kept");
}

fn send(server: &Server, ids: std::ops::Range<u64>) {
    for id in ids {
        let request = call("shop", "pay", id);
        let sent = server.client().send(Transport::Grpc, Compression::None, "a", &request);
        wait(sent).unwrap();
    }
}

/// A client that got no answer sends its request again.
#[test]
fn a_request_that_is_sent_again_counts_once() {
    let server = Server::start(settings(json!([]), json!({})));
    let (first, last) = (call("shop", "first", 1), call("shop", "last", 2));
    for request in [&first, &first, &last] {
        wait(server.client().send(Transport::Grpc, Compression::None, "a", request)).unwrap();
    }
    let mut page = String::new();
    until("the last request to count", PATIENCE, || {
        page = wait(server.client().get("a", "/metrics-generator/metrics", &[])).text();
        page.contains("span_name=\"last\"")
    });
    let is_first = |line: &&str| line.starts_with(CALLS) && line.contains("span_name=\"first\"");
    let calls = page.lines().find(is_first).unwrap();
    assert!(calls.ends_with(" 1"), "{calls}");
}

fn count_files(folder: &Path) -> usize {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    entries
        .flatten()
        .map(|entry| if entry.path().is_dir() { count_files(&entry.path()) } else { 1 })
        .sum()
}

fn has_file(folder: &Path) -> bool {
    count_files(folder) > 0
}

/// Remote write 2.0 against its specification, with everything that a receiver may ask for.
#[test]
fn remote_write_2_follows_its_specification() {
    let receiver = Receiver::start();
    let endpoint = json!([{
        "url": receiver.url(),
        "protobuf_message": "io.prometheus.write.v2.Request",
        "basic_auth": { "username": "user", "password": "secret" },
        "headers": { "X-Own": "1" },
    }]);
    let overrides = json!({ "generate_native_histograms": "both", "remote_write_headers": { "X-Of-Tenant": "2" } });
    let server = Server::start(settings(endpoint, overrides));
    receiver.refuse_next(429, Some("2"));
    send(&server, 1..4);
    until("3 calls", PATIENCE, || receiver.last(CALLS).is_some_and(|sample| sample.value == 3.0));

    let requests = receiver.requests();
    let first = &requests[0];
    for (header, value) in [
        ("content-type", "application/x-protobuf;proto=io.prometheus.write.v2.Request"),
        ("content-encoding", "snappy"),
        ("x-prometheus-remote-write-version", "2.0.0"),
        // RFC 7617: the text user:secret in base64.
        ("authorization", "Basic dXNlcjpzZWNyZXQ="),
        ("x-scope-orgid", "a"),
        ("x-own", "1"),
        ("x-of-tenant", "2"),
    ] {
        assert_eq!(
            first.headers.get(header).map(|it| it.to_str().unwrap()),
            Some(value),
            "{header}"
        );
    }
    assert!(first.headers["user-agent"].to_str().unwrap().starts_with("skein/"));
    let pause = requests[1].at.duration_since(first.at);
    assert!(pause >= Duration::from_secs(2), "came back after {pause:?}");
    assert_eq!(requests[1].body, first.body, "what was refused for its rate is sent again");
    requests.iter().for_each(|request| request.check());

    let histogram = receiver.last_histogram("traces_spanmetrics_latency").unwrap();
    assert_eq!((histogram.count, histogram.schema), (3, 3));
}

/// A receiver of remote write 1.0 may ignore the content type of a request. Then it accepts a
/// request of 2.0 but finds no samples in it. So the server must notice this and send 1.0.
#[test]
fn a_receiver_of_the_older_version_gets_it() {
    let receiver = Receiver::start();
    receiver.speak_only_v1();
    let endpoint =
        json!([{ "url": receiver.url(), "protobuf_message": "io.prometheus.write.v2.Request" }]);
    let server = Server::start(settings(endpoint, json!({})));
    send(&server, 1..2);
    until("a request of 1.0", PATIENCE, || {
        let requests = receiver.requests();
        requests.last().is_some_and(|last| last.headers["content-type"] == "application/x-protobuf")
    });
}

/// Settings of a tenant change while the process runs; series beyond the limit share one; series
/// that ended are marked.
#[test]
fn overrides_are_followed() {
    let receiver = Receiver::start();
    let endpoint =
        json!([{ "url": receiver.url(), "protobuf_message": "io.prometheus.write.v2.Request" }]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("overrides.yaml");
    let write = |text: &str| std::fs::write(&file, format!("overrides: {{a: {text}}}")).unwrap();
    write(
        "{metrics_generator_processors: [span-metrics-count], metrics_generator_max_active_series: 2}",
    );
    let mut settings = settings(endpoint, json!({ "processors": [] }));
    merge(
        &mut settings,
        json!({ "overrides": { "per_tenant_override_config": file, "per_tenant_override_period": "100ms" } }),
    );
    let server = Server::start(settings);
    let page = || wait(server.client().get("a", "/metrics-generator/metrics", &[])).text();
    assert_eq!(page(), "# no spans have been processed yet for a\n");
    for (id, name) in (1..).zip(["x", "y", "z", "z"]) {
        let request = call("shop", name, id);
        let plain = Compression::None;
        let sent = server.client().send(Transport::HttpProtobuf, plain, "a", &request);
        wait(sent).unwrap();
    }
    until("the overflow series", PATIENCE, || {
        page().contains("metric_overflow=\"true\",tenant=\"a\"} 2")
    });
    assert!(!page().contains("latency"), "only calls are counted: {}", page());
    // Two series have room, the third one does not.
    let demand = "tempo_metrics_generator_registry_active_series_demand_estimate{tenant=\"a\"} 3";
    until(demand, PATIENCE, || {
        wait(server.client().get("", "/metrics", &[])).text().contains(demand)
    });
    until("calls at the receiver", PATIENCE, || receiver.last(CALLS).is_some());

    write("{metrics_generator: {processors: [local-blocks]}}");
    until("markers that the series ended", PATIENCE, || {
        receiver.last(CALLS).is_some_and(|sample| sample.value.to_bits() == 0x7ff0_0000_0000_0002)
    });
    assert!(page().starts_with("# no processor is enabled for a: "), "{}", page());
}

#[test]
fn the_cardinality_limits_of_tempo_apply_together() {
    let limits = json!({ "processors": ["span-metrics-count"], "max_active_entities": 4, "max_cardinality_per_label": 2, "span_name_sanitization": "enabled" });
    let mut settings = settings(json!([]), limits);
    settings["metrics_generator"]["limiter_type"] = "entity".into();
    let server = Server::start(settings);
    let get = |path: &str| wait(server.client().get("a", path, &[])).text();
    for (id, service) in (1..).zip(["x", "x", "x", "y", "z", "y"]) {
        let request = call(service, &format!("GET /users/{id}"), id);
        wait(server.client().send(Transport::HttpProtobuf, Compression::None, "a", &request))
            .unwrap();
    }
    for line in [
        r#"entities_limited_total{tenant="a"} 1"#,
        r#"registry_active_entities{tenant="a"} 4"#,
        r#"spans_sanitized_total{tenant="a"} 3"#,
        r#"label_values_limited_total{label_name="service",tenant="a"} 1"#,
        r#"label_cardinality_demand_estimate{label_name="service",tenant="a"} 3"#,
    ] {
        until(line, PATIENCE, || get("/metrics").contains(line));
    }
    let page = get("/metrics-generator/metrics");
    for part in ["GET /users/<_>", r#"service="__cardinality_overflow__""#, "metric_overflow"] {
        assert!(page.contains(part), "{page}");
    }
}

/// The calls that Grafana makes: `/api/overrides` with versions in `ETag` and `If-Match`.
#[test]
fn tenants_set_their_own_limits() {
    let own = json!({ "overrides": { "user_configurable_overrides": { "enabled": true } } });
    let mut settings = settings(json!([]), json!({ "processors": [], "max_active_series": 1000 }));
    merge(&mut settings, own);
    let mut server = Server::start(settings);
    let ask = |server: &Server, method: &str, version: Option<&str>, scope: &str, body: Value| {
        let mut headers = vec![("X-Scope-OrgID", "a")];
        headers.extend(version.map(|version| ("If-Match", version)));
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let scope: &[_] = if scope.is_empty() { &[] } else { &[("scope", scope)] };
        wait(server.client().request(method, "/api/overrides", scope, &headers, body))
    };
    let limits = |processor: &str| json!({ "metrics_generator": { "processors": [processor] } });

    assert_eq!(ask(&server, "GET", None, "", Value::Null).status, 404);
    assert_eq!(ask(&server, "POST", None, "", limits("span-metrics")).status, 428);
    assert_eq!(ask(&server, "POST", Some("7"), "", limits("span-metrics")).status, 412);
    let wrong = ask(&server, "POST", Some("0"), "", limits("strange"));
    assert_eq!((wrong.status, wrong.text().contains("strange")), (400, true));
    let unknown = json!({ "metrics_generator": { "max_active_series": 5 } });
    assert_eq!(ask(&server, "POST", Some("0"), "", unknown).status, 400);
    let created = ask(&server, "POST", Some("0"), "", limits("span-metrics"));
    assert_eq!((created.status, created.text().as_str()), (200, ""));
    let first = created.header("etag").to_owned();
    assert_eq!(ask(&server, "POST", Some("0"), "", limits("host-info")).status, 412);
    let read = ask(&server, "GET", None, "api", Value::Null);
    assert_eq!((read.header("etag"), read.json()), (first.as_str(), limits("span-metrics")));

    // The limits are in force at once.
    send(&server, 1..2);
    let page = wait(server.client().get("a", "/metrics-generator/metrics", &[])).text();
    assert!(page.contains(CALLS), "{page}");

    let patch = json!({ "metrics_generator": { "disable_collection": true, "processors": null } });
    let patched = ask(&server, "PATCH", None, "", patch);
    let expected = json!({ "metrics_generator": { "disable_collection": true } });
    assert_eq!((patched.status, patched.json()), (200, expected.clone()));
    let merged = ask(&server, "GET", None, "merged", Value::Null).json();
    assert_eq!(merged["metrics_generator"]["disable_collection"], true);
    assert_eq!(merged["metrics_generator"]["generate_native_histograms"], "classic");
    assert_eq!(ask(&server, "GET", None, "other", Value::Null).status, 400);

    server.kill();
    server.restart();
    let read = ask(&server, "GET", None, "", Value::Null);
    assert_eq!((read.status, read.json()), (200, expected));
    assert_eq!(ask(&server, "DELETE", None, "", Value::Null).status, 428);
    assert_eq!(ask(&server, "DELETE", Some(&first), "", Value::Null).status, 412);
    assert_eq!(ask(&server, "DELETE", Some(read.header("etag")), "", Value::Null).status, 200);
    assert_eq!(ask(&server, "GET", None, "", Value::Null).status, 404);
}

#[test]
fn an_unknown_key_in_stored_limits_leaves_the_others_in_force() {
    let dir = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let folder = dir.path().join("skein-data/overrides/overrides/a");
    let limits = json!({ "metrics_generator": {
        "processors": ["span-metrics"],
        "processor": { "span_metrics": { "target_info_excluded_dimensions": ["x"] } },
    } });
    let mut stored = limits.clone();
    stored["metrics_generator"]["processor"]["span_metrics"]["later"] = json!({ "a": 1 });
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("overrides.json"), stored.to_string()).unwrap();
    let own = json!({ "overrides": { "user_configurable_overrides": { "enabled": true } } });
    let server = Server::start_in(dir, own);
    assert_eq!(wait(server.client().get("a", "/api/overrides", &[])).json(), limits);
    assert!(server.log().contains("metrics_generator.processor.span_metrics.later"));
    send(&server, 1..2);
    assert!(
        wait(server.client().get("a", "/metrics-generator/metrics", &[])).text().contains(CALLS)
    );
}

#[test]
fn the_log_names_the_key_once_if_spans_are_missing() {
    // With 100 buckets, 10,000 names make a million series.
    let buckets: Vec<u32> = (1..=100).collect();
    let mut settings = settings(json!([]), json!({ "collection_interval": "1h" }));
    let own = json!({ "metrics_generator": {
        "metrics_ingestion_time_range_slack": "1h",
        "processor": { "service_graphs": { "max_items": 10 }, "span_metrics": { "histogram_buckets": buckets } },
    } });
    merge(&mut settings, own);
    let server = Server::start(settings);
    let start = now().as_nanos() as u64;
    for (start, spans) in [(1, 1), (2, 1), (start, 10_000)] {
        let span =
            |id: u64| Span { kind: 3, ..otlp::span([1; 16], id, 0, &id.to_string(), start, 1) };
        let request = otlp::request("shop", (1..=spans).map(span).collect());
        wait(server.client().send(Transport::Grpc, Compression::None, "a", &request)).unwrap();
    }
    for key in ["service_graphs.max_items", "max_active_series", "ingestion_time_range_slack"] {
        until(key, PATIENCE, || server.log().contains(key));
        assert_eq!(server.log().matches(key).count(), 1, "{key}");
    }
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    /// The recorded Tempo observed 0 s for a virtual node. Its main branch and Skein observe the duration
    /// of the other side.
    fn copy_durations_to_virtual_nodes(metrics: &mut BTreeMap<String, Vec<Value>>) {
        let name = |side: &str| format!("traces_service_graph_request_{side}_seconds");
        for (side, other_side) in [("client", "server"), ("server", "client")] {
            let others = metrics.get(&name(other_side)).cloned().unwrap_or_default();
            for series in metrics.get_mut(&name(side)).into_iter().flatten() {
                if series["labels"]["connection_type"] == "virtual_node" && series["sum"] == 0.0 {
                    let other = others.iter().find(|other| other["labels"] == series["labels"]);
                    *series = other.unwrap().clone();
                }
            }
        }
    }

    /// Every series that Grafana Tempo sent for the same spans comes with the same labels and value.
    #[test]
    fn prometheus_has_the_series_of_tempo() {
        let prometheus = tools::required(Prometheus::start());
        let server = start_for_all_datasets(&prometheus, json!({}));
        let file =
            std::fs::File::open(tests_dir().join("golden/generator/tempo.json.zst")).unwrap();
        let mut expected: BTreeMap<String, BTreeMap<String, Vec<Value>>> =
            serde_json::from_reader(zstd::Decoder::new(file).unwrap()).unwrap();
        expected.values_mut().for_each(copy_durations_to_virtual_nodes);
        let mut findings = Findings::new();
        for (dataset, metrics) in expected.iter().filter(|it| otlp::datasets().contains(&&**it.0)) {
            load(server.client(), &prometheus, dataset);
            // A call from outside counts only after its server span has waited in vain for a client
            // span.
            let edges = "traces_service_graph_request_total";
            let sum = |series: &[Value]| {
                series.iter().map(|it| it["value"].as_f64().unwrap()).sum::<f64>()
            };
            let calls = metrics.get(edges).map(|series| sum(series));
            let query = format!("sum({edges}{{tenant=\"{dataset}\"}})");
            until(&format!("{query} to be {calls:?}"), PATIENCE, || {
                prometheus.number(&query) == calls
            });

            findings.within(dataset);
            let names = prometheus.metric_names(&format!("{{tenant=\"{dataset}\"}}"));
            let wanted: BTreeSet<String> = metrics
                .iter()
                .flat_map(|(name, series)| match series[0].get("buckets") {
                    Some(_) => {
                        ["_bucket", "_count", "_sum"].map(|end| format!("{name}{end}")).to_vec()
                    }
                    None => vec![name.clone()],
                })
                .collect();
            findings.equal("names of series", wanted, names);
            for (name, series) in metrics {
                let of = |name: &str| prometheus.series(&format!("{name}{{tenant=\"{dataset}\"}}"));
                let is_histogram = series[0].get("buckets").is_some();
                let parts = if is_histogram { vec!["_count", "_sum", "_bucket"] } else { vec![""] };
                for part in parts {
                    let found = of(&format!("{name}{part}"));
                    let mut wanted: BTreeMap<Labels, f64> = BTreeMap::new();
                    for one in series {
                        let labels: Labels = serde_json::from_value(one["labels"].clone()).unwrap();
                        match part {
                            "_bucket" => wanted.extend(
                                one["buckets"].as_array().unwrap().iter().map(|bucket| {
                                    let mut labels = labels.clone();
                                    labels.insert("le".into(), bucket[0].as_str().unwrap().into());
                                    (labels, bucket[1].as_f64().unwrap())
                                }),
                            ),
                            "" => drop(wanted.insert(labels, one["value"].as_f64().unwrap())),
                            part => drop(wanted.insert(labels, one[&part[1..]].as_f64().unwrap())),
                        }
                    }
                    let what = format!("{name}{part}");
                    findings.equal(&format!("{what}: number of series"), wanted.len(), found.len());
                    for (labels, value) in &wanted {
                        let other = found.get(labels).copied();
                        findings.holds(
                            &what,
                            other.is_some_and(|other| is_near(*value, other)),
                            || format!("{labels:?}: expected {value}, found {other:?}"),
                        );
                    }
                }
            }
        }
        findings.finish();
    }

    /// One dataset has 46,000 series. An unoptimised build on a busy machine cannot send them every two
    /// seconds, so the newest samples would wait behind a growing queue.
    fn start_for_all_datasets(prometheus: &Prometheus, overrides: Value) -> Server {
        let mut settings = settings(json!([{ "url": prometheus.write_url() }]), overrides);
        settings["metrics_generator"]["registry"]["collection_interval"] = "10s".into();
        Server::start(settings)
    }

    /// The truth files were made from the sources of the data sets, without any tracing system.
    #[test]
    fn calls_and_edges_are_those_of_the_truth_files() {
        let prometheus = tools::required(Prometheus::start());
        // With this many buckets, no bucket has to become wider.
        let overrides = json!({
            "generate_native_histograms": "both",
            "native_histogram_max_bucket_number": 10_000,
        });
        let server = start_for_all_datasets(&prometheus, overrides);
        let mut findings = Findings::new();
        for &dataset in otlp::datasets() {
            load(server.client(), &prometheus, dataset);
            findings.within(dataset);
            let truth = truth(dataset);
            let by_service = |metric: &str| -> BTreeMap<String, f64> {
                let query = format!("sum by (service) ({metric}{{tenant=\"{dataset}\"}})");
                let series = prometheus.series(&query).into_iter();
                series
                    .map(|(labels, value)| {
                        (labels.get("service").cloned().unwrap_or_default(), value)
                    })
                    .collect()
            };
            let expected: BTreeMap<String, f64> =
                serde_json::from_value(truth["spans_per_service"].clone()).unwrap();
            findings.equal("calls by service", expected, by_service(CALLS));
            let failed =
                format!("sum({CALLS}{{tenant=\"{dataset}\", status_code=\"STATUS_CODE_ERROR\"}})");
            findings.equal(
                "failed spans",
                truth["error_spans"].as_f64().unwrap(),
                prometheus.number(&failed).unwrap_or_default(),
            );

            // A native histogram with factor 1.1 has 8 buckets for every doubling.
            let width = f64::exp2(1.0 / 8.0) * 1.000_001;
            for (quantile, key) in [("0.5", "p50"), ("0.9", "p90"), ("0.99", "p99")] {
                let query = format!(
                    "histogram_quantile({quantile}, sum by (service) (traces_spanmetrics_latency{{tenant=\"{dataset}\"}}))"
                );
                for (labels, found) in prometheus.series(&query) {
                    let service = labels.get("service").cloned().unwrap_or_default();
                    let durations = &truth["duration_ns_per_service"][&service];
                    let exact = durations[key].as_f64().unwrap() / 1e9;
                    findings.holds(
                        &format!("{key} of {service}"),
                        found <= exact * width + 1e-9 && found * width >= exact,
                        || format!("{found} s is more than a bucket away from {exact} s"),
                    );
                }
            }

            let edges = check_edges(&mut findings, &prometheus, dataset, &truth);
            findings.equal("there are edges", dataset == "deathstar", edges > 1);
        }
        findings.finish();
    }

    #[test]
    fn exemplars_lead_to_traces_that_exist() {
        let prometheus = tools::required(Prometheus::start());
        let server = Server::start(settings(json!([{ "url": prometheus.write_url() }]), json!({})));
        load(server.client(), &prometheus, "nodedb");
        let exemplars = prometheus.exemplars("traces_spanmetrics_latency_bucket");
        assert!(!exemplars.is_empty());
        for (labels, exemplar) in exemplars {
            let id = exemplar["labels"]["traceID"].as_str().expect("the label names the trace");
            let trace =
                wait(server.client().trace("nodedb", otlp::trace_id(&format!("{id:0>32}"))));
            let spans = trace.expect("the trace exists");
            let seconds: f64 = exemplar["value"].as_str().unwrap().parse().unwrap();
            let is_there =
                spans.iter().flat_map(|it| &it.scope_spans).flat_map(|it| &it.spans).any(|span| {
                    span.name == labels["span_name"]
                        && is_near(
                            seconds,
                            span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano)
                                as f64
                                / 1e9,
                        )
                });
            assert!(is_there, "{labels:?} {exemplar}");
        }
    }

    /// The queries of Grafana's data source for the service graph and the table below it, over a range
    /// of five minutes.
    #[test]
    fn grafanas_service_graph_and_its_table_are_right() {
        let prometheus = tools::required(Prometheus::start());
        let server = Server::start(settings(json!([{ "url": prometheus.write_url() }]), json!({})));
        // The shop calls two services. Each entry has the number of calls, and how many of them fail. A
        // call takes 100 ms. All spans are in one request, so that all series begin at the same time.
        let mut request = ExportTraceServiceRequest::default();
        let mut id = 0;
        for (service, count, failed) in [("cart", 40, 10), ("pay", 20, 0)] {
            let (mut sent, mut received) = (Vec::new(), Vec::new());
            for number in 0..count {
                id += 2;
                let (trace, start) = (u128::from(id).to_be_bytes(), now().as_nanos() as u64);
                let code = if number < failed { 2 } else { 0 };
                let status = Some(Status { code, ..Status::default() });
                let span = |id, parent, kind, name| Span {
                    kind,
                    status: status.clone(),
                    ..otlp::span(trace, id, parent, name, start, 100_000_000)
                };
                sent.push(span(id, 0, 3, "call"));
                received.push(span(id + 1, id, 2, &format!("/{service}")));
            }
            request.resource_spans.extend(otlp::request("shop", sent).resource_spans);
            request.resource_spans.extend(otlp::request(service, received).resource_spans);
        }
        wait(server.client().send(Transport::Grpc, Compression::None, "a", &request)).unwrap();
        until("five samples", PATIENCE, || {
            let samples = "min(count_over_time(traces_service_graph_request_total[5m]))";
            prometheus.number(samples).is_some_and(|samples| samples >= 5.0)
        });

        // `rate` extends the counts of each series to the whole range. The factor is the same for all
        // series, because their samples have the same times. It follows from the 60 calls of both
        // services.
        let time = now().as_secs_f64();
        let at = |query: &str| -> BTreeMap<String, f64> {
            let by = |(labels, value): (Labels, f64)| {
                (labels.into_values().collect::<Vec<_>>().join(" "), value)
            };
            prometheus.series_at(query, time).into_iter().map(by).collect()
        };
        let calls = at("sum(rate(traces_service_graph_request_total{}[300s]))")[""];
        let factor = calls * 300.0 / 60.0;
        assert!((0.99..2.5).contains(&factor), "{calls} calls per second");
        let check = |query: &str, expected: &[(&str, f64)]| {
            let found = at(query);
            let names: Vec<&str> = found.keys().map(String::as_str).collect();
            assert_eq!(
                names,
                expected.iter().map(|(name, _)| *name).collect::<Vec<_>>(),
                "{query}"
            );
            for (name, expected) in expected {
                let count = found[*name] * 300.0 / factor;
                assert!(
                    (count - expected).abs() < 1e-6,
                    "{query}, {name}: {count}, not {expected}"
                );
            }
        };
        let of_edges = |metric| format!("sum by (client, server) (rate({metric}{{}}[300s]))");
        check(
            &of_edges("traces_service_graph_request_total"),
            &[("shop cart", 40.0), ("shop pay", 20.0)],
        );
        check(&of_edges("traces_service_graph_request_failed_total"), &[("shop cart", 10.0)]);
        // The sum of the durations in seconds: 40 and 20 calls of 100 ms each. Grafana computes the
        // average response time from it.
        check(
            &of_edges("traces_service_graph_request_server_seconds_sum"),
            &[("shop cart", 4.0), ("shop pay", 2.0)],
        );
        let edges =
            at("group by (client, connection_type, server) (traces_service_graph_request_total{})");
        assert_eq!(edges.into_keys().collect::<Vec<_>>(), ["shop cart", "shop pay"]);

        let servers = "span_kind=\"SPAN_KIND_SERVER\"";
        let by_name = |filter: &str| {
            format!(
                "topk(5, sum(rate(traces_spanmetrics_calls_total{{{filter}}}[300s])) by (span_name))"
            )
        };
        check(&by_name(servers), &[("/cart", 40.0), ("/pay", 20.0)]);
        let failed =
            format!("status_code=\"STATUS_CODE_ERROR\",span_name=~\"/cart|/pay\",{servers}");
        check(&by_name(&failed), &[("/cart", 10.0)]);
        // A call of 100 ms is in the bucket from 64 to 128 ms of the first metric, and in the bucket up
        // to 100 ms of the second one.
        for (metric, filter, bucket) in [
            ("traces_spanmetrics_latency_bucket", servers, 0.064..=0.128),
            ("traces_service_graph_request_server_seconds_bucket", "server=\"cart\"", 0.0..=0.1),
        ] {
            let query =
                format!("histogram_quantile(.9, sum(rate({metric}{{{filter}}}[300s])) by (le))");
            let found = at(&query)[""];
            assert!(bucket.contains(&found), "{query}: {found}");
        }
    }

    /// Both processes are killed while spans arrive. Every span is counted once, and the counter goes
    /// back only to zero, which Prometheus takes for a restart.
    #[test]
    fn killed_processes_count_nothing_twice() {
        let mut prometheus = tools::required(Prometheus::start());
        let mut server =
            Server::start(settings(json!([{ "url": prometheus.write_url() }]), json!({})));
        let query = format!("sum({CALLS}{{service=\"shop\"}})");
        send(&server, 1..6);
        until("5 calls", PATIENCE, || prometheus.number(&query) == Some(5.0));

        prometheus.kill();
        send(&server, 6..9);
        // The values wait on the disk until both receivers are back.
        let queue = server.wal().parent().unwrap().join("skein-data/generator/remote-write/a");
        until("samples on the disk", PATIENCE, || has_file(&queue));
        until("a value of all 8 calls", PATIENCE, || {
            let text = wait(server.client().get("a", "/metrics-generator/metrics", &[])).text();
            text.lines().any(|line| line.starts_with(CALLS) && line.ends_with(" 8"))
        });
        let before = count_files(&queue);
        until("another collection", PATIENCE, || count_files(&queue) > before);
        server.kill();
        prometheus.restart();
        server.restart();
        until("8 calls, though no span came since the start", PATIENCE, || {
            prometheus.raw(CALLS).contains(&8.0)
        });

        send(&server, 9..20);
        until("11 calls of the new process", PATIENCE, || prometheus.number(&query) == Some(11.0));
        let values = prometheus.raw(CALLS);
        let steps = values.windows(2).map(|pair| (pair[0], pair[1]));
        let mut total = values[0];
        for (before, after) in steps {
            assert!(after >= before || after == 0.0, "goes back, but not to zero: {values:?}");
            total += if after >= before { after - before } else { after };
        }
        assert_eq!((values[0], total), (0.0, 19.0), "{values:?}");
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    /// Each ingester counts the spans that it keeps. Their sum is right, also after one has died and
    /// another one has taken over its spans.
    #[test]
    fn a_cluster_counts_every_span_once() {
        let prometheus = tools::required(Prometheus::start());
        let mut settings = settings(json!([{ "url": prometheus.write_url() }]), json!({}));
        merge(&mut settings, json!({ "multitenancy_enabled": true }));
        let settings = settings.to_string();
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
        let client = cluster.client();
        let silent = call("shop", "silent", 1);
        wait(post_without_metrics(&client, &silent));
        load(&client, &prometheus, "deathstar");
        let mut findings = Findings::new();
        let edges = check_edges(&mut findings, &prometheus, "deathstar", &truth("deathstar"));
        findings.holds("edges", edges > 1, || format!("{edges} edges"));
        findings.finish();
        assert_eq!(prometheus.number(&format!("sum({CALLS}{{service=\"shop\"}})")), None);

        cluster.kill("ingester-1");
        until("the other ingester to serve its spans", PATIENCE, || {
            wait(client.search("deathstar", "{ }", (0, 2_000_000_000), 1)).status == 200
        });
        load(&client, &prometheus, "nodedb");
        let spans = truth("deathstar")["spans"].as_f64();
        assert_eq!(prometheus.number(&format!("sum({CALLS}{{tenant=\"deathstar\"}})")), spans);
    }
}
