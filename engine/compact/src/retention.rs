//! Retention: old blocks are first marked, so that queries stop using them, and deleted later.
//!
//! The age of a block counts from when its spans were first written to a block, not from the times
//! of the spans. So old traces that are sent today are kept as long as new ones, and a span with a
//! time in the future does not keep its block for ever. Only for a block that Grafana Tempo wrote,
//! the age counts from the end of its last span, since its meta does not tell when it was written.

use std::{collections::HashSet, sync::Arc, time::Duration};

use object_store::ObjectStore;
use skein_base::{clock::nanos, error::Result, tenant::TenantId};
use skein_catalog::{
    BlockMeta, Blocklist, TenantBlocks,
    meta::{delete_block, delete_unfinished, mark_compacted},
};
use skein_spans::BlockId;

use super::CompactionSettings;

/// A folder without a meta counts as abandoned if its newest object is older than this. Writing a
/// block never takes as long.
const UNFINISHED_AFTER: Duration = Duration::from_hours(24);

/// Returns the live blocks and stray parts that are past the longest retention, except those that
/// must not be changed: see [`CompactionSettings::may_change`].
pub fn expired(
    list: &Blocklist,
    now_unix_nano: u64,
    settings: &CompactionSettings,
) -> Vec<Arc<BlockMeta>> {
    let is_due = |block: &&Arc<BlockMeta>| {
        settings.may_change(block) && is_expired(block, now_unix_nano, settings)
    };
    let strays = list.superseded().iter().filter(|block| is_stray(list, block));
    list.live().iter().chain(strays).filter(is_due).cloned().collect()
}

/// Returns true for a part whose list is not known, and whose spans no known block has. The meta
/// of its list may be corrupt, or a listing may have missed it. Then the part has the only copy of
/// its spans, so it is kept until it expires.
pub(super) fn is_stray(list: &Blocklist, block: &BlockMeta) -> bool {
    let Some(own_list) = block.part_of else { return false };
    if block.replaces.iter().any(|&id| list.was_rewritten(id)) {
        return false;
    }
    let has_spans = |id: &BlockId| block.names().any(|it| it == *id) || block.replaces.contains(id);
    let mut others = list.known().filter(|other| other.part_of.is_none());
    !others.any(|other| other.id == own_list || other.replaces.iter().any(has_spans))
}

/// Returns true if a block is older than `block_retention` and than the `for` of all rules. It may
/// still have single kept traces.
pub(super) fn is_expired(
    block: &BlockMeta,
    now_unix_nano: u64,
    settings: &CompactionSettings,
) -> bool {
    has_outlived(block.created_unix_nano, settings.longest_retention(), now_unix_nano)
}

/// Works like [`is_past`] for a retention, where 0 means for ever.
pub(super) fn has_outlived(since_unix_nano: u64, retention: Duration, now_unix_nano: u64) -> bool {
    !retention.is_zero() && is_past(since_unix_nano, retention, now_unix_nano)
}

/// Returns the compacted blocks whose objects can be deleted. They must have been marked for longer
/// than `compacted_block_retention`, and all blocks that they replaced must be gone. Otherwise a
/// replaced block would count again: if it is not marked yet, if a listing has it from before it
/// was marked, or if somebody brings marked blocks back. If a large block was rewritten as several
/// parts, the block that lists them is deleted last: without it, the parts would not be live.
pub fn deletable(
    list: &Blocklist,
    now_unix_nano: u64,
    settings: &CompactionSettings,
) -> Vec<BlockId> {
    let known: HashSet<BlockId> = list.known().flat_map(|block| block.names()).collect();
    list.compacted()
        .iter()
        .filter(|block| settings.may_change(&block.meta))
        .filter(|block| {
            is_past(block.compacted_unix_nano, settings.compacted_block_retention, now_unix_nano)
        })
        .filter(|block| !block.meta.replaces.iter().any(|replaced| known.contains(replaced)))
        .filter(|block| block.meta.parts.is_empty() || !list.has_parts_of(block.meta.id))
        .map(|block| block.meta.id)
        .collect()
}

/// Returns the folders without a meta that no writer is working on. Returns none if the tenant has
/// blocks of Grafana Tempo that must not be changed: the folders may belong to that Tempo. Also
/// returns none if there is no block at all: then nothing shows that this is a tenant's folder.
pub fn abandoned(
    view: &TenantBlocks,
    now_unix_nano: u64,
    settings: &CompactionSettings,
) -> Vec<BlockId> {
    let list = &view.blocklist;
    let has_blocks = view.manifest.is_some() || list.known().next().is_some();
    if !has_blocks || !list.known().all(|block| settings.may_change(block)) {
        return Vec::new();
    }
    list.unfinished()
        .iter()
        .filter(|block| is_past(block.modified_unix_nano, UNFINISHED_AFTER, now_unix_nano))
        .map(|block| block.id)
        .collect()
}

