//! The health of this process and of its peers.
//!
//! ```text
//! probes ──────────▶ peer records ──▶ writes, queries, takeovers
//!                      ▲       │
//! self-checks ──▶ gossip ◀─────┘
//!      └──▶ /ready, metrics, log
//! ```

mod probes;
mod readiness;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use object_store::ObjectStore;
use parking_lot::Mutex;
use prometheus::Registry;
use skein_base::{clock::Stopwatch, error::Result, metrics::Register};
use skein_ingest::cluster_ingester::ClusterIngester;
use skein_ring::{
    InstanceState, Member, Role,
    health::{Health, Problem, to_blame},
};
use skein_wire::peers::{Condition, Peers, Probe, Work};

use self::probes::{PeerProbes, check_store};
use super::members::{Joined, is_holder};

const TICK: Duration = Duration::from_millis(250);

/// The reports about one fault arrive one by one, and the first may blame the wrong member.
const BLAMED_MIN: Duration = Duration::from_secs(2);

/// A busy machine can delay gossip, so its absence is a problem only after this time.
const GOSSIP_GAP_MAX: Duration = Duration::from_secs(5);

const NO_INGESTER: &str = "This distributor has not reached an ingester that accepts spans; check \
    memberlist.join_members, the network for cluster.listen_port, and the TLS settings";

#[derive(Default)]
struct State {
    /// The problems of this process, each with its age and details.
    problems: BTreeMap<Problem, (Stopwatch, String)>,
    /// By the run of the member.
    blamed: BTreeMap<String, Stopwatch>,
    /// The names of the members that answer no probes.
    unreachable: BTreeSet<String>,
    /// False until an ingester has answered, and after all have left.
    expects_ingesters: bool,
    /// False until an ingester that accepts spans has answered.
    has_reached_ingester: bool,
    without_gossip: Option<Stopwatch>,
}

pub(super) struct HealthMonitor {
    pub(super) joined: Joined,
    pub(super) peers: Peers,
    state: Mutex<State>,
}

impl HealthMonitor {
    /// Errors: `Internal` if the registry has the metrics already.
    pub(super) fn new(joined: Joined, peers: Peers, registry: &Registry) -> Result<Arc<Self>> {
        let monitor = Arc::new(Self { joined, peers, state: Mutex::default() });
        let shown = Arc::downgrade(&monitor);
        registry.computed(move |scrape| {
            let problems = scrape.gauges(
                "skein_cluster_member_problem",
                "1 while this self-check of the process fails",
                &["member", "problem"],
            )?;
            let unreachable = scrape.gauges(
                "skein_cluster_peer_unreachable",
                "1 while a peer does not answer the probes of the process, or is silent in gossip",
                &["member", "peer"],
            )?;
            let Some(monitor) = shown.upgrade() else { return Ok(()) };
            let (state, own) = (monitor.state.lock(), monitor.joined.own.instance.as_str());
            for problem in Problem::ALL {
                problems
                    .with_label_values(&[own, problem.name()])
                    .set(state.problems.contains_key(&problem).into());
            }
            // A process whose outgoing gossip is lost still hears the others, so only they can report it.
            let members = monitor.joined.members.members();
            let silent =
                members.iter().filter(|it| it.state != InstanceState::Left && !it.is_heard());
            state
                .unreachable
                .iter()
                .chain(silent.map(|it| &it.id))
                .for_each(|peer| unreachable.with_label_values(&[own, peer]).set(1));
            Ok(())
        })?;
        Ok(monitor)
    }

    /// Checks this process and probes its peers. Never returns.
    pub(super) async fn run(
        &self,
        store: Arc<dyn ObjectStore>,
        ingester: Option<Arc<ClusterIngester>>,
    ) {
        let following = async {
            let (mut probes, mut told) = (PeerProbes::default(), Health::default());
            loop {
                let members = self.joined.members.members();
                let peers = self.describe_peers(&members);
                probes.keep(&self.peers, self.peers.tidy(|address| peers.contains_key(address)));
                self.check_self(&members, ingester.as_deref());
                let health = self.report(&peers);
                if health != told {
                    self.joined.members.set_health(&health);
                    self.joined.identity.set_health(&health.to_gossip());
                    told = health;
                }
                tokio::time::sleep(TICK).await;
            }
        };
        tokio::join!(
            following,
            check_store(&*store, |problem, details| self.set(problem, details))
        );
    }

