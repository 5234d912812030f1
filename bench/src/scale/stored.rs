//! Adds up the indexed blocks of the single tenant in a local folder, without a server.

use std::{fs, path::Path, sync::Arc};

use object_store::local::LocalFileSystem;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    manifest::{Manifest, manifest_path},
    meta::{COMPACTED_META_NAME, META_NAME},
    segment::{IndexSegments, segment_path},
};

use crate::blocks::entries;

/// The memory for the sections of index segments.
const CACHE_BYTES: u64 = 64 << 20;

/// The content of a folder.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    /// The spans that queries see.
    pub(crate) spans: u64,
    /// The blocks that are no patches.
    pub(crate) blocks: u64,
    pub(crate) block_bytes: u64,
    pub(crate) patches: u64,
    pub(crate) patch_bytes: u64,
    pub(crate) segments: usize,
    /// The manifest and its index segments. Index segments that were joined do not count: a server deletes them soon.
    pub(crate) catalog_bytes: u64,
}

/// Reads the catalog in `folder`. Errors: `Data` if it is missing or corrupt.
pub(crate) async fn measure(folder: &Path) -> Result<Stored> {
    let (store, tenant) = (Arc::new(LocalFileSystem::new_with_prefix(folder)?), TenantId::single());
    let Some((manifest, _)) = Manifest::read(&*store, &tenant).await? else {
        return Err(Error::data(format!("no block in {} was indexed", folder.display())));
    };
    let size = |file: &Path| fs::metadata(file).map_or(0, |meta| meta.len());
    let objects = manifest.segments.iter().map(|segment| segment_path(&tenant, segment.id));
    let objects = objects.chain([manifest_path(&tenant)]);
    let mut stored = Stored {
        segments: manifest.segments.len(),
        catalog_bytes: objects.map(|path| size(&folder.join(path.as_ref()))).sum(),
        ..Stored::default()
    };
    let segments = IndexSegments::new(store, CACHE_BYTES);
    for visible in
        segments.visible(&tenant, &manifest.segments, &manifest.segments, &|_| true).await?
    {
        let meta = &visible.block.meta;
        let files = entries(&folder.join(tenant.as_str()).join(meta.id.to_string()));
        let (count, bytes) = if visible.block.is_patch {
            (&mut stored.patches, &mut stored.patch_bytes)
        } else {
            (&mut stored.blocks, &mut stored.block_bytes)
        };
        *count += 1;
        *bytes += files.iter().map(|file| size(file)).sum::<u64>();
        let hidden: u64 = visible.hidden.ranges().iter().map(|rows| rows.end - rows.start).sum();
        stored.spans += meta.total_spans.saturating_sub(hidden);
    }
    Ok(stored)
}

/// Removes the blocks that others have replaced, as a server does after an hour.
pub(crate) fn remove_replaced(folder: &Path) -> Result<()> {
    for block in entries(&folder.join(TenantId::single().as_str())) {
        if block.join(COMPACTED_META_NAME).exists() && !block.join(META_NAME).exists() {
            fs::remove_dir_all(&block).map_err(|error| {
                Error::unavailable(format!("failed to remove {}", block.display()))
                    .with_source(error)
            })?;
        }
    }
    Ok(())
}
