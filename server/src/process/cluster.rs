//! One process of a cluster: it runs the roles of its target, together with others.
//!
//! ```text
//! senders ─▶ distributor ──by trace──▶ ingester ─▶ log and blocks in the object store
//!                                         ▲                          ▲
//! Grafana ─▶ query-frontend ──live spans──┘      querier ──blocks────┘
//!                 └──shares of the query───────────▲
//! ```
//!
//! Every process has the HTTP port with `/ready`, `/metrics` and the pages about the members, and
//! one more port on which the processes ask each other.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use object_store::path::Path;
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_config::cluster::Roles;
use skein_flight::{
    cluster::{
        compaction::server,
        coordinator::Coordinator,
        worker::{WorkerNode, serve_routes},
    },
    metrics::{CoordinatorMetrics, WorkerMetrics},
};
use skein_ingest::{
    cluster_ingester::ClusterIngester,
    forward::Forward,
    log::{objects::ObjectLogSettings, owner::CLUSTER_FOLDER},
    metrics::Metrics,
    receivers::all::ReceiverSettings,
};
use skein_net::{
    ServeOptions,
    access::sites::{Pages, SiteGate},
    tls::{ClientAuth, TlsSettings, client::ClientTls},
};
use skein_ring::{
    instance::{InstanceState, Role},
    membership::Membership,
};
use skein_source::live::{LiveSpans, NoLiveSpans};
use skein_spans::{
    payload::Payload,
    sink::{PushSummary, SpanMetrics, TraceSink},
};
use skein_store::swap;
use skein_wire::{
    peers::{Peers, Workers},
    push::LogHolder,
};
use tokio::{net::TcpListener, task::JoinSet};

use super::{
    OpenRoles, ProcessContext,
    admission::JobsForMembers,
    erasure::{ClusterCopies, OwnCopies},
    health::HealthMonitor,
    members::{QueryWorkers, is_here, join},
    neighbours::Ingesters,
    not_here::NotHere,
    storage,
    storage::Storage,
    tasks::{Task, stopping_if_it_fails},
    user_overrides,
    write_checks::is_writer,
};
use crate::{
    process::control::{Process, StopAsked, StopHandle},
    roles::{
        compactor, distributor, generator,
        ingester::{ClusterLifecycle, Lifecycle, in_cluster},
        querier, query_frontend,
    },
};

/// How long a process waits at its start for others that it needs.
const OTHERS_WAIT: Duration = Duration::from_secs(60);
/// The largest HTTP/2 frame between processes. Distributors send megabytes at a time, and each
/// frame costs system calls on both sides.
const FRAME_BYTES_MAX: u32 = 1 << 20;
/// How often a process checks whether the others that it needs are there.
const OTHERS_LOOK: Duration = Duration::from_millis(250);