    pub(super) fn is_own(&self, member: &Member) -> bool {
        is_holder(member, &self.joined.own)
    }

    /// Returns true if the members blame `member` for broken links.
    pub(super) fn is_excluded(&self, member: &Member) -> bool {
        self.state.lock().blamed.get(&member.run_id()).is_some_and(|it| it.elapsed() >= BLAMED_MIN)
    }

    /// Returns true once an ingester that accepts spans has answered a probe.
    pub(super) fn has_reached_ingester(&self) -> bool {
        if self.state.lock().has_reached_ingester {
            return true;
        }
        let ring = self.joined.members.ring_of(Role::Ingester);
        let mut probes = ring.members.iter().map(|it| self.peers.last_probe(&it.address));
        let has_reached = probes.any(|probe| matches!(probe, Probe::Answered(_)));
        self.state.lock().has_reached_ingester |= has_reached;
        has_reached
    }

    /// Returns the reason if clients should use another replica.
    pub(super) fn trouble(&self) -> Option<String> {
        // Otherwise a rollout would replace the distributors that work with ones that never did.
        if self.joined.members.roles().contains(&Role::Distributor) && !self.has_reached_ingester()
        {
            return Some(NO_INGESTER.to_owned());
        }
        let members = self.joined.members.members();
        let others: Vec<&Member> = members.iter().filter(|it| !self.is_own(it)).collect();
        let (state, roles) = (self.state.lock(), self.joined.members.roles());
        let mut problems = state.problems.iter();
        let (problem, (_, details)) = problems.find(|(it, (since, _))| {
            readiness::is_unready(**it, since.elapsed(), roles, &others)
        })?;
        Some(format!("This process is unhealthy: {}: {details}", problem.description()))
    }

    fn set(&self, problem: Problem, details: Option<String>) {
        let (problems, name) = (&mut self.state.lock().problems, &self.joined.own.instance);
        match (problems.remove(&problem), details) {
            (None, None) => {}
            (Some(_), None) => {
                tracing::info!(name, problem = problem.name(), "a self-check passes again")
            }
            (before, Some(details)) => {
                if before.is_none() {
                    tracing::warn!(
                        name,
                        details,
                        "this process is unhealthy: {}",
                        problem.description()
                    );
                }
                problems
                    .insert(problem, (before.map_or_else(Stopwatch::start, |it| it.0), details));
            }
        }
    }

    /// Returns true if this process calls `member`.
    fn calls(&self, member: &Member) -> bool {
        let is_called_by = |role: &Role| match role {
            Role::Distributor | Role::MetricsGenerator => member.has_role(Role::Ingester),
            Role::Ingester | Role::Querier | Role::QueryFrontend => {
                member.has_role(Role::Ingester) || member.has_role(Role::Querier)
            }
            Role::BackendWorker => member.has_role(Role::BackendScheduler),
            // It clears the caches of all processes after a deletion.
            Role::BackendScheduler => true,
        };
        member.state != InstanceState::Left && self.joined.members.roles().iter().any(is_called_by)
    }

