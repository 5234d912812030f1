//! Connections to workers. Each worker has one connection, which all queries and
//! datafusion-distributed share.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use prost::Message;
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_net::tls::client::ClientTls;
use skein_spans::BlockId;
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};
use url::Url;

use crate::status::from_status;

/// If a worker does not accept a connection within this time, it counts as unavailable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a worker is pinged during a request. Short enough to notice a lost worker soon, long
/// enough not to give up a busy one.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The most connections that are kept, far more than a cluster needs. Beyond this number all are
/// dropped and opened again when needed.
const CHANNELS_MAX: usize = 1024;

/// A worker that could not be reached gets no part of a query for this long, if there are others.
/// By then the members of the cluster know whether it is alive.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// A log with live spans.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLog {
    /// The id of the log.
    pub log: Arc<str>,
    /// The worker that holds the log.
    pub worker: Arc<str>,
}

/// The logs of a cluster.
#[derive(Debug, Clone, Default)]
pub struct Logs {
    /// The logs with live spans. An answer is complete only if it covers all of them.
    pub held: Vec<HeldLog>,
    /// The newest blocks of logs that have ended. A log ends when all its spans are in blocks, and
    /// a catalog may not have the newest of these yet.
    pub ended_blocks: Vec<(TenantId, BlockId)>,
}

/// Knows the workers of a cluster. Implemented by the code that manages the membership.
#[async_trait]
pub trait Workers: fmt::Debug + Send + Sync + 'static {
    /// Returns the addresses (`http://host:port`) of the workers that read blocks.
    fn urls(&self) -> Vec<Arc<str>>;

    /// Returns the addresses of further workers, which only read their own live spans.
    fn live_urls(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Returns true if the worker reads the same rollup tables as this process, for the same queries.
    fn reads_rollup_tables(&self, worker: &str) -> bool {
        let _ = worker;
        true
    }

    /// Returns true if the worker understands the plans of this process. This holds for all workers
    /// of [`urls`](Self::urls) and [`live_urls`](Self::live_urls). The live spans of other workers
    /// must be fetched.
    fn understands_plans(&self, worker: &str) -> bool {
        let _ = worker;
        true
    }

    /// Returns true if a worker that gets plans lacks SQL functions or tables of this process.
    fn has_older_sql_revision(&self) -> bool {
        false
    }

    /// Brings the catalog's view of a tenant up to date after the workers have answered. `named`
    /// are the recent blocks in their answers. Errors: those of the store.
    async fn refresh_blocks(&self, tenant: &TenantId, named: &[BlockId]) -> Result<()> {
        let _ = (tenant, named);
        Ok(())
    }

    /// Returns the logs with live spans, or None if every worker of [`urls`](Self::urls) may have
    /// some. With `fresh`, the list is read again, because an earlier one led to a process that is
    /// gone. Errors: `Unavailable`.
    async fn logs(&self, fresh: bool) -> Result<Option<Logs>> {
        let _ = fresh;
        Ok(None)
    }

    /// Returns how long a query waits for a log whose holder is gone until another process serves
    /// it.
    fn live_wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns true if the worker is known to be dead. Its connections may still be open, for
    /// example because it hangs.
    fn is_dead(&self, worker: &str) -> bool {
        let _ = worker;
        false
    }
}

impl Workers for Vec<Arc<str>> {
    fn urls(&self) -> Vec<Arc<str>> {
        self.clone()
    }
}

/// Returns the address in the form that is used as a worker's name: without the slash at the end,
/// which [`Url`] adds.
pub fn worker_name(url: &Url) -> Arc<str> {
    url.as_str().trim_end_matches('/').into()
}

/// Returns the names of the workers that read blocks, sorted, each once. Errors: `Invalid` for a
/// wrong address.
pub fn worker_names(workers: &dyn Workers) -> Result<Vec<Arc<str>>> {
    let mut names = workers
        .urls()
        .iter()
        .map(|url| Ok(worker_name(&worker_url(url)?)))
        .collect::<Result<Vec<_>>>()?;
    names.sort();
    names.dedup();
    Ok(names)
}

/// Parses the address of a worker. Errors: `Invalid`.
pub fn worker_url(worker: &str) -> Result<Url> {
    Url::parse(worker)
        .map_err(|e| Error::invalid(format!("invalid worker address '{worker}'")).with_source(e))
}

