//! Replay: logged spans that are in no block yet become live again, at the start of the process or
//! when it takes the log of another one.
//!
//! The spans may not fit into memory: their writer may have had more, and an ingester that takes
//! over a log has spans of its own. Then the replay writes the records of the largest head blocks
//! that it has read so far as *early blocks*. The meta of an early block names these records, so a
//! replay after another crash skips them. The head block's own block gets the rest.

pub mod covered;
mod reader;

use std::{
    cmp::Reverse,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{BlockMeta, poll::Poller};
use skein_spans::{BlockId, payload::Payload};

use self::{
    covered::{Covered, Position},
    reader::{Batch, LogReader, Piece},
};
use crate::{
    ingester::Ingester,
    live::HeadBlockMemory,
    log::{self, Segment, links::Links},
    wal::{Damage, ReplayReport},
};

/// The replay reads records of this size ahead, so that it can look up the blocks of all their
/// tenants at the same time.
const LOOK_AHEAD_BYTES: u64 = 16 << 20;

/// The counts of the segment that is being replayed.
#[derive(Default)]
struct SegmentCounts {
    records: u64,
    unneeded_bytes: u64,
    is_of_first_release: bool,
}

/// The result of a replay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    /// The number of requests whose spans are live again.
    pub requests: u64,
    /// The number of requests whose spans are in a block already.
    pub in_blocks: u64,
    /// The number of corrupt segments.
    pub corrupt_segments: u64,
    /// The number of corrupt bytes, which were skipped.
    pub lost_bytes: u64,
}

impl Ingester {
    /// Replays the `segments` of this process's own log, oldest first, and writes the head blocks
    /// that are complete. The newest head block of each tenant goes on receiving spans, so that a
    /// restart leaves no small blocks behind. Errors: see [`read_log`](Self::read_log).
    pub async fn replay(
        self: &Arc<Self>,
        segments: Vec<u64>,
        poller: &Poller,
    ) -> Result<ReplaySummary> {
        // Opening a file reads nothing into memory.
        let segments = segments.into_iter().map(|number| Segment { number, bytes: 0 }).collect();
        let summary = self.read_log(segments, poller).await?;
        for (tenant, live) in self.tenants() {
            if let Some((old, new)) = live.reopen_newest() {
                self.segments.renumber(&tenant, old, new);
            }
        }
        self.write_restored(&[]).await;
        self.is_replayed.store(true, SeqCst);
        Ok(summary)
    }

    /// Makes the spans of `segments` live again, oldest first. Skips records whose spans are in a
    /// block that `poller` finds: the process ended after it had written the block and before it
    /// removed the segment. Corrupt segments are quarantined, and their good records replayed. Errors:
    /// `Unavailable` if a segment cannot be fetched or read; `Data` if a table cannot be read although
    /// its checksum is right.
    pub async fn read_log(
        self: &Arc<Self>,
        segments: Vec<Segment>,
        poller: &Poller,
    ) -> Result<ReplaySummary> {
        let mut summary = ReplaySummary::default();
        let mut covered = Covered::new(self.log.id());
        let ahead_bytes = self.settings.memory.head_block_bytes_max();
        let mut reader = LogReader::new(self.log.clone(), segments, ahead_bytes);
        self.segments.set_replaying(true);
        let mut counts = SegmentCounts::default();
        loop {
            let pieces = reader.next_pieces(LOOK_AHEAD_BYTES.min(ahead_bytes / 4)).await?;
            if pieces.is_empty() {
                break;
            }
            find_blocks(&pieces, poller, &mut covered).await;
            for piece in pieces {
                match piece {
                    Piece::Records(segment, batch) => {
                        self.replay_batch(segment, batch, &mut covered, &mut counts, &mut summary)
                            .await?;
                    }
                    Piece::End(segment, report) => {
                        let counts = std::mem::take(&mut counts);
                        self.end_segment(segment, report, counts, &mut summary).await?;
                    }
                }
            }
        }
        self.segments.set_replaying(false);
        self.metrics.replayed(summary.requests, summary.corrupt_segments);
        Ok(summary)
    }