    /// Puts what gossip says into the peer records. Returns the members that this process calls, by address.
    fn describe_peers<'a>(&self, members: &'a [Member]) -> BTreeMap<&'a str, &'a Member> {
        {
            let (runs, blamed) =
                (to_blame(members).into_iter().map(Member::run_id), &mut self.state.lock().blamed);
            *blamed = runs
                .map(|run| {
                    (run.clone(), blamed.get(&run).copied().unwrap_or_else(Stopwatch::start))
                })
                .collect();
        }
        let mut newest_last: Vec<&Member> = members.iter().collect();
        newest_last.sort_by_key(|member| (member.is_heard(), member.registered));
        let mut peers = BTreeMap::new();
        peers.extend(newest_last.into_iter().map(|it| (it.address.as_str(), it)));
        peers.retain(|_, member| self.calls(member));
        self.peers.set_cluster(self.joined.identity.cluster());
        for (address, member) in &peers {
            let condition = |of_work: Problem| {
                if member.is_heard() && member.state == InstanceState::Leaving {
                    Condition::Leaving
                } else if self.is_excluded(member)
                    || member.is_heard()
                        && member.health.has_any(&[Problem::Store, Problem::Isolated, of_work])
                {
                    Condition::Sick
                } else if member.is_silent || member.health.has_any(&[Problem::SlowStore]) {
                    Condition::Slow
                } else {
                    Condition::Healthy
                }
            };
            self.peers.describe(
                address,
                (member.run_id(), member.proof.clone()),
                [Problem::Peers, Problem::Wal].map(condition),
            );
        }
        peers
    }

    fn is_unreachable(&self, member: &Member) -> bool {
        self.peers.condition(&member.address, Work::Reads) == Condition::Unreachable
    }

    fn check_self(&self, members: &[Member], ingester: Option<&ClusterIngester>) {
        self.set(Problem::Wal, ingester.and_then(ClusterIngester::trouble));
        let is_excluded = members.iter().any(|it| self.is_own(it) && self.is_excluded(it));
        let advice = |is: bool, port: &str| is.then(|| format!("check the network for {port}"));
        self.set(
            Problem::Isolated,
            advice(
                is_excluded || ingester.is_some_and(ClusterIngester::has_yielded),
                "cluster.listen_port",
            ),
        );

        let ingesters: Vec<&Member> =
            members.iter().filter(|it| it.has_role(Role::Ingester)).collect();
        let reaches_one = ingesters.iter().any(|it| self.calls(it) && !self.is_unreachable(it));
        let have_left =
            !ingesters.is_empty() && ingesters.iter().all(|it| it.state == InstanceState::Left);
        let mut others = members.iter().filter(|it| it.is_alive && !self.is_own(it));
        let lacks_gossip = others.clone().all(|it| it.is_silent)
            && others.any(|it| self.calls(it) && !self.is_unreachable(it));
        let mut state = self.state.lock();
        state.expects_ingesters = (state.expects_ingesters || reaches_one) && !have_left;
        state.without_gossip =
            lacks_gossip.then(|| state.without_gossip.unwrap_or_else(Stopwatch::start));
        let (is_cut_off, gap) = (state.expects_ingesters && !reaches_one, state.without_gossip);
        drop(state);
        self.set(Problem::Peers, advice(is_cut_off, "cluster.listen_port"));
        self.set(
            Problem::Gossip,
            advice(
                gap.is_some_and(|it| it.elapsed() >= GOSSIP_GAP_MAX),
                "memberlist.bind_port (UDP)",
            ),
        );
    }

    /// Passes the results of probes on to the membership and the log. Returns the health to gossip.
    fn report(&self, peers: &BTreeMap<&str, &Member>) -> Health {
        let others = peers.values().copied().filter(|it| !self.is_own(it));
        let answering =
            others.clone().filter_map(|member| match self.peers.last_probe(&member.address) {
                Probe::Answered(it) if it.is_identified => {
                    Some((member, Health::from_gossip(&it.health)))
                }
                _ => None,
            });
        self.joined.members.set_answering(answering);
        let unreachable: Vec<&Member> = others.filter(|it| self.is_unreachable(it)).collect();
        let mut state = self.state.lock();
        for Member { id: peer, address, .. } in
            unreachable.iter().filter(|it| !state.unreachable.contains(&it.id))
        {
            if let Probe::Failed(error) = self.peers.last_probe(address) {
                tracing::warn!(
                    peer,
                    address,
                    error,
                    "a peer is unreachable; it gets no work until it answers probes"
                );
            }
        }
        state.unreachable = unreachable.iter().map(|it| it.id.clone()).collect();
        Health::new(state.problems.keys().copied().collect(), unreachable.into_iter())
    }
}