/// Joins the cluster, builds `roles` and serves the cluster port. For `has_joined` see
/// [`run`](super::run).
pub(super) async fn open(
    shared: &Arc<ProcessContext>,
    roles: Roles,
    receivers: ReceiverSettings,
    stop: &StopHandle,
    has_joined: impl FnOnce(SocketAddr),
) -> Result<OpenRoles> {
    let settings = &shared.settings;
    let (port_tls, client_tls) = settings.cluster_tls().map_err(Error::invalid)?;
    let port = ClusterPort::bind(shared, port_tls).await?;
    let storage = storage::open(shared).await?;
    match swap::check(&*storage.store, &Path::from(CLUSTER_FOLDER)).await {
        Err(error) if error.kind() == ErrorKind::StoreDenied && !is_writer(settings) => {
            tracing::info!(%error, "the object store is read-only for this process");
        }
        checked => checked?,
    }
    let filter = if roles.ingester { Some(storage.erasure_filter(shared).await) } else { None };
    let speedup = settings.cluster.timer_speedup;
    let joined =
        join(&settings.members()?, storage.store.clone(), roles, port.number, speedup).await?;
    has_joined(joined.members.gossip_address());
    share_limits(shared, &joined.members, roles);
    let client_tls = client_tls.map(ClientTls::open).transpose();
    let peers = Peers::with_tls(
        client_tls.map_err(|e| Error::invalid("cluster.client_tls").with_source(e))?,
    );
    let workers: Arc<dyn Workers> =
        Arc::new(QueryWorkers::new(&joined, &storage, &settings.cluster, peers.clone()));
    let health = HealthMonitor::new(joined.clone(), peers.clone(), &shared.registry)?;
    let metrics = Arc::new(Metrics::new(&shared.registry)?);
    let generator = generator::open(shared).await?;
    let user_overrides = user_overrides::open(shared).await?;

    let ingester = if roles.ingester {
        Some(OwnIngester::new(shared, &storage, &health, metrics.clone())?)
    } else {
        joined.members.set_state(InstanceState::Active);
        None
    };
    let live: Arc<dyn LiveSpans> = match &ingester {
        Some(own) => own.ingester.clone(),
        None => Arc::new(NoLiveSpans),
    };
    let engine = querier::engine(shared, &storage, live)?;
    let lifecycle: Arc<dyn Lifecycle> = match &ingester {
        Some(own) => Arc::new(ClusterLifecycle(own.ingester.clone())),
        None => Arc::new(NothingLive),
    };
    let files = storage.files.clone();
    let copies = OwnCopies {
        ingester: lifecycle.clone(),
        filter: filter.clone(),
        engine: engine.clone(),
        files,
    };
    let worker_metrics = WorkerMetrics::new(&shared.registry)?;
    let mut worker = WorkerNode::new(
        engine.clone(),
        &joined.own.address,
        workers.clone(),
        peers.clone(),
        worker_metrics,
    )?
    .with_copies(Arc::new(copies))
    .with_query_threads(
        shared.query.clone(),
        shared.lookups.clone(),
        crate::runtime::rules()?,
    );
    if let (Some(own), Some(filter)) = (&ingester, filter) {
        let sink = generator::with_generator(&generator, own.ingester.clone());
        let sink = filter.before(sink, metrics.clone());
        worker =
            worker.with_holder(Arc::new(CountedIngester { sink, ingester: own.ingester.clone() }));
    }
    let (members, store) = (joined.members.clone(), storage.store.clone());
    let processes = Arc::new(ClusterCopies { members, peers: peers.clone(), store });
    let compactor = compactor::spawn_in_cluster(
        shared,
        &storage,
        &joined,
        roles,
        peers.clone(),
        processes.clone(),
    )?;
    let mut routes = worker.routes();
    if let Some(scheduler) = &compactor.scheduler {
        let queue = JobsForMembers { queue: scheduler.queue(), members: joined.members.clone() };
        routes = routes.add_service(server(Arc::new(queue)));
    }
    let routes = joined.identity.guard(routes.into_axum_router()).into();
    let _checks = spawn_checks(health.clone(), &storage, ingester.as_ref());
    let cluster_port = Task::spawn("cluster port", |stopped| {
        let serving = serve_routes(routes, port.listener, port.options, stopped);
        stopping_if_it_fails(stop.clone(), serving)
    });

    let querier = if roles.query_frontend {
        let metrics = CoordinatorMetrics::new(&shared.registry)?;
        let coordinator = Coordinator::new(engine, workers, peers.clone(), metrics);
        querier::on_query_threads(shared, Arc::new(coordinator))
    } else {
        querier::on_query_threads(shared, Arc::new(NotHere))
    };
    let rings = {
        let members = joined.members.clone();
        Box::new(move |role| members.ring_of(role))
    };
    let log = ObjectLogSettings { linger: settings.ingester.log.linger };
    let limits = shared.overrides.clone();
    let sink =
        Arc::new(Forward::new(rings, limits, peers, log, metrics.clone(), &shared.registry)?);
    // Every process can store tables that clients send to its API, but only distributors listen for
    // senders.
    let receivers = if roles.distributor { receivers } else { no_receivers() };
    let (receivers, tables) = distributor::open(shared, receivers, sink, metrics).await?;
    let indexing_trigger = Some(compactor.indexing_trigger(&storage));
    let process = Process::new(
        shared.clone(),
        &storage,
        lifecycle,
        processes,
        indexing_trigger,
        stop.clone(),
    );
    let process = Arc::new(process.among(health.clone()));
    let name = joined.own.instance;
    let member = ClusterParts {
        members: joined.members,
        name,
        roles,
        health,
        ingester,
        cluster_port,
        _checks,
    };
    Ok(OpenRoles {
        storage,
        generator,
        user_overrides,
        querier,
        process,
        receivers,
        tables,
        compaction: compactor.tasks,
        ingester: None,
        member: Some(member),
    })
}

