//! A cluster answers exactly, and only with members that share its store.

use std::{net::UdpSocket, path::Path, process::Command};

use serde_json::{Value, json};
use skein_bucket::s3::{Bucket, Rules};
use skein_proto::tempo::{NextJobRequest, backend_scheduler_client::BackendSchedulerClient};
use tempfile::TempDir;

use crate::{
    storage::stores::{
        spans::{WINDOW, ask, count, on_bucket, send, spans, try_send},
        start_bucket,
    },
    support::{
        fleet::{Fleet, Member, other_binary},
        harness::{Client, PATIENCE, binary, until, wait},
        ports::free_port,
        tools,
    },
};

const SECRET: &str = "@cluster/secret";

/// Returns a fleet without processes. No poll finds new blocks during a test.
fn empty_fleet() -> (TempDir, Bucket, Fleet) {
    let (dir, bucket) = (TempDir::new().unwrap(), start_bucket(Rules::default()));
    let settings = json!({
        "ingester": { "log": { "linger": "1ms" } }, "storage": { "trace": { "blocklist_poll": "1h" } },
    });
    let fleet = Fleet::new(dir.path(), on_bucket(&bucket, settings));
    (dir, bucket, fleet)
}

/// Returns the names of the members that a process knows.
fn members(client: &Client) -> Vec<Value> {
    let json = [("Accept", "application/json")];
    let page = wait(client.request("GET", "/memberlist", &[], &json, Vec::new())).json();
    page["SortedMembers"].as_array().unwrap().iter().map(|it| it["Name"].clone()).collect()
}

/// Checks that each kind of query finds the first `expected` of the numbered spans.
fn assert_exact(client: &Client, expected: usize) {
    assert_eq!(count(client, "t"), expected);
    let search = [WINDOW[0], WINDOW[1], ("q", "{ name = `work` }"), ("limit", "2000")];
    assert_eq!(
        ask(client, "t", "/api/search", &search)["traces"].as_array().unwrap().len(),
        expected
    );
    let statement = "SELECT name || '!' AS name, count(*) AS spans, count(DISTINCT trace_id) AS traces FROM spans GROUP BY 1";
    let rows = ask(client, "t", "/api/sql", &[("query", statement)]);
    assert_eq!(rows, json!([{ "name": "work!", "spans": expected, "traces": expected }]));
    let values = ask(client, "t", "/api/search/tag/name/values", &WINDOW);
    assert_eq!(values["tagValues"], json!(["work"]));
    for trace in [1, expected] {
        ask(client, "t", &format!("/api/traces/{trace:x}"), &[]);
    }
}