    /// Drops the restored head blocks of a tenant whose spans are in one of its `blocks`. Another
    /// process may have written these while this one read the log, so they must have been read
    /// since.
    pub fn forget_covered(&self, tenant: &TenantId, blocks: &[Arc<BlockMeta>]) {
        if !self.knows(tenant) {
            return;
        }
        let live = self.tenant(tenant);
        for closed in live.restored() {
            let number = closed.number();
            if log::is_covered(blocks, self.log.id(), Some(number), 0) {
                live.drop_closed(number);
                self.segments.note_flushed(tenant, number);
            }
        }
    }

    /// Reports the segments that restored head blocks lack. Those of `unlisted` tenants may be flushed.
    pub(crate) fn report_missing_segments(&self, broken: &Links, unlisted: &[TenantId]) {
        for (tenant, live) in self.tenants().into_iter().filter(|it| !unlisted.contains(&it.0)) {
            for closed in live.restored() {
                let key = (tenant.to_string(), closed.number());
                for &segment in broken.0.get(&key).into_iter().flatten() {
                    self.metrics.corrupt_segment();
                    tracing::error!(%tenant, log = self.log.id(), segment, "a WAL segment is missing, and its spans are lost; check the lifecycle rules of the bucket");
                }
            }
        }
    }

    /// Returns the blocks that the restored head blocks of a tenant will replace.
    pub(crate) fn blocks_to_replace(&self, tenant: &TenantId) -> Vec<BlockId> {
        if !self.knows(tenant) {
            return Vec::new();
        }
        let restored = self.tenant(tenant).restored().into_iter();
        restored.flat_map(|it| self.log.block_of(tenant, it.number()).replaces.to_vec()).collect()
    }

    /// Writes the restored head blocks as blocks, in the background. Those of the tenants in
    /// `except` stay live.
    pub async fn write_restored(self: &Arc<Self>, except: &[TenantId]) {
        for (tenant, live) in self.tenants() {
            if except.contains(&tenant) {
                continue;
            }
            for closed in live.restored() {
                self.seal_and_flush(&tenant, &live, closed).await;
            }
        }
        self.remove_segments().await;
    }

    async fn replay_batch(
        self: &Arc<Self>,
        segment: u64,
        batch: Batch,
        covered: &mut Covered,
        counts: &mut SegmentCounts,
        summary: &mut ReplaySummary,
    ) -> Result<()> {
        let now = self.clock.now_unix_nano();
        for (tenant, record) in batch {
            let position = Position { segment, record: counts.records };
            let bytes = record.len() as u64;
            counts.records += 1;
            let (head_block, payload) = log::read_record(record);
            if covered.has(&tenant, head_block, position) {
                summary.in_blocks += 1;
                counts.unneeded_bytes += bytes;
                continue;
            }
            counts.is_of_first_release |= head_block.is_none();
            let payload = Payload::of_record(payload)?;
            let (restored, repeated_bytes) =
                self.tenant(&tenant).restore(&payload, head_block, position, now)?;
            self.segments.note(&tenant, restored.number, segment, bytes);
            self.segments.note_repeated(segment, repeated_bytes);
            summary.requests += 1;
            // Pushes cut a head block of this size at the latest. Encoding a larger one would take
            // too much memory.
            if restored.memory_bytes > self.settings.memory.growing.limit() {
                self.write_early_blocks(vec![restored]).await;
            }
        }
        self.write_early_blocks(self.head_blocks_without_room()).await;
        Ok(())
    }

