//! Compares the whole folder of a tenant with its manifest. All folders that are not indexed become the
//! [`Blocklist`](crate::Blocklist). If the manifest does not describe the folder, the view does without
//! it, or without its [unsound parts](super::fallback).

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use futures::FutureExt;
use skein_base::error::{Error, ErrorKind, Result};
use skein_spans::BlockId;

use super::{
    Reconciliation,
    fallback::sound_parts,
    folders::TempoIndex,
    in_order,
    refresh::{Depth, Refresh, StoredManifest},
    screening::may_be_old,
    try_all,
};
use crate::{
    BlockMeta, Blocklist, Change, TenantBlocks,
    listing::{Folder, Listing},
    manifest::{IndexSegment, Manifest, manifest_path},
    markers::Markers,
    meta::{COMPACTED_META_NAME, DATA_NAME, META_NAME, exists},
    restore_lock::Journal,
    segment::{IndexedBlock, segment_path},
};

type Folders = BTreeMap<BlockId, Folder>;

/// The most blocks in [`Reconciliation::incomplete`] and in [`Reconciliation::without_data`].
const INCOMPLETE_MAX: usize = 1_000;
/// The most blocks in [`Reconciliation::last_written`].
const LAST_WRITTEN_MAX: usize = 64;

/// The result of reading all segments.
#[derive(Default)]
struct Compared {
    blocks: Vec<Arc<IndexedBlock>>,
    gone: Vec<Arc<IndexedBlock>>,
    without_meta: Vec<Arc<IndexedBlock>>,
    /// The segments that cannot be read.
    unusable: Vec<BlockId>,
    /// See [`Reconciliation::unread`].
    unread: Vec<Arc<IndexSegment>>,
    /// The segments that are unreadable or archived, and stay in the manifest.
    unreadable: Vec<Arc<IndexSegment>>,
    /// The reason why the manifest or a segment cannot be read.
    damage: Option<Error>,
}

/// The state of an indexed block that a listing shows without `meta.json`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unlisted {
    /// The meta was written after the listing, or is yet to be published.
    Sound,
    WithoutMeta,
    Gone,
}

