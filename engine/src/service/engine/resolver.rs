//! Opens the sources that a plan names: blocks, live spans and merged traces.
//!
//! Most scans of live spans run in the process that has these spans. Some run elsewhere, such as
//! the children of a union. Then the spans are fetched, which takes longer but gives the same rows.

use std::{any::Any, sync::Arc};

use async_trait::async_trait;
use futures::future::{try_join, try_join_all};
use hashbrown::HashMap;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_blocks::open_block::OpenBlock;
use skein_catalog::{BlockMeta, period::Periods};
use skein_source::{
    SourceRef,
    live::RemoteLive,
    set::{LiveAt, SourceName, SourceResolver, SourceSet},
};
use skein_spans::{BlockId, TraceId, schema::ColumnSet};

use super::{
    copies::Copies,
    sources::{Core, REQUESTS_AT_ONCE, known_or_else},
};

/// Opens sources with the caches of an engine.
#[derive(Debug)]
pub(super) struct Resolver {
    pub(super) core: Arc<Core>,
    /// The name of this process, if it is a worker of a cluster.
    pub(super) own: Option<Arc<str>>,
    /// Fetches the live spans of other workers. None outside a cluster.
    pub(super) remote: Option<Arc<dyn RemoteLive>>,
}

impl Core {
    /// Returns a resolver for blocks and the live spans of this process.
    pub(super) fn resolver(self: &Arc<Self>) -> Arc<dyn SourceResolver> {
        Arc::new(Resolver { core: self.clone(), own: None, remote: None })
    }
}

#[async_trait]
impl SourceResolver for Resolver {
    async fn resolve(&self, set: &SourceSet) -> Result<Vec<SourceRef>> {
        let (mut sources, merged) = try_join(self.plain(set), self.merged(set)).await?;
        sources.extend(merged);
        Ok(sources)
    }

    fn result_cache(&self) -> Option<&(dyn Any + Send + Sync)> {
        Some(&self.core.caches.partial_series)
    }

    fn periods(&self) -> Option<&Arc<Periods>> {
        Some(&self.core.periods)
    }

    async fn open_settled(&self, metas: &[Arc<BlockMeta>], keep: bool) -> Result<Vec<SourceRef>> {
        let blocks = self.core.open_settled(metas, keep).await?;
        Ok(blocks.into_iter().map(|block| block as SourceRef).collect())
    }

    fn kept_traces_max(&self) -> u64 {
        self.core.kept_traces_max
    }
}

impl Resolver {
    /// Opens the blocks and live spans of `set`, in its order.
    async fn plain(&self, set: &SourceSet) -> Result<Vec<SourceRef>> {
        let (tenant, names) = (set.tenant(), set.plain_names());
        let (blocks, live) =
            try_join(self.blocks(tenant, names), self.live(tenant, names, None)).await?;
        let (mut blocks, mut live) = (blocks.into_iter(), live.into_iter());
        let next = |name: &SourceName| match name {
            SourceName::Block { .. } => blocks.next().map(|block| block as SourceRef),
            _ => live.next(),
        };
        let sources: Option<Vec<SourceRef>> = names.iter().map(next).collect();
        sources.ok_or_else(|| Error::internal("a worker has listed live spans and sent none"))
    }

    /// Opens the merged sources of `set`.
    ///
    /// The first ones have the traces that are scattered over blocks. The same blocks give the same
    /// portions in every process, so these sources come from the cache after the first query.
    /// The others have traces with settled or live spans, and are merged anew.
    async fn merged(&self, set: &SourceSet) -> Result<Vec<SourceRef>> {
        let (tenant, names, metrics) = (set.tenant(), set.merged_names(), &*set.metrics);
        let Some(last) = names.last().and_then(SourceName::merged_traces) else {
            return Ok(Vec::new());
        };
        let number = |id: &TraceId| u128::from_be_bytes(id.0);
        let (from, last) = (set.merged_from(), last.iter().map(number).collect::<Vec<_>>());
        // Fetch the live spans at once. Their listed version may be gone when the blocks are merged.
        let (mut blocks, live) =
            try_join(self.blocks(tenant, from), self.live(tenant, from, Some(&last))).await?;
        // The caches must not remember that a block has no spans, since it may be restored.
        blocks.retain(|block| block.is_readable());
        let (none, no_parts) = (Copies::default(), |_| std::future::ready(Ok(Vec::new())));
        let of_blocks = self
            .core
            .merged_sources(tenant, (Vec::new(), &[]), no_parts, &blocks, &none, metrics)
            .await?;
        if let Some(part) = set.settled() {
            let holders = part.holders(&self.core.periods, tenant).await?;
            let metas: Vec<_> = holders.iter().map(|block| block.meta.clone()).collect();
            blocks.extend(self.core.open_settled(&metas, true).await?);
        }
        let mut sources: Vec<SourceRef> = std::iter::zip(of_blocks, names)
            .map_while(|((name, source), wanted)| (name == *wanted).then_some(source))
            .collect();
        for traces in names[sources.len()..].iter().filter_map(SourceName::merged_traces) {
            let ids = traces.iter().map(number).collect();
            sources.push(self.core.merge_whole(&ids, live.clone(), &blocks, metrics).await?);
        }
        Ok(sources)
    }

    /// Opens the blocks among `names`, many at the same time. The catalog need not know them yet.
    async fn blocks(&self, tenant: &TenantId, names: &[SourceName]) -> Result<Vec<Arc<OpenBlock>>> {
        let ids: Vec<BlockId> = names.iter().filter_map(SourceName::block).collect();
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let listed = self.core.catalog.snapshot(tenant);
        let known: HashMap<_, _> = listed.blocklist.known().map(|meta| (meta.id, meta)).collect();
        let in_catalog = |id: &BlockId| known.get(id).map(|&meta| meta.clone());
        let in_store = |id: &BlockId| self.core.meta_in_store(tenant, *id);
        let metas = known_or_else(&ids, in_catalog, in_store, REQUESTS_AT_ONCE).await?;
        self.core.open_each(&metas, ColumnSet::All).await
    }

    /// Returns the live spans among `names`, one source for each. With `traces`, other workers send
    /// only these traces, in any number of sources.
    async fn live(
        &self,
        tenant: &TenantId,
        names: &[SourceName],
        traces: Option<&[u128]>,
    ) -> Result<Vec<SourceRef>> {
        let mut opening = Vec::new();
        for name in names {
            if let SourceName::Live { id, at } = name {
                opening.push(self.generation(tenant, *id, at.as_ref(), traces));
            }
        }
        Ok(try_join_all(opening).await?.into_iter().flatten().collect())
    }

    /// Returns the live spans that will become block `id`.
    async fn generation(
        &self,
        tenant: &TenantId,
        id: BlockId,
        at: Option<&LiveAt>,
        traces: Option<&[u128]>,
    ) -> Result<Vec<SourceRef>> {
        if let (Some(remote), Some(at)) = (&self.remote, at)
            && self.own.as_ref() != Some(&at.worker)
        {
            return remote.traces(tenant, id, at, traces).await;
        }
        let live = self.core.live.live(tenant);
        let source: SourceRef = match (at, live.iter().find(|own| own.block == id)) {
            (Some(at), _) => self.core.listed(tenant, &live, id, at.version)?,
            (None, Some(generation)) => self.core.order(tenant, generation),
            (None, None) => self.core.open(&self.core.meta_in_store(tenant, id).await?).await?,
        };
        Ok(vec![source])
    }
}
