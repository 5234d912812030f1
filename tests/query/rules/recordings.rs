//! Replays the incident rule over faults that real instrumentation has recorded. A rule waits longer
//! than SDKs do, so its windows are complete. `tests/data/incidents/README.md` describes the cases.

use prost::Message;
use serde_json::{Value, json};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_testkit::effort::sample_or_all;

use super::{
    Rules, group,
    replay::{alerts, replay},
    seconds,
};
use crate::support::{
    harness::{Compression, Server, tests_dir, wait},
    otlp::Messages,
};

/// The default of `ruler.query_offset`.
pub const OFFSET_SECONDS: u64 = 30;

/// Returns whether labels name an origin, which is written as `type:part of the name`.
pub fn names(labels: &Value, origin: &str) -> bool {
    let label = |name: &str| labels[name].as_str().unwrap_or_default();
    match origin.split_once(':').unwrap() {
        ("service", name) => {
            label("service") == name
                && !["database", "host", "node", "zone"].contains(&label("origin_type"))
        }
        (kind, name) => label("origin_type") == kind && label("origin_name").contains(name),
    }
}

#[test]
fn a_recorded_fault_is_one_alert_at_its_origin_and_a_harmless_change_is_none() {
    let folder = tests_dir().join("data/incidents/live");
    let cases: Vec<Value> =
        serde_json::from_slice(&std::fs::read(folder.join("cases.json")).unwrap()).unwrap();
    let (server, rules) = (Server::start(json!({})), Rules::new());
    let client = server.client();
    let file = group(sample_or_all("30s", "10s"), &["alert: Incident, changes: {}"]);
    let path = rules.write("a.yaml", &file);
    let mut wrong = Vec::new();
    for case in cases.iter().take(sample_or_all(3, usize::MAX)) {
        let name = case["name"].as_str().unwrap();
        for part in ["healthy", name] {
            let messages = Messages::of_file(&folder.join(format!("{part}.otlp.zst")));
            let messages: Vec<Vec<u8>> = messages.map(|it| it.to_vec()).collect();
            // Concatenated requests decode as one.
            for batch in messages.chunks(50) {
                let request = ExportTraceServiceRequest::decode(batch.concat().as_slice()).unwrap();
                wait(client.export(Compression::None, name, request)).unwrap();
            }
        }
        let time = |key: &str| case[key].as_u64().unwrap() + OFFSET_SECONDS;
        let report = replay(client, name, &path, (time("change"), time("end")), "json");
        let is_right = match (&alerts(&report)[..], case["origin"].as_array()) {
            ([], None) => true,
            ([alert], Some(origins)) => {
                seconds(&alert["endsAt"]) == 0
                    && origins.iter().any(|it| names(&alert["labels"], it.as_str().unwrap()))
            }
            _ => false,
        };
        if !is_right {
            wrong.push(format!("{name}: {report}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
