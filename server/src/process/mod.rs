//! Builds, serves and stops the [roles](crate::roles) in a fixed order, and has the parts that they
//! share.
//!
//! | module | job |
//! |---|---|
//! | [`storage`] | the object store and the catalog of its blocks |
//! | [`access`] | what each path needs, and the keys of the identity provider |
//! | `single` | builds all roles for one process |
//! | [`cluster`] | builds a part of the roles, which work together with other processes |
//! | [`members`] | the other processes of a cluster |
//! | `admission` | which of these processes share the store of this one |
//! | `identity` | refuses internal calls that are meant for another process or cluster |
//! | `health` | self-checks, probes of peers, and readiness in a cluster |
//! | [`memory`] | how much memory each part may take |
//! | [`control`] | readiness, signals, `/flush` and `/shutdown` |
//! | `erasure` | clears the logs and caches of all processes after a deletion |
//! | `local_files` | the files on this machine that may have copies of deleted traces |
//! | `tempo_log` | a warning about spans that a Tempo has left in its log |
//! | `wal_checks` | looks for unflushed spans that no replay brings back |
//! | `write_checks` | whether the directories and the bucket accept writes |
//! | `disk_space` | the free space on the disks of the WAL and of local blocks |
//! | `misplaced` | a warning about blocks that lie one folder away from where the settings look |
//! | [`tasks`] | background tasks, and those that every process runs |
//! | `neighbours` | which ingesters of a cluster have died, and who takes over their logs |
//! | `not_here` | the query API of a process that answers no queries |
//! | `ring_pages` | the pages about the members of a cluster |
//! | `intake` | the pages about ingestion rules and received bytes |
//! | [`overrides`] | the limits of each tenant |
//! | `rules_marker` | refuses a start with an empty overrides file that has had ingestion rules |
//! | [`user_overrides`] | limits that tenants set themselves, and `/api/overrides` |
//!
//! **Start.** First the ports of the API are bound, so that a port in use fails at once. Then the
//! store is opened, the log is replayed, and receivers and API are served. Only then is the process
//! ready.
//!
//! **Stop.** `/ready` fails for `shutdown_delay`. Then rules and receivers end, then background work, and
//! live spans are flushed or stay in the log. Then the API ends, so that all acknowledged spans can
//! be queried for as long as it answers. In a cluster, the ingester flushes and leaves right after
//! the receivers, and the process leaves the cluster after the API has ended. The metrics generator
//! sends its samples last.

pub mod access;
mod admission;
pub mod cluster;
pub mod control;
mod disk_space;
mod erasure;
mod health;
mod identity;
mod intake;
mod local_files;
pub mod members;
pub mod memory;
mod misplaced;
mod neighbours;
mod not_here;
pub mod overrides;
mod ring_pages;
mod rules_marker;
mod single;
pub mod storage;
pub mod tasks;
pub mod tempo_log;
pub mod user_overrides;
pub(crate) mod wal_checks;
mod write_checks;

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use cluster::ClusterParts;
use control::{Process, StopHandle};
use memory::MemoryBudgets;
use overrides::Overrides;
use prometheus::Registry;
use skein_base::{
    allocator,
    clock::{Clock, SystemClock},
    error::Result,
};
use skein_config::{Loaded, Settings, cluster::Mode};
use skein_engine::memory::QueryMemory;
use skein_generator::{generator::Generator, usage::UsageTracker};
use skein_ingest::receivers::all::ReceiverServer;
use skein_net::{Readiness, access::Access};
use skein_query::writer::SpanWriter;
use storage::Storage;
use tasks::{CommonTasks, Ports, Task, stop_all};
use user_overrides::UserOverridesStore;

use crate::{
    roles::{generator, ingester::Ingester, querier::Querier, query_frontend, ruler},
    runtime,
};

