//! Processes with new settings replace old ones without stopping ingestion.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    operations::tls::Authority,
    storage::stores::spans::{spans, try_send},
    support::{
        fleet::{Fleet, Link},
        harness::{PATIENCE, TIMER_SPEEDUP, merge, until, wait},
    },
};

fn settings(dir: &TempDir) -> Value {
    json!({
        "cluster": { "timer_speedup": TIMER_SPEEDUP },
        "ingester": { "log": { "linger": "1ms" } },
        "storage": { "trace": { "backend": "local", "local": { "path": dir.path().join("blocks") } } },
    })
}

#[test]
fn a_distributor_is_not_ready_before_it_has_reached_an_ingester() {
    let dir = TempDir::new().unwrap();
    let mut fleet = Fleet::new(dir.path(), settings(&dir));
    let ingester = fleet.add("ingester", "ingester".into());
    until("the ingester", PATIENCE, || fleet.is_ready());
    // Gossip still announces the ingester, and probes fail only after their timeout.
    fleet.members[ingester].link.send_replace(Link::Silent);
    let distributor = fleet.add("distributor", "distributor".into());
    until("failed probes", PATIENCE, || {
        assert!(!fleet.members[distributor].is_ready());
        fleet.log("distributor").contains("a peer is unreachable")
    });
    fleet.members[ingester].link.send_replace(Link::Whole);
    until("the distributor", PATIENCE, || fleet.is_ready());
    wait(try_send(&fleet.members[distributor].client, "t", spans([0]))).unwrap();
}

/// The distributor is one step ahead of the ingester or behind it, as during each rollout.
#[test]
fn adjacent_steps_towards_tls_work_together() {
    let (dir, authority) = (TempDir::new().unwrap(), Authority::new());
    authority.write_for(&["skein".to_owned(), "127.0.0.1".to_owned()], dir.path());
    let file = |name: &str| dir.path().join(name);
    let tls = json!({ "cert_file": file("server.crt"), "key_file": file("server.key") });
    let client_tls =
        json!({ "tls_enabled": true, "tls_ca_path": file("ca.crt"), "tls_server_name": "skein" });
    let step = |step: usize| {
        let changes = [
            json!({ "server": { "grpc_tls_config": tls, "tls_allow_plaintext": true } }),
            json!({ "cluster": { "client_tls": client_tls } }),
            json!({ "server": { "tls_allow_plaintext": false } }),
        ];
        let mut settings = json!({});
        changes.into_iter().take(step).for_each(|change| merge(&mut settings, change));
        settings
    };
    // Each cluster has the step of its ingester, and those of its distributors.
    let steps: [(usize, &[usize]); 4] = [(0, &[1]), (1, &[0, 2]), (2, &[3]), (3, &[2])];
    let clusters = steps.map(|(of_ingester, of_distributors)| {
        let own = TempDir::new().unwrap();
        let mut fleet = Fleet::new(own.path(), settings(&own));
        fleet.add_with("ingester", "ingester".into(), step(of_ingester), None);
        for &number in of_distributors {
            let mut settings = step(number);
            if matches!(number, 1 | 2) {
                let receivers = json!({ "otlp": { "protocols": { "http": { "tls": tls } } } });
                merge(&mut settings, json!({ "distributor": { "receivers": receivers } }));
            }
            fleet.add_with("distributor", format!("step-{number}"), settings, None);
        }
        (fleet, own)
    });
    for (fleet, _) in &clusters {
        until("the processes", PATIENCE, || fleet.is_ready());
        for client in fleet.clients("distributor") {
            wait(try_send(&client, "t", spans([0]))).unwrap();
        }
    }
    // The receiver that has just served a plaintext exporter also speaks TLS.
    let receiver = clusters[0].0.members[1].client.addresses.otlp_http;
    let request = authority.client(false).post(format!("https://{receiver}/v1/traces"));
    let request = request.header("Content-Type", "application/json").body("{}");
    assert_eq!(wait(async { request.send().await }).unwrap().status(), 200);
}