impl Refresh<'_> {
    /// Completes `listing`, which began at about the time when the other two were read. Errors:
    /// those of the store, and `NotFound` if a block disappeared after the listing.
    pub(super) async fn reconcile(
        &mut self,
        mut markers: Markers,
        mut stored: StoredManifest,
        listing: Listing<'_>,
        depth: Depth,
    ) -> Result<(TenantBlocks, Reconciliation)> {
        let is_whole = listing.is_whole();
        let wants_indexes = stored.manifest().is_none_or(|manifest| manifest.needs_listing)
            && listing.may_have_indexes();
        let tempo_index = async {
            if wants_indexes { self.read_tempo_index().await } else { TempoIndex::default() }
        };
        let (folders, tempo_index) = futures::join!(listing.complete(), tempo_index);
        let mut folders = folders?;
        keep_known_marks(&mut folders, &self.before.blocklist);

        let mut plain = self.plainly_indexed(&folders, &markers, &stored);
        let may_be_later = plain.is_none() || has_hidden_new_block(&folders, &markers, &stored);
        if may_be_later && !(is_whole && stored.manifest().is_none()) {
            // A listing takes time, and may show a part of a later indexing job. Only a manifest that is
            // newer than the listing has all of that indexing job.
            let (later_markers, later_manifest) =
                self.poller.markers_and_manifest(self.tenant).await?;
            markers.blocks.extend(later_markers.blocks);
            stored = later_manifest;
            plain = self.plainly_indexed(&folders, &markers, &stored);
        }
        let is_replica = matches!(stored, StoredManifest::Replica(..));
        let (manifest, mut compared) = match stored {
            StoredManifest::Missing => (None, Compared::default()),
            StoredManifest::Corrupt(error) => (None, Compared::corrupt(error)),
            StoredManifest::Found(manifest, version)
            | StoredManifest::Replica(manifest, version) => {
                let compared = match plain {
                    Some(_) => Compared::default(),
                    None => self.compare(&manifest, &folders).await?,
                };
                (Some((manifest, version)), compared)
            }
        };

        let stored = manifest.as_ref().map(|(manifest, _)| &**manifest);
        let mut claimed = plain.clone().unwrap_or_default();
        claimed.extend(compared.blocks.iter().map(|block| block.meta.id));
        let is_new = |id: &BlockId| {
            markers.blocks.contains_key(id) && stored.is_none_or(|it| !it.is_recent(*id))
        };
        if !compared.unreadable.is_empty() {
            let live =
                folders.iter().filter(|(_, it)| it.live_unix_nano.is_some()).map(|(id, _)| *id);
            let unclaimed = live.filter(|id| !claimed.contains(id) && !is_new(id)).collect();
            let indexed = self.presumably_in(&compared.unreadable, unclaimed).boxed().await?;
            folders.retain(|id, _| !indexed.contains(id));
        }
        // A sound manifest and the markers name all live blocks, unless the manifest asks for a listing.
        let names_all = stored.is_some_and(|it| !it.needs_listing)
            && !is_replica
            && compared.damage.is_none()
            && compared.unread.is_empty();
        for (id, folder) in folders.iter_mut().filter(|(_, it)| it.is_unreadable) {
            if (names_all || self.before.unread_marks.contains(id))
                && !claimed.contains(id)
                && !is_new(id)
                && self.before.blocklist.known().all(|it| it.id != *id)
            {
                folder.compacted_unix_nano = folder.live_unix_nano.take();
            }
        }

        let is_skipped = |id: &BlockId, folder: &Folder| {
            let is_needless = depth < Depth::Everything && folder.live_unix_nano.is_none();
            plain.as_ref().is_some_and(|indexed| indexed.contains(id) || is_needless)
        };
        let gone: HashSet<BlockId> = compared.gone.iter().map(|block| block.meta.id).collect();
        let mut view =
            self.view_of(&folders, &tempo_index, &compared.blocks, &gone, &is_skipped).await?;
        if let Some(journal) = Journal::of(&*self.poller.store, self.tenant, stored).await? {
            view.blocklist = journal.applied_to(&view.blocklist);
        }
        let replaced = replaced_ids(&view.blocklist);
        let mut unindexed = view.blocklist.live().to_vec();
        unindexed.retain(|it| !claimed.contains(&it.id));
        // The blocks that were written after an old copy of the manifest have no markers any more.
        let may_be_outdated =
            self.is_rolled_back || unindexed.iter().any(|it| it.tempo.is_none() && !is_new(&it.id));
        unindexed.retain(|it| may_be_outdated || it.tempo.is_some() || may_be_old(stored, it));
        let indexed = if may_be_outdated { &compared.blocks[..] } else { &[] };
        self.screen(&mut view, stored, unindexed, indexed).boxed().await?;
        let withheld: HashSet<u64> = view.withheld.iter().filter_map(|it| it.serial).collect();
        compared
            .gone
            .extend(compared.blocks.iter().filter(|it| withheld.contains(&it.serial)).cloned());
        // A backup leaves out the marks, so a replaced block may look as if it had lost its meta.
        let is_replaced = |block: &mut Arc<IndexedBlock>| replaced.contains(&block.meta.id);
        compared.gone.extend(compared.without_meta.extract_if(.., is_replaced));
        if is_replica {
            // The replica may be older than the blocks. It must not bring back what a purge replaced.
            let superseded = view.blocklist.superseded_names();
            let is_outdated = |block: &&Arc<IndexedBlock>| {
                let is_marked = |it: &Folder| it.compacted_unix_nano.is_some();
                superseded.contains(&block.meta.id)
                    && (replaced.contains(&block.meta.id)
                        || folders.get(&block.meta.id).is_some_and(is_marked))
            };
            compared.gone.extend(compared.blocks.iter().filter(is_outdated).cloned());
        }
        compared.gone.sort_by_key(|block| block.serial);
        compared.gone.dedup_by_key(|block| block.serial);
        let counting_twice = match manifest.as_ref().filter(|_| plain.is_none()) {
            Some((manifest, _)) => {
                let Compared { blocks, unusable, .. } = &compared;
                self.counting_twice(manifest, blocks, unusable, &view.blocklist).await?
            }
            None => Vec::new(),
        };
        let unlisted = compared
            .blocks
            .iter()
            .filter(|block| !folders.get(&block.meta.id).is_some_and(Folder::has_meta));
        let (mut marked, lost): (Vec<_>, Vec<_>) =
            without_successor(&compared.gone, &view.blocklist, &replaced)
                .into_iter()
                .partition(|it| folders.get(&it.id).is_some_and(Folder::has_meta));
        // A replica may be older than the marks.
        marked.retain(|it| !is_replica && folders[&it.id].live_unix_nano.is_none());
        let (unclaimed, without_data) = unclaimed_blocks(&view.blocklist, &claimed, &folders);
        let mut reconciliation = Reconciliation {
            unlisted: unlisted.map(|block| block.serial).collect(),
            stale_markers: compared.blocks.iter().map(|it| it.meta.id).filter(is_new).collect(),
            is_corrupt: compared.damage.is_some(),
            gone: compared.gone.iter().map(|block| block.serial).collect(),
            lost,
            marked,
            unclaimed,
            without_data,
            unread: compared.unread.clone(),
            withheld: view.withheld.clone(),
            without_meta: compared.without_meta.iter().map(|block| block.meta.clone()).collect(),
            manifest,
            is_replica,
            counting_twice,
            ..Reconciliation::default()
        };
        let trouble = self.trouble(&compared, &reconciliation);
        self.log_trouble(trouble.as_deref());

        let mut indexed = Vec::from_iter(plain.into_iter().flatten());
        if depth == Depth::Everything {
            let all = indexed.iter().copied().chain(compared.blocks.iter().map(|it| it.meta.id));
            (reconciliation.incomplete, reconciliation.last_written) =
                worth_checking(&Vec::from_iter(all), &folders);
        }
        view.manifest = reconciliation.manifest.as_ref().and_then(|(manifest, _)| match trouble {
            None => Some(manifest.clone()),
            Some(_) => {
                (manifest.counts_downsampled() || !compared.unreadable.is_empty()).then(|| {
                    let Compared { blocks, unusable, gone, .. } = &compared;
                    let twice = &reconciliation.counting_twice;
                    Arc::new(sound_parts(manifest, blocks, unusable, gone, twice))
                })
            }
        });
        if let Some(manifest) = &view.manifest {
            let is_indexed = |block: &&Arc<IndexedBlock>| {
                manifest
                    .segment_of(block.serial)
                    .is_some_and(|it| !it.dropped.contains(block.serial))
            };
            indexed.extend(compared.blocks.iter().filter(is_indexed).map(|block| block.meta.id));
        }
        view.blocklist = view.blocklist.with(&Change::Indexed { indexed, retired: Vec::new() });
        let live = view.blocklist.live().iter().map(|meta| meta.id);
        let is_unmarked = |id: &BlockId| !markers.blocks.contains_key(id) || view.is_recent(*id);
        self.unmarked = live.filter(is_unmarked).collect();
        Ok((view, reconciliation))
    }

    /// Returns the indexed blocks if the totals of the manifest show that they are just the live
    /// folders without a marker. Then no segment has to be read.
    fn plainly_indexed(
        &self,
        folders: &Folders,
        markers: &Markers,
        stored: &StoredManifest,
    ) -> Option<HashSet<BlockId>> {
        let StoredManifest::Found(manifest, _) = stored else { return None };
        let manifest = Some(manifest)
            .filter(|it| !self.is_rolled_back && self.poller.corrupt(self.tenant, it).is_none())?;
        let is_new = |id: &BlockId| markers.blocks.contains_key(id) && !manifest.is_recent(*id);
        let live = folders.iter().filter(|(_, folder)| folder.live_unix_nano.is_some());
        let indexed: HashSet<BlockId> = live.map(|(id, _)| *id).filter(|id| !is_new(id)).collect();
        let id_sum = indexed.iter().fold(0u128, |sum, id| sum.wrapping_add(id.0.as_u128()));
        let totals = manifest.totals();
        (totals.blocks == indexed.len() as u64 && totals.id_sum == id_sum).then_some(indexed)
    }

    /// Reads all segments, and finds the indexed blocks that are gone or have lost their meta.
    async fn compare(&self, manifest: &Manifest, folders: &Folders) -> Result<Compared> {
        let (poller, tenant) = (self.poller, self.tenant);
        let reads =
            manifest.segments.iter().map(|segment| self.blocks_of(segment).boxed()).collect();
        let lists = in_order(reads, poller.metas_at_once).await;
        let (mut blocks, mut unread, mut unreadable) = (Vec::new(), Vec::new(), Vec::new());
        for (segment, list) in manifest.segments.iter().zip(lists) {
            match list {
                Err(error) if error.kind() == ErrorKind::Data => unread.push(segment.clone()),
                Err(error) if error.kind() == ErrorKind::Unreadable => {
                    unreadable.push(segment.clone())
                }
                list => blocks.extend(list?),
            }
        }
        let (segments, damage) =
            (poller.catalog.segments(&poller.store), poller.corrupt(tenant, manifest));
        let ids = manifest.segments.iter().map(|segment| segment.id);
        let unusable: Vec<BlockId> = ids.filter(|&id| !segments.is_usable(tenant, id)).collect();
        // The view omits an unusable segment, so its blocks must count as unindexed.
        unread.extend(unreadable.extract_if(.., |segment| unusable.contains(&segment.id)));
        let mut heads = Vec::new();
        for block in &blocks {
            let folder = folders.get(&block.meta.id);
            if folder.is_none_or(|it| it.live_unix_nano.is_none()) {
                let state = self.state_of(manifest, block, folder);
                heads.push(state.map(move |state| state.map(|it| (block.clone(), it))).boxed());
            }
        }
        let mut missing = try_all(heads, poller.metas_at_once).await?;
        missing.retain(|(_, state)| *state != Unlisted::Sound);
        if !missing.is_empty() {
            // The scheduler drops a block from the manifest before it marks the block.
            let later = poller.read_manifest(tenant).await?;
            let later = later.manifest().filter(|later| later.epoch == manifest.epoch);
            let later = later.ok_or_else(|| {
                Error::not_found(format!("the manifest of tenant {tenant} was replaced"))
            })?;
            missing.retain(|(block, _)| {
                later.segment_of(block.serial).is_some_and(|it| !it.dropped.contains(block.serial))
            });
        }
        missing.sort_by_key(|(block, _)| block.serial);
        let with = |meant: Unlisted| -> Vec<Arc<IndexedBlock>> {
            missing.iter().filter(|(_, state)| *state == meant).map(|it| it.0.clone()).collect()
        };
        let (gone, without_meta) = (with(Unlisted::Gone), with(Unlisted::WithoutMeta));
        Ok(Compared { blocks, gone, without_meta, unusable, unread, unreadable, damage })
    }

    /// Returns the blocks of a segment that are not dropped, if need be from its replica.
    async fn blocks_of(&self, segment: &IndexSegment) -> Result<Vec<Arc<IndexedBlock>>> {
        let (segments, tenant) = (self.poller.catalog.segments(&self.poller.store), self.tenant);
        let mut blocks = segments.blocks(tenant, segment).await?.blocks.clone();
        blocks.retain(|block| !segment.dropped.contains(block.serial));
        Ok(blocks)
    }

    /// Asks for the objects by name, since a listing can miss those that are written meanwhile.
    async fn state_of(
        &self,
        manifest: &Manifest,
        block: &IndexedBlock,
        folder: Option<&Folder>,
    ) -> Result<Unlisted> {
        let (store, meta) = (&*self.poller.store, &block.meta);
        let has = |name: &'static str| async move { exists(store, &meta.object_path(name)).await };
        // An unpublished patch may lack its meta. But an earlier version may have marked or
        // deleted it since, and then the scheduler must not write that meta.
        let is_marked = folder.is_some_and(Folder::has_meta);
        if manifest.unpublished.contains(block.serial) && !is_marked {
            return Ok(if has(DATA_NAME).await? { Unlisted::Sound } else { Unlisted::Gone });
        }
        if has(META_NAME).await? {
            return Ok(Unlisted::Sound);
        }
        let is_gone = is_marked || has(COMPACTED_META_NAME).await? || !has(DATA_NAME).await?;
        Ok(if is_gone { Unlisted::Gone } else { Unlisted::WithoutMeta })
    }

    /// Returns the reason why queries cannot use the manifest as it is.
    fn trouble(&self, compared: &Compared, reconciliation: &Reconciliation) -> Option<String> {
        let replica = reconciliation
            .is_replica
            .then(|| format!("{} is missing or corrupt", manifest_path(self.tenant)));
        let gone = compared.gone.first().map(|block| {
            format!(
                "{} is missing, but its block is still indexed",
                block.meta.object_path(META_NAME)
            )
        });
        let twice = reconciliation.counting_twice.first().map(|&id| {
            format!("{} counts the spans of an unindexed block", segment_path(self.tenant, id))
        });
        replica.or(compared.damage.as_ref().map(Error::to_string)).or(gone).or(twice)
    }

    fn log_trouble(&mut self, trouble: Option<&str>) {
        if let Some(error) = trouble
            && !self.remembered.is_troubled
        {
            tracing::error!(
                tenant = %self.tenant, %error,
                "the tenant's catalog is unusable; queries list all its blocks until the scheduler repairs it"
            );
        }
        self.remembered.is_troubled = trouble.is_some();
    }
}

