//! Lists what there is to verify.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    manifest::CATALOG_FOLDER,
    meta::{block_path, tenant_path},
    segment::{segment_path, segments_path},
    tenants::tenants_among,
};
use skein_spans::BlockId;

use super::Verifier;

/// The prefixes that have no state: markers are empty, index segments are listed by tenant, and WAL
/// segments have a reader of their own.
const NOT_STATE: [&str; 3] = ["@catalog/new", "@catalog/periods", "@cluster/log"];
/// The prefix of the limits that tenants set through the API.
pub(super) const OVERRIDES: &str = "overrides";

/// The directory of a block, an index segment, or another single object. Lists ascend by path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Item {
    /// Its path in the store.
    pub path: String,
    /// The serial of a block that the manifest has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) serial: Option<u64>,
}

pub(super) enum Target {
    Block(TenantId, BlockId),
    Segment(TenantId, BlockId),
    State(Path),
}

/// Returns the path that has this text. `Path::from` would escape some characters of tenant ids.
pub(super) fn path(text: &str) -> Path {
    Path::parse(text).unwrap_or_else(|_| Path::from(text))
}

fn id_of(name: &str) -> Option<BlockId> {
    BlockId::parse(name).ok().filter(|id| id.to_string() == name)
}

impl Item {
    fn of(path: &Path) -> Self {
        Self { path: path.to_string(), serial: None }
    }

    /// Returns the tenant that owns the item, or None if all tenants share it.
    pub fn tenant(&self) -> Option<TenantId> {
        let name = match self.path.split('/').collect::<Vec<_>>()[..] {
            ["@cluster", "rules", tenant] | ["@kept", tenant] | [OVERRIDES, tenant, _] => tenant,
            ["@cluster", ..] => return None,
            [_, _, tenant, ..] | [tenant, _] => tenant,
            _ => return None,
        };
        TenantId::parse(name).ok()
    }

    pub(super) fn target(&self) -> Target {
        let parts: Vec<&str> = self.path.split('/').collect();
        match (&parts[..], self.tenant(), parts.last().copied().and_then(id_of)) {
            ([CATALOG_FOLDER, "periods", _, _], Some(tenant), Some(id)) => {
                Target::Segment(tenant, id)
            }
            ([first, _], Some(tenant), Some(id)) if *first == tenant.as_str() => {
                Target::Block(tenant, id)
            }
            _ => Target::State(path(&self.path)),
        }
    }
}

impl Verifier {
    /// Returns the directories and objects directly below `prefix`.
    async fn children(&self, prefix: Option<&Path>) -> Result<(Vec<Path>, Vec<Path>)> {
        let listed = self.store.list_with_delimiter(prefix).await.map_err(|error| {
            Error::from(error)
                .context(format!("listing {}", prefix.map_or("the store", Path::as_ref)))
        })?;
        Ok((listed.common_prefixes, listed.objects.into_iter().map(|it| it.location).collect()))
    }

    /// Returns the tenants, and the items that are neither blocks nor index segments. Both ascend.
    /// Cost: some ten listings. Errors: those of the store.
    pub async fn tenants_and_state(&self) -> Result<(Vec<TenantId>, Vec<Item>)> {
        let (directories, mut paths) = (self.children(None).await?.0, Vec::new());
        let mut tenants = BTreeSet::from_iter(tenants_among(&*self.store, &directories).await?);
        for top in directories {
            if top.as_ref() == OVERRIDES {
                let all = self.objects_below(&top).await?.into_iter();
                paths.extend(all.filter(|path| path.filename() == Some("overrides.json")));
            } else if top.as_ref().starts_with('@') {
                let (below, objects) = self.children(Some(&top)).await?;
                paths.extend(objects);
                for prefix in below.iter().filter(|prefix| !NOT_STATE.contains(&prefix.as_ref())) {
                    paths.extend(self.objects_below(prefix).await?);
                }
            }
        }
        let mut items: Vec<Item> = paths.iter().map(Item::of).collect();
        items.sort();
        // A tenant whose whole directory is lost still has its manifest.
        tenants.extend(items.iter().filter_map(Item::tenant));
        Ok((tenants.into_iter().collect(), items))
    }

    async fn objects_below(&self, prefix: &Path) -> Result<Vec<Path>> {
        let listed = self.store.list(Some(prefix)).map_ok(|object| object.location);
        listed.try_collect().await.map_err(|e| Error::from(e).context(format!("listing {prefix}")))
    }

    /// Returns the blocks and index segments that a tenant has, or should have according to its
    /// manifest. Cost: two listings, and a request per index segment. Errors: those of the store.
    pub async fn items_of(&self, tenant: &TenantId) -> Result<Vec<Item>> {
        let is_named = |path: &Path| path.filename().and_then(id_of).is_some();
        let mut listed = self.children(Some(&tenant_path(tenant))).await?.0;
        match self.children(Some(&segments_path(tenant))).await {
            // Credentials may be limited to the blocks, as in a bucket of Tempo.
            Err(error) if error.kind() == ErrorKind::StoreDenied => {}
            segments => listed.extend(segments?.1),
        }
        let mut serials: BTreeMap<String, Option<u64>> =
            listed.into_iter().filter(is_named).map(|path| (path.into(), None)).collect();
        for segment in
            self.manifest(tenant).await?.map(|manifest| manifest.segments).unwrap_or_default()
        {
            serials.insert(segment_path(tenant, segment.id).into(), None);
            if segment.totals.blocks == 0 {
                continue;
            }
            let blocks = match self.segments.blocks(tenant, &segment).await {
                // The item of the index segment reports this.
                Err(error) if error.is_damage() => continue,
                blocks => blocks?,
            };
            for block in blocks.blocks.iter().filter(|it| !segment.dropped.contains(it.serial)) {
                serials.insert(block_path(tenant, block.meta.id).into(), Some(block.serial));
            }
        }
        Ok(serials.into_iter().map(|(path, serial)| Item { path, serial }).collect())
    }
}
