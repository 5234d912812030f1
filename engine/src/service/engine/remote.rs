//! Live spans across processes: the lists that this engine gives to others, and queries over the
//! live spans of others.
//!
//! On a cluster the coordinator asks every worker for its live spans first and reads the blocklist
//! second ([`Engine::plan_scan`]). A worker also names its newest blocks. So spans that were flushed a
//! moment ago are found even if the coordinator's catalog has not polled the store since.

use std::{collections::BTreeSet, collections::HashSet, sync::Arc};

use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_blocks::native::writer::{BlockObjects, write_block};
use skein_catalog::hidden::HiddenTraces;
use skein_query::{
    TagNames, TagNamesRequest, TagValues, TagValuesRequest, TraceRequest, TraceResult,
};
use skein_source::{
    MemorySource, SourceRef,
    live::{LiveHeadBlock, LiveListing, LiveTraces, RemoteLive, outdated},
    outline::{LiveOutline, size_of_sources, times_of},
    remote::{ColumnRead, LeasedSpans},
    split::add_common,
    split::{merge_traces, only_span_keys},
    stats::ScanMetrics,
};
use skein_spans::{BlockId, gather::OrderedSpans, schema::ColumnPolicy, set::SpanSet};
use skein_summary::columns::ColumnsBuilder;

use super::{
    Engine, PlannedScan, block_finder::last_second_of, head_blocks::HeadBlocks,
    local_live::live_traces, split_planner::Evaluated,
};
use crate::{
    service::trace::TraceSources, service::trace::traces_in, sql::block_choice::BlockNeed,
};

/// The name under which responses about leased spans are reserved.
const LEASED: &str = "live spans for another process";

/// The live spans of this process, for other processes.
#[derive(Debug, Default)]
pub struct LocalListing {
    /// The head blocks that are not empty, each with its spans in block order. Another process can
    /// fetch a listed version for a limited time, also after the flush.
    pub head_blocks: Vec<(LiveHeadBlock, Arc<MemorySource>)>,
    /// The newest blocks. The list is made after that of the live spans, so it includes spans that
    /// were flushed in between.
    pub recent_blocks: Vec<BlockId>,
}

impl Engine {
    /// Lists the live spans of this process. Cost: puts the spans that are new since the last
    /// listing into block order, about 200 ns per span.
    pub fn list_live(&self, tenant: &TenantId) -> LocalListing {
        let live = self.core.live.spans.live(tenant);
        let ordered = |head_block: LiveHeadBlock| {
            self.core.caches.live_spans.listed.add(tenant, &head_block);
            let source = self.core.caches.live_spans.order(tenant, &head_block, true);
            (head_block, source)
        };
        let head_blocks =
            live.into_iter().filter(|head_block| !head_block.set.is_empty()).map(ordered).collect();
        LocalListing { head_blocks, recent_blocks: self.recent_blocks(tenant) }
    }

    /// Returns the ids of all blocks that are so new that other catalogs may lack them.
    pub(super) fn recent_blocks(&self, tenant: &TenantId) -> Vec<BlockId> {
        self.core.catalog.recent_blocks(tenant, self.settings.recent_block_age)
    }

    /// Returns live spans as a block, for another process: those of the traces `ids`, or all.
    /// With `keys_only`, the spans of `ids` have only their ids and times.
    /// `block` is the id of their future block and `version` the listed version. Returns None if
    /// there are no such spans. Cost: about 2 µs per span. Errors: `Unavailable` if this version is
    /// gone.
    pub fn live_traces(
        &self,
        tenant: &TenantId,
        block: BlockId,
        version: u64,
        ids: Option<&[u128]>,
        keys_only: bool,
    ) -> Result<Option<BlockObjects>> {
        let source = self.core.live.listed(tenant, block, version)?;
        let Some(ids) = ids else { return self.block_of(source.spans().set.clone()) };
        if keys_only {
            return self.block_of(only_span_keys(&source, ids));
        }
        let mut own = HashSet::new();
        add_common(ids, source.trace_index().ids(), &mut own);
        source.spans().set.only_traces(&own).map_or(Ok(None), |set| self.block_of(set))
    }

