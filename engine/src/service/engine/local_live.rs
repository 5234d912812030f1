//! [`LocalLive`]: the live spans of this process as sources.

use std::{collections::HashSet, sync::Arc};

use skein_base::{
    error::{Error, Result},
    memory::{Pool, Reservation},
    tenant::TenantId,
};
use skein_catalog::{Catalog, TenantBlocks};
use skein_source::{
    MemorySource, SourceRef,
    changes::Seen,
    live::{LiveHeadBlock, LiveSpans, outdated},
};
use skein_spans::{BlockId, set::SpanSet};

use super::caches::Caches;

#[derive(Debug)]
pub(super) struct LocalLive {
    pub(super) spans: Arc<dyn LiveSpans>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) caches: Arc<Caches>,
}

impl LocalLive {
    /// Returns the head blocks and the blocks that a query reads. Live spans are read first: if a
    /// head block becomes a block in between, the query sees both instead of none. Then only the
    /// block counts, so no span is seen twice.
    pub(super) fn snapshot(&self, tenant: &TenantId) -> (Vec<LiveHeadBlock>, Arc<TenantBlocks>) {
        let mut live = self.spans.live(tenant);
        if crate::memory::is_thread_of_rules() {
            live.iter_mut().for_each(|it| self.caches.live_spans.use_recent(tenant, it));
        }
        let blocks = self.catalog.snapshot(tenant);
        let forms = live.iter().map(|head_block| (head_block.block, &*head_block.replaces));
        let outdated = outdated(forms, &blocks);
        live.retain(|head_block| {
            !head_block.set.is_empty() && !outdated.contains(&head_block.block)
        });
        (live, blocks)
    }

    /// Returns the spans of a head block in block order. Cost: once per version, about 200 ns per
    /// span of the traces that have grown, and a copy of the order of the others.
    pub(super) fn order(&self, tenant: &TenantId, head_block: &LiveHeadBlock) -> Arc<MemorySource> {
        self.caches.live_spans.order(tenant, head_block, false)
    }

    /// Returns the ordered spans of a listed version, even if there is a newer one. Errors:
    /// `Unavailable` if the version is gone. The coordinator then makes a new plan.
    pub(super) fn listed(
        &self,
        tenant: &TenantId,
        block: BlockId,
        version: u64,
    ) -> Result<Arc<MemorySource>> {
        if let Some(source) = self.caches.live_spans.get(tenant, block, version) {
            return Ok(source);
        }
        let same = self.caches.live_spans.listed.get(tenant, block, version).or_else(|| {
            self.spans
                .live(tenant)
                .into_iter()
                .find(|it| it.block == block && it.set.version == version)
        });
        let gone = || {
            Error::unavailable(format!(
                "version {version} of the live spans of block {block} is no longer available"
            ))
        };
        same.map(|head_block| self.caches.live_spans.order(tenant, &head_block, true))
            .ok_or_else(gone)
    }

    /// Lists live spans and blocks for a tail, live spans first.
    pub(super) fn look(&self, tenant: &TenantId) -> Seen {
        // Read the sealed head blocks, which get no more spans, before the live spans. Each of them
        // is in one of the two lists that follow, live or as a block.
        let sealed = self
            .spans
            .sizes(tenant)
            .into_iter()
            .filter(|size| size.is_sealed)
            .map(|size| size.block)
            .collect();
        let live =
            self.spans.live(tenant).into_iter().filter(|live| !live.set.is_empty()).collect();
        Seen { sealed, live, blocks: self.catalog.snapshot(tenant) }
    }
}

/// Returns the spans of some traces in a live set as a source. Only these traces are put into block
/// order, not the whole set. Errors: `Exhausted`.
pub(super) fn live_traces(
    set: &SpanSet,
    ids: &HashSet<u128>,
    pool: &Pool,
) -> Result<Option<SourceRef>> {
    let Some(set) = set.only_traces(ids) else { return Ok(None) };
    let memory = Reservation::new("the live spans of a trace", pool);
    // The set shares its dictionaries, and whole chunks, with the ingester.
    let copied = set.chunks.iter().filter(|chunk| Arc::strong_count(chunk) == 1);
    memory.grow(
        MemorySource::order_bytes(&set) + copied.map(|chunk| chunk.memory_bytes()).sum::<usize>(),
    )?;
    Ok(Some(Arc::new(MemorySource::new(set).holding(memory))))
}
