//! Secrets that arrive by any protocol reach no file, object, metric or log line.

use std::{path::Path, process::Command};

use serde_json::{Value, json};
use skein_bucket::s3::Bucket;
use skein_testkit::random::Random;

use super::planted::{self, Receivers, Secrets};
use crate::{
    ingest::client_libraries::{addresses, receive_everything},
    storage::erasure::files::{Place, places_with},
    support::{
        harness::{
            self, Client, Compression, PATIENCE, Transport, merge, nothing_is_cut, until, wait,
        },
        otlp, otlp_json,
    },
};

/// The pages of a process that have values of spans.
const PAGES: [&str; 3] = ["/metrics", "/metrics-generator/metrics", "/usage_metrics"];

/// Returns settings under which spans reach logs and metrics too.
fn settings(rules: Value) -> Value {
    let logged = json!({ "enabled": true, "include_all_attributes": true });
    let mut settings = json!({
        "multitenancy_enabled": false,
        "distributor": {
            "log_received_spans": logged,
            "log_discarded_spans": logged,
            "usage": { "cost_attribution": { "enabled": true } },
        },
        "metrics_generator": { "metrics_ingestion_time_range_slack": "876000h" },
        "overrides": { "defaults": {
            "ingestion": { "rules": rules, "log_events": { "enabled": true } },
            "cost_attribution": { "dimensions": { "user.id": "", "text.0": "" } },
            "metrics_generator": {
                "processors": ["span-metrics-count"],
                "processor": { "span_metrics": { "dimensions": ["user.id", "debug.payload"] } },
            },
        } },
    });
    merge(&mut settings, nothing_is_cut());
    settings
}

/// Sends `sent` by every protocol. With `stored`, checks what the OTLP traces have become.
fn send_everything(to: &Receivers, reader: &Client, sent: &Secrets, stored: Option<&Secrets>) {
    let transports = [Transport::Grpc, Transport::HttpProtobuf, Transport::HttpJson];
    for (transport, trace) in transports.into_iter().zip(1..) {
        wait(to.client.send(transport, Compression::None, "", &sent.request(trace))).unwrap();
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), otlp_json::encode(&sent.request(4))).unwrap();
    let url = format!("http://{}", to.client.addresses.otlp_http);
    let loaded =
        Command::new(harness::binary()).arg("load").arg(file.path()).args(["--url", &url]).output();
    assert!(loaded.as_ref().unwrap().status.success(), "{loaded:?}");
    for (stored, trace) in stored.into_iter().cycle().zip(1..=4) {
        let found = wait(reader.trace("", [trace; 16])).unwrap();
        otlp::assert_same(&format!("trace {trace}"), &stored.request(trace).resource_spans, &found);
    }
    // The first records find their span, and the others wait for one that never comes.
    to.send_logs(sent, 1);
    to.send_logs(sent, 9);
    to.send_malformed(sent);
    for trace in to.send_foreign(sent) {
        until(&format!("trace {trace}"), PATIENCE, || {
            wait(reader.trace("", [trace; 16])).is_some()
        });
    }
}

/// Returns true if the first log records of `send_everything` have become events of their span.
fn has_log_events(reader: &Client) -> bool {
    let trace = wait(reader.trace("", [1; 16])).unwrap();
    format!("{trace:?}").contains("log.body")
}

fn pages(client: &Client) -> String {
    PAGES.map(|path| wait(client.get("", path, &[])).text()).concat()
}

fn wait_for_span_metrics(clients: &[Client]) {
    until("span metrics", PATIENCE, || {
        clients.iter().any(|it| pages(it).contains("traces_spanmetrics_calls_total{"))
    });
}

fn assert_nowhere(secrets: &Secrets, dir: &Path, bucket: Option<&Bucket>, clients: &[Client]) {
    let pages: String = clients.iter().map(pages).collect();
    for needle in &secrets.needles {
        assert_eq!(places_with(needle, dir, bucket), Default::default(), "{needle}");
        assert!(!pages.contains(needle), "{needle}");
    }
}

#[test]
fn no_protocol_brings_a_secret_into_one_process() {
    let mut random = Random::new(harness::seed("no_protocol_brings_a_secret_into_one_process"));
    let (sent, stored) = Secrets::new(&mut random);
    let server = receive_everything(settings(planted::rules()));
    let clients = [server.client().clone()];
    let receivers = Receivers { client: clients[0].clone(), others: addresses(&server) };
    let dir = server.wal().parent().unwrap().to_owned();
    send_everything(&receivers, &clients[0], &sent, Some(&stored));
    assert!(has_log_events(&clients[0]));
    wait_for_span_metrics(&clients);
    assert_nowhere(&sent, &dir, None, &clients);
    server.client().run_indexing();
    assert_nowhere(&sent, &dir, None, &clients);
}

