//! The other processes of a cluster. This module finds them, and tells queries and compaction about
//! them. `neighbours` tells the ingester.

use std::{
    collections::HashMap,
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use object_store::ObjectStore;
use parking_lot::Mutex;
use skein_base::{
    clock::Stopwatch,
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::poll::{Poller, Reader};
use skein_compact::cluster::IngesterLogs;
use skein_config::cluster::{ClusterSection, LOGS_AGE_MAX, Memberlist, Roles};
use skein_engine::memory::is_thread_of_rules;
use skein_ingest::log::owner::{self, FORMAT, WalHolder};
use skein_ring::{
    instance::{InstanceState, Role},
    member::{Member, Own},
    membership::{Membership, MembershipSettings},
};
use skein_spans::BlockId;
use skein_wire::{
    peers::{Condition, Peers, Work},
    peers::{HeldLog, Logs, Workers},
    protocol::PROTOCOL,
};
use tokio::net::lookup_host;

use super::{admission::Admission, identity::Identity, storage::Storage};

/// Ten times the gossip keeps half a core busy in an unoptimised cluster of seven processes.
const GOSSIP_SPEEDUP_MAX: u32 = 2;

/// The deadline for reading the owner records, which all queries of this process wait for.
const LIST_MAX: Duration = Duration::from_secs(15);

/// The cluster as this process sees it.
#[derive(Clone)]
pub struct Joined {
    /// All members.
    pub members: Arc<Membership>,
    /// The id and the address by which others know this process.
    pub own: WalHolder,
    pub(super) identity: Arc<Identity>,
}

/// Joins the cluster of the processes that share `store`. `port` is the cluster port of this
/// process. Errors: `Invalid` for addresses that cannot be used, `Unavailable` if the port for
/// gossip is taken, and those of the store.
pub async fn join(
    settings: &Memberlist,
    store: Arc<dyn ObjectStore>,
    roles: Roles,
    port: u16,
    timer_speedup: u32,
) -> Result<Joined> {
    let name = match settings.node_name.as_str() {
        "" => host_name(),
        name => name.to_owned(),
    };
    let address = advertised(settings, &name).await?;
    let listen: IpAddr = match settings.bind_addr.first().map(String::as_str) {
        // A socket for IPv4 cannot send to members that have only IPv6.
        None | Some("" | "0.0.0.0") if address.is_ipv6() => Ipv6Addr::UNSPECIFIED.into(),
        None | Some("") => Ipv4Addr::UNSPECIFIED.into(),
        Some(text) => text.parse().map_err(|error| {
            Error::invalid(format!("memberlist.bind_addr '{text}'")).with_source(error)
        })?,
    };
    let gossip_port =
        if settings.advertise_port == 0 { settings.bind_port } else { settings.advertise_port };
    let membership = MembershipSettings {
        cluster_label: settings.cluster_label.clone(),
        join: settings.join_members.clone(),
        needs_admission: true,
        ..MembershipSettings::new(
            &name,
            SocketAddr::new(listen, settings.bind_port),
            SocketAddr::new(address, gossip_port),
        )
    };
    let holder =
        WalHolder { instance: name, address: format!("http://{}", SocketAddr::new(address, port)) };
    let admission = Admission::open(store, holder.clone(), settings.cluster_label.clone()).await?;
    let own = Own {
        roles: ring_roles(roles),
        zone: String::new(),
        address: holder.address.clone(),
        version: crate::version::full(),
        formats: vec![FORMAT],
        protocol: PROTOCOL,
        proof: admission.own_proof(),
    };
    tracing::info!(name = holder.instance, address = own.address, "joining the cluster");
    let members = Membership::start(membership.sped_up(timer_speedup.min(GOSSIP_SPEEDUP_MAX)), own)
        .await
        .map_err(|error| Error::unavailable("joining the cluster").with_source(error))?;
    let members = Arc::new(members);
    let identity = admission.identity.clone();
    admission.spawn(&members);
    Ok(Joined { members, own: holder, identity })
}

fn ring_roles(roles: Roles) -> Vec<Role> {
    let all = [
        (roles.distributor, Role::Distributor),
        (roles.ingester, Role::Ingester),
        (roles.querier, Role::Querier),
        (roles.query_frontend, Role::QueryFrontend),
        (roles.scheduler, Role::BackendScheduler),
        (roles.worker, Role::BackendWorker),
    ];
    all.into_iter().filter(|(is_here, _)| *is_here).map(|(_, role)| role).collect()
}

pub(crate) fn host_name() -> String {
    let from_system = || std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let name = std::env::var("HOSTNAME").ok().or_else(from_system).unwrap_or_default();
    match name.trim() {
        "" => "skein".to_owned(),
        name => name.to_owned(),
    }
}

/// Returns the address under which others reach this process: the one that is set, or the one that
/// the name of this host has. In containers that is the container's own address.
async fn advertised(settings: &Memberlist, name: &str) -> Result<IpAddr> {
    if !settings.advertise_addr.is_empty() {
        let text = &settings.advertise_addr;
        return text.parse().map_err(|error| {
            Error::invalid(format!("memberlist.advertise_addr '{text}'")).with_source(error)
        });
    }
    let found = lookup_host((host_name(), 0)).await.into_iter().flatten().map(|found| found.ip());
    let outside = found.min_by_key(|address| (address.is_loopback(), address.is_ipv6()));
    if outside.is_none_or(|address| address.is_loopback()) {
        tracing::warn!(
            name,
            "the host name does not resolve to an address that other machines can reach; set \
             memberlist.advertise_addr"
        );
    }
    Ok(outside.unwrap_or(Ipv4Addr::LOCALHOST.into()))
}

/// Returns true if the member is not dead and has not left the cluster.
pub(crate) fn is_here(member: &Member) -> bool {
    member.is_alive && member.state != InstanceState::Left
}

/// Returns true if `holder` names this member. The address counts too, because processes can share
/// a host name.
pub(super) fn is_holder(member: &Member, holder: &WalHolder) -> bool {
    member.id == holder.instance && member.address == holder.address
}

/// Returns the addresses of the living members with a role. Schedulers of another protocol are left
/// out, since their jobs mean something else.
pub fn addresses_of(members: &Membership, role: Role) -> Vec<Arc<str>> {
    let is_usable = |member: &&Member| {
        is_here(member)
            && member.has_role(role)
            && (role != Role::BackendScheduler || member.protocol == PROTOCOL)
    };
    let members = members.members();
    members.iter().filter(is_usable).map(|member| member.address.as_str().into()).collect()
}

/// Returns the names of the living members with a role.
pub(super) fn names_of(members: &Membership, role: Role) -> Vec<String> {
    let members = members.members();
    members.iter().filter(|it| is_here(it) && it.has_role(role)).map(|it| it.id.clone()).collect()
}

/// Returns true if a living member speaks another protocol. Compaction and deletions wait meanwhile,
/// since that member may not understand what they write.
pub fn has_old_members(members: &Membership) -> bool {
    members.members().iter().any(|member| is_here(member) && member.protocol != PROTOCOL)
}

/// Tells the scheduler whether a log waits for a new holder. The holder is the ingester that writes
/// the log, or that has taken it over after a crash.
pub struct StoredLogs {
    members: Arc<Membership>,
    store: Arc<dyn ObjectStore>,
}

impl StoredLogs {
    /// Uses the members of a cluster, and the owner records in `store`, which name the holder of
    /// each log.
    pub fn new(joined: &Joined, store: Arc<dyn ObjectStore>) -> Self {
        Self { members: joined.members.clone(), store }
    }
}

#[async_trait]
impl IngesterLogs for StoredLogs {
    async fn is_any_waiting(&self) -> Result<bool> {
        let members = self.members.members();
        let is_alive = |holder: &WalHolder| {
            members.iter().any(|member| is_here(member) && is_holder(member, holder))
        };
        let records = owner::list(&*self.store).await?;
        Ok(records
            .iter()
            .map(|record| &record.owner)
            .any(|owner| owner.ended.is_none() && (owner.epoch > 0 || !is_alive(&owner.holder))))
    }
}

/// Tells queries which processes read blocks and which have live spans.
pub struct QueryWorkers {
    /// The address of this process.
    own: Arc<str>,
    members: Arc<Membership>,
    store: Arc<dyn ObjectStore>,
    poller: Arc<Poller>,
    live_wait: Duration,
    logs_age_max: Duration,
    peers: Peers,
    logs: Arc<LogList>,
}

/// The holders of all logs, and the newest blocks of ended logs, as they were last read from the
/// owner records. `kept` also has the time since then, and is None before the first reading.
#[derive(Default)]
struct LogList {
    kept: Mutex<Option<(Stopwatch, Logs)>>,
    /// Held by the task that reads the list.
    reading: tokio::sync::Mutex<()>,
    /// The logs whose records are being read on their own.
    singles: Mutex<HashMap<String, Weak<SingleRead>>>,
}

/// The last reading of one record, and the time since it began. Its reader holds the lock.
type SingleRead = tokio::sync::Mutex<Option<(Stopwatch, Option<HeldLog>)>>;

impl fmt::Debug for QueryWorkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueryWorkers").finish_non_exhaustive()
    }
}

