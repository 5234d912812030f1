//! Reads and changes the manifest of a tenant, and tracks its segments and unpublished patches.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::try_join;
use object_store::UpdateVersion;
use skein_base::{
    clock::nanos,
    error::{Error, ErrorKind, Result},
};
use skein_catalog::{
    BlockMeta,
    manifest::{Manifest, manifest_path},
    meta::{exists, write_meta},
    poll::Reconciliation,
    ranges::Ranges,
    records,
    replicas::{StoredReplicas, list_replicas},
    segment::{if_readable, segment_path, segments_path},
};
use skein_spans::BlockId;
use skein_store::{corruption, swap::Swap};

use super::pass::Pass;
use crate::jobs::Applied;

/// How often a change is tried while another scheduler changes the manifest.
const TRIES_MAX: usize = 8;
/// The least time for which an object of a segment stays if the manifest lacks it. It may belong to a job
/// of another scheduler.
const STRAY_WAIT: Duration = Duration::from_hours(1);

/// Returns a change that only replaces the manifest.
pub(super) fn only_manifest(manifest: Manifest) -> Applied {
    Applied { manifest, indexed: Vec::new(), retired: Vec::new(), removed_segments: Vec::new() }
}

/// The view lacks the list of an indexed part. With `part_of`, a retired part would look like the only
/// copy of its spans, and would not be marked.
fn without_list(meta: Arc<BlockMeta>) -> Arc<BlockMeta> {
    match meta.part_of {
        Some(_) => Arc::new(BlockMeta { part_of: None, ..(*meta).clone() }),
        None => meta,
    }
}

/// Returns the numbers of a small set.
pub(super) fn numbers(set: &Ranges) -> impl Iterator<Item = u64> + '_ {
    set.ranges().iter().flat_map(Clone::clone)
}

/// What the scheduler knows of the stored manifest of a tenant.
#[derive(Debug, Default)]
pub(super) struct Manifests {
    /// True if the store is known to have a manifest. If the view has none, it needs repair.
    pub(super) is_stored: bool,
    /// True if the view was compared with the store in this pass.
    pub(super) is_fresh: bool,
    pub(super) first_reconciled_unix_nano: Option<u64>,
    pub(super) last_reconciled_unix_nano: Option<u64>,
    /// The stored segments that the manifest does not name, each with the time from which the wait
    /// for its deletion counts.
    pub(super) removed_segments: BTreeMap<BlockId, u64>,
    /// The segments that a worker, a reconciliation or the scrubber has found corrupt.
    corrupt: BTreeSet<BlockId>,
    /// The epoch of a manifest, and the serials of its patches whose metas are known to be written.
    published: Option<(BlockId, Ranges)>,
    /// True from skipping the patches of an unreadable segment until a reconciliation has seen them.
    /// Meanwhile, the blocks that they replace may look unindexed.
    pub(super) has_skipped_patches: bool,
    is_doubted: bool,
}

impl Manifests {
    /// Makes a reconciliation due.
    pub(super) fn doubt(&mut self) {
        self.is_doubted = true;
    }

    /// Records segments that are corrupt.
    pub(super) fn suspect(&mut self, segments: Vec<BlockId>) {
        self.corrupt.extend(segments);
    }

    pub(super) fn needs_reconciliation(&self, pass: &Pass<'_>) -> bool {
        let is_corrupt = |it: &Manifest| !self.corrupt_segments(pass, it).is_empty();
        self.is_doubted
            || self.needs_repair(pass)
            || pass.view().manifest.as_deref().is_some_and(is_corrupt)
    }

    /// Returns true if the store has a manifest that the view cannot use.
    pub(super) fn needs_repair(&self, pass: &Pass<'_>) -> bool {
        match &pass.parts.catalog.snapshot(pass.id).manifest {
            Some(manifest) => manifest.is_provisional(),
            None => self.is_stored,
        }
    }

    /// Returns the segments of `manifest` that anybody has found missing or corrupt.
    pub(super) fn corrupt_segments(&self, pass: &Pass<'_>, manifest: &Manifest) -> Vec<BlockId> {
        let found_here = pass.segments().corrupt(pass.id);
        let is_corrupt = |id: &BlockId| found_here.contains(id) || self.corrupt.contains(id);
        manifest.segments.iter().map(|segment| segment.id).filter(is_corrupt).collect()
    }

