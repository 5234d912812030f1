//! Lists a tenant's folder: which blocks exist, and the state of each.
//!
//! Object stores return a page of a thousand objects per request, and each request continues after
//! the last object of the page before. Block ids are random, so the first page shows how large the
//! folder is. This module cuts the rest at fixed ids, and reads these pages at the same time.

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
use skein_store::local_listing::is_unreadable;

use super::meta::{
    COMPACTED_META_NAME, DATA_NAME, INDEX_NAME, META_NAME, NO_COMPACTION_NAME, is_content,
    tenant_path,
};

/// The number of objects that most stores return per request.
const PAGE_OBJECTS: usize = 1000;
/// The planned number of objects per request. It leaves room for the error of the estimate.
const PLANNED_OBJECTS: u64 = 750;
/// A first page that suggests more pages than these shows that the ids are not random.
const PAGES_MAX: u64 = 4096;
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
    pub(super) is_meta_empty: bool,
    pub(super) has_data: bool,
    pub(super) has_bloom: bool,
    /// True for a local directory that cannot be listed. It is presumed to have a live block, unless
    /// the catalog shows otherwise.
    pub(super) is_unreadable: bool,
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

/// Returns the time at which an object was written.
pub(super) fn written_unix_nano(object: &ObjectMeta) -> u64 {
    let nanos = object.last_modified.timestamp_nanos_opt();
    nanos.and_then(|nanos| u64::try_from(nanos).ok()).unwrap_or_default()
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
    /// True if an object lies directly in the folder of the tenant.
    has_loose_objects: bool,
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
            has_loose_objects: false,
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

    /// Returns true if the first page is the whole folder.
    pub(super) fn is_whole(&self) -> bool {
        self.rest.is_none()
    }

    /// Returns false if the first page shows that the tenant has no index of metas.
    pub(super) fn may_have_indexes(&self) -> bool {
        !self.is_whole() || self.has_loose_objects
    }

    /// Reads the other pages and returns the folders of all blocks. Errors: `Unavailable`.
    pub(super) async fn complete(mut self) -> Result<BTreeMap<BlockId, Folder>> {
        let Some(mut rest) = self.rest.take() else { return Ok(self.folders) };
        let cuts = self.page_ends();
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
        let mut pages = futures::stream::iter(pages).buffer_unordered(PAGES_AT_ONCE);
        while let Some(page) = pages.try_next().await.map_err(|e| self.failed(e))? {
            page.iter().for_each(|object| self.add(object));
        }
        Ok(self.folders)
    }

    /// Returns the paths at which the rest of the listing is cut into pages. Returns none if the
    /// ids are not random, or if the store does not list in order; S3 Express is an example.
    fn page_ends(&self) -> Vec<Path> {
        const PREFIXES: u64 = 1 << 32;
        let Some((last, _)) = self.folders.last_key_value() else { return Vec::new() };
        let listed = (last.0.as_u128() >> 96) as u64 + 1;
        let step = listed * PLANNED_OBJECTS / PAGE_OBJECTS as u64;
        if !self.is_sorted || step < PREFIXES / PAGES_MAX {
            return Vec::new();
        }
        let prefixes = (listed + step..PREFIXES).step_by(step as usize);
        let ends = prefixes.map(|prefix| tenant_path(self.tenant).join(format!("{prefix:08x}")));
        ends.filter(|end| end.as_ref() > self.last.as_ref()).collect()
    }

    fn failed(&self, error: object_store::Error) -> Error {
        Error::from(error).context(format!("listing blocks of tenant {}", self.tenant))
    }

    /// Adds an object to its block's folder. Objects outside of such folders are ignored.
    fn add(&mut self, object: &ObjectMeta) {
        let prefix = tenant_path(self.tenant);
        let Some(mut parts) = object.location.prefix_match(&prefix) else { return };
        let (folder, name, deeper) = (parts.next(), parts.next(), parts.next());
        let Some(folder) = folder.filter(|_| name.is_some() || is_unreadable(object)) else {
            self.has_loose_objects = true;
            return;
        };
        let Some(id) =
            BlockId::parse(folder.as_ref()).ok().filter(|id| id.to_string() == folder.as_ref())
        else {
            return;
        };
        let written = written_unix_nano(object);
        let folder = self.folders.entry(id).or_default();
        folder.modified_unix_nano = folder.modified_unix_nano.max(written);
        let Some(name) = name else {
            folder.live_unix_nano = Some(written);
            (folder.has_data, folder.has_bloom, folder.is_unreadable) = (true, true, true);
            return;
        };
        match name.as_ref() {
            _ if deeper.is_some() => folder.has_foreign_objects = true,
            META_NAME => {
                (folder.live_unix_nano, folder.is_meta_empty) = (Some(written), object.size == 0);
            }
            COMPACTED_META_NAME => folder.compacted_unix_nano = Some(written),
            NO_COMPACTION_NAME => folder.no_compaction = true,
            name if is_content(name) => {
                folder.has_data |= name == DATA_NAME;
                folder.has_bloom |= !matches!(name, DATA_NAME | INDEX_NAME);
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
    use crate::{examples::tenant, meta::object_path};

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
        let tenant = tenant();
        let list = async { Listing::begin(&store, &tenant).await.unwrap().complete().await };
        let (found, traffic) = store.during(list).await;
        let found = found.unwrap();
        let whole = found.values().filter(|folder| folder.has_meta() && folder.content != 0);
        assert_eq!((found.len(), whole.count()), (1200, 1200));
        assert!(traffic.chain.len() <= 2 && traffic.requests <= 6, "{traffic:?}");
    }
}
