//! Live spans as the engine sees them.
//!
//! The engine reads the live spans of its own process through [`LiveSpans`], which the ingester
//! implements. It reads those of other processes through [`RemoteLive`], which `skein-flight`
//! implements. The engine knows neither crate.

use std::{collections::HashSet, sync::Arc};

use async_trait::async_trait;
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::TenantBlocks;
use skein_spans::{BlockId, TraceId, set::SpanSet};

use super::{
    SourceRef,
    scan_plan::{LiveAt, LiveRef},
};

/// A head block: live spans that will become one block. They are durable in the log but not yet in
/// a readable block.
#[derive(Debug, Clone)]
pub struct LiveHeadBlock {
    /// The id of the block that they will become. When this block is in the catalog, a query must
    /// read either the block or these live spans, not both.
    pub block: BlockId,
    /// Empty, unless this process has taken over the log of another one. That happens only with
    /// logs in the object store. Then these are the blocks that earlier holders of the log may
    /// write from the same spans. If an earlier holder still lists these spans as live, queries
    /// skip its list. If it has already written the block, queries read the block too, and count
    /// spans that are in both once.
    pub replaces: Arc<[BlockId]>,
    /// The spans so far.
    pub set: SpanSet,
}

/// Returns the `live` head blocks that a query must not read, because the same spans are elsewhere
/// in a later form. `live` has the future block of each head block, and the blocks that the
/// head block replaces. Spans first live in the process that received them, then perhaps in a
/// process that took over its log, then in a block, then in merged blocks. Each form has all spans
/// of the form before, so only the latest one counts.
pub fn outdated<'a>(
    live: impl Iterator<Item = (BlockId, &'a [BlockId])> + Clone,
    blocks: &TenantBlocks,
) -> HashSet<BlockId> {
    let replaced: HashSet<BlockId> =
        live.clone().flat_map(|(_, replaces)| replaces.iter().copied()).collect();
    let is_outdated = |id: &BlockId| replaced.contains(id) || blocks.knows(*id);
    live.map(|(block, _)| block).filter(is_outdated).collect()
}

/// The size of a head block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeadBlockSize {
    /// The id of the block that it will become.
    pub block: BlockId,
    /// The number of spans, including copies that a client sent again.
    pub spans: usize,
    /// True if the head block gets no more spans.
    pub is_sealed: bool,
}

/// Provides the live spans of this process.
pub trait LiveSpans: std::fmt::Debug + Send + Sync + 'static {
    /// Returns the live spans of a tenant. A reader must call this first and read the blocklist
    /// second. Then it misses no span.
    fn live(&self, tenant: &TenantId) -> Vec<LiveHeadBlock>;
    /// Returns the tenants that have live spans.
    fn tenants(&self) -> Vec<TenantId>;
    /// Returns the sizes of the head blocks that have spans. This default calls
    /// [`live`](Self::live) and reports no head block as sealed. The ingester has its own version,
    /// because reading live spans has a cost: new spans must then go to a new chunk.
    fn sizes(&self, tenant: &TenantId) -> Vec<HeadBlockSize> {
        let size = |live: &LiveHeadBlock| HeadBlockSize {
            block: live.block,
            spans: live.set.len(),
            is_sealed: false,
        };
        self.live(tenant).iter().map(size).filter(|size| size.spans > 0).collect()
    }
}

/// Has no live spans, for a process that only reads blocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoLiveSpans;

impl LiveSpans for NoLiveSpans {
    fn live(&self, _tenant: &TenantId) -> Vec<LiveHeadBlock> {
        Vec::new()
    }

    fn tenants(&self) -> Vec<TenantId> {
        Vec::new()
    }
}

/// A head block of another process, as that process listed it.
#[derive(Debug, Clone)]
pub struct ListedHeadBlock {
    /// The id of the block that it will become.
    pub block: BlockId,
    /// The blocks that it replaces, see [`LiveHeadBlock::replaces`].
    pub replaces: Arc<[BlockId]>,
    /// The process that has the head block, and the listed version.
    pub at: LiveAt,
    /// The ids of its traces, ascending, each once.
    pub trace_ids: Arc<Vec<u128>>,
    /// The number of its spans.
    pub spans: u64,
}

impl ListedHeadBlock {
    /// Returns its name in a plan.
    pub fn name(&self) -> LiveRef {
        LiveRef { id: self.block, at: self.at.clone() }
    }
}

/// The live spans of all other processes.
#[derive(Debug, Default, Clone)]
pub struct LiveListing {
    /// The head blocks that are not empty.
    pub head_blocks: Vec<ListedHeadBlock>,
    /// Blocks that the processes knew when they listed their live spans. Some were written only a
    /// moment ago, so a catalog that polls the store may not know them yet. A query then reads
    /// their metas from the store.
    pub recent_blocks: Vec<BlockId>,
}

