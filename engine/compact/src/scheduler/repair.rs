//! Repairs a manifest after a reconciliation. All repairs of one round take effect with one write.
//!
//! | finding | repair |
//! |---|---|
//! | the manifest is lost or corrupt | its replica takes its place. Without one, all blocks are indexed again |
//! | a segment is lost or corrupt | its replica takes its place under a new id. Without one, only its blocks are indexed again |
//! | the hidden rows of that segment are lost too | the segments that they concerned are indexed again as well |
//! | a block is gone | it is dropped |
//! | exact counts include an unindexed block | their origin is dropped, and its blocks are indexed again |

use std::{collections::HashSet, sync::Arc};

use futures::FutureExt;
use object_store::UpdateVersion;
use skein_base::error::{ErrorKind, Result};
use skein_catalog::{
    accounting::shortfall,
    manifest::{IndexSegment, Manifest, manifest_path},
    poll::Reconciliation,
    ranges::Ranges,
    replicas::segment_replica_path,
    segment::{IndexedBlock, SegmentWriter, segment_path},
};
use skein_spans::BlockId;
use skein_store::{corruption, swap};

use super::{
    audit::newest_arrival,
    catalog::TenantCatalog,
    manifests::{Manifests, numbers},
    metas::{check_meta, readable_blocks},
    pass::Pass,
    replicas::{Replicas, is_sound},
    stages::excess_bytes,
};
use crate::jobs::write_remnant;

/// Returns false if the manifest needs no repair.
pub(super) async fn repair_manifest(
    pass: &Pass<'_>,
    catalog: &mut TenantCatalog,
    reconciliation: &Reconciliation,
) -> Result<bool> {
    let Some((manifest, version)) = &reconciliation.manifest else {
        if reconciliation.is_corrupt {
            pass.withdraw();
            catalog.delete_manifest(pass).await?;
            tracing::warn!(manifest = %manifest_path(pass.id), "deleted a corrupt manifest that has no replica; all blocks of the tenant are indexed again");
        }
        return Ok(reconciliation.is_corrupt);
    };
    let TenantCatalog { manifests, replicas, metas, .. } = catalog;
    let corrupt = manifests.corrupt_segments(pass, manifest);
    let is_sound =
        !reconciliation.is_replica && corrupt.is_empty() && reconciliation.gone.is_empty();
    if is_sound && reconciliation.counting_twice.is_empty() {
        return Ok(false);
    }
    pass.withdraw();
    let (mut next, mut lost) = (Manifest::clone(manifest), Vec::new());
    for segment in next.segments.iter_mut().filter(|segment| corrupt.contains(&segment.id)) {
        match restore_segment(pass, replicas, segment).await? {
            Some(restored) => *segment = Arc::new(restored),
            None => lost.push(segment.id),
        }
    }
    let mut unread = reconciliation.unread.clone();
    unread.retain(|segment| lost.contains(&segment.id));
    let missing_spans = shortfall(&unread, &reconciliation.unclaimed).map_or(0, |it| it.spans)
        + reconciliation.lost.iter().map(|it| it.total_spans).sum::<u64>();
    let is_loss = missing_spans > spans_in_later_patches(pass, manifest);
    if is_loss {
        metas.losses.add_segments(pass, &unread, &reconciliation.unclaimed);
    }
    let gone = Ranges::of(reconciliation.gone.iter().copied());
    publish_remaining(pass, manifests, &mut next, &gone).await?;
    let mut to_index = drop_gone(pass, &mut next, &gone).await?;
    // The blocks of a corrupt segment only seem to be unindexed, so the next round decides.
    to_index.extend(reconciliation.counting_twice.iter().filter(|_| corrupt.is_empty()));
    to_index.extend(&lost);
    // The sections of these segments have the values of erased traces.
    let stale = Ranges::of(reconciliation.withheld.iter().filter_map(|block| block.serial));
    let stale =
        next.segments.iter().filter(|it| it.serials.meets(&stale) && !it.is_irreplaceable());
    to_index.extend(stale.map(|segment| segment.id));
    index_again(pass, &mut next, to_index, &lost).await?;
    // Readers that have seen the damage must list again, and running jobs must be refused.
    next.epoch = BlockId::random();

    let is_written = if reconciliation.is_replica {
        restore_manifest(pass, manifests, &mut next, manifest).await?
    } else {
        manifests.write(pass, &mut next, Some(manifest), Some(version)).await?
    };
    if is_written && !reconciliation.gone.is_empty() {
        tracing::warn!(tenant = %pass.id, gone = reconciliation.gone.len(), "indexed blocks are missing from the store and were removed from the manifest");
        reconciliation
            .lost
            .iter()
            .filter(|_| is_loss)
            .for_each(|meta| metas.losses.add_block(pass, meta));
        // On a full disk, the scheduler itself marks indexed blocks because of `max_bytes`.
        let fits = excess_bytes(manifest, &pass.settings) == 0;
        let marked = reconciliation.marked.iter().filter(|_| fits);
        metas.losses.marked.extend(marked.map(|meta| (meta.id, meta.clone())));
    }
    Ok(true)
}