/// Connections to workers. They are opened when first needed, and again after they were lost.
/// Clones share them.
#[derive(Debug, Clone)]
pub struct Peers {
    channels: Arc<Mutex<HashMap<Url, Channel>>>,
    /// The workers whose connection has failed, by name.
    avoided: Arc<Mutex<HashMap<Arc<str>, Stopwatch>>>,
    keep_alive: Duration,
    tls: Option<Arc<ClientTls>>,
    workers: Option<Arc<dyn Workers>>,
}

impl Default for Peers {
    fn default() -> Self {
        Self::with_keep_alive(KEEP_ALIVE)
    }
}

impl Peers {
    /// Makes connections that ping their worker at this interval while a request is in progress. If
    /// the worker does not answer within the same time, the connection is closed.
    pub fn with_keep_alive(keep_alive: Duration) -> Self {
        Self {
            channels: Arc::default(),
            avoided: Arc::default(),
            keep_alive,
            tls: None,
            workers: None,
        }
    }

    /// From now on, a request ends with an error if `workers` says that its worker is dead.
    pub fn watching(self, workers: Arc<dyn Workers>) -> Self {
        Self { workers: Some(workers), ..self }
    }

    /// Makes connections that use TLS if `tls` is given.
    pub fn with_tls(tls: Option<Arc<ClientTls>>) -> Self {
        Self { tls, ..Self::default() }
    }

    /// Returns the list of workers that says which of them are dead, if there is one.
    pub fn watched(&self) -> Option<&Arc<dyn Workers>> {
        self.workers.as_ref()
    }

    /// Notes that the connection to a worker has failed.
    pub fn avoid(&self, worker: &Arc<str>) {
        let mut avoided = self.avoided.lock().unwrap_or_else(PoisonError::into_inner);
        if avoided.insert(worker.clone(), Stopwatch::start()).is_none() {
            tracing::warn!(%worker, "worker is unreachable; temporarily excluding it from queries");
        }
    }

    /// Returns the workers without those whose connection has failed a moment ago. Returns all of
    /// them if none would be left.
    pub fn reachable(&self, workers: Vec<Arc<str>>) -> Vec<Arc<str>> {
        let mut avoided = self.avoided.lock().unwrap_or_else(PoisonError::into_inner);
        avoided.retain(|_, since| since.elapsed() < AVOIDED_FOR);
        if workers.iter().all(|worker| avoided.contains_key(worker)) {
            return workers;
        }
        workers.into_iter().filter(|worker| !avoided.contains_key(worker)).collect()
    }

    /// Returns the connection to a worker without waiting for it. Errors: `Invalid` if `url` is not
    /// an address.
    pub fn channel(&self, url: &Url) -> Result<Channel> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(url) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(url.to_string())
            .map_err(|e| Error::invalid(format!("invalid worker address {url}")).with_source(e))?;
        let endpoint = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(self.keep_alive)
            .keep_alive_timeout(self.keep_alive);
        let channel = match &self.tls {
            Some(tls) => endpoint.connect_with_connector_lazy(tls.connector()),
            None => endpoint.connect_lazy(),
        };
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        channels.insert(url.clone(), channel.clone());
        Ok(channel)
    }
}

/// Converts the status of a failed call. If the worker itself sent the error, the error keeps its
/// kind. Otherwise the connection has failed, and the kind is `Unavailable`.
pub fn peer_error(worker: &str, status: &Status) -> Error {
    let error = from_status(status);
    // Earlier versions pass on a refusal of their store.
    let is_of_worker = status.details().is_empty() || error.kind() == ErrorKind::Denied;
    let kind = if is_of_worker { ErrorKind::Unavailable } else { error.kind() };
    Error::new(kind, error.message()).context(format_args!("worker {worker}"))
}

/// Decodes a message of another process. Errors: `Invalid`.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(|e| Error::invalid("decoding a peer message").with_source(e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_was_lost_is_left_out_while_there_are_others() {
        let peers = Peers::default();
        let [a, b]: [Arc<str>; 2] = ["http://a:1".into(), "http://b:1".into()];
        let both = vec![a.clone(), b.clone()];
        assert_eq!(peers.reachable(both.clone()), both);
        peers.clone().avoid(&a);
        assert_eq!(peers.reachable(both.clone()), std::slice::from_ref(&b));
        peers.avoid(&b);
        assert_eq!(peers.reachable(both.clone()), both, "somebody has to be asked");
    }
}