/// Starts the self-checks and probes. They end when the result is dropped.
fn spawn_checks(
    health: Arc<HealthMonitor>,
    storage: &Storage,
    own: Option<&OwnIngester>,
) -> JoinSet<()> {
    let (store, ingester) = (storage.store.clone(), own.map(|it| it.ingester.clone()));
    JoinSet::from_iter([async move { health.run(store, ingester).await }])
}

/// The parts of a process that exist only in a cluster.
pub(crate) struct ClusterParts {
    pub(super) members: Arc<Membership>,
    /// The name of this process in the cluster.
    pub(crate) name: String,
    pub(crate) roles: Roles,
    health: Arc<HealthMonitor>,
    ingester: Option<OwnIngester>,
    cluster_port: Task,
    _checks: JoinSet<()>,
}

impl ClusterParts {
    /// Returns a function that lists the names of the living query-frontends.
    pub(crate) fn frontends(&self) -> Arc<dyn Fn() -> Vec<String> + Send + Sync> {
        let members = self.members.clone();
        Arc::new(move || super::members::names_of(&members, Role::QueryFrontend))
    }

    /// Waits until the ingester stores spans and the other processes that this one needs are there,
    /// or until the process is asked to stop.
    pub(super) async fn wait_until_ready(&self, stop: &StopAsked) {
        if let Some(own) = &self.ingester {
            own.wait_until_ready(stop).await;
        }
        tokio::select! {
            () = wait_for_others(self.roles, &self.health) => {}
            () = stop.asked() => {}
        }
    }

    /// Announces the shutdown, and stops the ingester if there is one. All live spans become blocks, whether or not a
    /// flush was requested, because nothing stays on this machine.
    pub(super) async fn stop_ingester(&mut self) -> Result<()> {
        match self.ingester.take() {
            Some(own) => own.leave().await,
            None => {
                self.members.set_state(InstanceState::Leaving);
                Ok(())
            }
        }
    }

    /// Closes the cluster port and leaves the cluster. Errors: those of the port.
    pub(super) async fn leave(self) -> Result<()> {
        let result = self.cluster_port.stop().await;
        self.members.leave().await;
        result
    }
}

/// Divides the limits that count for the whole cluster among the processes that apply them.
fn share_limits(shared: &ProcessContext, members: &Arc<Membership>, roles: Roles) {
    let count = |role| {
        let members = members.clone();
        move || members.ring_of(role).members.len()
    };
    shared.overrides.share_rates(count(Role::Distributor));
    if let Some(access) = &shared.access {
        let role = if roles.distributor { Role::Distributor } else { Role::QueryFrontend };
        access.share_limits(count(role));
    }
}

/// Waits until the processes that `roles` depend on are members of the cluster. Only then can this
/// process do its work and report that it is ready.
async fn wait_for_others(roles: Roles, health: &HealthMonitor) {
    if roles.distributor {
        wait_for("an ingester that accepts spans", || health.has_reached_ingester()).await;
    }
    if roles.query_frontend {
        let members = &health.joined.members;
        let has = |role| members.members().iter().any(|it| is_here(it) && it.has_role(role));
        wait_for("a querier", || has(Role::Querier) || has(Role::Ingester)).await;
    }
}

/// Waits until this process knows another one that it needs. Gives up after [`OTHERS_WAIT`].
async fn wait_for(what: &str, is_known: impl Fn() -> bool) {
    let waited = Stopwatch::start();
    while !is_known() {
        if waited.elapsed() >= OTHERS_WAIT {
            tracing::warn!("timed out waiting for {what}; starting without one");
            return;
        }
        if waited.elapsed() < OTHERS_LOOK {
            tracing::info!("waiting for {what}");
        }
        tokio::time::sleep(OTHERS_LOOK).await;
    }
}

/// Returns the settings of a process that listens for no senders.
fn no_receivers() -> ReceiverSettings {
    let mut none = ReceiverSettings::default();
    (none.otlp.grpc_endpoint, none.otlp.http_endpoint) = (None, None);
    none
}

