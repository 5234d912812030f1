//! Rewrites the metas and bloom filters that blocks have lost.
//!
//! | block | source of the new meta |
//! |---|---|
//! | indexed | the copy in its segment |
//! | unindexed, with a marker | the scheduler's memory; otherwise the block's footer and index |
//! | unindexed, without a marker | none: it may be a patch that no manifest took, or have weights |

mod decision;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt;
use object_store::{ObjectStore, ObjectStoreExt};
use skein_base::{
    clock::nanos,
    error::{Error, ErrorKind, Result},
};
use skein_blocks::native::{
    bloom::{self, BloomShard},
    reader::BlockReader,
    recovery::recover_meta,
};
use skein_catalog::{
    Attempt, BlockMeta,
    manifest::IndexSegment,
    markers::{Markers, delete_marker, marker_path},
    meta::{
        COMPACTED_META_NAME, DATA_NAME, INDEX_NAME, META_NAME, bloom_name, exists, object_path,
        read_meta, write_meta,
    },
    poll::Reconciliation,
    segment::{Blocks, if_readable},
};
use skein_spans::{BlockId, TraceId};
use skein_store::{
    checksum::{self, Integrity},
    corruption, swap,
};

use self::decision::{Decision, History, Objects};
use super::{losses::Losses, manifests::Manifests, pass::Pass};
use crate::verify::verify_block;

/// A writer needs one request from the marker to the meta. After this time it is taken for dead.
const WRITER_WAIT: Duration = Duration::from_secs(600);

/// What the scheduler remembers of the metas of a tenant.
#[derive(Debug, Default)]
pub(super) struct Metas {
    /// The metas of the blocks that have markers.
    seen: BTreeMap<BlockId, Arc<BlockMeta>>,
    /// The markers whose block has no readable meta.
    watched: BTreeMap<BlockId, Watched>,
    pub(super) losses: Losses,
    /// The blocks that have their meta, but have lost their data.
    pub(super) without_data: BTreeSet<BlockId>,
    /// The indexed blocks that the next reconciliation checks.
    pub(super) suspects: BTreeSet<BlockId>,
    /// True if the next reconciliation also checks the metas that were written last.
    pub(super) is_triggered: bool,
}

#[derive(Debug, Clone, Copy)]
struct Watched {
    /// A writer that tries again also writes the marker again.
    marker_unix_nano: u64,
    since_unix_nano: u64,
    checked_unix_nano: Option<u64>,
}

impl Metas {
    /// Repairs the indexed blocks in which a reconciliation or the scrubber has found a fault, and
    /// records the blocks that have lost their data.
    pub(super) async fn repair_indexed_blocks(
        &mut self,
        pass: &Pass<'_>,
        reconciliation: &Reconciliation,
    ) -> Result<()> {
        let mut without_data = BTreeSet::new();
        for meta in &reconciliation.without_data {
            without_data.extend(self.check_data(pass, meta).await?);
        }
        let Some((manifest, _)) = &reconciliation.manifest else {
            self.without_data = without_data;
            return Ok(());
        };
        let store = pass.store;
        let missing = || Error::data("the object is missing");
        let writes =
            reconciliation.without_meta.iter().map(|it| rewrite_meta(store, it, missing()).boxed());
        pass.send_all(writes.collect()).await?;

        let mut suspects = self.suspects.clone();
        suspects.extend(&reconciliation.incomplete);
        suspects.extend(reconciliation.without_meta.iter().map(|it| it.id));
        suspects.extend(self.without_data.difference(&without_data));
        if self.is_triggered {
            let check =
                |&id: &BlockId| read_meta(store, pass.id, id).map(move |it| (id, it)).boxed();
            let checks: Vec<_> = reconciliation.last_written.iter().map(check).collect();
            for (id, read) in futures::future::join_all(checks).await {
                if read
                    .is_err_and(|it| matches!(it.kind(), ErrorKind::Data | ErrorKind::Unreadable))
                {
                    suspects.insert(id);
                }
            }
        }
        for segment in manifest.segments.iter().filter(|_| !suspects.is_empty()) {
            let Some(blocks) = readable_blocks(pass, segment).await? else { continue };
            for block in blocks.blocks.iter().filter(|it| suspects.contains(&it.meta.id)) {
                if !segment.dropped.contains(block.serial)
                    && !reconciliation.gone.contains(&block.serial)
                {
                    repair_block(pass, &block.meta).await?;
                    without_data.extend(self.check_data(pass, &block.meta).await?);
                }
            }
        }
        self.without_data = without_data;
        (self.suspects, self.is_triggered) = Default::default();
        Ok(())
    }

