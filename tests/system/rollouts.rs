//! Processes with new settings replace old ones without stopping ingestion.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    storage::stores::spans::{spans, try_send},
    support::{
        fleet::{Fleet, Link},
        harness::{PATIENCE, TIMER_SPEEDUP, until, wait},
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