    pub(super) async fn refresh(&mut self, pass: &Pass<'_>) -> Result<()> {
        pass.parts.poller.refresh(pass.id).await?;
        self.is_fresh = true;
        Ok(())
    }

    /// Lists the tenant's folder, its segments and their replicas.
    pub(super) async fn reconcile(
        &mut self,
        pass: &Pass<'_>,
    ) -> Result<(Reconciliation, StoredReplicas)> {
        let reconciliation = pass.parts.poller.reconcile(pass.id).await?;
        // The manifest calls a patch unpublished until its next change. If the patch loses its meta
        // meanwhile, only this process knows that the meta was written.
        if let Some((_, published)) = &mut self.published {
            *published = published.without(&Ranges::of(reconciliation.unlisted.iter().copied()));
        }
        let folder = segments_path(pass.id);
        let listing = records::list_ids(pass.store, &folder);
        let (ids, replicas) = try_join(listing, list_replicas(pass.store, pass.id)).await?;
        let now = pass.now();
        let segments = reconciliation.manifest.iter().flat_map(|(manifest, _)| &manifest.segments);
        let named: BTreeSet<BlockId> = segments.map(|segment| segment.id).collect();
        let ids = BTreeSet::from_iter(ids);
        self.corrupt.retain(|id| named.contains(id));
        for &id in named.difference(&ids) {
            let path = segment_path(pass.id, id);
            if !exists(pass.store, &path).await? && self.corrupt.insert(id) {
                drop(corruption::found(&path, "the object is missing"));
            }
        }
        let since = now.saturating_add(nanos(STRAY_WAIT.saturating_sub(pass.deletion_wait())));
        for &id in ids.union(&replicas.segments).filter(|id| !named.contains(id)) {
            self.removed_segments.entry(id).or_insert(since);
        }
        self.is_stored = reconciliation.manifest.is_some() || reconciliation.is_corrupt;
        (self.is_doubted, self.is_fresh) = (false, true);
        self.has_skipped_patches &= !self.has_all_metas(pass);
        self.first_reconciled_unix_nano.get_or_insert(now);
        self.last_reconciled_unix_nano = Some(now);
        Ok((reconciliation, replicas))
    }

    /// Reads the manifest that the store has now. If it is missing or corrupt, the next pass reconciles.
    pub(super) async fn read(
        &mut self,
        pass: &Pass<'_>,
    ) -> Result<Option<(Manifest, UpdateVersion)>> {
        let found = Manifest::read(pass.store, pass.id).await;
        let is_corrupt = found.as_ref().is_err_and(|error| error.kind() == ErrorKind::Data);
        if is_corrupt || self.is_stored && matches!(found, Ok(None)) {
            self.doubt();
        }
        found
    }

    /// Writes `manifest`, a change of `before`, if the stored one still has the version `seen`, and returns
    /// true. Errors: `Internal` if it is invalid; those of the store, and then it may have been written.
    pub(super) async fn write(
        &mut self,
        pass: &Pass<'_>,
        manifest: &mut Manifest,
        before: Option<&Manifest>,
        seen: Option<&UpdateVersion>,
    ) -> Result<bool> {
        manifest.validate(before)?;
        pass.has_conditions().await?;
        manifest.write = BlockId::random();
        let (path, bytes) = (manifest_path(pass.id), manifest.to_bytes()?);
        let swap = pass.shared.writer.write(pass.store, &path, bytes, seen).await;
        if swap.is_err() {
            // If the write took place, only a reconciliation finds the blocks that it has retired.
            self.doubt();
        }
        Ok(swap? == Swap::Done)
    }