    /// Works like [`live_traces`](Self::live_traces), but keeps the spans as `lease`, and returns only
    /// their description.
    pub fn lease_live(
        &self,
        tenant: &TenantId,
        block: BlockId,
        version: u64,
        ids: Option<&[u128]>,
        lease: &str,
    ) -> Result<Option<Bytes>> {
        let source = self.core.live.listed(tenant, block, version)?;
        let Some(spans) = LeasedSpans::of(source, ids) else { return Ok(None) };
        let (description, memory) = (spans.describe()?, self.reservation(LEASED));
        memory.grow(description.len())?;
        self.core.caches.live_spans.leases.add(tenant, lease, block, spans);
        Ok(Some(memory.attach_to_bytes(description.into())))
    }

    /// Encodes columns of leased spans. Errors: `Unavailable` if the lease has ended, `Invalid`,
    /// `Exhausted`.
    pub fn read_leased(&self, tenant: &TenantId, lease: &str, read: ColumnRead) -> Result<Bytes> {
        let gone =
            || Error::unavailable("the live spans of this query are no longer available; retry");
        let spans = self.core.caches.live_spans.leases.get(tenant, lease).ok_or_else(gone)?;
        let memory = self.reservation(LEASED);
        let columns = spans.read(read, &memory)?;
        Ok(memory.attach_to_bytes(columns.into()))
    }

    /// Ends a lease.
    pub fn release_live(&self, tenant: &TenantId, lease: &str) {
        self.core.caches.live_spans.leases.release(tenant, lease);
    }

