//! Lasting faults of one process or link: reads and writes must come back while the fault is in place.
//!
//! Each process has a host of its own, and the real timers. Clients use every replica that says that it
//! is ready. Each seed is one fault, and `SKEIN_TEST_SCALE` is the number of seeds. A scaled run needs an
//! idle machine, because it also checks that recovery takes at most [`RECOVERY_MAX`].

use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use futures::future::join_all;
use serde_json::json;
use skein_bucket::s3::{Bucket, Rules};
use skein_testkit::{effort::scaled, random::Random};
use tempfile::TempDir;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    BUCKET_LATENCY,
    bucket_link::{self, BucketLink},
};
use crate::{
    storage::stores::start_bucket,
    support::{
        fleet::Fleet,
        harness::{self, Client, Compression, PATIENCE, Transport, merge, until, wait},
        network::Network,
        otlp,
    },
};

const TARGETS: [&str; 9] = [
    "distributor",
    "distributor",
    "query-frontend",
    "query-frontend",
    "querier",
    "querier",
    "ingester",
    "ingester",
    "ingester",
];
const FIRST_WORKER: usize = 4;
const FIRST_INGESTER: usize = 6;
const TENANT: &str = "shop";
const SPANS_PER_WRITE: u64 = 6;

const RECOVERY_MAX: Duration = Duration::from_secs(15);

/// A cluster has recovered when this many rounds in a row, one per second, were good.
const GOOD_ROUNDS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// Packets of gRPC or gossip are lost on the way in or out, on all links of a process or on one.
    Links {
        grpc: bool,
        gossip: bool,
        inbound: bool,
        outbound: bool,
        only_to: Option<usize>,
        rejects: bool,
    },
    Bucket(BucketLink),
    BucketOfAll(BucketLink),
    Frozen,
    Killed,
    /// A planned restart.
    Restarted,
}

const ISOLATED: Fault = Fault::Links {
    grpc: true,
    gossip: true,
    inbound: true,
    outbound: true,
    only_to: None,
    rejects: false,
};

fn draw(seed: u64) -> (usize, Fault) {
    let mut random = Random::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let first = random.pick(&[0, 0, FIRST_INGESTER]);
    let victim = first + random.index(TARGETS.len() - first);
    let [(grpc, gossip), (inbound, outbound)] =
        [(); 2].map(|()| random.pick(&[(true, true), (true, true), (true, false), (false, true)]));
    let (other, rejects) = (FIRST_INGESTER + (victim + 1) % 3, random.one_in(3));
    let fault = match random.below(20) {
        0..7 => Fault::Links {
            grpc,
            gossip,
            inbound,
            outbound: outbound || victim < FIRST_WORKER,
            only_to: None,
            rejects,
        },
        7..10 => Fault::Links {
            grpc: true,
            gossip,
            inbound,
            outbound: true,
            only_to: Some(other),
            rejects,
        },
        10..15 => Fault::Bucket(random.pick(&[
            BucketLink::Silent,
            BucketLink::Reset,
            BucketLink::Denied,
            BucketLink::Slow,
        ])),
        15..17 => Fault::BucketOfAll(random.pick(&[BucketLink::Slow, BucketLink::Forgotten])),
        _ => {
            return (
                victim.max(FIRST_WORKER),
                random.pick(&[Fault::Frozen, Fault::Killed, Fault::Restarted]),
            );
        }
    };
    (victim, fault)
}

/// Clients that check each answer against the acknowledged spans.
struct Clients {
    all: Vec<Client>,
    start_seconds: u64,
    sent: AtomicU64,
    acknowledged: AtomicU64,
    /// The rounds that have begun and have not ended, which includes those that have panicked.
    open_rounds: AtomicU64,
}

impl Clients {
    async fn ready(&self, target: &str) -> Vec<&Client> {
        let mut ready = Vec::new();
        for (client, _) in self.all.iter().zip(TARGETS).filter(|it| it.1 == target) {
            ready.extend((client.get("", "/ready", &[]).await.status == 200).then_some(client));
        }
        ready
    }

