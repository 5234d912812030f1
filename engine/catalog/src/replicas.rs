//! Replicas, `@catalog/replicas/<tenant>/`: second copies of the parts of the catalog that cannot be
//! rebuilt from blocks.
//!
//! After downsampling, only the tables of discarded spans know the exact counts. They are right only together
//! with the manifest, with the segments that name the origin of each block, and with those that hide their rows.
//! A tenant that is not downsampled has no replicas.

use std::{collections::BTreeSet, sync::Arc};

use futures::TryStreamExt;
use object_store::{ObjectStore, path::Path};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::{
    manifest::{IndexSegment, Manifest, catalog_path},
    ranges::Ranges,
};

const MANIFEST_NAME: &str = "manifest.json";

/// Returns the folder of a tenant's replicas.
pub fn replicas_path(tenant: &TenantId) -> Path {
    catalog_path("replicas", tenant)
}

/// Returns the path of the replica of a tenant's manifest.
pub fn manifest_replica_path(tenant: &TenantId) -> Path {
    replicas_path(tenant).join(MANIFEST_NAME)
}

/// Returns the path of the replica of a segment.
pub fn segment_replica_path(tenant: &TenantId, segment: BlockId) -> Path {
    replicas_path(tenant).join(segment.to_string())
}

/// The replicas that a tenant has.
#[derive(Debug, Clone, Default)]
pub struct StoredReplicas {
    /// True if the manifest has one.
    pub has_manifest: bool,
    /// The segments that have one.
    pub segments: BTreeSet<BlockId>,
}

/// Lists the replicas of a tenant. Cost: one request. Errors: those of the store.
pub async fn list_replicas(store: &dyn ObjectStore, tenant: &TenantId) -> Result<StoredReplicas> {
    let folder = replicas_path(tenant);
    let listed: Result<Vec<_>, _> = store.list(Some(&folder)).try_collect().await;
    let objects = listed.map_err(|e| Error::from(e).context(format!("listing {folder}")))?;
    let names = || objects.iter().filter_map(|object| object.location.filename());
    Ok(StoredReplicas {
        has_manifest: names().any(|name| name == MANIFEST_NAME),
        segments: names().filter_map(|name| BlockId::parse(name).ok()).collect(),
    })
}

/// Returns the segments that need a replica, now or as soon as the segment `next` is downsampled.
pub fn needing_replicas(manifest: &Manifest, next: Option<BlockId>) -> Vec<Arc<IndexSegment>> {
    let is_primary = |segment: &IndexSegment| {
        segment.counts_downsampled()
            || next == Some(segment.id) && segment.stage_nanos == 0 && !segment.is_cut
    };
    if !manifest.segments.iter().any(|segment| is_primary(segment)) {
        return Vec::new();
    }
    let is_core = |segment: &IndexSegment| {
        is_primary(segment) || segment.has_weights || segment.has_discarded_tables()
    };
    let core = manifest.segments.iter().filter(|segment| is_core(segment));
    let serials: Ranges = core.flat_map(|segment| segment.serials.ranges().to_vec()).collect();
    manifest.segments.iter().filter(|it| is_core(it) || it.hides.meets(&serials)).cloned().collect()
}