    /// Returns the live spans of the traces `ids` as a block, or None if there are none, and the
    /// newest blocks. The blocks are listed after the live spans are read.
    pub fn live_traces_of<'a>(
        &'a self,
        tenant: &'a TenantId,
        ids: &'a BTreeSet<u128>,
    ) -> BoxFuture<'a, Result<(Option<BlockObjects>, Vec<BlockId>)>> {
        Box::pin(async move {
            let (live, pool) = (self.core.live.spans.live(tenant), &self.core.pools.new_pool());
            let wanted = ids.iter().copied().collect();
            let parts = live
                .iter()
                .filter_map(|head_block| live_traces(&head_block.set, &wanted, pool).transpose())
                .collect::<Result<Vec<SourceRef>>>()?;
            if parts.is_empty() {
                return Ok((None, self.recent_blocks(tenant)));
            }
            let whole = merge_traces(ids, &parts, &ScanMetrics::default(), pool).await?;
            Ok((self.block_of(whole.spans().set.clone())?, self.recent_blocks(tenant)))
        })
    }

    /// Encodes a set as a block, the form in which spans go to another process. Returns None if it
    /// is empty. The bytes carry their memory reservation until they are sent.
    fn block_of(&self, set: SpanSet) -> Result<Option<BlockObjects>> {
        if set.is_empty() {
            return Ok(None);
        }
        let memory = self.reservation("a block for another process");
        memory.grow(set.memory_bytes() + MemorySource::order_bytes(&set))?;
        let mut objects = write_block(&OrderedSpans::of(set, ColumnPolicy::BLOCK))?;
        memory.settle(objects.data.len() + objects.index.len())?;
        objects.data = memory.attach_to_bytes(objects.data);
        Ok(Some(objects))
    }

    /// Returns the attribute names of the live spans of this process, and the newest blocks. The
    /// traces of `deletions` do not count. Errors: those of reading the deletions.
    pub fn live_tag_names<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a TagNamesRequest,
        deletions: &'a [BlockId],
    ) -> BoxFuture<'a, Result<(TagNames, Vec<BlockId>)>> {
        Box::pin(async move {
            let hidden = self.core.reader.hidden_by(tenant, deletions).await?;
            let names = self.names_in(&self.live_sources(tenant), hidden, request).await?;
            Ok((names, self.recent_blocks(tenant)))
        })
    }

    /// Returns the values of an attribute of the live spans of this process, and the newest blocks.
    /// The traces of `deletions` do not count. Errors: those of
    /// [`tag_values`](skein_query::QueryService).
    pub fn live_tag_values<'a>(
        &'a self,
        tenant: &'a TenantId,
        request: &'a TagValuesRequest,
        deletions: &'a [BlockId],
    ) -> BoxFuture<'a, Result<(TagValues, Vec<BlockId>)>> {
        Box::pin(async move {
            let hidden = self.core.reader.hidden_by(tenant, deletions).await?;
            let values = self.values_in(&self.live_sources(tenant), hidden, request).await?;
            Ok((values, self.recent_blocks(tenant)))
        })
    }

    pub(super) fn live_sources(&self, tenant: &TenantId) -> Vec<SourceRef> {
        let live = self.core.live.spans.live(tenant);
        live.iter()
            .filter(|head_block| !head_block.set.is_empty())
            .map(|head_block| self.core.live.order(tenant, head_block) as SourceRef)
            .collect()
    }

    /// Returns the attributes and times of a listed version of live spans. Errors: `Unavailable` if
    /// this version is gone.
    pub fn live_outline(
        &self,
        tenant: &TenantId,
        block: BlockId,
        version: u64,
    ) -> Result<LiveOutline> {
        let listed = self.core.live.listed(tenant, block, version)?;
        let (sources, mut columns) = ([listed as SourceRef], ColumnsBuilder::default());
        columns.add(0, &sources[0]);
        let (spans, row_groups) = size_of_sources(&sources);
        let (columns, times) = (columns.finish(), times_of(&sources));
        let has_links = sources[0].schema().has(skein_spans::schema::Column::Links);
        Ok(LiveOutline { columns, times, spans, row_groups, has_links })
    }

    /// Plans a query over the blocks of this engine and the live spans of other processes. Cost:
    /// reads indexes, and some span ids. Errors: those of `remote` and of the store.
    pub fn plan_scan<'a>(
        &'a self,
        tenant: &'a TenantId,
        needs: &'a [BlockNeed],
        evaluated: Evaluated<'a>,
        remote: &'a dyn RemoteLive,
    ) -> BoxFuture<'a, Result<PlannedScan>> {
        Box::pin(async move {
            // A trace of the time range can have live spans that start hours later.
            let relates_spans = evaluated.relates_spans();
            let of_need = |need: &BlockNeed| {
                last_second_of(need.window.filter(|_| !(relates_spans && need.whole_traces)))
            };
            let last_second = needs.iter().map(of_need).max().unwrap_or(u64::MAX);
            let LiveListing { head_blocks: mut live, recent_blocks } =
                remote.list_until(tenant, last_second).await?;
            let view = self.core.reader.view_with(tenant, &recent_blocks).await?;
            let forms = live.iter().map(|head_block| (head_block.block, &*head_block.replaces));
            let outdated = outdated(forms, &view);
            live.retain(|head_block| !outdated.contains(&head_block.block));
            let ids: Vec<_> = live.iter().map(|it| (it.name(), it.trace_ids.as_slice())).collect();
            let head_blocks =
                HeadBlocks { pinned: &[], local: &self.core.live, own: None, remote: Some(remote) };
            let mut scan =
                self.core.plan_scan(tenant, needs, evaluated, (&ids, head_blocks), &view).await?;
            scan.listed = live.clone();
            Ok(scan)
        })
    }

    /// Returns traces from the blocks of this engine and the live spans of other processes. Errors:
    /// those of `remote` and of the store.
    pub fn traces_with<'a>(
        &'a self,
        tenant: &'a TenantId,
        requests: &'a [TraceRequest],
        remote: &'a dyn RemoteLive,
    ) -> BoxFuture<'a, Result<Vec<TraceResult>>> {
        Box::pin(async move {
            let metrics = ScanMetrics::default();
            let mut finding = Vec::new();
            for request in requests {
                finding.push(self.sources_with(tenant, request, remote, &metrics));
            }
            let sources = try_join_all(finding).await?;
            let pool = self.core.pools.new_pool();
            let reading = traces_in(sources, requests, self.core.returned_max, &metrics, &pool);
            metrics.store.count(Box::pin(reading)).await
        })
    }

    async fn sources_with(
        &self,
        tenant: &TenantId,
        request: &TraceRequest,
        remote: &dyn RemoteLive,
        metrics: &ScanMetrics,
    ) -> Result<TraceSources> {
        let TraceRequest { id, window, .. } = *request;
        let LiveTraces { sources, recent_blocks } =
            remote.traces_until(tenant, &[id], last_second_of(window)).await?;
        let view = self.core.reader.view_with(tenant, &recent_blocks).await?;
        if HiddenTraces::of(tenant, &view)?.has(u128::from_be_bytes(id.0)) {
            return Ok(TraceSources::default());
        }
        Ok(self.core.blocks_with(tenant, &view, id, window, metrics).await?.with(sources))
    }
}