    /// Records whether a block has lost its data, and returns its id if so. A listing alone can miss an
    /// object that is being written. Cost: two requests.
    async fn check_data(&mut self, pass: &Pass<'_>, meta: &BlockMeta) -> Result<Option<BlockId>> {
        if has_content(pass.store, meta).await? {
            self.losses.forget(meta.id);
            return Ok(None);
        }
        self.losses.add_block(pass, meta);
        Ok(Some(meta.id))
    }

    /// Gives a meta to the unindexed blocks that have a marker and data, but no readable meta. Sends
    /// requests only for such markers, and for each once per [`WRITER_WAIT`]. Adds them to
    /// `repaired`, even if a later one fails.
    pub(super) async fn repair_new_blocks(
        &mut self,
        pass: &Pass<'_>,
        manifests: &Manifests,
        markers: &Markers,
        is_triggered: bool,
        repaired: &mut Vec<BlockId>,
    ) -> Result<()> {
        let (view, now) = (pass.view(), pass.now());
        let mut doubtful = pass.unreadable_ids();
        doubtful.retain(|id| view.blocklist.live().iter().any(|block| block.id == *id));
        doubtful.extend(pass.unknown(markers));
        // The view knows these only by the word of their successors.
        let known = || view.blocklist.known();
        let replaced = known().flat_map(|block| &block.replaces).filter(|&&id| {
            markers.blocks.contains_key(&id)
                && !view.manifest.as_ref().is_some_and(|manifest| manifest.is_recent(id))
                && known().all(|block| block.id != id)
        });
        doubtful.extend(replaced);
        let Metas { seen, watched, losses, without_data, .. } = &mut *self;
        losses.forget_old(now);
        for block in view.blocklist.live() {
            if !doubtful.contains(&block.id) && !without_data.contains(&block.id) {
                losses.forget(block.id);
            }
            seen.insert(block.id, block.clone());
        }
        seen.retain(|id, _| markers.blocks.contains_key(id));
        watched.retain(|id, it| {
            doubtful.contains(id) && markers.blocks.get(id) == Some(&it.marker_unix_nano)
        });
        if manifests.needs_repair(pass) {
            return Ok(());
        }
        delete_replaced_markers(pass, markers).await?;
        for id in doubtful {
            let Some(&marker_unix_nano) = markers.blocks.get(&id) else { continue };
            let new = Watched { marker_unix_nano, since_unix_nano: now, checked_unix_nano: None };
            let watched = *self.watched.entry(id).or_insert(new);
            let has_passed = |since: u64| now.abs_diff(since) >= nanos(WRITER_WAIT);
            if !is_triggered && !watched.checked_unix_nano.is_none_or(has_passed) {
                continue;
            }
            // In a single process, the writer of an earlier marker has ended with the last process.
            let is_earlier = Some(marker_unix_nano) < manifests.first_reconciled_unix_nano
                && (is_triggered || pass.parts.cluster.is_none());
            let is_writer_gone = is_earlier || has_passed(watched.since_unix_nano);
            if self.repair_new_block(pass, manifests, id, marker_unix_nano, is_writer_gone).await? {
                repaired.push(id);
            }
            self.watched.insert(id, Watched { checked_unix_nano: Some(now), ..watched });
        }
        Ok(())
    }

