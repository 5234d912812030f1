//! The ingesters of a tenant in a cluster of real processes: a quiet tenant has one, a busy tenant
//! gets more, and all distributors choose the same.

use std::{fs, ops::Range};

use serde_json::json;
use tempfile::TempDir;

use crate::support::{
    fleet::Fleet,
    harness::{self, Client, Compression, PATIENCE, Transport, until, wait},
    otlp,
};

/// Three ingesters and two distributors, which choose the sizes of shards themselves.
struct Cluster {
    fleet: Fleet,
    dir: TempDir,
}

impl Cluster {
    fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let settings = json!({
            "multitenancy_enabled": true,
            "storage": { "trace": { "backend": "local", "local": { "path": dir.path().join("blocks") } } },
            // With a long linger, a slow ingester gets time before a stand-in takes its spans.
            "ingester": { "max_block_duration": "24h", "log": { "linger": "500ms" } },
            "cluster": { "timer_speedup": harness::TIMER_SPEEDUP },
            "overrides": { "defaults": { "ingestion": { "tenant_shard_size": 0 } } },
        });
        let mut fleet = Fleet::new(dir.path(), settings);
        for (target, count) in [("ingester", 3), ("distributor", 2)] {
            for number in 0..count {
                fleet.add_with(target, format!("{target}-{number}"), json!({}), None);
            }
        }
        until("the processes", PATIENCE, || fleet.is_ready());
        // A distributor is ready as soon as it knows one ingester.
        for client in fleet.clients("distributor") {
            until("the distributors to know all others", PATIENCE, || {
                active(&client, "/ingester/ring") == 3 && active(&client, "/distributor/ring") == 2
            });
        }
        Self { fleet, dir }
    }

    /// Sends one span for each of the traces.
    fn send(&self, distributor: usize, tenant: &str, traces: Range<u128>) {
        let span = |trace: u128| {
            // Ids that differ only in their last bits would have the same owner.
            let id = (trace + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
            otlp::span(id.to_be_bytes(), 1, 0, "work", 1_700_000_000_000_000_000, 5)
        };
        let request = otlp::request("shop", traces.map(span).collect());
        let client = &self.fleet.clients("distributor")[distributor];
        wait(client.send(Transport::HttpProtobuf, Compression::None, tenant, &request)).unwrap();
    }

    fn flush(&self) {
        self.fleet.clients("ingester").iter().for_each(Client::flush);
    }

    fn blocks(&self, tenant: &str) -> usize {
        let folders = fs::read_dir(self.dir.path().join("blocks").join(tenant)).unwrap();
        folders.filter(|it| it.as_ref().unwrap().path().join("meta.json").exists()).count()
    }
}

/// Returns the number of active members on the page of a ring.
fn active(client: &Client, ring: &str) -> usize {
    let json = [("Accept", "application/json")];
    let page = wait(client.request("GET", ring, &[], &json, Vec::new())).json();
    page["shards"].as_array().into_iter().flatten().filter(|it| it["state"] == "ACTIVE").count()
}

#[test]
fn twenty_quiet_tenants_on_three_ingesters_write_twenty_blocks() {
    let cluster = Cluster::start();
    let tenants: Vec<String> = (0..20).map(|number| format!("t{number}")).collect();
    std::thread::scope(|scope| {
        let cluster = &cluster;
        for tenant in &tenants {
            scope.spawn(move || cluster.send(0, tenant, 0..100));
            scope.spawn(move || cluster.send(1, tenant, 100..200));
        }
    });
    cluster.flush();
    assert_eq!(tenants.iter().map(|tenant| cluster.blocks(tenant)).collect::<Vec<_>>(), [1; 20]);
    for ingester in cluster.fleet.clients("ingester") {
        let blocks = ingester.metric("tempo_ingester_blocks_flushed_total");
        assert!(blocks.is_some_and(|blocks| blocks > 0.0), "an ingester has no tenant");
    }
}

#[test]
fn a_busy_tenant_gets_more_ingesters_from_all_distributors() {
    let cluster = Cluster::start();
    // With two distributors this counts as 320,000 spans. Two ingesters take 300,000 in 30 s.
    for request in 0..4 {
        cluster.send(0, "t", request * 40_000..(request + 1) * 40_000);
    }
    // The other distributor learns the size from the answer.
    cluster.send(1, "t", 200_000..200_001);
    cluster.flush();
    let before = cluster.blocks("t");
    cluster.send(1, "t", 300_000..300_100);
    cluster.flush();
    assert_eq!(cluster.blocks("t") - before, 3);
}