/// The values that every role needs.
pub struct ProcessContext {
    /// The settings.
    pub settings: Settings,
    /// The registry for metrics.
    pub registry: Registry,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The limits of all tenants.
    pub overrides: Arc<Overrides>,
    /// Counts received bytes by attribute. None unless cost attribution is enabled.
    pub usage: Option<Arc<UsageTracker>>,
    /// Decides who may do what. None lets everybody do everything.
    pub access: Option<Arc<Access>>,
    /// Follows `/ready`.
    pub readiness: Readiness,
    /// The threads for queries and scheduling. The network, the log and live spans have other
    /// threads, see [`runtime`](crate::runtime).
    pub query: tokio::runtime::Handle,
    /// The threads for traces by id, and for the names and values of attributes.
    pub lookups: tokio::runtime::Handle,
    /// The threads for rules and their queries. None without `ruler.directory`.
    pub rules: Option<tokio::runtime::Handle>,
    /// The memory of all queries, once the engine exists. The API counts its answers in it.
    pub query_memory: OnceLock<Arc<QueryMemory>>,
}

/// The roles of a process after [`single::open`] or [`cluster::open`] has built them. Receivers and
/// API are not served yet.
struct OpenRoles {
    storage: Storage,
    generator: Arc<Generator>,
    user_overrides: Option<Arc<UserOverridesStore>>,
    querier: Querier,
    process: Arc<Process>,
    receivers: ReceiverServer,
    /// Stores the tables of spans that clients send to the API.
    tables: Arc<dyn SpanWriter>,
    /// The running scheduler and worker.
    compaction: Vec<Task>,
    /// The ingester of a single process. In a cluster, `member` has the ingester.
    ingester: Option<Ingester>,
    /// None in a single process.
    member: Option<ClusterParts>,
}

/// The addresses on which the process listens.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// The query API over HTTP, and gRPC on the same port.
    pub http: SocketAddr,
    /// The query API over gRPC.
    pub grpc: SocketAddr,
    /// Jaeger's query API without a prefix.
    pub jaeger_query: Option<SocketAddr>,
    /// OTLP over gRPC.
    pub otlp_grpc: Option<SocketAddr>,
    /// OTLP over HTTP.
    pub otlp_http: Option<SocketAddr>,
    /// Whether OTLP over gRPC and OTLP over HTTP use TLS.
    pub otlp_has_tls: (bool, bool),
    /// The receivers of other protocols, with their names.
    pub others: Vec<(&'static str, SocketAddr)>,
}

impl Addresses {
    /// Returns each address with its name.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let all = [
            ("http", Some(self.http)),
            ("grpc", Some(self.grpc)),
            ("jaeger query", self.jaeger_query),
            ("otlp grpc", self.otlp_grpc),
            ("otlp http", self.otlp_http),
        ];
        let all = all.into_iter().filter_map(|(name, address)| Some((name, address?)));
        all.chain(self.others.iter().copied())
    }
}

/// Runs all roles until the process is stopped. In a cluster, `joined` is called with the address
/// at which this process gossips, long before it is ready. `ready` is called when everything is
/// served. Neither may block.
pub fn run(
    loaded: Loaded,
    joined: impl FnOnce(SocketAddr),
    ready: impl FnOnce(Addresses, StopHandle),
) -> Result<()> {
    // With generic arguments, each caller would compile the whole startup again.
    run_boxed(loaded, Box::new(joined), Box::new(ready))
}

#[allow(
    clippy::disallowed_methods,
    reason = "the one place where the server's runtimes are entered"
)]
fn run_boxed(
    loaded: Loaded,
    joined: Box<dyn FnOnce(SocketAddr) + '_>,
    ready: Box<dyn FnOnce(Addresses, StopHandle) + '_>,
) -> Result<()> {
    if let Some(warning) = crate::version::UNOPTIMISED {
        tracing::warn!("{warning}");
    }
    let total_bytes = MemoryBudgets::of(&loaded.settings).total_bytes;
    allocator::keep_within(total_bytes);
    runtime::size_for(total_bytes);
    let io = runtime::io()?;
    let query = runtime::query()?;
    let result = io.block_on(serve(loaded, query.handle().clone(), joined, ready));
    // Do not wait for tasks that still run. They were cancelled or have no effect any more.
    query.shutdown_background();
    io.shutdown_background();
    result
}