impl QueryWorkers {
    /// Uses the members of a cluster, and the owner records in the store, which name the holder of
    /// each log.
    pub fn new(
        joined: &Joined,
        storage: &Storage,
        settings: &ClusterSection,
        peers: Peers,
    ) -> Self {
        let (store, poller) = (storage.store.clone(), storage.poller.clone());
        let (own, members) = (joined.own.address.as_str().into(), joined.members.clone());
        let (live_wait, logs_age_max) = (settings.live_wait, LOGS_AGE_MAX / settings.timer_speedup);
        Self { own, members, store, poller, live_wait, logs_age_max, peers, logs: Arc::default() }
    }

    /// Returns the addresses of the living members with a role that understand the plans of this
    /// process.
    fn with_role(&self, role: Role) -> Vec<Arc<str>> {
        let is_usable = |member: &&Member| {
            is_here(member)
                && member.has_role(role)
                && member.state != InstanceState::Leaving
                && member.protocol == PROTOCOL
        };
        self.members
            .members()
            .iter()
            .filter(is_usable)
            .map(|member| member.address.as_str().into())
            .collect()
    }
}

/// Gives up waiting for the list of logs after [`LIST_MAX`].
async fn in_time<T>(waiting: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| {
        Error::unavailable(format!(
            "listing the WALs: the object store did not respond within {LIST_MAX:?}"
        ))
    };
    tokio::time::timeout(LIST_MAX, waiting).await.map_err(late)?
}