    /// Reads the manifest, applies `change`, and writes the result to the store and into the view.
    /// Repeats this if another scheduler was faster. Returns false if `change` has returned None, if
    /// there is no manifest, or if a restore has locked it. Cost: two requests. Errors: see
    /// [`write`](Self::write).
    pub(super) async fn change(
        &mut self,
        pass: &Pass<'_>,
        mut change: impl FnMut(Manifest) -> Option<Applied> + Send,
    ) -> Result<bool> {
        for _ in 0..TRIES_MAX {
            let Some((mut manifest, version)) = self.read(pass).await? else {
                return Ok(false);
            };
            if pass.view().manifest.as_ref().map(|known| known.write) != Some(manifest.write) {
                // The changes of another scheduler must be in the view before ours come on top.
                self.refresh(pass).await?;
                if pass.view().manifest.is_none() {
                    self.doubt();
                    let path = manifest_path(pass.id);
                    return Err(Error::unavailable(format!("{path} must be repaired first")));
                }
                continue;
            }
            if manifest.restore.is_some() {
                return Ok(false);
            }
            manifest.unpublished = Ranges::of(self.unpublished(&manifest));
            let Some(mut applied) = change(manifest.clone()) else { return Ok(false) };
            if self.write(pass, &mut applied.manifest, Some(&manifest), Some(&version)).await? {
                let Applied { manifest, indexed, retired, removed_segments } = applied;
                let retired = retired.into_iter().map(without_list).collect();
                let manifest = Some(Arc::new(manifest));
                pass.parts.catalog.set_manifest(pass.id, manifest, &indexed, retired);
                let now = pass.now();
                self.removed_segments.extend(removed_segments.into_iter().map(|id| (id, now)));
                return Ok(true);
            }
        }
        let path = manifest_path(pass.id);
        Err(Error::unavailable(format!("failed to update {path}: too many concurrent writes")))
    }

    /// Works like [`change`](Self::change), for a change that retires no block or segment.
    pub(super) async fn edit(
        &mut self,
        pass: &Pass<'_>,
        edit: impl Fn(&mut Manifest) + Send,
    ) -> Result<()> {
        let change = move |mut manifest: Manifest| {
            edit(&mut manifest);
            Some(only_manifest(manifest))
        };
        self.change(pass, change).await.map(drop)
    }

    /// Deletes the manifest. Then readers list the folder, so this loses no span.
    pub(super) async fn delete(&mut self, pass: &Pass<'_>) -> Result<()> {
        records::delete(pass.store, &manifest_path(pass.id)).await?;
        (self.is_stored, self.published) = (false, None);
        Ok(())
    }

    /// Returns the serials of the patches that may lack their metas, ascending.
    pub(super) fn unpublished(&self, manifest: &Manifest) -> Vec<u64> {
        let published = self.published.as_ref().filter(|(epoch, _)| *epoch == manifest.epoch);
        let is_left = |serial: &u64| published.is_none_or(|(_, done)| !done.contains(*serial));
        numbers(&manifest.unpublished).filter(is_left).collect()
    }

    /// Returns true if `manifest` still lists a patch as unpublished whose meta is written.
    pub(super) fn lists_published(&self, manifest: &Manifest) -> bool {
        Ranges::of(self.unpublished(manifest)) != manifest.unpublished
    }

    /// Returns false while a patch may be unpublished. Such a patch looks like an abandoned block.
    pub(super) fn has_all_metas(&self, pass: &Pass<'_>) -> bool {
        match &pass.view().manifest {
            Some(manifest) => self.unpublished(manifest).is_empty(),
            None => !self.is_stored,
        }
    }

    /// Writes the metas that the patches of `manifest` lack. The order matters: the last patch of a
    /// job replaces blocks whose spans are partly in the earlier ones. The patches of an
    /// unreadable segment stay unpublished, so that it does not stop the indexing of new blocks.
    pub(super) async fn publish(&mut self, pass: &Pass<'_>, manifest: &Manifest) -> Result<()> {
        let mut skipped = Ranges::default();
        for serial in self.unpublished(manifest) {
            let segment =
                manifest.segment_of(serial).filter(|segment| !segment.dropped.contains(serial));
            let Some(segment) = segment.filter(|_| !skipped.contains(serial)) else { continue };
            let Some(blocks) = if_readable(pass.segments().blocks(pass.id, segment).await)? else {
                (skipped, self.has_skipped_patches) = (skipped.with(&segment.serials), true);
                continue;
            };
            if let Some(patch) = blocks.by_serial(serial) {
                write_meta(pass.store, &patch.meta).await?;
                // The segment may have been unreadable during the last reconciliation.
                let is_replaced = |it: &Arc<BlockMeta>| patch.meta.replaces.contains(&it.id);
                self.has_skipped_patches |= pass.view().blocklist.live().iter().any(is_replaced);
            }
        }
        self.published = Some((manifest.epoch, manifest.unpublished.without(&skipped)));
        if self.has_skipped_patches && skipped.is_empty() {
            self.doubt();
        }
        Ok(())
    }
}
