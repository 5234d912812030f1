//! A worker: a process whose live spans and CPUs other processes use. (The target `backend-worker`,
//! which merges blocks, is something else.) It has one port for two services: the worker service of
//! datafusion-distributed runs parts of plans, and `action_service` receives pushed spans and
//! questions about live spans.

use std::{
    future::{Future, ready},
    sync::Arc,
};

use datafusion::{common::Result as DataFusionResult, execution::SessionStateBuilder};
use datafusion_distributed::{DistributedExt, Worker, WorkerQueryContext};
use skein_base::error::{Error, Result};
use skein_engine::{
    memory::pool_over,
    plan::deadline::ScanDeadline,
    service::engine::Engine,
    sql::{
        session::with_statement_functions,
        worker_memory::{RunOptions, WorkerRuntimes},
    },
};
use skein_net::{ServeOptions, serve};
use skein_wire::{
    peers::{Peers, Workers, worker_name, worker_url},
    push::LogHolder,
};
use tokio::{net::TcpListener, runtime::Handle};
use tonic::service::Routes;

use crate::{
    cluster::{
        action_service::ActionService,
        analyses::Analyst,
        codec::PlanCodec,
        erasure::CopyHolder,
        live_client::LiveClient,
        live_service::LiveService,
        peer_errors::keep_kinds,
        plan_channels::PlanChannels,
        push_service::PushService,
        threads::{OnQueryThreads, QueryThreads},
    },
    metrics::WorkerMetrics,
};

/// A worker that does not serve yet.
pub struct WorkerNode {
    analyst: Analyst,
    worker: Worker,
    holder: Option<Arc<dyn LogHolder>>,
    copies: Option<Arc<dyn CopyHolder>>,
    metrics: WorkerMetrics,
    threads: QueryThreads,
}

impl WorkerNode {
    /// Makes a worker with the blocks and live spans of `engine`. Others reach it at `url`.
    /// `workers` are all workers of the cluster, reached through `peers`; plans need them if their
    /// stages read from each other. Errors: `Invalid` if `url` is not an address.
    pub fn new(
        engine: Arc<Engine>,
        url: &str,
        workers: Arc<dyn Workers>,
        peers: Peers,
        metrics: WorkerMetrics,
    ) -> Result<Self> {
        let remote = Arc::new(LiveClient::new(workers, peers.clone(), engine.pools().clone()));
        let resolver =
            engine.cluster_resolver(Some(worker_name(&worker_url(url)?)), remote.clone());
        let codec = Arc::new(PlanCodec::new(resolver.clone()));
        let runtimes = WorkerRuntimes::new(engine.pools().clone());
        let worker = Worker::from_session_builder(move |context: WorkerQueryContext| {
            ready(within_limits(context, &runtimes).map(|builder| {
                builder
                    .with_distributed_user_codec_arc(codec.clone())
                    .with_distributed_channel_resolver(PlanChannels(peers.clone()))
                    .with_distributed_worker_plan_rewrite_handler(keep_kinds)
                    .build()
            }))
        });
        let analyst = Analyst { engine, remote, resolver };
        Ok(Self {
            analyst,
            worker,
            holder: None,
            copies: None,
            metrics,
            threads: QueryThreads::default(),
        })
    }

    /// Adds the ingester of this process, which stores the spans that distributors send.
    pub fn with_holder(mut self, holder: Arc<dyn LogHolder>) -> Self {
        self.holder = Some(holder);
        self
    }

    /// Adds the logs and caches of this process, which the scheduler has cleared after a deletion.
    pub fn with_copies(self, copies: Arc<dyn CopyHolder>) -> Self {
        Self { copies: Some(copies), ..self }
    }

    /// Runs queries, lookups and rules on these threads instead of those that serve the port.
    pub fn with_query_threads(self, queries: Handle, lookups: Handle, rules: Handle) -> Self {
        let [queries, lookups, rules] = [queries, lookups, rules].map(Some);
        Self { threads: QueryThreads { queries, lookups, rules }, ..self }
    }

    /// Returns the services of this worker, for a server that has more of them.
    pub fn routes(self) -> Routes {
        let threads = self.threads;
        let actions = ActionService {
            pushes: PushService::new(self.holder),
            live: LiveService::new(self.analyst),
            copies: self.copies,
            metrics: self.metrics,
            threads: threads.clone(),
        };
        let plans = OnQueryThreads { service: self.worker.into_worker_server(), threads };
        Routes::new(plans).add_service(actions.into_server())
    }

    /// Serves requests until `stop` ends, then finishes those in progress. Errors: none, as in
    /// [`skein_net::serve()`].
    pub async fn serve(self, listener: TcpListener, stop: impl Future<Output = ()>) -> Result<()> {
        serve_routes(self.routes(), listener, ServeOptions::default(), stop).await
    }
}

/// Begins the session of a task, with the memory limit that its coordinator has sent.
fn within_limits(
    WorkerQueryContext { mut builder, headers }: WorkerQueryContext,
    runtimes: &WorkerRuntimes,
) -> DataFusionResult<SessionStateBuilder> {
    builder.set_distributed_option_extension_from_headers::<RunOptions>(&headers)?;
    builder.set_distributed_option_extension_from_headers::<ScanDeadline>(&headers)?;
    let options = builder.config().as_ref().and_then(|config| config.options().extensions.get());
    let runtime = runtimes.for_task(options)?;
    Ok(with_statement_functions(builder, pool_over(runtime.memory_pool.clone()))
        .with_runtime_env(runtime))
}

/// Serves the services of a process for others of its cluster, see [`WorkerNode::serve`].
pub async fn serve_routes(
    routes: Routes,
    listener: TcpListener,
    options: ServeOptions,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let served = serve(listener, routes.into_axum_router(), None, options, stop).await;
    served.map_err(|e| Error::unavailable("serving a worker").with_source(e))
}
