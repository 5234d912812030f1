//! Lists the blocks that a store has of a tenant. Unlike a view of the catalog, an inventory keeps the
//! sound parts of a corrupt manifest, since a backup may have been copied while compaction ran.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStore};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta, Blocklist, CompactedBlock,
    manifest::Manifest,
    meta::{
        COMPACTED_META_NAME, DATA_NAME, META_NAME, never_changes, read_compacted_meta, read_meta,
        tenant_path,
    },
    ranges::Ranges,
    restore_lock::read_manifest,
    segment::{IndexSegments, IndexedBlock, segment_path},
};
use skein_spans::BlockId;

use super::{BLOCKS_AT_ONCE, diagnosed};

/// Each section is read once, so the cache need not hold it.
const CACHE_BYTES: u64 = 1 << 20;

/// The objects in the directory of a block.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Directory {
    pub(super) has_meta: bool,
    pub(super) is_marked: bool,
    pub(super) has_data: bool,
    /// The size of the data, the index and the bloom filters, and the time of the newest of them.
    pub(super) content_bytes: u64,
    pub(super) content_unix_nano: i64,
}

/// Returns the time at which an object was written, by the store's clock.
pub(super) fn modified_unix_nano(object: &ObjectMeta) -> i64 {
    object.last_modified.timestamp_nanos_opt().unwrap_or(i64::MAX)
}

/// A block, and the rows that queries skip.
#[derive(Debug, Clone)]
pub(super) struct Block {
    pub(super) meta: Arc<BlockMeta>,
    pub(super) hidden: Ranges,
}

impl Block {
    pub(super) fn whole(meta: &Arc<BlockMeta>) -> Self {
        Self { meta: meta.clone(), hidden: Ranges::default() }
    }
}

/// A manifest with the blocks of its index segments.
#[derive(Debug, Clone, Default)]
pub(super) struct Index {
    pub(super) manifest: Option<Manifest>,
    /// The blocks that are not dropped, by serial.
    pub(super) blocks: BTreeMap<u64, Arc<IndexedBlock>>,
    /// The hidden rows by serial.
    hidden: BTreeMap<u64, Ranges>,
    /// The segments that cannot be read.
    pub(super) corrupt: BTreeSet<BlockId>,
    /// The blocks that were downsampled, each with its segment and the number of its hidden rows.
    downsampled_blocks: BTreeMap<BlockId, (BlockId, u64)>,
    /// The downsampled blocks that a segment still counts exactly, each with that segment and its own meta.
    origins: BTreeMap<BlockId, (BlockId, Arc<BlockMeta>)>,
    /// See [`Self::compare_with`].
    of_backup: BTreeSet<BlockId>,
    unpatched: BTreeSet<BlockId>,
    /// For a downsampled block without hidden rows, the only segment that counts its spans.
    pub(super) counted_by: BTreeMap<BlockId, BlockId>,
}

impl Index {
    /// Reads the segments of `manifest`. Errors: those of the store.
    pub(super) async fn read(
        store: &Arc<dyn ObjectStore>,
        tenant: &TenantId,
        manifest: Option<Manifest>,
    ) -> Result<Self> {
        let (segments, mut index) =
            (IndexSegments::new(store.clone(), CACHE_BYTES), Self::default());
        let mut downsampled = Vec::new();
        let (all, mut reads) = (manifest.as_ref().map_or(&[][..], |it| &it.segments), Vec::new());
        for segment in all {
            let (blocks, hidden) =
                (segments.blocks(tenant, segment), segments.hidden(tenant, segment));
            reads.push(futures::future::try_join(blocks, hidden).boxed());
        }
        let reads: Vec<_> = stream::iter(reads).buffered(BLOCKS_AT_ONCE).collect().await;
        for (segment, read) in all.iter().zip(reads) {
            let path = segment_path(tenant, segment.id);
            let (blocks, hidden) = match diagnosed(&**store, &path, read).await {
                Err(error) if error.is_damage() => {
                    index.corrupt.insert(segment.id);
                    continue;
                }
                read => read?,
            };
            for (serial, rows) in &hidden.0 {
                let known = index.hidden.entry(*serial).or_default();
                *known = known.with(rows);
            }
            for block in &blocks.blocks {
                if segment.downsampled.contains(block.serial) {
                    downsampled.push((segment, block.clone()));
                } else if !segment.dropped.contains(block.serial) {
                    index.blocks.insert(block.serial, block.clone());
                }
            }
        }
        for (segment, block) in downsampled {
            let hidden = index.hidden.get(&block.serial).map_or(0, Ranges::count);
            let (id, is_origin) = (block.meta.id, block.origin() == Some(block.serial));
            index.downsampled_blocks.insert(id, (segment.id, hidden));
            index.counted_by.extend((is_origin && hidden == 0).then_some((id, segment.id)));
            if is_origin && segment.accounts_for(block.serial) {
                index.origins.insert(id, (segment.id, block.meta.clone()));
            }
        }
        Ok(Self { manifest, ..index })
    }

