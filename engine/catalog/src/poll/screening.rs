//! Keeps erased traces erased. Every old block that enters a view is compared with the
//! [tombstones](crate::tombstones) of finished requests first, whatever has brought it there.
//! If a block of an undone mask reappears, it loses the traces that indexed blocks have.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use futures::{
    FutureExt,
    future::{BoxFuture, try_join},
};
use object_store::{ObjectStore, path::Path};
use skein_base::{error::Result, tenant::TenantId};
use skein_spans::BlockId;
use skein_store::corruption;

use super::{Poller, erasures::Erasure, refresh::Refresh, try_all};
use crate::{
    Attempt, BlockMeta, Change, TenantBlocks, WithheldBlock,
    lookback::holders_of_hashes,
    manifest::Manifest,
    meta::DATA_NAME,
    segment::{IndexedBlock, segments_path, trace_hash},
    tombstones,
};

/// Spans, each as its trace id and its span id.
pub type SpanIds = HashSet<(u128, i64)>;
type Reading<T> = BoxFuture<'static, Result<T>>;
type Store = Arc<dyn ObjectStore>;

/// Reads the ids in a block. This crate does not know the block formats.
#[derive(Debug, Clone, Copy)]
pub struct IdReader {
    /// Returns all trace ids, ascending.
    pub trace_ids: fn(Store, Arc<BlockMeta>) -> Reading<Vec<u128>>,
    /// Returns the spans of the given traces.
    pub span_ids: fn(Store, Arc<BlockMeta>, Vec<u128>) -> Reading<SpanIds>,
}

const BLOCKS_AT_ONCE: usize = 16;

/// The result for one block.
enum Verdict {
    Clean,
    Stale(WithheldBlock),
    /// The block cannot be opened.
    Unknown(BlockId),
    /// Only this lost object could tell.
    Undecided(BlockId, Path),
}

/// The hash of an erased trace, its request, and its position in the tombstones.
type Entry<'a> = (u64, &'a Erasure, usize);

/// Returns the traces that no restore has brought back, by ascending hashes.
fn entries(erasures: &[Erasure]) -> Vec<Entry<'_>> {
    let mut entries = Vec::new();
    for erasure in erasures {
        let Some(tombstones) = &erasure.tombstones else { continue };
        let all = tombstones.hashes.iter().enumerate().map(|(at, &hash)| (hash, erasure, at));
        entries.extend(all.filter(|it| tombstones.restored.binary_search(&it.0).is_err()));
    }
    entries.sort_unstable_by_key(|it| it.0);
    entries
}

/// Returns false for a block that has arrived after all indexed ones. No finished request has replaced
/// it, or the manifest would have a successor that is as new. So new blocks cost no request.
pub(super) fn may_be_old(manifest: Option<&Manifest>, block: &BlockMeta) -> bool {
    manifest
        .and_then(Manifest::last_arrival_unix_nano)
        .is_none_or(|last| block.created_unix_nano <= last)
}

impl Poller {
    /// For a block that has arrived at `meta.created_unix_nano` or later, returns the latest arrival with
    /// which it is screened for the erased traces that it may have. Returns None if it has none. Cost and
    /// errors: those of screening one block.
    pub async fn arrival_before_erasures(&self, meta: Arc<BlockMeta>) -> Result<Option<u64>> {
        let (Some(reader), tenant) = (self.id_reader, &meta.tenant) else { return Ok(None) };
        let mut erasures = self.list_erasures(tenant, meta.created_unix_nano).await?;
        erasures.retain(|erasure| erasure.concerns(&meta));
        if erasures.is_empty() {
            return Ok(None);
        }
        let ids = (reader.trace_ids)(self.store.clone(), meta.clone()).await?;
        let hashes: HashSet<u64> = ids.into_iter().map(tombstones::hash).collect();
        let listing = entries(&erasures).into_iter().filter(|it| hashes.contains(&it.0));
        let unknown = erasures.iter().filter(|erasure| erasure.tombstones.is_none());
        let first_end = listing.map(|it| it.1).chain(unknown).map(|it| it.until_unix_nano).min();
        let view = self.catalog.snapshot(tenant);
        let newest = view.manifest.as_deref().and_then(Manifest::last_arrival_unix_nano);
        Ok(first_end.map(|end| newest.map_or(end, |newest| end.min(newest))))
    }

