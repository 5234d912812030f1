//! Lists a tenant's folder: which blocks exist, and the state of each.
//!
//! Object stores return a page of a thousand objects per request, and each request continues after
//! the last object of the page before. If most block ids are known, this module computes where
//! later pages can begin, and reads them at the same time.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream::BoxStream};
use object_store::{ObjectMeta, ObjectStore, path::Path};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::meta::{
    COMPACTED_META_NAME, META_NAME, NO_COMPACTION_NAME, block_path, is_content, tenant_path,
};

/// The number of objects that most stores return per request.
const PAGE_OBJECTS: usize = 1000;
/// The planned number of objects per request. It leaves room for some new blocks.
const PLANNED_OBJECTS: usize = 900;
const PAGES_AT_ONCE: usize = 32;

/// The facts about a block's folder that a listing shows.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Folder {
    /// The time at which `meta.json` was written, if it exists.
    pub(super) live_unix_nano: Option<u64>,
    /// The time at which `meta.compacted.json` was written, if it exists.
    pub(super) compacted_unix_nano: Option<u64>,
    /// The time at which the newest object was written.
    pub(super) modified_unix_nano: u64,
    /// True if Tempo forbids to merge the block.
    pub(super) no_compaction: bool,
    /// True if the folder has an object that no block has.
    pub(super) has_foreign_objects: bool,
    /// A number that depends on the names, sizes, times and tags of the objects with the block's
    /// content. If it changes, the content may have changed.
    pub(super) content: u64,
}

impl Folder {
    pub(super) fn has_meta(&self) -> bool {
        self.live_unix_nano.is_some() || self.compacted_unix_nano.is_some()
    }

    /// Returns the time at which the block's meta was written: `meta.json` if it exists, otherwise
    /// `meta.compacted.json`.
    pub(super) fn meta_unix_nano(&self) -> u64 {
        self.live_unix_nano.or(self.compacted_unix_nano).unwrap_or_default()
    }
}

type Objects = BoxStream<'static, object_store::Result<ObjectMeta>>;

/// A listing whose first page has been read.
pub(super) struct Listing<'a> {
    store: &'a dyn ObjectStore,
    tenant: &'a TenantId,
    folders: BTreeMap<BlockId, Folder>,
    /// The last object of the first page. The second page begins after it.
    last: Path,
    is_sorted: bool,
    /// The pages after the first one. None if there are none.
    rest: Option<Objects>,
}

impl<'a> Listing<'a> {
    /// Reads the first page. Cost: one request. Errors: `Unavailable`.
    pub(super) async fn begin(store: &'a dyn ObjectStore, tenant: &'a TenantId) -> Result<Self> {
        let mut objects = store.list(Some(&tenant_path(tenant)));
        let mut listing = Self {
            store,
            tenant,
            folders: BTreeMap::new(),
            last: Path::default(),
            is_sorted: true,
            rest: None,
        };
        for _ in 0..PAGE_OBJECTS {
            match objects.try_next().await.map_err(|e| listing.failed(e))? {
                Some(object) => {
                    listing.is_sorted &= listing.last.as_ref() < object.location.as_ref();
                    listing.add(&object);
                    listing.last = object.location;
                }
                None => return Ok(listing),
            }
        }
        listing.rest = Some(objects);
        Ok(listing)
    }

    /// Reads the other pages and returns the folders of all blocks. If `known` has the ids of most
    /// blocks, the pages are read at the same time, otherwise one after another. Errors:
    /// `Unavailable`.
    pub(super) async fn complete(
        mut self,
        known: impl IntoIterator<Item = BlockId>,
    ) -> Result<BTreeMap<BlockId, Folder>> {
        let Some(mut rest) = self.rest.take() else { return Ok(self.folders) };
        let cuts = self.cuts(known);
        if cuts.is_empty() {
            while let Some(object) = rest.try_next().await.map_err(|e| self.failed(e))? {
                self.add(&object);
            }
            return Ok(self.folders);
        }
        drop(rest);
        let starts = std::iter::once(self.last.clone()).chain(cuts.iter().cloned());
        let ends = cuts.iter().cloned().map(Some).chain([None]);
        let prefix = tenant_path(self.tenant);
        let pages: Vec<_> = starts
            .zip(ends)
            .map(|(start, end)| {
                // Stop at `end`, where the next page begins. Otherwise this listing would go on to
                // the end of the folder.
                let is_before = move |object: &ObjectMeta| {
                    let is_before = |end: &Path| object.location.as_ref() <= end.as_ref();
                    std::future::ready(Ok(end.as_ref().is_none_or(is_before)))
                };
                let objects = self.store.list_with_offset(Some(&prefix), &start);
                objects.try_take_while(is_before).try_collect::<Vec<ObjectMeta>>().boxed()
            })
            .collect();
        let objects: Vec<Vec<ObjectMeta>> = futures::stream::iter(pages)
            .buffer_unordered(PAGES_AT_ONCE)
            .try_collect()
            .await
            .map_err(|e| self.failed(e))?;
        for object in objects.iter().flatten() {
            self.add(object);
        }
        Ok(self.folders)
    }

