//! Ingesters name their recent blocks to queries, so that a view may be somewhat old. This module
//! adds the named blocks to a view, and finds the recent blocks of an ingester that has died.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use futures::{FutureExt, TryStreamExt};
use object_store::path::Path;
use skein_base::{
    clock::nanos,
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::BlockId;

use super::{Poller, URGENT_TENANTS_AT_ONCE, in_order, try_all};
use crate::{
    BlockMeta, Change,
    manifest::{CATALOG_FOLDER, IndexSegment},
    markers::list_all_markers,
    meta::{read_any_meta, read_meta},
};

/// A view keeps this many ids that are no longer named, because queries that run at the same time
/// get slightly different answers.
const NAMED_SLACK: usize = 4096;

impl Poller {
    /// Finds out, once for each, what has become of the named blocks that the view lacks. Unindexed
    /// ones are added, and the others go into [`named`](crate::TenantBlocks::named). Errors: those
    /// of the store, and `Data` for a corrupt meta.
    pub async fn learn(&self, tenant: &TenantId, ids: &[BlockId]) -> Result<()> {
        if self.lacking(tenant, ids).is_empty() {
            return Ok(());
        }
        let state = self.tenant(tenant);
        let _turn = state.learning.lock().await;
        match self.look_up(tenant, ids).await {
            // If a segment is corrupt, the refresh lists all blocks.
            Err(error) if error.kind() == ErrorKind::Data => {
                self.refresh_if_old(tenant).await?;
                self.look_up(tenant, ids).await
            }
            result => result,
        }
    }

    fn lacking(&self, tenant: &TenantId, ids: &[BlockId]) -> HashSet<BlockId> {
        let view = self.catalog.snapshot(tenant);
        let mut known = view.known_ids();
        known.extend(&view.corrupt_metas);
        ids.iter().copied().filter(|id| !known.contains(id) && !view.named.contains(id)).collect()
    }

    async fn look_up(&self, tenant: &TenantId, ids: &[BlockId]) -> Result<()> {
        let mut lacking = self.lacking(tenant, ids);
        if lacking.is_empty() {
            return Ok(());
        }
        let (manifest, mut indexed) =
            (self.catalog.snapshot(tenant).manifest.clone(), HashSet::new());
        if let Some(manifest) = &manifest {
            // Most named blocks are in the newest segments, which saves a request for each.
            let newest =
                manifest.segments.iter().map(|segment| segment.last_arrival_unix_nano).max();
            let since = newest.unwrap_or_default().saturating_sub(nanos(self.recent_block_age));
            let is_new = |segment: &IndexSegment| segment.last_arrival_unix_nano >= since;
            indexed = self.indexed_ids(tenant, manifest, is_new).await?;
        }
        let read = |id| async move {
            match read_meta(&*self.store, tenant, id).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                meta => Ok(Some(Arc::new(meta?))),
            }
        };
        let reads = lacking.difference(&indexed).map(|id| read(*id).boxed()).collect();
        let metas = try_all(reads, self.metas_at_once).await?;
        let is_any_gone = metas.contains(&None);
        let mut metas: Vec<Arc<BlockMeta>> = metas.into_iter().flatten().collect();
        if let Some(manifest) = &manifest {
            let blocks: Vec<&Arc<BlockMeta>> = metas.iter().collect();
            let indexed = self.indexed_among(tenant, manifest, 0, &blocks).await?;
            metas.retain(|meta| !indexed.contains(&meta.id));
        }
        for meta in &metas {
            lacking.remove(&meta.id);
        }
        self.catalog.change(tenant, Change::AddedTogether(metas));
        if is_any_gone {
            // The block may have been replaced after the view was read.
            self.refresh(tenant).await?;
        }
        self.catalog.change_named(tenant, |named| {
            named.extend(lacking);
            if named.len() > ids.len() + NAMED_SLACK {
                let current: HashSet<&BlockId> = ids.iter().collect();
                named.retain(|id| current.contains(id));
            }
        });
        Ok(())
    }

    /// Returns the metas of all blocks that views of other processes may lack, and some more: those
    /// with a recent marker, and those of the tenants without a manifest, where versions without markers
    /// may write. Also returns the tenants that could not be read. Errors: those of the store, if
    /// tenants, manifests or markers cannot be listed.
    pub async fn newest_blocks(&self) -> Result<(Vec<Arc<BlockMeta>>, Vec<TenantId>)> {
        let (tenants, rooted, markers) = futures::join!(
            self.list_tenants(),
            self.list_manifests(),
            list_all_markers(&*self.store)
        );
        let (mut tenants, (rooted, mut markers)) = match (rooted, markers) {
            (Err(error), _) | (_, Err(error)) if error.kind() == ErrorKind::StoreDenied => {
                (tenants?, Default::default())
            }
            (rooted, markers) => (tenants?, (rooted?, markers?)),
        };
        tenants.retain(|tenant| !rooted.contains_key(tenant));
        markers.retain(|tenant, _| rooted.contains_key(tenant));
        let mut failed = self.poll_tenants(&tenants, URGENT_TENANTS_AT_ONCE).await.failed_tenants;
        let mut metas = Vec::new();
        for tenant in &tenants {
            metas.extend(self.catalog.snapshot(tenant).blocklist.known().cloned());
        }
        let (mut reads, mut owners) = (Vec::new(), Vec::new());
        for (tenant, own) in &markers {
            // Compare only times of the store, since its clock may differ from ours.
            let newest = own.blocks.values().copied().max().unwrap_or_default();
            let since = newest.saturating_sub(nanos(self.recent_block_age));
            for (id, _) in own.blocks.iter().filter(|(_, written)| **written >= since) {
                reads.push(read_any_meta(&*self.store, tenant, *id).boxed());
                owners.push(tenant);
            }
        }
        for (tenant, meta) in owners.into_iter().zip(in_order(reads, URGENT_TENANTS_AT_ONCE).await)
        {
            match meta {
                Ok(meta) => metas.extend(meta.map(Arc::new)),
                // No query can read such a block.
                Err(error) if error.kind() == ErrorKind::Data => {}
                Err(_) => failed.push(tenant.clone()),
            }
        }
        failed.dedup();
        Ok((metas, failed))
    }

    /// Returns the tenants that have a manifest, each with its ETag. Cost: one request per thousand.
    pub(super) async fn list_manifests(&self) -> Result<HashMap<TenantId, Option<String>>> {
        let folder = Path::parse(format!("{CATALOG_FOLDER}/roots")).expect("the path is valid");
        let manifests: Result<Vec<_>, _> = self.store.list(Some(&folder)).try_collect().await;
        let manifests =
            manifests.map_err(|e| Error::from(e).context(format!("listing {folder}")))?;
        Ok(manifests
            .into_iter()
            .filter_map(|it| Some((TenantId::parse(it.location.filename()?).ok()?, it.e_tag)))
            .collect())
    }
}