    /// Returns the finished requests that may have ended after this time.
    async fn list_erasures(&self, tenant: &TenantId, unix_nano: u64) -> Result<Vec<Erasure>> {
        let (erased, done) =
            try_join(self.list_records(tenant, "erased"), self.list_records(tenant, "done"))
                .await?;
        self.erasures_since(tenant, &erased, done, unix_nano).await
    }
}

impl Refresh<'_> {
    /// Moves the blocks with erased traces from the blocklist of `view` to its withheld ones. `unindexed`
    /// are the blocks in doubt. The `indexed` ones are compared only with requests that are newer than
    /// all of `manifest`. Cost: none without such blocks; otherwise two listings, the records of each later
    /// request, and the index of each block that is older than a request. Errors: those of the store.
    pub(super) async fn screen(
        &self,
        view: &mut TenantBlocks,
        manifest: Option<&Manifest>,
        mut unindexed: Vec<Arc<BlockMeta>>,
        indexed: &[Arc<IndexedBlock>],
    ) -> Result<()> {
        let Some(reader) = self.poller.id_reader else { return Ok(()) };
        let screened: HashSet<BlockId> =
            self.before.blocklist.live().iter().map(|it| it.id).collect();
        unindexed
            .retain(|it| !screened.contains(&it.id) || self.before.unscreened.contains(&it.id));
        let newest = manifest.and_then(Manifest::last_arrival_unix_nano).unwrap_or_default();
        let mut blocks: Vec<_> =
            unindexed.into_iter().map(|it| (it.created_unix_nano, None, it)).collect();
        blocks.extend(indexed.iter().map(|it| (newest, Some(it.serial), it.meta.clone())));
        let Some(oldest) = blocks.iter().map(|(since, ..)| *since).min() else { return Ok(()) };
        let erasures = self.poller.list_erasures(self.tenant, oldest).await?;
        let entries = entries(&erasures);
        let (mut reads, mut verdicts) = (Vec::new(), Vec::new());
        for (since, serial, meta) in blocks {
            let concerned: Vec<&Erasure> = erasures
                .iter()
                .filter(|it| since <= it.until_unix_nano && it.concerns(&meta))
                .collect();
            let unknown = concerned.iter().find(|it| it.tombstones.is_none());
            if let Some(path) = unknown.and_then(|it| it.lost_record.clone()) {
                verdicts.push(Verdict::Undecided(meta.id, path));
            } else if !concerned.is_empty() {
                let is_undone = serial.is_none() && concerned.iter().any(|it| it.is_undone);
                reads.push(self.judge(reader, &entries, manifest, meta, serial, is_undone).boxed());
            }
        }
        verdicts.extend(try_all(reads, BLOCKS_AT_ONCE).await?);
        for verdict in verdicts {
            match verdict {
                Verdict::Clean => {}
                Verdict::Stale(block) => view.withheld.push(block),
                Verdict::Unknown(id) => _ = view.unscreened.insert(id),
                Verdict::Undecided(id, path) => {
                    view.unscreened.insert(id);
                    view.lost_erasure = Some(path);
                }
            }
        }
        if let Some(path) = &view.lost_erasure {
            drop(corruption::found(
                path,
                "old blocks cannot be checked for erased traces without it",
            ));
        }
        view.withheld.sort_by_key(|block| block.meta.id);
        let ids = view.withheld.iter().map(|block| block.meta.id).collect();
        view.blocklist = view.blocklist.with(&Change::AllRemoved(ids));
        Ok(())
    }

    /// Searches one block for erased traces. `is_undone` is true if an undone mask has written it.
    async fn judge(
        &self,
        reader: IdReader,
        entries: &[Entry<'_>],
        manifest: Option<&Manifest>,
        meta: Arc<BlockMeta>,
        serial: Option<u64>,
        is_undone: bool,
    ) -> Result<Verdict> {
        let catalog = &self.poller.catalog;
        // No request ends while a block is withheld, so it need not be opened at each refresh.
        let withheld = &self.before.withheld;
        let ids = match withheld.binary_search_by_key(&meta.id, |it| it.meta.id) {
            Ok(at) => Ok(withheld[at].traces.clone()),
            Err(_) => (reader.trace_ids)(self.poller.store.clone(), meta.clone()).await,
        };
        let ids = match ids {
            // No query can read such a block either.
            Err(error) if error.is_damage() => {
                catalog.add_unreadable(self.tenant, meta.id, Attempt::Open, error.to_string());
                return Ok(Verdict::Unknown(meta.id));
            }
            ids => ids?,
        };
        if self.before.unscreened.contains(&meta.id) {
            catalog.forget_failures(&meta);
        }
        let (mut traces, mut masked) = (Vec::new(), Vec::new());
        for id in ids {
            masked.extend(is_undone.then_some(id));
            let hash = tombstones::hash(id);
            let later = &entries[entries.partition_point(|it| it.0 < hash)..];
            for &(_, erasure, at) in later.iter().take_while(|it| it.0 == hash) {
                if erasure.forbids(&meta, at) {
                    // Without its receipt, a mask or an undone request would be taken for a deletion.
                    if let Some(path) = &erasure.lost_record {
                        return Ok(Verdict::Undecided(meta.id, path.clone()));
                    }
                    traces.push(id);
                } else if serial.is_none() && !is_undone && erasure.lacks_levels_for(&meta) {
                    masked.push(id);
                }
            }
        }
        if let Some(manifest) = manifest
            && !masked.is_empty()
        {
            let mut reading = segments_path(self.tenant);
            match self.copied_from(reader, manifest, &meta, masked, is_undone, &mut reading).await {
                Err(error) if error.is_damage() => return Ok(Verdict::Undecided(meta.id, reading)),
                copied => traces.extend(copied?),
            }
        }
        traces.sort_unstable();
        traces.dedup();
        Ok(if traces.is_empty() {
            Verdict::Clean
        } else {
            Verdict::Stale(WithheldBlock { meta, serial, traces })
        })
    }

    /// Returns those of the `masked` traces of `block` whose spans all have a later copy in an indexed
    /// block. The trace id proves nothing, since another block may have other spans of the trace. After an
    /// error in a block, `reading` names it.
    async fn copied_from(
        &self,
        reader: IdReader,
        manifest: &Manifest,
        block: &Arc<BlockMeta>,
        mut masked: Vec<u128>,
        is_undone: bool,
        reading: &mut Path,
    ) -> Result<Vec<u128>> {
        let (store, tenant) = (&self.poller.store, self.tenant);
        let segments = self.poller.catalog.segments(store);
        let asked: Vec<u64> = masked.iter().map(|&id| trace_hash(id)).collect();
        // The blocks of a corrupt segment count as unindexed, and must stay readable.
        let mut usable = manifest.segments.clone();
        usable.retain(|it| segments.is_usable(tenant, it.id));
        let holders = holders_of_hashes(&segments, tenant, &usable, &asked).await?;
        let serials: BTreeSet<u64> = holders.into_iter().map(|(_, serial)| serial).collect();
        let mut copies = SpanIds::new();
        for serial in serials {
            let Some(segment) = manifest.segment_of(serial) else { continue };
            let blocks = segments.blocks(tenant, segment).await?;
            if let Some(holder) = blocks.by_serial(serial)
                && !segment.dropped.contains(serial)
                && (is_undone || holder.meta.compaction_level > block.compaction_level)
            {
                *reading = holder.meta.object_path(DATA_NAME);
                let read = (reader.span_ids)(store.clone(), holder.meta.clone(), masked.clone());
                copies.extend(read.await?);
            }
        }
        if copies.is_empty() {
            return Ok(Vec::new());
        }
        *reading = block.object_path(DATA_NAME);
        let own = (reader.span_ids)(store.clone(), block.clone(), masked.clone()).await?;
        let needed: HashSet<u128> = own.difference(&copies).map(|span| span.0).collect();
        if !is_undone && own.intersection(&copies).any(|span| needed.contains(&span.0)) {
            let problem = "it may have unmasked spans beside others that have no masked copy; repeat the mask";
            drop(corruption::found(reading, problem));
        }
        masked.retain(|id| !needed.contains(id));
        Ok(masked)
    }
}