    /// Returns the paths at which the rest of the listing is cut into pages. Returns none if too
    /// few ids are known, or if the store does not list in order; S3 Express is an example.
    fn cuts(&self, known: impl IntoIterator<Item = BlockId>) -> Vec<Path> {
        if !self.is_sorted {
            return Vec::new();
        }
        let mut following: Vec<Path> = known
            .into_iter()
            .map(|id| block_path(self.tenant, id))
            .filter(|path| path.as_ref() > self.last.as_ref())
            .collect();
        following.sort_unstable_by(|a, b| a.as_ref().cmp(b.as_ref()));
        following.dedup();
        let objects_per_block = PAGE_OBJECTS.div_ceil(self.folders.len().max(1));
        let blocks_per_page = (PLANNED_OBJECTS / objects_per_block).max(1);
        following.into_iter().skip(blocks_per_page).step_by(blocks_per_page).collect()
    }

    fn failed(&self, error: object_store::Error) -> Error {
        Error::from(error).context(format!("listing blocks of tenant {}", self.tenant))
    }

    /// Adds an object to its block's folder. Objects outside of such folders are ignored.
    fn add(&mut self, object: &ObjectMeta) {
        let prefix = tenant_path(self.tenant);
        let Some(mut parts) = object.location.prefix_match(&prefix) else { return };
        let (Some(folder), Some(name), deeper) = (parts.next(), parts.next(), parts.next()) else {
            return;
        };
        let Some(id) =
            BlockId::parse(folder.as_ref()).ok().filter(|id| id.to_string() == folder.as_ref())
        else {
            return;
        };
        let written = object
            .last_modified
            .timestamp_nanos_opt()
            .and_then(|nanos| u64::try_from(nanos).ok())
            .unwrap_or_default();
        let folder = self.folders.entry(id).or_default();
        folder.modified_unix_nano = folder.modified_unix_nano.max(written);
        match name.as_ref() {
            _ if deeper.is_some() => folder.has_foreign_objects = true,
            META_NAME => folder.live_unix_nano = Some(written),
            COMPACTED_META_NAME => folder.compacted_unix_nano = Some(written),
            NO_COMPACTION_NAME => folder.no_compaction = true,
            name if is_content(name) => {
                let mut hasher = DefaultHasher::new();
                (name, object.size, written, &object.e_tag).hash(&mut hasher);
                // The sum does not depend on the order of the objects.
                folder.content = folder.content.wrapping_add(hasher.finish());
            }
            _ => folder.has_foreign_objects = true,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use object_store::{ObjectStoreExt, memory::InMemory};
    use skein_bucket::slow::{Delay, SlowStore};

    use super::*;
    use crate::{
        examples::tenant,
        meta::{DATA_NAME, INDEX_NAME, object_path},
    };

    fn id(number: u128) -> BlockId {
        // Spread the ids over the whole range, like random ones.
        BlockId(uuid::Uuid::from_u128(
            number.wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835),
        ))
    }

    #[tokio::test]
    async fn pages_are_read_side_by_side_and_nothing_is_missed_or_repeated() {
        let store = Arc::new(InMemory::new());
        for number in 0..1200 {
            for name in [DATA_NAME, INDEX_NAME, META_NAME] {
                store.put(&object_path(&tenant(), id(number), name), "x".into()).await.unwrap();
            }
        }
        let store = SlowStore::new(store, Delay::Rounds);
        let list = async |known: Vec<BlockId>| {
            let tenant = tenant();
            let listing = Listing::begin(&store, &tenant).await.unwrap();
            listing.complete(known).await.unwrap()
        };
        let all = list(Vec::new()).await;
        assert_eq!(
            (all.len(), all.values().filter(|folder| folder.has_meta()).count()),
            (1200, 1200)
        );
        for known in [id_range(0..1200), id_range(0..1000), id_range(100..2000), id_range(7..8)] {
            let (found, traffic) = store.during(list(known.clone())).await;
            assert_eq!(found, all);
            assert!(traffic.chain.len() <= 2, "{traffic:?}");
            assert!(traffic.requests <= 2 + known.len() * 3 / 800, "{traffic:?}");
        }
    }

    fn id_range(numbers: std::ops::Range<u128>) -> Vec<BlockId> {
        numbers.map(id).collect()
    }
}
