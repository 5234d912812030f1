//! [`SplitFinder`]: finds the traces that lie in several unindexed sources. Reads no spans.

use std::{collections::HashSet, sync::Arc};

use skein_base::tenant::TenantId;
use skein_blocks::open_block::OpenBlock;
use skein_source::split::{IdFilter, ids_in_several};
use skein_spans::BlockId;

use super::{caches::Caches, index_lookup::LiveIds};

/// If more blocks than this have come or gone, comparing all blocks again is faster than comparing
/// each new one with all others.
const CHANGES_MAX: usize = 8;

/// The traces that are split over a set of blocks.
#[derive(Debug)]
pub(super) struct SplitIds {
    blocks: HashSet<BlockId>,
    /// Ascending. They include those of the blocks that are `gone`.
    ids: Vec<u128>,
    gone: usize,
}

impl SplitIds {
    /// Estimates the memory.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.blocks.len() * size_of::<BlockId>() + size_of_val(&*self.ids)
    }
}

#[derive(Debug)]
pub(super) struct SplitFinder {
    pub(super) caches: Arc<Caches>,
}

impl SplitFinder {
    /// Returns the traces that lie in several of `live` and `blocks`, and perhaps some others, in any
    /// order and with repetitions. Cost: compares the ids of live spans and of new blocks with all.
    pub(super) fn find(
        &self,
        tenant: &TenantId,
        live: &[LiveIds<'_>],
        blocks: &[Arc<OpenBlock>],
    ) -> Vec<u128> {
        let mut ids = self.split_over(tenant, blocks).ids.clone();
        let lists: Vec<&[u128]> = live
            .iter()
            .map(|it| it.1)
            .chain(blocks.iter().map(|it| it.index().traces.ids()))
            .collect();
        add_common_of_first(&lists, live.len(), &mut ids);
        ids
    }

    fn split_over(&self, tenant: &TenantId, blocks: &[Arc<OpenBlock>]) -> Arc<SplitIds> {
        let (cache, key) = (&self.caches.split_ids, (tenant.clone(), blocks.len().max(1).ilog2()));
        let known = cache.get(&key);
        let is_new = |block: &&Arc<OpenBlock>| {
            known.as_ref().is_none_or(|it| !it.blocks.contains(&block.meta().id))
        };
        let (new, old): (Vec<_>, Vec<_>) = blocks.iter().partition(is_new);
        cache.count(known.is_some() && new.is_empty());
        let lists: Vec<&[u128]> =
            new.iter().chain(&old).map(|block| block.index().traces.ids()).collect();
        let gone = known.as_ref().map_or(0, |known| known.gone + known.blocks.len() - old.len());
        let (ids, gone) = match known {
            Some(known) if new.is_empty() => return known,
            known if new.len().max(gone) <= CHANGES_MAX => {
                let mut ids = known.map(|known| known.ids.clone()).unwrap_or_default();
                add_common_of_first(&lists, new.len(), &mut ids);
                ids.sort();
                ids.dedup();
                (ids, gone)
            }
            _ => (ids_in_several(&lists).into_iter().collect(), 0),
        };
        let found = Arc::new(SplitIds {
            blocks: blocks.iter().map(|it| it.meta().id).collect(),
            ids,
            gone,
        });
        cache.insert(key, found.clone());
        found
    }
}

/// Adds the ids that one of the first `count` lists has in common with any other.
fn add_common_of_first(lists: &[&[u128]], count: usize, ids: &mut Vec<u128>) {
    for (at, list) in lists[..count].iter().enumerate() {
        let filter = IdFilter::new(list);
        for other in &lists[at + 1..] {
            filter.visit_common(other, |own, _| ids.push(list[own]));
        }
    }
}