    /// Returns true if it has written the meta.
    async fn repair_new_block(
        &mut self,
        pass: &Pass<'_>,
        manifests: &Manifests,
        id: BlockId,
        marker_unix_nano: u64,
        is_writer_gone: bool,
    ) -> Result<bool> {
        let (store, tenant) = (pass.store, pass.id);
        let path = |name: &str| object_path(tenant, id, name);
        let seen = self.seen.get(&id).cloned();
        let fault = match read_meta(store, tenant, id).await {
            Ok(meta) => {
                if !has_content(store, &meta).await?
                    && pass.view().blocklist.live().iter().any(|it| it.id == id)
                {
                    self.losses.add_block(pass, &meta);
                }
                return Ok(false);
            }
            Err(error) if error.is_damage() => error,
            Err(error) => return Err(error),
        };
        let was_written = seen.is_some() || fault.kind() != ErrorKind::NotFound;
        // A backup has the data and the markers of replaced blocks, but not their marks. Only the
        // successor shows that they are replaced, and a job may soon replace it too.
        let is_earlier = Some(marker_unix_nano) < manifests.first_reconciled_unix_nano;
        if !was_written && (is_earlier || is_writer_gone) {
            let known = pass.parts.poller.known_blocks(tenant).await?;
            if known.iter().any(|block| block.id == id) {
                return Ok(false);
            }
            if known.iter().any(|block| block.replaces.contains(&id)) {
                return delete_marker(store, tenant, id).await.map(|()| false);
            }
        }
        let history = History {
            was_written,
            is_writer_gone,
            is_downsampled_since: is_downsampled_since(pass, marker_unix_nano),
        };
        if !history.may_need_repair() {
            return Ok(false);
        }
        let stored = match fault.kind() {
            ErrorKind::Unreadable => None,
            _ => swap::read(store, &path(META_NAME)).await?,
        };
        let integrity = stored.map(|it| checksum::verify(&path(META_NAME), &it.bytes));
        let objects = Objects {
            has_sound_meta: matches!(integrity, Some(Ok(Integrity::Verified))),
            is_marked: exists(store, &path(COMPACTED_META_NAME)).await?,
            has_marker: exists(store, &marker_path(tenant, id)).await?,
            is_log_waiting: !was_written && pass.is_log_waiting().await?,
            has_data: exists(store, &path(DATA_NAME)).await?,
        };
        match history.decide(objects) {
            Decision::Leave => return Ok(false),
            Decision::ReportLoss => {
                if let Some(meta) = self.seen.remove(&id) {
                    self.losses.add_block(pass, &meta);
                }
                return Ok(false);
            }
            Decision::WriteMeta => {}
        }
        let meta = match seen {
            Some(meta) => meta,
            None => match rebuilt_meta(pass, id, marker_unix_nano).await {
                Ok(meta) => Arc::new(meta),
                Err(error) if error.is_damage() => {
                    tracing::warn!(%tenant, block = %id, %error, "failed to rebuild the meta.json of a block, because its other objects are corrupt or missing");
                    return Ok(false);
                }
                Err(error) => return Err(error),
            },
        };
        if was_written {
            rewrite_meta(store, &meta, fault).await?;
        } else {
            write_meta(store, &meta).await?;
            tracing::warn!(%tenant, block = %id, "rebuilt the meta.json of a block that had none: it was lost, or its writer crashed");
        }
        pass.parts.catalog.forget_repaired(tenant, id);
        Ok(true)
    }
}

/// Only the index has a block's resources, so its spans are lost with either object.
async fn has_content(store: &dyn ObjectStore, meta: &BlockMeta) -> Result<bool> {
    let has_index = meta.tempo.is_some() || exists(store, &meta.object_path(INDEX_NAME)).await?;
    Ok(has_index && exists(store, &meta.object_path(DATA_NAME)).await?)
}

/// Repairs the meta and the bloom filter of an indexed block, or records that it is unreadable.
async fn repair_block(pass: &Pass<'_>, meta: &Arc<BlockMeta>) -> Result<()> {
    // A local directory that cannot be read does not take a new meta either.
    let repairing = async {
        check_meta(pass.store, meta).await?;
        check_blooms(&pass.parts.store, meta).await
    };
    let checked = match repairing.await {
        // Only the verifier finds out whether one object is at fault, or the store.
        Err(error) if !error.is_damage() => {
            verify_block(&pass.parts.store, meta).await.and(Err(error))
        }
        checked => checked,
    };
    match checked {
        Err(error) if error.is_damage() => {
            let reason = error.to_string();
            pass.parts.catalog.add_unreadable(pass.id, meta.id, Attempt::Open, reason);
            Ok(())
        }
        checked => checked,
    }
}

/// Deletes the markers of blocks without a meta that an unindexed block replaces, as in a restored
/// backup. Once that block is downsampled and deleted, they would look like lost metas.
async fn delete_replaced_markers(pass: &Pass<'_>, markers: &Markers) -> Result<()> {
    let view = pass.view();
    let mut ids: Vec<BlockId> = view.blocklist.unfinished().iter().map(|it| it.id).collect();
    ids.retain(|id| markers.blocks.contains_key(id) && view.blocklist.stands_in_for(*id));
    for id in ids {
        if !exists(pass.store, &object_path(pass.id, id, META_NAME)).await? {
            delete_marker(pass.store, pass.id, id).await?;
        }
    }
    Ok(())
}

/// Returns true if blocks from this time on were downsampled. If a writer has crashed, one of
/// them had the replayed spans, and a second copy would count twice.
fn is_downsampled_since(pass: &Pass<'_>, unix_nano: u64) -> bool {
    let view = pass.view();
    let mut segments = view.manifest.iter().flat_map(|manifest| &manifest.segments);
    segments.any(|it| it.stage_nanos > 0 && it.last_arrival_unix_nano >= unix_nano)
}