async fn serve(
    loaded: Loaded,
    query: tokio::runtime::Handle,
    joined: impl FnOnce(SocketAddr),
    ready: impl FnOnce(Addresses, StopHandle),
) -> Result<()> {
    let Loaded { settings, receivers, tenant_file, .. } = loaded;
    let registry = Registry::new();
    MemoryBudgets::of(&settings).announce(&settings, &registry)?;
    let overrides =
        Arc::new(Overrides::open(settings.overrides.defaults.clone(), tenant_file, &registry)?);
    for warning in skein_config::incomplete::warnings(&settings, &overrides.tenants()) {
        tracing::warn!("configuration: {warning}");
    }
    write_checks::check_directories(&settings)?;
    let access = access::open(&settings, &registry)?;
    let shared = Arc::new(ProcessContext {
        query_memory: OnceLock::new(),
        usage: intake::usage_tracker(&settings, &overrides),
        readiness: Readiness::default(),
        lookups: runtime::lookups()?,
        rules: settings.ruler.is_on().then(runtime::rules).transpose()?,
        settings,
        registry,
        clock: Arc::new(SystemClock),
        overrides,
        access,
        query,
    });
    control::register_metrics(&shared.registry, &shared.settings.target)?;
    let mode = shared.settings.mode()?;
    let (stop, stop_asked) = StopHandle::new();
    control::stop_on_signals(stop.clone())?;
    let listeners = query_frontend::bind(&shared.settings).await?;
    let roles = match mode {
        Mode::Single => single::open(&shared, receivers, &stop).await?,
        Mode::Cluster(roles) => cluster::open(&shared, roles, receivers, &stop, joined).await?,
    };
    let OpenRoles {
        storage,
        generator,
        user_overrides,
        mut querier,
        process,
        receivers,
        tables,
        compaction,
        ingester,
        mut member,
    } = roles;
    let ruler =
        ruler::open(&shared, &storage, &mut querier, &generator, member.as_ref(), &listeners)
            .await?;
    let api = query_frontend::open(&shared, &storage, querier, tables, process.clone())?;
    let mut pages = generator::pages(&generator, &shared.settings).merge(ruler.pages.clone());
    pages = pages.merge(intake::pages(&shared));
    if let Some(member) = &member {
        pages = pages.merge(ring_pages::pages(&member.members, &shared.registry)?);
    }
    let ports = Ports { receivers, api, listeners, pages };
    let addresses = ports.addresses();
    let disks = disk_space::Disks::of(&shared)?;
    let _following = process.follow_readiness();
    let tasks = CommonTasks::start(&shared, &storage, ports, user_overrides, disks, &stop).await;
    if let Some(member) = &member {
        member.wait_until_ready(&stop_asked).await;
    }
    let ruler = ruler.spawn()?;
    process.set_running();
    ready(addresses, stop);

    let flush_all =
        stop_asked.wait().await || shared.settings.ingester.flush_all_on_shutdown == Some(true);
    process.set_stopping();
    tracing::info!("stopping");
    tokio::time::sleep(shared.settings.shutdown_delay).await;
    // The order matters, see the module. Each role is stopped even if an earlier one failed, and
    // the first error is returned.
    let mut result = stop_all(ruler).await;
    result = result.and(tasks.receivers.stop().await);
    if let Some(member) = &mut member {
        result = result.and(member.stop_ingester().await);
    }
    result = result.and(stop_all(compaction).await);
    result = result.and(stop_all(tasks.refreshers).await);
    if let Some(ingester) = ingester {
        result = result.and(ingester.cutting.stop().await);
        result = result.and(ingester.lifecycle.stop(flush_all).await);
    }
    result = result.and(tasks.api.stop().await);
    if let Some(member) = member {
        result = result.and(member.leave().await);
    }
    // The generator may wait a minute for a Prometheus. If the process is killed meanwhile, only
    // samples are lost.
    result = result.and(generator.stop().await);
    tracing::info!("stopped");
    result
}