/// The port on which the processes of a cluster ask each other.
struct ClusterPort {
    listener: TcpListener,
    options: ServeOptions,
    number: u16,
}

impl ClusterPort {
    async fn bind(shared: &ProcessContext, tls: Option<TlsSettings>) -> Result<Self> {
        let section = &shared.settings.cluster;
        let host = match section.listen_address.as_str() {
            "" => "0.0.0.0",
            address => address,
        };
        let endpoint = format!("{host}:{}", section.listen_port);
        let failed = |error: std::io::Error| Error::unavailable(error.to_string());
        let bound = skein_net::listen(&endpoint).await.map_err(failed)?;
        let is_verifying =
            tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::RequireAndVerify);
        let sites = SiteGate {
            address: bound.address,
            allowed_hosts: Vec::new(),
            requires_keys: false,
            policy: Pages::Own,
            next: None,
        };
        let options = ServeOptions {
            gate: Some(Arc::new(sites)),
            tls: query_frontend::certificates("server.grpc_tls_config", tls)?,
            allows_plaintext: shared.settings.server.tls_allow_plaintext,
            grace: shared.settings.server.graceful_shutdown_timeout,
            frame_bytes_max: FRAME_BYTES_MAX,
            ..ServeOptions::default()
        };
        if !is_verifying && !bound.address.ip().is_loopback() {
            tracing::warn!(
                address = %bound.address,
                "the cluster port gives read access to every tenant and requires no client \
                 certificate; restrict it to cluster members"
            );
        }
        let listener = bound.sockets.into_iter().next();
        let listener =
            listener.ok_or_else(|| Error::internal("the cluster port has no listener"))?;
        Ok(Self { number: bound.address.port(), listener, options })
    }
}

/// The ingester of this process. The task `keeping` begins its log, and takes over the logs of
/// ingesters that have died.
struct OwnIngester {
    ingester: Arc<ClusterIngester>,
    neighbours: Arc<Ingesters>,
    keeping: Task,
}

impl OwnIngester {
    fn new(
        shared: &Arc<ProcessContext>,
        storage: &Storage,
        health: &Arc<HealthMonitor>,
        metrics: Arc<Metrics>,
    ) -> Result<Self> {
        let neighbours = Arc::new(Ingesters::new(health.clone()));
        let (own, join_wait) = (health.joined.own.clone(), shared.settings.cluster.join_wait);
        let (ingester, keeping) =
            in_cluster(shared, storage, own, join_wait, neighbours.clone(), metrics)?;
        Ok(Self { ingester, neighbours, keeping })
    }

    /// Waits until the ingester stores spans, or until the process is asked to stop.
    async fn wait_until_ready(&self, stop: &StopAsked) {
        tokio::select! {
            () = self.ingester.ready() => {}
            () = stop.asked() => {}
        }
    }

    /// Stores no more spans, and writes all live ones as blocks.
    async fn leave(self) -> Result<()> {
        self.neighbours.leave();
        self.keeping.stop().await?;
        self.ingester.leave().await
    }
}

/// The ingester as distributors reach it: `sink` stores their spans and counts them for the metrics
/// generator, and `ingester` names the logs whose live spans this process has.
struct CountedIngester {
    sink: Arc<dyn TraceSink>,
    ingester: Arc<ClusterIngester>,
}

#[async_trait]
impl TraceSink for CountedIngester {
    async fn push(
        &self,
        tenant: &TenantId,
        payload: Payload,
        metrics: SpanMetrics,
    ) -> Result<PushSummary> {
        self.sink.push(tenant, payload, metrics).await
    }
}

impl LogHolder for CountedIngester {
    fn logs(&self, tenant: Option<&TenantId>) -> Vec<String> {
        self.ingester.logs(tenant)
    }
}

/// The lifecycle of a process without an ingester.
struct NothingLive;

#[async_trait]
impl Lifecycle for NothingLive {
    async fn flush(&self, _: Option<TenantId>) -> Result<()> {
        Ok(())
    }

    async fn clear_logs(&self) -> Result<()> {
        Ok(())
    }

    async fn stop(&self, _: bool) -> Result<()> {
        Ok(())
    }
}