    /// Notes the segments that have downsampled only `live` blocks of the backup, and those of them that
    /// count rows which the backup has moved to a patch. Compaction makes such segments of the blocks
    /// that an interrupted restore has copied.
    pub(super) fn compare_with(&mut self, live: &BTreeMap<BlockId, Block>) {
        self.of_backup = self.downsampled_blocks.values().map(|(segment, _)| *segment).collect();
        for (id, (segment, hidden)) in &self.downsampled_blocks {
            match live.get(id) {
                Some(saved) if saved.hidden.count() > *hidden => self.unpatched.insert(*segment),
                Some(_) => continue,
                None => self.of_backup.remove(segment),
            };
        }
        self.unpatched.retain(|segment| self.of_backup.contains(segment));
    }

    /// Returns true if `segment` has downsampled only other blocks of the backup than this live one.
    pub(super) fn lacks(&self, segment: BlockId, block: BlockId) -> bool {
        self.of_backup.contains(&segment) && !self.downsampled_blocks.contains_key(&block)
    }

    /// Returns true if `segment` counts rows that the backup has moved to a patch.
    pub(super) fn is_unpatched(&self, segment: BlockId) -> bool {
        self.unpatched.contains(&segment)
    }

    pub(super) fn block(&self, entry: &IndexedBlock) -> Block {
        let hidden = self.hidden.get(&entry.serial).cloned().unwrap_or_default();
        Block { meta: entry.meta.clone(), hidden }
    }
}

/// The blocks of a tenant in one store.
#[derive(Debug, Clone, Default)]
pub(super) struct Inventory {
    pub(super) index: Index,
    /// The blocks that queries read, indexed or not.
    pub(super) live: BTreeMap<BlockId, Block>,
    /// The replaced and expired blocks.
    pub(super) obsolete: Vec<Arc<BlockMeta>>,
    pub(super) directories: BTreeMap<BlockId, Directory>,
    /// The blocks outside of the index whose `meta.json` is corrupt, each with the reason.
    pub(super) corrupt_metas: BTreeMap<BlockId, String>,
    /// The ids that some block replaces.
    pub(super) replaced: BTreeSet<BlockId>,
}

