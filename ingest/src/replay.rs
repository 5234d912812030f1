//! Replay: logged spans that are in no block yet become live again, at the start of the process or
//! when it takes the log of another one.

use std::{collections::HashMap, sync::Arc};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::payload::Payload;

use crate::{
    ingester::Ingester,
    log::{self, Scan},
};

/// The result of a replay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    /// The number of requests whose spans are live again.
    pub requests: u64,
    /// The number of requests whose spans are in a block already.
    pub in_blocks: u64,
    /// The number of damaged segments.
    pub damaged_segments: u64,
    /// The number of bytes after the damage, which were ignored.
    pub lost_bytes: u64,
}

impl Ingester {
    /// Replays the `segments` of this process's own log, oldest first, and writes the generations
    /// that are complete. The newest generation of each tenant goes on receiving spans, so that a
    /// restart leaves no small blocks behind. The catalog must have been polled before. Errors: see
    /// [`read_log`](Self::read_log).
    pub async fn replay(self: &Arc<Self>, segments: Vec<u64>) -> Result<ReplaySummary> {
        let summary = self.read_log(segments).await?;
        self.tenants().iter().for_each(|(_, live)| live.reopen_newest());
        self.write_restored().await;
        Ok(summary)
    }

    /// Makes the spans of `segments` live again, oldest first. Skips records whose spans are in a
    /// block that the catalog knows: the process ended after it had written the block and before it
    /// removed the segment. Damaged segments are reported in the result and are no error. Errors:
    /// `Unavailable` if a segment cannot be fetched; `Data` if a table cannot be read although its
    /// checksum is right.
    pub async fn read_log(self: &Arc<Self>, segments: Vec<u64>) -> Result<ReplaySummary> {
        let mut summary = ReplaySummary::default();
        let covered = Arc::new(parking_lot::Mutex::new(HashMap::new()));
        for segment in segments {
            let scan = self.log.open(segment).await?;
            let (this, covered) = (self.clone(), covered.clone());
            let replaying = move || this.replay_segment(segment, scan, &mut covered.lock());
            let part = tokio::task::spawn_blocking(replaying)
                .await
                .map_err(|e| Error::internal("replaying the log").with_source(e))??;
            summary.requests += part.requests;
            summary.in_blocks += part.in_blocks;
            summary.damaged_segments += part.damaged_segments;
            summary.lost_bytes += part.lost_bytes;
            self.segments.note_closed(segment);
            self.cut_full_generations().await;
        }
        if summary.lost_bytes > 0 {
            tracing::warn!(
                damaged_segments = summary.damaged_segments,
                lost_bytes = summary.lost_bytes,
                "the log had a damaged tail, which was never acknowledged unless the disk lied"
            );
        }
        self.metrics.replayed(summary.requests, summary.damaged_segments);
        Ok(summary)
    }

    /// Drops the restored generations whose spans are in a block that the catalog knows. Another
    /// process may have written these blocks while this one read the log, so the catalog must have
    /// been polled since.
    pub fn forget_covered(&self) {
        for (tenant, live) in self.tenants() {
            let blocks = self.catalog.snapshot(&tenant);
            for closed in live.restored() {
                let number = closed.number();
                if log::is_covered(blocks.blocklist.known(), self.log.id(), Some(number), 0) {
                    live.drop_closed(number);
                    self.segments.note_flushed(&tenant, number);
                }
            }
        }
    }

    /// Writes the restored generations as blocks, in the background.
    pub async fn write_restored(self: &Arc<Self>) {
        for (tenant, live) in self.tenants() {
            for closed in live.restored() {
                self.seal_and_flush(&tenant, &live, closed).await;
            }
        }
        self.remove_segments().await;
    }

    /// Replays one segment. `covered` remembers which generations are in blocks, and which segments
    /// of the first release. So the blocks are searched only once for each of them.
    fn replay_segment(
        &self,
        segment: u64,
        scan: Scan,
        covered: &mut HashMap<(TenantId, Option<u64>, u64), bool>,
    ) -> Result<ReplaySummary> {
        let mut summary = ReplaySummary::default();
        self.segments.note_segment(segment);
        let now = self.clock.now_unix_nano();
        let report = scan(&mut |tenant, record| {
            let (generation, payload) = log::read_record(record);
            // Blocks list records of the first release by segment, and all others by generation.
            let old_segment = if generation.is_none() { segment } else { 0 };
            let is_covered =
                *covered.entry((tenant.clone(), generation, old_segment)).or_insert_with(|| {
                    let blocks = self.catalog.snapshot(tenant);
                    log::is_covered(blocks.blocklist.known(), self.log.id(), generation, segment)
                });
            if is_covered {
                summary.in_blocks += 1;
                return Ok(());
            }
            let payload = Payload::of_record(payload)?;
            let generation = self.tenant(tenant).restore(&payload, generation, segment, now)?;
            self.segments.note(tenant, generation, segment);
            summary.requests += 1;
            Ok(())
        })?;
        summary.damaged_segments = u64::from(report.damage.is_some());
        summary.lost_bytes = report.lost_bytes;
        Ok(summary)
    }

    /// Cuts open generations that are full. A replay adds only records of the first release to an
    /// open generation. Such a generation must end between two segments, because its block names
    /// whole segments.
    async fn cut_full_generations(self: &Arc<Self>) {
        for (tenant, live) in self.tenants() {
            let size = live.size();
            // The log has no more than what was in memory before the restart, so the replay need
            // not wait for room.
            if (self.has_usual_size(&size.open) && self.may_cut(&size) || self.is_at_limit(&size))
                && let Some(closed) =
                    live.begin_closing().and_then(|number| live.end_closing(Some(number)))
            {
                self.seal_and_flush(&tenant, &live, closed).await;
            }
        }
    }
}
