//! Opens sources by name in a cluster: blocks from the store, live spans of this process from its
//! engine, and live spans of other workers over the network.
//!
//! Plans run each scan where its data are. In some cases a scan runs elsewhere: a plan that is not
//! divided runs on the coordinator, and the children of a union may run on any worker. Then the
//! live spans are fetched. This takes longer but returns the same rows.

use std::{any::Any, collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use skein_engine::{
    error::{Error, Result},
    memory::Pool,
    service::engine::Engine,
    source::{
        SourceRef,
        live::RemoteLive,
        scattered::merge_traces,
        set::{SourceName, SourceResolver},
        stats::ScanMetrics,
    },
    tenant::TenantId,
};

/// The number of sources that are opened at the same time. A bucket answers many requests as quickly
/// as one.
const OPENS_AT_ONCE: usize = 128;

/// Opens the sources of a plan, including live spans of other workers.
#[derive(Debug)]
pub struct PeerResolver {
    engine: Arc<dyn SourceResolver>,
    own: Option<Arc<str>>,
    remote: Arc<dyn RemoteLive>,
    pool: Pool,
}

impl PeerResolver {
    /// Makes the resolver of a process. `own` is the name of this process if it is a worker, else
    /// None.
    pub fn new(engine: &Engine, own: Option<Arc<str>>, remote: Arc<dyn RemoteLive>) -> Self {
        Self { engine: engine.resolver(), own, remote, pool: engine.pool().clone() }
    }

    /// Opens one source. Returns None for a source of merged traces: these are scattered over
    /// several of the other sources, and are built from them later.
    async fn open(&self, tenant: &TenantId, name: &SourceName) -> Result<Option<SourceRef>> {
        match name {
            SourceName::Merged { .. } => Ok(None),
            SourceName::Live { id, at: Some(at) } if self.own.as_ref() != Some(&at.worker) => {
                let fetched = self.remote.traces(tenant, *id, at, None).await?.into_iter().next();
                fetched.map(Some).ok_or_else(|| {
                    Error::internal(format!("worker {}: live block {id} has no spans", at.worker))
                })
            }
            name => Ok(self
                .engine
                .resolve(tenant, std::slice::from_ref(name))
                .await?
                .into_iter()
                .next()),
        }
    }
}

#[async_trait]
impl SourceResolver for PeerResolver {
    async fn resolve(&self, tenant: &TenantId, names: &[SourceName]) -> Result<Vec<SourceRef>> {
        let opening: Vec<_> = names.iter().map(|name| self.open(tenant, name).boxed()).collect();
        let opened: Vec<Option<SourceRef>> =
            stream::iter(opening).buffered(OPENS_AT_ONCE).try_collect().await?;
        let plain: Vec<SourceRef> = opened.iter().flatten().cloned().collect();
        let mut sources: Vec<SourceRef> = Vec::with_capacity(names.len());
        for (name, source) in names.iter().zip(opened) {
            match (name, source) {
                (_, Some(source)) => sources.push(source),
                (SourceName::Merged { traces }, None) => {
                    let ids: BTreeSet<u128> =
                        traces.iter().map(|id| u128::from_be_bytes(id.0)).collect();
                    let metrics = ScanMetrics::default();
                    sources.push(merge_traces(&ids, &plain, &metrics, &self.pool).await?);
                }
                (name, None) => return Err(Error::internal(format!("{name:?} was not opened"))),
            }
        }
        Ok(sources)
    }

    fn result_cache(&self) -> Option<&(dyn Any + Send + Sync)> {
        self.engine.result_cache()
    }
}
