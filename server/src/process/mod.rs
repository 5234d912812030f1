//! Builds, serves and stops the [roles](crate::roles) in a fixed order, and has the parts that they
//! share.
//!
//! | module | job |
//! |---|---|
//! | [`storage`] | the object store, the list of blocks and its polling |
//! | [`access`] | what each path needs, and the keys of the identity provider |
//! | [`cluster`] | a process with a part of the roles, together with others |
//! | [`members`] | the other processes of a cluster |
//! | [`memory`] | how much memory queries may take |
//! | [`control`] | readiness, signals, `/flush` and `/shutdown` |
//! | `tempo_log` | a warning about spans that a Tempo has left in its log |
//! | `misplaced` | a warning about blocks that lie one folder away from where the settings look |
//! | [`tasks`] | background tasks, and those that every process runs |
//! | `neighbours` | which ingesters of a cluster have died, and who takes over their logs |
//! | `not_here` | the query API of a process that answers no queries |
//! | `ring_pages` | the pages about the members of a cluster |
//! | [`overrides`] | the limits of each tenant |
//! | [`user_overrides`] | limits that tenants set themselves, and `/api/overrides` |
//!
//! **Start.** First the ports of the API are bound, so that a port in use fails at once. Then the
//! store is listed, the log is replayed, and receivers and API are served. Only then is the process
//! ready.
//!
//! **Stop.** `/ready` fails for `shutdown_delay`. Then receivers end, then background work, and
//! live spans are flushed or stay in the log. The API ends last, so that all acknowledged spans can
//! be queried for as long as it answers.

pub mod access;
pub mod cluster;
pub mod control;
pub mod members;
pub mod memory;
mod misplaced;
mod neighbours;
mod not_here;
pub mod overrides;
mod ring_pages;
pub mod storage;
pub mod tasks;
pub mod tempo_log;
pub mod user_overrides;

use std::{net::SocketAddr, sync::Arc};

use control::{Process, StopHandle};
use overrides::Overrides;
use prometheus::Registry;
use skein_base::{
    clock::{Clock, SystemClock},
    error::Result,
};
use skein_config::{Loaded, Settings, cluster::Mode};
use skein_net::access::Access;
use tasks::{CommonTasks, Ports, Task, stop_all};

use crate::{
    roles::{compactor, distributor, generator, ingester, querier, query_frontend},
    runtime,
};

/// The values that every role needs.
pub struct Shared {
    /// The settings.
    pub settings: Settings,
    /// The registry for metrics.
    pub registry: Registry,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The limits of all tenants.
    pub overrides: Arc<Overrides>,
    /// Decides who may do what. None lets everybody do everything.
    pub access: Option<Arc<Access>>,
    /// The threads for queries and compaction. The network, the log and live spans have other
    /// threads, see [`runtime`](crate::runtime).
    pub query: tokio::runtime::Handle,
}

/// The addresses on which the process listens.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// The query API over HTTP, and gRPC on the same port.
    pub http: SocketAddr,
    /// The query API over gRPC.
    pub grpc: SocketAddr,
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
#[allow(
    clippy::disallowed_methods,
    reason = "the one place where the server's runtimes are entered"
)]
pub fn run(
    loaded: Loaded,
    joined: impl FnOnce(SocketAddr),
    ready: impl FnOnce(Addresses, StopHandle),
) -> Result<()> {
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
    let overrides =
        Arc::new(Overrides::open(settings.overrides.defaults.clone(), tenant_file, &registry)?);
    let access = access::open(&settings, &registry)?;
    let shared = Arc::new(Shared {
        settings,
        registry,
        clock: Arc::new(SystemClock),
        overrides,
        access,
        query,
    });
    control::register_metrics(&shared.registry, &shared.settings.target)?;
    if let Mode::Cluster(roles) = shared.settings.mode()? {
        return cluster::serve(shared, roles, receivers, joined, ready).await;
    }
    let (stop, stop_asked) = StopHandle::new();
    control::stop_on_signals(stop.clone())?;

    let listeners = query_frontend::bind(&shared.settings.server).await?;
    let storage = storage::open(&shared).await?;
    let ingest_metrics = Arc::new(skein_ingest::metrics::Metrics::new(&shared.registry)?);
    let mut ingester = ingester::open(&shared, &storage, ingest_metrics.clone()).await?;
    let generator = generator::open(&shared).await?;
    let user_overrides = user_overrides::open(&shared).await?;
    ingester.sink = generator::with_generator(&generator, ingester.sink);
    let querier = querier::open(&shared, &storage, ingester.live.clone())?;
    let process = Arc::new(Process::new(
        shared.clone(),
        storage.catalog.clone(),
        ingester.lifecycle.clone(),
        stop.clone(),
    ));
    let (receivers, tables) =
        distributor::open(&shared, receivers, ingester.sink.clone(), ingest_metrics).await?;
    let api = query_frontend::open(&shared, querier.queries, querier.sql, tables, process.clone())?;

    let compacting = compactor::spawn(&shared, &storage)?;
    let pages = generator::pages(&generator, &shared.settings);
    let ports = Ports { receivers, api, listeners, pages };
    let addresses = ports.addresses();
    let tasks = CommonTasks::start(&shared, &storage, ports, user_overrides, &stop).await;
    process.set_running();
    ready(addresses, stop);

    let flush_all = stop_asked.wait().await || shared.settings.ingester.flush_all_on_shutdown;
    process.set_stopping();
    tracing::info!("stopping");
    control::pause(shared.settings.shutdown_delay).await;
    // The order matters, see the module. Each role is stopped even if an earlier one failed, and
    // the first error is returned.
    let mut result = tasks.receivers.stop().await;
    result = result.and(generator.stop().await);
    result = result.and(compacting.stop().await);
    result = result.and(stop_all(tasks.refreshers).await);
    result = result.and(ingester.cutting.stop().await);
    result = result.and(ingester.lifecycle.stop(flush_all).await);
    result = result.and(tasks.api.stop().await);
    tracing::info!("stopped");
    result
}