pub(super) fn is_past(since_unix_nano: u64, age: Duration, now_unix_nano: u64) -> bool {
    since_unix_nano.saturating_add(nanos(age)) < now_unix_nano
}

/// The result of retention for one tenant.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct RetentionReport {
    /// The number of blocks that were marked because of their age.
    pub marked: usize,
    /// The number of deleted blocks and abandoned folders.
    pub deleted: usize,
    /// The number of blocks that could not be marked or deleted. The next pass tries again.
    pub failed: usize,
}

/// A change to one block.
pub(super) enum Step {
    /// Mark a block because of its age, or because of `max_bytes`.
    Mark(Arc<BlockMeta>),
    /// Mark a block that other blocks replace.
    MarkReplaced(Arc<BlockMeta>),
    /// Delete a marked block.
    Delete(BlockId),
    /// Delete a folder without a meta.
    DeleteUnfinished(BlockId),
}

impl Step {
    /// Returns the block if it was marked or deleted. Cost: two requests to mark a block; one listing and
    /// one request per object to delete one. Errors: those of the store.
    pub(super) async fn take(
        &self,
        store: &dyn ObjectStore,
        tenant: &TenantId,
    ) -> Result<Option<BlockId>> {
        match *self {
            Self::Mark(ref block) => {
                mark_compacted(store, block).await?;
                tracing::info!(%tenant, block = %block.id, "a block has expired");
                Ok(Some(block.id))
            }
            Self::MarkReplaced(ref block) => {
                mark_compacted(store, block).await.map(|()| Some(block.id))
            }
            Self::Delete(block) => Ok(delete_block(store, tenant, block).await?.then_some(block)),
            Self::DeleteUnfinished(block) => {
                if !delete_unfinished(store, tenant, block).await? {
                    return Ok(None);
                }
                tracing::info!(%tenant, %block, "deleted an abandoned block");
                Ok(Some(block))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_catalog::{
        CompactedBlock, UnfinishedBlock,
        examples::{SECOND, block, id},
    };

    use super::*;

    const DAY: u64 = 24 * 3_600;
    const NOW: u64 = 19_000 * DAY;

    fn created(number: u128, days_ago: u64) -> BlockMeta {
        let mut meta = block(number, 0, 10);
        meta.created_unix_nano = (NOW - days_ago * DAY) * SECOND;
        meta
    }

    fn list(live: Vec<BlockMeta>) -> Blocklist {
        Blocklist::new(live.into_iter().map(Arc::new).collect(), vec![], vec![], vec![])
    }

    #[test]
    fn age_counts_from_the_writing() {
        let settings = CompactionSettings::default();
        let mut from_the_future = created(3, 20);
        from_the_future.max_end_unix_nano = u64::MAX;
        let list = list(vec![created(1, 13), created(2, 15), from_the_future]);
        let mut ids: Vec<_> =
            expired(&list, NOW * SECOND, &settings).iter().map(|block| block.id).collect();
        ids.sort();
        assert_eq!(ids, [id(2), id(3)], "block 1 ended in 1970 but was written 13 days ago");
        assert!(
            expired(
                &list,
                NOW * SECOND,
                &CompactionSettings { block_retention: Duration::ZERO, ..settings }
            )
            .is_empty()
        );
    }

    #[test]
    fn a_block_outlives_what_it_replaced() {
        let mut successor = created(9, 20);
        successor.replaces = vec![id(1)];
        let compacted = |meta: BlockMeta, hours_ago: u64| CompactedBlock {
            meta: Arc::new(meta),
            compacted_unix_nano: (NOW - hours_ago * 3_600) * SECOND,
        };
        let blocks = vec![
            compacted(successor, 5),
            compacted(created(8, 20), 2),
            compacted(created(7, 20), 0),
        ];
        let check = |live: Vec<Arc<BlockMeta>>, expected: &[u128]| {
            let list = Blocklist::new(live, vec![], blocks.clone(), vec![]);
            let expected: Vec<_> = expected.iter().map(|&number| id(number)).collect();
            assert_eq!(deletable(&list, NOW * SECOND, &CompactionSettings::default()), expected);
        };
        check(vec![], &[8, 9]);
        check(vec![Arc::new(created(1, 20))], &[8]);
    }

    #[test]
    fn only_old_leavings_are_abandoned() {
        let unfinished = |number, hours_ago: u64| UnfinishedBlock {
            id: id(number),
            modified_unix_nano: (NOW - hours_ago * 3_600) * SECOND,
        };
        let beside = |live| {
            let folders = vec![unfinished(1, 23), unfinished(2, 25)];
            let blocklist = Blocklist::new(live, vec![], vec![], folders);
            let view = TenantBlocks { blocklist, ..TenantBlocks::default() };
            abandoned(&view, NOW * SECOND, &CompactionSettings::default())
        };
        assert_eq!(beside(vec![Arc::new(created(3, 1))]), [id(2)]);
        assert!(beside(vec![]).is_empty(), "a folder without blocks may not be a tenant");
    }
}