impl LogList {
    /// Returns the list if it is younger than `age_max`.
    fn younger_than(&self, age_max: Duration) -> Option<Logs> {
        let kept = self.kept.lock();
        kept.as_ref().filter(|(since, _)| since.elapsed() < age_max).map(|(_, logs)| logs.clone())
    }

    /// Reads the list. Errors: `Unavailable`.
    async fn read(&self, store: &dyn ObjectStore) -> Result<Logs> {
        let since = Stopwatch::start();
        let logs = in_time(owner::logs(store)).await?;
        *self.kept.lock() = Some((since, logs.clone()));
        Ok(logs)
    }

    /// Reads one record. Callers share a reading that begins after their call. Errors: `Unavailable`.
    async fn read_one(&self, store: &dyn ObjectStore, log: &str) -> Result<Option<HeldLog>> {
        let asked = Stopwatch::start();
        let single = {
            let mut singles = self.singles.lock();
            singles.retain(|_, single| single.strong_count() > 0);
            let single = singles.get(log).and_then(Weak::upgrade).unwrap_or_default();
            singles.insert(log.to_owned(), Arc::downgrade(&single));
            single
        };
        let mut last = single.lock().await;
        if let Some((since, held)) = &*last
            && asked.elapsed() > since.elapsed()
        {
            return Ok(held.clone());
        }
        let since = Stopwatch::start();
        let held = owner::read(store, log).await?.and_then(|record| record.held());
        *last = Some((since, held.clone()));
        Ok(held)
    }

    /// Reads the list in the background, unless somebody does so already.
    fn read_ahead(self: &Arc<Self>, store: &Arc<dyn ObjectStore>) {
        let (this, store) = (self.clone(), store.clone());
        tokio::spawn(async move {
            let Ok(_turn) = this.reading.try_lock() else { return };
            if let Err(error) = this.read(&*store).await {
                tracing::debug!(%error, "failed to refresh the WAL list; the next query retries");
            }
        });
    }
}

#[async_trait]
impl Workers for QueryWorkers {
    /// Blocks are read by queriers, so that a heavy query does not slow down writing. Without
    /// working queriers, ingesters read them. Without either, this process reads them.
    fn urls(&self) -> Vec<Arc<str>> {
        let readers = [Role::Querier, Role::Ingester].map(|it| self.with_role(it));
        let works = |url: &Arc<str>| self.peers.condition(url, Work::Reads) < Condition::Sick;
        let best = readers
            .into_iter()
            .filter(|urls| !urls.is_empty())
            .min_by_key(|urls| !urls.iter().any(works));
        best.unwrap_or_else(|| vec![self.own.clone()])
    }

    fn live_urls(&self) -> Vec<Arc<str>> {
        let members = self.members.members();
        let takes_plans = |worker: &Arc<str>| {
            members.iter().any(|member| {
                is_here(member) && member.address == **worker && member.protocol == PROTOCOL
            })
        };
        let kept = self.logs.kept.lock();
        let held = kept.iter().flat_map(|(_, logs)| &logs.held);
        held.map(|held| held.worker.clone()).filter(takes_plans).collect()
    }

    async fn refresh_blocks(&self, tenant: &TenantId, named: &[BlockId]) -> Result<()> {
        // Ingesters and ended logs name their blocks for three polls. So together with them, a view
        // that is at most two polls old has all blocks (rule Q4 of `docs/internals/cluster.md`).
        let reader = if is_thread_of_rules() { Reader::Rule } else { Reader::User };
        self.poller.refresh_for(tenant, reader).await?;
        self.poller.learn(tenant, named).await
    }

    async fn logs(&self, fresh: bool) -> Result<Option<Logs>> {
        let asked = Stopwatch::start();
        if !fresh && let Some(logs) = self.logs.younger_than(self.logs_age_max) {
            if self.logs.younger_than(self.logs_age_max / 2).is_none() {
                self.logs.read_ahead(&self.store);
            }
            return Ok(Some(logs));
        }
        let _turn = in_time(async { Ok(self.logs.reading.lock().await) }).await?;
        // Another query may have read the list while this one waited for its turn.
        match self.logs.younger_than(if fresh { asked.elapsed() } else { self.logs_age_max }) {
            Some(logs) => Ok(Some(logs)),
            None => self.logs.read(&*self.store).await.map(Some),
        }
    }

    async fn log(&self, id: &str) -> Result<Option<HeldLog>> {
        in_time(self.logs.read_one(&*self.store, id)).await
    }

    fn live_wait(&self) -> Duration {
        self.live_wait
    }
}