/// Returns 0 unless `manifest` is an old copy. Then its blocks may have moved into these patches by
/// way of others that are deleted, so that no successor names them.
fn spans_in_later_patches(pass: &Pass<'_>, manifest: &Manifest) -> u64 {
    let (newest, blocks) =
        (newest_arrival(Some(manifest)), pass.parts.poller.unmarked_blocks(pass.id));
    let later = blocks.iter().filter(|it| Some(it.created_unix_nano) > newest);
    later.filter(|it| !it.replaces.is_empty()).map(|it| it.total_spans).sum()
}

/// Writes `manifest` in place of one that is missing or corrupt, and returns true.
async fn restore_manifest(
    pass: &Pass<'_>,
    manifests: &mut Manifests,
    manifest: &mut Manifest,
    replica: &Manifest,
) -> Result<bool> {
    let path = manifest_path(pass.id);
    let seen: Option<UpdateVersion> = swap::read(pass.store, &path).await?.map(|it| it.version);
    match Manifest::read(pass.store, pass.id).await {
        // Another scheduler was faster.
        Ok(Some(_)) => return Ok(false),
        Ok(None) => drop(corruption::found(&path, "the object is missing")),
        Err(error) if error.kind() == ErrorKind::Data => {}
        Err(error) => return Err(error),
    }
    let is_written = manifests.write(pass, manifest, Some(replica), seen.as_ref()).await?;
    if is_written {
        tracing::warn!(manifest = %path, "restored a lost or corrupt manifest from its replica");
    }
    Ok(is_written)
}

/// Copies a corrupt segment to a new id, so that no cache serves the old bytes. Returns None if
/// its blocks must be indexed again. A reconciliation finds the objects that no manifest names.
pub(super) async fn restore_segment(
    pass: &Pass<'_>,
    replicas: &Replicas,
    segment: &IndexSegment,
) -> Result<Option<IndexSegment>> {
    let own = segment_path(pass.id, segment.id);
    let mut sources = Vec::new();
    if replicas.has_segment(segment.id) {
        sources.push(segment_replica_path(pass.id, segment.id));
    }
    let is_irreplaceable = segment.is_irreplaceable();
    sources.extend(is_irreplaceable.then(|| own.clone()));
    let mut unsound = Vec::new();
    for source in sources {
        let copy = IndexSegment { id: BlockId::random(), ..segment.clone() };
        let path = segment_path(pass.id, copy.id);
        match SegmentWriter::copy(&pass.parts.store, &source, path).await {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            copied => copied?,
        }
        if is_sound(pass, &copy).await? {
            tracing::warn!(segment = %own, %source, "restored a lost or corrupt index segment");
            return Ok(Some(copy));
        }
        unsound.push(copy);
    }
    // Queries read the blocks in place of these sections. That is slower, but keeps the counts.
    for mut copy in unsound.into_iter().filter(|_| is_irreplaceable) {
        copy.drop_derived_sections();
        if copy.tables.is_some() && !is_sound(pass, &copy).await? {
            copy.tables = None;
        }
        if is_sound(pass, &copy).await? {
            tracing::warn!(segment = %own, "kept the rollup of a corrupt index segment, and dropped its attribute index");
            return Ok(Some(copy));
        }
    }
    Ok(None)
}

/// Writes the metas of the patches that can still be found. Those of an unreadable segment stay
/// unpublished, or they would be deleted as abandoned blocks.
async fn publish_remaining(
    pass: &Pass<'_>,
    manifests: &mut Manifests,
    manifest: &mut Manifest,
    gone: &Ranges,
) -> Result<()> {
    let mut left = manifest.unpublished.without(gone);
    for segment in
        manifest.segments.iter().filter(|segment| segment.serials.meets(&manifest.unpublished))
    {
        if readable_blocks(pass, segment).await?.is_none()
            && !pass.segments().is_unreadable(segment.id)
        {
            left = left.without(&segment.serials);
        }
    }
    manifest.unpublished = left;
    manifests.publish(pass, manifest).await?;
    manifest.unpublished = Ranges::of(manifests.unpublished(manifest));
    Ok(())
}