/// Returns the blocks of a segment, or None if that section is corrupt or unreadable.
pub(super) async fn readable_blocks(
    pass: &Pass<'_>,
    segment: &IndexSegment,
) -> Result<Option<Arc<Blocks>>> {
    match pass.segments().blocks(pass.id, segment).await {
        Err(error) if error.is_damage() => Ok(None),
        blocks => blocks.map(Some),
    }
}

async fn rewrite_meta(store: &dyn ObjectStore, meta: &BlockMeta, fault: Error) -> Result<()> {
    let error = corruption::found(&meta.object_path(META_NAME), fault);
    write_meta(store, meta).await?;
    tracing::warn!(tenant = %meta.tenant, block = %meta.id, %error, "repaired the meta.json of a block");
    Ok(())
}

/// Rewrites `meta.json` if it is corrupt, or differs from the copy `meta` in a segment. Only a reconciliation
/// can tell whether a missing one was removed with its block. Cost: one request.
pub(super) async fn check_meta(store: &dyn ObjectStore, meta: &BlockMeta) -> Result<()> {
    // Earlier versions wrote no checksum, and drop the keys that they do not know from the copy.
    let facts = |it: &BlockMeta| {
        let times = (it.created_unix_nano, it.min_start_unix_nano, it.max_end_unix_nano);
        let sizes = (it.total_traces, it.total_spans, it.data_bytes, it.footer_bytes);
        (
            times,
            sizes,
            it.row_groups,
            it.bloom_shards,
            it.downsampled,
            it.replaces.clone(),
            it.wal.clone(),
        )
    };
    match read_meta(store, &meta.tenant, meta.id).await {
        Ok(stored) if facts(&stored) == facts(meta) => Ok(()),
        Ok(_) => {
            rewrite_meta(store, meta, Error::data("it differs from its copy in the index")).await
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) if error.is_damage() => rewrite_meta(store, meta, error).await,
        Err(error) => Err(error),
    }
}

/// Rewrites the shards of the bloom filter that are missing, corrupt, or lack one of the block's traces.
async fn check_blooms(store: &Arc<dyn ObjectStore>, meta: &Arc<BlockMeta>) -> Result<()> {
    let block = BlockReader::open(store.clone(), meta.clone()).await?;
    let ids: Vec<TraceId> =
        block.index().traces.ids().iter().map(|id| TraceId(id.to_be_bytes())).collect();
    let (shards, count) = (bloom::write(&ids)?, meta.bloom_shards as usize);
    if shards.len() != count {
        return Ok(());
    }
    for (shard, bytes) in shards.into_iter().enumerate() {
        let path = meta.object_path(&bloom_name(shard as u32));
        let stored = match swap::read(&**store, &path).await {
            Ok(stored) => stored,
            Err(error) => {
                if_readable(Err(corruption::diagnose(&**store, &path, None, error).await))?
            }
        };
        let stored = stored.and_then(|stored| BloomShard::parse(&stored.bytes).ok());
        let mut own = ids.iter().filter(|&&id| bloom::shard_of(id, count) == shard);
        if stored.is_some_and(|filter| own.all(|&id| filter.may_contain(id))) {
            continue;
        }
        let error = corruption::found(&path, "it is missing, or does not fit the block");
        let written = store.put(&path, bytes.into()).await;
        written.map_err(|e| Error::from(e).context(format!("writing {path}")))?;
        tracing::warn!(tenant = %meta.tenant, block = %meta.id, %error, "repaired the bloom filter of a block");
    }
    Ok(())
}

/// Returns a meta for the block of an ingester, after verifying its data. It names no part of a log,
/// so a replay may write the spans again, and they count once. Errors: `Data`, `NotFound`, and those
/// of the store.
async fn rebuilt_meta(pass: &Pass<'_>, id: BlockId, marker_unix_nano: u64) -> Result<BlockMeta> {
    let (store, now) = (&pass.parts.store, pass.now());
    let meta = recover_meta(&**store, pass.id, id).await?;
    // The bloom filter need not be sound: it can be written again.
    verify_block(store, &BlockMeta { bloom_shards: 0, ..meta.clone() }).await?;
    // A block from an old copy of the store must not pass for one that has arrived after an erasure.
    // Copying renews the time of its marker, but not that of its spans.
    let created_unix_nano = marker_unix_nano.min(meta.max_end_unix_nano);
    let earliest = Arc::new(BlockMeta { created_unix_nano, ..meta.clone() });
    let latest = pass.parts.poller.arrival_before_erasures(earliest).await?;
    let created_unix_nano = latest.map_or(now, |latest| latest.min(now));
    Ok(BlockMeta { created_unix_nano, replication_factor: 1, ..meta })
}
