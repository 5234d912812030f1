//! Several ingesters with a reachability matrix: checks the rules W6, Y1 and Y2 of
//! `docs/internals/cluster.md`.
//!
//! | phase | must hold |
//! |---|---|
//! | any, also with a random matrix and a failing store | a query that gets all its answers finds each acknowledged span once |
//! | a partition | the better connected side keeps its logs, and needs no other after 15 s |
//! | all others die | the same for the sole survivor, even if it had yielded |

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use skein_base::{determinism::simulate, tenant::TenantId};
use skein_engine::service::engine::{Engine, EngineSettings};
use skein_ingest::{
    cluster_ingester::{ClusterIngester, Contact, Neighbours},
    log::owner::{self, WalHolder},
};
use skein_query::{QueryService, TraceRequest};
use skein_source::live::{HeadBlockSize, LiveHeadBlock, LiveSpans};
use skein_spans::{
    TraceId,
    payload::Payload,
    sink::{SpanMetrics, TraceSink},
};
use skein_testkit::{otlp, random::Random};
use skein_wire::push::LogHolder;
use tokio::{runtime::Builder, sync::watch, task::JoinHandle};

use crate::{
    process::{catalog_of, ingester},
    spans::request,
    store::Bucket,
    time::{HOUR, MINUTE, SECOND, Time, sleep},
};

const INGESTERS: usize = 3;
const TENANTS: u64 = 3;
const TRACE: TraceId = TraceId([7; 16]);

/// One row of the matrix: what an ingester believes.
#[derive(Debug, Clone, Copy, Default)]
struct Belief {
    lost: [bool; INGESTERS],
    is_excluded: bool,
    is_new: bool,
}

#[derive(Debug)]
struct View(usize, Mutex<Belief>);

impl Neighbours for View {
    fn contact(&self, holder: &WalHolder, _: &[&str]) -> Contact {
        if self.1.lock().lost[holder.address.parse::<usize>().unwrap()] {
            Contact::Lost
        } else {
            Contact::Reached
        }
    }

    fn rank(&self) -> Option<u32> {
        let belief = self.1.lock();
        (!belief.is_excluded).then(|| belief.lost.iter().filter(|lost| !**lost).count() as u32)
    }

    fn is_next(&self, _: &str) -> bool {
        self.1.lock().lost.iter().position(|lost| !lost) == Some(self.0)
    }

    fn has_news(&self) -> bool {
        std::mem::take(&mut self.1.lock().is_new)
    }
}

struct Node {
    ingester: Arc<ClusterIngester>,
    view: Arc<View>,
    task: JoinHandle<()>,
    _stop: watch::Sender<bool>,
}

/// The head blocks with which ingesters have answered.
#[derive(Debug)]
struct Answers(Vec<LiveHeadBlock>);

impl LiveSpans for Answers {
    fn live(&self, _: &TenantId) -> Vec<LiveHeadBlock> {
        self.0.clone()
    }
    fn tenants(&self) -> Vec<TenantId> {
        Vec::new()
    }
    fn sizes(&self, _: &TenantId) -> Vec<HeadBlockSize> {
        Vec::new()
    }
}

struct Cluster {
    random: Random,
    time: Arc<Time>,
    bucket: Arc<Bucket>,
    nodes: Vec<Node>,
    /// The tenant and the start of each acknowledged span, by its id.
    acknowledged: BTreeMap<u64, (TenantId, u64)>,
    last_id: u64,
}

/// Runs the simulation, and panics at a violation.
pub fn run(seed: u64) {
    let (mut random, time) = (Random::new(seed), Arc::new(Time::new()));
    simulate(random.bits(), time.clone(), || {
        let runtime =
            Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            time.attach();
            let bucket = Arc::new(Bucket::new(random.bits(), time.clone(), false));
            let mut cluster = Cluster {
                random,
                time,
                bucket,
                nodes: Vec::new(),
                acknowledged: BTreeMap::new(),
                last_id: 0,
            };
            cluster.nodes = (0..INGESTERS).map(|at| cluster.start(at)).collect();
            cluster.heal().await;
            cluster.confuse().await;
            cluster.heal().await;
            let alone = cluster.partition().await;
            cluster.leave_only(alone).await;
        });
    });
}

impl Cluster {
    fn start(&self, at: usize) -> Node {
        let (store, view) = (self.bucket.faulty(), Arc::new(View(at, Mutex::default())));
        let ((catalog, poller), (_stop, stop)) = (catalog_of(&store), watch::channel(false));
        let own = WalHolder { instance: at.to_string(), address: at.to_string() };
        let ingester = Arc::new(ingester(
            &store,
            &catalog,
            &poller,
            &self.time,
            12,
            Some((own, view.clone())),
        ));
        Node { task: tokio::spawn(ingester.clone().run(stop)), ingester, view, _stop }
    }

    /// Changes the belief of an ingester, after the time that its probes take.
    fn tell(&mut self, at: usize, lost: impl Fn(usize) -> bool, is_excluded: bool) {
        let belief = Belief {
            lost: std::array::from_fn(|it| it != at && lost(it)),
            is_excluded,
            is_new: true,
        };
        let (view, delay) = (self.nodes[at].view.clone(), self.random.below(3 * SECOND));
        tokio::spawn(async move {
            sleep(delay).await;
            *view.1.lock() = belief;
        });
    }

    fn any_tenant(&mut self) -> TenantId {
        TenantId::parse(&format!("t{}", self.random.below(TENANTS))).unwrap()
    }