/// The live spans of some traces in other processes.
#[derive(Debug, Default)]
pub struct LiveTraces {
    /// One source per process that has spans of the traces.
    pub sources: Vec<SourceRef>,
    /// The newest blocks, as in [`LiveListing`].
    pub recent_blocks: Vec<BlockId>,
}

/// The traces that got spans in a head block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arrivals {
    /// The id of the block that the head block will become.
    pub block: BlockId,
    /// The blocks that it replaces, see [`LiveHeadBlock::replaces`]. Empty if there are no new
    /// spans.
    pub replaces: Arc<[BlockId]>,
    /// The number of its spans.
    pub spans: u64,
    /// True if it gets no more spans.
    pub is_sealed: bool,
    /// The traces that got spans since the caller last asked, in order of arrival. Each comes with
    /// the number of all its spans in this head block.
    pub traces: Vec<(u128, u32)>,
}

/// The arrivals in all other processes.
#[derive(Debug, Default)]
pub struct ArrivalListing {
    /// The head blocks that are not empty.
    pub head_blocks: Vec<Arrivals>,
    /// The newest blocks, as in [`LiveListing`].
    pub recent_blocks: Vec<BlockId>,
}

/// Reads live spans of other processes. Every call asks all processes that it concerns. If one of
/// them does not answer, the call fails with an error that names the process, so an answer is
/// always complete.
#[async_trait]
pub trait RemoteLive: std::fmt::Debug + Send + Sync + 'static {
    /// Lists the live spans of a tenant. Errors: `Unavailable`.
    async fn list(&self, tenant: &TenantId) -> Result<LiveListing>;
    /// Works like [`list`](Self::list), but may leave out spans that start after `last_second`.
    async fn list_until(&self, tenant: &TenantId, last_second: u64) -> Result<LiveListing> {
        let _ = last_second;
        self.list(tenant).await
    }

    /// Works like [`whole_traces`](Self::whole_traces), but may leave out spans that start after `last_second`.
    async fn traces_until(
        &self,
        tenant: &TenantId,
        ids: &[TraceId],
        last_second: u64,
    ) -> Result<LiveTraces> {
        let _ = last_second;
        self.whole_traces(tenant, ids).await
    }

    /// Returns the spans of the traces `ids` in a listed head block. If `ids` is None, returns the
    /// whole head block as one source. Columns may be fetched only when they are read. Errors:
    /// `Unavailable`, also if the listed version is gone.
    async fn traces(
        &self,
        tenant: &TenantId,
        block: BlockId,
        at: &LiveAt,
        ids: Option<&[u128]>,
    ) -> Result<Vec<SourceRef>>;
    /// Works like [`traces`](Self::traces), but the spans need to have only their ids and starts.
    async fn span_keys(
        &self,
        tenant: &TenantId,
        block: BlockId,
        at: &LiveAt,
        ids: &[u128],
    ) -> Result<Vec<SourceRef>> {
        self.traces(tenant, block, at, Some(ids)).await
    }

    /// Returns the live spans of the traces `ids`. Errors: `Unavailable`.
    async fn whole_traces(&self, tenant: &TenantId, ids: &[TraceId]) -> Result<LiveTraces>;
    /// Returns the traces that got spans since the caller last asked. `looked_at` has the
    /// head blocks that the caller knows, each with the number of spans that it has looked at.
    /// Errors: `Unavailable`.
    async fn arrivals(
        &self,
        tenant: &TenantId,
        looked_at: &[(BlockId, u64)],
    ) -> Result<ArrivalListing>;
}

#[cfg(test)]
mod tests {
    use skein_catalog::{
        Blocklist,
        examples::{block, id},
    };

    use super::*;

    /// Tests rule Q1 of `docs/internals/cluster.md`. The forms of the same spans, from the earliest
    /// to the latest, are: live at the writer, live at the process that took over the log, block of
    /// either process, merged block.
    #[test]
    fn only_the_latest_form_of_spans_counts() {
        let (written, taken) = (id(1), id(2));
        let live: [(BlockId, &[BlockId]); 2] = [(written, &[]), (taken, &[written])];
        let check = |blocks: Vec<(u128, Vec<BlockId>)>, expected: &[BlockId]| {
            let metas = blocks.into_iter().map(|(number, replaces)| {
                let mut meta = block(number, 0, 10);
                meta.replaces = replaces;
                Arc::new(meta)
            });
            let blocklist = Blocklist::new(metas.collect(), Vec::new(), Vec::new(), Vec::new());
            let list = TenantBlocks { blocklist, ..TenantBlocks::default() };
            let expected: HashSet<BlockId> = expected.iter().copied().collect();
            assert_eq!(outdated(live.into_iter(), &list), expected);
        };
        check(vec![], &[written]);
        check(vec![(2, vec![written])], &[written, taken]);
        check(vec![(3, vec![written, taken])], &[written, taken]);
        check(vec![(4, vec![])], &[written]);
    }
}