    /// Sends spans until they are acknowledged. Returns the first failure.
    async fn write(&self, client: &Client) -> Result<(), String> {
        let first = self.sent.fetch_add(SPANS_PER_WRITE, SeqCst);
        // Ids that differ only in their last byte would all go to one ingester.
        let trace = |id: u64| {
            (u128::from(id % 97 + 1) * 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced).to_be_bytes()
        };
        let span = |id: u64| {
            otlp::span(trace(id), id, 0, "work", self.start_seconds * 1_000_000_000 + id, 1)
        };
        let (request, mut outcome) = (
            otlp::request("shop", (first + 1..=first + SPANS_PER_WRITE).map(span).collect()),
            Ok(()),
        );
        for client in [client].into_iter().chain(self.all[..2].iter().cycle()) {
            let Err(refused) =
                client.send(Transport::HttpProtobuf, Compression::None, TENANT, &request).await
            else {
                break;
            };
            assert!(refused.retryable, "{refused:?}");
            outcome = outcome.and(Err(refused.reason));
            sleep(Duration::from_millis(200)).await;
        }
        self.acknowledged.fetch_add(SPANS_PER_WRITE, SeqCst);
        outcome
    }

    async fn read(&self, client: &Client, is_sql: bool) -> Result<(), String> {
        let least = self.acknowledged.load(SeqCst);
        let [start, end] =
            [self.start_seconds - 60, self.start_seconds + 60].map(|it| it.to_string());
        let reply = if is_sql {
            client
                .get(
                    TENANT,
                    "/api/sql",
                    &[("query", "SELECT count(*) FROM spans"), ("format", "csv")],
                )
                .await
        } else {
            client
                .get(
                    TENANT,
                    "/api/metrics/query",
                    &[
                        ("q", "{ } | count() > 0 | count_over_time()"),
                        ("start", &start),
                        ("end", &end),
                    ],
                )
                .await
        };
        if matches!(reply.status, 503 | 504) {
            return Err(reply.text());
        }
        assert_eq!(reply.status, 200, "{}", reply.text());
        let found = if is_sql {
            reply.text().lines().nth(1).unwrap().parse().unwrap()
        } else {
            reply.json()["series"][0]["value"].as_f64().unwrap_or(0.0) as u64
        };
        assert!((least..=self.sent.load(SeqCst)).contains(&found), "{found} spans, not {least}");
        Ok(())
    }

    /// Writes and reads through each ready replica.
    async fn round(self: Arc<Self>, number: usize) -> Result<(), String> {
        let (writers, readers) =
            (self.ready("distributor").await, self.ready("query-frontend").await);
        if writers.is_empty() || readers.is_empty() {
            return Err("no replica is ready".into());
        }
        let writes: Vec<_> = writers.into_iter().map(|it| self.write(it)).collect();
        let reads: Vec<_> = readers
            .into_iter()
            .zip(number..)
            .map(|(it, turn)| self.read(it, turn % 3 == 0))
            .collect();
        self.open_rounds.fetch_add(1, SeqCst);
        let (writes, reads) = futures::join!(join_all(writes), join_all(reads));
        self.open_rounds.fetch_sub(1, SeqCst);
        writes.into_iter().chain(reads).collect()
    }

    /// Begins a round each second until the cluster has recovered. Returns the second from which all rounds
    /// took at most `time_max`, and the failures.
    async fn until_recovered(self: Arc<Self>, time_max: Duration) -> (u64, Vec<String>) {
        let (mut rounds, mut failures, mut first_good) =
            (std::collections::VecDeque::new(), Vec::new(), 0);
        let (mut seconds, mut judged) = (tokio::time::interval(Duration::from_secs(1)), 0);
        while judged < first_good + GOOD_ROUNDS || judged < RECOVERY_MAX.as_secs() as usize {
            assert!(judged < PATIENCE.as_secs() as usize, "no recovery: {failures:#?}");
            seconds.tick().await;
            let round = tokio::spawn(self.clone().round(judged + rounds.len()));
            rounds.push_back(tokio::spawn(timeout(time_max, round)));
            while rounds.front().is_some_and(|round| round.is_finished()) {
                judged += 1;
                match rounds.pop_front().unwrap().await.unwrap().map(Result::unwrap) {
                    Ok(Ok(())) => continue,
                    Ok(Err(failure)) => failures.push(failure),
                    Err(_) => {}
                }
                first_good = judged;
            }
        }
        (first_good as u64, failures)
    }
}

struct Cluster {
    fleet: Fleet,
    links: Vec<watch::Sender<BucketLink>>,
    clients: Arc<Clients>,
    _kept: (Bucket, TempDir),
}

