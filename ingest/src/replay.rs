//! Replay: logged spans that are in no block yet become live again, at the start of the process or
//! when it takes the log of another one.
//!
//! The spans may not fit into memory: their writer may have had more, and an ingester that takes
//! over a log has spans of its own. Then the replay writes the records of the largest generations
//! that it has read so far as *early blocks*. The meta of an early block names these records, so a
//! replay after another crash skips them. The generation's own block gets the rest.

pub mod covered;
mod reader;

use std::{cmp::Reverse, sync::Arc};

use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_spans::payload::Payload;

use self::{
    covered::{Covered, Position},
    reader::{LogReader, SegmentReader},
};
use crate::{
    ingester::Ingester,
    live::GenerationMemory,
    log::{self, Segment},
    wal::Damage,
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
        // Opening a file reads nothing into memory.
        let segments = segments.into_iter().map(|number| Segment { number, bytes: 0 }).collect();
        let summary = self.read_log(segments).await?;
        self.tenants().iter().for_each(|(_, live)| live.reopen_newest());
        self.write_restored(&[]).await;
        Ok(summary)
    }

    /// Makes the spans of `segments` live again, oldest first. Skips records whose spans are in a
    /// block that the catalog knows: the process ended after it had written the block and before it
    /// removed the segment. Damaged segments are reported in the result and are no error. Errors:
    /// `Unavailable` if a segment cannot be fetched or read; `Data` if a table cannot be read although
    /// its checksum is right.
    pub async fn read_log(self: &Arc<Self>, segments: Vec<Segment>) -> Result<ReplaySummary> {
        let mut summary = ReplaySummary::default();
        let mut covered = Covered::new(self.log.id());
        let ahead_bytes = self.settings.memory.generation_bytes_max();
        let mut reader = LogReader::new(self.log.clone(), segments, ahead_bytes);
        self.segments.set_replaying(true);
        while let Some(segment) = reader.next_segment().await? {
            self.replay_segment(segment, &mut covered, &mut summary).await?;
        }
        self.segments.set_replaying(false);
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

    /// Writes the restored generations as blocks, in the background. Those of the tenants in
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

    async fn replay_segment(
        self: &Arc<Self>,
        mut reader: SegmentReader,
        covered: &mut Covered,
        summary: &mut ReplaySummary,
    ) -> Result<()> {
        let (segment, now) = (reader.number, self.clock.now_unix_nano());
        let (mut records, mut unneeded_bytes, mut is_of_first_release) = (0, 0, false);
        while let Some(batch) = reader.next_batch().await {
            for (tenant, record) in batch {
                let (position, bytes) =
                    (Position { segment, record: records }, record.len() as u64);
                records += 1;
                let (generation, payload) = log::read_record(record);
                if covered.has(&self.catalog, &tenant, generation, position) {
                    summary.in_blocks += 1;
                    unneeded_bytes += bytes;
                    continue;
                }
                is_of_first_release |= generation.is_none();
                let payload = Payload::of_record(payload)?;
                let restored = self.tenant(&tenant).restore(&payload, generation, position, now)?;
                self.segments.note(&tenant, restored.number, segment, bytes);
                summary.requests += 1;
                // Pushes cut a generation of this size at the latest. Encoding a larger one would
                // take too much memory.
                if restored.memory_bytes > self.settings.memory.growing.limit() {
                    self.write_early_blocks(vec![restored]).await;
                }
            }
            self.write_early_blocks(self.generations_without_room()).await;
        }
        let report = reader.finish().await?;
        if let Some(cause @ (Damage::Unreadable(_) | Damage::UnknownVersion(_))) = &report.damage {
            // The file may be sound. If the replay went on, it would remove the file.
            return Err(Error::unavailable(format!(
                "the file {segment:020}.wal in storage.trace.wal.path cannot be replayed ({cause}): let this user read it, or start the version that wrote it. To give up its spans, remove the file"
            )));
        }
        summary.damaged_segments += u64::from(report.damage.is_some());
        summary.lost_bytes += report.lost_bytes;
        self.segments.note_segment(segment, unneeded_bytes);
        self.segments.note_closed(segment);
        if is_of_first_release {
            self.cut_full_generations().await;
        }
        Ok(())
    }

    /// If the memory is full, returns the largest generations that together free a quarter of it.
    fn generations_without_room(&self) -> Vec<GenerationMemory> {
        let all = &self.settings.memory.all;
        // Allow a little more than pushes do. Then a restart with the same memory writes no early
        // block, and works although the store takes no writes.
        if all.used() <= all.limit() + all.limit() / 8 {
            return Vec::new();
        }
        let mut generations = self.generations();
        generations.sort_unstable_by_key(|generation| Reverse(generation.memory_bytes));
        let mut missing = all.limit() / 4;
        generations.retain(|generation| {
            let is_needed = missing > 0;
            missing = missing.saturating_sub(generation.memory_bytes);
            is_needed
        });
        generations
    }

    /// Writes the spans that `generations` have so far, and waits for the blocks. The wait also
    /// ensures that a generation's own block, which covers all of its records, is written last.
    async fn write_early_blocks(self: &Arc<Self>, generations: Vec<GenerationMemory>) {
        let mut blocks = Vec::new();
        for GenerationMemory { tenant, number, .. } in generations {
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

    /// Cuts open generations that are full. A replay adds only records of the first release to an
    /// open generation. Such a generation must end between two segments, because its block names
    /// whole segments.
    async fn cut_full_generations(self: &Arc<Self>) {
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