    async fn end_segment(
        self: &Arc<Self>,
        segment: u64,
        report: ReplayReport,
        counts: SegmentCounts,
        summary: &mut ReplaySummary,
    ) -> Result<()> {
        if let Some(cause @ (Damage::Unreadable(_) | Damage::UnknownVersion(_))) = &report.damage {
            // The file may be sound. If the replay went on, it would remove the file.
            return Err(Error::unavailable(format!(
                "the file {segment:020}.wal in storage.trace.wal.path cannot be replayed \
                 ({cause}): grant this user read permission, or start the version that wrote it. \
                 To discard its spans, remove the file"
            )));
        }
        if let Some(damage) = &report.damage {
            let (records, lost_bytes) = (report.records, report.lost_bytes);
            if report.is_corrupt {
                let kept = self.log.quarantine(segment).await?;
                self.metrics.corrupt_segment();
                tracing::error!(segment, %damage, records, lost_bytes, kept, "a WAL segment is corrupt: its intact records were replayed, and the spans of the others are lost. The segment is kept for 7 days. Check the storage for faults");
            } else {
                tracing::warn!(segment, %damage, records, lost_bytes, "a WAL segment ends in an interrupted write, which was never acknowledged");
            }
        }
        summary.corrupt_segments += u64::from(report.damage.is_some());
        summary.lost_bytes += report.lost_bytes;
        self.segments.note_segment(segment, counts.unneeded_bytes);
        self.segments.note_closed(segment);
        if counts.is_of_first_release {
            self.cut_full_head_blocks().await;
        }
        Ok(())
    }

    /// If the memory is full, returns the largest head blocks that together free a quarter of it.
    fn head_blocks_without_room(&self) -> Vec<HeadBlockMemory> {
        let all = &self.settings.memory.all;
        // Allow a little more than pushes do. Then a restart with the same memory writes no early
        // block, and works although the store takes no writes.
        if all.used() <= all.limit() + all.limit() / 8 {
            return Vec::new();
        }
        let mut head_blocks = self.head_blocks();
        head_blocks.sort_unstable_by_key(|head_block| Reverse(head_block.memory_bytes));
        let mut missing = all.limit() / 4;
        head_blocks.retain(|head_block| {
            let is_needed = missing > 0;
            missing = missing.saturating_sub(head_block.memory_bytes);
            is_needed
        });
        head_blocks
    }

    /// Writes the spans that `generations` have so far, and waits for the blocks. The wait also
    /// ensures that a head block's own block, which covers all of its records, is written last.
    async fn write_early_blocks(self: &Arc<Self>, head_blocks: Vec<HeadBlockMemory>) {
        let mut blocks = Vec::new();
        for HeadBlockMemory { tenant, number, .. } in head_blocks {
            let live = self.tenant(&tenant);
            let Some(sealed) = live.seal_restored(number) else { continue };
            self.metrics.cut_early("replay");
            blocks.push((live.clone(), sealed.block.id));
            self.clone().spawn_flush(tenant, live, sealed);
        }
        for (live, block) in blocks {
            self.wait_until(|| !live.waiting_blocks().contains(&block)).await;
        }
    }

    /// Cuts open head blocks that are full. A replay adds only records of the first release to an
    /// open head block. Such a head block must end between two segments, because its block names
    /// whole segments.
    async fn cut_full_head_blocks(self: &Arc<Self>) {
        for (tenant, live) in self.tenants() {
            let size = live.size();
            if (self.has_usual_size(&size.open) && self.may_cut(&size) || self.is_at_limit(&size))
                && let Some(closed) =
                    live.begin_closing().and_then(|number| live.end_closing(Some(number)))
            {
                self.seal_and_flush(&tenant, &live, closed).await;
            }
        }
    }
}

/// Reads the blocks of the tenants whose first records are in `pieces`. If a tenant cannot be read,
/// all its records are replayed: copies do less harm than a process that does not start.
async fn find_blocks(pieces: &[Piece], poller: &Poller, covered: &mut Covered) {
    let mut tenants: Vec<TenantId> = Vec::new();
    for piece in pieces {
        if let Piece::Records(_, batch) = piece {
            let all = batch.iter().map(|(tenant, _)| tenant);
            tenants.extend(all.filter(|tenant| !covered.knows(tenant)).cloned());
        }
    }
    tenants.sort();
    tenants.dedup();
    let found = poller.known_blocks_of(&tenants).await;
    for (tenant, blocks) in tenants.into_iter().zip(found) {
        if let Err(error) = &blocks {
            tracing::warn!(%tenant, %error, "cannot poll the tenant's blocks");
        }
        covered.set_blocks(tenant, &blocks.unwrap_or_default());
    }
}
