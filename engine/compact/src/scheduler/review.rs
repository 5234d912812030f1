//! Nothing large is deleted at once. Before the scheduler deletes marked blocks, it judges them by its own
//! settings, since another process, a wrong clock or an operator may have marked them.
//!
//! A removal is *unusual* if at least a tenth of the tenant's spans leave off schedule: in blocks without
//! a successor, well before or after the end of their retention. It gets a [grace period](crate::grace).

use std::{collections::HashSet, sync::Arc, time::Duration};

use skein_base::error::Result;
use skein_catalog::{BlockMeta, CompactedBlock, manifest::Totals, records, witness::Holding};
use skein_spans::BlockId;

use super::{
    grace_period::GracePeriod, losses::Losses, metas::readable_blocks, pass::Pass,
    stages::has_only_kept,
};
use crate::{TenantCompaction, grace::checkpoint_path, retention::has_outlived};

/// A removal is large from this fraction of the spans on.
const LARGE_DIVISOR: u64 = 10;
/// Expiry may always be this late, for example after an outage.
const DELAY_MIN: Duration = Duration::from_hours(24);

/// The marked blocks of a tenant that are known to have a successor, or to be no part of an expiry.
#[derive(Debug, Default)]
pub(super) struct Review {
    explained: HashSet<BlockId>,
}

impl Review {
    /// Begins a grace period if the marked blocks are an unusual removal that has not had one. Cost: reads
    /// the block lists of the segments if they may be one. Errors: those of the store.
    pub(super) async fn run(
        &mut self,
        pass: &Pass<'_>,
        grace: &mut GracePeriod,
        losses: &Losses,
    ) -> Result<()> {
        // The endless retention stands for overrides that could not be read.
        if grace.keeps_files()
            || pass.settings.block_retention == TenantCompaction::ENDLESS_RETENTION
        {
            return Ok(());
        }
        let Some(Totals { blocks, spans, bytes, .. }) = self.unusual(pass, losses).await? else {
            if pass.view().blocklist.superseded().is_empty() {
                grace.end_review();
            }
            return Ok(());
        };
        if grace.is_reviewed() || (pass.parts.is_disk_full)() {
            return Ok(());
        }
        // The process that has marked the blocks may have stored a checkpoint.
        grace.read_again(pass).await?;
        if !grace.keeps_files() && !grace.is_reviewed() {
            tracing::warn!(tenant = %pass.id, blocks, spans, bytes, "an unusually large share of the tenant has expired at once, so deleted blocks stay for a day; if this is a mistake, check the clock and other processes on this store, and run skein restore");
            // A restore must not roll back to the checkpoint of an earlier grace period.
            records::delete(pass.store, &checkpoint_path(pass.id)).await?;
            grace.hold(pass);
            grace.follow_settings(pass, true, false).await;
        }
        Ok(())
    }

    async fn unusual(&mut self, pass: &Pass<'_>, losses: &Losses) -> Result<Option<Totals>> {
        let (view, now, settings) = (pass.view(), pass.now(), &pass.settings);
        let (list, segments) =
            (&view.blocklist, view.manifest.as_ref().map_or(&[][..], |it| &it.segments));
        let mut leaving: Vec<Arc<BlockMeta>> = list
            .compacted()
            .iter()
            .filter(|it| is_off_schedule(it, settings.longest_retention(), now))
            .map(|it| it.meta.clone())
            .collect();
        self.explained =
            leaving.iter().map(|it| it.id).filter(|id| self.explained.contains(id)).collect();
        leaving.retain(|it| !self.explained.contains(&it.id));
        let staying = segments.iter().map(|it| it.totals).fold(sum(list.live()), Totals::plus);

        // A restore also marks blocks without naming a successor, but only expiry takes the oldest.
        let is_expiry = |block: &BlockMeta, oldest: Option<u64>| {
            losses.marked.contains_key(&block.id)
                || oldest.is_none_or(|oldest| block.created_unix_nano < oldest)
        };
        let regular = || segments.iter().filter(|it| it.totals.spans > 0 && !has_only_kept(it));
        let bound = regular().map(|it| it.last_arrival_unix_nano).min();
        leaving.retain(|block| is_expiry(block, bound));
        let sizes: Vec<u64> = leaving.iter().map(|block| block.data_bytes).collect();
        if is_due_to_size(&sizes, staying.bytes, settings.max_bytes) {
            self.explained.extend(leaving.drain(..).map(|block| block.id));
        }
        if !is_large(sum(&leaving).spans, staying.spans) {
            return Ok(None);
        }

        let mut replaced: HashSet<BlockId> =
            list.known().flat_map(|it| &it.replaces).copied().collect();
        let mut arrivals: Vec<u64> = list
            .live()
            .iter()
            .filter(|it| it.tempo.is_none())
            .map(|it| it.created_unix_nano)
            .collect();
        for segment in segments {
            for block in &readable_blocks(pass, segment).await?.unwrap_or_default().blocks {
                replaced.extend(&block.meta.replaces);
                if segment.stores(block.serial) && !has_only_kept(segment) {
                    arrivals.push(block.meta.created_unix_nano);
                }
            }
        }
        let oldest = arrivals.into_iter().min();
        let explained =
            leaving.extract_if(.., |it| replaced.contains(&it.id) || !is_expiry(it, oldest));
        self.explained.extend(explained.map(|block| block.id));
        Ok(Some(sum(&leaving)).filter(|&leaving| is_large(leaving.spans, staying.spans)))
    }
}

