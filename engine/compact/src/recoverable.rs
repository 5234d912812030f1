//! Finds the traces that queries do not see, but that can still come back: by cancelling a request, or by
//! a restore during a grace period. A request to delete or mask by query must cover them.

use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use object_store::ObjectStore;
use prometheus::Registry;
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta, Catalog, CatalogMetrics, TenantBlocks,
    cancellation::{Decision, read_decision},
    deletions::{Action, Deletion, read_open},
    lookback::holders_of_hashes,
    meta::{DATA_NAME, exists},
    poll::Poller,
    segment::trace_hash,
};
use skein_source::indexed::blocks_by_serial;
use skein_store::StorageSettings;

use crate::{grace, ids::read_trace_ids};

const READS_AT_ONCE: usize = 16;

/// The traces of a tenant that can come back.
#[derive(Debug)]
pub struct Recoverable {
    /// A catalog in which the blocks with these traces are live, and nothing is hidden.
    pub catalog: Arc<Catalog>,
    /// The traces, ascending. None if any trace of these blocks can come back.
    traces: Option<Vec<u128>>,
}

impl Recoverable {
    /// Returns the traces that a new request with `action` must cover, given the `open` requests. Spans
    /// in head blocks are not found. Cost: one read, and two per open request; if anything can come
    /// back, a reconciliation, and up to three requests per marked block. Errors: those of the store;
    /// `NotFound` if a block is deleted meanwhile.
    pub fn find<'a>(
        store: &'a Arc<dyn ObjectStore>,
        tenant: &'a TenantId,
        open: &'a [Arc<Deletion>],
        action: &'a Action,
    ) -> BoxFuture<'a, Result<Option<Self>>> {
        Box::pin(async move {
            let keeps_files = match grace::read(&**store, tenant).await {
                Err(error) if error.is_damage() || error.kind() == ErrorKind::StoreDenied => false,
                record => record?.is_some_and(|record| record.keeps_files()),
            };
            let mut requests = cancellable(&**store, tenant, open).await?;
            // Otherwise a repeated mask would never say that its traces are already masked.
            requests.retain(|it| it.action == Action::Delete || it.action != *action);
            if requests.is_empty() && !keeps_files {
                return Ok(None);
            }
            let listed = empty_catalog()?;
            Poller::new(store.clone(), listed.clone(), &StorageSettings::default())
                .reconcile(tenant)
                .await?;
            let view = listed.snapshot(tenant);
            let deletions: Vec<&Deletion> =
                requests.iter().filter(|it| it.action == Action::Delete).collect();
            let mut blocks = holders(store, &listed, tenant, &view, &deletions).await?;
            let marked = view.blocklist.compacted().iter().map(|block| &block.meta);
            let may_return = |block: &&Arc<BlockMeta>| {
                keeps_files
                    || requests.iter().any(|it| it.receipt.replaced_blocks.contains(&block.id))
            };
            let obsolete = marked.chain(view.blocklist.superseded()).filter(may_return).collect();
            blocks.extend(with_data(&**store, obsolete).await?);
            blocks.retain(|block| block.parts.is_empty());
            blocks.sort_by_key(|block| block.id);
            blocks.dedup_by_key(|block| block.id);
            let as_live = |it: &Arc<BlockMeta>| {
                Arc::new(BlockMeta { replaces: Vec::new(), part_of: None, ..BlockMeta::clone(it) })
            };
            let catalog = empty_catalog()?;
            catalog.add_blocks(tenant, blocks.iter().map(as_live).collect());
            Ok(Some(Self { catalog, traces: (!keeps_files).then(|| traces_of(&requests)) }))
        })
    }

    /// Returns true if a trace that was found in [`catalog`](Self::catalog) can come back.
    pub fn has(&self, trace: u128) -> bool {
        self.traces.as_ref().is_none_or(|traces| traces.binary_search(&trace).is_ok())
    }
}

fn empty_catalog() -> Result<Arc<Catalog>> {
    let catalog = Catalog::new(CatalogMetrics::new(&Registry::new())?);
    Ok(Arc::new(catalog.with_segment_cache_bytes(16 << 20)))
}

fn traces_of<'a>(requests: impl IntoIterator<Item = &'a Deletion>) -> Vec<u128> {
    let mut traces: Vec<u128> = requests.into_iter().flat_map(|it| &it.traces).copied().collect();
    traces.sort_unstable();
    traces
}

async fn found_by<T>(reads: Vec<BoxFuture<'_, Result<Option<T>>>>) -> Result<Vec<T>> {
    let found: Vec<_> = stream::iter(reads).buffered(READS_AT_ONCE).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Omits the blocks that are partly deleted, because nothing restores them. Their metas can stay for a
/// whole grace period.
async fn with_data(
    store: &dyn ObjectStore,
    blocks: Vec<&Arc<BlockMeta>>,
) -> Result<Vec<Arc<BlockMeta>>> {
    let read = |block: Arc<BlockMeta>| async move {
        Ok(exists(store, &block.object_path(DATA_NAME)).await?.then_some(block))
    };
    found_by(blocks.into_iter().map(|block| read(block.clone()).boxed()).collect()).await
}

/// Returns the requests that are not final, with their current receipts.
async fn cancellable(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    open: &[Arc<Deletion>],
) -> Result<Vec<Deletion>> {
    let read = |known: Arc<Deletion>| async move {
        if read_decision(store, tenant, known.id).await? == Some(Decision::Commit) {
            return Ok(None);
        }
        // A rollback that has just ended may have come too late for the caller's search.
        let stored = read_open(store, tenant, known.id).await?;
        Ok(Some(stored.unwrap_or_else(|| Deletion::clone(&known))))
    };
    found_by(open.iter().map(|known| read(known.clone()).boxed()).collect()).await
}

/// Returns the blocks, live or not, that have traces of `deletions`.
async fn holders(
    store: &Arc<dyn ObjectStore>,
    catalog: &Catalog,
    tenant: &TenantId,
    view: &TenantBlocks,
    deletions: &[&Deletion],
) -> Result<Vec<Arc<BlockMeta>>> {
    let traces = &traces_of(deletions.to_vec());
    let read = |block: Arc<BlockMeta>| async move {
        match read_trace_ids(store.clone(), block.clone()).await {
            // The scheduler is deleting it, so no rollback needs it.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            ids => Ok(ids?.iter().any(|id| traces.binary_search(id).is_ok()).then_some(block)),
        }
    };
    let is_near = |meta: &BlockMeta| deletions.iter().any(|it| it.times.overlaps(&meta.seconds()));
    let near = view.blocklist.known().filter(|block| block.parts.is_empty() && is_near(block));
    let reads = near.map(|block| read(block.clone()).boxed()).collect();
    let mut blocks = found_by(reads).await?;
    if let Some(manifest) = &view.manifest {
        let hashes: Vec<u64> = traces.iter().map(|&id| trace_hash(id)).collect();
        let segments = catalog.segments(store);
        let mut asked = manifest.segments.clone();
        asked.retain(|segment| deletions.iter().any(|it| it.times.meets(&segment.times)));
        let hits = holders_of_hashes(&segments, tenant, &asked, &hashes).await?;
        let mut serials: Vec<u64> = hits.into_iter().map(|(_, serial)| serial).collect();
        serials.sort_unstable();
        serials.dedup();
        let indexed = blocks_by_serial(&segments, tenant, &manifest.segments, &serials).await?;
        blocks.extend(indexed.iter().map(|block| block.meta.clone()));
    }
    Ok(blocks)
}