impl Cluster {
    fn start() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("skein-lasting-")
            .disable_cleanup(std::env::var_os("SKEIN_TEST_KEEP").is_some())
            .tempdir()
            .unwrap();
        let (bucket, network) = (start_bucket(Rules::default()), Network::new(TARGETS.len()));
        bucket.intercept(|_| async {
            sleep(BUCKET_LATENCY).await;
            None
        });
        let (mut s3, host) = (bucket.s3(), network.own_address());
        merge(
            &mut s3,
            json!({ "access_key": "a", "secret_key": "b", "forcepathstyle": true, "region": "us-east-1" }),
        );
        let settings = json!({
            "multitenancy_enabled": true,
            "storage": { "trace": { "backend": "s3", "s3": s3 } },
            "ingester": { "max_block_duration": "20s", "flush_check_period": "2s" },
            "cluster": { "join_wait": "11s" },
        });
        let (mut fleet, mut links) = (Fleet::new(dir.path(), settings), Vec::new());
        fleet.network = Some(network);
        for (at, target) in TARGETS.into_iter().enumerate() {
            let (endpoint, link) =
                bucket_link::start(host, s3["endpoint"].as_str().unwrap().to_owned());
            fleet.add_with(
                target,
                format!("{target}-{at}"),
                json!({ "storage": { "trace": { "s3": { "endpoint": endpoint } } } }),
                None,
            );
            links.push(link);
        }
        let (all, start_seconds) = (
            fleet.members.iter().map(|it| it.client.clone()).collect(),
            std::time::UNIX_EPOCH.elapsed().unwrap().as_secs(),
        );
        let clients = Arc::new(Clients {
            all,
            start_seconds,
            sent: 0.into(),
            acknowledged: 0.into(),
            open_rounds: 0.into(),
        });
        Self { fleet, links, clients, _kept: (bucket, dir) }
    }

    /// Returns the output of `skein cluster status` on a process, unless all members are healthy.
    fn status(&self, at: usize) -> Option<String> {
        let url = format!("--url={}", self.clients.all[at].addresses.http);
        let output =
            Command::new(harness::binary()).args(["cluster", "status", &url]).output().unwrap();
        (!output.status.success()).then(|| String::from_utf8(output.stdout).unwrap())
    }

    fn wait_until_healthy(&self) {
        let active = || {
            wait(self.clients.all[0].get("", "/metrics", &[]))
                .text()
                .contains(r#"tempo_ring_members{name="ingester",state="ACTIVE"} 3"#)
        };
        until("the end of all rounds", PATIENCE, || self.clients.open_rounds.load(SeqCst) == 0);
        until("a healthy cluster", PATIENCE, || {
            std::thread::park_timeout(Duration::from_secs(1));
            self.fleet.is_ready()
                && active()
                && self.status(0).is_none()
                && wait(self.clients.clone().round(0)).is_ok()
        });
    }

    fn cause(&mut self, victim: usize, fault: Fault) {
        match fault {
            Fault::Links { grpc, gossip, inbound, outbound, only_to, rejects } => {
                let (network, action) = (
                    self.fleet.network.as_ref().unwrap(),
                    if rejects { "prohibit" } else { "blackhole" },
                );
                let others = (0..TARGETS.len())
                    .filter(|&it| it != victim && only_to.is_none_or(|only| only == it));
                for (from, to) in others
                    .flat_map(|it| {
                        [inbound.then_some((it, victim)), outbound.then_some((victim, it))]
                    })
                    .flatten()
                {
                    let tcp = format!("tcp dport {}", self.fleet.members[to].cluster_port());
                    for packets in
                        [grpc.then_some(&*tcp), gossip.then_some("udp")].into_iter().flatten()
                    {
                        network.cut(from, to, &format!("ipproto {packets} {action}"));
                    }
                }
            }
            Fault::Bucket(link) => _ = self.links[victim].send_replace(link),
            Fault::BucketOfAll(link) => self.links.iter().for_each(|it| _ = it.send_replace(link)),
            Fault::Frozen => self.fleet.members[victim].signal("-STOP"),
            Fault::Killed => self.fleet.members[victim].kill(),
            Fault::Restarted => {
                self.fleet.members[victim].stop();
                self.fleet.start(victim);
            }
        }
    }

    /// Waits until a series of an alert and `skein cluster status` name the victim.
    fn wait_until_named(&self, victim: usize, fault: Fault) {
        let name = &self.fleet.members[victim].name;
        let running = (0..TARGETS.len())
            .filter(|&at| at != victim || !matches!(fault, Fault::Frozen | Fault::Killed));
        let alerts = |at: usize| {
            wait(self.clients.all[at].get("", "/metrics", &[])).text().lines().any(|it| {
                it.starts_with("skein_cluster_") && it.contains(name) && it.ends_with(" 1")
            })
        };
        until("an alert", PATIENCE, || running.clone().any(alerts));
        let names =
            |status: String| status.lines().any(|it| it.contains("unhealthy") && it.contains(name));
        until("the status", PATIENCE, || {
            self.status((victim + 1) % TARGETS.len()).is_some_and(names)
        });
    }

    fn withstand(&mut self, victim: usize, fault: Fault) {
        self.wait_until_healthy();
        let (name, is_timed) = (self.fleet.members[victim].name.clone(), scaled(1_u64) > 1);
        let logs = |fleet: &Fleet| {
            fleet
                .members
                .iter()
                .map(|it| fleet.log(&it.name).matches("created a WAL").count())
                .collect::<Vec<_>>()
        };
        let logs_before = logs(&self.fleet);
        println!("{name}: {fault:?}");
        let is_slow = fault == Fault::BucketOfAll(BucketLink::Slow);
        let time_max = Duration::from_secs(if is_timed && !is_slow { 5 } else { 25 });
        let recovering = harness::spawn(self.clients.clone().until_recovered(time_max));
        self.cause(victim, fault);
        let (seconds, failures) = wait(recovering).unwrap();
        println!(
            "back after {seconds} s, with {} failed rounds: {:?}",
            failures.len(),
            failures.last()
        );
        assert!(!is_timed || seconds <= RECOVERY_MAX.as_secs());
        assert!(failures.is_empty() || !is_slow && fault != Fault::Restarted);
        let fenced = logs(&self.fleet)
            .into_iter()
            .zip(logs_before)
            .enumerate()
            .find(|(at, (now, before))| *at != victim && now > before);
        assert!(fenced.is_none() || !is_timed, "a healthy ingester has lost its WAL: {fenced:?}");
        if !matches!(fault, Fault::Restarted | Fault::BucketOfAll(BucketLink::Forgotten)) {
            self.wait_until_named(victim, fault);
        }
        self.fleet.network.as_ref().unwrap().heal();
        self.cause(victim, Fault::BucketOfAll(BucketLink::Whole));
        self.fleet.members[victim].signal("-CONT");
        if fault == Fault::Killed {
            self.fleet.start(victim);
        }
    }
}

