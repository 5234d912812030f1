//! Writes and deletes the [replicas](skein_catalog::replicas) of a tenant.
//!
//! A segment is verified and copied before it is downsampled or replaces the inputs of a merge, so corruption
//! is found while it can still be rebuilt. The manifest is copied before its patches get their metas, so a
//! replica that is one write behind describes a job that has not taken effect yet.

use std::time::Duration;

use futures::FutureExt;
use object_store::ObjectStoreExt;
use skein_base::error::{Error, ErrorKind, Result};
use skein_catalog::{
    manifest::{IndexSegment, Manifest},
    meta::is_disk_full,
    records,
    replicas::{StoredReplicas, manifest_replica_path, needing_replicas, segment_replica_path},
    segment::{SegmentWriter, segment_path},
};
use skein_spans::BlockId;

use super::{manifests::Manifests, pass::Pass};
use crate::{backoff::Retry, verify::verify_segment};

/// The longest wait after a failure.
const WAIT_MAX: Duration = Duration::from_secs(900);
/// After this many failures in a row, indexing goes on without replicas.
const BLOCKING_FAILURES_MAX: u32 = 32;

/// What the scheduler remembers of the replicas of a tenant.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    /// As of the last reconciliation, with the changes since.
    stored: StoredReplicas,
    /// The [`Manifest::write`] of the manifest's replica, if this scheduler has written it since that reconciliation.
    manifest_write: Option<BlockId>,
    retry: Retry,
    /// True if the last attempt found no permission or no room.
    is_refused: bool,
}

impl Replicas {
    /// Takes over the listing of a reconciliation.
    pub(super) fn set_stored(&mut self, stored: StoredReplicas) {
        (self.stored, self.manifest_write) = (stored, None);
    }

    pub(super) fn has_segment(&self, id: BlockId) -> bool {
        self.stored.segments.contains(&id)
    }

    /// Brings the replicas up to date, also those that downsampling the segment `next` will need.
    /// Returns false if that must wait. It does not wait for a store that refuses replicas, since
    /// the tenant would then grow without bound. Logs its errors, and returns those that are likely to
    /// pass: no patch may be published after them.
    pub(super) async fn update(
        &mut self,
        pass: &Pass<'_>,
        manifests: &mut Manifests,
        next: Option<BlockId>,
    ) -> Result<bool> {
        let now = pass.now();
        if manifests.needs_repair(pass) || manifests.first_reconciled_unix_nano.is_none() {
            return Ok(false);
        }
        if self.retry.waits(now) {
            return Ok(self.is_refused);
        }
        let result = match pass.view().manifest.clone() {
            Some(manifest) => self.write(pass, manifests, &manifest, next).await,
            None if self.stored.segments.is_empty() => {
                self.delete_manifest(pass).await.map(|()| true)
            }
            None => Ok(true),
        };
        match result {
            Ok(is_complete) => {
                self.retry = Retry::default();
                Ok(is_complete)
            }
            Err(error) => {
                self.is_refused = error.kind() == ErrorKind::StoreDenied || is_disk_full(&error);
                let is_blocking = error.kind() == ErrorKind::Unavailable
                    && !self.is_refused
                    && self.retry.failures < BLOCKING_FAILURES_MAX;
                // The step that is blocked has its own backoff.
                let most = if is_blocking { Duration::ZERO } else { WAIT_MAX };
                let failures = self.retry.fail(now, pass.settings.compaction_cycle / 2, most);
                if failures.is_power_of_two() {
                    tracing::warn!(tenant = %pass.id, failures, %error, "failed to write the replicas that protect the rollups of downsampled days; allow writes to @catalog/replicas/");
                }
                if is_blocking { Err(error) } else { Ok(self.is_refused) }
            }
        }
    }

    /// Returns false if a segment turns out to be corrupt. The next pass repairs it.
    async fn write(
        &mut self,
        pass: &Pass<'_>,
        manifests: &mut Manifests,
        manifest: &Manifest,
        next: Option<BlockId>,
    ) -> Result<bool> {
        let mut is_complete = true;
        let corrupt = manifests.corrupt_segments(pass, manifest);
        for segment in needing_replicas(manifest, next) {
            let id = segment.id;
            if corrupt.contains(&id) {
                is_complete = false;
            } else if self.has_segment(id) {
                continue;
            } else if is_sound(pass, &segment).await? {
                copy(pass, id).await?;
                self.stored.segments.insert(id);
            } else {
                manifests.suspect(vec![id]);
                is_complete = false;
            }
        }
        if !manifest.counts_downsampled() {
            self.delete_manifest(pass).await?;
        } else if self.manifest_write != Some(manifest.write) {
            let path = manifest_replica_path(pass.id);
            self.stored.has_manifest = true;
            let written = pass.store.put(&path, manifest.to_bytes()?.into()).await;
            written.map_err(|e| Error::from(e).context(format!("writing {path}")))?;
            self.manifest_write = Some(manifest.write);
        }
        Ok(is_complete)
    }

    /// Verifies the new segment `id`, and writes its replica. After an error, [delete](Self::delete_both) both.
    pub(super) async fn add(&mut self, pass: &Pass<'_>, id: BlockId) -> Result<()> {
        SegmentWriter::verify(pass.store, &segment_path(pass.id, id)).await?;
        self.stored.segments.insert(id);
        copy(pass, id).await
    }

    pub(super) async fn delete_manifest(&mut self, pass: &Pass<'_>) -> Result<()> {
        if self.stored.has_manifest {
            records::delete(pass.store, &manifest_replica_path(pass.id)).await?;
            (self.stored.has_manifest, self.manifest_write) = (false, None);
        }
        Ok(())
    }

    /// Deletes the replicas of the segments `ids`, as far as they have any.
    pub(super) async fn delete(&mut self, pass: &Pass<'_>, ids: &[BlockId]) -> Result<()> {
        for id in ids {
            if self.stored.segments.contains(id) {
                records::delete(pass.store, &segment_replica_path(pass.id, *id)).await?;
                self.stored.segments.remove(id);
            }
        }
        Ok(())
    }

    /// Deletes the segments `ids`, after their replicas.
    pub(super) async fn delete_both(&mut self, pass: &Pass<'_>, ids: &[BlockId]) -> Result<()> {
        self.delete(pass, ids).await?;
        let paths: Vec<_> = ids.iter().map(|&id| segment_path(pass.id, id)).collect();
        let requests = paths.iter().map(|path| records::delete(pass.store, path).boxed());
        pass.send_all(requests.collect()).await
    }
}

async fn copy(pass: &Pass<'_>, id: BlockId) -> Result<()> {
    let (from, to) = (segment_path(pass.id, id), segment_replica_path(pass.id, id));
    SegmentWriter::copy(&pass.parts.store, &from, to).await
}

/// Reads all sections that `segment` names, and returns false if one is corrupt or missing.
pub(super) async fn is_sound(pass: &Pass<'_>, segment: &IndexSegment) -> Result<bool> {
    match verify_segment(&pass.parts.store, pass.id, segment).await {
        Err(error) if matches!(error.kind(), ErrorKind::Data | ErrorKind::NotFound) => Ok(false),
        verified => verified.map(|_| true),
    }
}