/// Shows that the search of the other tests would find a leak, and that a trial does.
#[test]
fn without_rules_the_secrets_are_found() {
    let mut random = Random::new(harness::seed("without_rules_the_secrets_are_found"));
    let (sent, _) = Secrets::new(&mut random);
    let server = receive_everything(settings(json!([])));
    let client = server.client();
    let dir = server.wal().parent().unwrap().to_owned();
    send_everything(
        &Receivers { client: client.clone(), others: addresses(&server) },
        client,
        &sent,
        None,
    );
    assert!(has_log_events(client));
    wait_for_span_metrics(std::slice::from_ref(client));
    let pages = pages(client);
    for needle in &sent.needles {
        let places = places_with(needle, &dir, None);
        assert!(
            places.contains_key(&Place::Log) && places.contains_key(&Place::Other),
            "{needle}: {places:?}"
        );
        assert!(pages.contains(needle), "{needle}");
    }
    client.run_indexing();
    let file = dir.join("rules.yaml");
    std::fs::write(&file, planted::rules().to_string()).unwrap();
    let arguments = ["intake", "try", file.to_str().unwrap(), "--all", "--format", "json"];
    let rows: Vec<Value> =
        serde_json::from_str(&super::printed(&super::skein(client, "any", &arguments), 3)).unwrap();
    for row in rows.iter().filter(|row| !row["rule"].is_null()) {
        assert!(
            row["matched_spans"].as_u64() >= Some(4) && row["examples"][0].is_object(),
            "{row}"
        );
    }
}

#[cfg(feature = "system")]
mod system {
    use std::net::SocketAddr;

    use skein_bucket::s3::Rules;

    use super::*;
    use crate::{
        ingest::otel_arrow,
        storage::stores::start_bucket,
        support::{fleet::Fleet, ports::free_port, tools},
    };

    #[test]
    fn no_protocol_brings_a_secret_into_a_cluster() {
        let mut random = Random::new(harness::seed("no_protocol_brings_a_secret_into_a_cluster"));
        let (sent, stored) = Secrets::new(&mut random);
        let dir = tempfile::TempDir::new().unwrap();
        let bucket = start_bucket(Rules::default());
        let mut s3 = bucket.s3();
        merge(&mut s3, json!({ "access_key": "a", "secret_key": "b" }));
        let mut all = settings(planted::rules());
        merge(
            &mut all,
            json!({
                "storage": { "trace": { "backend": "s3", "s3": s3, "blocklist_poll": "500ms" } },
                "compactor": { "compaction": { "compaction_cycle": "200ms" } },
                "cluster": { "timer_speedup": harness::TIMER_SPEEDUP },
            }),
        );
        let [grpc, zipkin, census, jaeger, http, udp] =
            [(); 6].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
        let at = |address: SocketAddr| json!({ "endpoint": address.to_string() });
        let own = json!({ "distributor": { "receivers": {
            "otlp": { "protocols": { "grpc": at(grpc) } }, "zipkin": at(zipkin), "opencensus": at(census),
            "jaeger": { "protocols": { "grpc": at(jaeger), "thrift_http": at(http), "thrift_binary": at(udp) } },
        } } });
        let mut fleet = Fleet::new(dir.path(), all);
        let first = fleet.add_with("write", "write-0".into(), own, None);
        for target in ["write", "read", "backend"] {
            fleet.add(target, format!("{target}-1"));
        }
        until("the processes", PATIENCE, || fleet.is_ready());
        let mut addresses = fleet.members[first].client.addresses;
        addresses.otlp_grpc = grpc;
        let others = [
            ("zipkin", zipkin),
            ("opencensus", census),
            ("jaeger grpc", jaeger),
            ("jaeger thrift_http", http),
            ("jaeger thrift_binary", udp),
        ];
        let others = others.map(|(name, address)| (name.to_owned(), address)).into();
        let receivers = Receivers { client: Client::new(addresses), others };
        let writers = fleet.clients("write");
        let reader = fleet.clients("read").remove(0);
        send_everything(&receivers, &reader, &sent, Some(&stored));
        let requests = otel_arrow::file_of(&[sent.request(5)]);
        otel_arrow::send(
            &tools::python(),
            &receivers.client,
            "collector",
            requests.path(),
            json!({}),
            json!({}),
        )
        .assert_ok("OTel-Arrow", 1);
        wait_for_span_metrics(&writers);
        assert_nowhere(&sent, dir.path(), Some(&bucket), &writers);

        let proof = || {
            super::super::printed(
                &super::super::skein(&reader, "any", &["intake", "try", "--all"]),
                0,
            )
        };
        assert!(proof().contains("No stored span matches. Read all 31 spans."), "{}", proof());
        writers.iter().for_each(Client::flush);
        // A span and its log records can reach different ingesters. Indexing brings them together.
        until("the log events", PATIENCE, || {
            writers[0].run_indexing();
            has_log_events(&reader)
        });
        assert_nowhere(&sent, dir.path(), Some(&bucket), &writers);
        assert!(proof().contains("No stored span matches. Read all 31 spans."), "{}", proof());
        let total =
            "SELECT sum(spans) AS spans, min(stored_bytes) > 0 AS is_stored FROM usage('name')";
        assert_eq!(
            super::super::sql(&reader, "any", total),
            [json!({ "spans": 31, "is_stored": true })]
        );
    }
}