#[test]
fn reads_and_writes_recover_while_a_fault_lasts() {
    let (first, seeds) = (harness::seed("lasting faults"), scaled(1_u64));
    let mut cluster = Cluster::start();
    if seeds == 1 {
        cluster.withstand(FIRST_INGESTER, ISOLATED);
    }
    for seed in (0..seeds).map(|it| first.wrapping_add(it)) {
        println!("SKEIN_TEST_SEED={seed}");
        let (victim, fault) = draw(seed);
        cluster.withstand(victim, fault);
    }
    cluster.wait_until_healthy();
}

#[test]
fn a_process_refuses_calls_for_another_cluster_or_recipient() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(
        dir.path(),
        json!({ "storage": { "trace": { "backend": "local", "local": { "path": dir.path().join("blocks") } } } }),
    );
    fleet.add_with("querier", "querier".into(), json!({}), None);
    until("the process", PATIENCE, || fleet.is_ready());
    let address = fleet.members[0].address();
    for (cluster, recipient, is_refused) in
        [("", "", false), ("another", "", true), ("", "another", true)]
    {
        let peers = skein_wire::peers::Peers::default();
        peers.set_cluster(cluster.into());
        peers.describe(&address, (String::new(), recipient.into()), Default::default());
        let answer = wait(async {
            skein_flight::cluster::live_client::probe(
                peers.channel(&address.parse().unwrap())?,
                PATIENCE,
            )
            .await
        });
        assert_eq!(
            answer.err().map(|it| it.message().contains("another process or cluster")),
            is_refused.then_some(true)
        );
    }
}