/// Drops the indexed blocks that are no longer in the folder. If one was a patch, the blocks in
/// which its segment hides rows become unindexed, so that these rows count again. Returns the
/// segments that must be indexed again, since downsampling keeps no exact counts of a cut segment.
async fn drop_gone(
    pass: &Pass<'_>,
    manifest: &mut Manifest,
    gone: &Ranges,
) -> Result<Vec<BlockId>> {
    let found = indexed_blocks(pass, manifest, gone).await?;
    let mut hidden = Ranges::default();
    for segment in manifest.segments.iter().filter(|segment| segment.serials.meets(gone)) {
        if found.iter().any(|block| block.is_patch && segment.serials.contains(block.serial)) {
            hidden = hidden.with(&match pass.segments().hidden(pass.id, segment).await {
                Err(error) if error.kind() == ErrorKind::Data => segment.hides.clone(),
                rows => Ranges::of(rows?.0.keys().copied()),
            });
        }
    }
    let dropped = indexed_blocks(pass, manifest, &gone.with(&hidden)).await?;
    let whole: Vec<Arc<IndexSegment>> =
        manifest.segments.iter().filter(|it| !it.is_cut).cloned().collect();
    manifest.cut_out(&dropped);
    // A block with weights that is indexed again would count twice: by its weights, and as
    // discarded spans. If a downsampled block is lost, the counts of these stay.
    let may_return =
        |it: &&Arc<IndexedBlock>| !gone.contains(it.serial) || it.meta.stage_nanos() == 0;
    let counted = Ranges::of(dropped.iter().filter(may_return).filter_map(|it| it.ancestor()));
    manifest.change_segments(|it| it.serials.meets(&counted), IndexSegment::cut);
    let needs_exact_counts = |segment: &&Arc<IndexSegment>| {
        !pass.settings.keep.is_empty()
            && segment.is_cut
            && segment.totals.blocks > 0
            && whole.iter().any(|before| before.id == segment.id)
    };
    let (weighted, plain): (Vec<_>, Vec<_>) =
        manifest.segments.iter().filter(needs_exact_counts).cloned().partition(|it| it.has_weights);
    // Blocks with weights cannot be counted again, so they stay. The full blocks beside them leave.
    let serials = weighted.iter().fold(Ranges::default(), |all, it| all.with(&it.serials));
    let mut full = indexed_blocks(pass, manifest, &serials).await?;
    full.retain(|block| block.meta.downsampled.is_none());
    pass.send_all(full.iter().map(|block| check_meta(pass.store, &block.meta).boxed()).collect())
        .await?;
    manifest.cut_out(&full);
    let ids: HashSet<BlockId> = dropped.iter().chain(&full).map(|block| block.meta.id).collect();
    manifest.recent.retain(|recent| !ids.contains(&recent.id));
    manifest.needs_listing |= dropped.len() + full.len() > found.len();
    Ok(plain.iter().map(|segment| segment.id).collect())
}

/// Takes the segments `ids` out of `manifest`, so that their blocks are unindexed. The `lost` ones
/// among them are corrupt.
async fn index_again(
    pass: &Pass<'_>,
    manifest: &mut Manifest,
    mut ids: Vec<BlockId>,
    lost: &[BlockId],
) -> Result<()> {
    while let Some(id) = ids.pop() {
        let Some(at) = manifest.segments.iter().position(|segment| segment.id == id) else {
            continue;
        };
        let blocks = readable_blocks(pass, &manifest.segments[at]).await?.unwrap_or_default();
        if pass.segments().is_unreadable(id) && !lost.contains(&id) {
            // Its blocks are probably archived too, and could not be indexed again.
            manifest.change_segments(|it| it.id == id, IndexSegment::cut);
            continue;
        }
        let (segment, store) = (manifest.segments.remove(at), pass.store);
        let stored = || blocks.blocks.iter().filter(|it| !segment.dropped.contains(it.serial));
        // This is the last moment at which the segment's copy can repair a meta.
        pass.send_all(stored().map(|block| check_meta(store, &block.meta).boxed()).collect())
            .await?;
        let counted = Ranges::of(stored().filter_map(|block| block.ancestor()));
        let counts =
            |other: &&Arc<IndexSegment>| numbers(&counted).any(|it| other.accounts_for(it));
        ids.extend(manifest.segments.iter().filter(counts).map(|other| other.id));

        let has_gaps = segment.has_gaps && segment.counts_downsampled() && lost.contains(&id);
        match write_remnant(&pass.parts.store, pass.id, manifest, &segment, has_gaps).await {
            Ok(remnant) => manifest.segments.extend(remnant.map(Arc::new)),
            Err(error) if error.is_damage() => {
                // This segment has moved some of their rows, and nothing tells which.
                let corrected =
                    manifest.segments.iter().filter(|it| segment.hides.meets(&it.serials));
                ids.extend(corrected.map(|other| other.id));
            }
            Err(error) => return Err(error),
        }
        manifest.needs_listing |= segment.totals.blocks > 0;
        let (path, blocks) = (segment_path(pass.id, id), segment.totals.blocks);
        if segment.counts_downsampled() {
            tracing::error!(segment = %path, blocks, "dropped the rollup of downsampled blocks, so metrics for their time range become estimates");
        } else {
            tracing::warn!(segment = %path, blocks, "removed an index segment from the manifest; those of its blocks that still exist are indexed again");
        }
    }
    manifest.segments.sort_by_key(|segment| segment.serials.hull().map(|serials| serials.start));
    Ok(())
}

/// Returns the blocks with these serials that are not dropped, as far as their segments tell.
async fn indexed_blocks(
    pass: &Pass<'_>,
    manifest: &Manifest,
    serials: &Ranges,
) -> Result<Vec<Arc<IndexedBlock>>> {
    let mut found = Vec::new();
    for segment in manifest.segments.iter().filter(|segment| segment.serials.meets(serials)) {
        let blocks = readable_blocks(pass, segment).await?.unwrap_or_default();
        let is_meant = |serial| serials.contains(serial) && !segment.dropped.contains(serial);
        found.extend(blocks.blocks.iter().filter(|block| is_meant(block.serial)).cloned());
    }
    Ok(found)
}
