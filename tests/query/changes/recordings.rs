//! Recorded faults with known origins, through the server. `SKEIN_INCIDENTS` names a folder with the
//! recordings and their `cases.json`, in the form of `tests/data/incidents/`.

use std::{collections::BTreeMap, path::PathBuf, time::Instant};

use prost::Message;
use serde_json::{Value, json};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;

use super::{ask, list, send};
use crate::support::{
    harness::{Server, tests_dir},
    otlp::Messages,
};

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn recorded_faults_are_named_first_and_quiet_recordings_stay_quiet() {
        let folder = std::env::var_os("SKEIN_INCIDENTS")
            .map_or_else(|| tests_dir().join("data/incidents"), PathBuf::from);
        let cases: Value =
            serde_json::from_slice(&std::fs::read(folder.join("cases.json")).unwrap()).unwrap();
        let server = Server::start(json!({}));
        let client = server.client();
        // The number of cases that were named first, and of all cases, by the kind of fault.
        let (mut by_kind, mut false_alarms) = (BTreeMap::<&str, (usize, usize)>::new(), 0);
        for case in list(&cases) {
            let file = case["file"].as_str().unwrap();
            let tenant = file.trim_end_matches(".otlp.zst");
            let messages = Messages::of_file(&folder.join(file));
            send(client, tenant, messages.map(|it| ExportTraceServiceRequest::decode(it).unwrap()));
            let window = (case["start"].as_u64().unwrap(), case["end"].as_u64().unwrap());
            let live = ask(client, tenant, "/api/changes", window, &[]);
            client.run_indexing();
            let began = Instant::now();
            let answer = ask(client, tenant, "/api/changes", window, &[]);
            let (time, incidents) = (began.elapsed(), list(&answer["incidents"]));
            assert_eq!(answer, live, "{tenant}");
            match list(&case["faults"]) {
                [] => false_alarms += incidents.len(),
                [fault] => {
                    let counts = by_kind.entry(fault["kind"].as_str().unwrap()).or_default();
                    let first = incidents.first().map(|incident| &incident["origin"]["service"]);
                    *counts =
                        (counts.0 + usize::from(first == Some(&fault["service"])), counts.1 + 1);
                }
                _ => {}
            }
            let fault = |it: &Value| format!("{} {}", it["kind"], it["service"]).replace('"', "");
            let faults: Vec<String> = list(&case["faults"]).iter().map(fault).collect();
            let ids: Vec<&str> = incidents.iter().map(|it| it["id"].as_str().unwrap()).collect();
            println!("{tenant}: {} spans in {time:.0?}: {faults:?} -> {ids:?}", answer["spans"]);
        }
        println!("named first, of all: {by_kind:?}; incidents without a fault: {false_alarms}");
        by_kind.retain(|kind, _| kind.starts_with("cpu") || kind.starts_with("network"));
        let (named, all) = by_kind.values().fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        assert!(all > 0 && named * 10 >= all * 8 && false_alarms <= 2, "{named} of {all}");
    }
}