/// Returns the version of a binary, with its commit if it knows it.
fn version_in_gossip(binary: &Path) -> String {
    let printed = tools::run_with_input(Command::new(binary).arg("-version"), b"");
    let version = printed.trim().trim_start_matches("skein, version ");
    version.replace(" (revision: unknown)", "").replace(" (revision: ", "+").replace(')', "")
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn three_hundred_new_blocks_count_before_the_next_poll() {
        let (_dir, _bucket, mut fleet) = empty_fleet();
        let [write, read] = ["write", "read"].map(|target| fleet.add(target, target.into()));
        until("the processes", PATIENCE, || fleet.is_ready());
        for number in 0..300 {
            send(&fleet.members[write].client, "t", [number]);
            fleet.members[write].client.flush();
        }
        assert_exact(&fleet.members[read].client, 300);
        fleet.members[write].stop();
        assert_exact(&fleet.members[read].client, 300);
    }

    #[test]
    fn processes_with_another_store_get_no_spans_plans_or_merges() {
        let (_dir, bucket, mut fleet) = empty_fleet();
        let ours = ["backend", "read", "write"];
        let [backend, read, write] = ours.map(|target| fleet.add(target, target.into()));
        until("the secret", PATIENCE, || bucket.object(SECRET).is_some());
        bucket.set_object(&format!("copy/{SECRET}"), bucket.object(SECRET));
        // The first has the name of one of ours, and the second has a copy of our bucket.
        let strangers = [
            ("ingester", "write", "other"),
            ("ingester", "copied", "copy"),
            ("querier", "reading", "other"),
            ("backend-worker", "merging", "other"),
            ("distributor", "sending", "third"),
        ]
        .map(|(target, name, prefix)| {
            let settings = json!({
                "storage": { "trace": { "s3": { "prefix": prefix } } }, "memberlist": { "node_name": name },
            });
            fleet.add_with(target, format!("stranger-{name}"), settings, None)
        });
        // The distributor finds no ingester, so it does not become ready.
        let (distributor, others) = fleet.members.split_last().unwrap();
        until("the processes", PATIENCE, || others.iter().all(|member| member.is_ready()));
        for (name, at) in ours.into_iter().zip([backend, read, write]) {
            for stranger in strangers {
                let address = fleet.members[stranger].address();
                let warns = |line: &str| {
                    line.contains("member uses a different object store") && line.contains(&address)
                };
                until("a warning", PATIENCE, || fleet.log(name).lines().any(warns));
            }
            until("our members alone", PATIENCE, || members(&fleet.members[at].client) == ours);
        }
        assert!(wait(try_send(&distributor.client, "t", spans([5000]))).unwrap_err().retryable);
        for first in (0..1000).step_by(100) {
            fleet.members[write].client.flush();
            send(&fleet.members[write].client, "t", first..first + 100);
        }
        assert_exact(&fleet.members[read].client, 1000);
        let refusal = wait(async {
            let scheduler = BackendSchedulerClient::connect(fleet.members[backend].address()).await;
            scheduler
                .unwrap()
                .next(NextJobRequest { worker_id: "merging".into(), ..Default::default() })
                .await
                .unwrap_err()
        });
        assert!(refusal.message().contains("receives no compaction jobs"), "{refusal}");
    }

    #[test]
    fn a_deleted_secret_does_not_split_the_cluster() {
        let (_dir, bucket, mut fleet) = empty_fleet();
        for name in ["a", "b"] {
            bucket.set_object(SECRET, None);
            fleet.add("querier", name.into());
            until("the process", PATIENCE, || fleet.is_ready());
        }
        for client in fleet.clients("querier") {
            until("both members", PATIENCE, || members(&client) == ["a", "b"]);
        }
    }

    #[test]
    fn members_meet_over_ipv6_without_an_address_to_bind() {
        UdpSocket::bind("[::1]:0").expect("this test needs IPv6");
        let (_dir, _bucket, mut fleet) = empty_fleet();
        let ports = [free_port(), free_port()];
        for (target, port) in ["write", "read"].into_iter().zip(ports) {
            let memberlist = json!({
                "bind_addr": null, "bind_port": port, "advertise_addr": "::1",
                "join_members": ports.map(|port| format!("[::1]:{port}")),
            });
            let settings =
                json!({ "memberlist": memberlist, "cluster": { "listen_address": "::1" } });
            fleet.add_with(target, target.into(), settings, None);
        }
        until("the processes", PATIENCE, || fleet.is_ready());
        until("both members", PATIENCE, || members(&fleet.members[1].client).len() == 2);
        send(&fleet.members[0].client, "t", 0..10);
        assert_exact(&fleet.members[1].client, 10);
    }

    /// Gossip prefers one of two members with the same name. Either may be the one that stops.
    #[test]
    fn a_replica_takes_spans_while_another_with_its_name_stops() {
        let (_dir, _bucket, mut fleet) = empty_fleet();
        let read = fleet.add_with("read", "read".into(), json!({}), None);
        let [first, second, third] = [1, 2, 3].map(|number| {
            let settings = json!({ "memberlist": { "node_name": "host" } });
            fleet.add_with("write", format!("write-{number}"), settings, None)
        });
        until("the processes", PATIENCE, || fleet.is_ready());
        let has_all = |member: &Member| members(&member.client) == ["host", "host", "host", "read"];
        until("all members", PATIENCE, || fleet.members.iter().all(has_all));
        let (client, mut sent) = (fleet.members[second].client.clone(), 0);
        for stopped in [third, first] {
            let member = &mut fleet.members[stopped];
            std::thread::scope(|threads| {
                let (stopping, mut is_last) = (threads.spawn(|| member.stop()), false);
                while !is_last {
                    is_last = stopping.is_finished();
                    wait(try_send(&client, "t", spans([sent]))).unwrap();
                    sent += 1;
                }
            });
        }
        assert_eq!(count(&fleet.members[read].client, "t"), sent);
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    /// Checks that each kind of query finds all `sent` spans, or says that it cannot answer.
    fn assert_exact_or_unavailable(client: &Client, sent: usize) {
        let answer = |path: &str, params: &[(&str, &str)]| {
            let reply = wait(client.get("t", path, params));
            assert!(matches!(reply.status, 200 | 503), "{path}: {}", reply.text());
            (reply.status == 200).then(|| reply.json())
        };
        let search = [WINDOW[0], WINDOW[1], ("q", "{ }"), ("limit", "2000")];
        if let Some(found) = answer("/api/search", &search) {
            assert_eq!(found["traces"].as_array().unwrap().len(), sent);
        }
        let counting = [WINDOW[0], WINDOW[1], ("q", "{ } | count_over_time()")];
        if let Some(found) = answer("/api/metrics/query", &counting) {
            assert_eq!(found["series"][0]["value"].as_f64(), Some(sent as f64));
        }
        if let Some(rows) = answer("/api/sql", &[("query", "SELECT count(*) AS spans FROM spans")])
        {
            assert_eq!(rows, json!([{ "spans": sent }]));
        }
        answer(&format!("/api/traces/{sent:x}"), &[]);
    }

    /// The query-frontends go first and last, so each version asks ingesters of the other one.
    #[test]
    fn a_rolling_upgrade_loses_no_span_and_gives_no_wrong_answer() {
        let released = other_binary().expect("SKEIN_OTHER_BINARY is set");
        let (_dir, _bucket, mut fleet) = empty_fleet();
        let targets = ["query-frontend", "write", "backend", "querier", "write", "query-frontend"];
        for (at, target) in targets.into_iter().enumerate() {
            let settings = json!({ "cluster": { "live_wait": "1s" } });
            fleet.add_with(target, format!("{target}-{at}"), settings, Some(released.clone()));
        }
        let mut sent = 0;
        let mut send_and_ask = |fleet: &Fleet| {
            until("the processes", PATIENCE, || fleet.is_ready());
            for at in fleet.running("write") {
                send(&fleet.members[at].client, "t", sent..sent + 20);
                sent += 20;
            }
            for at in fleet.running("query-frontend") {
                assert_exact_or_unavailable(&fleet.members[at].client, sent);
            }
            sent
        };
        let before = send_and_ask(&fleet);
        assert_exact(&fleet.members[0].client, before);

        for at in 0..targets.len() {
            // The new version takes over the WAL of the second writer.
            if at == 4 {
                fleet.members[at].kill()
            } else {
                fleet.members[at].stop()
            }
            send_and_ask(&fleet);
            fleet.members[at].other_binary = None;
            fleet.start(at);
            send_and_ask(&fleet);
            if at == 1 {
                assert_versions_are_visible(&fleet, &released);
            }
        }

        let all = send_and_ask(&fleet);
        let frontends = fleet.clients("query-frontend");
        frontends.iter().for_each(|client| assert_exact(client, all));
        fleet.clients("write").iter().for_each(Client::flush);
        fleet.clients("backend")[0].run_indexing();
        frontends.iter().for_each(|client| assert_exact(client, all));
    }

    /// Checks that the query-frontends of a cluster with ingesters of both versions tell an operator so.
    fn assert_versions_are_visible(fleet: &Fleet, released: &Path) {
        let versions = [version_in_gossip(released), version_in_gossip(binary())];
        let mut probes = 0_u32..;
        for client in fleet.clients("query-frontend") {
            until("both versions", PATIENCE, || {
                let page = wait(client.get("", "/memberlist", &[])).text();
                versions.iter().all(|version| page.contains(version))
            });
            until("a query that names the upgrade", PATIENCE, || {
                // A small tenant has only one ingester, and a query asks no other. So new tenants are tried
                // until one has the ingester of the other version.
                let tenant = format!("probe-{}", probes.next().unwrap());
                send(&fleet.clients("write")[0], &tenant, 0..20);
                let reply = wait(client.get(&tenant, "/api/traces/1", &[]));
                reply.status == 503 && reply.text().contains("different versions of Skein")
            });
        }
    }
}