    /// Sends a span to each running ingester every two seconds.
    async fn write_for(&mut self, seconds: u64) {
        let end = self.time.now() + seconds * SECOND;
        while self.time.now() < end {
            let mut pushes = Vec::new();
            for at in 0..INGESTERS {
                self.last_id += 1;
                let age = if self.random.one_in(10) { self.random.below(9 * HOUR) } else { 0 };
                let (id, tenant, start) = (self.last_id, self.any_tenant(), self.time.now() - age);
                let payload = Payload::Otlp(request(
                    "shop",
                    vec![otlp::span(TRACE.0, id, 0, "work", start, 1)],
                ));
                let ingester =
                    (!self.nodes[at].task.is_finished()).then(|| self.nodes[at].ingester.clone());
                pushes.push(async move {
                    ingester?.push(&tenant, payload, SpanMetrics::Skip).await.ok()?;
                    Some((id, (tenant, start)))
                });
            }
            let (stored, ()) = futures::join!(join_all(pushes), sleep(2 * SECOND));
            self.acknowledged.extend(stored.into_iter().flatten());
        }
    }

    /// Queries a tenant up to some time, and asks only the logs with that scope. Returns false if it
    /// would have to wait for an ingester that it does not `reach`.
    async fn query(&mut self, reach: impl Fn(usize) -> bool) -> bool {
        let (store, tenant, mut live) = (self.bucket.reliable(), self.any_tenant(), Vec::new());
        let until = self.time.now() - self.random.pick(&[0, 0, 2 * HOUR, 7 * HOUR]);
        let logs = owner::logs(&*store).await.unwrap().held;
        for (at, node) in self.nodes.iter().enumerate() {
            let needed: Vec<_> = logs
                .iter()
                .filter(|it| *it.worker == at.to_string() && it.may_have(&tenant, until / SECOND))
                .collect();
            if needed.iter().any(|it| {
                !reach(at) || !node.ingester.logs(Some(&tenant)).contains(&it.log.to_string())
            }) {
                return false;
            }
            live.extend(node.ingester.live(&tenant).into_iter().filter(|_| !needed.is_empty()));
        }
        let (catalog, poller) = catalog_of(&store);
        poller.refresh(&tenant).await.unwrap();
        let engine =
            Engine::new(store, catalog, Arc::new(Answers(live)), EngineSettings::default());
        let trace = engine.trace_by_id(&tenant, TraceRequest::whole(TRACE)).await.unwrap();
        let trace = trace.resource_spans().unwrap();
        let spans: Vec<_> =
            trace.iter().flat_map(|it| &it.scope_spans).flat_map(|it| &it.spans).collect();
        for (id, _) in self.acknowledged.iter().filter(|(_, it)| it.0 == tenant && it.1 <= until) {
            assert_eq!(
                spans.iter().filter(|it| it.span_id == id.to_be_bytes()).count(),
                1,
                "span {id}"
            );
        }
        true
    }

    /// Returns the holder of each open log.
    async fn holders(&self) -> BTreeMap<Arc<str>, usize> {
        let logs = owner::logs(&*self.bucket.reliable()).await.unwrap().held;
        logs.into_iter().map(|it| (it.log, it.worker.parse().unwrap())).collect()
    }

    async fn heal(&mut self) {
        self.bucket.state().failure_percent = 0;
        (0..INGESTERS).for_each(|at| self.tell(at, |_| false, false));
        sleep(2 * MINUTE).await;
        assert!(self.nodes.iter().all(|node| node.ingester.is_ready()), "all accept spans");
        self.write_for(6).await;
        assert!(self.holders().await.len() == INGESTERS && self.query(|_| true).await);
    }

    /// Gives the ingesters contradictory beliefs, and restarts some.
    async fn confuse(&mut self) {
        for _ in 0..8 {
            let (at, lost, is_excluded) =
                (self.random.index(INGESTERS), self.random.bits(), self.random.one_in(6));
            if self.random.one_in(5) {
                self.nodes[at].task.abort();
                self.nodes[at] = self.start(at);
            }
            self.tell(at, |it| lost >> it & 1 == 1, is_excluded);
            self.bucket.state().failure_percent = self.random.pick(&[0, 0, 20]);
            let seconds = 4 + self.random.below(16);
            self.write_for(seconds).await;
            self.query(|_| true).await;
        }
    }

    /// Cuts one ingester off, and returns it.
    async fn partition(&mut self) -> usize {
        let (alone, mut kept) = (self.random.index(INGESTERS), self.holders().await);
        kept.retain(|_, holder| *holder != alone);
        (0..INGESTERS).for_each(|at| self.tell(at, |it| (it == alone) != (at == alone), false));
        for _ in 0..3 {
            self.write_for(14).await;
            assert_eq!(self.holders().await, kept, "ingester {alone} is cut off");
        }
        assert!(self.nodes[alone].ingester.has_yielded() && self.query(|at| at != alone).await);
        alone
    }

    async fn leave_only(&mut self, survivor: usize) {
        (0..INGESTERS).filter(|&at| at != survivor).for_each(|at| self.nodes[at].task.abort());
        sleep(15 * SECOND).await;
        assert_eq!(Vec::from_iter(self.holders().await.into_values()), [survivor]);
        self.write_for(16).await;
        assert!(self.nodes[survivor].ingester.is_ready() && self.query(|at| at == survivor).await);
        // Once all catalogs have its blocks, no query waits for an idle ingester.
        tokio::time::sleep(Duration::from_secs(4000)).await;
        assert!(self.query(|_| false).await);
    }
}
