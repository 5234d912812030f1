//! Repeats finished requests for the blocks that they have not seen, after a restore or a rollback.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use futures::{StreamExt, stream};
use object_store::ObjectStore;
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{
    BlockMeta, cancellation,
    deletions::{self, Action, Deletion, Receipt, State},
    ranges::Ranges,
    tombstones::{self, Tombstones},
};
use skein_spans::BlockId;

use crate::ids::read_trace_ids;

const BLOCKS_AT_ONCE: usize = 16;

/// Opens a request for the `deleted` traces that `blocks` have. Cost: the index of each block within the
/// times of the deletions. Errors: those of the store.
pub(crate) async fn delete_again(
    store: &Arc<dyn ObjectStore>,
    tenant: &TenantId,
    deleted: &[Tombstones],
    mut blocks: Vec<Arc<BlockMeta>>,
    now_unix_nano: u64,
) -> Result<()> {
    let always: Ranges = std::iter::once(0..u64::MAX).collect();
    let (mut hashes, mut times) = (HashSet::new(), Ranges::default());
    for request in deleted {
        hashes.extend(request.erased());
        times = times.with(request.times.as_ref().unwrap_or(&always));
    }
    blocks.retain(|it| it.parts.is_empty() && times.overlaps(&it.seconds()));
    let reads: Vec<_> = blocks.into_iter().map(|it| read_trace_ids(store.clone(), it)).collect();
    let (mut reads, mut found) = (stream::iter(reads).buffered(BLOCKS_AT_ONCE), BTreeSet::new());
    while let Some(ids) = reads.next().await {
        match ids {
            // No query can read such a block either.
            Err(error) if error.is_damage() => {}
            ids => {
                found.extend(ids?.into_iter().filter(|&id| hashes.contains(&tombstones::hash(id))))
            }
        }
    }
    if found.is_empty() {
        return Ok(());
    }
    let receipt = Receipt {
        requested_unix_nano: now_unix_nano,
        traces: found.len() as u64,
        ..Receipt::default()
    };
    // Under the old id, its end would replace the tombstones by those of fewer traces.
    let (id, traces) = (BlockId::random(), Vec::from_iter(found));
    tracing::warn!(%tenant, deletion = %id, traces = traces.len(), "deleted traces are back; deleting them with a new request");
    let request = Deletion { id, action: Action::Delete, query: None, traces, times, receipt };
    open_again(&**store, tenant, &request).await
}

/// Opens a request again, so that jobs treat all blocks anew. Errors: those of the store.
pub(crate) async fn open_again(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    deletion: &Deletion,
) -> Result<()> {
    // Its first run has deleted files, or has taken place in another store.
    cancellation::force_commit(store, tenant, deletion.id).await?;
    let receipt = Receipt {
        state: State::Hidden,
        rewritten_unix_nano: None,
        obstacles: Vec::new(),
        ..deletion.receipt.clone()
    };
    deletions::create(store, tenant, &Deletion { receipt, ..deletion.clone() }).await
}