/// A block must not become live again because its directory cannot be listed.
fn keep_known_marks(folders: &mut Folders, known: &Blocklist) {
    for block in known.superseded() {
        if let Some(folder) = folders.get_mut(&block.id).filter(|it| it.is_unreadable) {
            folder.compacted_unix_nano = folder.live_unix_nano;
        }
    }
    for block in known.compacted() {
        if let Some(folder) = folders.get_mut(&block.meta.id).filter(|it| it.is_unreadable) {
            folder.compacted_unix_nano = folder.live_unix_nano.take();
        }
    }
}

/// Returns the blocks that others replace.
fn replaced_ids(list: &Blocklist) -> HashSet<BlockId> {
    let mut ids: HashSet<BlockId> = list.known().flat_map(|it| &it.replaces).copied().collect();
    for block in list.live() {
        ids.remove(&block.id);
    }
    ids
}

/// Returns those of the blocks `gone` whose spans may be in no other block.
fn without_successor(
    gone: &[Arc<IndexedBlock>],
    list: &Blocklist,
    replaced: &HashSet<BlockId>,
) -> Vec<Arc<BlockMeta>> {
    let live: HashSet<BlockId> = list.live().iter().map(|block| block.id).collect();
    let is_lost = |meta: &&Arc<BlockMeta>| {
        let is_undone =
            !meta.replaces.is_empty() && meta.replaces.iter().all(|id| live.contains(id));
        meta.total_spans > 0 && !is_undone && !replaced.contains(&meta.id)
    };
    gone.iter().map(|block| &block.meta).filter(is_lost).cloned().collect()
}

