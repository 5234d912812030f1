//! Reads the finished requests to delete or mask traces, and decides which blocks they forbid.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, TryStreamExt};
use object_store::{ObjectMeta, path::Path};
use skein_base::{
    clock::nanos,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::{Poller, try_all};
use crate::{
    BlockMeta,
    cancellation::prefix,
    deletions::{self, Action, Deletion, Receipt},
    manifest::{IndexSegment, Manifest},
    ranges::Ranges,
    records::{unless_damaged, written_unix_nano},
    tombstones::{self, Tombstones},
};

/// The largest expected difference between the clocks of the store and of an ingester.
const SKEW_MAX: Duration = Duration::from_secs(2 * 3_600);
/// The most hashes that are cached for a tenant: 4 MB.
const CACHED_HASHES_MAX: usize = 500_000;

/// The objects below `@deletions/<kind>/<tenant>`, by request.
pub(super) type Records = BTreeMap<BlockId, ObjectMeta>;
/// The tombstones that were used last. An entry holds while a listing shows the same object.
pub(super) type TombstoneCache = HashMap<BlockId, (ObjectMeta, Arc<Tombstones>)>;

/// A finished request that is in force or may be, or a mask that was undone.
#[derive(Default)]
pub(super) struct Erasure {
    id: BlockId,
    /// None if they are lost. Then any trace may be erased.
    pub(super) tombstones: Option<Arc<Tombstones>>,
    /// The tombstones or the receipt, if they are missing, corrupt or unreadable.
    pub(super) lost_record: Option<Path>,
    /// Ingesters have kept [resent spans](crate::erased) out of the blocks that arrived later.
    pub(super) until_unix_nano: u64,
    is_mask: bool,
    /// True if it forbids no trace, and only the blocks that it wrote are outdated.
    pub(super) is_undone: bool,
    receipt: Receipt,
}

impl Erasure {
    /// Returns None unless the request is a mask that has written blocks, and whose undo has finished.
    fn undone(Deletion { id, action, receipt, .. }: Deletion) -> Option<Self> {
        let until_unix_nano = receipt.undo?.finished_unix_nano?;
        let receipt = Receipt { new_blocks: receipt.new_blocks, ..Receipt::default() };
        (action != Action::Delete && !receipt.new_blocks.is_empty()).then(|| Self {
            id,
            tombstones: Some(Arc::default()),
            until_unix_nano,
            is_undone: true,
            receipt,
            ..Self::default()
        })
    }

    /// Returns true if `block` has to be searched for the traces.
    pub(super) fn concerns(&self, block: &BlockMeta) -> bool {
        if self.is_undone {
            return self.receipt.new_blocks.contains(&block.id);
        }
        // Tempo blocks are never indexed, so each start would open all that the request has left alone.
        let seconds = Ranges::seconds(block.min_start_unix_nano, block.max_end_unix_nano);
        let is_touched =
            |it: &Tombstones| it.times.as_ref().is_some_and(|it| it.overlaps(&seconds));
        self.receipt.replaced_blocks.contains(&block.id)
            || block.created_unix_nano <= self.until_unix_nano
                && (block.tempo.is_none() || self.tombstones.as_deref().is_none_or(is_touched))
    }

    /// Returns true if `block` must not have the trace at position `at` of the tombstones.
    pub(super) fn forbids(&self, block: &BlockMeta, at: usize) -> bool {
        let level = self.tombstones.as_ref().and_then(|it| it.levels.get(at));
        let arrival = self.tombstones.as_ref().and_then(|it| it.arrivals.get(at));
        let is_unmasked = level.is_some_and(|&level| block.compaction_level < u32::from(level))
            || arrival.is_some_and(|&arrival| block.created_unix_nano < arrival);
        self.receipt.replaced_blocks.contains(&block.id)
            || block.created_unix_nano <= self.until_unix_nano && (!self.is_mask || is_unmasked)
    }

    /// Returns true for a mask without levels, such as those of version 0.4.0, if `block` may be older.
    pub(super) fn lacks_levels_for(&self, block: &BlockMeta) -> bool {
        self.is_mask
            && self.tombstones.as_ref().is_some_and(|it| it.levels.is_empty())
            && block.created_unix_nano <= self.until_unix_nano
            && !self.receipt.new_blocks.contains(&block.id)
    }
}

impl Poller {
    /// Lists one kind of record. Costs no request if this poller does not screen blocks.
    pub(super) async fn list_records(&self, tenant: &TenantId, kind: &str) -> Result<Records> {
        if self.id_reader.is_none() {
            return Ok(Records::new());
        }
        let folder = prefix(kind, tenant);
        let listed: Vec<ObjectMeta> =
            match self.store.list(Some(&folder)).try_collect().await.map_err(Error::from) {
                // The process may only read the tenant's folder, as in a bucket of Tempo.
                Err(error) if error.kind() == ErrorKind::StoreDenied => Vec::new(),
                listed => listed.map_err(|error| error.context(format!("listing {folder}")))?,
            };
        let with_id = |it: ObjectMeta| Some((BlockId::parse(it.location.filename()?).ok()?, it));
        Ok(listed.into_iter().filter_map(with_id).collect())
    }

    /// Returns true if `manifest` may be a copy from before one of the `erased` requests. Cost: that of
    /// reading the requests that are newer than all its blocks. Errors: those of the store.
    pub(super) async fn predates_erasure(
        &self,
        tenant: &TenantId,
        manifest: &Manifest,
        erased: &Records,
    ) -> Result<bool> {
        let Some(newest) = manifest.last_arrival_unix_nano() else { return Ok(false) };
        let mut replaced: HashSet<BlockId> = HashSet::new();
        for erasure in self.erasures_since(tenant, erased, Records::new(), newest).await? {
            let next_serial = erasure.tombstones.as_ref().map_or(0, |it| it.next_serial);
            if erasure.until_unix_nano < newest || manifest.next_serial == next_serial {
                continue;
            }
            if manifest.next_serial < next_serial {
                return Ok(true);
            }
            // A higher serial proves nothing, because serials begin again in a rebuilt catalog.
            replaced.extend(erasure.receipt.replaced_blocks);
        }
        if replaced.is_empty() {
            return Ok(false);
        }
        match self.indexed_blocks(tenant, manifest, |_: &IndexSegment| true).await {
            Ok(indexed) => Ok(indexed.iter().any(|it| replaced.contains(&it.meta.id))),
            // The blocks of a corrupt segment are screened when they become unindexed.
            Err(error) if error.is_damage() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the listed requests that may have ended after this time, by ascending ids. Cost: two
    /// reads for each, and one more unless its tombstones are cached. Errors: those of the store.
    pub(super) async fn erasures_since(
        &self,
        tenant: &TenantId,
        erased: &Records,
        mut done: Records,
        unix_nano: u64,
    ) -> Result<Vec<Erasure>> {
        done.retain(|id, _| !erased.contains_key(id));
        let mut reads = Vec::new();
        for (&id, object) in erased.iter().chain(&done) {
            if written_unix_nano(object).saturating_add(nanos(SKEW_MAX)) >= unix_nano {
                reads.push(self.read_erasure(tenant, id, object).boxed());
            }
        }
        let mut erasures: Vec<Erasure> =
            try_all(reads, self.metas_at_once).await?.into_iter().flatten().collect();
        erasures.sort_by_key(|it| it.id);
        let (mut cache, mut room) = (TombstoneCache::new(), CACHED_HASHES_MAX);
        for erasure in erasures.iter().filter(|it| !it.is_undone) {
            if let (Some(object), Some(stored)) = (erased.get(&erasure.id), &erasure.tombstones)
                && let Some(left) = room.checked_sub(stored.hashes.len())
            {
                room = left;
                cache.insert(erasure.id, (object.clone(), stored.clone()));
            }
        }
        self.tenant(tenant).facts.lock().tombstones = cache;
        Ok(erasures)
    }

    /// `listed` describes the tombstones, or else the receipt. Returns None if the request is an undone
    /// deletion, never had tombstones, or is open again and so treats all blocks itself.
    async fn read_erasure(
        &self,
        tenant: &TenantId,
        id: BlockId,
        listed: &ObjectMeta,
    ) -> Result<Option<Erasure>> {
        let (store, path) = (&*self.store, tombstones::path(tenant, id));
        let receipt_path = deletions::done_path(tenant, id);
        let read = deletions::read(store, tenant, id).await;
        let request = unless_damaged(store, &receipt_path, read).await?;
        let has_tombstones =
            listed.location == path || request.as_ref().is_some_and(|it| it.receipt.has_tombstones);
        if !has_tombstones || request.as_ref().is_some_and(|it| !it.receipt.is_in_force()) {
            // An old copy of the store also brings back the open request, which hides its receipt.
            let done = match request {
                Some(open) if open.action != Action::Delete && !open.traces.is_empty() => {
                    let read = deletions::read_at(store, &receipt_path, id).await;
                    unless_damaged(store, &receipt_path, read).await?
                }
                done => done,
            };
            return Ok(done.and_then(Erasure::undone));
        }
        let cached = self.tenant(tenant).facts.lock().tombstones.get(&id).cloned();
        let tombstones = match cached {
            Some((object, cached)) if object == *listed => Some(cached),
            _ => {
                let read = Tombstones::read(store, tenant, id).await;
                unless_damaged(store, &path, read).await?.map(Arc::new)
            }
        };
        let lost_record = if tombstones.is_none() {
            Some(path)
        } else {
            request.is_none().then_some(receipt_path)
        };
        let (is_mask, receipt) = match request {
            Some(request) => (request.action != Action::Delete, request.receipt),
            None => {
                (tombstones.as_ref().is_some_and(|it| !it.levels.is_empty()), Receipt::default())
            }
        };
        let ended = receipt.rewritten_unix_nano.filter(|_| is_mask).or(receipt.erased_unix_nano);
        let until_unix_nano = ended.unwrap_or_else(|| written_unix_nano(listed));
        let is_undone = false;
        Ok(Some(Erasure {
            id,
            tombstones,
            lost_record,
            until_unix_nano,
            is_mask,
            is_undone,
            receipt,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{SECOND, block, id};

    #[test]
    fn later_blocks_and_masked_copies_are_allowed() {
        // Mask, stored levels; id, arrival and level of the block; forbidden.
        let cases = [
            (false, &[][..], 1, 10, 5, true),
            (false, &[], 1, 11, 0, false),
            (true, &[2], 1, 10, 1, true),
            (true, &[2], 1, 10, 2, false),
            (true, &[2], 1, 11, 0, false),
            (true, &[2], 1, 7, 2, true),
            (true, &[], 1, 10, 0, false),
            (true, &[], 9, 10, 0, true),
        ];
        for case @ (is_mask, levels, number, arrival, compaction_level, expected) in cases {
            let (levels, arrivals) = (levels.to_vec(), vec![8 * SECOND; levels.len()]);
            let tombstones = Tombstones { levels, arrivals, ..Tombstones::default() };
            let erasure = Erasure {
                tombstones: Some(Arc::new(tombstones)),
                is_mask,
                until_unix_nano: 10 * SECOND,
                receipt: Receipt { replaced_blocks: vec![id(9)], ..Receipt::default() },
                ..Erasure::default()
            };
            assert_eq!(
                erasure.forbids(&BlockMeta { compaction_level, ..block(number, 0, arrival) }, 0),
                expected,
                "{case:?}"
            );
        }
    }
}
