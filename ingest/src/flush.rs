//! Writes sealed head blocks of live spans as blocks. This is the last step of the write path:
//! after it, the spans are no longer in memory, and their log segments can be removed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use object_store::path::Path;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_blocks::native::{
    put::put_block,
    writer::{BlockObjects, write_block},
};
use skein_catalog::{
    log_records::{self, Dropped},
    meta::{BlockMeta, unpacked_bytes, write_meta},
    witness::Holding,
};
use skein_spans::{gather::OrderedSpans, schema::ColumnPolicy, set::SpanSet};

use crate::{
    ingester::Ingester,
    live::{SealedHeadBlock, TenantLive},
};

/// The waiting time after the first failed flush. It doubles with each further failure, up to the
/// maximum below.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Each of `concurrent_flushes` has this many places. A block takes one per [`PLACE_BYTES`], and at
/// most these. Small blocks only wait for the store, and a stop writes one for each tenant.
pub(crate) const PLACES_PER_FLUSH: u64 = 64;
const PLACE_BYTES: u64 = 1 << 20;

impl Ingester {
    /// Writes a sealed head block as a block, in the background. Repeats after failures until it
    /// succeeds. Until then the spans stay live and in the log.
    pub(crate) fn spawn_flush(
        self: Arc<Self>,
        tenant: TenantId,
        live: Arc<TenantLive>,
        sealed: Arc<SealedHeadBlock>,
    ) {
        self.metrics.add_waiting(&tenant, sealed.span_bytes);
        tokio::spawn(async move {
            let mut pause = RETRY_FIRST;
            let mut is_retry = false;
            while let Err(error) = self.flush_once(&tenant, &live, &sealed, is_retry).await {
                self.metrics.failed_flush(is_retry);
                is_retry = true;
                tracing::warn!(%tenant, block = %sealed.block.id, %error, retry_in = ?pause, "failed to flush a block; retrying");
                pause = retry_pause(pause).await;
            }
            // Free the memory first, because pushes may wait for it.
            let span_bytes = sealed.span_bytes;
            drop(sealed);
            self.remove_segments().await;
            self.metrics.remove_waiting(&tenant, span_bytes);
            // The next head block may have become full while it had to wait for this one.
            let size = live.size();
            self.metrics.live(&tenant, &size);
            self.cut_if_due(&tenant, &live, &size, |_| false);
            self.head_blocks_changed.notify_waiters();
        });
    }

    async fn flush_once(
        self: &Arc<Self>,
        tenant: &TenantId,
        live: &Arc<TenantLive>,
        sealed: &SealedHeadBlock,
        is_retry: bool,
    ) -> Result<()> {
        let ended = |e| Error::unavailable("flushing has stopped").with_source(e);
        // Take the tenant's permit first. Otherwise a tenant with slow blocks could hold the
        // permits that all tenants share while it waits for its own. Waiting tasks get permits in
        // order, so older head blocks come first.
        let _place_of_tenant = live.flushes.acquire().await.map_err(ended)?;
        let places = (sealed.memory.bytes() / PLACE_BYTES).clamp(1, PLACES_PER_FLUSH);
        let _places = self.flushes.acquire_many(places as u32).await.map_err(ended)?;
        if is_retry {
            self.metrics.retried_flush();
        }
        let began = self.clock.now_unix_nano();
        let (objects, record_objects) = {
            let _turn = self.encodings.acquire().await.map_err(ended)?;
            let _memory = self.settings.memory.encoding.wait_for(sealed.memory.bytes()).await;
            let (set, records) = (sealed.set.clone(), sealed.log_records.clone());
            let (tenant, id) = (tenant.clone(), sealed.block.id);
            let encode = move || -> Result<_> {
                Ok((block_objects(set)?, log_records::encode(&tenant, id, &records)?))
            };
            skein_base::determinism::spawn_blocking(encode)
                .await
                .map_err(|e| Error::internal("writing a block").with_source(e))??
        };
        let mut meta = put_block(&*self.store, tenant, sealed.block.id, objects).await?;
        self.write_log_records(tenant, sealed, record_objects).await?;
        // The marker goes before `meta.json`. Otherwise a crash between the two would leave a block
        // that a replay counts and that no query finds.
        self.settings.marker_permission.mark(&*self.store, tenant, meta.id).await?;
        self.complete_meta(&mut meta, sealed);
        // If this process was paused for long, another one may have taken over its log and written
        // the same spans as a block. That block may have been merged with others by now. A second
        // block would then repeat the spans, so do not add it.
        if !self.log.is_own().await? {
            live.forget(sealed.block.id);
            return Ok(());
        }
        // Write `meta.json` last: with it the block exists, and a replay skips its records in the
        // log.
        write_meta(&*self.store, &meta).await?;
        self.metrics
            .block_flushed(meta.data_bytes, self.clock.now_unix_nano().saturating_sub(began));
        let holding = Holding::of_block(&meta);
        // First add the block, then drop the live copy. The other order would hide the spans for a
        // moment. Queries leave out live spans whose block is known, so no span is counted twice.
        self.catalog.add_block(meta);
        self.log.note_flushed(tenant, holding).await;
        // Release the segments before the spans are forgotten. From then on, a replay that waits for
        // an early block notes further segments for the same head block, and these must stay.
        self.segments.note_flushed(tenant, sealed.number);
        live.forget(sealed.block.id);
        Ok(())
    }

    /// Writes the records that wait for their spans. A bucket policy that denies this must not keep the
    /// spans from being flushed.
    async fn write_log_records(
        &self,
        tenant: &TenantId,
        sealed: &SealedHeadBlock,
        objects: Vec<(Path, Bytes)>,
    ) -> Result<()> {
        for (path, object) in objects {
            match log_records::write(&*self.store, &path, object).await {
                Err(error) if error.kind() == ErrorKind::StoreDenied => {
                    let records = sealed.log_records.len() as u64;
                    tracing::error!(%tenant, records, %error, "failed to store log records that wait for their spans; allow writes to @catalog/events/");
                    self.ingest_metrics.log_records.add_dropped(
                        tenant,
                        Dropped::StoreDenied,
                        records,
                    );
                    break;
                }
                written => written?,
            }
        }
        Ok(())
    }

    fn complete_meta(&self, meta: &mut BlockMeta, sealed: &SealedHeadBlock) {
        meta.created_unix_nano = self.clock.now_unix_nano();
        meta.replication_factor = 1;
        meta.replaces = sealed.block.replaces.to_vec();
        meta.has_log_records = !sealed.log_records.is_empty();
        meta.wal = sealed.wal.clone();
        meta.unpacked_bytes = Some(unpacked_bytes(&sealed.set));
    }
}

/// Waits for `pause` and returns the next waiting time.
async fn retry_pause(pause: Duration) -> Duration {
    tokio::time::sleep(pause).await;
    (pause * 2).min(RETRY_MAX)
}

/// Sorts and encodes a set of spans. Cost: see [`OrderedSpans::of`] and [`write_block`].
fn block_objects(set: SpanSet) -> Result<BlockObjects> {
    write_block(&OrderedSpans::of(set, ColumnPolicy::BLOCK))
}