/// Returns [`Reconciliation::unclaimed`] and [`Reconciliation::without_data`].
fn unclaimed_blocks(
    blocklist: &Blocklist,
    claimed: &HashSet<BlockId>,
    folders: &Folders,
) -> (Vec<Arc<BlockMeta>>, Vec<Arc<BlockMeta>>) {
    let folder =
        |block: &BlockMeta| folders.get(&block.id).filter(|_| !claimed.contains(&block.id));
    let without_data: Vec<Arc<BlockMeta>> = (blocklist.live().iter())
        .filter(|it| it.tempo.is_none() && it.total_spans > 0)
        .filter(|it| folder(it).is_some_and(|it| it.live_unix_nano.is_some() && !it.has_data))
        .take(INCOMPLETE_MAX)
        .cloned()
        .collect();
    let with_data = (blocklist.live().iter().chain(blocklist.superseded()))
        .filter(|it| folder(it).is_some_and(|it| it.has_data));
    (with_data.chain(&without_data).cloned().collect(), without_data)
}

/// Returns [`Reconciliation::incomplete`] and [`Reconciliation::last_written`].
fn worth_checking(indexed: &[BlockId], folders: &Folders) -> (Vec<BlockId>, Vec<BlockId>) {
    let (mut incomplete, mut written) = (Vec::new(), Vec::new());
    for (id, folder) in indexed.iter().filter_map(|id| folders.get_key_value(id)) {
        if folder.is_meta_empty || !folder.has_data || !folder.has_bloom {
            incomplete.push(*id);
        }
        written.extend(folder.live_unix_nano.map(|time| (time, *id)));
    }
    incomplete.sort_unstable();
    incomplete.truncate(INCOMPLETE_MAX);
    written.sort_unstable();
    (incomplete, written.iter().rev().take(LAST_WRITTEN_MAX).map(|(_, id)| *id).collect())
}

/// Returns true if the listing shows that a block is marked which the manifest takes for a new one. A
/// later indexing job may have moved its spans to a patch that the listing has missed.
fn has_hidden_new_block(folders: &Folders, markers: &Markers, stored: &StoredManifest) -> bool {
    // A listing can also miss both metas of a block that is being marked.
    let is_not_live = |it: &Folder| it.live_unix_nano.is_none() || it.compacted_unix_nano.is_some();
    let mut ids = markers.blocks.keys().filter(|id| folders.get(id).is_some_and(is_not_live));
    stored.manifest().is_some_and(|manifest| ids.any(|id| !manifest.is_recent(*id)))
}

impl Compared {
    fn corrupt(error: Error) -> Self {
        Self { damage: Some(error), ..Self::default() }
    }
}