impl Inventory {
    /// Cost: a listing, and one request per block outside of the index. Errors: those of the store.
    pub(super) async fn read(store: &Arc<dyn ObjectStore>, tenant: &TenantId) -> Result<Self> {
        // The manifest comes second, so that it has the successors of all blocks that were marked.
        let directories = list(&**store, tenant).await?;
        let manifest = read_manifest(&**store, tenant).await?;
        let index = Index::read(store, tenant, manifest).await?;
        let mut live: BTreeMap<BlockId, Block> =
            index.blocks.values().map(|entry| (entry.meta.id, index.block(entry))).collect();

        let mut reads = Vec::new();
        for (&id, &directory) in &directories {
            if (directory.has_meta || directory.is_marked) && !live.contains_key(&id) {
                let meta = read_any_meta(&**store, tenant, id, directory);
                reads.push(meta.map(move |meta| (id, directory, meta)).boxed());
            }
        }
        let metas: Vec<_> = stream::iter(reads).buffered(BLOCKS_AT_ONCE).collect().await;
        let (mut unmarked, mut marked, mut corrupt_metas) =
            (Vec::new(), Vec::new(), BTreeMap::new());
        for (id, directory, meta) in metas {
            match meta {
                Ok(meta) if directory.is_marked => {
                    marked.push(CompactedBlock { meta: Arc::new(meta), compacted_unix_nano: 0 });
                }
                Ok(meta) => unmarked.push(Arc::new(meta)),
                Err(error)
                    if matches!(error.kind(), ErrorKind::Data | ErrorKind::Unreadable)
                        && !directory.is_marked =>
                {
                    corrupt_metas.insert(id, error.to_string());
                }
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        unmarked.extend(live.values().map(|block| block.meta.clone()));
        let list = Blocklist::new(unmarked, Vec::new(), marked, Vec::new());
        for meta in list.live() {
            live.entry(meta.id).or_insert_with(|| Block::whole(meta));
        }
        let obsolete = list.superseded().iter().chain(list.compacted().iter().map(|it| &it.meta));
        let obsolete = obsolete.filter(|meta| !live.contains_key(&meta.id)).cloned().collect();
        let replaced = list.known().flat_map(|meta| meta.replaces.iter().copied()).collect();
        Ok(Self { index, live, obsolete, directories, corrupt_metas, replaced })
    }

    pub(super) fn directory(&self, id: BlockId) -> Directory {
        self.directories.get(&id).copied().unwrap_or_default()
    }

    /// Returns the meta of a live or obsolete block.
    pub(super) fn meta(&self, id: BlockId) -> Option<&Arc<BlockMeta>> {
        let live = self.live.get(&id).map(|block| &block.meta);
        live.or_else(|| self.obsolete.iter().find(|meta| meta.id == id))
    }

    /// Returns true if this backup has the spans or the counts of all that `store` counts as downsampled.
    /// Arrival times cannot tell, since clocks differ and a backup takes time.
    pub(super) fn accounts_for(&self, store: &Index) -> bool {
        store.origins.values().filter(|it| !store.corrupt.contains(&it.0)).all(|(_, block)| {
            let inputs: Option<Vec<_>> = block.replaces.iter().map(|&id| self.meta(id)).collect();
            // A patch that is newer than all blocks that it replaces has rows of a further one.
            let is_newest = |it: &Arc<BlockMeta>| it.created_unix_nano >= block.created_unix_nano;
            self.index.origins.contains_key(&block.id)
                || self.meta(block.id).is_some()
                || inputs.into_iter().flatten().any(is_newest)
        })
    }

    /// Returns true if a restored block may have this id, because nothing here refers to it.
    pub(super) fn is_unused(&self, id: BlockId) -> bool {
        let Directory { has_meta, is_marked, .. } = self.directory(id);
        !(has_meta || is_marked || self.live.contains_key(&id) || self.replaced.contains(&id))
            && self.index.manifest.as_ref().is_none_or(|manifest| !manifest.is_recent(id))
    }
}

async fn list(store: &dyn ObjectStore, tenant: &TenantId) -> Result<BTreeMap<BlockId, Directory>> {
    let failed = |e| Error::from(e).context(format!("listing the blocks of tenant {tenant}"));
    let mut directories: BTreeMap<BlockId, Directory> = BTreeMap::new();
    let mut objects = store.list(Some(&tenant_path(tenant)));
    while let Some(object) = objects.try_next().await.map_err(failed)? {
        let parts: Vec<&str> = object.location.as_ref().split('/').collect();
        let (block, name) = match parts[..] {
            [_, block, name] => (block, name),
            // A directory that cannot be listed counts as a block, whose reads then report it.
            [_, block] if skein_store::local_listing::is_unreadable(&object) => (block, META_NAME),
            _ => continue,
        };
        let Some(id) = BlockId::parse(block).ok().filter(|id| id.to_string() == block) else {
            continue;
        };
        let directory = directories.entry(id).or_default();
        directory.has_meta |= name == META_NAME;
        directory.is_marked |= name == COMPACTED_META_NAME;
        directory.has_data |= name == DATA_NAME || parts.len() == 2;
        if never_changes(&object.location) {
            directory.content_bytes += object.size;
            directory.content_unix_nano =
                directory.content_unix_nano.max(modified_unix_nano(&object));
        }
    }
    Ok(directories)
}

/// Reads whichever meta is sound. The block may have been marked since the listing.
async fn read_any_meta(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    directory: Directory,
) -> Result<BlockMeta> {
    if !directory.has_meta {
        return read_compacted_meta(store, tenant, id).await;
    }
    match read_meta(store, tenant, id).await {
        Err(error) if error.is_damage() => match read_compacted_meta(store, tenant, id).await {
            Err(other) if other.is_damage() => Err(error),
            marked => marked,
        },
        meta => meta,
    }
}