/// Returns true if a large share of the tenant was long overdue for downsampling when the process
/// started, as with a wrong clock. These blocks get successors, so [`Review`] would let them pass.
pub(super) fn is_downsampling_unusual(pass: &Pass<'_>) -> bool {
    let (view, settings) = (pass.view(), &pass.settings);
    let (age, started) = (settings.block_retention, pass.shared.started_unix_nano);
    let segments =
        view.manifest.iter().flat_map(|it| &it.segments).map(|it| Holding::of_segment(it));
    let own = view.blocklist.live().iter().filter(|it| it.tempo.is_none());
    let (mut late, mut others) = (0, 0);
    for held in segments.chain(own.map(|it| Holding::of_block(it))) {
        if !held.is_downsampled && has_outlived(held.last_unix_nano, latest(age), started) {
            late += held.spans;
        } else {
            others += held.spans;
        }
    }
    !age.is_zero() && settings.longest_retention() > age && is_large(late, others)
}

/// Returns the greatest age at which the end of `retention` is on schedule.
fn latest(retention: Duration) -> Duration {
    retention.saturating_add((retention / 4).max(DELAY_MIN))
}

fn sum(blocks: &[Arc<BlockMeta>]) -> Totals {
    blocks.iter().map(|block| Totals::of(block)).fold(Totals::default(), Totals::plus)
}

/// Returns true if `retention` does not explain why a block was marked at that time.
fn is_off_schedule(block: &CompactedBlock, retention: Duration, now_unix_nano: u64) -> bool {
    let (meta, marked) = (&block.meta, block.compacted_unix_nano.min(now_unix_nano));
    let is_early = !has_outlived(meta.created_unix_nano, retention - retention / 10, now_unix_nano);
    let is_late = has_outlived(meta.created_unix_nano, latest(retention), marked);
    // Tempo names no successors, and single kept traces have their own end.
    let has_schedule = meta.tempo.is_none()
        && meta.part_of.is_none()
        && meta.parts.is_empty()
        && meta.downsampled.is_none_or(|it| it.kept_until_unix_nano.is_none());
    has_schedule && (is_early || is_late)
}

fn is_large(leaving_spans: u64, staying_spans: u64) -> bool {
    leaving_spans > 0 && leaving_spans >= (leaving_spans + staying_spans) / LARGE_DIVISOR
}

/// Returns true if `max_bytes`, which has its own alert and must free space at once, explains why blocks
/// of these sizes leave. It takes no more blocks than needed, but jobs may have shrunk the others since.
fn is_due_to_size(leaving: &[u64], staying_bytes: u64, max_bytes: u64) -> bool {
    let largest = leaving.iter().copied().max().unwrap_or_default();
    max_bytes > 0 && staying_bytes + largest >= max_bytes - max_bytes / 4
}

#[cfg(test)]
mod tests {
    use skein_catalog::examples::{SECOND, block};

    use super::*;

    #[test]
    fn only_an_expiry_near_the_end_of_the_retention_is_on_schedule() {
        const DAY: u64 = 24 * 3_600;
        // In days: the retention, and the age of the block at its mark and now.
        let cases = [
            ((30, 30, 30), false),
            ((30, 33, 33), false),
            ((30, 30, 90), false),
            ((30, 2, 2), true),
            ((30, 2, 31), false),
            ((30, 40, 40), true),
            ((1, 2, 2), false),
            ((1, 3, 3), true),
            ((0, 900, 900), true),
        ];
        for (days @ (retention, marked, now), expected) in cases {
            let block = CompactedBlock {
                meta: Arc::new(block(1, 0, 0)),
                compacted_unix_nano: marked * DAY * SECOND,
            };
            assert_eq!(
                is_off_schedule(&block, Duration::from_secs(retention * DAY), now * DAY * SECOND),
                expected,
                "{days:?}"
            );
        }
    }

    #[test]
    fn a_tenth_of_the_tenant_is_large_unless_max_bytes_explains_it() {
        for case @ (leaving, staying, expected) in
            [(0, 0, false), (9, 91, false), (10, 90, true), (1, 0, true)]
        {
            assert_eq!(is_large(leaving, staying), expected, "{case:?}");
        }
        // Six blocks of ten bytes leave.
        for case @ (staying, max_bytes, expected) in
            [(95, 100, true), (0, 1, true), (0, 100, false), (40, 100, false), (95, 0, false)]
        {
            assert_eq!(is_due_to_size(&[10; 6], staying, max_bytes), expected, "{case:?}");
        }
    }
}
